//! One node's part of a verification: it reads a chunk from its own disks, and hashes each block with SHA-256.
//!
//! Nothing comes from the read cache, the other node or the map's checksums. A set of a chunk's blocks is a mask, whose lowest bit is
//! the first block.

use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use gemel_base::runtime::{Runtime, compute};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::{LocalStore, SnapshotEntry, StoreError, recovery_point_of};
use gemel_volume::snapshot::SnapshotRecord;

/// What to hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Query {
    /// The chunk's first block, below [`END`].
    pub(crate) first: u64,
    /// The snapshot; `None` for the current data.
    pub(crate) at: Option<Version>,
    pub(crate) blocks: u64,
    /// Also the blocks that have changed between the snapshot and this version.
    pub(crate) changed_through: Version,
    /// Whether to search for [`Hashes::next_data`].
    pub(crate) seeks_data: bool,
}

/// What a node has read. All is empty if the node lacks the snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hashes {
    pub(crate) blocks: u64,
    pub(crate) unreadable: u64,
    /// The chunk's newest change in this view. Only older snapshots can have other data.
    pub(crate) last_change: Version,
    /// No view has data between the chunk and this block.
    pub(crate) next_data: u64,
    /// One for each block of the chunk.
    pub(crate) digests: Vec<Digest>,
}

pub(crate) type Digest = [u8; SHA256_OUTPUT_LEN];

/// A node's own copy of a volume.
pub(super) struct LocalCopy<'a, S> {
    pub(super) store: &'a S,
    pub(super) runtime: &'a dyn Runtime,
    pub(super) volume: VolumeId,
}

