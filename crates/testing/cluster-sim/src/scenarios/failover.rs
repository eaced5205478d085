//! Primaries that crash, are partitioned, stall or hand over: which node continues, and with which data.

use futures::future::join;

use super::*;
use crate::planned::hand_over;
use gemel_base::read_plan::ReadMode;
use gemel_cluster::state::import::{Import, ImportPhase};
use gemel_volume::device::BlockDevice;

#[test]
fn scenario_01_a_primary_dies_with_a_write_in_flight() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.set_paused(S, true);
        let second = begin_write(&cluster, &one, P, 1);
        pass(&cluster, 2).await;
        assert_eq!(second.get(), None, "the replica has not answered");
        cluster.crash(P);
        cluster.set_paused(S, false);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        for block in [0, 1, 1] {
            assert!(other.read(S, sectors(block)).await.is_some());
        }
        heals(&cluster).await;
    });
}

#[test]
fn scenario_02_the_link_is_cut_and_one_proposal_wins() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        cluster.set_link(P, S, false);
        let during = begin_write(&cluster, &one, P, 0);
        until(&cluster, "one node runs solo", || cluster.in_sync(VOLUME) == 1).await;
        until(&cluster, "it serves", || cluster.server(VOLUME).is_some()).await;
        until(&cluster, "the write has ended", || during.get().is_some()).await;
        heals(&cluster).await;
    });
}

#[test]
fn scenario_03_an_isolated_primary_acknowledges_nothing() {
    scenario(|cluster| async move {
        let (attached, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(attached.write(P, sectors(1)).await);
        cluster.set_isolated(P, false, false);
        let during = begin_write(&cluster, &attached, P, 0);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.write(S, sectors(1)).await);
        attached.timeout.set(Some(Duration::from_millis(60)));
        assert_eq!(attached.read(P, sectors(1)).await, None, "nothing is read without a lease");
        assert_ne!(during.get(), Some(true));
        heals(&cluster).await;
    });
}

#[test]
fn scenario_04_a_shrink_that_commits_late_acknowledges_nothing_before() {
    scenario(|cluster| async move {
        lead(&cluster, P).await;
        until(&cluster, "the volume is served and in sync", || {
            cluster.serves(P, VOLUME) && cluster.in_sync(VOLUME) == 2
        })
        .await;
        let one = host(&cluster, 0);
        // The leader receives the proposal but cannot replicate it.
        cluster.cut_after_proposal.set(&[(P, WITNESS)]);
        cluster.set_paused(S, true);
        let during = begin_write(&cluster, &one, P, 0);
        until(&cluster, "the shrink is proposed", || cluster.cut_after_proposal.get().is_empty()).await;
        pass(&cluster, 300).await;
        // The host is redirected to the other node, and its write is never acknowledged.
        assert_eq!((during.get(), cluster.in_sync(VOLUME)), (Some(false), 2));
        cluster.restore_network();
        until(&cluster, "the set is smaller", || cluster.in_sync(VOLUME) == 1).await;
        heals(&cluster).await;
    });
}

#[test]
fn scenario_05_an_expansion_of_which_the_primary_never_hears() {
    scenario(|cluster| async move {
        lead(&cluster, P).await;
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        lose_replica(&cluster).await;
        assert!(one.write(P, sectors(0)).await);
        cluster.cut_after_proposal.set(&[(WITNESS, P), (S, P)]);
        cluster.start(S).unwrap();
        until(&cluster, "the expansion is committed", || cluster.in_sync(VOLUME) == 2).await;
        let alone = begin_write(&cluster, &one, P, 1);
        until(&cluster, "the other node takes over", || cluster.serves(S, VOLUME)).await;
        assert_ne!(alone.get(), Some(true), "the first node needs both replicas");
        for block in [0, 1] {
            assert!(other.read(S, sectors(block)).await.is_some());
        }
        assert!(other.write(S, sectors(1)).await);
        heals(&cluster).await;
    });
}

/// The replica misses a write that comes between the proposal of the larger set and its commit, and then takes over.
pub(crate) async fn a_write_while_an_expansion_is_proposed(cluster: Rc<Cluster>) {
    lead(&cluster, P).await;
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    lose_replica(&cluster).await;
    assert!(one.write(P, sectors(0)).await);
    cluster.hold_next_of_first[P].set(Some(Duration::from_millis(5)));
    cluster.start(S).unwrap();
    until(&cluster, "the expansion is proposed", || cluster.hold_next_of_first[P].get().is_none()).await;
    cluster.set_one_way_link(P, S, false);
    begin_write(&cluster, &one, P, 0);
    until(&cluster, "it is committed", || cluster.in_sync(VOLUME) == 2).await;
    cluster.crash(P);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(other.read(S, sectors(0)).await.is_some());
}

