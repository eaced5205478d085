//! The rollback workload. A client rolls back a volume that only it uses, keeps using it, and rewrites the rolled-back
//! blocks. It resumes unfinished rollbacks in the next incarnation.

use bytes::Bytes;

use super::client::{Client, End};
use super::oracle::Extent;
use super::snapshot_oracle::{self, SnapshotState};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_store_api::{BlockStore, BlockWrite, SnapshotStore, StoreError};

impl Client {
    /// Rolls a volume back to one of its snapshots, uses the volume, and sometimes completes the rollback.
    pub(super) async fn roll_back(&self, volume: u32, blocks: u64) -> Result<(), End> {
        let existing = self.site.oracle.borrow().past(volume).existing();
        if existing.is_empty() || self.site.oracle.borrow().rollback(volume).is_some() {
            return Ok(());
        }
        let to = existing[self.random.index(existing.len())];
        let is_certain = |address| self.site.oracle.borrow().past(volume).certain(to, address).is_some();
        if !(0..blocks).all(is_certain) {
            return Ok(());
        }
        let mark = self.site.oracle.borrow_mut().roll_back(volume, self.epoch, to);
        let record = Bytes::from(snapshot_oracle::rollback_record(mark, to));
        let begun = self.store.append(VolumeId(volume), mark, vec![BlockWrite::Snapshot { record }]);
        self.expect(begun.await, "a rollback")?;
        {
            let mut oracle = self.site.oracle.borrow_mut();
            oracle.past_mut(volume).set_state(mark, SnapshotState::Exists);
            oracle.rolled_back(volume, mark);
        }
        self.site.rollbacks.set(self.site.rollbacks.get() + 1);
        self.use_rolled_back(volume, blocks).await?;
        if self.random.chance(600_000) { self.end_rollback(volume, blocks).await } else { Ok(()) }
    }

    /// Resumes rollbacks that an earlier incarnation began.
    pub(super) async fn resume_rollbacks(&self) -> Result<(), End> {
        let rollbacks = self.site.oracle.borrow().rollbacks();
        for (volume, blocks) in rollbacks {
            self.use_rolled_back(volume, blocks).await?;
            if self.random.coin() {
                self.end_rollback(volume, blocks).await?;
            }
        }
        Ok(())
    }

    async fn use_rolled_back(&self, volume: u32, blocks: u64) -> Result<(), End> {
        for _ in 0..self.random.below(12) {
            let extent = self.extent(volume, blocks);
            match self.random.below(8) {
                0 | 1 => self.write(extent).await?,
                2 => self.unmap(extent).await?,
                3 => self.put_back(volume, self.random.below(blocks)).await?,
                4 => self.check_allocation(volume, blocks).await?,
                _ => self.read(extent).await?,
            }
        }
        Ok(())
    }

    /// Rewrites the blocks that differ between the two views, and drops the rollback marker.
    async fn end_rollback(&self, volume: u32, blocks: u64) -> Result<(), End> {
        let Some((mark, to)) = self.site.oracle.borrow().rollback(volume) else { return Ok(()) };
        for address in 0..blocks {
            let block = self.site.block_address(address);
            let changes = self.store.changed_between(VolumeId(volume), to, mark, block, 1).await;
            let changes = match changes {
                Ok(changes) => changes,
                Err(error) => return self.expect(Err(error), "listing the blocks to roll back"),
            };
            if changes.runs.first().is_some_and(|run| run.address == block) {
                self.put_back(volume, address).await?;
            }
            // The marker must exist until all blocks are rewritten.
            let is_there = self.site.oracle.borrow().past(volume).exists(mark);
            if !is_there {
                return Err(End::Problem(format!(
                    "the rollback marker {mark:?} of volume {volume} is missing"
                )));
            }
        }
        if self.site.rewrites_refused.get() > 0 {
            return Ok(()); // the pool is full, so the marker stays
        }
        let version = {
            let mut oracle = self.site.oracle.borrow_mut();
            oracle.past_mut(volume).set_state(mark, SnapshotState::Dropping);
            Version { epoch: self.epoch, sequence: oracle.next_sequence() }
        };
        let dropped = vec![BlockWrite::SnapshotDropped { snapshot: mark }];
        self.expect(self.store.append(VolumeId(volume), version, dropped).await, "the end of a rollback")?;
        self.site.oracle.borrow_mut().past_mut(volume).forget(mark);
        self.site.rollbacks_ended.set(self.site.rollbacks_ended.get() + 1);
        for address in 0..blocks {
            self.read(Extent { volume, address, count: 1 }).await?;
        }
        self.check_allocation(volume, blocks).await
    }

    /// Rewrites a block with its current contents.
    async fn put_back(&self, volume: u32, address: u64) -> Result<(), End> {
        let (id, block) = (VolumeId(volume), self.site.block_address(address));
        let data = match self.store.read(id, block, 1).await {
            Ok(data) => data.concat(),
            Err(StoreError::Medium { .. }) if self.site.theme == super::plan::Theme::TwoFaults => {
                self.site.rewrites_refused.set(self.site.rewrites_refused.get() + 1);
                return Ok(());
            }
            Err(error) => return self.expect(Err(error), "read of a block to roll back"),
        };
        let extent = Extent { volume, address, count: 1 };
        let stamp = self.site.oracle.borrow().seen(volume, address, &data).map_err(End::Problem)?;
        let sequence = self.site.oracle.borrow_mut().put_back(extent, stamp);
        let write = match stamp {
            0 => BlockWrite::Hole { address: block, count: 1 },
            _ => {
                let mut copy = AlignedBuf::zeroed(BLOCK_SIZE);
                copy.copy_from_slice(&data);
                let data: Bytes = copy.freeze();
                BlockWrite::block(block, data)
            }
        };
        let done = self.append(extent, sequence, vec![write]).await;
        if done == Err(StoreError::OutOfSpace) {
            self.site.oracle.borrow_mut().refuse(extent, sequence);
            self.site.rewrites_refused.set(self.site.rewrites_refused.get() + 1);
            return Ok(());
        }
        self.expect(done, "rewrite of a rolled-back block")
    }

    /// Checks that exactly the blocks with data are allocated.
    async fn check_allocation(&self, volume: u32, blocks: u64) -> Result<(), End> {
        for address in 0..blocks {
            let (id, block) = (VolumeId(volume), self.site.block_address(address));
            let runs = match self.store.allocation(id, block, 1, 1).await {
                Ok(runs) => runs,
                Err(error) => return self.expect(Err(error), "allocation"),
            };
            let data = match self.store.read(id, block, 1).await {
                Ok(data) => data.concat(),
                Err(error @ StoreError::Medium { .. }) if self.site.tolerates(&error) => continue,
                Err(error) => return self.expect(Err(error), "read"),
            };
            let is_data = data.iter().any(|byte| *byte != 0);
            if runs.len() != 1 || runs[0].mapped != is_data {
                return Err(End::Problem(format!(
                    "block {volume}/{address} holds data: {is_data}, and its allocation is {runs:?}"
                )));
            }
        }
        Ok(())
    }
}
