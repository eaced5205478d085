//! Reads a volume or a snapshot through the store, and narrows each failure down to the blocks that are lost.
//!
//! Pieces are produced in ascending order. Whatever no piece covers reads as zeros.

use std::ops::Range;

use bytes::Bytes;

use crate::catalog::Volume;
use crate::findings::ByteRange;
use crate::runtime::complete;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_cluster::state::volume::{MAX_VOLUME_BYTES, MIN_VOLUME_BYTES};
use gemel_store::Store;
use gemel_store_api::{BlockRun, BlockStore, Changes, LocalStore, SnapshotStore, StoreError};

/// The current contents of a volume, or one of its snapshots.
pub struct View<'p> {
    store: &'p Store,
    volume: &'p Volume,
    at: Option<Version>,
}

/// A part of a view.
#[derive(Clone, Debug)]
pub enum Piece {
    /// Verified data.
    Data {
        /// Its offset in the volume.
        offset: u64,
        /// Whole blocks.
        bytes: Bytes,
    },
    /// A range that can be neither read nor reconstructed.
    Lost(ByteRange),
}

/// Blocks that are not known to be holes.
#[derive(Clone, Debug)]
pub(crate) enum Extent {
    /// They may hold data.
    Mapped(Range<u64>),
    /// The part of the map that describes them is lost.
    Unknown(Range<u64>),
}

impl<'p> View<'p> {
    pub(crate) fn new(store: &'p Store, volume: &'p Volume, at: Option<Version>) -> Self {
        Self { store, volume, at }
    }

    /// The size on the volume's label, or more if data lies beyond it, as in a snapshot from before a shrink. Without a
    /// label it is the end of the data, rounded up to 1 MiB, and `None` if the map is damaged.
    pub fn size_bytes(&self) -> Option<u64> {
        let labelled = self
            .volume
            .label
            .as_ref()
            .map(|label| label.size_bytes.min(MAX_VOLUME_BYTES).next_multiple_of(BLOCK_BYTES));
        match (labelled, self.data_end(labelled.unwrap_or(0))) {
            (Some(size), Some(end)) if end == size => Some(size),
            (_, Some(end)) => Some(end.next_multiple_of(1 << 20).max(MIN_VOLUME_BYTES)),
            (labelled, None) => labelled,
        }
    }

    /// The end of the data after `from_bytes`, or `from_bytes` without any. `None` if the map is damaged.
    pub(crate) fn data_end(&self, from_bytes: u64) -> Option<u64> {
        let (mut next, mut end_bytes) = (from_bytes / BLOCK_BYTES, from_bytes);
        while next < MAX_VOLUME_BYTES / BLOCK_BYTES {
            for run in self.allocation(next..MAX_VOLUME_BYTES / BLOCK_BYTES).ok()? {
                next += run.count;
                end_bytes = if run.mapped { next * BLOCK_BYTES } else { end_bytes };
            }
        }
        Some(end_bytes)
    }

    /// All data and lost ranges in the first `size_bytes`.
    pub fn pieces(&self, size_bytes: u64) -> impl Iterator<Item = Piece> {
        self.extents(size_bytes).flat_map(|extent| self.pieces_of(extent))
    }

