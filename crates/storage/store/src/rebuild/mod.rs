//! Rebuild: reconstructs the contents of a replacement disk from the other disks, segment by segment, while the pool is
//! online.
//!
//! Only segments that are in use and striped across the disk are rebuilt. A segment does not change during its rebuild:
//! it is sealed and settled, or part of a complete checkpoint. An open segment is first closed by its head. A segment
//! is proven in memory once its column is written, and durably once that is flushed and the cursor in the superblock
//! has passed it. A restart therefore repeats a few segments, but never trusts one that was not rebuilt.
//!
//! With double parity, two disks are rebuilt in the same pass. `segment` computes their columns.
//!
//! A read error on another disk may be transient. The segment is retried after the others, and again for as long as the
//! disks are completely unreadable.
//!
//! Recovery needs the checkpoint and the log after it. Their contents are also in memory, so they need not wait for the
//! rebuild: a checkpoint is written when a disk fails, when one joins, and before the rebuild counts as complete.
//!
//! `array::replacement` handles joining the disk, and reads from it during the rebuild.

mod segment;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{RebuildRecord, Uuid};
use gemel_array::{ArrayError, MemberSet, ReplaceError, SegmentIndex, Slot};
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Disk;
use gemel_message::message;
use gemel_store_api::pool::RebuildPriority;

use super::batch::{Content, Entry, HEADS};
use super::contents::Contents;
use super::damage::KnownDamage;
use super::map::{Map, MapEntry, MapValue};
use super::pool::Store;
use super::root::Root;
use super::scrub::scrub_segment;
use super::segments::{Segment, SegmentState};
use super::shared::Shared;
use super::{background, checkpoint};
use segment::Outcome;

/// The progress of a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebuildProgress {
    /// The disk.
    pub slot: Slot,
    /// The total segments of this run, and how many of them are done.
    pub segments: (u64, u64),
    /// Bytes written to the disk per second.
    pub bytes_per_second: u64,
    /// Estimated time remaining at that rate; `None` until there is an estimate.
    pub remaining: Option<Duration>,
}

/// The state of the rebuild, and the blocks that are known to be damaged.
#[derive(Default)]
pub(super) struct Repair {
    priority: Cell<RebuildPriority>,
    /// The disks that the current pass rebuilds.
    runs: RefCell<BTreeMap<Uuid, Run>>,
    /// Blocks found to be unrecoverable from parity, to be fetched from the peer.
    damaged: RefCell<BTreeSet<(VolumeId, BlockAddress)>>,
    pub(super) known: KnownDamage,
}

impl Repair {
    /// Pauses after a step of a rebuild, or of other work at its priority.
    pub(super) async fn pause(&self, runtime: &RuntimeHandle, worked: Duration) {
        let pause = match self.priority.get() {
            RebuildPriority::High => return,
            RebuildPriority::Normal => worked / 2,
            RebuildPriority::Low => worked * 4,
        };
        runtime.sleep(pause.min(MAX_PAUSE)).await;
    }

    /// Records damaged blocks, and queues them to be fetched from the peer.
    pub(super) fn note_damaged(&self, blocks: impl IntoIterator<Item = (VolumeId, BlockAddress)>) {
        for (volume, address) in blocks {
            self.known.note(volume, address);
            self.request(volume, address);
        }
    }

    /// Queues a block to be fetched from the peer. A later check of the damage queues any that exceed the limit.
    pub(super) fn request(&self, volume: VolumeId, address: BlockAddress) {
        let mut damaged = self.damaged.borrow_mut();
        if damaged.len() < MAX_DAMAGED {
            damaged.insert((volume, address));
        }
    }
}

#[derive(Clone, Copy)]
struct Run {
    total: u64,
    since: Instant,
}

impl Store {
    /// Takes a working disk out of service so that a spare replaces it. The disk is still read until the spare is
    /// rebuilt.
    ///
    /// # Errors
    /// If the pool cannot run without the disk, or there is no spare. Nothing has changed in either case.
    pub async fn retire_disk(&self, slot: Slot, reason: &str) -> Result<(), ArrayError> {
        let shared = self.shared();
        // Open segments are not read from a retired disk, so repair any corruption in them first.
        let heads = shared.log.position().heads;
        for open in heads.iter().filter_map(|head| head.current) {
            scrub_segment(shared, open.segment).await.map_err(|_| ArrayError::Offline)?;
        }
        // With this lock, no checkpoint is half written and no segment is freed.
        let _no_release = shared.checkpoints.lock().await;
        let durable = shared.log.durable();
        let has: Vec<bool> = {
            let has = |(index, segment): (SegmentIndex, &Segment)| match segment.state {
                SegmentState::Sealed => segment.last_batch <= durable,
                SegmentState::Checkpoint => true,
                SegmentState::Table => !shared.contents.borrow().is_table_begun(index),
                SegmentState::Open | SegmentState::Free => false,
            };
            shared.segments.table().iter().map(has).collect()
        };
        shared.array.retire(slot, reason, |segment| has[segment.index()]).await
    }

