//! Runs the product's programs in the site's directory, under the site's wall clock. None outlives its [`Process`].

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::world::{Simulator, World};

pub struct Programs {
    pub clock: Arc<Clock>,
    machines: Machines,
    directory: PathBuf,
}

enum Machines {
    Real { binaries: PathBuf, faketime: PathBuf },
    Simulated(&'static dyn Simulator),
}

/// The site's wall clock.
#[derive(Debug, Default)]
pub struct Clock {
    ahead_seconds: AtomicI64,
}

pub struct Process(Child);

/// A command that waits for its input, or for its output to be read.
pub struct Running {
    process: Process,
    input: ChildStdin,
    output: ChildStdout,
    received: Vec<u8>,
    errors: NamedTempFile,
}

pub struct Output {
    /// `None` after a signal, or if it did not end in time.
    pub code: Option<i32>,
    pub data: Vec<u8>,
    pub errors: String,
}

impl Programs {
    pub fn new(world: World<'_>) -> Self {
        let (machines, directory) = match world {
            World::Real { binaries, directory } => {
                let folders = fs::read_dir("/usr/lib").unwrap().flatten().map(|entry| entry.path());
                let mut paths = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
                let faketime = paths.find(|path| path.exists());
                let faketime = faketime.expect("libfaketime is missing: run `scripts/prerequisites.sh site`");
                CLOCKS.iter().for_each(|file| fs::write(directory.join(file), "+0\n").unwrap());
                (Machines::Real { binaries: binaries.to_owned(), faketime }, directory)
            }
            // This path is the same in every run.
            World::Simulated(simulator) => (Machines::Simulated(simulator), Path::new("/proc/self/cwd")),
        };
        Self { clock: Arc::default(), machines, directory: directory.to_owned() }
    }

    pub fn simulator(&self) -> Option<&'static dyn Simulator> {
        let Machines::Simulated(simulator) = self.machines else { return None };
        Some(simulator)
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.join(name).to_str().unwrap().to_owned()
    }

    /// Moves the wall clock, and waits until every program has the new time. The third site goes first, because it
    /// would date a recovery point that arrives meanwhile by its old time.
    pub fn advance(&self, seconds: i64, has_third_site: bool) {
        let ahead = self.clock.ahead_seconds.fetch_add(seconds, Ordering::Relaxed) + seconds;
        if let Some(simulator) = self.simulator() {
            simulator.set_clocks_ahead(ahead);
            return thread::sleep(Duration::from_millis(2100));
        }
        for file in &CLOCKS[usize::from(!has_third_site)..] {
            fs::write(self.path("clock.new"), format!("+{ahead}\n")).unwrap();
            fs::rename(self.path("clock.new"), self.path(file)).unwrap();
            // libfaketime counts the age of its cache in whole seconds.
            thread::sleep(Duration::from_millis(2100));
        }
    }

    pub fn start(&self, program: &str, arguments: &[&str], member: &str) -> Process {
        let log =
            File::options().create(true).append(true).open(self.path(&format!("{member}.log"))).unwrap();
        let mut command = self.command(program, arguments);
        command.env("FAKETIME_TIMESTAMP_FILE", self.path(CLOCKS[usize::from(member != "far")]));
        Process::spawn(command.env("HOSTNAME", member).stdout(log.try_clone().unwrap()).stderr(log))
    }

    /// Runs a command line whose words have no spaces.
    pub fn run(&self, line: &str) -> Output {
        self.begin(line).finish(&[], u64::MAX)
    }

    /// Starts such a line, with pipes for its input and output.
    pub fn begin(&self, line: &str) -> Running {
        let words = Vec::from_iter(line.split_whitespace());
        let mut command = self.command(words[0], &words[1..]);
        let errors = NamedTempFile::new_in(&self.directory).unwrap();
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.reopen().unwrap());
        let mut process = Process::spawn(&mut command);
        let (input, output) = (process.0.stdin.take().unwrap(), process.0.stdout.take().unwrap());
        Running { process, input, output, received: vec![], errors }
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(match &self.machines {
            Machines::Real { binaries, .. } => binaries.join(program),
            Machines::Simulated(_) => Path::new("/usr/bin").join(program),
        });
        command.args(arguments).current_dir(&self.directory).stdin(Stdio::null()).env_clear();
        command.env("PATH", "/usr/bin:/bin").env("TZ", "UTC").env("TMPDIR", &self.directory);
        let Machines::Real { faketime, .. } = &self.machines else { return command };
        command.env("LD_PRELOAD", faketime).env("FAKETIME_TIMESTAMP_FILE", self.path(CLOCKS[1]));
        command.envs(
            ["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"].map(|key| (key, "1")),
        );
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        command
    }
}

impl Clock {
    pub fn now_ms(&self) -> u64 {
        let real = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        real.as_millis() as u64 + self.ahead_seconds.load(Ordering::Relaxed) as u64 * 1000
    }
}

impl Process {
    fn spawn(command: &mut Command) -> Self {
        Self(
            command.spawn().unwrap_or_else(|error| panic!("cannot run {:?}: {error}", command.get_program())),
        )
    }

    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    pub fn signal(&mut self, signal: Signal) {
        if !self.has_ended() {
            send(self.0.id(), signal);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        // libfaketime removes these only at a normal exit.
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("{MEMORY}/{name}_{}", self.0.id()));
        }
    }
}

impl Running {
    /// Returns whether it has taken the data.
    pub fn send(&mut self, data: &[u8]) -> bool {
        within_limit(self.process.0.id(), || self.input.write_all(data).is_ok())
    }

    /// Returns whether it has written anything.
    pub fn await_output(&mut self) -> bool {
        let mut start = (&mut self.output).take(1);
        within_limit(self.process.0.id(), || start.read_to_end(&mut self.received).unwrap() > 0)
    }

    /// Sends the rest of its input, closes its output after so many more bytes, and waits for its end.
    pub fn finish(self, rest: &[u8], output_limit: u64) -> Output {
        let Self { mut process, mut input, output, mut received, errors } = self;
        let code = within_limit(process.0.id(), || {
            thread::scope(|scope| {
                scope.spawn(move || input.write_all(rest));
                output.take(output_limit).read_to_end(&mut received).unwrap();
                process.0.wait().unwrap().code()
            })
        });
        Output { code, data: received, errors: fs::read_to_string(errors.path()).unwrap().trim().to_owned() }
    }
}

impl Output {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.data).unwrap_or_default()
    }
}

/// Kills the process if the wait takes too long.
fn within_limit<T>(process: u32, wait: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            if ended.recv_timeout(COMMAND_LIMIT) == Err(mpsc::RecvTimeoutError::Timeout) {
                send(process, Signal::KILL);
            }
        });
        wait()
    })
}

/// Through libc, which the simulator replaces.
fn send(process: u32, signal: Signal) {
    // SAFETY: no memory is passed.
    unsafe { libc::kill(process.cast_signed(), signal.as_raw()) };
}

/// The timestamp files of the third site, and of everything else.
const CLOCKS: [&str; 2] = ["far.clock", "clock"];
pub const MEMORY: &str = "/dev/shm";
pub const COMMAND_LIMIT: Duration = Duration::from_secs(240);
