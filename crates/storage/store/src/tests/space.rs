//! Pools on simulated disks with low space, fragmented data or shared blocks.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, join, join_all, select};

use gemel_array::{MemberSet, Tier};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_disk::Operation;
use gemel_format::batch::BatchHeader;
use gemel_map::lsm::Effort;
use gemel_store_api::{BlockStore, BlockWrite, LocalStore, SnapshotStore, StoreError};
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;

use super::pool::{OTHER, Pool, SCATTERED, VOLUME, block, options_with_tree};
use crate::base::options::{IdleThreshold, StoreOptions};
use gemel_segments::SegmentState;

#[test]
fn the_cleaner_comes_to_rest_in_a_small_pool_that_is_full() {
    for (disks, rows, segments) in [(2, 16, 40), (2, 16, 60), (3, 16, 40), (6, 16, 40), (24, 12, 24)] {
        let pool = Pool::new(disks, rows, segments, StoreOptions::default());
        let blocks = pool.capacity_blocks();
        pool.write(VOLUME, 0..blocks).unwrap();
        (0..blocks / 2).for_each(|turn| pool.write(VOLUME, std::iter::once(turn * 7919 % blocks)).unwrap());
        pool.wait(Duration::from_secs(2));
        let moved = pool.store.statistics().moved_blocks.get();
        pool.wait(Duration::from_secs(1));
        assert_eq!(pool.store.statistics().moved_blocks.get(), moved, "{disks} disks of {segments} segments");
    }
}

#[test]
pub(crate) fn hosts_that_outrun_the_cleaner_cost_no_checkpoint_for_each_segment() {
    let pool = Pool::new(3, 16, 2000, options_with_tree());
    let counts = pool.store.statistics();
    pool.write(VOLUME, 0..SCATTERED).unwrap();
    pool.overwrite(VOLUME, SCATTERED);
    let before = (counts.cleaned_segments.get(), counts.checkpoints.get());
    pool.overwrite(VOLUME, SCATTERED / 4);
    let (cleaned, checkpoints) =
        (counts.cleaned_segments.get() - before.0, counts.checkpoints.get() - before.1);
    println!("{cleaned} segments, {checkpoints} checkpoints");
    assert!(checkpoints > 0 && cleaned >= 9 * checkpoints, "{cleaned} segments, {checkpoints} checkpoints");
    pool.assert_no_alarm();
}

#[test]
fn a_full_pool_gets_back_what_dropped_snapshots_kept() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    let capacity = pool.capacity_blocks();
    let part = capacity * 3 / 10;
    pool.write(VOLUME, 0..part).unwrap();
    let snapshots: Vec<Version> = (0..2)
        .map(|_| {
            let snapshot = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]);
            pool.write(VOLUME, 0..part).unwrap();
            snapshot.unwrap()
        })
        .collect();
    pool.fill(VOLUME, capacity);
    let full = pool.used_blocks();
    assert!(full + 64 > capacity, "{full} of {capacity}");
    pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot: snapshots[0] }]).unwrap();
    pool.wait(Duration::from_secs(60));
    assert!(pool.used_blocks() <= full - part, "nobody has to be refused for it: {}", pool.used_blocks());
    pool.fill(VOLUME, capacity * 2);
    pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot: snapshots[1] }]).unwrap();
    let _ = pool.write(VOLUME, capacity * 3..capacity * 3 + 64);
    pool.wait(Duration::from_secs(60));
    assert_eq!(pool.write(VOLUME, capacity * 3..capacity * 3 + part / 2), Ok(()));
    pool.assert_no_alarm();
}

#[test]
fn a_full_pool_reclaims_a_large_unmap() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    let capacity = pool.capacity_blocks();
    pool.fill(VOLUME, 0);
    pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(0), count: capacity / 2 }]).unwrap();
    let _ = pool.write(VOLUME, capacity * 3..capacity * 3 + 64);
    pool.wait(Duration::from_secs(60));
    assert_eq!(pool.write(VOLUME, capacity * 3..capacity * 3 + capacity / 3), Ok(()));
    pool.assert_no_alarm();
}

