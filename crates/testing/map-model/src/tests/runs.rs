//! Allocation queries return maximal runs, whatever records those consist of; and merges make progress.

use futures::FutureExt;

use super::MemoryStorage;
use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_map::lsm::{LsmMap, TreeOptions};
use gemel_map::{Lineage, MapEntry, MapValue, Uncounted};
use gemel_testkit::executor::Executor;

const VOLUME: VolumeId = VolumeId(1);

fn tree() -> LsmMap<MemoryStorage> {
    LsmMap::new(MemoryStorage::default(), TreeOptions::default())
}

fn version(sequence: u64) -> Version {
    Version { epoch: 1, sequence }
}

fn write(tree: &LsmMap<MemoryStorage>, address: u64, sequence: u64, snapshots: &[Version]) {
    let value = MapValue::Data { place: Location::from_bits(sequence), checksum: Crc32(0) };
    let entry = MapEntry { version: version(sequence), value };
    tree.apply(VOLUME, BlockAddress(address), entry, snapshots, &mut Uncounted);
}

fn punch(tree: &LsmMap<MemoryStorage>, blocks: std::ops::Range<u64>, sequence: u64) {
    tree.apply_hole(VOLUME, blocks, version(sequence), &[], &mut Uncounted);
}

/// The results of allocation queries up to `until`: the first block, the run length, and whether the run is allocated.
fn looks(tree: &LsmMap<MemoryStorage>, until: u64) -> Vec<(u64, u64, bool)> {
    let (mut looks, mut address) = (Vec::new(), 0);
    // No test expects more, so a bug fails the test instead of hanging it.
    while address < until && looks.len() < 20 {
        let looking = tree.run_from(&Lineage::newest(VOLUME), BlockAddress(address));
        let (length, mapped) = looking.now_or_never().unwrap().unwrap();
        assert!(length > 0, "nothing is said of block {address}");
        looks.push((address, length.min(until - address), mapped));
        address += length;
    }
    looks
}

#[test]
fn a_run_takes_one_query_however_it_was_written() {
    let end = 1 << 30;
    let tree = tree();
    punch(&tree, 0..end, 1);
    (0..40).for_each(|block| write(&tree, 100 + block, 2 + block, &[]));
    punch(&tree, 5000..6000, 50);
    write(&tree, 7000, 51, &[]);
    let expected =
        [(0, 100, false), (100, 40, true), (140, 6860, false), (7000, 1, true), (7001, end - 7001, false)];
    assert_eq!(looks(&tree, end), expected, "in memory");
    tree.freeze();
    while tree.flush().now_or_never().unwrap().unwrap().is_some() {}
    assert_eq!(looks(&tree, end), expected, "in tables");
}

#[test]
fn repeated_holes_over_the_same_blocks_are_one_record() {
    let tree = tree();
    (1..1000).for_each(|sequence| punch(&tree, 0..2048, sequence));
    assert_eq!(tree.usage().memory_statements, 1);
}

#[test]
fn a_block_with_very_many_versions_holds_nobody_up() {
    let tree = tree();
    let mut snapshots = Vec::new();
    for sequence in 1..1100 {
        write(&tree, 7, sequence, &snapshots);
        snapshots.push(version(sequence));
        tree.set_snapshots(VOLUME, &snapshots);
    }
    assert_eq!(looks(&tree, 9), [(0, 7, false), (7, 1, true), (8, 1, false)]);
    let asked = tree.changed_since(VOLUME, version(0), Version::GREATEST, BlockAddress(7), 10);
    let changes = asked.now_or_never().unwrap().unwrap();
    assert!(changes.next.is_none_or(|next| next > BlockAddress(7)), "{changes:?}");
}

#[test]
fn a_query_for_changes_skips_a_bounded_number_of_rows() {
    let tree = tree();
    let last = 20_000;
    (0..=last).for_each(|block| write(&tree, block, 1 + block, &[]));
    tree.freeze();
    while tree.flush().now_or_never().unwrap().unwrap().is_some() {}
    let (mut looks, mut from) = (0, BlockAddress(0));
    let found = loop {
        let looking = tree.changed_since(VOLUME, version(last), Version::GREATEST, from, 10);
        let changes = looking.now_or_never().unwrap().unwrap();
        looks += 1;
        if let Some(run) = changes.runs.first() {
            break run.address;
        }
        let next = changes.next.unwrap();
        assert!(next > from, "{next:?}");
        from = next;
    };
    assert_eq!((found, looks), (BlockAddress(last), 3));
}

