//! Builds the bottom run from sorted entries and the memtable, which has the log records that follow them.
//!
//! It holds only a few entries at a time, and writes each row once. The tables are full, and the counts exact. Log records for which
//! the memtable has no space are *spilled* to temporary tables until then.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::iter::once;
use std::rc::Rc;
use std::sync::Arc;

use gemel_base::units::{Version, VolumeId};
use gemel_store_api::StoreError;

use super::memtable::Memtable;
use super::merge::{self, MergeStep, Rules};
use super::merger::Kind;
use super::record::{ALL_KEYS, END_OF_KEYS, Key, LogRecord, Row, after};
use super::run::Run;
use super::sweep::Source;
use super::table::Table;
use super::tree::{BOTTOM, State};
use super::{LsmMap, TableStorage};
use crate::MapEntry;

impl<S: TableStorage> LsmMap<S> {
    /// Merges the memtable into the spilled records. Only [`Self::import`] reads those.
    ///
    /// # Errors
    /// That of the storage. The map is then unusable.
    pub async fn spill(&self) -> Result<MergeStep, StoreError> {
        let state = &self.tree.state;
        let (spilled, memtable) = self.take_replayed();
        let sources = vec![merge::source(&spilled, once(ALL_KEYS)), Source::of_memtable(Arc::new(memtable))];
        let rules = rules(state, spilled, false);
        let made =
            merge::make(&self.tree.storage, &self.tree.cache, sources, rules, async || Ok(None)).await?;
        self.take_retired().into_iter().for_each(|table| self.tree.storage.abandon(table));
        state.borrow_mut().spilled = made.tables;
        Ok(MergeStep { lost: made.lost, written_blocks: made.written_blocks })
    }

    /// The blocks that the spilled records take.
    pub fn spilled_blocks(&self) -> u32 {
        let state = self.tree.state.borrow();
        state.spilled.iter().map(|table| table.meta.data_blocks + table.meta.footer_blocks).sum()
    }

    /// Imports entries into a map that has never been flushed. Each call of `next` gives all entries of the next blocks, sorted
    /// by key, and none at the end. The caller counts their locations.
    ///
    /// # Errors
    /// That of `next` or of the storage. The map is then unusable.
    pub async fn import(
        &self,
        mut next: impl AsyncFnMut() -> Result<Vec<(Key, MapEntry)>, StoreError>,
    ) -> Result<MergeStep, StoreError> {
        let (state, mut from) = (&self.tree.state, ALL_KEYS.start);
        let ((spilled, memtable), mut rows) = (self.take_replayed(), Vec::new());
        let rules = rules(state, spilled.clone(), true);
        let sources = async move || {
            if from == END_OF_KEYS {
                return Ok(None);
            }
            if rows.is_empty() {
                rows.extend(next().await?.into_iter().map(|((volume, start), entry)| Row {
                    volume,
                    start,
                    end: start + 1,
                    order: 0,
                    record: LogRecord::of(entry),
                }));
            }
            let (start, (mut newer, until)) = (from, memtable.rows_from(from, MEMTABLE_ROWS));
            from = rows.last().map_or(until, |last| after(last.key()).min(until));
            newer.retain(|row| row.key() < from);
            newer.iter_mut().for_each(|row| row.end = (row.volume, row.end).min(from).1);
            let older = rows.drain(..rows.partition_point(|row| row.key() < from)).collect();
            Ok(Some(vec![
                Source::of_rows(older),
                merge::source(&spilled, once(start..from)),
                Source::of_rows(newer),
            ]))
        };
        let made = merge::make(&self.tree.storage, &self.tree.cache, Vec::new(), rules, sources).await?;
        self.take_retired().into_iter().for_each(|table| self.tree.storage.abandon(table));

        let state = &mut *state.borrow_mut();
        for summary in made.tables.iter().flat_map(|table| &table.meta.volumes) {
            let volume = state.volumes.get_or_default(summary.volume);
            volume.in_tables += summary.counted;
            volume.history.newest = volume.history.newest.max(summary.greatest);
        }
        state.volumes.for_each_mut(|_, volume| {
            volume.in_memory = 0;
            // An imported entry may be newer than the record that set a mark.
            volume.space.forget_all();
        });
        made.account_tables(state);
        let mut run = Run::new(state.next_run, BOTTOM);
        run.append(made.tables);
        (state.next_run, state.inexact_changes) = (run.number + 1, 0);
        state.runs.extend(Some(run).filter(|run| run.rows() > 0));
        merge::note_indexes(state, &self.tree.cache);
        Ok(MergeStep { lost: made.lost, written_blocks: made.written_blocks })
    }

    fn take_replayed(&self) -> (Vec<Rc<Table>>, Memtable) {
        let state = &mut *self.tree.state.borrow_mut();
        assert!(state.runs.is_empty() && state.frozen.is_empty());
        (std::mem::take(&mut state.spilled), std::mem::take(&mut state.active))
    }
}

fn rules(
    state: &RefCell<State>,
    inputs: Vec<Rc<Table>>,
    is_all: bool,
) -> Rules<'_, impl Fn(VolumeId, Version) -> bool> {
    Rules {
        tables: inputs.into_iter().map(|table| (table.meta.id, table)).collect(),
        kind: Kind::Flush,
        is_all,
        has_presence: false,
        oldest_above: BTreeMap::new(),
        may_forget: &|_: VolumeId, _: Version| false,
        state,
    }
}

/// Rows that are taken from the memtable at a time.
const MEMTABLE_ROWS: usize = 256;
