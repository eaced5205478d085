//! Pool settings and states that configuration and management can use without depending on the store.

use std::time::Duration;

use gemel_base::runtime::Instant;
use gemel_base::units::BLOCK_SIZE;

/// The share of disk time that a rebuild may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TierPolicy {
    /// New and often read data is on the fast tier, and the rest on the capacity tier.
    #[default]
    Auto,
    /// On the fast tier, as far as it fits.
    Fast,
    /// On the capacity tier.
    Capacity,
}

impl TierPolicy {
    /// Its name in the API and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Fast => "fast",
            Self::Capacity => "capacity",
        }
    }
}

/// Damage to the on-disk map that parity cannot repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapDamage {
    /// The scrub has found damage.
    Found,
    /// The damage blocks merges, so the map can no longer be compacted.
    StopsMerges,
}

/// The effect of an expansion. Each pair is the value before and after.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpansionPlan {
    /// Number of disks in the capacity tier.
    pub disks: (u32, u32),
    /// Number of disks in the fast tier.
    pub fast_disks: (u32, u32),
    /// Number of parity columns in the tier that is expanded.
    pub parity: (u32, u32),
    /// Capacity available to volumes. All of the new capacity is available at once.
    pub capacity_bytes: (u64, u64),
    /// Size of the fast tier.
    pub fast_bytes: (u64, u64),
    /// Existing data that is rewritten across all disks in the background, at the rebuild priority.
    pub restripe_bytes: u64,
    /// Space on the disks beyond the size of the smallest one.
    pub unused_bytes: u64,
}

/// The state of a pool's fast tier, which adds no capacity for volumes. Counts are totals since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FastTierReport {
    pub capacity_bytes: u64,
    /// Space in use.
    pub used_bytes: u64,
    /// The data of the volumes that are pinned to it, on either tier.
    pub pinned_bytes: u64,
    /// False while it lacks redundancy. Writes then go to the capacity tier, and its data is moved there.
    pub is_writable: bool,
    /// Bytes read from the fast tier.
    pub fast_read_bytes: u64,
    /// Bytes read from the capacity tier.
    pub capacity_read_bytes: u64,
    /// Bytes moved to the fast tier.
    pub promoted_bytes: u64,
    /// Bytes moved to the capacity tier.
    pub demoted_bytes: u64,
}

/// Progress of a disk rebuild or a restripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebuildReport {
    /// Bytes to write in this run.
    pub total_bytes: u64,
    /// Bytes written so far.
    pub done_bytes: u64,
    /// The rebuild rate.
    pub bytes_per_second: u64,
    /// Estimated time remaining. `None` until there is an estimate.
    pub remaining: Option<Duration>,
}

impl RebuildReport {
    /// The same while the work is paused, or waits for a disk.
    pub fn paused(self) -> Self {
        Self { bytes_per_second: 0, remaining: None, ..self }
    }

    /// The progress of work that began at `since` with `total` blocks, and has `left` of them to do.
    pub fn of((since, total): (Instant, u64), left: u64, now: Instant) -> Self {
        let left = left.min(total);
        let (done, elapsed) = (total - left, now.since(since).as_secs_f64().max(0.001));
        Self {
            total_bytes: total * BLOCK_SIZE as u64,
            done_bytes: done * BLOCK_SIZE as u64,
            bytes_per_second: ((done * BLOCK_SIZE as u64) as f64 / elapsed) as u64,
            remaining: (done > 0).then(|| Duration::from_secs_f64(elapsed * left as f64 / done as f64)),
        }
    }
}

/// Default memory limit of the map.
pub const DEFAULT_MAP_MEMORY_BYTES: u64 = 512 << 20;
