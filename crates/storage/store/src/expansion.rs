//! Expands an open pool, and moves a map that has outgrown its memory to the disks.
//!
//! `array::expansion` commits the new geometry. The new space can be used at once (`space`), and `restripe` rewrites
//! the existing data across all disks.

use std::rc::Rc;

use gemel_array::superblock::EXPANSION_FORMAT;
use gemel_array::{Array, ExpandError, NewDisks, Tier};
use gemel_base::event::{Event, Severity};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_disk::DiskProperties;
use gemel_message::message;

use super::contents::Contents;
use super::map::lsm::TreeOptions;
use super::map::{MapEntry, MapValue, MemoryMap, StoreMap, TreeMap};
use super::options::StoreOptions;
use super::pool::Store;
use super::segments::SegmentTable;
use super::shared::Shared;
use super::space::PoolShape;
use super::tables::{PoolTables, first_table};
use super::{compaction, liveness, restripe, tiering};

/// What an expansion changes. Pairs are the values before and after.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expansion {
    /// The disks of the capacity tier.
    pub disks: (usize, usize),
    /// The disks of the fast tier.
    pub fast_disks: (usize, usize),
    /// The parity columns of the capacity tier.
    #[doc(hidden)]
    pub parity: (usize, usize),
    /// Those of the fast tier.
    #[doc(hidden)]
    pub fast_parity: (usize, usize),
    /// The space that volumes may use.
    pub capacity_bytes: (u64, u64),
    /// The space for data on the fast tier.
    pub fast_bytes: (u64, u64),
    /// The data that is rewritten in the background.
    pub restripe_bytes: u64,
    /// The space of all disks that stays unused, because another disk of their tier is smaller.
    pub unused_bytes: u64,
    /// Whether the map moves from memory to the disks.
    pub moves_map: bool,
    /// Whether earlier releases can open the pool before, but not after.
    pub raises_format: bool,
}

impl Store {
    /// What [`Store::expand`] would do with disks of these properties. Writes nothing.
    ///
    /// # Errors
    /// As [`Array::plan_expansion`].
    pub fn plan_expansion(
        &self,
        tier: Tier,
        new: &[DiskProperties],
        unused_bytes: u64,
    ) -> Result<Expansion, ExpandError> {
        self.plan_expansion_with_parity((tier, false), new, unused_bytes)
    }

    /// The same for [`Store::expand_with_parity`].
    #[doc(hidden)]
    pub fn plan_expansion_with_parity(
        &self,
        (tier, adds_parity): (Tier, bool),
        new: &[DiskProperties],
        unused_bytes: u64,
    ) -> Result<Expansion, ExpandError> {
        let (shared, array, usage) = (self.shared(), self.array(), self.usage());
        let record = array.plan_expansion_with_parity((tier, adds_parity), new, unused_bytes)?;
        let (geometry, slots) = (record.geometry, record.slots(Tier::Capacity));
        let segments = record.segment_count(Tier::Capacity);
        let mut planned =
            PoolShape { geometry, slots, parity: record.parity, segments, ..shared.space.shape() };
        planned.has_tree |= planned.outgrows_memory(shared.options.map_memory_bytes);
        let fast_bytes =
            |slots, segments| u64::from(segments) * planned.segment_blocks(slots) * BLOCK_SIZE as u64;
        let parity =
            |tier| (array.parity().columns(array.slots(tier)), record.parity.columns(record.slots(tier)));
        let members = array.status().into_iter().map(|disk| (array.tier_of_slot(disk.slot), disk.size_bytes));
        let sizes: Vec<_> = members.chain(new.iter().map(|disk| (tier, disk.size_bytes))).collect();
        let smallest = |tier| sizes.iter().filter(|(own, _)| *own == tier).map(|(_, bytes)| *bytes).min();
        let disks = (array.slots(Tier::Capacity).width(), slots.width());
        Ok(Expansion {
            disks,
            parity: parity(Tier::Capacity),
            fast_parity: parity(Tier::Fast),
            fast_disks: (array.slots(Tier::Fast).width(), record.slots(Tier::Fast).width()),
            capacity_bytes: (usage.capacity_bytes, planned.usable_blocks() * BLOCK_SIZE as u64),
            fast_bytes: (
                fast_bytes(array.slots(Tier::Fast), array.segment_count(Tier::Fast)),
                fast_bytes(record.slots(Tier::Fast), record.segment_count(Tier::Fast)),
            ),
            restripe_bytes: if disks.1 > disks.0 { usage.used_bytes } else { 0 },
            unused_bytes: sizes.iter().map(|(tier, bytes)| bytes - smallest(*tier).unwrap_or(*bytes)).sum(),
            moves_map: planned.has_tree && !shared.has_tree(),
            raises_format: array.format_version() < record.format,
        })
    }

