//! Reads a victim, finds its live blocks, and verifies and copies them for moving.
//!
//! A move keeps the block's version, and its checksum unless it converts that. The checksum is verified during the move, and is never recomputed
//! from unverified data. An unrecoverable block is moved as *lost*, so that reading it stays an error and never
//! silently returns other data. Only a block that a lookup has found live is moved as lost.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet, SegmentIndex, Slot, Tier};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::compute;
use gemel_base::units::{BLOCK_SIZE, BlockIdentity, VolumeId};
use gemel_format::batch::{BatchHeader, Content};
use gemel_format::block::{Block, Item};
use gemel_format::frame::DECOMPRESSION_COST;
use gemel_map::{MapEntry, MapValue, is_next_in_extent};
use gemel_store_api::StoreError;

use super::Relocator;
use super::sparse::{self, End, Victim};
use crate::base::statistics::add;
use crate::io::image::SegmentImage;
use crate::io::unkeyed::Verdicts;
use gemel_segments::Segment;

/// The live blocks of a segment.
pub(super) struct Collected {
    /// The verified blocks, as moves.
    pub(super) moves: Vec<Item>,
    /// The volumes that have moves for which no lookup was made.
    pub(super) not_looked_up: BTreeSet<VolumeId>,
    /// The blocks that lookups found to be kept only for snapshots.
    pub(super) older: Vec<Block>,
    /// Some blocks are lost, but a disk that is present had read errors, so a retry may recover them.
    pub(super) may_be_more: bool,
}

impl Relocator {
    /// Collects the live blocks of a pinned segment. `on_progress` is called with parts of the number of its blocks.
    pub(super) async fn collect(
        self: &Rc<Self>,
        segment: SegmentIndex,
        on_progress: &dyn Fn(usize),
    ) -> Result<Collected, StoreError> {
        self.bitmaps.rebuild_for(segment);
        let (array, info) = (&self.env.array, self.segments.get(segment));
        let victim = Victim { env: &self.env, array, segment, info, on_progress };
        let end = End { last_batch: info.last_batch, incarnation: self.log.position().incarnation };
        let read_whole = async || {
            let image = SegmentImage::read_beside_hosts(&self.env, array, segment, on_progress).await;
            image.map(Arc::new).map_err(|_| StoreError::Offline)
        };
        let header_bytes = array.data_blocks(info.members) as usize * ENTRY_COST_BYTES;
        let is_unkeyed =
            |place| self.segments.table().is_unconverted(place) || self.unkeyed.applies_to(place);
        let has_unkeyed = is_unkeyed(Location::of_row(segment, Slot(0), 0));
        let is_sparse = !has_unkeyed
            && self.segments.table().live_space(segment) == info.live_blocks
            && !self.env.seeks(array.tier_of(segment))
            && info.members.iter().all(|slot| !array.lacks_column(slot, segment));
        let listed =
            if is_sparse { victim.read_headers().await.list(&self.env, info, end).await } else { None };
        let ((listed, has_all_headers), image) = match listed {
            Some(listed) => ((listed, true), None),
            None => {
                let image = read_whole().await?;
                let (listing, live) = (image.clone(), array.live());
                (
                    compute(&*self.env.runtime, header_bytes, move || list(&listing, &info, end, live)).await,
                    Some(image),
                )
            }
        };
        let (mut referenced, unknown) = self.drop_dead(segment, listed, has_unkeyed);
        self.env.next_slice().await;
        // On hard disks, a lookup takes a seek, which costs more than the move that it may save.
        let has_many = referenced.len() as u64 * 3 > array.data_blocks(info.members);
        if has_many && !self.env.options.has_hard_disks {
            referenced = self.without_overwritten(&referenced).await;
        }
        let (mut live, older) = self.look_up(&unknown).await?;
        if !mutant::is(Mutant::SharersNotMoved) {
            live.extend(self.sharing.live_in(segment).await?.into_iter().filter_map(Block::of_entry));
        }
        if !has_all_headers {
            // A header is unrecoverable, but the map still knows the contents of the segment.
            referenced.clear();
            let found = self.scans.found_in(self, segment)?;
            live.extend(self.look_up(&found).await?.0);
            live.sort_unstable_by_key(|block| {
                (block.identity.volume, block.identity.address, block.identity.version)
            });
            live.dedup_by_key(|block| block.identity);
        }
        let not_looked_up = referenced.chunk_by(|one, other| one.identity.volume == other.identity.volume);
        let not_looked_up = not_looked_up.map(|blocks| blocks[0].identity.volume).collect();
        let image = match image {
            Some(image) => image,
            None if live.iter().any(|block| block.place.is_packed()) => read_whole().await?,
            None => match victim.read_blocks([&live[..], &referenced].concat()).await {
                Some(moves) => return Ok(Collected { moves, not_looked_up, older, may_be_more: false }),
                None => read_whole().await?,
            },
        };
        let (mut moves, mut lost) = self.copy_or_convert(&image, info, live, &is_unkeyed).await;
        // The order in which they will be written.
        referenced.sort_unstable_by_key(|block| (block.identity.volume, block.identity.address));
        let (more, unverified) = self.copy_out(&image, info.members, &referenced).await;
        lost.extend(self.look_up(&unverified).await?.0);
        for fallback in array.fallbacks(segment) {
            if lost.is_empty() {
                break;
            }
            let other = SegmentImage::read_beside_hosts(&self.env, &fallback, segment, &|_| ()).await;
            let other = Arc::new(other.map_err(|_| StoreError::Offline)?);
            let (found, rest) = self.copy_or_convert(&other, info, lost, &is_unkeyed).await;
            moves.extend(found);
            lost = rest;
        }
        moves.extend(more.into_iter().chain(lost.iter().map(|block| block.item(Content::Lost, None))));
        Ok(Collected { moves, not_looked_up, older, may_be_more: !lost.is_empty() && image.is_partial() })
    }

