//! The merges that something asks for: to release space, to make the counts exact, to prepare for a late snapshot, or to rewrite
//! the tables. All merge ranges of keys, and their steps alternate with those of ordinary merges.
//!
//! `map::lsm` chooses the ranges that promise most. A *pass* takes all ranges of a volume, or of the map, in order. One follows every
//! change that leaves the counts inexact, after a delay in proportion to its cost. It is thus prompt in a small pool, and takes the
//! same small share of the time in a large one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use gemel_base::runtime::Instant;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_map::lsm::{ALL_KEYS, Effort, Key, keys_of};
use gemel_space::{PoolState, Step};
use gemel_store_api::StoreError;

use super::Compaction;
use crate::services::checkpoint::Need;

/// The requests for range merges.
#[derive(Default)]
pub(crate) struct RangeMerges {
    wanted: Cell<Option<Effort>>,
    /// The greatest effort for which nothing was left, and [`Compaction::changes`] then.
    exhausted: Cell<Option<(Effort, u64)>>,
    /// By volume; `None` is the whole map.
    passes: RefCell<BTreeMap<Option<VolumeId>, Pass>>,
    /// The map's inexact changes that the last pass has covered, and since when there are more.
    exact_through: Cell<u64>,
    inexact_since: Cell<Option<Instant>>,
    flushed_at: Cell<Option<Instant>>,
    had_last_turn: Cell<bool>,
    /// The blocks that writes have taken, and the last pass over the map with the time of its end.
    allocated: Cell<u64>,
    last_pass: Cell<Option<(Pass, Instant)>>,
}

#[derive(Clone, Copy)]
struct Pass {
    stage: Stage,
    is_urgent: bool,
    /// The map's inexact changes before its flush.
    covers: u64,
    /// When it was requested, and the allocated blocks before its flush.
    began: (Instant, u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    Flushing,
    At(Key),
}

impl RangeMerges {
    /// Whether something waits for the merges.
    pub(crate) fn is_urgent(&self) -> bool {
        self.wanted.get() > Some(Effort::Cheap) || self.passes.borrow().values().any(|pass| pass.is_urgent)
    }

    fn has_pass(&self, scope: Option<VolumeId>) -> bool {
        self.passes.borrow().contains_key(&scope)
    }
}

impl Compaction {
    /// Requests the merges that are worth `effort`, because space seems exhausted. Returns whether any will run or is running.
    pub(crate) fn request_merge(&self, effort: Effort) -> bool {
        let ranges = &self.ranges;
        if self.map_repair.has_failed() {
            return false;
        }
        let is_known = |(tried, then)| tried >= effort && then == self.changes();
        // Choosing ranges saves little in a map of so few tables.
        let is_quick = || self.pass_time() <= MAX_WAIT / 2 && self.tree().tables_to_write().1 <= 4;
        if self.is_inexact() && is_quick() {
            self.request_pass(true);
        } else if ranges.wanted.get() < Some(effort)
            && (!ranges.exhausted.get().is_some_and(is_known) || self.needs_flush(effort))
        {
            ranges.wanted.set(Some(effort));
            self.env.progress.notify();
        }
        ranges.wanted.get().is_some() || ranges.is_urgent() || self.tree().is_merging_oldest()
    }

    /// Waits, for a bounded time, while a write `lacks_space` that may only seem to be used.
    pub(crate) async fn wait_for_counts(&self, lacks_space: impl Fn() -> bool) {
        let changes = self.tree().inexact_changes();
        let is_over = || {
            self.ranges.exact_through.get() >= changes
                || !lacks_space()
                || self.env.is_offline()
                || self.env.array.is_starved()
                || !(self.request_merge(Effort::Thorough) && self.ranges.is_urgent())
        };
        if is_over() {
            return;
        }
        let began = self.env.runtime.now();
        while !is_over() && self.env.runtime.now().since(began) < MAX_WAIT {
            self.env.runtime.sleep(POLL).await;
        }
    }

