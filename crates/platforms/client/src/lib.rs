//! A client of the REST API that goes on through either node, for hosts and platform drivers.
//!
//! Guarantees:
//! - The token is sent only to a server whose certificate has been verified.
//! - An answer reflects every change that the cluster had acknowledged, unless the request allows a stale one.
//! - A request that may have taken effect is repeated only if it is marked as repeatable.

mod endpoint;
pub mod http;
pub mod models;
mod options;
mod trust;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

pub use ::http::Method;
use ::http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use self::endpoint::{ConnectError, Endpoint};
use self::http::{Connection, HttpError};
pub use self::options::{ApiOptions, Protocol, Settings, TIMEOUT_SECONDS};
use gemel_service::small_file;

/// The API of one cluster.
pub struct Client {
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint to try first.
    preferred: AtomicUsize,
    tls: Arc<rustls::ClientConfig>,
    token_file: PathBuf,
    timeout: Duration,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The settings, the token or a certificate are unusable.
    #[error("{0}")]
    Settings(String),
    /// The cluster refused.
    #[error("{text}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The stable code, such as `volume-exists`.
        code: String,
        text: String,
    },
    /// No node gave a final answer in time. The request may have taken effect.
    #[error("the storage array is unavailable: {0}")]
    Unavailable(String),
}

/// A request that has not been sent yet.
#[must_use]
pub struct Request<'a> {
    client: &'a Client,
    method: Method,
    path: String,
    body: Option<Value>,
    is_repeatable: bool,
    may_be_stale: bool,
}

impl Client {
    /// A client with these settings. Nothing is sent yet.
    ///
    /// # Errors
    /// If an address, the fingerprint or a file is invalid.
    pub fn new(settings: &Settings) -> Result<Self, ApiError> {
        let endpoints =
            settings.api.iter().map(|text| Endpoint::parse(text)).collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(ApiError::Settings("no node is given: name both with --api".to_owned()));
        }
        let client = Self {
            endpoints,
            preferred: AtomicUsize::new(0),
            tls: trust::configured_trust(settings)?,
            token_file: settings.token_file.clone(),
            timeout: Duration::from_secs(settings.timeout_seconds),
        };
        client.authorization().map(|_| client)
    }

    /// A request for a path below `/api/v1`. All but a POST are repeatable.
    pub fn request(&self, method: Method, path: impl Into<String>) -> Request<'_> {
        let is_repeatable = method != Method::POST;
        Request { client: self, method, path: path.into(), body: None, is_repeatable, may_be_stale: false }
    }

    /// Reads a resource.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn get<T: DeserializeOwned>(&self, path: impl Into<String>) -> Result<T, ApiError> {
        self.request(Method::GET, path).send().await
    }

    /// Read for each request, so that the token can be replaced while a driver runs.
    fn authorization(&self) -> Result<String, ApiError> {
        let file = self.token_file.display();
        let text = small_file::read_text(&self.token_file)
            .map_err(|error| ApiError::Settings(format!("cannot read the API token from {file}: {error}")))?;
        match text.trim() {
            token if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Ok(format!("Bearer {token}"))
            }
            _ => Err(ApiError::Settings(format!("{file} must contain the API token and nothing else"))),
        }
    }

    /// Connects to the first node that answers. The preferred one has a head start.
    async fn connect(&self) -> Result<(usize, Connection), ApiError> {
        let (first, count) = (self.preferred.load(Ordering::Relaxed), self.endpoints.len());
        let attempt = |(rank, index): (u32, usize)| async move {
            sleep(HEAD_START * rank).await;
            (index, self.endpoints[index].connect(self.tls.clone()).await)
        };
        let mut attempts: FuturesUnordered<_> =
            (0..).zip((first..first + count).map(|index| index % count)).map(attempt).collect();
        let (mut reasons, mut is_final) = (Vec::new(), true);
        while let Some((index, connected)) = attempts.next().await {
            match connected {
                Ok(connection) => return Ok((index, connection)),
                Err(error) => {
                    is_final &= matches!(error, ConnectError::Untrusted(_));
                    reasons.push(format!("{}: {error}", self.endpoints[index]));
                }
            }
        }
        let reasons = reasons.join("; ");
        Err(if is_final { ApiError::Settings(reasons) } else { ApiError::Unavailable(reasons) })
    }
}

