//! Stripes on the disks: writes each member's column with the parity, and reconstructs a column from the others.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use super::disks::{Array, ArrayError};
use super::geometry::{Location, MemberSet, SegmentIndex, Slot, StripeLayout};
use super::parity::{self, Reconstruction};
use crate::mutant::{self, Mutant};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::compute;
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
        debug_assert!(
            columns.iter().all(|column| column.iter().map(Bytes::len).sum::<usize>() == height * BLOCK_SIZE),
            "the columns of a stripe differ in height"
        );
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
                    parity::for_slot(layout, slot, &mut buffer, columns);
                } else {
                    let parts = Vec::from_iter(columns.iter().map(|column| part_of(column, &bytes)));
                    parity::for_slot(layout, slot, &mut buffer, &parts);
                }
                vec![buffer.freeze()]
            };
            (place.1 > 0).then(|| self.write_column(slot, place, pieces))
        };
        let data = (0..layout.data_columns()).map(|column| (layout.data_slot(column), Some(column)));
        join_all(layout.parity_slots().map(|slot| (slot, None)).chain(data).filter_map(write)).await;
        self.membership().settled().await
    }

    /// Reconstructs `count` rows of one column from the other `members` of its segment. The caller verifies the result:
    /// parity cannot tell which of its inputs is wrong.
    pub async fn reconstruct_rows(
        &self,
        segment: SegmentIndex,
        members: MemberSet,
        slot: Slot,
        row: u32,
        count: u32,
    ) -> Result<AlignedBuf, ArrayError> {
        if !members.contains(slot) {
            return Err(ArrayError::Unreadable);
        }
        let stripe = (self.parity().stripe(segment, members, 0), MemberSet::EMPTY);
        let rows = self
            .reconstruct_verified(stripe, (Location::of_row(segment, slot, row), count), |_| true)
            .await?;
        rows.ok_or(ArrayError::Unreadable)
    }

    /// Reconstructs `count` rows from `first` on, as in [`parity::reconstruct`]; `None` if `is_good` accepts no result. The
    /// disks in `padding` have zeros there, and are not read.
    pub async fn reconstruct_verified(
        &self,
        (layout, mut padding): (StripeLayout, MemberSet),
        (first, count): (Location, u32),
        is_good: impl Fn(&[u8]) -> bool + Send + 'static,
    ) -> Result<Option<AlignedBuf>, ArrayError> {
        let others = layout.members().without(first.slot());
        if let Some(one) = others.iter().next().filter(|_| mutant::is(Mutant::ReconstructWithoutOneMember)) {
            padding = padding.with(one);
        }
        let mut columns = self.read_columns(others.difference(padding), (first, count)).await?;
        let mut rows = self.buffers().get(count as usize * BLOCK_SIZE);
        columns.extend(padding.iter().map(|slot| (slot, Bytes::from(vec![0; rows.len()]))));
        let solving = compute(&**self.runtime(), columns.len() * rows.len(), move || {
            (parity::reconstruct((layout, first.slot()), |slot| columns.get(&slot), &mut rows, is_good), rows)
        });
        match solving.await {
            (Reconstruction::TooFew, _) => Err(ArrayError::Unreadable),
            (result, rows) => {
                self.counters().reconstructed_rows.update(|sum| sum + u64::from(count));
                Ok((result == Reconstruction::Good).then_some(rows))
            }
        }
    }

    /// Reads the same rows as `count` from `first` on each of `slots`. The result lacks the disks that cannot read them.
    pub async fn read_columns(
        &self,
        slots: MemberSet,
        (first, count): (Location, u32),
    ) -> Result<BTreeMap<Slot, Bytes>, ArrayError> {
        let read = async |slot| {
            Some((slot, self.read_rows(first.segment(), slot, first.row(), count).await.ok()?.freeze()))
        };
        let columns = join_all(slots.iter().map(read)).await.into_iter().flatten().collect();
        if self.is_offline() { Err(ArrayError::Offline) } else { Ok(columns) }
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
