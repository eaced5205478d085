//! The web console, the REST API and Prometheus `/metrics`, on one port.
//!
//! The node serves every asset and renders the pages, so the console needs no internet access. Without JavaScript
//! it lacks only charts, local times and automatic refresh.
//!
//! Guarantees: everything requires signing in, except what the configuration leaves open. Every action goes through
//! [`Calls`], as it does from the command line. Text is escaped and pages run only the console's own script (no XSS).
//! Another site cannot submit a form on a user's behalf (no CSRF).

mod actions;
mod alert_page;
mod assets;
pub mod certificate;
mod chart;
mod confirmation;
mod dialog;
mod disk_page;
mod downloads;
mod event_page;
mod expansion_page;
mod generated_certificate;
mod group_dialogs;
mod host_commands;
mod host_pages;
pub mod html;
mod job_page;
mod layout;
mod list;
pub mod listener;
mod locale;
pub mod metrics;
mod migration_part;
mod monitoring;
mod node_page;
mod picture;
mod plan_page;
mod policy_page;
mod present;
mod recovery_card;
mod replication_page;
mod rest;
pub mod server;
mod sign_in;
mod snapshot_part;
mod status_page;
mod success;
mod timeline_card;
mod top_page;
mod user_pages;
mod verification_part;
pub mod visitor;
mod volume_list;
mod volume_page;
mod widgets;
pub mod words;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};

use self::certificate::Certificate;
use self::generated_certificate::AUTHORITY_NAME;
pub use self::layout::{Content, frame};
pub use self::words::Language;
use gemel_api::calls::Calls;
use gemel_control::accounts::Accounts;
use gemel_control::control::Control;
use gemel_node::config::OpenMetrics;

gemel_message::catalog!("console");

/// State shared by the request handlers.
#[derive(Clone)]
pub struct Console {
    pub control: Arc<Control>,
    /// Runs management calls, with role checks and auditing.
    pub calls: Arc<Calls>,
    /// Users and their sessions.
    pub accounts: Arc<Accounts>,
    /// The TLS certificate; `None` without TLS.
    pub certificate: Option<Arc<Certificate>>,
    /// Who may read metrics without signing in.
    pub open_metrics: OpenMetrics,
}

/// The style sheet of all pages.
pub const STYLE: &str = include_str!("../assets/style.css");
/// Maximum size of a request body, in bytes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// The routes of a node's console.
pub fn router(console: Console) -> Router {
    Router::new()
        .route("/", get(status_page::status))
        .route("/bar", get(layout::bar))
        .route("/volumes", get(volume_list::volumes))
        .route("/volumes/{name}", get(volume_page::volume))
        .route("/present", post(present::present))
        .route("/hosts", get(host_pages::connected))
        .route("/hosts/access", get(host_pages::access))
        .route("/hosts/groups", get(host_pages::groups))
        .route("/hosts/reservations", get(host_pages::reservations))
        .route("/top", get(top_page::top))
        .route("/jobs", get(job_page::jobs))
        .route("/disks", get(disk_page::disks))
        .route("/disks/expand", get(expansion_page::leave).post(expansion_page::preview))
        .route("/plan/{call}", get(plan_page::leave).post(plan_page::preview))
        .route("/if", get(plan_page::failure))
        .route("/nodes", get(node_page::nodes))
        .route("/policies", get(policy_page::policies))
        .route("/download/{what}", post(downloads::download))
        .route("/replication", get(replication_page::replication))
        .route("/users", get(user_pages::users))
        .route("/events", get(event_page::events))
        .route("/alerts", get(alert_page::alerts))
        .route("/account", get(user_pages::account))
        .route("/account/password", post(user_pages::change_password))
        .route("/account/second-factor", post(user_pages::change_second_factor))
        .route("/login", get(sign_in::ask).post(sign_in::sign_in))
        .route("/logout", post(sign_in::sign_out))
        .route("/welcome", get(sign_in::ask_for_password).post(sign_in::accept))
        .route("/act/{call}", post(actions::act))
        .route("/api/v1/{*path}", any(rest::answer))
        .route("/metrics", get(monitoring::metrics))
        .route("/health", get(monitoring::health))
        .route(&format!("/{AUTHORITY_NAME}"), get(authority))
        .merge(assets::routes())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(axum::middleware::from_fn_with_state(console.clone(), visitor::guard))
        .with_state(console)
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

/// Adds security headers: only the console's own scripts and styles, no framing, and no caching unless the response
/// allows it.
pub fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert::<HeaderName>(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
