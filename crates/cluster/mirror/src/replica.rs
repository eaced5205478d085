//! The replica side of a node's mirrored volumes: applies the primaries' writes in order, fenced by epochs.
//!
//! Guarantees:
//! - No write of an epoch below the promised one reaches the store (I6).
//! - Before a write of a newer epoch does, this node's own older writes have finished and the promise is durable (I7).
//! - Only a volume's newest stream is accepted, whichever connections the older ones used. It resumes after the writes
//!   that they delivered.
//! - Writes are applied in chain order, duplicates are ignored, and a gap ends the stream.
//! - A write that is acknowledged as durable is durable, and so are all writes before it.
//!
//! During a resync, the replica's metadata records which versions it has in each address range ([`Coverage`]). The
//! record is saved before the first write after a gap, and is marked complete only when the source has seen every copy
//! acknowledged. It is stored with the data that it describes. Snapshots are handled in `reconcile`.
//!
//! Left to others: reads (the primary serves them all), the effect of a failure on the configuration, and keeping the
//! messages of a volume in order.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;

use futures::lock::Mutex;

use super::coverage::{Coverage, StoredVersions};
use super::healing::block_at;
use super::message::{FromReplica, ReplicaFailure, StreamId, ToReplica, size_of_writes};
use super::mutant::{self, Mutant};
use super::reconcile::PreResyncSnapshots;
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::{LocalBoxFuture, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, LocalStore, Prepared, SnapshotEntry, StoreError};
use gemel_volume::snapshot::SnapshotRecord;

/// Epoch fencing: enforces the epochs that a node has promised.
pub trait Fence {
    /// The newest epoch promised for a volume. It is raised before [`Fence::promise`] starts to drain, so that no older
    /// write is admitted after the drain.
    fn promised(&self, volume: VolumeId) -> u32;
    /// Stops this node's own I/O on the volume in epochs before `epoch`, waits until none is in flight, and records the
    /// promise durably. Returns whether it succeeded.
    fn promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool>;
    /// The versions of the volume that were submitted to the store, durable or still in flight, by this node as primary
    /// or as replica.
    fn held(&self, volume: VolumeId) -> StoredVersions;
}

/// A replica's per-volume metadata. It is kept in the replica's store, so that it is lost if the data is lost.
pub trait ReplicaMetadata {
    /// The coverage last saved. [`Coverage::Whole`] if none was ever saved, and [`Coverage::through`] the lowest
    /// version for a volume that is new on this node.
    fn coverage(&self, volume: VolumeId) -> Coverage;
    /// Saves the coverage durably. Returns whether it succeeded.
    fn save_coverage(&self, volume: VolumeId, coverage: Coverage) -> LocalBoxFuture<'static, bool>;
    /// Records that both nodes have everything through `version`, so no resync will need anything that it covers.
    fn settled(&self, volume: VolumeId, version: Version);
    /// Wall-clock time, for the timestamp that administrators see on a pre-resync snapshot.
    fn unix_ms(&self) -> u64;
    /// Whether a forced promotion has discarded this snapshot while it is still protected. `None` while this node does
    /// not know the volume's history through `epoch`.
    fn must_stay(
        &self,
        volume: VolumeId,
        epoch: u32,
        snapshot: Version,
        record: &SnapshotRecord,
    ) -> Option<bool>;
}

/// The replicas of all volumes on a node. Clones are handles to the same state.
pub struct Replicas<S> {
    pub(super) shared: Rc<Shared<S>>,
}

/// A connection from a primary.
pub struct ReplicaStream<S> {
    pub(super) shared: Rc<Shared<S>>,
    answer: Answer,
    /// Bytes that were accepted and are not durable yet.
    in_flight: Rc<InFlight>,
    track: Option<LoadTracker>,
}

/// Counts work on a number of bytes as in flight, until the result is dropped.
type LoadTracker = Box<dyn Fn(usize) -> Box<dyn Any>>;

pub(super) struct Shared<S> {
    pub(super) store: Rc<S>,
    fence: Rc<dyn Fence>,
    pub(super) records: Rc<dyn ReplicaMetadata>,
    pub(super) runtime: RuntimeHandle,
    volumes: RefCell<BTreeMap<VolumeId, Replica>>,
}

