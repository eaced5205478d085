//! Restriping: after disks were added, rewrites the older, narrower segments across all disks, at the rebuild priority.
//! That also converts them to double parity. The fast tier is restriped only for that. Leaving disks are emptied
//! in the same way, and then removed; demotion empties a fast tier. After a cancelled shrink, the segments that lack its
//! disks are rewritten as after an expansion.
//!
//! This task only names the segments; the cleaner moves their blocks whenever it has no other work. A segment's members
//! tell whether it is due, so nothing has to be saved for a restart. It pauses while the pool is degraded.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::lock::Mutex;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{ArrayError, MemberSet, SegmentIndex, Tier};
use gemel_base::event::Severity;
use gemel_base::runtime::Instant;
use gemel_message::{Message, message};
use gemel_store_api::pool::RebuildReport;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::io::unkeyed::UnkeyedReads;
use crate::policies::cleaner::Cleaner;
use crate::policies::pace::Pace;
use crate::services::checkpoint::Checkpoints;
use crate::services::compaction::Compaction;
use crate::services::relocation::Relocator;
use crate::state::tiers::Tiers;
use gemel_budget::Share;
use gemel_segments::{Segment, SegmentState, Segments};

part! {
    /// The state of restriping.
    pub(crate) struct Restripe {
        /// While the task runs: when it began, and the live blocks that were due then.
        run: Cell<Option<(Instant, u64)>>,
        /// Counts cancelled shrinks. Each invalidates what the task has found out about the segments.
        cancellations: Cell<u64>,
        /// Keeps a cancellation apart from the commits that rely on such findings.
        committing: Mutex<()>,
    }
    uses {
        env: Env, segments: Segments, tiers: Tiers, log: Log, unkeyed: UnkeyedReads, checkpoints: Checkpoints,
        compaction: Compaction, relocator: Relocator, cleaner: Cleaner, pace: Pace,
    }
}

impl Restripe {
    pub(crate) fn is_running(&self) -> bool {
        self.run.get().is_some()
    }

    pub(crate) fn restripe_progress(&self) -> Option<RebuildReport> {
        let run = self.run.get()?;
        let progress = RebuildReport::of(run, self.due_blocks(), self.env.runtime.now());
        Some(if self.may_run() && !self.pace.is_paused() { progress } else { progress.paused() })
    }

    pub(crate) fn set_pace(&self, is_paused: bool, bytes_per_second: u64) {
        self.pace.set(is_paused, bytes_per_second);
    }

    /// Starts the task if there is work for it, or makes it start over.
    pub(crate) fn start(self: &Rc<Self>) {
        let array = &self.env.array;
        let is_converting = |tier| array.parity().is_converting(array.slots(tier));
        let fast = array
            .widths(Tier::Fast)
            .find(|slots| is_converting(Tier::Fast) && !array.parity().is_double(*slots));
        let former = array
            .widths(Tier::Capacity)
            .nth(1)
            .filter(|slots| slots.is_within(array.staying(Tier::Capacity)))
            .into_iter()
            .chain(fast)
            .fold(MemberSet::EMPTY, MemberSet::union);
        if self.tiers.former.replace(former) == former && !self.has_removal() {
            return;
        }
        let blocks = self.due_blocks();
        let is_due = blocks > 0 || self.has_change_to_commit();
        if is_due && self.run.replace(Some((self.env.runtime.now(), blocks))).is_none() {
            self.env.runtime.spawn(Box::pin(self.clone().run()));
        }
    }

    /// Makes the leaving disks stay, unless they have been removed. Call [`Self::start`] afterwards.
    pub(crate) async fn cancel_shrink(&self) -> Result<(), Message> {
        let _committing = self.committing.lock().await;
        self.env.array.cancel_removal().await?;
        self.cancellations.update(|count| count + 1);
        Ok(())
    }

    /// Whether disks are leaving, or segments may lack those of a cancelled shrink.
    fn has_removal(&self) -> bool {
        self.env.array.leaving() != MemberSet::EMPTY || self.env.array.cancelled_removals().next().is_some()
    }

    fn has_change_to_commit(&self) -> bool {
        let array = &self.env.array;
        self.has_removal() || array.layout().is_unprotected || array.parity().is_converting(array.all_slots())
    }

