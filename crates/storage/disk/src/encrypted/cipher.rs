//! Block encryption: each block is encrypted separately with the disk's own key, and its block number is the tweak.
//!
//! A modified or relocated block decrypts to random bytes, so it fails the checksum that it contains. A block that was
//! rolled back to earlier contents is not detected here. The store detects that, because it binds checksums to
//! versions.

use zeroize::Zeroizing;

use super::hctr2::{Hctr2, KEY_BYTES};
use gemel_base::units::BLOCK_SIZE;

/// The key that encrypts a disk's blocks. It is only ever stored wrapped with a pool key.
pub type DataKey = Zeroizing<[u8; KEY_BYTES]>;

/// A disk's cipher.
pub struct Cipher {
    hctr2: Hctr2,
}

impl Cipher {
    /// The cipher for a key.
    pub fn new(key: &DataKey) -> Self {
        Self { hctr2: Hctr2::new(key) }
    }

    /// Encrypts whole blocks of 4096 bytes in place. `first` is the number of the first block.
    pub fn conceal(&self, first: u64, blocks: &mut [u8]) {
        for (number, block) in (first..).zip(blocks.as_chunks_mut::<BLOCK_SIZE>().0) {
            self.hctr2.encrypt(tweak(number), block);
        }
    }

    /// Decrypts blocks in place. All-zero blocks, which were never written or were discarded, are left unchanged.
    pub fn reveal(&self, first: u64, blocks: &mut [u8]) {
        for (number, block) in (first..).zip(blocks.as_chunks_mut::<BLOCK_SIZE>().0) {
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
