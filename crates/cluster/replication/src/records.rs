//! Reads and changes replication records. A change is a compare-and-swap on all records of a group, so it fails if it was
//! computed from an outdated state, and a proposal that arrives late has no effect.
//!
//! In a large group, a step that changes only its own record swaps that and the first, which still orders it with all other steps.
//! Otherwise the log would grow with the square of the group's size for each cut.

use std::collections::BTreeMap;

use super::frame::SMALL_GROUP_VOLUMES;
use super::incoming::origin_of;
use super::{Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::replication::{Replication, ReplicationCommand};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Rejection};
use gemel_message::message;

/// The records of the volumes that are replicated together.
pub(super) type Group = BTreeMap<VolumeId, Replication>;

/// A volume's next record, which has the revision that it replaces, and who waits for the outcome.
pub(super) type QueuedSwap = (VolumeId, Replication, futures::channel::oneshot::Sender<bool>);

impl<S: Site> Replicator<S> {
    /// Replaces one record in a command that other volumes share, as when hundreds are promoted. Returns whether that is known to
    /// have succeeded. The caller must not be dropped.
    pub(super) async fn swap_with_others(&self, volume: VolumeId, own: Replication) -> bool {
        let (done, outcome) = futures::channel::oneshot::channel();
        self.queued_swaps.borrow_mut().push((volume, own, done));
        if self.queued_swaps.borrow().len() == 1 {
            self.runtime.sleep(self.second / 50).await;
            let mut queued = self.queued_swaps.take();
            self.site.state(|state| {
                queued.retain(|(id, replication, _)| {
                    state.replication(*id).is_some_and(|now| now.revision == replication.revision)
                })
            });
            let swap = queued
                .iter()
                .map(|(id, replication, _)| (*id, (Some(replication.revision), Some(replication.clone()))))
                .collect();
            let is_applied = Box::pin(self.site.apply(ReplicationCommand::Swap(swap))).await.is_ok();
            queued.into_iter().for_each(|(.., done)| _ = done.send(is_applied));
        }
        outcome.await == Ok(true)
    }

    /// Changes the records of a volume's group. `change` runs again if they have changed in the meantime, and may remove
    /// records.
    pub(super) async fn modify<T>(
        &self,
        volume: VolumeId,
        mut change: impl FnMut(&ControlState, &mut Group) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.modify_group_with(volume, |state, group| Ok((change(state, group)?, Vec::new()))).await
    }

    /// Like [`Self::modify`], together with the commands that `change` returns.
    pub(super) async fn modify_group_with<T>(
        &self,
        volume: VolumeId,
        change: impl FnMut(&ControlState, &mut Group) -> Result<(T, Vec<Command>), Failure>,
    ) -> Result<T, Failure> {
        self.swap(Some(volume), |state| Ok(group_of(state, volume)?.into_keys().collect()), change).await
    }

    /// Like [`Self::modify`], for the volumes that take part in cuts.
    pub(super) async fn modify_cut<T>(
        &self,
        volume: VolumeId,
        mut change: impl FnMut(&ControlState, &mut Group) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let select = |state: &ControlState| Ok(cut_group(state, volume)?.into_keys().collect());
        self.swap(Some(volume), select, |state, group| Ok((change(state, group)?, Vec::new()))).await
    }

    /// Like [`Self::modify`], for the volumes that `select` returns.
    pub(super) async fn modify_all<T>(
        &self,
        select: impl Fn(&ControlState) -> Result<Vec<VolumeId>, Failure>,
        mut change: impl FnMut(&ControlState, &mut Group) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.modify_with(select, |state, group| Ok((change(state, group)?, Vec::new()))).await
    }

    /// Like [`Self::modify_all`], together with the commands that `change` returns.
    pub(super) async fn modify_with<T>(
        &self,
        select: impl Fn(&ControlState) -> Result<Vec<VolumeId>, Failure>,
        change: impl FnMut(&ControlState, &mut Group) -> Result<(T, Vec<Command>), Failure>,
    ) -> Result<T, Failure> {
        self.swap(None, select, change).await
    }

    async fn swap<T>(
        &self,
        subject: Option<VolumeId>,
        select: impl Fn(&ControlState) -> Result<Vec<VolumeId>, Failure>,
        mut change: impl FnMut(&ControlState, &mut Group) -> Result<(T, Vec<Command>), Failure>,
    ) -> Result<T, Failure> {
        let mut attempts = 0;
        loop {
            let (result, commands) =
                self.site.state(|state| swapped(state, subject, select(state)?, &mut change))?;
            attempts += 1;
            match Box::pin(self.commit(commands)).await {
                Err(failure) if failure.kind == FailureKind::Stale && attempts < MAX_ATTEMPTS => {
                    self.back_off().await;
                }
                applied => return applied.map(|()| result),
            }
        }
    }

    pub(super) async fn commit(&self, commands: Vec<Command>) -> Result<(), Failure> {
        match &commands[..] {
            [] => Ok(()),
            [Command::Replicate(only)] => self.site.apply(only.clone()).await,
            _ => self.site.apply_batch(commands).await,
        }
    }

