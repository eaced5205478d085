//! Takes disks out of a pool. Since format 8.
//!
//! A disk is first *leaving*: it stays a full member, but no new segment uses it. The store then rewrites its segments across the
//! other disks, with the same parity. Once nothing lies on it, it is *removed*. Its slot is never used again.

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_message::{Message, message};

use crate::layout::Tier;
use crate::record::PoolRecord;
use crate::superblock::KEYED_FORMAT;
use crate::{Array, ArrayError, MemberSet, Parity};

/// The slots that are being taken out, or have been.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removal {
    pub(crate) leaving: MemberSet,
    pub(crate) removed: MemberSet,
}

impl Removal {
    pub(crate) const BYTES: usize = 8;

    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        bytes.put_u32(self.leaving.0);
        bytes.put_u32(self.removed.0);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, CutShort> {
        Ok(Self { leaving: MemberSet(reader.u32()?), removed: MemberSet(reader.u32()?) })
    }

    /// Whether a pool with this record can have it.
    pub(crate) fn fits(self, record: &PoolRecord) -> bool {
        let vacant = record.geometry.all_slots().difference(record.members()).difference(record.layout.fast);
        self == Self::default()
            || record.format >= KEYED_FORMAT
                && self.removed.is_within(vacant)
                && self.leaving.is_within(record.all_slots())
                && record.staying(Tier::Capacity) != MemberSet::EMPTY
    }
}

impl PoolRecord {
    /// The slots of both tiers, including empty ones.
    #[inline]
    #[must_use]
    pub fn all_slots(&self) -> MemberSet {
        self.geometry.all_slots().difference(self.removal.removed)
    }

    /// The slots of a tier that are not leaving.
    #[inline]
    #[must_use]
    pub fn staying(&self, tier: Tier) -> MemberSet {
        self.slots(tier).difference(self.removal.leaving)
    }

    /// The record with these slots leaving, or why they cannot.
    fn with_leaving(&self, leaving: MemberSet) -> Result<Self, Message> {
        let (all, fast, mut record) = (self.slots(Tier::Capacity), self.slots(Tier::Fast), self.clone());
        let (staying, is_double) = (all.difference(leaving), self.parity.is_double(all));
        // The cleaner's reserve holds a full segment's data at half its width, and no less.
        let halved = self.parity.data_columns(all).div_ceil(2) + self.parity.columns(all);
        let min = if is_double { Parity::min_disks(Tier::Capacity) } else { all.width().min(2) };
        if self.format < KEYED_FORMAT {
            return Err(message!("array-shrink-old-format"));
        } else if self.members().union(leaving).difference(self.rebuilding()) != self.all_slots()
            || self.active_successor().is_some()
        {
            return Err(message!("array-shrink-degraded"));
        } else if self.removal.leaving != MemberSet::EMPTY
            || self.layout.is_unprotected
            || self.parity.is_converting(self.all_slots())
        {
            return Err(message!("array-shrink-busy"));
        } else if ![MemberSet::EMPTY, fast].contains(&fast.intersection(leaving)) {
            return Err(message!("array-shrink-part-of-fast-tier"));
        } else if staying.width() < min {
            return Err(message!("array-shrink-too-few", min));
        } else if staying.width() < halved {
            return Err(message!("array-shrink-too-many", max = all.width() - halved));
        }
        record.removal.leaving = leaving;
        // The disks that have marked segments as double may be the ones that leave.
        record.parity = if is_double { self.parity.doubled(all, all) } else { self.parity };
        Ok(record)
    }
}

impl Array {
    /// [`PoolRecord::all_slots`].
    #[inline]
    #[must_use]
    pub fn all_slots(&self) -> MemberSet {
        self.membership().with_record(PoolRecord::all_slots)
    }

    /// [`PoolRecord::staying`].
    #[inline]
    #[must_use]
    pub fn staying(&self, tier: Tier) -> MemberSet {
        self.membership().with_record(|record| record.staying(tier))
    }

    /// The slots that no new segment may use.
    #[inline]
    #[must_use]
    pub fn leaving(&self) -> MemberSet {
        self.membership().with_record(|record| record.removal.leaving)
    }

    /// The record after [`Self::begin_removal`]. Writes nothing.
    ///
    /// # Errors
    /// Why the disks cannot leave, whatever the pool holds.
    pub fn plan_removal(&self, slots: MemberSet) -> Result<PoolRecord, Message> {
        self.membership().with_record(|record| record.with_leaving(slots))
    }

    /// Records that these disks are leaving. Must not overlap with an expansion.
    ///
    /// # Errors
    /// As [`Self::plan_removal`], or if the pool goes offline.
    pub async fn begin_removal(&self, slots: MemberSet) -> Result<(), Message> {
        let planned = self.plan_removal(slots)?;
        let change =
            |record: &mut PoolRecord| (record.removal, record.parity) = (planned.removal, planned.parity);
        self.membership().commit_confirmed(change).await.map_err(|_| message!("array-shrink-interrupted"))
    }

    /// Removes and closes the leaving disks. No segment in use may lie on them.
    pub async fn finish_removal(&self) -> Result<(), ArrayError> {
        let slots = self.leaving();
        let change = |record: &mut PoolRecord| {
            for slot in slots.iter() {
                record.disks[slot.index()].member = false;
                record.set_rebuild(slot, None);
                record.forget_exclusion(slot);
            }
            record.removal =
                Removal { leaving: MemberSet::EMPTY, removed: record.removal.removed.union(slots) };
            record.layout.fast = record.layout.fast.difference(slots);
            record.parity = record.parity.without(slots);
            record.successor.take_if(|own| slots.contains(own.progress.slot));
        };
        self.membership().commit_confirmed(change).await?;
        self.membership().successor.borrow_mut().take_if(|open| slots.contains(open.slot));
        for slot in slots.iter() {
            self.membership().watch(slot).left.notify();
            self.membership().let_go(slot);
        }
        Ok(())
    }
}
