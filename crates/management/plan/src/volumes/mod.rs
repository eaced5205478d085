//! Volumes: creating, resizing, renaming, undeleting, purging and detaching them.

pub mod adoption;
pub mod clones;
pub mod deletion;
pub mod import;
pub mod mirroring;
pub mod placement;
mod protection;
pub mod rebalance;
pub mod settings;

use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::deletion::RETIRED_LABEL;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, argument, message};
use gemel_model::impact::{Effect, Purpose};

use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_seconds;

/// A volume that hosts must be able to use before the call is answered.
pub struct NewVolume {
    pub id: VolumeId,
    /// False if it has existed before.
    pub is_created: bool,
}

/// The pool has to free a volume before the call is answered.
pub struct Purged;

/// The same request for several volumes.
#[derive(Clone, Debug)]
pub struct Together<C>(pub Vec<C>);

/// The outcomes of [`Together`], in its order.
pub struct Outcomes<C: Planner>(pub Vec<C::Outcome>);

/// The call answers with the allocation of this volume.
pub struct Formatted(pub VolumeName);

/// A verification to start or to cancel.
pub struct Verify {
    pub record: std::sync::Arc<VolumeRecord>,
    pub is_cancelled: bool,
    pub is_background: bool,
}

impl Planner for messages::CreateVolumeRequest {
    // With `if_not_exists`, it changes the settings of an existing volume.
    const PURPOSE: Purpose = messages::SetVolumeRequest::PURPOSE;
    type Outcome = NewVolume;

    fn plan(&self, plan: &mut Plan) -> Result<NewVolume, Refusal> {
        let (name, size_bytes): (VolumeName, _) = (self.name.parse()?, self.size_bytes);
        let sector_bytes = if self.sector_bytes == 0 { 512 } else { self.sector_bytes };
        let physical_bytes = if self.physical_sector_bytes == 0 { 4096 } else { self.physical_sector_bytes };
        let sector = SectorSize::new(sector_bytes, physical_bytes)
            .map_err(|error| Refusal::Invalid(argument!(error)))?;
        if self.local && self.mirrored == Some(true) {
            return Err(conflict("local", "mirrored"));
        }
        let is_mirrored = self.mirrored.unwrap_or(plan.node.is_in_pair && !self.local);
        let redundancy = if is_mirrored { Redundancy::Mirrored } else { Redundancy::Local };
        let primary = placement::primary_for_new(plan, &self.primary, is_mirrored)?;
        let settings =
            messages::SetVolumeRequest { name: self.name.clone(), ..settings::properties_of(self) };
        if let Some(known) = plan.volume(&self.name).ok().filter(|_| self.if_not_exists) {
            if (known.size_bytes, known.sector, known.redundancy) != (size_bytes, sector, redundancy) {
                return Err(Refusal::Exists(message!("volume-exists-with-other-properties", volume = name)));
            }
            settings::change(plan, &known, &settings)?;
            return Ok(NewVolume { id: known.id, is_created: false });
        }
        plan.await_inventory()?;
        let created_unix_ms = plan.facts.now_ms;
        let create = Command::CreateVolume {
            name: name.clone(),
            size_bytes,
            sector,
            redundancy,
            primary,
            created_unix_ms,
        };
        take_name(plan, &name, create)?;
        let record = plan.volume(&self.name)?;
        settings::initialize(plan, &record, &settings)?;
        let size = show_size(size_bytes);
        let message = match is_mirrored {
            true => message!("mirrored-volume-created", volume = name, size),
            false => message!("local-volume-created", volume = name, size),
        };
        plan.log("volume-created", message);
        Ok(NewVolume { id: record.id, is_created: true })
    }
}

impl Planner for messages::ResizeVolumeRequest {
    const PURPOSE: Purpose = Purpose::to(&[Effect::Data]);
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let record = plan.served_volume(&self.name)?;
        let size_bytes = match (self.size_bytes, self.add_bytes) {
            (size_bytes, 0) => size_bytes,
            (0, add_bytes) => record.size_bytes.saturating_add(add_bytes),
            _ => return Err(conflict("size_bytes", "add_bytes")),
        };
        let is_shrink = self.shrink && size_bytes < record.size_bytes;
        plan.state().check_act(&record, if is_shrink { Act::Shrink } else { Act::Grow })?;
        resize(plan, &self.name, size_bytes, self.shrink)
    }
}

