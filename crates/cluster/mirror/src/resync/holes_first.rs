//! Frees space on the replica before a resync that was interrupted resumes.
//!
//! In address order, new data may reach the replica before the holes that made room for it. A nearly full replica would
//! then run out of space at the same block in every run.
//!
//! Only holes of the first stage are sent ahead, and the cursor stays. The replica is thus in a state that an interrupted
//! sweep can leave too, and the sweep that follows treats these blocks like any others.

use std::ops::Range;

use futures::FutureExt;

use super::stages::Stages;
use super::steps::MAX_HOLE_BLOCKS;
use super::{CHUNK_BLOCKS, MAX_COPIES, ResyncError, Run};
use gemel_base::runtime::yield_now;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_store_api::{BlockWrite, Changes, LocalStore, SnapshotStore, StoreError};

impl<S: LocalStore + 'static, V: SnapshotStore + 'static> Run<'_, S, V> {
    /// Sends the holes that each part has got since its common point, and waits until the replica has them.
    pub(super) async fn send_holes_first(
        &mut self,
        parts: &[(Range<u64>, Version)],
    ) -> Result<(), ResyncError> {
        for (blocks, common) in parts {
            let mut from = Some(BlockAddress(blocks.start));
            while let Some(address) = from.filter(|from| from.0 < blocks.end) {
                let Some(changes) = self.first_stage_changes(*common, address).await? else { continue };
                for hole in changes.runs.iter().filter(|run| !run.is_mapped) {
                    let end = hole.end().0.min(blocks.end);
                    for first in (hole.address.0.max(address.0)..end).step_by(MAX_HOLE_BLOCKS as usize) {
                        self.send_hole(first..end.min(first + MAX_HOLE_BLOCKS), *common).await?;
                        self.drain(MAX_COPIES, BlockAddress(0)).await?;
                    }
                }
                from = changes.next;
            }
        }
        self.drain(0, BlockAddress(0)).await
    }

    /// The next changes in the first stage. `None` if its snapshot has just been deleted.
    async fn first_stage_changes(
        &self,
        common: Version,
        from: BlockAddress,
    ) -> Result<Option<Changes>, StoreError> {
        let (resync, limit) = (self.resync, CHUNK_BLOCKS as usize);
        let stages = Stages::new(&resync.snapshots()?, common);
        let Some(at) = stages.at(0) else {
            return resync.changed(stages.common(), from, limit).await.map(Some);
        };
        yield_now().await;
        match resync.local.changed_between(resync.volume.id(), stages.common(), at, from, limit).await {
            Err(StoreError::NoSuchSnapshot { .. }) => Ok(None),
            changes => changes.map(Some),
        }
    }

    /// Sends the parts of `blocks` that are holes in the first stage now.
    async fn send_hole(&mut self, blocks: Range<u64>, common: Version) -> Result<(), ResyncError> {
        let resync = self.resync;
        self.joiner.room().await?;
        let place = resync.pace.place(CHUNK_BLOCKS * BLOCK_SIZE as u64).await;
        let snapshots = resync.volume.hold_snapshots().await.ok_or(ResyncError::Closed)?;
        let at = Stages::new(&resync.snapshots()?, common).at(0);
        // Snapshots are immutable and need no range lock.
        let held = match at {
            None => Some(resync.volume.hold(blocks.clone()).await.ok_or(ResyncError::Closed)?),
            Some(_) => None,
        };
        let unmapped = self.allocation(at, blocks).await?.into_iter().filter(|run| !run.mapped);
        let holes = unmapped.map(|run| BlockWrite::Hole { address: run.address, count: run.count });
        let writes: Vec<_> = holes.take(CHUNK_BLOCKS as usize).collect();
        if writes.is_empty() {
            return Ok(());
        }
        let cost_bytes = (writes.len() * BLOCK_SIZE) as u64;
        let copied = match at {
            None => self.joiner.copy(writes, place)?.boxed_local(),
            Some(at) => self.joiner.copy_history(at, writes, place)?.boxed_local(),
        };
        drop((held, snapshots));
        // The sweep counts these blocks.
        self.copies.push_back((BlockAddress(0), 0, copied));
        resync.pace.keep(&resync.runtime, cost_bytes).await;
        Ok(())
    }
}
