//! The interface between volumes and a store of versioned blocks. Both the local store and the mirrored store implement
//! it, so volumes depend only on this crate.
//!
//! Guarantees: an append completes when it and all earlier appends are on stable media. It is then *settled*. A read
//! returns the newest settled version of each block, never the data of an incomplete append. Appends are applied in
//! version order, regardless of the order in which they complete.
//!
//! A snapshot is a log record in the volume's history and has its own version, like a write. The *view at* a version
//! shows, for each block, the newest entry that is not newer than that version. The view at a snapshot does not change
//! until the snapshot is dropped ([`SnapshotStore`]).
//!
//! A *rollback* is a snapshot R whose record names an older snapshot T ([`rollback_record`]). While both exist,
//! [`BlockStore::read`] and [`BlockStore::allocation`] return the view at T for every block whose newest entry is newer
//! than T and not newer than R. Entries, older views and change lists are not affected. The caller rewrites those blocks with
//! ordinary writes and then drops R.
//!
//! A snapshot that is taken during a rollback records T and R ([`overlay_record`]), and its view follows the same rule for
//! as long as it exists. The caller keeps T until then. The change list of such a view is not affected either, except
//! that it counts every entry up to R as mapped. If that record is the metadata of a rollback record, the snapshot is a *renewed
//! marker*: it stands for R, which can be dropped.

mod extent;
pub mod outlook;
pub mod pool;
pub mod source;
pub mod space;
mod traits;

use std::any::Any;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;

pub use extent::{Checksums, Extent};
pub use traits::{BlockStore, ChangeLog, LocalStore, Restore, SnapshotStore};

use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_message::{Message, ToMessage, message};

gemel_message::catalog!("store-api");

/// A snapshot of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotEntry {
    /// The version under which it was taken. Identifies the snapshot within its volume.
    pub version: Version,
    /// The metadata that was stored with it.
    pub record: Bytes,
}

/// The record of a rollback to the snapshot `to`, followed by the metadata `about`.
pub fn rollback_record(to: Version, about: &[u8]) -> Vec<u8> {
    [&[ROLLBACK][..], &version_bytes(to), about].concat()
}

/// The target snapshot and the metadata of a rollback record. `None` for any other record.
pub fn rollback_of(record: &[u8]) -> Option<(Version, &[u8])> {
    split_version(record.strip_prefix(&[ROLLBACK])?)
}

/// First byte of the record of a rollback.
const ROLLBACK: u8 = 2;

/// The record of a snapshot that is taken during the rollback to `to` with the marker `mark`.
pub fn overlay_record(to: Version, mark: Version, about: &[u8]) -> Vec<u8> {
    [&[OVERLAY][..], &version_bytes(to), &version_bytes(mark), about].concat()
}

/// The rollback's target and marker, and the metadata, of an [`overlay_record`] or a renewed marker. `None` for any other record.
pub fn overlay_of(record: &[u8]) -> Option<(Version, Version, &[u8])> {
    let record = rollback_of(record).map_or(record, |(_, about)| about);
    let (to, rest) = split_version(record.strip_prefix(&[OVERLAY])?)?;
    let (mark, about) = split_version(rest)?;
    Some((to, mark, about))
}

/// First byte of the record of a snapshot that was taken during a rollback.
const OVERLAY: u8 = 5;

fn version_bytes(version: Version) -> Vec<u8> {
    [&version.epoch.to_le_bytes()[..], &version.sequence.to_le_bytes()].concat()
}

fn split_version(bytes: &[u8]) -> Option<(Version, &[u8])> {
    let (epoch, rest) = bytes.split_first_chunk()?;
    let (sequence, rest) = rest.split_first_chunk()?;
    Some((Version { epoch: u32::from_le_bytes(*epoch), sequence: u64::from_le_bytes(*sequence) }, rest))
}

/// The record of a snapshot that is *set aside*: it no longer belongs to its volume, but this store still keeps it. It
/// cannot be cloned, used for a rollback or sent to a replica.
pub fn set_aside_record(about: &[u8]) -> Vec<u8> {
    [&[SET_ASIDE], about].concat()
}

