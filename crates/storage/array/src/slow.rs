//! Slow and hung disks.
//!
//! Within half a second, reads bypass a slow disk by reconstructing from parity. Writes need every disk, so they wait.
//! The disk is failed only after the stall limit, only if another disk is working, and never if the array needs it.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use super::disks::Array;
use super::geometry::{MemberSet, SegmentIndex, Slot};
use super::layout::Tier;
use super::superblock::Cause;
use crate::mutant::{self, Mutant};
use gemel_base::buffer::AlignedBuf;
use gemel_base::event::Severity;
use gemel_message::message;

impl Array {
    /// A hedged read of `count` rows of one column: from the disk, or from parity while the disk lags. `members`
    /// returns the segment's members. Only data that `is_good` accepts is returned. Data from the disk is verified
    /// on the thread that read it. `or_else` is another way around the disk, for rows that are not full stripes.
    pub async fn read_rows_verified(
        &self,
        column: (SegmentIndex, Slot),
        rows: (u32, u32),
        members: impl FnOnce() -> MemberSet,
        is_good: impl FnOnce(&[u8]) -> bool + Clone + Send + 'static,
        or_else: impl AsyncFnOnce() -> Option<AlignedBuf>,
    ) -> Option<AlignedBuf> {
        let (array, verify) = (self.clone(), is_good.clone());
        let direct = async move {
            let read = array.read_rows_inspected(column, rows, Box::new(|data| verify(data))).await;
            let (data, is_good) = read.ok()?;
            (is_good || mutant::is(Mutant::ReadUnverified)).then_some(data)
        };
        self.hedge(column, rows, direct, (members, is_good), or_else).await
    }

    /// The result of a read of one disk, unless that disk lags or begins to.
    pub async fn unless_lagging<T>(&self, slot: Slot, read: impl Future<Output = T> + 'static) -> Option<T> {
        let (watch, mut read) = (self.membership().watch(slot), Box::pin(read));
        if watch.is_lagging.get() {
            return None;
        }
        if let Either::Left((result, _)) = select(&mut read, pin!(watch.lags.wait())).await {
            return Some(result);
        }
        // Keep the read outstanding, so that a disk that never responds is detected.
        self.runtime().spawn(Box::pin(async move { drop(read.await) }));
        None
    }

    async fn hedge(
        &self,
        (segment, slot): (SegmentIndex, Slot),
        (row, count): (u32, u32),
        direct: impl Future<Output = Option<AlignedBuf>> + 'static,
        (members, is_good): (impl FnOnce() -> MemberSet, impl FnOnce(&[u8]) -> bool),
        or_else: impl AsyncFnOnce() -> Option<AlignedBuf>,
    ) -> Option<AlignedBuf> {
        let watch = self.membership().watch(slot);
        // Boxed, because it is large and rarely needed.
        let from_parity = || {
            Box::pin(async {
                let rows = self.reconstruct_rows(segment, members(), slot, row, count).await;
                match rows.ok().filter(|rows| is_good(rows)) {
                    Some(rows) => Some(rows),
                    None => or_else().await,
                }
            })
        };
        let mut direct = Box::pin(direct);
        if watch.is_lagging.get() {
            return match from_parity().await {
                Some(rows) => Some(rows),
                None => direct.await,
            };
        }
        if let Either::Left((rows, _)) = select(&mut direct, pin!(watch.lags.wait())).await {
            return rows;
        }
        match select(direct, from_parity()).await {
            Either::Left((Some(rows), _)) => Some(rows),
            Either::Left((None, from_parity)) => from_parity.await,
            Either::Right((None, direct)) => direct.await,
            Either::Right((Some(rows), direct)) => {
                // Keep the read outstanding, so that a disk that never responds is detected.
                self.runtime().spawn(Box::pin(async move { drop(direct.await) }));
                Some(rows)
            }
        }
    }

    /// How long hosts have been waiting for an unresponsive disk that blocks writes, or reads that parity cannot serve.
    pub fn stalled_for(&self) -> Duration {
        let now = self.runtime().now();
        let successor = self.membership().successor();
        let watches = self.live().iter().map(|slot| self.membership().watch(slot));
        let watches = watches.chain(successor.iter().map(|open| &open.watch));
        let awaited = watches.filter(|watch| watch.is_writing() || !watch.is_lagging.get());
        awaited.map(|watch| watch.unresponsive_for(now)).max().unwrap_or_default()
    }

    /// The number of writes that the disks have completed.
    pub fn completed_writes(&self) -> u64 {
        self.all_slots().iter().map(|slot| self.membership().watch(slot).written.get()).sum()
    }

