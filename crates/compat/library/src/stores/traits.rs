//! The released store traits, with their defaults. `gemel_store_api` describes the methods.

use std::rc::Rc;

use bytes::Bytes;

use crate::base::checksum::Crc32;
use crate::store::interface::{
    BlockRun, BlockWrite, ChangedRun, Changes, Prepared, SharedBlocks, SnapshotEntry, StoreError, WriteScope,
};
use gemel_base::units::{BlockAddress, Version, VolumeId};

/// A store of versioned 4 KiB blocks.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait BlockStore {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError>;
    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared;
    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
        let _ = (source, from, count);
        Ok(None)
    }
    fn reach(&self) -> WriteScope {
        WriteScope::Here
    }
    fn may_be_elsewhere(&self) -> bool {
        false
    }
    fn append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> impl Future<Output = Result<(), StoreError>> + 'static {
        let started = self.start_append(volume, version, writes);
        async move { started?.await }
    }
    async fn read(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError>;
    async fn allocation(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError>;
    async fn flush(&self) -> Result<(), StoreError>;
    /// The same for hosts. It may return verified data from memory, and so does not find damage on the disks.
    #[doc(hidden)]
    async fn read_cached(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.read(volume, address, count).await
    }
}

/// A store that can list the changes since a version. An outdated replica is resynced from this list.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait ChangeLog {
    async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError>;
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
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError>;
    fn snapshot_versions(&self, volume: VolumeId) -> Result<Rc<Vec<Version>>, StoreError> {
        Ok(Rc::new(self.snapshots(volume)?.iter().map(|entry| entry.version).collect()))
    }
    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError>;
    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError>;
    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError>;
    async fn checksums(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<(BlockAddress, Crc32)>, StoreError> {
        let mut all = Vec::new();
        for first in (address.0..address.0 + count).step_by(256) {
            let part = (address.0 + count - first).min(256);
            let pieces = match at {
                Some(at) => self.read_at(volume, at, BlockAddress(first), part).await?,
                None => self.read(volume, BlockAddress(first), part).await?,
            };
            let blocks = pieces.iter().flat_map(|piece| piece.chunks(gemel_base::units::BLOCK_SIZE));
            all.extend((first..).map(BlockAddress).zip(blocks.map(Crc32::of)));
        }
        Ok(all)
    }
    async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        let _ = (volume, at, address);
        Ok(None)
    }
    async fn restore(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError> {
        let _ = (volume, at, address, data);
        Ok(false)
    }
    fn set_aside(&self, _volume: VolumeId) -> Vec<SnapshotEntry> {
        Vec::new()
    }
    fn takes_late_snapshots(&self, _volume: VolumeId) -> bool {
        true
    }
    fn start_append_at(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError>;
}
