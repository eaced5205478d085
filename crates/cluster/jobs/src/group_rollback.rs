//! A node's part in the rollbacks of groups ([`gemel_cluster::state::group`]). It also ends what a dead node has left behind.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Due, Job, JobId, JobKind, Node, Progress, Remedy, Stepped, Steps, Turn, Wait};
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::{GroupCommand, GroupRollback, Phase, RollbackPlan};
use gemel_message::{Message, message};

/// A node's volumes.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait GroupMember: Node {
    /// Carries out the current phase of a rollback, for the volumes that the node serves.
    async fn carry_out(&self, id: u64) -> Result<Option<PhaseResults>, Message>;
    /// Reports that these volumes are rolled back.
    fn rolled_back(&self, plan: &RollbackPlan, volumes: String);
}

/// A phase, and the epoch in which each volume has completed it. A failure that will pass has [`Remedy::None`].
pub type PhaseResults = (Phase, Vec<(VolumeId, Result<u32, Wait>)>);

/// The group rollbacks of a node.
pub struct GroupRollbacks<'a, N>(pub &'a N);

impl<N: GroupMember> Steps for GroupRollbacks<'_, N> {
    /// `None` for a hold.
    type Pass = Option<Phase>;
    const AT_ONCE: usize = 16;

    fn due(&self, state: &ControlState) -> Vec<Due<Self::Pass>> {
        let rollbacks = state.group_rollbacks().iter().map(|(id, rollback)| (*id, Some(rollback.phase)));
        let holds = state.holds().filter(|id| !state.group_rollbacks().contains_key(id)).map(|id| (id, None));
        rollbacks
            .chain(holds)
            .map(|(id, pass)| Due { id: job_id(id), pass, from: Default::default(), rank: 0 })
            .collect()
    }

    async fn step(
        &self,
        pass: &Self::Pass,
        Turn { id: JobId { subject: id, .. }, age, .. }: Turn,
    ) -> Result<Stepped, Wait> {
        let state = self.0.state();
        match state.group_rollbacks().get(&id) {
            Some(own) if own.phase == Phase::Preparing && age > MAX_PREPARATION => {
                self.send(GroupCommand::Cancel(
                    id,
                    message!("group-members-late", volumes = names(&state, &own.waiting)),
                ))
                .await?;
            }
            Some(own) if own.due_on(&state, self.0.name()).next().is_some() => {
                self.advance(&state, id, own).await?
            }
            None if pass.is_none() && age > MAX_HOLD => self.send(GroupCommand::Release(id)).await?,
            _ => {}
        }
        Ok(Stepped::Idle)
    }
}

impl<N: GroupMember> GroupRollbacks<'_, N> {
    async fn advance(&self, state: &ControlState, id: u64, rollback: &GroupRollback) -> Result<(), Message> {
        let Some((phase, results)) = self.0.carry_out(id).await? else { return Ok(()) };
        let (mut epochs, mut outcome) = (BTreeMap::new(), Ok(()));
        for (member, result) in results {
            match result {
                Ok(epoch) => epochs.extend([(member, epoch)]),
                Err(Wait { reason, remedy: Remedy::None }) => outcome = Err(reason),
                Err(Wait { reason, .. }) => {
                    let reason = message!("group-member-failed", volume = names(state, [&member]), reason);
                    if phase == Phase::Preparing {
                        return self.send(GroupCommand::Cancel(id, reason)).await;
                    }
                    outcome = Err(reason);
                }
            }
        }
        if !epochs.is_empty() {
            let volumes = names(state, epochs.keys());
            self.send(GroupCommand::Report(id, phase, epochs)).await?;
            if phase == Phase::Committed {
                self.0.rolled_back(&rollback.plan, volumes);
            }
        }
        outcome
    }

    async fn send(&self, command: GroupCommand) -> Result<(), Message> {
        self.0.apply(command.into_command()).await
    }
}

/// The rollbacks for which hosts wait, each known by its first volume.
pub fn jobs<'a>(state: &'a ControlState, progress: &'a Progress) -> impl Iterator<Item = Job> {
    state.group_rollbacks().iter().map(|(id, rollback)| {
        let (id, is_committed) = (job_id(*id), rollback.phase == Phase::Committed);
        let awaited = || message!("group-members-awaited", volumes = names(state, &rollback.waiting));
        let wait =
            Some(Remedy::Abandon.because(progress.failure(id).map_or_else(awaited, |wait| wait.reason)));
        let phase = if is_committed { "finishing" } else { "preparing" };
        Job { wait, is_committed, ..Job::new(id, names(state, rollback.plan.targets.keys().next()), phase) }
    })
}

/// The first names of these volumes, for a message.
pub fn names<'a>(state: &ControlState, volumes: impl IntoIterator<Item = &'a VolumeId>) -> String {
    abridged(volumes.into_iter().filter_map(|id| Some(&state.volume_by_id(*id)?.name)))
}

/// The first names of a list, for a message.
pub fn abridged(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(LISTED_NAMES).map(|name| name.to_string())).join(", ");
    match names.count() {
        0 => first,
        more => format!("{first}, … (+{more})"),
    }
}

fn job_id(subject: u64) -> JobId {
    JobId { kind: JobKind::GroupRollback, subject, run: 0 }
}

const LISTED_NAMES: usize = 16;
/// Longer than a failover, and shorter than the timeouts of hosts.
const MAX_PREPARATION: Duration = Duration::from_secs(15);
/// Longer than it takes to find the sources of the largest group.
const MAX_HOLD: Duration = Duration::from_secs(60);
