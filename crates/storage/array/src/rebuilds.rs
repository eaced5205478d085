//! The disks that are being rebuilt, and the segments that are still unproven on each ([`crate::replacement`]).
//!
//! A successor is filled in the same way. Its slot's member is complete meanwhile.

use std::time::Duration;

use bytes::Bytes;

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::Operation;

use super::disks::{Array, ArrayError};
use super::geometry::{MemberSet, SegmentIndex, Slot};
use super::superblock::{PoolRecord, RebuildRecord, Uuid};
use crate::mutant::{self, Mutant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebuildProgress {
    pub slot: Slot,
    /// The total segments of this run, and how many of them are done.
    pub segments: (u64, u64),
    /// Bytes written to the disk per second.
    pub bytes_per_second: u64,
    /// Estimated time remaining at that rate; `None` until there is an estimate.
    pub remaining: Option<Duration>,
}

impl Array {
    /// The disk that is being rebuilt, or the first of two, and its committed progress.
    pub fn rebuild(&self) -> Option<RebuildRecord> {
        self.rebuilds().next().map(|(rebuild, _)| rebuild)
    }

    /// All disks that are being rebuilt, and then the successor: their committed progress and their identities.
    pub fn rebuilds(&self) -> impl Iterator<Item = (RebuildRecord, Uuid)> + use<'_> {
        let identity = |slot: Slot| self.membership().with_record(|record| record.disks[slot.index()].uuid);
        let all = self.membership().with_record(PoolRecord::rebuilds);
        let successor = self.membership().with_record(PoolRecord::active_successor);
        let successor = successor.filter(|_| self.membership().successor().is_some());
        all.filter(|rebuild| self.live().contains(rebuild.slot))
            .map(move |rebuild| (rebuild, identity(rebuild.slot)))
            .chain(successor.map(|successor| (successor.progress, successor.uuid)))
    }

    /// The slots whose members are being rebuilt.
    pub fn rebuilding(&self) -> MemberSet {
        self.membership().rebuilding()
    }

    /// Whether a working disk is being replaced.
    pub fn is_replacing(&self) -> bool {
        self.membership().successor().is_some()
    }

    /// The slots of all [`Self::rebuilds`].
    fn being_filled(&self) -> MemberSet {
        self.membership().successor().iter().fold(self.rebuilding(), |slots, open| slots.with(open.slot))
    }

    /// Whether a segment's column is unproven on a disk that is being rebuilt.
    pub fn is_unproven(&self, segment: SegmentIndex) -> bool {
        self.unproven_on(segment) != MemberSet::EMPTY
    }

    /// The disks on which it is.
    pub fn unproven_on(&self, segment: SegmentIndex) -> MemberSet {
        // The marks of a disk that has failed remain until another takes its slot.
        let marked = self.replacement().unproven.borrow().get(segment.index()).copied();
        marked.map_or(MemberSet::EMPTY, |marked| marked.intersection(self.being_filled()))
    }

    /// The first segment at or after `from` that is unproven on any of `slots`.
    pub fn next_unproven_on(&self, slots: MemberSet, from: SegmentIndex) -> Option<SegmentIndex> {
        let unproven = self.replacement().unproven.borrow();
        let offset =
            unproven.iter().skip(from.index()).position(|on| on.intersection(slots) != MemberSet::EMPTY)?;
        Some(SegmentIndex(from.0 + offset as u32))
    }

    /// The number of segments that are unproven on any of `slots`.
    pub fn unproven_count_on(&self, slots: MemberSet) -> usize {
        self.replacement()
            .unproven
            .borrow()
            .iter()
            .filter(|on| on.intersection(slots) != MemberSet::EMPTY)
            .count()
    }

    /// Replaces the set of segments that are unproven on one disk.
    pub fn set_unproven_on(&self, slot: Slot, is_unproven: impl Fn(SegmentIndex) -> bool) {
        let mut unproven = self.replacement().unproven.take();
        unproven.resize(self.geometry().segment_count as usize, MemberSet::EMPTY);
        for (segment, on) in (0..).map(SegmentIndex).zip(&mut unproven) {
            *on = if is_unproven(segment) { on.with(slot) } else { on.without(slot) };
        }
        self.replacement().unproven.replace(unproven);
    }

    /// Marks a segment that was freed as proven on all disks, and forgets its bad blocks.
    pub fn proven(&self, segment: SegmentIndex) {
        self.proven_on(self.geometry().all_slots(), segment);
        self.live()
            .iter()
            .for_each(|slot| self.membership().watch(slot).read_errors.forget(segment, 0..u32::MAX));
    }

    /// Marks a segment as proven on disks that have got their columns.
    pub fn proven_on(&self, slots: MemberSet, segment: SegmentIndex) {
        if let Some(on) = self.replacement().unproven.borrow_mut().get_mut(segment.index()) {
            *on = on.difference(slots);
        }
    }

    /// Writes the rows of a column that a disk lacks. One that has returned to its slot keeps the others untouched: a power failure
    /// can destroy a row that is being rewritten, and another disk may not survive that failure.
    pub async fn write_rebuilt_column(&self, (slot, disk): (Slot, Uuid), segment: SegmentIndex, data: Bytes) {
        let may_have_rows =
            self.may_have(slot, segment, &data).await && !mutant::is(Mutant::ReturnedDiskRewritten);
        for (first, part) in (0..).step_by(CHUNK_ROWS).zip(data.chunks(CHUNK_ROWS * BLOCK_SIZE)) {
            let stored =
                if may_have_rows { self.read_unproven(slot, segment, first, part.len()).await } else { None };
            let is_there = |row: &usize| {
                let bytes = row * BLOCK_SIZE..(row + 1) * BLOCK_SIZE;
                stored.as_ref().is_some_and(|stored| stored[bytes.clone()] == part[bytes])
            };
            let lacking = Vec::from_iter((0..part.len() / BLOCK_SIZE).filter(|row| !is_there(row)));
            for run in lacking.chunk_by(|row, next| row + 1 == *next) {
                let rows = data.slice_ref(&part[run[0] * BLOCK_SIZE..][..run.len() * BLOCK_SIZE]);
                if !self.write_rebuilt((slot, disk), segment, first + run[0] as u32, rows).await {
                    return;
                }
            }
        }
    }

    /// Compares one row, so that a new disk is not read in full.
    async fn may_have(&self, slot: Slot, segment: SegmentIndex, column: &[u8]) -> bool {
        let has_data = |(_, block): &(u32, &[u8])| block.iter().any(|byte| *byte != 0);
        let Some((row, block)) = (0..).zip(column.chunks(BLOCK_SIZE)).find(has_data) else { return false };
        self.read_unproven(slot, segment, row, BLOCK_SIZE).await.is_none_or(|stored| stored[..] == *block)
    }

    /// What a member that is being rebuilt has in these rows. An error does not count against it, because they will be written.
    async fn read_unproven(
        &self,
        slot: Slot,
        segment: SegmentIndex,
        row: u32,
        length: usize,
    ) -> Option<AlignedBuf> {
        let disk = self.membership().disk(slot).filter(|_| self.lacks(slot, segment))?;
        let reading = disk.read(self.offset(segment, row), self.buffers().get(length));
        self.membership().watched(slot, Operation::Read, reading).await?.ok()
    }

    /// Writes part of a segment's column to a disk that is being rebuilt. Returns whether that disk is still in use.
    pub(crate) async fn write_rebuilt(
        &self,
        (slot, disk): (Slot, Uuid),
        segment: SegmentIndex,
        row: u32,
        data: Bytes,
    ) -> bool {
        let offset = self.offset(segment, row);
        match self.membership().successor().filter(|open| open.slot == slot) {
            Some(successor) if successor.uuid == disk => {
                self.membership().write_on(&successor, offset, vec![data]).await
            }
            None if self.membership().with_record(|record| record.disks[slot.index()].uuid == disk) => {
                self.write_member(slot, offset, &[data]).await;
            }
            _ => {}
        }
        self.rebuilds().any(|(_, rebuilding)| rebuilding == disk)
    }

    /// Commits the rebuild progress of `disk`. The segments that it reports as rebuilt must already be durable.
    pub async fn commit_rebuild(&self, disk: Uuid, rebuild: RebuildRecord) -> Result<(), ArrayError> {
        self.membership().commit_rebuild((rebuild.slot, disk), Some(rebuild)).await
    }

    /// Commits that `disk` has all data of `slot`. The array then tolerates another failure, or lets the replaced disk go.
    pub async fn finish_rebuild(&self, slot: Slot, disk: Uuid) -> Result<(), ArrayError> {
        // A successor may have taken its slot early.
        if !self.membership().promote(disk, true).await? {
            self.membership().commit_rebuild((slot, disk), None).await?;
        }
        let complete = self.membership().fully_rebuilt();
        for own in complete.iter().filter(|rebuilt| *rebuilt == slot || complete == self.all_slots()) {
            self.membership().let_go(own);
        }
        if self.membership().with_record(PoolRecord::rebuilding) == MemberSet::EMPTY && !self.is_replacing() {
            self.replacement().unproven.take();
        }
        Ok(())
    }

    /// Whether a column cannot be read because its disk is missing or has not been rebuilt that far.
    pub fn lacks_column(&self, slot: Slot, segment: SegmentIndex) -> bool {
        (!self.membership().is_live(slot) || self.lacks(slot, segment))
            && !self.is_fallback_for(slot, segment)
    }

    /// Whether a live member still lacks a segment, which must then be read from the other disks.
    pub(super) fn lacks(&self, slot: Slot, segment: SegmentIndex) -> bool {
        self.unproven_on(segment).contains(slot) && self.rebuilding().contains(slot)
    }
}

/// Rows written at a time: 1 MiB.
const CHUNK_ROWS: usize = 256;
