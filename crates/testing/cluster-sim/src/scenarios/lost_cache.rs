//! Power cuts after which one node's chain is shorter than the other's (I27).

use super::*;
use gemel_base::units::Version;
use gemel_testkit::medium::MediumCopy;

/// Lets hosts write, and returns the disks of `node` as they were before the last writes.
async fn write_into_cache(cluster: &Rc<Cluster>, node: usize) -> Vec<MediumCopy> {
    let one = host(cluster, 0);
    assert!(one.write(P, sectors(0)).await && one.write(P, sectors(1)).await);
    record_watermarks(cluster).await;
    let pool = cluster.rooms[node].copy_pool();
    assert!(one.write(P, sectors(0)).await && one.unmap(P, sectors(1)).await);
    pool
}

fn alerts(cluster: &Cluster) -> [u64; 2] {
    cluster.caches.alerts.each_ref().map(Cell::get)
}

async fn is_served_and_heals(cluster: &Rc<Cluster>) {
    until(cluster, "it is served", || cluster.server(VOLUME).is_some()).await;
    pass(cluster, 50).await;
    heals(cluster).await;
}

/// The node that starts first waits for longer than a failover or a shrink would.
pub(crate) async fn a_lost_cache_in_a_power_cut(cluster: Rc<Cluster>, shorter: usize, first: usize) {
    let pool = write_into_cache(&cluster, shorter).await;
    cluster.lose_cache(shorter, &pool);
    cluster.crash(1 - shorter);
    pass(&cluster, 100).await;
    cluster.start(first).unwrap();
    pass(&cluster, 38).await;
    cluster.start(1 - first).unwrap();
    is_served_and_heals(&cluster).await;
    assert_eq!(alerts(&cluster), [0, 0], "nothing proves that those writes were acknowledged");
}

#[test]
fn the_longer_chain_wins_whichever_node_has_it_or_starts_first() {
    for (shorter, first) in [(P, P), (P, S), (S, P), (S, S)] {
        scenario(|cluster| a_lost_cache_in_a_power_cut(cluster, shorter, first));
    }
}

#[test]
fn the_longer_chain_wins_although_its_pool_takes_a_minute_to_open() {
    for shorter in [P, S] {
        scenario(|cluster| async move {
            let pool = write_into_cache(&cluster, shorter).await;
            cluster.lose_cache(shorter, &pool);
            cluster.crash(1 - shorter);
            cluster.next_opening_time[1 - shorter].set(Some(micros(600_000)));
            [P, S].into_iter().for_each(|node| cluster.start(node).unwrap());
            pass(&cluster, 590).await;
            assert!(cluster.server(VOLUME).is_none());
            is_served_and_heals(&cluster).await;
        });
    }
}

#[test]
fn the_longer_chain_wins_when_only_the_primary_loses_power() {
    scenario(|cluster| async move {
        let pool = write_into_cache(&cluster, P).await;
        cluster.lose_cache(P, &pool);
        cluster.start(P).unwrap();
        is_served_and_heals(&cluster).await;
        assert!(cluster.records.borrow().values().any(|record| record.began_by == Some(Transition::Yield)));
    });
}

#[test]
fn the_longer_chain_wins_through_a_second_crash_at_any_time() {
    for (shorter, again, down) in [(P, P, 0), (P, S, 0), (S, P, 30)] {
        for millis in (0..40).step_by(4) {
            scenario(|cluster| async move {
                let pool = write_into_cache(&cluster, shorter).await;
                cluster.lose_cache(shorter, &pool);
                cluster.crash(1 - shorter);
                [P, S].into_iter().for_each(|node| cluster.start(node).unwrap());
                pass(&cluster, millis).await;
                cluster.crash(again);
                pass(&cluster, down).await;
                cluster.start(again).unwrap();
                is_served_and_heals(&cluster).await;
            });
        }
    }
}

