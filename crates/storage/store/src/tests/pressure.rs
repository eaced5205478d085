//! Compression in pools that are short of space, or that receive long copies.

use std::time::Duration;

use futures::future::join;

use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::outlook::{Compression, CopyTarget};
use gemel_store_api::space::Headroom;
use gemel_store_api::{BlockStore, BlockWrite, StoreError};

use super::compression::{check, compress, compressing, fill, write};
use super::pool::{OTHER, Pool, VOLUME, block};
use crate::base::options::StoreOptions;

#[test]
pub(super) fn writes_wait_for_the_space_that_compression_frees() {
    let pool = serving();
    let capacity = pool.capacity_blocks();
    pool.write(VOLUME, 0..capacity * 2).unwrap();
    pool.write(OTHER, 0..capacity / 2).unwrap();
    pool.read(0..capacity * 2);
}

#[test]
fn writes_in_flight_count_as_compressible() {
    let pool = serving();
    pool.write(OTHER, 0..pool.capacity_blocks() - 600).unwrap();
    let version = pool.next_version();
    drop(pool.store.append(VOLUME, version, (0..512).map(|address| block(address, version)).collect()));
    assert!(pool.store.is_freeing_space(), "the peer would refuse writes");
    assert_eq!(pool.write(VOLUME, 512..1024), Ok(()));
}

#[test]
fn space_is_short_only_if_compression_cannot_free_it() {
    for sectors in [1, 8] {
        let pool = serving();
        write(&pool, VOLUME, 0..pool.capacity_blocks() * 2 / 3, sectors..sectors + 1).unwrap();
        let half = pool.store.usage().capacity_bytes / 2;
        let has_half = || [pool.store.shortage_bytes(half) == 0, pool.store.has_room(OTHER, half)];
        assert!(has_half() == [true; 2] && pool.store.is_freeing_space());
        pool.wait(Duration::from_secs(4));
        assert!(has_half() == [sectors == 1; 2] && !pool.store.is_freeing_space());
    }
}

#[test]
fn overwrites_of_incompressible_data_do_not_keep_a_full_pool_from_refusing() {
    let pool = serving();
    let end = fill(&pool, &(8..9));
    write(&pool, VOLUME, 0..500, 8..9).unwrap();
    let began = pool.world.now();
    assert_eq!(write(&pool, VOLUME, end..end + 64, 8..9), Err(StoreError::OutOfSpace));
    assert!(pool.world.now().since(began) < Duration::from_secs(1));
}

#[test]
pub(super) fn a_copy_leaves_room_for_hosts_and_ends_compressed() {
    for setting in [Compression::On, Compression::Formerly] {
        let pool = serving();
        pool.store.set_compression(VOLUME, setting);
        let capacity = pool.capacity_blocks();
        for first in (0..capacity * 2).step_by(256) {
            pool.block_on(pool.store.pace_copy(VOLUME, 256, CopyTarget::Volume));
            pool.write(VOLUME, first..first + 256).unwrap();
            assert!(pool.used_blocks() < capacity * 85 / 100, "{setting:?}, at {first}");
        }
        pool.wait(Duration::from_secs(30));
        assert!(pool.used_blocks() < capacity * 2 / 5, "{setting:?}");
    }
}

#[test]
fn a_clone_that_fits_only_compressed_is_detached() {
    let (pool, clone) = (serving(), VolumeId(3));
    let blocks = pool.capacity_blocks() * 3 / 2;
    pool.write(VOLUME, 0..blocks).unwrap();
    compress(&pool);
    let at = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    pool.block_on(pool.store.clone_volume(clone, Version::default(), b"clone", VOLUME, at)).unwrap();
    pool.store.set_compression(clone, Compression::Formerly);
    assert_eq!(pool.block_on(pool.store.unlink_clone(clone)), Ok(()));
    assert_eq!(pool.store.volume_used_bytes(clone), blocks * 4096);
}

#[test]
pub(super) fn the_blocks_that_detaching_copies_count_as_a_long_copy() {
    let (pool, clone) = (serving(), VolumeId(3));
    let blocks = pool.capacity_blocks() / 8;
    pool.write(VOLUME, 0..blocks).unwrap();
    let at = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    pool.block_on(pool.store.clone_volume(clone, Version::default(), b"clone", VOLUME, at)).unwrap();
    pool.store.set_compression(clone, Compression::On);
    pool.block_on(pool.store.unlink_clone(clone)).unwrap();
    pool.wait(Duration::from_secs(30));
    assert!(pool.store.volume_saved_bytes(clone) > blocks * 4096 / 2);
}

