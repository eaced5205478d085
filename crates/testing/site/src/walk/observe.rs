//! Takes a view of both clusters, and gives the step from the last view to the model and the oracles.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Checked, Walk};
use crate::act::Act;
use crate::contents::Contents;
use crate::model::Outcome;
use crate::oracles::access::{self, Grant};
use crate::oracles::{Answer, Step, Violation, concurrency, protection};
use crate::site::FIRST_OF_VIEW;
use crate::view::{CLUSTERS, Cluster, Fields, View, Volume};

impl Walk {
    /// Checks what has changed without a command.
    pub(super) fn refresh(&mut self) -> Checked {
        self.observe(&[(&Act::new("wait"), &Outcome::Accepted.into())])
    }

    /// Follows one act, or two commands that were given at once.
    pub(super) fn observe(&mut self, calls: &[(&Act, &Answer)]) -> Checked {
        let (ended_ms, (act, _)) = (self.site.now_ms(), calls[0]);
        self.await_kill();
        let after = self.eventually(|walk, _| {
            Ok(walk.take_view(calls).map_err(|error| Violation::new("progress/no-answer", error)))
        })?;
        let before = std::mem::replace(&mut self.view, after);
        self.expect_growth(0);
        self.causes.was_disturbed |= self.is_disturbed;
        self.note_for_pipe(calls);
        for (act, answer) in calls {
            self.model.follow(act, answer.outcome, ended_ms, &before, &self.view);
        }
        if act.verb() == "volume migrate" {
            let created = self.view.volumes.keys().filter(|wwid| !before.volumes.contains_key(*wwid));
            self.causes.migrating.extend(created.cloned());
        }
        let steps = Vec::from_iter(calls.iter().map(|(act, answer)| Step {
            act,
            answer,
            before: &before,
            after: &self.view,
            causes: &self.causes,
        }));
        for (wwid, new) in &self.view.volumes {
            let (Some(old), point) = (before.volumes.get(wwid), &mut self.model.of(new).point) else {
                continue;
            };
            point.take_if(|point| steps.iter().any(|step| protection::may_lose_point(step, old, new, point)));
            let has_window = |view: &View, volume| {
                view.policies_of(volume).any(|policy| policy.number("retention_seconds") > 0)
            };
            if let Some(point) = point {
                point.has_lost_policy |=
                    has_window(&before, old) && !has_window(&self.view, new) && !new.is_deleted();
                point.precedes_gap |= new.is_replica();
            }
        }
        let violations = match &steps[..] {
            [one, other] => concurrency::check([one, other]),
            _ => steps[0].check(),
        };
        for violation in
            violations.iter().filter(|found| found.signature == "restore/promotion-without-a-point")
        {
            // The volume has no point that the model knows.
            let Some(volume) = self.view.find(act.cluster(), &violation.detail) else { continue };
            self.model.of(volume).set(Contents::default(), ended_ms);
        }
        self.record(violations);
        let is_asked = |volume: &&Volume| {
            calls.iter().any(|(act, _)| act.verb() == "snapshot schedule" && volume.is_named_by(act))
        };
        for volume in self.view.volumes.values().filter(is_asked) {
            let keeps =
                volume.facts.list("snapshot_schedules").iter().map(|schedule| schedule.number("keep"));
            self.causes.asked_keep.insert(volume.wwid().to_owned(), keeps.min().unwrap_or(0));
        }
        self.report.counts.add_check("views");
        Ok(())
    }

    /// Notes whether so many more bytes could fill a pool.
    pub(super) fn expect_growth(&mut self, bytes: u64) {
        for cluster in CLUSTERS {
            self.causes.was_short_of_space[cluster as usize] |= self.view.is_short_of_space(cluster, bytes);
        }
        let near_quota = self.view.live().filter(|volume| volume.is_near_quota(bytes));
        self.causes.were_near_quota.extend(near_quota.map(|volume| volume.wwid().to_owned()));
        self.causes.has_lacked_space |=
            self.causes.was_short_of_space.contains(&true) || !self.causes.were_near_quota.is_empty();
    }

