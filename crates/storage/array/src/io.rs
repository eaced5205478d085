//! Column writes, row reads and flushes across the member disks. They tolerate the failures that parity covers.

use std::ops::Range;

use bytes::Bytes;
use futures::future::{Either, join, join_all, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskErrorKind, DiskFuture, Inspect, Operation};

use super::disks::{Array, ArrayError};
use super::geometry::{Location, MemberSet, SegmentIndex, Slot};
use super::superblock::EXPANSION_FORMAT;
use crate::mutant::{self, Mutant, own};

impl Array {
    /// Writes the `length` bytes that `pieces` produces to a slot: to its disk if that is in use, and to its successor. An error
    /// fails the disk.
    pub(super) async fn write_column(
        &self,
        slot: Slot,
        place: (u64, usize),
        pieces: impl Fn() -> Vec<Bytes> + Clone + Send + 'static,
    ) {
        let Some(successor) = self.membership().successor().filter(|open| open.slot == slot) else {
            return self.write_member(slot, place, pieces).await;
        };
        let data = pieces();
        let copy = self.membership().write_on(&successor, place.0, data.clone());
        // Boxed, because it is rare.
        Box::pin(join(self.write_member(slot, place, move || data.clone()), copy)).await;
    }

    pub(super) async fn write_member(
        &self,
        slot: Slot,
        (offset, length): (u64, usize),
        pieces: impl Fn() -> Vec<Bytes> + Clone + Send + 'static,
    ) {
        let mut space_waits = None;
        loop {
            let Some(disk) = self.membership().disk(slot) else { return };
            add(&self.counters().writes, 1);
            add(&self.counters().written_bytes, length as u64);
            let writing = disk.write_prepared(offset, length, Box::new(pieces.clone()));
            match self.membership().watched(slot, Operation::Write, writing).await {
                Some(Err(error))
                    if error.kind == DiskErrorKind::NoSpace && !mutant::is(Mutant::NoSpaceFailsDisk) =>
                {
                    // A full file system is not a disk failure. Once there is space, write the same bytes to the same
                    // rows, which have not been acknowledged.
                    self.membership().await_space(slot, offset, &mut space_waits).await;
                    if self.is_offline() {
                        return;
                    }
                }
                Some(Err(error)) => return self.membership().disk_error(slot, &error),
                Some(Ok(())) => return add(&self.membership().watch(slot).written, 1),
                None => return,
            }
        }
    }

    /// Makes durable all writes that completed before this call. Completes only when every disk has either flushed or
    /// been durably excluded.
    pub async fn flush(&self) -> Result<(), ArrayError> {
        self.flush_where(|_| true).await
    }

    /// Like [`Array::flush`], but leaves out the disks that have had no write since their last flush.
    pub async fn flush_written(&self) -> Result<(), ArrayError> {
        let watch = |slot| self.membership().watch(slot);
        // In the earlier formats, every stripe is on every disk.
        let has_all = self.format_version() < EXPANSION_FORMAT;
        self.flush_where(|slot| has_all || watch(slot).flushed.get() != Some(watch(slot).written.get())).await
    }

    async fn flush_where(&self, is_needed: impl Fn(Slot) -> bool) -> Result<(), ArrayError> {
        let mut groups: Vec<(Option<u64>, MemberSet)> = Vec::new();
        for slot in self.live().iter() {
            let Some(disk) = self.membership().disk(slot) else { continue };
            let group = disk.properties().flush_group;
            match groups.iter_mut().find(|(known, _)| group.is_some() && *known == group) {
                Some((_, slots)) => *slots = slots.with(slot),
                None => groups.push((group, MemberSet::EMPTY.with(slot))),
            }
        }
        groups.retain(|(_, slots)| slots.iter().any(&is_needed));
        if mutant::is(Mutant::FlushOneDisk) {
            groups.truncate(1);
        }
        let members = join_all(groups.into_iter().map(|(_, slots)| self.flush_device(slots)));
        match self.membership().successor() {
            None => drop(members.await),
            Some(_) => drop(Box::pin(join(members, self.membership().flush_successor())).await),
        }
        self.membership().settled().await
    }

