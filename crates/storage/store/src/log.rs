//! The state of the log: queued appends, batches in flight, and how the next batch is built.
//!
//! This module does no I/O; `writer` does. A batch is *settled* once it is durable and its records have been applied to
//! the map. Batches are numbered without gaps, and are settled and acknowledged in that order.
//!
//! Foreground writes and the cleaner's moves go to different heads, to separate hot and cold data, but they form one
//! chain. The one exception: queued moves may fill the space that a foreground batch would pad with zeros.
//!
//! With a fast tier, the foreground head is on that tier whenever it has space. That head also takes promotions, and the
//! cleaner's head also takes the writes of volumes that are kept off the fast tier.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;

use gemel_array::geometry::{MAX_SLOTS, StripeLayout, data_columns};
use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{EXPANSION_FORMAT, LogKey, MIN_FORMAT, Uuid};
use gemel_array::{Location, MemberSet, SegmentIndex, Tier};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::Instant;
use gemel_base::units::{BLOCK_SIZE, VolumeId};

use super::batch::{
    BatchHeader, BatchKind, ENTRIES_IN_FIRST_BLOCK, Entry, HEADS, HeadRecord, MAX_ENTRIES, SegmentUse,
    block_place, header_blocks, height,
};
use super::mac::{self, Authenticator, MAC_ENTRIES};
use super::narrow;
use super::queue::{AppendQueue, SMALL_BLOCKS};
use super::root::{HeadPosition, LogPosition};
use super::segments::{SegmentState, SegmentTable, Segments};
use super::sharing::PinnedBlocks;
use super::space::HeadReserves;
use super::stripe::NewStripe;
use gemel_store_api::StoreError;

/// The head that foreground writes go to.
pub(super) const FOREGROUND: usize = 0;
/// The head that the cleaner's moves go to.
pub(super) const CLEANING: usize = 1;
/// The queue of moves to the fast tier. The other two queues have the numbers of their heads.
pub(super) const PROMOTION: usize = 2;

/// Maximum payload blocks in a batch. 1 MiB bounds how long a small write waits behind a large one.
pub(super) const MAX_BATCH_BLOCKS: usize = 256;

/// The log.
pub(super) struct Log {
    /// The pool's identity and log key.
    identity: (Uuid, LogKey),
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) incarnation: u64,
    pub(super) next_number: u64,
    previous: Crc32,
    /// Every batch through this one is durable and settled.
    pub(super) durable: u64,
    /// Acknowledged-through of the newest batch built.
    proven: u64,
    /// The highest number of a batch that holds an acknowledged record.
    acknowledged: u64,
    /// The last foreground batch.
    last_foreground: u64,
    heads: [Head; HEADS],
    appends: AppendQueue,
    moves: VecDeque<Pending>,
    promotions: VecDeque<Pending>,
    pub(super) in_flight: VecDeque<InFlight>,
}

/// A log head: a position at which batches are appended.
#[derive(Clone, Copy, Default)]
struct Head {
    current: Option<OpenSegment>,
    next: Option<SegmentUse>,
    /// Whether a batch or the superblock names `next`, so that replay would find it.
    next_is_recorded: bool,
}

#[derive(Clone, Copy)]
struct OpenSegment {
    segment_use: SegmentUse,
    members: MemberSet,
    row: u32,
    /// Whether this incarnation of the log has written to it.
    has_batch: bool,
}

/// Queued log records that are acknowledged together.
pub(super) struct Pending {
    pub(super) items: VecDeque<Item>,
    pub(super) tracker: Rc<Tracker>,
}

/// One queued log record.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) entry: Entry,
    /// The payload block, if the entry has one: [`BLOCK_SIZE`] bytes, block-aligned.
    pub(super) payload: Option<Bytes>,
    /// The number of blocks for which new space was reserved.
    pub(super) new_blocks: u32,
}

/// Tracks an append until all batches that hold parts of it are durable.
pub(super) struct Tracker {
    /// Parts that are queued or in flight.
    parts: Cell<usize>,
    /// Pins the locations of shared blocks against reuse until the append has settled.
    shared: RefCell<Vec<Rc<PinnedBlocks>>>,
    done: RefCell<Option<oneshot::Sender<Result<(), StoreError>>>>,
}

