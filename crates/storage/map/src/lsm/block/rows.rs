//! Rows as merges pass them on: the columns of a data block as whole numbers, with each run as one row.

use std::ops::Range;

use gemel_array::geometry::Location;
use gemel_base::checksum::Crc32;
use gemel_base::units::{Version, VolumeId};

use super::super::record::{Key, LogRecord, Row};
use super::{
    CHECKSUM, EPOCH, KIND, LENGTH, MAX_RUN_BLOCKS, ROW, SECTOR, SECTORS, SEGMENT, SEQUENCE, SLOT, START,
};
use crate::{KIND_DATA, KIND_HOLE, MapValue};

/// A hole, an entry or a run. Only a hole has a length. The checksum of a run is the index of its first in [`Rows::checksums`].
#[derive(Clone, Copy, Debug)]
pub(in crate::lsm) struct Stored(pub(super) [u64; FIELDS]);

/// The columns of a block and one more field, which together fill three vectors.
pub(super) const FIELDS: usize = 12;
/// In the place of the unused column.
pub(super) const VOLUME: usize = 4;
/// The entries of a run after its first, [`IS_OLDER`], and in the upper half [`Row::order`].
pub(super) const MORE: usize = 11;
const IS_OLDER: u64 = 1 << 16;
const IS_MOVE: u64 = 4;
const COUNTS: u64 = 8;

/// Rows in order.
#[derive(Debug, Default)]
pub(in crate::lsm) struct Rows {
    pub(in crate::lsm) stored: Vec<Stored>,
    pub(in crate::lsm) checksums: Vec<u32>,
}

impl Stored {
    /// `is_older` means that its block is known to have a newer entry.
    #[inline(always)]
    pub(in crate::lsm) fn of(row: &Row, is_older: bool) -> Self {
        let ((kind, place, checksum), version) = (row.record.value.parts(), row.record.version);
        let place = place.bits();
        let fields = [
            row.start,
            row.end - row.start - 1,
            version.epoch.into(),
            version.sequence,
            row.volume.0.into(),
            kind.into(),
            place >> 32,
            place >> 24 & 0xff,
            (place & 0xff_ffff) / SECTORS,
            place % SECTORS,
            checksum.0.into(),
            u64::from(row.order) << 32 | (u64::from(is_older) * IS_OLDER),
        ];
        Self(fields).with_flags(row.record.is_move, row.record.counts)
    }

    #[inline(always)]
    pub(in crate::lsm) fn with_flags(mut self, is_move: bool, counts: bool) -> Self {
        self.0[KIND] = self.0[KIND] & 3 | (u64::from(is_move) * IS_MOVE) | (u64::from(counts) * COUNTS);
        self
    }

    #[inline(always)]
    pub(in crate::lsm) fn key(&self) -> Key {
        (VolumeId(self.0[VOLUME] as u32), self.0[START])
    }

    /// The exclusive end of its blocks.
    #[inline(always)]
    pub(in crate::lsm) fn end(&self) -> u64 {
        self.0[START] + self.0[LENGTH] + self.entries()
    }

    #[inline(always)]
    pub(in crate::lsm) fn entries(&self) -> u64 {
        u64::from(self.0[MORE] as u16) + 1
    }

    #[inline(always)]
    pub(in crate::lsm) fn version(&self) -> Version {
        Version { epoch: self.0[EPOCH] as u32, sequence: self.0[SEQUENCE] }
    }

    #[inline(always)]
    pub(in crate::lsm) fn has_data(&self) -> bool {
        self.0[KIND] & 3 == u64::from(KIND_DATA)
    }

    /// Whether it has uncompressed data, and is no move.
    #[inline(always)]
    pub(in crate::lsm) fn is_plain_write(&self) -> bool {
        self.0[KIND] & !COUNTS == u64::from(KIND_DATA) && !Location::from_bits(self.0[SLOT] << 24).is_packed()
    }

    #[inline(always)]
    pub(in crate::lsm) fn counts(&self) -> bool {
        self.0[KIND] & COUNTS != 0
    }

    #[inline(always)]
    pub(in crate::lsm) fn is_older(&self) -> bool {
        self.0[MORE] & IS_OLDER != 0
    }

    #[inline(always)]
    fn order(&self) -> u32 {
        (self.0[MORE] >> 32) as u32
    }

