//! Checkpoints: the segment table, the volumes and the map, written to dedicated segments.
//!
//! A checkpoint lets replay start after batch P. An on-disk map first flushes all settled records to an SSTable; the
//! segment table and the manifest are then captured at the same instant. The pages of an in-memory map are captured
//! while the log advances, so some are newer than P. Replay from P corrects that, because applying log records is
//! idempotent.
//!
//! The volumes and their snapshots are captured last. If a page keeps a version for a snapshot, that snapshot therefore
//! follows in the stream, unless it was deleted in the meantime. In that case nothing of it remains after replay.
//!
//! A checkpoint takes effect when the superblock generation that names it is durable. Only then are segments freed:
//! those that were empty at P and end before it, and those of the previous checkpoint.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures::lock::{Mutex, MutexLockFuture};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, MemberSet, SegmentIndex, Tier};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};

use super::batch::{BatchHeader, BatchKind, Content, Entry, HEADS, HeadRecord, SegmentUse, height};
use super::changes::HoleRetention;
use super::checkpoint_codec::{CapturedTable, Decoder, encode_end, encode_sharers, encode_volumes};

use super::contents::Contents;
use super::headers::memberships;
use super::image::SegmentImage;
use super::log::MAX_BATCH_BLOCKS;
use super::mac::MAC_ENTRIES;
use super::map::lsm::TreeOptions;
use super::map::{Map, SavePosition};
use super::root::{CheckpointReference, Root};
use super::segments::{SegmentState, SegmentTable};
use super::shape::Shape;
use super::shared::Shared;
use super::statistics::add;
use super::stripe::{NewStripe, StoredStripe};
use super::tables::PoolTables;
use gemel_store_api::StoreError;

/// The owner of the checkpoints' state: whether one is being written, and how much log follows the newest.
pub(super) struct Checkpoints {
    // Serializes checkpoints: each frees the segments that only the previous one needed.
    writing: Mutex<()>,
    /// The number of the batch after which replay starts.
    replay_from: Cell<u64>,
    /// Log bytes since then.
    log_bytes: Cell<u64>,
}

impl Checkpoints {
    /// The state of a pool whose replay would start after batch `replay_from` and read `log_bytes`.
    pub(super) fn new(replay_from: u64, log_bytes: u64) -> Self {
        Self {
            writing: Mutex::default(),
            replay_from: Cell::new(replay_from),
            log_bytes: Cell::new(log_bytes),
        }
    }

    /// Waits for the checkpoint in progress. While the guard exists, none is written and no segment is freed.
    pub(super) fn lock(&self) -> MutexLockFuture<'_, ()> {
        self.writing.lock()
    }

    /// Whether a checkpoint is being written, or is held off.
    pub(super) fn is_locked(&self) -> bool {
        self.writing.try_lock().is_none()
    }

    /// The number of the batch after which recovery would start to replay.
    pub(super) fn replay_from(&self) -> u64 {
        self.replay_from.get()
    }

    /// The cost of that replay, in log bytes.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes.get()
    }

    /// Adds to the cost of replay.
    pub(super) fn add_log_bytes(&self, bytes: u64) {
        add(&self.log_bytes, bytes);
    }
}