    /// Flushes the device that backs `slots`. If the flush fails, all of these disks fail.
    async fn flush_device(&self, slots: MemberSet) {
        let Some(first) = slots.iter().next() else { return };
        let Some(disk) = self.membership().disk(first) else { return };
        add(&self.counters().flushes, 1);
        let watches = || slots.iter().map(|slot| self.membership().watch(slot));
        let covered: smallvec::SmallVec<[u64; 2]> = watches().map(|watch| watch.written.get()).collect();
        let occupant = self.membership().watch(first).occupant.get();
        let shared = (slots.width() > 1).then(|| disk.flush().shared());
        let flush = shared.clone().map_or_else(|| disk.flush(), |shared| shared.boxed_local());
        let mut flushed = self.membership().watched(first, Operation::Flush, flush).await;
        if mutant::is(Mutant::RetryFailedFlush) && matches!(flushed, Some(Err(_))) {
            flushed = self.membership().watched(first, Operation::Flush, disk.flush()).await;
        }
        match flushed {
            Some(Err(error)) => slots.iter().for_each(|slot| self.membership().disk_error(slot, &error)),
            Some(Ok(())) => watches().zip(covered).for_each(|(watch, covered)| {
                let covered =
                    if mutant::is(Mutant::FlushCoversLaterWrites) { watch.written.get() } else { covered };
                watch.flushed.set(watch.flushed.get().max(Some(covered)));
            }),
            None => {
                // The other disks on the device still need their flush. If the disk was failed, its exclusion does that.
                let others = match self.membership().watch(first).occupant.get() != occupant {
                    true => self.flush().boxed_local(),
                    false if shared.is_some() => self.membership().settled().boxed_local(),
                    false => return,
                };
                let Some(abandoned) = shared else { return others.map(drop).await };
                // A device that has lost its cache reports that only once, so an error still counts.
                if let Either::Left((result, others)) = select(abandoned, others).await {
                    if let Err(error) = result {
                        let rest = slots.without(first).iter();
                        rest.for_each(|slot| self.membership().disk_error(slot, &error));
                    }
                    _ = others.await;
                }
            }
        }
    }

    /// Reads `count` rows of one column.
    pub async fn read_rows(
        &self,
        segment: SegmentIndex,
        slot: Slot,
        row: u32,
        count: u32,
    ) -> Result<AlignedBuf, ArrayError> {
        let (offset, length) = (self.offset(segment, row), count as usize * BLOCK_SIZE);
        self.read_with((segment, slot), row..row + count, |disk| {
            disk.read(offset, self.buffers().get(length))
        })
        .await
    }

    /// Like [`Array::read_rows`], and runs `inspect` on the thread that did the I/O.
    pub async fn read_rows_inspected(
        &self,
        column: (SegmentIndex, Slot),
        rows: (u32, u32),
        inspect: Inspect,
    ) -> Result<(AlignedBuf, bool), ArrayError> {
        let (offset, length) = (self.offset(column.0, rows.0), rows.1 as usize * BLOCK_SIZE);
        self.read_with(column, rows.0..rows.0 + rows.1, |disk| {
            disk.read_inspected(offset, self.buffers().get(length), inspect)
        })
        .await
    }

    /// The same for several ascending runs of rows, each as its first row and its count. They arrive in one buffer.
    pub async fn read_rows_gathered(
        &self,
        column: (SegmentIndex, Slot),
        runs: impl Iterator<Item = (u32, u32)>,
        inspect: Inspect,
    ) -> Result<(AlignedBuf, bool), ArrayError> {
        let start = self.offset(column.0, 0);
        let range = |(row, count)| (start + u64::from(row) * BLOCK_SIZE as u64, count as usize * BLOCK_SIZE);
        let ranges: Vec<_> = runs.map(range).collect();
        let row_at = |offset: u64| ((offset - start) / BLOCK_SIZE as u64) as u32;
        let (first, last) = ranges.first().zip(ranges.last()).ok_or(ArrayError::Unreadable)?;
        let rows = row_at(first.0)..row_at(last.0 + last.1 as u64);
        self.read_with(column, rows, |disk| disk.read_gathered(ranges, self.buffers().clone(), inspect)).await
    }

    /// Reads rows with the operation that `start` issues to the disk that has them.
    async fn read_with<T>(
        &self,
        (segment, slot): (SegmentIndex, Slot),
        rows: Range<u32>,
        start: impl FnOnce(&dyn Disk) -> DiskFuture<T>,
    ) -> Result<T, ArrayError> {
        if self.is_offline() {
            return Err(ArrayError::Offline);
        }
        if self.tier_of_slot(slot) != self.tier_of(segment) {
            return Err(ArrayError::Unreadable);
        }
        if let Some(disk) = self.fallback_disk(slot, segment) {
            let reading = start(&*disk);
            return Box::pin(self.read_fallback(disk, reading)).await;
        }
        let disk = self.membership().disk(slot).filter(|_| !self.lacks(slot, segment));
        let disk = disk.ok_or(ArrayError::Unreadable)?;
        add(&self.counters().reads, 1);
        match self.membership().watched(slot, Operation::Read, start(&*disk)).await {
            Some(Ok(read)) => return Ok(read),
            Some(Err(error)) => {
                self.membership().watch(slot).read_errors.note(segment, rows);
                if matches!(error.kind, DiskErrorKind::Gone | DiskErrorKind::Short) {
                    self.membership().disk_error(slot, &error);
                }
            }
            None => {}
        }
        self.note_failed_read();
        Err(ArrayError::Unreadable)
    }

