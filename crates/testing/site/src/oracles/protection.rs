//! Rule 3, protection: what could be recovered before a call can be recovered after it, unless destroying it was the call's
//! purpose, its time ran out, or a full pool shed it. An omitted setting stays. What loses its policy keeps its recovery points.

use serde_json::Value;

use super::{Step, Violation};
use crate::model::RecoveryPoint;
use crate::view::{Fields, Volume};

pub fn check(step: &Step) -> Vec<Violation> {
    let mut found = vec![];
    for old in step
        .before
        .volumes
        .values()
        .filter(|old| !old.is_auxiliary() && !step.causes.lost.contains(old.wwid()))
    {
        let new = step.after.volumes.get(old.wwid());
        found.extend(
            check_volume(step, old, new).map(|kind| Violation::new(format!("protection/{kind}"), old.name())),
        );
        let Some(new) = new else { continue };
        for snapshot in old.snapshots.iter().filter(|snapshot| is_lost(step, new, snapshot)) {
            let detail = format!("{}@{}", old.name(), snapshot.text("name"));
            found.push(Violation::new("protection/snapshot-lost", detail));
        }
        found.extend(check_kept(step, old, new));
        found.extend(check_quota(step, old, new));
        let is_withdrawn = old.rehearsed_label().is_some() && step.act.has("promote");
        // A promoted disk takes the settings of its source.
        let is_promoted = old.role() == "replica" && new.role() != "replica";
        if old.is_named_by(step.act)
            && !is_withdrawn
            && !is_promoted
            && !old.is_deleted()
            && !new.is_deleted()
        {
            found.extend(omitted(step, "volume", VOLUME_SETTINGS, &old.facts, &new.facts));
            found.extend(check_schedules(step, "volume", "snapshot_schedules", &old.facts, &new.facts));
        }
        let label_count =
            |volume: &Volume| volume.facts["labels"].as_object().map_or(0, serde_json::Map::len);
        if new.role() == "replica" && !old.is_named_by(step.act) && label_count(new) > label_count(old) {
            found.push(Violation::new("protection/labelled-before-promotion", new.name()));
        }
        found.extend(check_promotion(step, old, new));
    }
    for (old, new) in namesakes(&step.before.policies, &step.after.policies) {
        found.extend(omitted(step, "policy", POLICY_SETTINGS, old, new));
        found.extend(check_schedules(step, "policy", "schedules", old, new));
    }
    // The limits in a token take effect when it is used, so the walk's tokens have none.
    for (old, new) in namesakes(&step.before.remotes, &step.after.remotes) {
        found.extend(omitted(
            step,
            "remote",
            &[("quota_bytes", "--quota"), ("keep_seconds", "--keep")],
            old,
            new,
        ));
    }
    found
}

/// Whether the manual lets a recovery point of this volume go, or makes it unusable (snapshots.md, Point-in-time recovery).
pub fn may_lose_point(step: &Step, old: &Volume, new: &Volume, point: &RecoveryPoint) -> bool {
    let sets_window = step.act.verb() == "snapshot window" && old.is_named_by(step.act);
    sets_window && step.act.has("off")
        || step.after.now_ms >= point.expires_ms
        || step.causes.was_short_of_space[old.cluster as usize]
        || step.causes.were_near_quota.contains(old.wwid())
        || step.causes.given_up.contains(old.wwid())
        || new.size_bytes() < old.size_bytes()
}

/// A recovery point that should still exist cannot be restored.
pub fn point_lost(volume: &Volume, point: &RecoveryPoint, refusal: &str) -> Violation {
    let kind = if point.has_lost_policy { "window-lost-with-policy" } else { "recovery-point-lost" };
    Violation::new(format!("protection/{kind}"), format!("{} at {}: {refusal}", volume.name(), point.time))
}

/// operation.md, Deleting and restoring volumes.
fn check_volume(step: &Step, old: &Volume, new: Option<&Volume>) -> Option<&'static str> {
    let verb = step.act.verb();
    if new.is_some_and(|new| !new.is_deleted()) {
        return None;
    }
    let is_asked = verb == "volume delete" && old.is_named_by(step.act);
    if !(is_asked || old.is_deleted() || step.causes.purged.contains(old.wwid())) {
        return Some("volume-lost");
    }
    let may_be_purged = step.causes.purged.contains(old.wwid())
        || step.causes.given_up.contains(old.wwid())
        || step.causes.was_short_of_space[old.cluster as usize]
        || old.is_deleted() && old.facts.number("purge_ms") <= step.after.now_ms
        || !old.facts.text("origin").is_empty()
            && matches!(verb.as_str(), "snapshot delete" | "volume delete" | "volume purge");
    match new {
        None if old.snapshots.iter().any(|snapshot| is_still_protected(step, snapshot)) => {
            Some("protected-volume-purged")
        }
        None if !may_be_purged => Some("purged-early"),
        _ => None,
    }
}

