//! The cleaner (garbage collector): moves the live blocks out of mostly dead segments, and writes the checkpoints that
//! free those segments.
//!
//! A move keeps the block's version and checksum. The checksum is verified during the move, and is never recomputed
//! from unverified data. An unrecoverable block is moved as *lost*, so that reading it stays an error and never
//! silently returns other data. Moves are sorted by address, which makes adjacent blocks contiguous again.
//!
//! A read error on a disk that is present does not yet mean loss. The segment is deferred and retried some seconds
//! later, and again for as long as the disks are completely unreadable ([`DeferredSegments`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, join, join_all, select};

use gemel_array::geometry::data_columns;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_message::message;

use super::batch::{BatchHeader, BatchKind, Content, Entry, height};
use super::checkpoint;
use super::compaction;
use super::image::SegmentImage;
use super::log::{CLEANING, FOREGROUND, Item, MAX_BATCH_BLOCKS, Pending, Tracker};
use super::map::lsm::TreeOptions;
use super::map::{Map, MapEntry, MapValue, TreeMap};
use super::pacing;
use super::read::SegmentPin;
use super::rebuild::note_damaged;
use super::segments::{Segment, SegmentState, SegmentTable};
use super::shared::{CLEANER_SEGMENTS, Contents, Shared, add};
use super::sharing;
use gemel_store_api::StoreError;

/// Delay before retrying a failed checkpoint.
const CHECKPOINT_RETRY: Duration = Duration::from_millis(100);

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
        let task = next_task(&shared);
        let is_checkpoint = matches!(task, Some((Task::Checkpoint, _)));
        let did_something = match task {
            Some((task, None)) => task.run(&shared).await,
            Some((task, Some(gain))) => pacing::paced(&shared, gain, task.run(&shared)).await,
            None => false,
        };
        if !did_something {
            if is_checkpoint {
                // Otherwise writes that wait for space would cause an endless series of immediate retries.
                shared.runtime.sleep(CHECKPOINT_RETRY).await;
            }
            report_if_stuck(&shared, FOREGROUND);
            rest(&shared).await;
            progress.await;
        }
    }
}

/// While free space is low, [`next_task`] scans all segments. After a fruitless scan, this pause keeps a large pool
/// from scanning again for every batch. Writes can use a sixty-fourth of the pool before the pause would delay them.
async fn rest(shared: &Shared) {
    let (free, total) = {
        let segments = &shared.contents.borrow().segments;
        (segments.free_count(), segments.count())
    };
    let pause = Duration::from_millis((total / SEGMENTS_PER_PAUSE_MS) as u64);
    if !pause.is_zero() && free < min_free_segments(shared) + shared.defragment_target.get() {
        shared.runtime.sleep(pause).await;
    }
}

/// Reports that writes are stuck, so that they never block silently. The space accounting (see `USABLE_PERCENT`) should
/// make that impossible: while writes wait, cleaning can always reclaim something. It may first have to wait for
/// discards, or for reads in emptied segments; no new reads start there, and the disk timeout bounds each. `head` is
/// the log head that lacks space: the cleaner's if its moves are waiting.
fn report_if_stuck(shared: &Shared, head: usize) {
    let is_in_need = shared.stalled[FOREGROUND].get() && !shared.log.borrow().is_idle();
    if !is_in_need || shared.want_full_merge(&shared.contents.borrow()) {
        return;
    }
    let waits = shared.log.borrow().in_flight.is_empty();
    let is_read = |(_, segment): (_, &Segment)| segment.is_empty() && segment.readers > 0;
    let comes_free = shared.contents.borrow().segments.iter().any(is_read) || shared.discarding.get() > 0;
    let serves = !shared.stopped.get() && !shared.array.is_offline();
    let may_be_read = shared.healing.deferred.is_any_new(shared.runtime.now());
    let is_stuck = waits && !has_room(shared, head) && !comes_free && !may_be_read && serves;
    if is_stuck && shared.merges.has_failed.get() {
        compaction::stop_pool(shared);
        return;
    }
    if is_stuck && !shared.reported_stuck.replace(true) {
        (shared.events)(Event {
            severity: Severity::Critical,
            kind: "pool-stuck",
            message: message!("store-writes-stuck").into(),
        });
    }
}

