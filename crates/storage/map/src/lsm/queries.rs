//! The queries of the map. Those that may have to read are futures that borrow nothing; `lookup` carries them out.

use std::ops::Range;

use gemel_array::SegmentIndex;
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_store_api::{BlockRun, ChangedRun, Changes, StoreError};

use super::space::AllocationCache;
use super::{DataEntries, Entries, Key, LsmMap, TableStorage, VisibleBlock};
use crate::{Lineage, MapEntry};

impl<S: TableStorage> LsmMap<S> {
    /// Calls `found` for each of `count` blocks, in order, with the entry that the lineage shows and the volume that
    /// owns it. That is the newest settled version that is not newer than the view, or `None` if the block had not been
    /// written. Versions may be missing in views other than those of snapshots and of the present
    /// ([`Version::GREATEST`]).
    pub fn look_up<F: FnMut(BlockAddress, Option<(VolumeId, MapEntry)>)>(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        found: F,
    ) -> impl Future<Output = Result<(), StoreError>> + use<S, F> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move { tree.look_up(&lineage, address, count, found).await }
    }

    /// Like [`Self::look_up`], but keeps extents whole, and returns no partial result on an error.
    pub fn show(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<Vec<VisibleBlock>, StoreError>> + use<S> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move {
            let (all, error) = tree.show(&lineage, address, count).await?;
            error.map_or(Ok(all), Err)
        }
    }

    /// The runs among `blocks` that hold data (`mapped`), and those whose lookups fail. A failing run includes the holes between
    /// its blocks.
    pub fn salvage(
        &self,
        lineage: &Lineage,
        blocks: Range<u64>,
    ) -> impl Future<Output = Result<Vec<BlockRun>, StoreError>> + use<S> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move { tree.salvage(&lineage, blocks).await }
    }

    /// One attempt at [`Self::show`]. Returns false, and finds nothing, if that would have to read or would fail.
    pub fn try_show(&self, lineage: &Lineage, blocks: Range<u64>, found: impl FnMut(VisibleBlock)) -> bool {
        self.tree.try_show(lineage, blocks, found)
    }

    /// The entry of a block with exactly this version, if it is kept.
    pub fn look_up_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<MapEntry>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.look_up_version((volume, address.0), version).await }
    }

    /// For each block version: its entry if it is kept, and whether a newer one exists. It leaves the cache as it is, unless that
    /// has space for the whole map.
    pub fn look_up_versions(
        &self,
        blocks: Vec<BlockIdentity>,
    ) -> impl Future<Output = Result<Vec<Option<(MapEntry, bool)>>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.look_up_versions(&blocks).await }
    }

    /// How many blocks starting at `address` have the same allocation state in the lineage, and that state. The count
    /// is at least one, and may stop short of the end of the run.
    pub fn run_from(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
    ) -> impl Future<Output = Result<(u64, bool), StoreError>> + use<S> {
        let (tree, lineage) = (self.tree.clone(), lineage.clone());
        async move { tree.run_from(&lineage, address).await }
    }

    /// Whether a new write to the block certainly needs no new space: the block has plain data that no snapshot keeps.
    /// `newest` is the newest snapshot. This is called before each write, so it must never read from disk.
    pub fn has_space(&self, volume: VolumeId, address: BlockAddress, newest: Option<Version>) -> bool {
        let state = self.tree.state.borrow();
        state.volumes.get(&volume).is_some_and(|known| known.space.has(address.0, newest))
    }

    /// [`Self::has_space`] of each of these blocks, in order.
    pub fn have_space(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
        newest: Option<Version>,
        mut found: impl FnMut(BlockAddress, bool),
    ) {
        let (state, nothing) = (self.tree.state.borrow(), AllocationCache::default());
        let space = state.volumes.get(&volume).map_or(&nothing, |known| &known.space);
        space.have(blocks, newest, |address, has_space| found(BlockAddress(address), has_space));
    }

    /// Looks up which of `count` blocks are allocated, so that [`Self::has_space`] knows.
    ///
    /// # Errors
    /// The same as for lookups.
    pub fn learn_space(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(), StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.learn_space((volume, address.0), count).await }
    }

    /// Every block version whose data is in a segment. The cleaner uses it when the segment's own headers are lost.
    pub fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> impl Future<Output = Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.entries_in(segment).await }
    }

    /// The runs of blocks, starting at `from`, whose version in the view at `at` is not covered by `since`. See
    /// [`ChangeLog::changed_since`](gemel_store_api::ChangeLog::changed_since).
    pub fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> impl Future<Output = Result<Changes, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.changed_since(volume, since, at, from, limit).await }
    }

    /// The entries of the blocks starting at `from` that `since` does not cover. See
    /// [`ChangeLog::history_since`](gemel_store_api::ChangeLog::history_since).
    pub fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(Vec<ChangedRun>, BlockAddress), StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.history_since((volume, from.0), since, count).await }
    }

    /// The entries in a bounded part of one volume starting at `from`, sorted by block and version.
    pub fn entries_from(&self, from: Key) -> impl Future<Output = Result<Entries, StoreError>> + use<S> {
        let tree = self.tree.clone();
        async move { tree.entries_from(from).await }
    }

    /// Those of them that have data, lost or not.
    pub fn data_entries(&self, from: Key) -> impl Future<Output = Result<DataEntries, StoreError>> + use<S> {
        let looking = self.entries_from(from);
        async move {
            let (entries, next) = looking.await?;
            let data = entries.into_iter().filter(|(.., entry)| entry.value.is_mapped());
            Ok((
                data.map(|(volume, blocks, entry)| (volume, BlockAddress(blocks.start), entry)).collect(),
                next,
            ))
        }
    }
}
