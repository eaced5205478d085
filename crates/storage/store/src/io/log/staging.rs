//! Staged batches, which keep hosts from waiting for the cleaner's writes.
//!
//! Batches settle in order, so a host's batch waits for every earlier one. A staged batch therefore has its payload
//! written first, to rows that no header names yet. Only then does it get a number, and its header and the header's parity
//! are written. Later batches wait for no more than those. A crash in between leaves nothing that replay can find.

use std::ops::Range;

use bytes::Bytes;

use gemel_array::geometry::StripeLayout;
use gemel_array::{Array, ArrayError, MemberSet, SegmentIndex, Slot};
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{header_blocks, height};
use gemel_format::stripe::lay_out;

use super::filling::BatchContents;
use super::placement::Placement;

/// A batch of moves that has a place, but no number yet.
pub(super) struct Staged {
    pub(super) placement: Placement,
    pub(super) contents: BatchContents,
}

/// The stripe of a staged batch, with a blank header.
pub(super) struct StagedPayload {
    place: (SegmentIndex, u32),
    layout: StripeLayout,
    header_blocks: u32,
    columns: Vec<Vec<Bytes>>,
}

impl Staged {
    pub(super) fn payload(&self) -> StagedPayload {
        let (Placement { open, members, first_row, shape, .. }, contents) = (self.placement, &self.contents);
        let layout = shape.layout(members, 0);
        let (header, columns) = (header_blocks(contents.entries()), layout.data_columns());
        let payload = contents.items.iter().filter_map(|record| record.item.payload.clone()).collect();
        let rows = height(contents.entries(), contents.blocks(), columns);
        StagedPayload {
            place: (open.segment_use.segment, first_row),
            layout,
            header_blocks: header as u32,
            columns: lay_out(&vec![0; header * BLOCK_SIZE], payload, columns, rows),
        }
    }
}

impl StagedPayload {
    /// Writes all but the [`header_rows`].
    pub(super) async fn write(self, array: &Array) -> Result<(), ArrayError> {
        let header = header_rows(self.layout, self.header_blocks);
        array
            .write_stripe_part(self.place, self.layout, self.columns, |slot| header(slot).end..u32::MAX)
            .await
    }
}

/// The rows of each disk that depend on a header of `blocks` blocks.
pub(super) fn header_rows(layout: StripeLayout, blocks: u32) -> impl Fn(Slot) -> Range<u32> {
    let slots = layout.parity_slots().fold(MemberSet::EMPTY.with(layout.data_slot(0)), MemberSet::with);
    move |slot| 0..if slots.contains(slot) { blocks } else { 0 }
}
