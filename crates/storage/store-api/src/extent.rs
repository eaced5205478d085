//! Extents: a write of consecutive blocks as one value, which every layer from the volume to the log shares.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::BlockWrite;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress};

/// The changes of one append.
#[derive(Clone, Debug)]
pub enum Writes {
    /// Any changes.
    Blocks(Vec<BlockWrite>),
    /// The same as a [`BlockWrite::Data`] for each of its blocks.
    Extent(Extent),
}

/// The data and checksums of consecutive blocks. Clones share them.
#[derive(Clone, Debug)]
pub struct Extent(Arc<Blocks>);

#[derive(Debug)]
struct Blocks {
    address: BlockAddress,
    pieces: Vec<Bytes>,
    checksums: Vec<Crc32>,
}

impl Writes {
    /// One change for each block.
    #[must_use]
    pub fn into_blocks(self) -> Vec<BlockWrite> {
        let extent = match self {
            Self::Blocks(writes) => return writes,
            Self::Extent(extent) => extent,
        };
        let data = extent
            .pieces()
            .iter()
            .flat_map(|piece| piece.chunks(BLOCK_SIZE).map(|block| piece.slice_ref(block)));
        let write = |((address, data), checksum): ((u64, Bytes), &Crc32)| BlockWrite::Data {
            address: BlockAddress(address),
            data,
            checksum: *checksum,
        };
        extent.blocks().zip(data).zip(extent.checksums()).map(write).collect()
    }

    /// The changes, unless they are an extent.
    #[must_use]
    pub fn blocks(&self) -> Option<&[BlockWrite]> {
        if let Self::Blocks(writes) = self { Some(writes) } else { None }
    }

    /// See [`BlockWrite::touches`].
    #[must_use]
    pub fn touches(&self, blocks: &Range<u64>) -> bool {
        match self {
            Self::Blocks(writes) => writes.iter().any(|write| write.touches(blocks)),
            Self::Extent(extent) => extent.blocks().start < blocks.end && blocks.start < extent.blocks().end,
        }
    }
}

impl From<Vec<BlockWrite>> for Writes {
    fn from(writes: Vec<BlockWrite>) -> Self {
        Self::Blocks(writes)
    }
}

impl Extent {
    /// A write of fewer blocks is cheaper as a [`BlockWrite`].
    pub const MIN_BLOCKS: usize = 2;

    /// Computes the checksums of `pieces`, which are the blocks from `address` on.
    ///
    /// # Panics
    /// Unless there are pieces, and each has whole blocks.
    #[must_use]
    pub fn new(address: BlockAddress, pieces: Vec<Bytes>) -> Self {
        let is_whole = |piece: &Bytes| !piece.is_empty() && piece.len().is_multiple_of(BLOCK_SIZE);
        assert!(!pieces.is_empty() && pieces.iter().all(is_whole), "an extent has whole blocks");
        let mut checksums = Vec::with_capacity(pieces.iter().map(Bytes::len).sum::<usize>() / BLOCK_SIZE);
        pieces.iter().for_each(|piece| checksums.extend(piece.chunks(BLOCK_SIZE).map(Crc32::of)));
        Self(Arc::new(Blocks { address, pieces, checksums }))
    }

    /// The addresses of its blocks.
    #[must_use]
    pub fn blocks(&self) -> Range<u64> {
        self.0.address.0..self.0.address.0 + self.0.checksums.len() as u64
    }

    /// `Crc32::of` each block.
    #[must_use]
    pub fn checksums(&self) -> &[Crc32] {
        &self.0.checksums
    }

    /// Its data.
    #[must_use]
    pub fn pieces(&self) -> &[Bytes] {
        &self.0.pieces
    }

    /// The data of the blocks with these indexes.
    pub fn slices(&self, blocks: Range<usize>) -> impl Iterator<Item = Bytes> {
        let mut start = 0;
        self.pieces().iter().filter_map(move |piece| {
            let within = |block: usize| (block * BLOCK_SIZE).saturating_sub(start).min(piece.len());
            let bytes = within(blocks.start)..within(blocks.end);
            start += piece.len();
            (!bytes.is_empty()).then(|| piece.slice(bytes))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extent_is_its_blocks() {
        let data = Bytes::from_iter((0..5u8).flat_map(|number| [number; BLOCK_SIZE]));
        let extent =
            Extent::new(BlockAddress(10), vec![data.slice(..2 * BLOCK_SIZE), data.slice(2 * BLOCK_SIZE..)]);
        for (start, end) in [(0, 5), (1, 2), (1, 4), (2, 3), (3, 3)] {
            assert_eq!(
                Vec::from_iter(extent.slices(start..end)).concat(),
                data[start * BLOCK_SIZE..end * BLOCK_SIZE]
            );
        }
        let writes = Writes::Extent(extent);
        assert_eq!(
            [0..10, 9..11, 14..15, 15..16].map(|blocks| writes.touches(&blocks)),
            [false, true, true, false]
        );
        let is_block = |(number, write): (u8, &BlockWrite)| {
            matches!(write, BlockWrite::Data { address, data, checksum }
                if address.0 == 10 + u64::from(number) && data[..] == [number; BLOCK_SIZE] && *checksum == Crc32::of(data))
        };
        assert_eq!((0..).zip(&writes.into_blocks()).filter(|block| is_block(*block)).count(), 5);
    }
}
