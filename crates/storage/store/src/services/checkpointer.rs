//! The task that decides when to write a checkpoint: to bound recovery, to flush memtables, and to free the segments
//! that the cleaner has emptied. The cleaner keeps working meanwhile.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use gemel_array::Tier;
use gemel_array::mutant::{self, Mutant};
use gemel_base::event::Severity;
use gemel_base::runtime::yield_now;
use gemel_map::lsm::{Effort, TreeOptions};
use gemel_message::message;
use gemel_space::{CLEANING, FOREGROUND, Step};

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::services::checkpoint::Checkpoints;
use crate::services::compaction::Compaction;
use crate::services::map_repair::MapRepair;
use crate::state::codec::SEGMENT_BYTES;
use crate::state::contents::Contents;
use crate::state::space::Space;
use gemel_segments::Segments;

part! {
    /// The task that writes checkpoints.
    pub(crate) struct Checkpointer {}
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, log: Log,
        checkpoints: Checkpoints, map_repair: MapRepair, compaction: Compaction,
    }
}

impl Checkpointer {
    /// Starts the task.
    pub(crate) fn start(self: &Rc<Self>) {
        self.env.runtime.spawn(Box::pin(self.clone().run()));
    }

    async fn run(self: Rc<Self>) {
        loop {
            let progress = self.env.progress.wait();
            if self.env.is_stopped() {
                return;
            }
            if !self.write_if(|| self.is_due()).await {
                progress.await;
            }
        }
    }

    /// Writes a checkpoint if `is_wanted` holds, and still holds after any checkpoint in progress. Returns whether the
    /// caller should look for more work immediately.
    pub(crate) async fn write_if(self: &Rc<Self>, is_wanted: impl Fn() -> bool) -> bool {
        if !is_wanted() || self.compaction.holds_off_checkpoints() {
            return false;
        }
        if self.checkpoints.is_locked() {
            drop(self.checkpoints.lock().await);
            return true;
        }
        // The lock is not fair. Each checkpoint adds an SSTable, so keeping compaction waiting would fill the pool with them.
        if self.compaction.awaits_checkpoint() && self.contents.borrow().is_map_behind() {
            yield_now().await;
            return true;
        }
        let is_written = self.checkpoints.write_changes().await.is_ok();
        if !is_written {
            // Otherwise writes that wait for space would cause an endless series of immediate retries.
            let free = || self.segments.table().free_count();
            let before = free();
            self.env.runtime.sleep(RETRY).await;
            // With the segments whose discards have completed since, the next attempt may succeed.
            if free() <= before {
                self.report_if_stuck(if self.log.is_stalled(CLEANING) { CLEANING } else { FOREGROUND });
            }
        }
        is_written
    }

    /// Whether a checkpoint is being written or about to be.
    pub(crate) fn is_pending(&self) -> bool {
        self.checkpoints.is_locked() || self.is_due() || self.compaction.holds_off_checkpoints()
    }

    fn is_due(&self) -> bool {
        self.is_due_for_log() || self.is_due_for_space()
    }

    /// Whether a checkpoint is due regardless of free space.
    fn is_due_for_log(&self) -> bool {
        let contents = self.contents.borrow();
        // Compaction is waiting for its retired SSTables to be freed.
        let is_short =
            contents.retired_tables() > 0 && self.compaction.has_work() && self.space.is_table_budget_short();
        // Copies fill a memtable with very little log, and each checkpoint lists all segments, which takes megabytes in
        // a large pool.
        let list_bytes = (self.segments.table().count() * SEGMENT_BYTES) as u64;
        let is_worth_it = self.log.log_bytes() >= LOG_TO_TABLE_RATIO * list_bytes;
        let memtables = if is_worth_it { 1 } else { TreeOptions::PRESSING_MEMTABLES };
        self.log.log_bytes() >= self.env.options.checkpoint_log_bytes
            || contents.tree().memtables() >= memtables && !self.checkpoints.postpones_flush()
            || is_short
    }

    /// Whether free segments are short, and a checkpoint would free enough of them or hosts are about to run out.
    fn is_due_for_space(&self) -> bool {
        let marks = self.space.watermarks();
        if marks.missing() == 0 {
            return false;
        }
        let (retired, max_emptied) =
            (self.contents.borrow().retired_tables(), self.segments.table().max_reclaimable());
        let is_due_with = |emptied| self.space.is_checkpoint_due(&marks, emptied, retired);
        // This runs for every batch, so the segments are counted only if the upper bound says yes.
        is_due_with(max_emptied) && is_due_with(self.emptied_segments())
    }

    /// The empty log segments of the capacity tier that a checkpoint would free now.
    pub(crate) fn emptied_segments(&self) -> usize {
        self.segments.emptied(Tier::Capacity, self.log.durable())
    }

    /// Reports that writes are stuck, so that they never block silently. The space accounting (`gemel-space`) should
    /// make that impossible: while writes wait, cleaning can always reclaim something. It may first have to wait for
    /// discards, or for reads in emptied segments; no new reads start there, and the disk timeout bounds each. `head` is
    /// the log head that lacks space: the cleaner's if its moves are waiting.
    pub(crate) fn report_if_stuck(&self, head: usize) {
        if head == CLEANING {
            self.space.lend_spare();
        }
        self.compaction.note_no_victims();
        let is_in_need = self.log.is_stalled(FOREGROUND) && !self.log.is_idle();
        let will_merge = || {
            let step = if self.contents.borrow().tree().has_merges() { Step::Ordinary } else { Step::Range };
            self.compaction.request_merge(Effort::Exhaustive)
                && (self.space.has_room_to_merge(step) || self.checkpoints.is_busy())
        };
        if !is_in_need || will_merge() {
            return;
        }
        let is_cleaning = head == FOREGROUND && !self.segments.victims().is_empty();
        let waits = !self.log.has_batches_in_flight() && !is_cleaning;
        let may_become_free = self.segments.may_become_free(self.env.runtime.now());
        let serves = !self.env.is_stopped() && !self.env.array.is_offline();

        let is_stuck = waits && !self.space.has_free_segment(head) && !may_become_free && serves;
        // Without space, no merge gets as far as the damage.
        let has_lost_rows = || self.map_repair.has_lost_rows() && !mutant::is(Mutant::StuckDespiteDamagedMap);
        if is_stuck && (self.map_repair.has_failed() || has_lost_rows()) {
            self.compaction.stop_pool();
            return;
        }
        if is_stuck && self.log.note_stuck() {
            self.env.report(Severity::Critical, "pool-stuck", message!("store-writes-stuck"));
        }
    }
}

/// Delay before retrying a failed checkpoint.
const RETRY: Duration = Duration::from_millis(100);
/// A full memtable justifies writing the segment table once the log has grown by this multiple of the table's size.
const LOG_TO_TABLE_RATIO: u64 = 16;
