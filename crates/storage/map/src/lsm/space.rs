//! A cache of the blocks that are certainly allocated. It is checked before each write, so it is entirely in memory.
//!
//! A region of 4096 blocks costs nothing while nothing is known about it, one bit when all of it is known to be
//! allocated, and 512 bytes in between. The number of partly known regions is limited, and some are evicted beyond
//! that. A write to an unknown block counts as new space until a merge finds that it was an overwrite (see account.md).
//! A caller that needs certainty requests a lookup.
//!
//! Invariant: the newest entry of a marked block has plain data, and is newer than `floor`.

use std::collections::BTreeMap;
use std::ops::Range;

use gemel_array::mutant::{self, Mutant};
use gemel_base::units::Version;

/// The blocks of a volume that are certainly allocated.
#[derive(Default)]
pub(super) struct AllocationCache {
    /// No snapshot newer than this existed when the marks were set.
    floor: Option<Version>,
    /// One bit per fully marked region, keyed by word index.
    full: BTreeMap<u64, u64>,
    full_count: u64,
    /// One bit per block, keyed by region.
    mixed: BTreeMap<u64, Box<[u64; WORDS]>>,
    /// The next candidate for eviction.
    forget_next: u64,
    /// A block without a mark may have data.
    pub(super) is_partial: bool,
}

impl AllocationCache {
    /// Sets the volume's newest snapshot. Overwriting older data then needs new space, so a newer snapshot clears the
    /// marks. If the newest snapshot was deleted, the marks stay valid.
    pub(super) fn set_floor(&mut self, newest: Option<Version>) {
        if newest > self.floor && !mutant::is(Mutant::OlderVersionNotReserved) {
            self.forget_all();
        }
        self.floor = newest;
    }

    /// Whether a block can certainly be overwritten without new space, given that `newest` is the newest snapshot.
    pub(super) fn has(&self, address: u64, newest: Option<Version>) -> bool {
        self.marks_around(address, newest) & bit(address) != 0
    }

    /// The number of blocks in a range for which that holds.
    pub(super) fn count(&self, blocks: &Range<u64>, newest: Option<Version>) -> u64 {
        let marked = |(address, mask): (u64, u64)| (self.marks_around(address, newest) & mask).count_ones();
        words_of(blocks.clone()).map(marked).map(u64::from).sum()
    }

    /// Calls `found` with [`Self::has`] for each block of a range, in order.
    pub(super) fn have(&self, blocks: Range<u64>, newest: Option<Version>, mut found: impl FnMut(u64, bool)) {
        let mut marks = 0;
        for address in blocks.clone() {
            if address == blocks.start || address.is_multiple_of(64) {
                marks = self.marks_around(address, newest);
            }
            found(address, marks & bit(address) != 0);
        }
    }

    /// The word that contains a block's mark.
    fn marks_around(&self, address: u64, newest: Option<Version>) -> u64 {
        match address / REGION_BLOCKS {
            _ if !self.holds_under(newest) => 0,
            number if self.is_full(number) => u64::MAX,
            number => self.mixed.get(&number).map_or(0, |bits| bits[word(address)]),
        }
    }

    /// Whether the marks are valid if `newest` is the newest snapshot.
    pub(super) fn holds_under(&self, newest: Option<Version>) -> bool {
        newest <= self.floor
    }

    fn is_full(&self, number: u64) -> bool {
        self.full.get(&(number / 64)).is_some_and(|word| word & bit(number) != 0)
    }

    fn set_full(&mut self, number: u64, is_full: bool) {
        let word = self.full.entry(number / 64).or_default();
        self.full_count = self.full_count + u64::from(is_full) - u64::from(*word & bit(number) != 0);
        *word = if is_full { *word | bit(number) } else { *word & !bit(number) };
        if *word == 0 {
            self.full.remove(&(number / 64));
        }
    }

    /// The full regions from `first` to `last`, in order.
    fn full_among(&self, first: u64, last: u64) -> impl Iterator<Item = u64> {
        let of_word = |(index, word): (&u64, &u64)| {
            let word = *word;
            (index * 64..(index + 1) * 64).filter(move |number| word & bit(*number) != 0)
        };
        let near = self.full.range(first / 64..=last / 64).flat_map(of_word);
        near.filter(move |number| (first..=last).contains(number))
    }

