//! The capacity of a pool, as a function of its dimensions alone. It also holds for a pool that is only planned.

use gemel_array::{Array, Geometry, MemberSet, Parity, Tier};

use gemel_base::units::BLOCK_SIZE;
use gemel_store_api::pool::DEFAULT_MAP_MEMORY_BYTES;

/// The dimensions of a pool's capacity tier.
#[derive(Clone, Copy)]
pub struct PoolShape {
    /// The array's.
    pub geometry: Geometry,
    /// Its disks, whether they work or not.
    pub slots: MemberSet,
    /// The array's.
    pub parity: Parity,
    pub segments: u32,
    /// The configured memory for the map. More than the default extends the sizes that get the share of small pools.
    pub map_memory_bytes: u64,
    /// For tests: the size of its data disks that it behaves as if it had.
    pub nominal_bytes: Option<u64>,
}

impl PoolShape {
    /// The current dimensions of `array`.
    pub fn of(array: &Array, map_memory_bytes: u64) -> Self {
        let (slots, segments) = (array.staying(Tier::Capacity), array.segment_count(Tier::Capacity));
        Self {
            geometry: array.geometry(),
            slots,
            parity: array.parity(),
            segments,
            map_memory_bytes,
            nominal_bytes: None,
        }
    }

    /// Whether it keeps only the smaller reserve.
    pub(crate) fn is_very_large(&self) -> bool {
        self.nominal_bytes.unwrap_or_else(|| self.raw_blocks() * BLOCK_SIZE as u64) >= VERY_LARGE_BYTES
    }

    /// The blocks of all segments, excluding parity.
    pub(crate) fn raw_blocks(&self) -> u64 {
        u64::from(self.segments) * self.segment_blocks(self.slots)
    }

    /// The blocks that volumes may use: the capacity of the segments, less the space needed for cleaning, checkpoints
    /// and open segments.
    ///
    /// After an expansion this holds at once, although older segments are narrower. Cleaning any segment frees a wide
    /// one, so the argument at [`USABLE_PERCENT`] does not depend on the width of the sealed segments.
    pub fn usable_blocks(&self) -> u64 {
        if self.is_very_large() {
            return self.raw_blocks() * USABLE_PERCENT_IF_VERY_LARGE / 100;
        }
        let segment_blocks = self.segment_blocks(self.slots);
        let blocks = u64::from(self.segments.saturating_sub(RESERVED_SEGMENTS)) * segment_blocks;
        let for_tables = u64::from(TREE_SEGMENTS) * segment_blocks;
        // Beyond this, the capacity stays level until the smaller share has caught up. It never falls as a pool grows.
        let max_small = for_tables + max_paged_blocks(self.map_memory_bytes.max(DEFAULT_MAP_MEMORY_BYTES));
        (blocks.min(max_small) * USABLE_PERCENT)
            .max(blocks.saturating_sub(for_tables) * USABLE_PERCENT_IF_LARGE)
            / 100
    }

    /// The blocks of a segment across `members`, excluding parity.
    pub fn segment_blocks(&self, members: MemberSet) -> u64 {
        self.parity.data_blocks(&self.geometry, members)
    }

    /// The segments budgeted for SSTables, whether used or not.
    pub fn table_budget(&self) -> usize {
        (MIN_TREE_SEGMENTS + self.segments / SMALL_TREE_SHARE).min(TREE_SEGMENTS + self.segments / TREE_SHARE)
            as usize
    }

    /// The maximum number of segments that copies may pin. The argument at [`USABLE_PERCENT`] relies on this limit.
    pub fn max_pinned_segments(&self) -> usize {
        (self.segments as usize / if self.is_very_large() { 128 } else { 16 }).max(3)
    }
}

/// The unreserved blocks of the largest pool whose map earlier releases kept in `memory_bytes`, at 24 bytes a block.
fn max_paged_blocks(memory_bytes: u64) -> u64 {
    (memory_bytes / 100 * USABLE_PERCENT / 24 + 1).saturating_mul(100) / USABLE_PERCENT_IF_LARGE
}

/// Segments excluded from the usable capacity: the heads, the cleaner's reserve, and the smallest checkpoint.
const RESERVED_SEGMENTS: u32 = 14;
/// The share of the other segments that volumes may use. The rest is overprovisioning, which keeps cleaning cheap and
/// holds batch headers and checkpoints.
///
/// Cleaning always gains something while writes wait for space. Let S be the number of segments, T the budget for tables, and
/// C the reserve for a checkpoint. Writes wait when only C + `CLEANER_SEGMENTS` and the rest of T are free. The heads have 4, and
/// C - 1 hold the last checkpoint, so S - T - 2C - 7 are sealed. The cleaner moves a segment's live blocks unless they fill more
/// than 93 % of one, and has the map merged if all seem to. If all were fuller, they would hold more than 0.93 (S - T - 2C - 7),
/// but volumes hold at most 0.84 (S - 14). That is a contradiction when T + 2C < 0.096 S + 5.6. In a small pool C is 2, and T is
/// 3 + S / 40.
///
/// Copies in flight pin at most S / 16 segments (see above), which may use up the margin until they end. If volumes
/// hold so little that one disk fewer would suffice, writes wait earlier. They wait by twice the extra size of a
/// checkpoint across fewer disks, at most 2 C, which is less than the space that volumes leave unused in that case.
const USABLE_PERCENT: u64 = 84;
/// The share from about 90 GiB on. Merges are rarer there, so up to a sixteenth of the data counts as live although it was
/// overwritten.
const USABLE_PERCENT_IF_LARGE: u64 = 78;
/// The share of all segments from [`VERY_LARGE_BYTES`] on. Tables and the cleaner's free segments take a thirty-second, and pins
/// less than a hundredth, so the other segments are 88.5 % full on average. Compaction keeps the overwritten blocks that still
/// count as live from closing the gap to 93 % (`watermarks`).
const USABLE_PERCENT_IF_VERY_LARGE: u64 = 85;
const VERY_LARGE_BYTES: u64 = 16 << 40;
/// Segments for partly filled SSTables: those of the newest runs, and those waiting for a checkpoint to free them.
const TREE_SEGMENTS: u32 = 48;
/// One in this many segments is budgeted for full SSTables: a 15-byte row per block, and twice that while the oldest
/// run is merged.
const TREE_SHARE: u32 = 64;
/// The smallest budget: one table each for the bottom, a flush and their merge.
const MIN_TREE_SEGMENTS: u32 = 3;
/// It grows by one in this many segments. A smaller budget holds fewer runs, so they are merged sooner.
const SMALL_TREE_SHARE: u32 = 40;
