//! Reads compressed blocks, and reconstructs damaged ones.
//!
//! The map has only the checksum of the plain block, so a frame is verified by decompressing it. That proves nothing about the
//! other sectors of its rows, which a repair therefore leaves as they are.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::{Location, MemberSet, Slot};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::compute;
use gemel_base::units::BLOCK_SIZE;

use super::frame::{self, DECOMPRESSION_COST, SECTOR_BYTES};
use super::pack::SECTORS;
use crate::headers::HeaderSearch;
use crate::read_ahead;
use crate::shared::Shared;
use crate::statistics::add;
use crate::stripe::Blocks;

/// Compressed blocks that follow each other in one column, so that one disk read fetches them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frames {
    /// There is at least one.
    pub(crate) places: Vec<Location>,
    /// Of the plain blocks.
    pub(crate) checksums: Vec<Crc32>,
}

impl Frames {
    pub(crate) fn one(place: Location, checksum: Crc32) -> Self {
        Self { places: vec![place], checksums: vec![checksum] }
    }

    /// Adds a block if it follows closely enough. Older versions of the blocks may lie in between.
    pub(crate) fn join(&mut self, place: Location, checksum: Crc32) -> bool {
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
    pub(crate) fn are_adjacent(&self) -> bool {
        self.places.windows(2).all(|pair| pair[0].sectors().end == pair[1].sectors().start)
    }

    /// The first of their rows, and the number.
    pub(crate) fn rows(&self) -> (Location, u32) {
        let first = self.places[0].first_row();
        (first, self.sectors().end.div_ceil(SECTORS as u32) - first.row())
    }

    fn sectors(&self) -> Range<u32> {
        self.places[0].sectors().start..self.places[self.places.len() - 1].sectors().end
    }

    /// The verified blocks, given their rows.
    pub(crate) fn decode(&self, rows: &[u8], key: &BlockKey, buffers: &BufferPool) -> Option<Bytes> {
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
pub(crate) fn bytes_of(place: Location, first_row: u32) -> Range<usize> {
    let offset = |sector: u32| sector as usize * SECTOR_BYTES - first_row as usize * BLOCK_SIZE;
    offset(place.sectors().start)..offset(place.sectors().end)
}

/// The verified blocks, unless one of them needs [`repair`]. Their segment must be pinned.
pub(crate) async fn read(shared: &Rc<Shared>, frames: &Frames) -> Option<Bytes> {
    let (array, (first, rows), plain) = (&shared.array, frames.rows(), Arc::new(OnceLock::new()));
    let (frames, cost) = (Arc::new(frames.clone()), frames.places.len() * BLOCK_SIZE * DECOMPRESSION_COST);
    let shares_last_row = !frames.sectors().end.is_multiple_of(SECTORS as u32);
    let (key, buffers, found) = (array.block_key().clone(), array.buffers().clone(), plain.clone());
    let is_good =
        move |rows: &[u8]| frames.decode(rows, &key, &buffers).map(|data| found.set(data)).is_some();
    if shared.read_ahead.has_any()
        && let Some(pieces) = read_ahead::take_rows(shared, (first, rows), shares_last_row).await
    {
        let is_good = is_good.clone();
        compute(&*shared.runtime, cost, move || is_good(&pieces.concat())).await;
    }
    let from_parity = async || {
        let (members, search) =
            (shared.segments.get(first.segment()).members, HeaderSearch::new(array, first.segment()));
        let columns = array.read_columns(members.without(first.slot()), (first, rows)).await.ok()?;
        let (mut stored, is_good) = (array.buffers().get(rows as usize * BLOCK_SIZE), is_good.clone());
        let work = move || {
            let blocks = |slot, row| Some(block_of(columns.get(&slot)?, row - first.row()));
            for (offset, block) in (0..).zip(stored.chunks_mut(BLOCK_SIZE)) {
                block.copy_from_slice(&search.payload_at(&blocks, members, first.down(offset), |_| true)?);
            }
            is_good(&stored).then_some(stored)
        };
        let stored = compute(&*shared.runtime, cost, work).await?;
        add(&array.counters().reconstructed_rows, rows.into());
        Some(stored)
    };
    let column = (first.segment(), first.slot());
    if plain.get().is_none() && array.lacks_column(first.slot(), first.segment()) {
        add(&shared.statistics.rebuilt_blocks, from_parity().await.map_or(0, |_| rows.into()));
    } else if plain.get().is_none() {
        array
            .read_rows_verified(
                column,
                (first.row(), rows),
                || MemberSet::EMPTY,
                is_good.clone(),
                from_parity,
            )
            .await;
    }
    plain.get().cloned()
}

/// Reads one block, reconstructs it if that fails, and then writes its sectors back. Its segment must be pinned.
pub(crate) async fn repair(shared: &Shared, place: Location, checksum: Crc32) -> Option<Bytes> {
    let (array, segment) = (&shared.array, place.segment());
    let members = shared.segments.get(segment).members;
    let mut locks = Vec::new();
    for offset in 0..place.rows() {
        locks.push(shared.row_locks.lock(place.first_row().down(offset)).await);
    }
    let rows =
        (0..place.rows()).map(|offset| array.read_columns(members, (place.first_row().down(offset), 1)));
    let rows: Vec<_> = join_all(rows).await.into_iter().collect::<Result<_, _>>().ok()?;
    let blocks = |slot: Slot, row: u32| rows.get((row - place.row()) as usize)?.get(&slot).cloned();
    let good = recover(&HeaderSearch::new(array, segment), &blocks, members, (place, checksum))?.concat();
    let (own, mut was_corrupt) = (bytes_of(place, place.row()), false);
    for (row, start) in (place.row()..).zip((0..good.len()).step_by(BLOCK_SIZE)) {
        let (stored, own) =
            (blocks(place.slot(), row), own.start.max(start)..own.end.min(start + BLOCK_SIZE));
        let mut block = array.buffers().copy_of(stored.as_deref().unwrap_or(&good[start..][..BLOCK_SIZE]));
        block[own.start - start..own.end - start].copy_from_slice(&good[own]);
        if stored.as_deref() != Some(&block[..]) {
            was_corrupt |= stored.is_some();
            array.repair_rows(segment, place.slot(), row, block.freeze()).await;
        }
    }
    if was_corrupt {
        array.note_corrupt_block(segment, place.slot());
    }
    Frames::one(place, checksum).decode(&good, array.block_key(), array.buffers())
}

/// The rows of a compressed block, each as read or as reconstructed, in which its frame is intact.
pub(crate) fn recover(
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

fn block_of(rows: &Bytes, index: u32) -> Bytes {
    rows.slice(index as usize * BLOCK_SIZE..(index as usize + 1) * BLOCK_SIZE)
}
