//! Lets the data plane use a pool that has only the released trait.

use std::any::Any;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::adapter::{Adapter, Own};
use crate::cluster::lease::StoreHealth;
use crate::cluster::state::recovery::{Inventory, VolumeLabel};
use crate::convert::convert;
use crate::daemon::data::disk_pool::DiskPool;
use crate::daemon::data::pool::Pool;
use crate::daemon::engine::PerformanceReport;
use crate::store::interface::SnapshotSummary;
use crate::store::interface::pool::TierPolicy;
use crate::store::interface::space::{Headroom, SpaceLimits, SpaceRule};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_data_plane::data::{disk_pool, pool as current};
use gemel_node::engine::DiskChange;
use gemel_node::internal_requests::PoolOutlook;
use gemel_store_api::outlook::Compression;

/// A released pool as one of the product's.
pub struct PoolAdapter<P> {
    pub(super) pool: Rc<P>,
    store: Rc<Own<P>>,
}

impl<P: Pool> PoolAdapter<P> {
    pub(super) fn new(pool: Rc<P>) -> Rc<Self> {
        Rc::new(Self { store: Adapter::own(pool.clone()), pool })
    }

    /// The product's pool, if it is one. Others lack what the released trait has no method for.
    fn disks(&self) -> Option<&disk_pool::DiskPool> {
        <dyn Any>::downcast_ref::<DiskPool>(&*self.pool).map(|pool| &pool.0)
    }
}

impl<P: Pool> current::Pool for PoolAdapter<P> {
    type Store = Own<P>;

    fn store(&self) -> &Rc<Own<P>> {
        &self.store
    }

    fn report(&self) -> gemel_node::engine::PoolReport {
        convert(self.pool.report())
    }

    fn performance(&self) -> PerformanceReport {
        self.pool.performance()
    }

    fn polled(&self) -> Duration {
        self.pool.polled()
    }

    fn health(&self) -> StoreHealth {
        self.pool.health()
    }

    fn used_bytes(&self, volume: VolumeId) -> u64 {
        self.pool.used_bytes(volume)
    }

