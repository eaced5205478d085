//! What the kernel knows of sessions, their disks, the device mapper's devices and mounts.
//!
//! Reading never waits for a disk. Writing can, so it runs on a thread of its own, with a timeout.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::identity::{is_gemel, is_managed};
use crate::machine::file_error;
use crate::sessions::Chap;
use crate::{HostError, PROTOCOLS, map_uuid};
use gemel_client::Protocol;

pub(crate) struct Sysfs(PathBuf);

/// An iSCSI session, or an NVMe controller.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) id: u32,
    pub(crate) target: String,
    pub(crate) portal: Option<SocketAddr>,
    pub(crate) is_logged_in: bool,
    pub(crate) protocol: Protocol,
    directory: PathBuf,
}

/// One path to a LUN.
#[derive(Clone, Debug)]
pub(crate) struct Device {
    pub(crate) lun: u16,
    /// Such as `sdb`; `None` until the disk driver has it, or if it is no disk. All paths to a namespace have the same.
    pub(crate) name: Option<String>,
    /// As it was when the device was scanned.
    pub(crate) wwid: Option<String>,
    protocol: Protocol,
    directory: PathBuf,
    /// The directory of its block device.
    block: Option<PathBuf>,
}

/// A multipath device, or the linear device on a namespace.
#[derive(Clone, Debug)]
pub(crate) struct Map {
    /// Such as `dm-3`.
    pub(crate) node: String,
    /// The WWID or an alias.
    pub(crate) name: String,
    pub(crate) size_bytes: u64,
    pub(crate) is_read_only: bool,
    pub(crate) protocol: Protocol,
    /// The names of the devices below it.
    pub(crate) paths: Vec<String>,
    /// `MAJOR:MINOR`.
    pub(crate) number: String,
}

/// A line of `/proc/self/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// `MAJOR:MINOR` of the file system.
    pub device: String,
    /// The mounted directory or file, within its file system.
    pub root: PathBuf,
    /// Where it is mounted.
    pub point: PathBuf,
    /// Whether it was mounted read-only.
    pub is_read_only: bool,
    /// The type of the file system.
    pub kind: String,
}

impl Sysfs {
    pub(crate) fn at(root: PathBuf) -> Self {
        Self(root)
    }

    /// The initiator name of each session.
    pub(crate) fn initiators(&self) -> impl Iterator<Item = String> + use<> {
        entries(&self.0.join("class/iscsi_session"))
            .filter_map(|(_, session)| read(&session, "initiatorname"))
            .chain(
                entries(&self.0.join("class/nvme"))
                    .filter_map(|(_, controller)| read(&controller, "hostnqn")),
            )
    }

    /// The sessions with gemel targets, each with whether [`crate::Host`] manages it.
    pub(crate) fn all_sessions(&self) -> Vec<(Session, bool)> {
        let of_initiator = |name: String| {
            let own = self.sessions(&name).into_iter().filter(|session| is_gemel(&session.target));
            own.map(move |session| (session, is_managed(&name)))
        };
        BTreeSet::from_iter(self.initiators()).into_iter().flat_map(of_initiator).collect()
    }

    /// A block device, and all that it is a partition of or is built on.
    pub(crate) fn stack(&self, name: &str) -> Vec<String> {
        let directory = self.0.join("class/block").join(name);
        let whole = read(&directory, "partition")
            .and_then(|_| Some(directory.canonicalize().ok()?.parent()?.file_name()?.to_str()?.to_owned()));
        let below = paths(&directory).into_iter().chain(whole).flat_map(|name| self.stack(&name));
        [name.to_owned()].into_iter().chain(below).collect()
    }

    pub(crate) fn sessions(&self, initiator: &str) -> Vec<Session> {
        let session = |(name, directory): (String, PathBuf)| {
            read(&directory, "initiatorname").filter(|name| name == initiator)?;
            let id: u32 = name.strip_prefix("session")?.parse().ok()?;
            let connection = self.0.join(format!("class/iscsi_connection/connection{id}:0"));
            let ip = read(&connection, "persistent_address").and_then(|text| text.parse::<IpAddr>().ok());
            let port = read(&connection, "persistent_port").and_then(|text| text.parse().ok());
            Some(Session {
                id,
                target: read(&directory, "targetname")?,
                portal: ip.zip(port).map(SocketAddr::from),
                is_logged_in: read(&directory, "state")? == "LOGGED_IN",
                protocol: Protocol::Iscsi,
                directory,
            })
        };
        let controller = |(name, directory): (String, PathBuf)| {
            read(&directory, "hostnqn").filter(|name| name == initiator)?;
            let (address, state) = (read(&directory, "address")?, read(&directory, "state")?);
            let field = |key| address.split(',').find_map(|part| part.strip_prefix(key));
            let ip = field("traddr=").and_then(|text| text.parse::<IpAddr>().ok());
            let port = field("trsvcid=").and_then(|text| text.parse().ok());
            Some(Session {
                id: name.strip_prefix("nvme")?.parse().ok()?,
                target: read(&directory, "subsysnqn")?,
                portal: ip.zip(port).map(SocketAddr::from),
                is_logged_in: state == "live",
                protocol: Protocol::Nvme,
                directory,
            })
        };
        let sessions = entries(&self.0.join("class/iscsi_session")).filter_map(session);
        sessions.chain(entries(&self.0.join("class/nvme")).filter_map(controller)).collect()
    }