/// Writes a checkpoint of all settled batches, and frees the segments that only the previous checkpoint needed.
pub(super) async fn write(shared: &Rc<Shared>) -> Result<(), StoreError> {
    let _one_at_a_time = shared.checkpoints.lock().await;
    let position = shared.log.position();
    let log_bytes = shared.checkpoints.log_bytes();
    let reached = || shared.log.durable() >= position.last_number || shared.is_stopped();
    shared.progress.until(reached).await;
    if shared.is_stopped() && shared.log.durable() < position.last_number {
        return Err(StoreError::Offline);
    }
    let releasable = shared.segments.releasable(position.last_number);
    let passed = {
        let mut contents = shared.contents.borrow_mut();

        contents.volumes.for_each_mut(|_, volume| volume.begin_checkpoint());
        let passed: Vec<_> = contents.volumes.iter().map(|(id, volume)| (*id, volume.newest)).collect();
        if let Some(map) = contents.tree() {
            map.tree().freeze();
        }
        passed
    };
    let early = mutant::is(Mutant::SegmentsBeforeTablesInCheckpoint)
        .then(|| CapturedTable::of(&shared.contents.borrow(), &shared.segments.table(), &releasable));
    flush_map(shared).await?;
    let (head, retired) = encode_head(shared, &releasable, early);
    let segments = shared.space.checkpoint_segments();
    let mut releasable = if mutant::is(Mutant::ReuseBeforeCheckpoint) {
        release(shared, releasable, &[]);
        Vec::new()
    } else {
        releasable
    };
    let mut writer = CheckpointWriter::new(shared.clone());
    let written = write_contents(shared, &mut writer, head).await;
    let reference = match written {
        Ok(reference) => reference,
        Err(error) => {
            writer.abandon();
            return Err(error);
        }
    };
    shared.array.flush().await.map_err(|_| StoreError::Offline)?;
    let late = mutant::is(Mutant::CheckpointPositionAfterMap);
    let position = if late { shared.log.position() } else { position };
    let root = Root { checkpoint: Some(reference), replay: Some(position), joints: Vec::new() };
    let encoded = shared.log.authenticator().encode_root(&root);
    shared.array.commit(encoded).await.map_err(|_| StoreError::Offline)?;
    shared.checkpoints.replay_from.set(position.last_number);
    shared.checkpoints.log_bytes.update(|bytes| bytes - log_bytes);
    shared.space.note_checkpoint(segments);
    for (volume, newest) in passed {
        if let Some(volume) = shared.contents.borrow_mut().volumes.get_mut(&volume) {
            volume.passed = newest;
        }
    }
    add(&shared.statistics.checkpoints, 1);
    if let Some(map) = shared.contents.borrow().tree() {
        let retired = match mutant::is(Mutant::TablesFreedTooEarly) {
            true => map.tables().retire(map.tree().take_retired()),
            false => retired,
        };
        releasable.extend(map.tables().forget_retired(retired));
    }
    release(shared, releasable, &writer.used);
    Ok(())
}

/// Flushes the frozen memtables of an on-disk map to SSTables.
async fn flush_map(shared: &Rc<Shared>) -> Result<(), StoreError> {
    loop {
        let flushing = match shared.contents.borrow().tree() {
            Some(map) => map.tree().flush(),
            None => return Ok(()),
        };
        let Some(step) = flushing.await? else { return Ok(()) };
        shared.contents.borrow_mut().apply_merge_step(&step, &mut shared.segments.references());
    }
}

/// Encodes the part of the stream that must be captured atomically: the segments with their live counts, and the map's
/// SSTables. Also returns how many SSTables the map had retired by then.
fn encode_head(shared: &Shared, releasable: &[SegmentIndex], early: Option<CapturedTable>) -> (Head, usize) {
    let mut contents = shared.contents.borrow_mut();
    let table = early.unwrap_or_else(|| CapturedTable::of(&contents, &shared.segments.table(), releasable));
    let (mut bytes, mut retired) = (Vec::new(), 0);
    if let Some(map) = contents.tree() {
        retired = map.tables().retire(map.tree().take_retired());
        map.tables().save(&map.tree().tables(), &mut bytes);
    }
    let next = save_piece(&shared.holes, &mut contents, SavePosition::START, &mut bytes);
    (Head { table, bytes, next }, retired)
}

/// The beginning of a stream, and the position at which saving the map continues.
struct Head {
    table: CapturedTable,
    bytes: Vec<u8>,
    next: Option<SavePosition>,
}

fn save_piece(
    holes: &HoleRetention,
    contents: &mut Contents,
    from: SavePosition,
    piece: &mut Vec<u8>,
) -> Option<SavePosition> {
    let Contents { map, volumes, .. } = contents;
    map.save(from, |volume, hole| holes.may_forget(volumes, volume, hole), piece)
}

async fn write_contents(
    shared: &Rc<Shared>,
    writer: &mut CheckpointWriter,
    head: Head,
) -> Result<CheckpointReference, StoreError> {
    for piece in head.table {
        writer.put(&piece).await?;
    }
    writer.put(&head.bytes).await?;
    let (mut next, mut piece) = (head.next, Vec::new());
    while let Some(from) = next {
        piece.clear();
        next = save_piece(&shared.holes, &mut shared.contents.borrow_mut(), from, &mut piece);
        writer.put(&piece).await?;
    }
    piece.clear();
    encode_volumes(&mut piece, &shared.contents.borrow());
    encode_sharers(&mut piece, &shared.segments.table());
    encode_end(&mut piece);
    writer.put(&piece).await?;
    writer.finish().await
}

