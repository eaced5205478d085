//! Free space in the peer's pool, which limits mirrored volumes.
//!
//! The fuller of the two pools determines how much new space a mirrored volume gets. A replica that had to refuse a
//! write would fall out of sync, and redundancy would be lost. The primary therefore refuses first. The peer regularly
//! reports its free space (`Store::set_peer_room`).
//!
//! A report may predate the latest writes. Subtracting everything allocated here since the report before it gives a
//! lower bound on the peer's free space. An append that fits the reported figure but not that bound waits for newer
//! reports (`Space::wait_for`), so no write is refused on an outdated figure.
//!
//! The peer's free space says nothing about data that it has yet to receive. While it sends no reports, or lacks any
//! volume, or has not reported since, the *resync reserve* therefore applies as well: all mirrored volumes
//! together must fit what its pool can hold.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::select;

use super::PoolState;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::space::Headroom;

/// The known state of the peer's pool.
#[derive(Default)]
pub struct PeerSpace {
    pub(super) last_report: Cell<Option<Headroom>>,
    /// The number of reports so far.
    pub(super) report_count: Cell<u64>,
    /// Whether the peer is compressing data because it is short of space.
    pub is_compressing: Cell<bool>,
    /// Blocks allocated here for mirrored volumes: since the last report, and between the two last reports.
    allocated: [Cell<u64>; 2],
    /// The volumes that are in sync on both nodes.
    in_sync: RefCell<BTreeSet<VolumeId>>,
    /// The other mirrored volumes.
    out_of_sync: RefCell<BTreeSet<VolumeId>>,
    /// What the peer's pool can hold of mirrored volumes.
    capacity_bytes: Cell<Option<u64>>,
    has_resync_reserve: Cell<bool>,
    /// The reports that must still arrive until one is certain to include the last resync.
    reports_due: Cell<u8>,
    /// Notified when a report arrives.
    report_arrived: Signal,
    /// When a merge was last requested for the peer's benefit.
    merged_at: Cell<Option<Instant>>,
}

impl PeerSpace {
    /// Records the peer's report of its free space; `None` while it sends no reports.
    pub fn note_report(&self, report: Option<Headroom>) {
        self.last_report.set(report);
        self.report_count.update(|count| count + 1);
        self.reports_due.update(|due| due.saturating_sub(1));
        self.allocated[1].set(self.allocated[0].take());
        self.report_arrived.notify();
    }

    /// Sets what the peer's pool can hold of mirrored volumes, and whether the resync reserve is enforced.
    pub fn set_capacity(&self, capacity_bytes: Option<u64>, is_enforced: bool) {
        self.capacity_bytes.set(capacity_bytes);
        self.has_resync_reserve.set(is_enforced);
    }

    /// Marks a volume as mirrored, and sets whether the peer's replica is in sync.
    pub fn set_mirrored(&self, volume: VolumeId, is_in_sync: bool) {
        if is_in_sync && self.out_of_sync.borrow().contains(&volume) {
            self.reports_due.set(2);
        }
        self.forget(volume);
        if is_in_sync { &self.in_sync } else { &self.out_of_sync }.borrow_mut().insert(volume);
    }

    /// Whether to request a merge before reporting `headroom`. The peer refuses host writes based on that
    /// figure, which may still include overwritten blocks.
    pub fn poll_merge(&self, headroom: Headroom, now: Instant) -> bool {
        let is_due = headroom.is_nearly_full()
            && self.merged_at.get().is_none_or(|at| now.since(at) >= MERGE_INTERVAL);
        if is_due {
            self.merged_at.set(Some(now));
        }
        is_due
    }

    /// The peer's last report, if it applies to `volume`.
    pub(super) fn report_for(&self, volume: VolumeId) -> Option<Headroom> {
        self.last_report.get().filter(|_| self.in_sync.borrow().contains(&volume))
    }

    pub(super) fn is_known(&self, volume: VolumeId) -> bool {
        self.report_for(volume).is_some()
    }

    /// Lower and upper bounds on the peer's free blocks for a volume; `None` if the peer does not limit it.
    pub(super) fn free_blocks(&self, volume: VolumeId) -> Option<(u64, u64)> {
        let reported = self.report_for(volume)?.free_bytes / BLOCK_SIZE as u64;
        let allocated = self.allocated[0].get() + self.allocated[1].get();
        Some((reported.saturating_sub(allocated), reported))
    }

    /// Waits for the next report, or for a while if none comes.
    pub(super) async fn next_report(&self, runtime: &RuntimeHandle) {
        select(self.report_arrived.wait(), runtime.sleep(REPORT_POLL_INTERVAL)).await;
    }

    pub(super) fn capacity_bytes(&self) -> Option<u64> {
        self.capacity_bytes.get()
    }

    pub(super) fn is_mirrored(&self, volume: VolumeId) -> bool {
        self.in_sync.borrow().contains(&volume) || self.out_of_sync.borrow().contains(&volume)
    }

    pub(super) fn is_out_of_sync(&self, volume: VolumeId) -> bool {
        self.out_of_sync.borrow().contains(&volume)
    }

    /// Whether the last report may not include all mirrored data.
    pub(super) fn is_behind(&self) -> bool {
        self.last_report.get().is_none()
            || self.reports_due.get() > 0
            || !self.out_of_sync.borrow().is_empty()
    }

    /// The blocks that all mirrored volumes may use, if the resync reserve limits `volume` now.
    pub(super) fn resync_limit(&self, volume: VolumeId) -> Option<u64> {
        let applies = self.has_resync_reserve.get() && self.is_behind() && self.is_mirrored(volume);
        let capacity_bytes = self.capacity_bytes.get().filter(|_| applies)?;
        let margin_bytes = Headroom { capacity_bytes, free_bytes: 0 }.margin_bytes();
        Some((capacity_bytes - margin_bytes) / BLOCK_SIZE as u64)
    }

    /// The blocks of all mirrored volumes and their snapshots.
    pub(super) fn mirrored_blocks(&self, pool: &impl PoolState) -> u64 {
        let blocks = |volume: &VolumeId| pool.volume_blocks(*volume);
        self.in_sync.borrow().iter().chain(self.out_of_sync.borrow().iter()).map(blocks).sum()
    }

    /// Stops counting a volume as mirrored.
    pub(super) fn forget(&self, volume: VolumeId) {
        self.in_sync.borrow_mut().remove(&volume);
        self.out_of_sync.borrow_mut().remove(&volume);
    }

    /// Records that a volume allocates `blocks` new blocks.
    pub(super) fn note_allocation(&self, volume: VolumeId, blocks: u64) {
        if blocks > 0 && self.is_known(volume) {
            self.allocated[0].set(self.allocated[0].get() + blocks);
        }
    }
}

/// Minimum interval between merges for the peer's benefit.
const MERGE_INTERVAL: Duration = Duration::from_secs(600);
/// After this long without a report, the check is repeated anyway.
const REPORT_POLL_INTERVAL: Duration = Duration::from_secs(1);
