//! Reads only the headers and the live blocks of a victim, where seeks are free.
//!
//! It gives up on anything that needs parity, and the cleaner then reads the whole segment.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, MemberSet, SegmentIndex, Slot};
use gemel_base::runtime::compute;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{BatchHeader, BatchKind, Content};
use gemel_format::batch::{is_directory, peek};
use gemel_format::block::{Block, Item};
use gemel_format::headers::HeaderSearch;
use gemel_format::shape::Shape;
use gemel_segments::Segment;

use crate::base::env::Env;

/// A pinned victim.
pub(super) struct Victim<'a> {
    pub(super) env: &'a Env,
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
    /// The batches that have been authenticated.
    batches: Vec<BatchHeader>,
}

/// The state of a search for consecutive headers.
#[derive(Default)]
struct Walk {
    row: u32,
    /// Of the last header.
    number: u64,
    rotation: Option<u64>,
    found: Vec<((u32, Slot), Bytes)>,
}

impl HeaderBlocks {
    /// The segment's blocks, if every batch has an authentic header on its own disk, and none is compressed.
    pub(super) async fn list(mut self, env: &Env, info: Segment, end: End) -> Option<Vec<Block>> {
        let (mut is_over, mut blocks, mut listed) = (false, Vec::new(), 0);
        while !is_over {
            env.next_slice().await;
            let bytes = env.step_bytes();
            (is_over, self) =
                compute(&*env.runtime, bytes, move || (self.authenticate(&info, bytes), self)).await;
            // The next row may discard stripes of the last one.
            let is_final = |header: &&BatchHeader| {
                is_over || self.batches.last().is_some_and(|last| last.first_row > header.first_row)
            };
            for header in self.batches[listed..].iter().take_while(is_final) {
                (!header.entries.iter().any(is_directory)).then_some(())?;
                blocks.extend(Block::listed_in(header));
                listed += 1;
            }
        }
        end.is_reached(&self.batches).then_some(blocks)
    }

    /// Finds more batches, for as long as verifying `bytes` of data takes. Returns whether no more follow.
    fn authenticate(&mut self, info: &Segment, mut bytes: usize) -> bool {
        let blocks = |slot, row| self.blocks.get(&(row, slot)).cloned();
        let first_in =
            |row, accept: &dyn Fn(&BatchHeader) -> bool| self.search.authentic_at(&blocks, row, accept);
        while bytes > 0
            && self.search.add_batches(&mut self.batches, &blocks, first_in, &|header| is_of(info, header))
        {
            bytes = bytes
                .saturating_sub(2 * BLOCK_SIZE * self.batches.last().map_or(1, BatchHeader::header_blocks));
        }
        bytes > 0
    }
}

/// Recognizes the last batch of a segment.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) last_batch: u64,
    /// The log's current one.
    pub(super) incarnation: u64,
}

impl End {
    /// Whether no batch follows these. The number alone does not tell: a stripe that a recovery discarded stays in its shared row,
    /// and the batch in the next row then has its number.
    pub(super) fn is_reached(self, batches: &[BatchHeader]) -> bool {
        batches.last().is_some_and(|last| {
            let may_be_replaced = Shape::of(last).is_beside && last.incarnation < self.incarnation;
            last.number >= self.last_batch
                && (!may_be_replaced || mutant::is(Mutant::DiscardedStripeEndsSegment))
        })
    }
}

/// Whether the header is that of a batch of the segment. One that recovery discarded may follow the last.
pub(super) fn is_of(info: &Segment, header: &BatchHeader) -> bool {
    header.kind == BatchKind::Log
        && gemel_segments::has_header(info, header)
        && header.number <= info.last_batch
}