/// Frees the `releasable` segments, except those that the new checkpoint has `used`.
fn release(shared: &Shared, mut releasable: Vec<SegmentIndex>, used: &[SegmentUse]) {
    releasable.retain(|segment| used.iter().all(|used| used.segment != *segment));
    shared.segments.free(releasable, &shared.array, shared.options.discard.then_some(&shared.runtime));
}

/// Splits the byte stream of a checkpoint into batches.
struct CheckpointWriter {
    shared: Rc<Shared>,
    identity: u64,
    pending: Vec<u8>,
    blocks_written: u64,
    number: u64,
    previous: Crc32,
    first: Option<SegmentUse>,
    current: Option<(SegmentUse, MemberSet, u32)>,
    next: Option<SegmentUse>,
    used: Vec<SegmentUse>,
}

impl CheckpointWriter {
    fn new(shared: Rc<Shared>) -> Self {
        // Every counter repeats after a crash, and a header of the interrupted checkpoint may remain on a failed disk.
        let identity = shared.runtime.random() >> 1;
        Self {
            shared,
            identity,
            pending: Vec::new(),
            blocks_written: 0,
            number: 0,
            previous: Crc32(0),
            first: None,
            current: None,
            next: None,
            used: Vec::new(),
        }
    }

    async fn put(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        for piece in bytes.chunks(MAX_BATCH_BLOCKS * BLOCK_SIZE) {
            self.pending.extend_from_slice(piece);
            while self.pending.len() >= MAX_BATCH_BLOCKS * BLOCK_SIZE {
                self.write_batch().await?;
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<CheckpointReference, StoreError> {
        while !self.pending.is_empty() {
            self.write_batch().await?;
        }
        if let Some(unused) = self.next.take() {
            self.used.retain(|used| *used != unused);
            self.shared.segments.abandon(unused.segment);
        }
        let Some(first) = self.first else { return Err(StoreError::Offline) };
        Ok(CheckpointReference { identity: self.identity, first, batches: self.number })
    }

    /// Frees the segments of a checkpoint that could not be completed.
    fn abandon(&mut self) {
        self.used.drain(..).for_each(|used| self.shared.segments.abandon(used.segment));
    }

    async fn write_batch(&mut self) -> Result<(), StoreError> {
        let rows = self.shared.array.geometry().rows;
        let (place, members, first_row) = self.next_rows(rows)?;
        let layout = self.shared.array.parity().stripe(place.segment, members, self.number);
        let columns = layout.data_columns();
        let mut count = self.pending.len().div_ceil(BLOCK_SIZE).min(MAX_BATCH_BLOCKS);
        while height(MAC_ENTRIES + count, count, columns) > (rows - first_row) as usize {
            count -= 1;
        }
        let payloads = self.take_blocks(count);
        let pages = payloads.iter().map(|block| self.page_entry(block));
        let entries: Vec<Entry> =
            [Shape::default().with_layout(layout).entry()].into_iter().chain(pages).collect();
        let batch_height = height(entries.len(), count, columns) as u32;
        let mut heads = [HeadRecord::default(); HEADS];
        heads[0] = HeadRecord { current: Some(place), next: self.next };
        let header = BatchHeader {
            kind: BatchKind::Checkpoint,
            pool: self.shared.array.pool(),
            key: self.shared.array.log_key(),
            incarnation: self.identity,
            number: self.number,
            place,
            first_row,
            height: batch_height,
            members,
            previous: self.previous,
            acknowledged_through: 0,
            heads,
            entries,
        };
        let authenticator = self.shared.log.authenticator();
        let (stripe, checksum) = NewStripe::new(authenticator, &header, payloads);
        let stripe = stripe.into_columns(&*self.shared.runtime).await;

        add(&self.shared.statistics.checkpoint_blocks, u64::from(batch_height) * columns as u64);
        let written = self.shared.array.write_stripe(place.segment, first_row, layout, stripe).await;
        written.map_err(|_| StoreError::Offline)?;
        self.number += 1;
        self.previous = checksum;
        self.current = Some((place, members, first_row + batch_height));
        Ok(())
    }

    /// Finds a segment with space for at least one block.
    fn next_rows(&mut self, rows: u32) -> Result<(SegmentUse, MemberSet, u32), StoreError> {
        if self.shared.array.is_offline() {
            return Err(StoreError::Offline); // there may be no disks left to stripe across
        }
        if let Some(current) = self.current.filter(|(_, members, row)| {
            height(1, 1, self.shared.array.parity().data_columns(*members)) <= (rows - row) as usize
        }) {
            return Ok(current);
        }
        let members = self.shared.space.members_for_writing();
        let mut take = || {
            let taken = self.shared.segments.allocate(Tier::Capacity, SegmentState::Checkpoint, members);
            let taken = taken.ok_or(StoreError::OutOfSpace)?;
            self.used.push(taken);
            Ok::<_, StoreError>(taken)
        };
        let place = match self.next.take() {
            Some(next) => next,
            None => take()?,
        };
        self.next = Some(take()?);
        self.shared.segments.open(place.segment, members);
        self.first.get_or_insert(place);
        Ok((place, members, 0))
    }

    fn take_blocks(&mut self, count: usize) -> Vec<Bytes> {
        let length = self.pending.len().min(count * BLOCK_SIZE);
        let mut buffer = AlignedBuf::zeroed(count * BLOCK_SIZE);
        buffer[..length].copy_from_slice(&self.pending[..length]);
        self.pending.drain(..length);
        let bytes = buffer.freeze();
        (0..count).map(|n| bytes.slice(n * BLOCK_SIZE..(n + 1) * BLOCK_SIZE)).collect()
    }

    fn page_entry(&mut self, block: &Bytes) -> Entry {
        let address = BlockAddress(self.blocks_written);
        self.blocks_written += 1;
        let content = Content::Page { checksum: Crc32::of(block) };
        Entry { volume: VolumeId(0), address, version: Version::default(), content }
    }
}

/// Why a checkpoint could not be read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LoadError {
    #[error("batch {batch} of the checkpoint is damaged and cannot be reconstructed from parity")]
    Damaged { batch: u64 },
    #[error("the array is offline")]
    Offline,
}

/// Reads a checkpoint, and marks the segments that it occupies.
pub(super) async fn load(
    array: &Array,
    reference: &CheckpointReference,
    tables: &PoolTables,
    options: &TreeOptions,
) -> Result<(Contents, SegmentTable), LoadError> {
    let tree = Some((tables.clone(), options.clone()));
    let mut decoder = Decoder::new(array.geometry(), tree);
    let mut used = Vec::new();
    let mut next = Some(reference.first);
    let mut number = 0;
    while number < reference.batches {
        let damaged = LoadError::Damaged { batch: number };
        let place = next.take().ok_or(damaged)?;
        let image = SegmentImage::read(array, place.segment).await.map_err(|_| LoadError::Offline)?;
        let accept = |header: &BatchHeader| {
            header.kind == BatchKind::Checkpoint
                && header.incarnation == reference.identity
                && header.place == place
        };
        let batches = image.batches(&memberships(array, place.segment), accept);
        // The segment table in the checkpoint predates the checkpoint's own segments.
        let members = batches.first().map_or(array.slots(Tier::Capacity), |header| header.members);
        used.push((place, members));
        for header in batches {
            if header.number != number || number == reference.batches {
                break;
            }
            let damaged = LoadError::Damaged { batch: number };
            for block in
                StoredStripe::new(&header, &image.blocks()).payload(image.authenticator()).ok_or(damaged)?
            {
                decoder.feed(&block).map_err(|_| damaged)?;
            }
            number += 1;
            next = header.heads[0].next;
        }
        if next.is_none() && number < reference.batches {
            return Err(LoadError::Damaged { batch: number });
        }
    }
    let (contents, mut segments) = decoder.finish().ok_or(LoadError::Damaged { batch: number })?;
    for (place, members) in used {
        segments.observe(place, members, 0);
        segments.get_mut(place.segment).state = SegmentState::Checkpoint;
    }
    Ok((contents, segments))
}