impl Request<'_> {
    /// With this JSON body.
    pub fn body(self, body: Value) -> Self {
        Self { body: Some(body), ..self }
    }

    /// Declares that sending it twice has the same effect as sending it once.
    pub fn repeatable(self) -> Self {
        Self { is_repeatable: true, ..self }
    }

    /// Gives up after the first node that answers, if that cannot carry it out now.
    pub fn once(self) -> Self {
        Self { is_repeatable: false, ..self }
    }

    /// Accepts the answer of a node that lags or has no quorum. That spares the cluster a round of consensus.
    pub fn may_be_stale(self) -> Self {
        Self { may_be_stale: true, ..self }
    }

    /// Sends it, and repeats it through either node until the timeout.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn send<T: DeserializeOwned>(self) -> Result<T, ApiError> {
        let client = self.client;
        let deadline = Instant::now() + client.timeout;
        let mut delay = MIN_DELAY;
        loop {
            let reason = match client.connect().await {
                Ok((index, connection)) => {
                    // Leave time for the other node.
                    let limit = (client.timeout / 2).clamp(MIN_ATTEMPT, MAX_ATTEMPT);
                    let answered = timeout(limit, self.exchange(index, connection)).await;
                    match answered.unwrap_or_else(|_| Err(ApiError::Unavailable("timed out".to_owned()))) {
                        Err(ApiError::Unavailable(reason)) => {
                            client.preferred.store(index + 1, Ordering::Relaxed);
                            let reason = format!("{}: {reason}", client.endpoints[index]);
                            if !self.is_repeatable {
                                return Err(ApiError::Unavailable(reason));
                            }
                            reason
                        }
                        answered => {
                            client.preferred.store(index, Ordering::Relaxed);
                            return answered;
                        }
                    }
                }
                Err(ApiError::Unavailable(reason)) => reason,
                Err(error) => return Err(error),
            };
            if Instant::now() + delay >= deadline {
                return Err(ApiError::Unavailable(reason));
            }
            tracing::debug!(method = %self.method, path = self.path, reason, "repeating a request");
            sleep(delay).await;
            delay = (delay * 2).min(MAX_DELAY);
        }
    }

    /// Sends it, and ignores the answer's fields.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn run(self) -> Result<(), ApiError> {
        self.send::<serde::de::IgnoredAny>().await.map(drop)
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        index: usize,
        connection: Connection,
    ) -> Result<T, ApiError> {
        #[derive(Deserialize)]
        struct Refusal {
            error: String,
            code: String,
        }
        let mut request = http::Request::builder()
            .method(&self.method)
            .uri(format!(
                "https://{}/api/v1/{}",
                self.client.endpoints[index],
                self.path.trim_start_matches('/')
            ))
            .header(AUTHORIZATION, self.client.authorization()?)
            .header(CONTENT_TYPE, "application/json");
        if !self.may_be_stale {
            request = request.header(CACHE_CONTROL, "no-cache");
        }
        let body = Bytes::from(self.body.as_ref().map(Value::to_string).unwrap_or_default());
        let invalid =
            |error| ApiError::Settings(format!("invalid path {}: {error}", self.path.escape_debug()));
        let unavailable = |error: HttpError| ApiError::Unavailable(error.to_string());
        let response = connection.send(request.body(body).map_err(invalid)?).await.map_err(unavailable)?;
        let status = response.status.as_u16();
        let body = response.body(MAX_ANSWER_BYTES).await.map_err(unavailable)?;
        let unexpected =
            |error| ApiError::Unavailable(format!("unexpected answer with status {status}: {error}"));
        if status == 200 {
            return serde_json::from_slice(&body).map_err(unexpected);
        }
        let Refusal { error, code } = serde_json::from_slice(&body).map_err(unexpected)?;
        match status {
            503 => Err(ApiError::Unavailable(error)),
            _ => Err(ApiError::Refused { status, code, text: error }),
        }
    }
}

impl ApiError {
    /// The HTTP status of a refusal.
    pub fn status(&self) -> Option<u16> {
        if let Self::Refused { status, .. } = self { Some(*status) } else { None }
    }

    /// The stable code of a refusal; empty for other errors.
    pub fn code(&self) -> &str {
        if let Self::Refused { code, .. } = self { code } else { "" }
    }
}

/// Turns "not found" into `None`.
///
/// # Errors
/// The other errors.
pub fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.status() == Some(404) => Ok(None),
        result => result.map(Some),
    }
}

/// A name as one segment of a path, or as a value in a query.
pub fn escaped(name: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':').remove(b'@');
    utf8_percent_encode(name, RESERVED).to_string()
}

/// Whether `text` is the WWID of a volume, as Linux multipath writes it.
pub fn is_wwid(text: &str) -> bool {
    text.len() == 33
        && text.starts_with("36")
        && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

const MAX_ANSWER_BYTES: usize = 256 << 20;
const HEAD_START: Duration = Duration::from_millis(250);
const MIN_ATTEMPT: Duration = Duration::from_secs(2);
/// Longer than a node waits for quorum.
const MAX_ATTEMPT: Duration = Duration::from_secs(15);
const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(1);
