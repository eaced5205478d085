//! A pool in memory, for benchmarks of the protocol alone: [`MemoryStore`] behind the [`Pool`] interface.
//!
//! Nothing survives the process. It supports snapshots and clones, but no mirrors, rollbacks or quotas.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;

use super::pool::{Pool, PoolError};
use super::runtime::TokioRuntime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::recovery::{Inventory, VolumeLabel};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::{Message, ToMessage};
use gemel_node::engine::{DiskChange, PoolReport};
use gemel_node::internal_requests::PoolOutlook;
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};
use gemel_store_api::{SnapshotStore, SnapshotSummary, kept_since, recovery_point_of};
use gemel_testkit::memory_store::{MemoryStore, basic};

/// A pool that keeps its blocks in memory.
pub struct MemoryPool {
    store: Rc<MemoryStore>,
    capacity_bytes: u64,
}

impl MemoryPool {
    /// An empty pool of `capacity_bytes`.
    pub fn new(capacity_bytes: u64) -> Self {
        let capacity_blocks = capacity_bytes / BLOCK_BYTES;
        let store = MemoryStore::for_benchmarks(TokioRuntime::start().handle());
        store.limit_space(capacity_blocks);
        Self { store: Rc::new(basic(store)), capacity_bytes: capacity_blocks * BLOCK_BYTES }
    }

    fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.store.used_block_count() * BLOCK_BYTES)
    }
}

impl Pool for MemoryPool {
    type Store = MemoryStore;

    fn store(&self) -> &Rc<MemoryStore> {
        &self.store
    }

    fn report(&self) -> PoolReport {
        PoolReport {
            capacity_bytes: self.capacity_bytes,
            used_bytes: self.store.used_block_count() * BLOCK_BYTES,
            ..PoolReport::default()
        }
    }

    fn health(&self) -> StoreHealth {
        StoreHealth::Well
    }

    fn used_bytes(&self, volume: VolumeId) -> u64 {
        self.store.mapped_block_count_of(volume) * BLOCK_BYTES
    }

    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        let snapshots = self.store.snapshots(volume).unwrap_or_default();
        let records: Vec<&Bytes> = snapshots.iter().map(|entry| &entry.record).collect();
        let points = records.iter().filter_map(|record| recovery_point_of(record));
        SnapshotSummary {
            moment_count: points.clone().count(),
            kept_since_unix_ms: kept_since(points),
            records: records
                .into_iter()
                .filter(|record| recovery_point_of(record).is_none())
                .cloned()
                .collect(),
        }
    }

    fn has_room(&self, _volume: VolumeId, bytes: u64) -> bool {
        bytes <= self.free_bytes()
    }

    fn snapshot_bytes(&self, _volume: VolumeId) -> u64 {
        // The store does not count these per volume.
        0
    }

    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, PoolError> {
        // After a restart every volume is empty, including clones.
        if let Some((origin, snapshot)) = origin.filter(|_| is_new) {
            self.store.clone_volume(volume, origin, snapshot).map_err(|error| error.to_message())?;
        }
        Ok(1)
    }

    fn newest(&self, _: VolumeId) -> Version {
        Version::default()
    }

    async fn create_replica(
        &self,
        _: VolumeId,
        _: &[u8],
        _: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError> {
        Err(not_mirrored())
    }

    fn volume_record(&self, _: VolumeId) -> Option<Bytes> {
        None
    }

    async fn save_volume_record(&self, _: VolumeId, _: &[u8]) -> Result<(), PoolError> {
        Err(not_mirrored())
    }

    async fn recount(&self) -> Result<(), PoolError> {
        Ok(())
    }

    async fn unblock_merges(&self, _: VolumeId) -> Result<(), PoolError> {
        Ok(())
    }

    fn is_linked(&self, _: VolumeId) -> bool {
        false
    }

    fn label(&self, _: VolumeId) -> Option<VolumeLabel> {
        None
    }

    async fn set_label(&self, _: VolumeId, _: VolumeLabel) -> Result<(), PoolError> {
        Ok(())
    }

    fn inventory(&self) -> Option<Inventory> {
        None
    }

    fn settings(&self, _: VolumeId) -> VolumeSettings {
        VolumeSettings::default()
    }

    async fn set_settings(
        &self,
        volume: VolumeId,
        label: VolumeLabel,
        _: VolumeSettings,
    ) -> Result<(), PoolError> {
        self.set_label(volume, label).await
    }

    fn set_peer_capacity(&self, _: Option<u64>, _: bool) {}

    fn set_peer_deleted(&self, _: u64) {}

    fn set_deleted(&self, _: BTreeSet<VolumeId>) {}

    fn outlook(&self) -> PoolOutlook {
        PoolOutlook::default()
    }

    fn keep_holes_after(&self, _: VolumeId, _: Version) {}

    fn allow_format(&self, _: u32) {}

    fn set_space_rule(&self, _: VolumeId, _: SpaceRule) {}

    fn bind_space(&self, _: VolumeId, _: bool) {}

    fn set_on_both(&self, _: VolumeId, _: bool) {}

    fn set_local(&self, _: VolumeId) {}

    fn room(&self) -> Option<Headroom> {
        None
    }

    fn set_peer_room(&self, _: Option<Headroom>) {}

    fn rooms(&self, _: VolumeId) -> SpaceLimits {
        let pool = Headroom { capacity_bytes: self.capacity_bytes, free_bytes: self.free_bytes() };
        SpaceLimits { pool, ..SpaceLimits::default() }
    }

    async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError> {
        self.store.remove(volume);
        Ok(())
    }

    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        Vec::new()
    }

    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)> {
        BTreeSet::new()
    }

    async fn note_awaited(&self, _: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), Message> {
        Ok(())
    }

    async fn change_disks(&self, _: DiskChange) -> Result<(), PoolError> {
        Err(PoolError::Failed("a pool in memory has no disks".into()))
    }

    async fn close(&self) -> Result<(), PoolError> {
        Ok(())
    }
}