#[test]
fn unmapped_space_is_reclaimed_before_a_write_is_refused() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    let capacity = pool.capacity_blocks();
    pool.fill(VOLUME, 0);
    let full = pool.used_blocks();
    let unmap = |first: u64, count: u64| {
        let hole = BlockWrite::Hole { address: BlockAddress(first), count };
        pool.append(VOLUME, vec![hole]).unwrap();
        pool.wait(Duration::from_secs(60));
    };
    unmap(0, capacity / 100);
    assert_eq!(pool.used_blocks(), full - capacity / 100);
    unmap(capacity / 2, capacity / 4);
    assert!(pool.used_blocks() <= full - capacity / 4, "{} of {full}", pool.used_blocks());
    pool.assert_no_alarm();
}

#[test]
fn unmapped_space_is_reclaimed_after_a_failed_checkpoint() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    let capacity = pool.capacity_blocks();
    pool.fill(VOLUME, 0);
    pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(0), count: capacity / 2 }]).unwrap();
    let parts = pool.store.parts();
    let take = || parts.segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4));
    let taken: Vec<_> = std::iter::from_fn(take).collect();
    assert!(parts.compaction.request_merge(Effort::Thorough));
    pool.wait(Duration::from_secs(5));
    taken.iter().for_each(|taken| parts.segments.abandon(taken.segment));
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.wait(Duration::from_secs(60));
    let _ = pool.write(VOLUME, capacity * 3..capacity * 3 + 64);
    pool.wait(Duration::from_secs(60));
    assert_eq!(pool.write(VOLUME, capacity * 3..capacity * 3 + capacity / 3), Ok(()));
    pool.assert_no_alarm();
}

#[test]
fn writes_go_on_in_the_space_of_a_dropped_volume_that_lies_everywhere() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    let capacity = pool.capacity_blocks();
    for first in (0..capacity / 2 - 128).step_by(16) {
        pool.write(VOLUME, first..first + 16).unwrap();
        pool.write(OTHER, first..first + 16).unwrap();
    }
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.block_on(pool.store.drop_volume(OTHER)).unwrap();
    assert_eq!(pool.write(VOLUME, capacity..capacity + capacity / 2 - 128), Ok(()));
    pool.assert_no_alarm();
}

#[test]
fn a_full_pool_goes_on_after_its_pages_are_converted() {
    let mut pool = Pool::earlier(crate::Stripes::Narrow, (3, 16, 1500), StoreOptions::default());
    pool.write(VOLUME, 0..SCATTERED).unwrap();
    while pool.store.statistics().stalls.get() < 100 {
        pool.overwrite(VOLUME, 1024);
    }
    pool.block_on(pool.store.close());
    pool.options = options_with_tree();
    pool.restart();
    assert!(pool.store.statistics().table_blocks.get() > 0);
    pool.overwrite(VOLUME, SCATTERED);
    pool.assert_no_alarm();
}

#[test]
fn a_full_pool_goes_on_when_its_first_checkpoint_comes_late() {
    let pool = Pool::new(3, 16, 1500, StoreOptions::default());
    pool.write(VOLUME, 0..SCATTERED).unwrap();
    // Cleaning is slow, so writes have used all their space by the time it frees the first segments.
    let slow = Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(1)));
    pool.media.iter().for_each(|medium| medium.inject(slow.clone()));
    // Lookups and merges wait for such reads too, so the time limit is for fewer writes.
    (0..SCATTERED / 4 / 256).for_each(|_| pool.overwrite(VOLUME, 256));
    pool.assert_no_alarm();
}

#[test]
fn a_full_pool_waits_for_reads_that_are_in_all_that_was_cleaned() {
    for options in [StoreOptions::default(), options_with_tree()] {
        let pool = Pool::new(4, 32, 200, options);
        let blocks = pool.capacity_blocks() * 9 / 10;
        pool.write(VOLUME, 0..blocks).unwrap();
        let slow = Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(1)));
        pool.media.iter().for_each(|medium| medium.inject(slow.clone()));
        let store = pool.store.clone();
        pool.world.spawn(Box::pin(async move {
            let reads = (0..blocks).step_by(16).map(|block| store.read(VOLUME, BlockAddress(block), 1));
            assert!(join_all(reads).await.iter().all(Result::is_ok));
        }));
        pool.wait(Duration::from_millis(1));
        pool.media.iter().for_each(|medium| medium.clear_faults());
        for turn in 0..8 {
            pool.write(VOLUME, (turn % 4..blocks).step_by(4)).unwrap();
        }
        pool.assert_no_alarm();
    }
}

