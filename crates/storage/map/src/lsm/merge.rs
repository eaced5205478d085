//! Flushes and merges (compaction): a flush turns a memtable into a run, and a merge combines runs.
//!
//! The levels above the bottom are tiered: a fixed number of runs on one level merge into one run on the next. The
//! bottom is a single run. The runs above are merged into it when they reach a fraction of its size or become too many;
//! docs/internals/map.md has the arithmetic.
//!
//! A merge proceeds in steps. Each step writes one table from the next keys of the inputs, installs it in their place,
//! and records the key reached. A merge can therefore stop between any two steps, resumes from the manifest after a
//! restart, needs space for only one table, and frees its input tables one by one.
//!
//! Invariant: a run is merged only with adjacent runs, so the order of the runs is log order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::block::BlockBuilder;
use super::cache::{Cache, Pins, Unreadable};
use super::memtable::Memtable;
use super::merger::{Kind, Limits, Merger, Need};
use super::reclaimable::Hints;
use super::record::{END_OF_KEYS, History, Key};
use super::run::Run;
use super::storage::{TableId, TableStorage};
use super::sweep::{Missing, Source};
use super::table::{Table, TableBuilder, TableMeta};
use super::tree::{BOTTOM, Job, State, TreeOptions};
use gemel_array::Location;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::StoreError;

/// The result of a flush or of one merge step.
#[derive(Debug, Default)]
pub struct MergeStep {
    /// Locations that the map no longer references.
    pub lost: Vec<Location>,
    /// Blocks that were written.
    pub written_blocks: u64,
}

/// The tables that were written for the keys before `until`.
#[derive(Default)]
pub(super) struct MergeOutput {
    pub(super) tables: Vec<Rc<Table>>,
    /// `None` at the end of the inputs.
    pub(super) until: Option<Key>,
    pub(super) lost: Vec<Location>,
    counted: BTreeMap<VolumeId, i64>,
    savings: BTreeMap<VolumeId, i64>,
    hints: Hints,
    pub(super) written_blocks: u64,
    pub(super) forgot_holes: bool,
}

impl MergeOutput {
    /// Updates the volumes' counts for tables that replace others.
    pub(super) fn account(&self, state: &mut State) {
        for (volume, change) in &self.counted {
            if let Some(volume) = state.volumes.get_mut(volume) {
                volume.in_tables = volume.in_tables.saturating_add_signed(*change);
            }
        }
        self.account_tables(state);
    }

    pub(super) fn account_tables(&self, state: &mut State) {
        self.tables.iter().for_each(|table| state.count_older(table, true));
        for (volume, change) in &self.savings {
            if let Some(volume) = state.volumes.get_mut(volume) {
                volume.savings = volume.savings.saturating_add_signed(*change);
            }
        }
    }
}

/// The inputs of a step, and the rules for what it may drop.
pub(super) struct Rules<'a, F> {
    /// The input tables, which are not freed while the step holds them.
    pub(super) tables: BTreeMap<TableId, Rc<Table>>,
    pub(super) kind: Kind,
    /// No older records exist outside the inputs.
    pub(super) is_all: bool,
    pub(super) has_presence: bool,
    /// Per volume, the oldest version in the memtables and runs that are newer than the inputs.
    pub(super) oldest_above: BTreeMap<VolumeId, Version>,
    pub(super) may_forget: &'a F,
    pub(super) state: &'a RefCell<State>,
}

impl<F: Fn(VolumeId, Version) -> bool> Rules<'_, F> {
    /// The volume's snapshots; `None` if the volume was deleted.
    fn history(&self, volume: VolumeId) -> Option<History> {
        let state = self.state.borrow();
        let history = state.volumes.get(&volume).map(|state| state.history.clone());
        (!state.dropped.contains(&volume)).then(|| history.unwrap_or_default())
    }

    /// Whether a hole can be purged, because no data that it hides can reappear.
    fn may_forget(&self, volume: VolumeId, hole: Version) -> bool {
        self.is_all
            && !self.state.borrow().was_overtaken
            && self.oldest_above.get(&volume).is_none_or(|oldest| *oldest > hole)
            && (self.may_forget)(volume, hole)
    }
}

