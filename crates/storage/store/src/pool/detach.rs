//! Makes a clone independent of its origin, and a migrated volume of its source.
//!
//! Each block that some view of the clone inherits is copied into the clone under [`INHERITED`], a version older than
//! any write or snapshot. No view and no list of changes since a snapshot is affected, so hosts need not be paused and
//! each replica copies by itself. Two checkpoints then remove the link to the origin, which needs no log record.
//!
//! The control state decides when replicas may remove their links (`gemel_cluster::state::detach`).

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::batch::MAX_ADDRESS;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::source::{ForeignDisk, SourceLink};
use gemel_store_api::{BlockStore, BlockWrite, Extent, INHERITED, SnapshotStore, StoreError};

use super::Store;

impl Store {
    /// Copies the next few MiB that a clone inherits at or after `from`. Returns where to continue, or `None` at the
    /// end. Blocks that have been copied before are skipped.
    ///
    /// # Errors
    /// As for a read of the origin, or a write to the clone.
    pub fn copy_inherited(
        &self,
        clone: VolumeId,
        from: BlockAddress,
    ) -> LocalBoxFuture<'_, Result<Option<BlockAddress>, StoreError>> {
        Box::pin(async move {
            let Some((origin, at)) = self.origin(clone) else { return Ok(None) };
            let window = from.0..from.0 + STEP_BLOCKS;
            let runs = self.runs(origin, Some(at), from, STEP_BLOCKS, STEP_BLOCKS as usize).await?;
            if !runs.iter().any(|run| run.mapped) {
                let gap = self.runs(origin, Some(at), from, MAX_ADDRESS - from.0, 1).await?;
                return Ok(gap.first().map(|gap| from.offset(gap.count)).filter(|next| next.0 < MAX_ADDRESS));
            }
            let mut is_inherited: Vec<bool> =
                runs.iter().flat_map(|run| std::iter::repeat_n(run.mapped, run.count as usize)).collect();
            for own in self.own_blocks(clone, window.clone()).await? {
                is_inherited[(own.start - from.0) as usize..(own.end - from.0) as usize].fill(false);
            }
            let (mut writes, mut first) = (Vec::new(), from);
            for run in is_inherited.chunk_by(|one, next| one == next) {
                let count = run.len() as u64;
                if run[0] {
                    let pieces = self.read_at(origin, at, first, count).await?;
                    writes.extend(Extent::covering(first, &pieces).map(BlockWrite::Data));
                }
                first = first.offset(count);
            }
            if !writes.is_empty() {
                let count = is_inherited.iter().filter(|is_copied| **is_copied).count();
                let count = if mutant::is(Mutant::DetachCountsExtents) { writes.len() } else { count } as u64;
                self.start(clone, INHERITED, writes)?.await?;
                self.pace_copy(clone, count, CopyTarget::Volume).await;
            }
            Ok(Some(BlockAddress(window.end)))
        })
    }

    /// Copies whatever a clone still inherits, and durably removes its link to the origin. Does nothing for a volume
    /// without a link.
    ///
    /// # Errors
    /// As [`Store::copy_inherited`], or if a checkpoint fails. The origin stays protected until a call succeeds.
    pub fn unlink_clone(&self, clone: VolumeId) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let parts = self.parts();
            if self.origin(clone).is_some() {
                let mut next = Some(BlockAddress(0));
                while let Some(from) = next {
                    next = self.copy_inherited(clone, from).await?;
                    parts.env.runtime.give_way().await;
                }
            }
            self.unlink(clone, self.origin(clone).is_some()).await
        })
    }

    /// What the pool records of the disk that a volume is migrated from.
    pub fn source_link(&self, volume: VolumeId) -> Option<SourceLink> {
        let parent = self.parts().contents.borrow().volumes.get(&volume)?.parent?;
        SourceLink::of_origin((parent.volume, parent.at))
    }

    /// Whether a volume has been given the disk that it is migrated from.
    pub fn has_source(&self, volume: VolumeId) -> bool {
        self.parts().reader.source_of(volume).is_some()
    }

    /// Sets the disk from which a volume's uncopied blocks are read.
    pub fn attach_source(&self, volume: VolumeId, source: Option<Rc<dyn ForeignDisk>>) {
        let sources = &self.parts().reader.sources;
        sources.borrow_mut().remove(&volume);
        sources.borrow_mut().extend(source.map(|source| (volume, source)));
        self.parts().env.progress.notify();
    }

    /// Sets the volumes whose migration the cluster knows. Other linked volumes do not list their changes, because nobody
    /// could complete a copy that is made from those.
    pub fn set_known_migrations(&self, volumes: BTreeSet<VolumeId>) {
        self.parts().reader.known_migrations.replace(volumes);
    }

    /// Durably removes a volume's link to its source. Blocks that were not copied read as zeros afterwards.
    ///
    /// # Errors
    /// If a checkpoint fails.
    pub fn unlink_source(&self, volume: VolumeId) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move { self.unlink(volume, self.source_link(volume).is_some()).await })
    }

    async fn unlink(&self, clone: VolumeId, is_linked: bool) -> Result<(), StoreError> {
        let parts = self.parts();
        if is_linked {
            // Without the link, replay would not record a hole over a block whose copy comes later in the log.
            parts.checkpoints.write().await?;
            if let Some(state) = parts.contents.borrow_mut().volumes.get_mut(&clone) {
                state.former_parent = state.parent.take().or(state.former_parent);
            }
        }
        if parts.contents.borrow().volumes.get(&clone).is_some_and(|state| state.former_parent.is_some()) {
            parts.checkpoints.write().await?;
            if let Some(state) = parts.contents.borrow_mut().volumes.get_mut(&clone) {
                state.former_parent = None;
            }
        }
        Ok(())
    }

    /// The parts of `window` that have an entry in the clone's oldest view, and therefore in all of its views.
    async fn own_blocks(&self, clone: VolumeId, window: Range<u64>) -> Result<Vec<Range<u64>>, StoreError> {
        let (mut own, mut next) = (Vec::new(), Some(BlockAddress(window.start)));
        while let Some(from) = next.filter(|from| from.0 < window.end) {
            let oldest = {
                let contents = self.parts().contents.borrow();
                let state = contents.volumes.get(&clone).ok_or(StoreError::NoSuchVolume(clone))?;
                state
                    .snapshots
                    .versions()
                    .first()
                    .copied()
                    .filter(|_| !mutant::is(Mutant::DetachIgnoresSnapshots))
            };
            let changes = self.changes(clone, Version::default(), oldest, from, STEP_BLOCKS as usize).await?;
            let runs = changes.runs.iter().map(|run| run.address.0.max(from.0)..run.end().0.min(window.end));
            own.extend(runs.filter(|run| !run.is_empty()));
            next = changes.next;
        }
        Ok(own)
    }
}

/// Blocks examined in one step: 4 MiB.
const STEP_BLOCKS: u64 = 1024;
