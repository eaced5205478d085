//! Merges ranges of a large pool's map, where a smaller pool would merge all of it: to release unmapped space, to count savings,
//! and to prepare for a late snapshot.
//!
//! Its steps alternate with those of ordinary merges. `map::lsm` chooses the ranges.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_map::lsm::Effort;
use gemel_store_api::StoreError;

use super::Compaction;

/// The requests for range merges.
#[derive(Default)]
pub(crate) struct RangeMerges {
    wanted: Cell<Option<Effort>>,
    /// The greatest effort for which nothing was left, and the [`Compaction::changes`] then.
    exhausted: Cell<Option<(Effort, u64)>>,
    /// Volumes that are merged completely, each with the next block.
    volumes: RefCell<BTreeMap<VolumeId, u64>>,
    flushed_at: Cell<Option<Instant>>,
    had_last_turn: Cell<bool>,
}

impl RangeMerges {
    /// Requests the merges that are worth `effort`. Returns whether there may be any.
    pub(crate) fn request(&self, compaction: &Compaction, effort: Effort) -> bool {
        let is_known = |(tried, then)| tried >= effort && then == compaction.changes();
        let is_new = !self.exhausted.get().is_some_and(is_known)
            || compaction.has_replaced_compressed()
            || compaction.has_deleted(0) && self.flush_delay(compaction, MIN_INTERVAL).is_zero();
        if is_new && self.wanted.get() < Some(effort) {
            self.wanted.set(Some(effort));
            compaction.env.progress.notify();
        }
        self.wanted.get().is_some()
    }

    /// Whether something waits for the merges.
    pub(crate) fn is_urgent(&self) -> bool {
        self.wanted.get() > Some(Effort::Cheap) || !self.volumes.borrow().is_empty()
    }

    /// When merges will be due although nothing asks for them: something was deleted.
    pub(crate) fn next_look(&self, compaction: &Compaction) -> Option<Duration> {
        let threshold = compaction
            .space
            .pool
            .is_large()
            .then(|| MAX_UNRELEASED_BLOCKS.min(compaction.space.shape().usable_blocks() / 64))?;
        compaction.has_deleted(threshold).then(|| self.flush_delay(compaction, IDLE_INTERVAL).max(MIN_LOOK))
    }

    fn flush_delay(&self, compaction: &Compaction, interval: Duration) -> Duration {
        self.flushed_at
            .get()
            .map_or(Duration::ZERO, |then| interval.saturating_sub(compaction.env.runtime.now().since(then)))
    }
}

impl Compaction {
    /// Counts what can give merges new work. A checkpoint's rows leave the memtables before it is complete.
    fn changes(&self) -> u64 {
        self.env.statistics.checkpoints.get()
            + self.contents.borrow().tree().map_or(0, |map| map.tree().runs_created())
    }

    /// Whether merges have yet to release a snapshot, a volume, or more than `max_unmapped` blocks.
    pub(crate) fn has_deleted(&self, max_unmapped: u64) -> bool {
        self.contents.borrow().tree().is_some_and(|map| map.tree().has_given_up(max_unmapped))
    }

    fn has_replaced_compressed(&self) -> bool {
        self.contents.borrow().tree().is_some_and(|map| map.tree().may_have_replaced_compressed())
    }