impl Tracker {
    /// A tracker, and the receiver of the append's result.
    pub(super) fn new() -> (Rc<Self>, oneshot::Receiver<Result<(), StoreError>>) {
        let (sender, receiver) = oneshot::channel();
        let (parts, shared) = (Cell::new(1), RefCell::default());
        (Rc::new(Self { parts, shared, done: RefCell::new(Some(sender)) }), receiver)
    }

    /// Keeps `shared` pinned until the append has settled.
    pub(super) fn hold(&self, shared: Vec<Rc<PinnedBlocks>>) {
        *self.shared.borrow_mut() = shared;
    }

    /// Records that one part has settled. The last part completes the append.
    pub(super) fn part_settled(&self) {
        self.parts.set(self.parts.get() - 1);
        if self.parts.get() == 0 {
            self.complete(Ok(()));
        }
    }

    /// Completes the append with `result`, unless it was completed before.
    pub(super) fn complete(&self, result: Result<(), StoreError>) {
        if let Some(sender) = self.done.borrow_mut().take() {
            // The caller may have dropped its future. The append takes effect regardless.
            let _ = sender.send(result);
        }
    }
}

/// A batch that has been built but has not settled.
pub(super) struct InFlight {
    pub(super) number: u64,
    pub(super) written: bool,
    pub(super) items: Vec<Settling>,
    pub(super) trackers: Vec<Rc<Tracker>>,
    queue: usize,
    began: Instant,
    /// Its blocks of large writes.
    bulk_blocks: usize,
    /// It is small, and no other batch has been in flight with it.
    is_alone: bool,
}

/// A log record that takes effect when its batch is durable.
pub(super) struct Settling {
    pub(super) entry: Entry,
    pub(super) place: Option<Location>,
    /// The payload of a metadata record. Data payloads are no longer needed.
    pub(super) payload: Option<Bytes>,
    pub(super) new_blocks: u32,
}

/// A batch to be written.
pub(super) struct Batch {
    /// The format version that a release must support to read it.
    pub(super) format: u32,
    pub(super) number: u64,
    pub(super) segment: SegmentIndex,
    pub(super) first_row: u32,
    pub(super) layout: StripeLayout,
    pub(super) stripe: NewStripe,
    /// The space that it takes: its rows times the segment's data columns.
    pub(super) blocks: u64,
}

/// The pool's resources and limits for building a batch.
pub(super) struct BatchResources<'a> {
    pub(super) segments: &'a Segments,
    pub(super) rows: u32,
    /// By tier: the disks for newly opened segments.
    pub(super) members: [MemberSet; 2],
    /// The working disks. A segment that is striped across others is sealed.
    pub(super) live: MemberSet,
    /// Selects the segments to seal as soon as their successor is named, by head, number and members.
    pub(super) is_left: &'a dyn Fn(usize, SegmentIndex, MemberSet) -> bool,
    /// Whether the foreground head may take a segment of the fast tier.
    pub(super) has_fast_room: bool,
    /// Selects the volumes whose writes bypass the fast tier.
    pub(super) bypasses: &'a dyn Fn(VolumeId) -> bool,
    pub(super) has_hard_disks: bool,
    pub(super) allows_narrow_stripes: bool,
    /// Whether a batch of moves beside host writes is limited to [`SHORT_MOVE_BLOCKS`].
    pub(super) has_short_moves: bool,
    /// Free segments that each head has to leave for others.
    pub(super) reserves: HeadReserves,
    pub(super) now: Instant,
}

impl Log {
    /// A log that continues at `position`.
    pub(super) fn new(
        identity: (Uuid, LogKey),
        authenticator: Arc<Authenticator>,
        position: &LogPosition,
        segments: &SegmentTable,
    ) -> Self {
        let head = |head: &HeadPosition| {
            let current = head.current.map(|segment_use| OpenSegment {
                segment_use,
                members: segments.get(segment_use.segment).members,
                row: head.row,
                has_batch: false,
            });
            Head { current, next: head.next, next_is_recorded: true }
        };
        Self {
            identity,
            authenticator,
            incarnation: position.incarnation,
            next_number: position.last_number + 1,
            previous: position.last_checksum,
            durable: position.last_number,
            proven: position.last_number,
            acknowledged: 0,
            last_foreground: 0,
            heads: [head(&position.heads[0]), head(&position.heads[1])],
            appends: AppendQueue::default(),
            moves: VecDeque::new(),
            promotions: VecDeque::new(),
            in_flight: VecDeque::new(),
        }
    }

