//! Planned operations at awkward times: volume moves and cluster shutdowns.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::hosts::Host;
use super::runs::{compare, heal, read_all_blocks, until_caught_up};
use super::scenarios::try_scenario;
use super::{Cluster, NAMES, VOLUMES, micros, name};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::VolumeId;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::{Transition, VolumeRecord};

const VOLUME: VolumeId = VOLUMES[0];
/// The initial primary and the initial secondary.
const P: usize = 0;
const S: usize = 1;

/// Asks `node` to hand the volume over. Returns whether it accepted.
pub(super) fn hand_over(cluster: &Cluster, node: usize) -> bool {
    let data = cluster.incarnation(node).and_then(|incarnation| incarnation.data());
    data.is_some_and(|data| data.node.hand_over(VOLUME, "an administrator requested it".into()))
}

/// Polls at short intervals, for conditions that hold only briefly.
async fn until(cluster: &Rc<Cluster>, what: &str, condition: impl Fn() -> bool) {
    for _ in 0..200_000 {
        if condition() {
            return;
        }
        cluster.clock.sleep(micros(5)).await;
    }
    panic!("timed out waiting until {what}");
}

#[test]
fn a_move_is_not_forgotten_while_the_new_primarys_stream_begins() {
    let run = |cluster: Rc<Cluster>| async move {
        assert!(hand_over(&cluster, P));
        until(&cluster, "the change is committed", || cluster.record(VOLUME).unwrap().primary == name(S))
            .await;
        // The former primary responds late, so the new primary's stream gets no response for a while.
        cluster.set_paused(P, true);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(hand_over(&cluster, S), "the volume record lists both as in sync");
        cluster.clock.sleep(micros(2000)).await;
        cluster.set_paused(P, false);
        until(&cluster, "it is back", || cluster.serves(P, VOLUME)).await;
        assert_eq!(cluster.in_sync(VOLUME), 2);
    };
    try_scenario(1, run).unwrap_or_else(|problem| panic!("{problem}"));
}

#[test]
fn a_move_that_could_not_be_drained_in_time_is_tried_again() {
    planned(|cluster| async move {
        let one = host(&cluster, 0);
        assert!(one.write(P, (0, 8)).await);
        // The disk writes in flight take longer than hosts may wait for a move.
        cluster.rooms[P].stall(Instant(cluster.clock.now().0 + 25_000_000));
        let data = cluster.incarnation(P).unwrap().data().unwrap();
        let written = || data.store.statistics().written_blocks.get();
        let (writes, earlier) = (one.clone(), written());
        cluster.clock.spawn(Box::pin(async move {
            writes.write(P, (8, 8)).await;
        }));
        until(&cluster, "the write has arrived", || written() > earlier).await;
        let before = cluster.record(VOLUME).unwrap().epoch;
        assert!(hand_over(&cluster, P));
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        let record = cluster.record(VOLUME).unwrap();
        assert_eq!(record.began_by, Some(Transition::Move));
        assert!(record.epoch > before + 1, "the first attempt was abandoned, in an epoch of its own");
        heals(&cluster).await;
    });
}

/// An hour of cluster time, which is longer than any scenario.
const FOREVER: Duration = Duration::from_secs(36);
const BOTH: [usize; 2] = [P, S];

fn stop_on_purpose(cluster: &Cluster, nodes: &[usize], how_long: Duration) {
    for data in nodes.iter().filter_map(|node| cluster.incarnation(*node)?.data()) {
        data.node.stop_on_purpose(how_long);
    }
}

fn all(cluster: &Cluster, is_so: impl Fn(&VolumeRecord) -> bool) -> bool {
    VOLUMES.iter().all(|volume| cluster.record(*volume).is_some_and(|record| is_so(&record)))
}

