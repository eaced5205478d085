//! The data blocks of an SSTable: bit-packed rows of one volume.
//!
//! Each field of a row is a column. The block stores each column's minimum and bit width, and then the fixed-width
//! offsets from that minimum. An entry for random overwrites takes about 14 bytes, and a column that is constant takes
//! none. A block's checksum covers its table and its position, so that no block can be mistaken for another.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | CRC-32 of table, block number and the rest; see [`scramble_checksum`] |
//! | 1 | format: 1, or 2 with runs |
//! | 1 | 0 |
//! | 2 | rows |
//! | 4 | volume |
//! | for each of 11 columns | bits per row (1 byte), length of the base (1), base |
//! | | rows, column by column |
//! | rest | with runs: checksums of 4 bytes |
//!
//! The fifth column is unused: it is written as 0 and ignored when read.
//!
//! A *run* is one row for consecutive blocks that differ only in their checksums, and lie in consecutive rows of a
//! column. Its last field is the index of its first checksum. Data written in sequence thus takes little more than four
//! bytes per block. A block has runs only if its entries would not fit otherwise. Lookups see one row per entry.

mod builder;
mod packed;
mod rows;

use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use super::storage::TableId;
pub(super) use builder::BlockBuilder;
pub(super) use packed::{Head, decode};
pub(super) use rows::{Rows, Stored};

/// The checksum of a block's bytes after the first four.
fn checksum(table: TableId, number: u32, rest: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&table.0.to_le_bytes());
    hasher.update(&number.to_le_bytes());
    hasher.update(rest);
    hasher.finalize()
}

/// Whether these bytes are an intact copy of block `number` of a table. Applies to data and footer blocks.
pub fn is_intact(table: TableId, number: u32, bytes: &[u8]) -> bool {
    let Some((stored, rest)) = bytes.split_first_chunk::<4>() else { return false };
    let plain = checksum(table, number, rest);
    bytes.len() == BLOCK_SIZE && [scrambled(plain), plain].contains(&u32::from_le_bytes(*stored))
}

/// Makes a block's checksum nonlinear, which pools have from format 8.
///
/// The XOR of three blocks has a valid CRC. So a reconstruction from the parity of an earlier table, which a dropped write has
/// left in place, would pass a plain one.
pub fn scramble_checksum(bytes: &mut [u8]) {
    let stored = bytes.first_chunk_mut().expect("a whole block");
    *stored = scrambled(u32::from_le_bytes(*stored)).to_le_bytes();
}

/// A permutation. It is part of the format.
fn scrambled(crc: u32) -> u32 {
    (0..3).fold(crc, |bits, _| (bits ^ bits >> 15).wrapping_mul(0x9e37_79b1))
}

/// Computes and stores a block's checksum.
pub(super) fn sign(table: TableId, number: u32, bytes: &mut [u8]) {
    let checksum = Crc32(checksum(table, number, &bytes[4..]));
    bytes[..4].copy_from_slice(&checksum.0.to_le_bytes());
}

const FORMAT: u8 = 1;
const RUNS_FORMAT: u8 = 2;
const MAX_RUN_BLOCKS: u64 = 256;
const COLUMNS: usize = 11;
const START: usize = 0;
/// Stored as the length minus one.
const LENGTH: usize = 1;
const EPOCH: usize = 2;
const SEQUENCE: usize = 3;
const KIND: usize = 5;
/// This and the following columns hold locations and checksums.
const SEGMENT: usize = 6;
const SLOT: usize = 7;
const ROW: usize = 8;
const SECTOR: usize = 9;
const CHECKSUM: usize = 10;
const CHECKSUM_BYTES: usize = 4;
const FIXED_BYTES: usize = 12;
/// A limit is needed because identical rows take no space.
pub(super) const MAX_ROWS: usize = 2048;
const SECTORS: u64 = (BLOCK_SIZE / 512) as u64;

#[cfg(test)]
mod tests;
