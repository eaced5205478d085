//! The messages of a replication stream.
//!
//! A connection carries the volumes for which the sending node is primary. For each volume it carries one *stream* at a
//! time. A stream belongs to one epoch, and every message names its stream, so a late message never counts for a newer
//! stream. The writes of a stream form a chain: each names the version of its predecessor, so the replica applies them
//! in order, once, and without gaps. A write keeps the version that the volume assigned, whose epoch may be older than
//! the stream's.

use bytes::Bytes;

use super::coverage::Coverage;
use super::hashes::Query;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::{BlockWrite, Changes, SnapshotEntry, StoreError};

/// Identifies a stream of one volume. Streams are ordered by epoch, then by a number that the epoch's only primary
/// assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// Epoch in which the primary serves the volume.
    pub epoch: u32,
    /// Number of the stream within the epoch.
    pub number: u64,
}

impl StreamId {
    /// Older than every stream. A [`ToReplica::Begin`] with it is a probe: it changes nothing, and its [`FromReplica::Fenced`] tells
    /// that the replica has handled the volume's earlier messages.
    pub const PROBE: Self = Self { epoch: 0, number: 0 };
}

/// A message from a volume's primary to its replica.
#[derive(Clone, Debug)]
pub enum ToReplica {
    /// The first message of a stream. It ends all older streams of the volume.
    Begin { volume: VolumeId, stream: StreamId },
    /// The chain starts after a gap, which a resync will fill. From here on the replica is incomplete: it lacks data
    /// older than its latest version.
    Join { volume: VolumeId, stream: StreamId },
    /// The snapshots that the replica must have in a range of versions, whether they are older or newer than its data.
    /// Sent after `Join` and before the first write.
    Snapshots {
        volume: VolumeId,
        stream: StreamId,
        /// Start of the range (exclusive): the newest snapshot in an earlier part of the list. `None` is unbounded.
        after: Option<Version>,
        /// End of the range (inclusive). `None` is unbounded.
        through: Option<Version>,
        /// The snapshots, ascending.
        list: Vec<SnapshotEntry>,
    },
    /// One append of the primary.
    Write {
        /// Volume that is written.
        volume: VolumeId,
        stream: StreamId,
        /// Version of all its blocks.
        version: Version,
        /// Version of the previous write in the chain. In the first write, the replica's own latest version.
        previous: Version,
        /// The changes. Their checksums are those that the primary computed over the host's data.
        writes: Vec<BlockWrite>,
    },
    /// Resync data: the content of blocks as of the chain's latest write. It overwrites whatever the replica has.
    Copy {
        /// Volume that is copied.
        volume: VolumeId,
        stream: StreamId,
        /// Number of the copy in the stream.
        number: u64,
        /// Version of the chain's latest write, which is of the stream's epoch.
        version: Version,
        writes: Vec<BlockWrite>,
    },
    /// Resync data: the content of blocks in a snapshot. It overwrites whatever the replica has in that view.
    History {
        /// Volume that is copied.
        volume: VolumeId,
        stream: StreamId,
        /// Number of the copy in the stream.
        number: u64,
        /// Version of the snapshot.
        version: Version,
        writes: Vec<BlockWrite>,
    },
    /// Asks for the replica's changes that a version does not cover.
    Report {
        volume: VolumeId,
        stream: StreamId,
        /// Changes that this version covers are left out.
        since: Version,
        /// The snapshot to report on; `None` for the current view.
        at: Option<Version>,
        /// First block.
        from: BlockAddress,
    },
    /// The resync cursor. Every block before it matches the primary, and all copies of those blocks are acknowledged.
    Passed {
        /// Volume that is copied.
        volume: VolumeId,
        stream: StreamId,
        /// The first block that is not known to match.
        cursor: BlockAddress,
    },
    /// The end of a resync: every block matches the primary.
    Finish {
        /// Volume that was copied.
        volume: VolumeId,
        stream: StreamId,
    },
    /// Both nodes permanently have everything through this version.
    Settled { volume: VolumeId, stream: StreamId, version: Version },
    /// Requests a block that the primary cannot read.
    Fetch {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        /// Request number, echoed in the reply.
        number: u64,
        address: BlockAddress,
    },
    /// Requests a snapshot's block that the primary cannot read.
    FetchAt {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        /// Request number, echoed in the reply.
        number: u64,
        /// Version of the snapshot.
        at: Version,
        address: BlockAddress,
    },
    /// Repairs a block that the replica reported as damaged. It is appended as a copy.
    Repair {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        /// Version of the latest write of the chain.
        version: Version,
        writes: Vec<BlockWrite>,
    },
    /// Repairs a snapshot's block that the replica reported as damaged.
    RepairAt {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        /// Version of the snapshot.
        at: Version,
        writes: Vec<BlockWrite>,
    },
    /// A request of a verification.
    Hash(HashRequest),
}