    /// Readmits a disk that was only disconnected or timed out, and rebuilds what it missed. Returns false for any
    /// other disk.
    ///
    /// # Errors
    /// If the disk cannot be read, or fails while it joins.
    pub async fn readmit_disk(&self, disk: Rc<dyn Disk>) -> Result<bool, ReplaceError> {
        // A root is committed only when the log before its replay position is on every member.
        let replay = |root: &[u8]| Root::decode(root).and_then(|root| root.replay);
        self.array().readmit(disk, |root| replay(root).map_or(0, |position| position.last_number)).await
    }

    /// The progress of the current rebuild, or of the first of two.
    #[must_use]
    pub fn rebuild_progress(&self) -> Option<RebuildProgress> {
        self.rebuild_progress_of(self.array().rebuild()?.slot)
    }

    /// The progress of the rebuild of one slot, if it is under way.
    #[doc(hidden)]
    #[must_use]
    pub fn rebuild_progress_of(&self, slot: Slot) -> Option<RebuildProgress> {
        let shared = self.shared();
        let (_, disk) = shared.array.rebuilds().find(|(rebuild, _)| rebuild.slot == slot)?;
        let left = shared.array.unproven_count_on(MemberSet::EMPTY.with(slot)) as u64;
        let Some(run) = shared.repair.runs.borrow().get(&disk).copied() else {
            return Some(RebuildProgress { slot, segments: (left, 0), bytes_per_second: 0, remaining: None });
        };
        let done = run.total.saturating_sub(left);
        let elapsed = shared.runtime.now().since(run.since).as_secs_f64().max(0.001);
        let segment_bytes = u64::from(shared.array.geometry().rows) * BLOCK_SIZE as u64;
        let remaining = (done > 0).then(|| Duration::from_secs_f64(elapsed * left as f64 / done as f64));
        let bytes_per_second = ((done * segment_bytes) as f64 / elapsed) as u64;
        Some(RebuildProgress { slot, segments: (run.total, done), bytes_per_second, remaining })
    }

    /// Sets the share of the disks' time that a rebuild takes.
    pub fn set_rebuild_priority(&self, priority: RebuildPriority) {
        self.shared().repair.priority.set(priority);
    }

    /// Takes the blocks that were found unrecoverable from parity since the last call.
    #[must_use]
    pub fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        std::mem::take(&mut *self.shared().repair.damaged.borrow_mut()).into_iter().collect()
    }
}

/// Starts the task.
pub(super) fn start(shared: &Rc<Shared>) {
    let own = shared.clone();
    shared.runtime.spawn(Box::pin(async move {
        join(begin_rebuilds(&own), run(&own)).await;
    }));
}

/// Marks the unproven segments. Recovery may read any block that it can verify, but afterwards only proven columns may
/// be read. Call this before serving I/O.
pub(super) fn resume(shared: &Shared) {
    shared.array.rebuilds().for_each(|(rebuild, _)| mark_unproven(shared, &rebuild));
}

/// Determines the unproven segments of each disk as soon as it has joined. Until then, that is all of them, and the log finds
/// no segment to stay in.
async fn begin_rebuilds(shared: &Shared) {
    loop {
        let change = shared.array.changed().wait();
        if is_over(shared) {
            return;
        }
        let joined = shared.array.rebuilds().find(|(rebuild, _)| rebuild.before_generation == u64::MAX);
        let Some((rebuild, disk)) = joined else {
            change.await;
            continue;
        };
        mark_unproven(shared, &rebuild);
        // Segments opened from now on include the disk.
        let before_generation = shared.segments.table().next_generation();
        let _ = shared.array.commit_rebuild(disk, RebuildRecord { before_generation, ..rebuild }).await;
    }
}

async fn run(shared: &Rc<Shared>) {
    loop {
        let change = shared.array.changed().wait();
        if is_over(shared) {
            return;
        }
        if adopt_disks(shared).await {
            rebuild_disks(shared).await;
            shared.repair.runs.take();
            shared.runtime.sleep(RETRY).await;
            continue;
        }
        if shared.array.rebuild().is_none() {
            protect_restart(shared).await;
        }
        change.await;
    }
}

fn is_over(shared: &Shared) -> bool {
    shared.is_stopped() || shared.array.is_offline()
}

/// Writes a checkpoint if recovery would depend on data without redundancy, where one unreadable sector would keep the
/// pool from opening. If there is no space for it, the cleaner writes one after it has freed some.
async fn protect_restart(shared: &Rc<Shared>) {
    if is_restart_at_risk(shared) {
        let _ = checkpoint::write(shared).await;
    }
}

