//! Views of volumes: their current contents, their snapshots, and clones, which start from a snapshot. A view during a
//! rollback falls back on the rollback's target, as a clone does on its origin.

use std::future::Future;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::batch::Content;
use gemel_map::Lineage;
use gemel_map::lsm::Searcher;
use gemel_store_api::source::SOURCE;
use gemel_store_api::{
    BlockRun, BlockWrite, ChangeLog, ChangedRun, Changes, LocalStore, MAX_ANCESTORS, SnapshotEntry,
    SnapshotStore, SnapshotSummary, StoreError, set_aside_of,
};

use super::Store;
use crate::state::contents::query;

impl SnapshotStore for Store {
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError> {
        let contents = self.parts().contents.borrow();
        let state = contents.volumes.get(&volume).ok_or(StoreError::NoSuchVolume(volume))?;
        Ok(state.snapshots.entries().filter(|entry| set_aside_of(&entry.record).is_none()).collect())
    }

    fn snapshot_versions(&self, volume: VolumeId) -> Result<Rc<Vec<Version>>, StoreError> {
        let contents = self.parts().contents.borrow();
        let state = contents.volumes.get(&volume).ok_or(StoreError::NoSuchVolume(volume))?;
        Ok(state.snapshots.listed_versions())
    }

    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.parts().reader.read_stored(volume, Some(at), address, count).await
    }

    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.runs(volume, Some(at), address, count, limit).await
    }

    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        let at = Some(at).filter(|at| *at != Version::GREATEST);
        self.changes(volume, since, at, from, limit).await
    }

    fn check_changes(
        &self,
        volume: VolumeId,
        since: Version,
        blocks: std::ops::Range<u64>,
    ) -> Result<(), StoreError> {
        let reader = &self.parts().reader;
        let is_known =
            || reader.source_of(volume).is_some() || reader.known_migrations.borrow().contains(&volume);
        if self.source_link(volume).is_some() && !is_known() {
            return Err(StoreError::Offline);
        }
        self.parts().map_repair.check_changes(volume, since, blocks)
    }
}

impl LocalStore for Store {
    fn set_aside(&self, volume: VolumeId) -> Vec<SnapshotEntry> {
        let contents = self.parts().contents.borrow();
        contents.volumes.get(&volume).map(|state| state.snapshots.set_aside()).unwrap_or_default()
    }

    fn is_peer_block(&self, block: &[u8], checksum: Crc32) -> bool {
        self.parts().sharing.has_peer_checksum(block, checksum)
    }

    async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        self.parts().reader.checksum(volume, at, address).await
    }

    fn takes_late_snapshots(&self, volume: VolumeId) -> bool {
        self.parts().compaction.takes_late_snapshots(volume)
    }

    fn suspect_blocks(&self, volume: VolumeId) -> Vec<std::ops::Range<u64>> {
        self.parts().map_repair.suspect_blocks(volume)
    }

    async fn discard_damaged_map(&self, volume: VolumeId, blocks: Vec<std::ops::Range<u64>>) -> bool {
        self.parts().map_repair.discard(volume, blocks).await
    }

    async fn trust_map(&self, volume: VolumeId) -> Result<(), StoreError> {
        self.parts().map_repair.trust(volume).await
    }

    fn start_append_at(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.start(volume, version, writes)
    }
}

