//! Bounds on the space that volumes take: quotas, reservations, and the free space of both pools.

/// What is said of a volume's space; zero stands for no rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceRule {
    /// Most that it takes, with its snapshots, before parity.
    pub quota_bytes: u64,
    /// Space that is kept for it.
    pub reserved_bytes: u64,
}

/// Something that bounds what volumes take: how much it allows, and how much of that is left; before parity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// In all, in bytes.
    pub capacity_bytes: u64,
    /// What is left, in bytes.
    pub free_bytes: u64,
}

/// All that bounds what one volume takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rooms {
    /// The pool.
    pub pool: Room,
    /// The pool of the other node, where the volume is on both.
    pub peer: Option<Room>,
    /// Its quota.
    pub quota: Option<Room>,
}

impl Room {
    /// What a node leaves free in the pool of the other one: what is taken there is heard of a moment later.
    #[must_use]
    pub fn margin_bytes(self) -> u64 {
        (self.capacity_bytes / 64).min(MOST_MARGIN_BYTES)
    }

    /// Whether so little is left that hosts are refused for it, or soon will be.
    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        self.free_bytes <= self.margin_bytes() / 2 * 3
    }
}

impl Rooms {
    /// Each of them.
    pub fn all(&self) -> impl Iterator<Item = Room> + use<> {
        [Some(self.pool), self.peer, self.quota].into_iter().flatten()
    }
}

/// More than both nodes write in the time that a report takes.
const MOST_MARGIN_BYTES: u64 = 1 << 30;
