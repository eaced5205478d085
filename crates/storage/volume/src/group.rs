//! Group snapshots: crash-consistent snapshots of several volumes. If one snapshot contains a write, the others contain
//! every write that was acknowledged before that write began.
//!
//! A node snapshots all of its volumes in one step of its thread, with no host command in between, so no I/O has to be
//! delayed. If two nodes serve the volumes, each snapshots its own and synchronizes with the other through [`GroupParticipant`].
//! Neither node acknowledges anything from before the first snapshot until after the last one. So if write A was
//! acknowledged before write B began, either A was acknowledged before the freeze and is in the snapshots, or B began
//! after all of them were taken.
//!
//! This module does not know which node serves a volume. The coordinator checks that no volume has failed over in the
//! meantime.

use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::{Either, join_all, select};

use super::history::SnapshotError;
use super::mutant::{self, Mutant};
use super::range_lock::LockMode;
use super::snapshot::SnapshotRecord;
use super::{Freeze, Volume};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::Version;
use gemel_store_api::SnapshotStore;

/// A participant's end of the barrier that synchronizes a group snapshot across nodes. A participant that loses its
/// coordinator drops its snapshots.
#[derive(Debug)]
pub struct GroupParticipant {
    arrived: mpsc::UnboundedSender<()>,
    go_on: mpsc::UnboundedReceiver<()>,
}

/// The coordinator's end of the barrier.
#[derive(Debug)]
pub struct GroupCoordinator {
    /// Signals each time the participant finishes a step.
    pub arrived: mpsc::UnboundedReceiver<()>,
    /// Starts the participant's next step.
    pub go_on: mpsc::UnboundedSender<()>,
}

/// Creates both ends of the barrier for one participant.
pub fn group_barrier() -> (GroupParticipant, GroupCoordinator) {
    let ((arrived, arrivals), (go_on, goings)) = (mpsc::unbounded(), mpsc::unbounded());
    (GroupParticipant { arrived, go_on: goings }, GroupCoordinator { arrived: arrivals, go_on })
}

impl GroupParticipant {
    /// Reports that this participant has finished a step, and waits for all others.
    async fn pass(&mut self, runtime: &RuntimeHandle, timeout: Duration) -> Result<(), SnapshotError> {
        let _ = self.arrived.unbounded_send(()); // a coordinator that is gone shows as a closed channel below
        match select(self.go_on.next(), runtime.sleep(timeout)).await {
            Either::Left((Some(()), _)) => Ok(()),
            Either::Left((None, _)) | Either::Right(_) => Err(SnapshotError::NotInStep),
        }
    }
}

/// Coordinates all participants through the last step. All snapshots are then durable. They are kept if every
/// participant is signalled once more.
///
/// # Errors
/// If a participant has aborted.
pub async fn coordinate_group(parts: &mut [GroupCoordinator]) -> Result<(), SnapshotError> {
    for step in 1..=STEPS {
        for part in &mut *parts {
            part.arrived.next().await.ok_or(SnapshotError::NotInStep)?;
        }
        for part in parts.iter().filter(|_| step < STEPS) {
            part.go_on.unbounded_send(()).map_err(|_| SnapshotError::NotInStep)?;
        }
    }
    Ok(())
}

/// Takes a crash-consistent snapshot of all `members`, synchronized with other nodes through `group_barrier`. Returns the
/// versions in the same order. If a snapshot fails, or not all are durable within `timeout`, those already taken are
/// dropped.
///
/// # Errors
/// The first [`SnapshotError`] that occurred.
pub async fn take_group_snapshot<S: SnapshotStore + 'static>(
    members: &[(Volume<S>, SnapshotRecord)],
    mut in_step: Option<GroupParticipant>,
    runtime: &RuntimeHandle,
    timeout: Duration,
) -> Result<Vec<Version>, SnapshotError> {
    let mut in_order: Vec<usize> = (0..members.len()).collect();
    // Lock in a fixed order, so that two groups cannot deadlock.
    in_order.sort_by_key(|index| members[*index].0.id());
    let mut locks_held = Vec::new();
    for (volume, record) in in_order.iter().map(|index| &members[*index]) {
        volume.check_new(record)?;
        let operation = volume.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        locks_held.push((operation, volume.shared.snapshot_lock.acquire(0..1, LockMode::Shared).await));
    }
    let mut held: Vec<Freeze> = Vec::new();
    if let Some(others) = &mut in_step {
        // A planned move of a volume waits for this.
        others.pass(runtime, STEP_TIMEOUT).await?;
        if !mutant::is(Mutant::GroupNotHeld) {
            held.extend(members.iter().map(|(volume, _)| volume.freeze()));
        }
        others.pass(runtime, STEP_TIMEOUT).await?;
    }
    let records: Vec<_> =
        members.iter().map(|(volume, record)| volume.check_new(record)).collect::<Result<_, _>>()?;
    let mut versions = vec![Version::default(); members.len()];
    let mut durable = Vec::new();
    for (index, (operation, guard)) in in_order.into_iter().zip(locks_held) {
        let (version, taken) = members[index].0.start_snapshot(records[index].clone(), guard);
        versions[index] = version;
        durable.push(async move {
            let _operation = operation;
            taken.await
        });
    }
    let all_durable = async {
        if let Some(others) = &mut in_step {
            others.pass(runtime, STEP_TIMEOUT).await?;
        }
        drop(held);
        join_all(durable).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        match &mut in_step {
            Some(others) => others.pass(runtime, timeout).await,
            None => Ok(()),
        }
    };
    let outcome = match select(Box::pin(all_durable), runtime.sleep(timeout)).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => Err(SnapshotError::TimedOut),
    };
    if let Err(error) = outcome {
        for ((volume, _), snapshot) in members.iter().zip(versions) {
            let volume = volume.clone();
            runtime.spawn(Box::pin(async move { volume.abort_snapshot(snapshot).await }));
        }
        return Err(error);
    }
    Ok(versions)
}

/// The steps: all locks are held; acknowledgements are frozen; all snapshots are taken; all are durable.
pub const STEPS: usize = 4;
/// Timeout of a step during which hosts may have to wait.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
