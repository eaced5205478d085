//! Rule 2, truth: "ok" means that every copy is readable and every configured protection is being carried out. An alert lasts
//! as long as its cause, and no longer.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Causes, Step, Violation};
use crate::act::{Act, size};
use crate::view::{CLUSTERS, Cluster, Fields, View, Volume};

/// A command that succeeds has its effect.
pub fn check(step: &Step) -> Vec<Violation> {
    let (act, verb) = (step.act, step.act.verb());
    if let Some(violation) = check_wait(step) {
        return vec![violation];
    }
    let find = |name| step.after.find(act.cluster(), name);
    let has_effect = match verb.as_str() {
        "volume create" | "volume undelete" => find(act.argument(0)).is_some(),
        "volume clone" | "volume rename" | "volume import" | "volume migrate" => {
            find(act.argument(1)).is_some()
        }
        "clone create" => {
            let is_cloned = |origin: &Volume| {
                let name = format!("{}{}", origin.name(), act.option("--suffix").unwrap_or_default());
                let clone = step.after.find(act.cluster(), &name);
                clone.is_some_and(|clone| !step.before.volumes.contains_key(clone.wwid()))
            };
            let cloned = Vec::from_iter(step.before.group_of(act).into_iter().map(is_cloned));
            if cloned.contains(&true) && cloned.contains(&false) {
                return vec![Violation::new("truth/half-cloned", act)];
            }
            !cloned.contains(&false)
        }
        "replication rehearse" => {
            let mut labels = step.after.live().filter_map(Volume::rehearsed_label);
            labels.any(|label| act.option("--label") == Some(label)) != act.has("--end")
        }
        "replication promote" => act.option("--label").is_none_or(|label| {
            let mut clones = step.after.live().filter(|volume| volume.rehearsed_label().is_some());
            !clones.any(|clone| clone.cluster == act.cluster() && clone.has_label(label))
        }),
        "volume delete" => step.survivors().all(|(old, new)| !old.is_named_by(act) || new.is_deleted()),
        "volume set" => find(act.argument(0)).is_none_or(|volume| has_settings(act, volume)),
        _ => true,
    };
    Vec::from_iter((step.is_accepted() && !has_effect).then(|| Violation::new("truth/no-effect", act)))
}

/// A wait succeeds only when its work has ended: for a transfer, when the third site has what was written before the request.
fn check_wait(step: &Step) -> Option<Violation> {
    let job =
        step.act.argument(0).split_once(':').filter(|_| step.act.verb() == "job wait" && step.is_accepted());
    if let Some((kind @ ("detach" | "rollback"), name)) = job {
        let facts = &step.after.find(step.act.cluster(), name)?.facts;
        let is_running = !facts[if kind == "detach" { "detach" } else { "rollback_percent" }].is_null();
        return is_running.then(|| Violation::new(format!("truth/wait-ends-before-{kind}"), step.act));
    }
    let name = match step.act.verb().as_str() {
        "job wait" => step.act.argument(0).strip_prefix("replication:")?,
        "replication run" if step.act.has("--wait") => step.act.argument(0),
        _ => return None,
    };
    let volume = step.after.find(step.act.cluster(), name).filter(|volume| volume.role() == "source")?;
    let is_behind =
        volume.facts["replication"].number("last_point_ms") < *step.causes.requested_ms.get(volume.wwid())?;
    (step.is_accepted() && is_behind).then(|| Violation::new("truth/wait-ends-before-transfer", step.act))
}

/// Whether a volume has each setting that `volume set` has named.
fn has_settings(act: &Act, volume: &Volume) -> bool {
    let has = |option: &str, field: &str, value: fn(&str) -> Value| {
        act.option(option).is_none_or(|text| volume.facts[field] == value(text))
    };
    let sizes = [("--iops", "iops_limit"), ("--quota", "quota_bytes"), ("--reserve", "reserved_bytes")];
    act.option("--label").is_none_or(|label| volume.has_label(label))
        && has("--compress", "compress", |text| (text == "on").into())
        && sizes.iter().all(|(option, field)| has(option, field, |text| size(text).into()))
        && ["description", "tier", "protocol"]
            .iter()
            .all(|field| has(&format!("--{field}"), field, |text| text.into()))
}

/// One node's status, just after a host has used the volume.
pub fn check_served(node: &str, status: &Value, volume: &Volume, has_system_disk: bool) -> Option<Violation> {
    let is_offline = |facts: &Value| facts["wwid"] == volume.wwid() && facts["state"] == "offline";
    let kind = if has_system_disk { "status-contradicts-hosts" } else { "served-volume-called-offline" };
    let detail = format!("{} in the status of {node}", volume.name());
    status.list("volumes").iter().any(is_offline).then(|| Violation::new(format!("truth/{kind}"), detail))
}

