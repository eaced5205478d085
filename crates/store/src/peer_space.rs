//! Free space in the peer's pool, which limits mirrored volumes.
//!
//! The fuller of the two pools determines how much new space a mirrored volume gets. A replica that had to refuse a
//! write would fall out of sync, and redundancy would be lost. The primary therefore refuses first. The peer regularly
//! reports its free space ([`Store::set_peer_room`]).
//!
//! A report may predate the latest writes. Subtracting everything allocated here since the report before it gives a
//! lower bound on the peer's free space. An append that fits the reported figure but not that bound waits for newer
//! reports ([`Store::await_peer_space`]), so no write is refused on an outdated figure. Without a report, the peer's pool
//! imposes no limit.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::select;

use super::Store;
use super::space::SpaceVerdict;
use gemel_base::runtime::Instant;
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::BlockWrite;
use gemel_store_api::space::Headroom;

/// The known state of the peer's pool.
#[derive(Default)]
pub(super) struct PeerSpace {
    last_report: Cell<Option<Headroom>>,
    /// Blocks allocated here for mirrored volumes: since the last report, and between the two last reports.
    taken: [Cell<u64>; 2],
    /// The volumes that are in sync on both nodes.
    volumes: RefCell<BTreeSet<VolumeId>>,
    /// Notified when a report arrives.
    report_arrived: Signal,
    /// When a full compaction was last requested for the peer's benefit.
    merged_at: Cell<Option<Instant>>,
}

impl Store {
    /// Records the peer's report of its free space; `None` while it sends no reports.
    pub fn set_peer_room(&self, room: Option<Headroom>) {
        let peer = &self.shared().space.peer;
        peer.last_report.set(room);
        peer.taken[1].set(peer.taken[0].take());
        peer.report_arrived.notify();
    }

    /// Sets whether the peer's replica of a volume is in sync and receives its writes.
    pub fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        let mut volumes = self.shared().space.peer.volumes.borrow_mut();
        let _ = if is_on_both { volumes.insert(volume) } else { volumes.remove(&volume) };
    }

    /// The free space to report to the peer. `None` while the disks accept no writes, because refusing only allocating
    /// writes would not help then.
    #[must_use]
    pub fn room(&self) -> Option<Headroom> {
        let shared = self.shared();
        if self.is_offline() || shared.array.is_starved() {
            return None;
        }
        let contents = shared.contents.borrow();
        let room = Headroom {
            capacity_bytes: shared.usable_blocks() * BLOCK_SIZE as u64,
            free_bytes: shared.free_blocks(&contents) * BLOCK_SIZE as u64,
        };
        let (now, merged_at) = (shared.runtime.now(), &shared.space.peer.merged_at);
        if room.is_nearly_full() && merged_at.get().is_none_or(|at| now.since(at) >= MERGE_INTERVAL) {
            // The peer refuses host writes based on this figure, which may still include overwritten blocks.
            merged_at.set(Some(now));
            shared.want_full_merge(&contents);
        }
        Some(room)
    }

    /// Waits, for a bounded time, while only newer reports can tell whether the peer has space for these writes. An
    /// append that follows without yielding sees the same state.
    pub(super) async fn await_peer_space(&self, volume: VolumeId, writes: &[BlockWrite]) {
        let shared = self.shared();
        let began = shared.runtime.now();
        while shared.space.peer.is_known(volume)
            && self.takes_new(volume, writes) == SpaceVerdict::Unknown
            && shared.runtime.now().since(began) < MAX_REPORT_WAIT
        {
            let report_arrived = shared.space.peer.report_arrived.wait();
            select(report_arrived, shared.runtime.sleep(REPORT_POLL_INTERVAL)).await;
        }
    }

    /// Whether there is enough space for those of the writes that allocate.
    fn takes_new(&self, volume: VolumeId, writes: &[BlockWrite]) -> SpaceVerdict {
        let new: u64 =
            self.unknown_space(volume, writes).iter().map(|blocks| blocks.end - blocks.start).sum();
        let shared = self.shared();
        if new == 0 { SpaceVerdict::Yes } else { shared.answer(&shared.contents.borrow(), volume, new) }
    }
}

impl PeerSpace {
    /// The peer's last report, if it applies to `volume`.
    pub(super) fn room_for(&self, volume: VolumeId) -> Option<Headroom> {
        self.last_report.get().filter(|_| self.volumes.borrow().contains(&volume))
    }

    fn is_known(&self, volume: VolumeId) -> bool {
        self.room_for(volume).is_some()
    }

    /// Lower and upper bounds on the peer's free blocks for a volume; `None` if the peer does not limit it.
    pub(super) fn free_blocks(&self, volume: VolumeId) -> Option<(u64, u64)> {
        let most = self.room_for(volume)?.free_bytes / BLOCK_SIZE as u64;
        let taken = self.taken[0].get() + self.taken[1].get();
        Some((most.saturating_sub(taken), most))
    }

    /// Records that a volume allocates `blocks` new blocks.
    pub(super) fn take(&self, volume: VolumeId, blocks: u64) {
        if blocks > 0 && self.is_known(volume) {
            self.taken[0].set(self.taken[0].get() + blocks);
        }
    }
}

/// Minimum interval between full compactions for the peer's benefit.
const MERGE_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum time that an append waits for reports. Several arrive in that time.
const MAX_REPORT_WAIT: Duration = Duration::from_secs(2);
/// After this long without a report, the check is repeated anyway.
const REPORT_POLL_INTERVAL: Duration = Duration::from_secs(1);
