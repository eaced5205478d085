//! The REST API under `/api/v1`: the calls of the management service as JSON resources.
//!
//! A request is assembled from the path, the query and the body, which is a JSON object. The response is what the command
//! line prints with `--json`. An error is `{"error": TEXT, "code": CODE}`, always in English. Scripts authenticate with an
//! API token; a console session gives read-only access.

mod error_codes;
mod openapi;
mod preconditions;
mod put_back;
mod selection;

use axum::Json;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};
use tonic::{Code, Status};

use self::selection::Selection;
use super::event_page::EventQuery;
use super::visitor::Visitor;
use super::{Console, Language};
use gemel_admission::Slot;

use gemel_api::calls::routes::{EVENTS, ROUTES, Route, Shape};
use gemel_control::actor::Actor;
use gemel_message::{Message, ToMessage, message};
use gemel_rpc::intent::{self, Intent};
use gemel_rpc::schema;

/// `/api/v1/…`
pub async fn answer(
    State(console): State<Console>,
    visitor: Visitor,
    slot: Option<Extension<Slot>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    let path = uri.path().strip_prefix("/api/v1").unwrap_or_default();
    let actor = match actor(&console, visitor, &method, &headers) {
        Ok(actor) => actor,
        Err(refused) => return refused,
    };
    if let Some(slot) = slot {
        slot.release();
    }
    if path == "/openapi.json" {
        return Json(openapi::document()).into_response();
    }
    let (route, mut fields) = match find(&method, path) {
        Ok(found) => found,
        Err(methods) => return not_found(&methods),
    };
    let body = match body {
        Ok(body) => body,
        Err(rejection) => {
            let is_too_large = rejection.status() == StatusCode::PAYLOAD_TOO_LARGE;
            let code = if is_too_large { "request-too-large" } else { "invalid-argument" };
            return error(rejection.status(), code, &rejection.body_text());
        }
    };
    if wants_current(&headers)
        && let Err(refusal) = console.calls.refresh().await
    {
        return status_error(&refusal);
    }
    if let Some((_, volume)) = fields.first_mut().filter(|_| route.path.starts_with("/volumes/{")) {
        let (wwid, snapshot) = volume.split_at(volume.find('@').unwrap_or(volume.len()));
        if wwid.len() == WWID_DIGITS && wwid.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            *volume = console.calls.volume_name(&actor, wwid) + snapshot;
        }
    }
    fields.extend(form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned());
    let mut tries = 0..MAX_CONDITION_CHECKS;
    let answered = loop {
        let turn = match preconditions::is_conditional(route, &headers) {
            false => None,
            true => {
                match Box::pin(preconditions::check(&console, &actor, (route, &fields), &headers)).await {
                    Ok(None) => {
                        return error(
                            StatusCode::PRECONDITION_FAILED,
                            "precondition-failed",
                            CHANGED_MEANWHILE,
                        );
                    }
                    Ok(turn) => turn,
                    Err(refusal) => return status_error(&refusal),
                }
            }
        };
        let revision = turn.as_ref().map(|(revision, _)| *revision);
        match carry_out(&console, &actor, route, (fields.clone(), &body), revision).await {
            Err(refusal) if gemel_rpc::error::code(&refusal) == OVERTAKEN && tries.next().is_some() => {}
            answered => break answered,
        }
    };
    match answered {
        Ok(Some(answer)) => {
            let tag = (method == Method::GET).then(|| preconditions::tag(route, &answer)).flatten();
            (tag.map(|tag| [(header::ETAG, tag)]), Json(answer)).into_response()
        }
        Ok(None) => error(StatusCode::NOT_FOUND, "not-found", &message!("rest-item-not-found", path)),
        Err(refusal) => status_error(&refusal),
    }
}

