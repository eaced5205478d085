//! Addressing: slots, segments, rows, and the block locations that the map points to.

use gemel_base::units::BLOCK_SIZE;

/// Maximum number of disks in an array's capacity tier.
pub const MAX_DISKS: usize = 24;

/// Maximum number of disks in its fast tier.
pub(crate) const MAX_FAST_DISKS: usize = 8;

/// Maximum number of disks in both tiers.
pub const MAX_SLOTS: usize = MAX_DISKS + MAX_FAST_DISKS;

/// Exclusive limit on the rows of a segment: a [`Location`] has 24 bits for the sector within a column.
pub const MAX_ROWS: u32 = 1 << 21;

/// Position of a disk in its array: a column of every segment. Independent of paths and their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot(pub u8);

impl Slot {
    /// As an index into tables by slot.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Number of a segment: the same offset on every disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SegmentIndex(pub u32);

impl SegmentIndex {
    /// As an index into the segment table.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// The disks that a segment is striped across, one bit per slot.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct MemberSet(pub u32);

impl MemberSet {
    /// No disk.
    pub const EMPTY: Self = Self(0);

    /// The first `count` slots.
    pub fn first(count: usize) -> Self {
        assert!(count <= MAX_SLOTS);
        Self(((1u64 << count) - 1) as u32)
    }

    /// Whether `slot` is in the set.
    pub fn contains(self, slot: Slot) -> bool {
        self.0 & (1 << slot.0) != 0
    }

    /// The set with `slot` added.
    #[must_use]
    pub fn with(self, slot: Slot) -> Self {
        Self(self.0 | (1 << slot.0))
    }

    /// The set without `slot`.
    #[must_use]
    pub fn without(self, slot: Slot) -> Self {
        Self(self.0 & !(1 << slot.0))
    }

    /// The slots that are in both sets.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The slots that are in this set but not in `other`.
    #[must_use]
    pub fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The slots that are in either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all its slots are in `other`.
    pub fn is_within(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }

    /// The `width` members that a narrow stripe in `row` uses. They are consecutive, and start one member further in
    /// each row, which spreads the writes evenly.
    #[must_use]
    pub fn narrowed(self, row: u32, width: usize) -> Self {
        let cycle = self.iter().chain(self.iter()).skip(row as usize % self.width().max(1));
        cycle.take(width).fold(Self::EMPTY, Self::with)
    }

    /// Number of disks in the set.
    pub fn width(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The slots in ascending order.
    pub fn iter(self) -> impl Iterator<Item = Slot> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let lowest = (rest != 0).then(|| Slot(rest.trailing_zeros() as u8))?;
            rest &= rest - 1;
            Some(lowest)
        })
    }

    /// The member at position `index` in ascending order.
    fn nth(self, index: usize) -> Slot {
        match self.iter().nth(index) {
            Some(slot) => slot,
            None => panic!("member {index} of {self:?}"),
        }
    }
}

impl std::fmt::Debug for MemberSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter().map(|slot| slot.0)).finish()
    }
}

/// Maps a stripe's columns to members. The parity columns rotate with `rotation`, and the data columns follow them in
/// order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StripeLayout {
    members: MemberSet,
    parity_position: usize,
    is_double: bool,
}

impl StripeLayout {
    /// The layout of stripe number `rotation` over `members`.
    pub fn new(members: MemberSet, rotation: u64) -> Self {
        let width = members.width();
        assert!(width >= 1, "a stripe needs a member");
        Self { members, parity_position: (rotation % width as u64) as usize, is_double: false }
    }

    /// The same with double parity. Q follows P.
    pub fn double(members: MemberSet, rotation: u64) -> Self {
        assert!(members.width() > 2, "a stripe needs a data column");
        Self { is_double: true, ..Self::new(members, rotation) }
    }

    /// The position of P among the members.
    pub fn rotation(&self) -> u8 {
        self.parity_position as u8
    }

    /// Number of parity columns.
    pub fn parity_columns(&self) -> usize {
        self.members.width() - self.data_columns()
    }

    /// The slot that holds Q; `None` without double parity.
    pub fn q_slot(&self) -> Option<Slot> {
        self.is_double.then(|| self.members.nth((self.parity_position + 1) % self.members.width()))
    }

    /// The slots that hold parity: P, then Q.
    pub fn parity_slots(&self) -> impl Iterator<Item = Slot> + use<> {
        self.parity_slot().into_iter().chain(self.q_slot())
    }

