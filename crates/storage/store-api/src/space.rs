//! Limits on the space that volumes use: quotas, reservations, and the free space of both pools.

/// A volume's quota and reservation. Zero means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceRule {
    /// Maximum space, including snapshots and excluding parity.
    pub quota_bytes: u64,
    /// Space reserved for the volume.
    pub reserved_bytes: u64,
}

/// The capacity and free space of a pool or quota, excluding parity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    /// Total, in bytes.
    pub capacity_bytes: u64,
    pub free_bytes: u64,
}

/// All limits on the space of one volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceLimits {
    pub pool: Headroom,
    /// The other node's pool, if the volume is on both nodes.
    pub peer: Option<Headroom>,
    /// The volume's quota.
    pub quota: Option<Headroom>,
}

impl Headroom {
    /// The margin that a node leaves free in the other node's pool, because that pool's usage is reported with a delay.
    pub fn margin_bytes(self) -> u64 {
        (self.capacity_bytes / 64).min(MAX_MARGIN_BYTES)
    }

    /// Whether free space is so low that host writes are rejected, or soon will be.
    pub fn is_nearly_full(self) -> bool {
        self.free_bytes <= nearly_full_bytes(self)
    }
}

impl SpaceLimits {
    /// All limits that apply.
    pub fn all(&self) -> impl Iterator<Item = Headroom> + use<> {
        [Some(self.pool), self.peer, self.quota].into_iter().flatten()
    }
}

/// The most free space that counts as nearly full.
pub fn nearly_full_bytes(room: Headroom) -> u64 {
    room.margin_bytes() / 2 * 3
}

/// More than both nodes can write while a space report is in transit.
const MAX_MARGIN_BYTES: u64 = 1 << 30;
