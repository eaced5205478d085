//! Sorted runs: tables of ascending keys, and the keys for which their rows are still in force.

use std::ops::Range;
use std::rc::Rc;

use super::record::{END_OF_KEYS, Key, ordinal};
use super::table::Table;
use gemel_base::units::VolumeId;

/// A sorted run.
pub(super) struct Run {
    pub(super) number: u64,
    /// 0 for flushed memtables; [`super::tree::BOTTOM`] for the oldest run.
    pub(super) level: u8,
    /// Keys before this one have already been merged into the output run.
    pub(super) from: Key,
    /// Keys whose rows no longer count: a range merge has moved them to the oldest run, or they were unreadable. Ascending,
    /// and neither overlapping nor adjacent.
    gaps: Vec<Range<Key>>,
    tables: Vec<Rc<Table>>,
    rows: u64,
}

impl Run {
    pub(super) fn new(number: u64, level: u8) -> Self {
        Self { number, level, from: (VolumeId(0), 0), gaps: Vec::new(), tables: Vec::new(), rows: 0 }
    }

    pub(super) fn tables(&self) -> &[Rc<Table>] {
        &self.tables
    }

    /// The rows of its tables, in force or not.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    pub(super) fn gaps(&self) -> &[Range<Key>] {
        &self.gaps
    }

    pub(super) fn append(&mut self, tables: Vec<Rc<Table>>) {
        self.replace(self.tables.len()..self.tables.len(), tables);
    }

    /// Replaces the tables at these positions, and returns them.
    pub(super) fn replace(&mut self, positions: Range<usize>, tables: Vec<Rc<Table>>) -> Vec<Rc<Table>> {
        let rows = |tables: &[Rc<Table>]| tables.iter().map(|table| table.meta.rows).sum::<u64>();
        self.rows += rows(&tables);
        let replaced = Vec::from_iter(self.tables.splice(positions, tables));
        self.rows -= rows(&replaced);
        replaced
    }

    /// The positions of the tables that overlap `keys`.
    #[inline]
    pub(super) fn overlapping(&self, keys: &Range<Key>) -> Range<usize> {
        let first = self.tables.partition_point(|table| ordinal(table.meta.last) < ordinal(keys.start));
        first
            ..first
                + self.tables[first..]
                    .iter()
                    .take_while(|table| ordinal(table.meta.first) < ordinal(keys.end))
                    .count()
    }

    /// The parts of `keys` in which its rows are in force.
    #[inline]
    pub(super) fn parts(&self, keys: Range<Key>) -> impl Iterator<Item = Range<Key>> {
        let mut start = keys.start.max(self.from);
        let mut gaps = self.gaps[self.gaps.partition_point(|gap| gap.end <= start)..].iter();
        std::iter::from_fn(move || {
            while start < keys.end {
                let gap = gaps.next().cloned().unwrap_or(END_OF_KEYS..END_OF_KEYS);
                let part = std::mem::replace(&mut start, gap.end)..gap.start.min(keys.end);
                if !part.is_empty() {
                    return Some(part);
                }
            }
            None
        })
    }

    /// Calls `each` with the tables that may have rows in force for some of `blocks`, and with those blocks.
    #[inline]
    pub(super) fn for_tables_of(
        &self,
        volume: VolumeId,
        blocks: &Range<u64>,
        mut each: impl FnMut(&Rc<Table>, Range<u64>),
    ) {
        let keys = (volume, blocks.start)..(volume, blocks.end);
        let mut within = |part: Range<Key>| {
            self.tables[self.overlapping(&part)]
                .iter()
                .for_each(|table| each(table, part.start.1..part.end.1));
        };
        if self.gaps.is_empty() && ordinal(self.from) <= ordinal(keys.start) && !blocks.is_empty() {
            return within(keys);
        }
        self.parts(keys).for_each(within);
    }

    /// Takes the rows for `keys` out of force. Returns the tables that have none left, and are removed.
    pub(super) fn add_gap(&mut self, keys: Range<Key>) -> Vec<Rc<Table>> {
        let positions = self.overlapping(&keys);
        if positions.is_empty() || keys.is_empty() {
            return Vec::new();
        }
        let first = self.gaps.partition_point(|gap| gap.end < keys.start);
        let touching = first..self.gaps.partition_point(|gap| gap.start <= keys.end);
        let join = |all: Range<Key>, gap: &Range<Key>| all.start.min(gap.start)..all.end.max(gap.end);
        let joined = self.gaps[touching.clone()].iter().fold(keys, join);
        self.gaps.splice(touching, [joined]);
        let is_in_force =
            |table: &&Rc<Table>| table.meta.extents().any(|(_, keys)| self.parts(keys).next().is_some());
        let kept = self.tables[positions.clone()].iter().filter(is_in_force).cloned().collect();
        let mut removed = self.replace(positions, kept);
        removed.retain(|table| !self.has(table));
        removed
    }

    /// Ends the gaps among `keys`. No table may have rows in them that are not meant to count.
    pub(super) fn remove_gaps(&mut self, keys: &Range<Key>) {
        let outside =
            |gap: &Range<Key>| [gap.start..gap.end.min(keys.start), gap.start.max(keys.end)..gap.end];
        self.gaps = self.gaps.iter().flat_map(outside).filter(|gap| !gap.is_empty()).collect();
    }

    /// Appends a gap from a manifest. Returns whether it is valid there.
    pub(super) fn load_gap(&mut self, gap: Range<Key>) -> bool {
        let is_valid = !gap.is_empty() && self.gaps.last().is_none_or(|last| last.end < gap.start);
        self.gaps.push(gap);
        is_valid
    }

    /// Whether its tables and gaps are in order, and its rows are counted.
    pub(super) fn is_consistent(&self) -> bool {
        self.tables.is_sorted_by(|one, next| one.meta.last < next.meta.first)
            && self.gaps.is_sorted_by(|one, next| one.end < next.start)
            && self.rows == self.tables.iter().map(|table| table.meta.rows).sum::<u64>()
    }

    pub(super) fn has(&self, table: &Table) -> bool {
        let position = self.tables.partition_point(|listed| listed.meta.last < table.meta.first);
        self.tables.get(position).is_some_and(|listed| listed.meta.id == table.meta.id)
    }
}
