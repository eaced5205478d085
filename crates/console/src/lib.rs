//! The web console, the REST API and Prometheus `/metrics`, on one port.
//!
//! The node serves every asset and renders the pages, so the console needs neither internet access nor JavaScript.
//!
//! Guarantees: everything requires signing in, except what the configuration leaves open. Every action goes through
//! [`Calls`], as it does from the command line. Text is escaped and pages run only the console's own script (no XSS).
//! Another site cannot submit a form on a user's behalf (no CSRF).

mod actions;
pub mod certificate;
mod cluster_pages;
mod event_pages;
mod expansion_page;
mod generated_certificate;
mod host_pages;
pub mod html;
pub mod listener;
mod locale;
mod monitoring;
mod openapi;
mod page;
mod picture;
mod plot;
mod rest;
mod schedule_part;
mod sign_in;
pub mod visitor;
mod volume_pages;
mod words;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{any, get, post};
use serde::Deserialize;

use self::certificate::Certificate;
use self::generated_certificate::AUTHORITY_NAME;
use self::html::View;
use self::visitor::SignedInUser;
pub use self::words::Language;
use gemel_control::accounts::Accounts;
use gemel_control::calls::Calls;
use gemel_control::control::Control;
use gemel_node::config::OpenMetrics;
use gemel_node::event_log::EventLog;

gemel_message::catalog!("console");

/// State shared by the request handlers.
#[derive(Clone)]
pub struct Console {
    /// The node.
    pub control: Arc<Control>,
    /// Runs management calls, with role checks and auditing.
    pub calls: Arc<Calls>,
    /// The event log.
    pub log: EventLog,
    /// Users and their sessions.
    pub accounts: Arc<Accounts>,
    /// The TLS certificate; `None` without TLS.
    pub certificate: Option<Arc<Certificate>>,
    /// Who may read metrics without signing in.
    pub open_metrics: OpenMetrics,
}

/// The style sheet of all pages.
pub const STYLE: &str = include_str!("style.css");
/// Maximum size of a request body, in bytes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// The routes of a node's console.
pub fn router(console: Console) -> Router {
    let fixed = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(header::CONTENT_TYPE, kind)], text).into_response() })
    };
    Router::new()
        .route("/", get(show_status))
        .route("/volumes", get(volume_pages::list))
        .route("/volumes/{name}", get(volume_pages::one))
        .route("/hosts", get(host_pages::hosts))
        .route("/disks", get(cluster_pages::disks))
        .route("/disks/expand", get(expansion_page::leave).post(expansion_page::preview))
        .route("/nodes", get(cluster_pages::nodes))
        .route("/users", get(cluster_pages::users))
        .route("/events", get(event_pages::events))
        .route("/alerts", get(event_pages::alerts))
        .route("/account", get(sign_in::account))
        .route("/account/password", post(sign_in::change_password))
        .route("/login", get(sign_in::ask).post(sign_in::sign_in))
        .route("/logout", post(sign_in::sign_out))
        .route("/welcome", get(sign_in::ask_for_password).post(sign_in::accept))
        .route("/act/{call}", post(actions::act))
        .route("/api/v1/{*path}", any(rest::answer))
        .route("/metrics", get(monitoring::metrics))
        .route("/health", get(monitoring::health))
        .route(&format!("/{AUTHORITY_NAME}"), get(authority))
        .route("/style.css", fixed("text/css; charset=utf-8", STYLE))
        .route("/refresh.js", fixed("text/javascript; charset=utf-8", include_str!("refresh.js")))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(axum::middleware::from_fn_with_state(console.clone(), visitor::guard))
        .with_state(console)
}

/// Query parameters of the status page.
#[derive(Deserialize)]
struct StatusQuery {
    /// `main`: return only the part that is refreshed.
    part: Option<String>,
}

/// The CA certificate, to be imported into a browser. It is public.
async fn authority(State(console): State<Console>) -> Response {
    match console.authority_pem() {
        Some(pem) => ([(header::CONTENT_TYPE, "application/x-x509-ca-cert")], pem.to_owned()).into_response(),
        None => (
            StatusCode::NOT_FOUND,
            "no CA certificate: this console's certificate was not issued by the cluster\n",
        )
            .into_response(),
    }
}

impl Console {
    /// Whether the console uses TLS.
    fn is_tls(&self) -> bool {
        self.certificate.is_some()
    }

    /// The certificate of the cluster's console CA, if that CA issued this console's certificate.
    fn authority_pem(&self) -> Option<&str> {
        self.certificate.as_ref()?.authority_pem()
    }
}

async fn show_status(
    State(console): State<Console>,
    Query(wanted): Query<StatusQuery>,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    // Concurrently, because the page is polled every three seconds.
    let (status, activities) = tokio::join!(console.calls.status(), console.calls.look().activities());
    let status = match status {
        Ok(status) => status,
        Err(refusal) => return html::failed(language, &refusal),
    };
    let main = page::main_part(&status, language.words(), &activities);
    if wanted.part.as_deref() == Some("main") {
        return Html(main).into_response();
    }
    let view = View { console: &console, session: &session, language };
    view.live_page("/", &status.cluster, maud::PreEscaped(main)).into_response()
}

/// Adds security headers: only the console's own scripts and styles, no framing, no caching.
pub fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        headers.insert::<HeaderName>(name, HeaderValue::from_static(value));
    }
    response
}

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
