//! The random faults of a run, and their repair.

use std::rc::Rc;

use super::links::Quality;
use super::{Cluster, Feature, NAMES, VOLUMES, WITNESS, growth, identity, micros, name, planned, progress};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::VolumeId;
use gemel_disk::{DiskErrorKind, Operation};
use gemel_testkit::fault::{Effect, Fault, Frequency};

/// The node whose disks get faults. It never loses its whole pool.
pub(super) fn choose_failing(cluster: &Cluster) -> Option<usize> {
    cluster.has(Feature::DiskFaults).then(|| cluster.random.index(2))
}

/// Injects one random fault, of a kind that the run has.
pub(super) async fn inject_fault(cluster: &Rc<Cluster>, failing: Option<usize>) -> Result<(), String> {
    let random = &cluster.random;
    let (node, member) = (random.index(2), random.index(3));
    if cluster.has(Feature::Growth) {
        growth::maybe_grow(cluster, node);
    }
    if cluster.has(Feature::Rotation) {
        super::rotation::maybe_rotate(cluster, node)?;
    }
    let drawn = WEIGHTS.into_iter().filter(|(kind, _)| cluster.has(*kind));
    let kinds = Vec::from_iter(drawn.flat_map(|(kind, weight)| std::iter::repeat_n(kind, weight)));
    match kinds.get(random.index(kinds.len() + 1)) {
        Some(Feature::Partitions) => partition(cluster, node, member).await?,
        Some(Feature::SlowLinks) => {
            cluster.count_event("slow links");
            degrade_link(cluster, node, Quality::Slow { bytes_per_ms: 2000 << (2 * random.below(4)) }).await;
        }
        Some(Feature::LossyLinks) => {
            degrade_link(cluster, node, Quality::Lossy { percent: [1, 5, 15, 40][random.index(4)] }).await;
        }
        Some(Feature::FloodedLinks) => {
            degrade_link(cluster, node, Quality::Flooded { queue: micros(3000 << random.below(4)) }).await;
        }
        Some(Feature::LostCaches) => super::lost_cache::cut_power(cluster, node).await?,
        Some(Feature::Crashes) => crash(cluster, node).await?,
        Some(Feature::HangsInMoves) => progress::move_to_hanging_node(cluster).await?,
        Some(Feature::Stalls) if random.below(3) > 0 => cluster.set_paused(member, true),
        Some(Feature::Stalls) => {
            // All disks of a node are slow at once.
            cluster.count_event("stalls of all disks");
            let millis = [2, 8, 30, 100][random.index(4)];
            cluster.trace(|| format!("the disks of {} stall", NAMES[node]));
            cluster.rooms[node].stall(Instant(cluster.clock.now().0 + millis * 1_000_000));
            if random.coin() {
                hand_over(cluster);
            }
        }
        Some(Feature::PlannedStops) => match random.below(8) {
            0..3 => hand_over(cluster),
            3 => stop_cleanly(cluster, node).await,
            4..6 => planned::shut_down_at_random(cluster).await,
            _ => {
                cluster.count_event("nodes in maintenance");
                planned::set_maintenance(cluster, node, random.below(3) > 0);
            }
        },
        Some(Feature::LogFaults) => {
            cluster.trace(|| format!("the log of {} becomes unwritable", NAMES[member]));
            cluster.count_event("unwritable logs");
            cluster.rooms[member].file.set_broken(true);
        }
        Some(Feature::DiskFaults) => failing.into_iter().for_each(|node| fail_disk(cluster, node)),
        Some(Feature::PoolLoss) if failing == Some(node) => {}
        Some(Feature::PoolLoss) if random.below(3) == 0 => {
            cluster.trace(|| format!("the disks of {} are gone", NAMES[node]));
            cluster.count_event("pools lost for a while");
            cluster.rooms[node].set_disks(false);
        }
        Some(Feature::PoolLoss) => identity::swap_or_roll_back_pool(cluster, node).await?,
        _ => {}
    }
    Ok(())
}

