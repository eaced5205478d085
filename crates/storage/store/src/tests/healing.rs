//! Pools on simulated disks, with a disk that fails and is replaced, or disks that have read errors.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;

use gemel_array::mutant::{Mutant, with};
use gemel_array::superblock::{Uuid, copy_offset};
use gemel_array::{DiskState, SegmentIndex, Slot};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_disk::{Disk, DiskErrorKind, Operation};
use gemel_space::FOREGROUND;
use gemel_store_api::pool::MapDamage;
use gemel_store_api::{BlockStore, StoreError};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;

use super::pool::{Pool, SCATTERED, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::StoreOptions;
use crate::pool::PoolError;
use crate::services::recovery::RecoveryError;
use gemel_segments::{Segment, SegmentState};

const VOLUME: VolumeId = VolumeId(1);
pub(super) const ROWS: u64 = 32;
const EIO: Effect = Effect::Fail(DiskErrorKind::Io(libc::EIO));

#[test]
pub(crate) fn degraded_writes_to_one_of_two_disks_are_rebuilt() {
    let mut pool = Pool::new(2, ROWS, 60, StoreOptions::default());
    write_while_degraded(&pool);
    replace(&mut pool, 0);
    fail(&pool, 1);
    pool.read(0..200);
}

#[test]
pub(crate) fn what_the_log_is_writing_to_is_rebuilt_too() {
    let mut pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    pool.write(VOLUME, 0..200).unwrap();
    // Nothing is written while the disk is missing, so the log stays in the segment that included it.
    fail(&pool, 0);
    replace(&mut pool, 0);
    fail(&pool, 1);
    pool.read(0..200);
}

/// A head that has no space for a next segment keeps writing to the one that the new disk lacks.
#[test]
pub(crate) fn a_rebuild_does_not_overwrite_a_later_batch() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    let parts = pool.store.parts();
    let head = || parts.log.position().heads[FOREGROUND];
    parts.space.set_move_reserve(60);
    while head().next.is_some() {
        pool.write(VOLUME, 0..1).unwrap();
    }
    fail(&pool, 0);
    let column = first_row(head().current.unwrap().segment);
    let stall = Fault::once(Operation::Write, Effect::Stall(Duration::from_secs(5)));
    begin_to_replace(&pool, 0).inject(stall.within(column));
    let (later, store) = (pool.world.sleep(Duration::from_secs(2)), pool.store.clone());
    pool.world.spawn(Box::pin(async move {
        later.await;
        store.parts().space.set_move_reserve(0);
        store.parts().env.work.notify();
    }));
    pool.wait(Duration::from_secs(1));
    pool.write(VOLUME, 0..20).unwrap();
    wait_until_rebuilt(&pool);
    fail(&pool, 1);
    pool.read(0..20);
}

