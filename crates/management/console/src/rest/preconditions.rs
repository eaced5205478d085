//! Entity tags and conditional requests (RFC 9110 section 13), for the objects that can be put back.
//!
//! A tag covers an object's settings, and not the fields that report its state, so it is the same on both nodes.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderName, header};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex, MutexGuard};
use tonic::{Code, Status};

use super::{Texts, call};
use crate::Console;
use gemel_api::calls::routes::{ROUTES, Route};
use gemel_control::actor::Actor;

/// The tag of the object at a route's path, if objects can be put there.
pub fn tag(route: &Route, object: &Value) -> Option<String> {
    let requested = beside(route, "PUT")?.request()?.fields.iter().map(|field| field.name);
    let more: &[&str] = match beside(route, "PUT")?.call {
        "set_volume" => &["wwid"],
        "set_policy" => &["volumes", "attached_labels"],
        "change_host_group" => &["hosts"],
        "allow_access" => &["shared_target"],
        _ => &[],
    };
    let names = requested.chain(more.iter().copied()).filter(|name| !DELIVERY.contains(name));
    let settings = BTreeMap::from_iter(names.filter_map(|name| Some((name, object.get(name)?))));
    (!settings.is_empty())
        .then(|| format!("\"{}\"", hex::encode(&Sha256::digest(json!(settings).to_string())[..16])))
}

/// Whether a changing request has a condition.
pub(crate) fn is_conditional(route: &Route, headers: &HeaderMap) -> bool {
    route.method != "GET"
        && [header::IF_MATCH, header::IF_NONE_MATCH].iter().any(|name| headers.contains_key(name))
}

/// The revision of the configuration on which the conditions are true, or `None` if one is false. This node checks no other request
/// until the guard is dropped.
pub async fn check(
    console: &Console,
    actor: &Actor,
    (route, fields): (&Route, &Texts),
    headers: &HeaderMap,
) -> Result<Option<(u64, MutexGuard<'static, ()>)>, Status> {
    static TURN: Mutex<()> = Mutex::const_new(());
    let Some(get) = beside(route, "GET") else { return Ok(None) };
    let turn = TURN.lock().await;
    console.calls.refresh().await?;
    let revision = console.control.core.state().revision();
    let current = match call(
        console,
        (actor, &Default::default()),
        get,
        fields[..get.parameters().count()].to_vec(),
        Map::new(),
    )
    .await
    {
        Err(refusal) if refusal.code() == Code::NotFound => None,
        current => current?.map(|object| tag(route, &object)),
    };
    let is_current = |given: &str| match &current {
        Some(own) => {
            given == "*" || own.as_ref().is_some_and(|tag| tag.trim_matches('"') == given.trim_matches('"'))
        }
        None => false,
    };
    let matches = |name: HeaderName| {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).map(str::trim).any(is_current)
    };
    let is_met = (!headers.contains_key(header::IF_MATCH) || matches(header::IF_MATCH))
        && !matches(header::IF_NONE_MATCH);
    Ok(is_met.then_some((revision, turn)))
}

/// The route with the same path and this method.
pub fn beside(route: &Route, method: &str) -> Option<&'static Route> {
    ROUTES.iter().find(|other| other.path == route.path && other.method == method)
}

/// A recipient is written with the same message that reports its deliveries.
const DELIVERY: [&str; 3] = ["delivered_ms", "trouble", "trouble_text"];
