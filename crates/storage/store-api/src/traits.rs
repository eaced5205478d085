//! What a store does. A provided method only combines required ones, so no store can leave out a check by omission.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;

use super::outlook::CopyTarget;
use super::{
    BlockRun, BlockWrite, ChangedRun, Changes, Prepared, SharedBlocks, SnapshotEntry, StoreError, WriteScope,
};
use gemel_base::checksum::Crc32;
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::units::{BlockAddress, Version, VolumeId};

/// A store of versioned 4 KiB blocks.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait BlockStore {
    /// Appends `writes` under `version`, which must not be older than the volume's previous append. It may be equal
    /// only for a copy of the data that this version wrote to these blocks. The position in the log is assigned by the
    /// call, not by the first poll. Dropping the future does not cancel the append.
    ///
    /// Taking and dropping a snapshot count as writes: each is the only change in its append and uses the volume's next
    /// version. A snapshot is identified by the version under which it was taken.
    ///
    /// # Errors
    /// Fails immediately if the store rejects the append, in which case nothing is written. An accepted append fails
    /// only if the whole store fails ([`StoreError::Offline`]).
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError>;
    /// Await this before appending `writes`, while nothing else changes these blocks. When space is short, it looks up
    /// which blocks are already allocated, so that the store need not reject overwrites. It also resolves the source of
    /// a [`BlockWrite::Shared`]. Keep the result until the append has been accepted.
    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared;
    /// Describes blocks of `source` so that other blocks can share their data, in this store or in both stores of a
    /// mirror. Use the description in a [`BlockWrite::Shared`], and keep the [`Prepared`] until that append has been
    /// accepted. Returns `None` if the blocks must be copied instead. The source blocks must not be written from before
    /// this call until the append has settled.
    ///
    /// # Errors
    /// As for a read.
    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError>;
    /// Counts `blocks` that long work copies, after waiting a bounded time for compression to catch up with the earlier ones.
    /// Hold no lock meanwhile.
    async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget);
    /// Which stores receive the appends to the served volume.
    fn reach(&self) -> WriteScope;
    /// Whether another node may have a copy of data that is unreadable here.
    fn may_be_elsewhere(&self) -> bool;
    /// Whether this node refuses to allocate because the file system under a disk is full. Deleting data does not help then.
    fn is_starved(&self) -> bool;
    /// [`BlockStore::start_append`] for callers that need not distinguish a rejection from a later failure.
    fn append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> impl Future<Output = Result<(), StoreError>> + 'static {
        let started = self.start_append(volume, version, writes);
        async move { started?.await }
    }
    /// Reads `count` blocks starting at `address`. Holes read as zeros. Every block is verified against its checksum.
    async fn fetch(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        mode: ReadMode,
    ) -> Result<Fetched, StoreError>;
    /// [`BlockStore::fetch`] from the disks.
    async fn read(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.fetch(volume, address, count, ReadMode::Stored).await.map(Fetched::into_data)
    }
    /// Runs of mapped and unmapped blocks starting at `address`: at most `count` blocks and `limit` runs.
    async fn allocation(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError>;
    /// Waits until all earlier appends are on stable media.
    async fn flush(&self) -> Result<(), StoreError>;
}

/// A store that can list the changes since a version. An outdated replica is resynced from this list.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait ChangeLog {
    /// Up to `limit` runs of blocks, in address order starting at `from`, whose newest settled version is not covered
    /// by `since` ([`Version::is_covered_by`]). Holes are included while the store still tracks them. Each call scans a
    /// bounded part of the volume. For a clone, only its own writes are listed, because its origin does not change.
    ///
    /// # Errors
    /// When the store is offline or has no such volume.
    async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError>;
    /// The history of up to `count` blocks (at least one) starting at `from`. For each block, lists the retained,
    /// settled entries in version order, starting with the first that `since` does not cover, each as a run of one
    /// block. Also returns the address after the last block scanned, because a long scan stops early.
    ///
    /// # Errors
    /// As [`ChangeLog::changed_since`].
    async fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError>;
}