#[test]
pub(crate) fn tables_of_the_map_are_rebuilt_too() {
    let mut options = options_with_tree();
    (options.tree.cache_bytes, options.tree.index_bytes) = (0, 0);
    let mut pool = Pool::new(4, ROWS, 200, options);
    pool.write(VOLUME, 0..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    fail(&pool, 0);
    replace(&mut pool, 0);
    fail(&pool, 1);
    pool.read(0..2000);
}

#[test]
fn what_an_earlier_release_wrote_over_one_disk_of_two_is_moved_to_both() {
    let mut pool = Pool::new(2, ROWS, 60, StoreOptions::default());
    with(Mutant::WrittenOverOneDisk, || write_while_degraded(&pool));
    let is_on_one =
        |pool: &Pool| pool.store.segments().iter().any(|(_, s)| s.members.width() == 1 && s.live_blocks > 0);
    assert!(is_on_one(&pool));
    pool.restart();
    replace(&mut pool, 0);
    // The head of the log leaves such a segment when the next one is named.
    (300..304).for_each(|block| pool.write(VOLUME, block..block + 1).unwrap());
    pool.wait(Duration::from_secs(1));
    assert!(!is_on_one(&pool));
    fail(&pool, 1);
    pool.read(0..200);
}

#[test]
fn data_on_one_disk_is_moved_without_rests_although_that_slows_hosts() {
    assert_moved_without_rests(with_data_on_one_disk());
}

/// It disables any other mutant.
pub(super) fn with_data_on_one_disk() -> Pool {
    let pool = Pool::new(2, ROWS, 60, StoreOptions::default());
    with(Mutant::WrittenOverOneDisk, || write_while_degraded(&pool));
    pool
}

pub(super) fn assert_moved_without_rests(mut pool: Pool) {
    pool.restart();
    let (parts, is_moving) = (pool.store.parts().clone(), Rc::new(RefCell::new(Vec::new())));
    let (world, noted) = (pool.world.clone(), is_moving.clone());
    pool.world.spawn(Box::pin(async move {
        for tick in 0..10_000 {
            let is_moving = !parts.segments.victims().is_empty();
            noted.borrow_mut().extend(is_moving.then_some(tick));
            // Hosts complete no command during a move.
            (0..10).filter(|_| !is_moving).for_each(|_| drop(parts.env.budget.host_command()));
            world.sleep(Duration::from_micros(100)).await;
        }
    }));
    pool.wait(Duration::from_millis(100));
    replace(&mut pool, 0);
    pool.wait(Duration::from_secs(1));
    let ticks = is_moving.take();
    let rests = ticks.windows(2).filter(|pair| pair[1] > pair[0] + 1).count();
    assert!(pool.store.statistics().cleaned_segments.get() > 4 && rests <= 1, "{rests} rests: {ticks:?}");
}

#[test]
fn a_pool_that_is_being_overwritten_loses_a_disk_and_goes_on() {
    let mut pool = Pool::new(3, 16, 3000, StoreOptions::default());
    pool.write(VOLUME, 0..SCATTERED).unwrap();
    while pool.store.statistics().stalls.get() < 100 {
        pool.overwrite(VOLUME, 1024);
    }
    fail(&pool, 0);
    pool.overwrite(VOLUME, SCATTERED / 4);
    assert!(!pool.was_reported("pool-stuck"));
    let segments = pool.store.segments();
    let mut checkpoint = segments.iter().filter(|(_, segment)| segment.state == SegmentState::Checkpoint);
    assert!(checkpoint.all(|(_, segment)| !segment.members.contains(Slot(0))), "it is redundant again");
    replace(&mut pool, 0);
}

#[test]
fn recovery_does_not_depend_on_degraded_segments() {
    for (disks, is_replaced) in [(4_usize, false), (4, true), (2, true)] {
        for damaged in 1..disks {
            let mut pool = Pool::new(disks as u64, ROWS, 60, StoreOptions::default());
            pool.write(VOLUME, 0..200).unwrap();
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
            fail(&pool, 0);
            pool.wait(Duration::from_secs(1));
            // A sector of the map can't be read on another disk.
            for (index, segment) in pool.store.segments() {
                if segment.state == SegmentState::Checkpoint {
                    pool.media[damaged].make_unreadable(first_row(index));
                }
            }
            if is_replaced {
                replace(&mut pool, 0);
            }
            pool.restart();
            pool.read(0..200);
        }
    }
}

#[test]
fn corruption_is_repaired_before_a_retired_disk_is_released() {
    for rotten in 1..4 {
        let mut pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..200).unwrap();
        // The batch headers and their parity stay intact.
        for (index, segment) in pool.store.segments() {
            if segment.state != SegmentState::Free {
                pool.media[rotten].rot(first_row(index));
            }
        }
        let spare = SimulatedMedium::new("spare", pool.media[0].size_bytes(), 99);
        let disk: Rc<dyn Disk> = SimulatedDisk::open(&spare, pool.world.clone());
        pool.block_on(pool.store.array().begin_replacement(Slot(0), disk, Uuid([9; 16]), false)).unwrap();
        pool.block_on(pool.store.array().changed().until(|| !pool.store.array().is_replacing()));
        pool.media[0] = spare;
        for index in (0..60).map(SegmentIndex) {
            let report = pool.block_on(pool.store.scrub_segment(index)).unwrap();
            assert_eq!(report.found, 0, "disk {rotten}, {index:?}: {report:?}");
        }
        pool.read(0..200);
    }
}

