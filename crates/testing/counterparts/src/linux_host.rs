//! A virtual machine with Debian's kernel (`scripts/linux-host.sh`).

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Generous, because the machine may be emulated on busy CPUs.
const TIMEOUT: Duration = Duration::from_secs(240);

/// The host: a shell that is given scripts.
pub struct LinuxHost {
    machine: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    place: tempfile::TempDir,
    started: Instant,
}

impl LinuxHost {
    /// Starts the machine. It prints "ready" when it has booted.
    pub fn start() -> Self {
        Self::start_with(&[], &[])
    }

    /// The same with `programs` of this machine in it, and its iSCSI port forwarded from `port` of 127.0.0.1.
    pub fn serving(port: u16, programs: &[&str]) -> Self {
        Self::start_with(&[("FORWARD", &port.to_string())], programs)
    }

    /// The same with these files too.
    pub fn serving_with(port: u16, programs: &[&str], files: &Path) -> Self {
        Self::start_with(&[("FORWARD", &port.to_string()), ("FILES", files.to_str().unwrap())], programs)
    }

    /// The same with its iSCSI port on the addresses of the hosts' network namespace, which the calling thread enters.
    pub fn serving_rooms(rooms: &crate::rooms::Rooms) -> Self {
        rooms.host_namespace_switch()();
        Self::start_with(&[("FORWARD", "3260"), ("FORWARD_ADDRESS", "0.0.0.0")], &[])
    }

    /// The same with `programs` of this machine in it.
    pub fn with_programs(programs: &[&str]) -> Self {
        Self::start_with(&[], programs)
    }

    /// The same with OCFS2 and `fence_scsi`. Its card `eth1` leads to the host that has these ports the other way round.
    pub fn clustered([own, other]: [u16; 2]) -> Self {
        let variables = [("LINK", &*format!("{own}:{other}")), ("FILES", "target/tools/linux-host/cluster")];
        Self::start_with(&variables, &["/usr/bin/sg_turs", "/usr/bin/sg_raw"])
    }

    fn start_with(variables: &[(&str, &str)], programs: &[&str]) -> Self {
        let sources = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."));
        let is_made = sources.join("target/tools/linux-host/initrd").exists();
        assert!(is_made, "the Linux host is missing: scripts/prerequisites.sh full");
        let place = tempfile::tempdir().unwrap();
        let mut machine = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(sources.join("scripts/linux-host.sh"))
            .arg("run")
            .args(programs)
            .envs(variables.iter().copied())
            .env("TMPDIR", place.path())
            .env("CONSOLE", place.path().join("console"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (input, output) = (machine.stdin.take().unwrap(), machine.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
            lines.for_each(|line| drop(sender.send(String::from_utf8_lossy(&line).into_owned())));
        });
        Self { machine, input, lines, place, started: Instant::now() }
    }

    /// Returns the output up to a line that starts with `end`, and the rest of that line.
    pub fn read_until(&self, end: &str) -> (String, String) {
        let mut text = String::new();
        loop {
            let Ok(line) = self.lines.recv_timeout(TIMEOUT) else {
                let console = std::fs::read(self.place.path().join("console")).unwrap_or_default();
                panic!("the host is not responding: {text}\n{}", String::from_utf8_lossy(&console));
            };
            if let Some(rest) = line.strip_prefix(end) {
                return (text, rest.trim().to_owned());
            }
            text += &format!("{line}\n");
        }
    }

    /// Runs a script in which every command must succeed, and returns its output.
    pub fn run(&mut self, script: &str) -> String {
        println!("{:?}: {script}", self.started.elapsed());
        write!(self.input, "(set -e\n{script}\n) </dev/null\necho \"ended $?\"\n").unwrap();
        let (text, status) = self.read_until("ended ");
        assert_eq!(status, "0", "{script}\n{text}\n{}", self.kernel_log());
        text
    }

    pub fn put(&mut self, path: &str, text: &str) {
        self.run(&format!("cat >>{path} <<'END'\n{text}\nEND"));
    }

    pub fn kernel_log(&mut self) -> String {
        self.input.write_all(b"dmesg | tail -n 60; echo 'log ended'\n").unwrap();
        self.read_until("log ended").0
    }
}

impl Drop for LinuxHost {
    fn drop(&mut self) {
        let _ = self.machine.kill();
        let _ = self.machine.wait();
    }
}
