//! The data blocks of an SSTable: bit-packed rows of one volume.
//!
//! Each field of a row is a column. The block stores each column's minimum and bit width, and then the fixed-width
//! offsets from that minimum. An entry for random overwrites takes about 14 bytes, and a column that is constant takes
//! none. A block's checksum covers its table and its position, so that no block can be mistaken for another.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | CRC-32 of table, block number and the rest |
//! | 1 | format: 1 |
//! | 1 | 0 |
//! | 2 | rows |
//! | 4 | volume |
//! | for each of 11 columns | bits per row (1 byte), length of the base (1), base |
//! | rest | rows, column by column |
//!
//! The fifth column is unused: it is written as 0 and ignored when read.

use std::ops::Range;

use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};

use super::super::MapValue;
use super::super::bits::{self, BitWriter, Column};
use super::record::{LogRecord, Row};
use super::storage::TableId;

/// The checksum of a block's bytes after the first four.
fn checksum(table: TableId, number: u32, rest: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&table.0.to_le_bytes());
    hasher.update(&number.to_le_bytes());
    hasher.update(rest);
    hasher.finalize()
}

/// Whether these bytes are an intact copy of block `number` of a table. Applies to data and footer blocks.
#[must_use]
pub fn is_intact(table: TableId, number: u32, bytes: &[u8]) -> bool {
    let Some((stored, rest)) = bytes.split_first_chunk::<4>() else { return false };
    bytes.len() == BLOCK_SIZE && checksum(table, number, rest) == u32::from_le_bytes(*stored)
}

/// Computes and stores a block's checksum.
pub(super) fn sign(table: TableId, number: u32, bytes: &mut [u8]) {
    let checksum = Crc32(checksum(table, number, &bytes[4..]));
    bytes[..4].copy_from_slice(&checksum.0.to_le_bytes());
}

type Fields = [u64; COLUMNS];

#[inline(always)]
fn fields_of(row: &Row) -> Fields {
    let record = &row.record;
    let (kind, place, checksum) = record.value.parts();
    let place = place.bits();
    let flags = u64::from(record.is_move) << 2 | u64::from(record.counts) << 3;
    [
        row.start,
        row.end - row.start - 1,
        u64::from(record.version.epoch),
        record.version.sequence,
        0,
        u64::from(kind) | flags,
        place >> 32,
        place >> 24 & 0xff,
        (place & 0xff_ffff) / SECTORS,
        (place & 0xff_ffff) % SECTORS,
        u64::from(checksum.0),
    ]
}

#[inline(always)]
fn row_of(volume: VolumeId, fields: &Fields) -> Option<Row> {
    let [start, length, epoch, sequence, _, kind, segment, slot, sectors, sector, checksum] = *fields;
    let place =
        Location::from_bits(segment << 32 | slot << 24 | sectors.wrapping_mul(SECTORS).wrapping_add(sector));
    let value = MapValue::of_parts(kind as u8 & 3, place, Crc32(checksum as u32))?;
    let record = LogRecord {
        version: Version { epoch: epoch as u32, sequence },
        value,
        is_move: kind & 4 != 0,
        counts: kind & 8 != 0,
    };
    Some(Row { volume, start, end: start.checked_add(length)?.checked_add(1)?, order: 0, record })
}

/// Collects the rows of a block.
pub(super) struct BlockBuilder {
    rows: Vec<Row>,
    /// Maximum rows in a block.
    limit: usize,
    /// The minimum and maximum of each column. Locations and checksums count only for rows that have them.
    smallest: Fields,
    greatest: Fields,
    /// The greatest values that the columns hold without becoming wider.
    widest: Fields,
    /// The number of rows that fit with these widths.
    room: usize,
}

impl BlockBuilder {
    pub(super) fn new(limit: usize) -> Self {
        let (rows, limit) = (Vec::new(), limit.clamp(1, MAX_ROWS));
        Self {
            rows,
            limit,
            smallest: [u64::MAX; COLUMNS],
            greatest: [0; COLUMNS],
            widest: [0; COLUMNS],
            room: 0,
        }
    }

