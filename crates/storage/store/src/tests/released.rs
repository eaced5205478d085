//! Pools whose checkpoints have pages: those of earlier releases, until they have space for tables.

use std::time::Duration;

use gemel_array::{SegmentIndex, Tier};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::root::Root;
use gemel_map::Lineage;
use gemel_map::lsm::TreeOptions;
use gemel_map::record::ENTRY_BYTES;
use gemel_store_api::{BlockWrite, ChangeLog};
use gemel_testkit::random::Random;

use super::audit::Audit;
use super::pool::{Pool, SECRET, VOLUME};
use crate::base::options::StoreOptions;
use crate::services::relocation::{self, LookupTime};
use crate::services::{checkpoint, recovery};
use gemel_segments::SegmentState;

/// The cleaner of an earlier release leaves two free segments, and needs a third to move anything.
#[test]
pub(super) fn a_pool_converts_with_the_fewest_free_segments_and_a_power_cut_at_any_point() {
    for (shape, spare) in
        [((2, 32, 24), 0), ((3, 16, 31), 0), ((3, 16, 31), 1), ((4, 16, 100), 0), ((4, 16, 100), 2)]
    {
        let mut pool = paged(shape, StoreOptions::default());
        let blocks = pool.capacity_blocks();
        pool.write(VOLUME, 0..blocks).unwrap();
        let free = use_up_segments(&pool, 1 + spare, 1);
        pool.options.keeps_pages = false;
        for delay_us in (0..).step_by(700).take(60) {
            pool.interrupt_opening(Duration::from_micros(delay_us));
        }
        pool.restart();
        pool.block_on(pool.store.use_keyed_checksums(SECRET));
        pool.write(VOLUME, (0..blocks).map(|turn| turn * 7919 % blocks)).unwrap();
        pool.wait(Duration::from_secs(60));
        assert!(!has_pages(&pool) && !pool.was_reported("pool-stuck"), "{shape:?}");
        pool.restart();
        pool.read(0..blocks);
        pool.block_on(pool.store.merge_map()).unwrap();
        assert_eq!((pool.used_blocks(), pool.block_on(pool.store.audit_exactly())), (blocks, Ok(())));
        assert_eq!(free, 3 + spare, "{shape:?}");
    }
}

#[test]
pub(super) fn a_long_log_is_replayed_within_the_memory_of_the_map() {
    for has_checkpoint in [false, true] {
        let tree = TreeOptions {
            memtable_statements: 64,
            cache_bytes: 64 << 10,
            index_bytes: 0,
            ..TreeOptions::default()
        };
        let mut pool = paged((4, 32, 100), StoreOptions { tree, ..StoreOptions::default() });
        let parts = pool.store.parts().clone();
        parts.contents.borrow().tree().resize(|tree| tree.memtable_statements = usize::MAX);
        pool.write(VOLUME, 0..1000).unwrap();
        has_checkpoint.then(|| pool.block_on(pool.store.renew_checkpoint()).unwrap());
        let no_checkpoint = pool.block_on(parts.checkpoints.lock());
        let snapshot = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "".into() }]).unwrap();
        pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(500), count: 1 << 30 }]).unwrap();
        assert!(pool.block_on(parts.relocator.clean(pool.full_segments()[..1].to_vec())));
        pool.write(VOLUME, (0..3000).map(|turn| 900 + turn * 7919 % 2500)).unwrap();

        let recovering = recovery::recover(pool.store.array(), &*pool.world, &pool.options);
        let tree = pool.block_on(recovering).unwrap().contents.tree().clone();
        assert!(tree.memtables() <= TreeOptions::MAX_MEMTABLES, "{:?}", tree.usage());
        assert!(tree.spilled_blocks() as usize * 4096 <= pool.options.tree.cache_bytes);
        pool.restart();
        drop(no_checkpoint);
        assert_eq!((pool.used_blocks(), pool.block_on(pool.store.audit_exactly())), (3500, Ok(())));
        pool.read(0..500);
        pool.read(900..3400);
        let with_data =
            |at| pool.block_on(pool.store.blocks_with_data(VOLUME, at, BlockAddress(0), 4000)).unwrap();
        assert_eq!(with_data(None), [0..500, 900..3400]);
        assert!(with_data(Some(snapshot)).into_iter().flatten().eq(0..1000));
    }
}

#[test]
pub(super) fn pages_have_the_holes_that_a_peer_or_a_clone_needs_and_no_others() {
    const CLONES: [VolumeId; 2] = [VolumeId(3), VolumeId(4)];
    const TRIMMED: u64 = 1 << 18;
    let options = StoreOptions { forget_holes_through: Version::default(), ..StoreOptions::default() };
    let mut pool = paged((4, 32, 200), options);
    let written = Vec::from_iter((10..5000).chain((1..50).map(|turn| turn * 5000)));
    pool.write(VOLUME, written.iter().copied()).unwrap();
    for (origin, clone) in [(VOLUME, CLONES[0]), (CLONES[0], CLONES[1])] {
        let snapshot = pool.append(origin, vec![BlockWrite::Snapshot { record: "".into() }]).unwrap();
        pool.block_on(pool.store.clone_volume(clone, snapshot, b"", origin, snapshot)).unwrap();
    }
    pool.write(super::pool::OTHER, written.iter().copied()).unwrap();
    let (since, trimmed) = (pool.next_version(), [super::pool::OTHER, CLONES[1]]);
    for volume in trimmed {
        pool.append(volume, vec![BlockWrite::Hole { address: BlockAddress(0), count: TRIMMED }]).unwrap();
    }
    for _ in 0..2 {
        pool.block_on(pool.store.merge_map()).unwrap();
        assert!(has_pages(&pool));
        pool.restart();
        for volume in trimmed {
            let (mut holes, mut next) = (Vec::new(), Some(BlockAddress(0)));
            while let Some(from) = next {
                let changes = pool.block_on(pool.store.changed_since(volume, since, from, 1000)).unwrap();
                holes.extend(changes.runs.iter().flat_map(|run| run.address.0..run.end().0));
                next = changes.next;
            }
            assert!(written.iter().all(|address| holes.binary_search(address).is_ok()), "{volume:?}");
            assert!(holes.len() < written.len() + 200, "{} holes in {volume:?}", holes.len());
            assert_eq!(
                pool.block_on(pool.store.blocks_with_data(volume, None, BlockAddress(0), TRIMMED)),
                Ok(vec![])
            );
        }
    }
}