    /// The position after the last batch built.
    pub(super) fn position(&self) -> LogPosition {
        let head = |head: &Head| HeadPosition {
            current: head.current.map(|open| open.segment_use),
            row: head.current.map_or(0, |open| open.row),
            next: head.next,
        };
        LogPosition {
            incarnation: self.incarnation,
            last_number: self.next_number - 1,
            last_checksum: self.previous,
            heads: [head(&self.heads[0]), head(&self.heads[1])],
        }
    }

    /// Queues records that keep their order with all others of their queue.
    pub(super) fn enqueue(&mut self, queue: usize, pending: Pending) {
        match queue {
            FOREGROUND => self.appends.push(None, pending),
            CLEANING => self.moves.push_back(pending),
            _ => self.promotions.push_back(pending),
        }
    }

    /// Queues a foreground append. With `volume`, it may be reordered with the writes of other volumes.
    pub(super) fn enqueue_append(&mut self, volume: Option<VolumeId>, pending: Pending) {
        self.appends.push(volume, pending);
    }

    /// The number of moves that are in no batch yet.
    pub(super) fn queued_moves(&self) -> usize {
        self.moves.iter().map(|pending| pending.items.len()).sum()
    }

    /// Whether nothing is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
            && self.appends.is_empty()
            && self.moves.is_empty()
            && self.promotions.is_empty()
    }

    /// Whether an acknowledged batch still needs a later batch to prove that it was acknowledged.
    pub(super) fn needs_seal(&self) -> bool {
        self.proven < self.acknowledged
    }

    /// Whether the next batch of `queue` should start now. A foreground batch starts immediately if none is being
    /// written, otherwise once enough is queued to justify overlapping.
    pub(super) fn should_start(&self, queue: usize, max_in_flight: usize) -> bool {
        let own = self.in_flight.iter().filter(|batch| batch.queue == queue);
        if queue != FOREGROUND {
            let moves = if queue == CLEANING { &self.moves } else { &self.promotions };
            return !moves.is_empty() && own.count() < max_in_flight;
        }
        // A seal has no trackers, and nothing waits for it.
        let is_writing = own.clone().any(|batch| !batch.written && !batch.trackers.is_empty());
        let may_overlap = own.count() < max_in_flight && self.appends.records() >= OVERLAP_BLOCKS;
        (!is_writing || may_overlap) && self.appends.is_ready(self.bulk_in_flight())
    }

    fn bulk_in_flight(&self) -> usize {
        self.in_flight.iter().map(|batch| batch.bulk_blocks).sum()
    }

    /// Fails all appends that are queued or in flight.
    pub(super) fn fail_everything(&mut self, error: &StoreError) {
        let moves = self.moves.drain(..).chain(self.promotions.drain(..));
        let waiting = self.appends.drain().into_iter().chain(moves).map(|pending| pending.tracker);
        let flying = self.in_flight.drain(..).flat_map(|batch| batch.trackers);
        waiting.chain(flying).for_each(|tracker| tracker.complete(Err(error.clone())));
    }

    /// Takes the records of the oldest batch in flight, if its number is at most `through`. The caller applies them and
    /// then calls [`Log::finish_settling`].
    pub(super) fn begin_settling(&mut self, through: u64) -> Option<Vec<Settling>> {
        let oldest = self.in_flight.front_mut().filter(|batch| batch.number <= through)?;
        Some(std::mem::take(&mut oldest.items))
    }

    /// Marks the oldest batch as durable, and returns the trackers to notify. There are none if all appends have failed
    /// in the meantime.
    pub(super) fn finish_settling(&mut self, now: Instant) -> Vec<Rc<Tracker>> {
        let Some(batch) = self.in_flight.pop_front() else { return Vec::new() };
        assert_eq!(batch.number, self.durable + 1, "batches settle in order");
        self.durable = batch.number;
        if batch.bulk_blocks > 0 {
            self.appends.window.note_bulk_batch(now.since(batch.began));
        } else if batch.is_alone {
            self.appends.window.note_small_batch(now.since(batch.began));
        }
        if !batch.trackers.is_empty() {
            self.acknowledged = batch.number;
        }
        batch.trackers
    }

    /// The last batch through which all batches have been written.
    pub(super) fn written_through(&self) -> u64 {
        let mut unbroken = self.in_flight.iter().take_while(|batch| batch.written);
        if mutant::is(Mutant::AcknowledgeOutOfOrder) {
            let newest = self.in_flight.iter().rfind(|batch| batch.written);
            return newest.map_or(self.durable, |batch| batch.number);
        }
        unbroken.by_ref().last().map_or(self.durable, |batch| batch.number)
    }

    /// Builds the next batch of `queue`. If the queue is empty, builds an empty batch, which only proves that earlier
    /// ones were acknowledged. `None` if no segment is available; promotions then fail.
    pub(super) fn build(&mut self, queue: usize, resources: &BatchResources<'_>) -> Option<Batch> {
        let (bulk_in_flight, bypasses) = (self.bulk_in_flight(), resources.bypasses);
        let is_bypass = queue == FOREGROUND && self.appends.next_volume(bulk_in_flight).is_some_and(bypasses);
        let head = if queue == CLEANING || is_bypass { CLEANING } else { FOREGROUND };
        let room = self.room(head, resources);
        let tier = room.map(|(open, _)| resources.segments.table().tier_of(open.segment_use.segment));
        if queue == PROMOTION && !(tier == Some(Tier::Fast) && resources.has_fast_room) {
            self.promotions
                .drain(..)
                .for_each(|pending| pending.tracker.complete(Err(StoreError::OutOfSpace)));
            return None;
        }
        let (open, rows) = room?;
        let (mut load, mut bulk_blocks) = (self.empty_batch(queue, open, rows, resources), 0);
        match queue {
            FOREGROUND => {
                bulk_blocks =
                    self.appends.fill(&mut load, bulk_in_flight, &|volume| bypasses(volume) == is_bypass);
                if tier == Some(Tier::Capacity) {
                    load.pad_with(&mut self.moves);
                }
            }
            CLEANING => load.take(&mut self.moves, |_| true),
            _ => load.take(&mut self.promotions, |_| true),
        }
        Some(self.append((queue, head), open, (load, bulk_blocks), resources))
    }

    /// The limits of a batch of `queue` that has up to `rows` rows in `open`.
    fn empty_batch(
        &self,
        queue: usize,
        open: OpenSegment,
        rows: u32,
        resources: &BatchResources<'_>,
    ) -> BatchContents {
        let tier = resources.segments.table().tier_of(open.segment_use.segment);
        let is_on_hard_disks = resources.has_hard_disks && tier == Tier::Capacity;
        let columns = data_columns(open.members);
        let is_beside_hosts =
            queue != FOREGROUND && self.next_number <= self.last_foreground + RECENT_BATCHES;
        let max_rows = match (is_beside_hosts, is_on_hard_disks) {
            (true, true) => TALL_ROWS / 2,
            (true, false) if resources.has_short_moves => SHORT_MOVE_BLOCKS / columns,
            (true, false) => CONCURRENT_MOVE_BLOCKS.div_ceil(columns),
            (false, _) => usize::MAX,
        };
        let max_blocks = if is_on_hard_disks { TALL_ROWS * columns } else { MAX_BATCH_BLOCKS };
        BatchContents { max_blocks, ..BatchContents::new(max_rows.min(rows as usize), columns) }
    }

    /// Appends a batch to the chain, in the segment `open` of `head`.
    fn append(
        &mut self,
        (queue, head): (usize, usize),
        open: OpenSegment,
        (load, bulk_blocks): (BatchContents, usize),
        resources: &BatchResources<'_>,
    ) -> Batch {
        let may_be_narrow =
            resources.allows_narrow_stripes && open.has_batch && open.members.is_within(resources.live);
        let members = match may_be_narrow && header_blocks(load.entries()) == 1 {
            true => narrow::members_for(open.members, open.row, 1 + load.blocks()),
            false => open.members,
        };
        let columns = data_columns(members);
        let is_alone = self.in_flight.is_empty() && load.blocks() <= SMALL_BLOCKS;
        self.in_flight.iter_mut().for_each(|batch| batch.is_alone = false);
        let BatchContents { items, trackers, .. } = load;
        let (entries, payloads, new_blocks) = split_items(items);
        let records = record_payloads(&entries, &payloads);
        let format = if members == open.members { MIN_FORMAT } else { EXPANSION_FORMAT };
        let format = entries.iter().map(|entry| entry.content.format()).fold(format, u32::max);
        let payload: Vec<Bytes> = payloads.into_iter().flatten().collect();
        let batch_height = height(entries.len(), payload.len(), columns) as u32;
        let number = self.next_number;
        let layout = StripeLayout::new(members, number);
        let header = BatchHeader {
            kind: BatchKind::Log,
            pool: self.identity.0,
            key: self.identity.1,
            incarnation: self.incarnation,
            number,
            place: open.segment_use,
            first_row: open.row,
            height: batch_height,
            members,
            previous: self.previous,
            acknowledged_through: self.durable,
            heads: self.head_records(),
            entries,
        };
        let (stripe, checksum) = NewStripe::new(self.authenticator.clone(), &header, payload);
        let segment = open.segment_use.segment;
        let items = place_items(header, new_blocks, records);
        self.in_flight.push_back(InFlight {
            number,
            written: false,
            items,
            trackers,
            queue,
            began: resources.now,
            bulk_blocks,
            is_alone,
        });
        if queue == FOREGROUND {
            self.last_foreground = number;
        }
        self.next_number += 1;
        self.previous = checksum;
        self.proven = self.durable;
        self.heads[head].current =
            Some(OpenSegment { row: open.row + batch_height, has_batch: true, ..open });
        self.heads.iter_mut().for_each(|head| head.next_is_recorded = true);
        resources.segments.note_batch(segment, number);
        let blocks = u64::from(batch_height) * data_columns(open.members) as u64;
        Batch { format, number, segment, first_row: open.row, layout, stripe, blocks }
    }

    /// The segment that `head` writes to next, and the rows available for a batch. If the current segment is full or
    /// includes a failed disk, seals it and opens the next.
    fn room(&mut self, head: usize, resources: &BatchResources<'_>) -> Option<(OpenSegment, u32)> {
        loop {
            self.name_next(head, resources);
            let next_is_named = self.heads[head].next.is_some();
            if let Some(open) = self.heads[head].current {
                let lost = open.members.difference(resources.live);
                let members =
                    resources.members[resources.segments.table().tier_of(open.segment_use.segment) as usize];
                let wanted = members == open.members || !self.heads[head].next_is_recorded;
                // It was opened while only one of two disks was working.
                let is_on_one_disk = open.members.width() == 1 && members.width() > 1;
                let is_left = self.heads[head].next_is_recorded
                    && (is_on_one_disk || (resources.is_left)(head, open.segment_use.segment, open.members));
                let usable = !(is_left && next_is_named)
                    && (lost == MemberSet::EMPTY || (wanted && lost.width() == 1));
                let left = resources.rows - open.row;
                // The last row is kept for the batch that names the next segment.
                let rows = if next_is_named { left } else { left.saturating_sub(1) };
                if usable && rows > 0 {
                    return Some((open, rows));
                }
                if !next_is_named || !self.heads[head].next_is_recorded {
                    return None;
                }
                resources.segments.seal(open.segment_use.segment);
            }
            let segment_use = self.heads[head].next.take()?;
            let members = resources.members[resources.segments.table().tier_of(segment_use.segment) as usize];
            resources.segments.open(segment_use.segment, members);
            self.heads[head].current = Some(OpenSegment { segment_use, members, row: 0, has_batch: false });
        }
    }

    /// Allocates the next segment of `head` if it has none yet.
    fn name_next(&mut self, head: usize, resources: &BatchResources<'_>) {
        let is_fast = head == FOREGROUND && resources.has_fast_room;
        if self.heads[head].next.is_none()
            && (is_fast || resources.reserves.may_allocate(head, resources.segments.table().free_count()))
        {
            let tier = if is_fast { Tier::Fast } else { Tier::Capacity };
            self.heads[head].next =
                resources.segments.allocate(tier, SegmentState::Open, resources.members[tier as usize]);
            self.heads[head].next_is_recorded = false;
        }
    }

    fn head_records(&self) -> [HeadRecord; HEADS] {
        let record = |head: &Head| HeadRecord {
            current: head.current.map(|open| open.segment_use),
            next: head.next.filter(|_| !mutant::is(Mutant::NextSegmentNotNamed)),
        };
        [record(&self.heads[0]), record(&self.heads[1])]
    }
}

