//! Commands for snapshots, which run on the volume's primary. Scheduled snapshots are taken in [`super::retention`].

pub(super) mod for_clones;
pub(super) mod groups;
pub(super) mod protection;
mod quiescing;
mod recovery_points;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::core::Core;
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::snapshots::refusal as snapshot_refusal;
use super::{Refusal, now_ms};
use crate::opaque::Opaque;
use gemel_base::sync::Mutex;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::rotation::ListedSnapshot;
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_node::engine::{EngineError, Request, VolumeSnapshot};
use gemel_node::engine::{RangeQuery, Runs};
use gemel_node::importing;
use gemel_node::snapshot_commands::SnapshotCommands;
use gemel_node::steady_clock::SteadyClock;
use gemel_plan::snapshots::{DeletedSnapshot, NewSnapshot, Rollback, check_not_cloned, find};
use gemel_rpc::management as messages;
use gemel_rpc::time::show_seconds;
use gemel_store_api::{MAX_SNAPSHOTS, StoreError};
use gemel_volume::SnapshotError;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// The snapshots of the volumes that this node serves.
pub struct Snapshots {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    /// Decides when protection expires.
    clock: Arc<SteadyClock>,
    snapshot_commands: Opaque<SnapshotCommands>,
    unquiesced: gemel_node::remembered::Remembered<quiescing::Unquiesced>,
    cloning: Mutex<for_clones::Cloning>,
    /// Held for the whole exchange of messages in which a group snapshot is taken together with the other node.
    grouping: tokio::sync::Mutex<()>,
    /// Read from the check for imports until the snapshot is taken.
    taking: tokio::sync::RwLock<()>,
}