#[test]
fn a_write_needs_both_from_the_proposal_of_an_expansion_on() {
    scenario(a_write_while_an_expansion_is_proposed);
}

/// A paused primary with a queued write resumes, finds that it was replaced, and stops serving.
pub(crate) async fn a_paused_primary(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(3)).await);
    cluster.set_paused(P, true);
    let queued = begin_write(&cluster, &one, P, 0);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(other.write(S, sectors(0)).await);
    pass(&cluster, 600).await;
    cluster.set_paused(P, false);
    one.timeout.set(Some(Duration::from_millis(40)));
    let stops_at_once = async {
        let epoch = cluster.record(VOLUME).unwrap().epoch;
        let report = || cluster.incarnation(P)?.data()?.node.report(VOLUME);
        let knows = || report().is_some_and(|report| report.epoch >= epoch);
        until(&cluster, "the old primary knows that it was replaced", knows).await;
        // Much later, it would also give up because it has no lease (`Timeouts::isolation`).
        pass(&cluster, 2).await;
        assert_eq!(queued.get(), Some(false), "a replaced primary refuses the commands that it holds");
    };
    assert_eq!(join(one.read(P, sectors(0)), stops_at_once).await.0, None);
    heals(&cluster).await;
}

#[test]
fn scenario_06_a_paused_primary_is_replaced_and_its_writes_are_undone() {
    scenario(a_paused_primary);
}

/// The old primary's local writes reach its disks after the new primary has written the same blocks.
async fn a_late_local_write(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(0)).await);
    cluster.rooms[P].stall(Instant(cluster.clock.now().0 + 150_000_000));
    let late: Vec<_> = (0..4).map(|block| begin_write(&cluster, &one, P, block)).collect();
    pass(&cluster, 1).await;
    cluster.set_isolated(P, false, false);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    for block in 0..4 {
        assert!(other.write(S, sectors(block)).await);
    }
    cluster.restore_network();
    until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
    assert!(late.iter().all(|late| late.get() != Some(true)));
    pass(&cluster, 100).await;
    heals(&cluster).await;
}

#[test]
fn scenario_07_a_deposed_primarys_local_writes_end_before_anything_newer() {
    scenario(a_late_local_write);
}

/// The secondary promises the next epoch and crashes. Then the primary becomes reachable again.
pub(crate) async fn a_promise_and_a_crash(cluster: Rc<Cluster>) {
    let one = host(&cluster, 0);
    assert!(one.write(P, sectors(0)).await);
    let epoch = cluster.record(VOLUME).unwrap().epoch;
    cluster.hold_next_proposal[S].set(Some(Duration::from_millis(500)));
    cluster.set_isolated(P, false, false);
    until(&cluster, "the other node promises", || cluster.oracle.promised_by(S, VOLUME) > epoch).await;
    cluster.crash(S);
    cluster.set_isolated(WITNESS, false, false);
    cluster.set_link(P, S, true);
    let during = begin_write(&cluster, &one, P, 1);
    cluster.start(S).unwrap();
    pass(&cluster, 8).await;
    cluster.restore_network();
    until(&cluster, "another epoch", || cluster.record(VOLUME).unwrap().epoch > epoch).await;
    until(&cluster, "the write has ended", || during.get().is_some()).await;
    heals(&cluster).await;
}

#[test]
fn scenario_13_a_promise_outlives_a_crash() {
    scenario(a_promise_and_a_crash);
}

#[test]
fn scenario_14_a_restarted_primary_begins_an_epoch() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        let before = cluster.record(VOLUME).unwrap().epoch;
        let in_doubt = begin_write(&cluster, &one, P, 1);
        cluster.clock.sleep(micros(200)).await;
        cluster.crash(P);
        cluster.start(P).unwrap();
        until(&cluster, "a node serves", || cluster.server(VOLUME).is_some()).await;
        assert!(cluster.record(VOLUME).unwrap().epoch > before);
        assert_ne!(in_doubt.get(), Some(true));
        let server = cluster.server(VOLUME).unwrap();
        assert!(other.read(server, sectors(1)).await.is_some());
        heals(&cluster).await;
    });
}

