//! Relocation: the one place that reads, verifies, encodes and moves live blocks. Its callers only choose what goes where, and
//! when. They name whole segments ([`Round`]), or blocks that they have found by address ([`Relocator::relocate`]).
//!
//! A move keeps the block's version and checksum, and takes effect only if the block is unchanged. Segments of single blocks are not
//! pinned, because a move may wait for the cleaner. A host can choose data with a given CRC, so a block also counts as read
//! only if its segment has not been freed since the lookup. Unconverted blocks are left to a round.

mod collect;
mod compress;
mod round;
mod scans;
mod sparse;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, select};
use futures::{StreamExt, stream};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, SegmentIndex, Slot, Tier};
use gemel_base::block_key::BlockKey;
use gemel_base::runtime::compute;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_format::batch::HEADS;
use gemel_format::block::{Block, Item};
use gemel_format::frame::{self, DECOMPRESSION_COST};
use gemel_format::frames::bytes_of;
use gemel_format::runs::{Piece, pieces};
use gemel_map::{Lineage, MapEntry};
use gemel_space::CLEANING;
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::io::log::{Log, PROMOTION};
use crate::io::unkeyed::UnkeyedReads;
use crate::services::bitmaps::Bitmaps;
use crate::services::checkpointer::Checkpointer;
use crate::services::compaction::Compaction;
use crate::services::sharing::Sharing;
use crate::state::contents::Contents;
use crate::state::damage::KnownDamage;
use crate::state::space::Space;
use gemel_segments::{SegmentState, Segments};
use scans::Scans;

pub(crate) use round::Round;

part! {
    /// Moves live blocks.
    pub(crate) struct Relocator {
        scans: Scans,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, damage: KnownDamage,
        log: Log, unkeyed: UnkeyedReads, checkpointer: Checkpointer, bitmaps: Bitmaps, sharing: Sharing,
        compaction: Compaction,
    }
}

/// Where blocks go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    /// To a tier, if it has space to spare.
    Tier(Tier),
    /// To the capacity tier in their order, unless one of them is unreadable.
    Contiguous,
    /// To new stripes, also in a full pool.
    Protected,
    /// Those that get smaller are compressed, on this tier if it has the space.
    Compressed(Tier),
}

/// The instant before a lookup.
#[derive(Clone, Copy)]
pub(crate) struct LookupTime {
    /// The generation of the next segment.
    generation: u64,
    is_keyed: bool,
}

impl LookupTime {
    pub(crate) fn now(relocator: &Relocator) -> Self {
        Self {
            generation: relocator.segments.table().next_generation(),
            is_keyed: relocator.env.array.block_key().is_set(),
        }
    }

    /// Whether the pool has got its key since. The moves of what the lookup found must then be dropped.
    fn is_outdated(self, relocator: &Relocator) -> bool {
        self.is_keyed != relocator.env.array.block_key().is_set()
    }

    /// Whether a location that the lookup has found still holds the same block.
    fn is_valid(self, relocator: &Relocator, place: Location) -> bool {
        let segment = relocator.segments.get(place.segment());
        matches!(segment.state, SegmentState::Open | SegmentState::Sealed)
            && segment.generation < self.generation
    }
}

impl Relocator {
    /// Moves a few MiB of blocks that a lookup has found. Returns how many it has moved: unreadable ones stay where they are.
    pub(crate) async fn relocate(
        &self,
        blocks: &[Block],
        found_at: LookupTime,
        to: Destination,
    ) -> Result<usize, StoreError> {
        let mut moves = self.read(blocks, found_at).await;
        if matches!(to, Destination::Compressed(_)) {
            moves = self.compress(self.with_left_out(blocks, moves).await?).await;
        }
        let count = moves.len();
        if count == 0 || to == Destination::Contiguous && count < blocks.len() {
            return Ok(0);
        }
        match to {
            Destination::Tier(Tier::Fast) | Destination::Compressed(Tier::Fast)
                if self.move_up(moves.clone(), found_at).await => {}
            Destination::Tier(Tier::Fast) => return Err(StoreError::OutOfSpace),
            Destination::Tier(Tier::Capacity) | Destination::Contiguous => {
                self.move_down(moves, found_at).await?
            }
            Destination::Compressed(_) => self.move_when_free(moves, found_at).await?,
            Destination::Protected => self.move_for_repair(moves, found_at).await?,
        }
        Ok(count)
    }

