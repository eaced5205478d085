//! SSTable blocks in memory: a bounded cache, and the blocks that one lookup or merge has pinned.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use gemel_base::units::BLOCK_SIZE;
use gemel_store_api::StoreError;

use super::block::Rows;
use super::block::{self, Head};
use super::index::Index;
use super::storage::{TableId, TableStorage};
use super::sweep::{Blocks, Missing};
use super::table::{self, Table};

pub(super) type BlockKey = (TableId, u32);

/// Hosts do not choose these keys, and an empty map with a fixed seed costs a lookup nothing.
pub(super) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

/// A cache of blocks and indexes with a size limit and second-chance (CLOCK) eviction. Blocks get the space that indexes leave.
pub(super) struct Cache {
    capacity: usize,
    index_capacity: usize,
    /// Room for blocks beyond `capacity`, from another budget.
    extra_bytes: usize,
    /// About twice the size of the map, once that is known. More blocks would only be those of replaced tables.
    pub(super) max_blocks: usize,
    blocks: SharedBlocks,
    eviction_order: VecDeque<BlockKey>,
    /// Tables whose indexes are in memory, and how many bytes those take.
    indexed: VecDeque<(Weak<Table>, usize)>,
    index_bytes: usize,
    /// The number of data block reads and index reads so far.
    pub(super) block_reads: u64,
    pub(super) index_reads: u64,
    /// The blocks that caching lookups have found, and those that they had to read.
    pub(super) hits: u64,
    pub(super) misses: u64,
}

/// The cached blocks. Only the tree's thread changes them. Other threads hold the lock just to take one.
#[derive(Clone, Default)]
pub(super) struct SharedBlocks(Arc<RwLock<CachedBlocks>>);

type CachedBlocks = HashMap<BlockKey, Arc<CachedBlock>>;

pub(super) struct CachedBlock {
    pub(super) bytes: Bytes,
    pub(super) head: Head,
    /// Since it was last considered for eviction.
    is_used: AtomicBool,
}

impl SharedBlocks {
    /// A block for another thread. `None` also while the cache is being changed.
    pub(super) fn try_use(&self, key: BlockKey) -> Option<Arc<CachedBlock>> {
        let block = self.0.try_read().ok()?.get(&key)?.clone();
        block.is_used.store(true, Ordering::Relaxed);
        Some(block)
    }

    #[inline]
    fn read(&self) -> RwLockReadGuard<'_, CachedBlocks> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, CachedBlocks> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cache {
    pub(super) fn new(capacity: usize, index_capacity: usize) -> Self {
        Self {
            capacity,
            index_capacity,
            blocks: SharedBlocks::default(),
            eviction_order: VecDeque::new(),
            indexed: VecDeque::new(),
            index_bytes: 0,
            extra_bytes: 0,
            max_blocks: usize::MAX,
            block_reads: 0,
            index_reads: 0,
            hits: 0,
            misses: 0,
        }
    }

    /// Whether it has space for all blocks of the map.
    pub(super) fn holds_map(&self) -> bool {
        self.max_blocks <= self.capacity.saturating_sub(self.index_bytes) / CACHED_BLOCK_BYTES
    }

    /// Reduces the size limit by `bytes`.
    pub(super) fn shrink(&mut self, bytes: usize) {
        self.capacity = self.capacity.saturating_sub(bytes);
        self.index_capacity = self.index_capacity.saturating_sub(bytes);
        self.bound_blocks();
    }

    pub(super) fn set_extra(&mut self, bytes: usize) {
        self.extra_bytes = bytes;
        self.bound_blocks();
    }

    pub(super) fn shared_blocks(&self) -> SharedBlocks {
        self.blocks.clone()
    }

    /// Passes a cached block to `read`. With `is_use`, it counts as a hit and stays longer.
    #[inline]
    fn with<T>(&mut self, key: BlockKey, is_use: bool, read: impl FnOnce(&CachedBlock) -> T) -> Option<T> {
        let blocks = self.blocks.read();
        let block = blocks.get(&key)?;
        if is_use {
            block.is_used.store(true, Ordering::Relaxed);
            self.hits += 1;
        }
        Some(read(block))
    }

