//! The pool's state as every superblock records it: its members, and those that are excluded or being rebuilt.

use super::geometry::{Geometry, MemberSet, Slot};
use super::layout::{Layout, Tier};
use super::owner::Owner;
use super::redundancy::Parity;
use super::superblock::{LogKey, Superblock, Uuid};
use crate::mutant::{self, Mutant};

/// The pool's state at one generation, which is the same on all its disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolRecord {
    /// Identity of the pool.
    pub pool: Uuid,
    /// The secret in the pool's batch headers.
    pub log_key: LogKey,
    /// The format version that a release must support to read this pool.
    pub format: u32,
    /// Increases with every change. The highest generation wins.
    pub generation: u64,
    /// Sizes.
    pub geometry: Geometry,
    /// What expansions have added.
    pub layout: Layout,
    /// Per slot: the identity of the disk and whether it is a member.
    pub disks: Vec<DiskRecord>,
    /// Which segments have double parity.
    pub parity: Parity,
    /// The disks that are being taken out, or have been.
    pub removal: crate::removal::Removal,
    /// The members that are being rebuilt. The second is present only beside the first.
    pub rebuilds: [Option<RebuildRecord>; 2],
    /// The store's root, opaque to the array.
    pub root: Vec<u8>,
    /// A generation that was durable on every member before this one was written. A member with an older one is stale.
    /// Zero if the writer did not record it.
    pub confirmed_generation: u64,
    /// The last two exclusions, the latest first. Each counts while its slot is empty.
    pub exclusions: [Option<Exclusion>; 2],
    /// The node that uses the pool. None until a node has opened it.
    pub owner: Option<Owner>,
    /// Whether that node belongs to a pair. Its copy of a volume may then be outdated.
    pub is_paired: bool,
    /// The disk that is to replace a working member.
    pub successor: Option<Successor>,
}

/// A disk that takes a member's slot once it has all of its data. It is no member until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    /// Identity of the disk.
    pub uuid: Uuid,
    /// The slot, and the segments that the disk has.
    pub progress: RebuildRecord,
    /// Why the replacement has ended, if the disk has missed a write.
    pub failure: Option<Cause>,
}

/// A disk that was excluded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    pub slot: Slot,
    /// The kind of failure.
    pub cause: Cause,
    /// A generation that was durable on the disk when it was excluded.
    pub generation: u64,
    /// A message for the administrator. At most [`MAX_REASON_BYTES`] are stored.
    pub reason: String,
}

/// Why a disk was excluded. This determines how much must be rebuilt if it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its contents are unreliable, so it needs a full rebuild.
    Failed = 1,
    /// It timed out. When an administrator adds it again, it needs only the writes that it missed.
    Stalled = 2,
    /// It was disconnected. It rejoins automatically, and needs only the writes that it missed.
    Absent = 3,
}

/// Bytes of an [`Exclusion::reason`] that are stored.
pub const MAX_REASON_BYTES: usize = 255;

/// A replacement disk and the progress of its rebuild. It counts as missing until that is complete.
///
/// A segment's column on it is *proven* if the segment was opened after the disk joined (its generation is at least
/// `before_generation`), or has been rebuilt (its number is less than `cursor`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebuildRecord {
    pub slot: Slot,
    /// Segments of an older generation may lack their column on this disk. Until the generation is known, that applies
    /// to all segments.
    pub before_generation: u64,
    /// Segments with a lower number have been rebuilt.
    pub cursor: u32,
    /// The disk was a member before and has every log segment whose last batch is at most this one. Zero for a new disk.
    pub has_through_batch: u64,
}

/// One slot of a [`PoolRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskRecord {
    /// Identity of the disk.
    pub uuid: Uuid,
    /// False once a generation has excluded the disk: it lacks data and must not be read.
    pub member: bool,
}

impl PoolRecord {
    /// The slots whose disks are members.
    pub fn members(&self) -> MemberSet {
        let disks = self.disks[..self.geometry.disk_count].iter().rev();
        MemberSet(disks.fold(0, |bits, disk| bits << 1 | u32::from(disk.member)))
    }

