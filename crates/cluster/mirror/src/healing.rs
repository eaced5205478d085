//! Self-healing: repairs unreadable blocks on one node from the other node's copy.
//!
//! If the primary cannot read a block, it fetches the block from the replica, returns it to the host, and appends it
//! locally as a copy with the version of the latest append. If the replica cannot read a block, it reports that, and
//! the primary sends its data for the same kind of append on the replica.
//!
//! Invariant: the data fetched or sent is the block's content as of the volume's latest append, and nothing else is
//! ever written in its place. So a repair runs only while the replica has everything except the appends in flight, and
//! none of those touches the block. An append to the block in the meantime invalidates the reply. The checksum is
//! verified when one node reads the data and again when the other receives it.
//!
//! **Blocks that only snapshots reference** are fetched and sent per snapshot, and restored in place
//! ([`Restore::restore`]). Invariant: the data is the snapshot's content, never the block's current content.
//! Snapshots are immutable, so nothing invalidates such a reply. But only a complete replica has the primary's
//! snapshots with the same content.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use super::message::{FromReplica, ReplicaFailure, ToReplica, size_of_writes};
use super::mutant::{self, Mutant};
use super::primary::{Mirror, Shared};
use super::replica::{Chain, ReplicaStream, Replicas};
use super::verify::hashes::{CHUNK_BLOCKS, mask};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{
    BlockStore, BlockWrite, ChangedRun, Extent, LocalStore, Restore, SnapshotStore, StoreError,
};

/// The primary's block repairs in progress.
#[derive(Default)]
pub(super) struct Healing {
    next: Cell<u64>,
    /// Blocks under repair or verification, by request number.
    watched: RefCell<BTreeMap<u64, PendingRepair>>,
    /// Blocks fetched from the replica since the mirror started.
    fetched: Cell<u64>,
    /// Blocks sent to repair the replica.
    repaired: Cell<u64>,
}

struct PendingRepair {
    blocks: Range<u64>,
    /// A mask of those that appends have changed since the start.
    changed: u64,
    /// The start, if the reply has a deadline.
    since: Option<Instant>,
    answer: Option<oneshot::Sender<Option<Bytes>>>,
}

impl Healing {
    /// Records that appends to these blocks have started.
    pub(super) fn changed(&self, writes: &[BlockWrite]) {
        let touches = |blocks: &Range<u64>| writes.iter().any(|write| write.touches(blocks));
        for watched in self.watched.borrow_mut().values_mut().filter(|watched| touches(&watched.blocks)) {
            let Range { start, end } = watched.blocks;
            watched.changed |=
                mask(|offset| offset < end - start && touches(&(start + offset..start + offset + 1)));
        }
    }

    /// Whether another repair may start. The next scrub finds skipped blocks again.
    pub(super) fn has_room(&self) -> bool {
        self.watched.borrow().len() < MAX_WATCHED
    }

    /// Start time of the oldest fetch that the replica has not answered.
    pub(super) fn waits_since(&self) -> Option<Instant> {
        let watched = self.watched.borrow();
        watched.values().filter(|watched| watched.answer.is_some()).filter_map(|watched| watched.since).min()
    }

    /// Fails the pending fetches, because the stream has ended.
    pub(super) fn end_stream(&self) {
        self.watched.borrow_mut().values_mut().for_each(|watched| watched.answer = None);
    }

    /// Handles the replica's reply. Returns false if there never was such a request.
    pub(super) fn fetched(&self, number: u64, block: Option<Bytes>) -> bool {
        let mut watched = self.watched.borrow_mut();
        let Some(answer) = watched.get_mut(&number).and_then(|watched| watched.answer.take()) else {
            return number < self.next.get(); // the requester is gone
        };
        let _ = answer.send(block);
        true
    }
}

/// Guard that watches blocks for appends until it is dropped.
pub(super) struct Watch<'a, S> {
    shared: &'a Shared<S>,
    pub(super) number: u64,
}

impl<'a, S> Watch<'a, S> {
    fn begin(
        shared: &'a Shared<S>,
        address: BlockAddress,
        answer: Option<oneshot::Sender<Option<Bytes>>>,
    ) -> Self {
        let (blocks, since) = (address.0..address.0.saturating_add(1), Some(shared.runtime.now()));
        Self::of(shared, PendingRepair { blocks, changed: 0, since, answer })
    }

