//! The superblock with the fields that follow those of [`PoolRecord`], whose type is part of the frozen library: the
//! parity, and the second rebuild and exclusion that double parity allows.

use std::ops::{Deref, DerefMut};

use gemel_base::codec::{CutShort, Reader};

use super::geometry::{MemberSet, Slot};
use super::layout::Tier;
use super::redundancy::Parity;
use super::superblock::{
    Exclusion, LARGE_FORMAT, PoolRecord, RebuildRecord, Superblock, put_exclusion, put_rebuild,
    read_exclusion, read_rebuild,
};
use crate::mutant::{self, Mutant, own};

/// The pool's whole state at one generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtendedRecord {
    base: PoolRecord,
    /// Which segments have double parity.
    pub parity: Parity,
    /// Present only beside the first.
    second_rebuild: Option<RebuildRecord>,
    /// The disk that was excluded before the last, while its slot is empty.
    earlier_exclusion: Option<Exclusion>,
}

/// A valid superblock with all its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtendedSuperblock {
    /// The slot of this disk.
    pub slot: Slot,
    /// The pool's state.
    pub record: ExtendedRecord,
}

impl ExtendedRecord {
    /// As [`PoolRecord::shortfall`], with the pool's parity.
    #[must_use]
    pub fn shortfall(&self, whole: MemberSet) -> Option<(usize, usize)> {
        self.parity.shortfall(self, whole)
    }

    /// Whether the capacity disks among `slots` have enough parity to run the pool without the others.
    #[must_use]
    pub fn could_run_on(&self, slots: MemberSet) -> bool {
        let all = self.slots(Tier::Capacity);
        all.difference(slots).width() <= self.parity.columns(all) && !own::is(own::Mutant::EitherHalfOpens)
    }

    /// The members that are being rebuilt, in the order in which they joined.
    pub fn rebuilds(&self) -> impl Iterator<Item = RebuildRecord> + use<> {
        self.rebuild.into_iter().chain(self.second_rebuild)
    }

    /// Their slots.
    #[must_use]
    pub fn rebuilding(&self) -> MemberSet {
        self.rebuilds().fold(MemberSet::EMPTY, |set, rebuild| set.with(rebuild.slot))
    }

    /// Whether a member's superblock is older than the generation that this record confirms for it.
    #[must_use]
    pub fn outdates(&self, found: &ExtendedSuperblock) -> bool {
        // A disk that has just joined gets its first generation after the others.
        let is_joining = self
            .rebuilds()
            .any(|rebuild| rebuild.slot == found.slot && rebuild.before_generation == u64::MAX);
        let confirmed = match self.confirmed_generation {
            // The writer did not record it. Each crash during a commit can leave a member one generation further behind.
            0 if self.members() == self.geometry.all_slots() => self.generation.saturating_sub(2),
            confirmed => confirmed,
        };
        found.record.generation < confirmed && !is_joining && !mutant::is(Mutant::OlderCopyUsed)
    }

    /// Whether the rebuild of `slot` can begin. A second one can join the first only in a tier with double parity.
    pub(crate) fn may_rebuild(&self, slot: Slot) -> bool {
        let tier = self.slots(self.layout.tier_of_slot(slot));
        let may_join = |first: RebuildRecord| tier.contains(first.slot) && self.parity.is_double(tier);
        self.second_rebuild.is_none() && self.rebuild.is_none_or(may_join)
    }

    /// Begins, updates or ends the rebuild of `slot`. It begins only if [`Self::may_rebuild`].
    pub(crate) fn set_rebuild(&mut self, slot: Slot, new: Option<RebuildRecord>) {
        let is_new = !self.rebuilding().contains(slot);
        let updated = self.rebuilds().filter_map(|old| if old.slot == slot { new } else { Some(old) });
        let mut all = updated.chain(new.filter(|_| is_new));
        (self.base.rebuild, self.second_rebuild) = (all.next(), all.next());
        assert!(all.next().is_none(), "at most two disks are rebuilt at a time");
    }

