//! Chooses among the operations on snapshots, recovery points and clones that the features of a run allow.

use std::cell::Cell;
use std::rc::Rc;

use super::{State, group_rollbacks, recovery_lines, schedules};
use crate::{Cluster, Feature, VOLUMES, micros};
use gemel_base::runtime::{LocalBoxFuture, Runtime};
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::SnapshotStore;
use gemel_volume::PruneRule;

/// Runs random snapshot operations on each volume until `is_ending`.
pub(crate) fn run_workload(cluster: &Rc<Cluster>, is_ending: &Rc<Cell<bool>>, working: &Rc<Cell<usize>>) {
    let spawn = |task: LocalBoxFuture<'static, ()>| {
        working.set(working.get() + 1);
        let working = working.clone();
        cluster.clock.spawn(Box::pin(async move {
            task.await;
            working.set(working.get() - 1);
        }));
    };
    for volume in VOLUMES {
        let (cluster, is_ending) = (cluster.clone(), is_ending.clone());
        spawn(Box::pin(async move {
            while !is_ending.get() {
                cluster.clock.sleep(micros(cluster.random.below(16_000))).await;
                random_operation(&cluster, volume).await;
            }
        }));
    }
    if cluster.has(Feature::Schedules) {
        let (cluster, is_ending) = (cluster.clone(), is_ending.clone());
        spawn(Box::pin(async move {
            schedules::run_workload(&cluster, VOLUMES[0], &is_ending).await;
        }));
    }
    if cluster.has(Feature::GroupRollbacks) {
        spawn(Box::pin(group_rollbacks::run_workload(cluster.clone(), is_ending.clone())));
    }
    if cluster.has(Feature::RecoveryLines) {
        spawn(Box::pin(recovery_lines::run_workload(cluster.clone(), is_ending.clone())));
    }
}

/// Rollbacks and schedules take snapshots beyond [`MAX_SNAPSHOTS`], so a long run can come to this.
pub(crate) fn fill_both_pools(cluster: &Cluster) -> bool {
    let usage = |node| Some(cluster.incarnation(node)?.data()?.store.usage());
    (0..2).all(|node| usage(node).is_some_and(|used| used.snapshot_bytes > used.capacity_bytes / 10 * 9))
}

/// Deletes the older snapshots, as the alert of a full pool advises.
pub(crate) async fn free_space(cluster: &Cluster) {
    for volume in VOLUMES {
        let there = cluster.snapshots.of(volume, State::There);
        for version in there.iter().rev().skip(MAX_SNAPSHOTS).filter_map(|known| known.version.get()) {
            cluster.drop_snapshot(volume, version).await;
        }
    }
}

async fn random_operation(cluster: &Cluster, volume: VolumeId) {
    let random = &cluster.random;
    if cluster.has(Feature::RecoveryLines) && random.below(5) == 0 {
        let since_ms = (cluster.clock.now().0 / 1000).saturating_sub(60_000);
        cluster.drop_recovery_points(volume, PruneRule::Before(since_ms)).await;
    }
    let there = cluster.snapshots.of(volume, State::There);
    let chosen = || there.get(random.index(there.len().max(1)));
    match random.below(12) {
        0..4 if there.len() < MAX_SNAPSHOTS => drop(cluster.take_snapshot(volume).await),
        4 => {
            if let Some(version) = chosen().and_then(|known| known.version.get()) {
                cluster.drop_snapshot(volume, version).await;
            }
        }
        5 => drop(cluster.check_list(volume).await),
        _ if cluster.has(Feature::Window) && random.below(3) == 0 => {
            if random.below(4) > 0 {
                cluster.take_recovery_point(volume).await;
            } else {
                let since_ms = (cluster.clock.now().0 / 1000).saturating_sub(random.below(100_000));
                let rule = if random.below(8) > 0 { PruneRule::Before(since_ms) } else { PruneRule::All };
                cluster.drop_recovery_points(volume, rule).await;
            }
        }
        6 if cluster.has(Feature::Rollbacks) => {
            if let Some(version) = chosen().and_then(|known| known.version.get()) {
                cluster.roll_back(volume, version).await;
            }
        }
        7 if cluster.has(Feature::FinalRollbacks) => {
            if let Some(version) = chosen().and_then(|known| known.version.get()) {
                roll_back_finally(cluster, volume, version).await;
            }
        }
        8..11 if cluster.has(Feature::Clones) => cluster.work_on_clones(volume).await,
        _ => {
            if let Some(known) = chosen() {
                cluster.read_snapshot(known, cluster.some_used()).await;
            }
        }
    }
}

/// Rolls back and drops the former state, so that the marker is renewed. Sometimes the replica misses that.
async fn roll_back_finally(cluster: &Cluster, volume: VolumeId, to: Version) -> Option<()> {
    let former = cluster.roll_back_keeping(volume, to).await?;
    cluster.drop_snapshot(volume, former).await;
    if cluster.has_faults.get() && cluster.has(Feature::Partitions) && cluster.random.below(3) == 0 {
        cluster.set_link(0, 1, false);
    }
    for _ in 0..150 {
        let served = cluster.served(volume)?;
        let mark = served.volume.rollback().ok()??.mark;
        let snapshots = cluster.incarnation(served.node)?.data()?.store.snapshots(volume).ok()?;
        if snapshots.iter().all(|entry| entry.version != mark) {
            cluster.count_event("rollback markers renewed");
            if cluster.in_sync(volume) == 1 {
                cluster.count_event("rollback markers renewed without the replica");
            }
            break;
        }
        cluster.clock.sleep(micros(200)).await;
    }
    Some(())
}

/// The maximum number of snapshots per volume.
const MAX_SNAPSHOTS: usize = 6;
