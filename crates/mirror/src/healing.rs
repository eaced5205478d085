//! Blocks that one replica's disks can't give back come from the other one.
//!
//! Of a block at the primary: it asks the replica, gives the host what came, and appends it here again as a copy, with
//! the version of the latest append. Of a block at the replica: that says so, and the primary sends what it has, for
//! the same kind of append there.
//!
//! Invariant: what is asked for, or sent, is what the block is at the latest append of the volume, and nothing else is
//! ever written in its place. So both happen only while the replica has everything but what is in flight, with nothing
//! in flight of that block; an append of it in the meantime voids the answer. The value is verified by its
//! checksum when it is read on one side and when it arrives on the other.
//!
//! **What only snapshots show** is asked for, and sent, by the snapshot, and goes back to where it was
//! ([`SnapshotStore::restore`]). Invariant: it is what the snapshot shows, never what the block is now. That does not change, so nothing
//! voids an answer; but only a replica that has everything has the snapshots of its primary, and shows the same in them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use super::message::{FromReplica, ReplicaFailure, ToReplica, size_of_writes};
use super::mutant::{self, Mutant};
use super::primary::{Mirror, Shared};
use super::replica::{Chain, ReplicaStream, Replicas};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockStore, BlockWrite, ChangeLog, ChangedRun, SnapshotStore, StoreError};

/// What a primary does for damaged blocks at present.
#[derive(Default)]
pub(super) struct Healing {
    next: Cell<u64>,
    /// Blocks that something is done for, by number.
    watched: RefCell<BTreeMap<u64, Watched>>,
    /// Blocks that came from the replica, since the mirror began.
    fetched: Cell<u64>,
    /// Blocks that were sent to the replica for that.
    mended: Cell<u64>,
}

struct Watched {
    address: BlockAddress,
    /// An append has changed it since.
    is_changed: bool,
    since: Instant,
    answer: Option<oneshot::Sender<Option<Bytes>>>,
}

impl Healing {
    /// Appends of these blocks have begun.
    pub(super) fn changed(&self, writes: &[BlockWrite]) {
        for watched in self.watched.borrow_mut().values_mut() {
            let block = watched.address.0..watched.address.0 + 1;
            watched.is_changed |= writes.iter().any(|write| write.touches(&block));
        }
    }

    /// Whether there is room for another block; what finds none is found again by the next scrub.
    pub(super) fn has_room(&self) -> bool {
        self.watched.borrow().len() < MOST_WATCHED
    }

    /// Since when the replica has owed the answer to a question.
    pub(super) fn waits_since(&self) -> Option<Instant> {
        let watched = self.watched.borrow();
        watched.values().filter(|watched| watched.answer.is_some()).map(|watched| watched.since).min()
    }

    /// The stream has ended: there will be no answers.
    pub(super) fn end_stream(&self) {
        self.watched.borrow_mut().values_mut().for_each(|watched| watched.answer = None);
    }

    /// The replica's answer. False when nothing was asked.
    pub(super) fn fetched(&self, number: u64, block: Option<Bytes>) -> bool {
        let mut watched = self.watched.borrow_mut();
        let Some(answer) = watched.get_mut(&number).and_then(|watched| watched.answer.take()) else {
            return number < self.next.get(); // whoever asked has gone
        };
        let _ = answer.send(block);
        true
    }
}

/// A block under watch, as long as this lives.
struct Watch<'a, S> {
    shared: &'a Shared<S>,
    number: u64,
}

impl<'a, S> Watch<'a, S> {
    fn begin(
        shared: &'a Shared<S>,
        address: BlockAddress,
        answer: Option<oneshot::Sender<Option<Bytes>>>,
    ) -> Self {
        let healing = &shared.healing;
        let number = healing.next.replace(healing.next.get() + 1);
        let since = shared.runtime.now();
        healing.watched.borrow_mut().insert(number, Watched { address, is_changed: false, since, answer });
        Self { shared, number }
    }

    fn is_changed(&self) -> bool {
        let watched = self.shared.healing.watched.borrow();
        watched.get(&self.number).is_none_or(|watched| watched.is_changed) && !mutant::is(Mutant::HealStale)
    }
}

impl<S> Drop for Watch<'_, S> {
    fn drop(&mut self) {
        self.shared.healing.watched.borrow_mut().remove(&self.number);
    }
}

impl<S> Shared<S> {
    /// Whether the replica has what the block is at the latest append.
    fn is_level_at(&self, address: BlockAddress) -> bool {
        let chain = self.chain.borrow();
        chain.is_replica_whole() && chain.newest_in(address, 1).is_none()
    }
}

