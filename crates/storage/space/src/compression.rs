//! The rules for data that takes less space once it is compressed, here or in the peer's pool.
//!
//! A *copy* is what a resync, a rollback, an import, a detach or a replication writes. It arrives plain, and may fit only
//! compressed. It therefore leaves the last part of a pool to hosts for as long as that pool is compressing.

use std::cell::Cell;
use std::time::Duration;

use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::space::Headroom;

use super::{PoolState, Space, bytes};

impl<P: PoolState> Space<P> {
    /// Whether compression is about to free what a volume lacks to allocate `blocks`. `free` starts to free a number of blocks
    /// in this pool, and returns whether that can succeed.
    pub fn awaits_compression(&self, volume: VolumeId, blocks: u64, free: impl Fn(u64) -> bool) -> bool {
        self.shortfall(volume, blocks).is_some_and(|lack| {
            let here = lack.here.max(lack.for_resync);
            (here == 0 || free(here)) && (lack.at_peer == 0 || self.peer.is_compressing.get())
        })
    }

    /// If space is so low that data should be compressed before it is cold: the blocks that are worth a sweep.
    pub fn early_sweep_blocks(&self) -> Option<u64> {
        let (usable, spare) = (self.shape().usable_blocks(), self.spare_blocks());
        (spare < usable / LOW_PART).then(|| (spare / 8).max(usable / 512))
    }

    /// Whether a copy should pause if this pool is compressing.
    pub fn is_low_for_copy(&self, is_compressible: bool) -> bool {
        self.spare_blocks() < left_to_hosts(self.shape().usable_blocks(), is_compressible)
    }

    /// Whether a copy should pause for the peer's compression, or for its next reports.
    pub fn is_peer_low_for_copy(
        &self,
        volume: VolumeId,
        target: CopyTarget,
        is_compressible: bool,
        now: Instant,
    ) -> bool {
        let unknown =
            self.peer.capacity_bytes().map(|capacity_bytes| Headroom { capacity_bytes, free_bytes: 0 });
        let room = match target {
            CopyTarget::Volume => self.peer.last_report.get().filter(|_| self.peer.is_mirrored(volume)),
            CopyTarget::Peer => self.peer.last_report.get().or(unknown),
        };
        room.is_some_and(|room| {
            let is_low = room.free_bytes < left_to_hosts(room.capacity_bytes, is_compressible);
            let unreported = self.copies.blocks(self.peer.report_count.get(), now).iter().sum();
            let is_ahead = bytes(unreported) > (room.free_bytes / 4).max(room.margin_bytes());
            is_low && self.peer.is_compressing.get() || is_compressible && is_ahead
        })
    }

    /// Counts a compressible copy against the peer's last report.
    pub fn note_copy(&self, volume: VolumeId, blocks: u64, now: Instant) {
        if self.peer.is_mirrored(volume) {
            self.copies.add(blocks, self.peer.report_count.get(), now);
        }
    }

    /// Whether the other node serves a volume, and this node's replica is not in sync.
    pub fn is_resync_target(&self, volume: VolumeId) -> bool {
        self.peer.is_out_of_sync(volume) && !self.quotas.is_enforced(volume)
    }

    /// Whether a volume is on both nodes.
    pub fn is_mirrored(&self, volume: VolumeId) -> bool {
        self.peer.is_mirrored(volume)
    }

    /// Whether the peer stores the same mirrored data in clearly less space.
    pub fn is_peer_denser(&self) -> bool {
        let known =
            self.peer.last_report.get().zip(self.peer.capacity_bytes()).filter(|_| !self.peer.is_behind());
        // A map on disk may count a sixteenth too much.
        known.is_some_and(|(room, capacity_bytes)| {
            self.live_mirrored_bytes() / 16 * 15 > capacity_bytes.saturating_sub(room.free_bytes)
        })
    }

    /// Whether the peer could hold the mirrored data if it were no more compressed there than here. An overwrite that is free
    /// here then fits there too.
    pub(super) fn fits_peer_as_stored(&self) -> bool {
        self.peer.capacity_bytes().is_some_and(|capacity_bytes| {
            // Savings are rounded for each volume.
            self.live_mirrored_bytes() + self.reclaim.peer_bytes() <= capacity_bytes + capacity_bytes / 256
        })
    }

    /// The free blocks that no reservation claims.
    fn spare_blocks(&self) -> u64 {
        self.free_blocks().saturating_sub(self.quotas.unused_reservations(&self.pool, None))
    }
}

/// The blocks that were copied since the peer's last report, and between its last two.
#[derive(Default)]
pub(super) struct UnreportedCopies {
    blocks: Cell<[u64; 2]>,
    /// The number of reports and the time at the last copy.
    last: Cell<(u64, Instant)>,
}

impl UnreportedCopies {
    fn blocks(&self, report_count: u64, now: Instant) -> [u64; 2] {
        let (reports_then, then) = self.last.get();
        match report_count - reports_then {
            _ if now.since(then) >= MAX_REPORT_DELAY => [0, 0],
            0 => self.blocks.get(),
            1 => [0, self.blocks.get()[0]],
            _ => [0, 0],
        }
    }

    fn add(&self, blocks: u64, report_count: u64, now: Instant) {
        let [newer, older] = self.blocks(report_count, now);
        self.blocks.set([newer + blocks, older]);
        self.last.set((report_count, now));
    }
}

/// A copy that cannot shrink gains nothing by a pause, so it only keeps clear of a full pool.
fn left_to_hosts(capacity: u64, is_compressible: bool) -> u64 {
    capacity / if is_compressible { LOW_PART } else { 16 }
}

/// Space is low when less than this part is free, which is before the default thresholds raise an alert.
const LOW_PART: u64 = 4;
/// A copy goes on after this long without a report.
const MAX_REPORT_DELAY: Duration = Duration::from_secs(2);
