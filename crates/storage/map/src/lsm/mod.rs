//! The map as a log-structured merge (LSM) tree with bounded memory.
//!
//! Log records go to a memtable as blind writes, without a lookup of what they replace; [`record`] resolves them
//! later. Full memtables are flushed to sorted runs of SSTables ([`table`]), and compaction merges the runs
//! ([`merge`]). Lookups read only what they need ([`lookup`]). A hole is a tombstone. docs/internals/map.md has the design, its
//! costs and its limitations.
//!
//! Differences from the in-memory map, all of which [`super::Map`] allows:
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
mod index;
mod invariants;
mod lookup;
mod manifest;
mod memtable;
mod merge;
mod merger;
mod range_merge;
mod reclaimable;
mod record;
pub mod references;
mod run;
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

use super::{HoleContext, Lineage, Map, MapEntry, MapExtent, References, SavePosition};
use crate::KeyedSince;
pub use block::{is_intact, scramble_checksum};
use cache::Cache;
#[doc(hidden)]
pub use damage::LostRows;
use gemel_array::{Geometry, Location, SegmentIndex};
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_store_api::{ChangedRun, Changes, StoreError};
use lookup::Tree;
pub use lookup::VisibleBlock;
pub use manifest::TAG_TREE;
pub use merge::MergeStep;
#[doc(hidden)]
pub use reclaimable::Effort;
use record::LogRecord;
use space::AllocationCache;
pub use storage::{TableId, TableStorage};
use tree::State;
pub use tree::TreeOptions;

/// The map of all volumes, stored in SSTables.
pub struct LsmMap<S> {
    tree: Rc<Tree<S>>,
    /// The records of the save in progress.
    saving: Vec<Vec<u8>>,
}

/// Deletions whose space only a full compaction reclaims.
#[derive(Debug)]
pub struct PendingReclaim {
    has_dropped: bool,
    unmapped: u64,
    unmapped_alone: u64,
}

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
    /// Blocks in all tables.
    pub table_blocks: u64,
    /// Rows in all tables.
    pub rows: u64,
    /// Reads of data blocks so far.
    pub block_reads: u64,
    /// Reads of indexes so far.
    pub index_reads: u64,
}

impl<S: TableStorage> LsmMap<S> {
    /// An empty map; [`Map::load`] restores a saved one. Before any table is written, call [`Self::number_tables_from`]
    /// with a number from which on none has ever been used.
    #[must_use]
    pub fn new(storage: S, options: TreeOptions) -> Self {
        let cache = Rc::new(RefCell::new(Cache::new(options.cache_bytes, options.index_bytes)));
        let state = State::new(options);
        Self { tree: Rc::new(Tree { storage, state: RefCell::new(state), cache }), saving: Vec::new() }
    }

    /// The records in memory, in units of full memtables. At one or more, a flush is due.
    #[must_use]
    pub fn memtables(&self) -> usize {
        self.tree.state.borrow().memtables_worth()
    }

    /// The number of level 0 runs, in units of the number that is merged together. A higher value means that compaction
    /// is behind.
    #[must_use]
    pub fn merges_behind(&self) -> usize {
        let state = self.tree.state.borrow();
        state.runs.iter().filter(|run| run.level == 0).count() / state.options.tier_runs
    }

    /// Whether a merge is in progress or due.
    #[must_use]
    pub fn has_merges(&self) -> bool {
        merge::begin(&mut self.tree.state.borrow_mut());
        !self.tree.state.borrow().jobs.is_empty()
    }

    /// Sets which moves convert a checksum. Call it after loading the tree, before any other use.
    #[doc(hidden)]
    pub fn set_keyed_since(&self, since: KeyedSince) {
        let mut state = self.tree.state.borrow_mut();
        state.keyed_since = since;
        state.volumes.for_each_mut(|_, volume| volume.history.keyed_since = since);
    }

    /// Sets [`TreeOptions::table_blocks`] for future tables.
    pub fn set_table_blocks(&self, blocks: u32) {
        self.tree.state.borrow_mut().options.table_blocks = blocks;
    }

    /// Makes all future table numbers at least `first`.
    pub fn number_tables_from(&self, first: TableId) {
        let mut state = self.tree.state.borrow_mut();
        state.next_table = state.next_table.max(first.0);
        state.first_new_table = state.next_table;
    }

