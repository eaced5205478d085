//! Compares the node's pool with the control state: reports it to the cluster, and remembers the volumes that have no record.
//!
//! Left to others: which copy of a volume is chosen ([`gemel_cluster::state::recovery`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::recovery::{Inventory, StoredVolume, VolumeLabel};
use gemel_cluster::state::volume::{MAX_VOLUME_BYTES, Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_model::conditions::troubles::{Trouble, volumes_found};
use gemel_node::engine::Request;
use gemel_plan::volumes::adoption::name_of;

/// What this node's pool held when it was compared with the control state.
pub struct PoolInventory {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    found: Mutex<FoundVolumes>,
}

/// Volumes in the pool that had no record when the pool was reported. `None` before the first report.
pub(super) type FoundVolumes = Option<BTreeMap<VolumeId, StoredVolume>>;

impl PoolInventory {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self { core: core.clone(), data_plane: data_plane.clone(), found: Mutex::default() }
    }

    /// Reports the pool to the cluster, if it has not been reported since startup or a volume in recovery is waiting
    /// for it.
    pub async fn reconcile(&self) -> Result<(), Refusal> {
        let is_first = self.found.lock().is_none();
        let is_due = self.core.look(|state| {
            let is_awaited = state
                .volumes_of(VolumeKind::InRecovery)
                .any(|record| record.awaits_report_of(&self.core.node));
            state.takes_pool_reports() && (is_first || is_awaited)
        });
        if is_due {
            let mut inventory = self.data_plane.ask(Request::Inventory).await?;
            self.measure_unlabelled(&mut inventory).await;
            self.report_pool(inventory).await?;
            let labels = self.core.look(|state| {
                // A copy that is yet to be reported must not take the record's size.
                let reported = state.volumes().filter(|record| !record.awaits_report_of(&self.core.node));
                reported.map(|record| (record.id, state.label(record))).collect()
            });
            self.data_plane.ask(|reply| Request::SetLabels(labels, reply)).await?;
            self.list_compressed().await?;
        }
        // A volume that is deleted later must not look like a found one.
        self.core.look(|state| {
            self.found.lock().iter_mut().for_each(|found| found.retain(|id, _| !state.knows_volume(*id)))
        });
        Ok(())
    }

    /// Gives each copy without a label the size of its data, so that a recovery hides none of that.
    async fn measure_unlabelled(&self, inventory: &mut Inventory) {
        for (id, stored) in inventory.volumes.iter_mut().filter(|(_, stored)| stored.label.is_none()) {
            let data_end = self.data_plane.ask(|reply| Request::DataEnd(*id, reply)).await;
            // One damaged map must not keep all other volumes offline.
            stored.copy.size_bytes = data_end.unwrap_or_else(|error| {
                tracing::warn!(volume = id.0, %error, "cannot find the end of the volume's data; a recovery gives it the largest size");
                MAX_VOLUME_BYTES
            });
        }
    }

    /// Lists the volumes that have compressed blocks as turned off, if older records do not know of those. Their copies would
    /// not fit otherwise.
    async fn list_compressed(&self) -> Result<(), Refusal> {
        for id in self.data_plane.ask_outlook().await?.saved_bytes.into_keys() {
            let state = self.core.state();
            let record = state.volume_by_id(id).filter(|record| !record.is_deleted());
            let Some(record) = record.filter(|_| !state.compressed_volumes().contains_key(&id)) else {
                continue;
            };
            let commands = [true, false]
                .map(|is_on| Command::SetCompression { volume: Some(record.name.clone()), is_on });
            if let Err(error) = self.core.apply_together(commands.into()).await {
                tracing::warn!(volume = %record.name, %error, "cannot record that the volume has compressed data");
            }
        }
        Ok(())
    }

    pub(super) fn has_reported_pool(&self) -> bool {
        self.found.lock().is_some()
    }

    pub(super) async fn report_pool(&self, mut inventory: Inventory) -> Result<(), Refusal> {
        let is_first = self.found.lock().is_none();
        inventory.is_rolled_back &= is_first;
        if is_first {
            self.check_not_paired(&inventory)?;
            self.rename_replaced(&inventory).await?;
        }
        // This node's copy of the state may be stale. After one round through the log it is current.
        for _ in 0..2 {
            let report = self.core.state().pool_report(&self.core.node, &inventory);
            let reported: Vec<VolumeId> =
                self.core.state().copies_to_report(&self.core.node, &inventory).into_keys().collect();
            let epochs = |state: &ControlState| -> Vec<_> {
                reported.iter().map(|id| state.volume_by_id(*id).map(|record| record.epoch)).collect()
            };
            let before = self.core.look(epochs);
            self.core.change(report).await?;
            if self.core.quorum().is_none() && before != self.core.look(epochs) {
                let message = message!("volume-records-recovered", count = reported.len());
                self.core.events.log_warning("volumes-recovered", message, &[]);
            }
            inventory.is_rolled_back = false;
            if self.core.state().copies_to_report(&self.core.node, &inventory).is_empty() {
                break;
            }
        }
        if is_first {
            self.core.look(|state| inventory.volumes.retain(|id, _| !state.knows_volume(*id)));
            *self.found.lock() = Some(inventory.volumes);
            if let Some(Trouble::VolumesFound { names, .. }) = self.core.look(|state| self.trouble(state)) {
                self.core.events.log_warning("volumes-found", volumes_found(&self.core.node, &names), &[]);
            }
        }
        Ok(())
    }

    /// Refuses a single node's state that is older than its pairing. The other node may be serving the same volumes.
    fn check_not_paired(&self, inventory: &Inventory) -> Result<(), Refusal> {
        let state = self.core.state();
        for (id, stored) in inventory.volumes.iter().filter(|_| self.core.quorum().is_none()) {
            if let Some((label, record)) = stored.label.as_ref().zip(state.volume_by_id(*id))
                && label.redundancy == Redundancy::Mirrored
                && label.revision > record.revision
            {
                return Err(Refusal::Impossible(message!("pairing-state-outdated", volume = record.name)));
            }
        }
        Ok(())
    }

    /// Renames the volumes in recovery whose name a newer volume in the pool has taken. Platforms find disks by name, and would
    /// start a guest from outdated data. This precedes the report, which can bring them online.
    async fn rename_replaced(&self, inventory: &Inventory) -> Result<(), Refusal> {
        let knows_all = self.core.look(|state| inventory.volumes.keys().all(|id| state.knows_volume(*id)));
        if knows_all {
            return Ok(());
        }
        self.core.refresh().await?;
        for (id, stored) in &inventory.volumes {
            let names = self.core.look(|state| {
                let label = stored.label.as_ref().filter(|_| !state.knows_volume(*id))?;
                let own = replaced_by(state, label).filter(|record| record.recovery.is_some())?;
                Some((own.name.clone(), replaced_name(own)?))
            });
            let Some((name, new_name)) = names else { continue };
            let rename = Command::RenameVolume { name: name.clone(), new_name: new_name.clone() };
            // The other node may have been first. Otherwise the alert asks for it.
            if let Err(error) = self.core.apply(vec![rename]).await {
                tracing::warn!(volume = %name, %error, "cannot rename the replaced volume");
                continue;
            }
            let evidence = [("volume", new_name.to_string())];
            let message = message!("volume-replaced", volume = name, new_name);
            self.core.events.log_warning("volume-renamed", message, &evidence);
        }
        Ok(())
    }

    /// The volumes in the pool that have no record.
    pub(super) fn trouble(&self, state: &ControlState) -> Option<Trouble> {
        let found = self.unadopted(state);
        let labels = found.iter().filter_map(|(_, stored)| stored.label.as_ref());
        let replacing = labels.filter(|label| replaced_by(state, label).is_some());
        (!found.is_empty()).then(|| Trouble::VolumesFound {
            names: found.iter().map(|(id, stored)| name_of(*id, stored)).collect(),
            replacing: replacing.map(|label| label.name.to_string()).collect(),
        })
    }

    pub(super) fn unadopted(&self, state: &ControlState) -> Vec<(VolumeId, StoredVolume)> {
        let found = self.found.lock().clone().unwrap_or_default();
        found.into_iter().filter(|(id, _)| !state.knows_volume(*id)).collect()
    }
}

/// The older volume that has the name in this label.
fn replaced_by<'a>(state: &'a ControlState, label: &VolumeLabel) -> Option<&'a VolumeRecord> {
    state.volume(&label.name).filter(|record| record.created_unix_ms < label.created_unix_ms)
}

/// `NAME.replaced-NUMBER`, with a long name shortened to fit.
fn replaced_name(record: &VolumeRecord) -> Option<VolumeName> {
    let (name, number) = (record.name.as_str(), record.id.0);
    (1..=name.len()).rev().find_map(|end| format!("{}.replaced-{number}", &name[..end]).parse().ok())
}
