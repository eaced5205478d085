//! The free segments that each kind of writer must leave for the others, and the disks that new segments get.
//!
//! Hosts leave enough for the cleaner, and both leave enough for a checkpoint and for the map's SSTables. Segments can
//! therefore always be freed again.

use std::cell::Cell;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, Slot};
use gemel_base::signal::Signal;
use gemel_base::units::BLOCK_SIZE;

use super::capacity::PoolShape;
use super::{PoolState, Space};
use crate::HEADS;
use crate::{CLEANING, FOREGROUND};

/// The free segments that each log head must leave, at one instant.
#[derive(Clone, Copy)]
pub struct HeadReserves([usize; HEADS]);

/// The kind of a merge step.
#[derive(Clone, Copy)]
pub enum Step {
    /// It writes one table. Such steps reduce the tables when they have piled up, so their need must not grow with the pile.
    Ordinary,
    /// It merges a range of keys through all runs, and writes several tables.
    Range,
}

/// Reserves free segments against host writes, for moves that free none. Without it, hosts could take the segments that
/// the moves need. The moves would then take the cleaner's reserve, and no segment could be freed again.
pub struct MoveReservation<'a> {
    reserve: &'a Cell<usize>,
    segments: usize,
    work: &'a Signal,
}

impl<P: PoolState> Space<P> {
    /// The disks for newly opened segments. Normally these are the working disks, so that new data is redundant
    /// immediately. The pool keeps its full width, without redundancy, in three cases:
    /// - Its contents would not fit on a narrower array.
    /// - One of two disks is left. A single-disk segment would never be redundant, whereas a missing column is rebuilt.
    /// - There is no space yet for a checkpoint across fewer disks. No segment could ever be freed again.
    ///
    /// With double parity it always keeps its width.
    pub fn members_for_writing(&self) -> MemberSet {
        let (live, PoolShape { slots: all, parity, .. }) = (self.pool.live(), self.shape());
        if parity.is_double(all) {
            return all;
        }
        if all.difference(live).width() != 1 {
            self.is_narrow.set(false);
            return live;
        }
        let is_narrow = self.fewer_members().is_some() && (self.is_narrow.get() || self.may_narrow(live));
        if !self.is_narrow.replace(is_narrow) && is_narrow {
            self.pool.note_narrowed();
        }
        if is_narrow { live } else { all }
    }

    /// The blocks that a newly opened segment holds, headers included.
    pub fn segment_blocks(&self) -> u64 {
        self.shape().segment_blocks(self.members_for_writing())
    }

    /// The new segments that `blocks` blocks fill, not counting headers.
    pub fn segments_filled_by(&self, blocks: u64) -> usize {
        blocks.div_ceil(self.segment_blocks()) as usize
    }

    /// What the heads must leave free while the next batch is built.
    pub fn head_reserves(&self) -> HeadReserves {
        let mut reserves = self.keep_free();
        reserves[FOREGROUND] += self.move_reserve.get();
        HeadReserves(reserves)
    }

    /// Whether there is a free segment that `head` may take, at the latest when the moves in flight are done.
    pub fn has_free_segment(&self, head: usize) -> bool {
        self.pool.free_segments() > self.keep_free()[head]
    }

    /// Whether the cleaner can move a full segment, and would still have space for another round.
    pub fn has_cleaner_reserve(&self) -> bool {
        self.pool.free_segments() >= self.keep_free()[CLEANING] + CLEANER_SEGMENTS
    }

