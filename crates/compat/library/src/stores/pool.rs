//! The released interface of a pool, with its defaults, and the product's pools behind it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::base::buffer::BufferPool;
use crate::cluster::lease::StoreHealth;
use crate::cluster::state::ControlState;
use crate::cluster::state::recovery::{Inventory, VolumeLabel};
use crate::convert::convert;
use crate::daemon::config::Config;
use crate::daemon::data::disk_pool::PoolOpenError;
use crate::daemon::data::driver::Kick;
use crate::daemon::data::pool::PoolError;
use crate::daemon::engine::{DiskChange, ExpandRequest, ExpansionPlan, PerformanceReport, PoolReport};
use crate::daemon::event_log::EventReporter;
use crate::disk::Engine;
use crate::store::interface::pool::TierPolicy;
use crate::store::interface::space::{Headroom, SpaceLimits, SpaceRule};
use crate::store::interface::{ChangeLog, SnapshotStore, SnapshotSummary};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_data_plane::data::{disk_pool, pool as current};

/// A block store with the management operations that the daemon needs.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait Pool: SnapshotStore + ChangeLog + 'static {
    fn report(&self) -> PoolReport;
    fn performance(&self) -> PerformanceReport {
        PerformanceReport::default()
    }
    fn polled(&self) -> Duration {
        Duration::ZERO
    }
    fn health(&self) -> StoreHealth;
    fn used_bytes(&self, volume: VolumeId) -> u64;
    fn snapshot_bytes(&self, volume: VolumeId) -> u64;
    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, PoolError>;
    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary;
    fn has_room(&self, volume: VolumeId, bytes: u64) -> bool;
    fn newest(&self, volume: VolumeId) -> Version;
    async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError>;
    async fn copy_inherited(
        &self,
        _clone: VolumeId,
        _from: BlockAddress,
    ) -> Result<Option<BlockAddress>, PoolError> {
        Err(current::cannot_detach().into())
    }
    async fn unlink_clone(&self, _clone: VolumeId) -> Result<(), PoolError> {
        Err(current::cannot_detach().into())
    }
    fn is_linked(&self, _volume: VolumeId) -> bool {
        false
    }
    fn volume_record(&self, volume: VolumeId) -> Option<Bytes>;
    async fn save_volume_record(&self, volume: VolumeId, record: &[u8]) -> Result<(), PoolError>;
    fn label(&self, _volume: VolumeId) -> Option<VolumeLabel> {
        None
    }
    async fn set_label(&self, _volume: VolumeId, _label: VolumeLabel) -> Result<(), PoolError> {
        Ok(())
    }
    fn check_label(&self, volume: VolumeId, label: Option<&VolumeLabel>) -> Result<(), PoolError> {
        match self.label(volume).zip(label) {
            Some((stored, label)) if !stored.is_same_volume(label) => {
                Err(current::id_conflict(&stored).into())
            }
            _ => Ok(()),
        }
    }
    fn inventory(&self) -> Option<Inventory> {
        None
    }
    fn is_rotational(&self) -> bool {
        false
    }
    fn keep_holes_after(&self, volume: VolumeId, through: Version);
    fn allow_format(&self, format: u32);
    fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule);
    fn set_tier_policy(&self, _volume: VolumeId, _policy: TierPolicy) {}
    fn bind_space(&self, volume: VolumeId, is_bound: bool);
    fn set_on_both(&self, volume: VolumeId, is_on_both: bool);
    fn room(&self) -> Option<Headroom>;
    fn set_peer_room(&self, room: Option<Headroom>);
    fn rooms(&self, volume: VolumeId) -> SpaceLimits;
    async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError>;
    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)>;
    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)>;
    async fn note_awaited(&self, blocks: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), String>;
    async fn change_disks(&self, change: DiskChange) -> Result<(), PoolError>;
    async fn expand(&self, request: ExpandRequest) -> Result<ExpansionPlan, PoolError> {
        let _ = request;
        Err(gemel_node::expansion::unsupported().into())
    }
    async fn close(&self) -> Result<(), PoolError>;
}

pub struct DiskPool(pub(super) disk_pool::DiskPool);

impl DiskPool {
    pub async fn open(
        engine: &Engine,
        kick: &Kick,
        config: &Config,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: &EventReporter,
    ) -> Result<Self, PoolOpenError> {
        Self::open_for(&ControlState::new(), (engine, kick), config, runtime, buffers, events).await
    }

    pub async fn open_for(
        state: &ControlState,
        (engine, kick): (&Engine, &Kick),
        node: &Config,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: &EventReporter,
    ) -> Result<Self, PoolOpenError> {
        disk_pool::DiskPool::open_for(state.product(), (engine, kick), node, runtime, buffers, events)
            .await
            .map(Self)
            .map_err(convert)
    }
}

