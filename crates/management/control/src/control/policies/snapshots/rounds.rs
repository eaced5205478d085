//! A turn begins with a *round*: one cut of all the policy's volumes, or of as many groups as fit into one. If that fails, or if
//! hosts have to be quiesced, each consistency group is taken by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::OnceCell;

use super::{CLOCK_SLACK_MS, Group, Job, Policies, Turn};
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_message::message;
use gemel_node::engine::VolumeSnapshot;
use gemel_plan::snapshots::MAX_GROUP_VOLUMES;
use gemel_rpc::management::{CreateSnapshotGroupRequest, Snapshot};

/// Groups that are taken at one cut.
pub(super) struct Round {
    groups: Vec<Rc<Group>>,
    /// The first of their jobs tries it, and the others wait for that.
    tried: OnceCell<()>,
}

/// The volumes of both nodes for which a turn has begun, by the turn's mark and due time.
pub(super) type Seen = BTreeMap<(u64, u64), BTreeSet<VolumeId>>;

/// Gives rounds to the jobs of the groups for which a turn is only beginning.
pub(super) fn form(groups: &[Rc<Group>], seen: &BTreeSet<VolumeId>, jobs: &mut [Job]) {
    let mut jobs = BTreeMap::from_iter(jobs.iter_mut().map(|job| (job.group.own[0], job)));
    let is_new = |group: &&Rc<Group>| group.volumes.keys().all(|id| !seen.contains(id));
    let fits = |group: &&Rc<Group>| group.is_reachable && group.volumes.len() <= MAX_GROUP_VOLUMES;
    let mut rest = groups.iter().filter(is_new).filter(fits).peekable();
    while rest.peek().is_some() {
        let (mut groups, mut count) = (Vec::new(), 0);
        while let Some(group) = rest.next_if(|group| count + group.volumes.len() <= MAX_GROUP_VOLUMES) {
            count += group.volumes.len();
            groups.push(group.clone());
        }
        let own = Vec::from_iter(groups.iter().filter_map(|group| jobs.remove(group.own.first()?)));
        let round = (groups.len() > 1).then(|| Rc::new(Round { groups, tried: OnceCell::new() }));
        own.into_iter().for_each(|job| job.round.clone_from(&round));
    }
}

impl Policies {
    /// Takes a round, or waits a moment for the node that leads it.
    pub(super) async fn await_round(
        &self,
        turn: &Turn,
        round: &Round,
        take_group: &impl AsyncFn(CreateSnapshotGroupRequest, u64) -> Result<Vec<Snapshot>, Refusal>,
    ) {
        let attempt = async || {
            // The leader's clock may be behind.
            let slack = Duration::from_millis((turn.due_ms + CLOCK_SLACK_MS).saturating_sub(now_ms()));
            if tokio::time::timeout(WAIT.max(slack), self.is_to_lead(turn, round)).await == Ok(true)
                && let Err(error) = self.take_together(turn, &round.groups, take_group).await
            {
                let message = message!("policy-round-failed", policy = turn.policy, error);
                self.core.events.log_info(
                    "policy-round-split",
                    message,
                    &[("policy", turn.policy.to_string())],
                );
            }
        };
        round.tried.get_or_init(attempt).await;
    }

    /// False once a volume has the turn's snapshot, as it may from before a restart. The other node's rounds wait for that.
    async fn is_to_lead(&self, turn: &Turn, round: &Round) -> bool {
        let has_snapshot = async |(id, volume): (&VolumeId, &VolumeName)| {
            let listed = self.snapshots.list(*id, volume).await.unwrap_or_default();
            listed.iter().any(|VolumeSnapshot { record, .. }| {
                record.group == Some(turn.mark) && turn.includes(record.taken_unix_ms)
            })
        };
        let own = round.groups.iter().flat_map(|group| group.own.iter().map(|id| (id, &group.volumes[id])));
        let own = Vec::from_iter(own);
        for volume in &own {
            if has_snapshot(*volume).await {
                return false;
            }
        }
        let volumes = round.groups.iter().flat_map(|group| group.volumes.values());
        let leader = self.snapshots.leader_of(&Vec::from_iter(volumes.map(VolumeName::to_string)));
        let is_led_here = leader.as_ref() == Some(&self.core.node);
        while !is_led_here && !has_snapshot(own[0]).await {
            tokio::time::sleep(WAIT / 25).await;
        }
        is_led_here
    }
}

/// How long a node waits for the one that leads a round.
const WAIT: Duration = Duration::from_secs(5);