fn is_lost(step: &Step, volume: &Volume, snapshot: &Value) -> bool {
    let (name, taken_ms) = (snapshot.text("name"), snapshot.number("taken_ms"));
    if volume.snapshot(name).is_some_and(|kept| kept["taken_ms"] == snapshot["taken_ms"]) {
        return false;
    }
    let has_successor = volume
        .snapshots
        .iter()
        .any(|newer| newer["kind"] == snapshot["kind"] && newer.number("taken_ms") > taken_ms);
    let is_sent_back =
        volume.role() == "source" && volume.facts["replication"].number("last_point_ms") > taken_ms;
    let has_expired = match snapshot.text("kind") {
        "schedule" => has_successor,
        "received" => (has_successor || is_sent_back) && step.after.now_ms > taken_ms + 86_400_000,
        _ => TEMPORARY.iter().any(|prefix| name.starts_with(prefix)),
    };
    if may_be_unfinished(step, volume, snapshot) {
        return false;
    }
    let was_deleted =
        step.causes.deleted_snapshots.contains(&(volume.wwid().to_owned(), name.to_owned(), taken_ms));
    is_still_protected(step, snapshot) || !(has_expired || was_deleted)
}

/// A consistent policy takes all snapshots or none, so it withdraws the first ones if a node fails to take the others.
fn may_be_unfinished(step: &Step, volume: &Volume, snapshot: &Value) -> bool {
    let lacks_it = |other: &Volume| {
        let joins_both = |policy: &Value| {
            let key = policy.text("group_by");
            policy["name"] == snapshot["policy"]
                && policy["consistent"] == true
                && other.facts["labels"][key] == volume.facts["labels"][key]
        };
        step.before.policies_of(other).any(joins_both) && other.snapshot(snapshot.text("name")).is_none()
    };
    step.causes.was_disturbed
        && !is_protected(snapshot)
        && step.before.now_ms < snapshot.number("taken_ms") + 30_000
        && step.before.live().any(lacks_it)
}

/// A quota that leaves no room for what a window holds is a loss, which an administrator has to accept (operation.md).
fn check_quota(step: &Step, old: &Volume, new: &Volume) -> Option<Violation> {
    let [before, after] = [old, new].map(|volume| volume.facts.number("quota_bytes"));
    let has_only_window = old.snapshots.is_empty()
        && old.facts.number("retention_seconds") > 0
        && old.facts.number("snapshot_bytes") > 0;
    let cuts_into_it = (1..old.space_bytes()).contains(&after) && !(1..old.space_bytes()).contains(&before);
    let is_accepted = step.act.has("--accept-loss") && step.act.may_accept_loss();
    (step.act.has("--quota") && has_only_window && cuts_into_it && !is_accepted)
        .then(|| Violation::new("protection/quota-takes-points-unasked", old.name()))
}

/// A scheduled snapshot goes only when there are as many as someone at this site has asked to keep.
fn check_kept(step: &Step, old: &Volume, new: &Volume) -> Option<Violation> {
    let is_scheduled = |snapshot: &&Value| snapshot["kind"] == "schedule";
    let gone = old.snapshots.iter().filter(is_scheduled).find(|snapshot| {
        new.snapshot(snapshot.text("name")).is_none() && !may_be_unfinished(step, old, snapshot)
    })?;
    let policies = step.before.policies_of(old).chain(step.after.policies_of(new));
    let own = new.facts.list("snapshot_schedules").iter().filter(|_| old.is_named_by(step.act));
    let keeps = policies
        .flat_map(|policy| policy.list("schedules"))
        .chain(own)
        .map(|schedule| schedule.number("keep"));
    let asked = keeps.chain(step.causes.asked_keep.get(old.wwid()).copied()).min()?;
    let count = new.snapshots.iter().filter(is_scheduled).count() as u64;
    let detail = format!("{}@{} is gone, and {count} of {asked} are left", old.name(), gone.text("name"));
    (count < asked).then(|| Violation::new("protection/fewer-snapshots-than-asked", detail))
}

/// Protection counts elapsed time, so a change of the wall clock ends none.
fn is_still_protected(step: &Step, snapshot: &Value) -> bool {
    is_protected(snapshot)
        && !(step.causes.has_elapsed && snapshot.number("protected_until_ms") <= step.after.now_ms)
}

pub fn is_protected(snapshot: &Value) -> bool {
    !snapshot["protected_until_ms"].is_null()
}

/// A recovery point carries what is needed to use it without the source.
fn check_promotion(step: &Step, old: &Volume, new: &Volume) -> Option<Violation> {
    let source = step.before.counterpart(old).filter(|_| old.is_replica() && !new.is_replica())?;
    let is_bare = |volume: &Volume| {
        volume.facts["labels"].as_object().is_none_or(|all| all.is_empty())
            && volume.facts["description"] == ""
    };
    if source.facts["sector_bytes"] != new.facts["sector_bytes"] {
        return Some(Violation::new("protection/promoted-with-other-sectors", new.name()));
    }
    (is_bare(new) && !is_bare(source))
        .then(|| Violation::new("protection/promoted-without-labels", new.name()))
}

