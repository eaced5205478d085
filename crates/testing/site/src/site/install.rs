//! Installs the machines as the installation guide says, and writes their configuration files.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use gemel_counterparts::ports::free_port;
use gemel_counterparts::webhook::Webhook;
use serde_json::Value;

use super::host::{IQN, NQN};
use super::{
    CLUSTER_PORT, CONSOLE_PORT, FLOATING_PORTAL, ISCSI_PORT, MIRROR_PORT, NVME_PORT, REPLICATION_PORT,
};
use super::{FileSystem, Link, Member, Programs, Rest, Site};
use crate::act::{Act, TOKENS};
use crate::oracles::Violation;
use crate::view::{Cluster, Fields};
use crate::world::World;

/// What is installed. A walk pays only for the parts that it uses.
pub struct Layout {
    /// The arguments of the walk's `with` lines.
    options: Vec<String>,
    pub has_links: bool,
}

impl Layout {
    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|given| given == option)
    }

    pub fn is_encrypted(&self, node: &str) -> bool {
        self.has("encryption") || self.has(&format!("encryption-on-{node}"))
    }
}

impl Site {
    /// A site for this walk, with nothing installed yet.
    pub fn new(world: World<'_>, deadline: Duration, acts: &[Act]) -> Self {
        let options = acts.iter().filter(|act| act.verb() == "with").map(|act| act.argument(0).to_owned());
        Self {
            members: BTreeMap::new(),
            links: vec![],
            file_system: None,
            recipient: None,
            layout: Layout {
                options: options.collect(),
                has_links: acts.iter().any(|act| act.verb() == "cut"),
            },
            programs: Programs::new(world),
            // No other test gets this number.
            network: free_port(),
            cluster_uuid: String::new(),
            tokens: BTreeMap::new(),
            disk_count: 0,
            deadline,
        }
    }

    pub fn install(&mut self, acts: &[Act]) -> Result<(), Violation> {
        fs::write(self.programs.path("secret"), "a-secret-of-some-length\n").unwrap();
        self.insist(&format!("gemeld key new {}", self.programs.path("pool.key")))?;
        self.lay_links();
        let interface = self.programs.path("sys/class/net/eth0");
        fs::create_dir_all(&interface).unwrap();
        for (file, text) in [("ifindex", "2"), ("address", "02:00:00:00:00:01"), ("operstate", "up")] {
            fs::write(format!("{interface}/{file}"), text).unwrap();
        }
        let is_filled = acts.iter().any(|act| act.verb() == "fill-file-system");
        let (folder, simulator) = (self.programs.path("disks-of-b"), self.programs.simulator());
        self.file_system = is_filled.then(|| FileSystem::mount(folder.into(), simulator));
        for (name, token) in ["b", "w"].into_iter().zip(self.install_first_node()?) {
            self.join(name, token.text("token"), if self.layout.has("unequal-pools") { 5 } else { 4 })?;
        }
        self.insist(&format!("{} pool show --node b", self.gemel_at("a")))?;
        self.add_users("a", "administrator")?;
        self.recipient = self.layout.has("recipient").then(Webhook::start);
        if let Some(url) = self.recipient.as_ref().map(|recipient| recipient.url.clone()) {
            self.create("a", &format!("alert add webhook --name pager --url {url}"), "alert remove pager")?;
        }
        if acts.iter().any(|act| act.cluster() == Cluster::Far) {
            let place = self.unpack("far", 4);
            self.insist(&format!("gemel cluster init dr --single --name far {place}"))?;
            self.format_and_start("far")?;
            self.add_users("far", "far")?;
        }
        for token in TOKENS
            .iter()
            .filter(|token| token.name != "administrator" && acts.iter().any(|act| act.caller == token.name))
        {
            let scope = token.scope.map(|scope| format!("--scope platform={scope}")).unwrap_or_default();
            let quota =
                if token.quota_bytes > 0 { format!("--quota {}", token.quota_bytes) } else { String::new() };
            let node = if token.name.starts_with("far") { "far" } else { "a" };
            self.add_token(node, token.name, &format!("--role {} {scope} {quota}", token.role))?;
        }
        Ok(())
    }

    /// Returns the join tokens of b and w.
    fn install_first_node(&mut self) -> Result<Vec<Value>, Violation> {
        let [a, b, w] = ["a", "b", "w"].map(|name| self.address(name, CLUSTER_PORT));
        let (place, members) = (self.unpack("a", 4), format!("--address {a} --peer b={b} --witness w={w}"));
        if !self.layout.has("single-first") {
            let created =
                self.insist(&format!("gemel --json cluster init campus --name a {members} {place}"))?;
            created.text("uuid").clone_into(&mut self.cluster_uuid);
            return self.format_and_start("a").map(|()| created.list("tokens").to_vec());
        }
        self.insist(&format!("gemel cluster init campus --single --name a {place}"))?;
        self.format_and_start("a")?;
        let gemel = self.gemel_at("a") + " --json";
        self.insist(&format!("{gemel} cluster pair {members}"))?;
        self.insist(&format!("{gemel} cluster show"))?.text("uuid").clone_into(&mut self.cluster_uuid);
        // The walk's own `[pair]` section leads over its links.
        self.stop("a", Some(super::Signal::KILL));
        self.start("a");
        ["b", "w"].iter().map(|name| self.insist(&format!("{gemel} cluster token {name}"))).collect()
    }

