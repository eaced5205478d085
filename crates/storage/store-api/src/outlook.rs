//! Figures about a pool's space that the crates of the programs pass to each other.

use std::collections::BTreeMap;

use gemel_base::units::VolumeId;

/// What a pool's free space does not tell the other node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnmirroredUsage {
    /// The space that its local volumes use or reserve, except deleted ones.
    pub local_bytes: u64,
    /// The space that purging deleted volumes would free.
    pub deleted_bytes: u64,
}

/// What a pool could free, and what it needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceOutlook {
    /// The space of each deleted volume that has any.
    pub deleted_bytes: BTreeMap<VolumeId, u64>,
    /// What waiting writes lack in this pool.
    pub lacking_bytes: u64,
    /// What they lack in the other node's pool, so that only purging mirrored volumes helps.
    pub lacking_mirrored_bytes: u64,
    /// The space of the mirrored volumes, except deleted ones.
    pub mirrored_bytes: u64,
    /// What the other node's pool can hold of them, as it last reported.
    pub peer_capacity_bytes: Option<u64>,
}

/// The state of the read cache. Counts are totals since the pool was opened, and leave out unwritten blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// The memory that it may take; zero if it is off.
    pub capacity_bytes: u64,
    /// The memory that it takes.
    pub used_bytes: u64,
    /// Data that hosts have read from it.
    pub hit_bytes: u64,
    /// Data that hosts have read from the disks instead.
    pub missed_bytes: u64,
}

/// Whether a volume's cold blocks are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// None ever were.
    #[default]
    Never,
    /// They are.
    On,
    /// They were. Some may still be, here or on the other node, so copies of them are compressed too.
    Formerly,
}

/// Where long work puts the blocks that it copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyTarget {
    /// In every pool that has the volume.
    Volume,
    /// Only in the other node's pool.
    Peer,
}

/// What compression has achieved in a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionUsage {
    /// The space that it has freed.
    pub saved_bytes: u64,
    /// An estimate of the data that has yet to be examined.
    pub pending_bytes: u64,
    /// Whether a sweep is running or has been requested.
    pub is_sweeping: bool,
}

/// The free space without which a retention window is closed, for a volume whose data takes `stored_bytes`.
pub fn room_for_window(stored_bytes: u64) -> u64 {
    (stored_bytes / 16).min(4 << 30)
}
