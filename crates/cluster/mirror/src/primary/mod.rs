//! The primary's side of a mirrored volume: a block store whose appends go to both nodes.
//!
//! Guarantees, provided that the owner of the configuration sets the [`Requirement`] correctly:
//! - An append completes when it is on the local store's stable media and, with [`Requirement::Both`], the replica has
//!   acknowledged it as durable in the current epoch (I1).
//! - A read never returns data of an append that has not completed (I9). A read that may have seen such a block waits
//!   for the append.
//! - Appends go to the local store and to the stream in the same order, which is fixed at the time of the call, and
//!   only if the local store has admitted them. So both nodes hold the same data.
//! - Appends that the replica may lack are kept, and are resent when a stream resumes and when the epoch changes
//!   ([`Mirror::next_epoch`]). They keep their original versions.
//! - The data in flight to the replica is bounded ([`WindowLimits`]). Appends that do not fit stay in the chain, and
//!   none is dropped. An append that does not need the replica's acknowledgement still completes only after it was
//!   sent.
//!
//! **Equal versions mean equal data.** Only appends have versions, and each of them goes to the local store. A copy
//! carries the version of the append before it. So a replica's latest version is always one that this node assigned,
//! and two replicas that report being complete at the same version are identical, even after either has restarted. (If
//! copies had their own versions, a replica would end at a version that its source never had, and logging them here
//! would cost a batch and a flush per copy.) To ensure that the epoch has such an append, a resync starts with a
//! marker: an append that changes nothing.
//!
//! Left to others: when to shrink or expand the in-sync set or to stop ([`Mirror::silent_since`] shows how long the
//! replica has not responded), the limit on appends in flight (`iscsi`'s budget), and the stream's transport.

pub(super) mod chain;
mod deadlines;
mod healing;
mod requests;
pub(super) mod resync_target;
mod snapshots;
pub(super) mod stream;
mod tails;
pub mod verify;
pub(super) mod window;

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use self::chain::{Chain, Requirement};
use self::healing::damaged;
use self::requests::Healing;
use self::stream::{MirrorEvent, PrimaryVolume, ReplicaLink, Stream};
use self::window::{Window, WindowLimits};
use crate::coverage::{CoverageStep, StoredVersions};
use crate::message::{FromReplica, StreamId, ToReplica};
use crate::mutant::{self, Mutant};
use gemel_base::histogram::Histogram;
use gemel_base::read_plan::{self, Fetched, ReadMode};
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{
    BlockRun, BlockStore, BlockWrite, Prepared, Restore, SharedBlocks, SnapshotStore, StoreError, WriteScope,
};

/// A mirrored volume, for as long as this node remains its primary. Clones are handles to the same mirror.
pub struct Mirror<S> {
    shared: Rc<PrimaryVolume<S>>,
}

