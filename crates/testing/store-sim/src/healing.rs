//! Disk failures, replacements, rebuilds, spares and scrubs, with power cuts at any point.
//!
//! Apart from those in `accidents`, faults stay within the guarantee: a second disk fails while one is missing or rebuilding only with double parity. The exception is a
//! disk that disappears temporarily; the pool then goes offline and resumes when all disks are back. Hosts must see no
//! other error, and at the end every row must have correct parity on all disks, including new ones (`scrub`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::faults::is_all_double;
use super::{PoolUnderTest, RemoveDisk, Theme, executor_sleep, trace};
use gemel_array::superblock::Uuid;
use gemel_array::{DiskState, Geometry, SegmentIndex, Slot, Tier};
use gemel_disk::{DiskErrorKind, Operation};
use gemel_store::{ScrubReport, Store};
use gemel_store_api::BlockStore;
use gemel_store_api::pool::RebuildPriority;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

/// The disks outside the pool's slots, and bookkeeping for all disks.
#[derive(Default)]
pub(super) struct SpareDisks {
    /// Connected disks without a slot: spares and replaced disks.
    unassigned: RefCell<Vec<Rc<SimulatedMedium>>>,
    /// The names of stale disks, which must never be used as if they were current.
    stale: RefCell<BTreeSet<String>>,
    /// One disk has corrupt blocks that no scrub has repaired yet, so no disk may be removed.
    pub(super) is_corrupt: Cell<bool>,
    /// The names of the disks that were pulled in this incarnation. The pool may not have noticed yet.
    pub(super) pulled: RefCell<BTreeSet<String>>,
    made: Cell<u64>,
    identities: Cell<u128>,
}

impl SpareDisks {
    /// A new, unique disk UUID.
    pub(super) fn identity(&self) -> Uuid {
        self.identities.set(self.identities.get() + 1);
        Uuid((self.identities.get() | 1 << 127).to_be_bytes())
    }
}

impl PoolUnderTest {
    /// All connected disks, in no particular order.
    pub(super) fn connected(&self) -> Vec<Rc<SimulatedMedium>> {
        let mut all = self.media();
        all.extend(self.spare_disks.unassigned.borrow().iter().cloned());
        all.extend(self.being_added.borrow().iter().cloned());
        all
    }

    /// Finds the disk in each slot, and checks that no disk is in two slots or in a slot that it must not have.
    pub(super) fn find_slots(&self, store: &Store) -> Result<(), String> {
        self.find_added_slots(store)?;
        let status = store.array().status();
        let mut seen = BTreeSet::new();
        for (place, status) in status.iter().map(|status| (status.slot.index(), status)) {
            let Some(path) = &status.path else { continue };
            if !seen.insert(path.clone()) {
                return Err(format!("{path} is in two slots: {status:?}"));
            }
            let is_used = matches!(status.state, DiskState::Ok | DiskState::Rebuilding);
            if is_used && self.spare_disks.stale.borrow().contains(path) {
                return Err(format!("{path} is in use although it is stale"));
            }
            let before = self.media()[place].clone();
            if before.name() != path {
                let mut unassigned = self.spare_disks.unassigned.borrow_mut();
                let Some(at) = unassigned.iter().position(|medium| medium.name() == path) else {
                    return Err(format!("{path} appeared in slot {place}, which held {}", before.name()));
                };
                let found = unassigned.remove(at);
                unassigned.push(before.clone());
                self.media.borrow_mut()[place] = found;
                self.spare_disks.stale.borrow_mut().insert(before.name().to_owned());
            }
        }
        Ok(())
    }

    /// Injects this incarnation's disk faults and performs the administrator's repairs.
    pub(super) async fn heal(
        &self,
        executor: &Executor,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        lifetime: Duration,
    ) -> Result<(), String> {
        if self.plan.theme != Theme::Healing {
            return Ok(());
        }
        self.spare_disks.pulled.take();
        let priorities = [RebuildPriority::Low, RebuildPriority::Normal, RebuildPriority::High];
        store.set_rebuild_priority(priorities[random.index(3)]);
        if random.below(4) == 0 {
            let spare = self.open_on(&self.new_medium(Slot(0), random), world).await;
            // This may fail: the disk's name may be that of a member, or the pool may go offline.
            let _ = store
                .array()
                .add_spare_for(gemel_array::Tier::Capacity, spare, self.spare_disks.identity())
                .await;
        }
        for _ in 0..random.below(5) {
            let delay = Duration::from_micros(random.below(lifetime.as_micros() as u64 / 3 + 1));
            executor_sleep(executor, delay).await;
            if store.is_offline() {
                return Ok(());
            }
            self.find_slots(store)?;
            self.random_operation(random, world, store).await?;
        }
        Ok(())
    }

