//! SSTable blocks in memory: a bounded cache, and the blocks that one lookup or merge has pinned.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use foldhash::HashMap;

use super::block;
use super::index::Index;
use super::record::Row;
use super::storage::{TableId, TableStorage};
use super::sweep::{Blocks, Missing};
use super::table::{self, Table};
use gemel_base::units::BLOCK_SIZE;
use gemel_store_api::StoreError;

type BlockKey = (TableId, u32);

/// An LRU cache of blocks and indexes with a size limit. Blocks get the space that indexes leave.
pub(super) struct Cache {
    capacity: usize,
    index_capacity: usize,
    blocks: HashMap<BlockKey, (Bytes, u64)>,
    by_use: BTreeMap<u64, BlockKey>,
    clock: u64,
    /// Tables whose indexes are in memory, and how many bytes those take.
    indexed: VecDeque<(Weak<Table>, usize)>,
    index_bytes: usize,
    /// The number of data block reads and index reads so far.
    pub(super) block_reads: u64,
    pub(super) index_reads: u64,
}

impl Cache {
    pub(super) fn new(capacity: usize, index_capacity: usize) -> Self {
        Self {
            capacity,
            index_capacity,
            blocks: HashMap::default(),
            by_use: BTreeMap::new(),
            clock: 0,
            indexed: VecDeque::new(),
            index_bytes: 0,
            block_reads: 0,
            index_reads: 0,
        }
    }

    fn get(&mut self, key: BlockKey) -> Option<Bytes> {
        let (bytes, used) = self.blocks.get_mut(&key)?;
        self.by_use.remove(used);
        self.clock += 1;
        *used = self.clock;
        self.by_use.insert(self.clock, key);
        Some(bytes.clone())
    }

    fn put(&mut self, key: BlockKey, bytes: Bytes) {
        if self.get(key).is_none() {
            self.clock += 1;
            self.blocks.insert(key, (bytes, self.clock));
            self.by_use.insert(self.clock, key);
            self.bound_blocks();
        }
    }

    fn bound_blocks(&mut self) {
        while self.blocks.len() * CACHED_BLOCK_BYTES > self.capacity.saturating_sub(self.index_bytes) {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.blocks.remove(&oldest);
        }
    }

    /// Accounts for a table's newly loaded index, and evicts other indexes if the limit is exceeded.
    pub(super) fn note_index(&mut self, table: &Rc<Table>) {
        let bytes = table.index.borrow().as_ref().map_or(0, |index| index.memory());
        self.clock += 1;
        table.used.set(self.clock);
        self.indexed.push_back((Rc::downgrade(table), bytes));
        self.forget_dropped_tables();
        let mut spared = self.indexed.len();
        while self.index_bytes > self.index_capacity && self.indexed.len() > 1 {
            let Some((weak, bytes)) = self.indexed.pop_front() else { break };
            self.index_bytes -= bytes;
            let Some(other) = weak.upgrade() else { continue };
            // It was used since it was last considered, so it gets a second chance.
            if other.used.replace(0) > 0 && spared > 0 {
                spared -= 1;
                self.index_bytes += bytes;
                self.indexed.push_back((weak, bytes));
                continue;
            }
            other.index.take();
        }
        self.bound_blocks();
    }

    /// Stops counting the indexes of dropped tables, so that no other index is evicted for them.
    fn forget_dropped_tables(&mut self) {
        self.indexed.retain(|(table, _)| table.strong_count() > 0);
        self.index_bytes = self.indexed.iter().map(|(_, bytes)| bytes).sum();
    }

    /// Bytes in memory: blocks, indexes.
    pub(super) fn memory(&mut self) -> (usize, usize) {
        self.forget_dropped_tables();
        (self.blocks.len() * CACHED_BLOCK_BYTES, self.index_bytes)
    }
}

/// The blocks and indexes that one lookup or merge has read.
pub(super) struct Pins {
    cache: Rc<RefCell<Cache>>,
    rows: RefCell<HashMap<BlockKey, Rc<Vec<Row>>>>,
    /// Blocks in packed form, because not all their rows may be needed.
    blocks: RefCell<HashMap<BlockKey, Bytes>>,
    indexes: RefCell<HashMap<TableId, Rc<Index>>>,
    /// Whether the blocks that it reads are added to the cache.
    is_cached: bool,
}

impl Pins {
    pub(super) fn new(cache: Rc<RefCell<Cache>>, is_cached: bool) -> Self {
        let (rows, blocks, indexes) = Default::default();
        Self { cache, rows, blocks, indexes, is_cached }
    }

    /// Unpins the decoded rows when there are many. Their users hold their own references.
    pub(super) fn bound_rows(&self) {
        if self.rows.borrow().len() >= MAX_PINNED {
            self.rows.borrow_mut().clear();
        }
    }

