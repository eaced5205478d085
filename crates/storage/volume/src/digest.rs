//! The digest of a volume's contents, which tells whether two copies are the same.
//!
//! It is a sum over all blocks that are not zeros. So digests of ranges add up, a digest can be updated from a list of
//! changes, and neither the volume's size nor which zeros are allocated matters. Exported files store it: it must not
//! change. It has two parts:
//!
//! - The *hash* is a lattice hash (LtHash) with 1024 lanes of 16 bits, which are added separately. A block's lanes are
//!   the ChaCha20 keystream (RFC 8439; nonce zero, from counter 1) under the SHA-256 of its number and its data. The
//!   result is the SHA-256 of the summed lanes. Numbers are little-endian. A sum of plain SHA-256 values would be too
//!   narrow: the generalized birthday attack finds blocks that cancel out.
//! - The *CRC sum* is the wrapping sum of `mix(mix(block number) ^ CRC-32)`, where `mix` is the output function of
//!   SplitMix64. It cannot tell apart pages that end in their own CRC-32. It is only for the files, clients and remotes
//!   of releases that have no hash.

use std::ops::{AddAssign, SubAssign};
use std::sync::LazyLock;

use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::digest::{Context, SHA256};

use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

/// The digest of some blocks, or the difference of two digests. The default is that of zeros.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// Four lanes in each word.
    lanes: Box<[u64; WORDS]>,
    crc_sum: u64,
}

impl Digest {
    /// The digest of whole blocks starting at block `first`. Not for the ordering thread: it hashes every byte.
    pub fn of(first: u64, data: &[u8]) -> Self {
        let mut digest = Self::default();
        for (number, block) in (first..).zip(data.chunks(BLOCK_SIZE)) {
            digest.add_block(number, block);
        }
        digest
    }

    /// The same for the result of a read, whose pieces are whole blocks.
    pub fn of_pieces(first: u64, pieces: &[Bytes]) -> Self {
        let mut digest = Self::default();
        for (number, block) in (first..).zip(pieces.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE))) {
            digest.add_block(number, block);
        }
        digest
    }

    /// The value that identifies the contents.
    pub fn hash(&self) -> [u8; 32] {
        sha256(&[self.lanes.map(u64::to_le_bytes).as_flattened()])
    }

    /// The value that earlier releases compare.
    pub fn crc_sum(&self) -> u64 {
        self.crc_sum
    }

    /// The byte 1 and the lanes, which are omitted if all are zero.
    pub fn encode_lanes(&self) -> Vec<u8> {
        match *self.lanes == [0; WORDS] {
            true => vec![LANES_FORMAT],
            false => [&[LANES_FORMAT], self.lanes.map(u64::to_le_bytes).as_flattened()].concat(),
        }
    }

    /// The digest with this CRC sum and this result of [`Self::encode_lanes`].
    pub fn decode(crc_sum: u64, lanes: &[u8]) -> Option<Self> {
        let lanes =
            lanes.strip_prefix(&[LANES_FORMAT]).filter(|lanes| [0, WORDS * 8].contains(&lanes.len()))?;
        let mut digest = Self { crc_sum, ..Self::default() };
        digest.add_encoded(lanes);
        Some(digest)
    }

    fn add_block(&mut self, number: u64, block: &[u8]) {
        assert_eq!(block.len(), BLOCK_SIZE, "a digest covers whole blocks");
        if block == [0; BLOCK_SIZE] {
            return;
        }
        let key = UnboundKey::new(&CHACHA20_POLY1305, &sha256(&[&number.to_le_bytes(), block]));
        let (nonce, mut keystream) = (Nonce::assume_unique_for_key([0; 12]), [0; WORDS * 8]);
        // `ring` offers the cipher only with its authenticator.
        let _tag = key
            .and_then(|key| {
                LessSafeKey::new(key).seal_in_place_separate_tag(nonce, Aad::empty(), &mut keystream)
            })
            .expect("the lengths are valid");
        self.add_encoded(&keystream);
        self.crc_sum = self.crc_sum.wrapping_add(of_data(number, block));
    }

    fn add_encoded(&mut self, lanes: &[u8]) {
        for (word, bytes) in self.lanes.iter_mut().zip(lanes.as_chunks().0) {
            *word = add_lanes(*word, u64::from_le_bytes(*bytes));
        }
    }
}

