//! Takes disks out of a pool. Since format 8.
//!
//! A disk is first *leaving*: it stays a full member, but no new segment uses it. The store then rewrites its segments across the
//! other disks, with the same parity. Once nothing lies on it, it is *removed*. Its slot is never used again.
//!
//! Until then the removal can be *cancelled*. The record keeps the slots of a cancelled removal until the store has rewritten the
//! segments that lack them, because reconstructing a lost header needs its segment's members.

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_message::{Message, message};

use crate::layout::Tier;
use crate::record::PoolRecord;
use crate::superblock::SHRINK_FORMAT;
use crate::{Array, ArrayError, MemberSet, Parity};

/// The size of the superblock's last field, the cancelled removals. It is sure to fit only if the root is that much below its limit.
pub const CANCELLED_BYTES: usize = 16;

/// The slots that are being taken out, or have been.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removal {
    pub(crate) leaving: MemberSet,
    pub(crate) removed: MemberSet,
    /// The capacity slots of each cancelled removal. Unused entries are empty, and there is one while disks are leaving.
    pub(crate) cancelled: [MemberSet; CANCELLED_BYTES / size_of::<u32>()],
}

impl Removal {
    pub(crate) const BYTES: usize = 8;

    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        bytes.put_u32(self.leaving.0);
        bytes.put_u32(self.removed.0);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, CutShort> {
        Ok(Self { leaving: MemberSet(reader.u32()?), removed: MemberSet(reader.u32()?), ..Self::default() })
    }

    pub(crate) fn cancelled(self) -> impl Iterator<Item = MemberSet> {
        self.cancelled.into_iter().filter(|slots| *slots != MemberSet::EMPTY)
    }

    fn unused_entry(self) -> Option<usize> {
        self.cancelled.iter().position(|slots| *slots == MemberSet::EMPTY)
    }

    /// Whether a pool with this record can have it.
    pub(crate) fn fits(self, record: &PoolRecord) -> bool {
        let vacant = record.geometry.all_slots().difference(record.members()).difference(record.layout.fast);
        self == Self::default()
            || record.format >= SHRINK_FORMAT
                && self.removed.is_within(vacant)
                && self.leaving.is_within(record.all_slots())
                && self.cancelled().all(|slots| slots.is_within(record.slots(Tier::Capacity)))
                && (self.leaving == MemberSet::EMPTY || self.unused_entry().is_some())
                && record.staying(Tier::Capacity) != MemberSet::EMPTY
    }
}

impl PoolRecord {
    /// The slots of both tiers, including empty ones.
    #[inline]
    pub fn all_slots(&self) -> MemberSet {
        self.geometry.all_slots().difference(self.removal.removed)
    }

    /// The slots of a tier that are not leaving.
    #[inline]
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
        if self.members().union(leaving).difference(self.rebuilding()) != self.all_slots()
            || self.active_successor().is_some()
        {
            return Err(message!("array-shrink-degraded"));
        } else if self.removal.leaving != MemberSet::EMPTY
            || self.layout.is_unprotected
            || self.parity.is_converting(self.all_slots())
        {
            return Err(message!("array-shrink-busy"));
        } else if self.removal.unused_entry().is_none() {
            return Err(message!("array-shrink-cancelled-too-often"));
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
    pub fn all_slots(&self) -> MemberSet {
        self.membership().with_record(PoolRecord::all_slots)
    }

    /// [`PoolRecord::staying`].
    #[inline]
    pub fn staying(&self, tier: Tier) -> MemberSet {
        self.membership().with_record(|record| record.staying(tier))
    }

    /// The slots that no new segment may use.
    #[inline]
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
            |record: &mut PoolRecord| (record.removal.leaving, record.parity) = (slots, planned.parity);
        self.membership().commit_confirmed(change).await.map_err(|_| message!("array-shrink-interrupted"))
    }

    /// Makes the leaving disks ordinary members again. Must not overlap with [`Self::finish_removal`].
    ///
    /// # Errors
    /// If no disk is leaving, or the pool goes offline.
    pub async fn cancel_removal(&self) -> Result<(), Message> {
        if self.leaving() == MemberSet::EMPTY {
            return Err(message!("array-shrink-not-running"));
        }
        let change = |PoolRecord { removal, layout, .. }: &mut PoolRecord| {
            let slots = std::mem::take(&mut removal.leaving).difference(layout.fast);
            if !removal.cancelled.contains(&slots) {
                removal.cancelled[removal.unused_entry().expect("checked when the removal began")] = slots;
            }
        };
        self.membership().commit_confirmed(change).await.map_err(|_| message!("array-shrink-interrupted"))
    }

    /// The capacity slots of each cancelled removal. Segments that were opened during it lack them.
    pub fn cancelled_removals(&self) -> impl Iterator<Item = MemberSet> + use<> {
        self.membership().with_record(|record| record.removal).cancelled()
    }

    /// Records that no such segment is in use. Must not overlap with [`Self::cancel_removal`].
    pub async fn forget_cancelled_removals(&self) -> Result<(), ArrayError> {
        self.membership().commit_confirmed(|record| record.removal.cancelled.fill(MemberSet::EMPTY)).await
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
            record.removal = Removal {
                leaving: MemberSet::EMPTY,
                removed: record.removal.removed.union(slots),
                cancelled: record.removal.cancelled.map(|cancelled| cancelled.difference(slots)),
            };
            record.layout.fast = record.layout.fast.difference(slots);
            record.parity = record.parity.without(slots);
            record.successor.take_if(|successor| slots.contains(successor.progress.slot));
        };
        self.membership().commit_confirmed(change).await?;
        self.membership().successor.borrow_mut().take_if(|open| slots.contains(open.slot));
        for slot in slots.iter() {
            self.membership().left.notify();
            self.membership().let_go(slot);
        }
        Ok(())
    }
}
