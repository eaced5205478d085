//! The released `Store`, over today's. [`gemel_store::Store`] describes the methods.

use std::rc::Rc;

use bytes::Bytes;
use gemel_store_sim::Audit;

use super::appends::WaitingAppends;
use super::interface::pool::TierPolicy;
use super::interface::{SnapshotSummary, StoreError};
use super::map::lsm::TreeUsage;
use super::options::FormatSwitches;
use super::segments::Segment;
use super::space::{Headroom, SpaceLimits, SpaceRule};
use super::{
    Activity, Expansion, FastTierUsage, MapDamage, PoolError, PoolUsage, RebuildPriority, RebuildProgress,
    RecoveryReport, RestripeProgress, Salvage, ScrubReport, Statistics, StoreOptions,
};
use crate::array::{Array, ArrayError, ExpandError, NewDisks, ReplaceError, SegmentIndex, Slot, Tier};
use crate::base::event::EventSink;
use crate::base::runtime::RuntimeHandle;
use crate::base::units::{BlockAddress, Version, VolumeId};
use crate::convert::convert;
use crate::disk::{Disk, DiskProperties};

/// An open pool. Cheap to clone; all clones refer to the same pool.
#[derive(Clone)]
pub struct Store(pub(crate) gemel_store::Store, Rc<FormatSwitches>, pub(crate) Rc<WaitingAppends>);

impl Store {
    pub async fn open(
        array: Array,
        runtime: RuntimeHandle,
        options: StoreOptions,
        events: EventSink,
    ) -> Result<(Self, RecoveryReport), PoolError> {
        let switches = Rc::new(FormatSwitches::new(array.clone(), &options));
        let (store, report) =
            gemel_store::Store::open(array.0, runtime.clone(), options.current(), convert(events))
                .await
                .map_err(convert::<_, PoolError, _>)?;
        Ok((Self(store.clone(), switches, WaitingAppends::new(store, runtime)), report))
    }

    #[must_use]
    pub fn activity(&self) -> Activity {
        self.0.activity()
    }

    pub async fn audit(&self) -> Result<(), String> {
        self.0.audit().await
    }

    pub async fn audit_exactly(&self) -> Result<(), String> {
        self.0.audit_exactly().await
    }

    #[must_use]
    pub fn segments(&self) -> Vec<(SegmentIndex, Segment)> {
        self.0.segments()
    }

    pub fn keep_holes_after(&self, volume: VolumeId, through: Version) {
        self.0.keep_holes_after(volume, through);
    }

    #[must_use]
    pub fn map_damage(&self) -> Option<MapDamage> {
        self.0.map_damage()
    }

    pub async fn copy_inherited(
        &self,
        clone: VolumeId,
        from: BlockAddress,
    ) -> Result<Option<BlockAddress>, StoreError> {
        self.2.until_started().await;
        self.0.copy_inherited(clone, from).await
    }

    pub async fn unlink_clone(&self, clone: VolumeId) -> Result<(), StoreError> {
        self.2.until_started().await;
        self.0.unlink_clone(clone).await
    }

    pub fn plan_expansion(
        &self,
        tier: Tier,
        new: &[DiskProperties],
        unused_bytes: u64,
    ) -> Result<Expansion, ExpandError> {
        convert(self.0.plan_expansion(tier, new, unused_bytes))
    }

    pub async fn expand(&self, new: NewDisks) -> Result<(), ExpandError> {
        convert(self.0.expand(new).await)
    }

    #[must_use]
    pub fn salvage(&self) -> Salvage {
        self.0.salvage()
    }

    pub fn allow_packing(&self, is_allowed: bool) {
        self.1.allow_packing(is_allowed);
    }

    pub fn allow_narrow_stripes(&self, is_allowed: bool) {
        self.1.allow_narrow_stripes(is_allowed);
    }

    #[must_use]
    pub fn has_hard_disks(&self) -> bool {
        self.0.has_hard_disks()
    }

    pub async fn close(&self) {
        self.2.until_started().await;
        self.0.close().await;
    }

    #[must_use]
    pub fn volumes(&self) -> Vec<(VolumeId, Bytes, Version)> {
        self.0.volumes()
    }

    #[must_use]
    pub fn newest(&self, volume: VolumeId) -> Option<Version> {
        self.0.newest(volume)
    }

