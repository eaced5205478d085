//! Units and identifiers, as distinct types so that they cannot be mixed up.

use serde::{Deserialize, Serialize};

/// Bytes in a block, the unit of the map, of checksums and of thin provisioning.
pub const BLOCK_SIZE: usize = 4096;

/// Identifies a volume within a cluster. Never reused after the volume is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VolumeId(pub u32);

/// Address of a 4 KiB block inside a volume: byte offset divided by [`BLOCK_SIZE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct BlockAddress(pub u64);

impl BlockAddress {
    /// The address `count` blocks further on.
    #[must_use]
    pub fn offset(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}

/// Orders the writes of a volume: compared by epoch first, then by sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Version {
    /// Epoch of the configuration under which the write was accepted.
    pub epoch: u32,
    /// Sequence number that the volume's primary assigned to the write.
    pub sequence: u64,
}

impl Version {
    pub const GREATEST: Self = Self { epoch: u32::MAX, sequence: u64::MAX };

    /// Whether a replica that has everything through `point` has this version. Sequence numbers increase across epochs.
    /// A version with an older epoch but a greater sequence number than `point` is therefore *not* covered, although it
    /// compares as less: it was assigned on a divergent branch of the history.
    pub fn is_covered_by(self, point: Self) -> bool {
        self.epoch <= point.epoch && self.sequence <= point.sequence
    }

    /// The point that covers everything before this version.
    #[must_use]
    pub fn before(self) -> Self {
        Self { epoch: self.epoch, sequence: self.sequence.saturating_sub(1) }
    }

    /// The newest point that both versions cover.
    #[must_use]
    pub fn common_with(self, other: Self) -> Self {
        Self { epoch: self.epoch.min(other.epoch), sequence: self.sequence.min(other.sequence) }
    }
}

/// The identity that a block's checksum is bound to: the volume, address and version of its original write. Copies made
/// by cleaning, cloning or copying keep the identity of the original.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockIdentity {
    /// Volume that the block was first written to.
    pub volume: VolumeId,
    /// Address that it was first written at.
    pub address: BlockAddress,
    /// Version that it was first written with.
    pub version: Version,
}
