//! The map as a log-structured merge (LSM) tree with bounded memory.
//!
//! Log records go to a memtable as blind writes, without a lookup of what they replace; [`record`] resolves them
//! later. Full memtables are flushed to sorted runs of SSTables ([`table`]), and compaction merges the runs
//! ([`merge`]). Lookups read only what they need ([`lookup`]). A hole is a tombstone. docs/internals/map.md has the design, its
//! costs and its limitations.
//!
//! Blind writes have these consequences:
//! - Dead locations are reported by flushes and merges, not when they are overwritten.
//! - A volume's block count is too high until merges have found which writes were overwrites (account.md).
//! - A hole is recorded even where there was no data.
//!
//! # Space accounting
#![doc = include_str!("account.md")]

mod block;
mod cache;
mod collector;
mod damage;
mod extents;
mod filter;
mod import;
mod index;
mod invariants;
mod lookup;
mod manifest;
mod memtable;
mod merge;
mod merger;
mod overwrites;
mod queries;
mod range_merge;
mod reclaimable;
mod record;
pub mod references;
mod run;
mod search;
mod sorted_rows;
mod space;
mod storage;
mod sweep;
mod table;
mod tree;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::rc::Rc;

use super::{MapEntry, MapExtent, References};
use crate::KeyedSince;
pub use block::{is_intact, scramble_checksum};
use cache::Cache;
pub use damage::LostRows;
use gemel_array::Location;
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::StoreError;
use lookup::Tree;
pub use lookup::VisibleBlock;
pub use manifest::TAG_TREE;
pub use merge::MergeStep;
pub use overwrites::Overwrites;
pub use reclaimable::Effort;
use record::LogRecord;
pub use record::{ALL_KEYS, Key, keys_of};
pub use references::Scan;
pub use search::Searcher;
pub use storage::{MemoryTables, TableId, TableStorage};
use tree::State;
pub use tree::{TreeOptions, scaled, table_blocks};

/// The map of all volumes, stored in SSTables. All clones refer to the same map.
pub struct LsmMap<S> {
    tree: Rc<Tree<S>>,
}

impl<S> Clone for LsmMap<S> {
    fn clone(&self) -> Self {
        Self { tree: self.tree.clone() }
    }
}

/// Deletions whose space merges have yet to release.
#[derive(Debug)]
pub struct PendingReclaim {
    has_dropped: bool,
    unmapped: u64,
    unmapped_alone: u64,
}

/// Entries, each with its blocks, and the key at which to continue. Only a hole has more than one block.
pub type Entries = (Vec<(VolumeId, Range<u64>, MapEntry)>, Option<Key>);

/// Entries with data, and the key at which to continue.
pub type DataEntries = (Vec<(VolumeId, BlockAddress, MapEntry)>, Option<(VolumeId, u64)>);

/// The tree's memory use by purpose, and its size on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeUsage {
    /// Records in memtables.
    pub memory_statements: usize,
    /// Cached blocks.
    pub cache_bytes: usize,
    /// Indexes.
    pub index_bytes: usize,
    /// The cache of which blocks are allocated.
    pub space_bytes: usize,
    /// The number of runs.
    pub runs: usize,
    /// The number of tables.
    pub tables: usize,
    pub table_blocks: u64,
    /// Rows in all tables.
    pub rows: u64,
    /// Reads of data blocks so far.
    pub block_reads: u64,
    /// Reads of indexes so far.
    pub index_reads: u64,
}

impl<S: TableStorage> LsmMap<S> {
    /// An empty map; [`Self::load`] restores a saved one. Before any table is written, call [`Self::number_tables_from`]
    /// with a number from which on none has ever been used.
    pub fn new(storage: S, options: TreeOptions) -> Self {
        let cache = Rc::new(RefCell::new(Cache::new(options.cache_bytes, options.index_bytes)));
        let state = State::new(options);
        let (collector, shown, searched) = Default::default();
        Self {
            tree: Rc::new(Tree { storage, state: RefCell::new(state), cache, collector, shown, searched }),
        }
    }

    /// The records in memory, in units of full memtables. At one or more, a flush is due.
    pub fn memtables(&self) -> usize {
        self.tree.state.borrow().memtables_worth()
    }

    /// The number of level 0 runs, in units of the number that is merged together. A higher value means that compaction
    /// is behind.
    pub fn merges_behind(&self) -> usize {
        let state = self.tree.state.borrow();
        state.runs.iter().filter(|run| run.level == 0).count() / state.options.tier_runs
    }