    fn put(&mut self, key: BlockKey, bytes: Bytes) {
        let Some(head) = Head::of(&bytes) else { return };
        let block = Arc::new(CachedBlock { bytes, head, is_used: false.into() });
        if self.blocks.write().insert(key, block).is_none() {
            self.eviction_order.push_back(key);
            self.bound_blocks();
        }
    }

    fn bound_blocks(&mut self) {
        let mut blocks = self.blocks.write();
        debug_assert!(blocks.len() <= self.eviction_order.len(), "a cached block cannot be evicted");
        while blocks.len() > self.max_blocks
            || blocks.len() * CACHED_BLOCK_BYTES
                > self.capacity.saturating_sub(self.index_bytes) + self.extra_bytes
        {
            let Some(key) = self.eviction_order.pop_front() else { break };
            match blocks.get(&key).is_some_and(|block| block.is_used.swap(false, Ordering::Relaxed)) {
                true => self.eviction_order.push_back(key),
                false => _ = blocks.remove(&key),
            }
        }
    }

    /// Accounts for a table's newly loaded index, and evicts other indexes if the limit is exceeded.
    pub(super) fn note_index(&mut self, table: &Rc<Table>) {
        let bytes = table.index.borrow().as_ref().map_or(0, |index| index.memory());
        table.used.set(1);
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
        (self.blocks.read().len() * CACHED_BLOCK_BYTES, self.index_bytes)
    }
}

/// The blocks and indexes that one lookup or merge has read.
pub(super) struct Pins {
    cache: Rc<RefCell<Cache>>,
    rows: RefCell<HashMap<BlockKey, Arc<Rows>>>,
    /// Blocks in packed form, because not all their rows may be needed.
    blocks: RefCell<HashMap<BlockKey, Bytes>>,
    indexes: RefCell<HashMap<TableId, Arc<Index>>>,
    /// Whether it affects the cache. Background work does not, so that it evicts nothing that hosts need.
    is_cached: bool,
}

impl Pins {
    #[inline]
    pub(super) fn new(cache: Rc<RefCell<Cache>>, is_cached: bool) -> Self {
        let (rows, blocks, indexes) = Default::default();
        Self { cache, rows, blocks, indexes, is_cached }
    }

