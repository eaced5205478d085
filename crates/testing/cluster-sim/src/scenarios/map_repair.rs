//! A replica whose map is damaged.

use super::rooms::force_stale_node;
use super::snapshots::limit_resync;
use super::*;
use crate::room::DataPlane;
use gemel_base::units::Version;
use gemel_store::segments::SegmentState;
use gemel_store_api::{LocalStore, SnapshotStore, StoreError};
use gemel_store_sim::TREE_SEEDS;
use gemel_volume::SnapshotError;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

#[test]
fn a_replica_that_discards_rows_during_a_resync_is_not_in_sync_without_them() {
    let outcome = try_scenario(TREE_SEEDS + 1, |cluster| async move {
        let host = host(&cluster, 0);
        let write = async |parity: u64| {
            let blocks = cluster.used().into_iter().flat_map(|(first, count)| first..first + count);
            for block in blocks.filter(|block| block % 2 == parity) {
                assert!(host.write(P, sectors(block)).await);
            }
        };
        let data = || cluster.incarnation(S).and_then(|incarnation| incarnation.data());
        write(0).await;
        data().unwrap().store.renew_checkpoint().await.unwrap();
        lose_replica(&cluster).await;
        write(1).await;
        limit_resync(&cluster, Some(50_000));
        cluster.start(S).unwrap();
        pass(&cluster, 200).await;

        let data = data().unwrap();
        let is_complete = || data.store.check_changes(VOLUME, Version::default(), 0..u64::MAX).is_ok();
        damage_tables(&cluster, S).await;
        assert!(cluster.in_sync(VOLUME) == 1 && data.node.resync_damaged_map(VOLUME));
        until(&cluster, "it has discarded the rows", || !is_complete()).await;
        limit_resync(&cluster, None);
        cluster.until("it is in sync", 5000, || cluster.in_sync(VOLUME) == 2).await.unwrap();
        assert!(is_complete());
        heals(&cluster).await;
    });
    outcome.unwrap_or_else(|problem| panic!("{problem}"));
}

#[test]
fn a_protected_snapshot_is_set_aside_although_the_map_is_damaged() {
    let outcome = try_scenario(TREE_SEEDS + 1, |cluster| async move {
        let host = host(&cluster, 0);
        let store = || Some(cluster.incarnation(P)?.data()?.store.clone());
        assert!(host.write(P, sectors(0)).await);
        lose_replica(&cluster).await;
        let record = SnapshotRecord {
            id: 1,
            name: "hold".to_owned(),
            taken_unix_ms: 1,
            protected_until_unix_ms: Some(2),
            kind: SnapshotKind::Manual,
            group: None,
        };
        cluster.served(VOLUME).unwrap().volume.take_snapshot(&record).await.unwrap();
        store().unwrap().renew_checkpoint().await.unwrap();
        force_stale_node(&cluster).await;
        cluster.start(P).unwrap();
        until(&cluster, "its pool is open", || store().is_some()).await;
        damage_tables(&cluster, P).await;
        cluster.restore_network();
        until(&cluster, "it is set aside", || {
            store().is_some_and(|store| store.set_aside(VOLUME).len() == 1)
        })
        .await;
    });
    outcome.unwrap_or_else(|problem| panic!("{problem}"));
}

#[test]
fn the_map_of_an_idle_volume_is_repaired() {
    with_damaged_map(S, async |cluster, data, _| {
        assert!(data.node.resync_damaged_map(VOLUME));
        until_repaired(&cluster, &data).await;
    });
}

#[test]
fn a_repair_whose_save_waits_for_merges_does_not_stall() {
    with_damaged_map(S, async |cluster, data, _| {
        cluster.rooms[S].has_blocked_merges.set(true);
        assert!(data.node.resync_damaged_map(VOLUME));
        let is_waiting = || cluster.coverage_counts.borrow().contains_key("saves that wait for merges");
        until(&cluster, "the save waits", is_waiting).await;
        // The daemon asks again until the map is repaired.
        until(&cluster, "it is asked again", || data.node.resync_damaged_map(VOLUME)).await;
        until_repaired(&cluster, &data).await;
    });
}

