//! Pool settings and states that configuration and management can use without depending on the store.

/// The share of disk time that a rebuild may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum RebuildPriority {
    /// One fifth.
    Low,
    /// Two thirds: restores redundancy quickly and still serves hosts adequately.
    #[default]
    Normal,
    /// No limit.
    High,
}

/// Where a volume's data is kept in a pool with a fast tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum TierPolicy {
    /// New and often read data is on the fast tier, and the rest on the capacity tier.
    #[default]
    Auto,
    /// On the fast tier, as far as it fits.
    Fast,
    /// On the capacity tier.
    Capacity,
}

/// Damage to the on-disk map that parity cannot repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapDamage {
    /// The scrub has found damage.
    Found,
    /// The damage blocks merges, so the map can no longer be compacted.
    StopsMerges,
}

/// Default memory limit of the map.
pub const DEFAULT_MAP_MEMORY_BYTES: u64 = 512 << 20;
