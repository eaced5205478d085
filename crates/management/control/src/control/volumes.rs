//! Commands for volumes: create, move, resize, rename and list.

use std::collections::BTreeSet;

use super::properties::properties_of;
use super::{Control, Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::limits::VolumeLimits;
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Outcome, Rejection};
use gemel_message::{argument, message};
use gemel_node::engine::{EngineError, EngineReport, Request};
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;
use gemel_scsi::rate_limit::RateLimits;
use gemel_store_api::space::SpaceRule;

impl Control {
    /// Creates a volume and serves it. A space reservation is refused in a pair; see [`Self::create_volume_beside`].
    pub async fn create_volume(
        &self,
        request: messages::CreateVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        self.create_volume_beside(request, None).await
    }

    /// Creates a volume and serves it. `peer` is the other node's pool, which a space reservation needs.
    pub async fn create_volume_beside(
        &self,
        request: messages::CreateVolumeRequest,
        peer: Option<messages::Pool>,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let sector_bytes = if request.sector_bytes == 0 { 512 } else { request.sector_bytes };
        let physical_bytes =
            if request.physical_sector_bytes == 0 { 4096 } else { request.physical_sector_bytes };
        let sector = SectorSize::new(sector_bytes, physical_bytes)
            .map_err(|error| Refusal::Invalid(argument!(error).into()))?;
        if request.local && request.mirrored == Some(true) {
            return Err(Refusal::Invalid(
                message!("request-fields-conflict", one = "local", other = "mirrored").into(),
            ));
        }
        let is_mirrored = request.mirrored.unwrap_or(self.machine.quorum().is_some() && !request.local);
        let redundancy = if is_mirrored { Redundancy::Mirrored } else { Redundancy::Local };
        let primary = match request.primary.as_str() {
            "" if is_mirrored => self.machine.read(|state| self.less_busy_node(state)),
            "" => self.node.clone(),
            given => given.parse()?,
        };
        if !is_mirrored && primary != self.node {
            return Err(Refusal::Elsewhere(message!("local-volume-on-wrong-node", node = primary).into()));
        }
        let (size_bytes, properties) = (request.size_bytes, properties_of(&request));
        let mut change_lock = self.change_lock().await;
        if let Some(known) = self.look(|state| state.volume(&name).cloned()).filter(|_| request.if_not_exists)
        {
            if (known.size_bytes, known.sector, known.redundancy) != (size_bytes, sector, redundancy) {
                return Err(Refusal::Exists(
                    message!("volume-exists-with-other-properties", volume = name).into(),
                ));
            }
            let settings =
                self.plan_properties(&name, &properties, (Some(&known), is_mirrored), peer).await?;
            self.machine.check_all(settings.clone())?;
            self.machine.apply(settings).await?;
            self.send_properties(&name).await?;
            return self.volume(name.as_str()).await;
        }
        // The new volume's ID must differ from that of every volume in the pool.
        self.reconcile().await?;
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
        self.machine.check_all(commands.clone())?;
        self.check_volume_limit(1)?;
        let namesake = self.deleted_namesake(&name)?;
        self.machine.apply(commands).await?;
        self.announce_new_name(namesake, &name).await?;
        self.serve_new(&name, is_mirrored, &mut change_lock).await?;
        let size = show_size(size_bytes);
        let message = match is_mirrored {
            true => message!("mirrored-volume-created", volume = name, size),
            false => message!("local-volume-created", volume = name, size),
        };
        self.events.log_info("volume-created", message, &[]);
        self.volume(name.as_str()).await
    }

    /// Brings a newly created volume online.
    pub(super) async fn serve_new(
        &self,
        name: &VolumeName,
        is_mirrored: bool,
        opened: &mut BTreeSet<VolumeId>,
    ) -> Result<(), Refusal> {
        if is_mirrored {
            // Its primary starts to serve it as soon as it sees the record.
            let begun = |record: &VolumeRecord| record.epoch > 0;
            if !self.wait_for_volume(name, begun).await {
                tracing::warn!(%name, "the new volume is not online yet");
            }
            return Ok(());
        }
        let spec =
            self.machine.read(|state| state.volume(name).map(|record| super::machine::spec(state, record)));
        let spec = spec.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        if let Err(error) = self.engine.ask(|reply| Request::OpenVolume(spec, reply)).await {
            // Do not leave a record of a volume that cannot be served.
            let deleted_unix_ms = now_ms();
            let delete = Command::DeleteVolume { name: name.clone(), force: true, deleted_unix_ms };
            self.machine.apply(vec![delete]).await?;
            return Err(error.into());
        }
        opened.extend(self.machine.read(|state| state.volume(name).map(|record| record.id)));
        Ok(())
    }