/// Writes the oldest frozen memtable to a run, if there is one.
pub(super) async fn flush<S: TableStorage>(
    storage: &S,
    state: &RefCell<State>,
    cache: &Rc<RefCell<Cache>>,
) -> Result<Option<MergeStep>, StoreError> {
    let Some(memtable) = state.borrow().frozen.front().cloned() else { return Ok(None) };
    let is_all = state.borrow().runs.is_empty();
    let rules = Rules {
        tables: BTreeMap::new(),
        kind: Kind::Flush,
        is_all,
        has_presence: true,
        oldest_above: BTreeMap::new(),
        may_forget: &|_: VolumeId, _: Version| false,
        state,
    };
    let made =
        make(storage, cache, vec![Source::of_memtable(memtable.clone())], rules, async || Ok(None)).await?;
    let mut state = state.borrow_mut();
    let is_there = state.frozen.front().is_some_and(|front| Arc::ptr_eq(front, &memtable));
    if !is_there || state.runs.is_empty() != is_all {
        return Ok(Some(discard(made))); // another flush finished first
    }
    state.frozen.pop_front();
    let turn = state.restructure(|state| install_flush(state, &memtable, made));
    note_indexes(&state, cache);
    Ok(Some(turn))
}

fn install_flush(state: &mut State, memtable: &Memtable, made: MergeOutput) -> MergeStep {
    let mut in_tables: BTreeMap<VolumeId, u64> = BTreeMap::new();
    for summary in made.tables.iter().flat_map(|table| &table.meta.volumes) {
        *in_tables.entry(summary.volume).or_default() += summary.counted;
    }
    for volume in memtable.volumes() {
        let Some(state) = state.volumes.get_mut(&volume) else { continue };
        let (counted, change) = (in_tables.get(&volume).copied(), made.counted.get(&volume).copied());
        let counted = counted.unwrap_or(0);
        let was = counted.saturating_add_signed(-change.unwrap_or(0));
        state.in_memory = state.in_memory.saturating_sub(was);
        state.in_tables += counted;
    }
    made.account_tables(state);
    if !made.tables.is_empty() {
        let mut run = Run::new(state.next_run, 0);
        state.next_run += 1;
        // The first run hides nothing.
        if !state.runs.is_empty() {
            state.hints.absorb(made.hints, run.number);
        }
        run.append(made.tables);
        state.runs.push(run);
    }
    MergeStep { lost: made.lost, written_blocks: made.written_blocks }
}

/// Abandons the output of a step.
pub(super) fn discard(made: MergeOutput) -> MergeStep {
    MergeStep { lost: Vec::new(), written_blocks: made.written_blocks }
}

