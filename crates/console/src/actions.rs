//! Form submission: runs the call that a form names, with the form's fields as the request. This module checks only the
//! CSRF token and the confirmation of destructive actions.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use serde_json::{Map, Value};
use tonic::{Request, Status};

use super::Console;
use super::html::cell;
use super::visitor::{Fields, SignedInUser};
use super::volume_pages::snapshots_of;
use super::words::Language;
use gemel_control::accounts::Notice;
use gemel_control::calls::{Actor, Calls};
use gemel_message::{ToMessage, message};
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetVolumeRequest, Snapshot, TestAlertsRequest};
use gemel_rpc::schema;

/// `POST /act/CALL`
pub async fn act(
    State(console): State<Console>,
    Path(call): Path<String>,
    SignedInUser { session, language }: SignedInUser,
    body: Bytes,
) -> Response {
    let fields = Fields::parse(&body);
    if !fields.is_of(&session) {
        return (StatusCode::FORBIDDEN, language.label("console-form-expired")).into_response();
    }
    let Some(description) = schema::call(&call).filter(|_| Calls::has(&call)) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let done = match schema::read(description.request, fields.request()) {
        Ok(request) => {
            let is_loss = is_loss(&console, &call, &request).await;
            match unconfirmed(&call, &request, &cluster(&console), is_loss, fields.get("confirm")) {
                Some(name) => Err(language.render(&message!("console-confirmation-required", name))),
                None => {
                    let result = run(&console, session.actor.clone(), &call, request, language).await;
                    result.map_err(|refusal| language.render_status(&refusal))
                }
            }
        }
        Err(error) => Err(language.render(&error.to_message())),
    };
    let is_done = done.is_ok();
    let (Ok(text) | Err(text)) = done;
    console.accounts.say(&session, Notice { is_done, html: text.into_string() });
    Redirect::to(back(fields.get("back"), is_done)).into_response()
}

/// Runs a call and renders its result.
async fn run(
    console: &Console,
    actor: Actor,
    call: &str,
    request: Map<String, Value>,
    language: Language,
) -> Result<Markup, Status> {
    if call != "test_alerts" {
        let answer = console.calls.call(actor, call, Value::Object(request)).await?;
        return Ok(success_notice(call, &answer, language));
    }
    // Called directly, because the JSON response omits the identifiers that are needed to translate the errors.
    let name = request.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut request = Request::new(TestAlertsRequest { name });
    request.extensions_mut().insert(actor);
    let tests = Management::test_alerts(&*console.calls, request).await?.into_inner().tests;
    Ok(html! {
        @for (index, test) in tests.iter().enumerate() {
            @if index > 0 { (language.say("; ", " ; ")) }
            (test.name) (language.say(": ", " : "))
            @if test.error.is_empty() { (language.label("console-delivered")) }
            @else { (language.render_field(&test.error, &test.error_text)) }
        }
    })
}

fn cluster(console: &Console) -> String {
    let name =
        |state: &gemel_cluster::state::ControlState| state.cluster().map(|cluster| cluster.name.to_string());
    console.control.look(name).unwrap_or_default()
}

/// Whether a change that is often harmless would, in the current state, delete retained data or end sessions.
async fn is_loss(console: &Console, call: &str, request: &Map<String, Value>) -> bool {
    let text = |field: &str| request.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    match call {
        "set_retention_window" => {
            let Some(seconds) = request.get("seconds").and_then(Value::as_u64) else { return false };
            let wanted = Request::new(GetVolumeRequest { name: text("volume") });
            let volume = console.calls.look().get_volume(wanted).await;
            volume.is_ok_and(|volume| seconds < volume.into_inner().retention_seconds)
        }
        "set_snapshot_schedule" => {
            let Some(schedule) = request.get("schedule") else { return false };
            let number = |field: &str| schedule.get(field).and_then(Value::as_u64);
            let (Some(every_seconds), Some(keep)) = (number("every_seconds"), number("keep")) else {
                return false;
            };
            // While the volume is offline its snapshots cannot be counted, so assume a loss.
            let snapshots = snapshots_of(console, &text("volume")).await;
            snapshots.is_none_or(|snapshots| would_delete_any(&snapshots, every_seconds, keep))
        }
        "change_host_group" if request.contains_key("removed") => {
            let (name, groups) = (text("name"), console.control.host_groups());
            groups.iter().any(|group| group.name == name && !group.volumes.is_empty())
        }
        _ => false,
    }
}

