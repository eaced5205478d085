//! What the console says after a call has succeeded, and where it leads.

use maud::{Html, html};
use serde_json::Value;

use super::words::Language;
use gemel_api::calls::JsonAnswer;
use gemel_message::{Message, message};

/// Says what was done. It includes secrets that are shown only once.
pub fn notice(call: &str, request: &Value, answer: &JsonAnswer, language: Language) -> Html {
    let JsonAnswer { value: answer, warnings } = answer;
    let answered = |field: &str| answer[field].as_str().unwrap_or_default();
    let once = |secret: String| html! { (language.label("console-shown-once")) " " (secret) };
    match call {
        "create_api_token" | "create_join_token" | "create_remote_token" => {
            once(answered("token").to_owned())
        }
        "add_user" | "set_password" if !answered("link").is_empty() => {
            once(format!("{}{}", answer["consoles"][0].as_str().unwrap_or_default(), answered("link")))
        }
        _ => html! {
            (language.render(&what_was_done(call, request, answer)))
            @if request.get("tier").is_some() && !answered("tier_note").is_empty() {
                " " (language.label("console-tier-no-effect"))
            }
            @for warning in warnings {
                " " strong { (language.render(&message!("console-call-warning", warning))) }
            }
        },
    }
}

/// The page of the volume that a call has made or renamed, if the user is likely to go on there.
pub fn page(call: &str, request: &Value, answer: &Value) -> Option<String> {
    let is_export = call == "allow_access" && request["volume"].as_str()?.contains('@');
    match call {
        "rename_volume" | "clone_volume" => Some(format!("/volumes/{}", answer["name"].as_str()?)),
        _ if is_export => Some(format!("/volumes/{}", answer["volume"].as_str()?)),
        _ => None,
    }
}

