//! Keyed checksums of stored blocks.
//!
//! A CRC cannot tell whether a block is the right one: all pages that end in their own CRC-32 have the same CRC-32. So the
//! checksum of a stored block is its CRC-32 XOR a *tag*, which no one can predict without the key. The CRC is still the one
//! that was computed when the block arrived.
//!
//! A block that was stored without a key has no tag. Verification accepts both kinds, and needs no flag for that: other data
//! has a keyed checksum as its plain CRC only by chance. A wrong block passes with a probability of about 2⁻³¹.

use std::sync::{Arc, OnceLock};

use aes::Aes256;
use aes::cipher::{BlockCipherEncrypt, KeyInit};

use super::checksum::Crc32;
use super::units::BLOCK_SIZE;

/// The key of a pool's checksums, once it has one. Clones share it, so work in progress sees the key as soon as it is set.
#[derive(Clone, Default)]
pub struct BlockKey(Arc<OnceLock<Derived>>);

/// What a [`BlockKey`] is derived from.
pub type BlockSecret = [u8; 32];

struct Derived {
    secret: BlockSecret,
    hash: Nh,
    cipher: Aes256,
}

impl BlockKey {
    /// The key for `secret`.
    #[must_use]
    pub fn new(secret: BlockSecret) -> Self {
        let key = Self::default();
        key.set(secret);
        key
    }

    /// Sets the key.
    ///
    /// # Panics
    /// If it has another secret already.
    pub fn set(&self, secret: BlockSecret) {
        let derived = self.0.get_or_init(|| {
            let cipher = Aes256::new(&secret.into());
            Derived { secret, hash: Nh::derive(&cipher, 0), cipher }
        });
        assert!(derived.secret == secret, "the key of a pool never changes");
    }

    /// Whether the key has been set.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.get().is_some()
    }

    /// Whether both give the same checksums.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.get().map(|own| own.secret) == other.0.get().map(|other| other.secret)
    }

    /// What the key adds to a block's CRC; 0 until it is set.
    #[must_use]
    pub fn tag(&self, block: &[u8]) -> u32 {
        let Some(Derived { hash, cipher, .. }) = self.0.get() else { return 0 };
        encrypt(cipher, TAG_DOMAIN | u128::from(hash.of(block))) as u32
    }

    /// The checksum with which a block is stored now.
    #[must_use]
    pub fn checksum(&self, block: &[u8]) -> Crc32 {
        Crc32(Crc32::of(block).0 ^ self.tag(block))
    }

    /// Whether a block has `checksum`, with or without a tag.
    #[must_use]
    pub fn matches(&self, block: &[u8], checksum: Crc32) -> bool {
        let tag = Crc32::of(block).0 ^ checksum.0;
        tag == 0 || tag == self.tag(block)
    }

    /// Whether each block of `data` has its checksum.
    #[must_use]
    pub fn matches_all(&self, data: &[u8], checksums: &[Crc32]) -> bool {
        if let [checksum] = checksums {
            return data.len() == BLOCK_SIZE && self.matches(data, *checksum);
        }
        let mut groups = data.chunks(GROUP_BLOCKS * BLOCK_SIZE).zip(checksums.chunks(GROUP_BLOCKS));
        data.len() == checksums.len() * BLOCK_SIZE
            && groups.all(|(data, checksums)| match self.0.get() {
                Some(key) if checksums.len() == GROUP_BLOCKS => key.matches_group(data, checksums),
                _ => data
                    .chunks(BLOCK_SIZE)
                    .zip(checksums)
                    .all(|(block, checksum)| self.matches(block, *checksum)),
            })
    }
}

impl Derived {
    /// Encrypting the hashes of a group together takes hardly longer than encrypting one.
    fn matches_group(&self, data: &[u8], checksums: &[Crc32]) -> bool {
        let (mut stored, mut tags) = ([0; GROUP_BLOCKS], [aes::Block::default(); GROUP_BLOCKS]);
        for (index, block) in data.chunks(BLOCK_SIZE).enumerate() {
            stored[index] = Crc32::of(block).0 ^ checksums[index].0;
            tags[index] = (TAG_DOMAIN | u128::from(self.hash.of(block))).to_le_bytes().into();
        }
        self.cipher.encrypt_blocks(&mut tags);
        stored
            .into_iter()
            .zip(tags)
            .all(|(stored, tag)| stored == 0 || stored == u128::from_le_bytes(tag.into()) as u32)
    }
}

/// The NH hash of UMAC (RFC 4418, section 5.2.2) with little-endian words, for one block. Two different blocks have the same
/// hash with a probability of at most 2⁻³². The hash must stay secret.
pub struct Nh(Box<[u8]>);

impl Nh {
    /// Takes its key from `cipher` in counter mode, from block `first` on.
    #[must_use]
    pub fn derive(cipher: &Aes256, first: u128) -> Self {
        Self((first..).flat_map(|number| encrypt(cipher, number).to_le_bytes()).take(BLOCK_SIZE).collect())
    }

