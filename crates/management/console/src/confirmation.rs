//! Which calls the user must confirm by typing a name. The server decides this, whatever form was sent.

use serde_json::{Map, Value};
use tonic::Request;

use super::Console;
use super::snapshot_part::snapshots_of;
use gemel_cluster::state::policy::DAY_SECONDS;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetVolumeRequest, ListNamedHostsRequest, NamedHost, Snapshot};

/// The name that had to be typed to confirm this call, if it was not. Accepting a loss always takes one.
pub async fn missing(
    console: &Console,
    (call, accepts_loss): (&str, bool),
    request: &Map<String, Value>,
    typed: &str,
) -> Option<String> {
    if call == "roll_back_group" {
        let count = request.get("volumes").and_then(Value::as_array).map_or(0, Vec::len).to_string();
        return Some(count).filter(|count| count != typed.trim());
    }
    let is_loss = is_loss(console, call, request).await;
    let cluster = cluster(console);
    let name = unconfirmed(call, request, &cluster, is_loss, "").or(accepts_loss.then_some(&cluster))?;
    (name.is_empty() || typed.trim() != name).then(|| name.to_owned())
}

fn cluster(console: &Console) -> String {
    let name =
        |state: &gemel_cluster::state::ControlState| state.cluster().map(|cluster| cluster.name.to_string());
    console.control.core.look(name).unwrap_or_default()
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
        "set_policy" if request.get("existing") == Some(&Value::Bool(true)) => {
            let Ok(listed) = console
                .calls
                .look()
                .list_policies(Request::new(gemel_rpc::management::ListPoliciesRequest {}))
                .await
            else {
                return true;
            };
            let (seconds, keep) = (
                request.get("retention_seconds").and_then(Value::as_u64),
                request.get("schedule").and_then(|schedule| schedule["keep"].as_u64()),
            );
            // A schedule with another interval is added beside the others. A weekly one is stored as daily.
            let every_seconds =
                request.get("schedule").and_then(|schedule| schedule["every_seconds"].as_u64());
            let every_seconds =
                every_seconds.filter(|seconds| *seconds > 0).unwrap_or(DAY_SECONDS).min(DAY_SECONDS);
            let is_less = |policy: &gemel_rpc::management::Policy| {
                seconds.is_some_and(|seconds| seconds < policy.retention_seconds)
                    || policy
                        .schedules
                        .iter()
                        .filter(|schedule| schedule.every_seconds == every_seconds)
                        .any(|schedule| keep.is_some_and(|keep| keep < schedule.keep.into()))
            };
            listed
                .get_ref()
                .policies
                .iter()
                .any(|policy| policy.name == text("name") && policy.volume_count > 0 && is_less(policy))
        }
        "set_maintenance" if request.get("on") == Some(&Value::Bool(true)) => {
            let (name, status) = (text("node"), console.calls.status().await);
            status.is_ok_and(|status| {
                status.nodes.iter().any(|node| node.name == name && !node.stop_warning.is_empty())
            })
        }
        "change_host" if request.get("create") != Some(&Value::Bool(true)) => {
            let (name, listed) = (
                text("name"),
                console.calls.look().list_named_hosts(Request::new(ListNamedHostsRequest {})).await,
            );
            let is_used =
                |host: &NamedHost| host.name == name && !(host.volumes.is_empty() && host.groups.is_empty());
            listed.is_ok_and(|listed| listed.get_ref().hosts.iter().any(is_used))
        }
        "change_host_group" if request.contains_key("removed") => {
            let (name, groups) =
                (text("name"), console.control.core.look(gemel_plan::hosts::names::host_groups));
            groups.iter().any(|group| group.name == name && !group.volumes.is_empty())
        }
        _ => false,
    }
}

/// Whether a schedule that keeps `keep` snapshots may delete any of these. It deletes the oldest first, and skips those
/// that have clones. A snapshot from an older release does not record which schedule took it.
fn would_delete_any(snapshots: &[Snapshot], every_seconds: u64, keep: u64) -> bool {
    let is_own = |snapshot: &&Snapshot| {
        snapshot.kind == "schedule"
            && snapshot.policy.is_empty()
            && [0, every_seconds].contains(&snapshot.every_seconds)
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
        "delete_volume" | "purge_volume" | "force_primary" | "remove_user" | "remove_member" => text("name"),
        "resize_volume" if has("shrink") => text("name"),
        "delete_snapshot" => text("name"),
        "deny_access" | "roll_back_snapshot" | "clear_reservations" => text("volume"),
        "set_retention_window" | "set_snapshot_schedule" if is_loss => text("volume"),
        "change_host" | "change_host_group" | "set_policy" if is_loss => text("name"),
        "attach_policy" if has("detach") => text("name"),
        "set_maintenance" if is_loss => text("node"),
        "promote_replica" | "reverse_replication" | "accept_replication" => text("volume"),
        "promote_by_label" | "reverse_by_label" | "accept_by_label" | "end_rehearsal" | "switch_site" => {
            text("label")
        }
        "remove_remote" | "prune_replicas" => text("name"),
        "fail_disk" => text("disk"),
        "replace_disk" if has("force") => text("path"),
        "expand_pool" if has("force") => text("node"),
        "shutdown_node" => text("node"),
        "shutdown_cluster" | "rotate_ca" => cluster,
        _ => return None,
    };
    (name.is_empty() || typed.trim() != name).then_some(name)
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
}
