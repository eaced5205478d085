//! What the space accounting sees of an open pool.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, Tier};
use gemel_base::units::VolumeId;
use gemel_map::record::{ENTRY_BYTES, HEAD_BYTES};
use gemel_space::{PoolShape, PoolState, TableSegments};

use crate::base::env::Env;
use crate::state::codec::{SEGMENT_BYTES, SHARER_BYTES};
use crate::state::contents::Contents;
use crate::state::tables::TABLE_LOCATION_BYTES;
use gemel_segments::Segments;

/// The state of an open pool.
pub(crate) struct OpenPool {
    env: Rc<Env>,
    contents: Rc<RefCell<Contents>>,
    segments: Rc<Segments>,
    pub(crate) nominal_bytes: Cell<Option<u64>>,
    /// While checkpoints may have pages: the size of the last ones, and a bound on what has been flushed since.
    pub(crate) pages_bytes: Cell<Option<u64>>,
}

impl OpenPool {
    pub(crate) fn new(env: Rc<Env>, contents: Rc<RefCell<Contents>>, segments: Rc<Segments>) -> Self {
        Self { env, contents, segments, nominal_bytes: Cell::new(None), pages_bytes: Cell::new(None) }
    }

    /// The most that the memtables' records add to the pages.
    pub(crate) fn new_pages_bytes(&self) -> u64 {
        (self.contents.borrow().tree().records_in_memory() * (HEAD_BYTES + ENTRY_BYTES)) as u64
    }

    /// An upper bound on the size of a checkpoint without pages.
    fn unpaged_bytes(&self) -> u64 {
        let (contents, segments) = (self.contents.borrow(), self.segments.table());
        let table = u64::from(self.env.array.geometry().segment_count) * SEGMENT_BYTES as u64;
        let [volumes] = contents.volumes.totals();
        // It may grow before it is written.
        let growth = (u64::from(self.env.array.geometry().rows) << 10).min(1 << 16);
        let bytes = contents.map.tree.saved_bytes() + table + volumes + growth;
        let tables =
            Tier::ALL.map(|tier| segments.tables_of(tier)).iter().sum::<usize>() * TABLE_LOCATION_BYTES;
        bytes + (tables + segments.sharers().len() * SHARER_BYTES) as u64
    }
}

impl PoolState for OpenPool {
    fn shape(&self) -> PoolShape {
        PoolShape {
            nominal_bytes: self.nominal_bytes.get(),
            ..PoolShape::of(&self.env.array, self.env.options.map_memory_bytes)
        }
    }

    fn live(&self) -> MemberSet {
        self.env.array.live().intersection(self.env.array.staying(Tier::Capacity))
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

    fn tables(&self) -> TableSegments {
        /// A range merge writes up to three tables, and one may not fit a narrow segment.
        const MAX_STEP_SEGMENTS: usize = 4;
        let (contents, used) = (self.contents.borrow(), self.segments.table().tables_of(Tier::Capacity));
        let (for_flush, for_all) = contents.tree().tables_to_write();
        TableSegments {
            used,
            retired: contents.retired_tables() + contents.map.tables().retired(),
            for_flush,
            for_step: for_all.min(MAX_STEP_SEGMENTS),
        }
    }

    fn checkpoint_bytes(&self) -> u64 {
        self.paged_checkpoint_bytes()
            .map_or_else(|| self.unpaged_bytes(), |bytes| bytes + self.new_pages_bytes())
    }

    fn paged_checkpoint_bytes(&self) -> Option<u64> {
        self.pages_bytes
            .get()
            .filter(|_| !mutant::is(Mutant::NoReserveForPages))
            .map(|pages| pages + self.unpaged_bytes())
    }

    fn note_narrowed(&self) {
        self.env.array.changed().notify(); // the data that recovery needs can now be written redundantly
    }
}
