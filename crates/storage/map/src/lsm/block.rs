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
//! bytes per block. A block has runs only if its entries would not fit otherwise. Callers see one row per entry.

mod packed;

use gemel_base::checksum::Crc32;
use gemel_base::codec::Writer;
use gemel_base::units::BLOCK_SIZE;

use super::super::MapValue;
use super::super::bits::{BitWriter, Column};
use super::record::Row;
use super::storage::TableId;
pub(super) use packed::{Head, decode};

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

/// Collects the rows of a block.
pub(super) struct BlockBuilder {
    rows: Vec<Row>,
    /// The fields of each row.
    fields: Vec<Fields>,
    /// Maximum rows in a block.
    limit: usize,
    /// The minimum and maximum of each column. Locations and checksums count only for rows that have them.
    smallest: Fields,
    greatest: Fields,
    /// The greatest values that the columns hold without becoming wider.
    widest: Fields,
    /// The number of rows that fit with these widths.
    room: usize,
    /// All columns have values, and hold only numbers below 2^63.
    is_narrow: bool,
    /// The size of the block with runs, if they are allowed.
    runs: Option<Runs>,
}

/// The contents of a block, counted as runs.
#[derive(Clone, Copy, Default)]
struct Runs {
    count: usize,
    checksums: usize,
    /// The entries in the last run.
    last_length: u64,
    /// The bytes after the block's head, and the bits of one run.
    widths: (usize, usize),
}

impl Runs {
    /// Counts one more row, which follows `last`.
    #[inline(always)]
    fn add(&mut self, last: Option<&Row>, row: &Row) {
        self.checksums += usize::from(row.record.place().is_some());
        if last.is_some_and(|last| continues(last, row)) && self.last_length < MAX_RUN_BLOCKS {
            self.last_length += 1;
        } else {
            (self.last_length, self.count) = (1, self.count + 1);
        }
    }

    #[inline(always)]
    fn fits(&self) -> bool {
        (self.count * self.widths.1).div_ceil(8) + self.checksums * CHECKSUM_BYTES <= self.widths.0
    }
}

/// Whether `row` can follow `last` in a run.
#[inline(always)]
fn continues(last: &Row, row: &Row) -> bool {
    let rest = |row: &Row| (row.record.version.epoch, row.record.is_move, row.record.counts);
    last.record.version.sequence == row.record.version.sequence
        && last.end == row.start
        && rest(last) == rest(row)
        && (last.record.place().zip(row.record.place()))
            .is_some_and(|(last, place)| place.bits() == last.bits().wrapping_add(SECTORS))
}

impl BlockBuilder {
    pub(super) fn new(limit: usize, may_have_runs: bool) -> Self {
        let (rows, limit) = (Vec::new(), limit.clamp(1, MAX_ROWS));
        Self {
            rows,
            fields: Vec::new(),
            limit,
            smallest: [u64::MAX; COLUMNS],
            greatest: [0; COLUMNS],
            widest: [0; COLUMNS],
            room: 0,
            is_narrow: false,
            runs: may_have_runs.then(Runs::default),
        }
    }

    pub(super) fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// Counts the last row if it needs no other layout. Most rows have data, and differ from all earlier ones only by a greater address.
    #[inline(always)]
    fn holds_last(&mut self) -> bool {
        let ([.., before, row], [.., fields]) = (&self.rows[..], &self.fields[..]) else { return false };
        // Of numbers below 2^63, a difference has the top bit only if it is negative.
        let mut any = 0;
        for ((field, smallest), greatest) in
            fields[LENGTH..].iter().zip(&self.smallest[LENGTH..]).zip(&self.greatest[LENGTH..])
        {
            any |= field.wrapping_sub(*smallest) | greatest.wrapping_sub(*field);
        }
        let is_usual = self.is_narrow
            && row.record.place().is_some()
            && (self.greatest[START]..=self.widest[START]).contains(&row.start)
            && any >> 63 == 0;
        let has_room =
            |runs: &Runs| Runs { count: runs.count + 1, checksums: runs.checksums + 1, ..*runs }.fits();
        if !(is_usual && (self.rows.len() <= self.room || self.runs.as_ref().is_some_and(has_room))) {
            return false;
        }
        self.greatest[START] = row.start;
        if let Some(runs) = &mut self.runs {
            runs.add(Some(before), row);
        }
        true
    }

    /// Takes the last row back, and adds it if the columns can be widened for it.
    #[inline(never)]
    fn push_again(&mut self) -> bool {
        let row = self.rows.pop().filter(|row| self.widen_any(*row));
        self.rows.extend(row);
        self.fields.truncate(self.rows.len());
        row.is_some()
    }

