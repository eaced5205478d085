//! The statements of the log that are in no table yet.

use std::collections::BTreeMap;
use std::ops::Range;

use gemel_array::Place;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

use super::super::MapExtent;
use super::super::older::is_kept;
use super::extents::Extents;
use super::sorted_rows::SortedRows;
use super::statement::{END_OF_KEYS, History, Key, Resolved, Row, Statement, resolve};

/// Statements by block, and of one block in log order.
#[derive(Default)]
pub(super) struct Memtable {
    points: SortedRows,
    /// Of most blocks it says without a search that there is no such row.
    present: Presence,
    /// Older than the rows about their blocks: so those, which are resolved as they come, are neighbours in the log.
    extents: Extents,
    /// Holes over several blocks, with the block behind the last, in classes of alike lengths, so that those that
    /// reach a block are found in a bounded part of each.
    ranges: [BTreeMap<MemoryKey, (u64, Statement)>; LENGTH_CLASSES],
    range_count: usize,
    next_serial: u32,
    oldest: BTreeMap<VolumeId, Version>,
}

/// Volume, address, and which statement of this table.
type MemoryKey = (VolumeId, u64, u32);

impl Memtable {
    /// Statements in it.
    pub(super) fn len(&self) -> usize {
        self.points.len() + self.range_count + self.extents.blocks()
    }

    /// The memory that it takes, in statements about single blocks.
    pub(super) fn weight(&self) -> usize {
        self.points.len() + self.range_count + self.extents.weight()
    }

    /// Takes a statement about one block; what is left of those before is in `found`.
    #[inline]
    pub(super) fn insert(&mut self, row: Row, history: &History, found: &mut Resolved) {
        let order = self.note(row.volume, row.statement.version);
        self.present.note(row.volume, row.start);
        found.lost.clear();
        found.counted = 0;
        self.points.insert(Row { order, ..row }, RESOLVED_TOGETHER, |rows| kept_of(rows, history, found));
    }

    /// Whether an extent over these blocks may be inserted.
    pub(super) fn takes_extent(&self, volume: VolumeId, blocks: &Range<u64>) -> bool {
        let next = self.points.from((volume, blocks.start)).next();
        let is_first = next.is_none_or(|row| row.key() >= (volume, blocks.end));
        (is_first || mutant::is(Mutant::ExtentBetweenRows)) && self.extents.has_place_for(volume, blocks)
    }

    /// Takes such an extent; `counts` is that of each of its statements.
    pub(super) fn insert_extent(&mut self, first: Key, extent: MapExtent, counts: bool) {
        let order = self.note(first.0, extent.version);
        self.extents.insert(first, extent, order, counts);
    }

    /// Takes a hole over several blocks, in the place of the last one over the same blocks where no snapshot shows that.
    pub(super) fn insert_range(&mut self, row: Row, history: &History) {
        let serial = self.note(row.volume, row.statement.version);
        let ranges = &mut self.ranges[length_class(row.end - row.start)];
        let last = ranges.range((row.volume, row.start, 0)..(row.volume, row.start, serial)).next_back();
        let is_hidden = |end: u64, version: Version| {
            let next = row.statement.version;
            end <= row.end && version < next && !is_kept(&history.snapshots, version, next)
        };
        match last.filter(|(_, (end, hole))| is_hidden(*end, hole.version)).map(|(key, _)| *key) {
            Some(hidden) => drop(ranges.remove(&hidden)),
            None => self.range_count += 1,
        }
        ranges.insert((row.volume, row.start, serial), (row.end, row.statement));
    }