    /// Runs one step, if one is wanted and it is not the turn of an ordinary merge. Returns whether it did.
    pub(crate) async fn step_ranges(self: &Rc<Self>) -> Result<bool, StoreError> {
        let ranges = &self.ranges;
        let has_merges = || self.contents.borrow().tree().is_some_and(|map| map.tree().has_merges());
        let is_others_turn = ranges.had_last_turn.take() || self.contents.borrow().is_map_behind();
        if is_others_turn && has_merges() || !self.space.has_room_to_merge_range() {
            return Ok(false);
        }
        if ranges.next_look(self) == Some(MIN_LOOK) {
            ranges.wanted.set(ranges.wanted.get().max(Some(Effort::Cheap)));
            self.flush_deletions().await;
        } else if ranges.is_urgent()
            && (self.has_deleted(0) || self.has_replaced_compressed())
            && ranges.flush_delay(self, MIN_INTERVAL).is_zero()
        {
            self.flush_deletions().await;
        }
        let whole = ranges
            .volumes
            .borrow()
            .first_key_value()
            .map(|(volume, next)| (*volume, *next)..(*volume, u64::MAX));
        let merging = {
            let contents = self.contents.borrow();
            let Some(map) = contents.tree() else { return Ok(false) };
            let Some(keys) = whole.clone().or_else(|| map.tree().reclaimable(ranges.wanted.get()?)) else {
                if let Some(effort) = ranges.wanted.take() {
                    ranges.exhausted.set(Some((effort, self.changes())));
                    self.env.progress.notify();
                }
                return Ok(false);
            };
            map.tree().merge_range(keys)
        };
        // The cleaner asks again while it is stuck.
        ranges.wanted.set(ranges.wanted.get().min(Some(Effort::Thorough)));
        let (step, reached) = merging.await?;
        self.contents.borrow_mut().apply_merge_step(&step, &mut self.segments.references());
        if let Some(keys) = whole {
            let mut volumes = ranges.volumes.borrow_mut();
            let _ = if reached < keys.end {
                volumes.insert(reached.0, reached.1)
            } else {
                volumes.remove(&keys.end.0)
            };
        }
        ranges.had_last_turn.set(true);
        Ok(true)
    }

    /// Brings the deletions so far into tables, where merges see them.
    async fn flush_deletions(self: &Rc<Self>) {
        let deletions = self.contents.borrow().tree().map(|map| map.tree().expect_full_merge());
        let is_written = self.flush().await;
        self.ranges.flushed_at.set(Some(self.env.runtime.now()));
        if let Some((map, deletions)) = self.contents.borrow().tree().zip(deletions).filter(|_| !is_written) {
            map.tree().expect_no_full_merge(&deletions);
        }
    }

    /// Merges all rows of a volume, and writes a checkpoint. Calls must not overlap.
    pub(crate) async fn merge_volume(self: &Rc<Self>, volume: VolumeId) -> Result<(), StoreError> {
        self.checkpoints.write_changes().await?;
        self.ranges.volumes.borrow_mut().insert(volume, 0);
        let merged = self.until(|| !self.ranges.volumes.borrow().contains_key(&volume)).await;
        self.ranges.volumes.borrow_mut().remove(&volume);
        merged?;
        self.checkpoints.write_changes().await
    }

    /// Merges the ranges in which much was deleted or compressed, and all others that have any of that if space is short.
    pub(crate) async fn merge_promising(self: &Rc<Self>) -> Result<(), StoreError> {
        self.checkpoints.write_changes().await?;
        self.ranges.request(self, if self.space.is_nearly_full() { Effort::Thorough } else { Effort::Cheap });
        // An idle pool may never get space for the merges, and rollbacks and resyncs wait for the caller's compression.
        let lacks_space =
            || !self.space.has_room_to_merge_range() && self.contents.borrow().retired_tables() == 0;
        self.until(|| self.ranges.wanted.get().is_none() || lacks_space()).await
    }

    async fn until(&self, is_done: impl Fn() -> bool) -> Result<(), StoreError> {
        self.env.progress.notify();
        self.env.progress.until(|| is_done() || self.env.is_stopped() || self.map_repair.has_failed()).await;
        match is_done() {
            true => Ok(()),
            false if self.env.is_stopped() => Err(StoreError::Offline),
            false => Err(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) }),
        }
    }
}

/// The least time between two checkpoints for deletions: while writes are refused, and otherwise.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(20);
const MIN_LOOK: Duration = Duration::from_millis(100);
/// So much may stay unreleased until a write is refused: 64 MiB.
const MAX_UNRELEASED_BLOCKS: u64 = 1 << 14;
