//! Reads rows from a data block in its packed form. No bytes cause a panic.

use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering};

use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::codec::Reader;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};

use super::rows::{FIELDS, MORE, Rows, Stored, VOLUME};
use super::{
    CHECKSUM, CHECKSUM_BYTES, COLUMNS, FORMAT, KIND, LENGTH, MAX_ROWS, MAX_RUN_BLOCKS, RUNS_FORMAT, SECTORS,
    START,
};
use crate::bits::{self, Column, WORD_BITS};
use crate::lsm::record::{LogRecord, Row};
use crate::{KIND_DATA, MapValue};

/// The parsed head of a block. The cache keeps it beside the block.
pub(in crate::lsm) struct Head {
    volume: VolumeId,
    count: u16,
    bases: Fields,
    widths: [u8; COLUMNS],
    /// The bit at which each column begins.
    begins: [u16; COLUMNS],
    /// In a block with runs: the byte at which the checksums begin.
    checksums_at: Option<u16>,
    /// Some field does not fit one load, or could overflow.
    is_wide: bool,
    /// Whether no row ends before the previous one. Finding that out pays from the second search on.
    ends: AtomicU8,
}

/// The values of [`Head::ends`].
const NOT_SEARCHED: u8 = 0;
const SEARCHED_ONCE: u8 = 1;
const SORTED: u8 = 2;
const UNSORTED: u8 = 3;

type Block = [u8; BLOCK_SIZE];
type Fields = [u64; COLUMNS];

/// Decodes a block whose checksum has been verified; `None` if it is invalid.
#[multiversion::multiversion(targets("x86_64+avx2+bmi2+lzcnt"))]
pub(in crate::lsm) fn decode(bytes: &[u8]) -> Option<Rows> {
    let (head, block): (_, &Block) = (Head::of(bytes)?, bytes.try_into().ok()?);
    let count = Some(usize::from(head.count)).filter(|count| *count <= MAX_ROWS)?;
    let mut stored = vec![head.constants(); count.next_multiple_of(MAX_LOADED)];
    head.unpack_into(block, 0..count, &mut stored)?;
    stored.truncate(count);
    if head.has_only_entries() {
        return Some(Rows { stored, checksums: Vec::new() });
    }
    let following = block[head.checksums_at.map_or(BLOCK_SIZE, usize::from)..].as_chunks().0;
    let (checksums, mut entries) =
        (Vec::from_iter(following.iter().map(|bytes| u32::from_le_bytes(*bytes))), count);
    for row in &mut stored {
        let (has_data, fields) = (row.has_data(), &mut row.0);
        fields[START].checked_add(fields[LENGTH])?.checked_add(1)?;
        if !has_data {
            (fields[KIND] & 3 != 0).then_some(())?;
        } else if head.checksums_at.is_none() {
            (fields[LENGTH] | fields[CHECKSUM] >> 32 == 0).then_some(())?;
        } else if fields[LENGTH] == 0 {
            fields[CHECKSUM] = (*checksums.get(fields[CHECKSUM] as usize)?).into();
        } else {
            let more = Some(std::mem::take(&mut fields[LENGTH])).filter(|more| *more < MAX_RUN_BLOCKS)?;
            checksums.get(fields[CHECKSUM].saturating_add(more) as usize)?;
            (fields[MORE], entries) = (more, entries + more as usize);
        }
    }
    (entries <= MAX_ROWS).then_some(Rows { stored, checksums })
}

