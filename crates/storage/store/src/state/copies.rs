//! The locations that a copy shares with its source.

use gemel_format::runs::Run;
use gemel_store_api::SharedBlocks;

use gemel_segments::CopyPin;

/// The locations of blocks that are to be shared. Their segments are pinned until this is dropped.
pub(crate) struct PinnedBlocks {
    pub(crate) blocks: SharedBlocks,
    pub(crate) runs: Vec<Run>,
    pub(crate) pin: CopyPin,
}
