//! What the space accounting sees of an open pool.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_array::{MemberSet, Tier};
use gemel_base::units::VolumeId;
use gemel_map::Map;
use gemel_space::{PoolShape, PoolState};

use crate::base::env::Env;
use crate::state::codec::{SEGMENT_BYTES, SHARER_BYTES};
use crate::state::contents::Contents;
use crate::state::segments::Segments;
use crate::state::tables::TABLE_LOCATION_BYTES;

/// The state of an open pool.
pub(crate) struct OpenPool {
    env: Rc<Env>,
    contents: Rc<RefCell<Contents>>,
    segments: Rc<Segments>,
    pub(crate) nominal_bytes: Cell<Option<u64>>,
}

impl OpenPool {
    pub(crate) fn new(env: Rc<Env>, contents: Rc<RefCell<Contents>>, segments: Rc<Segments>) -> Self {
        Self { env, contents, segments, nominal_bytes: Cell::new(None) }
    }

    /// Whether the pool merges ranges of its map, and writes checkpoints of changes. Earlier releases cannot read either.
    pub(crate) fn is_large(&self) -> bool {
        self.env.allows_dense_format() && self.shape().is_large()
    }
}

impl PoolState for OpenPool {
    fn shape(&self) -> PoolShape {
        PoolShape {
            nominal_bytes: self.nominal_bytes.get(),
            ..PoolShape::of(&self.env.array, self.contents.borrow().tree().is_some())
        }
    }

    fn live(&self) -> MemberSet {
        self.env.array.live().intersection(self.env.array.slots(Tier::Capacity))
    }

    fn is_starved(&self) -> bool {
        self.env.array.is_starved()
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
        let table = u64::from(self.env.array.geometry().segment_count) * SEGMENT_BYTES as u64;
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
        self.env.array.changed().notify(); // the data that recovery needs can now be written redundantly
    }
}
