//! Both ends of a mirror, on a store that has the released traits.

use std::any::Any;
use std::cell::RefCell;
use std::rc::Rc;

use super::adapter::{Adapter, Own};
use super::messages::{Incoming, Link};
use super::writes::to_current;
use crate::base::histogram::Histogram;
use crate::mirror::{
    CopyPermit, Coverage, CoverageStep, Fence, FromReplica, MirrorEvent, ReplicaLink, ReplicaMetadata,
    Requirement, ResyncError, ResyncProgress, ResyncThrottle, StoredVersions, StreamEnded, ToReplica,
    WindowLimits,
};
use crate::store::interface::{BlockStore, BlockWrite, ChangeLog, Changes, SnapshotStore, StoreError};
use crate::volume::Volume;
use crate::volume::snapshot::SnapshotRecord;
use gemel_base::runtime::{Instant, LocalBoxFuture, RuntimeHandle};
use gemel_base::units::{BlockAddress, Version, VolumeId};

pub struct Mirror<S> {
    pub(super) inner: gemel_mirror::Mirror<Adapter<S>>,
    pub(super) local: Rc<Adapter<S>>,
}

impl<S: SnapshotStore + 'static> Mirror<S> {
    #[must_use]
    pub fn healed(&self) -> (u64, u64) {
        self.inner.healed()
    }

    pub fn received(&self, answer: FromReplica) -> Option<MirrorEvent> {
        self.inner.received(answer)
    }

    pub fn join(&self) -> Option<ResyncTarget<S>> {
        self.inner.join().map(ResyncTarget)
    }
}

impl<S: SnapshotStore + ChangeLog + 'static> Mirror<S> {
    pub async fn heal(&self, address: BlockAddress) -> bool {
        self.local.enable_restore();
        self.inner.heal(address).await
    }
}

impl<S: BlockStore + 'static> Mirror<S> {
    #[must_use]
    pub fn new(
        local: Rc<S>,
        runtime: RuntimeHandle,
        volume: VolumeId,
        epoch: u32,
        held: StoredVersions,
        requirement: Requirement,
    ) -> Self {
        Self::with_limits(local, runtime, (volume, epoch, held), requirement, WindowLimits::default())
    }

    #[must_use]
    pub fn with_limits(
        local: Rc<S>,
        runtime: RuntimeHandle,
        (volume, epoch, held): (VolumeId, u32, StoredVersions),
        requirement: Requirement,
        limits: WindowLimits,
    ) -> Self {
        let local = Adapter::new(local);
        let inner = gemel_mirror::Mirror::with_limits(
            local.clone(),
            runtime,
            (volume, epoch, held),
            requirement,
            limits,
        );
        Self { inner, local }
    }

    pub fn record_latency_in(&self, histogram: Rc<RefCell<Histogram>>) {
        self.inner.record_latency_in(histogram);
    }

    pub fn require(&self, requirement: Requirement) {
        self.inner.require(requirement);
    }

    pub fn next_epoch(&self, epoch: u32, requirement: Requirement) {
        self.inner.next_epoch(epoch, requirement);
    }

    pub fn connected(&self, link: Rc<dyn ReplicaLink>) {
        self.inner.connected(Rc::new(Link(link)));
    }

    pub fn disconnected(&self) {
        self.inner.disconnected();
    }

    #[must_use]
    pub fn silent_since(&self) -> Option<Instant> {
        self.inner.silent_since()
    }

    #[must_use]
    pub fn holds_up_appends(&self) -> bool {
        self.inner.holds_up_appends()
    }

    #[must_use]
    pub fn is_replica_whole(&self) -> bool {
        self.inner.is_replica_whole()
    }

    #[must_use]
    pub fn is_replica_trailing(&self) -> bool {
        self.inner.is_replica_trailing()
    }

    #[must_use]
    pub fn is_level(&self) -> bool {
        self.inner.is_level()
    }

    pub fn tell_settled(&self) -> Option<Version> {
        self.inner.tell_settled()
    }

    #[must_use]
    pub fn acknowledged(&self) -> Version {
        self.inner.acknowledged()
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.is_closed()
    }

    pub fn close(&self) {
        self.inner.close();
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.inner.is_connected()
    }

    #[must_use]
    pub fn behind(&self) -> Option<Vec<CoverageStep>> {
        self.inner.behind()
    }

    #[must_use]
    pub fn latest_behind(&self) -> Option<Version> {
        self.inner.latest_behind()
    }
}

impl<S> Clone for Mirror<S> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), local: self.local.clone() }
    }
}

pub struct Replicas<S>(gemel_mirror::Replicas<Own<S>>);

