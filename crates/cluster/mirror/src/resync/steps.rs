//! Chooses the range that a resync copies next: a small chunk where there is data, and a wide one where there are only holes.
//!
//! A lookup in the map does a bounded amount of work. A wide range is no wider than what one lookup has covered, so hosts do not
//! wait long for its lock.

use std::ops::Range;

use super::stages::{StageChanges, Stages};
use super::{CHUNK_BLOCKS, Plan, ResyncError, Run};
use crate::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::{ChangedRun, LocalStore, SnapshotStore, StoreError};
use gemel_volume::HOLE_BLOCKS;

impl<S: LocalStore + 'static, V: SnapshotStore + 'static> Run<'_, S, V> {
    /// Returns the first block that either node has changed in any view, and how many blocks from there on are known to
    /// be a hole in the source's current view. A block that is unchanged in that view is unchanged in all the source's
    /// views.
    pub(super) async fn next_difference(
        &self,
        blocks: Range<u64>,
        plan: &Plan,
    ) -> Result<Option<(u64, u64)>, ResyncError> {
        let there = plan.there.next_from(blocks.start).filter(|there| *there < blocks.end);
        let (common, end) = (plan.stages.common(), there.map_or(blocks.end, |there| there + 1));
        let mut unchanged_until = blocks.start;
        while unchanged_until < end {
            let changes = self.resync.changed(common, BlockAddress(unchanged_until), 1).await?;
            let first = changes.runs.first();
            unchanged_until = first.map(|run| run.address).or(changes.next).map_or(u64::MAX, |next| next.0);
            match first.filter(|first| first.address.0 < end) {
                Some(first) if first.is_mapped => return Ok(Some((first.address.0, 0))),
                Some(first) if first.count <= CHUNK_BLOCKS => {
                    return Ok(Some((first.address.0, first.count)));
                }
                Some(first) => {
                    // A host unmaps a large range with many commands.
                    let runs = self.resync.changed(common, first.address, MAX_HOLES).await?.runs;
                    let count = leading_holes(&runs, first.address).map(|run| run.count).sum();
                    return Ok(Some((first.address.0, count)));
                }
                None => {}
            }
        }
        let Some(first) = there else { return Ok(None) };
        // Only the replica has changed it.
        let end = plan.there.holes_until(first, MAX_HOLES).min(unchanged_until).min(first + HOLE_BLOCKS);
        let end = if is_wide(&(first..end)) { self.unmapped_until(None, first..end).await? } else { first };
        Ok(Some((first, end - first)))
    }

    /// Returns the next range to copy in one step, and its changes in the snapshot views. In a hole, which may span
    /// terabytes, the range is large if no view has anything else to copy.
    pub(super) async fn chunk(
        &self,
        blocks: Range<u64>,
        hole_blocks: u64,
        plan: &Plan,
    ) -> Result<(Range<u64>, StageChanges), ResyncError> {
        let (first, stages) = (blocks.start, &plan.stages);
        let up_to = |count: u64| blocks.end.min(first.saturating_add(count));
        let mut end = up_to(hole_blocks.min(MAX_HOLE_BLOCKS)).min(plan.there.holes_until(first, MAX_HOLES));
        // Where the replica has a hole of its own, it gets whatever the source has in that view.
        for at in plan.there.stages(&(first..end)).into_iter().filter_map(|stage| stages.at(stage)) {
            if is_wide(&(first..end)) {
                end = self.unmapped_until(Some(at), first..end).await?;
            }
        }
        if let Some(holes) = self.holes(first..end, stages).await? {
            return Ok(holes);
        }
        let end = up_to(CHUNK_BLOCKS);
        if stages.head() == 0 {
            return Ok((first..end, StageChanges::default()));
        }
        let (history, until) = self.resync.history(stages, first, end - first).await?;
        Ok((first..until, stages.stage_changes(&history)))
    }

    /// The end of the unmapped blocks with which `blocks` begins in a view.
    async fn unmapped_until(&self, at: Option<Version>, blocks: Range<u64>) -> Result<u64, StoreError> {
        let (local, volume) = (&self.resync.local, self.resync.volume.id());
        let (first, count) = (BlockAddress(blocks.start), blocks.end - blocks.start);
        let runs = match at {
            None => local.allocation(volume, first, count, 1).await,
            Some(at) => local.allocation_at(volume, at, first, count, 1).await,
        };
        match runs {
            Ok(runs) => Ok(blocks.start + runs.first().filter(|run| !run.mapped).map_or(0, |run| run.count)),
            // The small chunk needs neither the deleted snapshot nor, perhaps, the damaged part of the map.
            Err(StoreError::NoSuchSnapshot { .. } | StoreError::Medium { .. }) => Ok(blocks.start),
            Err(error) => Err(error),
        }
    }

    /// Returns the leading range in which all changes in the snapshot views are holes, and those holes. `None` unless
    /// the range is larger than a chunk.
    async fn holes(
        &self,
        mut blocks: Range<u64>,
        stages: &Stages,
    ) -> Result<Option<(Range<u64>, StageChanges)>, ResyncError> {
        let (local, volume, first) =
            (&self.resync.local, self.resync.volume.id(), BlockAddress(blocks.start));
        let (mut stage_changes, mut view) = (StageChanges::default(), stages.head().checked_sub(1));
        while let Some((asked, at)) =
            view.and_then(|view| Some((view, stages.at(view)?))).filter(|_| is_wide(&blocks))
        {
            let changes = match local.changed_between(volume, stages.common(), at, first, MAX_HOLES).await {
                Ok(changes) => changes,
                // The plan is rebuilt when the changed snapshot list is noticed.
                Err(StoreError::NoSuchSnapshot { .. }) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let Some(run) = changes.runs.first().filter(|run| run.address == first) else {
                let next = changes.runs.first().map(|run| run.address).or(changes.next);
                blocks.end = next.map_or(blocks.end, |next| blocks.end.min(next.0));
                break;
            };
            let (stage_of, mut end) = (|run: &ChangedRun| stages.of(run.version).min(asked), first.0);
            let stage = stage_of(run);
            for hole in leading_holes(&changes.runs, first).take_while(|hole| stage_of(hole) == stage) {
                stage_changes.add(stage, *hole);
                end = hole.end().0;
            }
            blocks.end = blocks.end.min(end);
            view = stage.checked_sub(1).filter(|_| !mutant::is(Mutant::HistoryUnderHoleSkipped));
        }
        Ok(is_wide(&blocks).then_some((blocks, stage_changes)))
    }
}

/// The holes with which `runs` begins at `next`, as long as they follow each other without a gap.
fn leading_holes(runs: &[ChangedRun], mut next: BlockAddress) -> impl Iterator<Item = &ChangedRun> {
    runs.iter()
        .take_while(move |run| !run.is_mapped && std::mem::replace(&mut next, run.end()) == run.address)
}

fn is_wide(blocks: &Range<u64>) -> bool {
    blocks.end - blocks.start > CHUNK_BLOCKS
}

/// The most holes of each node in one step. Together they fit a copy.
const MAX_HOLES: usize = CHUNK_BLOCKS as usize / 2;
/// The widest hole that is sent at once: 4 TiB.
pub(super) const MAX_HOLE_BLOCKS: u64 = 1 << 30;
