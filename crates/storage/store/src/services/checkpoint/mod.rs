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
//!
//! In a large pool, most checkpoints have only the changes to the segment table (`saved_table`). They keep their base.

mod stream;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::lock::{Mutex, MutexLockFuture};

use gemel_array::SegmentIndex;
use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::LARGE_FORMAT;
use gemel_format::batch::SegmentUse;
use gemel_format::root::{CheckpointReference, Root};
use gemel_map::{Map, SavePosition};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::mutant::{Mutant as OwnMutant, is as is_own};
use crate::base::part;
use crate::base::statistics::add;
use crate::io::log::Log;
use crate::state::codec::{CapturedTable, encode_end, encode_sharers, encode_volumes};
use crate::state::contents::Contents;
use crate::state::holes::HoleRetention;
use crate::state::segments::Segments;
use crate::state::space::Space;
use stream::CheckpointWriter;

pub(crate) use stream::{LoadError, load};

part! {
    /// The owner of the checkpoints' state: whether one is being written, and where replay starts.
    pub(crate) struct Checkpoints {
        // Serializes checkpoints: each frees the segments that only the previous one needed.
        writing: Mutex<()>,
        base: RefCell<Option<Rc<Base>>>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, holes: HoleRetention,
        log: Log,
    }
    given { replay_from: Cell<u64> }
}

/// The last checkpoint that has the whole segment table.
struct Base {
    table: CapturedTable,
    reference: CheckpointReference,
    segments: Vec<SegmentUse>,
    /// What later checkpoints may still spend on changes. Once that is as much as the table took, a new base costs less.
    budget_bytes: Cell<usize>,
}

