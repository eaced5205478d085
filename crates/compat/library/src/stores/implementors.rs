//! The released traits for the product's stores.

use std::rc::Rc;

use bytes::Bytes;

use super::adapter::Adapter;
use super::writes::to_current;
use crate::base::checksum::Crc32;
use crate::daemon::data::disk_pool::DiskPool;
use crate::mirror::Mirror;
use crate::pair::ServedStore;
use crate::sim::memory_store::MemoryStore;
use crate::store::Store;
use crate::store::appends::WaitingAppends;
use crate::store::interface::{
    BlockRun, BlockStore, BlockWrite, ChangeLog, ChangedRun, Changes, Prepared, SharedBlocks, SnapshotEntry,
    SnapshotStore, StoreError, WriteScope,
};
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_data_plane::data::pool::Pool as _;
use gemel_store_api as api;

/// A store that is, or wraps, one of the product's.
trait Current {
    type Inner;

    fn current(&self) -> impl std::ops::Deref<Target = Self::Inner>;

    fn waiting(&self) -> Option<&Rc<WaitingAppends>> {
        None
    }
}

macro_rules! block_methods {
    () => {
        #[inline]
        fn start_append(
            &self,
            volume: VolumeId,
            version: Version,
            writes: Vec<BlockWrite>,
        ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
            self.waiting().inspect(|waiting| waiting.start_all());
            let store = self.current();
            let append: LocalBoxFuture<'static, Result<(), StoreError>> =
                Box::pin(api::BlockStore::start_append(&*store, volume, version, to_current(&writes))?);
            Ok(append)
        }

        fn append(
            &self,
            volume: VolumeId,
            version: Version,
            writes: Vec<BlockWrite>,
        ) -> impl Future<Output = Result<(), StoreError>> + 'static {
            if let Some(waiting) = self.waiting() {
                return waiting.append(volume, version, to_current(&writes));
            }
            let started = BlockStore::start_append(self, volume, version, writes);
            Box::pin(async { started?.await })
        }

        async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
            api::BlockStore::prepare(&*self.current(), volume, &to_current(writes)).await
        }

        async fn share(
            &self,
            source: VolumeId,
            from: BlockAddress,
            count: u64,
        ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
            api::BlockStore::share(&*self.current(), source, from, count).await
        }

        fn reach(&self) -> WriteScope {
            api::BlockStore::reach(&*self.current())
        }

        fn may_be_elsewhere(&self) -> bool {
            api::BlockStore::may_be_elsewhere(&*self.current())
        }

        async fn read(
            &self,
            volume: VolumeId,
            address: BlockAddress,
            count: u64,
        ) -> Result<Vec<Bytes>, StoreError> {
            api::BlockStore::read(&*self.current(), volume, address, count).await
        }

        async fn allocation(
            &self,
            volume: VolumeId,
            address: BlockAddress,
            count: u64,
            limit: usize,
        ) -> Result<Vec<BlockRun>, StoreError> {
            api::BlockStore::allocation(&*self.current(), volume, address, count, limit).await
        }

        async fn flush(&self) -> Result<(), StoreError> {
            if let Some(waiting) = self.waiting() {
                waiting.until_started().await;
            }
            api::BlockStore::flush(&*self.current()).await
        }

        async fn read_cached(
            &self,
            volume: VolumeId,
            address: BlockAddress,
            count: u64,
        ) -> Result<Vec<Bytes>, StoreError> {
            api::BlockStore::fetch(&*self.current(), volume, address, count, ReadMode::Cached)
                .await
                .map(Fetched::into_data)
        }
    };
}

macro_rules! snapshot_methods {
    () => {
        fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError> {
            api::SnapshotStore::snapshots(&*self.current(), volume)
        }

        fn snapshot_versions(&self, volume: VolumeId) -> Result<Rc<Vec<Version>>, StoreError> {
            api::SnapshotStore::snapshot_versions(&*self.current(), volume)
        }

        async fn read_at(
            &self,
            volume: VolumeId,
            at: Version,
            address: BlockAddress,
            count: u64,
        ) -> Result<Vec<Bytes>, StoreError> {
            api::SnapshotStore::read_at(&*self.current(), volume, at, address, count).await
        }

        async fn allocation_at(
            &self,
            volume: VolumeId,
            at: Version,
            address: BlockAddress,
            count: u64,
            limit: usize,
        ) -> Result<Vec<BlockRun>, StoreError> {
            api::SnapshotStore::allocation_at(&*self.current(), volume, at, address, count, limit).await
        }

        async fn changed_between(
            &self,
            volume: VolumeId,
            since: Version,
            at: Version,
            from: BlockAddress,
            limit: usize,
        ) -> Result<Changes, StoreError> {
            api::SnapshotStore::changed_between(&*self.current(), volume, since, at, from, limit).await
        }

        async fn checksums(
            &self,
            volume: VolumeId,
            at: Option<Version>,
            address: BlockAddress,
            count: u64,
        ) -> Result<Vec<(BlockAddress, Crc32)>, StoreError> {
            api::SnapshotStore::checksums(&*self.current(), volume, at, address, count).await
        }
    };
}

