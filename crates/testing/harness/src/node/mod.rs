//! A real `gemeld` in a temporary folder, for tests and benchmarks. It can be formatted, started, given volumes, killed
//! and restarted. It listens on free ports of 127.0.0.1, and is killed when its parent exits.

pub mod setup;

use std::fs::File;
use std::net::{Ipv6Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use gemel_disk::file::{Allocation, create};

use setup::{LoopDevice, Setup};

use super::programs;

/// Settings of a test node.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// A `gemeld` to run instead of the one that was built.
    pub program: Option<PathBuf>,
    pub disks: usize,
    pub disk_bytes: u64,
    pub allocation: Allocation,
    /// Extra bytes at the end of each disk, as a sparse hole.
    pub hole_bytes: u64,
    /// The CPU that it is pinned to.
    pub cpu: Option<usize>,
    pub setup: Setup,
    /// The setting `io_threads`, whatever the setup is.
    pub io_threads: Option<usize>,
    /// Lines added to the `[pool]` section of the configuration.
    pub pool: String,
    /// Lines added to the `[iscsi]` section of the configuration.
    pub iscsi: String,
    /// The second portal is on `[::1]`.
    pub with_ipv6: bool,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            program: None,
            disks: 4,
            disk_bytes: 128 << 20,
            // Flushing a sparse file waits for the file system's journal, and so for other processes' writes.
            allocation: Allocation::Preallocated,
            hole_bytes: 0,
            cpu: None,
            setup: Setup::of_this_test(),
            io_threads: None,
            pool: String::new(),
            iscsi: String::new(),
            with_ipv6: false,
        }
    }
}

impl NodeSettings {
    /// The defaults for a test that reads, damages or replaces the files of its disks.
    pub fn on_plain_files() -> Self {
        Self { setup: Setup::on_plain_files(), ..Self::default() }
    }
}

/// A node, running until it is dropped or killed.
pub struct Node {
    settings: NodeSettings,
    folder: PathBuf,
    /// Two portals, so that initiators have two paths.
    pub portals: [SocketAddr; 2],
    console: SocketAddr,
    child: Option<Child>,
    devices: Vec<LoopDevice>,
}

impl Node {
    /// Formats and starts a node with its files in `folder`.
    pub fn start(folder: &Path, settings: NodeSettings) -> Self {
        let [first, mut second, console] = [(); 3].map(|()| free_address());
        if settings.with_ipv6 {
            second.set_ip(Ipv6Addr::LOCALHOST.into());
        }
        let node_folder = folder.join("a");
        std::fs::create_dir_all(&node_folder).expect("the node's folder can be created");
        let disks: Vec<PathBuf> =
            (0..settings.disks).map(|n| node_folder.join(format!("disk-{n}.img"))).collect();
        let paths: Vec<String> =
            disks.iter().map(|disk| format!("{:?}", disk.display().to_string())).collect();
        let setup = settings.setup;
        let threads = setup.io_threads_line(settings.io_threads);
        let configuration = format!(
            "{threads}node = \"a\"\ncluster = \"test\"\nstate_dir = {:?}\n[pool]\ndisks = [{}]\n{}\n[iscsi]\n\
             portals = [\"{first}\", \"{second}\"]\n{}\n[management]\nsocket = {:?}\n\
             [console]\nlisten = [\"{console}\"]\n",
            node_folder.join("state").display().to_string(),
            paths.join(", "),
            setup.pool_lines(&node_folder, &settings.pool),
            settings.iscsi,
            node_folder.join("gemeld.sock").display().to_string(),
        );
        std::fs::write(node_folder.join("gemeld.toml"), configuration)
            .expect("the configuration can be written");
        let mut node = Self {
            settings,
            folder: node_folder,
            portals: [first, second],
            console,
            child: None,
            devices: Vec::new(),
        };
        for disk in &disks {
            create(disk, node.settings.disk_bytes, node.settings.allocation).expect("a disk can be created");
            let length = node.settings.disk_bytes + node.settings.hole_bytes;
            File::options()
                .write(true)
                .open(disk)
                .and_then(|file| file.set_len(length))
                .expect("it can grow");
            node.devices.extend(setup.attach(disk));
        }
        let output = node.gemeld().args(["format", "--force"]).output().expect("gemeld can be run");
        assert!(output.status.success(), "gemeld format: {}", text_of(&output));
        node.restart();
        node
    }