impl<S: LocalStore> LocalCopy<'_, S> {
    /// The snapshots and recovery points that are verified, ascending.
    pub(super) fn snapshots(&self) -> Result<Vec<SnapshotEntry>, StoreError> {
        let mut all = self.store.snapshots(self.volume)?;
        all.retain(|entry| is_point(entry) || !SnapshotRecord::is_hidden(&entry.record));
        Ok(all)
    }

    pub(super) async fn hash(&self, query: Query) -> Result<Hashes, StoreError> {
        let (changed, last_change) = match self.changes(query).await {
            Err(StoreError::Medium { .. }) => (u64::MAX, Version::GREATEST),
            changes => changes?,
        };
        let blocks = query.blocks | changed;
        let (data, unreadable) = match self.read(query, blocks).await {
            Err(StoreError::NoSuchSnapshot { .. }) if query.at.is_some() => return Ok(Hashes::default()),
            read => read?,
        };
        let digests = compute(self.runtime, data.len() * BLOCK_SIZE * HASHING_COST, move || {
            let mut digests = vec![ZEROS; CHUNK_BLOCKS as usize];
            for (offset, block) in data.iter().filter(|(_, block)| block[..] != [0; BLOCK_SIZE]) {
                digests[*offset as usize].copy_from_slice(digest(&SHA256, block).as_ref());
            }
            digests
        });
        let (digests, end) = (digests.await, query.first + CHUNK_BLOCKS);
        let next_data = if query.seeks_data { self.next_data(end).await } else { end };
        Ok(Hashes { blocks, unreadable, last_change, next_data, digests })
    }

    /// The blocks of [`Query::changed_through`], and [`Hashes::last_change`].
    async fn changes(&self, query: Query) -> Result<(u64, Version), StoreError> {
        let (at, end) = (query.at.unwrap_or(Version::GREATEST), query.first + CHUNK_BLOCKS);
        let (mut changed, mut last, mut from) = (0, Version::default(), BlockAddress(query.first));
        while from.0 < end {
            let (entries, until) =
                self.store.history_since(self.volume, Version::default(), from, end - from.0).await?;
            for entry in entries {
                if entry.version <= at {
                    last = last.max(entry.version);
                } else if entry.version <= query.changed_through {
                    changed |= 1 << (entry.address.0 - query.first);
                }
            }
            from = until;
        }
        Ok((changed, last))
    }

    /// The readable blocks with their offsets in the chunk, and the unreadable ones.
    async fn read(
        &self,
        Query { first, at, .. }: Query,
        blocks: u64,
    ) -> Result<(Vec<(u64, Bytes)>, u64), StoreError> {
        let suspects = self.store.suspect_blocks(self.volume);
        // Their rows of the map may still be in memory, but would be lost at the next start.
        let mut unreadable =
            blocks & mask(|offset| suspects.iter().any(|suspect| suspect.contains(&(first + offset))));
        let (mut left, mut data, mut max_count) = (blocks & !unreadable, Vec::new(), CHUNK_BLOCKS);
        while left != 0 {
            let start = u64::from(left.trailing_zeros());
            let (address, count) =
                (BlockAddress(first + start), u64::from((left >> start).trailing_ones()).min(max_count));
            let read = match at {
                None => self.store.read(self.volume, address, count).await,
                Some(at) => self.store.read_at(self.volume, at, address, count).await,
            };
            match read {
                Err(StoreError::Medium { .. }) if count > 1 => {
                    max_count = 1;
                    continue;
                }
                Err(StoreError::Medium { .. }) => unreadable |= 1 << start,
                pieces => {
                    let pieces = pieces?;
                    let each = pieces
                        .iter()
                        .flat_map(|piece| piece.chunks(BLOCK_SIZE).map(|block| piece.slice_ref(block)));
                    data.extend((start..).zip(each));
                }
            }
            left &= mask(|offset| offset >= start + count);
        }
        Ok((data, unreadable))
    }

    /// Skips what no view has mapped, and ranges whose map is known to be damaged. It stops at any error.
    async fn next_data(&self, mut from: u64) -> u64 {
        let mut span = CHUNK_BLOCKS;
        while from < END {
            if let Some(suspect) =
                self.store.suspect_blocks(self.volume).iter().find(|suspect| suspect.contains(&from))
            {
                return suspect.end.min(END);
            }
            let end = END.min(from + span);
            from = self.first_mapped(BlockAddress(from), end).await.unwrap_or(from);
            if from < end {
                break;
            }
            span *= 8;
        }
        from
    }

    /// A block up to which no view has data of its own, at most `end`. It goes from each hole to the last view before it.
    async fn end_of_holes(
        &self,
        views: &[SnapshotEntry],
        from: BlockAddress,
        mut end: u64,
    ) -> Result<u64, StoreError> {
        let mut view = Some(Version::GREATEST);
        while let Some(at) = view {
            let changes = self.store.changed_between(self.volume, Version::default(), at, from, 1).await?;
            let Some(hole) = changes.runs.first().filter(|run| run.address <= from && !run.is_mapped) else {
                let next = changes.runs.first().map(|run| run.address).or(changes.next);
                return Ok(next.map_or(end, |next| next.0.clamp(from.0, end)));
            };
            end = end.min(hole.end().0);
            view = views[..views.partition_point(|view| view.version < hole.version)]
                .last()
                .map(|view| view.version);
        }
        Ok(end)
    }

    /// The first block that a view may have mapped, or else `end`.
    async fn first_mapped(&self, from: BlockAddress, mut end: u64) -> Result<u64, StoreError> {
        let changes = self.store.changed_since(self.volume, Version::default(), from, 1).await?;
        let changed =
            changes.runs.first().map(|run| run.address).or(changes.next).map_or(end, |first| first.0);
        let mut snapshots = if changed < end { self.snapshots()? } else { Vec::new() };
        if snapshots.iter().any(is_point) {
            // There are too many to ask each.
            end = self.end_of_holes(&snapshots, from, end).await?;
            snapshots.retain(|entry| !is_point(entry));
        }
        for at in [None].into_iter().chain(snapshots.iter().map(|entry| Some(entry.version))) {
            let runs = match at {
                _ if end == from.0 => break,
                None => self.store.allocation(self.volume, from, end - from.0, 1).await?,
                Some(at) => self.store.allocation_at(self.volume, at, from, end - from.0, 1).await?,
            };
            end = from.0 + runs.first().filter(|run| !run.mapped).map_or(0, |run| run.count);
        }
        Ok(end)
    }
}

pub(super) fn is_point(entry: &SnapshotEntry) -> bool {
    recovery_point_of(&entry.record).is_some()
}

/// The blocks of a chunk whose offsets `is_included` accepts.
pub(crate) fn mask(is_included: impl Fn(u64) -> bool) -> u64 {
    (0..CHUNK_BLOCKS).filter(|offset| is_included(*offset)).fold(0, |mask, offset| mask | 1 << offset)
}

pub(crate) const CHUNK_BLOCKS: u64 = u64::BITS as u64;
/// Beyond any volume. A snapshot can be larger than its volume is now.
pub(crate) const END: u64 = 1 << 46;
/// Stands for the digest of a block of zeros, mapped or not.
pub(super) const ZEROS: Digest = [0; SHA256_OUTPUT_LEN];
/// Hashing takes this many times as long as copying.
const HASHING_COST: usize = 8;