/// The metadata of a snapshot that is set aside. `None` for any other record.
pub fn set_aside_of(record: &[u8]) -> Option<&[u8]> {
    record.strip_prefix(&[SET_ASIDE])
}

/// First byte of the record of a snapshot that is set aside.
const SET_ASIDE: u8 = 4;

/// The record of a *recovery point*: an automatic snapshot, taken about once a second and dropped when it expires. The
/// record holds only timestamps.
pub fn recovery_point_record(times: RecoveryPointTimes) -> Vec<u8> {
    let mut record = vec![RECOVERY_POINT];
    record.extend(times.taken_unix_ms.to_le_bytes());
    record.extend(times.kept_since_unix_ms.to_le_bytes());
    record
}

/// The timestamps in a recovery point's record. `None` for any other record.
pub fn recovery_point_of(record: &[u8]) -> Option<RecoveryPointTimes> {
    let (head, rest) = record.split_first_chunk::<9>()?;
    let [RECOVERY_POINT, taken @ ..] = *head else { return None };
    let (kept_since, _) =
        rest.split_first_chunk().filter(|(_, order)| matches!(order.len(), 0 | POINT_ORDER_BYTES))?;
    let kept_since = u64::from_le_bytes(*kept_since);
    Some(RecoveryPointTimes { taken_unix_ms: u64::from_le_bytes(taken), kept_since_unix_ms: kept_since })
}

/// The timestamps of a recovery point, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryPointTimes {
    /// When it was taken.
    pub taken_unix_ms: u64,
    /// The start of the retention window when this point was taken. Older points may exist as origins of clones, but
    /// they say nothing about the time after them. Later than [`Self::taken_unix_ms`] in a point that begins a gap.
    pub kept_since_unix_ms: u64,
}

impl RecoveryPointTimes {
    /// Whether the time from this recovery point to the next one is not recoverable.
    pub fn begins_gap(&self) -> bool {
        self.kept_since_unix_ms > self.taken_unix_ms
    }
}

/// The start of the retention window in Unix milliseconds, given the existing recovery points in version order. The
/// start that the newest point records may have been dropped since.
pub fn kept_since(points: impl DoubleEndedIterator<Item = RecoveryPointTimes> + Clone) -> Option<u64> {
    let newest = points.clone().rev().find(|times| !times.begins_gap())?;
    let is_kept = |taken: &u64| (newest.kept_since_unix_ms..=newest.taken_unix_ms).contains(taken);
    points.map(|times| times.taken_unix_ms).find(is_kept)
}

/// A summary of a volume's snapshots, for callers that poll often.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The records of all snapshots other than recovery points, in version order.
    pub records: Vec<Bytes>,
    /// Number of recovery points.
    pub moment_count: usize,
    /// The result of [`kept_since`].
    pub kept_since_unix_ms: Option<u64>,
}

/// First byte of the record of a recovery point.
const RECOVERY_POINT: u8 = 3;
/// The length of what may follow the timestamps: the point's order among those of other volumes.
const POINT_ORDER_BYTES: usize = 33;

/// Maximum size of a snapshot's record.
pub const MAX_SNAPSHOT_RECORD_BYTES: usize = BLOCK_SIZE;

/// Maximum number of ancestors of a clone: its origin, the origin's origin, and so on.
pub const MAX_ANCESTORS: usize = 256;

/// The version of the blocks that a clone has copied from its origin. Epoch 0 has no writes, so every view shows them,
/// and only a full resync lists them.
pub const INHERITED: Version = Version { epoch: 0, sequence: 1 };

/// Maximum number of snapshots per volume, excluding recovery points.
pub const MAX_SNAPSHOTS: usize = 4096;

/// Maximum number of recovery points per volume ([`recovery_point_record`]).
pub const MAX_RECOVERY_POINTS: usize = 1 << 15;

/// Whether any snapshot shows a block's entry, that is, lies in `entry..next`, where `next` is the version of the
/// block's next entry. `snapshots` must be in ascending order.
pub fn is_shown(snapshots: &[Version], entry: Version, next: Version) -> bool {
    let first = snapshots.partition_point(|snapshot| *snapshot < entry);
    snapshots.get(first).is_some_and(|snapshot| *snapshot < next)
}