    /// Why the disks of the last two empty slots were excluded, the latest first.
    pub(crate) fn exclusions(&self) -> impl Iterator<Item = &Exclusion> {
        let is_empty =
            |exclusion: &&Exclusion| self.disks.get(exclusion.slot.index()).is_some_and(|disk| !disk.member);
        self.exclusion.iter().chain(&self.earlier_exclusion).filter(is_empty)
    }

    /// Excludes a member, and ends its rebuild.
    pub(crate) fn exclude(&mut self, exclusion: Exclusion) {
        self.base.disks[exclusion.slot.index()].member = false;
        self.set_rebuild(exclusion.slot, None);
        self.earlier_exclusion = self.base.exclusion.replace(exclusion);
    }

    /// Forgets why the disk of a slot was excluded.
    pub(crate) fn forget_exclusion(&mut self, slot: Slot) {
        let mut others = self
            .exclusions()
            .filter(|exclusion| exclusion.slot != slot)
            .cloned()
            .collect::<Vec<_>>()
            .into_iter();
        (self.base.exclusion, self.earlier_exclusion) = (others.next(), others.next());
    }

    pub(crate) fn encode_extension(&self, bytes: &mut Vec<u8>) {
        put_exclusion(bytes, self.earlier_exclusion.as_ref());
        put_rebuild(bytes, self.second_rebuild.filter(|_| !own::is(own::Mutant::SecondRebuildForgotten)));
        self.parity.encode(bytes);
    }

    /// Reads what [`Self::encode_extension`] wrote; `None` if it does not fit `base`.
    pub(crate) fn decode_extension(
        reader: &mut Reader<'_>,
        base: PoolRecord,
    ) -> Result<Option<Self>, CutShort> {
        let (earlier_exclusion, second_rebuild) = (read_exclusion(reader)?, read_rebuild(reader)?);
        let Some(parity) = Parity::decode(reader, &base)? else { return Ok(None) };
        let has_format = base.format >= LARGE_FORMAT || parity == Parity::default();
        let record = Self { base, parity, second_rebuild: None, earlier_exclusion };
        let is_sound = |second: RebuildRecord| {
            record.disks.get(second.slot.index()).is_some_and(|disk| disk.member)
                && record.rebuild.is_some_and(|first| first.slot != second.slot)
                && record.may_rebuild(second.slot)
        };
        Ok((has_format && second_rebuild.is_none_or(is_sound)).then_some(Self { second_rebuild, ..record }))
    }
}

impl From<PoolRecord> for ExtendedRecord {
    fn from(base: PoolRecord) -> Self {
        Self { base, parity: Parity::default(), second_rebuild: None, earlier_exclusion: None }
    }
}

impl From<ExtendedRecord> for PoolRecord {
    fn from(record: ExtendedRecord) -> Self {
        record.base
    }
}

impl Deref for ExtendedRecord {
    type Target = PoolRecord;

    fn deref(&self) -> &PoolRecord {
        &self.base
    }
}

impl DerefMut for ExtendedRecord {
    fn deref_mut(&mut self) -> &mut PoolRecord {
        &mut self.base
    }
}

impl ExtendedSuperblock {
    /// The minimum size of the disk in this slot.
    #[must_use]
    pub fn needed_bytes(&self) -> u64 {
        self.record.needed_bytes(self.record.layout.tier_of_slot(self.slot))
    }
}

impl From<Superblock> for ExtendedSuperblock {
    fn from(Superblock { slot, record }: Superblock) -> Self {
        Self { slot, record: record.into() }
    }
}

impl From<ExtendedSuperblock> for Superblock {
    fn from(ExtendedSuperblock { slot, record }: ExtendedSuperblock) -> Self {
        Self { slot, record: record.base }
    }
}

/// Maximum size of the encoded extension.
pub(crate) const EXTENSION_BYTES: usize = (10 + 256) + 22 + 8;
