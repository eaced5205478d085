//! Chooses the segments to clean.
//!
//! A large pool has ten million segments. They are ranked in slices, and only now and then; each round chooses from the
//! shortlist of the best.

use std::collections::BinaryHeap;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, SegmentIndex, Tier};
use gemel_base::runtime::Instant;
use gemel_format::batch::height;
use gemel_format::mac::MAC_ENTRIES;
use gemel_format::pack;
use gemel_space::FOREGROUND;

use super::Cleaner;
use crate::io::log::MAX_BATCH_BLOCKS;
use gemel_segments::{Segment, SegmentState, SegmentTable};

/// The best candidates at the last ranking.
#[derive(Default)]
pub(super) struct Shortlist {
    segments: Vec<SegmentIndex>,
    /// The victims chosen since then.
    chosen: usize,
}

impl Shortlist {
    /// Chooses the best victims, as many as fit their live blocks into one segment. Also returns the blocks reclaimed.
    /// `None` if that is at most `min_gain` percent of a segment. The choice is valid at the instant it is returned.
    pub(super) async fn choose(
        &mut self,
        cleaner: &Cleaner,
        min_gain: u64,
    ) -> Option<(Vec<SegmentIndex>, u64)> {
        let is_fresh = self.chosen * 4 < self.segments.len() && self.segments.len() > 2 * VICTIM_SEGMENTS;
        let mut choice = is_fresh.then(|| self.best(cleaner, min_gain)).flatten();
        if choice.is_none() {
            *self = Self::rank_all(cleaner).await;
            choice = self.best(cleaner, min_gain);
        }
        choice.inspect(|(victims, _)| self.chosen += victims.len())
    }

    async fn rank_all(cleaner: &Cleaner) -> Self {
        let total = cleaner.segments.table().count();
        let (length, mut best) = (VICTIM_SEGMENTS.max(total / SHORTLIST_DIVISOR), BinaryHeap::new());
        for first in (0..total).step_by(SEGMENTS_PER_SLICE) {
            if first > 0 {
                cleaner.env.runtime.give_way().await;
            }
            let (ranking, segments) = (Ranking::new(cleaner), cleaner.segments.table());
            for index in
                (first..total.min(first + SEGMENTS_PER_SLICE)).map(|index| SegmentIndex(index as u32))
            {
                let Some(cost) = ranking.cost(&segments, index) else { continue };
                let is_better =
                    best.len() < length || best.peek().is_some_and(|worst| (cost, index) < *worst);
                if is_better && segments.tier_of(index) == Tier::Capacity && ranking.is_available(index) {
                    best.push((cost, index));
                    if best.len() > length {
                        best.pop();
                    }
                }
            }
        }
        Self { segments: best.into_iter().map(|(_, index)| index).collect(), chosen: 0 }
    }

    fn best(&self, cleaner: &Cleaner, min_gain: u64) -> Option<(Vec<SegmentIndex>, u64)> {
        let (ranking, segments) = (Ranking::new(cleaner), cleaner.segments.table());
        let ranked = self.segments.iter().filter_map(|index| {
            let cost = ranking.cost(&segments, *index).filter(|_| ranking.is_available(*index))?;
            Some((cost, *index, u64::from(segments.live_space(*index))))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        let (mut victims, mut live_sum) = (Vec::new(), 0);
        for (_, segment, live) in ranked.into_iter().take(VICTIM_SEGMENTS) {
            if !victims.is_empty() && live_sum + live > ranking.output {
                break;
            }
            live_sum += live;
            victims.push(segment);
        }
        let gain = (victims.len() as u64 * ranking.output).saturating_sub(live_sum);
        // If headers and padding use up the gain, the same blocks would be moved forever on an idle pool.
        let rows = victims.len() * cleaner.env.array.geometry().rows as usize;
        let columns = cleaner.env.array.parity().data_columns(ranking.members);
        let has_frames =
            |index: &SegmentIndex| segments.live_space(*index) < segments.get(*index).live_blocks;
        let skips = victims.iter().any(has_frames) && !mutant::is(Mutant::SkippedSectorsIgnored);
        let skipped = if skips { pack::max_skipped_blocks(columns) } else { 0 };
        let batches = (live_sum as usize).div_ceil(MAX_BATCH_BLOCKS - skipped);
        let is_sure = rows_to_move(live_sum as usize + batches * skipped, columns) < rows;
        let is_worth_it =
            gain * 100 > ranking.output * min_gain && (is_sure || cleaner.log.is_stalled(FOREGROUND));
        // In this order, hard disks seek least.
        if cleaner.env.options.has_hard_disks {
            victims.sort_unstable();
        }
        is_worth_it.then_some((victims, gain))
    }
}

/// Rates segments at one instant.
struct Ranking<'a> {
    cleaner: &'a Cleaner,
    /// Moved blocks are striped across these disks, which may include a failed one.
    members: MemberSet,
    /// The moved blocks that fit in a segment.
    output: u64,
    durable: u64,
    now: Instant,
}

impl<'a> Ranking<'a> {
    fn new(cleaner: &'a Cleaner) -> Self {
        let members = match mutant::is(Mutant::CleanForWorkingDisks) {
            true => cleaner.env.live(Tier::Capacity),
            false => cleaner.space.members_for_writing(),
        };
        let output = cleaner.env.array.data_blocks(members) * 95 / 100;
        Self { cleaner, members, output, durable: cleaner.log.durable(), now: cleaner.env.runtime.now() }
    }

