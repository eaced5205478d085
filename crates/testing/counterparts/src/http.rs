//! The tests' HTTP client: hyper, behind blocking calls. It follows no redirect, and repeats no request that it has sent.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{ClientConfig, RootCertStore};
use tokio::runtime::{Builder, Runtime};

/// A client of one server. It keeps its connection for a moment, unless a request says `Connection: close`.
#[derive(Clone)]
pub struct Http {
    origin: String,
    client: Client<HttpsConnector<HttpConnector>, String>,
    timeout: Duration,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line, and a line for each header, with its name in lower case.
    pub head: String,
    pub body: String,
}

pub type HttpError = Box<dyn Error + Send + Sync>;

impl Http {
    /// A client without TLS. `timeout` is for a whole request.
    pub fn plain(address: impl Into<SocketAddr>, timeout: Duration) -> Self {
        let origin = format!("http://{}", address.into());
        Self::new(origin, RootCertStore::empty(), Arc::new(DefaultTimeProvider), timeout)
    }

    /// A client that trusts only this file, like `curl --cacert`, and checks the certificates' dates against `clock`.
    pub fn tls(
        address: SocketAddr,
        trusted: &Path,
        clock: Arc<dyn TimeProvider>,
        timeout: Duration,
    ) -> Result<Self, HttpError> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(trusted)? {
            roots.add(certificate?)?;
        }
        Ok(Self::new(format!("https://{address}"), roots, clock, timeout))
    }

    pub fn get(&self, path: &str) -> Result<Response, HttpError> {
        self.send("GET", path, &[], String::new())
    }

    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Result<Response, HttpError> {
        let request = hyper::Request::builder().method(method).uri(format!("{}{path}", self.origin));
        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value))
            .body(body)?;
        let exchange = async { tokio::time::timeout(self.timeout, self.exchange(request)).await? };
        // The caller may be inside another runtime. A new thread is not, and has the caller's network namespace.
        std::thread::scope(|scope| scope.spawn(|| RUNTIME.block_on(exchange)).join().unwrap())
    }

    fn new(origin: String, roots: RootCertStore, clock: Arc<dyn TimeProvider>, timeout: Duration) -> Self {
        let tls = ClientConfig::builder_with_details(Arc::new(gemel_service::crypto_provider()), clock);
        let tls = tls
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let client =
            Client::builder(TokioExecutor::new()).pool_idle_timeout(IDLE_TIMEOUT).build((tcp, tls).into());
        Self { origin, client, timeout }
    }

    async fn exchange(&self, request: hyper::Request<String>) -> Result<Response, HttpError> {
        // Only the debug form has the cause.
        let (parts, body) =
            self.client.request(request).await.map_err(|error| format!("{error:?}"))?.into_parts();
        let mut head = format!("{:?} {}", parts.version, parts.status);
        for (name, value) in &parts.headers {
            head += &format!("\r\n{name}: {}", String::from_utf8_lossy(value.as_bytes()));
        }
        let body = String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned();
        Ok(Response { status: parts.status.as_u16(), head, body })
    }
}

/// Its thread serves the connections of all clients, also between requests.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
/// Shorter than the console keeps an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};

    #[tokio::test]
    async fn a_response_is_read_inside_a_runtime_and_a_silent_server_is_an_error() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let http = Http::plain(listener.local_addr().unwrap(), Duration::from_secs(20));
        let server = std::thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(&stream).lines();
            lines.find(|line| line.as_ref().unwrap().is_empty());
            let response = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n";
            (&stream).write_all(response.as_bytes()).unwrap();
            (listener, stream)
        });
        let Response { status, head, body } = http.get("/").unwrap();
        assert_eq!((status, &*head, &*body), (200, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked", "hi"));
        let _silent = server.join().unwrap();
        let impatient = Http { timeout: Duration::from_millis(50), ..http };
        assert!(impatient.get("/").unwrap_err().is::<tokio::time::error::Elapsed>());
    }
}
