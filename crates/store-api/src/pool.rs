//! Settings and states of a pool that configuration and management name, without depending on the store.

/// How much of the disks' time rebuilding takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum RebuildPriority {
    /// A fifth.
    Low,
    /// Two thirds: redundancy first, and hosts are served well enough.
    #[default]
    Normal,
    /// All.
    High,
}

/// What is wrong with a map on disk that parity can't mend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapDamage {
    /// The scrub has found something.
    Found,
    /// Merges can't go on over it, so the map can't be kept in order any more.
    StopsMerges,
}

/// Memory for the map where nothing else is said.
pub const DEFAULT_MAP_MEMORY_BYTES: u64 = 512 << 20;
