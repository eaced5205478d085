//! The steps that background work shares: reading without delaying hosts, and moving blocks that were found by address.
//!
//! A move keeps the block's version and checksum, and takes effect only if the block is unchanged. The segments are not
//! pinned, because a move may wait for the cleaner. A host can choose data with a given CRC, so a block also counts as read
//! only if its segment has not been freed since the lookup. [Unconverted](super::keying) blocks are left to the cleaner.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, select};
use futures::{StreamExt, stream};

use gemel_array::{Location, SegmentIndex, Slot, Tier};
use gemel_base::block_key::BlockKey;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, VolumeId};
use gemel_store_api::StoreError;

use super::batch::{Content, Entry};
use super::compression::frame::{self, DECOMPRESSION_COST};
use super::compression::read::bytes_of;
use super::contents::Contents;
use super::image::Pace;
use super::log::{CLEANING, Item, PROMOTION};
use super::map::{Lineage, Map, MapEntry, MapValue};
use super::read::read_verified;
use super::runs::{Piece, pieces};
use super::segments::SegmentState;
use super::shared::Shared;
use super::statistics::add;
use super::unkeyed;
use gemel_base::runtime::compute;

/// A block version and the location of its data.
#[derive(Clone, Copy)]
pub(super) struct Block {
    pub(super) identity: BlockIdentity,
    pub(super) place: Location,
    /// Bound to the identity.
    pub(super) checksum: Crc32,
}

impl Block {
    pub(super) fn of_entry((volume, address, entry): (VolumeId, BlockAddress, MapEntry)) -> Option<Self> {
        let MapValue::Data { place, checksum } = entry.value else { return None };
        Some(Self { identity: BlockIdentity { volume, address, version: entry.version }, place, checksum })
    }

    /// The log record that moves it.
    pub(super) fn as_move(&self) -> Entry {
        self.item(Content::Moved { checksum: self.checksum }, None).entry
    }

    /// The checksum of its plain data.
    pub(super) fn plain_checksum(&self) -> Crc32 {
        self.checksum.bind(&self.identity)
    }

    pub(super) fn item(&self, content: Content, payload: Option<Bytes>) -> Item {
        let BlockIdentity { volume, address, version } = self.identity;
        Item { entry: Entry { volume, address, version, content }, payload, new_blocks: 0 }
    }
}

/// The instant before a lookup.
#[derive(Clone, Copy)]
pub(super) struct LookupTime {
    /// The generation of the next segment.
    generation: u64,
    is_keyed: bool,
}

impl LookupTime {
    pub(super) fn now(shared: &Shared) -> Self {
        Self {
            generation: shared.segments.table().next_generation(),
            is_keyed: shared.array.block_key().is_set(),
        }
    }

    /// Whether the pool has got its key since. The moves of what the lookup found must then be dropped.
    pub(super) fn is_outdated(self, shared: &Shared) -> bool {
        self.is_keyed != shared.array.block_key().is_set()
    }

    /// Whether a location that the lookup has found still holds the same block.
    fn is_valid(self, shared: &Shared, place: Location) -> bool {
        let segment = shared.segments.get(place.segment());
        matches!(segment.state, SegmentState::Open | SegmentState::Sealed)
            && segment.generation < self.generation
    }
}

/// How to read a whole segment. Unless the work `is_urgent`, it yields to hosts on hard disks.
pub(super) fn pace(shared: &Shared, segment: SegmentIndex, is_urgent: bool) -> Pace {
    match is_on_hard_disks(shared, shared.array.tier_of(segment)) {
        true => Pace { piece_rows: 512, max_wait: if is_urgent { Duration::ZERO } else { MAX_YIELD } },
        false => Pace::SMALL_PIECES,
    }
}

pub(super) fn is_on_hard_disks(shared: &Shared, tier: Tier) -> bool {
    shared.options.has_hard_disks && tier == Tier::Capacity
}

