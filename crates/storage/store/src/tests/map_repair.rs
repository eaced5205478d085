//! Rows of the map that parity cannot recover, and the store's side of the resync that replaces them.

use std::ops::Range;
use std::time::Duration;

use gemel_array::{MemberSet, SegmentIndex, Tier};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version};
use gemel_disk::{DiskErrorKind, Operation};
use gemel_map::lsm::{TableStorage, is_intact};
use gemel_store_api::{BlockStore, ChangeLog, LocalStore, SnapshotStore, StoreError};
use gemel_testkit::fault::{Effect, Fault};

use super::hostile::overwrite;
use super::pool::{OTHER, Pool, VOLUME, block, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::StoreOptions;
use crate::services::relocation::Round;
use gemel_segments::SegmentState;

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
fn lost_rows_of_a_local_volume_cost_only_their_blocks() {
    let (mut pool, lost) = with_lost_rows();
    pool.write(OTHER, 0..10).unwrap();
    assert!(pool.block_on(pool.store.merge_map()).is_err());
    assert!(pool.store.merges_blocked_for() >= Duration::from_secs(30));
    pool.block_on(pool.store.abandon_lost_rows(VOLUME)).unwrap();
    let some = (pool.capacity_blocks() - BLOCKS) / 4;
    (0..BLOCKS / some).for_each(|_| pool.write(OTHER, 0..some).unwrap());
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.restart();
    let is_lost = |address: &u64| lost.iter().any(|blocks| blocks.contains(address));
    let read = |address| pool.block_on(pool.store.read(VOLUME, BlockAddress(address), 1));
    assert!((0..BLOCKS).all(|address| read(address).is_err() == is_lost(&address)));
    assert!(pool.store.unreadable_map().contains_key(&VOLUME));
    pool.write(VOLUME, (0..BLOCKS).filter(is_lost)).unwrap();
    pool.read(0..BLOCKS);
}

#[test]
fn rows_are_not_abandoned_while_a_disk_is_missing() {
    let (pool, _) = with_lost_rows();
    pool.block_on(pool.store.array().remove_disk(gemel_array::Slot(0), "test")).unwrap();
    pool.block_on(pool.store.abandon_lost_rows(VOLUME)).unwrap();
    assert!(pool.store.parts().map_repair.has_lost_rows());
}

#[test]
fn rows_are_not_abandoned_for_read_errors_that_may_pass() {
    let pool = Pool::new(4, 32, 400, uncached());
    pool.write(VOLUME, 0..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let start = pool.store.array().offset(tables(&pool)[0], 0);
    let fault =
        Fault::always(Operation::Read, Effect::Fail(DiskErrorKind::Io(5))).within(start..start + 4096);
    pool.media.iter().for_each(|medium| medium.inject(fault.clone()));
    assert!(pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 1)).is_err());
    pool.wait(Duration::from_secs(1));
    assert!(pool.store.parts().map_repair.has_lost_rows() && pool.store.array().is_whole());
    pool.block_on(pool.store.abandon_lost_rows(VOLUME)).unwrap();
    pool.media.iter().for_each(|medium| medium.clear_faults());
    pool.read(0..2000);
}

