//! Opens and lists volumes.

mod creation;
mod deletion;
mod placement;
mod reclaim;
mod retained;
pub(super) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::commit::Commits;
use super::core::{Core, clamp};
use super::data_plane::DataPlane;
use super::hosts::Hosts;
use super::inventory::PoolInventory;
use super::snapshots::Snapshots;
use super::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::message;
use gemel_model::conditions::quotas::QuotaUse;
use gemel_node::engine::{EngineError, EngineReport, Request, VolumeSpec};
use gemel_node::internal_requests::GroupRequest;
use gemel_node::volume_spec::volume_spec;
use gemel_plan::volumes::identity;
use gemel_replication::Activities;
use gemel_rpc::management as messages;

/// The cluster's volumes, from creation to purge.
pub struct Volumes {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    hosts: Arc<Hosts>,
    inventory: Arc<PoolInventory>,
    snapshots: Arc<Snapshots>,
    commits: Arc<Commits>,
    /// For the status of replicated volumes.
    replication_activities: Activities,
    /// The local volumes that the control thread has opened.
    opened: Mutex<BTreeSet<VolumeId>>,
    /// The last error of each local volume that it could not open.
    open_failures: Mutex<BTreeMap<VolumeId, String>>,
}

impl Volumes {
    pub(super) fn new(
        core: &Arc<Core>,
        data_plane: &Arc<DataPlane>,
        hosts: &Arc<Hosts>,
        inventory: &Arc<PoolInventory>,
        snapshots: &Arc<Snapshots>,
        commits: &Arc<Commits>,
        replication_activities: Activities,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            hosts: hosts.clone(),
            inventory: inventory.clone(),
            snapshots: snapshots.clone(),
            replication_activities,
            commits: commits.clone(),
            opened: Mutex::default(),
            open_failures: Mutex::default(),
        }
    }

    /// Brings a volume online that a plan has created.
    pub async fn serve(&self, id: VolumeId) -> Result<(), Refusal> {
        let record = self.core.state().shared_volume(id).cloned().ok_or(Rejection::NoSuchVolumeId(id))?;
        let is_mirrored = record.redundancy == Redundancy::Mirrored;
        let _change_lock = if is_mirrored { None } else { Some(self.core.change_lock().await) };
        if self.opened.lock().contains(&id) {
            Ok(())
        } else {
            self.serve_new(&record.name, is_mirrored).await
        }
    }

    /// The same for a caller that has held the change lock since the volume was recorded.
    pub(super) async fn serve_new(&self, name: &VolumeName, is_mirrored: bool) -> Result<(), Refusal> {
        if is_mirrored {
            self.data_plane.catch_up().await?;
            // Its primary starts to serve it as soon as it sees the record.
            let begun = |record: &VolumeRecord| record.epoch > 0;
            if !self.core.wait_for_volume(name, begun).await {
                tracing::warn!(%name, "the new volume is not online yet");
            }
            return Ok(());
        }
        let spec = self.core.look(|state| state.volume(name).map(|record| volume_spec(state, record)));
        let spec = spec.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        // In this order, because a deleted volume may have given up its target name. Both are queued before the first wait.
        let (followed, opened) = futures::join!(self.data_plane.catch_up(), self.open_local(spec));
        if let Err(error) = opened {
            // Do not leave a record of a volume that cannot be served.
            let deleted_unix_ms = now_ms();
            let delete = Command::DeleteVolume { name: name.clone(), force: true, deleted_unix_ms };
            self.core.change(delete).await?;
            return Err(error.into());
        }
        followed
    }

    async fn open_local(&self, spec: VolumeSpec) -> Result<(), EngineError> {
        let id = spec.id;
        let opening = self.data_plane.handle().start(|reply| Request::OpenVolume(spec, reply)).await?;
        // Before the wait, because the request is carried out even if this call is cancelled.
        self.opened.lock().insert(id);
        opening.await.unwrap_or(Err(EngineError::Ended)).inspect_err(|_| _ = self.opened.lock().remove(&id))
    }

    /// The volumes that a single node opens with its pool.
    pub(super) fn open_with_pool(&self) -> Vec<VolumeSpec> {
        let specs = self.core.volume_specs();
        self.opened.lock().extend(specs.iter().map(|spec| spec.id));
        specs
    }

    /// Opens the local volumes that are not open yet. Returns whether all are open now. The same error is reported
    /// only once. The caller holds the change lock.
    pub(super) async fn open_local_volumes(&self) -> bool {
        let (state, mut are_open) = (self.core.state(), true);
        self.opened
            .lock()
            .retain(|id| state.volume_by_id(*id).is_none_or(|record| record.redundancy == Redundancy::Local));
        self.open_together().await;
        for spec in self.closed_volumes() {
            let (id, name) = (spec.id, spec.name.clone());
            match self.open_local(spec).await {
                Ok(()) => {
                    self.open_failures.lock().remove(&id);
                    tracing::info!(volume = name, "volume is online");
                }
                Err(error) => {
                    are_open = false;
                    let text = error.to_string();
                    if self.open_failures.lock().insert(id, text.clone()).as_ref() != Some(&text) {
                        let message = message!("local-volume-open-failed", volume = name, error);
                        self.core.events.log_error("volume-offline", message, &[]);
                    }
                }
            }
        }
        are_open
    }

    fn closed_volumes(&self) -> Vec<VolumeSpec> {
        self.core.volume_specs().into_iter().filter(|spec| !self.opened.lock().contains(&spec.id)).collect()
    }

    /// Opens a single node's new volumes with one change of the control state. After a failure, each is tried alone.
    async fn open_together(&self) {
        let mut specs = if self.core.quorum().is_none() { self.closed_volumes() } else { return };
        specs.retain(|spec| spec.is_new && !self.open_failures.lock().contains_key(&spec.id));
        let ids = BTreeSet::from_iter(specs.iter().map(|spec| spec.id));
        if ids.len() > 1 {
            self.opened.lock().extend(&ids);
            if self.data_plane.ask(|reply| Request::Group(GroupRequest::Open(specs, reply))).await.is_err() {
                self.opened.lock().retain(|id| !ids.contains(id));
            }
        }
    }

    /// Whether this node has opened a local volume. `None` if it has yet to try.
    pub fn is_open(&self, id: VolumeId) -> Option<bool> {
        match self.unopened(&self.core.state()).contains(&id) {
            true => Some(false),
            false => self.opened.lock().contains(&id).then_some(true),
        }
    }

    /// The quota usage of the volumes that this node serves and that have a quota.
    pub fn quotas(&self, report: &EngineReport) -> Vec<QuotaUse> {
        self.core.look(|state| QuotaUse::all(state, &self.core.node, report))
    }

    /// The local volumes that this node has tried to open in vain, if they are offline. A single node tries all before it answers calls.
    pub(super) fn unopened(&self, state: &ControlState) -> BTreeSet<VolumeId> {
        match self.core.quorum() {
            Some(_) => self.open_failures.lock().keys().copied().collect(),
            None => {
                state.volumes_in_use().filter(|record| record.epoch > 0).map(|record| record.id).collect()
            }
        }
    }

    /// The name of the volume that has `text` as its name, WWID or target name. Otherwise `text` itself.
    pub fn volume_name_of(&self, text: &str) -> String {
        let state = self.core.state();
        let is_identified = |record: &&VolumeRecord| identity(&state, record).is_identified_by(text);
        let named = text.parse().ok().and_then(|name| state.volume(&name));
        let found = named.or_else(|| state.live_volumes().find(is_identified));
        found.map_or_else(|| text.to_owned(), |record| record.name.to_string())
    }

    /// One volume with this node's sessions only, for a caller that relies on their number.
    pub async fn volume_here(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let report = self.data_plane.report().await?;
        let volume = self.volume_by(name, &report)?;
        let sessions = report.volume(VolumeId(volume.id)).map_or(0, |served| served.sessions);
        Ok(messages::Volume { sessions: clamp(sessions), ..volume })
    }

    /// One volume. Waits for the data plane without a timeout.
    pub async fn volume(&self, name: &str) -> Result<messages::Volume, Refusal> {
        self.volume_by_id(self.core.record_of(&name.parse()?)?.id).await
    }

    /// The same by its ID.
    pub async fn volume_by_id(&self, id: VolumeId) -> Result<messages::Volume, Refusal> {
        let report = self.data_plane.ask(|reply| Request::ReportVolume(id, reply)).await?;
        let shown =
            self.core.look(|state| Some(self.volume_message(state, state.volume_by_id(id)?, &report)));
        Ok(shown.ok_or(Rejection::NoSuchVolumeId(id))?)
    }

    /// The same for several.
    pub async fn volumes_by_id(&self, ids: &[VolumeId]) -> Result<Vec<messages::Volume>, Refusal> {
        let (report, state) = (self.data_plane.report().await?, self.core.state());
        Ok(ids
            .iter()
            .filter_map(|id| Some(self.volume_message(&state, state.volume_by_id(*id)?, &report)))
            .collect())
    }

    /// One volume, for read-only callers. Does not wait for a hung data plane.
    pub async fn look_at_volume(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let report = self.data_plane.report_in_time().await?;
        self.volume_by(name, &report)
    }

    fn volume_by(&self, name: &str, report: &EngineReport) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = name.parse()?;
        let state = self.core.state();
        let record = state.volume(&name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        Ok(self.volume_message(&state, record, report))
    }

    /// All volumes, for read-only callers.
    pub async fn volumes(&self) -> Result<Vec<messages::Volume>, Refusal> {
        let report = self.data_plane.report_in_time().await?;
        let state = self.core.state();
        Ok(state.live_volumes().map(|record| self.volume_message(&state, record, &report)).collect())
    }
}