/// The contents of a batch that is being built.
pub(super) struct BatchContents {
    pub(super) items: Vec<Item>,
    /// How many of them have a payload.
    payloads: usize,
    trackers: Vec<Rc<Tracker>>,
    /// The maximum height, and the data columns.
    rows: usize,
    columns: usize,
    /// The maximum number of payload blocks.
    pub(super) max_blocks: usize,
}

impl BatchContents {
    pub(super) fn new(rows: usize, columns: usize) -> Self {
        Self {
            items: Vec::new(),
            payloads: 0,
            trackers: Vec::new(),
            rows,
            columns,
            max_blocks: MAX_BATCH_BLOCKS,
        }
    }

    pub(super) fn records(&self) -> usize {
        self.items.len()
    }

    /// The number of entries in its header.
    fn entries(&self) -> usize {
        MAC_ENTRIES + self.items.len()
    }

    /// The number of payload blocks.
    pub(super) fn blocks(&self) -> usize {
        self.payloads
    }

    /// Takes queued records while they fit, and while `may_go` accepts the remaining records of the first append.
    fn take(&mut self, queue: &mut VecDeque<Pending>, may_go: impl Fn(&VecDeque<Item>) -> bool) {
        while let Some(pending) = queue.front_mut().filter(|pending| may_go(&pending.items))
            && self.take_append(pending, self.max_blocks, &may_go)
        {
            queue.pop_front();
        }
    }

