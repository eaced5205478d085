//! Pools with the default options and the segments of real disks, down to the smallest.

use std::time::Duration;

use gemel_base::units::BlockAddress;
use gemel_map::lsm::TreeOptions;
use gemel_store_api::BlockWrite;
use gemel_store_api::outlook::Compression;

use super::compression;
use super::pool::{OTHER, Pool, VOLUME};
use crate::base::options::{StoreOptions, Stripes};

#[test]
fn the_smallest_pools_flush_merge_and_take_overwrites_when_full() {
    for (disks, segments) in [(2, 24), (3, 31)] {
        let mut pool = Pool::new(disks, 256, segments, StoreOptions::default());
        let blocks = (segments - 14) * 256 * (disks - 1) * 84 / 100;
        pool.write(VOLUME, 0..blocks).unwrap();
        pool.write(VOLUME, (0..blocks).map(|turn| turn * 7919 % blocks)).unwrap();
        let map = pool.store.map_usage();
        assert!(
            pool.store.statistics().table_blocks.get() > 4 * map.table_blocks && map.runs <= 2,
            "{map:?}"
        );
        assert_eq!((pool.used_blocks(), pool.capacity_blocks()), (blocks, blocks));
        pool.restart();
        pool.read(0..blocks);
        assert!(pool.store.activity().map_cache_misses > 0);
        pool.assert_no_alarm();
    }
}

#[test]
fn counts_are_exact_within_two_seconds_and_at_once_for_a_write_that_needs_the_space() {
    let pool = Pool::new(3, 256, 31, StoreOptions::default());
    let counts = || {
        pool.wait(Duration::from_secs(2));
        (pool.used_blocks(), pool.store.usage().snapshot_bytes / 4096)
    };
    let unmap = |first| {
        pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(first), count: 1 }]).unwrap()
    };
    pool.write(VOLUME, 0..3000).unwrap();
    let snapshot = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    pool.write(VOLUME, 0..3).unwrap();
    assert_eq!(counts(), (3003, 3));
    pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot }]).unwrap();
    assert_eq!(counts(), (3000, 0));
    pool.write(VOLUME, 10..20).unwrap();
    assert_eq!(counts(), (3000, 0));
    unmap(100);
    assert_eq!(counts(), (2999, 0));
    pool.write(OTHER, 2999..pool.capacity_blocks()).unwrap();
    for block in 0..5 {
        assert!(pool.write(OTHER, block..block + 1).is_err());
        unmap(block);
        pool.write(OTHER, block..block + 1).unwrap();
    }
    let checkpoints = || {
        counts();
        pool.store.statistics().checkpoints.get()
    };
    assert_eq!(checkpoints(), checkpoints(), "an idle pool writes nothing");
}

#[test]
fn a_compressed_map_stays_within_its_memory_also_when_it_is_converted() {
    let tree = TreeOptions {
        memtable_statements: 256,
        cache_bytes: 32 << 10,
        index_bytes: 16 << 10,
        mixed_regions: 4,
        ..TreeOptions::default()
    };
    let mut pool =
        Pool::earlier(Stripes::Shared, (3, 64, 64), StoreOptions { tree, ..StoreOptions::default() });
    pool.store.set_compression(VOLUME, Compression::On);
    let (blocks, limit) = (12_800, pool.options.tree.max_bytes(0));
    assert!(blocks > 2 * pool.capacity_blocks() && blocks * 24 > 2 * limit);
    let check = |pool: &Pool| {
        let map = pool.store.map_usage();
        assert!(
            map.memory_statements * 100 + map.cache_bytes + map.index_bytes + map.space_bytes
                <= limit as usize,
            "{map:?}"
        );
    };
    for first in (0..blocks).step_by(800) {
        compression::write(&pool, VOLUME, first..first + 800, 1..2).unwrap();
        let mut sweep = Box::pin(pool.store.compress());
        while pool.within(Duration::from_millis(1), &mut sweep).is_none() {
            assert!(pool.store.parts().contents.borrow().tree().memtables() <= TreeOptions::MAX_MEMTABLES);
        }
        check(&pool);
    }
    pool.restart();
    assert_eq!(pool.store.statistics().checkpoints.get(), 1, "the opening has converted pages");
    check(&pool);
    compression::check(&pool, 0..blocks, 1..2);
    check(&pool);
}