    /// Moves a mirrored volume to the other node, while hosts use it.
    pub async fn move_volume(
        &self,
        request: messages::MoveVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let to: NodeName = request.to.parse()?;
        let (record, is_known) = self.machine.read(|state| {
            let record = state.volume(&name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
            Ok::<_, Rejection>((record.clone(), state.nodes().any(|(node, _)| *node == to)))
        })?;
        let (id, primary) = (record.id, record.primary);
        if !is_known {
            return Err(Refusal::NotFound(message!("move-node-not-found", node = to).into()));
        }
        if primary == to {
            return self.volume(name.as_str()).await;
        }
        if record.redundancy == Redundancy::Local {
            return Err(Refusal::Impossible(
                message!("move-volume-not-mirrored", volume = name, node = primary).into(),
            ));
        }
        if primary != self.node {
            return Err(Refusal::Elsewhere(
                message!("volume-served-by-other-node", volume = name, node = primary).into(),
            ));
        }
        if record.home.as_ref().is_some_and(|home| *home != to) {
            // Otherwise it would fail back to its home within a minute.
            let command = Command::SetHome { volume: name.clone(), home: Some(to.clone()) };
            self.machine.apply(vec![command]).await?;
        }
        if !self.engine.ask(|reply| Request::HandOver(id, reply)).await? {
            return Err(Refusal::Impossible(
                message!("move-volume-not-in-sync", volume = name, node = to).into(),
            ));
        }
        if !self.wait_for_volume(&name, |record| record.primary == to).await {
            return Err(Refusal::Impossible(message!("move-timed-out", volume = name, node = to).into()));
        }
        self.volume(name.as_str()).await
    }

    /// The node that is the primary of the fewest volumes.
    fn less_busy_node(&self, state: &ControlState) -> NodeName {
        let load = |node: &NodeName| state.live_volumes().filter(|record| record.primary == *node).count();
        let nodes = state.nodes().filter(|(_, node)| !node.is_in_maintenance).map(|(name, _)| name);
        nodes.min_by_key(|name| load(name)).cloned().unwrap_or_else(|| self.node.clone())
    }

    /// Waits, with a timeout, until a volume's record satisfies `is_wanted`. Always false on a single node.
    pub(super) async fn wait_for_volume(
        &self,
        name: &VolumeName,
        is_wanted: impl Fn(&VolumeRecord) -> bool,
    ) -> bool {
        let Some(quorum) = self.machine.quorum() else { return false };
        quorum.state_becomes(PRIMARY_CHANGE_TIMEOUT, |state| state.volume(name).is_some_and(&is_wanted)).await
    }

    /// Changes a volume's size.
    pub async fn resize_volume(
        &self,
        request: messages::ResizeVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        self.check_not_replica(&request.name.parse()?)?;
        self.resize(request).await
    }

    /// Changes the size of any volume, including a replica.
    pub(crate) async fn resize(
        &self,
        request: messages::ResizeVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let _change_lock = self.change_lock().await;
        let (id, before_bytes) = self.find(&name)?;
        let size_bytes = match (request.size_bytes, request.add_bytes) {
            (size_bytes, 0) => size_bytes,
            (0, add_bytes) => before_bytes.saturating_add(add_bytes),
            _ => {
                return Err(Refusal::Invalid(
                    message!("request-fields-conflict", one = "size_bytes", other = "add_bytes").into(),
                ));
            }
        };
        let may_shrink = request.shrink;
        let resize = Command::ResizeVolume { name: name.clone(), size_bytes, may_shrink };
        self.machine.check(resize.clone())?;
        let refusal = |error| match error {
            // The volume is being opened, or closed for a move: the caller should look up its primary again.
            EngineError::NoSuchVolume(_) => {
                Refusal::Elsewhere(message!("volume-temporarily-not-served", volume = name).into())
            }
            error => error.into(),
        };
        if size_bytes >= before_bytes {
            // An earlier shrink may have left data beyond the old end.
            let prepared = self.engine.ask(|reply| Request::PrepareGrowth(id, size_bytes, reply)).await;
            prepared.map_err(refusal)?;
        }
        // Record the size before hosts see it. Writes beyond the recorded size would be lost when the volume is
        // reopened, and after a crash during a shrink the data beyond the new end may be partly gone.
        self.machine.apply(vec![resize]).await.map_err(|error| match error {
            Refusal::Unknown(error) => {
                Refusal::Unknown(message!("resize-outcome-unknown", error, volume = name).into())
            }
            error => error,
        })?;
        self.store_label(id).await?;
        let resized = self.engine.ask(|reply| Request::ResizeVolume(id, size_bytes, reply)).await;
        resized.map_err(refusal)?;
        let (from, to) = (show_size(before_bytes), show_size(size_bytes));
        self.events.log_info("volume-resized", message!("volume-resized", volume = name, from, to), &[]);
        self.volume(name.as_str()).await
    }

    /// Renames a volume that this node serves.
    pub async fn rename_volume(
        &self,
        request: messages::RenameVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let (name, new_name): (VolumeName, VolumeName) = (request.name.parse()?, request.new_name.parse()?);
        let _change_lock = self.change_lock().await;
        let (id, _) = self.find(&name)?;
        if self.look(|state| state.volume_by_id(id).is_some_and(|record| record.import.is_some())) {
            return Err(Rejection::OtherImport(name).into());
        }
        let namesake = self.deleted_namesake(&new_name)?;
        let rename = Command::RenameVolume { name: name.clone(), new_name: new_name.clone() };
        if changed(&self.machine.apply(vec![rename]).await?) {
            let message = message!("volume-renamed", volume = name, new_name);
            self.events.log_info("volume-renamed", message, &[("volume", new_name.to_string())]);
            self.engine.ask(|reply| Request::RenameVolume(id, new_name.to_string(), reply)).await?;
            self.store_label(id).await?;
            self.announce_new_name(namesake, &new_name).await?;
        }
        self.volume(new_name.as_str()).await
    }

    async fn store_label(&self, id: VolumeId) -> Result<(), Refusal> {
        let label = self.look(|state| super::machine::spec(state, state.volume_by_id(id)?).label);
        let labels = Vec::from_iter(label.map(|label| (id, label)));
        Ok(self.engine.ask(|reply| Request::SetLabels(labels, reply)).await?)
    }

    /// A volume's name, target name and WWID, without asking the data plane.
    pub fn volume_identity(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let record = self.record_of(&name.parse()?)?;
        Ok(messages::Volume { name: name.to_owned(), ..self.look(|state| identity(state, &record)) })
    }

    /// The name of the volume that has `text` as its name, WWID or target name. Otherwise `text` itself.
    pub fn volume_name_of(&self, text: &str) -> String {
        self.look(|state| {
            let is_identified = |record: &&VolumeRecord| identity(state, record).is_identified_by(text);
            let named = state.live_volumes().find(|record| record.name.as_str() == text);
            let found = named.or_else(|| state.live_volumes().find(is_identified));
            found.map_or_else(|| text.to_owned(), |record| record.name.to_string())
        })
    }

    /// The node that serves a volume.
    pub fn primary_of(&self, name: &str) -> Option<NodeName> {
        let name: VolumeName = name.parse().ok()?;
        self.machine.read(|state| state.volume(&name).map(|record| record.primary.clone()))
    }

    /// One volume, for a caller that relies on its session count. Waits for the data plane without a timeout.
    pub async fn volume(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let report = self.report().await?;
        self.volume_by(name, &report)
    }

    /// One volume, for read-only callers. Does not wait for a hung data plane.
    pub async fn look_at_volume(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let report = self.report_in_time().await?;
        self.volume_by(name, &report)
    }

    fn volume_by(&self, name: &str, report: &EngineReport) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = name.parse()?;
        self.machine.read(|state| {
            let record = state.volume(&name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
            Ok(self.volume_message(state, record, report))
        })
    }

    /// All volumes, for read-only callers.
    pub async fn volumes(&self) -> Result<Vec<messages::Volume>, Refusal> {
        let report = self.report_in_time().await?;
        Ok(self.machine.read(|state| {
            state.live_volumes().map(|record| self.volume_message(state, record, &report)).collect()
        }))
    }

    /// The ID and size of a volume that this node serves.
    pub(super) fn find(&self, name: &VolumeName) -> Result<(VolumeId, u64), Refusal> {
        self.machine.read(|state| {
            let record = state.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
            if record.primary != self.node {
                let message = message!("volume-served-by-other-node", volume = name, node = record.primary);
                return Err(Refusal::Elsewhere(message.into()));
            }
            Ok((record.id, record.size_bytes))
        })
    }
}

/// The fields of a volume's message by which hosts know it.
pub(super) fn identity(state: &ControlState, record: &VolumeRecord) -> messages::Volume {
    let digits = hex::encode(gemel_scsi::identity::naa(state.volume_uuid(record).0));
    // Multipath prefixes the designator's type, which is 3 for NAA.
    let (wwid, naa) = (format!("3{digits}"), format!("naa.{digits}"));
    messages::Volume { target: state.target_of(record), wwid, naa, ..messages::Volume::default() }
}

/// Timeout for a change of a volume's primary.
const PRIMARY_CHANGE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// A volume's quota and space reservation, in the data plane's form.
pub fn space_rule(limits: VolumeLimits) -> SpaceRule {
    SpaceRule { quota_bytes: limits.quota_bytes, reserved_bytes: limits.reserved_bytes }
}

/// A volume's rate limits, in the data plane's form.
pub fn rate_limits(limits: VolumeLimits) -> RateLimits {
    RateLimits { operations_per_second: limits.iops, bytes_per_second: limits.bytes_per_second }
}

/// Whether idempotent commands changed anything.
pub(super) fn changed(outcomes: &[Outcome]) -> bool {
    outcomes
        .iter()
        .any(|outcome| !matches!(outcome, Outcome::Unchanged | Outcome::OpenToEveryone { is_new: false }))
}
