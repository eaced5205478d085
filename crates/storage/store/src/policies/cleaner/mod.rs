//! The cleaner (garbage collector): moves the live blocks out of mostly dead segments, so that a checkpoint can free
//! them.
//!
//! It works in rounds. While the moves of one round are written, the victims of the next are read.

mod victims;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::future::{OptionFuture, join, select};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{SegmentIndex, Tier};
use gemel_space::FOREGROUND;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::services::checkpointer::Checkpointer;
use crate::services::relocation::{Relocator, Round};
use crate::state::contents::Contents;
use crate::state::space::Space;
use gemel_budget::{Share, Turn};
use gemel_segments::Segments;
use victims::Shortlist;

part! {
    pub(crate) struct Cleaner {
        /// The segment that the cleaner should rewrite next.
        victim: Cell<Option<SegmentIndex>>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, log: Log,
        checkpointer: Checkpointer, relocator: Relocator,
    }
}

impl Cleaner {
    /// Starts the task.
    pub(crate) fn start(self: &Rc<Self>) {
        self.env.runtime.spawn(Box::pin(self.clone().run()));
    }

    async fn run(self: Rc<Self>) {
        let (mut shortlist, mut collected, mut is_none_on_one_disk) = (Shortlist::default(), None, false);
        loop {
            let progress = self.env.progress.wait();
            if self.env.is_stopped() {
                return;
            }
            let moving = OptionFuture::from(collected.take().map(Round::finish));
            let (moved, next) =
                join(moving, self.collect_next(&mut shortlist, &mut is_none_on_one_disk)).await;
            let min_releasable = match next {
                Next::Collected(round) => {
                    collected = Some(round);
                    continue;
                }
                Next::Unhurried(round, turn) => {
                    round.finish().await;
                    turn.rest(|| self.share()).await;
                    continue;
                }
                _ if moved == Some(true) => continue,
                Next::Wait => None,
                Next::NoVictims { min_releasable } => Some(min_releasable),
            };
            if let Some(min_releasable) = min_releasable {
                let is_wanted = || {
                    self.checkpointer.emptied_segments() + self.contents.borrow().retired_tables()
                        >= min_releasable
                };
                if self.checkpointer.write_if(is_wanted).await {
                    continue;
                }
                if !self.checkpointer.is_pending() {
                    self.checkpointer.report_if_stuck(FOREGROUND);
                }
                self.rest().await;
            }
            progress.await;
        }
    }

    async fn collect_next<'a>(
        self: &'a Rc<Self>,
        shortlist: &mut Shortlist,
        is_none_on_one_disk: &mut bool,
    ) -> Next<'a> {
        let marks = self.space.watermarks();
        let to_rewrite = |has_room: bool| {
            has_room.then(|| self.victim.take()).flatten().filter(|segment| self.may_clean(*segment))
        };
        let requested = to_rewrite(marks.can_spare(0));
        let (victims, gain) = if let Some(segment) = requested {
            (vec![segment], None)
        } else if marks.missing() == 0 {
            let Some(segment) = self.on_one_disk(is_none_on_one_disk) else { return Next::Wait };
            (vec![segment], None)
        } else {
            let (emptied, moving) = (self.checkpointer.emptied_segments(), self.victims_in_progress());
            if emptied + moving >= marks.missing() && emptied + moving >= self.space.worthwhile_segments() {
                return Next::Wait;
            }
            // If only defragmentation needs the space, clean only cheap segments. Otherwise the whole pool would be moved
            // repeatedly.
            let (min_gain, min_releasable) =
                if marks.can_spare(0) { (MIN_DEFRAGMENT_GAIN, marks.missing()) } else { (MIN_GAIN, 1) };
            let Some((victims, gain)) = shortlist.choose(self, min_gain).await else {
                return match to_rewrite(self.may_rewrite_in_full_pool()) {
                    Some(segment) => Round::collect(&self.relocator, vec![segment], None)
                        .await
                        .map_or(Next::Wait, Next::Collected),
                    None => Next::NoVictims { min_releasable },
                };
            };
            // The previous round's moves take up to one segment.
            let is_behind = self.space.is_cleaner_behind(&marks, emptied + moving.saturating_sub(1));
            (victims, is_behind.then_some(gain))
        };
        // A requested segment is part of the requester's turn. One on a single disk lacks redundancy.
        let is_for_defragmentation = requested.is_none()
            && marks.can_spare(0)
            && (marks.missing() > 0 || mutant::is(Mutant::RestOnOneDisk));
        let turn = is_for_defragmentation.then(|| self.env.budget.turn(self.share()));
        match (Round::collect(&self.relocator, victims, gain).await, turn) {
            (Some(round), Some(turn)) => Next::Unhurried(round, turn),
            (round, _) => round.map_or(Next::Wait, Next::Collected),
        }
    }

    fn share(&self) -> Share {
        let is_needed = !self.space.watermarks().can_spare(0) || self.victim.get().is_some();
        if is_needed { Share::ALL } else { Share::UpTo(1.0) }
    }

    /// Tries to rewrite a segment, as soon as the space for hosts allows it.
    pub(crate) async fn rewrite(&self, segment: SegmentIndex) {
        self.victim.set(Some(segment));
        self.env.progress.notify();
        while (self.victim.get().is_some() || self.segments.victims().contains(&segment))
            && !self.env.is_stopped()
        {
            // Nothing signals a segment that was passed over.
            select(self.env.progress.wait(), self.env.runtime.sleep(REWRITE_POLL)).await;
        }
    }

    /// A full pool never has segments to spare. It is rewritten one segment at a time, each after the last one has been freed.
    fn may_rewrite_in_full_pool(&self) -> bool {
        self.checkpointer.emptied_segments() + self.victims_in_progress() == 0
            && !self.log.is_stalled(FOREGROUND)
            && self.space.has_cleaner_reserve()
            && !mutant::is(Mutant::RewriteNeedsSpareSegments)
    }

    fn victims_in_progress(&self) -> usize {
        self.segments
            .victims()
            .iter()
            .filter(|segment| self.env.array.tier_of(**segment) == Tier::Capacity)
            .count()
    }

    /// After a fruitless ranking of all segments, this pause keeps a large pool from ranking them again for every batch.
    /// Writes can use a sixty-fourth of the pool before the pause would delay them.
    async fn rest(&self) {
        let pause = Duration::from_millis((self.segments.table().count() / SEGMENTS_PER_PAUSE_MS) as u64);
        if !pause.is_zero() {
            self.env.runtime.sleep(pause).await;
        }
    }
}

/// The outcome of looking for work.
enum Next<'a> {
    Collected(Round<'a>),
    /// A round that hosts do not need.
    Unhurried(Round<'a>, Turn<'a>),
    /// Space is short, but no segment is worth cleaning. A checkpoint is, if it frees this many.
    NoVictims {
        min_releasable: usize,
    },
    Wait,
}

/// Minimum gain from cleaning, in percent of a segment.
const MIN_GAIN: u64 = 2;
/// Minimum gain if only defragmentation needs the space.
const MIN_DEFRAGMENT_GAIN: u64 = 50;
/// The cleaner pauses one millisecond per this many segments, about thirty times as long as scanning them takes.
const SEGMENTS_PER_PAUSE_MS: usize = 2048;
const REWRITE_POLL: Duration = Duration::from_millis(200);