/// Whether there is a free segment that this head may take.
fn has_room(shared: &Shared, head: usize) -> bool {
    shared.contents.borrow().segments.free_count() > shared.keep_free()[head]
}

enum Task {
    Checkpoint,
    Clean(Vec<SegmentIndex>),
}

impl Task {
    /// Runs the task, and returns whether anything changed.
    async fn run(self, shared: &Rc<Shared>) -> bool {
        match self {
            Self::Checkpoint => checkpoint::write(shared).await.is_ok(),
            Self::Clean(victims) => clean(shared, victims).await,
        }
    }
}

/// Whether a checkpoint is due regardless of free space.
fn is_checkpoint_due(shared: &Shared) -> bool {
    let contents = shared.contents.borrow();
    let is_due_for = |map: &TreeMap| {
        // Compaction is waiting for its retired SSTables to be freed.
        let is_short = contents.segments.table_count() * 4 > shared.table_segments() * 3;
        // Copies fill a memtable with very little log, and each checkpoint lists all segments, which takes megabytes in
        // a large pool.
        let list_bytes = (contents.segments.count() * checkpoint::SEGMENT_BYTES) as u64;
        let is_worth_it = shared.log_bytes.get() >= LOG_TO_TABLE_RATIO * list_bytes;
        let memtables = if is_worth_it { 1 } else { TreeOptions::PRESSING_MEMTABLES };
        map.tree().memtables() >= memtables || (is_short && map.tree().retired_tables() > 0)
    };
    shared.log_bytes.get() >= shared.options.checkpoint_log_bytes || contents.tree().is_some_and(is_due_for)
}

/// The next task that reclaims space, if any. If hosts must be throttled to its rate, also the blocks that it reclaims.
fn next_task(shared: &Shared) -> Option<(Task, Option<u64>)> {
    if is_checkpoint_due(shared) {
        return Some((Task::Checkpoint, None));
    }
    let keep_free = shared.keep_free()[0];
    let contents = shared.contents.borrow();
    let retired = contents.tree().map_or(0, |map| map.tree().retired_tables());
    let total = contents.segments.count();
    let free = contents.segments.free_count();
    let needed = min_free_segments(shared);
    let wanted = needed + shared.defragment_target.get();
    if free >= wanted {
        return on_one_disk(shared, &contents).map(|segment| (Task::Clean(vec![segment]), None));
    }
    let durable = shared.log.borrow().durable;
    // The segments that a checkpoint would free now.
    let empty =
        |segment: &Segment| segment.is_empty() && segment.last_batch <= durable && segment.readers == 0;
    let is_free =
        |(index, segment): &(SegmentIndex, &Segment)| empty(segment) && !shared.sharing.is_pinned(*index);
    let cleaned = contents.segments.iter().filter(is_free).count();
    let releasable = cleaned + retired;
    let is_behind = free + cleaned < keep_free + pacing::reserve_segments(total);
    // A checkpoint frees the empty segments but writes the whole map. It must free enough to be worthwhile, unless
    // nothing else is left to do. crates/store-sim/tests/store/amplification.rs shows what these thresholds cost.
    let worthwhile = (total / 32).max(2 * shared.checkpoint_segments());
    // Segments freed from SSTables stay reserved for SSTables, so they do not help hosts.
    let of_use = if has_room(shared, CLEANING) { cleaned } else { releasable };
    if releasable >= worthwhile || (of_use > 0 && free <= keep_free) {
        return Some((Task::Checkpoint, is_behind.then_some(0)));
    }
    // If only defragmentation needs the space, clean only cheap segments. Otherwise the whole pool would be moved
    // repeatedly.
    let (least_gain, least_releasable) = match free >= needed {
        true => (MIN_DEFRAGMENT_GAIN, wanted - free),
        false => (MIN_GAIN, 1),
    };
    let Some((victims, gain)) = choose_victims(&contents.segments, durable, shared, least_gain) else {
        return (releasable >= least_releasable).then_some((Task::Checkpoint, None));
    };
    Some((Task::Clean(victims), is_behind.then_some(gain)))
}