#[test]
pub(super) fn a_shrink_that_waits_for_the_map_resumes_without_a_restart() {
    for is_permanent in [false, true] {
        let mut pool = Pool::new(4, 32, 400, uncached());
        pool.write(VOLUME, 0..2000).unwrap();
        pool.write(VOLUME, (0..2000).step_by(2)).unwrap();
        pool.block_on(pool.store.merge_map()).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let start = pool.store.array().offset(tables(&pool)[0], 0);
        let fault =
            Fault::always(Operation::Read, Effect::Fail(DiskErrorKind::Io(5))).within(start..start + 4096);
        match is_permanent {
            true => destroy_rows(&pool, tables(&pool)[0], 1),
            false => pool.media.iter().for_each(|medium| medium.inject(fault.clone())),
        }
        pool.restart();
        let leaving = MemberSet::first(4).difference(MemberSet::first(3));
        pool.block_on(pool.store.shrink(leaving)).unwrap();
        pool.wait(Duration::from_secs(25));
        assert!(pool.store.segments().iter().any(|(_, segment)| segment.is_unknown));
        assert_eq!(
            (pool.store.array().leaving(), pool.store.volumes_with_damaged_map()),
            (leaving, vec![VOLUME])
        );

        pool.media.iter().for_each(|medium| medium.clear_faults());
        pool.block_on(pool.store.abandon_lost_rows(VOLUME)).unwrap();
        pool.wait(Duration::from_secs(120));
        assert_eq!(pool.store.array().leaving(), MemberSet::EMPTY, "permanent: {is_permanent}");
        let lost = pool.store.suspect_blocks(VOLUME);
        assert_eq!(lost.is_empty(), !is_permanent);
        pool.restart();
        for address in 0..2000 {
            match lost.iter().any(|blocks| blocks.contains(&address)) {
                true => assert!(pool.block_on(pool.store.read(VOLUME, BlockAddress(address), 1)).is_err()),
                false => pool.read(address..address + 1),
            }
        }
    }
}

#[test]
fn a_block_that_cannot_be_decoded_is_lost_despite_its_checksum() {
    let pool = Pool::new(4, 32, 400, uncached());
    pool.write(VOLUME, 0..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let segment = tables(&pool)[0];
    let (table, stripes) = pool.store.parts().contents.borrow().map.tables().stripes_in(segment).unwrap();
    let rest = [0xff; 4092];
    let checksum = Crc32::of(&[&table.0.to_le_bytes()[..], &[0; 4], &rest].concat());
    let nonsense = [&checksum.0.to_le_bytes()[..], &rest].concat();
    assert!(is_intact(table, 0, &nonsense));
    overwrite(&pool, stripes[0].layout.data_slot(0), pool.store.array().offset(segment, 0), &nonsense);
    assert!(pool.block_on(pool.store.merge_map()).is_err());
    assert_eq!(pool.store.volumes_with_damaged_map(), [VOLUME]);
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

#[test]
fn a_read_finds_lost_rows_and_they_are_known_again_after_a_restart() {
    let mut pool = Pool::new(4, 32, 400, uncached());
    pool.write(VOLUME, 0..2000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    destroy_rows(&pool, tables(&pool)[0], 1);
    assert!(pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 1)).is_err());
    pool.wait(Duration::from_secs(1));
    assert_eq!(pool.store.volumes_with_damaged_map(), [VOLUME]);
    let (known, record) = (pool.store.unreadable_map(), pool.store.damage_record());
    assert!(known[&VOLUME].blocks.contains(0));
    pool.restart();
    pool.store.recall_damage(record);
    pool.block_on(pool.store.check_damage(true)).unwrap();
    assert_eq!(pool.store.unreadable_map(), known);
}

#[test]
fn a_scrub_does_not_report_rows_that_were_replaced() {
    let (pool, lost) = with_lost_rows();
    while !pool.block_on(pool.store.discard_damaged_map(VOLUME, lost.clone())) {}
    pool.block_on(pool.store.trust_map(VOLUME)).unwrap();
    scrub_tables(&pool);
    assert_eq!((pool.store.unreadable_map().len(), pool.store.map_damage()), (0, None));
}

/// The discarded rows have hidden older entries, whose blocks the cleaner has therefore left behind.
#[test]
fn no_entry_points_into_a_segment_that_is_cleaned_during_the_repair() {
    let pool = Pool::new(4, 32, 400, uncached());
    pool.write(VOLUME, 0..300).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let (victims, older) = (pool.full_segments(), tables(&pool));
    pool.write(VOLUME, (0..300).step_by(2)).unwrap();
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    let round = pool.block_on(Round::collect(&pool.store.parts().relocator, victims, None)).unwrap();
    tables(&pool)
        .into_iter()
        .filter(|table| !older.contains(table))
        .for_each(|table| destroy_rows(&pool, table, 1));
    scrub_tables(&pool);
    assert_eq!(pool.store.volumes_with_damaged_map(), [VOLUME]);
    while !pool.block_on(pool.store.discard_damaged_map(VOLUME, pool.store.suspect_blocks(VOLUME))) {}
    assert!(pool.block_on(round.finish()));
    pool.block_on(pool.store.trust_map(VOLUME)).unwrap();
    pool.fill(OTHER, 0);
    // A resync replaces a hole. It keeps an entry that has the source's version.
    assert_eq!(pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 300)).map(drop), Ok(()));
}

