//! A member's process: started from this binary's directory, tracked by its pid file, and stopped with a signal.

use std::cell::RefCell;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::folder::{DemoDirectory, DemoMember};
use crate::error::{CliError, Context};
use gemel_service::terminal;

/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A node or the witness of a demo, running or not.
pub struct Node<'a> {
    folder: &'a DemoDirectory,
    /// The member that it runs.
    pub seat: &'static DemoMember,
    /// The child process, if this process started it and therefore has to reap it.
    child: RefCell<Option<Child>>,
}

impl<'a> Node<'a> {
    /// A member of the demo in `folder`.
    pub fn new(folder: &'a DemoDirectory, seat: &'static DemoMember) -> Self {
        Self { folder, seat, child: RefCell::new(None) }
    }

    /// The demo's directory.
    pub(crate) fn folder_path(&self) -> &Path {
        self.folder.path()
    }

    /// Formats the node's disks.
    pub async fn format(&self) -> Result<(), CliError> {
        let output = tokio::process::Command::new(self.program()?)
            .arg("--config")
            .arg(self.configuration())
            .args(["format", "--force"])
            .stdin(Stdio::null())
            .output()
            .await
            .map_err(|error| CliError::Local(format!("cannot run {}: {error}", self.seat.program)))?;
        if output.status.success() {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&output.stderr);
        Err(CliError::Local(format!("cannot format the demo's disks: {}", text.trim())))
    }

    /// Starts the process with its output redirected to its log, and returns its pid.
    pub fn start(&self) -> Result<u32, CliError> {
        let log_path = self.log_path();
        let log = File::options().create(true).append(true).open(&log_path);
        let log = log.or_cannot_use("write", &log_path)?;
        let for_errors = log.try_clone().or_cannot("open the log")?;
        let child = Command::new(self.program()?)
            .arg("--config")
            .arg(self.configuration())
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(for_errors)
            // Ctrl-C must reach only the demo, which then stops its members cleanly.
            .process_group(0)
            .spawn()
            .map_err(|error| CliError::Local(format!("cannot start {}: {error}", self.seat.program)))?;
        let pid = child.id();
        self.child.replace(Some(child));
        let path = self.pid_file();
        fs::write(&path, format!("{pid}\n")).or_cannot_use("write", &path)?;
        Ok(pid)
    }

    /// The pid of the running process, whichever process started it. A pid reused by another program is ignored.
    pub(crate) fn running_pid(&self) -> Option<u32> {
        if let Some(child) = self.child.borrow_mut().as_mut()
            && matches!(child.try_wait(), Ok(None))
        {
            // A process that has just started has no command line yet, so skip the check below.
            return Some(child.id());
        }
        let pid: u32 = fs::read_to_string(self.pid_file()).ok()?.trim().parse().ok()?;
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let configuration = self.configuration();
        let ours = command
            .split(|&byte| byte == 0)
            .any(|argument| argument == configuration.as_os_str().as_encoded_bytes());
        ours.then_some(pid)
    }

    /// Reaps the child process if it has exited.
    pub(crate) fn reap(&self) {
        let mut child = self.child.borrow_mut();
        if child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None))) {
            *child = None;
        }
    }

    /// Stops the process with SIGTERM, and kills it if it does not exit in time.
    pub async fn stop(&self) {
        let started = Instant::now();
        let Some(pid) = self.running_pid() else { return };
        self.signal(pid, Signal::TERM);
        while self.running_pid() == Some(pid) && started.elapsed() < STOP_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(20)).await;
            self.reap();
        }
        if self.running_pid() == Some(pid) {
            terminal::notice(&format!("gemel: {} (pid {pid}) did not stop; killing it", self.seat.program));
            self.signal(pid, Signal::KILL);
        }
        // A stale pid file is harmless, because its pid is verified before use.
        let _ = fs::remove_file(self.pid_file());
    }

    /// The last lines of its log.
    pub(crate) fn end_of_log(&self) -> String {
        let path = self.log_path();
        let text = gemel_service::files::read_lossy(&path)
            .unwrap_or_else(|error| format!("cannot read it: {error}"));
        let lines: Vec<_> = text.lines().collect();
        let end = lines[lines.len().saturating_sub(8)..].join("\n");
        format!("{end}\n(full log: {})", path.display())
    }

    fn signal(&self, pid: u32, signal: Signal) {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        if let Some(Err(error)) = pid.map(|pid| kill_process(pid, signal)) {
            terminal::notice(&format!("gemel: cannot signal {}: {error}", self.seat.program));
        }
    }

    fn configuration(&self) -> PathBuf {
        self.folder.configuration(self.seat)
    }

    fn log_path(&self) -> PathBuf {
        self.folder.file(self.seat, &format!("{}.log", self.seat.program))
    }

    fn pid_file(&self) -> PathBuf {
        self.folder.file(self.seat, &format!("{}.pid", self.seat.program))
    }

    /// The member's program, in the same directory as this one.
    fn program(&self) -> Result<PathBuf, CliError> {
        let own = std::env::current_exe().or_cannot("determine this program's path")?;
        let program = own.with_file_name(self.seat.program);
        if program.is_file() {
            return Ok(program);
        }
        Err(CliError::Local(format!(
            "{} not found: the demo needs {} in the same directory as this program; build it with: cargo build --bins",
            program.display(),
            self.seat.program
        )))
    }
}
