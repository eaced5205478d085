//! Searches tables on the thread that has received a read, before the read reaches the tree's own thread.
//!
//! A result says which rows one table has for some blocks. Tables never change, so it stays true however old the searcher is. The
//! lookup still decides which tables count, and itself searches those for which it finds no result.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use smallvec::SmallVec;

use gemel_base::units::{Version, VolumeId};

use super::cache::SharedBlocks;
use super::index::Index;
use super::record::{Row, keys_of, ordinal};
use super::table::TableMeta;
use super::{LsmMap, TableId, TableStorage};
use crate::{Lineage, View};

/// Searches the tables that a lineage had when it was made. It uses only what is in memory, and never waits.
pub struct Searcher {
    /// Each view with its runs, the newest first.
    views: Vec<(View, Vec<Vec<Searchable>>)>,
    blocks: SharedBlocks,
    results: Arc<Results>,
}

struct Searchable {
    meta: Arc<TableMeta>,
    /// The cache may evict it.
    index: Weak<Index>,
}

/// The latest results, at places that follow from their first blocks.
pub(super) struct Results(Box<[Mutex<Searched>]>);

/// The rows that some tables have for a range of blocks.
#[derive(Default)]
pub(super) struct Searched {
    volume: Option<VolumeId>,
    blocks: Range<u64>,
    tables: Vec<TableRows>,
    rows: Vec<Row>,
}

struct TableRows {
    table: TableId,
    /// Positions in [`Searched::rows`].
    rows: Range<usize>,
    /// The cached blocks that were searched.
    hits: u64,
}

impl<S: TableStorage> LsmMap<S> {
    /// A searcher for the tables that exist now.
    pub fn searcher(&self, lineage: &Lineage) -> Searcher {
        let state = self.tree.state.borrow();
        let runs_of = |volume| {
            let runs = state.runs.iter().rev().map(|run| {
                let tables = run.tables()[run.overlapping(&keys_of(volume))].iter();
                Vec::from_iter(tables.map(|table| Searchable {
                    meta: table.meta.clone(),
                    index: table.index.borrow().as_ref().map_or_else(Weak::new, Arc::downgrade),
                }))
            });
            runs.filter(|tables| !tables.is_empty()).collect()
        };
        let new_results = || Arc::new(Results((0..RESULTS).map(|_| Mutex::default()).collect()));
        Searcher {
            views: lineage.views().take(MAX_VIEWS).map(|view| (view, runs_of(view.volume))).collect(),
            blocks: self.tree.cache.borrow().shared_blocks(),
            results: self.tree.searched.get_or_init(new_results).clone(),
        }
    }
}

impl Searcher {
    /// The number of its tables, on which the cost of making it depends.
    pub fn tables(&self) -> usize {
        self.views.iter().flat_map(|(_, runs)| runs).map(Vec::len).sum()
    }

    /// Searches for `blocks`, and leaves the results for their lookup.
    pub fn search(&self, blocks: &Range<u64>) {
        if blocks.is_empty() || blocks.end - blocks.start > MAX_BLOCKS as u64 {
            return;
        }
        for (view, runs) in &self.views {
            let Some(mut searched) = self.results.place(view.volume, blocks.start) else { return };
            if self.search_view(*view, runs, blocks, &mut searched) != Some(false) {
                return;
            }
        }
    }

    /// Returns whether every block has an entry. `None` if it has given up.
    fn search_view(
        &self,
        View { volume, at }: View,
        runs: &[Vec<Searchable>],
        blocks: &Range<u64>,
        searched: &mut Searched,
    ) -> Option<bool> {
        (searched.volume, searched.blocks) = (Some(volume), blocks.clone());
        searched.tables.clear();
        searched.rows.clear();
        let mut newest: SmallVec<Option<Version>, MAX_BLOCKS> =
            smallvec::from_elem(None, (blocks.end - blocks.start) as usize);
        let (first, end) = (ordinal((volume, blocks.start)), ordinal((volume, blocks.end)));
        for tables in runs {
            let later = tables[tables.partition_point(|table| ordinal(table.meta.last) < first)..].iter();
            for table in later.take_while(|table| ordinal(table.meta.first) < end) {
                let greatest = table.meta.summary(volume).map(|summary| summary.greatest);
                if greatest.is_none() || newest.iter().all(|newest| *newest > greatest) {
                    continue;
                }
                let rows = self.search_table(table, volume, searched)?;
                for row in rows.iter().filter(|row| !row.record.is_move && row.record.version <= at) {
                    for address in row.start.max(blocks.start)..row.end.min(blocks.end) {
                        let newest = &mut newest[(address - blocks.start) as usize];
                        *newest = Some(row.record.version).max(*newest);
                    }
                }
            }
        }
        Some(newest.iter().all(Option::is_some))
    }

    /// Adds all rows that a table has for the blocks, and returns them. `None` if they are too many, or not all in memory.
    fn search_table<'a>(
        &self,
        table: &Searchable,
        volume: VolumeId,
        Searched { blocks, tables, rows, .. }: &'a mut Searched,
    ) -> Option<&'a [Row]> {
        let (id, first, mut hits) = (table.meta.id, rows.len(), 0);
        for number in table.index.upgrade()?.blocks_with(volume, blocks) {
            let block = self.blocks.try_use((id, number))?;
            block.head.rows_overlapping(&block.bytes, blocks, |row| {
                if row.volume == volume && rows.len() < MAX_ROWS {
                    rows.push(row);
                }
            })?;
            (rows.len() < MAX_ROWS).then_some(())?;
            hits += 1;
        }
        tables.push(TableRows { table: id, rows: first..rows.len(), hits });
        Some(&rows[first..])
    }
}

impl Results {
    /// `None` while another thread uses it.
    #[inline]
    fn place(&self, volume: VolumeId, address: u64) -> Option<MutexGuard<'_, Searched>> {
        let hash = (address ^ u64::from(volume.0) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0[(hash >> 32) as usize % RESULTS].try_lock().ok()
    }

    /// The result for all of `blocks`, if there is one.
    #[inline]
    pub(super) fn of(&self, volume: VolumeId, blocks: &Range<u64>) -> Option<MutexGuard<'_, Searched>> {
        let searched = self.place(volume, blocks.start)?;
        let is_theirs = searched.blocks.start <= blocks.start && blocks.end <= searched.blocks.end;
        (is_theirs && searched.volume == Some(volume)).then_some(searched)
    }
}

impl Searched {
    /// The rows of a table if it was searched, and how many cached blocks that took.
    #[inline]
    pub(super) fn rows_of(&self, table: TableId) -> Option<(&[Row], u64)> {
        let found = self.tables.iter().find(|found| found.table == table)?;
        Some((&self.rows[found.rows.clone()], found.hits))
    }
}

/// Several times the reads that wait for the tree's thread.
const RESULTS: usize = 1024;
/// An unaligned read of 64 KiB. Larger ones share the cost among many blocks.
const MAX_BLOCKS: usize = 17;
/// This bounds the results to 2 MiB.
const MAX_ROWS: usize = 32;
const MAX_VIEWS: usize = 4;
