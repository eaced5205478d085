//! The capacity of a pool, as a function of its dimensions alone. It also holds for a pool that is only planned.

use gemel_array::{Array, Geometry, MemberSet, Parity, Tier};

use gemel_base::units::BLOCK_SIZE;
use gemel_map::MemoryMap;

/// The dimensions of a pool's capacity tier.
#[derive(Clone, Copy)]
pub struct PoolShape {
    /// The array's.
    pub geometry: Geometry,
    /// Its disks, whether they work or not.
    pub slots: MemberSet,
    /// The array's.
    pub parity: Parity,
    /// Its segments.
    pub segments: u32,
    /// Whether the map is an LSM tree on disk.
    pub has_tree: bool,
    /// For simulations: the size of its data disks that it behaves as if it had.
    pub nominal_bytes: Option<u64>,
}

impl PoolShape {
    /// The current dimensions of `array`.
    pub fn of(array: &Array, has_tree: bool) -> Self {
        let (slots, segments) = (array.slots(Tier::Capacity), array.segment_count(Tier::Capacity));
        Self {
            geometry: array.geometry(),
            slots,
            parity: array.parity(),
            segments,
            has_tree,
            nominal_bytes: None,
        }
    }

    /// Whether a pass over its map or its segment table takes too long to be waited for.
    pub fn is_large(&self) -> bool {
        self.is_at_least(LARGE_BYTES)
    }

    /// Whether it keeps only the smaller reserve.
    pub fn is_very_large(&self) -> bool {
        self.is_at_least(VERY_LARGE_BYTES)
    }

    fn is_at_least(&self, bytes: u64) -> bool {
        self.has_tree && self.nominal_bytes.unwrap_or_else(|| self.raw_blocks() * BLOCK_SIZE as u64) >= bytes
    }

    /// The blocks of all segments, excluding parity.
    pub fn raw_blocks(&self) -> u64 {
        u64::from(self.segments) * self.segment_blocks(self.slots)
    }

    /// The blocks that volumes may use: the capacity of the segments, less the space needed for cleaning, checkpoints
    /// and open segments.
    ///
    /// After an expansion this holds at once, although older segments are narrower. Cleaning any segment frees a wide
    /// one, so the argument at [`USABLE_PERCENT`] does not depend on the width of the sealed segments.
    pub fn usable_blocks(&self) -> u64 {
        let (reserved, percent) = match self.has_tree {
            _ if self.is_very_large() => (0, USABLE_PERCENT_IF_VERY_LARGE),
            false => (RESERVED_SEGMENTS, USABLE_PERCENT),
            true => (RESERVED_SEGMENTS + TREE_SEGMENTS, USABLE_PERCENT_WITH_TREE),
        };
        u64::from(self.segments.saturating_sub(reserved)) * self.segment_blocks(self.slots) * percent / 100
    }

    /// The blocks of a segment across `members`, excluding parity.
    pub fn segment_blocks(&self, members: MemberSet) -> u64 {
        self.parity.data_blocks(&self.geometry, members)
    }

    /// The segments budgeted for SSTables, whether used or not.
    pub fn table_budget(&self) -> usize {
        if self.has_tree { (TREE_SEGMENTS + self.segments / TREE_SHARE) as usize } else { 0 }
    }

    /// Whether a pool that may have been expanded needs its map on disk. An on-disk map costs capacity, so the map
    /// stays in memory until the pool has more capacity with it than any new pool has without. A small expansion
    /// across that limit can still reduce the capacity, which its plan shows.
    pub fn outgrows_memory(&self, map_memory_bytes: u64) -> bool {
        let blocks = Self { has_tree: true, ..*self }.usable_blocks();
        blocks * MemoryMap::BLOCK_BYTES > map_memory_bytes / 100 * USABLE_PERCENT
    }

    /// The maximum number of segments that copies may pin. The argument at [`USABLE_PERCENT`] relies on this limit.
    pub fn max_pinned_segments(&self) -> usize {
        (self.segments as usize / if self.is_very_large() { 128 } else { 16 }).max(3)
    }
}

/// Segments excluded from the usable capacity: the heads, the cleaner's reserve, and the smallest checkpoint.
const RESERVED_SEGMENTS: u32 = 14;
/// The share of the other segments that volumes may use. The rest is overprovisioning, which keeps cleaning cheap and
/// holds batch headers and checkpoints.
///
/// Cleaning always gains something while writes wait for space. Let S be the number of segments, and C those of a
/// checkpoint. Writes wait when only C + `CLEANER_SEGMENTS` are free. The heads have 4, and C hold the last
/// checkpoint (if it is smaller, the difference is left free), so S - 2C - 8 are sealed. The cleaner moves a segment's
/// live blocks unless they fill more than 93 % of one (`cleaner::victims`). If all sealed segments were fuller, they
/// would hold more than 0.93 (S - 2C - 8), but volumes hold at most 0.84 (S - 14). That is a contradiction when 0.09
/// S > 1.86 C - 4.3. A checkpoint takes about one segment in a hundred, and at most 3 of 24.
///
/// Copies in flight pin at most S / 16 segments (see above), which fits the margin when C is S / 100. If volumes
/// hold so little that one disk fewer would suffice, writes wait earlier. They wait by twice the extra size of a
/// checkpoint across fewer disks, at most 2 C, which is less than the space that volumes leave unused in that case.
const USABLE_PERCENT: u64 = 84;
/// The share with an LSM tree. The tree counts overwritten blocks as live until compaction reaches them, up to a
/// sixteenth of the volumes' data, and its SSTables need space too.
const USABLE_PERCENT_WITH_TREE: u64 = 78;
/// The share of all segments from [`VERY_LARGE_BYTES`] on. Tables and the cleaner's free segments take a thirty-second, and pins
/// less than a hundredth, so the other segments are 88.5 % full on average. Compaction keeps the overwritten blocks that still
/// count as live from closing the gap to 93 % (`watermarks`).
const USABLE_PERCENT_IF_VERY_LARGE: u64 = 85;
const LARGE_BYTES: u64 = 1 << 40;
const VERY_LARGE_BYTES: u64 = 16 << 40;
/// Segments for partly filled SSTables: those of the newest runs, and those waiting for a checkpoint to free them.
const TREE_SEGMENTS: u32 = 48;
/// One in this many segments is budgeted for full SSTables: a 15-byte row per block, and twice that while the oldest
/// run is merged.
const TREE_SHARE: u32 = 64;
