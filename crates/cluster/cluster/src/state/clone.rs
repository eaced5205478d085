//! Clones in the control state: volumes that start from a snapshot of another volume, their origin.
//!
//! Invariants: an origin has a lower volume number than its clones and is not purged before them. A new clone has the
//! same nodes and in-sync set as its origin, because those nodes have the snapshot. A late command creates no clone if
//! the origin is in another epoch by then, because the snapshot may be gone.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::VolumeKind;
use super::volume::{NewVolume, VolumeRecord, Watermark};
use super::volume_table::VolumeTable;
use super::{ControlState, Outcome, Rejection};
use crate::name::VolumeName;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::MAX_ANCESTORS;
use gemel_volume::snapshot::SnapshotRecord;

/// The origin of a clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Origin {
    pub volume: VolumeId,
    /// The snapshot's epoch and sequence number, which identify it within the volume.
    pub snapshot: Watermark,
    pub snapshot_name: String,
}

impl Origin {
    /// The snapshot's version.
    pub fn version(&self) -> Version {
        self.snapshot
    }

    /// Whether the volume `clone` may have this origin among `volumes`.
    pub(super) fn is_valid_for(&self, clone: VolumeId, volumes: &VolumeTable) -> bool {
        let has_room = volumes.get(&self.volume).is_some_and(|of| depth(volumes, of) < MAX_ANCESTORS);
        has_room && self.volume < clone && SnapshotRecord::is_name(&self.snapshot_name)
    }
}

impl ControlState {
    /// Volumes that are clones of this one, by number, including deleted ones that are still kept.
    pub fn clones(&self, volume: VolumeId) -> impl Iterator<Item = &VolumeRecord> {
        let is_clone = move |record: &&VolumeRecord| {
            record.origin.as_ref().is_some_and(|origin| origin.volume == volume)
        };
        self.volumes_of(VolumeKind::Clone).filter(is_clone)
    }

    /// The snapshots of a volume that have clones, including deleted clones that some node has not purged yet.
    pub fn cloned_snapshots(&self, volume: VolumeId) -> Vec<Version> {
        let present = self.volumes_of(VolumeKind::Clone).filter_map(|record| record.origin.as_ref());
        let deleted = self.tombstones().filter_map(|(_, tombstone)| tombstone.origin.as_ref());
        present.chain(deleted).filter(|origin| origin.volume == volume).map(Origin::version).collect()
    }

    /// A clone that pins a snapshot: its name, and whether it is deleted and waiting to be purged.
    pub fn clone_of_snapshot(&self, volume: VolumeId, snapshot: Version) -> Option<(&VolumeName, bool)> {
        let is_of = |origin: &Option<Origin>| {
            origin.as_ref().is_some_and(|origin| (origin.volume, origin.version()) == (volume, snapshot))
        };
        let present = self
            .volumes_of(VolumeKind::Clone)
            .filter(|record| is_of(&record.origin))
            .map(|record| (&record.name, record.is_deleted()));
        let present = present.min_by_key(|(_, is_deleted)| *is_deleted);
        let deleted = || self.tombstones().find(|(_, tombstone)| is_of(&tombstone.origin));
        present.or_else(|| deleted().map(|(_, tombstone)| (&tombstone.name, true)))
    }

    /// The number of ancestors of a volume.
    pub fn ancestor_count(&self, record: &VolumeRecord) -> usize {
        depth(&self.volumes, record)
    }

    pub(super) fn clone_volume(
        &mut self,
        name: VolumeName,
        origin: Origin,
        expected_epoch: u32,
        created_unix_ms: u64,
    ) -> Result<Outcome, Rejection> {
        let of = self.volume_by_id(origin.volume).ok_or(Rejection::NoSuchVolumeId(origin.volume))?.clone();
        if of.is_deleted() && of.retained().is_none() {
            return Err(Rejection::NoSuchVolume(of.name));
        }
        of.check_epoch(expected_epoch)?;
        if !SnapshotRecord::is_name(&origin.snapshot_name) {
            return Err(Rejection::BadSnapshotName);
        }
        if depth(&self.volumes, &of) >= MAX_ANCESTORS {
            return Err(Rejection::LineageTooLong { volume: of.name, limit: MAX_ANCESTORS });
        }
        let outcome = self.create_volume(NewVolume {
            name,
            size_bytes: of.size_bytes,
            sector: of.sector,
            redundancy: of.redundancy,
            primary: of.primary.clone(),
            created_unix_ms,
        })?;
        if let Outcome::VolumeCreated { id } = outcome
            && let Ok(record) = self.volume_by_id_mut(id)
        {
            record.compress = record.compress.or(of.compress.filter(|is_on| *is_on));
            record.in_sync = of.in_sync;
            record.origin = Some(origin);
            self.list_clones_of_compressed();
        }
        Ok(outcome)
    }
}

/// The keyword of the clone invariant that is violated, if any.
pub(super) fn violated_invariant(volumes: &VolumeTable) -> Option<&'static str> {
    volumes.values().find_map(|record| {
        let origin = record.origin.as_ref()?;
        if origin.volume >= record.id || !volumes.contains_key(&origin.volume) {
            Some("missing-origin")
        } else if depth(volumes, record) > MAX_ANCESTORS {
            Some("clone-depth")
        } else if !SnapshotRecord::is_name(&origin.snapshot_name) {
            Some("origin-name")
        } else {
            None
        }
    })
}

/// The number of ancestors of a volume.
fn depth(volumes: &VolumeTable, record: &VolumeRecord) -> usize {
    let parent = |record: &VolumeRecord| {
        let origin = record.origin.as_ref()?;
        // Volume numbers decrease, so this terminates.
        volumes.get(&origin.volume).map(Arc::as_ref).filter(|parent| parent.id < record.id)
    };
    std::iter::successors(parent(record), |record| parent(record)).count()
}
