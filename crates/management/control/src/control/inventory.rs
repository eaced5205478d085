//! Compares the node's pool with the control state: reports it to the cluster, and remembers the volumes that have no record.
//!
//! Left to others: which copy of a volume is chosen ([`gemel_cluster::state::recovery`]).

use std::sync::Arc;

use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::recovery::Inventory;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_model::conditions::found::{FoundVolume, replaced_volume, volumes_found};
use gemel_node::control_requests::StoredSettings;

/// What this node's pool held when it was compared with the control state.
pub struct PoolInventory {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    /// The volumes that had no record then. `None` before the first report.
    found: Mutex<Option<Vec<FoundVolume>>>,
}

impl PoolInventory {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self { core: core.clone(), data_plane: data_plane.clone(), found: Mutex::default() }
    }

    /// Waits until the pool has been reported since startup, and for each volume in recovery.
    pub(super) async fn until_reported(&self) -> Result<(), Refusal> {
        let state = self.core.state();
        let is_awaited =
            state.volumes_of(VolumeKind::InRecovery).any(|record| record.awaits_report_of(&self.core.node));
        if state.takes_pool_reports() && (is_awaited || !self.has_reported_pool()) {
            self.data_plane.reconcile().await?;
        }
        Ok(())
    }

    /// Lists the volumes that have compressed blocks as turned off, if older records do not know of those. Their copies would
    /// not fit otherwise.
    async fn list_compressed(&self, compressed: impl Iterator<Item = VolumeId>) {
        for id in compressed {
            let state = self.core.state();
            let record = state.volume_by_id(id).filter(|record| !record.is_deleted());
            let Some(record) = record.filter(|record| record.compress.is_none()) else {
                continue;
            };
            let commands =
                [true, false].map(|is_on| Command::SetCompression { volume: Some(state.key(record)), is_on });
            if let Err(error) = self.core.apply_together(commands.into()).await {
                tracing::warn!(volume = %record.name, %error, "cannot record that the volume has compressed data");
            }
        }
    }

    pub(super) fn has_reported_pool(&self) -> bool {
        self.found.lock().is_some()
    }

    pub(super) async fn report_pool(
        &self,
        mut inventory: Inventory,
        settings: StoredSettings,
    ) -> Result<(), Refusal> {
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
        self.list_compressed(
            settings.iter().filter(|(_, (_, is_compressed))| *is_compressed).map(|(id, _)| *id),
        )
        .await;
        if is_first {
            let state = self.core.state();
            let unknown = inventory.volumes.into_iter().filter(|(id, _)| !state.knows_volume(*id));
            let found = Vec::from_iter(unknown.map(|(id, stored)| FoundVolume {
                id,
                stored,
                settings: settings.get(&id).cloned().unwrap_or_default().0,
            }));
            if !found.is_empty() {
                self.core.events.log_warning("volumes-found", volumes_found(&self.core.node, &found), &[]);
            }
            *self.found.lock() = Some(found);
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
                let own = replaced_volume(state, label).filter(|record| record.recovery.is_some())?;
                Some((state.key(own), own.name.clone(), replaced_name(own)?))
            });
            let Some((key, name, new_name)) = names else { continue };
            let rename = Command::RenameVolume { name: key, new_name: new_name.clone() };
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
    pub(super) fn unadopted(&self, state: &ControlState) -> Vec<FoundVolume> {
        let mut found = self.found.lock();
        // For good, because a volume that is deleted later must not look like a found one.
        found.iter_mut().for_each(|found| found.retain(|volume| !state.knows_volume(volume.id)));
        found.clone().unwrap_or_default()
    }
}

/// `NAME.replaced-NUMBER`, with a long name shortened to fit.
fn replaced_name(record: &VolumeRecord) -> Option<VolumeName> {
    let (name, number) = (record.name.as_str(), record.id.0);
    (1..=name.len()).rev().find_map(|end| format!("{}.replaced-{number}", &name[..end]).parse().ok())
}
