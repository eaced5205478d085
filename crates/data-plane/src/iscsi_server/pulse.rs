//! Detects stalls of this thread: a stopped or starved process, or a paused machine.
//!
//! During a stall, a host whose commands wait in this node's socket fails over to the other node. When this thread
//! resumes, the queued commands are older than the host's writes there, and must be neither executed nor forwarded
//! (I16). So every connection is dropped after a stall. No host abandons a path in less than [`LONGEST_STANDSTILL_MS`].
//! If this node was the primary, its lease has expired by then too.

use std::cell::Cell;

use gemel_cluster::lease::LeaseTerms;
use gemel_peer::quorum::clock_ms;

/// The stall detector. It must be polled more often than the stall threshold.
pub struct Pulse {
    last_ms: Cell<u64>,
    standstills: Cell<u64>,
}

impl Pulse {
    /// Starts measuring now.
    pub fn new() -> Self {
        Self { last_ms: Cell::new(clock_ms()), standstills: Cell::new(0) }
    }

    /// The number of stalls so far, including one that has just ended.
    pub fn standstills(&self) -> u64 {
        self.look(clock_ms())
    }

    fn look(&self, now_ms: u64) -> u64 {
        let still_ms = now_ms.saturating_sub(self.last_ms.replace(now_ms));
        if still_ms > LONGEST_STANDSTILL_MS {
            self.standstills.set(self.standstills.get() + 1);
            tracing::warn!(still_ms, "the process was stalled: dropping all existing sessions");
        }
        self.standstills.get()
    }
}

/// The stall threshold: the duration of a lease.
const LONGEST_STANDSTILL_MS: u64 = LeaseTerms::LAN.duration_ms;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_standstills_count() {
        let pulse = Pulse { last_ms: Cell::new(0), standstills: Cell::new(0) };
        let seen: Vec<u64> =
            [100, 2100, 4101, 4200, 60_000].into_iter().map(|now_ms| pulse.look(now_ms)).collect();
        assert_eq!(seen, [0, 0, 1, 1, 2]);
    }
}