impl<S: SnapshotStore + 'static> Mirror<S> {
    /// Blocks that came from the replica, and that were sent to it, as the other one's disks could not give them back.
    #[must_use]
    pub fn healed(&self) -> (u64, u64) {
        (self.shared.healing.fetched.get(), self.shared.healing.mended.get())
    }

    /// Gets a block from the replica that the local store can't give, and writes it again here. What it holds; an error
    /// when the replica does not have it, or can't be asked.
    pub(super) async fn fetch(&self, address: BlockAddress) -> Result<(), StoreError> {
        let shared = &self.shared;
        let lost = StoreError::Medium { volume: shared.volume, address };
        for _ in 0..MOST_TRIES {
            shared.until_settled(address, 1).await?;
            // Somebody may have written it, or brought it back, meanwhile.
            match shared.local.read(shared.volume, address, 1).await {
                Err(StoreError::Medium { .. }) => {}
                read => return read.map(drop),
            }
            if shared.chain.borrow().newest_in(address, 1).is_some() {
                continue;
            }
            if !shared.is_level_at(address) {
                return Err(lost);
            }
            let (sender, answer) = oneshot::channel();
            let watch = Watch::begin(shared, address, Some(sender));
            let (volume, number) = (shared.volume, watch.number);
            shared.send(|stream| ToReplica::Fetch { volume, stream, number, address });
            let Ok(Some(block)) = answer.await else { return Err(lost) };
            let data = AlignedBuf::copy_of(&block).freeze();
            let writes = vec![BlockWrite::Data { address, checksum: Crc32::of(&data), data }];
            let _prepared = shared.local.prepare(volume, &writes).await;
            if watch.is_changed() {
                continue;
            }
            // Nothing was appended to the block since the replica was asked: this is what it is at the latest append.
            let version = shared.chain.borrow().last();
            let appended = shared.local.start_append(volume, version, writes);
            drop(watch);
            match appended {
                Ok(appended) => appended.await?,
                // It needs new space only as the newest snapshot shows it too: that is where it can go back to.
                Err(StoreError::OutOfSpace) => {
                    let newest = shared.local.snapshot_versions(volume)?.last().copied();
                    return self.fetch_at(newest.ok_or(lost)?, address).await;
                }
                Err(_) => return Err(lost),
            }
            shared.healing.fetched.set(shared.healing.fetched.get() + 1);
        }
        Err(lost)
    }
}

impl<S: BlockStore + 'static> Shared<S> {
    /// The replica's disks can't give a block back: sends what it is here.
    pub(super) async fn mend(self: &Rc<Self>, address: BlockAddress) {
        let volume = self.volume;
        for _ in 0..MOST_TRIES {
            if self.until_settled(address, 1).await.is_err() {
                return;
            }
            if !self.is_level_at(address) {
                return; // it is asked for again
            }
            let watch = Watch::begin(self, address, None);
            let Ok(blocks) = self.local.read(volume, address, 1).await else { return };
            let Some(data) = blocks.into_iter().next() else { return };
            if watch.is_changed() || !self.is_level_at(address) {
                continue;
            }
            let write = BlockWrite::Data { address, checksum: Crc32::of(&data), data };
            let Some(version) = self.chain.borrow().sent() else { return };
            self.send(|stream| ToReplica::Mend { volume, stream, version, writes: vec![write] });
            self.healing.mended.set(self.healing.mended.get() + 1);
            return;
        }
    }
}

impl<S: SnapshotStore + 'static> Mirror<S> {
    /// Gets from the replica what a snapshot shows of a block, and has the local store put it back. What it holds; an error when
    /// the replica does not have it, or can't be asked.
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

impl<S: SnapshotStore + ChangeLog + 'static> Mirror<S> {
    /// Gets from the replica what the disks here can't give back of a block: what it is, and what snapshots show of it.
    /// Whether all of it can be read now.
    pub async fn heal(&self, address: BlockAddress) -> bool {
        let (local, volume) = (&*self.shared.local, self.shared.volume);
        let mut is_whole = true;
        // These first: what comes back in its place need not be written once more. What is read does not matter.
        for at in views_of(local, volume, address).await.0 {
            is_whole &= self.read_at(volume, at, address, 1).await.is_ok();
        }
        self.read(volume, address, 1).await.is_ok() && is_whole
    }
}

impl<S: SnapshotStore + 'static> Shared<S> {
    /// The replica's disks can't give back what a snapshot shows of a block: sends that.
    pub(super) async fn mend_at(self: &Rc<Self>, at: Version, address: BlockAddress) {
        let (volume, _watch) = (self.volume, Watch::begin(self, address, None));
        let Some(data) = block_at(&*self.local, volume, Some(at), address).await else {
            // The disks here may have lost that too, and have the block as it is now.
            return self.mend(address).await;
        };
        let is_settled = self.until_settled_through(at).await.is_ok();
        if !is_settled || !self.chain.borrow().is_replica_whole() || !self.replica_heals_history() {
            return; // it is asked for again
        }
        let write = BlockWrite::Data { address, checksum: Crc32::of(&data), data };
        self.send(|stream| ToReplica::MendAt { volume, stream, at, writes: vec![write] });
        self.healing.mended.set(self.healing.mended.get() + 1);
    }
}