impl Snapshots {
    pub(super) fn new(
        core: &Arc<Core>,
        data_plane: &Arc<DataPlane>,
        clock: SteadyClock,
        snapshot_commands: SnapshotCommands,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            clock: Arc::new(clock),
            snapshot_commands: snapshot_commands.into(),
            unquiesced: core.remembered("unquiesced.json"),
            cloning: Mutex::default(),
            grouping: tokio::sync::Mutex::default(),
            taking: tokio::sync::RwLock::default(),
        }
    }

    /// Takes a snapshot of a volume that this node serves.
    pub async fn create_snapshot(&self, planned: NewSnapshot) -> Result<messages::Snapshot, Refusal> {
        let (record, request) = match planned {
            NewSnapshot::Known(volume, snapshot) => return Ok(self.snapshot_message(&volume, &snapshot)),
            NewSnapshot::Due(record, request) => (record, request),
        };
        let (id, volume, name) = (record.id, &record.name, &request.name);
        let taking = self.take(id, volume, name, (SnapshotKind::Manual, request.protected_until_ms));
        let taken = match request.crash_consistent {
            true => taking.await,
            false => self.with_hosts_quiesced(&[volume], name, false, taking).await,
        };
        let taken = self
            .snapshot_message(volume, &taken.map_err(|refusal| or_repeat(refusal, request.if_not_exists))?);
        let message = message!("snapshot-created", volume, snapshot = name);
        self.core.events.log_info("snapshot-created", message, &[("volume", volume.to_string())]);
        self.record_roster(None, [(id, volume.clone())].into(), taken.taken_ms).await;
        Ok(taken)
    }

    /// Gives imports a little time to end. The caller must not hold the change lock, which they need for that.
    pub async fn wait_for_imports(&self, volumes: &[VolumeId]) {
        let deadline = Instant::now() + IMPORT_WAIT;
        let may_end = |state: &ControlState| {
            volumes
                .iter()
                .filter_map(|id| state.volume_by_id(*id))
                .any(|record| importing::ends_by_itself(state, record))
        };
        while self.core.look(may_end) && Instant::now() < deadline {
            tokio::time::sleep(IMPORT_WAIT / 100).await;
        }
    }

    /// Waits for the snapshots and rollbacks that were allowed before an import was recorded. Its first write must follow them.
    pub(super) async fn wait_until_taken(&self) {
        drop(self.taking.write().await);
    }

    /// The snapshots of one volume that this node serves or, if `volume` is empty, of all of them. Oldest first.
    pub async fn snapshots(&self, volume: &str) -> Result<Vec<messages::Snapshot>, Refusal> {
        let mut volumes: Vec<(VolumeId, VolumeName)> = if volume.is_empty() {
            self.core.look(|state| {
                let own = state
                    .live_volumes()
                    .chain(state.retained_volumes())
                    .filter(|record| record.primary == self.core.node);
                own.map(|record| (record.id, record.name.clone())).collect()
            })
        } else {
            let name: VolumeName = volume.parse()?;
            vec![(self.core.find_source(&name)?.id, name)]
        };
        if !volumes.is_empty() {
            // Listing may take as long as a failover, so first make sure that the data plane is not hung.
            let report = self.data_plane.current_report().await?;
            // A volume that cannot be served must not keep the others from being listed. The status reports it.
            let is_broken = |id: VolumeId| match report.volume(id) {
                Some(served) => served.part.as_ref().is_some_and(|part| part.problem.is_some()),
                None => true,
            };
            volumes.retain(|(id, _)| !volume.is_empty() || !is_broken(*id));
        }
        let mut snapshots = Vec::new();
        for (id, name) in volumes {
            let listed = self.list(id, &name).await?;
            snapshots.extend(listed.iter().map(|snapshot| self.snapshot_message(&name, snapshot)));
        }
        Ok(snapshots)
    }

    /// Deletes a snapshot whose purged clones have been freed.
    pub async fn delete_snapshot(
        &self,
        DeletedSnapshot { volume, snapshot, is_hidden }: &DeletedSnapshot,
    ) -> Result<(), Refusal> {
        let deleted = match is_hidden {
            true => {
                self.check_again(snapshot.volume);
                self.data_plane.catch_up().await
            }
            false => self.drop_snapshot(volume, snapshot).await,
        };
        // A snapshot that was taken for a clone may have followed that clone already.
        deleted
            .or_else(|refusal| if matches!(refusal, Refusal::NotFound(_)) { Ok(()) } else { Err(refusal) })?;
        let message = message!("snapshot-deleted", volume, snapshot = snapshot.record.name);
        self.core.events.log_info("snapshot-deleted", message, &[("volume", volume.to_string())]);
        Ok(())
    }

    /// Rolls a volume that this node serves back. Returns the snapshot that preserves its previous contents.
    pub async fn roll_back(
        &self,
        Rollback { volume, to: wanted, discards }: Rollback,
    ) -> Result<messages::Snapshot, Refusal> {
        let id = wanted.volume;
        // An import may have begun since the plan.
        let taking = self.taking.read().await;
        let end_import = importing::ending_by_rollback(&self.core.state(), id, &wanted.record.name)
            .map_err(Refusal::Impossible)?;
        let (listed, stem) =
            (self.list_stored(id, &volume).await?, format!("before-rollback-{}", show_seconds(now_ms())));
        let name = free_name(&listed, &stem);
        let before = Self::record(&name, (SnapshotKind::Manual, None))?;
        let (to, name) = (wanted.version, &wanted.record.name);
        let kept = self.data_plane.ask(|reply| Request::RollBack(id, to, before, reply)).await;
        drop(taking);
        let kept = kept.map_err(|error| refusal(&volume, name, error))?;
        self.core.set_ending(gemel_jobs::JobKind::Rollback, volume.as_str(), "done");
        if let Some(command) = end_import {
            self.core.change(command).await?;
        }
        if discards {
            // The store needs it only at the moment of the rollback.
            self.drop_snapshot(&volume, &kept).await.map_err(|reason| {
                Refusal::Impossible(message!(
                    "rollback-snapshot-kept",
                    volume,
                    snapshot = kept.record.name,
                    reason
                ))
            })?;
            let message = message!("volume-rolled-back-for-good", volume, snapshot = name);
            self.core.events.log_warning("volume-rolled-back", message, &[("volume", volume.to_string())]);
            return Ok(messages::Snapshot { volume: volume.to_string(), ..Default::default() });
        }
        let message = message!("volume-rolled-back", volume, snapshot = name, previous = kept.record.name);
        self.core.events.log_warning("volume-rolled-back", message, &[("volume", volume.to_string())]);
        Ok(self.snapshot_message(&volume, &kept))
    }

    /// What a rollback to this snapshot writes. The rollback itself reports a damaged map.
    pub(super) async fn rollback_bytes(&self, id: VolumeId, to: Version) -> u64 {
        self.data_plane.ask(|reply| Request::RollbackBytes(id, Some(to), reply)).await.unwrap_or(0)
    }

    /// An estimate of what discarding a volume's contents frees: its newest snapshot keeps all that is older. Only the primary knows.
    pub(super) async fn discarded_bytes(&self, record: &VolumeRecord) -> Option<u64> {
        let newest = self.list_stored(record.id, &record.name).await.ok()?.pop()?;
        let used_bytes = self.data_plane.report().await.ok()?.volume(record.id)?.used_bytes;
        Some(used_bytes.min(self.rollback_bytes(record.id, newest.version).await))
    }

    /// The snapshots of a volume that this node serves, with the space that each would free, as far as it can be measured in
    /// time.
    pub async fn measured_snapshots(&self, volume: &str) -> Result<Vec<messages::Snapshot>, Refusal> {
        let name: VolumeName = volume.parse()?;
        let id = self.core.find_source(&name)?.id;
        self.data_plane.current_report().await?;
        let measured =
            self.data_plane.ask(|reply| Request::ListSnapshots(id, Some(MEASURING_TIME), reply)).await;
        let sizes = BTreeMap::from_iter(
            measured.into_iter().flatten().filter_map(|(snapshot, bytes)| Some((snapshot.version, bytes?))),
        );
        let shown = |snapshot: &VolumeSnapshot| messages::Snapshot {
            unique_bytes: sizes.get(&snapshot.version).copied(),
            ..self.snapshot_message(&name, snapshot)
        };
        Ok(self.list(id, &name).await?.iter().map(shown).collect())
    }

    /// The snapshot of this name.
    pub(super) async fn snapshot_named(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        name: &str,
    ) -> Result<VolumeSnapshot, Refusal> {
        find(&self.list(id, volume).await?, volume, name)
    }

    pub(super) async fn take(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        name: &str,
        (kind, protected_until_unix_ms): (SnapshotKind, Option<u64>),
    ) -> Result<VolumeSnapshot, Refusal> {
        self.take_as(id, volume, Self::record(name, (kind, protected_until_unix_ms))?).await
    }

    pub(super) async fn take_as(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        record: SnapshotRecord,
    ) -> Result<VolumeSnapshot, Refusal> {
        let _taking = self.taking.read().await;
        importing::check_snapshot(&self.core.state(), id, &record.name).map_err(Refusal::Impossible)?;
        let name = record.name.clone();
        let taken =
            self.data_plane.ask(|reply| Request::TakeSnapshots(vec![(id, record)], None, reply)).await;
        let taken = taken.map_err(|error| refusal(volume, &name, error))?.into_iter().next();
        taken.ok_or_else(|| {
            Refusal::Broken(message!("snapshot-missing-after-creation", volume, snapshot = name))
        })
    }

    pub(super) fn record(
        name: &str,
        (kind, protected_until_unix_ms): (SnapshotKind, Option<u64>),
    ) -> Result<SnapshotRecord, Refusal> {
        let number = getrandom::u64().map_err(random_failed)?;
        Ok(SnapshotRecord {
            id: number.max(1),
            name: name.to_owned(),
            taken_unix_ms: now_ms(),
            protected_until_unix_ms,
            kind,
            group: None,
        })
    }

    /// A volume's snapshots, oldest first.
    pub(super) async fn list(
        &self,
        id: VolumeId,
        volume: &VolumeName,
    ) -> Result<Vec<VolumeSnapshot>, Refusal> {
        let mut listed = self.list_stored(id, volume).await?;
        let deleted = self.core.state().deleted_snapshots(id);
        listed.retain(|snapshot| !deleted.contains(&snapshot.record.id));
        Ok(listed)
    }

    /// The same with those that are deleted but not dropped yet.
    async fn list_stored(&self, id: VolumeId, volume: &VolumeName) -> Result<Vec<VolumeSnapshot>, Refusal> {
        let listed = self.data_plane.snapshots(id).await;
        let listed = listed.map_err(|error| refusal(volume, "", error))?;
        // A rollback's internal snapshot is not listed. One that a replica kept before a resync is listed, once an
        // administrator has forced that replica to be the primary.
        let is_of_volume =
            |snapshot: &VolumeSnapshot| !matches!(snapshot.record.kind, SnapshotKind::Rollback { .. });
        Ok(listed.into_iter().filter(is_of_volume).collect())
    }

    pub(super) async fn drop_snapshot(
        &self,
        volume: &VolumeName,
        snapshot: &VolumeSnapshot,
    ) -> Result<(), Refusal> {
        self.drop_snapshot_at(volume, snapshot, self.time_for(&snapshot.record)).await
    }

    /// Drops the snapshots that a rotation has found expired, unless clones need them.
    pub(super) async fn drop_expired(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        expired: Vec<&ListedSnapshot>,
    ) -> Result<(), Refusal> {
        for (version, record) in expired {
            let snapshot = VolumeSnapshot { volume: id, version: *version, record: record.clone() };
            if !self.is_cloned(&snapshot) {
                // The rotation has already checked that its protection has expired.
                self.drop_snapshot_at(volume, &snapshot, record.protected_until_unix_ms.unwrap_or(0)).await?;
            }
        }
        Ok(())
    }

    /// Drops a snapshot, comparing the end of its protection with `now_ms`. One that a rollback needs is hidden, and dropped
    /// later.
    pub(super) async fn drop_snapshot_at(
        &self,
        volume: &VolumeName,
        snapshot: &VolumeSnapshot,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        if self.drop_unless_rolled_back_to(volume, snapshot, now_ms).await? {
            return Ok(());
        }
        self.hide(snapshot).await
    }

    /// Returns whether the snapshot was dropped.
    async fn drop_unless_rolled_back_to(
        &self,
        volume: &VolumeName,
        snapshot: &VolumeSnapshot,
        now_ms: u64,
    ) -> Result<bool, Refusal> {
        // The lock keeps the snapshot from being cloned meanwhile.
        let _change_lock = self.core.change_lock().await;
        check_not_cloned(&self.core.state(), volume, snapshot, self.is_cloning(snapshot))?;
        let VolumeSnapshot { volume: id, version, record } = snapshot;
        match self.data_plane.ask(|reply| Request::DropSnapshot(*id, *version, Some(now_ms), reply)).await {
            Ok(()) => Ok(true),
            Err(EngineError::Snapshot(SnapshotError::RollingBack)) => Ok(false),
            Err(EngineError::Snapshot(SnapshotError::Protected { .. })) => {
                Err(self.protected(volume, record))
            }
            Err(error) => Err(refusal(volume, &record.name, error)),
        }
    }

    fn snapshot_message(&self, volume: &VolumeName, snapshot: &VolumeSnapshot) -> messages::Snapshot {
        let record = &snapshot.record;
        let schedule = record.group.and_then(|mark| self.core.state().policy_schedule(mark));
        messages::Snapshot {
            volume: volume.to_string(),
            name: record.name.clone(),
            taken_ms: record.taken_unix_ms,
            protected_until_ms: record.protected_until_unix_ms,
            kind: if schedule.is_some() { "schedule" } else { maker(record) }.to_owned(),
            clones: self.clones_of(snapshot),
            only_on: String::new(),
            every_seconds: match record.kind {
                SnapshotKind::Schedule { every_seconds } => every_seconds,
                _ => schedule.as_ref().map_or(0, |(_, schedule)| schedule.spacing().every_seconds),
            },
            policy: schedule.map(|(policy, _)| policy.to_string()).unwrap_or_default(),
            unique_bytes: None,
        }
    }

    /// Refuses if a snapshot has data beyond the end of a volume of this size.
    pub(super) async fn check_snapshot_fits(
        &self,
        volume: &VolumeName,
        size_bytes: u64,
        snapshot: &VolumeSnapshot,
    ) -> Result<(), Refusal> {
        let (id, version, name) = (snapshot.volume, snapshot.version, &snapshot.record.name);
        let end = size_bytes / gemel_base::units::BLOCK_SIZE as u64;
        let beyond = RangeQuery { volume: id, at: Some(version), since: None, blocks: end..u64::MAX };
        let cut_off = self.data_plane.ask(|reply| Request::Ranges(beyond, Runs::CutOff, reply)).await;
        match cut_off.map_err(|error| snapshot_refusal(volume, name, error))?.0.is_empty() {
            true => Ok(()),
            // Not `Impossible`: an export would keep retrying.
            false => Err(Refusal::Invalid(message!("snapshot-larger-than-volume", volume, snapshot = name))),
        }
    }
}

