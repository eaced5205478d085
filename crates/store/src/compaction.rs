//! Merges of the map's tables, where it keeps them on disk: turn after turn, paced while they keep up.
//!
//! A merge needs no room but for one table; the tables that it takes the place of come free with the next checkpoint.
//! Left to others: what is merged with what, and when (`map::lsm::merge`); memtables become tables in checkpoints.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use gemel_array::SegmentIndex;
use gemel_array::mutant::{self, Mutant};
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::pool::MapDamage;

use super::checkpoint;
use super::log::FOREGROUND;
use super::pool::Store;
use super::segments::SegmentState;
use super::shared::{Contents, Shared};
use gemel_store_api::StoreError;

/// What is known of the merges.
#[derive(Default)]
pub(super) struct Merges {
    /// All is to be merged, so that what is counted is exact.
    is_full_wanted: Cell<bool>,
    /// That was begun since the pool was opened.
    has_merged_all: Cell<bool>,
    /// When it was last begun though no write had been refused.
    began_early: Cell<Option<Instant>>,
    /// Number of checkpoints when there was no room for one before a merge of all. What that lacked is merged once there is
    /// another.
    lacks_checkpoint: Cell<Option<u64>>,
    /// The last turn failed: a block of the map can't be read.
    pub(super) has_failed: Cell<bool>,
    was_reported: Cell<bool>,
    /// Segments of tables in which the scrub has found something beyond parity.
    pub(super) beyond_parity: RefCell<BTreeSet<SegmentIndex>>,
    /// What was said of volumes before all was last merged for snapshots that come late; and whether that is under way.
    merged_for_late: RefCell<BTreeMap<VolumeId, u64>>,
    is_merging_for_late: Cell<bool>,
    /// That was said, and has not succeeded since.
    was_late_told: Cell<bool>,
}

/// Starts the task, if there is anything for it to do.
pub(super) fn start(shared: &Rc<Shared>) {
    if shared.has_tree {
        shared.runtime.spawn(Box::pin(run(shared.clone())));
    }
}

impl Store {
    /// What is wrong with the map for good, as far as is known.
    #[must_use]
    pub fn map_damage(&self) -> Option<MapDamage> {
        let (merges, contents) = (&self.shared().merges, self.shared().contents.borrow());
        if merges.has_failed.get() {
            return Some(MapDamage::StopsMerges);
        }
        let is_table = |index: &SegmentIndex| contents.segments.get(*index).state == SegmentState::Table;
        merges.beyond_parity.borrow().iter().any(is_table).then_some(MapDamage::Found)
    }
}

impl Shared {
    /// There seems to be no space: has all of the map merged, unless that would tell nothing new. Whether it will be.
    pub(super) fn want_full_merge(&self, contents: &Contents) -> bool {
        let Some(map) = contents.tree().filter(|_| !self.merges.has_failed.get()) else { return false };
        // What was dropped before the pool was opened is not known.
        let is_wanted = !self.merges.has_merged_all.get() || !map.tree().is_nearly_exact();
        let is_wanted = is_wanted && self.may_merge_all();
        if is_wanted && !self.merges.is_full_wanted.replace(true) {
            self.progress.notify();
        }
        is_wanted || map.tree().is_merging_oldest()
    }

    /// Whether a merge of all would have all that was said so far.
    fn may_merge_all(&self) -> bool {
        self.merges.lacks_checkpoint.get() != Some(self.statistics.checkpoints.get())
    }

    /// Whether all of the map is to be merged before a write is refused: space is short, and much was given up that else
    /// counts until merges reach it.
    fn is_full_merge_due(&self, contents: &Contents) -> bool {
        let now = self.runtime.now();
        let is_long_ago =
            || self.merges.began_early.get().is_none_or(|began| now.since(began) >= BETWEEN_EARLY_MERGES);
        let is_short = || contents.used_blocks() * 4 > self.usable_blocks() * 3;
        let most_unmapped = self.usable_blocks() / UNMAPPED_PART;
        let has_given_up = contents.tree().is_some_and(|map| map.tree().has_given_up(most_unmapped));
        has_given_up && self.may_merge_all() && is_long_ago() && is_short()
    }
}

async fn run(shared: Rc<Shared>) {
    let mut failing_since = None;
    loop {
        let progress = shared.progress.wait();
        if shared.stopped.get() {
            return;
        }
        let began = shared.runtime.now();
        let turned = turn(&shared).await;
        let has_failed = matches!(turned, Err(StoreError::Medium { .. }));
        if !has_failed {
            failing_since = None;
        } else if began.since(*failing_since.get_or_insert(began)) < PASSING {
            // Disks may give it a little later.
            shared.runtime.sleep(RETRY).await;
            continue;
        }
        shared.merges.has_failed.set(has_failed);
        match turned {
            Ok(true) => {
                shared.work.notify();
                shared.progress.notify();
                let is_urgent = shared.is_map_behind()
                    || shared.stalled[FOREGROUND].get()
                    || shared.merges.is_full_wanted.get();
                let worked = shared.runtime.now().since(began);
                let pause = if is_urgent { Duration::ZERO } else { worked.min(LONGEST_PAUSE) };
                shared.runtime.sleep(pause).await;
            }
            Ok(false) | Err(StoreError::OutOfSpace) => progress.await,
            Err(error) => {
                report(&shared, &error);
                if shared.is_map_behind() && error != StoreError::Offline {
                    give_up(&shared);
                    return;
                }
                shared.progress.notify();
                shared.runtime.sleep(RETRY).await;
            }
        }
    }
}

