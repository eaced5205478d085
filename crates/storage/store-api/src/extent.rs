//! Extents: the data of a write, in the one form that every layer from the volume to the log passes on.

use std::ops::{Deref, Range};

use bytes::Bytes;

use gemel_base::checksum::{Crc32, KnownChecksums};
use gemel_base::units::{BLOCK_SIZE, BlockAddress};

/// The data and checksums of consecutive blocks. Making or cloning one allocates nothing, so a single block is as cheap
/// in this form as in any other. A longer write is several extents, which the log joins.
#[derive(Clone, Debug)]
pub struct Extent {
    address: BlockAddress,
    data: Bytes,
    checksums: Checksums,
}

/// Up to [`Extent::MAX_BLOCKS`] checksums, without an allocation.
#[derive(Clone, Copy, Debug)]
pub struct Checksums {
    count: u8,
    all: [Crc32; Extent::MAX_BLOCKS],
}

impl Extent {
    /// The maximum length: 64 KiB.
    pub const MAX_BLOCKS: usize = 16;

    /// Computes the checksums of `data`. The store copies data that is not block-aligned in memory.
    ///
    /// # Panics
    /// Unless it is from 1 to [`Self::MAX_BLOCKS`] whole blocks.
    pub fn new(address: BlockAddress, data: Bytes) -> Self {
        Self::of_received(address, data, &KnownChecksums::default())
    }

    /// Like [`Self::new`], and computes only the checksums that are not `known`.
    pub fn of_received(address: BlockAddress, data: Bytes, known: &KnownChecksums) -> Self {
        assert!(!data.is_empty() && data.len().is_multiple_of(BLOCK_SIZE), "an extent has whole blocks");
        Self { address, checksums: data.chunks(BLOCK_SIZE).map(|block| known.get(block)).collect(), data }
    }

    /// Like [`Self::new`], with checksums that are known.
    pub fn with_checksums(address: BlockAddress, data: Bytes, known: &[Crc32]) -> Self {
        assert!(!known.is_empty(), "an extent has blocks");
        Self { address, data, checksums: known.iter().copied().collect() }
    }

    /// The extents for `pieces` of whole blocks, which are the data from `address` on.
    pub fn covering(mut address: BlockAddress, pieces: &[Bytes]) -> impl Iterator<Item = Self> {
        let parts = pieces
            .iter()
            .flat_map(|piece| piece.chunks(Self::MAX_BLOCKS * BLOCK_SIZE).map(|part| piece.slice_ref(part)));
        parts.map(move |data| {
            let extent = Self::new(address, data);
            address = BlockAddress(extent.blocks().end);
            extent
        })
    }

    /// Its first block.
    pub fn address(&self) -> BlockAddress {
        self.address
    }

    /// The addresses of its blocks.
    pub fn blocks(&self) -> Range<u64> {
        self.address.0..self.address.0.saturating_add(self.checksums.len() as u64)
    }

    /// `Crc32::of` each block, not yet bound to an identity.
    pub fn checksums(&self) -> &[Crc32] {
        &self.checksums
    }

    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// The blocks with these indexes.
    pub fn slice(&self, blocks: Range<usize>) -> Self {
        let data = self.data.slice(blocks.start * BLOCK_SIZE..blocks.end * BLOCK_SIZE);
        Self::with_checksums(self.address.offset(blocks.start as u64), data, &self.checksums()[blocks])
    }

    /// Each block as an extent of its own.
    pub fn each_block(&self) -> impl Iterator<Item = Self> {
        (0..self.checksums.len()).map(|index| self.slice(index..index + 1))
    }
}

impl Checksums {
    /// No checksums.
    pub const NONE: Self = Self { count: 0, all: [Crc32(0); Extent::MAX_BLOCKS] };
}

impl FromIterator<Crc32> for Checksums {
    fn from_iter<I: IntoIterator<Item = Crc32>>(checksums: I) -> Self {
        let mut list = Self::NONE;
        for checksum in checksums {
            list.all[usize::from(list.count)] = checksum;
            list.count += 1;
        }
        list
    }
}

impl std::ops::DerefMut for Checksums {
    #[inline]
    fn deref_mut(&mut self) -> &mut [Crc32] {
        &mut self.all[..usize::from(self.count)]
    }
}

impl Deref for Checksums {
    type Target = [Crc32];

    #[inline]
    fn deref(&self) -> &[Crc32] {
        &self.all[..usize::from(self.count)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_are_their_blocks() {
        let data = Bytes::from_iter((0..21u8).flat_map(|number| [number; BLOCK_SIZE]));
        let pieces = [data.slice(..2 * BLOCK_SIZE), data.slice(2 * BLOCK_SIZE..)];
        let extents = Vec::from_iter(Extent::covering(BlockAddress(10), &pieces));
        assert_eq!(Vec::from_iter(extents.iter().map(Extent::blocks)), [10..12, 12..28, 28..31]);
        let found = extents
            .iter()
            .flat_map(Extent::each_block)
            .map(|block| (block.address().0, (block.data().as_ptr(), block.checksums()[0])));
        assert!(
            found.eq((10..).zip(data.chunks(BLOCK_SIZE).map(|block| (block.as_ptr(), Crc32::of(block)))))
        );
    }
}
