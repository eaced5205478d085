//! A pool whose volumes are limited by the free space of the peer's pool.

use std::time::Duration;

use super::space::Pool;
use crate::StoreOptions;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::StoreError;
use gemel_store_api::space::Headroom;

const BOTH: VolumeId = VolumeId(1);
const LOCAL: VolumeId = VolumeId(2);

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
    let (store, world) = (pool.store.clone(), pool.world.clone());
    pool.world.spawn(Box::pin(async move {
        for free in [256, 100, 100] {
            world.sleep(Duration::from_millis(300)).await;
            store.set_peer_room(room(free));
        }
    }));
    let began = pool.world.now();
    assert_eq!(pool.write(BOTH, 200..300), Ok(()));
    let waited = pool.world.now().since(began);
    assert!((Duration::from_millis(500)..Duration::from_secs(1)).contains(&waited), "{waited:?}");

    // Without reports, the wait times out.
    let began = pool.world.now();
    assert_eq!(pool.write(BOTH, 300..350), Err(StoreError::OutOfSpace));
    assert!(pool.world.now().since(began) < Duration::from_secs(4));
}

/// A pool that serves both volumes, one of which is on the other node too.
fn serving() -> Pool {
    let pool = Pool::new(4, 64, 100, StoreOptions::default());
    [BOTH, LOCAL].into_iter().for_each(|volume| pool.store.bind_space(volume, true));
    pool.store.set_on_both(BOTH, true);
    pool
}

fn room(free_blocks: u64) -> Option<Headroom> {
    let bytes = |blocks: u64| blocks * BLOCK_SIZE as u64;
    Some(Headroom { capacity_bytes: bytes(4096), free_bytes: bytes(free_blocks) })
}

/// Simulates a report from the peer with this many free blocks.
fn report(pool: &Pool, free_blocks: u64) {
    pool.store.set_peer_room(room(free_blocks));
}
