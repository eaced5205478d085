//! The computation of a flush or merge step: decodes the inputs, resolves their records, and encodes the output.
//!
//! A [`Merger`] owns everything that it uses, so it can run on an I/O thread. It stops whenever it needs something
//! from the tree or the storage, and [`super::merge`] provides that.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use gemel_array::Location;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

use super::block;
use super::block::{BlockBuilder, Rows, Stored};
use super::cache::BlockKey;
use super::index::Index;
use super::reclaimable::Hints;
use super::record::{END_OF_KEYS, History, Key, LogRecord, Resolved, Row, resolve, resolve_chain};
use super::storage::TableId;
use super::sweep::PlainSink;
use super::sweep::{Blocks, Group, Missing, Source, Sweep};
use super::table::{TableBuilder, TableMeta};
use crate::MapValue;

/// A flush or merge step in progress.
pub(super) struct Merger {
    sweep: Sweep<Arc<TableMeta>>,
    limits: Limits,
    pub(super) loaded: Loaded,
    pub(super) builder: TableBuilder,
    /// Each volume's snapshots as of when the step reached it; `None` if the volume was deleted.
    pub(super) histories: BTreeMap<VolumeId, Option<History>>,
    holes: BTreeMap<VolumeId, HoleAnswers>,
    group: Group,
    /// Whether `group` has yet to be added to the table.
    has_group: bool,
    found: Resolved,
    keys: u64,
    /// Locations that the output no longer references.
    pub(super) lost: Vec<Location>,
    /// How many of them are in another segment than the one before. Only those are expensive to release.
    lost_breaks: usize,
    /// The change in each volume's count of used blocks, and in the savings of its tables.
    pub(super) counted: BTreeMap<VolumeId, i64>,
    pub(super) savings: BTreeMap<VolumeId, i64>,
    pub(super) forgot_holes: bool,
    /// In a flush: the holes and the moves that compress, which release space once they are merged.
    pub(super) hints: Hints,
    /// In a range merge: the key from which it takes only the rows of the oldest run.
    pub(super) closed_at: Option<Key>,
}

/// What a step may drop, and where it ends.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// No older records exist outside the inputs.
    pub(super) is_all: bool,
    /// The data blocks of a full table.
    pub(super) table_blocks: u32,
    pub(super) kind: Kind,
    /// A block that has a row of its own keeps one if it becomes a hole.
    pub(super) splits_holes: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Writes as many tables as it needs.
    Flush,
    /// Ends after one table.
    Step,
    /// Takes the rows of newer runs from this key on, for about one table, and all rows of its oldest source.
    Range(Key),
}

/// Why a merger has stopped.
pub(super) enum Need {
    /// Add this to [`Merger::loaded`].
    Read(Missing<Arc<TableMeta>>),
    /// Add this volume to [`Merger::histories`].
    History(VolumeId),
    /// Call [`Merger::answer_hole`].
    Hole(VolumeId, Version),
    /// Let other work run, and take the builder's complete blocks if there are enough.
    Pause,
    /// Finish the table, and replace the builder.
    NextTable,
    /// Finish the table. The step has covered the keys before this one.
    End(Key),
}

/// The last version of a volume for which holes may be purged, and the last for which they may not.
#[derive(Default)]
struct HoleAnswers {
    yes: Option<Version>,
    no: Option<Version>,
}

impl Merger {
    pub(super) fn new(sources: Vec<Source<Arc<TableMeta>>>, builder: TableBuilder, limits: Limits) -> Self {
        let (loaded, histories, holes, group, found, lost, counted) = Default::default();
        let (sweep, has_group, keys, forgot_holes) = (Sweep::new(sources), false, 0, false);
        Self {
            sweep,
            limits,
            loaded,
            builder,
            histories,
            holes,
            group,
            has_group,
            found,
            keys,
            lost,
            lost_breaks: 0,
            counted,
            savings: BTreeMap::new(),
            forgot_holes,
            hints: Hints::default(),
            closed_at: None,
        }
    }

    /// Works until it needs something, or has done as much as `blocks` blocks take.
    pub(super) fn advance(&mut self, blocks: u32) -> Need {
        let end = self.builder.blocks() + blocks;
        for _ in 0..blocks * GROUPS_PER_BLOCK {
            if let Err(need) = self.next_group().and_then(|()| self.take_group()) {
                return need;
            }
            self.has_group = false;
            self.keys += 1 + self.take_plain();
            if self.builder.blocks() >= end {
                break;
            }
        }
        Need::Pause
    }

    /// Continues after [`Need::End`] with sources of higher keys.
    pub(super) fn continue_with(&mut self, sources: Vec<Source<Arc<TableMeta>>>) {
        self.sweep = Sweep::new(sources);
    }

