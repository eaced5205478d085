//! A node's address, and one HTTPS exchange with it. Connections are not reused, because a dead node would not close them.

use std::fmt;
use std::net::Ipv6Addr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::ApiError;

pub(crate) struct Endpoint {
    host: String,
    port: u16,
    name: ServerName<'static>,
}

pub(crate) struct Connection(TlsStream<TcpStream>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("{0}")]
    Unreachable(String),
    #[error("its certificate is not trusted: {0}")]
    Untrusted(String),
}

impl Endpoint {
    /// Takes `HOST`, `HOST:PORT` or the console's URL.
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        let invalid = || {
            ApiError::Settings(format!(
                "\"{}\" is not a node's address: use HOST or HOST:PORT",
                text.escape_debug()
            ))
        };
        let address =
            text.trim().trim_start_matches("https://").trim_end_matches('/').trim_end_matches("/api/v1");
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if address.parse::<Ipv6Addr>().is_err() && !address.ends_with(']') => {
                (host, port.parse().map_err(|_| invalid())?)
            }
            _ => (address, CONSOLE_PORT),
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Self { name: ServerName::try_from(host.clone()).map_err(|_| invalid())?, host, port })
    }

    pub(crate) async fn connect(&self, tls: &TlsConnector) -> Result<Connection, ConnectError> {
        let connecting = async {
            let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
            stream.set_nodelay(true)?;
            tls.connect(self.name.clone(), stream).await
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let connected = connected.map_err(|_| ConnectError::Unreachable("timed out".to_owned()))?;
        connected.map(Connection).map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                    ConnectError::Untrusted("give the fingerprint or the file of the cluster's CA".to_owned())
                }
                Some(rustls::Error::InvalidCertificate(reason)) => {
                    ConnectError::Untrusted(reason.to_string())
                }
                Some(rustls::Error::General(reason)) => ConnectError::Untrusted(reason.clone()),
                _ => ConnectError::Unreachable(error.to_string()),
            }
        })
    }
}

impl Connection {
    /// Returns the status and the body, or why there are none.
    pub(crate) async fn exchange(self, request: http::Request<Full<Bytes>>) -> Result<(u16, Bytes), String> {
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(self.0)).await;
        let (mut sender, connection) = handshake.map_err(|error| error.to_string())?;
        let answer = async {
            let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await;
            Ok((status, body.map_err(|error| error.to_string())?.to_bytes()))
        };
        // Not a task of its own: giving up must close the connection, so that a stalled node drops the request.
        let drive = async {
            // The answer reports a failure.
            let _ = connection.await;
            std::future::pending().await
        };
        tokio::select! {
            answer = answer => answer,
            never = drive => never,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

const CONSOLE_PORT: u16 = 3262;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ANSWER_BYTES: usize = 256 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_as_people_type_them() {
        for (typed, address) in [
            ("san-a", "san-a:3262"),
            (" 192.0.2.1:443", "192.0.2.1:443"),
            ("https://san-a.example.org:3262/", "san-a.example.org:3262"),
            ("https://192.0.2.1:3262/api/v1", "192.0.2.1:3262"),
            ("2001:db8::1", "[2001:db8::1]:3262"),
            ("[2001:db8::1]", "[2001:db8::1]:3262"),
            ("[2001:db8::1]:443", "[2001:db8::1]:443"),
        ] {
            assert_eq!(Endpoint::parse(typed).unwrap().to_string(), address);
        }
        for typed in ["", "http://san-a", "san-a:x", "san a", "san-a:70000"] {
            assert!(Endpoint::parse(typed).is_err(), "{typed}");
        }
    }
}
