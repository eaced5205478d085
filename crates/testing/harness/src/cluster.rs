//! Two nodes and a witness as three real processes, started individually. Each has its own address in 127.0.0.0/8, or
//! its own network namespace with links that can be cut ([`Network`]). They are killed when the thread that started
//! them exits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use gemel_cluster::state::format::BASE_FORMAT;
use gemel_cluster::state::{ClusterUuid, Command as Change, ControlState};
use gemel_disk::file::{Allocation, create};
use gemel_peer::authority::Authority;
use gemel_peer::quorum;
use serde_json::Value;

use super::node::setup::{LoopDevice, Setup};
use super::programs;
use gemel_counterparts::rooms::Rooms;

/// The data nodes.
pub const NODES: [&str; 2] = ["a", "b"];
pub const MEMBERS: [&str; 3] = ["a", "b", "w"];

/// Settings of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    pub disks: usize,
    pub disk_bytes: u64,
    /// How much smaller the disks of node b are.
    pub fewer_bytes_on_b: u64,
    /// Extra bytes at the end of each disk, as a sparse hole.
    pub hole_bytes: u64,
    pub allocation: Allocation,
    /// The CPU that each member is pinned to, by name.
    pub cpus: BTreeMap<&'static str, usize>,
    pub setup: Setup,
    /// The nodes' setting `io_threads`, whatever the setup is.
    pub io_threads: Option<usize>,
    /// Lines added to the `[pool]` section of the nodes' configurations.
    pub pool: String,
    /// The listen address of the nodes' portals, if it differs from the address that hosts use.
    pub portal: Option<SocketAddr>,
    /// Whether the nodes have an NVMe/TCP portal.
    pub has_nvme: bool,
    /// Sections added to the nodes' configurations.
    pub sections: String,
    /// Initial release of the members.
    pub release: Release,
}

impl ClusterSettings {
    /// The defaults for a test that reads, damages or replaces the files of its disks.
    pub fn on_plain_files() -> Self {
        Self { setup: Setup::on_plain_files(), ..Self::default() }
    }
}

/// A release of the programs.
#[derive(Clone, Debug, Default)]
pub enum Release {
    /// The current release.
    #[default]
    Present,
    /// The current release, made to claim these protocol versions.
    Claiming(Vec<&'static str>),
    /// The release whose programs are in this folder.
    Programs(PathBuf),
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            disks: 4,
            disk_bytes: 256 << 20,
            fewer_bytes_on_b: 0,
            hole_bytes: 0,
            allocation: Allocation::Sparse,
            cpus: BTreeMap::new(),
            setup: Setup::of_this_test(),
            io_threads: None,
            pool: String::new(),
            portal: None,
            has_nvme: false,
            sections: String::new(),
            release: Release::Present,
        }
    }
}

/// The network that the members are on.
pub enum Network {
    /// Private loopback addresses: this process's part of 127.0.0.0/8, and a number within it.
    Loopback([u8; 3]),
    /// One network namespace per member.
    Rooms(Rooms),
}

impl Network {
    fn loopback() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let process = std::process::id();
        let number = NEXT.fetch_add(1, Ordering::Relaxed) % 60;
        Self::Loopback([64 + (process >> 8) as u8 % 64, process as u8, 4 * number as u8])
    }

    /// Where hosts reach a node.
    fn portal(&self, node: &str) -> SocketAddr {
        let ip = match self {
            Self::Loopback(_) => self.addresses("", node)[0].clone(),
            Self::Rooms(_) => Rooms::portal(node).to_owned(),
        };
        format!("{ip}:3260").parse().expect("an address")
    }

    /// The addresses at which one member reaches another, one per link.
    fn addresses(&self, from: &str, to: &str) -> Vec<String> {
        match self {
            Self::Loopback([room, process, number]) => {
                let seat = MEMBERS.iter().position(|member| *member == to).expect("a member") as u8;
                vec![format!("127.{room}.{process}.{}", number + 1 + seat)]
            }
            Self::Rooms(_) => Rooms::addresses(from, to),
        }
    }

    /// The address on which a member listens for the others.
    fn listens_on(&self, member: &str) -> String {
        match self {
            Self::Loopback(_) => self.addresses("", member)[0].clone(),
            Self::Rooms(_) => "0.0.0.0".to_owned(),
        }
    }

    /// A command that runs `program` in a member's network.
    fn command(&self, member: &str, program: &str) -> Command {
        match self {
            Self::Loopback(_) => Command::new(program),
            Self::Rooms(rooms) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", &rooms.name(member), program]);
                command
            }
        }
    }
}

