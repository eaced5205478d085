//! Expands an open pool.
//!
//! `array::expansion` commits the new geometry. The new space can be used at once (`space`), and `restripe` rewrites
//! the existing data across all disks.

use std::rc::Rc;

use gemel_array::{ExpandError, NewDisks, Tier};
use gemel_base::event::Severity;
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::DiskProperties;
use gemel_message::message;
use gemel_space::PoolShape;
use gemel_store_api::pool::ExpansionPlan;

use super::{Parts, Store};
use crate::state::map::tree_options;

impl Store {
    /// What [`Store::expand`] would do with disks of these properties. Writes nothing.
    ///
    /// # Errors
    /// As [`gemel_array::Array::plan_expansion`].
    pub fn plan_expansion(
        &self,
        (tier, adds_parity): (Tier, bool),
        new: &[DiskProperties],
        unused_bytes: u64,
    ) -> Result<ExpansionPlan, ExpandError> {
        let (parts, array, usage) = (self.parts(), self.array(), self.usage());
        let record = array.plan_expansion((tier, adds_parity), new, unused_bytes)?;
        let (geometry, slots) = (record.geometry, record.staying(Tier::Capacity));
        let segments = record.segment_count(Tier::Capacity);
        let planned = PoolShape { geometry, slots, parity: record.parity, segments, ..parts.space.shape() };
        let fast_bytes = |slots: gemel_array::MemberSet, segments| {
            u64::from(segments)
                * u64::from(slots.width() > 0)
                * planned.segment_blocks(slots)
                * BLOCK_SIZE as u64
        };
        let counts = |before: usize, after: usize| (before as u32, after as u32);
        let members = array.status().into_iter().map(|disk| (array.tier_of_slot(disk.slot), disk.size_bytes));
        let sizes: Vec<_> = members.chain(new.iter().map(|disk| (tier, disk.size_bytes))).collect();
        let smallest =
            |tier| sizes.iter().filter(|(disk_tier, _)| *disk_tier == tier).map(|(_, bytes)| *bytes).min();
        let disks = counts(array.staying(Tier::Capacity).width(), slots.width());
        Ok(ExpansionPlan {
            disks,
            parity: counts(
                array.parity().columns(array.slots(tier)),
                record.parity.columns(record.slots(tier)),
            ),
            fast_disks: counts(array.slots(Tier::Fast).width(), record.slots(Tier::Fast).width()),
            capacity_bytes: (usage.capacity_bytes, planned.usable_blocks() * BLOCK_SIZE as u64),
            fast_bytes: (
                fast_bytes(array.slots(Tier::Fast), array.segment_count(Tier::Fast)),
                fast_bytes(record.slots(Tier::Fast), record.segment_count(Tier::Fast)),
            ),
            restripe_bytes: if disks.1 > disks.0 { usage.used_bytes } else { 0 },
            unused_bytes: sizes.iter().map(|(tier, bytes)| bytes - smallest(*tier).unwrap_or(*bytes)).sum(),
        })
    }

    /// Adds disks to the pool, or takes the space of disks that have grown. Once begun, it continues if the future is dropped.
    /// With `adds_parity`, the tier is converted to double parity in the background.
    ///
    /// # Errors
    /// As [`gemel_array::Array::expand`].
    pub fn expand(&self, new: NewDisks, adds_parity: bool) -> LocalBoxFuture<'_, Result<(), ExpandError>> {
        Box::pin(async move {
            let (store, (done, result)) = (self.clone(), futures::channel::oneshot::channel());
            // Stopping halfway could leave the disks with another geometry than the open pool has.
            let expansion = async move { drop(done.send(store.run_expansion(new, adds_parity).await)) };
            self.parts().env.runtime.spawn(Box::pin(expansion));
            result.await.unwrap_or(Err(ExpandError::Interrupted))
        })
    }

    async fn run_expansion(&self, new: NewDisks, adds_parity: bool) -> Result<(), ExpandError> {
        let parts = self.parts();
        let _one_at_a_time = self.lock_expansion().await;
        parts.env.array.expand(new, adds_parity, || parts.adopt_geometry()).await?;
        parts.env.report(
            Severity::Info,
            "pool-expanded",
            message!("store-expanded", disks = parts.env.array.all_slots().width()),
        );
        Ok(())
    }
}

impl Parts {
    /// Brings the store in line with the array's new geometry.
    pub(super) fn adopt_geometry(self: &Rc<Self>) {
        let array = &self.env.array;
        self.segments.grow(array);
        self.contents.borrow().tree().resize(|options| *options = tree_options(array, &self.env.options));
        self.bitmaps.enable();
        self.restripe.start();
        self.tiering.start();
        self.env.work.notify();
        self.env.progress.notify();
    }
}
