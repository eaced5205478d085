//! Reads that need a missing disk.
//!
//! Reconstructing a run takes the same rows of all other disks, and a large read wants most of those rows anyway. So
//! all rows that a read needs are fetched once, concurrently.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::geometry::{MAX_SLOTS, StripeLayout};
use gemel_array::parity::{self, Reconstruction};
use gemel_array::superblock::LogKey;
use gemel_array::{Array, Location, MemberSet, SegmentIndex, Slot};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::compute;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::narrow;
use gemel_format::runs::{Run, Source};

use super::BlockReader;
use super::plan::{Part, RunData};
use crate::base::statistics::add;

/// Whether any of the runs is on a missing disk.
pub(super) fn is_needed(array: &Array, parts: &[Part]) -> bool {
    let lacks_disk = |run: &Run| matches!(run.source, Source::Rows { place, .. } if lacks(array, place));
    !array.is_whole() && parts.iter().any(|part| part.is_missing() && lacks_disk(&part.run))
}

fn lacks(array: &Array, place: Location) -> bool {
    array.lacks_column(place.slot(), place.segment())
}

impl BlockReader {
    /// Fetches the missing parts, except those that are compressed or need repair block by block.
    pub(super) async fn reconstruct_runs(&self, parts: &mut [Part]) {
        let array = &self.env.array;
        let plan = |run: &Run| {
            let Source::Rows { place, checksums } = &run.source else { return None };
            let (segment, own) = (place.segment(), MemberSet::EMPTY.with(place.slot()));
            let members = if lacks(array, *place) { self.segments.get(segment).members } else { own };
            let missing = members.iter().filter(|slot| array.lacks_column(*slot, segment));
            Some(Wanted {
                place: *place,
                stripe: array.parity().stripe(segment, members.union(own), 0),
                inputs: missing.fold(members, MemberSet::without),
                narrow_key: narrow::are_possible(array, members).then(|| array.log_key()),
                checksums: checksums.to_vec(),
            })
        };
        let wanted: Vec<Option<Wanted>> =
            parts.iter().map(|part| part.is_missing().then_some(&part.run).and_then(plan)).collect();
        let fetch = async |(column, rows): (Column, Range<u32>)| {
            let data = array.read_rows(column.0, column.1, rows.start, rows.len() as u32).await;
            ((column, rows.start), data.ok().map(|data| data.freeze()))
        };
        let fetched: Fetched = join_all(ranges(&wanted).into_iter().map(fetch)).await.into_iter().collect();
        let (bytes, buffers) = (fetched.values().flatten().map(Bytes::len).sum(), array.buffers().clone());
        let key = array.block_key().clone();
        let assemble = move || {
            Vec::from_iter(wanted.iter().map(|run| {
                run.as_ref()
                    .and_then(|run| Some((run.assemble(&fetched, &key, &buffers)?, run.is_reconstructed())))
            }))
        };
        let data = compute(&*self.env.runtime, bytes, assemble).await;
        for (part, found) in parts.iter_mut().zip(data) {
            let Some((data, is_reconstructed)) = found else { continue };
            part.data = Some(Ok(RunData::Slices(vec![data])));
            let blocks = if is_reconstructed { part.run.count.into() } else { 0 };
            add(&self.env.statistics.rebuilt_blocks, blocks);
            add(&array.counters().reconstructed_rows, blocks);
        }
    }
}

type Column = (SegmentIndex, Slot);
/// The rows that were read, by column and first row.
type Fetched = BTreeMap<(Column, u32), Option<Bytes>>;

/// A run, which follows from the same rows on the disks in `inputs`.
struct Wanted {
    place: Location,
    /// The layout of its rows, unless they are narrow stripes.
    stripe: StripeLayout,
    inputs: MemberSet,
    /// The log key, if a row can be a narrow stripe. That has fewer inputs, so its run is left to the caller.
    narrow_key: Option<LogKey>,
    checksums: Vec<Crc32>,
}

impl Wanted {
    fn is_reconstructed(&self) -> bool {
        !self.inputs.contains(self.place.slot())
    }

    fn assemble(&self, fetched: &Fetched, key: &BlockKey, buffers: &BufferPool) -> Option<Bytes> {
        let (own, length) = (self.place.slot(), self.checksums.len() * BLOCK_SIZE);
        let input = |slot| {
            let ((_, first), data) =
                fetched.range(..=((self.place.segment(), slot), self.place.row())).next_back()?;
            let start = (self.place.row() - first) as usize * BLOCK_SIZE;
            Some(data.as_ref()?.slice(start..start + length))
        };
        let is_good = |data: &[u8]| key.matches_all(data, &self.checksums);
        if !self.is_reconstructed() {
            return input(own).filter(|data| is_good(data));
        }
        let mut inputs = [const { None }; MAX_SLOTS];
        self.inputs.iter().for_each(|slot| inputs[slot.index()] = input(slot));
        let column = |slot: Slot| inputs[slot.index()].as_deref();
        if self.narrow_key.is_some_and(|key| narrow::may_be_among((self.stripe, own), key, column)) {
            return None;
        }
        let mut data = buffers.get(length);
        (parity::reconstruct((self.stripe, own), column, &mut data, is_good) == Reconstruction::Good)
            .then(|| data.freeze())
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
