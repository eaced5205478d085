//! The state of the LSM tree (memtables, runs and volumes), and how log records change it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

use super::super::{MapExtent, MapValue, References};
use super::damage::Damage;
use super::memtable::Memtable;
use super::reclaimable::Hints;
use super::record::{History, Key, LogRecord, Resolved, Row};
use super::run::Run;
use super::space::{AllocationCache, FULL_REGION_BYTES, REGION_BLOCKS, REGION_BYTES};
use super::storage::TableId;
use super::table::{Retired, Table};
use crate::KeyedSince;
use crate::volume_map::{Summed, VolumeMap};

/// The tunable settings of a tree.
#[derive(Clone, Debug)]
pub struct TreeOptions {
    /// The number of records at which a memtable is due to be flushed; about twelve times as many if they are in
    /// extents.
    pub memtable_statements: usize,
    /// Maximum rows in a data block.
    pub block_rows: usize,
    /// Approximate number of data blocks in a table.
    pub table_blocks: u32,
    /// Runs of one level that are merged together.
    pub tier_runs: usize,
    /// Levels above the bottom.
    pub tiers: u8,
    /// The number of runs on the last of these levels that triggers a merge into the bottom.
    pub last_tier_runs: usize,
    /// The upper levels are merged into the bottom when they reach its size divided by this.
    pub bottom_part: u64,
    /// Bytes of cached blocks and indexes. Blocks get the space that indexes leave.
    pub cache_bytes: usize,
    /// Maximum bytes of indexes in memory.
    pub index_bytes: usize,
    /// Maximum regions with partly known allocation, over all volumes.
    pub mixed_regions: usize,
}

impl Default for TreeOptions {
    fn default() -> Self {
        Self {
            memtable_statements: 1 << 18,
            block_rows: super::block::MAX_ROWS,
            table_blocks: 1 << 16,
            tier_runs: 8,
            tiers: 3,
            last_tier_runs: 16,
            bottom_part: 8,
            cache_bytes: 384 << 20,
            index_bytes: 384 << 20,
            mixed_regions: 1 << 16,
        }
    }
}

impl TreeOptions {
    /// Writes stall when the records in memory would fill this many memtables.
    pub const MAX_MEMTABLES: usize = 4;
    /// At this many memtables, a write stall is imminent.
    pub const PRESSING_MEMTABLES: usize = Self::MAX_MEMTABLES - 1;

    /// Options for a memory budget: a sixteenth for the allocation cache, up to a quarter for memtables, and the rest
    /// for indexes, cached blocks and liveness bitmaps. Memtables have a minimum size, which may exceed their share.
    pub fn within(bytes: u64) -> Self {
        let (bytes, defaults) = (usize::try_from(bytes).unwrap_or(usize::MAX), Self::default());
        let records = bytes / 4 / (Self::MAX_MEMTABLES * LOG_RECORD_BYTES);
        let defaults = Self {
            memtable_statements: records.clamp(MIN_MEMTABLE_RECORDS, defaults.memtable_statements),
            ..defaults
        };
        let mixed_regions = (bytes / 16 / REGION_BYTES).max(64);
        let cache_bytes = bytes - bytes / 16 - defaults.memtable_bytes().min(bytes / 4);
        Self { index_bytes: cache_bytes - cache_bytes / 32, cache_bytes, mixed_regions, ..defaults }
    }

    /// Adds levels until a merge into the bottom, which rewrites all of `blocks`, brings a fair share of them. Fewer levels than
    /// usual are a deliberate choice, and stay.
    #[must_use]
    pub fn with_levels_for(self, blocks: u64) -> Self {
        /// The bottom is at most this many times as large as the levels above can get.
        const MAX_BOTTOM_RATIO: u64 = 16;
        const MAX_TIERS: u8 = 8;
        let mut tree = self;
        let held = |tree: &Self| {
            (tree.memtable_statements * tree.last_tier_runs) as u64
                * (tree.tier_runs as u64).pow(u32::from(tree.tiers) - 1)
        };
        while (Self::default().tiers..MAX_TIERS).contains(&tree.tiers)
            && held(&tree) * MAX_BOTTOM_RATIO < blocks
        {
            tree.tiers += 1;
        }
        tree
    }

    /// The maximum memory of a tree with `blocks` blocks.
    pub fn max_bytes(&self, blocks: u64) -> u64 {
        let cached = self.cache_bytes.max(self.index_bytes) + self.mixed_regions * REGION_BYTES;
        (cached + self.memtable_bytes()) as u64 + blocks / REGION_BLOCKS * FULL_REGION_BYTES
    }

