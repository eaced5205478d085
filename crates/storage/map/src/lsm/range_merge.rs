//! Range merges: all runs' rows for a range of keys are merged into the oldest run, at a cost that does not depend on the size
//! of the map.
//!
//! A step rewrites about one table of the oldest run. The newer runs keep their tables, and get a gap for the range. It purges
//! only holes that are older than all rows of those runs.
//!
//! Invariant: for every key, the order of the runs is still log order, because no run is left out.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use super::cache::Cache;
use super::merge::{self, MergeOutput, MergeStep, Rules};
use super::merger::Kind;
use super::record::{END_OF_KEYS, Key, after};
use super::run::Run;
use super::storage::TableStorage;
use super::tree::{BOTTOM, State};
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::StoreError;

/// The inputs of a step.
struct Plan {
    /// The oldest run that is in force at the first key, and the positions of the tables that are rewritten.
    target: u64,
    positions: Range<usize>,
    newer: Vec<u64>,
    /// No other table of the target has any of these.
    keys: Range<Key>,
    /// Runs from this number on were flushed later.
    next_run: u64,
}

/// Merges the first of `keys`, and maybe some after them. Returns the key before which it has.
pub(super) async fn step<S: TableStorage>(
    (storage, state, cache): (&S, &RefCell<State>, &Rc<RefCell<Cache>>),
    keys: Range<Key>,
    may_forget: &impl Fn(VolumeId, Version) -> bool,
) -> Result<(MergeStep, Key), StoreError> {
    let (plan, sources, rules) = {
        let now = state.borrow();
        let Some((plan, target)) = Plan::of(&now, keys) else {
            drop(now);
            state.borrow_mut().hints.forget_before(u64::MAX);
            return Ok((MergeStep::default(), END_OF_KEYS));
        };
        let own = &target.tables()[plan.positions.clone()];
        let start = own.first().map_or(plan.keys.start, |first| first.meta.first);
        let newer = plan.newer.iter().filter_map(|number| now.run(*number));
        let newer = newer.map(|run| (run, &run.tables()[run.overlapping(&plan.keys)], plan.keys.start));
        let inputs = Vec::from_iter([(target, own, start)].into_iter().chain(newer));
        let tables = inputs.iter().flat_map(|(_, tables, _)| *tables);
        let rules = Rules {
            tables: tables.map(|table| (table.meta.id, table.clone())).collect(),
            kind: Kind::Range(plan.keys.start),
            is_all: true,
            has_presence: target.level != BOTTOM,
            oldest_above: merge::oldest_above(&now, |run| plan.newer.contains(&run)),
            may_forget,
            state,
        };
        let sources =
            inputs.iter().map(|(run, tables, start)| merge::source(tables, run.parts(*start..plan.keys.end)));
        let sources = sources.collect();
        (plan, sources, rules)
    };
    let (discards, late) = (state.borrow().damage.discards, state.borrow().late_records);
    let made = merge::make(storage, cache, sources, rules, async || Ok(None)).await?;
    let mut state = state.borrow_mut();
    state.was_overtaken = made.forgot_holes && state.late_records != late;
    if state.was_overtaken || state.damage.discards != discards {
        return Ok((merge::discard(made), plan.keys.start));
    }
    let done = state.restructure(|state| plan.install(state, made));
    merge::note_indexes(&state, cache);
    Ok(done)
}

impl Plan {
    fn of(state: &State, keys: Range<Key>) -> Option<(Self, &Run)> {
        // While the oldest run is being written, it has the keys before the position of that merge.
        let position =
            state.oldest_job().and_then(|job| state.run(*job.inputs.first()?)).map(|input| input.from);
        let (index, end) = match position {
            Some(position) if keys.start < position => (0, position),
            Some(_) => (1, END_OF_KEYS),
            None => (0, END_OF_KEYS),
        };
        let (target, newer) = state.runs.get(index..)?.split_first()?;
        let positions = tables_to_rewrite(target, &keys, state.options.table_blocks);
        let end = target.tables().get(positions.end).map_or(end, |next| next.meta.first);
        let newer = newer.iter().map(|run| run.number).collect();
        Some((
            Self { target: target.number, positions, newer, keys: keys.start..end, next_run: state.next_run },
            target,
        ))
    }

    fn install(self, state: &mut State, made: MergeOutput) -> (MergeStep, Key) {
        let merged = self.keys.start..made.until.unwrap_or(END_OF_KEYS).min(self.keys.end);
        made.account(state);
        let target = state.run_mut(self.target).expect("merges do not overlap");
        let mut gone = target.replace(self.positions, made.tables);
        let (first, last) = (gone.first(), gone.last());
        let start = first.map_or(merged.start, |first| first.meta.first.min(merged.start));
        target.remove_gaps(&(start..last.map_or(merged.end, |last| after(last.meta.last).max(merged.end))));
        for number in self.newer.iter().filter(|_| !mutant::is(Mutant::MergedRangeKept)) {
            gone.extend(state.run_mut(*number).into_iter().flat_map(|run| run.add_gap(merged.clone())));
        }
        gone.iter().for_each(|table| state.count_older(table, false));
        let is_in_job =
            |number| state.jobs.iter().any(|job| job.output == number || job.inputs.contains(&number));
        state.runs.retain(|run| !run.tables().is_empty() || is_in_job(run.number));
        state.hints.forget_among(&merged, self.next_run);
        merge::forget_dropped(state);
        (MergeStep { lost: made.lost, written_blocks: made.written_blocks }, merged.end)
    }
}

/// The positions of the table in which `keys` begin, and of its small neighbours. Each table takes a segment, so small ones must
/// not pile up.
fn tables_to_rewrite(run: &Run, keys: &Range<Key>, table_blocks: u32) -> Range<usize> {
    let tables = run.tables();
    let blocks =
        |positions: Range<usize>| tables[positions].iter().map(|table| table.meta.data_blocks).sum::<u32>();
    let first = tables.partition_point(|table| table.meta.last < keys.start);
    let start = first - usize::from(first > 0 && blocks(first - 1..first) <= table_blocks / 2);
    let mut end = first + usize::from(tables.get(first).is_some_and(|table| table.meta.first <= keys.start));
    let may_join = |end: usize| tables[end].meta.first < keys.end || blocks(end..end + 1) <= table_blocks / 2;
    while end < tables.len() && may_join(end) && blocks(start..end + 1) <= table_blocks * 3 / 2 {
        end += 1;
    }
    start..end
}