/// Queues a reply. Returns false if the primary runs an older release that does not support the message.
type Answer = Rc<dyn Fn(FromReplica) -> bool>;

/// The state of one volume's replica.
struct Replica {
    /// The newest stream that has started.
    newest: StreamId,
    /// Newest version submitted to the local store.
    taken: Version,
    coverage: Coverage,
    /// Whether the saved coverage claims no more than `coverage`.
    is_recorded: bool,
    /// No chain or save has used `coverage` yet. It may have been read before this node created the volume.
    is_provisional: bool,
    /// Serializes saves, so that the last one wins.
    saving: Rc<Mutex<()>>,
    chain: Option<Rc<Chain>>,
}

/// The receive state of one stream of one volume.
pub(super) struct Chain {
    pub(super) volume: VolumeId,
    pub(super) stream: StreamId,
    /// Version of the last accepted write.
    pub(super) last: Cell<Version>,
    durable: Cell<Version>,
    /// The resync cursor: blocks before it match the primary.
    passed: Cell<BlockAddress>,
    is_saving: Cell<bool>,
    pub(super) has_ended: Cell<bool>,
    pub(super) answer: Answer,
    pub(super) kept: PreResyncSnapshots,
}

#[derive(Default)]
struct InFlight {
    bytes: Cell<u64>,
    less: Signal,
}

impl<S> Clone for Replicas<S> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<S: LocalStore + 'static> Replicas<S> {
    /// Creates a node's replicas, for any primaries that connect.
    pub fn new(
        store: Rc<S>,
        fence: Rc<dyn Fence>,
        records: Rc<dyn ReplicaMetadata>,
        runtime: RuntimeHandle,
    ) -> Self {
        let shared = Shared { store, fence, records, runtime, volumes: RefCell::default() };
        Self { shared: Rc::new(shared) }
    }

    /// Handles a connection from a primary. `answer` queues a reply, and returns whether the primary's release supports
    /// it.
    pub fn connect(&self, answer: impl Fn(FromReplica) -> bool + 'static) -> ReplicaStream<S> {
        ReplicaStream {
            shared: self.shared.clone(),
            answer: Rc::new(answer),
            in_flight: Rc::default(),
            track: None,
        }
    }

    /// Ends the volume's current stream, waits for the accepted writes, and returns the versions that the node then
    /// has. Call it before this node becomes primary, after the newer epoch is promised. The epoch's first sequence
    /// number is then the one after [`StoredVersions::whole_through`], and the volume's next one is the one after
    /// [`StoredVersions::latest`], if that is greater.
    ///
    /// # Errors
    /// If the store is offline.
    pub async fn end(&self, volume: VolumeId) -> Result<StoredVersions, StoreError> {
        let shared = &self.shared;
        shared.end_chain(volume);
        let saving = shared.saving(volume);
        let _turn = saving.lock().await;
        let held = shared.held(volume);
        shared.store.flush().await?;
        shared.volumes.borrow_mut().remove(&volume);
        Ok(held)
    }

    /// The volume's coverage on this node.
    #[must_use]
    pub fn coverage(&self, volume: VolumeId) -> Coverage {
        self.shared.coverage(volume)
    }

    /// The version and record of the pre-resync snapshot, which is kept until the volume's resync is complete.
    #[must_use]
    pub fn kept_state(&self, volume: VolumeId) -> Option<(Version, SnapshotRecord)> {
        if self.coverage(volume) == Coverage::Whole {
            return None;
        }
        let own = self.shared.store.snapshots(volume).ok()?;
        let is_kept = |entry: &SnapshotEntry| SnapshotRecord::is_before_resync(&entry.record);
        let kept = own.iter().rev().find(|entry| is_kept(entry))?;
        Some((kept.version, SnapshotRecord::decode(&kept.record).ok()?))
    }

    /// Epoch of a volume's current stream, or zero if there is none.
    #[must_use]
    pub fn stream_epoch(&self, volume: VolumeId) -> u32 {
        self.shared.volumes.borrow().get(&volume).map_or(0, |replica| replica.newest.epoch)
    }

    /// Sends a message to a volume's primary on the current stream. Returns false if there is no stream, or if the
    /// primary does not support the message.
    pub(super) fn send_to_primary(
        &self,
        volume: VolumeId,
        what: impl FnOnce(StreamId) -> FromReplica,
    ) -> bool {
        let chain = self.shared.volumes.borrow().get(&volume).and_then(|replica| replica.chain.clone());
        let chain = chain.filter(|chain| !chain.has_ended.get());
        chain.is_some_and(|chain| (chain.answer)(what(chain.stream)))
    }

    /// Ends the stream of a complete replica whose map is damaged. The resync that follows repairs it. Returns
    /// whether there was such a stream.
    #[must_use]
    pub fn resync_damaged_map(&self, volume: VolumeId) -> bool {
        let chain = self.shared.volumes.borrow().get(&volume).and_then(|replica| replica.chain.clone());
        let is_due =
            self.coverage(volume) == Coverage::Whole && !self.shared.store.suspect_blocks(volume).is_empty();
        let Some(chain) = chain.filter(|_| is_due) else { return false };
        // Otherwise the next stream would resume without a resync, unless a host has written in between.
        if let Some(replica) = self.shared.volumes.borrow_mut().get_mut(&volume) {
            (replica.coverage, replica.is_recorded) = (Coverage::through(chain.last.get()), false);
        }
        chain.fail(ReplicaFailure::Records);
        true
    }

    /// Discards the damaged rows of a replica that is out of sync. Its resync would do that too, but not if appends already wait
    /// for the merges that those rows block.
    pub fn discard_damaged_map(&self, volume: VolumeId) {
        let (shared, suspect) = (self.shared.clone(), self.shared.store.suspect_blocks(volume));
        let chain = shared.volumes.borrow().get(&volume).and_then(|replica| replica.chain.clone());
        // It may have passed the blocks already.
        let is_comparing =
            chain.is_some_and(|chain| !chain.has_ended.get() && !chain.kept.suspects.borrow().is_empty());
        if !suspect.is_empty() && !is_comparing && shared.store.set_aside(volume).is_empty() {
            self.shared.runtime.spawn(Box::pin(async move {
                shared.store.discard_damaged_map(volume, suspect).await;
            }));
        }
    }

    /// Makes this node's data the volume's content, on an administrator's order. Returns whether that was recorded
    /// durably. The history through [`Coverage::least`] is what survives.
    pub async fn adopt(&self, volume: VolumeId) -> bool {
        self.shared.end_chain(volume);
        self.shared.drop_incomplete(volume).await;
        self.shared.save(volume, |_| Some(Coverage::Whole), None).await
    }
}