    pub(super) fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// Widens the columns for a row's fields. Returns false if the block has no space for one more row.
    #[inline(always)]
    fn widen(&mut self, row: &Row) -> bool {
        let fields = fields_of(row);
        match row.record.place() {
            Some(_) => self.widen_first::<COLUMNS>(&fields),
            None => self.widen_first::<FIRST_LOCATION_COLUMN>(&fields),
        }
    }

    /// Widens only the first `THERE` columns.
    #[inline(always)]
    fn widen_first<const THERE: usize>(&mut self, fields: &Fields) -> bool {
        let holds = |at: usize| (self.smallest[at] <= fields[at]) & (fields[at] <= self.widest[at]);
        let is_held = (0..THERE).fold(true, |all, at| all & holds(at));
        let has_room = if is_held { self.rows.len() < self.room } else { self.lay_out_for(&fields[..THERE]) };
        if has_room {
            (0..THERE).for_each(|at| self.greatest[at] = self.greatest[at].max(fields[at]));
        }
        has_room
    }

    /// Changes the columns' bases or widths to hold these values too, if one more row still fits.
    fn lay_out_for(&mut self, values: &[u64]) -> bool {
        let (mut smallest, mut greatest) = (self.smallest, self.greatest);
        for (at, value) in values.iter().enumerate() {
            (smallest[at], greatest[at]) = (smallest[at].min(*value), greatest[at].max(*value));
        }
        let columns = columns_between(&smallest, &greatest);
        let head_bytes = FIXED_BYTES + columns.iter().map(|column| column.head_bytes()).sum::<usize>();
        let row_bits: usize = columns.iter().map(|column| column.width as usize).sum();
        let room = (BLOCK_SIZE - head_bytes) * 8 / row_bits.max(1);
        if self.rows.len() < room {
            (self.smallest, self.widest, self.room) = (smallest, columns.map(Column::greatest), room);
        }
        self.rows.len() < room
    }

    /// Adds a row if it fits.
    #[inline(always)]
    pub(super) fn push(&mut self, row: Row) -> bool {
        if self.rows.first().is_some_and(|first| first.volume != row.volume) {
            return false;
        }
        if self.rows.len() == self.limit || !self.widen(&row) {
            return false;
        }
        self.rows.push(row);
        true
    }

    /// Extends an existing row to `end`, if that fits.
    pub(super) fn extend(&mut self, index: usize, end: u64) -> bool {
        let row = Row { end, ..self.rows[index] };
        // This counts the row twice, which wastes the space of one row.
        if !self.widen(&row) {
            return false;
        }
        self.rows[index] = row;
        true
    }

    /// Encodes the block, which must have rows.
    pub(super) fn finish(&mut self, table: TableId, number: u32) -> (Vec<u8>, Vec<Row>) {
        let rows = std::mem::take(&mut self.rows);
        let columns = columns_between(&self.smallest, &self.greatest);
        *self = Self { rows: Vec::with_capacity(rows.capacity()), ..Self::new(self.limit) };
        let mut bytes = vec![0; 4];
        bytes.put_u8(FORMAT);
        bytes.put_u8(0);
        bytes.put_u16(rows.len() as u16);
        bytes.put_u32(rows.first().map_or(0, |row| row.volume.0));
        columns.iter().for_each(|column| column.put_head(&mut bytes));
        let mut writer = BitWriter::default();
        let all: Vec<(Fields, bool)> =
            rows.iter().map(|row| (fields_of(row), row.record.place().is_some())).collect();
        for (column, Column { base, width }) in
            columns.into_iter().enumerate().filter(|(_, column)| column.width > 0)
        {
            for (fields, has_place) in &all {
                let is_there = *has_place || column < FIRST_LOCATION_COLUMN;
                writer.put(if is_there { fields[column] - base } else { 0 }, width);
            }
        }
        bytes.extend(writer.finish());
        debug_assert!(bytes.len() <= BLOCK_SIZE);
        bytes.resize(BLOCK_SIZE, 0);
        sign(table, number, &mut bytes);
        (bytes, rows)
    }
}