/// One page of a change list.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Changes {
    /// The changed blocks, ascending.
    pub runs: Vec<ChangedRun>,
    /// Where the next page starts; `None` at the end of the list.
    pub next: Option<BlockAddress>,
}

/// Consecutive blocks of one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangedRun {
    /// First block.
    pub address: BlockAddress,
    /// Number of blocks, at least one.
    pub count: u64,
    pub version: Version,
    /// Whether they hold data; else they are holes.
    pub is_mapped: bool,
}

impl ChangedRun {
    /// Selects the entries of a block that [`ChangeLog::history_since`] returns. Each entry is a version and whether it
    /// holds data.
    pub fn history_since(
        since: Version,
        address: BlockAddress,
        entries: impl Iterator<Item = (Version, bool)>,
    ) -> impl Iterator<Item = Self> {
        let entries = entries.skip_while(move |(version, _)| version.is_covered_by(since));
        entries.map(move |(version, is_mapped)| Self { address, count: 1, version, is_mapped })
    }

    /// The address after the last block.
    pub fn end(&self) -> BlockAddress {
        self.address.offset(self.count)
    }
}

impl Changes {
    /// Adds a block, extending the last run if possible. Returns false if that would exceed `limit` runs; the next page
    /// then starts at this block.
    pub fn push(&mut self, address: BlockAddress, version: Version, is_mapped: bool, limit: usize) -> bool {
        if let Some(last) = self.runs.last_mut()
            && (last.end(), last.version, last.is_mapped) == (address, version, is_mapped)
        {
            last.count += 1;
            return true;
        }
        if self.runs.len() >= limit {
            self.next = Some(address);
            return false;
        }
        self.runs.push(ChangedRun { address, count: 1, version, is_mapped });
        true
    }
}

/// The lookup results for an append. Keep it until the append has been accepted.
#[must_use = "dropping it discards the lookup results"]
#[derive(Default)]
pub struct Prepared {
    _found: Option<Rc<dyn Any>>,
}

impl Prepared {
    /// No lookup was needed.
    pub const NOTHING: Self = Self { _found: None };

    /// Keeps `found` alive.
    pub fn holding(found: Rc<dyn Any>) -> Self {
        Self { _found: Some(found) }
    }
}

/// Which stores receive the appends to a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteScope {
    /// Only this store.
    Here,
    /// Both stores of a pair, which are in sync.
    Both,
    /// A store that receives or may later read the appends is out of sync, or does not support [`BlockWrite::Shared`]
    /// and [`BlockWrite::Unreadable`]. Those two must not be written.
    Unequal,
}

/// A range of blocks whose data other blocks will share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedBlocks {
    /// The source volume. May be the same as the destination.
    pub source: VolumeId,
    /// The first block.
    pub from: BlockAddress,
    /// How many, from 1 to [`MAX_SHARED_BLOCKS`].
    pub count: u64,
    /// The source volume's newest version. None of the blocks is newer.
    pub through: Version,
    /// Checksum over the blocks' checksums (4 bytes each, little-endian). A hole counts as a block of zeros. A pool with
    /// keyed checksums uses the key of its pair.
    pub digest: Crc32,
}

/// Maximum number of blocks in one [`BlockWrite::Shared`]: 16 MiB.
pub const MAX_SHARED_BLOCKS: u64 = 4096;

/// One change of an append.
#[derive(Clone, Debug)]
pub enum BlockWrite {
    /// New contents of consecutive blocks.
    Data(Extent),
    /// A range that reads as zeros from now on and takes no space.
    Hole {
        /// First block.
        address: BlockAddress,
        /// Number of blocks.
        count: u64,
    },
    /// The blocks starting at `address` share the data of other blocks, without a copy. Call [`BlockStore::prepare`] or
    /// [`BlockStore::share`] first.
    Shared {
        /// First block.
        address: BlockAddress,
        /// The source blocks.
        blocks: SharedBlocks,
    },
    /// The sender could not read this block from its disks. Reading it is a medium error until it is rewritten.
    Unreadable {
        address: BlockAddress,
        /// Its [`LocalStore::checksum`], if known: a replica that has matching data keeps it. Stores ignore this field.
        checksum: Option<Crc32>,
    },
    /// Takes a snapshot: the view at the append's version is retained.
    Snapshot {
        /// At most [`MAX_SNAPSHOT_RECORD_BYTES`], opaque to the store: a name, a time.
        record: Bytes,
    },
    /// Drops a snapshot. Has no effect if the snapshot does not exist.
    SnapshotDropped { snapshot: Version },
}

