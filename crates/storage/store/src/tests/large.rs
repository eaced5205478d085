//! Costs that must not grow with the size of a pool, measured in small pools; and segments that are read in several
//! pieces.

use std::time::Duration;

use futures::future::join_all;

use gemel_array::{Geometry, MemberSet, Tier};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Operation;
use gemel_store_api::BlockStore;
use gemel_testkit::fault::{Effect, Fault};

use super::pool::{Pool, SCATTERED, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::StoreOptions;
use gemel_segments::SegmentState;

const VOLUME: VolumeId = VolumeId(1);
const BLOCK: u64 = BLOCK_SIZE as u64;

/// The head had no next segment when the power failed, so any free segment may hold the end of the log.
#[test]
fn a_recovery_reads_no_more_than_the_tops_of_free_segments() {
    let (rows, segments) = (32, 200);
    let mut pool = Pool::new(4, rows, segments, StoreOptions::default());
    (0..24).for_each(|_| pool.write(VOLUME, 0..1024).unwrap());
    pool.block_on(pool.store.merge_map()).unwrap();
    let parts = pool.store.parts().clone();
    let take = || parts.segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4));
    assert!(std::iter::from_fn(take).count() > 150);
    while parts.log.position().heads[0].next.is_some() {
        pool.write(VOLUME, 0..8).unwrap();
    }
    let read = bytes_read_by(&mut pool, Pool::restart);
    assert!(read <= (segments * 5 + 10 * 4 * rows) * BLOCK, "{read} bytes");
    pool.read(0..1024);
}

#[test]
fn a_scrub_that_finds_nothing_does_not_ask_a_map_on_the_disks() {
    let mut pool = with_cold_map();
    let segment = pool.full_segments()[0];
    let read = bytes_read_by(&mut pool, |pool| {
        assert_eq!(pool.block_on(pool.store.scrub_segment(segment)).unwrap().found, 0);
    });
    assert_eq!(read, 4 * 32 * BLOCK);
}

/// The last batch that has settled is the cleaner's, in another segment.
#[test]
fn a_scrub_of_the_segment_that_is_being_filled_does_not_go_through_the_map() {
    let pool = with_cold_map();
    let parts = pool.store.parts();
    assert!(pool.block_on(parts.relocator.clean(vec![pool.full_segments()[0]])));
    let slow = Fault::always(Operation::Flush, Effect::Stall(Duration::from_secs(1)));
    pool.media.iter().for_each(|medium| medium.inject(slow.clone()));
    let on_its_way = pool.store.put_volume(VOLUME, Version::default(), b"volume");
    assert_eq!(pool.within(Duration::from_millis(1), on_its_way), None);
    let open = parts.log.position().heads[0].current.unwrap().segment;
    let reads = pool.store.map_usage().block_reads;
    pool.block_on(pool.store.scrub_segment(open)).unwrap();
    assert_eq!(pool.store.map_usage().block_reads, reads);
}

#[test]
fn checkpoints_continue_during_a_map_scan_for_a_lost_header() {
    for is_cleaned in [false, true] {
        let pool = with_cold_map();
        let (parts, segment) = (pool.store.parts(), pool.full_segments()[0]);
        let top = pool.store.array().geometry().offset(segment, 0);
        for medium in &pool.media {
            medium.rot(top..top + BLOCK);
            medium.inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(1))));
        }
        if is_cleaned {
            // So that the cleaner's own task takes it.
            parts.segments.references().get_mut(segment).live_blocks = 1;
            parts.space.set_defragment_target(200);
            parts.env.progress.notify();
        } else {
            let store = pool.store.clone();
            pool.world.spawn(Box::pin(async move { drop(store.scrub_segment(segment).await) }));
        }
        pool.wait(Duration::from_millis(1500));
        let began = pool.world.now();
        pool.write(VOLUME, 4000..9500).unwrap();
        assert!(pool.world.now().since(began) < Duration::from_secs(1), "cleaned: {is_cleaned}");
        assert_eq!(pool.store.segments()[segment.index()].1.readers, 1, "it is still at it");
    }
}