    /// Records whether a hole of this version may be purged, because no data that it hides can reappear.
    pub(super) fn answer_hole(&mut self, volume: VolumeId, version: Version, may_forget: bool) {
        let answers = self.holes.entry(volume).or_default();
        *(if may_forget { &mut answers.yes } else { &mut answers.no }) = Some(version);
    }

    fn next_group(&mut self) -> Result<(), Need> {
        if self.has_group {
            return Ok(());
        }
        let Limits { table_blocks, kind, .. } = self.limits;
        let is_full = self.builder.blocks() >= table_blocks;
        let is_long = self.keys >= u64::from(table_blocks) * KEYS_PER_BLOCK
            || self.lost_breaks + self.lost.len() / 8 >= MAX_LOST;
        match kind {
            Kind::Step if is_full || is_long => {
                return Err(self.sweep.position(&self.loaded).map_or_else(Need::Read, Need::End));
            }
            Kind::Range(start) if (is_full || is_long) && self.closed_at.is_none() => {
                let position = self.sweep.position(&self.loaded).map_err(Need::Read)?;
                if position > start {
                    self.sweep.keep_only_oldest();
                    self.closed_at = Some(position);
                }
            }
            _ => {}
        }
        if is_full {
            return Err(Need::NextTable);
        }
        self.has_group = self.sweep.step(&self.loaded, &mut self.group).map_err(Need::Read)?;
        if self.has_group { Ok(()) } else { Err(Need::End(END_OF_KEYS)) }
    }

    /// Resolves the records of the group, and adds the survivors to the table. Changes nothing if it needs something.
    fn take_group(&mut self) -> Result<(), Need> {
        let Group { volume, start, end, .. } = self.group;
        let Some(history) = self.histories.get(&volume).ok_or(Need::History(volume))? else {
            self.take_deleted();
            return Ok(());
        };
        resolve(&mut self.group.records, history, self.limits.is_all, &mut self.found);
        let forgotten = self.purgeable_holes(volume)?;
        self.forgot_holes |= forgotten > 0;
        if mutant::is(Mutant::HoleForgottenOverHistory) && self.limits.is_all {
            self.found.kept.pop_if(|kept| !kept.is_mapped());
        }
        self.release();
        let sum = |records: &[LogRecord]| records.iter().map(LogRecord::savings).sum::<i64>();
        let is_flush = self.limits.kind == Kind::Flush;
        let savings = sum(&self.found.kept) - if is_flush { 0 } else { sum(&self.group.records) };
        if savings != 0 {
            *self.savings.entry(volume).or_default() += savings;
        }
        let releases = |kept: &LogRecord| !kept.is_mapped() || kept.is_move && kept.value.is_compressed();
        if is_flush && self.found.kept.iter().any(releases) {
            self.hints.add(volume, start..end, self.limits.table_blocks);
        }
        if self.found.counted != 0 {
            *self.counted.entry(volume).or_default() += self.found.counted;
        }
        let newest = self.found.kept.iter().rposition(|kept| !kept.is_move);
        let is_apart = self.limits.splits_holes && self.sweep.has_own_row();
        for (index, record) in self.found.kept.iter().enumerate().skip(forgotten) {
            let is_older =
                !record.is_move && record.is_mapped() && newest.is_some_and(|newest| index < newest);
            is_apart.then(|| self.builder.end_holes());
            self.builder.push(Row { volume, start, end, order: 0, record: *record }, is_older);
            is_apart.then(|| self.builder.end_holes());
        }
        Ok(())
    }

    /// Drops the records of a deleted volume, unless a range merge has released enough.
    fn take_deleted(&mut self) {
        let Group { volume, start, end, ref records } = self.group;
        if self.closed_at.is_some() {
            return records
                .iter()
                .for_each(|&record| self.builder.push(Row { volume, start, end, order: 0, record }, false));
        }
        self.found.lost.clear();
        self.found.lost.extend(records.iter().filter_map(LogRecord::place));
        self.release();
    }

    fn release(&mut self) {
        for place in self.found.lost.drain(..) {
            self.lost_breaks +=
                usize::from(self.lost.last().is_none_or(|last| last.segment() != place.segment()));
            self.lost.push(place);
        }
    }

    /// How many of the oldest surviving records are holes that may be purged.
    fn purgeable_holes(&self, volume: VolumeId) -> Result<usize, Need> {
        let mut count = 0;
        let holes = self.found.kept.iter().take_while(|kept| kept.value == MapValue::Hole && !kept.is_move);
        for hole in holes.map(|kept| kept.version).filter(|_| self.limits.is_all) {
            match self.holes.get(&volume) {
                Some(HoleAnswers { no: Some(no), .. }) if no.is_covered_by(hole) => break,
                Some(HoleAnswers { yes: Some(yes), .. }) if hole.is_covered_by(*yes) => count += 1,
                _ => return Err(Need::Hole(volume, hole)),
            }
        }
        Ok(count)
    }

