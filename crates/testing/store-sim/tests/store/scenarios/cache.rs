//! The read cache in an open store.

use gemel_base::read_plan::ReadMode;

use super::pool::Pool;
use super::*;

const OTHER: VolumeId = VolumeId(2);

fn pool() -> Pool {
    let pool = Pool::new(80, |_| {});
    pool.rig.block_on(pool.store.put_volume(OTHER, Version::default(), b"volume")).unwrap();
    pool.store.set_cache_bytes(64 << 20);
    pool.write(VOLUME, 0..1000).unwrap();
    pool
}

/// The data, and the number of disk reads that it took.
fn read(pool: &Pool, volume: VolumeId, first: u64, count: u64) -> (Vec<u8>, u64) {
    let reads = || pool.store.array().counters().reads.get();
    let before = reads();
    let data = pool
        .rig
        .block_on(pool.store.fetch(volume, BlockAddress(first), count, ReadMode::Cached))
        .unwrap()
        .into_data()
        .concat();
    (data, reads() - before)
}

fn stored(pool: &Pool, first: u64, count: u64) -> Result<Vec<u8>, StoreError> {
    pool.rig.block_on(pool.store.read(VOLUME, BlockAddress(first), count)).map(|pieces| pieces.concat())
}

#[test]
fn copies_share_the_cached_blocks() {
    let pool = pool();
    let (blocks, _prepared) =
        pool.rig.block_on(pool.store.share(VOLUME, BlockAddress(0), 64)).unwrap().unwrap();
    pool.append(OTHER, vec![BlockWrite::Shared { address: BlockAddress(0), blocks }]).unwrap();
    let (data, reads) = read(&pool, VOLUME, 4, 8);
    assert!(reads > 0 && read(&pool, OTHER, 4, 8) == (data, 0));
}

#[test]
fn hits_misses_and_holes_come_back_in_order() {
    let pool = pool();
    pool.write(VOLUME, [993, 995, 1002].into_iter()).unwrap();
    for block in [993, 994, 1002] {
        read(&pool, VOLUME, block, 1);
    }
    assert!(read(&pool, VOLUME, 990, 13).0 == stored(&pool, 990, 13).unwrap());
    assert_eq!(pool.store.cache_usage().hit_bytes, 3 * BLOCK_SIZE as u64);
}

#[test]
fn reused_segments_show_their_new_data() {
    let pool = pool();
    for round in 2..22 {
        (0..1000).step_by(250).for_each(|first| pool.rig.write(&pool.store, first, 250, round));
        let cached = Vec::from_iter((0..1000).step_by(8).flat_map(|first| read(&pool, VOLUME, first, 8).0));
        assert!(cached == stored(&pool, 0, 1000).unwrap());
    }
}

#[test]
fn damage_is_neither_cached_nor_hidden_from_repairs() {
    let pool = pool();
    let (data, _) = read(&pool, VOLUME, 7, 1);
    pool.rig.media.iter().for_each(|medium| medium.rot(1 << 20..medium.size_bytes()));
    assert!(read(&pool, VOLUME, 7, 1) == (data, 0));
    assert!(matches!(stored(&pool, 7, 1), Err(StoreError::Medium { .. })));
    for _ in 0..2 {
        assert!(pool.rig.block_on(pool.store.fetch(VOLUME, BlockAddress(8), 1, ReadMode::Cached)).is_err());
    }
}
