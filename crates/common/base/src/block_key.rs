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
use crate::nh::Nh;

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
    pub fn is_set(&self) -> bool {
        self.0.get().is_some()
    }

    /// Whether both give the same checksums.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.get().map(|key| key.secret) == other.0.get().map(|other| other.secret)
    }

    /// What the key adds to a block's CRC; 0 until it is set.
    pub fn tag(&self, block: &[u8]) -> u32 {
        let Some(Derived { hash, cipher, .. }) = self.0.get() else { return 0 };
        encrypt(cipher, TAG_DOMAIN | u128::from(hash.of(block))) as u32
    }

    /// The hash that tags are made from, once the key is set.
    #[inline]
    pub fn hash(&self) -> Option<&Nh> {
        self.0.get().map(|derived| &derived.hash)
    }

    /// Appends the tags of the blocks with these hashes. The key must be set.
    pub fn tags_of_hashes(&self, mut hashes: impl Iterator<Item = u64>, tags: &mut Vec<u32>) {
        let (cipher, mut group) =
            (&self.0.get().expect("the key is set").cipher, [aes::Block::default(); GROUP_BLOCKS]);
        let mut count = GROUP_BLOCKS;
        while count == GROUP_BLOCKS {
            count = 0;
            for (block, hash) in group.iter_mut().zip(&mut hashes) {
                (*block, count) = ((TAG_DOMAIN | u128::from(hash)).to_le_bytes().into(), count + 1);
            }
            cipher.encrypt_blocks(&mut group[..count]);
            tags.extend(group[..count].iter().map(|tag| u128::from_le_bytes((*tag).into()) as u32));
        }
    }

    /// The checksum with which a block is stored now.
    pub fn checksum(&self, block: &[u8]) -> Crc32 {
        Crc32(Crc32::of(block).0 ^ self.tag(block))
    }

    /// Whether a block has `checksum`, with or without a tag.
    pub fn matches(&self, block: &[u8], checksum: Crc32) -> bool {
        let tag = Crc32::of(block).0 ^ checksum.0;
        tag == 0 || tag == self.tag(block)
    }

    /// Whether each block of `data` has its checksum.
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

pub(crate) fn encrypt(cipher: &Aes256, number: u128) -> u128 {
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
}
