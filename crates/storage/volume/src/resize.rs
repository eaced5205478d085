//! Growing and shrinking a volume in use.
//!
//! Guarantees: added space reads as zeros, even if an earlier shrink or a resize interrupted by a crash left data
//! there. A shrink rejects new I/O beyond the new end, waits for I/O in flight there, and frees the space.
//!
//! A caller that stores the size elsewhere must grow a volume in this order: prepare the growth, record the size,
//! resize. Hosts then never write beyond the recorded size, and a node that opens the volume with the new size in
//! between reads zeros there. A shrink is recorded first. A volume that is opened after that does not know its former
//! size, so the caller completes the shrink by preparing a growth.

use std::rc::Rc;

use super::Volume;
use super::blocks::BLOCK_BYTES;
use super::device::DeviceError;
use super::history::SnapshotError;
use super::range_lock::{LockMode, RangeGuard};
use gemel_base::units::{BlockAddress, Version};
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::{BlockRun, BlockStore, BlockWrite, SnapshotStore, StoreError};

/// Why a volume was not resized.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ResizeError {
    /// The size is zero or not a multiple of 4096.
    NotWholeBlocks {
        /// Requested size.
        size_bytes: u64,
    },
    /// The store failed. A shrink is already visible to hosts; calling again continues to free the space.
    Device(#[from] DeviceError),
}

impl ToMessage for ResizeError {
    fn to_message(&self) -> Message {
        match self {
            Self::NotWholeBlocks { size_bytes } => message!("resize-not-whole-blocks", size_bytes),
            Self::Device(error) => message!("resize-incomplete", error),
        }
    }
}

impl<S: BlockStore + 'static> Volume<S> {
    /// Changes the size to `size_bytes`. Concurrent resizes take effect one after the other.
    ///
    /// # Errors
    /// See [`ResizeError`]; a volume that could not grow has its old size.
    pub async fn resize(&self, size_bytes: u64) -> Result<(), ResizeError> {
        let shared = &self.shared;
        let _operation = shared.gate.enter().ok_or(DeviceError::Gone)?;
        if size_bytes == 0 || !size_bytes.is_multiple_of(BLOCK_BYTES) {
            return Err(ResizeError::NotWholeBlocks { size_bytes });
        }
        let _lock = shared.resizing.acquire(0..1, LockMode::Exclusive).await;
        let from_bytes = shared.size_bytes.get();
        if size_bytes < from_bytes {
            // New I/O beyond the end is rejected from here on. The lock below waits for I/O in flight.
            shared.size_bytes.set(size_bytes);
        }
        let kept_blocks = size_bytes.min(from_bytes) / BLOCK_BYTES;
        let end_block = shared.stale_end_block.get().max(size_bytes / BLOCK_BYTES);
        shared.stale_end_block.set(end_block);
        if kept_blocks < end_block {
            let alone = shared.locks.acquire(kept_blocks..end_block, LockMode::Exclusive).await;
            self.discard_mapped(kept_blocks, end_block, Rc::new(alone)).await?;
        }
        shared.stale_end_block.set(size_bytes / BLOCK_BYTES);
        shared.size_bytes.set(size_bytes);
        Ok(())
    }

    /// Clears the blocks between the current end and a larger size, without changing the size.
    ///
    /// # Errors
    /// See [`ResizeError`]. Nothing visible to hosts has changed.
    pub async fn prepare_growth(&self, size_bytes: u64) -> Result<(), ResizeError> {
        let shared = &self.shared;
        let _operation = shared.gate.enter().ok_or(DeviceError::Gone)?;
        let _lock = shared.resizing.acquire(0..1, LockMode::Exclusive).await;
        let (end, new_end) = (shared.size_bytes.get() / BLOCK_BYTES, size_bytes / BLOCK_BYTES);
        if end < new_end {
            let alone = shared.locks.acquire(end..new_end, LockMode::Exclusive).await;
            self.discard_mapped(end, new_end, Rc::new(alone)).await?;
        }
        Ok(())
    }

    /// Unmaps all mapped runs in `start..end`. `alone` is the exclusive lock on that range, so nothing else changes it.
    async fn discard_mapped(&self, start: u64, end: u64, alone: Rc<RangeGuard>) -> Result<(), DeviceError> {
        let failed = |error| self.device_error(error, start * BLOCK_BYTES);
        if self.shared.is_restoring.get() {
            // A rollback hides blocks that it does not rewrite beyond the end. They would reappear when it completes.
            let hole = |first: u64| BlockWrite::Hole {
                address: BlockAddress(first),
                count: MAX_HOLE_BLOCKS.min(end - first),
            };
            let holes: Vec<_> = (start..end).step_by(MAX_HOLE_BLOCKS as usize).map(hole).collect();
            return self.settle(holes, alone).await.map_err(failed);
        }
        self.unmap_mapped(start, end, alone).await.map_err(failed)
    }

    /// Unmaps the runs that the volume shows as mapped.
    pub(super) async fn unmap_mapped(
        &self,
        start: u64,
        end: u64,
        alone: Rc<RangeGuard>,
    ) -> Result<(), StoreError> {
        let (shared, store) = (&self.shared, &self.shared.services.store);
        let mut position = start;
        while position < end {
            let address = BlockAddress(position);
            let runs = store.allocation(shared.id, address, end - position, RUNS_AT_A_TIME).await?;
            let Some(last) = runs.last() else { break };
            position = last.address.0 + last.count;
            let mapped = runs.into_iter().filter(|run| run.mapped);
            let holes: Vec<_> =
                mapped.map(|run| BlockWrite::Hole { address: run.address, count: run.count }).collect();
            if !holes.is_empty() {
                self.settle(holes, alone.clone()).await?;
            }
        }
        Ok(())
    }
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Whether a shrink has truncated data that a snapshot shows at or after block `end`, the current end of the
    /// volume. Waits for a resize in progress.
    ///
    /// Data that is still mapped there was not part of the volume when the snapshot was taken: an incomplete shrink
    /// left it behind.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn is_cut_off(&self, snapshot: Version, end: u64) -> Result<bool, SnapshotError> {
        let shared = &self.shared;
        let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let _lock = shared.resizing.acquire(0..1, LockMode::Shared).await;
        let (store, id) = (&shared.services.store, shared.id);
        let is_mapped = |runs: Vec<BlockRun>| runs.first().is_some_and(|run| run.mapped);
        let mut first = BlockAddress(end);
        // Check one block first: mapped runs are scanned block by block and may be long.
        if !is_mapped(store.allocation_at(id, snapshot, first, 1, 1).await?) {
            let gap = store.allocation_at(id, snapshot, first, u64::MAX - end, 1).await?;
            first = gap.first().map_or(BlockAddress(u64::MAX), |gap| gap.address.offset(gap.count));
        }
        if first.0 == u64::MAX {
            return Ok(false);
        }
        // During a rollback the volume shows an older snapshot's data there.
        let is_left = first.0 >= self.size_bytes() / BLOCK_BYTES
            && self.rollback()?.is_none()
            && is_mapped(store.allocation(id, first, 1, 1).await?);
        Ok(!is_left)
    }
}

/// Runs per query.
const RUNS_AT_A_TIME: usize = 256;
/// 4 TiB.
const MAX_HOLE_BLOCKS: u64 = 1 << 30;
