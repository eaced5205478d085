//! The reserves and watermarks of the fast tier. While it has no space, writes go to the capacity tier.

use gemel_array::Tier;

use gemel_segments::Segments;

/// The segments of the fast tier at one instant.
#[derive(Clone, Copy)]
pub(crate) struct FastTierSpace {
    all: usize,
    free: usize,
    /// Those that hold SSTables.
    tables: usize,
}

impl FastTierSpace {
    pub(crate) fn of(segments: &Segments) -> Self {
        let (table, tier) = (segments.table(), Tier::Fast);
        Self { all: table.count_of(tier), free: table.free_of(tier), tables: table.tables_of(tier) }
    }

    /// Whether the log may take a segment.
    pub(crate) fn has_room_for_log(self) -> bool {
        self.free > self.table_reserve()
    }

    /// Whether an SSTable may take a segment. Tables take at most half of the tier.
    pub(crate) fn has_room_for_table(self) -> bool {
        self.free > 0 && self.tables < self.all / 2
    }

    /// Whether SSTables take so much that the retired ones should be freed.
    pub(crate) fn has_many_tables(self) -> bool {
        self.tables * 8 > self.all * 3
    }

    /// Whether as many segments are free as demotion aims for.
    pub(crate) fn is_ample(self) -> bool {
        self.free >= self.free_target()
    }

    /// Whether all segments are free.
    pub(crate) fn is_empty(self) -> bool {
        self.free >= self.all
    }

    /// Whether demotion can rest, because a checkpoint will free `emptied` segments.
    pub(crate) fn is_enough_emptied(self, emptied: usize) -> bool {
        self.free + emptied >= self.free_target() && emptied >= self.worthwhile_segments()
    }

    /// Whether a checkpoint that frees `emptied` segments is due while the tier is short of space.
    pub(crate) fn is_checkpoint_due(self, emptied: usize) -> bool {
        emptied >= self.worthwhile_segments() || (emptied > 0 && self.free <= self.table_reserve() + 1)
    }

    /// The free segments that only the map's tables may take.
    fn table_reserve(self) -> usize {
        1 + self.all / 32
    }

    /// The free segments that demotion aims for. They absorb a burst of writes.
    fn free_target(self) -> usize {
        3 + self.all / 8
    }

    /// How many segments are freed together. A checkpoint costs the same for one as for many.
    fn worthwhile_segments(self) -> usize {
        1 + self.all / 32
    }
}
