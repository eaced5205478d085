//! Random runs of the cluster: inject faults, let the cluster recover, then check that nothing was lost and that the
//! replicas are equal.
//!
//! `SEEDS=n` sets the number of seeds, `FIRST=n` the first one, and `SEED=n` runs a single seed. `HISTORY=1` prints the
//! trace of a failing seed.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{Either, select};

use super::hosts::{HOSTS, Host, Hosts, USED};
use super::room::Incarnation;
use super::{
    Cluster, NAMES, VOLUMES, WITNESS, growth, identity, micros, name, network, planned, snapshots, upgrade,
    verification,
};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_disk::{DiskErrorKind, Operation};
use gemel_store_api::BlockStore;
use gemel_store_sim::{COMPRESSED_SEEDS, LARGE_SEEDS, TREE_SEEDS};
use gemel_testkit::fault::{Effect, Fault, Frequency};

/// The time limit of a run.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a run reached each named situation.
pub(super) type CoverageCounts = BTreeMap<&'static str, u64>;

pub(super) fn run(seed: u64) -> Result<(CoverageCounts, u64), String> {
    run_with(seed, false, live)
}

/// Runs `workload` on a new cluster.
pub(super) fn run_with<F: Future<Output = Result<(), String>>>(
    seed: u64,
    is_orderly: bool,
    workload: impl FnOnce(Rc<Cluster>) -> F,
) -> Result<(CoverageCounts, u64), String> {
    let cluster = Cluster::new(seed, is_orderly);
    let (executor, clock) = (cluster.executor.clone(), cluster.clock.clone());
    let workload = Box::pin(workload(cluster.clone()));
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
    outcome.map_err(|problem| format!("seed {seed}: {problem}"))?;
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
    // In a third of the runs, one disk of one node may fail. In the others, all disks of a node may disappear.
    let failing = (random.below(3) == 0).then(|| random.index(2));
    for _ in 0..12 + random.below(10) {
        cluster.clock.sleep(micros(random.below(40_000))).await;
        cluster.check()?;
        inject_fault(&cluster, failing).await?;
        repair_some(&cluster)?;
    }
    finish(cluster, hosts).await
}

