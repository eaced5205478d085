//! Restriping: after disks were added, rewrites the older, narrower segments across all disks, at the rebuild priority.
//! That also converts them to double parity. The fast tier is restriped only for that.
//!
//! This task only names the segments; the cleaner moves their blocks whenever it has no other work. A segment's members
//! tell whether it is due, so nothing has to be saved for a restart. It pauses while the pool is degraded.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_array::{MemberSet, SegmentIndex, Tier};
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::Instant;
use gemel_base::units::BLOCK_SIZE;
use gemel_message::message;

use super::batch::HEADS;
use super::mutant::{self, Mutant};
use super::pool::Store;
use super::segments::{Segment, SegmentState};
use super::shared::Shared;
use super::{background, checkpoint, compaction};

/// The progress of restriping, since it began or the pool was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestripeProgress {
    /// The data to rewrite.
    pub total_bytes: u64,
    /// How much of it has been rewritten.
    pub done_bytes: u64,
    /// The rate so far.
    pub bytes_per_second: u64,
    /// Estimated time remaining at that rate; `None` until there is an estimate.
    pub remaining: Option<Duration>,
}

/// The state of restriping.
#[derive(Default)]
pub(super) struct Restripe {
    /// The capacity tier's slots before its last expansion, and the fast tier's before it got double parity.
    former: Cell<MemberSet>,
    /// While the task runs: when it began, and the live blocks that were due then.
    run: Cell<Option<(Instant, u64)>>,
    /// The segment that the cleaner should rewrite next.
    victim: Cell<Option<SegmentIndex>>,
}

impl Restripe {
    pub(super) fn take_victim(&self) -> Option<SegmentIndex> {
        self.victim.take()
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.get().is_some()
    }
}

impl Store {
    /// The progress of restriping, if it is under way.
    #[must_use]
    pub fn restripe_progress(&self) -> Option<RestripeProgress> {
        let shared = self.shared();
        let run = shared.restripe.run.get()?;
        Some(RestripeProgress::of(run, due_blocks(shared), shared.runtime.now()))
    }
}

impl RestripeProgress {
    /// The progress of work that began at `since` with `total` blocks, and has `left` of them to do.
    pub(super) fn of((since, total): (Instant, u64), left: u64, now: Instant) -> Self {
        let left = left.min(total);
        let (done, elapsed) = (total - left, now.since(since).as_secs_f64().max(0.001));
        Self {
            total_bytes: total * BLOCK_SIZE as u64,
            done_bytes: done * BLOCK_SIZE as u64,
            bytes_per_second: ((done * BLOCK_SIZE as u64) as f64 / elapsed) as u64,
            remaining: (done > 0).then(|| Duration::from_secs_f64(elapsed * left as f64 / done as f64)),
        }
    }
}

/// Starts the task if there is work for it, or makes it start over.
pub(super) fn start(shared: &Rc<Shared>) {
    let array = &shared.array;
    let is_converting = |tier| array.parity().is_converting(array.slots(tier));
    let fast =
        array.widths(Tier::Fast).find(|slots| is_converting(Tier::Fast) && !array.parity().is_double(*slots));
    let former =
        array.widths(Tier::Capacity).nth(1).into_iter().chain(fast).fold(MemberSet::EMPTY, MemberSet::union);
    if shared.restripe.former.replace(former) == former {
        return;
    }
    let blocks = due_blocks(shared);
    let is_due = blocks > 0 || array.layout().is_unprotected || Tier::ALL.into_iter().any(is_converting);
    if is_due && shared.restripe.run.replace(Some((shared.runtime.now(), blocks))).is_none() {
        shared.runtime.spawn(Box::pin(run(shared.clone())));
    }
}

/// Whether a segment across `members` lacks the disks that were added last, and a new one would have them.
pub(super) fn is_outgrown(shared: &Shared, members: MemberSet) -> bool {
    members.is_within(shared.restripe.former.get()) && shared.array.is_whole()
}

fn is_due(restripe: &Restripe, segment: &Segment) -> bool {
    has_data(segment) && !segment.is_unknown && segment.members.is_within(restripe.former.get())
}

/// Whether a segment may have live blocks.
pub(super) fn has_data(segment: &Segment) -> bool {
    segment.state == SegmentState::Sealed && !segment.is_empty()
        || segment.state == SegmentState::Open && segment.last_batch > 0
}

fn due_blocks(shared: &Shared) -> u64 {
    live_blocks(shared, |segment| is_due(&shared.restripe, segment))
}

/// The space of the live blocks in the segments that `is_due` selects.
pub(super) fn live_blocks(shared: &Shared, is_due: impl Fn(&Segment) -> bool) -> u64 {
    let segments = shared.segments.table();
    let due = segments.iter().filter(|(_, segment)| is_due(segment));
    due.map(|(index, _)| u64::from(segments.live_space(index))).sum()
}