#[test]
fn a_merge_that_forgets_holes_ends_though_old_versions_come_all_the_time() {
    for (is_move, turns, rows) in [(true, 1, 1), (false, 2, 2)] {
        let executor = Executor::new(1);
        let storage = MemoryStorage { is_slow: true, ..MemoryStorage::default() };
        let tree = LsmMap::new(storage, TreeOptions::default());
        punch(&tree, 100..200, 1);
        write(&tree, 7, 9, &[]);
        tree.freeze();
        executor.block_on(tree.flush()).unwrap().unwrap();
        assert!(tree.begin_bottom_merge());
        for _ in 0..turns {
            let mut turn = Box::pin(tree.merge(|_, _| true));
            assert!((&mut turn).now_or_never().is_none());
            let old = MapEntry { version: version(5), value: MapValue::Lost };
            match is_move {
                true => tree.apply_move(VOLUME, BlockAddress(8), old, &mut Uncounted),
                false => tree.apply(VOLUME, BlockAddress(8), old, &[], &mut Uncounted),
            }
            executor.block_on(turn).unwrap().unwrap();
        }
        assert_eq!((tree.has_merges(), tree.usage().rows), (false, rows), "moves: {is_move}");
    }
}

#[test]
pub(super) fn a_hole_stays_while_a_memtable_has_something_older_under_it() {
    let (executor, tree) = (Executor::new(1), tree());
    punch(&tree, 100..200, 5);
    write(&tree, 7, 9, &[]);
    tree.freeze();
    executor.block_on(tree.flush()).unwrap().unwrap();
    write(&tree, 150, 3, &[]);
    assert!(tree.begin_bottom_merge());
    executor.block_on(tree.merge(|_, _| true)).unwrap().unwrap();
    assert!(!tree.has_merges());
    let looking = tree.run_from(&Lineage::newest(VOLUME), BlockAddress(150));
    let (_, is_mapped) = executor.block_on(looking).unwrap().unwrap();
    assert!(!is_mapped, "what was unmapped has come back");
}

#[test]
fn discarding_a_table_during_a_range_merge_loses_no_other() {
    let (executor, storage) = (Executor::new(1), MemoryStorage { is_slow: true, ..MemoryStorage::default() });
    let options = TreeOptions {
        block_rows: 4,
        table_blocks: 4,
        cache_bytes: 0,
        index_bytes: 0,
        ..TreeOptions::default()
    };
    let tree = LsmMap::new(storage.clone(), options);
    let flush = |tree: &LsmMap<MemoryStorage>| {
        tree.freeze();
        while executor.block_on(tree.flush()).unwrap().unwrap().is_some() {}
    };
    (0..400).for_each(|index| write(&tree, 2 * index, 1 + index, &[]));
    flush(&tree);
    while executor.block_on(tree.merge(|_, _| false)).unwrap().unwrap().is_some() {}
    let mut keys = (VOLUME, 0)..(VOLUME, u64::MAX);
    while !keys.is_empty() {
        keys.start = executor.block_on(tree.merge_range(keys.clone(), |_, _| false)).unwrap().unwrap().1;
    }
    let tables = tree.tables();
    assert!(tables.len() > 4, "{tables:?}");
    write(&tree, 401, 1000, &[]);
    flush(&tree);

    let blocks = storage.tables.borrow()[&tables[0]].len() / 4096;
    storage.bad.borrow_mut().extend((0..blocks as u32).map(|block| (tables[0], block)));
    tree.note_damaged(tables[0]);
    let lost = executor.block_on(tree.locate_damage()).unwrap().unwrap();
    let mut merging = Box::pin(tree.merge_range((VOLUME, 400)..(VOLUME, 402), |_, _| false));
    assert!(merging.as_mut().now_or_never().is_none());
    lost.iter().for_each(|rows| tree.discard(rows));
    executor.block_on(merging).unwrap().unwrap();

    let suspect = tree.suspect_blocks(VOLUME);
    assert!(!suspect.is_empty() && suspect.iter().all(|blocks| blocks.end < 400), "{suspect:?}");
    for address in
        (0..800).step_by(2).filter(|address| !suspect.iter().any(|blocks| blocks.contains(address)))
    {
        let looking = tree.run_from(&Lineage::newest(VOLUME), BlockAddress(address));
        assert!(executor.block_on(looking).unwrap().unwrap().1, "block {address} is lost");
    }
    // A replica that had the discarded rows misses no change.
    assert_eq!([0, 200].map(|since| tree.lost_changes(VOLUME, version(since))), [suspect, Vec::new()]);
}

#[test]
fn an_import_holds_few_entries_however_many_there_are() {
    let (tree, mut given) = (tree(), 0);
    punch(&tree, 100..5000, 1 << 30);
    let next = async || {
        // A row takes at least the four bytes of its checksum.
        let held = given - given.min(tree.storage().written_blocks.get() * 1024);
        assert!(
            held < 4096 && tree.records_in_memory() == 0 || given < 10_000,
            "{held} of {given} entries are in memory"
        );
        let entry = |address: u64| {
            let (place, checksum) =
                (Location::from_bits(address), Crc32((address as u32).wrapping_mul(0x9e37_79b9)));
            (
                (VOLUME, address),
                MapEntry { version: version(address), value: MapValue::Data { place, checksum } },
            )
        };
        given += 64;
        Ok((given - 64..given.min(200_000)).map(entry).collect())
    };
    let step = tree.import(next).now_or_never().unwrap().unwrap();
    assert_eq!((step.lost.len(), tree.mapped_blocks(VOLUME), tree.is_one_run()), (4900, 195_100, true));
}
