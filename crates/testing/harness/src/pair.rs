//! A pair and its witness as three real processes, by `gemel demo --nodes 2`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use super::cluster::{NODES, other};
use super::demo::{Demo, signal};
use super::programs;
use super::service::{errors, finish, wait_until};

/// A running pair.
pub struct Pair {
    pub demo: Demo,
    pub dir: PathBuf,
    /// First portal of node a; that of b differs in the address alone.
    pub portal: SocketAddr,
    management: u16,
    _place: tempfile::TempDir,
}

impl Pair {
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// With more arguments of `gemel demo`.
    pub fn start_with(more: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), more)
    }

    /// With its files in shared memory, if that has 2 GiB free, so that other tests' I/O cannot stall its disks.
    pub fn start_in_memory(more: &[&str]) -> Self {
        let free = rustix::fs::statvfs("/dev/shm").map_or(0, |found| found.f_bavail * found.f_frsize);
        let place = if free >= 2 << 30 { tempfile::tempdir_in("/dev/shm") } else { tempfile::tempdir() };
        Self::start_in(place.unwrap(), more)
    }

    fn start_in(place: tempfile::TempDir, more: &[&str]) -> Self {
        let dir = place.path().join("demo");
        let folder = dir.display().to_string();
        let demo = Demo::start(&[&["--nodes", "2", "--dir", &folder], more].concat());
        let portal: SocketAddr = demo.fact("portal").parse().unwrap();
        let pair = Self { demo, dir, portal, management: portal.port() + 1, _place: place };
        wait_until("all three vote", || ["a", "b"].iter().all(|node| pair.voters(node) == ["a", "b", "w"]));
        pair
    }

    pub fn command(&self, node: &str, arguments: &[&str]) -> Command {
        let host = if node == "a" { "127.0.0.1" } else { "127.0.0.2" };
        let mut command = Command::new(programs::gemel());
        command.args(["--cluster", &format!("{host}:{}", self.management)]).args(arguments);
        command
    }

    pub fn gemel(&self, node: &str, arguments: &[&str]) -> Output {
        finish(self.command(node, &[&["--json"], arguments].concat()))
    }

    /// What a command prints without `--json`.
    pub fn text(&self, node: &str, arguments: &[&str]) -> String {
        String::from_utf8(finish(self.command(node, arguments)).stdout).unwrap()
    }

    pub fn ask(&self, node: &str, arguments: &[&str]) -> Value {
        let output = self.gemel(node, arguments);
        serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{arguments:?}: {}", errors(&output)))
    }

    /// Runs a command that must succeed, and returns the lines of its output.
    pub fn list(&self, node: &str, arguments: &[&str]) -> Vec<Value> {
        let output = self.gemel(node, arguments);
        assert!(output.status.success(), "{arguments:?}: {}", errors(&output));
        String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Runs a command that the node must refuse, and returns the reason.
    pub fn refusal(&self, node: &str, arguments: &[&str]) -> String {
        let output = self.gemel(node, arguments);
        assert_eq!(output.status.code(), Some(65), "{arguments:?}: {}", errors(&output));
        errors(&output)
    }

    /// A browser for a node's console.
    pub fn console(&self, node: &str) -> super::web::Web {
        let address = SocketAddr::new(self.portal_of(node).ip(), self.management + 1);
        super::web::Web::new(address, &self.dir.join(node).join("state/console-ca.crt"))
    }

    pub fn create(&self, node: &str, volume: &str) {
        self.change(node, &["volume", "create", volume, "--size", "16M", "--local"], || {
            self.has_volume(node, volume)
        });
    }

    pub fn delete(&self, node: &str, volume: &str) {
        self.change(node, &["volume", "delete", volume, "--force"], || !self.has_volume(node, volume));
    }

    /// Runs a command that may meet the loss of the leader. Its outcome is then unknown: check before trying again.
    fn change(&self, node: &str, arguments: &[&str], is_made: impl Fn() -> bool) {
        loop {
            let output = self.gemel(node, arguments);
            if output.status.success() {
                return;
            }
            assert!(errors(&output).contains("may or may not have been made"), "{}", errors(&output));
            if is_made() {
                return;
            }
        }
    }

    fn has_volume(&self, node: &str, volume: &str) -> bool {
        self.list(node, &["volume", "list"]).iter().any(|listed| listed["name"] == volume)
    }

    pub fn volumes(&self, node: &str) -> usize {
        String::from_utf8(self.gemel(node, &["volume", "list"]).stdout).unwrap().lines().count()
    }

    pub fn members(&self, node: &str, is_one: impl Fn(&Value) -> bool) -> Vec<String> {
        let cluster = self.ask(node, &["cluster", "show"]);
        let members = cluster["members"].as_array().unwrap().iter().filter(|member| is_one(member));
        members.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    }

    pub fn voters(&self, node: &str) -> Vec<String> {
        self.members(node, |member| member["votes"] == true)
    }

    pub fn pid(&self, member: &str) -> u32 {
        let program = if member == "w" { "gemel-witness" } else { "gemeld" };
        let path = self.dir.join(member).join(format!("{program}.pid"));
        std::fs::read_to_string(path).unwrap().trim().parse().unwrap()
    }

    pub fn kill(&self, member: &str) {
        self.end(member, "-KILL");
    }

    pub fn end(&self, member: &str, with: &str) {
        let pid = self.pid(member);
        signal(with, pid);
        wait_until("it is gone", || !is_running(pid));
    }

    /// Kills a node of a whole pair, restarts it, and waits until the pair is whole again.
    ///
    /// The restart waits until the other node runs solo. Until then the volumes still count as in sync, so a node that is back
    /// at that moment can report `ok` just before they go solo.
    pub fn crash_and_recover(&self, node: &str) {
        let are_all = |asked: &str, state: &str| {
            let status = self.ask(asked, &["status"]);
            let mut volumes = status["volumes"].as_array().unwrap().iter();
            volumes.all(|volume| volume["mirrored"] == false || volume["state"] == state)
        };
        let wait_in_sync =
            || wait_until("all are in sync", || NODES.iter().all(|asked| are_all(asked, "in-sync")));
        wait_in_sync();
        self.kill(node);
        wait_until("the other node runs solo", || are_all(other(node), "solo"));
        self.restart(node);
        wait_in_sync();
    }

    /// Waits until both nodes report `ok`. One alone does not report what the other lacks, such as a leader.
    pub fn wait_until_healthy(&self) {
        wait_until("both nodes are healthy", || {
            NODES.iter().all(|node| self.ask(node, &["status"])["health"] == "ok")
        });
    }

    /// Restarts a node with one line of its configuration replaced.
    pub fn reconfigure(&self, node: &str, line: &str, instead: &str) {
        let path = self.dir.join(node).join("gemeld.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains(line), "{text}");
        std::fs::write(&path, text.replacen(line, instead, 1)).unwrap();
        self.crash_and_recover(node);
    }

    /// Restarts both nodes with an NVMe/TCP portal, and returns its port.
    pub fn listen_for_nvme(&self) -> u16 {
        let port = super::ports::free_port();
        for node in ["a", "b"] {
            let portal = SocketAddr::new(self.portal_of(node).ip(), port);
            self.reconfigure(node, "\n[iscsi]", &format!("\n[nvme]\nportals = [\"{portal}\"]\n[iscsi]"));
        }
        self.wait_until_healthy();
        port
    }

    /// The portal of a node.
    pub fn portal_of(&self, node: &str) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, if node == "a" { 1 } else { 2 }], self.portal.port()))
    }

    pub fn restart(&self, member: &str) {
        let mut command = Command::new(programs::gemel());
        command.args(["demo", "restart", member, "--dir"]).arg(&self.dir);
        let output = finish(command);
        assert!(output.status.success(), "{}", errors(&output));
    }
}

pub fn is_running(pid: u32) -> bool {
    // A killed child that the demo has not reaped yet has no command line.
    std::fs::read(Path::new("/proc").join(pid.to_string()).join("cmdline")).is_ok_and(|line| !line.is_empty())
}