    /// Drops the blocks that are known to be dead. Returns those that can be moved without a lookup, and the others.
    fn drop_dead(
        &self,
        segment: SegmentIndex,
        mut blocks: Vec<Block>,
        has_unkeyed: bool,
    ) -> (Vec<Block>, Vec<Block>) {
        let (contents, segments) = (self.contents.borrow(), self.segments.table());
        let Some(bitmap) = segments.liveness.of(segment, segments.get(segment)) else {
            return (Vec::new(), blocks);
        };
        blocks
            .retain(|block| bitmap.has(block.place) && contents.volumes.contains_key(&block.identity.volume));
        // A set bit may stand for a copy of the block instead of the block itself. On the fast tier, many blocks have been
        // overwritten too recently for the bitmap to know, and lookups are cheap.
        // The move of an unconverted block would replace other data of its version.
        if segments.sharers().of(segment).next().is_some()
            || has_unkeyed
            || segments.tier_of(segment) == Tier::Fast
        {
            return (Vec::new(), blocks);
        }
        blocks
            .into_iter()
            .partition(|block| !segments.liveness.with_lost_blocks().contains(&block.identity.volume))
    }

    /// Drops referenced blocks that are dead, although no merge has released them yet. Only the likely ones are looked up.
    async fn without_overwritten(&self, blocks: &[Block]) -> Vec<Block> {
        let (tree, runtime) = (self.contents.borrow().tree().clone(), &*self.env.runtime);
        let (mut kept, mut likely, in_tables) =
            (Vec::with_capacity(blocks.len()), Vec::new(), Arc::new(tree.overwrites()));
        for some in blocks.chunks(if runtime.offloads(BLOCKS_PER_JOB * BLOCK_SIZE) {
            BLOCKS_PER_JOB
        } else {
            BLOCKS_PER_SLICE
        }) {
            let (in_memory, others) =
                partition_extents(some, |first, count| tree.is_overwritten_in_memory(first, count));
            likely.extend(in_memory);
            let in_tables = in_tables.clone();
            let search = move || partition_extents(&others, |first, count| in_tables.may_have(first, count));
            let (more, others) = compute(runtime, some.len() * BLOCK_SIZE, search).await;
            likely.extend(more);
            kept.extend(others);
            self.env.next_slice().await;
        }
        // If the map is unreadable there, they can still be moved.
        kept.extend(self.look_up(&likely).await.map_or(likely, |(live, _)| live));
        kept
    }

