//! The extents of writes, moves and copies in a memtable: four bytes per block, whereas a row takes a hundred.
//!
//! A copy of ten gigabytes therefore fits in one memtable, and is acknowledged before any of it is flushed. Lookups
//! still see one row per block. Invariant: no two extents overlap.

use std::collections::BTreeMap;
use std::ops::Range;

use super::super::MapExtent;
use super::record::{Key, LogRecord, Row};
use gemel_array::Location;
use gemel_base::units::VolumeId;

/// The extents of one memtable.
#[derive(Default)]
pub(super) struct Extents {
    /// By the key of their last blocks.
    all: BTreeMap<Key, StoredExtent>,
    blocks: usize,
}

struct StoredExtent {
    extent: MapExtent,
    /// As in [`Row`], and in [`LogRecord`].
    order: u32,
    counts: bool,
    is_move: bool,
}

impl Extents {
    /// How many blocks they have.
    pub(super) fn blocks(&self) -> usize {
        self.blocks
    }

    /// Their memory use, as an upper bound in rows.
    pub(super) fn weight(&self) -> usize {
        ROWS_PER_EXTENT * self.all.len() + self.blocks / BLOCKS_PER_ROW
    }

    /// Whether these blocks are enough to justify an extent, and overlap no existing one.
    pub(super) fn can_insert(&self, volume: VolumeId, blocks: &Range<u64>) -> bool {
        let is_behind = |row: Row| row.key() >= (volume, blocks.end);
        blocks.end - blocks.start > ROWS_PER_EXTENT as u64
            && self.from((volume, blocks.start)).next().is_none_or(is_behind)
    }

    /// Inserts an extent that starts at this key. It must not overlap another.
    pub(super) fn insert(
        &mut self,
        (volume, first): Key,
        extent: MapExtent,
        order: u32,
        (counts, is_move): (bool, bool),
    ) {
        self.blocks += extent.checksums.len();
        self.all
            .insert((volume, first + extent.blocks() - 1), StoredExtent { extent, order, counts, is_move });
    }

    /// The location and block count of each extent.
    pub(super) fn places(&self) -> impl Iterator<Item = (Location, u32)> {
        self.all.values().map(|held| (held.extent.place, held.extent.checksums.len() as u32))
    }

    /// One row per block, starting at a key.
    pub(super) fn from(&self, from: Key) -> impl Iterator<Item = Row> {
        self.all.range(from..).flat_map(
            move |(&(volume, last), StoredExtent { extent, order, counts, is_move })| {
                let first = last + 1 - extent.blocks();
                ((volume, first).max(from).1..last + 1).map(move |start| {
                    let record = LogRecord {
                        counts: *counts,
                        is_move: *is_move,
                        ..LogRecord::of(extent.entry(start - first))
                    };
                    Row { volume, start, end: start + 1, order: *order, record }
                })
            },
        )
    }
}

/// The memory of an extent besides its checksums, in rows.
const ROWS_PER_EXTENT: usize = 2;
/// Blocks that weigh as much as one row. This is fewer than would fit, because it also bounds the rows of a flush.
const BLOCKS_PER_ROW: usize = 16;
