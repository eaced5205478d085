//! The writes of a stripe, or the flushes of all disks, as one object that its owner polls and uses again.
//!
//! They take no task, timer or allocation, unless a disk fails, lacks space or is being replaced. `slow` watches their deadlines.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use gemel_base::runtime::{Instant, LocalBoxFuture};
use gemel_base::signal::Wait;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::started::{self, Pieces, Request, Started};
use gemel_disk::{DiskError, DiskErrorKind, Operation};

use super::geometry::{MAX_SLOTS, MemberSet, SegmentIndex, Slot};
use super::mutant::{self, Mutant};
use super::stripe::{Part, Stripe};
use super::watch::Ticket;
use super::{Array, ArrayError};

/// Operations on several disks. They are complete when each disk has either done its part or been durably excluded.
pub struct Operations {
    array: Array,
    open: Vec<Open>,
    /// For each disk: the number of its writes that its flush covers.
    covered: [u64; MAX_SLOTS],
    /// Flushes whose disk has left, each with the other disks on its device. They are not waited for, but their errors count: a
    /// device that has lost its cache reports that only once.
    abandoned: Vec<(Started, MemberSet)>,
    /// What else must end first.
    rare: Vec<LocalBoxFuture<'static, ()>>,
    excluding: Option<LocalBoxFuture<'static, Result<(), ArrayError>>>,
    left: Wait,
}

/// An operation on one disk.
struct Open {
    slot: Slot,
    occupant: u32,
    ticket: Ticket,
    started: Started,
    purpose: Purpose,
}

enum Purpose {
    Write(u64, Pieces),
    /// Of the device that backs these disks.
    Flush(MemberSet),
}

impl Operations {
    /// None is in progress.
    pub fn new(array: &Array) -> Self {
        let ((open, abandoned, rare, excluding), left) = (Default::default(), array.membership().left.wait());
        Self { array: array.clone(), open, covered: [0; MAX_SLOTS], abandoned, rare, excluding, left }
    }

    /// Starts to write part of a stripe. It is not durable before a flush. `is_linked` is as in [`Request::Write`].
    pub fn write(
        &mut self,
        (segment, first_row): (SegmentIndex, u32),
        (stripe, part): (&Stripe, Part),
        is_linked: bool,
        now: Instant,
    ) {
        let (start, successor) = (self.array.offset(segment, first_row), self.array.membership().successor());
        for (slot, row, pieces) in stripe.writes(part) {
            let offset = start + (row * BLOCK_SIZE) as u64;
            if mutant::is(Mutant::ReadBeforeWrite) {
                self.also(async move |array| drop(array.read_rows(segment, slot, first_row, 1).await));
            }
            if successor.as_ref().is_some_and(|open| open.slot == slot) {
                self.also(async move |array| array.write_column(slot, offset, &pieces).await);
            } else if let Some(disk) = self.array.membership().disk(slot) {
                self.array.count_write(pieces.bytes());
                let started =
                    started::start(&*disk, Request::Write { offset, pieces: pieces.clone(), is_linked });
                self.add(slot, started, Purpose::Write(offset, pieces), now);
            }
        }
    }

    /// Starts to make durable all writes that have completed. Without `has_all`, it leaves out the disks that have had no write
    /// since their last flush.
    pub fn flush(&mut self, has_all: bool, now: Instant) {
        let array = self.array.clone();
        let (membership, live, mut done) = (array.membership(), array.live(), MemberSet::EMPTY);
        for slot in live.iter() {
            let watch = membership.watch(slot);
            self.covered[slot.index()] = watch.written.get();
            let is_needed =
                !done.contains(slot) && (has_all || watch.flushed.get() != Some(watch.written.get()));
            let is_left_out = done != MemberSet::EMPTY && mutant::is(Mutant::FlushOneDisk);
            let Some(disk) = (is_needed && !is_left_out).then(|| membership.disk(slot)).flatten() else {
                continue;
            };
            let mut slots = MemberSet::EMPTY.with(slot);
            if let group @ Some(_) = disk.properties().flush_group {
                let is_in = |other: &Slot| {
                    membership
                        .disk(*other)
                        .is_some_and(|other_disk| other_disk.properties().flush_group == group)
                };
                slots = live.iter().filter(is_in).fold(slots, MemberSet::with);
            }
            done = done.union(slots);
            array.counters().flushes.update(|flushes| flushes + 1);
            match started::start(&*disk, Request::Flush) {
                Started::Done if slots.width() == 1 => self.note_flushed(slot),
                started => self.add(slot, started, Purpose::Flush(slots), now),
            }
        }
        if membership.successor().is_some() {
            self.also(async |array| array.membership().flush_successor().await);
        }
    }

    /// Ready when all that was started is complete. It must follow a start before any other task runs.
    pub fn poll(&mut self, context: &mut Context<'_>, now: Instant) -> Poll<Result<(), ArrayError>> {
        for index in (0..self.open.len()).rev() {
            let (open, membership) = (&mut self.open[index], self.array.membership());
            let is_there = membership.is_live(open.slot)
                && !membership.is_offline()
                && membership.watch(open.slot).occupant.get() == open.occupant;
            let result = match is_there.then(|| open.started.poll_unpin(context)) {
                Some(Poll::Pending) => continue,
                Some(Poll::Ready(result)) => Some(result),
                None => None,
            };
            membership.watch(open.slot).end(open.ticket, Some(now));
            let open = self.open.swap_remove(index);
            self.finish(open, result);
        }
        self.abandoned.retain_mut(|(flush, slots)| {
            let Poll::Ready(result) = flush.poll_unpin(context) else { return true };
            if let Err(error) = result {
                slots.iter().for_each(|slot| self.array.membership().disk_error(slot, &error));
                // A commit that has ended did not exclude these.
                self.excluding = None;
            }
            false
        });
        self.rare.retain_mut(|future| future.poll_unpin(context).is_pending());
        if !self.open.is_empty() && self.left.poll_unpin(context).is_ready() {
            self.left = self.array.membership().left.wait();
            return self.poll(context, now);
        }
        if !self.open.is_empty() || !self.rare.is_empty() {
            return Poll::Pending;
        }
        if self.excluding.is_none() && self.array.membership().is_settled() {
            self.abandoned.clear();
            return Poll::Ready(Ok(()));
        }
        let exclude = || self.array.commit_in_task(async |array| array.membership().settled().await);
        let result = ready!(self.excluding.get_or_insert_with(exclude).poll_unpin(context));
        self.excluding = None;
        self.abandoned.clear();
        Poll::Ready(result)
    }

