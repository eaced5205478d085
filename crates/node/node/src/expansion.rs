//! Pool expansion and the fast tier: the control thread's request, and the data plane's plan and report.

use std::path::PathBuf;

/// A request to expand the pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpandRequest {
    /// The disks to add. If there are none, the pool takes the space of disks that have grown.
    pub paths: Vec<PathBuf>,
    /// Add the disks to the fast tier.
    pub is_fast: bool,
    /// Proceed even if the disks are not blank.
    pub force: bool,
    /// Only return the plan.
    pub is_dry_run: bool,
}

/// The effect of an expansion. Each pair is the value before and after.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpansionPlan {
    /// Number of disks in the capacity tier.
    pub disks: (u32, u32),
    /// Number of disks in the fast tier.
    pub fast_disks: (u32, u32),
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
    /// Its size.
    pub capacity_bytes: u64,
    /// Space in use.
    pub used_bytes: u64,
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