#[test]
pub(crate) fn what_a_scrub_has_repaired_stays_so_when_the_power_fails() {
    let mut pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    pool.write(VOLUME, 0..200).unwrap();
    // After this, opening the pool reads none of that data.
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.wait(Duration::from_secs(1));
    let is_full = |segment: &Segment| segment.state == SegmentState::Sealed && segment.live_blocks > 0;
    let (index, _) = pool.store.segments().into_iter().find(|(_, segment)| is_full(segment)).unwrap();
    pool.media[1].rot(first_row(index));
    assert!(pool.block_on(pool.store.scrub_segment(index)).unwrap().repaired > 0);
    pool.media.iter().for_each(|medium| medium.crash_keeping(0));
    pool.restart();
    assert_eq!(pool.block_on(pool.store.scrub_segment(index)).unwrap().found, 0);
}

#[test]
pub(crate) fn a_scrub_repairs_nothing_from_rotten_parity() {
    // One of these pairs has the row's parity.
    for disks in [0..2, 2..4] {
        let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..200).unwrap();
        pool.wait(Duration::from_secs(1));
        let index = pool.full_segments()[0];
        let row = pool.store.array().offset(index, 8)..pool.store.array().offset(index, 9);
        pool.media[disks].iter().for_each(|medium| medium.rot(row.clone()));
        let report = pool.block_on(pool.store.scrub_segment(index)).unwrap();
        assert!(!report.unrecoverable.is_empty(), "{report:?}");
    }
}

#[test]
fn a_temporarily_unreadable_pool_opens_completely_or_not_at_all() {
    for has_checkpoint in [false, true] {
        let mut pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..150).unwrap();
        if has_checkpoint {
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
        }
        pool.write(VOLUME, 150..200).unwrap();
        // The superblocks could still be read.
        for medium in &pool.media {
            medium.inject(Fault::always(Operation::Read, EIO).within(1 << 20..medium.size_bytes()));
        }
        assert!(matches!(pool.reopen(), Err(PoolError::Recovery(RecoveryError::Silent))));
        pool.media.iter().for_each(|medium| medium.clear_faults());
        pool.restart();
        assert_eq!(pool.used_blocks(), 200);
        pool.read(0..200);
    }
}

#[test]
fn read_errors_that_pass_while_a_pool_is_opened_cost_nothing() {
    for errors in (1..400).step_by(13) {
        let mut pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..200).unwrap();
        if errors % 2 == 0 {
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
        }
        for medium in &pool.media[1..3] {
            let behind_superblocks = 1 << 20..medium.size_bytes();
            let error = Fault::once(Operation::Read, EIO).within(behind_superblocks);
            (0..errors).for_each(|_| medium.inject(error.clone()));
        }
        while let Err(refused) = pool.reopen() {
            assert!(matches!(refused, PoolError::Recovery(RecoveryError::Silent)), "{errors}: {refused}");
        }
        assert_eq!(pool.used_blocks(), 200, "{errors} errors");
        pool.read(0..200);
    }
}

#[test]
fn transient_read_errors_lose_nothing_during_cleaning() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    pool.write(VOLUME, 0..1200).unwrap();
    fail(&pool, 0);
    pool.media[1].inject(Fault::always(Operation::Read, EIO));
    overwrite_most(&pool);
    assert!(pool.store.statistics().cleaned_segments.get() > 0, "what is whole without it is cleaned");
    assert_eq!(pool.store.take_damaged(), []);
    pool.media[1].clear_faults();
    overwrite_most(&pool);
    pool.read(0..1200);
}

#[test]
fn a_disk_may_leave_while_what_another_one_lacked_is_cleaned() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    pool.write(VOLUME, 0..200).unwrap();
    fail(&pool, 0);
    begin_to_replace(&pool, 0);
    let array = pool.store.array();
    let full = full_segment(&pool);
    assert!(array.lacks_column(Slot(0), full));
    let start = first_row(full).start;
    let slow = Fault::once(Operation::Read, Effect::Stall(Duration::from_secs(3)));
    pool.media[1].inject(slow.within(start..start + ROWS * BLOCK_SIZE as u64));
    let leaving = async {
        while !array.is_whole() {
            pool.world.sleep(Duration::from_millis(100)).await;
        }
        array.remove_disk(Slot(1), "somebody wanted it").await.unwrap();
    };
    pool.block_on(join(pool.store.parts().relocator.clean(vec![full]), leaving));
    pool.read(0..200);
}