    /// Whether a merge is in progress or due.
    pub fn has_merges(&self) -> bool {
        merge::begin(&mut self.tree.state.borrow_mut());
        !self.tree.state.borrow().jobs.is_empty()
    }

    /// Sets which moves convert a checksum. Call it after loading the tree, before any other use.
    pub fn set_keyed_since(&self, since: KeyedSince) {
        let mut state = self.tree.state.borrow_mut();
        state.keyed_since = since;
        state.volumes.for_each_mut(|_, volume| volume.history.keyed_since = since);
    }

    /// Changes the sizes of future memtables and tables, or adds levels.
    pub fn resize(&self, change: impl FnOnce(&mut TreeOptions)) {
        change(&mut self.tree.state.borrow_mut().options);
    }

    /// Sets whether holes stay split where they have replaced a record. If that holds from the start, an entry for several blocks
    /// is a hole over blocks that were never written.
    pub fn split_holes(&self, is_split: bool) {
        self.tree.state.borrow_mut().splits_holes = is_split;
    }

    /// Estimates of the tables that the memtables' rows would fill, and that those of all tables would.
    pub fn tables_to_write(&self) -> (usize, usize) {
        let state = self.tree.state.borrow();
        // Each volume begins a new block.
        let blocks = |memtable: &memtable::Memtable| {
            memtable.len() as u64 / reclaimable::ROWS_PER_BLOCK
                + memtable.volumes().len().saturating_sub(1) as u64
        };
        let new_blocks = state.memtables().map(blocks).sum();
        let tables = |blocks: u64| 1 + (blocks / u64::from(state.options.table_blocks)) as usize;
        (tables(new_blocks), tables(state.data_blocks))
    }

    /// Whether a table that is being written belongs to a merge, and not to a flush.
    pub fn is_merging_into(&self, table: TableId) -> bool {
        self.tree.state.borrow().merged_table == Some(table)
    }

    /// The records in memtables.
    pub fn records_in_memory(&self) -> usize {
        self.tree.state.borrow().memtables().map(memtable::Memtable::len).sum()
    }

    /// The data blocks of all tables.
    pub fn data_blocks(&self) -> u64 {
        self.tree.state.borrow().data_blocks
    }

    /// The number of runs.
    pub fn run_count(&self) -> usize {
        self.tree.state.borrow().runs.len()
    }

    /// The number of changes so far after which only a merge makes the volumes' counts exact.
    pub fn inexact_changes(&self) -> u64 {
        self.tree.state.borrow().inexact_changes
    }

    /// Makes all future table numbers at least `first`.
    pub fn number_tables_from(&self, first: TableId) {
        let mut state = self.tree.state.borrow_mut();
        state.next_table = state.next_table.max(first.0);
        state.first_new_table = state.next_table;
    }

    /// The storage of the tables.
    pub fn storage(&self) -> &S {
        &self.tree.storage
    }

    /// Freezes the active memtable. Once [`Self::flush`] has nothing left to flush, all records so far are in tables.
    pub fn freeze(&self) {
        self.tree.state.borrow_mut().freeze();
    }

