//! Expansions, removals of disks and tier moves while hosts write, with power cuts and disk faults at any point.
//!
//! The usual oracles apply throughout. In addition, an expansion that has returned is never undone and never reduces the
//! capacity, the pool claims no redundancy that it lacks, and restriping comes to an end.

use std::rc::Rc;
use std::time::Duration;

use super::{PoolUnderTest, SEGMENT_BYTES, VOLUMES, accidents, executor_sleep, trace};
use gemel_array::MemberSet;
use gemel_array::{ExpandError, NewDisks, Parity, Tier};
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_store::Store;
use gemel_store::segments::{Segment, SegmentState};
use gemel_store_api::pool::TierPolicy;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

impl PoolUnderTest {
    /// Expands the pool and changes tier policies, a few times in an incarnation.
    pub(super) async fn grow(
        &self,
        executor: &Executor,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        lifetime: Duration,
    ) -> Result<(), String> {
        if self.first_capacity_bytes.get() == 0 {
            self.first_capacity_bytes.set(store.usage().capacity_bytes);
        }
        for _ in 0..if self.plan.grows { 3 } else { 0 } {
            let policy = [TierPolicy::Auto, TierPolicy::Fast, TierPolicy::Capacity][random.index(3)];
            store.set_tier_policy(VolumeId(random.below(VOLUMES) as u32), policy);
            executor_sleep(executor, lifetime.mul_f64(random.below(50) as f64 / 100.0)).await;
            if store.array().leaving() != MemberSet::EMPTY && random.coin() {
                cancel_shrink(store).await?;
            } else if random.below(3) == 0 {
                self.expand(random, world, store).await?;
            } else if self.plan.shrinks && random.coin() {
                self.shrink(random, world, store).await?;
            }
            check_removed(store)?;
        }
        Ok(())
    }

    async fn expand(&self, random: &Random, world: &Rc<World>, store: &Store) -> Result<(), String> {
        self.find_added_slots(store)?;
        let (array, tier) = (store.array(), Tier::ALL[random.index(2)]);
        let mut new = NewDisks { tier, disks: Vec::new(), overwrite_foreign: false, unused_bytes: 0 };
        let outages = self.outages();
        let mut adds_parity = false;
        let member = array.slots(tier).iter().next().map(|slot| self.media()[slot.index()].size_bytes());
        if random.below(3) == 0
            || array.slots(tier).width()
                >= MAX_WIDTH + usize::from(self.plan.converts && tier == Tier::Capacity) * 5
        {
            let bytes = SEGMENT_BYTES * if random.below(4) == 0 { 70 } else { 1 + random.below(8) };
            let may_grow = self.media()[0].size_bytes() < MAX_DISK_BYTES;
            self.connected().iter().filter(|_| may_grow).for_each(|medium| medium.grow(bytes));
        } else {
            let width = array.slots(tier).width();
            // A fast tier that was removed has left its size.
            let former_bytes = array.needed_bytes(tier) + self.first_byte();
            adds_parity = self.plan.converts && random.below(4) > 0;
            let is_double = adds_parity || (width == 0 && array.has_double_parity(Tier::Capacity));
            let min_width = if is_double { Parity::min_disks(tier) } else { 2 };
            for _ in 0..random.index(2) + min_width.saturating_sub(width).max(1) {
                let name = format!("added{}", self.connected().len());
                let medium = SimulatedMedium::new(
                    &name,
                    member.unwrap_or(self.plan.fast_bytes(random).max(former_bytes)),
                    random.next(),
                );
                self.being_added.borrow_mut().push(medium.clone());
                new.disks.push((self.open_on(&medium, world).await, self.spare_disks.identity()));
            }
        }
        let before = store.usage().capacity_bytes;
        trace(|| format!("{:>9} expanding {tier:?} by {} disks", world.now().0 / 1000, new.disks.len()));
        self.note(|report| report.interrupted_expansions += 1);
        let expanded = store.expand(new, adds_parity).await;
        self.note(|report| report.interrupted_expansions -= 1);
        self.find_added_slots(store)?;
        match expanded {
            Ok(()) => {}
            Err(ExpandError::Degraded | ExpandError::TooManyRanges | ExpandError::NothingToAdd { .. }) => {
                return Ok(());
            }
            Err(ExpandError::Interrupted) if store.is_offline() => return Ok(()),
            Err(ExpandError::Disk(_)) if self.outages() > outages => return Ok(()),
            Err(error) => return Err(format!("expansion: {error}")),
        }
        self.reached.set(Some(array.geometry()));
        self.note(|report| report.expansions += 1);
        match store.usage().capacity_bytes {
            after if after < before => {
                Err(format!("an expansion reduced the capacity from {before} to {after}"))
            }
            _ => {
                check_redundancy(store)?;
                // Only a pool that has grown has disks to spare, and few are without a fault or have space later.
                let is_healing = self.plan.theme == super::Theme::Healing;
                if self.plan.shrinks && (is_healing && random.coin() || self.plan.overfills) {
                    return self.shrink(random, world, store).await;
                }
                self.second_accident(random, world, store, accidents::EXPANSION).await
            }
        }
    }