    /// Watches a chunk of a verification. No host waits for the reply, so a slow one does not suspend mirroring.
    pub(super) fn of_chunk(
        shared: &'a Shared<S>,
        first: BlockAddress,
        answer: oneshot::Sender<Option<Bytes>>,
    ) -> Self {
        let blocks = first.0..first.0 + CHUNK_BLOCKS;
        Self::of(shared, PendingRepair { blocks, changed: 0, since: None, answer: Some(answer) })
    }

    fn of(shared: &'a Shared<S>, pending: PendingRepair) -> Self {
        let healing = &shared.healing;
        let number = healing.next.replace(healing.next.get() + 1);
        healing.watched.borrow_mut().insert(number, pending);
        Self { shared, number }
    }

    /// A mask of the blocks that have changed.
    pub(super) fn changed(&self) -> u64 {
        self.shared.healing.watched.borrow().get(&self.number).map_or(u64::MAX, |watched| watched.changed)
    }

    fn is_changed(&self) -> bool {
        self.changed() != 0 && !mutant::is(Mutant::HealStale)
    }
}

impl<S> Drop for Watch<'_, S> {
    fn drop(&mut self) {
        self.shared.healing.watched.borrow_mut().remove(&self.number);
    }
}

impl<S> Shared<S> {
    /// Whether the replica has the block's content as of the latest append.
    fn is_in_sync_at(&self, address: BlockAddress) -> bool {
        let chain = self.chain.borrow();
        chain.is_replica_whole() && chain.newest_in(address, 1).is_none()
    }
}

impl<S: Restore + 'static> Mirror<S> {
    /// The number of unreadable blocks repaired from the replica, and the number sent to repair the replica.
    #[must_use]
    pub fn healed(&self) -> (u64, u64) {
        (self.shared.healing.fetched.get(), self.shared.healing.repaired.get())
    }

    /// Reads blocks one by one, and fetches the unreadable ones from the replica.
    pub(super) async fn read_healing(
        &self,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut blocks = Vec::new();
        for offset in 0..count {
            blocks.extend(self.fetch_current(address.offset(offset)).await?);
        }
        self.shared.until_settled(address, count).await.map(|()| blocks)
    }

    /// Reads a block. If the local store cannot, fetches it from the replica, and rewrites it locally if that is possible. Fails if
    /// the replica lacks the block or cannot be asked.
    async fn fetch_current(&self, address: BlockAddress) -> Result<Vec<Bytes>, StoreError> {
        let shared = &self.shared;
        let lost = StoreError::Medium { volume: shared.volume, address };
        for _ in 0..MAX_TRIES {
            shared.until_settled(address, 1).await?;
            // The block may have been overwritten or repaired in the meantime.
            match shared.local.read(shared.volume, address, 1).await {
                Err(StoreError::Medium { .. }) => {}
                read => return read,
            }
            if shared.chain.borrow().newest_in(address, 1).is_some() {
                continue;
            }
            if !shared.is_in_sync_at(address) {
                return Err(lost);
            }
            let (sender, answer) = oneshot::channel();
            let watch = Watch::begin(shared, address, Some(sender));
            let (volume, number) = (shared.volume, watch.number);
            shared.send(|stream| ToReplica::Fetch { volume, stream, number, address });
            let Ok(Some(block)) = answer.await else { return Err(lost) };
            let data = AlignedBuf::copy_of(&block).freeze();
            let writes = vec![BlockWrite::block(address, data.clone())];
            let _prepared = shared.local.prepare(volume, &writes).await;
            if watch.is_changed() {
                continue;
            }
            // The block has had no append since the request, so this is its content as of the latest append.
            let version = shared.chain.borrow().last();
            let appended = shared.local.start_append(volume, version, writes);
            drop(watch);
            let stored = match appended {
                Ok(appended) => appended.await.map(|()| true),
                // The append needs new space if a snapshot shares the block, or if it is compressed. Restoring it in place needs none.
                Err(StoreError::OutOfSpace) => {
                    shared.local.restore(volume, Version::GREATEST, address, data.clone()).await
                }
                Err(error) => Err(error),
            };
            match stored {
                Ok(true) => shared.healing.fetched.set(shared.healing.fetched.get() + 1),
                Err(error @ StoreError::Offline) => return Err(error),
                // The block stays listed as damaged, so the repair is tried again.
                Ok(false) | Err(_) => {}
            }
            return Ok(vec![data]);
        }
        Err(lost)
    }
}

