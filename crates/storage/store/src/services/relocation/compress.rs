//! The steps of a move that compresses its blocks.

use std::time::Duration;

use gemel_array::Location;
use gemel_base::runtime::compute;
use gemel_base::units::{BLOCK_SIZE, BlockIdentity};
use gemel_format::block::{Block, Item};
use gemel_format::frame;
use gemel_map::lsm::Effort;
use gemel_store_api::StoreError;

use super::{LookupTime, Relocator};
use gemel_format::repair::read_verified;

impl Relocator {
    /// Completes the moves of `blocks`. One that has moved since the lookup, or is on a failed disk, is read as for a host.
    /// Otherwise it would never be examined.
    pub(super) async fn with_left_out(
        &self,
        blocks: &[Block],
        moves: Vec<Item>,
    ) -> Result<Vec<Item>, StoreError> {
        let (mut found, mut all) = (moves.into_iter().peekable(), Vec::with_capacity(blocks.len()));
        for block in blocks {
            match found.next_if(|item| item.entry.identity() == block.identity) {
                None => all.extend(self.read_again(block.identity).await?),
                item => all.extend(item),
            }
        }
        Ok(all)
    }

    /// The move of a plain block version, from wherever it is now and if necessary from parity. `None` if it is gone, compressed or
    /// lost.
    async fn read_again(&self, identity: BlockIdentity) -> Result<Option<Item>, StoreError> {
        let BlockIdentity { volume, address, version } = identity;
        let lookup = self.contents.borrow().map.look_up_version(volume, address, version);
        let block = lookup.await?.and_then(|entry| Block::of_entry((volume, address, entry)));
        let is_movable = |place: Location| {
            place.is_within(&self.env.array.geometry()) && !self.segments.table().is_unconverted(place)
        };
        let Some(block) = block.filter(|block| is_movable(block.place)) else {
            return Ok(None);
        };
        let (_pin, members) =
            (self.segments.pin(block.place.segment()), self.segments.get(block.place.segment()).members);
        if self.unkeyed.applies_to(block.place) && !block.place.is_packed() {
            return Ok(self.read_unkeyed(&[block], LookupTime::now(self)).await.pop());
        }
        let data = read_verified(&self.env.array, members, block.place, block.plain_checksum()).await;
        if data.is_none() && !block.place.is_packed() {
            self.damage.note(volume, address);
        }
        Ok(data.map(|data| Item { entry: block.as_move(), payload: Some(data), new_blocks: 0 }))
    }

    /// The moves of those blocks that get smaller.
    pub(super) async fn compress(&self, plain: Vec<Item>) -> Vec<Item> {
        let mut moves = Vec::new();
        for some in plain.chunks(BLOCKS_PER_JOB).map(<[Item]>::to_vec) {
            let compressed =
                |item: Item| Some(Item { payload: Some(frame::compress(item.payload.as_ref()?)?), ..item });
            let bytes = some.len() * BLOCK_SIZE * COMPRESSION_COST;
            moves.extend(
                compute(&*self.env.runtime, bytes, move || {
                    Vec::from_iter(some.into_iter().filter_map(compressed))
                })
                .await,
            );
            self.env.runtime.give_way().await;
        }
        moves
    }

    /// Waits for space while the cleaner can free any.
    pub(super) async fn move_when_free(
        &self,
        moves: Vec<Item>,
        found_at: LookupTime,
    ) -> Result<(), StoreError> {
        for _ in (0..MAX_TRIES).take_while(|_| !found_at.is_outdated(self)) {
            match self.move_down(moves.clone(), found_at).await {
                Err(StoreError::OutOfSpace) => self.compaction.request_merge(Effort::Thorough),
                done => return done,
            };
            self.env.progress.notify();
            self.env.runtime.sleep(RETRY).await;
        }
        Err(StoreError::OutOfSpace)
    }
}

/// Host I/O waits behind one job, about half a millisecond.
const BLOCKS_PER_JOB: usize = 16;
/// Compressing a block takes as long as copying this many.
const COMPRESSION_COST: usize = 64;
const MAX_TRIES: u32 = 600;
const RETRY: Duration = Duration::from_millis(100);
