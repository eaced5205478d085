//! Lookups: each is attempted with the data in memory, reads what is missing, and is retried.
//!
//! An attempt never waits. The attempt that succeeds therefore returns the state at the instant it completes, whatever
//! was applied, flushed or merged during the reads. Only runs that have the block are read, and none that is older than
//! needed ([`super::collector`]).

mod salvage;
mod scans;

use std::cell::{OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::join_all;

use super::super::{Layers, Lineage, MapEntry, MapExtent, View, is_next_in_extent};
use super::Entries;
use super::block::Head;
use super::cache::{Cache, HashMap, Pins, Unreadable};
use super::collector::{Collector, MAX_KEPT_RECORDS, Wanted};
use super::record::{Key, LogRecord, Row, shown_at};
use super::search::Results;
use super::storage::{TableId, TableStorage};
use super::sweep::Missing;
use super::table::Table;
use super::tree::State;
use gemel_array::SegmentIndex;
use gemel_base::runtime::yield_now;
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_store_api::source::SourceLink;
use gemel_store_api::{ChangedRun, Changes, StoreError};

/// The parts of a tree that a lookup needs. It borrows nothing.
pub(super) struct Tree<S> {
    pub(super) storage: S,
    pub(super) state: RefCell<State>,
    pub(super) cache: Rc<RefCell<Cache>>,
    /// Memory that each attempt uses again.
    pub(super) collector: RefCell<Collector>,
    pub(super) shown: RefCell<Vec<VisibleBlock>>,
    /// What other threads have found, from the first searcher on.
    pub(super) searched: OnceCell<Arc<Results>>,
}

/// The result of a lookup for one block, with the volume that owns the entry.
pub enum VisibleBlock {
    /// The block has no entry.
    Nothing,
    /// Its own entry.
    Entry(VolumeId, MapEntry),
    /// An extent that covers this block and the following ones.
    Extent(VolumeId, Box<MapExtent>),
    /// An earlier block's extent covers it.
    InExtent,
}

impl VisibleBlock {
    fn is_nothing(&self) -> bool {
        matches!(self, Self::Nothing)
    }

    /// Sets the entry, unless a nearer view has already provided one.
    fn or_entry(&mut self, volume: VolumeId, entry: MapEntry) {
        if self.is_nothing() {
            *self = Self::Entry(volume, entry);
        }
    }
}

/// Why an attempt did not succeed.
enum Stop {
    Missing(Vec<Missing>),
    Failed(StoreError),
}

/// One lookup: what it has read, and what it could not read.
struct Attempt<'t, S> {
    tree: &'t Tree<S>,
    pins: Pins,
    bad: HashMap<(TableId, Option<u32>), Option<StoreError>>,
}