    /// Installs a new machine as a member of the pair.
    pub fn join(&mut self, name: &'static str, token: &str, disks: usize) -> Result<(), Violation> {
        let place = self.unpack(name, disks);
        self.insist(&format!("gemel cluster join {token} {place}"))?;
        self.format_and_start(name)
    }

    /// Installs the pair anew from a backup, beginning with this node. The nodes keep their disks (install.md).
    pub fn restore(&mut self, backup: &str, first: &'static str) -> Result<(), Violation> {
        let mut tokens = Vec::<Value>::new();
        for name in [first, if first == "a" { "b" } else { "a" }, "w"] {
            let (home, member) = (self.programs.path(name), &self.members[name]);
            fs::remove_dir_all(&home).unwrap();
            let mut place = format!("--dir {home}");
            member.disks.iter().for_each(|disk| place += &format!(" --disk {disk}"));
            member.fast_disks.iter().for_each(|disk| place += &format!(" --fast-disk {disk}"));
            if name != "w" && self.layout.is_encrypted(name) {
                place += &format!(" --key-file {}", self.programs.path("pool.key"));
            }
            match tokens.iter().find(|token| token["name"] == name) {
                Some(token) => {
                    _ = self.insist(&format!("gemel cluster join {} {place}", token.text("token")))?
                }
                None => {
                    let restore = format!("gemel --json cluster restore {backup} --name {name} {place}");
                    tokens = self.insist(&restore)?.list("tokens").to_vec();
                }
            }
            self.start(name);
        }
        Ok(())
    }

    /// Repeats a command of the installation guide until it succeeds.
    pub fn insist(&mut self, line: &str) -> Result<Value, Violation> {
        let began = Instant::now();
        loop {
            let output = self.programs.run(line);
            if output.is_success() {
                return Ok(output.json());
            } else if began.elapsed() > self.deadline {
                return Err(Violation::new("progress/installation", format!("{line}: {}", output.errors)));
            }
            thread::sleep(Duration::from_millis(200) + began.elapsed() / 4);
            self.restart_ended();
        }
    }

    /// Writes a member's configuration, and returns its path.
    pub(super) fn configure(&self, name: &str) -> String {
        let home = self.programs.path(name);
        let mut text = format!("state_dir = '{home}/state'\n");
        text += &if name == "w" { "name = 'w'\n".to_owned() } else { self.node_settings(name, &home) };
        if name != "far" && !self.cluster_uuid.is_empty() {
            let keys = if Path::new(&home).join("state/pair.toml").exists() { "state/tls" } else { "tls" };
            let (listen, uuid) = (self.address(name, CLUSTER_PORT), &self.cluster_uuid);
            text += &format!(
                "[pair]\nlisten = ['{listen}']\ncluster_uuid = '{uuid}'\ntls_dir = '{home}/{keys}'\n"
            );
            if name != "w" {
                text += &format!("mirror_listen = ['{}']\n", self.address(name, MIRROR_PORT));
            }
            for peer in ["a", "b", "w"].into_iter().filter(|peer| *peer != name) {
                let [cluster, mirror] = [CLUSTER_PORT, MIRROR_PORT].map(|port| self.route(name, peer, port));
                let kind =
                    if peer == "w" { "witness = true".to_owned() } else { format!("mirror = ['{mirror}']") };
                text += &format!("[[pair.peers]]\nname = '{peer}'\naddresses = ['{cluster}']\n{kind}\n");
            }
        }
        let path = format!("{home}/site.toml");
        fs::write(&path, text).unwrap();
        path
    }

