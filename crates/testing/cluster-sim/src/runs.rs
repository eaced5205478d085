//! Random runs of the cluster: inject faults, let the cluster recover, then check that nothing was lost and that the
//! replicas are equal.
//!
//! `gemel_test_support::search` selects the seeds. `HISTORY=1` prints the trace of a failing one.

use std::any::Any;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

use super::faults::{bring_disks_back, choose_failing, inject_fault, repair_some};
use super::hosts::{HOSTS, Host, Hosts, MAX_COMMAND_BLOCKS};
use super::room::Incarnation;
use super::{
    Cluster, Feature, VOLUMES, WITNESS, features, identity, map_repair, micros, name, network, planned,
    snapshots, verification,
};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_store_api::BlockStore;
use gemel_test_support::search::Search;

/// The time limit of a run.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);

const RECOVERY: &str = "the cluster recovers";
/// Half of the time that a recovery may take.
const MAX_STANDSTILL: Duration = Duration::from_millis(1500);

/// How often a run reached each named situation.
pub(super) type CoverageCounts = BTreeMap<&'static str, u64>;

pub(super) fn run(seed: u64) -> Result<(CoverageCounts, u64), String> {
    run_features(seed, &features::draw(seed, features::ALL))
}

pub(super) fn run_features(seed: u64, features: &[Feature]) -> Result<(CoverageCounts, u64), String> {
    run_with(seed, false, features, live)
}

/// Runs `workload` on a new cluster.
pub(super) fn run_with<F: Future<Output = Result<(), String>>>(
    seed: u64,
    is_orderly: bool,
    features: &[Feature],
    workload: impl FnOnce(Rc<Cluster>) -> F,
) -> Result<(CoverageCounts, u64), String> {
    let cluster = Cluster::new(seed, is_orderly, features);
    let workload = Box::pin(workload(cluster.clone()));
    run_on(seed, features, &cluster, workload)
}

/// Not generic, because every scenario has its own type of workload.
fn run_on(
    seed: u64,
    features: &[Feature],
    cluster: &Rc<Cluster>,
    workload: futures::future::LocalBoxFuture<'_, Result<(), String>>,
) -> Result<(CoverageCounts, u64), String> {
    let (executor, clock) = (cluster.executor.clone(), cluster.clock.clone());
    let outcome =
        catch_unwind(AssertUnwindSafe(|| executor.block_on(select(workload, clock.sleep(RUN_TIMEOUT)))));
    let outcome = outcome.map_err(|panic| format!("assertion: {}", message(&*panic))).and_then(|ended| {
        match ended.map_err(|stuck| stuck.to_string())? {
            Either::Left((outcome, _)) => outcome,
            Either::Right(_) => Err("the run hangs".to_owned()),
        }
    });
    let outcome = cluster.check().and(outcome);
    if outcome.is_err() {
        cluster.history.borrow().iter().for_each(|line| println!("{line}"));
    }
    let coverage_counts = cluster.coverage_counts.borrow().clone();
    if catch_unwind(AssertUnwindSafe(|| cluster.end())).is_err() && outcome.is_ok() {
        return Err(format!("seed {seed}: panic during shutdown"));
    }
    outcome.map_err(|problem| format!("seed {seed}: {problem}\n  features: {features:?}"))?;
    Ok((coverage_counts, executor.trace_hash()))
}

