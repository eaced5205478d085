//! Reads compressed blocks, and reconstructs damaged ones.
//!
//! The map has only the checksum of the plain block, so a frame is verified by decompressing it. That proves nothing about the
//! other sectors of its rows, which a repair therefore leaves as they are.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::{Array, Location, MemberSet, Slot};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::compute;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::frame::DECOMPRESSION_COST;
use gemel_format::frames::{Frames, bytes_of, recover};
use gemel_format::headers::HeaderSearch;
use gemel_format::pack::SECTORS;

use super::BlockReader;
use crate::base::statistics::add;

impl BlockReader {
    /// The verified blocks, unless one of them needs [`Self::repair_frame`]. Their segment must be pinned.
    pub(crate) async fn read_frames(self: &Rc<Self>, frames: &Frames) -> Option<Bytes> {
        let (array, (first, rows), plain) = (&self.env.array, frames.rows(), Arc::new(OnceLock::new()));
        let (frames, cost) =
            (Arc::new(frames.clone()), frames.places.len() * BLOCK_SIZE * DECOMPRESSION_COST);
        let shares_last_row = !frames.sectors().end.is_multiple_of(SECTORS as u32);
        let (key, buffers, found) = (array.block_key().clone(), array.buffers().clone(), plain.clone());
        let is_good =
            move |rows: &[u8]| frames.decode(rows, &key, &buffers).map(|data| found.set(data)).is_some();
        if self.read_ahead.has_any()
            && let Some(pieces) = self.take_rows((first, rows), shares_last_row).await
        {
            let is_good = is_good.clone();
            compute(&*self.env.runtime, cost, move || is_good(&pieces.concat())).await;
        }
        let from_parity = async || {
            let (members, search) =
                (self.segments.get(first.segment()).members, HeaderSearch::new(array, first.segment()));
            let columns = array.read_columns(members.without(first.slot()), (first, rows)).await.ok()?;
            let (mut stored, is_good) = (array.buffers().get(rows as usize * BLOCK_SIZE), is_good.clone());
            let work = move || {
                let blocks = |slot, row| Some(block_of(columns.get(&slot)?, row - first.row()));
                for (offset, block) in (0..).zip(stored.chunks_mut(BLOCK_SIZE)) {
                    block.copy_from_slice(&search.payload_at(
                        &blocks,
                        members,
                        first.down(offset),
                        |_| true,
                    )?);
                }
                is_good(&stored).then_some(stored)
            };
            let stored = compute(&*self.env.runtime, cost, work).await?;
            add(&array.counters().reconstructed_rows, rows.into());
            Some(stored)
        };
        let column = (first.segment(), first.slot());
        if plain.get().is_none() && array.lacks_column(first.slot(), first.segment()) {
            add(&self.env.statistics.rebuilt_blocks, from_parity().await.map_or(0, |_| rows.into()));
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
    pub(crate) async fn repair_frame(&self, place: Location, checksum: Crc32) -> Option<Bytes> {
        let mut block = self.repair_frame_from(&self.env.array, place, checksum).await;
        for fallback in self.env.array.fallbacks(place.segment()) {
            if block.is_none() {
                block = self.repair_frame_from(&fallback, place, checksum).await;
            }
        }
        block
    }

    async fn repair_frame_from(&self, array: &Array, place: Location, checksum: Crc32) -> Option<Bytes> {
        let segment = place.segment();
        let members = self.segments.get(segment).members;
        let mut locks = Vec::new();
        for offset in 0..place.rows() {
            locks.push(self.row_locks.lock(place.first_row().down(offset)).await);
        }
        let rows =
            (0..place.rows()).map(|offset| array.read_columns(members, (place.first_row().down(offset), 1)));
        let rows: Vec<_> = join_all(rows).await.into_iter().collect::<Result<_, _>>().ok()?;
        let blocks = |slot: Slot, row: u32| rows.get((row - place.row()) as usize)?.get(&slot).cloned();
        let good = recover(&HeaderSearch::new(array, segment), &blocks, members, (place, checksum))?.concat();
        let own = bytes_of(place, place.row());
        for (row, start) in (place.row()..).zip((0..good.len()).step_by(BLOCK_SIZE)) {
            let (stored, own) =
                (blocks(place.slot(), row), own.start.max(start)..own.end.min(start + BLOCK_SIZE));
            let mut block =
                array.buffers().copy_of(stored.as_deref().unwrap_or(&good[start..][..BLOCK_SIZE]));
            block[own.start - start..own.end - start].copy_from_slice(&good[own]);
            // A fallback's other sectors may be older than the member's.
            if stored.as_deref() != Some(&block[..]) && !array.is_fallback_for(place.slot(), segment) {
                array.note_bad_block(Location::of_row(segment, place.slot(), row));
                array.repair_rows(segment, place.slot(), row, block.freeze()).await;
            }
        }
        Frames::one(place, checksum).decode(&good, array.block_key(), array.buffers())
    }
}

fn block_of(rows: &Bytes, index: u32) -> Bytes {
    rows.slice(index as usize * BLOCK_SIZE..(index as usize + 1) * BLOCK_SIZE)
}
