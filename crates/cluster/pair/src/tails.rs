//! Keeps the longer of two chains after a restart (I27), and detects disks that have lost confirmed writes.
//!
//! A node that has just started cannot tell whether its disks have lost the end of its chain. So it waits for its peer before it
//! excludes it from the in-sync set. As primary it then compares the chains, and yields if the peer's is longer. It has served nothing
//! by then, so a crash at any step only repeats the comparison.

use std::cell::Cell;
use std::rc::Rc;

use super::Timeouts;
use super::mutant::{self, Mutant};
use super::node::Shared;
use super::replica::LocalReplica;
use gemel_base::runtime::Instant;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_store_api::LocalStore;

/// The wait of a restarted node for the other member of the in-sync set. Time without a quorum does not count.
pub(super) struct PeerWait {
    /// When it began, and when the peer was last alive. `None` once it is not needed.
    times: Cell<Option<(Instant, Instant)>>,
}

impl PeerWait {
    /// A node that has never promised an epoch of the volume has nothing to lose.
    pub(super) fn new(promised: u32, now: Instant) -> Self {
        let is_needed = promised > 0 && !mutant::is(Mutant::PeerNotAwaited);
        Self { times: Cell::new(is_needed.then_some((now, now))) }
    }

    pub(super) fn observe(&self, now: Instant, has_quorum: bool, is_peer_alive: bool) {
        let next = |(since, seen_at)| match (has_quorum, is_peer_alive) {
            (false, _) => (now, now),
            (true, true) => (since, now),
            (true, false) => (since, seen_at),
        };
        self.times.set(self.times.get().map(next));
    }

    pub(super) fn end(&self) {
        self.times.set(None);
    }

    pub(super) fn is_on(&self, now: Instant, timeouts: &Timeouts) -> bool {
        self.times.get().is_some_and(|(since, seen_at)| {
            now.since(since) < timeouts.starting_peer() && now.since(seen_at) < timeouts.absent_peer()
        })
    }
}

/// Whether the peer's chain is longer than that of a primary which has not served yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Comparison {
    #[default]
    Unknown,
    Running,
    PeerIsLonger,
    PeerIsNotLonger,
}

impl<S: LocalStore + 'static> LocalReplica<S> {
    /// The state of the comparison, which starts once the peer has reported its version. `None` if the replicas are settled.
    pub(super) fn compare_chains(self: &Rc<Self>) -> Option<Comparison> {
        let serving = self.serving.borrow();
        let serving =
            serving.as_ref().filter(|serving| serving.is_unsettled && !mutant::is(Mutant::PrimaryWins))?;
        if serving.comparison.get() == Comparison::Unknown && serving.mirror.behind().is_some() {
            let (replica, mirror, comparison) =
                (self.clone(), serving.mirror.clone(), serving.comparison.clone());
            comparison.set(Comparison::Running);
            self.runtime.spawn(Box::pin(async move {
                comparison.set(match mirror.is_replica_longer().await {
                    Some(true) => Comparison::PeerIsLonger,
                    Some(false) => Comparison::PeerIsNotLonger,
                    None => Comparison::Unknown,
                });
                replica.changed.notify();
            }));
        }
        Some(serving.comparison.get())
    }

    /// Notes what a record proves of the peer: a member of the in-sync set has confirmed every acknowledged write.
    pub(super) fn note_watermark(&self, record: &VolumeRecord) {
        if record.in_sync.len() == 2 {
            self.peer_confirmed.update(|confirmed| confirmed.max(record.watermark));
        }
    }

    /// Reports a peer whose replica is intact, but ends before a write that it has confirmed.
    pub(super) fn check_peer_tail(&self, node: &Shared<S>) {
        let latest = self.mirror().and_then(|mirror| mirror.latest_intact());
        if let Some(latest) = latest.filter(|latest| *latest < self.peer_confirmed.get()) {
            self.peer_confirmed.set(latest);
            node.services.cluster.report_lost_writes(&node.services.peer, &self.record.borrow());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_node_waits_longer_for_a_peer_that_is_starting() {
        let at = |seconds: u64| Instant(seconds * 1_000_000_000);
        let end_of = |quorum_from: u64, alive: std::ops::Range<u64>| {
            let wait = PeerWait::new(1, at(0));
            (0..).find(|second| {
                wait.observe(at(*second), *second > quorum_from, alive.contains(second));
                !wait.is_on(at(*second), &Timeouts::LAN)
            })
        };
        let ends = [end_of(0, 0..0), end_of(100, 0..0), end_of(0, 3..7), end_of(0, 3..99)];
        assert_eq!(ends, [4, 104, 10, 15].map(Some));
        assert!(!PeerWait::new(0, at(0)).is_on(at(0), &Timeouts::LAN));
    }
}