#[test]
fn a_resync_from_discarded_rows_does_not_complete() {
    with_damaged_map(P, async |cluster, data, _| {
        while !data.store.discard_damaged_map(VOLUME, data.store.suspect_blocks(VOLUME)).await {}
        cluster.start(S).unwrap();
        until(&cluster, "the other volume is in sync", || cluster.in_sync(VOLUMES[1]) == 2).await;
        pass(&cluster, 1000).await;
        assert_eq!(cluster.in_sync(VOLUME), 1, "the replica has zeros for those blocks");
    });
}

#[test]
fn a_resync_that_its_source_could_not_end_is_tried_again() {
    with_damaged_map(P, async |cluster, data, snapshot| {
        while !data.store.discard_damaged_map(VOLUME, data.store.suspect_blocks(VOLUME)).await {}
        cluster.start(S).unwrap();
        pass(&cluster, 400).await;
        assert_eq!(cluster.in_sync(VOLUME), 1);
        // The lost rows matter as long as any view has them.
        assert!(cluster.drop_snapshot(VOLUME, snapshot).await);
        let host = host(&cluster, 1);
        for suspect in data.store.suspect_blocks(VOLUME) {
            for block in suspect.start..suspect.end.min(crate::SIZE_BYTES / 4096) {
                assert!(host.write(P, sectors(block)).await);
            }
        }
        cluster.until("it is tried again", 2000, || cluster.in_sync(VOLUME) == 2).await.unwrap();
        compare(&cluster, VOLUME).await.unwrap();
    });
}

#[test]
fn a_rollback_from_discarded_rows_is_refused() {
    with_damaged_map(P, async |cluster, data, snapshot| {
        while !data.store.discard_damaged_map(VOLUME, data.store.suspect_blocks(VOLUME)).await {}
        let own = SnapshotRecord::decode(&data.store.snapshots(VOLUME).unwrap()[0].record).unwrap();
        let before = SnapshotRecord { id: own.id + 1, name: "before".to_owned(), ..own };
        let outcome = cluster.served(VOLUME).unwrap().volume.roll_back(snapshot, &before).await;
        assert!(matches!(outcome, Err(SnapshotError::Store(StoreError::Medium { .. }))), "{outcome:?}");
        assert_eq!(data.store.snapshots(VOLUME).unwrap().len(), 1, "it has begun");
    });
}

/// Takes a snapshot, writes, and damages a node's map. If that is the primary, the replica has missed the writes and is down.
fn with_damaged_map(node: usize, test: impl AsyncFnOnce(Rc<Cluster>, Rc<DataPlane>, Version)) {
    let outcome = try_scenario(TREE_SEEDS + 1, |cluster| async move {
        let (host, data) = (host(&cluster, 0), cluster.incarnation(node).unwrap().data().unwrap());
        let snapshot = cluster.take_snapshot(VOLUME).await.unwrap();
        if node == P {
            lose_replica(&cluster).await;
        }
        for block in 0..8 {
            assert!(host.write(P, sectors(block)).await);
        }
        data.store.renew_checkpoint().await.unwrap();
        damage_tables(&cluster, node).await;
        test(cluster, data, snapshot).await;
    });
    outcome.unwrap_or_else(|problem| panic!("{problem}"));
}

async fn until_repaired(cluster: &Rc<Cluster>, data: &DataPlane) {
    cluster
        .until("the map is repaired", 3000, || !data.store.unreadable_map().contains_key(&VOLUME))
        .await
        .unwrap();
    heals(cluster).await;
}

/// Destroys the first row of each table of a node's map, and has a scrub find that.
async fn damage_tables(cluster: &Cluster, node: usize) {
    let store = cluster.incarnation(node).unwrap().data().unwrap().store.clone();
    for (table, _) in store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Table)
    {
        let start = store.array().offset(table, 0);
        cluster.rooms[node].media.iter().for_each(|medium| medium.rot(start..start + 4096));
        let _ = store.scrub_segment(table).await;
    }
    pass(cluster, 10).await;
    assert!(!store.suspect_blocks(VOLUME).is_empty());
}
