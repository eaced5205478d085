//! The map in memory by itself.

use super::*;
use gemel_array::Slot as DiskSlot;

const VOLUME: VolumeId = VolumeId(3);
const NOTHING: HoleContext<'_> = HoleContext { snapshots: &[], ancestors: &[] };

/// The references that the map reported.
#[derive(Default)]
struct RecordedReferences {
    gained: Vec<Location>,
    lost: Vec<Location>,
}

impl References for RecordedReferences {
    fn gained(&mut self, place: Location) {
        self.gained.push(place);
    }
    fn lost(&mut self, place: Location) {
        self.lost.push(place);
    }
}

fn place(row: u32) -> Location {
    Location::of_row(SegmentIndex(1), DiskSlot(0), row)
}

fn entry(sequence: u64, row: u32) -> MapEntry {
    let value = MapValue::Data { place: place(row), checksum: Crc32(row) };
    MapEntry { version: Version { epoch: 1, sequence }, value }
}

fn version(sequence: u64) -> Version {
    Version { epoch: 1, sequence }
}

/// Blocks 0 to `count` with versions and rows like their addresses.
fn filled(count: u64, step: u64) -> MemoryMap {
    let mut map = MemoryMap::default();
    (0..count).for_each(|n| {
        map.apply(VOLUME, BlockAddress(n * step), entry(n, n as u32), &[], &mut Uncounted);
    });
    map
}

fn hole(map: &mut MemoryMap, address: u64, count: u64, sequence: u64) -> RecordedReferences {
    let mut references = RecordedReferences::default();
    let rest =
        map.apply_hole(VOLUME, BlockAddress(address), count, version(sequence), NOTHING, &mut references);
    assert_eq!(rest, None);
    references
}

#[test]
fn the_newest_version_wins_in_any_order() {
    let (mut map, mut references) = (MemoryMap::default(), RecordedReferences::default());
    let address = BlockAddress(100);
    map.apply(VOLUME, address, entry(5, 50), &[], &mut references);
    map.apply(VOLUME, address, entry(4, 40), &[], &mut references);
    assert_eq!(map.get(VOLUME, address), Some(entry(5, 50)));
    map.apply(VOLUME, address, entry(6, 60), &[], &mut references);
    assert_eq!((references.gained, references.lost), (vec![place(50), place(60)], vec![place(50)]));
    assert_eq!(map.mapped_blocks(VOLUME), 1);
}

#[test]
fn a_move_takes_effect_only_on_the_version_it_moved() {
    let (mut map, mut references) = (MemoryMap::default(), RecordedReferences::default());
    let address = BlockAddress(7);
    let moved = |at| {
        let value = MapValue::Data { place: place(at), checksum: Crc32(50) };
        MapEntry { value, ..entry(5, 50) }
    };
    map.apply(VOLUME, address, entry(5, 50), &[], &mut references);
    map.apply_move(VOLUME, address, moved(51), &mut references);
    assert_eq!(map.get(VOLUME, address), Some(moved(51)));
    assert_eq!(hole(&mut map, 7, 1, 6).lost, vec![place(51)]);
    map.apply_move(VOLUME, address, moved(52), &mut references);
    assert_eq!((references.gained, references.lost), (vec![place(50), place(51)], vec![place(50)]));
    assert_eq!(map.get(VOLUME, address).unwrap().value, MapValue::Hole);
    assert_eq!(map.mapped_blocks(VOLUME), 0);
}

#[test]
fn a_move_brings_no_data_back_that_was_replaced_under_its_version() {
    let (mut map, mut references) = (MemoryMap::default(), RecordedReferences::default());
    let (address, snapshots) = (BlockAddress(7), [version(6)]);
    let other = |at| MapValue::Data { place: place(at), checksum: Crc32(99) };
    for newer in [None, Some(entry(8, 80))] {
        map.apply(VOLUME, address, entry(5, 50), &snapshots, &mut references);
        newer.into_iter().for_each(|newer| map.apply(VOLUME, address, newer, &snapshots, &mut references));
        map.apply(VOLUME, address, MapEntry { value: other(51), ..entry(5, 0) }, &snapshots, &mut references);
        map.apply_move(VOLUME, address, entry(5, 52), &mut references);
        assert_eq!(shown_at_6(&map).unwrap().1.value, other(51));
        map.apply_move(VOLUME, address, MapEntry { value: other(53), ..entry(5, 0) }, &mut references);
        assert_eq!(shown_at_6(&map).unwrap().1.value, other(53));
    }
}