fn columns_between(smallest: &Fields, greatest: &Fields) -> [Column; COLUMNS] {
    std::array::from_fn(|at| Column::between(smallest[at], greatest[at]))
}

/// Decodes a block whose checksum has been verified; `None` if it is invalid.
pub(super) fn decode(bytes: &[u8]) -> Option<Vec<Row>> {
    let packed = Packed::new(bytes)?;
    let mut rows = Vec::with_capacity(packed.count);
    packed.unpack(0..packed.count, |row| rows.push(row))?;
    Some(rows)
}

/// Calls `found` for each row that overlaps `addresses`, in order, without unpacking the others. `None` if the block is
/// invalid.
pub(super) fn rows_overlapping(
    bytes: &[u8],
    addresses: &Range<u64>,
    mut found: impl FnMut(Row),
) -> Option<()> {
    let packed = Packed::new(bytes)?;
    let are_single = packed.columns[LENGTH] == Column::default();
    let first = packed.rows_before(addresses.start)?;
    for index in 0..if are_single { 0 } else { first } {
        let start = packed.field(START, index)?;
        if start < addresses.end && start.saturating_add(packed.field(LENGTH, index)?) >= addresses.start {
            packed.unpack(index..index + 1, &mut found)?;
        }
    }
    packed.unpack(first..packed.rows_before(addresses.end)?, |row| {
        // The search returns other rows too if the block is not sorted.
        if addresses.contains(&row.start) {
            found(row);
        }
    })
}

/// A block in its packed form.
struct Packed<'a> {
    volume: VolumeId,
    count: usize,
    columns: [Column; COLUMNS],
    /// The bit offset of each column.
    begins: [usize; COLUMNS],
    bits: &'a [u8],
}

impl<'a> Packed<'a> {
    fn new(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.get(4..)?);
        let (volume, count, columns) = read_head(&mut reader).ok()??;
        let bits = &bytes[bytes.len() - reader.remaining()..];
        let (mut begins, mut end) = ([0; COLUMNS], 0);
        for (begin, column) in begins.iter_mut().zip(&columns) {
            *begin = end;
            end += column.width as usize * count;
        }
        (end <= bits.len() * 8).then_some(Self { volume, count, columns, begins, bits })
    }

    #[inline]
    fn field(&self, column: usize, row: usize) -> Option<u64> {
        let Column { base, width } = self.columns[column];
        base.checked_add(bits::get(self.bits, self.begins[column] + row * width as usize, width))
    }

    /// The number of rows that start before an address. Rows are sorted by their first block.
    fn rows_before(&self, address: u64) -> Option<usize> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.field(START, middle)? < address {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Some(low)
    }

    /// Calls `found` for each of these rows. They are unpacked in groups, column by column as stored, and constant
    /// columns are set only once.
    fn unpack(&self, rows: Range<usize>, mut found: impl FnMut(Row)) -> Option<()> {
        let mut some = [self.columns.map(|column| column.base); ROWS_AT_A_TIME];
        for first in rows.clone().step_by(ROWS_AT_A_TIME) {
            let some = &mut some[..ROWS_AT_A_TIME.min(rows.end - first)];
            for column in (0..COLUMNS).filter(|column| self.columns[*column].width > 0) {
                let Column { base, width } = self.columns[column];
                let mut at = self.begins[column] + first * width as usize;
                for fields in &mut *some {
                    fields[column] = base.checked_add(bits::get(self.bits, at, width))?;
                    at += width as usize;
                }
            }
            for fields in &*some {
                found(row_of(self.volume, fields)?);
            }
        }
        Some(())
    }
}