    fn memtable_bytes(&self) -> usize {
        Self::MAX_MEMTABLES * self.memtable_statements * LOG_RECORD_BYTES
    }
}

/// Scales `options` to a pool for `blocks` blocks of volumes, whose segments hold `segment_blocks` each.
///
/// A table fits in one segment, and a memtable maps a small part of the pool.
pub fn scaled(options: &TreeOptions, blocks: u64, segment_blocks: u64) -> TreeOptions {
    TreeOptions {
        table_blocks: table_blocks(options, segment_blocks),
        memtable_statements: options.memtable_statements.min((blocks as usize / 12).max(1024)),
        ..options.clone()
    }
    .with_levels_for(blocks)
}

/// The data blocks of a table that fits in a segment of `segment_blocks`.
pub fn table_blocks(options: &TreeOptions, segment_blocks: u64) -> u32 {
    // The footer is at most a twelfth.
    ((segment_blocks * 7 / 8) as u32).clamp(1, options.table_blocks)
}

/// A merge in progress. The output run precedes its inputs in the list of runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) inputs: Vec<u64>,
    pub(super) output: u64,
}

/// The tree's state of a volume.
#[derive(Default)]
pub(super) struct VolumeState {
    pub(super) history: History,
    /// The records that count as used space: in tables, and in memtables.
    pub(super) in_tables: u64,
    pub(super) in_memory: u64,
    /// How many of those in tables are known to be older versions.
    pub(super) older: u64,
    pub(super) space: AllocationCache,
    /// The number of changes since the tree was opened that may have hidden earlier entries.
    pub(super) changes: u64,
    /// The [savings](crate::savings) of the compressed records in tables that count.
    pub(super) savings: u64,
    /// Tables with lower numbers were written before a snapshot was last deleted.
    pub(super) snapshot_dropped_at: u64,
}

/// Sums over all volumes.
pub(super) struct Totals {
    pub(super) mapped_blocks: u64,
    pub(super) held_blocks: u64,
    pub(super) saved_bytes: u64,
    pub(super) savings: u64,
    mixed_regions: u64,
}

impl Summed<5> for VolumeState {
    fn amounts(&self) -> [u64; 5] {
        let saved_bytes = self.history.saved_bytes() + self.space.saved_bytes();
        [self.counted() - self.held(), self.held(), saved_bytes, self.savings, self.space.mixed() as u64]
    }
}

impl VolumeState {
    /// The blocks that only snapshots reference.
    pub(super) fn held(&self) -> u64 {
        self.older.min(self.counted())
    }

    pub(super) fn counted(&self) -> u64 {
        self.in_tables + self.in_memory
    }

    /// Records a new version. Returns whether it is late, that is, older than the newest.
    fn observe(&mut self, version: Version, snapshots: Option<&[Version]>) -> bool {
        // Only a debug assertion: there may be tens of thousands of snapshots to compare.
        debug_assert!(
            snapshots.is_none_or(|snapshots| self.history.snapshots == snapshots),
            "the snapshots changed without a call to set_snapshots"
        );
        let is_late = version < self.history.newest;
        self.history.newest = self.history.newest.max(version);
        is_late
    }
}

/// The state of the tree.
pub(super) struct State {
    pub(super) keyed_since: KeyedSince,
    pub(super) options: TreeOptions,
    pub(super) volumes: VolumeMap<VolumeState, 5>,
    /// Deleted volumes that may still have records.
    pub(super) dropped: BTreeSet<VolumeId>,
    pub(super) active: Memtable,
    /// Memtables waiting to be flushed, oldest first.
    pub(super) frozen: VecDeque<Arc<Memtable>>,
    /// The oldest first.
    pub(super) runs: Vec<Run>,
    pub(super) jobs: Vec<Job>,
    pub(super) next_table: u64,
    /// The last table that a merge has begun.
    pub(super) merged_table: Option<TableId>,
    pub(super) next_run: u64,
    /// The number of records that were older than their volume's newest version.
    pub(super) late_records: u64,
    /// A late record invalidated the last merge step. The next step purges no holes, so that it cannot be invalidated
    /// too.
    pub(super) was_overtaken: bool,
    /// Tables that the tree does not refer to any more.
    pub(super) retired: Retired,
    /// The size of the tables' records in a manifest.
    pub(super) table_bytes: u64,
    /// The data blocks of all tables.
    pub(super) data_blocks: u64,
    /// Whether tables keep a row for each block of a hole that has had a record of its own.
    pub(super) splits_holes: bool,
    /// The replayed records that wait for an import, and are older than the memtable.
    pub(super) spilled: Vec<std::rc::Rc<Table>>,
    /// The number of changes after which only a merge makes the volumes' counts exact.
    pub(super) inexact_changes: u64,
    /// Whether snapshots or volumes were deleted since the deletions were last taken.
    pub(super) has_dropped: bool,
    /// Blocks covered by multi-block holes since then.
    pub(super) unmapped: u64,
    /// Single-block holes since then.
    pub(super) unmapped_alone: u64,
    /// The number of the first table that was written since the tree was opened.
    pub(super) first_new_table: u64,
    pub(super) hints: Hints,
    pub(super) damage: Damage,
    pub(super) found: Resolved,
}