    /// Marks a block whose newest entry has data of this version. Evicts another region if more than `limit` are partly
    /// known. Returns whether the block was already marked.
    #[inline]
    pub(super) fn mark(&mut self, address: u64, version: Version, limit: usize) -> bool {
        self.mark_in_word(address, bit(address), version, limit) & bit(address) != 0
    }

    /// Marks each block of a range.
    pub(super) fn mark_all(&mut self, blocks: Range<u64>, version: Version, limit: usize) {
        for (address, mask) in words_of(blocks) {
            self.mark_in_word(address, mask, version, limit);
        }
    }

    /// Sets the marks in `mask` in the word that contains a block's mark. Returns the word's previous value.
    #[inline]
    fn mark_in_word(&mut self, address: u64, mask: u64, version: Version, limit: usize) -> u64 {
        let number = address / REGION_BLOCKS;
        if self.floor.is_some_and(|floor| version <= floor) || self.is_full(number) {
            return self.marks_around(address, None);
        }
        let bits = self.mixed.entry(number).or_insert_with(|| Box::new([0; WORDS]));
        let before = bits[word(address)];
        bits[word(address)] |= mask;
        if bits[word(address)] == u64::MAX && bits.iter().all(|word| *word == u64::MAX) {
            self.mixed.remove(&number);
            self.set_full(number, true);
        }
        if self.mixed.len() > limit {
            self.forget_one(number);
        }
        before
    }

    /// Clears the marks of a range of blocks.
    pub(super) fn clear(&mut self, start: u64, end: u64, limit: usize) {
        let (first, last) = (start / REGION_BLOCKS, (end - 1) / REGION_BLOCKS);
        let mixed = self.mixed.range(first..=last).map(|(number, _)| *number);
        let touched: Vec<u64> = mixed.chain(self.full_among(first, last)).collect();
        for number in touched {
            let base = number * REGION_BLOCKS;
            let (from, to) = (start.max(base), end.min(base + REGION_BLOCKS));
            let (known, was_full) = (self.mixed.remove(&number), self.is_full(number));
            self.set_full(number, false);
            if to - from < REGION_BLOCKS
                && let Some(mut bits) = known.or_else(|| was_full.then(|| Box::new([u64::MAX; WORDS])))
            {
                (from..to).for_each(|address| bits[word(address)] &= !bit(address));
                self.mixed.insert(number, bits);
            }
            if self.mixed.len() > limit {
                self.forget_one(number);
            }
        }
    }

    /// The number of partly known regions.
    pub(super) fn mixed(&self) -> usize {
        self.mixed.len()
    }

    /// Clears all marks.
    pub(super) fn forget_all(&mut self) {
        *self = Self { floor: self.floor, is_partial: true, ..Self::default() };
    }

    /// Evicts `count` partly known regions.
    pub(super) fn forget(&mut self, count: usize) {
        (0..count.min(self.mixed.len())).for_each(|_| self.forget_one(NO_REGION));
    }

    fn forget_one(&mut self, but: u64) {
        // Round robin, so that a region that was just loaded stays for a while.
        let mut in_turn = self.mixed.range(self.forget_next..).chain(&self.mixed).map(|(number, _)| *number);
        if let Some(number) = in_turn.find(|number| *number != but) {
            self.mixed.remove(&number);
            (self.forget_next, self.is_partial) = (number + 1, true);
        }
    }

    /// The state that a manifest stores: the floor, and the runs of full regions as first region and count.
    pub(super) fn full_regions(&self) -> (Option<Version>, Vec<(u64, u64)>) {
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for (index, word) in &self.full {
            let mut left = *word;
            while left != 0 {
                let offset = left.trailing_zeros();
                let length = (left >> offset).trailing_ones();
                left &= u64::MAX.checked_shl(offset + length).unwrap_or(0);
                let (number, length) = (index * 64 + u64::from(offset), u64::from(length));
                match runs.last_mut() {
                    Some((first, count)) if *first + *count == number => *count += length,
                    _ => runs.push((number, length)),
                }
            }
        }
        (self.floor, runs)
    }

    /// How many bytes a manifest needs for it, at most.
    pub(super) fn saved_bytes(&self) -> u64 {
        // Each region may be a run of its own, and begin a record.
        self.full_count * 40
    }

