//! The cleaner (garbage collector): moves the live blocks out of mostly dead segments, so that a checkpoint can free
//! them.
//!
//! It works in rounds. While the moves of one round are written, the victims of the next are read.

mod collect;

mod round;
mod scans;
mod sparse;
mod victims;

use std::rc::Rc;
use std::time::Duration;

use futures::future::{OptionFuture, join};

use crate::mutant::{self, Mutant};
use gemel_array::{SegmentIndex, Tier};
use gemel_base::event::{Event, Severity};
use gemel_message::message;

use super::checkpointer::{self, emptied_segments};
use super::compaction;
use super::log::FOREGROUND;
use super::map_repair;

use super::shared::Shared;

pub(super) use round::Round;
pub(super) use scans::Scans;
use victims::Shortlist;
pub(super) use victims::may_clean;

/// Starts the task.
pub(super) fn start(shared: &Rc<Shared>) {
    shared.runtime.spawn(Box::pin(run(shared.clone())));
}

async fn run(shared: Rc<Shared>) {
    let (mut shortlist, mut collected, mut is_none_on_one_disk) = (Shortlist::default(), None, false);
    loop {
        let progress = shared.progress.wait();
        if shared.is_stopped() {
            return;
        }
        let moving = OptionFuture::from(collected.take().map(Round::finish));
        let (moved, next) =
            join(moving, collect_next(&shared, &mut shortlist, &mut is_none_on_one_disk)).await;
        let min_releasable = match next {
            Next::Collected(round) => {
                collected = Some(round);
                continue;
            }
            _ if moved == Some(true) => continue,
            Next::Wait => None,
            Next::NoVictims { min_releasable } => Some(min_releasable),
        };
        if let Some(min_releasable) = min_releasable {
            let is_wanted = |shared: &Shared| {
                emptied_segments(shared) + shared.contents.borrow().retired_tables() >= min_releasable
            };
            if checkpointer::write_if(&shared, is_wanted).await {
                continue;
            }
            if !checkpointer::is_pending(&shared) {
                report_if_stuck(&shared, FOREGROUND);
            }
            rest(&shared).await;
        }
        progress.await;
    }
}

/// The outcome of looking for work.
enum Next<'a> {
    Collected(Round<'a>),
    /// Space is short, but no segment is worth cleaning. A checkpoint is, if it frees this many.
    NoVictims {
        min_releasable: usize,
    },
    Wait,
}

async fn collect_next<'a>(
    shared: &'a Rc<Shared>,
    shortlist: &mut Shortlist,
    is_none_on_one_disk: &mut bool,
) -> Next<'a> {
    let marks = shared.space.watermarks();
    let to_rewrite = |has_room: bool| {
        has_room
            .then(|| shared.restripe.take_victim())
            .flatten()
            .filter(|segment| may_clean(shared, *segment))
    };
    let (victims, gain) = if let Some(segment) = to_rewrite(marks.can_spare(0)) {
        (vec![segment], None)
    } else if marks.missing() == 0 {
        let Some(segment) = victims::on_one_disk(shared, is_none_on_one_disk) else { return Next::Wait };
        (vec![segment], None)
    } else {
        let (emptied, moving) = (emptied_segments(shared), victims_in_progress(shared));
        if emptied + moving >= marks.missing() && emptied + moving >= shared.space.worthwhile_segments() {
            return Next::Wait;
        }
        // If only defragmentation needs the space, clean only cheap segments. Otherwise the whole pool would be moved
        // repeatedly.
        let (min_gain, min_releasable) =
            if marks.can_spare(0) { (MIN_DEFRAGMENT_GAIN, marks.missing()) } else { (MIN_GAIN, 1) };
        let Some((victims, gain)) = shortlist.choose(shared, min_gain).await else {
            return match to_rewrite(may_rewrite_in_full_pool(shared)) {
                Some(segment) => {
                    Round::collect(shared, vec![segment], None).await.map_or(Next::Wait, Next::Collected)
                }
                None => Next::NoVictims { min_releasable },
            };
        };
        // The previous round's moves take up to one segment.
        let is_behind = shared.space.is_cleaner_behind(&marks, emptied + moving.saturating_sub(1));
        (victims, is_behind.then_some(gain))
    };
    Round::collect(shared, victims, gain).await.map_or(Next::Wait, Next::Collected)
}