/// Finds a segment that an earlier release wrote to the one surviving disk of a two-disk pool. Moving its blocks puts
/// them on both disks again.
fn on_one_disk(shared: &Shared, contents: &Contents) -> Option<SegmentIndex> {
    let is_none = &shared.healing.is_none_on_one_disk;
    if is_none.get() || shared.members_for_writing().width() < 2 || shared.array.live().width() < 2 {
        return None;
    }
    let is_on_one = |(_, segment): &(SegmentIndex, &Segment)| {
        matches!(segment.state, SegmentState::Open | SegmentState::Sealed)
            && segment.members.width() == 1
            && !segment.is_empty()
    };
    let mut found = contents.segments.iter().filter(is_on_one).peekable();
    is_none.set(found.peek().is_none()); // there will be no new ones
    let (durable, now) = (shared.log.borrow().durable, shared.runtime.now());
    let may_move = |(index, segment): &(SegmentIndex, &Segment)| {
        let is_settled = segment.state == SegmentState::Sealed && segment.last_batch <= durable;
        let is_deferred = shared.healing.deferred.has((*index, segment.generation), now);
        is_settled && !segment.is_unknown && !is_deferred && !shared.sharing.is_pinned(*index)
    };
    found.find(may_move).map(|(index, _)| index)
}

/// Cleaning starts when fewer segments than this are free.
pub(super) fn min_free_segments(shared: &Shared) -> usize {
    shared.keep_free()[FOREGROUND] + CLEANER_SEGMENTS + shared.contents.borrow().segments.count() / 64
}

/// Chooses the best victims, as many as fit their live blocks into one segment. Also returns the blocks reclaimed.
/// `None` if that is at most `least_gain` percent of a segment.
fn choose_victims(
    segments: &SegmentTable,
    durable: u64,
    shared: &Shared,
    least_gain: u64,
) -> Option<(Vec<SegmentIndex>, u64)> {
    let (geometry, now) = (shared.array.geometry(), shared.runtime.now());
    // Moved blocks are striped across these disks, which may include a failed one.
    let members = match mutant::is(Mutant::CleanForWorkingDisks) {
        true => shared.array.live(),
        false => shared.members_for_writing(),
    };
    let output = geometry.data_blocks(members) * 95 / 100;
    // Rank by the number of live blocks, not by utilization: every victim frees one segment, and its live blocks take
    // the same space whatever its width. If cleaning gains more than half a segment, age counts too (cost-benefit): old
    // blocks tend to stay live, whereas new ones may soon die. This also applies while writes wait: under a skewed
    // workload, choosing the emptiest segments would make twice as many wait.
    let cost = |segment: &Segment| {
        let live = u64::from(segment.live_blocks);
        let (gain, age) = (output.saturating_sub(live), durable - segment.last_batch + 1);
        if gain > output / 2 { (false, (live << 36) / (gain * age)) } else { (true, live) }
    };
    let candidates = segments
        .iter()
        .filter(|(_, segment)| segment.state == SegmentState::Sealed && segment.last_batch <= durable)
        .filter(|(_, segment)| !segment.is_empty() && !segment.is_unknown)
        .map(|(index, segment)| (cost(segment), index, u64::from(segment.live_blocks)));
    let candidates = least(candidates, VICTIM_SEGMENTS, |(_, index, _)| {
        let is_deferred = shared.healing.deferred.has((*index, segments.get(*index).generation), now);
        !is_deferred && !shared.sharing.is_pinned(*index)
    });
    let (mut victims, mut live_sum) = (Vec::new(), 0);
    for (_, segment, live) in candidates {
        if !victims.is_empty() && live_sum + live > output {
            break;
        }
        live_sum += live;
        victims.push(segment);
    }
    let gain = (victims.len() as u64 * output).saturating_sub(live_sum);
    // If headers and padding use up the gain, the same blocks would be moved forever on an idle pool.
    let is_sure =
        rows_to_move(live_sum as usize, data_columns(members)) < victims.len() * geometry.rows as usize;
    let is_worth_it = gain * 100 > output * least_gain && (is_sure || shared.stalled[FOREGROUND].get());
    is_worth_it.then_some((victims, gain))
}

