//! Commands for volumes: create, resize, rename and list.

mod adoption;
pub(super) mod batch;
pub(super) mod clones;
mod deleted_names;
mod deletion;
mod detach;
pub(super) mod mirroring;
mod placement;
pub(super) mod properties;
pub(crate) mod rebalance;
mod reclaim;
mod resize;
pub(super) mod retained;
mod snapshot_exports;
pub(super) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::core::{Core, clamp};
use super::data_plane::DataPlane;
use super::hosts::Hosts;
use super::identity;
use super::inventory::PoolInventory;
use super::snapshots::Snapshots;
use super::volumes::properties::properties_of;
use super::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{argument, message};
use gemel_model::conditions::quotas::QuotaUse;
use gemel_node::engine::{EngineError, EngineReport, Request, VolumeSpec};
use gemel_node::floating::is_moved_by_new_volume;
use gemel_node::volume_spec::volume_spec;
use gemel_replication::Activities;
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;

/// The cluster's volumes, from creation to purge.
pub struct Volumes {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    hosts: Arc<Hosts>,
    inventory: Arc<PoolInventory>,
    snapshots: Arc<Snapshots>,
    /// For the status of replicated volumes.
    replication_activities: Activities,
    /// Whether floating addresses are configured.
    has_floating: bool,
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
        replication_activities: Activities,
        has_floating: bool,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            hosts: hosts.clone(),
            inventory: inventory.clone(),
            snapshots: snapshots.clone(),
            replication_activities,
            has_floating,
            opened: Mutex::default(),
            open_failures: Mutex::default(),
        }
    }

    /// Creates a volume and serves it. `peer` is the other node's pool, which a space reservation needs.
    pub async fn create_volume(
        &self,
        request: messages::CreateVolumeRequest,
        peer: Option<messages::Pool>,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let sector_bytes = if request.sector_bytes == 0 { 512 } else { request.sector_bytes };
        let physical_bytes =
            if request.physical_sector_bytes == 0 { 4096 } else { request.physical_sector_bytes };
        let sector = SectorSize::new(sector_bytes, physical_bytes)
            .map_err(|error| Refusal::Invalid(argument!(error)))?;
        if request.local && request.mirrored == Some(true) {
            return Err(Refusal::Invalid(message!(
                "request-fields-conflict",
                one = "local",
                other = "mirrored"
            )));
        }
        let is_mirrored = request.mirrored.unwrap_or(self.core.quorum().is_some() && !request.local);
        let redundancy = if is_mirrored { Redundancy::Mirrored } else { Redundancy::Local };
        let primary = self.primary_for_new(&request.primary, is_mirrored)?;
        let (size_bytes, properties) = (request.size_bytes, properties_of(&request));
        let _change_lock = self.core.change_lock().await;
        if let Some(known) = self.core.state().volume(&name).cloned().filter(|_| request.if_not_exists) {
            if (known.size_bytes, known.sector, known.redundancy) != (size_bytes, sector, redundancy) {
                return Err(Refusal::Exists(message!("volume-exists-with-other-properties", volume = name)));
            }
            let settings =
                self.plan_properties(&name, &properties, (Some(&known), is_mirrored), peer).await?;
            self.core.check_all(settings.clone())?;
            self.core.apply_together(settings).await?;
            self.data_plane.catch_up().await?;
            return self.volume(name.as_str()).await;
        }
        // The new volume's ID must differ from that of every volume in the pool.
        self.inventory.reconcile().await?;
        let create = Command::CreateVolume {
            name: name.clone(),
            size_bytes,
            sector,
            redundancy,
            primary,
            created_unix_ms: now_ms(),
        };
        let mut commands = vec![create];
        commands.extend(self.plan_properties(&name, &properties, (None, is_mirrored), peer).await?);
        self.core.check_all(commands.clone())?;
        self.create_with(&name, is_mirrored, self.core.apply_together(commands)).await?;
        let size = show_size(size_bytes);
        let message = match is_mirrored {
            true => message!("mirrored-volume-created", volume = name, size),
            false => message!("local-volume-created", volume = name, size),
        };
        self.core.events.log_info("volume-created", message, &[]);
        self.volume(name.as_str()).await
    }

    /// The node that serves a new volume, given the one that a request names.
    pub(super) fn primary_for_new(&self, given: &str, is_mirrored: bool) -> Result<NodeName, Refusal> {
        let primary = match given {
            "" if is_mirrored => self.core.look(|state| self.less_busy_node(state)),
            "" => self.core.node.clone(),
            given => given.parse()?,
        };
        if !is_mirrored && primary != self.core.node {
            return Err(Refusal::Elsewhere(message!("local-volume-on-wrong-node", node = primary)));
        }
        Ok(primary)
    }

    /// Has `recording` add a volume to the control state, and serves it. The caller holds the change lock.
    pub(super) async fn create_with<T>(
        &self,
        name: &VolumeName,
        is_mirrored: bool,
        recording: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<(), Refusal> {
        let namesake = self.deleted_namesake(name);
        recording.await?;
        self.report_new_name(namesake, name);
        self.serve_new(name, is_mirrored).await?;
        self.data_plane.store_labels(Vec::from_iter(namesake)).await
    }

    /// Brings a newly created volume online. The caller holds the change lock.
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
        // In this order, because a deleted volume may have given up its target name. Both are queued before the first wait: on
        // a single node, nothing else would open the volume if the call were cancelled.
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
        self.data_plane.ask(|reply| Request::OpenVolume(spec, reply)).await?;
        self.opened.lock().insert(id);
        Ok(())
    }

    /// Opens the local volumes of a node in a pair that are not open yet. `reported` has the last error of each, which is not
    /// reported again. The caller holds the change lock.
    pub(super) async fn open_local_volumes(&self) {
        let state = self.core.state();
        self.opened
            .lock()
            .retain(|id| state.volume_by_id(*id).is_none_or(|record| record.redundancy == Redundancy::Local));
        for spec in self.core.volume_specs().into_iter().filter(|spec| !self.opened.lock().contains(&spec.id))
        {
            let (id, name) = (spec.id, spec.name.clone());
            match self.open_local(spec).await {
                Ok(()) => {
                    self.open_failures.lock().remove(&id);
                    tracing::info!(volume = name, "volume is online");
                }
                Err(error) => {
                    let text = error.to_string();
                    if self.open_failures.lock().insert(id, text.clone()).as_ref() != Some(&text) {
                        let message = message!("local-volume-open-failed", volume = name, error);
                        self.core.events.log_error("volume-offline", message, &[]);
                    }
                }
            }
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

    /// The reachable node that is the primary of the fewest volumes, unless the floating addresses would then move to it.
    fn less_busy_node(&self, state: &ControlState) -> NodeName {
        let load = |node: &NodeName| state.live_volumes().filter(|record| record.primary == *node).count();
        let nodes =
            state.nodes().filter(|(name, node)| !node.is_in_maintenance && self.core.is_reachable(name));
        let nodes = nodes.map(|(name, _)| name);
        let moves = |node: &NodeName| self.has_floating && is_moved_by_new_volume(state, node);
        nodes.min_by_key(|name| (moves(name), load(name))).cloned().unwrap_or_else(|| self.core.node.clone())
    }

    /// Renames a volume that this node serves.
    pub async fn rename_volume(
        &self,
        request: messages::RenameVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let (name, new_name): (VolumeName, VolumeName) = (request.name.parse()?, request.new_name.parse()?);
        let _change_lock = self.core.change_lock().await;
        let (id, _) = self.core.find(&name)?;
        if self.core.state().volume_by_id(id).is_some_and(|record| record.import.is_some()) {
            return Err(Rejection::OtherImport(name).into());
        }
        let namesake = self.deleted_namesake(&new_name);
        let rename = Command::RenameVolume { name: name.clone(), new_name: new_name.clone() };
        if self.core.change(rename).await? {
            let message = message!("volume-renamed", volume = name, new_name);
            self.core.events.log_info("volume-renamed", message, &[("volume", new_name.to_string())]);
            self.report_new_name(namesake, &new_name);
            self.data_plane.store_labels(namesake.into_iter().chain([id]).collect()).await?;
        }
        self.volume(new_name.as_str()).await
    }

    /// A volume's name, target name and WWID, without asking the data plane.
    pub fn volume_identity(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let record = self.core.record_of(&name.parse()?)?;
        Ok(messages::Volume { name: name.to_owned(), ..self.core.look(|state| identity(state, &record)) })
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

    async fn volume_by_id(&self, id: VolumeId) -> Result<messages::Volume, Refusal> {
        let report = self.data_plane.ask(|reply| Request::ReportVolume(id, reply)).await?;
        let shown =
            self.core.look(|state| Some(self.volume_message(state, state.volume_by_id(id)?, &report)));
        Ok(shown.ok_or(Rejection::NoSuchVolumeId(id))?)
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
