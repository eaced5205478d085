//! The storage interface that the tree needs for its SSTables.
//!
//! A table is written once, from its first block to its last, and is immutable. Its number is never reused. The pool
//! stores each table in segments. The tree does not depend on a runtime: it waits only for the futures of this trait.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, ready};

use bytes::Bytes;

use gemel_base::units::BLOCK_SIZE;
use gemel_store_api::StoreError;

/// The number of a table. It is never reused within a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct TableId(pub u64);

/// Stores tables, which are sequences of 4 KiB blocks.
pub trait TableStorage: 'static {
    /// Reads `count` blocks starting at block `first`. Each has its own checksum (see [`super::is_intact`]). An
    /// implementation that can repair corrupt blocks does so here.
    fn read(
        &self,
        table: TableId,
        first: u32,
        count: u32,
    ) -> impl Future<Output = Result<Bytes, StoreError>> + 'static;

    /// Appends whole blocks to a table. The first append creates the table.
    fn append(&self, table: TableId, blocks: Bytes)
    -> impl Future<Output = Result<(), StoreError>> + 'static;

    /// Runs `work`, which takes as long as copying `bytes` bytes. An implementation may use another thread.
    fn compute<T: Send + 'static>(
        &self,
        _bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        ready(work())
    }

    /// Whether [`Self::compute`] would use another thread now.
    fn offloads(&self, _bytes: usize) -> bool {
        false
    }

    /// Ends a slice of work, and completes when the next one may begin.
    fn next_slice(&self) -> impl Future<Output = ()> {
        ready(())
    }

    /// Discards an unfinished table, which may not have been created yet.
    fn abandon(&self, table: TableId);

    /// Finishes a table, and completes when it is readable. It need not be durable until a manifest that lists it is.
    fn finish(&self, table: TableId) -> impl Future<Output = Result<(), StoreError>> + 'static;
}

/// Tables in memory, for a map whose disks must not be written.
#[derive(Default)]
pub struct MemoryTables(RefCell<BTreeMap<TableId, Vec<u8>>>);

impl TableStorage for MemoryTables {
    fn read(
        &self,
        table: TableId,
        first: u32,
        count: u32,
    ) -> impl Future<Output = Result<Bytes, StoreError>> + 'static {
        let (tables, start) = (self.0.borrow(), first as usize * BLOCK_SIZE);
        let blocks = tables.get(&table).and_then(|all| all.get(start..start + count as usize * BLOCK_SIZE));
        ready(blocks.map(Bytes::copy_from_slice).ok_or(StoreError::Offline))
    }

    fn append(
        &self,
        table: TableId,
        blocks: Bytes,
    ) -> impl Future<Output = Result<(), StoreError>> + 'static {
        self.0.borrow_mut().entry(table).or_default().extend_from_slice(&blocks);
        ready(Ok(()))
    }

    fn abandon(&self, table: TableId) {
        self.0.borrow_mut().remove(&table);
    }

    fn finish(&self, table: TableId) -> impl Future<Output = Result<(), StoreError>> + 'static {
        self.0.borrow_mut().entry(table).or_default().shrink_to_fit();
        ready(Ok(()))
    }
}
