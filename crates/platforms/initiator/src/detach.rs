//! Detaching: the multipath device goes first, then its paths, then the mapping, and with the last disk the sessions.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::sysfs::{Device, Session};
use crate::{Host, HostError, Owner, PROTOCOLS, device_by, setup};
use gemel_client::{Method, Protocol, optional};

impl Host {
    /// Detaches a volume or `VOLUME@SNAPSHOT`, and unmaps it from this host. It need not be attached, or exist.
    ///
    /// # Errors
    /// [`HostError::InUse`] and others.
    pub async fn detach(&self, volume: &str) -> Result<(), HostError> {
        let luns = self.luns_if_registered().await?.unwrap_or_default();
        let mapped = self.find(&luns, volume).ok().map(|lun| lun.wwid.clone());
        // The volume may have been renamed or deleted.
        let linked = self.links().filter(|(link, _)| link.ends_with(volume)).map(|(_, wwid)| wwid);
        let paths = self.paths();
        let is_own = |wwid: &String| {
            paths.iter().any(|(_, device)| device.wwid.as_ref() == Some(wwid))
                // The first is a namespace that has gone. The second is refused with the reason.
                || self.machine.sysfs().map(wwid).is_none_or(|map| map.protocol == Protocol::Nvme && map.paths.is_empty() || map.protocol != self.protocol)
        };
        let given = gemel_client::is_wwid(volume).then(|| volume.to_owned());
        for wwid in BTreeSet::from_iter(linked.chain(given).filter(is_own).chain(mapped)) {
            let _locks = (self.use_sessions().await?, self.lock(&wwid).await?);
            self.remove_disk(&wwid, None).await?;
            if self.find(&luns, &wwid).is_ok() {
                self.unmap(&wwid).await?;
            }
        }
        self.log_out_if_unused().await
    }

    /// Detaches a volume, and leaves it mapped. This works while the array is unavailable.
    ///
    /// # Errors
    /// [`HostError::InUse`] and others.
    pub async fn detach_mapped(&self, wwid: &str) -> Result<(), HostError> {
        let locks = (self.use_sessions().await?, self.lock(wwid).await?);
        self.remove_disk(wwid, None).await?;
        drop(locks);
        self.log_out_if_unused().await
    }

    /// Removes a volume's devices and links. The caller holds its lock.
    pub(crate) async fn remove_disk(&self, wwid: &str, timeout: Option<Duration>) -> Result<(), HostError> {
        self.remove_devices(wwid, timeout).await?;
        self.links()
            .filter(|(_, linked)| linked == wwid)
            .try_for_each(|(link, _)| self.machine.remove(link))?;
        setup::guest_markers(self.protocol, wwid).iter().try_for_each(|marker| self.machine.remove(marker))
    }

    /// Removes a volume's multipath device and its paths. `timeout` is for a device that is open.
    pub(crate) async fn remove_devices(
        &self,
        wwid: &str,
        timeout: Option<Duration>,
    ) -> Result<(), HostError> {
        let timeout = timeout.unwrap_or(BUSY_TIMEOUT);
        let paths = Vec::from_iter(
            self.paths().into_iter().filter(|(_, device)| device.wwid.as_deref() == Some(wwid)),
        );
        let map = self.machine.sysfs().map(wwid);
        let is_own = |name: &String| paths.iter().any(|(_, device)| device.name.as_ref() == Some(name));
        if map.as_ref().is_some_and(|map| map.protocol != self.protocol) {
            return Err(HostError::Local(format!(
                "this host has the disk {wwid} by the other protocol: detach it with that --protocol"
            )));
        }
        if map.as_ref().is_some_and(|map| !map.paths.iter().all(is_own)) {
            return Err(HostError::Local(format!(
                "this host also has the disk {wwid} through a login of its own: remove that disk first"
            )));
        }
        if paths.is_empty() && map.is_none() {
            return Ok(());
        }
        self.machine.remove_map(wwid, timeout).await?;
        if self.protocol == Protocol::Nvme {
            return Ok(());
        }
        self.machine.unclaim(wwid).await?;
        for (_, device) in &paths {
            device.delete().await?;
        }
        // An event for one of the paths may have brought it back.
        self.machine.remove_map(wwid, timeout).await
    }

    /// Removes a path that leads nowhere, or to another volume than it did.
    pub(crate) async fn delete_path(&self, session: &Session, device: &Device) -> Result<(), HostError> {
        match self.protocol {
            Protocol::Iscsi => device.delete().await,
            Protocol::Nvme => self.forget_namespace(session, device).await,
        }
    }

    /// Revokes this host's access, and frees the LUN. The host must not have the disk.
    pub(crate) async fn unmap(&self, wwid: &str) -> Result<(), HostError> {
        let path = format!("{}?release_lun=true", self.access_path(wwid));
        Ok(optional(self.client.request(Method::DELETE, path).run().await).map(drop)?)
    }

    /// The links with volumes' names, each with the WWID that it leads to.
    pub(crate) fn links(&self) -> impl Iterator<Item = (PathBuf, String)> {
        let in_directory = move |directory: &'static str| {
            std::fs::read_dir(self.machine.path(directory)).into_iter().flatten().flatten().filter_map(
                move |entry| {
                    let target = std::fs::read_link(entry.path()).ok()?;
                    let wwid = |protocol| {
                        Some(target.to_str()?.strip_prefix(device_by(protocol, "").to_str()?)?.to_owned())
                    };
                    let wwid = PROTOCOLS.into_iter().find_map(wwid)?;
                    Some((PathBuf::from(directory).join(entry.file_name()), wwid))
                },
            )
        };
        [Owner::Host, Owner::Guest].map(setup::link_directory).into_iter().flat_map(in_directory)
    }
}

/// udev opens a device for a moment after each writer has closed it.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
