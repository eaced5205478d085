//! What expansions have added to a pool: its fast tier, and the widths that older segments may have.
//!
//! Each tier has its own parity, and a segment lies on the disks of one tier. Both tiers share the numbering of
//! slots and segments, which only grows. A tier's segments lie on its disks in the order of their numbers.

use std::ops::Range;

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::BLOCK_SIZE;

use super::geometry::{Geometry, MAX_DISKS, MAX_FAST_DISKS, MemberSet, SegmentIndex, Slot};
use super::superblock::PoolRecord;

/// A group of disks of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// The disks that the pool's capacity comes from. They can hold all of its data.
    Capacity,
    /// Faster disks for new and often read data.
    Fast,
}

impl Tier {
    /// Both tiers.
    pub const ALL: [Self; 2] = [Self::Capacity, Self::Fast];
}

/// The part of a pool's record that expansions change. The default describes a pool as it was formatted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The slots of the fast tier.
    pub fast: MemberSet,
    /// The segments of the fast tier, in ascending order. At most `MAX_FAST_RANGES` ranges.
    pub fast_segments: Vec<Range<u32>>,
    /// The first slot of each group of disks that was added.
    pub added_from: MemberSet,
    /// The pool was expanded from one disk, and some data is still on that disk alone.
    pub is_unprotected: bool,
    /// The fast tier holds nothing, so the pool can lose all of its disks.
    pub is_fast_unused: bool,
}

/// Maximum number of ranges in [`Layout::fast_segments`].
pub(crate) const MAX_FAST_RANGES: usize = 32;

impl Layout {
    /// The tier of a segment.
    #[inline]
    pub fn tier_of(&self, segment: SegmentIndex) -> Tier {
        let is_fast = self.fast_segments.iter().any(|range| range.contains(&segment.0));
        if is_fast { Tier::Fast } else { Tier::Capacity }
    }

    pub fn tier_of_slot(&self, slot: Slot) -> Tier {
        if self.fast.contains(slot) { Tier::Fast } else { Tier::Capacity }
    }

    /// The number of fast segments below `end`.
    pub fn fast_segments_before(&self, end: u32) -> u32 {
        self.fast_segments.iter().map(|range| range.end.min(end).saturating_sub(range.start)).sum()
    }

    /// The position of a segment on the disks of its tier.
    fn position_of(&self, segment: SegmentIndex) -> u32 {
        match self.tier_of(segment) {
            Tier::Fast => self.fast_segments_before(segment.0),
            Tier::Capacity => segment.0 - self.fast_segments_before(segment.0),
        }
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u32(self.added_from.0);
        bytes.put_u32(self.fast.0);
        bytes.put_u8(u8::from(self.is_unprotected));
        bytes.put_u8(u8::from(self.is_fast_unused));
        bytes.put_u8(self.fast_segments.len() as u8);
        for range in &self.fast_segments {
            bytes.put_u32(range.start);
            bytes.put_u32(range.end);
        }
    }

    /// Reads what [`Self::encode`] wrote.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, CutShort> {
        let (added_from, fast) = (MemberSet(reader.u32()?), MemberSet(reader.u32()?));
        let (is_unprotected, is_fast_unused) = (reader.u8()? == 1, reader.u8()? == 1);
        let ranges = (0..reader.u8()?).map(|_| Ok(reader.u32()?..reader.u32()?));
        let fast_segments = ranges.collect::<Result<_, CutShort>>()?;
        Ok(Self { fast, fast_segments, added_from, is_unprotected, is_fast_unused })
    }

    /// A fast tier that was removed keeps its segment numbers, for the next one.
    pub(super) fn fits(&self, geometry: &Geometry, removed: MemberSet) -> bool {
        let (ranges, all) = (&self.fast_segments, geometry.all_slots());
        let is_sound = |range: &Range<u32>| 0 < range.start && range.start < range.end;
        self.fast.union(self.added_from).is_within(all.without(Slot(0)))
            && all.difference(self.fast.union(removed)).width() <= MAX_DISKS
            && matches!(self.fast.width(), 0 | 2..=MAX_FAST_DISKS)
            && match self.fast {
                MemberSet::EMPTY => ranges.is_empty() || (self.is_fast_unused && removed != MemberSet::EMPTY),
                _ => !ranges.is_empty(),
            }
            && ranges.len() <= MAX_FAST_RANGES
            && ranges.iter().all(|range| is_sound(range) && range.end <= geometry.segment_count)
            && ranges.is_sorted_by(|one, next| one.end <= next.start)
    }
}

