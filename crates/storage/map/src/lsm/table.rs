//! SSTables: the immutable parts of a sorted run.
//!
//! A table is a sequence of 4 KiB blocks: data blocks ([`super::block`]), followed by footer blocks with the same kind
//! of checksum. The footer holds the format, a summary of each volume, and the index. The manifest also stores the key
//! range and the summaries, so opening the tree reads no table.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use futures::lock::Mutex;

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};

use super::block::{self, BlockBuilder, Stored};
use super::filter::EncodedFilter;
use super::index::Index;
use super::record::{Key, Row, after, keys_of};
use super::storage::TableId;

/// A summary of a table's rows for one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) volume: VolumeId,
    pub(super) smallest: Version,
    pub(super) greatest: Version,
    /// The greatest sequence number in any epoch. With the epoch of `greatest`, it gives a point that covers all rows.
    pub(super) greatest_sequence: u64,
    /// The rows that count as used space, and those known not to be the newest of their blocks.
    pub(super) counted: u64,
    pub(super) older: u64,
}

impl Summary {
    /// Whether a replica that has everything through `point` has all of this.
    pub(super) fn is_covered_by(&self, point: Version) -> bool {
        self.covering_point().is_covered_by(point)
    }

    /// The oldest point that covers all of this.
    pub(super) fn covering_point(&self) -> Version {
        Version { epoch: self.greatest.epoch, sequence: self.greatest_sequence }
    }
}

/// The metadata of a table, available without reading it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableMeta {
    pub(super) id: TableId,
    pub(super) data_blocks: u32,
    pub(super) footer_blocks: u32,
    pub(super) rows: u64,
    pub(super) first: Key,
    /// The last key that it covers.
    pub(super) last: Key,
    /// In the order of the volumes.
    pub(super) volumes: Vec<Summary>,
}

impl TableMeta {
    pub(super) fn summary(&self, volume: VolumeId) -> Option<&Summary> {
        let index = self.volumes.binary_search_by_key(&volume, |summary| summary.volume).ok()?;
        self.volumes.get(index)
    }

    /// For each volume, its summary and the keys among which its rows are.
    pub(super) fn extents(&self) -> impl Iterator<Item = (&Summary, Range<Key>)> {
        self.volumes.iter().map(|summary| {
            let all = keys_of(summary.volume);
            (summary, all.start.max(self.first)..all.end.min(after(self.last)))
        })
    }

    /// The bytes that [`Self::encode`] writes, plus a record header.
    pub(super) fn saved_bytes(&self) -> u64 {
        64 + self.volumes.len() as u64 * 64
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u32(FORMAT);
        bytes.put_u64(self.id.0);
        bytes.put_u32(self.data_blocks);
        bytes.put_u32(self.footer_blocks);
        bytes.put_u64(self.rows);
        for (volume, address) in [self.first, self.last] {
            bytes.put_u32(volume.0);
            bytes.put_u64(address);
        }
        bytes.put_u32(self.volumes.len() as u32);
        for summary in &self.volumes {
            bytes.put_u32(summary.volume.0);
            for version in [summary.smallest, summary.greatest] {
                bytes.put_u32(version.epoch);
                bytes.put_u64(version.sequence);
            }
            bytes.put_u64(summary.greatest_sequence);
            bytes.put_u64(summary.counted);
            bytes.put_u64(summary.older);
        }
    }

    /// Decodes what [`Self::encode`] wrote; `None` for an unknown format or impossible counts.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, CutShort> {
        if reader.u32()? != FORMAT {
            return Ok(None);
        }
        let id = TableId(reader.u64()?);
        let (data_blocks, footer_blocks, rows) = (reader.u32()?, reader.u32()?, reader.u64()?);
        let first = (VolumeId(reader.u32()?), reader.u64()?);
        let last = (VolumeId(reader.u32()?), reader.u64()?);
        let count = reader.u32()?;
        let mut volumes = Vec::new();
        for _ in 0..count {
            let volume = VolumeId(reader.u32()?);
            let smallest = Version { epoch: reader.u32()?, sequence: reader.u64()? };
            let greatest = Version { epoch: reader.u32()?, sequence: reader.u64()? };
            let (greatest_sequence, counted, older) = (reader.u64()?, reader.u64()?, reader.u64()?);
            volumes.push(Summary { volume, smallest, greatest, greatest_sequence, counted, older });
        }
        let is_sound = data_blocks.max(footer_blocks) <= MAX_BLOCKS
            && volumes.iter().fold(rows, |max, summary| max.max(summary.counted).max(summary.older))
                <= MAX_COUNT;
        Ok(is_sound.then_some(Self { id, data_blocks, footer_blocks, rows, first, last, volumes }))
    }
}

