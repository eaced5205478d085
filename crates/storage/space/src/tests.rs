//! The space accounting on a pool that is only a set of numbers.

use std::cell::Cell;
use std::collections::BTreeMap;

use gemel_array::{Geometry, MemberSet};
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;
use gemel_store_api::space::{Headroom, SpaceRule};

use super::admission::Verdict;
use super::capacity::PoolShape;
use super::reserves::Step;
use super::{PoolState, Space, TableSegments, bytes};
use crate::{CLEANING, FOREGROUND};

const VOLUME: VolumeId = VolumeId(1);
const OTHER: VolumeId = VolumeId(2);
/// 84 % of 200 - 14 segments, with 3 data columns of 100 rows.
const USABLE: u64 = 46_872;

#[test]
fn capacity_excludes_parity_reserves_and_the_map() {
    let shape = space().shape();
    assert_eq!((shape.usable_blocks(), shape.table_budget()), (USABLE, 8));
    let large = PoolShape { segments: 128_000, ..shape };
    assert_eq!((large.usable_blocks(), large.table_budget()), (127_938 * 300 * 78 / 100, 2048));
    assert_eq!(PoolShape { slots: MemberSet::first(3), ..shape }.usable_blocks(), USABLE / 3 * 2);
    assert_eq!(PoolShape { segments: 10, ..shape }.usable_blocks(), 0);
}

#[test]
fn no_pool_has_less_capacity_than_a_release_gave_it_and_growth_never_reduces_it() {
    for (disks, map_memory_bytes) in
        (1..=24).flat_map(|disks| [1, 64, 512, 4096].map(|mib| (disks, mib << 20)))
    {
        for rows in [16, 256, 512, 1024, 3072, 4096] {
            let (geometry, mut before) = (Geometry { disk_count: disks, rows, segment_count: 0 }, 0);
            let shape =
                PoolShape { geometry, slots: MemberSet::first(disks), map_memory_bytes, ..space().shape() };
            let sizes =
                std::iter::successors(Some(Geometry::MIN_SEGMENTS), |count| Some(count + 1 + count / 256));
            for segments in sizes.take_while(|count| *count < 10_000_000) {
                let shape = PoolShape { segments, ..shape };
                let (usable, (released, was_in_memory)) = (shape.usable_blocks(), released_capacity(&shape));
                let case = (disks, rows, segments, map_memory_bytes);
                assert!(usable >= released.max(std::mem::replace(&mut before, usable)), "{case:?}");
                assert!(
                    usable == released || !was_in_memory && bytes(shape.raw_blocks()) < 1 << 40,
                    "{case:?}"
                );
            }
        }
    }
}

/// The greatest capacity that a release gives a pool, expanded or not, and whether its map is then in memory.
fn released_capacity(shape: &PoolShape) -> (u64, bool) {
    let share = |reserved, percent| {
        u64::from(shape.segments.saturating_sub(reserved)) * shape.segment_blocks(shape.slots) * percent / 100
    };
    let with_tree = if bytes(shape.raw_blocks()) >= 16 << 40 { share(0, 85) } else { share(62, 78) };
    let is_in_memory = shape.raw_blocks() * 24 <= shape.map_memory_bytes
        || with_tree * 24 <= shape.map_memory_bytes / 100 * 84;
    (if is_in_memory { share(14, 84) } else { with_tree }, is_in_memory)
}

#[test]
fn reserved_blocks_count_as_used_until_they_settle() {
    let mut space = space();
    assert_eq!(max_admitted(&space, VOLUME), USABLE);
    space.reserve(VOLUME, 100);
    assert_eq!(max_admitted(&space, OTHER), USABLE - 100);
    space.pool.volumes.insert(VOLUME, 60);
    space.release(VOLUME, 100);
    assert_eq!(max_admitted(&space, OTHER), USABLE - 60);
    assert_eq!(space.headroom(), Headroom { capacity_bytes: bytes(USABLE), free_bytes: bytes(USABLE - 60) });
}

