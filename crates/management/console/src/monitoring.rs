//! Monitoring endpoints: `/metrics` for Prometheus, and `/health` for simple health checks.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::Console;
use super::rest::bearer;
use super::visitor::Visitor;
use crate::metrics;
use gemel_control::control::grade;
use gemel_rpc::json::name;
use gemel_rpc::management::Health;

pub async fn metrics(
    State(console): State<Console>,
    visitor: Visitor,
    uri: axum::http::Uri,
    version: Version,
    headers: HeaderMap,
) -> Response {
    if let Some(refused) = refused(&console, &visitor, version, &headers) {
        return refused;
    }
    let actor = bearer(&headers).and_then(|token| console.accounts.script(token, visitor.peer.address.ip()));
    if let Some(Err(refusal)) = actor.map(|actor| console.calls.check_unscoped(&actor)) {
        return (StatusCode::FORBIDDEN, refusal.message().to_owned()).into_response();
    }
    let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let is_compact =
        query.any(|(name, value)| name == "compact" && !["false", "0", "no", "off"].contains(&&*value));
    match console.control.data_plane.report_in_time().await {
        Ok(report) if report.is_silent => {
            (StatusCode::SERVICE_UNAVAILABLE, "the data service is not responding").into_response()
        }
        Ok(report) => {
            let kind = "text/plain; version=0.0.4; charset=utf-8";
            let monitor = &console.control.monitor;
            let mut status = monitor.status_by(report.clone().into());
            status.attention.extend(monitor.notices());
            let own = monitor.own_measurements(&status).await;
            let checks = grade(&status, [own, monitor.cluster_measurements(&status)].concat(), None);
            let page = if is_compact { metrics::compact_page } else { metrics::page };
            ([(header::CONTENT_TYPE, kind)], page(&report, &status) + &metrics::checks(&checks))
                .into_response()
        }
        Err(refusal) => (StatusCode::SERVICE_UNAVAILABLE, refusal.to_string()).into_response(),
    }
}

/// `/health`: 200 while all volumes are served.
pub async fn health(
    State(console): State<Console>,
    visitor: Visitor,
    version: Version,
    headers: HeaderMap,
) -> Response {
    if let Some(refused) = refused(&console, &visitor, version, &headers) {
        return refused;
    }
    match console.calls.status().await {
        Ok(status) => {
            let is_served = matches!(status.health(), Health::Ok | Health::Degraded);
            let code = if is_served { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            (code, Json(json!({ "health": name::<Health>(status.health) }))).into_response()
        }
        Err(refusal) => (StatusCode::SERVICE_UNAVAILABLE, refusal.message().to_owned()).into_response(),
    }
}

fn refused(console: &Console, visitor: &Visitor, version: Version, headers: &HeaderMap) -> Option<Response> {
    if console.may_read_openly(visitor.peer, version, headers) || visitor.session.is_some() {
        return None;
    }
    let from = visitor.peer.address.ip();
    let reason = match bearer(headers).map(|token| console.accounts.script(token, from)) {
        Some(Some(_)) => return None,
        Some(None) => "the API token is invalid or has expired",
        None => "an API token is required: run `gemel user token create`, or set console.open_metrics",
    };
    Some((StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], reason).into_response())
}
