//! A connection from a primary: applies its messages in order, and limits the writes in flight.

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, Extent, LocalStore, Prepared, StoreError};

use super::in_flight::{InFlight, Reply, Write};
use super::volumes::{Answer, Chain, PreResyncSnapshots, ReplicaVolumes};
use crate::coverage::Coverage;
use crate::hashes::LocalCopy;
use crate::message::{FromReplica, HashRequest, ReplicaFailure, StreamId, ToReplica, size_of_writes};
use crate::mutant::{self, Mutant};
use crate::views::block_at;

/// A connection from a primary.
pub struct ReplicaStream<S> {
    shared: Rc<ReplicaVolumes<S>>,
    answer: Answer,
    in_flight: InFlight,
    track: Option<LoadTracker>,
}

/// Counts work on a number of bytes as in flight, until the result is dropped.
type LoadTracker = Box<dyn Fn(usize) -> Box<dyn Any>>;

impl<S: LocalStore + 'static> ReplicaStream<S> {
    pub(super) fn new(shared: Rc<ReplicaVolumes<S>>, answer: Answer) -> Self {
        Self { in_flight: InFlight::start(&*shared.runtime), shared, answer, track: None }
    }

    /// Calls `track` with the size of each write, and drops the result when the write is durable or has failed.
    #[must_use]
    pub fn track_load(self, track: LoadTracker) -> Self {
        Self { track: Some(track), ..self }
    }

    /// Handles the connection's next message, and completes when the following one may be passed in. For a write, that
    /// is once it is submitted and there is room for more. For a new epoch, it is after the promise.
    pub async fn receive(&self, message: ToReplica) {
        if let ToReplica::Begin { volume, stream } = message {
            return match stream {
                StreamId::PROBE => self.answer_probe(volume),
                _ => self.begin(volume, stream).await,
            };
        }
        let (volume, stream) = message.belongs_to();
        let message = self.substitute_unreadable(message).await;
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

    /// Answers once the earlier writes are durable, so that the store's queue counts as part of the connection's.
    fn answer_probe(&self, volume: VolumeId) {
        let (shared, answer) = (self.shared.clone(), self.answer.clone());
        self.shared.runtime.spawn(Box::pin(async move {
            // If the flush fails, the writes report that.
            let _ = shared.store.flush().await;
            answer(FromReplica::Fenced {
                volume,
                stream: StreamId::PROBE,
                promised: shared.fence.promised(volume),
            });
        }));
    }

    async fn begin(&self, volume: VolumeId, stream: StreamId) {
        if let Some(fenced) = self.shared.refusal(volume, stream) {
            return (self.answer)(fenced);
        }
        // It begins again if `Replicas::end` has forgotten it meanwhile, and gets no reply if a newer stream has started.
        while self.shared.begin(volume, stream) {
            if let Some(reply) = self.prepare_chain(volume, stream).await {
                return (self.answer)(reply);
            }
            if mutant::is(Mutant::NewerStreamForgotten) {
                return;
            }
        }
    }

    /// Returns the reply to a `Begin`, or `None` if its stream is no longer the volume's newest.
    async fn prepare_chain(&self, volume: VolumeId, stream: StreamId) -> Option<FromReplica> {
        let shared = &self.shared;
        let failed = |reason| Some(FromReplica::Failed { volume, stream, reason });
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
        if let Some(fenced) = shared.refusal(volume, stream) {
            return Some(fenced);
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
        let coverage = shared.install_chain(Rc::new(chain))?;
        Some(FromReplica::Ready { volume, stream, durable, coverage })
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
        self.append(chain, version, writes, Reply::Durable(version));
    }

    /// A copy carries the version of the latest write, which the store has already accepted.
    fn copy(&self, chain: &Rc<Chain>, number: u64, version: Version, writes: Vec<BlockWrite>) {
        if version != chain.last.get() || version.epoch != chain.stream.epoch || writes.is_empty() {
            return chain.fail(ReplicaFailure::Protocol);
        }
        self.append(chain, version, writes, Reply::Copied(number));
    }

    /// Applies a copy of a snapshot's blocks.
    async fn history(&self, chain: &Rc<Chain>, number: u64, version: Version, writes: Vec<BlockWrite>) {
        let bytes = size_of_writes(&writes);
        match self.shared.start_history(chain, version, writes).await {
            Ok(durable) => {
                self.answer_when_durable(chain, bytes, durable, Reply::Copied(number));
            }
            Err(reason) => self.shared.fail(chain, reason),
        }
    }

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
            is_flushed = is_flushed || self.shared.store.flush().await.is_ok();
            let block = block_at(&*self.shared.store, volume, at, address).await;
            if let Some(block) = block.filter(|block| self.shared.store.is_peer_block(block, checksum)) {
                let data = AlignedBuf::copy_of(&block).freeze();
                *write = BlockWrite::block(address, data);
            }
        }
        message
    }

    /// Replies with a block's content, current or in a snapshot. The primary ensures that no append to it is in flight.
    fn fetch(&self, chain: &Rc<Chain>, number: u64, at: Option<Version>, address: BlockAddress) {
        let (shared, chain) = (self.shared.clone(), chain.clone());
        self.shared.runtime.spawn(Box::pin(async move {
            let (volume, stream) = (chain.volume, chain.stream);
            // Flush the accepted appends first: one of them may be a rollback.
            let block = match shared.store.flush().await {
                Ok(()) => block_at(&*shared.store, volume, at, address).await,
                Err(_) => None,
            };
            if !chain.has_ended.get() {
                (chain.answer)(FromReplica::Fetched { volume, stream, number, block });
            }
        }));
    }

    /// Appends the repair copy of a block that was reported as damaged. It carries the version of the latest write.
    fn repair(&self, chain: &Rc<Chain>, version: Version, writes: Vec<BlockWrite>) {
        if version != chain.last.get() || writes.is_empty() {
            return chain.fail(ReplicaFailure::Protocol);
        }
        let bytes = size_of_writes(&writes);
        match self.shared.store.start_append(chain.volume, version, writes) {
            Ok(durable) => self.answer_when_durable(chain, bytes, durable, Reply::None),
            // This is only a repair, and it will be requested again.
            Err(StoreError::OutOfSpace) => {}
            Err(error) => self.shared.fail(chain, error.into()),
        }
    }

    /// Restores a snapshot's block that was reported as damaged. If that fails, the next scrub finds the block again.
    fn repair_at(&self, chain: &Rc<Chain>, at: Version, writes: Vec<BlockWrite>) {
        let (store, volume, bytes) = (self.shared.store.clone(), chain.volume, size_of_writes(&writes));
        let restored = async move {
            for block in writes.iter().filter_map(BlockWrite::extent).flat_map(Extent::each_block) {
                if store.restore(volume, at, block.address(), block.data().clone()).await
                    == Err(StoreError::Offline)
                {
                    return Err(StoreError::Offline);
                }
            }
            Ok(())
        };
        self.answer_when_durable(chain, bytes, restored, Reply::None);
    }

    fn answer_hashes(&self, chain: Rc<Chain>, HashRequest { volume, stream, number, query }: HashRequest) {
        let shared = self.shared.clone();
        self.shared.runtime.spawn(Box::pin(async move {
            let local = LocalCopy { store: &*shared.store, runtime: &*shared.runtime, volume };
            // A reply is a sign of life, which a store whose writes hang must not give.
            let hashes = if shared.store.flush().await.is_ok() { local.hash(query).await.ok() } else { None };
            if !chain.has_ended.get() {
                let block = hashes.as_ref().map(crate::wire::hashes::encode);
                (chain.answer)(FromReplica::Fetched { volume, stream, number, block });
            }
        }));
    }

    fn append(&self, chain: &Rc<Chain>, version: Version, writes: Vec<BlockWrite>, reply: Reply) {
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
            reply.send(chain);
        }
        self.answer_when_durable(chain, bytes, durable, reply);
    }

    fn answer_when_durable(
        &self,
        chain: &Rc<Chain>,
        bytes: u64,
        durable: impl Future<Output = Result<(), StoreError>> + 'static,
        reply: Reply,
    ) {
        let _load = self.track.as_ref().map(|track| track(bytes as usize));
        self.in_flight.push(Write { chain: chain.clone(), bytes, reply, _load }, durable);
    }

    /// Waits until the memory used by this connection's writes is within its limit, regardless of the sender's window.
    async fn wait_for_capacity(&self) {
        self.in_flight.until_within(MAX_IN_FLIGHT_BYTES).await;
    }
}

/// Maximum bytes per connection that are in flight to the store.
pub const MAX_IN_FLIGHT_BYTES: u64 = 32 << 20;