/// A cluster whose members run until they are killed or the cluster is dropped.
pub struct Cluster {
    settings: ClusterSettings,
    pub network: Network,
    uuid: ClusterUuid,
    /// The release that each member runs.
    releases: RefCell<BTreeMap<String, Release>>,
    processes: RefCell<BTreeMap<String, Child>>,
    devices: RefCell<Vec<LoopDevice>>,
    folder: PathBuf,
    _place: Option<tempfile::TempDir>,
    /// One cluster at a time: the tests limit how long hosts may wait, and CPUs are few.
    _turn: Option<MutexGuard<'static, ()>>,
}

static TURN: Mutex<()> = Mutex::new(());

impl Cluster {
    /// A cluster in a temporary folder, on loopback addresses.
    pub fn start(settings: ClusterSettings) -> Self {
        Self::start_on(Network::loopback(), settings)
    }

    /// A cluster in a temporary folder.
    pub fn start_on(network: Network, settings: ClusterSettings) -> Self {
        let place = tempfile::tempdir().expect("a temporary folder");
        // A failed test must not affect the next one.
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut cluster = Self::start_in(place.path(), network, settings);
        (cluster._place, cluster._turn) = (Some(place), Some(turn));
        cluster
    }

    /// A cluster in `folder`, on loopback addresses, beside any others.
    pub fn start_at(folder: &Path, settings: ClusterSettings) -> Self {
        Self::start_in(folder, Network::loopback(), settings)
    }

    fn start_in(folder: &Path, network: Network, settings: ClusterSettings) -> Self {
        let cluster = Self {
            settings,
            network,
            uuid: ClusterUuid(std::array::from_fn(|n| n as u8 + 1)),
            releases: RefCell::default(),
            processes: RefCell::default(),
            devices: RefCell::default(),
            folder: folder.to_owned(),
            _place: None,
            _turn: None,
        };
        MEMBERS.iter().for_each(|member| cluster.install(member, cluster.settings.release.clone()));
        cluster.found();
        MEMBERS.iter().for_each(|member| cluster.spawn(member));
        cluster.wait_until("all three vote", || {
            NODES
                .iter()
                .all(|node| cluster.try_ask(node, &["cluster", "show"]).is_some_and(|seen| votes(&seen) == 3))
        });
        cluster
    }

    /// Creates the keys, disks, configurations and the initial Raft log.
    fn found(&self) {
        let authority = Authority::create(self.uuid).expect("keys can be made");
        for member in MEMBERS {
            let home = self.folder.join(member);
            authority
                .issue(&member.parse().expect("a name"), &home.join("tls"))
                .expect("keys can be written");
            if member != "w" {
                authority.save(&home.join("tls")).expect("keys can be written");
            }
            std::fs::write(self.configuration(member), self.configuration_text(member)).expect("written");
        }
        for node in NODES {
            for number in 0..self.settings.disks {
                self.create_disk(node, number);
            }
            self.format(node);
        }
        let log = self.folder.join("a/state").join(quorum::NODE_DIRECTORY);
        let (name, uuid) = ("a".parse().expect("a name"), self.uuid);
        let create =
            Change::CreateCluster { name: "test".parse().expect("a name"), uuid, created_unix_ms: 1 };
        let is_previous = matches!(self.settings.release, Release::Programs(_));
        let empty = if is_previous { ControlState::in_format(BASE_FORMAT) } else { ControlState::new() };
        let state = empty.beginning_with([create]).expect("a cluster begins like this");
        quorum::found(&log, &name, uuid, &state).expect("the first log can be made");
    }

    /// Creates a blank disk. The file must not exist.
    pub fn create_disk(&self, node: &str, number: usize) {
        let path = self.disk_path(node, number);
        let bytes = self.settings.disk_bytes - if node == "b" { self.settings.fewer_bytes_on_b } else { 0 };
        create(&path, bytes, self.settings.allocation).expect("a disk can be created");
        let file = std::fs::File::options().write(true).open(&path).expect("it is there");
        file.set_len(bytes + self.settings.hole_bytes).expect("it can grow");
        self.devices.borrow_mut().extend(self.settings.setup.attach(&path));
    }

    fn format(&self, node: &str) {
        let output = self.try_format(node, &[]);
        assert!(output.status.success(), "{}", text_of(&output));
    }

    /// Runs `gemeld format --force` with more arguments.
    pub fn try_format(&self, node: &str, more: &[&str]) -> Output {
        let mut command = Command::new(self.program(node));
        command.arg("--config").arg(self.configuration(node)).args(["format", "--force"]).args(more);
        command.output().expect("gemeld can be run")
    }

