//! What is done by a form: the call that it names, with its fields as the request. Nothing is decided here but whether the
//! form is this session's own, and whether what is dangerous was typed back.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use serde_json::{Map, Value};
use tonic::Request;

use super::Console;
use super::html::{cell, said};
use super::visitor::{Fields, Member};
use super::volume_pages::snapshots_of;
use super::words::Language;
use gemel_control::accounts::Notice;
use gemel_control::calls::Calls;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetVolumeRequest, Snapshot};
use gemel_rpc::schema;

/// `POST /act/CALL`
pub async fn act(
    State(console): State<Console>,
    Path(call): Path<String>,
    Member { session, language }: Member,
    body: Bytes,
) -> Response {
    let fields = Fields::parse(&body);
    if !fields.is_of(&session) {
        return (StatusCode::FORBIDDEN, "this form is not of this session: go back and load the page again")
            .into_response();
    }
    let Some(description) = schema::call(&call).filter(|_| Calls::has(&call)) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let done = match schema::read(description.request, fields.request()) {
        Ok(request) => {
            let is_loss = is_loss(&console, &call, &request).await;
            match unconfirmed(&call, &request, &cluster(&console), is_loss, fields.get("confirm")) {
                Some(name) => {
                    let text = match language {
                        Language::English => format!("Nothing was done: {name} has to be typed back."),
                        Language::French => format!("Rien n’a été fait : il faut saisir {name}."),
                    };
                    Err(cell(text))
                }
                None => {
                    let answer =
                        console.calls.call(session.actor.clone(), &call, Value::Object(request)).await;
                    answer.map_err(|refusal| said(language, refusal.message()))
                }
            }
        }
        Err(error) => Err(said(language, &error.to_string())),
    };
    let is_done = done.is_ok();
    let text = match done {
        Ok(answer) => told(&call, &answer, language),
        Err(refused) => refused,
    };
    console.accounts.say(&session, Notice { is_done, html: text.into_string() });
    Redirect::to(back(fields.get("back"), is_done)).into_response()
}

fn cluster(console: &Console) -> String {
    let name =
        |state: &gemel_cluster::state::ControlState| state.cluster().map(|cluster| cluster.name.to_string());
    console.control.look(name).unwrap_or_default()
}

/// Whether a change that may lose nothing deletes what was kept, or ends sessions, as things are now.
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
            // While the volume is not served nobody knows how many there are.
            let snapshots = snapshots_of(console, &text("volume")).await;
            snapshots.is_none_or(|snapshots| is_any_superfluous(&snapshots, every_seconds, keep))
        }
        "change_host_group" if request.contains_key("removed") => {
            let (name, groups) = (text("name"), console.control.host_groups());
            groups.iter().any(|group| group.name == name && !group.volumes.is_empty())
        }
        _ => false,
    }
}

/// Whether a schedule that keeps so many may delete some of these, oldest first: those that clones need stay. What an older release
/// took does not say which schedule it was.
fn is_any_superfluous(snapshots: &[Snapshot], every_seconds: u64, keep: u64) -> bool {
    let is_own = |snapshot: &&Snapshot| {
        snapshot.kind == "schedule" && [0, every_seconds].contains(&snapshot.every_seconds)
    };
    let own: Vec<&Snapshot> = snapshots.iter().filter(is_own).collect();
    let too_many = own.len().saturating_sub(usize::try_from(keep).unwrap_or(usize::MAX));
    own.iter().take(too_many).any(|snapshot| snapshot.clones.is_empty())
}

/// What has to be typed back and was not. What is only sometimes dangerous is so when it `is_loss`.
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
        "shutdown_node" => text("node"),
        "shutdown_cluster" => cluster,
        _ => return None,
    };
    (name.is_empty() || typed.trim() != name).then_some(name)
}

/// What is said of what was done. Secrets that are shown once are in it.
fn told(call: &str, answer: &Value, language: Language) -> Markup {
    let text = |field: &str| answer[field].as_str().unwrap_or_default();
    let once = language.say("Shown only now:", "Affiché une seule fois :");
    match call {
        "create_api_token" | "create_join_token" => cell(format!("{once} {}", text("token"))),
        "add_user" | "set_password" if !text("link").is_empty() => {
            cell(format!("{once} {}{}", answer["consoles"][0].as_str().unwrap_or_default(), text("link")))
        }
        "test_alerts" => html! {
            @for (place, test) in answer["tests"].as_array().into_iter().flatten().enumerate() {
                @let error = test["error"].as_str().unwrap_or_default();
                @if place > 0 { (language.say("; ", " ; ")) }
                (test["name"].as_str().unwrap_or_default()) (language.say(": ", " : "))
                @if error.is_empty() { (language.say("delivered", "délivré")) } @else { (said(language, error)) }
            }
        },
        _ => cell(language.say("Done.", "C’est fait.")),
    }
}

/// The page to go back to: one of this console. That of something that is gone is not there any more.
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
    fn what_is_dangerous_has_to_be_typed_back() {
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
        // What deletes or ends something only as things are.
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
        assert!(is_any_superfluous(&[plain(), plain()], 3600, 1));
        assert!(!is_any_superfluous(&[plain(), plain()], 3600, 2));
        assert!(!is_any_superfluous(&[plain(), plain()], 86_400, 1), "it took none of them");
        let older = Snapshot { every_seconds: 0, ..plain() };
        assert!(is_any_superfluous(&[older, plain()], 3600, 1), "it may have taken both");
        assert!(!is_any_superfluous(&[snapshot("manual", &[]), plain()], 3600, 1));
        assert!(!is_any_superfluous(&[cloned(), plain()], 3600, 1));
        assert!(is_any_superfluous(&[plain(), cloned()], 3600, 1), "the clone's counts as one that is kept");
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
