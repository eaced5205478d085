//! Checkpoints: the segment table, the volumes and the map, written to dedicated segments.
//!
//! A checkpoint lets replay start after batch P. It first flushes all settled records to an SSTable; the segment table and the
//! manifest are then captured at the same instant, and the volumes last. All may be newer than P, because replay is idempotent.
//!
//! A checkpoint takes effect when the superblock generation that names it is durable. Only then are segments freed:
//! those that were empty at P and end before it, and those of the previous checkpoint.
//!
//! Most checkpoints have only the changes to the segment table (`saved_table`). They keep their base.

mod legacy;
mod stream;
mod tables;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::future::OptionFuture;
use futures::lock::{Mutex, MutexLockFuture};

use gemel_array::SegmentIndex;
use gemel_array::mutant::{self, Mutant};
use gemel_format::batch::SegmentUse;
use gemel_format::root::{CheckpointReference, Root};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::io::log::Log;
use crate::state::codec::{CapturedTable, encode_end, encode_sharers, encode_volumes};
use crate::state::contents::Contents;
use crate::state::holes::HoleRetention;
use crate::state::space::Space;
use gemel_segments::Segments;
use stream::CheckpointWriter;

pub(crate) use stream::{LoadError, load};

part! {
    /// The owner of the checkpoints' state: whether one is being written, and where replay starts.
    pub(crate) struct Checkpoints {
        // Serializes checkpoints: each frees the segments that only the previous one needed.
        writing: Mutex<()>,
        // Serializes merge steps, which compaction and checkpoints both run.
        merging: Mutex<()>,
        /// The running merge step is part of a checkpoint.
        is_merge_after_flush: Cell<bool>,
        base: RefCell<Option<Rc<Base>>>,
        /// The last attempt to write pages has failed.
        have_pages_failed: Cell<bool>,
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
        self.write_with(Need::Whole).await
    }

    /// The same, but it may depend on a base.
    pub(crate) async fn write_changes(self: &Rc<Self>) -> Result<(), StoreError> {
        self.write_with(Need::Changes).await
    }

    pub(crate) async fn write_with(self: &Rc<Self>, need: Need) -> Result<(), StoreError> {
        let (_one_at_a_time, may_use_base) = (self.lock().await, need != Need::Whole);
        // An attempt that fails halfway leaves a frozen memtable or a table, and the next one needs more space.
        let has_room = || self.space.has_room_for_checkpoint() || !self.segments.is_discarding();
        self.env.progress.until(|| has_room() || self.env.is_stopped()).await;
        // The checkpoint that closes the pool is the last.
        if may_use_base && self.env.is_stopped() {
            return Err(StoreError::Offline);
        }
        let position = self.log.position();
        let log_bytes = self.log.log_bytes();
        self.log.until_durable(position.last_number).await;
        if self.env.is_stopped() && self.log.durable() < position.last_number {
            return Err(StoreError::Offline);
        }
        let (has_pages, flushes) = (self.needs_pages(), !self.postpones_flush());
        if need == Need::Flush && !flushes {
            return Err(StoreError::OutOfSpace);
        }
        self.have_pages_failed.take();
        let mut releasable = self.segments.releasable(position.last_number);
        let passed = {
            let mut contents = self.contents.borrow_mut();

            contents.volumes.for_each_mut(|_, volume| volume.begin_checkpoint());
            let passed: Vec<_> = contents.volumes.iter().map(|(id, volume)| (*id, volume.newest)).collect();
            flushes.then(|| contents.tree().freeze());
            passed
        };
        let early = mutant::is(Mutant::SegmentsBeforeTablesInCheckpoint)
            .then(|| CapturedTable::of(&self.contents.borrow(), &self.segments.table(), &releasable));
        if flushes {
            self.flush_map().await?;
        }
        // The saved live counts must be those of the saved tables.
        self.release_deferred().await;
        self.add_released(&mut releasable, position.last_number);
        let (map, head) = (self.map(), self.capture(&releasable, early));
        let (mut retired, segments) =
            (map.tables().retire(map.tree.take_retired()), self.space.checkpoint_segments());
        if mutant::is(Mutant::ReuseBeforeCheckpoint) {
            self.release(std::mem::take(&mut releasable), &[]);
        }
        let written = match OptionFuture::from(has_pages.then(|| self.write_pages(&head.table))).await {
            Some(Ok(written)) => written,
            Some(Err(error)) if !flushes => return Err(error),
            _ => self.write_stream(head, may_use_base).await?,
        };
        self.env.array.flush().await.map_err(|_| StoreError::Offline)?;

        let late = mutant::is(Mutant::CheckpointPositionAfterMap);
        let position = if late { self.log.position() } else { position };
        let root = Root { checkpoint: Some(written.reference), replay: Some(position), joints: Vec::new() };
        let encoded = self.log.authenticator().encode_root(&root);
        self.env.array.commit(encoded).await.map_err(|_| StoreError::Offline)?;
        self.replay_from.set(position.last_number);
        self.log.note_checkpoint(log_bytes);
        self.space.note_checkpoint(segments);
        self.base.replace(written.base);
        for (volume, newest) in passed {
            if let Some(volume) = self.contents.borrow_mut().volumes.get_mut(&volume) {
                volume.passed = newest;
            }
        }
        add(&self.env.statistics.checkpoints, 1);
        tracing::debug!(runs = map.tree.run_count(), "wrote a checkpoint");
        if mutant::is(Mutant::TablesFreedTooEarly) {
            retired = map.tables().retire(map.tree.take_retired());
        }
        releasable.extend(map.tables().forget_retired(retired));
        self.release(releasable, &written.segments);
        Ok(())
    }

    /// Adds the segments whose last references flushes and merges have released meanwhile. Replay may refer to shared blocks.
    fn add_released(&self, releasable: &mut Vec<SegmentIndex>, replay_from: u64) {
        let table = self.segments.table();
        let is_released = |index: &SegmentIndex| {
            table.get(*index).live_blocks == 0 && table.sharers().of(*index).next().is_none()
        };
        releasable.extend(self.segments.releasable(replay_from).into_iter().filter(is_released));
        releasable.sort_unstable();
        releasable.dedup();
    }

    fn capture(&self, releasable: &[SegmentIndex], early: Option<CapturedTable>) -> Head {
        let (contents, mut map) = (self.contents.borrow(), Vec::new());
        let table = early.unwrap_or_else(|| CapturedTable::of(&contents, &self.segments.table(), releasable));
        contents.map.tables().save(&contents.tree().tables(), &mut map);
        map.extend(contents.tree().manifest().into_iter().flatten());
        Head { table, map }
    }

    async fn write_stream(self: &Rc<Self>, head: Head, may_use_base: bool) -> Result<Written, StoreError> {
        if !self.is_told_to_keep_pages() {
            self.set_pages_bytes(None);
        }
        let keeps_base = self.env.array.is_whole();
        let base = self.base.borrow().clone().filter(|base| {
            let is_worthwhile = base.budget_bytes.get() > 0 && self.space.has_room_for_changes();
            may_use_base && keeps_base && is_worthwhile && head.table.is_like(&base.table)
        });
        let mut table_bytes = 0;
        self.space.set_keeps_base(base.is_some());
        let written = self.write_around(async |writer| {
            table_bytes = self.write_table(writer, &head, base.as_deref()).await?;
            writer.put(&head.map).await
        });
        let written = written.await;
        self.space.set_keeps_base(false);
        let Written { reference, mut segments, .. } = written?;
        let base = match base {
            Some(base) => {
                base.budget_bytes.update(|left| left.saturating_sub(table_bytes));
                segments.extend(base.segments.iter().filter(|_| !mutant::is(Mutant::BaseFreed)));
                base
            }
            None => Rc::new(Base {
                table: head.table,
                reference,
                segments: segments.clone(),
                budget_bytes: Cell::new(table_bytes),
            }),
        };
        Ok(Written { reference, segments, base: keeps_base.then_some(base) })
    }

    /// Writes a stream of what `begin` writes and the volumes. After an error, its segments are free again.
    async fn write_around(
        self: &Rc<Self>,
        begin: impl AsyncFnOnce(&mut CheckpointWriter) -> Result<(), StoreError>,
    ) -> Result<Written, StoreError> {
        let (mut writer, mut end) = (CheckpointWriter::new(self.clone()), Vec::new());
        let writing = async {
            begin(&mut writer).await?;
            encode_volumes(&mut end, &self.contents.borrow());
            encode_sharers(&mut end, &self.segments.table());
            encode_end(&mut end);
            writer.put(&end).await?;
            writer.finish().await
        };
        let reference = writing.await.inspect_err(|_| writer.abandon())?;
        Ok(Written { reference, segments: writer.used, base: None })
    }

    /// Writes the segment table or its changes, and returns their size.
    async fn write_table(
        &self,
        writer: &mut CheckpointWriter,
        head: &Head,
        base: Option<&Base>,
    ) -> Result<usize, StoreError> {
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
        Ok(table_bytes)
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

/// What the caller needs of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Whole,
    Changes,
    Flush,
}

/// The part of a stream that is captured at one instant.
struct Head {
    table: CapturedTable,
    /// The locations of the SSTables, and the manifest.
    map: Vec<u8>,
}

/// A stream that has been written.
struct Written {
    reference: CheckpointReference,
    /// Its segments, and those of its base.
    segments: Vec<SegmentUse>,
    /// The base for the next checkpoint.
    base: Option<Rc<Base>>,
}

/// Pieces of the segment table that are encoded before yielding to other tasks.
const PIECES_PER_SLICE: usize = 64;