impl Store {
    /// A summary of a volume's snapshots. It is cheap even with many recovery points.
    pub fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        let contents = self.parts().contents.borrow();
        contents.volumes.get(&volume).map(|state| state.snapshots.summary()).unwrap_or_default()
    }

    /// Creates a clone of another volume's snapshot, instantly and without copying. It has a record like any volume,
    /// and its id must never have been used. The origin snapshot cannot be deleted while the clone exists. The origin may also
    /// stand for a [foreign disk](gemel_store_api::source).
    ///
    /// # Errors
    /// If there is no such snapshot, or the clone would have too many ancestors.
    pub fn clone_volume<'a>(
        &'a self,
        clone: VolumeId,
        version: Version,
        record: &'a [u8],
        origin: VolumeId,
        snapshot: Version,
    ) -> LocalBoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            if origin != SOURCE {
                let mut contents = self.parts().contents.borrow_mut();
                let depth = contents.ancestors(origin).len() + 1;
                let state = contents.volumes.get_mut(&origin).filter(|state| !state.is_dropping);
                let state = state.ok_or(StoreError::NoSuchVolume(origin))?;
                if !state.snapshots.stays(snapshot) {
                    return Err(StoreError::NoSuchSnapshot { volume: origin, snapshot });
                }
                if depth > MAX_ANCESTORS {
                    return Err(StoreError::LineageTooLong(origin));
                }
                state.pending_clones.push((clone, snapshot));
            }
            let content = |length, checksum| Content::Clone { length, checksum, origin, snapshot };
            self.put_record(clone, version, record, content).await
        })
    }

    /// Lets other threads search the map for a volume's reads.
    ///
    /// # Errors
    /// If there is no such volume.
    pub fn searcher(&self, volume: VolumeId) -> Result<Searcher, StoreError> {
        let contents = self.parts().contents.borrow();
        Ok(contents.tree().searcher(&contents.lineage(volume, None)?))
    }

    /// The snapshot that a volume is a clone of: its volume and its version.
    pub fn origin(&self, volume: VolumeId) -> Option<(VolumeId, Version)> {
        let contents = self.parts().contents.borrow();
        contents
            .volumes
            .get(&volume)?
            .parent
            .map(|parent| (parent.volume, parent.at))
            .filter(|(of, _)| *of != SOURCE)
    }

    /// The runs in a snapshot that hold data (`mapped`), and those that damage to the map hides.
    pub async fn readable_runs(
        &self,
        volume: VolumeId,
        at: Version,
        blocks: Range<u64>,
    ) -> Result<Vec<BlockRun>, StoreError> {
        let contents = &self.parts().contents;
        query(contents, volume, Some(at), |map, lineage| map.tree.salvage(lineage, blocks.clone())).await
    }

    /// The changes in a view since a version.
    pub(crate) async fn changes(
        &self,
        volume: VolumeId,
        since: Version,
        at: Option<Version>,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        if self.is_offline() {
            return Err(StoreError::Offline);
        }
        let version = at.unwrap_or(Version::GREATEST);
        let contents = &self.parts().contents;
        let mut changes =
            query(contents, volume, at, |map, _| map.tree.changed_since(volume, since, version, from, limit))
                .await?;
        let rollback = at.and_then(|at| contents.borrow().volumes.get(&volume)?.snapshots.rollback_at(at));
        if let Some(rollback) = rollback {
            changes.runs.iter_mut().for_each(|run| run.is_mapped |= run.version <= rollback.mark);
        }
        Ok(changes)
    }

    /// Runs of mapped and unmapped blocks in a view.
    pub(crate) async fn runs(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        let mut runs: Vec<BlockRun> = Vec::new();
        let (mut offset, mut steps) = (0, 0u32);
        while offset < count {
            steps += 1;
            // Yield regularly: cached lookups never wait, and runs may be single blocks.
            if steps.is_multiple_of(RUNS_PER_SLICE) {
                self.parts().env.runtime.give_way().await;
            }
            let block = address.offset(offset);
            let run = query(&self.parts().contents, volume, at, |map, lineage| {
                let is_undone = || lineage.views().nth(1).is_some_and(|next| next.volume == volume);
                match mutant::is(Mutant::RollbackAllocationNotShown) && is_undone() {
                    true => map.tree.run_from(&Lineage::newest(volume), block),
                    false => map.tree.run_from(lineage, block),
                }
            });
            let (length, mapped) = run.await?;
            if length == 0 {
                return Err(StoreError::Medium { volume, address: block }); // a table's keys are out of order
            }
            let length = length.min(count - offset);
            let full = runs.len() == limit;
            match runs.last_mut() {
                Some(last) if last.mapped == mapped => last.count += length,
                _ if full => break,
                _ => runs.push(BlockRun { address: block, count: length, mapped }),
            }
            offset += length;
        }
        Ok(runs)
    }

    /// Keeps the volume's holes that `through` does not cover, until the next call. `through` is the version that every
    /// replica of the volume has. The setting does not survive a restart; see
    /// [`crate::StoreOptions::forget_holes_through`].
    pub fn keep_holes_after(&self, volume: VolumeId, through: Version) {
        self.parts().holes.floors.borrow_mut().insert(volume, through);
    }
}

impl ChangeLog for Store {
    async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.changes(volume, since, None, from, limit).await
    }

    async fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError> {
        if self.is_offline() {
            return Err(StoreError::Offline);
        }
        let history = {
            let contents = self.parts().contents.borrow();
            contents.view(volume, None)?;
            contents.map.tree.history_since(volume, since, from, count)
        };
        history.await
    }
}

/// Runs looked up before yielding to other tasks.
const RUNS_PER_SLICE: u32 = 256;
