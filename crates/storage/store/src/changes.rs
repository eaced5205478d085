//! Lists the changes since a version from the map, and controls how long holes (tombstones) are kept for that.
//!
//! A purged hole cannot be sent to a replica that was offline. A node with a peer therefore reports the version through
//! which that peer is in sync ([`Store::keep_holes_after`]), and no newer hole is purged.

use std::cell::RefCell;
use std::collections::BTreeMap;

use gemel_base::units::{BlockAddress, Version, VolumeId};

use super::Store;
use super::contents::Volumes;
use super::map::Map;
use gemel_store_api::{ChangeLog, ChangedRun, Changes, StoreError};

/// Decides which holes checkpoints and compaction may purge from the map.
pub(super) struct HoleRetention {
    /// Per volume, if it has been set: the version through which holes may be purged.
    floors: RefCell<BTreeMap<VolumeId, Version>>,
    /// The same for all other volumes.
    default_floor: Version,
}

impl ChangeLog for Store {
    async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.changes(volume, since, None, from, limit).await
    }

    async fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError> {
        if self.is_offline() {
            return Err(StoreError::Offline);
        }
        let history = {
            let contents = self.shared().contents.borrow();
            contents.view(volume, None)?;
            contents.map.history_since(volume, since, from, count)
        };
        history.await
    }
}

impl Store {
    /// Keeps the volume's holes that `through` does not cover, until the next call. `through` is the version that every
    /// replica of the volume has. The setting does not survive a restart; see
    /// [`super::StoreOptions::forget_holes_through`].
    pub fn keep_holes_after(&self, volume: VolumeId, through: Version) {
        self.shared().holes.floors.borrow_mut().insert(volume, through);
    }
}

impl HoleRetention {
    pub(super) fn new(default_floor: Version) -> Self {
        Self { floors: RefCell::default(), default_floor }
    }

    /// Whether a hole of this version can be purged: replay from the newest durable checkpoint reaches no older version
    /// of these blocks, and every replica has the hole.
    pub(super) fn may_forget(&self, volumes: &Volumes, volume: VolumeId, hole: Version) -> bool {
        let floor = || self.floors.borrow().get(&volume).copied().unwrap_or(self.default_floor);
        volumes.get(&volume).is_some_and(|state| state.is_passed(hole)) && hole.is_covered_by(floor())
    }
}