/// The status of both nodes of a settled pair.
pub fn check_agreement(statuses: [&Value; 2]) -> Option<Violation> {
    let [one, other] = statuses.map(|status| {
        let volumes = status
            .list("volumes")
            .iter()
            .map(|facts| ["name", "state", "primary"].map(|key| facts.text(key)));
        let alerts = BTreeSet::from_iter(status.list("attention").iter().map(|alert| alert.text("kind")));
        (status.text("health"), alerts, Vec::from_iter(volumes))
    });
    (one != other).then(|| Violation::new("truth/nodes-disagree", format!("{one:?} and {other:?}")))
}

/// The nodes of a settled pair that have the floating address.
pub fn check_floating(holders: &[String]) -> Option<Violation> {
    (holders.len() != 1).then(|| Violation::new("truth/floating-address", format!("it is on {holders:?}")))
}

/// What a settled site fails to do of what its administrators have declared, without saying so.
pub fn check_declarations(view: &View) -> Vec<Violation> {
    let mut found = vec![];
    let volumes = || view.of(Cluster::Pair).filter(|volume| !volume.is_deleted() && !volume.is_auxiliary());
    for volume in volumes() {
        let tier = &view.pool(volume.facts.text("primary"))["fast_tier"];
        let stored_bytes =
            volume.facts.number("used_bytes").saturating_sub(volume.facts.number("saved_bytes"));
        // A volume that has only just been pinned may still be on its way.
        let has_spilled = stored_bytes > tier.number("used_bytes").max(tier.number("capacity_bytes") / 4 * 3);
        let is_reported = !volume.facts.text("tier_note").is_empty()
            || view.alerts(Cluster::Pair).iter().any(|alert| {
                alert.text("message").contains("tier") && alert.text("message").contains(volume.name())
            });
        if volume.facts["tier"] == "fast" && !tier.is_null() && has_spilled && !is_reported {
            found.push(Violation::new("truth/pinned-volume-spills-silently", volume.name()));
        }
        let is_apart = |other: &&Volume| {
            let declares = |policy: &Value| {
                let key = policy.text("group_by");
                policy["consistent"] == true
                    && view.policies_of(other).any(|own| own == policy)
                    && volume.facts["labels"][key] == other.facts["labels"][key]
            };
            view.status(Cluster::Pair)["health"] == "ok"
                && [volume, other].iter().all(|volume| volume.role() == "source")
                && !volume.facts["replication"].list("group").contains(&other.facts["name"])
                && view.policies_of(volume).any(declares)
        };
        for other in volumes().filter(is_apart) {
            found.push(Violation::new(
                "truth/group-replicated-apart",
                format!("{} and {}", volume.name(), other.name()),
            ));
        }
    }
    found
}

/// While a member, a link between members or a disk is out.
pub fn check_degraded(view: &View) -> Option<Violation> {
    (view.status(Cluster::Pair)["health"] == "ok")
        .then(|| Violation::new("truth/ok-during-fault", "the status is ok"))
}

/// The first line of `gemel status`, while the pair has all its redundancy.
pub fn check_headline(line: &str) -> Option<Violation> {
    line.contains("redundancy is").then(|| Violation::new("truth/redundancy-reported-lost", line))
}

/// The report of `gemeld rescue` on one node's copy, of which the status reports no damage.
pub fn check_copy(what: &str, report: &Value, errors: &str) -> Result<(), Violation> {
    if report["lost"]["bytes"] == 0 {
        return Ok(());
    }
    Err(Violation::new("truth/copy-unreadable", format!("{what}: {report} {errors}")))
}

/// What is untrue in the view of a site without faults. Each may be so for a short time.
pub fn check_settled(view: &View, causes: &Causes) -> Vec<Violation> {
    let mut found = vec![];
    for cluster in CLUSTERS {
        for alert in view.alerts(cluster).iter().filter(|alert| !has_cause(alert, cluster, view, causes)) {
            let detail = format!("{cluster:?}: {} -> {}", alert.text("message"), alert.text("action"));
            found.push(Violation::new(format!("truth/alert-without-cause/{}", alert.text("kind")), detail));
        }
    }
    if causes.is_one_node_encrypted && view.status(Cluster::Pair)["health"] == "ok" {
        found.push(Violation::new("truth/ok-with-plain-copy", "only one node encrypts its copy"));
    }
    if !causes.misconfigured.is_empty() && !view.has_alert(Cluster::Pair, "feature-unavailable") {
        found.push(Violation::new("truth/broken-feature-unreported", format!("{:?}", causes.misconfigured)));
    }
    for volume in view.live().filter(|volume| !volume.is_auxiliary() && !volume.is_replica()) {
        if causes.lost.contains(volume.wwid()) {
            let is_hidden = volume.facts["state"] != "offline";
            found.extend(is_hidden.then(|| Violation::new("truth/lost-volume-in-sync", volume.name())));
        } else if view.status(volume.cluster)["health"] == "ok" {
            let neglected = neglected_protection(view, volume);
            found.extend(
                neglected.map(|kind| Violation::new(format!("truth/ok-without-{kind}"), volume.name())),
            );
        }
    }
    found
}

