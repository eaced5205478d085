//! The task that decides when to write a checkpoint: to bound recovery, to flush memtables, and to free the segments
//! that the cleaner has emptied. The cleaner keeps working meanwhile.

use std::rc::Rc;
use std::time::Duration;

use super::checkpoint;
use super::cleaner::{has_room, report_if_stuck, target_free_segments};
use super::log::{CLEANING, FOREGROUND};
use super::map::TreeMap;
use super::map::lsm::TreeOptions;
use super::pacing;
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
        if shared.stopped.get() {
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
    if !is_wanted(shared) || shared.checkpoint_waits_for_compaction() {
        return false;
    }
    if shared.checkpointing.try_lock().is_none() {
        drop(shared.checkpointing.lock().await);
        return true;
    }
    // The lock is not fair. Each checkpoint adds an SSTable, so keeping compaction waiting would fill the pool with them.
    if shared.merges.awaits_checkpoint.get() && shared.is_map_behind() {
        yield_now().await;
        return true;
    }
    let is_written = checkpoint::write(shared).await.is_ok();
    if !is_written {
        // Otherwise writes that wait for space would cause an endless series of immediate retries.
        let free = || shared.segments.table().free_count();
        let before = free();
        shared.runtime.sleep(RETRY).await;
        // With the segments whose discards have completed since, the next attempt may succeed.
        if free() <= before {
            report_if_stuck(shared, if shared.stalled[CLEANING].get() { CLEANING } else { FOREGROUND });
        }
    }
    is_written
}

/// Whether a checkpoint is being written or about to be.
pub(super) fn is_pending(shared: &Shared) -> bool {
    shared.checkpointing.try_lock().is_none() || is_due(shared) || shared.checkpoint_waits_for_compaction()
}

fn is_due(shared: &Shared) -> bool {
    is_due_for_log(shared) || is_due_for_space(shared)
}

/// Whether a checkpoint is due regardless of free space.
fn is_due_for_log(shared: &Shared) -> bool {
    let contents = shared.contents.borrow();
    let is_due_for = |map: &TreeMap| {
        // Compaction is waiting for its retired SSTables to be freed.
        let is_short = shared.segments.table().table_count() * 4 > shared.table_segments() * 3;
        // Copies fill a memtable with very little log, and each checkpoint lists all segments, which takes megabytes in
        // a large pool.
        let list_bytes = (shared.segments.table().count() * checkpoint::SEGMENT_BYTES) as u64;
        let is_worth_it = shared.log_bytes.get() >= LOG_TO_TABLE_RATIO * list_bytes;
        let memtables = if is_worth_it { 1 } else { TreeOptions::PRESSING_MEMTABLES };
        map.tree().memtables() >= memtables || (is_short && map.tree().retired_tables() > 0)
    };
    shared.log_bytes.get() >= shared.options.checkpoint_log_bytes || contents.tree().is_some_and(is_due_for)
}

/// Whether free segments are short, and a checkpoint would free enough of them or hosts are about to run out.
fn is_due_for_space(shared: &Shared) -> bool {
    let (free, total, max_emptied) = {
        let segments = shared.segments.table();
        (segments.free_count(), segments.count_of(Tier::Capacity), segments.max_reclaimable())
    };
    if free >= target_free_segments(shared) {
        return false;
    }
    let (retired, keep_free) = (retired_tables(shared), shared.keep_free()[FOREGROUND]);
    // Hosts write into this margin while the checkpoint is in progress.
    let margin = pacing::reserve_segments(total) / 2;
    let is_due_with = |emptied: usize| {
        // Segments freed from SSTables stay reserved for SSTables, so they do not help hosts.
        let of_use = if has_room(shared, CLEANING) { emptied } else { emptied + retired };
        emptied + retired >= worthwhile_segments(shared)
            || (of_use > 0 && free <= keep_free)
            || (emptied > margin && free <= keep_free + margin)
    };
    // This runs for every batch, so the segments are counted only if the upper bound says yes.
    is_due_with(max_emptied) && is_due_with(emptied_segments(shared))
}

/// A checkpoint frees the empty segments but writes the whole map, so it should free this many, unless nothing else is
/// left to do. crates/testing/store-sim/tests/store/amplification.rs shows what the threshold costs.
pub(super) fn worthwhile_segments(shared: &Shared) -> usize {
    (shared.segments.table().count_of(Tier::Capacity) / 32).max(2 * shared.checkpoint_segments())
}

/// The empty log segments of the capacity tier that a checkpoint would free now.
pub(super) fn emptied_segments(shared: &Shared) -> usize {
    shared.segments.emptied(Tier::Capacity, shared.log.borrow().durable)
}

/// The SSTables that a checkpoint would free now.
pub(super) fn retired_tables(shared: &Shared) -> usize {
    shared.contents.borrow().tree().map_or(0, |map| map.tree().retired_tables())
}

/// Delay before retrying a failed checkpoint.
const RETRY: Duration = Duration::from_millis(100);
/// A full memtable justifies writing the segment table once the log has grown by this multiple of the table's size.
const LOG_TO_TABLE_RATIO: u64 = 16;
