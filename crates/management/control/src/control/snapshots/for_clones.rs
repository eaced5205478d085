//! The snapshots that clones depend on.
//!
//! A snapshot cannot be deleted while a clone of it is being created, exists, or has been deleted but not yet reclaimed
//! on every node. Otherwise a replica would be asked to drop data that it still needs.
//!
//! Cloning a live volume takes a snapshot, which is deleted once no clone needs it.
//! Such a snapshot is marked in its record, so that any primary recognizes it after a restart or a failover. Its name
//! proves nothing: an administrator may choose the same.

use std::collections::{BTreeMap, BTreeSet};

use super::{Snapshots, free_name};
use crate::control::Refusal;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_node::engine::VolumeSnapshot;
use gemel_plan::volumes::clones::stem;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

impl Snapshots {
    /// Takes the snapshot for a clone, under a name that is free. The caller holds the change lock.
    pub(crate) async fn take_clone_snapshot(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        clone: &VolumeName,
    ) -> Result<VolumeSnapshot, Refusal> {
        let name = free_name(&self.list(id, volume).await?, &stem(clone));
        let record = Self::record(&name, (SnapshotKind::Manual, None))?;
        let taken = self.take_as(id, volume, SnapshotRecord { group: Some(MARK), ..record }).await;
        // The clone may be purged before the next check, or never be created.
        self.cloning.lock().checked.remove(&id);
        taken
    }

    /// Deletes the clone snapshots that have become unused.
    pub(crate) async fn expire_clone_snapshots(&self) -> Result<(), Refusal> {
        let mut outcome = Ok(());
        for (id, volume) in self.core.look(|state| self.volumes_to_check(state)) {
            let dropped = self.drop_unused_clone_snapshots(id, &volume).await;
            outcome = outcome.and(dropped.inspect_err(|_| drop(self.cloning.lock().checked.remove(&id))));
        }
        outcome
    }

    /// Drops the clone snapshots and the deleted snapshots of a volume that no clone needs.
    pub async fn drop_unused_clone_snapshots(
        &self,
        id: VolumeId,
        volume: &VolumeName,
    ) -> Result<(), Refusal> {
        // A volume's origin is known only once it has been recovered.
        if self.core.state().volumes_of(VolumeKind::InRecovery).any(|record| record.id > id) {
            self.cloning.lock().checked.remove(&id);
            return Ok(());
        }
        // Before the list, so that a snapshot that the list lacks has been dropped.
        let mut dropped = self.core.state().deleted_snapshots(id);
        for snapshot in self.list_stored(id, volume).await? {
            let is_deleted = dropped.contains(&snapshot.record.id);
            if self.is_cloned(&snapshot) {
                dropped.remove(&snapshot.record.id);
            } else if is_deleted || snapshot.record.group == Some(MARK) {
                if !self
                    .drop_unless_rolled_back_to(volume, &snapshot, self.time_for(&snapshot.record))
                    .await?
                {
                    dropped.remove(&snapshot.record.id);
                    self.cloning.lock().checked.remove(&id);
                    continue;
                }
                let message = message!("clone-snapshot-deleted", volume, snapshot = snapshot.record.name);
                self.core.events.log_info("snapshot-deleted", message, &[("volume", volume.to_string())]);
            }
        }
        let forget = |snapshot| Command::SnapshotDropped { volume: id, snapshot };
        self.core.apply_together(dropped.into_iter().map(forget).collect()).await.map(drop)
    }

    pub(super) async fn hide(&self, snapshot: &VolumeSnapshot) -> Result<(), Refusal> {
        if self.core.state().deleted_snapshots(snapshot.volume).contains(&snapshot.record.id) {
            return Ok(());
        }
        let _change_lock = self.core.change_lock().await;
        let delete = Command::DeleteSnapshot { volume: snapshot.volume, snapshot: snapshot.record.id };
        self.core.change(delete).await?;
        self.cloning.lock().checked.remove(&snapshot.volume);
        self.data_plane.catch_up().await
    }

