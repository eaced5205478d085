//! Lists volumes.

mod creation;
mod deletion;
mod placement;
mod reclaim;
mod retained;
pub(super) mod status;

use std::sync::Arc;

use super::Refusal;
use super::commit::Commits;
use super::core::{Core, clamp};
use super::data_plane::DataPlane;
use super::hosts::Hosts;
use super::inventory::PoolInventory;
use super::snapshots::Snapshots;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_model::conditions::quotas::QuotaUse;
use gemel_node::engine::EngineReport;
use gemel_node::engine::ReportScope;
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
        }
    }

    /// The quota usage of the volumes that this node serves and that have a quota.
    pub fn quotas(&self, report: &EngineReport) -> Vec<QuotaUse> {
        self.core.look(|state| QuotaUse::all(state, &self.core.node, report))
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
        let report = self.data_plane.raw_report(ReportScope::One(id)).await?;
        let shown =
            self.core.look(|state| Some(self.volume_message(state, state.volume_by_id(id)?, &report)));
        Ok(shown.ok_or(Rejection::NoSuchVolumeId(id))?)
    }

    /// The same for several.
    pub async fn volumes_by_id(&self, ids: &[VolumeId]) -> Result<Vec<messages::Volume>, Refusal> {
        let (report, state) = (self.data_plane.report().await?, self.core.state());
        let record = |id: &VolumeId| state.volume_by_id(*id).ok_or(Rejection::NoSuchVolumeId(*id));
        ids.iter().map(|id| Ok(self.volume_message(&state, record(id)?, &report))).collect()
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
