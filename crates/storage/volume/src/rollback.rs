//! Rolls a volume back to a snapshot.
//!
//! Steps:
//! 1. With no write in flight, two log records are appended: a snapshot of the current state, so that the rollback can
//!    be undone, and the rollback *marker*, a snapshot whose record names the target ([`rollback_record`]). From the
//!    marker's version, the store shows the older state, identically on both replicas.
//! 2. While hosts continue to read and write, the blocks that differ between target and marker are rewritten with the
//!    data that the volume shows. These are ordinary writes, each under the lock of its blocks.
//! 3. When all of them are durable, the marker is dropped.
//!
//! The blocks to rewrite are determined by the two snapshots, which are identical on both replicas. Later writes are
//! not considered, because entries newer than the marker may be copies that a resync or a repair has written to one
//! replica only. So a new primary repeats the rewrite, except for what its predecessor is known to have completed
//! (`rollback_cursor`, [`Mutant::RestoreTrustsVersions`]).
//!
//! A snapshot that is taken meanwhile is an *overlay* ([`overlay_record`]): it shows the target wherever the rewrite had
//! not arrived, so the target stays for as long as it does. A second rollback supersedes the first. Its rewrite covers the
//! blocks of both, and then both markers are dropped, oldest first.
//!
//! No recovery point is taken while a marker exists. Unreadable blocks
//! therefore must not stall a rollback forever. After [`MAX_UNREADABLE_ROUNDS`] they are marked unreadable until a
//! host rewrites them. The target snapshot still refers to any data that a returning disk may hold.
//!
//! [`rollback_record`]: gemel_store_api::rollback_record
//! [`overlay_record`]: gemel_store_api::overlay_record

use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::{join, join_all, try_join_all};

use super::blocks::{AppendBuilder, BLOCK_BYTES};
use super::history::SnapshotError;
use super::mutant::{self, Mutant};
use super::range_lock::LockMode;
use super::snapshot::{SnapshotKind, SnapshotRecord};
use super::{HOLE_BLOCKS, Shared, Volume};
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{
    BlockWrite, SnapshotEntry, SnapshotStore, StoreError, WriteScope, overlay_of, rollback_of,
};

