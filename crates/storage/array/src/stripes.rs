//! Stripes on the disks: writes each member's column with the parity, and reconstructs a column from the others.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::compute;
use gemel_base::units::BLOCK_SIZE;

use super::disks::{Array, ArrayError};
use super::geometry::{Location, MemberSet, SegmentIndex, Slot, StripeLayout};
use super::operations::Operations;
use super::parity::{self, Reconstruction};
use super::stripe::{Part, Stripe};
use crate::mutant::{self, Mutant};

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
        assert_eq!(columns.len(), layout.data_columns());
        let height = columns[0].iter().map(Bytes::len).sum::<usize>() / BLOCK_SIZE;
        debug_assert!(
            columns.iter().all(|column| column.iter().map(Bytes::len).sum::<usize>() == height * BLOCK_SIZE),
            "the columns of a stripe differ in height"
        );
        let (mut stripe, buffers) = (Stripe::default(), self.buffers().clone());
        stripe.begin(layout, (height, 0), columns.into_iter().flatten());
        let computing = compute(&**self.runtime(), stripe.bytes(), move || {
            stripe.add_parity(&buffers, &mut |_, _| {});
            stripe
        });
        self.write_computed((segment, first_row), &computing.await).await
    }

    /// The same for a stripe that has its parity.
    pub async fn write_computed(
        &self,
        place: (SegmentIndex, u32),
        stripe: &Stripe,
    ) -> Result<(), ArrayError> {
        let mut writes = Operations::new(self);
        writes.write(place, (stripe, Part::All), false, self.runtime().now());
        writes.complete().await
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
