//! Attaching: from a LUN in the host's target to a multipath device with a path to each node.
//!
//! Each round looks at what exists and does what is missing. It asks the array again, because a node may fail meanwhile.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::json;
use tokio::time::{Duration, Instant, sleep};

use crate::lock::Lock;
use crate::machine::file_error;
use crate::sysfs::{Device, Session};
use crate::{Disk, Host, HostError, Mode, Owner, device_by, poll_interval, portals, setup};
use gemel_client::models::{AccessEntries, AccessEntry, Allowed, HostLuns, Lun, Portal, Volume};
use gemel_client::{Method, Protocol, escaped};

impl Host {
    /// Maps a volume or `VOLUME@SNAPSHOT` to this host, and attaches it. Returns the disk with a link that has its name.
    ///
    /// # Errors
    /// A volume that was not attached before is then unmapped again.
    pub async fn attach(&self, volume: &str, mode: Mode, owner: Owner) -> Result<Disk, HostError> {
        self.prepare().await?;
        // Without a session, an earlier registration may have ended before it set the CHAP secrets.
        if self.sessions().is_empty() || self.luns_if_registered().await?.is_none() {
            self.register().await?;
        }
        let users = self.use_sessions().await?;
        let is_snapshot = volume.contains('@');
        let (name, wwid, lock) = if is_snapshot {
            let (wwid, lock) = self.export(volume).await?;
            (volume.to_owned(), wwid, lock)
        } else {
            let Volume { name, wwid, .. } = self.client.get(format!("volumes/{}", escaped(volume))).await?;
            check_names(&name, &wwid)?;
            let lock = self.lock(&wwid).await?;
            (name, wwid, lock)
        };
        let is_read_only = mode.is_read_only || is_snapshot;
        let is_mapped = self.find(&self.luns().await?, &wwid).is_ok_and(|lun| lun.read_only == is_read_only);
        if !is_mapped {
            self.check_sharing(&name, mode).await?;
            // A disk that has lost access has an outdated cache, and a change of the mode would fail its writes.
            self.remove_disk(&wwid, None).await?;
        }
        let is_new = self.machine.sysfs().map(&wwid).is_none();
        let attach = async {
            if !is_mapped {
                // Of two hosts that attach at once, the array refuses one if the other writes. A reader shows only afterwards.
                self.map(&wwid, Mode { is_read_only, ..mode }).await?;
                self.check_sharing(&name, mode).await?;
            }
            self.move_link_of_renamed(&name, &wwid, owner).await?;
            // The link comes first, because LVM's filter goes by it.
            let link = self.link(&name, &wwid, owner)?;
            Ok(Disk { device: link, ..self.connect(&wwid, owner).await? })
        };
        let attached = attach.await;
        if attached.is_err() && is_new {
            // The first error says more, and `repair` completes this.
            if self.remove_disk(&wwid, None).await.is_ok() {
                let _ = self.unmap(&wwid).await;
            }
            drop((lock, users));
            let _ = self.log_out_if_unused().await;
        }
        attached
    }

    /// Gives an attached disk a second link, which is removed with it. Returns the disk with that link.
    ///
    /// # Errors
    /// If the link cannot be made.
    pub async fn add_link(&self, disk: Disk, name: &str, owner: Owner) -> Result<Disk, HostError> {
        check_names(name, &disk.wwid)?;
        let _lock = self.lock(&disk.wwid).await?;
        let luns = self.luns().await?;
        if self.find(&luns, name).is_ok_and(|other| other.wwid != disk.wwid) {
            return Err(HostError::Local(format!("the link {name} belongs to the volume of that name")));
        }
        self.move_link_of_renamed(name, &disk.wwid, owner).await?;
        Ok(Disk { device: self.link(name, &disk.wwid, owner)?, ..disk })
    }

    /// Attaches a volume that something else has mapped to this host, or takes up its new size.
    ///
    /// # Errors
    /// [`HostError::NotMapped`] and others.
    pub async fn attach_mapped(&self, wwid: &str, owner: Owner) -> Result<Disk, HostError> {
        self.find(&self.luns().await?, wwid)?;
        self.prepare().await?;
        let _locks = (self.use_sessions().await?, self.lock(wwid).await?);
        self.connect(wwid, owner).await
    }