    /// Fills the rest of the last row with moves.
    fn pad_with(&mut self, moves: &mut VecDeque<Pending>) {
        if !self.items.is_empty() {
            self.rows = height(self.entries(), self.payloads, self.columns);
            self.take(moves, is_isolated_move);
        }
    }

    /// Takes the records of one append while they fit, the batch has at most `max_blocks` blocks, and `may_go` accepts
    /// the remaining ones. Returns whether it took all.
    pub(super) fn take_append(
        &mut self,
        pending: &mut Pending,
        max_blocks: usize,
        may_go: impl Fn(&VecDeque<Item>) -> bool,
    ) -> bool {
        let before = self.items.len();
        self.items.reserve(pending.items.len().min(MAX_BATCH_BLOCKS));
        while let Some(item) = pending.items.front().filter(|_| may_go(&pending.items)) {
            let more = self.payloads + usize::from(item.payload.is_some());
            let header = header_blocks(self.entries() + 1);
            let fits = header <= self.rows && header + more <= self.rows * self.columns;
            if !fits || more > max_blocks || self.entries() >= MAX_ENTRIES {
                break;
            }
            self.payloads = more;
            self.items.extend(pending.items.pop_front());
        }
        let is_complete = pending.items.is_empty();
        if is_complete || self.items.len() > before {
            pending.tracker.parts.set(pending.tracker.parts.get() + usize::from(!is_complete));
            self.trackers.push(pending.tracker.clone());
        }
        is_complete
    }
}

