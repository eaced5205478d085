//! Waits until the volumes that a plan has created, cloned, adopted or remirrored are served.

use super::Volumes;
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::volume::Redundancy;
use gemel_cluster::state::{Command, Rejection};
use gemel_message::message;
use gemel_node::engine::Following;
use gemel_plan::Planner;
use gemel_plan::volumes::adoption::Adopted;
use gemel_plan::volumes::clones::Cloned;
use gemel_plan::volumes::mirroring::Remirrored;
use gemel_plan::volumes::resize;
use gemel_rpc::management::CloneVolumeRequest;

impl Volumes {
    /// Waits for a volume that a plan has created.
    pub async fn serve(&self, id: VolumeId) -> Result<(), Refusal> {
        let record = self.core.state().shared_volume(id).cloned().ok_or(Rejection::NoSuchVolumeId(id))?;
        if record.redundancy == Redundancy::Local {
            return self.open_or_delete(&[id]).await;
        }
        self.data_plane.catch_up().await?;
        // Its primary starts to serve it as soon as it sees the record.
        if !self.core.wait_for_record(id, |now| now.epoch > 0).await {
            tracing::warn!(name = %record.name, "the new volume is not online yet");
        }
        Ok(())
    }

    /// Clones a snapshot of a volume that this node serves.
    pub async fn clone_volume(&self, request: CloneVolumeRequest) -> Result<(), Refusal> {
        self.serve_clone(&self.commits.carry_out(|plan| request.plan(plan)).await?).await
    }

    pub async fn serve_clone(&self, &Cloned { id, is_created, size_bytes }: &Cloned) -> Result<(), Refusal> {
        if is_created {
            self.serve(id).await?;
        }
        let record = self.core.state().shared_volume(id).cloned().ok_or(Rejection::NoSuchVolumeId(id))?;
        if size_bytes > record.size_bytes {
            self.data_plane.catch_up_with(0, Some(id)).await?;
            let grown =
                self.commits.carry_out(|plan| resize(plan, record.name.as_str(), size_bytes, false)).await;
            // Not `Elsewhere`: a repeated request would find that the clone exists.
            grown.map_err(|reason| {
                Refusal::Impossible(message!("clone-not-grown", volume = record.name, reason))
            })?;
        }
        Ok(())
    }

    /// Waits for new volumes of either node.
    pub(crate) async fn serve_together(&self, ids: &[VolumeId]) -> Result<(), Refusal> {
        if self.core.quorum().is_none() {
            return self.open_or_delete(ids).await;
        }
        let state = self.core.state();
        self.data_plane.catch_up().await?;
        for record in ids.iter().filter_map(|id| state.volume_by_id(*id)) {
            if !self.core.wait_for_record(record.id, |now| now.epoch > 0).await {
                return Err(Refusal::Unknown(message!("group-clones-not-online", volume = record.name)));
            }
        }
        Ok(())
    }

    /// If one of these new local volumes cannot be opened, none of them is left.
    async fn open_or_delete(&self, ids: &[VolumeId]) -> Result<(), Refusal> {
        let mut failures = self.data_plane.reconcile().await?;
        let Some(reason) = ids.iter().find_map(|id| failures.remove(id)) else { return Ok(()) };
        let (state, deleted_unix_ms) = (self.core.state(), now_ms());
        let delete = |id: &VolumeId| {
            Some(Command::DeleteVolume {
                name: state.key(state.volume_by_id(*id)?),
                force: true,
                deleted_unix_ms,
            })
        };
        self.core.apply_together(ids.iter().filter_map(delete).collect()).await?;
        self.data_plane.reconcile().await.and(Err(Refusal::Impossible(reason)))
    }

    pub async fn serve_adopted(&self, Adopted(ids): &Adopted) -> Result<(), Refusal> {
        let mut failures = self.data_plane.reconcile().await?;
        let state = self.core.state();
        for record in ids.iter().filter_map(|id| state.volume_by_id(*id)) {
            if let Some(reason) = failures.remove(&record.id) {
                return Err(Refusal::Impossible(reason));
            }
            // A mirrored volume is served once the other node has reported its pool. If that node is down, the status says so.
            if record.redundancy == Redundancy::Mirrored && self.core.are_all_reachable() {
                self.core
                    .wait_for_record(record.id, |now| now.recovery.is_none() && now.proposer_life != 0)
                    .await;
            }
            self.warn_of_former_replica(&record.name).await;
        }
        Ok(())
    }

    pub async fn serve_remirrored(&self, Remirrored(epochs): Remirrored) -> Result<(), Refusal> {
        let labelled = epochs.iter().map(|(id, _)| *id).collect();
        self.data_plane.follow(Following { labelled, awaits_pool: true, ..Following::default() }).await?;
        for (id, epoch) in epochs {
            if !self.core.wait_for_record(id, |now| now.epoch > epoch + 1).await {
                let volume =
                    self.core.state().volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.name.clone();
                return Err(Refusal::Impossible(message!("mirror-changed-not-served", volume)));
            }
        }
        Ok(())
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
