//! What the space accounting needs to know about a pool.

use gemel_array::MemberSet;
use gemel_base::units::VolumeId;

use super::capacity::PoolShape;

/// The current state of a pool's capacity tier.
pub trait PoolState {
    fn shape(&self) -> PoolShape;
    /// The working disks.
    fn live(&self) -> MemberSet;
    /// Whether writes are blocked because the file system that holds a disk is full.
    fn is_starved(&self) -> bool;
    /// The space of all volumes and their snapshots.
    fn used_blocks(&self) -> u64;
    /// The space of one volume and its snapshots.
    fn volume_blocks(&self, volume: VolumeId) -> u64;
    /// What compression has subtracted from either.
    fn saved_blocks(&self, volume: Option<VolumeId>) -> u64;
    /// The segments that are available for allocation.
    fn free_segments(&self) -> usize;
    /// The segments that SSTables take and need.
    fn tables(&self) -> TableSegments;
    /// An upper bound on the size of a checkpoint.
    fn checkpoint_bytes(&self) -> u64;
    /// While checkpoints may have the map as pages: the size of one, unless blocks are added.
    fn paged_checkpoint_bytes(&self) -> Option<u64>;
    /// Called when new segments begin to leave out a failed disk.
    fn note_narrowed(&self);
}

/// The segments of the map's SSTables.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableSegments {
    /// Those that hold any.
    pub used: usize,
    /// Those of them that the next checkpoint frees.
    pub retired: usize,
    /// Those that the next flush takes.
    pub for_flush: usize,
    /// Those that a merge step takes.
    pub for_step: usize,
}

impl TableSegments {
    /// What lets flushes and merges continue: the live tables, one flush and one step.
    pub(super) fn needed(self) -> usize {
        self.used.saturating_sub(self.retired) + self.for_flush + self.for_step
    }
}