/// Injects a few crashes and partitions, and repairs them. These cost no volume its only copy.
pub(super) async fn disturb(cluster: &Rc<Cluster>) -> Result<(), String> {
    let random = &cluster.random;
    let pause = || cluster.clock.sleep(micros(random.below(1000 << random.below(7))));
    for _ in 0..random.below(3) {
        cluster.has_faults.set(true);
        pause().await;
        match random.below(3) {
            0 => partition(cluster, random.index(2), random.index(3)).await?,
            _ => crash(cluster, random.index(2)).await?,
        }
        pause().await;
        cluster.has_faults.set(false);
        cluster.restore_network();
        (0..3).try_for_each(|member| cluster.start(member))?;
    }
    pause().await;
    cluster.check()
}

async fn partition(cluster: &Cluster, node: usize, member: usize) -> Result<(), String> {
    let random = &cluster.random;
    match random.below(8) {
        0..2 => cluster.set_link(0, 1, false),
        2 => cluster.set_one_way_link(node, 1 - node, false),
        3 => cluster.set_link(node, WITNESS, false),
        4 => cluster.set_isolated(member, false, false),
        5 => {
            // A member can only send, or only receive.
            let sends = random.coin();
            cluster.set_isolated(member, sends, !sends);
        }
        6 => {
            // A node is isolated for longer than lease expiry and failover take.
            cluster.set_isolated(node, false, false);
            cluster.clock.sleep(micros(40_000 + random.below(60_000))).await;
            cluster.check()?;
        }
        _ => {
            // A link that flaps.
            for _ in 0..3 + random.below(4) {
                cluster.set_link(0, 1, false);
                cluster.clock.sleep(micros(random.below(15_000))).await;
                cluster.set_link(0, 1, true);
                cluster.clock.sleep(micros(random.below(15_000))).await;
            }
        }
    }
    Ok(())
}

/// Makes a link of a node bad for a while, in one direction or in both. It is usually the one to the other node.
async fn degrade_link(cluster: &Cluster, node: usize, quality: Quality) {
    let random = &cluster.random;
    let other = if random.below(5) == 0 { WITNESS } else { 1 - node };
    cluster.set_quality(node, other, quality);
    if random.coin() {
        cluster.set_quality(other, node, quality);
    }
    cluster.clock.sleep(micros(random.below(80_000))).await;
}

async fn crash(cluster: &Rc<Cluster>, node: usize) -> Result<(), String> {
    let random = &cluster.random;
    match random.below(15) {
        0..4 => cluster.crash(node),
        4..6 => cluster.kill(node),
        6..8 => (0..2).for_each(|node| cluster.crash(node)),
        8 => (0..3).for_each(|member| cluster.crash(member)),
        9..11 => cluster.crash(WITNESS),
        _ => {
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
            cluster.restore_quality(one, other);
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
            cluster.start(member)?;
        }
    }
    Ok(())
}

/// Reconnects a node's disks, and kills its process so that it restarts.
pub(super) fn bring_disks_back(cluster: &Rc<Cluster>, node: usize) {
    if !cluster.rooms[node].has_disks() {
        cluster.kill(node);
        cluster.rooms[node].set_disks(true);
    }
}

fn hand_over(cluster: &Rc<Cluster>) {
    let volume = VOLUMES[cluster.random.index(2)];
    for data in (0..2).filter_map(|node| cluster.incarnation(node)?.data()) {
        if data.node.hand_over(volume, "an administrator requested it".into()) {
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
    let leaving: Vec<VolumeId> = VOLUMES
        .into_iter()
        .filter(|volume| data.node.hand_over(*volume, "the node is stopping".into()))
        .collect();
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
    let medium =
        &cluster.rooms[node].media[random.index(1 + usize::from(cluster.has(Feature::DoubleParity)))];
    let failure = Effect::Fail(DiskErrorKind::Io(libc::EIO));
    let area = 0..medium.size_bytes();
    cluster.trace(|| format!("a disk of {} gets a fault", NAMES[node]));
    cluster.count_event("disk faults");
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

/// How often each kind of fault occurs.
const WEIGHTS: [(Feature, usize); 12] = [
    (Feature::Partitions, 8),
    (Feature::Crashes, 7),
    (Feature::Stalls, 3),
    (Feature::PlannedStops, 8),
    (Feature::LogFaults, 1),
    (Feature::DiskFaults, 2),
    (Feature::PoolLoss, 2),
    (Feature::SlowLinks, 3),
    (Feature::LossyLinks, 3),
    (Feature::FloodedLinks, 3),
    (Feature::LostCaches, 5),
    (Feature::HangsInMoves, 5),
];