    /// Whether the capacity disks among `slots` have enough parity to run the pool without the others.
    pub fn could_run_on(&self, slots: MemberSet) -> bool {
        let all = self.slots(Tier::Capacity);
        all.difference(slots).width() <= self.parity.columns(all) && !mutant::is(Mutant::EitherHalfOpens)
    }

    /// The members that are being rebuilt, in the order in which they joined.
    pub fn rebuilds(&self) -> impl Iterator<Item = RebuildRecord> + use<> {
        self.rebuilds.into_iter().flatten()
    }

    /// Their slots.
    pub fn rebuilding(&self) -> MemberSet {
        self.rebuilds().fold(MemberSet::EMPTY, |set, rebuild| set.with(rebuild.slot))
    }

    /// Whether a member's superblock is older than the generation that this record confirms for it.
    pub fn outdates(&self, found: &Superblock) -> bool {
        // A disk that has just joined gets its first generation after the others.
        let is_joining = self
            .rebuilds()
            .any(|rebuild| rebuild.slot == found.slot && rebuild.before_generation == u64::MAX);
        let confirmed = match self.confirmed_generation {
            // The writer did not record it. Each crash during a commit can leave a member one generation further behind.
            0 if self.members() == self.all_slots() => self.generation.saturating_sub(2),
            confirmed => confirmed,
        };
        found.record.generation < confirmed && !is_joining && !mutant::is(Mutant::OlderCopyUsed)
    }

    /// The successor, unless it has failed.
    pub(crate) fn active_successor(&self) -> Option<Successor> {
        self.successor.filter(|successor| successor.failure.is_none())
    }

    /// The slots that have neither a member nor a successor.
    pub(crate) fn vacant_slots(&self) -> MemberSet {
        let empty = self.all_slots().difference(self.members());
        self.active_successor().map_or(empty, |successor| empty.without(successor.progress.slot))
    }

    /// Whether the rebuild of `slot` can begin. A second one can join the first only in a tier with double parity.
    pub(crate) fn may_rebuild(&self, slot: Slot) -> bool {
        let tier = self.slots(self.layout.tier_of_slot(slot));
        let may_join = |first: RebuildRecord| tier.contains(first.slot) && self.parity.is_double(tier);
        self.rebuilds[1].is_none() && self.rebuilds[0].is_none_or(may_join)
    }

    /// Begins, updates or ends the rebuild of `slot`. It begins only if [`Self::may_rebuild`].
    pub(crate) fn set_rebuild(&mut self, slot: Slot, new: Option<RebuildRecord>) {
        let is_new = !self.rebuilding().contains(slot);
        let updated = self.rebuilds().filter_map(|old| if old.slot == slot { new } else { Some(old) });
        let mut all = updated.chain(new.filter(|_| is_new));
        self.rebuilds = [all.next(), all.next()];
        assert!(all.next().is_none(), "at most two disks are rebuilt at a time");
    }

    /// Why the disks of the last two empty slots were excluded, the latest first.
    pub(crate) fn exclusions(&self) -> impl Iterator<Item = &Exclusion> {
        let is_empty =
            |exclusion: &&Exclusion| self.disks.get(exclusion.slot.index()).is_some_and(|disk| !disk.member);
        self.exclusions.iter().flatten().filter(is_empty)
    }

    /// Excludes a member, and ends its rebuild.
    pub(crate) fn exclude(&mut self, exclusion: Exclusion) {
        self.disks[exclusion.slot.index()].member = false;
        self.set_rebuild(exclusion.slot, None);
        self.successor
            .take_if(|successor| successor.progress.slot == exclusion.slot && successor.failure.is_some());
        self.exclusions[1] = self.exclusions[0].replace(exclusion);
    }

    /// Forgets why the disk of a slot was excluded.
    pub(crate) fn forget_exclusion(&mut self, slot: Slot) {
        let others = |index| self.exclusions().filter(|exclusion| exclusion.slot != slot).nth(index).cloned();
        self.exclusions = [0, 1].map(others);
    }
}