impl<S: TableStorage> Tree<S> {
    /// Retries until all needed data is in memory.
    async fn attempt<T>(
        &self,
        mut attempt: impl FnMut(&State, &Attempt<'_, S>) -> Result<T, Stop>,
    ) -> Result<T, StoreError> {
        let pins = Pins::new(self.cache.clone(), true);
        let mut this = Attempt { tree: self, pins, bad: HashMap::default() };
        loop {
            let tried = attempt(&self.state.borrow(), &this);
            match tried {
                Ok(found) => return Ok(found),
                Err(Stop::Failed(error)) => return Err(error),
                Err(Stop::Missing(missing)) => Box::pin(this.fetch(missing)).await,
            }
        }
    }

    /// Looks up a range of blocks, stopping at the first that cannot be looked up. Also returns that block's error.
    pub(super) async fn show(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
    ) -> Result<(Vec<VisibleBlock>, Option<StoreError>), StoreError> {
        let blocks = address.0..address.0 + count;
        self.attempt(|state, attempt| match attempt.shown(state, lineage, blocks.clone()) {
            Err(Stop::Failed(_)) => attempt.shown_until_error(state, lineage, blocks.clone()),
            shown => Ok((shown?, None)),
        })
        .await
    }

    /// Implements [`super::LsmMap::try_show`].
    pub(super) fn try_show(
        &self,
        lineage: &Lineage,
        blocks: Range<u64>,
        found: impl FnMut(VisibleBlock),
    ) -> bool {
        let attempt =
            Attempt { tree: self, pins: Pins::new(self.cache.clone(), true), bad: HashMap::default() };
        let mut all = self.shown.borrow_mut();
        let is_complete = attempt.show_in(&self.state.borrow(), lineage, blocks, &mut all).is_ok();
        all.drain(..).filter(|_| is_complete).for_each(found);
        all.shrink_to(MAX_KEPT_RECORDS);
        is_complete
    }

    /// Implements [`super::LsmMap::look_up`].
    pub(super) async fn look_up(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        mut found: impl FnMut(BlockAddress, Option<(VolumeId, MapEntry)>),
    ) -> Result<(), StoreError> {
        let (all, error) = self.show(lineage, address, count).await?;
        for (block, shown) in (address.0..).map(BlockAddress).zip(all) {
            match shown {
                VisibleBlock::Nothing => found(block, None),
                VisibleBlock::Entry(volume, entry) => found(block, Some((volume, entry))),
                VisibleBlock::Extent(volume, extent) => {
                    for (offset, entry) in (0..).zip(extent.entries()) {
                        found(block.offset(offset), Some((volume, entry)));
                    }
                }
                VisibleBlock::InExtent => {}
            }
        }
        error.map_or(Ok(()), Err)
    }

    /// Implements [`super::LsmMap::look_up_version`].
    pub(super) async fn look_up_version(
        &self,
        (volume, address): Key,
        version: Version,
    ) -> Result<Option<MapEntry>, StoreError> {
        self.attempt(|state, attempt| {
            let kept = attempt.entries(state, (volume, address), version)?;
            Ok(kept.iter().find(|kept| kept.version == version).map(LogRecord::entry))
        })
        .await
    }

    /// For each block version: its entry if it is kept, and whether a newer one exists. The lookups share their reads, and
    /// an extent takes one. Each result was valid at some instant during the call.
    pub(super) async fn look_up_versions(
        &self,
        blocks: &[BlockIdentity],
    ) -> Result<Vec<Option<(MapEntry, bool)>>, StoreError> {
        let mut attempt = Attempt {
            tree: self,
            pins: Pins::new(self.cache.clone(), self.cache.borrow().holds_map()),
            bad: HashMap::default(),
        };
        let (mut found, mut open, mut end) = (vec![None; blocks.len()], Vec::with_capacity(blocks.len()), 0);
        for extent in blocks.chunk_by(is_next_in_extent) {
            open.push(end..end + extent.len());
            end += extent.len();
        }
        while !open.is_empty() {
            let mut missing = Vec::new();
            for extent in std::mem::take(&mut open) {
                let BlockIdentity { volume, address, version } = blocks[extent.start];
                let keep = |block, kept: &[LogRecord]| {
                    let is_older = kept.iter().any(|kept| kept.version > version);
                    found[extent.start + (block - address.0) as usize] =
                        kept.iter().find(|kept| kept.version == version).map(|kept| (kept.entry(), is_older));
                };
                let addresses = address.0..address.0 + extent.len() as u64;
                match attempt.gather(&self.state.borrow(), volume, addresses, Wanted::From(version), keep) {
                    Ok(_) => {}
                    Err(Stop::Failed(error)) => return Err(error),
                    Err(Stop::Missing(more)) => {
                        missing.extend(more);
                        open.push(extent);
                    }
                }
            }
            attempt.fetch(missing).await;
        }
        Ok(found)
    }

    /// Implements [`super::LsmMap::run_from`].
    pub(super) async fn run_from(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
    ) -> Result<(u64, bool), StoreError> {
        self.attempt(|state, attempt| {
            let mut length = u64::MAX - address.0;
            for layer in lineage.layers() {
                let link = SourceLink::of_origin((layer.0.volume, layer.0.at));
                if let Some(link) = link.filter(|link| address.0 < link.blocks) {
                    return Ok((length.min(link.blocks - address.0), true));
                }
                let (alike, is_mapped) = attempt.alike(state, layer, address.0)?;
                length = length.min(alike);
                if let Some(is_mapped) = is_mapped {
                    return Ok((length, is_mapped));
                }
            }
            Ok((length, false))
        })
        .await
    }

    /// Implements [`super::LsmMap::changed_since`]. A table that `since` covers entirely is
    /// read only where other tables have changes.
    pub(super) async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.attempt(|state, attempt| attempt.changed_since(state, (volume, from.0), (since, at), limit))
            .await
    }