impl<S: BlockStore + 'static> Mirror<S> {
    /// Creates the mirror of `volume`, starting in `epoch`. `held` describes what `local` contains. Nothing is sent
    /// before [`Mirror::connected`].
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

    /// Like [`Mirror::new`], with custom window limits.
    pub fn with_limits(
        local: Rc<S>,
        runtime: RuntimeHandle,
        (volume, epoch, held): (VolumeId, u32, StoredVersions),
        requirement: Requirement,
        limits: WindowLimits,
    ) -> Self {
        Self {
            shared: Rc::new(PrimaryVolume {
                local,
                runtime,
                volume,
                epoch: Cell::new(epoch),
                requirement: Cell::new(requirement),
                stream: RefCell::new(Stream::None),
                streams: Cell::new(0),
                link: RefCell::default(),
                deadlines: RefCell::default(),
                chain: RefCell::new(Chain::new(held)),
                window: RefCell::new(Window::new(limits)),
                joining: RefCell::default(),
                healing: Healing::default(),
                progress: Signal::default(),
                is_closed: Cell::new(false),
            }),
        }
    }

    /// Records in `histogram` the nanoseconds from sending each append to the replica's acknowledgement.
    pub fn record_latency_in(&self, histogram: Rc<RefCell<Histogram>>) {
        self.shared.window.borrow_mut().latency = histogram;
    }

    /// Sets the requirement for all appends, including those in flight.
    pub fn require(&self, requirement: Requirement) {
        self.shared.requirement.set(requirement);
        self.shared.settle();
    }

    /// Enters a newer epoch in which this node remains primary. New appends carry that epoch. Appends in flight keep
    /// their versions and count only once the replica acknowledges them in the new epoch. They are resent, on the same
    /// link if there is one. A running resync stops, and resumes after the next [`Mirror::join`].
    ///
    /// # Panics
    /// If the epoch is not newer.
    pub fn next_epoch(&self, epoch: u32, requirement: Requirement) {
        let shared = &self.shared;
        let before = shared.epoch.replace(epoch);
        assert!(before < epoch, "epoch {epoch} after {before}");
        shared.requirement.set(requirement);
        shared.chain.borrow_mut().discard_acks();
        match shared.end_stream() {
            Some(link) => shared.begin(link),
            None => shared.settle(),
        }
    }

    /// Handles a new connection to the replica. The chain resumes once the replica is [`FromReplica::Ready`].
    pub fn connected(&self, link: Rc<dyn ReplicaLink>) {
        self.disconnected();
        self.shared.begin(link);
    }

    /// Handles the loss of the connection. Unacknowledged appends are resent on the next one.
    pub fn disconnected(&self) {
        self.shared.end_stream();
        self.shared.settle();
    }

    /// Whether a stream exists or is starting.
    pub fn is_connected(&self) -> bool {
        !matches!(*self.shared.stream.borrow(), Stream::None)
    }

    /// The coverage of a replica that is [`MirrorEvent::Behind`].
    pub fn behind(&self) -> Option<Vec<CoverageStep>> {
        match &*self.shared.stream.borrow() {
            Stream::Behind { durable, coverage, .. } => Some(coverage.steps(*durable)),
            _ => None,
        }
    }

    /// The latest version of a replica that is [`MirrorEvent::Behind`].
    pub fn latest_behind(&self) -> Option<Version> {
        match &*self.shared.stream.borrow() {
            Stream::Behind { durable, .. } => Some(*durable),
            _ => None,
        }
    }

    /// Since when an append or another request has waited for the replica without any reply for this volume.
    pub fn waiting_since(&self) -> Option<Instant> {
        Some(self.shared.owed_since()?.max(self.shared.deadlines.borrow().replied_at))
    }

    /// Since when there has been no sign that it will be answered, as of the last [`Mirror::poll_deadlines`].
    pub fn silent_since(&self) -> Option<Instant> {
        Some(self.shared.owed_since()?.max(self.shared.deadlines.borrow().heard_at()))
    }

    /// Probes overdue requests, and fails the fetches and hashes that have expired. Call it several times in each `timeout`.
    /// `heartbeat_at` is when data of any volume last reached the replica.
    pub fn poll_deadlines(&self, heartbeat_at: Instant, timeout: Duration) {
        let shared = &self.shared;
        let due = shared.deadlines.borrow_mut().poll(
            shared.runtime.now(),
            shared.unanswered(),
            heartbeat_at,
            timeout,
        );
        let link = shared.link.borrow().as_ref().and_then(Weak::upgrade);
        if let Some(link) = link.filter(|_| due.sends_probe) {
            link.send(ToReplica::Begin { volume: shared.volume, stream: StreamId::PROBE });
        }
        if let Some(sent) = due.fails_reads_through {
            shared.healing.fail_through(sent);
        }
    }

    /// Whether an append is waiting for the replica: for its acknowledgement, or for room in the window.
    pub fn holds_up_appends(&self) -> bool {
        let chain = self.shared.chain.borrow();
        match self.shared.requirement.get() {
            Requirement::Both => chain.unconfirmed_since().is_some(),
            Requirement::Local => chain.sent().is_some_and(|sent| sent < chain.last()),
        }
    }

    /// Whether the replica on the current stream has everything except the appends in flight. If so, the in-sync set
    /// may be expanded, provided that [`Requirement::Both`] is set without yielding in between.
    pub fn is_replica_whole(&self) -> bool {
        self.shared.chain.borrow().is_replica_whole()
    }

    /// Whether the replica receives every append on the current stream, and lacks only appends that did not wait for
    /// it. It catches up under [`Requirement::Both`].
    pub fn is_replica_trailing(&self) -> bool {
        self.shared.chain.borrow().is_replica_trailing()
    }

    /// Whether every append so far is also durable on the replica.
    pub fn is_level(&self) -> bool {
        self.shared.chain.borrow().is_level()
    }

    /// Returns the version through which both nodes permanently have everything, and sends it to the replica. No resync
    /// will need anything that this version covers.
    pub fn tell_settled(&self) -> Option<Version> {
        let shared = &self.shared;
        let version = shared.chain.borrow().both_have()?;
        let volume = shared.volume;
        shared.send(|stream| ToReplica::Settled { volume, stream, version });
        Some(version)
    }

    /// The version through which everything was acknowledged.
    pub fn acknowledged(&self) -> Version {
        self.shared.chain.borrow().retired()
    }

    /// Whether the mirror was closed, by [`Mirror::close`] or by a failure of the local store.
    pub fn is_closed(&self) -> bool {
        self.shared.is_closed.get()
    }

    /// Closes the mirror. Pending appends and reads fail with [`StoreError::Offline`], and so do all later ones.
    pub fn close(&self) {
        self.shared.is_closed.set(true);
        self.disconnected();
    }
}

