//! Snapshots of the volumes that this node serves, as an administrator or a schedule wants them.
//!
//! One is taken or dropped after the other, so that names are unique; nothing else waits for them, as they may wait for
//! the other node.

use std::time::Duration;

use super::DataThread;
use super::pool::Pool;
use gemel_base::units::{Version, VolumeId};
use gemel_node::engine::{EngineError, VolumeSnapshot};
use gemel_pair::ServedStore;
use gemel_store_api::{BlockWrite, SnapshotEntry};
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::{InStep, Moment, SnapshotError, Surplus, Volume, take_group_snapshot};

impl<P: Pool> DataThread<P> {
    /// Takes a snapshot of each of these volumes, at one cut, which may be that of others too.
    pub(super) async fn take_snapshots(
        &self,
        wanted: Vec<(VolumeId, SnapshotRecord)>,
        in_step: Option<InStep>,
    ) -> Result<Vec<VolumeSnapshot>, EngineError> {
        let _turn = self.snapshot_turn.lock().await;
        let member = |(id, record): (VolumeId, SnapshotRecord)| Ok((self.device(id)?, record));
        let members: Vec<_> = wanted.into_iter().map(member).collect::<Result<_, EngineError>>()?;
        let versions = take_group_snapshot(&members, in_step, &self.runtime, PATIENCE).await?;
        let taken = members.into_iter().zip(versions);
        Ok(taken
            .map(|((volume, record), version)| VolumeSnapshot { volume: volume.id(), version, record })
            .collect())
    }

    /// Drops a snapshot, unless it is protected.
    pub(super) async fn drop_snapshot(
        &self,
        id: VolumeId,
        snapshot: Version,
        now_unix_ms: u64,
    ) -> Result<(), EngineError> {
        let _turn = self.snapshot_turn.lock().await;
        let volume = self.device(id)?;
        within_patience(volume.drop_snapshot(snapshot, now_unix_ms)).await
    }

    /// Takes a moment if one is due and there is room for it. Whether that is lacking, or was for a write since this was asked
    /// last.
    pub(super) async fn take_moment(
        &self,
        id: VolumeId,
        due_unix_ms: Option<u64>,
        cloned: &[Version],
    ) -> Result<bool, EngineError> {
        let volume = self.device(id)?;
        // Behind a moment each block that is overwritten needs space once, until somebody looks again.
        let room_bytes = (self.pool.used_bytes(id) / ROOM_SHARE).min(MOST_ROOM_BYTES);
        if volume.take_want_of_space() || !self.pool.has_room(id, room_bytes) {
            return Ok(true);
        }
        if let Some(now_unix_ms) = due_unix_ms {
            within_patience(volume.take_moment(now_unix_ms, cloned)).await?;
        }
        Ok(false)
    }

    /// Drops moments that are not needed any more.
    pub(super) async fn drop_moments(
        &self,
        id: VolumeId,
        surplus: Surplus,
        needed: &[Version],
    ) -> Result<usize, EngineError> {
        let volume = self.device(id)?;
        within_patience(volume.drop_moments(surplus, needed)).await
    }

    /// The moments in the window of a volume, oldest first.
    pub(super) fn moments(&self, id: VolumeId) -> Result<Vec<Moment>, EngineError> {
        Ok(self.device(id)?.window().map_err(SnapshotError::from)?)
    }

    /// Has a volume show what it was at a snapshot, and tells its initiators. What is kept of it as it was before.
    pub(super) async fn roll_back(
        &self,
        id: VolumeId,
        to: Version,
        before: SnapshotRecord,
    ) -> Result<VolumeSnapshot, EngineError> {
        let _turn = self.snapshot_turn.lock().await;
        let volume = self.device(id)?;
        let rolled_back = within_patience(volume.roll_back(to, &before)).await;
        // After an error it may have come about all the same.
        if let Some(served) = self.volumes.get(id) {
            served.unit.contents_changed();
        }
        Ok(VolumeSnapshot { volume: id, version: rolled_back?, record: before })
    }

    /// The snapshots of a volume, ascending.
    pub(super) async fn snapshots(&self, id: VolumeId) -> Result<Vec<VolumeSnapshot>, EngineError> {
        let volume = self.device(id)?;
        let snapshots = within_patience(volume.snapshots()).await?;
        let snapshots = snapshots.into_iter();
        Ok(snapshots.map(|(version, record)| VolumeSnapshot { volume: id, version, record }).collect())
    }

    /// What the pool keeps apart of a volume.
    pub(super) fn set_aside(&self, id: VolumeId) -> Vec<VolumeSnapshot> {
        let aside = self.pool.set_aside(id).into_iter();
        let decoded = |SnapshotEntry { version, record }| {
            Some(VolumeSnapshot { volume: id, version, record: SnapshotRecord::decode_aside(&record)? })
        };
        aside.filter_map(decoded).collect()
    }

    /// Drops one of these: no matter of the other node's.
    pub(super) async fn drop_set_aside(&self, id: VolumeId, snapshot: Version) -> Result<(), EngineError> {
        // It may have become the volume's again.
        if !self.pool.set_aside(id).iter().any(|kept| kept.version == snapshot) {
            return Ok(());
        }
        let drop = vec![BlockWrite::SnapshotDropped { snapshot }];
        let dropped = self.pool.start_append_at(id, self.pool.newest(id), drop);
        Ok(dropped.map_err(SnapshotError::from)?.await.map_err(SnapshotError::from)?)
    }

    /// A volume that this node serves.
    pub(super) fn device(&self, id: VolumeId) -> Result<Volume<ServedStore<P>>, EngineError> {
        let served = self.volumes.get(id).ok_or(EngineError::NoSuchVolume(id))?;
        let device = served.unit.device();
        device.map(|device| (*device).clone()).ok_or_else(|| EngineError::NotServedHere(served.name.clone()))
    }
}

async fn within_patience<T>(work: impl Future<Output = Result<T, SnapshotError>>) -> Result<T, EngineError> {
    let outcome = tokio::time::timeout(PATIENCE, work).await;
    Ok(outcome.unwrap_or(Err(SnapshotError::TimedOut))?)
}

/// Longest that both replicas are waited for: a failover takes less.
const PATIENCE: Duration = Duration::from_secs(10);
/// There is room for a moment when this part of what the volume has could be written anew, or [`MOST_ROOM_BYTES`].
const ROOM_SHARE: u64 = 16;
const MOST_ROOM_BYTES: u64 = 4 << 30;