    /// The volumes that this node serves, and whose circumstances or clones have changed since they were last returned.
    fn volumes_to_check(&self, state: &ControlState) -> Vec<(VolumeId, VolumeName)> {
        let served = state.live_volumes().filter(|record| record.primary == self.core.node);
        let circumstances = |record: &VolumeRecord| {
            (record.epoch, state.is_being_cloned(record.id), state.deleted_snapshots(record.id))
        };
        let mut now: BTreeMap<VolumeId, (Circumstances, Vec<Version>)> =
            served.map(|record| (record.id, (circumstances(record), Vec::new()))).collect();
        let purged = state.tombstones().map(|(_, tombstone)| &tombstone.origin);
        for origin in state.volumes().map(|record| &record.origin).chain(purged).flatten() {
            now.entry(origin.volume).and_modify(|(_, cloned)| cloned.push(origin.version()));
        }
        let checked = &mut self.cloning.lock().checked;
        let changed = now.iter().filter(|(id, seen)| checked.get(id) != Some(seen));
        let due = changed.filter_map(|(id, _)| Some((*id, state.volume_by_id(*id)?.name.clone()))).collect();
        *checked = now;
        due
    }

    /// Whether a clone needs the snapshot, or may come to need it.
    pub(crate) fn is_cloned(&self, snapshot: &VolumeSnapshot) -> bool {
        let is_known = self.core.state().clone_of_snapshot(snapshot.volume, snapshot.version).is_some();
        is_known || self.is_cloning(snapshot)
    }

    /// The snapshots of a volume that clones need, or may come to need. The caller holds the change lock.
    pub(crate) fn cloned_snapshots(&self, volume: VolumeId) -> Vec<Version> {
        let mut all = self.core.state().cloned_snapshots(volume);
        all.extend(
            self.cloning.lock().pending.keys().filter(|(of, _)| *of == volume).map(|(_, snapshot)| *snapshot),
        );
        all
    }

    /// Names of the clones of a snapshot.
    pub(crate) fn clones_of(&self, snapshot: &VolumeSnapshot) -> Vec<String> {
        let state = self.core.state();
        let is_of = |record: &&VolumeRecord| {
            !record.is_deleted()
                && record.origin.as_ref().is_some_and(|origin| origin.version() == snapshot.version)
        };
        state.clones(snapshot.volume).filter(is_of).map(|record| record.name.to_string()).collect()
    }

    pub(crate) fn is_cloning(&self, snapshot: &VolumeSnapshot) -> bool {
        let epoch = self.cloning.lock().pending.get(&(snapshot.volume, snapshot.version)).copied();
        self.core.state().is_being_cloned(snapshot.volume)
            || epoch.is_some_and(|epoch| {
                self.core.state().volume_by_id(snapshot.volume).is_some_and(|record| record.epoch == epoch)
            })
    }

    /// Looks for unused clone snapshots of a volume again.
    pub(super) fn check_again(&self, volume: VolumeId) {
        self.cloning.lock().checked.remove(&volume);
    }

    pub(crate) fn note_cloning(&self, snapshot: (VolumeId, Version), epoch: Option<u32>) {
        let mut cloning = self.cloning.lock();
        // A check meanwhile has kept the snapshot, and the clone may be purged before the next.
        cloning.checked.remove(&snapshot.0);
        match epoch {
            Some(epoch) => drop(cloning.pending.insert(snapshot, epoch)),
            None => drop(cloning.pending.remove(&snapshot)),
        }
    }
}

/// The state of cloning on this node.
#[derive(Default)]
pub(super) struct Cloning {
    /// Snapshots with a requested clone whose outcome is not known yet, each with its volume's epoch. Once the epoch
    /// changes, the clone can no longer be created.
    pending: BTreeMap<(VolumeId, Version), u32>,
    /// The volumes that had no unused clone snapshot, each with its circumstances and its cloned snapshots at that time.
    checked: BTreeMap<VolumeId, (Circumstances, Vec<Version>)>,
}

/// A volume's epoch, whether a group clone holds it, and its deleted snapshots.
type Circumstances = (u32, bool, BTreeSet<u64>);

/// The mark is a group number. Real groups have random numbers.
pub(crate) const MARK: u64 = u64::from_le_bytes(*b"gemelCLN");
