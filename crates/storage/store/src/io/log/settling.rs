//! Settling: applies durable batches to the map, and acknowledges their appends.

use std::cell::Cell;

use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::Instant;
use gemel_format::batch::{Content, Entry};
use gemel_map::MapExtent;

use super::Log;
use super::assembly::{MIN_EXTENT_BLOCKS, Settling};
use crate::state::space::Space;

impl Log {
    /// Applies and acknowledges the batches up to `through`, in order. A batch counts as durable only when all of it has
    /// been applied, so no checkpoint starts in the middle of one.
    pub(super) fn settle(&self, through: u64, now: Instant) {
        let (mut has_only_data, before) = (true, self.durable());
        loop {
            let Some(items) = self.chain.borrow_mut().begin_settling(through) else { break };
            has_only_data &= !items.is_empty()
                && items.iter().all(|item| matches!(item.entry.content, Content::Data { .. }));
            self.unsignalled.update(|blocks| {
                blocks + items.iter().map(|item| item.checksums.len().max(1)).sum::<usize>()
            });
            let mut index = 0;
            while index < items.len() {
                if let Some((extent, records)) = leading_extent(&items[index..]) {
                    let items = &items[index..][..records];
                    self.contents.borrow_mut().apply_extent(
                        &items[0].entry,
                        extent,
                        &mut self.segments.references(),
                    );
                    release_reservation(&self.space, items);
                    index += items.len();
                    continue;
                }
                let item = &items[index];
                index += 1;
                let next = items.get(index).map(|next| &next.entry);
                if self.contents.borrow_mut().drop_with_next(&item.entry, next) {
                    continue;
                }
                self.contents.borrow_mut().apply(
                    &item.entry,
                    item.place,
                    item.payload.as_ref(),
                    &mut self.segments.references(),
                );
                if let Content::Hole { count } = item.entry.content {
                    self.contents.borrow_mut().hole_settled(item.entry.volume, item.entry.address, count);
                }
                release_reservation(&self.space, std::slice::from_ref(item));
            }
            self.chain.borrow_mut().finish_settling(items, now);
        }
        // Waking every background task costs as much as a small write. If no more writes come, the seal does it.
        let max_blocks = MAX_UNSIGNALLED_BLOCKS.min(self.env.array.geometry().rows as usize / 4);
        let is_awaited =
            self.is_paused.get() || self.stalled.iter().any(Cell::get) || self.awaited.get() > before;
        if !has_only_data || is_awaited || self.unsignalled.get() >= max_blocks {
            self.signal_progress();
        }
    }

    pub(super) fn signal_progress(&self) {
        self.unsignalled.take();
        self.env.progress.notify();
    }

    /// Waits until batch `number` has settled, or the store has stopped.
    pub(crate) async fn until_durable(&self, number: u64) {
        self.awaited.update(|awaited| awaited.max(number));
        self.env.progress.until(|| self.durable() >= number || self.env.is_stopped()).await;
    }
}

/// The extent that the first records form, if it is long enough to be worth applying as one, and their number.
fn leading_extent(items: &[Settling]) -> Option<(MapExtent, usize)> {
    let (first, place, mut blocks) =
        (&items[0].entry, items[0].place.filter(|_| !items[0].checksums.is_empty())?, 0u32);
    let continues = |item: &&Settling| {
        let Entry { volume, address, version, .. } = item.entry;
        let is_next = !item.checksums.is_empty()
            && std::mem::discriminant(&item.entry.content) == std::mem::discriminant(&first.content)
            && (volume, address, version)
                == (first.volume, first.address.offset(blocks.into()), first.version)
            && item.place == Some(place.down(blocks));
        blocks += if is_next { item.checksums.len() as u32 } else { 0 };
        is_next
    };
    let records = items.iter().take_while(continues).count();
    let mut checksums =
        (blocks as usize >= MIN_EXTENT_BLOCKS).then(|| Vec::with_capacity(blocks as usize))?;
    items[..records].iter().for_each(|item| checksums.extend_from_slice(&item.checksums));
    Some((MapExtent { version: first.version, place, checksums }, records))
}

/// Releases the space that was reserved for records of one volume.
fn release_reservation(space: &Space, items: &[Settling]) {
    let blocks: u64 = items.iter().map(|item| u64::from(item.new_blocks)).sum();
    if blocks > 0 && !mutant::is(Mutant::ReservationLeaks) {
        space.release(items[0].entry.volume, blocks);
    }
}

const MAX_UNSIGNALLED_BLOCKS: usize = 64;
