//! The chain of batches: queued appends, the batches in flight, and how the next batch is built.
//!
//! This module does no I/O; `writer` does. Batches are numbered without gaps, and are settled in that order.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use gemel_array::geometry::MAX_SLOTS;
use gemel_array::mutant::{self, Mutant};
use gemel_array::stripe::Part;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{MemberSet, Parity, SegmentIndex, Tier};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_format::batch::Entry;
use gemel_format::batch::{BatchHeader, BatchKind, ENTRIES_IN_FIRST_BLOCK, height};
use gemel_format::mac::{Authenticator, KeyRecord, MAC_ENTRIES};
use gemel_format::new_stripe::NewStripe;
use gemel_format::root::LogPosition;
use gemel_segments::{SegmentTable, Segments};
use gemel_space::{CLEANING, FOREGROUND};
use gemel_store_api::StoreError;

use super::assembly::{Assembly, Settling};
use super::filling::BatchContents;
use super::heads::{Heads, OpenSegment};
use super::pending::Record;
use super::pending::{Pending, Tracker};
use super::placement::Placement;
use super::queue::{AppendQueue, SMALL_BLOCKS};
use super::{MAX_BATCH_BLOCKS, PROMOTION};
use crate::base::options::Stripes;

/// The sequence of batches, and what waits to join it.
pub(crate) struct Chain {
    /// The pool's identity and log key.
    identity: (Uuid, LogKey),
    authenticator: Arc<Authenticator>,
    incarnation: u64,
    next_number: u64,
    previous: Crc32,
    /// Every batch through this one is durable and settled.
    durable: u64,
    /// Acknowledged-through of the newest batch built.
    proven: u64,
    /// The highest number of a batch that holds an acknowledged record.
    acknowledged: u64,
    /// The last foreground batch.
    last_foreground: u64,
    heads: Heads,
    appends: AppendQueue,
    moves: VecDeque<Pending>,
    promotions: VecDeque<Pending>,
    in_flight: VecDeque<InFlight>,
    /// A batch of moves that has a place, but no number yet. The cleaner's head takes nothing else while there is one.
    staged: Option<(Placement, BatchContents)>,
    /// The foreground batches in a row that had at most [`LONE_BLOCKS`].
    lone_batches: u32,
    /// When the last foreground batch began.
    foreground_at: Instant,
    spares: Spares,
}

/// The emptied lists of earlier batches.
#[derive(Default)]
struct Spares {
    entries: Vec<Entry>,
    records: Vec<Vec<Record>>,
    settling: Vec<Vec<Settling>>,
    trackers: Vec<Vec<Rc<Tracker>>>,
}

impl Spares {
    fn equip(&mut self, mut contents: BatchContents) -> BatchContents {
        contents.items = self.records.pop().unwrap_or_default();
        contents.trackers = self.trackers.pop().unwrap_or_default();
        contents
    }
}

impl Drop for Chain {
    fn drop(&mut self) {
        self.fail_everything(&StoreError::Offline);
    }
}

/// A batch that has been built but has not settled.
struct InFlight {
    number: u64,
    written: bool,
    items: Vec<Settling>,
    trackers: Vec<Rc<Tracker>>,
    queue: usize,
    began: Instant,
    /// Its blocks of large writes.
    bulk_blocks: usize,
    /// It is small, and no other batch has been in flight with it.
    is_alone: bool,
}

/// A batch to be written.
#[derive(Clone, Copy)]
pub(super) struct Built {
    pub(super) number: u64,
    /// Its segment and its first row.
    pub(super) place: (SegmentIndex, u32),
    /// What is to be written now. With its body, a staged batch has no number or space yet.
    pub(super) part: Part,
    /// No other batch of its queue could share its flush.
    pub(super) is_linked: bool,
    /// The space that it takes: the rows that it begins, times the segment's data columns.
    pub(super) blocks: u64,
}

/// The pool's resources and limits for building a batch.
pub(super) struct BatchResources<'a> {
    pub(super) segments: &'a Segments,
    pub(super) rows: u32,
    /// By tier: the disks for newly opened segments.
    pub(super) members: [MemberSet; 2],
    pub(super) parity: Parity,
    /// The working disks. A segment that is striped across others is sealed.
    pub(super) live: MemberSet,
    /// Selects the segments to seal as soon as their successor is named, by head, number and members.
    pub(super) is_left: &'a dyn Fn(usize, SegmentIndex, MemberSet) -> bool,
    /// Whether the fast tier exists and is redundant.
    pub(super) is_fast_writable: bool,
    /// Whether the foreground head may take a segment of the fast tier.
    pub(super) has_fast_room: bool,
    /// Selects the volumes whose writes bypass the fast tier.
    pub(super) bypasses: &'a dyn Fn(VolumeId) -> bool,
    pub(super) has_hard_disks: bool,
    pub(super) stripes: Stripes,
    /// Whether a batch of moves beside host writes is limited to [`SHORT_MOVE_BLOCKS`].
    pub(super) has_short_moves: bool,
    /// Whether a head may take a free segment, or has to leave them for others.
    pub(super) may_allocate: &'a dyn Fn(usize) -> bool,
    pub(super) now: Instant,
}