/// The maximum number of rows that moving `blocks` blocks takes while hosts are idle: the batches, one extra header at
/// the end of a segment, and a seal.
fn rows_to_move(blocks: usize, columns: usize) -> usize {
    let rows = |blocks| height(blocks, blocks, columns);
    blocks / MAX_BATCH_BLOCKS * rows(MAX_BATCH_BLOCKS) + rows(blocks % MAX_BATCH_BLOCKS) + 2
}

/// The `count` smallest items that satisfy `is_fit`, in ascending order. Of hundreds of thousands of items, few are
/// tested or kept.
fn least<T: Ord>(items: impl Iterator<Item = T>, count: usize, is_fit: impl Fn(&T) -> bool) -> Vec<T> {
    let mut least: Vec<T> = Vec::new();
    for item in items {
        if least.get(count - 1).is_none_or(|last| item < *last) && is_fit(&item) {
            least.insert(least.partition_point(|known| *known < item), item);
            least.truncate(count);
        }
    }
    least
}

/// Moves the live blocks of `victims`. Returns whether anything changed.
pub(super) async fn clean(shared: &Rc<Shared>, victims: Vec<SegmentIndex>) -> bool {
    shared.sharing.begin_cleaning(&victims);
    let _under_way = CleaningGuard::begin(shared, &victims);
    // An empty victim may be freed and reused in the meantime. Its generation tells the new use from this one.
    let mut uses: Vec<(SegmentIndex, u64)> = {
        let contents = shared.contents.borrow();
        victims.iter().map(|victim| (*victim, contents.segments.get(*victim).generation)).collect()
    };
    // Pin the victims: the data read and the map lookups must refer to the same generation, however slow the disks are.
    let held: Vec<SegmentPin> = victims.iter().map(|victim| SegmentPin::segment(shared, *victim)).collect();
    let (mut moves, mut deferred): (Vec<Item>, Vec<SegmentIndex>) = Default::default();
    add(&shared.statistics.read_segments, uses.len() as u64);
    let mut detached = 0;
    for (segment, generation) in &uses {
        detach(shared, &mut moves[detached..]).await;
        detached = moves.len();
        match collect(shared, *segment).await {
            Ok(found) if found.may_be_more && should_defer(shared, (*segment, *generation)).await => {
                deferred.push(*segment);
            }
            Ok(found) => {
                shared.healing.deferred.forget(*segment);
                moves.extend(found.moves);
            }
            Err(StoreError::Offline) => return false,
            Err(_) if should_defer(shared, (*segment, *generation)).await => deferred.push(*segment),
            // Part of the map is unreadable, so the blocks that it describes stay where they are.
            Err(_) => {
                shared.contents.borrow_mut().segments.get_mut(*segment).is_unknown = true;
                return true;
            }
        }
    }
    drop(held);
    uses.retain(|(segment, _)| !deferred.contains(segment));
    if uses.is_empty() {
        return true;
    }
    let given_up = moves.iter().filter(|item| item.entry.content == Content::Lost);
    let given_up: Vec<_> = given_up.map(|item| (item.entry.volume, item.entry.address)).collect();
    moves.sort_by_key(|item| (item.entry.volume, item.entry.address, item.entry.version));
    add(&shared.statistics.moved_blocks, moves.len() as u64);
    let (tracker, done) = Tracker::new();
    shared.log.borrow_mut().enqueue(CLEANING, Pending { items: moves.into(), tracker });
    shared.work.notify();
    // The map drops the old locations later, during compaction.
    let empty = || {
        let mut contents = shared.contents.borrow_mut();
        // A victim whose blocks were shared in the meantime must be cleaned again.
        for (victim, generation) in &uses {
            let segment = contents.segments.get_mut(*victim);
            let is_same = segment.generation == *generation;
            segment.is_emptied |= is_same && shared.has_tree && shared.sharing.is_cleaned(*victim);
        }
    };
    if mutant::is(Mutant::EmptiedBeforeMoved) {
        empty();
    }
    let moved = until_moved(shared, done).await;
    // Only now: a repair of these blocks no longer has to wait for the moves.
    note_damaged(shared, given_up);
    if moved {
        empty();
        add(&shared.statistics.cleaned_segments, uses.len() as u64);
    }
    moved
}