/// Maximum size of an encoded [`Layout`].
pub(super) const LAYOUT_BYTES: usize = 11 + 8 * MAX_FAST_RANGES;

impl PoolRecord {
    /// The slots of a tier, including empty ones.
    pub fn slots(&self, tier: Tier) -> MemberSet {
        match tier {
            Tier::Capacity => self.all_slots().difference(self.layout.fast),
            Tier::Fast => self.layout.fast,
        }
    }

    /// The number of segments of a tier.
    pub fn segment_count(&self, tier: Tier) -> u32 {
        let fast = self.layout.fast_segments_before(self.geometry.segment_count);
        if tier == Tier::Fast { fast } else { self.geometry.segment_count - fast }
    }

    /// The byte offset of a segment's row on the disks of its tier.
    pub fn offset(&self, segment: SegmentIndex, row: u32) -> u64 {
        self.geometry.offset(SegmentIndex(self.layout.position_of(segment)), row)
    }

    /// The minimum size of a disk of a tier. Saturates if a corrupt record would overflow it.
    pub fn needed_bytes(&self, tier: Tier) -> u64 {
        let rows = u64::from(self.segment_count(tier)) * u64::from(self.geometry.rows);
        rows.saturating_mul(BLOCK_SIZE as u64).saturating_add(Geometry::RESERVED_BYTES)
    }

    /// The slots that a tier has now and had before each of its expansions, widest first. Those with leaving disks follow,
    /// and then those without the disks of a cancelled removal.
    pub fn widths(&self, tier: Tier) -> impl Iterator<Item = MemberSet> + use<> {
        let before = || {
            self.layout
                .added_from
                .iter()
                .map(|slot| MemberSet::first(slot.index()))
                .chain([self.geometry.all_slots()])
        };
        let each =
            |all: MemberSet| Vec::from_iter(before().map(|slots| slots.intersection(all))).into_iter().rev();
        let mut widths = Vec::new();
        let narrowed = self.removal.cancelled().map(|slots| self.slots(tier).difference(slots));
        for slots in [self.staying(tier), self.slots(tier)].into_iter().chain(narrowed).flat_map(each) {
            widths.extend((slots != MemberSet::EMPTY && !widths.contains(&slots)).then_some(slots));
        }
        widths.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout() -> Layout {
        Layout { fast: MemberSet(0b1_1000), fast_segments: vec![30..40, 50..55], ..Layout::default() }
    }

    #[test]
    fn each_tier_has_its_segments_in_order_without_gaps() {
        for (tier, count) in [(Tier::Capacity, 45), (Tier::Fast, 15)] {
            let own = (0..60).map(SegmentIndex).filter(|segment| layout().tier_of(*segment) == tier);
            assert!(own.map(|segment| layout().position_of(segment)).eq(0..count), "{tier:?}");
        }
    }

    #[test]
    fn a_layout_that_does_not_fit_the_pool_is_rejected() {
        let decoded = |layout: &Layout, disk_count, segment_count| {
            let mut bytes = Vec::new();
            layout.encode(&mut bytes);
            let geometry = Geometry { disk_count, rows: 8, segment_count };
            Some(Layout::decode(&mut Reader::new(&bytes)).unwrap())
                .filter(|layout| layout.fits(&geometry, MemberSet::EMPTY))
        };
        assert_eq!(decoded(&layout(), 5, 55), Some(layout()));
        assert_eq!(decoded(&layout(), 4, 55), None);
        assert_eq!(decoded(&layout(), 5, 54), None);
        assert_eq!(decoded(&Layout { fast_segments: vec![30..40, 39..55], ..layout() }, 5, 55), None);
        assert_eq!(decoded(&Layout::default(), 25, 55), None);
    }

    #[test]
    fn narrow_stripes_use_all_members_equally() {
        let members = MemberSet(0b1101_1011);
        for slot in members.iter() {
            assert_eq!((0..6).filter(|row| members.narrowed(*row, 3).contains(slot)).count(), 3);
        }
    }
}
