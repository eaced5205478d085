//! Deleting volumes. A deleted volume can be kept for a while: it stays mirrored, but no host or name lookup finds it. A
//! purged volume leaves only a [`Tombstone`], until every node has freed its space.
//! A deleted volume stays while its clones need it ([`super::deferred`]).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::clone::Origin;
use super::deferred::Retained;
use super::legacy::Rule;
use super::naming::numbered_names;
use super::volume::VolumeRecord;
use super::{Category, ControlState, Outcome, Rejection, is_zero};
use crate::name::{NodeName, VolumeName};
use gemel_base::units::VolumeId;
use gemel_message::message;

/// How long a deleted volume is kept.
pub const KEEP_DELETED_MS: u64 = 24 * 3600 * 1000;

/// The label with which the Kubernetes driver marks the volume of a deleted claim.
pub const RETIRED_LABEL: &str = "csi.gemel.io/deleted";

/// The deletion of a volume that is still kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    pub unix_ms: u64,
    /// Whether it is purged as soon as no clone needs it, and not after a day.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_purge: bool,
    /// Set if its snapshots can still be listed and cloned.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub retained: Option<Retained>,
}

/// A purged volume whose space some node has not freed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The name it had, for messages.
    pub name: VolumeName,
    /// When it was deleted, in milliseconds since the Unix epoch.
    pub deleted_unix_ms: u64,
    /// Nodes that may still hold blocks of it.
    pub awaiting: BTreeSet<NodeName>,
    /// Its origin, if it was a clone. The origin is kept until every node has purged the clone.
    #[serde(default)]
    pub origin: Option<Origin>,
}

impl VolumeRecord {
    /// Whether its claim is deleted and no host has access, so that it exists only for its snapshots.
    pub fn is_retired(&self) -> bool {
        self.access.is_empty() && self.retirement.is_some()
    }

    /// Its labels as the API and remotes know them, and as selections see them.
    pub fn shown_labels(&self) -> Cow<'_, BTreeMap<String, String>> {
        let mut labels = Cow::Borrowed(&self.labels);
        if let Some(value) = &self.retirement {
            labels.to_mut().insert(RETIRED_LABEL.to_owned(), value.clone());
        }
        labels
    }

    /// Whether the volume is deleted and only kept for a while.
    pub fn is_deleted(&self) -> bool {
        self.deletion.is_some()
    }

    pub fn deleted_unix_ms(&self) -> Option<u64> {
        self.deletion.map(|deletion| deletion.unix_ms)
    }

    /// Whether it is deleted, and is to be purged as soon as no clone needs it.
    pub fn is_purge_deferred(&self) -> bool {
        self.deletion.is_some_and(|deletion| deletion.is_purge)
    }

    /// How long it stays for its snapshots, if it is deleted and does.
    pub fn retained(&self) -> Option<Retained> {
        self.deletion?.retained
    }

    /// Whether it is deleted, and held for protected snapshots.
    pub fn is_held(&self) -> bool {
        self.retained().is_some_and(|retained| retained.protected_until_ms.is_some())
    }
}

