//! The levels of free space at which the cleaner starts, hosts are throttled, and checkpoints and compactions are due.

use super::reserves::{CLEANER_SEGMENTS, Step};
use super::{PoolState, Space, bytes};
use crate::{CLEANING, FOREGROUND};

/// The free segments at one instant, and the levels that the cleaner works towards.
#[derive(Clone, Copy)]
pub struct Watermarks {
    free: usize,
    /// Cleaning for writes starts below this.
    low: usize,
    /// What writes and defragmentation need together.
    target: usize,
    /// How many should be free or cleaned beyond the level at which hosts must stop.
    pacing_reserve: usize,
}

impl Watermarks {
    /// Whether writes have enough free segments, even without `segments` of them.
    pub fn can_spare(&self, segments: usize) -> bool {
        self.free >= self.low + segments
    }

    /// The segments that are missing for writes and defragmentation.
    pub fn missing(&self) -> usize {
        self.target.saturating_sub(self.free)
    }
}

impl<P: PoolState> Space<P> {
    /// The current free segments and levels.
    pub fn watermarks(&self) -> Watermarks {
        let segments = self.shape().segments as usize;
        let demotion = self.demotion_blocks.get().map_or(0, |blocks| self.segments_to_move(blocks));
        let low = self.keep_free()[FOREGROUND] + CLEANER_SEGMENTS.max(demotion) + segments / 64;
        let target = low + self.defragment_target.get();
        Watermarks { free: self.pool.free_segments(), low, target, pacing_reserve: 1 + segments / 128 }
    }

    /// Has the cleaner keep enough segments free to demote one segment of the fast tier, which holds `blocks` blocks.
    pub fn set_demotion_blocks(&self, blocks: usize) {
        self.demotion_blocks.set(Some(blocks));
    }

    /// Has the cleaner free `segments` segments for defragmentation, beyond those that writes need.
    pub fn set_defragment_target(&self, segments: usize) {
        self.defragment_target.set(segments);
    }

    /// Whether hosts must be throttled to the cleaner's rate, if it had `cleaned` segments that were not free yet at the
    /// time of `marks`.
    pub fn is_cleaner_behind(&self, marks: &Watermarks, cleaned: usize) -> bool {
        marks.free + cleaned < self.keep_free()[FOREGROUND] + marks.pacing_reserve
    }

    /// The space that the cleaner has yet to reclaim for writes, beyond `emptied` segments.
    pub fn cleaner_debt_bytes(&self, emptied: usize) -> u64 {
        let marks = self.watermarks();
        bytes(marks.low.saturating_sub(marks.free + emptied) as u64 * self.segment_blocks())
    }

    /// A checkpoint frees the empty segments but writes a table and the manifest, so it should free this many, unless nothing else
    /// is left to do. crates/testing/store-sim/tests/store/amplification.rs shows what the threshold costs.
    pub fn worthwhile_segments(&self) -> usize {
        (self.shape().segments as usize / 32).max(2 * self.checkpoint_segments())
    }

    /// Whether a checkpoint that frees `emptied` log segments and `retired` SSTables is due while segments are
    /// [missing](Watermarks::missing): it frees enough of them, or hosts are about to run out.
    pub fn is_checkpoint_due(&self, marks: &Watermarks, emptied: usize, retired: usize) -> bool {
        let keep_free = self.keep_free();
        // Hosts write into this margin while the checkpoint is in progress.
        let margin = marks.pacing_reserve / 2;
        // Segments freed from SSTables stay reserved for SSTables, so they do not help hosts.
        let of_use = if marks.free > keep_free[CLEANING] { emptied } else { emptied + retired };
        emptied + retired >= self.worthwhile_segments()
            || (of_use > 0 && marks.free <= keep_free[FOREGROUND])
            || (emptied > margin && marks.free <= keep_free[FOREGROUND] + margin)
    }

    /// Whether SSTables take so much of their budget that the retired ones should be freed.
    pub fn is_table_budget_short(&self) -> bool {
        self.pool.tables().used * 4 > self.table_budget() * 3 || !self.has_room_to_merge(Step::Range)
    }

    /// Whether less than an eighth of the capacity is free.
    pub fn is_nearly_full(&self) -> bool {
        self.pool.used_blocks() * 8 > self.shape().usable_blocks() * 7
    }

    /// Whether the whole map must be merged now, given that segments count `live_blocks`. That takes most of a day, and must have
    /// released the overwritten ones before the cleaner finds no victim.
    pub fn has_many_dead_blocks(&self, live_blocks: u64) -> bool {
        let shape = self.shape();
        shape.is_very_large() && live_blocks * 100 > shape.raw_blocks() * 89
    }
}