/// Carries out a request, or makes its dry run.
async fn carry_out(
    console: &Console,
    actor: &Actor,
    route: &Route,
    (mut fields, body): (Texts, &[u8]),
    revision: Option<u64>,
) -> Result<Option<Value>, Status> {
    let mut body = object(body).map_err(invalid)?;
    if has_own_dry_run(route) && take_switch(DRY_RUN, &mut fields, &mut body).map_err(invalid)? {
        body.insert(DRY_RUN.to_owned(), true.into());
    }
    let options =
        call_options(route).into_iter().map(|name| Ok((name, take_switch(name, &mut fields, &mut body)?)));
    let options: Vec<_> = options.collect::<Result<_, Message>>().map_err(invalid)?;
    let (is_dry_run, accepts_loss) =
        (options.contains(&(DRY_RUN, true)), options.contains(&(ACCEPT_LOSS, true)));
    let caller = (actor, &Intent { is_dry_run, accepts_loss, revision, ..Intent::default() });
    let answered = match put_back::PutBack::recognize(route, &body) {
        Some(put_back) => Box::pin(put_back.apply(console, caller, fields, body)).await.map(Some),
        None => call(console, caller, route, fields, body).await,
    };
    if is_dry_run { intent::plan_of(answered).map(|plan| Some(json!(plan))) } else { answered }
}

/// Makes the call of a route. `None` if the item that it selects does not exist.
async fn call(
    console: &Console,
    (actor, intent): (&Actor, &Intent),
    route: &Route,
    mut fields: Texts,
    body: Map<String, Value>,
) -> Result<Option<Value>, Status> {
    let selection = Selection::take(route, &mut fields).map_err(invalid)?;
    let request = Value::Object(request(route, &fields, body).map_err(invalid)?);
    let mut answer = match route.call {
        EVENTS => find_events(console, actor, request).await?,
        call => console.calls.call_with(intent.clone(), actor.clone(), call, request).await?.value,
    };
    if route.name == STATUS {
        let notices = match console.calls.check_unscoped(actor) {
            Ok(()) => console.calls.look().notices().await,
            Err(_) => Vec::new(),
        };
        answer["notices"] = json!(notices);
    }
    Ok(selection.apply(route, answer))
}

/// The switches that a route has beside the fields of its request. A call with a `dry_run` field answers with a plan of its own.
fn call_options(route: &Route) -> Vec<&'static str> {
    let is_change = route.method != "GET" && intent::changes(route.call);
    [DRY_RUN, ACCEPT_LOSS]
        .into_iter()
        .filter(|name| is_change && !(*name == DRY_RUN && has_own_dry_run(route)))
        .collect()
}

fn has_own_dry_run(route: &Route) -> bool {
    route.request().is_some_and(|request| request.fields.iter().any(|field| field.name == DRY_RUN))
}

/// Removes a switch from the query and the body. It is set if either sets it.
fn take_switch(name: &str, fields: &mut Texts, body: &mut Map<String, Value>) -> Result<bool, Message> {
    let in_body =
        body.remove(name).map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let given = fields.extract_if(.., |(key, _)| key == name).map(|(_, value)| value).chain(in_body);
    Vec::from_iter(given).into_iter().try_fold(false, |is_set, value| {
        match value.trim().to_ascii_lowercase().as_str() {
            "" | "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(is_set),
            _ => Err(Message::plain(format!("{name} must be true or false"))),
        }
    })
}

fn invalid(reason: Message) -> Status {
    gemel_rpc::error::status(Code::InvalidArgument, reason)
}

async fn find_events(console: &Console, actor: &Actor, request: Value) -> Result<Value, Status> {
    console.calls.check_unscoped(actor)?;
    let query: EventQuery =
        serde_json::from_value(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(json!({ "events": query.find(console, Language::English).await? }))
}

/// Authenticates the caller. A change requires an API token: a browser session may change things only through forms.
#[allow(clippy::result_large_err)] // the error is the response
fn actor(
    console: &Console,
    visitor: Visitor,
    method: &Method,
    headers: &HeaderMap,
) -> Result<Actor, Response> {
    let refused = |text: &str| {
        let answer = error(StatusCode::UNAUTHORIZED, "unauthenticated", text);
        ([(header::WWW_AUTHENTICATE, "Bearer")], answer).into_response()
    };
    match (bearer(headers), visitor.session) {
        (Some(token), _) => {
            let script = console.accounts.script(token, visitor.peer.address.ip());
            script.ok_or_else(|| refused("the API token is invalid or has expired"))
        }
        (None, Some(session)) if method.is_safe() => Ok(session.actor),
        _ => Err(refused(
            "an API token is required: create one with `gemel user token create USER NAME`, or on your account page",
        )),
    }
}

/// Whether the request must see every earlier change, although this node may lag or be cut off (RFC 9111 section 5.2.1.4).
fn wants_current(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|directive| directive.trim().eq_ignore_ascii_case("no-cache"))
}

