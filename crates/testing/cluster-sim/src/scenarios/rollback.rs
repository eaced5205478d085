//! Rollbacks that race writes and failovers, that a replica misses, and that are undone.

use super::snapshots::{count, heals_with_snapshots, limit_resync};
use super::*;
use gemel_base::units::Version;
use gemel_store_api::SnapshotStore;
use gemel_volume::snapshot::SnapshotKind;

/// Writes across the used blocks and the gap between them.
pub(super) async fn fill(host: &Rc<Host>, node: usize, step: usize) {
    for block in (0..1512).step_by(step) {
        assert!(host.write(node, (block * 8, 64.min((1512 - block) * 8))).await);
    }
}

/// Whether a rollback is in progress on the serving node.
pub(super) fn is_rolling_back(cluster: &Cluster) -> bool {
    cluster.served(VOLUME).is_some_and(|served| matches!(served.volume.rollback(), Ok(Some(_))))
}

/// Starts a rollback in the background.
fn begin_rollback(cluster: &Rc<Cluster>, to: Version) -> Rc<Cell<Option<bool>>> {
    let outcome = Rc::new(Cell::new(None));
    let (slot, whoever) = (outcome.clone(), cluster.clone());
    cluster.clock.spawn(Box::pin(async move { slot.set(Some(whoever.roll_back(VOLUME, to).await)) }));
    outcome
}

/// Lets the cluster recover, and checks the volume both during and after the rollback.
async fn heals_rolled_back(cluster: &Rc<Cluster>) {
    // The replicas are compared only afterwards, because the rollback may finish at any time.
    heal(cluster).await.unwrap();
    read_all_blocks(cluster, &Host::new(cluster, 8, VOLUME)).await.unwrap();
    cluster.read_all_snapshots(VOLUME).await.unwrap();
    cluster.until_restored(VOLUME).await.unwrap();
    heals_with_snapshots(cluster).await;
}

#[test]
fn a_rollback_restores_a_volume_and_can_be_undone() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        fill(&one, P, 8).await;
        assert!(one.unmap(P, (16, 24)).await);
        let first = cluster.take_snapshot(VOLUME).await.unwrap();
        for block in 0..8 {
            assert!(one.write(P, sectors(block)).await);
        }
        assert!(one.unmap(P, (64, 24)).await);
        assert!(cluster.roll_back(VOLUME, first).await);
        // Hosts can write immediately.
        assert!(one.write(P, sectors(5)).await);
        assert!(one.write(P, (6 * 8 + 3, 2)).await);
        heals_rolled_back(&cluster).await;
        let served = cluster.served(VOLUME).unwrap();
        let listed = served.volume.snapshots().await.unwrap();
        let before = listed.last().unwrap().0;
        assert_eq!(listed.len(), 2, "{listed:?}");
        // Undo the rollback.
        assert!(cluster.roll_back(VOLUME, before).await);
        heals_rolled_back(&cluster).await;
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        heals_rolled_back(&cluster).await;
    });
}

/// For a failover at each of several times, the rollback takes effect completely on both nodes or not at all.
#[test]
fn a_rollback_races_a_failover() {
    let (done, undone, resumed) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    for timing in 0..32 {
        let (done, undone, resumed) = (done.clone(), undone.clone(), resumed.clone());
        let outcome = try_scenario(timing, |cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            fill(&one, P, 16).await;
            let first = cluster.take_snapshot(VOLUME).await.unwrap();
            fill(&one, P, 8).await;
            let rolling = begin_rollback(&cluster, first);
            cluster.clock.sleep(micros(timing * 150)).await;
            let during = begin_write(&cluster, &one, P, timing % 12);
            match timing % 3 {
                0 => cluster.crash(P),
                1 => cluster.set_isolated(P, false, false),
                _ => cluster.set_paused(P, true),
            }
            until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
            resumed.set(resumed.get() + u32::from(is_rolling_back(&cluster)));
            assert!(other.write(S, sectors(3)).await);
            let is_done = rolling.get() == Some(true);
            done.set(done.get() + u32::from(is_done));
            undone.set(undone.get() + u32::from(!is_done));
            heals_rolled_back(&cluster).await;
            drop(during);
        });
        outcome.unwrap_or_else(|problem| panic!("timing {timing}: {problem}"));
    }
    assert!(done.get() > 2 && undone.get() > 2, "{} before the failover, {} not", done.get(), undone.get());
    assert!(resumed.get() > 2, "{} were resumed by the other node", resumed.get());
}