    /// The blocks and indexes that it has read.
    pub(super) fn into_parts(self) -> (HashMap<BlockKey, Bytes>, HashMap<TableId, Arc<Index>>) {
        (self.blocks.into_inner(), self.indexes.into_inner())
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
                let index = Arc::new(index.ok_or(Unreadable { block: None, error: None })?);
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
                if self.blocks.borrow().contains_key(&(id, wanted.start)) {
                    return Err(unreadable(None)); // it is intact, but could not be decoded
                }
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
                self.cache.borrow_mut().misses += u64::from(self.is_cached);
                for (offset, number) in wanted.clone().enumerate() {
                    let block = (offset + 1) * BLOCK_SIZE <= bytes.len();
                    let block = block.then(|| bytes.slice(offset * BLOCK_SIZE..(offset + 1) * BLOCK_SIZE));
                    match block.filter(|block| block::is_intact(id, number, block)) {
                        Some(block) => self.pin((id, number), block, bytes.len() > BLOCK_SIZE),
                        None if number == wanted.start => return Err(unreadable(None)),
                        None => break,
                    }
                }
                Ok(())
            }
        }
    }

    /// Reads adjacent blocks among `wanted` together, and removes those that it gets.
    pub(super) async fn fetch_adjacent<S: TableStorage>(&self, storage: &S, wanted: &mut Vec<Missing>) {
        let key = |missing: &Missing| match missing {
            Missing::Blocks(table, blocks) if blocks.len() == 1 => Some((table.meta.id, blocks.start)),
            _ => None,
        };
        let is_pinned = |key: &BlockKey| self.blocks.borrow().contains_key(key);
        let new: Vec<_> = wanted.iter().map(|missing| key(missing).filter(|key| !is_pinned(key))).collect();
        let (mut ranges, mut index) = (Vec::new(), 0);
        for run in new.chunk_by(|one, next| one.is_some_and(|(id, number)| *next == Some((id, number + 1)))) {
            if let (Missing::Blocks(table, first), 2..) = (&wanted[index], run.len()) {
                ranges.push(Missing::Blocks(table.clone(), first.start..first.start + run.len() as u32));
            }
            index += run.len();
        }
        // After an error the blocks are read one by one, which tells the bad ones.
        futures::future::join_all(ranges.iter().map(|range| self.fetch(storage, range))).await;
        let mut new = new.into_iter();
        wanted.retain(|_| !new.next().flatten().is_some_and(|key| is_pinned(&key)));
    }

    /// Pins a block that was read. The cache gets a copy if the block is a slice of a larger read.
    fn pin(&self, key: BlockKey, block: Bytes, is_slice: bool) {
        if self.is_cached {
            self.cache
                .borrow_mut()
                .put(key, if is_slice { Bytes::copy_from_slice(&block) } else { block.clone() });
        }
        self.blocks.borrow_mut().insert(key, block);
    }

    /// Passes a table's index to `read`; `None` if it must be read first.
    #[inline]
    pub(super) fn with_index<T>(&self, table: &Table, read: impl FnOnce(&Arc<Index>) -> T) -> Option<T> {
        table.used.set(1);
        // An index read for this lookup stays available to it after eviction.
        let own = self.indexes.borrow();
        table.index.borrow().as_ref().or_else(|| own.get(&table.meta.id)).map(read)
    }

    /// Passes a data block to `read`; `None` if it is invalid, or must be read first. Most lookups end in their first attempt, so a cached
    /// block is pinned only once another has been read.
    pub(super) fn with_block<T>(&self, key: BlockKey, read: impl FnOnce(&Head, &[u8]) -> T) -> Option<T> {
        if self.blocks.borrow().is_empty() {
            return self
                .cache
                .borrow_mut()
                .with(key, self.is_cached, |block| read(&block.head, &block.bytes));
        }
        let bytes = self.block(key)?;
        Some(read(&Head::of(&bytes)?, &bytes))
    }

    /// A data block; `None` if it must be read first.
    pub(super) fn block(&self, key: BlockKey) -> Option<Bytes> {
        if let Some(bytes) = self.blocks.borrow().get(&key) {
            return Some(bytes.clone());
        }
        let bytes = self.cache.borrow_mut().with(key, self.is_cached, |block| block.bytes.clone())?;
        self.blocks.borrow_mut().insert(key, bytes.clone());
        Some(bytes)
    }
}

/// The memory that a cached block takes, including its bookkeeping.
const CACHED_BLOCK_BYTES: usize = BLOCK_SIZE + size_of::<Head>() + 192;

/// Part of a table is unreadable or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unreadable {
    /// The data block; none for the footer.
    pub(super) block: Option<u32>,
    /// The storage's error.
    pub(super) error: Option<StoreError>,
}

impl Blocks<Rc<Table>> for Pins {
    const READ_AHEAD: u32 = 8;

    fn rows(&self, table: &Rc<Table>, number: u32) -> Option<Arc<Rows>> {
        let key = (table.meta.id, number);
        if let Some(rows) = self.rows.borrow().get(&key) {
            return Some(rows.clone());
        }
        let rows = Arc::new(block::decode(&self.block(key)?)?);
        self.rows.borrow_mut().insert(key, rows.clone());
        Some(rows)
    }

    fn index(&self, table: &Rc<Table>) -> Option<Arc<Index>> {
        self.with_index(table, Arc::clone)
    }
}
