//! Online verification: compares the data of the two replicas, in the current view, the listed snapshots and the recovery points.
//!
//! Both nodes read and hash a chunk by themselves (`hashes`). The views are compared from the newest to the oldest, each in the
//! blocks that either node has changed since. So every stored block is read once, however many snapshots show it.
//!
//! Guarantees: no lock is taken, so hosts never wait. Two digests are compared only if the replica was complete on one stream, and no
//! append to the block was in flight, from before either node read it until both had. Other blocks are read again. A block that
//! hosts overwrite during every attempt is skipped, because both nodes have just received the same data for it.
//!
//! The stores report and repair what they cannot read. The caller paces the steps, and ensures that the replica's release knows the
//! request, and that a clone's origins are in sync.

use std::collections::BTreeSet;

use futures::future::try_join_all;

use super::requests::ReadKind;
use super::{Mirror, PrimaryVolume};
use crate::hashes::{CHUNK_BLOCKS, END, Hashes, LocalCopy, Query, ZEROS, is_point, mask};
pub use crate::message::HashRequest;
use crate::message::ToReplica;
use crate::wire;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{LocalStore, SnapshotEntry, overlay_of, rollback_of};
use gemel_volume::snapshot::SnapshotRecord;

/// The result of a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Where the next step starts; `None` at the end.
    pub next: Option<BlockAddress>,
    /// The blocks other than zeros that were compared.
    pub compared_blocks: u64,
    /// The blocks that a node cannot read in some view.
    pub unreadable_blocks: u64,
    /// The blocks that differ in some view.
    pub different_blocks: BTreeSet<u64>,
    /// The views that differ: the name of a snapshot, or `None` for the current data.
    pub different_views: BTreeSet<Option<String>>,
    /// The most recovery points that were found to differ in one chunk.
    pub different_points: u32,
}

impl Verified {
    /// Adds the result for the blocks that follow.
    pub fn append(&mut self, later: Self) {
        self.next = later.next;
        self.compared_blocks += later.compared_blocks;
        self.unreadable_blocks += later.unreadable_blocks;
        self.different_blocks.extend(later.different_blocks);
        self.different_views.extend(later.different_views);
        self.different_points = self.different_points.max(later.different_points);
    }
}

impl<S: LocalStore + 'static> Mirror<S> {
    /// Verifies the next 2 MiB. `None` unless the replica is complete and both stores work throughout.
    pub async fn verify(&self, from: BlockAddress) -> Option<Verified> {
        let shared = &*self.shared;
        let local = LocalCopy { store: &*shared.local, runtime: &*shared.runtime, volume: shared.volume };
        Step { local, mirror: Some(shared) }.run(from).await
    }
}

/// The same for a volume with one copy, which is only read.
pub async fn read_through<S: LocalStore>(
    store: &S,
    runtime: &dyn Runtime,
    volume: VolumeId,
    from: BlockAddress,
) -> Option<Verified> {
    Step { local: LocalCopy { store, runtime, volume }, mirror: None }.run(from).await
}

struct Step<'a, S> {
    local: LocalCopy<'a, S>,
    mirror: Option<&'a PrimaryVolume<S>>,
}

/// The comparison of a chunk in one view.
#[derive(Default)]
struct Comparison {
    compared: u64,
    different: u64,
    unreadable: u64,
    /// Blocks that say nothing about older views.
    open: u64,
    last_change: Version,
    next_data: u64,
}

