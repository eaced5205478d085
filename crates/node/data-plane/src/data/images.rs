//! Volume data for the management service: reads from snapshots, and writes, in chunks of bounded size.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::DataThread;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_cluster::state::volume::MAX_VOLUME_BYTES;
use gemel_migration::Copies;
use gemel_node::engine::Runs;
use gemel_node::engine::View;
use gemel_node::engine::{EngineError, FillData, RangeQuery, RangeQueryResult};
use gemel_store_api::StoreError;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{BlockRun, BlockStore, SnapshotStore};
use gemel_volume::SnapshotError;
use gemel_volume::device::BlockDevice;

impl DataThread {
    /// Lists a page of allocated or changed blocks.
    pub(super) async fn ranges(
        &self,
        query: RangeQuery,
        runs: Runs,
    ) -> Result<RangeQueryResult, EngineError> {
        let RangeQuery { volume: id, at, since, blocks } = query;
        let volume = self.device(id)?;
        match (at, runs) {
            (Some(at), Runs::Readable) => Ok((
                self.pool.store().readable_runs(id, at, blocks).await.map_err(SnapshotError::Store)?,
                None,
            )),
            (Some(at), Runs::CutOff) => {
                let rest = BlockRun {
                    address: BlockAddress(blocks.start),
                    count: blocks.end - blocks.start,
                    mapped: true,
                };
                Ok((Vec::from_iter(volume.is_cut_off(at, blocks.start).await?.then_some(rest)), None))
            }
            _ => Ok(volume.ranges(at, since, blocks).await?),
        }
    }

    /// Finds the end of a volume's data by bisection, because listing its runs takes as long as the volume is large.
    pub(super) async fn data_end(&self, id: VolumeId) -> Result<u64, SnapshotError> {
        let (store, max_blocks) = (self.pool.store(), MAX_VOLUME_BYTES / BLOCK_SIZE as u64);
        let is_hole = async |first: u64, count: u64| {
            let runs = store.allocation(id, BlockAddress(first), count, 1).await;
            runs.map(|runs| runs.iter().all(|run| !run.mapped && run.count == count))
        };
        let (mut low, mut high) = (0, max_blocks);
        while low < high {
            let middle = low.midpoint(high);
            // Check one block first: mapped runs are scanned block by block and may be long.
            if is_hole(middle, 1).await? && is_hole(middle, high - middle).await? {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(high * BLOCK_SIZE as u64)
    }

    /// The snapshot's data in the blocks that have changed since.
    pub(super) async fn rollback_bytes(
        &self,
        id: VolumeId,
        to: Option<Version>,
    ) -> Result<u64, SnapshotError> {
        let running = || {
            let volume = self.device(id).ok()?;
            Some((volume.rollback().ok()??.to, volume.rollback_progress()?.0, COUNTING_TIME))
        };
        let Some((to, first, limit)) = to.map(|to| (to, 0, Duration::MAX)).or_else(running) else {
            return Ok(0);
        };
        let (store, mut next, mut blocks, began) =
            (self.pool.store(), Some(BlockAddress(first)), 0, self.runtime.now());
        while let Some(from) = next.filter(|_| self.runtime.now().since(began) < limit) {
            let changes = store.changed_between(id, to, Version::GREATEST, from, RUNS_AT_A_TIME).await?;
            for changed in &changes.runs {
                let mut first = changed.address.max(from);
                while first < changed.end() {
                    let runs =
                        store.allocation_at(id, to, first, changed.end().0 - first.0, RUNS_AT_A_TIME).await?;
                    blocks += runs.iter().filter(|run| run.mapped).map(|run| run.count).sum::<u64>();
                    first = runs.last().map_or(changed.end(), |run| run.address.offset(run.count));
                }
            }
            next = changes.next;
            self.runtime.give_way().await;
        }
        Ok(blocks * BLOCK_SIZE as u64)
    }

    pub(super) async fn read(
        &self,
        volume: VolumeId,
        view: View,
        blocks: Range<u64>,
    ) -> Result<Vec<Bytes>, EngineError> {
        let View::At(at) = view else {
            let address = BlockAddress(blocks.start);
            let read = Copies { store: &**self.pool.store(), volume }.read(blocks).await.transpose();
            return Ok(Vec::from_iter(
                read.map_err(|_| SnapshotError::Store(StoreError::Medium { volume, address }))?,
            ));
        };
        Ok(self.device(volume)?.read_unpinned(at, blocks).await?)
    }

    /// Writes blocks as a host does, but no faster than the pools compress them when space is low.
    pub(super) async fn write(&self, id: VolumeId, block: u64, filling: FillData) -> Result<(), EngineError> {
        let volume = self.device(id)?;
        let per_block = BLOCK_SIZE as u64 / u64::from(volume.geometry().logical_block_bytes);
        let address = block * per_block;
        match filling {
            FillData::Data(data) => {
                self.pool.store().pace_copy(id, (data.len() / BLOCK_SIZE) as u64, CopyTarget::Volume).await;
                // The volume may have moved meanwhile.
                self.device(id)?;
                volume.write(address, vec![data]).await?;
            }
            FillData::Zeros(count) => volume.unmap(address, count * per_block).await?,
        }
        Ok(())
    }
}

/// The other node waits for this one's facts only a little longer.
const COUNTING_TIME: Duration = Duration::from_secs(1);
const RUNS_AT_A_TIME: usize = 256;
