//! The steps that background work shares: reading without delaying hosts, and moving blocks that were found by address.
//!
//! A move keeps the block's version and checksum, and takes effect only if the block is unchanged. Only data that has
//! passed its checksum is moved, so the segments need not be pinned while they are read.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, select};
use futures::{StreamExt, stream};

use gemel_array::{Location, SegmentIndex, Slot, Tier};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, VolumeId};
use gemel_store_api::StoreError;

use super::batch::{Content, Entry};
use super::contents::Contents;
use super::image::Pace;
use super::log::{CLEANING, Item, PROMOTION};
use super::map::{Lineage, Map, MapEntry, MapValue};
use super::runs::{Piece, pieces};
use super::shared::Shared;
use super::statistics::add;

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

    pub(super) fn item(&self, content: Content, payload: Option<Bytes>) -> Item {
        let BlockIdentity { volume, address, version } = self.identity;
        Item { entry: Entry { volume, address, version, content }, payload, new_blocks: 0 }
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
/// Unreadable and corrupt blocks are left to the scrub and the rebuild.
pub(super) async fn read(shared: &Shared, blocks: &[Block]) -> Vec<Item> {
    let array = &shared.array;
    let of_disk = async |slot: Slot| {
        let is_slow = is_on_hard_disks(shared, array.tier_of_slot(slot));
        let own = blocks.iter().filter(|block| block.place.slot() == slot).map(|block| (block.place, 1));
        let read = async |Piece { first, rows, .. }| {
            array.yield_to_hosts(slot, if is_slow { MAX_YIELD } else { Duration::ZERO }).await;
            (first, array.read_rows(first.segment(), slot, first.row(), rows).await.ok())
        };
        let reads = stream::iter(pieces(own.collect(), is_slow)).map(read);
        reads.buffered(if is_slow { 1 } else { CONCURRENT_READS }).collect::<Vec<_>>().await
    };
    let fetched: BTreeMap<_, _> =
        join_all(array.live().iter().map(of_disk)).await.into_iter().flatten().collect();
    let moved = |block: &Block| {
        let (first, data) = fetched.range(..=block.place).next_back()?;
        let start = block.place.row().checked_sub(first.row())?;
        let data = data.as_ref().filter(|_| first.down(start) == block.place)?;
        let data = data.get(start as usize * BLOCK_SIZE..)?.get(..BLOCK_SIZE)?;
        // Copied, so that the gaps that were read with it can be released.
        (Crc32::of(data).bind(&block.identity) == block.checksum).then(|| {
            block.item(
                Content::Moved { checksum: block.checksum },
                Some(array.buffers().copy_of(data).freeze()),
            )
        })
    };
    blocks.iter().filter_map(moved).collect()
}

/// Writes moves to the capacity tier, if it has space to spare.
pub(super) async fn move_down(shared: &Shared, items: Vec<Item>) -> Result<(), StoreError> {
    let _reservation = shared.space.reserve_for_moves(items.len()).ok_or(StoreError::OutOfSpace)?;
    append_moves(shared, CLEANING, items).await
}

/// Writes moves to the fast tier. Returns whether all of them are durable.
pub(super) async fn move_up(shared: &Shared, items: Vec<Item>) -> bool {
    items.is_empty() || append_moves(shared, PROMOTION, items).await.is_ok()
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
const MAX_ADVANCE_WAIT: Duration = Duration::from_secs(1);
/// Background reads in flight on a disk that does not seek.
const CONCURRENT_READS: usize = 16;
