//! What the next disk failure would do. Each tier has its own parity, so that depends on the disk.

use gemel_message::{Message, message};

use super::disks::Array;
use super::geometry::{MemberSet, Slot};
use super::layout::Tier;
use super::membership::Membership;

impl Array {
    /// The disks whose failure would take the pool offline.
    pub fn needed_disks(&self) -> MemberSet {
        self.membership().needed()
    }

    /// How many more disks may fail, whichever they are.
    pub fn redundancy(&self) -> u32 {
        self.membership().redundancy()
    }

    /// The effect of the next disk failure, as a clause of a sentence.
    pub fn next_failure(&self) -> Message {
        self.membership().next_failure()
    }
}

impl Membership {
    fn needed(&self) -> MemberSet {
        let whole = self.fully_rebuilt();
        let is_needed =
            |slot: &Slot| self.with_record(|record| record.shortfall(whole.without(*slot)).is_some());
        whole.iter().filter(is_needed).fold(MemberSet::EMPTY, MemberSet::with)
    }

    fn redundancy(&self) -> u32 {
        let whole = self.fully_rebuilt();
        let mut pairs =
            whole.iter().flat_map(|one| whole.iter().map(move |other| whole.without(one).without(other)));
        match self.is_offline() || self.needed() != MemberSet::EMPTY {
            true => 0,
            false => {
                1 + u32::from(self.with_record(|record| pairs.all(|rest| record.shortfall(rest).is_none())))
            }
        }
    }

    pub(super) fn next_failure(&self) -> Message {
        let (needed, whole) = (self.needed(), self.fully_rebuilt());
        let of = |tier| whole.intersection(self.with_record(|record| record.slots(tier)));
        // A disk that is being rebuilt is never needed. Beside one that is out in the other tier, "another disk" would include it.
        let is_one_tier_short =
            Tier::ALL.into_iter().any(|tier| of(tier) == self.with_record(|record| record.slots(tier)));
        if self.is_offline() {
            message!("next-failure-offline")
        } else if self.redundancy() > 1 {
            message!("next-failure-two-survived")
        } else if needed == MemberSet::EMPTY {
            message!("next-failure-survived")
        } else if needed == whole && (whole == self.live() || is_one_tier_short) {
            message!("next-failure-any-disk")
        } else if needed == of(Tier::Capacity) && needed != whole {
            message!("next-failure-capacity-disk")
        } else if needed == of(Tier::Fast) {
            message!("next-failure-fast-disk")
        } else {
            let disks = Message::list(needed.iter().map(|slot| Message::plain(self.path(slot))));
            message!("next-failure-these-disks", disks)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::super::superblock::{LogKey, Uuid};
    use super::super::{FormatOptions, NewDisks};
    use super::*;
    use gemel_base::buffer::BufferPool;
    use gemel_base::event::discard;
    use gemel_disk::Disk;
    use gemel_testkit::disk::SimulatedDisk;
    use gemel_testkit::executor::Executor;
    use gemel_testkit::medium::SimulatedMedium;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Fail(u8),
        Replace(u8),
        EmptyFastTier,
        AddDisk,
    }
    use Step::{AddDisk, EmptyFastTier, Fail, Replace};

    #[test]
    fn the_forecast_is_what_a_failure_then_does() {
        let cases: [(usize, usize, &[Step], &str); 15] = [
            (3, 0, &[], "survived"),
            (3, 0, &[Fail(1)], "any-disk"),
            (2, 0, &[Fail(1)], "any-disk"),
            (3, 0, &[Fail(1), Replace(1)], "any-disk"),
            (3, 2, &[Fail(1)], "capacity-disk"),
            (3, 2, &[Fail(1), Replace(1)], "capacity-disk"),
            (3, 2, &[Fail(3)], "fast-disk"),
            (3, 3, &[Fail(3)], "fast-disk"),
            (3, 2, &[Fail(3), EmptyFastTier], "survived"),
            (3, 2, &[Fail(3), EmptyFastTier, Fail(4), Replace(3)], "survived"),
            (3, 2, &[Fail(3), EmptyFastTier, Fail(0)], "capacity-disk"),
            (3, 2, &[Fail(3), Fail(0)], "any-disk"),
            (3, 2, &[Fail(3), Fail(0), Replace(3)], "these-disks"),
            (1, 2, &[Fail(1), EmptyFastTier], "capacity-disk"),
            (1, 2, &[AddDisk, Fail(1)], "these-disks"),
        ];
        for (capacity, fast, steps, expected) in cases {
            let executor = Executor::new(1);
            let check = async {
                let array = after(&executor, capacity, fast, steps).await;
                assert_eq!(array.next_failure().id(), format!("next-failure-{expected}"), "{steps:?}");
                for slot in array.live().iter() {
                    let failing = after(&executor, capacity, fast, steps).await;
                    let _ = failing.fail_regardless(slot, "test").await;
                    assert_eq!(
                        failing.is_offline(),
                        array.needed_disks().contains(slot),
                        "{steps:?}, {slot:?}"
                    );
                    assert_eq!(failing.is_offline(), failing.next_failure().id() == "next-failure-offline");
                }
            };
            executor.block_on(check).unwrap();
        }
    }

    async fn after(executor: &Executor, capacity: usize, fast: usize, steps: &[Step]) -> Array {
        let world = executor.world("node");
        let disk = || -> Rc<dyn Disk> {
            SimulatedDisk::open(&SimulatedMedium::new("disk", 8 << 20, 1), world.clone())
        };
        let disks: Vec<_> = (0..capacity + fast).map(|_| disk()).collect();
        let options =
            FormatOptions { segment_bytes: Some(64 << 10), fast_disks: fast, ..FormatOptions::default() };
        Array::format(&disks, &options, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
        let (array, _) = Array::open(disks, world.clone(), BufferPool::new(0), discard()).await.unwrap();
        for step in steps {
            match *step {
                Fail(slot) => array.fail(Slot(slot), "test").await.unwrap(),
                Replace(slot) => array.replace(Slot(slot), disk(), Uuid([9; 16]), false).await.unwrap(),
                EmptyFastTier => array.set_fast_unused(true).await.unwrap(),
                AddDisk => {
                    let disks = vec![(disk(), Uuid([8; 16]))];
                    let new =
                        NewDisks { tier: Tier::Capacity, disks, overwrite_foreign: false, unused_bytes: 0 };
                    array.expand(new, false, || {}).await.unwrap();
                }
            }
        }
        array
    }
}
