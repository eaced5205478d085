//! Verifies and repairs single rows of a segment.

use std::rc::Rc;

use bytes::Bytes;

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Location, SegmentIndex, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::stripe::reconstruct;

use super::{ScrubReport, Scrubber};
use crate::io::image::SegmentImage;

/// Receives the right contents of a location.
pub(crate) type OnBlock<'a> = &'a dyn Fn(Location, &[u8], Verified);

/// How much was verified with a block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verified {
    /// Its whole row, which has the right parity.
    Row,
    /// Only the block itself. Others in its row are lost.
    Block,
}

/// The rows of a segment.
pub(super) struct Rows<'a> {
    pub(super) scrubber: &'a Rc<Scrubber>,
    /// What the image was read from: the pool's array, or one of its fallbacks.
    pub(super) array: &'a Array,
    pub(super) image: &'a SegmentImage,
    /// What the members have. A fallback reads some columns from other disks.
    pub(super) members: &'a SegmentImage,
    pub(super) segment: SegmentIndex,
    pub(super) on_block: OnBlock<'a>,
}

impl Rows<'_> {
    /// Scrubs a row, and adds unrecoverable locations to `lost`; the caller counts those that are in use. `is_right` verifies the block of a column by its
    /// checksum. `exact` gives that block by a slower check, which a host's old block cannot pass.
    pub(super) async fn scrub(
        &self,
        (layout, row): (StripeLayout, u32),
        (is_right, exact): (impl Fn(usize, &[u8]) -> bool, impl Fn(usize) -> Option<Bytes>),
        report: &mut ScrubReport,
        lost: &mut Vec<Location>,
    ) {
        let at = |slot: Slot| Location::of_row(self.segment, slot, row);
        report.checked_blocks += layout.members().width() as u64;
        let mut right = match self.data((layout, row), &is_right) {
            Ok(data) => with_parity(layout, data),
            Err(bad) => {
                for slot in layout.slots().take(layout.data_columns()).filter(|slot| !bad.contains(slot)) {
                    let block = self.image.raw(slot, row).expect("it has passed its checksum");
                    (self.on_block)(at(slot), &block, Verified::Block);
                }
                return lost.extend(bad.into_iter().map(at));
            }
        };
        let is_wrong = |slot, right: &Bytes| self.image.raw(slot, row).is_some_and(|stored| stored != right);
        let is_refuted =
            layout.slots().zip(&right).skip(layout.data_columns()).any(|(slot, right)| is_wrong(slot, right));
        if is_refuted && !mutant::is(Mutant::ScrubKeepsStaleBlock) {
            let data: Option<Vec<Bytes>> = (0..layout.data_columns()).map(exact).collect();
            let has_rival = |(column, slot): &(usize, Slot)| {
                let is_rival = |block: &[u8]| *block != right[*column] && is_right(*column, block);
                data.is_none() && reconstruct(&self.image.blocks(), layout, at(*slot), is_rival).is_some()
            };
            let disputed =
                Vec::from_iter(layout.slots().take(layout.data_columns()).enumerate().filter(has_rival));
            if !disputed.is_empty() {
                // One of these may be an old page with the right CRC, and new parity would hide that.
                return lost.extend(disputed.into_iter().map(|(_, slot)| at(slot)));
            }
            right = data.map_or(right, |data| with_parity(layout, data));
        }
        for (slot, block) in layout.slots().zip(right) {
            (self.on_block)(at(slot), &block, Verified::Row);
            if self.needs_repair(slot, row, &block) {
                self.scrubber.repair(report, at(slot), block).await;
            }
        }
    }

    /// The data blocks of a row, as read or reconstructed. The error has the disks whose blocks are lost.
    fn data(
        &self,
        (layout, row): (StripeLayout, u32),
        is_right: impl Fn(usize, &[u8]) -> bool,
    ) -> Result<Vec<Bytes>, Vec<Slot>> {
        let columns = || layout.slots().take(layout.data_columns()).enumerate();
        let read = Vec::from_iter(
            columns().map(|(column, slot)| self.image.raw(slot, row).filter(|block| is_right(column, block))),
        );
        let bad =
            Vec::from_iter(columns().filter(|(column, _)| read[*column].is_none()).map(|(_, slot)| slot));
        let inputs = |slot, row| self.image.raw(slot, row).filter(|_| !bad.contains(&slot));
        let block = |((column, slot), read): ((usize, Slot), Option<Bytes>)| {
            let is_good =
                |block: &[u8]| is_right(column, block) || mutant::is(Mutant::ScrubRepairsFromGarbage);
            read.or_else(|| reconstruct(&inputs, layout, Location::of_row(self.segment, slot, row), is_good))
        };
        let data: Option<Vec<Bytes>> = columns().zip(read).map(block).collect();
        data.ok_or(bad)
    }

    /// Whether a member should have `block` and does not. A disk that is missing or not yet rebuilt is no error.
    fn needs_repair(&self, slot: Slot, row: u32, block: &Bytes) -> bool {
        let image = if self.array.is_fallback_for(slot, self.segment) { self.members } else { self.image };
        let is_absent = || self.scrubber.env.array.lacks_column(slot, self.segment);
        image.raw(slot, row).map_or_else(|| !is_absent(), |stored| stored != block)
    }
}

/// Appends the parity to the data blocks of a row.
fn with_parity(layout: StripeLayout, mut blocks: Vec<Bytes>) -> Vec<Bytes> {
    let columns = Vec::from_iter(blocks.iter().map(|block| vec![block.clone()]));
    blocks.extend(layout.parity_slots().map(|slot| {
        let mut block = AlignedBuf::zeroed(BLOCK_SIZE);
        parity::for_slot(layout, slot, &mut block, &columns);
        block.freeze()
    }));
    blocks
}

impl Scrubber {
    /// Counts an error, and writes the right block.
    pub(super) async fn repair(&self, report: &mut ScrubReport, place: Location, block: Bytes) {
        report.found += 1;
        if self.env.array.live().contains(place.slot()) {
            self.env.array.note_bad_block(place);
            let _lock = self.reader.row_locks.lock(place).await;
            self.env.array.repair_rows(place.segment(), place.slot(), place.row(), block).await;
            report.repaired += 1;
        }
    }
}
