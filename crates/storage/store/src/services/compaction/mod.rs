//! Background compaction of an on-disk map: merges its SSTables step by step, throttled as long as it keeps up.
//!
//! A merge needs space for only one SSTable. The next checkpoint frees the SSTables that it replaces. `map::lsm::merge`
//! decides what is merged and when, and checkpoints flush the memtables.

mod ranges;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{OptionFuture, select};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, SegmentIndex, Tier};
use gemel_base::event::Severity;
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::batch::SegmentUse;
use gemel_map::lsm::{Effort, TableId};
use gemel_message::message;
use gemel_space::FOREGROUND;
use gemel_store_api::StoreError;

use crate::base::budget::Share;
use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::services::checkpoint::Checkpoints;
use crate::services::map_repair::MapRepair;
use crate::state::contents::{Contents, has_tree};
use crate::state::holes::HoleRetention;
use crate::state::map::TreeMap;
use crate::state::segments::{SegmentState, Segments};
use crate::state::space::Space;
use crate::state::tables::TableOwner;
use crate::state::tiers::Tiers;
use ranges::RangeMerges;

part! {
    /// The state of compaction.
    pub(crate) struct Compaction {
        /// A full compaction is requested, to make the counts exact.
        is_full_wanted: Cell<bool>,
        /// A full compaction has been started since the pool was opened.
        has_merged_all: Cell<bool>,
        /// When a full compaction was last started without a write having been refused.
        began_early: Cell<Option<Instant>>,
        /// The checkpoint count at the time when there was no space for the checkpoint before a full compaction. The
        /// records that it missed are compacted after the next checkpoint.
        lacks_checkpoint: Cell<Option<u64>>,
        /// A full compaction waits for the checkpoint that precedes it.
        awaits_checkpoint: Cell<bool>,
        /// Each volume's change count before the last full compaction for late snapshots, and whether one is in progress.
        merged_for_late: RefCell<BTreeMap<VolumeId, u64>>,
        is_merging_for_late: Cell<bool>,
        /// The same count before the last one that its quota or reservation asked for.
        merged_for_release: RefCell<BTreeMap<VolumeId, u64>>,
        /// The compaction for late snapshots was reported as an event, and has not succeeded since.
        was_late_reported: Cell<bool>,
        ranges: RangeMerges,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, holes: HoleRetention,
        tiers: Tiers, log: Log, checkpoints: Checkpoints, map_repair: MapRepair,
    }
}

impl Compaction {
    /// Whether a full compaction waits for the checkpoint that precedes it.
    pub(crate) fn awaits_checkpoint(&self) -> bool {
        self.awaits_checkpoint.get()
    }

    /// Starts the task if the map is on disk.
    pub(crate) fn start(self: &Rc<Self>) {
        if has_tree(&self.contents) {
            self.env.runtime.spawn(Box::pin(self.clone().run()));
        }
    }

    /// Requests merges because space seems exhausted, unless they would not change the counts: of the ranges that are worth `effort`
    /// in a large pool, and otherwise of the whole map. Returns whether any will run or is running.
    pub(crate) fn request_merge(&self, effort: Effort) -> bool {
        let contents = self.contents.borrow();
        let Some(map) = contents.tree().filter(|_| !self.map_repair.has_failed.get()) else { return false };
        if self.space.pool.is_large() {
            return self.ranges.request(self, effort) || map.tree().is_merging_oldest();
        }
        // Deletions from before the pool was opened are not tracked.
        let is_wanted = !self.has_merged_all.get() || !map.tree().is_nearly_exact();
        if is_wanted && self.may_merge_all() && !self.is_full_wanted.replace(true) {
            self.env.progress.notify();
        }
        self.is_full_wanted.get() || map.tree().is_merging_oldest()
    }

    /// The same for a volume at its quota or reservation, for which even a few overwritten compressed blocks matter.
    pub(crate) fn request_release(&self, volume: VolumeId) -> bool {
        let changes = self.contents.borrow().tree().and_then(|map| map.tree().changes().remove(&volume));
        if let Some(changes) = changes.filter(|_| !self.space.pool.is_large() && self.may_merge_all())
            && self.merged_for_release.borrow_mut().insert(volume, changes) != Some(changes)
        {
            self.request_rewrite();
        }
        self.request_merge(Effort::Thorough)
    }

