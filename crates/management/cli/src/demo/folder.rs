//! A demo's directory: its disks, its configuration files, and the settings needed to resume it.
//!
//! `DIR/demo.json` holds the settings, and is written only after everything else has been created. Each member has a
//! subdirectory (`DIR/a/`, and with two nodes `DIR/b/` and `DIR/w/`) with its configuration file, pid file, log,
//! `state/`, `tls/` and, for a node, `disk-N.img`. A lock on `DIR/demo.lock` keeps a second demo out, and
//! `DIR/demo.begun` marks the subdirectories as belonging to a demo.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cluster::args::{InitArguments, JoinArguments, LocalArguments, MemberAddress, MemberArgument};
use crate::cluster::configuration::{MembersConfiguration, NodeConfiguration, member, witness_text};
use crate::cluster::paths::MemberPaths;
use crate::error::{CliError, Context};
use crate::local_socket;
use gemel_cluster::name::{ClusterName, NameError, NodeName};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::ClusterUuid;
use gemel_peer::settings::PeerAddress;

#[derive(Debug, PartialEq, Eq)]
pub struct DemoMember {
    /// Its name, which is also the name of its directory.
    pub name: &'static str,
    /// The address that it listens on.
    pub address: &'static str,
    pub program: &'static str,
}

/// All possible members. A single-node demo uses only the first.
const MEMBERS: [DemoMember; 3] = [
    DemoMember { name: "a", address: "127.0.0.1", program: "gemeld" },
    DemoMember { name: "b", address: "127.0.0.2", program: "gemeld" },
    DemoMember { name: "w", address: "127.0.0.3", program: "gemel-witness" },
];
/// Name of the cluster.
const CLUSTER: &str = "demo";

impl DemoMember {
    /// Whether it is a storage node rather than the witness.
    pub fn is_node(&self) -> bool {
        self.program == "gemeld"
    }

    /// `node` or `witness`.
    pub(crate) fn noun(&self) -> &'static str {
        if self.is_node() { "node" } else { "witness" }
    }
}

/// The members of a demo with this number of nodes.
pub(crate) fn demo_members(nodes: u32) -> &'static [DemoMember] {
    if nodes == 1 { &MEMBERS[..1] } else { &MEMBERS }
}

/// A demo's directory. It is locked if it came from [`DemoDirectory::prepare`].
pub struct DemoDirectory {
    path: PathBuf,
    _lock: Option<File>,
}

/// A node's four consecutive ports: iSCSI, management and cluster traffic, console, and mirroring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    iscsi: u16,
}

/// The saved settings of a demo.
#[derive(Clone, Serialize, Deserialize)]
pub struct Settings {
    /// The ports used at the last start.
    pub ports: Ports,
    /// Storage nodes.
    #[serde(default = "one")]
    pub nodes: u32,
    /// The UUID of a two-node cluster.
    #[serde(default)]
    pub cluster_uuid: Option<ClusterUuid>,
    /// The version of the directory's layout.
    #[serde(default)]
    format: u32,
}

fn one() -> u32 {
    1
}

/// From this version on, members are created by `gemel cluster`.
const FORMAT: u32 = 1;

impl Settings {
    /// For a new demo.
    pub fn new(ports: Ports, nodes: u32, cluster_uuid: Option<ClusterUuid>) -> Self {
        Self { ports, nodes, cluster_uuid, format: FORMAT }
    }
}

impl DemoDirectory {
    /// Opens the directory of an existing demo.
    pub fn open(path: &Path) -> Result<Self, CliError> {
        let folder = Self { path: absolute(path)?, _lock: None };
        folder.settings()?;
        Ok(folder)
    }

