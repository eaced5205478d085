//! Planned reads: the ordering thread decides what a read returns, and any thread fetches it and responds.
//!
//! A plan is made at one instant, at which the map is current, no unacknowledged write touches the blocks (I9), and the
//! node may serve (I5). The read takes effect at that instant. Its locations stay pinned until the plan is finished.
//!
//! A [`Transfer`] returns only verified data, and handles no fault. After any [`Failure`], the caller reads again
//! with [`ReadMode::Cached`], so that the store fetches the data itself, and reconstructs and repairs it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use smallbox::space::{S2, S8};
use smallbox::{SmallBox, smallbox};
use smallvec::SmallVec;

use super::block_key::BlockKey;
use super::buffer::{AlignedBuf, BufferPool};
use super::checksum::Checksums;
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
    Plan(Box<ReadPlan>),
}

impl Fetched {
    /// The data of a read that was not [`ReadMode::Planned`].
    pub fn into_data(self) -> Vec<Bytes> {
        let Self::Data(data) = self else { unreachable!("only a planned read returns a plan") };
        data
    }
}

/// A read that has been decided. Dropping it releases what it holds.
pub struct ReadPlan<F: ?Sized = Step> {
    /// The part that any thread can do.
    pub transfer: Transfer,
    then: Option<SmallBox<Step, S8>>,
    finish: F,
}

/// What a layer does with the outcome. It is called at most once.
type Step = dyn FnMut(&Outcome);

/// The result of a transfer.
pub type Outcome = Result<Transferred, Failure>;

/// Where the data of a read is.
#[derive(Default)]
pub struct Transfer {
    /// The parts of the data, in order.
    pub parts: SmallVec<Part, 1>,
    /// Whether [`ReadPlan::finish`] needs the data, to cache it.
    pub keeps_data: bool,
}

/// Consecutive blocks of a read.
pub enum Part {
    /// Verified data.
    InMemory(Bytes),
    /// A read from one disk, and the checksum of each of its blocks.
    OnDisk(PortableRead, BlockKey, Checksums),
    /// A read of this many blocks from one disk, which hold the data in another form.
    Encoded(PortableRead, usize, Decode),
}

/// Turns what was read into verified data. `None` if it is corrupt.
pub type Decode = Box<dyn FnOnce(&[u8], &BufferPool) -> Option<Bytes> + Send>;

/// A disk read that any thread can start.
pub struct PortableRead(SmallBox<dyn FnMut(AlignedBuf) -> DiskRead + Send, S2>);

type DiskRead = SmallBox<dyn Future<Output = Option<AlignedBuf>>, S2>;

impl PortableRead {
    /// It takes no allocation if `start` and its future have at most two words each.
    #[inline]
    pub fn new<F: Future<Output = Option<AlignedBuf>> + 'static>(
        start: impl FnOnce(AlignedBuf) -> F + Send + 'static,
    ) -> Self {
        let mut start = Some(start);
        let once = move |buffer| -> DiskRead { smallbox!(start.take().expect("a read starts once")(buffer)) };
        Self(smallbox!(once))
    }

    /// Fills a buffer, on the calling thread. `None` is an I/O error.
    #[inline]
    pub fn start(mut self, buffer: AlignedBuf) -> impl Future<Output = Option<AlignedBuf>> {
        (self.0)(buffer)
    }
}

/// The data of each part of a transfer.
pub type Pieces = SmallVec<Bytes, 1>;

/// A successful transfer.
#[derive(Default)]
pub struct Transferred {
    /// The data of each part. May be empty without [`Transfer::keeps_data`].
    pub pieces: Pieces,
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
    /// The store's plan.
    #[inline]
    pub fn new(transfer: Transfer, finish: impl FnMut(&Outcome) + 'static) -> Box<Self> {
        Box::new(ReadPlan { transfer, then: None, finish })
    }

    /// Sets the volume's step, which follows the store's.
    #[inline]
    pub fn and_then(&mut self, step: impl FnMut(&Outcome) + 'static) {
        assert!(self.then.is_none(), "a read has one volume");
        self.then = Some(smallbox!(step));
    }

    /// Counts the read. Call it once, before dropping the plan.
    pub fn finish(&mut self, outcome: &Outcome) {
        (self.finish)(outcome);
        self.then.iter_mut().for_each(|step| step(outcome));
    }
}

impl Transfer {
    /// Reads and verifies the data of each part.
    pub async fn run(mut self, buffers: impl std::borrow::Borrow<BufferPool>) -> Result<Pieces, Failure> {
        let buffers = buffers.borrow();
        if self.parts.len() == 1 {
            return Ok([self.parts.pop().expect("it has one").fetch(0, buffers).await?].into());
        }
        let all = self.parts.into_iter().enumerate().map(|(index, part)| part.fetch(index, buffers));
        try_join_all(all).await.map(Pieces::from_vec)
    }
}

impl Part {
    async fn fetch(self, index: usize, buffers: &BufferPool) -> Result<Bytes, Failure> {
        let (read, key, checksums) = match self {
            Self::InMemory(data) => return Ok(data),
            Self::OnDisk(read, key, checksums) => (read, key, checksums),
            Self::Encoded(read, blocks, decode) => {
                let stored =
                    read.start(buffers.get(blocks * BLOCK_SIZE)).await.ok_or(Failure::Unreadable(index))?;
                return decode(&stored, buffers).ok_or(Failure::Corrupt);
            }
        };
        let data =
            read.start(buffers.get(checksums.len() * BLOCK_SIZE)).await.ok_or(Failure::Unreadable(index))?;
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
        let read = move |mut buffer: AlignedBuf| {
            buffer.fill(7);
            async move { last.map(|last| buffer[2 * BLOCK_SIZE - 1] = last).map(|()| buffer) }
        };
        let key = BlockKey::new([1; 32]);
        Part::OnDisk(PortableRead::new(read), key.clone(), vec![key.checksum(&[7; BLOCK_SIZE]); 2].into())
    }

    #[test]
    fn a_transfer_returns_only_verified_data() {
        let run = |parts: Vec<Part>| {
            let transfer = Transfer { parts: parts.into(), keeps_data: false };
            transfer.run(BufferPool::new(0)).now_or_never().unwrap().map(|pieces| pieces.concat())
        };
        let cached = || Part::InMemory(Bytes::from_static(&[1]));
        assert_eq!(run(vec![cached(), on_disk(Some(7))]), Ok([&[1][..], &[7; 2 * BLOCK_SIZE]].concat()));
        assert_eq!(run(vec![on_disk(Some(8))]), Err(Failure::Corrupt));
        assert_eq!(run(vec![cached(), on_disk(None)]), Err(Failure::Unreadable(1)));
    }
}