    /// Writes the oldest frozen memtable to a run. Returns `None` if there is none.
    ///
    /// # Errors
    /// The storage's error. Nothing has changed in that case.
    pub fn flush(&self) -> impl Future<Output = Result<Option<MergeStep>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { merge::flush(&tree.storage, &tree.state, &tree.cache).await }
    }

    /// Runs one merge step. Dropping the future abandons only that step. Returns `None` if there is nothing to merge.
    /// Holes for which `may_forget` is true may be purged: no older data can reappear, and no replica needs them.
    /// If it holds for a version, it must hold for all that this version covers.
    /// Calls must not overlap.
    ///
    /// # Errors
    /// The storage's error, or [`StoreError::Offline`] if a block of an input is corrupt. Nothing has changed in either
    /// case.
    pub fn merge<F: Fn(VolumeId, Version) -> bool>(
        &self,
        may_forget: F,
    ) -> impl Future<Output = Result<Option<MergeStep>, StoreError>> + use<S, F> {
        let tree = self.tree.clone();
        async move { merge::merge(&tree.storage, &tree.state, &tree.cache, &may_forget).await }
    }

    /// Starts the merge of all runs into the bottom before it is due. Returns false and starts nothing if a merge is in
    /// progress.
    pub fn begin_bottom_merge(&self) -> bool {
        merge::begin_bottom(&mut self.tree.state.borrow_mut())
    }

    /// Resets the counters of deletions before a flush brings them into tables, and returns their values.
    #[must_use]
    pub fn take_deletions(&self) -> PendingReclaim {
        let mut state = self.tree.state.borrow_mut();
        PendingReclaim {
            has_dropped: std::mem::take(&mut state.has_dropped),
            unmapped: std::mem::take(&mut state.unmapped),
            unmapped_alone: std::mem::take(&mut state.unmapped_alone),
        }
    }

    /// Restores them because that flush has failed.
    pub fn restore_deletions(&self, given_up: &PendingReclaim) {
        let mut state = self.tree.state.borrow_mut();
        state.has_dropped |= given_up.has_dropped;
        state.unmapped = state.unmapped.saturating_add(given_up.unmapped);
        state.unmapped_alone += given_up.unmapped_alone;
    }

    /// Per volume, the number of changes that may have hidden earlier entries. If it does not change while all its rows
    /// are merged, the volume has no hidden entries left.
    pub fn changes(&self) -> BTreeMap<VolumeId, u64> {
        let state = self.tree.state.borrow();
        state.volumes.iter().map(|(volume, known)| (*volume, known.changes)).collect()
    }

    /// Whether merges would release much: snapshots or volumes were deleted, or more than `max_unmapped`
    /// blocks were unmapped.
    pub fn has_deleted(&self, max_unmapped: u64) -> bool {
        let state = self.tree.state.borrow();
        state.has_dropped || state.unmapped.saturating_add(state.unmapped_alone) > max_unmapped
    }

    /// Whether a merge into the oldest run is in progress, which reclaims that run's dead blocks.
    pub fn is_merging_oldest(&self) -> bool {
        self.tree.state.borrow().oldest_job().is_some()
    }

    /// Begins a scan of the locations that the current tables reference.
    pub fn scan_references(&self) -> references::Scan<S> {
        references::Scan::new(self.tree.clone())
    }

    /// Reduces the memory for cached blocks and indexes by `bytes`.
    pub fn shrink_cache(&self, bytes: usize) {
        self.tree.cache.borrow_mut().shrink(bytes);
    }

    /// Lets the cache exceed its limit by `bytes`.
    pub fn extend_cache(&self, bytes: usize) {
        self.tree.cache.borrow_mut().set_extra(bytes);
    }

    /// The blocks that lookups have found in the cache, and those that they had to read.
    pub fn cache_counts(&self) -> (u64, u64) {
        let cache = self.tree.cache.borrow();
        (cache.hits, cache.misses)
    }

    /// Takes the tables that neither the tree nor any lookup references. They may be freed once no durable manifest
    /// does either.
    #[must_use]
    pub fn take_retired(&self) -> Vec<TableId> {
        self.tree.state.borrow().retired.take()
    }

    /// Whether the tree is fully compacted, in which case all counts are exact.
    pub fn is_one_run(&self) -> bool {
        let state = self.tree.state.borrow();
        state.runs.len() <= 1 && state.memtables().all(|memtable| memtable.len() == 0)
    }

    /// Whether merging all rows would barely change the counts: nothing was deleted, and little is outside the oldest
    /// run and the inputs being merged into it.
    pub fn is_nearly_exact(&self) -> bool {
        let state = self.tree.state.borrow();
        let (oldest, all) = (state.oldest_rows(), state.runs.iter().map(run::Run::rows).sum::<u64>());
        let in_memory: usize = state.memtables().map(memtable::Memtable::len).sum();
        // One row may be a hole over very many blocks.
        let news = (all - oldest + in_memory as u64).saturating_add(state.unmapped);
        !state.has_dropped && news.saturating_mul(NEARLY_EXACT_DIVISOR) <= oldest
    }

    /// The number of tables that [`Self::take_retired`] would return.
    pub fn retired_tables(&self) -> usize {
        self.tree.state.borrow().retired.borrow().len()
    }

    /// The tables that the tree refers to.
    pub fn tables(&self) -> Vec<TableId> {
        let state = self.tree.state.borrow();
        state.tables().map(|table| table.meta.id).collect()
    }

    /// The locations that only memtables reference, as a first location and a row count. Replay counts them again.
    pub fn places_in_memory(&self) -> Vec<(Location, u32)> {
        let state = self.tree.state.borrow();
        state.memtables().flat_map(memtable::Memtable::places).collect()
    }

    /// The tree's memory and disk usage.
    pub fn usage(&self) -> TreeUsage {
        let (state, mut cache) = (self.tree.state.borrow(), self.tree.cache.borrow_mut());
        let (cache_bytes, index_bytes) = cache.memory();
        let tables = || state.tables();
        TreeUsage {
            memory_statements: state.memtables().map(memtable::Memtable::len).sum(),
            cache_bytes,
            index_bytes,
            space_bytes: state.volumes.values().map(|volume| volume.space.memory()).sum(),
            runs: state.runs.len(),
            tables: tables().count(),
            table_blocks: tables().map(|t| u64::from(t.meta.data_blocks + t.meta.footer_blocks)).sum(),
            rows: tables().map(|table| table.meta.rows).sum(),
            block_reads: cache.block_reads,
            index_reads: cache.index_reads,
        }
    }
}