impl Planner for messages::RenameVolumeRequest {
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let new_name: VolumeName = self.new_name.parse()?;
        let record = plan.served_volume(&self.name)?;
        let name = plan.key(&record.name)?;
        plan.state().check_act(&record, Act::Rename)?;
        if take_name(plan, &new_name, Command::RenameVolume { name, new_name: new_name.clone() })? {
            let message = message!("volume-renamed", volume = record.name, new_name);
            plan.log("volume-renamed", message).with("volume", new_name);
            plan.await_pool(record.id);
        }
        Ok(record.id)
    }
}

impl Planner for messages::UndeleteVolumeRequest {
    const PURPOSE: Purpose = Purpose::ASSIGNS;
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let volume: VolumeName = self.name.parse()?;
        let state = plan.state();
        // The command refuses a name that no deleted volume has.
        let key =
            state.deleted_volume(&volume).map_or_else(|| volume.clone().into(), |record| state.key(record));
        plan.apply(Command::UndeleteVolume { name: key.clone() })?;
        let record = plan.volume(&self.name)?;
        if record.is_retired() {
            let labels = [(RETIRED_LABEL.to_owned(), String::new())].into();
            plan.apply(Command::DescribeVolume { volume: key, description: None, labels })?;
        }
        plan.log("volume-undeleted", message!("volume-undeleted", volume)).with("volume", volume);
        plan.await_pool(record.id);
        Ok(record.id)
    }
}

impl Planner for messages::PurgeVolumeRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = Purged;

    fn plan(&self, plan: &mut Plan) -> Result<Purged, Refusal> {
        let (volume, state): (VolumeName, _) = (self.name.parse()?, plan.state());
        let record =
            state.deleted_volume(&volume).ok_or_else(|| Rejection::NoDeletedVolume(volume.clone()))?;
        let obstacle = if let Some(until_ms) = record.retained().and_then(|kept| kept.protected_until_ms) {
            message!("deleted-volume-protected", volume, until = show_seconds(until_ms))
        } else if let Some(clone) = state.descendant_in_use(record.id) {
            message!("deleted-volume-needed", volume, clone = clone.name)
        } else if state.may_be_needed(record.id) {
            message!("deleted-volume-may-be-needed", volume)
        } else {
            return purge(plan, record, &message!("purge-reason-request"));
        };
        Err(Refusal::Impossible(obstacle))
    }
}

impl<C: Planner> Planner for Together<C> {
    const PURPOSE: Purpose = C::PURPOSE;
    const CHANGES_ACCESS: bool = C::CHANGES_ACCESS;
    type Outcome = Outcomes<C>;

    fn plan(&self, plan: &mut Plan) -> Result<Outcomes<C>, Refusal> {
        C::plan_all(&self.0, plan).map(Outcomes)
    }
}

impl Planner for messages::SetFormattingRequest {
    type Outcome = Formatted;

    fn plan(&self, plan: &mut Plan) -> Result<Formatted, Refusal> {
        let volume = plan.served_volume(&self.name)?.name.clone();
        let owner = || format!("host:{}", self.host.trim_start_matches("host:")).parse();
        let owner = (!self.host.is_empty()).then(owner).transpose()?;
        match owner.is_some().then(|| plan.allocation(volume.clone())).transpose()? {
            Some(messages::Allocation { formatting: true, .. }) => plan.confirm_state(),
            Some(messages::Allocation { blank: false, .. }) => {
                return Err(Refusal::Impossible(message!("volume-not-blank", volume)));
            }
            _ => {
                let volume = plan.key(&volume)?;
                plan.apply(Command::Hosts(HostCommand::SetFormatting { volume, owner }))?;
            }
        }
        Ok(Formatted(volume))
    }
}

impl Planner for messages::VerifyVolumeRequest {
    const IS_ORDERED: bool = false;
    type Outcome = Verify;

