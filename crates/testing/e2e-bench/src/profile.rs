//! Runs `perf record` on a target. One file holds the measured windows of all rounds of a case, and nothing else.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::{Result, setting};

/// A recording. The default records nothing.
#[derive(Default)]
pub struct Profile {
    perf: Option<Child>,
}

impl Profile {
    /// Attaches to the processes, paused. `PERF_OPTIONS` adds arguments, such as `-g`.
    pub fn start(folder: &Path, file: &str, processes: &[u32]) -> Result<Self> {
        std::fs::create_dir_all(folder)?;
        let processes: Vec<String> = processes.iter().map(u32::to_string).collect();
        let perf = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "perf", "record", "--quiet", "--no-buildid-cache"])
            .args(["--delay", "-1", "--control", "fd:0,1", "--pid", &processes.join(",")])
            .args(setting("PERF_OPTIONS", String::new())?.split_whitespace())
            .arg("--output")
            .arg(folder.join(file))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut profile = Self { perf: Some(perf) };
        // The acknowledgement shows that perf has finished starting.
        profile.pause()?;
        Ok(profile)
    }

    pub fn resume(&mut self) -> Result<()> {
        self.send("enable\n")
    }

    pub fn pause(&mut self) -> Result<()> {
        self.send("disable\n")
    }

    /// Sends a control command, and waits for its acknowledgement (perf-record(1)).
    fn send(&mut self, command: &str) -> Result<()> {
        let Some(Child { stdin: Some(input), stdout: Some(output), .. }) = &mut self.perf else {
            return Ok(());
        };
        let sent = input.write_all(command.as_bytes());
        let acknowledged = sent.and_then(|()| output.read_exact(&mut [0; b"ack\n\0".len()]));
        Ok(acknowledged.map_err(|error| format!("perf record has ended: {error}"))?)
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        // An error means that perf has already ended.
        let _ = self.send("stop\n");
        if let Some(perf) = &mut self.perf {
            let _ = perf.wait();
        }
    }
}