macro_rules! local_methods {
    () => {
        async fn checksum(
            &self,
            volume: VolumeId,
            at: Option<Version>,
            address: BlockAddress,
        ) -> Result<Option<Crc32>, StoreError> {
            api::LocalStore::checksum(&*self.current(), volume, at, address).await
        }

        fn set_aside(&self, volume: VolumeId) -> Vec<SnapshotEntry> {
            api::LocalStore::set_aside(&*self.current(), volume)
        }

        fn takes_late_snapshots(&self, volume: VolumeId) -> bool {
            api::LocalStore::takes_late_snapshots(&*self.current(), volume)
        }

        async fn restore(
            &self,
            volume: VolumeId,
            at: Version,
            address: BlockAddress,
            data: Bytes,
        ) -> Result<bool, StoreError> {
            api::Restore::restore(&*self.current(), volume, at, address, data).await
        }

        #[inline]
        fn start_append_at(
            &self,
            volume: VolumeId,
            version: Version,
            writes: Vec<BlockWrite>,
        ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
            self.waiting().inspect(|waiting| waiting.start_all());
            let store = self.current();
            let append: LocalBoxFuture<'static, Result<(), StoreError>> =
                Box::pin(api::LocalStore::start_append_at(&*store, volume, version, to_current(&writes))?);
            Ok(append)
        }
    };
}

macro_rules! change_methods {
    () => {
        async fn changed_since(
            &self,
            volume: VolumeId,
            since: Version,
            from: BlockAddress,
            limit: usize,
        ) -> Result<Changes, StoreError> {
            api::ChangeLog::changed_since(&*self.current(), volume, since, from, limit).await
        }

        async fn history_since(
            &self,
            volume: VolumeId,
            since: Version,
            from: BlockAddress,
            count: u64,
        ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError> {
            api::ChangeLog::history_since(&*self.current(), volume, since, from, count).await
        }
    };
}

macro_rules! local_store {
    ($Type:ty, |$this:ident| -> &$Inner:ty { $inner:expr } $(, $waiting:expr)?) => {
        impl Current for $Type {
            type Inner = $Inner;

            fn current(&self) -> impl std::ops::Deref<Target = $Inner> {
                let $this = self;
                $inner
            }

            $(fn waiting(&self) -> Option<&Rc<WaitingAppends>> {
                let $this = self;
                Some($waiting)
            })?
        }

        impl BlockStore for $Type {
            block_methods!();
        }

        impl SnapshotStore for $Type {
            snapshot_methods!();
            local_methods!();
        }

        impl ChangeLog for $Type {
            change_methods!();
        }
    };
}

local_store!(Store, |store| -> &gemel_store::Store { &store.0 }, &store.2);
local_store!(MemoryStore, |store| -> &MemoryStore { store });
local_store!(DiskPool, |pool| -> &gemel_store::Store { &**pool.0.store() });
#[cfg(feature = "memory-pool")]
local_store!(crate::daemon::data::memory_pool::MemoryPool, |pool| -> &MemoryStore { &**pool.store() });

impl<S: SnapshotStore + 'static> Current for Mirror<S> {
    type Inner = gemel_mirror::Mirror<Adapter<S>>;

    fn current(&self) -> impl std::ops::Deref<Target = Self::Inner> {
        self.local.enable_restore();
        &self.inner
    }
}

impl<S: SnapshotStore + 'static> BlockStore for Mirror<S> {
    block_methods!();
}

impl<S: SnapshotStore + 'static> SnapshotStore for Mirror<S> {
    snapshot_methods!();

    /// History is not part of a mirror's chain.
    fn start_append_at(
        &self,
        _: VolumeId,
        _: Version,
        _: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        Err::<std::future::Ready<_>, _>(StoreError::Offline)
    }
}

impl<S: SnapshotStore + 'static> Current for ServedStore<S> {
    type Inner = gemel_pair::ServedStore<Adapter<S>>;

    fn current(&self) -> impl std::ops::Deref<Target = Self::Inner> {
        Box::new(match self {
            Self::Local(store) => gemel_pair::ServedStore::Local(Adapter::new(store.clone())),
            Self::Mirrored(mirror, permit) => {
                gemel_pair::ServedStore::Mirrored(mirror.current().clone(), permit.clone())
            }
        })
    }
}

impl<S: SnapshotStore + 'static> BlockStore for ServedStore<S> {
    block_methods!();
}

impl<S: SnapshotStore + 'static> SnapshotStore for ServedStore<S> {
    snapshot_methods!();

    async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        self.local().checksum(volume, at, address).await
    }

    async fn restore(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError> {
        self.local().restore(volume, at, address, data).await
    }

    fn set_aside(&self, volume: VolumeId) -> Vec<SnapshotEntry> {
        self.local().set_aside(volume)
    }

    fn takes_late_snapshots(&self, volume: VolumeId) -> bool {
        self.local().takes_late_snapshots(volume)
    }

    fn start_append_at(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        let Self::Local(store) = self else { return Err(StoreError::Offline) };
        store.start_append_at(volume, version, writes)
    }
}
