//! Rebuild: reconstructs the contents of a replacement disk from the other disks, segment by segment, while the pool is
//! online.
//!
//! Only segments that are in use and striped across the disk are rebuilt. A segment does not change during its rebuild:
//! it is sealed and settled, or part of a complete checkpoint. An open segment is first closed by its head. A segment
//! is proven in memory once its column is written, and durably once that is flushed and the cursor in the superblock
//! has passed it. A restart therefore repeats a few segments, but never trusts one that was not rebuilt.
//!
//! The blocks that the batch headers list are verified against their checksums. A corrupt block on another disk cannot
//! be told apart from corrupt parity. Its row is written as reconstructed, which makes parity consistent again, and the
//! block is reported. Reading it stays an error and never returns wrong data.
//!
//! A read error on another disk may be transient. The segment is retried after the others, and again for as long as the
//! disks are completely unreadable.
//!
//! A retired disk is still read, and is used first to repair corrupt blocks on the other disks.
//!
//! Recovery needs the checkpoint and the log after it. Their contents are also in memory, so they need not wait for the
//! rebuild: a checkpoint is written when a disk fails, when one joins, and before the rebuild counts as complete.
//!
//! `array::replacement` handles joining the disk, and reads from it during the rebuild.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{RebuildRecord, Uuid};
use gemel_array::{ArrayError, MemberSet, ReplaceError, SegmentIndex, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Disk;
use gemel_message::message;
use gemel_store_api::pool::RebuildPriority;

use super::batch::{BatchHeader, Content, Entry, HEADS};
use super::contents::Contents;
use super::image::SegmentImage;
use super::map::{Map, MapEntry, MapValue};
use super::pool::Store;
use super::root::Root;
use super::scrub::scrub_segment;
use super::segments::{Segment, SegmentState};
use super::shared::Shared;
use super::sharing;
use super::statistics::add;
use super::{background, checkpoint};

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
    run: Cell<Option<Run>>,
    /// Blocks found to be unrecoverable from parity, to be fetched from the peer.
    damaged: RefCell<BTreeSet<(VolumeId, BlockAddress)>>,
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

    /// Queues damaged blocks to be fetched from the peer. The next scrub finds any that exceed the limit again.
    pub(super) fn note_damaged(&self, blocks: impl IntoIterator<Item = (VolumeId, BlockAddress)>) {
        let mut damaged = self.damaged.borrow_mut();
        for block in blocks {
            if damaged.len() < MAX_DAMAGED {
                damaged.insert(block);
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Run {
    slot: Slot,
    total: u64,
    since: Instant,
}

/// The result of an attempt to rebuild one segment.
enum Outcome {
    Done,
    /// It is still being written to.
    NotYet,
    /// Another disk had read errors in it.
    Unread,
    /// The disk failed, the array went offline, or the store was stopped.
    Ended,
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

    /// The progress of the current rebuild, if any.
    #[must_use]
    pub fn rebuild_progress(&self) -> Option<RebuildProgress> {
        let shared = self.shared();
        let rebuild = shared.array.rebuild()?;
        let run = shared.repair.run.get().filter(|run| run.slot == rebuild.slot);
        let left = shared.array.unproven_count() as u64;
        let Some(run) = run else {
            return Some(RebuildProgress {
                slot: rebuild.slot,
                segments: (left, 0),
                bytes_per_second: 0,
                remaining: None,
            });
        };
        let done = run.total.saturating_sub(left);
        let elapsed = shared.runtime.now().since(run.since).as_secs_f64().max(0.001);
        let segment_bytes = u64::from(shared.array.geometry().rows) * BLOCK_SIZE as u64;
        let remaining = (done > 0).then(|| Duration::from_secs_f64(elapsed * left as f64 / done as f64));
        let bytes_per_second = ((done * segment_bytes) as f64 / elapsed) as u64;
        Some(RebuildProgress { slot: rebuild.slot, segments: (run.total, done), bytes_per_second, remaining })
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
    shared.runtime.spawn(Box::pin(run(shared.clone())));
}

/// Marks the unproven segments. Recovery may read any block that it can verify, but afterwards only proven columns may
/// be read. Call this before serving I/O.
pub(super) fn resume(shared: &Shared) {
    if let Some(rebuild) = shared.array.rebuild() {
        mark_unproven(shared, &rebuild);
    }
}

async fn run(shared: Rc<Shared>) {
    let changed = shared.array.changed().clone();
    loop {
        let change = changed.wait();
        if shared.is_stopped() || shared.array.is_offline() {
            return;
        }
        match shared.array.rebuild() {
            Some(rebuild) => {
                rebuild_disk(&shared, rebuild).await;
                shared.repair.run.set(None);
                shared.runtime.sleep(RETRY).await;
            }
            None => {
                protect_restart(&shared).await;
                change.await;
            }
        }
    }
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
    let rebuilding = array.rebuild().map(|rebuild| rebuild.slot);
    let replay_from = shared.checkpoints.replay_from();
    shared.segments.table().iter().any(|(index, segment)| {
        let is_needed = match segment.state {
            SegmentState::Checkpoint => true,
            SegmentState::Open | SegmentState::Sealed => segment.last_batch > replay_from,
            SegmentState::Free | SegmentState::Table => false,
        };
        let is_unproven =
            || rebuilding.is_some_and(|slot| segment.members.contains(slot)) && array.is_unproven(index);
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
    shared.array.set_unproven(|index| {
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

/// Resumes the rebuild, and runs it until it is complete or cannot continue.
async fn rebuild_disk(shared: &Rc<Shared>, mut rebuild: RebuildRecord) {
    let Some(disk) = shared.array.rebuilding_disk() else { return };
    let (slot, this) = (rebuild.slot, (rebuild.slot, disk));
    if rebuild.before_generation == u64::MAX {
        mark_unproven(shared, &rebuild);
        // Segments opened from now on include the disk.
        rebuild.before_generation = shared.segments.table().next_generation();
        if shared.array.commit_rebuild(disk, rebuild).await.is_err() {
            return;
        }
    }
    protect_restart(shared).await;
    let total = shared.array.unproven_count() as u64;
    shared.repair.run.set(Some(Run { slot, total, since: shared.runtime.now() }));
    let (mut unsaved, mut unread) = (0, BTreeSet::new());
    while let Some(first) = shared.array.next_unproven(SegmentIndex(0)) {
        let (mut from, mut is_waiting, mut is_any_unread) = (first, false, false);
        while let Some(segment) = shared.array.next_unproven(from) {
            let began = shared.runtime.now();
            match rebuild_segment(shared, this, segment, unread.contains(&segment)).await {
                Outcome::Done => shared.array.proven(segment),
                Outcome::NotYet if !is_waiting => {
                    // Do not leave this to the end of the pass: the durable cursor cannot move past this segment.
                    is_waiting = true;
                    leave_open_segments(shared, disk).await;
                    continue;
                }
                Outcome::NotYet => {}
                Outcome::Unread => {
                    // Data that stays unreadable when the disks are otherwise readable again counts as damaged.
                    if shared.array.has_predecessor(slot, segment) || !shared.array.is_silent().await {
                        unread.insert(segment);
                    }
                    is_any_unread = true;
                }
                Outcome::Ended => return,
            }
            from = SegmentIndex(segment.0 + 1);
            unsaved += 1;
            if unsaved >= SAVE_AFTER_SEGMENTS {
                unsaved = 0;
                if save(shared, disk, &mut rebuild).await.is_err() {
                    return;
                }
            }
            shared.repair.pause(&shared.runtime, shared.runtime.now().since(began)).await;
        }
        if is_waiting {
            leave_open_segments(shared, disk).await;
        }
        if is_any_unread {
            shared.runtime.sleep(UNREAD_PAUSE).await;
        }
    }
    if !is_being_rebuilt(shared, disk) {
        return;
    }
    // Data that recovery needs may have been unreadable on another disk. Its row was then rebuilt as zeros.
    let _ = checkpoint::write(shared).await;
    let flushed = shared.array.flush().await;
    if flushed.is_ok()
        && is_being_rebuilt(shared, disk)
        && shared.array.finish_rebuild(slot, disk).await.is_ok()
    {
        (shared.events)(Event {
            severity: Severity::Info,
            kind: "disk-rebuilt",
            message: message!("store-disk-rebuilt", slot = slot.0, next = shared.array.next_failure()).into(),
        });
    }
}

/// Whether this very disk is still being rebuilt. If it fails, another may take its slot immediately.
fn is_being_rebuilt(shared: &Shared, disk: Uuid) -> bool {
    !shared.is_stopped() && !shared.array.is_offline() && shared.array.rebuilding_disk() == Some(disk)
}

/// Commits the progress so far.
async fn save(shared: &Shared, disk: Uuid, rebuild: &mut RebuildRecord) -> Result<(), ()> {
    let count = shared.array.geometry().segment_count;
    let ahead = if mutant::is(Mutant::RebuildCountedTooEarly) { 8 } else { 0 };
    let cursor = shared.array.next_unproven(SegmentIndex(0)).map_or(count, |segment| segment.0);
    rebuild.cursor = (cursor + ahead).min(count);
    shared.array.flush().await.map_err(drop)?;
    if !is_being_rebuilt(shared, disk) {
        return Err(());
    }
    shared.array.commit_rebuild(disk, *rebuild).await.map_err(drop)
}

/// Makes the log heads continue in segments that were opened after the disk joined.
async fn leave_open_segments(shared: &Rc<Shared>, disk: Uuid) {
    for head in 0..HEADS {
        let current = shared.log.position().heads[head].current;
        let is_left = current.is_none_or(|open| !shared.array.is_unproven(open.segment));
        if is_left || !is_being_rebuilt(shared, disk) {
            continue;
        }
        background::advance_head(shared, head).await;
    }
    shared.runtime.sleep(RETRY).await;
}

async fn rebuild_segment(
    shared: &Rc<Shared>,
    this: (Slot, Uuid),
    index: SegmentIndex,
    was_unread: bool,
) -> Outcome {
    let (slot, disk) = this;
    // Scrub first: a column computed from a corrupt block would make that corruption permanent.
    if shared.array.has_predecessor(slot, index) && scrub_segment(shared, index).await.is_err() {
        return Outcome::Ended;
    }
    // While this lock is held, no segment is freed and no checkpoint is written.
    let _no_release = shared.checkpoints.lock().await;
    if !is_being_rebuilt(shared, disk) {
        return Outcome::Ended;
    }
    let info = shared.segments.get(index);
    let heads = shared.log.position().heads;
    let is_current = heads.iter().any(|head| head.current.is_some_and(|open| open.segment == index));
    match info.state {
        SegmentState::Free => return Outcome::Done,
        _ if !info.members.contains(slot) => return Outcome::Done,
        // It is a head's next segment, and still empty.
        SegmentState::Open if !is_current || mutant::is(Mutant::RebuildSkipsOpenSegment) => {
            return Outcome::Done;
        }
        SegmentState::Open if !mutant::is(Mutant::RebuildFromUnproven) => return Outcome::NotYet,
        SegmentState::Sealed if info.last_batch > shared.log.durable() => return Outcome::NotYet,
        SegmentState::Table if mutant::is(Mutant::TableNotRebuilt) => return Outcome::Done,
        SegmentState::Table if shared.contents.borrow().is_table_begun(index) => return Outcome::NotYet,
        SegmentState::Open | SegmentState::Sealed | SegmentState::Checkpoint | SegmentState::Table => {}
    }
    let pace = background::pace(shared, index, shared.repair.priority.get() == RebuildPriority::High);
    let Ok(image) = SegmentImage::read_paced(&shared.array, index, pace, &|_| ()).await else {
        return Outcome::Ended;
    };
    // Unreadable rows would be rebuilt as zeros permanently.
    let may_become_readable =
        async || !shared.array.has_predecessor(slot, index) && shared.array.is_silent().await;
    if image.is_partial() && (!was_unread || may_become_readable().await) {
        return Outcome::Unread;
    }
    let mut column = reconstruct(&image, &info, slot);
    if shared.array.has_predecessor(slot, index) {
        prefer_retired_blocks(&image, &info, slot, &mut column);
    }
    report_damage(shared, &image, index, &info, (slot, &column)).await;
    let data = column.freeze();
    for first in (0..shared.array.geometry().rows).step_by(CHUNK_ROWS) {
        let rows = (shared.array.geometry().rows - first).min(CHUNK_ROWS as u32);
        let (from, to) = (first as usize * BLOCK_SIZE, (first + rows) as usize * BLOCK_SIZE);
        if !shared.array.write_rebuilt(this, index, first, data.slice(from..to)).await {
            return Outcome::Ended;
        }
    }
    add(&shared.statistics.rebuilt_segments, 1);
    Outcome::Done
}

/// Reconstructs the column of `slot` from the other members. A row that is unreadable on one of them becomes zeros.
fn reconstruct(image: &SegmentImage, info: &Segment, slot: Slot) -> AlignedBuf {
    let stripes = image.stripe_members(info, slot);
    let mut column = AlignedBuf::zeroed(stripes.len() * BLOCK_SIZE);
    let rows = (0..).zip(stripes).zip(column.chunks_mut(BLOCK_SIZE));
    for ((row, members), target) in rows.filter(|((_, members), _)| members.contains(slot)) {
        let others = members.without(slot).iter().map(|other| image.raw(other, row));
        match others.collect::<Option<Vec<_>>>() {
            Some(blocks) => blocks.iter().for_each(|block| parity::xor_into(target, block)),
            None => target.fill(0),
        }
    }
    column
}

/// Uses the retired disk's block instead of the reconstructed one in each row where another disk is unreadable or
/// corrupt.
fn prefer_retired_blocks(image: &SegmentImage, info: &Segment, slot: Slot, column: &mut AlignedBuf) {
    let block = |row: u32| row as usize * BLOCK_SIZE..(row as usize + 1) * BLOCK_SIZE;
    let others = info.members.without(slot);
    let rows = (column.len() / BLOCK_SIZE) as u32;
    let is_readable = |row: u32| others.iter().all(|other| image.raw(other, row).is_some());
    let mut suspect: BTreeSet<u32> = (0..rows).filter(|row| !is_readable(*row)).collect();
    let accept = |header: &BatchHeader| info.has_header(header) && header.number <= info.last_batch;
    let batches = image.batches(&[info.members], accept);
    for (entry, place) in batches.iter().flat_map(BatchHeader::entries_with_places) {
        let (Some(place), Some(checksum)) = (place, entry.payload_checksum()) else { continue };
        let found = match place.slot() {
            own if own == slot => Crc32::of(&column[block(place.row())]),
            other => match image.raw(other, place.row()) {
                Some(raw) => Crc32::of(&raw),
                None => continue,
            },
        };
        if found != checksum {
            suspect.insert(place.row());
        }
    }
    for row in suspect {
        if let Some(kept) = image.raw(slot, row) {
            column[block(row)].copy_from_slice(&kept);
        }
    }
}

/// Reports the segment's live blocks that are corrupt on the other disks, or were reconstructed from a corrupt row.
async fn report_damage(
    shared: &Rc<Shared>,
    image: &SegmentImage,
    index: SegmentIndex,
    info: &Segment,
    (slot, column): (Slot, &AlignedBuf),
) {
    let accept = |header: &BatchHeader| info.has_header(header) && header.number <= info.last_batch;
    let (mut damaged, mut lost) = (Vec::new(), Vec::new());
    for header in image.batches(&[info.members], accept) {
        for (entry, place) in header.entries_with_places() {
            let (Some(place), Some(checksum)) = (place, entry.payload_checksum()) else { continue };
            let row = place.row() as usize * BLOCK_SIZE;
            let is_good = match place.slot() {
                own if own == slot => Crc32::of(&column[row..row + BLOCK_SIZE]) == checksum,
                // The retired disk's data may help to reconstruct it.
                other => image.verified(info.members, other, place.row(), checksum).is_some(),
            };
            if !is_good {
                lost.push(place);
                if is_live(&shared.contents, entry.volume, entry.address, entry.version, place).await {
                    damaged.push((entry.volume, entry.address));
                }
            }
        }
    }
    let sharers = match lost.is_empty() {
        true => Vec::new(),
        false => sharing::live_in(shared, index).await.unwrap_or_default(),
    };
    let is_lost =
        |entry: &MapEntry| matches!(entry.value, MapValue::Data { place, .. } if lost.contains(&place));
    damaged.extend(
        sharers
            .into_iter()
            .filter(|(.., entry)| is_lost(entry))
            .map(|(volume, address, _)| (volume, address)),
    );
    let Some((volume, address)) = damaged.first() else { return };
    (shared.events)(Event {
        severity: Severity::Critical,
        kind: "rebuild-damage",
        message: message!(
            "store-rebuild-damage",
            count = damaged.len(),
            segment = index.0,
            block = address.0,
            volume = volume.0
        )
        .into(),
    });
    shared.repair.note_damaged(damaged);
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
    for entry in entries.iter().filter(|entry| entry.content == Content::Lost) {
        let lookup = shared.contents.borrow().map.look_up_version(entry.volume, entry.address, entry.version);
        if matches!(lookup.await, Ok(Some(MapEntry { value: MapValue::Lost, .. }))) {
            shared.repair.note_damaged([(entry.volume, entry.address)]);
        }
    }
}

/// Progress is committed after this many segments.
const SAVE_AFTER_SEGMENTS: u32 = 8;
/// Rows written at a time: 1 MiB.
const CHUNK_ROWS: usize = 256;
/// Delay before retrying segments with read errors.
const UNREAD_PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const MAX_DAMAGED: usize = 1 << 16;