impl<S: BlockStore + 'static> Shared<S> {
    /// Sends the local content of a block that the replica cannot read.
    pub(super) async fn repair(self: &Rc<Self>, address: BlockAddress) {
        let volume = self.volume;
        for _ in 0..MAX_TRIES {
            if self.until_settled(address, 1).await.is_err() {
                return;
            }
            if !self.is_in_sync_at(address) {
                return; // the replica will ask again
            }
            let watch = Watch::begin(self, address, None);
            let Ok(blocks) = self.local.read(volume, address, 1).await else { return };
            let Some(data) = blocks.into_iter().next() else { return };
            if watch.is_changed() || !self.is_in_sync_at(address) {
                continue;
            }
            let write = BlockWrite::block(address, data);
            let Some(version) = self.chain.borrow().sent() else { return };
            self.send(|stream| ToReplica::Repair { volume, stream, version, writes: vec![write] });
            self.healing.repaired.set(self.healing.repaired.get() + 1);
            return;
        }
    }
}

impl<S: Restore + 'static> Mirror<S> {
    /// Fetches a snapshot's block from the replica and restores it in the local store. Fails if the replica lacks the
    /// block or cannot be asked.
    pub(super) async fn fetch_at(&self, at: Version, address: BlockAddress) -> Result<(), StoreError> {
        let shared = &self.shared;
        let (volume, lost) = (shared.volume, StoreError::Medium { volume: shared.volume, address });
        shared.until_settled_through(at).await?;
        if !shared.chain.borrow().is_replica_whole() || !shared.replica_heals_history() {
            return Err(lost);
        }
        let (sender, answer) = oneshot::channel();
        let watch = Watch::begin(shared, address, Some(sender));
        let number = watch.number;
        shared.send(|stream| ToReplica::FetchAt { volume, stream, number, at, address });
        let Ok(Some(block)) = answer.await else { return Err(lost) };
        if !shared.local.restore(volume, at, address, block).await? {
            return Err(lost);
        }
        shared.healing.fetched.set(shared.healing.fetched.get() + 1);
        Ok(())
    }
}

impl<S: LocalStore + 'static> Mirror<S> {
    /// Repairs the unreadable versions of a block from the replica, both current and in snapshots. Returns whether all
    /// of them are readable afterwards.
    pub async fn heal(&self, address: BlockAddress) -> bool {
        let (local, volume) = (&*self.shared.local, self.shared.volume);
        let mut is_whole = true;
        // Snapshots first: a block restored in place does not need another append. The data read is not used.
        for at in views_of(local, volume, address).await.0 {
            is_whole &= self.read_at(volume, at, address, 1).await.is_ok();
        }
        self.read(volume, address, 1).await.is_ok()
            && local.read(volume, address, 1).await.is_ok()
            && is_whole
    }
}

impl<S: SnapshotStore + 'static> Shared<S> {
    /// Sends a snapshot's block that the replica cannot read.
    pub(super) async fn repair_at(self: &Rc<Self>, at: Version, address: BlockAddress) {
        let (volume, _watch) = (self.volume, Watch::begin(self, address, None));
        let Some(data) = block_at(&*self.local, volume, Some(at), address).await else {
            // The snapshot's block may be lost here too, while the current block is still readable.
            return self.repair(address).await;
        };
        let is_settled = self.until_settled_through(at).await.is_ok();
        if !is_settled || !self.chain.borrow().is_replica_whole() || !self.replica_heals_history() {
            return; // the replica will ask again
        }
        let write = BlockWrite::block(address, data);
        self.send(|stream| ToReplica::RepairAt { volume, stream, at, writes: vec![write] });
        self.healing.repaired.set(self.healing.repaired.get() + 1);
    }
}