/// Copies the payloads of moves. As slices, they would keep the whole segment image in memory while the next one is
/// read.
async fn detach(shared: &Shared, moves: &mut [Item]) {
    for some in moves.chunks_mut(BLOCKS_PER_SLICE) {
        for payload in some.iter_mut().filter_map(|item| item.payload.as_mut()) {
            *payload = shared.array.buffers().copy_of(payload).freeze();
        }
        shared.runtime.give_way().await;
    }
}

/// Marks segments as being cleaned until it is dropped.
struct CleaningGuard<'a>(&'a Shared);

impl<'a> CleaningGuard<'a> {
    fn begin(shared: &'a Shared, segments: &[SegmentIndex]) -> Self {
        *shared.healing.cleaned.borrow_mut() = segments.to_vec();
        Self(shared)
    }
}

impl Drop for CleaningGuard<'_> {
    fn drop(&mut self) {
        self.0.healing.cleaned.borrow_mut().clear();
    }
}

/// Waits for the moves, and returns whether they are durable. Moves need space too. If there is none, this writes the
/// checkpoint that frees it, because no other task would.
async fn until_moved(shared: &Rc<Shared>, mut done: oneshot::Receiver<Result<(), StoreError>>) -> bool {
    loop {
        let progress = shared.progress.wait();
        if shared.stalled[CLEANING].get() {
            // A checkpoint in progress frees segments when it completes.
            drop(shared.checkpointing.lock().await);
            let is_due = || matches!(next_task(shared), Some((Task::Checkpoint, _)));
            if has_room(shared, CLEANING) {
                shared.work.notify();
            } else if !is_due() || checkpoint::write(shared).await.is_err() {
                report_if_stuck(shared, CLEANING);
            }
        }
        done = match select(done, progress).await {
            Either::Left((moved, _)) => return matches!(moved, Ok(Ok(()))),
            Either::Right(((), done)) => done,
        };
    }
}

/// Decides whether to defer a segment that has unrecoverable read errors on a disk that is present. If so, schedules
/// the retry.
async fn should_defer(shared: &Shared, (segment, generation): (SegmentIndex, u64)) -> bool {
    let is_silent = shared.array.is_silent().await;
    let found = shared.healing.deferred.note((segment, generation), is_silent, shared.runtime.now());
    let Some(pause) = found else { return false };
    let (progress, pause) = (shared.progress.clone(), shared.runtime.sleep(pause));
    shared.runtime.spawn(Box::pin(async move {
        pause.await;
        progress.notify();
    }));
    true
}

/// The live blocks of a segment.
struct Collected {
    /// The verified blocks, as moves.
    moves: Vec<Item>,
    /// Some blocks are lost, but a disk that is present had read errors, so a retry may recover them.
    may_be_more: bool,
}

