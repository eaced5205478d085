//! The block store under a served volume: the local store, or the mirror guarded by the right to serve.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;

use bytes::Bytes;
use futures::future::Either;

use super::mutant::{self, Mutant};
use gemel_base::read_plan::{self, Fetched, ReadMode};
use gemel_base::signal::Signal;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_mirror::Mirror;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{
    BlockRun, BlockStore, BlockWrite, Changes, Prepared, Restore, SharedBlocks, SnapshotEntry, SnapshotStore,
    StoreError, WriteScope,
};

/// Where the blocks of a served volume are stored.
pub enum ServedStore<S> {
    /// On this node only.
    Local(Rc<S>),
    /// On both nodes. A read is valid only if this node had the right to serve when it completed. A write needs no such
    /// check, because it is acknowledged only with the replica's reply in the same epoch, or under the committed
    /// in-sync set.
    Mirrored(Mirror<S>, Rc<Permit>),
}

/// The right to serve a volume (I5).
pub struct Permit {
    is_given: Box<dyn Fn() -> bool>,
    may_have_changed: Signal,
    has_ended: Cell<bool>,
}

impl Permit {
    /// A permit that is valid while `is_given` returns true.
    pub(super) fn new(is_given: impl Fn() -> bool + 'static) -> Self {
        Self {
            is_given: Box::new(is_given),
            may_have_changed: Signal::default(),
            has_ended: Cell::new(false),
        }
    }

    /// Whether the permit is valid now.
    pub(crate) fn is_given(&self) -> bool {
        !self.has_ended.get() && (self.is_given)()
    }

    /// Wakes the tasks that are waiting for the permit.
    pub(super) fn look_again(&self) {
        self.may_have_changed.notify();
    }

    /// Revokes the permit permanently.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
        self.look_again();
    }

    /// Returns the result of a read once this node may serve; until then the result is not valid (I5, I9).
    async fn once_permitted<T>(&self, found: T) -> Result<T, StoreError> {
        self.until_given().await?;
        Ok(found)
    }

    /// Waits until the permit is valid. Fails if it was revoked.
    async fn until_given(&self) -> Result<(), StoreError> {
        if mutant::is(Mutant::ReadWithoutPermit) {
            return Ok(());
        }
        self.may_have_changed.until(|| self.has_ended.get() || (self.is_given)()).await;
        if self.has_ended.get() { Err(StoreError::Offline) } else { Ok(()) }
    }
}

impl<S: Restore + 'static> BlockStore for ServedStore<S> {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        Ok(match self {
            Self::Local(store) => Either::Left(store.start_append(volume, version, writes)?),
            Self::Mirrored(mirror, _) => Either::Right(mirror.start_append(volume, version, writes)?),
        })
    }

    async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget) {
        match self {
            Self::Local(store) => store.pace_copy(volume, blocks, target).await,
            Self::Mirrored(mirror, _) => mirror.pace_copy(volume, blocks, target).await,
        }
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        match self {
            Self::Local(store) => store.prepare(volume, writes).await,
            Self::Mirrored(mirror, _) => mirror.prepare(volume, writes).await,
        }
    }

    fn may_be_elsewhere(&self) -> bool {
        match self {
            Self::Local(store) => store.may_be_elsewhere(),
            Self::Mirrored(mirror, _) => mirror.may_be_elsewhere(),
        }
    }

    fn is_starved(&self) -> bool {
        match self {
            Self::Local(store) => store.is_starved(),
            Self::Mirrored(mirror, _) => mirror.is_starved(),
        }
    }

    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
        match self {
            Self::Local(store) => store.share(source, from, count).await,
            Self::Mirrored(mirror, permit) => {
                permit.once_permitted(mirror.share(source, from, count).await?).await
            }
        }
    }

    fn reach(&self) -> WriteScope {
        match self {
            Self::Local(store) => store.reach(),
            Self::Mirrored(mirror, _) => mirror.reach(),
        }
    }

    async fn fetch(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        mut mode: ReadMode,
    ) -> Result<Fetched, StoreError> {
        let (mirror, permit) = match self {
            Self::Local(store) => return store.fetch(volume, address, count, mode).await,
            Self::Mirrored(mirror, permit) => (mirror, permit),
        };
        loop {
            match mirror.fetch(volume, address, count, mode).await? {
                data @ Fetched::Data(_) => return permit.once_permitted(data).await,
                plan if permit.is_given() || read_plan::is(read_plan::Mutant::WithoutPermit) => {
                    return Ok(plan);
                }
                // A plan must not keep its segments pinned while it waits.
                Fetched::Plan(_) => mode = ReadMode::Cached,
            }
        }
    }

    async fn allocation(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        match self {
            Self::Local(store) => store.allocation(volume, address, count, limit).await,
            Self::Mirrored(mirror, permit) => {
                permit.once_permitted(mirror.allocation(volume, address, count, limit).await?).await
            }
        }
    }

    async fn flush(&self) -> Result<(), StoreError> {
        match self {
            Self::Local(store) => store.flush().await,
            Self::Mirrored(mirror, _) => mirror.flush().await,
        }
    }
}

impl<S: SnapshotStore + Restore + 'static> SnapshotStore for ServedStore<S> {
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError> {
        match self {
            Self::Local(store) => store.snapshots(volume),
            // The same rule as for reads, but this call cannot wait, so it fails instead.
            Self::Mirrored(_, permit) if !permit.is_given() => Err(StoreError::Offline),
            Self::Mirrored(mirror, _) => mirror.snapshots(volume),
        }
    }

    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        match self {
            Self::Local(store) => store.read_at(volume, at, address, count).await,
            Self::Mirrored(mirror, permit) => {
                permit.once_permitted(mirror.read_at(volume, at, address, count).await?).await
            }
        }
    }

    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        match self {
            Self::Local(store) => store.allocation_at(volume, at, address, count, limit).await,
            Self::Mirrored(mirror, permit) => {
                permit.once_permitted(mirror.allocation_at(volume, at, address, count, limit).await?).await
            }
        }
    }

    fn check_changes(
        &self,
        volume: VolumeId,
        since: Version,
        blocks: std::ops::Range<u64>,
    ) -> Result<(), StoreError> {
        match self {
            Self::Local(store) => store.check_changes(volume, since, blocks),
            Self::Mirrored(mirror, _) => mirror.check_changes(volume, since, blocks),
        }
    }

    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        match self {
            Self::Local(store) => store.changed_between(volume, since, at, from, limit).await,
            Self::Mirrored(mirror, permit) => {
                permit.once_permitted(mirror.changed_between(volume, since, at, from, limit).await?).await
            }
        }
    }
}