macro_rules! pool_methods {
    ($inner:path) => {
        fn report(&self) -> PoolReport {
            convert(current::Pool::report($inner(self)))
        }

        fn performance(&self) -> PerformanceReport {
            current::Pool::performance($inner(self))
        }

        fn polled(&self) -> Duration {
            current::Pool::polled($inner(self))
        }

        fn health(&self) -> StoreHealth {
            current::Pool::health($inner(self))
        }

        fn used_bytes(&self, volume: VolumeId) -> u64 {
            current::Pool::used_bytes($inner(self), volume)
        }

        fn snapshot_bytes(&self, volume: VolumeId) -> u64 {
            current::Pool::snapshot_bytes($inner(self), volume)
        }

        async fn open_volume(
            &self,
            volume: VolumeId,
            is_new: bool,
            origin: Option<(VolumeId, Version)>,
        ) -> Result<u64, PoolError> {
            convert(current::Pool::open_volume($inner(self), volume, is_new, origin).await)
        }

        fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
            current::Pool::snapshot_summary($inner(self), volume)
        }

        fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
            current::Pool::has_room($inner(self), volume, bytes)
        }

        fn newest(&self, volume: VolumeId) -> Version {
            current::Pool::newest($inner(self), volume)
        }

        async fn create_replica(
            &self,
            volume: VolumeId,
            record: &[u8],
            origin: Option<(VolumeId, Version)>,
        ) -> Result<(), PoolError> {
            convert(current::Pool::create_replica($inner(self), volume, record, origin).await)
        }

        async fn copy_inherited(
            &self,
            clone: VolumeId,
            from: BlockAddress,
        ) -> Result<Option<BlockAddress>, PoolError> {
            convert(current::Pool::copy_inherited($inner(self), clone, from).await)
        }

        async fn unlink_clone(&self, clone: VolumeId) -> Result<(), PoolError> {
            convert(current::Pool::unlink_clone($inner(self), clone).await)
        }

        fn is_linked(&self, volume: VolumeId) -> bool {
            current::Pool::is_linked($inner(self), volume)
        }

        fn volume_record(&self, volume: VolumeId) -> Option<Bytes> {
            current::Pool::volume_record($inner(self), volume)
        }

        async fn save_volume_record(&self, volume: VolumeId, record: &[u8]) -> Result<(), PoolError> {
            convert(current::Pool::save_volume_record($inner(self), volume, record).await)
        }

        fn label(&self, volume: VolumeId) -> Option<VolumeLabel> {
            current::Pool::label($inner(self), volume)
        }

        async fn set_label(&self, volume: VolumeId, label: VolumeLabel) -> Result<(), PoolError> {
            convert(current::Pool::set_label($inner(self), volume, label).await)
        }

        fn check_label(&self, volume: VolumeId, label: Option<&VolumeLabel>) -> Result<(), PoolError> {
            convert(current::Pool::check_label($inner(self), volume, label))
        }

        fn inventory(&self) -> Option<Inventory> {
            current::Pool::inventory($inner(self))
        }

        fn is_rotational(&self) -> bool {
            current::Pool::is_rotational($inner(self))
        }

        fn keep_holes_after(&self, volume: VolumeId, through: Version) {
            current::Pool::keep_holes_after($inner(self), volume, through);
        }

        fn allow_format(&self, format: u32) {
            current::Pool::allow_format($inner(self), format);
        }

        fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
            current::Pool::set_space_rule($inner(self), volume, rule);
        }

        fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
            current::Pool::set_tier_policy($inner(self), volume, policy);
        }

        fn bind_space(&self, volume: VolumeId, is_bound: bool) {
            current::Pool::bind_space($inner(self), volume, is_bound);
        }

        fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
            current::Pool::set_on_both($inner(self), volume, is_on_both);
        }

        fn room(&self) -> Option<Headroom> {
            current::Pool::room($inner(self))
        }

        fn set_peer_room(&self, room: Option<Headroom>) {
            current::Pool::set_peer_room($inner(self), room);
        }

        fn rooms(&self, volume: VolumeId) -> SpaceLimits {
            current::Pool::rooms($inner(self), volume)
        }

        async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError> {
            convert(current::Pool::delete_volume($inner(self), volume).await)
        }

        fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
            current::Pool::take_damaged($inner(self))
        }

        fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)> {
            current::Pool::awaited($inner(self))
        }

        async fn note_awaited(&self, blocks: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), String> {
            convert(current::Pool::note_awaited($inner(self), blocks).await)
        }

        async fn change_disks(&self, change: DiskChange) -> Result<(), PoolError> {
            convert(current::Pool::change_disks($inner(self), convert(change)).await)
        }

        async fn expand(&self, request: ExpandRequest) -> Result<ExpansionPlan, PoolError> {
            convert(
                current::Pool::expand_with_parity($inner(self), request, None).await.map(|(plan, _)| plan),
            )
        }

        async fn close(&self) -> Result<(), PoolError> {
            convert(current::Pool::close($inner(self)).await)
        }
    };
}

impl Pool for DiskPool {
    pool_methods!(disks);
}

#[cfg(feature = "memory-pool")]
impl Pool for crate::daemon::data::memory_pool::MemoryPool {
    pool_methods!(std::convert::identity);
}

fn disks(pool: &DiskPool) -> &disk_pool::DiskPool {
    &pool.0
}
