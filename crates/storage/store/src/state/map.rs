//! A pool's map: the LSM tree of `gemel-map`, in the pool's segments.
//!
//! In the tree, the segment field of a location holds the segment's *generation* instead of its number. The tree may
//! release a location long after its segment was emptied and reused. That release then refers to a past generation and
//! is ignored. This module translates locations in both directions.

use std::cell::RefCell;
use std::rc::Rc;

use gemel_array::mutant::{Mutant, is as is_mutant};
use gemel_array::{Array, Location, SegmentIndex};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_format::batch::SegmentUse;
use gemel_format::block::Block;
use gemel_format::runs::Runs;
use gemel_map::lsm::{self, Key, LsmMap, MergeStep, TreeOptions, VisibleBlock};
use gemel_map::{Lineage, MapEntry, MapExtent, MapValue, References};
use gemel_segments::{SegmentGenerations, SegmentState, SegmentTable};
use gemel_space::PoolShape;
use gemel_store_api::StoreError;
use gemel_store_api::source::SourceLink;

use crate::base::options::StoreOptions;
use crate::state::tables::PoolTables;

/// The map, with physical locations. Methods without a description are those of [`LsmMap`]. All clones refer to the same map.
#[derive(Clone)]
pub(crate) struct StoreMap {
    /// For everything that involves no location.
    pub(crate) tree: LsmMap<PoolTables>,
    uses: SegmentGenerations,
    /// Locations that no table references, and that segments still count as live.
    unreleased: Rc<RefCell<Vec<Location>>>,
}

impl StoreMap {
    pub(crate) fn new(tables: PoolTables, options: TreeOptions, segments: &SegmentTable) -> Self {
        Self { tree: LsmMap::new(tables, options), uses: segments.uses(), unreleased: Rc::default() }
    }

    pub(crate) fn tables(&self) -> &PoolTables {
        self.tree.storage()
    }

    /// The physical location of an entry of the tree; `None` if its generation has ended or the block is lost.
    pub(crate) fn location_of(&self, entry: &MapEntry) -> Option<Location> {
        self.uses.find_entry(*entry).value.place()
    }

    /// Translates a location from the tree's form; `None` if its generation has ended.
    pub(crate) fn physical(&self, place: Location) -> Option<Location> {
        self.uses.found(place)
    }

    /// Updates the live counts for the locations that a flush or merge released.
    pub(crate) fn apply_merge_step(&self, step: &MergeStep, segments: &mut SegmentTable) {
        self.defer_release(step);
        self.release(usize::MAX, segments);
    }

    /// Leaves that to [`Self::release`]. Whatever relates the live counts to the tables must first release all.
    pub(crate) fn defer_release(&self, step: &MergeStep) {
        if !is_mutant(Mutant::LostPlacesNotTold) {
            self.unreleased.borrow_mut().extend(&step.lost);
        }
    }

    /// Releases up to `count` deferred locations. Returns whether any are left.
    pub(crate) fn release(&self, count: usize, segments: &mut SegmentTable) -> bool {
        let (mut named, mut places) = (self.counting(segments), self.unreleased.take());
        places.drain(places.len().saturating_sub(count)..).for_each(|place| named.lost(place));
        let has_more = !places.is_empty();
        if has_more {
            self.unreleased.replace(places);
        }
        has_more
    }

    pub(crate) fn move_extent(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        segments: &mut SegmentTable,
    ) {
        let extent = MapExtent { place: self.uses.named(extent.place), ..extent };
        self.tree.move_extent(volume, address, extent, &mut self.counting(segments));
    }

    /// The locations that only memtables reference, as a first location and a row count. Replay counts them again.
    pub(crate) fn places_in_memory(&self) -> impl Iterator<Item = (Location, u32)> {
        self.tree
            .places_in_memory()
            .into_iter()
            .filter_map(|(place, rows)| Some((self.uses.found(place)?, rows)))
    }