    /// Those of `blocks` that the map has at their location, and those among them that have a newer version.
    async fn look_up(&self, blocks: &[Block]) -> Result<(Vec<Block>, Vec<Block>), StoreError> {
        let (mut live, mut older, mut blocks) = (Vec::new(), Vec::new(), blocks.to_vec());
        // Neighbours share their reads of the map.
        blocks.sort_unstable_by_key(|block| (block.identity.volume, block.identity.address, block.place));
        for some in blocks.chunks(LOOKUPS_PER_SLICE) {
            let lookups = self
                .contents
                .borrow()
                .map
                .look_up_versions(some.iter().map(|block| block.identity).collect());
            for (block, found) in some.iter().zip(lookups.await?) {
                let Some((MapEntry { value: MapValue::Data { place, checksum }, .. }, is_older)) = found
                else {
                    continue;
                };
                if place == block.place {
                    add(&self.env.statistics.moved_older_blocks, u64::from(is_older));
                    live.push(Block { checksum, ..*block });
                    older.extend(is_older.then_some(*block));
                }
            }
            self.env.next_slice().await;
        }
        Ok((live, older))
    }

    /// Like [`Self::copy_out`], and converts the blocks without keyed checksums.
    async fn copy_or_convert(
        &self,
        image: &Arc<SegmentImage>,
        info: Segment,
        mut blocks: Vec<Block>,
        is_unkeyed: &dyn Fn(Location) -> bool,
    ) -> (Vec<Item>, Vec<Block>) {
        let unconverted = Vec::from_iter(blocks.extract_if(.., |block| is_unkeyed(block.place)));
        let (mut moves, mut lost) = self.copy_out(image, info.members, &blocks).await;
        for (block, moved) in unconverted.iter().zip(self.convert(image, info, &unconverted).await) {
            match moved {
                Some(item) => moves.push(item),
                None => lost.push(*block),
            }
        }
        (moves, lost)
    }

    /// Verifies and copies blocks. Returns their moves, and the blocks that are unrecoverable.
    async fn copy_out(
        &self,
        image: &Arc<SegmentImage>,
        members: MemberSet,
        blocks: &[Block],
    ) -> (Vec<Item>, Vec<Block>) {
        let (mut moves, mut lost) = (Vec::with_capacity(blocks.len()), Vec::new());
        let cost = if blocks.iter().any(|block| block.place.is_packed()) { DECOMPRESSION_COST } else { 1 };
        let slice = (self.env.step_bytes() / BLOCK_SIZE).div_ceil(cost);
        for some in blocks.chunks(slice) {
            let (image, buffers, some) = (image.clone(), self.env.array.buffers().clone(), some.to_vec());
            let bytes = some.len() * BLOCK_SIZE * cost;
            let (copied, failed) =
                compute(&*self.env.runtime, bytes, move || copy(&image, members, &some, &buffers)).await;
            moves.extend(copied);
            lost.extend(failed);
            self.env.next_slice().await;
        }
        (moves, lost)
    }

    /// The move of each block without a keyed checksum, unless it is lost. It gets one if the pool has a key.
    async fn convert(&self, image: &Arc<SegmentImage>, info: Segment, blocks: &[Block]) -> Vec<Option<Item>> {
        if blocks.is_empty() {
            return Vec::new();
        }
        let (runtime, listing) = (&*self.env.runtime, image.clone());
        let list = move || listing.batches(&[info.members], |header| sparse::is_of(&info, header));
        let mut verdicts = Verdicts::default();
        for header in compute(runtime, blocks.len() * ENTRY_COST_BYTES, list).await {
            let (image, bytes) = (image.clone(), header.entries.len() * BLOCK_SIZE);
            let check = move || {
                verdicts.add(&image, &header);
                verdicts
            };
            verdicts = compute(runtime, bytes, check).await;
            self.env.next_slice().await;
        }
        let (verdicts, mut moves) = (Arc::new(verdicts), Vec::with_capacity(blocks.len()));
        for some in blocks.chunks(BLOCKS_PER_SLICE).map(<[Block]>::to_vec) {
            let (image, verdicts) = (image.clone(), verdicts.clone());
            let bytes = some.len() * BLOCK_SIZE;
            let convert = move || {
                let wanted = Vec::from_iter(some.iter().map(|block| (block.place, block.plain_checksum())));
                Vec::from_iter(some.iter().zip(verdicts.confirm_all(&image, &info, &wanted)).map(
                    |(block, found)| {
                        let checksum = image.key().checksum(&found.as_ref()?.plain).bind(&block.identity);
                        Some(block.item(Content::Moved { checksum }, Some(found?.stored)))
                    },
                ))
            };
            moves.extend(compute(runtime, bytes, convert).await);
            self.env.next_slice().await;
        }
        moves
    }
}