#[test]
fn a_volume_leaves_a_node_in_maintenance_and_returns_home() {
    scenario(|cluster| async move {
        let propose = |command: Command| drop(cluster.incarnation(S).unwrap().member.propose(command));
        propose(Command::SetMaintenance { node: name(P), is_on: true });
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        let volume = cluster.record(VOLUME).unwrap().name;
        propose(Command::SetHome { volume: volume.into(), home: Some(name(P)) });
        pass(&cluster, 200).await;
        assert!(cluster.serves(S, VOLUME), "its home node is in maintenance");
        propose(Command::SetMaintenance { node: name(P), is_on: false });
        until(&cluster, "it is at home", || cluster.serves(P, VOLUME)).await;
        heals(&cluster).await;
    });
}

#[test]
fn a_volume_fails_back_only_after_its_import() {
    scenario(|cluster| async move {
        let propose = |command: Command| drop(cluster.incarnation(P).unwrap().member.propose(command));
        let import = Some(Import { id: 0, is_new_volume: false, phase: ImportPhase::Writing });
        propose(Command::SetImport { volume: VOLUME, expected: None, import });
        until(&cluster, "the import is recorded", || cluster.record(VOLUME).unwrap().import == import).await;
        propose(Command::SetHome {
            volume: cluster.record(VOLUME).unwrap().name.into(),
            home: Some(name(S)),
        });
        pass(&cluster, 400).await;
        assert!(cluster.serves(P, VOLUME), "a move would end the import");
        propose(Command::SetImport { volume: VOLUME, expected: import, import: None });
        until(&cluster, "it is at home", || cluster.serves(S, VOLUME)).await;
        heals(&cluster).await;
    });
}

/// The replica's disks stall while the volume is drained. The node keeps serving until the move is retried.
#[test]
fn a_node_in_maintenance_serves_until_its_move_succeeds() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        assert!(one.write(P, sectors(0)).await);
        pass(&cluster, 20).await;
        cluster.rooms[S].stall(Instant(cluster.clock.now().0 + 9_500_000));
        let during = begin_write(&cluster, &one, P, 1);
        pass(&cluster, 1).await;
        drop(
            cluster
                .incarnation(S)
                .unwrap()
                .member
                .propose(Command::SetMaintenance { node: name(P), is_on: true }),
        );
        until(&cluster, "the write has ended", || during.get().is_some()).await;
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        heals(&cluster).await;
    });
}

#[test]
fn a_move_whose_replica_goes_away_does_not_wait_for_ever() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        cluster.set_paused(S, true);
        let during = begin_write(&cluster, &one, P, 0);
        assert!(
            cluster
                .incarnation(P)
                .unwrap()
                .data()
                .unwrap()
                .node
                .hand_over(VOLUME, "an administrator requested it".into())
        );
        until(&cluster, "it runs solo", || cluster.in_sync(VOLUME) == 1 && cluster.serves(P, VOLUME)).await;
        until(&cluster, "the write has ended", || during.get().is_some()).await;
        assert!(one.write(P, sectors(1)).await);
        heals(&cluster).await;
    });
}

/// A stream of a newer epoch begins while its replica still hands the volume over.
#[test]
fn a_begin_that_comes_while_a_node_drains_waits_for_the_drain() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        // P's writes in flight are slow. It is asked to hand over, and is partitioned in the middle of the drain.
        cluster.rooms[P].stall(Instant(cluster.clock.now().0 + 80_000_000));
        let late: Vec<_> = (0..3).map(|block| begin_write(&cluster, &one, P, block)).collect();
        pass(&cluster, 1).await;
        assert!(
            cluster
                .incarnation(P)
                .unwrap()
                .data()
                .unwrap()
                .node
                .hand_over(VOLUME, "an administrator requested it".into())
        );
        cluster.set_isolated(P, false, false);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        for block in 0..3 {
            assert!(other.write(S, sectors(block)).await);
        }
        let newer = cluster.record(VOLUME).unwrap().epoch;
        cluster.restore_network();
        // The stream begins while the disks are still stalled.
        until(&cluster, "P takes the newer epoch", || cluster.oracle.promised_by(P, VOLUME) >= newer).await;
        assert!(
            cluster.clock.now() >= cluster.rooms[P].stalled_until(),
            "not before its own writes are over"
        );
        assert!(late.iter().all(|late| late.get() != Some(true)));
        heals(&cluster).await;
    });
}

/// After a crash, writes that only the primary has are in doubt and must not be read before they are settled.
pub(crate) async fn a_read_of_a_write_in_doubt(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(0)).await);
    cluster.set_link(P, S, false);
    let in_doubt = begin_write(&cluster, &one, P, 0);
    pass(&cluster, 1).await;
    cluster.kill(P);
    cluster.start(P).unwrap();
    until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
    let is_both = cluster.in_sync(VOLUME) == 2;
    assert!(other.read(P, sectors(0)).await.is_some());
    cluster.crash(P);
    assert_ne!(in_doubt.get(), Some(true));
    cluster.restore_network();
    if is_both {
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.read(S, sectors(0)).await.is_some());
    }
    heals(&cluster).await;
}

