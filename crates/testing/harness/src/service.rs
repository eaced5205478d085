//! Real `gemeld` and `gemel` processes for the daemon's tests. They use free ports of 127.0.0.1 and a temporary folder,
//! and are stopped when the test ends.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use super::node::setup::Setup;
use super::programs;

/// Timeout for any step.
pub const LIMIT: Duration = Duration::from_secs(30);

/// The folder, configuration and, while it runs, the process of a node.
pub struct Service {
    pub folder: tempfile::TempDir,
    pub iscsi: u16,
    pub console: u16,
    pub setup: Setup,
    /// Lines of its `[pool]` section.
    pub pool: String,
    /// Lines at the end of the configuration.
    pub extra: String,
    pub disks: Vec<PathBuf>,
    /// Extra environment variables of the daemon.
    pub environment: Vec<(String, String)>,
    process: Option<Child>,
}

impl Service {
    /// A node with `count` sparse disks of 256 MiB, neither formatted nor started.
    pub fn new(count: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let [iscsi, console] = [(); 2].map(|()| super::ports::free_port());
        let disks: Vec<_> = (0..count).map(|n| folder.path().join(format!("disk-{n}"))).collect();
        disks.iter().for_each(|disk| create_disk(disk, 256 << 20));
        let service = Self {
            folder,
            iscsi,
            console,
            setup: Setup::on_plain_files(),
            pool: "wait_for_disks_s = 0".to_owned(),
            extra: String::new(),
            disks,
            environment: Vec::new(),
            process: None,
        };
        service.configure();
        service
    }

    /// A formatted and started node.
    pub fn serving() -> Self {
        let mut service = Self::new(4);
        service.format();
        service.start();
        service
    }

    /// Writes the configuration from the fields.
    pub fn configure(&self) {
        let disks: Vec<_> =
            self.disks.iter().map(|disk| format!("{:?}", disk.display().to_string())).collect();
        let threads = self.setup.io_threads_line(None);
        let text = format!(
            "{threads}node = \"a\"\ncluster = \"test\"\nstate_dir = {:?}\n[pool]\ndisks = [{}]\n{}\n[iscsi]\n\
             portals = [\"127.0.0.1:{}\"]\n[management]\nsocket = {:?}\n\
             [console]\nlisten = [\"127.0.0.1:{}\"]\n{}",
            self.state_dir().display().to_string(),
            disks.join(", "),
            self.setup.pool_lines(self.folder.path(), &self.pool),
            self.iscsi,
            self.socket().display().to_string(),
            self.console,
            self.extra,
        );
        std::fs::write(self.configuration(), text).unwrap();
    }

