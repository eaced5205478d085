//! The machines of a site: the nodes `a` and `b`, the witness `w`, and the node `far` of the third site.
//!
//! Each site has a directory and loopback addresses of its own. Like systemd, it restarts a service that has ended.

pub mod damage;
mod file_system;
pub mod host;
mod install;
mod links;
pub mod programs;
mod rest;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use gemel_counterparts::webhook::Webhook;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::view::Fields;
use file_system::FileSystem;
pub use install::Layout;
use links::Link;
use programs::{Output, Process, Programs};
use rest::Rest;

pub struct Site {
    // Dropped before the directory.
    pub members: BTreeMap<&'static str, Member>,
    pub links: Vec<Link>,
    /// That of node b's disks, if the walk fills it.
    pub file_system: Option<FileSystem>,
    /// The recipient of the pair's alerts, if the walk has one.
    pub recipient: Option<Webhook>,
    pub layout: Layout,
    pub programs: Programs,
    network: u16,
    cluster_uuid: String,
    /// The secrets, by the token's name.
    tokens: BTreeMap<String, String>,
    disk_count: usize,
    deadline: Duration,
}

pub struct Member {
    /// `None` while the machine is off.
    pub process: Option<Process>,
    pub disks: Vec<String>,
    pub fast_disks: Vec<String>,
    /// The optional feature that its configuration gets wrong.
    pub mistake: String,
    /// How often its service has ended by itself since the machine was switched on.
    pub exits: usize,
    started: Instant,
    rest: Rest,
}

impl Site {
    pub fn member(&mut self, name: &str) -> &mut Member {
        self.members.get_mut(name).unwrap_or_else(|| panic!("{name} is no member"))
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.members.get(name).is_some_and(|member| member.process.is_some())
    }

    pub fn start(&mut self, name: &str) {
        let (config, program) = (self.configure(name), if name == "w" { "gemel-witness" } else { "gemeld" });
        let process = self.programs.start(program, &["--config", &config], name);
        let member = self.member(name);
        member.exits = if member.process.replace(process).is_some() { member.exits + 1 } else { 0 };
        member.started = Instant::now();
    }

    /// Switches a machine off after its service has ended. Returns whether that was in time.
    pub fn stop(&mut self, name: &str, signal: Option<Signal>) -> bool {
        let (Some(mut process), began) = (self.member(name).process.take(), Instant::now()) else {
            return true;
        };
        if let Some(signal) = signal {
            process.signal(signal);
        }
        while !process.has_ended() && began.elapsed() < self.deadline {
            thread::sleep(Duration::from_millis(20));
        }
        process.has_ended()
    }

    pub fn signal(&mut self, name: &str, signal: Signal) {
        if let Some(process) = &mut self.member(name).process {
            process.signal(signal);
        }
    }

    pub fn restart_ended(&mut self) {
        for name in self.names() {
            let member = self.member(name);
            if member.started.elapsed() > Duration::from_secs(3)
                && member.process.as_mut().is_some_and(Process::has_ended)
            {
                self.start(name);
            }
        }
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.members.keys().copied().collect()
    }

    pub fn log(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.programs.path(&format!("{name}.log"))).unwrap_or_default())
            .into_owned()
    }

    pub fn now_ms(&self) -> u64 {
        self.programs.clock.now_ms()
    }

    /// The start of a command line for root on a node.
    pub fn gemel_at(&self, node: &str) -> String {
        format!("gemel --cluster unix:{}", self.programs.path(&format!("{node}/gemeld.sock")))
    }

    pub fn gemel(&self, node: &str, arguments: &str) -> Output {
        self.programs.run(&format!("{} --json {arguments}", self.gemel_at(node)))
    }

    /// The status is 503 if the node does not answer.
    pub fn request(&mut self, node: &str, token: &str, request: &str, body: &Value) -> (u16, Value) {
        let authorization = format!("Bearer {}", self.tokens[token]);
        let mut headers = vec![("Authorization", authorization.as_str())];
        // A view starts with this request, so all of it includes every earlier change.
        headers.extend((request == FIRST_OF_VIEW).then_some(("Cache-Control", "no-cache")));
        let response = self.member(node).rest.send(request, &headers, body);
        response.unwrap_or_else(|error| (503, json!({ "error": error.to_string() })))
    }

    /// A request of an administrator.
    pub fn call(&mut self, node: &str, request: &str, body: &Value) -> Result<Value, String> {
        match self.request(node, if node == "far" { node } else { "administrator" }, request, body) {
            (200..300, body) => Ok(body),
            (status, body) => Err(format!("{request} at {node}: {status} {}", body.text("error"))),
        }
    }

    pub fn get(&mut self, node: &str, path: &str) -> Result<Value, String> {
        self.call(node, &format!("GET {path}"), &Value::Null)
    }

    pub fn address(&self, name: &str, port: u16) -> SocketAddr {
        self.host_address(number_of(name), port)
    }

    /// The nodes that have the floating address, if there is one.
    pub fn floating_holders(&self) -> Option<Vec<String>> {
        let simulator = self.programs.simulator().filter(|_| self.layout.has("floating"))?;
        Some(simulator.holders(FLOATING_PORTAL.ip()))
    }

    /// Where one member reaches another.
    pub fn route(&self, from: &str, to: &str, port: u16) -> SocketAddr {
        let proxy = if self.layout.has_links { 10 * number_of(from) } else { 0 };
        self.host_address(proxy + number_of(to), port)
    }

    pub fn new_disk(&mut self) -> String {
        self.disk_count += 1;
        self.blank(&self.last_disk());
        self.last_disk()
    }

    pub fn last_disk(&self) -> String {
        self.programs.path(&format!("disk-{}.img", self.disk_count))
    }

    pub fn blank(&self, path: &str) {
        File::create(path)
            .unwrap()
            .set_len(if self.layout.has("small-map-cache") { 96 << 20 } else { 28 << 20 })
            .unwrap();
    }

    fn host_address(&self, host: u8, port: u16) -> SocketAddr {
        let [high, low] = self.network.to_be_bytes();
        SocketAddr::from(([127, high, low, host], port))
    }
}

fn number_of(name: &str) -> u8 {
    ["a", "b", "w", "far"].iter().position(|member| *member == name).unwrap() as u8 + 1
}

pub const FIRST_OF_VIEW: &str = "GET /volumes?deleted=true";
pub const ISCSI_PORT: u16 = 9260;
pub const FLOATING_PORTAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10)), 9270);
const CLUSTER_PORT: u16 = 9261;
const CONSOLE_PORT: u16 = 9262;
const MIRROR_PORT: u16 = 9263;
pub const NVME_PORT: u16 = 9264;
pub const REPLICATION_PORT: u16 = 9265;
/// Nothing listens here.
pub const CLOSED_PORT: u16 = 9266;