    /// The slots of the data columns in order, and then those of the parity columns.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        let cycle = self.members.iter().chain(self.members.iter());
        cycle.skip(self.first_data_position()).take(self.members.width())
    }

    fn first_data_position(&self) -> usize {
        (self.parity_position + 1 + usize::from(self.is_double)) % self.members.width()
    }

    pub fn members(&self) -> MemberSet {
        self.members
    }

    /// Number of data columns: the members that hold no parity.
    pub fn data_columns(&self) -> usize {
        data_columns(self.members) - usize::from(self.is_double)
    }

    /// The slot that holds the parity P; `None` for a single member.
    pub fn parity_slot(&self) -> Option<Slot> {
        (self.members.width() > 1).then(|| self.members.nth(self.parity_position))
    }

    /// The slot of data column `column`.
    pub fn data_slot(&self, column: usize) -> Slot {
        assert!(column < self.data_columns());
        let position = self.parity_position + 1 + usize::from(self.is_double) + column;
        self.members.nth((position as u32 % self.members.width() as u32) as usize)
    }
}

/// Data columns of a stripe over `members` with single parity.
pub fn data_columns(members: MemberSet) -> usize {
    members.width().saturating_sub(1).max(1)
}

/// The sizes of a pool, over both tiers. Only `rows` is fixed for life; the others grow when the pool is expanded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// Disks in the array, including excluded ones.
    pub disk_count: usize,
    /// 4 KiB rows in a segment: its height on each disk.
    pub rows: u32,
    /// Segments in all. Without a fast tier, each is on every disk.
    pub segment_count: u32,
}

impl Geometry {
    /// Bytes at the start of each disk that are reserved for superblocks.
    pub const RESERVED_BYTES: u64 = 1 << 20;

    /// The geometry of `disk_count` disks of at least `disk_bytes` each, with segments of
    /// `segment_bytes` on each disk. `None` when fewer than [`Geometry::MIN_SEGMENTS`] fit.
    pub fn for_disks(disk_count: usize, disk_bytes: u64, segment_bytes: u64) -> Option<Self> {
        let rows = u32::try_from(segment_bytes / BLOCK_SIZE as u64).ok().filter(|rows| *rows > 0)?;
        let usable = disk_bytes.checked_sub(Self::RESERVED_BYTES)?;
        let segment_count = u32::try_from(usable / segment_bytes).unwrap_or(u32::MAX);
        (segment_count >= Self::MIN_SEGMENTS).then_some(Self { disk_count, rows, segment_count })
    }

    /// Minimum number of segments that leaves the cleaner and checkpoints enough space to work.
    pub const MIN_SEGMENTS: u32 = 24;

    /// Maximum size of a segment of a new pool, across all its disks. Cleaning, scrubbing and rebuilding hold a whole
    /// segment in memory.
    pub const MAX_SEGMENT_BYTES: u64 = 48 << 20;

    /// A suitable segment size for `disk_count` disks of `disk_bytes`: at least 64 segments, of 1 to 16 MiB on each
    /// disk.
    pub fn default_segment_bytes(disk_count: usize, disk_bytes: u64) -> u64 {
        let max_bytes = ((Self::MAX_SEGMENT_BYTES >> 20) / disk_count as u64).clamp(1, 16) << 20;
        (disk_bytes / 128).next_power_of_two().clamp(1 << 20, max_bytes)
    }

    /// The byte offset of a segment's row on each disk, in a pool without a fast tier.
    pub fn offset(&self, segment: SegmentIndex, row: u32) -> u64 {
        debug_assert!(segment.0 < self.segment_count && row <= self.rows);
        let row = u64::from(segment.0) * u64::from(self.rows) + u64::from(row);
        Self::RESERVED_BYTES + row * BLOCK_SIZE as u64
    }

    pub fn all_slots(&self) -> MemberSet {
        MemberSet::first(self.disk_count)
    }

    /// Data blocks that a segment over `members` with single parity holds, headers included.
    pub fn data_blocks(&self, members: MemberSet) -> u64 {
        u64::from(self.rows) * data_columns(members) as u64
    }
}

/// The location of a block on the array: segment, column, and 512-byte sector within the column. Packed into 64 bits
/// for the map: 32 bits of segment, 8 of slot, 24 of sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Location(u64);

impl Location {
    /// The location of a row's block on one disk.
    pub fn of_row(segment: SegmentIndex, slot: Slot, row: u32) -> Self {
        debug_assert!(row < MAX_ROWS);
        Self(u64::from(segment.0) << 32 | u64::from(slot.0) << 24 | u64::from(row * SECTORS_PER_ROW))
    }

