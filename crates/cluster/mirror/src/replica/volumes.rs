//! The state of each replica on a node: its newest stream, the versions that it has accepted, and its saved coverage.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::lock::Mutex;

use crate::coverage::{Coverage, StoredVersions};
use crate::message::{FromReplica, ReplicaFailure, StreamId};
use crate::mutant::{self, Mutant};
use gemel_base::runtime::{LocalBoxFuture, RuntimeHandle};
use gemel_base::units::{BlockAddress, Version, VolumeId};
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

/// The volumes of which this node has a replica.
pub(super) struct ReplicaVolumes<S> {
    pub(super) store: Rc<S>,
    pub(super) fence: Rc<dyn Fence>,
    pub(super) records: Rc<dyn ReplicaMetadata>,
    pub(super) runtime: RuntimeHandle,
    pub(super) volumes: RefCell<BTreeMap<VolumeId, Replica>>,
}

/// Queues a reply.
pub(super) type Answer = Rc<dyn Fn(FromReplica)>;

/// The state of one volume's replica.
pub(super) struct Replica {
    /// The newest stream that has started.
    pub(super) newest: StreamId,
    /// Newest version submitted to the local store.
    taken: Version,
    pub(super) coverage: Coverage,
    /// Whether the saved coverage claims no more than `coverage`.
    pub(super) is_recorded: bool,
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
    pub(super) durable: Cell<Version>,
    /// The resync cursor: blocks before it match the primary.
    pub(super) passed: Cell<BlockAddress>,
    pub(super) is_saving: Cell<bool>,
    pub(super) has_ended: Cell<bool>,
    pub(super) answer: Answer,
    pub(super) kept: PreResyncSnapshots,
}

/// A stream's record of the replica's snapshots that are not in the source's list.
#[derive(Default)]
pub(super) struct PreResyncSnapshots {
    /// Version of the pre-resync snapshot: the complete state that the replica had when it joined.
    pub(super) taken: Cell<Option<Version>>,
    /// The same version, while it is still needed and the source may delete a snapshot of its own at that version.
    pub(super) spared: Cell<Option<Version>>,
    /// All existing pre-resync snapshots.
    pub(super) all: RefCell<Vec<Version>>,
    /// Snapshots missing from the parts of the source's list received so far. They are deleted with the last part,
    /// because any part may contain a late snapshot, and a store stays prepared for one only until a snapshot is
    /// deleted.
    pub(super) unlisted: RefCell<Vec<Version>>,
    /// The blocks with a damaged map that the resync compares, in every snapshot.
    pub(super) suspects: RefCell<Vec<std::ops::Range<u64>>>,
}

impl<S: 'static> ReplicaVolumes<S> {
    pub(super) fn newest_chain(&self, volume: VolumeId) -> Option<Rc<Chain>> {
        self.volumes.borrow().get(&volume)?.chain.clone()
    }

    /// A stream's chain, if it is the current stream and its epoch is not fenced.
    pub(super) fn chain(&self, volume: VolumeId, stream: StreamId) -> Option<Rc<Chain>> {
        let chain = self.newest_chain(volume)?;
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

    /// The reply to a stream whose epoch is fenced.
    pub(super) fn refusal(&self, volume: VolumeId, stream: StreamId) -> Option<FromReplica> {
        let promised = self.fence.promised(volume);
        (promised > stream.epoch).then_some(FromReplica::Fenced { volume, stream, promised })
    }

    /// Ends the current chain on this node's own account. Its primary is told, unless it is being deposed.
    pub(super) fn abandon_chain(&self, volume: VolumeId) {
        let chain = self.newest_chain(volume).filter(|chain| self.refusal(volume, chain.stream).is_none());
        if let Some(chain) = chain.filter(|_| !mutant::is(Mutant::NewerStreamForgotten)) {
            chain.fail(ReplicaFailure::Records);
        }
        self.end_chain(volume);
    }

    /// Starts a stream and ends older ones. Returns false if the stream is itself outdated.
    pub(super) fn begin(&self, volume: VolumeId, stream: StreamId) -> bool {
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
    pub(super) fn end_chain(&self, volume: VolumeId) {
        let mut volumes = self.volumes.borrow_mut();
        let Some(replica) = volumes.get_mut(&volume) else { return };
        if let Some(ended) = replica.chain.take() {
            ended.has_ended.set(true);
            replica.coverage = replica.coverage.raised(ended.passed.get(), ended.last.get());
        }
    }

    /// Installs the new stream's chain, unless a newer stream has started in the meantime.
    pub(super) fn install_chain(&self, chain: Rc<Chain>) -> Option<Coverage> {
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

    pub(super) fn note_taken(&self, volume: VolumeId, version: Version) {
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

    pub(super) fn saving(&self, volume: VolumeId) -> Rc<Mutex<()>> {
        let mut volumes = self.volumes.borrow_mut();
        volumes.entry(volume).or_insert_with(|| self.new_replica(volume)).saving.clone()
    }

    /// Saves the resync cursor, one save at a time. Losing an update only causes blocks to be copied again.
    pub(super) fn passed(self: &Rc<Self>, chain: &Rc<Chain>, cursor: BlockAddress) {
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
}

impl Chain {
    pub(super) fn answer_durable(&self, version: Version) {
        // The acknowledgement of a later write also covers this one.
        if version > self.durable.get() && !self.has_ended.get() {
            self.durable.set(version);
            (self.answer)(FromReplica::Durable { volume: self.volume, stream: self.stream, version });
        }
    }

    pub(super) fn answer_copied(&self, number: u64) {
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
