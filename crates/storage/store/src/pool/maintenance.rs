//! The store's methods that control and report background work.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use gemel_array::{ReplaceError, SegmentIndex, Slot};
use gemel_base::block_key::BlockSecret;
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_disk::Disk;
use gemel_format::root::Root;
use gemel_store_api::StoreError;
use gemel_store_api::outlook::{Compression, CompressionUsage};
use gemel_store_api::pool::{FastTierReport, MapDamage, RebuildPriority, RebuildReport, TierPolicy};

use super::Store;
use crate::services::scrub::ScrubReport;
use gemel_array::RebuildProgress;
use gemel_budget::Share;

impl Store {
    /// Known permanent damage to the map, if any.
    pub fn map_damage(&self) -> Option<MapDamage> {
        self.parts.map_repair.map_damage()
    }

    /// Sets whether a volume's cold blocks are compressed. The setting is not stored on disk.
    pub fn set_compression(&self, volume: VolumeId, compression: Compression) {
        self.parts.compressor.set_compression(volume, compression);
    }

    /// Sets how long a block must stay unchanged before it is compressed. The default is an hour.
    pub fn set_cold_age(&self, age: Duration) {
        self.parts.compressor.set_cold_age(age);
    }

    /// Starts a sweep over all blocks that have not been examined, cold or not.
    pub fn begin_compressing(&self) {
        self.parts.compressor.begin_compressing();
    }

