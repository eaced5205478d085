//! A pool whose volumes are limited by the peer's pool, and wait for the space of deleted volumes.

use std::ops::Range;

use futures::future::join;
use gemel_store_api::outlook::SpaceOutlook;
use gemel_store_api::space::Headroom;

use super::pool::Pool;
use super::*;

const BOTH: VolumeId = VolumeId(1);
const LOCAL: VolumeId = VolumeId(2);
const THIRD: VolumeId = VolumeId(3);

#[test]
fn mirrored_volumes_are_limited_by_the_peers_free_space() {
    let pool = serving();
    pool.write(BOTH, 0..64).unwrap();
    report(&pool, 256);
    pool.write(BOTH, 64..256).unwrap();
    report(&pool, 64);
    report(&pool, 64);
    assert_eq!(pool.write(BOTH, 256..384), Err(StoreError::OutOfSpace));
    assert_eq!(pool.write(BOTH, 0..256), Ok(()), "what has space is overwritten");
    assert_eq!(pool.write(LOCAL, 0..512), Ok(()), "the other node has nothing of it");
    pool.write(BOTH, 256..320).unwrap();
    report(&pool, 0);
    assert_eq!(pool.write(BOTH, 320..321), Err(StoreError::OutOfSpace));
    report(&pool, 300);
    assert_eq!(pool.write(BOTH, 320..384), Ok(()), "there is room again");

    // The peer is down or has taken over. Writes that it has acknowledged are accepted.
    report(&pool, 0);
    pool.store.set_on_both(BOTH, false);
    assert_eq!(pool.write(BOTH, 400..464), Ok(()));
    pool.store.set_on_both(BOTH, true);
    pool.store.bind_space(BOTH, false);
    assert_eq!(pool.write(BOTH, 500..564), Ok(()));
    pool.store.bind_space(BOTH, true);
    pool.store.set_peer_room(None);
    assert_eq!(pool.write(BOTH, 600..664), Ok(()), "nothing is known of it");
}

#[test]
fn an_outdated_report_refuses_no_write() {
    let pool = serving();
    report(&pool, 256);
    pool.write(BOTH, 0..200).unwrap();
    // Whether the peer has counted these is known only after two more reports.
    let (store, world) = (pool.store.clone(), pool.world());
    pool.world().spawn(Box::pin(async move {
        for free in [256, 100, 100] {
            world.sleep(Duration::from_millis(300)).await;
            store.set_peer_room(room(free));
        }
    }));
    let began = pool.world().now();
    assert_eq!(pool.write(BOTH, 200..300), Ok(()));
    let waited = pool.world().now().since(began);
    assert!((Duration::from_millis(500)..Duration::from_secs(1)).contains(&waited), "{waited:?}");

    // Without reports, the wait times out.
    let began = pool.world().now();
    assert_eq!(pool.write(BOTH, 300..350), Err(StoreError::OutOfSpace));
    assert!(pool.world().now().since(began) < Duration::from_secs(4));
}

#[test]
fn the_reserve_outlasts_a_report_that_may_predate_the_resync() {
    let pool = with_third();
    pool.store.set_peer_capacity(Some(bytes(640)), true);
    pool.store.set_on_both(BOTH, false);
    pool.write(BOTH, 0..620).unwrap();
    pool.store.set_on_both(BOTH, true);
    report(&pool, 640);
    assert_eq!(pool.write(BOTH, 620..700), Err(StoreError::OutOfSpace));
}

#[test]
fn volumes_that_are_out_of_sync_stay_within_the_peers_capacity() {
    let pool = with_third();
    // The margin is 10 blocks.
    pool.store.set_peer_capacity(Some(bytes(640)), true);
    pool.write(LOCAL, 0..2000).unwrap();
    pool.write(BOTH, 0..600).unwrap();
    assert_eq!(pool.write(BOTH, 600..631), Err(StoreError::OutOfSpace), "the peer has just gone");
    pool.store.set_on_both(BOTH, false);
    assert_eq!(pool.store.rooms(BOTH).peer.unwrap().free_bytes, bytes(30));
    assert_eq!(pool.write(BOTH, 0..620), Ok(()));

    // The peer is back, and its pool is nearly empty until it has resynced.
    report(&pool, 640);
    pool.store.set_on_both(THIRD, true);
    assert_eq!(pool.write(THIRD, 0..11), Err(StoreError::OutOfSpace));
    assert_eq!((pool.write(THIRD, 0..10), pool.write(LOCAL, 2000..2100)), (Ok(()), Ok(())));
    assert_eq!(pool.write(BOTH, 620..621), Err(StoreError::OutOfSpace));
    pool.store.bind_space(BOTH, false);
    assert_eq!(pool.write(BOTH, 620..621), Ok(()), "a replica accepts everything");
    pool.store.bind_space(BOTH, true);
    pool.store.set_peer_capacity(Some(bytes(640)), false);
    assert_eq!(pool.write(BOTH, 621..700), Ok(()));
    let outlook = pool.store.space_outlook();
    assert_eq!((outlook.mirrored_bytes, outlook.peer_capacity_bytes), (bytes(710), Some(bytes(640))));
}

