//! The steps that write the map's tables: flushes and merges. A checkpoint makes them durable, and frees their inputs.

use std::ops::Range;

use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};
use gemel_map::lsm::{Key, table_blocks};
use gemel_space::{PoolState, Step};
use gemel_store_api::StoreError;

use super::Checkpoints;
use crate::state::map::StoreMap;

impl Checkpoints {
    /// Runs a step of the merges that are due. Returns false if there are none, or no space when its turn has come. `is_flushed`
    /// means that the checkpoint which frees its inputs has flushed already.
    pub(crate) async fn merge(&self, is_flushed: bool) -> Result<bool, StoreError> {
        let (_turn, map) = (self.merging.lock().await, self.map());
        self.is_merge_after_flush.set(is_flushed);
        if !map.tree.has_merges() && map.tree.run_count() > 1 && self.space.are_tables_crowded(1) {
            map.tree.begin_bottom_merge();
        }
        let has_room = || match is_flushed {
            true => self.space.has_room_for_step(Step::Ordinary, 0),
            false => self.space.has_room_to_merge(Step::Ordinary),
        };
        if !map.tree.has_merges() || !has_room() {
            return Ok(false);
        }
        let was_merging_oldest = map.tree.is_merging_oldest();
        let step = map.tree.merge(self.may_forget()).await?;
        if was_merging_oldest && !map.tree.is_merging_oldest() {
            // `make cost` counts from one of these records to another.
            tracing::debug!(runs = map.tree.run_count(), "merged the map into its oldest run");
        }
        let Some(step) = step else { return Ok(false) };
        map.defer_release(&step);
        self.release_deferred().await;
        Ok(true)
    }

    /// Releases the locations that flushes and merges have dropped, in slices. None is left when it returns.
    pub(super) async fn release_deferred(&self) {
        let map = self.contents.borrow().map.clone();
        while map.release(PLACES_PER_SLICE, &mut self.segments.references()) {
            self.env.next_slice().await;
        }
    }

    /// Merges the first of `keys`, and returns the key that it has reached.
    pub(crate) async fn merge_range(&self, keys: Range<Key>) -> Result<Key, StoreError> {
        let (_turn, map) = (self.merging.lock().await, self.map());
        self.is_merge_after_flush.set(false);
        if !self.space.has_room_to_merge(Step::Range) {
            return Err(StoreError::OutOfSpace);
        }
        let (step, reached) = map.tree.merge_range(keys, self.may_forget()).await?;
        map.defer_release(&step);
        self.release_deferred().await;
        Ok(reached)
    }

    /// Whether the running merge step may take a segment. It began on an estimate, and the cleaner may have taken some since. It
    /// must fail rather than take those of the next checkpoint, without which none is ever freed again.
    pub(crate) fn has_segment_for_merge(&self) -> bool {
        let pool = &self.space.pool;
        let for_flush = if self.is_merge_after_flush.get() { 0 } else { pool.tables().for_flush };
        pool.free_segments() >= self.space.checkpoint_segments() + for_flush
            || mutant::is(Mutant::MergeTakesLastSegments)
    }

    /// Whether a checkpoint or a merge step is in progress, and has taken segments that it will give back.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_locked() || self.merging.try_lock().is_none()
    }

    /// Flushes the frozen memtables. If that leaves no space for the next flush, it also merges, so that this checkpoint frees some.
    pub(super) async fn flush_map(&self) -> Result<(), StoreError> {
        let (map, pool) = (self.map(), &self.space.pool);
        let mut unflushed_bytes = pool.new_pages_bytes();
        while let Some(step) = map.tree.flush().await? {
            pool.pages_bytes.update(|pages| Some(pages? + std::mem::take(&mut unflushed_bytes)));
            map.defer_release(&step);
            // Writes may have been waiting for the memtable.
            self.env.work.notify();
        }
        for _ in (0..MAX_STEPS).take_while(|_| self.space.are_tables_crowded(0)) {
            // Compaction meets the same error, and handles it.
            if self.merge(true).await != Ok(true) {
                break;
            }
        }
        Ok(())
    }

    /// The map, set to tables that fit a new segment, which is narrower after a failure.
    pub(super) fn map(&self) -> StoreMap {
        let map = self.contents.borrow().map.clone();
        let blocks = table_blocks(&self.env.options.tree, self.space.segment_blocks());
        map.tree.resize(|options| options.table_blocks = blocks);
        map
    }

    pub(super) fn may_forget(&self) -> impl Fn(VolumeId, Version) -> bool {
        |volume, hole| self.holes.may_forget(&self.contents.borrow().volumes, volume, hole)
    }
}

const PLACES_PER_SLICE: usize = 256;

/// Maximum merge steps for which a checkpoint waits.
const MAX_STEPS: usize = 4;
