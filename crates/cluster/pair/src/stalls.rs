//! Keeps a pair from flapping when the peer's disks stall repeatedly.

use std::cell::Cell;
use std::time::Duration;

use super::Timeouts;
use gemel_base::runtime::Instant;

/// How often the peer's store was stuck recently.
#[derive(Default)]
pub(super) struct PeerStalls {
    is_stuck: Cell<bool>,
    count: Cell<u32>,
    last: Cell<Instant>,
}

impl PeerStalls {
    /// Records the current state of the peer's store.
    pub(super) fn observe(&self, is_stuck: bool, now: Instant, patience: &Timeouts) {
        if !self.is_stuck.replace(is_stuck) && is_stuck {
            self.count.set(self.recent(now, patience) + 1);
            self.last.set(now);
        }
    }

    /// How long a replica that has caught up waits before it rejoins the in-sync set. It receives every write in the
    /// meantime, but hosts do not wait for it.
    pub(super) fn probation(&self, now: Instant, patience: &Timeouts) -> Duration {
        match self.recent(now, patience).checked_sub(3) {
            None => Duration::ZERO,
            Some(more) => (patience.home / 8) * (1 << more.min(3)),
        }
    }

    /// Whether to suspend failback to the peer, even for volumes whose home node it is.
    pub(super) fn is_unreliable(&self, now: Instant, patience: &Timeouts) -> bool {
        self.recent(now, patience) >= 2
    }

    /// Stalls are forgotten after ten times [`Timeouts::home`] without one.
    fn recent(&self, now: Instant, patience: &Timeouts) -> u32 {
        if now.since(self.last.get()) < patience.home * 10 { self.count.get() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stall_extends_probation_until_the_peer_stays_healthy() {
        let (stalls, patience) = (PeerStalls::default(), &Timeouts::LAN);
        let at = |seconds: u64| Instant(seconds * 1_000_000_000);
        let stall = |seconds: u64| {
            [true, true, false]
                .into_iter()
                .for_each(|is_stuck| stalls.observe(is_stuck, at(seconds), patience));
            (stalls.probation(at(seconds), patience).as_secs(), stalls.is_unreliable(at(seconds), patience))
        };
        let expected = [(0, false), (0, true), (7, true), (15, true), (30, true), (60, true), (60, true)];
        assert_eq!([0, 20, 40, 60, 80, 100, 120].map(stall), expected);
        assert_eq!(stall(800), (0, false));
    }
}