impl<S: SnapshotStore + ChangeLog + 'static> Replicas<S> {
    pub fn damaged(&self, volume: VolumeId, address: BlockAddress) -> bool {
        self.0.damaged(volume, address)
    }

    pub async fn heal(&self, volume: VolumeId, address: BlockAddress) -> bool {
        self.0.heal(volume, address).await
    }

    pub fn new(
        store: Rc<S>,
        fence: Rc<dyn Fence>,
        records: Rc<dyn ReplicaMetadata>,
        runtime: RuntimeHandle,
    ) -> Self {
        Self(gemel_mirror::Replicas::new(Adapter::own(store), fence, records, runtime))
    }

    pub fn connect(&self, answer: impl Fn(FromReplica) -> bool + 'static) -> ReplicaStream<S> {
        ReplicaStream(self.0.connect(answer))
    }

    pub async fn end(&self, volume: VolumeId) -> Result<StoredVersions, StoreError> {
        self.0.end(volume).await
    }

    #[must_use]
    pub fn coverage(&self, volume: VolumeId) -> Coverage {
        self.0.coverage(volume)
    }

    #[must_use]
    pub fn kept_state(&self, volume: VolumeId) -> Option<(Version, SnapshotRecord)> {
        self.0.kept_state(volume)
    }

    #[must_use]
    pub fn stream_epoch(&self, volume: VolumeId) -> u32 {
        self.0.stream_epoch(volume)
    }

    pub async fn adopt(&self, volume: VolumeId) -> bool {
        self.0.adopt(volume).await
    }
}

impl<S> Clone for Replicas<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

pub struct ReplicaStream<S>(pub(crate) gemel_mirror::ReplicaStream<Own<S>>);

type LoadTracker = Box<dyn Fn(usize) -> Box<dyn Any>>;

impl<S: SnapshotStore + ChangeLog + 'static> ReplicaStream<S> {
    #[must_use]
    pub fn track_load(self, track: LoadTracker) -> Self {
        Self(self.0.track_load(track))
    }

    pub async fn receive(&self, message: ToReplica) {
        self.0.receive(message.into_current()).await;
    }
}

impl<S: SnapshotStore + ChangeLog + 'static> Incoming for ReplicaStream<S> {
    fn receive(&self, message: ToReplica) -> LocalBoxFuture<'_, ()> {
        Box::pin(Self::receive(self, message))
    }
}

pub struct Resync<S: BlockStore + 'static, V: BlockStore + 'static = Mirror<S>>(
    gemel_mirror::Resync<Adapter<S>, gemel_pair::ServedStore<Adapter<V>>>,
);

impl<S: SnapshotStore + ChangeLog + 'static, V: SnapshotStore + 'static> Resync<S, V> {
    pub fn new(local: Rc<S>, volume: Volume<V>, runtime: RuntimeHandle) -> Self {
        Self(gemel_mirror::Resync::new(Adapter::new(local), volume, runtime))
    }

    #[must_use]
    pub fn paced_by(self, pace: Rc<ResyncThrottle>) -> Self {
        Self(self.0.paced_by(pace))
    }

    pub fn limit(&self, bytes_per_second: Option<u64>) {
        self.0.limit(bytes_per_second);
    }

    #[must_use]
    pub fn progress(&self) -> ResyncProgress {
        self.0.progress()
    }

    pub async fn run(
        &self,
        joiner: &ResyncTarget<S>,
        common_point: impl Fn(Version) -> Version,
    ) -> Result<(), ResyncError> {
        self.0.run(&joiner.0, common_point).await
    }
}

pub struct ResyncTarget<S>(gemel_mirror::ResyncTarget<Adapter<S>>);

impl<S> ResyncTarget<S> {
    #[must_use]
    pub fn steps(&self) -> &[CoverageStep] {
        self.0.steps()
    }

    pub async fn reconciled(&self) -> Result<Vec<CoverageStep>, StreamEnded> {
        self.0.reconciled().await
    }

    #[must_use]
    pub fn mirrored_after(&self) -> Version {
        self.0.mirrored_after()
    }

    pub async fn until_sent(&self, version: Version) -> Result<(), StreamEnded> {
        self.0.until_sent(version).await
    }

    #[must_use]
    pub fn knows_unreadable(&self) -> bool {
        self.0.knows_unreadable()
    }

    pub async fn room(&self) -> Result<(), StreamEnded> {
        self.0.room().await
    }

    pub fn copy(
        &self,
        writes: Vec<BlockWrite>,
        place: CopyPermit,
    ) -> Result<impl Future<Output = Result<(), StreamEnded>> + 'static, StreamEnded> {
        self.0.copy(to_current(&writes), place)
    }

    pub fn copy_history(
        &self,
        snapshot: Version,
        writes: Vec<BlockWrite>,
        place: CopyPermit,
    ) -> Result<impl Future<Output = Result<(), StreamEnded>> + 'static, StreamEnded> {
        self.0.copy_history(snapshot, to_current(&writes), place)
    }

    pub async fn report(
        &self,
        since: Version,
        at: Option<Version>,
        from: BlockAddress,
    ) -> Result<Changes, StreamEnded> {
        self.0.report(since, at, from).await
    }

    pub fn passed(&self, cursor: BlockAddress) {
        self.0.passed(cursor);
    }

    pub async fn finish(&self) -> Result<(), StreamEnded> {
        self.0.finish().await
    }
}
