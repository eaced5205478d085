//! A REST client for one node. It keeps its connection, goes by the site's clock, and returns an error when the node dies.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

use super::programs::Clock;

pub struct Rest {
    address: SocketAddr,
    trusted: String,
    clock: Arc<Clock>,
    idle: Option<(Connection, Instant)>,
}

type Connection = BufReader<StreamOwned<ClientConnection, TcpStream>>;

impl Rest {
    pub fn new(address: SocketAddr, trusted: String, clock: Arc<Clock>) -> Self {
        Self { address, trusted, clock, idle: None }
    }

    /// Sends a request such as `GET /status`. Each of `headers` ends in CRLF.
    pub fn send(
        &mut self,
        request: &str,
        headers: &str,
        body: &Value,
    ) -> Result<(u16, Value), Box<dyn Error>> {
        let mut connection = match self.idle.take() {
            Some((connection, since)) if since.elapsed() < Duration::from_secs(3) => connection,
            _ => self.connect()?,
        };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = request.replacen(' ', " /api/v1", 1);
        let head = format!(
            "{request} HTTP/1.1\r\nHost: {}\r\n{headers}Content-Length: {}",
            self.address,
            body.len()
        );
        connection.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        let mut head = String::new();
        while connection.read_line(&mut head)? > 2 {}
        let status = head.split(' ').nth(1).ok_or("no response")?.parse()?;
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")).ok_or("no length")?;
        let mut body = vec![0; length.parse()?];
        connection.read_exact(&mut body)?;
        self.idle = Some((connection, Instant::now()));
        Ok((status, String::from_utf8(body)?.parse()?))
    }

    fn connect(&self) -> Result<Connection, Box<dyn Error>> {
        let stream = TcpStream::connect(self.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(90)))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.trusted)?)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_details(provider, self.clock.clone())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let tls = ClientConnection::new(Arc::new(config), self.address.ip().into())?;
        Ok(BufReader::new(StreamOwned::new(tls, stream)))
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.now_ms())))
    }
}