#[test]
fn the_longer_chain_wins_when_its_node_learns_of_the_volume_late() {
    scenario(|cluster| async move {
        let pool = write_into_cache(&cluster, P).await;
        cluster.lose_cache(P, &pool);
        cluster.crash(S);
        cluster.hold_next_state[S].set(Some(micros(80_000)));
        [P, S].into_iter().for_each(|node| cluster.start(node).unwrap());
        is_served_and_heals(&cluster).await;
    });
}

#[test]
fn a_snapshot_in_the_lost_tail_survives() {
    scenario(|cluster| async move {
        let pool = write_into_cache(&cluster, P).await;
        let snapshots = |node| {
            let data = cluster.incarnation(node).unwrap().data().unwrap();
            gemel_store_api::SnapshotStore::snapshots(&*data.store, VOLUME).unwrap()
        };
        cluster.take_snapshot(VOLUME).await.unwrap();
        let taken = snapshots(S);
        cluster.lose_cache(P, &pool);
        cluster.crash(S);
        [P, S].into_iter().for_each(|node| cluster.start(node).unwrap());
        is_served_and_heals(&cluster).await;
        assert_eq!((taken.len(), snapshots(P)), (1, taken));
    });
}

/// The write spans several batches of the log, and the primary's disks keep only the first of them.
pub(crate) async fn a_torn_append_that_was_acknowledged(cluster: Rc<Cluster>) {
    let newest = || cluster.incarnation(P)?.data()?.store.newest(VOLUME);
    let (one, mut torn_count) = (host(&cluster, 0), 0);
    for micros_later in (100..2000).step_by(100) {
        until(&cluster, "the first node serves", || {
            let data = cluster.incarnation(S).and_then(|incarnation| incarnation.data());
            data.inspect(|data| _ = data.node.hand_over(VOLUME, "to repeat the test".into()));
            cluster.serves(P, VOLUME) && cluster.in_sync(VOLUME) == 2
        })
        .await;
        assert!(one.write(P, sectors(0)).await);
        let copy = async {
            cluster.clock.sleep(micros(micros_later)).await;
            cluster.rooms[P].copy_pool()
        };
        let (is_written, pool) = futures::join!(one.write(P, (0, 8 * 256)), copy);
        let written: Option<Version> = newest();
        assert!(is_written);
        cluster.lose_cache(P, &pool);
        cluster.crash(S);
        [P, S].into_iter().for_each(|node| cluster.start(node).unwrap());
        until(&cluster, "the pool is open", || newest().is_some()).await;
        let has_version = newest() == written;
        until(&cluster, "it is served", || cluster.server(VOLUME).is_some()).await;
        torn_count += u32::from(has_version && cluster.serves(S, VOLUME));
        is_served_and_heals(&cluster).await;
        assert!(one.read(cluster.server(VOLUME).unwrap(), (0, 8 * 256)).await.is_some());
    }
    cluster.oracle.check(&cluster.snapshots).unwrap();
    assert!(torn_count > 0, "no copy of the disks had a part of the write");
}

#[test]
fn the_longer_part_of_a_torn_append_wins() {
    scenario(a_torn_append_that_was_acknowledged);
}

#[test]
fn a_loss_that_the_other_node_can_prove_raises_an_alert() {
    for (shorter, is_alone) in [(P, true), (P, false), (S, true), (S, false)] {
        scenario(|cluster| async move {
            let pool = write_into_cache(&cluster, shorter).await;
            // A primary that stays up remembers what its replica has confirmed.
            if (shorter, is_alone) != (S, true) {
                record_watermarks(&cluster).await;
            }
            cluster.lose_cache(shorter, &pool);
            if !is_alone {
                cluster.crash(1 - shorter);
            }
            [P, S].into_iter().for_each(|node| cluster.start(node).unwrap());
            is_served_and_heals(&cluster).await;
            let alerts = alerts(&cluster);
            assert!(alerts[shorter] > 0 && alerts[1 - shorter] == 0, "{shorter} {is_alone}: {alerts:?}");
        });
    }
}