impl<S: LocalStore + 'static> Replicas<S> {
    /// Asks the primary for a block that is unreadable here. Returns whether a primary was connected to ask.
    pub fn damaged(&self, volume: VolumeId, address: BlockAddress) -> bool {
        self.send_to_primary(volume, |stream| FromReplica::Damaged { volume, stream, address })
    }

    /// Asks the primary, if it is connected, for the unreadable versions of a block, both current and in snapshots.
    /// Returns true if none was unreadable.
    pub async fn heal(&self, volume: VolumeId, address: BlockAddress) -> bool {
        let store = &*self.shared.store;
        let is_lost = |read: Result<Vec<Bytes>, StoreError>| matches!(read, Err(StoreError::Medium { .. }));
        let (views, is_newest_shown) = views_of(store, volume, address).await;
        let (mut is_asked, mut is_whole) = (false, true);
        for at in views {
            let is_lost = is_lost(store.read_at(volume, at, address, 1).await);
            is_whole &= !is_lost;
            is_asked = is_lost
                && self.send_to_primary(volume, |stream| FromReplica::DamagedAt {
                    volume,
                    stream,
                    at,
                    address,
                });
        }
        // A block restored in place does not need another append.
        if !(is_asked && is_newest_shown) && is_lost(store.read(volume, address, 1).await) {
            self.damaged(volume, address);
            return false;
        }
        is_whole
    }
}

impl<S: LocalStore + 'static> ReplicaStream<S> {
    /// Replies with a block's content, current or in a snapshot. The primary ensures that no append to it is in flight.
    pub(super) fn fetch(&self, chain: &Rc<Chain>, number: u64, at: Option<Version>, address: BlockAddress) {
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
    pub(super) fn repair(&self, chain: &Rc<Chain>, version: Version, writes: Vec<BlockWrite>) {
        if version != chain.last.get() || writes.is_empty() {
            return chain.fail(ReplicaFailure::Protocol);
        }
        let bytes = size_of_writes(&writes);
        match self.shared.store.start_append(chain.volume, version, writes) {
            Ok(durable) => self.answer_when_durable(chain, bytes, durable, |_| {}),
            // This is only a repair, and it will be requested again.
            Err(StoreError::OutOfSpace) => {}
            Err(error) => self.shared.fail(chain, error.into()),
        }
    }

    /// Restores a snapshot's block that was reported as damaged. If that fails, the next scrub finds the block again.
    pub(super) fn repair_at(&self, chain: &Rc<Chain>, at: Version, writes: Vec<BlockWrite>) {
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
        self.answer_when_durable(chain, bytes, restored, |_| {});
    }
}

/// Returns snapshots, ascending, that together show every version of a block that any snapshot shows, and whether the
/// last of them shows the current content.
async fn views_of<S: LocalStore>(store: &S, volume: VolumeId, address: BlockAddress) -> (Vec<Version>, bool) {
    let history = store.history_since(volume, Version::default(), address, 1).await;
    let (Ok((entries, _)), Ok(snapshots)) = (history, store.snapshot_versions(volume)) else {
        return (Vec::new(), false);
    };
    let first_of = |entry: &ChangedRun| {
        let first = snapshots.partition_point(|snapshot| *snapshot < entry.version);
        snapshots.get(first).copied()
    };
    let mut views: Vec<Version> = entries.iter().filter_map(first_of).collect();
    views.dedup();
    (views, entries.last().and_then(first_of).is_some())
}

/// Reads a block, current or in a snapshot. `None` if it is unreadable.
pub(super) async fn block_at<S: SnapshotStore>(
    store: &S,
    volume: VolumeId,
    at: Option<Version>,
    address: BlockAddress,
) -> Option<Bytes> {
    let read = match at.filter(|_| !mutant::is(Mutant::HistoryHealedWithNewest)) {
        None => store.read(volume, address, 1).await,
        Some(at) => store.read_at(volume, at, address, 1).await,
    };
    read.ok().and_then(|blocks| blocks.into_iter().next())
}

/// The address in a medium error, if the error concerns `volume`.
pub(super) fn damaged(error: &StoreError, volume: VolumeId) -> Option<BlockAddress> {
    match error {
        StoreError::Medium { volume: of, address } if *of == volume => Some(*address),
        _ => None,
    }
}

/// A block that is overwritten repeatedly needs no repair.
const MAX_TRIES: u32 = 8;
const MAX_WATCHED: usize = 4096;