    /// Implements [`super::LsmMap::history_since`].
    pub(super) async fn history_since(
        &self,
        (volume, from): Key,
        since: Version,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError> {
        self.attempt(|state, attempt| {
            let (mut history, mut looked_at) = (Vec::new(), 0);
            let (mut block, end) = (from, from.saturating_add(count));
            while block < end && looked_at < ROWS_PER_CALL {
                let some = block..end.min(block.saturating_add(HISTORIES_AT_A_TIME));
                block = some.end;
                attempt.gather(state, volume, some, Wanted::From(Version::default()), |address, kept| {
                    looked_at += kept.len();
                    let entries = kept.iter().map(|kept| (kept.version, kept.is_mapped()));
                    history.extend(ChangedRun::history_since(since, BlockAddress(address), entries));
                })?;
            }
            Ok((history, BlockAddress(block)))
        })
        .await
    }

    /// Implements [`super::LsmMap::entries_in`]. It reads the whole map.
    pub(super) async fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
        let mut from = Some((VolumeId(0), 0));
        let mut candidates = Vec::new();
        while let Some(key) = from {
            let part = |state: &State, attempt: &Attempt<'_, S>| attempt.candidates_in(state, key, segment);
            let (found, next) = self.attempt(part).await?;
            candidates.extend(found);
            from = next;
            yield_now().await;
        }
        let mut inside = Vec::new();
        for (volume, address, version) in candidates {
            let entry = self.look_up_version((volume, address), version).await?;
            let is_inside =
                |entry: &MapEntry| entry.value.place().is_some_and(|place| place.segment() == segment);
            inside.extend(entry.filter(is_inside).map(|entry| (volume, BlockAddress(address), entry)));
        }
        Ok(inside)
    }

    /// The entries in a bounded part of the map starting at `from`, and the key at which to
    /// continue.
    pub(super) async fn entries_from(&self, from: Key) -> Result<Entries, StoreError> {
        self.attempt(|state, attempt| attempt.entries_from(state, from)).await
    }

    /// Looks up which of these blocks are allocated, and caches the result.
    pub(super) async fn learn_space(&self, (volume, address): Key, count: u64) -> Result<(), StoreError> {
        let lineage = Lineage::newest(volume);
        let limit = self.state.borrow().options.mixed_regions;
        let mark = |block: BlockAddress, shown: Option<(VolumeId, MapEntry)>| {
            let entry = shown.map(|(_, entry)| entry).filter(|entry| entry.value.is_whole_block());
            if let (Some(entry), Some(volume)) = (entry, self.state.borrow_mut().volumes.get_mut(&volume)) {
                volume.space.mark(block.0, entry.version, limit);
            }
        };
        self.look_up(&lineage, BlockAddress(address), count, mark).await
    }
}

