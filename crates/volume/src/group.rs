//! Snapshots of several volumes at one cut: with a write in one of them, whatever was acknowledged before that write began
//! is in the others.
//!
//! The volumes that one node serves are cut in one turn of its thread, between which no host's command comes; so nothing
//! has to be held up. Where two nodes serve them, each cuts its own, [`InStep`] with the other: nothing is acknowledged on
//! either from before the first cut until after the last one. So a write that was acknowledged before another one began
//! was acknowledged before anything was held, and is before every cut; or the other one began when all was cut.
//!
//! Nothing here knows who serves a volume: who leads sees to it that nobody else has taken one over meanwhile.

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

/// Keeps the part of a group that one node takes in step with those of others. Whoever is left alone takes its part back.
#[derive(Debug)]
pub struct InStep {
    arrived: mpsc::UnboundedSender<()>,
    go_on: mpsc::UnboundedReceiver<()>,
}

/// The other end, for who leads.
#[derive(Debug)]
pub struct Lead {
    /// Says each time that the part has come to the end of a step.
    pub arrived: mpsc::UnboundedReceiver<()>,
    /// Has it begin the next one.
    pub go_on: mpsc::UnboundedSender<()>,
}

/// The two ends for one part.
#[must_use]
pub fn in_step() -> (InStep, Lead) {
    let ((arrived, arrivals), (go_on, goings)) = (mpsc::unbounded(), mpsc::unbounded());
    (InStep { arrived, go_on: goings }, Lead { arrived: arrivals, go_on })
}

impl InStep {
    /// This part has come so far; waits until all have.
    async fn pass(&mut self, runtime: &RuntimeHandle, patience: Duration) -> Result<(), SnapshotError> {
        let _ = self.arrived.unbounded_send(()); // who has gone does not answer either
        match select(self.go_on.next(), runtime.sleep(patience)).await {
            Either::Left((Some(()), _)) => Ok(()),
            Either::Left((None, _)) | Either::Right(_) => Err(SnapshotError::NotInStep),
        }
    }
}

/// Leads all parts to the end of the last step: all snapshots are durable then, and stay when all are told to go on once
/// more.
///
/// # Errors
/// When one of them has given up.
pub async fn lead_group(parts: &mut [Lead]) -> Result<(), SnapshotError> {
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

/// Takes a snapshot of each volume, all at one cut, and at one with the parts of others that it is `in_step` with. Their
/// versions, in order. When one of them fails, or not all are durable within `patience`, those that were taken are dropped
/// again.
///
/// # Errors
/// As in [`SnapshotError`], of the first that failed.
pub async fn take_group_snapshot<S: SnapshotStore + 'static>(
    members: &[(Volume<S>, SnapshotRecord)],
    mut in_step: Option<InStep>,
    runtime: &RuntimeHandle,
    patience: Duration,
) -> Result<Vec<Version>, SnapshotError> {
    let mut in_order: Vec<usize> = (0..members.len()).collect();
    // Everybody in one order, so that two groups do not wait for each other.
    in_order.sort_by_key(|index| members[*index].0.id());
    let mut turns = Vec::new();
    for (volume, record) in in_order.iter().map(|index| &members[*index]) {
        volume.check_new(record)?;
        let operation = volume.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        turns.push((operation, volume.shared.snapshot_turn.acquire(0..1, LockMode::Shared).await));
    }
    let mut held: Vec<Freeze> = Vec::new();
    if let Some(others) = &mut in_step {
        // A volume that is to move waits for this.
        others.pass(runtime, LONGEST_HOLD).await?;
        if !mutant::is(Mutant::GroupNotHeld) {
            held.extend(members.iter().map(|(volume, _)| volume.freeze()));
        }
        others.pass(runtime, LONGEST_HOLD).await?;
    }
    for (volume, record) in members {
        volume.check_new(record)?;
    }
    let mut versions = vec![Version::default(); members.len()];
    let mut durable = Vec::new();
    for (index, (operation, guard)) in in_order.into_iter().zip(turns) {
        let (volume, record) = &members[index];
        let (version, taken) = volume.start_snapshot(record, guard);
        versions[index] = version;
        durable.push(async move {
            let _operation = operation;
            taken.await
        });
    }
    let all_durable = async {
        if let Some(others) = &mut in_step {
            others.pass(runtime, LONGEST_HOLD).await?;
        }
        drop(held);
        join_all(durable).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        match &mut in_step {
            Some(others) => others.pass(runtime, patience).await,
            None => Ok(()),
        }
    };
    let outcome = match select(Box::pin(all_durable), runtime.sleep(patience)).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => Err(SnapshotError::TimedOut),
    };
    if let Err(error) = outcome {
        for ((volume, _), snapshot) in members.iter().zip(versions) {
            let volume = volume.clone();
            runtime.spawn(Box::pin(async move { volume.take_back(snapshot).await }));
        }
        return Err(error);
    }
    Ok(versions)
}

/// All have their turn; nothing is acknowledged; all is cut; all is durable.
pub const STEPS: usize = 4;
/// Longest that one step is waited for while hosts wait, or may have to.
const LONGEST_HOLD: Duration = Duration::from_secs(1);
