//! Clones: volumes that start as a copy of another volume or of one of its snapshots.
//!
//! A snapshot cannot be deleted while a clone of it is being created, exists, or has been deleted but not yet reclaimed
//! on every node. Otherwise a replica would be asked to drop data that it still needs.

use std::collections::BTreeMap;

use super::clone_snapshots::is_named_for;
use super::{Control, Refusal, now_ms};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::clone::Origin;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, Rejection};
use gemel_message::message;
use gemel_node::engine::VolumeSnapshot;
use gemel_rpc::management as messages;

/// The state of cloning on this node.
#[derive(Default)]
pub(super) struct Cloning {
    /// Snapshots with a requested clone whose outcome is not known yet, each with its volume's epoch. Once the epoch
    /// changes, the clone can no longer be created.
    pending: BTreeMap<(VolumeId, Version), u32>,
    /// The volumes that had no unused clone snapshot, each with its epoch and its cloned snapshots at that time.
    pub(super) checked: BTreeMap<VolumeId, (u32, Vec<Version>)>,
}

impl Control {
    /// Clones a volume that this node serves, or one of its snapshots.
    pub async fn clone_volume(
        &self,
        mut request: messages::CloneVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let (volume, name): (VolumeName, VolumeName) = (request.volume.parse()?, request.name.parse()?);
        if !request.snapshot.is_empty() && request.at_ms.is_some() {
            return Err(Refusal::Invalid(message!("clone-source-ambiguous").into()));
        }
        if request.at_ms.is_none() {
            request.snapshot = self.or_shown(&volume, &request.snapshot)?;
        }
        let is_taken = request.snapshot.is_empty() && request.at_ms.is_none();
        if is_taken {
            // This frees the snapshot's name after a purge. If it fails, the snapshot gets another name.
            let _ = self.drop_unused_clone_snapshots(self.find(&volume)?.0, &volume).await;
        }
        let mut change_lock = self.change_lock().await;
        let (id, size_bytes) = self.find(&volume)?;
        if let Ok(known) = self.record_of(&name) {
            let source = match request.at_ms {
                Some(at_ms) => self.recovery_point_at(id, &volume, at_ms).await?.record.name,
                None => request.snapshot,
            };
            let is_same = known.origin.is_some_and(|Origin { volume, snapshot_name, .. }| {
                volume == id
                    && if is_taken { is_named_for(&snapshot_name, &name) } else { snapshot_name == source }
            });
            if !(request.if_not_exists && is_same) {
                return Err(Rejection::VolumeExists(name).into());
            }
            return self.volume(name.as_str()).await;
        }
        self.check_volume_limit(1)?;
        let namesake = self.deleted_namesake(&name)?;
        let snapshot = match request.snapshot.as_str() {
            "" if let Some(at_ms) = request.at_ms => self.recovery_point_at(id, &volume, at_ms).await?,
            "" => self.take_clone_snapshot(id, &volume, &name).await?,
            given => self.snapshot_named(id, &volume, given).await?,
        };
        if !is_taken {
            self.check_snapshot_fits(&volume, size_bytes, &snapshot).await?;
        }
        let of = self.record_of(&volume)?;
        let clone = Command::CloneVolume {
            name: name.clone(),
            origin: id,
            expected_epoch: of.epoch,
            snapshot: snapshot.version.into(),
            snapshot_name: snapshot.record.name.clone(),
            created_unix_ms: now_ms(),
        };
        let mut applied = self.machine.check(clone.clone());
        if applied.is_ok() {
            self.note_cloning((id, snapshot.version), Some(of.epoch));
            applied = self.machine.apply(vec![clone]).await.map(drop);
        }
        match applied {
            Err(unknown @ Refusal::Unknown(_)) => return Err(unknown),
            Ok(()) => self.note_cloning((id, snapshot.version), None),
            Err(refused) => {
                self.note_cloning((id, snapshot.version), None);
                drop(change_lock);
                if is_taken {
                    // The snapshot was taken only for the clone. If it cannot be dropped now, that is retried later.
                    let _ = self.drop_snapshot(&volume, &snapshot).await;
                }
                return Err(refused);
            }
        }
        self.announce_new_name(namesake, &name).await?;
        let is_mirrored = of.redundancy == Redundancy::Mirrored;
        self.serve_new(&name, is_mirrored, &mut change_lock).await?;
        let message = message!("volume-cloned", clone = name, volume, snapshot = snapshot.record.name);
        self.events.log_info("volume-created", message, &[("volume", name.to_string())]);
        self.volume(name.as_str()).await
    }