/// Whether a schedule that keeps `keep` snapshots may delete any of these. It deletes the oldest first, and skips those
/// that have clones. A snapshot from an older release does not record which schedule took it.
fn would_delete_any(snapshots: &[Snapshot], every_seconds: u64, keep: u64) -> bool {
    let is_own = |snapshot: &&Snapshot| {
        snapshot.kind == "schedule" && [0, every_seconds].contains(&snapshot.every_seconds)
    };
    let own: Vec<&Snapshot> = snapshots.iter().filter(is_own).collect();
    let too_many = own.len().saturating_sub(usize::try_from(keep).unwrap_or(usize::MAX));
    own.iter().take(too_many).any(|snapshot| snapshot.clones.is_empty())
}

/// The name that had to be typed to confirm and was not. `is_loss` decides for calls that are only sometimes destructive.
fn unconfirmed<'a>(
    call: &str,
    request: &'a Map<String, Value>,
    cluster: &'a str,
    is_loss: bool,
    typed: &str,
) -> Option<&'a str> {
    let text = |field: &str| request.get(field).and_then(Value::as_str).unwrap_or_default();
    let has = |field: &str| request.get(field) == Some(&Value::Bool(true));
    let name = match call {
        "delete_volume" | "force_primary" | "remove_user" | "remove_member" => text("name"),
        "resize_volume" if has("shrink") => text("name"),
        "delete_snapshot" => text("name"),
        "deny_access" | "roll_back_snapshot" => text("volume"),
        "set_retention_window" | "set_snapshot_schedule" if is_loss => text("volume"),
        "change_host_group" if is_loss => text("name"),
        "fail_disk" => text("disk"),
        "replace_disk" if has("force") => text("path"),
        "expand_pool" if has("force") => text("node"),
        "shutdown_node" => text("node"),
        "shutdown_cluster" => cluster,
        _ => return None,
    };
    (name.is_empty() || typed.trim() != name).then_some(name)
}

/// The notice after a successful call. It includes secrets that are shown only once.
fn success_notice(call: &str, answer: &Value, language: Language) -> Markup {
    let text = |field: &str| answer[field].as_str().unwrap_or_default();
    let once = language.label("console-shown-once");
    match call {
        "create_api_token" | "create_join_token" => cell(format!("{once} {}", text("token"))),
        "add_user" | "set_password" if !text("link").is_empty() => {
            cell(format!("{once} {}{}", answer["consoles"][0].as_str().unwrap_or_default(), text("link")))
        }
        "create_volume" | "set_volume" if !text("tier_note").is_empty() => {
            cell(format!("{} {}", language.label("console-done"), language.label("console-tier-no-effect")))
        }
        _ => cell(language.label("console-done")),
    }
}