    /// Takes up the new size of an attached volume. Returns `None` if it is not attached.
    ///
    /// # Errors
    /// If a path does not show the new size.
    pub async fn grow(&self, volume: &str) -> Result<Option<Disk>, HostError> {
        let luns = self.luns_if_registered().await?.unwrap_or_default();
        let Ok(Lun { wwid, .. }) = self.find(&luns, volume) else { return Ok(None) };
        let _locks = (self.use_sessions().await?, self.lock(wwid).await?);
        match self.machine.sysfs().map(wwid) {
            Some(_) => self.connect(wwid, Owner::Host).await.map(Some),
            None => Ok(None),
        }
    }

    /// The attached volumes.
    ///
    /// # Errors
    /// If the array cannot be asked.
    pub async fn disks(&self) -> Result<Vec<Disk>, HostError> {
        let paths = self.paths();
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let luns =
            self.client.request(Method::GET, self.luns_path()).may_be_stale().send::<HostLuns>().await?;
        Ok(luns.luns.iter().filter_map(|lun| self.disk(&luns, lun, &paths)).collect())
    }

    /// Maps a snapshot, and returns its WWID and its lock. It has neither until it is mapped.
    async fn export(&self, snapshot: &str) -> Result<(String, Lock), HostError> {
        let _exports = self.keep_exports().await?;
        for _ in 0..EXPORT_ATTEMPTS {
            let wwid = self.map(snapshot, Mode { is_read_only: true, is_shared: true }).await?;
            check_names(snapshot, &wwid)?;
            let lock = self.lock(&wwid).await?;
            // The lock's last holder may have detached it, which ends the export.
            if self.find(&self.luns().await?, &wwid).is_ok() {
                return Ok((wwid, lock));
            }
        }
        Err(self.not_mapped(snapshot))
    }

