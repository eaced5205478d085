//! The foreign disk that a volume is migrated from.
//!
//! Such a volume is stored as a clone of the reserved volume [`SOURCE`]. A block without an entry is *uncopied*: it is read
//! from the foreign disk, or not at all. The copy records zeros as holes, so an uncopied block is never taken for zeros.

use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;

use gemel_base::units::{Version, VolumeId};
use gemel_message::Message;

/// A disk that is only read, in 4 KiB blocks. A partial last block is padded with zeros.
pub trait ForeignDisk {
    /// Reads at most [`MAX_READ_BLOCKS`]. Waits for as long as a slow disk takes.
    fn read(&self, blocks: Range<u64>) -> SourceFuture<Bytes>;

    /// The end of the range from this block on that the disk reports as unallocated and zero.
    fn zeros_until(&self, block: u64) -> SourceFuture<u64>;
}

/// The answer of a [`ForeignDisk`].
pub type SourceFuture<T> = Pin<Box<dyn Future<Output = Result<T, SourceError>>>>;

/// Why a foreign disk was not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceError {
    /// The disk works, but the range has a bad sector.
    Medium,
    /// The disk cannot be reached, or is not the one that was expected.
    Unavailable(Message),
}

/// What a pool records of a volume's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceLink {
    /// A hash of its identifier.
    pub tag: u32,
    pub blocks: u64,
}

impl SourceLink {
    /// The link that a clone's origin stands for, if any.
    #[inline]
    pub fn of_origin((volume, at): (VolumeId, Version)) -> Option<Self> {
        (volume == SOURCE).then_some(Self { tag: at.epoch, blocks: at.sequence })
    }

    /// The origin that stands for it.
    pub fn origin(self) -> (VolumeId, Version) {
        (SOURCE, Version { epoch: self.tag, sequence: self.blocks })
    }
}

/// Reads a range in as few parts as its bad sectors allow. A part without data is one unreadable block. The result
/// ends early after `max_errors` of those.
///
/// # Errors
/// The reason, if the disk is unavailable.
pub async fn read_around_errors(
    disk: &dyn ForeignDisk,
    blocks: Range<u64>,
    max_errors: usize,
) -> Result<Vec<(Range<u64>, Option<Bytes>)>, Message> {
    let (mut parts, mut wanted, mut errors) = (Vec::new(), vec![blocks], 0);
    while let Some(blocks) = wanted.pop().filter(|_| errors < max_errors) {
        let (count, middle) = (blocks.end - blocks.start, blocks.start.midpoint(blocks.end));
        let read =
            if count > MAX_READ_BLOCKS { Err(SourceError::Medium) } else { disk.read(blocks.clone()).await };
        match read {
            Err(SourceError::Unavailable(reason)) => return Err(reason),
            Err(SourceError::Medium) if count > 1 => {
                wanted.extend([middle..blocks.end, blocks.start..middle])
            }
            read => {
                errors += usize::from(read.is_err());
                parts.push((blocks, read.ok()));
            }
        }
    }
    Ok(parts)
}

/// The origin of every volume that is being migrated. No volume has this number.
pub const SOURCE: VolumeId = VolumeId(u32::MAX);

/// 1 MiB.
pub const MAX_READ_BLOCKS: u64 = 256;
