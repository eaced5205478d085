//! The released `StoreOptions`, and their two switches, which today are one format version.

use std::cell::Cell;
use std::time::Duration;

use gemel_array::superblock::{EXPANSION_FORMAT, LARGE_FORMAT, MIN_FORMAT, SHARING_FORMAT};

use super::IdleThreshold;
use super::map::lsm::TreeOptions;
use crate::array::Array;
use crate::base::units::Version;

/// The settings of a store: those of [`gemel_store::StoreOptions`], and whether it may write packed maps and narrow stripes.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    pub max_in_flight: usize,
    pub seal_delay: Duration,
    pub checkpoint_log_bytes: u64,
    pub discard: bool,
    pub defragment: Option<IdleThreshold>,
    pub forget_holes_through: Version,
    pub packs_map: bool,
    pub map_memory_bytes: u64,
    pub tree: TreeOptions,
    pub has_hard_disks: bool,
    pub has_narrow_stripes: bool,
}

impl StoreOptions {
    #[must_use]
    pub fn with_map_memory(self, bytes: u64) -> Self {
        Self { map_memory_bytes: bytes, tree: TreeOptions::within(bytes), ..self }
    }

    #[must_use]
    pub fn most_bytes(&self, blocks: u64) -> u64 {
        self.clone().current().most_bytes(blocks)
    }

    pub(crate) fn current(self) -> gemel_store::StoreOptions {
        gemel_store::StoreOptions {
            max_in_flight: self.max_in_flight,
            seal_delay: self.seal_delay,
            checkpoint_log_bytes: self.checkpoint_log_bytes,
            discard: self.discard,
            defragment: self.defragment,
            forget_holes_through: self.forget_holes_through,
            map_memory_bytes: self.map_memory_bytes,
            tree: self.tree,
            has_hard_disks: self.has_hard_disks,
        }
    }

    pub(crate) fn released(current: gemel_store::StoreOptions) -> Self {
        Self {
            max_in_flight: current.max_in_flight,
            seal_delay: current.seal_delay,
            checkpoint_log_bytes: current.checkpoint_log_bytes,
            discard: current.discard,
            defragment: current.defragment,
            forget_holes_through: current.forget_holes_through,
            map_memory_bytes: current.map_memory_bytes,
            tree: current.tree,
            has_hard_disks: current.has_hard_disks,
            packs_map: true,
            has_narrow_stripes: true,
        }
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self::released(gemel_store::StoreOptions::default())
    }
}

/// Limits an array to the newest released format that has nothing which is switched off.
pub(super) struct FormatSwitches {
    pub(super) array: Array,
    packs_map: Cell<bool>,
    has_narrow_stripes: Cell<bool>,
    /// Only a store that was opened with narrow stripes may use the formats after theirs.
    narrow_format: u32,
}

impl FormatSwitches {
    pub(super) fn new(array: Array, options: &StoreOptions) -> Self {
        let switches = Self {
            array,
            packs_map: options.packs_map.into(),
            has_narrow_stripes: options.has_narrow_stripes.into(),
            narrow_format: if options.has_narrow_stripes { LARGE_FORMAT } else { EXPANSION_FORMAT },
        };
        switches.apply();
        switches
    }

    pub(super) fn allow_packing(&self, is_allowed: bool) {
        self.packs_map.set(is_allowed);
        self.apply();
    }

    pub(super) fn allow_narrow_stripes(&self, is_allowed: bool) {
        self.has_narrow_stripes.set(is_allowed);
        self.apply();
    }

    fn apply(&self) {
        self.array.0.allow_format(match (self.packs_map.get(), self.has_narrow_stripes.get()) {
            (false, _) => MIN_FORMAT,
            (true, false) => SHARING_FORMAT,
            (true, true) => self.narrow_format,
        });
    }
}