impl Head {
    /// `None` if the block is invalid.
    pub(in crate::lsm) fn of(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.get(4..BLOCK_SIZE)?);
        let [format @ (FORMAT | RUNS_FORMAT), 0] = reader.array().ok()? else { return None };
        let (count, volume) = (reader.u16().ok()?, VolumeId(reader.u32().ok()?));
        let ((bases, widths, begins), ends) = (Default::default(), NOT_SEARCHED.into());
        let mut head =
            Self { volume, count, bases, widths, begins, checksums_at: None, is_wide: false, ends };
        for at in 0..COLUMNS {
            let column = Column::read_head(&mut reader).ok()??;
            (head.bases[at], head.widths[at]) = (column.base, column.width as u8);
            head.is_wide |= column.width > WORD_BITS || column.base > u64::MAX >> 1;
        }
        let mut end = (BLOCK_SIZE - reader.remaining()) * 8;
        for (begin, width) in head.begins.iter_mut().zip(head.widths) {
            *begin = end as u16;
            end += usize::from(width) * usize::from(count);
        }
        head.checksums_at = (format == RUNS_FORMAT).then_some(end.div_ceil(8) as u16);
        (end <= BLOCK_SIZE * 8).then_some(head)
    }

    /// Whether the columns can hold nothing but valid entries with data.
    fn has_only_entries(&self) -> bool {
        let greatest = |at: usize| Column { base: self.bases[at], width: self.widths[at].into() }.greatest();
        !self.is_wide
            && self.checksums_at.is_none()
            && (self.widths[KIND], self.bases[KIND] & 3) == (0, KIND_DATA.into())
            && greatest(LENGTH) | greatest(CHECKSUM) >> 32 == 0
    }

    /// Calls `found` for each row that overlaps `addresses`, in order, without unpacking the others. `None` if the block is
    /// invalid.
    pub(in crate::lsm) fn rows_overlapping(
        &self,
        bytes: &[u8],
        addresses: &Range<u64>,
        mut found: impl FnMut(Row),
    ) -> Option<()> {
        let block = bytes.try_into().ok()?;
        for index in self.first_candidate(block, addresses.start)..self.count.into() {
            let start = self.field(block, START, index)?;
            if start >= addresses.end {
                break;
            }
            if start >= addresses.start && addresses.end - start >= MIN_GROUP_ROWS {
                let rest = index..self.rows_before(block, addresses.end);
                return self.unpack(block, rest, |row| self.entries(block, row, addresses, &mut found));
            }
            if start.saturating_add(self.field(block, LENGTH, index)?) >= addresses.start {
                self.entries(block, self.row(block, index)?, addresses, &mut found)?;
            }
        }
        Some(())
    }

    /// A row before which none reaches an address.
    #[inline(always)]
    fn first_candidate(&self, block: &Block, address: u64) -> usize {
        let longest = Column { base: self.bases[LENGTH], width: self.widths[LENGTH].into() }.greatest();
        let last_of = |row| self.field(block, START, row)?.checked_add(self.field(block, LENGTH, row)?);
        let are_ends_sorted = || {
            let ends = match self.ends.load(Ordering::Relaxed) {
                NOT_SEARCHED => SEARCHED_ONCE,
                SEARCHED_ONCE if (0..self.count.into()).map(last_of).is_sorted() => SORTED,
                SEARCHED_ONCE => UNSORTED,
                known => return known == SORTED,
            };
            self.ends.store(ends, Ordering::Relaxed);
            ends == SORTED
        };
        if longest == 0 || !are_ends_sorted() {
            return self.rows_before(block, address.saturating_sub(longest));
        }
        (0..self.rows_before(block, address))
            .rfind(|row| last_of(*row) < Some(address))
            .map_or(0, |row| row + 1)
    }

    #[inline(always)]
    fn field(&self, block: &Block, column: usize, row: usize) -> Option<u64> {
        self.bases[column].checked_add(self.offset(block, column, row))
    }

    /// A field as it is stored.
    #[inline(always)]
    fn offset(&self, block: &Block, column: usize, row: usize) -> u64 {
        match self.widths[column] {
            0 => 0,
            width => {
                bits::get(block, usize::from(self.begins[column]) + row * usize::from(width), width.into())
            }
        }
    }

    fn row(&self, block: &Block, index: usize) -> Option<Row> {
        let field = std::convert::identity(
            #[inline(always)]
            |column| self.field(block, column, index),
        );
        // Written out, so that the fields stay in registers. The fifth is unused.
        let [start, length, epoch, sequence, kind] = [field(0)?, field(1)?, field(2)?, field(3)?, field(5)?];
        row_of(
            self.volume,
            &[
                start,
                length,
                epoch,
                sequence,
                0,
                kind,
                field(6)?,
                field(7)?,
                field(8)?,
                field(9)?,
                field(10)?,
            ],
        )
    }

    /// The number of rows that start before an address. Rows are sorted by their first block.
    fn rows_before(&self, block: &Block, address: u64) -> usize {
        let (count, offset) = (usize::from(self.count), address.saturating_sub(self.bases[START]));
        let is_before = |row| self.offset(block, START, row) < offset;
        // The oldest run mostly has one row for every address.
        if (1..count as u64).contains(&offset)
            && is_before(offset as usize - 1)
            && !is_before(offset as usize)
        {
            return offset as usize;
        }
        let (mut low, mut size) = (0, count + 1);
        while size > 1 {
            let middle = low + size / 2;
            (low, size) =
                (std::hint::select_unpredictable(is_before(middle - 1), middle, low), size - size / 2);
        }
        low
    }

    /// Passes on a stored row. A run gives one row for each of its blocks that is among `addresses`.
    #[inline(always)]
    fn entries(
        &self,
        block: &Block,
        run: Row,
        addresses: &Range<u64>,
        found: &mut impl FnMut(Row),
    ) -> Option<()> {
        let (Some(at), MapValue::Data { place, checksum: Crc32(index) }) =
            (self.checksums_at, run.record.value)
        else {
            found(run);
            return Some(());
        };
        let checksums = block[at.into()..].as_chunks::<CHECKSUM_BYTES>().0;
        let own = checksums.get(index as usize..)?.get(..(run.end - run.start) as usize)?;
        for start in run.start.max(addresses.start)..run.end.min(addresses.end) {
            let offset = start - run.start;
            let place = Location::from_bits(place.bits().wrapping_add(offset * SECTORS));
            let value = MapValue::Data { place, checksum: Crc32(u32::from_le_bytes(own[offset as usize])) };
            found(Row { start, end: start + 1, record: LogRecord { value, ..run.record }, ..run });
        }
        Some(())
    }

    /// Passes on stored rows, which it unpacks in groups.
    #[inline(never)]
    fn unpack(
        &self,
        block: &Block,
        rows: Range<usize>,
        mut found: impl FnMut(Row) -> Option<()>,
    ) -> Option<()> {
        let mut group = [self.constants(); GROUP_ROWS];
        for first in rows.clone().step_by(GROUP_ROWS) {
            let count = GROUP_ROWS.min(rows.end - first);
            self.unpack_into(block, first..first + count, &mut group)?;
            group[..count].iter().try_for_each(|row| found(row_of(self.volume, row.0.first_chunk()?)?))?;
        }
        Some(())
    }

    /// A row with the values of the columns that take no space.
    #[inline(always)]
    fn constants(&self) -> Stored {
        let mut fields = [0; FIELDS];
        fields[..COLUMNS].copy_from_slice(&self.bases);
        fields[VOLUME] = self.volume.0.into();
        Stored(fields)
    }

    /// Unpacks the other columns of `rows`. The length of `into` is a multiple of [`MAX_LOADED`], and its further rows mean nothing.
    #[inline(always)]
    fn unpack_into(&self, block: &Block, rows: Range<usize>, into: &mut [Stored]) -> Option<()> {
        for column in (0..COLUMNS).filter(|column| *column != VOLUME) {
            match self.widths[column] {
                0 => {}
                _ if self.is_wide => {
                    for (row, index) in into.iter_mut().zip(rows.clone()) {
                        row.0[column] = self.field(block, column, index)?;
                    }
                }
                1..=7 => self.unpack_column::<MAX_LOADED>(block, (column, rows.start), into),
                8..=14 => self.unpack_column::<4>(block, (column, rows.start), into),
                15..=28 => self.unpack_column::<2>(block, (column, rows.start), into),
                _ => self.unpack_column::<1>(block, (column, rows.start), into),
            }
        }
        Some(())
    }

    /// Unpacks a column of which one load gives `LOADED` values.
    #[inline(always)]
    fn unpack_column<const LOADED: usize>(
        &self,
        block: &Block,
        (column, first): (usize, usize),
        into: &mut [Stored],
    ) {
        let (base, width) = (self.bases[column], usize::from(self.widths[column]));
        let (mut at, mask) = (usize::from(self.begins[column]) + first * width, (1 << width) - 1);
        for some in into.as_chunks_mut::<LOADED>().0 {
            // The last values are in the last word of the block.
            let byte = (at / 8).min(BLOCK_SIZE - 8);
            let mut word = u64::from_le_bytes(block[byte..byte + 8].as_chunks().0[0])
                .wrapping_shr((at - 8 * byte) as u32);
            for row in some {
                (row.0[column], word) = (base + (word & mask), word >> width);
            }
            at += LOADED * width;
        }
    }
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

const GROUP_ROWS: usize = 32;
const MAX_LOADED: usize = 8;
/// Fewer rows are unpacked faster one by one.
const MIN_GROUP_ROWS: u64 = 12;
