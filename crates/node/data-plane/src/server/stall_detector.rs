//! Detects stalls of this thread: a stopped or starved process, or a paused machine.
//!
//! During a stall, a host whose commands wait in this node's socket fails over to the other node. When this thread
//! resumes, the queued commands are older than the host's writes there, and must be neither executed nor forwarded
//! (I16). So every connection is dropped after a stall. No host abandons a path in less than [`STALL_THRESHOLD_MS`].
//! If this node was the primary, its lease has expired by then too. The serving node's fence covers stalls of any length
//! (I26), but one of release 1.1 has none.
//!
//! An I/O thread can stall on its own. So each connection on one pings it, and is dropped if the last answered ping
//! is older than the threshold.

use std::cell::Cell;

use gemel_cluster::lease::LeaseTerms;
use gemel_peer::quorum::clock_ms;

/// The stall detector. It must be polled more often than the stall threshold.
pub struct StallDetector {
    last_ms: Cell<u64>,
    stalls: Cell<u64>,
}

impl StallDetector {
    /// Starts measuring now.
    pub fn new() -> Self {
        Self { last_ms: Cell::new(clock_ms()), stalls: Cell::new(0) }
    }

    /// The number of stalls so far, including one that has just ended.
    pub fn stalls(&self) -> u64 {
        self.look(clock_ms())
    }

    fn look(&self, now_ms: u64) -> u64 {
        let still_ms = now_ms.saturating_sub(self.last_ms.replace(now_ms));
        if still_ms > STALL_THRESHOLD_MS {
            self.stalls.set(self.stalls.get() + 1);
            tracing::warn!(still_ms, "the process was stalled: dropping all existing sessions");
        }
        self.stalls.get()
    }
}

/// Whether a thread that last made progress at `progress_ms` has stalled.
pub(crate) fn is_stalled_since(progress_ms: u64) -> bool {
    clock_ms().saturating_sub(progress_ms) > STALL_THRESHOLD_MS
}

/// The stall threshold: the duration of a lease.
const STALL_THRESHOLD_MS: u64 = LeaseTerms::LAN.duration_ms;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stalls_count() {
        let stall_detector = StallDetector { last_ms: Cell::new(0), stalls: Cell::new(0) };
        let seen: Vec<u64> =
            [100, 2100, 4101, 4200, 60_000].into_iter().map(|now_ms| stall_detector.look(now_ms)).collect();
        assert_eq!(seen, [0, 0, 1, 1, 2]);
    }
}
