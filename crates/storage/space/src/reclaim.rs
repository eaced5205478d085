//! The space of deleted volumes, which counts as free.
//!
//! The store purges nothing by itself, because that is a decision of the cluster. A write that needs such space waits
//! instead of failing, and `Store::space_outlook` tells the caller how much to free. A write that a quota refuses
//! never waits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::{PoolState, Space, bytes};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::VolumeId;
use gemel_store_api::outlook::SpaceOutlook;

/// The deleted volumes, and the writes that wait for their space.
#[derive(Default)]
pub struct Reclaim {
    deleted: RefCell<BTreeSet<VolumeId>>,
    /// The space of deleted volumes in the peer's pool.
    peer_bytes: Cell<u64>,
    /// The number of the peer's reports that may still predate the last change of `deleted`.
    outdated_reports: Cell<u8>,
    /// The volume of each waiting write, and the new blocks that it needs.
    waiting: RefCell<Vec<Weak<(VolumeId, u64)>>>,
}

impl<P: PoolState> Space<P> {
    /// What the pool could free, and what it needs.
    pub fn outlook(&self) -> SpaceOutlook {
        let deleted = self.reclaim.deleted.borrow();
        let sizes = deleted.iter().map(|volume| (*volume, bytes(self.pool.volume_blocks(*volume))));
        let mut outlook = SpaceOutlook {
            deleted_bytes: sizes.filter(|(_, bytes)| *bytes > 0).collect(),
            mirrored_bytes: self.live_mirrored_bytes(),
            peer_capacity_bytes: self.peer.capacity_bytes(),
            ..SpaceOutlook::default()
        };
        for write in self.reclaim.waiting.borrow().iter().filter_map(Weak::upgrade) {
            let Some(lack) = self.shortfall(write.0, write.1) else { continue };
            // An outdated report would have a second volume purged for space that the first has freed.
            let at_peer = if self.reclaim.outdated_reports.get() == 0 { lack.at_peer } else { 0 };
            outlook.lacking_bytes = outlook.lacking_bytes.max(bytes(lack.here));
            outlook.lacking_mirrored_bytes =
                outlook.lacking_mirrored_bytes.max(bytes(at_peer.max(lack.for_resync)));
        }
        outlook
    }

    /// Whether deleted volumes hold space wherever a volume lacks some to allocate `blocks`.
    pub(super) fn may_reclaim(&self, volume: VolumeId, blocks: u64) -> bool {
        let reclaim = &self.reclaim;
        self.shortfall(volume, blocks).is_some_and(|lack| {
            (lack.here == 0 || self.deleted_bytes() > 0)
                && (lack.at_peer == 0 || reclaim.peer_bytes() > 0 || reclaim.outdated_reports.get() > 0)
                && (lack.for_resync == 0 || self.deleted_blocks(|id| self.peer.is_mirrored(id)) > 0)
        })
    }

    /// The space of the deleted volumes.
    pub fn deleted_bytes(&self) -> u64 {
        bytes(self.deleted_blocks(|_| true))
    }

    /// The space of the mirrored volumes that are not deleted.
    pub(super) fn live_mirrored_bytes(&self) -> u64 {
        bytes(self.peer.mirrored_blocks(&self.pool) - self.deleted_blocks(|id| self.peer.is_mirrored(id)))
    }

    fn deleted_blocks(&self, counts: impl Fn(VolumeId) -> bool) -> u64 {
        let deleted = self.reclaim.deleted.borrow();
        deleted.iter().filter(|volume| counts(**volume)).map(|volume| self.pool.volume_blocks(*volume)).sum()
    }
}

impl Reclaim {
    /// Sets the cluster's deleted volumes.
    pub fn set_deleted(&self, volumes: BTreeSet<VolumeId>) {
        if *self.deleted.borrow() != volumes {
            self.deleted.replace(volumes);
            self.outdated_reports.set(OUTDATED_REPORTS);
        }
    }

    /// Sets the space of deleted volumes in the peer's pool.
    pub fn set_peer_bytes(&self, bytes: u64) {
        self.peer_bytes.set(bytes);
    }

    /// Whether the cluster has deleted volumes.
    pub(super) fn is_any(&self) -> bool {
        !self.deleted.borrow().is_empty()
    }

    /// The space of deleted volumes in the peer's pool.
    pub(super) fn peer_bytes(&self) -> u64 {
        self.peer_bytes.get()
    }

    /// Counts a report of the peer.
    pub fn note_report(&self) {
        self.outdated_reports.set(self.outdated_reports.get().saturating_sub(1));
    }

    /// Waits for a moment, during which the outlook shows that `volume` needs `blocks` new blocks.
    pub(super) async fn wait(&self, runtime: &RuntimeHandle, volume: VolumeId, blocks: u64) {
        let write = Rc::new((volume, blocks));
        self.waiting.borrow_mut().retain(|other| other.strong_count() > 0);
        self.waiting.borrow_mut().push(Rc::downgrade(&write));
        runtime.sleep(POLL_INTERVAL).await;
    }
}

/// One report may be in transit, and the next may be measured before the peer has acted.
const OUTDATED_REPORTS: u8 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
