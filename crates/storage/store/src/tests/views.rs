//! Queries of a snapshot that is deleted while they wait for the map.

use std::pin::pin;

use futures::FutureExt;

use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, SnapshotStore, StoreError};

use super::pool::{Pool, options_with_tree};
use crate::pool::Store;

const VOLUME: VolumeId = VolumeId(1);
const FIRST: BlockAddress = BlockAddress(0);

#[test]
pub(super) fn a_query_fails_if_its_snapshot_is_deleted_meanwhile() {
    assert_fails(async |store, at| store.read_at(VOLUME, at, FIRST, 8).await.map(drop));
    assert_fails(async |store, at| store.allocation_at(VOLUME, at, FIRST, 1, 1).await.map(drop));
    assert_fails(async |store, at| {
        store.changed_between(VOLUME, Version::default(), at, FIRST, 1).await.map(drop)
    });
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