impl Victim<'_> {
    /// Each header tells where the next is. If the first ones show that there are many, several walks share the rest, so
    /// that their reads overlap.
    pub(super) async fn read_headers(&self) -> HeaderBlocks {
        let (rows, mut first) = (self.array.geometry().rows, Walk::default());
        self.walk(&mut first, rows, HEADERS_PER_WALK / 4).await;
        let part = (first.row * 4).max((rows - first.row).div_ceil(MAX_WALKS)).max(1);
        let later =
            (first.row..rows).step_by(part as usize).skip(1).map(|row| Walk { row, ..Walk::default() });
        let is_done = first.number >= self.info.last_batch;
        let mut walks = Vec::from_iter([first].into_iter().chain(later.filter(|_| !is_done)));
        join_all(walks.iter_mut().map(|walk| self.walk(walk, rows.min(walk.row + part), usize::MAX))).await;
        let blocks = walks.into_iter().flat_map(|walk| walk.found).collect();
        HeaderBlocks { search: HeaderSearch::new(self.array, self.segment), blocks, batches: Vec::new() }
    }

    /// Continues up to row `end`, for at most `steps` stripes.
    async fn walk(&self, walk: &mut Walk, end: u32, steps: usize) {
        for step in 0..steps {
            if step % HEADERS_PER_SLICE == 0 {
                self.env.slices.ration(&*self.env.runtime).await;
            }
            if walk.row >= end || walk.number >= self.info.last_batch {
                return;
            }
            let (mut headers, mut height) = (self.find_headers(walk.row, walk.rotation).await, 1);
            headers.sort_by_key(|(header, _)| (header.incarnation, header.number));
            for (header, bytes) in headers {
                let blocks =
                    (0..bytes.len()).step_by(BLOCK_SIZE).map(|start| bytes.slice(start..start + BLOCK_SIZE));
                walk.found.extend((walk.row..).map(|row| (row, header.layout().data_slot(0))).zip(blocks));
                (height, walk.number, walk.rotation) =
                    (header.height, header.number, Some(gemel_format::batch::rotation(&header)));
            }
            (self.on_progress)(height as usize * self.info.members.width() / HEADER_PART);
            walk.row += height.max(1);
        }
    }

    /// The headers in a row. The disk of a full stripe's follows from its rotation, which is fixed, or a little above the `previous`
    /// one in the segment.
    async fn find_headers(&self, row: u32, previous: Option<u64>) -> Vec<(BatchHeader, Bytes)> {
        let (members, mut tried, mut found) = (self.info.members, MemberSet::EMPTY, Vec::new());
        let guesses = previous.into_iter().flat_map(|rotation| {
            let slot =
                move |step| self.array.parity().stripe(self.segment, members, rotation + step).data_slot(0);
            [1..2, 2..4].map(|steps| steps.map(slot).fold(MemberSet::EMPTY, MemberSet::with))
        });
        for slots in guesses.chain([members]) {
            let reads = slots.difference(tried).iter().map(|slot| self.header_on(slot, row));
            found.extend(join_all(reads).await.into_iter().flatten());
            if found.iter().any(|(header, _)| header.members == members) {
                break;
            }
            tried = tried.union(slots);
        }
        found
    }

    async fn header_on(&self, slot: Slot, row: u32) -> Option<(BatchHeader, Bytes)> {
        let read = async |count| self.array.read_rows(self.segment, slot, row, count).await.ok();
        let (first, geometry) = (read(1).await?, self.array.geometry());
        let header = peek(&first)?;
        let bytes = match BatchHeader::peek_blocks(&first)? as u32 {
            1 => first,
            count => read(count.min(geometry.rows - row)).await?,
        };
        let is_here =
            header.is_within(&geometry) && (header.first_row, header.layout().data_slot(0)) == (row, slot);
        (is_here && is_of(&self.info, &header)).then(|| (header, bytes.freeze()))
    }

    /// The moves of `blocks`, in any order, if all of them pass their checksums.
    pub(super) async fn read_blocks(&self, mut blocks: Vec<Block>) -> Option<Vec<Item>> {
        blocks.sort_unstable_by_key(|block| block.place);
        let all = self.array.geometry().rows as usize * self.info.members.width();
        let share = (all - all / HEADER_PART).div_ceil(blocks.len().max(1));
        let of_disk = async |on_disk: &[Block]| {
            let mut moves = Vec::with_capacity(on_disk.len());
            for some in on_disk.chunks(BLOCKS_PER_READ.min(self.env.step_bytes() / BLOCK_SIZE)) {
                self.env.slices.ration(&*self.env.runtime).await;
                self.read_into(some, &mut moves).await?;
                (self.on_progress)(some.len() * share);
            }
            Some(moves)
        };
        let disks = blocks.chunk_by(|one, other| one.place.slot() == other.place.slot());
        let moves: Option<Vec<_>> = join_all(disks.map(of_disk)).await.into_iter().collect();
        Some(moves?.into_iter().flatten().collect())
    }

    /// Reads sorted blocks of one disk with one request, and appends their moves.
    async fn read_into(&self, blocks: &[Block], moves: &mut Vec<Item>) -> Option<()> {
        let geometry = self.array.geometry();
        let is_here =
            |block: &Block| block.place.segment() == self.segment && block.place.is_within(&geometry);
        blocks.iter().all(is_here).then_some(())?;
        // Copies share a location.
        let at_place = |one: &Block, next: &Block| one.place == next.place;
        let runs = blocks.chunk_by(|one, next| next.place.row() <= one.place.row() + 1);
        let runs =
            runs.map(|run| (run[0].place.row(), run[run.len() - 1].place.row() + 1 - run[0].place.row()));
        let (expected, key) = (blocks.to_vec(), self.array.block_key().clone());
        let is_good = move |data: &mut [u8]| {
            expected.chunk_by(at_place).zip(data.chunks(BLOCK_SIZE)).all(|(sharers, data)| {
                let plain = key.checksum(data);
                sharers.iter().all(|block| plain.bind(&block.identity) == block.checksum)
            })
        };
        let read =
            self.array.read_rows_gathered((self.segment, blocks[0].place.slot()), runs, Box::new(is_good));
        let data = read.await.ok().filter(|(_, is_good)| *is_good)?.0.freeze();
        for (sharers, start) in blocks.chunk_by(at_place).zip((0..).step_by(BLOCK_SIZE)) {
            moves.extend(sharers.iter().map(|block| {
                block.item(
                    Content::Moved { checksum: block.checksum },
                    Some(data.slice(start..start + BLOCK_SIZE)),
                )
            }));
        }
        Some(())
    }
}

const HEADERS_PER_SLICE: usize = 8;
const MAX_WALKS: u32 = 8;
/// A walk that begins within a stripe reads whole rows until it meets a header, so it should find many.
const HEADERS_PER_WALK: usize = 64;
/// Finding the headers counts as this part of the work.
const HEADER_PART: usize = 2;
/// Host I/O waits behind reads of at most 128 KiB on each disk.
const BLOCKS_PER_READ: usize = 32;