    /// Widens the columns for a row's fields. Returns false if the block has no space for one more row.
    #[inline(never)]
    fn widen_any(&mut self, row: Row) -> bool {
        let row = &row;
        let (fields, mut runs) = (fields_of(row), self.runs);
        runs.iter_mut().for_each(|runs| runs.add(self.rows.last(), row));
        match row.record.place() {
            Some(_) => self.widen_first::<COLUMNS>(&fields, runs),
            None => self.widen_first::<FIRST_LOCATION_COLUMN>(&fields, runs),
        }
    }

    /// Widens only the first `THERE` columns.
    #[inline(always)]
    fn widen_first<const THERE: usize>(&mut self, fields: &Fields, mut runs: Option<Runs>) -> bool {
        let holds = |at: usize| (self.smallest[at] <= fields[at]) & (fields[at] <= self.widest[at]);
        let is_held = (0..THERE).fold(true, |all, at| all & holds(at));
        let has_room = match is_held {
            true => self.rows.len() < self.room || runs.is_some_and(|runs| runs.fits()),
            false => self.lay_out_for(&fields[..THERE], &mut runs),
        };
        if has_room {
            (0..THERE).for_each(|at| self.greatest[at] = self.greatest[at].max(fields[at]));
            self.runs = runs;
        }
        has_room
    }

    /// Changes the columns' bases or widths to hold these values too, if one more row still fits.
    fn lay_out_for(&mut self, values: &[u64], runs: &mut Option<Runs>) -> bool {
        let (mut smallest, mut greatest) = (self.smallest, self.greatest);
        for (at, value) in values.iter().enumerate() {
            (smallest[at], greatest[at]) = (smallest[at].min(*value), greatest[at].max(*value));
        }
        let columns = columns_between(&smallest, &greatest);
        let (bytes, row_bits) = widths_of(&columns);
        let room = bytes * 8 / row_bits.max(1);
        if let Some(runs) = runs {
            runs.widths = widths_of(&for_runs(columns));
        }
        let has_room = self.rows.len() < room || runs.is_some_and(|runs| runs.fits());
        if has_room {
            (self.smallest, self.widest, self.room) = (smallest, columns.map(Column::greatest), room);
            self.is_narrow =
                (0..COLUMNS).fold(0, |any, at| any | self.smallest[at] | self.widest[at]) >> 63 == 0;
        }
        has_room
    }

    /// Adds a row if it fits.
    #[inline(always)]
    pub(super) fn push(&mut self, row: Row) -> bool {
        if self.rows.first().is_some_and(|first| first.volume != row.volume) {
            return false;
        }
        if self.rows.len() == self.limit {
            return false;
        }
        // Both are stored first, so that the fields need not stay in registers.
        self.fields.push(fields_of(&row));
        self.rows.push(row);
        if !self.holds_last() {
            return self.push_again();
        }
        true
    }

    /// Extends an existing row to `end`, if that fits.
    pub(super) fn extend(&mut self, index: usize, end: u64) -> bool {
        let row = Row { end, ..self.rows[index] };
        // This counts the row twice, which wastes the space of one row.
        if !self.widen_any(row) {
            return false;
        }
        (self.rows[index], self.fields[index]) = (row, fields_of(&row));
        // The count of runs now has this row last.
        self.runs.iter_mut().for_each(|runs| runs.last_length = MAX_RUN_BLOCKS);
        true
    }