    /// The storage of the tables.
    #[must_use]
    pub fn storage(&self) -> &S {
        &self.tree.storage
    }

    /// For audits: the entries with data in a bounded part of the map starting at `from`, and the key at which to
    /// continue.
    ///
    /// # Errors
    /// The same as for lookups.
    pub fn data_entries(
        &self,
        from: (VolumeId, u64),
    ) -> impl Future<Output = Result<DataEntries, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.data_entries(from).await }
    }

    /// Like [`Map::look_up`], but keeps extents whole, and returns no partial result on an error.
    pub fn show(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<Vec<VisibleBlock>, StoreError>> + use<S> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move {
            let (all, error) = tree.show(&lineage, address, count).await?;
            error.map_or(Ok(all), Err)
        }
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
    /// `may_forget` is as for [`Map::save`]; if it holds for a version, it must hold for all that this version covers.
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

    /// Starts a full compaction, which the next steps carry out. Returns false and starts nothing if a merge is in
    /// progress.
    pub fn begin_full_merge(&self) -> bool {
        merge::begin_all(&mut self.tree.state.borrow_mut())
    }

    /// Announces a full compaction of all records so far, and resets the counters of deletions. Returns their values
    /// for [`Self::expect_no_full_merge`].
    #[must_use]
    pub fn expect_full_merge(&self) -> PendingReclaim {
        let mut state = self.tree.state.borrow_mut();
        PendingReclaim {
            has_dropped: std::mem::take(&mut state.has_dropped),
            unmapped: std::mem::take(&mut state.unmapped),
            unmapped_alone: std::mem::take(&mut state.unmapped_alone),
        }
    }

    /// Restores the counters of deletions because the compaction misses some earlier records. Another one must reclaim
    /// that space.
    pub fn expect_no_full_merge(&self, given_up: &PendingReclaim) {
        let mut state = self.tree.state.borrow_mut();
        state.has_dropped |= given_up.has_dropped;
        state.unmapped = state.unmapped.saturating_add(given_up.unmapped);
        state.unmapped_alone += given_up.unmapped_alone;
    }

    /// Per volume, the number of changes that may have hidden earlier entries. If it does not change during a full
    /// compaction, the volume has no hidden entries left.
    #[must_use]
    pub fn changes(&self) -> BTreeMap<VolumeId, u64> {
        let state = self.tree.state.borrow();
        state.volumes.iter().map(|(volume, known)| (*volume, known.changes)).collect()
    }

    /// Whether a full compaction would reclaim much: snapshots or volumes were deleted, or more than `max_unmapped`
    /// blocks were unmapped.
    #[must_use]
    pub fn has_given_up(&self, max_unmapped: u64) -> bool {
        let state = self.tree.state.borrow();
        state.has_dropped || state.unmapped.saturating_add(state.unmapped_alone) > max_unmapped
    }

    /// Whether a merge into the oldest run is in progress, which reclaims that run's dead blocks.
    #[must_use]
    pub fn is_merging_oldest(&self) -> bool {
        self.tree.state.borrow().oldest_job().is_some()
    }

    /// Looks up which of `count` blocks are allocated, so that [`Map::has_space`] knows.
    ///
    /// # Errors
    /// The same as for lookups.
    pub fn learn_space(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(), StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.learn_space((volume, address.0), count).await }
    }

    /// The version of the block's entry that follows `version`.
    ///
    /// # Errors
    /// The same as for lookups.
    pub fn next_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<Version>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.next_version((volume, address.0), version).await }
    }

    /// For each block version: its entry if it is kept, and whether a newer one exists. It leaves the cache as it is.
    pub fn look_up_versions(
        &self,
        blocks: Vec<BlockIdentity>,
    ) -> impl Future<Output = Result<Vec<Option<(MapEntry, bool)>>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.look_up_versions(&blocks).await }
    }

    /// Whether a lookup is likely to find a newer version that no merge has applied to this one yet. It reads nothing:
    /// it consults the memtables, and those filters that are in memory. The answer may be wrong either way.
    pub fn may_be_overwritten(&self, block: BlockIdentity) -> bool {
        self.tree.may_be_overwritten(block)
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
    #[must_use]
    pub fn is_one_run(&self) -> bool {
        let state = self.tree.state.borrow();
        state.runs.len() <= 1 && state.memtables().all(|memtable| memtable.len() == 0)
    }

    /// Whether a full compaction would barely change the counts: nothing was deleted, and little is outside the oldest
    /// run and the inputs being merged into it.
    #[must_use]
    pub fn is_nearly_exact(&self) -> bool {
        let state = self.tree.state.borrow();
        let (oldest, all) = (state.oldest_rows(), state.runs.iter().map(run::Run::rows).sum::<u64>());
        let in_memory: usize = state.memtables().map(memtable::Memtable::len).sum();
        // One row may be a hole over very many blocks.
        let news = (all - oldest + in_memory as u64).saturating_add(state.unmapped);
        !state.has_dropped && news.saturating_mul(NEARLY_EXACT_DIVISOR) <= oldest
    }

    /// The number of tables that [`Self::take_retired`] would return.
    #[must_use]
    pub fn retired_tables(&self) -> usize {
        self.tree.state.borrow().retired.borrow().len()
    }

    /// The tables that the tree refers to.
    #[must_use]
    pub fn tables(&self) -> Vec<TableId> {
        let state = self.tree.state.borrow();
        state.tables().map(|table| table.meta.id).collect()
    }

    /// The locations that only memtables reference, as a first location and a row count. Replay counts them again.
    #[must_use]
    pub fn places_in_memory(&self) -> Vec<(Location, u32)> {
        let state = self.tree.state.borrow();
        state.memtables().flat_map(memtable::Memtable::places).collect()
    }

    /// The tree's memory and disk usage.
    #[must_use]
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

/// Compression, range merges and the repair of tables, which need pool format 7.
#[doc(hidden)]
impl<S: TableStorage> LsmMap<S> {
    /// Whether its manifest needs that format.
    pub fn is_extended(&self) -> bool {
        let state = self.tree.state.borrow();
        state.totals().savings > 0 || manifest::extended_bytes(&state) > 0
    }

    /// Sets [`TreeOptions::tiers`], which may only grow.
    pub fn set_tiers(&self, tiers: u8) {
        self.tree.state.borrow_mut().options.tiers = tiers;
    }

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
    #[doc(hidden)]
    pub fn runs_created(&self) -> u64 {
        self.tree.state.borrow().next_run
    }

    /// The keys that are best merged next to release space, if any are worth `effort`. It visits every table's metadata.
    pub fn reclaimable(&self, effort: Effort) -> Option<Range<(VolumeId, u64)>> {
        reclaimable::best(&self.tree.state.borrow(), effort)
    }

    /// Merges all runs for the first of `keys`, and returns the key before which the counts are now exact. Otherwise like
    /// [`Self::merge`], with whose calls it must not overlap. It writes up to three tables.
    pub fn merge_range(
        &self,
        keys: Range<(VolumeId, u64)>,
    ) -> impl Future<Output = Result<(MergeStep, (VolumeId, u64)), StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { range_merge::step((&tree.storage, &tree.state, &tree.cache), keys).await }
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

impl<S: TableStorage> Map for LsmMap<S> {
    fn look_up<F: FnMut(BlockAddress, Option<(VolumeId, MapEntry)>)>(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        found: F,
    ) -> impl Future<Output = Result<(), StoreError>> + use<S, F> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move { tree.look_up(&lineage, address, count, found).await }
    }

    fn look_up_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<MapEntry>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.look_up_version((volume, address.0), version).await }
    }

    fn run_from(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
    ) -> impl Future<Output = Result<(u64, bool), StoreError>> + use<S> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move { tree.run_from(&lineage, address).await }
    }

    fn has_space(&self, volume: VolumeId, address: BlockAddress, newest: Option<Version>) -> bool {
        let state = self.tree.state.borrow();
        state.volumes.get(&volume).is_some_and(|known| known.space.has(address.0, newest))
    }

    fn have_space(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
        newest: Option<Version>,
        mut found: impl FnMut(BlockAddress, bool),
    ) {
        let (state, nothing) = (self.tree.state.borrow(), AllocationCache::default());
        let space = state.volumes.get(&volume).map_or(&nothing, |known| &known.space);
        space.have(blocks, newest, |address, has_space| found(BlockAddress(address), has_space));
    }

    fn set_snapshots(&mut self, volume: VolumeId, snapshots: &[Version]) {
        self.tree.state.borrow_mut().set_snapshots(volume, snapshots);
    }

    fn apply(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        let mut state = self.tree.state.borrow_mut();
        state.apply((volume, address.0), [LogRecord::of(entry)], Some(snapshots), references);
    }

    fn apply_extent(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        self.tree.state.borrow_mut().apply_extent((volume, address.0), extent, snapshots, references);
    }

    fn apply_move(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        references: &mut impl References,
    ) {
        let mut state = self.tree.state.borrow_mut();
        state.volumes.get_or_default(volume).history.keyed_since = state.keyed_since;
        state.apply(
            (volume, address.0),
            [LogRecord { is_move: true, ..LogRecord::of(entry) }],
            None,
            references,
        );
    }

    /// Inserts one record for any number of blocks, so nothing is ever left to do.
    fn apply_hole(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        version: Version,
        covered: HoleContext<'_>,
        references: &mut impl References,
    ) -> Option<(BlockAddress, u64)> {
        let blocks = (address.0, address.0 + count);
        self.tree.state.borrow_mut().apply_hole(volume, blocks, version, covered.snapshots, references);
        None
    }

    /// Merges release the snapshot's blocks later.
    fn drop_snapshot(
        &mut self,
        volume: VolumeId,
        _: Version,
        _: BlockAddress,
        snapshots: &[Version],
        _: &mut impl References,
    ) -> Option<BlockAddress> {
        self.set_snapshots(volume, snapshots);
        None
    }

    /// Merges release the volume's blocks later.
    fn drop_volume(&mut self, volume: VolumeId, _: &mut impl References) -> bool {
        self.tree.state.borrow_mut().drop_volume(volume);
        false
    }

    /// The sum of this and [`Map::held_blocks`] is never too low. The split between them is only as accurate as the
    /// last merges.
    fn mapped_blocks(&self, volume: VolumeId) -> u64 {
        let state = self.tree.state.borrow();
        state.volumes.get(&volume).map_or(0, |known| known.counted().saturating_sub(known.older))
    }

    fn total_mapped_blocks(&self) -> u64 {
        self.tree.state.borrow().totals().mapped_blocks
    }

    fn held_blocks(&self, volume: VolumeId) -> u64 {
        let state = self.tree.state.borrow();
        state.volumes.get(&volume).map_or(0, tree::VolumeState::held)
    }

    fn total_held_blocks(&self) -> u64 {
        self.tree.state.borrow().totals().held_blocks
    }

    fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> impl Future<Output = Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.entries_in(segment).await }
    }

    fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> impl Future<Output = Result<Changes, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.changed_since(volume, since, at, from, limit).await }
    }

    fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(Vec<ChangedRun>, BlockAddress), StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.history_since((volume, from.0), since, count).await }
    }

    /// Saves the manifest as of the request for the first piece. Holes are purged by merges instead.
    fn save(
        &mut self,
        from: SavePosition,
        _: impl Fn(VolumeId, Version) -> bool,
        bytes: &mut Vec<u8>,
    ) -> Option<SavePosition> {
        if from == SavePosition::START {
            self.saving = manifest::encode(&self.tree.state.borrow());
        }
        let record = self.saving.get(from.1 as usize)?;
        bytes.extend_from_slice(record);
        Some(SavePosition(VolumeId(0), from.1 + 1))
    }

    fn saved_bytes(&self) -> u64 {
        let state = self.tree.state.borrow();
        let jobs = state.jobs.iter().map(|job| 16 + 8 * job.inputs.len() as u64);
        let heads = 64 + 4 * state.dropped.len() as u64 + 32 * state.runs.len() as u64;
        heads
            + state.totals().saved_bytes
            + jobs.sum::<u64>()
            + state.table_bytes
            + manifest::extended_bytes(&state)
    }

    fn load(&mut self, reader: &mut Reader<'_>, _: u32, _: &Geometry) -> Result<bool, CutShort> {
        manifest::load(&mut self.tree.state.borrow_mut(), reader)
    }
}

/// The counts are nearly exact if the newer rows are at most the oldest run's rows divided by this.
const NEARLY_EXACT_DIVISOR: u64 = 64;

#[cfg(test)]
mod tests;
