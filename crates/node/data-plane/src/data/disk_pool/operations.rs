//! Implements [`Pool`] for the store on real disks.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::super::pool::{Pool, PoolError};
use super::super::{labels, ownership, pool_format};
use super::DiskPool;
use gemel_array::superblock::{KEYED_FORMAT, SHARING_FORMAT};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::recovery::{Inventory, VolumeLabel};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::{Message, ToMessage, message};
use gemel_node::disks::DiskChange;
use gemel_node::engine::{ExpandRequest, ExpansionPlan, PerformanceReport, PoolReport};
use gemel_node::internal_requests::PoolOutlook;
use gemel_store::Store;
use gemel_store_api::outlook::Compression;
use gemel_store_api::pool::TierPolicy;
use gemel_store_api::source::SourceLink;
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};
use gemel_store_api::{SnapshotSummary, StoreError};

impl Pool for DiskPool {
    type Store = Store;

    fn store(&self) -> &Rc<Store> {
        &self.store
    }

    fn report(&self) -> PoolReport {
        self.pool_report()
    }

    fn performance(&self) -> PerformanceReport {
        self.performance_report()
    }

    fn polled(&self) -> Duration {
        self.discovery.kick.polled()
    }

    fn health(&self) -> StoreHealth {
        if self.store.is_offline() {
            StoreHealth::Gone
        } else if self.store.array().stalled_for() >= STALL_TIMEOUT {
            StoreHealth::Stuck
        } else {
            StoreHealth::Well
        }
    }

