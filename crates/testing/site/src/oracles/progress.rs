//! Rule 4, progress: once faults stop, all long work ends. It needs only the space of its result. If it cannot go on, an alert
//! says why, and following that advice works.
//!
//! What these functions return is a violation if it outlasts the walk's deadline.

use serde_json::Value;

use super::{Causes, Violation};
use crate::view::{Cluster, Fields, View, Volume};

/// What the site lacks to survive the next fault.
pub fn missing_redundancy(view: &View, causes: &Causes) -> Vec<Violation> {
    let mut found = missing_members(view);
    // A deleted volume is kept, and resynced like any other.
    let is_behind = |volume: &Volume| match volume.facts.text("state") {
        "offline" => !volume.is_deleted(),
        state => state != "in-sync",
    };
    for volume in
        view.volumes.values().filter(|volume| is_behind(volume) && !causes.lost.contains(volume.wwid()))
    {
        let detail =
            format!("{} is {} {}", volume.name(), volume.facts["state"], volume.facts.text("trouble"));
        found.push(Violation::new("progress/resync", detail));
    }
    for pool in view.pools() {
        let work = [
            ("rebuild", pool["state"] != "ok"),
            ("scrub", pool["scrub"]["running"] == true),
            ("restripe", !pool["restripe"].is_null()),
            ("repair", pool["map_damaged"] == true || pool.number("awaited_blocks") > 0),
        ];
        found.extend(unfinished(&work, pool.text("node")));
    }
    for alert in
        view.alerts(Cluster::Pair).iter().filter(|alert| RECOVERY_ALERTS.contains(&alert.text("kind")))
    {
        found.push(Violation::new(format!("progress/{}", alert.text("kind")), alert.text("message")));
    }
    found
}

pub fn missing_members(view: &View) -> Vec<Violation> {
    let status = view.status(Cluster::Pair);
    let missing =
        status.list("nodes").iter().chain([&status["witness"]]).filter(|member| member["state"] != "up");
    missing
        .map(|member| Violation::new("progress/member", format!("{} is {}", member["name"], member["state"])))
        .collect()
}

/// The long work on volumes that has not ended.
pub fn pending_work(view: &View, causes: &Causes) -> Vec<Violation> {
    let volumes = view.live().filter(|volume| !causes.lost.contains(volume.wwid()));
    volumes
        .flat_map(|volume| {
            let replication = &volume.facts["replication"];
            // A group is sent whole, or not at all.
            let mut group = view
                .of(volume.cluster)
                .filter(|other| replication.list("group").contains(&other.facts["name"]));
            let is_sending =
                volume.role() == "source" && group.all(|member| member.facts["replication"]["problem"] == "");
            let work = [
                ("rollback", !volume.facts["rollback_percent"].is_null()),
                ("detach", !volume.facts["detach"].is_null()),
                ("migration", is_migrating(view, volume)),
                ("promotion", volume.role() == "promoting"),
                ("transfer", is_sending && matches!(replication.text("state"), "waiting" | "transferring")),
            ];
            unfinished(&work, volume.name())
        })
        .collect()
}

/// What should have expired by a time that has passed.
pub fn overdue(view: &View, causes: &Causes, time_ms: u64) -> Vec<Violation> {
    let is_past = |time: &Value| time.as_u64().is_some_and(|own_ms| own_ms + MAX_HOLD_MS < time_ms);
    let check = |volume: &Volume| {
        // The newest point of a window stays for as long as nothing is written.
        let written_ms = causes.written_ms.get(volume.wwid()).filter(|own_ms| **own_ms < time_ms);
        let keeps_overwritten = volume.facts["kept_since_ms"]
            .as_u64()
            .zip(written_ms)
            .is_some_and(|(kept, written)| kept < *written);
        let work = [
            ("purge", is_past(&volume.facts["deleted_ms"]) && volume.facts.text("needed_by").is_empty()),
            ("expiry-of-window", keeps_overwritten && !volume.is_deleted() && !volume.is_replica()),
            (
                "expiry-of-snapshots",
                volume.snapshots.iter().any(|own| has_expired(view, volume, own, time_ms)),
            ),
        ];
        unfinished(&work, volume.name())
    };
    view.volumes.values().filter(|volume| !causes.lost.contains(volume.wwid())).flat_map(check).collect()
}

