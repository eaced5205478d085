//! Tracks a disk's outstanding operations, and how long it has been unresponsive.
//!
//! A disk is unresponsive (*silent*) while it has outstanding operations and completes none. It also counts as
//! unresponsive if one operation is stuck while much later ones complete. The age of the oldest operation is a worse
//! measure: with a long queue, it is high on a disk that is merely slow.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use gemel_base::runtime::Instant;
use gemel_base::signal::Signal;
use gemel_disk::Operation;

use super::read_errors::ReadErrors;

/// The I/O state of the disk in a slot.
#[derive(Default)]
pub(super) struct IoTracker {
    /// The sequence numbers and start times of outstanding operations, oldest first. Discards are advisory and may be slow, so
    /// they are left out.
    outstanding: RefCell<VecDeque<(u64, Instant)>>,
    begun: Cell<u64>,
    /// When an operation last completed, or when the disk last stopped being idle.
    progress: Cell<Instant>,
    /// The latest start time of any completed operation.
    newest_done: Cell<Instant>,
    /// Changes when a successor takes the slot. Operations that began before then say nothing about its disk.
    pub(super) occupant: Cell<u32>,
    pub(super) read_errors: ReadErrors,
    pub(super) repairs: Cell<u64>,
    pub(super) operations: Cell<u64>,
    pub(super) busy: Cell<Duration>,
    /// The share of reads in these two.
    pub(super) reads: Cell<(u64, Duration)>,
    /// Writes and flushes that are outstanding.
    writing: Cell<u32>,
    /// Whether the disk is so far behind the others that reads are reconstructed from parity.
    pub(super) is_lagging: Cell<bool>,
    /// Notified when it begins to lag.
    pub(super) lags: Signal,
    /// Whether its current stall has been reported.
    pub(super) is_stall_reported: Cell<bool>,
    /// The number of writes that have completed, and how many of them a flush has covered. `None` before the first
    /// flush, when the disk's cache may hold the writes of an earlier process.
    pub(super) written: Cell<u64>,
    pub(super) flushed: Cell<Option<u64>>,
}

/// Marks an operation as outstanding until it is dropped. An abandoned operation therefore does not count against the
/// disk.
pub(super) struct Outstanding<'a> {
    watch: &'a IoTracker,
    ticket: Ticket,
    ended: Option<Instant>,
}

/// An outstanding operation whose owner calls [`IoTracker::end`].
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    number: u64,
    began: Instant,
    operation: Operation,
}

impl IoTracker {
    pub(super) fn begin(&self, operation: Operation, now: Instant) -> Outstanding<'_> {
        Outstanding { watch: self, ticket: self.ticket(operation, now), ended: None }
    }

    pub(super) fn ticket(&self, operation: Operation, now: Instant) -> Ticket {
        if self.is_idle() {
            self.progress.set(now);
        }
        let mut outstanding = self.outstanding.borrow_mut();
        let number = self.begun.get();
        self.begun.set(number + 1);
        if operation != Operation::Discard {
            outstanding.push_back((number, now));
        }
        self.writing.set(self.writing.get() + u32::from(is_writing(operation)));
        Ticket { number, began: now, operation }
    }

    /// Records when an operation completed or its disk failed, or else that it was abandoned.
    pub(super) fn end(&self, Ticket { number, began, operation }: Ticket, ended: Option<Instant>) {
        if let Some(now) = ended {
            self.progress.set(now);
            self.newest_done.set(self.newest_done.get().max(began));
            self.count(operation, now.since(began));
        }
        let mut outstanding = self.outstanding.borrow_mut();
        if outstanding.front().is_some_and(|(oldest, _)| *oldest == number) {
            outstanding.pop_front();
        } else if let Ok(index) = outstanding.binary_search_by_key(&number, |(number, _)| *number) {
            outstanding.remove(index);
        }
        self.writing.set(self.writing.get() - u32::from(is_writing(operation)));
    }

    /// Counts a completed operation.
    pub(super) fn count(&self, operation: Operation, elapsed: Duration) {
        self.operations.update(|operations| operations + 1);
        self.busy.update(|busy| busy + elapsed);
        if operation == Operation::Read {
            self.reads.update(|(reads, busy)| (reads + 1, busy + elapsed));
        }
    }

    /// Whether a write or a flush waits for the disk.
    pub(super) fn is_writing(&self) -> bool {
        self.writing.get() > 0
    }

    /// Whether the disk has no outstanding operations other than discards.
    pub(super) fn is_idle(&self) -> bool {
        self.oldest().is_none()
    }

    /// How long the disk has been unresponsive.
    pub(super) fn unresponsive_for(&self, now: Instant) -> Duration {
        if self.is_idle() {
            return Duration::ZERO;
        }
        let overtaken = self.oldest().map_or(Duration::ZERO, |oldest| self.newest_done.get().since(oldest));
        overtaken.saturating_sub(MAX_HEALTHY_DELAY).max(now.since(self.progress.get()))
    }

    /// How long the oldest operation has been outstanding.
    pub(super) fn longest_wait(&self, now: Instant) -> Duration {
        self.oldest().map_or(Duration::ZERO, |oldest| now.since(oldest))
    }

    /// Whether the disk made progress within `limit`, and has no operation that has been stuck for longer.
    pub(super) fn works(&self, now: Instant, limit: Duration) -> bool {
        now.since(self.progress.get()) < limit && self.unresponsive_for(now) < limit
    }

    /// Resets the counters, so that a new disk does not inherit the errors of the previous one in its slot.
    pub(super) fn reset_counts(&self) {
        self.read_errors.clear();
        self.reads.take();
        self.flushed.set(None);
        self.repairs.set(0);
        self.operations.set(0);
        self.busy.set(Duration::ZERO);
    }

    fn oldest(&self) -> Option<Instant> {
        self.outstanding.borrow().front().map(|(_, began)| *began)
    }
}