impl<S: LocalStore + 'static> ReplicaStream<S> {
    /// Calls `track` with the size of each write, and drops the result when the write is durable or has failed.
    #[must_use]
    pub fn track_load(self, track: LoadTracker) -> Self {
        Self { track: Some(track), ..self }
    }

    /// Handles the connection's next message, and completes when the following one may be passed in. For a write, that
    /// is once it is submitted and there is room for more. For a new epoch, it is after the promise.
    pub async fn receive(&self, message: ToReplica) {
        if let ToReplica::Begin { volume, stream } = message {
            return self.begin(volume, stream).await;
        }
        let (volume, stream) = message.belongs_to();
        let message = self.shared.substitute_unreadable(message).await;
        // Held until the message has been applied.
        let _prepared = match mutant::is(Mutant::ReplicaUnprepared) {
            true => Prepared::NOTHING,
            false => self.shared.store.prepare(volume, message.newest_writes()).await,
        };
        // Look up the chain only after the awaits above, during which another stream may have started.
        let Some(chain) = self.shared.chain(volume, stream) else { return };
        match message {
            ToReplica::Begin { .. } => {}
            ToReplica::Join { .. } => self.shared.join(&chain).await,
            ToReplica::Write { version, previous, writes, .. } => {
                self.write(&chain, version, previous, writes);
                self.wait_for_capacity().await;
            }
            ToReplica::Copy { number, version, writes, .. } => {
                self.copy(&chain, number, version, writes);
                self.wait_for_capacity().await;
            }
            ToReplica::Fetch { number, address, .. } => self.fetch(&chain, number, None, address),
            ToReplica::FetchAt { number, at, address, .. } => self.fetch(&chain, number, Some(at), address),
            ToReplica::Repair { version, writes, .. } => {
                self.repair(&chain, version, writes);
                self.wait_for_capacity().await;
            }
            ToReplica::RepairAt { at, writes, .. } => {
                self.repair_at(&chain, at, writes);
                self.wait_for_capacity().await;
            }
            ToReplica::Snapshots { after, through, list, .. } => {
                self.shared.reconcile(&chain, after, through, list).await;
            }
            ToReplica::History { number, version, writes, .. } => {
                self.history(&chain, number, version, writes).await;
                self.wait_for_capacity().await;
            }
            ToReplica::Report { since, at, from, .. } => self.shared.report(&chain, since, at, from).await,
            ToReplica::Hash(request) => self.answer_hashes(chain, request),
            ToReplica::Passed { cursor, .. } => self.shared.passed(&chain, cursor),
            ToReplica::Finish { .. } => self.shared.finish(&chain).await,
            ToReplica::Settled { version, .. } => {
                if self.shared.coverage(volume) == Coverage::Whole && version <= chain.last.get() {
                    self.shared.records.settled(volume, version);
                }
            }
        }
    }

    async fn begin(&self, volume: VolumeId, stream: StreamId) {
        let shared = &self.shared;
        let answer = |said| {
            (self.answer)(said);
        };
        let fenced = |promised| answer(FromReplica::Fenced { volume, stream, promised });
        let promised = shared.fence.promised(volume);
        if stream.epoch < promised {
            return fenced(promised);
        }
        if !shared.begin(volume, stream) {
            return; // a newer stream has started
        }
        let failed = |reason| answer(FromReplica::Failed { volume, stream, reason });
        // Needed even if the epoch was promised earlier: that drain or save may still be running.
        if !shared.fence.promise(volume, stream.epoch).await {
            return failed(ReplicaFailure::Records);
        }
        // Writes of older streams may still be in flight to the store, and the chain resumes after them. Read the
        // version first, because the flush does not cover later writes.
        let durable = shared.held(volume).latest;
        if let Err(error) = shared.store.flush().await {
            return failed(error.into());
        }
        // Wait for any save by an older stream, which cannot start another one.
        drop(shared.saving(volume).lock().await);
        let promised = shared.fence.promised(volume);
        if promised > stream.epoch {
            return fenced(promised);
        }
        let chain = Chain {
            volume,
            stream,
            last: Cell::new(durable),
            durable: Cell::new(durable),
            passed: Cell::new(BlockAddress(0)),
            is_saving: Cell::new(false),
            has_ended: Cell::new(false),
            answer: self.answer.clone(),
            kept: PreResyncSnapshots::default(),
        };
        let Some(coverage) = shared.install_chain(Rc::new(chain)) else { return };
        answer(FromReplica::Ready { volume, stream, durable, coverage });
    }

    fn write(&self, chain: &Rc<Chain>, version: Version, previous: Version, writes: Vec<BlockWrite>) {
        let last = chain.last.get();
        if version <= last && version.sequence <= last.sequence {
            return; // a duplicate
        }
        let is_next = version > last && version.sequence > previous.sequence;
        if previous != last || !is_next || version.epoch > chain.stream.epoch || writes.is_empty() {
            return chain.fail(ReplicaFailure::Gap { expected: previous, found: last });
        }
        let writes = self.shared.preserve_pre_resync_snapshot(chain, writes);
        let on_durable = move |chain: &Chain| chain.answer_durable(version);
        self.append(chain, version, writes, on_durable);
    }

    /// A copy carries the version of the latest write, which the store has already accepted.
    fn copy(&self, chain: &Rc<Chain>, number: u64, version: Version, writes: Vec<BlockWrite>) {
        if version != chain.last.get() || version.epoch != chain.stream.epoch || writes.is_empty() {
            return chain.fail(ReplicaFailure::Protocol);
        }
        self.append(chain, version, writes, move |chain: &Chain| chain.answer_copied(number));
    }

    /// Applies a copy of a snapshot's blocks.
    async fn history(&self, chain: &Rc<Chain>, number: u64, version: Version, writes: Vec<BlockWrite>) {
        let bytes = size_of_writes(&writes);
        match self.shared.start_history(chain, version, writes).await {
            Ok(durable) => {
                self.answer_when_durable(chain, bytes, durable, move |chain| chain.answer_copied(number));
            }
            Err(reason) => self.shared.fail(chain, reason),
        }
    }

    pub(super) fn append(
        &self,
        chain: &Rc<Chain>,
        version: Version,
        writes: Vec<BlockWrite>,
        on_durable: impl Fn(&Chain) + 'static,
    ) {
        let shared = &self.shared;
        let note_taken = || {
            chain.last.set(version);
            shared.note_taken(chain.volume, version);
        };
        if mutant::is(Mutant::RefusedCountsAsTaken) {
            note_taken();
        }
        let bytes = size_of_writes(&writes);
        let durable = match shared.store.start_append(chain.volume, version, writes) {
            Ok(durable) => durable,
            Err(error) => return shared.fail(chain, error.into()),
        };
        // Only after admission: a write that the store rejects must never be reported as present.
        note_taken();
        if mutant::is(Mutant::AnswerBeforeDurable) {
            on_durable(chain);
        }
        self.answer_when_durable(chain, bytes, durable, on_durable);
    }

    pub(super) fn answer_when_durable(
        &self,
        chain: &Rc<Chain>,
        bytes: u64,
        durable: impl Future<Output = Result<(), StoreError>> + 'static,
        on_durable: impl Fn(&Chain) + 'static,
    ) {
        let (chain, in_flight) = (chain.clone(), self.in_flight.clone());
        in_flight.bytes.set(in_flight.bytes.get() + bytes);
        let load = self.track.as_ref().map(|track| track(bytes as usize));
        self.shared.runtime.spawn(Box::pin(async move {
            match durable.await {
                Ok(()) => on_durable(&chain),
                Err(error) => chain.fail(error.into()),
            }
            drop(load);
            in_flight.bytes.set(in_flight.bytes.get() - bytes);
            in_flight.less.notify();
        }));
    }

    /// Waits until the memory used by this connection's writes is within its limit, regardless of the sender's window.
    async fn wait_for_capacity(&self) {
        self.in_flight.less.until(|| self.in_flight.bytes.get() <= MAX_IN_FLIGHT_BYTES).await;
    }
}