    /// Replaces all disks of a stopped node, and formats a new pool on them.
    pub fn replace_all_disks(&self, node: &str) {
        for number in 0..self.settings.disks {
            std::fs::remove_file(self.disk_path(node, number)).expect("a disk can be removed");
            self.create_disk(node, number);
        }
        self.format(node);
    }

    fn configuration_text(&self, member: &str) -> String {
        let (home, listen) = (self.folder.join(member), self.network.listens_on(member));
        let (state, tls) = (home.join("state"), home.join("tls"));
        let head = match member {
            "w" => format!("name = \"w\"\nstate_dir = {state:?}\n"),
            _ => {
                let disks: Vec<PathBuf> =
                    (0..self.settings.disks).map(|number| self.disk_path(member, number)).collect();
                // By default, one node has a small cache.
                let is_free = !self.settings.pool.contains("map_memory");
                let map = if member == "b" && is_free { "map_memory = \"1M\"" } else { "" };
                let threads = self.settings.setup.io_threads_line(self.settings.io_threads);
                let nvme = match self.settings.has_nvme {
                    true => format!("[nvme]\nportals = [\"{}\"]\n", self.nvme_portal(member)),
                    false => String::new(),
                };
                format!(
                    "{threads}node = \"{member}\"\ncluster = \"test\"\nstate_dir = {state:?}\n[pool]\ndisks = {disks:?}\n{map}\nwait_for_disks_s = 0\n{}\n\
                     {nvme}[iscsi]\nportals = [\"{}\"]\n[management]\nsocket = {:?}\n[console]\nlisten = []\n{}",
                    self.settings.setup.pool_lines(&home, &self.settings.pool),
                    self.settings.portal.unwrap_or_else(|| self.network.portal(member)),
                    home.join("gemeld.sock"),
                    self.settings.sections,
                )
            }
        };
        let mirror = match member {
            "w" => String::new(),
            _ => format!("mirror_listen = [\"{listen}:3263\"]\n"),
        };
        let peers = MEMBERS.iter().filter(|other| **other != member).map(|other| {
            let addresses = self.network.addresses(member, other);
            let kind = match *other {
                "w" => "witness = true\n".to_owned(),
                _ => format!("mirror = {addresses:?}\n"),
            };
            format!("[[pair.peers]]\nname = \"{other}\"\naddresses = {addresses:?}\n{kind}")
        });
        format!(
            "{head}[pair]\nlisten = [\"{listen}:3261\"]\n{mirror}cluster_uuid = \"{}\"\ntls_dir = {tls:?}\n{}",
            self.uuid,
            peers.collect::<String>(),
        )
    }

    fn configuration(&self, member: &str) -> PathBuf {
        self.folder.join(member).join(if member == "w" { "witness.toml" } else { "gemeld.toml" })
    }

    /// Replaces text in a member's configuration.
    pub fn reconfigure(&self, member: &str, text: &str, instead: &str) {
        let before = std::fs::read_to_string(self.configuration(member)).expect("it is there");
        assert!(before.contains(text), "{text} is not in {before}");
        std::fs::write(self.configuration(member), before.replace(text, instead)).expect("written");
    }

    /// The network namespaces of the cluster.
    pub fn rooms(&self) -> &Rooms {
        match &self.network {
            Network::Rooms(rooms) => rooms,
            Network::Loopback(_) => panic!("it was not started in rooms"),
        }
    }

    /// The alerts in a node's status, as text.
    pub fn alerts(&self, node: &str) -> String {
        self.try_ask(node, &["status"]).unwrap_or_default()["attention"].to_string()
    }

    /// A file of a node's pool.
    pub fn disk_path(&self, node: &str, number: usize) -> PathBuf {
        self.folder.join(node).join(format!("disk-{number}.img"))
    }

    /// A member's state directory.
    pub fn state_directory(&self, member: &str) -> PathBuf {
        self.folder.join(member).join("state")
    }

    /// Installs another release on a stopped member.
    pub fn install(&self, member: &str, release: Release) {
        self.releases.borrow_mut().insert(member.to_owned(), release);
    }

    fn program(&self, member: &str) -> PathBuf {
        let (name, present) = match member {
            "w" => ("gemel-witness", programs::witness()),
            _ => ("gemeld", programs::gemeld()),
        };
        match self.releases.borrow().get(member) {
            Some(Release::Programs(folder)) => folder.join(name),
            _ => present.into(),
        }
    }

