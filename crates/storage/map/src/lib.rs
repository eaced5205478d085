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
//! The map is an LSM tree with bounded memory ([`lsm`]):
//! - Lookups are futures, because they may have to read. They borrow nothing, and their result is valid at the instant
//!   they complete. A caller that needs a location to stay valid pins its segment before the next await.
//! - Changes never wait, and need not read what they replace. The new location is counted immediately. The dead one may
//!   be reported by a later call, but never too early. Live counts may thus be too high for a while, which only delays
//!   cleaning.

mod bits;
mod keyed_since;
pub mod lsm;
pub mod record;
pub mod savings;
pub mod snapshots;
pub mod volume_map;

use gemel_array::Location;
use gemel_array::mutant::{self, Mutant};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockIdentity, Version, VolumeId};

pub use keyed_since::KeyedSince;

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
        place: Location,
        /// Checksum bound to the block's identity.
        checksum: Crc32,
    },
}

impl MapValue {
    /// Whether the block counts as allocated.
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
        self.place().is_some_and(Location::is_packed) && !mutant::is(Mutant::CompressedBlockHasSpace)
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
    pub fn newest(volume: VolumeId) -> Self {
        Self::new(View { volume, at: Version::GREATEST }, Vec::new())
    }

    /// A view with its ancestors, the nearest first.
    pub fn new(view: View, ancestors: Vec<View>) -> Self {
        Self { view, ancestors, floors: Vec::new() }
    }

    /// The volume of the nearest view.
    pub fn volume(&self) -> VolumeId {
        self.view.volume
    }

    /// The views, the nearest first.
    pub fn views(&self) -> impl Iterator<Item = View> {
        std::iter::once(self.view).chain(self.ancestors.iter().copied())
    }
}

/// Whether `next` is the block after `one`, and has the same version.
#[inline]
pub fn is_next_in_extent(one: &BlockIdentity, next: &BlockIdentity) -> bool {
    one.address.0.checked_add(1) == Some(next.address.0)
        && (one.volume, one.version) == (next.volume, next.version)
}

/// The views of a lineage as layers, each of which shows the next where it has no entry.
pub trait Layers {
    /// Appends an ancestor.
    fn push(&mut self, ancestor: View);

    /// Makes the last view show the snapshot `to` of its volume, except for the entries after `mark`.
    fn roll_back(&mut self, to: Version, mark: Version);

    /// The views, each with the version up to which its entries are ignored.
    fn layers(&self) -> impl Iterator<Item = (View, Option<Version>)>;
}

impl Layers for Lineage {
    fn push(&mut self, ancestor: View) {
        self.ancestors.push(ancestor);
    }

    fn roll_back(&mut self, to: Version, mark: Version) {
        self.floors.push((self.ancestors.len(), mark));
        self.push(View { at: to, ..*self.ancestors.last().unwrap_or(&self.view) });
    }

    fn layers(&self) -> impl Iterator<Item = (View, Option<Version>)> {
        let floor = |index| {
            self.floors.iter().find(|(floor_index, _)| *floor_index == index).map(|(_, floor)| *floor)
        };
        self.views().enumerate().map(move |(index, view)| (view, floor(index)))
    }
}
