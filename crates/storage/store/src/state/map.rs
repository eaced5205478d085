//! A pool's map: in memory if it is small enough, otherwise the LSM tree. Both come from `gemel-map`.
//!
//! In the tree, the segment field of a location holds the segment's *generation* instead of its number. The tree may
//! release a location long after its segment was emptied and reused. That release then refers to a past generation and
//! is ignored. This module translates locations in both directions.

use std::future::{Future, ready};
use std::ops::Range;

use futures::FutureExt;
use futures::future::Either;

use gemel_array::mutant::{Mutant, is as is_mutant};
use gemel_array::{Geometry, Location, SegmentIndex};
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_map::lsm::{DataEntries, LsmMap, MergeStep, TreeOptions, VisibleBlock};
use gemel_map::{
    HoleContext, KeyedSince, Lineage, Map, MapEntry, MapExtent, MapValue, MemoryMap, References,
    SavePosition, Uncounted,
};
use gemel_store_api::{ChangedRun, Changes, StoreError};

use crate::format::block::Block;
use crate::state::runs::Runs;
use crate::state::segments::{SegmentGenerations, SegmentTable};
use crate::state::tables::PoolTables;

/// The map that the store uses.
pub(crate) enum StoreMap {
    Memory(MemoryMap),
    Tree(TreeMap),
}

/// The tree of a pool.
pub(crate) struct TreeMap {
    tree: LsmMap<PoolTables>,
    uses: SegmentGenerations,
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

impl TreeMap {
    pub(crate) fn new(tables: PoolTables, options: TreeOptions, uses: SegmentGenerations) -> Self {
        Self { tree: LsmMap::new(tables, options), uses }
    }

    pub(crate) fn tables(&self) -> &PoolTables {
        self.tree.storage()
    }

    pub(crate) fn tree(&self) -> &LsmMap<PoolTables> {
        &self.tree
    }

    /// The entries with data, including lost ones, in a bounded part of the map starting at `from`, and the key at
    /// which to continue.
    pub(crate) fn data_entries(
        &self,
        from: (VolumeId, u64),
    ) -> impl Future<Output = Result<DataEntries, StoreError>> + use<> {
        self.tree.data_entries(from)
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
        let mut named = TranslatedReferences { references: segments, uses: &self.uses };
        if is_mutant(Mutant::LostPlacesNotTold) {
            return;
        }
        step.lost.iter().for_each(|place| named.lost(*place));
    }

    /// The locations that only memtables reference, as a first location and a row count. Replay counts them again.
    pub(crate) fn places_in_memory(&self) -> impl Iterator<Item = (Location, u32)> {
        self.tree
            .places_in_memory()
            .into_iter()
            .filter_map(|(place, rows)| Some((self.uses.found(place)?, rows)))
    }

    /// As [`Map::set_snapshots`].
    pub(crate) fn set_snapshots(&mut self, volume: VolumeId, snapshots: &[Version]) {
        self.tree.set_snapshots(volume, snapshots);
    }

    /// Imports an entry from another map. Its location is already counted.
    pub(crate) fn take_over(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
    ) {
        self.tree.apply(volume, address, self.uses.name_entry(entry), snapshots, &mut Uncounted);
    }
}

impl StoreMap {
    /// See [`MemoryMap::allow_packing`]. A tree is always packed.
    pub(crate) fn allow_packing(&mut self, is_allowed: bool) {
        if let Self::Memory(map) = self {
            map.allow_packing(is_allowed);
        }
    }

    /// Applies the move of a block's data, which may [convert](KeyedSince::converts) its checksum.
    pub(crate) fn move_data(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        segments: &mut SegmentTable,
    ) {
        if let Self::Memory(map) = self
            && segments.keyed_since != KeyedSince::default()
            && let Some(Ok(Some(old))) = map.look_up_version(volume, address, entry.version).now_or_never()
            && let [old, new] = [old, entry].map(|entry| segments.uses().name_entry(entry).value)
            && segments.keyed_since.converts(&old, &new)
        {
            // This map knows no generations, but any move applies to a lost block.
            map.apply_move(volume, address, MapEntry { value: MapValue::Lost, ..entry }, segments);
        }
        self.apply_move(volume, address, entry, segments);
    }