/// The page to return to, always within this console. `PAGE#OTHER` means `OTHER` on success, for when `PAGE` is deleted.
fn back(wanted: &str, is_done: bool) -> &str {
    let (page, after) = wanted.split_once('#').unwrap_or((wanted, ""));
    let page = if is_done && after.starts_with('/') { after } else { page };
    let is_own =
        page.starts_with('/') && !page.starts_with("//") && page.bytes().all(|byte| byte.is_ascii_graphic());
    if is_own && !page.contains('\\') { page } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destructive_calls_need_confirmation() {
        let request = |text: &str| match serde_json::from_str(text).unwrap() {
            Value::Object(request) => request,
            other => panic!("{other}"),
        };
        let volume = request(r#"{"name":"vm-1"}"#);
        assert_eq!(unconfirmed("delete_volume", &volume, "main", false, ""), Some("vm-1"));
        assert_eq!(unconfirmed("delete_volume", &volume, "main", false, "vm-2"), Some("vm-1"));
        assert_eq!(unconfirmed("delete_volume", &volume, "main", false, " vm-1 "), None);
        assert_eq!(
            unconfirmed("delete_volume", &request("{}"), "main", false, ""),
            Some(""),
            "not even nothing"
        );
        assert_eq!(unconfirmed("resize_volume", &volume, "main", false, ""), None);
        let shrink = request(r#"{"name":"vm-1","shrink":true}"#);
        assert_eq!(unconfirmed("resize_volume", &shrink, "main", false, ""), Some("vm-1"));
        assert_eq!(unconfirmed("shutdown_cluster", &request("{}"), "main", false, "x"), Some("main"));
        assert_eq!(unconfirmed("create_volume", &volume, "main", false, ""), None);
        assert_eq!(unconfirmed("expand_pool", &request(r#"{"node":"a"}"#), "main", false, ""), None);
        let erase = request(r#"{"node":"a","force":true}"#);
        assert_eq!(unconfirmed("expand_pool", &erase, "main", false, ""), Some("a"));
        // Calls that are destructive only in some states.
        let window = request(r#"{"volume":"vm-1","seconds":3600}"#);
        for (call, request, name) in [
            ("set_retention_window", &window, "vm-1"),
            ("set_snapshot_schedule", &window, "vm-1"),
            ("change_host_group", &request(r#"{"name":"esx","removed":["iqn.2026-01.org:host"]}"#), "esx"),
        ] {
            assert_eq!(unconfirmed(call, request, "main", false, ""), None);
            assert_eq!(unconfirmed(call, request, "main", true, ""), Some(name));
            assert_eq!(unconfirmed(call, request, "main", true, name), None);
        }
    }

    #[test]
    fn a_schedule_deletes_what_it_does_not_keep_and_no_clone_needs() {
        let snapshot = |kind: &str, clones: &[&str]| Snapshot {
            kind: kind.to_owned(),
            every_seconds: if kind == "schedule" { 3600 } else { 0 },
            clones: clones.iter().map(ToString::to_string).collect(),
            ..Snapshot::default()
        };
        let (plain, cloned) = (|| snapshot("schedule", &[]), || snapshot("schedule", &["copy"]));
        assert!(would_delete_any(&[plain(), plain()], 3600, 1));
        assert!(!would_delete_any(&[plain(), plain()], 3600, 2));
        assert!(!would_delete_any(&[plain(), plain()], 86_400, 1), "it took none of them");
        let older = Snapshot { every_seconds: 0, ..plain() };
        assert!(would_delete_any(&[older, plain()], 3600, 1), "it may have taken both");
        assert!(!would_delete_any(&[snapshot("manual", &[]), plain()], 3600, 1));
        assert!(!would_delete_any(&[cloned(), plain()], 3600, 1));
        assert!(would_delete_any(&[plain(), cloned()], 3600, 1), "the clone's counts as one that is kept");
    }

    #[test]
    fn forms_lead_back_to_pages_of_the_console_alone() {
        assert_eq!(back("/volumes/x", true), "/volumes/x");
        assert_eq!(back("/volumes/x#/volumes", true), "/volumes");
        assert_eq!(back("/volumes/x#/volumes", false), "/volumes/x");
        for evil in ["https://evil.example", "//evil.example", "/\\evil.example", "", "/x\r\nSet-Cookie: a=b"]
        {
            assert_eq!(back(evil, true), "/", "{evil:?}");
            assert!(!back(&format!("/x#{evil}"), true).starts_with("//"));
        }
    }
}
