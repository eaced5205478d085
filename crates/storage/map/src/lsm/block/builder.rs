//! Fills and encodes data blocks.

use gemel_base::codec::Writer;
use gemel_base::units::BLOCK_SIZE;
use multiversion::multiversion;

use super::super::storage::TableId;
use super::rows::{FIELDS, MORE, Rows, Stored, VOLUME};
use super::{
    CHECKSUM, CHECKSUM_BYTES, COLUMNS, FIXED_BYTES, FORMAT, LENGTH, MAX_ROWS, MAX_RUN_BLOCKS, ROW,
    RUNS_FORMAT, SEGMENT, START, sign,
};
use crate::bits::{BitWriter, Column};

/// Collects the rows of one block after the other.
pub(in crate::lsm) struct BlockBuilder {
    rows: Rows,
    max_entries: u64,
    entries: u64,
    /// Those of them without data.
    bare_entries: u64,
    layout: Layout,
    /// The rows that [`Layout::greatest`] includes. The later ones have data.
    measured: usize,
}

/// What the columns hold. Locations count only for rows that have them.
#[derive(Clone, Copy)]
struct Layout {
    smallest: [u64; FIELDS],
    greatest: [u64; FIELDS],
    /// The bits that a field's offset from `smallest` must not have.
    excess: [u64; FIELDS],
    /// Whether that test suffices: every column has values, and none near the greatest number.
    is_usual: bool,
    /// The entries that fit without runs.
    room: u64,
    /// With runs: the bits after the block's head, and those of one row.
    run_bits: (u64, u64),
}

impl Layout {
    const EMPTY: Self = Self {
        smallest: [u64::MAX; FIELDS],
        greatest: [0; FIELDS],
        excess: [0; FIELDS],
        is_usual: false,
        room: 0,
        run_bits: (0, 0),
    };

    /// Whether the columns hold every entry of a row as they are.
    #[inline(always)]
    fn holds(&self, row: &Stored) -> bool {
        let beyond = |at: usize, more: u64| {
            row.0[at].wrapping_add(more).wrapping_sub(self.smallest[at]) & self.excess[at]
        };
        let more = row.entries() - 1;
        self.is_usual
            && row.has_data()
            && self.holds_first(row)
            && (more == 0 || beyond(START, more) | beyond(ROW, more) == 0)
    }

    /// The same for the first entry of a row with data, in a usual layout.
    #[inline(always)]
    fn holds_first(&self, row: &Stored) -> bool {
        (0..FIELDS).fold(0, |any, at| any | row.0[at].wrapping_sub(self.smallest[at]) & self.excess[at]) == 0
    }

    /// Includes the last entries of rows with data in `greatest`.
    #[inline(always)]
    fn measure(&mut self, rows: &[Stored]) {
        let (mut greatest, mut ends) = (self.greatest, [0; 2]);
        for row in rows {
            greatest = std::array::from_fn(|at| greatest[at].max(row.0[at]));
            if row.entries() > 1 {
                ends =
                    [ends[0].max(row.end() - 1), ends[1].max(row.0[ROW].saturating_add(row.entries() - 1))];
            }
        }
        self.greatest = greatest;
        (self.greatest[START], self.greatest[ROW]) =
            (greatest[START].max(ends[0]), greatest[ROW].max(ends[1]));
    }

    #[inline(always)]
    fn columns(&self, has_runs: bool) -> [Column; COLUMNS] {
        let mut columns: [Column; COLUMNS] =
            std::array::from_fn(|at| Column::between(self.smallest[at], self.greatest[at]));
        columns[VOLUME] = Column::default();
        if has_runs {
            columns[LENGTH] = Column::between(0, self.greatest[LENGTH].max(MAX_RUN_BLOCKS - 1));
            columns[CHECKSUM] = Column::between(0, (BLOCK_SIZE / CHECKSUM_BYTES - 1) as u64);
        } else if self.smallest[CHECKSUM] == 0 {
            columns[CHECKSUM] = Column::between(0, u32::MAX.into());
        }
        columns
    }
}