    /// Creates or opens the directory at `path`, and locks it against other demos.
    pub(crate) fn prepare(path: &Path) -> Result<Self, CliError> {
        let path = absolute(path)?;
        fs::create_dir_all(&path).or_cannot_use("create the directory", &path)?;
        let lock_path = path.join("demo.lock");
        let lock = File::create(&lock_path).or_cannot_use("create", &lock_path)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            CliError::Refused(format!(
                "another demo is running in {}; stop it, or choose a different --dir",
                path.display()
            ))
        })?;
        Ok(Self { path, _lock: Some(lock) })
    }

    /// The directory's absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A file of a member.
    pub fn file(&self, seat: &DemoMember, name: &str) -> PathBuf {
        self.path.join(seat.name).join(name)
    }

    /// The configuration of a member.
    pub fn configuration(&self, seat: &DemoMember) -> PathBuf {
        self.file(seat, if seat.is_node() { "gemeld.toml" } else { "witness.toml" })
    }

    /// The settings of an earlier demo, if one was fully created here.
    pub(crate) fn existing_settings(&self) -> Result<Option<Settings>, CliError> {
        if self.path.join("demo.json").exists() { self.settings().map(Some) } else { Ok(None) }
    }

    /// The saved settings; an error if no demo was fully created here.
    pub fn settings(&self) -> Result<Settings, CliError> {
        let path = self.path.join("demo.json");
        let none = |reason: String| {
            CliError::Usage(format!(
                "there is no demo in {} ({reason}); start one with: gemel demo --dir DIR",
                self.path.display()
            ))
        };
        let text = gemel_service::small_file::read_text(&path).map_err(|error| none(error.to_string()))?;
        let settings: Settings =
            serde_json::from_str(&text).map_err(|error| none(format!("demo.json: {error}")))?;
        if settings.format < FORMAT && settings.nodes > 1 {
            return Err(CliError::Usage(format!(
                "the demo in {} was created by an earlier version of gemel: choose a different --dir",
                self.path.display()
            )));
        }
        Ok(settings)
    }

    /// Saves the settings atomically.
    pub(crate) fn write_settings(&self, settings: &Settings) -> Result<(), CliError> {
        let text = serde_json::to_string(settings).or_cannot("write the demo's settings")?;
        let (new, path) = (self.path.join("demo.json.new"), self.path.join("demo.json"));
        fs::write(&new, text).or_cannot_use("write", &new)?;
        fs::rename(&new, &path).or_cannot_use("write", &path)
    }

    /// Creates the members' directories and the nodes' sparse disks, after removing the files of an interrupted
    /// attempt.
    pub fn create(&self, nodes: u32, disks: u32, size_bytes: u64) -> Result<(), CliError> {
        let marker = self.path.join("demo.begun");
        let homes = demo_members(nodes).iter().map(|seat| self.path.join(seat.name));
        if let Some(home) = homes.into_iter().find(|home| home.exists() && !marker.exists()) {
            let reason =
                format!("{} exists and is not part of a demo: choose a different --dir", home.display());
            return Err(CliError::Refused(reason));
        }
        File::create(&marker).or_cannot_use("create", &marker)?;
        for seat in demo_members(nodes) {
            let home = self.path.join(seat.name);
            if home.exists() {
                fs::remove_dir_all(&home).or_cannot_use("remove", &home)?;
            }
            fs::create_dir_all(&home).or_cannot_use("create the directory", &home)?;
            for number in (1..=disks).filter(|_| seat.is_node()) {
                let path = self.file(seat, &format!("disk-{number}.img"));
                let file = File::create(&path).or_cannot_use("create the disk", &path)?;
                file.set_len(size_bytes).or_cannot_use("resize the disk", &path)?;
            }
        }
        Ok(())
    }

    /// The arguments of `gemel cluster init` for the first node.
    pub(crate) fn init_arguments(&self, nodes: u32, ports: Ports) -> Result<InitArguments, CliError> {
        let first = &MEMBERS[0];
        let others = |seat: &DemoMember| -> Result<MemberArgument, CliError> {
            Ok(MemberArgument {
                name: name(seat)?,
                addresses: vec![MemberAddress(address(seat, ports.members())?)],
            })
        };
        let (mut peer, mut witness) = (None, None);
        if nodes == 2 {
            (peer, witness) = (Some(others(&MEMBERS[1])?), Some(others(&MEMBERS[2])?));
        }
        Ok(InitArguments {
            cluster_name: cluster_name()?,
            name: name(first)?,
            address: vec![MemberAddress(address(first, ports.members())?)],
            peer,
            witness,
            room: Vec::new(),
            single: nodes == 1,
            compress: false,
            local: self.local_arguments(first, ports)?,
        })
    }

    /// The arguments of `gemel cluster join` for another member.
    pub(crate) fn join_arguments(
        &self,
        seat: &DemoMember,
        ports: Ports,
        token: &str,
    ) -> Result<JoinArguments, CliError> {
        let local = match seat.is_node() {
            true => self.local_arguments(seat, ports)?,
            false => LocalArguments { dir: Some(self.path.join(seat.name)), ..LocalArguments::default() },
        };
        Ok(JoinArguments { token: token.to_owned(), witness: !seat.is_node(), local })
    }

    fn local_arguments(&self, seat: &DemoMember, ports: Ports) -> Result<LocalArguments, CliError> {
        let socket = local_socket::of_own_node(address(seat, ports.members())?)
            .map_err(|reason| CliError::Local(format!("cannot create a directory for sockets: {reason}")))?;
        Ok(LocalArguments {
            disk: self.disks(seat),
            portal: vec![address(seat, ports.iscsi())?],
            console: Some(address(seat, ports.console())?),
            dir: Some(self.path.join(seat.name)),
            socket: Some(socket),
            ..LocalArguments::default()
        })
    }

    /// Whether every node still has its disks.
    pub(crate) fn has_disks(&self, nodes: u32) -> bool {
        demo_members(nodes).iter().filter(|seat| seat.is_node()).all(|seat| !self.disks(seat).is_empty())
    }

    fn disks(&self, seat: &DemoMember) -> Vec<PathBuf> {
        let disk = |number: u32| self.file(seat, &format!("disk-{number}.img"));
        (1..).map(disk).take_while(|path| path.exists()).collect()
    }

    /// Rewrites the members' configuration files, because the ports may have changed or the directory may have moved.
    pub(crate) fn write_configurations(&self, settings: &Settings) -> Result<(), CliError> {
        let Settings { nodes, ports, cluster_uuid, .. } = settings;
        let all = demo_members(*nodes)
            .iter()
            .map(|seat| Ok(member(&name(seat)?, &[address(seat, ports.members())?], !seat.is_node())));
        let all: Vec<PeerAddress> = all.collect::<Result<_, CliError>>()?;
        for (seat, own) in demo_members(*nodes).iter().zip(&all) {
            let peers: Vec<_> = all.iter().filter(|other| other.name != own.name).cloned().collect();
            let members = cluster_uuid.map(|uuid| MembersConfiguration { uuid, own, peers: &peers });
            let arguments = self.join_arguments(seat, *ports, "")?.local;
            let kind = if seat.is_node() { SeatKind::Node } else { SeatKind::Witness };
            let places = MemberPaths::new(kind, &arguments)?;
            let text = match (&members, kind) {
                (Some(members), SeatKind::Witness) => witness_text(&places, members),
                _ => NodeConfiguration {
                    places: &places,
                    name: &own.name,
                    cluster: &cluster_name()?,
                    disks: &arguments.disk,
                    fast_disks: &[],
                    parity: None,
                    key_file: None,
                    portals: &arguments.portal,
                    console: arguments.console,
                    members,
                }
                .text(),
            };
            let path = &places.configuration;
            fs::write(path, text).or_cannot_use("write", path)?;
            self.configure_replication(seat, *ports, *nodes)?;
        }
        Ok(())
    }

    /// Adds the replication port to a node's configuration. By default it would be open on all of the machine's addresses.
    pub fn configure_replication(&self, seat: &DemoMember, ports: Ports, nodes: u32) -> Result<(), CliError> {
        if !seat.is_node() {
            return Ok(());
        }
        let (path, address) = (self.configuration(seat), address(seat, ports.replication(nodes))?);
        let text = gemel_service::small_file::read_text(&path).or_cannot_use("read", &path)?;
        let text = format!("{text}\n[replication]\nlisten = [\"{address}\"]\n");
        fs::write(&path, text).or_cannot_use("write", &path)
    }

    /// Deletes the directory and its contents.
    pub fn remove(self) -> Result<(), CliError> {
        fs::remove_dir_all(&self.path).or_cannot_use("remove", &self.path)
    }
}

