//! The usage and health of a published volume, and growing it.

use tonic::Status;

use super::health::Fault;
use super::{Node, mounts, read_only};
use crate::errors::{host, required};
use crate::proto::volume_usage::Unit;
use crate::proto::{self, VolumeUsage};
use crate::signed;
use gemel_client::is_wwid;
use gemel_initiator::{Mount, Owner};

impl Node {
    pub(super) async fn stats(&self, request: &proto::PathRequest) -> Result<proto::VolumeStats, Status> {
        let mount = mount_of(&request.volume_id, &request.path)?;
        let disks = self.host().await?.disks().await;
        let disk = disks.as_ref().map(|disks| disks.iter().find(|disk| disk.wwid == request.volume_id));
        let problem = match disk {
            Ok(Some(disk)) => disk.warning.clone(),
            Ok(None) => "this node has lost access to the volume".to_owned(),
            Err(error) => error.to_string(),
        };
        let fault = Fault::of(&mount).await?;
        let problems = [fault.map_or("", Fault::text), problem.as_str()];
        let problem = Vec::from_iter(problems.into_iter().filter(|text| !text.is_empty())).join("; ");
        let usage = match mount.kind.as_str() {
            "devtmpfs" => {
                Vec::from_iter(disk.ok().flatten().map(|disk| usage(Unit::Bytes, disk.size_bytes, 0, 0)))
            }
            // The kubelet ignores the condition in an answer without usage.
            _ if matches!(fault, Some(Fault::Stopped | Fault::Unresponsive)) => {
                vec![usage(Unit::Bytes, disk.ok().flatten().map_or(0, |disk| disk.size_bytes), 0, 0)]
            }
            _ => file_system_usage(mount).await?,
        };
        let (abnormal, healthy) = (!problem.is_empty(), "there is a path to each storage node");
        let message = if abnormal { problem } else { healthy.to_owned() };
        Ok(proto::VolumeStats { usage, volume_condition: Some(proto::VolumeCondition { abnormal, message }) })
    }

    pub(super) async fn expand(
        &self,
        request: proto::NodeExpandRequest,
    ) -> Result<proto::ExpandResponse, Status> {
        let (id, mount) = (&request.volume_id, mount_of(&request.volume_id, &request.volume_path)?);
        let disk = self.host().await?.attach_mapped(id, Owner::Guest).await.map_err(host)?;
        let capacity_bytes = signed(disk.size_bytes);
        if capacity_bytes < request.capacity_range.unwrap_or_default().required_bytes {
            return Err(Status::out_of_range(format!(
                "volume {} has only {capacity_bytes} bytes",
                disk.volume
            )));
        }
        read_only::grow(id).await?;
        // The pod's own mount may be read-only.
        let writable =
            mounts::of(id)?.into_iter().find(|other| other.device == mount.device && !other.is_read_only);
        if let Some(writable) = writable {
            if let Some(fault @ (Fault::Stopped | Fault::Errors)) = Fault::of(&writable).await? {
                return Err(Status::failed_precondition(format!(
                    "volume {} cannot grow: {}",
                    disk.volume,
                    fault.text()
                )));
            }
            mounts::grow(id, &writable).await?;
        }
        Ok(proto::ExpandResponse { capacity_bytes, node_expansion_required: false })
    }
}

fn mount_of(id: &str, path: &str) -> Result<Mount, Status> {
    let (id, path) = (required(id, "volume ID")?, required(path, "volume path")?);
    let own = if is_wwid(id) { mounts::of(id)? } else { Vec::new() };
    let found = mounts::at(path)?.filter(|mount| own.contains(mount));
    found.ok_or_else(|| Status::not_found(format!("volume {id:?} is not mounted at {path}")))
}

async fn file_system_usage(mount: Mount) -> Result<Vec<VolumeUsage>, Status> {
    let point = mount.point.clone();
    let found = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&point)).await;
    let found = found.map_err(|error| Status::internal(error.to_string()))?;
    let found = found.map_err(|error| mounts::failed(&mount.point, &error.into()))?;
    let [total, free, available] =
        [found.f_blocks, found.f_bfree, found.f_bavail].map(|blocks| blocks * found.f_frsize);
    Ok(vec![
        usage(Unit::Bytes, total, total.saturating_sub(free), available),
        usage(Unit::Inodes, found.f_files, found.f_files.saturating_sub(found.f_ffree), found.f_ffree),
    ])
}

fn usage(unit: Unit, total: u64, used: u64, available: u64) -> VolumeUsage {
    VolumeUsage { total: signed(total), used: signed(used), available: signed(available), unit: unit.into() }
}