/// Whether the first move is neither the last one nor followed by the adjacent block. Adjacent blocks must stay
/// together.
fn is_isolated_move(moves: &VecDeque<Item>) -> bool {
    let name = |index: usize| moves.get(index).map(|item| (item.entry.volume, item.entry.address));
    matches!((name(0), name(1)), (Some((volume, address)), Some(next)) if next != (volume, address.offset(1)))
}

/// The header's entries, and the payload and reservation of each.
fn split_items(items: Vec<Item>) -> (Vec<Entry>, Vec<Option<Bytes>>, Vec<u32>) {
    let macs = Item { entry: mac::blank_entry(), payload: None, new_blocks: 0 };
    [macs].into_iter().chain(items).map(|item| (item.entry, item.payload, item.new_blocks)).collect()
}

/// The payloads of metadata records, by entry position. They are needed to apply the batch.
fn record_payloads(entries: &[Entry], payloads: &[Option<Bytes>]) -> Vec<(usize, Bytes)> {
    let records = entries.iter().zip(payloads).enumerate().filter(|(_, (entry, _))| entry.has_record());
    records.filter_map(|(position, (_, payload))| Some((position, payload.clone()?))).collect()
}

fn place_items(header: BatchHeader, new_blocks: Vec<u32>, mut records: Vec<(usize, Bytes)>) -> Vec<Settling> {
    let (layout, segment) = (header.layout(), header.place.segment);
    let (first_row, height) = (header.first_row, header.height);
    let mut position = header.header_blocks();
    let settle = |(index, (entry, new_blocks)): (usize, (Entry, u32))| {
        let place = entry.has_payload().then(|| block_place(layout, segment, first_row, height, position));
        position += usize::from(place.is_some());
        let record = records.iter().position(|(at, _)| *at == index);
        let payload = record.map(|record| records.swap_remove(record).1);
        Settling { entry, place, payload, new_blocks }
    };
    header.entries.into_iter().zip(new_blocks).enumerate().skip(MAC_ENTRIES).map(settle).collect()
}