    /// The pieces that differ from the older snapshot `since`. If the map cannot list these, all pieces from there on.
    pub(crate) fn pieces_since(&self, since: Version, size_bytes: u64) -> impl Iterator<Item = Piece> {
        let (mut next, end) = (Some(BlockAddress(0)), size_bytes / BLOCK_BYTES);
        let page = move || -> Option<Box<dyn Iterator<Item = Extent> + '_>> {
            let from = next.take().filter(|from| from.0 < end)?;
            let Some(changes) = self.changes(since, from) else {
                return Some(Box::new(self.extents_in(from.0..end)));
            };
            next = changes.next;
            let mapped = changes.runs.into_iter().filter(|run| run.is_mapped);
            Some(Box::new(
                mapped.map(move |run| Extent::Mapped(run.address.0..end.min(run.address.0 + run.count))),
            ))
        };
        std::iter::from_fn(page).flatten().flat_map(|extent| self.pieces_of(extent))
    }

    /// The extents in the first `size_bytes`. This reads only the map.
    pub(crate) fn extents(&self, size_bytes: u64) -> impl Iterator<Item = Extent> {
        self.extents_in(0..size_bytes / BLOCK_BYTES)
    }

    fn extents_in(&self, mut rest: Range<u64>) -> impl Iterator<Item = Extent> {
        // The step doubles after a success and halves after a failure, which finds the edges of damage in the map.
        let mut step: u64 = 1 << 16;
        let next = move || {
            while !rest.is_empty() {
                let blocks = rest.start..rest.end.min(rest.start.saturating_add(step));
                let (end, extents) = match self.look_up(blocks.clone()) {
                    Some(found) => found,
                    None if step > 1 => {
                        step = (blocks.end - blocks.start).min(LOOKUP_BLOCKS).div_ceil(2);
                        continue;
                    }
                    None if self.is_in_map(rest.start) => (blocks.end, vec![Extent::Mapped(blocks)]),
                    None => {
                        let end = self.end_of_map_damage(rest.clone());
                        (end, vec![Extent::Unknown(rest.start..end)])
                    }
                };
                (rest.start, step) = (end, step.saturating_mul(2));
                return Some(extents);
            }
            None
        };
        std::iter::from_fn(next).flatten()
    }

    /// The extents of a prefix of `blocks`, and the end of that prefix.
    fn look_up(&self, blocks: Range<u64>) -> Option<(u64, Vec<Extent>)> {
        if let Ok(runs) = self.allocation(blocks.clone()) {
            let end = runs.last().map(|run| run.address.0 + run.count)?;
            let mapped = runs.iter().filter(|run| run.mapped);
            return Some((
                end,
                mapped.map(|run| Extent::Mapped(run.address.0..run.address.0 + run.count)).collect(),
            ));
        }
        // Listing runs looks ahead in the map, so it also fails before the damage. Lookups of single blocks do not.
        let blocks = blocks.start..blocks.end.min(blocks.start + LOOKUP_BLOCKS);
        let count = blocks.end - blocks.start;
        let found =
            complete(self.store.blocks_with_data(self.volume.id, self.at, BlockAddress(blocks.start), count))
                .ok()?;
        Some((blocks.end, found.into_iter().map(Extent::Mapped).collect()))
    }

    /// The first block of `blocks` that can be looked up again. A lost table may span billions of blocks, so the probes
    /// spread out. They may miss a readable stretch that is shorter than 1/64 of the damage before it.
    fn end_of_map_damage(&self, blocks: Range<u64>) -> u64 {
        let (mut bad, mut good) = (blocks.start, blocks.start + 1);
        while good < blocks.end && !self.is_in_map(good) {
            (bad, good) = (good, blocks.end.min(good + 1 + (good - blocks.start) / 64));
        }
        while good - bad > 1 {
            let middle = bad.midpoint(good);
            *(if self.is_in_map(middle) { &mut good } else { &mut bad }) = middle;
        }
        good
    }

    fn is_in_map(&self, block: u64) -> bool {
        complete(self.store.checksum(self.volume.id, self.at, BlockAddress(block))).is_ok()
    }

    fn pieces_of(&self, extent: Extent) -> impl Iterator<Item = Piece> {
        let (mapped, unknown) = match extent {
            Extent::Mapped(blocks) => (blocks, None),
            Extent::Unknown(blocks) => (0..0, Some(Piece::Lost(bytes_of(&blocks)))),
        };
        let end = mapped.end;
        let chunks =
            mapped.step_by(READ_BLOCKS as usize).map(move |start| start..end.min(start + READ_BLOCKS));
        chunks.flat_map(|blocks| self.salvage(blocks)).chain(unknown)
    }

    /// Reads blocks together, and one by one if that fails.
    fn salvage(&self, blocks: Range<u64>) -> Vec<Piece> {
        let (id, address, count) = (self.volume.id, BlockAddress(blocks.start), blocks.end - blocks.start);
        let read = match self.at {
            None => complete(self.store.read(id, address, count)),
            Some(at) => complete(self.store.read_at(id, at, address, count)),
        };
        let mut end = blocks.start * BLOCK_BYTES;
        let place = |bytes: Bytes| {
            end += bytes.len() as u64;
            Piece::Data { offset: end - bytes.len() as u64, bytes }
        };
        match read {
            Ok(data) => data.into_iter().map(place).collect(),
            Err(_) if count == 1 => vec![Piece::Lost(bytes_of(&blocks))],
            Err(_) => blocks.flat_map(|block| self.salvage(block..block + 1)).collect(),
        }
    }

    /// A page of the changes since a snapshot; `None` if the map is damaged.
    fn changes(&self, since: Version, from: BlockAddress) -> Option<Changes> {
        let at = self.at.unwrap_or(Version::GREATEST);
        let changes = complete(self.store.changed_between(self.volume.id, since, at, from, RUNS_PER_STEP));
        let is_complete = |changes: &Changes| {
            let end = changes.next.map_or(u64::MAX, |next| next.0);
            end > from.0 && self.store.check_changes(self.volume.id, since, from.0..end).is_ok()
        };
        changes.ok().filter(is_complete)
    }

    fn allocation(&self, blocks: Range<u64>) -> Result<Vec<BlockRun>, StoreError> {
        let (id, address, count) = (self.volume.id, BlockAddress(blocks.start), blocks.end - blocks.start);
        match self.at {
            None => complete(self.store.allocation(id, address, count, RUNS_PER_STEP)),
            Some(at) => complete(self.store.allocation_at(id, at, address, count, RUNS_PER_STEP)),
        }
    }
}

/// The bytes of these blocks.
pub(crate) fn bytes_of(blocks: &Range<u64>) -> ByteRange {
    ByteRange { offset: blocks.start * BLOCK_BYTES, length: (blocks.end - blocks.start) * BLOCK_BYTES }
}

const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;
const RUNS_PER_STEP: usize = 1024;
/// Blocks that are looked up together where runs cannot be listed.
const LOOKUP_BLOCKS: u64 = 4096;
/// Blocks that are read together: 4 MiB.
const READ_BLOCKS: u64 = 1024;