impl Ports {
    /// The ports starting at `iscsi`. With 0, finds consecutive ports that are free on all members.
    pub fn choose(iscsi: u16, nodes: u32) -> Result<Self, CliError> {
        if iscsi != 0 {
            if iscsi > u16::MAX - (PORTS_PER_MEMBER - 1) {
                return Err(CliError::Usage(format!(
                    "--port {iscsi} is too high: the next three ports are needed too"
                )));
            }
            return Ok(Self { iscsi });
        }
        // Stay below the ephemeral port range, and start at a different offset in each process so that concurrent demos
        // do not collide.
        let start = std::process::id() % CANDIDATES;
        let candidates = (0..CANDIDATES)
            .map(|step| FIRST_CANDIDATE + PORTS_PER_MEMBER * ((start + step) % CANDIDATES) as u16);
        let is_free = |port: u16| {
            demo_members(nodes).iter().all(|seat| TcpListener::bind((seat.address, port)).is_ok())
        };
        let mut found = candidates.filter(|iscsi| (*iscsi..*iscsi + PORTS_PER_MEMBER).all(is_free));
        found.next().map(|iscsi| Self { iscsi }).ok_or_else(|| {
            let reason = format!(
                "cannot find {PORTS_PER_MEMBER} consecutive free ports; specify the first with --port"
            );
            CliError::Local(reason)
        })
    }

    /// iSCSI.
    pub fn iscsi(self) -> u16 {
        self.iscsi
    }