    /// The WWIDs of the linear devices whose namespace has gone.
    pub(crate) fn orphans(&self) -> Vec<String> {
        let prefix = map_uuid(Protocol::Nvme, "");
        let orphan = |(_, directory): (String, PathBuf)| {
            let wwid = read(&directory, "dm/uuid")?.strip_prefix(&prefix)?.to_owned();
            (gemel_client::is_wwid(&wwid) && paths(&directory).is_empty()).then_some(wwid)
        };
        entries(&self.0.join("block")).filter_map(orphan).collect()
    }

    /// The multipath device of a volume.
    pub(crate) fn map(&self, wwid: &str) -> Option<Map> {
        let own = |(node, directory): (String, PathBuf)| {
            let uuid = node.starts_with("dm-").then(|| read(&directory, "dm/uuid"))??;
            Some((PROTOCOLS.into_iter().find(|protocol| map_uuid(*protocol, wwid) == uuid)?, node, directory))
        };
        let (protocol, node, directory) = entries(&self.0.join("block")).find_map(own)?;
        Some(Map {
            node,
            protocol,
            name: read(&directory, "dm/name")?,
            size_bytes: size_bytes(&directory),
            is_read_only: read(&directory, "ro")? == "1",
            paths: paths(&directory),
            number: read(&directory, "dev")?,
        })
    }
}

impl Session {
    /// An attribute of the session or its connection.
    pub(crate) fn setting(&self, name: &str) -> Option<String> {
        let connection =
            self.directory.ancestors().nth(2)?.join(format!("iscsi_connection/connection{}:0", self.id));
        read(&self.directory, name).or_else(|| read(&connection, name))
    }

    pub(crate) async fn set(&self, name: &str, value: &str) -> Result<(), HostError> {
        write(self.directory.join(name), value.to_owned()).await
    }

    pub(crate) fn devices(&self) -> Vec<Device> {
        if self.protocol == Protocol::Nvme {
            return entries(&self.directory).filter_map(namespace).collect();
        }
        let targets = entries(&self.directory.join("device")).filter(|(name, _)| name.starts_with("target"));
        let device = |(address, directory): (String, PathBuf)| {
            let number: u64 = address.split(':').nth(3)?.parse().ok()?;
            let wwid =
                read(&directory, "wwid").and_then(|text| Some(format!("3{}", text.strip_prefix("naa.")?)));
            let (name, block) = entries(&directory.join("block")).next().unzip();
            Some(Device {
                lun: u16::try_from(number & !FLAT_SPACE).ok()?,
                name,
                block,
                protocol: Protocol::Iscsi,
                wwid: wwid.filter(|wwid| gemel_client::is_wwid(wwid)),
                directory,
            })
        };
        targets.flat_map(|(_, target)| entries(&target)).filter_map(device).collect()
    }

    /// The secrets with which it logs in again after a failure.
    pub(crate) fn chap(&self) -> Option<Chap> {
        let secret =
            |name| read(&self.directory, name).filter(|secret| secret != "(null)" && !secret.is_empty());
        let [incoming, outgoing] = match self.protocol {
            Protocol::Iscsi => ["password", "password_in"],
            Protocol::Nvme => ["dhchap_secret", "dhchap_ctrl_secret"],
        };
        Some(Chap { incoming: secret(incoming)?, outgoing: secret(outgoing)? })
    }

    pub(crate) async fn delete_controller(&self) -> Result<(), HostError> {
        let deleted = write(self.directory.join("delete_controller"), "1".to_owned()).await;
        if self.directory.exists() { deleted } else { Ok(()) }
    }

    /// Looks for one LUN, and for no other. A controller looks for all its namespaces, in the background.
    pub(crate) async fn scan(&self, lun: u16) -> Result<(), HostError> {
        self.scan_for(&if lun < 256 { u64::from(lun) } else { u64::from(lun) | FLAT_SPACE }.to_string()).await
    }

    pub(crate) async fn scan_all(&self) -> Result<(), HostError> {
        self.scan_for("-").await
    }

    async fn scan_for(&self, number: &str) -> Result<(), HostError> {
        if self.protocol == Protocol::Nvme {
            return write(self.directory.join("rescan_controller"), "1".to_owned()).await;
        }
        let gone = |error| file_error(&self.directory, &error);
        let session = self.directory.join("device").canonicalize().map_err(gone)?;
        let host = session.parent().unwrap_or(&session);
        let file = host.join("scsi_host").join(host.file_name().unwrap_or_default()).join("scan");
        write(file, format!("- - {number}")).await
    }
}

impl Device {
    pub(crate) fn is_running(&self) -> bool {
        self.protocol == Protocol::Nvme
            || read(&self.directory, "state").is_some_and(|state| state == "running")
    }

