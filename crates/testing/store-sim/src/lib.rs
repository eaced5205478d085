//! A deterministic simulation of one node's store. Clients write, read and unmap during crashes, disk faults and
//! restarts, and an oracle knows the allowed contents of every block.
//!
//! A run consists of several *incarnations* of one pool, under one [`Theme`]. Each ends in a power cut or a clean stop.
//! The next one reopens the pool and checks every block and the store's space accounting. While faults stay within the
//! guarantee of its parity (only one disk is affected, or two), no client may see an error. Beyond it, errors are allowed but wrong
//! data is not. docs/internals/simulator.md lists the oracles.

mod client;
mod encryption;
mod faults;
mod forger;
mod growth;
mod healing;
mod keying;
mod lost_batch;
mod media;
#[cfg(test)]
mod mutants;
mod oracle;
mod plan;
mod report;
mod rollback;
mod scrub;
mod snapshot_check;
mod snapshot_client;
mod snapshot_oracle;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, FutureExt, LocalBoxFuture, join_all, select, try_join};

pub use self::report::Report;
pub use plan::{Theme, options_in_a_pair};

use self::client::{Client, SharedState};
use self::healing::SpareDisks;
use self::oracle::VolumeState;
use self::plan::Plan;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, Geometry, MemberSet, OpenError};
use gemel_base::buffer::BufferPool;
use gemel_base::event::Event;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_disk::Disk;
use gemel_store::map::MemoryMap;
use gemel_store::root::Root;
use gemel_store::segments::SegmentState;
use gemel_store::{IdleThreshold, PoolError, RecoveryError, Store, StoreOptions};
use gemel_store_api::outlook::Compression;
use gemel_store_api::{BlockStore, StoreError};
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

/// The allocator of `gemeld`. Simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs one seed under the theme that the seed selects.
///
/// # Errors
/// A description of the failure, with the seed.
pub fn run(seed: u64) -> Result<Report, String> {
    run_theme(seed, Theme::of(seed))
}

/// Runs one seed under `theme`.
///
/// # Errors
/// A description of the failure, with the seed.
pub fn run_theme(seed: u64, theme: Theme) -> Result<Report, String> {
    let executor = Executor::new(seed);
    let random = Random::new(seed ^ 0x5eed);
    let mut plan = Plan::new(theme, &random);
    plan.rolls_back = plan.snapshots && plan.has_room_for_tenants && seed.is_multiple_of(4);
    plan.tenants |= plan.rolls_back;
    plan.retires = !seed.is_multiple_of(2);
    // Without MACs, a torn stripe cannot always be distinguished from a forgery.
    plan.upgrades = !plan.forges && seed % 5 == 2;
    // Defragmentation reads from the disks.
    plan.defragments = theme != Theme::WritesOnly && seed % 3 == 1;
    plan.encrypts = seed & ENCRYPTED_SEEDS != 0;
    if seed & TREE_SEEDS != 0 {
        plan::with_tree(&mut plan, &random);
    }
    // These two themes inspect the disks in ways that assume the pool's first shape.
    if seed & GROWING_SEEDS != 0 && !matches!(theme, Theme::WritesOnly | Theme::LostBatch) {
        plan::with_growth(&mut plan, &random);
    }
    if seed & DOUBLE_PARITY_SEEDS != 0 {
        plan::with_double_parity(&mut plan, &random);
    }
    // Reading is how a pool compresses.
    plan.compresses = seed & COMPRESSED_SEEDS != 0 && theme != Theme::WritesOnly;
    plan.is_large = seed & LARGE_SEEDS != 0;
    // A release without MACs cannot open their format.
    plan.upgrades &= !plan.compresses && !plan.is_large;
    // A conversion reads from the disks.
    if plan.upgrades || seed % 7 < 2 {
        plan.keyed_from =
            if theme == Theme::WritesOnly { u32::MAX } else { 1 + (seed / 7) as u32 % plan.incarnations };
    }
    let pool = PoolUnderTest::new(plan, &random);
    let limit = executor_sleep(&executor, RUN_TIMEOUT);
    let result = executor.block_on(async {
        match select(Box::pin(pool.run_incarnations(&executor, &random)), limit).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(format!("hangs while {}", pool.phase.get())),
        }
    });
    let mut report = match result {
        Ok(Ok(report)) => report,
        Ok(Err(problem)) => return Err(format!("seed {seed} ({theme:?}): {problem}")),
        Err(stuck) => return Err(format!("seed {seed} ({theme:?}): {stuck} while {}", pool.phase.get())),
    };
    report.trace_hash = executor.trace_hash();
    Ok(report)
}

