//! Reads that need a missing disk.
//!
//! Reconstructing a run takes the same rows of all other disks, and a large read wants most of those rows anyway. So
//! all rows that a read needs are fetched once, concurrently.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures::future::join_all;

use super::narrow;
use super::read::has_checksums;
use super::runs::{Run, Source};
use super::shared::Shared;
use super::statistics::add;
use gemel_array::superblock::LogKey;
use gemel_array::{Array, Location, MemberSet, SegmentIndex, Slot, parity};
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::compute;
use gemel_base::units::BLOCK_SIZE;

/// Whether any of the runs is on a missing disk.
pub(super) fn is_needed(array: &Array, runs: &[Run]) -> bool {
    let is_missing = |run: &Run| matches!(run.source, Source::Rows { place, .. } if lacks(array, place));
    !array.is_whole() && runs.iter().any(is_missing)
}

fn lacks(array: &Array, place: Location) -> bool {
    array.lacks_column(place.slot(), place.segment())
}

/// The verified data of each run. `None` for a run that has no rows, or that needs repair block by block.
pub(super) async fn read(shared: &Shared, runs: &[Run]) -> Vec<Option<Bytes>> {
    let array = &shared.array;
    let plan = |run: &Run| {
        let Source::Rows { place, checksums } = &run.source else { return None };
        let inputs = match lacks(array, *place) {
            true => shared.segments.get(place.segment()).members.without(place.slot()),
            false => MemberSet::EMPTY.with(place.slot()),
        };
        let narrow_key = narrow::are_possible(array, inputs.with(place.slot())).then(|| array.log_key());
        Some(Wanted { place: *place, inputs, narrow_key, checksums: checksums.clone() })
    };
    let wanted: Vec<Option<Wanted>> = runs.iter().map(plan).collect();
    let fetch = async |(column, rows): (Column, Range<u32>)| {
        let data = array.read_rows(column.0, column.1, rows.start, rows.len() as u32).await;
        ((column, rows.start), data.ok().map(|data| data.freeze()))
    };
    let fetched: Fetched = join_all(ranges(&wanted).into_iter().map(fetch)).await.into_iter().collect();
    let reconstructed: Vec<bool> =
        wanted.iter().map(|run| run.as_ref().is_some_and(Wanted::is_reconstructed)).collect();
    let (bytes, buffers) = (fetched.values().flatten().map(Bytes::len).sum(), array.buffers().clone());
    let assemble =
        move || Vec::from_iter(wanted.iter().map(|run| run.as_ref()?.assemble(&fetched, &buffers)));
    let data = compute(&*shared.runtime, bytes, assemble).await;
    for (data, _) in data.iter().zip(reconstructed).filter(|(_, is_reconstructed)| *is_reconstructed) {
        let blocks = data.as_ref().map_or(0, |data| (data.len() / BLOCK_SIZE) as u64);
        add(&shared.statistics.rebuilt_blocks, blocks);
        add(&array.counters().reconstructed_rows, blocks);
    }
    data
}

type Column = (SegmentIndex, Slot);
/// The rows that were read, by column and first row.
type Fetched = BTreeMap<(Column, u32), Option<Bytes>>;

/// A run, which is the XOR of the same rows on the disks in `inputs`.
struct Wanted {
    place: Location,
    inputs: MemberSet,
    /// The log key, if a row can be a narrow stripe. That has fewer inputs, so its run is left to the caller.
    narrow_key: Option<LogKey>,
    checksums: Vec<Crc32>,
}

impl Wanted {
    fn is_reconstructed(&self) -> bool {
        !self.inputs.contains(self.place.slot())
    }

    fn assemble(&self, fetched: &Fetched, buffers: &BufferPool) -> Option<Bytes> {
        let mut inputs = self.inputs.iter().map(|slot| {
            let ((_, first), data) =
                fetched.range(..=((self.place.segment(), slot), self.place.row())).next_back()?;
            let start = (self.place.row() - first) as usize * BLOCK_SIZE;
            let rows = data.as_ref()?.slice(start..start + self.checksums.len() * BLOCK_SIZE);
            let members = self.inputs.with(self.place.slot());
            let is_narrow = self.narrow_key.is_some_and(|key| narrow::has_header(&rows, key, members));
            (!is_narrow).then_some(rows)
        });
        let mut data = inputs.next()??;
        if self.inputs.width() > 1 {
            let mut sum = buffers.copy_of(&data);
            for input in inputs {
                parity::xor_into(&mut sum, &input?);
            }
            data = sum.freeze();
        }
        has_checksums(&data, &self.checksums).then_some(data)
    }
}

/// The rows to read. Ranges that overlap or touch are joined.
fn ranges(wanted: &[Option<Wanted>]) -> Vec<(Column, Range<u32>)> {
    let of_run = |run: &Wanted| {
        let (segment, rows) =
            (run.place.segment(), run.place.row()..run.place.row() + run.checksums.len() as u32);
        run.inputs.iter().map(move |slot| ((segment, slot), rows.clone()))
    };
    let mut ranges: Vec<_> = wanted.iter().flatten().flat_map(of_run).collect();
    ranges.sort_unstable_by_key(|(column, rows)| (*column, rows.start));
    ranges.dedup_by(|(column, rows), (previous_column, previous)| {
        let joins = column == previous_column && rows.start <= previous.end;
        if joins {
            previous.end = previous.end.max(rows.end);
        }
        joins
    });
    ranges
}
