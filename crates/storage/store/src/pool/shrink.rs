//! Begins or cancels a shrink of an open pool. The capacity changes at once, and `restripe` empties and removes the disks.

use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use gemel_array::{MemberSet, Tier};
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::BLOCK_SIZE;
use gemel_message::{Message, message};
use gemel_space::{FOREGROUND, PoolShape};

use super::Store;

impl Store {
    /// The capacity that [`Self::shrink`] would leave, in bytes. Writes nothing.
    ///
    /// # Errors
    /// Why the disks cannot leave.
    pub fn plan_shrink(&self, slots: MemberSet) -> Result<u64, Message> {
        let (parts, record) = (self.parts(), self.array().plan_removal(slots)?);
        let (now, staying) = (parts.space.shape(), record.staying(Tier::Capacity));
        let (usable, needed) = parts.space.fit_in(PoolShape { slots: staying, parity: record.parity, ..now });
        if staying != now.slots && needed > usable {
            return Err(message!(
                "store-shrink-no-space",
                needed = needed.div_ceil(256),
                usable = usable / 256
            ));
        }
        if parts.segments.table().iter().any(|(_, segment)| segment.is_unknown) {
            return Err(message!("store-shrink-unreadable"));
        }
        Ok(usable * BLOCK_SIZE as u64)
    }

    /// Records that the disks are leaving. The future must not be dropped.
    ///
    /// # Errors
    /// As [`Self::plan_shrink`], or if too few segments become free.
    pub fn shrink(&self, slots: MemberSet) -> LocalBoxFuture<'_, Result<(), Message>> {
        Box::pin(async move {
            let (parts, _one_at_a_time) = (self.parts(), self.lock_expansion().await);
            self.plan_shrink(slots)?;
            parts.space.prepare_shrink(Some(parts.space.shape().slots.difference(slots)));
            parts.env.progress.notify();
            let has_room = || parts.space.has_free_segment(FOREGROUND);
            select(pin!(parts.env.progress.until(has_room)), parts.env.runtime.sleep(CLEANING_TIMEOUT)).await;
            let begun = match self.plan_shrink(slots) {
                Ok(_) if has_room() => self.array().begin_removal(slots).await,
                planned => planned.and(Err(message!("store-shrink-no-free-segments"))),
            };
            parts.space.prepare_shrink(None);
            begun.map(|()| parts.adopt_geometry())
        })
    }

    /// Makes the leaving disks ordinary members again, and restores the capacity. One that has failed must then be replaced.
    /// Once begun, it continues if the future is dropped.
    ///
    /// # Errors
    /// If no disk is leaving, as when the disks have been removed by now, or if the pool goes offline.
    pub fn cancel_shrink(&self) -> LocalBoxFuture<'_, Result<(), Message>> {
        Box::pin(async move {
            let (store, (done, result)) = (self.clone(), futures::channel::oneshot::channel());
            self.parts().env.runtime.spawn(Box::pin(async move {
                let (parts, _one_at_a_time) = (store.parts(), store.lock_expansion().await);
                drop(done.send(parts.restripe.cancel_shrink().await.map(|()| parts.adopt_geometry())));
            }));
            result.await.unwrap_or_else(|_| Err(message!("store-shrink-cancel-interrupted")))
        })
    }
}

/// Hosts may wait for the cleaner meanwhile.
const CLEANING_TIMEOUT: Duration = Duration::from_secs(5);