impl State {
    pub(super) fn new(options: TreeOptions) -> Self {
        Self {
            keyed_since: KeyedSince::default(),
            options,
            volumes: VolumeMap::default(),
            dropped: BTreeSet::new(),
            active: Memtable::default(),
            frozen: VecDeque::new(),
            runs: Vec::new(),
            jobs: Vec::new(),
            next_table: 1,
            merged_table: None,
            next_run: 1,
            late_records: 0,
            was_overtaken: false,
            retired: Retired::default(),
            table_bytes: 0,
            data_blocks: 0,
            splits_holes: false,
            spilled: Vec::new(),
            inexact_changes: 0,
            has_dropped: false,
            unmapped: 0,
            unmapped_alone: 0,
            first_new_table: 0,
            hints: Hints::default(),
            damage: Damage::default(),
            found: Resolved::default(),
        }
    }

    /// Memtables, the newest first.
    pub(super) fn memtables(&self) -> impl DoubleEndedIterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev().map(|memtable| &**memtable))
    }

    /// Their memory use, in units of full memtables.
    pub(super) fn memtables_worth(&self) -> usize {
        self.memtables().map(Memtable::weight).sum::<usize>() / self.options.memtable_statements
    }

    pub(super) fn set_snapshots(&mut self, volume: VolumeId, snapshots: &[Version]) {
        if self.dropped.contains(&volume) {
            return;
        }
        let known = self.volumes.get_or_default(volume);
        let has_gone = known.history.observe(snapshots);
        known.changes += u64::from(has_gone);
        self.has_dropped |= has_gone;
        if has_gone {
            self.inexact_changes += 1;
            known.snapshot_dropped_at = self.next_table;
        }
        known.space.set_floor(known.history.newest_snapshot());
    }

    /// Applies one record each to consecutive blocks.
    pub(super) fn apply(
        &mut self,
        (volume, first): Key,
        records: impl IntoIterator<Item = LogRecord>,
        snapshots: Option<&[Version]>,
        references: &mut impl References,
    ) {
        if self.dropped.contains(&volume) {
            return;
        }
        let limit = self.options.mixed_regions;
        let state = self.volumes.get_or_default(volume);
        state.history.keyed_since = self.keyed_since;
        let mixed = state.space.mixed();
        let marks_hold = state.space.holds_under(state.history.newest_snapshot());
        for (address, mut record) in (first..).zip(records) {
            let is_late = state.observe(record.version, snapshots);
            // Moves do not count: a move exposes nothing without the version that it moves, and the cleaner logs them
            // constantly.
            self.late_records += u64::from(is_late && !record.is_move);
            state.changes += u64::from(!record.is_move);
            state.space.is_partial |= is_late && !record.is_move || record.value.is_compressed();
            if record.value.is_compressed() {
                state.space.clear(address, address + 1, limit);
                record.counts = !record.is_move;
                state.in_memory += u64::from(record.counts);
            } else if record.is_mapped() && !record.is_move {
                let had_space = !is_late && state.space.mark(address, record.version, limit) && marks_hold;
                record.counts = !had_space;
                state.in_memory += u64::from(record.counts);
            } else if !record.is_move {
                state.space.clear(address, address + 1, limit);
                self.unmapped_alone += 1;
            } else if record.may_count() {
                // A loss ends the savings of a compressed block, which a table may still subtract.
                record.counts = !(state.history.snapshots.is_empty() && state.space.has(address, None));
                state.in_memory += u64::from(record.counts);
            }
            let is_plain = record.place().is_some_and(|place| !place.is_packed());
            self.inexact_changes += u64::from(!is_plain || record.counts && state.space.is_partial);
            record.place().into_iter().for_each(|place| references.gained(place));
            let row = Row { volume, start: address, end: address + 1, order: 0, record };
            self.active.insert(row, &state.history, &mut self.found);
            state.in_memory = state.in_memory.saturating_add_signed(self.found.counted);
            self.found.lost.iter().for_each(|place| references.lost(*place));
        }
        if state.space.mixed() > mixed {
            self.bound_space();
        }
    }

    /// Applies an extent: as a whole if all its blocks are accounted in the same way, otherwise block by block.
    pub(super) fn apply_extent(
        &mut self,
        (volume, first): Key,
        extent: MapExtent,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        if self.dropped.contains(&volume) {
            return;
        }
        let (blocks, state) = (first..first + extent.blocks(), self.volumes.get_or_default(volume));
        let with_space = state.space.count(&blocks, state.history.newest_snapshot());
        let is_alike = with_space == 0 || with_space == extent.blocks();
        if !is_alike || extent.version < state.history.newest || !self.active.takes_extent(volume, &blocks) {
            let records = extent.entries().map(LogRecord::of);
            return self.apply((volume, first), records, Some(snapshots), references);
        }
        state.observe(extent.version, Some(snapshots));
        state.changes += 1;
        state.space.mark_all(blocks, extent.version, self.options.mixed_regions);
        state.in_memory += extent.blocks() - with_space;
        self.inexact_changes += u64::from(with_space == 0 && state.space.is_partial);
        references.gained_rows(extent.place, extent.blocks() as u32);
        self.active.insert_extent((volume, first), extent, with_space == 0, false);
        self.bound_space();
    }

    /// Applies the moves of an extent: as a whole if the memtable has nothing else for its blocks.
    pub(super) fn move_extent(
        &mut self,
        (volume, first): Key,
        extent: MapExtent,
        references: &mut impl References,
    ) {
        if self.dropped.contains(&volume)
            || !self.active.takes_extent(volume, &(first..first + extent.blocks()))
        {
            let moves = extent.entries().map(|entry| LogRecord { is_move: true, ..LogRecord::of(entry) });
            return self.apply((volume, first), moves, None, references);
        }
        let state = self.volumes.get_or_default(volume);
        state.history.keyed_since = self.keyed_since;
        state.observe(extent.version, None);
        references.gained_rows(extent.place, extent.blocks() as u32);
        self.active.insert_extent((volume, first), extent, false, true);
    }

    pub(super) fn apply_hole(
        &mut self,
        volume: VolumeId,
        (start, end): (u64, u64),
        version: Version,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        let record = LogRecord { version, value: MapValue::Hole, is_move: false, counts: false };
        if self.dropped.contains(&volume) || start == end {
            return;
        }
        if end == start + 1 {
            self.apply((volume, start), [record], Some(snapshots), references);
            return;
        }
        let limit = self.options.mixed_regions;
        let state = self.volumes.get_or_default(volume);
        let is_late = state.observe(version, Some(snapshots));
        self.late_records += u64::from(is_late);
        state.space.is_partial |= is_late;
        self.inexact_changes += 1;
        if !mutant::is(Mutant::SpaceKnownUnderHole) {
            state.space.clear(start, end, limit);
        }
        state.changes += 1;
        self.unmapped = self.unmapped.saturating_add(end - start);
        self.active.insert_range(Row { volume, start, end, order: 0, record }, &state.history);
        self.bound_space();
    }

    /// Enforces the limit on partly known regions over all volumes, by evicting from the volume that has most. It allows
    /// some excess, because finding that volume visits all of them.
    fn bound_space(&mut self) {
        let (max, known) = (self.options.mixed_regions, self.totals().mixed_regions as usize);
        if known > max + max / 64
            && let Some((&largest, _)) = self.volumes.iter().max_by_key(|(_, volume)| volume.space.mixed())
        {
            self.volumes.get_or_default(largest).space.forget(known - max);
        }
    }

    pub(super) fn totals(&self) -> Totals {
        let [mapped_blocks, held_blocks, saved_bytes, savings, mixed_regions] = self.volumes.totals();
        Totals { mapped_blocks, held_blocks, saved_bytes, savings, mixed_regions }
    }

    pub(super) fn drop_volume(&mut self, volume: VolumeId) {
        self.has_dropped |= self.volumes.remove(&volume).is_some();
        self.inexact_changes += 1;
        self.dropped.insert(volume);
        self.damage.trust(volume);
    }

    /// Freezes the active memtable and starts an empty one.
    pub(super) fn freeze(&mut self) {
        if self.active.len() > 0 {
            let full = std::mem::take(&mut self.active);
            self.frozen.push_back(Arc::new(full));
        }
    }

    /// The merge that writes the oldest run, if there is one.
    pub(super) fn oldest_job(&self) -> Option<&Job> {
        let oldest = self.runs.first()?.number;
        self.jobs.iter().find(|job| job.output == oldest)
    }

    /// The rows of the oldest run and of the runs being merged into it.
    pub(super) fn oldest_rows(&self) -> u64 {
        let inputs = self.oldest_job().into_iter().flat_map(|job| &job.inputs);
        let inputs = inputs.filter_map(|number| self.run(*number));
        self.runs.first().into_iter().chain(inputs).map(Run::rows).sum()
    }

    pub(super) fn run(&self, number: u64) -> Option<&Run> {
        self.runs.iter().find(|run| run.number == number)
    }

    pub(super) fn run_mut(&mut self, number: u64) -> Option<&mut Run> {
        self.runs.iter_mut().find(|run| run.number == number)
    }

    /// All tables, those of the oldest run first.
    pub(super) fn tables(&self) -> impl Iterator<Item = &std::rc::Rc<Table>> {
        self.runs.iter().flat_map(Run::tables)
    }

    /// Accounts for a table that was added to or removed from the tree: its older versions, and its size in the
    /// manifest.
    pub(super) fn count_older(&mut self, table: &Table, is_there: bool) {
        let count =
            |sum: &mut u64, part: u64| *sum = if is_there { *sum + part } else { sum.saturating_sub(part) };
        count(&mut self.table_bytes, table.meta.saved_bytes());
        count(&mut self.data_blocks, table.meta.data_blocks.into());
        for summary in &table.meta.volumes {
            if let Some(state) = self.volumes.get_mut(&summary.volume) {
                count(&mut state.older, summary.older);
            }
        }
    }
}

