//! A block version with its location, and a log record with its payload.

use bytes::Bytes;

use crate::batch::{BatchHeader, Content, Entry};
use gemel_array::{Array, Location};
use gemel_base::buffer::{AlignedBuf, is_block_aligned};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, VolumeId};
use gemel_map::{MapEntry, MapValue};

/// A record, padded to a block.
pub fn record_block(record: &[u8]) -> Bytes {
    let mut block = AlignedBuf::zeroed(BLOCK_SIZE);
    block[..record.len()].copy_from_slice(record);
    block.freeze()
}

/// The blocks, aligned for direct I/O. They are copied if they are not page-aligned.
pub fn aligned(array: &Array, data: Bytes) -> Bytes {
    assert!(data.len().is_multiple_of(BLOCK_SIZE), "blocks are written whole");
    if is_block_aligned(&data) { data } else { array.buffers().copy_of(&data).freeze() }
}

/// A block version and the location of its data.
#[derive(Clone, Copy)]
pub struct Block {
    /// Its volume, address and version.
    pub identity: BlockIdentity,
    pub place: Location,
    /// Bound to the identity.
    pub checksum: Crc32,
}

impl Block {
    /// The block of a map entry that has data.
    pub fn of_entry((volume, address, entry): (VolumeId, BlockAddress, MapEntry)) -> Option<Self> {
        let MapValue::Data { place, checksum } = entry.value else { return None };
        Some(Self { identity: BlockIdentity { volume, address, version: entry.version }, place, checksum })
    }

    /// The plain blocks of a batch.
    pub fn listed_in(header: &BatchHeader) -> impl Iterator<Item = Self> {
        header.entries_with_places().filter_map(|(entry, place)| {
            let (Content::Data { checksum } | Content::Moved { checksum }) = entry.content else {
                return None;
            };
            Some(Self { identity: entry.identity(), place: place?, checksum })
        })
    }

    /// The log record that moves it.
    pub fn as_move(&self) -> Entry {
        self.item(Content::Moved { checksum: self.checksum }, None).entry
    }

    /// The checksum of its plain data.
    pub fn plain_checksum(&self) -> Crc32 {
        self.checksum.bind(&self.identity)
    }

    /// A log record for it.
    pub fn item(&self, content: Content, payload: Option<Bytes>) -> Item {
        let BlockIdentity { volume, address, version } = self.identity;
        Item { entry: Entry { volume, address, version, content }, payload, new_blocks: 0 }
    }
}

/// One queued log record.
#[derive(Clone)]
pub struct Item {
    pub entry: Entry,
    /// The payload block, if the entry has one: `BLOCK_SIZE` bytes, block-aligned. A move may have a shorter
    /// [frame](super::frame) instead.
    pub payload: Option<Bytes>,
    /// The number of blocks for which new space was reserved.
    pub new_blocks: u32,
}

impl Item {
    /// Whether its payload is a frame.
    pub fn is_compressed(&self) -> bool {
        self.payload.as_ref().is_some_and(|payload| payload.len() < BLOCK_SIZE)
    }
}