    /// Reads what is missing.
    pub(super) async fn fetch<S: TableStorage>(
        &self,
        storage: &S,
        missing: &Missing,
    ) -> Result<(), Unreadable> {
        match missing {
            Missing::Index(table) => {
                let (meta, _alone) = (&table.meta, table.reading_index.lock().await);
                if let Some(index) = self.index(table) {
                    self.indexes.borrow_mut().insert(meta.id, index);
                    return Ok(());
                }
                let reading = storage.read(meta.id, meta.data_blocks, meta.footer_blocks);
                let bytes = reading.await.map_err(|error| Unreadable { block: None, error: Some(error) })?;
                let numbers = meta.data_blocks..;
                let is_good = numbers
                    .zip(bytes.chunks(BLOCK_SIZE))
                    .all(|(number, block)| block::is_intact(meta.id, number, block));
                let index = is_good.then(|| table::read_index(meta, &bytes)).flatten();
                let index = Rc::new(index.ok_or(Unreadable { block: None, error: None })?);
                self.indexes.borrow_mut().insert(meta.id, index.clone());
                if table.index.replace(Some(index)).is_none() {
                    self.cache.borrow_mut().note_index(table);
                }
                self.cache.borrow_mut().index_reads += 1;
                Ok(())
            }
            Missing::Blocks(table, wanted) => {
                let id = table.meta.id;
                let unreadable = |error| Unreadable { block: Some(wanted.start), error };
                let reading = storage.read(id, wanted.start, wanted.len() as u32);
                let bytes = match reading.await {
                    Ok(bytes) => bytes,
                    // The first block, which is the one needed, may be readable on its own.
                    Err(_) if wanted.len() > 1 => {
                        storage.read(id, wanted.start, 1).await.map_err(|error| unreadable(Some(error)))?
                    }
                    Err(error) => return Err(unreadable(Some(error))),
                };
                self.cache.borrow_mut().block_reads += 1;
                for (offset, number) in wanted.clone().enumerate() {
                    let block = (offset + 1) * BLOCK_SIZE <= bytes.len();
                    let block = block.then(|| bytes.slice(offset * BLOCK_SIZE..(offset + 1) * BLOCK_SIZE));
                    let block = block.filter(|block| block::is_intact(id, number, block));
                    if !block.is_some_and(|block| self.take((id, number), block)) {
                        if number == wanted.start {
                            return Err(unreadable(None));
                        }
                        break;
                    }
                }
                Ok(())
            }
        }
    }
}

impl Pins {
    /// Pins a block that was read. Returns whether it is valid.
    fn take(&self, key: BlockKey, block: Bytes) -> bool {
        if !self.is_cached {
            let rows = block::decode(&block);
            return rows.map(|rows| self.rows.borrow_mut().insert(key, Rc::new(rows))).is_some();
        }
        let is_sound = block::is_sound(&block);
        if is_sound {
            // Copied, because the block may be a slice of a large read.
            self.cache.borrow_mut().put(key, Bytes::copy_from_slice(&block));
            self.blocks.borrow_mut().insert(key, block);
        }
        is_sound
    }

    /// A data block; `None` if it must be read first.
    pub(super) fn block(&self, key: BlockKey) -> Option<Bytes> {
        if let Some(bytes) = self.blocks.borrow().get(&key) {
            return Some(bytes.clone());
        }
        let bytes = self.cache.borrow_mut().get(key)?;
        self.blocks.borrow_mut().insert(key, bytes.clone());
        Some(bytes)
    }
}

/// The memory that a cached block takes, including its bookkeeping.
const CACHED_BLOCK_BYTES: usize = BLOCK_SIZE + 192;
/// Maximum blocks that a merge pins besides its current ones.
const MAX_PINNED: usize = 512;

/// Part of a table is unreadable or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unreadable {
    /// The data block; none for the footer.
    pub(super) block: Option<u32>,
    /// The storage's error.
    pub(super) error: Option<StoreError>,
}

impl Blocks for Pins {
    fn rows(&self, table: &Rc<Table>, number: u32) -> Option<Rc<Vec<Row>>> {
        let key = (table.meta.id, number);
        if let Some(rows) = self.rows.borrow().get(&key) {
            return Some(rows.clone());
        }
        let rows = Rc::new(block::decode(&self.block(key)?)?);
        self.rows.borrow_mut().insert(key, rows.clone());
        Some(rows)
    }

    fn index(&self, table: &Rc<Table>) -> Option<Rc<Index>> {
        table.used.set(1);
        let index = table.index.borrow().clone();
        // An index read for this lookup stays available to it after eviction.
        index.or_else(|| self.indexes.borrow().get(&table.meta.id).cloned())
    }
}