    /// Whether it can join `last` in a run.
    #[inline(always)]
    pub(super) fn continues(&self, last: &Self) -> bool {
        self.0[SEQUENCE] == last.0[SEQUENCE]
            && self.0[ROW] == last.0[ROW].wrapping_add(last.entries())
            && self.0[START] == last.end()
            && [EPOCH, VOLUME, KIND, SEGMENT, SLOT, SECTOR].into_iter().all(|at| self.0[at] == last.0[at])
            && self.is_older() == last.is_older()
            && self.has_data()
            && last.entries() + self.entries() <= MAX_RUN_BLOCKS
    }

    /// Some of its entries.
    #[inline(always)]
    pub(in crate::lsm) fn part(mut self, entries: Range<u64>, checksums: &[u32]) -> Self {
        let count = entries.end - entries.start;
        if count < self.entries() {
            let index = self.0[CHECKSUM] + entries.start;
            self.0[CHECKSUM] = if count == 1 { checksums[index as usize].into() } else { index };
            self.0[START] += entries.start;
            self.0[ROW] = self.0[ROW].wrapping_add(entries.start);
            self.0[MORE] -= self.entries() - count;
        }
        self
    }

    /// The checksums of a run.
    #[inline(always)]
    pub(in crate::lsm) fn checksums<'a>(&self, all: &'a [u32]) -> &'a [u32] {
        &all[self.0[CHECKSUM] as usize..][..self.entries() as usize]
    }

    /// The record of one of its entries.
    #[inline(always)]
    pub(in crate::lsm) fn record(&self, offset: u64, checksums: &[u32]) -> LogRecord {
        let fields = &self.0;
        let value = match fields[KIND] as u8 & 3 {
            KIND_DATA => {
                let sectors =
                    fields[ROW].wrapping_add(offset).wrapping_mul(SECTORS).wrapping_add(fields[SECTOR]);
                let place =
                    Location::from_bits((fields[SEGMENT] << 32 | fields[SLOT] << 24).wrapping_add(sectors));
                let is_run = self.entries() > 1;
                let checksum = if is_run {
                    checksums[(fields[CHECKSUM] + offset) as usize]
                } else {
                    fields[CHECKSUM] as u32
                };
                MapValue::Data { place, checksum: Crc32(checksum) }
            }
            KIND_HOLE => MapValue::Hole,
            _ => MapValue::Lost,
        };
        LogRecord {
            version: self.version(),
            value,
            is_move: fields[KIND] & IS_MOVE != 0,
            counts: self.counts(),
        }
    }

    /// One of its entries.
    #[inline(always)]
    pub(in crate::lsm) fn row(&self, offset: u64, checksums: &[u32]) -> Row {
        let (volume, start, order) = (self.key().0, self.0[START] + offset, self.order());
        Row { volume, start, end: start + self.0[LENGTH] + 1, order, record: self.record(offset, checksums) }
    }
}

impl Rows {
    /// Appends a row, whose checksums are among `checksums` if it is a run. With `joins`, it must continue the last.
    #[inline(always)]
    pub(super) fn push(&mut self, row: &Stored, checksums: &[u32], joins: bool) {
        if joins || row.entries() > 1 { self.push_run(row, checksums, joins) } else { self.stored.push(*row) }
    }

    fn push_run(&mut self, row: &Stored, checksums: &[u32], joins: bool) {
        let index = self.checksums.len() as u64;
        match self.stored.last_mut().filter(|_| joins) {
            Some(last) => {
                if last.entries() == 1 {
                    self.checksums.push(std::mem::replace(&mut last.0[CHECKSUM], index) as u32);
                }
                last.0[MORE] += row.entries();
            }
            None => {
                let mut run = *row;
                run.0[CHECKSUM] = index;
                self.stored.push(run);
            }
        }
        match row.entries() {
            1 => self.checksums.push(row.0[CHECKSUM] as u32),
            _ => self.checksums.extend_from_slice(row.checksums(checksums)),
        }
    }

    /// One row for each entry.
    pub(in crate::lsm) fn each(&self) -> impl Iterator<Item = Row> {
        self.stored
            .iter()
            .flat_map(|stored| (0..stored.entries()).map(|offset| stored.row(offset, &self.checksums)))
    }
}

impl From<Vec<Row>> for Rows {
    fn from(all: Vec<Row>) -> Self {
        let mut rows = Self { stored: Vec::with_capacity(all.len()), checksums: Vec::new() };
        for row in all.iter().map(|row| Stored::of(row, false)) {
            rows.push(
                &row,
                &[],
                rows.stored.last().is_some_and(|last| last.order() == row.order() && row.continues(last)),
            );
        }
        rows
    }
}
