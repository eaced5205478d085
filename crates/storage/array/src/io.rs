//! Column writes, row reads and flushes across the member disks. They tolerate the failures that parity covers.

use std::ops::Range;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskErrorKind, DiskFuture, Inspect, Operation};

use super::disks::{Array, ArrayError};
use super::geometry::{Location, MemberSet, SegmentIndex, Slot};
use crate::mutant::{self, Mutant};

impl Array {
    /// Writes to a slot: to its disk if that is in use, and to its successor. An error fails the disk.
    pub(super) async fn write_column(&self, slot: Slot, offset: u64, pieces: &[Bytes]) {
        let Some(successor) = self.membership().successor().filter(|open| open.slot == slot) else {
            return self.write_member(slot, offset, pieces).await;
        };
        join(
            self.write_member(slot, offset, pieces),
            self.membership().write_on(&successor, offset, pieces.to_vec()),
        )
        .await;
    }

    pub(super) fn count_write(&self, bytes: usize) {
        add(&self.counters().writes, 1);
        add(&self.counters().written_bytes, bytes as u64);
    }

    pub(super) async fn write_member(&self, slot: Slot, offset: u64, pieces: &[Bytes]) {
        let mut space_waits = None;
        loop {
            let Some(disk) = self.membership().disk(slot) else { return };
            self.count_write(pieces.iter().map(Bytes::len).sum());
            let writing = disk.write(offset, pieces.to_vec());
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
        let mut flushes = super::operations::Operations::new(self);
        flushes.flush(true, self.runtime().now());
        flushes.complete().await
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
        if self.takes_repairs(segment, slot) {
            add(&self.membership().watch(slot).repairs, (data.len() / BLOCK_SIZE) as u64);
        }
        self.complete_rows(segment, slot, row, data).await;
    }

    fn takes_repairs(&self, segment: SegmentIndex, slot: Slot) -> bool {
        !self.is_read_only() && self.membership().disk(slot).is_some() && !self.lacks(slot, segment)
    }

    /// Like [`Self::repair_rows`] for a write that a crash may have interrupted, which does not count as an error of the disk.
    pub async fn complete_rows(&self, segment: SegmentIndex, slot: Slot, row: u32, data: Bytes) {
        if self.takes_repairs(segment, slot) {
            let (watch, offset, length) =
                (self.membership().watch(slot), self.offset(segment, row), data.len());
            self.write_column(slot, offset, &[data]).await;
            watch.read_errors.forget(segment, row..row + (length / BLOCK_SIZE) as u32);
        }
    }

    /// Writes verified rows to the slot's successor, if it has one. Recovery does so where a power failure may have come between
    /// the writes to the two disks.
    pub async fn repair_successor(&self, first: Location, data: Bytes) {
        let successor = self.membership().successor().filter(|open| open.slot == first.slot());
        if let Some(successor) = successor.filter(|_| !mutant::is(Mutant::TailNotCopiedToSuccessor)) {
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
        if let Some(own) = self
            .membership()
            .successor()
            .filter(|successor| self.tier_of_slot(successor.slot) == self.tier_of(segment))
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