impl Chain {
    /// A chain that continues at `position`.
    pub(crate) fn new(
        identity: (Uuid, LogKey),
        authenticator: Arc<Authenticator>,
        position: &LogPosition,
        (segments, parity): (&SegmentTable, Parity),
    ) -> Self {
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
            heads: Heads::new(&position.heads, segments, parity),
            appends: AppendQueue::default(),
            moves: VecDeque::new(),
            promotions: VecDeque::new(),
            in_flight: VecDeque::new(),
            staged: None,
            lone_batches: 0,
            foreground_at: Instant::default(),
            spares: Spares::default(),
        }
    }

    /// The position after the last batch built.
    pub(super) fn position(&self) -> LogPosition {
        LogPosition {
            incarnation: self.incarnation,
            last_number: self.next_number - 1,
            last_checksum: self.previous,
            heads: self.heads.positions(),
        }
    }

    /// The last batch that is durable and settled.
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    pub(super) fn authenticator(&self) -> &Arc<Authenticator> {
        &self.authenticator
    }

    /// Whether hosts write a few blocks at a time, and so wait for each batch.
    pub(super) fn has_lone_writes(&self) -> bool {
        self.lone_batches >= RECENT_BATCHES as u32
    }

    /// Whether any records are in no batch yet.
    #[inline]
    pub(super) fn has_queued(&self) -> bool {
        !(self.appends.is_empty() && self.moves.is_empty() && self.promotions.is_empty())
    }

    /// Whether any batch has been staged or built, but has not settled.
    pub(super) fn has_batches_in_flight(&self) -> bool {
        !self.in_flight.is_empty() || self.is_staging()
    }

    /// Whether a batch is staged.
    pub(super) fn is_staging(&self) -> bool {
        self.staged.is_some()
    }

    /// Records that a batch has been written, unless all appends have failed in the meantime.
    /// `tags` were added to the checksums of its data records.
    pub(super) fn mark_written(&mut self, number: u64, tags: &[u32]) {
        if let Some(batch) = self.in_flight.iter_mut().find(|batch| batch.number == number) {
            batch.written = true;
            let mut tags = tags.iter().copied();
            batch.items.iter_mut().for_each(|item| item.add_tags(&mut tags));
        }
    }

    /// Gives all later batches keyed checksums, from a new row on. Queued moves lack them, and fail.
    pub(super) fn begin_keyed(&mut self, record: KeyRecord) {
        assert!(!self.has_batches_in_flight(), "the key is set between batches");
        self.authenticator = Arc::new(self.authenticator.with_block_key(self.identity.1, record));
        self.heads.end_shared_rows();
        let moves = self.moves.drain(..).chain(self.promotions.drain(..));
        moves.for_each(|pending| pending.tracker.complete(Err(StoreError::OutOfSpace)));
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
        self.moves.iter().map(|pending| pending.entries).sum()
    }

    /// Whether appends have yet to settle, and a number that grows when any does.
    pub(super) fn append_progress(&self) -> (bool, u64) {
        (
            !self.appends.is_empty() || self.last_foreground > self.durable,
            self.last_foreground.min(self.durable),
        )
    }

    /// Whether nothing is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_batches_in_flight() && !self.has_queued()
    }

    /// Whether a seal is needed: a batch that proves that the last one was acknowledged. Any batch in flight does that.
    pub(super) fn needs_seal(&self) -> bool {
        let is_quiet = self.in_flight.is_empty() && (self.is_idle() || !mutant::is(Mutant::SealNeedsRoom));
        is_quiet && self.proven < self.acknowledged
    }

    /// Whether the next batch of `queue` should start now. A foreground batch starts immediately if none is being
    /// written, otherwise once enough is queued to justify overlapping.
    pub(super) fn should_start(&self, queue: usize, max_in_flight: usize) -> bool {
        let own = self.in_flight.iter().filter(|batch| batch.queue == queue);
        if queue != FOREGROUND {
            let moves = if queue == CLEANING { &self.moves } else { &self.promotions };
            return !moves.is_empty() && own.count() < max_in_flight && !self.is_staging();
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
        let staged = self.staged.take().into_iter().flat_map(|(_, contents)| contents.trackers);
        waiting.chain(flying).chain(staged).for_each(|tracker| tracker.complete(Err(error.clone())));
    }

    /// Takes the records of the oldest batch in flight, if its number is at most `through`. The caller applies them and
    /// then calls [`Self::finish_settling`].
    pub(super) fn begin_settling(&mut self, through: u64) -> Option<Vec<Settling>> {
        let oldest = self.in_flight.front_mut().filter(|batch| batch.number <= through)?;
        Some(std::mem::take(&mut oldest.items))
    }

    /// Marks the oldest batch as durable, and acknowledges its appends, unless all have failed in the meantime.
    pub(super) fn finish_settling(&mut self, mut applied: Vec<Settling>, now: Instant) {
        let Some(mut batch) = self.in_flight.pop_front() else { return };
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
        batch.trackers.drain(..).for_each(|tracker| tracker.part_settled());
        applied.clear();
        self.spares.settling.push(applied);
        self.spares.trackers.push(batch.trackers);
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
    pub(super) fn build(
        &mut self,
        queue: usize,
        resources: &BatchResources<'_>,
        stripe: &mut NewStripe,
    ) -> Option<Built> {
        let (bulk_in_flight, bypasses) = (self.bulk_in_flight(), resources.bypasses);
        let is_staging = self.is_staging();
        let bypasses = |volume| !is_staging && bypasses(volume);
        let is_bypass = queue == FOREGROUND && self.appends.next_volume(bulk_in_flight).is_some_and(bypasses);
        let head = if queue == CLEANING || is_bypass { CLEANING } else { FOREGROUND };
        if head == CLEANING && is_staging {
            return None;
        }
        let writable = self.heads.writable_rows(head, resources);
        let tier = writable.map(|(open, _)| resources.segments.table().tier_of(open.segment_use.segment));
        if queue == PROMOTION && !(tier == Some(Tier::Fast) && resources.has_fast_room) {
            self.promotions
                .drain(..)
                .for_each(|pending| pending.tracker.complete(Err(StoreError::OutOfSpace)));
            return None;
        }
        let (open, rows) = writable?;
        let (mut contents, mut bulk_blocks) =
            (self.spares.equip(self.empty_batch(queue, open, rows, resources)), 0);
        match queue {
            FOREGROUND => {
                bulk_blocks =
                    self.appends.fill(&mut contents, bulk_in_flight, &|volume| bypasses(volume) == is_bypass);
                self.lone_batches =
                    if contents.blocks() <= LONE_BLOCKS { self.lone_batches.saturating_add(1) } else { 0 };
                if tier == Some(Tier::Capacity) {
                    contents.pad_with(&mut self.moves);
                }
            }
            CLEANING => contents.take_moves(&mut self.moves, self.identity.1),
            _ => contents.take_moves(&mut self.promotions, self.identity.1),
        }
        let placement = Placement::of(open, &contents, resources);
        contents.lay_out(placement.shape.layout(placement.members, self.next_number), stripe);
        Some(self.append(
            (queue, head),
            placement,
            (contents, bulk_blocks),
            (resources.segments, resources.now),
            stripe,
        ))
    }

    /// Whether hosts are writing, and the queued moves are enough for a staged batch.
    pub(super) fn should_stage(&self) -> bool {
        !self.is_staging() && self.is_beside_hosts() && self.queued_moves() >= MIN_STAGED_BLOCKS
    }

    /// Takes the next batch of moves, for its payload to be written before [`Self::join_staged`]. `None` if no segment is
    /// available. With `may_slow_down`, it is short if lone writes would wait for its disks.
    pub(super) fn stage(
        &mut self,
        resources: &BatchResources<'_>,
        may_slow_down: bool,
        stripe: &mut NewStripe,
    ) -> Option<Built> {
        let (open, rows) = self.heads.writable_rows(CLEANING, resources)?;
        let (columns, placement) = (open.stripe.data_columns(), Placement::staged(open));
        let is_awaited = self.has_lone_writes() && resources.now.since(self.foreground_at) < HOSTS_PAUSED;
        let max_rows = if may_slow_down && is_awaited { SHORT_MOVE_BLOCKS / columns } else { usize::MAX };
        let mut contents = self.spares.equip(BatchContents::new(max_rows.min(rows as usize), columns));
        contents.take_moves(&mut self.moves, self.identity.1);
        contents.lay_out(placement.shape.layout(placement.members, 0), stripe);
        self.staged = Some((placement, contents));
        let (place, is_linked) = ((open.segment_use.segment, placement.first_row), self.has_lone_writes());
        Some(Built { number: 0, place, part: Part::Body, is_linked, blocks: 0 })
    }

    /// Appends the staged batch to the chain, unless all appends have failed in the meantime.
    pub(super) fn join_staged(
        &mut self,
        stripe: &mut NewStripe,
        segments: &Segments,
        now: Instant,
    ) -> Option<Built> {
        let (placement, contents) = self.staged.take()?;
        Some(self.append((CLEANING, CLEANING), placement, (contents, 0), (segments, now), stripe))
    }

    fn is_beside_hosts(&self) -> bool {
        self.next_number <= self.last_foreground + RECENT_BATCHES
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
        let columns = open.stripe.data_columns();
        let is_beside_hosts = queue != FOREGROUND && self.is_beside_hosts();
        let max_rows = match (is_beside_hosts, is_on_hard_disks) {
            (true, true) => TALL_ROWS / 2,
            (true, false) if resources.has_short_moves => SHORT_MOVE_BLOCKS / columns,
            (true, false) => CONCURRENT_MOVE_BLOCKS.div_ceil(columns),
            (false, _) => usize::MAX,
        };
        let max_blocks = if is_on_hard_disks { TALL_ROWS * columns } else { MAX_BATCH_BLOCKS };
        BatchContents::new(max_rows.min(rows as usize), columns).with_max_blocks(max_blocks)
    }

    /// Appends a batch to the chain.
    fn append(
        &mut self,
        (queue, head): (usize, usize),
        placement: Placement,
        (contents, bulk_blocks): (BatchContents, usize),
        (segments, now): (&Segments, Instant),
        stripe: &mut NewStripe,
    ) -> Built {
        let Placement { open, members, first_row, shape, is_staged } = placement;
        let columns = shape.layout(members, 0).data_columns();
        let is_alone = self.in_flight.is_empty() && contents.blocks() <= SMALL_BLOCKS;
        self.in_flight.iter_mut().for_each(|batch| batch.is_alone = false);
        let entries = contents.entries();
        let batch_height = height(entries, contents.blocks(), columns) as u32;
        let BatchContents { items: mut records, trackers, .. } = contents;
        let is_linked = self.appends.is_empty() && self.in_flight.iter().all(|batch| batch.queue != queue);
        self.spares.entries.clear();
        self.spares.entries.push(shape.entry());
        let number = self.next_number;

        let header = BatchHeader {
            kind: BatchKind::Log,
            pool: self.identity.0,
            key: self.identity.1,
            incarnation: self.incarnation,
            number,
            place: open.segment_use,
            first_row,
            height: batch_height,
            members,
            previous: self.previous,
            acknowledged_through: self.durable,
            heads: self.heads.records(),
            entries: std::mem::take(&mut self.spares.entries),
        };
        let settling = self.spares.settling.pop().unwrap_or_default();
        let (Assembly { settling: items, .. }, checksum) =
            Assembly::of(&header, (entries, records.drain(..)), settling, &mut stripe.header);
        self.spares.records.push(records);
        let segment = open.segment_use.segment;
        self.in_flight.push_back(InFlight {
            number,
            written: false,
            items,
            trackers,
            queue,
            began: now,
            bulk_blocks,
            is_alone,
        });
        if queue == FOREGROUND {
            (self.last_foreground, self.foreground_at) = (number, now);
        }
        self.next_number += 1;
        self.previous = checksum;
        self.proven = self.durable;
        self.heads.advance(head, open, &header);
        segments.note_batch(segment, number);
        let blocks = u64::from(first_row + batch_height - open.row) * open.stripe.data_columns() as u64;
        let part = if is_staged { Part::Head } else { Part::All };
        self.spares.entries = header.entries;
        Built { number, place: (segment, first_row), part, is_linked, blocks }
    }
}

/// The largest page of common databases.
const LONE_BLOCKS: usize = 4;

/// Hosts that have not written for this long wait for nothing.
const HOSTS_PAUSED: Duration = Duration::from_secs(1);

/// Fewer moves take hardly longer to write than a header alone.
const MIN_STAGED_BLOCKS: usize = 16;

/// The number of queued blocks that justifies starting a batch while another is being written.
const OVERLAP_BLOCKS: usize = 64;
/// Maximum blocks, including the header, in a batch of moves that is not staged while hosts write. Batches settle in
/// order, so host batches wait behind it.
const CONCURRENT_MOVE_BLOCKS: usize = 96;
/// The same where saving space matters more than the cleaner's speed: one header block and the moves that it can list.
/// Moves also stay queued longer, and replace more of the padding in host batches.
const SHORT_MOVE_BLOCKS: usize = 1 + ENTRIES_IN_FIRST_BLOCK - MAC_ENTRIES;
const _: () = assert!(SHORT_MOVE_BLOCKS >= MAX_SLOTS);
/// The height of a batch on hard disks, if enough is queued: 1 MiB takes about as long to transfer as to seek to.
const TALL_ROWS: usize = 256;
/// Hosts count as writing if one of this many latest batches was a foreground batch.
const RECENT_BATCHES: u64 = 4;