    /// Management and cluster traffic.
    pub fn members(self) -> u16 {
        self.iscsi + 1
    }

    /// Console and metrics.
    pub fn console(self) -> u16 {
        self.iscsi + 2
    }

    /// Replication, which is opened only by `gemel remote token`. A single node uses the port that a pair mirrors on.
    fn replication(self, nodes: u32) -> u16 {
        self.iscsi.saturating_add(if nodes == 1 { 3 } else { 5 })
    }
}

fn name(seat: &DemoMember) -> Result<NodeName, CliError> {
    seat.name.parse().map_err(|error: NameError| CliError::Local(error.to_string()))
}

fn cluster_name() -> Result<ClusterName, CliError> {
    CLUSTER.parse().map_err(|error: NameError| CliError::Local(error.to_string()))
}

fn address(seat: &DemoMember, port: u16) -> Result<SocketAddr, CliError> {
    let address = format!("{}:{port}", seat.address);
    address.parse().map_err(|error| CliError::Local(format!("{address}: {error}")))
}

/// The number of ports per member. The last, for mirroring, is derived from the cluster port.
const PORTS_PER_MEMBER: u16 = 4;
/// The first port that `--port 0` tries, and the number of port ranges it tries.
const FIRST_CANDIDATE: u16 = 20_000;
const CANDIDATES: u32 = 3_000;

fn absolute(path: &Path) -> Result<PathBuf, CliError> {
    std::path::absolute(path).or_cannot_use("find", path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_written_configurations_are_those_of_init() {
        let place = tempfile::tempdir().unwrap();
        for nodes in [1, 2] {
            let name = format!("with \"quotes\" and ünicode {nodes}");
            let folder = DemoDirectory::prepare(&place.path().join(name)).unwrap();
            let ports = Ports { iscsi: 5000 };
            folder.create(nodes, 3, 4096).unwrap();
            let made = crate::cluster::init::run(&folder.init_arguments(nodes, ports).unwrap()).unwrap();
            folder.configure_replication(&MEMBERS[0], ports, nodes).unwrap();
            let configuration = folder.configuration(&MEMBERS[0]);
            let first = fs::read_to_string(&configuration).unwrap();
            let uuid = made.uuid.map(|uuid| uuid.try_into().unwrap());
            folder.write_configurations(&Settings::new(ports, nodes, uuid)).unwrap();
            assert_eq!(fs::read_to_string(&configuration).unwrap(), first);
            let config = gemel_node::config::Config::load(&configuration).unwrap();
            assert_eq!(config.pool.disks, folder.disks(&MEMBERS[0]));
            assert_eq!((config.console.listen[0].port(), config.pair.is_some()), (5002, nodes == 2));
            assert_eq!(made.tokens.len(), if nodes == 2 { 2 } else { 0 });
            if nodes == 2 {
                let witness = fs::read_to_string(folder.configuration(&MEMBERS[2])).unwrap();
                assert!(
                    witness.contains("127.0.0.3:5001") && folder.disks(&MEMBERS[2]).is_empty(),
                    "{witness}"
                );
            }
        }
    }

    #[test]
    fn files_that_are_not_a_demos_are_kept() {
        let place = tempfile::tempdir().unwrap();
        let theirs = place.path().join("a/state/precious");
        fs::create_dir_all(theirs.parent().unwrap()).unwrap();
        fs::write(&theirs, "").unwrap();
        for _ in 0..2 {
            let refused = DemoDirectory::prepare(place.path()).unwrap().create(2, 3, 4096);
            assert!(matches!(refused, Err(CliError::Refused(_))) && theirs.exists());
        }
    }

    #[test]
    fn a_folder_is_used_by_one_demo_at_a_time_and_remembered() {
        let place = tempfile::tempdir().unwrap();
        let first = DemoDirectory::prepare(place.path()).unwrap();
        assert!(matches!(DemoDirectory::prepare(place.path()), Err(CliError::Refused(_))));
        assert!(
            matches!(DemoDirectory::open(place.path()), Err(CliError::Usage(_))),
            "nothing to restart yet"
        );
        first.write_settings(&Settings::new(Ports { iscsi: 5000 }, 1, None)).unwrap();
        drop(first);
        assert_eq!(DemoDirectory::open(place.path()).unwrap().settings().unwrap().ports.members(), 5001);
        assert!(DemoDirectory::prepare(place.path()).is_ok());
        let old: Settings = serde_json::from_str(r#"{"ports":{"iscsi":5000}}"#).unwrap();
        assert_eq!(old.nodes, 1, "of a demo that an earlier version made");
    }
}