/// Asks the replica for hashes. They arrive as the block of a [`FromReplica::Fetched`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashRequest {
    pub(super) volume: VolumeId,
    pub(super) stream: StreamId,
    pub(super) number: u64,
    pub(super) query: Query,
}

impl ToReplica {
    /// The volume and stream of the message.
    pub fn belongs_to(&self) -> (VolumeId, StreamId) {
        match self {
            Self::Begin { volume, stream }
            | Self::Join { volume, stream }
            | Self::Snapshots { volume, stream, .. }
            | Self::History { volume, stream, .. }
            | Self::Write { volume, stream, .. }
            | Self::Copy { volume, stream, .. }
            | Self::Report { volume, stream, .. }
            | Self::Passed { volume, stream, .. }
            | Self::Finish { volume, stream }
            | Self::Fetch { volume, stream, .. }
            | Self::FetchAt { volume, stream, .. }
            | Self::Repair { volume, stream, .. }
            | Self::RepairAt { volume, stream, .. }
            | Self::Hash(HashRequest { volume, stream, .. })
            | Self::Settled { volume, stream, .. } => (*volume, *stream),
        }
    }

    /// The volume whose blocks the message shares. The message must keep its order among that volume's messages too.
    pub fn shares_from(&self) -> Option<VolumeId> {
        match self.newest_writes() {
            [BlockWrite::Shared { blocks, .. }] => Some(blocks.source),
            _ => None,
        }
    }

    /// Approximate size of the message, in bytes ([`size_of_writes`]).
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::History { writes, .. } | Self::RepairAt { writes, .. } => size_of_writes(writes),
            _ => size_of_writes(self.newest_writes()),
        }
    }

    /// The writes that the message makes to the volume's current view.
    pub(super) fn newest_writes(&self) -> &[BlockWrite] {
        match self {
            Self::Write { writes, .. } | Self::Copy { writes, .. } | Self::Repair { writes, .. } => writes,
            _ => &[],
        }
    }
}

