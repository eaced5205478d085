//! The second accident: whatever else may happen while a disk is replaced or rebuilt, or the pool grows or shrinks.
//!
//! The disks together always keep all data, so hosts must still see no error.

use std::rc::Rc;

use super::healing::EIO;
use super::{PoolUnderTest, SEGMENT_BYTES, Theme, trace};
use gemel_array::{Slot, Tier};
use gemel_disk::Operation;
use gemel_store::Store;
use gemel_store::segments::SegmentState;
use gemel_store_api::BlockStore;
use gemel_testkit::executor::World;
use gemel_testkit::fault::Fault;
use gemel_testkit::random::Random;

/// The work during which a run has had a second accident.
pub const ACCIDENTS: [&str; 4] = [REPLACEMENT, REBUILD, EXPANSION, SHRINK];
const REPLACEMENT: &str = "second accidents in a replacement";
const REBUILD: &str = "second accidents in a rebuild";
pub(super) const EXPANSION: &str = "second accidents in an expansion";
pub(super) const SHRINK: &str = "second accidents in a shrink";

impl PoolUnderTest {
    /// Begins to replace a working disk, and draws an accident.
    pub(super) async fn replace_working_disk(
        &self,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        slot: Slot,
    ) -> Result<(), String> {
        let (array, redundancy) = (store.array(), store.array().redundancy());
        let (was_sound, media) = (self.is_sound(store), self.media());
        let begun = match array.has_spare_for(slot) && array.tier_of_slot(slot) == Tier::Capacity {
            true => array.replace_with_spare(slot, None).await.map(drop),
            false => {
                let disk = self.open_on(&self.new_medium(slot, random), world).await;
                array.begin_replacement(slot, disk, self.spare_disks.identity(), false).await
            }
        };
        if begun.is_err() {
            return Ok(());
        }
        self.note(|report| report.retirements += 1);
        if was_sound
            && array.live() == array.all_slots()
            && media.len() == self.media().len()
            && array.redundancy() < redundancy
            && !store.is_offline()
        {
            return Err(format!("a replacement has lowered the redundancy: {:?}", array.status()));
        }
        self.second_accident(random, world, store, REPLACEMENT).await
    }

    /// Draws an accident for `work` that has just begun, unless the pool has a fault already.
    pub(super) async fn second_accident(
        &self,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        work: &'static str,
    ) -> Result<(), String> {
        if self.plan.theme != Theme::Healing {
            return Ok(());
        }
        self.find_slots(store)?;
        if !self.is_sound(store) {
            return Ok(());
        }
        let (array, victim) = (store.array(), super::healing::any_slot(store, random));
        let successor = array.successor_status().filter(|_| array.is_replacing());
        let new = self.connected().into_iter().find(|medium| {
            successor.as_ref().is_some_and(|disk| disk.path.as_deref() == Some(medium.name()))
        });
        let medium =
            new.filter(|_| random.below(3) == 0).unwrap_or_else(|| self.media()[victim.index()].clone());
        trace(|| format!("one of the {work} hits {}", medium.name()));
        self.accidents.borrow_mut().insert(work);
        match (random.below(6), successor) {
            (0, Some(successor)) => drop(array.cancel_replacement(successor.uuid).await),
            (0 | 1, _) => medium.inject(Fault::always(Operation::Write, EIO)),
            (2, _) => self.pull(&medium, random),
            (3, _) => return self.fail_by_mistake(random, world, store, victim).await,
            // Only the power failure that ends the incarnation.
            (4, _) => {}
            _ => {
                self.spare_disks.is_corrupt.set(true);
                self.rot(&self.media()[victim.index()], random);
            }
        }
        Ok(())
    }

    /// One disk gets bad blocks, and the administrator fails and replaces another. Only that one still has their rows' data.
    pub(super) async fn fail_by_mistake(
        &self,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        victim: Slot,
    ) -> Result<(), String> {
        // The damage must not hit segments that change after the disk has left.
        let mut older = store.segments();
        older
            .retain(|(_, segment)| segment.state == SegmentState::Sealed && segment.members.contains(victim));
        let is_renewed = store.flush().await.is_ok() && store.renew_checkpoint().await.is_ok();
        self.find_slots(store)?;
        let array = store.array();
        if !is_renewed || !self.is_sound(store) || !array.live().contains(victim) || older.is_empty() {
            return Ok(());
        }
        let neighbours = Vec::from_iter(array.slots(array.tier_of_slot(victim)).without(victim).iter());
        let Some(bad) = neighbours.get(random.index(neighbours.len().max(1))) else { return Ok(()) };
        let (now, medium) = (store.segments(), self.media()[bad.index()].clone());
        older.retain(|(index, then)| {
            now.iter().any(|(now_index, now)| {
                now_index == index && (now.generation, now.state) == (then.generation, then.state)
            })
        });
        for (index, _) in older.iter().filter(|_| random.below(3) == 0) {
            let at = self.first_byte() + array.offset(*index, 0) + random.below(SEGMENT_BYTES / 512) * 512;
            if random.coin() { medium.rot(at..at + 512) } else { medium.make_unreadable(at..at + 512) }
        }
        trace(|| format!("{} has bad blocks, and {victim:?} is failed", medium.name()));
        self.spare_disks.is_corrupt.set(true);
        self.accidents.borrow_mut().insert(REBUILD);
        match array.fail(victim, "failed by mistake").await {
            Ok(()) if random.below(4) > 0 => self.replace(random, world, store, victim).await,
            _ => Ok(()),
        }
    }

    /// Whether the pool is redundant, and no disk has a fault that it has yet to notice.
    pub(super) fn is_sound(&self, store: &Store) -> bool {
        store.array().is_redundant()
            && !store.is_offline()
            && !self.spare_disks.is_corrupt.get()
            && !self.has_hidden_fault()
    }

    pub(super) fn has_hidden_fault(&self) -> bool {
        let pulled = self.spare_disks.pulled.borrow();
        self.media().iter().any(|medium| medium.has_faults() || pulled.contains(medium.name()))
    }
}
