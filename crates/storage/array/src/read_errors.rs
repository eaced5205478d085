//! Counts the read errors of a disk. A bad block counts once, however often it is read, until it is rewritten or freed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use super::geometry::SegmentIndex;

/// The errors of one disk.
#[derive(Default)]
pub(super) struct ReadErrors {
    count: Cell<u64>,
    /// Disjoint ranges of rows, each with one error that was counted: the end by the segment and the start.
    counted: RefCell<BTreeMap<(SegmentIndex, u32), u32>>,
}

impl ReadErrors {
    pub(super) fn count(&self) -> u64 {
        self.count.get()
    }

    /// Notes that one of `rows` is bad. A long read fails before the read of its bad row does, so an error within a known
    /// range only narrows that.
    pub(super) fn note(&self, segment: SegmentIndex, rows: Range<u32>) {
        let known = self.overlapping(segment, &rows);
        let mut counted = self.counted.borrow_mut();
        match known {
            Some(known) if known.start <= rows.start && rows.end <= known.end => {
                counted.remove(&(segment, known.start));
            }
            Some(_) => return,
            None => self.count.update(|count| count + 1),
        }
        if counted.len() < MAX_RANGES {
            counted.insert((segment, rows.start), rows.end);
        }
    }

    /// The next error in these rows is a new one.
    pub(super) fn forget(&self, segment: SegmentIndex, rows: Range<u32>) {
        while let Some(known) = self.overlapping(segment, &rows) {
            self.counted.borrow_mut().remove(&(segment, known.start));
        }
    }

    pub(super) fn clear(&self) {
        self.count.set(0);
        self.counted.take();
    }

    fn overlapping(&self, segment: SegmentIndex, rows: &Range<u32>) -> Option<Range<u32>> {
        let counted = self.counted.borrow();
        let ((_, start), end) = counted.range((segment, 0)..(segment, rows.end)).next_back()?;
        (rows.start < *end).then_some(*start..*end)
    }
}

/// A disk with more bad ranges is failing by any count.
const MAX_RANGES: usize = 1 << 14;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_block_counts_once_until_it_is_rewritten() {
        let (errors, segment) = (ReadErrors::default(), SegmentIndex(3));
        for rows in [0..128, 7..8, 0..128, 7..8, 4..12] {
            errors.note(segment, rows);
        }
        assert_eq!(errors.count(), 1);
        errors.note(segment, 9..10);
        errors.note(SegmentIndex(4), 7..8);
        assert_eq!(errors.count(), 3);
        errors.forget(segment, 7..8);
        errors.note(segment, 7..8);
        errors.note(segment, 9..10);
        assert_eq!(errors.count(), 4);
    }
}
