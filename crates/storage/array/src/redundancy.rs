//! Which segments have double parity, and which losses the pool survives.
//!
//! A tier gets double parity when it is formatted, or together with new disks. From then on every new segment lies on all
//! disks of the tier, even if some are missing. A segment's members therefore tell its parity, and nothing else is stored
//! for it. P and Q are placed by the segment's number, so that a row can be reconstructed without its batch header.

use gemel_base::codec::{CutShort, Reader, Writer};

use super::disks::{Array, ArrayError};
use super::geometry::{Geometry, MemberSet, SegmentIndex, Slot, StripeLayout, data_columns};
use super::layout::Tier;
use super::superblock::{DOUBLE_PARITY_FORMAT, PoolRecord};
use crate::mutant::{self, Mutant};

/// The parity of a pool's segments. The default is single parity everywhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parity {
    /// A segment has double parity if it lies on any of these slots.
    double: MemberSet,
    /// The other slots of a tier that is being converted. Segments with single parity may remain on them.
    unconverted: MemberSet,
}

impl Parity {
    /// The fewest disks of a tier with double parity. With fewer, a capacity tier would be a three-way mirror.
    pub const fn min_disks(tier: Tier) -> usize {
        match tier {
            Tier::Capacity => 4,
            Tier::Fast => 3,
        }
    }

    /// Whether a segment across `members` has double parity. For all slots of a tier: whether its new segments do.
    pub fn is_double(self, members: MemberSet) -> bool {
        members.intersection(self.double) != MemberSet::EMPTY && members.width() > 2
    }

    /// Whether a tier with these slots may still have segments that lack the second parity.
    pub fn is_converting(self, slots: MemberSet) -> bool {
        slots.intersection(self.unconverted) != MemberSet::EMPTY
    }

    /// The parity columns of a segment across `members`.
    pub fn columns(self, members: MemberSet) -> usize {
        usize::from(members.width() > 1) + usize::from(self.is_double(members))
    }

    /// The data columns of a segment across `members`.
    pub fn data_columns(self, members: MemberSet) -> usize {
        data_columns(members) - usize::from(self.is_double(members))
    }

    /// The data blocks of such a segment, headers included.
    pub fn data_blocks(self, geometry: &Geometry, members: MemberSet) -> u64 {
        u64::from(geometry.rows) * self.data_columns(members) as u64
    }

    /// The layout of a full stripe in a segment across `members`. `rotation` matters only with single parity, and never for
    /// a reconstruction.
    pub fn stripe(self, segment: SegmentIndex, members: MemberSet, rotation: u64) -> StripeLayout {
        match self.is_double(members) {
            true => StripeLayout::double(members, segment.0.into()),
            false => StripeLayout::new(members, rotation),
        }
    }

    /// The parity after the slots `added` have joined those of a tier, which then has double parity.
    pub(crate) fn doubled(self, before: MemberSet, added: MemberSet) -> Self {
        let unconverted = if self.is_double(before) { MemberSet::EMPTY } else { before };
        Self { double: self.double.union(added), unconverted: self.unconverted.union(unconverted) }
    }

    /// The parity after these slots were removed.
    pub(crate) fn without(self, removed: MemberSet) -> Self {
        Self { double: self.double.difference(removed), ..self }
    }

    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        bytes.put_u32(self.double.0);
        bytes.put_u32(self.unconverted.0);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, CutShort> {
        Ok(Self { double: MemberSet(reader.u32()?), unconverted: MemberSet(reader.u32()?) })
    }

    /// Whether a pool with this record can have it.
    pub(crate) fn fits(self, record: &PoolRecord) -> bool {
        let fits = |tier| {
            let slots = record.slots(tier);
            let (double, unconverted) =
                (self.double.intersection(slots), self.unconverted.intersection(slots));
            match double == MemberSet::EMPTY {
                true => unconverted == MemberSet::EMPTY,
                false => {
                    slots.width() >= Self::min_disks(tier) && unconverted.is_within(slots.difference(double))
                }
            }
        };
        let is_within = self.double.union(self.unconverted).is_within(record.geometry.all_slots());
        is_within
            && Tier::ALL.into_iter().all(fits)
            && (record.format >= DOUBLE_PARITY_FORMAT || self == Self::default())
    }
}

impl PoolRecord {
    /// A tier that lacks data if only the disks in `whole` can be read, with the number of its disks that are missing
    /// and the number that may be.
    pub fn shortfall(&self, whole: MemberSet) -> Option<(usize, usize)> {
        let is_unprotected = self.layout.is_unprotected && !mutant::is(Mutant::ParityClaimedTooEarly);
        Tier::ALL.into_iter().find_map(|tier| {
            let (all, lost) = (self.slots(tier), self.slots(tier).difference(whole));
            let tolerated = match tier {
                Tier::Fast if self.layout.is_fast_unused => all.width(),
                Tier::Capacity if is_unprotected && lost.contains(Slot(0)) => 0,
                _ if lost.intersection(self.parity.unconverted).width() > 1
                    && !mutant::is(Mutant::SecondParityClaimedTooEarly) =>
                {
                    1
                }
                _ => self.parity.columns(all),
            };
            (lost.width() > tolerated).then_some((lost.width(), tolerated))
        })
    }
}

impl Array {
    /// The parity of the pool's segments.
    pub fn parity(&self) -> Parity {
        self.membership().with_record(|record| record.parity)
    }

    /// Whether new segments of a tier have double parity.
    pub fn has_double_parity(&self, tier: Tier) -> bool {
        self.parity().is_double(self.slots(tier))
    }

    /// The data blocks of a segment across `members`, headers included.
    pub fn data_blocks(&self, members: MemberSet) -> u64 {
        self.membership().with_record(|record| record.parity.data_blocks(&record.geometry, members))
    }

    /// The disks of a tier that a new segment can use: the working ones, or all with double parity.
    pub fn usable_slots(&self, tier: Tier) -> MemberSet {
        // The log may still pass through a fast tier that is leaving.
        let slots = if tier == Tier::Fast { self.slots(tier) } else { self.staying(tier) };
        if self.has_double_parity(tier) { slots } else { self.live().intersection(slots) }
    }

    /// Records that every segment of a tier has double parity. The tier can then lose any two disks.
    pub async fn set_converted(&self, tier: Tier) -> Result<(), ArrayError> {
        let slots = self.slots(tier);
        self.membership()
            .commit_confirmed(|record| {
                record.parity.unconverted = record.parity.unconverted.difference(slots)
            })
            .await
    }
}
