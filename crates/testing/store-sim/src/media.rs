//! Reads the store's structures from the media, as docs/internals/on-disk-format.md describes them. The header MAC is computed
//! here independently of the store.

use aes::Aes256;
use aes::cipher::{BlockCipherEncrypt, KeyInit};
use polyval::Polyval;
use polyval::universal_hash::UniversalHash;

use super::encryption::read_medium;
use super::{LOG_KEY, PoolUnderTest};
use gemel_array::superblock::{COPY_OFFSETS, SUPERBLOCK_BYTES, Superblock};
use gemel_base::units::BLOCK_SIZE;
use gemel_store::batch::BatchHeader;
use gemel_store::root::Root;
use gemel_testkit::medium::SimulatedMedium;

/// Reads the headers that a pool has written, and no forgeries.
pub(super) struct HeaderReader {
    /// `None` in a run that replaces the MAC key. Such a run has no forger.
    secret: Option<[u8; 16]>,
}

impl PoolUnderTest {
    /// The root in the newest superblock, and a reader with its key.
    pub(super) fn newest_root(&self) -> Option<(Root, HeaderReader)> {
        let copies = self.media().into_iter().flat_map(|medium| {
            let copy = move |offset: u64| read_medium(&medium, offset..offset + SUPERBLOCK_BYTES as u64);
            COPY_OFFSETS.into_iter().filter_map(move |offset| Superblock::decode(&copy(offset)?).ok())
        });
        let bytes = copies.max_by_key(|superblock| superblock.record.generation)?.record.root;
        let root = Root::decode(&bytes)?;
        let secret = *bytes.get(root.encode().len() + 1..)?.first_chunk()?;
        Some((root, HeaderReader { secret: (!self.plan.upgrades).then_some(secret) }))
    }
}

impl HeaderReader {
    /// The batch header at a byte offset of a medium.
    pub(super) fn read(&self, medium: &SimulatedMedium, offset: u64) -> Option<BatchHeader> {
        let blocks = BatchHeader::peek_blocks(&block_at(medium, offset))? as u64;
        let bytes = read_medium(medium, offset..offset + blocks * BLOCK_SIZE as u64)?;
        let (header, _) = BatchHeader::decode(&bytes).ok()?;
        let used = &bytes[..192 + 64 * header.entries.len()];
        self.secret.is_none_or(|secret| has_mac(secret, used)).then_some(header)
    }
}

fn has_mac(secret: [u8; 16], header: &[u8]) -> bool {
    let Some(stored) = header.get(204..216) else { return false };
    let encrypt = |key: [[u8; 16]; 2], block: [u8; 16]| -> [u8; 16] {
        let mut block = block.into();
        Aes256::new_from_slice(key.as_flattened()).expect("32 bytes").encrypt_block(&mut block);
        block.into()
    };
    let [hash_key, low, high] =
        [0u128, 1, 2].map(|counter| encrypt([LOG_KEY.0, secret], counter.to_le_bytes()));
    let mut input = header.to_vec();
    input[204..216].fill(0);
    input[244..248].fill(0);
    let mut hash = Polyval::new(&hash_key.into());
    hash.update_padded(&input);
    encrypt([low, high], hash.finalize().into()).starts_with(stored)
}

pub(super) fn block_at(medium: &SimulatedMedium, offset: u64) -> Vec<u8> {
    read_medium(medium, offset..offset + BLOCK_SIZE as u64).expect("a block within the disk")
}