fn not_mirrored() -> PoolError {
    PoolError::Failed("a pool in memory cannot be mirrored".into())
}

const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::buffer::AlignedBuf;
    use gemel_store_api::{BlockStore, BlockWrite, StoreError};

    fn data(address: u64, byte: u8) -> BlockWrite {
        let mut block = AlignedBuf::zeroed(BLOCK_SIZE);
        block.fill(byte);
        let data = block.freeze();
        BlockWrite::block(BlockAddress(address), data)
    }

    #[tokio::test]
    async fn holds_blocks_within_its_capacity() {
        let pool = MemoryPool::new(3 * BLOCK_SIZE as u64);
        let (volume, version) = (VolumeId(1), Version::default());
        pool.open_volume(volume, true, None).await.unwrap();
        pool.store.append(volume, version, vec![data(1, 1), data(2, 2), data(5, 5)]).await.unwrap();
        assert_eq!(pool.store.append(volume, version, vec![data(9, 9)]).await, Err(StoreError::OutOfSpace));
        let overwrite = vec![data(2, 7)];
        let _prepared = pool.store.prepare(volume, &overwrite).await;
        pool.store.append(volume, version, overwrite).await.unwrap();
        let hole = BlockWrite::Hole { address: BlockAddress(5), count: 1 };
        pool.store.append(volume, version, vec![hole]).await.unwrap();
        let read = pool.store.read(volume, BlockAddress(0), 6).await.unwrap();
        assert_eq!(read.iter().map(|block| block[0]).collect::<Vec<_>>(), [0, 1, 7, 0, 0, 0]);
        let runs = pool.store.allocation(volume, BlockAddress(0), 6, 10).await.unwrap();
        let runs: Vec<_> = runs.iter().map(|run| (run.address.0, run.count, run.mapped)).collect();
        assert_eq!(runs, [(0, 1, false), (1, 2, true), (3, 3, false)]);
        assert_eq!(pool.used_bytes(volume), 2 * BLOCK_SIZE as u64);
        let taken = Version { epoch: 1, sequence: 9 };
        let snapshot = BlockWrite::Snapshot { record: Bytes::from_static(b"monday") };
        pool.store.append(volume, taken, vec![snapshot]).await.unwrap();
        pool.store.append(volume, Version { sequence: 10, ..taken }, vec![data(2, 9)]).await.unwrap();
        assert_eq!(pool.store.read(volume, BlockAddress(2), 1).await.unwrap()[0][0], 9);
        assert_eq!(pool.store.read_at(volume, taken, BlockAddress(2), 1).await.unwrap()[0][0], 7);
        assert_eq!(pool.store.snapshots(volume).unwrap()[0].version, taken);
        let dropped = BlockWrite::SnapshotDropped { snapshot: taken };
        pool.store.append(volume, Version { sequence: 11, ..taken }, vec![dropped]).await.unwrap();
        let gone = StoreError::NoSuchSnapshot { volume, snapshot: taken };
        assert_eq!(pool.store.read_at(volume, taken, BlockAddress(2), 1).await, Err(gone));
        pool.delete_volume(volume).await.unwrap();
        assert_eq!(pool.report().used_bytes, 0);
    }
}