    /// Reserves the segments for moving `blocks` blocks; `None` if too few are free.
    pub fn reserve_for_moves(&self, blocks: usize) -> Option<MoveReservation<'_>> {
        let (reserve, work) = (&self.move_reserve, &self.work);
        if mutant::is(Mutant::OrderTakesAllRoom) {
            return Some(MoveReservation { reserve, segments: 0, work });
        }
        let segments = self.segments_to_move(blocks);
        (self.pool.free_segments() >= self.head_reserves().0[FOREGROUND] + segments).then(|| {
            reserve.set(reserve.get() + segments);
            MoveReservation { reserve, segments, work }
        })
    }

    /// Makes hosts leave `segments` more segments free, whether or not there are so many.
    pub fn set_move_reserve(&self, segments: usize) {
        self.move_reserve.set(segments);
    }

    /// The segments that a checkpoint of the current map takes.
    pub fn checkpoint_segments(&self) -> usize {
        self.segments_for(self.pool.checkpoint_bytes(), self.members_for_writing())
    }

    /// Whether there is space for a flush, and for the segments that a checkpoint fills.
    pub fn has_room_for_checkpoint(&self) -> bool {
        self.pool.free_segments() + 1 >= self.pool.tables().for_flush + self.checkpoint_segments()
    }

    /// Records that a checkpoint is durable, for which [`Self::checkpoint_segments`] was `segments`.
    pub fn note_checkpoint(&self, segments: usize) {
        self.last_checkpoint.set(segments);
        self.lends_spare.set(false);
    }

    /// Lets the cleaner take the segments of its reserve that the next checkpoint can do without: the one that it does not fill, and
    /// with pages also those for tables. An earlier release may have left no others.
    pub fn lend_spare(&self) {
        if !self.lends_spare.replace(true) {
            self.work.notify();
        }
    }

    /// Sets whether a checkpoint of changes is being written, so that the heads leave space for a whole one after it.
    pub fn set_keeps_base(&self, keeps_base: bool) {
        self.keeps_base.set(keeps_base);
    }

    /// Whether there is space for a checkpoint of changes, which frees hardly any, and then for a whole one. It takes segments that
    /// the cleaner must replace only if they are a small part of the pool.
    pub fn has_room_for_changes(&self) -> bool {
        let checkpoint = self.checkpoint_segments();
        let is_little = checkpoint * 256 <= self.shape().segments as usize;
        self.watermarks().can_spare(checkpoint)
            || is_little && self.pool.free_segments() >= self.keep_free()[CLEANING] + checkpoint
    }

    /// The segments budgeted for SSTables. The map also has the blocks for which compression has made space.
    pub(super) fn table_budget(&self) -> usize {
        let shape = self.shape();
        shape.table_budget()
            + (self.pool.saved_blocks(None) / 63 / shape.segment_blocks(shape.slots)) as usize
    }

    /// Whether the live SSTables would leave too little of their budget for a flush and a merge step after `flushes` more flushes,
    /// or the cleaner needs their segments.
    pub fn are_tables_crowded(&self, flushes: usize) -> bool {
        let tables = self.pool.tables();
        tables.needed() + flushes * tables.for_flush > self.table_budget()
            || tables.used <= FEW_TABLES
                && self.pool.free_segments() + tables.retired <= self.reserves()[CLEANING]
    }

    /// Whether the cleaner has a segment beside those for checkpoints, flushes and merges.
    pub fn has_room_for_tables(&self) -> bool {
        self.pool.free_segments() > self.reserves()[CLEANING]
    }

    /// Whether there is space for a merge step, and for the checkpoint that frees its inputs. It may exceed the budget if nothing
    /// else would bring the SSTables back within it.
    pub fn has_room_to_merge(&self, step: Step) -> bool {
        let tables = self.pool.tables();
        let may_exceed = tables.retired == 0 && !mutant::is(Mutant::CompactionStopsAtBudget);
        self.has_room_for_step(step, tables.for_flush)
            && (tables.used + tables.for_step + tables.for_flush <= self.table_budget() || may_exceed)
    }

    /// Whether a merge step leaves `more` free segments beyond those that a checkpoint fills.
    pub fn has_room_for_step(&self, step: Step, more: usize) -> bool {
        let taken = match step {
            Step::Ordinary => self.pool.tables().for_step.min(SEGMENTS_PER_TABLE),
            Step::Range => self.pool.tables().for_step,
        };
        self.pool.free_segments() + 1 >= taken + self.checkpoint_segments() + more
    }

    /// What volumes would have and need in a pool of this shape, in blocks. The need allows for writes until it has that shape.
    pub fn fit_in(&self, shape: PoolShape) -> (u64, u64) {
        let (used, reserved) = (self.committed_blocks(), self.quotas.unused_reservations(&self.pool, None));
        (shape.usable_blocks(), used + used / 20 + reserved)
    }

    /// Makes the cleaner free the further segments that checkpoints and tables take on these disks.
    pub fn prepare_shrink(&self, staying: Option<MemberSet>) {
        self.shrinks_to.set(staying);
        self.work.notify();
    }

    fn shrink_reserve(&self, checkpoint_bytes: u64) -> usize {
        let Some(slots) = self.shrinks_to.get().filter(|slots| *slots != self.shape().slots) else {
            return 0;
        };
        // Segments hold at least half as much afterwards.
        let more = self.segments_for(checkpoint_bytes, self.shape().slots) + self.pool.tables().for_flush;
        more + PoolShape { slots, ..self.shape() }.table_budget().saturating_sub(self.table_budget())
    }

    /// The segments that each head must leave free now.
    pub(super) fn keep_free(&self) -> [usize; HEADS] {
        let mut keep = self.reserves();
        if self.lends_spare.get() {
            let for_pages = |bytes| self.segments_for(bytes, self.members_for_writing());
            keep[CLEANING] = self.pool.paged_checkpoint_bytes().map_or(keep[CLEANING], for_pages) - 1;
        }
        keep
    }

    /// The same while nothing is lent. Both leave enough for one checkpoint. The foreground also leaves
    /// the cleaner's reserve, and enough for checkpoints across fewer disks, because any disk may fail at any time.
    fn reserves(&self) -> [usize; HEADS] {
        let (bytes, members) = (self.pool.checkpoint_bytes(), self.members_for_writing());
        let checkpoint = self.segments_for(bytes, members);
        let fewer = self.fewer_members().unwrap_or(members);
        // The unused part of the SSTable budget stays reserved.
        let own = self.pool.tables();
        let tables = self.table_budget().max(own.needed()).saturating_sub(own.used).max(own.for_flush);
        let mut keep = [0; HEADS];
        keep[FOREGROUND] = self.segments_to_grow(bytes, members, fewer)
            + tables
            + CLEANER_SEGMENTS
            + self.shrink_reserve(bytes);
        // The cleaner must make progress even if that budget is not available, as in a pool that was full when its map
        // was converted.
        keep[CLEANING] = checkpoint + tables.min(own.for_flush + own.for_step);
        keep.map(|segments| segments + if self.keeps_base.get() { checkpoint } else { 0 })
    }

    /// The free segments that moving `blocks` blocks needs. It allows for headers, a partly filled last segment, and the
    /// next segment.
    pub(super) fn segments_to_move(&self, blocks: usize) -> usize {
        let full = self.segments_filled_by(blocks as u64);
        full + full / 8 + 2
    }

    /// The segments that a checkpoint of `bytes` takes across `members`.
    fn segments_for(&self, bytes: u64, members: MemberSet) -> usize {
        // A stripe's header and rounding cost a few percent.
        let usable = self.shape().segment_blocks(members) * BLOCK_SIZE as u64 * 9 / 10;
        bytes.div_ceil(usable) as usize + 1
    }

    /// The disks that remain after a failure, or that would remain if one failed now. `None` if the contents would not
    /// fit on them with redundancy.
    fn fewer_members(&self) -> Option<MemberSet> {
        let (live, shape) = (self.pool.live(), self.shape());
        if shape.parity.is_double(shape.slots) {
            return None;
        }
        let fewer =
            if live == shape.slots { live.without(live.iter().next().unwrap_or(Slot(0))) } else { live };
        let has_parity = fewer.width() > 1 || mutant::is(Mutant::WrittenOverOneDisk);
        let narrower = PoolShape { slots: fewer, ..shape };
        (has_parity && self.committed_blocks() <= narrower.usable_blocks()).then_some(fewer)
    }

    /// The free segments needed when checkpoints grow or move to fewer disks. The first such checkpoint takes more than
    /// the previous one frees, and the next needs as much again.
    fn segments_to_grow(&self, bytes: u64, members: MemberSet, fewer: MemberSet) -> usize {
        let freed = self.segments_for(bytes, members).min(self.last_checkpoint.get());
        2 * self.segments_for(bytes, fewer) - freed
    }

    /// Whether there is space for checkpoints across the remaining disks, and for the cleaner's current moves, which
    /// were chosen to fill a full-width segment.
    fn may_narrow(&self, live: MemberSet) -> bool {
        let checkpoints = self.segments_to_grow(self.pool.checkpoint_bytes(), self.shape().slots, live);
        self.pool.free_segments() >= checkpoints + CLEANER_SEGMENTS / 2
    }
}

impl HeadReserves {
    /// Whether `head` may take one of `free` segments.
    pub fn may_allocate(self, head: usize, free: usize) -> bool {
        free > self.0[head]
    }
}

impl Drop for MoveReservation<'_> {
    fn drop(&mut self) {
        self.reserve.set(self.reserve.get() - self.segments);
        self.work.notify();
    }
}

/// Free segments that only the cleaner may take.
pub(super) const CLEANER_SEGMENTS: usize = 4;
/// A table is cut to fit one segment, but a disk may fail while it is written.
const SEGMENTS_PER_TABLE: usize = 2;
/// Merging more tables than this takes too long to help a cleaner that waits.
const FEW_TABLES: usize = 32;