/// A layout that also holds `row`, given the rows that `layout` has not measured.
#[multiversion(targets("x86_64+avx2+bmi2+lzcnt"))]
fn widened(layout: &Layout, unmeasured: &[Stored], row: &Stored) -> Layout {
    let mut layout = *layout;
    layout.measure(unmeasured);
    if row.has_data() {
        layout.measure(std::slice::from_ref(row));
        layout.smallest = std::array::from_fn(|at| layout.smallest[at].min(row.0[at]));
        layout.smallest[CHECKSUM] = 0;
    } else {
        for at in 0..SEGMENT {
            (layout.smallest[at], layout.greatest[at]) =
                (layout.smallest[at].min(row.0[at]), layout.greatest[at].max(row.0[at]));
        }
    }
    let columns = layout.columns(false);
    let (bits, row_bits) = bits_of(&columns);
    (layout.room, layout.run_bits) = (bits / row_bits.max(1), bits_of(&layout.columns(true)));
    (0..COLUMNS).for_each(|at| layout.excess[at] = u64::MAX.unbounded_shl(columns[at].width));
    layout.is_usual =
        (0..COLUMNS).fold(0, |any, at| any | layout.smallest[at] | layout.greatest[at]) >> 62 == 0;
    layout
}

/// The bits after the head of a block with these columns, and those of one row.
#[inline(always)]
fn bits_of(columns: &[Column; COLUMNS]) -> (u64, u64) {
    let head_bytes = FIXED_BYTES + columns.iter().map(|column| column.head_bytes()).sum::<usize>();
    (8 * (BLOCK_SIZE - head_bytes) as u64, columns.iter().map(|column| u64::from(column.width)).sum())
}

impl BlockBuilder {
    pub(in crate::lsm) fn new(max_entries: usize) -> Self {
        let max_entries = max_entries.clamp(1, MAX_ROWS) as u64;
        Self {
            rows: Rows::default(),
            max_entries,
            entries: 0,
            bare_entries: 0,
            layout: Layout::EMPTY,
            measured: 0,
        }
    }

    pub(in crate::lsm) fn rows(&self) -> &Rows {
        &self.rows
    }

    pub(in crate::lsm) fn entries(&self) -> u64 {
        self.entries
    }

    /// Adds a row if all of it fits. The checksums of a run are among `checksums`.
    #[inline(always)]
    pub(in crate::lsm) fn push(&mut self, row: &Stored, checksums: &[u32]) -> bool {
        let joins = self.rows.stored.last().is_some_and(|last| row.continues(last));
        let (rows, entries) = (self.rows.stored.len() + usize::from(!joins), self.entries + row.entries());
        let fits = if self.layout.holds(row) {
            self.has_room(&self.layout, rows, entries)
        } else {
            self.widen(row, rows, entries)
        };
        if fits {
            self.entries = entries;
            self.rows.push(row, checksums, joins);
        }
        fits
    }

    /// Adds the first of `rows` as long as `is_taken` accepts each with its successor, and it is one entry with data that needs only
    /// to be copied. Returns their number.
    #[inline(always)]
    pub(in crate::lsm) fn push_entries(
        &mut self,
        rows: &[Stored],
        is_taken: impl Fn(&Stored, &Stored) -> bool,
    ) -> usize {
        let Some(mut last) = self.rows.stored.last().filter(|_| self.layout.is_usual) else { return 0 };
        let room = self.layout.room.min(self.max_entries).saturating_sub(self.entries) as usize;
        let mut rest = &rows[..rows.len().min(room + 1)];
        let offered = rest.len();
        while let [row, next, ..] = rest
            && row.entries() == 1
            && is_taken(row, next)
            && row.has_data()
            && self.layout.holds_first(row)
            && !row.continues(last)
        {
            (last, rest) = (row, &rest[1..]);
        }
        let count = offered - rest.len();
        self.rows.stored.extend_from_slice(&rows[..count]);
        self.entries += count as u64;
        count
    }

    /// Extends a hole to `end`, if that fits.
    pub(in crate::lsm) fn extend(&mut self, index: usize, end: u64) -> bool {
        let mut hole = self.rows.stored[index];
        hole.0[LENGTH] = end - hole.0[START] - 1;
        let fits = self.widen(&hole, self.rows.stored.len(), self.entries);
        if fits {
            self.rows.stored[index] = hole;
        }
        fits
    }

    #[inline(always)]
    fn has_room(&self, layout: &Layout, rows: usize, entries: u64) -> bool {
        let with_runs =
            || rows as u64 * layout.run_bits.1 + (entries - self.bare_entries) * 8 * CHECKSUM_BYTES as u64;
        entries <= self.max_entries && (entries <= layout.room || with_runs() <= layout.run_bits.0)
    }

    /// Makes the columns hold `row`, if these numbers of rows and entries then fit.
    #[inline(never)]
    fn widen(&mut self, row: &Stored, rows: usize, entries: u64) -> bool {
        let layout = widened(&self.layout, &self.rows.stored[self.measured..], row);
        let fits =
            layout.smallest[VOLUME] == layout.greatest[VOLUME] && self.has_room(&layout, rows, entries);
        if fits {
            // A last row with data may still grow.
            let last = if entries > self.entries { Some(row) } else { self.rows.stored.last() };
            (self.layout, self.measured) = (layout, rows - usize::from(last.is_some_and(Stored::has_data)));
            self.bare_entries += if row.has_data() { 0 } else { entries - self.entries };
        }
        fits
    }