/// Tables with no remaining reference in memory, from the tree or from a lookup or merge that began earlier.
pub(super) type Retired = Rc<RefCell<Vec<TableId>>>;

/// A table, and its index while that is in memory.
pub(super) struct Table {
    pub(super) meta: Arc<TableMeta>,
    retired: Retired,
    pub(super) index: RefCell<Option<Arc<Index>>>,
    // Only one task reads the index, which can be megabytes, however many miss it.
    pub(super) reading_index: Mutex<()>,
    /// When the index was last used.
    pub(super) used: Cell<u64>,
}

impl Table {
    pub(super) fn new(meta: TableMeta, index: Option<Index>, retired: Retired) -> Self {
        Self {
            meta: Arc::new(meta),
            retired,
            index: RefCell::new(index.map(Arc::new)),
            reading_index: Mutex::new(()),
            used: Cell::new(0),
        }
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.retired.borrow_mut().push(self.meta.id);
    }
}

/// Decodes the index from a table's footer blocks, whose checksums have been verified; `None` if it is invalid.
pub(super) fn read_index(meta: &TableMeta, blocks: &[u8]) -> Option<Index> {
    let parts: Vec<&[u8]> = blocks.chunks(BLOCK_SIZE).map(|block| &block[FOOTER_HEAD..]).collect();
    let bytes = parts.concat();
    let mut reader = Reader::new(&bytes);
    TableMeta::decode(&mut reader).ok()?.filter(|found| found == meta)?;
    Index::decode(&mut reader).ok()?.filter(|index| index.block_count() == meta.data_blocks)
}

/// Builds a table.
pub(super) struct TableBuilder {
    id: TableId,
    has_presence: bool,
    /// The current block. Rows with data may be added to it directly.
    pub(super) block: BlockBuilder,
    /// Holes in the current block that may still be extended.
    open: Vec<usize>,
    /// The end key of the complete blocks.
    end: Key,
    blocks: u32,
    index: Index,
    /// Encoding all of it at the end would take milliseconds.
    filter: EncodedFilter,
    /// Blocks that are complete.
    pub(super) ready: Vec<u8>,
    rows: u64,
    first: Option<Key>,
    volumes: Vec<Summary>,
}

impl TableBuilder {
    pub(super) fn new(id: TableId, has_presence: bool, block: BlockBuilder) -> Self {
        Self {
            id,
            has_presence,
            block,
            open: Vec::new(),
            filter: EncodedFilter::default(),
            end: (VolumeId(0), 0),
            blocks: 0,
            index: Index::default(),
            ready: Vec::new(),
            rows: 0,
            first: None,
            volumes: Vec::new(),
        }
    }

    pub(super) fn id(&self) -> TableId {
        self.id
    }

    pub(super) fn blocks(&self) -> u32 {
        self.blocks
    }

    /// Appends a row. Its key must not be less than earlier keys, and no earlier row may reach beyond its first block.
    pub(super) fn push(&mut self, row: Row, is_older: bool) {
        if !row.record.is_mapped() && self.extend(row) {
            return;
        }
        let stored = Stored::of(&row, is_older);
        while !self.block.push(&stored, &[]) {
            assert!(!self.block.rows().stored.is_empty(), "a row fits a blank block");
            self.cut();
        }
        if !row.record.is_mapped() {
            self.open.push(self.block.rows().stored.len() - 1);
        }
    }

    /// Keeps later rows from extending the holes so far.
    pub(super) fn end_holes(&mut self) {
        self.open.clear();
    }