fn check_schedules(step: &Step, owner: &str, key: &str, old: &Value, new: &Value) -> Vec<Violation> {
    let check = |schedule: &Value| {
        let same = Vec::from_iter(
            new.list(key).iter().filter(|candidate| candidate["every_seconds"] == schedule["every_seconds"]),
        );
        match same.first() {
            _ if same.contains(&schedule) || step.act.has("--off") => None,
            None => Some(Violation::new("protection/schedule-lost", old.text("name"))),
            Some(now) => {
                let found = omitted(step, owner, SCHEDULE_SETTINGS, schedule, now).pop()?;
                let signature = format!("protection/schedule-reset-by-{}", step.act.verb().replace(' ', "-"));
                Some(Violation::new(signature, format!("{}{}", old.text("name"), found.detail)))
            }
        }
    };
    old.list(key).iter().filter_map(check).collect()
}

fn omitted(step: &Step, owner: &str, settings: &[(&str, &str)], old: &Value, new: &Value) -> Vec<Violation> {
    let is_asked = |words: &str| words.split(' ').any(|all| all.split('+').all(|word| step.act.has(word)));
    let changed = settings.iter().filter(|(field, words)| old[field] != new[field] && !is_asked(words));
    let violation = |(field, _): &(&str, &str)| {
        let detail = format!("{}: {field} was {}, and is {}", old.text("name"), old[field], new[field]);
        Violation::new(format!("protection/omitted-setting/{owner}/{field}"), detail)
    };
    changed.map(violation).collect()
}

fn namesakes<'a>(old: &'a [Value], new: &'a [Value]) -> impl Iterator<Item = (&'a Value, &'a Value)> {
    old.iter().filter_map(|old| Some((old, new.iter().find(|new| new["name"] == old["name"])?)))
}

/// Each field, with the words of the commands that may change it. `+` joins words that must come together.
pub const VOLUME_SETTINGS: &[(&str, &str)] = &[
    ("name", "rename"),
    ("size_bytes", "resize import replication"),
    ("sector_bytes", ""),
    ("mirrored", "--mirror"),
    ("labels", "--label --remove-label promote"),
    ("description", "--description promote"),
    ("quota_bytes", "--quota"),
    ("reserved_bytes", "--reserve"),
    ("iops_limit", "--iops"),
    ("compress", "--compress"),
    ("tier", "--tier"),
    ("home", "home move --mirror+off"),
];
const POLICY_SETTINGS: &[(&str, &str)] = &[
    ("retention_seconds", "--window"),
    ("remote", "--replicate-to"),
    ("replication_every_seconds", "--replicate-every none"),
    ("consistent", "--consistent"),
    ("group_by", "--group-by"),
    ("time_zone", "--time-zone"),
    ("attached_labels", "attach detach"),
];
const SCHEDULE_SETTINGS: &[(&str, &str)] =
    &[("at", "--at"), ("keep", "--keep"), ("protect_seconds", "--protect-for")];
/// The snapshots that the product takes for its own work.
pub const TEMPORARY: &[&str] =
    &["replication-", "export-", "clone-", "before-import-", "before-resync", "discarded-transfer-"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{judge, view};
    use crate::view::View;

    #[test]
    fn a_loss_that_nobody_asked_for_is_found() {
        let (before, bare) = (view(json!({ "snapshots": [{ "name": "mon" }] })), view(json!({})));
        assert_eq!(judge(check, "kill a", &before, &before), "");
        assert_eq!(judge(check, "kill a", &before, &bare), "protection/snapshot-lost");
        assert_eq!(
            judge(check, "gemel volume delete log", &bare, &View::default()),
            "protection/volume-lost"
        );
        assert_eq!(
            judge(check, "gemel volume delete db", &bare, &View::default()),
            "protection/purged-early"
        );
    }

    #[test]
    fn a_quota_that_takes_recovery_points_unasked_is_found() {
        let [before, after] = [0, 5]
            .map(|quota| view(json!({ "quota_bytes": quota, "retention_seconds": 60, "snapshot_bytes": 9 })));
        let found = |line| judge(check, line, &before, &after);
        assert_eq!(found("gemel volume set db --quota 5 --accept-loss"), "");
        for line in ["gemel volume set db --quota 5", "operator: gemel volume set db --quota 5 --accept-loss"]
        {
            assert_eq!(found(line), "protection/quota-takes-points-unasked");
        }
    }

    #[test]
    fn a_change_of_an_omitted_setting_is_found() {
        let [before, after] = [true, false].map(|compress| view(json!({ "compress": compress })));
        assert_eq!(judge(check, "gemel volume set db --compress off", &before, &after), "");
        let found = judge(check, "gemel volume set db --iops 0", &before, &after);
        assert_eq!(found, "protection/omitted-setting/volume/compress");
    }
}
