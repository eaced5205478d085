//! Snapshots that race a failover, are taken or dropped while a replica is offline, or are invalidated; and the
//! snapshot that a replica keeps during a resync.

use super::rooms::force_stale_node;
use super::*;
use gemel_base::units::Version;
use gemel_store_api::{LocalStore, SnapshotStore};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// Starts taking a snapshot in the background.
pub(super) fn begin_take(cluster: &Rc<Cluster>) -> Rc<Cell<Option<Option<Version>>>> {
    let outcome = Rc::new(Cell::new(None));
    let (slot, taker) = (outcome.clone(), cluster.clone());
    cluster.clock.spawn(Box::pin(async move { slot.set(Some(taker.take_snapshot(VOLUME).await)) }));
    outcome
}

/// Lets the cluster recover, and checks that every snapshot is unchanged on both nodes.
pub(super) async fn heals_with_snapshots(cluster: &Rc<Cluster>) {
    heals(cluster).await;
    cluster.read_all_snapshots(VOLUME).await.unwrap();
}

/// How many snapshots a node has.
pub(super) fn count(cluster: &Cluster, node: usize) -> usize {
    let data = cluster.incarnation(node).and_then(|incarnation| incarnation.data()).unwrap();
    data.store.snapshots(VOLUME).unwrap().len()
}

pub(super) fn limit_resync(cluster: &Cluster, bytes_per_second: Option<u64>) {
    let mut settings = cluster.newest_state.borrow().settings().clone();
    settings.resync_limit_bytes_per_second = bytes_per_second;
    drop(cluster.incarnation(P).unwrap().member.propose(Command::ChangeSettings { settings }));
}

/// For a failover at each of several times, the snapshot exists on both nodes with the same contents, or on neither.
#[test]
fn scenario_28_a_snapshot_races_a_failover() {
    let (taken, there) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    for timing in 0..24 {
        let (taken, there) = (taken.clone(), there.clone());
        let outcome = try_scenario(timing, |cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            assert!(one.write(P, sectors(0)).await);
            let during: Vec<_> = (0..3).map(|block| begin_write(&cluster, &one, P, block)).collect();
            let taking = begin_take(&cluster);
            cluster.clock.sleep(micros(timing * 60)).await;
            let late = begin_write(&cluster, &other, P, 4);
            match timing % 3 {
                0 => cluster.crash(P),
                1 => cluster.set_isolated(P, false, false),
                _ => cluster.set_paused(P, true),
            }
            until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
            assert!(other.write(S, sectors(0)).await);
            assert!(cluster.check_list(VOLUME).await);
            taken.set(taken.get() + u32::from(matches!(taking.get(), Some(Some(_)))));
            there.set(there.get() + count(&cluster, S));
            heals_with_snapshots(&cluster).await;
            drop((during, late));
        });
        outcome.unwrap_or_else(|problem| panic!("timing {timing}: {problem}"));
    }
    assert!((1..24).contains(&taken.get()), "{} were acknowledged before the failover", taken.get());
    assert!((1..24).contains(&there.get()), "{} existed after the failover", there.get());
}

/// The primary crashes after the replica has received the snapshot, but before it is acknowledged.
#[test]
fn a_snapshot_without_an_acknowledgement_may_be_there_and_then_stays() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.set_one_way_link(S, P, false);
        let taking = begin_take(&cluster);
        pass(&cluster, 2).await;
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert_ne!(taking.get().flatten(), Some(Version::default()));
        assert_eq!(count(&cluster, S), 1, "the replica has it");
        assert!(cluster.check_list(VOLUME).await);
        assert!(other.write(S, sectors(0)).await);
        heals_with_snapshots(&cluster).await;
        cluster.crash(S);
        until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
        heals_with_snapshots(&cluster).await;
    });
}

