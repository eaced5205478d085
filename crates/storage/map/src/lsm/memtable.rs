//! The memtable: the log records that have not been flushed to an SSTable yet.

use std::collections::BTreeMap;
use std::ops::Range;

use gemel_array::Location;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

use super::super::MapExtent;
use super::extents::Extents;
use super::record::{END_OF_KEYS, History, Key, LogRecord, Resolved, Row, is_kept, resolve};
use super::sorted_rows::SortedRows;

/// Log records sorted by block, and within a block in log order.
#[derive(Default)]
pub(super) struct Memtable {
    points: SortedRows,
    /// A filter that rules out most absent blocks without a search.
    present: Presence,
    /// Always older than the rows for their blocks. Those rows, which are resolved on insertion, are therefore adjacent
    /// in log order.
    extents: Extents,
    /// Multi-block holes (range tombstones) with their exclusive ends. They are grouped by length, so that finding
    /// those that cover a block takes a bounded scan of each class.
    ranges: [BTreeMap<MemoryKey, (u64, LogRecord)>; LENGTH_CLASSES],
    range_count: usize,
    next_serial: u32,
    oldest: BTreeMap<VolumeId, Version>,
}

/// Volume, address, and the record's serial number in this memtable.
type MemoryKey = (VolumeId, u64, u32);

impl Memtable {
    /// The number of records.
    pub(super) fn len(&self) -> usize {
        self.points.len() + self.range_count + self.extents.blocks()
    }

    /// Its memory use, in units of single-block records.
    pub(super) fn weight(&self) -> usize {
        self.points.len() + self.range_count + self.extents.weight()
    }

    /// Inserts a record for one block. `found` gets the result of resolving it with the earlier ones.
    #[inline]
    pub(super) fn insert(&mut self, row: Row, history: &History, found: &mut Resolved) {
        let order = self.note(row.volume, row.record.version);
        self.present.note(row.volume, row.start);
        found.lost.clear();
        found.counted = 0;
        self.points.insert(Row { order, ..row }, RESOLVED_TOGETHER, |rows| kept_of(rows, history, found));
    }

    /// Whether an extent over these blocks may be inserted.
    pub(super) fn takes_extent(&self, volume: VolumeId, blocks: &Range<u64>) -> bool {
        let next = self.points.from((volume, blocks.start)).next();
        let is_first = next.is_none_or(|row| row.key() >= (volume, blocks.end));
        (is_first || mutant::is(Mutant::ExtentBetweenRows)) && self.extents.can_insert(volume, blocks)
    }

    /// Inserts such an extent. `counts` and `is_move` apply to each of its records.
    pub(super) fn insert_extent(&mut self, first: Key, extent: MapExtent, counts: bool, is_move: bool) {
        let order = self.note(first.0, extent.version);
        self.extents.insert(first, extent, order, (counts, is_move));
    }

    /// Inserts a multi-block hole. It replaces the last hole over the same blocks if no snapshot shows that one.
    pub(super) fn insert_range(&mut self, row: Row, history: &History) {
        let serial = self.note(row.volume, row.record.version);
        let ranges = &mut self.ranges[length_class(row.end - row.start)];
        let last = ranges.range((row.volume, row.start, 0)..(row.volume, row.start, serial)).next_back();
        let is_hidden = |end: u64, version: Version| {
            let next = row.record.version;
            end <= row.end && version < next && !is_kept(&history.snapshots, version, next)
        };
        match last.filter(|(_, (end, hole))| is_hidden(*end, hole.version)).map(|(key, _)| *key) {
            Some(hidden) => drop(ranges.remove(&hidden)),
            None => self.range_count += 1,
        }
        ranges.insert((row.volume, row.start, serial), (row.end, row.record));
    }

    /// Calls `found` for all rows that overlap `blocks`. Their `order` gives the log order.
    pub(super) fn rows_overlapping(&self, volume: VolumeId, blocks: &Range<u64>, mut found: impl FnMut(Row)) {
        let end = (volume, blocks.end, 0);
        if self.extents.blocks() > 0 {
            let rows = self.extents.from((volume, blocks.start));
            rows.take_while(|row| row.key() < (volume, blocks.end)).for_each(&mut found);
        }
        // For many blocks, a search is faster than the filter.
        if blocks.end - blocks.start > 64
            || blocks.clone().any(|address| self.present.may_have(volume, address))
        {
            let points = self.points.from((volume, blocks.start)).copied();
            points.take_while(|row| row.key() < (volume, blocks.end)).for_each(&mut found);
        }
        if self.range_count > 0 {
            let later =
                self.ranges.iter().flat_map(|ranges| ranges.range((volume, blocks.start + 1, 0)..end));
            self.reaching(volume, blocks.start).chain(later.map(hole_row)).for_each(found);
        }
    }

    /// The holes that cover a block.
    fn reaching(&self, volume: VolumeId, address: u64) -> impl Iterator<Item = Row> {
        self.ranges.iter().enumerate().flat_map(move |(class, ranges)| {
            let from = address.saturating_sub(max_length_of(class));
            let near = ranges.range((volume, from, 0)..=(volume, address, u32::MAX)).map(hole_row);
            near.filter(move |row| row.end > address)
        })
    }

    /// About `limit` rows starting at a key, sorted by first block and then in log order. Holes that start earlier are
    /// clipped to that key. Also returns the key before which the rows are complete.
    pub(super) fn rows_from(&self, from: Key, limit: usize) -> (Vec<Row>, Key) {
        let (volume, address) = from;
        let (mut rows, until) = self.rows_beginning(from, limit);
        let reaching = self.reaching(volume, address).filter(|row| row.start < address);
        rows.extend(reaching.map(|row| Row { start: address, ..row }));
        rows.sort_by_key(|row| (row.key(), row.order));
        (rows, until)
    }

