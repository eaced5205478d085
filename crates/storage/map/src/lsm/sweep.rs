//! A merging iterator: scans sorted sources in parallel, and yields all their records for each block.
//!
//! It never waits. If a block or an index is not in memory, the sweep reports that without changing its state, and
//! continues when it is called again with the missing data. Merges and range lookups therefore share this code. A
//! lookup restarts with the data that it has read until one pass succeeds, so its result is valid at that instant.

mod plain;

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use gemel_array::mutant::{self, Mutant};
use gemel_base::units::VolumeId;

use super::block::Rows;
use super::index::Index;
use super::memtable::Memtable;
use super::record::{END_OF_KEYS, Key, LogRecord, Row, ordinal};
use super::table::{Table, TableMeta};

pub(super) use plain::PlainSink;

/// A reference to a table. A merge uses only the metadata, so that it can run on another thread.
pub(super) trait TableHandle: Clone {
    fn meta(&self) -> &TableMeta;
}

impl TableHandle for Rc<Table> {
    fn meta(&self) -> &TableMeta {
        &self.meta
    }
}

impl TableHandle for Arc<TableMeta> {
    fn meta(&self) -> &TableMeta {
        self
    }
}

/// Data that must be read first.
#[derive(Clone)]
pub(super) enum Missing<T = Rc<Table>> {
    Index(T),
    Blocks(T, Range<u32>),
}

/// The blocks and indexes that are in memory.
pub(super) trait Blocks<T> {
    /// Blocks that are read at a time.
    const READ_AHEAD: u32;

    /// The rows of a data block.
    fn rows(&self, table: &T, number: u32) -> Option<Arc<Rows>>;

    /// The index of a table.
    fn index(&self, table: &T) -> Option<Arc<Index>>;
}

/// The rows for some ranges of keys, sorted by first block and within a block in log order.
pub(super) struct Source<T> {
    /// The current range, and the later ones in reverse order.
    keys: Range<Key>,
    later: Vec<Range<Key>>,
    /// The buffered rows, the index of the next one, and its next entry.
    rows: Arc<Rows>,
    position: usize,
    offset: u64,
    rest: Rest<T>,
}

/// The origin of the rows after the buffered ones.
enum Rest<T> {
    Nothing,
    /// From this key on.
    Memtable(Arc<Memtable>, Key),
    /// `block` is the next block; `None` until the index has been consulted.
    Run {
        tables: Vec<T>,
        table: usize,
        block: Option<u32>,
    },
}

impl<T: TableHandle> Source<T> {
    pub(super) fn of_rows(rows: Vec<Row>) -> Self {
        let keys = (VolumeId(0), 0)..END_OF_KEYS;
        Self {
            keys,
            later: Vec::new(),
            rows: Arc::new(rows.into()),
            position: 0,
            offset: 0,
            rest: Rest::Nothing,
        }
    }

    /// All rows of a frozen memtable.
    pub(super) fn of_memtable(memtable: Arc<Memtable>) -> Self {
        Self { rest: Rest::Memtable(memtable, (VolumeId(0), 0)), ..Self::of_rows(Vec::new()) }
    }

    /// The tables of a run, within ascending ranges of keys.
    pub(super) fn of_run(tables: Vec<T>, parts: impl Iterator<Item = Range<Key>>) -> Self {
        let mut later = Vec::from_iter(parts);
        later.reverse();
        let rest = Rest::Run { tables, table: 0, block: None };
        let mut source = Self { later, rest, ..Self::of_rows(Vec::new()) };
        source.seek();
        source
    }

    /// Goes to the next range. Returns whether there is one.
    fn seek(&mut self) -> bool {
        (self.rows, self.position, self.offset) = (Arc::default(), 0, 0);
        let (Some(keys), Rest::Run { tables, table, block }) = (self.later.pop(), &mut self.rest) else {
            self.rest = Rest::Nothing;
            return false;
        };
        (*table, *block) = (tables.partition_point(|table| table.meta().last < keys.start), None);
        self.keys = keys;
        true
    }

