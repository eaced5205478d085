//! Sizes the map for a pool, and moves a map that has outgrown its memory to the disks.

use gemel_array::superblock::EXPANSION_FORMAT;
use gemel_array::{Array, Tier};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_map::lsm::TreeOptions;
use gemel_map::{MapEntry, MapValue, MemoryMap};
use gemel_space::PoolShape;

use crate::base::options::StoreOptions;
use crate::state::contents::Contents;
use crate::state::map::{StoreMap, TreeMap};
use crate::state::segments::SegmentTable;
use crate::state::tables::PoolTables;

/// Whether a pool of this size keeps its map on its disks.
pub(crate) fn keeps_tree(array: &Array, options: &StoreOptions) -> bool {
    let shape = PoolShape::of(array, false);
    match array.format_version() >= EXPANSION_FORMAT {
        true => shape.outgrows_memory(options.map_memory_bytes),
        false => {
            u64::from(shape.segments) * shape.segment_blocks(shape.slots) * MemoryMap::BLOCK_BYTES
                > options.map_memory_bytes
        }
    }
}

/// The options for the LSM tree, with SSTables limited to fit in one segment, and with as many levels as the pool needs.
pub(crate) fn tree_options(array: &Array, options: &StoreOptions) -> TreeOptions {
    let segment_blocks = array.data_blocks(array.slots(Tier::Capacity)) as u32;
    // The footer is at most a twelfth.
    let table_blocks = (segment_blocks * 7 / 8).clamp(1, options.tree.table_blocks);
    TreeOptions { table_blocks, ..options.tree.clone() }
        .with_levels_for(PoolShape::of(array, true).usable_blocks())
}

/// Converts the in-memory map of a pool that is being opened, if it is too large.
pub(crate) fn convert_map_on_opening(
    contents: &mut Contents,
    segments: &mut SegmentTable,
    array: &Array,
    options: &StoreOptions,
) {
    if contents.tree().is_none() && keeps_tree(array, options) {
        let mut conversion = Conversion::begin(contents, segments, array, options);
        while conversion.step(contents, segments) {}
        contents.map = StoreMap::Tree(conversion.tree);
    }
}

/// An LSM tree that is being filled with the entries of an in-memory map, which must not change meanwhile. Their
/// locations are already counted.
pub(crate) struct Conversion {
    pub(crate) tree: TreeMap,
    next: (VolumeId, BlockAddress),
    entries: usize,
    memtable_entries: usize,
}

impl Conversion {
    /// Inserts the older versions first, as in the log.
    pub(crate) fn begin(
        contents: &Contents,
        segments: &mut SegmentTable,
        array: &Array,
        options: &StoreOptions,
    ) -> Self {
        let options = tree_options(array, options);
        // Use large memtables: each SSTable takes whole segments, however little of them it fills.
        let memtable_entries = options.table_blocks as usize * ROWS_PER_BLOCK;
        let mut tree = TreeMap::new(PoolTables::new(array.clone()), options, segments.uses());
        tree.tree().set_keyed_since(segments.keyed_since);
        for (volume, state) in contents.volumes.iter() {
            tree.set_snapshots(*volume, state.snapshots.versions());
        }
        let mut conversion =
            Self { tree, next: (VolumeId(0), BlockAddress(0)), entries: 0, memtable_entries };
        let older: Vec<_> = contents.map.memory().into_iter().flat_map(MemoryMap::older_entries).collect();
        conversion.insert(contents, segments, &older);
        conversion
    }

    /// Inserts the next of the newest versions. Returns whether there were any.
    pub(crate) fn step(&mut self, contents: &Contents, segments: &mut SegmentTable) -> bool {
        let rest = contents
            .map
            .memory()
            .into_iter()
            .flat_map(|map| map.newest_entries_from(self.next.0, self.next.1));
        let some: Vec<_> = rest.take(ENTRIES_PER_STEP).collect();
        self.insert(contents, segments, &some);
        some.last().inspect(|(volume, address, _)| self.next = (*volume, address.offset(1))).is_some()
    }

    fn insert(
        &mut self,
        contents: &Contents,
        segments: &mut SegmentTable,
        entries: &[(VolumeId, BlockAddress, MapEntry)],
    ) {
        for (volume, address, entry) in entries.iter().copied() {
            let snapshots = contents.volumes.get(&volume).map_or(&[][..], |state| state.snapshots.versions());
            if entry.value == MapValue::Lost {
                segments.liveness.note_lost_block(volume);
            }
            self.tree.take_over(volume, address, entry, snapshots);
            self.entries += 1;
            if self.entries.is_multiple_of(self.memtable_entries) {
                self.tree.tree().freeze();
            }
        }
    }
}

/// A typical lower bound on the rows in an SSTable block.
const ROWS_PER_BLOCK: usize = 256;
/// Entries converted before yielding to other tasks.
const ENTRIES_PER_STEP: usize = 4096;
