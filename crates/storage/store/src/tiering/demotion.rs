//! Frees the fast tier: its oldest segments are cleaned into the capacity tier, in address order. Blocks that are warm or
//! pinned are rewritten on the fast tier instead.
//!
//! A fast tier that has lost its redundancy is emptied completely. The superblocks then record it as unused, and from
//! that point the pool survives the loss of all its disks.

use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{SegmentIndex, Tier};
use gemel_base::event::{Event, Severity};
use gemel_message::message;
use gemel_store_api::pool::TierPolicy;

use super::{FastState, segment_blocks, state};
use crate::background;
use crate::checkpointer;
use crate::cleaner::{Round, may_clean};
use crate::compaction;
use crate::log::FOREGROUND;
use crate::segments::SegmentState;
use crate::shared::Shared;
use crate::space::FastTierSpace;
use crate::statistics::add;

pub(super) async fn run(shared: Rc<Shared>) {
    let (mut was_writable, mut recycled) = (true, 0);
    while !shared.is_stopped() {
        let (progress, changed) = (shared.progress.wait(), shared.array.changed().wait());
        let fast = state(&shared);
        if std::mem::replace(&mut was_writable, fast.is_writable) != fast.is_writable {
            report(&shared, fast.is_writable);
        }
        let has_worked = place_head(&shared, fast).await
            | checkpointer::write_if(&shared, is_checkpoint_due).await
            | demote(&shared, &mut recycled).await
            | record_use(&shared).await;
        match has_worked {
            true => shared.runtime.give_way().await,
            false => {
                // Looking for victims visits every fast segment, which must not happen for each batch.
                if is_short(&shared) {
                    let all = shared.array.segment_count(Tier::Fast);
                    shared.runtime.sleep(Duration::from_micros((all / 2).into())).await;
                }
                select(progress, changed).await;
            }
        }
    }
}

fn report(shared: &Shared, is_writable: bool) {
    let (severity, kind, message) = match is_writable {
        true => (Severity::Info, "fast-tier-resumed", message!("store-fast-tier-resumed")),
        false => (Severity::Warning, "fast-tier-suspended", message!("store-fast-tier-suspended")),
    };
    (shared.events)(Event { severity, kind, message: message.into() });
}

/// Takes the foreground head to the tier where it belongs, even if no host writes. Returns whether it has moved.
async fn place_head(shared: &Shared, fast: FastState) -> bool {
    let head = || shared.log.position().heads[FOREGROUND];
    let before = head();
    let is_misplaced = |segment: SegmentIndex| fast.is_misplaced(shared.array.tier_of(segment));
    let next = before.next.filter(|_| !fast.is_writable);
    if shared.log.is_stalled(FOREGROUND)
        || !before.current.into_iter().chain(next).any(|open| is_misplaced(open.segment))
    {
        return false;
    }
    background::advance_head(shared, FOREGROUND).await;
    let has_moved = (head().current, head().next) != (before.current, before.next);
    if !has_moved {
        // It has no segment to go to yet.
        shared.runtime.sleep(RETRY).await;
    }
    has_moved
}

/// The fast segments that a checkpoint would free.
fn emptied(shared: &Shared) -> usize {
    shared.segments.emptied(Tier::Fast, shared.log.durable())
}

fn is_short(shared: &Shared) -> bool {
    let space = FastTierSpace::of(&shared.segments);
    if state(shared).is_writable { !space.is_ample() } else { !space.is_empty() }
}

fn is_checkpoint_due(shared: &Shared) -> bool {
    let space = FastTierSpace::of(&shared.segments);
    if space.has_many_tables() && shared.contents.borrow().retired_tables() > 0 {
        return true;
    }
    is_short(shared)
        && match state(shared).is_writable {
            true => space.is_checkpoint_due(emptied(shared)),
            false => emptied(shared) > 0 && victims(shared).0.is_empty(),
        }
}

