//! Flow control: limits the data in flight to the replica.
//!
//! A message counts against the window until the replica acknowledges it, so the stream's queue and the replica's
//! memory hold at most one window. One message always fits an empty window. Copies are also limited by a window for all
//! volumes ([`crate::ResyncThrottle`]), because they share one link.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use crate::throttle::COPY_BYTES;
use gemel_base::histogram::Histogram;
use gemel_base::runtime::Instant;
use gemel_base::units::Version;

/// Appends that were sent and not yet acknowledged.
pub(super) struct Window {
    waiting: VecDeque<Unanswered>,
    bytes: u64,
    limits: WindowLimits,
    /// Nanoseconds from sending an append to its acknowledgement. Volumes may share it.
    pub(super) latency: Rc<RefCell<Histogram>>,
}

struct Unanswered {
    version: Version,
    bytes: u64,
    submitted_at: Instant,
    sent_at: Instant,
}

/// Limits on one volume's data in flight on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowLimits {
    pub append_bytes: u64,
    /// Number of appends.
    pub appends: usize,
    /// Bytes of copies.
    pub copy_bytes: u64,
}

impl Default for WindowLimits {
    fn default() -> Self {
        // Twice the bandwidth-delay product of 2 GB/s and 2 ms.
        Self { append_bytes: 8 << 20, appends: 2048, copy_bytes: COPY_BYTES }
    }
}

impl Window {
    pub(super) fn new(limits: WindowLimits) -> Self {
        Self { waiting: VecDeque::new(), bytes: 0, limits, latency: Rc::default() }
    }

    pub(super) fn limits(&self) -> WindowLimits {
        self.limits
    }

    /// Whether another append may be sent. The last one may exceed the byte limit.
    pub(super) fn has_room(&self) -> bool {
        self.bytes < self.limits.append_bytes && self.waiting.len() < self.limits.appends
    }

    pub(super) fn sent(&mut self, version: Version, bytes: u64, submitted_at: Instant, sent_at: Instant) {
        self.waiting.push_back(Unanswered { version, bytes, submitted_at, sent_at });
        self.bytes += bytes;
    }

    pub(super) fn answered(&mut self, through: Version, now: Instant) {
        while let Some(append) = self.waiting.front().filter(|append| append.version <= through) {
            self.bytes -= append.bytes;
            self.latency.borrow_mut().record(now.0.saturating_sub(append.sent_at.0));
            self.waiting.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.bytes = 0;
    }

    pub(super) fn oldest_sent_at(&self) -> Option<Instant> {
        self.waiting.front().map(|append| append.sent_at)
    }

    /// Submission time of the oldest unacknowledged append.
    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        self.waiting.front().map(|append| append.submitted_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_acknowledged_append_records_the_time_since_it_was_sent() {
        let mut window = Window::new(WindowLimits::default());
        let version = |sequence| Version { epoch: 1, sequence };
        (1..=3).for_each(|sequence| window.sent(version(sequence), 1, Instant(0), Instant(sequence * 100)));
        window.answered(version(2), Instant(1000));
        window.clear();
        let latency = window.latency.borrow();
        assert_eq!((latency.count(), latency.sum()), (2, 900 + 800));
    }
}