/// `stem`, with a number if one of the `listed` snapshots has that name.
fn free_name(listed: &[VolumeSnapshot], stem: &str) -> String {
    let mut names = std::iter::once(stem.to_owned()).chain((2..).map(|number| format!("{stem}_{number}")));
    names.find(|name| listed.iter().all(|snapshot| snapshot.record.name != *name)).unwrap_or_default()
}

/// Who has taken a snapshot, unless a policy has.
fn maker(record: &SnapshotRecord) -> &'static str {
    match record.kind {
        SnapshotKind::Schedule { .. } => "schedule",
        SnapshotKind::Moment { .. } => "moment",
        SnapshotKind::BeforeResync => "resync",
        _ if gemel_replication::is_recovery_point(record) => "received",
        _ if gemel_replication::is_by_replication(record) => "replication",
        _ if record.group == Some(for_clones::MARK) => "clone",
        _ if gemel_rpc::images::is_temporary_name(&record.name) => "export",
        _ if record.name.starts_with(gemel_rpc::images::PREVIOUS_PREFIX) => "import",
        _ if record.name.starts_with("before-rollback-") => "rollback",
        SnapshotKind::Manual | SnapshotKind::Rollback { .. } => "manual",
    }
}

/// Has a request planned again that is content with a snapshot which another one has just taken.
fn or_repeat(refusal: Refusal, if_not_exists: bool) -> Refusal {
    match refusal {
        Refusal::Exists(message) if if_not_exists => Refusal::Elsewhere(message),
        refusal => refusal,
    }
}