    /// Requests a full compaction, which replaces every table.
    pub(crate) fn request_rewrite(&self) {
        self.is_full_wanted.set(true);
        self.env.progress.notify();
    }

    /// Whether a full compaction would include all records so far.
    fn may_merge_all(&self) -> bool {
        self.lacks_checkpoint.get() != Some(self.env.statistics.checkpoints.get())
    }

    /// Whether to run a full compaction before any write is refused: space is low, and much was deleted that counts as used
    /// until compaction reaches it. A large pool merges ranges for that.
    fn is_full_merge_due(&self, map: &TreeMap) -> bool {
        if self.space.pool.is_large() {
            let has_many_dead = self.space.has_many_dead_blocks(self.segments.table().total_live_space());
            return has_many_dead && self.may_merge_all() && !map.tree().is_nearly_exact();
        }
        let (now, began) = (self.env.runtime.now(), self.began_early.get());
        self.space.max_unreleased_blocks().is_some_and(|blocks| map.tree().has_given_up(blocks))
            && self.may_merge_all()
            && began.is_none_or(|began| now.since(began) >= EARLY_MERGE_INTERVAL)
    }

    async fn run(self: Rc<Self>) {
        let failing_since = &self.map_repair.failing_since;
        loop {
            let progress = self.env.progress.wait();
            if self.env.is_stopped() {
                return;
            }
            let (began, turn) = (self.env.runtime.now(), self.env.budget.turn(self.share()));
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
                Ok(false) | Err(StoreError::OutOfSpace) => match self.ranges.next_look(&self) {
                    Some(delay) => drop(select(progress, self.env.runtime.sleep(delay)).await),
                    None => progress.await,
                },
                Err(error) => {
                    self.map_repair.report_failure(&error);
                    self.map_repair.note_damaged(None);
                    if self.contents.borrow().is_map_behind()
                        && !self.map_repair.is_discarding()
                        && error != StoreError::Offline
                    {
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
        if contents.is_map_behind()
            || self.log.is_stalled(FOREGROUND)
            || self.is_full_wanted.get()
            || self.ranges.is_urgent()
        {
            return Share::ALL;
        }
        if contents.tree().is_some_and(|map| map.tree().has_merges()) {
            Share::Fixed(0.5)
        } else {
            Share::UpTo(0.5)
        }
    }

    /// Stops the pool. Writes would wait forever for compaction, so it is better that the other node serves.
    pub(crate) fn stop_pool(&self) {
        self.env.report(Severity::Critical, "pool-map-lost", message!("store-map-lost"));
        self.env.abort();
    }

    /// Runs one compaction step, which writes one SSTable. Returns false if there is nothing to do or no space.
    async fn step(self: &Rc<Self>) -> Result<bool, StoreError> {
        if !self.space.has_room_to_merge() {
            return Ok(false);
        }
        let for_holes = self.clone();
        let may_forget = move |volume: VolumeId, hole: Version| {
            for_holes.holes.may_forget(&for_holes.contents.borrow().volumes, volume, hole)
        };
        self.begin_full_merge().await;
        if self.space.pool.is_large() && self.step_ranges().await? {
            return Ok(true);
        }
        let merging = {
            let contents = self.contents.borrow();
            let Some(map) = contents.tree() else { return Ok(false) };
            map.tree().merge(may_forget)
        };
        let Some(step) = merging.await? else { return Ok(false) };
        self.contents.borrow_mut().apply_merge_step(&step, &mut self.segments.references());
        Ok(true)
    }

    /// Starts a full compaction if one is needed and no merge is in progress.
    pub(crate) async fn begin_full_merge(self: &Rc<Self>) {
        let unreleased = {
            let contents = self.contents.borrow();
            let Some(map) = contents.tree() else { return };
            let is_wanted = self.is_full_wanted.get() || self.is_full_merge_due(map);
            if !is_wanted || map.tree().has_merges() {
                return;
            }
            if !self.is_full_wanted.replace(true) {
                self.began_early.set(Some(self.env.runtime.now()));
            }
            map.tree().expect_full_merge()
        };
        // Compaction does not see the memtables. Without space for a checkpoint, it runs on the existing SSTables only.
        let is_written = self.flush().await;
        let contents = self.contents.borrow();
        if !is_written {
            contents.tree().into_iter().for_each(|map| map.tree().expect_no_full_merge(&unreleased));
            self.lacks_checkpoint.set(Some(self.env.statistics.checkpoints.get()));
        }
        if contents.tree().is_some_and(|map| map.tree().begin_full_merge()) {
            self.has_merged_all.set(true);
            self.is_full_wanted.set(false);
        }
    }

    /// Writes a checkpoint for a merge that should see all records so far. Returns whether there was space for it.
    pub(crate) async fn flush(self: &Rc<Self>) -> bool {
        self.awaits_checkpoint.set(true);
        let is_written = self.checkpoints.write_changes().await.is_ok();
        self.awaits_checkpoint.set(false);
        is_written
    }

    /// Merges what is needed for the savings of the blocks that have been compressed to count.
    pub(crate) async fn count_savings(self: &Rc<Self>) -> Result<(), StoreError> {
        if self.space.pool.is_large() { self.merge_promising().await } else { self.merge_all().await }
    }

    /// Compacts the whole map into one run, and writes a checkpoint to free the replaced SSTables. All counts are exact
    /// afterwards.
    pub(crate) async fn merge_all(self: &Rc<Self>) -> Result<(), StoreError> {
        if !has_tree(&self.contents) {
            return Ok(());
        }
        // A compaction that is just starting may miss the latest records. Request another only after this checkpoint.
        self.checkpoints.write().await?;
        self.request_rewrite();
        let is_merging = || {
            self.is_full_wanted.get()
                || self.contents.borrow().tree().is_some_and(|map| map.tree().has_merges())
        };
        let ended = || !is_merging() || self.env.is_stopped() || self.map_repair.has_failed.get();
        self.env.progress.until(ended).await;
        if self.env.is_stopped() {
            return Err(StoreError::Offline);
        }
        if self.map_repair.has_failed.get() {
            return Err(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) });
        }
        self.checkpoints.write().await
    }

    /// Whether a *late* snapshot may be created: one that is older than some change to its volume. Versions that no
    /// snapshot shows can stay in SSTables long after their blocks were cleaned away, and a late snapshot would expose
    /// them. The volume's rows must therefore be merged first. This starts it and returns false; the caller retries.
    pub(crate) fn takes_late_snapshots(self: &Rc<Self>, volume: VolumeId) -> bool {
        let mut changes = match self.contents.borrow().tree() {
            Some(map) => map.tree().changes(),
            None => return true,
        };
        let is_merged = self.merged_for_late.borrow().get(&volume) == changes.get(&volume);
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
            let is_large = merging.space.pool.is_large();
            let merged =
                if is_large { merging.merge_volume(volume).await } else { merging.merge_all().await };
            if merged.is_ok() {
                changes.retain(|own, _| !is_large || *own == volume);
                merging.merged_for_late.borrow_mut().append(&mut changes);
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

    fn allocate(&self) -> Option<(SegmentUse, MemberSet)> {
        let (tier, members) = match self.tiers.has_room_for_table() {
            true => (Tier::Fast, self.tiers.members()),
            false => (Tier::Capacity, self.space.members_for_writing()),
        };
        Some((self.segments.allocate(tier, SegmentState::Table, members)?, members))
    }

    fn abandon(&self, segment: SegmentIndex) {
        self.segments.abandon(segment);
    }

    fn merges_ranges(&self) -> bool {
        self.space.pool.is_large()
    }

    fn note_unreadable(&self, table: TableId, block: u32) {
        self.map_repair.note_unreadable(table, block);
    }
}

/// Minimum interval between full compactions while no write is refused.
const EARLY_MERGE_INTERVAL: Duration = Duration::from_secs(3600);
/// Read errors in the map that last this long count as permanent.
const TRANSIENT_ERROR_LIMIT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
