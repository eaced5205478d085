//! What replication needs of the control plane and the data plane, and the commands that a replica refuses.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Remotes, used_bytes};
use crate::control::Refusal;
use crate::control::quotas::WARNING_PERCENT;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::replication::{ReplicationCommand, Standing};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::ToMessage;
use gemel_message::message;
use gemel_model::space::to_purge;
use gemel_node::engine::NewPoint;
use gemel_node::engine::ReportScope;
use gemel_node::engine::RoomQuery;
use gemel_node::engine::Runs;
use gemel_node::engine::View;
use gemel_node::engine::{EngineError, FillData, RangeQuery, Reply, Request, VolumeReport, VolumeSnapshot};
use gemel_replication::{Activities, Event, Failure, FailureKind, Pressure, SiteVolume, Snapshot};
use gemel_rpc::management as messages;
use gemel_store_api::BlockRun;
use gemel_volume::snapshot::SnapshotRecord;

impl Remotes {
    /// Applies a command, and makes it take effect in the data plane.
    pub async fn apply_replication(&self, command: ReplicationCommand) -> Result<(), Refusal> {
        if let ReplicationCommand::CreateReplica { name, .. } = &command {
            let (name, _change_lock) = (name.clone(), self.core.change_lock().await);
            // The new volume's ID must differ from that of every volume in the pool.
            self.inventory.until_reported().await?;
            self.core.check(Command::Replicate(command.clone()))?;
            self.propose_replication(Command::Replicate(command)).await?;
            return self.volumes.serve(self.core.record_of(&name)?.id).await;
        }
        let affects_hosts = matches!(&command, ReplicationCommand::Swap(changes) if self.core.look(|state| {
            changes.iter().any(|(id, (_, new))| {
                let is_outdated = new.as_ref().is_some_and(|new| new.standing() == Standing::Outdated);
                let [old, new] = [state.replication(*id), new.as_ref()]
                    .map(|replication| replication.filter(|replication| replication.is_read_only()).map(|replication| replication.shown()));
                old != new || state.is_outdated(*id) != is_outdated
            })
        }));
        let changed: Vec<VolumeId> = match &command {
            ReplicationCommand::Swap(changes) => changes.keys().copied().collect(),
            _ => Vec::new(),
        };
        self.propose_replication(Command::Replicate(command)).await?;
        if affects_hosts {
            let _change_lock = self.core.change_lock().await;
            // A promotion is in the label. If the pool is offline, opening the volume stores it.
            let _ = self.data_plane.store_labels(changed).await;
            self.data_plane.catch_up().await?;
        }
        Ok(())
    }