/// A full pool never has segments to spare. It is rewritten one segment at a time, each after the last one has been freed.
fn may_rewrite_in_full_pool(shared: &Shared) -> bool {
    emptied_segments(shared) + victims_in_progress(shared) == 0
        && !shared.log.is_stalled(FOREGROUND)
        && shared.space.has_cleaner_reserve()
        && !mutant::is(Mutant::RewriteNeedsSpareSegments)
}

fn victims_in_progress(shared: &Shared) -> usize {
    shared
        .segments
        .victims()
        .iter()
        .filter(|segment| shared.array.tier_of(**segment) == Tier::Capacity)
        .count()
}

/// Whether a victim that is being cleaned is [mostly live](is_mostly_live).
pub(super) fn is_costly(shared: &Shared) -> bool {
    shared.segments.victims().iter().any(|victim| is_mostly_live(shared, *victim))
}

/// Cleaning costs u / (1 - u) moves per write if it moves the share u of each victim. Above one half, every wasted
/// block causes several more writes, so it pays to avoid waste.
fn is_mostly_live(shared: &Shared, segment: SegmentIndex) -> bool {
    u64::from(shared.segments.table().live_space(segment)) * 2
        > shared.array.data_blocks(shared.segments.get(segment).members)
}

/// Moves the live blocks of `victims`. Returns false if the pool has stopped.
#[cfg(test)]
pub(super) async fn clean(shared: &Rc<Shared>, victims: Vec<SegmentIndex>) -> bool {
    OptionFuture::from(Round::collect(shared, victims, None).await.map(Round::finish)).await == Some(true)
}

/// After a fruitless ranking of all segments, this pause keeps a large pool from ranking them again for every batch.
/// Writes can use a sixty-fourth of the pool before the pause would delay them.
async fn rest(shared: &Shared) {
    let pause = Duration::from_millis((shared.segments.table().count() / SEGMENTS_PER_PAUSE_MS) as u64);
    if !pause.is_zero() {
        shared.runtime.sleep(pause).await;
    }
}

/// Reports that writes are stuck, so that they never block silently. The space accounting (`gemel-space`) should
/// make that impossible: while writes wait, cleaning can always reclaim something. It may first have to wait for
/// discards, or for reads in emptied segments; no new reads start there, and the disk timeout bounds each. `head` is
/// the log head that lacks space: the cleaner's if its moves are waiting.
pub(super) fn report_if_stuck(shared: &Shared, head: usize) {
    let is_in_need = shared.log.is_stalled(FOREGROUND) && !shared.log.is_idle();
    let will_merge = || {
        compaction::request_merge(shared, compaction::Effort::Exhaustive) && shared.space.has_room_to_merge()
    };
    if !is_in_need || will_merge() {
        return;
    }
    let is_cleaning = head == FOREGROUND && !shared.segments.victims().is_empty();
    let waits = !shared.log.has_batches_in_flight() && !is_cleaning;
    let may_become_free = shared.segments.may_become_free(shared.runtime.now());
    let serves = !shared.is_stopped() && !shared.array.is_offline();

    let is_stuck = waits && !shared.space.has_free_segment(head) && !may_become_free && serves;
    // Without space, no merge gets as far as the damage.
    let has_lost_rows = || map_repair::has_lost_rows(shared) && !mutant::is(Mutant::StuckDespiteDamagedMap);
    if is_stuck && (shared.compaction.has_failed() || has_lost_rows()) {
        compaction::stop_pool(shared);
        return;
    }
    if is_stuck && shared.log.note_stuck() {
        (shared.events)(Event {
            severity: Severity::Critical,
            kind: "pool-stuck",
            message: message!("store-writes-stuck").into(),
        });
    }
}

/// Minimum gain from cleaning, in percent of a segment.
const MIN_GAIN: u64 = 2;
/// Minimum gain if only defragmentation needs the space.
const MIN_DEFRAGMENT_GAIN: u64 = 50;
/// The cleaner pauses one millisecond per this many segments, about thirty times as long as scanning them takes.
const SEGMENTS_PER_PAUSE_MS: usize = 2048;