    fn snapshot_bytes(&self, volume: VolumeId) -> u64 {
        self.pool.snapshot_bytes(volume)
    }

    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, current::PoolError> {
        convert(self.pool.open_volume(volume, is_new, origin).await)
    }

    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        self.pool.snapshot_summary(volume)
    }

    fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
        self.pool.has_room(volume, bytes)
    }

    fn newest(&self, volume: VolumeId) -> Version {
        self.pool.newest(volume)
    }

    async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), current::PoolError> {
        convert(self.pool.create_replica(volume, record, origin).await)
    }

    async fn copy_inherited(
        &self,
        clone: VolumeId,
        from: BlockAddress,
    ) -> Result<Option<BlockAddress>, current::PoolError> {
        convert(self.pool.copy_inherited(clone, from).await)
    }

    async fn unlink_clone(&self, clone: VolumeId) -> Result<(), current::PoolError> {
        convert(self.pool.unlink_clone(clone).await)
    }

    fn is_linked(&self, volume: VolumeId) -> bool {
        self.pool.is_linked(volume)
    }

    fn volume_record(&self, volume: VolumeId) -> Option<Bytes> {
        self.pool.volume_record(volume)
    }

    async fn save_volume_record(&self, volume: VolumeId, record: &[u8]) -> Result<(), current::PoolError> {
        convert(self.pool.save_volume_record(volume, record).await)
    }

    fn label(&self, volume: VolumeId) -> Option<VolumeLabel> {
        self.pool.label(volume)
    }

    async fn set_label(&self, volume: VolumeId, label: VolumeLabel) -> Result<(), current::PoolError> {
        convert(self.pool.set_label(volume, label).await)
    }

    fn check_label(&self, volume: VolumeId, label: Option<&VolumeLabel>) -> Result<(), current::PoolError> {
        convert(self.pool.check_label(volume, label))
    }

    fn inventory(&self) -> Option<Inventory> {
        self.pool.inventory()
    }

    fn is_rotational(&self) -> bool {
        self.pool.is_rotational()
    }

    fn keep_holes_after(&self, volume: VolumeId, through: Version) {
        self.pool.keep_holes_after(volume, through);
    }

    fn allow_format(&self, format: u32) {
        self.pool.allow_format(format);
    }

    fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        self.pool.set_space_rule(volume, rule);
    }

    fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        self.pool.set_tier_policy(volume, policy);
    }

    fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        self.pool.bind_space(volume, is_bound);
    }

    fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        self.pool.set_on_both(volume, is_on_both);
    }

    fn set_local(&self, volume: VolumeId) {
        self.pool.set_on_both(volume, false);
    }

    fn room(&self) -> Option<Headroom> {
        self.pool.room()
    }

    fn set_peer_room(&self, room: Option<Headroom>) {
        self.pool.set_peer_room(room);
    }

    fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        self.pool.rooms(volume)
    }

    async fn delete_volume(&self, volume: VolumeId) -> Result<(), current::PoolError> {
        convert(self.pool.delete_volume(volume).await)
    }

    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        self.pool.take_damaged()
    }

    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)> {
        self.pool.awaited()
    }

    async fn note_awaited(
        &self,
        blocks: &BTreeSet<(VolumeId, BlockAddress)>,
    ) -> Result<(), gemel_message::Message> {
        convert(self.pool.note_awaited(blocks).await)
    }

    async fn change_disks(&self, change: DiskChange) -> Result<(), current::PoolError> {
        convert(self.pool.change_disks(convert(change)).await)
    }

    async fn close(&self) -> Result<(), current::PoolError> {
        convert(self.pool.close().await)
    }

    async fn recount(&self) -> Result<(), current::PoolError> {
        match self.disks() {
            Some(pool) => pool.recount().await,
            None => Ok(()),
        }
    }

    async fn unblock_merges(&self, volume: VolumeId) -> Result<(), current::PoolError> {
        match self.disks() {
            Some(pool) => pool.unblock_merges(volume).await,
            None => Ok(()),
        }
    }

    fn set_compression(&self, volume: VolumeId, compression: Compression) {
        if let Some(pool) = self.disks() {
            pool.set_compression(volume, compression);
        }
    }

    fn begin_compressing(&self) {
        if let Some(pool) = self.disks() {
            pool.begin_compressing();
        }
    }

    fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        match self.disks() {
            Some(pool) => pool.shortage_bytes(free_bytes),
            None => self.room().map_or(0, |room| free_bytes.saturating_sub(room.free_bytes)),
        }
    }

    fn is_freeing_space(&self) -> bool {
        match self.disks() {
            Some(pool) => pool.is_freeing_space(),
            None => false,
        }
    }

    fn set_peer_freeing_space(&self, is_freeing: bool) {
        if let Some(pool) = self.disks() {
            pool.set_peer_freeing_space(is_freeing);
        }
    }

    fn settings(&self, volume: VolumeId) -> VolumeSettings {
        match self.disks() {
            Some(pool) => pool.settings(volume),
            None => VolumeSettings::default(),
        }
    }

    async fn set_settings(
        &self,
        volume: VolumeId,
        label: VolumeLabel,
        settings: VolumeSettings,
    ) -> Result<(), current::PoolError> {
        match self.disks() {
            Some(pool) => pool.set_settings(volume, label, settings).await,
            None => self.set_label(volume, label).await,
        }
    }

    fn saved_bytes(&self, volume: VolumeId) -> u64 {
        match self.disks() {
            Some(pool) => pool.saved_bytes(volume),
            None => 0,
        }
    }

    fn set_peer_capacity(&self, capacity_bytes: Option<u64>, is_enforced: bool) {
        if let Some(pool) = self.disks() {
            pool.set_peer_capacity(capacity_bytes, is_enforced);
        }
    }

    fn set_peer_deleted(&self, bytes: u64) {
        if let Some(pool) = self.disks() {
            pool.set_peer_deleted(bytes);
        }
    }

    fn set_deleted(&self, volumes: BTreeSet<VolumeId>) {
        if let Some(pool) = self.disks() {
            pool.set_deleted(volumes);
        }
    }

    fn deleted_bytes(&self) -> u64 {
        match self.disks() {
            Some(pool) => pool.deleted_bytes(),
            None => 0,
        }
    }

    fn outlook(&self) -> PoolOutlook {
        match self.disks() {
            Some(pool) => pool.outlook(),
            None => PoolOutlook::default(),
        }
    }
}