#[test]
fn a_divergent_snapshot_is_dropped_when_a_deposed_primary_returns() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.set_isolated(P, false, false);
        let taking = begin_take(&cluster);
        let late = begin_write(&cluster, &one, P, 0);
        until(&cluster, "only the primary has the snapshot", || count(&cluster, P) == 1).await;
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(cluster.check_list(VOLUME).await);
        assert!(cluster.take_snapshot(VOLUME).await.is_some());
        assert!(other.write(S, sectors(0)).await);
        cluster.restore_network();
        heals_with_snapshots(&cluster).await;
        assert_ne!(late.get(), Some(true));
        assert_eq!(taking.get(), Some(None));
        assert_eq!(
            (count(&cluster, P), count(&cluster, S)),
            (1, 1),
            "only the new primary's snapshot is left"
        );
    });
}

#[test]
fn snapshots_taken_and_dropped_while_a_replica_is_away_are_the_same_on_both() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        for block in 0..8 {
            assert!(one.write(P, sectors(block)).await);
        }
        let mut taken = Vec::new();
        for _ in 0..2 {
            taken.push(cluster.take_snapshot(VOLUME).await.unwrap());
            assert!(one.write(P, sectors(2)).await);
        }
        lose_replica(&cluster).await;
        for block in 0..6 {
            assert!(one.write(P, sectors(block)).await);
            taken.push(cluster.take_snapshot(VOLUME).await.unwrap());
            assert!(one.unmap(P, (block * 8 + 8, 16)).await);
        }
        for dropped in [taken[0], taken[3]] {
            assert!(cluster.drop_snapshot(VOLUME, dropped).await);
        }
        heals_with_snapshots(&cluster).await;
        assert_eq!((count(&cluster, P), count(&cluster, S)), (6, 6));
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        heals_with_snapshots(&cluster).await;
    });
}

/// The replica, the source or the link between them fails while snapshot data is being copied.
#[test]
fn a_resync_interrupted_in_its_snapshots_resumes() {
    for seed in 0..9u64 {
        let outcome = try_scenario(seed, |cluster| async move {
            let one = host(&cluster, 0);
            assert!(one.write(P, sectors(0)).await);
            lose_replica(&cluster).await;
            for turn in 0..3 {
                for block in (0..1500 + turn).step_by(150) {
                    assert!(one.write(P, (block * 8, 64)).await);
                }
                cluster.take_snapshot(VOLUME).await.unwrap();
            }
            limit_resync(&cluster, Some(60_000_000));
            pass(&cluster, 5).await;
            cluster.start(S).unwrap();
            let is_copying = || {
                let report =
                    cluster.incarnation(P).and_then(|incarnation| incarnation.data()?.node.report(VOLUME));
                report.and_then(|report| report.resync).is_some_and(|resync| resync.copied_blocks > seed * 12)
            };
            until(&cluster, "the resync is copying", is_copying).await;
            match seed % 3 {
                0 => cluster.crash(S),
                1 => cluster.crash(P),
                _ => cluster.set_link(P, S, false),
            }
            pass(&cluster, 20).await;
            cluster.start(P).unwrap();
            until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
            assert!(one.write(P, sectors(1)).await);
            assert!(cluster.take_snapshot(VOLUME).await.is_some());
            limit_resync(&cluster, None);
            heals_with_snapshots(&cluster).await;
        });
        outcome.unwrap_or_else(|problem| panic!("seed {seed}: {problem}"));
    }
}