    /// Starts a member's process.
    pub fn spawn(&self, member: &str) {
        let log = File::options().create(true).append(true).open(self.log_path(member)).expect("a log");
        let claims = match self.releases.borrow().get(member) {
            Some(Release::Claiming(claims)) => claims.clone(),
            _ => Vec::new(),
        };
        let mut command = self.network.command(member, "setpriv");
        command.args(["--pdeathsig", "KILL"]);
        if let Some(cpu) = self.settings.cpus.get(member) {
            command.args(["taskset", "-c", &cpu.to_string()]);
        }
        let child = command
            .arg(self.program(member))
            .arg("--config")
            .arg(self.configuration(member))
            .args(claims.iter().flat_map(|claim| ["--claim-protocol", claim]))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a descriptor can be duplicated"))
            .stderr(log)
            .spawn()
            .expect("a member can be started");
        let before = self.processes.borrow_mut().insert(member.to_owned(), child);
        assert!(before.is_none(), "{member} was running");
    }

    /// Sends SIGKILL.
    pub fn kill(&self, member: &str) {
        let child = self.processes.borrow_mut().remove(member);
        let mut child = child.unwrap_or_else(|| panic!("{member} does not run"));
        child.kill().expect("a child can be killed");
        let status = child.wait().expect("a killed child can be waited for");
        assert_eq!(
            status.signal(),
            Some(libc::SIGKILL),
            "{member} had ended by itself:\n{}",
            self.log(member)
        );
    }

    /// Sends SIGTERM, and returns how long the member took to exit.
    pub fn stop(&self, member: &str) -> Duration {
        let (began, pid) = (Instant::now(), self.pid(member));
        signal(pid, libc::SIGTERM);
        let mut child = self.processes.borrow_mut().remove(member).expect("it runs");
        self.wait_until("it ends", || child.try_wait().expect("a child can be waited for").is_some());
        let status = child.wait().expect("it has ended");
        assert!(status.success(), "{member} ended with {status}:\n{}", self.log(member));
        began.elapsed()
    }

    /// Waits until a member exits by itself, and returns its log.
    pub fn wait_ended(&self, member: &str) -> String {
        let mut child = self.processes.borrow_mut().remove(member).expect("it runs");
        self.wait_until("it ends", || child.try_wait().expect("a child can be waited for").is_some());
        self.log(member)
    }

    /// Sends SIGSTOP: the member freezes, and its sockets stay open.
    pub fn pause(&self, member: &str) {
        let pid = self.pid(member);
        signal(pid, libc::SIGSTOP);
        if programs::are_simulated() {
            return;
        }
        // One thread receives the signal and stops the others, which keep running until it is scheduled.
        self.wait_until("all threads have stopped", || {
            let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
            // Threads may exit meanwhile. The state follows the name, which is in parentheses (proc_pid_stat(5)).
            let stat = |thread: std::io::Result<std::fs::DirEntry>| {
                std::fs::read_to_string(thread?.path().join("stat"))
            };
            threads.filter_map(|thread| stat(thread).ok()).all(|stat| stat.contains(") T "))
        });
    }

    /// Sends SIGCONT.
    pub fn resume(&self, member: &str) {
        signal(self.pid(member), libc::SIGCONT);
    }

    pub fn pid(&self, member: &str) -> u32 {
        self.processes.borrow().get(member).unwrap_or_else(|| panic!("{member} does not run")).id()
    }

