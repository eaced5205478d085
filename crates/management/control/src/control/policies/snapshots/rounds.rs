//! A turn begins with a *round*: one cut of all the policy's volumes, or of as many groups as fit into one. If that fails, or if
//! hosts have to be quiesced, each consistency group is taken by itself. The schedules of a single volume then share a round, so that its
//! hosts are quiesced once.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::OnceCell;

use super::turn::CLOCK_SLACK_MS;
use super::{Group, Job, Policies, Turn};
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_message::message;
use gemel_plan::snapshots::MAX_GROUP_VOLUMES;
use gemel_rpc::management::{CreateSnapshotGroupRequest, Snapshot};

/// Groups that are taken at one cut.
pub(super) struct Round {
    groups: Vec<Rc<Group>>,
    /// The turns of a single volume, each with the end of its snapshot's name.
    turns: Vec<(Rc<Turn>, String)>,
    /// The first of their jobs tries it, and the others wait for that.
    tried: OnceCell<Option<Refusal>>,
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
        let round =
            (groups.len() > 1).then(|| Rc::new(Round { groups, turns: Vec::new(), tried: OnceCell::new() }));
        own.into_iter().for_each(|job| job.round.clone_from(&round));
    }
}

/// Gives one round to the jobs of each single volume.
pub(super) fn share_quiescing(jobs: &mut [Job]) {
    let mut by_volume = BTreeMap::<_, Vec<_>>::new();
    jobs.iter_mut()
        .filter(|job| job.group.volumes.len() == 1)
        .for_each(|job| by_volume.entry(job.group.own[0]).or_default().push(job));
    for jobs in by_volume.into_values().filter(|jobs| jobs.len() > 1) {
        let turns = jobs.iter().map(|job| (job.turn.clone(), job.group.suffix(1))).collect();
        let round = Rc::new(Round { groups: vec![jobs[0].group.clone()], turns, tried: OnceCell::new() });
        jobs.into_iter().for_each(|job| job.round = Some(round.clone()));
    }
}

impl Policies {
    /// Takes a round, or waits a moment for the node that leads it. Returns the failure of a single volume's round.
    pub(super) async fn await_round(
        &self,
        turn: &Turn,
        round: &Round,
        take_group: &impl AsyncFn(CreateSnapshotGroupRequest, u64) -> Result<Vec<Snapshot>, Refusal>,
    ) -> Option<Refusal> {
        let attempt = async || {
            let Some(policy) = turn.policy.as_ref().filter(|_| round.turns.is_empty()) else {
                return self.take_turns(round).await;
            };
            // The leader's clock may be behind.
            let slack = Duration::from_millis((turn.due_ms + CLOCK_SLACK_MS).saturating_sub(now_ms()));
            if tokio::time::timeout(WAIT.max(slack), self.is_to_lead(turn, round)).await == Ok(true)
                && let Err(error) = self.take_together(turn, &round.groups, take_group).await
            {
                let message = message!("policy-round-failed", policy, error);
                self.core.events.log_info("policy-round-split", message, &[("policy", policy.to_string())]);
            }
            None
        };
        round.tried.get_or_init(attempt).await.clone()
    }

    async fn take_turns(&self, Round { groups, turns, .. }: &Round) -> Option<Refusal> {
        let (id, volume) = (groups[0].own[0], &groups[0].volumes[&groups[0].own[0]]);
        let listed = self.snapshots.list(id, volume).await.ok()?;
        let due = Vec::from_iter(
            turns
                .iter()
                .filter(|(turn, _)| !turn.is_in(&listed))
                .map(|(turn, suffix)| (&**turn, suffix.as_str())),
        );
        if due.len() > 1 { self.take_alone(&due, id, volume).await.err() } else { None }
    }

    /// False once a volume has the turn's snapshot, as it may from before a restart. The other node's rounds wait for that.
    async fn is_to_lead(&self, turn: &Turn, round: &Round) -> bool {
        let has_snapshot = async |(id, volume): (&VolumeId, &VolumeName)| {
            turn.is_in(&self.snapshots.list(*id, volume).await.unwrap_or_default())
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