    pub(crate) fn note_allocation(&self, blocks: u64) {
        self.ranges.allocated.update(|allocated| allocated + blocks);
    }

    /// See [`crate::Store::overcount_bytes`]. The counts were exact when the last pass began. That holds for a few times as long as
    /// the pass took, which limits the share of time that passes take.
    pub(crate) async fn overcount_blocks(&self) -> Option<u64> {
        let (runtime, asked) = (&self.env.runtime, self.env.runtime.now());
        let known = || {
            let (Pass { began: (began, allocated), .. }, ended) = self.ranges.last_pass.get()?;
            let is_recent = asked.since(ended) <= (3 * ended.since(began)).max(MIN_INTERVAL / 2);
            if self.is_inexact() {
                is_recent.then(|| self.ranges.allocated.get() - allocated)
            } else {
                Some(0)
            }
        };
        if known().is_none() && !self.map_repair.has_failed() {
            let is_slow = self
                .ranges
                .passes
                .borrow()
                .get(&None)
                .is_some_and(|pass| asked.since(pass.began.0) > MAX_WAIT);
            self.request_pass(true);
            while known().is_none() && !is_slow && runtime.now().since(asked) < MAX_WAIT / 2 {
                runtime.sleep(POLL).await;
            }
        }
        known()
    }

    /// Records that no segment seems worth cleaning. A pass follows in due time, if it may find overwritten blocks.
    pub(crate) fn note_no_victims(&self) {
        if self.ranges.inexact_since.get().is_none() && !self.tree().is_nearly_exact() {
            self.ranges.inexact_since.set(Some(self.env.runtime.now()));
            self.env.progress.notify();
        }
    }

    /// Merges all rows, and writes a checkpoint to free the replaced SSTables. All counts are exact afterwards.
    pub(crate) async fn merge_all(&self) -> Result<(), StoreError> {
        self.checkpoints.write().await?;
        self.begin_pass(None, true);
        self.until(|| !self.ranges.has_pass(None) && !self.tree().has_merges()).await?;
        self.checkpoints.write().await
    }

    /// Merges all rows of a volume, and writes a checkpoint. Calls must not overlap.
    pub(crate) async fn merge_volume(&self, volume: VolumeId) -> Result<(), StoreError> {
        self.begin_pass(Some(volume), true);
        let merged = self.until(|| !self.ranges.has_pass(Some(volume))).await;
        self.ranges.passes.borrow_mut().remove(&Some(volume));
        merged?;
        self.checkpoints.write_changes().await
    }

    /// Merges the ranges in which much was deleted or compressed, and all others that have any of that if space is short.
    pub(crate) async fn count_savings(&self) -> Result<(), StoreError> {
        self.checkpoints.write_changes().await?;
        let (ranges, changes) = (&self.ranges, self.tree().inexact_changes());
        let effort = if self.space.is_nearly_full() { Effort::Thorough } else { Effort::Cheap };
        // An idle pool may never get space for the merges, and rollbacks and resyncs wait for the caller's compression.
        let lacks_space = || {
            !self.space.has_room_to_merge(Step::Range)
                && self.tree().retired_tables() == 0
                && !self.checkpoints.is_busy()
        };
        // A pass that has begun misses the latest blocks.
        for _ in (0..2).take_while(|_| ranges.exact_through.get() < changes) {
            self.request_merge(effort);
            self.until(|| ranges.wanted.get().is_none() && !ranges.is_urgent() || lacks_space()).await?;
        }
        self.checkpoints.write_changes().await
    }

    /// Whether merges have yet to release a snapshot, a volume, or more than `max_unmapped` blocks.
    pub(crate) fn has_deleted(&self, max_unmapped: u64) -> bool {
        self.tree().has_deleted(max_unmapped)
    }

    /// Whether any merge is requested, due or in progress.
    pub(crate) fn has_work(&self) -> bool {
        self.ranges.wanted.get().is_some()
            || !self.ranges.passes.borrow().is_empty()
            || self.tree().has_merges()
    }