#[test]
fn the_end_of_the_last_read_in_an_emptied_segment_is_noticed() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    pool.write(VOLUME, 0..1024).unwrap();
    let (parts, full) = (pool.store.parts(), pool.full_segments());
    let read = parts.segments.pin(full[0]);
    assert!(pool.block_on(parts.relocator.clean(full)));
    let noticed = parts.env.progress.wait();
    drop(read);
    assert!(noticed.now_or_never().is_some());
}

#[test]
fn a_pool_in_which_moves_lack_room_too_says_that_it_is_stuck() {
    let pool = Pool::new(4, 32, 100, StoreOptions::default());
    // Half of each segment is live, with blocks from all over the volume. None is empty until all moves are done.
    pool.write(VOLUME, (0..4096).map(|n| n * 43 % 4096)).unwrap();
    pool.write(VOLUME, (0..4096).step_by(2)).unwrap();
    // The checkpoints that these writes cause must not free segments later.
    pool.wait(Duration::from_secs(1));
    let parts = pool.store.parts();
    let take = || parts.segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4));
    let taken: Vec<_> = std::iter::from_fn(take).collect();
    let some = pool.full_segments().into_iter().take(6).collect();
    assert_eq!(pool.within(Duration::from_secs(1), parts.relocator.clean(some)), None);
    pool.assert_no_alarm();
    let version = pool.next_version();
    let writes = (4096..4352).map(|address| block(address, version)).collect();
    let waiting = pool.store.append(VOLUME, version, writes);
    assert_eq!(pool.within(Duration::from_secs(1), waiting), None);
    assert!(pool.was_reported("pool-stuck"));
    taken.iter().for_each(|taken| parts.segments.abandon(taken.segment));
    assert_eq!(pool.write(VOLUME, 0..4096), Ok(()));
}

#[test]
fn a_second_defragmentation_pass_on_many_disks_moves_nothing() {
    let pool = Pool::new(
        18,
        256,
        48,
        StoreOptions { defragment: Some(IdleThreshold::default()), ..Default::default() },
    );
    let moved = || pool.store.statistics().moved_blocks.get();
    pool.write(VOLUME, 0..4096).unwrap();
    pool.wait(Duration::from_secs(60));
    assert_eq!(moved(), 0, "it was written in order");
    (0..1024).for_each(|n| pool.write(VOLUME, n * 37 % 1024..n * 37 % 1024 + 1).unwrap());
    pool.wait(Duration::from_secs(60));
    let once = moved();
    assert!((1024..=2048).contains(&once), "what lay scattered, and nothing else: {once}");
    for _ in 0..5 {
        pool.write(VOLUME, 2000..2064).unwrap();
        pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "moment".into() }]).unwrap();
        pool.wait(Duration::from_secs(60));
    }
    assert_eq!(moved(), once);
}

#[test]
fn a_pool_whose_log_has_wrapped_is_defragmented() {
    let pool = Pool::new(
        4,
        64,
        400,
        StoreOptions { defragment: Some(IdleThreshold::default()), ..Default::default() },
    );
    let blocks = pool.capacity_blocks() * 6 / 10;
    pool.write(VOLUME, 0..blocks).unwrap();
    // Each round overwrites a different half, so segments have to be cleaned.
    for turn in 0.. {
        if pool.store.statistics().cleaned_segments.get() > 0 {
            break;
        }
        assert!(turn < 20);
        let is_turn = |block: &u64| block.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (32 + turn) & 1 == 1;
        pool.write(VOLUME, (0..blocks).filter(is_turn)).unwrap();
    }
    (0..4096).for_each(|n| pool.write(VOLUME, n * 37 % 4096..n * 37 % 4096 + 1).unwrap());
    let pieces = || pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 4096)).unwrap().len();
    assert!(pieces() > 4000);
    pool.wait(Duration::from_secs(300));
    assert!(pieces() < 400, "{}", pieces());
}