#[test]
fn writes_in_doubt_are_settled_before_they_are_read() {
    scenario(a_read_of_a_write_in_doubt);
}

/// A host reads a block whose write only the primary has, and the primary is then lost.
pub(crate) async fn a_read_of_a_write_in_flight(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(0)).await && other.read(P, sectors(0)).await.is_some());
    cluster.set_link(P, S, false);
    begin_write(&cluster, &one, P, 0);
    pass(&cluster, 3).await;
    cluster.clock.spawn(Box::pin(async move { drop(other.read(P, sectors(0)).await) }));
    pass(&cluster, 3).await;
    cluster.crash(P);
    // The link stays down, or the write would still arrive.
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(host(&cluster, 2).read(S, sectors(0)).await.is_some());
    cluster.restore_network();
    heals(&cluster).await;
}

#[test]
fn no_read_returns_a_write_in_flight() {
    scenario(a_read_of_a_write_in_flight);
}

/// A move is requested while a write is in flight that only the replica gets onto its disks.
pub(crate) async fn a_move_with_a_write_in_flight(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(0)).await);
    cluster.rooms[P].stall(Instant(cluster.clock.now().0 + 100_000_000));
    let on_its_way = begin_write(&cluster, &one, P, 0);
    pass(&cluster, 1).await;
    assert!(
        cluster
            .incarnation(P)
            .unwrap()
            .data()
            .unwrap()
            .node
            .hand_over(VOLUME, "an administrator requested it".into())
    );
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(other.read(S, sectors(0)).await.is_some());
    cluster.crash(P);
    cluster.crash(S);
    assert_ne!(on_its_way.get(), Some(true));
    cluster.start(P).unwrap();
    pass(&cluster, 300).await;
    if cluster.serves(P, VOLUME) {
        assert!(other.read(P, sectors(0)).await.is_some());
    }
    heals(&cluster).await;
}

#[test]
fn no_write_is_in_flight_when_a_volume_moves() {
    scenario(a_move_with_a_write_in_flight);
}

/// A primary is deposed while it is slowly entering a new epoch. It learns this at the same time as it regains a lease.
pub(crate) async fn a_lease_that_comes_with_the_deposition(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    lose_replica(&cluster).await;
    // The state directory hangs when the promise of the larger set's epoch is to be saved.
    cluster.hold_next_promise[P].set(Some(Duration::from_millis(400)));
    cluster.start(S).unwrap();
    until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
    assert!(one.write(P, sectors(0)).await, "it serves the epoch");
    assert!(cluster.hold_next_promise[P].take().is_none());
    cluster.set_isolated(P, false, false);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(other.write(S, sectors(0)).await);
    cluster.restore_network();
    one.timeout.set(Some(Duration::from_millis(2)));
    let epoch = cluster.record(VOLUME).unwrap().epoch;
    let knows = || {
        cluster
            .incarnation(P)
            .and_then(|incarnation| incarnation.data()?.node.report(VOLUME))
            .map(|report| report.epoch)
    };
    until(&cluster, "it has seen the new epoch", || knows() == Some(epoch)).await;
    for _ in 0..20 {
        // Any data that it returned would be stale.
        assert_eq!(one.read(P, sectors(0)).await, None);
    }
    heals(&cluster).await;
}

#[test]
fn a_lease_counts_only_after_the_newest_record_is_applied() {
    scenario(a_lease_that_comes_with_the_deposition);
}

/// The primary's connections are reset as it is cut off, so the other node misses it before its lease expires.
pub(crate) async fn a_primary_that_seems_dead(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    lead(&cluster, S).await;
    let is_ready = |node| cluster.in_sync(VOLUME) == 2 && cluster.serves(node, VOLUME);
    until(&cluster, "both are in sync", || is_ready(P) || is_ready(S) && hand_over(&cluster, S)).await;
    until(&cluster, "the volume is back", || is_ready(P)).await;
    pass(&cluster, 30).await;
    assert!(one.write(P, sectors(0)).await);
    cluster.set_isolated(P, false, false);
    cluster.network.close_connections_of(&cluster.incarnation(P).unwrap());
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(!cluster.serves(P, VOLUME), "both nodes serve");
    assert!(other.write(S, sectors(0)).await);
    cluster.restore_network();
    heals(&cluster).await;
}

