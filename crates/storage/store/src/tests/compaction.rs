//! Compaction beside checkpoints.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use gemel_base::units::{BlockAddress, VolumeId};
use gemel_disk::{DiskErrorKind, Operation};
use gemel_map::Lineage;
use gemel_map::lsm::Effort;
use gemel_space::CLEANING;
use gemel_store_api::space::SpaceRule;
use gemel_testkit::fault::{Effect, Fault};

use super::pool::{Pool, options_with_tree};
use crate::pool::Parts;
use crate::services::relocation::{self, LookupTime};

const VOLUME: VolumeId = VolumeId(1);

/// In a full pool, checkpoints follow each other without a pause while a merge waits for its own.
#[test]
fn back_to_back_checkpoints_do_not_starve_compaction() {
    const MAX_CHECKPOINTS: u64 = 2000;
    let pool = Pool::new(4, 32, 400, options_with_tree());
    pool.write(VOLUME, 0..1000).unwrap();
    let (parts, is_done) = (pool.store.parts(), Rc::new(Cell::new(false)));
    let checkpoints = async |parts: Rc<Parts>, is_done: Rc<Cell<bool>>| {
        while !is_done.get() && parts.env.statistics.checkpoints.get() < MAX_CHECKPOINTS {
            parts.checkpointer.write_if(|| true).await;
        }
    };
    parts.env.runtime.spawn(Box::pin(checkpoints(parts.clone(), is_done.clone())));
    pool.write(VOLUME, 0..1).unwrap();
    assert!(parts.compaction.request_merge(Effort::Thorough));
    // Each checkpoint adds an SSTable, so these writes stall unless compaction runs.
    (0..300).for_each(|address| pool.write(VOLUME, address..address + 1).unwrap());
    is_done.set(true);
    assert!(
        parts.env.statistics.checkpoints.get() < MAX_CHECKPOINTS,
        "writes waited until checkpoints ended"
    );
    pool.read(0..1000);
}

/// After a restart, the store does not know which blocks of a region with holes are allocated.
#[test]
fn overwrites_after_a_restart_leave_the_rest_of_a_quota_to_new_writes() {
    let mut pool = Pool::new(4, 32, 400, options_with_tree());
    let stored = || (0..4096).filter(|address| address % 64 > 0);
    pool.write(VOLUME, stored()).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    pool.restart();
    let before = pool.used_blocks();
    pool.store.set_space_rule(VOLUME, SpaceRule { quota_bytes: (before + 200) * 4096, reserved_bytes: 0 });
    pool.store.bind_space(VOLUME, true);
    stored().take(200).for_each(|address| pool.write(VOLUME, address..address + 1).unwrap());
    assert_eq!(pool.used_blocks(), before);
    pool.write(VOLUME, 5000..5200).unwrap();
}

#[test]
pub(super) fn writes_resume_after_compaction_could_not_read() {
    let pool = pool_with_unreadable_map(200, async |parts| _ = parts.checkpointer.write_if(|| true).await);
    let parts = pool.store.parts();
    assert!(parts.segments.table().tables_of(gemel_array::Tier::Capacity) <= 2 * pool.options.tree.tier_runs);
    pool.write(VOLUME, 0..1000).unwrap();
    pool.read(0..1000);
}

/// Some checkpoints cannot wait, for example the one after a disk has failed.
#[test]
pub(super) fn a_map_that_is_over_its_budget_is_compacted() {
    let mut pool = pool_with_unreadable_map(60, async |parts| parts.checkpoints.write().await.unwrap());
    let parts = pool.store.parts();
    assert!(
        parts.segments.table().tables_of(gemel_array::Tier::Capacity) > parts.space.shape().table_budget()
    );
    pool.restart();
    pool.write(VOLUME, 0..1000).unwrap();
    pool.read(0..1000);
}

/// A pool whose disks were unreadable for some seconds, during which `moves` blocks were moved, each followed by
/// `checkpoint`. The disks work again.
fn pool_with_unreadable_map(moves: u64, checkpoint: impl AsyncFn(&Rc<Parts>)) -> Pool {
    let mut options = options_with_tree();
    options.tree.cache_bytes = 0;
    let pool = Pool::new(4, 32, 200, options);
    pool.write(VOLUME, 0..1000).unwrap();
    let parts = pool.store.parts();
    let blocks =
        pool.block_on(relocation::find(&parts.contents, Lineage::newest(VOLUME), BlockAddress(0), moves));
    let items = pool.block_on(parts.relocator.read(&blocks.unwrap(), LookupTime::now(&parts.relocator)));
    let unreadable = Fault::always(Operation::Read, Effect::Fail(DiskErrorKind::Io(5)));
    pool.media.iter().for_each(|medium| medium.inject(unreadable.clone()));
    for item in items {
        let moved = parts.log.append_moves(CLEANING, vec![item]);
        assert_eq!(pool.within(Duration::from_secs(1), moved), Some(Ok(())));
        pool.block_on(checkpoint(parts));
    }
    assert!(parts.contents.borrow().is_map_behind());
    pool.media.iter().for_each(|medium| medium.clear_faults());
    pool
}