    /// Waits until all that was started is complete.
    pub async fn complete(mut self) -> Result<(), ArrayError> {
        poll_fn(|context| self.poll(context, self.array.runtime().now())).await
    }

    #[inline]
    fn add(&mut self, slot: Slot, started: Started, purpose: Purpose, now: Instant) {
        let operation =
            if matches!(purpose, Purpose::Write(..)) { Operation::Write } else { Operation::Flush };
        let watch = self.array.membership().watch(slot);
        self.open.push(Open {
            slot,
            occupant: watch.occupant.get(),
            ticket: watch.ticket(operation, now),
            started,
            purpose,
        });
    }

    #[cold]
    fn also(&mut self, work: impl AsyncFnOnce(Array) + 'static) {
        let array = self.array.clone();
        self.rare.push(Box::pin(async move { work(array).await }));
    }

    /// Handles the result of an operation. There is none if its disk has left.
    #[inline]
    fn finish(
        &mut self,
        Open { slot, occupant, purpose, started, .. }: Open,
        result: Option<Result<(), DiskError>>,
    ) {
        let membership = self.array.membership();
        if let (Purpose::Flush(slots), None) = (&purpose, &result) {
            self.abandoned.push((started, slots.without(slot)));
        }
        match (purpose, result) {
            (Purpose::Write(..), Some(Ok(()))) => {
                membership.watch(slot).written.update(|written| written + 1)
            }
            (Purpose::Write(offset, pieces), Some(Err(error)))
                if error.kind == DiskErrorKind::NoSpace && !mutant::is(Mutant::NoSpaceFailsDisk) =>
            {
                self.also(async move |array| array.write_member(slot, offset, &pieces).await);
            }
            (Purpose::Write(..), Some(Err(error))) => membership.disk_error(slot, &error),
            (Purpose::Flush(slots), Some(Ok(()))) => slots.iter().for_each(|slot| self.note_flushed(slot)),
            (Purpose::Flush(_), Some(Err(_))) if mutant::is(Mutant::RetryFailedFlush) => {
                let again = membership.disk(slot).map(|disk| disk.flush().map(drop).boxed_local());
                self.rare.extend(again);
            }
            (Purpose::Flush(slots), Some(Err(error))) => {
                slots.iter().for_each(|slot| membership.disk_error(slot, &error))
            }
            // A successor has taken the slot, and the other disks on the old one's device still need their flush.
            (Purpose::Flush(_), None) if membership.watch(slot).occupant.get() != occupant => {
                self.also(async |array| _ = array.flush().await);
            }
            // The commit that excludes the disk flushes the others.
            (_, None) => {}
        }
    }

    fn note_flushed(&self, slot: Slot) {
        let watch = self.array.membership().watch(slot);
        let covered = if mutant::is(Mutant::FlushCoversLaterWrites) {
            watch.written.get()
        } else {
            self.covered[slot.index()]
        };
        watch.flushed.set(watch.flushed.get().max(Some(covered)));
    }
}

impl Drop for Operations {
    fn drop(&mut self) {
        self.open.iter().for_each(|open| self.array.membership().watch(open.slot).end(open.ticket, None));
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use futures::future::join;
    use gemel_base::buffer::BufferPool;
    use gemel_base::event::discard;
    use gemel_disk::Disk;
    use gemel_testkit::disk::SimulatedDisk;
    use gemel_testkit::executor::Executor;
    use gemel_testkit::fault::{Effect, Fault};
    use gemel_testkit::medium::{FlushGroup, SimulatedMedium};

    use super::*;
    use crate::FormatOptions;
    use crate::superblock::{LogKey, Uuid};

    #[test]
    fn a_failed_flush_fails_all_disks_of_its_device_even_if_its_own_has_left() {
        let (executor, shared) = (Executor::new(1), FlushGroup::shared(1));
        let world = executor.world("node");
        let media = [&shared, &shared, &FlushGroup::shared(2)]
            .map(|group| SimulatedMedium::in_group("disk", 8 << 20, 1, group));
        let disks = Vec::from_iter(
            media.iter().map(|medium| SimulatedDisk::open(medium, world.clone()) as Rc<dyn Disk>),
        );
        let check = async {
            let options = FormatOptions { segment_bytes: Some(64 << 10), ..FormatOptions::default() };
            Array::format(&disks, &options, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
            let (array, _) = Array::open(disks, world.clone(), BufferPool::new(0), discard()).await.unwrap();
            media[0].inject(Fault::once(Operation::Flush, Effect::Fail(DiskErrorKind::Io(5))));
            media[1].inject(Fault::once(Operation::Flush, Effect::Stall(Duration::from_millis(100))));
            let (flushed, _) = join(array.flush(), array.fail(Slot(0), "test")).await;
            assert_eq!(flushed, Err(ArrayError::Offline));
        };
        executor.block_on(check).unwrap();
    }
}
