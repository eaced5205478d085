//! Compressed blocks in the rows of a column: how they are decoded, and recovered from parity.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;

use crate::headers::HeaderSearch;
use crate::stripe::Blocks;
use gemel_array::{Location, MemberSet};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use crate::frame::{self, SECTOR_BYTES};
use crate::pack::SECTORS;

/// Compressed blocks that follow each other in one column, so that one disk read fetches them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frames {
    /// There is at least one.
    pub places: Vec<Location>,
    /// Of the plain blocks.
    pub checksums: Vec<Crc32>,
}

impl Frames {
    /// A single frame.
    pub fn one(place: Location, checksum: Crc32) -> Self {
        Self { places: vec![place], checksums: vec![checksum] }
    }

    /// Adds a block if it follows closely enough. Older versions of the blocks may lie in between.
    pub fn join(&mut self, place: Location, checksum: Crc32) -> bool {
        let (first, end) = (self.places[0], self.sectors().end);
        let is_near = (first.segment(), first.slot()) == (place.segment(), place.slot())
            && (end..=end + 2 * SECTORS as u32).contains(&place.sectors().start);
        if is_near {
            self.places.push(place);
            self.checksums.push(checksum);
        }
        is_near
    }

    /// Whether nothing lies between them. The first location then determines the others.
    pub fn are_adjacent(&self) -> bool {
        self.places.windows(2).all(|pair| pair[0].sectors().end == pair[1].sectors().start)
    }

    /// The first of their rows, and the number.
    pub fn rows(&self) -> (Location, u32) {
        let first = self.places[0].first_row();
        (first, self.sectors().end.div_ceil(SECTORS as u32) - first.row())
    }

    /// The sectors that they take.
    pub fn sectors(&self) -> Range<u32> {
        self.places[0].sectors().start..self.places[self.places.len() - 1].sectors().end
    }

    /// The verified blocks, given their rows.
    pub fn decode(&self, rows: &[u8], key: &BlockKey, buffers: &BufferPool) -> Option<Bytes> {
        let (mut plain, first) = (buffers.get(self.places.len() * BLOCK_SIZE), self.places[0].row());
        let mut blocks = self.places.iter().zip(&self.checksums).zip(plain.chunks_mut(BLOCK_SIZE));
        let are_good = blocks.all(|((place, checksum), block)| {
            rows.get(bytes_of(*place, first))
                .is_some_and(|frame| frame::decompress(frame, block, (key, *checksum)))
        });
        are_good.then(|| plain.freeze())
    }
}

/// The bytes of a location among rows that begin with `first_row`.
pub fn bytes_of(place: Location, first_row: u32) -> Range<usize> {
    let offset = |sector: u32| sector as usize * SECTOR_BYTES - first_row as usize * BLOCK_SIZE;
    offset(place.sectors().start)..offset(place.sectors().end)
}

/// The rows of a compressed block, each as read or as reconstructed, in which its frame is intact.
pub fn recover(
    search: &HeaderSearch,
    blocks: Blocks<'_>,
    members: MemberSet,
    (place, checksum): (Location, Crc32),
) -> Option<Vec<Bytes>> {
    let is_good = |rows: &Vec<Bytes>| {
        frame::is_intact(&rows.concat()[bytes_of(place, place.row())], (search.key(), checksum))
    };
    let rows = || (0..place.rows()).map(|offset| place.first_row().down(offset));
    let as_read: Option<Vec<_>> = rows().map(|row| blocks(row.slot(), row.row())).collect();
    as_read.filter(is_good).or_else(|| {
        let candidates = |row: Location| {
            let all = RefCell::new(Vec::from_iter(blocks(row.slot(), row.row())));
            search.payload_at(blocks, members, row, |block| {
                let is_new = all.borrow().iter().all(|known| known != block);
                all.borrow_mut().extend(is_new.then(|| Bytes::copy_from_slice(block)));
                false
            });
            all.into_inner()
        };
        let extend = |heads: Vec<Vec<Bytes>>, next: Vec<Bytes>| {
            let with = |head: &Vec<Bytes>| {
                Vec::from_iter(next.iter().map(|row| head.iter().chain([row]).cloned().collect()))
            };
            heads.iter().flat_map(with).collect()
        };
        rows().map(candidates).fold(vec![Vec::new()], extend).into_iter().find(is_good)
    })
}
