//! A 64-bit digest of a volume's contents, to tell whether an increment is applied to the state that it was made from.
//!
//! It is the wrapping sum, over all blocks that are not zeros, of `mix(mix(block number) ^ checksum)`, where `mix` is
//! the output function of SplitMix64. So it comes from the map without reading data, digests of ranges add up, and
//! neither the volume's size nor which zeros are allocated matters. It detects mistakes, not forgery. Exported files
//! store it: it must not change.

use std::ops::Range;
use std::sync::LazyLock;

use super::{SnapshotError, Volume};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_store_api::SnapshotStore;

impl<S: SnapshotStore + 'static> Volume<S> {
    /// The digest of some blocks, at a snapshot or now.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn digest(&self, at: Option<Version>, blocks: Range<u64>) -> Result<u64, SnapshotError> {
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let (first, count) = (BlockAddress(blocks.start), blocks.end - blocks.start);
        let checksums = self.shared.services.store.checksums(self.shared.id, at, first, count).await?;
        Ok(sum(checksums.into_iter().map(|(address, checksum)| (address.0, checksum))))
    }
}

/// The digest of whole blocks starting at block `first`.
#[must_use]
pub fn of_data(first: u64, data: &[u8]) -> u64 {
    sum((first..).zip(data.chunks(BLOCK_SIZE).map(Crc32::of)))
}

fn sum(blocks: impl Iterator<Item = (u64, Crc32)>) -> u64 {
    static ZEROS: LazyLock<Crc32> = LazyLock::new(|| Crc32::of(&[0; BLOCK_SIZE]));
    let data = blocks.filter(|(_, checksum)| *checksum != *ZEROS);
    data.fold(0, |sum, (block, checksum)| sum.wrapping_add(mix(mix(block) ^ u64::from(checksum.0))))
}

fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_depends_on_contents_and_position_and_not_on_zeros() {
        let (one, other, zeros) = ([1; BLOCK_SIZE], [2; BLOCK_SIZE], [0; BLOCK_SIZE]);
        let both = of_data(5, &[one, zeros, other].concat());
        assert_eq!(both, of_data(5, &one).wrapping_add(of_data(7, &other)));
        assert_ne!(both, of_data(5, &[other, zeros, one].concat()));
        assert_eq!(of_data(9, &zeros), 0);
    }
}
