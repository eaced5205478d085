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
use gemel_base::event::Severity;
use gemel_message::message;
use gemel_space::FOREGROUND;
use gemel_store_api::pool::TierPolicy;

use super::Tiering;
use crate::base::statistics::add;
use crate::services::relocation::Round;
use crate::state::space::FastTierSpace;
use crate::state::tiers::{FastState, segment_blocks};
use gemel_budget::Share;
use gemel_segments::SegmentState;

impl Tiering {
    pub(super) async fn run_demotion(self: Rc<Self>) {
        let (mut was_writable, mut recycled) = (true, 0);
        while !self.env.is_stopped() {
            let (progress, changed) = (self.env.progress.wait(), self.env.array.changed().wait());
            let fast = self.tiers.state();
            if std::mem::replace(&mut was_writable, fast.is_writable) != fast.is_writable
                && !self.tiers.is_leaving()
            {
                self.report_state(fast.is_writable);
            }
            let has_worked =
                self.place_head(fast).await | self.checkpointer.write_if(|| self.is_checkpoint_due()).await;
            if self.tiers.is_leaving() && self.is_short() && self.pace.is_held() {
                self.pace.sleep().await;
                continue;
            }
            match has_worked | self.demote(&mut recycled).await | self.record_use().await {
                true => self.env.runtime.give_way().await,
                false => {
                    // Looking for victims visits every fast segment, which must not happen for each batch.
                    if self.is_short() {
                        let all = self.env.array.segment_count(Tier::Fast);
                        self.env.runtime.sleep(Duration::from_micros((all / 2).into())).await;
                    }
                    select(progress, changed).await;
                }
            }
        }
    }

    fn report_state(&self, is_writable: bool) {
        let (severity, kind, message) = match is_writable {
            true => (Severity::Info, "fast-tier-resumed", message!("store-fast-tier-resumed")),
            false => (Severity::Warning, "fast-tier-suspended", message!("store-fast-tier-suspended")),
        };
        self.env.report(severity, kind, message);
    }

    /// Takes the foreground head to the tier where it belongs, even if no host writes. Returns whether it has moved.
    async fn place_head(&self, fast: FastState) -> bool {
        let head = || self.log.position().heads[FOREGROUND];
        let before = head();
        let is_misplaced = |segment: SegmentIndex| fast.is_misplaced(self.env.array.tier_of(segment));
        let next = before.next.filter(|_| !fast.is_writable);
        if self.log.is_stalled(FOREGROUND)
            || !before.current.into_iter().chain(next).any(|open| is_misplaced(open.segment))
        {
            return false;
        }
        self.relocator.advance_head(FOREGROUND).await;
        let has_moved = (head().current, head().next) != (before.current, before.next);
        if !has_moved {
            // It has no segment to go to yet.
            self.env.runtime.sleep(RETRY).await;
        }
        has_moved
    }

    /// The fast segments that a checkpoint would free.
    fn emptied(&self) -> usize {
        self.segments.emptied(Tier::Fast, self.log.durable())
    }

    fn is_short(&self) -> bool {
        let space = FastTierSpace::of(&self.segments);
        if self.tiers.state().is_writable { !space.is_ample() } else { !space.is_empty() }
    }

    fn is_checkpoint_due(&self) -> bool {
        let space = FastTierSpace::of(&self.segments);
        if space.has_many_tables() && self.contents.borrow().retired_tables() > 0 {
            return true;
        }
        self.is_short()
            && match self.tiers.state().is_writable {
                true => space.is_checkpoint_due(self.emptied()),
                false => self.emptied() > 0 && self.victims().0.is_empty(),
            }
    }

    /// Runs one round if the fast tier is short of space. Returns whether it did. `recycled` counts the consecutive victims
    /// that were mostly kept: if that goes on for a whole lap, more is warm or pinned than fits.
    async fn demote(self: &Rc<Self>, recycled: &mut usize) -> bool {
        if !self.is_short() {
            return false;
        }
        let all = self.segments.table().count_of(Tier::Fast);
        if self.tiers.state().is_writable
            && FastTierSpace::of(&self.segments).is_enough_emptied(self.emptied())
        {
            return false;
        }
        let (victims, blocks) = self.victims();
        let Some(_reservation) =
            (!victims.is_empty()).then(|| self.space.reserve_for_moves(blocks)).flatten()
        else {
            return false;
        };
        let (count, tiers) = (victims.len(), &self.tiers);
        if tiers.is_leaving() {
            self.pace.charge(blocks as u64);
        }
        // Hosts need the space, or the data lacks redundancy.
        let _turn = self.env.budget.turn(Share::ALL);
        let Some(mut round) = Round::collect(&self.relocator, victims, None).await else { return false };
        let (live, laps) = (round.blocks(), *recycled / all);
        round
            .keep_on_fast_tier(|entry| match laps {
                0 => tiers.is_kept(entry.volume, entry.address),
                1 => tiers.policy(entry.volume) == TierPolicy::Fast,
                _ => false,
            })
            .await;
        let capacity = count * segment_blocks(&self.env.array);
        *recycled = if (live - round.blocks()) * 4 > capacity * 3 { *recycled + count } else { 0 };
        add(&self.demoted, round.blocks() as u64);
        round.finish().await
    }

    /// The oldest fast segments that can be cleaned, as many as fill one segment of the capacity tier, and their blocks.
    fn victims(&self) -> (Vec<SegmentIndex>, usize) {
        let segments = self.segments.table();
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
        let max_blocks = self.space.segment_blocks() as usize;
        let max_victims = (1 + segments.count_of(Tier::Fast) / 16).min(MAX_VICTIMS);
        let (mut victims, mut blocks) = (Vec::new(), 0);
        for (_, index, live) in
            oldest.into_iter().filter(|(_, index, _)| self.cleaner.may_clean(*index)).take(max_victims)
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
    async fn record_use(self: &Rc<Self>) -> bool {
        let array = &self.env.array;
        if array.is_fast_unused() {
            let is_whole =
                self.env.live(Tier::Fast).difference(array.rebuilding()) == array.slots(Tier::Fast);
            return is_whole && !self.tiers.is_leaving() && array.set_fast_unused(false).await.is_ok();
        }
        if self.tiers.state().is_writable {
            return false;
        }
        let tables = self.segments.table().tables_of(Tier::Fast);
        if tables > 0 && self.victims().0.is_empty() {
            let is_merged = self.compaction.merge_all().await.is_ok();
            self.env.runtime.sleep(RETRY).await;
            return is_merged;
        }
        // A segment is free only once recovery no longer needs it.
        if !FastTierSpace::of(&self.segments).is_empty() && !mutant::is(Mutant::FastUnusedTooEarly) {
            return false;
        }
        self.tiers.is_closing.set(true);
        let is_recorded = array.set_fast_unused(true).await.is_ok();
        self.tiers.is_closing.set(false);
        is_recorded
    }
}

const MAX_VICTIMS: usize = 24;
/// The oldest segments that are considered. Some may be pinned or deferred.
const CANDIDATES: usize = 256;
const RETRY: Duration = Duration::from_millis(100);
