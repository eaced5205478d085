//! The shared ranges of each segment: live blocks that are stored in it, although its headers do not list them.

use std::collections::{BTreeMap, BTreeSet};

use gemel_array::SegmentIndex;
use gemel_base::units::{BlockAddress, Version, VolumeId};

/// A range of a volume's blocks, some of which are stored in a segment whose headers do not list them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedRange {
    pub volume: VolumeId,
    /// First block.
    pub address: BlockAddress,
    /// The version of the copy.
    pub version: Version,
    /// Number of blocks.
    pub count: u16,
}

/// The shared ranges of each segment.
#[derive(Clone, Debug, Default)]
pub struct Sharers {
    ranges: BTreeMap<SegmentIndex, BTreeSet<SharedRange>>,
    /// The total over all segments, cached because every batch needs it.
    count: usize,
}

impl Sharers {
    /// Records that some blocks of `range` are stored in `segment`.
    pub(crate) fn add(&mut self, segment: SegmentIndex, range: SharedRange) {
        self.count += usize::from(self.ranges.entry(segment).or_default().insert(range));
    }

    /// Drops the ranges of a segment that was freed or reused.
    pub(crate) fn forget(&mut self, segment: SegmentIndex) {
        self.count -= self.ranges.remove(&segment).map_or(0, |ranges| ranges.len());
    }

    /// Records that no block of `range` is stored in `segment` any more.
    pub(crate) fn remove(&mut self, segment: SegmentIndex, range: &SharedRange) {
        let ranges = self.ranges.get_mut(&segment);
        self.count -= usize::from(ranges.is_some_and(|ranges| ranges.remove(range)));
    }

    pub fn of(&self, segment: SegmentIndex) -> impl Iterator<Item = SharedRange> {
        self.ranges.get(&segment).into_iter().flatten().copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (SegmentIndex, SharedRange)> {
        self.ranges.iter().flat_map(|(segment, ranges)| ranges.iter().map(|range| (*segment, *range)))
    }

    pub fn len(&self) -> usize {
        self.count
    }
}
