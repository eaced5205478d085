//! Does this node's part of the group rollbacks in the control state, and ends what a dead node has left behind.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Groups, abridged};
use crate::control::snapshots::refusal;
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::{GroupCommand, GroupRollback, Phase, RollbackPlan};
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::troubles::Trouble;
use gemel_node::engine::Request;
use gemel_node::internal_requests::GroupRequest;

/// What this node knows of a rollback or a hold.
pub(super) struct Seen {
    since: Instant,
    failure: Option<Message>,
}

impl Groups {
    /// Runs until the task is cancelled.
    pub(super) async fn work(&self) {
        let mut states = self.core.quorum().map(|quorum| quorum.watch());
        loop {
            let state = self.core.state();
            let numbers = BTreeSet::from_iter(state.group_rollbacks().keys().copied().chain(state.holds()));
            self.seen.lock().retain(|id, _| numbers.contains(id));
            for id in numbers {
                let age = self
                    .seen
                    .lock()
                    .entry(id)
                    .or_insert(Seen { since: Instant::now(), failure: None })
                    .since
                    .elapsed();
                let result = match state.group_rollbacks().get(&id) {
                    Some(rollback) if rollback.phase == Phase::Preparing && age > MAX_PREPARATION => {
                        let reason =
                            message!("group-members-late", volumes = names(&state, &rollback.waiting));
                        self.send(GroupCommand::Cancel(id, reason)).await
                    }
                    Some(rollback) => self.advance(&state, id, rollback).await,
                    None if age > MAX_HOLD => self.send(GroupCommand::Release(id)).await,
                    None => Ok(()),
                };
                self.seen
                    .lock()
                    .entry(id)
                    .and_modify(|seen| seen.failure = result.err().map(|why| why.to_message()));
            }
            tokio::select! {
                Some(()) = async { states.as_mut()?.changed().await.ok() } => {}
                () = self.changed.notified() => {}
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    }

    /// The rollbacks in progress, for which hosts wait.
    pub(crate) fn troubles(&self, state: &ControlState) -> Vec<Trouble> {
        let trouble = |(id, rollback): (&u64, &GroupRollback)| {
            let known = self.seen.lock().get(id).map(|seen| (seen.since.elapsed(), seen.failure.clone()));
            let (lasted, failure) = known.unwrap_or_default();
            let cause = failure.unwrap_or_else(|| {
                message!("group-members-awaited", volumes = names(state, &rollback.waiting))
            });
            let targets = &rollback.plan.targets;
            Trouble::GroupRollback {
                first: names(state, targets.keys().next()),
                volumes: names(state, targets.keys()),
                snapshot: rollback.plan.target_name.clone(),
                cause,
                lasted,
            }
        };
        state.group_rollbacks().iter().map(trouble).collect()
    }

    async fn advance(&self, state: &ControlState, id: u64, rollback: &GroupRollback) -> Result<(), Refusal> {
        if rollback.due_on(state, &self.core.node).next().is_none() {
            return Ok(());
        }
        self.data_plane.catch_up().await?;
        let step = |reply| Request::Group(GroupRequest::RollBack(id, now_ms(), reply));
        let Some((phase, results)) = self.data_plane.ask(step).await? else { return Ok(()) };
        let (mut epochs, mut outcome) = (BTreeMap::new(), Ok(()));
        for (member, result) in results {
            let Some(volume) = state.volume_by_id(member).map(|record| &record.name) else { continue };
            match result.map_err(|error| refusal(volume, &rollback.plan.undo_name, error)) {
                Ok(epoch) => epochs.extend([(member, epoch)]),
                Err(passing @ (Refusal::Elsewhere(_) | Refusal::Unknown(_))) => outcome = Err(passing),
                Err(reason) => {
                    let reason = message!("group-member-failed", volume, reason);
                    if phase == Phase::Preparing {
                        return self.send(GroupCommand::Cancel(id, reason)).await;
                    }
                    outcome = Err(Refusal::Impossible(reason));
                }
            }
        }
        if !epochs.is_empty() {
            let volumes = Vec::from_iter(epochs.keys().copied());
            self.send(GroupCommand::Report(id, phase, epochs)).await?;
            if phase == Phase::Committed {
                self.report(state, &rollback.plan, &volumes);
            }
        }
        outcome
    }

    fn report(&self, state: &ControlState, plan: &RollbackPlan, volumes: &[VolumeId]) {
        let (volumes, snapshot) = (names(state, volumes), &plan.target_name);
        let message = match plan.discard {
            true => message!("group-rolled-back-for-good", volumes, snapshot),
            false => message!("group-rolled-back", volumes, snapshot, previous = plan.undo_name),
        };
        self.core.events.log_warning("volume-rolled-back", message, &[]);
    }

    async fn send(&self, command: GroupCommand) -> Result<(), Refusal> {
        self.core.change(command.into_command()).await?;
        self.changed.notify_one();
        self.data_plane.catch_up().await
    }
}

fn names<'a>(state: &ControlState, volumes: impl IntoIterator<Item = &'a VolumeId>) -> String {
    abridged(volumes.into_iter().filter_map(|id| Some(&state.volume_by_id(*id)?.name)))
}

const RETRY: Duration = Duration::from_millis(500);
/// Longer than a failover, and shorter than the timeouts of hosts.
const MAX_PREPARATION: Duration = Duration::from_secs(15);
/// Longer than it takes to find the sources of the largest group.
const MAX_HOLD: Duration = Duration::from_secs(60);