/// Whether the checkpoint or the log after it is partly on a failed or not yet rebuilt disk, and a new checkpoint would
/// not be.
fn is_restart_at_risk(shared: &Shared) -> bool {
    let (array, live) = (&shared.array, shared.array.live());
    // Until its exclusion is durable, a disk may return unchanged, together with all others that vanished.
    if array.is_whole()
        || !array.is_settled()
        || shared.space.members_for_writing().difference(live) != MemberSet::EMPTY
    {
        return false;
    }

    let replay_from = shared.checkpoints.replay_from();
    shared.segments.table().iter().any(|(index, segment)| {
        let is_needed = match segment.state {
            SegmentState::Checkpoint => true,
            SegmentState::Open | SegmentState::Sealed => segment.last_batch > replay_from,
            SegmentState::Free | SegmentState::Table => false,
        };
        let is_unproven = || array.unproven_on(index).intersection(segment.members) != MemberSet::EMPTY;
        is_needed && (segment.members.difference(live) != MemberSet::EMPTY || is_unproven())
    })
}

fn mark_unproven(shared: &Shared, rebuild: &RebuildRecord) {
    // A head's next segment is still empty, and will be written to all disks.
    let next = shared.log.position().heads.map(|head| head.next.map(|next| next.segment));
    let before = if mutant::is(Mutant::RebuildForgetsGeneration) && rebuild.before_generation != u64::MAX {
        0
    } else {
        rebuild.before_generation
    };
    shared.array.set_unproven_on(rebuild.slot, |index| {
        let segment = shared.segments.get(index);
        let is_on_disk = segment.state == SegmentState::Sealed
            && ((1..=rebuild.has_through_batch).contains(&segment.last_batch)
                || (rebuild.has_through_batch > 0 && mutant::is(Mutant::MissedWritesSkipped)));
        segment.state != SegmentState::Free
            && shared.array.tier_of(index) == shared.array.tier_of_slot(rebuild.slot)
            && !is_on_disk
            && segment.generation < before
            && index.0 >= rebuild.cursor
            && !next.contains(&Some(index))
    });
}

/// Includes the disks that have joined in the current pass, and forgets those that have left. Returns whether any is new.
async fn adopt_disks(shared: &Rc<Shared>) -> bool {
    let (mut known, mut is_any_new) = (shared.repair.runs.take(), false);
    for (RebuildRecord { slot, .. }, disk) in
        shared.array.rebuilds().filter(|(rebuild, _)| rebuild.before_generation != u64::MAX)
    {
        let run = known.remove(&disk).unwrap_or_else(|| {
            is_any_new = true;
            let total = shared.array.unproven_count_on(MemberSet::EMPTY.with(slot)) as u64;
            Run { total, since: shared.runtime.now() }
        });
        shared.repair.runs.borrow_mut().insert(disk, run);
    }
    if is_any_new {
        protect_restart(shared).await;
    }
    is_any_new
}

/// The disks of the current pass that are still being rebuilt. If one fails, another may take its slot immediately.
fn disks(shared: &Shared) -> Vec<(RebuildRecord, Uuid)> {
    let is_in_pass = |(_, disk): &(RebuildRecord, Uuid)| {
        shared.repair.runs.borrow().contains_key(disk) && !is_over(shared)
    };
    shared.array.rebuilds().filter(is_in_pass).collect()
}

/// Their slots.
fn slots(shared: &Shared) -> MemberSet {
    disks(shared).iter().fold(MemberSet::EMPTY, |slots, (rebuild, _)| slots.with(rebuild.slot))
}

/// Runs the rebuilds until they are complete or cannot continue.
async fn rebuild_disks(shared: &Rc<Shared>) -> Option<()> {
    let mut unread = BTreeSet::new();
    while slots(shared) != MemberSet::EMPTY {
        pass(shared, &mut unread).await?;
        finish_rebuilt_disks(shared).await?;
    }
    Some(())
}