impl<S: SnapshotStore + ChangeLog + 'static> Replicas<S> {
    /// The disks here can't give a block back: its primary is asked for it, if it is there. Whether it was.
    pub fn damaged(&self, volume: VolumeId, address: BlockAddress) -> bool {
        self.tell_primary(volume, |stream| FromReplica::Damaged { volume, stream, address })
    }

    /// Asks the primary, if it is there, for what the disks here can't give back of a block: what it is, and what snapshots
    /// show of it. Whether nothing of it was lacking.
    pub async fn heal(&self, volume: VolumeId, address: BlockAddress) -> bool {
        let store = &*self.shared.store;
        let is_lost = |read: Result<Vec<Bytes>, StoreError>| matches!(read, Err(StoreError::Medium { .. }));
        let (views, is_newest_shown) = views_of(store, volume, address).await;
        let (mut is_asked, mut is_whole) = (false, true);
        for at in views {
            let is_lost = is_lost(store.read_at(volume, at, address, 1).await);
            is_whole &= !is_lost;
            is_asked = is_lost
                && self.tell_primary(volume, |stream| FromReplica::DamagedAt { volume, stream, at, address });
        }
        // What comes back in its place need not be written once more.
        if !(is_asked && is_newest_shown) && is_lost(store.read(volume, address, 1).await) {
            self.damaged(volume, address);
            return false;
        }
        is_whole
    }
}

impl<S: SnapshotStore + ChangeLog + 'static> ReplicaStream<S> {
    /// What the block is here, or what a snapshot shows of it; the primary knows that nothing of that is in flight.
    pub(super) fn fetch(&self, chain: &Rc<Chain>, number: u64, at: Option<Version>, address: BlockAddress) {
        let (shared, chain) = (self.shared.clone(), chain.clone());
        self.shared.runtime.spawn(Box::pin(async move {
            let (volume, stream) = (chain.volume, chain.stream);
            // What was taken is settled first: a rollback may be among it.
            let block = match shared.store.flush().await {
                Ok(()) => block_at(&*shared.store, volume, at, address).await,
                Err(_) => None,
            };
            if !chain.has_ended.get() {
                (chain.answer)(FromReplica::Fetched { volume, stream, number, block });
            }
        }));
    }

    /// A copy of a block that was said to be damaged; it has the version of the latest write.
    pub(super) fn mend(&self, chain: &Rc<Chain>, version: Version, writes: Vec<BlockWrite>) {
        if version != chain.last.get() || writes.is_empty() {
            return chain.fail(ReplicaFailure::Protocol);
        }
        let bytes = size_of_writes(&writes);
        match self.shared.store.start_append(chain.volume, version, writes) {
            Ok(durable) => self.answer_when_durable(chain, bytes, durable, |_| {}),
            // It is only a repair, which is asked for again.
            Err(StoreError::OutOfSpace) => {}
            Err(error) => self.shared.fail(chain, error.into()),
        }
    }

    /// What a snapshot shows of a block that was said to be damaged. What can't be put back the next scrub finds again.
    pub(super) fn mend_at(&self, chain: &Rc<Chain>, at: Version, writes: Vec<BlockWrite>) {
        let (store, volume, bytes) = (self.shared.store.clone(), chain.volume, size_of_writes(&writes));
        let restored = async move {
            for write in writes {
                let BlockWrite::Data { address, data, .. } = write else { continue };
                if store.restore(volume, at, address, data).await == Err(StoreError::Offline) {
                    return Err(StoreError::Offline);
                }
            }
            Ok(())
        };
        self.answer_when_durable(chain, bytes, restored, |_| {});
    }
}

/// Snapshots that together show all that any of them shows of a block, ascending; and whether the last one shows what it is now.
async fn views_of<S: SnapshotStore + ChangeLog>(
    store: &S,
    volume: VolumeId,
    address: BlockAddress,
) -> (Vec<Version>, bool) {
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

/// What a block is, or what a snapshot shows of it; none when the disks can't give it back.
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

/// The block that a medium error is about, if it is one of `volume`.
pub(super) fn damaged(error: &StoreError, volume: VolumeId) -> Option<BlockAddress> {
    match error {
        StoreError::Medium { volume: of, address } if *of == volume => Some(*address),
        _ => None,
    }
}

/// A block that is written over and over needs no healing.
const MOST_TRIES: u32 = 8;
const MOST_WATCHED: usize = 4096;