/// A store that supports snapshots.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait SnapshotStore: BlockStore {
    /// The settled snapshots of a volume, ascending.
    ///
    /// # Errors
    /// When there is no such volume.
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError>;
    /// The versions of [`SnapshotStore::snapshots`]. Comparing the result with an earlier one is cheap, even with many
    /// snapshots.
    ///
    /// # Errors
    /// As [`SnapshotStore::snapshots`].
    fn snapshot_versions(&self, volume: VolumeId) -> Result<Rc<Vec<Version>>, StoreError> {
        Ok(Rc::new(self.snapshots(volume)?.iter().map(|entry| entry.version).collect()))
    }
    /// [`BlockStore::read`] in the view at the snapshot `at`.
    ///
    /// # Errors
    /// [`StoreError::NoSuchSnapshot`] if the snapshot does not exist.
    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError>;
    /// [`BlockStore::allocation`] in the view at the snapshot `at`.
    ///
    /// # Errors
    /// As [`SnapshotStore::read_at`].
    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError>;
    /// [`ChangeLog::changed_since`] in the view at the snapshot `at`: runs of blocks whose entry in that view is not
    /// covered by `since`, with the versions in that view. Holes are included while the store still tracks them. If
    /// `since` is an older snapshot, the result is the difference between the two. If `at` is [`Version::GREATEST`],
    /// the current state of the volume is used.
    ///
    /// # Errors
    /// As [`SnapshotStore::read_at`].
    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError>;
    /// Fails with a medium error if changes to `blocks` after `since` were discarded with part of the map. Lists of changes omit
    /// those, which only the replica's report to a resync may accept.
    fn check_changes(&self, volume: VolumeId, since: Version, blocks: Range<u64>) -> Result<(), StoreError>;
}

/// A store that can take a lost block back from the other node.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait Restore: BlockStore {
    /// Repairs a lost block in the view at a snapshot. The data keeps its version, so every view that includes this
    /// version is repaired and nothing else changes. Data that does not match the block's checksum is rejected. If the
    /// checksum is no longer known, the caller must supply the data of an identical replica. Returns whether the block
    /// was repaired and is on stable media.
    ///
    /// # Errors
    /// As [`SnapshotStore::read_at`], except that an unreadable block is not an error.
    async fn restore(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError>;
}

/// A node's own store, which can be the source and the target of a resync.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait LocalStore: SnapshotStore + ChangeLog + Restore {
    /// The checksum of a block's data, at a snapshot or in the current state, even if the data itself is unreadable. `None`
    /// for a hole, or if the checksum is no longer known. It is `Crc32::of` the data unless the pool has keyed checksums.
    ///
    /// # Errors
    /// As [`SnapshotStore::read_at`], except that an unreadable block is not an error.
    async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError>;
    /// Whether `block` is the data for which the other node's store has returned this [`LocalStore::checksum`].
    fn is_peer_block(&self, block: &[u8], checksum: Crc32) -> bool;
    /// Snapshots that are *set aside* ([`crate::set_aside_record`]), ascending. They are readable, but appear in no other
    /// list.
    fn set_aside(&self, volume: VolumeId) -> Vec<SnapshotEntry>;
    /// Whether the store accepts a snapshot that is older than the volume's newest version. If not, the store is
    /// preparing for it, and the caller retries later.
    fn takes_late_snapshots(&self, volume: VolumeId) -> bool;
    /// The blocks for which part of the volume's map is unreadable, or was discarded. A resync must compare all of them.
    fn suspect_blocks(&self, volume: VolumeId) -> Vec<Range<u64>>;
    /// Discards the unreadable parts of the map for blocks that [`Self::suspect_blocks`] has returned. Reading them fails
    /// until [`Self::trust_map`]. If it returns false, the store is still working on it, and the caller retries later.
    async fn discard_damaged_map(&self, volume: VolumeId, blocks: Vec<Range<u64>>) -> bool;
    /// Records durably that a resync has corrected the blocks whose map was discarded.
    async fn trust_map(&self, volume: VolumeId) -> Result<(), StoreError>;
    /// [`BlockStore::start_append`] for history: `version` may be older than earlier appends. Data and holes are
    /// inserted in version order. They appear in the view at `version` and in later views up to the block's next entry.
    /// Newer entries do not change. An entry is discarded unless a snapshot or the current view shows it, so take a
    /// snapshot (with this method, at its exact version) before appending its data.
    ///
    /// A hole over a block that was never written is not recorded. A hole is also forgotten once all replicas have it
    /// and it hides no older entry. Older data appended later would then become visible. So append the history of
    /// blocks snapshot by snapshot, oldest first, with their contents in each snapshot, and finish with their current
    /// contents under the newest version.
    ///
    /// # Errors
    /// As [`BlockStore::start_append`].
    fn start_append_at(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError>;
}