/// Runs the next merge step, if there is anything to merge.
pub(super) async fn merge<S: TableStorage>(
    storage: &S,
    state: &RefCell<State>,
    cache: &Rc<RefCell<Cache>>,
    may_forget: &impl Fn(VolumeId, Version) -> bool,
) -> Result<Option<MergeStep>, StoreError> {
    begin(&mut state.borrow_mut());
    let (job, from, sources, rules, late) = {
        let state_now = state.borrow();
        let Some(job) = next_job(&state_now) else { return Ok(None) };
        let inputs: Vec<&Run> = job.inputs.iter().filter_map(|number| state_now.run(*number)).collect();
        let from = inputs.iter().map(|run| run.from).max().unwrap_or(END_OF_KEYS);
        let sources = inputs.iter().map(|run| source(run.tables(), run.parts(from..END_OF_KEYS)));
        let tables = inputs.iter().flat_map(|run| run.tables().iter());
        let oldest = state_now.runs.iter().find(|run| run.number != job.output);
        let is_all = oldest.is_some_and(|run| Some(&run.number) == job.inputs.first());
        let output = state_now.run(job.output);
        let rules = Rules {
            tables: tables.map(|table| (table.meta.id, table.clone())).collect(),
            kind: Kind::Step,
            is_all,
            has_presence: output.is_some_and(|run| run.level != BOTTOM),
            oldest_above: oldest_above(&state_now, |run| run != job.output && !job.inputs.contains(&run)),
            may_forget,
            state,
        };
        (job.clone(), from, sources.collect(), rules, state_now.late_records)
    };
    let discards = state.borrow().damage.discards;
    let made = make(storage, cache, sources, rules, async || Ok(None)).await?;
    let mut state = state.borrow_mut();
    let present = job.inputs.first().and_then(|number| state.run(*number)).map(|run| run.from);
    state.was_overtaken = made.forgot_holes && state.late_records != late;
    if present != Some(from)
        || !state.jobs.contains(&job)
        || state.was_overtaken
        || state.damage.discards != discards
    {
        return Ok(Some(discard(made)));
    }
    let turn = state.restructure(|state| install_merge(state, &job, from, made));
    note_indexes(&state, cache);
    Ok(Some(turn))
}

/// The rows of these tables for `parts`.
pub(super) fn source(
    tables: &[Rc<Table>],
    parts: impl Iterator<Item = Range<Key>>,
) -> Source<Arc<TableMeta>> {
    Source::of_run(tables.iter().map(|table| table.meta.clone()).collect(), parts)
}

/// Per volume, the oldest version among the memtables and the runs that `is_above` selects by number.
pub(super) fn oldest_above(state: &State, is_above: impl Fn(u64) -> bool) -> BTreeMap<VolumeId, Version> {
    let mut oldest: BTreeMap<VolumeId, Version> = BTreeMap::new();
    let mut note = |volume: VolumeId, version: Version| {
        let known = oldest.entry(volume).or_insert(version);
        *known = version.min(*known);
    };
    let memtables = state.memtables().filter(|_| !mutant::is(Mutant::HoleForgottenUnderMemtable));
    for memtable in memtables {
        memtable
            .volumes()
            .for_each(|volume| memtable.oldest(volume).into_iter().for_each(|v| note(volume, v)));
    }
    for run in state.runs.iter().filter(|run| is_above(run.number)) {
        let summaries = run.tables().iter().flat_map(|table| &table.meta.volumes);
        summaries.for_each(|summary| note(summary.volume, summary.smallest));
    }
    oldest
}

fn install_merge(state: &mut State, job: &Job, from: Key, made: MergeOutput) -> MergeStep {
    made.account(state);
    let until = made.until.unwrap_or(END_OF_KEYS);
    if let Some(output) = state.run_mut(job.output) {
        // A gap may reach beyond the output's tables, where a range merge has put rows into the inputs since.
        output.remove_gaps(&(from..END_OF_KEYS));
        output.append(made.tables);
    }
    let mut gone = Vec::new();
    for number in &job.inputs {
        let Some(run) = state.run_mut(*number) else { continue };
        run.from = until;
        let passed = run.tables().partition_point(|table| table.meta.last < until);
        gone.extend(run.replace(0..passed, Vec::new()));
    }
    for table in gone {
        state.count_older(&table, false);
    }
    if until == END_OF_KEYS {
        if state.oldest_job() == Some(job) {
            state.hints.forget_before(job.output);
        }
        let is_blank = |run: &Run| run.number == job.output && run.tables().is_empty();
        state.runs.retain(|run| !job.inputs.contains(&run.number) && !is_blank(run));
        state.jobs.retain(|other| other != job);
        forget_dropped(state);
    }
    MergeStep { lost: made.lost, written_blocks: made.written_blocks }
}

