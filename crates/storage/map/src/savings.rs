//! The space that compression saves, in units of 32 bytes.

use gemel_array::Location;

/// What a block at this location takes less than a plain one. A packed block has one unit in its batch's directory.
#[inline]
pub fn of(place: Location) -> u64 {
    if place.is_packed() { UNITS_PER_BLOCK - UNITS_PER_SECTOR * place.sectors().len() as u64 - 1 } else { 0 }
}

/// The whole blocks that savings make available to volumes. One in 64 is held back, because the blocks that take their place
/// make the map larger.
pub fn free_blocks(units: u64) -> u64 {
    units / UNITS_PER_BLOCK * 63 / 64
}

/// The units of a plain block.
pub const UNITS_PER_BLOCK: u64 = 128;
const UNITS_PER_SECTOR: u64 = 16;