#[test]
fn a_full_file_system_refuses_hosts_and_is_no_lack_of_pool_space() {
    let mut space = space();
    space.pool.is_starved = true;
    let admits = |space: &Space<_>| [space.admits(VOLUME, 1), space.admits_compressible(VOLUME, 1, 1)];
    space.peer.set_mirrored(VOLUME, true);
    space.quotas.set_enforced(VOLUME, true);
    assert_eq!(admits(&space), [false; 2]);
    assert!(space.may_grow(VOLUME, bytes(1)), "the retention window stays open");
    space.quotas.set_enforced(VOLUME, false);
    assert_eq!(admits(&space), [true; 2], "a replica waits");
}

#[test]
fn quotas_and_reservations_limit_only_served_volumes() {
    let mut space = space();
    space.quotas.set_rule(VOLUME, SpaceRule { quota_bytes: bytes(500), reserved_bytes: bytes(300) });
    space.pool.volumes.insert(VOLUME, 100);
    space.reserve(VOLUME, 50);
    assert_eq!([VOLUME, OTHER].map(|volume| max_admitted(&space, volume)), [350, USABLE - 300]);
    assert_eq!(space.limits(VOLUME).quota.unwrap().free_bytes, bytes(350));
    space.quotas.set_enforced(VOLUME, false);
    assert_eq!(max_admitted(&space, VOLUME), USABLE - 150);
    space.quotas.set_rule(VOLUME, SpaceRule::default());
    assert_eq!(max_admitted(&space, OTHER), USABLE - 150);
}

#[test]
fn an_allocation_is_charged_to_the_peer_until_two_reports_have_followed() {
    let space = space();
    space.peer.set_mirrored(VOLUME, true);
    space.peer.note_report(report(100));
    space.reserve(VOLUME, 30);
    for _ in 0..2 {
        let verdicts = [70, 71, 100, 101].map(|blocks| space.verdict(VOLUME, blocks));
        assert_eq!(verdicts, [Verdict::Yes, Verdict::Unknown, Verdict::Unknown, Verdict::No]);
        space.peer.note_report(report(100));
    }
    assert_eq!([VOLUME, OTHER].map(|volume| max_admitted(&space, volume)), [100, USABLE - 30]);
}

#[test]
fn only_mirrored_reservations_count_against_the_peers_pool() {
    let space = space();
    space.peer.set_mirrored(VOLUME, true);
    space.peer.note_report(report(100));
    for (reserved, admitted) in [(USABLE - 20, 20), (60, 100)] {
        space.quotas.set_rule(OTHER, SpaceRule { quota_bytes: 0, reserved_bytes: bytes(reserved) });
        assert_eq!(max_admitted(&space, VOLUME), admitted);
    }
    space.peer.set_mirrored(OTHER, true);
    assert_eq!(max_admitted(&space, VOLUME), 40);
}

#[test]
fn the_resync_reserve_applies_until_a_report_includes_the_resync() {
    let mut space = space();
    space.pool.volumes.extend([(VOLUME, 200), (OTHER, 5000)]);
    space.peer.set_capacity(Some(bytes(640)), true);
    space.peer.set_mirrored(VOLUME, false);
    assert_eq!(max_admitted(&space, VOLUME), 640 - 10 - 200);
    assert_eq!(space.limits(VOLUME).peer.unwrap().free_bytes, bytes(430));
    space.peer.set_mirrored(VOLUME, true);
    for admitted in [430, 440] {
        space.peer.note_report(report(440));
        assert_eq!(max_admitted(&space, VOLUME), admitted);
    }
}