/// The pair's warnings and errors that a recipient does not know of, after it was sent `items` (alerts.md).
pub fn check_delivered(view: &View, items: &[Value]) -> Vec<Violation> {
    let is_known = |alert: &Value| {
        let is_same =
            |item: &&Value| item["kind"] == alert["kind"] && item.text("about") == alert.text("about");
        // A node that alone cannot reach the witness is named only in the other node's status.
        let is_relayed = alert["kind"] == "member-unreachable" && alert["about"] == "w";
        let of_node = |item: &&Value| {
            item.text("of_node") == alert.text("node") || is_relayed && item.text("of_node").is_empty()
        };
        items.iter().filter(is_same).rfind(of_node).is_some_and(|item| item["news"] != "over")
    };
    let alerts = view.alerts(Cluster::Pair).iter();
    alerts
        .filter(|alert| alert["severity"] != "info" && !is_known(alert))
        .map(|alert| {
            Violation::new(format!("truth/alert-not-sent/{}", alert.text("kind")), alert.text("message"))
        })
        .collect()
}

fn neglected_protection(view: &View, volume: &Volume) -> Option<&'static str> {
    let policies = || view.policies_of(volume);
    let is_late = |schedule: &Value| {
        let every = schedule.number("every_seconds");
        let is_recent = |snapshot: &Value| {
            snapshot["kind"] == "schedule" && snapshot.number("taken_ms").abs_diff(view.now_ms) < every * 2000
        };
        !volume.snapshots.iter().any(is_recent)
    };
    let replication = &volume.facts["replication"];
    let wants_more = |policy: &Value| {
        policy["remote"] == replication["remote"]
            && (1..replication.number("every_seconds")).contains(&policy.number("replication_every_seconds"))
    };
    // Until it is accepted, a reversal goes to an incoming copy (commands.md, replication reverse).
    let is_destination = |far: &Volume| {
        far.name().split("-incoming-").next() == Some(volume.remote_name())
            || far.is_known_as(volume.remote_name(), view)
    };
    let has_point = |far: &Volume| {
        far.cluster != volume.cluster && far.snapshots.iter().any(|snapshot| snapshot["kind"] == "received")
    };
    if policies()
        .flat_map(|policy| policy.list("schedules"))
        .chain(volume.facts.list("snapshot_schedules"))
        .any(is_late)
    {
        Some("snapshot")
    } else if policies()
        .any(|policy| policy.number("retention_seconds") > volume.facts.number("retention_seconds"))
    {
        Some("window")
    } else if replication.is_null() && policies().any(|policy| !policy.text("remote").is_empty()) {
        Some("replication")
    } else if replication["state"] == "ok"
        && replication.list("group").len() == 1
        && policies().any(wants_more)
    {
        Some("strictest-policy")
    } else if replication["state"] == "ok" && !view.live().any(|far| is_destination(far) && has_point(far)) {
        Some("replica")
    } else {
        None
    }
}