    /// Takes the next blocks of the group's volume that are simple to resolve, until the table's block is full. Returns their number.
    fn take_plain(&mut self) -> u64 {
        let (volume, limits) = (self.group.volume, self.limits);
        let history = self.histories.get(&volume).filter(|_| self.builder.blocks() < limits.table_blocks);
        let Some(Some(history)) = history else { return 0 };
        let (block, lost) = (&mut self.builder.block, &mut self.found.lost);
        let plain = Plain { block, limits, history, lost, taken: 0, counted: 0, savings: 0 };
        let Plain { taken, counted, savings, .. } = sweep_plain(&mut self.sweep, &mut self.group, plain);
        self.release();
        if counted != 0 {
            *self.counted.entry(volume).or_default() += counted;
        }
        if savings != 0 {
            *self.savings.entry(volume).or_default() += savings;
        }
        taken
    }
}

/// Resolves the blocks of the sweep's fast path.
struct Plain<'a> {
    block: &'a mut BlockBuilder,
    limits: Limits,
    history: &'a History,
    lost: &'a mut Vec<Location>,
    taken: u64,
    counted: i64,
    savings: i64,
}

#[multiversion::multiversion(targets("x86_64+avx2+bmi2+lzcnt"))]
fn sweep_plain<'a>(sweep: &mut Sweep<Arc<TableMeta>>, group: &mut Group, mut plain: Plain<'a>) -> Plain<'a> {
    sweep.take_plain(group.volume, &mut group.records, &mut plain);
    plain
}

impl PlainSink for Plain<'_> {
    #[inline(always)]
    fn take_alone(&mut self, row: &Stored, checksums: &[u32]) -> bool {
        let is_taken = (row.counts() || !self.limits.is_all) && self.block.push(row, checksums);
        self.taken += if is_taken { row.entries() } else { 0 };
        is_taken
    }

    #[inline(always)]
    fn take_entries(&mut self, rows: &[Stored], is_alone: impl Fn(&Stored, &Stored) -> bool) -> usize {
        let is_all = self.limits.is_all;
        let count = self.block.push_entries(
            rows,
            #[inline(always)]
            |row, next| is_alone(row, next) && (row.counts() || !is_all),
        );
        self.taken += count as u64;
        count
    }

    #[inline(always)]
    fn take_together(&mut self, records: &[LogRecord], last: &Stored, checksums: &[u32]) -> bool {
        let (mut savings, entries) = (0, last.entries());
        let resolved = match records {
            [only] if !only.is_move => {
                let record = only.alone(self.limits.is_all);
                if record.place().is_some_and(Location::is_packed) {
                    savings =
                        record.savings() - if self.limits.kind == Kind::Flush { 0 } else { only.savings() };
                }
                Some((record, i64::from(record.counts) - i64::from(only.counts)))
            }
            _ => resolve_chain(records, self.history, self.limits.is_all),
        };
        let Some((kept, counted)) = resolved else { return false };
        if !self.block.push(&last.with_flags(kept.is_move, kept.counts), checksums) {
            return false;
        }
        for place in records[..records.len() - 1].iter().filter_map(LogRecord::place) {
            self.lost.push(place);
            (1..entries as u32).for_each(|row| self.lost.push(place.down(row)));
        }
        self.taken += entries;
        self.counted += counted * entries as i64;
        self.savings += savings;
        true
    }
}

/// The blocks that were read ahead, and the indexes.
#[derive(Default)]
pub(super) struct Loaded {
    /// Each is used once, and removed then.
    pub(super) blocks: RefCell<HashMap<BlockKey, Bytes>>,
    pub(super) indexes: HashMap<TableId, Arc<Index>>,
    /// A block was intact but could not be decoded.
    pub(super) is_invalid: Cell<bool>,
}

impl Blocks<Arc<TableMeta>> for Loaded {
    const READ_AHEAD: u32 = 32;

    fn rows(&self, table: &Arc<TableMeta>, number: u32) -> Option<Arc<Rows>> {
        let rows = block::decode(&self.blocks.borrow_mut().remove(&(table.id, number))?);
        self.is_invalid.set(self.is_invalid.get() || rows.is_none());
        rows.map(Arc::new)
    }

    fn index(&self, table: &Arc<TableMeta>) -> Option<Arc<Index>> {
        self.indexes.get(&table.id).cloned()
    }
}

/// The groups that take as long to resolve one by one as a block on the fast path.
const GROUPS_PER_BLOCK: u32 = 96;

/// Maximum keys that a step scans per block of its table. This ends a step that drops most of its input.
const KEYS_PER_BLOCK: u64 = 4096;
/// Maximum scattered locations that a step releases, for example after a volume was deleted. They are processed without yielding.
const MAX_LOST: usize = 1 << 20;