    #[must_use]
    pub fn volume_record(&self, volume: VolumeId) -> Option<(Bytes, Version)> {
        self.0.volume_record(volume)
    }

    pub async fn put_volume(
        &self,
        volume: VolumeId,
        version: Version,
        record: &[u8],
    ) -> Result<(), StoreError> {
        self.2.until_started().await;
        self.0.put_volume(volume, version, record).await
    }

    pub async fn drop_volume(&self, volume: VolumeId) -> Result<(), StoreError> {
        self.2.until_started().await;
        self.0.drop_volume(volume).await
    }

    #[must_use]
    pub fn volume_used_bytes(&self, volume: VolumeId) -> u64 {
        self.0.volume_used_bytes(volume)
    }

    #[must_use]
    pub fn volume_snapshot_bytes(&self, volume: VolumeId) -> u64 {
        self.0.volume_snapshot_bytes(volume)
    }

    pub async fn merge_map(&self) -> Result<(), StoreError> {
        self.0.merge_map().await
    }

    #[must_use]
    pub fn map_usage(&self) -> Option<TreeUsage> {
        self.0.map_usage()
    }

    #[must_use]
    pub fn statistics(&self) -> &Statistics {
        self.0.statistics()
    }

    #[must_use]
    pub fn array(&self) -> &Array {
        &self.1.array
    }

    #[must_use]
    pub fn is_offline(&self) -> bool {
        self.0.is_offline()
    }

    pub async fn retire_disk(&self, slot: Slot, reason: &str) -> Result<(), ArrayError> {
        Array(self.0.array().clone()).retire(slot, reason, |_| true).await
    }

    pub async fn readmit_disk(&self, disk: Rc<dyn Disk>) -> Result<bool, ReplaceError> {
        convert(self.0.readmit_disk(disk).await)
    }

    #[must_use]
    pub fn rebuild_progress(&self) -> Option<RebuildProgress> {
        self.0.rebuild_progress()
    }

    pub fn set_rebuild_priority(&self, priority: RebuildPriority) {
        self.0.set_rebuild_priority(priority);
    }

    #[must_use]
    pub fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        self.0.take_damaged()
    }

    #[must_use]
    pub fn restripe_progress(&self) -> Option<RestripeProgress> {
        self.0.restripe_progress()
    }

    pub async fn scrub_segment(&self, segment: SegmentIndex) -> Result<ScrubReport, StoreError> {
        self.0.scrub_segment(segment).await
    }

    pub async fn renew_checkpoint(&self) -> Result<(), StoreError> {
        self.0.renew_checkpoint().await
    }

    #[must_use]
    pub fn most_shared_blocks(&self, segment: SegmentIndex) -> u32 {
        self.0.most_shared_blocks(segment)
    }

    #[must_use]
    pub fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        self.0.snapshot_summary(volume)
    }

    #[must_use]
    pub fn usage(&self) -> PoolUsage {
        self.0.usage()
    }

    #[must_use]
    pub fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
        self.0.has_room(volume, bytes)
    }

    #[must_use]
    pub fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        self.0.rooms(volume)
    }

    pub fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        self.0.set_space_rule(volume, rule);
    }

    pub fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        self.0.bind_space(volume, is_bound);
    }

    #[must_use]
    pub fn room(&self) -> Option<Headroom> {
        self.0.room()
    }

    pub fn set_peer_room(&self, room: Option<Headroom>) {
        self.0.set_peer_room(room);
    }

    pub fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        self.0.set_on_both(volume, is_on_both);
    }

    pub fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        self.0.set_tier_policy(volume, policy);
    }

    #[must_use]
    pub fn fast_tier(&self) -> Option<FastTierUsage> {
        self.0.fast_tier()
    }

    pub async fn clone_volume(
        &self,
        clone: VolumeId,
        version: Version,
        record: &[u8],
        origin: VolumeId,
        snapshot: Version,
    ) -> Result<(), StoreError> {
        self.2.until_started().await;
        self.0.clone_volume(clone, version, record, origin, snapshot).await
    }

    #[must_use]
    pub fn origin(&self, volume: VolumeId) -> Option<(VolumeId, Version)> {
        self.0.origin(volume)
    }
}
