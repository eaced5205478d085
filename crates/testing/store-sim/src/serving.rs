//! The working life of an incarnation: clients, faults, repairs and expansions at the same time.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, FutureExt, LocalBoxFuture, join_all, select, try_join};

use super::client::Client;
use super::{Audit, PoolUnderTest, Theme, executor_sleep, forger, plan};
use gemel_base::runtime::Runtime;
use gemel_store::Store;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::random::Random;

impl PoolUnderTest {
    /// Runs the clients for a while, with faults.
    pub(super) async fn serve(
        &self,
        executor: &Executor,
        random: &Random,
        world: &Rc<World>,
        store: &Store,
        incarnation: u32,
    ) -> Result<(), String> {
        for victim in &self.victims() {
            plan::inject_fault(&self.media()[*victim], self.plan.theme == Theme::TwoFaults, random);
        }
        if self.plan.theme == Theme::TwoFaults && random.coin() {
            let media = self.media();
            let victims: Vec<_> = self.victims().iter().map(|victim| &media[*victim]).collect();
            plan::rot_rows(&victims, random);
        }
        if self.plan.slow_reads {
            self.media().iter().for_each(|medium| plan::slow_reads_down(medium, random));
        }
        let reads_before = self.disk_reads();
        let errors_before = self.write_and_flush_errors();
        let clients = self.start_clients(world, store, random, incarnation);
        let lifetime = Duration::from_micros(1000 + random.below(self.plan.lifetime.as_micros() as u64));
        self.set_key_later(world, store, incarnation, lifetime);
        let trouble = self.inject_pool_fault(executor, random, lifetime);
        let end = match self.plan.aims && random.coin() {
            true => {
                select(self.after_commits(executor, 1 + random.below(4)), executor_sleep(executor, lifetime))
                    .map(|_| ())
                    .boxed_local()
            }
            false => executor_sleep(executor, lifetime),
        };
        let is_short = select(clients, end);
        let healing = self.heal(executor, random, world, store, lifetime);
        let healing = try_join(healing, self.grow(executor, random, world, store, lifetime));
        let healing =
            select(Box::pin(healing), executor_sleep(executor, lifetime)).map(|healed| match healed {
                Either::Left((healed, _)) => healed.map(drop),
                Either::Right(_) => Ok(()),
            });
        let (ended, (), healed) = futures::future::join3(is_short, trouble, healing).await;
        healed.map_err(|problem| format!("incarnation {incarnation}: {problem}"))?;
        let is_idle = matches!(ended, Either::Left(_));
        if let Some(problem) = self.site.problem.borrow_mut().take() {
            return Err(format!("incarnation {incarnation}: {problem}"));
        }
        self.check_failures(executor, store, &errors_before).await?;
        let reads_by_itself = store.statistics().table_blocks.get() > 0
            || store.map_usage().tables > 1
            || store.map_usage().block_reads > 0
            || store.statistics().read_segments.get() > 0;
        if self.plan.theme == Theme::WritesOnly && !reads_by_itself {
            let reads = self.disk_reads() - reads_before;
            if reads > 0 {
                return Err(format!("incarnation {incarnation}: writes caused {reads} disk reads"));
            }
            self.note(|report| report.lives_without_reads += 1);
        }
        if is_idle && random.coin() && !store.is_offline() {
            self.phase.set("closing the pool");
            store.close().await;
            store.audit().await.map_err(|problem| format!("incarnation {incarnation}: audit: {problem}"))?;
            self.note(|report| report.clean_stops += 1);
        }
        Ok(())
    }

    fn start_clients(
        &self,
        world: &Rc<World>,
        store: &Store,
        random: &Random,
        epoch: u32,
    ) -> LocalBoxFuture<'static, ()> {
        let client = || Client {
            site: self.site.clone(),
            store: store.clone(),
            runtime: world.clone(),
            random: random.fork(),
            epoch,
            keeps_snapshots: self.plan.snapshots,
            rolls_back: self.plan.rolls_back,
            searchers: Default::default(),
        };
        let mut work: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
        for _ in 0..1 + random.index(6) {
            work.push(Box::pin(client().work()));
        }
        if self.plan.forges {
            work.push(Box::pin(forger::forge(self.site.clone(), store.clone(), random.fork(), epoch)));
        }
        if self.plan.tenants {
            work.push(Box::pin(client().run_tenants()));
        }
        if self.plan.snapshots {
            work.extend(
                (0..2).map(|_| -> LocalBoxFuture<'static, ()> { Box::pin(client().run_snapshots()) }),
            );
        }
        let start = |work: LocalBoxFuture<'static, ()>| {
            let (sender, receiver) = futures::channel::oneshot::channel::<()>();
            world.spawn(Box::pin(async move {
                work.await;
                let _ = sender.send(());
            }));
            receiver
        };
        let done: Vec<_> = work.into_iter().map(start).collect();
        Box::pin(async move { drop(join_all(done).await) })
    }

    fn disk_reads(&self) -> u64 {
        self.media().iter().map(|medium| medium.counters().reads).sum()
    }
}
