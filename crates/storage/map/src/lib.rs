//! The map: from (volume, address) to the newest settled version of the block, and to the older versions that snapshots
//! show.
//!
//! An entry is replaced only by a newer version, or by the same version at a new location (in log order). Log records
//! may therefore be applied again. A replaced entry is kept as an older entry while some snapshot shows it: a snapshot
//! that is not older than the entry, and is older than the block's next entry. The caller supplies the volume's
//! snapshots with each change.
//!
//! A hole (tombstone) is an entry too. It hides older entries in later views and keeps them from reappearing. It is
//! kept until replay starts after it and no snapshot needs the entries that it hides.
//!
//! The store uses only the trait [`Map`]. It is designed so that a map with bounded memory, stored in the same
//! segments, can replace the in-memory one ([`MemoryMap`]):
//! - Lookups are futures, because they may have to read. They borrow nothing, and their result is valid at the instant
//!   they complete. A caller that needs a location to stay valid pins its segment before the next await.
//! - Changes never wait, and need not read what they replace. The new location is counted immediately. The dead one may
//!   be reported by a later call, but never too early. Live counts may thus be too high for a while, which only delays
//!   cleaning.
//! - A checkpoint saves the map's own records in pieces, and passes them back when it is loaded.

mod bits;
mod keyed_since;
pub mod lsm;
mod memory;
#[doc(hidden)]
pub mod mutant;
mod older;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod savings;
#[doc(hidden)]
pub mod snapshots;
#[doc(hidden)]
pub mod volume_map;

use std::future::Future;
use std::ops::Range;

use gemel_array::{Geometry, Location, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BlockAddress, Version, VolumeId};

use gemel_store_api::{ChangedRun, Changes, StoreError};
pub use keyed_since::KeyedSince;
pub use memory::MemoryMap;

/// The same allocator as in `gemeld`: random histories allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The map's entry for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapEntry {
    /// Version of the newest settled write.
    pub version: Version,
    /// The value that it wrote.
    pub value: MapValue,
}

/// The value of one version of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapValue {
    /// Zeros that take no space.
    Hole,
    /// Unrecoverable data. Reading it is a medium error.
    Lost,
    /// Data in the log. Its location tells whether it is compressed.
    Data {
        /// Its location.
        place: Location,
        /// Checksum bound to the block's identity.
        checksum: Crc32,
    },
}

impl MapValue {
    /// Whether the block counts as allocated.
    #[must_use]
    pub fn is_mapped(&self) -> bool {
        !matches!(self, Self::Hole)
    }

    /// Whether it counts as a whole block of space. A compressed block does not, so overwriting it needs more.
    #[inline]
    fn is_whole_block(&self) -> bool {
        self.is_mapped() && !self.is_compressed()
    }

    #[inline]
    fn is_compressed(&self) -> bool {
        self.place().is_some_and(Location::is_packed) && !mutant::is(mutant::Mutant::CompressedBlockHasSpace)
    }

    /// Whether `moved` is a move of this value: it has the same data, as far as is known. A block's history can be
    /// written twice with the same version but different data, and a move of the first write must not bring it back.
    ///
    /// Nor does a move undo compression: the cleaner may copy a plain block after the sweep has replaced it.
    fn may_move_as(&self, moved: &Self) -> bool {
        match (self, moved) {
            (Self::Data { checksum, .. }, Self::Data { checksum: other, .. }) => {
                checksum == other && (moved.is_compressed() || !self.is_compressed())
            }
            _ => self.is_mapped(),
        }
    }

    /// The location of its data, if it has any.
    #[must_use]
    pub fn place(&self) -> Option<Location> {
        match self {
            Self::Data { place, .. } => Some(*place),
            Self::Hole | Self::Lost => None,
        }
    }

    /// The fields stored in checkpoints and tables: kind, location and checksum. The last two are zero if there is no
    /// data.
    fn parts(&self) -> (u8, Location, Crc32) {
        match *self {
            Self::Data { place, checksum } => (KIND_DATA, place, checksum),
            Self::Hole => (KIND_HOLE, Location::from_bits(0), Crc32(0)),
            Self::Lost => (KIND_LOST, Location::from_bits(0), Crc32(0)),
        }
    }