    /// The disks that have been unresponsive for several seconds, and for how long.
    pub fn stalled_disks(&self) -> Vec<(Slot, Duration)> {
        let now = self.runtime().now();
        let silences =
            self.live().iter().map(|slot| (slot, self.membership().watch(slot).unresponsive_for(now)));
        silences.filter(|(_, silence)| *silence >= STALL_REPORT_DELAY).collect()
    }

    /// Checks for lagging and stalled disks. Call it several times a second.
    pub(super) fn watch_disks(&self) {
        for slot in self.all_slots().iter() {
            let watch = self.membership().watch(slot);
            let is_lagging = self.is_lagging(slot);
            if !watch.is_lagging.replace(is_lagging) && is_lagging {
                watch.lags.notify();
            }
        }
        self.live().iter().for_each(|slot| self.check_stall(slot));
        self.check_successor_stall();
    }

    /// The pool does not need a successor, so hosts wait only briefly for one that stalls alone.
    fn check_successor_stall(&self) {
        let Some(successor) = self.membership().successor() else { return };
        let now = self.runtime().now();
        let silence = successor.watch.unresponsive_for(now);
        let works = |slot| self.membership().watch(slot).unresponsive_for(now) < silence / 2;
        if silence >= STALL_REPORT_DELAY && self.live().iter().all(works)
            || silence >= self.stall_limit() && self.stalled_disks().len() < self.live().width()
        {
            let reason = message!("array-disk-timed-out", seconds = silence.as_secs());
            self.membership().fail_successor(successor.uuid, Cause::Stalled, reason);
        }
    }

    /// Whether a disk is far behind all others. Long queues on every disk mean high load, which reconstruction would
    /// increase.
    fn is_lagging(&self, slot: Slot) -> bool {
        let now = self.runtime().now();
        let wait = |slot| self.membership().watch(slot).longest_wait(now);
        let own = wait(slot);
        own >= LAG
            && self.can_run_without(slot)
            && self.live().without(slot).iter().all(|other| wait(other) < own / 2)
    }

    /// Disks that stall together share a cause, such as a controller or an overloaded machine, and excluding one would not help.
    fn check_stall(&self, slot: Slot) {
        let now = self.runtime().now();
        let watch = |slot: Slot| self.membership().watch(slot);
        let silence = watch(slot).unresponsive_for(now);
        if silence < STALL_REPORT_DELAY {
            watch(slot).is_stall_reported.set(false);
            if watch(slot).longest_wait(now) >= STALL_REPORT_DELAY {
                // If the disk completes this read first, it has a stuck operation. Otherwise it has a long queue.
                self.probe(slot);
            }
            return;
        }
        let others = || self.live().without(slot).iter();
        if others().next().is_some() && !others().any(|other| watch(other).works(now, STALL_REPORT_DELAY)) {
            return others().filter(|other| watch(*other).is_idle()).for_each(|other| self.probe(other));
        }
        let is_needed = !self.can_run_without(slot);
        if !watch(slot).is_stall_reported.replace(true) {
            let (path, seconds) = (self.membership().path(slot), silence.as_secs());
            let message = match is_needed {
                true => message!("array-needed-disk-slow", slot = slot.0, path, seconds),
                false => message!("array-disk-slow", slot = slot.0, path, seconds),
            };
            self.membership().emit(Severity::Warning, "disk-slow", message);
        }
        // While only reads are outstanding, no host waits for the disk.
        let limit = self.stall_limit() * if watch(slot).is_writing() { 1 } else { READ_STALL_FACTOR };
        if silence >= limit && !is_needed {
            let reason = message!("array-disk-timed-out", seconds = limit.as_secs());
            self.membership().disk_failed(slot, Cause::Stalled, reason);
        }
    }

    /// Reads a block from a disk, to compare a fresh operation with the outstanding ones.
    fn probe(&self, slot: Slot) {
        let array = self.clone();
        self.runtime().spawn(Box::pin(async move {
            // Only the completion matters, and the tracker records it.
            let first = array
                .layout()
                .fast_segments
                .first()
                .filter(|_| array.tier_of_slot(slot) == Tier::Fast)
                .cloned();
            let _ = array.read_rows(SegmentIndex(first.map_or(0, |range| range.start)), slot, 0, 1).await;
        }));
    }
}

/// Minimum wait before a disk can count as lagging.
const LAG: Duration = Duration::from_millis(250);
/// How long a disk must be unresponsive before it is reported.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(5);
/// Multiplies the stall limit while no write waits for the disk.
const READ_STALL_FACTOR: u32 = 3;
