//! Reads only the headers and the live blocks of a victim, where seeks are free.
//!
//! It gives up on anything that needs parity, and the cleaner then reads the whole segment.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};

use crate::background::Block;
use crate::batch::{BatchHeader, BatchKind, Content};
use crate::headers::HeaderSearch;
use crate::log::Item;
use crate::segments::Segment;
use gemel_array::geometry::StripeLayout;
use gemel_array::{Array, Location, MemberSet, SegmentIndex, Slot};
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

/// A pinned victim.
pub(super) struct Victim<'a> {
    pub(super) array: &'a Array,
    pub(super) segment: SegmentIndex,
    pub(super) info: Segment,
    /// Called as the work proceeds, with numbers that add up to the blocks of the whole segment.
    pub(super) on_progress: &'a dyn Fn(usize),
}

/// The blocks that look like a segment's headers. They are not authenticated yet.
pub(super) struct HeaderBlocks {
    search: HeaderSearch,
    blocks: BTreeMap<(u32, Slot), Bytes>,
}

impl HeaderBlocks {
    /// The segment's batches, if every one has an authentic header on its own disk.
    pub(super) fn batches(&self, info: &Segment) -> Option<Vec<BatchHeader>> {
        let blocks = |slot, row| self.blocks.get(&(row, slot)).cloned();
        let mut batches: Vec<BatchHeader> = Vec::new();
        while batches.last().is_none_or(|last| last.number < info.last_batch) {
            let (row, incarnation) =
                batches.last().map_or((0, 0), |last| (last.first_row + last.height, last.incarnation));
            let accept = |header: &BatchHeader| is_of(info, header) && header.incarnation >= incarnation;
            batches.push(self.search.authentic_at(&blocks, row, &accept)?);
        }
        Some(batches)
    }
}

/// Whether the header is that of a batch of the segment. One that recovery discarded may follow the last.
pub(super) fn is_of(info: &Segment, header: &BatchHeader) -> bool {
    header.kind == BatchKind::Log && info.has_header(header) && header.number <= info.last_batch
}

