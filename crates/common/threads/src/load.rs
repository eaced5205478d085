//! Measures how much hosts keep in flight, to decide whether handing small work to I/O threads pays.

use std::cell::Cell;
use std::rc::Rc;

/// The commands in flight. A command weighs one, and one more for each [`BYTES_PER_WEIGHT`] that it transfers.
#[derive(Default)]
pub(crate) struct Load {
    weight: Cell<usize>,
    /// The moving average of `weight` at the start of a command, times [`SMOOTHING`].
    average: Cell<usize>,
    is_high: Cell<bool>,
}

/// A command that counts as in flight until this is dropped.
pub struct InFlight {
    load: Rc<Load>,
    weight: usize,
}

impl Load {
    pub(crate) fn begin(self: &Rc<Self>, bytes: usize) -> InFlight {
        let weight = 1 + bytes / BYTES_PER_WEIGHT;
        self.weight.set(self.weight.get() + weight);
        let average = self.average.get() - self.average.get() / SMOOTHING + self.weight.get().min(4 * HIGH);
        self.average.set(average);
        self.is_high.set(average >= SMOOTHING * if self.is_high.get() { LOW } else { HIGH });
        InFlight { load: self.clone(), weight }
    }

    pub(crate) fn is_high(&self) -> bool {
        self.is_high.get()
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.load.weight.set(self.load.weight.get() - self.weight);
    }
}

const BYTES_PER_WEIGHT: usize = 64 << 10;
/// The number of commands that the average spans.
const SMOOTHING: usize = 64;
/// The load is high from this average weight on, until it falls below [`LOW`].
const HIGH: usize = 8;
const LOW: usize = 4;
