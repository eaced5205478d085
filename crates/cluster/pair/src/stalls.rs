//! Keeps a pair from flapping when the peer's disks stall repeatedly.

use std::cell::Cell;
use std::time::Duration;

use super::Timeouts;
use gemel_base::runtime::Instant;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::Redundancy;

/// Whether a node whose writes make no progress should report its store as stuck, while its peer is well. That lets the peer take
/// over, but also ends the reads of the volumes that the peer lacks.
pub fn should_give_way(state: &ControlState, own: &NodeName) -> bool {
    let served = || {
        state
            .live_volumes()
            .filter(|record| record.redundancy == Redundancy::Mirrored && record.primary == *own)
    };
    served().next().is_none() || served().any(|record| record.in_sync.iter().any(|node| node != own))
}

/// How often the peer's store was stuck recently.
#[derive(Default)]
pub(super) struct PeerStalls {
    is_stuck: Cell<bool>,
    count: Cell<u32>,
    last: Cell<Instant>,
}

impl PeerStalls {
    /// Records the current state of the peer's store.
    pub(super) fn observe(&self, is_stuck: bool, now: Instant, timeouts: &Timeouts) {
        if !self.is_stuck.replace(is_stuck) && is_stuck {
            self.count.set(self.recent(now, timeouts) + 1);
            self.last.set(now);
        }
    }

    /// How long a replica that has caught up waits before it rejoins the in-sync set. It receives every write in the
    /// meantime, but hosts do not wait for it.
    pub(super) fn probation(&self, now: Instant, timeouts: &Timeouts) -> Duration {
        match self.recent(now, timeouts).checked_sub(3) {
            None => Duration::ZERO,
            Some(more) => (timeouts.home / 8) * (1 << more.min(3)),
        }
    }

    /// Whether to suspend failback to the peer, even for volumes whose home node it is.
    pub(super) fn is_unreliable(&self, now: Instant, timeouts: &Timeouts) -> bool {
        self.recent(now, timeouts) >= 2
    }

    /// Stalls are forgotten after ten times [`Timeouts::home`] without one.
    fn recent(&self, now: Instant, timeouts: &Timeouts) -> u32 {
        if now.since(self.last.get()) < timeouts.home * 10 { self.count.get() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stall_extends_probation_until_the_peer_stays_healthy() {
        let (stalls, timeouts) = (PeerStalls::default(), &Timeouts::LAN);
        let at = |seconds: u64| Instant(seconds * 1_000_000_000);
        let stall = |seconds: u64| {
            [true, true, false]
                .into_iter()
                .for_each(|is_stuck| stalls.observe(is_stuck, at(seconds), timeouts));
            (stalls.probation(at(seconds), timeouts).as_secs(), stalls.is_unreliable(at(seconds), timeouts))
        };
        let expected = [(0, false), (0, true), (7, true), (15, true), (30, true), (60, true), (60, true)];
        assert_eq!([0, 20, 40, 60, 80, 100, 120].map(stall), expected);
        assert_eq!(stall(800), (0, false));
    }
}
