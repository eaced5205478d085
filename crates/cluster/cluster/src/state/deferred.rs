//! Deferred deletions: volumes and snapshots that are deleted, and are freed once no clone needs them.
//! A deleted volume can also be retained for its snapshots.
//!
//! Invariant: no command purges a volume that is held for protected snapshots, or while such a volume or one that is not
//! deleted descends from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::legacy::Rule;
use super::volume::VolumeRecord;
use super::{ControlState, Outcome, Rejection, VolumeKind};
use crate::name::VolumeName;
use gemel_base::units::VolumeId;
use gemel_store_api::MAX_SNAPSHOTS;

/// How long a deleted volume stays for its snapshots, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retained {
    /// The last date of their protection. The volume is held until its primary has found that elapsed, and clears this.
    pub protected_until_ms: Option<u64>,
    /// When the last scheduled one expires. The volume may be purged earlier, like any deleted one.
    pub expires_ms: Option<u64>,
}

impl ControlState {
    /// The IDs of a volume's snapshots that are deleted but not dropped yet.
    pub fn deleted_snapshots(&self, volume: VolumeId) -> BTreeSet<u64> {
        self.volume_by_id(volume).map(|record| record.deleted_snapshots.clone()).unwrap_or_default()
    }

    /// The deleted volumes that stay for their snapshots, by number.
    pub fn retained_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.deleted_volumes().filter(|record| record.retained().is_some())
    }

    /// The volume with this name, if its snapshots can be listed and cloned: it is not deleted, or is retained.
    pub fn snapshot_source(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.volume(name).or_else(|| self.retained_volumes().find(|record| record.name == *name))
    }

    /// The deleted volumes that cannot be purged, each with a descendant in use, or else with itself if it is held.
    pub fn needed_volumes(&self) -> BTreeMap<VolumeId, &VolumeRecord> {
        let mut needed = self.ancestors_in_use();
        needed.retain(|id, _| self.volume_by_id(*id).is_some_and(VolumeRecord::is_deleted));
        for record in self.retained_volumes().filter(|record| record.is_held()) {
            needed.entry(record.id).or_insert(record);
        }
        needed
    }

    /// The volumes whose data must be kept: those that are held or not deleted, and the deleted ones that they descend from.
    pub fn volumes_in_use(&self) -> impl Iterator<Item = &VolumeRecord> {
        let needed = self.deleted_volumes().next().map(|_| self.needed_volumes()).unwrap_or_default();
        self.volumes().filter(move |record| !record.is_deleted() || needed.contains_key(&record.id))
    }

    /// The deleted volumes whose space counts as free.
    pub fn disposable_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        let needed = self.deleted_volumes().next().map(|_| self.needed_volumes()).unwrap_or_default();
        let unknown = self.last_in_recovery();
        self.deleted_volumes()
            .filter(move |record| !needed.contains_key(&record.id) && unknown <= Some(record.id))
    }

    /// A volume that descends from this one, and is held or not deleted.
    pub fn descendant_in_use(&self, volume: VolumeId) -> Option<&VolumeRecord> {
        self.ancestors_in_use().remove(&volume)
    }

    /// Whether a volume is held, is an ancestor of one in use, or may turn out to be: the origin of a volume in recovery
    /// is not known.
    pub fn may_be_needed(&self, id: VolumeId) -> bool {
        if self.predates(Rule::DeferredDeletion) {
            return false;
        }
        self.volume_by_id(id).is_some_and(VolumeRecord::is_held)
            || self.last_in_recovery() > Some(id)
            || self.ancestors_in_use().contains_key(&id)
    }

    /// Every ancestor of a volume that is held or not deleted, with one such descendant.
    fn ancestors_in_use(&self) -> BTreeMap<VolumeId, &VolumeRecord> {
        let mut needed: BTreeMap<VolumeId, &VolumeRecord> = BTreeMap::new();
        // A clone has a higher number than its origin.
        for record in self.volumes_of(VolumeKind::Clone).rev() {
            let is_unused = record.is_deleted() && !record.is_held();
            let user = if is_unused { needed.get(&record.id).copied() } else { Some(record) };
            if let (Some(user), Some(origin)) = (user, &record.origin) {
                needed.insert(origin.volume, user);
            }
        }
        needed
    }

    fn last_in_recovery(&self) -> Option<VolumeId> {
        self.volumes_of(VolumeKind::InRecovery).next_back().map(|record| record.id)
    }

    pub(super) fn defer_deletion(
        &mut self,
        name: &VolumeName,
        force: bool,
        purge: bool,
        deleted_unix_ms: u64,
    ) -> Result<Outcome, Rejection> {
        let id = self.check_unreserved(name, force)?;
        self.retire_target(id);
        let record = self.mark_deleted(id, deleted_unix_ms, purge)?;
        if purge {
            record.access.clear();
            record.read_only.clear();
            self.retire_luns(id, None);
        }
        Ok(Outcome::Changed)
    }

    pub(super) fn retain_volume(
        &mut self,
        volume: VolumeId,
        deleted_unix_ms: u64,
        retained: Retained,
    ) -> Outcome {
        let deletion = self.volume_by_id_mut(volume).ok().and_then(|record| record.deletion.as_mut());
        let meant = deletion.filter(|deletion| deletion.unix_ms == deleted_unix_ms);
        Outcome::of(meant.is_some_and(|deletion| deletion.retained.replace(retained) != Some(retained)))
    }

    pub(super) fn delete_snapshot(&mut self, volume: VolumeId, snapshot: u64) -> Result<Outcome, Rejection> {
        let deleted = &mut self.volume_by_id_mut(volume)?.deleted_snapshots;
        if deleted.len() > MAX_SNAPSHOTS {
            return Err(Rejection::LimitReached { what: "deleted-snapshots", limit: MAX_SNAPSHOTS });
        }
        Ok(Outcome::of(deleted.insert(snapshot)))
    }

    pub(super) fn snapshot_dropped(&mut self, volume: VolumeId, snapshot: u64) -> Outcome {
        Outcome::of(
            self.change_volume(volume, |record| record.deleted_snapshots.remove(&snapshot)) == Some(true),
        )
    }
}