    fn node_settings(&self, name: &str, home: &str) -> String {
        let (Member { disks, fast_disks, mistake, .. }, layout) = (&self.members[name], &self.layout);
        let listen = |key: &str, port| format!("{key} = ['{}']", self.address(name, port));
        let [key, secret] = ["pool.key", "secret"].map(|file| self.programs.path(file));
        let mut lines = vec![
            format!("node = '{name}'\ncluster = '{}'", if name == "far" { "dr" } else { "campus" }),
            format!("io_threads = {}", if layout.has("io-threads") { 2 } else { 1 }),
            format!("pool.disks = {disks:?}\npool.fast_disks = {fast_disks:?}\npool.spin_us = 0"),
            format!("pool.cache_memory = '{}'", if layout.has("read-cache") { "16M" } else { "0" }),
            format!("management.socket = '{home}/gemeld.sock'"),
            listen("nvme.portals", NVME_PORT),
            listen("console.listen", CONSOLE_PORT),
            listen("replication.listen", REPLICATION_PORT),
        ];
        if self.floating_holders().is_some() && name != "far" && !self.cluster_uuid.is_empty() {
            let (ip, port, own) =
                (FLOATING_PORTAL.ip(), FLOATING_PORTAL.port(), self.address(name, ISCSI_PORT));
            lines.push(format!("iscsi.portals = ['0.0.0.0:{port}', '{own}']"));
            lines.push(format!("floating = {{ interface = 'eth0', addresses = ['{ip}/24'] }}"));
        } else {
            lines.push(listen("iscsi.portals", ISCSI_PORT));
        }
        lines.extend(layout.has("double-parity").then(|| "pool.parity = 2".to_owned()));
        lines.extend(layout.has("small-map-cache").then(|| "pool.map_memory = '1M'".to_owned()));
        lines.extend(layout.is_encrypted(name).then(|| format!("pool.key_file = '{key}'")));
        lines.push(match mistake.as_str() {
            "certificate" => format!("console.certificate = '{secret}'\nconsole.key = '{secret}'"),
            "hook" => format!("snapshots.before = ['{home}/missing']"),
            "syslog" => format!("events.syslog = ['{home}/missing']"),
            "congestion-control" => "iscsi.congestion_control = 'missing'".to_owned(),
            _ => String::new(),
        });
        lines.join("\n") + "\n"
    }

    /// Provides an empty machine, and returns the options that name its directory and disks.
    fn unpack(&mut self, name: &'static str, disks: usize) -> String {
        let home = self.programs.path(name);
        let _ = fs::remove_dir_all(&home);
        let disks = Vec::from_iter((0..disks).filter(|_| name != "w").map(|_| self.new_disk()));
        if let Some(file_system) = self.file_system.as_ref().filter(|_| name == "b") {
            disks.iter().for_each(|disk| file_system.take(disk));
        }
        let place = disks.iter().fold(format!("--dir {home}"), |place, disk| place + " --disk " + disk);
        let trusted =
            format!("{home}/state/{}", if name == "far" { "console.pem" } else { "console-ca.crt" });
        let rest = Rest::new(self.address(name, CONSOLE_PORT), trusted, self.programs.clock.clone());
        let (mistake, started) = (String::new(), Instant::now());
        self.members.insert(
            name,
            Member { process: None, disks, fast_disks: vec![], mistake, exits: 0, started, rest },
        );
        place
    }

    fn format_and_start(&mut self, name: &str) -> Result<(), Violation> {
        if name != "w" {
            self.insist(&format!("gemeld --config {} format", self.configure(name)))?;
        }
        self.start(name);
        Ok(())
    }

    fn lay_links(&mut self) {
        let mut links =
            vec![(["a", "far"], REPLICATION_PORT), (["a", "b"], MIRROR_PORT), (["b", "a"], MIRROR_PORT)];
        for [one, other] in [["a", "b"], ["a", "w"], ["b", "w"]] {
            links.extend([([one, other], CLUSTER_PORT), ([other, one], CLUSTER_PORT)]);
        }
        for ([from, to], port) in links.into_iter().filter(|_| self.layout.has_links) {
            self.links.push(Link::new([from, to], self.route(from, to, port), self.address(to, port)));
        }
    }

    /// Adds the owner of the walk's tokens, and the host that does its I/O.
    fn add_users(&mut self, node: &str, token: &str) -> Result<(), Violation> {
        self.create(node, "user add walk --role administrator --link", "user remove walk")?;
        self.create(node, &format!("host add io {IQN} {NQN}"), "host remove io")?;
        self.add_token(node, token, "")
    }

    fn add_token(&mut self, node: &str, name: &str, options: &str) -> Result<(), Violation> {
        let create = format!("user token create walk {name} {options}");
        let created = self.create(node, &create, &format!("user token remove walk {name}"))?;
        self.tokens.insert(name.to_owned(), created.text("token").to_owned());
        Ok(())
    }

    /// An attempt that fails may still take effect, so it is undone before the next.
    fn create(&mut self, node: &str, create: &str, undo: &str) -> Result<Value, Violation> {
        let began = Instant::now();
        while began.elapsed() < self.deadline {
            let output = self.gemel(node, create);
            if output.is_success() {
                return Ok(output.json());
            }
            thread::sleep(Duration::from_millis(500));
            self.gemel(node, undo);
        }
        Err(Violation::new("progress/installation", self.gemel(node, create).errors))
    }
}
