//! The host's side of a volume on Linux: logging in with open-iscsi, scanning one LUN, multipath, growing and detaching.
//! With NVMe/TCP, a session is a controller, and a linear device takes the place of the multipath device (`nvme`).
//!
//! [`Connector`] is for volumes that an administrator maps. The rest is about [`Host`], which maps its own.
//!
//! It keeps no state of its own. The array says which LUNs the host has, and sysfs says which disks exist, so every
//! operation can be repeated after a crash at any step. It logs in under an initiator name of its own, and so leaves the
//! host's other sessions and disks alone.
//!
//! Guarantees:
//! - A disk is returned only if each of its paths has the volume's WWID, and there is a path to each node that is up.
//! - Unless it is declared as shared, a volume is not attached beside another host if either may write.
//! - A disk that is in use is never removed.
//! - A LUN number is released only while the host has no disk at it.

mod attach;
mod check;
mod connect;
mod detach;
mod identity;
mod iscsi;
mod lock;
mod machine;
mod multipath;
mod multipath_defaults;
mod nvme;
mod portals;
mod repair;
mod rescan;
mod sessions;
mod setup;
mod sysfs;
mod tables;

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;

pub use self::check::{Problem, Report};
pub use self::connect::{Connector, Unconnected};
pub use self::identity::{Identity, short_name};
pub use self::machine::{Machine, run};
pub use self::repair::Unattached;
pub use self::sysfs::{Mount, mounts};
use gemel_client::models::{Caller, HostLuns};
use gemel_client::{ApiError, Client, Method, Protocol, Settings, optional};

/// This machine as a host of one cluster.
pub struct Host {
    client: Client,
    machine: Machine,
    identity: Identity,
    protocol: Protocol,
    portals: Vec<String>,
    timeout: Duration,
}

/// Whose data a disk holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Host,
    /// A guest's. The host does not look for partitions, RAID members or volume groups on it.
    Guest,
}

/// How a host uses a volume.
#[derive(Clone, Copy, Debug)]
pub struct Mode {
    pub is_read_only: bool,
    /// Other hosts may have it too, and something else keeps them from ruining it. Otherwise, only readers have it together.
    pub is_shared: bool,
}

/// An attached volume.
#[derive(Clone, Debug, Serialize)]
pub struct Disk {
    /// The volume's name, or `VOLUME@SNAPSHOT`.
    pub volume: String,
    pub wwid: String,
    /// The multipath device, by a name that never leads to another volume.
    pub device: PathBuf,
    /// The size of that device.
    pub size_bytes: u64,
    /// Whether the host may only read it.
    pub read_only: bool,
    /// The nodes to which it has a working path.
    pub nodes: Vec<String>,
    /// Why it is not fully redundant; empty if it is.
    pub warning: String,
}

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The array refused, or is unavailable.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The volume is not mapped to this host.
    #[error("volume {volume} is not mapped to host {host}")]
    NotMapped {
        /// Its name or WWID.
        volume: String,
        /// The host's name.
        host: String,
    },
    /// Another entry of the volume's access list stands in the way.
    #[error(
        "{other} also has volume {volume}, and two hosts would ruin its file system: detach it there. If that host has failed, run \
         `gemel access deny {volume} '{other}'` on a storage node. For a cluster file system or a live migration, add --shared"
    )]
    NotShared { volume: String, other: String },
    /// A program has the disk open.
    #[error("the disk {0} is in use: unmount it, or stop what has it open")]
    InUse(String),
    /// A program or a file of the host failed.
    #[error("{0}")]
    Local(String),
}

impl Host {
    /// Finds out what the cluster calls the machine `name`. Nothing is changed yet.
    ///
    /// # Errors
    /// If the cluster cannot be reached with these settings.
    pub async fn open(settings: &Settings, machine: Machine, name: &str) -> Result<Self, HostError> {
        let client = Client::new(settings)?;
        let caller: Caller = client.request(Method::GET, "caller").may_be_stale().send().await?;
        let identity = Identity::new(name, &caller, settings.protocol);
        let (portals, timeout) = (settings.portals.clone(), Duration::from_secs(settings.timeout_seconds));
        Ok(Self { client, machine, identity, protocol: settings.protocol, portals, timeout })
    }