    /// From its packed form.
    pub fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The packed form.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// The same slot and row in another segment.
    #[must_use]
    pub fn in_segment(self, segment: SegmentIndex) -> Self {
        Self(u64::from(segment.0) << 32 | self.0 & u64::from(u32::MAX))
    }

    /// The location `rows` rows further down the same column.
    #[must_use]
    pub fn down(self, rows: u32) -> Self {
        Self(self.0 + u64::from(rows * SECTORS_PER_ROW))
    }

    pub fn segment(self) -> SegmentIndex {
        SegmentIndex((self.0 >> 32) as u32)
    }

    /// The location's disk.
    pub fn slot(self) -> Slot {
        Slot((self.0 >> 24) as u8 & SLOT_MASK)
    }

    pub fn row(self) -> u32 {
        (self.0 as u32 & 0xff_ffff) / SECTORS_PER_ROW
    }

    /// Whether the location is row-aligned and within this geometry.
    pub fn is_within(self, geometry: &Geometry) -> bool {
        self.segment().0 < geometry.segment_count
            && self.slot().index() < geometry.disk_count
            && self.row() < geometry.rows
            && self == self.first_row()
    }
}

/// A compressed block is *packed*: it takes one to seven consecutive sectors of a column, which may lie in two rows. Their
/// number is in the bits above the slot.
impl Location {
    /// The location of `count` sectors that begin `offset` sectors into this row.
    #[must_use]
    pub fn packed(self, offset: u32, count: u32) -> Self {
        debug_assert!(offset < SECTORS_PER_ROW && (1..SECTORS_PER_ROW).contains(&count));
        Self(self.first_row().0 | u64::from(count << COUNT_SHIFT | offset))
    }

    /// Whether it holds a compressed block.
    pub fn is_packed(self) -> bool {
        self.0 as u32 >> COUNT_SHIFT != 0
    }

    /// Its sectors, counted from the top of the column.
    pub fn sectors(self) -> std::ops::Range<u32> {
        let (first, count) = (self.0 as u32 & 0xff_ffff, self.0 as u32 >> COUNT_SHIFT);
        first..first + if count == 0 { SECTORS_PER_ROW } else { count }
    }

    /// The whole block in which it begins.
    #[must_use]
    pub fn first_row(self) -> Self {
        Self::of_row(self.segment(), self.slot(), self.row())
    }

    /// The number of rows that it touches.
    pub fn rows(self) -> u32 {
        self.sectors().end.div_ceil(SECTORS_PER_ROW) - self.row()
    }

    /// Like [`Self::is_within`], but it may be packed.
    pub fn is_valid(self, geometry: &Geometry) -> bool {
        let row = if self.is_packed() { self.first_row() } else { self };
        row.is_within(geometry) && self.row() + self.rows() <= geometry.rows
    }
}

const COUNT_SHIFT: u32 = 29;
const SLOT_MASK: u8 = MAX_SLOTS as u8 - 1;
const _: () = assert!(MAX_SLOTS == 1 << (COUNT_SHIFT - 24));

const SECTORS_PER_ROW: u32 = (BLOCK_SIZE / 512) as u32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_pack_and_unpack() {
        let place = Location::of_row(SegmentIndex(7_000_000), Slot(23), 4095);
        assert_eq!((place.segment(), place.slot(), place.row()), (SegmentIndex(7_000_000), Slot(23), 4095));
        assert_eq!(Location::from_bits(place.bits()), place);
    }

    #[test]
    fn parity_rotates_over_all_members() {
        let members = MemberSet::first(5).without(Slot(2));
        let mut parity = MemberSet::EMPTY;
        for rotation in 0..4 {
            let layout = StripeLayout::new(members, rotation);
            let parity_slot = layout.parity_slot().unwrap();
            let data = (0..layout.data_columns()).fold(MemberSet::EMPTY, |s, c| s.with(layout.data_slot(c)));
            assert_eq!(data.with(parity_slot), members);
            assert!(!data.contains(parity_slot));
            parity = parity.with(parity_slot);
        }
        assert_eq!(parity, members);
    }

    #[test]
    fn one_disk_has_data_and_no_parity() {
        let layout = StripeLayout::new(MemberSet::first(1), 9);
        assert_eq!((layout.data_columns(), layout.parity_slot(), layout.data_slot(0)), (1, None, Slot(0)));
    }

    #[test]
    fn a_disk_that_is_too_small_has_no_geometry() {
        assert_eq!(Geometry::for_disks(4, 8 << 20, 1 << 20), None);
        let geometry = Geometry::for_disks(4, 64 << 20, 1 << 20).unwrap();
        assert_eq!((geometry.segment_count, geometry.rows), (63, 256));
    }
}