    /// Makes the log's heads leave the segments that `is_due` selects.
    pub(crate) async fn leave(&self, is_due: impl Fn(SegmentIndex) -> bool) {
        for head in 0..HEADS {
            if self.log.position().heads[head].current.is_some_and(|open| is_due(open.segment)) {
                self.advance_head(head).await;
            }
        }
    }

    /// Reads and verifies blocks, each disk's in the order of their locations. Returns their moves, in the order of `blocks`.
    /// Unreadable and corrupt blocks are left out, and their segments are noted for a scrub.
    pub(crate) async fn read(&self, blocks: &[Block], found_at: LookupTime) -> Vec<Item> {
        let array = &self.env.array;
        let blocks = &Vec::from_iter(
            blocks.iter().copied().filter(|block| !self.segments.table().is_unconverted(block.place)),
        );
        if blocks.iter().any(|block| self.unkeyed.applies_to(block.place)) {
            return Box::pin(self.read_unkeyed(blocks, found_at)).await;
        }
        let of_disk = async |slot: Slot| {
            let is_slow = self.env.seeks(array.tier_of_slot(slot));
            let own = blocks
                .iter()
                .filter(|block| block.place.slot() == slot)
                .map(|block| (block.place.first_row(), block.place.rows()));
            let read = async |Piece { first, rows, .. }| {
                (first, array.read_rows(first.segment(), slot, first.row(), rows).await.ok())
            };
            let reads = stream::iter(pieces(own.collect(), is_slow)).map(read);
            reads.buffered(if is_slow { 1 } else { CONCURRENT_READS }).collect::<Vec<_>>().await
        };
        let fetched: BTreeMap<_, _> =
            join_all(array.live().iter().map(of_disk)).await.into_iter().flatten().collect();
        let copy = |block: &Block| {
            let (first, data) = fetched.range(..=block.place.first_row()).next_back()?;
            let start = block.place.row().checked_sub(first.row())?;
            let data = data.as_ref().filter(|_| first.down(start) == block.place.first_row())?;
            let data = data
                .get(bytes_of(block.place, first.row()))
                .filter(|_| found_at.is_valid(self, block.place))?;
            // Copied, so that the gaps that were read with it can be released.
            Some((
                *block,
                if block.place.is_packed() {
                    Bytes::copy_from_slice(data)
                } else {
                    array.buffers().copy_of(data).freeze()
                },
            ))
        };
        let moved = |key: &BlockKey, (block, data): (Block, Bytes)| {
            let is_intact = match block.place.is_packed() {
                true => frame::is_intact(&data, (key, block.plain_checksum())),
                false => key.matches(&data, block.plain_checksum()),
            };
            is_intact.then(|| Item { entry: block.as_move(), payload: Some(data), new_blocks: 0 })
        };
        let mut moves = Vec::with_capacity(blocks.len());
        for some in blocks.chunks(BLOCKS_PER_JOB) {
            let copies = Vec::from_iter(some.iter().filter_map(copy));
            let bytes = copies.iter().filter(|(block, _)| block.place.is_packed()).count()
                * BLOCK_SIZE
                * DECOMPRESSION_COST;
            let key = array.block_key().clone();
            let verify = move || Vec::from_iter(copies.into_iter().filter_map(|copy| moved(&key, copy)));
            moves.extend(if bytes == 0 {
                verify()
            } else {
                compute(&*self.env.runtime, bytes, verify).await
            });
        }
        self.note_left_out(blocks, &moves, found_at);
        moves
    }

    /// The same in a pool that has no key yet. A move gives a block a new MAC, which would hide that it is the wrong one.
    async fn read_unkeyed(&self, blocks: &[Block], found_at: LookupTime) -> Vec<Item> {
        let mut moves = Vec::with_capacity(blocks.len());
        for some in blocks.chunks(BLOCKS_PER_JOB) {
            let is_valid = |block: &&Block| {
                block.place.is_within(&self.env.array.geometry()) && found_at.is_valid(self, block.place)
            };
            let some = Vec::from_iter(some.iter().filter(is_valid));
            let wanted = Vec::from_iter(some.iter().map(|block| (block.place, block.plain_checksum())));
            let found = some.into_iter().zip(self.unkeyed.read(&wanted).await);
            moves.extend(found.filter(|(block, _)| is_valid(block)).filter_map(|(block, found)| {
                Some(Item { entry: block.as_move(), payload: Some(found?.stored), new_blocks: 0 })
            }));
        }
        self.note_left_out(blocks, &moves, found_at);
        moves
    }

