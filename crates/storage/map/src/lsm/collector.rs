//! Gathers the records for a range of blocks from memtables and tables, from the newest source to the oldest.
//!
//! For each block it tracks the version below which records are irrelevant. It drops such records, and tables that have
//! nothing newer are not read. Memory is therefore bounded by the size of the result, however many records there are.
//! Rows that form an extent are coalesced as they arrive, and stay so unless another record covers their blocks.
//! Sequential data is thus resolved once per extent instead of once per block. [`super::lookup`] finds and reads the
//! sources.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::super::{MapExtent, MapValue};
use super::record::{History, LogRecord, Resolved, Row, resolve};
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::Version;

/// Which entries of a block are asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The entry that the view at this version shows, and the next one.
    ShownAt(Version),
    /// The entries of this version and newer ones.
    From(Version),
}

impl Default for Wanted {
    fn default() -> Self {
        Self::ShownAt(Version::GREATEST)
    }
}

/// The records gathered so far for a range of blocks. One lookup after the other uses its memory.
#[derive(Default)]
pub(super) struct Collector {
    blocks: Range<u64>,
    wanted: Wanted,
    /// Per block: older versions than this are irrelevant.
    floors: Vec<Version>,
    /// Per block, for a snapshot view: the oldest version that is too new. No newer one is needed.
    ceilings: Vec<Version>,
    collected: Vec<(Rank, LogRecord)>,
    /// The length at which irrelevant records are pruned from `collected`.
    thinned_at: usize,
    source: u32,
    /// The number of rows and extents received.
    arrived: u32,
    /// The latest rows, while the next row may still extend them.
    joining: Option<CoalescedRows>,
    /// Keyed by their first block. They do not overlap.
    joined: BTreeMap<u64, CoalescedRows>,
    /// The records of one block, and what is left of them.
    records: Vec<LogRecord>,
    resolved: Resolved,
}

/// A record's sort key: its block's offset, its source, its order in that source, and its arrival.
type Rank = (u32, Reverse<u32>, u32, u32);

/// Consecutive rows of one source that form an extent.
struct CoalescedRows {
    start: u64,
    extent: MapExtent,
    /// The order of each row.
    orders: Vec<u32>,
    source: u32,
    arrived: u32,
}

impl CoalescedRows {
    fn end(&self) -> u64 {
        self.start + self.extent.blocks()
    }

    /// Appends a row if it continues the extent.
    #[inline(always)]
    fn takes(&mut self, row: &Row) -> bool {
        let (LogRecord { version, value, is_move, .. }, extent) = (row.record, &mut self.extent);
        let MapValue::Data { place, checksum } = value else { return false };
        let is_next = row.start == self.start + extent.blocks()
            && place == extent.place.down(extent.blocks() as u32)
            && (version, is_move) == (extent.version, false);
        if is_next {
            extent.checksums.push(checksum);
            self.orders.push(row.order);
        }
        is_next
    }
}

impl Collector {
    /// Forgets the last lookup, which may not have ended, and begins one.
    #[inline]
    pub(super) fn begin(&mut self, blocks: Range<u64>, wanted: Wanted) {
        let is_large = self.floors.capacity().max(self.collected.capacity()) > MAX_KEPT_RECORDS;
        if is_large || self.joining.is_some() || !self.joined.is_empty() {
            *self = Self::default();
        }
        let floor = match wanted {
            Wanted::ShownAt(_) => Version::default(),
            Wanted::From(version) => version,
        };
        let count = (blocks.end - blocks.start) as usize;
        let is_past = matches!(wanted, Wanted::ShownAt(at) if at != Version::GREATEST);
        self.floors.clear();
        self.floors.extend(std::iter::repeat_n(floor, count));
        self.ceilings.clear();
        if is_past {
            self.ceilings.resize(count, Version::GREATEST);
        }
        self.collected.clear();
        (self.blocks, self.wanted, self.thinned_at, self.source, self.arrived) =
            (blocks, wanted, 4 * count + 64, 0, 0);
    }

    /// Starts the next source, whose records are earlier in the log than all previous ones.
    #[inline]
    pub(super) fn next_source(&mut self) {
        self.end_joining();
        self.source += 1;
    }

