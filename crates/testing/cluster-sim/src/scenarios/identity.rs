//! Pools and state directories that are swapped or rolled back.

use super::*;

async fn write_some(cluster: &Rc<Cluster>, host: &Rc<Host>) {
    for block in 0..8 {
        assert!(host.write(cluster.server(VOLUME).unwrap(), sectors(block)).await);
    }
}

#[test]
fn swapped_pools_are_not_served() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        write_some(&cluster, &one).await;
        lose_replica(&cluster).await;
        write_some(&cluster, &one).await;
        for is_swapped in [true, false] {
            [P, S].iter().for_each(|node| cluster.crash(*node));
            let pools = [P, S].map(|node| cluster.rooms[node].copy_pool());
            cluster.rooms[P].put_pool(&pools[S]);
            cluster.rooms[S].put_pool(&pools[P]);
            [P, S].iter().for_each(|node| cluster.start(*node).unwrap());
            pass(&cluster, 300).await;
            assert_eq!(cluster.server(VOLUME).is_none(), is_swapped);
        }
        heals(&cluster).await;
    });
}

#[test]
fn a_pool_that_is_rolled_back_while_both_nodes_are_off_is_resynced() {
    for node in [P, S] {
        scenario(|cluster| async move {
            let one = host(&cluster, 0);
            write_some(&cluster, &one).await;
            cluster.crash(node);
            let older = cluster.rooms[node].copy_pool();
            heals(&cluster).await;
            write_some(&cluster, &one).await;
            [P, S].iter().for_each(|node| cluster.crash(*node));
            cluster.rooms[node].put_pool(&older);
            cluster.start(node).unwrap();
            pass(&cluster, 300).await;
            assert!(cluster.server(VOLUME).is_none(), "an older copy is served");
            heals(&cluster).await;
        });
    }
}

#[test]
fn the_newest_copy_is_served_after_all_state_directories_were_rolled_back() {
    for behind in [P, S] {
        scenario(|cluster| async move {
            let one = host(&cluster, 0);
            (0..3).for_each(|member| cluster.crash(member));
            let directories = cluster
                .rooms
                .each_ref()
                .map(|room| (room.file.contents(), room.promised.borrow().clone(), room.pool_seen.get()));
            heals(&cluster).await;
            write_some(&cluster, &one).await;
            cluster.crash(behind);
            until(&cluster, "one node runs solo", || {
                cluster.in_sync(VOLUME) == 1 && cluster.serves(1 - behind, VOLUME)
            })
            .await;
            write_some(&cluster, &one).await;

            (0..3).for_each(|member| cluster.crash(member));
            for (room, (log, promised, pool_seen)) in cluster.rooms.iter().zip(directories) {
                room.file.put_back(log);
                room.promised.replace(promised);
                room.pool_seen.set(pool_seen);
            }
            cluster.forget_epochs();
            [behind, WITNESS].iter().for_each(|member| cluster.start(*member).unwrap());
            pass(&cluster, 300).await;
            assert!(cluster.server(VOLUME).is_none(), "the older copy is served");
            heals(&cluster).await;
        });
    }
}