/// The state that survives crashes: the pool's media and the oracle.
struct PoolUnderTest {
    plan: Plan,
    /// By slot.
    media: RefCell<Vec<Rc<SimulatedMedium>>>,
    spare_disks: SpareDisks,
    /// Disks that were offered to the pool and have no slot.
    being_added: RefCell<Vec<Rc<SimulatedMedium>>>,
    /// The geometry after the last expansion that returned.
    reached: Cell<Option<Geometry>>,
    /// Whether all data had double parity when the pool was last opened.
    is_double: Cell<bool>,
    site: Rc<SharedState>,
    report: Cell<Report>,
    /// What the run is doing, for the message when it hangs.
    phase: Cell<&'static str>,
    /// Decides how each incarnation ends.
    endings: Random,
}

/// The result of opening the pool.
enum Opened {
    Store(Store, Rc<World>),
    /// The pool can no longer be opened, which this run allows.
    Refused,
}

impl PoolUnderTest {
    fn new(plan: Plan, random: &Random) -> Self {
        let fast_bytes = if plan.fast_disks > 0 { plan.fast_bytes(random) } else { 0 };
        let bytes =
            |n| if n < plan.disks - plan.fast_disks { plan.disk_bytes(plan.segments) } else { fast_bytes };
        let medium = |n| SimulatedMedium::new(&format!("disk{n}"), bytes(n), random.next());
        let media = (0..plan.disks).map(medium).collect();
        let site = SharedState::new(&plan);
        let (report, phase) = (Cell::default(), Cell::new("formatting"));
        let (media, spare_disks) = (RefCell::new(media), SpareDisks::default());
        let (being_added, reached, is_double) = Default::default();
        Self {
            plan,
            media,
            spare_disks,
            being_added,
            reached,
            is_double,
            site,
            report,
            phase,
            endings: random.fork(),
        }
    }

    fn media(&self) -> Vec<Rc<SimulatedMedium>> {
        self.media.borrow().clone()
    }

    async fn run_incarnations(&self, executor: &Executor, random: &Random) -> Result<Report, String> {
        self.format(executor, random).await?;
        let mut older_copy = None;
        for incarnation in 1..=self.plan.incarnations {
            self.copy_or_restore_disk(&mut older_copy);
            self.phase.set("opening the pool");
            let Opened::Store(store, world) = self.open(executor, random, incarnation).await? else { break };
            self.phase.set("checking every block");
            self.check_everything(&store, incarnation).await?;
            if incarnation < self.plan.incarnations {
                self.phase.set("serving");
                self.serve(executor, random, &world, &store, incarnation).await?;
            }
            let destroys = self.plan.theme == Theme::LostBatch && random.below(3) == 0;
            if destroys {
                if self.destroy_a_batch(executor, &world, &store).await? {
                    break;
                }
                continue; // nothing to destroy: an ordinary power cut
            }
            self.phase.set("scrubbing");
            self.scrub_until_clean(&store).await?;
            if incarnation == self.plan.incarnations {
                self.phase.set("completing repairs");
                self.heal_completely(executor, random, &world, &store).await?;
                self.finish_restriping(executor, &store).await?;
                self.finish_conversion(executor, &store).await?;
                self.merge_map(&store).await?;
                self.phase.set("closing the pool");
                store.close().await;
                self.scrub(&store)?;
            }
            self.die(&world, &store)?;
        }
        Ok(self.report.get())
    }