    fn is_write_stalled(&self) -> bool {
        self.store.poll_write_stall()
    }

    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        self.store.snapshot_summary(volume)
    }

    fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
        self.store.has_room(volume, bytes)
    }

    fn used_bytes(&self, volume: VolumeId) -> u64 {
        self.store.volume_used_bytes(volume)
    }

    fn snapshot_bytes(&self, volume: VolumeId) -> u64 {
        self.store.volume_snapshot_bytes(volume)
    }

    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, PoolError> {
        let known = self.store.volumes().into_iter().find(|(id, _, _)| *id == volume);
        match known {
            Some((_, _, newest)) => Ok(newest.sequence + 1),
            None if is_new => {
                self.create(volume, &[], origin).await?;
                Ok(1)
            }
            None => Err(message!("pool-volume-data-missing").into()),
        }
    }

    fn newest(&self, volume: VolumeId) -> Version {
        self.store.newest(volume).unwrap_or_default()
    }

    async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError> {
        if self.store.newest(volume).is_some() {
            return Ok(());
        }
        self.create(volume, record, origin).await
    }

    async fn copy_inherited(
        &self,
        clone: VolumeId,
        from: BlockAddress,
    ) -> Result<Option<BlockAddress>, PoolError> {
        self.store
            .in_background(1.0, self.store.copy_inherited(clone, from))
            .await
            .map_err(|error| error.to_message().into())
    }

    fn disk_store(&self) -> Option<&Store> {
        Some(&self.store)
    }

    async fn shrink(&self, slots: &[u8], is_dry_run: bool) -> Result<u64, PoolError> {
        self.shrink_pool(slots, is_dry_run).await
    }

    async fn cancel_shrink(&self) -> Result<(), PoolError> {
        self.cancel_shrinking().await
    }

    fn set_paces(&self, [scrub, restripe]: [gemel_cluster::state::job::Pace; 2]) {
        self.scrubber.pace.set(scrub);
        self.store.set_restripe_pace(restripe.is_paused, restripe.bytes_per_second);
    }

    async fn unlink_clone(&self, clone: VolumeId) -> Result<(), PoolError> {
        self.store.unlink_clone(clone).await.map_err(|error| error.to_message().into())
    }

    async fn recount(&self) -> Result<(), PoolError> {
        self.store.merge_map().await.map_err(|error| error.to_message().into())
    }

    async fn overcount_bytes(&self) -> Option<u64> {
        self.store.overcount_bytes().await
    }

    async fn unblock_merges(&self, volume: VolumeId) -> Result<(), PoolError> {
        /// The errors may be transient. After twice as long, the pool may have to go offline.
        const DELAY: std::time::Duration = std::time::Duration::from_secs(15);
        if gemel_store::merges_blocked_for(&self.store) < DELAY {
            return Ok(());
        }
        gemel_store::abandon_lost_rows(&self.store, volume).await.map_err(|error| error.to_message().into())
    }

    fn is_linked(&self, volume: VolumeId) -> bool {
        self.store.origin(volume).is_some()
    }

    fn volume_record(&self, volume: VolumeId) -> Option<Bytes> {
        self.records.get(volume).map(|record| record.replica.into())
    }

    async fn save_volume_record(&self, volume: VolumeId, replica: &[u8]) -> Result<(), PoolError> {
        self.records.change(volume, |record| record.replica = replica.to_vec()).await
    }

    fn label(&self, volume: VolumeId) -> Option<VolumeLabel> {
        self.records.get(volume)?.label
    }

    async fn set_label(&self, volume: VolumeId, label: VolumeLabel) -> Result<(), PoolError> {
        self.records.set_label(volume, label, None).await
    }

    fn inventory(&self) -> Option<Inventory> {
        Some(self.records.inventory(self.is_rolled_back))
    }

    fn is_rotational(&self) -> bool {
        self.is_rotational
    }

    fn keep_holes_after(&self, volume: VolumeId, through: Version) {
        self.store.keep_holes_after(volume, through);
    }

    fn allow_format(&self, format: u32) {
        self.store.array().allow_format(pool_format::of_control_format(format));
        self.store.allow_sharing(self.store.array().allows(SHARING_FORMAT));
        if self.store.array().allows(KEYED_FORMAT)
            && let Some(secret) = self.block_secret.take()
        {
            let store = self.store.clone();
            gemel_threads::spawn_local(async move { store.use_keyed_checksums(secret).await });
        }
    }

    fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        self.store.set_tier_policy(volume, policy);
    }

    async fn expand_with_parity(
        &self,
        request: ExpandRequest,
        parity: Option<u32>,
    ) -> Result<(ExpansionPlan, (u32, u32)), PoolError> {
        self.expand_pool(request, parity).await
    }

    fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        self.store.set_space_rule(volume, rule);
    }

    fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        self.store.bind_space(volume, is_bound);
    }

    fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        self.store.set_on_both(volume, is_on_both);
    }

    fn set_local(&self, volume: VolumeId) {
        self.store.set_local(volume);
    }

    fn room(&self) -> Option<Headroom> {
        self.store.room()
    }

    fn set_peer_room(&self, room: Option<Headroom>) {
        self.store.set_peer_room(room);
    }

    fn set_peer_capacity(&self, capacity_bytes: Option<u64>, is_enforced: bool) {
        self.store.set_peer_capacity(capacity_bytes, is_enforced);
    }

    fn set_peer_deleted(&self, bytes: u64) {
        self.store.set_peer_deleted(bytes);
    }

    fn set_deleted(&self, volumes: BTreeSet<VolumeId>) {
        self.store.set_deleted(volumes);
    }

    fn deleted_bytes(&self) -> u64 {
        self.store.deleted_bytes()
    }

    fn outlook(&self) -> PoolOutlook {
        self.pool_outlook()
    }

    fn set_compression(&self, volume: VolumeId, compression: Compression) {
        self.store.set_compression(volume, compression);
    }

    fn begin_compressing(&self) {
        self.store.begin_compressing();
    }

    fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        self.store.shortage_bytes(free_bytes)
    }

    fn is_freeing_space(&self) -> bool {
        self.store.is_freeing_space()
    }

    fn set_peer_freeing_space(&self, is_freeing: bool) {
        self.store.set_peer_freeing_space(is_freeing);
    }

    fn settings(&self, volume: VolumeId) -> VolumeSettings {
        self.records.settings(volume)
    }

    async fn set_settings(
        &self,
        id: VolumeId,
        label: VolumeLabel,
        own: VolumeSettings,
    ) -> Result<(), PoolError> {
        self.records.set_label(id, label, Some(own)).await
    }

    fn saved_bytes(&self, volume: VolumeId) -> u64 {
        self.store.volume_saved_bytes(volume)
    }

    fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        self.store.rooms(volume)
    }

    async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError> {
        self.store.set_space_rule(volume, SpaceRule::default());
        self.store.set_tier_policy(volume, TierPolicy::Auto);
        self.store.bind_space(volume, false);
        match self.records.drop_volume(volume).await {
            Ok(()) | Err(StoreError::NoSuchVolume(_)) => Ok(()),
            Err(error) => Err(PoolError::from(error.to_message())),
        }
    }

    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        self.store.take_damaged()
    }

    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)> {
        let awaited = self.registry.pages().awaited.into_iter();
        awaited.map(|(volume, address)| (VolumeId(volume), BlockAddress(address))).collect()
    }

    async fn note_awaited(&self, blocks: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), Message> {
        let blocks = blocks.iter().map(|(volume, address)| (volume.0, address.0)).collect();
        self.registry.change(|pages| pages.awaited = blocks).await
    }

    async fn check_disks(&self, change: &DiskChange) -> Result<(), PoolError> {
        self.check_change(change).await
    }

    async fn change_disks(&self, change: DiskChange) -> Result<(), PoolError> {
        let changed = self.do_change(change).await;
        self.departures.save(self.store.array()).await;
        changed
    }

    async fn close(&self) -> Result<(), PoolError> {
        self.damage.save().await;
        if !self.store.is_offline() {
            labels::scrub_headers(self.store.array(), &self.encryption, CLOSE_TIMEOUT).await;
        }
        self.store.close().await;
        // A failure here loses no data. A very recent copy of the pool would just not be detected as stale.
        let _ = self.registry.change(|pages| ownership::note_generation(self.store.array(), pages)).await;
        Ok(())
    }
}

impl DiskPool {
    /// Creates a volume in the store.
    async fn create(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError> {
        if self.store.has_remains_of(volume) {
            return Err(message!("pool-former-copy-not-freed").into());
        }
        // Earlier releases, which would show uncopied blocks as zeros, cannot open a pool that has its key.
        if origin.and_then(SourceLink::of_origin).is_some() && !self.store.array().block_key().is_set() {
            return Err(message!("pool-takes-no-migration").into());
        }
        let version = Version::default();
        let created = match origin {
            None => self.store.put_volume(volume, version, record).await,
            Some((origin, snapshot)) => {
                self.store.clone_volume(volume, version, record, origin, snapshot).await
            }
        };
        created.map_err(|error| PoolError::from(error.to_message()))
    }
}

/// How long a disk may stall before the other node may take over. Only a node with a working store renews its lease.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the check of an encryption header.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