    fn note_left_out(&self, blocks: &[Block], moves: &[Item], found_at: LookupTime) {
        let mut moved =
            moves.iter().map(|item| (item.entry.volume, item.entry.address, item.entry.version)).peekable();
        for Block { identity, place, .. } in blocks {
            if moved.next_if_eq(&(identity.volume, identity.address, identity.version)).is_none()
                && place.is_within(&self.env.array.geometry())
                && found_at.is_valid(self, *place)
                && !self.env.array.lacks_column(place.slot(), place.segment())
            {
                self.damage.note_segment(place.segment());
            }
        }
    }

    /// Writes moves to the capacity tier, if it has space to spare and they are not outdated.
    pub(crate) async fn move_down(&self, items: Vec<Item>, found_at: LookupTime) -> Result<(), StoreError> {
        let reservation = self.space.reserve_for_moves(items.len()).filter(|_| !found_at.is_outdated(self));
        let _reservation = reservation.ok_or(StoreError::OutOfSpace)?;
        self.append_moves(CLEANING, items).await
    }

    /// The same for the few moves of a repair, which a full pool needs too. They may take one segment of the cleaner's reserve, and
    /// wait for that to be complete.
    async fn move_for_repair(&self, items: Vec<Item>, found_at: LookupTime) -> Result<(), StoreError> {
        let spared = self.move_down(items.clone(), found_at).await;
        if spared.is_ok() || mutant::is(Mutant::RepairNeedsSpareSegments) {
            return spared;
        }
        for some in items.chunks(self.space.segment_blocks().div_ceil(2) as usize) {
            let is_ready = || self.space.has_cleaner_reserve() || self.env.is_stopped();
            select(Box::pin(self.env.progress.until(is_ready)), self.env.runtime.sleep(MAX_REPAIR_WAIT))
                .await;
            if !is_ready() || found_at.is_outdated(self) {
                return Err(StoreError::OutOfSpace);
            }
            self.append_moves(CLEANING, some.to_vec()).await?;
        }
        Ok(())
    }

    /// Writes moves to the fast tier. Returns whether all of them are durable.
    async fn move_up(&self, items: Vec<Item>, found_at: LookupTime) -> bool {
        items.is_empty() || !found_at.is_outdated(self) && self.append_moves(PROMOTION, items).await.is_ok()
    }

    async fn append_moves(&self, queue: usize, items: Vec<Item>) -> Result<(), StoreError> {
        // Once the store has stopped, nothing that is enqueued is ever written.
        if self.env.is_stopped() {
            return Err(StoreError::Offline);
        }
        add(&self.env.statistics.moved_blocks, items.len() as u64);
        self.log.append_moves(queue, items).await
    }

    /// Writes an empty batch to `head`, which makes it leave a segment that it should not stay in.
    pub(crate) async fn advance_head(&self, head: usize) {
        // The append may have to wait for space, and the caller must not wait for it.
        select(Box::pin(self.append_moves(head, Vec::new())), self.env.runtime.sleep(MAX_ADVANCE_WAIT)).await;
    }
}

/// The blocks with data among `count` blocks of `lineage`, in address order.
pub(crate) async fn find(
    contents: &RefCell<Contents>,
    lineage: Lineage,
    from: BlockAddress,
    count: u64,
) -> Result<Vec<Block>, StoreError> {
    let blocks = Rc::new(RefCell::new(Vec::new()));
    let all = blocks.clone();
    let found = move |address, shown: Option<(VolumeId, MapEntry)>| {
        all.borrow_mut().extend(shown.and_then(|(owner, entry)| Block::of_entry((owner, address, entry))));
    };
    let lookup = contents.borrow().map.look_up(&lineage, from, count, found);
    lookup.await?;
    Ok(blocks.take())
}

const MAX_REPAIR_WAIT: Duration = Duration::from_secs(30);
const MAX_ADVANCE_WAIT: Duration = Duration::from_secs(1);
/// Background reads in flight on a disk that does not seek.
const CONCURRENT_READS: usize = 16;
/// Blocks that are verified together.
const BLOCKS_PER_JOB: usize = 64;