    /// A member's resident memory.
    pub fn memory_bytes(&self, member: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid(member))).expect("it runs");
        let kibibytes =
            |line: &str| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok();
        status.lines().find_map(kibibytes).expect("VmRSS is there") << 10
    }

    /// Runs the command line against a node.
    pub fn gemel(&self, node: &str, arguments: &[&str]) -> Output {
        self.command(node, arguments).output().expect("gemel can be run")
    }

    /// Starts the command line against a node.
    pub fn start_gemel(&self, node: &str, arguments: &[&str]) -> Child {
        let mut command = self.command(node, arguments);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("gemel can be run")
    }

    /// Builds a command line for a node, without running it.
    pub fn command(&self, node: &str, arguments: &[&str]) -> Command {
        let mut command = self.network.command(node, "timeout");
        command.args(["--signal", "KILL", "10", programs::gemel()]);
        let socket = format!("unix:{}", self.folder.join(node).join("gemeld.sock").display());
        command.args(["--cluster", &socket, "--json"]).args(arguments).stdin(Stdio::null());
        command
    }

    /// Runs the command line and asserts success.
    pub fn administer(&self, node: &str, arguments: &[&str]) {
        let output = self.gemel(node, arguments);
        assert!(output.status.success(), "gemel {arguments:?}: {}", text_of(&output));
    }

    /// Runs the command line, and returns its JSON output if there is any.
    pub fn try_ask(&self, node: &str, arguments: &[&str]) -> Option<Value> {
        serde_json::from_slice(&self.gemel(node, arguments).stdout).ok()
    }

    /// A property of a volume, as a node sees it.
    pub fn volume(&self, node: &str, volume: &str, property: &str) -> String {
        let shown = self.try_ask(node, &["volume", "show", volume]).unwrap_or_default();
        shown[property].as_str().unwrap_or_default().to_owned()
    }

    /// Creates a volume that every initiator may use, and returns its target name.
    pub fn create_volume(&self, name: &str, size: &str, options: &[&str]) -> String {
        let arguments: Vec<&str> =
            ["volume", "create", name, "--size", size].iter().chain(options).copied().collect();
        self.administer("a", &arguments);
        self.administer("a", &["access", "allow", name, "*"]);
        format!("iqn.2026-11.io.gemel:test:{name}")
    }

    /// Moves a volume to a node, and waits until it is served there and in sync. The request is repeated if it was
    /// dropped, which happens when the mirror stream to that node has not started yet.
    pub fn move_volume(&self, volume: &str, to: &str) {
        let from = other(to);
        self.wait_until("it is moved", || {
            self.gemel(from, &["volume", "move", volume, "--to", to]).status.success()
                || self.volume(to, volume, "primary") == to
        });
        self.wait_until("it is there", || self.volume(to, volume, "primary") == to);
        self.wait_in_sync(to, volume);
    }

    /// Whether a node's log has an event of this kind whose message contains `text`.
    pub fn has_event(&self, node: &str, kind: &str, text: &str) -> bool {
        let output = self.gemel(node, &["event", "list"]);
        let listed = String::from_utf8_lossy(&output.stdout).into_owned();
        let events = listed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let mut messages =
            events.filter(|event| event["kind"] == kind).map(|event| event["message"].to_string());
        messages.any(|message| message.contains(text))
    }

    /// Waits until a node reports that a volume is in sync.
    pub fn wait_in_sync(&self, node: &str, volume: &str) {
        self.wait_until("the volume is in sync", || self.volume(node, volume, "state") == "in-sync");
    }

    pub fn wait_until(&self, what: &str, condition: impl FnMut() -> bool) {
        if !holds_within(Duration::from_secs(40), condition) {
            self.print_logs();
            panic!("timed out waiting until {what}");
        }
    }

    pub fn portal(&self, node: &str) -> SocketAddr {
        self.network.portal(node)
    }

    pub fn nvme_portal(&self, node: &str) -> SocketAddr {
        SocketAddr::new(self.portal(node).ip(), 4420)
    }

    pub fn log(&self, member: &str) -> String {
        std::fs::read_to_string(self.log_path(member)).unwrap_or_default()
    }

    fn log_path(&self, member: &str) -> PathBuf {
        self.folder.join(member).join("log")
    }

    fn print_logs(&self) {
        eprintln!("{:?}", self.settings.setup);
        for member in MEMBERS {
            let log = self.log(member);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("the log of {member} ends:\n{}", lines[lines.len().saturating_sub(60)..].join("\n"));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.processes.get_mut().values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            self.print_logs();
        }
    }
}

/// Whether `condition` becomes true within `limit`.
pub fn holds_within(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() > limit {
            return false;
        }
        pause_since(started);
    }
    true
}

/// Sleeps between two checks of a condition, longer as the wait goes on: most checks start a program.
pub fn pause_since(started: Instant) {
    std::thread::sleep((started.elapsed() / 4).clamp(Duration::from_millis(40), Duration::from_millis(400)));
}

/// The other data node.
pub fn other(node: &str) -> &'static str {
    if node == "a" { "b" } else { "a" }
}

fn votes(shown: &Value) -> usize {
    let members = shown["members"].as_array();
    members.map_or(0, |members| members.iter().filter(|member| member["votes"] == true).count())
}

fn signal(pid: u32, signal: libc::c_int) {
    let pid = libc::pid_t::try_from(pid).expect("a process id");
    // SAFETY: the call only sends a signal, to a child process that has not been reaped.
    assert_eq!(unsafe { libc::kill(pid, signal) }, 0, "process {pid} is gone");
}

fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
