//! Formats and opens the pool with the features of the run, through power cuts.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, LocalBoxFuture, select};

use super::oracle::VolumeState;
use super::{
    Audit, LOG_KEY, PoolUnderTest, SEGMENT_BYTES, Theme, VOLUMES, executor_sleep, faults, forger, keying,
    plan, trace,
};
use gemel_array::superblock::Uuid;
use gemel_array::{Array, FormatOptions, MemberSet, OpenError};
use gemel_base::buffer::BufferPool;
use gemel_base::event::Event;
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_disk::Disk;
use gemel_store::root::Root;
use gemel_store::{IdleThreshold, PoolError, RecoveryError, Store, StoreOptions, Stripes};
use gemel_store_api::StoreError;
use gemel_store_api::outlook::Compression;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::random::Random;

/// The result of opening the pool.
pub(super) enum Opened {
    Store(Store, Rc<World>),
    /// The pool can no longer be opened, which this run allows.
    Refused,
}

impl PoolUnderTest {
    /// Formats the pool, sometimes interrupted by power cuts.
    pub(super) async fn format(&self, executor: &Executor, random: &Random) -> Result<(), String> {
        for attempt in 1u8.. {
            let world = executor.world("format");
            let disks = self.disks(&world).await;
            let again = FormatOptions {
                segment_bytes: Some(SEGMENT_BYTES),
                overwrite_foreign: attempt > 1,
                fast_disks: self.plan.fast_disks,
                has_double_parity: [self.plan.is_double; 2],
                ..FormatOptions::default()
            };
            let format = Box::pin(Array::format(&disks, &again, Uuid([attempt; 16]), LOG_KEY));
            let interrupts = self.plan.interrupts && attempt < 4;
            let timeout = if interrupts { random.below(20_000) } else { 1 << 40 };
            let power_cut = executor_sleep(executor, Duration::from_micros(timeout));
            match select(format, power_cut).await {
                Either::Left((result, _)) => return result.map_err(|error| format!("format: {error}")),
                Either::Right(_) => self.note(|report| report.interrupted_formats += 1),
            }
            self.cut_power(&world);
        }
        Ok(())
    }

    /// Opens the pool and creates the volumes, sometimes interrupted by power cuts.
    pub(super) async fn open(
        &self,
        executor: &Executor,
        random: &Random,
        incarnation: u32,
    ) -> Result<Opened, String> {
        self.connected().iter().for_each(|medium| medium.clear_faults());
        let withheld = self.choose_withheld(random);
        trace(|| {
            format!(
                "incarnation {incarnation}: {} disks, victims {:?}, withheld {withheld:?}",
                self.plan.disks,
                self.victims()
            )
        });
        for attempt in 0.. {
            let world = executor.world("node");
            if world.random().is_multiple_of(2) {
                world.use_io_threads();
            }
            let mut disks = self.disks(&world).await;
            withheld.iter().rev().for_each(|disk| drop(disks.remove(*disk)));
            random.shuffle(&mut disks);
            let interrupts = self.plan.interrupts && attempt < 3 && (self.plan.aims || random.coin());
            let power_cut = match interrupts {
                true if self.plan.aims && random.chance(800_000) => self.after_commits(executor, 1),
                true => executor_sleep(executor, Duration::from_micros(random.below(30_000))),
                false => Box::pin(std::future::pending()),
            };
            let opening = Box::pin(self.open_once(disks, &world, incarnation));
            let ended = outcome(select(opening, power_cut).await);
            match ended {
                Some(Ok(store)) => {
                    let missing =
                        withheld.iter().map(|disk| plan::slot(*disk)).fold(MemberSet::EMPTY, MemberSet::with);
                    self.is_double.set(faults::is_all_double(store.array()));
                    self.check_members(&store, missing)?;
                    return Ok(Opened::Store(store, world));
                }
                Some(Err(refused)) if self.may_refuse(&refused) => {
                    self.note(|report| report.refused_openings += 1);
                    return Ok(Opened::Refused);
                }
                Some(Err(refused)) => return Err(format!("open: {refused}")),
                None => self.note(|report| report.interrupted_openings += 1),
            }
            self.cut_power(&world);
        }
        Ok(Opened::Refused)
    }