/// Tries each unproven segment once. `unread` has the segments in which another disk has had read errors.
async fn pass(shared: &Rc<Shared>, unread: &mut BTreeSet<SegmentIndex>) -> Option<()> {
    let (mut from, mut unsaved, mut is_waiting, mut is_any_unread) = (SegmentIndex(0), 0, false, false);
    loop {
        // A later disk joins the pass where it is, so that the first is complete soonest. Its progress is then durable only
        // from the next pass on, which is too late if they have joined together.
        if adopt_disks(shared).await && from.0 < shared.array.geometry().segment_count / 8 {
            from = SegmentIndex(0);
        }
        let Some(index) = shared.array.next_unproven_on(slots(shared), from) else { break };
        let began = shared.runtime.now();
        match segment::rebuild(shared, index, unread.contains(&index)).await? {
            Outcome::Done => {}
            Outcome::NotYet if !is_waiting => {
                // Do not leave this to the end of the pass: the durable cursor cannot move past this segment.
                is_waiting = true;
                leave_open_segments(shared).await;
                continue;
            }
            Outcome::NotYet => {}
            Outcome::Unread { is_permanent } => {
                unread.extend(is_permanent.then_some(index));
                is_any_unread = true;
            }
        }
        from = SegmentIndex(index.0 + 1);
        unsaved += 1;
        if unsaved % SAVE_AFTER_SEGMENTS == 0 {
            save(shared).await?;
        }
        shared.repair.pause(&shared.runtime, shared.runtime.now().since(began)).await;
    }
    if is_waiting {
        leave_open_segments(shared).await;
    }
    if is_any_unread {
        shared.runtime.sleep(UNREAD_PAUSE).await;
    }
    Some(())
}

/// Commits the end of the rebuild for each disk that has all segments.
async fn finish_rebuilt_disks(shared: &Rc<Shared>) -> Option<()> {
    let mut rebuilt = disks(shared);
    rebuilt.retain(|(rebuild, _)| first_unproven(shared, rebuild.slot).is_none());
    if rebuilt.is_empty() {
        return Some(());
    }
    // Data that recovery needs may have been unreadable on another disk. Its row was then rebuilt as zeros.
    let _ = checkpoint::write(shared).await;
    shared.array.flush().await.ok()?;
    for (RebuildRecord { slot, .. }, disk) in rebuilt {
        if disks(shared).iter().any(|(_, other)| *other == disk) {
            shared.array.finish_rebuild(slot, disk).await.ok()?;
            (shared.events)(Event {
                severity: Severity::Info,
                kind: "disk-rebuilt",
                message: message!("store-disk-rebuilt", slot = slot.0, next = shared.array.next_failure())
                    .into(),
            });
        }
    }
    Some(())
}

fn first_unproven(shared: &Shared, slot: Slot) -> Option<SegmentIndex> {
    shared.array.next_unproven_on(MemberSet::EMPTY.with(slot), SegmentIndex(0))
}

/// Commits the progress so far.
async fn save(shared: &Shared) -> Option<()> {
    let count = shared.array.geometry().segment_count;
    let ahead = if mutant::is(Mutant::RebuildCountedTooEarly) { 8 } else { 0 };
    let cursor = |slot| (first_unproven(shared, slot).map_or(count, |segment| segment.0) + ahead).min(count);
    let progress = disks(shared)
        .into_iter()
        .map(|(rebuild, disk)| (disk, RebuildRecord { cursor: cursor(rebuild.slot), ..rebuild }));
    let progress = Vec::from_iter(progress);
    shared.array.flush().await.ok()?;
    for (disk, rebuild) in progress.into_iter().filter(|_| !is_over(shared)) {
        shared.array.commit_rebuild(disk, rebuild).await.ok()?;
    }
    Some(())
}

/// Makes the log heads continue in segments that were opened after the disks joined.
async fn leave_open_segments(shared: &Rc<Shared>) {
    for head in 0..HEADS {
        let current = shared.log.position().heads[head].current;
        if current.is_some_and(|open| {
            shared.array.unproven_on(open.segment).intersection(slots(shared)) != MemberSet::EMPTY
        }) {
            background::advance_head(shared, head).await;
        }
    }
    shared.runtime.sleep(RETRY).await;
}

/// Whether the map references this location.
pub(super) async fn is_live(
    contents: &RefCell<Contents>,
    volume: VolumeId,
    address: BlockAddress,
    version: Version,
    place: gemel_array::Location,
) -> bool {
    let lookup = contents.borrow().map.look_up_version(volume, address, version);
    let live = lookup.await.ok().flatten();
    live.is_some_and(|live| matches!(live.value, MapValue::Data { place: at, .. } if at == place))
}

/// Queues the blocks that the log marks as lost and that have not been restored. A crash may have occurred before they
/// were fetched from the peer.
pub(super) async fn note_lost_blocks(shared: &Shared, entries: &[Entry]) {
    for entry in entries.iter().filter(|entry| matches!(entry.content, Content::Lost | Content::Unreadable)) {
        let lookup = shared.contents.borrow().map.look_up_version(entry.volume, entry.address, entry.version);
        if matches!(lookup.await, Ok(Some(MapEntry { value: MapValue::Lost, .. }))) {
            shared.repair.note_damaged([(entry.volume, entry.address)]);
        }
    }
}

/// Progress is committed after this many segments.
const SAVE_AFTER_SEGMENTS: u32 = 8;

/// Delay before retrying segments with read errors.
const UNREAD_PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const MAX_DAMAGED: usize = 1 << 16;
