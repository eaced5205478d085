//! Queries of a snapshot that is deleted while they wait for the map, and of a rollback's marker.

use std::pin::pin;

use futures::FutureExt;

use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, LocalStore, SnapshotStore, StoreError, overlay_record, rollback_record};

use super::pool::{Pool, options_with_tree};
use crate::base::options::StoreOptions;
use crate::pool::Store;

const VOLUME: VolumeId = VolumeId(1);
const FIRST: BlockAddress = BlockAddress(0);

#[test]
pub(super) fn a_query_fails_if_its_snapshot_is_deleted_meanwhile() {
    assert_fails(async |store, at| store.read_at(VOLUME, at, FIRST, 8).await.map(drop));
    assert_fails(async |store, at| store.checksums(VOLUME, Some(at), FIRST, 8).await.map(drop));
    assert_fails(async |store, at| store.allocation_at(VOLUME, at, FIRST, 1, 1).await.map(drop));
    assert_fails(async |store, at| {
        store.changed_between(VOLUME, Version::default(), at, FIRST, 1).await.map(drop)
    });
}

#[test]
fn a_hole_that_a_resync_copies_into_a_renewed_marker_stays_a_change() {
    for options in [StoreOptions::default(), options_with_tree()] {
        let mut pool = Pool::new(3, 16, 200, options);
        let take = |record: Vec<u8>| {
            pool.append(VOLUME, vec![BlockWrite::Snapshot { record: record.into() }]).unwrap()
        };
        let to = take(b"target".to_vec());
        let marker = take(rollback_record(to, &overlay_record(to, pool.next_version(), b"marker")));
        let hole = vec![BlockWrite::Hole { address: FIRST, count: 2 }];
        pool.block_on(pool.store.start_append_at(VOLUME, marker, hole).unwrap()).unwrap();
        for _ in 0..4 {
            pool.write(VOLUME, 8..9).unwrap();
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
            pool.block_on(pool.store.merge_map()).unwrap();
        }
        pool.restart();
        let changes = pool.block_on(pool.store.changed_between(VOLUME, to, marker, FIRST, 9)).unwrap();
        assert_eq!(changes.runs.iter().map(|run| run.count).sum::<u64>(), 2);
    }
}

fn assert_fails(query: impl AsyncFn(&Store, Version) -> Result<(), StoreError>) {
    let mut options = options_with_tree();
    options.tree.cache_bytes = 0;
    let pool = Pool::new(3, 16, 200, options);
    pool.write(VOLUME, 0..8).unwrap();
    let snapshot = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    pool.write(VOLUME, 0..8).unwrap();
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    let mut querying = pin!(query(&pool.store, snapshot));
    assert_eq!(querying.as_mut().now_or_never(), None, "the query must wait for the disks");
    pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot }]).unwrap();
    assert_eq!(pool.block_on(querying), Err(StoreError::NoSuchSnapshot { volume: VOLUME, snapshot }));
}