#[test]
fn deleted_volumes_count_as_free_except_against_a_quota() {
    let mut space = space();
    space.pool.volumes.insert(OTHER, USABLE - 10);
    assert!(!space.may_grow(VOLUME, bytes(11)));
    space.reclaim.set_deleted([OTHER].into());
    assert!(space.may_grow(VOLUME, bytes(11)) && !space.admits(VOLUME, 11));
    assert_eq!(space.limits(VOLUME).pool.free_bytes, bytes(USABLE));
    space.quotas.set_rule(VOLUME, SpaceRule { quota_bytes: bytes(10), reserved_bytes: 0 });
    assert!(!space.may_grow(VOLUME, bytes(11)));
}

#[test]
fn hosts_leave_segments_for_the_cleaner_and_both_for_checkpoints() {
    let mut space = space();
    // A checkpoint takes 3 segments across four disks, and 4 across three.
    assert_eq!(space.keep_free(), [2 * 4 - 3 + 4, 3]);
    for (free, heads) in [(10, [true, true]), (9, [false, true]), (3, [false, false])] {
        space.pool.free_segments = free;
        assert_eq!([FOREGROUND, CLEANING].map(|head| space.has_free_segment(head)), heads, "{free} free");
    }
    space.pool.tables = TableSegments { used: 3, retired: 0, for_flush: 1, for_step: 2 };
    assert_eq!(space.keep_free(), [9 + 5, 3 + 3]);
    space.pool.tables.used = 20;
    assert_eq!(space.keep_free(), [9 + 3, 3 + 3]);
}

#[test]
fn a_move_reservation_holds_back_only_hosts_until_it_is_dropped() {
    let mut space = space();
    space.pool.free_segments = 9 + 3;
    let may_allocate = || [FOREGROUND, CLEANING].map(|head| space.head_reserves().may_allocate(head, 12));
    assert!(space.reserve_for_moves(301).is_none());
    let reservation = space.reserve_for_moves(300).unwrap();
    assert!(space.reserve_for_moves(1).is_none());
    assert_eq!(may_allocate(), [false, true]);
    drop(reservation);
    assert_eq!(may_allocate(), [true, true]);
}

#[test]
fn a_failed_disk_is_left_out_once_the_contents_and_a_checkpoint_fit() {
    let mut space = space();
    let (all, live) = (MemberSet::first(4), MemberSet::first(3));
    space.pool.live = live;
    // Once narrow, the pool stays so when free segments run short.
    for (free, members) in [(6, all), (7, live), (0, live)] {
        space.pool.free_segments = free;
        assert_eq!(space.members_for_writing(), members, "{free} free");
    }
    assert_eq!(space.pool.narrowings.get(), 1);
    space.reserve(VOLUME, USABLE / 3 * 2 + 1);
    assert_eq!(space.members_for_writing(), all);
}

#[test]
fn a_pool_of_two_disks_never_writes_to_one_alone() {
    let mut space = space();
    (space.pool.shape.slots, space.pool.live) = (MemberSet::first(2), MemberSet::first(1));
    assert_eq!(space.members_for_writing(), MemberSet::first(2));
}

#[test]
fn a_merge_exceeds_the_budget_only_if_no_checkpoint_would_make_room() {
    let mut space = space();
    space.pool.tables = TableSegments { used: 6, retired: 1, for_flush: 1, for_step: 1 };
    assert!(space.has_room_to_merge(Step::Range) && !space.is_table_budget_short());
    space.pool.tables.used = 7;
    assert!(space.is_table_budget_short());
    assert!(
        !space.has_room_to_merge(Step::Range) && !space.are_tables_crowded(0) && space.are_tables_crowded(1)
    );
    space.pool.tables.retired = 0;
    assert!(space.has_room_to_merge(Step::Range) && space.are_tables_crowded(0));
    space.pool.free_segments = 3;
    assert!(!space.has_room_to_merge(Step::Range) && space.has_room_for_step(Step::Range, 0));
}