    /// Whether merges will become due although nothing else happens.
    pub(super) fn awaits_time(&self) -> bool {
        (self.is_inexact() || self.ranges.inexact_since.get().is_some()) && !self.ranges.has_pass(None)
    }

    /// Runs one step, if one is wanted and it is not the turn of an ordinary merge. Returns whether it did.
    pub(super) async fn step_ranges(&self) -> Result<bool, StoreError> {
        let (ranges, tree) = (&self.ranges, self.tree());
        let is_others_turn = ranges.had_last_turn.take() || self.contents.borrow().is_map_behind();
        if is_others_turn && tree.has_merges() || self.holds_off_checkpoints() {
            return Ok(false);
        }
        if self.is_pass_due() {
            self.request_pass(false);
        }
        let is_release_due = self.has_deleted(MAX_UNRELEASED_BLOCKS) && self.has_rested(IDLE_INTERVAL);
        ranges.wanted.set(ranges.wanted.get().max(is_release_due.then_some(Effort::Cheap)));
        let needs_flush = ranges.wanted.get().is_some_and(|effort| {
            self.needs_flush(effort) && (effort == Effort::Exhaustive || self.has_rested(MIN_INTERVAL))
        });
        if is_release_due || needs_flush {
            self.flush().await?;
        }
        let pass = || ranges.passes.borrow().last_key_value().map(|(scope, pass)| (*scope, pass.stage));
        let is_for_volume = matches!(pass(), Some((Some(_), _)));
        // Also if the step fails, ordinary merges go next.
        ranges.had_last_turn.set(true);
        let has_stepped = !is_for_volume && self.step_promising().await?
            || match pass() {
                Some((scope, stage)) => self.step_pass(scope, stage).await?,
                None => false,
            };
        ranges.had_last_turn.set(has_stepped);
        Ok(has_stepped)
    }

    async fn step_promising(&self) -> Result<bool, StoreError> {
        let Some(effort) = self.ranges.wanted.get() else { return Ok(false) };
        if let Some(keys) = self.tree().reclaimable(effort) {
            self.checkpoints.merge_range(keys).await?;
            // The cleaner asks again while it is stuck.
            self.ranges.wanted.update(|wanted| wanted.min(Some(Effort::Thorough)));
            return Ok(true);
        }
        self.ranges.wanted.take();
        self.ranges.exhausted.set(Some((effort, self.changes())));
        self.env.progress.notify();
        Ok(false)
    }

    async fn step_pass(&self, scope: Option<VolumeId>, mut stage: Stage) -> Result<bool, StoreError> {
        let (ranges, tree, keys) = (&self.ranges, self.tree(), scope.map_or(ALL_KEYS, keys_of));
        let reached = match stage {
            Stage::New | Stage::Flushing => {
                stage = Stage::Flushing;
                ranges.passes.borrow_mut().entry(scope).and_modify(|pass| {
                    *pass = Pass {
                        stage,
                        covers: tree.inexact_changes(),
                        began: (pass.began.0, ranges.allocated.get()),
                        ..*pass
                    }
                });
                self.flush().await?;
                Stage::At(keys.start)
            }
            Stage::At(next) => Stage::At(self.checkpoints.merge_range(next..keys.end).await?.min(keys.end)),
        };
        let mut passes = ranges.passes.borrow_mut();
        // It may have been restarted meanwhile.
        let Some(pass) = passes.get_mut(&scope).filter(|pass| pass.stage == stage) else { return Ok(true) };
        pass.stage = reached;
        if reached == Stage::At(keys.end) {
            if scope.is_none() {
                ranges.exact_through.set(pass.covers);
                ranges.last_pass.set(Some((*pass, self.env.runtime.now())));
                ranges.inexact_since.take();
            }
            passes.remove(&scope);
        }
        Ok(true)
    }

