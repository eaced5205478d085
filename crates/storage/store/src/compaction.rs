//! Background compaction of an on-disk map: merges its SSTables step by step, throttled as long as it keeps up.
//!
//! A merge needs space for only one SSTable. The next checkpoint frees the SSTables that it replaces. `map::lsm::merge`
//! decides what is merged and when, and checkpoints flush the memtables.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use gemel_array::SegmentIndex;
use gemel_array::mutant::{self, Mutant};
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_message::message;
use gemel_store_api::pool::MapDamage;

use super::checkpoint;
use super::log::FOREGROUND;
use super::map::TreeMap;
pub(super) use super::map::lsm::Effort;
use super::pool::Store;
use super::segments::SegmentState;
use super::shared::Shared;
use super::{map_repair, range_merges};
use futures::future::select;
use gemel_store_api::StoreError;

/// The state of compaction.
#[derive(Default)]
pub(super) struct Compaction {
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
    /// The last step failed because a block of the map is unreadable.
    has_failed: Cell<bool>,
    /// Since when every step has met such a block.
    failing_since: Cell<Option<Instant>>,
    was_reported: Cell<bool>,
    /// SSTable segments in which a scrub found unrecoverable blocks.
    beyond_parity: RefCell<BTreeSet<SegmentIndex>>,
    /// Each volume's change count before the last full compaction for late snapshots, and whether one is in progress.
    merged_for_late: RefCell<BTreeMap<VolumeId, u64>>,
    is_merging_for_late: Cell<bool>,
    /// The same count before the last one that its quota or reservation asked for.
    merged_for_release: RefCell<BTreeMap<VolumeId, u64>>,
    /// The compaction for late snapshots was reported as an event, and has not succeeded since.
    was_late_reported: Cell<bool>,
}

impl Compaction {
    /// Whether a full compaction waits for the checkpoint that precedes it.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.awaits_checkpoint.get()
    }

    /// Whether compaction cannot continue, because a block of the map is unreadable.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Since when every step has met an unreadable block.
    pub(super) fn failing_since(&self) -> Option<Instant> {
        self.failing_since.get()
    }

    /// Records that all known damage has been discarded.
    pub(super) fn note_repaired(&self) {
        self.beyond_parity.take();
        self.has_failed.set(false);
        self.was_reported.set(false);
    }

    /// Records that the map needs none of the blocks that scrubs have found unrecoverable.
    pub(super) fn note_no_lost_rows(&self) {
        self.beyond_parity.take();
    }

    /// Records whether a scrub has found unrecoverable blocks in an SSTable's segment.
    pub(super) fn note_scrubbed(&self, segment: SegmentIndex, is_damaged: bool) {
        let mut beyond_parity = self.beyond_parity.borrow_mut();
        let _ = if is_damaged { beyond_parity.insert(segment) } else { beyond_parity.remove(&segment) };
    }
}

/// Starts the task if the map is on disk.
pub(super) fn start(shared: &Rc<Shared>) {
    if shared.has_tree() {
        shared.runtime.spawn(Box::pin(run(shared.clone())));
    }
}

impl Store {
    /// Known permanent damage to the map, if any.
    #[must_use]
    pub fn map_damage(&self) -> Option<MapDamage> {
        let (compaction, segments) = (&self.shared().compaction, &self.shared().segments);
        if compaction.has_failed.get() {
            return Some(MapDamage::StopsMerges);
        }
        let is_table = |index: &SegmentIndex| segments.get(*index).state == SegmentState::Table;
        compaction.beyond_parity.borrow().iter().any(is_table).then_some(MapDamage::Found)
    }
}

/// Requests merges because space seems exhausted, unless they would not change the counts: of the ranges that are worth `effort`
/// in a large pool, and otherwise of the whole map. Returns whether any will run or is running.
pub(super) fn request_merge(shared: &Shared, effort: Effort) -> bool {
    let (compaction, contents) = (&shared.compaction, shared.contents.borrow());
    let Some(map) = contents.tree().filter(|_| !compaction.has_failed.get()) else { return false };
    if shared.is_large() {
        return shared.ranges.request(shared, effort) || map.tree().is_merging_oldest();
    }
    // Deletions from before the pool was opened are not tracked.
    let is_wanted = !compaction.has_merged_all.get() || !map.tree().is_nearly_exact();
    if is_wanted && may_merge_all(shared) && !compaction.is_full_wanted.replace(true) {
        shared.progress.notify();
    }
    compaction.is_full_wanted.get() || map.tree().is_merging_oldest()
}

/// The same for a volume at its quota or reservation, for which even a few overwritten compressed blocks matter.
pub(super) fn request_release(shared: &Shared, volume: VolumeId) -> bool {
    let compaction = &shared.compaction;
    let changes = shared.contents.borrow().tree().and_then(|map| map.tree().changes().remove(&volume));
    if let Some(changes) = changes.filter(|_| !shared.is_large() && may_merge_all(shared))
        && compaction.merged_for_release.borrow_mut().insert(volume, changes) != Some(changes)
    {
        request_rewrite(shared);
    }
    request_merge(shared, Effort::Thorough)
}