#[test]
fn a_takeover_waits_for_the_lease_of_a_primary_that_seems_dead() {
    scenario(a_primary_that_seems_dead);
}

#[test]
fn commands_resume_when_an_expired_lease_is_regained() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        assert!(one.write(P, sectors(1)).await);
        // The other node cannot take over, because it has no quorum either.
        cluster.set_isolated(P, false, false);
        cluster.set_isolated(S, false, false);
        until(&cluster, "the lease has expired", || !cluster.serves(P, VOLUME)).await;
        let held = begin_write(&cluster, &one, P, 0);
        pass(&cluster, 20).await;
        assert_eq!(held.get(), None);
        cluster.restore_network();
        until(&cluster, "the lease is back", || cluster.serves(P, VOLUME)).await;
        pass(&cluster, 200).await;
        assert_eq!(held.get(), Some(true), "it is not left waiting");
        heals(&cluster).await;
    });
}

/// A read bypasses the logical unit, as an export does, on a primary that does not know yet that it was replaced.
pub(crate) async fn a_read_past_the_unit(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(0)).await);
    let served = cluster.served(VOLUME).unwrap();
    cluster.set_isolated(P, false, false);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(other.write(S, sectors(0)).await);
    let outcome = Rc::new(Cell::new(None));
    let slot = outcome.clone();
    let world = cluster.incarnation(P).unwrap().world.clone();
    world.spawn(Box::pin(async move {
        let is_planned = served.volume.read_cached(0, 8, ReadMode::Planned).await.is_ok();
        slot.set(Some(is_planned || served.volume.read(0, 8).await.is_ok()));
    }));
    pass(&cluster, 20).await;
    assert_ne!(outcome.get(), Some(true), "it read stale data");
    cluster.restore_network();
    until(&cluster, "the read has ended", || outcome.get().is_some()).await;
    assert_eq!(outcome.get(), Some(false));
    heals(&cluster).await;
}

#[test]
fn a_read_succeeds_only_while_its_node_may_serve() {
    scenario(a_read_past_the_unit);
}

/// A deposed primary still has a local write in flight when the new primary's stream begins. It is a snapshot, because
/// the logical unit already waits for host commands. If the node reported its newest version before the snapshot is on
/// disk, the next write would hide the divergence.
pub(crate) fn a_late_local_snapshot() -> Result<(), String> {
    // How soon a stream begins depends on when the nodes reconnect, so one lead time alone can miss the race.
    (1..=8).try_for_each(|lead_ms| try_scenario(1, |cluster| late_local_snapshot(cluster, lead_ms)))
}

/// The network is restored `lead_ms` before the disks resume.
async fn late_local_snapshot(cluster: Rc<Cluster>, lead_ms: u64) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    assert!(one.write(P, sectors(0)).await);
    pass(&cluster, 5).await;
    let arrives_at = Instant(cluster.clock.now().0 + 100_000_000);
    cluster.rooms[P].stall(arrives_at);
    cluster.set_isolated(P, false, false);
    let taking = snapshots::begin_take(&cluster);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(other.read(S, sectors(0)).await.is_some());
    // The first stream must begin before the disks resume, and no second stream may follow.
    let left = arrives_at.since(cluster.clock.now());
    cluster.clock.sleep(left - Duration::from_millis(lead_ms)).await;
    cluster.hold_next_of_first[S].set(Some(Duration::from_millis(10)));
    cluster.restore_network();
    let is_level = || {
        cluster
            .incarnation(S)
            .and_then(|incarnation| incarnation.data())
            .is_some_and(|data| data.node.is_level(VOLUME))
    };
    until(&cluster, "both replicas have the same version", is_level).await;
    assert!(other.write(S, sectors(5)).await);
    until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
    assert_eq!(taking.get(), Some(None), "the snapshot was not acknowledged");
    heals(&cluster).await;
    assert_eq!([P, S].map(|node| snapshots::count(&cluster, node)), [0, 0]);
}

#[test]
fn a_late_local_snapshot_ends_before_a_node_reports_its_version() {
    a_late_local_snapshot().unwrap();
}

/// The file system of the primary's log is full or read-only, so the node loses its vote and gets no lease.
#[test]
fn a_primary_whose_log_of_consensus_fails_is_replaced_and_stays_a_replica() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.rooms[P].file.set_broken(true);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.read(S, sectors(0)).await.is_some());
        assert!(other.write(S, sectors(1)).await);
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        heals(&cluster).await;
    });
}
