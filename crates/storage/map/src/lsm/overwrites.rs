//! Tells whether a lookup is likely to find a newer version of a block, which no merge has applied to it yet.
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
    /// The answer of the memtables.
    pub fn is_overwritten_in_memory(
        &self,
        BlockIdentity { volume, address, version }: BlockIdentity,
    ) -> bool {
        let (blocks, mut is_newer) = (address.0..address.0 + 1, false);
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
    /// The answer of the tables.
    pub fn may_have(&self, BlockIdentity { volume, address, version }: BlockIdentity) -> bool {
        let (key, blocks) = (ordinal((volume, address.0)), address.0..address.0 + 1);
        self.0.iter().filter(|run| ordinal(run.from) <= key).any(|UpperRun { tables, .. }| {
            tables.get(tables.partition_point(|(meta, _)| ordinal(meta.last) < key)).is_some_and(
                |(meta, index)| {
                    meta.summary(volume).is_some_and(|summary| summary.greatest > version)
                        && index.blocks_with(volume, &blocks).next().is_some()
                },
            )
        })
    }
}