/// A message from the replica to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromReplica {
    /// The replica has durably promised the epoch, and the writes of older streams have finished. The chain may resume.
    Ready {
        /// Volume of the `Begin`.
        volume: VolumeId,
        stream: StreamId,
        /// The replica's latest durable version, after which the chain resumes.
        durable: Version,
        coverage: Coverage,
    },
    /// This write of the chain, and every one before it, is on stable media.
    Durable {
        /// Volume of the writes.
        volume: VolumeId,
        stream: StreamId,
        /// Version of the latest of them.
        version: Version,
    },
    /// A copy is on stable media.
    Copied {
        /// Volume of the copy.
        volume: VolumeId,
        stream: StreamId,
        number: u64,
    },
    /// The replica's snapshot list matches the source's. This is the reply to the last part of the list.
    Reconciled {
        volume: VolumeId,
        stream: StreamId,
        /// The replica's coverage, which includes the content of the snapshots that it covers.
        coverage: Coverage,
    },
    /// The reply to `Report`: the replica's changes that the given version does not cover.
    Reported {
        volume: VolumeId,
        stream: StreamId,
        /// First block of the request.
        from: BlockAddress,
        /// The changes, and the address at which to continue.
        changes: Changes,
    },
    /// The replica has recorded the end of the resync, and has everything up to its latest version.
    Whole {
        /// Volume that was copied.
        volume: VolumeId,
        stream: StreamId,
    },
    /// The replica rejects the stream's epoch because it has promised a newer one.
    Fenced {
        /// Volume of the rejected message.
        volume: VolumeId,
        /// The stream that has ended.
        stream: StreamId,
        /// The newer epoch.
        promised: u32,
    },
    /// The replica cannot continue: its store failed, or the chain does not match its data.
    Failed {
        /// Volume that is affected.
        volume: VolumeId,
        /// The stream that ends here.
        stream: StreamId,
        reason: ReplicaFailure,
    },
    /// The reply to `Fetch` or `FetchAt`.
    Fetched {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        /// Number of the request.
        number: u64,
        /// The block's 4096 bytes, verified; `None` if the replica cannot read it either.
        block: Option<Bytes>,
    },
    /// The replica cannot read a block.
    Damaged {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        address: BlockAddress,
    },
    /// The replica cannot read a snapshot's block.
    DamagedAt {
        /// Volume of the block.
        volume: VolumeId,
        stream: StreamId,
        /// Version of the snapshot.
        at: Version,
        address: BlockAddress,
    },
}

impl FromReplica {
    /// The volume and stream of the message.
    pub fn belongs_to(&self) -> (VolumeId, StreamId) {
        match self {
            Self::Ready { volume, stream, .. }
            | Self::Durable { volume, stream, .. }
            | Self::Copied { volume, stream, .. }
            | Self::Reconciled { volume, stream, .. }
            | Self::Reported { volume, stream, .. }
            | Self::Whole { volume, stream }
            | Self::Fenced { volume, stream, .. }
            | Self::Fetched { volume, stream, .. }
            | Self::Damaged { volume, stream, .. }
            | Self::DamagedAt { volume, stream, .. }
            | Self::Failed { volume, stream, .. } => (*volume, *stream),
        }
    }
}

/// The reason why a stream failed. The replica must be resynced before it counts as in sync again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ReplicaFailure {
    /// The replica's store rejected a write.
    Store(#[from] StoreError),
    /// A write does not follow the replica's latest version: one of the nodes has lost something.
    Gap {
        /// The version that the write follows.
        expected: Version,
        /// The replica's latest version.
        found: Version,
    },
    /// The promise or the resync progress could not be made durable, or the replica's store must be prepared first.
    Records,
    /// A message that the protocol does not allow at this point.
    Protocol,
}

impl ToMessage for ReplicaFailure {
    fn to_message(&self) -> Message {
        match self {
            Self::Store(error) => message!("replica-store-failed", error),
            Self::Gap { expected, found } => message!(
                "replica-write-gap",
                expected = format!("{}/{}", expected.epoch, expected.sequence),
                found = format!("{}/{}", found.epoch, found.sequence),
            ),
            Self::Records => message!("replica-store-not-ready"),
            Self::Protocol => message!("mirror-protocol-violated"),
        }
    }
}

/// Approximate size of an append in memory and on the wire, in bytes.
pub fn size_of_writes(writes: &[BlockWrite]) -> u64 {
    let size = |write: &BlockWrite| match write {
        BlockWrite::Data(extent) => {
            extent.data().len() as u64 + extent.checksums().len() as u64 * PER_CHANGE_BYTES
        }
        BlockWrite::Snapshot { record } => record.len() as u64 + PER_CHANGE_BYTES,
        // The size of the log record for shared blocks.
        BlockWrite::Shared { blocks, .. } => blocks.count * 8 + PER_CHANGE_BYTES,
        BlockWrite::Hole { .. } | BlockWrite::Unreadable { .. } | BlockWrite::SnapshotDropped { .. } => {
            PER_CHANGE_BYTES
        }
    };
    PER_CHANGE_BYTES + writes.iter().map(size).sum::<u64>()
}

const PER_CHANGE_BYTES: u64 = 64;
