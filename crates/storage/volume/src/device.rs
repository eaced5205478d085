//! The interface between SCSI and a volume: a thin block device with logical blocks of 512 or 4096 bytes.
//!
//! Every method completes when its effect is durable (write-through). Addresses and counts are in logical blocks. The
//! caller checks that the range lies inside the device, because only it knows the right sense code.

use std::ops::Range;

use bytes::Bytes;

use super::watch::Watch;
use gemel_base::checksum::KnownChecksums;
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_message::{Message, ToMessage, message};

/// A thin block device with atomic compare-and-write.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait BlockDevice {
    /// The current size and sector size. A resize changes the size.
    fn geometry(&self) -> DeviceGeometry;
    /// Reads `count` logical blocks starting at `address`, in one or more pieces.
    async fn read(&self, address: u64, count: u64) -> Result<Vec<Bytes>, DeviceError>;
    /// The same, for a device with a cache or with disks that other threads can read.
    async fn read_cached(&self, address: u64, count: u64, _mode: ReadMode) -> Result<Fetched, DeviceError> {
        self.read(address, count).await.map(Fetched::Data)
    }
    /// Writes `data` starting at `address`. Its length is a multiple of the logical block size.
    async fn write(&self, address: u64, data: Vec<Bytes>) -> Result<(), DeviceError>;
    /// Several [`BlockDevice::write`]s that succeed or fail together. `None` if nothing was written, and each has to be
    /// done in the ordinary way.
    async fn write_together(&self, _writes: &[SmallWrite<'_>]) -> Option<Result<(), DeviceError>> {
        None
    }
    /// Writes the logical block `pattern` to `count` blocks starting at `address`. After a failure, a prefix of the
    /// range may have been written.
    async fn write_same(&self, address: u64, count: u64, pattern: Bytes) -> Result<(), DeviceError>;
    /// Atomically compares the blocks starting at `address` with `compare` and, if they match, writes `data` there.
    /// Both have the same length.
    async fn compare_and_write(
        &self,
        address: u64,
        compare: Bytes,
        data: Bytes,
    ) -> Result<CompareOutcome, DeviceError>;
    /// Unmaps `count` blocks starting at `address`. They then read as zeros, including parts of 4 KiB blocks.
    async fn unmap(&self, address: u64, count: u64) -> Result<(), DeviceError>;
    /// Waits until all completed writes are on stable media.
    async fn flush(&self) -> Result<(), DeviceError>;
    /// Makes the `length` bytes at offset `start` share the data of `source` at offset `from`, without reading or
    /// writing it. Returns false if nothing was done and the caller must copy the data.
    async fn share(&self, start: u64, source: &Self, from: u64, length: u64) -> Result<bool, DeviceError> {
        let _ = (start, source, from, length);
        Ok(false)
    }
    /// Waits for writes in flight to `ranges`, then returns a watch that reports later changes to them. `None` if the
    /// device does not support watches.
    async fn watch(&self, ranges: &[Range<u64>]) -> Result<Option<Watch>, DeviceError> {
        let _ = ranges;
        Ok(None)
    }
    /// The provisioning state starting at `address`: at most `limit` runs that cover at most `count` blocks.
    async fn allocation(
        &self,
        address: u64,
        count: u64,
        limit: usize,
    ) -> Result<Vec<AllocationRun>, DeviceError>;
}

/// The address and the data of a write, for [`BlockDevice::write_together`].
pub type SmallWrite<'a> = (u64, &'a [Bytes], &'a KnownChecksums);

/// Size of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceGeometry {
    /// Bytes in a logical block: 512 or 4096. The physical block is 4096 in both cases.
    pub logical_block_bytes: u32,
    /// Logical blocks in the device.
    pub block_count: u64,
}

impl DeviceGeometry {
    /// The geometry for `size_bytes`, which is a multiple of the logical block size.
    pub fn of_bytes(size_bytes: u64, logical_block_bytes: u32) -> Self {
        Self { logical_block_bytes, block_count: size_bytes / u64::from(logical_block_bytes) }
    }
}

/// Result of [`BlockDevice::compare_and_write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareOutcome {
    /// The blocks were equal and have been written.
    Written,
    /// The blocks differ. Nothing was written.
    Miscompare {
        /// Byte offset of the first difference within the compared range.
        offset: u64,
    },
}

/// Consecutive logical blocks of one provisioning state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllocationRun {
    /// First block.
    pub address: u64,
    /// Number of blocks.
    pub count: u64,
    /// Whether the blocks hold data.
    pub mapped: bool,
}

/// Why a device operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DeviceError {
    /// The pool has no space for new blocks; nothing was written.
    OutOfSpace,
    /// Stored data can neither be read from disk nor reconstructed from parity.
    Medium {
        /// The first affected logical block.
        address: u64,
    },
    /// The pool is offline; the host may try again.
    Offline,
    /// The range extends beyond the end: the device shrank after the caller checked it.
    OutOfRange,
    /// Another node may be serving the volume. The operation may or may not have taken effect.
    NotServing,
    /// The device was deleted or its server is stopping.
    Gone,
}

impl ToMessage for DeviceError {
    fn to_message(&self) -> Message {
        match self {
            Self::OutOfSpace => message!("device-out-of-space"),
            Self::Medium { address } => message!("device-medium-error", address),
            Self::Offline => message!("device-pool-offline"),
            Self::OutOfRange => message!("device-out-of-range"),
            Self::NotServing => message!("device-not-served"),
            Self::Gone => message!("device-gone"),
        }
    }
}
