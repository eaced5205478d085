//! The store's inner state, for simulators and diagnosis.

use gemel_array::{Location, SegmentIndex};
use gemel_map::MapEntry;
use gemel_map::lsm::{LsmMap, TableStorage};

use super::Store;
use gemel_segments::Segment;

impl Store {
    /// The current state of every segment.
    pub fn segments(&self) -> Vec<(SegmentIndex, Segment)> {
        self.parts.segments.table().iter().map(|(index, segment)| (index, *segment)).collect()
    }

    /// An upper bound on a segment's live blocks that its headers do not list.
    pub fn most_shared_blocks(&self, segment: SegmentIndex) -> u32 {
        self.parts.segments.table().sharers().of(segment).map(|range| u32::from(range.count)).sum()
    }

    /// The map's tree, which the caller must not change.
    pub fn tree(&self) -> LsmMap<impl TableStorage> {
        self.parts.contents.borrow().tree().clone()
    }

    /// The location of one of its entries; `None` if the block is lost, or its segment has been freed.
    pub fn location_of(&self, entry: &MapEntry) -> Option<Location> {
        self.parts.contents.borrow().map.location_of(entry)
    }

    /// The numbers of the last batch that was built, and of the last that has settled.
    pub fn last_batches(&self) -> (u64, u64) {
        (self.parts.log.position().last_number, self.parts.log.durable())
    }
}