/// Shuts the cluster down at an arbitrary point, as `gemel cluster shutdown` does. The client may disappear before the
/// shutdown is complete. After a complete one, the processes exit cleanly, keep running, or lose power.
pub(super) async fn shut_down_at_random(cluster: &Rc<Cluster>) {
    let random = &cluster.random;
    let is_well =
        |node: &usize| cluster.incarnation(*node).is_some_and(|incarnation| !incarnation.world.is_paused());
    cluster.trace(|| "the cluster is switched off".to_owned());
    cluster.count_event("cluster shutdowns requested");
    for _ in 0..random.below(80) {
        let there: Vec<usize> = BOTH.into_iter().filter(is_well).collect();
        stop_on_purpose(cluster, &there, Duration::from_millis(50));
        if all(cluster, VolumeRecord::is_certified) {
            break;
        }
        cluster.clock.sleep(micros(1000)).await;
    }
    if !all(cluster, VolumeRecord::is_certified) {
        return;
    }
    cluster.count_event("cluster shutdowns");
    match random.below(4) {
        0 => BOTH.into_iter().for_each(|node| cluster.crash(node)),
        1 => {}
        _ => {
            let first = random.index(2);
            for node in [first, 1 - first].into_iter().filter(is_well) {
                let Some(data) = cluster.incarnation(node).and_then(|incarnation| incarnation.data()) else {
                    continue;
                };
                data.is_leaving.set(true);
                data.publish_health();
                cluster.clock.sleep(micros(random.below(3000))).await;
                cluster.kill(node);
            }
        }
    }
}

/// Puts a node into maintenance mode, or takes it out.
pub(super) fn set_maintenance(cluster: &Cluster, node: usize, is_on: bool) {
    let incarnations = (0..3).filter_map(|member| cluster.incarnation(member));
    if let Some(incarnation) = incarnations.into_iter().find(|incarnation| !incarnation.world.is_paused()) {
        cluster.trace(|| format!("{} in maintenance: {is_on}", NAMES[node]));
        drop(incarnation.member.propose(Command::SetMaintenance { node: name(node), is_on }));
    }
}

/// Stops every volume, then ends both processes in turn.
async fn switch_off(cluster: &Rc<Cluster>) {
    stop_on_purpose(cluster, &BOTH, FOREVER);
    until(cluster, "all volumes are stopped", || all(cluster, VolumeRecord::is_certified)).await;
    for node in [S, P] {
        let data = cluster.incarnation(node).and_then(|incarnation| incarnation.data()).unwrap();
        data.is_leaving.set(true);
        data.publish_health();
        cluster.clock.sleep(micros(2000)).await;
        cluster.kill(node);
    }
    assert!(all(cluster, VolumeRecord::is_certified), "no epoch has begun since");
}

fn host(cluster: &Rc<Cluster>, index: usize) -> Rc<Host> {
    let host = Host::new(cluster, index, VOLUME);
    host.timeout.set(Some(Duration::from_secs(2)));
    host
}

async fn heals(cluster: &Rc<Cluster>) {
    heal(cluster).await.unwrap();
    read_all_blocks(cluster, &Host::new(cluster, 9, VOLUME)).await.unwrap();
    until_caught_up(cluster, VOLUME).await.unwrap();
    compare(cluster, VOLUME).await.unwrap();
}

fn planned<F: Future<Output = ()>>(run: impl Fn(Rc<Cluster>) -> F) {
    try_all(run).unwrap_or_else(|problem| panic!("{problem}"));
}

/// Runs a scenario with a few seeds.
pub(super) fn try_all<F: Future<Output = ()>>(run: impl Fn(Rc<Cluster>) -> F) -> Result<(), String> {
    (1..4).try_for_each(|seed| try_scenario(seed, &run).map_err(|problem| format!("seed {seed}: {problem}")))
}

#[test]
fn after_a_planned_stop_either_room_starts_with_only_the_witness() {
    for first in BOTH {
        planned(|cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            assert!(one.write(P, (0, 8)).await);
            switch_off(&cluster).await;
            cluster.start(first).unwrap();
            until(&cluster, "it runs solo", || cluster.serves(first, VOLUME) && cluster.in_sync(VOLUME) == 1)
                .await;
            assert!(other.read(first, (0, 8)).await.is_some());
            assert!(other.write(first, (8, 8)).await);
            // The shutdown certificate is consumed, so the other room must not serve its replica alone.
            cluster.crash(first);
            cluster.start(1 - first).unwrap();
            cluster.clock.sleep(Duration::from_millis(100)).await;
            assert!(!cluster.serves(1 - first, VOLUME), "it lacks a write");
            cluster.start(first).unwrap();
            until(&cluster, "both are in sync", || all(&cluster, |record| record.in_sync.len() == 2)).await;
            heals(&cluster).await;
        });
    }
}

