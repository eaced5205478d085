//! Compares the node's pool with the control state: reports it to the cluster, and adopts volumes that have no record.
//!
//! Left to others: which copy of a volume is chosen ([`gemel_cluster::state::recovery`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};

use super::attention::Kind;
use super::redundancy::{Advice, LastResort};
use super::{Control, Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::recovery::{IDENTITY_FORMAT, Inventory, StoredVolume, VolumeLabel};
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_node::engine::Request;
use gemel_node::volume_names::list;
use gemel_rpc::management::{self as messages, Attention, Severity};
use gemel_rpc::text::decode;

/// Volumes in the pool that had no record when the pool was reported. `None` before the first report.
pub(super) type FoundVolumes = Option<BTreeMap<VolumeId, StoredVolume>>;

impl Control {
    /// Reports the pool to the cluster, if it has not been reported since startup or a volume in recovery is waiting
    /// for it.
    pub(super) async fn reconcile(&self) -> Result<(), Refusal> {
        let is_first = self.found_volumes().is_none();
        let is_due = self.look(|state| {
            let is_awaited = state.volumes().any(|record| record.awaits_report_of(&self.node));
            state.format() >= IDENTITY_FORMAT && (is_first || is_awaited)
        });
        if is_due && let Some(inventory) = self.engine.ask(Request::Inventory).await? {
            self.report_pool(inventory).await?;
            let labels =
                self.look(|state| state.volumes().map(|record| (record.id, state.label(record))).collect());
            self.engine.ask(|reply| Request::SetLabels(labels, reply)).await?;
        }
        // A volume that is deleted later must not look like a found one.
        self.look(|state| {
            self.found_volumes().iter_mut().for_each(|found| found.retain(|id, _| !state.knows_volume(*id)))
        });
        Ok(())
    }

    pub(super) fn has_reported_pool(&self) -> bool {
        self.found_volumes().is_some()
    }

    pub(super) async fn report_pool(&self, mut inventory: Inventory) -> Result<(), Refusal> {
        let is_first = self.found_volumes().is_none();
        inventory.is_rolled_back &= is_first;
        // This node's copy of the state may be stale. After one round through the log it is current.
        for _ in 0..2 {
            let report = self.look(|state| state.pool_report(&self.node, &inventory));
            let reported: Vec<VolumeId> =
                self.look(|state| state.copies_to_report(&self.node, &inventory).into_keys().collect());
            let epochs = |state: &ControlState| -> Vec<_> {
                reported.iter().map(|id| state.volume_by_id(*id).map(|record| record.epoch)).collect()
            };
            let before = self.look(epochs);
            self.machine.apply(vec![report]).await?;
            if self.machine.quorum().is_none() && before != self.look(epochs) {
                let message = message!("volume-records-recovered", count = reported.len());
                self.events.log_warning("volumes-recovered", message, &[]);
            }
            inventory.is_rolled_back = false;
            if self.look(|state| state.copies_to_report(&self.node, &inventory).is_empty()) {
                break;
            }
        }
        if is_first {
            self.look(|state| inventory.volumes.retain(|id, _| !state.knows_volume(*id)));
            *self.found_volumes() = Some(inventory.volumes);
            if let Some(alert) = self.look(|state| self.found_volumes_alert(state)) {
                self.events.log_warning("volumes-found", decode(&alert.message, &alert.message_text), &[]);
            }
        }
        Ok(())
    }

    /// Recreates the records of volumes found in this node's pool, with their data and snapshots: the named volume, or
    /// all.
    pub async fn adopt_volumes(
        &self,
        request: messages::AdoptVolumesRequest,
    ) -> Result<messages::ListVolumesResponse, Refusal> {
        let mut opened = self.change_lock().await;
        let adoptions = self.look(|state| self.plan_adoption(state, &request))?;
        let names: Vec<VolumeName> = adoptions.iter().map(|(_, label)| label.name.clone()).collect();
        let adopt = |(volume, label)| Command::AdoptVolume { volume, label, primary: self.node.clone() };
        let commands: Vec<Command> = adoptions.into_iter().map(adopt).collect();
        self.machine.check_all(commands.clone())?;
        self.check_volume_limit(names.len())?;
        let namesakes =
            names.iter().map(|name| self.deleted_namesake(name)).collect::<Result<Vec<_>, _>>()?;
        self.machine.apply(commands).await?;
        self.reconcile().await?;
        let mut volumes = Vec::new();
        for (name, namesake) in names.into_iter().zip(namesakes) {
            self.announce_new_name(namesake, &name).await?;
            self.serve_adopted(&name, &mut opened).await?;
            let message = message!("volume-adopted", volume = name);
            self.events.log_info("volume-adopted", message, &[("volume", name.to_string())]);
            self.warn_of_former_replica(&name).await;
            volumes.push(self.volume(name.as_str()).await?);
        }
        Ok(messages::ListVolumesResponse { volumes })
    }

    async fn serve_adopted(&self, name: &VolumeName, opened: &mut BTreeSet<VolumeId>) -> Result<(), Refusal> {
        let Some(spec) = self.volume_specs().into_iter().find(|spec| spec.name == name.as_str()) else {
            // A mirrored volume is served once the other node has reported its pool. If that node is down, the status
            // says so.
            if self.look(|state| state.nodes().all(|(node, _)| self.is_reachable(node))) {
                self.wait_for_volume(name, |record| record.recovery.is_none() && record.proposer_life != 0)
                    .await;
            }
            return Ok(());
        };
        let id = spec.id;
        self.engine.ask(|reply| Request::OpenVolume(spec, reply)).await?;
        opened.insert(id);
        Ok(())
    }

    /// The labels under which the requested volumes will be recorded, origins before their clones.
    fn plan_adoption(
        &self,
        state: &ControlState,
        request: &messages::AdoptVolumesRequest,
    ) -> Result<Vec<(VolumeId, VolumeLabel)>, Refusal> {
        let found = self.unadopted(state);
        let is_wanted = |(id, stored): &&(VolumeId, StoredVolume)| {
            request.name.is_empty() || name_of(*id, stored) == request.name
        };
        let wanted: Vec<_> = found.iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            let message = match request.name.as_str() {
                "" => message!("adopt-nothing-found", node = self.node),
                volume => message!("adopt-volume-not-found", node = self.node, volume),
            };
            return Err(Refusal::NotFound(message.into()));
        }
        if wanted.len() > 1 && (!request.new_name.is_empty() || request.size_bytes > 0) {
            return Err(Refusal::Invalid(message!("adopt-options-need-one-volume").into()));
        }
        let mut adoptions: Vec<(VolumeId, VolumeLabel)> = Vec::new();
        for (id, stored) in wanted {
            let name = name_of(*id, stored);
            let is_adopted = |origin: VolumeId| {
                state.volume_by_id(origin).is_some() || adoptions.iter().any(|(id, _)| *id == origin)
            };
            if stored.copy.origin.as_ref().is_some_and(|origin| !is_adopted(origin.volume)) {
                return Err(Refusal::Impossible(message!("adopt-origin-first", volume = name).into()));
            }
            let mut label =
                stored.label.clone().map_or_else(|| new_label(state, *id, stored, request.size_bytes), Ok)?;
            label.size_bytes = label.size_bytes.max(request.size_bytes);
            if !request.new_name.is_empty() {
                label.name = request.new_name.parse()?;
            }
            if state.volume(&label.name).is_some() {
                return Err(Refusal::Exists(
                    message!("adopt-name-taken", taken = label.name, volume = name).into(),
                ));
            }
            if self.machine.quorum().is_none() {
                if stored.copy.is_partial {
                    return Err(Refusal::Impossible(message!("adopt-copy-incomplete", volume = name).into()));
                }
                label.redundancy = Redundancy::Local;
            }
            adoptions.push((*id, label));
        }
        Ok(adoptions)
    }

    /// The alert for volumes in the pool that have no record.
    pub(super) fn found_volumes_alert(&self, state: &ControlState) -> Option<Attention> {
        let names: Vec<String> =
            self.unadopted(state).iter().map(|(id, stored)| name_of(*id, stored)).collect();
        let node = &self.node;
        let message = message!("status-volumes-found", node, volumes = list(&names));
        let action = message!("action-adopt-volumes", node);
        let item = Kind::VolumesFound.item(Severity::Warning, "", message, action);
        (!names.is_empty()).then(|| Attention { node: node.to_string(), ..item })
    }

    fn unadopted(&self, state: &ControlState) -> Vec<(VolumeId, StoredVolume)> {
        let found = self.found_volumes().clone().unwrap_or_default();
        found.into_iter().filter(|(id, _)| !state.knows_volume(*id)).collect()
    }

    fn found_volumes(&self) -> MutexGuard<'_, FoundVolumes> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a volume in recovery is offline, and what to do.
pub(super) fn why_in_recovery(state: &ControlState, record: &VolumeRecord) -> Advice {
    match state.nodes().map(|(name, _)| name).find(|node| record.awaits_report_of(node)) {
        Some(node) => Advice {
            problem: message!("offline-awaiting-pool-report", node),
            action: message!("action-start-node-with-disks", node),
            last_resort: Some(LastResort::UseOtherCopy),
        },
        None => Advice {
            problem: message!("offline-no-complete-copy"),
            action: message!("action-reconnect-volume-disks"),
            last_resort: Some(LastResort::UseIncompleteCopy),
        },
    }
}

fn name_of(id: VolumeId, stored: &StoredVolume) -> String {
    stored.label.as_ref().map_or_else(|| format!("volume-{}", id.0), |label| label.name.to_string())
}

/// A label for a volume that was written by a release without labels.
fn new_label(
    state: &ControlState,
    id: VolumeId,
    stored: &StoredVolume,
    size_bytes: u64,
) -> Result<VolumeLabel, Refusal> {
    let name = name_of(id, stored);
    if size_bytes == 0 {
        return Err(Refusal::Invalid(message!("adopt-size-required", volume = name).into()));
    }
    Ok(VolumeLabel {
        name: name.parse()?,
        uuid: state.derived_uuid(id),
        created_unix_ms: now_ms(),
        size_bytes,
        sector: SectorSize::Emulated512,
        redundancy: if stored.is_replica { Redundancy::Mirrored } else { Redundancy::Local },
        revision: 0,
        origin: None,
        target: None,
    })
}