impl<S: TableStorage> Attempt<'_, S> {
    async fn fetch(&mut self, missing: Vec<Missing>) {
        let mut wanted: Vec<Missing> = Vec::new();
        for missing in missing {
            if !wanted.iter().any(|other| key_of(other) == key_of(&missing)) {
                wanted.push(missing);
            }
        }
        if wanted.len() > 1 {
            self.pins.fetch_adjacent(&self.tree.storage, &mut wanted).await;
        }
        let reads = wanted.iter().map(|missing| self.pins.fetch(&self.tree.storage, missing));
        let results: Vec<Result<(), Unreadable>> = join_all(reads).await;
        for (missing, result) in wanted.iter().zip(results) {
            if let Err(unreadable) = result {
                self.bad.insert((key_of(missing).0, unreadable.block), unreadable.error);
            }
        }
    }

    /// Requests a read of `missing`, or fails the lookup if that read has already failed.
    fn stop(&self, missing: Missing, (volume, address): Key) -> Stop {
        match self.bad.get(&key_of(&missing)) {
            None => Stop::Missing(vec![missing]),
            Some(Some(StoreError::Offline)) => Stop::Failed(StoreError::Offline),
            Some(_) => Stop::Failed(StoreError::Medium { volume, address: BlockAddress(address) }),
        }
    }

    /// For each block, the entry from the first view that has one.
    fn shown(&self, state: &State, lineage: &Lineage, blocks: Range<u64>) -> Result<Vec<VisibleBlock>, Stop> {
        let mut all = Vec::new();
        self.show_in(state, lineage, blocks, &mut all).map(|()| all)
    }

    /// The same into an empty list.
    fn show_in(
        &self,
        state: &State,
        lineage: &Lineage,
        blocks: Range<u64>,
        all: &mut Vec<VisibleBlock>,
    ) -> Result<(), Stop> {
        all.extend(blocks.clone().map(|_| VisibleBlock::Nothing));
        for (View { volume, at }, floor) in lineage.layers() {
            let unknown = all
                .iter()
                .position(VisibleBlock::is_nothing)
                .zip(all.iter().rposition(VisibleBlock::is_nothing));
            let Some((first, last)) = unknown else { break };
            let unknown = blocks.start + first as u64..blocks.start + last as u64 + 1;
            for (suspect, through) in state.damage.suspect_among(volume, unknown.clone()) {
                let open = suspect.filter(|address| all[(address - blocks.start) as usize].is_nothing());
                { open }.try_for_each(|address| self.require_newer(state, (volume, address), at, through))?;
            }
            let extents = self.gather(state, volume, unknown, Wanted::ShownAt(at), |address, kept| {
                if let Some(shown) = shown_at(kept, at).filter(|shown| Some(shown.version) > floor) {
                    all[(address - blocks.start) as usize].or_entry(volume, shown.entry());
                }
            })?;
            for (address, extent) in extents.into_iter().filter(|(_, extent)| Some(extent.version) > floor) {
                let here = &mut all[(address - blocks.start) as usize..][..extent.checksums.len()];
                if here.iter().all(VisibleBlock::is_nothing) {
                    here.fill_with(|| VisibleBlock::InExtent);
                    here[0] = VisibleBlock::Extent(volume, Box::new(extent));
                } else {
                    here.iter_mut()
                        .zip(extent.entries())
                        .for_each(|(shown, entry)| shown.or_entry(volume, entry));
                }
            }
        }
        Ok(())
    }

    /// Fails unless the view at `at` shows an entry after `through`, which no lost row can have hidden.
    fn require_newer(
        &self,
        state: &State,
        (volume, address): Key,
        at: Version,
        through: Version,
    ) -> Result<(), Stop> {
        let mut is_newer = false;
        self.gather(state, volume, address..address + 1, Wanted::ShownAt(at), |_, kept| {
            is_newer = shown_at(kept, at).is_some_and(|shown| shown.version > through);
        })?;
        is_newer
            .then_some(())
            .ok_or(Stop::Failed(StoreError::Medium { volume, address: BlockAddress(address) }))
    }

    /// The fallback if part of the map is unreadable: looks up block by block, up to the first one that needs that
    /// part.
    fn shown_until_error(
        &self,
        state: &State,
        lineage: &Lineage,
        blocks: Range<u64>,
    ) -> Result<(Vec<VisibleBlock>, Option<StoreError>), Stop> {
        let mut all = Vec::new();
        for block in blocks {
            match self.shown(state, lineage, block..block + 1) {
                Err(Stop::Failed(error)) => return Ok((all, Some(error))),
                shown => all.extend(shown?),
            }
        }
        Ok((all, None))
    }

    /// The entries of a block from a version on.
    fn entries(&self, state: &State, (volume, address): Key, from: Version) -> Result<Vec<LogRecord>, Stop> {
        let mut entries = Vec::new();
        self.gather(state, volume, address..address + 1, Wanted::From(from), |_, kept| entries.extend(kept))?;
        Ok(entries)
    }

    /// Calls `found` with the wanted entries of each block that has any, as [`Collector::resolve`] does.
    fn gather(
        &self,
        state: &State,
        volume: VolumeId,
        blocks: Range<u64>,
        wanted: Wanted,
        found: impl FnMut(u64, &[LogRecord]),
    ) -> Result<Vec<(u64, MapExtent)>, Stop> {
        let Some(volume_state) = state.volumes.get(&volume) else { return Ok(Vec::new()) };
        let (mut collector, mut missing) = (self.tree.collector.borrow_mut(), Vec::new());
        collector.begin(blocks.clone(), wanted);
        state.memtables().for_each(|memtable| {
            memtable.rows_overlapping(volume, &blocks, |row| collector.take(&row, &blocks));
            collector.next_source();
        });
        let searched = self.tree.searched.get().and_then(|results| results.of(volume, &blocks));
        for run in state.runs.iter().rev() {
            run.for_tables_of(volume, &blocks, |table, here| {
                let Some(summary) = table.meta.summary(volume) else { return };
                let open = collector.open_to(summary.greatest);
                let open = open.start.max(here.start)..open.end.min(here.end);
                if open.is_empty() {
                    return;
                }
                let Some((rows, hits)) = searched.as_ref().and_then(|found| found.rows_of(table.meta.id))
                else {
                    return self.rows_in(table, (volume, &open), &mut collector, &mut missing);
                };
                table.used.set(1);
                self.tree.cache.borrow_mut().hits += hits;
                let overlapping = rows.iter().filter(|row| row.start < open.end && open.start < row.end);
                overlapping.for_each(|row| collector.take(row, &open));
            });
            collector.next_source();
            if wanted == Wanted::ShownAt(Version::GREATEST)
                && blocks.end == blocks.start + 1
                && !missing.is_empty()
            {
                break; // the newest source usually decides, so nothing else has to be read
            }
        }
        if let Some(bad) = missing.iter().find(|missing| self.bad.contains_key(&key_of(missing))) {
            return Err(self.stop(bad.clone(), (volume, blocks.start)));
        }
        if !missing.is_empty() {
            return Err(Stop::Missing(missing));
        }
        Ok(collector.resolve(&volume_state.history, found))
    }

    /// Collects the rows of a table that overlap `blocks`, and the reads needed to get all of them.
    fn rows_in(
        &self,
        table: &Rc<Table>,
        (volume, blocks): (VolumeId, &Range<u64>),
        collector: &mut Collector,
        missing: &mut Vec<Missing>,
    ) {
        let mut of_volume = |row: Row| {
            if row.volume == volume {
                collector.take(&row, blocks);
            }
        };
        let searched = self.pins.with_index(table, |index| {
            for number in index.blocks_with(volume, blocks) {
                let read = |head: &Head, bytes: &[u8]| head.rows_overlapping(bytes, blocks, &mut of_volume);
                if self.pins.with_block((table.meta.id, number), read).flatten().is_none() {
                    missing.push(Missing::Blocks(table.clone(), number..number + 1));
                }
            }
        });
        if searched.is_none() {
            missing.push(Missing::Index(table.clone()));
        }
    }
}

fn key_of(missing: &Missing) -> (TableId, Option<u32>) {
    match missing {
        Missing::Index(table) => (table.meta.id, None),
        Missing::Blocks(table, blocks) => (table.meta.id, Some(blocks.start)),
    }
}

/// Blocks whose full histories are gathered together. Each may have thousands of entries.
const HISTORIES_AT_A_TIME: u64 = 8;
const ROWS_PER_CALL: usize = 2048;
