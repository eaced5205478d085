//! Named failure scenarios that the cluster must survive, and their shared helpers. The numbers are those of the
//! project's list of scenarios; docs/internals/simulator.md says where the others are tested. The volume's home is the first
//! node.

mod dead_ends;
mod disks;
mod failover;
mod groups;
mod hosts;
mod identity;
mod incarnations;
mod lost_cache;
mod map_repair;
mod migration;
mod recovery_points;
mod resync;
mod rollback;
mod rooms;
mod schedules;
mod slow_links;
mod snapshots;
mod verification;
mod versions;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

pub(super) use self::failover::{
    a_late_local_snapshot, a_lease_that_comes_with_the_deposition, a_move_with_a_write_in_flight,
    a_paused_primary, a_primary_that_seems_dead, a_promise_and_a_crash, a_read_of_a_write_in_doubt,
    a_read_of_a_write_in_flight, a_read_past_the_unit, a_write_while_an_expansion_is_proposed,
};
pub(super) use self::groups::a_group_of_both_nodes;
pub(super) use self::incarnations::{
    epochs_handed_to_previous_incarnations, epochs_of_previous_incarnations,
};
pub(super) use self::lost_cache::{a_lost_cache_in_a_power_cut, a_torn_append_that_was_acknowledged};
pub(super) use self::recovery_points::{
    a_crash_while_recovery_points_are_dropped, a_window_through_a_failover,
};
pub(super) use self::rollback::{
    a_kept_state_in_a_rollback, a_resync_that_passes_a_rollback, reads_while_a_rollback_is_in_flight,
    snapshots_during_a_rollback,
};
pub(super) use self::schedules::{schedules_and_clocks_that_jump, several_schedules};
pub(super) use self::snapshots::{
    a_protected_snapshot_and_a_force, a_protected_snapshot_and_a_force_in_a_resync,
};
use super::hosts::Host;
use super::runs::{compare, heal, read_all_blocks, run_with, until_caught_up};
use super::{Cluster, Feature, VOLUMES, WITNESS, micros, name};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::{Transition, Watermark};
use gemel_disk::{DiskErrorKind, Operation};
use gemel_pair::ForceRefused;
use gemel_store_api::BlockStore;
use gemel_testkit::fault::{Effect, Fault};

const VOLUME: VolumeId = VOLUMES[0];
/// The initial primary and the initial secondary.
const P: usize = 0;
const S: usize = 1;

/// Runs a scenario on a running cluster whose volume is served and in sync.
fn scenario<F: Future<Output = ()>>(run: impl FnOnce(Rc<Cluster>) -> F) {
    try_scenario(1, run).unwrap_or_else(|problem| panic!("{problem}"));
}

pub(super) fn try_scenario<F: Future<Output = ()>>(
    seed: u64,
    run: impl FnOnce(Rc<Cluster>) -> F,
) -> Result<(), String> {
    try_scenario_with(seed, &[], run)
}

fn try_scenario_with<F: Future<Output = ()>>(
    seed: u64,
    features: &[Feature],
    run: impl FnOnce(Rc<Cluster>) -> F,
) -> Result<(), String> {
    let outcome = run_with(seed, true, features, |cluster| async move {
        until_first_node_serves(&cluster).await?;
        run(cluster.clone()).await;
        cluster.oracle.check(&cluster.snapshots)?;
        cluster.check_reservations()
    });
    outcome.map(drop)
}

async fn until_first_node_serves(cluster: &Rc<Cluster>) -> Result<(), String> {
    cluster.bootstrap().await?;
    cluster
        .until("the first node serves", 200, || cluster.serves(P, VOLUME) && cluster.in_sync(VOLUME) == 2)
        .await
}

async fn until(cluster: &Rc<Cluster>, what: &str, condition: impl Fn() -> bool) {
    cluster.poll_until(what, 1000, &condition).await.unwrap();
}

async fn pass(cluster: &Cluster, millis: u64) {
    cluster.clock.sleep(Duration::from_millis(millis)).await;
}

/// A host with a long timeout.
fn host(cluster: &Rc<Cluster>, index: usize) -> Rc<Host> {
    let host = Host::new(cluster, index, VOLUME);
    host.timeout.set(Some(Duration::from_secs(2)));
    host
}

fn sectors(block: u64) -> (u64, u64) {
    (block * 8, 8)
}

/// Starts a write in the background.
fn begin_write(cluster: &Cluster, host: &Rc<Host>, node: usize, block: u64) -> Rc<Cell<Option<bool>>> {
    let outcome = Rc::new(Cell::new(None));
    let (slot, host) = (outcome.clone(), host.clone());
    cluster.clock.spawn(Box::pin(async move { slot.set(Some(host.write(node, sectors(block)).await)) }));
    outcome
}

async fn heals(cluster: &Rc<Cluster>) {
    heal(cluster).await.unwrap();
    read_all_blocks(cluster, &Host::new(cluster, 9, VOLUME)).await.unwrap();
    until_caught_up(cluster, VOLUME).await.unwrap();
    compare(cluster, VOLUME).await.unwrap();
}

/// Makes `member` the consensus leader.
async fn lead(cluster: &Rc<Cluster>, member: usize) {
    let leads = |member: usize| {
        cluster.incarnation(member).is_some_and(|incarnation| incarnation.member.view().leadership.may_decide)
    };
    for _ in 0..40 {
        if leads(member) {
            // Let all members learn of the new leader.
            return pass(cluster, 30).await;
        }
        for other in (0..3).filter(|other| *other != member && leads(*other)) {
            cluster.set_isolated(other, false, false);
            pass(cluster, 25).await;
        }
        cluster.restore_network();
        pass(cluster, 30).await;
    }
    panic!("the member never became the leader");
}

/// Cuts the secondary's power and waits until the primary runs solo.
async fn lose_replica(cluster: &Rc<Cluster>) {
    cluster.crash(S);
    until(cluster, "the first node runs solo", || cluster.in_sync(VOLUME) == 1 && cluster.serves(P, VOLUME))
        .await;
}

/// Waits for the watermark of acknowledged writes, which is recorded within a second.
async fn record_watermarks(cluster: &Rc<Cluster>) {
    pass(cluster, 40).await;
    assert_ne!(cluster.record(VOLUME).unwrap().watermark, Watermark::default());
}

fn problem(cluster: &Cluster, node: usize) -> Option<String> {
    cluster.incarnation(node)?.data()?.node.report(VOLUME)?.problem.map(|problem| problem.to_string())
}

async fn force(cluster: &Cluster, node: usize) -> Result<(), ForceRefused> {
    cluster.incarnation(node).unwrap().data().unwrap().node.force(VOLUME).await
}