/// snapshots.md, Schedules; disaster-recovery.md, What the third site keeps.
fn has_expired(view: &View, volume: &Volume, snapshot: &Value, time_ms: u64) -> bool {
    let is_held = snapshot.number("protected_until_ms").min(snapshot.number("taken_ms") + MAX_HOLD_MS)
        >= time_ms
        || !snapshot.list("clones").is_empty();
    let successors_before = |time_ms: u64| {
        let is_successor = |other: &&Value| {
            ["kind", "policy", "every_seconds"].iter().all(|key| other[key] == snapshot[key])
                && (snapshot.number("taken_ms") + 1..time_ms).contains(&other.number("taken_ms"))
        };
        volume.snapshots.iter().filter(is_successor).count() as u64
    };
    match snapshot.text("kind") {
        _ if is_held || volume.is_deleted() => false,
        "schedule" if !volume.is_replica() => {
            let policy = view.policies_of(volume).find(|policy| policy["name"] == snapshot["policy"]);
            let schedules = match snapshot.text("policy") {
                "" => volume.facts.list("snapshot_schedules"),
                _ => policy.map_or(&[][..], |policy| policy.list("schedules")),
            };
            let own =
                schedules.iter().filter(|schedule| schedule["every_seconds"] == snapshot["every_seconds"]);
            let keep: u64 = own.map(|schedule| schedule.number("keep")).sum();
            keep > 0 && successors_before(time_ms) >= keep
        }
        "received" if volume.cluster == Cluster::Far && volume.role() == "replica" => {
            let keep_seconds = view.remotes.iter().map(|remote| remote.number("keep_seconds")).max();
            keep_seconds.is_some_and(|seconds| successors_before(time_ms - seconds * 1000) > 0)
        }
        _ => false,
    }
}

pub fn is_migrating(view: &View, volume: &Volume) -> bool {
    view.alerts(volume.cluster)
        .iter()
        .any(|alert| alert["kind"] == "migrating" && alert["about"] == volume.name())
}

/// The commands that an alert advises, without its last resorts.
pub fn advice(alert: &Value) -> impl Iterator<Item = &str> {
    let action = alert.text("action").split("Last resort").next().unwrap_or_default();
    action.split('`').filter(|part| part.starts_with("gemel "))
}

fn unfinished(work: &[(&str, bool)], subject: &str) -> Vec<Violation> {
    let pending = work.iter().filter(|(_, is_pending)| *is_pending);
    pending.map(|(kind, _)| Violation::new(format!("progress/{kind}"), subject)).collect()
}

/// No walk keeps a deleted volume or protects a snapshot for longer.
const MAX_HOLD_MS: u64 = 8 * 86_400_000;
const RECOVERY_ALERTS: &[&str] =
    &["member-unreachable", "not-redundant", "link-lost", "vote-lost", "no-majority", "data-unrecoverable"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{signatures, view};

    #[test]
    fn work_that_has_not_ended_is_found() {
        let found = |facts| {
            let (mut view, causes) = (view(facts), Causes::default());
            view.status[0]["witness"]["state"] = "up".into();
            signatures([missing_redundancy(&view, &causes), pending_work(&view, &causes)].concat())
        };
        assert_eq!(found(json!({ "state": "in-sync" })), "");
        assert_eq!(
            found(json!({ "state": "solo", "rollback_percent": 40 })),
            "progress/resync progress/rollback"
        );
    }

    #[test]
    fn a_snapshot_that_is_kept_for_too_long_is_found() {
        let snapshots = [1, 2, 3].map(|taken_ms| json!({ "kind": "schedule", "taken_ms": taken_ms }));
        for (keep, expected) in [(3, ""), (2, "progress/expiry-of-snapshots")] {
            let view = view(json!({ "snapshots": snapshots, "snapshot_schedules": [{ "keep": keep }] }));
            assert_eq!(signatures(overdue(&view, &Causes::default(), 10)), expected);
        }
    }

    #[test]
    fn a_deleted_volume_a_window_or_a_received_point_that_stays_is_found() {
        let causes = Causes { written_ms: [("1".to_owned(), 5)].into(), ..Causes::default() };
        let found = |view: &View| signatures(overdue(view, &causes, 2 * MAX_HOLD_MS));
        assert_eq!(found(&view(json!({ "deleted_ms": 1, "purge_ms": u64::MAX }))), "progress/purge");
        assert_eq!(
            [4, 6].map(|since| found(&view(json!({ "kept_since_ms": since })))),
            ["progress/expiry-of-window", ""]
        );
        let snapshots = [1, 2].map(|taken_ms| json!({ "kind": "received", "taken_ms": taken_ms }));
        let mut replica = view(json!({ "snapshots": snapshots, "replication": { "role": "replica" } }));
        replica.volumes.get_mut("1").unwrap().cluster = Cluster::Far;
        replica.remotes.push(json!({ "keep_seconds": 1 }));
        assert_eq!(found(&replica), "progress/expiry-of-snapshots");
    }

    #[test]
    fn a_last_resort_is_no_advice() {
        let alert =
            json!({ "action": "run `gemel node replace b`. Last resort: `gemel force primary db --on a`" });
        assert_eq!(Vec::from_iter(advice(&alert)), ["gemel node replace b"]);
    }
}