    /// Formats the pool, sometimes interrupted by power cuts.
    async fn format(&self, executor: &Executor, random: &Random) -> Result<(), String> {
        for attempt in 1u8.. {
            let world = executor.world("format");
            let disks = self.disks(&world).await;
            let again = FormatOptions {
                segment_bytes: Some(SEGMENT_BYTES),
                overwrite_foreign: attempt > 1,
                ..FormatOptions::default()
            };
            let (capacity, fast) = disks.split_at(self.plan.disks - self.plan.fast_disks);
            let format = Box::pin(Array::format_with_parity(
                [capacity, fast],
                &again,
                (Uuid([attempt; 16]), LOG_KEY),
                [self.plan.is_double; 2],
            ));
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
    async fn open(&self, executor: &Executor, random: &Random, incarnation: u32) -> Result<Opened, String> {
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

    async fn open_once(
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
                site.problem.borrow_mut().get_or_insert(event.message);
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
        if let Some(tree) = &self.plan.later_tree {
            let columns = (self.plan.disks - self.plan.fast_disks).max(2) as u64 - 1;
            let blocks = self.plan.segments * SEGMENT_ROWS * columns;
            (options.map_memory_bytes, options.tree) = (blocks * MemoryMap::BLOCK_BYTES + 100, tree.clone());
        }
        if let Some(tree) = &self.plan.tree {
            (options.map_memory_bytes, options.tree) = (0, tree.clone());
        }
        let (store, recovery) = Store::open(array, world.clone(), options, sink).await?;
        // A release without MACs cannot open that format.
        store.allow_dense_format(!self.plan.upgrades);
        store.confirm_unkeyed_reads(true);
        if self.plan.keyed_from == 0 {
            store.use_keyed_checksums(keying::SECRET).await;
        }
        if self.plan.is_large {
            store.set_nominal_size(1 << 40);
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

    /// Checks that a disk dropped from the pool is not used again, and that all disks are used if there were no faults.
    fn check_members(&self, store: &Store, missing: MemberSet) -> Result<(), String> {
        self.find_added_slots(store)?;
        let live = store.array().live();
        let all = store.array().geometry().all_slots();
        if self.plan.theme == Theme::Healing {
            return self.find_slots(store);
        }
        if live.intersection(self.site.expelled.get().iter().fold(missing, MemberSet::with))
            != MemberSet::EMPTY
        {
            return Err(format!("{live:?} are in use, but {:?} are stale", self.site.expelled.get()));
        }
        if !self.plan.theme.has_faults() && live != all {
            return Err(format!("no disk failed, and only {live:?} of {all:?} are in use"));
        }
        let blamed = self.victims().iter().fold(missing, |blamed, disk| blamed.with(plan::slot(*disk)));
        if all.difference(live).difference(blamed) != MemberSet::EMPTY && self.plan.theme != Theme::TwoFaults
        {
            return Err(format!("only {live:?} of {all:?} are in use, and only {blamed:?} had faults"));
        }
        // Opening has committed a generation without the unused disks.
        self.site.expelled.set(all.difference(live));
        Ok(())
    }

    /// Checks every block against the oracle, and the space accounting.
    async fn check_everything(&self, store: &Store, incarnation: u32) -> Result<(), String> {
        let found: Vec<u32> = store.volumes().iter().map(|(volume, _, _)| volume.0).collect();
        let existing = self.site.oracle.borrow_mut().settle_volumes(&found)?;
        let mut is_whole = true;
        for (volume, blocks) in existing {
            for address in 0..blocks {
                let floor = self.site.oracle.borrow().floor(volume, address);
                let block = self.site.block_address(address);
                let data = match store.read(VolumeId(volume), block, 1).await {
                    Ok(data) => data.concat(),
                    Err(error) if self.site.tolerates(&error) => {
                        self.site.oracle.borrow_mut().doubt(volume, address);
                        is_whole = false;
                        continue;
                    }
                    Err(error) => {
                        return Err(format!(
                            "incarnation {incarnation}, check of {volume}/{address}: {error}"
                        ));
                    }
                };
                let mut oracle = self.site.oracle.borrow_mut();
                let checked = oracle.check(volume, address, floor, &data);
                checked.map_err(|problem| format!("incarnation {incarnation}: {problem}"))?;
                oracle.settle_permanently(volume, address);
            }
            let checked = self.check_snapshots(store, volume, blocks, is_whole).await;
            checked.map_err(|problem| format!("incarnation {incarnation}, volume {volume}: {problem}"))?;
            // Read both at the same instant, because a merge may find superseded versions at any time.
            let (mapped, used) =
                (self.site.oracle.borrow().mapped_blocks(volume), store.volume_used_bytes(VolumeId(volume)));
            let is_followed = !self.plan.forges || volume != forger::VOLUME;
            let is_followed = is_followed && self.site.oracle.borrow().is_tracked(volume);
            let link = self.site.oracle.borrow().link(volume);
            if link == oracle::Link::Detached && store.origin(VolumeId(volume)).is_some() {
                return Err(format!("incarnation {incarnation}: clone {volume} has its origin again"));
            }
            let is_off = match store.map_usage() {
                None => mapped * BLOCK_SIZE as u64 != used,
                // Overwritten blocks may be counted until they are merged.
                Some(_) => {
                    let all = mapped + self.site.oracle.borrow().held_blocks(volume);
                    all * BLOCK_SIZE as u64 > used + store.volume_snapshot_bytes(VolumeId(volume))
                }
            };
            if is_whole && is_followed && is_off {
                return Err(format!(
                    "incarnation {incarnation}: volume {volume} has {mapped} blocks and uses {used} bytes"
                ));
            }
        }
        let usage = store.usage();
        if usage.used_bytes > usage.capacity_bytes && store.map_usage().is_none() {
            return Err(format!("incarnation {incarnation}: usage exceeds capacity: {usage:?}"));
        }
        store.audit().await.map_err(|problem| format!("incarnation {incarnation}: audit: {problem}"))
    }

    /// Runs the clients for a while, with faults.
    async fn serve(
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
        let reads_by_itself = self.plan.tree.is_some() || store.statistics().read_segments.get() > 0;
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

    /// Merges the whole map, after which its counters must be exact.
    async fn merge_map(&self, store: &Store) -> Result<(), String> {
        self.phase.set("merging the map");
        match store.merge_map().await {
            Err(error) if self.site.tolerates(&error) => Ok(()),
            Err(error) => Err(format!("merging the map: {error}")),
            Ok(()) if store.is_offline() => Ok(()),
            Ok(()) => store.audit_exactly().await.map_err(|problem| format!("merged map, audit: {problem}")),
        }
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

    /// Ends an incarnation: collects its statistics and cuts the power, whatever is in progress.
    fn die(&self, world: &Rc<World>, store: &Store) -> Result<(), String> {
        let statistics = store.statistics();
        let (all, live) = (store.array().geometry().all_slots(), store.array().live());
        let is_wide =
            |members: MemberSet| members == all && live != all && store.array().geometry().disk_count > 1;
        let segments = store.segments();
        let wide =
            segments.iter().filter(|(_, s)| s.state == SegmentState::Open && is_wide(s.members)).count();
        self.note(|report| {
            report.rebuilt_blocks += statistics.rebuilt_blocks.get();
            report.moved_blocks += statistics.moved_blocks.get();
            report.checkpoints += statistics.checkpoints.get();
            report.disks_lost += u64::from(live != all);
            report.degraded_wide_segments += wide as u64;
            report.writes += statistics.written_blocks.get();
            report.reads += statistics.read_blocks.get();
            report.crashes += 1;
            report.saved_blocks += store.compression().saved_bytes / BLOCK_SIZE as u64;
            report.discards = self.media().iter().map(|medium| medium.counters().discards).sum();
            report.refused_for_space += self.site.refusals.take();
            report.medium_errors += self.site.medium_errors.take();
            report.dropped_volumes += self.site.drops.take();
            report.snapshots += self.site.snapshots.take();
            report.snapshots_dropped += self.site.snapshot_drops.take();
            report.snapshot_reads += self.site.snapshot_reads.take();
            report.late_writes += self.site.late_writes.take();
            report.clones += self.site.clones.take();
            report.detached_clones += self.site.detached_clones.take();
            report.drops_refused += self.site.drops_refused.take();
            report.rollbacks += self.site.rollbacks.take();
            report.rollbacks_ended += self.site.rollbacks_ended.take();
            report.shared_blocks += self.site.shared_blocks.take();
            self.site.rewrites_refused.take();
            if let Some(fast) = store.fast_tier() {
                report.promoted_blocks += fast.promoted_bytes / BLOCK_SIZE as u64;
                report.demoted_blocks += fast.demoted_bytes / BLOCK_SIZE as u64;
            }
            report.moved_older_blocks += statistics.moved_older_blocks.get();
        });
        self.cut_power(world);
        self.site.problem.borrow_mut().take().map_or(Ok(()), Err)
    }

    /// Cuts the power, or kills the process and lets the disks keep their caches.
    fn cut_power(&self, world: &Rc<World>) {
        world.crash();
        let ending = self.endings.below(4);
        let media = self.connected();
        let unlucky = self.endings.index(media.len());
        for (disk, medium) in media.iter().enumerate() {
            match ending {
                0 => medium.lose_user(),
                // Only one disk loses data, which parity must recover.
                1 => medium.crash_keeping(if disk == unlucky { 300_000 } else { 1_000_000 }),
                _ => medium.crash(),
            }
            medium.reappear();
            medium.limit_space(None);
        }
        self.note(|report| {
            report.kills += u64::from(ending == 0);
            report.lone_losses += u64::from(ending == 1);
        });
        self.site.starved.set(false);
        self.site.pending_blocks.set(0);
    }

    /// Completes soon after the superblock on some disk was written `commits` times.
    fn after_commits(&self, executor: &Executor, commits: u64) -> LocalBoxFuture<'static, ()> {
        self.note(|report| report.aimed_cuts += 1);
        let medium = &self.media()[self.endings.index(self.media().len())];
        let written = medium.watch(self.first_byte()..self.first_byte() + Geometry::RESERVED_BYTES);
        let clock = executor.world("clock");
        let delay = Duration::from_micros(self.endings.below(600));
        Box::pin(async move {
            for _ in 0..commits {
                written.wait().await;
            }
            clock.sleep(delay).await;
        })
    }

    fn disk_reads(&self) -> u64 {
        self.media().iter().map(|medium| medium.counters().reads).sum()
    }

    fn note(&self, change: impl FnOnce(&mut Report)) {
        let mut report = self.report.get();
        change(&mut report);
        self.report.set(report);
    }
}

/// Rewrites the root as a release without MACs does. All headers then count as written by that release.
async fn drop_mac_key(array: &Array) -> Result<(), PoolError> {
    let root = Root::decode(&array.root()).ok_or(RecoveryError::Root)?;
    Ok(array.commit(root.encode()).await.map_err(|_| RecoveryError::Offline)?)
}

/// Why a pool did not open.
#[derive(Debug, thiserror::Error)]
enum Refusal {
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
    fn is_lost_batch(&self) -> bool {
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

/// A sleep that belongs to no node, so that it outlives crashes.
fn executor_sleep(executor: &Executor, duration: Duration) -> LocalBoxFuture<'static, ()> {
    executor.world("clock").sleep(duration)
}

/// Seeds with this bit use pools that keep their map on disk.
pub const TREE_SEEDS: u64 = 1 << 32;
/// Seeds with this bit use encrypted disks.
pub const ENCRYPTED_SEEDS: u64 = 1 << 33;
/// Seeds with this bit expand their pool, and use fast tiers.
pub const GROWING_SEEDS: u64 = 1 << 34;
/// Seeds with this bit use double parity.
pub const DOUBLE_PARITY_SEEDS: u64 = 1 << 35;
/// Seeds with this bit compress their volumes.
pub const COMPRESSED_SEEDS: u64 = 1 << 36;
/// Seeds with this bit and [`TREE_SEEDS`] merge and write checkpoints as large pools do.
pub const LARGE_SEEDS: u64 = 1 << 37;
/// Virtual time after which a run counts as hanging.
const RUN_TIMEOUT: Duration = Duration::from_secs(900);
const LOG_KEY: LogKey = LogKey([0x5e; 16]);
const SEGMENT_ROWS: u64 = 16;
const SEGMENT_BYTES: u64 = SEGMENT_ROWS * BLOCK_SIZE as u64;
/// The number of permanent volumes.
const VOLUMES: u64 = 2;

/// Prints a trace line if `LIVE=1` is set.
fn trace(what: impl FnOnce() -> String) {
    thread_local! {
        static IS_TRACING: bool = std::env::var("LIVE").is_ok();
    }
    if IS_TRACING.with(|is_on| *is_on) {
        println!("{}", what());
    }
}