/// Approximate memory of a record in a memtable.
const LOG_RECORD_BYTES: usize = 100;
/// Each flush takes a checkpoint and at least one segment, which a smaller memtable would not justify.
const MIN_MEMTABLE_RECORDS: usize = 1 << 14;
/// The level of the oldest run.
pub(super) const BOTTOM: u8 = u8::MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Uncounted;
    use gemel_array::{Location, SegmentIndex, Slot};
    use gemel_base::checksum::Crc32;

    /// The extents have the size that results from 1 MiB batches on four disks.
    #[test]
    fn a_copy_of_ten_gigabytes_fits_one_memtable() {
        let (mut state, volume, blocks) = (State::new(TreeOptions::default()), VolumeId(1), 10 << 18);
        for first in (0..blocks).step_by(80) {
            let extent = MapExtent {
                version: Version { epoch: 1, sequence: 1 + first / 4096 },
                place: Location::of_row(SegmentIndex(first as u32 / 80), Slot(0), 1),
                checksums: vec![Crc32(0); 80],
            };
            state.apply_extent((volume, first), extent, &[], &mut Uncounted);
        }
        assert_eq!((state.active.len() as u64, state.volumes[&volume].counted()), (blocks, blocks));
        assert!(state.active.weight() < state.options.memtable_statements, "{}", state.active.weight());
    }

    #[test]
    fn the_allocation_cache_is_bounded_across_volumes() {
        let mut state = State::new(TreeOptions { mixed_regions: 128, ..TreeOptions::default() });
        let place = Location::of_row(SegmentIndex(1), Slot(0), 1);
        for region in 0..100 {
            for volume in 1..=40 {
                let version = Version { epoch: 1, sequence: region + 1 };
                let value = MapValue::Data { place, checksum: Crc32(0) };
                let record = LogRecord { version, value, is_move: false, counts: false };
                let key = (VolumeId(volume), region * REGION_BLOCKS);
                state.apply(key, [record], Some(&[]), &mut Uncounted);
            }
        }
        let known: usize = state.volumes.values().map(|volume| volume.space.mixed()).sum();
        assert!((1..=131).contains(&known), "{known}");
    }
}