    pub(super) async fn back_off(&self) {
        self.runtime.sleep(self.second / 100 * (self.runtime.random() % 8) as u32).await;
    }

    pub(super) fn record(&self, volume: VolumeId) -> Result<(VolumeRecord, Replication), Failure> {
        self.site.state(|state| {
            record_in(state, volume).map(|(record, replication)| (record.clone(), replication.clone()))
        })
    }

    /// Fails unless this node is the primary of the volume, in the same epoch as in `record`.
    pub(super) fn check_served(&self, state: &ControlState, record: &VolumeRecord) -> Result<(), Failure> {
        let now = state.volume_by_id(record.id).filter(|now| !now.is_deleted());
        match now.is_some_and(|now| now.primary == *self.site.node() && now.epoch == record.epoch) {
            true => Ok(()),
            false => {
                Err(FailureKind::Elsewhere
                    .because(message!("replication-volume-moved", volume = record.name)))
            }
        }
    }
}

/// The commands for what `change` does to the records of `volumes`, with its own. `subject` is the volume whose step this is.
pub(super) fn swapped<T>(
    state: &ControlState,
    subject: Option<VolumeId>,
    volumes: Vec<VolumeId>,
    change: impl FnOnce(&ControlState, &mut Group) -> Result<(T, Vec<Command>), Failure>,
) -> Result<(T, Vec<Command>), Failure> {
    let records = volumes.into_iter().map(|id| Ok((id, record_in(state, id)?.1.clone())));
    let mut group = records.collect::<Result<Group, Failure>>()?;
    let mut revisions: Vec<_> = group.iter().map(|(id, known)| (*id, known.revision)).collect();
    let (result, others) = change(state, &mut group)?;
    if let Some(subject) = subject.filter(|_| revisions.len() > SMALL_GROUP_VOLUMES)
        && revisions.iter().all(|(id, _)| *id == subject || group.get(id) == state.replication(*id))
    {
        let first = revisions[0].0;
        revisions.retain(|(id, _)| [first, subject].contains(id));
    }
    let swap = revisions.into_iter().map(|(id, revision)| (id, (Some(revision), group.remove(&id))));
    // A switch enters its phase first, or the new roles would cancel it.
    let (first, rest) = others.into_iter().partition(|command| matches!(command, Command::ThirdSite(_)));
    Ok((result, [first, vec![Command::Replicate(ReplicationCommand::Swap(swap.collect()))], rest].concat()))
}

/// A volume that is not deleted, and its replication if it has one.
pub(super) fn find_by_id(
    state: &ControlState,
    id: VolumeId,
) -> Result<(&VolumeRecord, Option<&Replication>), Failure> {
    let record = state.volume_by_id(id).filter(|record| !record.is_deleted());
    Ok((record.ok_or(Rejection::NoSuchVolumeId(id))?, state.replication(id)))
}

/// The records of a replicated volume that is not deleted.
pub(super) fn record_in(
    state: &ControlState,
    id: VolumeId,
) -> Result<(&VolumeRecord, &Replication), Failure> {
    let (record, known) = find_by_id(state, id)?;
    let missing = || FailureKind::NotFound.because(message!("replication-not-found", volume = record.name));
    Ok((record, known.ok_or_else(missing)?))
}

pub(super) fn group_of(state: &ControlState, volume: VolumeId) -> Result<Group, Failure> {
    let (_, own) = record_in(state, volume)?;
    let members = state.replication_group(own);
    Ok(members.map(|(record, replication)| (record.id, replication.clone())).collect())
}

/// The volumes of a group that take part in its cuts. One that lacks some of its data joins later, as an undeleted one does.
pub(super) fn cut_group(state: &ControlState, volume: VolumeId) -> Result<Group, Failure> {
    let mut group = group_of(state, volume)?;
    group.retain(|id, _| state.volume_by_id(*id).is_some_and(|record| state.joins_cuts(record)));
    Ok(group)
}

/// The volumes that are replicated with a remote, without incoming copies. A deleted one counts only if there is no other.
pub(super) fn by_identity<'a>(
    state: &'a ControlState,
    remote: &RemoteName,
) -> BTreeMap<ClusterUuid, (&'a VolumeRecord, &'a Replication)> {
    let mut found = BTreeMap::new();
    for (record, own) in state.all_replications().filter(|(_, replication)| replication.remote == *remote) {
        if let Some(id) = own.id.filter(|id| !record.is_deleted() || !found.contains_key(id))
            && (record.origin.is_none() || origin_of(state, record.id).is_none())
        {
            found.insert(id, (record, own));
        }
    }
    found
}

/// What identifies a volume at both sites.
pub(super) fn identity(state: &ControlState, record: &VolumeRecord) -> ClusterUuid {
    state
        .replication(record.id)
        .and_then(|replication| replication.id)
        .unwrap_or_else(|| state.volume_uuid(record))
}

/// The failure of a step whose record no longer asks for it.
pub(super) fn superseded() -> Failure {
    FailureKind::Stale.because(message!("replication-superseded"))
}

/// Each failed attempt means that another volume of the group has made progress.
pub(super) const MAX_ATTEMPTS: u32 = 64;