    /// Refuses if a clone needs the snapshot, or may come to need it. The caller holds the change lock.
    pub(super) fn check_not_cloned(
        &self,
        volume: &VolumeName,
        snapshot: &VolumeSnapshot,
    ) -> Result<(), Refusal> {
        let name = &snapshot.record.name;
        if self.is_cloning(snapshot) {
            return Err(Refusal::Impossible(
                message!("snapshot-clone-pending", volume, snapshot = name).into(),
            ));
        }
        let (id, version) = (snapshot.volume, snapshot.version);
        self.machine.read(|state| match state.clone_of_snapshot(id, version) {
            None => Ok(()),
            Some((clone, false)) => Err(Refusal::Impossible(
                message!("snapshot-needed-by-clone", volume, snapshot = name, clone).into(),
            )),
            Some((clone, true)) => Err(Refusal::Impossible(
                message!("snapshot-needed-by-deleted-clone", volume, snapshot = name, clone).into(),
            )),
        })
    }

    /// Whether a clone needs the snapshot, or may come to need it.
    pub(super) fn is_cloned(&self, snapshot: &VolumeSnapshot) -> bool {
        let is_known =
            self.machine.read(|state| state.clone_of_snapshot(snapshot.volume, snapshot.version).is_some());
        is_known || self.is_cloning(snapshot)
    }

    /// The snapshots of a volume that clones need, or may come to need. The caller holds the change lock.
    pub(super) fn cloned_snapshots(&self, volume: VolumeId) -> Vec<Version> {
        let mut all = self.machine.read(|state| state.cloned_snapshots(volume));
        all.extend(
            self.cloning().pending.keys().filter(|(of, _)| *of == volume).map(|(_, snapshot)| *snapshot),
        );
        all
    }

    /// Names of the clones of a snapshot.
    pub(super) fn clones_of(&self, snapshot: &VolumeSnapshot) -> Vec<String> {
        self.machine.read(|state| {
            let is_of = |record: &&VolumeRecord| {
                !record.is_deleted()
                    && record.origin.as_ref().is_some_and(|origin| origin.version() == snapshot.version)
            };
            state.clones(snapshot.volume).filter(is_of).map(|record| record.name.to_string()).collect()
        })
    }

    fn is_cloning(&self, snapshot: &VolumeSnapshot) -> bool {
        let epoch = self.cloning().pending.get(&(snapshot.volume, snapshot.version)).copied();
        epoch.is_some_and(|epoch| {
            self.machine
                .read(|state| state.volume_by_id(snapshot.volume).is_some_and(|record| record.epoch == epoch))
        })
    }

    fn note_cloning(&self, snapshot: (VolumeId, Version), epoch: Option<u32>) {
        match epoch {
            Some(epoch) => drop(self.cloning().pending.insert(snapshot, epoch)),
            None => drop(self.cloning().pending.remove(&snapshot)),
        }
    }

    pub(super) fn cloning(&self) -> std::sync::MutexGuard<'_, Cloning> {
        // The maps are consistent at all times, so a poisoned lock is safe to use.
        self.cloning.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    pub(super) fn record_of(&self, name: &VolumeName) -> Result<VolumeRecord, Rejection> {
        let found = self.machine.read(|state| state.volume(name).cloned());
        found.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))
    }
}