impl Checkpoints {
    /// Waits for the checkpoint in progress. While the guard exists, none is written and no segment is freed.
    pub(crate) fn lock(&self) -> MutexLockFuture<'_, ()> {
        self.writing.lock()
    }

    /// Whether a checkpoint is being written, or is held off.
    pub(crate) fn is_locked(&self) -> bool {
        self.writing.try_lock().is_none()
    }

    /// The number of the batch after which recovery would start to replay.
    pub(crate) fn replay_from(&self) -> u64 {
        self.replay_from.get()
    }

    /// Writes a checkpoint of all settled batches, and frees the segments that only the previous checkpoint needed. It
    /// depends on no earlier one.
    pub(crate) async fn write(self: &Rc<Self>) -> Result<(), StoreError> {
        self.write_with(false).await
    }

    /// The same, but it may depend on a base.
    pub(crate) async fn write_changes(self: &Rc<Self>) -> Result<(), StoreError> {
        self.write_with(true).await
    }

    async fn write_with(self: &Rc<Self>, may_use_base: bool) -> Result<(), StoreError> {
        let _one_at_a_time = self.lock().await;
        let position = self.log.position();
        let log_bytes = self.log.log_bytes();
        let reached = || self.log.durable() >= position.last_number || self.env.is_stopped();
        self.env.progress.until(reached).await;
        if self.env.is_stopped() && self.log.durable() < position.last_number {
            return Err(StoreError::Offline);
        }
        let releasable = self.segments.releasable(position.last_number);
        let passed = {
            let mut contents = self.contents.borrow_mut();

            contents.volumes.for_each_mut(|_, volume| volume.begin_checkpoint());
            let passed: Vec<_> = contents.volumes.iter().map(|(id, volume)| (*id, volume.newest)).collect();
            if let Some(map) = contents.tree() {
                map.tree().freeze();
            }
            passed
        };
        let early = mutant::is(Mutant::SegmentsBeforeTablesInCheckpoint)
            .then(|| CapturedTable::of(&self.contents.borrow(), &self.segments.table(), &releasable));
        self.flush_map().await?;
        let (head, retired) = self.encode_head(&releasable, early);
        let segments = self.space.checkpoint_segments();
        let mut releasable = if mutant::is(Mutant::ReuseBeforeCheckpoint) {
            self.release(releasable, &[]);
            Vec::new()
        } else {
            releasable
        };
        let keeps_base = self.space.pool.is_large() && self.env.array.is_whole();
        let base = self.base.borrow().clone().filter(|base| {
            let is_worthwhile = base.budget_bytes.get() > 0 && self.space.has_room_for_changes();
            may_use_base && keeps_base && is_worthwhile && head.table.is_like(&base.table)
        });
        let mut writer = CheckpointWriter::new(self.clone());
        let written = self.write_contents(&mut writer, (&head, base.as_deref())).await;
        let (reference, table_bytes) = match written {
            Ok(written) => written,
            Err(error) => {
                writer.abandon();
                return Err(error);
            }
        };
        self.env.array.flush().await.map_err(|_| StoreError::Offline)?;
        if head.is_extended
            || base.is_some()
            || self.contents.borrow().volumes.values().any(|state| state.backlog.is_some())
        {
            self.env.array.require_format(LARGE_FORMAT).await.map_err(|_| StoreError::Offline)?;
        }
        let late = mutant::is(Mutant::CheckpointPositionAfterMap);
        let position = if late { self.log.position() } else { position };
        let root = Root { checkpoint: Some(reference), replay: Some(position), joints: Vec::new() };
        let encoded = self.log.authenticator().encode_root(&root);
        self.env.array.commit(encoded).await.map_err(|_| StoreError::Offline)?;
        self.replay_from.set(position.last_number);
        self.log.note_checkpoint(log_bytes);
        self.space.note_checkpoint(segments, keeps_base);
        let mut used = writer.used;
        if let Some(base) = base {
            base.budget_bytes.update(|left| left.saturating_sub(table_bytes));
            used.extend(base.segments.iter().filter(|_| !is_own(OwnMutant::BaseFreed)));
        } else {
            let base = Base {
                table: head.table,
                reference,
                segments: used.clone(),
                budget_bytes: Cell::new(table_bytes),
            };
            self.base.replace(keeps_base.then(|| Rc::new(base)));
        }
        for (volume, newest) in passed {
            if let Some(volume) = self.contents.borrow_mut().volumes.get_mut(&volume) {
                volume.passed = newest;
            }
        }
        add(&self.env.statistics.checkpoints, 1);
        if let Some(map) = self.contents.borrow().tree() {
            let retired = match mutant::is(Mutant::TablesFreedTooEarly) {
                true => map.tables().retire(map.tree().take_retired()),
                false => retired,
            };
            releasable.extend(map.tables().forget_retired(retired));
        }
        self.release(releasable, &used);
        Ok(())
    }

    /// Flushes the frozen memtables of an on-disk map to SSTables.
    async fn flush_map(self: &Rc<Self>) -> Result<(), StoreError> {
        loop {
            let flushing = match self.contents.borrow().tree() {
                Some(map) => map.tree().flush(),
                None => return Ok(()),
            };
            let Some(step) = flushing.await? else { return Ok(()) };
            self.contents.borrow_mut().apply_merge_step(&step, &mut self.segments.references());
            // Writes may have been waiting for the memtable.
            self.env.work.notify();
        }
    }

    /// Encodes the part of the stream that must be captured atomically: the segments with their live counts, and the map's
    /// SSTables. Also returns how many SSTables the map had retired by then.
    fn encode_head(&self, releasable: &[SegmentIndex], early: Option<CapturedTable>) -> (Head, usize) {
        let mut contents = self.contents.borrow_mut();
        let table = early.unwrap_or_else(|| CapturedTable::of(&contents, &self.segments.table(), releasable));
        let (mut bytes, mut retired) = (Vec::new(), 0);
        if let Some(map) = contents.tree() {
            retired = map.tables().retire(map.tree().take_retired());
            map.tables().save(&map.tree().tables(), &mut bytes);
        }
        let next = save_piece(&self.holes, &mut contents, SavePosition::START, &mut bytes);
        let is_extended = contents.tree().is_some_and(|map| map.tree().is_extended());
        (Head { table, bytes, next, is_extended }, retired)
    }

    /// Also returns the bytes that the segment table took.
    async fn write_contents(
        self: &Rc<Self>,
        writer: &mut CheckpointWriter,
        (head, base): (&Head, Option<&Base>),
    ) -> Result<(CheckpointReference, usize), StoreError> {
        let pieces: Box<dyn Iterator<Item = Vec<u8>>> = match base {
            Some(base) => Box::new(head.table.changes(&base.table, base.reference)),
            None => Box::new(head.table.pieces()),
        };
        let mut table_bytes = 0;
        for (number, piece) in pieces.enumerate() {
            table_bytes += piece.len();
            writer.put(&piece).await?;
            if number % PIECES_PER_SLICE == PIECES_PER_SLICE - 1 {
                self.env.runtime.give_way().await;
            }
        }
        writer.put(&head.bytes).await?;
        let (mut next, mut piece) = (head.next, Vec::new());
        while let Some(from) = next {
            piece.clear();
            next = save_piece(&self.holes, &mut self.contents.borrow_mut(), from, &mut piece);
            writer.put(&piece).await?;
        }
        piece.clear();
        encode_volumes(&mut piece, &self.contents.borrow());
        encode_sharers(&mut piece, &self.segments.table());
        encode_end(&mut piece);
        writer.put(&piece).await?;
        Ok((writer.finish().await?, table_bytes))
    }

    /// Frees the `releasable` segments, except those that the new checkpoint has `used`.
    fn release(&self, mut releasable: Vec<SegmentIndex>, used: &[SegmentUse]) {
        releasable.retain(|segment| used.iter().all(|used| used.segment != *segment));
        self.segments.free(
            releasable,
            &self.env.array,
            self.env.options.discard.then_some(&self.env.runtime),
        );
    }
}

/// The beginning of a stream, and the position at which saving the map continues.
struct Head {
    table: CapturedTable,
    bytes: Vec<u8>,
    next: Option<SavePosition>,
    /// Whether the map's records need pool format 7. Compressed blocks have raised the format when they were written.
    is_extended: bool,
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

/// Pieces of the segment table that are encoded before yielding to other tasks.
const PIECES_PER_SLICE: usize = 64;
