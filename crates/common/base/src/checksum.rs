//! The two checksums, as distinct types because they use different polynomials.
//!
//! [`Crc32`] (ISO-HDLC polynomial, `crc32fast`) protects blocks on disk and on the mirror's wire;
//! [`Crc32c`] (Castagnoli) is the iSCSI digest of RFC 7143 section 13.1.

use std::sync::LazyLock;

use super::units::{BLOCK_SIZE, BlockAddress, BlockIdentity};

/// CRC-32 of stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Crc32(pub u32);

/// The checksums of consecutive blocks. Those of a small read take no allocation.
pub type Checksums = smallvec::SmallVec<Crc32, 4>;

impl Crc32 {
    /// Checksum of `data`.
    pub fn of(data: &[u8]) -> Self {
        Self(crc32fast::hash(data))
    }

    /// Checksum of the concatenation of `pieces`.
    pub fn of_pieces<T: AsRef<[u8]>>(pieces: &[T]) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        pieces.iter().for_each(|piece| hasher.update(piece.as_ref()));
        Self(hasher.finalize())
    }

    /// Binds the checksum of a block's data to the block's identity. Binding twice restores the original checksum.
    #[must_use]
    pub fn bind(self, identity: &BlockIdentity) -> Self {
        let mut bytes = [0u8; IDENTITY_BYTES];
        bytes[0..4].copy_from_slice(&identity.volume.0.to_le_bytes());
        bytes[4..8].copy_from_slice(&identity.version.epoch.to_le_bytes());
        bytes[ADDRESS_OFFSET..16].copy_from_slice(&identity.address.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&identity.version.sequence.to_le_bytes());
        let shares = bytes.iter().zip(&*IDENTITY_TABLES).map(|(byte, shares)| shares[usize::from(*byte)]);
        Self(shares.fold(self.0, |sum, share| sum ^ share))
    }
}

/// The checksums of one or two blocks, from the thread that has received them.
#[derive(Clone, Copy, Debug, Default)]
pub struct KnownChecksums {
    /// Where the data is in memory. It must stay there, unchanged, for as long as these are used.
    start: usize,
    count: u8,
    checksums: [u32; 2],
}

impl KnownChecksums {
    /// `None` unless `data` is one or two whole blocks.
    pub fn of(data: &[u8]) -> Option<Self> {
        let (blocks @ ([_] | [_, _]), []) = data.as_chunks::<BLOCK_SIZE>() else { return None };
        let checksums = [0, 1].map(|index| blocks.get(index).map_or(0, |block| Crc32::of(block).0));
        Some(Self { start: data.as_ptr().addr(), count: blocks.len() as u8, checksums })
    }

    /// The checksum of a block. It is computed unless the block is a part of that data.
    #[inline]
    pub fn get(&self, block: &[u8]) -> Crc32 {
        let is_at = |index: &usize| block.as_ptr().addr() == self.start + index * BLOCK_SIZE;
        let known = (0..usize::from(self.count)).find(is_at).filter(|_| block.len() == BLOCK_SIZE);
        known.map_or_else(|| Crc32::of(block), |index| Crc32(self.checksums[index]))
    }
}

/// A faster [`Crc32::bind`] for consecutive blocks: adjacent blocks of one version cost one table lookup instead of 24.
#[derive(Default)]
pub struct Binder {
    /// The last identity with the low byte of its address cleared, and its contribution to a checksum.
    last: Option<(BlockIdentity, Crc32)>,
}

impl Binder {
    /// The same result as `checksum.bind(identity)`.
    #[inline]
    pub fn bind(&mut self, checksum: Crc32, identity: &BlockIdentity) -> Crc32 {
        let near = BlockIdentity { address: BlockAddress(identity.address.0 & !0xff), ..*identity };
        let share = match self.last {
            Some((last, share)) if last == near => share,
            _ => self.last.insert((near, Crc32(0).bind(&near))).1,
        };
        Crc32(checksum.0 ^ share.0 ^ IDENTITY_TABLES[ADDRESS_OFFSET][usize::from(identity.address.0 as u8)])
    }
}

const IDENTITY_BYTES: usize = 24;
/// Offset of the address in an encoded identity.
const ADDRESS_OFFSET: usize = 8;