/// Forgets the deleted volumes that have no records left.
pub(super) fn forget_dropped(state: &mut State) {
    let dropped = std::mem::take(&mut state.dropped);
    let is_left = |volume: &VolumeId| {
        state.memtables().any(|memtable| memtable.oldest(*volume).is_some())
            || state.tables().any(|table| table.meta.summary(*volume).is_some())
    };
    let left = dropped.into_iter().filter(is_left).collect();
    state.dropped = left;
}

/// Starts the merges that are due.
pub(super) fn begin(state: &mut State) {
    if state.runs.len() < state.options.tier_runs.min(state.options.last_tier_runs) {
        return;
    }
    let free = |state: &State, run: &Run| {
        !state.jobs.iter().any(|job| job.output == run.number || job.inputs.contains(&run.number))
    };
    for level in 0..state.options.tiers {
        let is_last = level + 1 == state.options.tiers;
        let due = if is_last { state.options.last_tier_runs } else { state.options.tier_runs };
        let at_level = |run: &&Run| run.level == level && free(state, run);
        let here: Vec<u64> = state.runs.iter().filter(at_level).map(|run| run.number).collect();
        if here.len() < due.min(state.options.tier_runs) {
            continue;
        }
        // All older runs down to the bottom. They can be merged if none of them is being merged already.
        let newest = here.last().copied().unwrap_or(0);
        let older: Vec<&Run> = {
            let end = state.runs.iter().position(|run| run.number == newest).map_or(0, |index| index + 1);
            state.runs[..end].iter().collect()
        };
        let is_free = older.iter().all(|run| free(state, run));
        let bottom: u64 = older.iter().filter(|run| run.level == BOTTOM).map(|run| run.rows()).sum();
        let above: u64 = older.iter().filter(|run| run.level != BOTTOM).map(|run| run.rows()).sum();
        let (inputs, output_level) =
            if is_free && (above >= bottom / state.options.bottom_part || is_last && here.len() >= due) {
                (older.iter().map(|run| run.number).collect(), BOTTOM)
            } else if !is_last && is_run_of_neighbours(state, &here) {
                (here, level + 1)
            } else {
                continue;
            };
        start(state, inputs, output_level);
    }
}

fn is_run_of_neighbours(state: &State, numbers: &[u64]) -> bool {
    let position = |number: &u64| state.runs.iter().position(|run| run.number == *number);
    let positions: Vec<Option<usize>> = numbers.iter().map(position).collect();
    positions.windows(2).all(|pair| pair[0].map(|index| index + 1) == pair[1])
}

fn start(state: &mut State, inputs: Vec<u64>, level: u8) {
    let first = inputs.first().and_then(|first| state.runs.iter().position(|run| run.number == *first));
    let Some(first) = first else { return };
    let number = state.next_run;
    state.next_run += 1;
    state.restructure(|state| {
        state.runs.insert(first, Run::new(number, level));
        state.jobs.push(Job { inputs, output: number });
    });
}

/// Starts the merge into the bottom before it is due. Returns false if a merge is already in progress.
pub(super) fn begin_bottom(state: &mut State) -> bool {
    if !state.jobs.is_empty() {
        return false;
    }
    if !state.runs.is_empty() {
        let all = state.runs.iter().map(|run| run.number).collect();
        start(state, all, BOTTOM);
    }
    true
}

/// Picks the merge at the lowest level, because it is the shortest.
fn next_job(state: &State) -> Option<Job> {
    let level = |job: &&Job| state.run(job.output).map_or(BOTTOM, |run| run.level);
    state.jobs.iter().min_by_key(level).cloned()
}

pub(super) fn note_indexes(state: &State, cache: &Rc<RefCell<Cache>>) {
    let mut cache = cache.borrow_mut();
    cache.max_blocks = 2 * state.data_blocks as usize + 64;
    for table in state.tables().filter(|table| table.used.get() == NEW) {
        cache.note_index(table);
    }
}

