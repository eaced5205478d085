//! Adopts the volumes that were found in the pool without a record.

use super::Volumes;
use crate::control::Refusal;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_message::message;
use gemel_rpc::management::{self as messages};

impl Volumes {
    /// Recreates the records of volumes found in this node's pool, with their data and snapshots: the named volume, or
    /// all.
    pub(crate) async fn adopt_volumes(
        &self,
        request: messages::AdoptVolumesRequest,
    ) -> Result<messages::ListVolumesResponse, Refusal> {
        let _change_lock = self.core.change_lock().await;
        let adoptions = self.core.look(|state| self.inventory.plan_adoption(state, &request))?;
        let names: Vec<VolumeName> = adoptions.iter().map(|(_, label)| label.name.clone()).collect();
        let adopt = |(volume, label)| Command::AdoptVolume { volume, label, primary: self.core.node.clone() };
        let commands: Vec<Command> = adoptions.into_iter().map(adopt).collect();
        self.core.check_all(commands.clone())?;
        self.check_volume_limit(names.len())?;
        let namesakes =
            names.iter().map(|name| self.deleted_namesake(name)).collect::<Result<Vec<_>, _>>()?;
        self.core.apply(commands).await?;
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

    async fn serve_adopted(&self, name: &VolumeName) -> Result<(), Refusal> {
        let Some(spec) = self.core.volume_specs().into_iter().find(|spec| spec.name == name.as_str()) else {
            // A mirrored volume is served once the other node has reported its pool. If that node is down, the status
            // says so.
            if self.core.look(|state| state.nodes().all(|(node, _)| self.core.is_reachable(node))) {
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