async fn run(shared: Rc<Shared>) {
    loop {
        shared.array.changed().until(|| shared.array.is_whole() || shared.is_stopped()).await;
        if shared.is_stopped() {
            return;
        }
        let former = shared.restripe.former.get();
        leave(&shared, |segment| is_outgrown(&shared, segment.members)).await;
        if !pass(&shared, |segment| is_due(&shared.restripe, segment)).await
            && protect(&shared).await
            && former == shared.restripe.former.get()
        {
            break;
        }
        shared.runtime.sleep(RETRY).await;
    }
    shared.restripe.run.set(None);
    (shared.events)(Event {
        severity: Severity::Info,
        kind: "pool-restriped",
        message: message!("store-restriped", disks = shared.array.slots(Tier::Capacity).width()).into(),
    });
}

/// Makes the log's heads leave the segments that `is_due` selects.
pub(super) async fn leave(shared: &Shared, is_due: impl Fn(&Segment) -> bool) {
    for head in 0..HEADS {
        let current = shared.log.position().heads[head].current;
        if current.is_some_and(|open| is_due(&shared.segments.get(open.segment))) {
            background::advance_head(shared, head).await;
        }
    }
}

/// Offers each segment that is due to the cleaner once. Returns whether there were any.
pub(super) async fn pass(shared: &Shared, is_due: impl Fn(&Segment) -> bool) -> bool {
    let (mut is_any, count) = (false, shared.segments.table().count() as u32);
    let with_last_read = |index| shared.unkeyed.last_segment.take().into_iter().chain([SegmentIndex(index)]);
    for index in (0..count).flat_map(with_last_read) {
        if index.0 % SEGMENTS_PER_SLICE == SEGMENTS_PER_SLICE - 1 {
            shared.runtime.give_way().await;
        }
        if !is_due(&shared.segments.get(index)) {
            continue;
        }
        is_any = true;
        if shared.is_stopped() || !shared.array.is_whole() {
            break;
        }
        let began = shared.runtime.now();
        shared.restripe.victim.set(Some(index));
        shared.progress.notify();
        let is_over =
            || shared.restripe.victim.get().is_none() && !shared.segments.victims().contains(&index);
        while !is_over() && !shared.is_stopped() {
            // The cleaner does not signal a segment that it has passed over.
            select(shared.progress.wait(), shared.runtime.sleep(RETRY)).await;
        }
        shared.repair.pause(&shared.runtime, shared.runtime.now().since(began)).await;
    }
    is_any
}

/// In a tier that had less parity: frees the last segments that have the former one, and records that the tier can lose
/// more disks. Returns whether this is done.
async fn protect(shared: &Rc<Shared>) -> bool {
    let array = &shared.array;
    let is_unprotected = array.layout().is_unprotected;
    if is_unprotected
        && !(rewrite(shared, |members| members.width() == 1).await && array.set_protected().await.is_ok())
    {
        return false;
    }
    for tier in Tier::ALL.into_iter().filter(|tier| array.parity().is_converting(array.slots(*tier))) {
        let is_single =
            |members: MemberSet| members.is_within(array.slots(tier)) && !array.parity().is_double(members);
        if !rewrite(shared, is_single).await || array.set_converted(tier).await.is_err() {
            return false;
        }
        let message = match tier {
            Tier::Capacity => message!("store-double-parity", next = array.next_failure()),
            Tier::Fast => message!("store-fast-double-parity", next = array.next_failure()),
        };
        (shared.events)(Event {
            severity: Severity::Info,
            kind: "pool-double-parity",
            message: message.into(),
        });
    }
    true
}

/// Rewrites the checkpoint, and the map if it has tables whose members `is_former` selects. Returns whether no segment with
/// such members is in use afterwards.
async fn rewrite(shared: &Rc<Shared>, is_former: impl Fn(MemberSet) -> bool) -> bool {
    let is_any = |wanted: fn(SegmentState) -> bool| {
        let (segments, heads) = (shared.segments.table(), shared.log.position().heads);
        // A head's next segment gets its members when it is opened.
        let is_next = |index| heads.iter().any(|head| head.next.is_some_and(|next| next.segment == index));
        let is_overlooked = |state| state == SegmentState::Table && mutant::is(Mutant::TablesNotConverted);
        let mut all =
            segments.iter().filter(|(_, segment)| wanted(segment.state) && !is_overlooked(segment.state));
        all.any(|(index, segment)| is_former(segment.members) && !is_next(index))
    };
    let is_written = match is_any(|state| state == SegmentState::Table) {
        true => compaction::merge_all(shared).await.is_ok(),
        false => checkpoint::write(shared).await.is_ok(),
    };
    is_written && !is_any(|state| state != SegmentState::Free)
}

pub(super) const RETRY: Duration = Duration::from_millis(200);
/// Segments examined before yielding to other tasks.
const SEGMENTS_PER_SLICE: u32 = 4096;