    fn plan(&self, plan: &mut Plan) -> Result<Verify, Refusal> {
        let record = plan.volume(&self.name)?;
        // Only one in the background may have to wait from the start.
        match gemel_jobs::verification::obstacle(&plan.state(), &record) {
            Some(wait) if !self.cancel && !self.background => return Err(Refusal::Impossible(wait.reason)),
            _ => plan.act(None),
        }
        Ok(Verify { record, is_cancelled: self.cancel, is_background: self.background })
    }
}

impl Planner for messages::DetachCloneRequest {
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let record = plan.volume(&self.name)?;
        let volume = &record.name;
        if record.is_snapshot_export {
            return Err(Refusal::Impossible(message!("snapshot-export-not-detachable", volume)));
        }
        if plan.apply(Command::SetDetaching { volume: plan.key(volume)?, is_on: !self.cancel })? {
            let message = match self.cancel {
                true => message!("clone-detach-cancelled", volume),
                false => message!("clone-detach-started", volume),
            };
            plan.log("clone-detach", message).with("volume", volume);
        }
        Ok(record.id)
    }
}

/// Changes the size of a volume that this node serves, which may be a replica.
///
/// # Errors
/// If the size is invalid, or smaller without `may_shrink`.
pub fn resize(plan: &mut Plan, name: &str, size_bytes: u64, may_shrink: bool) -> Result<VolumeId, Refusal> {
    let record = plan.served_volume(name)?;
    if plan.apply(Command::ResizeVolume { name: plan.key(&record.name)?, size_bytes, may_shrink })? {
        let (from, to) = (show_size(record.size_bytes), show_size(size_bytes));
        plan.log("volume-resized", message!("volume-resized", volume = name, from, to));
    }
    if size_bytes > record.size_bytes {
        plan.clear_beyond_end(record.id, size_bytes, record.epoch)?;
    }
    // Also without a change: this may repeat a request that was interrupted.
    plan.await_pool(record.id);
    Ok(record.id)
}

/// Purges a volume, unless it has been undeleted since this record was read.
///
/// # Errors
/// If it is still needed.
pub fn purge(plan: &mut Plan, record: &VolumeRecord, reason: &Message) -> Result<Purged, Refusal> {
    let (volume, deleted_unix_ms) = (&record.name, record.deleted_unix_ms().unwrap_or_default());
    if plan.apply(Command::PurgeDeletedVolume { volume: record.id, deleted_unix_ms })? {
        plan.log("volume-purged", message!("volume-purged", volume, reason)).with("volume", volume);
    }
    Ok(Purged)
}

/// The fields of a volume's message by which hosts know it.
pub fn identity(state: &ControlState, record: &VolumeRecord) -> messages::Volume {
    let digits = hex::encode(gemel_scsi::identity::naa(state.volume_uuid(record).0));
    // Multipath prefixes the designator's type, which is 3 for NAA.
    let (wwid, naa) = (format!("3{digits}"), format!("naa.{digits}"));
    messages::Volume { target: state.target_of(record), wwid, naa, ..messages::Volume::default() }
}

/// The mirrored volumes whose data hosts can read.
pub fn mirrored(state: &ControlState) -> impl Iterator<Item = &VolumeRecord> {
    state.volumes_in_use().filter(|record| record.redundancy == Redundancy::Mirrored)
}

/// Whether a node stores the volume.
pub fn has_copy(record: &VolumeRecord, node: &gemel_cluster::name::NodeName) -> bool {
    record.redundancy == Redundancy::Mirrored || record.primary == *node
}

/// Adds a command that gives a volume this name. A deleted volume that has it is renamed, so that it can still be restored.
pub(crate) fn take_name(plan: &mut Plan, name: &VolumeName, command: Command) -> Result<bool, Refusal> {
    let namesake = plan.state().deleted_volume(name).map(|record| record.id);
    let is_changed = plan.apply(command)?;
    let state = plan.state();
    if let Some(renamed) = namesake.and_then(|id| state.volume_by_id(id)) {
        let message = message!("deleted-volume-renamed", volume = name, new_name = renamed.name);
        plan.log("volume-renamed", message).with("volume", &renamed.name);
        plan.await_pool(renamed.id);
    }
    Ok(is_changed)
}

fn conflict(one: &str, other: &str) -> Refusal {
    Refusal::Invalid(message!("request-fields-conflict", one, other))
}