    pub(super) async fn open_once(
        &self,
        disks: Vec<Rc<dyn Disk>>,
        world: &Rc<World>,
        incarnation: u32,
    ) -> Result<Store, Refusal> {
        let (site, clock) = (self.site.clone(), world.clone());
        let sink = Rc::new(move |event: Event| {
            trace(|| {
                format!(
                    "{:>9} incarnation {incarnation} {} {}",
                    clock.now().0 / 1000,
                    event.kind,
                    event.message
                )
            });
            if event.kind == "pool-stuck" {
                site.problem.borrow_mut().get_or_insert(event.message.to_string());
            }
        });
        let buffers = BufferPool::new(1 << 20);
        let (array, found) = Array::open(disks, world.clone(), buffers, sink.clone()).await?;
        if self.plan.upgrades && incarnation <= self.plan.keyed_from && self.endings.coin() {
            drop_mac_key(&array).await?;
        }
        let discard = self.plan.discards;
        let quiet = IdleThreshold { look: Duration::from_millis(2), looks: 2, most_blocks: 40 };
        let defragment = self.plan.defragments.then_some(quiet);
        let mut options =
            StoreOptions { checkpoint_log_bytes: 2 << 20, discard, defragment, ..StoreOptions::default() };
        options.has_hard_disks = self.plan.has_hard_disks;
        if let Some(tree) = &self.plan.tree {
            options.tree = tree.clone();
        }
        options.keeps_pages = self.plan.keeps_pages;
        if self.plan.upgrades {
            // A release without MACs shares no rows.
            options.stripes = Stripes::Narrow;
        }
        let (store, recovery) = Store::open(array, world.clone(), options, sink).await?;
        self.note(|report| {
            report.converted_maps +=
                u64::from(self.plan.keeps_pages && store.statistics().checkpoints.get() > 0)
        });
        store.confirm_unkeyed_reads(true);
        if self.plan.keyed_from == 0 {
            store.use_keyed_checksums(keying::SECRET).await;
        }
        if self.plan.compresses {
            store.set_cold_age(Duration::from_millis(60));
            // The temporary volumes have the next numbers.
            (0..32).for_each(|volume| store.set_compression(VolumeId(volume), Compression::On));
        }
        store.set_cache_bytes([0, 256 << 10, 64 << 20][incarnation as usize % 3]);
        self.note(|report| {
            report.kept_unproven += recovery.kept_unproven;
            report.discarded_batches += recovery.discarded_batches;
            report.stale_disks_refused += found.unused.len() as u64;
        });
        store.audit().await.map_err(|problem| Refusal::Oracle(format!("opened, audit: {problem}")))?;
        self.find_volumes(&store, incarnation).await?;
        Ok(store)
    }

    async fn find_volumes(&self, store: &Store, incarnation: u32) -> Result<(), Refusal> {
        let found: Vec<u32> = store.volumes().iter().map(|(volume, _, _)| volume.0).collect();
        self.site.oracle.borrow_mut().settle_volumes(&found).map_err(Refusal::Oracle)?;
        let forged = self.plan.forges.then_some(forger::VOLUME);
        for volume in (0..VOLUMES as u32).chain(forged) {
            if !found.contains(&volume) {
                self.site.oracle.borrow_mut().create(volume, self.plan.blocks);
            }
            let version = Version { epoch: incarnation, sequence: 0 };
            store.put_volume(VolumeId(volume), version, b"volume").await?;
            self.site.oracle.borrow_mut().set_state(volume, VolumeState::Exists);
        }
        Ok(())
    }

    /// Whether the pool may refuse to open in this run.
    fn may_refuse(&self, refused: &Refusal) -> bool {
        self.plan.theme == Theme::TwoFaults && !matches!(refused, Refusal::Oracle(_))
    }
}

/// Rewrites the root as a release without MACs does. All headers then count as written by that release.
async fn drop_mac_key(array: &Array) -> Result<(), PoolError> {
    let root = Root::decode(&array.root()).ok_or(RecoveryError::Root)?;
    Ok(array.commit(root.encode()).await.map_err(|_| RecoveryError::Offline)?)
}

/// Why a pool did not open.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Array(#[from] OpenError),
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error("volumes: {0}")]
    Volume(#[from] StoreError),
    #[error("volumes: {0}")]
    Oracle(String),
}

impl Refusal {
    pub(super) fn is_lost_batch(&self) -> bool {
        let Self::Pool(PoolError::Recovery(error)) = self else { return false };
        matches!(error, RecoveryError::AcknowledgedBatchLost { .. })
    }
}

/// The future's result, or `None` if the power cut came first.
fn outcome<T, F>(ended: Either<(T, LocalBoxFuture<'static, ()>), ((), F)>) -> Option<T> {
    match ended {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