/// Writes tables from sources: all of a flush, one of a merge step, or those of a range. At their end, `more` may give
/// sources of higher keys.
pub(super) async fn make<S: TableStorage, F: Fn(VolumeId, Version) -> bool>(
    storage: &S,
    cache: &Rc<RefCell<Cache>>,
    sources: Vec<Source<Arc<TableMeta>>>,
    rules: Rules<'_, F>,
    mut more: impl AsyncFnMut() -> Result<Option<Vec<Source<Arc<TableMeta>>>>, StoreError>,
) -> Result<MergeOutput, StoreError> {
    let TreeOptions { table_blocks, block_rows, .. } = rules.state.borrow().options;
    let begin = || {
        let block = BlockBuilder::new(block_rows);
        let builder = TableBuilder::new(new_table(rules.state), rules.has_presence, block);
        let table = Some(builder.id());
        if rules.kind != Kind::Flush {
            rules.state.borrow_mut().merged_table = table;
        }
        (builder, Unfinished { storage, table })
    };
    let (builder, mut unfinished) = begin();
    let splits_holes = rules.state.borrow().splits_holes;
    let limits = Limits { is_all: rules.is_all, table_blocks, kind: rules.kind, splits_holes };
    let mut merger = Box::new(Merger::new(sources, builder, limits));
    let mut made = MergeOutput::default();
    let until = loop {
        let blocks = if storage.offloads(JOB_BLOCKS as usize * BLOCK_COST_BYTES) { JOB_BLOCKS } else { 1 };
        let need;
        (need, merger) = storage
            .compute(blocks as usize * BLOCK_COST_BYTES, move || (merger.advance(blocks), merger))
            .await;
        match need {
            Need::Read(missing) => {
                let (Missing::Index(meta) | Missing::Blocks(meta, _)) = missing.clone();
                let loading = load(storage, cache, &rules.tables, missing, &mut merger);
                loading.await.inspect_err(|_| rules.state.borrow_mut().damage.note(meta.id))?;
            }
            Need::History(volume) => _ = merger.histories.insert(volume, rules.history(volume)),
            Need::Hole(volume, hole) => merger.answer_hole(volume, hole, rules.may_forget(volume, hole)),
            Need::Pause => {
                storage.next_slice().await;
                if merger.builder.ready.len() >= APPEND_BYTES {
                    append(storage, &mut merger.builder, &mut made).await?;
                }
            }
            Need::NextTable => {
                complete(&mut unfinished, &mut merger.builder, &mut made, rules.state).await?;
                (merger.builder, unfinished) = begin();
            }
            Need::End(until) => match more().await? {
                Some(sources) => merger.continue_with(sources),
                None => break until,
            },
        }
    };
    complete(&mut unfinished, &mut merger.builder, &mut made, rules.state).await?;
    let Merger { lost, counted, savings, hints, forgot_holes, closed_at, .. } = *merger;
    let until = closed_at.or(Some(until)).filter(|until| *until != END_OF_KEYS);
    Ok(MergeOutput { until, lost, counted, savings, hints, forgot_holes, ..made })
}

/// Reads what a merger lacks.
async fn load<S: TableStorage>(
    storage: &S,
    cache: &Rc<RefCell<Cache>>,
    tables: &BTreeMap<TableId, Rc<Table>>,
    missing: Missing<Arc<TableMeta>>,
    merger: &mut Merger,
) -> Result<(), StoreError> {
    if merger.loaded.is_invalid.get() {
        return Err(unreadable(Unreadable { block: None, error: None }));
    }
    let missing = match missing {
        Missing::Index(meta) => Missing::Index(tables[&meta.id].clone()),
        Missing::Blocks(meta, blocks) => Missing::Blocks(tables[&meta.id].clone(), blocks),
    };
    let pins = Pins::new(cache.clone(), false);
    pins.fetch(storage, &missing).await.map_err(unreadable)?;
    let (blocks, indexes) = pins.into_parts();
    merger.loaded.blocks.get_mut().extend(blocks);
    merger.loaded.indexes.extend(indexes);
    Ok(())
}

