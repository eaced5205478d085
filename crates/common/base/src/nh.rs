//! The NH hash of UMAC (RFC 4418, section 5.2.2) with little-endian words, for one block.
//!
//! Two different blocks have the same hash with a probability of at most 2⁻³². The hash must stay secret.

use aes::Aes256;

use crate::block_key::encrypt;
use crate::units::BLOCK_SIZE;

/// A key. Its words are in the order of [`PAIRED`].
pub struct Nh(Box<Key>);

#[repr(align(64))]
struct Key([u32; BLOCK_SIZE / 4]);

type Block = [u8; BLOCK_SIZE];

/// The order of sixteen words in which those that are multiplied are neighbours.
const PAIRED: [u32; 16] = [0, 4, 1, 5, 2, 6, 3, 7, 8, 12, 9, 13, 10, 14, 11, 15];

impl Nh {
    /// Takes its key from `cipher` in counter mode, from block `first` on.
    pub fn derive(cipher: &Aes256, first: u128) -> Self {
        let bytes = key_stream(cipher, first);
        Self(Box::new(Key(std::array::from_fn(|index| paired_word(&bytes, index)))))
    }

    /// The hash of a block.
    pub fn of(&self, block: &[u8]) -> u64 {
        hashes([&self.0], block)[0]
    }

    /// The hashes of a block under this key and another, in one pass.
    pub fn of_both(&self, other: &Self, block: &[u8]) -> [u64; 2] {
        hashes([&self.0, &other.0], block)
    }
}

fn key_stream(cipher: &Aes256, first: u128) -> Vec<u8> {
    (first..).flat_map(|number| encrypt(cipher, number).to_le_bytes()).take(BLOCK_SIZE).collect()
}

fn paired_word(bytes: &[u8], index: usize) -> u32 {
    u32::from_le_bytes(bytes.as_chunks().0[index / 16 * 16 + PAIRED[index % 16] as usize])
}

fn hashes<const N: usize>(keys: [&Key; N], block: &[u8]) -> [u64; N] {
    let block = block.try_into().expect("a whole block");
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx512f") {
        // SAFETY: the processor has the feature.
        return unsafe { x86::avx512(keys, block) };
    } else if is_x86_feature_detected!("avx2") {
        // SAFETY: as above.
        return unsafe { x86::avx2(keys, block) };
    }
    keys.map(|key| portable(key, block))
}

fn portable(key: &Key, block: &Block) -> u64 {
    let mut sums = [0u64; 8];
    for (words, key) in block.as_chunks::<64>().0.iter().zip(key.0.as_chunks::<16>().0) {
        let sum = |index| u64::from(paired_word(words, index).wrapping_add(key[index]));
        sums = std::array::from_fn(|pair| sums[pair].wrapping_add(sum(2 * pair) * sum(2 * pair + 1)));
    }
    sums.into_iter().fold(0, u64::wrapping_add)
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;
    use std::mem::transmute;

    use super::{Block, Key, PAIRED};

    macro_rules! kernel {
        ($name:ident, $feature:literal, $vector:ty, $words:literal, $permute:expr, $add:ident, $shift:ident, $multiply:ident, $sum:ident) => {
            #[target_feature(enable = $feature)]
            pub(super) fn $name<const N: usize>(keys: [&Key; N], block: &Block) -> [u64; N] {
                // SAFETY: both types are plain bits of the same size.
                let vector = |words| unsafe { transmute::<[u32; $words], $vector>(words) };
                let (order, mut sums) = (vector(PAIRED.as_chunks().0[0]), [vector([0; $words]); N]);
                let keys = keys.map(|key| key.0.as_chunks::<$words>().0);
                for (index, bytes) in block.as_chunks().0.iter().enumerate() {
                    // SAFETY: as above.
                    let words = $permute(unsafe { transmute::<[u8; 4 * $words], $vector>(*bytes) }, order);
                    for own in 0..N {
                        let pairs = $add(words, vector(keys[own][index]));
                        sums[own] = $sum(sums[own], $multiply(pairs, $shift::<32>(pairs)));
                    }
                }
                // SAFETY: as above.
                let lanes = sums.map(|sum| unsafe { transmute::<$vector, [u64; $words / 2]>(sum) });
                lanes.map(|lanes| lanes.into_iter().fold(0, u64::wrapping_add))
            }
        };
    }

    kernel!(
        avx2,
        "avx2",
        __m256i,
        8,
        _mm256_permutevar8x32_epi32,
        _mm256_add_epi32,
        _mm256_srli_epi64,
        _mm256_mul_epu32,
        _mm256_add_epi64
    );
    kernel!(
        avx512,
        "avx512f",
        __m512i,
        16,
        |words, order| _mm512_permutexvar_epi32(order, words),
        _mm512_add_epi32,
        _mm512_srli_epi64,
        _mm512_mul_epu32,
        _mm512_add_epi64
    );
}

#[cfg(test)]
mod tests {
    use aes::cipher::KeyInit;

    use super::*;

    #[test]
    fn the_hash_is_the_same_on_every_processor() {
        let cipher = Aes256::new(&[3; 32].into());
        let block: Block = key_stream(&cipher, 1000).try_into().unwrap();
        let word = |bytes: &[u8], index: usize| u32::from_le_bytes(bytes.as_chunks().0[index]);
        let by_definition = [0, 500].map(|first| {
            let key = key_stream(&cipher, first);
            let sum = |index| u64::from(word(&block, index).wrapping_add(word(&key, index)));
            (0..1024)
                .filter(|index| index % 8 < 4)
                .map(|index| sum(index) * sum(index + 4))
                .fold(0, u64::wrapping_add)
        });
        let [one, other] = [0, 500].map(|first| Nh::derive(&cipher, first));
        assert_eq!(one.of_both(&other, &block), by_definition);
        assert_eq!([one.of(&block), portable(&other.0, &block)], by_definition);
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the processor has the feature.
            assert_eq!(unsafe { x86::avx2([&one.0, &other.0], &block) }, by_definition);
        }
    }
}