    /// How often all disks have disappeared, those being added included.
    fn outages(&self) -> u64 {
        let mut count = 0;
        self.note(|report| count = report.all_disks_gone);
        count
    }

    async fn shrink(&self, random: &Random, world: &Rc<World>, store: &Store) -> Result<(), String> {
        let array = store.array();
        let capacity = array.slots(Tier::Capacity).iter().filter(|_| random.below(4) == 0);
        let slots = capacity.fold(
            if random.below(3) == 0 { array.slots(Tier::Fast) } else { MemberSet::EMPTY },
            MemberSet::with,
        );
        // The hosts expect the space that the pool was planned with.
        let is_enough = store.plan_shrink(slots).is_ok_and(|bytes| bytes >= self.first_capacity_bytes.get());
        if slots != MemberSet::EMPTY && is_enough {
            let begun = store.shrink(slots).await;
            trace(|| format!("shrinking by {slots:?}: {begun:?}"));
            self.note(|report| report.shrinks += u64::from(begun.is_ok()));
            if begun.is_ok() {
                self.second_accident(random, world, store, accidents::SHRINK).await?;
                if random.coin() {
                    store.set_restripe_pace(random.below(3) == 0, random.below(2) << 22);
                    world.sleep(Duration::from_micros(1 << (8 + random.below(10)))).await;
                    store.set_restripe_pace(false, 0);
                    return cancel_shrink(store).await;
                }
            }
        }
        Ok(())
    }

    /// Whether `medium` was offered to the pool and has no slot.
    pub(super) fn is_being_added(&self, medium: &Rc<SimulatedMedium>) -> bool {
        self.being_added.borrow().iter().any(|added| Rc::ptr_eq(added, medium))
    }

    /// Finds the disks of the slots that an expansion has added.
    pub(super) fn find_added_slots(&self, store: &Store) -> Result<(), String> {
        let (geometry, known) = (store.array().geometry(), self.media().len());
        let reached = self.reached.get().unwrap_or(geometry);
        if geometry.disk_count < reached.disk_count.max(known)
            || geometry.segment_count < reached.segment_count
        {
            return Err(format!(
                "an expansion was undone: {geometry:?} after {reached:?} with {known} disks"
            ));
        }
        for status in store.array().status().into_iter().filter(|status| status.slot.index() >= known) {
            let mut added = self.being_added.borrow_mut();
            let found = added.iter().position(|medium| status.path.as_deref() == Some(medium.name()));
            let found = found.ok_or_else(|| format!("an added disk is not in use: {status:?}"))?;
            self.media.borrow_mut().push(added.remove(found));
        }
        Ok(())
    }

    /// Waits a while for a degraded fast tier to be emptied, and then fails its other disks.
    pub(super) async fn lose_fast_tier(&self, world: &Rc<World>, store: &Store) {
        let array = store.array();
        for _ in 0..200 {
            if array.is_fast_unused() {
                for slot in array.live().intersection(array.slots(Tier::Fast)).iter() {
                    let failed = array.fail(slot, "failed by the test").await;
                    self.note(|report| report.lost_fast_tiers += u64::from(failed.is_ok()));
                }
                return;
            }
            world.sleep(Duration::from_millis(2)).await;
        }
    }

