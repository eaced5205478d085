//! The timing of a 15,000 rpm hard disk: one operation at a time, in the order of arrival, without a cache.
//!
//! An operation costs a seek of 0.3 to 6 ms by the square root of the distance, unless it is within 1 MiB; half a
//! revolution, unless it continues the previous one at once; and its transfer at 180 MB/s. That makes about 180 random
//! operations a second. A flush takes no time.

use std::cell::Cell;
use std::time::Duration;

use gemel_base::runtime::Instant;

/// The head of one disk.
pub struct Spindle {
    stroke_bytes: u64,
    head: Cell<u64>,
    /// When the last operation ends.
    free_at: Cell<Instant>,
}

impl Spindle {
    /// The transfer rate, in bytes per second.
    pub const RATE: f64 = 180e6;

    /// A disk whose longest seek is across `stroke_bytes`.
    pub fn new(stroke_bytes: u64) -> Self {
        Self { stroke_bytes, head: Cell::new(0), free_at: Cell::default() }
    }

    /// Queues an operation, and returns how long it takes from `now` until it is complete.
    pub(super) fn queue(&self, now: Instant, offset: u64, length: u64) -> Duration {
        let distance = offset.abs_diff(self.head.replace(offset + length));
        let mut seconds = length as f64 / Self::RATE;
        if distance > 1 << 20 {
            seconds += 0.0003 + 0.0057 * (distance as f64 / self.stroke_bytes as f64).min(1.0).sqrt();
        }
        if distance > 0 || now.since(self.free_at.get()) > Duration::from_micros(200) {
            seconds += 0.002;
        }
        let wait = self.free_at.get().since(now) + Duration::from_secs_f64(seconds);
        self.free_at.set(Instant(now.0 + wait.as_nanos() as u64));
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn seconds_for(offsets: impl Iterator<Item = u64>, length: u64) -> f64 {
        let spindle = Spindle::new(1 << 40);
        offsets.map(|offset| spindle.queue(Instant::default(), offset, length)).last().unwrap().as_secs_f64()
    }

    #[test]
    fn it_has_the_rates_of_its_data_sheet() {
        let random = Random::new(1);
        let per_second = 10_000.0 / seconds_for((0..10_000).map(|_| random.below(1 << 40)), 4096);
        assert!((175.0..195.0).contains(&per_second), "{per_second}");
        let rate = (1000 << 20) as f64 / seconds_for((0..1000).map(|number| number << 20), 1 << 20);
        assert!((rate / Spindle::RATE - 1.0).abs() < 0.01, "{rate}");
    }
}
