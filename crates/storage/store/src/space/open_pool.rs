//! What the space accounting sees of an open pool.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::units::VolumeId;
use gemel_space::{PoolShape, PoolState};

use crate::checkpoint_codec::SHARER_BYTES;
use crate::contents::Contents;
use crate::map::Map;
use crate::saved_table::SEGMENT_BYTES;
use crate::segments::Segments;
use crate::tables::TABLE_LOCATION_BYTES;

/// The state of an open pool.
pub(crate) struct OpenPool {
    array: Array,
    contents: Rc<RefCell<Contents>>,
    segments: Rc<Segments>,
    pub(super) nominal_bytes: Cell<Option<u64>>,
}

impl OpenPool {
    pub(crate) fn new(array: Array, contents: Rc<RefCell<Contents>>, segments: Rc<Segments>) -> Self {
        Self { array, contents, segments, nominal_bytes: Cell::new(None) }
    }
}

impl PoolState for OpenPool {
    fn shape(&self) -> PoolShape {
        PoolShape {
            nominal_bytes: self.nominal_bytes.get(),
            ..PoolShape::of(&self.array, self.contents.borrow().tree().is_some())
        }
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
        self.contents.borrow().plain_blocks(volume).saturating_sub(self.saved_blocks(Some(volume)))
    }

    fn saved_blocks(&self, volume: Option<VolumeId>) -> u64 {
        self.contents.borrow().saved_blocks(volume)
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
        let [volumes, _] = contents.volumes.totals();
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
