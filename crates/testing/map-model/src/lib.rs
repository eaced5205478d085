//! The reference model of the map: all entries in memory, with exact counts after every change.
//!
//! Its tests apply random histories to the model and to the LSM tree of `gemel-map`, and compare every result.

mod memory;
mod older;
#[cfg(test)]
mod tests;

use std::ops::Range;

use gemel_array::{Geometry, SegmentIndex};
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_map::{Lineage, MapEntry, MapExtent, MapValue, References, Uncounted, View};
use gemel_store_api::{ChangedRun, Changes, StoreError};

pub use memory::MemoryMap;

/// The same allocator as in `gemeld`: random histories allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The snapshots and ancestors that a hole must take into account.
#[derive(Clone, Copy, Debug)]
pub struct HoleContext<'a> {
    /// The snapshots of the volume, ascending.
    pub snapshots: &'a [Version],
    /// The ancestor views of the volume, nearest first. One that was taken during a rollback is followed by its target.
    pub ancestors: &'a [View],
}

/// The position at which saving the map continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePosition(VolumeId, u64);

impl SavePosition {
    /// The beginning.
    pub const START: Self = Self(VolumeId(0), 0);
}

/// Implements [`Map::save`] for a map that is saved as a list of records.
pub fn save_record(records: &[Vec<u8>], from: SavePosition, bytes: &mut Vec<u8>) -> Option<SavePosition> {
    bytes.extend_from_slice(records.get(from.1 as usize)?);
    Some(SavePosition(VolumeId(0), from.1 + 1))
}

/// The operations of a map.
pub trait Map {
    /// Calls `found` for each of `count` blocks, in order, with the entry that the lineage shows and the volume that
    /// owns it. That is the newest settled version that is not newer than the view, or `None` if the block had not been
    /// written. Versions may be missing in views other than those of snapshots and of the present
    /// ([`Version::GREATEST`]).
    fn look_up<F: FnMut(BlockAddress, Option<(VolumeId, MapEntry)>)>(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        found: F,
    ) -> impl Future<Output = Result<(), StoreError>> + use<Self, F>;

    /// The entry of a block with exactly this version, if it is kept.
    fn look_up_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<MapEntry>, StoreError>> + use<Self>;

    /// How many blocks starting at `address` have the same allocation state in the lineage, and that state. The count
    /// is at least one, and may stop short of the end of the run.
    fn run_from(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
    ) -> impl Future<Output = Result<(u64, bool), StoreError>> + use<Self>;

    /// Whether a new write to the block certainly needs no new space: the block has plain data that no snapshot keeps.
    /// `newest` is the newest snapshot. This is called before each write, so it must never read from disk.
    fn has_space(&self, volume: VolumeId, address: BlockAddress, newest: Option<Version>) -> bool;

    /// [`Self::has_space`] of each of these blocks, in order.
    fn have_space(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
        newest: Option<Version>,
        found: impl FnMut(BlockAddress, bool),
    );

    /// Sets a volume's snapshots, ascending. Call it whenever they change, before any other change to the volume.
    fn set_snapshots(&mut self, volume: VolumeId, snapshots: &[Version]);

    /// Applies a log record for one block of a volume with these snapshots, ascending. It takes effect if some view
    /// shows it.
    fn apply(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
        references: &mut impl References,
    );

    /// [`Self::apply`] for each block of an extent that starts at `address`.
    fn apply_extent(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        snapshots: &[Version],
        references: &mut impl References,
    );

    /// Applies a move by the cleaner. It takes effect if the block still has exactly that version and that data.
    fn apply_move(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        references: &mut impl References,
    );

    /// Turns `count` blocks into holes of `version`, where another version exists or an ancestor shows data. Does a
    /// bounded amount of work, and returns the remainder as first block and count.
    fn apply_hole(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        version: Version,
        covered: HoleContext<'_>,
        references: &mut impl References,
    ) -> Option<(BlockAddress, u64)>;

    /// Releases the versions that none of the remaining `snapshots` shows, starting at block `from`. `dropped` is the
    /// deleted snapshot, or [`Version::default`] if there may be several. Does a bounded amount of work, and returns
    /// the address at which to continue.
    fn drop_snapshot(
        &mut self,
        volume: VolumeId,
        dropped: Version,
        from: BlockAddress,
        snapshots: &[Version],
        references: &mut impl References,
    ) -> Option<BlockAddress>;

    /// Removes blocks of a volume. Does a bounded amount of work, and returns whether more remain.
    fn drop_volume(&mut self, volume: VolumeId, references: &mut impl References) -> bool;

    /// The currently allocated blocks of a volume.
    fn mapped_blocks(&self, volume: VolumeId) -> u64;

    /// The currently allocated blocks of all volumes.
    fn total_mapped_blocks(&self) -> u64;

    /// Blocks of a volume that only snapshots reference.
    fn held_blocks(&self, volume: VolumeId) -> u64;

    /// Blocks of all volumes that only snapshots reference.
    fn total_held_blocks(&self) -> u64;

    /// Every block version whose data is in a segment. The cleaner uses it when the segment's own headers are lost.
    fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> impl Future<Output = Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError>> + use<Self>;

    /// The runs of blocks, starting at `from`, whose version in the view at `at` is not covered by `since`. See
    /// [`ChangeLog::changed_since`](gemel_store_api::ChangeLog::changed_since).
    fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> impl Future<Output = Result<Changes, StoreError>> + use<Self>;

    /// The entries of the blocks starting at `from` that `since` does not cover. See
    /// [`ChangeLog::history_since`](gemel_store_api::ChangeLog::history_since).
    fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(Vec<ChangedRun>, BlockAddress), StoreError>> + use<Self>;

    /// Appends the next piece of the map's checkpoint data, as whole records of bounded length. Returns the position at
    /// which to continue; `None` at the end. Holes for which `may_forget` is true may be purged: no older data can
    /// reappear, and no replica needs them.
    fn save(
        &mut self,
        from: SavePosition,
        may_forget: impl Fn(VolumeId, Version) -> bool,
        bytes: &mut Vec<u8>,
    ) -> Option<SavePosition>;

    /// An upper bound on the total size of all pieces.
    fn saved_bytes(&self) -> u64;

    /// Loads a record that [`Self::save`] wrote. `format` is the version of its stream. Returns whether the record is
    /// valid for this geometry.
    ///
    /// Saved older versions are kept until [`Self::drop_snapshot`] has checked whether a snapshot shows them.
    ///
    /// # Errors
    /// [`CutShort`] if more must be read first. Nothing has changed in that case.
    fn load(&mut self, reader: &mut Reader<'_>, format: u32, geometry: &Geometry) -> Result<bool, CutShort>;
}
