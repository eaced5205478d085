//! Keeps the longer of two chains after a restart (I27), and detects disks that have lost confirmed writes.
//!
//! A node that has just started cannot tell whether its disks have lost the end of its chain. So it waits for its peer before it
//! excludes it from the in-sync set. As primary it then compares the chains, and yields if the peer's is longer. It has served nothing
//! by then, so a crash at any step only repeats the comparison.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::Timeouts;
use super::mutant::{self, Mutant};
use super::node::Shared;
use super::replica::LocalReplica;
use gemel_base::runtime::Instant;
use gemel_base::units::Version;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_store_api::LocalStore;

/// The wait of a restarted node for the other member of the in-sync set. Time without a quorum does not count.
pub(super) struct PeerWait {
    /// `None` once it is not needed.
    waited: Cell<Option<Waited>>,
    /// The end of this node's chain at the restart.
    newest: Version,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Down,
    OpeningPool,
    Up,
}

#[derive(Clone, Copy, Default)]
struct Waited {
    for_its_pool: Duration,
    otherwise: Duration,
    since_peer_was_alive: Duration,
    /// The last observation, if there was a quorum.
    observed_at: Option<Instant>,
}

impl PeerWait {
    /// A node that has never promised an epoch of the volume has nothing to lose.
    pub(super) fn new(promised: u32, newest: Version) -> Self {
        let is_needed = promised > 0 && !mutant::is(Mutant::PeerNotAwaited);
        Self { waited: Cell::new(is_needed.then(Waited::default)), newest }
    }

    pub(super) fn observe(&self, now: Instant, has_quorum: bool, presence: impl FnOnce() -> Presence) {
        let Some(mut waited) = self.waited.get() else { return };
        let more = waited.observed_at.filter(|_| has_quorum).map_or(Duration::ZERO, |at| now.since(at));
        let presence = presence();
        match presence {
            Presence::OpeningPool => waited.for_its_pool += more,
            Presence::Down | Presence::Up => waited.otherwise += more,
        }
        waited.since_peer_was_alive =
            if presence == Presence::Down { waited.since_peer_was_alive + more } else { Duration::ZERO };
        self.waited.set(Some(Waited { observed_at: has_quorum.then_some(now), ..waited }));
    }

    /// A primary appends to this node's chain only after it has compared the two.
    pub(super) fn end_if_appended(&self, newest: impl FnOnce() -> Version) {
        if self.waited.get().is_some() && newest() != self.newest {
            self.end();
        }
    }

    pub(super) fn end(&self) {
        self.waited.set(None);
    }

    /// `stream_start` is the time that the streams of all volumes may take to begin.
    pub(super) fn is_on(&self, timeouts: &Timeouts, stream_start: Duration) -> bool {
        self.waited.get().is_some_and(|waited| {
            waited.otherwise < timeouts.starting_peer() + stream_start
                && waited.for_its_pool < timeouts.opening_peer()
                && waited.since_peer_was_alive < timeouts.absent_peer()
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
    use std::ops::Range;

    use super::*;

    #[test]
    fn a_restarted_node_waits_longer_for_a_peer_that_is_starting() {
        let at = |seconds: u64| Instant(seconds * 1_000_000_000);
        let is_on = |wait: &PeerWait| wait.is_on(&Timeouts::LAN, Duration::ZERO);
        let end_of = |has_quorum: fn(u64) -> bool, alive: Range<u64>, opening: Range<u64>| {
            let wait = PeerWait::new(1, Version::default());
            (0..999).find(|second| {
                wait.observe(at(*second), has_quorum(*second), || match alive.contains(second) {
                    false => Presence::Down,
                    true if opening.contains(second) => Presence::OpeningPool,
                    true => Presence::Up,
                });
                !is_on(&wait)
            })
        };
        assert_eq!([0..0, 3..7, 3..99].map(|alive| end_of(|_| true, alive, 0..0)), [4, 10, 15].map(Some));
        assert_eq!([3..103, 3..999].map(|opening| end_of(|_| true, 3..999, opening)), [115, 602].map(Some));
        assert_eq!(end_of(|second| second >= 100, 0..0, 0..0), Some(104));
        assert_eq!(end_of(|second| second % 3 > 0, 0..0, 0..0), Some(11), "a quorum that comes and goes");
        assert!(!is_on(&PeerWait::new(0, Version::default())));
    }
}