impl<S: SnapshotStore + 'static> Mirror<S> {
    /// Handles a message from the replica. Returns its consequence for the configuration, if any.
    pub fn received(&self, answer: FromReplica) -> Option<MirrorEvent> {
        let (volume, stream) = answer.belongs_to();
        if stream == StreamId::PROBE {
            self.shared.deadlines.borrow_mut().handle_probe_reply();
            return None;
        }
        self.shared.deadlines.borrow_mut().replied_at = self.shared.runtime.now();
        let (at, address) = match answer {
            FromReplica::Damaged { address, .. } => (None, address),
            FromReplica::DamagedAt { at, address, .. } => (Some(at), address),
            answer => return self.shared.received(answer),
        };
        if self.shared.is_present(volume, stream) && self.shared.healing.has_room() {
            let shared = self.shared.clone();
            self.shared.runtime.spawn(Box::pin(async move {
                match at {
                    None => shared.repair(address).await,
                    Some(at) => shared.repair_at(at, address).await,
                }
            }));
        }
        None
    }
}

impl<S: Restore + 'static> Mirror<S> {
    /// The number of unreadable blocks repaired from the replica, and the number sent to repair the replica.
    pub fn healed(&self) -> (u64, u64) {
        (self.shared.healing.fetched.get(), self.shared.healing.repaired.get())
    }
}

impl<S> Clone for Mirror<S> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<S: Restore + 'static> BlockStore for Mirror<S> {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        let shared = &self.shared;
        if shared.is_closed.get() {
            return Err(StoreError::Offline);
        }
        let is_ours = volume == shared.volume && version.epoch == shared.epoch.get();
        assert!(is_ours, "an append of another volume or epoch");
        let local = Box::pin(shared.local.start_append(volume, version, writes.clone())?);
        shared.healing.changed(&writes);
        shared.chain.borrow_mut().push(version, writes, shared.runtime.now());
        shared.pump();
        Ok(Append { shared: shared.clone(), version, local: Some(local) })
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        self.shared.local.prepare(volume, writes).await
    }

    async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget) {
        self.shared.local.pace_copy(volume, blocks, target).await;
    }

    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
        self.shared.check_open()?;
        self.shared.local.share(source, from, count).await
    }

    fn reach(&self) -> WriteScope {
        let shared = &self.shared;
        match (shared.requirement.get(), &*shared.stream.borrow()) {
            (Requirement::Local, Stream::None) => WriteScope::Here,
            (_, Stream::Streaming { .. }) if self.is_replica_whole() => WriteScope::Both,
            // This includes a replica that is waiting to join: it will receive the appends then in flight.
            _ => WriteScope::Unequal,
        }
    }

    fn may_be_elsewhere(&self) -> bool {
        !self.is_replica_whole()
    }

    fn is_starved(&self) -> bool {
        self.shared.local.is_starved()
    }

    async fn fetch(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        mut mode: ReadMode,
    ) -> Result<Fetched, StoreError> {
        let shared = &self.shared;
        let is_settled = || {
            shared.chain.borrow().newest_in(address, count).is_none()
                || read_plan::is(read_plan::Mutant::WriteInFlight)
        };
        loop {
            shared.check_open()?;
            match shared.local.fetch(volume, address, count, mode).await {
                Ok(data @ Fetched::Data(_)) => {
                    return shared.until_settled(address, count).await.map(|()| data);
                }
                Ok(plan) if is_settled() && !self.is_closed() => return Ok(plan),
                // A plan must not wait for an append, which may need the segments that it pins.
                Ok(_) => mode = ReadMode::Cached,
                Err(error) => {
                    damaged(&error, volume).ok_or(error)?;
                    return Box::pin(shared.read_healing(address, count)).await.map(Fetched::Data); // boxed: rare
                }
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
        self.shared.check_open()?;
        let runs = self.shared.local.allocation(volume, address, count, limit).await?;
        self.shared.until_settled(address, count).await?;
        Ok(runs)
    }

    async fn flush(&self) -> Result<(), StoreError> {
        self.shared.check_open()?;
        self.shared.local.flush().await?;
        self.shared.until_settled(BlockAddress(0), u64::MAX).await
    }
}

/// An append in flight. Dropping the future does not cancel the append, which continues as a task.
struct Append<S: BlockStore + 'static, F: Future<Output = Result<(), StoreError>> + 'static> {
    shared: Rc<PrimaryVolume<S>>,
    version: Version,
    /// `None` once the local append has completed.
    local: Option<Pin<Box<F>>>,
}

impl<S: BlockStore, F: Future<Output = Result<(), StoreError>>> Future for Append<S, F> {
    type Output = Result<(), StoreError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(local) = &mut self.local {
            let Poll::Ready(outcome) = local.as_mut().poll(context) else {
                return if mutant::is(Mutant::LocalNotAwaited) {
                    self.shared.settle();
                    self.shared.poll_settled(self.version, context)
                } else {
                    Poll::Pending
                };
            };
            self.local = None;
            self.shared.local_completed(self.version, outcome);
        }
        self.shared.poll_settled(self.version, context)
    }
}

impl<S: BlockStore + 'static, F: Future<Output = Result<(), StoreError>> + 'static> Drop for Append<S, F> {
    fn drop(&mut self) {
        if let Some(local) = self.local.take() {
            let (shared, version) = (self.shared.clone(), self.version);
            self.shared.runtime.spawn(Box::pin(async move {
                let outcome = local.await;
                shared.local_completed(version, outcome);
            }));
        }
    }
}