fn shown_at_6(map: &MemoryMap) -> Option<(VolumeId, MapEntry)> {
    map.shown([(View { volume: VOLUME, at: version(6) }, None)].into_iter(), BlockAddress(7))
}

#[test]
fn blocks_that_follow_each_other_are_taken_as_one_by_one() {
    let snapshots = [version(50)];
    let extent =
        MapExtent { version: version(90), place: place(1000), checksums: (0..150).map(Crc32).collect() };
    let first = BlockAddress(100);
    let (mut together, mut references) = (filled(130, 1), RecordedReferences::default());
    together.apply_extent(VOLUME, first, extent.clone(), &snapshots, &mut references);
    let (mut single, mut single_references) = (filled(130, 1), RecordedReferences::default());
    for (offset, entry) in (0..).zip(extent.entries()) {
        single.apply(VOLUME, first.offset(offset), entry, &snapshots, &mut single_references);
    }
    assert!(together.newest_entries().eq(single.newest_entries()));
    assert!(together.older_entries().eq(single.older_entries()));
    assert_eq!((references.gained, references.lost), (single_references.gained, single_references.lost));
    assert_eq!(together.mapped_blocks(VOLUME), single.mapped_blocks(VOLUME));
    assert_eq!(together.saved_bytes(), single.saved_bytes());
    let mut spaces = Vec::new();
    together.have_space(VOLUME, 90..260, Some(version(50)), |address, space| spaces.push((address, space)));
    let singly = (90..260).map(BlockAddress);
    let singly = singly.map(|address| (address, single.has_space(VOLUME, address, Some(version(50)))));
    assert!(spaces.into_iter().eq(singly));
}

#[test]
fn holes_spare_newer_versions_and_their_neighbours() {
    let mut map = filled(200, 1);
    assert_eq!(hole(&mut map, 10, 150, 99).lost.len(), 90);
    assert_eq!(map.mapped_blocks(VOLUME), 110);
    assert_eq!(map.get(VOLUME, BlockAddress(9)), Some(entry(9, 9)));
    assert_eq!(map.get(VOLUME, BlockAddress(100)), Some(entry(100, 100)));
}

#[test]
fn a_deleted_volume_releases_only_its_own_locations() {
    let (mut map, mut references) = (filled(70, 1), RecordedReferences::default());
    map.apply(VolumeId(4), BlockAddress(0), entry(1, 99), &[], &mut Uncounted);
    assert!(!map.drop_volume(VOLUME, &mut references));
    assert_eq!((references.lost.len(), map.total_mapped_blocks(), map.entry_count), (70, 1, 1));
}

#[test]
fn large_changes_are_applied_in_bounded_steps() {
    let (mut map, mut references, mut turns) = (filled(1000, 64), RecordedReferences::default(), 1);
    let mut rest = Some((BlockAddress(5), 64_000));
    while let Some((address, count)) = rest {
        rest = map.apply_hole(VOLUME, address, count, version(1000), NOTHING, &mut references);
        assert!(references.lost.len() <= turns * PAGES_PER_STEP);
        turns += 1;
    }
    assert_eq!((references.lost.len(), map.mapped_blocks(VOLUME), map.entry_count), (999, 1, 1000));
    let (mut map, mut references, mut turns) = (filled(1000, 64), RecordedReferences::default(), 1);
    while map.drop_volume(VOLUME, &mut references) {
        assert_eq!(references.lost.len(), turns * PAGES_PER_STEP);
        turns += 1;
    }
    assert_eq!((references.lost.len(), map.total_mapped_blocks(), map.pages.len()), (1000, 0, 0));
}

/// Unwraps a future of the in-memory map, which is always ready.
fn now<T>(future: impl Future<Output = Result<T, StoreError>>) -> T {
    futures::FutureExt::now_or_never(future).unwrap().unwrap()
}

#[test]
fn history_is_returned_in_steps() {
    let snapshots: Vec<Version> = (1..=3000).map(|number| version(number * 10)).collect();
    let mut map = MemoryMap::default();
    for (number, block) in
        (1..=3000).flat_map(|number| (0..3).map(move |block| (number, BlockAddress(block))))
    {
        map.apply(VOLUME, block, entry(number * 10 - 1, 0), &snapshots, &mut Uncounted);
    }
    let history = |from| {
        let future = map.history_since(VOLUME, version(100), BlockAddress(from), 3 - from);
        let (entries, until) = now(future);
        assert!(entries.is_sorted_by_key(|entry| (entry.address, entry.version)));
        assert!(entries.iter().all(|entry| entry.version > version(100) && entry.is_mapped));
        (entries.len(), until.0)
    };
    assert_eq!([history(0), history(2)], [(2 * 2990, 2), (2990, 3)]);

    let (mut map, snapshot) = (filled(20_000, 1), version(20_000));
    (0..20_000).for_each(|n| {
        map.apply(VOLUME, BlockAddress(n), entry(20_001 + n, 0), &[snapshot], &mut Uncounted);
    });
    let changes = map.changed_since(VOLUME, version(0), snapshot, BlockAddress(1), usize::MAX);
    let changes = now(changes);
    assert_eq!((changes.runs.len(), changes.next), (4159, Some(BlockAddress(4160))));
}

