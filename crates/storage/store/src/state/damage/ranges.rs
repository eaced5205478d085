//! A set of block addresses in bounded memory. At its limit it includes too many blocks, and never too few.

use std::collections::BTreeMap;
use std::ops::Range;

/// Disjoint ranges, as the end of each by its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockRanges(BTreeMap<u64, u64>);

impl BlockRanges {
    /// The ranges, ascending.
    pub fn iter(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    pub(crate) fn contains(&self, block: u64) -> bool {
        self.0.range(..=block).next_back().is_some_and(|(_, end)| block < *end)
    }

    pub(crate) fn overlaps(&self, blocks: &Range<u64>) -> bool {
        self.0.range(..blocks.end).next_back().is_some_and(|(_, end)| blocks.start < *end)
    }

    pub(crate) fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        while let Some((&first, &last)) = self.0.range(..=end).next_back().filter(|(_, last)| **last >= start)
        {
            self.0.remove(&first);
            (start, end) = (start.min(first), end.max(last));
        }
        let before = self.0.range(..start).next_back().map(|(_, last)| *last..end);
        let after = self.0.range(end..).next().map(|(first, _)| start..*first);
        match before.into_iter().chain(after).min_by_key(|joined| joined.end - joined.start) {
            Some(joined) if self.0.len() >= MAX_RANGES => self.insert(joined),
            _ => drop(self.0.insert(start, end)),
        }
    }
}

impl Extend<Range<u64>> for BlockRanges {
    fn extend<T: IntoIterator<Item = Range<u64>>>(&mut self, ranges: T) {
        ranges.into_iter().for_each(|range| self.insert(range));
    }
}

const MAX_RANGES: usize = 1 << 14;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_joined_and_none_is_dropped_at_the_limit() {
        let mut ranges = BlockRanges::default();
        ranges.extend([5..6, 1..2, 9..12, 2..5, 10..11]);
        assert_eq!(Vec::from_iter(ranges.iter()), [1..6, 9..12]);
        let scattered = (0..2 * MAX_RANGES as u64).map(|index| index * 7919 % 1_000_003);
        ranges.extend(scattered.clone().map(|block| block..block + 1));
        assert!(ranges.iter().count() <= MAX_RANGES && { scattered }.all(|block| ranges.contains(block)));
    }
}
