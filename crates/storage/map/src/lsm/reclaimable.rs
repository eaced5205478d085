//! Finds the range of keys whose merge would release the most space for its cost.
//!
//! The summaries of the tables tell about deleted volumes, deleted snapshots and overwrites. Where the holes and the newly
//! compressed blocks are, each flush notes in [`Hints`]. All of this is an estimate, and no result of a lookup depends on it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::record::Key;
use super::table::{Summary, Table};
use super::tree::{State, VolumeState};
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::VolumeId;

/// How little a range merge may promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effort {
    /// A sixteenth of its blocks were deleted or compressed.
    Cheap,
    /// Any were, or many count as new but may be overwrites.
    Thorough,
    /// It has any rows in a newer run.
    Exhaustive,
}

/// Ranges with holes or newly compressed blocks, by volume, first block and end. They may overlap.
#[derive(Default)]
pub(super) struct Hints(BTreeMap<(VolumeId, u64, u64), Hint>);

#[derive(Clone, Copy, Default)]
struct Hint {
    blocks: u64,
    /// The newest run that has any of them.
    run: u64,
}

impl Hints {
    /// Notes blocks. Small ranges are counted together, in buckets about as wide as a table.
    pub(super) fn add(&mut self, volume: VolumeId, blocks: Range<u64>, table_blocks: u32) {
        let (count, width) = (blocks.end - blocks.start, u64::from(table_blocks) * ROWS_PER_BLOCK);
        let own = match count < width {
            true => blocks.start / width * width..blocks.end.next_multiple_of(width),
            false => blocks,
        };
        self.0.entry((volume, own.start, own.end)).or_default().blocks += count;
    }

    /// Adds the hints of a new run. If there are too many, the less promising half is dropped.
    pub(super) fn absorb(&mut self, new: Self, run: u64) {
        for (key, hint) in new.0 {
            let own = self.0.entry(key).or_default();
            *own = Hint { blocks: own.blocks.saturating_add(hint.blocks), run };
        }
        if self.0.len() > MAX_HINTS {
            let mut all = Vec::from_iter(std::mem::take(&mut self.0));
            all.sort_by_key(|((_, start, end), hint)| (density(hint.blocks, end - start), hint.run));
            self.0 = all.into_iter().rev().take(MAX_HINTS / 2).collect();
        }
    }

    /// Forgets the hints of the runs before `run`.
    pub(super) fn forget_before(&mut self, run: u64) {
        self.0.retain(|_, hint| hint.run >= run);
    }

    /// The same for the hints, or their first parts, that lie among `keys`.
    pub(super) fn forget_among(&mut self, keys: &Range<Key>, run: u64) {
        let first_keys = (keys.start.0, keys.start.1, 0)..(keys.end.0, keys.end.1, 0);
        let merged = self.0.range(first_keys).filter(|(_, hint)| hint.run < run);
        for ((volume, start, end), hint) in Vec::from_iter(merged.map(|(key, hint)| (*key, *hint))) {
            self.0.remove(&(volume, start, end));
            if (volume, end) > keys.end {
                let left = u128::from(hint.blocks) * u128::from(end - keys.end.1) / u128::from(end - start);
                let own = self.0.entry((volume, keys.end.1, end)).or_default();
                *own = Hint { blocks: own.blocks.max(left as u64), run: own.run.max(hint.run) };
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Each hint's encoding, of [`HINT_BYTES`].
    pub(super) fn encode(&self) -> impl Iterator<Item = Vec<u8>> {
        self.0.iter().map(|((volume, start, end), hint)| {
            let mut bytes = Vec::new();
            bytes.put_u32(volume.0);
            [*start, *end, hint.blocks, hint.run].into_iter().for_each(|field| bytes.put_u64(field));
            bytes
        })
    }

    /// Loads one hint. Returns whether it is valid.
    pub(super) fn load(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (volume, start, end) = (VolumeId(reader.u32()?), reader.u64()?, reader.u64()?);
        self.0.insert((volume, start, end), Hint { blocks: reader.u64()?, run: reader.u64()? });
        Ok(start < end)
    }
}

/// The most promising range. Of those that promise much, it is the newest: older hints may have been merged since.
pub(super) fn best(state: &State, effort: Effort) -> Option<Range<Key>> {
    let share = |gain: u64, keys: &Range<Key>| {
        // Only blocks that have rows cost anything.
        let rows = state.volumes.get(&keys.start.0).map_or(1, VolumeState::counted);
        density(gain, rows.min(keys.end.1 - keys.start.1))
    };
    let hints = state.hints.0.iter().map(|(&(volume, start, end), hint)| {
        let keys = (volume, start)..(volume, end);
        ((share(hint.blocks, &keys).clamp(MIN_THOROUGH, 4 * MIN_CHEAP), hint.run), keys)
    });
    let oldest = state.oldest_job().and_then(|job| job.inputs.first().copied());
    let tables = state.runs.iter().enumerate().flat_map(|(position, run)| {
        let is_newer = position > 0 && oldest != Some(run.number);
        let extents =
            run.tables().iter().flat_map(|table| table.meta.extents().map(move |extent| (table, extent)));
        extents.filter_map(move |(table, (summary, keys))| {
            let share = match gain(state, (table, summary), is_newer, effort) {
                0 if effort == Effort::Exhaustive && is_newer => 0,
                0 => return None,
                gain => share(gain, &keys).min(2 * MIN_CHEAP),
            };
            Some(((share, 0), run.parts(keys).next()?))
        })
    });
    let min = [MIN_CHEAP, MIN_THOROUGH, 0][effort as usize];
    let candidates = hints.chain(tables).filter(|((share, _), _)| *share >= min);
    candidates.min_by_key(|(rank, _)| std::cmp::Reverse(*rank)).map(|(_, keys)| keys)
}

/// An estimate of the blocks that merging a volume's rows in a table releases.
fn gain(state: &State, (table, summary): (&Table, &Summary), is_newer: bool, effort: Effort) -> u64 {
    let Some(volume) = state.volumes.get(&summary.volume) else { return u64::MAX };
    let overwrites = if is_newer { summary.counted } else { 0 };
    // Deletions from before the tree was opened are not known.
    let is_unknown = effort > Effort::Cheap && table.meta.id.0 < state.first_new_table;
    let has_lost_snapshot = table.meta.id.0 < volume.snapshot_dropped_at || is_unknown;
    let of_snapshot = (summary.older + overwrites / 2).div_ceil(volume.history.snapshots.len() as u64 + 1);
    // Every overwrite of a compressed block counts as new.
    let of_overwrites = if volume.savings > 0 {
        overwrites
    } else {
        u64::from(effort > Effort::Cheap) * overwrites.div_ceil(8)
    };
    u64::from(has_lost_snapshot) * of_snapshot + of_overwrites
}

/// `gain` as a share of `blocks`, where [`WHOLE`] is all.
fn density(gain: u64, blocks: u64) -> u64 {
    (u128::from(gain.min(blocks.max(1))) * u128::from(WHOLE) / u128::from(blocks.max(1))) as u64
}

const WHOLE: u64 = 1 << 20;
const MIN_CHEAP: u64 = WHOLE / 16;
const MIN_THOROUGH: u64 = WHOLE / 512;
/// A typical lower bound on the rows in a block of a table.
pub(super) const ROWS_PER_BLOCK: u64 = 256;
const MAX_HINTS: usize = 1 << 16;
pub(super) const HINT_BYTES: usize = 36;