/// Compression, range merges and the repair of tables.
impl<S: TableStorage> LsmMap<S> {
    /// The [savings](crate::savings) of a volume, or of all. They count once a merge has found that the blocks are live.
    pub fn savings(&self, volume: Option<VolumeId>) -> u64 {
        let state = self.tree.state.borrow();
        volume.map_or_else(
            || state.totals().savings,
            |volume| state.volumes.get(&volume).map_or(0, |known| known.savings),
        )
    }

    /// Whether the memtables have writes that may have replaced compressed blocks.
    pub fn may_have_replaced_compressed(&self) -> bool {
        let state = self.tree.state.borrow();
        state.totals().savings > 0
            && state.volumes.values().any(|volume| volume.savings > 0 && volume.in_memory > 0)
    }

    /// A number that grows with each new run.
    pub fn runs_created(&self) -> u64 {
        self.tree.state.borrow().next_run
    }

    /// The keys that are best merged next to release space, if any are worth `effort`. It visits every table's metadata.
    pub fn reclaimable(&self, effort: Effort) -> Option<Range<(VolumeId, u64)>> {
        reclaimable::best(&self.tree.state.borrow(), effort)
    }

    /// Merges all runs for the first of `keys`, and returns the key before which the counts are now exact. Otherwise like
    /// [`Self::merge`], with whose calls it must not overlap. It writes up to three tables.
    pub fn merge_range<F: Fn(VolumeId, Version) -> bool>(
        &self,
        keys: Range<Key>,
        may_forget: F,
    ) -> impl Future<Output = Result<(MergeStep, Key), StoreError>> + use<S, F> {
        let tree = self.tree.clone();
        async move { range_merge::step((&tree.storage, &tree.state, &tree.cache), keys, &may_forget).await }
    }

    /// Records that part of a table could not be read.
    pub fn note_damaged(&self, table: TableId) {
        self.tree.state.borrow_mut().damage.note(table);
    }

    /// The unreadable rows of such tables, and of those at which a merge has failed.
    pub fn locate_damage(&self) -> impl Future<Output = Result<Vec<LostRows>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { damage::locate(&tree).await }
    }

    /// Continues without these rows. Their blocks become suspect, and cannot be looked up until [`Self::trust`] is called.
    pub fn discard(&self, rows: &LostRows) {
        damage::discard(&mut self.tree.state.borrow_mut(), rows);
    }

    /// The suspect blocks of a volume.
    pub fn suspect_blocks(&self, volume: VolumeId) -> Vec<Range<u64>> {
        self.tree.state.borrow().damage.suspect_among(volume, 0..u64::MAX).map(|(blocks, _)| blocks).collect()
    }

    /// Those for which the changes after `since` are incomplete.
    pub fn lost_changes(&self, volume: VolumeId, since: Version) -> Vec<Range<u64>> {
        let state = self.tree.state.borrow();
        let all = state.damage.suspect_among(volume, 0..u64::MAX);
        all.filter(|(_, through)| !through.is_covered_by(since)).map(|(blocks, _)| blocks).collect()
    }

    /// Whether a discarded row may have replaced or moved this version of a block.
    pub fn is_suspect(&self, volume: VolumeId, address: BlockAddress, version: Version) -> bool {
        let state = self.tree.state.borrow();
        state.damage.suspect_among(volume, address.0..address.0 + 1).any(|(_, through)| version <= through)
    }

    /// The volumes that have suspect blocks.
    pub fn suspect_volumes(&self) -> Vec<VolumeId> {
        self.tree.state.borrow().damage.suspect_volumes().collect()
    }

    /// Records that the entries of a volume's suspect blocks have been corrected.
    pub fn trust(&self, volume: VolumeId) {
        self.tree.state.borrow_mut().damage.trust(volume);
    }
}