type Head = (VolumeId, usize, [Column; COLUMNS]);

fn read_head(reader: &mut Reader<'_>) -> Result<Option<Head>, CutShort> {
    if (reader.u8()?, reader.u8()?) != (FORMAT, 0) {
        return Ok(None);
    }
    let (count, volume) = (usize::from(reader.u16()?), VolumeId(reader.u32()?));
    let mut columns = [Column::default(); COLUMNS];
    for column in &mut columns {
        let Some(found) = Column::read_head(reader)? else { return Ok(None) };
        *column = found;
    }
    Ok(Some((volume, count, columns)))
}

const FORMAT: u8 = 1;
const COLUMNS: usize = 11;
const START: usize = 0;
/// Stored as the length minus one.
const LENGTH: usize = 1;
/// This and the following columns hold locations and checksums.
const FIRST_LOCATION_COLUMN: usize = 6;
const FIXED_BYTES: usize = 12;
const ROWS_AT_A_TIME: usize = 16;
/// A limit is needed because identical rows take no space.
pub(super) const MAX_ROWS: usize = 2048;
const SECTORS: u64 = (BLOCK_SIZE / 512) as u64;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_testkit::random::Random;

    fn random_row(random: &Random, start: u64) -> Row {
        let value = match random.below(8) {
            0 => MapValue::Hole,
            1 => MapValue::Lost,
            _ => MapValue::Data {
                place: Location::from_bits(random.next() >> random.below(40)),
                checksum: Crc32(random.next() as u32),
            },
        };
        let end = start + if value == MapValue::Hole { 1 + random.below(1 << 30) } else { 1 };
        let version = Version { epoch: random.below(3) as u32, sequence: random.next() >> random.below(60) };
        let (is_move, counts) = (random.coin(), random.coin());
        let record = LogRecord { version, value, is_move, counts };
        Row { volume: VolumeId(7), start, end, order: 0, record }
    }

    #[test]
    fn rows_come_back_and_blocks_are_full() {
        for seed in 0..200 {
            let random = Random::new(seed);
            let (mut builder, mut expected) = (BlockBuilder::new(MAX_ROWS), Vec::new());
            let mut address = random.next() >> 20;
            loop {
                let row = random_row(&random, address);
                if !builder.push(row) {
                    break;
                }
                expected.push(row);
                address += random.below(1 << random.below(30));
            }
            let (bytes, rows) = builder.finish(TableId(9), 3);
            assert_eq!(rows, expected);
            assert!(bytes[BLOCK_SIZE * 3 / 4..].iter().any(|byte| *byte != 0), "seed {seed}");
            assert!(is_intact(TableId(9), 3, &bytes), "seed {seed}");
            assert!(!is_intact(TableId(9), 4, &bytes) && !is_intact(TableId(8), 3, &bytes));
            for address in expected.iter().flat_map(|row| [row.start, row.start + 1, row.end]) {
                let addresses = address..address + 1 + random.below(1 << random.below(32));
                let about = |row: &&Row| row.start < addresses.end && addresses.start < row.end;
                let about: Vec<Row> = expected.iter().filter(about).copied().collect();
                let mut found = Vec::new();
                rows_overlapping(&bytes, &addresses, |row| found.push(row)).unwrap();
                assert_eq!(found, about, "seed {seed}, {addresses:?}");
            }
            assert_eq!(decode(&bytes), Some(expected), "seed {seed}");
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic() {
        let random = Random::new(5);
        for _ in 0..2000 {
            let mut bytes: Vec<u8> = (0..BLOCK_SIZE).map(|_| random.next() as u8).collect();
            bytes[4] = FORMAT;
            bytes[5] = 0;
            bytes.iter_mut().skip(12).take(60).for_each(|byte| *byte %= 70);
            let _ = decode(&bytes);
            let _ = rows_overlapping(&bytes, &(random.next()..u64::MAX), drop);
        }
    }
}
