//! How blocks are encrypted: each by itself, under the disk's own key and its number on the disk.
//!
//! A block that was changed, or moved elsewhere, comes out as random bytes, and so fails the checksum that it has
//! inside. One that lies there as it once was passes here; that it is out of date is for the store to see, which
//! binds checksums to versions.

use zeroize::Zeroizing;

use super::hctr2::{Hctr2, KEY_BYTES};
use gemel_base::units::BLOCK_SIZE;

/// The key under which a disk's blocks are encrypted. It never leaves the disk but wrapped under a pool's key.
pub type DataKey = Zeroizing<[u8; KEY_BYTES]>;

/// A disk's cipher.
pub struct Cipher {
    hctr2: Hctr2,
}

impl Cipher {
    /// That of a key.
    #[must_use]
    pub fn new(key: &DataKey) -> Self {
        Self { hctr2: Hctr2::new(key) }
    }

    /// Encrypts whole blocks of 4096 bytes in place, the first of which has the number `first`.
    pub fn conceal(&self, first: u64, blocks: &mut [u8]) {
        for (number, block) in (first..).zip(blocks.chunks_exact_mut(BLOCK_SIZE)) {
            self.hctr2.encrypt(tweak(number), block);
        }
    }

    /// Takes that back. Blocks of zeros, which were never written or were discarded, stay as they are.
    pub fn reveal(&self, first: u64, blocks: &mut [u8]) {
        for (number, block) in (first..).zip(blocks.chunks_exact_mut(BLOCK_SIZE)) {
            if block.iter().any(|byte| *byte != 0) {
                self.hctr2.decrypt(tweak(number), block);
            }
        }
    }
}

impl std::fmt::Debug for Cipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cipher(secret)")
    }
}

fn tweak(number: u64) -> [u8; 16] {
    u128::from(number).to_le_bytes()
}
