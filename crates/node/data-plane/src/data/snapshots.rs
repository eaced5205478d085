//! Snapshot requests from administrators and schedules, for the volumes that this node serves.
//!
//! Snapshots are taken and dropped one at a time, so that names are unique. They may wait for the other node, so they
//! block no other requests.

use std::time::Duration;

use super::DataThread;
use futures::future::join_all;
use gemel_base::units::{Version, VolumeId};
use gemel_node::engine::{EngineError, NewPoint, VolumeSnapshot, WindowSpace};
use gemel_pair::ServedStore;
use gemel_store::Store;
use gemel_store_api::outlook::room_for_window;
use gemel_store_api::space::nearly_full_bytes;
use gemel_store_api::{BlockWrite, LocalStore, SnapshotEntry};
use gemel_volume::recovery_line::Candidate;
use gemel_volume::snapshot::SnapshotKind;
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::{GroupParticipant, PruneRule, RecoveryPoint, SnapshotError, Volume, take_group_snapshot};

impl DataThread {
    /// Takes a crash-consistent snapshot of these volumes, synchronized with the other node if `in_step` is given.
    pub(super) async fn take_snapshots(
        &self,
        wanted: Vec<(VolumeId, SnapshotRecord)>,
        in_step: Option<GroupParticipant>,
    ) -> Result<Vec<VolumeSnapshot>, EngineError> {
        let _lock = self.snapshot_lock.lock().await;
        let member = |(id, record): (VolumeId, SnapshotRecord)| Ok((self.unsuspended(id)?, record));
        let members: Vec<_> = wanted.into_iter().map(member).collect::<Result<_, EngineError>>()?;
        for (volume, _) in &members {
            self.finish_shrink(volume.id()).await?;
            self.follower.prepare_snapshot(volume);
        }
        let versions = take_group_snapshot(&members, in_step, &self.runtime, SNAPSHOT_TIMEOUT).await?;
        let taken = members.into_iter().zip(versions);
        Ok(taken
            .map(|((volume, record), version)| VolumeSnapshot { volume: volume.id(), version, record })
            .collect())
    }

    /// Frees what an interrupted shrink has left beyond a volume's end, so that the next snapshot does not keep it.
    pub(super) async fn finish_shrink(&self, id: VolumeId) -> Result<(), EngineError> {
        if !self
            .follower
            .state()
            .is_some_and(|state| state.volume_by_id(id).is_some_and(|record| record.was_shrunk))
        {
            return Ok(());
        }
        let freed = tokio::time::timeout(SNAPSHOT_TIMEOUT, self.follower.fit(id));
        freed.await.map_err(|_| SnapshotError::TimedOut)?.map(drop)
    }

    /// Drops a snapshot, unless it is protected at the given time. Without a time, it must be set aside, and the other node is not
    /// involved.
    pub(super) async fn drop_snapshot(
        &self,
        id: VolumeId,
        snapshot: Version,
        now_unix_ms: Option<u64>,
    ) -> Result<(), EngineError> {
        if let Some(now_unix_ms) = now_unix_ms {
            let _lock = self.snapshot_lock.lock().await;
            let volume = self.unsuspended(id)?;
            return with_snapshot_timeout(volume.drop_snapshot(snapshot, now_unix_ms)).await;
        }
        // It may belong to the volume again.
        if !self.pool.store().set_aside(id).iter().any(|kept| kept.version == snapshot) {
            return Ok(());
        }
        let drop = vec![BlockWrite::SnapshotDropped { snapshot }];
        let dropped = self.pool.store().start_append_at(id, self.pool.newest(id), drop);
        Ok(dropped.map_err(SnapshotError::from)?.await.map_err(SnapshotError::from)?)
    }

    /// Takes a recovery point if one is due and there is enough space.
    pub(super) async fn take_recovery_point(
        &self,
        id: VolumeId,
        point: NewPoint,
        cloned: &[Version],
    ) -> Result<WindowSpace, EngineError> {
        let (volume, store) = (self.with_window(id)?, self.pool.store());
        let due_unix_ms = match point {
            NewPoint::Due(unix_ms) => unix_ms,
            NewPoint::Gap(absence) => {
                return Ok(volume.begin_gap(absence, cloned).await.map(|()| WindowSpace::Sufficient)?);
            }
        };
        volume.expect_relief();
        if volume.take_want_of_space() {
            return Ok(WindowSpace::Exhausted);
        }
        let (mut space, margin) = (WindowSpace::Sufficient, self.room_for_point(id));
        // Recovery points give way only on a count that is certain.
        if !store.has_room(id, margin)
            && let Some(overcount) = store.overcount_bytes().await
        {
            if !self.has_room_for_point(id, overcount) {
                return Ok(WindowSpace::Exhausted);
            }
            let lacks = |halvings: &u32| {
                margin >> halvings > overcount && !store.has_room(id, (margin >> halvings) - overcount)
            };
            let halvings = (0..8).take_while(lacks).last().filter(|_| store.volume_snapshot_bytes(id) > 0);
            space = halvings.map_or(space, WindowSpace::Lacking);
        }
        volume.outlast_clones(cloned);
        if let Some(now_unix_ms) = due_unix_ms {
            self.finish_shrink(id).await?;
            with_snapshot_timeout(volume.take_recovery_point(now_unix_ms, cloned)).await?;
        }
        Ok(space)
    }

    /// Whether hosts could overwrite their data after a point, if the older ones gave way. The counts may be too high by `overcount`.
    pub(super) fn has_room_for_point(&self, id: VolumeId, overcount: u64) -> bool {
        let freed = overcount + self.pool.store().volume_snapshot_bytes(id);
        self.room_for_overwrites(id)
            .checked_sub(freed)
            .is_none_or(|bytes| bytes == 0 || self.pool.store().has_room(id, bytes))
    }

