//! A checkpoint's byte stream on the disks: batches in dedicated segments, each of which names the next.

use std::rc::Rc;

use bytes::Bytes;

use gemel_array::stripe::Part;
use gemel_array::{Array, MemberSet, Tier};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::compute;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::batch::{BatchHeader, BatchKind, Content, Entry, HEADS, HeadRecord, SegmentUse, height};
use gemel_format::headers::memberships;
use gemel_format::mac::MAC_ENTRIES;
use gemel_format::new_stripe::NewStripe;
use gemel_format::root::CheckpointReference;
use gemel_format::shape::Shape;
use gemel_format::stripe::StoredStripe;
use gemel_map::lsm::TreeOptions;
use gemel_store_api::StoreError;

use super::Checkpoints;
use crate::base::statistics::add;
use crate::io::image::SegmentImage;
use crate::io::log::MAX_BATCH_BLOCKS;
use crate::state::codec::{Decoder, Malformed, base_of};
use crate::state::contents::Contents;
use crate::state::tables::PoolTables;
use gemel_segments::{SegmentState, SegmentTable};

/// Splits the byte stream of a checkpoint into batches.
pub(crate) struct CheckpointWriter {
    checkpoints: Rc<Checkpoints>,
    identity: u64,
    pending: Vec<u8>,
    blocks_written: u64,
    number: u64,
    previous: Crc32,
    first: Option<SegmentUse>,
    current: Option<(SegmentUse, MemberSet, u32)>,
    next: Option<SegmentUse>,
    pub(crate) used: Vec<SegmentUse>,
}

impl CheckpointWriter {
    pub(crate) fn new(checkpoints: Rc<Checkpoints>) -> Self {
        // Every counter repeats after a crash, and a header of the interrupted checkpoint may remain on a failed disk.
        let identity = checkpoints.env.runtime.random() >> 1;
        Self {
            checkpoints,
            identity,
            pending: Vec::new(),
            blocks_written: 0,
            number: 0,
            previous: Crc32(0),
            first: None,
            current: None,
            next: None,
            used: Vec::new(),
        }
    }