/// Segments are small here, so one window of the defragmentation fills dozens of them.
#[test]
pub(crate) fn hosts_that_resume_during_defragmentation_leave_it_the_room_that_it_needs() {
    for (disks, segments) in [(3, 250), (4, 200)] {
        let options = StoreOptions { defragment: Some(IdleThreshold::default()), ..Default::default() };
        let pool = Pool::new(disks, 16, segments, options);
        let blocks = pool.capacity_blocks() * 70 / 100;
        pool.write(VOLUME, (0..blocks).map(|n| n * 7919 % blocks)).unwrap();
        let moved = || pool.store.statistics().moved_blocks.get();
        // The cleaner moves a few blocks at a time; a window is counted all at once, when it is queued.
        let window_is_queued = async {
            loop {
                let before = moved();
                pool.world.sleep(Duration::from_micros(200)).await;
                if moved() >= before + 512 {
                    break;
                }
            }
        };
        pool.wait(Duration::from_secs(9));
        pool.within(Duration::from_secs(30), window_is_queued).expect("defragmentation begins");
        pool.write(VOLUME, (0..blocks * 3).map(|n| (n * 104_729 + n / blocks) % blocks)).unwrap();
        pool.read(0..blocks);
        pool.assert_no_alarm();
    }
}

#[test]
pub(crate) fn copies_in_flight_leave_the_cleaner_enough_victims() {
    let pool = &Pool::new(4, 32, 100, StoreOptions::default());
    let count = pool.capacity_blocks() * 9 / 10 / 64;
    pool.write(VOLUME, 0..count * 64).unwrap();
    // Each part of the volume is copied from another part, while the whole volume is overwritten.
    let copies = (0..count).map(|part| {
        let (from, to) = (part * 64, (part + count / 2) % count * 64);
        async move {
            let found = pool.store.share(VOLUME, BlockAddress(from), 64).await?;
            pool.world.sleep(Duration::from_millis(20)).await;
            let Some((blocks, _prepared)) = found else { return Ok(()) };
            let write = BlockWrite::Shared { address: BlockAddress(to), blocks };
            pool.store.append(VOLUME, pool.next_version(), vec![write]).await
        }
    });
    let writes = (0..count).map(|part| async move {
        pool.world.sleep(Duration::from_millis(10)).await;
        let version = pool.next_version();
        let data = (part * 64..part * 64 + 64).map(|address| block(address, version)).collect();
        pool.store.append(VOLUME, version, data).await
    });
    let all = async { join(join_all(copies), join_all(writes)).await };
    let timeout = pool.world.sleep(Duration::from_secs(600));
    match pool.block_on(select(pin!(all), timeout)) {
        Either::Left(((copied, written), _)) => {
            assert!(copied.into_iter().chain(written).all(|outcome| outcome.is_ok()));
        }
        Either::Right(_) => panic!("what waits for room waits for itself"),
    }
    pool.assert_no_alarm();
}

#[test]
pub(crate) fn what_is_copied_while_its_segment_is_cleaned_stays() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    pool.write(VOLUME, 0..1024).unwrap();
    // The copy looks up its source after cleaning has begun, and is written after cleaning has ended.
    let cleaning = pool.store.parts().relocator.clean(pool.full_segments());
    let (is_clean, found) = pool.block_on(join(cleaning, pool.store.share(VOLUME, BlockAddress(0), 64)));
    assert!(is_clean);
    pool.finish_copy(found.unwrap().unwrap());
}

#[test]
pub(crate) fn a_copy_survives_an_overwrite_of_its_source() {
    let pool = Pool::new(4, 32, 200, options_with_tree());
    pool.write(VOLUME, 0..256).unwrap();
    let found = pool.block_on(pool.store.share(VOLUME, BlockAddress(0), 64)).unwrap().unwrap();
    pool.write(VOLUME, 0..256).unwrap();
    // The first checkpoint's flush finds the overwritten blocks, and the second frees their segments.
    (0..2).for_each(|_| pool.block_on(pool.store.renew_checkpoint()).unwrap());
    pool.finish_copy(found);
}