/// During a resync the replica keeps its last consistent state. An operator who forces the replica finds that state
/// among its snapshots.
#[test]
fn a_replica_keeps_its_last_consistent_state_until_it_has_another_one() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        for block in 0..12 {
            assert!(one.write(P, sectors(block)).await);
        }
        lose_replica(&cluster).await;
        for block in (0..1512).rev().step_by(8) {
            assert!(one.write(P, (block / 8 * 64, 64)).await);
        }
        limit_resync(&cluster, Some(20_000_000));
        pass(&cluster, 5).await;
        cluster.start(S).unwrap();
        let report = |node: usize| {
            cluster.incarnation(node).and_then(|incarnation| incarnation.data()?.node.report(VOLUME))
        };
        let is_copying = || {
            let resync = report(P).and_then(|report| report.resync);
            resync.is_some_and(|resync| resync.copied_blocks > 100)
        };
        until(&cluster, "the resync is copying", is_copying).await;
        let (version, record) = report(S).unwrap().kept_state.unwrap();
        assert_eq!(record.kind, SnapshotKind::BeforeResync);
        assert_eq!(cluster.in_sync(VOLUME), 1, "the resync is not complete");
        cluster.crash(P);
        pass(&cluster, 30).await;
        force(&cluster, S).await.unwrap();
        until(&cluster, "it serves", || cluster.serves(S, VOLUME)).await;
        let served = cluster.served(VOLUME).unwrap();
        let listed = served.volume.snapshots().await.unwrap();
        assert_eq!(listed, [(version, record)], "it has become a snapshot of the volume");
        let view = served.volume.read_at(version, 0, 96).await.unwrap().concat();
        let numbers = crate::command::numbers_in(VOLUME, 0, &view).unwrap();
        let expected: Vec<u64> = (1..=12).flat_map(|number| [number; 8]).collect();
        assert_eq!(numbers, expected, "as it was when the replica went away");
        drop((one, other));
        // Forcing loses data, so sector histories are not linearizable. The replicas must still become equal.
        heal(&cluster).await.unwrap();
        until_caught_up(&cluster, VOLUME).await.unwrap();
        compare(&cluster, VOLUME).await.unwrap();
        assert_eq!((count(&cluster, P), count(&cluster, S)), (1, 1));
    });
}

/// An operator forces a node that lacks a protected snapshot.
pub(in super::super) async fn a_protected_snapshot_and_a_force(cluster: Rc<Cluster>) {
    forced_without_protected(cluster, false).await;
}

/// The same during a resync that has copied the snapshot's record but not its data.
pub(in super::super) async fn a_protected_snapshot_and_a_force_in_a_resync(cluster: Rc<Cluster>) {
    forced_without_protected(cluster, true).await;
}

async fn forced_without_protected(cluster: Rc<Cluster>, is_resyncing: bool) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    let take = async |name: &str, protected_until_unix_ms: Option<u64>| {
        let record = SnapshotRecord {
            id: 1,
            name: name.to_owned(),
            taken_unix_ms: 1,
            protected_until_unix_ms,
            kind: SnapshotKind::Manual,
            group: None,
        };
        cluster.served(VOLUME).unwrap().volume.take_snapshot(&record).await.unwrap()
    };
    for block in 0..6 {
        assert!(one.write(P, sectors(block)).await);
    }
    let common = take("common", None).await;
    assert!(one.unmap(P, (8, 16)).await);
    lose_replica(&cluster).await;
    let store = |node: usize| cluster.incarnation(node).unwrap().data().unwrap().store.clone();
    // From here on the first node runs solo.
    let dropped = cluster.served(VOLUME).unwrap().volume.drop_snapshot(common, 0).await;
    assert_eq!(dropped, Ok(()));
    for block in 3..9 {
        assert!(one.write(P, sectors(block)).await);
    }
    for block in (0..1512).rev().step_by(8).filter(|_| is_resyncing) {
        assert!(one.write(P, (block / 8 * 64, 64)).await);
    }
    // The first node's last change.
    let taken = take("hold", Some(2)).await;
    let view = async || store(P).read_at(VOLUME, taken, BlockAddress(0), 1512).await.unwrap().concat();
    let shown = view().await;
    if is_resyncing {
        limit_resync(&cluster, Some(20_000_000));
        pass(&cluster, 5).await;
        cluster.start(S).unwrap();
        let report =
            || cluster.incarnation(P).and_then(|incarnation| incarnation.data()?.node.report(VOLUME)?.resync);
        until(&cluster, "the resync is copying", || {
            report().is_some_and(|resync| resync.copied_blocks > 100)
        })
        .await;
        assert!(store(S).snapshots(VOLUME).unwrap().iter().any(|entry| entry.version == taken));
        cluster.crash(P);
        pass(&cluster, 30).await;
        force(&cluster, S).await.unwrap();
        until(&cluster, "it serves", || cluster.serves(S, VOLUME)).await;
    } else {
        force_stale_node(&cluster).await;
    }
    // Forcing loses data. Overwrite all of it, so that sector histories stay linearizable.
    for block in 0..if is_resyncing { 1512 } else { 12 } {
        if block < 12 || block % 8 == 0 {
            assert!(other.write(S, (block * 8, if block < 12 { 8 } else { 64 })).await);
        }
    }
    for away in [None, Some(P), Some(S)] {
        away.into_iter().for_each(|node| cluster.crash(node));
        pass(&cluster, 50).await;
        heals(&cluster).await;
        let aside = store(P).set_aside(VOLUME);
        assert_eq!(aside.iter().map(|entry| entry.version).collect::<Vec<_>>(), [taken]);
        let kept = SnapshotRecord::decode_aside(&aside[0].record).unwrap();
        assert!(kept.name.ends_with("-hold") && kept.protected_until_unix_ms == Some(2), "{kept:?}");
        assert!(view().await == shown, "the snapshot has changed");
        assert!(store(S).set_aside(VOLUME).is_empty());
    }
}