/// The blocks of the extents that `is_chosen` selects by their first block and their length, and the other blocks.
fn partition_extents(
    blocks: &[Block],
    is_chosen: impl Fn(BlockIdentity, u64) -> bool,
) -> (Vec<Block>, Vec<Block>) {
    let (mut chosen, mut others) = (Vec::new(), Vec::with_capacity(blocks.len()));
    for extent in blocks.chunk_by(|one, next| is_next_in_extent(&one.identity, &next.identity)) {
        let list = if is_chosen(extent[0].identity, extent.len() as u64) { &mut chosen } else { &mut others };
        list.extend_from_slice(extent);
    }
    (chosen, others)
}

/// The blocks that the segment's headers list, and whether every header and directory was found.
fn list(image: &SegmentImage, segment: &Segment, end: End, live: MemberSet) -> (Vec<Block>, bool) {
    let batches = image.batches(&[segment.members, live], |header| sparse::is_of(segment, header));
    let compressed =
        Vec::from_iter(batches.iter().map(|header| image.compressed_blocks(segment.members, header)));
    let is_all = end.is_reached(&batches)
        && (compressed.iter().all(Option::is_some) || mutant::is(Mutant::LostDirectoryUnnoticed));
    (blocks_of(&batches, compressed.into_iter().flatten().flatten().collect()), is_all)
}

/// The blocks that headers list, after the compressed `blocks`.
fn blocks_of(batches: &[BatchHeader], mut blocks: Vec<Block>) -> Vec<Block> {
    blocks.reserve(batches.iter().map(|header| header.entries.len()).sum());
    batches.iter().for_each(|header| blocks.extend(Block::listed_in(header)));
    blocks
}

/// Copies into one buffer, so that the image can be dropped and the moves are written from contiguous memory.
fn copy(
    image: &SegmentImage,
    members: MemberSet,
    blocks: &[Block],
    buffers: &BufferPool,
) -> (Vec<Item>, Vec<Block>) {
    let (compressed, blocks): (Vec<Block>, Vec<Block>) =
        blocks.iter().partition(|block| block.place.is_packed());
    let (mut buffer, mut copied, mut lost) =
        (buffers.get(blocks.len().max(1) * BLOCK_SIZE), Vec::new(), Vec::new());
    for block in &blocks {
        let (slot, row) = (block.place.slot(), block.place.row());
        let raw = mutant::is(Mutant::MoveUnverified).then(|| image.raw(slot, row)).flatten();
        let checksum = raw.map_or(block.checksum, |raw| image.key().checksum(&raw).bind(&block.identity));
        match image.verified(members, slot, row, checksum.bind(&block.identity)) {
            Some(data) => {
                buffer[copied.len() * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&data);
                copied.push(block.item(Content::Moved { checksum }, None));
            }
            None => lost.push(*block),
        }
    }
    let buffer = buffer.freeze();
    for (index, item) in copied.iter_mut().enumerate() {
        item.payload = Some(buffer.slice(index * BLOCK_SIZE..(index + 1) * BLOCK_SIZE));
    }
    for block in compressed {
        match image.frame(members, block.place, block.plain_checksum()) {
            None => lost.push(block),
            payload => copied.push(Item { entry: block.as_move(), payload, new_blocks: 0 }),
        }
    }
    (copied, lost)
}

const LOOKUPS_PER_SLICE: usize = 32;

/// Blocks that are searched for in filters, or converted, before yielding to other tasks.
const BLOCKS_PER_SLICE: usize = 64;
/// Blocks that an I/O thread searches for at a time.
const BLOCKS_PER_JOB: usize = 256;
/// Decoding and sorting a header entry takes as long as copying this many bytes.
const ENTRY_COST_BYTES: usize = 512;