/// The contribution of each value of each byte to the checksum of an identity. The first byte's entries include the
/// checksum of all zeros. A CRC is affine, so the lookups are independent of each other. `crc32fast` processes so short
/// an input serially, which takes several times as long.
static IDENTITY_TABLES: LazyLock<[[u32; 256]; IDENTITY_BYTES]> = LazyLock::new(|| {
    let of = |position: usize, value: usize| {
        let mut bytes = [0; IDENTITY_BYTES];
        bytes[position] = value as u8;
        crc32fast::hash(&bytes)
    };
    std::array::from_fn(|position| {
        let zeros = if position == 0 { 0 } else { of(0, 0) };
        std::array::from_fn(|value| of(position, value) ^ zeros)
    })
});

/// CRC-32C of an iSCSI header or data segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Crc32c(pub u32);

impl Crc32c {
    /// Digest of `data`.
    pub fn of(data: &[u8]) -> Self {
        Self(crc32c::crc32c(data))
    }

    /// Extends the digest with `data`.
    #[must_use]
    pub fn append(self, data: &[u8]) -> Self {
        Self(crc32c::crc32c_append(self.0, data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{Version, VolumeId};

    #[test]
    fn binding_tells_identities_apart_and_is_its_own_inverse() {
        let identity = |volume, address, sequence| BlockIdentity {
            volume: VolumeId(volume),
            address: BlockAddress(address),
            version: Version { epoch: 1, sequence },
        };
        let data = Crc32::of(&[0u8; 4096]);
        let bound = data.bind(&identity(1, 2, 3));
        assert_ne!(bound, data.bind(&identity(2, 2, 3)));
        assert_ne!(bound, data.bind(&identity(1, 3, 3)));
        assert_ne!(bound, data.bind(&identity(1, 2, 4)));
        assert_eq!(bound.bind(&identity(1, 2, 3)), data);
    }

    #[test]
    fn an_identity_is_hashed_as_the_format_says() {
        let identity = BlockIdentity {
            volume: VolumeId(0x0403_0201),
            address: BlockAddress(0x100f_0e0d_0c0b_0a09),
            version: Version { epoch: 0x0807_0605, sequence: 0x1817_1615_1413_1211 },
        };
        assert_eq!(Crc32(0).bind(&identity), Crc32::of(&Vec::from_iter(1..=24)));
    }

    #[test]
    fn the_binder_matches_binding_each_block() {
        let mut binder = Binder::default();
        for address in 0..2000 {
            let identity = BlockIdentity {
                volume: VolumeId(address as u32 / 700),
                address: BlockAddress((1 << 40) - 900 + address),
                version: Version { epoch: address as u32 / 450, sequence: address / 300 },
            };
            let checksum = Crc32::of(&address.to_le_bytes());
            assert_eq!(binder.bind(checksum, &identity), checksum.bind(&identity), "{identity:?}");
        }
    }

    #[test]
    fn known_checksums_apply_only_to_their_own_blocks() {
        let data = Vec::from_iter((0..4 * BLOCK_SIZE).map(|index| (index / 1000) as u8));
        for blocks in [1, 2] {
            let known = KnownChecksums::of(&data[BLOCK_SIZE..][..blocks * BLOCK_SIZE]).unwrap();
            for start in (0..=3 * BLOCK_SIZE).step_by(512) {
                let block = &data[start..][..BLOCK_SIZE];
                assert_eq!(known.get(block), Crc32::of(block), "{blocks} blocks, at {start}");
            }
        }
        for length in [0, 512, BLOCK_SIZE + 512, 3 * BLOCK_SIZE] {
            assert!(KnownChecksums::of(&data[..length]).is_none(), "{length}");
        }
    }

    #[test]
    fn digest_matches_the_standard_example() {
        // RFC 3720 appendix B.4: 32 bytes of zeros.
        assert_eq!(Crc32c::of(&[0u8; 32]).0, 0x8a91_36aa);
        assert_eq!(Crc32c::of(&[0u8; 16]).append(&[0u8; 16]), Crc32c::of(&[0u8; 32]));
    }
}
