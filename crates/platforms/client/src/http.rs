//! The product's HTTP client: one request on one connection, for the REST API and for webhooks.
//!
//! Connecting is a step of its own, so that a caller knows when nothing has been sent. Connections are not reused, because a dead
//! server would not close them. Callers set the timeouts: dropping a future or a response closes its connection at once.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::HOST;
pub use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tower::ServiceExt;

pub use crate::trust::system_trust;

/// A connection on which nothing has been sent.
pub struct Connection(MaybeHttpsStream<TokioIo<TcpStream>>);

/// A response whose body has not been read.
pub struct Response {
    pub status: StatusCode,
    body: Incoming,
    driver: Driver,
}

/// Why there is no connection or no response. It displays as its innermost cause.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.cause())]
pub struct HttpError(Box<dyn Error + Send + Sync>);

/// Does a connection's I/O. It is not a task, so that a stalled server sees the connection close as soon as the caller gives up.
type Driver = BoxFuture<'static, Infallible>;

impl Connection {
    /// Connects to the server of an `http` or `https` URL.
    pub async fn open(url: Uri, tls: Arc<ClientConfig>) -> Result<Self, HttpError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        HttpsConnector::from((tcp, tls)).oneshot(url).await.map(Self).map_err(HttpError)
    }

    /// Sends a request that has a whole URL. A user and password in that are left out.
    pub async fn send(self, mut request: Request<Bytes>) -> Result<Response, HttpError> {
        let url = std::mem::take(request.uri_mut());
        let path =
            url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        *request.uri_mut() = path.parse().map_err(HttpError::new)?;
        request.headers_mut().insert(HOST, host(&url).parse().map_err(HttpError::new)?);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(self.0).await.map_err(HttpError::new)?;
        let mut driver: Driver = Box::pin(async move {
            // The response reports a failure.
            let _ = connection.await;
            std::future::pending().await
        });
        let response =
            drive(&mut driver, sender.send_request(request.map(Full::new))).await.map_err(HttpError::new)?;
        Ok(Response { status: response.status(), body: response.into_body(), driver })
    }
}

impl Response {
    /// The body. A longer one than `max_bytes` is an error.
    pub async fn body(mut self, max_bytes: usize) -> Result<Bytes, HttpError> {
        let collected = drive(&mut self.driver, Limited::new(self.body, max_bytes).collect()).await;
        Ok(collected.map_err(HttpError)?.to_bytes())
    }
}

impl HttpError {
    /// Why the TLS handshake failed, if it did.
    pub(crate) fn tls(&self) -> Option<&rustls::Error> {
        self.cause().downcast_ref()
    }

    fn new(error: impl Error + Send + Sync + 'static) -> Self {
        Self(error.into())
    }

    fn cause(&self) -> &(dyn Error + 'static) {
        let mut cause: &(dyn Error + 'static) = &*self.0;
        loop {
            // The source of an I/O error skips the error that it wraps.
            match (cause.downcast_ref().and_then(std::io::Error::get_ref), cause.source()) {
                (Some(wrapped), _) => cause = wrapped,
                (None, Some(source)) => cause = source,
                (None, None) => return cause,
            }
        }
    }
}

async fn drive<T>(driver: &mut Driver, work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        never = driver => match never {},
    }
}

/// The `Host` header, which omits the scheme's default port.
fn host(url: &Uri) -> String {
    let name = url.host().unwrap_or_default();
    match (url.scheme_str(), url.port_u16()) {
        (_, None) | (Some("http"), Some(80)) | (Some("https"), Some(443)) => name.to_owned(),
        (_, Some(port)) => format!("{name}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_request_names_its_host_and_a_long_body_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let url: Uri = format!("http://anne:secret@{address}?a=1").parse().unwrap();
        for (max_bytes, expected) in [(5, Some(Bytes::from("hello"))), (4, None)] {
            let connection = Connection::open(url.clone(), system_trust()).await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            let server = async {
                let mut received = vec![stream.read_u8().await.unwrap()];
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello").await.unwrap();
                stream.read_to_end(&mut received).await.unwrap();
                String::from_utf8(received).unwrap()
            };
            let client = async {
                let response = connection.send(Request::get(&url).body(Bytes::new()).unwrap()).await.unwrap();
                response.body(max_bytes).await.ok()
            };
            let (received, body) = tokio::join!(server, client);
            assert_eq!(
                (received, body),
                (format!("GET /?a=1 HTTP/1.1\r\nhost: {address}\r\n\r\n"), expected)
            );
        }
        assert_eq!(host(&"https://example.org:443/hook".parse().unwrap()), "example.org");
        assert_eq!(host(&"https://[::1]:80".parse().unwrap()), "[::1]:80");
    }
}
