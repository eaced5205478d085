//! Room in the pool of the other node of a pair, for volumes that are on both.
//!
//! The tighter of the two pools governs what new space such a volume gets: a replica that had to refuse a write would be left
//! behind, and redundancy with it. So whoever serves the volume refuses first. The other node says again and again how much is
//! free there ([`Store::set_peer_room`]).
//!
//! What it says may be older than the last writes. So what was taken here since the report before it counts as taken there,
//! beside what is said: that is the least that is free. An append that fits only what was said waits for newer reports
//! ([`Store::know_peer_room`]): nobody is refused by an old figure. While nothing is said the peer's pool bounds nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::select;

use super::Store;
use super::space::Takes;
use gemel_base::runtime::Instant;
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::BlockWrite;
use gemel_store_api::space::Room;

/// What is known of the other node's pool.
#[derive(Default)]
pub(super) struct PeerSpace {
    told: Cell<Option<Room>>,
    /// Blocks that were taken here, on both, since that came, and between the report before it and that.
    taken: [Cell<u64>; 2],
    /// The volumes that are on both.
    volumes: RefCell<BTreeSet<VolumeId>>,
    /// Something was said.
    news: Signal,
    /// When the map was last to be merged for the other node's sake.
    merged_at: Cell<Option<Instant>>,
}

impl Store {
    /// What the other node says of its pool; none while it says nothing.
    pub fn set_peer_room(&self, room: Option<Room>) {
        let peer = &self.shared().space.peer;
        peer.told.set(room);
        peer.taken[1].set(peer.taken[0].take());
        peer.news.notify();
    }

    /// Whether the other node has everything of a volume, and takes what is written to it.
    pub fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        let mut volumes = self.shared().space.peer.volumes.borrow_mut();
        let _ = if is_on_both { volumes.insert(volume) } else { volumes.remove(&volume) };
    }

    /// What the other node is to be told of this pool; none while the disks take nothing: then it does not help to refuse
    /// what needs new space.
    #[must_use]
    pub fn room(&self) -> Option<Room> {
        let shared = self.shared();
        if self.is_offline() || shared.array.is_starved() {
            return None;
        }
        let contents = shared.contents.borrow();
        let room = Room {
            capacity_bytes: shared.usable_blocks() * BLOCK_SIZE as u64,
            free_bytes: shared.free_blocks(&contents) * BLOCK_SIZE as u64,
        };
        let (now, merged_at) = (shared.runtime.now(), &shared.space.peer.merged_at);
        if room.is_nearly_full() && merged_at.get().is_none_or(|at| now.since(at) >= BETWEEN_MERGES) {
            // The other node refuses hosts for it, though what was overwritten may count still.
            merged_at.set(Some(now));
            shared.want_full_merge(&contents);
        }
        Some(room)
    }

    /// Waits, for a bounded time, while only newer reports of the other node can tell whether it has room for these writes. What
    /// is appended in the same turn finds what is known then.
    pub(super) async fn know_peer_room(&self, volume: VolumeId, writes: &[BlockWrite]) {
        let shared = self.shared();
        let began = shared.runtime.now();
        while shared.space.peer.is_known(volume)
            && self.takes_new(volume, writes) == Takes::Unknown
            && shared.runtime.now().since(began) < LONGEST_DOUBT
        {
            let news = shared.space.peer.news.wait();
            select(news, shared.runtime.sleep(LONGEST_SILENCE)).await;
        }
    }

    /// Whether there is room for what of these writes needs new space.
    fn takes_new(&self, volume: VolumeId, writes: &[BlockWrite]) -> Takes {
        let new: u64 =
            self.unknown_space(volume, writes).iter().map(|blocks| blocks.end - blocks.start).sum();
        let shared = self.shared();
        if new == 0 { Takes::Yes } else { shared.answer(&shared.contents.borrow(), volume, new) }
    }
}

impl PeerSpace {
    /// What was said, where it concerns a volume.
    pub(super) fn room_for(&self, volume: VolumeId) -> Option<Room> {
        self.told.get().filter(|_| self.volumes.borrow().contains(&volume))
    }

    fn is_known(&self, volume: VolumeId) -> bool {
        self.room_for(volume).is_some()
    }

    /// Blocks that are free there for a volume, at least and at most; none when nothing there bounds it.
    pub(super) fn free_blocks(&self, volume: VolumeId) -> Option<(u64, u64)> {
        let most = self.room_for(volume)?.free_bytes / BLOCK_SIZE as u64;
        let taken = self.taken[0].get() + self.taken[1].get();
        Some((most.saturating_sub(taken), most))
    }

    /// A volume takes so many new blocks.
    pub(super) fn take(&self, volume: VolumeId, blocks: u64) {
        if blocks > 0 && self.is_known(volume) {
            self.taken[0].set(self.taken[0].get() + blocks);
        }
    }
}

/// The map is merged for the other node's sake no more often than this.
const BETWEEN_MERGES: Duration = Duration::from_secs(600);
/// Longest that an append waits for reports: several come in that time.
const LONGEST_DOUBT: Duration = Duration::from_secs(2);
/// After so long without a report it is looked again all the same.
const LONGEST_SILENCE: Duration = Duration::from_secs(1);