/// A block of zeros, shared.
pub(super) fn zero_block() -> Bytes {
    static ZEROS: ZeroBlock = ZeroBlock([0; BLOCK_SIZE]);
    Bytes::from_static(&ZEROS.0)
}

#[repr(align(4096))]
struct ZeroBlock([u8; BLOCK_SIZE]);

/// The number of queued blocks that justifies starting a batch while another is being written.
const OVERLAP_BLOCKS: usize = 64;
/// Maximum blocks, including the header, in a batch of moves while hosts write. Batches settle in order, so host
/// batches wait behind it.
const CONCURRENT_MOVE_BLOCKS: usize = 96;
/// The same where saving space matters more than the cleaner's speed: one header block and the moves that it can list.
/// Moves also stay queued longer, and replace more of the padding in host batches.
const SHORT_MOVE_BLOCKS: usize = 1 + ENTRIES_IN_FIRST_BLOCK - MAC_ENTRIES;
const _: () = assert!(SHORT_MOVE_BLOCKS >= MAX_SLOTS);
/// The height of a batch on hard disks, if enough is queued: 1 MiB takes about as long to transfer as to seek to.
const TALL_ROWS: usize = 256;
/// Hosts count as writing if one of this many latest batches was a foreground batch.
const RECENT_BATCHES: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Content;
    use gemel_base::units::{BlockAddress, Version};

    fn waiting(addresses: &[u64]) -> (VecDeque<Pending>, oneshot::Receiver<Result<(), StoreError>>) {
        let item = |address: &u64| {
            let (volume, address, version) = (VolumeId(1), BlockAddress(*address), Version::default());
            let entry = Entry { volume, address, version, content: Content::Moved { checksum: Crc32(0) } };
            Item { entry, payload: Some(zero_block()), new_blocks: 0 }
        };
        let (tracker, done) = Tracker::new();
        ([Pending { items: addresses.iter().map(item).collect(), tracker }].into(), done)
    }

    #[test]
    fn moves_fill_a_row_except_adjacent_ones_and_the_last() {
        for (moves, taken) in
            [(&[10, 20, 30, 40, 50][..], 3), (&[10, 20, 21, 40], 1), (&[10, 20], 1), (&[10], 0)]
        {
            let (mut load, (mut moves, mut done)) = (BatchContents::new(100, 5), waiting(moves));
            load.take(&mut waiting(&[1]).0, |_| true);
            load.pad_with(&mut moves);
            assert_eq!(load.items.len(), 1 + taken);
            load.trackers.iter().for_each(|tracker| tracker.part_settled());
            assert_eq!(done.try_recv(), Ok(None), "the others are still to be moved");
        }
    }

    /// A rebuild sends an empty append to make the cleaner's head leave its segment.
    #[test]
    fn an_empty_append_waits_for_a_batch_of_its_own_head() {
        let (mut load, (mut moves, _done)) = (BatchContents::new(100, 5), waiting(&[]));
        load.take(&mut moves, is_isolated_move);
        assert_eq!((moves.len(), load.trackers.len()), (1, 0));
        load.take(&mut moves, |_| true);
        assert_eq!((moves.len(), load.trackers.len()), (0, 1));
    }
}