    /// Applies all of these commands or none, and makes them take effect in the data plane.
    pub async fn apply_replication_batch(&self, commands: Vec<Command>) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        let before = self.core.state();
        self.propose_replication(Command::Batch(commands)).await?;
        self.follow_since(&before).await
    }

    /// Makes the changes since this state take effect in the data plane.
    pub async fn follow_since(&self, before: &ControlState) -> Result<(), Refusal> {
        let changed = self.core.state().changed_volumes(Some(before));
        // If the pool is offline, opening a volume stores its label.
        let _ = self.data_plane.store_labels(changed.into_iter().collect()).await;
        self.data_plane.catch_up().await
    }

    /// A valid command that fails, for lack of a quorum, is worth repeating.
    async fn propose_replication(&self, command: Command) -> Result<(), Refusal> {
        match self.core.apply(vec![command.clone()]).await {
            Err(Refusal::Impossible(reason)) if self.core.check(command).is_ok() => {
                Err(Refusal::Unknown(reason))
            }
            applied => applied.map(drop),
        }
    }

    /// The bytes that a remote may still write, like any other copy, and within its quota. Only deleted replicas give way to it.
    pub async fn room_for(&self, remote: &RemoteName, peer: Option<messages::Pool>) -> Result<u64, Refusal> {
        let quota_bytes = self.core.state().remote(remote)?.policy.quota_bytes;
        let in_peer = peer.map_or(u64::MAX, |pool| {
            let taken_bytes =
                pool.used_bytes + pool.deleted_bytes + self.data_plane.copying_floor(pool.capacity_bytes);
            pool.capacity_bytes.saturating_sub(taken_bytes)
        });
        let in_pools = self.data_plane.room_for_copies().await.min(in_peer);
        if quota_bytes == 0 {
            return Ok(in_pools);
        }
        let report = self.data_plane.report().await?;
        Ok(in_pools
            .min(quota_bytes.saturating_sub(self.core.look(|state| used_bytes(state, remote, &report)))))
    }

    /// Purges the replica that was deleted first, if that gives a remote room. Returns whether there was one.
    pub async fn purge_deleted_replica(
        &self,
        remote: &RemoteName,
        wanted_bytes: u64,
    ) -> Result<bool, Refusal> {
        let (state, report) = (self.core.state(), self.data_plane.raw_report(ReportScope::All).await?);
        let quota_bytes = state.remote(remote)?.policy.quota_bytes;
        let is_at_quota = quota_bytes > 0
            && used_bytes(&state, remote, &*self.data_plane.report().await?) + wanted_bytes > quota_bytes;
        let replicas = self.volumes.purgeable(&state).filter(|record| record.is_replica() && !is_at_quota);
        let bytes = |record: &VolumeRecord| {
            report.volume(record.id).map_or(0, |served| report.outlook.stored_bytes(served))
        };
        let due = Vec::from_iter(to_purge(replicas.collect(), bytes, 1).into_iter().cloned());
        if !due.is_empty() {
            self.volumes.purge_deleted(&due, message!("purge-reason-space", node = self.core.node)).await?;
        }
        Ok(!due.is_empty())
    }

    /// How short of space a volume or its pool is. From the level `acted_on`, the answer rests on counts that are certain.
    pub async fn space_pressure(&self, id: VolumeId, acted_on: Option<Pressure>) -> Pressure {
        let query = RoomQuery { relieved: Some(id), ..RoomQuery::default() };
        if self.data_plane.ask(|reply| Request::Room(query, reply)).await.is_ok_and(|room| room.is_starved) {
            return Pressure::Critical;
        }
        let estimate = self.pressure_without(id, 0).await;
        if acted_on.is_none_or(|level| estimate < level) {
            return estimate;
        }
        match self.data_plane.overcount_bytes().await {
            Some(overcount_bytes) => self.pressure_without(id, overcount_bytes).await,
            None => Pressure::None,
        }
    }

    /// The pressure if `bytes` of the used space were free.
    async fn pressure_without(&self, id: VolumeId, bytes: u64) -> Pressure {
        let state = self.core.state();
        // A window gives way by itself before writes fail, so replication need not stop for the space that it holds.
        let in_window = |volume: &VolumeReport| {
            let record = state.volume_by_id(volume.id).filter(|_| volume.moments > 0);
            record.and_then(|record| state.window_in_effect(record)).map_or(0, |_| volume.snapshot_bytes)
        };
        let shortage = match self.data_plane.headroom().await {
            Ok(Some(room)) => self.data_plane.shortage_bytes(room.margin_bytes() * 3 + 1).await,
            _ => 0,
        };
        let in_windows = async || {
            let report = self.data_plane.report().await;
            report.map_or(0, |report| report.volumes.iter().map(in_window).sum())
        };
        let in_pool = if shortage > bytes && shortage > bytes + in_windows().await {
            Pressure::Critical
        } else if self.data_plane.excess_bytes().await > bytes {
            Pressure::Short
        } else {
            Pressure::None
        };
        if state.volume_by_id(id).is_none_or(|record| record.limits.quota_bytes == 0) {
            return in_pool;
        }
        let Ok(mut report) = self.data_plane.report().await else { return in_pool };
        report
            .volumes
            .iter_mut()
            .for_each(|served| served.snapshot_bytes = served.snapshot_bytes.saturating_sub(bytes));
        // A volume that fills its quota by itself gains nothing from deleting snapshots.
        let has_snapshots = report.volume(id).is_some_and(|volume| volume.snapshot_bytes > 0);
        let quota =
            self.volumes.quotas(&report).into_iter().find(|quota| quota.volume == id && has_snapshots);
        in_pool.max(match quota.map_or(0, |quota| quota.percent()) {
            CRITICAL_QUOTA_PERCENT.. if report.volume(id).map_or(0, in_window) == 0 => Pressure::Critical,
            WARNING_PERCENT.. => Pressure::Short,
            _ => Pressure::None,
        })
    }

    /// Keeps the recovery points of a replica from using up its quota after its promotion. They hold whatever hosts overwrite.
    pub async fn fit_quota(&self, id: VolumeId) -> Result<(), Refusal> {
        let state = self.core.state();
        let Some(record) = state.volume_by_id(id).filter(|record| record.limits.quota_bytes > 0) else {
            return Ok(());
        };
        let (report, quota) = (self.data_plane.report().await?, record.limits.quota_bytes);
        let Some(own) = report.volume(id) else { return Ok(()) };
        // An intruder at the source may have chosen a quota below the disk's contents.
        let shortfall = if own.used_bytes > quota { own.used_bytes / 2 * 3 - quota } else { 0 };
        let bytes = own.used_bytes + own.snapshot_bytes + shortfall;
        let command = Command::from(gemel_cluster::state::third_site::ThirdSiteCommand::Allowance(id, bytes));
        self.apply_replication_batch(vec![command]).await
    }

    /// What the replicator is doing, shared with its thread.
    pub fn replication_activities(&self) -> Activities {
        self.replication_activities.clone()
    }

    /// Logs an event of a volume's replication.
    pub fn log_replication(&self, id: VolumeId, event: Event) {
        if let Some(volume) = self.core.look(|state| name_of(state, id)) {
            self.core.log(&gemel_plan::replication::describe(&volume, event));
        }
    }
}

