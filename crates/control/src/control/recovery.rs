//! Compares the node's pool with the control state: reports it to the cluster, and adopts volumes that have no record.
//!
//! Left to others: which copy of a volume is chosen ([`gemel_cluster::state::recovery`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};

use super::attention::Kind;
use super::{Control, Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::recovery::{IDENTITY_FORMAT, Inventory, StoredVolume, VolumeLabel};
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_node::engine::Request;
use gemel_node::volume_names::list;
use gemel_rpc::management::{self as messages, Attention, Severity};

/// Volumes in the pool that had no record when the pool was reported; none until then.
pub(super) type FoundVolumes = Option<BTreeMap<VolumeId, StoredVolume>>;

impl Control {
    /// Reports the pool, if that was not done since the start or a volume in recovery waits for it.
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

    pub(super) async fn report_pool(&self, mut inventory: Inventory) -> Result<(), Refusal> {
        let is_first = self.found_volumes().is_none();
        inventory.is_rolled_back &= is_first;
        // What this node knew before may have been old. After one round through the log it is current.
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
                let message = format!(
                    "the records of {} volumes were brought up to date from the pool",
                    reported.len()
                );
                self.events.warning("volumes-recovered", message, &[]);
            }
            inventory.is_rolled_back = false;
            if self.look(|state| state.copies_to_report(&self.node, &inventory).is_empty()) {
                break;
            }
        }
        if is_first {
            self.look(|state| inventory.volumes.retain(|id, _| !state.knows_volume(*id)));
            *self.found_volumes() = Some(inventory.volumes);
            if let Some(alert) = self.look(|state| self.attention_to_found_volumes(state)) {
                self.events.warning("volumes-found", alert.message, &[]);
            }
        }
        Ok(())
    }

    /// Puts volumes of this node's pool on record again, with their data and snapshots: the named one, or all.
    pub async fn adopt_volumes(
        &self,
        request: messages::AdoptVolumesRequest,
    ) -> Result<messages::ListVolumesResponse, Refusal> {
        let mut opened = self.turn().await;
        let adoptions = self.look(|state| self.plan_adoption(state, &request))?;
        let names: Vec<VolumeName> = adoptions.iter().map(|(_, label)| label.name.clone()).collect();
        let adopt = |(volume, label)| Command::AdoptVolume { volume, label, primary: self.node.clone() };
        let commands: Vec<Command> = adoptions.into_iter().map(adopt).collect();
        self.machine.check_all(commands.clone())?;
        self.machine.apply(commands).await?;
        self.reconcile().await?;
        let mut volumes = Vec::new();
        for name in names {
            self.serve_adopted(&name, &mut opened).await?;
            let message =
                format!("volume {name} was adopted. No host has access yet: gemel access allow {name} IQN");
            self.events.info("volume-adopted", message, &[("volume", name.to_string())]);
            volumes.push(self.volume(name.as_str()).await?);
        }
        Ok(messages::ListVolumesResponse { volumes })
    }

    async fn serve_adopted(&self, name: &VolumeName, opened: &mut BTreeSet<VolumeId>) -> Result<(), Refusal> {
        let Some(spec) = self.volume_specs().into_iter().find(|spec| spec.name == name.as_str()) else {
            // A mirrored one is served when the other node has reported. If that is away, status says so.
            if self.look(|state| state.nodes().all(|(node, _)| self.is_reachable(node))) {
                self.volume_becomes(name, |record| record.recovery.is_none() && record.proposer_life != 0)
                    .await;
            }
            return Ok(());
        };
        let id = spec.id;
        self.engine.ask(|reply| Request::OpenVolume(spec, reply)).await?;
        opened.insert(id);
        Ok(())
    }

    /// The labels under which the wanted volumes go on record, origins before their clones.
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
            let which = if request.name.is_empty() { String::new() } else { format!(" {}", request.name) };
            let text = format!(
                "the pool of node {} has no volume{which} without a record: `gemel status` lists those",
                self.node
            );
            return Err(Refusal::NotFound(text));
        }
        if wanted.len() > 1 && (!request.new_name.is_empty() || request.size_bytes > 0) {
            return Err(Refusal::Invalid("a new name or a size is for one volume: name it".to_owned()));
        }
        let mut adoptions: Vec<(VolumeId, VolumeLabel)> = Vec::new();
        for (id, stored) in wanted {
            let name = name_of(*id, stored);
            let is_adopted = |origin: VolumeId| {
                state.volume_by_id(origin).is_some() || adoptions.iter().any(|(id, _)| *id == origin)
            };
            if stored.copy.origin.as_ref().is_some_and(|origin| !is_adopted(origin.volume)) {
                return Err(Refusal::Impossible(format!(
                    "volume {name} is a clone: adopt its origin first, or all at once"
                )));
            }
            let mut label =
                stored.label.clone().map_or_else(|| new_label(state, *id, stored, request.size_bytes), Ok)?;
            label.size_bytes = label.size_bytes.max(request.size_bytes);
            if !request.new_name.is_empty() {
                label.name = request.new_name.parse()?;
            }
            if state.volume(&label.name).is_some() {
                let text = format!(
                    "there is a volume {} already: gemel volume adopt {name} --as NEW-NAME",
                    label.name
                );
                return Err(Refusal::Exists(text));
            }
            if self.machine.quorum().is_none() {
                if stored.copy.is_partial {
                    return Err(Refusal::Impossible(format!(
                        "this copy of volume {name} is incomplete: its resync did not finish"
                    )));
                }
                label.redundancy = Redundancy::Local;
            }
            adoptions.push((*id, label));
        }
        Ok(adoptions)
    }

    /// That the pool holds volumes without a record.
    pub(super) fn attention_to_found_volumes(&self, state: &ControlState) -> Option<Attention> {
        let names: Vec<String> =
            self.unadopted(state).iter().map(|(id, stored)| name_of(*id, stored)).collect();
        let node = &self.node;
        let message = format!(
            "the pool of node {node} holds {}, missing from the cluster's records: the state directory was lost, or restored \
             from an older backup",
            list(&names)
        );
        let action = format!(
            "gemel volume adopt --node {node}; then allow the hosts again, and delete what is not needed"
        );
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

/// Why a volume in recovery is not served, and what to do.
pub(super) fn why_in_recovery(state: &ControlState, record: &VolumeRecord) -> (String, String) {
    let force = "gemel force primary {first} --on NODE";
    match state.nodes().map(|(name, _)| name).find(|node| record.awaits_report_of(node)) {
        Some(node) => (
            format!("the records were restored, and node {node} has not said yet what its pool holds"),
            format!(
                "start node {node} with its disks. Only if those are permanently lost, use the other node's copy: {force}"
            ),
        ),
        None => (
            "the records were restored, and no pool holds a complete copy".to_owned(),
            format!("bring back the disks that held it, or use an incomplete copy: {force}"),
        ),
    }
}

fn name_of(id: VolumeId, stored: &StoredVolume) -> String {
    stored.label.as_ref().map_or_else(|| format!("volume-{}", id.0), |label| label.name.to_string())
}

/// A label for a volume that a release without labels wrote.
fn new_label(
    state: &ControlState,
    id: VolumeId,
    stored: &StoredVolume,
    size_bytes: u64,
) -> Result<VolumeLabel, Refusal> {
    let name = name_of(id, stored);
    if size_bytes == 0 {
        return Err(Refusal::Invalid(format!(
            "the pool does not know the size of {name}. Give at least what it was: gemel volume adopt {name} --size 100G --as NAME"
        )));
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
    })
}