/// The marker is renewed while one node fails, is resynced, and takes over.
#[test]
fn a_rollback_that_discards_the_old_state_survives_the_failure_of_either_node() {
    let renewed = Rc::new(Cell::new(0));
    for timing in 0..8 {
        let renewed = renewed.clone();
        let outcome = try_scenario(timing, |cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            fill(&one, P, 16).await;
            let first = cluster.take_snapshot(VOLUME).await.unwrap();
            for block in (0..12).chain((12..1512).step_by(5)) {
                assert!(one.write(P, sectors(block)).await);
            }
            assert!(cluster.roll_back(VOLUME, first).await);
            let mark = cluster.served(VOLUME).unwrap().volume.rollback().unwrap().unwrap().mark;
            assert!(cluster.drop_snapshot(VOLUME, mark.before()).await);
            assert!(one.write(P, sectors(1505)).await);
            pass(&cluster, 2 + timing * 2).await;
            let (failed, survivor) = if timing % 2 == 0 { (P, S) } else { (S, P) };
            let listed = cluster.served(VOLUME).unwrap().volume.snapshots().await.unwrap();
            renewed.update(|count| count + u32::from(listed.last().unwrap().0 > mark));
            cluster.set_isolated(failed, false, false);
            until(&cluster, "one node serves alone", || {
                cluster.in_sync(VOLUME) == 1 && cluster.serves(survivor, VOLUME)
            })
            .await;
            cluster.restore_network();
            assert!(other.write(survivor, sectors(3)).await);
            until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
            cluster.crash(survivor);
            until(&cluster, "the other node serves", || cluster.serves(failed, VOLUME)).await;
            heals_rolled_back(&cluster).await;
        });
        outcome.unwrap_or_else(|problem| panic!("timing {timing}: {problem}"));
    }
    assert!(renewed.get() > 3, "{} failures met a renewed marker", renewed.get());
}

/// At each of several times during a rollback: the link to the replica is cut, a host reads, and the replica takes
/// over.
pub(crate) fn reads_while_a_rollback_is_in_flight() -> Result<(), String> {
    (0..20).try_for_each(|timing| {
        try_scenario(1, |cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            assert!(one.write(P, sectors(0)).await);
            let first = cluster.take_snapshot(VOLUME).await.unwrap();
            assert!(one.write(P, sectors(0)).await);
            begin_rollback(&cluster, first);
            cluster.clock.sleep(micros(timing * 75)).await;
            cluster.set_one_way_link(P, S, false);
            pass(&cluster, 2).await;
            cluster.clock.spawn(Box::pin(async move { drop(one.read(P, sectors(0)).await) }));
            pass(&cluster, 3).await;
            cluster.crash(P);
            until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
            assert!(other.read(S, sectors(0)).await.is_some());
        })
    })
}

#[test]
fn no_host_sees_a_rollback_before_both_have_it() {
    reads_while_a_rollback_is_in_flight().unwrap();
}

/// A replica is resynced in the middle of a rollback and takes over. Then the former primary returns.
async fn a_rollback_over_a_resync(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    fill(&one, P, 8).await;
    let first = cluster.take_snapshot(VOLUME).await.unwrap();
    for block in 0..12 {
        assert!(one.write(P, sectors(block)).await);
    }
    // Only the isolated primary gets these writes, so the failover invalidates them.
    cluster.set_isolated(P, false, false);
    let late: Vec<_> = (2..8).map(|block| begin_write(&cluster, &one, P, block)).collect();
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    fill_beyond(&other, S).await;
    let rolling = begin_rollback(&cluster, first);
    until(&cluster, "the rollback is in progress", || is_rolling_back(&cluster)).await;
    cluster.restore_network();
    until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
    cluster.crash(S);
    until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
    heals_rolled_back(&cluster).await;
    cluster.crash(P);
    until(&cluster, "the other node serves again", || cluster.serves(S, VOLUME)).await;
    heals_rolled_back(&cluster).await;
    drop((late, rolling));
}

/// Writes enough to make the rollback take a while.
async fn fill_beyond(host: &Rc<Host>, node: usize) {
    for block in (40..1400).step_by(8) {
        assert!(host.write(node, (block * 8, 64)).await);
    }
}