fn report(shared: &Shared, error: &StoreError) {
    if *error == StoreError::Offline || shared.merges.was_reported.replace(true) {
        return;
    }
    (shared.events)(Event {
        severity: Severity::Critical,
        kind: "map-damaged",
        message: "a part of the pool's map can't be read from its disk nor rebuilt from the others. Reading or cleaning \
                  what it is about is an error; everything else is served, and nothing wrong is. The map can't be kept in \
                  order over it. A node of a pair makes its pool anew by itself as soon as the other one has everything; on a \
                  single node, copy the volumes away"
            .to_owned(),
    });
}

/// Writes would wait for merges that can't be: better that somebody else serves.
pub(super) fn give_up(shared: &Shared) {
    (shared.events)(Event {
        severity: Severity::Critical,
        kind: "pool-map-lost",
        message: "the pool serves no longer: a part of its map is damaged, and it has no more room for what comes in addition. Nothing \
                  acknowledged is gone from the other node, if there is one: this one makes its pool anew by itself, and is \
                  filled from there. Without one, restart this node and copy the volumes away"
            .to_owned(),
    });
    shared.stopped.set(true);
    shared.array.changed().notify();
}

/// Makes one table. False when there is nothing to do, or no room.
async fn turn(shared: &Rc<Shared>) -> Result<bool, StoreError> {
    if !shared.has_room_to_merge() {
        return Ok(false);
    }
    let for_holes = shared.clone();
    let may_forget = move |volume: VolumeId, hole: Version| for_holes.may_forget(volume, hole);
    begin_full_merge(shared).await;
    let merging = {
        let contents = shared.contents.borrow();
        let Some(map) = contents.tree() else { return Ok(false) };
        map.tree().merge(may_forget)
    };
    let Some(turn) = merging.await? else { return Ok(false) };
    shared.contents.borrow_mut().apply_turn(&turn);
    Ok(true)
}

/// Begins to merge all of the map, if that is wanted and no merge is under way.
pub(super) async fn begin_full_merge(shared: &Rc<Shared>) {
    let given_up = {
        let contents = shared.contents.borrow();
        let Some(map) = contents.tree() else { return };
        let is_wanted = shared.merges.is_full_wanted.get() || shared.is_full_merge_due(&contents);
        if !is_wanted || map.tree().has_merges() {
            return;
        }
        if !shared.merges.is_full_wanted.replace(true) {
            shared.merges.began_early.set(Some(shared.runtime.now()));
        }
        map.tree().expect_full_merge()
    };
    // Merges know nothing of what is only in memory. Without room for a checkpoint they do what they can.
    let is_written = checkpoint::write(shared).await.is_ok();
    let contents = shared.contents.borrow();
    if !is_written {
        contents.tree().into_iter().for_each(|map| map.tree().expect_no_full_merge(&given_up));
        shared.merges.lacks_checkpoint.set(Some(shared.statistics.checkpoints.get()));
    }
    if contents.tree().is_some_and(|map| map.tree().begin_full_merge()) {
        shared.merges.has_merged_all.set(true);
        shared.merges.is_full_wanted.set(false);
    }
}

/// Merges all of the map into one run, and has a checkpoint set free what that replaced: afterwards all is counted
/// exactly.
pub(super) async fn merge_all(shared: &Rc<Shared>) -> Result<(), StoreError> {
    if !shared.has_tree {
        return Ok(());
    }
    // A merge that is being begun may lack what settles now: only behind that another one is asked for.
    checkpoint::write(shared).await?;
    shared.merges.is_full_wanted.set(true);
    shared.progress.notify();
    let is_merging = || {
        shared.merges.is_full_wanted.get()
            || shared.contents.borrow().tree().is_some_and(|map| map.tree().has_merges())
    };
    let ended = || !is_merging() || shared.stopped.get() || shared.merges.has_failed.get();
    shared.progress.until(ended).await;
    if shared.stopped.get() {
        return Err(StoreError::Offline);
    }
    if shared.merges.has_failed.get() {
        return Err(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) });
    }
    checkpoint::write(shared).await
}

/// Whether a snapshot may be made that is *late*: older than something that its volume has had. What no snapshot shows may
/// stay in tables for long, though what it refers to is cleaned away; a late snapshot would show it. So all of the map is
/// merged first, which is begun here: who is told no asks again.
pub(super) fn takes_late_snapshots(shared: &Rc<Shared>, volume: VolumeId) -> bool {
    let changes = match shared.contents.borrow().tree() {
        Some(map) => map.tree().changes(),
        None => return true,
    };
    let is_merged = shared.merges.merged_for_late.borrow().get(&volume) == changes.get(&volume);
    if is_merged || mutant::is(Mutant::LateSnapshotUnprepared) {
        return true;
    }
    if shared.merges.is_merging_for_late.replace(true) {
        return false;
    }
    if !shared.merges.was_late_told.replace(true) {
        (shared.events)(Event {
            severity: Severity::Info,
            kind: "map-merging",
            message: "a snapshot has to be made again that this node had dropped while it was on its own. Before that, \
                      the whole map of its pool is put in order, which takes minutes, in a large pool up to an hour. \
                      The volume is brought up to date by itself then"
                .to_owned(),
        });
    }
    let merging = shared.clone();
    shared.runtime.spawn(Box::pin(async move {
        if merge_all(&merging).await.is_ok() {
            *merging.merges.merged_for_late.borrow_mut() = changes;
            merging.merges.was_late_told.set(false);
        }
        merging.merges.is_merging_for_late.set(false);
    }));
    false
}

/// All of the map is merged no more often than this while no write is refused.
const BETWEEN_EARLY_MERGES: Duration = Duration::from_secs(3600);
/// What is unmapped counts as given up when it is more than this part of the pool.
const UNMAPPED_PART: u64 = 64;
const LONGEST_PAUSE: Duration = Duration::from_millis(200);
/// Read errors of the map that go on for so long do not pass.
const PASSING: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
