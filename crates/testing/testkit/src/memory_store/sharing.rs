//! Shared blocks, which this store implements by copying their data.

use std::rc::{Rc, Weak};

use bytes::Bytes;

use super::Shared;
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_store_api::{BlockWrite, SharedBlocks, StoreError};

/// The data of the source blocks of a share.
pub(super) struct FoundBlocks {
    blocks: SharedBlocks,
    data: Vec<Bytes>,
}

impl Shared {
    /// The data of the source blocks, if they still match their description.
    pub(super) fn find(&self, blocks: &SharedBlocks) -> Option<Rc<FoundBlocks>> {
        let SharedBlocks { source, from, count, through, digest } = *blocks;
        let is_older = |address| {
            let blocks = self.blocks.borrow();
            let newest = blocks.get(&(source, address)).and_then(|block| Some(*block.last_key_value()?.0));
            newest.is_none_or(|newest| newest <= through)
        };
        let addresses = (0..count).map(|offset| from.offset(offset));
        if !addresses.clone().all(is_older) || self.digest(source, from, count) != digest {
            return None;
        }
        let data: Option<Vec<Bytes>> =
            addresses.map(|address| self.look_up(source, None, address).ok()).collect();
        let found = Rc::new(FoundBlocks { blocks: *blocks, data: data? });
        let mut all = self.found.borrow_mut();
        all.retain(|found| found.strong_count() > 0);
        all.push(Rc::downgrade(&found));
        Some(found)
    }

    pub(super) fn digest(&self, source: VolumeId, from: BlockAddress, count: u64) -> Crc32 {
        let checksum = |offset| {
            let block = self.look_up(source, None, from.offset(offset));
            block.map_or([0; 4], |block| Crc32::of(&block).0.to_le_bytes())
        };
        Crc32::of_pieces(&(0..count).map(checksum).collect::<Vec<_>>())
    }

    /// Replaces a shared write with ordinary writes of the source data.
    pub(super) fn expand(&self, writes: Vec<BlockWrite>) -> Result<Vec<BlockWrite>, StoreError> {
        let [BlockWrite::Shared { address, blocks }] = writes[..] else { return Ok(writes) };
        let found = self.found.borrow().iter().filter_map(Weak::upgrade).find(|found| found.blocks == blocks);
        let found = found.ok_or(StoreError::NotShared(blocks.source))?;
        let write = |(offset, data): (u64, &Bytes)| match data.iter().all(|byte| *byte == 0) {
            true => BlockWrite::Hole { address: address.offset(offset), count: 1 },
            false => BlockWrite::block(address.offset(offset), AlignedBuf::copy_of(data).freeze()),
        };
        Ok((0..).zip(&found.data).map(write).collect())
    }
}