fn name_of(state: &ControlState, id: VolumeId) -> Option<VolumeName> {
    state.volume_by_id(id).map(|record| record.name.clone())
}

/// A volume that this node serves.
pub struct ServedVolume {
    /// The service through which it is reached.
    pub remotes: Arc<Remotes>,
    pub id: VolumeId,
}

impl ServedVolume {
    async fn ask<T>(&self, make: impl FnOnce(Reply<T>) -> Request) -> Result<T, Failure> {
        self.remotes.data_plane.ask(make).await.map_err(|error| match error {
            EngineError::Snapshot(error) => error.into(),
            EngineError::Device(error) => error.into(),
            EngineError::Failed(_) => FailureKind::Refused.because(error.to_message()),
            _ => FailureKind::Elsewhere.because(error.to_message()),
        })
    }
}

impl SiteVolume for ServedVolume {
    async fn snapshots(&self) -> Result<Vec<Snapshot>, Failure> {
        let listed = self.ask(|reply| Request::ListSnapshots(self.id, None, reply)).await?;
        Ok(listed.into_iter().map(|(snapshot, _)| (snapshot.version, snapshot.record)).collect())
    }

    async fn take_snapshot(&self, record: SnapshotRecord) -> Result<Version, Failure> {
        let taken = self.ask(|reply| Request::TakeSnapshots(vec![(self.id, record)], None, reply)).await?;
        let taken = taken.first().ok_or(gemel_volume::SnapshotError::Unknown)?;
        Ok(taken.version)
    }

    async fn drop_snapshot(&self, (version, record): &Snapshot) -> Result<(), Failure> {
        let snapshot = VolumeSnapshot { volume: self.id, version: *version, record: record.clone() };
        match self.remotes.core.look(|state| name_of(state, self.id)) {
            Some(name) if !self.remotes.snapshots.is_cloned(&snapshot) => {
                Ok(self.remotes.snapshots.drop_snapshot(&name, &snapshot).await?)
            }
            _ => Ok(()),
        }
    }

    async fn roll_back(&self, to: Version, before: SnapshotRecord) -> Result<(), Failure> {
        self.ask(|reply| Request::RollBack(self.id, to, before, reply)).await.map(drop)
    }

    async fn begin_gap(&self, absence: gemel_volume::Absence) -> Result<(), Failure> {
        let cloned = self.remotes.snapshots.cloned_snapshots(self.id);
        self.ask(|reply| Request::TakeRecoveryPoint(self.id, NewPoint::Gap(absence), cloned, reply))
            .await
            .map(drop)
    }

    async fn ranges(
        &self,
        at: Option<Version>,
        since: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<(Vec<BlockRun>, Option<u64>), Failure> {
        self.ask(|reply| Request::Ranges(RangeQuery { volume: self.id, at, since, blocks }, Runs::All, reply))
            .await
    }

    async fn read(&self, at: Option<Version>, blocks: Range<u64>) -> Result<Vec<Bytes>, Failure> {
        self.ask(|reply| Request::Read(self.id, View::At(at), blocks, reply)).await
    }

    async fn write(&self, first: u64, data: Bytes) -> Result<(), Failure> {
        self.ask(|reply| Request::Write(self.id, first, FillData::Data(data), reply)).await
    }

    async fn unmap(&self, blocks: Range<u64>) -> Result<(), Failure> {
        self.ask(|reply| {
            Request::Write(self.id, blocks.start, FillData::Zeros(blocks.end - blocks.start), reply)
        })
        .await
    }
}

const CRITICAL_QUOTA_PERCENT: u8 = 97;