/// Requests a full compaction, which replaces every table.
pub(super) fn request_rewrite(shared: &Shared) {
    shared.compaction.is_full_wanted.set(true);
    shared.progress.notify();
}

/// Whether a full compaction would include all records so far.
fn may_merge_all(shared: &Shared) -> bool {
    shared.compaction.lacks_checkpoint.get() != Some(shared.statistics.checkpoints.get())
}

/// Whether to run a full compaction before any write is refused: space is low, and much was deleted that counts as used
/// until compaction reaches it. A large pool merges ranges for that.
fn is_full_merge_due(shared: &Shared, map: &TreeMap) -> bool {
    if shared.is_large() {
        let has_many_dead = shared.space.has_many_dead_blocks(shared.segments.table().total_live_space());
        return has_many_dead && may_merge_all(shared) && !map.tree().is_nearly_exact();
    }
    let (now, began) = (shared.runtime.now(), shared.compaction.began_early.get());
    shared.space.max_unreleased_blocks().is_some_and(|blocks| map.tree().has_given_up(blocks))
        && may_merge_all(shared)
        && began.is_none_or(|began| now.since(began) >= EARLY_MERGE_INTERVAL)
}

async fn run(shared: Rc<Shared>) {
    let failing_since = &shared.compaction.failing_since;
    loop {
        let progress = shared.progress.wait();
        if shared.is_stopped() {
            return;
        }
        let began = shared.runtime.now();
        let stepped = step(&shared).await;
        let has_failed = matches!(stepped, Err(StoreError::Medium { .. }));
        if has_failed != failing_since.get().is_some() {
            // The other node can replace the rows before the pool has to stop. Or they may have become readable.
            map_repair::look_again(&shared);
        }
        failing_since.set(has_failed.then(|| failing_since.get().unwrap_or(began)));
        if failing_since.get().is_some_and(|since| began.since(since) < TRANSIENT_ERROR_LIMIT) {
            // The read error may be transient.
            shared.runtime.sleep(RETRY).await;
            continue;
        }
        shared.compaction.has_failed.set(has_failed);
        match stepped {
            Ok(true) => {
                shared.log.work().notify();
                shared.progress.notify();
                let is_urgent = shared.contents.borrow().is_map_behind()
                    || shared.log.is_stalled(FOREGROUND)
                    || shared.compaction.is_full_wanted.get()
                    || shared.ranges.is_urgent();
                let worked = shared.runtime.now().since(began);
                let pause = if is_urgent { Duration::ZERO } else { worked.min(MAX_PAUSE) };
                shared.runtime.sleep(pause).await;
            }
            Ok(false) | Err(StoreError::OutOfSpace) => match shared.ranges.next_look(&shared) {
                Some(delay) => drop(select(progress, shared.runtime.sleep(delay)).await),
                None => progress.await,
            },
            Err(error) => {
                report(&shared, &error);
                map_repair::note_damaged(&shared, None);
                if shared.contents.borrow().is_map_behind()
                    && !shared.map_repair.is_discarding()
                    && error != StoreError::Offline
                {
                    stop_pool(&shared);
                    return;
                }
                shared.progress.notify();
                shared.runtime.sleep(RETRY).await;
            }
        }
    }
}

fn report(shared: &Shared, error: &StoreError) {
    if *error == StoreError::Offline || shared.compaction.was_reported.replace(true) {
        return;
    }
    (shared.events)(Event {
        severity: Severity::Critical,
        kind: "map-damaged",
        message: message!("store-map-damaged").into(),
    });
}

/// Stops the pool. Writes would wait forever for compaction, so it is better that the other node serves.
pub(super) fn stop_pool(shared: &Shared) {
    (shared.events)(Event {
        severity: Severity::Critical,
        kind: "pool-map-lost",
        message: message!("store-map-lost").into(),
    });
    shared.abort();
}

/// Runs one compaction step, which writes one SSTable. Returns false if there is nothing to do or no space.
async fn step(shared: &Rc<Shared>) -> Result<bool, StoreError> {
    if !shared.space.has_room_to_merge() {
        return Ok(false);
    }
    let for_holes = shared.clone();
    let may_forget = move |volume: VolumeId, hole: Version| {
        for_holes.holes.may_forget(&for_holes.contents.borrow().volumes, volume, hole)
    };
    begin_full_merge(shared).await;
    if shared.is_large() && range_merges::step(shared).await? {
        return Ok(true);
    }
    let merging = {
        let contents = shared.contents.borrow();
        let Some(map) = contents.tree() else { return Ok(false) };
        map.tree().merge(may_forget)
    };
    let Some(step) = merging.await? else { return Ok(false) };
    shared.contents.borrow_mut().apply_merge_step(&step, &mut shared.segments.references());
    Ok(true)
}