    /// The nodes of a cluster that may answer, the most likely first.
    pub(super) fn nodes(&self, cluster: Cluster) -> Vec<&'static str> {
        let mut nodes = match cluster {
            Cluster::Pair => vec![self.gateway, if self.gateway == "a" { "b" } else { "a" }],
            Cluster::Far => vec!["far"],
        };
        nodes.retain(|node| self.site.is_on(node) && !self.unreachable.contains(node));
        nodes
    }

    /// The node that an act addresses. After an accident, people use the one that answers.
    pub(super) fn node_for(&self, act: &Act) -> &'static str {
        let nodes = self.nodes(act.cluster());
        let addressed = nodes.iter().copied().find(|node| *node == act.caller && !self.is_disturbed);
        self.dying_node(act).or(addressed).unwrap_or_else(|| nodes[0])
    }

    /// The node that a command of root addresses, if it is about to be killed.
    pub(super) fn dying_node(&self, act: &Act) -> Option<&'static str> {
        let (name, _) =
            self.killer.as_ref().filter(|_| act.is_command() && !act.has("wait") && !act.has("--wait"))?;
        (*name == act.caller || *name == "a" && act.caller.is_empty()).then_some(name)
    }

    fn take_view(&mut self, calls: &[(&Act, &Answer)]) -> Result<View, String> {
        let mut view = View {
            policies: self.view.policies.clone(),
            remotes: self.view.remotes.clone(),
            ..View::default()
        };
        let nodes = self.nodes(Cluster::Pair);
        // If this attempt fails, the next goes to the other node.
        self.gateway = nodes[nodes.len() - 1];
        self.add_cluster(&mut view, Cluster::Pair, nodes[0])?;
        if !view.policies.is_empty() || calls.iter().any(|(act, _)| act.has("policy")) {
            view.policies = self.site.get(nodes[0], "/policies")?.list("policies").to_vec();
        }
        self.gateway = nodes[0];
        if self.site.is_on("far") {
            self.add_cluster(&mut view, Cluster::Far, "far")?;
            view.remotes = self.site.get("far", "/remotes")?.list("remotes").to_vec();
        } else {
            view.volumes
                .extend(self.view.of(Cluster::Far).map(|volume| (volume.wwid().to_owned(), volume.clone())));
        }
        // What an accident does to them shows after the next command, or when the site settles.
        let may_differ = calls[0].0.verb() != "wait" || !self.causes.in_doubt.is_empty();
        view.grants = if may_differ { self.grants(&view)? } else { self.view.grants.clone() };
        view.now_ms = self.site.now_ms();
        Ok(view)
    }

    fn grants(&mut self, view: &View) -> Result<BTreeSet<Grant>, String> {
        let mut list = |node: &str, path: &str, key: &str| {
            Ok::<_, String>(self.site.get(node, path)?.list(key).to_vec())
        };
        let entries = list(self.gateway, "/access", "entries")?;
        let (hosts, groups) =
            (list(self.gateway, "/named-hosts", "hosts")?, list(self.gateway, "/host-groups", "groups")?);
        let mut grants = access::grants(view, Cluster::Pair, [&entries, &hosts, &groups]);
        grants.extend(access::dormant(&self.view, view, [&hosts, &groups]));
        if self.site.is_on("far") {
            grants.extend(access::grants(
                view,
                Cluster::Far,
                [self.site.get("far", "/access")?.list("entries"), &[], &[]],
            ));
        }
        Ok(grants)
    }

    fn add_cluster(&mut self, view: &mut View, cluster: Cluster, node: &str) -> Result<(), String> {
        let deleted = self.site.call(node, FIRST_OF_VIEW, &Value::Null)?;
        let status = self.site.get(node, "/status")?;
        let is_up = |name: &Value| {
            status.list("nodes").iter().any(|node| node["name"] == *name && node["state"] != "down")
        };
        let is_served = |facts: &Value| facts["state"] != "offline" && is_up(&facts["primary"]);
        let all = status
            .list("volumes")
            .iter()
            .all(is_served)
            .then(|| self.site.get(node, "/snapshots").ok())
            .flatten();
        for facts in deleted.list("volumes").iter().chain(status.list("volumes")) {
            let wwid = facts.text("wwid");
            let snapshots = self.view.volumes.get(wwid).map(|old| old.snapshots.clone()).unwrap_or_default();
            let mut volume = Volume { cluster, facts: facts.clone(), snapshots };
            if !volume.is_deleted() && is_served(facts) {
                let of_volume = |all: &Value| {
                    Vec::from_iter(
                        all.list("snapshots")
                            .iter()
                            .filter(|snapshot| snapshot["volume"] == facts["name"])
                            .cloned(),
                    )
                };
                // The list of all snapshots leaves out a volume that has just gone offline.
                let listed = all
                    .as_ref()
                    .map(of_volume)
                    .filter(|snapshots| !snapshots.is_empty() || volume.snapshots.is_empty());
                // It may also have been renamed meanwhile.
                let path = format!("/volumes/{wwid}/snapshots");
                let ask = || self.site.get(node, &path).ok().map(|reply| reply.list("snapshots").to_vec());
                if let Some(listed) = listed.or_else(ask) {
                    volume.update_snapshots(listed);
                }
            }
            view.volumes.insert(wwid.to_owned(), volume);
        }
        view.status[cluster as usize] = status;
        Ok(())
    }
}