impl Outstanding<'_> {
    /// Records that the operation completed or the disk failed.
    pub(super) fn end(mut self, now: Instant) {
        self.ended = Some(now);
    }
}

impl Drop for Outstanding<'_> {
    fn drop(&mut self) {
        self.watch.end(self.ticket, self.ended);
    }
}

fn is_writing(operation: Operation) -> bool {
    matches!(operation, Operation::Write | Operation::Flush)
}

/// How long a healthy disk may take for one operation while it completes others, such as the flush of a full cache.
const MAX_HEALTHY_DELAY: Duration = Duration::from_secs(9);

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(6);

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    #[test]
    fn a_write_that_hangs_shows_although_reads_are_answered() {
        let watch = IoTracker::default();
        let _hangs = watch.begin(Operation::Write, at(10));
        for second in 10..30 {
            watch.begin(Operation::Read, at(second)).end(at(second));
            assert_eq!(
                watch.unresponsive_for(at(second)),
                Duration::from_secs(second - 10).saturating_sub(MAX_HEALTHY_DELAY)
            );
            assert_eq!(watch.works(at(second), LIMIT), second < 25);
        }
    }

    #[test]
    fn a_slow_disk_with_a_long_queue_works() {
        let watch = IoTracker::default();
        let mut queue = std::collections::VecDeque::new();
        for second in 10..60 {
            queue.push_back(watch.begin(Operation::Write, at(second)));
            if second >= 20 {
                queue.pop_front().unwrap().end(at(second));
                assert_eq!(watch.longest_wait(at(second)), Duration::from_secs(9));
                assert!(watch.works(at(second), LIMIT));
            }
        }
        assert_eq!(watch.unresponsive_for(at(70)), Duration::from_secs(11), "it has stopped");
    }

    #[test]
    fn abandoned_operations_and_discards_are_not_stalls() {
        let watch = IoTracker::default();
        drop(watch.begin(Operation::Read, at(10)));
        assert_eq!((watch.is_idle(), watch.unresponsive_for(at(30))), (true, Duration::ZERO));
        let _discard = watch.begin(Operation::Discard, at(30));
        watch.begin(Operation::Write, at(40)).end(at(40));
        assert_eq!(
            (watch.unresponsive_for(at(40)), watch.longest_wait(at(40))),
            (Duration::ZERO, Duration::ZERO)
        );
        assert_eq!(
            (watch.is_idle(), watch.unresponsive_for(at(90))),
            (true, Duration::ZERO),
            "nothing else is asked of it"
        );
    }
}