#[test]
pub(crate) fn the_cleaner_repairs_the_corrupt_blocks_that_it_moves() {
    for rotten in 0..4 {
        let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..200).unwrap();
        let full = full_segment(&pool);
        let start = first_row(full).start;
        pool.media[rotten].rot(start..start + ROWS * BLOCK_SIZE as u64);
        assert!(pool.block_on(pool.store.parts().relocator.clean(vec![full])));
        assert!(pool.store.segments()[full.index()].1.is_empty());
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        pool.read(0..200);
    }
}

#[test]
fn the_cleaner_reports_unrecoverable_blocks() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    pool.write(VOLUME, 0..1200).unwrap();
    fail(&pool, 0);
    let medium = &pool.media[1];
    // Some rows in each segment that is full.
    let is_full = |index: &SegmentIndex| pool.store.segments()[index.index()].1.state == SegmentState::Sealed;
    for segment in (0..60).map(SegmentIndex).filter(is_full) {
        let start = first_row(segment).start;
        medium.make_unreadable(start + 4 * BLOCK_SIZE as u64..start + 30 * BLOCK_SIZE as u64);
    }
    let mut damaged = BTreeSet::new();
    for turn in 0..600 {
        let written = overwrite_some(&pool, turn);
        damaged.extend(pool.store.take_damaged());
        damaged.retain(|(_, address)| !written.contains(&address.0));
        for &(volume, address) in &damaged {
            assert!(pool.block_on(pool.store.read(volume, address, 1)).is_err(), "{address:?}");
        }
    }
    assert!(!damaged.is_empty());
    for address in 0..1200 {
        let read = pool.block_on(pool.store.read(VOLUME, BlockAddress(address), 1));
        let lost = Err(StoreError::Medium { volume: VOLUME, address: BlockAddress(address) });
        assert!(read.is_ok() || read == lost);
        assert!(read == lost || !damaged.contains(&(VOLUME, BlockAddress(address))), "block {address}");
    }
}

#[test]
fn lost_blocks_are_reported_after_a_crash_until_restored() {
    for options in [StoreOptions::default(), options_with_tree()] {
        let mut pool = Pool::new(4, ROWS, 200, options);
        pool.write(VOLUME, 0..600).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let segment = full_segment(&pool);
        let row = first_row(segment).start + 10 * BLOCK_SIZE as u64;
        pool.media.iter().for_each(|medium| medium.rot(row..row + BLOCK_SIZE as u64));
        assert!(pool.block_on(pool.store.parts().relocator.clean(vec![segment])));
        let lost = pool.store.take_damaged();
        assert_eq!(lost.len(), 3);
        pool.restart();
        pool.wait(Duration::from_millis(100));
        assert_eq!(pool.store.take_damaged(), lost, "by the replay");
        pool.write(VOLUME, [lost[0].1.0].into_iter()).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        pool.restart();
        (0..200).for_each(|index| drop(pool.block_on(pool.store.scrub_segment(SegmentIndex(index)))));
        assert_eq!(pool.store.take_damaged(), lost[1..], "by the scrub");
    }
}

/// Repeatedly overwrites all but every 32nd block, so that the segments with the remaining ones are cleaned.
fn overwrite_most(pool: &Pool) {
    (0..600).for_each(|turn| drop(overwrite_some(pool, turn)));
}

/// One turn of that. Returns the blocks that it has written.
fn overwrite_some(pool: &Pool, turn: u64) -> BTreeSet<u64> {
    let scattered = |n: u64| (turn * 16 + n).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    let some = BTreeSet::from_iter((0..16).map(|n| scattered(n) % 1200).filter(|address| address % 32 != 0));
    pool.write(VOLUME, some.iter().copied()).unwrap();
    pool.wait(Duration::from_millis(100));
    some
}