    /// The tree, if it is one.
    pub(crate) fn tree(&self) -> Option<&TreeMap> {
        match self {
            Self::Memory(_) => None,
            Self::Tree(tree) => Some(tree),
        }
    }

    /// The map in memory, if it is one.
    pub(crate) fn memory(&self) -> Option<&MemoryMap> {
        match self {
            Self::Memory(map) => Some(map),
            Self::Tree(_) => None,
        }
    }

    /// The result of [`Map::look_up`], as runs.
    pub(crate) fn runs(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<Runs, StoreError>> + use<> {
        let mut runs = Runs::new(lineage.volume());
        let map = match self {
            Self::Memory(map) => {
                map.show(lineage, address, count, |block, shown| runs.push(block, shown));
                return Either::Left(ready(Ok(runs)));
            }
            Self::Tree(map) => map,
        };
        let (looking, uses) = (map.tree.show(lineage, address, count), map.uses.clone());
        Either::Right(async move {
            for (block, shown) in (address.0..).map(BlockAddress).zip(looking.await?) {
                match shown {
                    VisibleBlock::Nothing => runs.push(block, None),
                    VisibleBlock::Entry(volume, entry) => {
                        runs.push(block, Some((volume, uses.find_entry(entry))))
                    }
                    VisibleBlock::Extent(volume, extent) => match uses.found(extent.place) {
                        Some(place) => runs.push_extent(block, volume, MapExtent { place, ..*extent }),
                        None => (0..).zip(extent.entries()).for_each(|(offset, entry)| {
                            runs.push(block.offset(offset), Some((volume, uses.find_entry(entry))));
                        }),
                    },
                    VisibleBlock::InExtent => {}
                }
            }
            Ok(runs)
        })
    }

    /// The next few thousand kept versions with data of a volume's blocks, and the address at which to continue.
    pub(crate) fn versions_from(
        &self,
        volume: VolumeId,
        from: u64,
    ) -> impl Future<Output = Result<(Vec<Block>, Option<u64>), StoreError>> + use<> {
        let map = match self {
            Self::Memory(map) => {
                let (entries, next) = map.entries_from(volume, BlockAddress(from));
                return Either::Left(ready(Ok((
                    entries.into_iter().filter_map(Block::of_entry).collect(),
                    next,
                ))));
            }
            Self::Tree(map) => map,
        };
        let (looking, uses) = (map.data_entries((volume, from)), map.uses.clone());
        Either::Right(async move {
            let (entries, next) = looking.await?;
            let blocks = entries.into_iter().filter_map(|(volume, address, entry)| {
                Block::of_entry((volume, address, uses.find_entry(entry)))
            });
            Ok((blocks.collect(), next.filter(|next| next.0 == volume).map(|next| next.1)))
        })
    }

    /// For each block version: its entry if it is kept, and whether a newer one exists. It leaves the cache as it is.
    pub(crate) fn look_up_versions(
        &self,
        blocks: Vec<BlockIdentity>,
    ) -> impl Future<Output = Result<Vec<Option<(MapEntry, bool)>>, StoreError>> + use<> {
        match self {
            Self::Memory(map) => {
                let look_up = |BlockIdentity { volume, address, version }| {
                    let entry = map.look_up_version(volume, address, version).now_or_never()?.ok()??;
                    Some((entry, map.next_version(volume, address, version).is_some()))
                };
                Either::Left(ready(Ok(blocks.into_iter().map(look_up).collect())))
            }
            Self::Tree(map) => {
                let (looking, uses) = (map.tree.look_up_versions(blocks), map.uses.clone());
                let translate = move |(entry, is_older)| (uses.find_entry(entry), is_older);
                Either::Right(async move {
                    Ok(looking.await?.into_iter().map(|found| found.map(&translate)).collect())
                })
            }
        }
    }
}

impl Map for StoreMap {
    fn look_up<F: FnMut(BlockAddress, Option<(VolumeId, MapEntry)>)>(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        mut found: F,
    ) -> impl Future<Output = Result<(), StoreError>> + use<F> {
        match self {
            Self::Memory(map) => Either::Left(map.look_up(lineage, address, count, found)),
            Self::Tree(map) => {
                let uses = map.uses.clone();
                let found = move |block, shown: Option<(VolumeId, MapEntry)>| {
                    found(block, shown.map(|(volume, entry)| (volume, uses.find_entry(entry))));
                };
                Either::Right(map.tree.look_up(lineage, address, count, found))
            }
        }
    }

