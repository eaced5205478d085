//! Block I/O, change queries and snapshots of the pool on disks. They are passed on to its store.

use std::future::Future;
use std::rc::Rc;

use bytes::Bytes;

use super::DiskPool;
use gemel_array::superblock::SHARING_FORMAT;
use gemel_base::checksum::Crc32;
use gemel_base::read_plan::ReadPlan;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::extent::Writes;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{
    BlockRun, BlockStore, BlockWrite, ChangeLog, ChangedRun, Changes, Prepared, SharedBlocks, SnapshotEntry,
    SnapshotStore, StoreError, WriteScope,
};

impl BlockStore for DiskPool {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.store.start_append(volume, version, writes)
    }

    fn start_writes(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Writes,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.store.start_writes(volume, version, writes)
    }

    async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget) {
        self.store.pace_copy(volume, blocks, target).await;
    }

    async fn prepare_writes(&self, volume: VolumeId, writes: &Writes) -> Prepared {
        self.store.prepare_writes(volume, writes).await
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        self.store.prepare(volume, writes).await
    }

    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
        if self.store.array().allows(SHARING_FORMAT) {
            self.store.share(source, from, count).await
        } else {
            Ok(None)
        }
    }

    fn reach(&self) -> WriteScope {
        if self.store.array().allows(SHARING_FORMAT) { WriteScope::Here } else { WriteScope::Unequal }
    }

    async fn read(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.store.read(volume, address, count).await
    }

    async fn read_cached(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.store.read_cached(volume, address, count).await
    }

    async fn plan_read(&self, volume: VolumeId, address: BlockAddress, count: u64) -> Option<ReadPlan> {
        self.store.plan_read(volume, address, count).await
    }

    async fn allocation(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.store.allocation(volume, address, count, limit).await
    }

    async fn flush(&self) -> Result<(), StoreError> {
        self.store.flush().await
    }
}

impl ChangeLog for DiskPool {
    async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.store.changed_since(volume, since, from, limit).await
    }

    async fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError> {
        self.store.history_since(volume, since, from, count).await
    }
}

impl SnapshotStore for DiskPool {
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError> {
        self.store.snapshots(volume)
    }

    fn snapshot_versions(&self, volume: VolumeId) -> Result<Rc<Vec<Version>>, StoreError> {
        self.store.snapshot_versions(volume)
    }

    fn set_aside(&self, volume: VolumeId) -> Vec<SnapshotEntry> {
        self.store.set_aside(volume)
    }

    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.store.read_at(volume, at, address, count).await
    }

    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.store.allocation_at(volume, at, address, count, limit).await
    }

    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.store.changed_between(volume, since, at, from, limit).await
    }

    async fn checksums(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<(BlockAddress, Crc32)>, StoreError> {
        self.store.checksums(volume, at, address, count).await
    }

    async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        self.store.checksum(volume, at, address).await
    }

    fn is_peer_block(&self, block: &[u8], checksum: Crc32) -> bool {
        self.store.is_peer_block(block, checksum)
    }

    async fn restore(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError> {
        self.store.restore(volume, at, address, data).await
    }

    fn takes_late_snapshots(&self, volume: VolumeId) -> bool {
        self.store.takes_late_snapshots(volume)
    }

    fn suspect_blocks(&self, volume: VolumeId) -> Vec<std::ops::Range<u64>> {
        self.store.suspect_blocks(volume)
    }

    fn check_changes(
        &self,
        volume: VolumeId,
        since: Version,
        blocks: std::ops::Range<u64>,
    ) -> Result<(), StoreError> {
        self.store.check_changes(volume, since, blocks)
    }

    async fn discard_damaged_map(&self, volume: VolumeId, blocks: Vec<std::ops::Range<u64>>) -> bool {
        self.store.discard_damaged_map(volume, blocks).await
    }

    async fn trust_map(&self, volume: VolumeId) -> Result<(), StoreError> {
        self.store.trust_map(volume).await
    }

    fn start_append_at(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.store.start_append_at(volume, version, writes)
    }
}
