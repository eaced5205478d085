//! What a verification finds. The random runs show that it finds nothing else.

use super::disks::lose_disk_and_rot;
use super::*;
use crate::verification::verify;
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, Version};
use gemel_store_api::{BlockWrite, LocalStore};
use gemel_store_sim::TREE_SEEDS;
use gemel_volume::PruneRule;

#[test]
fn blocks_with_equal_crcs_and_blocks_of_one_node_are_found_different() {
    for seed in [1, TREE_SEEDS + 1] {
        let outcome = try_scenario(seed, |cluster| async move {
            assert!(host(&cluster, 0).write(P, sectors(0)).await);
            let latest = cluster.served(VOLUME).unwrap().volume.latest_version();
            for (node, block, fill) in
                [(P, 70, 1), (S, 70, 2), (P, 71, 3), (S, 71, 3), (P, 1200, 4), (S, 2900, 5)]
            {
                plant(&cluster, node, latest, page(block, fill)).await;
            }
            let found = verify(&cluster, VOLUME).await.unwrap();
            assert_eq!(
                (found.different_blocks, found.different_views),
                ([70, 1200, 2900].into(), [None].into())
            );
            assert_eq!((found.compared_blocks, found.unreadable_blocks), (5, 0));
        });
        outcome.unwrap_or_else(|problem| panic!("{problem}"));
    }
}

#[test]
fn a_difference_that_only_snapshots_show_is_found() {
    scenario(|cluster| async move {
        let (host, mut snapshots) = (host(&cluster, 0), Vec::new());
        for block in 0..4 {
            assert!(host.write(P, sectors(block)).await);
            snapshots.push(cluster.take_snapshot(VOLUME).await.unwrap());
        }
        assert_eq!(verify(&cluster, VOLUME).await.unwrap().compared_blocks, 4, "each is read once");
        plant(&cluster, S, snapshots[1], page(2500, 1)).await;
        plant(&cluster, S, snapshots[3], BlockWrite::Hole { address: BlockAddress(2500), count: 1 }).await;
        let found = verify(&cluster, VOLUME).await.unwrap();
        let listed = cluster.served(VOLUME).unwrap().volume.snapshots().await.unwrap();
        let names = listed[1..3].iter().map(|(_, record)| Some(record.name.clone())).collect();
        assert_eq!((found.different_blocks, found.different_views), ([2500].into(), names));
    });
}

#[test]
fn a_difference_lasts_until_it_is_overwritten_and_its_recovery_points_are_gone() {
    scenario(|cluster| async move {
        let host = host(&cluster, 0);
        assert!(host.write(P, sectors(0)).await);
        let point = cluster.take_recovery_point(VOLUME).await.unwrap().version;
        plant(&cluster, S, point, page(5, 1)).await;
        plant(&cluster, S, point, page(2500, 2)).await;
        assert_eq!(verify(&cluster, VOLUME).await.unwrap().different_views, [None].into());

        assert!(host.write(P, sectors(5)).await);
        let latest = cluster.served(VOLUME).unwrap().volume.latest_version();
        plant(&cluster, S, latest, BlockWrite::Hole { address: BlockAddress(2500), count: 1 }).await;
        let found = verify(&cluster, VOLUME).await.unwrap();
        assert!(found.different_views.is_empty());
        assert_eq!((found.different_blocks, found.different_points), ([5, 2500].into(), 1));

        assert_eq!(cluster.drop_recovery_points(VOLUME, PruneRule::All).await, Some(1));
        assert!(verify(&cluster, VOLUME).await.unwrap().different_blocks.is_empty());
    });
}

#[test]
fn unreadable_blocks_of_either_node_are_reported_and_repaired() {
    scenario(|cluster| async move {
        let host = host(&cluster, 0);
        for block in 0..12 {
            assert!(host.write(P, sectors(block)).await);
        }
        for node in [P, S] {
            lose_disk_and_rot(&cluster, node).await;
            let data = cluster.incarnation(node).unwrap().data().unwrap();
            let found = verify(&cluster, VOLUME).await.unwrap();
            data.store.check_damage(false).await.unwrap();
            let damaged = data.store.take_damaged();
            assert!(
                found.unreadable_blocks > 0 && found.unreadable_blocks == damaged.len() as u64,
                "{found:?}"
            );
            for (volume, address) in damaged {
                data.node.heal(volume, address).await;
            }
            pass(&cluster, 50).await;
            data.store.check_damage(false).await.unwrap();
            assert!(data.store.unreadable_blocks().is_empty());
            assert_eq!(verify(&cluster, VOLUME).await.unwrap().compared_blocks, 12);
        }
    });
}

/// Writes to the store of one node only.
async fn plant(cluster: &Cluster, node: usize, version: Version, write: BlockWrite) {
    let store = cluster.incarnation(node).unwrap().data().unwrap().store.clone();
    store.start_append_at(VOLUME, version, vec![write]).unwrap().await.unwrap();
}

/// A page that ends in its own CRC-32. All such pages have the same CRC-32.
fn page(block: u64, fill: u8) -> BlockWrite {
    let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
    let (body, end) = data.split_at_mut(BLOCK_SIZE - 4);
    body.fill(fill);
    end.copy_from_slice(&Crc32::of(body).0.to_le_bytes());
    BlockWrite::block(BlockAddress(block), data.freeze())
}
