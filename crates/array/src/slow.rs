//! Disks that are slow or hang.
//!
//! Reads avoid a slow disk within half a second, by parity. Writes need every disk, so they wait. The disk is failed only
//! after the stall limit, only when another disk works meanwhile, and never when the array needs it.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use super::disks::Array;
use super::geometry::{MemberSet, SegmentIndex, Slot};
use super::superblock::Cause;
use gemel_base::buffer::AlignedBuf;
use gemel_base::event::Severity;

impl Array {
    /// Reads `count` rows of one column for somebody who waits: from the disk, or from parity while the disk lags. `members`
    /// gives those of the segment, and `is_good` verifies what parity gives. The caller verifies what the disk gives.
    pub async fn read_rows_hedged(
        &self,
        (segment, slot): (SegmentIndex, Slot),
        (row, count): (u32, u32),
        members: impl FnOnce() -> MemberSet,
        is_good: impl FnOnce(&[u8]) -> bool,
    ) -> Option<AlignedBuf> {
        let watch = self.membership().watch(slot);
        let from_parity = async {
            let rows = self.reconstruct_rows(segment, members(), slot, row, count).await;
            rows.ok().filter(|rows| is_good(rows))
        };
        let array = self.clone();
        let mut direct = Box::pin(async move { array.read_rows(segment, slot, row, count).await.ok() });
        if watch.is_lagging.get() {
            return match Box::pin(from_parity).await {
                Some(rows) => Some(rows),
                None => direct.await,
            };
        }
        if let Either::Left((rows, _)) = select(&mut direct, pin!(watch.lags.wait())).await {
            return rows;
        }
        match select(direct, Box::pin(from_parity)).await {
            Either::Left((Some(rows), _)) => Some(rows),
            Either::Left((None, from_parity)) => from_parity.await,
            Either::Right((None, direct)) => direct.await,
            Either::Right((Some(rows), direct)) => {
                // It stays outstanding, so that a disk which never answers is noticed.
                self.runtime().spawn(Box::pin(async move { drop(direct.await) }));
                Some(rows)
            }
        }
    }

    /// For how long hosts have waited for a silent disk: one that holds up writes, or reads that parity can't serve.
    #[must_use]
    pub fn stalled_for(&self) -> Duration {
        let now = self.runtime().now();
        let watches = self.live().iter().map(|slot| self.membership().watch(slot));
        let awaited = watches.filter(|watch| watch.is_writing() || !watch.is_lagging.get());
        awaited.map(|watch| watch.silence(now)).max().unwrap_or_default()
    }

    /// The disks that have been silent for several seconds, and for how long.
    #[must_use]
    pub fn stalled_disks(&self) -> Vec<(Slot, Duration)> {
        let now = self.runtime().now();
        let silences = self.live().iter().map(|slot| (slot, self.membership().watch(slot).silence(now)));
        silences.filter(|(_, silence)| *silence >= REPORTED_SILENCE).collect()
    }

    /// To be called several times a second.
    pub(super) fn watch_disks(&self) {
        for slot in self.geometry().all_slots().iter() {
            let watch = self.membership().watch(slot);
            let is_lagging = self.is_lagging(slot);
            if !watch.is_lagging.replace(is_lagging) && is_lagging {
                watch.lags.notify();
            }
        }
        self.live().iter().for_each(|slot| self.check_stall(slot));
    }

    /// Whether a disk is far behind all others. A long queue on every disk is load, which reading from parity would add to.
    fn is_lagging(&self, slot: Slot) -> bool {
        let now = self.runtime().now();
        let wait = |slot| self.membership().watch(slot).longest_wait(now);
        let own = wait(slot);
        own >= LAG
            && self.can_do_without(slot)
            && self.live().without(slot).iter().all(|other| wait(other) < own / 2)
    }

    /// Disks that stall together share a cause, such as a controller or an overloaded machine, and excluding one would not help.
    fn check_stall(&self, slot: Slot) {
        let now = self.runtime().now();
        let watch = |slot: Slot| self.membership().watch(slot);
        let silence = watch(slot).silence(now);
        if silence < REPORTED_SILENCE {
            watch(slot).is_stall_reported.set(false);
            if watch(slot).longest_wait(now) >= REPORTED_SILENCE {
                // A disk that does this read first has left something undone; one that does not has a long queue.
                self.probe(slot);
            }
            return;
        }
        let others = || self.live().without(slot).iter();
        if others().next().is_some() && !others().any(|other| watch(other).works(now, REPORTED_SILENCE)) {
            return others().filter(|other| watch(*other).is_idle()).for_each(|other| self.probe(other));
        }
        let is_needed = !self.can_do_without(slot);
        if !watch(slot).is_stall_reported.replace(true) {
            let consequence = match is_needed {
                true => "The pool has no redundancy without it, so it stays in use and hosts wait for it",
                false => "Reads are served from parity. The disk is failed if it stays silent",
            };
            let (path, seconds) = (self.membership().path(slot), silence.as_secs());
            let message = format!("disk {} ({path}) has not answered for {seconds} s. {consequence}", slot.0);
            self.membership().tell(Severity::Warning, "disk-slow", message);
        }
        // While only reads are outstanding, nobody waits for the disk.
        let limit = self.stall_limit() * if watch(slot).is_writing() { 1 } else { READ_STALL_FACTOR };
        if silence >= limit && !is_needed {
            let reason = format!("an operation on it hung for more than {} s", limit.as_secs());
            self.membership().disk_failed(slot, Cause::Stalled, &reason);
        }
    }

    /// Reads a block of a disk, so that what it does can be compared with what is left undone.
    fn probe(&self, slot: Slot) {
        let array = self.clone();
        self.runtime().spawn(Box::pin(async move {
            // Only that it completes matters: the watch notes it.
            let _ = array.read_rows(SegmentIndex(0), slot, 0, 1).await;
        }));
    }
}

/// Wait from which a disk may count as lagging.
const LAG: Duration = Duration::from_millis(250);
/// Silence from which a disk is reported.
const REPORTED_SILENCE: Duration = Duration::from_secs(5);
/// How many stall limits a disk gets while no write waits for it.
const READ_STALL_FACTOR: u32 = 3;
