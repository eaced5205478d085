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

    /// Records that a checkpoint is durable, for which [`Self::checkpoint_segments`] was `segments`.
    /// With `keeps_base`, later ones may store only the changes.
    pub fn note_checkpoint(&self, segments: usize, keeps_base: bool) {
        self.last_checkpoint.set(segments);
        self.keeps_base.set(keeps_base);
    }

    /// Whether there is space for a checkpoint of changes, which frees hardly any, and then for a whole one.
    pub fn has_room_for_changes(&self) -> bool {
        self.pool.free_segments() >= self.keep_free()[CLEANING]
    }

    /// The segments budgeted for SSTables. The map also has the blocks for which compression has made space.
    pub(super) fn table_budget(&self) -> usize {
        let (shape, saved) = (self.shape(), self.pool.saved_blocks(None));
        let more =
            if shape.has_tree && saved > 0 { saved / 63 / shape.segment_blocks(shape.slots) } else { 0 };
        shape.table_budget() + more as usize
    }

    /// Whether there is space for the SSTables of a range merge.
    pub fn has_room_to_merge_range(&self) -> bool {
        let free = self.pool.free_segments();
        free >= 2 * SEGMENTS_PER_STEP + self.checkpoint_segments()
            && self.pool.table_segments() + 2 * SEGMENTS_PER_STEP + MIN_TABLE_RESERVE <= self.table_budget()
    }

    /// Whether there is space for the SSTable that a compaction step writes. It may exceed the budget if nothing else
    /// would bring the SSTables back within it.
    pub fn has_room_to_merge(&self) -> bool {
        let (free, taken) = (self.pool.free_segments(), self.pool.table_segments() + SEGMENTS_PER_STEP);
        let may_exceed = || {
            self.pool.needs_compaction()
                && free >= SEGMENTS_PER_STEP + self.checkpoint_segments()
                && !mutant::is(Mutant::CompactionStopsAtBudget)
        };
        free >= SEGMENTS_PER_STEP && (taken <= self.table_budget() || may_exceed())
    }

    /// Whether a checkpoint must wait, because its SSTable would take the last space in which compaction can work. The
    /// cleaner's moves keep causing checkpoints while hosts are stalled.
    pub fn checkpoint_waits_for_compaction(&self) -> bool {
        self.pool.needs_compaction()
            && self.pool.table_segments() + MIN_TABLE_RESERVE > self.table_budget()
            && self.has_room_to_merge()
            && !mutant::is(Mutant::CheckpointsStarveCompaction)
    }

    /// The segments that each head must leave free. Both leave enough for one checkpoint. The foreground also leaves
    /// the cleaner's reserve, and enough for checkpoints across fewer disks, because any disk may fail at any time.
    pub(super) fn keep_free(&self) -> [usize; HEADS] {
        let (bytes, members) = (self.pool.checkpoint_bytes(), self.members_for_writing());
        let checkpoint = self.segments_for(bytes, members);
        let fewer = self.fewer_members().unwrap_or(members);
        // The unused part of the SSTable budget stays reserved.
        let tables = self.table_budget().saturating_sub(self.pool.table_segments());
        let mut keep = [0; HEADS];
        keep[FOREGROUND] = self.segments_to_grow(bytes, members, fewer) + tables + CLEANER_SEGMENTS;
        // The cleaner must make progress even if that budget is not available, as in a pool that was full when its map
        // was converted to a tree.
        keep[CLEANING] = checkpoint + tables.min(MIN_TABLE_RESERVE);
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
        let fewer = if live == shape.slots { live.without(Slot(0)) } else { live };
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
/// The minimum that the cleaner leaves for SSTables: the segments for one checkpoint's flush and one compaction step.
const MIN_TABLE_RESERVE: usize = 8;
/// Maximum segments that one compaction step takes.
const SEGMENTS_PER_STEP: usize = 2;
