//! Lists the changes since a version from the map, and controls how long holes (tombstones) are kept for that.
//!
//! A purged hole cannot be sent to a replica that was offline. A node with a peer therefore reports the version through
//! which that peer is in sync ([`crate::Store::keep_holes_after`]), and no newer hole is purged.

use std::cell::RefCell;
use std::collections::BTreeMap;

use gemel_base::units::{Version, VolumeId};

use crate::state::contents::Volumes;

/// Decides which holes checkpoints and compaction may purge from the map.
pub(crate) struct HoleRetention {
    /// Per volume, if it has been set: the version through which holes may be purged.
    pub(crate) floors: RefCell<BTreeMap<VolumeId, Version>>,
    /// The same for all other volumes.
    default_floor: Version,
}

impl HoleRetention {
    pub(crate) fn new(default_floor: Version) -> Self {
        Self { floors: RefCell::default(), default_floor }
    }

    /// Whether a hole of this version can be purged: replay from the newest durable checkpoint reaches no older version
    /// of these blocks, and every replica has the hole.
    pub(crate) fn may_forget(&self, volumes: &Volumes, volume: VolumeId, hole: Version) -> bool {
        let floor = || self.floors.borrow().get(&volume).copied().unwrap_or(self.default_floor);
        volumes.get(&volume).is_some_and(|state| state.is_passed(hole)) && hole.is_covered_by(floor())
    }
}
