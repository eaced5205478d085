//! Takes, drops, lists and reads the snapshots of an open volume. Group snapshots are in `group`.
//!
//! A snapshot is a log record in the volume's sequence of writes, identified by its version. It contains every write
//! that was acknowledged before it was requested, and no write that began after it was acknowledged. Of the concurrent
//! writes, it contains those with lower versions.
//!
//! Taking or dropping a snapshot holds `snapshot_lock` in shared mode, from before the append until it is durable on
//! all required replicas. With that lock held exclusively, no such operation is in flight, so the store's snapshot list
//! is the volume's list and does not change.

use std::ops::Range;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use super::Volume;
use super::blocks::{BLOCK_BYTES, ByteRange, Cursor};
use super::device::DeviceError;
use super::gate::Operation;
use super::mutant::{self, Mutant};
use super::range_lock::{LockMode, RangeGuard};
use super::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_base::units::{BlockAddress, Version};
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::{
    BlockRun, BlockWrite, ChangedRun, SnapshotEntry, SnapshotStore, StoreError, overlay_record,
    recovery_point_of,
};

/// Why a snapshot operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum SnapshotError {
    /// The volume has a snapshot of this name.
    NameTaken(String),
    /// The volume has no snapshot with this version.
    Unknown,
    /// The snapshot cannot be taken during a rollback. Or it cannot be dropped, because it is the target of a rollback that
    /// is in progress, or during which another snapshot was taken.
    RollingBack,
    /// The snapshot is protected from deletion.
    Protected {
        /// When the protection ends.
        until_unix_ms: u64,
    },
    /// The volume is closed: another node serves it, or none does.
    Closed,
    /// The operation timed out. It may still take effect.
    TimedOut,
    /// The other node serves part of the group and did not take its snapshots in time.
    NotInStep,
    /// The store failed.
    Store(#[from] StoreError),
}

impl ToMessage for SnapshotError {
    fn to_message(&self) -> Message {
        match self {
            Self::NameTaken(name) => message!("volume-snapshot-name-taken", name),
            Self::Unknown => message!("volume-snapshot-unknown"),
            Self::RollingBack => message!("volume-busy-rolling-back"),
            Self::Protected { until_unix_ms } => message!("volume-snapshot-protected", until_unix_ms),
            Self::Closed => message!("device-not-served"),
            Self::TimedOut => message!("volume-snapshot-timed-out"),
            Self::NotInStep => message!("volume-group-snapshot-incomplete"),
            Self::Store(error) => error.to_message(),
        }
    }
}

/// An exclusive lock on the snapshot list.
#[derive(Debug)]
#[must_use = "dropping it lets snapshots be taken again"]
pub struct SnapshotListGuard {
    _alone: RangeGuard,
    _operation: Operation,
}

