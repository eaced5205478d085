//! The deadlines of a volume's requests. They measure silence, not the length of a queue.
//!
//! Heartbeats and replies show that a queue is moving, but not that a certain request is still in it. So a *probe* is sent after a
//! request that is overdue. The replica answers it once it has handled all earlier messages of the volume.
//!
//! Guarantees: a request that waits in a moving queue never counts as silent. Once a later probe has returned, no other traffic
//! counts for it. This module does no I/O. Its caller acts on the silence.

use std::collections::VecDeque;
use std::time::Duration;

use gemel_base::runtime::Instant;

/// What a primary knows of the progress of its requests.
#[derive(Default)]
pub(super) struct Deadlines {
    /// The last reply for this volume, other than to a probe.
    pub(super) replied_at: Instant,
    /// When the unanswered probes were sent, oldest first.
    probes: VecDeque<Instant>,
    /// The replica has handled the requests that were sent before this.
    handled_before: Instant,
    ordered: Silence,
    reads: Silence,
    /// How often reads have expired.
    expiries: u32,
}

/// When the oldest unanswered request of each kind was sent.
#[derive(Clone, Copy, Default)]
pub(super) struct Unanswered {
    /// Those that the replica answers before a later probe.
    pub(super) ordered: Option<Instant>,
    /// Fetches and hashes, which take as long as its disks do.
    pub(super) read: Option<Instant>,
}

/// What the caller has to do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) sends_probe: bool,
    /// The reads that were sent until then have failed.
    pub(super) fails_reads_through: Option<Instant>,
}

#[derive(Default)]
struct Silence {
    oldest: Option<Instant>,
    /// The last sign of life that counts for the oldest request.
    heard_at: Instant,
}

impl Deadlines {
    /// `heartbeat_at` is when data of any volume last reached the replica, and `timeout` how long a reply may take.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        unanswered: Unanswered,
        heartbeat_at: Instant,
        timeout: Duration,
    ) -> Due {
        for (silence, oldest) in [(&mut self.ordered, unanswered.ordered), (&mut self.reads, unanswered.read)]
        {
            let has_advanced = std::mem::replace(&mut silence.oldest, oldest) != oldest;
            if oldest.is_none_or(|sent| sent >= self.handled_before) {
                silence.heard_at = self.replied_at.max(heartbeat_at);
            } else if has_advanced {
                // Release 1.1.0 answers a probe before the earlier writes are durable.
                silence.heard_at = silence.heard_at.max(self.replied_at);
            }
        }
        Due { sends_probe: self.poll_probe(now, timeout), fails_reads_through: self.poll_reads(now, timeout) }
    }

    /// The last sign of life that counts for the ordered requests, as of the last [`Self::poll`].
    pub(super) fn heard_at(&self) -> Instant {
        self.ordered.heard_at
    }

    pub(super) fn handle_probe_reply(&mut self) {
        self.handled_before = self.probes.pop_front().unwrap_or(self.handled_before);
    }

    /// The probes on the former connection will not return.
    pub(super) fn handle_new_connection(&mut self) {
        self.probes.clear();
    }

    /// A probe is repeated at growing intervals, so that it needs no deadline of its own.
    fn poll_probe(&mut self, now: Instant, timeout: Duration) -> bool {
        let is_overdue = |sent: Instant| sent >= self.handled_before && now.since(sent) >= timeout / 4;
        let count = self.probes.len() as u32;
        let is_due = [self.ordered.oldest, self.reads.oldest].into_iter().flatten().any(is_overdue)
            && self.probes.back().is_none_or(|sent| now.since(*sent) >= timeout * count)
            && count < MAX_PROBES;
        self.probes.extend(is_due.then_some(now));
        is_due
    }

    /// Each expiry doubles the time for later reads, so that the slowest disks succeed.
    fn poll_reads(&mut self, now: Instant, timeout: Duration) -> Option<Instant> {
        let allowed = timeout * (READ_TIMEOUTS << self.expiries.min(MAX_DOUBLINGS));
        let silent_since = self.reads.oldest?.max(self.reads.heard_at);
        let has_expired = now.since(silent_since) >= allowed;
        self.expiries += u32::from(has_expired);
        has_expired.then_some(silent_since)
    }
}

/// A disk that delays a request for half as long makes its store count as stuck.
const READ_TIMEOUTS: u32 = 20;
const MAX_DOUBLINGS: u32 = 5;
const MAX_PROBES: u32 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant(millis * 1_000_000)
    }

    /// Polls while replies and heartbeats keep arriving.
    fn poll_busy(deadlines: &mut Deadlines, millis: u64, unanswered: Unanswered) -> Due {
        deadlines.replied_at = at(millis);
        deadlines.poll(at(millis), unanswered, at(millis), Duration::from_secs(1))
    }

    fn ordered(millis: u64) -> Unanswered {
        Unanswered { ordered: Some(at(millis)), read: None }
    }

    #[test]
    fn other_traffic_counts_until_a_later_probe_has_returned() {
        let mut deadlines = Deadlines::default();
        let is_probed = |millis: &u64| poll_busy(&mut deadlines, *millis, ordered(0)).sends_probe;
        assert_eq!(Vec::from_iter((0..=9000).step_by(50).filter(is_probed)), [250, 1250, 3250, 6250]);
        assert_eq!(deadlines.heard_at(), at(9000), "it may still be in the queue");
        deadlines.handle_probe_reply();
        assert_eq!(poll_busy(&mut deadlines, 20_000, ordered(0)), Due::default());
        assert_eq!(deadlines.heard_at(), at(9000));
        poll_busy(&mut deadlines, 20_050, ordered(100));
        assert_eq!(deadlines.heard_at(), at(20_050), "the oldest one was answered");
        poll_busy(&mut deadlines, 20_100, ordered(300));
        poll_busy(&mut deadlines, 20_150, ordered(300));
        assert_eq!(deadlines.heard_at(), at(20_150), "only the first probe has returned");
    }

    #[test]
    fn a_read_fails_by_itself_and_the_next_gets_more_time() {
        let mut deadlines = Deadlines::default();
        let mut expiry_of = |sent: u64| {
            (sent..).step_by(250).find(|millis| {
                let due =
                    poll_busy(&mut deadlines, *millis, Unanswered { ordered: None, read: Some(at(sent)) });
                deadlines.handle_probe_reply();
                assert_eq!(deadlines.heard_at(), at(*millis), "the stream is not silent");
                due.fails_reads_through.is_some_and(|through| through >= at(sent))
            })
        };
        assert_eq!([0, 100_000].map(&mut expiry_of), [Some(20_250), Some(140_250)]);
    }
}