    /// The hash of a block.
    #[must_use]
    pub fn of(&self, block: &[u8]) -> u64 {
        debug_assert_eq!(block.len(), BLOCK_SIZE);
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the processor has AVX2.
            return unsafe { avx2_nh(&self.0, block) };
        }
        portable_nh(&self.0, block)
    }
}

fn portable_nh(key: &[u8], block: &[u8]) -> u64 {
    let mut sums = [0u64; 4];
    for (words, key) in block.as_chunks::<32>().0.iter().zip(key.as_chunks::<32>().0) {
        let word = |bytes: &[u8; 32], index: usize| u32::from_le_bytes(bytes.as_chunks().0[index]);
        let sum = |index| u64::from(word(words, index).wrapping_add(word(key, index)));
        sums = std::array::from_fn(|index| sums[index].wrapping_add(sum(index) * sum(index + 4)));
    }
    sums.into_iter().fold(0, u64::wrapping_add)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn avx2_nh(key: &[u8], block: &[u8]) -> u64 {
    use std::arch::x86_64::{
        __m256i, _mm256_add_epi32, _mm256_add_epi64, _mm256_mul_epu32, _mm256_permute2x128_si256,
        _mm256_setzero_si256, _mm256_srli_epi64,
    };
    use std::mem::transmute;

    let mut sums = _mm256_setzero_si256();
    for (words, key) in block.as_chunks::<64>().0.iter().zip(key.as_chunks::<64>().0) {
        // SAFETY: both types are plain bits of the same size.
        let [one, other, key, other_key] =
            unsafe { transmute::<[[u8; 64]; 2], [__m256i; 4]>([*words, *key]) };
        let (one, other) = (_mm256_add_epi32(one, key), _mm256_add_epi32(other, other_key));
        let low = _mm256_permute2x128_si256::<0x20>(one, other);
        let high = _mm256_permute2x128_si256::<0x31>(one, other);
        let odd = _mm256_mul_epu32(_mm256_srli_epi64::<32>(low), _mm256_srli_epi64::<32>(high));
        sums = _mm256_add_epi64(sums, _mm256_add_epi64(_mm256_mul_epu32(low, high), odd));
    }
    // SAFETY: as above.
    unsafe { transmute::<__m256i, [u64; 4]>(sums) }.into_iter().fold(0, u64::wrapping_add)
}

fn encrypt(cipher: &Aes256, number: u128) -> u128 {
    let mut block = number.to_le_bytes().into();
    cipher.encrypt_block(&mut block);
    u128::from_le_bytes(block.into())
}

/// Keeps the cipher's inputs for tags apart from those for the hash's key.
const TAG_DOMAIN: u128 = 1 << 64;
const GROUP_BLOCKS: usize = 8;

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// A page that ends in its own CRC-32.
    fn page(number: usize) -> Vec<u8> {
        let mut page = vec![0; BLOCK_SIZE - 4];
        page[number] = 1;
        page.extend(Crc32::of(&page).0.to_le_bytes());
        page
    }

    #[test]
    fn pages_with_equal_crcs_have_different_checksums() {
        let count = |key: BlockKey| {
            (0..BLOCK_SIZE - 4).map(|number| key.checksum(&page(number))).collect::<HashSet<_>>().len()
        };
        assert_eq!((count(BlockKey::default()), count(BlockKey::new([1; 32]))), (1, BLOCK_SIZE - 4));
    }

    #[test]
    fn a_checksum_is_valid_with_its_own_key_or_without_a_tag() {
        let (key, other) = (BlockKey::new([1; 32]), BlockKey::new([2; 32]));
        let checksum = key.checksum(&page(0));
        assert!(key.matches(&page(0), checksum) && key.matches(&page(0), Crc32::of(&page(0))));
        assert!(!key.matches(&page(1), checksum) && !other.matches(&page(0), checksum));
    }

    #[test]
    fn a_wrong_page_is_found_anywhere_among_many() {
        let (key, pages) = (BlockKey::new([1; 32]), Vec::from_iter((0..19).map(page)));
        let mut checksums = Vec::from_iter(pages.iter().map(|page| key.checksum(page)));
        checksums[0] = Crc32::of(&pages[0]);
        assert!(key.matches_all(&pages.concat(), &checksums));
        for wrong in 1..pages.len() {
            let mut pages = pages.clone();
            pages[wrong] = page(100);
            assert!(!key.matches_all(&pages.concat(), &checksums));
        }
    }

    #[test]
    fn the_hash_is_the_same_on_every_processor() {
        let cipher = Aes256::new(&[3; 32].into());
        let (hash, block) = (Nh::derive(&cipher, 0), Nh::derive(&cipher, 1000).0);
        assert_eq!(hash.of(&block), portable_nh(&hash.0, &block));
    }
}
