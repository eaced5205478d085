//! A single disk: a block device or a file, behind a trait that production and simulation share.
//!
//! Guarantees: a buffer belongs to its operation until the operation completes. A completed flush covers every write
//! that completed before the flush was issued. Errors are reported once and never retried. Redundancy, checksums and
//! the decision to fail a disk belong to `array`.
//!
//! `open` and `file` find, lock and describe a disk. `engine` performs its I/O, with io_uring (`uring`) or threads
//! (`threads`). `encrypted` layers encryption over another disk. The simulated disk is `gemel_testkit::disk`.

mod device;
pub mod encrypted;
pub mod engine;
pub mod file;
mod lock;
pub mod open;
mod reply;
mod request;
pub mod signature;
pub mod started;
pub mod threads;
pub mod uring;
mod write_cache;

pub use device::is_rotational;
pub use engine::{Engine, EnginePreference, SharedDisk};
pub use open::{OpenError, OpenOptions, Opened, open};

use bytes::Bytes;
use futures::future::{LocalBoxFuture, join_all};

use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::read_plan::PortableRead;
use gemel_base::units::BLOCK_SIZE;
use gemel_message::{Message, ToMessage, message};

gemel_message::catalog!("disk");

/// The result of a disk operation. It must be awaited on the thread that issued the operation.
pub type DiskFuture<T> = LocalBoxFuture<'static, Result<T, DiskError>>;

/// A random-access device. Offsets, lengths and buffers are aligned to 4096 bytes. Operations run concurrently and
/// complete in any order. Dropping a future does not cancel its operation.
pub trait Disk {
    /// The properties of the device, as determined when it was opened.
    fn properties(&self) -> &DiskProperties;
    /// Fills all of `buffer`, starting at `offset`.
    fn read(&self, offset: u64, buffer: AlignedBuf) -> DiskFuture<AlignedBuf>;
    /// Writes the pieces of `data` consecutively, starting at `offset`. The data is not durable until a later
    /// [`Disk::flush`] completes.
    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()>;
    /// Makes durable every write that completed before this call, on this disk and on all disks with the same
    /// [`DiskProperties::flush_group`].
    fn flush(&self) -> DiskFuture<()>;
    /// Tells the device that `length` bytes at `offset` are unused. Their contents are unspecified afterwards. On a
    /// device without discard support this succeeds and does nothing.
    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()>;

    /// Like [`Disk::read`], and then runs `inspect` on the thread that did the I/O. Also returns its result.
    fn read_inspected(
        &self,
        offset: u64,
        buffer: AlignedBuf,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        let reading = self.read(offset, buffer);
        Box::pin(async move {
            let mut buffer = reading.await?;
            let is_good = inspect(&mut buffer);
            Ok((buffer, is_good))
        })
    }

    /// Like [`Disk::read_inspected`] for several ranges, each as its offset and its length. They arrive in one buffer.
    fn read_gathered(
        &self,
        ranges: Vec<(u64, usize)>,
        buffers: BufferPool,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        if let [(offset, length)] = ranges[..] {
            return self.read_inspected(offset, buffers.get(length), inspect);
        }
        let reads = join_all(ranges.iter().map(|(offset, length)| self.read(*offset, buffers.get(*length))));
        Box::pin(async move { joined(reads.await, &buffers, inspect) })
    }

    /// A read at `offset` that any thread of the data path can start, if the disk allows that now.
    fn portable_read(&self, _offset: u64) -> Option<PortableRead> {
        None
    }

    /// Like [`Disk::write`], with `length` bytes that `prepare` produces on the thread that does the I/O.
    fn write_prepared(&self, offset: u64, _length: usize, prepare: Prepare) -> DiskFuture<()> {
        self.write(offset, prepare())
    }

    /// Another handle of the same disk with its new size, if the device has grown since it was opened.
    fn grown(&self) -> Option<std::rc::Rc<dyn Disk>> {
        None
    }

