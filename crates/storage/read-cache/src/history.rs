//! The locations that the cache has recently turned away or evicted unread. It may forget one, or mistake another for it.

use gemel_array::Location;
use gemel_base::units::BLOCK_SIZE;

#[derive(Default)]
pub(super) struct History {
    /// A fingerprint, which is never zero, and the period in which it was added.
    slots: Vec<[u16; 2]>,
    /// The size of all that was added. It serves as the clock.
    added_bytes: u64,
    period_bytes: u64,
}

impl History {
    /// It reaches back as far as would fit into a cache of `bytes`. So a larger scan leaves no trace for the next one.
    pub(super) fn new(bytes: u64) -> Self {
        let slots = vec![[0; 2]; (bytes / BLOCK_SIZE as u64).max(1) as usize];
        Self { slots, added_bytes: 0, period_bytes: (bytes / u64::from(PERIODS)).max(1) }
    }

    pub(super) fn add(&mut self, place: Location, generation: u64, bytes: u64) {
        self.added_bytes += bytes;
        let ((index, fingerprint), now) = (self.slot(place, generation), self.period());
        self.slots[index] = [fingerprint, now];
    }

    /// Removes a location, and returns whether it was there.
    pub(super) fn take(&mut self, place: Location, generation: u64) -> bool {
        let (index, fingerprint) = self.slot(place, generation);
        let [known, then] = self.slots[index];
        if known == fingerprint {
            self.slots[index] = [0; 2];
        }
        known == fingerprint && self.period().wrapping_sub(then) < PERIODS
    }

    fn period(&self) -> u16 {
        (self.added_bytes / self.period_bytes) as u16
    }

    /// The hash has no random key, so that simulations repeat. A collision costs at most a miss.
    fn slot(&self, place: Location, generation: u64) -> (usize, u16) {
        let hash = (place.bits() ^ generation.rotate_right(16)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (((u128::from(hash) * self.slots.len() as u128) >> 64) as usize, (hash >> 16) as u16 | 1)
    }
}

const PERIODS: u16 = 64;