    async fn random_operation(
        &self,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
    ) -> Result<(), String> {
        let array = store.array();
        let lost = array.all_slots().difference(array.live());
        if self.spare_disks.is_corrupt.get() {
            return self.scrub_all(store).await;
        }
        if self.has_spare_parity(store) && random.coin() {
            return self.second_fault(random, store).await;
        }
        if let Some(place) = lost.iter().next() {
            if array.tier_of_slot(place) == Tier::Fast && random.coin() {
                self.lose_fast_tier(world, store).await;
                return Ok(());
            }
            return self.replace(random, world, store, place).await;
        }
        let victim = any_slot(store, random);
        let medium = self.media()[victim.index()].clone();
        // A faulty disk counts as the one allowed fault, even if no operation has hit it yet.
        let is_broken = self.has_hidden_fault();
        match array.rebuild().filter(|rebuild| array.rebuilding().contains(rebuild.slot)) {
            None if random.below(3) == 0 => {
                if is_broken {
                    return Ok(());
                }
                self.spare_disks.is_corrupt.set(true);
                self.rot(&medium, random);
                self.scrub_all(store).await
            }
            None if self.plan.retires && !array.is_replacing() && random.below(3) > 0 => {
                self.replace_working_disk(random, world, store, victim).await
            }
            None if random.below(4) == 0 => self.fail_by_mistake(random, world, store, victim).await,
            None if random.coin() => {
                let _ = array.remove_disk(victim, "failed by the test").await;
                Ok(())
            }
            None if random.coin() => {
                // A cable is pulled. The flush makes the pool notice.
                self.pull(&medium, random);
                let _ = array.flush().await;
                Ok(())
            }
            None => {
                medium.inject(Fault::always(Operation::Write, EIO));
                Ok(())
            }
            // The new disk fails too, which leaves the pool no worse off.
            Some(rebuild) if random.below(3) == 0 => {
                self.note(|report| report.new_disks_lost += 1);
                let new = self.media()[rebuild.slot.index()].clone();
                new.inject(Fault::always(Operation::Write, EIO));
                Ok(())
            }
            Some(rebuild) if victim != rebuild.slot && random.below(3) == 0 => {
                self.note(|report| report.losses_while_rebuilding += 1);
                self.pull(&medium, random);
                Ok(())
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether the pool has double parity, and exactly one disk is missing, rebuilding or faulty.
    fn has_spare_parity(&self, store: &Store) -> bool {
        let (array, media) = (store.array(), self.media());
        let whole = array.live().difference(array.rebuilding());
        let is_sound = |medium: &SimulatedMedium| {
            !medium.has_faults() && !self.spare_disks.pulled.borrow().contains(medium.name())
        };
        is_all_double(array)
            && whole.iter().filter(|slot| is_sound(&media[slot.index()])).count() + 1
                == array.all_slots().width()
    }

    async fn second_fault(&self, random: &Random, store: &Store) -> Result<(), String> {
        let victim = any_slot(store, random);
        let medium = self.media()[victim.index()].clone();
        trace(|| format!("{} has the second fault", medium.name()));
        match random.below(4) {
            0 => drop(store.array().fail(victim, "failed by the test").await),
            1 => medium.inject(Fault::always(Operation::Write, EIO)),
            2 => self.pull(&medium, random),
            _ => {
                self.spare_disks.is_corrupt.set(true);
                self.rot(&medium, random);
            }
        }
        Ok(())
    }

    pub(super) fn pull(&self, medium: &SimulatedMedium, random: &Random) {
        self.spare_disks.pulled.borrow_mut().insert(medium.name().to_owned());
        medium.disappear(random.coin());
    }

    pub(super) fn rot(&self, medium: &SimulatedMedium, random: &Random) {
        for _ in 0..1 + random.below(40) {
            let first = self.first_byte() + Geometry::RESERVED_BYTES;
            let at = first + random.below((medium.size_bytes() - first) / 512) * 512;
            trace(|| format!("byte {at} of {} is corrupted", medium.name()));
            if random.coin() { medium.rot(at..at + 512) } else { medium.make_unreadable(at..at + 512) }
        }
    }

    /// A blank disk that fits `place`.
    pub(super) fn new_medium(&self, place: Slot, random: &Random) -> Rc<SimulatedMedium> {
        let number = self.spare_disks.made.get() + 1;
        self.spare_disks.made.set(number);
        let size = self.media()[place.index()].size_bytes() + random.below(2) * 8192;
        let medium = SimulatedMedium::new(&format!("new{number}"), size, random.next());
        self.spare_disks.unassigned.borrow_mut().push(medium.clone());
        medium
    }

    /// Puts a new disk, or the disk that left, into a slot.
    pub(super) async fn replace(
        &self,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        place: Slot,
    ) -> Result<(), String> {
        let old = self.media()[place.index()].clone();
        old.reappear();
        self.spare_disks.pulled.borrow_mut().remove(old.name());
        let may_return = !self.spare_disks.stale.borrow().contains(old.name()) && !old.has_faults();
        if may_return && !store.array().awaited_slots().is_empty() && random.below(4) > 0 {
            store.array().let_go_of(old.name());
            let disk = self.open_on(&old, world).await;
            if store.readmit_disk(disk.clone()).await.is_ok_and(|is_back| is_back) {
                self.note(|report| report.readmissions += 1);
                return self.find_slots(store);
            }
            store.array().keep_if_former(&disk).await;
        }
        let medium = if random.below(3) == 0 {
            old.clear_faults();
            self.spare_disks.stale.borrow_mut().remove(old.name());
            store.array().let_go_of(old.name());
            old.clone()
        } else {
            self.new_medium(place, random)
        };
        self.note(|report| report.replacements += 1);
        let uuid = self.spare_disks.identity();
        // This is refused if a spare took the slot first, and fails if the pool goes offline.
        let disk = self.open_on(&medium, world).await;
        store.array().keep_if_former(&disk).await;
        let _ = store.array().replace(place, disk, uuid, false).await;
        self.find_slots(store)
    }

    async fn scrub_all(&self, store: &Store) -> Result<(), String> {
        // Flush the writes that were in flight during the corruption, so that the scrub covers them.
        if store.flush().await.is_err() {
            return Ok(());
        }
        let Some(report) = scrub_store(store).await else { return Ok(()) };
        if !report.unrecoverable.is_empty() {
            return Err(format!(
                "scrub could not recover {:?}, although only one disk was corrupt",
                report.unrecoverable
            ));
        }
        trace(|| format!("scrubbed: {report:?}"));
        self.note(|totals| totals.scrub_repairs += report.repaired);
        self.spare_disks.is_corrupt.set(false);
        Ok(())
    }

    /// Beyond the promise: what a scrub says it has repaired is right ever after.
    pub(super) async fn scrub_until_clean(&self, store: &Store) -> Result<(), String> {
        if self.plan.theme != Theme::TwoFaults {
            return Ok(());
        }
        let Some(first) = scrub_store(store).await else { return Ok(()) };
        trace(|| format!("scrubbed: {first:?}"));
        // Hosts keep writing, so the faults damage blocks behind that scrub too. Only a scrub without faults is complete.
        self.media().iter().for_each(|medium| medium.clear_faults());
        if store.flush().await.is_err() || scrub_store(store).await.is_none() {
            return Ok(());
        }
        let Some(last) = scrub_store(store).await else { return Ok(()) };
        trace(|| format!("scrubbed again: {last:?}"));
        match last.repaired {
            0 => Ok(()),
            again => Err(format!("{again} blocks had to be repaired again, right after a scrub")),
        }
    }

    /// Completes all repairs, and checks that the pool is fully redundant.
    pub(super) async fn heal_completely(
        &self,
        executor: &Executor,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
    ) -> Result<(), String> {
        if self.plan.theme != Theme::Healing || self.plan.disks < 2 {
            return Ok(());
        }
        self.find_slots(store)?;
        if self.spare_disks.is_corrupt.get() {
            self.scrub_all(store).await?;
        }
        for _ in 0..20_000 {
            if store.array().is_whole() && !store.array().is_replacing() {
                self.find_slots(store)?;
                self.note(|report| report.rebuilt_segments += store.statistics().rebuilt_segments.get());
                return self.scrub_all(store).await;
            }
            let lost = store.array().all_slots().difference(store.array().live());
            if let Some(place) = lost.iter().next().filter(|place| may_rebuild(store, *place)) {
                self.replace(random, world, store, place).await?;
            }
            executor_sleep(executor, Duration::from_millis(5)).await;
        }
        let left: Vec<_> = (0..store.array().geometry().segment_count)
            .map(SegmentIndex)
            .filter(|segment| store.array().is_unproven(*segment))
            .collect();
        Err(format!("not rebuilt after a long time: {:?}, {left:?}", store.array().status()))
    }
}

fn may_rebuild(store: &Store, place: Slot) -> bool {
    let (array, tier) = (store.array(), store.array().tier_of_slot(place));
    let rebuilding = array.rebuilding();
    rebuilding.is_within(array.slots(tier))
        && rebuilding.width() <= usize::from(array.has_double_parity(tier))
}

async fn scrub_store(store: &Store) -> Option<ScrubReport> {
    let mut report = ScrubReport::default();
    for index in 0..store.array().geometry().segment_count {
        report.add(store.scrub_segment(SegmentIndex(index)).await.ok()?);
    }
    Some(report)
}

pub(super) const EIO: Effect = Effect::Fail(DiskErrorKind::Io(libc::EIO));

pub(super) fn any_slot(store: &Store, random: &Random) -> Slot {
    let slots = Vec::from_iter(store.array().all_slots().iter());
    slots[random.index(slots.len())]
}
