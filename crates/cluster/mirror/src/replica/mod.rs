//! The replica side of a node's mirrored volumes: applies the primaries' writes in order, fenced by epochs.
//!
//! Guarantees:
//! - No write of an epoch below the promised one reaches the store (I6).
//! - Before a write of a newer epoch does, this node's own older writes have finished and the promise is durable (I7).
//! - Only a volume's newest stream is accepted, whichever connections the older ones used. It resumes after the writes
//!   that they delivered.
//! - Writes are applied in chain order, duplicates are ignored, and a gap ends the stream.
//! - A stream that is not fenced ends only with a reply, or for a newer stream.
//! - A write that is acknowledged as durable is durable, and so are all writes before it.
//!
//! During a resync, the replica's metadata records which versions it has in each address range ([`Coverage`]). The
//! record is saved before the first write after a gap, and is marked complete only when the source has seen every copy
//! acknowledged. It is stored with the data that it describes. Snapshots are handled in `reconcile`.
//!
//! Left to others: reads (the primary serves them all), the effect of a failure on the configuration, and keeping the
//! messages of a volume in order.

mod aside;
pub(super) mod connection;
mod in_flight;
mod reconcile;
pub(super) mod volumes;

use std::rc::Rc;

use self::connection::ReplicaStream;
use self::volumes::{Fence, ReplicaMetadata, ReplicaVolumes};
use crate::coverage::{Coverage, StoredVersions};
use crate::message::{FromReplica, ReplicaFailure, StreamId};
use crate::views::views_of;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{LocalStore, SnapshotEntry, StoreError};
use gemel_volume::snapshot::SnapshotRecord;

/// The replicas of all volumes on a node. Clones are handles to the same state.
pub struct Replicas<S> {
    shared: Rc<ReplicaVolumes<S>>,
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
        let shared = ReplicaVolumes { store, fence, records, runtime, volumes: Default::default() };
        Self { shared: Rc::new(shared) }
    }

    /// Handles a connection from a primary. `answer` queues a reply.
    pub fn connect(&self, answer: impl Fn(FromReplica) + 'static) -> ReplicaStream<S> {
        ReplicaStream::new(self.shared.clone(), Rc::new(answer))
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
        shared.abandon_chain(volume);
        let saving = shared.saving(volume);
        let _turn = saving.lock().await;
        // A stream may have begun during the wait.
        shared.abandon_chain(volume);
        let held = shared.held(volume);
        shared.store.flush().await?;
        shared.volumes.borrow_mut().remove(&volume);
        Ok(held)
    }

    /// The volume's coverage on this node.
    pub fn coverage(&self, volume: VolumeId) -> Coverage {
        self.shared.coverage(volume)
    }

    /// The version and record of the pre-resync snapshot, which is kept until the volume's resync is complete.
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
    pub fn stream_epoch(&self, volume: VolumeId) -> u32 {
        self.shared.volumes.borrow().get(&volume).map_or(0, |replica| replica.newest.epoch)
    }

    /// Sends a message to a volume's primary on the current stream. Returns false if there is no stream.
    fn send_to_primary(&self, volume: VolumeId, what: impl FnOnce(StreamId) -> FromReplica) -> bool {
        let chain = self.shared.newest_chain(volume).filter(|chain| !chain.has_ended.get());
        let Some(chain) = chain else { return false };
        (chain.answer)(what(chain.stream));
        true
    }

    /// Ends the stream of a complete replica whose map is damaged. The resync that follows repairs it. Returns
    /// whether there was such a stream.
    #[must_use]
    pub fn resync_damaged_map(&self, volume: VolumeId) -> bool {
        let chain = self.shared.newest_chain(volume);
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
        let chain = shared.newest_chain(volume);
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
    /// durably. The history through [`Coverage::complete_through`] is what survives.
    pub async fn adopt(&self, volume: VolumeId) -> bool {
        self.shared.end_chain(volume);
        self.shared.drop_incomplete(volume).await;
        self.shared.save(volume, |_| Some(Coverage::Whole), None).await
    }

    /// Asks the primary for a block that is unreadable here. Returns whether a primary was connected to ask.
    pub fn damaged(&self, volume: VolumeId, address: BlockAddress) -> bool {
        self.send_to_primary(volume, |stream| FromReplica::Damaged { volume, stream, address })
    }

    /// Asks the primary, if it is connected, for the unreadable versions of a block, both current and in snapshots.
    /// Returns true if none was unreadable.
    pub async fn heal(&self, volume: VolumeId, address: BlockAddress) -> bool {
        let store = &*self.shared.store;
        let is_lost = |read: Result<_, StoreError>| matches!(read, Err(StoreError::Medium { .. }));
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