    fn is_due(&self, segment: &Segment) -> bool {
        let is_former = self.tiers.is_narrow(segment.members) || self.tiers.is_outgrown(segment.members);
        has_data(segment) && !segment.is_unknown && is_former
    }

    fn is_on_leaving(&self, members: MemberSet) -> bool {
        members.intersection(self.env.array.leaving()) != MemberSet::EMPTY
    }

    /// Emptying a leaving disk that has failed is what restores redundancy.
    fn may_run(&self) -> bool {
        self.tiers.has_full_width()
    }

    fn due_blocks(&self) -> u64 {
        self.live_blocks(|segment| {
            self.is_due(segment) || has_data(segment) && self.is_on_leaving(segment.members)
        })
    }

    /// The space of the live blocks in the segments that `is_due` selects.
    pub(crate) fn live_blocks(&self, is_due: impl Fn(&Segment) -> bool) -> u64 {
        let segments = self.segments.table();
        let due = segments.iter().filter(|(_, segment)| is_due(segment));
        due.map(|(index, _)| u64::from(segments.live_space(index))).sum()
    }

    async fn run(self: Rc<Self>) {
        loop {
            self.env.array.changed().until(|| self.may_run() || self.env.is_stopped()).await;
            if self.env.is_stopped() {
                return;
            }
            let goal = || (self.tiers.former.get(), self.cancellations.get());
            let before = goal();
            self.relocator.leave(|index| self.tiers.is_outgrown(self.segments.get(index).members)).await;
            let is_moved = !self.pass(Some(&self.pace), |segment| self.is_due(segment)).await;
            self.pace.wait(|| is_moved && self.has_change_to_commit()).await;
            if is_moved
                && before == goal()
                && !self.env.is_stopped()
                && self.protect().await
                && self.remove_disks().await
                && self.forget_cancelled().await
                && self.env.array.leaving() == MemberSet::EMPTY
                && before == goal()
            {
                break;
            }
            self.env.runtime.sleep(RETRY).await;
        }
        self.run.set(None);
        self.env.report(
            Severity::Info,
            "pool-restriped",
            message!("store-restriped", disks = self.env.array.slots(Tier::Capacity).width()),
        );
    }

    /// Offers each segment that is due to the cleaner once. Returns whether there were any.
    pub(crate) async fn pass(&self, pace: Option<&Pace>, is_due: impl Fn(&Segment) -> bool) -> bool {
        let (mut is_any, count) = (false, self.segments.table().count() as u32);
        let with_last_read =
            |index| self.unkeyed.last_segment.take().into_iter().chain([SegmentIndex(index)]);
        for index in (0..count).flat_map(with_last_read) {
            if index.0 % SEGMENTS_PER_SLICE == SEGMENTS_PER_SLICE - 1 {
                self.env.runtime.give_way().await;
            }
            if !is_due(&self.segments.get(index)) {
                continue;
            }
            is_any = true;
            if let Some(pace) = pace {
                pace.wait(|| is_due(&self.segments.get(index))).await;
                if !is_due(&self.segments.get(index)) {
                    continue;
                }
                pace.charge(self.segments.table().live_space(index).into());
            }
            if self.env.is_stopped() || !self.may_run() {
                break;
            }
            let share = || self.env.budget.at_priority(Share::UpTo);
            let turn = self.env.budget.turn(share());
            self.cleaner.rewrite(index).await;
            turn.rest(share).await;
        }
        is_any
    }

    /// In a tier that had less parity: frees the last segments that have the former one, and records that the tier can lose
    /// more disks. Returns whether this is done.
    async fn protect(self: &Rc<Self>) -> bool {
        let array = &self.env.array;
        let is_unprotected = array.layout().is_unprotected;
        if is_unprotected
            && !(self.rewrite(|members| members.width() == 1).await && array.set_protected().await.is_ok())
        {
            return false;
        }
        for tier in Tier::ALL.into_iter().filter(|tier| array.parity().is_converting(array.slots(*tier))) {
            let is_single = |members: MemberSet| {
                members.is_within(array.slots(tier)) && !array.parity().is_double(members)
            };
            if !self.rewrite(is_single).await || array.set_converted(tier).await.is_err() {
                return false;
            }
            let message = match tier {
                Tier::Capacity => message!("store-double-parity", next = array.next_failure()),
                Tier::Fast => message!("store-fast-double-parity", next = array.next_failure()),
            };
            self.env.report(Severity::Info, "pool-double-parity", message);
        }
        true
    }

