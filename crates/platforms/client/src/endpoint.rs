//! A node's address, and why a connection to it failed.

use std::fmt;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::ApiError;
use crate::http::{Connection, Uri};

pub(crate) struct Endpoint {
    url: Uri,
}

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
        let host = host.trim_matches(['[', ']']);
        ServerName::try_from(host).map_err(|_| invalid())?;
        let url = if host.contains(':') {
            format!("https://[{host}]:{port}")
        } else {
            format!("https://{host}:{port}")
        };
        Ok(Self { url: url.parse().map_err(|_| invalid())? })
    }

    pub(crate) async fn connect(&self, tls: Arc<ClientConfig>) -> Result<Connection, ConnectError> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, Connection::open(self.url.clone(), tls)).await;
        connected.map_err(|_| ConnectError::Unreachable("timed out".to_owned()))?.map_err(|error| match error
            .tls()
        {
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                ConnectError::Untrusted("give the fingerprint or the file of the cluster's CA".to_owned())
            }
            Some(rustls::Error::InvalidCertificate(reason)) => ConnectError::Untrusted(reason.to_string()),
            Some(rustls::Error::General(reason)) => ConnectError::Untrusted(reason.clone()),
            _ => ConnectError::Unreachable(error.to_string()),
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.authority().map_or(Ok(()), |authority| authority.fmt(f))
    }
}

const CONSOLE_PORT: u16 = 3262;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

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

    #[tokio::test]
    async fn an_untrusted_node_is_told_from_one_that_is_down() {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let server = rustls::ServerConfig::builder_with_provider(gemel_service::crypto_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let server = server.with_single_cert(vec![made.cert.into()], key.into()).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let failure = async || endpoint.connect(crate::http::system_trust()).await.err().unwrap();
        let accept = async move {
            let (stream, _) = listener.accept().await.unwrap();
            tokio_rustls::TlsAcceptor::from(Arc::new(server)).accept(stream).await.is_ok()
        };
        assert!(matches!(tokio::join!(failure(), accept), (ConnectError::Untrusted(_), false)));
        assert!(failure().await.to_string().starts_with("Connection refused"));
    }
}