    /// Gives all rows about some blocks; `order` says which came first.
    pub(super) fn rows_about(&self, volume: VolumeId, blocks: &Range<u64>, mut found: impl FnMut(Row)) {
        let end = (volume, blocks.end, 0);
        if self.extents.blocks() > 0 {
            let rows = self.extents.from((volume, blocks.start));
            rows.take_while(|row| row.key() < (volume, blocks.end)).for_each(&mut found);
        }
        // Of many blocks a search tells sooner.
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

    /// Holes that begin at or before a block, and reach it.
    fn reaching(&self, volume: VolumeId, address: u64) -> impl Iterator<Item = Row> {
        self.ranges.iter().enumerate().flat_map(move |(class, ranges)| {
            let from = address.saturating_sub(longest_of(class));
            let near = ranges.range((volume, from, 0)..=(volume, address, u32::MAX)).map(hole_row);
            near.filter(move |row| row.end > address)
        })
    }

    /// About `limit` rows from a block on, in the order of their first blocks and of the log, those that reach it
    /// cut there; and the key before which they are all that there are.
    pub(super) fn rows_from(&self, from: Key, limit: usize) -> (Vec<Row>, Key) {
        let (volume, address) = from;
        let (mut rows, until) = self.rows_beginning(from, limit);
        let reaching = self.reaching(volume, address).filter(|row| row.start < address);
        rows.extend(reaching.map(|row| Row { start: address, ..row }));
        rows.sort_by_key(|row| (row.key(), row.order));
        (rows, until)
    }

    /// The same without those that begin before.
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

    /// The volumes that it knows of.
    pub(super) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.oldest.keys().copied()
    }

    /// Takes note of a statement; which one of this table it is.
    #[inline]
    fn note(&mut self, volume: VolumeId, version: Version) -> u32 {
        let oldest = self.oldest.entry(volume).or_insert(version);
        *oldest = version.min(*oldest);
        self.next_serial += 1;
        self.next_serial
    }

    /// Every place that it refers to, as so many rows from one on.
    pub(super) fn places(&self) -> impl Iterator<Item = (Place, u32)> {
        let copied = self.extents.places().filter(|_| !mutant::is(Mutant::ExtentsCountedInCheckpoint));
        self.points.from((VolumeId(0), 0)).filter_map(|row| Some((row.statement.place()?, 1))).chain(copied)
    }
}

/// One bit for each of the numbers to which blocks are scattered: eight times as many as a memtable has statements.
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

    /// Neighbours have bits of one word.
    fn bit(volume: VolumeId, address: u64) -> usize {
        let key = (address / 64) ^ u64::from(volume.0).rotate_right(16);
        ((key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - PRESENCE_BITS)) ^ (address % 64)) as usize
    }
}

/// What is left of some rows about one block, each where the last of its kind stood in the log.
fn kept_of(rows: &[Row], history: &History, found: &mut Resolved) -> Vec<Row> {
    resolve(&mut Vec::from_iter(rows.iter().map(|row| row.statement)), history, false, found);
    let mut rows = rows.to_vec();
    let row_of = |kept: &Statement| {
        let is_same =
            |row: &Row| (row.statement.version, row.statement.is_move) == (kept.version, kept.is_move);
        let index = rows.iter().rposition(is_same)?;
        Some(Row { statement: *kept, ..rows.remove(index) })
    };
    let mut kept: Vec<Row> = found.kept.iter().rev().filter_map(row_of).collect();
    kept.sort_unstable_by_key(|row| row.order);
    kept
}

/// Takes so many rows, and all others of the last one's block, however many: whoever goes on gets further. Where the next
/// one begins.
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

fn hole_row(((volume, start, order), (end, statement)): (&MemoryKey, &(u64, Statement))) -> Row {
    Row { volume: *volume, start: *start, end: *end, order: *order, statement: *statement }
}

/// Lengths of one class differ by less than sixteen times.
fn length_class(length: u64) -> usize {
    (super::super::bits::width_of(length) as usize / 4).min(LENGTH_CLASSES - 1)
}

fn longest_of(class: usize) -> u64 {
    if class + 1 == LENGTH_CLASSES { u64::MAX } else { (1 << (4 * class + 4)) - 1 }
}

/// How many of a block's last statements are resolved when one comes; the flush sees all. In a retention window a block that is written
/// all the time has thousands.
const RESOLVED_TOGETHER: usize = 4;
const LENGTH_CLASSES: usize = 13;
const PRESENCE_BITS: u32 = 21;
