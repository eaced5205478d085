//! The mechanisms that maintain a pool: checkpoints, merges, recovery, relocation and repair.

pub(crate) mod bitmaps;
pub(crate) mod checkpoint;
pub(crate) mod checkpointer;
pub(crate) mod compaction;
pub(crate) mod map_repair;
pub(crate) mod rebuild;
pub(crate) mod recovery;
pub(crate) mod relocation;
pub(crate) mod scrub;
pub(crate) mod sharing;