impl<S: LocalStore> Step<'_, S> {
    async fn run(&self, from: BlockAddress) -> Option<Verified> {
        let snapshots = self.local.snapshots().ok()?;
        let is_rolling_back = self
            .local
            .store
            .snapshots(self.local.volume)
            .ok()?
            .iter()
            .any(|entry| rollback_of(&entry.record).is_some());
        let starts = (from.0..END).step_by(CHUNK_BLOCKS as usize).zip(1..=CHUNKS_PER_STEP);
        let chunks = starts.map(async |(first, count): (u64, u32)| {
            let query = Query {
                first,
                at: None,
                blocks: u64::MAX,
                changed_through: Version::GREATEST,
                seeks_data: count == CHUNKS_PER_STEP,
            };
            self.chunk(query, &snapshots, is_rolling_back).await.ok_or(())
        });
        let mut all = Verified::default();
        try_join_all(chunks).await.ok()?.into_iter().for_each(|chunk| all.append(chunk));
        Some(all)
    }

    /// Compares a chunk in all views. The changes do not tell how a view that shows a rollback differs from its neighbours.
    async fn chunk(
        &self,
        current: Query,
        snapshots: &[SnapshotEntry],
        is_rolling_back: bool,
    ) -> Option<Verified> {
        let mut newer = self.compare(current).await?;
        let next =
            Some(BlockAddress(newer.next_data.max(current.first + CHUNK_BLOCKS))).filter(|next| next.0 < END);
        let (mut verified, mut unreadable) = (Verified { next, ..Verified::default() }, 0_u64);
        let mut add = |view: &Comparison, entry: Option<&SnapshotEntry>| {
            unreadable |= view.unreadable;
            verified.compared_blocks += u64::from(view.compared.count_ones());
            let different = (0..CHUNK_BLOCKS).filter(|offset| view.different >> offset & 1 == 1);
            verified.different_blocks.extend(different.map(|offset| current.first + offset));
            if entry.is_some_and(is_point) {
                verified.different_points += u32::from(view.different != 0);
            } else if view.different != 0 {
                verified.different_views.insert(entry.map(|entry| {
                    SnapshotRecord::decode(&entry.record).map(|record| record.name).unwrap_or_default()
                }));
            }
        };
        add(&newer, None);
        let (mut changed_through, mut follows_rollback) = (Version::GREATEST, is_rolling_back);
        let oldest_point = snapshots.iter().position(is_point).unwrap_or(0);
        let (spacing, mut points) = (snapshots.len().div_ceil(POINTS_PER_CHUNK), 0);
        for (index, entry) in snapshots.iter().enumerate().rev() {
            if points >= POINTS_PER_CHUNK && is_point(entry) && index % spacing != oldest_point % spacing {
                continue;
            }
            let SnapshotEntry { version, record } = entry;
            let shows_rollback = overlay_of(record).is_some();
            let blocks =
                if shows_rollback || follows_rollback { u64::MAX } else { newer.open | newer.different };
            if blocks != 0 || *version < newer.last_change {
                newer = self
                    .compare(Query {
                        at: Some(*version),
                        blocks,
                        changed_through,
                        seeks_data: false,
                        ..current
                    })
                    .await?;
                add(&newer, Some(entry));
                points += usize::from(is_point(entry));
                (changed_through, follows_rollback) = (*version, shows_rollback);
            }
        }
        Some(Verified { unreadable_blocks: unreadable.count_ones().into(), ..verified })
    }

    async fn compare(&self, mut query: Query) -> Option<Comparison> {
        let mut result = Comparison::default();
        for _ in 0..MAX_ATTEMPTS {
            let (here, there, overwritten) = self.hash_both(query).await?;
            if here.digests.is_empty() || there.digests.is_empty() {
                // Unless it was deleted meanwhile, only one node has the snapshot.
                let different =
                    if self.has_snapshot(query.at?).await? { here.blocks | there.blocks } else { 0 };
                return Some(Comparison { different, open: u64::MAX, ..result });
            }
            let (done, unreadable) =
                (here.blocks & there.blocks & !overwritten, here.unreadable | there.unreadable);
            let digests = |offset: u64| [&here, &there].map(|node| node.digests[offset as usize]);
            result.unreadable |= done & unreadable;
            result.compared |= done & !unreadable & mask(|offset| digests(offset) != [ZEROS; 2]);
            result.different |= done & !unreadable & mask(|offset| digests(offset)[0] != digests(offset)[1]);
            result.last_change = result.last_change.max(here.last_change).max(there.last_change);
            result.next_data = result.next_data.max(here.next_data.min(there.next_data));
            result.open = (here.blocks | there.blocks) & !done;
            if result.open == 0 {
                break;
            }
            query = Query {
                blocks: result.open,
                changed_through: Version::default(),
                seeks_data: false,
                ..query
            };
        }
        Some(result)
    }

    /// The hashes of this node and of the replica, and the blocks that appends may have changed in between.
    async fn hash_both(&self, query: Query) -> Option<(Hashes, Hashes, u64)> {
        let Some(mirror) = self.mirror else {
            return self.local.hash(query).await.ok().map(|hashes| (hashes.clone(), hashes, 0));
        };
        let (first, volume) = (BlockAddress(query.first), mirror.volume);
        let (link, stream) = mirror.stream.borrow().carrying()?;
        let watch = mirror.healing.watch(first, CHUNK_BLOCKS);
        match query.at {
            None => mirror.until_settled(first, CHUNK_BLOCKS).await.ok()?,
            Some(at) => mirror.until_settled_through(at).await.ok()?,
        }
        if !mirror.chain.borrow().is_replica_whole() || !mirror.is_present(volume, stream) {
            return None;
        }
        let answer = watch.expect(ReadKind::Hash, mirror.runtime.now());
        link.send(ToReplica::Hash(HashRequest { volume, stream, number: watch.number, query }));
        let here = self.local.hash(query).await.ok()?;
        let there = wire::hashes::decode(&answer.await.ok()??).ok()?;
        let overwritten = if query.at.is_none() { watch.changed() } else { 0 };
        mirror.is_present(volume, stream).then_some((here, there, overwritten))
    }

    /// Whether a snapshot exists once the appends in flight have settled.
    async fn has_snapshot(&self, at: Version) -> Option<bool> {
        if let Some(mirror) = self.mirror {
            let last = mirror.chain.borrow().last();
            mirror.until_settled_through(last).await.ok()?;
        }
        Some(self.local.store.snapshot_versions(self.local.volume).ok()?.binary_search(&at).is_ok())
    }
}

/// Chunks that are verified concurrently.
const CHUNKS_PER_STEP: u32 = 8;
/// Each comparison scans the chunk's whole history. After this many recovery points, only as many more are compared, evenly
/// spaced and including the oldest.
const POINTS_PER_CHUNK: usize = 64;
const MAX_ATTEMPTS: u32 = 4;
