//! Checkpoints that have the map as pages. Earlier releases write them for small pools, whose whole map they keep in memory.
//!
//! Pages are captured while the log advances, so some are newer than the start of replay. Replay corrects that, because applying
//! log records is idempotent. Such a checkpoint lists no tables, so an interrupted import leaves nothing behind.

use std::collections::VecDeque;

use bytes::Bytes;
use gemel_array::superblock::{DENSE_FORMAT, KEYED_FORMAT, SHARING_FORMAT};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::root::CheckpointReference;
use gemel_map::lsm::ALL_KEYS;
use gemel_store_api::StoreError;

use super::Checkpoints;
use super::stream::{CheckpointReader, CheckpointWriter};
use crate::state::codec::{CapturedTable, Decoder, PageEncoder};

impl Checkpoints {
    /// Merges the pages of the loaded checkpoint with the replayed log into tables. They are smaller than the pages for which every
    /// release keeps space free. Returns whether all entries point into the log.
    pub(crate) async fn import_pages(&self, reference: &CheckpointReference) -> Result<bool, StoreError> {
        let (array, map, mut is_consistent) = (&self.env.array, self.map(), true);
        let (mut reader, mut blocks) = (CheckpointReader::new(array, reference), VecDeque::<Bytes>::new());
        let mut decoder = Decoder::new(array.geometry(), Default::default());
        let (damaged, mut rereads) =
            (|| StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) }, 0);
        let next = async || loop {
            while let Some(block) = blocks.pop_front() {
                decoder.feed(&block).map_err(|_| damaged())?;
                let mut entries = decoder.take_entries();
                entries.retain(|((volume, _), _)| self.contents.borrow().volumes.contains_key(volume));
                is_consistent &= map.adopt(&mut entries, &mut self.segments.references());
                if !entries.is_empty() {
                    return Ok(entries);
                }
            }
            let before = reader.clone();
            match reader.next_segment(&mut Vec::new()).await {
                Ok(None) => return Ok(Vec::new()),
                Ok(Some(more)) => blocks.extend(more),
                _ if rereads < MAX_REREADS => (reader, rereads) = (before, rereads + 1),
                _ => return Err(damaged()),
            }
        };
        let step = map.tree.import(next).await?;
        map.apply_merge_step(&step, &mut self.segments.references());
        Ok(is_consistent)
    }

    /// Whether the node may still go back to a release that needs pages. Every release reads tables, but then reserves more
    /// segments than a small pool can spare. Pages cannot mark blocks as suspect.
    pub(crate) fn needs_pages(&self) -> bool {
        !self.env.array.allows(KEYED_FORMAT)
            && self.env.array.format_version() < KEYED_FORMAT
            && self.space.shape().had_map_in_memory()
            && self.map().tree.suspect_volumes().is_empty()
    }

    /// Writes the segment table and the pages. Fails if holes over unwritten blocks, or a lack of space, make them too large.
    pub(super) async fn write_pages(
        &self,
        writer: &mut CheckpointWriter,
        table: &CapturedTable,
    ) -> Result<(), StoreError> {
        let (mut piece, mut left_bytes) =
            (Vec::from_iter(table.for_pages().pieces().flatten()), self.space.max_checkpoint_bytes());
        let (mut encoder, mut next) = (PageEncoder::default(), Some(ALL_KEYS.start));
        encoder.may_pack =
            self.env.array.allows(SHARING_FORMAT) || self.env.array.format_version() >= DENSE_FORMAT;
        while let Some(from) = next {
            next = encoder.encode(self.map().entries_from(from).await?, self.may_forget(), &mut piece);
            let has_few_holes = encoder.holes <= self.space.shape().usable_blocks();
            left_bytes = left_bytes
                .checked_sub(piece.len() as u64)
                .filter(|_| has_few_holes)
                .ok_or(StoreError::OutOfSpace)?;
            writer.put(&std::mem::take(&mut piece)).await?;
            self.env.runtime.give_way().await;
        }
        Ok(())
    }
}

/// Maximum retries after a read error.
const MAX_REREADS: u32 = 3;