async fn collect(shared: &Rc<Shared>, segment: SegmentIndex) -> Result<Collected, StoreError> {
    let (generation, members, last_batch) = {
        let contents = shared.contents.borrow();
        let info = contents.segments.get(segment);
        (info.generation, info.members, info.last_batch)
    };
    let image = SegmentImage::read(&shared.array, segment).await.map_err(|_| StoreError::Offline)?;
    let memberships: [MemberSet; 2] = [members, shared.array.live()];
    // A batch that recovery discarded may follow the last one.
    let accept = |header: &BatchHeader| {
        header.kind == BatchKind::Log && header.place.generation == generation && header.number <= last_batch
    };
    let batches = image.batches(&memberships, accept);
    let mut moves = Vec::new();
    let entries = batches.iter().flat_map(BatchHeader::entries_with_places);
    let blocks: Vec<(&Entry, Location)> =
        entries.filter_map(|(entry, place)| Some((entry, place?))).collect();
    for some in blocks.chunks(BLOCKS_PER_SLICE) {
        let lookups = some.iter().map(|(entry, place)| live_at(shared, entry, *place));
        for ((entry, _), live) in some.iter().zip(join_all(lookups).await) {
            let Some((live, is_older)) = live? else { continue };
            add(&shared.statistics.moved_older_blocks, u64::from(is_older));
            moves.push(move_of(&image, members, entry.volume, entry.address, live));
        }
        shared.runtime.give_way().await;
    }
    if !mutant::is(Mutant::SharersNotMoved) {
        for (volume, address, live) in sharing::live_in(shared, segment).await? {
            moves.push(move_of(&image, members, volume, address, live));
        }
    }
    let is_all = match shared.has_tree {
        // The live count is not exact here, so check that all batches were found.
        true => batches.last().is_some_and(|last| last.number >= last_batch),
        // Some may have been overwritten since they were found.
        false => moves.len() as u64 >= u64::from(shared.contents.borrow().segments.get(segment).live_blocks),
    };
    if !is_all {
        // A header is unrecoverable, but the map still knows the contents of the segment.
        let inside = shared.contents.borrow().map.entries_in(segment);
        let inside = with_checkpoints(shared, inside).await?.into_iter();
        moves =
            inside.map(|(volume, address, live)| move_of(&image, members, volume, address, live)).collect();
    }
    let is_any_lost = moves.iter().any(|item| item.entry.content == Content::Lost);
    Ok(Collected { moves, may_be_more: is_any_lost && image.is_partial() })
}

/// Runs `work`, which may take many minutes, and meanwhile writes any checkpoints that become due. No other task writes
/// them, and writes would block.
async fn with_checkpoints<T>(shared: &Rc<Shared>, work: impl Future<Output = T>) -> T {
    let is_done = Cell::new(false);
    let working = async {
        let done = work.await;
        is_done.set(true);
        shared.progress.notify();
        done
    };
    let writing = async {
        while !is_done.get() && !shared.stopped.get() {
            let progress = shared.progress.wait();
            if !is_checkpoint_due(shared) || checkpoint::write(shared).await.is_err() {
                progress.await;
            }
        }
    };
    join(working, writing).await.0
}

/// The map's entry for a block if it is live at `place`, and whether a newer version exists.
async fn live_at(
    shared: &Shared,
    entry: &Entry,
    place: Location,
) -> Result<Option<(MapEntry, bool)>, StoreError> {
    let (volume, address, version) = (entry.volume, entry.address, entry.version);
    let lookup = shared.contents.borrow().map.look_up_version(volume, address, version);
    let live =
        lookup.await?.filter(|live| matches!(live.value, MapValue::Data { place: at, .. } if at == place));
    let Some(live) = live else { return Ok(None) };
    if shared.contents.borrow().volumes.get(&volume).is_none_or(|state| state.snapshots.newest().is_none()) {
        return Ok(Some((live, false)));
    }
    let next = shared.contents.borrow().map.next_version(volume, address, version);
    Ok(Some((live, next.await?.is_some())))
}