#[test]
fn with_compression_off_only_what_the_peer_may_hold_compressed_is_swept() {
    for (is_in_sync, peer_percent, is_swept) in [(true, 90, false), (true, 15, true), (false, 15, true)] {
        let pool = compressing(4, Default::default());
        pool.store.set_compression(VOLUME, Compression::Formerly);
        pool.store.set_on_both(VOLUME, is_in_sync);
        let capacity_bytes = pool.store.usage().capacity_bytes;
        report(&pool, capacity_bytes, capacity_bytes / 100 * (100 - peer_percent));
        pool.write(VOLUME, 0..pool.capacity_blocks() * 9 / 10).unwrap();
        pool.wait(Duration::from_secs(30));
        assert_eq!(pool.store.compression().saved_bytes > 0, is_swept, "{is_in_sync}, {peer_percent} %");
    }
}

#[test]
fn a_resync_and_a_write_wait_while_the_peer_compresses() {
    let pool = serving();
    [VOLUME, OTHER].into_iter().for_each(|volume| pool.store.set_on_both(volume, volume == OTHER));
    let is_paused = || {
        pool.within(Duration::from_millis(100), pool.store.pace_copy(VOLUME, 256, CopyTarget::Peer)).is_none()
    };
    report(&pool, 16 << 20, 6 << 20);
    assert_eq!([(); 3].map(|()| is_paused()), [false, false, true], "the reports do not show these yet");
    pool.store.set_peer_freeing_space(true);
    report(&pool, 16 << 20, 0);
    assert!(is_paused() && pool.store.has_room(OTHER, 4096));
    let written = async {
        let writes = vec![block(0, Version::default())];
        let _prepared = pool.store.prepare(OTHER, &writes).await;
        pool.store.append(OTHER, pool.next_version(), writes).await
    };
    let freed = async {
        pool.world.sleep(Duration::from_secs(5)).await;
        report(&pool, 16 << 20, 8 << 20);
    };
    assert!(pool.block_on(join(written, freed)).0.is_ok() && !is_paused());
}

#[test]
fn a_full_peer_refuses_overwrites_only_if_it_has_compressed_more() {
    let pool = serving();
    pool.store.set_on_both(VOLUME, true);
    write(&pool, VOLUME, 0..1000, 8..9).unwrap();
    report(&pool, 1000 * 4096, 0);
    assert_eq!(write(&pool, VOLUME, 0..1000, 8..9), Ok(()));
    assert_eq!(write(&pool, VOLUME, 1000..1001, 8..9), Err(StoreError::OutOfSpace));
    report(&pool, 500 * 4096, 0);
    assert_eq!(write(&pool, VOLUME, 0..1, 8..9), Err(StoreError::OutOfSpace));
}

/// Blocks that save one sector leave most of a block unused at the end of each column, which looks like a gain.
#[test]
pub(super) fn the_cleaner_comes_to_rest_on_poorly_compressible_data() {
    let pool = Pool::new(24, 64, 24, StoreOptions::default());
    pool.store.set_compression(VOLUME, Compression::On);
    write(&pool, VOLUME, 0..pool.capacity_blocks() / 3, 7..8).unwrap();
    compress(&pool);
    // As in a full pool, the cleaner cannot reach its target.
    let parts = pool.store.parts();
    parts.space.set_demotion_blocks(pool.capacity_blocks() as usize * 2);
    parts.env.progress.notify();
    let moved = [(); 2].map(|()| {
        pool.wait(Duration::from_millis(500));
        pool.store.statistics().moved_blocks.get()
    });
    assert_eq!(moved[0], moved[1], "an idle pool keeps moving blocks");
    check(&pool, 0..1000, 7..8);
}

fn serving() -> Pool {
    let pool = compressing(4, Default::default());
    [VOLUME, OTHER].into_iter().for_each(|volume| pool.store.bind_space(volume, true));
    pool
}

/// Simulates two reports of the peer, which then include all that was written.
fn report(pool: &Pool, capacity_bytes: u64, free_bytes: u64) {
    pool.store.set_peer_capacity(Some(capacity_bytes), false);
    (0..2).for_each(|_| pool.store.set_peer_room(Some(Headroom { capacity_bytes, free_bytes })));
}
