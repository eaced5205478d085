//! Staging attaches a volume and mounts its file system once. Publishing mounts that, or the device file, for a pod.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tonic::Status;

use super::{Node, format, mounts, read_only, recovery};
use crate::access::Access;
use crate::errors::{host, no_volume, required};
use crate::proto::{self, Empty, Mode};
use gemel_client::is_wwid;
use gemel_initiator::{Disk, HostError, Mount, Owner};

impl Node {
    pub(super) async fn stage(&self, request: proto::StageRequest) -> Result<Empty, Status> {
        let (id, path) = (
            required(&request.volume_id, "volume ID")?,
            required(&request.staging_target_path, "staging path")?,
        );
        self.ensure_staged(id, path, &Access::of(request.volume_capability.as_ref())?).await.map(|_| Empty {})
    }

    pub(super) async fn unstage(&self, request: proto::PathRequest) -> Result<Empty, Status> {
        let (id, path) =
            (required(&request.volume_id, "volume ID")?, required(&request.path, "staging path")?);
        mounts::unmount(path).await?;
        if is_wwid(id) {
            read_only::remove_if_unused(id).await?;
            self.host().await?.detach_mapped(id).await.map_err(host)?;
            self.detached.notify_one();
        }
        Ok(Empty {})
    }

    pub(super) async fn publish(&self, request: proto::NodePublishRequest) -> Result<Empty, Status> {
        let (id, target) =
            (required(&request.volume_id, "volume ID")?, required(&request.target_path, "target path")?);
        let (access, staging) =
            (Access::of(request.volume_capability.as_ref())?, &request.staging_target_path);
        if staging.is_empty() {
            return Err(Status::failed_precondition("the request has no staging path"));
        }
        // The kubelet may take the volume for staged although the node has been fenced since.
        let disk = self.ensure_staged(id, staging, &access).await?;
        let is_read_only = request.readonly || access.is_read_only();
        match mounts::of_at(id, target)? {
            Some(mount)
                if mount.is_read_only
                    && !is_read_only
                    && !mounts::at(staging)?.is_some_and(|mount| mount.is_read_only) =>
            {
                return Err(Status::already_exists(format!(
                    "volume {} is published read-only at {target}",
                    disk.volume
                )));
            }
            Some(mount)
                if is_read_only
                    && access.mount.is_none()
                    && !disk.read_only
                    && !read_only::find(id).is_some_and(|device| mounts::is_file(&mount, &device)) =>
            {
                return Err(Status::already_exists(format!(
                    "volume {} is published writable at {target}",
                    disk.volume
                )));
            }
            Some(_) => {}
            None => {
                if access.mode == Mode::SingleNodeSingleWriter {
                    self.check_unpublished(&disk, staging)?;
                }
                let source = match &access.mount {
                    Some(_) => PathBuf::from(staging),
                    None if is_read_only && !disk.read_only => read_only::ensure(id).await?,
                    None => {
                        disk.device.canonicalize().map_err(|error| mounts::failed(&disk.device, &error))?
                    }
                };
                mounts::bind(&source, target).await?;
            }
        }
        if is_read_only {
            mounts::make_read_only(target).await?;
        }
        Ok(Empty {})
    }

    pub(super) async fn unpublish(&self, request: proto::PathRequest) -> Result<Empty, Status> {
        let (id, target) =
            (required(&request.volume_id, "volume ID")?, required(&request.path, "target path")?);
        mounts::unmount(target).await?;
        if is_wwid(id) {
            read_only::remove_if_unused(id).await?;
        }
        // Never recursively: what is left in it is not the driver's.
        let removed = if Path::new(target).is_dir() {
            std::fs::remove_dir(target)
        } else {
            std::fs::remove_file(target)
        };
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(mounts::failed(target.as_ref(), &error)),
            _ => Ok(Empty {}),
        }
    }

    async fn ensure_staged(&self, id: &str, path: &str, access: &Access) -> Result<Disk, Status> {
        if !is_wwid(id) {
            return Err(no_volume(id));
        }
        let own = self.host().await?;
        let disk = match own.attach_mapped(id, Owner::Guest).await {
            Err(error @ HostError::NotMapped { .. }) if mounts::of_at(id, path)?.is_some() => {
                // The node gets the volume back only after it has removed the old disk.
                mounts::unmount(path).await?;
                self.detached.notify_one();
                return Err(host(error));
            }
            Err(error @ HostError::InUse(_)) => {
                // The disk has come back as another device, and a stopped file system may hold the old one.
                if self.working_mount(id, path).await?.is_some() {
                    return Err(host(error));
                }
                own.attach_mapped(id, Owner::Guest).await.map_err(host)?
            }
            attached => attached.map_err(host)?,
        };
        if !disk.warning.is_empty() {
            tracing::warn!(
                volume = disk.volume,
                reason = disk.warning,
                "the volume depends on one storage node"
            );
        }
        let (options, mounted) = match (&access.mount, self.working_mount(id, path).await?) {
            (None, None) => return format::finish(own.client(), &disk).await.map(|()| disk),
            (Some(options), mounted) => (options, mounted),
            (None, Some(_)) => {
                return Err(Status::already_exists(format!(
                    "volume {} is staged as a file system",
                    disk.volume
                )));
            }
        };
        if let Some(mounted) = mounted {
            return match options.file_system.filter(|wanted| wanted.name() != mounted.kind) {
                Some(_) => Err(Status::already_exists(format!(
                    "volume {} is staged as {}",
                    disk.volume, mounted.kind
                ))),
                None => Ok(disk),
            };
        }
        let file_system = format::ensure(own, &disk, options.file_system).await?;
        recovery::mount_checked(&disk.device, path, file_system, &options.flags, disk.read_only).await?;
        // A clone may be larger than its origin. The data is usable even if this fails.
        if let Some(mount) = mounts::at(path)?.filter(|mount| !mount.is_read_only)
            && let Err(status) = mounts::grow(id, &mount).await
        {
            tracing::warn!(volume = disk.volume, reason = status.message(), "cannot grow the file system");
        }
        Ok(disk)
    }

    /// The staged file system, unless it had to be unmounted for recovery.
    async fn working_mount(&self, id: &str, staging: &str) -> Result<Option<Mount>, Status> {
        let Some(mount) = mounts::of_at(id, staging)? else { return Ok(None) };
        let is_published = self.published(id, staging)?.is_some();
        Ok((!recovery::unmount_if_faulty(&mount, is_published).await?).then_some(mount))
    }

    /// One of the mounts that pods have.
    fn published(&self, id: &str, staging: &str) -> Result<Option<Mount>, Status> {
        // The node's root directory shows each mount once more.
        let is_copy = |point: &Path| self.host_root != Path::new("/") && point.starts_with(&self.host_root);
        let staging = mounts::resolved(staging);
        Ok(mounts::of(id)?.into_iter().find(|mount| mount.point != staging && !is_copy(&mount.point)))
    }

    /// Refuses if a pod has the volume.
    fn check_unpublished(&self, disk: &Disk, staging: &str) -> Result<(), Status> {
        match self.published(&disk.wwid, staging)? {
            Some(other) => Err(Status::failed_precondition(format!(
                "volume {} is for one pod, and is published at {}",
                disk.volume,
                other.point.display()
            ))),
            None => Ok(()),
        }
    }
}