    /// A namespace exists as soon as it is mapped, and is used only once it has a device on top.
    pub(crate) fn is_used(&self) -> bool {
        self.protocol == Protocol::Iscsi
            || self.block.iter().any(|block| entries(&block.join("holders")).next().is_some())
    }

    /// `MAJOR:MINOR`.
    pub(crate) fn number(&self) -> Option<String> {
        read(self.block.as_ref()?, "dev")
    }

    /// Whether NVMe's multipath would use it.
    pub(crate) fn is_accessible(&self) -> bool {
        read(&self.directory, "ana_state").is_none_or(|state| state.ends_with("optimized"))
    }

    pub(crate) fn is_offline(&self) -> bool {
        read(&self.directory, "state").is_some_and(|state| state == "offline")
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.block.as_deref().map_or(0, size_bytes)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.block.as_ref().is_some_and(|block| read(block, "ro").as_deref() == Some("1"))
    }

    /// Reads the size again.
    pub(crate) async fn rescan(&self) -> Result<(), HostError> {
        let file = if self.protocol == Protocol::Nvme { "../rescan_controller" } else { "rescan" };
        write(self.directory.join(file), "1".to_owned()).await
    }

    /// Removes a SCSI device.
    pub(crate) async fn delete(&self) -> Result<(), HostError> {
        let deleted = write(self.directory.join("delete"), "1".to_owned()).await;
        if self.directory.exists() { deleted } else { Ok(()) }
    }
}

/// The path `nvmeScCnN`, which leads to the block device `nvmeSnN`. Its NGUID is the volume's NAA identifier.
fn namespace((name, directory): (String, PathBuf)) -> Option<Device> {
    let (subsystem, rest) = name.strip_prefix("nvme")?.split_once('c')?;
    let name = format!("nvme{subsystem}n{}", rest.split_once('n')?.1);
    let wwid = read(&directory, "wwid").and_then(|text| Some(format!("3{}", text.strip_prefix("eui.")?)));
    let block =
        Some(directory.ancestors().nth(4)?.join("block").join(&name)).filter(|folder| folder.exists());
    Some(Device {
        lun: read(&directory, "nsid")?.parse::<u16>().ok()?.checked_sub(1)?,
        name: block.as_ref().map(|_| name),
        wwid: wwid.filter(|wwid| gemel_client::is_wwid(wwid)),
        protocol: Protocol::Nvme,
        directory,
        block,
    })
}

/// The mounts that this process sees, oldest first.
///
/// # Errors
/// If the kernel's list cannot be read.
pub fn mounts() -> Result<Vec<Mount>, HostError> {
    let text = std::fs::read("/proc/self/mountinfo");
    let text = text.map_err(|error| HostError::Local(format!("cannot read the list of mounts: {error}")))?;
    Ok(String::from_utf8_lossy(&text).lines().filter_map(mount).collect())
}

fn mount(line: &str) -> Option<Mount> {
    let (own, file_system) = line.split_once(" - ")?;
    let [_, _, device, root, point, options, ..] = Vec::from_iter(own.split(' '))[..] else { return None };
    let path = |text: &str| {
        let text = text.strip_suffix("//deleted").unwrap_or(text);
        text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
    };
    Some(Mount {
        device: device.to_owned(),
        root: path(root),
        point: path(point),
        is_read_only: options.split(',').any(|option| option == "ro"),
        kind: file_system.split(' ').next()?.to_owned(),
    })
}

fn entries(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

fn read(directory: &Path, name: &str) -> Option<String> {
    std::fs::read_to_string(directory.join(name)).ok().map(|text| text.trim().to_owned())
}

fn paths(map: &Path) -> Vec<String> {
    entries(&map.join("slaves")).filter(|(_, link)| link.exists()).map(|(name, _)| name).collect()
}

fn size_bytes(block: &Path) -> u64 {
    read(block, "size").and_then(|text| text.parse::<u64>().ok()).unwrap_or(0) * 512
}

pub(crate) async fn write(file: PathBuf, text: String) -> Result<(), HostError> {
    let (sender, written) = tokio::sync::oneshot::channel();
    let own = file.clone();
    // Not a task of the runtime, which would wait for it when the program ends.
    std::thread::spawn(move || sender.send(std::fs::write(own, text)));
    let written = tokio::time::timeout(WRITE_TIMEOUT, written).await.ok().and_then(Result::ok);
    written
        .unwrap_or_else(|| Err(std::io::ErrorKind::TimedOut.into()))
        .map_err(|error| file_error(&file, &error))
}

/// Linux keeps the addressing method in the numbers of LUNs from 256 on (SAM-5 section 4.7.7).
const FLAT_SPACE: u64 = 0x4000;
const WRITE_TIMEOUT: Duration = Duration::from_secs(45);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_read_with_its_escapes() {
        let line = r"41 25 0:5 /dm-3//deleted /var/a\040b ro,relatime shared:2 master:1 - devtmpfs udev rw";
        let (device, kind) = ("0:5".to_owned(), "devtmpfs".to_owned());
        assert_eq!(
            mount(line),
            Some(Mount { device, root: "/dm-3".into(), point: "/var/a b".into(), is_read_only: true, kind })
        );
    }
}