impl BlockWrite {
    /// New contents of one block.
    pub fn block(address: BlockAddress, data: Bytes) -> Self {
        Self::Data(Extent::new(address, data))
    }

    /// Its data, if it has any.
    pub fn extent(&self) -> Option<&Extent> {
        if let Self::Data(extent) = self { Some(extent) } else { None }
    }

    /// The blocks whose visible contents this changes: all blocks for a rollback, none for taking or dropping a
    /// snapshot.
    pub fn blocks(&self) -> Range<u64> {
        let (first, count) = match self {
            Self::Data(extent) => return extent.blocks(),
            Self::Unreadable { address, .. } => (address.0, 1),
            Self::Hole { address, count } => (address.0, *count),
            Self::Shared { address, blocks } => (address.0, blocks.count),
            Self::Snapshot { record } if rollback_of(record).is_some() => (0, u64::MAX),
            Self::Snapshot { .. } | Self::SnapshotDropped { .. } => (0, 0),
        };
        first..first.saturating_add(count)
    }

    /// Whether this changes any of `blocks`.
    pub fn touches(&self, blocks: &Range<u64>) -> bool {
        let changed = self.blocks();
        changed.start < blocks.end && blocks.start < changed.end
    }
}

/// Consecutive blocks of one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRun {
    /// First block.
    pub address: BlockAddress,
    /// Number of blocks.
    pub count: u64,
    /// Whether they hold data.
    pub mapped: bool,
}

/// Why a store operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum StoreError {
    /// No space for new blocks; nothing of the append was written.
    OutOfSpace,
    /// The block can neither be read from disk nor reconstructed from parity.
    Medium {
        /// Volume of the block.
        volume: VolumeId,
        address: BlockAddress,
    },
    /// Too many disks are missing, or the pool was taken offline.
    Offline,
    /// There is no such volume in the store.
    NoSuchVolume(VolumeId),
    /// The volume has no such snapshot.
    NoSuchSnapshot {
        volume: VolumeId,
        /// The requested version.
        snapshot: Version,
    },
    /// The volume has reached its limit of snapshots or recovery points; nothing of the append was written.
    TooManySnapshots(VolumeId),
    /// The volume or its snapshot is the origin of a clone; nothing was dropped.
    HasClones { volume: VolumeId, clone: VolumeId },
    /// The source blocks have changed or cannot be shared; nothing of the append was written.
    NotShared(VolumeId),
    /// A chain of clones has reached its maximum depth.
    LineageTooLong(VolumeId),
}

impl ToMessage for StoreError {
    fn to_message(&self) -> Message {
        match self {
            Self::OutOfSpace => message!("store-out-of-space"),
            Self::Medium { volume, address } => {
                message!("store-block-unrecoverable", volume = volume.0, block = address.0)
            }
            Self::Offline => message!("store-offline"),
            Self::NoSuchVolume(volume) => message!("store-no-such-volume", volume = volume.0),
            Self::NoSuchSnapshot { volume, snapshot: Version { epoch, sequence } } => {
                message!("store-no-such-snapshot", volume = volume.0, epoch, sequence)
            }
            Self::TooManySnapshots(volume) => {
                message!("store-too-many-snapshots", volume = volume.0, max = MAX_SNAPSHOTS)
            }
            Self::HasClones { volume, clone } => {
                message!("store-volume-has-clones", volume = volume.0, clone = clone.0)
            }
            Self::NotShared(volume) => message!("store-blocks-not-shared", volume = volume.0),
            Self::LineageTooLong(volume) => {
                message!("store-clone-chain-too-long", volume = volume.0, max = MAX_ANCESTORS)
            }
        }
    }
}
