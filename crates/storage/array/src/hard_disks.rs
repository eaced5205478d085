//! What hard disks need: recognizing them, and letting background work yield to hosts.

use std::time::Duration;

use futures::future::{Either, join_all, select};

use super::disks::Array;
use super::geometry::{SegmentIndex, Slot};
use super::layout::Tier;

impl Array {
    /// Whether the capacity tier's disks have to seek. This is measured with a few reads, because controllers and
    /// hypervisors often misreport it.
    pub async fn measure_hard_disks(&self) -> bool {
        let slots = self.live().intersection(self.slots(Tier::Capacity));
        let seeks = async |slot| {
            let measuring = Box::pin(self.has_slow_random_reads(slot));
            !matches!(select(measuring, self.runtime().sleep(PROBE_TIMEOUT)).await, Either::Left((false, _)))
        };
        let answers = join_all(slots.iter().map(seeks)).await;
        answers.into_iter().filter(|seeks| *seeks).count() * 2 > slots.width()
    }

    async fn has_slow_random_reads(&self, slot: Slot) -> bool {
        let (geometry, segments) = (self.geometry(), u64::from(self.segment_count(Tier::Capacity)));
        let mut fast_reads = 0;
        // Other rows each time, which no cache has.
        let row = (self.confirmed_generation() * 61 % u64::from(geometry.rows)) as u32;
        // Many, because on a busy machine even reads from flash can seem slow.
        for part in (1..=16).map(|step| step * 7 % 16) {
            let (offset, began) =
                (geometry.offset(SegmentIndex((segments * part / 16) as u32), row), self.runtime().now());
            self.membership().can_read_block(slot, offset).await;
            fast_reads += usize::from(self.runtime().now().since(began) < MIN_SEEK);
            if fast_reads == 2 {
                return false;
            }
        }
        true
    }

    /// Whether reads bypass the disk in `slot`, because it is far behind the others.
    pub fn is_bypassed(&self, slot: Slot) -> bool {
        self.membership().watch(slot).is_lagging.get()
    }
}

/// No hard disk reads a distant block faster than this.
const MIN_SEEK: Duration = Duration::from_micros(1500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
