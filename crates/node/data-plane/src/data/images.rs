//! Volume data for the management service: reads from snapshots, and writes, in chunks of bounded size.

use std::ops::Range;

use bytes::Bytes;

use super::DataThread;
use super::pool::Pool;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_node::engine::{EngineError, FillData, RangeQuery, RangeQueryResult};
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{BlockRun, BlockStore, StoreError};
use gemel_volume::SnapshotError;
use gemel_volume::device::BlockDevice;

impl<P: Pool> DataThread<P> {
    /// Lists a page of allocated or changed blocks.
    pub(super) async fn ranges(
        &self,
        RangeQuery { volume, at, since, blocks }: RangeQuery,
    ) -> Result<RangeQueryResult, EngineError> {
        let listed = self.device(volume)?.ranges(at, since, blocks.clone()).await;
        // A run is measured to its end, which may lie in a damaged part of the map. Lookups need only their own blocks.
        let is_damaged = matches!(listed, Err(SnapshotError::Store(StoreError::Medium { .. })));
        let may_look_up =
            is_damaged && at.is_some() && since.is_none() && blocks.end - blocks.start <= MAX_LOOKUP_BLOCKS;
        let Some(store) =
            self.pool.disk_store().filter(|store| may_look_up && store.source_link(volume).is_none())
        else {
            return Ok(listed?);
        };
        let mapped =
            store.blocks_with_data(volume, at, BlockAddress(blocks.start), blocks.end - blocks.start).await;
        let (mut runs, mut next) = (Vec::new(), blocks.start);
        for data in
            mapped.map_err(SnapshotError::Store)?.into_iter().chain(std::iter::once(blocks.end..blocks.end))
        {
            let run = |blocks: Range<u64>, mapped| BlockRun {
                address: BlockAddress(blocks.start),
                count: blocks.end - blocks.start,
                mapped,
            };
            runs.extend(
                [run(next..data.start, false), run(data.clone(), true)]
                    .into_iter()
                    .filter(|run| run.count > 0),
            );
            next = data.end;
        }
        Ok((runs, None))
    }

    /// Reads blocks from a snapshot.
    pub(super) async fn read_snapshot(
        &self,
        id: VolumeId,
        at: Version,
        blocks: Range<u64>,
    ) -> Result<Vec<Bytes>, EngineError> {
        let volume = self.device(id)?;
        let per_block = BLOCK_SIZE as u64 / u64::from(volume.geometry().logical_block_bytes);
        Ok(volume.read_at(at, blocks.start * per_block, (blocks.end - blocks.start) * per_block).await?)
    }

    /// Writes blocks as a host does, but no faster than the pools compress them when space is low.
    pub(super) async fn fill(&self, id: VolumeId, block: u64, filling: FillData) -> Result<(), EngineError> {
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

/// What an export asks for at once.
const MAX_LOOKUP_BLOCKS: u64 = 1 << 16;
