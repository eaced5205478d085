//! Small pools that behave as those from 1 TiB do.

use std::time::Duration;

use gemel_base::runtime::Runtime;
use gemel_base::units::BlockAddress;
use gemel_store_api::{BlockWrite, LocalStore};

use super::audit::Audit;
use super::dense::headers;
use super::pool::{OTHER, Pool, SCATTERED, VOLUME, options_with_tree};
use gemel_segments::SegmentState;

#[test]
pub(super) fn a_checkpoint_writes_only_what_has_changed() {
    let mut pool = large(8, 6000, 1);
    pool.write(VOLUME, 0..SCATTERED).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let blocks = |pool: &Pool, checkpoint: &dyn Fn(&Pool)| {
        let before = pool.store.statistics().checkpoint_blocks.get();
        checkpoint(pool);
        pool.store.statistics().checkpoint_blocks.get() - before
    };
    let whole = blocks(&pool, &|pool| pool.block_on(pool.store.renew_checkpoint()).unwrap());
    for _ in 0..6 {
        pool.overwrite(VOLUME, 256);
        let changes =
            blocks(&pool, &|pool| pool.block_on(pool.store.parts().checkpoints.write_changes()).unwrap());
        assert!(changes * 4 < whole, "{changes} of {whole} blocks");
        pool.wait(Duration::from_secs(1));
    }
    let kept =
        pool.store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Checkpoint);
    assert!(kept.count() as u64 * 8 * 3 > whole, "the base is kept");
    pool.block_on(pool.store.parts().compaction.merge_volume(VOLUME)).unwrap();
    pool.restart();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.block_on(pool.store.audit_exactly()).unwrap();
    pool.read(0..SCATTERED);
}

#[test]
fn unmapped_space_of_a_full_pool_returns_without_a_pass_over_the_map() {
    let (pool, end) = full();
    let (map, before) = (pool.store.map_usage().table_blocks, pool.store.statistics().table_blocks.get());
    pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(end / 2), count: 2000 }]).unwrap();
    let began = pool.world.now();
    while pool.write(OTHER, 0..1500).is_err() {
        assert!(pool.world.now().since(began) < Duration::from_secs(60));
        pool.wait(Duration::from_secs(1));
    }
    let written = pool.store.statistics().table_blocks.get() - before;
    assert!(written < map / 2, "{written} blocks were written for a map of {map}");
    pool.read(0..end / 2);
}

#[test]
fn a_full_replica_reports_unmapped_space_within_seconds() {
    let (pool, _) = full();
    let free = || {
        pool.wait(Duration::from_millis(500));
        pool.store.room().unwrap().free_bytes
    };
    let before = (0..8).map(|_| free()).max().unwrap();
    pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(0), count: 200 }]).unwrap();
    assert!((0..8).any(|_| free() >= before + 200 * 4096));
}

#[test]
fn unmapped_space_returns_by_itself_in_a_pool_with_room() {
    let pool = large(16, 3000, 1);
    pool.write(VOLUME, 0..20_000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(5000), count: 10_000 }]).unwrap();
    pool.wait(Duration::from_secs(60));
    // Less than a sixteenth of a table's rows is not worth a merge.
    assert!((10_000..10_000 + 12 * 256 / 16).contains(&pool.used_blocks()), "{}", pool.used_blocks());
}

#[test]
fn a_late_snapshot_waits_only_for_the_rows_of_its_volume() {
    let (pool, _) = full();
    pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(0), count: 3000 }]).unwrap();
    pool.wait(Duration::from_secs(60));
    (0..2).for_each(|_| pool.write(OTHER, 0..100).unwrap());
    let (map, before) = (pool.store.map_usage().table_blocks, pool.store.statistics().table_blocks.get());
    assert!(!pool.store.takes_late_snapshots(OTHER));
    pool.wait(Duration::from_secs(10));
    assert!(pool.store.takes_late_snapshots(OTHER));
    let written = pool.store.statistics().table_blocks.get() - before;
    assert!(written < map / 2, "{written} blocks were written for a map of {map}");
}

#[test]
fn the_cleaner_does_not_wait_for_the_scan_behind_a_lost_header() {
    let mut pool = large(32, 300, 1);
    pool.write(VOLUME, 0..4000).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    let segment = pool.full_segments()[3];
    let lost = headers(&pool, segment).remove(0);
    let offset = pool.store.array().offset(segment, lost.first_row);
    pool.media[lost.layout().data_slot(0).index()].rot(offset..offset + 512);
    pool.media[lost.layout().parity_slot().unwrap().index()].rot(offset + 512..offset + 1024);
    let clean = |pool: &Pool| {
        pool.block_on(pool.store.parts().relocator.clean(vec![segment]));
        pool.store.parts().segments.get(segment).is_emptied
    };
    assert!(!clean(&pool));
    pool.wait(Duration::from_secs(10));
    assert!(clean(&pool));
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.restart();
    pool.read(0..4000);
}

#[test]
fn a_very_large_pool_offers_85_percent_and_takes_overwrites_when_full() {
    let pool = large(16, 2000, 16);
    assert_eq!(pool.capacity_blocks(), 2000 * 16 * 3 * 85 / 100);
    pool.fill(VOLUME, 0);
    assert!(pool.used_blocks() + 64 > pool.capacity_blocks());
    pool.overwrite(VOLUME, SCATTERED);
    assert!(!pool.was_reported("pool-stuck"));
}

fn large(rows: u64, segments: u64, tebibytes: u64) -> Pool {
    let mut options = options_with_tree();
    (options.tree.table_blocks, options.tree.memtable_statements) = (12, 4096);
    let pool = Pool::new(4, rows, segments, options);
    pool.store.parts().space.pool.nominal_bytes.set(Some(tebibytes << 40));
    pool
}

/// A full pool with a merged map, and the blocks of its volume.
fn full() -> (Pool, u64) {
    let pool = large(16, 3000, 1);
    pool.fill(VOLUME, 0);
    pool.block_on(pool.store.merge_map()).unwrap();
    let end = pool.used_blocks();
    (pool, end)
}