    /// Appends the encoded block, which must have rows, to `ready`, and begins the next.
    pub(in crate::lsm) fn finish(&mut self, (table, number): (TableId, u32), ready: &mut Vec<u8>) {
        let has_runs = self.entries > self.layout.room;
        let (columns, start) = (self.layout.columns(has_runs), ready.len());
        let checksums = self.arrange(&columns, has_runs);
        ready.reserve(BLOCK_SIZE);
        ready.put_u32(0);
        ready.put(&[if has_runs { RUNS_FORMAT } else { FORMAT }, 0]);
        ready.put_u16(self.rows.stored.len() as u16);
        ready.put_u32(self.layout.smallest[VOLUME] as u32);
        columns.iter().for_each(|column| column.put_head(ready));
        *ready = pack(&self.rows.stored, &columns, BitWriter::after(std::mem::take(ready)));
        ready.extend(checksums.into_iter().flat_map(u32::to_le_bytes));
        assert!(ready.len() - start <= BLOCK_SIZE, "the rows fit the block");
        ready.resize(start + BLOCK_SIZE, 0);
        sign(table, number, &mut ready[start..]);
        self.rows.stored.clear();
        self.rows.checksums.clear();
        (self.entries, self.bare_entries, self.layout, self.measured) = (0, 0, Layout::EMPTY, 0);
    }

    /// Gives the rows the fields that are stored. Returns the checksums that follow them.
    fn arrange(&mut self, columns: &[Column; COLUMNS], has_runs: bool) -> Vec<u32> {
        let (Rows { stored, checksums }, mut following) = (&mut self.rows, Vec::new());
        if has_runs {
            following.reserve(self.entries as usize);
            for row in stored.iter_mut().filter(|row| row.has_data()) {
                let index = following.len() as u64;
                if row.entries() == 1 {
                    following.push(row.0[CHECKSUM] as u32)
                } else {
                    following.extend(row.checksums(checksums))
                }
                (row.0[LENGTH], row.0[CHECKSUM], row.0[MORE]) = (row.entries() - 1, index, 0);
            }
        } else {
            // From the end, so that no row is overwritten before it is read.
            let (mut read, mut written) = (stored.len(), self.entries as usize);
            stored.resize(written, stored[0]);
            while read < written
                && let Some(at) = stored[..read].iter().rposition(|row| row.entries() > 1)
            {
                let run = stored[at];
                written -= read - at - 1;
                stored.copy_within(at + 1..read, written);
                (read, written) = (at, written - run.entries() as usize);
                (0..run.entries())
                    .for_each(|at| stored[written + at as usize] = run.part(at..at + 1, checksums));
            }
        }
        if self.bare_entries > 0 {
            for row in stored.iter_mut().filter(|row| !row.has_data()) {
                (SEGMENT..COLUMNS).for_each(|at| row.0[at] = columns[at].base);
            }
        }
        following
    }
}

#[multiversion(targets("x86_64+avx2+bmi2+lzcnt"))]
fn pack(rows: &[Stored], columns: &[Column; COLUMNS], mut writer: BitWriter) -> Vec<u8> {
    for (at, column) in columns.iter().enumerate() {
        match column.width {
            0 => {}
            1..=8 => put_column::<8>(&mut writer, rows, at, *column),
            9..=12 => put_column::<5>(&mut writer, rows, at, *column),
            13..=21 => put_column::<3>(&mut writer, rows, at, *column),
            22..=32 => put_column::<2>(&mut writer, rows, at, *column),
            width => writer.put_all(rows.iter().map(|row| row.0[at] - column.base), width),
        }
    }
    writer.finish()
}

/// Appends a column of which `GROUP` values fit in a word.
#[inline(always)]
fn put_column<const GROUP: usize>(
    writer: &mut BitWriter,
    rows: &[Stored],
    at: usize,
    Column { base, width }: Column,
) {
    let ((groups, rest), append) =
        (rows.as_chunks::<GROUP>(), |word: u64, value| (word << width).wrapping_add(value));
    // The bases of a whole word are subtracted at once.
    let bases = [base; GROUP].into_iter().fold(0, append);
    let word =
        |group: &[Stored; GROUP]| group.iter().map(|row| row.0[at]).rfold(0, append).wrapping_sub(bases);
    writer.put_all(groups.iter().map(word), width * GROUP as u32);
    writer.put_all(rest.iter().map(|row| row.0[at] - base), width);
}