    /// Counts the locations of entries for [`LsmMap::import`], and translates them. Returns whether all are in segments of the log.
    pub(crate) fn adopt(&self, entries: &mut [(Key, MapEntry)], segments: &mut SegmentTable) -> bool {
        let mut is_consistent = true;
        for ((volume, _), entry) in entries {
            if let Some(place) = entry.value.place() {
                let (segment, generation) = (place.segment(), segments.next_generation());
                if segments.get(segment).state == SegmentState::Free {
                    // A broken log may end before it, and a rescue can still verify its blocks.
                    segments.observe(SegmentUse { segment, generation }, segments.get(segment).members, 0);
                    is_consistent = false;
                }
                match segments.get(segment).state {
                    SegmentState::Open | SegmentState::Sealed => segments.gained(place),
                    _ => (entry.value, is_consistent) = (MapValue::Lost, false),
                }
            }
            if entry.value == MapValue::Lost {
                segments.liveness.note_lost_block(*volume);
            }
            *entry = self.uses.name_entry(*entry);
        }
        is_consistent
    }

    /// The result of [`Self::look_up`], as runs.
    pub(crate) fn runs(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<Runs, StoreError>> + use<> {
        let mut runs = Runs::new(lineage.volume());
        runs.source_blocks = source_blocks(lineage);
        let (looking, uses) = (self.tree.show(lineage, address, count), self.uses.clone());
        async move {
            (address.0..)
                .zip(looking.await?)
                .for_each(|(block, shown)| push_shown(&mut runs, &uses, BlockAddress(block), shown));
            Ok(runs)
        }
    }

    /// Adds the same to `runs`. Returns false instead if the map has to be read first.
    pub(crate) fn try_runs(
        &self,
        lineage: &Lineage,
        mut address: BlockAddress,
        count: u64,
        runs: &mut Runs,
    ) -> bool {
        runs.source_blocks = source_blocks(lineage);
        self.tree.try_show(lineage, address.0..address.0 + count, |shown| {
            push_shown(runs, &self.uses, address, shown);
            address.0 += 1;
        })
    }

    /// The next few thousand kept versions with data of a volume's blocks, and the address at which to continue.
    pub(crate) fn versions_from(
        &self,
        volume: VolumeId,
        from: u64,
    ) -> impl Future<Output = Result<(Vec<Block>, Option<u64>), StoreError>> + use<> {
        let looking = self.entries_from((volume, from));
        async move {
            let (entries, next) = looking.await?;
            let blocks = entries.into_iter().filter_map(|(volume, blocks, entry)| {
                Block::of_entry((volume, BlockAddress(blocks.start), entry))
            });
            Ok((blocks.collect(), next.filter(|next| next.0 == volume).map(|next| next.1)))
        }
    }

    pub(crate) fn entries_from(
        &self,
        from: Key,
    ) -> impl Future<Output = Result<lsm::Entries, StoreError>> + use<> {
        let (looking, uses) = (self.tree.entries_from(from), self.uses.clone());
        async move {
            let (mut entries, next) = looking.await?;
            entries.iter_mut().for_each(|(.., entry)| *entry = uses.find_entry(*entry));
            Ok((entries, next))
        }
    }

    pub(crate) fn look_up_versions(
        &self,
        blocks: Vec<BlockIdentity>,
    ) -> impl Future<Output = Result<Vec<Option<(MapEntry, bool)>>, StoreError>> + use<> {
        let (looking, uses) = (self.tree.look_up_versions(blocks), self.uses.clone());
        let translate = move |(entry, is_older)| (uses.find_entry(entry), is_older);
        async move { Ok(looking.await?.into_iter().map(|found| found.map(&translate)).collect()) }
    }

    pub(crate) fn look_up<F: FnMut(BlockAddress, Option<(VolumeId, MapEntry)>)>(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        mut found: F,
    ) -> impl Future<Output = Result<(), StoreError>> + use<F> {
        let uses = self.uses.clone();
        self.tree.look_up(lineage, address, count, move |block, shown| {
            found(block, shown.map(|(volume, entry)| (volume, uses.find_entry(entry))));
        })
    }

    pub(crate) fn look_up_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<MapEntry>, StoreError>> + use<> {
        let (looking, uses) = (self.tree.look_up_version(volume, address, version), self.uses.clone());
        async move { Ok(looking.await?.map(|entry| uses.find_entry(entry))) }
    }

    pub(crate) fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> impl Future<Output = Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError>> + use<> {
        let (looking, uses) = (self.tree.entries_in(self.uses.name_of(segment)), self.uses.clone());
        async move {
            let found = looking.await?.into_iter();
            Ok(found.map(|(volume, block, entry)| (volume, block, uses.find_entry(entry))).collect())
        }
    }

    pub(crate) fn apply(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
        segments: &mut SegmentTable,
    ) {
        self.tree.apply(
            volume,
            address,
            self.uses.name_entry(entry),
            snapshots,
            &mut self.counting(segments),
        );
    }

    pub(crate) fn apply_extent(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        snapshots: &[Version],
        segments: &mut SegmentTable,
    ) {
        let extent = MapExtent { place: self.uses.named(extent.place), ..extent };
        self.tree.apply_extent(volume, address, extent, snapshots, &mut self.counting(segments));
    }

    pub(crate) fn apply_move(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        segments: &mut SegmentTable,
    ) {
        self.tree.apply_move(volume, address, self.uses.name_entry(entry), &mut self.counting(segments));
    }

    /// Counts the tree's references in `segments`.
    pub(crate) fn counting<'a>(&'a self, segments: &'a mut SegmentTable) -> impl References {
        TranslatedReferences { references: segments, uses: &self.uses }
    }
}