    /// Waits until all data is striped across all disks.
    pub(super) async fn finish_restriping(&self, executor: &Executor, store: &Store) -> Result<(), String> {
        self.phase.set("restriping");
        check_redundancy(store)?;
        // With two faults, segments may stay unreadable.
        if self.plan.theme == super::Theme::TwoFaults {
            return Ok(());
        }
        while store.restripe_progress().is_some() && store.array().is_whole() {
            executor_sleep(executor, Duration::from_millis(20)).await;
        }
        if store.array().is_whole() && store.array().parity().is_converting(store.array().all_slots()) {
            return Err("restriping has ended before the conversion to double parity".to_owned());
        }
        check_redundancy(store)?;
        check_removed(store)?;
        if store.array().is_whole() && store.array().leaving() != MemberSet::EMPTY {
            return Err("restriping has ended before the disks were removed".to_owned());
        }
        let Some(former) = store.array().widths(Tier::Capacity).nth(1).filter(|_| store.array().is_whole())
        else {
            return Ok(());
        };
        let mut segments =
            store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Sealed);
        match segments
            .find(|(_, segment)| !segment.is_empty() && segment.live_blocks > 0 && segment.members == former)
        {
            // Segments that were written while the newest disk was missing are as narrow.
            Some(left) if !self.plan.loses_disks() => Err(format!("restriping left {left:?}")),
            _ if !store.array().is_redundant() => Err("a restriped pool has no redundancy".to_owned()),
            _ => Ok(()),
        }
    }
}

/// Either all leaving disks stay, or the call is refused because all have been removed.
async fn cancel_shrink(store: &Store) -> Result<(), String> {
    let (array, leaving) = (store.array(), store.array().leaving());
    let cancelled = store.cancel_shrink().await;
    trace(|| format!("cancelling the shrink by {leaving:?}: {cancelled:?}"));
    let kept = leaving.intersection(array.all_slots());
    let expected = if cancelled.is_ok() { leaving } else { MemberSet::EMPTY };
    match (kept, array.leaving()) == (expected, MemberSet::EMPTY) || store.is_offline() {
        true => Ok(()),
        false => Err(format!("cancelling a shrink by {leaving:?} has kept {kept:?}: {cancelled:?}")),
    }
}

fn check_removed(store: &Store) -> Result<(), String> {
    let has_contents = |segment: &Segment| {
        segment.state != SegmentState::Free && (segment.state != SegmentState::Open || segment.last_batch > 0)
    };
    match store
        .segments()
        .into_iter()
        .find(|(_, segment)| has_contents(segment) && !segment.members.is_within(store.array().all_slots()))
    {
        Some(left) => Err(format!("{left:?} lies on a disk that was removed")),
        None => Ok(()),
    }
}

/// Checks that a pool which claims to survive the loss of any disk has no data on one disk alone, and none with single
/// parity if it claims to survive two.
fn check_redundancy(store: &Store) -> Result<(), String> {
    let is_single = |(_, segment): &(_, Segment)| {
        let has_contents = segment.state != SegmentState::Free
            && (segment.state != SegmentState::Open || segment.last_batch > 0);
        has_contents && !segment.is_empty() && !store.array().parity().is_double(segment.members)
    };
    if let Some(single) =
        store.segments().into_iter().find(is_single).filter(|_| store.array().redundancy() > 1)
    {
        return Err(format!("the pool claims double parity, but has {single:?}"));
    }
    let mut segments = store.segments().into_iter();
    match segments.find(|(_, segment)| segment.live_blocks > 0 && segment.members.width() == 1) {
        Some(alone) if store.array().is_redundant() => {
            Err(format!("the pool claims redundancy, but has {alone:?}"))
        }
        _ => Ok(()),
    }
}

/// A tier with this many disks gets no more.
const MAX_WIDTH: usize = 7;
const MAX_DISK_BYTES: u64 = 12 << 20;
