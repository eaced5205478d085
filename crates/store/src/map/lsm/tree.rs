//! The tree's state: memtables, runs, volumes; and how statements of the log change it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use super::super::{MapExtent, MapValue, References};
use super::memtable::Memtable;
use super::space::{FULL_REGION_BYTES, KnownSpace, REGION_BLOCKS, REGION_BYTES};
use super::statement::{History, Key, Resolved, Row, Statement};
use super::table::{Retired, Table};
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

/// Knobs of a tree.
#[derive(Clone, Debug)]
pub struct TreeOptions {
    /// Statements after which the memtable is to be written to a table; some twelve times as many where they are in extents.
    pub memtable_statements: usize,
    /// Most rows of a data block.
    pub block_rows: usize,
    /// Data blocks of a table of a run, about.
    pub table_blocks: u32,
    /// Runs of one level that are merged together.
    pub tier_runs: usize,
    /// Levels above the bottom.
    pub tiers: u8,
    /// Runs of the last of them that are merged into the bottom.
    pub last_tier_runs: usize,
    /// What is above the bottom is merged into it when it is this part of it.
    pub bottom_part: u64,
    /// Bytes of blocks and indexes in memory: blocks have what indexes leave.
    pub cache_bytes: usize,
    /// Most bytes of indexes in memory.
    pub index_bytes: usize,
    /// Regions of which it is known in part which blocks have space, of all volumes together.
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
    /// Memtables' worths of statements at which writes have to wait.
    pub const MOST_MEMTABLES: usize = 4;
    /// From so many on they are about to.
    pub const PRESSING_MEMTABLES: usize = Self::MOST_MEMTABLES - 1;

    /// So much memory: a sixteenth for what is known of space, what memtables need, and the rest for indexes and cached
    /// blocks. Where memtables need more than a quarter, that comes on top.
    #[must_use]
    pub fn within(bytes: u64) -> Self {
        let (bytes, defaults) = (usize::try_from(bytes).unwrap_or(usize::MAX), Self::default());
        let mixed_regions = (bytes / 16 / REGION_BYTES).max(64);
        let cache_bytes = bytes - bytes / 16 - defaults.memtable_bytes().min(bytes / 4);
        Self { index_bytes: cache_bytes - cache_bytes / 32, cache_bytes, mixed_regions, ..defaults }
    }

    /// Bytes that a tree of so many blocks takes at most.
    #[must_use]
    pub fn most_bytes(&self, blocks: u64) -> u64 {
        let cached = self.cache_bytes.max(self.index_bytes) + self.mixed_regions * REGION_BYTES;
        (cached + self.memtable_bytes()) as u64 + blocks / REGION_BLOCKS * FULL_REGION_BYTES
    }

    fn memtable_bytes(&self) -> usize {
        Self::MOST_MEMTABLES * self.memtable_statements * STATEMENT_BYTES
    }
}

/// A sorted run: tables of ascending keys.
pub(super) struct Run {
    pub(super) number: u64,
    /// 0 for what memtables became; [`BOTTOM`] for the oldest.
    pub(super) level: u8,
    /// What is before this key is in the run that it is being merged into.
    pub(super) from: Key,
    pub(super) tables: Rc<Vec<Rc<Table>>>,
}

impl Run {
    /// The tables that may have rows of some blocks, and which of the blocks this run still answers for.
    pub(super) fn tables_of(&self, volume: VolumeId, blocks: &Range<u64>) -> (&[Rc<Table>], Range<u64>) {
        let (start, end) = (self.from.max((volume, blocks.start)), (volume, blocks.end));
        let tables = &self.tables[self.tables.partition_point(|table| table.meta.last < start)..];
        let count = tables.iter().take_while(|table| start < end && table.meta.first < end).count();
        (&tables[..count], start.1..blocks.end)
    }

    pub(super) fn rows(&self) -> u64 {
        self.tables.iter().map(|table| table.meta.rows).sum()
    }
}

/// Runs that are being merged into one, which stands before them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) inputs: Vec<u64>,
    pub(super) output: u64,
}

/// What is known of a volume.
#[derive(Default)]
pub(super) struct VolumeState {
    pub(super) history: History,
    /// Statements that count as taking space: in tables, and in memtables.
    pub(super) in_tables: u64,
    pub(super) in_memory: u64,
    /// Of those in tables, older versions as far as it is known.
    pub(super) older: u64,
    pub(super) space: KnownSpace,
    /// How often something was said that may have hidden what was there, since the tree was opened.
    pub(super) changes: u64,
}

impl VolumeState {
    pub(super) fn counted(&self) -> u64 {
        self.in_tables + self.in_memory
    }

    /// Takes note of a version that came: whether it is late.
    fn observe(&mut self, version: Version, snapshots: Option<&[Version]>) -> bool {
        // Not compared for each write: there may be tens of thousands.
        debug_assert!(
            snapshots.is_none_or(|snapshots| self.history.snapshots == snapshots),
            "nobody has said so"
        );
        let is_late = version < self.history.newest;
        self.history.newest = self.history.newest.max(version);
        is_late
    }
}

