//! Adopts the volumes that were found in the pool without a record.

use super::Volumes;
use crate::control::Refusal;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::recovery::VolumeLabel;
use gemel_message::message;
use gemel_node::engine::Request;
use gemel_rpc::management::{self as messages};

impl Volumes {
    /// Recreates the records of volumes found in this node's pool, with their data, snapshots and settings: the named volume, or
    /// all.
    pub async fn adopt_volumes(
        &self,
        request: messages::AdoptVolumesRequest,
    ) -> Result<messages::ListVolumesResponse, Refusal> {
        let _change_lock = self.core.change_lock().await;
        let adoptions = self.core.look(|state| self.inventory.plan_adoption(state, &request))?;
        let names: Vec<VolumeName> = adoptions.iter().map(|(_, label)| label.name.clone()).collect();
        let mut commands = Vec::new();
        for (volume, mut label) in adoptions {
            if !self.inventory.has_label(volume) {
                // The size is the administrator's guess. Growing the volume later would discard any data beyond it.
                let data_end = self.data_plane.ask(|reply| Request::DataEnd(volume, reply)).await?;
                label.size_bytes = label.size_bytes.max(data_end);
            }
            commands.push(self.adoption_commands(volume, label).await?);
        }
        self.core.check_all(commands.concat())?;
        let namesakes = Vec::from_iter(names.iter().map(|name| self.deleted_namesake(name)));
        for of_volume in commands {
            self.core.apply_together(of_volume).await?;
        }
        self.inventory.reconcile().await?;
        self.data_plane.catch_up().await?;
        self.data_plane.store_labels(namesakes.iter().flatten().copied().collect()).await?;
        let mut volumes = Vec::new();
        for (name, namesake) in names.into_iter().zip(namesakes) {
            self.report_new_name(namesake, &name);
            self.serve_adopted(&name).await?;
            let message = message!("volume-adopted", volume = name);
            self.core.events.log_info("volume-adopted", message, &[("volume", name.to_string())]);
            self.warn_of_former_replica(&name).await;
            volumes.push(self.volume(name.as_str()).await?);
        }
        Ok(messages::ListVolumesResponse { volumes })
    }

    /// The commands that record a volume with its stored settings, except those that this cluster cannot take.
    async fn adoption_commands(&self, volume: VolumeId, label: VolumeLabel) -> Result<Vec<Command>, Refusal> {
        let stored = self.data_plane.ask(|reply| Request::StoredSettings(volume, reply)).await?;
        let name = label.name.clone();
        let mut commands = vec![Command::AdoptVolume { volume, label, primary: self.core.node.clone() }];
        for setting in stored.commands(&self.core.state_after(commands.clone())?, &name) {
            commands.push(setting);
            if let Err(reason) = self.core.check_all(commands.clone()) {
                commands.pop();
                let message = message!("adopt-setting-dropped", volume = name, reason);
                self.core.events.log_info("volume-adopted", message, &[("volume", name.to_string())]);
            }
        }
        Ok(commands)
    }

    async fn serve_adopted(&self, name: &VolumeName) -> Result<(), Refusal> {
        let Some(spec) = self.core.volume_specs().into_iter().find(|spec| spec.name == name.as_str()) else {
            // A mirrored volume is served once the other node has reported its pool. If that node is down, the status
            // says so.
            if self.core.are_all_reachable() {
                self.core
                    .wait_for_volume(name, |record| record.recovery.is_none() && record.proposer_life != 0)
                    .await;
            }
            return Ok(());
        };
        Ok(self.open_local(spec).await?)
    }

    /// Warns if an adopted volume may have been receiving a transfer. The pool does not record whether it was promoted.
    async fn warn_of_former_replica(&self, volume: &VolumeName) {
        let Ok((id, _)) = self.core.find(volume) else { return };
        let newest = self.snapshots.list(id, volume).await.ok().and_then(|mut snapshots| snapshots.pop());
        if let Some(point) = newest.filter(|newest| gemel_replication::is_recovery_point(&newest.record)) {
            let message = message!("replica-adopted", volume, snapshot = point.record.name);
            self.core.events.log_warning("replica-adopted", message, &[("volume", volume.to_string())]);
        }
    }
}
