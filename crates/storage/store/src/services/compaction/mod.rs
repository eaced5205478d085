//! Background compaction of the map: merges its SSTables step by step, throttled as long as it keeps up.
//!
//! A merge needs space for only one SSTable. The next checkpoint frees the SSTables that it replaces. `map::lsm::merge`
//! decides what is merged and when, and checkpoints flush the memtables.

mod ranges;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, OptionFuture, select};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, SegmentIndex, Tier};
use gemel_base::event::Severity;
use gemel_base::units::VolumeId;
use gemel_format::batch::SegmentUse;
use gemel_map::lsm::{LsmMap, TableId};
use gemel_message::message;
use gemel_space::{FOREGROUND, PoolState, Step};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::services::checkpoint::Checkpoints;
use crate::services::map_repair::MapRepair;
use crate::state::contents::Contents;
use crate::state::space::Space;
use crate::state::tables::{PoolTables, TableOwner};
use crate::state::tiers::Tiers;
use gemel_budget::Share;
use gemel_segments::{SegmentState, Segments};
use ranges::RangeMerges;

part! {
    /// The state of compaction.
    pub(crate) struct Compaction {
        /// A merge waits for the checkpoint that precedes it.
        awaits_checkpoint: Cell<bool>,
        /// Each volume's change count before its last merge for late snapshots, and whether one is in progress.
        merged_for_late: RefCell<BTreeMap<VolumeId, u64>>,
        is_merging_for_late: Cell<bool>,
        /// The compaction for late snapshots was reported as an event, and has not succeeded since.
        was_late_reported: Cell<bool>,
        ranges: RangeMerges,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space,
        tiers: Tiers, log: Log, checkpoints: Checkpoints, map_repair: MapRepair,
    }
}

impl Compaction {
    /// Whether a merge waits for the checkpoint that precedes it.
    pub(crate) fn awaits_checkpoint(&self) -> bool {
        self.awaits_checkpoint.get()
    }

    /// Whether checkpoints must wait, because their SSTables would take the last space in which compaction can work. The cleaner's
    /// moves keep causing checkpoints while hosts are stalled.
    pub(crate) fn holds_off_checkpoints(&self) -> bool {
        let (contents, space) = (self.contents.borrow(), &self.space);
        (contents.are_merges_behind()
            || !space.has_room_for_step(Step::Range, 2 * space.pool.tables().for_flush))
            && contents.retired_tables() == 0
            && contents.tree().has_merges()
            && space.are_tables_crowded(0)
            && space.has_room_to_merge(Step::Ordinary)
            && !mutant::is(Mutant::CheckpointsStarveCompaction)
    }

    /// Starts the task.
    pub(crate) fn start(self: &Rc<Self>) {
        self.env.runtime.spawn(Box::pin(self.clone().run()));
    }

    fn tree(&self) -> LsmMap<PoolTables> {
        self.contents.borrow().tree().clone()
    }

    async fn run(self: Rc<Self>) {
        let failing_since = &self.map_repair.failing_since;
        // The timer outlasts batches, because setting one costs system calls.
        let mut timer = None;
        loop {
            let progress = self.env.progress.wait();
            if self.env.is_stopped() {
                return;
            }
            let (began, turn) = (self.env.runtime.now(), self.env.budget.turn(self.share()));
            // The step is then one of an ordinary merge.
            let is_blocking = self.contents.borrow().is_map_behind() || self.holds_off_checkpoints();
            let stepped = self.step().await;
            let turn = (stepped == Ok(true)).then_some(turn);
            let has_failed = matches!(stepped, Err(StoreError::Medium { .. }));
            if has_failed != failing_since.get().is_some() {
                // The other node can replace the rows before the pool has to stop. Or they may have become readable.
                self.map_repair.look_again();
            }
            failing_since.set(has_failed.then(|| failing_since.get().unwrap_or(began)));
            if failing_since.get().is_some_and(|since| began.since(since) < TRANSIENT_ERROR_LIMIT) {
                // The read error may be transient.
                self.env.runtime.sleep(RETRY).await;
                continue;
            }
            self.map_repair.has_failed.set(has_failed);
            match stepped {
                Ok(true) => {
                    self.env.work.notify();
                    self.env.progress.notify();
                    OptionFuture::from(turn.map(|turn| turn.rest(|| self.share()))).await;
                }
                Ok(false) | Err(StoreError::OutOfSpace) => {
                    if !self.awaits_time() {
                        progress.await;
                        continue;
                    }
                    let tick = timer.take().unwrap_or_else(|| self.env.runtime.sleep(TICK));
                    if let Either::Left(((), tick)) = select(progress, tick).await {
                        timer = Some(tick);
                    }
                }
                Err(error) => {
                    self.map_repair.report_failure(&error);
                    self.map_repair.note_damaged(None);
                    if is_blocking && !self.map_repair.is_discarding() && error != StoreError::Offline {
                        self.stop_pool();
                        return;
                    }
                    self.env.progress.notify();
                    self.env.runtime.sleep(RETRY).await;
                }
            }
        }
    }

