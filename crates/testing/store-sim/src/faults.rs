//! Chooses the faults of an incarnation, and checks that the pool reacts to them.

use std::time::Duration;

use super::{PoolUnderTest, Theme, executor_sleep, plan, trace};
use gemel_array::{Array, MemberSet, Tier};
use gemel_store::Store;
use gemel_testkit::executor::Executor;
use gemel_testkit::medium::MediumCopy;
use gemel_testkit::random::Random;

impl PoolUnderTest {
    /// Sometimes copies the faulty disk between two incarnations, and restores that copy before a later one.
    pub(super) fn copy_or_restore_disk(&self, older: &mut Option<MediumCopy>) {
        let may_be = self.plan.theme == Theme::OneFault && self.plan.disks > 1;
        let Some(victim) = self.plan.victims.first().filter(|_| may_be && self.endings.below(4) == 0) else {
            return;
        };
        let medium = &self.media()[*victim];
        match older.take() {
            None => *older = Some(medium.copy()),
            Some(copy) => {
                trace(|| format!("{} is replaced by an older copy", medium.name()));
                medium.put_back(&copy);
                self.note(|report| report.older_copies += 1);
            }
        }
    }

    /// The disks that get faults now.
    pub(super) fn victims(&self) -> Vec<usize> {
        self.plan
            .victims
            .iter()
            .copied()
            .chain(self.plan.extra_victim.filter(|_| self.is_double.get()))
            .collect()
    }

    /// Sometimes leaves faulty disks out when the pool is opened. They are in ascending order.
    pub(super) fn choose_withheld(&self, random: &Random) -> Vec<usize> {
        let (mut victims, expelled) = (self.victims(), self.site.expelled.get());
        // Half of the disks may be used alone only if they are known to be the newer ones.
        let may_miss = self.plan.disks - self.plan.fast_disks > 2 * victims.len()
            || victims.iter().any(|victim| expelled.contains(plan::slot(*victim)));
        victims.retain(|_| self.plan.theme == Theme::OneFault && may_miss && random.below(8) == 0);
        self.note(|report| report.disks_withheld += victims.len() as u64);
        victims.sort_unstable();
        victims
    }

    /// Checks that a disk is taken out of use at its first failed write or flush.
    pub(super) async fn check_failures(
        &self,
        executor: &Executor,
        store: &Store,
        before: &[u64],
    ) -> Result<(), String> {
        if !self.plan.theme.has_faults() {
            return Ok(());
        }
        let now = self.write_and_flush_errors();
        executor_sleep(executor, Duration::from_millis(1)).await;
        for disk in (0..self.plan.disks).filter(|disk| now[*disk] > before[*disk]) {
            if store.array().live().contains(plan::slot(disk)) && !store.is_offline() {
                return Err(format!("disk {disk} failed a write or a flush and is still in use"));
            }
        }
        Ok(())
    }

    /// A full file system is not a fault of the disk.
    pub(super) fn write_and_flush_errors(&self) -> Vec<u64> {
        let counters = self.media().into_iter().map(|medium| medium.counters());
        counters
            .map(|counters| counters.write_errors + counters.flush_errors - counters.no_space_errors)
            .collect()
    }

    /// Injects the faults that affect all disks at once in this incarnation.
    pub(super) async fn inject_pool_fault(&self, executor: &Executor, random: &Random, lifetime: Duration) {
        let delay_at = |share: u64| lifetime.mul_f64(share as f64 / 100.0);
        let vanishing = async {
            if self.plan.loses_all_disks && random.coin() {
                executor_sleep(executor, delay_at(random.below(100))).await;
                let lose_cache = random.coin();
                // A disk that is being added would otherwise stay, and record that another has failed.
                self.media()
                    .iter()
                    .chain(&*self.being_added.borrow())
                    .for_each(|medium| medium.disappear(lose_cache));
                self.note(|report| report.all_disks_gone += 1);
            }
        };
        let starving = async {
            if self.plan.starves {
                let size = self.media()[0].size_bytes();
                let reserved = self.first_byte() + (1 << 20);
                let limit = reserved + (size - reserved) * random.below(100) / 100;
                let narrow = random.index(self.media().len() + 1);
                let limited = |n: usize| n == narrow || narrow == self.media().len();
                for (_, medium) in self.media().iter().enumerate().filter(|(n, _)| limited(*n)) {
                    medium.limit_space(Some(limit));
                }
                self.site.starved.set(true);
                executor_sleep(executor, delay_at(random.below(150))).await;
                self.media().iter().for_each(|medium| medium.limit_space(None));
                // Waiting writers retry every half second.
                executor_sleep(executor, Duration::from_secs(2)).await;
            }
        };
        futures::future::join(vanishing, starving).await;
    }
}

/// Whether the pool claims that all its data has double parity.
pub(super) fn is_all_double(array: &Array) -> bool {
    let is_double = |slots| array.parity().is_double(slots) && !array.parity().is_converting(slots);
    Tier::ALL
        .map(|tier| array.slots(tier))
        .into_iter()
        .all(|slots| slots == MemberSet::EMPTY || is_double(slots))
}
