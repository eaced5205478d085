//! The pool's capacity, the free segments that each kind of writer must leave, and the disks that new segments get.
//!
//! All of this concerns the capacity tier. It can hold all data by itself, so a fast tier adds no capacity, and writes
//! never depend on it.

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Geometry, MemberSet, SegmentIndex, Slot, Tier};
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};

use super::batch::HEADS;
use super::checkpoint::SHARER_BYTES;
use super::log::{CLEANING, FOREGROUND};
use super::map::lsm::TreeOptions;
use super::map::{Map, TreeMap};
use super::shared::Shared;
use super::tables::TABLE_LOCATION_BYTES;

impl Shared {
    /// The segments that each head must leave free. Both leave enough for one checkpoint. The foreground also leaves
    /// the cleaner's reserve, and enough for checkpoints across fewer disks, because any disk may fail at any time.
    pub(super) fn keep_free(&self) -> [usize; HEADS] {
        let (bytes, members) = (self.checkpoint_bytes(), self.members_for_writing());
        let checkpoint = self.segments_for(bytes, members);
        let fewer = self.fewer_members().unwrap_or(members);
        // The unused part of the SSTable budget stays reserved.
        let tables = self.table_segments().saturating_sub(self.contents.borrow().segments.table_count());
        let mut keep = [0; HEADS];
        keep[FOREGROUND] = self.segments_to_grow(bytes, members, fewer) + tables + CLEANER_SEGMENTS;
        // The cleaner must make progress even if that budget is not available, as in a pool that was full when its map
        // was converted to a tree.
        keep[CLEANING] = checkpoint + tables.min(MIN_TABLE_RESERVE);
        keep
    }

    /// The segments budgeted for SSTables, whether used or not.
    pub(super) fn table_segments(&self) -> usize {
        match self.has_tree.get() {
            false => 0,
            true => (TREE_SEGMENTS + self.array.segment_count(Tier::Capacity) / TREE_SHARE) as usize,
        }
    }

    /// Whether there is space for the SSTable that a compaction step writes. It may exceed the budget if nothing else
    /// would bring the SSTables back within it.
    pub(super) fn has_room_to_merge(&self) -> bool {
        let segments = &self.contents.borrow().segments;
        let (free, taken) = (segments.free_count(), segments.table_count() + SEGMENTS_PER_STEP);
        let may_exceed = || {
            self.needs_compaction()
                && free >= SEGMENTS_PER_STEP + self.checkpoint_segments()
                && !mutant::is(Mutant::CompactionStopsAtBudget)
        };
        free >= SEGMENTS_PER_STEP && (taken <= self.table_segments() || may_exceed())
    }

    /// Whether a checkpoint must wait, because its SSTable would take the last space in which compaction can work. The
    /// cleaner's moves keep causing checkpoints while hosts are stalled.
    pub(super) fn checkpoint_waits_for_compaction(&self) -> bool {
        self.needs_compaction()
            && self.contents.borrow().segments.table_count() + MIN_TABLE_RESERVE > self.table_segments()
            && self.has_room_to_merge()
            && !mutant::is(Mutant::CheckpointsStarveCompaction)
    }

    /// Whether writes are stalled for compaction, and it has replaced no SSTable that a checkpoint could free.
    fn needs_compaction(&self) -> bool {
        let contents = self.contents.borrow();
        let tree = contents.tree().map(TreeMap::tree);
        tree.is_some_and(|tree| tree.merges_behind() >= MAX_BEHIND && tree.retired_tables() == 0)
    }

    /// Whether a hole of this version can be purged: replay from the newest durable checkpoint reaches no older version
    /// of these blocks, and every replica has the hole.
    pub(super) fn may_forget(&self, volume: VolumeId, hole: Version) -> bool {
        let contents = self.contents.borrow();
        let state = contents.volumes.get(&volume);
        state.is_some_and(|state| state.is_passed(hole)) && self.may_forget_hole(volume, hole)
    }

    /// Whether an SSTable is being written to a segment.
    pub(super) fn is_table_begun(&self, segment: SegmentIndex) -> bool {
        self.contents.borrow().tree().is_some_and(|map| map.tables().is_being_written(segment))
    }

