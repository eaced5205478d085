//! Planned reads: the ordering thread decides what a read returns, and any thread fetches it and responds.
//!
//! A plan is made at one instant, at which the map is current, no unacknowledged write touches the blocks (I9), and the
//! node may serve (I5). The read takes effect at that instant. Its locations stay pinned until the plan is finished.
//!
//! A [`Transfer`] returns only verified data, and handles no fault. After any [`Failure`], the caller reads again
//! with [`ReadMode::Cached`], so that the store fetches the data itself, and reconstructs and repairs it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{LocalBoxFuture, try_join_all};

use super::block_key::BlockKey;
use super::buffer::{AlignedBuf, BufferPool};
use super::checksum::Crc32;
use super::units::BLOCK_SIZE;

/// Where a read may take its data from, and who fetches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// From the disks. Repairs depend on such a read to find damage.
    Stored,
    /// From the cache where possible.
    Cached,
    /// The same, and the disk reads may be left to the caller.
    Planned,
}

/// The result of a read.
pub enum Fetched {
    /// Verified data, in one or more pieces.
    Data(Vec<Bytes>),
    /// The disk reads that remain. Only for [`ReadMode::Planned`].
    Plan(ReadPlan),
}

impl Fetched {
    /// The data of a read that was not [`ReadMode::Planned`].
    #[must_use]
    pub fn into_data(self) -> Vec<Bytes> {
        let Self::Data(data) = self else { unreachable!("only a planned read returns a plan") };
        data
    }
}

/// A read that has been decided.
pub struct ReadPlan {
    /// The part that any thread can do.
    pub transfer: Transfer,
    /// Counts the read, and releases what the plan holds. Dropping it only releases.
    pub finish: Finish,
}

/// See [`ReadPlan::finish`].
pub type Finish = Box<dyn FnOnce(&Outcome)>;

/// The result of a transfer.
pub type Outcome = Result<Transferred, Failure>;

/// Where the data of a read is.
pub struct Transfer {
    /// The parts of the data, in order.
    pub parts: Vec<Part>,
    /// Whether [`Finish`] needs the data, to cache it.
    pub keeps_data: bool,
}

/// Consecutive blocks of a read.
pub enum Part {
    /// Verified data.
    InMemory(Bytes),
    /// A read from one disk, and the checksum of each of its blocks.
    OnDisk(PortableRead, BlockKey, Vec<Crc32>),
    /// A read of this many blocks from one disk, which hold the data in another form.
    Encoded(PortableRead, usize, Decode),
}

/// Turns what was read into verified data. `None` if it is corrupt.
pub type Decode = Box<dyn FnOnce(&[u8], &BufferPool) -> Option<Bytes> + Send>;

/// Fills a buffer from a disk, on the calling thread. `None` is an I/O error.
pub type PortableRead = Box<dyn FnOnce(AlignedBuf) -> LocalBoxFuture<'static, Option<AlignedBuf>> + Send>;

/// A successful transfer.
#[derive(Default)]
pub struct Transferred {
    /// The data of each part. May be empty without [`Transfer::keeps_data`].
    pub pieces: Vec<Bytes>,
    /// How long it took.
    pub elapsed: Duration,
}

/// Why a transfer has no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The disk of the part with this index reported an error.
    Unreadable(usize),
    /// A block does not have its checksum.
    Corrupt,
    /// It took longer than [`TIMEOUT`], or its thread gave it up.
    Abandoned,
}

impl ReadPlan {
    /// Adds a step to [`Self::finish`].
    #[must_use]
    pub fn and_then(self, step: impl FnOnce(&Outcome) + 'static) -> Self {
        let Self { transfer, finish } = self;
        let finish = Box::new(move |outcome: &Outcome| {
            finish(outcome);
            step(outcome);
        });
        Self { transfer, finish }
    }
}

impl Transfer {
    /// Reads and verifies the data of each part.
    pub async fn run(mut self, buffers: BufferPool) -> Result<Vec<Bytes>, Failure> {
        if self.parts.len() == 1 {
            return Ok(vec![self.parts.remove(0).fetch(0, &buffers).await?]);
        }
        try_join_all(self.parts.into_iter().enumerate().map(|(index, part)| part.fetch(index, &buffers)))
            .await
    }
}

impl Part {
    async fn fetch(self, index: usize, buffers: &BufferPool) -> Result<Bytes, Failure> {
        let (read, key, checksums) = match self {
            Self::InMemory(data) => return Ok(data),
            Self::OnDisk(read, key, checksums) => (read, key, checksums),
            Self::Encoded(read, blocks, decode) => {
                let stored =
                    read(buffers.get(blocks * BLOCK_SIZE)).await.ok_or(Failure::Unreadable(index))?;
                return decode(&stored, buffers).ok_or(Failure::Corrupt);
            }
        };
        let data = read(buffers.get(checksums.len() * BLOCK_SIZE)).await.ok_or(Failure::Unreadable(index))?;
        key.matches_all(&data, &checksums).then(|| data.freeze()).ok_or(Failure::Corrupt)
    }
}

/// How long a transfer may take. The store's own read that follows notices a slow disk, and goes around it.
pub const TIMEOUT: Duration = Duration::from_millis(50);

crate::seeded_bugs! {
    /// A plausible bug in planned reads.
    pub enum Mutant {
        /// A node plans a read without the right to serve (I5).
        WithoutPermit,
        /// A read is planned while a write to its blocks is in flight (I9).
        WriteInFlight,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// A part of two blocks of sevens, from a disk that returns `last` as their last byte.
    fn on_disk(last: Option<u8>) -> Part {
        let read = move |mut buffer: AlignedBuf| -> LocalBoxFuture<'static, _> {
            buffer.fill(7);
            Box::pin(async move { last.map(|last| buffer[2 * BLOCK_SIZE - 1] = last).map(|()| buffer) })
        };
        let key = BlockKey::new([1; 32]);
        Part::OnDisk(Box::new(read), key.clone(), vec![key.checksum(&[7; BLOCK_SIZE]); 2])
    }

    #[test]
    fn a_transfer_returns_only_verified_data() {
        let run = |parts| {
            let transfer = Transfer { parts, keeps_data: false };
            transfer.run(BufferPool::new(0)).now_or_never().unwrap().map(|pieces| pieces.concat())
        };
        let cached = || Part::InMemory(Bytes::from_static(&[1]));
        assert_eq!(run(vec![cached(), on_disk(Some(7))]), Ok([&[1][..], &[7; 2 * BLOCK_SIZE]].concat()));
        assert_eq!(run(vec![on_disk(Some(8))]), Err(Failure::Corrupt));
        assert_eq!(run(vec![cached(), on_disk(None)]), Err(Failure::Unreadable(1)));
    }
}