pub(super) fn refusal(volume: &VolumeName, name: &str, error: EngineError) -> Refusal {
    match error {
        // The volume is being opened, or closed for a move: the caller should look up its primary again.
        EngineError::NoSuchVolume(_)
        | EngineError::NotServedHere(_)
        | EngineError::Snapshot(SnapshotError::Closed) => {
            Refusal::Elsewhere(message!("volume-temporarily-not-served", volume))
        }
        // The volume was online when the operation began.
        EngineError::Snapshot(SnapshotError::Store(StoreError::Offline)) => {
            Refusal::Unknown(message!("snapshot-outcome-unknown", volume))
        }
        EngineError::Snapshot(SnapshotError::RollingBack) => {
            Refusal::Impossible(message!("volume-rollback-in-progress", volume))
        }
        EngineError::Snapshot(SnapshotError::Store(StoreError::TooManySnapshots(_))) => {
            Refusal::Impossible(message!("volume-snapshot-limit-reached", volume, max = MAX_SNAPSHOTS))
        }
        EngineError::Snapshot(SnapshotError::NameTaken(_)) => {
            Refusal::Exists(message!("volume-snapshot-exists", volume, snapshot = name))
        }
        error => error.into(),
    }
}

/// Whether schedules take snapshots of a volume. No host changes one that is retired.
pub(super) fn is_on_schedule(state: &ControlState, record: &VolumeRecord) -> bool {
    !record.is_retired() && state.allows(record, Act::Capture)
}

/// How long a list waits for the snapshots' space.
const MEASURING_TIME: Duration = Duration::from_secs(2);
/// Usually enough to undo an import.
const IMPORT_WAIT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshot_limit_error_names_the_volume_and_the_remedy() {
        let error = SnapshotError::Store(StoreError::TooManySnapshots(VolumeId(7)));
        let said = refusal(&"vmstore".parse().unwrap(), "x", EngineError::Snapshot(error)).to_string();
        assert!(said.contains("volume vmstore has 4096") && said.contains("gemel snapshot delete"), "{said}");
    }

    #[test]
    fn a_volume_that_went_offline_is_not_reported_as_an_offline_pool() {
        let error = EngineError::Snapshot(SnapshotError::Store(StoreError::Offline));
        let said = refusal(&"vmstore".parse().unwrap(), "x", error).to_string();
        assert!(said.contains("may or may not have completed") && said.contains("gemel status"), "{said}");
    }
}
