//! The settings with which a store is opened.

use std::time::Duration;

use gemel_array::Geometry;
use gemel_base::units::Version;
use gemel_map::lsm::TreeOptions;
use gemel_store_api::pool::DEFAULT_MAP_MEMORY_BYTES;

/// The tunable settings of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Maximum foreground batches in flight.
    pub max_in_flight: usize,
    /// After this long without writes, an empty batch is written to prove that the last one was acknowledged.
    pub seal_delay: Duration,
    /// Log bytes after which a checkpoint is written, to bound recovery.
    pub checkpoint_log_bytes: u64,
    /// Whether to discard freed segments.
    pub discard: bool,
    /// When hosts count as idle enough for defragmentation; `None` disables it.
    pub defragment: Option<IdleThreshold>,
    /// The version through which holes may be purged, for volumes without a call to [`crate::Store::keep_holes_after`].
    /// Use the greatest version if no peer resyncs from this store, and the least if one may.
    pub forget_holes_through: Version,
    /// The configured memory for the map. See [`gemel_space::PoolShape::map_memory_bytes`].
    pub map_memory_bytes: u64,
    /// The settings of the map. Its memtables and tables are scaled down in a small pool.
    pub tree: TreeOptions,
    /// Whether the capacity tier's disks have to seek. The store then reads ahead, writes tall stripes, and does its
    /// background work in large pieces.
    pub has_hard_disks: bool,
    /// Only tests change it, to get the logs that earlier releases have left.
    pub stripes: Stripes,
    /// For tests: until the pool has keyed checksums, its checkpoints have pages, as if it had no space for tables.
    pub keeps_pages: bool,
}

/// The stripes that the log writes. Each kind includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stripes {
    Full,
    Narrow,
    /// Shared rows and staged batches.
    Shared,
}

impl StoreOptions {
    /// Sets the memory for the map's memtables and caches.
    #[must_use]
    pub fn with_map_memory(self, bytes: u64) -> Self {
        Self { map_memory_bytes: bytes, tree: TreeOptions::within(bytes), ..self }
    }

    /// The maximum memory for the map when volumes have `blocks` blocks, plus four segments: one being cleaned, the
    /// live blocks of two rounds of cleaning, and one being scrubbed or rebuilt.
    pub fn most_bytes(&self, blocks: u64) -> u64 {
        self.tree.max_bytes(blocks) + 4 * Geometry::MAX_SEGMENT_BYTES
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            max_in_flight: 4,
            seal_delay: Duration::from_millis(10),
            checkpoint_log_bytes: 1 << 30,
            discard: false,
            defragment: None,
            forget_holes_through: Version::GREATEST,
            map_memory_bytes: DEFAULT_MAP_MEMORY_BYTES,
            tree: TreeOptions::within(DEFAULT_MAP_MEMORY_BYTES),
            has_hard_disks: false,
            stripes: Stripes::Shared,
            keeps_pages: false,
        }
    }
}

/// The thresholds at which hosts count as idle.
#[derive(Clone, Copy, Debug)]
pub struct IdleThreshold {
    /// The sampling interval.
    pub look: Duration,
    /// The number of consecutive idle samples required.
    pub looks: u32,
    /// Maximum blocks written in an interval that counts as idle.
    pub most_blocks: u64,
}

impl Default for IdleThreshold {
    /// Ten seconds with at most 4 MiB written in each.
    fn default() -> Self {
        Self { look: Duration::from_secs(1), looks: 10, most_blocks: 1024 }
    }
}
