//! Rule 5, isolation: work on one volume, host, policy or scope does not fail, stall or cost recovery points on another.
//! Nothing optional keeps storage from being served.

use serde_json::Value;

use super::protection::{VOLUME_SETTINGS, is_protected};
use super::{Causes, Step, Violation};
use crate::act::size;
use crate::model::Outcome;
use crate::view::{Cluster, Fields, View, Volume};

pub fn check(step: &Step) -> Vec<Violation> {
    let mut found = Vec::from_iter(check_platform(step));
    // A replica follows its source, and a deleted volume gives up its name.
    let is_bystander = |volume: &Volume| {
        // disaster-recovery.md, Rehearse.
        let is_withdrawn = volume.rehearsed_label().is_some()
            && (step.act.has("promote")
                || step.act.has("--end")
                || has_switch_promoted(step, volume.cluster));
        // An incoming copy brings its labels.
        let is_promoted = step.act.has("promote")
            && step.act.option("--label").is_some_and(|label| volume.has_label(label));
        !(is_withdrawn
            || is_promoted
            || volume.is_named_by(step.act)
            || volume.is_replica()
            || volume.is_deleted()
            || volume.is_auxiliary())
    };
    for (old, new) in step.survivors().filter(|(old, new)| is_bystander(old) && is_bystander(new)) {
        // moving-in.md, Mirroring a volume.
        let follows_family = step.act.has("--mirror")
            && step.before.live().any(|volume| {
                volume.is_named_by(step.act) && root(step.before, volume) == root(step.before, old)
            });
        let is_changed =
            |field: &str| old.facts[field] != new.facts[field] && !(field == "mirrored" && follows_family);
        for (field, _) in VOLUME_SETTINGS.iter().filter(|(field, _)| is_changed(field)) {
            found.push(Violation::new(format!("isolation/other-volume-changed/{field}"), old.name()));
        }
    }
    // A replica is known by the identity of its source, not by its name.
    let holders =
        step.after.alerts(Cluster::Pair).iter().filter_map(|alert| name_in_the_way(alert, step.after));
    for replica in holders.filter(|holder| holder.is_replica()) {
        found.push(Violation::new("isolation/old-replica-blocks-policy", replica.name()));
    }
    found
}

/// A switch promotes its replicas in the background, during any later act.
fn has_switch_promoted(step: &Step, cluster: Cluster) -> bool {
    let mut replicas = step.survivors().filter(|(old, _)| old.cluster == cluster && old.role() == "replica");
    step.causes.has_switched && replicas.any(|(_, new)| new.role() != "replica")
}

/// The volume at the third site whose name keeps a policy from replicating.
pub fn name_in_the_way<'a>(alert: &Value, view: &'a View) -> Option<&'a Volume> {
    let mut text = (alert["kind"] == "policy-failed").then_some(&alert["message_text"])?;
    while text["id"] != "replica-name-taken" {
        text = text
            .list("arguments")
            .iter()
            .find_map(|argument| argument.get("text").filter(|text| text.is_object()))?;
    }
    let name = text.list("arguments").iter().find(|argument| argument["name"] == "volume")?;
    view.of(Cluster::Far).find(|volume| volume.facts["name"] == name["value"])
}

/// A write was refused for lack of space.
pub fn check_no_space(volume: &Volume, bytes: u64, causes: &Causes) -> Option<Violation> {
    let has_room = !causes.was_short_of_space[volume.cluster as usize] && !volume.is_near_quota(bytes);
    // The runbook allows that (disk-no-space).
    let is_starved = causes.is_file_system_full && volume.cluster == Cluster::Pair;
    (has_room && !is_starved).then(|| Violation::new("isolation/no-space-with-room", volume.name()))
}

/// A service keeps exiting.
pub fn does_not_start(member: &str, last_words: &str, causes: &Causes) -> Violation {
    let is_optional = causes.misconfigured.contains(member);
    let signature =
        if is_optional { "isolation/optional-feature-stops-node" } else { "progress/node-does-not-start" };
    Violation::new(signature, format!("{member}: {last_words}"))
}