    /// Whether more disks are completely unreadable than parity covers. Media damage is local; a disk that is
    /// unreadable everywhere will either recover or be failed. Until then, no data may be declared lost.
    pub async fn is_silent(&self) -> bool {
        let geometry = self.geometry();
        let is_readable = async |slot| {
            let segments = self.segment_count(self.tier_of_slot(slot));
            for part in 0..PROBES {
                let (position, row) = (segments / PROBES * part, geometry.rows / PROBES * part);
                if self.membership().can_read_block(slot, geometry.offset(SegmentIndex(position), row)).await
                {
                    return Some(slot);
                }
            }
            None
        };
        // Do not wait for a hung disk if the others are enough.
        let mut readable = MemberSet::EMPTY;
        let mut answers: FuturesUnordered<_> =
            self.membership().fully_rebuilt().iter().map(is_readable).collect();
        while self.membership().with_record(|record| record.shortfall(readable).is_some()) {
            match answers.next().await {
                Some(answer) => readable = answer.into_iter().fold(readable, MemberSet::with),
                None => return true,
            }
        }
        false
    }

    /// Writes back rows that were reconstructed and verified. Does nothing if the disk is not in use or is read-only.
    pub async fn repair_rows(&self, segment: SegmentIndex, slot: Slot, row: u32, data: Bytes) {
        if !self.is_read_only() && self.membership().disk(slot).is_some() && !self.lacks(slot, segment) {
            let (watch, offset, length) =
                (self.membership().watch(slot), self.offset(segment, row), data.len());
            add(&watch.repairs, (length / BLOCK_SIZE) as u64);
            self.write_column(slot, (offset, length), move || vec![data.clone()]).await;
            watch.read_errors.forget(segment, row..row + (length / BLOCK_SIZE) as u32);
        }
    }

    /// Writes verified rows to the slot's successor, if it has one. Recovery does so where a power failure may have come between
    /// the writes to the two disks.
    pub async fn repair_successor(&self, first: Location, data: Bytes) {
        let successor = self.membership().successor().filter(|open| open.slot == first.slot());
        if let Some(successor) = successor.filter(|_| !own::is(own::Mutant::TailNotCopiedToSuccessor)) {
            self.membership()
                .write_on(&successor, self.offset(first.segment(), first.row()), vec![data])
                .await;
        }
    }

    /// Counts a corrupt or unreadable block against its disk, unless that disk is out of service or has yet to receive the
    /// segment, or has a predecessor whose data it may lack. It counts once, until it is repaired.
    pub fn note_bad_block(&self, place: Location) {
        let (segment, slot, row) = (place.segment(), place.slot(), place.row());
        let may_lack = self.lacks(slot, segment) || self.has_former_disk(slot);
        if self.live().contains(slot) && !may_lack && !self.is_fallback_for(slot, segment) {
            self.membership().watch(slot).read_errors.note(segment, row..row + 1);
        }
    }

    /// Counts a read error whose location is unknown.
    pub fn note_read_error(&self, slot: Slot) {
        self.membership().watch(slot).read_errors.add();
    }

    /// Discards a segment on all disks of its tier.
    pub async fn discard_segment(&self, segment: SegmentIndex) {
        let offset = self.offset(segment, 0);
        let length = u64::from(self.geometry().rows) * BLOCK_SIZE as u64;
        let discards =
            self.live().intersection(self.slots(self.tier_of(segment))).iter().filter_map(|slot| {
                let disk = self.membership().disk(slot)?;
                Some(self.membership().watched(slot, Operation::Discard, disk.discard(offset, length)))
            });
        // A discard is advisory, so its result is ignored.
        join_all(discards).await;
        if let Some(own) =
            self.membership().successor().filter(|own| self.tier_of_slot(own.slot) == self.tier_of(segment))
        {
            self.membership()
                .on_successor(&own, Operation::Discard, own.open.disk.discard(offset, length))
                .await;
        }
    }
}

fn add(counter: &std::cell::Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}

/// The number of locations probed to decide whether a disk is readable at all.
const PROBES: u32 = 8;

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use futures::future::join;
    use gemel_base::buffer::BufferPool;
    use gemel_base::event::discard;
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
