//! The steps that write the map's tables: flushes and merges. A checkpoint makes them durable, and frees their inputs.

use std::ops::Range;

use gemel_array::superblock::LARGE_FORMAT;
use gemel_base::units::{Version, VolumeId};
use gemel_map::lsm::Key;
use gemel_store_api::StoreError;

use super::Checkpoints;
use crate::state::map::StoreMap;

impl Checkpoints {
    /// Runs a step of the merges that are due. Returns false if there are none, or `has_room` fails when its turn has come.
    pub(crate) async fn merge(&self, has_room: impl Fn() -> bool) -> Result<bool, StoreError> {
        let (_turn, map) = (self.merging.lock().await, self.map());
        if !map.tree.has_merges() && map.tree.run_count() > 1 && self.space.are_tables_crowded(1) {
            map.tree.begin_bottom_merge();
        }
        if !has_room() {
            return Ok(false);
        }
        let step = map.tree.merge(self.may_forget()).await?;
        Ok(step.map(|step| map.apply_merge_step(&step, &mut self.segments.references())).is_some())
    }

    /// Merges the first of `keys`, and returns the key that it has reached.
    pub(crate) async fn merge_range(&self, keys: Range<Key>) -> Result<Key, StoreError> {
        let (_turn, map) = (self.merging.lock().await, self.map());
        if !self.space.has_room_to_merge() {
            return Err(StoreError::OutOfSpace);
        }
        let (step, reached) = map.tree.merge_range(keys, self.may_forget()).await?;
        map.apply_merge_step(&step, &mut self.segments.references());
        Ok(reached)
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
            map.apply_merge_step(&step, &mut self.segments.references());
            // Writes may have been waiting for the memtable.
            self.env.work.notify();
        }
        for _ in (0..MAX_STEPS).take_while(|_| self.space.are_tables_crowded(0)) {
            // Compaction meets the same error, and handles it.
            if self.merge(|| self.space.has_room_for_step(0)).await != Ok(true) {
                break;
            }
        }
        Ok(())
    }

    /// The map, set to the format that may be written now.
    pub(super) fn map(&self) -> StoreMap {
        let map = self.contents.borrow().map.clone();
        map.tree.allow_hints(self.env.array.allows(LARGE_FORMAT));
        map
    }

    pub(super) fn may_forget(&self) -> impl Fn(VolumeId, Version) -> bool {
        |volume, hole| self.holes.may_forget(&self.contents.borrow().volumes, volume, hole)
    }
}

/// Maximum merge steps for which a checkpoint waits.
const MAX_STEPS: usize = 4;
