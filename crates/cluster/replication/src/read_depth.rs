//! Decides how many reads a transfer has in flight.
//!
//! Socket buffers accept data in bursts, and hosts' I/O waits behind each burst of reads. So a transfer that waits for
//! its link uses the fewest reads that keep the link busy.

use std::cell::Cell;
use std::time::Duration;

use super::runs::QUERIES_AT_A_TIME;

pub(super) struct ReadDepth {
    depth: Cell<usize>,
    window: Cell<Window>,
}

/// The frames since the last decision.
#[derive(Clone, Copy, Default)]
struct Window {
    frames: u32,
    reading: Duration,
    sending: Duration,
}

impl ReadDepth {
    pub(super) fn new() -> Self {
        Self { depth: Cell::new(QUERIES_AT_A_TIME), window: Cell::default() }
    }

    /// The concurrent reads for one frame.
    pub(super) fn get(&self) -> usize {
        self.depth.get()
    }

    /// Records how long a frame waited for its data, and for the link or the bandwidth limit.
    pub(super) fn record(&self, reading: Duration, sending: Duration) {
        let window = self.window.take();
        let (reading, sending) = (window.reading + reading, window.sending + sending);
        if window.frames + 1 < WINDOW_FRAMES {
            self.window.set(Window { frames: window.frames + 1, reading, sending });
        } else if sending > reading {
            // With half the depth, reading takes at most twice as long.
            self.depth.set((self.get() / 2).max(1));
        } else if sending * 8 < reading {
            self.depth.set((self.get() * 2).min(QUERIES_AT_A_TIME));
        }
    }
}

/// Enough frames for several bursts: 4 MiB.
const WINDOW_FRAMES: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    /// The depth at which a transfer settles, if a frame takes `serial_ms` to read at depth 1 and 20 ms to send.
    fn settle(depth: &ReadDepth, serial_ms: u64) -> usize {
        for _ in 0..10 * WINDOW_FRAMES {
            let reading = Duration::from_millis(serial_ms / depth.get() as u64);
            depth.record(reading, Duration::from_millis(20).saturating_sub(reading));
        }
        depth.get()
    }

    #[test]
    fn the_depth_is_the_lowest_that_keeps_the_link_busy() {
        let depth = ReadDepth::new();
        assert_eq!([8, 64, 400, 32, 8].map(|serial_ms| settle(&depth, serial_ms)), [1, 4, 8, 2, 1]);
    }
}