    /// The range of blocks for which a source with no version above `greatest` may have relevant records.
    #[inline]
    pub(super) fn open_to(&self, greatest: Version) -> Range<u64> {
        let first = self.floors.iter().position(|floor| *floor <= greatest);
        let last = first.and_then(|_| self.floors.iter().rposition(|floor| *floor <= greatest));
        let address = |offset: usize| self.blocks.start + offset as u64;
        first.zip(last).map_or(0..0, |(first, last)| address(first)..address(last + 1))
    }

    /// Adds a row's record for those of its blocks that are in `blocks`. Rows of one source with equal order must
    /// arrive in log order.
    #[inline(always)]
    pub(super) fn take(&mut self, row: &Row, blocks: &Range<u64>) {
        if !self.joining.as_mut().is_some_and(|joining| joining.takes(row)) {
            self.take_new_row(row, blocks);
        }
    }

    /// Adds a row that does not continue an extent. It starts a new one, unless the previous rows were scattered.
    fn take_new_row(&mut self, row: &Row, blocks: &Range<u64>) {
        let (LogRecord { version, value, is_move, .. }, source) = (row.record, self.source);
        let follows_extent =
            self.joining.as_ref().is_some_and(|joining| joining.extent.blocks() >= MIN_JOINED);
        self.end_joining();
        self.arrived += 1;
        let is_shown = !is_move && matches!(self.wanted, Wanted::ShownAt(at) if version <= at);
        if let MapValue::Data { place, checksum } = value
            && is_shown
            && row.start >= blocks.start
            && row.start + MIN_JOINED <= blocks.end
            && (follows_extent || self.collected.last().is_none_or(|(_, last)| last.version == version))
        {
            let room = (blocks.end - row.start).min(INITIAL_EXTENT_CAPACITY) as usize;
            let (mut checksums, mut orders) = (Vec::with_capacity(room), Vec::with_capacity(room));
            checksums.push(checksum);
            orders.push(row.order);
            let extent = MapExtent { version, place, checksums };
            self.joining =
                Some(CoalescedRows { start: row.start, extent, orders, source, arrived: self.arrived });
            return;
        }
        let blocks = row.start.max(blocks.start)..row.end.min(blocks.end);
        self.keep_record(blocks, row.record, (source, row.order, self.arrived));
    }

    #[inline]
    fn end_joining(&mut self) {
        if self.joining.is_some() {
            self.keep_joined();
        }
    }

    /// Keeps the coalesced rows as an extent, if there are enough of them and they overlap no other extent.
    #[inline(never)]
    fn keep_joined(&mut self) {
        let Some(rows) = self.joining.take() else { return };
        let before = self.joined.range(..rows.end()).next_back();
        if rows.extent.blocks() < MIN_JOINED || before.is_some_and(|(_, other)| other.end() > rows.start) {
            return self.part(&rows);
        }
        let floors = &mut self.floors[(rows.start - self.blocks.start) as usize..][..rows.orders.len()];
        floors.iter_mut().for_each(|floor| *floor = rows.extent.version.max(*floor));
        self.joined.insert(rows.start, rows);
    }

    /// Splits coalesced rows into individual records.
    fn part(&mut self, rows: &CoalescedRows) {
        for ((address, entry), order) in (rows.start..).zip(rows.extent.entries()).zip(&rows.orders) {
            self.keep_record(address..address + 1, LogRecord::of(entry), (rows.source, *order, rows.arrived));
        }
    }

    /// Keeps a record for each of `blocks` for which it is relevant.
    #[inline]
    fn keep_record(
        &mut self,
        blocks: Range<u64>,
        record: LogRecord,
        (source, order, arrived): (u32, u32, u32),
    ) {
        let LogRecord { version, is_move, .. } = record;
        let hides_older = !is_move && matches!(self.wanted, Wanted::ShownAt(at) if version <= at);
        let is_too_new = matches!(self.wanted, Wanted::ShownAt(at) if version > at);
        for address in blocks {
            let offset = (address - self.blocks.start) as usize;
            if is_too_new && !is_move && version < self.ceilings[offset] {
                self.ceilings[offset] = version;
            } else if is_too_new || version < self.floors[offset] {
                continue;
            } else if hides_older {
                self.floors[offset] = version;
            }
            self.collected.push(((offset as u32, Reverse(source), order, arrived), record));
        }
        if self.collected.len() >= self.thinned_at {
            self.thin();
        }
    }