    /// The client of the cluster's API.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The host's names in the cluster.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Installs the settings and starts the services. After the first time since booting, this only compares files.
    ///
    /// # Errors
    /// If something that the protocol needs is missing or does not start.
    pub async fn prepare(&self) -> Result<(), HostError> {
        match self.protocol {
            Protocol::Iscsi => self.machine.prepare_iscsi().await,
            Protocol::Nvme => self.machine.prepare_nvme().await,
        }
    }

    /// Creates the host in the cluster, unless it exists. It gets CHAP secrets at once, because a host without them would
    /// admit anyone who knows its initiator name.
    ///
    /// # Errors
    /// If another scope or an administrator has a host of this name.
    pub async fn register(&self) -> Result<(), HostError> {
        let _lock = self.lock("sessions").await?;
        let Identity { host, initiator } = &self.identity;
        let created = self.client.request(Method::POST, "named-hosts").repeatable();
        created.body(json!({ "name": host, "initiators": [initiator] })).run().await?;
        if self.sessions().is_empty() && self.luns().await?.sessions == 0 {
            self.set_chap(&sessions::Chap::random(self.protocol)?).await?;
        }
        Ok(())
    }

    /// The host's LUNs, with every change so far.
    async fn luns(&self) -> Result<HostLuns, ApiError> {
        self.client.get(self.luns_path()).await
    }

    /// The same, or none if the host is not registered.
    async fn luns_if_registered(&self) -> Result<Option<HostLuns>, ApiError> {
        match self.luns().await {
            // A scoped token is refused an unknown host too. If the host exists, it may have been registered just now.
            Err(error) if error.status() == Some(403) => {
                let host = self.client.request(Method::GET, format!("named-hosts/{}", self.identity.host));
                match optional(host.run().await)? {
                    Some(()) => self.luns().await.map(Some),
                    None => Ok(None),
                }
            }
            luns => optional(luns),
        }
    }

    fn luns_path(&self) -> String {
        format!("named-hosts/{}/luns", self.identity.host)
    }

    fn access_path(&self, volume: &str) -> String {
        format!("volumes/{}/access/host:{}", gemel_client::escaped(volume), self.identity.host)
    }

    fn sessions(&self) -> Vec<sysfs::Session> {
        self.machine.sysfs().sessions(&self.identity.initiator)
    }

    fn not_mapped(&self, volume: &str) -> HostError {
        HostError::NotMapped { volume: volume.to_owned(), host: self.identity.host.clone() }
    }
}

/// The device of the volume with this WWID, by whichever protocol it is attached.
pub fn device_of(wwid: &str) -> PathBuf {
    Some(device_by(Protocol::Nvme, wwid))
        .filter(|device| device.exists())
        .unwrap_or_else(|| device_by(Protocol::Iscsi, wwid))
}

fn device_by(protocol: Protocol, wwid: &str) -> PathBuf {
    format!("/dev/disk/by-id/dm-uuid-{}", map_uuid(protocol, wwid)).into()
}

/// The UUID of a volume's device in the device mapper.
fn map_uuid(protocol: Protocol, wwid: &str) -> String {
    format!("{}-{wwid}", if protocol == Protocol::Nvme { "gemel" } else { "mpath" })
}

const PROTOCOLS: [Protocol; 2] = [Protocol::Iscsi, Protocol::Nvme];

/// Grows with the time waited since `start`, so that many waiting operations leave the processors to the others.
fn poll_interval(start: tokio::time::Instant) -> Duration {
    (start.elapsed() / 4).clamp(POLL, 40 * POLL)
}

/// How often to look again while waiting for the kernel, udev or multipathd.
const POLL: Duration = Duration::from_millis(50);