/// The token of a request (RFC 6750 section 2.1).
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let text = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = text.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Field names and their unparsed values.
type Texts = Vec<(String, String)>;

/// The route and the fields in its path. If none matches, the methods that the path does support.
fn find(method: &Method, path: &str) -> Result<(&'static Route, Texts), Vec<&'static str>> {
    let matching = ROUTES.iter().filter_map(|route| Some((route, fields_of(route.path, path)?)));
    // A literal segment is a better match than a parameter.
    let mut matching: Vec<_> = matching.collect();
    matching.sort_by_key(|(_, fields)| fields.len());
    let best = matching.iter().filter(|(route, _)| route.path == matching[0].0.path);
    let methods = best.map(|(route, _)| route.method).collect();
    matching.into_iter().find(|(route, _)| route.method == method.as_str()).ok_or(methods)
}

/// 404, or 405 if the resource supports only these methods (RFC 9110 section 15.5.6).
fn not_found(methods: &[&str]) -> Response {
    if methods.is_empty() {
        let reason = "no such resource: see /api/v1/openapi.json";
        return error(StatusCode::NOT_FOUND, "not-found", reason);
    }
    let methods = methods.join(", ");
    let reason = format!("this resource supports only {methods}");
    let answer = error(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", &reason);
    ([(header::ALLOW, methods)], answer).into_response()
}

fn fields_of(pattern: &str, path: &str) -> Option<Texts> {
    let (mut patterns, mut parts) = (pattern.split('/'), path.split('/'));
    let mut fields = Vec::new();
    loop {
        match (patterns.next(), parts.next()) {
            (None, None) => return Some(fields),
            (Some(pattern), Some(part)) => {
                match pattern.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                    Some(name) if !part.is_empty() => fields.push((name.to_owned(), decoded(part)?)),
                    None if pattern == part => {}
                    _ => return None,
                }
            }
            _ => return None,
        }
    }
}

/// Percent-decodes a path segment (RFC 3986 section 2.1).
fn decoded(part: &str) -> Option<String> {
    let escaped = part.replace('+', "%2B");
    let (name, value) = form_urlencoded::parse(escaped.as_bytes()).next()?;
    // The form parser splits a segment at an equals sign.
    Some(if value.is_empty() && !part.contains('=') { name.into_owned() } else { format!("{name}={value}") })
}

fn object(body: &[u8]) -> Result<Map<String, Value>, Message> {
    serde_json::from_slice(if body.is_empty() { b"{}" } else { body })
        .map_err(|error| Message::plain(format!("the request body is not a JSON object: {error}")))
}

/// Assembles the request of a call from the URL's fields and the body.
fn request(
    route: &Route,
    fields: &[(String, String)],
    mut request: Map<String, Value>,
) -> Result<Map<String, Value>, Message> {
    let name = route.request().map_or("", |request| request.name);
    schema::read_strings(name, &mut request).map_err(|error| error.to_message())?;
    let given = fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let given = schema::read(name, given).map_err(|error| error.to_message())?;
    for (field, value) in given {
        if request.get(&field).is_some_and(|other| *other != value) {
            return Err(Message::plain(format!("{field} has different values in the URL and in the body")));
        }
        request.insert(field, value);
    }
    match route.shape {
        Shape::Preset(field) => drop(request.insert(field.to_owned(), true.into())),
        Shape::Within(field) => request = Map::from_iter([(field.to_owned(), request.into())]),
        _ => {}
    }
    Ok(request)
}

const CHANGED_MEANWHILE: &str =
    "nothing was changed, because the object is not as the request expects: read it again";
/// The error of a conditional call whose revision is no longer the newest.
const OVERTAKEN: &str = "condition-outdated";
const MAX_CONDITION_CHECKS: u32 = 20;
const WWID_DIGITS: usize = 33;
const DRY_RUN: &str = "dry_run";
const ACCEPT_LOSS: &str = "accept_loss";
/// The operation whose answer also has the notices.
const STATUS: &str = "get_status";

/// The errors that pass by themselves, although gRPC has another code for them.
const TRANSIENT: [&str; 15] = [
    OVERTAKEN,
    "change-not-confirmed",
    "forward-connection-failed",
    "forward-node-unreachable",
    "group-snapshot-timed-out",
    "move-timed-out",
    "proposal-no-quorum",
    "proposal-outcome-unknown",
    "resize-outcome-unknown",
    "snapshot-clone-pending",
    "snapshot-outcome-unknown",
    "token-too-many-calls",
    "volume-not-usable-yet",
    "volume-rollback-in-progress",
    "volume-snapshot-timed-out",
];

fn status_error(refusal: &Status) -> Response {
    let code = gemel_rpc::error::code(refusal);
    let is_transient = matches!(refusal.code(), Code::Aborted | Code::Unavailable | Code::DeadlineExceeded);
    if is_transient || TRANSIENT.contains(&code) {
        return (
            [(header::RETRY_AFTER, "2")],
            error(StatusCode::SERVICE_UNAVAILABLE, code, refusal.message()),
        )
            .into_response();
    }
    let status = match refusal.code() {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    error(status, code, refusal.message())
}

fn error(status: StatusCode, code: &str, reason: &str) -> Response {
    (status, Json(json!({ "error": reason, "code": code }))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_api::calls::Calls;

    #[test]
    fn every_route_leads_to_a_call_and_every_call_has_one() {
        let (mut seen, mut names) = (std::collections::BTreeSet::new(), std::collections::BTreeSet::new());
        for route in ROUTES.iter().filter(|route| route.call != EVENTS) {
            assert!(Calls::has(route.call), "{route:?}");
            let request = route.request().unwrap();
            assert!(route.response().is_some() && names.insert(route.name), "{route:?}");
            for name in route.parameters() {
                let selects = |(_, fields): &gemel_api::calls::routes::Step| {
                    fields.iter().any(|(parameter, _)| *parameter == name)
                };
                let is_selector = matches!(route.shape, Shape::Item(steps) if steps.iter().any(selects));
                assert!(is_selector || request.fields.iter().any(|field| field.name == name), "{route:?}");
            }
            assert!(seen.insert((route.method, route.path)), "{route:?}");
        }
        for call in schema::CALLS.iter().filter(|call| Calls::has(call.name)) {
            assert!(ROUTES.iter().any(|route| route.call == call.name), "{call:?}");
        }
    }

    #[test]
    fn paths_are_found_with_their_names() {
        let fields =
            |method: Method, path: &str| find(&method, path).map(|(route, fields)| (route.call, fields));
        let text = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        assert_eq!(fields(Method::GET, "/volumes"), Ok(("list_volumes", vec![])));
        assert_eq!(fields(Method::GET, "/volumes/vm-1"), Ok(("get_volume", text(&[("name", "vm-1")]))));
        let initiator = fields(Method::PUT, "/volumes/v/access/iqn.2026-01.x:a%3D+b=c").unwrap();
        assert_eq!(initiator.1, text(&[("volume", "v"), ("initiator", "iqn.2026-01.x:a=+b=c")]));
        assert_eq!(fields(Method::DELETE, "/volumes/v/access/*").unwrap().1[1].1, "*");
        assert_eq!(fields(Method::POST, "/disks/fail").unwrap().0, "fail_disk");
        assert_eq!(fields(Method::PUT, "/volumes"), Err(vec!["GET", "POST"]));
        for nothing in ["", "/", "/volumes/", "/volumes/a/b", "/none"] {
            assert_eq!(fields(Method::GET, nothing), Err(vec![]), "{nothing}");
        }
    }

    #[test]
    fn a_request_is_made_of_address_and_body() {
        let request = |name: &str, fields: &[(String, String)], body: &Bytes| {
            request(ROUTES.iter().find(|route| route.name == name).unwrap(), fields, object(body)?)
        };
        let fields = [("name".to_owned(), "v".to_owned()), ("force".to_owned(), "true".to_owned())];
        let made = request("delete_volume", &fields, &Bytes::new()).unwrap();
        assert_eq!(Value::Object(made), json!({ "name": "v", "force": true }));
        let body = Bytes::from_static(b"{\"name\":\"w\"}");
        assert!(
            request("delete_volume", &fields, &body).unwrap_err().contains("different values in the URL")
        );
        assert!(request("delete_volume", &[], &Bytes::from_static(b"[1]")).is_err());
        let body = Bytes::from_static(b"{\"size_bytes\":1024}");
        assert_eq!(request("resize_volume", &fields[..1], &body).unwrap()["size_bytes"], 1024);
    }
}