impl Victim<'_> {
    /// Each header tells where the next is. So that the reads overlap, several walks begin at different rows.
    pub(super) async fn read_headers(&self) -> HeaderBlocks {
        let rows = self.array.geometry().rows;
        let part = rows.div_ceil(WALKS).max(MIN_WALK_ROWS);
        let walks = (0..rows).step_by(part as usize).map(|first| self.walk(first..rows.min(first + part)));
        let blocks = join_all(walks).await.into_iter().flatten().collect();
        HeaderBlocks { search: HeaderSearch::new(self.array, self.segment), blocks }
    }

    async fn walk(&self, rows: Range<u32>) -> Vec<((u32, Slot), Bytes)> {
        let (mut found, mut row, mut number) = (Vec::new(), rows.start, None);
        while row < rows.end && number.is_none_or(|number| number < self.info.last_batch) {
            let mut height = 1;
            if let Some((header, bytes)) = self.find_header(row, number).await {
                let blocks =
                    (0..bytes.len()).step_by(BLOCK_SIZE).map(|start| bytes.slice(start..start + BLOCK_SIZE));
                found.extend((row..).map(|row| (row, header.layout().data_slot(0))).zip(blocks));
                (height, number) = (header.height.clamp(1, rows.end - row), Some(header.number));
            }
            (self.on_progress)(height as usize * self.info.members.width() / HEADER_PART);
            row += height;
        }
        found
    }

    /// A header's disk follows from its number, which is a little above that of the `previous` batch in the segment.
    async fn find_header(&self, row: u32, previous: Option<u64>) -> Option<(BatchHeader, Bytes)> {
        let (members, mut tried) = (self.info.members, MemberSet::EMPTY);
        let guesses = previous.into_iter().flat_map(|number| {
            let slot = move |step| StripeLayout::new(members, number + step).data_slot(0);
            [1..2, 2..4].map(|steps| steps.map(slot).fold(MemberSet::EMPTY, MemberSet::with))
        });
        for slots in guesses.chain([members]) {
            let found = join_all(slots.difference(tried).iter().map(|slot| self.header_on(slot, row))).await;
            if let Some(newest) = found.into_iter().flatten().max_by_key(|(header, _)| header.incarnation) {
                return Some(newest);
            }
            tried = tried.union(slots);
        }
        None
    }

    async fn header_on(&self, slot: Slot, row: u32) -> Option<(BatchHeader, Bytes)> {
        let read = async |count| self.array.read_rows(self.segment, slot, row, count).await.ok();
        let (first, geometry) = (read(1).await?, self.array.geometry());
        let bytes = match BatchHeader::peek_blocks(&first)? as u32 {
            1 => first,
            count => read(count.min(geometry.rows - row)).await?,
        };
        let (header, _) = BatchHeader::decode(&bytes).ok()?;
        let is_here =
            header.is_within(&geometry) && (header.first_row, header.layout().data_slot(0)) == (row, slot);
        (is_here && is_of(&self.info, &header)).then(|| (header, bytes.freeze()))
    }

    /// The moves of `blocks`, in any order, if all of them pass their checksums.
    pub(super) async fn read_blocks(&self, mut blocks: Vec<Block>) -> Option<Vec<Item>> {
        blocks.sort_unstable_by_key(|block| block.place);
        // Copies share a location.
        let is_adjacent = |one: &Block, next: &Block| {
            next.place == one.place
                || (next.place == one.place.down(1) && !next.place.row().is_multiple_of(MAX_ROWS))
        };
        let all = self.array.geometry().rows as usize * self.info.members.width();
        let share = (all - all / HEADER_PART).div_ceil(blocks.len().max(1));
        let of_disk = async |own: &[Block]| {
            let mut reads = stream::iter(own.chunk_by(is_adjacent))
                .map(|run| self.read_run(run))
                .buffer_unordered(READS_PER_DISK);
            let mut moves = Vec::with_capacity(own.len());
            while let Some(read) = reads.next().await {
                let (run, data) = read?;
                (self.on_progress)(run.len() * share);
                moves.extend(run.iter().map(|block| {
                    let start = offset(run[0].place, block.place);
                    block.item(
                        Content::Moved { checksum: block.checksum },
                        Some(data.slice(start..start + BLOCK_SIZE)),
                    )
                }));
            }
            Some(moves)
        };
        let disks = blocks.chunk_by(|one, other| one.place.slot() == other.place.slot());
        let moves: Option<Vec<_>> = join_all(disks.map(of_disk)).await.into_iter().collect();
        Some(moves?.into_iter().flatten().collect())
    }

    async fn read_run<'a>(&self, run: &'a [Block]) -> Option<(&'a [Block], Bytes)> {
        let (first, last) = (run[0].place, run[run.len() - 1].place);
        (first.segment() == self.segment && last.is_within(&self.array.geometry())).then_some(())?;
        let expected: Arc<[(usize, Crc32)]> = run
            .iter()
            .map(|block| (offset(first, block.place), block.checksum.bind(&block.identity)))
            .collect();
        let is_good = move |data: &[u8]| {
            expected.iter().all(|(start, checksum)| Crc32::of(&data[*start..][..BLOCK_SIZE]) == *checksum)
        };
        let (column, rows) = ((self.segment, first.slot()), (first.row(), last.row() - first.row() + 1));
        let read = self.array.read_rows_inspected(column, rows, Box::new(move |data| is_good(data))).await;
        read.ok().filter(|(_, is_good)| *is_good).map(|(data, _)| (run, data.freeze()))
    }
}

fn offset(first: Location, place: Location) -> usize {
    (place.row() - first.row()) as usize * BLOCK_SIZE
}

const WALKS: u32 = 8;
/// A walk reads whole rows until it meets a header.
const MIN_WALK_ROWS: u32 = 48;
/// Finding the headers counts as this part of the work.
const HEADER_PART: usize = 2;
/// Host I/O waits behind reads of at most 256 KiB.
const MAX_ROWS: u32 = 64;
const READS_PER_DISK: usize = 8;
