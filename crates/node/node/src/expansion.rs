//! The request to expand a pool.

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