#[test]
fn a_protected_snapshot_outlives_a_force() {
    scenario(a_protected_snapshot_and_a_force);
}

#[test]
fn a_protected_snapshot_outlives_a_force_in_a_resync() {
    scenario(a_protected_snapshot_and_a_force_in_a_resync);
}

/// The replica's newest version is a snapshot, which is dropped during the resync.
#[test]
fn a_snapshot_that_is_dropped_stays_while_it_is_the_last_consistent_state() {
    dropped_in_resync(false);
}

#[test]
fn a_snapshot_that_is_dropped_stays_though_the_resync_was_broken_off() {
    dropped_in_resync(true);
}

fn dropped_in_resync(is_broken_off: bool) {
    scenario(move |cluster| async move {
        let one = host(&cluster, 0);
        assert!(one.write(P, sectors(0)).await);
        let taken = cluster.take_snapshot(VOLUME).await.unwrap();
        lose_replica(&cluster).await;
        for block in (0..1512).rev().step_by(8) {
            assert!(one.write(P, (block / 8 * 64, 64)).await);
        }
        limit_resync(&cluster, Some(20_000_000));
        pass(&cluster, 5).await;
        cluster.start(S).unwrap();
        let report = |node: usize| {
            cluster.incarnation(node).and_then(|incarnation| incarnation.data()?.node.report(VOLUME))
        };
        let is_copying = || {
            let resync = report(P).and_then(|report| report.resync);
            resync.is_some_and(|resync| resync.copied_blocks > 100)
        };
        until(&cluster, "the resync is copying", is_copying).await;
        if is_broken_off {
            cluster.crash(S);
            pass(&cluster, 5).await;
            cluster.start(S).unwrap();
            until(&cluster, "it is back", || report(S).is_some()).await;
            until(&cluster, "the resync is copying again", is_copying).await;
        }
        assert!(report(S).unwrap().kept_state.is_none(), "it is the source's snapshot too");
        assert!(cluster.drop_snapshot(VOLUME, taken).await);
        until(&cluster, "it is kept", || report(S).is_some_and(|report| report.kept_state.is_some())).await;
        let (_, record) = report(S).unwrap().kept_state.unwrap();
        assert_eq!(record.kind, SnapshotKind::BeforeResync);
        assert_eq!((cluster.in_sync(VOLUME), count(&cluster, P), count(&cluster, S)), (1, 0, 1));
        limit_resync(&cluster, None);
        heals_with_snapshots(&cluster).await;
        assert_eq!((count(&cluster, P), count(&cluster, S)), (0, 0));
    });
}