/// A platform can manage what is its own, whatever others do (api.md, Tokens for platforms).
fn check_platform(step: &Step) -> Option<Violation> {
    let (act, answer) = (step.act, step.answer);
    let token = act.token().filter(|_| answer.outcome == Outcome::Refused)?;
    let scope = token.scope?;
    let own = || step.before.live().filter(|volume| volume.is_in_scope(scope));
    let named = own().find(|volume| volume.name() == act.source().0);
    let is_own_host =
        step.causes.scope_hosts.iter().any(|(owner, host)| owner == scope && act.mentions(host));
    let kind = match act.verb().as_str() {
        "host add" | "api GET" | "api POST" if is_own_host && matches!(answer.status, 403 | 404) => {
            "host-locked-out"
        }
        "volume delete" if token.role == "administrator" && act.has("--deferred") => {
            named.filter(|volume| !volume.is_replica() && answer.code.contains("protected"))?;
            "policy-blocks-deletion"
        }
        "volume create" | "volume clone" if answer.code.contains("quota") => {
            let used: u64 =
                own().map(|volume| volume.size_bytes() + volume.facts.number("snapshot_bytes")).sum();
            let wanted = act.option("--size").map(size).or(named.map(Volume::size_bytes))?;
            let deleted = || {
                step.before
                    .of(Cluster::Pair)
                    .filter(|volume| volume.is_in_scope(scope) && volume.is_deleted())
            };
            let has_origins = deleted().any(|volume| volume.facts["needed_by"] != "");
            // A deleted volume that cannot be purged counts with its data at most.
            let kept: u64 = deleted()
                .filter(|volume| volume.facts["needed_by"] != "" || volume.snapshots.iter().any(is_protected))
                .map(|volume| volume.facts.number("used_bytes") + volume.facts.number("snapshot_bytes"))
                .sum();
            if used + kept + wanted > token.quota_bytes {
                return None;
            }
            if has_origins { "deleted-origins-use-quota" } else { "quota-with-room" }
        }
        _ => return None,
    };
    Some(Violation::new(format!("isolation/{kind}/{}", answer.code), format!("{act}: {}", answer.text)))
}

/// The WWID of the volume from which a clone descends.
fn root<'a>(view: &'a View, volume: &'a Volume) -> &'a str {
    let origin = |clone: &&'a Volume| {
        let (name, _) = clone.facts.text("origin").split_once('@')?;
        view.of(clone.cluster)
            .filter(|volume| volume.name() == name && volume.wwid() != clone.wwid())
            .max_by_key(|volume| volume.facts["needed_by"] != "")
    };
    std::iter::successors(Some(volume), origin).take(view.volumes.len()).last().unwrap_or(volume).wwid()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::act::Act;
    use crate::oracles::Answer;
    use crate::oracles::synthetic::{judge, signatures, view};

    #[test]
    fn an_effect_on_another_volume_is_found() {
        let [before, after] = [0, 500].map(|iops| view(json!({ "iops_limit": iops })));
        assert_eq!(judge(check, "gemel volume set db --iops 500", &before, &after), "");
        let found = judge(check, "gemel volume set log --iops 500", &before, &after);
        assert_eq!(found, "isolation/other-volume-changed/iops_limit");
        assert!(check_no_space(&before.volumes["1"], 4096, &Causes::default()).is_some());
    }

    #[test]
    fn a_platform_that_loses_its_host_is_found() {
        let causes = &Causes { scope_hosts: [("pve".into(), "one".into())].into(), ..Causes::default() };
        let answer = &Answer { status: 403, code: "denied".into(), ..Outcome::Refused.into() };
        for (caller, expected) in [("pve", "isolation/host-locked-out/denied"), ("k8s", "")] {
            let (act, view) =
                (&Act::new(&format!("{caller}: gemel api GET /named-hosts/one/luns")), &View::default());
            assert_eq!(signatures(check(&Step { act, answer, before: view, after: view, causes })), expected);
        }
    }
}