/// While the cleaner reads a segment, its blocks are overwritten, so it could be freed and reused.
#[test]
fn a_slow_disk_does_not_make_the_cleaner_lose_new_data() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    pool.media[1].inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(1))));
    for turn in 0..400_u64 {
        let scattered = (0..100).map(|n| (turn * 100 + n).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32);
        let addresses: BTreeSet<u64> = scattered.map(|address| address % 2000).collect();
        pool.write(VOLUME, addresses.into_iter()).unwrap();
        pool.wait(Duration::from_millis(20));
        if turn % 4 == 0 {
            // In addition to the cleaner's own checkpoints.
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
        }
    }
    assert!(pool.store.statistics().cleaned_segments.get() > 0);
    pool.media[1].clear_faults();
    pool.wait(Duration::from_secs(10));
    assert_eq!(pool.store.take_damaged(), []);
    pool.read(0..2000);
}

#[test]
fn transient_read_errors_lose_nothing_during_a_rebuild() {
    for errors in [10, 50, 5000] {
        let mut pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..200).unwrap();
        fail(&pool, 0);
        (0..errors).for_each(|_| pool.media[2].inject(Fault::once(Operation::Read, EIO)));
        replace(&mut pool, 0);
        pool.media[2].clear_faults();
        fail(&pool, 1);
        pool.read(0..200);
    }
}

#[test]
fn a_disk_that_was_pulled_out_is_no_full_file_system() {
    for offset in [0, 1 << 20] {
        let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
        pool.write(VOLUME, 0..100).unwrap();
        // Linux returns this for a device that was removed.
        let medium = &pool.media[2];
        let places = offset..medium.size_bytes();
        let no_space = Effect::Fail(DiskErrorKind::NoSpace);
        medium.inject(Fault::always(Operation::Write, no_space).within(places.clone()));
        medium.inject(Fault::always(Operation::Read, Effect::Fail(DiskErrorKind::Short)).within(places));
        medium.inject(Fault::always(Operation::Flush, EIO));
        let began = pool.world.now();
        if offset == 0 {
            pool.block_on(pool.store.array().commit(pool.store.array().root())).unwrap();
        }
        pool.write(VOLUME, 100..200).unwrap();
        assert!(pool.world.now().since(began) < Duration::from_secs(8));
        assert_eq!(pool.store.array().status()[2].state, DiskState::Failed);
        pool.read(0..200);
    }
}

#[test]
fn a_scrub_goes_on_where_the_map_can_not_be_read() {
    let mut options = options_with_tree();
    (options.tree.cache_bytes, options.tree.index_bytes) = (0, 0);
    let pool = Pool::new(4, ROWS, 200, options);
    pool.write(VOLUME, 0..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    for (index, segment) in pool.store.segments() {
        let rows = match segment.state {
            SegmentState::Table => ROWS,
            SegmentState::Sealed => 1, // the headers
            _ => continue,
        };
        let start = first_row(index).start;
        pool.media.iter().for_each(|medium| medium.rot(start..start + rows * BLOCK_SIZE as u64));
    }
    let scrubbed = (0..200).map(|index| pool.block_on(pool.store.scrub_segment(SegmentIndex(index))));
    let reports: Vec<_> = scrubbed.collect::<Result<_, _>>().unwrap();
    assert!(reports.iter().any(|report| report.found > 0));
}

#[test]
fn a_map_that_blocks_compaction_is_permanently_damaged() {
    let mut options = options_with_tree();
    (options.tree.cache_bytes, options.tree.index_bytes) = (0, 0);
    let pool = Pool::new(4, ROWS, 200, options);
    pool.write(VOLUME, 0..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let is_table = |(_, segment): &(SegmentIndex, Segment)| segment.state == SegmentState::Table;
    let tables: Vec<_> = pool.store.segments().into_iter().filter(is_table).map(|(index, _)| index).collect();
    let rot = |disk: usize| {
        for start in tables.iter().map(|index| first_row(*index).start) {
            pool.media[disk].rot(start..start + ROWS * BLOCK_SIZE as u64);
        }
    };
    let scrub =
        || tables.iter().for_each(|index| drop(pool.block_on(pool.store.scrub_segment(*index)).unwrap()));
    rot(0);
    scrub();
    assert_eq!(pool.store.map_damage(), None, "parity has given it back");
    rot(0);
    rot(1);
    scrub();
    assert_eq!(pool.store.map_damage(), Some(MapDamage::Found));
    pool.write(VOLUME, 0..10).unwrap();
    assert!(
        pool.within(Duration::from_secs(120), pool.store.merge_map()).is_some_and(|merged| merged.is_err())
    );
    assert_eq!(pool.store.map_damage(), Some(MapDamage::StopsMerges));
    assert!(pool.was_reported("map-damaged"));
}

#[test]
fn a_disk_that_takes_for_ever_to_discard_keeps_nobody_waiting() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions { discard: true, ..StoreOptions::default() });
    let hangs = Fault::always(Operation::Discard, Effect::Stall(Duration::from_secs(1 << 20)));
    pool.media[1].inject(hangs);
    for _ in 0..8 {
        pool.write(VOLUME, 0..200).unwrap();
        let written = pool.within(Duration::from_secs(60), pool.store.renew_checkpoint());
        assert_eq!(written, Some(Ok(())));
        pool.wait(Duration::from_secs(20));
    }
    let free = pool.store.usage().free_segments;
    let unused = pool.store.segments().iter().filter(|(_, s)| s.state == SegmentState::Free).count() as u64;
    assert_eq!(unused, free + 1, "only what is being discarded may not be taken");
}