#[test]
fn a_deleted_snapshot_releases_its_own_blocks_in_steps() {
    const BLOCKS: u64 = 20_000;
    let (mut map, mut references) = (filled(BLOCKS, 1), RecordedReferences::default());
    let snapshots = [version(BLOCKS), version(BLOCKS + 1)];
    (0..BLOCKS).for_each(|n| {
        let newer = entry(BLOCKS + 2 + n, (BLOCKS + n) as u32);
        map.apply(VOLUME, BlockAddress(n), newer, &snapshots, &mut Uncounted);
    });
    assert_eq!((map.mapped_blocks(VOLUME), map.held_blocks(VOLUME)), (BLOCKS, BLOCKS));
    let left = &snapshots[..1];
    let mut turns = 0;
    for left in [left, &[]] {
        let mut rest = Some(BlockAddress(0));
        while let Some(from) = rest {
            rest = map.drop_snapshot(VOLUME, version(BLOCKS), from, left, &mut references);
            turns += 1;
        }
        let kept = if left.is_empty() { 0 } else { BLOCKS };
        assert_eq!((map.held_blocks(VOLUME), references.lost.len() as u64), (kept, BLOCKS - kept));
    }
    assert_eq!((turns, map.older.len(), map.mapped_blocks(VOLUME)), (4, 0, BLOCKS));
}

#[test]
fn a_hole_in_a_clone_hides_its_origin_in_steps() {
    let (mut map, clone) = (filled(1000, 64), VolumeId(9));
    let behind = [View { volume: VOLUME, at: version(600) }];
    let covered = HoleContext { snapshots: &[], ancestors: &behind };
    let (mut rest, mut turns) = (Some((BlockAddress(64), 64_000)), 0);
    while let Some((address, count)) = rest {
        rest = map.apply_hole(clone, address, count, version(9), covered, &mut Uncounted);
        turns += 1;
    }
    let view = View { volume: clone, at: Version::GREATEST };
    let lineage = Lineage::new(view, behind.to_vec());
    let owner =
        |map: &MemoryMap, block| map.shown(lineage.layers(), BlockAddress(block)).map(|(owner, _)| owner);
    assert_eq!(
        (owner(&map, 0), owner(&map, 64), owner(&map, 600 * 64)),
        (Some(VOLUME), Some(clone), Some(clone))
    );
    assert_eq!((owner(&map, 601 * 64), owner(&map, 65)), (None, None));
    assert_eq!((turns, map.entry_count, map.mapped_blocks(clone)), (4, 1600, 0));
}

#[test]
fn only_old_holes_are_forgotten_and_the_rest_is_saved() {
    let mut map = filled(3, 1);
    hole(&mut map, 0, 1, 7);
    hole(&mut map, 1, 1, 8);
    let mut bytes = Vec::new();
    let next = map.save(SavePosition::START, |_, hole| hole <= version(7), &mut bytes).unwrap();
    assert_eq!((map.get(VOLUME, BlockAddress(0)), map.entry_count), (None, 2));
    assert_eq!(map.get(VOLUME, BlockAddress(1)).unwrap().value, MapValue::Hole);
    assert_eq!(map.get(VOLUME, BlockAddress(2)), Some(entry(2, 2)));
    assert!(bytes.len() as u64 <= map.saved_bytes());
    let geometry = Geometry { disk_count: 4, rows: 256, segment_count: 32 };
    let (_, saved) =
        record::decode(&mut Reader::new(&bytes[1..]), record::PACKED, &geometry).unwrap().unwrap();
    assert_eq!(saved, [1, 2].map(BlockAddress).map(|address| (address, map.get(VOLUME, address).unwrap())));
    assert_eq!(map.save(next, |_, hole| hole <= version(7), &mut bytes), None);
    hole(&mut map, 2, 1, 9);
    bytes.clear();
    assert_eq!(map.save(SavePosition::START, |_, hole| hole <= version(9), &mut bytes), Some(next));
    assert_eq!((bytes.len(), map.pages.len(), map.entry_count), (0, 0, 0));
}