#[test]
fn lost_rows_of_the_next_volume_do_not_block_a_repair() {
    let pool = Pool::new(1, 32, 400, uncached());
    [VOLUME, OTHER].into_iter().for_each(|volume| pool.write(volume, 0..100).unwrap());
    pool.block_on(pool.store.merge_map()).unwrap();
    destroy_rows(&pool, tables(&pool)[0], 2);
    scrub_tables(&pool);
    assert_eq!(pool.store.volumes_with_damaged_map(), [VOLUME, OTHER]);
    let lost = pool.store.suspect_blocks(VOLUME);
    assert!((0..10).any(|_| pool.block_on(pool.store.discard_damaged_map(VOLUME, lost.clone()))));
    pool.block_on(pool.store.changed_since(VOLUME, Version::default(), BlockAddress(0), 10)).unwrap();
}

/// No merge has the space to run into the damage, and the cleaner gives up every segment because of it.
#[test]
pub(super) fn a_pool_stops_if_lost_rows_leave_it_no_space() {
    let mut pool = Pool::new(4, 32, 200, uncached());
    pool.write(VOLUME, 0..600).unwrap();
    pool.write(VOLUME, (0..600).step_by(2)).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    destroy_rows(&pool, tables(&pool)[0], 1);
    pool.restart();
    let segments = &pool.store.parts().segments;
    while segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4)).is_some() {}
    let version = pool.next_version();
    let writing =
        pool.store.append(OTHER, version, (0..256).map(|address| block(address, version)).collect());
    assert_eq!(pool.within(Duration::from_secs(300), writing), Some(Err(StoreError::Offline)));
    assert!(pool.was_reported("pool-map-lost"));
}

/// That sum is what a reconstruction gives if a dropped write has left zeros in place of the parity.
#[test]
fn the_sum_of_three_blocks_of_a_table_is_not_taken_for_the_fourth() {
    let pool = Pool::with_double_parity(6, 32, 200, uncached());
    pool.write(VOLUME, 0..3000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let (table, reading) = {
        let contents = pool.store.parts().contents.borrow();
        let tree = contents.tree();
        (tree.tables()[0], tree.storage().read(tree.tables()[0], 0, 3))
    };
    let blocks = pool.block_on(reading).unwrap();
    let sum = Vec::from_iter((0..4096).map(|at| blocks[at] ^ blocks[4096 + at] ^ blocks[8192 + at]));
    assert!(is_intact(table, 0, &blocks[..4096]) && !is_intact(table, 3, &sum));
}

fn uncached() -> StoreOptions {
    let mut options = options_with_tree();
    (options.tree.cache_bytes, options.tree.index_bytes) = (0, 0);
    options
}

fn tables(pool: &Pool) -> Vec<SegmentIndex> {
    let all = pool.store.segments().into_iter();
    all.filter(|(_, segment)| segment.state == SegmentState::Table).map(|(index, _)| index).collect()
}

fn destroy_rows(pool: &Pool, table: SegmentIndex, count: u32) {
    let array = pool.store.array();
    pool.media.iter().for_each(|medium| medium.rot(array.offset(table, 0)..array.offset(table, count)));
}

fn scrub_tables(pool: &Pool) {
    tables(pool).into_iter().for_each(|table| drop(pool.block_on(pool.store.scrub_segment(table)).unwrap()));
    pool.wait(Duration::from_secs(1));
}

/// A pool whose scrub has found an unrecoverable row of a table, and the blocks that it was for.
fn with_lost_rows() -> (Pool, Vec<Range<u64>>) {
    let pool = Pool::new(4, 32, 400, uncached());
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