    /// Whether writes must stall until flushes and compaction have caught up.
    pub(super) fn is_map_behind(&self) -> bool {
        if !self.has_tree.get() {
            return false;
        }
        let contents = self.contents.borrow();
        contents.tree().is_some_and(|map| {
            map.tree().memtables() >= TreeOptions::MAX_MEMTABLES || map.tree().merges_behind() >= MAX_BEHIND
        })
    }

    /// The segments that a checkpoint of the current map takes.
    pub(super) fn checkpoint_segments(&self) -> usize {
        self.segments_for(self.checkpoint_bytes(), self.members_for_writing())
    }

    fn checkpoint_bytes(&self) -> u64 {
        let contents = self.contents.borrow();
        let geometry = self.array.geometry();
        let map = contents.map.saved_bytes();
        let table = u64::from(geometry.segment_count) * super::checkpoint::SEGMENT_BYTES as u64;
        let [volumes] = contents.volumes.totals();
        let bytes = map + table + volumes + (1 << 16);
        let tables = Tier::ALL.map(|tier| contents.segments.tables_of(tier)).iter().sum::<usize>()
            * TABLE_LOCATION_BYTES;
        bytes + (tables + contents.segments.sharers().len() * SHARER_BYTES) as u64
    }

    /// The segments that a checkpoint of `bytes` takes across `members`.
    fn segments_for(&self, bytes: u64, members: MemberSet) -> usize {
        // A stripe's header and rounding cost a few percent.
        let usable = self.array.geometry().data_blocks(members) * BLOCK_SIZE as u64 * 9 / 10;
        bytes.div_ceil(usable) as usize + 1
    }

    /// The disks for newly opened segments. Normally these are the working disks, so that new data is redundant
    /// immediately. The pool keeps its full width, without redundancy, in three cases:
    /// - Its contents would not fit on a narrower array.
    /// - One of two disks is left. A single-disk segment would never be redundant, whereas a missing column is rebuilt.
    /// - There is no space yet for a checkpoint across fewer disks. No segment could ever be freed again.
    pub(super) fn members_for_writing(&self) -> MemberSet {
        let (live, all) = (self.live(Tier::Capacity), self.array.slots(Tier::Capacity));
        if all.difference(live).width() != 1 {
            self.is_narrow.set(false);
            return live;
        }
        let is_narrow = self.fewer_members().is_some() && (self.is_narrow.get() || self.may_narrow(live));
        if !self.is_narrow.replace(is_narrow) && is_narrow {
            self.array.changed().notify(); // the data that recovery needs can now be written redundantly
        }
        if is_narrow { live } else { all }
    }

    /// The working disks of a tier.
    pub(super) fn live(&self, tier: Tier) -> MemberSet {
        self.array.live().intersection(self.array.slots(tier))
    }

    /// The disks that remain after a failure, or that would remain if one failed now. `None` if the contents would not
    /// fit on them with redundancy.
    fn fewer_members(&self) -> Option<MemberSet> {
        let (live, all) = (self.live(Tier::Capacity), self.array.slots(Tier::Capacity));
        let fewer = if live == all { all.without(Slot(0)) } else { live };
        let has_parity = fewer.width() > 1 || mutant::is(Mutant::WrittenOverOneDisk);
        (has_parity && self.needed_blocks() <= self.usable_blocks_over(fewer)).then_some(fewer)
    }

    /// The free segments needed when checkpoints grow or move to fewer disks. The first such checkpoint takes more than
    /// the previous one frees, and the next needs as much again.
    fn segments_to_grow(&self, bytes: u64, members: MemberSet, fewer: MemberSet) -> usize {
        let given_back = self.segments_for(bytes, members).min(self.last_checkpoint.get());
        2 * self.segments_for(bytes, fewer) - given_back
    }

    /// Whether there is space for checkpoints across the remaining disks, and for the cleaner's current moves, which
    /// were chosen to fill a full-width segment.
    fn may_narrow(&self, live: MemberSet) -> bool {
        let free = self.contents.borrow().segments.free_count();
        let all = self.array.slots(Tier::Capacity);
        free >= self.segments_to_grow(self.checkpoint_bytes(), all, live) + CLEANER_SEGMENTS / 2
    }

