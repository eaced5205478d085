//! Which segments a checkpoint frees, and their way back to the free lists, with or without a discard.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

use gemel_array::{Array, SegmentIndex, Tier};
use gemel_base::runtime::{Instant, RuntimeHandle};

use super::Segments;
use super::table::{Segment, SegmentState};

impl Segments {
    /// The segments that a checkpoint frees if its replay starts after batch `replay_from`, in ascending order: those
    /// that have no references and end before that, and those of the checkpoint that it replaces.
    pub fn releasable(&self, replay_from: u64) -> Vec<SegmentIndex> {
        let table = self.table();
        let releasable = table.reclaimable().filter(|(index, segment)| {
            (!segment.is_empty() || segment.last_batch <= replay_from) && !self.is_pinned_for_copy(*index)
        });
        let mut releasable: Vec<SegmentIndex> = releasable.map(|(index, _)| index).collect();
        releasable.sort_unstable();
        releasable
    }

    /// The number of empty log segments of `tier` that a checkpoint would free now, when the log is durable through
    /// batch `durable`.
    pub fn emptied(&self, tier: Tier, durable: u64) -> usize {
        let table = self.table();
        let emptied = table.reclaimable().filter(|(index, segment)| {
            let is_unused = segment.readers == 0 && !self.is_pinned_for_copy(*index);
            segment.is_empty() && segment.last_batch <= durable && is_unused && table.tier_of(*index) == tier
        });
        emptied.count()
    }

    /// Whether waiting may yield a free segment: for a read of an empty one to end, for a discard, or for the retry of
    /// one that was deferred recently.
    pub fn may_become_free(&self, now: Instant) -> bool {
        let is_read = |(_, segment): (_, &Segment)| segment.is_empty() && segment.readers > 0;
        self.table().reclaimable().any(is_read) || self.is_discarding() || self.deferred.is_any_new(now)
    }

    /// Whether discards are in flight.
    pub fn is_discarding(&self) -> bool {
        self.discarding.get() > 0
    }

    /// Frees segments that no durable checkpoint references. With `discard_on`, a task on that runtime discards them
    /// first. Only a writer that needs these very segments waits for the discards.
    pub fn free(
        self: &Rc<Self>,
        mut segments: Vec<SegmentIndex>,
        array: &Array,
        discard_on: Option<&RuntimeHandle>,
    ) {
        // If a read has it pinned, the next checkpoint frees it.
        segments.retain(|segment| self.get(*segment).readers == 0);
        for segment in &segments {
            assert_ne!(self.get(*segment).state, SegmentState::Open, "the log still writes to {segment:?}");
            self.table.borrow_mut().end_use(*segment);
            array.proven(*segment);
        }
        // While earlier discards are still running, skip discarding these segments.
        if let Some(runtime) = discard_on.filter(|_| !self.is_discarding()) {
            self.discarding.set(segments.len());
            runtime.spawn(Box::pin(self.clone().discard(segments, array.clone(), runtime.clone())));
        } else {
            self.make_available(&segments);
            self.progress.notify();
        }
    }

    /// Discards segments one by one. Each becomes available only when its discard is complete, because a late discard
    /// would destroy new data. After a timeout, the remaining segments become available without being discarded.
    async fn discard(self: Rc<Self>, segments: Vec<SegmentIndex>, array: Array, runtime: RuntimeHandle) {
        let mut timeout = runtime.sleep(DISCARD_TIMEOUT);
        let done = |segments: &[SegmentIndex]| {
            self.make_available(segments);
            self.discarding.set(self.discarding.get() - segments.len());
        };
        for (index, segment) in segments.iter().enumerate() {
            match select(Box::pin(array.discard_segment(*segment)), timeout).await {
                Either::Left(((), left)) => timeout = left,
                Either::Right(((), discarding)) => {
                    done(&segments[index + 1..]);
                    self.progress.notify();
                    discarding.await;
                    done(&[*segment]);
                    break;
                }
            }
            done(&[*segment]);
        }
        self.progress.notify();
    }

    fn make_available(&self, segments: &[SegmentIndex]) {
        assert!(segments.iter().all(|segment| self.get(*segment).state == SegmentState::Free));
        segments.iter().for_each(|segment| self.table.borrow_mut().may_be_taken(*segment));
        self.work.notify();
    }
}

/// Time limit for the discards after one checkpoint.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
