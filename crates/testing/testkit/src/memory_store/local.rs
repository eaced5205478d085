//! What a resync and a repair need of the store. Its map is never damaged.

use std::ops::Range;

use bytes::Bytes;

use super::{MemoryStore, entry, shown_at};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, LocalStore, Restore, SnapshotEntry, StoreError, set_aside_of};

impl Restore for MemoryStore {
    async fn restore(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError> {
        self.shared.delay().await;
        let at = self.shared.view(volume, Some(at).filter(|at| *at != Version::GREATEST))?;
        let mut blocks = self.shared.blocks.borrow_mut();
        let shown = blocks.get_mut(&(volume, address)).and_then(|block| block.range_mut(..=at).next_back());
        let Some((version, Some(held))) = shown else { return Ok(false) };
        let (mut unreadable, entry) = (self.shared.unreadable.borrow_mut(), (volume, address, *version));
        if unreadable.get(&entry) != Some(&false) && *held != data {
            return Ok(false);
        }
        *held = AlignedBuf::copy_of(&data).freeze();
        unreadable.remove(&entry);
        Ok(true)
    }
}

impl LocalStore for MemoryStore {
    fn set_aside(&self, volume: VolumeId) -> Vec<SnapshotEntry> {
        let snapshots = self.shared.snapshots.borrow();
        let all = snapshots.get(&volume).into_iter().flatten().map(entry);
        all.filter(|entry| set_aside_of(&entry.record).is_some()).collect()
    }

    async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        let at = self.shared.view(volume, at)?;
        let blocks = self.shared.blocks.borrow();
        let shown = blocks.get(&(volume, address)).and_then(|block| shown_at(block, at));
        let is_known =
            |version| self.shared.unreadable.borrow().get(&(volume, address, version)) != Some(&false);
        let known = shown.filter(|(version, _)| is_known(*version));
        Ok(known.and_then(|(_, data)| data.as_ref()).map(|data| Crc32::of(data)))
    }

    /// True on every second call.
    fn takes_late_snapshots(&self, _: VolumeId) -> bool {
        self.shared.is_prepared.replace(!self.shared.is_prepared.get())
    }

    fn start_append_at(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.shared.start_append(volume, version, writes)
    }

    fn is_peer_block(&self, block: &[u8], checksum: Crc32) -> bool {
        Crc32::of(block) == checksum
    }

    fn suspect_blocks(&self, _: VolumeId) -> Vec<Range<u64>> {
        Vec::new()
    }

    async fn discard_damaged_map(&self, _: VolumeId, _: Vec<Range<u64>>) -> bool {
        true
    }

    async fn trust_map(&self, _: VolumeId) -> Result<(), StoreError> {
        Ok(())
    }
}