    /// Extends an identical hole that ends where this one begins.
    fn extend(&mut self, row: Row) -> bool {
        let rows = &self.block.rows().stored;
        self.open.retain(|index| rows[*index].key().0 == row.volume && rows[*index].end() >= row.start);
        let same =
            |index: &&usize| rows[**index].end() == row.start && rows[**index].record(0, &[]) == row.record;
        let Some(index) = self.open.iter().find(same).copied() else { return false };
        self.block.extend(index, row.end)
    }

    /// Adds the current block to the summaries, and to the table's keys.
    fn sum_up(&mut self) {
        let rows = &self.block.rows().stored;
        let ((volume, mut end), version) = (rows[0].key(), rows[0].version());
        self.first.get_or_insert(rows[0].key());
        let blank = Summary {
            volume,
            smallest: version,
            greatest: version,
            greatest_sequence: 0,
            counted: 0,
            older: 0,
        };
        let mut summary = self.volumes.pop_if(|last| last.volume == volume).unwrap_or(blank);
        let mut rest = &rows[..];
        while let Some(first) = rest.first() {
            let (epoch, mut smallest, mut greatest) = (first.version().epoch, u64::MAX, 0);
            while let [row, later @ ..] = rest
                && row.version().epoch == epoch
            {
                let sequence = row.version().sequence;
                (smallest, greatest, end) =
                    (smallest.min(sequence), greatest.max(sequence), end.max(row.end()));
                summary.counted += if row.counts() { row.entries() } else { 0 };
                summary.older += if row.is_older() { row.entries() } else { 0 };
                rest = later;
            }
            summary.smallest = summary.smallest.min(Version { epoch, sequence: smallest });
            summary.greatest = summary.greatest.max(Version { epoch, sequence: greatest });
            summary.greatest_sequence = summary.greatest_sequence.max(greatest);
        }
        self.volumes.push(summary);
        (self.end, self.rows) = (self.end.max((volume, end)), self.rows + self.block.entries());
    }

    /// Finishes the current block.
    fn cut(&mut self) {
        let rows = &self.block.rows().stored;
        self.index.push(rows, self.end, self.has_presence);
        self.index.filter.encode_more(&mut self.filter);
        self.sum_up();
        self.block.finish((self.id, self.blocks), &mut self.ready);
        self.blocks += 1;
        self.open.clear();
    }

    /// Finishes the table, and leaves its last blocks in `ready`. `None` if no row was appended.
    pub(super) fn finish(&mut self) -> Option<(TableMeta, Index)> {
        if self.block.entries() > 0 {
            self.cut();
        }
        let first = self.first?;
        let mut meta = TableMeta {
            id: self.id,
            data_blocks: self.blocks,
            footer_blocks: 0,
            rows: self.rows,
            first,
            last: (self.end.0, self.end.1 - 1),
            volumes: std::mem::take(&mut self.volumes),
        };
        let index = std::mem::take(&mut self.index);
        let mut encoded_index = Vec::new();
        index.encode(&mut encoded_index, std::mem::take(&mut self.filter));
        let encode = |meta: &TableMeta| {
            let mut footer = Vec::new();
            meta.encode(&mut footer);
            footer.put(&encoded_index);
            footer
        };
        meta.footer_blocks = encode(&meta).len().div_ceil(BLOCK_SIZE - FOOTER_HEAD) as u32;
        for (number, piece) in (self.blocks..).zip(encode(&meta).chunks(BLOCK_SIZE - FOOTER_HEAD)) {
            let mut bytes = vec![0; FOOTER_HEAD];
            bytes.extend(piece);
            bytes.resize(BLOCK_SIZE, 0);
            block::sign(self.id, number, &mut bytes);
            self.ready.extend(bytes);
        }
        Some((meta, index))
    }
}

/// Far more blocks than a table has, and more rows than a pool has. Sums of such counts do not overflow.
const MAX_BLOCKS: u32 = 1 << 24;
pub(super) const MAX_COUNT: u64 = 1 << 44;
const FORMAT: u32 = 1;
/// Bytes of the checksum at the start of each footer block.
const FOOTER_HEAD: usize = 4;
