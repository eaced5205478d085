//! A running `gemel demo`, stopped when the test ends.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use super::programs;
use super::service::{LIMIT, wait_until};

/// A running demo and the lines that it prints.
pub struct Demo {
    pub process: Child,
    lines: mpsc::Receiver<String>,
    seen: Vec<String>,
    /// Its first port, if it is simulated.
    claimed_port: Option<u16>,
}

impl Demo {
    pub fn start(arguments: &[&str]) -> Self {
        let nodes: &[&str] = if arguments.contains(&"--nodes") { &[] } else { &["--nodes", "1"] };
        let claimed_port = programs::are_simulated().then(claim_simulated_port);
        let mut process = Command::new(programs::gemel())
            .args(["demo", "--port", &claimed_port.unwrap_or(0).to_string(), "--size", "64M"])
            .args(if arguments.contains(&"--disk-size") { &[][..] } else { &["--disk-size", "256M"] })
            .args(nodes)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut demo = Self { process, lines, seen: Vec::new(), claimed_port };
        demo.wait_for("ready");
        demo
    }

    /// Waits for a line that is exactly `line`.
    pub fn wait_for(&mut self, line: &str) {
        while self.seen.last().is_none_or(|last| last != line) {
            match self.lines.recv_timeout(LIMIT) {
                Ok(next) => self.seen.push(next),
                Err(_) => panic!("no line {line:?} in {:#?}", self.seen),
            }
        }
    }

    /// The value of a line of the summary.
    pub fn fact(&self, name: &str) -> String {
        let line = self.seen.iter().find_map(|line| line.trim().strip_prefix(name));
        line.unwrap_or_else(|| panic!("no {name} in {:#?}", self.seen)).trim().to_owned()
    }

    pub fn interrupt(mut self) {
        signal("-INT", self.process.id());
        let mut status = None;
        wait_until("the demo ends", || {
            status = self.process.try_wait().unwrap();
            status.is_some()
        });
        assert_eq!(status.unwrap().code(), Some(0));
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Some(port) = self.claimed_port {
            // Its nodes end with the test, and would leave these behind.
            let user = rustix::process::geteuid().as_raw();
            for folder in [
                "/run/gemel-demo".to_owned(),
                format!("/run/user/{user}/gemel-demo"),
                format!("/tmp/gemel-demo-{user}"),
            ] {
                for host in 1..=2 {
                    let _ = std::fs::remove_file(format!("{folder}/127.0.0.{host}:{}.sock", port + 1));
                }
            }
        } else if let Ok(None) = self.process.try_wait() {
            // Interrupt it rather than kill it, so that it stops its nodes.
            signal("-INT", self.process.id());
            let _ = self.process.wait();
        }
    }
}

/// The sockets of all demos are files in one real folder, named after their ports. A simulated demo cannot see who has a port.
fn claim_simulated_port() -> u16 {
    let claim = |port: &u16| {
        let file =
            File::create(format!("/tmp/gemel-test-port-{}-{port}", rustix::process::geteuid().as_raw()))
                .unwrap();
        // Held to the end of the process.
        file.try_lock().map(|()| std::mem::forget(file)).is_ok()
    };
    (62_000..65_000).step_by(10).find(claim).expect("a port is free")
}

pub fn signal(signal: &str, pid: u32) {
    assert!(Command::new("kill").args([signal, &pid.to_string()]).status().unwrap().success());
}