    /// A small volume's window must leave room for the writes to other volumes too. A large pool takes long to count what is freed.
    fn room_for_point(&self, id: VolumeId) -> u64 {
        /// A few large writes.
        const MIN_BYTES: u64 = 4 << 20;
        let rooms = self.pool.store().rooms(id);
        let for_others = nearly_full_bytes(rooms.pool)
            .max(rooms.pool.capacity_bytes / 100)
            .max(MIN_BYTES)
            .min(rooms.quota.map_or(u64::MAX, |quota| quota.free_bytes));
        self.room_for_overwrites(id).max(for_others)
    }

    fn room_for_overwrites(&self, id: VolumeId) -> u64 {
        // After a recovery point, each overwritten block needs new space once. Allow for that until the next check.
        // For a compressed block, the point costs only what it keeps.
        let (used, kept) =
            (self.pool.store().volume_used_bytes(id), self.pool.store().volume_snapshot_bytes(id));
        let stored_bytes = used.min((used + kept).saturating_sub(self.pool.store().volume_saved_bytes(id)));
        room_for_window(stored_bytes)
    }

    /// Drops recovery points that are no longer needed.
    pub(super) async fn drop_recovery_points(
        &self,
        id: VolumeId,
        rule: PruneRule,
        needed: &[Version],
    ) -> Result<usize, EngineError> {
        let volume = self.device(id)?;
        let needed = Vec::from_iter(needed.iter().copied().chain(self.volumes.rollback_target(id)));
        with_snapshot_timeout(volume.drop_recovery_points(rule, &needed)).await
    }

    pub(super) async fn recovery_points(
        &self,
        id: VolumeId,
        ending: Option<(Version, usize)>,
    ) -> Result<(Vec<RecoveryPoint>, Vec<Candidate>), EngineError> {
        Ok(match ending {
            None => (self.device(id)?.window().map_err(SnapshotError::from)?, Vec::new()),
            Some((newest, count)) => {
                (Vec::new(), with_snapshot_timeout(self.with_window(id)?.candidates(newest, count)).await?)
            }
        })
    }

    /// Rolls a volume back to a snapshot and notifies its initiators. Returns the snapshot of the previous state.
    pub(super) async fn roll_back(
        &self,
        id: VolumeId,
        to: Version,
        before: SnapshotRecord,
    ) -> Result<VolumeSnapshot, EngineError> {
        let _lock = self.snapshot_lock.lock().await;
        let volume = self.unsuspended(id)?;
        self.finish_shrink(id).await?;
        self.follower.prepare_snapshot(&volume);
        let rolled_back = with_snapshot_timeout(volume.roll_back(to, &before)).await;
        // The rollback may have taken effect despite an error.
        if let Some(served) = self.volumes.get(id) {
            served.unit.contents_changed();
        }
        Ok(VolumeSnapshot { volume: id, version: rolled_back?, record: before })
    }

    /// The snapshots of a volume, ascending, with the space that can be measured within `timeout`.
    pub(super) async fn snapshots(
        &self,
        id: VolumeId,
        timeout: Option<Duration>,
    ) -> Result<Vec<(VolumeSnapshot, Option<u64>)>, EngineError> {
        let volume = self.device(id)?;
        let (stored, mut listed) = (with_snapshot_timeout(volume.snapshots()).await?, Vec::new());
        let deadline = timeout.map(|timeout| tokio::time::Instant::now() + timeout);
        self.follower.prepare_snapshot(&volume);
        for (version, record) in stored {
            let mut bytes = None;
            if let Some(deadline) = deadline.filter(|_| !matches!(record.kind, SnapshotKind::Rollback { .. }))
            {
                let dropped = volume.dropped_with(version).unwrap_or_else(|_| vec![version]);
                let each = join_all(
                    dropped.into_iter().map(|snapshot| self.snapshot_space.measure(volume.clone(), snapshot)),
                );
                bytes = tokio::time::timeout_at(deadline, each)
                    .await
                    .ok()
                    .and_then(|each| each.into_iter().sum());
            }
            listed.push((VolumeSnapshot { volume: id, version, record }, bytes));
        }
        Ok(listed)
    }

    /// The snapshots of a volume that the pool has set aside.
    pub(super) fn set_aside(&self, id: VolumeId) -> Vec<VolumeSnapshot> {
        let aside = self.pool.store().set_aside(id).into_iter();
        let decoded = |SnapshotEntry { version, record }| {
            Some(VolumeSnapshot { volume: id, version, record: SnapshotRecord::decode_aside(&record)? })
        };
        aside.filter_map(decoded).collect()
    }

    /// A volume that this node serves.
    pub(super) fn device(&self, id: VolumeId) -> Result<Volume<ServedStore<Store>>, EngineError> {
        let served = self.volumes.get(id).ok_or(EngineError::NoSuchVolume(id))?;
        let device = served.unit.device();
        device.map(|device| (*device).clone()).ok_or_else(|| EngineError::NotServedHere(served.name()))
    }
}

pub(super) async fn with_snapshot_timeout<T>(
    work: impl Future<Output = Result<T, SnapshotError>>,
) -> Result<T, EngineError> {
    let outcome = tokio::time::timeout(SNAPSHOT_TIMEOUT, work).await;
    Ok(outcome.unwrap_or(Err(SnapshotError::TimedOut))?)
}

/// How long to wait for both replicas: longer than a failover.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
