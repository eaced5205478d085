//! What the space accounting needs to know about a pool.

use gemel_array::MemberSet;
use gemel_base::units::VolumeId;

use super::capacity::PoolShape;

/// The current state of a pool's capacity tier.
pub trait PoolState {
    /// Its dimensions.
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
    /// The segments that hold SSTables.
    fn table_segments(&self) -> usize;
    /// An upper bound on the size of a checkpoint.
    fn checkpoint_bytes(&self) -> u64;
    /// Whether writes are stalled for compaction, and it has replaced no SSTable that a checkpoint could free.
    fn needs_compaction(&self) -> bool;
    /// Called when new segments begin to leave out a failed disk.
    fn note_narrowed(&self);
}
