//! What follows the commit of a call, up to its response. The calls for snapshots, jobs and replication have theirs beside them.

use super::*;
use gemel_cluster::name::{HostGroupName, HostName};
use gemel_plan::cluster::{Maintenance, Votes};
use gemel_plan::disks::{ChangedDisk, ChangedPool};
use gemel_plan::hosts::reservations::Clearing;
use gemel_plan::hosts::{access, names};
use gemel_plan::migrations::Migrating;
use gemel_plan::nodes::Checked;
use gemel_plan::users;
use gemel_plan::volumes::adoption::Adopted;
use gemel_plan::volumes::clones::Cloned;
use gemel_plan::volumes::deletion::Deleted;
use gemel_plan::volumes::mirroring::Remirrored;
use gemel_plan::volumes::placement::{Forced, Move};
use gemel_plan::volumes::{Formatted, NewVolume, Purged};

/// A response that the plan has made itself.
impl<R: serde::Serialize + Send> Finish<R> for R {
    async fn finish(self, _: &ManagementService) -> Result<R, Status> {
        Ok(self)
    }

    fn preview(self) -> Option<R> {
        Some(self)
    }
}

impl Finish<messages::Volume> for VolumeId {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        service.control.data_plane.catch_up().await.map_err(status)?;
        service.control.volumes.volume_by_id(self).await.map_err(status)
    }

    async fn finish_all(
        ids: Vec<Self>,
        service: &ManagementService,
    ) -> Result<Vec<messages::Volume>, Status> {
        service.control.data_plane.catch_up().await.map_err(status)?;
        service.control.volumes.volumes_by_id(&ids).await.map_err(status)
    }
}

impl Finish<messages::Volume> for NewVolume {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        if self.is_created {
            service.control.volumes.serve(self.id).await.map_err(status)?;
        }
        let created = Response::new(Finish::<messages::Volume>::finish(self.id, service).await?);
        Ok(service.when_usable(created).await?.into_inner())
    }
}

impl Finish<messages::Volume> for Move {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        let reason = gemel_node::engine::moved_by_administrator();
        service.control.volumes.hand_over(&self, reason).await.map_err(status)?;
        service.control.volumes.volume_by_id(self.volume).await.map_err(status)
    }
}

impl Finish<messages::UserAccess> for users::Access {
    async fn finish(self, service: &ManagementService) -> Result<messages::UserAccess, Status> {
        Ok(messages::UserAccess { consoles: service.consoles.clone(), ..self.0 })
    }
}

impl Finish<messages::NamedHost> for HostName {
    async fn finish(self, service: &ManagementService) -> Result<messages::NamedHost, Status> {
        names::named_host(&service.control.core.state(), &self).map_err(status)
    }
}

impl Finish<messages::HostGroup> for HostGroupName {
    async fn finish(self, service: &ManagementService) -> Result<messages::HostGroup, Status> {
        names::host_group(&service.control.core.state(), self).map_err(status)
    }
}

impl Finish<messages::AllowAccessResponse> for access::Allowed {
    async fn finish(self, service: &ManagementService) -> Result<messages::AllowAccessResponse, Status> {
        if let Some(id) = self.export {
            NewVolume { id, is_created: true }.finish(service).await?;
        }
        self.response(&service.control.core.state()).map_err(status)
    }
}

impl Finish<messages::DenyAccessResponse> for access::Denied {
    async fn finish(self, service: &ManagementService) -> Result<messages::DenyAccessResponse, Status> {
        let state = service.control.core.state();
        if let Some(record) = state.volume_by_id(self.volume)
            && access::is_unused_export(&state, &record.name)
        {
            let name = record.name.to_string();
            let delete =
                messages::DeleteVolumeRequest { name, force: true, purge: true, ..Default::default() };
            service.delete_volume(Request::new(delete)).await?;
        }
        Ok(self.response)
    }
}

impl Finish<messages::ClearReservationsResponse> for Clearing {
    async fn finish(
        self,
        service: &ManagementService,
    ) -> Result<messages::ClearReservationsResponse, Status> {
        if let Some((id, volume)) = self.0 {
            service.control.hosts.clear_reservations(id, volume).await.map_err(status)?;
        }
        Ok(messages::ClearReservationsResponse {})
    }
}

impl Finish<messages::PurgeVolumeResponse> for Purged {
    async fn finish(self, service: &ManagementService) -> Result<messages::PurgeVolumeResponse, Status> {
        service.control.volumes.free_purged().await.map_err(status)?;
        Ok(messages::PurgeVolumeResponse {})
    }

    async fn finish_all(
        all: Vec<Self>,
        service: &ManagementService,
    ) -> Result<Vec<messages::PurgeVolumeResponse>, Status> {
        Ok(vec![Self.finish(service).await?; all.len()])
    }
}

impl Finish<messages::Disk> for ChangedDisk {
    async fn finish(self, service: &ManagementService) -> Result<messages::Disk, Status> {
        service.control.disks.changed_disk(self).await.map_err(status)
    }
}

impl Finish<messages::Pool> for ChangedPool {
    async fn finish(self, service: &ManagementService) -> Result<messages::Pool, Status> {
        service.control.disks.pool().await.map_err(status)
    }
}