pub(super) fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or(panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

async fn live(cluster: Rc<Cluster>) -> Result<(), String> {
    cluster.bootstrap().await?;
    let hosts = Hosts::start(&cluster);
    hosts.spawn_alongside(|is_ending, working| snapshots::run_workload(&cluster, is_ending, working));
    hosts.spawn_alongside(|is_ending, _| verification::run_workload(&cluster, is_ending));
    let random = &cluster.random;
    if cluster.has(Feature::Pairing) {
        super::pairing::form_pair(&cluster).await?;
    }
    if cluster.has(Feature::MapDamage) {
        map_repair::damage_and_repair(&cluster).await?;
    }
    if cluster.has(Feature::MirrorChanges) && !cluster.starts_with_older_formats() {
        super::redundancy::turn_off_and_on(&cluster).await?;
    }
    let failing = choose_failing(&cluster);
    cluster.has_faults.set(true);
    for _ in 0..12 + random.below(10) {
        cluster.clock.sleep(micros(random.below(40_000))).await;
        cluster.check()?;
        inject_fault(&cluster, failing).await?;
        repair_some(&cluster)?;
        if cluster.has(Feature::Recoveries) {
            cluster.clock.sleep(micros(random.below(40_000))).await;
            super::progress::recover(&cluster).await?;
        }
    }
    cluster.has_faults.set(false);
    finish(cluster, hosts).await
}

/// Lets the cluster recover, stops the hosts, and checks everything.
async fn finish(cluster: Rc<Cluster>, hosts: Hosts) -> Result<(), String> {
    cluster.trace(|| "heal".to_owned());
    cluster.oracle.reports.take();
    let progress = VOLUMES.map(Progress::new);
    let healed = heal_watching(&cluster, || progress.iter().for_each(|resync| resync.update(&cluster))).await;
    // The timeouts are a hundred times shorter here, and the disks are not faster, so wide hosts and their rollbacks can overload
    // them. Resyncs must still advance while there is space, and end once the load does.
    let advances = |resync: &Progress| cluster.clock.now().since(resync.advanced_at.get()) < MAX_STANDSTILL;
    let is_overloaded = cluster.has(Feature::WideHosts)
        && healed.as_ref().is_err_and(|problem| problem.contains(RECOVERY))
        && (progress.iter().all(advances) || snapshots::fill_both_pools(&cluster));
    if is_overloaded {
        cluster.count_event("overloaded recoveries");
    } else {
        healed?;
    }
    cluster.trace(|| "stop".to_owned());
    cluster.until("the hosts stop", 4000, || hosts.stop()).await?;
    if snapshots::fill_both_pools(&cluster) {
        snapshots::free_space(&cluster).await;
    }
    if is_overloaded {
        heal(&cluster).await?;
    }
    if cluster.has(Feature::MirrorChanges) && cluster.starts_with_older_formats() {
        super::redundancy::turn_off_and_on(&cluster).await?;
        heal(&cluster).await?;
    }
    if cluster.has(Feature::Rotation) {
        super::rotation::rotate(&cluster).await?;
        heal(&cluster).await?;
    }
    if cluster.has(Feature::Migration) {
        super::migration::finish(&cluster).await?;
    }
    for index in 0..HOSTS {
        for volume in VOLUMES {
            read_all_blocks(&cluster, &Host::new(&cluster, HOSTS + index, volume)).await?;
        }
    }
    for volume in VOLUMES {
        cluster.read_all_snapshots(volume).await?;
        until_caught_up(&cluster, volume).await?;
        if [Feature::Rollbacks, Feature::FinalRollbacks, Feature::GroupRollbacks]
            .iter()
            .any(|feature| cluster.has(*feature))
        {
            cluster.until_restored(volume).await?;
            read_all_blocks(&cluster, &Host::new(&cluster, 2 * HOSTS, volume)).await?;
            until_caught_up(&cluster, volume).await?;
        }
        compare(&cluster, volume).await?;
        cluster.check_clones(volume).await?;
    }
    cluster.oracle.check(&cluster.snapshots)?;
    cluster.check_reservations()
}

/// Removes all faults, and waits until every volume is served and in sync again without intervention.
pub(super) async fn heal(cluster: &Rc<Cluster>) -> Result<(), String> {
    heal_watching(cluster, || ()).await
}

/// The same, and calls `watch` while it waits.
async fn heal_watching(cluster: &Rc<Cluster>, watch: impl Fn()) -> Result<(), String> {
    cluster.restore_network();
    for member in 0..3 {
        cluster.set_paused(member, false);
        if member != WITNESS {
            bring_disks_back(cluster, member);
            if has_refused_pool(cluster, member) {
                cluster.kill(member);
            }
        }
        cluster.repair_log(member);
        cluster.start(member)?;
    }
    if cluster.has(Feature::Rotation) {
        super::rotation::complete(cluster).await?;
    }
    for node in 0..2 {
        let state = cluster.newest_state.borrow().clone();
        if state.nodes().any(|(known, record)| *known == name(node) && record.is_in_maintenance) {
            planned::set_maintenance(cluster, node, false);
        }
    }
    let is_well = |volume: &VolumeId| cluster.in_sync(*volume) == 2 && cluster.server(*volume).is_some();
    let has_recovered = || {
        watch();
        VOLUMES.iter().all(is_well) && network::are_mirrors_connected(cluster)
    };
    let recovery = || cluster.until(RECOVERY, 3000, has_recovered);
    let mut outcome = recovery().await;
    // A node refuses a stale pool until it has learned from the others that the pool holds no only copy.
    if let Some(node) = (0..2).find(|node| outcome.is_err() && has_refused_pool(cluster, *node)) {
        cluster.kill(node);
        cluster.start(node)?;
        outcome = recovery().await;
    }
    if outcome.is_err() && identity::discard_unknown_volumes(cluster).await {
        outcome = recovery().await;
    }
    outcome
}

/// How far a volume's resyncs have come since it was last in sync.
struct Progress {
    volume: VolumeId,
    furthest: Cell<u64>,
    /// The replica's reports since the cursor got there.
    reports_since: Cell<u32>,
    advanced_at: Cell<Instant>,
}

impl Progress {
    fn new(volume: VolumeId) -> Self {
        Self { volume, furthest: Cell::new(0), reports_since: Cell::new(0), advanced_at: Cell::default() }
    }

    fn update(&self, cluster: &Cluster) {
        let resync =
            || cluster.incarnation(cluster.server(self.volume)?)?.data()?.node.report(self.volume)?.resync;
        let reached = match cluster.in_sync(self.volume) {
            2 => Some(0),
            _ => resync().map(|report| report.cursor.0).filter(|cursor| *cursor > self.furthest.get()),
        };
        if let Some(reached) = reached {
            self.furthest.set(reached);
            self.reports_since.set(0);
        }
        // Before its cursor moves, a resync asks for up to one report for each snapshot, one after another. More are repetitions.
        let reports = cluster.oracle.reports.borrow_mut().remove(&self.volume).unwrap_or(0);
        self.reports_since.update(|since| since + reports);
        let is_planning = reports > 0 && self.reports_since.get() <= cluster.snapshots.count(self.volume) + 1;
        if reached.is_some() || is_planning {
            self.advanced_at.set(cluster.clock.now());
        }
    }
}

/// Whether a node has refused its pool. The daemon then exits, and the service manager starts it again.
fn has_refused_pool(cluster: &Cluster, node: usize) -> bool {
    let has_refused = |incarnation: Rc<Incarnation>| {
        incarnation.data().is_none() && incarnation.member.store.get() == StoreHealth::Gone
    };
    cluster.incarnation(node).is_some_and(has_refused)
}

/// Reads all used blocks through the serving node, as a new host.
pub(super) async fn read_all_blocks(cluster: &Rc<Cluster>, host: &Rc<Host>) -> Result<(), String> {
    for (first, count) in cluster.used() {
        let step = if count > MAX_COMMAND_BLOCKS { MAX_COMMAND_BLOCKS } else { 1 };
        for block in (first..first + count).step_by(step as usize) {
            let mut tries = 0;
            loop {
                let server = cluster.server(host.volume);
                if let Some(node) = server
                    && host.read(node, (block * 8, 8 * step.min(first + count - block))).await.is_some()
                {
                    break;
                }
                cluster.clock.sleep(micros(1000)).await;
                cluster.check()?;
                tries += 1;
                if tries > 500 {
                    return Err(format!("no node serves volume {}", host.volume.0));
                }
            }
        }
    }
    Ok(())
}

pub(super) async fn until_caught_up(cluster: &Rc<Cluster>, volume: VolumeId) -> Result<(), String> {
    let is_level = || {
        let mut nodes = (0..2).filter_map(|node| cluster.incarnation(node)?.data());
        cluster.in_sync(volume) == 2 && nodes.any(|data| data.node.is_level(volume))
    };
    cluster.until("both replicas have the same version", 2000, is_level).await
}

/// Checks that both replicas are equal (I24).
pub(super) async fn compare(cluster: &Rc<Cluster>, volume: VolumeId) -> Result<(), String> {
    for (first, count) in cluster.used() {
        let mut contents = Vec::new();
        for node in 0..2 {
            let data = cluster
                .incarnation(node)
                .and_then(|incarnation| incarnation.data())
                .ok_or("a node is down")?;
            let pieces = data.store.read(volume, BlockAddress(first), count).await;
            let runs = data.store.allocation(volume, BlockAddress(first), count, 1000).await;
            contents.push((
                pieces.map_err(|error| error.to_string())?.concat(),
                runs.map_err(|error| error.to_string())?,
            ));
        }
        if contents[0] != contents[1] {
            let [one, other] = [0, 1].map(|node| contents[node].0.chunks(BLOCK_SIZE));
            let different = (first..).zip(one.zip(other)).filter(|(_, (one, other))| one != other);
            let blocks = Vec::from_iter(different.map(|(block, _)| block));
            return Err(format!(
                "the replicas of volume {} differ in allocation, or in the blocks {blocks:?} (I24)",
                volume.0
            ));
        }
    }
    cluster.compare_snapshots(volume).await
}

/// The situations that a full set of seeds must reach at least once.
const REQUIRED_COVERAGE: &[&str] = &[
    "crashes during a map repair",
    "damaged maps of a local volume",
    "rollback markers renewed without the replica",
    "volumes verified",
    "snapshots taken during a rollback",
    "changes between snapshots checked",
    "foreign pools refused",
    "pools that were rolled back",
    "unwritable logs",
    "members that rejoined",
    "local volumes opened",
    "clones read",
    "clones unlinked",
    "clones made independent",
    "writes to clones",
    "rollbacks",
    "group rollbacks",
    "group rollbacks cancelled",
    "recovery lines of both nodes",
    "recovery lines before the newest points",
    "recovery points taken",
    "recovery points dropped",
    "snapshots taken",
    "snapshots dropped",
    "snapshots taken by schedule",
    "snapshots expired by schedule",
    "snapshots read",
    "snapshots in doubt that exist",
    "snapshots in doubt that do not exist",
    "writes",
    "reads",
    "unmaps",
    "compare-and-writes",
    "miscompares",
    "reservation changes",
    "reservation conflicts",
    "preemptions",
    "hosts fenced",
    "sessions lost",
    "LUNs removed",
    "sessions abandoned",
    "commands aborted",
    "writes repeated on the other path",
    "forwarded commands in doubt",
    "probes answered",
    "power failures",
    "kills",
    "clean stops",
    "pauses",
    "cuts",
    "broken connections",
    "late mirror messages",
    "late proposals",
    "proposals with unknown outcome",
    "failovers",
    "shrinks",
    "expansions",
    "moves",
    "restarts",
    "volume stops",
    "starts from a certificate",
    "cluster shutdowns",
    "nodes in maintenance",
    "reservations seen before they were answered",
    "disks that fail writes",
    "flushes that fail once",
    "pools lost for a while",
    "stalls",
    "stalls of all disks",
    "streams fenced",
    "probes answered",
    "yields",
    "crashes after a lost cache",
    "alerts of a lost cache",
    "recoveries between faults",
];

#[test]
fn random_runs_of_the_cluster_lose_nothing() {
    let search = Search {
        world: "cluster",
        default_seeds: 48,
        long_seeds: 1000,
        features: features::names(features::ALL),
        impossible: &[],
        rare_paths: REQUIRED_COVERAGE.to_vec(),
        run: |seed| Ok(features::exercised(&features::draw(seed, features::ALL), run(seed)?.0)),
    };
    search.run_selected();
}

#[test]
fn a_resync_ends_although_the_snapshots_change_faster_than_it_copies_a_chunk() {
    use Feature::*;
    let (counts, _) = run_features(
        249,
        &[
            Compression,
            Growth,
            Partitions,
            Crashes,
            Stalls,
            PoolLoss,
            MapDamage,
            WideHosts,
            FinalRollbacks,
            Tree,
        ],
    )
    .unwrap();
    assert!(!counts.contains_key("overloaded recoveries"), "it must end under load");
}

#[test]
fn commands_are_answered_in_time_after_a_resumed_term_over_a_lossy_link_and_by_nvme() {
    for seed in [32, 103_543_138, 1280] {
        run(seed).unwrap();
    }
}

#[test]
fn a_pool_that_is_slow_to_open_keeps_its_longer_chain() {
    assert!(run(105_270_066).unwrap().0.contains_key("pools that were slow to open"));
}

#[test]
fn a_resynced_node_completes_a_rollback_for_blocks_that_only_the_other_node_has() {
    use Feature::*;
    let faults = [Partitions, Crashes, Stalls, PlannedStops, LogFaults, PoolLoss, DiskFaults, FullPool];
    run_features(1856, &[&faults[..], &[Encryption, Growth, WideHosts, FinalRollbacks]].concat()).unwrap();
}

#[test]
#[ignore = "a long run; make test-full has it"]
fn compression_does_not_hold_up_a_rollback_while_merges_lack_space() {
    use Feature::*;
    let faults = [Partitions, Crashes, PlannedStops, LogFaults, PoolLoss, DiskFaults];
    let work = [WideHosts, Rollbacks, Clones, GroupRollbacks, RecoveryLines];
    run_features(3800, &[&[Tree, Compression][..], &faults, &work].concat()).unwrap();
}

#[test]
#[ignore = "a long run; make test-full has it"]
fn a_resync_and_a_rollback_end_once_snapshots_no_longer_fill_the_pools() {
    use Feature::*;
    let faults = [Growth, Partitions, Crashes, PlannedStops, LogFaults, PoolLoss, MapDamage];
    let work = [WideHosts, Rollbacks, Schedules, GroupRollbacks, MirrorChanges, Rotation, Tree];
    run_features(13, &[faults, work].concat()).unwrap();
}

#[test]
fn a_cluster_run_is_deterministic() {
    for seed in 1..=4 {
        assert_eq!(run(seed).unwrap().1, run(seed).unwrap().1);
    }
}