fn what_was_done(call: &str, request: &Value, answer: &Value) -> Message {
    let given = |field: &str| request[field].as_str().unwrap_or_default();
    let answered = |field: &str| answer[field].as_str().unwrap_or_default();
    let is_set = |field: &str| request[field] == true;
    let size_of = |volume: &Value| gemel_rpc::size::show(volume["size_bytes"].as_u64().unwrap_or_default());
    let [name, volume, initiator, node, path] = ["name", "volume", "initiator", "node", "path"].map(given);
    match call {
        "create_volume" => message!("console-done-create-volume", name, size = size_of(answer)),
        "set_volume" | "set_volume_home" => message!("console-done-set-volume", name),
        "resize_volume" => message!("console-done-resize", name, size = size_of(answer)),
        "rename_volume" => message!("console-done-rename", name, new_name = given("new_name")),
        "move_volume" => message!("console-done-move", name, node = answered("primary")),
        "delete_volume" if !answered("needed_by").is_empty() => {
            message!("console-done-defer", name, clone = answered("needed_by"))
        }
        "delete_volume" if !answer["purge_ms"].is_null() => message!("console-done-delete", name),
        "delete_volume" | "purge_volume" => message!("console-done-purge", name),
        "undelete_volume" => message!("console-done-undelete", name),
        "clone_volume" => message!("console-done-clone", name, volume),
        "detach_clone" if is_set("cancel") => message!("console-done-detach-cancel", name),
        "detach_clone" => message!("console-done-detach", name),
        "verify_volume" if is_set("cancel") => message!("console-done"),
        "verify_volume" => message!("console-done-verify", name),
        "create_snapshot" => message!("console-done-snapshot", volume, name = answered("name")),
        "delete_snapshot" => message!("console-done-delete-snapshot", volume, name),
        "create_snapshot_group" => message!(
            "console-done-group-snapshot",
            name = answer["snapshots"][0]["name"].as_str().unwrap_or_default()
        ),
        "clone_group" => {
            let clones =
                answer["volumes"].as_array().into_iter().flatten().filter_map(|clone| clone["name"].as_str());
            message!("console-done-group-clone", names = Vec::from_iter(clones).join(", "))
        }
        "roll_back_group" if !is_set("discard") && !is_set("abandon") => {
            let time = gemel_rpc::time::show_seconds(answer["taken_ms"].as_u64().unwrap_or_default());
            message!("console-done-group-roll-back", time, name = answered("undo_snapshot"))
        }
        "roll_back_snapshot" if is_set("discard") => message!("console-done"),
        "roll_back_snapshot" => message!("console-done-roll-back", volume),
        "set_snapshot_schedule" if request["schedule"].is_null() => {
            message!("console-done-remove-schedule", volume)
        }
        "set_snapshot_schedule" => message!("console-done-schedule", volume),
        "set_policy" | "attach_policy" => {
            message!("console-done-policy", name, count = answer["volume_count"].as_u64().unwrap_or(0))
        }
        "rebalance_volumes" => {
            let moves = answer["moves"].as_array().map_or(&[][..], Vec::as_slice);
            message!(
                "console-done-rebalance",
                moved = moves.iter().filter(|step| step["error"] == "").count(),
                planned = moves.len()
            )
        }
        "set_retention_window" => message!("console-done-retention", volume),
        "allow_access" if is_set("read_only") => message!("console-done-allow-reading", initiator, volume),
        "allow_access" => message!("console-done-allow", initiator, volume),
        "deny_access" => message!("console-done-deny", initiator, volume),
        "change_host" => message!("console-done-host", name),
        "remove_host" => message!("console-done-remove-host", name),
        "change_host_group" => message!("console-done-group", name),
        "remove_host_group" => message!("console-done-remove-group", name),
        "set_chap" => message!("console-done-chap", initiator),
        "clear_chap" => message!("console-done-clear-chap", initiator),
        "acknowledge_host" if is_set("undo") => message!("console-done-alert-again", initiator),
        "acknowledge_host" => message!("console-done-acknowledge", initiator),
        "clear_reservations" => message!("console-done-clear-reservations", volume),
        "add_remote" => message!("console-done-add-remote", name),
        "set_remote" => message!("console-done-set-remote", name),
        "remove_remote" => message!("console-done-remove-remote", name),
        "add_replication" | "reverse_replication" | "reverse_by_label" => {
            message!(
                "console-done-replicate",
                remote = answer["replications"][0]["remote"].as_str().unwrap_or_default()
            )
        }
        "set_replication" => message!("console-done-set-replication", volume),
        "run_replication" => message!("console-done-run-replication", volume),
        "remove_replication" => message!("console-done-remove-replication", volume),
        "promote_replica" => message!("console-done-promote", volume),
        "start_rehearsal" if answer["passed"] == true => message!("console-rehearsal-passed"),
        "start_rehearsal" => message!("console-rehearsal-failed"),
        "end_rehearsal" => message!("console-done-end-rehearsal", label = given("label")),
        "prune_replicas" => {
            let all = || answer["replicas"].as_array().into_iter().flatten();
            let (count, total) =
                (all().filter(|replica| replica["state"] == "deleted").count(), all().count());
            message!("console-done-prune", count, total)
        }
        "promote_by_label" => message!("console-done-promote-by-label", label = given("label")),
        "accept_replication" => message!("console-done-accept", volume),
        "fail_disk" => message!("console-done-fail-disk", disk = given("disk")),
        "replace_disk" if given("path").is_empty() => message!("console-done-cancel-replacement"),
        "replace_disk" => message!("console-done-replace-disk", path),
        "change_spare" if is_set("keep") => message!("console-done-add-spare", path),
        "change_spare" => message!("console-done-remove-spare", path),
        "migrate_volume" => message!("console-done-migrate", name),
        "expand_pool" => message!("console-done-expand", node),
        "control_scrub" if given("action") == "stop" => message!("console-done-stop-scrub", node),
        "control_scrub" => message!("console-done-start-scrub", node),
        "compress_pool" => message!("console-done-compress", node),
        "set_rebuild_priority" => message!("console-done-priority", node),
        "set_maintenance" if is_set("on") => message!("console-done-enter-maintenance", node),
        "set_maintenance" => message!("console-done-exit-maintenance", node),
        "shutdown_node" => message!("console-done-stop", node),
        "shutdown_cluster" => message!("console-done-shut-down"),
        "set_room" => message!("console-done-room", name),
        "set_alert" => {
            message!("console-done-recipient", name = request["alert"]["name"].as_str().unwrap_or_default())
        }
        "remove_alert" => message!("console-done-remove-recipient", name),
        "add_user" => message!("console-done-add-user", name),
        "set_user_role" => message!("console-done-role", name),
        "remove_user" => message!("console-done-remove-user", name),
        "remove_api_token" => message!("console-done-remove-token", name),
        _ => message!("console-done"),
    }
}
