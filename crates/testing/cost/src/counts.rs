//! What is counted.

use std::ops::{AddAssign, Mul};

/// The names of the counts, in their order.
pub const NAMES: [&str; 5] = ["instructions", "cache misses", "allocations", "clock reads", "bytes copied"];

/// Indexes into [`Counts`].
pub(crate) const INSTRUCTIONS: usize = 0;
/// The index of the cache misses.
pub const MISSES: usize = 1;
pub(crate) const ALLOCATIONS: usize = 2;
pub(crate) const CLOCK_READS: usize = 3;
pub(crate) const COPIED_BYTES: usize = 4;

/// One value for each of [`NAMES`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts(pub [f64; NAMES.len()]);

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, other)| *sum += other);
    }
}

impl Mul<f64> for Counts {
    type Output = Self;

    fn mul(self, factor: f64) -> Self {
        Self(self.0.map(|count| count * factor))
    }
}