    /// Ordinary merges follow from the hosts' writes, which would stall if those merges fell behind.
    fn share(&self) -> Share {
        let contents = self.contents.borrow();
        if contents.is_map_behind() || self.log.is_stalled(FOREGROUND) || self.ranges.is_urgent() {
            return Share::ALL;
        }
        if contents.tree().has_merges() { Share::Sliced(0.5) } else { Share::UpTo(0.5) }
    }

    /// Stops the pool. Writes would wait forever for compaction, so it is better that the other node serves.
    pub(crate) fn stop_pool(&self) {
        self.env.report(Severity::Critical, "pool-map-lost", message!("store-map-lost"));
        self.env.abort();
    }

    /// Runs one compaction step, which writes one SSTable. Returns false if there is nothing to do or no space.
    async fn step(self: &Rc<Self>) -> Result<bool, StoreError> {
        match self.step_ranges().await {
            Ok(false) | Err(StoreError::OutOfSpace) => self.checkpoints.merge(false).await,
            stepped => stepped,
        }
    }

    /// Whether a *late* snapshot may be created: one that is older than some change to its volume. Versions that no
    /// snapshot shows can stay in SSTables long after their blocks were cleaned away, and a late snapshot would expose
    /// them. The volume's rows must therefore be merged first. This starts it and returns false; the caller retries.
    pub(crate) fn takes_late_snapshots(self: &Rc<Self>, volume: VolumeId) -> bool {
        let changes = self.tree().changes().remove(&volume);
        let is_merged = self.merged_for_late.borrow().get(&volume) == changes.as_ref();
        if is_merged || mutant::is(Mutant::LateSnapshotUnprepared) {
            return true;
        }
        if self.is_merging_for_late.replace(true) {
            return false;
        }
        if !self.was_late_reported.replace(true) {
            self.env.report(Severity::Info, "map-merging", message!("store-map-compacting"));
        }
        let merging = self.clone();
        self.env.runtime.spawn(Box::pin(async move {
            if merging.merge_volume(volume).await.is_ok() {
                merging.merged_for_late.borrow_mut().extend(changes.map(|count| (volume, count)));
                merging.was_late_reported.set(false);
            }
            merging.is_merging_for_late.set(false);
        }));
        false
    }
}

impl TableOwner for Compaction {
    fn env(&self) -> &Env {
        &self.env
    }

    fn allocate(&self, table: TableId) -> Option<(SegmentUse, MemberSet)> {
        let (tier, members) = match self.tiers.has_room_for_table() {
            true => (Tier::Fast, self.tiers.members()),
            false if self.tree().is_merging_into(table) && !self.checkpoints.has_segment_for_merge() => {
                return None;
            }
            false => (Tier::Capacity, self.space.members_for_writing()),
        };
        Some((self.segments.allocate(tier, SegmentState::Table, members)?, members))
    }

    fn abandon(&self, segment: SegmentIndex) {
        self.segments.abandon(segment);
    }

    fn note_unreadable(&self, table: TableId, block: u32) {
        self.map_repair.note_unreadable(table, block);
    }
}

/// Read errors in the map that last this long count as permanent.
const TRANSIENT_ERROR_LIMIT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);
