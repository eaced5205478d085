//! Cleaning with liveness bitmaps, and without them after a restart.

use std::time::Duration;

use gemel_array::SegmentIndex;
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_store_api::{BlockStore, BlockWrite, LocalStore, StoreError};

use super::pool::{Pool, options_with_tree};

const VOLUME: VolumeId = VolumeId(1);
const BLOCKS: u64 = 8000;

/// A pool whose first segments are half dead, with a compacted map of many blocks.
fn half_overwritten() -> Pool {
    let mut options = options_with_tree();
    (options.tree.block_rows, options.tree.cache_bytes) = (16, 256 << 10);
    let pool = Pool::new(4, 32, 400, options);
    pool.write(VOLUME, 0..BLOCKS).unwrap();
    pool.write(VOLUME, (0..1000).step_by(2)).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool
}

/// Cleans and frees a segment. Returns the number of reads of the map that this took.
fn clean(pool: &Pool, segment: SegmentIndex) -> u64 {
    let reads = || pool.store.map_usage().block_reads;
    let before = reads();
    assert!(pool.block_on(pool.store.parts().relocator.clean(vec![segment])));
    let lookups = reads() - before;
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    lookups
}

#[test]
fn the_cleaner_moves_the_live_blocks_without_reading_the_map() {
    let pool = half_overwritten();
    let segment = pool.full_segments()[4];
    let live = pool.store.segments()[segment.index()].1.live_blocks;
    assert!((30..60).contains(&live), "{live}");
    assert_eq!(clean(&pool, segment), 0);
    assert_eq!(pool.store.statistics().moved_blocks.get(), u64::from(live));
    pool.read(0..1000);
}

#[test]
fn the_cleaner_leaves_out_overwritten_blocks_of_a_mostly_live_segment() {
    let pool = half_overwritten();
    let segment = pool.full_segments()[30];
    let live = || pool.store.segments()[segment.index()].1.live_blocks;
    let before = live();
    // Some overwrites are in a table, and some in the memtable.
    pool.write(VOLUME, (2000..4000).step_by(20)).unwrap();
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.write(VOLUME, (2010..4000).step_by(20)).unwrap();
    assert_eq!(live(), before, "no merge has released the overwritten blocks");
    clean(&pool, segment);
    let left_out = u64::from(before) - pool.store.statistics().moved_blocks.get();
    assert!(left_out.abs_diff(u64::from(before) / 10) <= 1, "{left_out} of {before}");
    pool.read(0..BLOCKS);
}

#[test]
pub(super) fn blocks_survive_cleaning_while_bitmaps_are_rebuilt() {
    let mut pool = half_overwritten();
    pool.restart();
    let full = pool.full_segments();
    let lookups = clean(&pool, full[5]);
    assert_eq!(pool.store.map_usage().cache_bytes, 0, "the cleaner's lookups are not cached");
    pool.write(VOLUME, (0..1000).step_by(3)).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.wait(Duration::from_secs(10));
    pool.read(0..1000);
    assert!(lookups > 0 && clean(&pool, full[6]) == 0);
    pool.read(0..1000);
}

/// A resync can write a version again with other contents.
#[test]
pub(super) fn cleaning_does_not_replace_a_lost_block_with_earlier_data() {
    let (pool, address) = (Pool::new(4, 32, 200, options_with_tree()), BlockAddress(5000));
    pool.write(VOLUME, 0..1000).unwrap();
    let data = AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze();
    let version = pool.append(VOLUME, vec![BlockWrite::block(address, data)]);
    let segment = pool.store.parts().log.position().heads[0].current.unwrap().segment;
    pool.write(VOLUME, 1000..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let lost = vec![BlockWrite::Unreadable { address, checksum: None }];
    pool.block_on(pool.store.start_append_at(VOLUME, version.unwrap(), lost).unwrap()).unwrap();
    clean(&pool, segment);
    let read = pool.block_on(pool.store.read(VOLUME, address, 1));
    assert_eq!(read, Err(StoreError::Medium { volume: VOLUME, address }));
    pool.read(0..2000);
}