    /// The value for these fields; `None` for an unknown kind.
    fn of_parts(kind: u8, place: Location, checksum: Crc32) -> Option<Self> {
        match kind {
            KIND_DATA => Some(Self::Data { place, checksum }),
            KIND_HOLE => Some(Self::Hole),
            KIND_LOST => Some(Self::Lost),
            _ => None,
        }
    }
}

const KIND_DATA: u8 = 1;
const KIND_HOLE: u8 = 2;
const KIND_LOST: u8 = 3;

/// Consecutive blocks of one version that are stored in consecutive rows of a column. Copies consist of extents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapExtent {
    /// The version of all its blocks.
    pub version: Version,
    /// The location of the first block.
    pub place: Location,
    /// One for each block, bound to its identity.
    pub checksums: Vec<Crc32>,
}

impl MapExtent {
    /// How many blocks it has.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.checksums.len() as u64
    }

    /// The entry of the block at `offset`.
    #[inline]
    fn entry(&self, offset: u64) -> MapEntry {
        let (place, checksum) = (self.place.down(offset as u32), self.checksums[offset as usize]);
        MapEntry { version: self.version, value: MapValue::Data { place, checksum } }
    }

    /// The entries of all blocks, in order.
    pub fn entries(&self) -> impl Iterator<Item = MapEntry> {
        (0..self.blocks()).map(|offset| self.entry(offset))
    }
}

/// Receives changes to the map's references, in order to maintain live block counts.
pub trait References {
    /// The map now references this location.
    fn gained(&mut self, place: Location);
    /// The map now references `rows` consecutive rows of a column, starting at `first`.
    fn gained_rows(&mut self, first: Location, rows: u32) {
        (0..rows).for_each(|row| self.gained(first.down(row)));
    }
    /// The map no longer references this location.
    fn lost(&mut self, place: Location);
}

/// Ignores references, because they are counted elsewhere or once at the end.
pub struct Uncounted;

impl References for Uncounted {
    fn gained(&mut self, _: Location) {}
    fn lost(&mut self, _: Location) {}
}

/// A volume at one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    /// The volume.
    pub volume: VolumeId,
    /// Newer versions are not visible.
    pub at: Version,
}

/// A view and its ancestors. A block without an entry in one view is looked up in the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    view: View,
    ancestors: Vec<View>,
    /// For some views, by index: the version up to which their entries are ignored, because a rollback has undone them.
    floors: Vec<(usize, Version)>,
}

impl Lineage {
    /// A volume's current contents, without ancestors.
    #[must_use]
    pub fn newest(volume: VolumeId) -> Self {
        Self::new(View { volume, at: Version::GREATEST }, Vec::new())
    }

    /// A view with its ancestors, the nearest first.
    #[must_use]
    pub fn new(view: View, ancestors: Vec<View>) -> Self {
        Self { view, ancestors, floors: Vec::new() }
    }

    /// The volume of the nearest view.
    #[must_use]
    pub fn volume(&self) -> VolumeId {
        self.view.volume
    }

    /// The views, the nearest first.
    pub fn views(&self) -> impl Iterator<Item = View> {
        std::iter::once(self.view).chain(self.ancestors.iter().copied())
    }

    /// Appends an ancestor.
    #[doc(hidden)]
    pub fn push(&mut self, ancestor: View) {
        self.ancestors.push(ancestor);
    }

    /// Makes the last view show the snapshot `to` of its volume, except for the entries after `mark`.
    #[doc(hidden)]
    pub fn roll_back(&mut self, to: Version, mark: Version) {
        self.floors.push((self.ancestors.len(), mark));
        self.push(View { at: to, ..*self.ancestors.last().unwrap_or(&self.view) });
    }

    /// The views, each with the version up to which its entries are ignored.
    fn layers(&self) -> impl Iterator<Item = (View, Option<Version>)> {
        let floor = |index| self.floors.iter().find(|(own, _)| *own == index).map(|(_, floor)| *floor);
        self.views().enumerate().map(move |(index, view)| (view, floor(index)))
    }
}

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

/// The interface that the store needs from its map.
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