    /// Adds disks to the pool, or takes the space of disks that have grown.
    ///
    /// # Errors
    /// As [`Array::expand`].
    pub async fn expand(&self, new: NewDisks) -> Result<(), ExpandError> {
        self.expand_with_parity(new, false).await
    }

    /// The same, and with `adds_parity` the tier is converted to double parity in the background.
    #[doc(hidden)]
    pub async fn expand_with_parity(&self, new: NewDisks, adds_parity: bool) -> Result<(), ExpandError> {
        let shared = self.shared();
        let _one_at_a_time = self.lock_expansion().await;
        shared.array.expand_with_parity(new, adds_parity, || adopt_geometry(shared)).await?;
        if !shared.has_tree() && keeps_tree(&shared.array, &shared.options) {
            convert_map(shared).await;
        }
        (shared.events)(Event {
            severity: Severity::Info,
            kind: "pool-expanded",
            message: message!("store-expanded", disks = shared.array.geometry().disk_count).into(),
        });
        Ok(())
    }
}

/// Brings the store in line with the array's new geometry.
fn adopt_geometry(shared: &Rc<Shared>) {
    let array = &shared.array;
    shared.segments.grow(array);
    if let Some(map) = shared.contents.borrow().tree() {
        let TreeOptions { table_blocks, tiers, .. } = tree_options(array, &shared.options);
        map.tree().set_table_blocks(table_blocks);
        map.tree().set_tiers(tiers);
    }
    liveness::enable(shared);
    restripe::start(shared);
    tiering::start(shared);
    shared.log.work().notify();
    shared.progress.notify();
}

/// Whether a pool of this size keeps its map on its disks.
fn keeps_tree(array: &Array, options: &StoreOptions) -> bool {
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
pub(super) fn tree_options(array: &Array, options: &StoreOptions) -> TreeOptions {
    let segment_blocks = array.data_blocks(array.slots(Tier::Capacity)) as u32;
    // The footer is at most a twelfth.
    let table_blocks = (segment_blocks * 7 / 8).clamp(1, options.tree.table_blocks);
    TreeOptions { table_blocks, ..options.tree.clone() }
        .with_levels_for(PoolShape::of(array, true).usable_blocks())
}

/// Converts the in-memory map of a pool that is being opened, if it is too large.
pub(super) fn convert_map_on_opening(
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

/// Converts the map of an open pool. Reads continue, and writes wait.
async fn convert_map(shared: &Rc<Shared>) {
    let _no_checkpoint = shared.checkpoints.lock().await;
    let _paused = shared.log.pause(&shared.progress);
    shared.progress.until(|| !shared.log.has_batches_in_flight() || shared.is_stopped()).await;
    let mut conversion = Conversion::begin(
        &shared.contents.borrow(),
        &mut shared.segments.references(),
        &shared.array,
        &shared.options,
    );
    while conversion.step(&shared.contents.borrow(), &mut shared.segments.references()) {
        shared.runtime.give_way().await;
    }
    if shared.is_stopped() {
        return;
    }
    let tree = conversion.tree;
    tree.tables().attach(shared);
    tree.tree().number_tables_from(first_table(shared.log.position().incarnation, &*shared.runtime));
    shared.contents.borrow_mut().map = StoreMap::Tree(tree);

    liveness::enable(shared);
    compaction::start(shared);
}

/// An LSM tree that is being filled with the entries of an in-memory map, which must not change meanwhile. Their
/// locations are already counted.
struct Conversion {
    tree: TreeMap,
    next: (VolumeId, BlockAddress),
    entries: usize,
    memtable_entries: usize,
}

impl Conversion {
    /// Inserts the older versions first, as in the log.
    fn begin(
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
    fn step(&mut self, contents: &Contents, segments: &mut SegmentTable) -> bool {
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
