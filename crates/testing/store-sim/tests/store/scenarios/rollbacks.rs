//! The marker of a rollback.

use gemel_store_api::{LocalStore, overlay_record, rollback_record};

use super::pool::Pool;
use super::*;

#[test]
fn a_hole_that_a_resync_copies_into_a_renewed_marker_stays_a_change() {
    let (pool, first) = (Pool::new(200, |_| {}), BlockAddress(0));
    let take =
        |record: Vec<u8>| pool.append(VOLUME, vec![BlockWrite::Snapshot { record: record.into() }]).unwrap();
    let to = take(b"target".to_vec());
    let marker = take(rollback_record(to, &overlay_record(to, pool.rig.version(), b"marker")));
    let hole = vec![BlockWrite::Hole { address: first, count: 2 }];
    pool.rig.block_on(pool.store.start_append_at(VOLUME, marker, hole).unwrap()).unwrap();
    for _ in 0..4 {
        pool.write(VOLUME, 8..9).unwrap();
        pool.rig.block_on(pool.store.renew_checkpoint()).unwrap();
        pool.rig.block_on(pool.store.merge_map()).unwrap();
    }
    let store = pool.rig.restart(pool.store);
    let changes = pool.rig.block_on(store.changed_between(VOLUME, to, marker, first, 9)).unwrap();
    assert_eq!(changes.runs.iter().map(|run| run.count).sum::<u64>(), 2);
}