    /// Like `rows_from`, but without the holes that start earlier.
    pub(super) fn rows_beginning(&self, from: Key, limit: usize) -> (Vec<Row>, Key) {
        let mut rows = Vec::with_capacity(limit.min(self.len()));
        let mut until = take_some(self.extents.from(from), limit, &mut rows);
        let copied = rows.len();
        let points = self.points.from(from).copied().take_while(|row| row.key() < until);
        until = until.min(take_some(points, limit, &mut rows));
        let of_one_kind = copied.max(rows.len() - copied);
        for ranges in self.ranges.iter().filter(|ranges| !ranges.is_empty()) {
            let holes = ranges.range((from.0, from.1, 0)..).map(hole_row);
            until = until.min(take_some(holes.take_while(|row| row.key() < until), limit, &mut rows));
        }
        if rows.len() > of_one_kind {
            rows.retain(|row| row.key() < until);
            rows.sort_by_key(|row| (row.key(), row.order));
        }
        (rows, until)
    }

    /// The oldest version of a volume that it has.
    pub(super) fn oldest(&self, volume: VolumeId) -> Option<Version> {
        self.oldest.get(&volume).copied()
    }

    /// The volumes that it has records for.
    pub(super) fn volumes(&self) -> impl ExactSizeIterator<Item = VolumeId> {
        self.oldest.keys().copied()
    }

    /// Accounts for a new record, and returns its serial number.
    #[inline]
    fn note(&mut self, volume: VolumeId, version: Version) -> u32 {
        let oldest = self.oldest.entry(volume).or_insert(version);
        *oldest = version.min(*oldest);
        self.next_serial += 1;
        self.next_serial
    }

    /// Every location that it references, as a first location and a row count.
    pub(super) fn places(&self) -> impl Iterator<Item = (Location, u32)> {
        let copied = self.extents.places().filter(|_| !mutant::is(Mutant::ExtentsCountedInCheckpoint));
        self.points.from((VolumeId(0), 0)).filter_map(|row| Some((row.record.place()?, 1))).chain(copied)
    }
}

/// A hashed bitmap of the blocks that have rows. It has eight times as many bits as a memtable has records.
#[derive(Default)]
struct Presence(Vec<u64>);

impl Presence {
    fn note(&mut self, volume: VolumeId, address: u64) {
        if self.0.is_empty() {
            self.0 = vec![0; 1 << (PRESENCE_BITS - 6)];
        }
        let bit = Self::bit(volume, address);
        self.0[bit / 64] |= 1 << (bit % 64);
    }

    fn may_have(&self, volume: VolumeId, address: u64) -> bool {
        let bit = Self::bit(volume, address);
        self.0.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
    }

    /// Adjacent blocks map to the same word.
    fn bit(volume: VolumeId, address: u64) -> usize {
        let key = (address / 64) ^ u64::from(volume.0).rotate_right(16);
        ((key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - PRESENCE_BITS)) ^ (address % 64)) as usize
    }
}

/// Resolves rows of one block. Each survivor takes the log position of the last row with its version and kind.
fn kept_of(rows: &[Row], history: &History, found: &mut Resolved) -> Vec<Row> {
    let mut records = [rows[0].record; RESOLVED_TOGETHER];
    records.iter_mut().zip(rows).for_each(|(record, row)| *record = row.record);
    resolve(&mut records[..rows.len()], history, false, found);
    let mut rows = rows.to_vec();
    let row_of = |kept: &LogRecord| {
        let is_same = |row: &Row| (row.record.version, row.record.is_move) == (kept.version, kept.is_move);
        let index = rows.iter().rposition(is_same)?;
        Some(Row { record: *kept, ..rows.remove(index) })
    };
    let mut kept: Vec<Row> = found.kept.iter().rev().filter_map(row_of).collect();
    kept.sort_unstable_by_key(|row| row.order);
    kept
}

/// Takes `limit` rows, plus all remaining rows of the last block so that the caller always makes progress. Returns the
/// key of the next row.
fn take_some(mut next: impl Iterator<Item = Row>, limit: usize, rows: &mut Vec<Row>) -> Key {
    next.by_ref().take(limit).for_each(|row| rows.push(row));
    for row in next {
        if rows.last().is_none_or(|last| last.key() != row.key()) {
            return row.key();
        }
        rows.push(row);
    }
    END_OF_KEYS
}

fn hole_row(((volume, start, order), (end, record)): (&MemoryKey, &(u64, LogRecord))) -> Row {
    Row { volume: *volume, start: *start, end: *end, order: *order, record: *record }
}

/// Lengths in one class differ by less than a factor of sixteen.
fn length_class(length: u64) -> usize {
    (super::super::bits::width_of(length) as usize / 4).min(LENGTH_CLASSES - 1)
}

fn max_length_of(class: usize) -> u64 {
    if class + 1 == LENGTH_CLASSES { u64::MAX } else { (1 << (4 * class + 4)) - 1 }
}

/// How many of a block's latest records are resolved on insertion. The flush resolves all of them. Within a retention
/// window, a frequently written block has thousands.
const RESOLVED_TOGETHER: usize = 4;
const LENGTH_CLASSES: usize = 13;
const PRESENCE_BITS: u32 = 21;
