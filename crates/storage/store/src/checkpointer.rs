//! The task that decides when to write a checkpoint: to bound recovery, to flush memtables, and to free the segments
//! that the cleaner has emptied. The cleaner keeps working meanwhile.

use std::rc::Rc;
use std::time::Duration;

use super::checkpoint;
use super::cleaner::report_if_stuck;
use super::log::{CLEANING, FOREGROUND};
use super::map::TreeMap;
use super::map::lsm::TreeOptions;
use super::saved_table::SEGMENT_BYTES;
use super::shared::Shared;
use gemel_array::Tier;
use gemel_base::runtime::yield_now;

/// Starts the task.
pub(super) fn start(shared: &Rc<Shared>) {
    shared.runtime.spawn(Box::pin(run(shared.clone())));
}

async fn run(shared: Rc<Shared>) {
    loop {
        let progress = shared.progress.wait();
        if shared.is_stopped() {
            return;
        }
        if !write_if(&shared, is_due).await {
            progress.await;
        }
    }
}

/// Writes a checkpoint if `is_wanted` holds, and still holds after any checkpoint in progress. Returns whether the
/// caller should look for more work immediately.
pub(super) async fn write_if(shared: &Rc<Shared>, is_wanted: impl Fn(&Shared) -> bool) -> bool {
    if !is_wanted(shared) || shared.space.checkpoint_waits_for_compaction() {
        return false;
    }
    if shared.checkpoints.is_locked() {
        drop(shared.checkpoints.lock().await);
        return true;
    }
    // The lock is not fair. Each checkpoint adds an SSTable, so keeping compaction waiting would fill the pool with them.
    if shared.compaction.awaits_checkpoint() && shared.contents.borrow().is_map_behind() {
        yield_now().await;
        return true;
    }
    let is_written = checkpoint::write_changes(shared).await.is_ok();
    if !is_written {
        // Otherwise writes that wait for space would cause an endless series of immediate retries.
        let free = || shared.segments.table().free_count();
        let before = free();
        shared.runtime.sleep(RETRY).await;
        // With the segments whose discards have completed since, the next attempt may succeed.
        if free() <= before {
            report_if_stuck(shared, if shared.log.is_stalled(CLEANING) { CLEANING } else { FOREGROUND });
        }
    }
    is_written
}

/// Whether a checkpoint is being written or about to be.
pub(super) fn is_pending(shared: &Shared) -> bool {
    shared.checkpoints.is_locked() || is_due(shared) || shared.space.checkpoint_waits_for_compaction()
}

fn is_due(shared: &Shared) -> bool {
    is_due_for_log(shared) || is_due_for_space(shared)
}

/// Whether a checkpoint is due regardless of free space.
fn is_due_for_log(shared: &Shared) -> bool {
    let contents = shared.contents.borrow();
    let is_due_for = |map: &TreeMap| {
        // Compaction is waiting for its retired SSTables to be freed.
        let is_short = shared.space.is_table_budget_short();
        // Copies fill a memtable with very little log, and each checkpoint lists all segments, which takes megabytes in
        // a large pool.
        let list_bytes = (shared.segments.table().count() * SEGMENT_BYTES) as u64;
        let is_worth_it = shared.checkpoints.log_bytes() >= LOG_TO_TABLE_RATIO * list_bytes;
        let memtables = if is_worth_it { 1 } else { TreeOptions::PRESSING_MEMTABLES };
        map.tree().memtables() >= memtables || (is_short && map.tree().retired_tables() > 0)
    };
    shared.checkpoints.log_bytes() >= shared.options.checkpoint_log_bytes
        || contents.tree().is_some_and(is_due_for)
}

/// Whether free segments are short, and a checkpoint would free enough of them or hosts are about to run out.
fn is_due_for_space(shared: &Shared) -> bool {
    let marks = shared.space.watermarks();
    if marks.missing() == 0 {
        return false;
    }
    let (retired, max_emptied) =
        (shared.contents.borrow().retired_tables(), shared.segments.table().max_reclaimable());
    let is_due_with = |emptied| shared.space.is_checkpoint_due(&marks, emptied, retired);
    // This runs for every batch, so the segments are counted only if the upper bound says yes.
    is_due_with(max_emptied) && is_due_with(emptied_segments(shared))
}

/// The empty log segments of the capacity tier that a checkpoint would free now.
pub(super) fn emptied_segments(shared: &Shared) -> usize {
    shared.segments.emptied(Tier::Capacity, shared.log.durable())
}

/// Delay before retrying a failed checkpoint.
const RETRY: Duration = Duration::from_millis(100);
/// A full memtable justifies writing the segment table once the log has grown by this multiple of the table's size.
const LOG_TO_TABLE_RATIO: u64 = 16;