    /// Removes the leaving disks, once nothing lies on them. Returns whether this is done.
    async fn remove_disks(self: &Rc<Self>) -> bool {
        let (array, disks) = (&self.env.array, self.env.array.status());
        let leaving = Vec::from_iter(disks.iter().filter(|disk| array.leaving().contains(disk.slot)));
        if leaving.is_empty() || self.is_on_leaving(array.slots(Tier::Fast)) && !array.is_fast_unused() {
            return leaving.is_empty();
        }
        let is_former = |members| self.is_on_leaving(members);
        if self.is_stuck(&is_former) || !self.commit_without(&is_former, array.finish_removal()).await {
            return false;
        }
        let paths = Vec::from_iter(
            leaving.iter().map(|disk| disk.path.clone().unwrap_or_else(|| disk.uuid.to_string())),
        )
        .join(", ");
        self.env.report(Severity::Info, "pool-shrunk", message!("store-shrunk", paths));
        true
    }

    /// Forgets the cancelled shrinks, once no segment lacks their disks. Returns whether nothing more can be done for that.
    async fn forget_cancelled(self: &Rc<Self>) -> bool {
        let array = &self.env.array;
        let is_former = |members: MemberSet| {
            array
                .cancelled_removals()
                .any(|slots| members.is_within(array.slots(Tier::Capacity).difference(slots)))
        };
        array.cancelled_removals().next().is_none()
            || self.is_stuck(&is_former)
            || self.commit_without(&is_former, array.forget_cancelled_removals()).await
    }

    /// Whether a segment with members that `is_former` selects cannot be moved.
    fn is_stuck(&self, is_former: &dyn Fn(MemberSet) -> bool) -> bool {
        self.segments.table().iter().any(|(_, segment)| segment.is_unknown && is_former(segment.members))
    }

    /// Runs `commit` if [`Self::rewrite`] leaves no such segment, and no shrink was cancelled meanwhile. Returns whether it succeeded.
    async fn commit_without(
        self: &Rc<Self>,
        is_former: &dyn Fn(MemberSet) -> bool,
        commit: impl Future<Output = Result<(), ArrayError>>,
    ) -> bool {
        let cancellations = self.cancellations.get();
        if !self.rewrite(is_former).await {
            return false;
        }
        let _committing = self.committing.lock().await;
        cancellations == self.cancellations.get()
            && self.may_run()
            && !self.pace.is_paused()
            && commit.await.is_ok()
    }

    /// Rewrites the checkpoint, and the map if it has tables whose members `is_former` selects. Returns whether no segment with
    /// such members is in use afterwards.
    async fn rewrite(self: &Rc<Self>, is_former: impl Fn(MemberSet) -> bool) -> bool {
        let is_any = |wanted: fn(SegmentState) -> bool| {
            let (segments, heads) = (self.segments.table(), self.log.position().heads);
            // A head's next segment gets its members when it is opened.
            let is_next =
                |index| heads.iter().any(|head| head.next.is_some_and(|next| next.segment == index));
            let is_overlooked =
                |state| state == SegmentState::Table && mutant::is(Mutant::TablesNotConverted);
            let mut all =
                segments.iter().filter(|(_, segment)| wanted(segment.state) && !is_overlooked(segment.state));
            all.any(|(index, segment)| is_former(segment.members) && !is_next(index))
        };
        let is_written = match is_any(|state| state == SegmentState::Table) {
            true => self.compaction.merge_all().await.is_ok(),
            false => self.checkpoints.write().await.is_ok(),
        };
        is_written && !is_any(|state| state != SegmentState::Free)
    }
}

/// Whether a segment may have live blocks.
pub(crate) fn has_data(segment: &Segment) -> bool {
    segment.state == SegmentState::Sealed && !segment.is_empty()
        || segment.state == SegmentState::Open && segment.last_batch > 0
}

pub(crate) const RETRY: Duration = Duration::from_millis(200);
/// Segments examined before yielding to other tasks.
const SEGMENTS_PER_SLICE: u32 = 4096;