/// The blocks with data among `count` blocks of `lineage`, in address order.
pub(super) async fn find(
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

/// Reads and verifies blocks, each disk's in the order of their locations. Returns their moves, in the order of `blocks`.
/// Unreadable and corrupt blocks are left out, and their segments are noted for a scrub.
pub(super) async fn read(shared: &Shared, blocks: &[Block], found_at: LookupTime) -> Vec<Item> {
    let array = &shared.array;
    let blocks = &Vec::from_iter(
        blocks.iter().copied().filter(|block| !shared.segments.table().is_unconverted(block.place)),
    );
    if blocks.iter().any(|block| unkeyed::applies_to(shared, block.place)) {
        return Box::pin(read_unkeyed(shared, blocks, found_at)).await;
    }
    let of_disk = async |slot: Slot| {
        let is_slow = is_on_hard_disks(shared, array.tier_of_slot(slot));
        let own = blocks
            .iter()
            .filter(|block| block.place.slot() == slot)
            .map(|block| (block.place.first_row(), block.place.rows()));
        let read = async |Piece { first, rows, .. }| {
            array.yield_to_hosts(slot, if is_slow { MAX_YIELD } else { Duration::ZERO }).await;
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
            .filter(|_| found_at.is_valid(shared, block.place))?;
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
        moves.extend(if bytes == 0 { verify() } else { compute(&*shared.runtime, bytes, verify).await });
    }
    note_left_out(shared, blocks, &moves, found_at);
    moves
}

/// The same in a pool that has no key yet. A move gives a block a new MAC, which would hide that it is the wrong one.
async fn read_unkeyed(shared: &Shared, blocks: &[Block], found_at: LookupTime) -> Vec<Item> {
    let mut moves = Vec::with_capacity(blocks.len());
    for some in blocks.chunks(BLOCKS_PER_JOB) {
        let is_valid = |block: &&Block| {
            block.place.is_within(&shared.array.geometry()) && found_at.is_valid(shared, block.place)
        };
        let some = Vec::from_iter(some.iter().filter(is_valid));
        let wanted = Vec::from_iter(some.iter().map(|block| (block.place, block.plain_checksum())));
        let found = some.into_iter().zip(unkeyed::read(shared, &wanted).await);
        moves.extend(found.filter(|(block, _)| is_valid(block)).filter_map(|(block, found)| {
            Some(Item { entry: block.as_move(), payload: Some(found?.stored), new_blocks: 0 })
        }));
    }
    note_left_out(shared, blocks, &moves, found_at);
    moves
}

fn note_left_out(shared: &Shared, blocks: &[Block], moves: &[Item], found_at: LookupTime) {
    let mut moved =
        moves.iter().map(|item| (item.entry.volume, item.entry.address, item.entry.version)).peekable();
    for Block { identity, place, .. } in blocks {
        if moved.next_if_eq(&(identity.volume, identity.address, identity.version)).is_none()
            && place.is_within(&shared.array.geometry())
            && found_at.is_valid(shared, *place)
            && !shared.array.lacks_column(place.slot(), place.segment())
        {
            shared.repair.known.note_segment(place.segment());
        }
    }
}

/// The move of a plain block version, from wherever it is now and if necessary from parity. `None` if it is gone, compressed or
/// lost.
pub(super) async fn read_again(shared: &Shared, identity: BlockIdentity) -> Result<Option<Item>, StoreError> {
    let BlockIdentity { volume, address, version } = identity;
    let lookup = shared.contents.borrow().map.look_up_version(volume, address, version);
    let block = lookup.await?.and_then(|entry| Block::of_entry((volume, address, entry)));
    let is_movable = |place: Location| {
        place.is_within(&shared.array.geometry()) && !shared.segments.table().is_unconverted(place)
    };
    let Some(block) = block.filter(|block| is_movable(block.place)) else {
        return Ok(None);
    };
    let (_pin, members) =
        (shared.segments.pin(block.place.segment()), shared.segments.get(block.place.segment()).members);
    if unkeyed::applies_to(shared, block.place) && !block.place.is_packed() {
        return Ok(read_unkeyed(shared, &[block], LookupTime::now(shared)).await.pop());
    }
    let data = read_verified(&shared.array, members, block.place, block.plain_checksum()).await;
    if data.is_none() && !block.place.is_packed() {
        shared.repair.known.note(volume, address);
    }
    Ok(data.map(|data| Item { entry: block.as_move(), payload: Some(data), new_blocks: 0 }))
}

/// Writes moves to the capacity tier, if it has space to spare and they are not outdated.
pub(super) async fn move_down(
    shared: &Shared,
    items: Vec<Item>,
    found_at: LookupTime,
) -> Result<(), StoreError> {
    let reservation = shared.space.reserve_for_moves(items.len()).filter(|_| !found_at.is_outdated(shared));
    let _reservation = reservation.ok_or(StoreError::OutOfSpace)?;
    append_moves(shared, CLEANING, items).await
}

/// The same for the few moves of a repair, which a full pool needs too. They may take one segment of the cleaner's reserve, and
/// wait for that to be complete.
pub(super) async fn move_for_repair(
    shared: &Shared,
    items: Vec<Item>,
    found_at: LookupTime,
) -> Result<(), StoreError> {
    for some in items.chunks(shared.space.segment_blocks().div_ceil(2) as usize) {
        let is_ready = || shared.space.has_cleaner_reserve() || shared.is_stopped();
        select(Box::pin(shared.progress.until(is_ready)), shared.runtime.sleep(MAX_REPAIR_WAIT)).await;
        if !is_ready() || found_at.is_outdated(shared) {
            return Err(StoreError::OutOfSpace);
        }
        append_moves(shared, CLEANING, some.to_vec()).await?;
    }
    Ok(())
}

/// Writes moves to the fast tier. Returns whether all of them are durable.
pub(super) async fn move_up(shared: &Shared, items: Vec<Item>, found_at: LookupTime) -> bool {
    items.is_empty() || !found_at.is_outdated(shared) && append_moves(shared, PROMOTION, items).await.is_ok()
}

async fn append_moves(shared: &Shared, queue: usize, items: Vec<Item>) -> Result<(), StoreError> {
    // Once the store has stopped, nothing that is enqueued is ever written.
    if shared.is_stopped() {
        return Err(StoreError::Offline);
    }
    add(&shared.statistics.moved_blocks, items.len() as u64);
    shared.log.append_moves(queue, items).await.unwrap_or(Err(StoreError::Offline))
}

/// Writes an empty batch to `head`, which makes it leave a segment that it should not stay in.
pub(super) async fn advance_head(shared: &Shared, head: usize) {
    // The append may have to wait for space, and the caller must not wait for it.
    select(Box::pin(append_moves(shared, head, Vec::new())), shared.runtime.sleep(MAX_ADVANCE_WAIT)).await;
}

/// How long a background read waits for a hard disk that hosts keep busy. A piece of 2 MiB then gets a third of its time.
const MAX_YIELD: Duration = Duration::from_millis(30);
const MAX_REPAIR_WAIT: Duration = Duration::from_secs(30);
const MAX_ADVANCE_WAIT: Duration = Duration::from_secs(1);
/// Background reads in flight on a disk that does not seek.
const CONCURRENT_READS: usize = 16;
/// Blocks that are verified together.
const BLOCKS_PER_JOB: usize = 64;