#[test]
fn an_index_that_many_miss_at_once_is_read_once() {
    let mut pool = with_cold_map();
    pool.restart();
    let reads = (0..64).map(|block| pool.store.read(VOLUME, BlockAddress(block), 1));
    assert!(pool.block_on(join_all(reads)).iter().all(Result::is_ok));
    assert_eq!(pool.store.map_usage().index_reads, 1);
}

#[test]
fn a_long_read_loads_only_its_part_of_the_map() {
    let mut pool = with_cold_map();
    let read = bytes_read_by(&mut pool, |pool| {
        pool.block_on(pool.store.read(VOLUME, BlockAddress(700), 256)).unwrap();
    });
    assert!((257..=258).contains(&(read / BLOCK)), "{read} bytes");
}

#[test]
fn a_long_read_without_one_disk_reads_each_row_of_the_others_once() {
    for slot in 0..4 {
        let mut pool = Pool::new(4, 300, 30, StoreOptions::default());
        pool.write(VOLUME, 0..256).unwrap();
        let healthy = pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 256)).unwrap().concat();
        pool.block_on(pool.store.array().remove_disk(gemel_array::Slot(slot), "test")).unwrap();
        pool.wait(Duration::from_secs(1));
        pool.read(0..256); // caches the map
        let reads = pool.store.array().counters().reads.get();
        let read = bytes_read_by(&mut pool, |pool| {
            assert!(
                pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 256)).unwrap().concat() == healthy
            );
        });
        assert!(read <= 3 * 87 * BLOCK, "slot {slot}: {read} bytes");
        assert_eq!(pool.store.array().counters().reads.get() - reads, 3, "slot {slot}");
    }
}

#[test]
fn tall_segments_are_scrubbed_cleaned_and_replayed_around_what_can_not_be_read() {
    let mut pool = Pool::new(4, 300, 30, StoreOptions::default());
    // Batches of all heights, so that some headers lie across two pieces.
    let mut blocks = 0;
    for count in (100..256).step_by(3) {
        pool.write(VOLUME, blocks..blocks + count).unwrap();
        blocks += count;
    }
    let (full, geometry) = (pool.full_segments(), pool.store.array().geometry());
    for segment in &full {
        pool.media[1].make_unreadable(geometry.offset(*segment, 120)..geometry.offset(*segment, 140));
    }
    pool.restart();
    let scrubbed = pool.block_on(pool.store.scrub_segment(full[0])).unwrap();
    assert_eq!((scrubbed.found, scrubbed.repaired), (20, 20));
    // No checkpoint frees them before they are checked.
    let _pins = Vec::from_iter(full[1..4].iter().map(|segment| pool.store.parts().segments.pin(*segment)));
    assert!(pool.block_on(pool.store.parts().relocator.clean(full[1..4].to_vec())));
    assert!(full[1..4].iter().all(|segment| pool.store.segments()[segment.index()].1.is_empty()));
    pool.read(0..blocks);
}

#[test]
fn writes_go_on_in_a_pool_of_so_many_segments_that_its_cleaner_rests() {
    let pool = Pool::new(3, 16, 2100, StoreOptions::default());
    // As when defragmentation wants space, but no segment is worth cleaning for it.
    pool.store.parts().space.set_defragment_target(2000);
    pool.write(VOLUME, 0..SCATTERED).unwrap();
    pool.overwrite(VOLUME, SCATTERED);
    pool.wait(Duration::from_secs(1));
    assert!(pool.store.statistics().cleaned_segments.get() > 0 && !pool.was_reported("pool-stuck"));
}

#[test]
fn a_segment_is_bounded_however_many_disks_there_are() {
    for disks in 1..=24 {
        let bytes = Geometry::default_segment_bytes(disks, 8 << 40);
        assert!(bytes >= 2 << 20 && bytes * disks as u64 <= Geometry::MAX_SEGMENT_BYTES, "{disks} disks");
    }
}

fn with_cold_map() -> Pool {
    let mut options = options_with_tree();
    options.tree.cache_bytes = 0;
    let pool = Pool::new(4, 32, 200, options);
    pool.write(VOLUME, 0..4000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool
}

fn bytes_read_by(pool: &mut Pool, work: impl FnOnce(&mut Pool)) -> u64 {
    let read = |pool: &Pool| pool.media.iter().map(|medium| medium.counters().bytes_read).sum::<u64>();
    let before = read(pool);
    work(pool);
    read(pool) - before
}