/// The log record that moves a live block, or marks it as lost if it is unrecoverable.
fn move_of(
    image: &SegmentImage,
    members: MemberSet,
    volume: VolumeId,
    address: BlockAddress,
    live: MapEntry,
) -> Item {
    let mut entry = Entry { volume, address, version: live.version, content: Content::Lost };
    let mut payload = None;
    if let MapValue::Data { place, checksum } = live.value {
        let plain = checksum.bind(&entry.identity());
        payload = image.verified(members, place.slot(), place.row(), plain);
        let raw = image.raw(place.slot(), place.row(), 1).filter(|_| mutant::is(Mutant::MoveUnverified));
        if let Some(raw) = raw {
            entry.content = Content::Moved { checksum: Crc32::of(&raw).bind(&entry.identity()) };
            payload = Some(raw);
        } else if payload.is_some() {
            entry.content = Content::Moved { checksum };
        }
    }
    Item { entry, payload, new_blocks: 0 }
}

/// Segments whose cleaning is deferred because of read errors.
#[derive(Default)]
pub(super) struct DeferredSegments {
    segments: RefCell<BTreeMap<SegmentIndex, Attempts>>,
}

#[derive(Clone, Copy)]
struct Attempts {
    generation: u64,
    /// Failed attempts during which the disks were otherwise readable.
    count: u32,
    first: Instant,
    last: Instant,
}

impl Attempts {
    fn pause(&self) -> Duration {
        self.last.since(self.first).clamp(MIN_PAUSE, MAX_PAUSE)
    }
}

impl DeferredSegments {
    /// Records a failed read of a segment generation. Returns how long to defer it; `None` if the failure is permanent.
    fn note(
        &self,
        (segment, generation): (SegmentIndex, u64),
        is_silent: bool,
        now: Instant,
    ) -> Option<Duration> {
        let mut segments = self.segments.borrow_mut();
        let known = segments.get(&segment).filter(|tries| tries.generation == generation);
        let tries = known.copied().unwrap_or(Attempts { generation, count: 0, first: now, last: now });
        let count = if is_silent { 0 } else { tries.count + 1 };
        let tries = Attempts { count, last: now, ..tries };
        segments.insert(segment, tries);
        (count < MAX_TRIES).then(|| tries.pause())
    }

    fn forget(&self, segment: SegmentIndex) {
        self.segments.borrow_mut().remove(&segment);
    }

    /// Whether this generation of a segment is still deferred.
    fn has(&self, (segment, generation): (SegmentIndex, u64), now: Instant) -> bool {
        let segments = self.segments.borrow();
        let known = segments.get(&segment).filter(|tries| tries.generation == generation);
        known.is_some_and(|tries| now.since(tries.last) < tries.pause())
    }

    /// Whether any segment was recently deferred for the first time.
    fn is_any_new(&self, now: Instant) -> bool {
        self.segments.borrow().values().any(|tries| now.since(tries.first) < MAX_PAUSE)
    }
}

/// After this many failed attempts on otherwise readable disks, the data counts as lost.
const MAX_TRIES: u32 = 3;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A full memtable justifies writing the segment table once the log has grown by this multiple of the table's size.
const LOG_TO_TABLE_RATIO: u64 = 16;
/// Minimum gain from cleaning, in percent of a segment.
const MIN_GAIN: u64 = 2;
/// Minimum gain if only defragmentation needs the space.
const MIN_DEFRAGMENT_GAIN: u64 = 50;
/// Maximum number of segments cleaned together.
const VICTIM_SEGMENTS: usize = 6;
/// Blocks looked up or copied before yielding to other tasks.
const BLOCKS_PER_SLICE: usize = 64;
/// The cleaner pauses one millisecond per this many segments, about thirty times as long as scanning them takes.
const SEGMENTS_PER_PAUSE_MS: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_returns_the_smallest_items_in_order() {
        for length in [0, 1, 5, 6, 7, 1000] {
            let (items, is_fit) = ((0..length).map(|n| (n * 37 % 11, n)), |(_, n): &(u64, u64)| *n != 11);
            let mut all: Vec<(u64, u64)> = items.clone().filter(is_fit).collect();
            all.sort_unstable();
            all.truncate(VICTIM_SEGMENTS);
            assert_eq!(least(items, VICTIM_SEGMENTS, is_fit), all);
        }
    }
}