    /// The same, and completes when the savings count.
    ///
    /// # Errors
    /// If the pool is offline.
    pub fn compress(&self) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move { self.parts.compressor.compress().await })
    }

    /// What the pool lacks to have `free_bytes` free, beyond what compression is about to free.
    pub fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        let lacking = free_bytes.saturating_sub(self.parts.space.headroom().free_bytes);
        lacking.min(self.parts.compressor.free(lacking.div_ceil(BLOCK_SIZE as u64)) * BLOCK_SIZE as u64)
    }

    /// Whether the pool is compressing data to free space, or about to.
    pub fn is_freeing_space(&self) -> bool {
        self.parts.compressor.is_about_to_free()
    }

    /// Whether this pool or the peer's is.
    pub fn is_either_freeing_space(&self) -> bool {
        self.is_freeing_space() || self.parts.space.peer.is_compressing.get()
    }

    /// Sets whether the peer's pool is.
    pub fn set_peer_freeing_space(&self, is_freeing: bool) {
        self.parts.space.peer.is_compressing.set(is_freeing);
    }

    /// What compression has achieved.
    pub fn compression(&self) -> CompressionUsage {
        self.parts.compressor.compression()
    }

    /// [`Store::volume_saved_bytes`] of each volume that has any.
    pub fn saved_bytes_by_volume(&self) -> BTreeMap<VolumeId, u64> {
        let contents = self.parts.contents.borrow();
        let each = contents.volumes.keys().map(|volume| (*volume, self.volume_saved_bytes(*volume)));
        each.filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// The space that compression has freed of what [`Store::volume_used_bytes`] and [`Store::volume_snapshot_bytes`] count.
    pub fn volume_saved_bytes(&self, volume: VolumeId) -> u64 {
        self.parts.contents.borrow().saved_blocks(Some(volume)) * BLOCK_SIZE as u64
    }

    /// Tells the store the secret that both nodes of its pair have. Only the first call counts.
    pub fn set_pair_secret(&self, secret: BlockSecret) {
        self.parts.sharing.set_pair_secret(secret);
    }

    /// Gives the pool keyed checksums, unless it has them or another call is doing so. Older blocks are then converted in the
    /// background.
    pub fn use_keyed_checksums(&self, secret: BlockSecret) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            self.parts.keying.use_keyed_checksums(secret).await;
        })
    }

    /// The progress of converting older blocks to keyed checksums, if it is under way.
    pub fn conversion_progress(&self) -> Option<RebuildReport> {
        self.parts.keying.conversion_progress()
    }

    /// The volumes whose map a resync would repair.
    pub fn volumes_with_damaged_map(&self) -> Vec<VolumeId> {
        self.parts.map_repair.volumes_with_damaged_map()
    }

    /// Readmits a disk that was only disconnected or timed out, and rebuilds what it missed. Returns false for any
    /// other disk.
    ///
    /// # Errors
    /// If the disk cannot be read, or fails while it joins.
    pub fn readmit_disk(&self, disk: Rc<dyn Disk>) -> LocalBoxFuture<'_, Result<bool, ReplaceError>> {
        Box::pin(async move {
            // A root is committed only when the log before its replay position is on every member.
            let replay = |root: &[u8]| Root::decode(root).and_then(|root| root.replay);
            self.array().readmit(disk, |root| replay(root).map_or(0, |position| position.last_number)).await
        })
    }

    /// The progress of the rebuild of one slot, if it is under way.
    pub fn rebuild_progress_of(&self, slot: Slot) -> Option<RebuildProgress> {
        self.parts.rebuilder.rebuild_progress_of(slot)
    }

    /// Sets the share of the disks' time that a rebuild takes.
    pub fn set_rebuild_priority(&self, priority: RebuildPriority) {
        self.parts().env.budget.priority.set(priority);
    }

    /// Takes the blocks that were found unrecoverable from parity since the last call.
    pub fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        self.parts.damage.take_damaged()
    }

    /// The progress of restriping, if it is under way.
    pub fn restripe_progress(&self) -> Option<RebuildReport> {
        self.parts.restripe.restripe_progress()
    }

    /// Pauses or limits the work that [`Self::restripe_progress`] reports; zero is no limit. The setting is not stored on disk. It
    /// is ignored while a leaving disk has failed, or while hosts wait for space.
    pub fn set_restripe_pace(&self, is_paused: bool, bytes_per_second: u64) {
        self.parts.restripe.set_pace(is_paused, bytes_per_second);
    }

    /// Runs `work` as one turn of the budget for background work, and then rests. `share` is the most of the time that such turns
    /// should take, from 0.01 to 1. The caller must hold nothing that hosts wait for.
    pub async fn in_background<T>(&self, share: f64, work: impl Future<Output = T>) -> T {
        let share = Share::UpTo(share.max(0.01));
        let turn = self.parts.env.budget.turn(share);
        let result = work.await;
        turn.rest(|| share).await;
        result
    }

    /// Scrubs one segment, or skips it if it is free.
    ///
    /// # Errors
    /// If the pool is offline.
    pub fn scrub_segment(
        &self,
        segment: SegmentIndex,
    ) -> LocalBoxFuture<'_, Result<ScrubReport, StoreError>> {
        Box::pin(async move { self.parts().scrubber.scrub_segment(segment).await })
    }

    /// The same as a step of a scrub of the whole pool. It returns when the budget of background work allows the next.
    ///
    /// # Errors
    /// If the pool is offline.
    pub fn scrub_in_turn(
        &self,
        segment: SegmentIndex,
    ) -> LocalBoxFuture<'_, Result<ScrubReport, StoreError>> {
        Box::pin(async move {
            const SHARE: Share = Share::UpTo(0.25);
            let turn = self.parts.env.budget.turn(SHARE);
            let report = self.scrub_segment(segment).await?;
            // There may be more damage, and the next disk failure would make it permanent.
            turn.rest(|| if report.found > 0 { Share::Fixed(0.5) } else { SHARE }).await;
            Ok(report)
        })
    }

    /// Writes a checkpoint, so that recovery does not depend on the earlier log.
    ///
    /// # Errors
    /// If the pool is offline or has too little space.
    pub fn renew_checkpoint(&self) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move { self.parts().checkpoints.write().await })
    }

    /// Sets where a volume's data is kept. Its existing data follows in the background. This is not stored on disk, so
    /// the caller sets it after opening the store.
    pub fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        self.parts.tiering.set_tier_policy(volume, policy);
    }

    /// The use of the fast tier, if the pool has one.
    pub fn fast_tier(&self) -> Option<FastTierReport> {
        self.parts
            .tiering
            .fast_tier(|id| self.volume_used_bytes(id).saturating_sub(self.volume_saved_bytes(id)))
    }

    /// Sets whether reads check more than the CRC of a block without a keyed checksum, which takes a read on every disk. By
    /// default they do, except in a writable pool that has no key: nothing would end that cost.
    pub fn confirm_unkeyed_reads(&self, is_on: bool) {
        self.parts.unkeyed.confirm_unkeyed_reads(is_on);
    }
}