#[test]
fn tables_that_pile_up_do_not_stop_the_merges_that_reduce_them() {
    let mut space = space();
    space.pool.tables = TableSegments { used: 4, retired: 0, for_flush: 1, for_step: 2 };
    space.pool.free_segments = space.keep_free()[CLEANING] - 1;
    assert!(space.has_room_to_merge(Step::Ordinary));
    space.pool.tables = TableSegments { used: 8, for_step: 4, ..space.pool.tables };
    assert!(space.has_room_to_merge(Step::Ordinary) && !space.has_room_to_merge(Step::Range));
    space.pool.free_segments -= 1;
    assert!(!space.has_room_to_merge(Step::Ordinary));
}

#[test]
fn cleaning_starts_before_hosts_are_throttled_and_before_they_stop() {
    let mut space = space();
    for (free, missing, is_behind) in [(16, 0, false), (11, 5, false), (10, 6, true)] {
        space.pool.free_segments = free;
        let marks = space.watermarks();
        assert_eq!(
            (marks.missing(), space.is_cleaner_behind(&marks, 0)),
            (missing, is_behind),
            "{free} free"
        );
        assert!(space.has_free_segment(FOREGROUND));
    }
    space.set_defragment_target(20);
    assert_eq!((space.watermarks().missing(), space.cleaner_debt_bytes(2)), (26, bytes(4 * 300)));
}

#[test]
fn a_checkpoint_waits_for_enough_empty_segments_unless_hosts_have_run_out() {
    let mut space = space();
    for (free, min_emptied) in [(12, 6), (9, 1)] {
        space.pool.free_segments = free;
        let is_due = |emptied: &usize| space.is_checkpoint_due(&space.watermarks(), *emptied, 0);
        assert_eq!((0..100).find(is_due), Some(min_emptied), "{free} free");
    }
}

/// An empty pool of four disks, which serves both volumes.
fn space() -> Space<FakePool> {
    let (geometry, slots) = (Geometry { disk_count: 4, rows: 100, segment_count: 200 }, MemberSet::first(4));
    let pool = FakePool {
        shape: PoolShape {
            geometry,
            slots,
            parity: Default::default(),
            segments: 200,
            map_memory_bytes: 0,
            nominal_bytes: None,
        },
        live: slots,
        is_starved: false,
        volumes: BTreeMap::new(),
        free_segments: 190,
        tables: TableSegments { used: 8, ..TableSegments::default() },
        narrowings: Cell::new(0),
    };
    let space = Space::new(pool, 3, Signal::default());
    [VOLUME, OTHER].into_iter().for_each(|volume| space.quotas.set_enforced(volume, true));
    space
}

fn max_admitted(space: &Space<FakePool>, volume: VolumeId) -> u64 {
    (1..=2 * USABLE).take_while(|blocks| space.admits(volume, *blocks)).count() as u64
}

fn report(free_blocks: u64) -> Option<Headroom> {
    Some(Headroom { capacity_bytes: bytes(640), free_bytes: bytes(free_blocks) })
}

struct FakePool {
    shape: PoolShape,
    live: MemberSet,
    is_starved: bool,
    volumes: BTreeMap<VolumeId, u64>,
    free_segments: usize,
    tables: TableSegments,
    narrowings: Cell<u32>,
}

impl PoolState for FakePool {
    fn shape(&self) -> PoolShape {
        self.shape
    }

    fn live(&self) -> MemberSet {
        self.live
    }

    fn is_starved(&self) -> bool {
        self.is_starved
    }

    fn used_blocks(&self) -> u64 {
        self.volumes.values().sum()
    }

    fn volume_blocks(&self, volume: VolumeId) -> u64 {
        self.volumes.get(&volume).copied().unwrap_or(0)
    }

    fn saved_blocks(&self, _: Option<VolumeId>) -> u64 {
        0
    }

    fn free_segments(&self) -> usize {
        self.free_segments
    }

    fn tables(&self) -> TableSegments {
        self.tables
    }

    fn checkpoint_bytes(&self) -> u64 {
        bytes(500)
    }

    fn paged_checkpoint_bytes(&self) -> Option<u64> {
        None
    }

    fn note_narrowed(&self) {
        self.narrowings.update(|count| count + 1);
    }
}
