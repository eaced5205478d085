//! Segments whose cleaning is postponed because of read errors.
//!
//! A read error on a disk that is present does not yet mean loss. The segment is retried some seconds later, and again
//! for as long as the disks are completely unreadable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use gemel_array::SegmentIndex;
use gemel_base::runtime::Instant;

/// Segments whose cleaning is deferred because of read errors.
#[derive(Default)]
pub(crate) struct DeferredSegments {
    segments: RefCell<BTreeMap<SegmentIndex, Attempts>>,
}

#[derive(Clone, Copy)]
struct Attempts {
    generation: u64,
    /// Failed attempts during which the disks were otherwise readable.
    count: u32,
    first: Instant,
    last: Instant,
}

impl Attempts {
    fn pause(&self) -> Duration {
        self.last.since(self.first).clamp(MIN_PAUSE, MAX_PAUSE)
    }
}

impl DeferredSegments {
    /// Records a failed read of a segment generation. Returns how long to defer it; `None` if the failure is permanent.
    pub(crate) fn note(
        &self,
        (segment, generation): (SegmentIndex, u64),
        is_silent: bool,
        now: Instant,
    ) -> Option<Duration> {
        let mut segments = self.segments.borrow_mut();
        let known = segments.get(&segment).filter(|tries| tries.generation == generation);
        let tries = known.copied().unwrap_or(Attempts { generation, count: 0, first: now, last: now });
        let count = if is_silent { 0 } else { tries.count + 1 };
        let tries = Attempts { count, last: now, ..tries };
        segments.insert(segment, tries);
        (count < MAX_TRIES).then(|| tries.pause())
    }

    pub(crate) fn forget(&self, segment: SegmentIndex) {
        self.segments.borrow_mut().remove(&segment);
    }

    /// Whether this generation of a segment is still deferred.
    pub(crate) fn has(&self, (segment, generation): (SegmentIndex, u64), now: Instant) -> bool {
        let segments = self.segments.borrow();
        let known = segments.get(&segment).filter(|tries| tries.generation == generation);
        known.is_some_and(|tries| now.since(tries.last) < tries.pause())
    }

    /// Whether any segment was recently deferred for the first time.
    pub(crate) fn is_any_new(&self, now: Instant) -> bool {
        self.segments.borrow().values().any(|tries| now.since(tries.first) < MAX_PAUSE)
    }
}

/// After this many failed attempts on otherwise readable disks, the data counts as lost.
const MAX_TRIES: u32 = 3;
const MIN_PAUSE: Duration = Duration::from_secs(5);
/// The longest time before a deferred segment is tried again.
pub const MAX_PAUSE: Duration = Duration::from_secs(60);