/// A snapshot in flight: its version, and a future that completes when it is durable.
pub(super) type Taken = (Version, LocalBoxFuture<'static, Result<(), StoreError>>);

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Frees the names of the snapshots with these IDs, which are deleted but cannot be dropped yet.
    pub fn set_deleted_snapshots(&self, ids: std::collections::BTreeSet<u64>) {
        self.shared.deleted_snapshots.replace(ids);
    }

    /// Takes a snapshot and returns its version. On completion it is as durable as an acknowledged write. If the future
    /// is dropped, an append that has started continues in the background.
    ///
    /// # Errors
    /// See [`SnapshotError`]. Like any write, the snapshot may still take effect after a store error.
    pub async fn take_snapshot(&self, record: &SnapshotRecord) -> Result<Version, SnapshotError> {
        self.check_new(record)?;
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let guard = self.shared.snapshot_lock.acquire(0..1, LockMode::Shared).await;
        let (version, durable) = self.start_snapshot(self.check_new(record)?, guard);
        durable.await?;
        Ok(version)
    }

    /// Drops a snapshot, unless it is protected at `now_unix_ms`.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn drop_snapshot(&self, snapshot: Version, now_unix_ms: u64) -> Result<(), SnapshotError> {
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let guard = self.shared.snapshot_lock.acquire(0..1, LockMode::Shared).await;
        let record = self.record_of(snapshot)?;
        if let Some(until_unix_ms) =
            record.protected_until_unix_ms.filter(|_| record.is_protected(now_unix_ms))
        {
            return Err(SnapshotError::Protected { until_unix_ms });
        }
        if self.needed_by_rollbacks()?.contains(&snapshot) {
            return Err(SnapshotError::RollingBack);
        }
        Ok(self.settle(vec![BlockWrite::SnapshotDropped { snapshot }], guard).await?)
    }

    /// The volume's durable snapshots in version order. Waits for snapshots that are being taken or dropped. Omits
    /// recovery points, and records that this release cannot decode.
    ///
    /// # Errors
    /// When the volume was closed, or the store is offline.
    pub async fn snapshots(&self) -> Result<Vec<(Version, SnapshotRecord)>, SnapshotError> {
        let _held = self.hold_snapshots().await.ok_or(SnapshotError::Closed)?;
        let entries = self.shared.services.store.snapshots(self.shared.id)?;
        self.shared.gate.thawed().await;
        let decoded =
            |entry: SnapshotEntry| Some((entry.version, SnapshotRecord::decode(&entry.record).ok()?));
        let is_listed = |entry: &SnapshotEntry| recovery_point_of(&entry.record).is_none();
        Ok(entries.into_iter().filter(is_listed).filter_map(decoded).collect())
    }

    /// Reads `count` logical blocks starting at `address` from a snapshot.
    ///
    /// # Errors
    /// [`DeviceError::Gone`] when there is no such snapshot; otherwise as for other reads.
    pub async fn read_at(&self, at: Version, address: u64, count: u64) -> Result<Vec<Bytes>, DeviceError> {
        let _operation = self.shared.gate.enter().ok_or(DeviceError::Gone)?;
        let Some(range) = self.range(address, count)? else { return Ok(Vec::new()) };
        let blocks = range.blocks();
        let (first, block_count) = (BlockAddress(blocks.start), blocks.end - blocks.start);
        let read = self.shared.services.store.read_at(self.shared.id, at, first, block_count).await;
        let pieces = read.map_err(|error| self.device_error(error, range.start()))?;
        self.shared.gate.thawed().await;
        Ok(part_of(&pieces, range))
    }

    /// Runs of blocks in `range`, at the snapshot `at` or in the current state. With `since`, only blocks that were
    /// written or unmapped after that snapshot. Returns one page of runs, and the start of the next page unless the
    /// range is exhausted.
    ///
    /// # Errors
    /// See [`SnapshotError`]; [`StoreError::NoSuchSnapshot`] if either snapshot has been dropped.
    pub async fn ranges(
        &self,
        at: Option<Version>,
        since: Option<Version>,
        range: Range<u64>,
    ) -> Result<(Vec<BlockRun>, Option<u64>), SnapshotError> {
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        // A snapshot does not shrink with the volume. Reading a part that has since been truncated fails.
        let end = at.map_or(self.size_bytes() / BLOCK_BYTES, |_| u64::MAX).min(range.end);
        if range.start >= end {
            return Ok((Vec::new(), None));
        }
        let (store, id, from) = (&self.shared.services.store, self.shared.id, BlockAddress(range.start));
        let (mut runs, next) = match since {
            Some(since) => {
                let (baseline, mark) = self.baseline(since, at)?;
                let view = at.unwrap_or(Version::GREATEST);
                let changes = store.changed_between(id, baseline, view, from, RUNS_AT_A_TIME).await?;
                // Holes over the data of a dropped snapshot are forgotten, so the list would be incomplete.
                if store.snapshot_versions(id)?.binary_search(&since).is_err() {
                    return Err(StoreError::NoSuchSnapshot { volume: id, snapshot: since }.into());
                }
                let (mut runs, mut next) = (Vec::new(), changes.next.map(|next| next.0));
                for run @ ChangedRun { address, count, is_mapped: mapped, .. } in changes.runs {
                    if Some(run.version) > mark {
                        runs.push(BlockRun { address, count, mapped });
                        continue;
                    }
                    runs.extend(self.allocation_in(at, address, count).await?);
                    let reached = runs.last().map_or(run.end().0, |last| last.address.0 + last.count);
                    if reached < run.end().0 || runs.len() >= RUNS_AT_A_TIME {
                        next = Some(reached);
                        break;
                    }
                }
                // A rollback that began or ended meanwhile has changed what the entries mean.
                if self.baseline(since, at)? != (baseline, mark) {
                    return Box::pin(self.ranges(at, Some(since), range)).await;
                }
                (runs, next)
            }
            None => {
                let runs = self.allocation_in(at, from, end - range.start).await?;
                let next = runs.last().map(|last| last.address.0 + last.count);
                (runs, next)
            }
        };
        self.shared.gate.thawed().await;
        runs.retain(|run| run.address.0 < end);
        runs.iter_mut().for_each(|run| run.count = run.count.min(end - run.address.0));
        Ok((runs, next.filter(|next| *next < end)))
    }

    async fn allocation_in(
        &self,
        at: Option<Version>,
        from: BlockAddress,
        count: u64,
    ) -> Result<Vec<BlockRun>, StoreError> {
        let (store, id) = (&self.shared.services.store, self.shared.id);
        match at {
            Some(at) => store.allocation_at(id, at, from, count, RUNS_AT_A_TIME).await,
            None => store.allocation(id, from, count, RUNS_AT_A_TIME).await,
        }
    }

    /// Waits until no snapshot is being taken or dropped, and blocks new such operations. `None` if the volume is
    /// closed.
    pub async fn hold_snapshots(&self) -> Option<SnapshotListGuard> {
        let operation = self.shared.gate.enter()?;
        let alone = self.shared.snapshot_lock.acquire(0..1, LockMode::Exclusive).await;
        Some(SnapshotListGuard { _alone: alone, _operation: operation })
    }

    /// Appends the snapshot's log record immediately. `record` is the result of [`Self::check_new`] under the lock.
    pub(super) fn start_snapshot(&self, record: BlockWrite, guard: impl Sized + 'static) -> Taken {
        self.shared.space_wait.rearm();
        let durable = self.settle(vec![record], guard);
        (self.latest_version(), Box::pin(durable))
    }

    /// Drops a snapshot of an incomplete group.
    pub(super) async fn abort_snapshot(&self, snapshot: Version) {
        let Some(_operation) = self.shared.gate.enter() else { return };
        let guard = self.shared.snapshot_lock.acquire(0..1, LockMode::Shared).await;
        // After an error the volume is no longer served.
        let _ = self.settle(vec![BlockWrite::SnapshotDropped { snapshot }], guard).await;
    }

    /// The log record of a snapshot, if it can be taken now.
    pub(super) fn check_new(&self, record: &SnapshotRecord) -> Result<BlockWrite, SnapshotError> {
        let bytes = match self.rollback()?.filter(|_| !mutant::is(Mutant::SnapshotDuringRollback)) {
            None => record.encode(),
            // A replica keeps a protected snapshot that the volume has lost (`gemel_mirror::aside`), but not its target.
            Some(_) if record.protected_until_unix_ms.is_some() => {
                return Err(SnapshotError::RollingBack);
            }
            Some(rollback) => overlay_record(rollback.to, rollback.mark, &record.encode()),
        };
        let known = self.shared.services.store.snapshots(self.shared.id)?;
        let deleted = self.shared.deleted_snapshots.borrow();
        // A rollback's marker has the name of its target, which may be deleted.
        let holds_name = |known: &SnapshotRecord| {
            !matches!(known.kind, SnapshotKind::Rollback { .. }) && !deleted.contains(&known.id)
        };
        let has_name = |entry: &SnapshotEntry| {
            recovery_point_of(&entry.record).is_none()
                && SnapshotRecord::decode(&entry.record)
                    .is_ok_and(|known| known.name == record.name && holds_name(&known))
        };
        match known.iter().any(has_name) {
            true => Err(SnapshotError::NameTaken(record.name.clone())),
            false => Ok(BlockWrite::Snapshot { record: bytes.into() }),
        }
    }

    pub(super) fn record_of(&self, snapshot: Version) -> Result<SnapshotRecord, SnapshotError> {
        let known = self.shared.services.store.snapshots(self.shared.id)?;
        let entry = known.iter().find(|entry| entry.version == snapshot).ok_or(SnapshotError::Unknown)?;
        // A record that cannot be decoded may be protected.
        SnapshotRecord::decode(&entry.record)
            .map_err(|_| SnapshotError::Protected { until_unix_ms: u64::MAX })
    }
}

/// Extracts the bytes of `range` from its whole blocks.
fn part_of(pieces: &[Bytes], range: ByteRange) -> Vec<Bytes> {
    if range.is_whole() {
        return pieces.to_vec();
    }
    let mut cursor = Cursor::new(pieces);
    cursor.skip(range.head_offset());
    cursor.slices(range.length() as usize)
}

/// Runs per query.
const RUNS_AT_A_TIME: usize = 256;