impl Finish<messages::Scrub> for ChangedPool {
    async fn finish(self, service: &ManagementService) -> Result<messages::Scrub, Status> {
        Ok(service.control.disks.pool().await.map_err(status)?.scrub.unwrap_or_default())
    }
}

impl Finish<messages::Cluster> for Votes {
    async fn finish(self, service: &ManagementService) -> Result<messages::Cluster, Status> {
        service.control.members.change_votes(self).await.map_err(status)?;
        Ok(service.control.members.cluster())
    }
}

impl Finish<messages::Node> for Maintenance {
    async fn finish(self, service: &ManagementService) -> Result<messages::Node, Status> {
        let other = self.node.clone();
        let mut node = service.control.operation.await_maintenance(self).await.map_err(status)?;
        // Only the node itself knows these.
        if service.control.core.is_reachable(&other)
            && let Some(theirs) = service.ask(&other, messages::GetStatusRequest {}).await
            && let Some(own) = theirs.into_inner().nodes.into_iter().find(|listed| listed.name == node.name)
        {
            (node.uptime_seconds, node.sessions) = (own.uptime_seconds, own.sessions);
            (node.engine, node.portals) = (own.engine, own.portals);
        }
        Ok(node)
    }
}

impl Finish<messages::Volume> for Cloned {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        service.control.volumes.serve_clone(&self).await.map_err(status)?;
        NewVolume { id: self.id, is_created: false }.finish(service).await
    }
}

impl Finish<messages::DeleteVolumeResponse> for Deleted {
    async fn finish(self, service: &ManagementService) -> Result<messages::DeleteVolumeResponse, Status> {
        service.control.volumes.free_purged().await.map(|()| self.0).map_err(status)
    }

    async fn finish_all(
        all: Vec<Self>,
        service: &ManagementService,
    ) -> Result<Vec<messages::DeleteVolumeResponse>, Status> {
        service.control.volumes.free_purged().await.map_err(status)?;
        Ok(all.into_iter().map(|deleted| deleted.0).collect())
    }
}

impl Finish<messages::ListVolumesResponse> for Adopted {
    async fn finish(self, service: &ManagementService) -> Result<messages::ListVolumesResponse, Status> {
        service.control.volumes.serve_adopted(&self).await.map_err(status)?;
        Ok(messages::ListVolumesResponse {
            volumes: service.control.volumes.volumes_by_id(&self.0).await.map_err(status)?,
        })
    }
}

impl Finish<messages::Volume> for Forced {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        let id = self.volume;
        service.control.volumes.force_primary(self).await.map_err(status)?;
        service.control.volumes.volume_by_id(id).await.map_err(status)
    }
}

impl Finish<messages::Plan> for Remirrored {
    async fn finish(self, service: &ManagementService) -> Result<messages::Plan, Status> {
        service
            .control
            .volumes
            .serve_remirrored(self)
            .await
            .map(|()| messages::Plan::default())
            .map_err(status)
    }
}

impl Finish<messages::Plan> for Migrating {
    async fn finish(self, service: &ManagementService) -> Result<messages::Plan, Status> {
        match self.0 {
            Some(volume) => drop(volume.finish(service).await?),
            None => service.control.volumes.free_purged().await.map_err(status)?,
        }
        Ok(messages::Plan::default())
    }
}

impl Finish<messages::Allocation> for Formatted {
    async fn finish(self, service: &ManagementService) -> Result<messages::Allocation, Status> {
        service.control.imports.allocation(self.0.as_str()).await.map_err(status)
    }
}

impl Finish<messages::ShutdownNodeResponse> for Checked<messages::ShutdownNodeRequest> {
    async fn finish(self, service: &ManagementService) -> Result<messages::ShutdownNodeResponse, Status> {
        service.refresh_hosts().await;
        let last_path_hosts = service.control.operation.own_last_path_hosts();
        service.control.operation.shutdown(&self.0);
        Ok(messages::ShutdownNodeResponse { last_path_hosts })
    }
}

impl Finish<messages::ShutdownClusterResponse> for Checked<messages::ShutdownClusterRequest> {
    async fn finish(self, service: &ManagementService) -> Result<messages::ShutdownClusterResponse, Status> {
        cluster_stop::run(&service.control, service.others.as_ref(), self.0.force, false).await
    }
}

impl Finish<messages::StopVolumesResponse> for Checked<messages::StopVolumesRequest> {
    async fn finish(self, service: &ManagementService) -> Result<messages::StopVolumesResponse, Status> {
        let stopped =
            service.control.operation.stop_volumes(Duration::from_millis(self.0.milliseconds)).await;
        stopped.map(|()| messages::StopVolumesResponse {}).map_err(status)
    }
}

impl Finish<messages::Plan> for Checked<messages::FormPairRequest> {
    async fn finish(self, service: &ManagementService) -> Result<messages::Plan, Status> {
        let formed = service.control.operation.form_pair(&service.control.config, &self.0).await;
        formed.map(|()| messages::Plan::default()).map_err(status)
    }
}
