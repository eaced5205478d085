//! Pools without any free segment. Their writes wait, and they must say so.

use std::time::Duration;

use gemel_array::{MemberSet, Tier};
use gemel_base::units::VolumeId;
use gemel_store_api::BlockStore;

use super::pool::{Pool, block, options_with_tree};
use crate::base::options::StoreOptions;
use gemel_segments::SegmentState;

const VOLUME: VolumeId = VolumeId(1);

#[test]
fn a_pool_without_a_free_segment_says_that_it_is_stuck() {
    // With overwritten segments, a checkpoint would free some, but cannot be written. Compaction
    // might find some, but cannot run.
    for options in [StoreOptions::default(), options_with_tree()] {
        for passes in [1, 2] {
            let pool = Pool::new(4, 32, 200, options.clone());
            (0..passes).for_each(|_| pool.write(VOLUME, 0..768).unwrap());
            let parts = pool.store.parts();
            let take = || parts.segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4));
            let taken: Vec<_> = std::iter::from_fn(take).collect();
            assert_eq!(pool.store.usage().free_segments, 0);
            pool.wait(Duration::from_secs(5));
            assert!(!pool.was_reported("pool-stuck"), "no write waits yet");

            let version = pool.next_version();
            let writes = (768..1024).map(|address| block(address, version)).collect();
            let mut waiting = Box::pin(pool.store.append(VOLUME, version, writes));
            assert_eq!(pool.within(Duration::from_secs(5), &mut waiting), None);
            assert!(pool.was_reported("pool-stuck"), "{passes} passes");
            pool.read(0..768);

            taken.iter().for_each(|taken| parts.segments.abandon(taken.segment));
            assert_eq!(pool.write(VOLUME, 0..768), Ok(()));
            assert_eq!(pool.block_on(waiting), Ok(()));
            pool.read(0..1024);
        }
    }
}

#[test]
pub(super) fn a_merge_leaves_the_segments_of_the_next_checkpoint() {
    let pool = Pool::new(4, 32, 200, StoreOptions::default());
    let parts = pool.store.parts();
    pool.write(VOLUME, 0..768).unwrap();
    pool.block_on(parts.checkpoints.write()).unwrap();
    pool.write(VOLUME, 0..1).unwrap();
    pool.wait(Duration::from_secs(1));
    let mut merging = Box::pin(parts.checkpoints.merge_range(gemel_map::lsm::ALL_KEYS));
    assert_eq!(futures::FutureExt::now_or_never(&mut merging), None);
    while parts.segments.table().free_count() > 2 {
        parts.segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4));
    }
    let merged = pool.block_on(merging);
    assert_eq!(pool.block_on(parts.checkpoints.write()), Ok(()), "after {merged:?}");
    pool.read(0..768);
}

#[test]
fn background_work_learns_of_a_last_small_write() {
    let pool = Pool::new(4, 32, 200, StoreOptions::default());
    pool.wait(Duration::from_secs(1));
    let mut progress = Box::pin(pool.store.parts().env.progress.wait());
    pool.write(VOLUME, 0..1).unwrap();
    assert_eq!(futures::FutureExt::now_or_never(&mut progress), None, "the write itself wakes no task");
    assert_eq!(pool.within(2 * pool.options.seal_delay, progress), Some(()));
}
