//! What copies say, as a memtable holds it: four bytes for a block, where a row takes a hundred.
//!
//! So a copy of ten gigabytes fits one memtable, and is acknowledged before any of it goes to a table. Whoever asks gets a row
//! for each block all the same. Invariant: no two extents are about one block.

use std::collections::BTreeMap;
use std::ops::Range;

use super::super::MapExtent;
use super::statement::{Key, Row, Statement};
use gemel_array::Place;
use gemel_base::units::VolumeId;

/// See the head of this file.
#[derive(Default)]
pub(super) struct Extents {
    /// By the key of their last blocks.
    all: BTreeMap<Key, Held>,
    blocks: usize,
}

struct Held {
    extent: MapExtent,
    /// As in [`Row`], and in [`Statement`].
    order: u32,
    counts: bool,
}

impl Extents {
    /// How many blocks they have.
    pub(super) fn blocks(&self) -> usize {
        self.blocks
    }

    /// So many rows take no less memory than they do.
    pub(super) fn weight(&self) -> usize {
        ROWS_AN_EXTENT * self.all.len() + self.blocks / BLOCKS_A_ROW
    }

    /// Whether one about these blocks is worth it, and meets none of the others.
    pub(super) fn has_place_for(&self, volume: VolumeId, blocks: &Range<u64>) -> bool {
        let is_behind = |row: Row| row.key() >= (volume, blocks.end);
        blocks.end - blocks.start > ROWS_AN_EXTENT as u64
            && self.from((volume, blocks.start)).next().is_none_or(is_behind)
    }

    /// Takes one for which there is a place, from the block with this key on.
    pub(super) fn insert(&mut self, (volume, first): Key, extent: MapExtent, order: u32, counts: bool) {
        self.blocks += extent.checksums.len();
        self.all.insert((volume, first + extent.blocks() - 1), Held { extent, order, counts });
    }

    /// Where each begins, and how many blocks it has.
    pub(super) fn places(&self) -> impl Iterator<Item = (Place, u32)> {
        self.all.values().map(|held| (held.extent.place, held.extent.checksums.len() as u32))
    }

    /// A row for each block, from a key on.
    pub(super) fn from(&self, from: Key) -> impl Iterator<Item = Row> {
        self.all.range(from..).flat_map(move |(&(volume, last), Held { extent, order, counts })| {
            let first = last + 1 - extent.blocks();
            ((volume, first).max(from).1..last + 1).map(move |start| {
                let statement = Statement { counts: *counts, ..Statement::of(extent.entry(start - first)) };
                Row { volume, start, end: start + 1, order: *order, statement }
            })
        })
    }
}

/// What an extent takes beside its checksums.
const ROWS_AN_EXTENT: usize = 2;
/// Fewer than would fit: it bounds the rows of a flush, too.
const BLOCKS_A_ROW: usize = 16;