fn new_table(state: &RefCell<State>) -> TableId {
    let mut state = state.borrow_mut();
    state.next_table += 1;
    TableId(state.next_table - 1)
}

async fn append<S: TableStorage>(
    storage: &S,
    builder: &mut TableBuilder,
    made: &mut MergeOutput,
) -> Result<(), StoreError> {
    let blocks = Bytes::from(std::mem::take(&mut builder.ready));
    made.written_blocks += (blocks.len() / BLOCK_SIZE) as u64;
    storage.append(builder.id(), blocks).await
}

/// A table that is being written. It is abandoned if the step is.
struct Unfinished<'a, S: TableStorage> {
    storage: &'a S,
    table: Option<TableId>,
}

impl<S: TableStorage> Drop for Unfinished<'_, S> {
    fn drop(&mut self) {
        self.table.into_iter().for_each(|table| self.storage.abandon(table));
    }
}

async fn complete<S: TableStorage>(
    unfinished: &mut Unfinished<'_, S>,
    builder: &mut TableBuilder,
    made: &mut MergeOutput,
    state: &RefCell<State>,
) -> Result<(), StoreError> {
    let Some((meta, index)) = builder.finish() else { return Ok(()) };
    append(unfinished.storage, builder, made).await?;
    unfinished.storage.finish(meta.id).await?;
    unfinished.table = None;
    let table = Table::new(meta, Some(index), state.borrow().retired.clone());
    table.used.set(NEW);
    made.tables.push(Rc::new(table));
    Ok(())
}

/// A merge cannot continue past unreadable data. Its inputs stay, and lookups report the affected blocks.
fn unreadable(unreadable: Unreadable) -> StoreError {
    match unreadable.error {
        Some(StoreError::Offline) => StoreError::Offline,
        _ => StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) },
    }
}

/// A table whose index has not been counted yet.
const NEW: u64 = u64::MAX;
/// The least that is appended at a time. The storage collects it into stripes.
const APPEND_BYTES: usize = 2 * BLOCK_SIZE;

/// The blocks that another thread makes at a time.
const JOB_BLOCKS: u32 = 16;

/// Making a block takes as long as copying this many bytes.
const BLOCK_COST_BYTES: usize = 32 * BLOCK_SIZE;

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::lsm::{LsmMap, MemoryTables};
    use crate::{Lineage, MapEntry, MapValue, Uncounted};

    const VOLUME: VolumeId = VolumeId(1);

    #[test]
    fn a_gap_in_the_output_of_a_merge_hides_no_rows_that_follow() {
        let options = TreeOptions { block_rows: 4, table_blocks: 4, ..TreeOptions::default() };
        let tree = LsmMap::new(MemoryTables::default(), options);
        let entry = MapEntry { version: Version::default(), value: MapValue::Lost };
        (0..400).for_each(|index| tree.apply(VOLUME, BlockAddress(2 * index), entry, &[], &mut Uncounted));
        tree.freeze();
        while tree.flush().now_or_never().unwrap().unwrap().is_some() {}
        assert!(tree.begin_bottom_merge());
        let step = || tree.merge(|_, _| false).now_or_never().unwrap().unwrap().is_some();
        assert!(step());
        // As a range merge leaves it, which had no limit.
        let last = {
            let mut state = tree.tree.state.borrow_mut();
            let number = state.jobs[0].output;
            let output = state.run_mut(number).unwrap();
            let last = output.tables()[0].meta.last;
            output.add_gap(last..END_OF_KEYS);
            last.1
        };
        while step() {}
        for address in (0..800).step_by(2).filter(|address| *address != last) {
            let looking = tree.run_from(&Lineage::newest(VOLUME), BlockAddress(address));
            assert!(looking.now_or_never().unwrap().unwrap().1, "block {address} is lost");
        }
    }
}
