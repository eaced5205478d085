//! HCTR2 with AES-256 and POLYVAL (Crowley, Huckleberry, Biggers: "Length-preserving encryption with HCTR2", 2021): a
//! wide-block cipher, which treats a whole message as one block.
//!
//! In both directions, every output bit depends on every bit of the message and of the tweak. Tampered ciphertext
//! therefore decrypts to random bytes, which fail any checksum. Here a message consists of one or more whole 16-byte
//! blocks, and a tweak has 16 bytes.

use aes::Aes256;
use aes::cipher::{Array, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use polyval::Polyval;
use polyval::universal_hash::UniversalHash;

/// Key length in bytes.
pub(crate) const KEY_BYTES: usize = 32;

/// Block size of the underlying ciphers, and the length of a tweak.
const BLOCK: usize = 16;
type Block = [u8; BLOCK];

/// An expanded key.
pub struct Hctr2 {
    aes: Aes256,
    /// The hash state after the prefix of every tweak, which encodes the tweak's length and that messages have whole
    /// blocks.
    hash: Polyval,
    /// `L` of the paper.
    mask: u128,
}

impl Hctr2 {
    /// Expands a key.
    pub fn new(key: &[u8; KEY_BYTES]) -> Self {
        let aes = Aes256::new(key.into());
        let derive = |number: u128| {
            let mut block = Array::from(number.to_le_bytes());
            aes.encrypt_block(&mut block);
            block
        };
        let mut hash = Polyval::new(&derive(0));
        let header = 2 * (8 * BLOCK as u128) + 2;
        hash.update(&[Array::from(header.to_le_bytes())]);
        let mask = u128::from_le_bytes(derive(1).into());
        Self { aes, hash, mask }
    }

    /// Encrypts `message` in place.
    ///
    /// # Panics
    /// If it is empty or ends in a partial block.
    pub fn encrypt(&self, tweak: Block, message: &mut [u8]) {
        let (first, rest) = split(message);
        let hash = self.hash.clone();
        let plain = number(first) ^ self.hash(hash.clone(), tweak, rest);
        let mut block = Array::from(plain.to_le_bytes());
        self.aes.encrypt_block(&mut block);
        let hidden = u128::from_le_bytes(block.into());
        self.count(plain ^ hidden ^ self.mask, rest);
        *first = (hidden ^ self.hash(hash, tweak, rest)).to_le_bytes();
    }

    /// Decrypts a message that [`Hctr2::encrypt`] encrypted with the same tweak.
    ///
    /// # Panics
    /// If it is empty or ends in a partial block.
    pub fn decrypt(&self, tweak: Block, message: &mut [u8]) {
        let (first, rest) = split(message);
        let hash = self.hash.clone();
        let hidden = number(first) ^ self.hash(hash.clone(), tweak, rest);
        let mut block = Array::from(hidden.to_le_bytes());
        self.aes.decrypt_block(&mut block);
        let plain = u128::from_le_bytes(block.into());
        self.count(plain ^ hidden ^ self.mask, rest);
        *first = (plain ^ self.hash(hash, tweak, rest)).to_le_bytes();
    }

    fn hash(&self, mut hash: Polyval, tweak: Block, rest: &[Block]) -> u128 {
        hash.update(&[Array::from(tweak)]);
        hash.update(Array::cast_slice_from_core(rest));
        u128::from_le_bytes(hash.finalize().into())
    }

    /// XCTR: XORs `blocks` with a key stream, which is the encryption of `start` XOR a counter that begins at 1.
    fn count(&self, start: u128, blocks: &mut [Block]) {
        let mut stream = [Array::from([0; BLOCK]); STREAM_BLOCKS];
        let mut next = 1u128;
        for blocks in blocks.chunks_mut(STREAM_BLOCKS) {
            let stream = &mut stream[..blocks.len()];
            for block in &mut *stream {
                *block = (start ^ next).to_le_bytes().into();
                next += 1;
            }
            self.aes.encrypt_blocks(stream);
            for (block, key) in blocks.iter_mut().zip(stream) {
                *block = (u128::from_le_bytes(*block) ^ u128::from_le_bytes((*key).into())).to_le_bytes();
            }
        }
    }
}

fn split(message: &mut [u8]) -> (&mut Block, &mut [Block]) {
    let (blocks, odd) = message.as_chunks_mut();
    assert!(odd.is_empty(), "a message of whole blocks");
    match blocks.split_first_mut() {
        Some(parts) => parts,
        None => panic!("a message of at least one block"),
    }
}

fn number(block: &Block) -> u128 {
    u128::from_le_bytes(*block)
}

/// Blocks encrypted per call: a small multiple of the number that a processor handles in parallel.
const STREAM_BLOCKS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors from the cipher's authors: key, tweak, plaintext, ciphertext.
    const KNOWN: &[[&str; 4]] = &[
        [
            "13cd426fd1f80836c157d7208d9d707b5c8d88d798e7eeb664db95b6ee297dfe",
            "45a33b963b04e712e22b4fee46cab89f",
            "1556ed18b7179ef1be0705f6422deee9",
            "18b6af2b48316940892d985fa2bf8fa6",
        ],
        [
            "af78fd378503404216ce5cc1e142491f6e05e19833a974cd847580e9796005f8",
            "5af1d993908473577cc5c5510fae6a37",
            "84b4f4cd1bcd2a869ba4cb77d93f08b1efbd639ec59304b1be22b828cf7897e1834d27e7c973ce257503b235e2809e55",
            "96c8ee2482382f2f33c939d9b6b5f1aff6c06b5a3a4ebebee71f960be32f001b160cdcc11241772343e052801d094303",
        ],
        [
            "8e98aa66ec9daf0cc665c336a21da2b238bcdcdd6422fbfebaa16e24abcd1ece",
            "9395235d16a3fa0296aa8d9a66c30405",
            "ccd28ace4fb249a2f437ec9e305815dd579e7071ce6181c1a75b01a688b39006c15535988d76c8d434ad6bb1c1b0f4346d5f3286b276a6627e97d59e6d1efe34a6fd6d137813bc83c979287a16bbc3231b60c06fc74a4a2efa60f99dc9622ef810e234e93fd495ca19e8b05d3c6f6fa022c74a0a8fbef6ec4374364a40b093f2",
            "456698cfc28826f28bb0c548d99097fac031e348f423aead621c9675793cfb2093f29d5de1e305de6e0860e44dc8732a1aff6ce7755dca67364a5c5adb53cd92a8485128833078853867b0303d2cb1e941a5cea4f67bf58cabd5f3524e0090c6eb4667beeaa40d60579fa097d2e5f173dddfd2e22e5039d7e8b1141513336e2b",
        ],
    ];

    #[test]
    fn gives_the_known_answers() {
        for [key, tweak, message, result] in KNOWN {
            let cipher = Hctr2::new(&bytes(key).try_into().unwrap());
            let tweak: Block = bytes(tweak).try_into().unwrap();
            let mut text = bytes(message);
            cipher.encrypt(tweak, &mut text);
            assert_eq!(text, bytes(result));
            cipher.decrypt(tweak, &mut text);
            assert_eq!(text, bytes(message));
        }
    }

    #[test]
    fn one_changed_bit_anywhere_changes_everything() {
        let cipher = Hctr2::new(&[7; KEY_BYTES]);
        let mut stored = vec![0; 4096];
        cipher.encrypt([0; BLOCK], &mut stored);
        for bit in [0, 1, 127, 128, 2048 * 8, 4096 * 8 - 1] {
            let mut changed = stored.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            cipher.decrypt([0; BLOCK], &mut changed);
            let ones: u32 = changed.iter().map(|byte| byte.count_ones()).sum();
            assert!((15_500..17_300).contains(&ones), "bit {bit}: {ones} of 32768 bits");
        }
    }

    fn bytes(text: &str) -> Vec<u8> {
        hex::decode(text).unwrap()
    }
}