    /// Advances to the next row, and returns its first key.
    #[inline]
    fn settle(&mut self, blocks: &impl Blocks<T>) -> Result<Key, Missing<T>> {
        loop {
            // Skip rows that end before the range.
            let (start, end) = (ordinal(self.keys.start), ordinal(self.keys.end));
            while let Some(row) = self.rows.stored.get(self.position) {
                let (volume, first) = row.key();
                let key = (volume, first + self.offset);
                if ordinal(key) >= end {
                    break;
                }
                if ordinal(key) >= start {
                    return Ok(key);
                }
                if ordinal((volume, row.end())) > start {
                    self.offset = (self.keys.start.1 - first).min(row.entries() - 1);
                    return Ok(self.keys.start);
                }
                (self.position, self.offset) = (self.position + 1, 0);
            }
            let is_past = self.position < self.rows.stored.len();
            match if is_past { None } else { self.rest.next(&self.keys, blocks)? } {
                Some(rows) => (self.rows, self.position) = (rows, 0),
                None if self.seek() => {}
                None => return Ok(END_OF_KEYS),
            }
        }
    }

    /// Passes entries of the current row.
    #[inline(always)]
    fn advance(&mut self, entries: u64) {
        self.offset += entries;
        if self.offset == self.rows.stored[self.position].entries() {
            (self.position, self.offset) = (self.position + 1, 0);
        }
    }

    /// The current entry, for its blocks in the range from `start` on.
    #[inline]
    fn row_from(&self, start: u64) -> Row {
        let (row, (volume, end)) =
            (self.rows.stored[self.position].row(self.offset, &self.rows.checksums), self.keys.end);
        let is_cut = volume == row.volume && !mutant::is(Mutant::HoleReachesIntoGap);
        Row { start, end: if is_cut { row.end.min(end) } else { row.end }, ..row }
    }
}

impl<T: TableHandle> Rest<T> {
    /// The next rows. It asks for no block that begins after `keys`, because one in a gap may be unreadable.
    fn next<B: Blocks<T>>(&mut self, keys: &Range<Key>, blocks: &B) -> Result<Option<Arc<Rows>>, Missing<T>> {
        match self {
            Self::Nothing | Self::Memtable(_, END_OF_KEYS) => Ok(None),
            Self::Memtable(memtable, next) => {
                let rows;
                (rows, *next) = memtable.rows_beginning(*next, MEMTABLE_ROWS);
                Ok(Some(Arc::new(rows.into())))
            }
            Self::Run { tables, table: number, block: next } => loop {
                let Some(table) = tables.get(*number).filter(|table| table.meta().first < keys.end) else {
                    return Ok(None);
                };
                let (meta, index) =
                    (table.meta(), || blocks.index(table).ok_or_else(|| Missing::Index(table.clone())));
                let block = match *next {
                    Some(block) => block,
                    None if meta.first >= keys.start => 0,
                    None => index()?.blocks_of(keys.start).start,
                };
                let count =
                    if meta.last < keys.end { meta.data_blocks } else { index()?.blocks_before(keys.end) };
                if block >= count {
                    (*number, *next) = (*number + 1, Some(0));
                    continue;
                }
                let end = count.min(block + B::READ_AHEAD);
                let rows =
                    blocks.rows(table, block).ok_or_else(|| Missing::Blocks(table.clone(), block..end))?;
                *next = Some(block + 1);
                return Ok(Some(rows));
            },
        }
    }
}

/// A range of blocks that have the same records.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) volume: VolumeId,
    pub(super) start: u64,
    pub(super) end: u64,
    /// In log order.
    pub(super) records: Vec<LogRecord>,
}

impl Default for Group {
    fn default() -> Self {
        Self { volume: VolumeId(0), start: 0, end: 0, records: Vec::new() }
    }
}

/// A merging iterator over sources.
pub(super) struct Sweep<T> {
    /// The oldest first.
    sources: Vec<Source<T>>,
    /// The key of each source's next row. It is not valid for the sources in `unsettled`.
    heads: Vec<Key>,
    unsettled: Vec<usize>,
    /// The holes that cover the current block, each with its source.
    active: Vec<(usize, Row)>,
    volume: VolumeId,
    at: u64,
    /// The rows for the current block.
    points: Vec<(usize, Row)>,
    /// Whether the rows of the current block are still being collected.
    taking: bool,
}