#[test]
pub(crate) fn a_late_snapshot_shows_only_retained_data() {
    let mut options = options_with_tree();
    options.tree.tier_runs = 1000; // no merge starts automatically
    let pool = &Pool::new(4, 32, 200, options);
    let snapshot = || vec![BlockWrite::Snapshot { record: "snapshot".into() }];
    let write_scattered = || {
        (0..64).for_each(|block| {
            pool.write(VOLUME, block..block + 1).unwrap();
            pool.write(OTHER, 0..64).unwrap();
        });
    };
    let half = pool.capacity_blocks() / 2;
    pool.write(OTHER, 64..64 + half).unwrap();
    write_scattered();
    pool.block_on(pool.store.merge_map()).unwrap();
    let version = pool.append(VOLUME, snapshot()).unwrap();
    write_scattered();
    pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot: version }]).unwrap();
    // No merge has dropped the snapshot's entries yet.
    let is_prepared = |_: &i32| {
        pool.wait(Duration::from_millis(5));
        pool.store.takes_late_snapshots(VOLUME)
    };
    assert!((0..60).any(|turn| is_prepared(&turn)));
    pool.block_on(pool.store.start_append_at(VOLUME, version, snapshot()).unwrap()).unwrap();
    let shown = || {
        let read = pool.block_on(pool.store.read_at(VOLUME, version, BlockAddress(0), 64));
        read.unwrap();
        pool.block_on(pool.store.allocation_at(VOLUME, version, BlockAddress(0), 64, 1)).unwrap()
    };
    assert!(shown().iter().all(|run| !run.mapped));
}

#[test]
fn what_a_crash_leaves_to_be_replayed_counts_for_the_next_checkpoint() {
    let options = StoreOptions { checkpoint_log_bytes: 4 << 20, ..StoreOptions::default() };
    let mut pool = Pool::new(4, 64, 100, options);
    for crashes in 0.. {
        pool.write(VOLUME, 0..256).unwrap();
        pool.wait(Duration::from_secs(1));
        if pool.store.statistics().checkpoints.get() > 0 {
            assert!((2..4).contains(&crashes), "{crashes}");
            break;
        }
        assert!(crashes < 4);
        pool.restart();
    }
}

#[test]
fn a_copy_whose_record_is_lost_keeps_nothing_else_from_being_read() {
    let mut pool = Pool::new(4, 64, 100, StoreOptions::default());
    pool.write(VOLUME, 0..64).unwrap();
    let found = pool.block_on(pool.store.parts().sharing.find(VOLUME, BlockAddress(0), 64, |_| false));
    let found = found.unwrap().unwrap();
    let version = pool.next_version();
    let (_, record) =
        gemel_format::shared::log_entries(&found.runs, OTHER, BlockAddress(0), version).remove(0);
    let copy = vec![BlockWrite::Shared { address: BlockAddress(0), blocks: found.blocks }];
    pool.block_on(pool.store.append(OTHER, version, copy)).unwrap();
    drop(found);
    pool.write(OTHER, 100..164).unwrap();
    pool.wait(Duration::from_secs(1));
    let pages = (1u64 << 20..pool.media[0].size_bytes()).step_by(BLOCK_SIZE);
    let page = |at: u64| at..at + BLOCK_SIZE as u64;
    let lies_at =
        |at: &u64| pool.media.iter().any(|medium| medium.peek(page(*at)) == record.as_ref().unwrap()[..]);
    let at = pages.into_iter().find(lies_at).unwrap();
    // Also damage the blocks that it could be reconstructed from, except for the header in the same row.
    let is_header = |medium: &Rc<SimulatedMedium>| BatchHeader::peek_blocks(&medium.peek(page(at))).is_some();
    pool.media.iter().filter(|medium| !is_header(medium)).for_each(|medium| medium.rot(page(at)));
    pool.restart();
    let read = |volume, first| pool.block_on(pool.store.read(volume, BlockAddress(first), 64));
    assert!(matches!(read(OTHER, 0), Err(StoreError::Medium { .. })));
    assert!(read(VOLUME, 0).is_ok() && read(OTHER, 100).is_ok());
}
