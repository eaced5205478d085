//! A REST client for one node. It keeps its connection, goes by the site's clock, and returns an error when the node dies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use gemel_counterparts::http::{Http, HttpError};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use serde_json::Value;

use super::programs::Clock;

pub struct Rest {
    address: SocketAddr,
    trusted: String,
    clock: Arc<Clock>,
    /// The last client, with the contents of `trusted` that it has. A node's CA can change.
    http: Option<(Http, Vec<u8>)>,
}

impl Rest {
    pub fn new(address: SocketAddr, trusted: String, clock: Arc<Clock>) -> Self {
        Self { address, trusted, clock, http: None }
    }

    /// Sends a request such as `GET /status`.
    pub fn send(
        &mut self,
        request: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> Result<(u16, Value), HttpError> {
        let certificates = std::fs::read(&self.trusted)?;
        let http = match self.http.take() {
            Some((http, trusted)) if trusted == certificates => http,
            _ => Http::tls(self.address, self.trusted.as_ref(), self.clock.clone(), Duration::from_secs(90))?,
        };
        let (method, path) = request.split_once(' ').ok_or("no path")?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http.send(method, &format!("/api/v1{path}"), headers, body)?;
        self.http = Some((http, certificates));
        Ok((response.status, response.body.parse()?))
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.now_ms())))
    }
}