    fn look_up_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<MapEntry>, StoreError>> + use<> {
        match self {
            Self::Memory(map) => Either::Left(map.look_up_version(volume, address, version)),
            Self::Tree(map) => {
                let (looking, uses) = (map.tree.look_up_version(volume, address, version), map.uses.clone());
                Either::Right(async move { Ok(looking.await?.map(|entry| uses.find_entry(entry))) })
            }
        }
    }

    fn run_from(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
    ) -> impl Future<Output = Result<(u64, bool), StoreError>> + use<> {
        match self {
            Self::Memory(map) => Either::Left(map.run_from(lineage, address)),
            Self::Tree(map) => Either::Right(map.tree.run_from(lineage, address)),
        }
    }

    fn has_space(&self, volume: VolumeId, address: BlockAddress, newest: Option<Version>) -> bool {
        match self {
            Self::Memory(map) => map.has_space(volume, address, newest),
            Self::Tree(map) => map.tree.has_space(volume, address, newest),
        }
    }

    fn have_space(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
        newest: Option<Version>,
        found: impl FnMut(BlockAddress, bool),
    ) {
        match self {
            Self::Memory(map) => map.have_space(volume, blocks, newest, found),
            Self::Tree(map) => map.tree.have_space(volume, blocks, newest, found),
        }
    }

    fn set_snapshots(&mut self, volume: VolumeId, snapshots: &[Version]) {
        match self {
            Self::Memory(map) => map.set_snapshots(volume, snapshots),
            Self::Tree(TreeMap { tree, .. }) => tree.set_snapshots(volume, snapshots),
        }
    }

    fn apply(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        match self {
            Self::Memory(map) => map.apply(volume, address, entry, snapshots, references),
            Self::Tree(TreeMap { tree, uses }) => {
                let entry = uses.name_entry(entry);
                tree.apply(volume, address, entry, snapshots, &mut TranslatedReferences { references, uses });
            }
        }
    }

    fn apply_extent(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        match self {
            Self::Memory(map) => map.apply_extent(volume, address, extent, snapshots, references),
            Self::Tree(TreeMap { tree, uses }) => {
                let extent = MapExtent { place: uses.named(extent.place), ..extent };
                tree.apply_extent(
                    volume,
                    address,
                    extent,
                    snapshots,
                    &mut TranslatedReferences { references, uses },
                );
            }
        }
    }

    fn apply_move(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        references: &mut impl References,
    ) {
        match self {
            Self::Memory(map) => map.apply_move(volume, address, entry, references),
            Self::Tree(TreeMap { tree, uses }) => {
                let entry = uses.name_entry(entry);
                tree.apply_move(volume, address, entry, &mut TranslatedReferences { references, uses });
            }
        }
    }

    fn apply_hole(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        version: Version,
        covered: HoleContext<'_>,
        references: &mut impl References,
    ) -> Option<(BlockAddress, u64)> {
        match self {
            Self::Memory(map) => map.apply_hole(volume, address, count, version, covered, references),
            Self::Tree(TreeMap { tree, uses }) => tree.apply_hole(
                volume,
                address,
                count,
                version,
                covered,
                &mut TranslatedReferences { references, uses },
            ),
        }
    }