#[test]
fn a_resync_in_the_middle_of_a_rollback_leaves_both_the_same() {
    for seed in 1..5 {
        try_scenario(seed, a_rollback_over_a_resync)
            .unwrap_or_else(|problem| panic!("seed {seed}: {problem}"));
    }
}

/// A resync overtakes a stalled rollback and undoes a write that only the former primary has. That node then has a copy
/// newer than the rollback marker, of data that its peer shows only through the marker. It takes over again and drops
/// the marker.
pub(in super::super) async fn a_resync_that_passes_a_rollback(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    let stop_rollback = async || cluster.served(VOLUME).unwrap().volume.hold(900..1100).await;
    fill(&one, P, 8).await;
    let first = cluster.take_snapshot(VOLUME).await.unwrap();
    for block in (40..600).chain(900..1100).chain(1504..1512).step_by(8) {
        assert!(one.write(P, (block * 8, 64)).await);
    }
    assert!(cluster.roll_back(VOLUME, first).await);
    let held = stop_rollback().await;
    pass(&cluster, 30).await;
    cluster.set_isolated(P, false, false);
    begin_write(&cluster, &one, P, 1504);
    pass(&cluster, 3).await;
    cluster.crash(P);
    drop(held);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    let held = stop_rollback().await;
    cluster.restore_network();
    cluster.start(P).unwrap();
    until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
    // These writes ensure that the copied blocks are not in doubt after the next crash.
    for block in 0..2 {
        assert!(other.write(S, sectors(block)).await);
    }
    assert!(is_rolling_back(&cluster));
    cluster.crash(S);
    drop(held);
    until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
    cluster.until_restored(VOLUME).await.unwrap();
    heals_rolled_back(&cluster).await;
}

#[test]
fn resynced_blocks_are_rolled_back_on_both_nodes() {
    scenario(a_resync_that_passes_a_rollback);
}

/// The replica is offline during the whole rollback, and is resynced without the rollback marker.
#[test]
fn a_replica_that_has_missed_a_rollback_has_its_outcome() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        fill(&one, P, 16).await;
        let first = cluster.take_snapshot(VOLUME).await.unwrap();
        fill(&one, P, 8).await;
        lose_replica(&cluster).await;
        assert!(one.write(P, sectors(1)).await);
        assert!(cluster.roll_back(VOLUME, first).await);
        cluster.until_restored(VOLUME).await.unwrap();
        assert!(one.write(P, sectors(2)).await);
        heals_rolled_back(&cluster).await;
        assert_eq!((count(&cluster, P), count(&cluster, S)), (2, 2));
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        heals_rolled_back(&cluster).await;
    });
}

/// The replica goes offline in the middle of a rollback. Its state must not be kept as a pre-resync snapshot: it is
/// consistent only together with the rollback marker, which the resync removes.
pub(in super::super) async fn a_kept_state_in_a_rollback(cluster: Rc<Cluster>) {
    let one = host(&cluster, 0);
    fill(&one, P, 8).await;
    let first = cluster.take_snapshot(VOLUME).await.unwrap();
    fill(&one, P, 8).await;
    let rolling = begin_rollback(&cluster, first);
    until(&cluster, "the rollback is in progress", || is_rolling_back(&cluster)).await;
    lose_replica(&cluster).await;
    let has_mark = |node: usize| {
        let data = cluster.incarnation(node).and_then(|incarnation| incarnation.data());
        let listed = data.and_then(|data| data.store.snapshots(VOLUME).ok()).unwrap_or_default();
        listed.iter().any(|entry| gemel_store_api::rollback_of(&entry.record).is_some())
    };
    cluster.until_restored(VOLUME).await.unwrap();
    fill(&one, P, 8).await;
    limit_resync(&cluster, Some(20_000_000));
    pass(&cluster, 5).await;
    cluster.start(S).unwrap();
    let resync = || {
        let report = cluster.incarnation(P).and_then(|incarnation| incarnation.data()?.node.report(VOLUME));
        report.and_then(|report| report.resync).map_or(0, |resync| resync.copied_blocks)
    };
    until(&cluster, "the resync is copying", || resync() > 100).await;
    assert!(!has_mark(S), "the source has none");
    let listed = cluster.incarnation(S).unwrap().data().unwrap().store.snapshots(VOLUME).unwrap();
    let is_kept = |record: &bytes::Bytes| {
        gemel_volume::snapshot::SnapshotRecord::decode(record)
            .is_ok_and(|record| record.kind == SnapshotKind::BeforeResync)
    };
    if listed.iter().any(|entry| is_kept(&entry.record)) {
        cluster.fail("a partly rolled back state is kept as a snapshot".to_owned());
    }
    limit_resync(&cluster, None);
    heals_rolled_back(&cluster).await;
    drop(rolling);
}

