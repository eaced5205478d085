//! The released form of a write, which has one change for each block.

use std::ops::Range;

use bytes::Bytes;

use crate::base::checksum::Crc32;
use crate::store::interface::SharedBlocks;
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api as api;

/// One change of an append.
#[derive(Clone, Debug)]
pub enum BlockWrite {
    Data { address: BlockAddress, data: Bytes, checksum: Crc32 },
    Hole { address: BlockAddress, count: u64 },
    Shared { address: BlockAddress, blocks: SharedBlocks },
    Unreadable { address: BlockAddress, checksum: Option<Crc32> },
    Snapshot { record: Bytes },
    SnapshotDropped { snapshot: Version },
}

impl BlockWrite {
    #[must_use]
    pub fn blocks(&self) -> Range<u64> {
        self.to_current().blocks()
    }

    #[must_use]
    pub fn touches(&self, blocks: &Range<u64>) -> bool {
        self.to_current().touches(blocks)
    }

    fn to_current(&self) -> api::BlockWrite {
        match self.clone() {
            Self::Data { address, data, checksum } => {
                api::BlockWrite::Data(api::Extent::with_checksums(address, data, &[checksum]))
            }
            Self::Hole { address, count } => api::BlockWrite::Hole { address, count },
            Self::Shared { address, blocks } => api::BlockWrite::Shared { address, blocks },
            Self::Unreadable { address, checksum } => api::BlockWrite::Unreadable { address, checksum },
            Self::Snapshot { record } => api::BlockWrite::Snapshot { record },
            Self::SnapshotDropped { snapshot } => api::BlockWrite::SnapshotDropped { snapshot },
        }
    }
}

pub(super) fn to_current(writes: &[BlockWrite]) -> Vec<api::BlockWrite> {
    writes.iter().map(BlockWrite::to_current).collect()
}

pub(super) fn to_released(writes: &[api::BlockWrite]) -> Vec<BlockWrite> {
    let data = |block: api::Extent| BlockWrite::Data {
        address: block.address(),
        data: block.data().clone(),
        checksum: block.checksums()[0],
    };
    let mut all = Vec::new();
    for write in writes {
        match write.clone() {
            api::BlockWrite::Data(extent) => all.extend(extent.each_block().map(data)),
            api::BlockWrite::Hole { address, count } => all.push(BlockWrite::Hole { address, count }),
            api::BlockWrite::Shared { address, blocks } => all.push(BlockWrite::Shared { address, blocks }),
            api::BlockWrite::Unreadable { address, checksum } => {
                all.push(BlockWrite::Unreadable { address, checksum })
            }
            api::BlockWrite::Snapshot { record } => all.push(BlockWrite::Snapshot { record }),
            api::BlockWrite::SnapshotDropped { snapshot } => {
                all.push(BlockWrite::SnapshotDropped { snapshot })
            }
        }
    }
    all
}