    fn drop_snapshot(
        &mut self,
        volume: VolumeId,
        dropped: Version,
        from: BlockAddress,
        snapshots: &[Version],
        references: &mut impl References,
    ) -> Option<BlockAddress> {
        match self {
            Self::Memory(map) => map.drop_snapshot(volume, dropped, from, snapshots, references),
            Self::Tree(TreeMap { tree, uses }) => tree.drop_snapshot(
                volume,
                dropped,
                from,
                snapshots,
                &mut TranslatedReferences { references, uses },
            ),
        }
    }

    fn drop_volume(&mut self, volume: VolumeId, references: &mut impl References) -> bool {
        match self {
            Self::Memory(map) => map.drop_volume(volume, references),
            Self::Tree(TreeMap { tree, uses }) => {
                tree.drop_volume(volume, &mut TranslatedReferences { references, uses })
            }
        }
    }

    fn mapped_blocks(&self, volume: VolumeId) -> u64 {
        match self {
            Self::Memory(map) => map.mapped_blocks(volume),
            Self::Tree(map) => map.tree.mapped_blocks(volume),
        }
    }

    fn total_mapped_blocks(&self) -> u64 {
        match self {
            Self::Memory(map) => map.total_mapped_blocks(),
            Self::Tree(map) => map.tree.total_mapped_blocks(),
        }
    }

    fn held_blocks(&self, volume: VolumeId) -> u64 {
        match self {
            Self::Memory(map) => map.held_blocks(volume),
            Self::Tree(map) => map.tree.held_blocks(volume),
        }
    }

    fn total_held_blocks(&self) -> u64 {
        match self {
            Self::Memory(map) => map.total_held_blocks(),
            Self::Tree(map) => map.tree.total_held_blocks(),
        }
    }

    fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> impl Future<Output = Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError>> + use<> {
        match self {
            Self::Memory(map) => Either::Left(map.entries_in(segment)),
            Self::Tree(map) => {
                let uses = map.uses.clone();

                let looking = map.tree.entries_in(uses.name_of(segment));
                Either::Right(async move {
                    let found = looking.await?.into_iter();
                    Ok(found.map(|(volume, block, entry)| (volume, block, uses.find_entry(entry))).collect())
                })
            }
        }
    }

    fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> impl Future<Output = Result<Changes, StoreError>> + use<> {
        match self {
            Self::Memory(map) => Either::Left(map.changed_since(volume, since, at, from, limit)),
            Self::Tree(map) => Either::Right(map.tree.changed_since(volume, since, at, from, limit)),
        }
    }

    fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(Vec<ChangedRun>, BlockAddress), StoreError>> + use<> {
        match self {
            Self::Memory(map) => Either::Left(map.history_since(volume, since, from, count)),
            Self::Tree(map) => Either::Right(map.tree.history_since(volume, since, from, count)),
        }
    }

    fn save(
        &mut self,
        from: SavePosition,
        may_forget: impl Fn(VolumeId, Version) -> bool,
        bytes: &mut Vec<u8>,
    ) -> Option<SavePosition> {
        match self {
            Self::Memory(map) => map.save(from, may_forget, bytes),
            Self::Tree(map) => map.tree.save(from, may_forget, bytes),
        }
    }

    fn saved_bytes(&self) -> u64 {
        match self {
            Self::Memory(map) => map.saved_bytes(),
            Self::Tree(map) => map.tree.saved_bytes(),
        }
    }

    fn load(&mut self, reader: &mut Reader<'_>, format: u32, geometry: &Geometry) -> Result<bool, CutShort> {
        match self {
            Self::Memory(map) => map.load(reader, format, geometry),
            Self::Tree(map) => map.tree.load(reader, format, geometry),
        }
    }
}
