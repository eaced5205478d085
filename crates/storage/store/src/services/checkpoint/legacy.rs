//! Checkpoints that have the map as pages. Earlier releases write them for small pools, whose whole map they keep in memory.
//!
//! Pages are captured while the log advances, so some are newer than the start of replay. Replay corrects that, because applying
//! log records is idempotent. Such a checkpoint lists no tables, so an interrupted import leaves nothing behind.
//!
//! A pool keeps its pages until it has space for flushes and merges. Pages need neither, so cleaning works with as few free segments
//! as in those releases.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::root::CheckpointReference;
use gemel_map::lsm::{ALL_KEYS, Entries, Key};
use gemel_space::{PoolState, Step};
use gemel_store_api::StoreError;

use super::stream::{CheckpointReader, CheckpointWriter};
use super::{Checkpoints, Written};
use crate::state::codec::{CapturedTable, Decoder, PageEncoder};

impl Checkpoints {
    /// Merges the pages of the loaded checkpoint with the replayed log into tables. They are smaller than the pages for which every
    /// release keeps space free. Returns whether all entries point into the log.
    pub(crate) async fn import_pages(
        &self,
        reference: Option<CheckpointReference>,
    ) -> Result<bool, StoreError> {
        let (array, map, mut is_consistent) = (&self.env.array, self.map(), true);
        let (mut reader, mut blocks) =
            (reference.map(|reference| CheckpointReader::new(array, &reference)), VecDeque::<Bytes>::new());
        let (mut decoder, mut rereads) = (Decoder::new(array.geometry(), Default::default()), 0);
        let next = async || loop {
            while let Some(block) = blocks.pop_front() {
                decoder.feed(&block).map_err(|_| DAMAGED)?;
                self.space.pool.pages_bytes.update(|pages| Some(pages? + block.len() as u64));
                let mut entries = decoder.take_entries();
                entries.retain(|((volume, _), _)| self.contents.borrow().volumes.contains_key(volume));
                is_consistent &= map.adopt(&mut entries, &mut self.segments.references());
                if !entries.is_empty() {
                    return Ok(entries);
                }
            }
            let Some(reader) = &mut reader else { return Ok(Vec::new()) };
            let before = reader.clone();
            match reader.next_segment(&mut Vec::new()).await {
                Ok(None) => return Ok(Vec::new()),
                Ok(Some(more)) => blocks.extend(more),
                _ if rereads < MAX_REREADS => (*reader, rereads) = (before, rereads + 1),
                _ => return Err(DAMAGED),
            }
        };
        let step = map.tree.import(next).await?;
        map.apply_merge_step(&step, &mut self.segments.references());
        Ok(is_consistent)
    }

    /// Sets the size of the pages, or `None` if the pool will never have any again.
    pub(crate) fn set_pages_bytes(&self, bytes: Option<u64>) {
        self.space.pool.pages_bytes.set(bytes);
        if bytes.is_none() {
            self.map().tree.split_holes(false);
        }
    }

    /// Whether the next checkpoint has pages.
    pub(crate) fn needs_pages(&self) -> bool {
        self.space.pool.pages_bytes.get().is_some()
            && !self.has_suspect_blocks()
            && (self.is_told_to_keep_pages()
                || !self.space.has_room_for_tables() && !mutant::is(Mutant::ConvertedWithoutRoom))
    }

    /// Whether it leaves the memtables as they are, because their table would take the space for pages or for a merge.
    pub(crate) fn postpones_flush(&self) -> bool {
        self.needs_pages()
            && !self.have_pages_failed.get()
            && self.map().tree.records_in_memory() > 0
            && !self.space.has_room_for_step(Step::Range, self.space.pool.tables().for_flush)
    }

    pub(super) fn is_told_to_keep_pages(&self) -> bool {
        self.env.options.keeps_pages && !self.env.array.block_key().is_set()
    }

    /// Pages cannot mark them.
    fn has_suspect_blocks(&self) -> bool {
        !self.map().tree.suspect_volumes().is_empty()
    }

    /// Writes a stream with pages.
    pub(super) async fn write_pages(self: &Rc<Self>, table: &CapturedTable) -> Result<Written, StoreError> {
        let pages = async |writer: &mut CheckpointWriter| {
            writer.put(&Vec::from_iter(table.for_pages().pieces().flatten())).await?;
            let (mut encoder, mut next, mut bytes) = (PageEncoder::default(), Some(ALL_KEYS.start), 0);
            while let Some(from) = next {
                let mut piece = Vec::new();
                next = encoder.encode(self.paged_entries(from).await?, self.may_forget(), &mut piece);
                bytes += piece.len() as u64;
                writer.put(&piece).await?;
                self.env.runtime.give_way().await;
            }
            self.set_pages_bytes(Some(bytes));
            if self.has_suspect_blocks() { Err(DAMAGED) } else { Ok(()) }
        };
        self.write_around(pages).await.inspect_err(|_| self.have_pages_failed.set(true))
    }

    /// The next entries for pages, each for one block. A hole may cover any number of blocks that were never written. As in the
    /// releases that read pages, those get an entry only where a clone's ancestor has data.
    async fn paged_entries(&self, from: Key) -> Result<Entries, StoreError> {
        let (map, mut inherited) = (self.map(), BTreeSet::new());
        let (entries, mut next) = map.entries_from(from).await?;
        let is_unwritten = |blocks: &std::ops::Range<u64>| blocks.end - blocks.start > 1;
        let unwritten = entries.iter().find(|(_, blocks, _)| is_unwritten(blocks));
        let Some((volume, blocks, _)) =
            unwritten.filter(|_| !mutant::is(Mutant::UnwrittenBlocksInPages)).cloned()
        else {
            return Ok((entries, next));
        };
        let ancestors = self.contents.borrow().ancestors(volume);
        for ancestor in ancestors.into_iter().filter(|_| !mutant::is(Mutant::InheritedBlocksNotHidden)) {
            let (data, more) = map.tree.data_entries((ancestor.volume, blocks.start)).await?;
            inherited.extend(data.into_iter().map(|(_, address, _)| address.0));
            let reached = more
                .filter(|(next_volume, _)| *next_volume == ancestor.volume)
                .map(|(_, address)| (volume, address));
            next = next.into_iter().chain(reached).min();
        }
        let mut paged = Vec::new();
        for versions in entries.chunk_by(|one, other| one.1 == other.1) {
            let blocks = &versions[0].1;
            let own = (!is_unwritten(blocks)).then_some(&blocks.start);
            let addresses = own.into_iter().chain(inherited.range(blocks.clone()).filter(|_| own.is_none()));
            for &address in addresses.filter(|address| next.is_none_or(|next| (volume, **address) < next)) {
                paged.extend(versions.iter().map(|(.., entry)| (volume, address..address + 1, *entry)));
            }
        }
        Ok((paged, next))
    }
}

const DAMAGED: StoreError = StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) };
/// Maximum retries after a read error.
const MAX_REREADS: u32 = 3;