    pub(crate) async fn put(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        for piece in bytes.chunks(MAX_BATCH_BLOCKS * BLOCK_SIZE) {
            self.pending.extend_from_slice(piece);
            while self.pending.len() >= MAX_BATCH_BLOCKS * BLOCK_SIZE {
                self.write_batch().await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn finish(&mut self) -> Result<CheckpointReference, StoreError> {
        while !self.pending.is_empty() {
            self.write_batch().await?;
        }
        if let Some(unused) = self.next.take() {
            self.used.retain(|used| *used != unused);
            self.checkpoints.segments.abandon(unused.segment);
        }
        let Some(first) = self.first else { return Err(StoreError::Offline) };
        Ok(CheckpointReference { identity: self.identity, first, batches: self.number })
    }

    /// Frees the segments of a checkpoint that could not be completed.
    pub(crate) fn abandon(&mut self) {
        self.used.drain(..).for_each(|used| self.checkpoints.segments.abandon(used.segment));
    }

    async fn write_batch(&mut self) -> Result<(), StoreError> {
        let rows = self.checkpoints.env.array.geometry().rows;
        let (place, members, first_row) = self.next_rows(rows)?;
        let layout = self.checkpoints.env.array.parity().stripe(place.segment, members, self.number);
        let columns = layout.data_columns();
        let mut count = self.pending.len().div_ceil(BLOCK_SIZE).min(MAX_BATCH_BLOCKS);
        while height(MAC_ENTRIES + count, count, columns) > (rows - first_row) as usize {
            count -= 1;
        }
        let payloads = self.take_blocks(count);
        let pages = payloads.iter().map(|block| self.page_entry(block));
        let entries: Vec<Entry> =
            [Shape::default().with_layout(layout).entry()].into_iter().chain(pages).collect();
        let batch_height = height(entries.len(), count, columns) as u32;
        let mut heads = [HeadRecord::default(); HEADS];
        heads[0] = HeadRecord { current: Some(place), next: self.next };
        let header = BatchHeader {
            kind: BatchKind::Checkpoint,
            pool: self.checkpoints.env.array.pool(),
            key: self.checkpoints.env.array.log_key(),
            incarnation: self.identity,
            number: self.number,
            place,
            first_row,
            height: batch_height,
            members,
            previous: self.previous,
            acknowledged_through: 0,
            heads,
            entries,
        };
        let authenticator = self.checkpoints.log.authenticator();
        let ((mut new, checksum), array) = (NewStripe::of(&header, payloads), &self.checkpoints.env.array);
        let buffers = array.buffers().clone();
        let computing = compute(&*self.checkpoints.env.runtime, new.stripe.bytes(), move || {
            new.compute(Part::All, &authenticator, &buffers);
            new.stripe
        });
        let stripe = computing.await;

        add(&self.checkpoints.env.statistics.checkpoint_blocks, u64::from(batch_height) * columns as u64);
        let written = array.write_computed((place.segment, first_row), &stripe).await;
        written.map_err(|_| StoreError::Offline)?;
        self.number += 1;
        self.previous = checksum;
        self.current = Some((place, members, first_row + batch_height));
        Ok(())
    }

    /// Finds a segment with space for at least one block.
    fn next_rows(&mut self, rows: u32) -> Result<(SegmentUse, MemberSet, u32), StoreError> {
        if self.checkpoints.env.array.is_offline() {
            return Err(StoreError::Offline); // there may be no disks left to stripe across
        }
        if let Some(current) = self.current.filter(|(_, members, row)| {
            height(1, 1, self.checkpoints.env.array.parity().data_columns(*members)) <= (rows - row) as usize
        }) {
            return Ok(current);
        }
        let members = self.checkpoints.space.members_for_writing();
        let mut take = || {
            let taken = self.checkpoints.segments.allocate(Tier::Capacity, SegmentState::Checkpoint, members);
            let taken = taken.ok_or(StoreError::OutOfSpace)?;
            self.used.push(taken);
            Ok::<_, StoreError>(taken)
        };
        let place = match self.next.take() {
            Some(next) => next,
            None if self.first.is_none() => take()?,
            None => return Err(StoreError::OutOfSpace),
        };
        // Without one, the checkpoint fails only if it does not end here.
        self.next = take().ok();
        self.checkpoints.segments.open(place.segment, members);
        self.first.get_or_insert(place);
        Ok((place, members, 0))
    }

    fn take_blocks(&mut self, count: usize) -> Vec<Bytes> {
        let length = self.pending.len().min(count * BLOCK_SIZE);
        let mut buffer = AlignedBuf::zeroed(count * BLOCK_SIZE);
        buffer[..length].copy_from_slice(&self.pending[..length]);
        self.pending.drain(..length);
        let bytes = buffer.freeze();
        (0..count).map(|n| bytes.slice(n * BLOCK_SIZE..(n + 1) * BLOCK_SIZE)).collect()
    }

    fn page_entry(&mut self, block: &Bytes) -> Entry {
        let address = BlockAddress(self.blocks_written);
        self.blocks_written += 1;
        let content = Content::Page { checksum: Crc32::of(block) };
        Entry { volume: VolumeId(0), address, version: Version::default(), content }
    }
}

/// Why a checkpoint could not be read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("batch {batch} of the checkpoint is damaged and cannot be reconstructed from parity")]
    Damaged { batch: u64 },
    #[error("the array is offline")]
    Offline,
}

/// Reads a checkpoint and its base, and marks the segments that they occupy. Also returns whether the map has yet to be imported from
/// its pages.
pub(crate) async fn load(
    array: &Array,
    reference: &CheckpointReference,
    options: TreeOptions,
) -> Result<(Contents, SegmentTable, bool), LoadError> {
    let tree = (PoolTables::new(array.clone()), options);
    let mut decoder = Decoder::new(array.geometry(), tree);
    let (mut reader, mut used) = (CheckpointReader::new(array, reference), Vec::new());
    let mut blocks = reader.next_segment(&mut used).await?;
    if let Some(base) = blocks.iter().flatten().next().and_then(|first| base_of(first)) {
        let mut base = CheckpointReader::new(array, &base);
        while let Some(blocks) = base.next_segment(&mut used).await? {
            blocks
                .iter()
                .try_for_each(|block| decoder.feed_base(block))
                .map_err(|Malformed| base.damaged())?;
        }
    }
    while let Some(some) = blocks {
        some.iter().try_for_each(|block| decoder.feed(block)).map_err(|Malformed| reader.damaged())?;
        blocks = reader.next_segment(&mut used).await?;
    }
    let has_pages = decoder.has_pages();
    let (contents, mut segments) = decoder.finish().ok_or(reader.damaged())?;
    for (place, members) in used {
        segments.observe(place, members, 0);
        segments.get_mut(place.segment).state = SegmentState::Checkpoint;
    }
    Ok((contents, segments, has_pages))
}

/// Follows the segments of one checkpoint.
#[derive(Clone)]
pub(super) struct CheckpointReader<'a> {
    array: &'a Array,
    reference: CheckpointReference,
    next: Option<SegmentUse>,
    /// Of the next batch.
    number: u64,
}

impl<'a> CheckpointReader<'a> {
    pub(super) fn new(array: &'a Array, reference: &CheckpointReference) -> Self {
        Self { array, reference: *reference, next: Some(reference.first), number: 0 }
    }