#[test]
fn a_volume_that_has_become_local_leaves_the_resync_reserve() {
    let pool = with_third();
    pool.store.set_peer_capacity(Some(bytes(640)), true);
    pool.store.set_on_both(THIRD, false);
    pool.write(BOTH, 0..600).unwrap();
    assert_eq!(pool.write(THIRD, 0..100), Err(StoreError::OutOfSpace));
    pool.store.set_local(BOTH);
    assert_eq!((pool.write(BOTH, 600..1000), pool.write(THIRD, 0..100)), (Ok(()), Ok(())));
    assert_eq!(pool.store.space_outlook().mirrored_bytes, bytes(100));
}

#[test]
fn a_write_waits_for_the_space_of_deleted_volumes() {
    // What it lacks: space in the pool, space beside a reservation, and space within the resync reserve.
    for (reserved, peer_capacity, lacks) in [(0, None, (30, 0)), (20, None, (50, 0)), (0, Some(640), (0, 70))]
    {
        let pool = with_third();
        let deleted = peer_capacity.map_or(pool.capacity_blocks() - 70, |_| 600);
        pool.write(THIRD, 0..deleted).unwrap();
        pool.store.set_on_both(THIRD, false);
        pool.store.set_deleted([THIRD].into());
        pool.store.set_space_rule(LOCAL, SpaceRule { reserved_bytes: bytes(reserved), quota_bytes: 0 });
        pool.store.set_peer_capacity(peer_capacity.map(bytes), true);
        assert!(pool.store.rooms(BOTH).all().all(|room| room.free_bytes == room.capacity_bytes));
        let (written, outlook) =
            write_during(&pool, 0..100, async || pool.store.drop_volume(THIRD).await.unwrap());
        assert_eq!(written, Ok(()));
        assert_eq!((outlook.lacking_bytes, outlook.lacking_mirrored_bytes), (bytes(lacks.0), bytes(lacks.1)));
        assert_eq!(outlook.deleted_bytes, [(THIRD, bytes(deleted))].into());
        assert_eq!(pool.store.space_outlook().lacking_bytes, 0);
    }
}

#[test]
fn a_write_waits_for_the_peer_to_free_deleted_volumes() {
    let pool = serving();
    // The volume was purged here, and the peer's reports may not show that yet.
    pool.store.set_deleted([THIRD].into());
    report(&pool, 0);
    let (written, outlook) = write_during(&pool, 0..100, async || report(&pool, 200));
    assert_eq!((written, outlook.lacking_mirrored_bytes), (Ok(()), 0));

    pool.store.set_peer_deleted(bytes(500));
    (0..3).for_each(|_| report(&pool, 0));
    let (written, outlook) = write_during(&pool, 100..200, async || report(&pool, 500));
    assert_eq!((written, outlook.lacking_mirrored_bytes), (Ok(()), bytes(100)));
}

#[test]
fn a_write_waits_only_while_a_purge_can_help() {
    let pool = with_third();
    pool.write(THIRD, 0..pool.capacity_blocks() - 70).unwrap();
    let refused_after = || {
        let began = pool.world().now();
        assert_eq!(pool.write(BOTH, 0..100), Err(StoreError::OutOfSpace));
        pool.world().now().since(began).as_secs()
    };
    pool.store.set_deleted([LOCAL].into());
    assert_eq!(refused_after(), 0, "the deleted volume is empty");
    pool.store.set_deleted([THIRD].into());
    assert_eq!(refused_after(), 10, "nobody purges it");
    pool.store.set_space_rule(BOTH, SpaceRule { quota_bytes: bytes(99), reserved_bytes: 0 });
    assert_eq!(refused_after(), 0, "the quota is too small");
}

/// Writes to the mirrored volume, and runs `action` a second later. Also returns the outlook before the action.
fn write_during(
    pool: &Pool,
    blocks: Range<u64>,
    action: impl AsyncFnOnce(),
) -> (Result<(), StoreError>, SpaceOutlook) {
    let version = pool.rig.version();
    let writes = rig::writes(blocks.start, blocks.end - blocks.start, 1);
    let write = async {
        let _prepared = pool.store.prepare(BOTH, &writes).await;
        pool.store.append(BOTH, version, writes.clone()).await
    };
    let act = async {
        pool.world().sleep(Duration::from_secs(1)).await;
        let outlook = pool.store.space_outlook();
        action().await;
        outlook
    };
    pool.rig.block_on(join(write, act))
}

fn with_third() -> Pool {
    let pool = serving();
    pool.rig.block_on(pool.store.put_volume(THIRD, Version::default(), b"volume")).unwrap();
    pool.store.bind_space(THIRD, true);
    pool
}

fn bytes(blocks: u64) -> u64 {
    blocks * BLOCK_SIZE as u64
}

/// A pool that serves both volumes, one of which is on the other node too.
fn serving() -> Pool {
    let pool = Pool::new(200, |_| {});
    pool.rig.block_on(pool.store.put_volume(LOCAL, Version::default(), b"volume")).unwrap();
    [BOTH, LOCAL].into_iter().for_each(|volume| pool.store.bind_space(volume, true));
    pool.store.set_on_both(BOTH, true);
    pool
}

fn room(free_blocks: u64) -> Option<Headroom> {
    Some(Headroom { capacity_bytes: bytes(4096), free_bytes: bytes(free_blocks) })
}

/// Simulates a report from the peer with this many free blocks.
fn report(pool: &Pool, free_blocks: u64) {
    pool.store.set_peer_room(room(free_blocks));
}