#[test]
pub(super) fn the_cleaner_leaves_the_space_for_pages() {
    // With a page for each block, the pages are much larger than the tables.
    const STRIDE: u64 = 65;
    let mut pool = paged((2, 16, 900), StoreOptions::default());
    pool.write(VOLUME, (0..pool.capacity_blocks()).map(|block| block * STRIDE)).unwrap();
    use_up_segments(&pool, 0, STRIDE);
    pool.restart();
    assert!(has_pages(&pool));
}

#[test]
fn a_full_pool_keeps_its_pages_and_the_reserve_of_an_earlier_release() {
    for shape in [(2, 32, 24), (2, 16, 400)] {
        let mut pool = paged(shape, StoreOptions::default());
        let (blocks, random) = (pool.capacity_blocks(), Random::new(1));
        let segment_bytes = pool.store.parts().space.segment_blocks() * 4096 * 9 / 10;
        let reserve = (blocks * ENTRY_BYTES as u64 + (1 << 16)).div_ceil(segment_bytes) as usize + 1;
        pool.write(VOLUME, 0..blocks).unwrap();
        for turn in 0..8 {
            pool.write(VOLUME, (0..blocks / 40).map(|_| random.below(blocks))).unwrap();
            let parts = pool.store.parts();
            assert!(has_pages(&pool), "{shape:?}, turn {turn}");
            assert!(free_without_tables(&pool) + parts.checkpointer.emptied_segments() >= reserve);
            (turn % 4 == 1).then(|| pool.restart());
        }
        assert!(!pool.was_reported("pool-stuck"));
    }
}

#[test]
fn a_log_without_a_checkpoint_may_get_pages_after_a_crash_that_follows_the_raising() {
    let may_get_pages = |mut pool: Pool| {
        pool.write(VOLUME, 0..8).unwrap();
        pool.block_on(pool.store.use_keyed_checksums(SECRET));
        pool.restart();
        assert_eq!(Root::decode(&pool.store.array().root()).unwrap().checkpoint, None);
        pool.store.parts().space.pool.pages_bytes.get().is_some()
    };
    assert!(may_get_pages(Pool::unkeyed((4, 16, 100), StoreOptions::default())));
    assert!(!may_get_pages(Pool::new(4, 16, 100, StoreOptions::default())));
}

fn paged(shape: (u64, u64, u64), options: StoreOptions) -> Pool {
    Pool::unkeyed(shape, StoreOptions { keeps_pages: true, ..options })
}

fn has_pages(pool: &Pool) -> bool {
    let (array, _no_other) = (pool.store.array(), pool.block_on(pool.store.parts().checkpoints.lock()));
    let reference = Root::decode(&array.root()).unwrap().checkpoint;
    reference.is_none_or(|reference| {
        pool.block_on(checkpoint::load(array, &reference, TreeOptions::default())).unwrap().2
    })
}

/// The free segments that an opening finds. A checkpoint with pages lists no tables.
fn free_without_tables(pool: &Pool) -> usize {
    let segments = pool.store.parts().segments.table();
    segments.free_count() + segments.tables_of(Tier::Capacity)
}

/// Moves blocks without emptying any segment, until the cleaner's head is full and may take no other. It leaves `more` segments beyond
/// those for one table and one checkpoint, and returns their sum. The blocks are `stride` apart.
fn use_up_segments(pool: &Pool, more: usize, stride: u64) -> usize {
    let (parts, blocks, random) = (pool.store.parts(), pool.capacity_blocks(), Random::new(1));
    pool.block_on(pool.store.merge_map()).unwrap();
    let members = parts.space.members_for_writing();
    (0..more).for_each(|_| {
        _ = parts
            .segments
            .allocate(Tier::Capacity, SegmentState::Checkpoint, members)
            .map(|taken| parts.segments.references().mark_table(taken.segment))
    });
    let no_checkpoint = pool.block_on(parts.checkpoints.lock());
    let _victims = parts
        .segments
        .begin_cleaning(Vec::from_iter((0..pool.store.segments().len() as u32).map(SegmentIndex)));
    parts.space.lend_spare();
    loop {
        let moving = async {
            let (found_at, first) =
                (LookupTime::now(&parts.relocator), BlockAddress(random.below(blocks - 8) * stride));
            let mut found =
                relocation::find(&parts.contents, Lineage::newest(VOLUME), first, 8 * stride).await.unwrap();
            // These stay, so that no segment of the first writes becomes empty.
            found.retain(|block| block.identity.address.0 % 4 != 0);
            let moves = parts.relocator.read(&found, found_at).await;
            parts.log.append_moves(gemel_space::CLEANING, moves).await
        };
        if pool.within(Duration::from_secs(1), moving).is_none() {
            break;
        }
    }
    std::mem::forget((no_checkpoint, _victims));
    free_without_tables(pool)
}