    /// Starts a pass over the map, unless one is in progress.
    fn request_pass(&self, is_urgent: bool) {
        self.ranges.passes.borrow_mut().entry(None).and_modify(|pass| pass.is_urgent |= is_urgent);
        if !self.ranges.has_pass(None) {
            self.begin_pass(None, is_urgent);
        }
    }

    /// Starts a pass, or restarts it.
    pub(crate) fn begin_pass(&self, scope: Option<VolumeId>, is_urgent: bool) {
        let began = (self.env.runtime.now(), 0);
        self.ranges
            .passes
            .borrow_mut()
            .insert(scope, Pass { stage: Stage::New, is_urgent, covers: 0, began });
        self.env.progress.notify();
    }

    fn is_pass_due(&self) -> bool {
        let has_waited = || {
            let (now, since) = (self.env.runtime.now(), &self.ranges.inexact_since);
            since.set(since.get().or(Some(now)));
            since
                .get()
                .is_some_and(|since| now.since(since) >= (self.pass_time() * REST_FACTOR).max(MIN_INTERVAL))
        };
        self.awaits_time() && has_waited()
            || self.space.has_many_dead_blocks(self.segments.table().total_live_space())
                && !self.tree().is_nearly_exact()
    }

    fn is_inexact(&self) -> bool {
        self.tree().inexact_changes() > self.ranges.exact_through.get()
    }

    /// An estimate of the time that a pass over the map takes, with the checkpoint before it.
    fn pass_time(&self) -> Duration {
        let checkpoint_blocks = self.space.pool.checkpoint_bytes() / BLOCK_SIZE as u64;
        Duration::from_micros((self.tree().data_blocks() + checkpoint_blocks) * BLOCK_MICROS)
    }

    /// Counts what can give merges new work. A checkpoint's rows leave the memtables before it is complete.
    fn changes(&self) -> u64 {
        self.env.statistics.checkpoints.get() + self.tree().runs_created()
    }

    /// Whether the memtables have records that merges with `effort` should see.
    fn needs_flush(&self, effort: Effort) -> bool {
        let tree = self.tree();
        effort == Effort::Exhaustive && tree.records_in_memory() > 0
            || effort > Effort::Cheap
                && (tree.may_have_replaced_compressed()
                    || tree.has_deleted(0) && self.has_rested(MIN_INTERVAL))
    }

    fn has_rested(&self, interval: Duration) -> bool {
        self.ranges.flushed_at.get().is_none_or(|then| self.env.runtime.now().since(then) >= interval)
    }

    /// Brings all records so far into tables, where merges see them.
    async fn flush(&self) -> Result<(), StoreError> {
        let (tree, mut written) = (self.tree(), Ok(()));
        let deletions = tree.take_deletions();
        if tree.records_in_memory() > 0 {
            self.awaits_checkpoint.set(true);
            written = self.checkpoints.write_with(Need::Flush).await;
            self.awaits_checkpoint.set(false);
        }
        self.ranges.flushed_at.set(Some(self.env.runtime.now()));
        written.inspect_err(|_| tree.restore_deletions(&deletions))
    }

    async fn until(&self, is_done: impl Fn() -> bool) -> Result<(), StoreError> {
        self.env.progress.until(|| is_done() || self.env.is_stopped() || self.map_repair.has_failed()).await;
        match is_done() {
            _ if self.env.is_stopped() => Err(StoreError::Offline),
            true => Ok(()),
            false => Err(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) }),
        }
    }
}

/// The least time between two checkpoints for deletions: while writes are refused, and otherwise.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(20);
/// So much may stay unreleased until the next pass, or until a write is refused: 64 MiB.
const MAX_UNRELEASED_BLOCKS: u64 = 1 << 14;
/// About the time to merge one block of a table.
const BLOCK_MICROS: u64 = 250;
/// Inexact counts wait this many times as long as their pass takes.
const REST_FACTOR: u32 = 100;
/// Maximum time that a write waits for merges.
const MAX_WAIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(5);
