//! Decides whether a batch is due, and builds it with the space that the pool has.

use gemel_array::Tier;
use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::Instant;
use gemel_format::new_stripe::NewStripe;
use gemel_space::{CLEANING, FOREGROUND};

use super::chain::{BatchResources, Built};
use super::{Log, PROMOTION};
use crate::base::options::Stripes;
use crate::base::statistics::add;

impl Log {
    /// Whether the next batch of `queue` should start.
    #[inline]
    pub(super) fn is_due(&self, queue: usize, now: Instant) -> bool {
        if !self.chain.borrow().has_queued() {
            return false;
        }
        // Host batches settle behind batches of moves, so those overlap only while hosts depend on the cleaner.
        let is_urgent = self.is_cleaning_urgent();
        // On hard disks, fewer batches are taller.
        let limit = if self.env.options.has_hard_disks && !self.tiers.is_on() { 2 } else { usize::MAX };
        let max_in_flight =
            if queue == FOREGROUND || is_urgent { self.env.options.max_in_flight.min(limit) } else { 1 };
        if !self.chain.borrow().should_start(queue, max_in_flight) {
            return false;
        }
        if queue == FOREGROUND && self.contents.borrow().is_map_behind() {
            self.env.progress.notify(); // compaction has to catch up
            return false;
        }
        queue != FOREGROUND || self.pacing.hold(now).is_none()
    }

    /// Builds that batch, if there is space for it.
    pub(super) fn build_due(&self, queue: usize, stripe: &mut NewStripe, now: Instant) -> Option<Built> {
        let built = self.build(queue, stripe, now);
        if queue == PROMOTION {
            return built;
        }
        self.stalled[queue].set(built.is_none());
        if built.is_none() {
            add(&self.env.statistics.stalls, u64::from(queue == FOREGROUND));
            self.env.progress.notify(); // the cleaner has to free space
        }
        if queue == FOREGROUND {
            self.env
                .slices
                .note_batch(self.chain.borrow().has_lone_writes() && self.may_background_yield(), now);
        }
        built
    }

    /// Whether background work may be slowed down for lone writes.
    fn may_background_yield(&self) -> bool {
        !self.is_cleaning_urgent()
            && (!self.env.budget.has_fixed_turn() || mutant::is(Mutant::FixedShareYields))
    }

    /// Builds a seal if it is still needed; the batch is empty if nothing is queued. While writes wait for the cleaner, the
    /// cleaner's head has space for it.
    pub(super) fn build_seal(&self, stripe: &mut NewStripe, now: Instant) -> Option<Built> {
        if !self.chain.borrow().needs_seal() || mutant::is(Mutant::SealOmitted) {
            return None;
        }
        // Throttled host writes must not bypass the throttle in this batch.
        let heads =
            if self.pacing.hold(now).is_some() { [CLEANING, FOREGROUND] } else { [FOREGROUND, CLEANING] };
        let mut heads =
            heads.into_iter().filter(|head| *head == FOREGROUND || !mutant::is(Mutant::SealNeedsRoom));
        heads.find_map(|head| self.build(head, stripe, now))
    }

    fn build(&self, queue: usize, stripe: &mut NewStripe, now: Instant) -> Option<Built> {
        if self.env.array.is_offline() {
            return None;
        }
        let members = self.space.members_for_writing();
        let may_allocate =
            |head| self.space.head_reserves().may_allocate(head, self.segments.table().free_count());
        let fast = self.tiers.state();
        let may_bypass = fast.is_writable && may_allocate(FOREGROUND);
        let is_left = |head, segment, members| {
            // A disk that has joined lacks the segment's contents.
            self.env.array.is_unproven(segment)
                || self.tiers.is_outgrown(members)
                || self.segments.table().has_unconverted(&self.segments.get(segment))
                || (head == FOREGROUND && fast.is_misplaced(self.env.array.tier_of(segment)))
        };
        let may_slow_down = queue == CLEANING && self.may_background_yield();
        let has_short_moves = may_slow_down
            && self
                .segments
                .victims()
                .iter()
                .any(|victim| self.segments.is_mostly_live(&self.env.array, *victim));
        let mut by_tier = [members; 2];
        by_tier[Tier::Fast as usize] = self.tiers.members();
        let resources = BatchResources {
            segments: &self.segments,
            rows: self.env.array.geometry().rows,
            members: by_tier,
            parity: self.env.array.parity(),
            live: self.env.array.live(),
            may_allocate: &may_allocate,
            now,
            is_left: &is_left,
            is_fast_writable: fast.is_writable,
            has_fast_room: fast.has_room,
            bypasses: &|volume| may_bypass && self.tiers.is_kept_off(volume),
            has_hard_disks: self.env.options.has_hard_disks,
            stripes: self.env.options.stripes,
            has_short_moves,
        };
        // On hard disks, going back to write the header would take as long as writing the payload.
        let may_stage =
            resources.stripes == Stripes::Shared && !resources.has_hard_disks && !self.tiers.is_on();
        if queue == CLEANING && may_stage && self.chain.borrow().should_stage() {
            return self.chain.borrow_mut().stage(&resources, may_slow_down, stripe);
        }
        let built = self.chain.borrow_mut().build(queue, &resources, stripe)?;
        if queue == FOREGROUND {
            self.pacing.spend(built.blocks, now);
        }
        Some(built)
    }
}