/// Runs one round if the fast tier is short of space. Returns whether it did. `recycled` counts the consecutive victims
/// that were mostly kept: if that goes on for a whole lap, more is warm or pinned than fits.
async fn demote(shared: &Rc<Shared>, recycled: &mut usize) -> bool {
    if !is_short(shared) {
        return false;
    }
    let all = shared.segments.table().count_of(Tier::Fast);
    if state(shared).is_writable && FastTierSpace::of(&shared.segments).is_enough_emptied(emptied(shared)) {
        return false;
    }
    let (victims, blocks) = victims(shared);
    let Some(_reservation) = (!victims.is_empty()).then(|| shared.space.reserve_for_moves(blocks)).flatten()
    else {
        return false;
    };
    let (count, tiering) = (victims.len(), &shared.tiering);
    let Some(mut round) = Round::collect(shared, victims, None).await else { return false };
    let (live, laps) = (round.blocks(), *recycled / all);
    round
        .keep_on_fast_tier(|entry| match laps {
            0 => tiering.is_kept(entry.volume, entry.address),
            1 => tiering.policy(entry.volume) == TierPolicy::Fast,
            _ => false,
        })
        .await;
    let capacity = count * segment_blocks(&shared.array);
    *recycled = if (live - round.blocks()) * 4 > capacity * 3 { *recycled + count } else { 0 };
    add(&tiering.demoted, round.blocks() as u64);
    round.finish().await
}

/// The oldest fast segments that can be cleaned, as many as fill one segment of the capacity tier, and their blocks.
fn victims(shared: &Shared) -> (Vec<SegmentIndex>, usize) {
    let segments = shared.segments.table();
    let sealed = segments.of(Tier::Fast).filter(|(_, segment)| {
        segment.state == SegmentState::Sealed && !segment.is_empty() && !segment.is_unknown
    });
    let mut oldest: Vec<_> =
        sealed.map(|(index, segment)| (segment.generation, index, segments.live_space(index))).collect();
    if oldest.len() > CANDIDATES {
        oldest.select_nth_unstable(CANDIDATES);
        oldest.truncate(CANDIDATES);
    }
    oldest.sort_unstable();
    let max_blocks = shared.space.segment_blocks() as usize;
    let max_victims = (1 + segments.count_of(Tier::Fast) / 16).min(MAX_VICTIMS);
    let (mut victims, mut blocks) = (Vec::new(), 0);
    for (_, index, live) in
        oldest.into_iter().filter(|(_, index, _)| may_clean(shared, *index)).take(max_victims)
    {
        if !victims.is_empty() && blocks + live as usize > max_blocks {
            break;
        }
        victims.push(index);
        blocks += live as usize;
    }
    (victims, blocks)
}

/// Records an emptied fast tier as unused, and one that has all its disks again as used. Returns whether it changed that.
async fn record_use(shared: &Rc<Shared>) -> bool {
    let array = &shared.array;
    if array.is_fast_unused() {
        let is_whole = shared.live(Tier::Fast).difference(array.rebuilding()) == array.slots(Tier::Fast);
        return is_whole && array.set_fast_unused(false).await.is_ok();
    }
    if state(shared).is_writable {
        return false;
    }
    let tables = shared.segments.table().tables_of(Tier::Fast);
    if tables > 0 && victims(shared).0.is_empty() {
        let is_merged = compaction::merge_all(shared).await.is_ok();
        shared.runtime.sleep(RETRY).await;
        return is_merged;
    }
    // A segment is free only once recovery no longer needs it.
    if !FastTierSpace::of(&shared.segments).is_empty() && !mutant::is(Mutant::FastUnusedTooEarly) {
        return false;
    }
    shared.tiering.is_closing.set(true);
    let is_recorded = array.set_fast_unused(true).await.is_ok();
    shared.tiering.is_closing.set(false);
    is_recorded
}

const MAX_VICTIMS: usize = 24;
/// The oldest segments that are considered. Some may be pinned or deferred.
const CANDIDATES: usize = 256;
const RETRY: Duration = Duration::from_millis(100);
