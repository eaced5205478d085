//! Tells whether a lookup is likely to find a newer version of some block of an extent, which no merge has applied yet.
//!
//! It reads nothing: it consults the memtables, and those filters that are in memory. The answer may be wrong either way.

use std::sync::Arc;

use gemel_base::units::BlockIdentity;

use super::index::Index;
use super::record::{Key, ordinal};
use super::table::TableMeta;
use super::tree::BOTTOM;
use super::{LsmMap, TableStorage};

/// The filters of the runs above the oldest. Any thread can search them.
pub struct Overwrites(Vec<UpperRun>);

struct UpperRun {
    /// Earlier keys have been merged already.
    from: Key,
    tables: Vec<(Arc<TableMeta>, Arc<Index>)>,
}

impl<S: TableStorage> LsmMap<S> {
    /// The answer of the memtables, for `count` blocks from `first` on.
    pub fn is_overwritten_in_memory(&self, first: BlockIdentity, count: u64) -> bool {
        let BlockIdentity { volume, address, version } = first;
        let (blocks, mut is_newer) = (address.0..address.0 + count, false);
        for memtable in self.tree.state.borrow().memtables() {
            memtable.rows_overlapping(volume, &blocks, |row| is_newer |= row.record.version > version);
        }
        is_newer
    }

    /// The filters that are in memory now.
    pub fn overwrites(&self) -> Overwrites {
        let state = self.tree.state.borrow();
        let upper = state.runs.iter().skip(1).filter(|run| run.level != BOTTOM).map(|run| {
            let tables = run
                .tables()
                .iter()
                .filter_map(|table| Some((table.meta.clone(), table.index.borrow().clone()?)));
            UpperRun { from: run.from, tables: tables.collect() }
        });
        Overwrites(upper.collect())
    }
}

impl Overwrites {
    /// The answer of the tables, for `count` blocks from `first` on.
    pub fn may_have(&self, first: BlockIdentity, count: u64) -> bool {
        let BlockIdentity { volume, address, version } = first;
        let blocks = address.0..address.0 + count;
        let (start, end) = (ordinal((volume, blocks.start)), ordinal((volume, blocks.end)));
        self.0.iter().filter(|run| ordinal(run.from) < end).any(|UpperRun { tables, .. }| {
            let later = &tables[tables.partition_point(|(meta, _)| ordinal(meta.last) < start)..];
            later.iter().take_while(|(meta, _)| ordinal(meta.first) < end).any(|(meta, index)| {
                meta.summary(volume).is_some_and(|summary| summary.greatest > version)
                    && index.blocks_with(volume, &blocks).next().is_some()
            })
        })
    }
}
