//! Copy offload within a pool: blocks share the data of other blocks, without reading or writing it.
//!
//! The source blocks are quiesced from their lookup until the append has settled, on both nodes of a mirror. So both
//! nodes have the same data when they share it. If that cannot be guaranteed, the caller copies instead.

use super::Volume;
use super::blocks::BLOCK_BYTES;
use super::device::DeviceError;
use super::range_lock::LockMode;
use super::statistics::OperationKind;
use gemel_base::units::BlockAddress;
use gemel_store_api::{BlockStore, BlockWrite, MAX_SHARED_BLOCKS, StoreError, WriteScope};

impl<S: BlockStore + 'static> Volume<S> {
    /// See [`super::device::BlockDevice::share`].
    pub(super) async fn share_blocks(
        &self,
        start: u64,
        source: &Self,
        from: u64,
        length: u64,
    ) -> Result<bool, DeviceError> {
        let are_whole = [start, from, length].iter().all(|bytes| bytes.is_multiple_of(BLOCK_BYTES));
        let (own, other) = ((self, start), (source, from));
        let is_within = |(volume, start): (&Self, u64)| {
            start.checked_add(length).is_some_and(|end| end <= volume.size_bytes())
        };
        if !is_within(own) || !is_within(other) {
            return Err(DeviceError::OutOfRange);
        }
        let count = length / BLOCK_BYTES;
        let overlap = self.id() == source.id() && start < from + length && from < start + length;
        if !are_whole || overlap || !(1..=MAX_SHARED_BLOCKS).contains(&count) || !self.may_share(source) {
            return Ok(false);
        }
        let _reading = source.shared.gate.enter().ok_or(DeviceError::Gone)?;
        let share = async || {
            let blocks = |start: u64| start / BLOCK_BYTES..start / BLOCK_BYTES + count;
            // Queue both claims without yielding; otherwise two copies could deadlock.
            let own = self.shared.locks.acquire(blocks(start), LockMode::Shared);
            let still = source.shared.locks.acquire(blocks(from), LockMode::Exclusive);
            let guards = (own.await, still.await);
            let first = BlockAddress(from / BLOCK_BYTES);
            let shared = source.shared.services.store.share(source.id(), first, count).await;
            let found = match shared {
                Ok(found) => found,
                // The fallback copy hits the same error, but can read from the other node.
                Err(StoreError::Medium { .. }) => None,
                Err(error) => return Err(source.device_error(error, from)),
            };
            let Some((shared, _prepared)) = found else { return Ok(false) };
            let address = BlockAddress(start / BLOCK_BYTES);
            let writes = vec![BlockWrite::Shared { address, blocks: shared }];
            // Blocks that are already allocated need no new space.
            let _has_room = self.shared.services.store.prepare(self.id(), &writes).await;
            // One of the nodes may have fallen out of sync since the first check.
            if !self.may_share(source) {
                return Ok(false);
            }
            match self.settle(writes, guards).await {
                Ok(()) => Ok(true),
                Err(StoreError::NotShared(_)) => Ok(false),
                Err(error) => Err(self.device_error(error, start)),
            }
        };
        self.account(OperationKind::Write, length, async || self.with_space(share).await).await
    }

    /// Whether the source is identical on every store that receives this volume's appends, and shows its current
    /// contents.
    fn may_share(&self, source: &Self) -> bool {
        if source.shared.pin.borrow().is_some() {
            return false;
        }
        match (self.shared.services.store.reach(), source.shared.services.store.reach()) {
            (WriteScope::Here, _) | (WriteScope::Both, WriteScope::Both) => true,
            (WriteScope::Both | WriteScope::Unequal, _) => false,
        }
    }
}