/// A rollback in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The target snapshot.
    pub to: Version,
    /// The rollback marker.
    pub mark: Version,
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Rolls the volume back to the snapshot `to`. First takes a snapshot of the current state with the record
    /// `before`, and returns its version. The blocks are rewritten in the background.
    ///
    /// # Errors
    /// See [`SnapshotError`]. Like any write, the rollback may still take effect after a store error.
    pub async fn roll_back(&self, to: Version, before: &SnapshotRecord) -> Result<Version, SnapshotError> {
        self.roll_back_keeping(to, before, None).await
    }

    /// Checks that the blocks to rewrite can be listed. A store that keeps no versions fails here.
    pub(super) async fn check_target(&self, to: Version) -> Result<(), StoreError> {
        let (store, id) = (&self.shared.services.store, self.shared.id);
        store.changed_between(id, Version::default(), to, BlockAddress(0), 1).await?;
        store.check_changes(id, base(&store.snapshots(id)?, to), 0..u64::MAX)
    }

    /// Implements [`Self::roll_back`]. `taken` is the snapshot `before`, if an earlier attempt has taken it.
    pub(super) async fn roll_back_keeping(
        &self,
        to: Version,
        before: &SnapshotRecord,
        taken: Option<Version>,
    ) -> Result<Version, SnapshotError> {
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let lock = Rc::new(self.shared.snapshot_lock.acquire(0..1, LockMode::Exclusive).await);
        let target = self.record_of(to)?;
        let kept = taken.is_none().then(|| self.check_new(before)).transpose()?;
        self.check_target(to).await?;
        self.save_horizon(before.taken_unix_ms, lock.clone()).await;
        // No acknowledged write may lie between the two snapshots.
        let blocks = Rc::new(self.shared.locks.acquire(0..u64::MAX, LockMode::Exclusive).await);
        // The write keeps the lock if the caller is dropped. Otherwise a retry could take a second snapshot of this name.
        let kept = kept.map(|kept| self.settle(vec![kept], lock.clone()));
        let version = taken.unwrap_or(self.latest_version());
        try_join_all(kept).await?;
        let mark = SnapshotRecord {
            id: before.id,
            name: target.name,
            taken_unix_ms: before.taken_unix_ms,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Rollback { to },
            group: None,
        };
        self.shared.may_be_rolled_back.set(true);
        self.shared.is_superseded.set(true);
        let marked = self.settle(
            vec![BlockWrite::Snapshot { record: mark.encode().into() }],
            (lock.clone(), blocks.clone()),
        );
        // Start the task even if the caller is dropped. It proceeds when the marker releases the snapshot lock.
        self.start_restoring();
        marked.await?;
        // An overlay must not show what the target has beyond the end.
        self.unmap_mapped(self.size_bytes() / BLOCK_BYTES, u64::MAX, blocks).await?;
        Ok(version)
    }

    /// Resumes a rollback in progress, if any, as a background task. Call this when the node starts to serve the
    /// volume.
    pub fn go_on_with_rollback(&self) {
        if !matches!(self.rollback(), Ok(None)) {
            self.start_restoring();
        }
    }

    fn start_restoring(&self) {
        if self.shared.is_restoring.replace(true) {
            return;
        }
        let (shared, runtime) = (Rc::downgrade(&self.shared), self.shared.services.runtime.clone());
        let clock = runtime.clone();
        runtime.spawn(Box::pin(async move {
            let mut unreadable_rounds = 0;
            while let Some(pause) = Self::restore_once(&shared, &mut unreadable_rounds).await {
                clock.sleep(pause).await;
            }
        }));
    }

    /// The rollback in progress, if any.
    ///
    /// # Errors
    /// If the store fails.
    pub fn rollback(&self) -> Result<Option<Rollback>, StoreError> {
        Ok(self.rollbacks()?.pop().map(|(_, rollback)| rollback))
    }

    /// The rollback in progress and those that it has superseded, oldest first, with the versions of their markers.
    pub(super) fn rollbacks(&self) -> Result<Vec<(Version, Rollback)>, StoreError> {
        Ok(markers(&self.shared.services.store.snapshots(self.shared.id)?))
    }

    /// The markers and targets of the rollbacks in progress, and the targets that overlays show.
    pub(super) fn needed_by_rollbacks(&self) -> Result<Vec<Version>, StoreError> {
        let entries = self.shared.services.store.snapshots(self.shared.id)?;
        let shown = entries.iter().filter_map(|entry| Some(overlay_of(&entry.record)?.0));
        Ok(markers(&entries)
            .iter()
            .flat_map(|(marker, rollback)| [rollback.to, *marker])
            .chain(shown)
            .collect())
    }

    /// The version after which entries include all changes from the snapshot `since` to a view, and the marker of the
    /// rollback that the view shows.
    pub(super) fn baseline(
        &self,
        since: Version,
        at: Option<Version>,
    ) -> Result<(Version, Option<Version>), StoreError> {
        let entries = self.shared.services.store.snapshots(self.shared.id)?;
        Ok(match at.map_or_else(|| Some(markers(&entries).pop()?.1), |at| overlay(&entries, at)) {
            Some(Rollback { to, mark }) if since < mark => {
                (base(&entries, since).min(base(&entries, to)), Some(mark))
            }
            rollback => (since, rollback.map(|rollback| rollback.mark)),
        })
    }

    /// The progress of a rollback: blocks scanned, and total blocks.
    pub fn rollback_progress(&self) -> Option<(u64, u64)> {
        let shared = &self.shared;
        shared.is_restoring.get().then(|| (shared.restored_until.get(), self.size_bytes() / BLOCK_BYTES))
    }

    /// Makes one attempt. Returns the delay before the next one, or `None` when done. Counts the rounds that hit
    /// unreadable blocks.
    async fn restore_once(shared: &Weak<Shared<S>>, unreadable_rounds: &mut u32) -> Option<Duration> {
        let volume = Self { shared: shared.upgrade()? };
        // Never mark blocks unreadable for a node that is out of sync.
        let knows_lost = volume.shared.services.store.reach() != WriteScope::Unequal;
        let restored = volume.restore(knows_lost && *unreadable_rounds >= MAX_UNREADABLE_ROUNDS).await;
        volume.shared.rollback_cursor.error.replace(restored.as_ref().err().cloned());
        match restored {
            Ok(Restored::All | Restored::Superseded) => Some(Duration::ZERO),
            Ok(Restored::Nothing) | Err(SnapshotError::Closed) => None,
            // A disk or the other node may return, or a host may overwrite the unreadable blocks.
            Err(SnapshotError::Store(StoreError::Medium { .. })) => {
                *unreadable_rounds += 1;
                Some(UNREADABLE_PAUSE)
            }
            Err(SnapshotError::Store(StoreError::OutOfSpace)) if volume.renew_marker().await == Ok(true) => {
                Some(Duration::ZERO)
            }
            Err(_) => Some(PAUSE),
        }
    }

    /// Rewrites the rolled-back blocks and ends the rollback. Unreadable blocks are marked as lost if
    /// `marks_unreadable`; otherwise the rollback does not end.
    async fn restore(&self, marks_unreadable: bool) -> Result<Restored, SnapshotError> {
        let shared = &self.shared;
        let (id, store) = (shared.id, &shared.services.store);
        let entries = {
            let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
            let _lock = shared.snapshot_lock.acquire(0..1, LockMode::Shared).await;
            let entries = store.snapshots(id)?;
            // A new rollback checks this flag while it holds the snapshot lock exclusively.
            shared.is_restoring.set(!markers(&entries).is_empty());
            entries
        };
        let rollbacks = markers(&entries);
        let Some(&(marker, Rollback { to, mark })) = rollbacks.last() else { return Ok(Restored::Nothing) };
        let since = rollbacks.iter().map(|(_, rollback)| base(&entries, rollback.to)).fold(to, Version::min);
        shared.is_superseded.set(false);
        let (mut next, mut unreadable) = (Some(BlockAddress(shared.rollback_cursor.begin(mark))), None);
        while let Some(from) = next {
            if shared.is_superseded.get() {
                return Ok(Restored::Superseded);
            }
            shared.restored_until.set(from.0);
            let changes = store.changed_between(id, since, marker, from, RUNS_AT_A_TIME).await?;
            next = changes.next;
            shared.services.runtime.give_way().await;
            let end = self.size_bytes() / BLOCK_BYTES;
            let runs = changes.runs.iter().map(|run| run.address.0.max(from.0)..run.end().0.min(end));
            let (mut runs, mut rest) = (runs.peekable(), 0..0);
            while !rest.is_empty() || runs.peek().is_some() {
                let mut pieces: Vec<Range<u64>> = Vec::new();
                while pieces.len() < PIECES_AT_A_TIME {
                    let Some(run) = Some(rest).filter(|rest| !rest.is_empty()).or_else(|| runs.next()) else {
                        rest = 0..0;
                        break;
                    };
                    let start = self.rewrite_holes(run.clone()).await?;
                    let piece = start..run.end.min(start + PIECE_BLOCKS);
                    rest = piece.end..run.end;
                    pieces.extend(Some(piece).filter(|piece| !piece.is_empty()));
                }
                let Some(reached) = pieces.last().map(|piece| piece.end) else { continue };
                let count: u64 = pieces.iter().map(|piece| piece.end - piece.start).sum();
                let pieces =
                    pieces.into_iter().step_by(if mutant::is(Mutant::MarkDroppedEarly) { 2 } else { 1 });
                for rewrite in
                    join_all(pieces.map(|blocks| self.rewrite(blocks, mark, marks_unreadable))).await
                {
                    match rewrite {
                        Err(SnapshotError::Store(error @ StoreError::Medium { .. })) => {
                            unreadable = Some(error)
                        }
                        rewrite => rewrite?,
                    }
                }
                shared.restored_until.update(|block| block.max(reached));
                self.keep_rollback_limit(count * BLOCK_BYTES).await;
                if unreadable.is_none() {
                    shared.rollback_cursor.advance(mark, reached);
                    if shared.renewal.is_due_after(count) && self.renew_marker().await? {
                        return Ok(Restored::Superseded);
                    }
                }
            }
        }
        if let Some(error) = unreadable {
            return Err(error.into());
        }
        let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
        // Exclusive: the target must not be dropped between the end of the rollback and that of an overlay's append.
        let lock = Rc::new(shared.snapshot_lock.acquire(0..1, LockMode::Exclusive).await);
        if self.rollbacks()? != rollbacks {
            return Ok(Restored::Superseded);
        }
        let gap = self.gap_since(rollbacks[0].0)?;
        let end = |(marker, _): &(Version, Rollback)| {
            self.settle(vec![BlockWrite::SnapshotDropped { snapshot: *marker }], lock.clone())
        };
        let ended = try_join_all(rollbacks.iter().map(end).collect::<Vec<_>>());
        let (ended, noted) = join(ended, self.record_gap(gap, lock)).await;
        ended.and(noted)?;
        Ok(Restored::All)
    }

    /// Writes the leading unmapped part of `blocks` as holes if it is longer than a piece, because a host may have
    /// unmapped terabytes. Returns the first remaining block.
    async fn rewrite_holes(&self, mut blocks: Range<u64>) -> Result<u64, SnapshotError> {
        let shared = &self.shared;
        let unmapped = async |first: u64, count: u64| {
            let runs = shared.services.store.allocation(shared.id, BlockAddress(first), count, 1).await;
            // A failed lookup recurs when the block is read.
            runs.ok()
                .and_then(|runs| runs.first().filter(|run| !run.mapped).map(|run| run.count))
                .unwrap_or(0)
        };
        // Check before locking, so that hosts do not wait for a large lock over data.
        while blocks.start + PIECE_BLOCKS < blocks.end
            && unmapped(blocks.start, PIECE_BLOCKS).await == PIECE_BLOCKS
        {
            let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
            let held = blocks.start..blocks.end.min(blocks.start + HOLE_BLOCKS);
            let alone = shared.locks.acquire(held.clone(), LockMode::Exclusive).await;
            let count = unmapped(held.start, held.end - held.start).await;
            if count == 0 {
                break;
            }
            self.settle(vec![BlockWrite::Hole { address: BlockAddress(held.start), count }], alone).await?;
            blocks.start += count;
            shared.restored_until.set(blocks.start);
        }
        Ok(blocks.start)
    }

    /// Rewrites blocks with the data that the volume shows. Readable blocks are rewritten even if others are
    /// unreadable; those are marked as lost if allowed.
    async fn rewrite(
        &self,
        blocks: Range<u64>,
        mark: Version,
        marks_unreadable: bool,
    ) -> Result<(), SnapshotError> {
        let shared = &self.shared;
        // A failed lookup recurs when the blocks are read.
        if self.was_rewritten(mark, &blocks).await == Ok(true) {
            return Ok(());
        }
        shared.services.store.pace_copy(shared.id, blocks.end - blocks.start, CopyTarget::Volume).await;
        let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let mode = if mutant::is(Mutant::RestoreUnlocked) { LockMode::Shared } else { LockMode::Exclusive };
        let alone = shared.locks.acquire(blocks.clone(), mode).await;
        let mut outcome = Ok(());
        let mut builder = AppendBuilder::new((blocks.end - blocks.start) as usize);
        let read = |first, count| shared.services.store.read(shared.id, BlockAddress(first), count);
        match read(blocks.start, blocks.end - blocks.start).await {
            Ok(data) => builder.push_pieces(blocks.start, data),
            Err(StoreError::Medium { .. }) => {
                for block in blocks {
                    match read(block, 1).await {
                        Ok(data) => builder.push_pieces(block, data),
                        Err(StoreError::Medium { .. })
                            if marks_unreadable && !shared.services.store.may_be_elsewhere() =>
                        {
                            builder.push_unreadable(block)
                        }
                        Err(error @ StoreError::Medium { .. }) => outcome = Err(error.into()),
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            Err(error) => return Err(error.into()),
        }
        let mut writes = builder.finish();
        if mutant::is(Mutant::RestoreTrustsVersions) {
            writes = self.without_newer(writes, mark).await?;
        }
        if !writes.is_empty() {
            let _prepared = shared.services.store.prepare(shared.id, &writes).await;
            self.settle(writes, alone).await?;
        }
        outcome
    }

    /// Seeded bug: treats entries newer than the marker as already rewritten.
    async fn without_newer(
        &self,
        writes: Vec<BlockWrite>,
        mark: Version,
    ) -> Result<Vec<BlockWrite>, StoreError> {
        let (store, id) = (&self.shared.services.store, self.shared.id);
        let mut left = Vec::new();
        let singly = |write| match write {
            BlockWrite::Data(extent) => extent.each_block().map(BlockWrite::Data).collect(),
            other => vec![other],
        };
        for write in writes.into_iter().flat_map(singly) {
            let address = BlockAddress(write.blocks().start);
            let newer = store.changed_between(id, mark, Version::GREATEST, address, 1).await?;
            if newer.runs.first().is_none_or(|run| run.address != address) {
                left.push(write);
            }
        }
        Ok(left)
    }
}

/// The outcome of an attempt to complete a rollback.
enum Restored {
    /// The rollback is complete.
    All,
    /// There is a newer marker.
    Superseded,
    /// No rollback was in progress.
    Nothing,
}

/// The rollback that a snapshot was taken during.
pub(super) fn overlay(entries: &[SnapshotEntry], snapshot: Version) -> Option<Rollback> {
    let index = entries.binary_search_by_key(&snapshot, |entry| entry.version).ok()?;
    overlay_of(&entries[index].record)
        .filter(|(to, ..)| *to < snapshot)
        .map(|(to, mark, _)| Rollback { to, mark })
}

/// The version up to which a snapshot shows every entry that it has: its own, unless it is an overlay.
fn base(entries: &[SnapshotEntry], mut snapshot: Version) -> Version {
    while let Some(rollback) = overlay(entries, snapshot) {
        snapshot = rollback.to;
    }
    snapshot
}

/// The markers and their rollbacks, oldest first.
fn markers(entries: &[SnapshotEntry]) -> Vec<(Version, Rollback)> {
    let found = |entry: &SnapshotEntry| {
        let (to, _) = rollback_of(&entry.record)?;
        Some((
            entry.version,
            Rollback { to, mark: overlay_of(&entry.record).map_or(entry.version, |(_, mark, _)| mark) },
        ))
    };
    entries.iter().filter_map(found).collect()
}

/// Blocks that are locked and written together.
const PIECE_BLOCKS: u64 = 64;
const PIECES_AT_A_TIME: usize = 8;
const RUNS_AT_A_TIME: usize = 64;
/// Retry delay: the pool may regain space, or the node its right to serve.
const PAUSE: Duration = Duration::from_secs(1);
const UNREADABLE_PAUSE: Duration = Duration::from_secs(60);
/// How often unreadable blocks are retried before a rollback ends without them.
const MAX_UNREADABLE_ROUNDS: u32 = 10;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::device::{BlockDevice, DeviceError, DeviceGeometry};
    use crate::{VolumeParameters, VolumeServices};
    use gemel_base::buffer::BufferPool;
    use gemel_base::runtime::RuntimeHandle;
    use gemel_base::units::VolumeId;
    use gemel_testkit::executor::Executor;
    use gemel_testkit::memory_store::MemoryStore;

    #[test]
    fn blocks_that_stay_unreadable_do_not_keep_a_rollback_for_ever() {
        let executor = Executor::new(1);
        let runtime: RuntimeHandle = executor.world("node");
        let store = Rc::new(MemoryStore::new(runtime.clone(), Duration::from_micros(100)));
        let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: 64 };
        let parameters = VolumeParameters { id: VolumeId(5), epoch: 1, next_sequence: 1, geometry };
        let services =
            VolumeServices { store: store.clone(), runtime: runtime.clone(), pool: BufferPool::new(1 << 20) };
        let block = |value: u8| vec![Bytes::from(vec![value; 4096])];
        let record = |name: &str, id| SnapshotRecord {
            id,
            name: name.to_owned(),
            taken_unix_ms: id,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Manual,
            group: None,
        };
        let work = async move {
            let volume = Volume::open(parameters, services);
            for address in 0..8 {
                volume.write(address, block(1)).await.unwrap();
            }
            let to = volume.take_snapshot(&record("good", 1)).await.unwrap();
            for address in 0..8 {
                volume.write(address, block(2)).await.unwrap();
            }
            store.spoil(VolumeId(5), BlockAddress(3));
            store.set_reach(WriteScope::Unequal);
            volume.roll_back(to, &record("before", 2)).await.unwrap();
            runtime.sleep(UNREADABLE_PAUSE * (MAX_UNREADABLE_ROUNDS - 1)).await;
            assert!(volume.rollback().unwrap().is_some(), "a disk may still come back");
            runtime.sleep(UNREADABLE_PAUSE * 2).await;
            assert!(volume.rollback().unwrap().is_some(), "the other node may still have the block");
            store.set_reach(WriteScope::Here);
            runtime.sleep(UNREADABLE_PAUSE * 2).await;
            assert_eq!(volume.rollback(), Ok(None));
            for address in 0..8 {
                let read = volume.read(address, 1).await.map(|pieces| pieces.concat());
                if address == 3 {
                    assert_eq!(read, Err(DeviceError::Medium { address }), "never a wrong byte");
                } else {
                    assert!(read.is_ok());
                }
            }
            volume.take_snapshot(&record("next", 3)).await.unwrap();
            volume.write(3, block(4)).await.unwrap();
            assert_eq!(volume.read(3, 1).await.unwrap().concat(), vec![4; 4096]);
        };
        executor.block_on(work).unwrap();
    }
}