/// Log records, counts and the manifest.
impl<S: TableStorage> LsmMap<S> {
    /// Sets a volume's snapshots, ascending. Call it whenever they change, before any other change to the volume.
    pub fn set_snapshots(&self, volume: VolumeId, snapshots: &[Version]) {
        self.tree.state.borrow_mut().set_snapshots(volume, snapshots);
    }

    /// Applies a log record for one block of a volume with these snapshots, ascending. It takes effect if some view
    /// shows it.
    pub fn apply(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        let mut state = self.tree.state.borrow_mut();
        state.apply((volume, address.0), [LogRecord::of(entry)], Some(snapshots), references);
    }

    /// [`Self::apply`] for each block of an extent that starts at `address`.
    pub fn apply_extent(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        self.tree.state.borrow_mut().apply_extent((volume, address.0), extent, snapshots, references);
    }

    /// Applies a move by the cleaner. It takes effect if the block still has exactly that version and that data.
    pub fn apply_move(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        references: &mut impl References,
    ) {
        let mut state = self.tree.state.borrow_mut();
        state.apply(
            (volume, address.0),
            [LogRecord { is_move: true, ..LogRecord::of(entry) }],
            None,
            references,
        );
    }

    /// [`Self::apply_move`] for each block of an extent that starts at `address`.
    pub fn move_extent(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        references: &mut impl References,
    ) {
        self.tree.state.borrow_mut().move_extent((volume, address.0), extent, references);
    }

    /// Turns blocks into holes of `version`, with one record for any number of them.
    pub fn apply_hole(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
        version: Version,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        self.tree.state.borrow_mut().apply_hole(
            volume,
            (blocks.start, blocks.end),
            version,
            snapshots,
            references,
        );
    }

    /// Deletes a volume. Merges release its blocks later.
    pub fn drop_volume(&self, volume: VolumeId) {
        self.tree.state.borrow_mut().drop_volume(volume);
    }

    /// Whether rows of a deleted volume are left. Until they are merged away, changes under its number are ignored.
    pub fn has_remains_of(&self, volume: VolumeId) -> bool {
        let mut state = self.tree.state.borrow_mut();
        if state.dropped.contains(&volume) {
            merge::forget_dropped(&mut state);
        }
        state.dropped.contains(&volume)
    }

    /// The currently allocated blocks of a volume. The sum of this and [`Self::held_blocks`] is never too low. The split between
    /// them is only as accurate as the last merges.
    pub fn mapped_blocks(&self, volume: VolumeId) -> u64 {
        let state = self.tree.state.borrow();
        state.volumes.get(&volume).map_or(0, |known| known.counted().saturating_sub(known.older))
    }

    /// The currently allocated blocks of all volumes.
    pub fn total_mapped_blocks(&self) -> u64 {
        self.tree.state.borrow().totals().mapped_blocks
    }

    /// Blocks of a volume that only snapshots reference.
    pub fn held_blocks(&self, volume: VolumeId) -> u64 {
        let state = self.tree.state.borrow();
        state.volumes.get(&volume).map_or(0, tree::VolumeState::held)
    }

    /// Blocks of all volumes that only snapshots reference.
    pub fn total_held_blocks(&self) -> u64 {
        self.tree.state.borrow().totals().held_blocks
    }

    /// The records of the manifest, each with its tag.
    pub fn manifest(&self) -> Vec<Vec<u8>> {
        manifest::encode(&self.tree.state.borrow())
    }

    /// An upper bound on the size of the manifest.
    pub fn saved_bytes(&self) -> u64 {
        let state = self.tree.state.borrow();
        let jobs = state.jobs.iter().map(|job| 16 + 8 * job.inputs.len() as u64);
        let heads = 64 + 4 * state.dropped.len() as u64 + 32 * state.runs.len() as u64;
        heads
            + state.totals().saved_bytes
            + jobs.sum::<u64>()
            + state.table_bytes
            + manifest::extended_bytes(&state)
    }

    /// Loads a record of a manifest, after its tag. Returns whether it is valid.
    ///
    /// # Errors
    /// [`CutShort`] if more must be read first.
    pub fn load(&self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        manifest::load(&mut self.tree.state.borrow_mut(), reader)
    }
}

/// The counts are nearly exact if the newer rows are at most the oldest run's rows divided by this.
const NEARLY_EXACT_DIVISOR: u64 = 64;
