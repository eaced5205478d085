//! Figures about a pool's space that the crates of the programs pass to each other. They are no part of the `gemel`
//! library's interface.

use std::collections::BTreeMap;

use gemel_base::units::VolumeId;

/// What a pool's free space does not tell the other node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnmirroredUsage {
    /// The space of its local volumes, except deleted ones.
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