    /// The caller holds the disk's lock.
    async fn connect(&self, wwid: &str, owner: Owner) -> Result<Disk, HostError> {
        let deadline = Instant::now() + self.timeout;
        if owner == Owner::Guest {
            for marker in setup::guest_markers(self.protocol, wwid) {
                self.machine.install(&marker, "")?;
            }
        }
        loop {
            let luns = self.luns().await?;
            let lun = self.find(&luns, wwid)?;
            let outcome = self.reach_nodes(&luns, lun).await;
            let outcome = match self.connect_once(&luns, lun).await {
                Err(error @ HostError::InUse(_)) => Err(error),
                connected => outcome.and(connected),
            };
            let paths = self.paths();
            let disk = self.disk(&luns, lun, &paths).filter(|disk| is_complete(disk, lun));
            match (disk, outcome) {
                (_, Err(error @ (HostError::InUse(_) | HostError::Api(_)))) => return Err(error),
                // One of several portals of a node may be unreachable.
                (Some(disk), _) if self.is_usable(&luns, lun, &paths) => return Ok(disk),
                (_, outcome) if Instant::now() >= deadline => {
                    let reason = outcome
                        .err()
                        .map_or_else(|| "multipath has not set it up".to_owned(), |error| error.to_string());
                    let (volume, nodes) = (&lun.volume, lun.nodes.join(" and "));
                    return Err(HostError::Local(format!(
                        "volume {volume} needs a path to node {nodes}: {reason}"
                    )));
                }
                _ => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Logs in to the nodes with which there is no session. `repair` keeps trying a node's other portals.
    async fn reach_nodes(&self, luns: &HostLuns, lun: &Lun) -> Result<(), HostError> {
        let sessions = self.sessions();
        let is_used = |portal: &&Portal| {
            sessions
                .iter()
                .any(|session| session.target == luns.target && session.portal == Some(portal.address))
        };
        let is_reached =
            |node: &String| luns.portals.iter().filter(is_used).any(|portal| portal.node == *node);
        self.log_in(&luns.target, &self.portals_of(luns, lun.nodes.iter().filter(|node| !is_reached(node)))?)
            .await
    }

    pub(crate) fn portals_of<'a>(
        &self,
        luns: &HostLuns,
        nodes: impl IntoIterator<Item = &'a String>,
    ) -> Result<Vec<SocketAddr>, HostError> {
        let portals = nodes.into_iter().map(|node| {
            if self.protocol == Protocol::Nvme && luns.portals.iter().all(|portal| portal.node != *node) {
                return Err(HostError::Local(format!(
                    "node {node} does not listen for NVMe/TCP: set nvme.portals in its configuration"
                )));
            }
            portals::of_node(&luns.portals, node, &self.portals)
        });
        Ok(portals.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Does what is missing, with the sessions that there are. Goes on after a step has failed for one path, and returns the first error.
    pub(crate) async fn connect_once(&self, luns: &HostLuns, lun: &Lun) -> Result<(), HostError> {
        self.remove_outdated(luns, lun).await?;
        if self.protocol == Protocol::Iscsi && self.machine.sysfs().map(&lun.wwid).is_none() {
            self.machine.claim(&lun.wwid).await?;
        }
        let mut outcome = Ok(());
        for session in
            self.sessions().iter().filter(|session| session.target == luns.target && session.is_logged_in)
        {
            outcome = outcome.and(self.scan(session, lun).await);
        }
        outcome.and(self.assemble(luns, lun).await)
    }

    /// Removes the devices that an earlier mapping has left at this LUN or of this volume. They lead nowhere, or elsewhere.
    async fn remove_outdated(&self, luns: &HostLuns, lun: &Lun) -> Result<(), HostError> {
        // A namespace that has gone and come back is another device.
        if self
            .machine
            .sysfs()
            .map(&lun.wwid)
            .is_some_and(|map| map.protocol == Protocol::Nvme && map.paths.is_empty())
        {
            return self.remove_devices(&lun.wwid, None).await;
        }
        for (session, device) in self.paths() {
            let (is_here, is_ours) = (
                session.target == luns.target && device.lun == lun.lun,
                device.wwid.as_ref() == Some(&lun.wwid),
            );
            let has_other_mode = device.size_bytes() > 0 && device.is_read_only() != lun.read_only;
            if is_ours && (!is_here || has_other_mode) {
                // Whoever has it open would go on with an outdated cache.
                self.remove_devices(&lun.wwid, None).await?;
                return match self.protocol {
                    Protocol::Iscsi => Ok(()),
                    Protocol::Nvme if is_here => device.rescan().await,
                    Protocol::Nvme => self.forget_namespace(&session, &device).await,
                };
            }
            if is_here && !is_ours {
                self.delete_path(&session, &device).await?;
            }
        }
        Ok(())
    }

    /// Gives a session a device for the LUN, with the volume's WWID and size.
    async fn scan(&self, session: &Session, lun: &Lun) -> Result<(), HostError> {
        let find = || session.devices().into_iter().find(|device| device.lun == lun.lun);
        let portal = session.portal.map(|portal| portal.to_string()).unwrap_or_default();
        let failed = |what: &str| HostError::Local(format!("LUN {} at {portal} {what}", lun.lun));
        // The kernel does not bring back a device that its error handling has given up.
        if let Some(device) = find().filter(Device::is_offline) {
            device.delete().await?;
        }
        if find().is_none() {
            session.scan(lun.lun).await?;
            wait_for(|| self.protocol == Protocol::Iscsi || find().is_some()).await;
        }
        let device = find().ok_or_else(|| failed("was not found"))?;
        if device.wwid.as_ref() != Some(&lun.wwid) {
            self.delete_path(session, &device).await?;
            return Err(failed(&format!("is another disk, {}", device.wwid.unwrap_or_default())));
        }
        // The disk driver takes up a new device in the background.
        wait_for(|| find().is_none_or(|device| device.size_bytes() > 0)).await;
        match find() {
            Some(device) if device.size_bytes() != lun.size_bytes => device.rescan().await,
            _ => Ok(()),
        }
    }

    /// Brings the multipath device in line with the paths.
    async fn assemble(&self, luns: &HostLuns, lun: &Lun) -> Result<(), HostError> {
        let own = self.paths().into_iter().filter(|(session, device)| is_path_of(session, device, luns, lun));
        let (current, outdated): (Vec<_>, Vec<_>) =
            own.partition(|(_, device)| device.size_bytes() == lun.size_bytes);
        if current.is_empty() {
            return Err(HostError::Local("no path shows the volume with its size".to_owned()));
        }
        if self.protocol == Protocol::Nvme {
            self.assemble_linear(lun, &current[0].1).await?;
            wait_for(|| self.has_device_file(&lun.wwid)).await;
            return Ok(());
        }
        let map = || self.machine.sysfs().map(&lun.wwid);
        // Multipath needs one size on all paths, and a path to a node that is down keeps the old one. It is restored later.
        for (_, device) in &outdated {
            if let Some(name) = &device.name {
                let _ = self.machine.multipathd(&["del", "path", name]).await;
            }
            device.delete().await?;
        }
        if let Some(map) = map().filter(|map| map.size_bytes != lun.size_bytes) {
            self.machine.multipathd(&["resize", "map", &map.name]).await?;
        }
        let missing = || {
            let known = map().map(|map| map.paths).unwrap_or_default();
            Vec::from_iter(
                current
                    .iter()
                    .filter_map(|(_, device)| device.name.clone())
                    .filter(|name| !known.contains(name)),
            )
        };
        // multipathd normally does this by itself, on udev's events.
        wait_for(|| missing().is_empty()).await;
        for name in missing() {
            self.machine.multipathd(&["add", "path", &name]).await?;
        }
        wait_for(|| self.has_device_file(&lun.wwid)).await;
        Ok(())
    }

    /// Whether the device file exists, and the multipath device has no path that leads elsewhere.
    fn is_usable(&self, luns: &HostLuns, lun: &Lun, paths: &[(Session, Device)]) -> bool {
        let Some(map) = self.machine.sysfs().map(&lun.wwid) else { return false };
        let mut used = paths
            .iter()
            .filter(|(_, device)| device.name.as_ref().is_some_and(|name| map.paths.contains(name)));
        used.all(|(session, device)| is_path_of(session, device, luns, lun))
            && self.has_device_file(&lun.wwid)
    }

    fn has_device_file(&self, wwid: &str) -> bool {
        let target = std::fs::read_link(self.machine.path(device_by(self.protocol, wwid)));
        self.machine
            .sysfs()
            .map(wwid)
            .zip(target.ok())
            .is_some_and(|(map, target)| target.ends_with(map.node))
    }

    /// The state of a volume that has a multipath device.
    pub(crate) fn disk(&self, luns: &HostLuns, lun: &Lun, paths: &[(Session, Device)]) -> Option<Disk> {
        let map = self.machine.sysfs().map(&lun.wwid)?;
        let works = |(session, device): &&(Session, Device)| {
            is_path_of(session, device, luns, lun)
                && session.is_logged_in
                && device.is_running()
                && device.name.as_ref().is_some_and(|name| map.paths.contains(name))
        };
        let portals: Vec<SocketAddr> =
            paths.iter().filter(works).filter_map(|(session, _)| session.portal).collect();
        let has_path = |node: &&String| {
            luns.portals.iter().any(|portal| portal.node == **node && portals.contains(&portal.address))
        };
        let down = lun.missing_nodes.iter().map(|node| format!("node {node} is down or in maintenance"));
        let lost = lun
            .nodes
            .iter()
            .filter(|node| !has_path(node))
            .map(|node| format!("there is no path to node {node}"));
        Some(Disk {
            volume: lun.volume.clone(),
            wwid: lun.wwid.clone(),
            device: device_by(self.protocol, &lun.wwid),
            size_bytes: map.size_bytes,
            read_only: map.is_read_only,
            nodes: lun.nodes.iter().filter(has_path).cloned().collect(),
            warning: Vec::from_iter(down.chain(lost)).join("; "),
        })
    }

    pub(crate) fn paths(&self) -> Vec<(Session, Device)> {
        let of_session =
            |session: Session| session.devices().into_iter().map(move |device| (session.clone(), device));
        self.sessions().into_iter().flat_map(of_session).collect()
    }

    pub(crate) fn find<'a>(&self, luns: &'a HostLuns, volume: &str) -> Result<&'a Lun, HostError> {
        luns.luns
            .iter()
            .find(|lun| lun.wwid == volume || lun.volume == volume)
            .ok_or_else(|| self.not_mapped(volume))
    }

    async fn map(&self, volume: &str, mode: Mode) -> Result<String, HostError> {
        let request = self.client.request(Method::PUT, self.access_path(volume));
        let body = json!({ "lun": "auto", "read_only": mode.is_read_only, "exclusive": !mode.is_shared });
        Ok(request.body(body).send::<Allowed>().await?.wwid)
    }

    /// Refuses a volume that another entry may write to. A writer is also refused beside a host of its scope that reads, whose
    /// file system would change under its cache. An administrator's entry for reading, as for a backup, is no obstacle.
    async fn check_sharing(&self, volume: &str, mode: Mode) -> Result<(), HostError> {
        if mode.is_shared || volume.contains('@') {
            return Ok(());
        }
        let AccessEntries { entries } = self.client.get(format!("access?volume={}", escaped(volume))).await?;
        let own = format!("host:{}", self.identity.host);
        let is_of_scope =
            |other: &str| other.starts_with("host:") && other.rsplit('.').next() == own.rsplit('.').next();
        let is_obstacle = |entry: &AccessEntry| {
            entry.volume == volume
                && entry.initiator != own
                && (!entry.read_only || !mode.is_read_only && is_of_scope(&entry.initiator))
        };
        match entries.into_iter().find(is_obstacle) {
            Some(entry) => Err(HostError::NotShared { volume: entry.volume, other: entry.initiator }),
            None => Ok(()),
        }
    }

    /// If a link with this name leads to another volume, which has been renamed since, gives that one a link with its new name.
    async fn move_link_of_renamed(&self, name: &str, wwid: &str, owner: Owner) -> Result<(), HostError> {
        let link = Path::new(setup::link_directory(owner)).join(name);
        let Some((_, other)) = self.links().find(|(path, other)| *path == link && other != wwid) else {
            return Ok(());
        };
        match self.find(&self.luns().await?, &other) {
            Ok(Lun { volume, .. }) if !volume.contains('/') => self.link(volume, &other, owner).map(drop),
            _ => Ok(()),
        }
    }

    /// Makes the link with a volume's name.
    fn link(&self, volume: &str, wwid: &str, owner: Owner) -> Result<PathBuf, HostError> {
        let link = Path::new(setup::link_directory(owner)).join(volume);
        let file = self.machine.path(&link);
        if std::fs::read_link(&file).is_ok_and(|target| target == device_by(self.protocol, wwid)) {
            return Ok(link);
        }
        self.machine.remove(&link)?;
        let made = std::fs::create_dir_all(self.machine.path(setup::link_directory(owner)));
        made.and_then(|()| std::os::unix::fs::symlink(device_by(self.protocol, wwid), &file))
            .map_err(|error| file_error(&file, &error))?;
        Ok(link)
    }
}

/// Both become names of files.
fn check_names(name: &str, wwid: &str) -> Result<(), HostError> {
    if name.contains('/') || !gemel_client::is_wwid(wwid) {
        return Err(HostError::Local(format!("a disk cannot have the name {name:?} and the WWID {wwid:?}")));
    }
    Ok(())
}

/// Whether a disk has its size, and a path to each node that is up.
pub(crate) fn is_complete(disk: &Disk, lun: &Lun) -> bool {
    disk.nodes == lun.nodes && disk.size_bytes == lun.size_bytes && disk.read_only == lun.read_only
}

pub(crate) fn is_path_of(session: &Session, device: &Device, luns: &HostLuns, lun: &Lun) -> bool {
    session.target == luns.target && device.lun == lun.lun && device.wwid.as_ref() == Some(&lun.wwid)
}

/// Waits for a few seconds at most. The caller looks at the result.
pub(crate) async fn wait_for(is_done: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_done() && start.elapsed() < SETTLE_TIME {
        sleep(poll_interval(start)).await;
    }
}

const EXPORT_ATTEMPTS: usize = 8;
const SETTLE_TIME: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