/// Starts a full compaction if one is needed and no merge is in progress.
pub(super) async fn begin_full_merge(shared: &Rc<Shared>) {
    let unreleased = {
        let contents = shared.contents.borrow();
        let Some(map) = contents.tree() else { return };
        let is_wanted = shared.compaction.is_full_wanted.get() || is_full_merge_due(shared, map);
        if !is_wanted || map.tree().has_merges() {
            return;
        }
        if !shared.compaction.is_full_wanted.replace(true) {
            shared.compaction.began_early.set(Some(shared.runtime.now()));
        }
        map.tree().expect_full_merge()
    };
    // Compaction does not see the memtables. Without space for a checkpoint, it runs on the existing SSTables only.
    let is_written = flush(shared).await;
    let contents = shared.contents.borrow();
    if !is_written {
        contents.tree().into_iter().for_each(|map| map.tree().expect_no_full_merge(&unreleased));
        shared.compaction.lacks_checkpoint.set(Some(shared.statistics.checkpoints.get()));
    }
    if contents.tree().is_some_and(|map| map.tree().begin_full_merge()) {
        shared.compaction.has_merged_all.set(true);
        shared.compaction.is_full_wanted.set(false);
    }
}

/// Writes a checkpoint for a merge that should see all records so far. Returns whether there was space for it.
pub(super) async fn flush(shared: &Rc<Shared>) -> bool {
    shared.compaction.awaits_checkpoint.set(true);
    let is_written = checkpoint::write_changes(shared).await.is_ok();
    shared.compaction.awaits_checkpoint.set(false);
    is_written
}

/// Merges what is needed for the savings of the blocks that have been compressed to count.
pub(super) async fn count_savings(shared: &Rc<Shared>) -> Result<(), StoreError> {
    if shared.is_large() { range_merges::merge_promising(shared).await } else { merge_all(shared).await }
}

/// Compacts the whole map into one run, and writes a checkpoint to free the replaced SSTables. All counts are exact
/// afterwards.
pub(super) async fn merge_all(shared: &Rc<Shared>) -> Result<(), StoreError> {
    if !shared.has_tree() {
        return Ok(());
    }
    // A compaction that is just starting may miss the latest records. Request another only after this checkpoint.
    checkpoint::write(shared).await?;
    request_rewrite(shared);
    let is_merging = || {
        shared.compaction.is_full_wanted.get()
            || shared.contents.borrow().tree().is_some_and(|map| map.tree().has_merges())
    };
    let ended = || !is_merging() || shared.is_stopped() || shared.compaction.has_failed.get();
    shared.progress.until(ended).await;
    if shared.is_stopped() {
        return Err(StoreError::Offline);
    }
    if shared.compaction.has_failed.get() {
        return Err(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) });
    }
    checkpoint::write(shared).await
}

/// Whether a *late* snapshot may be created: one that is older than some change to its volume. Versions that no
/// snapshot shows can stay in SSTables long after their blocks were cleaned away, and a late snapshot would expose
/// them. The volume's rows must therefore be merged first. This starts it and returns false; the caller retries.
pub(super) fn takes_late_snapshots(shared: &Rc<Shared>, volume: VolumeId) -> bool {
    let mut changes = match shared.contents.borrow().tree() {
        Some(map) => map.tree().changes(),
        None => return true,
    };
    let is_merged = shared.compaction.merged_for_late.borrow().get(&volume) == changes.get(&volume);
    if is_merged || mutant::is(Mutant::LateSnapshotUnprepared) {
        return true;
    }
    if shared.compaction.is_merging_for_late.replace(true) {
        return false;
    }
    if !shared.compaction.was_late_reported.replace(true) {
        (shared.events)(Event {
            severity: Severity::Info,
            kind: "map-merging",
            message: message!("store-map-compacting").into(),
        });
    }
    let merging = shared.clone();
    shared.runtime.spawn(Box::pin(async move {
        let is_large = merging.is_large();
        let merged = if is_large {
            range_merges::merge_volume(&merging, volume).await
        } else {
            merge_all(&merging).await
        };
        if merged.is_ok() {
            changes.retain(|own, _| !is_large || *own == volume);
            merging.compaction.merged_for_late.borrow_mut().append(&mut changes);
            merging.compaction.was_late_reported.set(false);
        }
        merging.compaction.is_merging_for_late.set(false);
    }));
    false
}

/// Minimum interval between full compactions while no write is refused.
const EARLY_MERGE_INTERVAL: Duration = Duration::from_secs(3600);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// Read errors in the map that last this long count as permanent.
const TRANSIENT_ERROR_LIMIT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