/// All of it.
pub(super) struct State {
    pub(super) options: TreeOptions,
    pub(super) volumes: BTreeMap<VolumeId, VolumeState>,
    /// Statements since what is known of their space was last held to its bound.
    unbounded: usize,
    /// Volumes that are no more, as long as there may be statements about them.
    pub(super) dropped: BTreeSet<VolumeId>,
    pub(super) active: Memtable,
    /// Those that are on their way to tables, the oldest first.
    pub(super) frozen: VecDeque<Rc<Memtable>>,
    /// The oldest first.
    pub(super) runs: Vec<Run>,
    pub(super) jobs: Vec<Job>,
    pub(super) next_table: u64,
    pub(super) next_run: u64,
    /// How often a statement came that was older than its volume's newest.
    pub(super) late_statements: u64,
    /// The last turn of a merge was in vain for one of them: the next one forgets no holes, so that it is not.
    pub(super) was_overtaken: bool,
    /// Tables that the tree does not refer to any more.
    pub(super) retired: Retired,
    /// What a manifest says of the tables.
    pub(super) table_bytes: u64,
    /// Snapshots or volumes were dropped since a merge of all was last expected.
    pub(super) has_dropped: bool,
    /// Blocks of holes over several since then.
    pub(super) unmapped: u64,
    /// Holes of one block since then.
    pub(super) unmapped_alone: u64,
    pub(super) found: Resolved,
}

impl State {
    pub(super) fn new(options: TreeOptions) -> Self {
        Self {
            options,
            volumes: BTreeMap::new(),
            unbounded: 0,
            dropped: BTreeSet::new(),
            active: Memtable::default(),
            frozen: VecDeque::new(),
            runs: Vec::new(),
            jobs: Vec::new(),
            next_table: 1,
            next_run: 1,
            late_statements: 0,
            was_overtaken: false,
            retired: Retired::default(),
            table_bytes: 0,
            has_dropped: false,
            unmapped: 0,
            unmapped_alone: 0,
            found: Resolved::default(),
        }
    }

