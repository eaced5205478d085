//! A deterministic simulation of one node's store. Clients write, read and unmap during crashes, disk faults and
//! restarts, and an oracle knows the allowed contents of every block.
//!
//! A run consists of several *incarnations* of one pool, under one [`Theme`]. Each ends in a power cut or a clean stop.
//! The next one reopens the pool and checks every block and the store's space accounting. While faults stay within the
//! guarantee of its parity (only one disk is affected, or two), no client may see an error. Beyond it, errors are allowed but wrong
//! data is not. docs/internals/simulator.md lists the oracles.

mod accidents;
mod audit;
mod checks;
mod client;
mod crashes;
mod encryption;
mod faults;
mod features;
mod forger;
mod growth;
mod healing;
mod keying;
mod lost_batch;
mod media;
mod opening;
mod oracle;
mod plan;
mod removal;
mod report;
mod rollback;
mod scrub;
mod serving;
mod snapshot_check;
mod snapshot_client;
mod snapshot_oracle;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, LocalBoxFuture, select};

pub use self::accidents::ACCIDENTS;
pub use self::audit::Audit;
pub use self::encryption::open_encrypted;
pub use self::features::{
    ENCRYPTED_SEEDS, Feature, GROWING_SEEDS, IMPOSSIBLE_PAIRS, TREE_SEEDS, feature_names,
};
pub use self::removal::RemoveDisk;
pub use self::report::Report;
pub use plan::{Theme, options_in_a_pair};

use self::client::SharedState;
use self::healing::SpareDisks;
use self::opening::Opened;
use self::plan::Plan;
use gemel_array::Geometry;
use gemel_array::superblock::LogKey;
use gemel_base::runtime::Runtime;
use gemel_base::units::BLOCK_SIZE;
use gemel_testkit::executor::Executor;
use gemel_testkit::medium::{FlushGroup, SimulatedMedium};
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
    run_features(seed, theme, &Feature::of(seed)).map(|(report, _)| report)
}

/// Runs one seed with these features. Also returns the [names](feature_names) of what it has exercised, and its [`ACCIDENTS`].
///
/// # Errors
/// A description of the failure, with the seed.
pub fn run_features(
    seed: u64,
    theme: Theme,
    features: &[Feature],
) -> Result<(Report, Vec<&'static str>), String> {
    let executor = Executor::new(seed);
    let random = Random::new(seed ^ 0x5eed);
    let plan = Plan::new(seed, theme, features, &random);
    trace(|| format!("{features:?} {plan:?}"));
    let pool = PoolUnderTest::new(plan, &random);
    let limit = executor_sleep(&executor, RUN_TIMEOUT);
    let result = executor.block_on(async {
        match select(Box::pin(pool.run_incarnations(&executor, &random)), limit).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(format!("hangs while {}", pool.phase.get())),
        }
    });
    let result = result.unwrap_or_else(|stuck| Err(format!("{stuck} while {}", pool.phase.get())));
    let mut report =
        result.map_err(|problem| format!("seed {seed} ({theme:?}): {problem}\n  features: {features:?}"))?;
    report.trace_hash = executor.trace_hash();
    trace(|| format!("{report:?}"));
    let mut exercised = features::exercised(&pool.plan, &report);
    exercised.extend(pool.accidents.take());
    Ok((report, exercised))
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
    first_capacity_bytes: Cell<u64>,
    /// Those of [`ACCIDENTS`] that it has had.
    accidents: RefCell<BTreeSet<&'static str>>,
    /// Whether all data had double parity when the pool was last opened.
    is_double: Cell<bool>,
    site: Rc<SharedState>,
    report: Cell<Report>,
    /// What the run is doing, for the message when it hangs.
    phase: Cell<&'static str>,
    /// Decides how each incarnation ends.
    endings: Random,
}

impl PoolUnderTest {
    fn new(plan: Plan, random: &Random) -> Self {
        let fast_bytes = if plan.fast_disks > 0 { plan.fast_bytes(random) } else { 0 };
        let bytes =
            |n| if n < plan.disks - plan.fast_disks { plan.disk_bytes(plan.segments) } else { fast_bytes };
        let device = FlushGroup::shared(1);
        let medium = |n| match plan.shares_flushes {
            true => SimulatedMedium::in_group(&format!("disk{n}"), bytes(n), random.next(), &device),
            false => SimulatedMedium::new(&format!("disk{n}"), bytes(n), random.next()),
        };
        let media = (0..plan.disks).map(medium).collect();
        let site = SharedState::new(&plan);
        let (report, phase) = (Cell::default(), Cell::new("formatting"));
        let (media, spare_disks) = (RefCell::new(media), SpareDisks::default());
        let (being_added, reached, is_double) = Default::default();
        Self {
            first_capacity_bytes: Cell::default(),
            accidents: RefCell::default(),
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

    fn note(&self, change: impl FnOnce(&mut Report)) {
        let mut report = self.report.get();
        change(&mut report);
        self.report.set(report);
    }
}

/// A sleep that belongs to no node, so that it outlives crashes.
fn executor_sleep(executor: &Executor, duration: Duration) -> LocalBoxFuture<'static, ()> {
    executor.world("clock").sleep(duration)
}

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
