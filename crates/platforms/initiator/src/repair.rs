//! Brings the host's disks in line with its LUNs: restores paths, takes up new sizes, and removes what is no longer mapped.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use crate::attach::{is_complete, is_path_of};
use crate::sysfs::Session;
use crate::{Host, HostError, lock};
use gemel_client::models::{HostLuns, Portal};
use gemel_client::{Method, Protocol};

/// What to do about a volume that is mapped to the host, but not attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unattached {
    /// The host maps its own volumes, so it was left by a crash.
    Unmap,
    /// Something else maps them.
    Keep,
}

impl Host {
    /// Repairs what it can, and returns what it could not. Disks that another operation has locked are left to that.
    ///
    /// # Errors
    /// If the array cannot be asked.
    pub async fn repair(&self, unattached: Unattached) -> Result<Vec<String>, HostError> {
        let Some(_repairing) = self.try_lock("repair")? else { return Ok(Vec::new()) };
        let seen: HostLuns = self.client.request(Method::GET, self.luns_path()).may_be_stale().send().await?;
        let mut problems =
            Vec::from_iter(self.restore_sessions(&seen).await.err().map(|error| error.to_string()));
        // `prepare` reports a file that cannot be read.
        if self.protocol == Protocol::Iscsi && self.machine.has_outdated_defaults().unwrap_or(true) {
            problems.extend(self.prepare().await.err().map(|error| error.to_string()));
        }
        for wwid in self.suspects(&seen, unattached) {
            let _users = self.use_sessions().await?;
            let Some(_lock) = self.try_lock(&wwid)? else { continue };
            let luns = self.luns().await?;
            if let Err(error) = self.repair_disk(&luns, &wwid, unattached).await {
                problems
                    .push(format!("{}: {error}", self.find(&luns, &wwid).map_or(&wwid, |lun| &lun.volume)));
            }
        }
        if !seen.retired.is_empty() {
            problems.extend(self.release_retired().await.err().map(|error| error.to_string()));
        }
        problems.extend(self.log_out_if_unused().await.err().map(|error| error.to_string()));
        Ok(problems)
    }

    /// Logs in at every portal of the nodes that the attached disks need.
    async fn restore_sessions(&self, luns: &HostLuns) -> Result<(), HostError> {
        let attached = luns.luns.iter().filter(|lun| self.machine.sysfs().map(&lun.wwid).is_some());
        let nodes = BTreeSet::from_iter(attached.flat_map(|lun| &lun.nodes));
        let _users = self.use_sessions().await?;
        self.log_in(&luns.target, &self.portals_of(luns, nodes)?).await
    }

    /// The WWIDs of the disks that need something done.
    fn suspects(&self, luns: &HostLuns, unattached: Unattached) -> BTreeSet<String> {
        let paths = self.paths();
        let mut suspects = BTreeSet::new();
        if self.protocol == Protocol::Nvme {
            suspects.extend(self.machine.sysfs().orphans());
        }
        for (session, device) in &paths {
            if !luns.luns.iter().any(|lun| is_path_of(session, device, luns, lun)) {
                suspects.extend(device.wwid.clone());
            }
        }
        let retired = luns.retired.iter().filter(|lun| self.find(luns, &lun.wwid).is_err());
        suspects.extend(
            retired.map(|lun| lun.wwid.clone()).filter(|wwid| self.machine.sysfs().map(wwid).is_some()),
        );
        let sessions = self.sessions();
        for lun in &luns.luns {
            let is_missing = |session: &Session| {
                let is_of = |portal: &Portal| {
                    session.portal == Some(portal.address) && lun.nodes.contains(&portal.node)
                };
                session.is_logged_in
                    && session.target == luns.target
                    && luns.portals.iter().any(is_of)
                    && !paths.iter().any(|(other, device)| other.id == session.id && device.lun == lun.lun)
            };
            let is_suspect = match self.disk(luns, lun, &paths) {
                Some(disk) => !is_complete(&disk, lun) || sessions.iter().any(is_missing),
                None => unattached == Unattached::Unmap,
            };
            suspects.extend(is_suspect.then(|| lun.wwid.clone()));
        }
        suspects
    }

    async fn repair_disk(
        &self,
        luns: &HostLuns,
        wwid: &str,
        unattached: Unattached,
    ) -> Result<(), HostError> {
        match (self.find(luns, wwid), self.machine.sysfs().map(wwid)) {
            (Ok(lun), Some(_)) => self.connect_once(luns, lun).await,
            (Ok(lun), None) => {
                let exports = self.try_lock(lock::EXPORTS)?;
                if exports.is_none() && lun.volume.contains('@') {
                    return Ok(());
                }
                self.remove_disk(wwid, None).await?;
                if unattached == Unattached::Unmap { self.unmap(wwid).await } else { Ok(()) }
            }
            (Err(_), map) => {
                // Fail what is queued, so that its user can end, and so that it is never written later.
                if self.protocol == Protocol::Nvme {
                    for (session, device) in
                        self.paths().iter().filter(|(_, device)| device.wwid.as_deref() == Some(wwid))
                    {
                        self.forget_namespace(session, device).await?;
                    }
                } else if let Some(map) = map {
                    let _ = self.machine.multipathd(&["disablequeueing", "map", &map.name]).await;
                }
                self.remove_disk(wwid, Some(Duration::ZERO)).await.map_err(|error| match error {
                    HostError::InUse(_) => {
                        HostError::Local("this host has lost access, but still has it open".to_owned())
                    }
                    error => error,
                })
            }
        }
    }

    /// Frees the retired numbers of which the host has neither a path nor a multipath device, which can outlast its paths.
    async fn release_retired(&self) -> Result<(), HostError> {
        let HostLuns { target, retired, .. } = self.luns().await?;
        let gone = retired.iter().filter(|lun| self.machine.sysfs().map(&lun.wwid).is_none());
        let mut free = Vec::from_iter(gone.map(|lun| lun.lun));
        for (session, device) in self.paths().iter().filter(|(session, _)| session.target == target) {
            if device.wwid.is_none() && free.contains(&device.lun) {
                // The scan came after the LUN had gone.
                self.delete_path(session, device).await?;
            } else {
                free.retain(|lun| *lun != device.lun);
            }
        }
        for numbers in free.chunks(MAX_RELEASED) {
            let request = self.client.request(Method::POST, format!("{}/release", self.luns_path()));
            request.body(json!({ "luns": numbers })).run().await?;
        }
        Ok(())
    }
}

/// In one request, whose size is limited.
const MAX_RELEASED: usize = 1024;