/// The causes are those of the runbook.
fn has_cause(alert: &Value, cluster: Cluster, view: &View, causes: &Causes) -> bool {
    let has_lost_volume = view.live().any(|volume| causes.lost.contains(volume.wwid()));
    let is_at_quota = view.live().any(|volume| volume.is_near_quota(0));
    let is_full = |cluster| {
        view.is_short_of_space(
            cluster,
            view.of(cluster).map(|volume| volume.facts.number("saved_bytes") / 4).sum(),
        )
    };
    // A replication needs one source that is not paused, one replica, and a pairing.
    let is_interrupted = view.remotes.is_empty()
        || view.live().filter(|volume| !volume.role().is_empty()).any(|volume| {
            let other = view.counterpart(volume);
            volume.facts["replication"]["paused"] == true
                || other.is_none_or(|other| other.is_replica() == volume.is_replica())
        });
    let is_hindered = is_interrupted || has_lost_volume || is_at_quota || CLUSTERS.into_iter().any(is_full);
    match alert.text("kind") {
        "rehearsal" => view.live().any(|volume| volume.rehearsed_label().is_some()),
        "replicas-orphaned" if alert["severity"] != "info" => is_interrupted,
        _ if alert["severity"] == "info" => true,
        "ca-rotation" | "migrating" | "migration-stopped" => is_hindered,
        "pool-filling" => is_full(cluster),
        "volume-quota" => is_at_quota,
        "window-interrupted" => causes.has_lacked_space || has_lost_volume,
        "single-path" => causes.has_single_path,
        "machine-split" => {
            view.of(cluster).any(|one| view.of(cluster).any(|other| is_sent_apart(one, other)))
        }
        "not-served" => has_lost_volume,
        "nodes-differ" => causes.is_one_node_encrypted || !causes.misconfigured.is_empty(),
        "feature-unavailable" => causes.has_dead_recipient || !causes.misconfigured.is_empty(),
        "snapshot-failed" => {
            has_lost_volume || is_at_quota || is_full(cluster) || !causes.misconfigured.is_empty()
        }
        "replication-diverged" => is_interrupted,
        "not-reversed" => view.of(cluster).any(|volume| volume.role() == "promoted"),
        "writes-left-behind" => view
            .of(cluster)
            .flat_map(|volume| &volume.snapshots)
            .any(|snapshot| snapshot.text("name").starts_with("before-replication-")),
        "replication-behind" | "replication-failed" => is_hindered,
        "policy-failed" => is_hindered || super::isolation::name_in_the_way(alert, view).is_some(),
        _ => false,
    }
}

/// Whether two volumes with the same application are sources in different groups.
fn is_sent_apart(one: &Volume, other: &Volume) -> bool {
    [one, other].iter().all(|volume| volume.role() == "source" && !volume.is_deleted())
        && one.facts["labels"]["app"] == other.facts["labels"]["app"]
        && !one.facts["replication"].list("group").contains(&other.facts["name"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{judge, signatures, view};

    #[test]
    fn a_false_ok_is_found() {
        let mut view = view(json!({ "labels": { "app": "epr" } }));
        assert_eq!(signatures(check_settled(&view, &Causes::default())), "");
        view.policies
            .push(json!({ "attached_labels": ["app=epr"], "schedules": [{ "every_seconds": 3600 }] }));
        assert_eq!(signatures(check_settled(&view, &Causes::default())), "truth/ok-without-snapshot");
        assert_eq!(signatures(check_degraded(&view)), "truth/ok-during-fault");
        assert_eq!(judge(check, "gemel volume delete db", &view, &view), "truth/no-effect");
        assert!(check_copy("db", &json!({ "lost": { "bytes": 4096 } }), "").is_err());
        assert!(check_copy("db", &Value::Null, "no pool").is_err());
    }

    #[test]
    fn nodes_that_contradict_hosts_or_each_other_are_found() {
        let [served, offline] =
            ["solo", "offline"].map(|state| json!({ "volumes": [{ "wwid": "1", "state": state }] }));
        let found = |status| signatures(check_served("a", status, &view(json!({})).volumes["1"], true));
        assert_eq!([found(&served), found(&offline)], ["", "truth/status-contradicts-hosts"]);
        assert_eq!(signatures(check_agreement([&served, &served])), "");
        assert_eq!(signatures(check_agreement([&served, &offline])), "truth/nodes-disagree");
    }

    #[test]
    fn an_alert_that_its_recipient_lacks_is_found() {
        let mut view = view(json!({}));
        view.status[0] = json!({ "attention": [{ "kind": "volume-quota", "severity": "warning" }] });
        let [begun, over] = ["begun", "over"].map(|news| json!({ "kind": "volume-quota", "news": news }));
        assert_eq!(signatures(check_delivered(&view, &[over.clone(), begun.clone()])), "");
        for items in [vec![], vec![begun, over]] {
            assert_eq!(signatures(check_delivered(&view, &items)), "truth/alert-not-sent/volume-quota");
        }
    }

    #[test]
    fn an_alert_that_outlasts_its_cause_is_found() {
        for (used, expected) in [(95, ""), (10, "truth/alert-without-cause/volume-quota")] {
            let mut view = view(json!({ "quota_bytes": 100, "used_bytes": used }));
            view.status[0] = json!({ "attention": [{ "kind": "volume-quota", "severity": "warning" }] });
            assert_eq!(signatures(check_settled(&view, &Causes::default())), expected);
        }
    }
}