    /// Restores the result of [`Self::full_regions`].
    pub(super) fn restore(&mut self, floor: Option<Version>, runs: impl IntoIterator<Item = (u64, u64)>) {
        self.set_floor(floor);
        for (first, count) in runs {
            for (number, mask) in words_of(first..first + count) {
                let word = self.full.entry(number / 64).or_default();
                self.full_count += u64::from((mask & !*word).count_ones());
                *word |= mask;
            }
        }
    }

    /// Its approximate memory use in bytes.
    pub(super) fn memory(&self) -> usize {
        self.full.len() * 64 * FULL_REGION_BYTES as usize + self.mixed.len() * REGION_BYTES
    }
}

/// For each word of marks that a range touches: the range's first block in it, and the range's mask.
fn words_of(blocks: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
    let firsts = std::iter::successors(Some(blocks.start), |address| Some((address | 63) + 1));
    firsts.take_while(move |first| *first < blocks.end).map(move |first| {
        let last = (first | 63).min(blocks.end - 1);
        (first, (u64::MAX << (first % 64)) & (u64::MAX >> (63 - last % 64)))
    })
}

fn word(address: u64) -> usize {
    (address % REGION_BLOCKS / 64) as usize
}

fn bit(address: u64) -> u64 {
    1 << (address % 64)
}

pub(super) const REGION_BLOCKS: u64 = 4096;
/// Greater than any number of a region.
const NO_REGION: u64 = u64::MAX;
const WORDS: usize = REGION_BLOCKS as usize / 64;
/// Memory of a partly known region.
pub(super) const REGION_BYTES: usize = WORDS * 8;
/// Maximum memory of a region that is full or shares a word with full ones.
pub(super) const FULL_REGION_BYTES: u64 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_last_until_a_hole_or_a_snapshot_clears_them() {
        let version = |sequence| Version { epoch: 1, sequence };
        let mut space = AllocationCache::default();
        (0..3 * REGION_BLOCKS).for_each(|address| assert!(!space.mark(address, version(5), 4)));
        assert_eq!((space.mixed(), space.full_count), (0, 3));
        let mut restored = AllocationCache::default();
        let (floor, full) = space.full_regions();
        restored.restore(floor, full);
        assert!(restored.has(0, None) && restored.has(3 * REGION_BLOCKS - 1, None));
        assert!(!restored.has(3 * REGION_BLOCKS, None));
        space.clear(100, REGION_BLOCKS + 1, 4);
        assert!(space.has(99, None) && !space.has(100, None) && !space.has(REGION_BLOCKS, None));
        assert!(space.has(REGION_BLOCKS + 1, None) && !space.has(0, Some(version(1))));
        assert_eq!((space.mixed(), space.full_count), (2, 1));
        space.have(30..4 * REGION_BLOCKS, None, |address, has| assert_eq!(has, space.has(address, None)));
        assert!(space.mark(99, version(6), 4) && space.mark(2 * REGION_BLOCKS, version(6), 4));
        (0..9).for_each(|number| assert!(!space.mark((10 + number) * REGION_BLOCKS, version(5), 4)));
        assert!(space.mixed() <= 5);
        space.set_floor(Some(version(9)));
        assert!(!space.has(0, None));
        space.mark(0, version(9), 4);
        assert!(!space.has(0, Some(version(9))));
        space.mark(0, version(10), 4);
        assert!(space.has(0, Some(version(9))) && space.has(0, None));
    }

    #[test]
    fn blocks_are_marked_and_counted_together_as_one_by_one() {
        let version = Version { epoch: 1, sequence: 1 };
        for blocks in [0..0, 0..1, 63..65, 64..128, 5..60, 1..3 * REGION_BLOCKS - 1] {
            let mut space = AllocationCache::default();
            space.mark_all(blocks.clone(), version, 4);
            space.have(0..4 * REGION_BLOCKS, None, |address, has| assert_eq!(has, blocks.contains(&address)));
            for asked in [0..64, 30..64, 59..66, 100..2 * REGION_BLOCKS] {
                let both = asked.clone().filter(|address| blocks.contains(address)).count();
                assert_eq!(space.count(&asked, None), both as u64, "{asked:?} of {blocks:?}");
            }
        }
    }
}
