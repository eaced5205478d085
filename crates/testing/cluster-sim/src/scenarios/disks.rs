//! Disks that stall, fail or disappear.

use super::snapshots::heals_with_snapshots;
use super::*;
use gemel_array::{SegmentIndex, Slot};
use gemel_store::segments::SegmentState;

/// The store's tests cover scenario 24 for one disk. Here all disks of the replica stall.
#[test]
fn scenario_24_a_replica_whose_disks_stall_is_dropped() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        cluster.rooms[S].stall(Instant(cluster.clock.now().0 + 300_000_000));
        let began = cluster.clock.now();
        assert!(one.write(P, sectors(0)).await);
        let waited = cluster.clock.now().since(began);
        assert!(
            waited < Duration::from_millis(40),
            "a host waited for {waited:?} (10 ms are one second of cluster time)"
        );
        assert_eq!(cluster.in_sync(VOLUME), 1);
        heals(&cluster).await;
    });
}

#[test]
fn a_primary_whose_disks_are_gone_is_replaced() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.rooms[P].set_disks(false);
        let during = begin_write(&cluster, &one, P, 1);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert_ne!(during.get(), Some(true));
        assert!(!cluster.serves(P, VOLUME));
        assert!(other.read(S, sectors(0)).await.is_some());
        heals(&cluster).await;
    });
}

#[test]
fn a_disk_that_fails_its_flush_once_costs_nothing() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        let failure = Effect::Fail(DiskErrorKind::Io(libc::EIO));
        cluster.rooms[P].media[0].inject(Fault::once(Operation::Flush, failure));
        for block in 0..8 {
            assert!(one.write(P, sectors(block)).await);
        }
        assert_eq!(cluster.in_sync(VOLUME), 2);
        heals(&cluster).await;
    });
}

#[test]
fn scenario_20_blocks_that_two_disks_have_lost_come_from_the_other_node() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        for block in 0..12 {
            assert!(one.write(P, sectors(block)).await);
        }
        // First on the primary, then on the replica.
        for node in [P, S] {
            lose_disk_and_rot(&cluster, node).await;
            if node == S {
                scrub_and_heal(&cluster, node).await;
            }
            for block in 0..12 {
                assert!(one.read(P, sectors(block)).await.is_some(), "the host sees an error");
            }
            assert!(one.write(P, sectors(20)).await);
        }
        pass(&cluster, 50).await;
        let (came, went) =
            cluster.incarnation(P).and_then(|incarnation| incarnation.data()).unwrap().node.healed()[&VOLUME];
        assert!(came > 0 && went > 0, "{came} blocks received, {went} sent");
        heals(&cluster).await;
    });
}

/// These blocks are never overwritten, so without a repair every scrub and every read of the snapshot would hit them.
#[test]
fn scenario_20_snapshot_blocks_are_repaired_from_the_other_node() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        for turn in 0..3 {
            for block in turn..12 {
                assert!(one.write(P, sectors(block)).await);
            }
            assert!(cluster.take_snapshot(VOLUME).await.is_some());
        }
        for node in [P, S] {
            lose_disk_and_rot(&cluster, node).await;
            assert!(scrub_and_heal(&cluster, node).await > 5);
            pass(&cluster, 50).await;
            assert_eq!(scrub_and_heal(&cluster, node).await, 0, "node {node}");
        }
        heals_with_snapshots(&cluster).await;
    });
}

/// Fails one disk of a node and corrupts all data on another, except the map's tables (`map_repair` damages those).
pub(super) async fn lose_disk_and_rot(cluster: &Cluster, node: usize) {
    let data = cluster.incarnation(node).and_then(|incarnation| incarnation.data()).unwrap();
    data.store.array().fail(Slot(0), "the disk is dead").await.unwrap();
    data.store.array().let_go(Slot(0));
    let medium = &cluster.rooms[node].media[1];
    let (array, mut start) = (data.store.array(), 1 << 20);
    for (table, _) in
        data.store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Table)
    {
        medium.rot(start..array.offset(table, 0).max(start));
        start = start.max(array.offset(table, 0) + u64::from(array.geometry().rows) * 4096);
    }
    medium.rot(start..(medium.size_bytes() - (1 << 20)).max(start));
}

/// Scrubs a node and repairs damaged blocks from the other node. Returns how many blocks parity could not recover.
async fn scrub_and_heal(cluster: &Cluster, node: usize) -> usize {
    let data = cluster.incarnation(node).and_then(|incarnation| incarnation.data()).unwrap();
    let mut lost = 0;
    for segment in 0..data.store.array().geometry().segment_count {
        lost += data.store.scrub_segment(SegmentIndex(segment)).await.unwrap().unrecoverable.len();
    }
    for (volume, address) in data.store.take_damaged() {
        data.node.heal(volume, address).await;
    }
    lost
}