impl Default for Digest {
    fn default() -> Self {
        Self { lanes: Box::new([0; WORDS]), crc_sum: 0 }
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Self) {
        for (word, other) in self.lanes.iter_mut().zip(other.lanes.iter()) {
            *word = add_lanes(*word, *other);
        }
        self.crc_sum = self.crc_sum.wrapping_add(other.crc_sum);
    }
}

impl SubAssign for Digest {
    fn sub_assign(&mut self, other: Self) {
        for (word, other) in self.lanes.iter_mut().zip(other.lanes.iter()) {
            *word = !add_lanes(!*word, *other);
        }
        self.crc_sum = self.crc_sum.wrapping_sub(other.crc_sum);
    }
}

/// The CRC sum of whole blocks starting at block `first`.
pub fn of_data(first: u64, data: &[u8]) -> u64 {
    static ZEROS: LazyLock<Crc32> = LazyLock::new(|| Crc32::of(&[0; BLOCK_SIZE]));
    let blocks = (first..).zip(data.chunks(BLOCK_SIZE).map(Crc32::of));
    let data = blocks.filter(|(_, checksum)| *checksum != *ZEROS);
    data.fold(0, |sum, (block, checksum)| sum.wrapping_add(mix(mix(block) ^ u64::from(checksum.0))))
}

fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

/// Adds four lanes without a carry between them.
fn add_lanes(one: u64, other: u64) -> u64 {
    const TOP_BITS: u64 = 0x8000_8000_8000_8000;
    ((one & !TOP_BITS) + (other & !TOP_BITS)) ^ ((one ^ other) & TOP_BITS)
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

const WORDS: usize = 256;
const LANES_FORMAT: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    /// A page that ends in its own CRC-32.
    fn page(byte: u8) -> Vec<u8> {
        let body = [byte; BLOCK_SIZE - 4];
        [&body[..], &Crc32::of(&body).0.to_le_bytes()].concat()
    }

    #[test]
    fn the_hash_tells_apart_blocks_with_equal_crcs() {
        let like_zeros: Vec<u8> = page(1).iter().zip(page(2)).map(|(one, other)| one ^ other).collect();
        let swapped = [[page(1), page(2)].concat(), [page(2), page(1)].concat()];
        for pair in [[page(1), page(2)], swapped, [like_zeros, vec![0; BLOCK_SIZE]]] {
            let [one, other] = pair.map(|data| Digest::of(3, &data));
            assert_eq!(one.crc_sum(), other.crc_sum());
            assert_ne!(one.hash(), other.hash());
        }
    }

    #[test]
    fn a_digest_is_updated_from_changes_and_survives_encoding() {
        let mut digest = Digest::of(0, &[page(1), page(2), page(3)].concat());
        digest -= Digest::of_pieces(1, &[page(2).into(), page(3).into()]);
        digest += Digest::of(2, &page(4));
        let data = [page(1), vec![0; BLOCK_SIZE], page(4)].concat();
        assert_eq!((&digest, digest.crc_sum()), (&Digest::of(0, &data), of_data(0, &data)));
        for digest in [digest, Digest::default()] {
            assert_eq!(Digest::decode(digest.crc_sum(), &digest.encode_lanes()), Some(digest));
        }
        for invalid in [&[][..], &[2], &[1, 0]] {
            assert_eq!(Digest::decode(0, invalid), None);
        }
    }

    #[test]
    fn a_digest_depends_on_contents_and_position_and_not_on_zeros() {
        let (one, other, zeros) = ([1; BLOCK_SIZE], [2; BLOCK_SIZE], [0; BLOCK_SIZE]);
        let both = of_data(5, &[one, zeros, other].concat());
        assert_eq!(both, of_data(5, &one).wrapping_add(of_data(7, &other)));
        assert_ne!(both, of_data(5, &[other, zeros, one].concat()));
        assert_eq!(of_data(9, &zeros), 0);
    }
}