/// The size of the foreign disk at the end of a lineage, or zero.
fn source_blocks(lineage: &Lineage) -> u64 {
    lineage
        .views()
        .find_map(|view| SourceLink::of_origin((view.volume, view.at)))
        .map_or(0, |link| link.blocks)
}

#[inline]
fn push_shown(runs: &mut Runs, uses: &SegmentGenerations, block: BlockAddress, shown: VisibleBlock) {
    match shown {
        VisibleBlock::Nothing => runs.push(block, None),
        VisibleBlock::Entry(volume, entry) => runs.push(block, Some((volume, uses.find_entry(entry)))),
        VisibleBlock::Extent(volume, extent) => match uses.found(extent.place) {
            Some(place) => runs.push_extent(block, volume, MapExtent { place, ..*extent }),
            None => (0..).zip(extent.entries()).for_each(|(offset, entry)| {
                runs.push(block.offset(offset), Some((volume, uses.find_entry(entry))));
            }),
        },
        VisibleBlock::InExtent => {}
    }
}

/// The tree's options for the size that the pool has now.
pub(crate) fn tree_options(array: &Array, options: &StoreOptions) -> TreeOptions {
    let shape = PoolShape::of(array, options.map_memory_bytes);
    lsm::scaled(&options.tree, shape.usable_blocks(), shape.segment_blocks(shape.slots))
}

/// Translates the tree's references to physical locations, and ignores those in past generations.
struct TranslatedReferences<'a, R> {
    references: &'a mut R,
    uses: &'a SegmentGenerations,
}

impl<R: References> References for TranslatedReferences<'_, R> {
    fn gained(&mut self, place: Location) {
        self.gained_rows(place, 1);
    }

    fn gained_rows(&mut self, first: Location, rows: u32) {
        self.uses.found(first).into_iter().for_each(|first| self.references.gained_rows(first, rows));
    }

    fn lost(&mut self, place: Location) {
        self.uses.found(place).into_iter().for_each(|place| self.references.lost(place));
    }
}