#[test]
fn writing_goes_on_as_before_when_a_disk_fails_as_it_joins() {
    let pool = Pool::new(4, ROWS, 60, StoreOptions::default());
    fail(&pool, 0);
    pool.wait(Duration::from_secs(1));
    let medium = SimulatedMedium::new("new", pool.media[0].size_bytes(), 98);
    let disk: Rc<dyn Disk> = SimulatedDisk::open(&medium, pool.world.clone());
    let replacing = pool.store.array().replace(Slot(0), disk, Uuid([8; 16]), false);
    // The first write there is to the disk before it joins.
    let copy = copy_offset(1)..copy_offset(1) + 1;
    let first_write = medium.watch(copy.clone()).wait();
    let breaking = async {
        first_write.await;
        let broken = Effect::Fail(DiskErrorKind::Io(5));
        medium.inject(Fault::once(Operation::Write, broken).within(copy));
    };
    assert!(pool.block_on(join(replacing, breaking)).0.is_err());
    let in_use = || pool.store.segments().iter().filter(|(_, s)| s.state != SegmentState::Free).count();
    let before = in_use();
    (0..100).for_each(|block| pool.write(VOLUME, block..block + 1).unwrap());
    assert!(in_use() <= before + 8, "{} and {before}", in_use());
}

fn write_while_degraded(pool: &Pool) {
    fail(pool, 0);
    pool.write(VOLUME, 0..200).unwrap();
}

pub(super) fn fail(pool: &Pool, slot: u8) {
    pool.block_on(pool.store.array().remove_disk(Slot(slot), "somebody wanted it")).unwrap();
}

/// Replaces a failed disk with a new one, and waits until it is rebuilt.
fn replace(pool: &mut Pool, slot: u8) {
    let medium = begin_to_replace(pool, slot);
    wait_until_rebuilt(pool);
    pool.media[usize::from(slot)] = medium;
}

fn begin_to_replace(pool: &Pool, slot: u8) -> Rc<SimulatedMedium> {
    let medium = SimulatedMedium::new("new", pool.media[0].size_bytes(), 98);
    let disk: Rc<dyn Disk> = SimulatedDisk::open(&medium, pool.world.clone());
    pool.block_on(pool.store.array().replace(Slot(slot), disk, Uuid([8; 16]), false)).unwrap();
    medium
}

fn wait_until_rebuilt(pool: &Pool) {
    while !pool.store.array().is_whole() {
        pool.wait(Duration::from_millis(100));
    }
}

fn full_segment(pool: &Pool) -> SegmentIndex {
    full_segments(pool)[0]
}

pub(super) fn full_segments(pool: &Pool) -> Vec<SegmentIndex> {
    let is_full = |(_, segment): &(SegmentIndex, Segment)| segment.state == SegmentState::Sealed;
    pool.store.segments().into_iter().filter(is_full).map(|(index, _)| index).collect()
}

/// The byte range of a segment's first row on a disk.
pub(super) fn first_row(segment: SegmentIndex) -> Range<u64> {
    let at = (1 << 20) + u64::from(segment.0) * ROWS * BLOCK_SIZE as u64;
    at..at + BLOCK_SIZE as u64
}
