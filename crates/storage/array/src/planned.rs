//! The array's part in planned reads, which go to a disk without passing through it.

use std::time::Duration;

use super::disks::Array;
use super::geometry::{Location, Slot};
use gemel_base::read_plan::{PortableRead, TIMEOUT};
use gemel_disk::Operation;

impl Array {
    /// A read of the rows from `first` on, if their disk has them and keeps up. A transfer that times out is followed by
    /// an ordinary read, whose wait then stops further ones.
    pub fn portable_read(&self, first: Location) -> Option<PortableRead> {
        let (segment, slot, watch) = (first.segment(), first.slot(), self.membership().watch(first.slot()));
        let is_slow = !watch.is_idle() && watch.longest_wait(self.runtime().now()) > TIMEOUT / 2;
        if is_slow
            || self.is_offline()
            || self.tier_of_slot(slot) != self.tier_of(segment)
            || self.lacks(slot, segment)
        {
            return None;
        }
        self.membership().disk(slot)?.portable_read(self.offset(segment, first.row()))
    }

    /// Counts such a read that has succeeded.
    pub fn note_portable_read(&self, slot: Slot, elapsed: Duration) {
        self.counters().reads.update(|reads| reads + 1);
        self.membership().watch(slot).count(Operation::Read, elapsed);
    }
}