    fn thin(&mut self) {
        self.collected.retain(|((offset, ..), record)| {
            let ceiling = self.ceilings.get(*offset as usize).unwrap_or(&Version::GREATEST);
            (self.floors[*offset as usize]..=*ceiling).contains(&record.version)
        });
        self.thinned_at = self.thinned_at.max(2 * self.collected.len());
    }

    /// Takes the extents that no other record overlaps, each with its first block. The others are split.
    fn take_extents(&mut self) -> Vec<(u64, MapExtent)> {
        let mut joined = std::mem::take(&mut self.joined);
        let collected = self.collected.iter().map(|((offset, ..), _)| self.blocks.start + u64::from(*offset));
        let take_met = |address| {
            let (start, rows) = joined.range(..=address).next_back()?;
            let met = (address < rows.end() && !mutant::is(Mutant::JoinedRowsNotParted)).then_some(*start)?;
            joined.remove(&met)
        };
        let met: Vec<CoalescedRows> = collected.filter_map(take_met).collect();
        met.iter().for_each(|rows| self.part(rows));
        joined.into_values().map(|rows| (rows.start, rows.extent)).collect()
    }

    /// Calls `found` with the wanted entries of each block that has any, sorted by version. Blocks in the returned
    /// extents are skipped, because the extent is their whole result. Only a view lookup returns extents.
    pub(super) fn resolve(
        &mut self,
        history: &History,
        mut found: impl FnMut(u64, &[LogRecord]),
    ) -> Vec<(u64, MapExtent)> {
        self.end_joining();
        let extents = if self.joined.is_empty() { Vec::new() } else { self.take_extents() };
        self.collected.sort_by_key(|(key, _)| *key);
        let (records, resolved) = (&mut self.records, &mut self.resolved);
        for of_block in self.collected.chunk_by(|(one, _), (other, _)| one.0 == other.0) {
            let ((offset, ..), ref first) = of_block[0];
            let address = self.blocks.start + u64::from(offset);
            if of_block.len() == 1 && !first.is_move {
                found(address, std::slice::from_ref(first));
                continue;
            }
            let all = of_block.iter().map(|(_, record)| *record);
            records.clear();
            records.extend(all.filter(|record| record.version >= self.floors[offset as usize]));
            resolve(records, history, true, resolved);
            found(address, &resolved.kept);
        }
        extents
    }
}

/// The memory for more is released at the next lookup.
pub(super) const MAX_KEPT_RECORDS: usize = 1024;
/// Fewer rows are not worth joining.
const MIN_JOINED: u64 = 4;
/// Rows for which there is room at first: a column of a batch.
const INITIAL_EXTENT_CAPACITY: u64 = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::VolumeId;

    #[test]
    fn repeated_records_take_bounded_memory() {
        let (blocks, version) = (0..256, |sequence| Version { epoch: 1, sequence });
        let history = History {
            snapshots: (1..=2000).map(version).collect(),
            newest: version(2000),
            ..History::default()
        };
        for (at, shown) in [(Version::GREATEST, 2000), (version(1), 1), (version(1000), 1000)] {
            for is_newest_first in [false, true] {
                let mut collector = Collector::default();
                collector.begin(blocks.clone(), Wanted::ShownAt(at));
                for order in 1..=2000 {
                    let version = version(u64::from(if is_newest_first { 2001 - order } else { order }));
                    let record = LogRecord { version, value: MapValue::Hole, is_move: false, counts: false };
                    collector.take(&Row { volume: VolumeId(1), start: 0, end: 300, order, record }, &blocks);
                    assert!(collector.collected.len() < 8 * 256, "{} statements", collector.collected.len());
                }
                let mut found = Vec::new();
                collector.resolve(&history, |_, kept| {
                    found.extend(super::super::record::shown_at(kept, at).map(|entry| entry.version));
                });
                assert_eq!(found, [version(shown); 256]);
            }
        }
    }
}
