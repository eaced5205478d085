//! Support for resyncing an open volume: quiescing blocks while they are copied, changing the epoch, and marking the
//! start of an epoch.

use std::future::Future;
use std::ops::Range;

use super::Volume;
use super::gate::Operation;
use super::range_lock::{LockMode, RangeGuard};
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::{BlockStore, BlockWrite, StoreError};

/// Maximum number of unmapped blocks that a resync or a rollback locks and writes at once: 256 MiB.
pub const HOLE_BLOCKS: u64 = 1 << 16;

/// Quiesced blocks: no write to them is in flight, and none starts until this is dropped.
#[derive(Debug)]
#[must_use = "dropping it allows writes again"]
pub struct QuiescedBlocks {
    _alone: RangeGuard,
    _operation: Operation,
}

impl<S: BlockStore + 'static> Volume<S> {
    /// Uses `epoch` for new appends. Appends in flight keep their epoch, and sequence numbers continue.
    ///
    /// # Panics
    /// If `epoch` is not newer than the current one.
    pub fn begin_epoch(&self, epoch: u32) {
        let before = self.shared.epoch.replace(epoch);
        assert!(before < epoch, "epoch {epoch} after {before}");
    }

    /// Waits until no write to the non-empty range `blocks` is in flight, and blocks new ones. `None` if the volume is
    /// closed.
    pub async fn hold(&self, blocks: Range<u64>) -> Option<QuiescedBlocks> {
        let operation = self.shared.gate.enter()?;
        let alone = self.shared.locks.acquire(blocks, LockMode::Exclusive).await;
        Some(QuiescedBlocks { _alone: alone, _operation: operation })
    }

    /// Skips all sequence numbers up to and including `sequence`.
    pub fn skip_through(&self, sequence: u64) {
        let next = &self.shared.next_sequence;
        next.set(next.get().max(sequence.saturating_add(1)));
    }

    /// Appends a no-op: a hole far beyond the end of any volume, of which stores record only the version. Returns the
    /// version and a future that completes when it is durable. Dropping the future does not cancel the append. `None`
    /// if the volume is closed.
    pub fn append_mark(&self) -> Option<(Version, impl Future<Output = Result<(), StoreError>> + 'static)> {
        let operation = self.shared.gate.enter()?;
        let mark = BlockWrite::Hole { address: MARK, count: 1 };
        let durable = self.settle(vec![mark], operation);
        Some((self.latest_version(), durable))
    }
}

/// An address beyond any volume: 2^47 blocks are 512 PiB.
const MARK: BlockAddress = BlockAddress(1 << 47);
