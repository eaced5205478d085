//! A scan of all locations that the tables reference, including dead ones that no merge has released yet.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use super::block;
use super::lookup::Tree;
use super::record::{Key, Row, after};
use super::storage::{TableId, TableStorage};
use super::table::Table;
use crate::MapValue;
use gemel_array::Location;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_store_api::StoreError;

/// Reads the tables that the tree had when the scan began. It keeps each from being freed until it has read it.
pub struct Scan<S> {
    tree: Rc<Tree<S>>,
    /// The remaining tables, each with the keys for which its rows are in force. The last is next, because the
    /// newest runs are merged soonest.
    tables: Vec<(Rc<Table>, Vec<Range<Key>>)>,
    next_block: u32,
}

/// The references in some blocks of a table.
#[derive(Default)]
pub struct Found {
    /// The locations that entries refer to.
    pub places: Vec<Location>,
    pub with_lost_blocks: BTreeSet<VolumeId>,
}

impl<S: TableStorage> Scan<S> {
    pub(super) fn new(tree: Rc<Tree<S>>) -> Self {
        let state = tree.state.borrow();
        let tables = state.runs.iter().flat_map(|run| {
            let parts = |table: &Table| run.parts(table.meta.first..after(table.meta.last)).collect();
            run.tables().iter().rev().map(move |table| (table.clone(), parts(table)))
        });
        let tables = tables.collect();
        drop(state);
        Self { tree, tables, next_block: 0 }
    }

    /// The next references; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Found>, StoreError> {
        let Some((table, parts)) = self.tables.last().cloned() else { return Ok(None) };
        let (id, first) = (table.meta.id, self.next_block);
        let count = BLOCKS_PER_READ.min(table.meta.data_blocks - first);
        let bytes = self.tree.storage.read(id, first, count).await?;
        self.next_block += count;
        if self.next_block == table.meta.data_blocks {
            self.next_block = 0;
            self.tables.pop();
        }
        let found =
            self.tree.storage.compute(bytes.len() * DECODING_COST, move || decode(id, first, &bytes, &parts));
        found.await.map(Some).ok_or(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) })
    }
}

/// The references of the rows among `parts`; `None` if a block is corrupt.
fn decode(table: TableId, first: u32, blocks: &[u8], parts: &[Range<Key>]) -> Option<Found> {
    let mut found = Found::default();
    for (number, bytes) in (first..).zip(blocks.chunks(BLOCK_SIZE)) {
        let rows = block::is_intact(table, number, bytes).then(|| block::decode(bytes))??;
        let is_in_force = |row: &Row| {
            parts
                .get(parts.partition_point(|part| part.end <= row.key()))
                .is_some_and(|part| part.start <= row.key())
        };
        for row in rows.each().filter(is_in_force) {
            found.places.extend(row.record.place());
            if row.record.value == MapValue::Lost {
                found.with_lost_blocks.insert(row.volume);
            }
        }
    }
    Some(found)
}

const BLOCKS_PER_READ: u32 = 16;
/// Decoding takes this many times as long as copying.
const DECODING_COST: usize = 16;