impl ControlState {
    /// The volumes that are not deleted, by number.
    pub fn live_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.volumes().filter(|record| !record.is_deleted())
    }

    /// The deleted volumes that are still kept, by number.
    pub fn deleted_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.volumes_of(super::VolumeKind::Deleted)
    }

    /// The deleted volume with this name.
    pub fn deleted_volume(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.deleted_volumes().find(|record| record.name == *name)
    }

    /// The volume that was deleted first.
    pub(crate) fn oldest_deleted_volume(&self) -> Option<&VolumeRecord> {
        self.deleted_volumes().min_by_key(|record| record.deleted_unix_ms())
    }

    /// Purged volumes whose space some node has not freed yet.
    pub fn tombstones(&self) -> impl Iterator<Item = (VolumeId, &Tombstone)> {
        self.tombstones.iter().map(|(id, tombstone)| (*id, tombstone))
    }

    pub(super) fn delete_volume(
        &mut self,
        name: &VolumeName,
        force: bool,
        deleted_unix_ms: u64,
    ) -> Result<Outcome, Rejection> {
        let id = self.check_deletable(name, force)?;
        self.retire_target(id);
        self.purge(id, deleted_unix_ms);
        Ok(Outcome::VolumeDeleted { id })
    }

    pub(super) fn trash_volume(
        &mut self,
        name: &VolumeName,
        force: bool,
        deleted_unix_ms: u64,
    ) -> Result<Outcome, Rejection> {
        let id = self.check_deletable(name, force)?;
        self.retire_target(id);
        self.mark_deleted(id, deleted_unix_ms, false)?;
        Ok(Outcome::Changed)
    }

    pub(super) fn mark_deleted(
        &mut self,
        id: VolumeId,
        unix_ms: u64,
        is_purge: bool,
    ) -> Result<&mut VolumeRecord, Rejection> {
        let record = self.volume_by_id_mut(id)?;
        record.deletion = Some(Deletion { unix_ms, is_purge, retained: None });
        record.limits.reserved_bytes = 0;
        Ok(record)
    }

    pub(super) fn undelete_volume(&mut self, name: &VolumeName) -> Result<Outcome, Rejection> {
        if self.volume(name).is_some() {
            return Err(Rejection::VolumeExists(name.clone()));
        }
        let record = self.deleted_volume(name).ok_or_else(|| Rejection::NoDeletedVolume(name.clone()))?;
        let id = record.id;
        self.volume_by_id_mut(id)?.deletion = None;
        self.raise_revision(id, 1);
        Ok(Outcome::Changed)
    }

    pub(super) fn purge_deleted_volume(&mut self, id: VolumeId, deleted_unix_ms: u64) -> Outcome {
        let is_meant =
            self.volume_by_id(id).is_some_and(|record| record.deleted_unix_ms() == Some(deleted_unix_ms));
        if !is_meant || self.may_be_needed(id) {
            return Outcome::Unchanged;
        }
        self.purge(id, deleted_unix_ms);
        Outcome::VolumeDeleted { id }
    }

    /// Renames the deleted volume that has this name, if there is one. It also gives up its target name if that is
    /// `target`.
    pub(super) fn free_name(&mut self, name: &VolumeName, target: &VolumeName) {
        let Some(id) = self.deleted_volume(name).map(|record| record.id) else { return };
        if self.predates(Rule::DeletedVolumesStay) {
            return self.purge(id, 0);
        }
        let is_free = |kept: &VolumeName| kept != target && self.volumes.called(kept).next().is_none();
        if let Some(kept) = numbered_names(name, "deleted-", id).find(is_free)
            && let Ok(record) = self.volume_by_id_mut(id)
        {
            record.target = Some(record.target_suffix().clone()).filter(|suffix| suffix != target);
            record.name = kept;
            record.revision = record.revision.saturating_add(1);
        }
    }

    pub(super) fn volume_purged(&mut self, id: VolumeId, node: &NodeName) -> Outcome {
        let Some(tombstone) = self.tombstones.get_mut(&id) else { return Outcome::Unchanged };
        let removed = tombstone.awaiting.remove(node);
        if tombstone.awaiting.is_empty() {
            self.tombstones.remove(&id);
        }
        if removed { Outcome::Changed } else { Outcome::Unchanged }
    }

    /// Replaces a volume and its clones, which must all be deleted, with tombstones.
    pub(super) fn purge(&mut self, id: VolumeId, now_unix_ms: u64) {
        for clone in self.clones(id).map(|clone| clone.id).collect::<Vec<_>>() {
            self.purge(clone, now_unix_ms);
        }
        let Some(record) = self.volumes.remove(&id) else { return };
        if let Some(own) = record.replication.as_ref().filter(|replication| !replication.is_read_only()) {
            self.set_departure(own, Some(super::catalog::Departure::Deleted));
        }
        self.drop_unused_catalogs();
        self.retire_luns(id, None);
        self.leave_group_rollback(id);
        self.detach_policies(id);
        let deleted_unix_ms = record.deleted_unix_ms().unwrap_or(now_unix_ms);
        if let Some(former) = self.former_labels_of(&record, deleted_unix_ms) {
            self.keep_labels(former);
        }
        let tombstone = Tombstone {
            name: record.name.clone(),
            deleted_unix_ms,
            awaiting: self.nodes.keys().cloned().collect(),
            origin: record.origin.clone(),
        };
        self.tombstones.insert(id, tombstone);
    }

    fn check_deletable(&self, name: &VolumeName, force: bool) -> Result<VolumeId, Rejection> {
        let id = self.check_unreserved(name, force)?;
        let clone = match self.predates(Rule::DeferredDeletion) {
            true => self.live_clone(id),
            false => self.descendant_in_use(id),
        };
        clone.map_or(Ok(id), |clone| {
            Err(Category::Conflict.because(message!("volume-has-clones", volume = name, clone = clone.name)))
        })
    }

    pub(super) fn check_unreserved(&self, name: &VolumeName, force: bool) -> Result<VolumeId, Rejection> {
        let record = self.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        let registration_count = record.reservations.registration_count;
        if registration_count > 0 && !force {
            return Err(Category::Conflict.because(message!(
                "volume-has-registrations",
                volume = name,
                registration_count
            )));
        }
        Ok(record.id)
    }
}