    /// A handle through which other threads can use the disk, if it is a plain file or device.
    fn shared(&self) -> Option<SharedDisk> {
        None
    }
}

/// The result of [`Disk::read_gathered`], from those of its reads.
fn joined(
    pieces: Vec<Result<AlignedBuf, DiskError>>,
    buffers: &BufferPool,
    inspect: Inspect,
) -> Result<(AlignedBuf, bool), DiskError> {
    let (mut all, mut done) = (buffers.get(pieces.iter().flatten().map(|piece| piece.len()).sum()), 0);
    for piece in pieces {
        let piece = piece?;
        all[done..][..piece.len()].copy_from_slice(&piece);
        done += piece.len();
    }
    let is_good = inspect(&mut all);
    Ok((all, is_good))
}

/// Decrypts or verifies data that was read. Returns whether it is good.
pub type Inspect = Box<dyn FnOnce(&mut [u8]) -> bool + Send>;

/// Produces the pieces of a write, for example by computing parity or encrypting.
pub type Prepare = Box<dyn FnOnce() -> Vec<Bytes> + Send>;

/// The properties of an open disk.
#[derive(Clone, Debug)]
pub struct DiskProperties {
    /// The path that it was opened by, for messages.
    pub path: String,
    /// Usable size in bytes, a multiple of 4096.
    pub size_bytes: u64,
    /// Disks with the same value share a backing device, so one flush covers all of them. `None` if the disk must be
    /// flushed individually.
    pub flush_group: Option<u64>,
    /// Whether the disk is encrypted. Its contents were then either written with its key or are corrupt: a torn block
    /// decrypts to random bytes.
    pub is_encrypted: bool,
}

/// A disk operation that failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct DiskError {
    /// What went wrong.
    pub kind: DiskErrorKind,
    /// The operation that failed.
    pub operation: Operation,
    /// Disk, as in [`DiskProperties::path`].
    pub path: String,
    /// Byte offset of the operation.
    pub offset: u64,
    /// Length of the operation in bytes.
    pub length: u64,
}

impl ToMessage for DiskError {
    fn to_message(&self) -> Message {
        let Self { kind, operation, path, offset, length } = self;
        match operation {
            Operation::Flush => message!("disk-flush-failed", path, kind),
            _ => message!("disk-operation-failed", operation, length, offset, path, kind),
        }
    }
}

/// Matchable cause of a [`DiskError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DiskErrorKind {
    /// The device reported an I/O error with this errno.
    Io(i32),
    /// The file system that holds a file-backed disk is full. This counts as a full pool, not as a failed disk.
    NoSpace,
    /// The device was removed.
    Gone,
    /// A short read: the file was truncated.
    Short,
}

impl ToMessage for DiskErrorKind {
    fn to_message(&self) -> Message {
        match self {
            Self::Io(errno) => message!("disk-io-error", errno),
            Self::NoSpace => message!("disk-file-system-full"),
            Self::Gone => message!("disk-device-removed"),
            Self::Short => message!("disk-file-truncated"),
        }
    }
}

/// The operations of a [`Disk`], for errors and counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// [`Disk::read`].
    Read,
    /// [`Disk::write`].
    Write,
    /// [`Disk::flush`].
    Flush,
    /// [`Disk::discard`].
    Discard,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Flush => "flush",
            Self::Discard => "discard",
        })
    }
}

/// Asserts the alignment and bounds that every [`Disk`] operation requires.
pub fn assert_transfer(properties: &DiskProperties, offset: u64, length: u64) {
    let block = BLOCK_SIZE as u64;
    assert!(
        offset.is_multiple_of(block) && length.is_multiple_of(block) && length > 0,
        "{length} bytes at {offset} of {}: not whole blocks",
        properties.path,
    );
    assert!(
        offset.checked_add(length).is_some_and(|end| end <= properties.size_bytes),
        "{length} bytes at {offset} of {}: past the end at {}",
        properties.path,
        properties.size_bytes,
    );
}
