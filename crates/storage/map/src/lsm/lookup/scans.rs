//! The lookups that scan a range of keys in all runs at once. Each attempt does a bounded amount of work, and says where to
//! continue.

use std::rc::Rc;

use gemel_array::SegmentIndex;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::Changes;

use super::{Attempt, ROWS_PER_CALL, Stop};
use crate::View;
use crate::lsm::Entries;
use crate::lsm::record::{Key, LogRecord, Resolved, resolve, shown_at};
use crate::lsm::storage::TableStorage;
use crate::lsm::sweep::{Group, Source, Sweep};
use crate::lsm::table::Table;
use crate::lsm::tree::State;

/// Versions of blocks that may be in a segment, and the key at which to continue.
type Candidates = (Vec<(VolumeId, u64, Version)>, Option<Key>);

impl<S: TableStorage> Attempt<'_, S> {
    /// A sweep over all records starting at a key, with about `memtable_rows` rows of each memtable. Also returns the
    /// key before which it is complete.
    fn sweep(
        &self,
        state: &State,
        from: Key,
        memtable_rows: usize,
        is_wanted: impl Fn(&Table) -> bool,
    ) -> (Sweep<Rc<Table>>, Key) {
        // Nothing of the next volume is read, because its rows may be damaged.
        let end = (VolumeId(from.0.0.saturating_add(1)), 0);
        let (mut until, mut sources) = (end, Vec::new());
        for run in &state.runs {
            let start = run.from.max(from);
            let passed = run.tables().partition_point(|table| table.meta.last < start);
            let here: Vec<Rc<Table>> = run.tables()[passed..]
                .iter()
                .take_while(|table| table.meta.first < until)
                .filter(|table| is_wanted(table))
                .take(TABLES_PER_RUN + 1)
                .cloned()
                .collect();
            if let Some(behind) = here.get(TABLES_PER_RUN) {
                until = until.min(behind.meta.first);
            }
            if let Some(behind) = run.parts(start..end).nth(PARTS_PER_RUN) {
                until = until.min(behind.start);
            }
            sources.push(Source::of_run(here, run.parts(start..end).take(PARTS_PER_RUN)));
        }
        for memtable in state.memtables().rev() {
            let (rows, end) = memtable.rows_from(from, memtable_rows);
            until = until.min(end);
            sources.push(Source::of_rows(rows));
        }
        (Sweep::new(sources), until)
    }

    /// How many blocks starting at `address` have the same allocation state in a view of one volume, and that state;
    /// `None` if the view has no entries for them.
    pub(super) fn alike(
        &self,
        state: &State,
        (view, floor): (View, Option<Version>),
        address: u64,
    ) -> Result<(u64, Option<bool>), Stop> {
        let from = (view.volume, address);
        let Some(volume_state) = state.volumes.get(&view.volume) else {
            return Ok((u64::MAX - address, None));
        };
        let (mut sweep, until) = self.sweep(state, from, ROWS_PER_QUERY, |_| true);
        let mut until = behind(until, view.volume);
        for (suspect, through) in state.damage.suspect_among(view.volume, address..u64::MAX) {
            if suspect.start == address {
                self.require_newer(state, from, view.at, through)?;
            }
            until = until.min(suspect.start.max(address + 1));
        }
        let (mut group, mut found) = (Group::default(), Resolved::default());
        let (mut end, mut first) = (address, None);
        let mut goes_on = |shown: Option<bool>| *first.get_or_insert(shown) == shown;
        for _ in 0..ROWS_PER_QUERY {
            let has_more = match sweep.step(&self.pins, &mut group) {
                Ok(has_more) => has_more && group.volume == view.volume && group.start < until,
                Err(missing) if end == address => return Err(self.stop(missing, from)),
                // The caller may not need more than this.
                Err(_) => break,
            };
            let start = if has_more { group.start } else { until };
            if start > end {
                if !goes_on(None) {
                    break;
                }
                end = start;
            }
            if !has_more {
                break;
            }
            resolve(&mut group.records, &volume_state.history, true, &mut found);
            let shown = shown_at(&found.kept, view.at).filter(|shown| Some(shown.version) > floor);
            if !goes_on(shown.map(LogRecord::is_mapped)) {
                break;
            }
            end = group.end.min(until);
        }
        Ok((end - address, first.flatten()))
    }

    pub(super) fn changed_since(
        &self,
        state: &State,
        from: Key,
        (since, at): (Version, Version),
        limit: usize,
    ) -> Result<Changes, Stop> {
        let (volume, mut address) = from;
        let mut changes = Changes::default();
        let Some(volume_state) = state.volumes.get(&volume) else { return Ok(changes) };
        let is_new =
            |table: &Table| table.meta.summary(volume).is_some_and(|summary| !summary.is_covered_by(since));
        let (mut group, mut found) = (Group::default(), Resolved::default());
        let (mut candidates, until) = self.sweep(state, from, ROWS_PER_MEMTABLE, is_new);
        let (mut passed, mut looked_at, mut records) = (0, 0, 0);
        loop {
            let stop = |missing| self.stop(missing, (volume, address));
            let has_more = candidates.step(&self.pins, &mut group).map_err(stop)?;
            if !has_more || group.volume != volume || (volume, group.start) >= until {
                if until.0 == volume {
                    changes.next = Some(BlockAddress(until.1.max(address)));
                }
                return Ok(changes);
            }
            if group.end <= address || group.records.iter().all(|one| one.version.is_covered_by(since)) {
                passed += 1;
                if passed >= MAX_SKIPPED_ROWS {
                    changes.next = Some(BlockAddress(group.end.min(behind(until, volume)).max(address)));
                    return Ok(changes);
                }
                continue;
            }
            address = group.start.max(address);
            // Starting a sweep costs as much as continuing one for a while, and changed blocks tend to be clustered.
            let end = group.end.max(address.saturating_add(BLOCKS_PER_SWEEP));
            let rows = usize::try_from(end - address)
                .map_or(ROWS_PER_MEMTABLE, |blocks| blocks.min(ROWS_PER_MEMTABLE));
            let (mut all, all_until) = self.sweep(state, (volume, address), rows, |_| true);
            while address < end {
                let stop = |missing| self.stop(missing, (volume, address));
                if (volume, address) >= all_until || looked_at >= ROWS_PER_CALL || records > 4 * ROWS_PER_CALL
                {
                    changes.next = Some(BlockAddress(address));
                    return Ok(changes);
                }
                if !all.step(&self.pins, &mut group).map_err(stop)? || group.volume != volume {
                    break;
                }
                looked_at += 1;
                records += group.records.len();
                let (first, last) =
                    (group.start.max(address), group.end.min(end).min(behind(all_until, volume)));
                resolve(&mut group.records, &volume_state.history, true, &mut found);
                let shown = shown_at(&found.kept, at).filter(|entry| !entry.version.is_covered_by(since));
                if let Some(entry) = shown.filter(|_| first < last)
                    && !push_run(&mut changes, (first, last), entry, limit)
                {
                    return Ok(changes);
                }
                address = last.max(address);
            }
        }
    }

    pub(super) fn entries_from(&self, state: &State, from: Key) -> Result<Entries, Stop> {
        let (mut sweep, until) = self.sweep(state, from, ROWS_PER_MEMTABLE, |_| true);
        let (mut group, mut found, mut entries) = (Group::default(), Resolved::default(), Vec::new());
        loop {
            let stop = |missing| self.stop(missing, from);
            let position = sweep.position(&self.pins).map_err(stop)?;
            if position >= until || entries.len() >= ROWS_PER_CALL {
                let next = position.min(until);
                let is_end = next.0.0 == u32::MAX || state.volumes.range(next.0..).next().is_none();
                return Ok((entries, (!is_end).then_some(next)));
            }
            sweep.step(&self.pins, &mut group).map_err(stop)?;
            let Some(volume_state) = state.volumes.get(&group.volume) else { continue };
            resolve(&mut group.records, &volume_state.history, true, &mut found);
            let blocks = group.start..group.end.min(behind(until, group.volume));
            entries.extend(found.kept.iter().map(|kept| (group.volume, blocks.clone(), kept.entry())));
        }
    }

    pub(super) fn candidates_in(
        &self,
        state: &State,
        from: Key,
        segment: SegmentIndex,
    ) -> Result<Candidates, Stop> {
        let (mut sweep, until) = self.sweep(state, from, ROWS_PER_MEMTABLE, |_| true);
        let (mut group, mut found) = (Group::default(), Vec::new());
        let mut rows = 0;
        loop {
            let stop = |missing| self.stop(missing, from);
            let position = sweep.position(&self.pins).map_err(stop)?;
            if position >= until || rows >= ROWS_PER_CALL {
                let next = position.min(until);
                let is_end = next.0.0 == u32::MAX || state.volumes.range(next.0..).next().is_none();
                return Ok((found, (!is_end).then_some(next)));
            }
            sweep.step(&self.pins, &mut group).map_err(stop)?;
            rows += 1;
            for record in &group.records {
                if record.place().is_some_and(|place| place.segment() == segment) {
                    found.push((group.volume, group.start, record.version));
                }
            }
            found.dedup();
        }
    }
}

fn behind(until: Key, volume: VolumeId) -> u64 {
    if until.0 == volume { until.1 } else { u64::MAX }
}

/// Adds blocks of one version, extending the previous run if they continue it. Returns whether they fit within `limit`.
fn push_run(changes: &mut Changes, (first, last): (u64, u64), entry: &LogRecord, limit: usize) -> bool {
    let is_mapped = entry.is_mapped();
    if !changes.push(BlockAddress(first), entry.version, is_mapped, limit) {
        return false;
    }
    if let Some(run) = changes.runs.last_mut() {
        run.count += last - first - 1;
    }
    true
}

/// Maximum tables of a run that one call scans.
const TABLES_PER_RUN: usize = 64;
/// The same for the parts of a run between its gaps.
const PARTS_PER_RUN: usize = 16;
const ROWS_PER_MEMTABLE: usize = 1024;
/// Rows that one allocation query scans and takes from each memtable. It is small because runs may be single blocks.
const ROWS_PER_QUERY: usize = 64;
/// Blocks that are examined together, starting at one that may have changed.
const BLOCKS_PER_SWEEP: u64 = 64;
/// Maximum unchanged rows that one query for changes skips.
const MAX_SKIPPED_ROWS: usize = 8192;