    fn damaged(&self) -> LoadError {
        LoadError::Damaged { batch: self.number }
    }

    /// The blocks of the next segment, which it adds to `used`; `None` at the end.
    pub(super) async fn next_segment(
        &mut self,
        used: &mut Vec<(SegmentUse, MemberSet)>,
    ) -> Result<Option<Vec<Bytes>>, LoadError> {
        if self.number >= self.reference.batches {
            return Ok(None);
        }
        let start = self.clone();
        let mut read = self.read_segment(self.array).await;
        let place = start.next.filter(|place| place.is_within(&start.array.geometry()));
        for fallback in place.into_iter().flat_map(|place| start.array.fallbacks(place.segment)) {
            let mut other = start.clone();
            // A lost header only ends the segment early.
            if (read.is_err() || self.number < self.reference.batches)
                && let Ok(more) = other.read_segment(&fallback).await
                && other.number > self.number
            {
                (*self, read) = (other, Ok(more));
            }
        }
        let (segment, blocks) = read?;
        used.push(segment);
        Ok(Some(blocks))
    }

    async fn read_segment(
        &mut self,
        array: &Array,
    ) -> Result<((SegmentUse, MemberSet), Vec<Bytes>), LoadError> {
        let identity = self.reference.identity;
        let place =
            self.next.take().filter(|place| place.is_within(&array.geometry())).ok_or(self.damaged())?;
        let image = SegmentImage::read(array, place.segment).await.map_err(|_| LoadError::Offline)?;
        let accept = |header: &BatchHeader| {
            header.kind == BatchKind::Checkpoint && header.incarnation == identity && header.place == place
        };
        let (batches, mut blocks) = (image.batches(&memberships(array, place.segment), accept), Vec::new());
        // The segment table in the checkpoint predates the checkpoint's own segments.
        let members = batches.first().map_or(array.slots(Tier::Capacity), |header| header.members);
        for header in batches {
            if header.number != self.number || self.number == self.reference.batches {
                break;
            }
            blocks.extend(
                StoredStripe::new(&header, &image.blocks(), image.key())
                    .payload(image.authenticator())
                    .ok_or(self.damaged())?,
            );
            (self.number, self.next) = (self.number + 1, header.heads[0].next);
        }
        Ok(((place, members), blocks))
    }
}