    fn needed_blocks(&self) -> u64 {
        // The caller may hold only a shared borrow of the contents.
        self.contents.borrow().used_blocks() + self.reserved_blocks.get()
    }

    /// The blocks that volumes may use: the capacity of the segments, less the space needed for cleaning, checkpoints
    /// and open segments.
    pub(super) fn usable_blocks(&self) -> u64 {
        self.usable_blocks_over(self.array.slots(Tier::Capacity))
    }

    fn usable_blocks_over(&self, members: MemberSet) -> u64 {
        let segments = self.array.segment_count(Tier::Capacity);
        usable_blocks(&self.array.geometry(), members, segments, self.has_tree.get())
    }
}

/// The blocks that volumes may use in `segments` segments across `members`.
///
/// After an expansion this holds at once, although older segments are narrower. Cleaning any segment frees a wide one,
/// so the argument at [`USABLE_PERCENT`] does not depend on the width of the sealed segments.
pub(super) fn usable_blocks(geometry: &Geometry, members: MemberSet, segments: u32, has_tree: bool) -> u64 {
    let (reserved, percent) = match has_tree {
        false => (RESERVED_SEGMENTS, USABLE_PERCENT),
        true => (RESERVED_SEGMENTS + TREE_SEGMENTS, USABLE_PERCENT_WITH_TREE),
    };
    u64::from(segments.saturating_sub(reserved)) * geometry.data_blocks(members) * percent / 100
}

/// Free segments that only the cleaner may take.
pub(super) const CLEANER_SEGMENTS: usize = 4;
/// Segments excluded from the usable capacity: the heads, the cleaner's reserve, and the smallest checkpoint.
const RESERVED_SEGMENTS: u32 = 14;
/// The share of the other segments that volumes may use. The rest is overprovisioning, which keeps cleaning cheap and
/// holds batch headers and checkpoints.
///
/// Cleaning always gains something while writes wait for space. Let S be the number of segments, and C those of a
/// checkpoint. Writes wait when only C + [`CLEANER_SEGMENTS`] are free. The heads have 4, and C hold the last
/// checkpoint (if it is smaller, the difference is left free), so S - 2C - 8 are sealed. The cleaner moves a segment's
/// live blocks unless they fill more than 93 % of one (`choose_victims`). If all sealed segments were fuller, they
/// would hold more than 0.93 (S - 2C - 8), but volumes hold at most 0.84 (S - 14). That is a contradiction when 0.09
/// S > 1.86 C - 4.3. A checkpoint takes about one segment in a hundred, and at most 3 of 24.
///
/// Copies in flight pin at most S / 16 segments (`super::sharing`), which fits the margin when C is S / 100. If volumes
/// hold so little that one disk fewer would suffice, writes wait earlier. They wait by twice the extra size of a
/// checkpoint across fewer disks, at most 2 C, which is less than the space that volumes leave unused in that case.
pub(super) const USABLE_PERCENT: u64 = 84;
/// The share with an LSM tree. The tree counts overwritten blocks as live until compaction reaches them, up to a
/// sixteenth of the volumes' data, and its SSTables need space too.
const USABLE_PERCENT_WITH_TREE: u64 = 78;
/// Segments for partly filled SSTables: those of the newest runs, and those waiting for a checkpoint to free them.
const TREE_SEGMENTS: u32 = 48;
/// One in this many segments is budgeted for full SSTables: a 15-byte row per block, and twice that while the oldest
/// run is merged.
const TREE_SHARE: u32 = 64;
/// The minimum that the cleaner leaves for SSTables: the segments for one checkpoint's flush and one compaction step.
const MIN_TABLE_RESERVE: usize = 8;
/// Maximum segments that one compaction step takes.
const SEGMENTS_PER_STEP: usize = 2;
/// Writes stall when the number of level 0 runs reaches this multiple of the number that is merged together.
const MAX_BEHIND: usize = 2;
