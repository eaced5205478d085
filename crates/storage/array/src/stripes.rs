//! Writes stripes: computes their parity, and gives each member its column.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use super::disks::{Array, ArrayError};
use super::geometry::{SegmentIndex, Slot, StripeLayout};
use super::parity;
use crate::mutant::{self, Mutant};
use gemel_base::units::BLOCK_SIZE;

impl Array {
    /// Writes one stripe. `columns[c]` holds the blocks of data column `c`, and all columns have the same height.
    /// Completes when every member has either written its column or been durably excluded. The stripe is not durable
    /// before [`Array::flush`].
    pub async fn write_stripe(
        &self,
        segment: SegmentIndex,
        first_row: u32,
        layout: StripeLayout,
        columns: Vec<Vec<Bytes>>,
    ) -> Result<(), ArrayError> {
        self.write_stripe_part((segment, first_row), layout, columns, |_| 0..u32::MAX).await
    }

    /// Like [`Array::write_stripe`], but each member gets only those rows of the stripe that `rows_of` selects.
    #[doc(hidden)]
    pub async fn write_stripe_part(
        &self,
        (segment, first_row): (SegmentIndex, u32),
        layout: StripeLayout,
        columns: Vec<Vec<Bytes>>,
        rows_of: impl Fn(Slot) -> Range<u32>,
    ) -> Result<(), ArrayError> {
        assert_eq!(columns.len(), layout.data_columns());
        let offset = self.offset(segment, first_row);
        if mutant::is(Mutant::ReadBeforeWrite) {
            let _ = self.read_rows(segment, layout.data_slot(0), first_row, 1).await;
        }
        let height = columns[0].iter().map(Bytes::len).sum::<usize>() / BLOCK_SIZE;
        let stripe = Arc::new((columns, self.buffers().clone()));
        let write = |(slot, column): (Slot, Option<usize>)| {
            let (rows, stripe) = (rows_of(slot), stripe.clone());
            let bytes = rows.start as usize * BLOCK_SIZE..height.min(rows.end as usize) * BLOCK_SIZE;
            let place = (offset + bytes.start as u64, bytes.len());
            let pieces = move || {
                let (columns, buffers) = &*stripe;
                if let Some(column) = column {
                    return part_of(&columns[column], &bytes);
                }
                let mut buffer = buffers.get(bytes.len());
                if bytes.len() == height * BLOCK_SIZE {
                    parity::of_columns(&mut buffer, columns);
                } else {
                    let parts = Vec::from_iter(columns.iter().map(|column| part_of(column, &bytes)));
                    parity::of_columns(&mut buffer, &parts);
                }
                vec![buffer.freeze()]
            };
            (place.1 > 0).then(|| self.write_column(slot, place, pieces))
        };
        let data = (0..layout.data_columns()).map(|column| (layout.data_slot(column), Some(column)));
        join_all(layout.parity_slot().map(|slot| (slot, None)).into_iter().chain(data).filter_map(write))
            .await;
        self.membership().settled().await
    }
}

/// The pieces that make up a range of a column.
fn part_of(column: &[Bytes], bytes: &Range<usize>) -> Vec<Bytes> {
    let (mut part, mut start) = (Vec::with_capacity(column.len()), 0);
    for piece in column {
        let wanted = bytes.start.saturating_sub(start)..bytes.end.saturating_sub(start).min(piece.len());
        part.extend((!wanted.is_empty()).then(|| piece.slice(wanted)));
        start += piece.len();
    }
    part
}