impl<S: LocalStore + 'static> Shared<S> {
    /// Replaces blocks that the primary cannot read with the local data, if its checksum matches.
    async fn substitute_unreadable(&self, mut message: ToReplica) -> ToReplica {
        let (volume, at, writes) = match &mut message {
            ToReplica::Copy { volume, writes, .. } => (*volume, None, writes),
            ToReplica::History { volume, version, writes, .. } => (*volume, Some(*version), writes),
            _ => return message,
        };
        let mut is_flushed = false;
        for write in writes {
            let BlockWrite::Unreadable { address, checksum: Some(checksum) } = *write else { continue };
            // Copies of older streams may not have settled. If the flush fails, the append will end this stream.
            is_flushed = is_flushed || self.store.flush().await.is_ok();
            let block = block_at(&*self.store, volume, at, address).await;
            if let Some(block) = block.filter(|block| self.store.is_peer_block(block, checksum)) {
                let data = AlignedBuf::copy_of(&block).freeze();
                *write = BlockWrite::block(address, data);
            }
        }
        message
    }

    /// A stream's chain, if it is the current stream and its epoch is not fenced.
    fn chain(&self, volume: VolumeId, stream: StreamId) -> Option<Rc<Chain>> {
        let chain = self.volumes.borrow().get(&volume).and_then(|replica| replica.chain.clone())?;
        let is_current_stream = chain.stream == stream || mutant::is(Mutant::OldStreamWrites);
        if !is_current_stream || chain.has_ended.get() {
            return None;
        }
        let promised = self.fence.promised(volume);
        if promised > stream.epoch && !mutant::is(Mutant::NoFence) {
            chain.has_ended.set(true);
            (chain.answer)(FromReplica::Fenced { volume, stream, promised });
            return None;
        }
        Some(chain)
    }

    /// Starts a stream and ends older ones. Returns false if the stream is itself outdated.
    fn begin(&self, volume: VolumeId, stream: StreamId) -> bool {
        {
            let mut volumes = self.volumes.borrow_mut();
            let replica = volumes.entry(volume).or_insert_with(|| self.new_replica(volume));
            if stream <= replica.newest {
                return false;
            }
            replica.newest = stream;
        }
        self.end_chain(volume);
        true
    }

    fn new_replica(&self, volume: VolumeId) -> Replica {
        let newest = StreamId { epoch: 0, number: 0 };
        let (coverage, is_recorded) = self.recorded(volume);
        let (saving, taken) = (Rc::default(), Version::default());
        Replica { newest, taken, coverage, is_recorded, is_provisional: true, saving, chain: None }
    }

    /// Ends the current chain, so that no more of its messages are accepted. Its progress is added to the coverage.
    fn end_chain(&self, volume: VolumeId) {
        let mut volumes = self.volumes.borrow_mut();
        let Some(replica) = volumes.get_mut(&volume) else { return };
        if let Some(ended) = replica.chain.take() {
            ended.has_ended.set(true);
            replica.coverage = replica.coverage.raised(ended.passed.get(), ended.last.get());
        }
    }

    /// Installs the new stream's chain, unless a newer stream has started in the meantime.
    fn install_chain(&self, chain: Rc<Chain>) -> Option<Coverage> {
        let mut volumes = self.volumes.borrow_mut();
        let replica = volumes.get_mut(&chain.volume).filter(|replica| replica.newest == chain.stream)?;
        if std::mem::take(&mut replica.is_provisional) {
            (replica.coverage, replica.is_recorded) = self.recorded(chain.volume);
        }
        replica.chain = Some(chain);
        Some(replica.coverage.clone())
    }

    pub(super) fn held(&self, volume: VolumeId) -> StoredVersions {
        let taken = self.volumes.borrow().get(&volume).map(|replica| replica.taken);
        let held = self.fence.held(volume);
        taken.filter(|taken| *taken > held.latest).map_or(held, StoredVersions::all_through)
    }

    /// The saved coverage, lowered if the newest append may be torn, and whether it is still the saved one.
    fn recorded(&self, volume: VolumeId) -> (Coverage, bool) {
        let (recorded, held) = (self.records.coverage(volume), self.fence.held(volume));
        let may_lack = held.whole_through != held.latest;
        if recorded == Coverage::Whole && may_lack {
            return (Coverage::through(held.whole_through), false);
        }
        (recorded, true)
    }

    fn note_taken(&self, volume: VolumeId, version: Version) {
        if let Some(replica) = self.volumes.borrow_mut().get_mut(&volume) {
            replica.taken = replica.taken.max(version);
        }
    }

    pub(super) fn coverage(&self, volume: VolumeId) -> Coverage {
        let known = self.volumes.borrow().get(&volume).map(|replica| replica.coverage.clone());
        known.unwrap_or_else(|| self.recorded(volume).0)
    }

    /// Saves the coverage that `next` derives from the current one, if any. It takes effect once it is durable. Returns
    /// false if the save failed or the chain `of` has ended.
    pub(super) async fn save(
        &self,
        volume: VolumeId,
        next: impl FnOnce(&Coverage) -> Option<Coverage>,
        of: Option<&Chain>,
    ) -> bool {
        let saving = self.saving(volume);
        let _turn = saving.lock().await;
        if of.is_some_and(|chain| chain.has_ended.get()) {
            return false;
        }
        // Computed under the lock: the previous save may have raised the coverage.
        let Some(coverage) = next(&self.coverage(volume)) else { return true };
        let is_saved = self.records.save_coverage(volume, coverage.clone()).await;
        if let Some(replica) = self.volumes.borrow_mut().get_mut(&volume) {
            (replica.is_recorded, replica.is_provisional) = (is_saved, false);
            if is_saved {
                replica.coverage = coverage;
            }
        }
        is_saved && of.is_none_or(|chain| !chain.has_ended.get())
    }

    fn saving(&self, volume: VolumeId) -> Rc<Mutex<()>> {
        let mut volumes = self.volumes.borrow_mut();
        volumes.entry(volume).or_insert_with(|| self.new_replica(volume)).saving.clone()
    }

    /// Ends the stream because of a store error. If the store is out of space or at its snapshot limit, first deletes
    /// the pre-resync snapshot. The source will retry.
    pub(super) fn fail(&self, chain: &Chain, reason: ReplicaFailure) {
        let lacks_room = ReplicaFailure::Store(StoreError::OutOfSpace);
        if reason == lacks_room || matches!(reason, ReplicaFailure::Store(StoreError::TooManySnapshots(_))) {
            self.free_space_for_resync(chain);
        }
        chain.fail(reason);
    }

    async fn join(&self, chain: &Rc<Chain>) {
        let known = self.volumes.borrow().get(&chain.volume).map(|r| (r.coverage.clone(), r.is_recorded));
        let Some((coverage, is_recorded)) = known else { return };
        if mutant::is(Mutant::JoinNotRecorded) {
            return;
        }
        self.take_pre_resync_snapshot(chain).await;
        if coverage != Coverage::Whole && is_recorded {
            return;
        }
        let has = Coverage::Partial(coverage.steps(chain.last.get()));
        if !self.save(chain.volume, |_| Some(has), Some(chain)).await {
            chain.fail(ReplicaFailure::Records);
        }
    }

    /// Saves the resync cursor, one save at a time. Losing an update only causes blocks to be copied again.
    fn passed(self: &Rc<Self>, chain: &Rc<Chain>, cursor: BlockAddress) {
        chain.passed.set(chain.passed.get().max(cursor));
        if chain.is_saving.replace(true) {
            return;
        }
        let (shared, chain) = (self.clone(), chain.clone());
        self.runtime.spawn(Box::pin(async move {
            let raised = |coverage: &Coverage| {
                // Every write through `durable` to blocks before the cursor is on stable media.
                let (cursor, durable) = (chain.passed.get(), chain.durable.get());
                let raised = coverage.raised(cursor, durable);
                (raised != Coverage::Whole).then_some(raised)
            };
            shared.save(chain.volume, raised, Some(&chain)).await;
            chain.is_saving.set(false);
        }));
    }

    async fn finish(&self, chain: &Rc<Chain>) {
        let (volume, stream) = (chain.volume, chain.stream);
        // Before the save: a complete replica has exactly the snapshots of its source.
        let deleted = self.delete_pre_resync_snapshots(chain).await;
        if let Err(error) = deleted {
            return chain.fail(error.into());
        }
        if let Err(reason) = self.trust_map(chain).await {
            return chain.fail(reason);
        }
        if !self.save(volume, |_| Some(Coverage::Whole), Some(chain)).await {
            return chain.fail(ReplicaFailure::Records);
        }
        if !chain.has_ended.get() {
            (chain.answer)(FromReplica::Whole { volume, stream });
        }
    }
}

impl Chain {
    fn answer_durable(&self, version: Version) {
        // The acknowledgement of a later write also covers this one.
        if version > self.durable.get() && !self.has_ended.get() {
            self.durable.set(version);
            (self.answer)(FromReplica::Durable { volume: self.volume, stream: self.stream, version });
        }
    }

    fn answer_copied(&self, number: u64) {
        if !self.has_ended.get() {
            let (volume, stream) = (self.volume, self.stream);
            (self.answer)(FromReplica::Copied { volume, stream, number });
        }
    }

    pub(super) fn fail(&self, reason: ReplicaFailure) {
        if !self.has_ended.replace(true) {
            let (volume, stream) = (self.volume, self.stream);
            (self.answer)(FromReplica::Failed { volume, stream, reason });
        }
    }
}

/// Maximum bytes per connection that are in flight to the store.
pub const MAX_IN_FLIGHT_BYTES: u64 = 32 << 20;
/// Maximum runs in a report, which is then about 20 KiB.
pub(super) const MAX_REPORTED_RUNS: usize = 512;
