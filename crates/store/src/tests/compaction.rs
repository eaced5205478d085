//! Compaction beside checkpoints.

use std::cell::Cell;
use std::rc::Rc;

use super::space::{Pool, options_with_tree};
use crate::checkpointer;
use crate::shared::Shared;
use gemel_base::units::VolumeId;

const VOLUME: VolumeId = VolumeId(1);

/// In a full pool, checkpoints follow each other without a pause while a full compaction waits for its own.
#[test]
fn back_to_back_checkpoints_do_not_starve_compaction() {
    const MAX_CHECKPOINTS: u64 = 2000;
    let pool = Pool::new(4, 32, 400, options_with_tree());
    pool.write(VOLUME, 0..1000).unwrap();
    let (shared, is_done) = (pool.store.shared_handle(), Rc::new(Cell::new(false)));
    let checkpoints = async |shared: Rc<Shared>, is_done: Rc<Cell<bool>>| {
        while !is_done.get() && shared.statistics.checkpoints.get() < MAX_CHECKPOINTS {
            checkpointer::write_if(&shared, |_| true).await;
        }
    };
    shared.runtime.spawn(Box::pin(checkpoints(shared.clone(), is_done.clone())));
    pool.write(VOLUME, 0..1).unwrap();
    assert!(shared.want_full_merge(&shared.contents.borrow()));
    // Each checkpoint adds an SSTable, so these writes stall unless compaction runs.
    (0..300).for_each(|address| pool.write(VOLUME, address..address + 1).unwrap());
    is_done.set(true);
    assert!(shared.statistics.checkpoints.get() < MAX_CHECKPOINTS, "writes waited until checkpoints ended");
    pool.read(0..1000);
}