    pub fn configuration(&self) -> PathBuf {
        self.folder.path().join("gemeld.toml")
    }

    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("gemeld.sock")
    }

    pub fn state_dir(&self) -> PathBuf {
        self.folder.path().join("state")
    }

    /// Runs `gemeld` with these arguments until it exits.
    pub fn gemeld(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(programs::gemeld());
        command.arg("--config").arg(self.configuration()).args(arguments);
        finish(command)
    }

    pub fn format(&self) {
        let output = self.gemeld(&["format"]);
        assert!(output.status.success(), "{}", errors(&output));
    }

    /// Starts the daemon and waits until it serves.
    pub fn start(&mut self) {
        self.spawn();
        self.wait_until_serving();
    }

    /// Starts the daemon.
    pub fn spawn(&mut self) {
        let log = std::fs::File::options().create(true).append(true).open(self.log_path()).unwrap();
        let child = Command::new(programs::gemeld())
            .arg("--config")
            .arg(self.configuration())
            .envs(self.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.process = Some(child);
    }

    pub fn wait_until_serving(&mut self) {
        wait_until("the daemon serves", || {
            let child = self.process.as_mut().unwrap();
            assert!(child.try_wait().unwrap().is_none(), "the daemon ended:\n{}", self.log());
            self.gemel(&["status"]).status.code().is_some_and(|code| code < 64)
        });
    }

    /// Sends the daemon a signal, and returns its exit code unless the signal killed it.
    pub fn end(&mut self, signal: &str) -> Option<i32> {
        let mut child = self.process.take().unwrap();
        let sent = Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap();
        assert!(sent.success());
        let mut status = None;
        wait_until("the daemon ends", || {
            status = child.try_wait().unwrap();
            status.is_some()
        });
        status.and_then(|status| status.code())
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("gemeld.log")
    }

    pub fn gemel_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(programs::gemel());
        command.args(["--cluster", &format!("unix:{}", self.socket().display())]).args(arguments);
        command
    }

    /// Runs the command line.
    pub fn gemel(&self, arguments: &[&str]) -> Output {
        finish(self.gemel_command(arguments))
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn succeed(&self, arguments: &[&str]) -> String {
        let output = self.gemel(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", errors(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command with `--json` that must succeed, and returns each line as a value.
    pub fn json(&self, arguments: &[&str]) -> Vec<serde_json::Value> {
        let arguments: Vec<_> = arguments.iter().copied().chain(["--json"]).collect();
        self.succeed(&arguments).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Runs a command that must fail, and returns its exit code and error message.
    pub fn refuse(&self, arguments: &[&str]) -> (i32, String) {
        let output = self.gemel(arguments);
        assert!(!output.status.success(), "{arguments:?} succeeded");
        assert!(output.stdout.is_empty(), "errors belong on standard error");
        (output.status.code().unwrap(), errors(&output))
    }

    /// Replaces the contents of a volume, which is created if need be.
    pub fn fill(&self, volume: &str, data: &[u8]) {
        let file = self.folder.path().join("contents");
        std::fs::write(&file, data).unwrap();
        let (file, size) = (file.to_str().unwrap(), data.len().to_string());
        self.succeed(&["volume", "import", file, volume, "--confirm", volume, "--size", &size]);
    }

    /// The contents of a volume or a snapshot.
    pub fn contents(&self, source: &str) -> Vec<u8> {
        let output = self.gemel(&["volume", "export", source, "-"]);
        assert!(output.status.success(), "{}", errors(&output));
        output.stdout
    }

    /// The output of `gemel status --json`, whatever its exit code.
    pub fn status(&self) -> serde_json::Value {
        serde_json::from_slice(&self.gemel(&["--json", "status"]).stdout).unwrap()
    }

    /// A page of the console: status line and body.
    pub fn page(&self, path: &str) -> (String, String) {
        let page =
            gemel_counterparts::http::Http::plain(([127, 0, 0, 1], self.console), LIMIT).get(path).unwrap();
        (page.head.lines().next().unwrap().to_owned(), page.body)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.take() {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
            if std::thread::panicking() {
                eprintln!("the log of the daemon with {:?}:\n{}", self.setup, self.log());
            }
        }
    }
}

pub fn create_disk(path: &Path, bytes: u64) {
    std::fs::File::create(path).unwrap().set_len(bytes).unwrap();
}

/// Copies a file or a folder, with its holes, over what is at `to`.
pub fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}

/// What a process wrote to standard error.
pub fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Waits until `condition` holds, within [`LIMIT`].
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < LIMIT, "timed out waiting until {what}");
        super::cluster::pause_since(started);
    }
}

/// Runs a command until it exits, and kills it after [`LIMIT`].
pub fn finish(mut command: Command) -> Output {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let pid = child.id();
    let (done, ended) = std::sync::mpsc::channel();
    let watchdog = std::thread::spawn(move || {
        if ended.recv_timeout(LIMIT).is_err() {
            Command::new("kill").args(["-9", &pid.to_string()]).status().unwrap();
        }
    });
    let output = child.wait_with_output().unwrap();
    // The watchdog has already exited if it killed the command.
    let _ = done.send(());
    watchdog.join().unwrap();
    output
}
