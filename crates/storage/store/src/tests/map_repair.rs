//! Rows of the map that parity cannot recover, and the store's side of the resync that replaces them.

use std::ops::Range;
use std::time::Duration;

use super::pool::{OTHER, Pool, VOLUME, options_with_tree};
use crate::segments::SegmentState;
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::{BlockStore, SnapshotStore, StoreError};

#[test]
fn lost_rows_are_replaced_by_range() {
    let (mut pool, lost) = with_lost_rows();
    let is_readable =
        |pool: &Pool, address| pool.block_on(pool.store.read(VOLUME, BlockAddress(address), 1)).is_ok();
    let is_lost = |address: &u64| lost.iter().any(|blocks| blocks.contains(address));
    assert!((0..BLOCKS).filter(is_lost).count() < BLOCKS as usize / 2, "{lost:?}");
    while !pool.block_on(pool.store.discard_damaged_map(VOLUME, lost.clone())) {}
    // Zeros would be wrong data.
    pool.restart();
    assert_eq!(pool.store.volumes_with_damaged_map(), [VOLUME]);
    assert!((0..BLOCKS).all(|address| is_readable(&pool, address) != is_lost(&address)));
    let check = |pool: &Pool, blocks| pool.store.check_changes(VOLUME, Version::default(), blocks);
    let error = StoreError::Medium { volume: VOLUME, address: BlockAddress(lost[0].start) };
    assert_eq!([check(&pool, 0..lost[0].start), check(&pool, 0..BLOCKS)], [Ok(()), Err(error)]);
    pool.block_on(pool.store.merge_map()).unwrap();

    pool.write(VOLUME, (0..BLOCKS).filter(is_lost)).unwrap();
    pool.block_on(pool.store.trust_map(VOLUME)).unwrap();
    assert!(pool.was_reported("map-repaired"));
    pool.restart();
    assert_eq!((pool.store.volumes_with_damaged_map(), pool.store.map_damage()), (Vec::new(), None));
    assert_eq!(check(&pool, 0..BLOCKS), Ok(()));
    pool.read(0..BLOCKS);
    // The segments of the lost rows' blocks are used again.
    (0..3).for_each(|_| pool.write(VOLUME, 0..BLOCKS).unwrap());
    pool.fill(OTHER, 0);
    pool.read(0..BLOCKS);
}

#[test]
fn deleting_the_volume_repairs_the_map() {
    let (pool, _) = with_lost_rows();
    pool.write(OTHER, 0..10).unwrap();
    pool.within(Duration::from_secs(600), pool.store.drop_volume(VOLUME)).unwrap().unwrap();
    let _ = pool.block_on(pool.store.merge_map());
    pool.wait(Duration::from_secs(60));
    pool.block_on(pool.store.merge_map()).unwrap();
    assert_eq!((pool.store.volumes_with_damaged_map(), pool.store.map_damage()), (Vec::new(), None));
}

/// A pool whose scrub has found an unrecoverable row of a table, and the blocks that it was for.
fn with_lost_rows() -> (Pool, Vec<Range<u64>>) {
    let mut options = options_with_tree();
    (options.tree.cache_bytes, options.tree.index_bytes) = (0, 0);
    let pool = Pool::new(4, 32, 400, options);
    pool.write(VOLUME, 0..BLOCKS).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let (table, _) =
        pool.store.segments().into_iter().find(|(_, segment)| segment.state == SegmentState::Table).unwrap();
    let start = pool.store.array().offset(table, 1);
    pool.media.iter().for_each(|medium| medium.rot(start..start + 4096));
    assert!(pool.block_on(pool.store.scrub_segment(table)).unwrap().found > 0);
    pool.wait(Duration::from_secs(10));
    assert_eq!(pool.store.volumes_with_damaged_map(), [VOLUME]);
    let lost = pool.store.suspect_blocks(VOLUME);
    (pool, lost)
}

const BLOCKS: u64 = 20_000;