/// Lets the cluster recover, stops the hosts, and checks everything.
pub(super) async fn finish(cluster: Rc<Cluster>, hosts: Hosts) -> Result<(), String> {
    cluster.trace(|| "heal".to_owned());
    heal(&cluster).await?;
    cluster.trace(|| "stop".to_owned());
    cluster.until("the hosts stop", 4000, || hosts.stop()).await?;
    for index in 0..HOSTS {
        for volume in VOLUMES {
            read_all_blocks(&cluster, &Host::new(&cluster, HOSTS + index, volume)).await?;
        }
    }
    for volume in VOLUMES {
        cluster.read_all_snapshots(volume).await?;
        until_caught_up(&cluster, volume).await?;
        if cluster.setting.rolls_back {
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

/// Injects one random fault.
pub(super) async fn inject_fault(cluster: &Rc<Cluster>, failing: Option<usize>) -> Result<(), String> {
    let random = &cluster.random;
    let (node, member) = (random.index(2), random.index(3));
    upgrade::maybe_propose_new_command(cluster);
    growth::maybe_grow(cluster, node);
    match random.below(30) {
        0..2 => cluster.set_link(0, 1, false),
        2 => cluster.set_one_way_link(node, 1 - node, false),
        3..5 => cluster.crash(node),
        5 => cluster.kill(node),
        6 => {
            // A member can only send, or only receive.
            let sends = random.coin();
            cluster.set_isolated(member, sends, !sends);
        }
        7 => cluster.set_isolated(member, false, false),
        8 => {
            // A node is isolated for longer than lease expiry and failover take.
            cluster.set_isolated(node, false, false);
            cluster.clock.sleep(micros(40_000 + random.below(60_000))).await;
            cluster.check()?;
        }
        9 => {
            cluster.crash(0);
            cluster.crash(1);
        }
        10 if random.below(3) == 0 => (0..3).for_each(|member| cluster.crash(member)),
        10 => cluster.set_link(node, WITNESS, false),
        11 => cluster.crash(WITNESS),
        12..14 => cluster.set_paused(member, true),
        14..17 => hand_over(cluster),
        17 => stop_cleanly(cluster, node).await,
        18 if failing == Some(node) => fail_disk(cluster, node),
        19 if failing.is_none() && random.below(2) == 0 => {
            cluster.trace(|| format!("the disks of {} are gone", NAMES[node]));
            cluster.count_event("pools lost for a while");
            cluster.rooms[node].set_disks(false);
        }
        21 => {
            // All disks of a node are slow at once.
            cluster.count_event("stalls of all disks");
            let millis = [2, 8, 30, 100][random.index(4)];
            cluster.trace(|| format!("the disks of {} stall", NAMES[node]));
            cluster.rooms[node].stall(Instant(cluster.clock.now().0 + millis * 1_000_000));
            if random.coin() {
                hand_over(cluster);
            }
        }
        22..24 => {
            // A node crashes repeatedly, possibly while cut off from its peer.
            if random.coin() {
                cluster.set_link(0, 1, false);
            }
            for _ in 0..2 + random.below(2) {
                cluster.clock.sleep(micros(random.below(4000))).await;
                if random.coin() {
                    cluster.crash(node)
                } else {
                    cluster.kill(node)
                }
                cluster.clock.sleep(micros(random.below(2000))).await;
                cluster.start(node)?;
                cluster.clock.sleep(micros(random.below(40_000))).await;
            }
            if random.coin() {
                // The other node has to take over.
                cluster.crash(node);
                cluster.set_link(0, 1, true);
            }
        }
        24..26 => planned::shut_down_at_random(cluster).await,
        26..28 => {
            cluster.count_event("nodes in maintenance");
            planned::set_maintenance(cluster, node, random.below(3) > 0);
        }
        20 => {
            // A link that flaps.
            for _ in 0..3 + random.below(4) {
                cluster.set_link(0, 1, false);
                cluster.clock.sleep(micros(random.below(15_000))).await;
                cluster.set_link(0, 1, true);
                cluster.clock.sleep(micros(random.below(15_000))).await;
            }
        }
        28 => {
            cluster.trace(|| format!("the log of {} becomes unwritable", NAMES[member]));
            cluster.count_event("unwritable logs");
            cluster.rooms[member].file.set_broken(true);
        }
        29 if failing.is_none() => identity::swap_or_roll_back_pool(cluster, node).await?,
        _ => {}
    }
    Ok(())
}

/// Repairs some of the faults.
pub(super) fn repair_some(cluster: &Rc<Cluster>) -> Result<(), String> {
    let random = &cluster.random;
    let often = || random.below(3) > 0;
    for (one, other) in [(0, 1), (0, WITNESS), (1, WITNESS)] {
        if often() {
            cluster.set_link(one, other, true);
        }
    }
    for member in 0..3 {
        if often() {
            cluster.set_paused(member, false);
        }
        if often() {
            if member != WITNESS && often() {
                bring_disks_back(cluster, member);
            }
            cluster.repair_log(member);
            upgrade::maybe_upgrade(cluster, member);
            cluster.start(member)?;
        }
    }
    Ok(())
}

/// Reconnects a node's disks, and kills its process so that it restarts.
fn bring_disks_back(cluster: &Rc<Cluster>, node: usize) {
    if !cluster.rooms[node].has_disks() {
        cluster.kill(node);
        cluster.rooms[node].set_disks(true);
    }
}

pub(super) fn hand_over(cluster: &Rc<Cluster>) {
    let volume = VOLUMES[cluster.random.index(2)];
    for data in (0..2).filter_map(|node| cluster.incarnation(node)?.data()) {
        if data.node.hand_over(volume, "an administrator requested it") {
            cluster.count_event("moves begun");
        }
    }
}

/// Stops a node as the service manager does: the node hands over its volumes, releases its lease and exits.
pub(super) async fn stop_cleanly(cluster: &Rc<Cluster>, node: usize) {
    let Some(incarnation) = cluster.incarnation(node) else { return };
    let Some(data) = incarnation.data().filter(|_| !incarnation.world.is_paused()) else { return };
    cluster.trace(|| format!("{} stops", NAMES[node]));
    cluster.count_event("clean stops");
    let leaving: Vec<VolumeId> =
        VOLUMES.into_iter().filter(|volume| data.node.hand_over(*volume, "the node is stopping")).collect();
    let is_primary =
        |volume: &VolumeId| cluster.record(*volume).is_some_and(|record| record.primary == name(node));
    let _ = cluster.until("handed over", 10, || !leaving.iter().any(is_primary)).await;
    data.is_leaving.set(true);
    if cluster
        .incarnation(node)
        .is_some_and(|present| present.number == incarnation.number && !incarnation.world.is_paused())
    {
        data.publish_health();
    }
    let is_left = |volume: &VolumeId| {
        cluster.record(*volume).is_none_or(|record| record.primary == name(node) || record.in_sync.len() == 1)
    };
    let _ = cluster.until("left", 10, || VOLUMES.iter().all(is_left)).await;
    cluster.kill(node);
}

/// Injects a random fault into one disk. Parity covers it.
fn fail_disk(cluster: &Rc<Cluster>, node: usize) {
    let random = &cluster.random;
    let medium = &cluster.rooms[node].media[0];
    let failure = Effect::Fail(DiskErrorKind::Io(libc::EIO));
    let area = 0..medium.size_bytes();
    cluster.trace(|| format!("a disk of {} gets a fault", NAMES[node]));
    match random.below(7) {
        0 => {
            cluster.count_event("disks that fail writes");
            medium.inject(Fault::always(Operation::Write, failure));
        }
        1 => {
            cluster.count_event("flushes that fail once");
            medium.inject(Fault::once(Operation::Flush, failure));
        }
        2 => {
            cluster.count_event("disks that cannot be read");
            let frequency = Frequency::Chance { per_million: 300_000 };
            medium.inject(Fault { frequency, ..Fault::always(Operation::Read, failure) });
        }
        3 => {
            cluster.count_event("stalls");
            medium.inject(Fault::once(Operation::Write, Effect::Stall(micros(300_000))));
        }
        4 => {
            cluster.count_event("phantom writes");
            medium.inject(Fault::once(Operation::Write, Effect::Phantom).within(1 << 20..area.end));
        }
        5 => {
            cluster.count_event("rot");
            let start = (1 << 20) + random.below(area.end - (4 << 20));
            medium.rot(start / 4096 * 4096..start / 4096 * 4096 + (1 << 20));
        }
        _ => {
            cluster.count_event("latent errors");
            let start = (1 << 20) + random.below(area.end - (4 << 20));
            medium.make_unreadable(start / 4096 * 4096..start / 4096 * 4096 + (1 << 20));
        }
    }
}

/// Removes all faults, and waits until every volume is served and in sync again without intervention.
pub(super) async fn heal(cluster: &Rc<Cluster>) -> Result<(), String> {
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
        upgrade::finish_upgrade(cluster, member);
        cluster.start(member)?;
    }
    for node in 0..2 {
        let state = cluster.newest_state.borrow().clone();
        if state.nodes().any(|(known, record)| *known == name(node) && record.is_in_maintenance) {
            planned::set_maintenance(cluster, node, false);
        }
    }
    let is_well = |volume: &VolumeId| cluster.in_sync(*volume) == 2 && cluster.server(*volume).is_some();
    let has_recovered = || VOLUMES.iter().all(is_well) && network::are_mirrors_connected(cluster);
    let recovery = || cluster.until("the cluster recovers", 3000, has_recovered);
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
    outcome?;
    upgrade::until_upgraded(cluster).await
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
    for (first, count) in USED {
        for block in first..first + count {
            let mut tries = 0;
            loop {
                let server = cluster.server(host.volume);
                if let Some(node) = server
                    && host.read(node, (block * 8, 8)).await.is_some()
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
    for (first, count) in USED {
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
            return Err(format!(
                "the replicas of volume {} differ in the range from block {first} (I24)",
                volume.0
            ));
        }
    }
    cluster.compare_snapshots(volume).await
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// The situations that a full set of seeds must reach at least once.
const REQUIRED_COVERAGE: [&str; 59] = [
    "volumes verified",
    "snapshots taken during a rollback",
    "changes between snapshots checked",
    "foreign pools refused",
    "pools that were rolled back",
    "unwritable logs",
    "members upgraded",
    "clones read",
    "clones unlinked",
    "clones made independent",
    "writes to clones",
    "rollbacks",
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
];

#[test]
fn random_runs_of_the_cluster_lose_nothing() {
    run_seeds("cluster", CI_SEEDS, &REQUIRED_COVERAGE, run);
}

#[test]
fn random_runs_of_compressed_volumes_lose_nothing() {
    // Every other pool with a map on disk behaves as a large one.
    let run = |seed| run(seed | COMPRESSED_SEEDS | (seed % 2 * LARGE_SEEDS));
    run_seeds("compressed", CI_SEEDS / 4, &["pools opened with savings"], run);
}

/// Runs the seeds that the environment selects, or else `ci_seeds` of them, on two threads.
pub(super) fn run_seeds(
    world: &str,
    ci_seeds: u64,
    required: &[&str],
    run: fn(u64) -> Result<(CoverageCounts, u64), String>,
) {
    let (first, count) = match number("SEED") {
        Some(seed) => (seed, 1),
        None => (
            number("FIRST").unwrap_or(1 + gemel_test_support::seed_offset()),
            number("SEEDS").unwrap_or(ci_seeds),
        ),
    };
    // Pools of a typical size keep their map on disk. So do two runs in seven, unless specific seeds are requested.
    let is_mixed = number("SEED").or(number("FIRST")).is_none();
    let (next, all, failed) =
        (AtomicU64::new(first), Mutex::new(CoverageCounts::new()), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return;
            }
            let seed = if is_mixed && seed % 7 < 2 { seed + TREE_SEEDS } else { seed };
            match run(seed) {
                Ok((coverage_counts, _)) => {
                    let mut all = all.lock().unwrap();
                    coverage_counts
                        .into_iter()
                        .for_each(|(what, times)| *all.entry(what).or_insert(0) += times);
                }
                Err(problem) => {
                    println!("{problem}\n  replay: make sim WORLD={world} SEED={seed}");
                    failed.lock().unwrap().push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        scope.spawn(work);
    });
    let (all, failed) = (all.into_inner().unwrap(), failed.into_inner().unwrap());
    for (what, times) in &all {
        println!("{times:>10} {what}");
    }
    let never: Vec<_> = required.iter().filter(|what| !all.contains_key(**what)).collect();
    println!("{world}: {count} seeds, {} failed", failed.len());
    assert!(failed.is_empty(), "failing seeds: {failed:?}");
    assert!(count < COVERAGE_SEEDS || never.is_empty(), "never reached: {never:?}");
}

/// The number of seeds if `SEEDS` is not set, as in `make test`.
const CI_SEEDS: u64 = 60;
/// With at least this many seeds, as in `make test-full`, all of [`REQUIRED_COVERAGE`] must be reached.
const COVERAGE_SEEDS: u64 = 200;

#[test]
fn a_cluster_run_is_deterministic() {
    for seed in [1, 2, 3, TREE_SEEDS] {
        assert_eq!(run(seed).unwrap().1, run(seed).unwrap().1);
    }
}