#[test]
fn no_state_is_kept_in_the_middle_of_a_rollback() {
    scenario(a_kept_state_in_a_rollback);
}

/// Rolls back to `to`, and stalls the rewrite until the result is dropped.
async fn stalled_rollback(cluster: &Rc<Cluster>, to: Version) -> impl Sized + use<> {
    assert!(cluster.roll_back(VOLUME, to).await);
    let held = cluster.served(VOLUME).unwrap().volume.hold(900..1100).await;
    assert!(is_rolling_back(cluster));
    held
}

/// Snapshots in the middle of a rollback, which the replica receives by mirroring or by a later resync. The target stays
/// for as long as they do.
pub(in super::super) async fn snapshots_during_a_rollback(cluster: Rc<Cluster>, is_replica_away: bool) {
    let one = host(&cluster, 0);
    fill(&one, P, 8).await;
    assert!(one.unmap(P, (1504 * 8, 16)).await);
    let first = cluster.take_snapshot(VOLUME).await.unwrap();
    if is_replica_away {
        lose_replica(&cluster).await;
    }
    fill(&one, P, 8).await;
    assert!(one.unmap(P, (1507 * 8, 24)).await);
    let held = stalled_rollback(&cluster, first).await;
    let mut during = vec![cluster.take_snapshot(VOLUME).await.unwrap()];
    assert!(one.write(P, sectors(1504)).await);
    assert!(one.unmap(P, (1509 * 8, 16)).await);
    during.push(cluster.take_snapshot(VOLUME).await.unwrap());
    cluster.read_all_snapshots(VOLUME).await.unwrap();
    assert!(is_rolling_back(&cluster));
    drop(held);
    cluster.until_restored(VOLUME).await.unwrap();
    let listed = cluster.served(VOLUME).unwrap().volume.snapshots().await.unwrap();
    assert!(cluster.drop_snapshot(VOLUME, listed[1].0).await, "the state before the rollback");
    if cluster.drop_snapshot(VOLUME, first).await {
        return cluster
            .fail("the target of a rollback was dropped before the snapshots that show it".to_owned());
    }
    cluster.take_snapshot(VOLUME).await.unwrap();
    heals_rolled_back(&cluster).await;
    cluster.crash(P);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(cluster.roll_back(VOLUME, during[1]).await);
    heals_rolled_back(&cluster).await;
    assert!(cluster.drop_snapshot(VOLUME, during[0]).await);
}

#[test]
fn snapshots_are_taken_during_a_rollback() {
    scenario(|cluster| snapshots_during_a_rollback(cluster, false));
    scenario(|cluster| snapshots_during_a_rollback(cluster, true));
}

/// A second rollback, to a newer snapshot, before the first has rewritten the blocks in which the two differ.
async fn a_superseded_rollback(cluster: Rc<Cluster>) {
    let one = host(&cluster, 0);
    fill(&one, P, 8).await;
    let first = cluster.take_snapshot(VOLUME).await.unwrap();
    fill(&one, P, 8).await;
    let second = cluster.take_snapshot(VOLUME).await.unwrap();
    let held = stalled_rollback(&cluster, first).await;
    let during = cluster.take_snapshot(VOLUME).await.unwrap();
    cluster.crash(P);
    drop(held);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(is_rolling_back(&cluster));
    assert!(cluster.roll_back(VOLUME, second).await);
    heals_rolled_back(&cluster).await;
    cluster.take_snapshot(VOLUME).await.unwrap();
    heals_rolled_back(&cluster).await;
    assert!(cluster.roll_back(VOLUME, during).await);
    heals_rolled_back(&cluster).await;
}

#[test]
fn a_rollback_supersedes_one_in_progress() {
    scenario(a_superseded_rollback);
}
