//! Reads the blocks that a resync copies, as the writes that give the replica the same content.

use std::ops::Range;

use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::{BlockRun, BlockWrite, Extent, LocalStore, SnapshotStore, StoreError};

use super::{ResyncError, Run};
use crate::mutant::{self, Mutant};

impl<S: LocalStore + 'static, V: SnapshotStore + 'static> Run<'_, S, V> {
    /// Reads the content of blocks, current or in a snapshot.
    pub(super) async fn contents(
        &self,
        wanted: &[Range<u64>],
        snapshot: Option<Version>,
    ) -> Result<Vec<BlockWrite>, ResyncError> {
        let mut writes = Vec::new();
        for blocks in wanted {
            let mut at = blocks.start;
            while at < blocks.end {
                let runs = self.allocation(snapshot, at..blocks.end).await?;
                let Some(last) = runs.last().map(|run| run.address.0 + run.count).filter(|end| *end > at)
                else {
                    return Err(ResyncError::Closed);
                };
                for run in runs {
                    if run.mapped {
                        self.read(snapshot, run.address, run.count, &mut writes).await?;
                    } else if !mutant::is(Mutant::HolesNotCopied) {
                        writes.push(BlockWrite::Hole { address: run.address, count: run.count });
                    }
                }
                at = last;
            }
        }
        Ok(writes)
    }

    pub(super) async fn allocation(
        &self,
        snapshot: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<Vec<BlockRun>, StoreError> {
        let (local, volume) = (&self.resync.local, self.resync.volume.id());
        let (first, count) = (BlockAddress(blocks.start), blocks.end - blocks.start);
        match snapshot {
            None => local.allocation(volume, first, count, count as usize).await,
            Some(at) => local.allocation_at(volume, at, first, count, count as usize).await,
        }
    }

    /// Reads mapped blocks, and counts the unreadable ones.
    async fn read(
        &self,
        snapshot: Option<Version>,
        address: BlockAddress,
        count: u64,
        writes: &mut Vec<BlockWrite>,
    ) -> Result<(), ResyncError> {
        let (local, volume) = (self.resync.local.clone(), self.resync.volume.id());
        let read = async |address: BlockAddress, count: u64| match snapshot {
            None => local.read(volume, address, count).await,
            Some(at) => local.read_at(volume, at, address, count).await,
        };
        match read(address, count).await {
            Ok(pieces) => writes.extend(Extent::covering(address, &pieces).map(BlockWrite::Data)),
            Err(StoreError::Medium { .. }) if count > 1 => {
                for block in address.0..address.0 + count {
                    let block = BlockAddress(block);
                    match read(block, 1).await {
                        Ok(pieces) => writes.extend(Extent::covering(block, &pieces).map(BlockWrite::Data)),
                        Err(StoreError::Medium { .. }) => {
                            writes.push(self.mark_unreadable(snapshot, block).await?)
                        }
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            Err(StoreError::Medium { .. }) => writes.push(self.mark_unreadable(snapshot, address).await?),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Counts an unreadable block, and returns the write that marks it on the replica.
    async fn mark_unreadable(
        &self,
        snapshot: Option<Version>,
        address: BlockAddress,
    ) -> Result<BlockWrite, ResyncError> {
        self.resync.note(|progress| {
            progress.unreadable_blocks += 1;
            progress.first_unreadable.get_or_insert(address);
        });
        let volume = self.resync.volume.id();
        let checksum = self.resync.local.checksum(volume, snapshot, address).await?;
        Ok(BlockWrite::Unreadable { address, checksum })
    }
}