    /// The cost of cleaning a segment, the lower the better; `None` if it has nothing to clean.
    ///
    /// It goes by the space of the live blocks, not by utilization: every victim frees one segment, and its live blocks
    /// take the same space whatever its width. If cleaning gains more than half a segment, age counts too
    /// (cost-benefit): old blocks tend to stay live, whereas new ones may soon die. This also applies while writes wait:
    /// under a skewed workload, choosing the emptiest segments would make twice as many wait.
    fn cost(&self, segments: &SegmentTable, index: SegmentIndex) -> Option<(bool, u64)> {
        let segment = segments.get(index);
        let is_settled = segment.state == SegmentState::Sealed && segment.last_batch <= self.durable;
        (is_settled && !segment.is_empty() && !segment.is_unknown).then(|| {
            let live = u64::from(segments.live_space(index));
            let (gain, age) = (self.output.saturating_sub(live), self.durable - segment.last_batch + 1);
            if gain > self.output / 2 { (false, (live << 36) / (gain * age)) } else { (true, live) }
        })
    }

    fn is_available(&self, index: SegmentIndex) -> bool {
        self.cleaner.segments.may_clean(index, self.now)
    }
}

impl Cleaner {
    /// Whether a segment has live blocks, and nothing keeps them from being moved now.
    pub(crate) fn may_clean(&self, index: SegmentIndex) -> bool {
        let ranking = Ranking::new(self);
        ranking.cost(&self.segments.table(), index).is_some() && ranking.is_available(index)
    }

    /// Finds a segment that an earlier release wrote to the one surviving disk of a two-disk pool. Moving its blocks puts
    /// them on both disks again. `is_none` is set once no such segment is left.
    pub(super) fn on_one_disk(&self, is_none: &mut bool) -> Option<SegmentIndex> {
        if *is_none
            || self.space.members_for_writing().width() < 2
            || self.env.live(Tier::Capacity).width() < 2
        {
            return None;
        }
        let is_on_one = |(_, segment): &(SegmentIndex, &Segment)| {
            matches!(segment.state, SegmentState::Open | SegmentState::Sealed)
                && segment.members.width() == 1
                && !segment.is_empty()
        };
        let (ranking, segments) = (Ranking::new(self), self.segments.table());
        let mut found = segments.iter().filter(is_on_one).peekable();
        *is_none = found.peek().is_none(); // there will be no new ones
        let found = found
            .find(|(index, _)| ranking.cost(&segments, *index).is_some() && ranking.is_available(*index));
        found.map(|(index, _)| index)
    }
}

/// The maximum number of rows that moving `blocks` blocks takes while hosts are idle: the batches, one extra header at
/// the end of a segment, and a seal.
fn rows_to_move(blocks: usize, columns: usize) -> usize {
    let rows = |blocks| height(MAC_ENTRIES + blocks, blocks, columns);
    blocks / MAX_BATCH_BLOCKS * rows(MAX_BATCH_BLOCKS) + rows(blocks % MAX_BATCH_BLOCKS) + 2
}

/// Maximum number of segments cleaned together.
const VICTIM_SEGMENTS: usize = 6;
/// The shortlist has one in this many segments. It is ranked again when a quarter of it has been cleaned.
const SHORTLIST_DIVISOR: usize = 256;
/// Segments ranked before yielding to other tasks.
const SEGMENTS_PER_SLICE: usize = 4096;