    /// Starts the process again after it was killed or stopped, and waits until it serves.
    pub fn restart(&mut self) {
        assert!(self.child.is_none(), "the node is still running");
        let log =
            File::options().create(true).append(true).open(self.log_path()).expect("the log can be written");
        let child = self
            .gemeld()
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file descriptor can be duplicated"))
            .stderr(log)
            .spawn()
            .expect("gemeld can be started");
        self.child = Some(child);
        let deadline = Instant::now() + Duration::from_secs(60);
        while TcpStream::connect(self.portals[0]).is_err()
            || self.gemel(&["status"]).status.code().is_none_or(|code| code >= 64)
        {
            let ended = self.child.as_mut().and_then(|child| child.try_wait().ok()).flatten();
            assert!(ended.is_none() && Instant::now() < deadline, "gemeld does not serve: {}", self.log());
            // No back-off: benchmarks time this.
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Makes the next start use the program that was built.
    pub fn upgrade(&mut self) {
        self.settings.program = None;
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a running child can be killed");
            child.wait().expect("a killed child can be waited for");
        }
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        let mut child = self.child.take().expect("the node runs");
        let asked = Command::new("kill").arg(child.id().to_string()).status().expect("kill can be run");
        assert!(asked.success());
        let ended = wait_within(&mut child, Duration::from_secs(20));
        child.kill().expect("a child that was not waited for can be killed");
        let status = child.wait().expect("a killed child can be waited for");
        assert!(ended, "gemeld did not stop: {}", self.log());
        status.code()
    }

    /// Runs the command line against this node.
    pub fn gemel(&self, arguments: &[&str]) -> Output {
        Command::new(programs::gemel())
            .args(["--cluster", &format!("unix:{}", self.folder.join("gemeld.sock").display())])
            .args(arguments)
            .stdin(Stdio::null())
            .output()
            .expect("gemel can be run")
    }

    /// Runs the command line and asserts success.
    pub fn administer(&self, arguments: &[&str]) -> String {
        let output = self.gemel(arguments);
        assert!(output.status.success(), "gemel {arguments:?}: {}\n{}", text_of(&output), self.log());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Creates a volume that every initiator may use, and returns its target name.
    pub fn create_volume(&self, name: &str, size: &str) -> String {
        self.administer(&["volume", "create", name, "--size", size]);
        self.administer(&["access", "allow", name, "*"]);
        target_name(name)
    }

    /// The URL by which libiscsi and qemu name a volume.
    pub fn url(&self, portal: usize, volume: &str) -> String {
        format!("iscsi://{}/{}/0", self.portals[portal], target_name(volume))
    }

    /// The value of a metric without labels.
    pub fn metric(&self, name: &str) -> f64 {
        let console = gemel_counterparts::http::Http::plain(self.console, crate::service::LIMIT);
        let page = console.get("/metrics").expect("the console answers").body;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("no {name} in {page}"))
    }

    /// The memory of its process: `VmRSS` for the current value, or `VmHWM` for the peak.
    pub fn memory_bytes(&self, what: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process_id())).expect("it runs");
        let value = status.lines().find_map(|line| line.strip_prefix(what)?.strip_prefix(':'));
        let kibibytes: Option<u64> = value.and_then(|value| value.trim().strip_suffix(" kB")?.parse().ok());
        kibibytes.expect("the kernel counts it") << 10
    }

    pub fn process_id(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }

    /// Whether the process is still running. A remote party must not be able to crash it.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Files of its disks.
    pub fn disk_path(&self, number: usize) -> PathBuf {
        self.folder.join(format!("disk-{number}.img"))
    }

    fn log_path(&self) -> PathBuf {
        self.folder.join("gemeld.log")
    }

    fn gemeld(&self) -> Command {
        // Killed when the thread that started it exits, even by a signal.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        if let Some(cpu) = self.settings.cpu {
            command.args(["taskset", "-c", &cpu.to_string()]);
        }
        let built = Path::new(programs::gemeld());
        command.arg(self.settings.program.as_deref().unwrap_or(built));
        command.arg("--config").arg(self.folder.join("gemeld.toml"));
        command
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("the log of the node with {:?}:\n{}", self.settings.setup, self.log());
        }
    }
}

/// A command that runs `program` for at most `limit_s` seconds, and kills it when its parent exits.
pub fn bounded(program: &str, limit_s: &str) -> Command {
    let die_with_parent = ["--pdeathsig", "KILL"];
    let mut command = Command::new("setpriv");
    command.args(die_with_parent).args(["timeout", "--kill-after=5", limit_s]);
    command.arg("setpriv").args(die_with_parent).arg(program);
    command
}

/// The iSCSI name of a volume's target.
pub fn target_name(volume: &str) -> String {
    format!("iqn.2026-11.io.gemel:test:{volume}")
}

fn wait_within(child: &mut Child, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        if child.try_wait().expect("a child can be waited for").is_some() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    false
}

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], super::ports::free_port()))
}

fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