    /// Encodes the block, which must have rows.
    pub(super) fn finish(&mut self, table: TableId, number: u32) -> (Vec<u8>, Vec<Row>) {
        let (rows, mut all) = (std::mem::take(&mut self.rows), std::mem::take(&mut self.fields));
        let mut columns = columns_between(&self.smallest, &self.greatest);
        let has_runs = rows.len() > self.room;
        *self =
            Self { rows: Vec::with_capacity(rows.capacity()), ..Self::new(self.limit, self.runs.is_some()) };
        if has_runs {
            columns = for_runs(columns);
        }
        // A row without a location has the bases in those columns.
        let bases = columns.map(|column| column.base);
        for (_, fields) in rows.iter().zip(&mut all).filter(|(row, _)| row.record.place().is_none()) {
            fields[FIRST_LOCATION_COLUMN..].copy_from_slice(&bases[FIRST_LOCATION_COLUMN..]);
        }
        let checksums = if has_runs { join_runs(&rows, &mut all) } else { Vec::new() };
        let mut bytes = Vec::with_capacity(BLOCK_SIZE);
        bytes.put_u32(0);
        bytes.put_u8(if has_runs { RUNS_FORMAT } else { FORMAT });
        bytes.put_u8(0);
        bytes.put_u16(all.len() as u16);
        bytes.put_u32(rows.first().map_or(0, |row| row.volume.0));
        columns.iter().for_each(|column| column.put_head(&mut bytes));
        let mut writer = BitWriter::after(bytes);
        for (column, Column { base, width }) in
            columns.into_iter().enumerate().filter(|(_, column)| column.width > 0)
        {
            match width {
                ..=8 => put_column::<8>(&mut writer, &all, column, (base, width)),
                9..=16 => put_column::<4>(&mut writer, &all, column, (base, width)),
                17..=32 => put_column::<2>(&mut writer, &all, column, (base, width)),
                _ => writer.put_all(all.iter().map(|fields| fields[column] - base), width),
            }
        }
        all.clear();
        self.fields = all;
        let mut bytes = writer.finish();
        bytes.extend(checksums);
        assert!(bytes.len() <= BLOCK_SIZE, "the rows fit the block");
        bytes.resize(BLOCK_SIZE, 0);
        sign(table, number, &mut bytes);
        (bytes, rows)
    }
}

fn columns_between(smallest: &Fields, greatest: &Fields) -> [Column; COLUMNS] {
    std::array::from_fn(|at| Column::between(smallest[at], greatest[at]))
}

/// The columns of the same entries as runs.
fn for_runs(mut columns: [Column; COLUMNS]) -> [Column; COLUMNS] {
    columns[LENGTH] = Column::between(0, columns[LENGTH].greatest().max(MAX_RUN_BLOCKS - 1));
    columns[CHECKSUM] = Column::between(0, (BLOCK_SIZE / CHECKSUM_BYTES - 1) as u64);
    columns
}

/// The bytes after the head of a block with these columns, and the bits of one row.
fn widths_of(columns: &[Column; COLUMNS]) -> (usize, usize) {
    let head_bytes = FIXED_BYTES + columns.iter().map(|column| column.head_bytes()).sum::<usize>();
    (BLOCK_SIZE - head_bytes, columns.iter().map(|column| column.width as usize).sum())
}

/// Appends a column of which `GROUP` values fit in a word.
#[inline(never)]
fn put_column<const GROUP: usize>(
    writer: &mut BitWriter,
    all: &[Fields],
    column: usize,
    (base, width): (u64, u32),
) {
    assert!(column < COLUMNS);
    let (groups, rest) = all.as_chunks::<GROUP>();
    let word = |group: &[Fields; GROUP]| {
        group.iter().rfold(0, |word, fields| word << width | (fields[column] - base))
    };
    writer.put_all(groups.iter().map(word), width * GROUP as u32);
    writer.put_all(rest.iter().map(|fields| fields[column] - base), width);
}

/// Replaces the fields of the rows with those of each run, and returns the encoded checksums.
fn join_runs(rows: &[Row], all: &mut Vec<Fields>) -> Vec<u8> {
    let (mut checksums, mut taken, mut joined) = (Vec::with_capacity(BLOCK_SIZE), 0, 0);
    for run in rows.chunk_by(continues).flat_map(|run| run.chunks(MAX_RUN_BLOCKS as usize)) {
        all[joined] = all[taken];
        all[joined][LENGTH] = run[run.len() - 1].end - run[0].start - 1;
        if run[0].record.place().is_some() {
            all[joined][CHECKSUM] = (checksums.len() / CHECKSUM_BYTES) as u64;
        }
        (taken, joined) = (taken + run.len(), joined + 1);
        for row in run {
            if let MapValue::Data { checksum, .. } = row.record.value {
                checksums.put_u32(checksum.0);
            }
        }
    }
    all.truncate(joined);
    checksums
}

const FORMAT: u8 = 1;
const RUNS_FORMAT: u8 = 2;
const MAX_RUN_BLOCKS: u64 = 256;
const COLUMNS: usize = 11;
const START: usize = 0;
/// Stored as the length minus one.
const LENGTH: usize = 1;
/// This and the following columns hold locations and checksums.
const FIRST_LOCATION_COLUMN: usize = 6;
const CHECKSUM: usize = 10;
const CHECKSUM_BYTES: usize = 4;
const FIXED_BYTES: usize = 12;
/// A limit is needed because identical rows take no space.
pub(super) const MAX_ROWS: usize = 2048;
const SECTORS: u64 = (BLOCK_SIZE / 512) as u64;

#[cfg(test)]
mod tests;
