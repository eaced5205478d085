//! What the space accounting needs to know about a pool, and how an open pool provides it.

use std::cell::RefCell;
use std::rc::Rc;

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::units::VolumeId;

use super::capacity::PoolShape;
use crate::checkpoint_codec::{SEGMENT_BYTES, SHARER_BYTES};
use crate::contents::Contents;
use crate::map::Map;
use crate::segments::Segments;
use crate::tables::TABLE_LOCATION_BYTES;

/// The current state of a pool's capacity tier.
pub(crate) trait PoolState {
    fn shape(&self) -> PoolShape;
    /// The working disks.
    fn live(&self) -> MemberSet;
    /// Whether writes are blocked because the file system that holds a disk is full.
    fn is_starved(&self) -> bool;
    /// The blocks of all volumes and their snapshots.
    fn used_blocks(&self) -> u64;
    /// The blocks of one volume and its snapshots.
    fn volume_blocks(&self, volume: VolumeId) -> u64;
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

/// The state of an open pool.
pub(crate) struct OpenPool {
    array: Array,
    contents: Rc<RefCell<Contents>>,
    segments: Rc<Segments>,
}

impl OpenPool {
    pub(crate) fn new(array: Array, contents: Rc<RefCell<Contents>>, segments: Rc<Segments>) -> Self {
        Self { array, contents, segments }
    }
}

impl PoolState for OpenPool {
    fn shape(&self) -> PoolShape {
        PoolShape::of(&self.array, self.contents.borrow().tree().is_some())
    }

    fn live(&self) -> MemberSet {
        self.array.live().intersection(self.array.slots(Tier::Capacity))
    }

    fn is_starved(&self) -> bool {
        self.array.is_starved()
    }

    fn used_blocks(&self) -> u64 {
        self.contents.borrow().used_blocks()
    }

    fn volume_blocks(&self, volume: VolumeId) -> u64 {
        let map = &self.contents.borrow().map;
        map.mapped_blocks(volume) + map.held_blocks(volume)
    }

    fn free_segments(&self) -> usize {
        self.segments.table().free_count()
    }

    fn table_segments(&self) -> usize {
        self.segments.table().table_count()
    }

    fn checkpoint_bytes(&self) -> u64 {
        let (contents, segments) = (self.contents.borrow(), self.segments.table());
        let table = u64::from(self.array.geometry().segment_count) * SEGMENT_BYTES as u64;
        let [volumes] = contents.volumes.totals();
        let bytes = contents.map.saved_bytes() + table + volumes + (1 << 16);
        let tables =
            Tier::ALL.map(|tier| segments.tables_of(tier)).iter().sum::<usize>() * TABLE_LOCATION_BYTES;
        bytes + (tables + segments.sharers().len() * SHARER_BYTES) as u64
    }

    fn needs_compaction(&self) -> bool {
        self.contents.borrow().needs_compaction()
    }

    fn note_narrowed(&self) {
        self.array.changed().notify(); // the data that recovery needs can now be written redundantly
    }
}