impl<T: TableHandle> Sweep<T> {
    pub(super) fn new(sources: Vec<Source<T>>) -> Self {
        let (heads, unsettled) = (vec![END_OF_KEYS; sources.len()], (0..sources.len()).collect());
        let (active, points) = (Vec::new(), Vec::new());
        Self { sources, heads, unsettled, active, volume: VolumeId(0), at: 0, points, taking: false }
    }

    /// Advances all sources to their next rows.
    fn settle(&mut self, blocks: &impl Blocks<T>) -> Result<(), Missing<T>> {
        if self.unsettled.is_empty() {
            return Ok(());
        }
        let (sources, heads) = (&mut self.sources, &mut self.heads);
        let mut missing = None;
        self.unsettled.retain(|rank| match sources[*rank].settle(blocks) {
            Ok(head) => {
                heads[*rank] = head;
                false
            }
            Err(needed) => {
                missing = Some(needed);
                true
            }
        });
        missing.map_or(Ok(()), Err)
    }

    /// The smallest key among the sources' next rows.
    fn next(&mut self, blocks: &impl Blocks<T>) -> Result<Key, Missing<T>> {
        self.settle(blocks)?;
        Ok(self.heads.iter().copied().min_by_key(|key| ordinal(*key)).unwrap_or(END_OF_KEYS))
    }

    /// The key at which the next group begins. No records remain for earlier blocks.
    pub(super) fn position(&mut self, blocks: &impl Blocks<T>) -> Result<Key, Missing<T>> {
        if self.taking {
            return Ok((self.volume, self.at));
        }
        let next = self.next(blocks)?;
        Ok(if self.active.is_empty() { next } else { next.min((self.volume, self.at)) })
    }

    /// Ends all sources but the oldest. Call it between two groups, after [`Self::position`].
    pub(super) fn keep_only_oldest(&mut self) {
        self.sources.truncate(1);
        self.heads.truncate(1);
        self.active.retain(|(rank, _)| *rank == 0);
    }

    /// Fills `group` with the records of the next blocks. Returns false at the end.
    pub(super) fn step(&mut self, blocks: &impl Blocks<T>, group: &mut Group) -> Result<bool, Missing<T>> {
        if !self.taking {
            let next = self.next(blocks)?;
            if !self.active.is_empty() {
                let reach = self.active.iter().map(|(_, row)| row.end).min().unwrap_or(u64::MAX);
                let end = if next.0 == self.volume { reach.min(next.1) } else { reach };
                if end > self.at {
                    self.give_holes(end, group);
                    return Ok(true);
                }
            }
            if next == END_OF_KEYS {
                return Ok(false);
            }
            (self.volume, self.at) = next;
            self.taking = true;
            self.points.clear();
        }
        // The rows of one volume block may span several data blocks of a table.
        self.settle(blocks)?;
        let here = (self.volume, self.at);
        for (rank, source) in self.sources.iter_mut().enumerate() {
            while self.heads[rank] == here {
                self.points.push((rank, source.row_from(self.at)));
                source.advance(1);
                self.heads[rank] = source.settle(blocks).inspect_err(|_| self.unsettled.push(rank))?;
            }
        }
        self.taking = false;
        self.points.extend(&self.active);
        self.at += 1;
        let at = self.at;
        self.active.clear();
        self.active.extend(self.points.iter().filter(|(_, row)| row.end > at));
        self.give(self.at - 1, group);
        Ok(true)
    }

    /// Whether the last group has a row for a single block.
    pub(super) fn has_own_row(&self) -> bool {
        self.points.iter().any(|(_, row)| row.end == row.start + 1)
    }

    fn give_holes(&mut self, end: u64, group: &mut Group) {
        let start = std::mem::replace(&mut self.at, end);
        self.points.clear();
        self.points.extend(&self.active);
        self.give(start, group);
        self.active.retain(|(_, row)| row.end > end);
    }

    fn give(&mut self, start: u64, group: &mut Group) {
        self.points.sort_by_key(|(rank, row)| (*rank, row.order));
        (group.volume, group.start, group.end) = (self.volume, start, self.at);
        group.records.clear();
        group.records.extend(self.points.iter().map(|(_, row)| row.record));
    }
}

/// Rows taken from a memtable at a time.
const MEMTABLE_ROWS: usize = 256;