    /// Memtables, the newest first.
    pub(super) fn memtables(&self) -> impl DoubleEndedIterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev().map(|memtable| &**memtable))
    }

    /// How many full ones would take the memory that they do.
    pub(super) fn memtables_worth(&self) -> usize {
        self.memtables().map(Memtable::weight).sum::<usize>() / self.options.memtable_statements
    }

    pub(super) fn set_snapshots(&mut self, volume: VolumeId, snapshots: &[Version]) {
        if self.dropped.contains(&volume) {
            return;
        }
        let known = self.volumes.entry(volume).or_default();
        let has_gone = known.history.observe(snapshots);
        known.changes += u64::from(has_gone);
        self.has_dropped |= has_gone;
        known.space.set_floor(known.history.newest_snapshot());
    }

    /// Takes statements about blocks that follow each other, one each.
    pub(super) fn apply(
        &mut self,
        (volume, first): Key,
        statements: impl IntoIterator<Item = Statement>,
        snapshots: Option<&[Version]>,
        references: &mut impl References,
    ) {
        if self.dropped.contains(&volume) {
            return;
        }
        let limit = self.options.mixed_regions;
        let state = self.volumes.entry(volume).or_default();
        let marks_hold = state.space.holds_under(state.history.newest_snapshot());
        for (address, mut statement) in (first..).zip(statements) {
            let is_late = state.observe(statement.version, snapshots);
            // A move shows nothing without what it moves, and the cleaner makes them all the time.
            self.late_statements += u64::from(is_late && !statement.is_move);
            state.changes += u64::from(!statement.is_move);
            if statement.is_mapped() && !statement.is_move {
                let had_space = !is_late && state.space.mark(address, statement.version, limit) && marks_hold;
                statement.counts = !had_space;
                state.in_memory += u64::from(statement.counts);
            } else if !statement.is_move {
                state.space.clear(address, address + 1, limit);
                self.unmapped_alone += 1;
            }
            statement.place().into_iter().for_each(|place| references.gained(place));
            let row = Row { volume, start: address, end: address + 1, order: 0, statement };
            self.active.insert(row, &state.history, &mut self.found);
            state.in_memory = state.in_memory.saturating_add_signed(self.found.counted);
            self.found.lost.iter().for_each(|place| references.lost(*place));
        }
        self.bound_space();
    }

    /// Takes an extent: as it is where the same is to be said of all its blocks, else block by block.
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
        let (blocks, state) = (first..first + extent.blocks(), self.volumes.entry(volume).or_default());
        let with_space = state.space.count(&blocks, state.history.newest_snapshot());
        let is_alike = with_space == 0 || with_space == extent.blocks();
        if !is_alike || extent.version < state.history.newest || !self.active.takes_extent(volume, &blocks) {
            let statements = extent.entries().map(Statement::of);
            return self.apply((volume, first), statements, Some(snapshots), references);
        }
        state.observe(extent.version, Some(snapshots));
        state.changes += 1;
        state.space.mark_all(blocks, extent.version, self.options.mixed_regions);
        state.in_memory += extent.blocks() - with_space;
        references.gained_rows(extent.place, extent.blocks() as u32);
        self.active.insert_extent((volume, first), extent, with_space == 0);
        self.bound_space();
    }

    pub(super) fn apply_hole(
        &mut self,
        volume: VolumeId,
        (start, end): (u64, u64),
        version: Version,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        let statement = Statement { version, value: MapValue::Hole, is_move: false, counts: false };
        if self.dropped.contains(&volume) || start == end {
            return;
        }
        if end == start + 1 {
            self.apply((volume, start), [statement], Some(snapshots), references);
            return;
        }
        let limit = self.options.mixed_regions;
        let state = self.volumes.entry(volume).or_default();
        self.late_statements += u64::from(state.observe(version, Some(snapshots)));
        if !mutant::is(Mutant::SpaceKnownUnderHole) {
            state.space.clear(start, end, limit);
        }
        state.changes += 1;
        self.unmapped = self.unmapped.saturating_add(end - start);
        self.active.insert_range(Row { volume, start, end, order: 0, statement }, &state.history);
        self.bound_space();
    }

    /// What is known in part stays within its bound over all volumes: the one of which most is known gives up what is
    /// too much. Looked at now and then, as there may be thousands of them.
    fn bound_space(&mut self) {
        let most = self.options.mixed_regions;
        self.unbounded += 1;
        if self.unbounded <= most / 64 {
            return;
        }
        self.unbounded = 0;
        let known: usize = self.volumes.values().map(|volume| volume.space.mixed()).sum();
        if known > most
            && let Some(largest) = self.volumes.values_mut().max_by_key(|volume| volume.space.mixed())
        {
            largest.space.forget(known - most);
        }
    }

    pub(super) fn drop_volume(&mut self, volume: VolumeId) {
        self.has_dropped |= self.volumes.remove(&volume).is_some();
        self.dropped.insert(volume);
    }

    /// Gives the memtable's place to a blank one.
    pub(super) fn freeze(&mut self) {
        if self.active.len() > 0 {
            let full = std::mem::take(&mut self.active);
            self.frozen.push_back(Rc::new(full));
        }
    }

    /// The merge that makes the oldest run, if there is one.
    pub(super) fn oldest_job(&self) -> Option<&Job> {
        let oldest = self.runs.first()?.number;
        self.jobs.iter().find(|job| job.output == oldest)
    }

    /// Rows of the oldest run, and of what is being merged into it.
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

    /// A table is part of the tree now, or is no more: its older versions count, and its place in the manifest.
    pub(super) fn count_older(&mut self, table: &Table, is_there: bool) {
        let bytes = table.meta.saved_bytes();
        self.table_bytes =
            if is_there { self.table_bytes + bytes } else { self.table_bytes.saturating_sub(bytes) };
        for summary in &table.meta.volumes {
            if let Some(state) = self.volumes.get_mut(&summary.volume) {
                let older = if is_there {
                    state.older + summary.older
                } else {
                    state.older.saturating_sub(summary.older)
                };
                state.older = older;
            }
        }
    }
}

/// What a statement takes in a memtable, about.
const STATEMENT_BYTES: usize = 100;
/// The level of the oldest run.
pub(super) const BOTTOM: u8 = u8::MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::Uncounted;
    use gemel_array::{Place, SegmentIndex, Slot};
    use gemel_base::checksum::Crc32;

    /// In extents as they are of what was written in batches of 1 MiB to four disks.
    #[test]
    fn a_copy_of_ten_gigabytes_fits_one_memtable() {
        let (mut state, volume, blocks) = (State::new(TreeOptions::default()), VolumeId(1), 10 << 18);
        for first in (0..blocks).step_by(80) {
            let extent = MapExtent {
                version: Version { epoch: 1, sequence: 1 + first / 4096 },
                place: Place::of_row(SegmentIndex(first as u32 / 80), Slot(0), 1),
                checksums: vec![Crc32(0); 80],
            };
            state.apply_extent((volume, first), extent, &[], &mut Uncounted);
        }
        assert_eq!((state.active.len() as u64, state.volumes[&volume].counted()), (blocks, blocks));
        assert!(state.active.weight() < state.options.memtable_statements, "{}", state.active.weight());
    }

    #[test]
    fn what_is_known_of_many_volumes_is_bounded() {
        let mut state = State::new(TreeOptions { mixed_regions: 128, ..TreeOptions::default() });
        let place = Place::of_row(SegmentIndex(1), Slot(0), 1);
        for region in 0..100 {
            for volume in 1..=40 {
                let version = Version { epoch: 1, sequence: region + 1 };
                let value = MapValue::Data { place, checksum: Crc32(0) };
                let statement = Statement { version, value, is_move: false, counts: false };
                let key = (VolumeId(volume), region * REGION_BLOCKS);
                state.apply(key, [statement], Some(&[]), &mut Uncounted);
            }
        }
        let known: usize = state.volumes.values().map(|volume| volume.space.mixed()).sum();
        assert!((1..=131).contains(&known), "{known}");
    }
}