#[test]
fn after_a_planned_stop_both_nodes_start_without_a_resync() {
    planned(|cluster| async move {
        assert!(host(&cluster, 0).write(P, (0, 8)).await);
        switch_off(&cluster).await;
        cluster.start(S).unwrap();
        cluster.start(P).unwrap();
        let is_started = |record: &VolumeRecord| record.began_by == Some(Transition::Start);
        let is_served = || VOLUMES.iter().all(|volume| cluster.server(*volume).is_some());
        until(&cluster, "all volumes are served", is_served).await;
        until_caught_up(&cluster, VOLUME).await.unwrap();
        assert!(all(&cluster, |record| is_started(record) && record.in_sync.len() == 2));
        heals(&cluster).await;
    });
}

#[test]
fn a_solo_volume_is_started_only_by_its_node() {
    planned(|cluster| async move {
        let one = host(&cluster, 0);
        cluster.crash(S);
        until(&cluster, "the first node runs solo", || cluster.in_sync(VOLUME) == 1).await;
        assert!(one.write(P, (0, 8)).await);
        stop_on_purpose(&cluster, &[P], FOREVER);
        cluster.clock.sleep(Duration::from_millis(20)).await;
        assert_eq!(
            cluster.record(VOLUME).unwrap().began_by,
            Some(Transition::Shrink),
            "a solo volume gets no certificate"
        );
        cluster.kill(P);
        cluster.start(S).unwrap();
        cluster.clock.sleep(Duration::from_millis(100)).await;
        assert!(!cluster.serves(S, VOLUME));
        cluster.start(P).unwrap();
        until(&cluster, "it serves", || cluster.serves(P, VOLUME)).await;
        heals(&cluster).await;
    });
}

#[test]
fn an_abandoned_planned_stop_expires() {
    planned(|cluster| async move {
        let one = host(&cluster, 0);
        assert!(one.write(P, (0, 8)).await);
        // The client disappears and does not renew the request.
        stop_on_purpose(&cluster, &BOTH, Duration::from_millis(50));
        until(&cluster, "all volumes are stopped", || all(&cluster, VolumeRecord::is_certified)).await;
        assert!(cluster.server(VOLUME).is_none());
        until(&cluster, "it is served again", || cluster.serves(P, VOLUME)).await;
        assert!(one.write(P, (8, 8)).await);
        assert_eq!(cluster.in_sync(VOLUME), 2);
        heals(&cluster).await;
    });
}

#[test]
fn a_node_that_dies_in_the_middle_of_a_stop_costs_nothing() {
    for dies in BOTH {
        for after in [0, 300, 1500] {
            planned(|cluster| async move {
                let one = host(&cluster, 0);
                assert!(one.write(P, (0, 8)).await);
                let writing = one.clone();
                cluster.clock.spawn(Box::pin(async move {
                    let _ = writing.write(P, (8, 8)).await;
                }));
                stop_on_purpose(&cluster, &BOTH, Duration::from_millis(50));
                cluster.clock.sleep(micros(after)).await;
                cluster.crash(dies);
                let other = 1 - dies;
                until(&cluster, "the other node serves", || cluster.serves(other, VOLUME)).await;
                assert!(host(&cluster, 1).read(other, (0, 8)).await.is_some());
                heals(&cluster).await;
            });
        }
    }
}

/// The epoch that begins from a shutdown certificate consumes it. After a crash, writes that only the primary has are
/// in doubt and must not be read before they are settled.
pub(super) async fn a_certificate_that_was_used(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, (0, 8)).await);
    switch_off(&cluster).await;
    cluster.start(P).unwrap();
    cluster.start(S).unwrap();
    until(&cluster, "the first node serves", || cluster.serves(P, VOLUME) && cluster.in_sync(VOLUME) == 2)
        .await;
    until_caught_up(&cluster, VOLUME).await.unwrap();
    cluster.set_link(P, S, false);
    let (in_doubt, writing) = (Rc::new(Cell::new(None)), one.clone());
    let slot = in_doubt.clone();
    cluster.clock.spawn(Box::pin(async move { slot.set(Some(writing.write(P, (0, 8)).await)) }));
    cluster.clock.sleep(micros(1000)).await;
    cluster.kill(P);
    cluster.start(P).unwrap();
    until(&cluster, "the first node serves again", || cluster.serves(P, VOLUME)).await;
    let is_both = cluster.in_sync(VOLUME) == 2;
    assert!(other.read(P, (0, 8)).await.is_some());
    cluster.crash(P);
    assert_ne!(in_doubt.get(), Some(true));
    cluster.restore_network();
    if is_both {
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.read(S, (0, 8)).await.is_some());
    }
    heals(&cluster).await;
}

#[test]
fn a_certificate_counts_once() {
    planned(a_certificate_that_was_used);
}
