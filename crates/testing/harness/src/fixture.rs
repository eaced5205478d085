//! A site as a release has stored it (`scripts/record-fixture.sh`), with what that release listed and what its volumes held.
//!
//! The checks use only what the manual shows: commands, their JSON, iSCSI and the REST API.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use gemel_iscsi::initiator::{ChapCredential, LoginSettings};
use gemel_test_support::sources::root;
use serde_json::Value;

use super::cluster::{NODES, other};
use super::initiator::Session;
use super::programs;
use super::service::{errors, wait_until};
use super::site::{Site, succeed};
use super::web::Web;

pub struct Fixture {
    pub site: Site,
    /// Whether any machine runs the previous release.
    is_mixed: bool,
}

impl Fixture {
    pub fn unpack(name: &str) -> Self {
        let archive = root().join(format!("tests/system/fixtures/site-{name}.tar.xz"));
        Self { site: Site::unpack(&archive), is_mixed: false }
    }

    /// The first release has no third site.
    pub fn machines(&self) -> Vec<&'static str> {
        ["w", "a", "b", "far"].into_iter().filter(|machine| self.site.dir(machine).exists()).collect()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &'static str> {
        self.machines().into_iter().filter(|machine| *machine != "w")
    }

    pub fn start(&mut self, previous: &[&str]) {
        self.is_mixed = !previous.is_empty();
        for machine in self.machines() {
            match previous.contains(&machine) {
                true => self.site.start_from(machine, &programs::of_release("PREVIOUS_PROGRAMS")),
                false => self.site.start(machine),
            }
        }
        self.nodes().for_each(|node| self.wait_in_sync(node));
    }

    pub fn wait_in_sync(&self, node: &str) {
        wait_until("all volumes are in sync", || {
            let volumes = self.try_run(node, "volume list");
            volumes.is_some_and(|volumes| volumes.iter().all(|volume| volume["state"] == "in-sync"))
        });
    }

    /// Everything that the release has listed is listed with the same values.
    pub fn assert_lists(&self) {
        let mut lost = Vec::new();
        for machine in names_in(&self.expected("lists")) {
            for command in names_in(&self.expected(&format!("lists/{machine}"))) {
                let now = self.run(&machine, &command.replace('_', " "));
                let recorded =
                    fs::read_to_string(self.expected(&format!("lists/{machine}/{command}"))).unwrap();
                for mut item in parse_lines(&recorded) {
                    if self.is_mixed && now.iter().any(|listed| differences(&item, listed).is_empty()) {
                        continue;
                    }
                    // A primary of 1.1.0 or earlier lists these as manual.
                    for (prefix, kind) in [("replication-", "replication"), ("before-rollback-", "rollback")]
                    {
                        if command == "snapshot_list" && text(&item["name"]).starts_with(prefix) {
                            item["kind"] = kind.into();
                        }
                    }
                    let nearest = now.iter().map(|listed| differences(&item, listed)).min_by_key(Vec::len);
                    if nearest.as_ref().is_none_or(|differences| !differences.is_empty()) {
                        lost.push(format!("{command} at {machine}, {}: {nearest:?}", item["name"]));
                    }
                }
            }
        }
        assert!(lost.is_empty(), "{}", lost.join("\n"));
    }

    /// Both nodes have all data, the secrets work, hosts can write, and the third site gets what they write.
    pub fn assert_usable(&self) {
        let has_third_site = self.machines().contains(&"far");
        self.assert_contents();
        for volume in self.run("a", "volume list").iter().filter(|volume| volume["mirrored"] == true) {
            let (name, to) = (text(&volume["name"]), other(text(&volume["primary"])));
            // A move is refused until the mirror stream has started.
            wait_until("it is moved", || {
                self.try_run("a", &format!("volume move {name} --to {to}")).is_some()
            });
        }
        NODES.into_iter().for_each(|node| self.wait_in_sync(node));
        self.assert_contents();

        let token = fs::read_to_string(self.expected("token")).unwrap();
        let mut web = Web::new(self.socket("a", 3262), &self.site.file("a", "state/console-ca.crt"));
        assert_eq!(web.script(token.trim()).json("GET", "/api/v1/volumes/db", None).0, 200);
        web.sign_in("anne", SECRET);

        for (node, volume) in [("a", "db"), ("b", "db"), ("b", "scratch")] {
            self.write(node, volume);
        }
        self.run("a", "snapshot create db@upgraded");
        fs::copy(self.contents_file("a", "db"), self.contents_file("a", "db@upgraded")).unwrap();
        ["db", "db@upgraded"].into_iter().for_each(|name| self.assert_contents_of("a", name));
        if has_third_site {
            self.run("a", &format!("remote set dr --address {}", self.site.address("far")));
            self.run("a", "replication run db --wait");
            fs::copy(self.contents_file("a", "db"), self.contents_file("far", "db")).unwrap();
            ["db", "logs"].into_iter().for_each(|name| self.assert_contents_of("far", name));
        }
    }

    /// Every volume and snapshot of the pair, as its primary has it.
    pub fn assert_contents(&self) {
        names_in(&self.expected("contents/a")).iter().for_each(|name| self.assert_contents_of("a", name));
    }

    pub fn assert_contents_of(&self, machine: &str, name: &str) {
        let expected = fs::read(self.contents_file(machine, name)).unwrap();
        assert!(self.export(machine, name) == expected, "{name} at {machine} has other contents");
    }

    /// Changes the first block as a host, and in the expected contents. Then it compares them.
    pub fn write(&self, node: &str, volume: &str) {
        let file = self.contents_file(node, volume);
        let mut expected = fs::read(&file).unwrap();
        expected[..4096].iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
        let shown = self.run(node, &format!("volume show {volume}")).remove(0);
        let chap =
            (node != "far").then(|| ChapCredential { name: "host-1".to_owned(), secret: SECRET.into() });
        let login = LoginSettings { chap, ..LoginSettings::normal(HOST, text(&shown["target"])) };
        let mut session = Session::open(self.socket(node, 3260), login).unwrap();
        // Unit attentions come first.
        wait_until("the write is taken", || {
            session.write(0, 0, Bytes::copy_from_slice(&expected[..4096])).unwrap().is_good()
        });
        fs::write(file, expected).unwrap();
        self.assert_contents_of(node, volume);
    }

    pub fn export(&self, machine: &str, name: &str) -> Vec<u8> {
        let output = self.site.gemel(machine, &["volume", "export", name, "-"]);
        assert!(output.status.success(), "{name}: {}", errors(&output));
        output.stdout
    }

    pub fn run(&self, machine: &str, command: &str) -> Vec<Value> {
        let output = self.gemel(machine, command);
        assert!(output.status.success(), "{command} at {machine}: {}: {}", output.status, errors(&output));
        parse_lines(&succeed(output))
    }

    pub fn try_run(&self, machine: &str, command: &str) -> Option<Vec<Value>> {
        let output = self.gemel(machine, command);
        output.status.success().then(|| parse_lines(&succeed(output)))
    }

    pub fn gemel(&self, machine: &str, command: &str) -> std::process::Output {
        self.site.gemel(machine, &Vec::from_iter(["--json"].into_iter().chain(command.split(' '))))
    }

    fn socket(&self, machine: &str, port: u16) -> SocketAddr {
        SocketAddr::new(self.site.address(machine).parse().unwrap(), port)
    }

    /// Those of the pair are under a.
    fn contents_file(&self, machine: &str, name: &str) -> PathBuf {
        self.expected(&format!("contents/{}/{name}", if machine == "far" { "far" } else { "a" }))
    }

    pub fn expected(&self, name: &str) -> PathBuf {
        self.site.file("expected", name)
    }
}

/// The values of `recorded` that `listed` lacks. It may have more keys.
fn differences(recorded: &Value, listed: &Value) -> Vec<String> {
    match (recorded, listed) {
        (Value::Object(recorded), Value::Object(_)) => recorded
            .iter()
            .filter(|(key, _)| !CHANGING.contains(&key.as_str()))
            .flat_map(|(key, value)| {
                differences(value, &listed[key])
                    .into_iter()
                    .map(move |difference| format!("{key}: {difference}"))
            })
            .collect(),
        (Value::Array(recorded), Value::Array(listed)) if recorded.len() == listed.len() => {
            recorded.iter().zip(listed).flat_map(|(recorded, listed)| differences(recorded, listed)).collect()
        }
        _ => Vec::from_iter((recorded != listed).then(|| format!("{recorded} is now {listed}"))),
    }
}

fn parse_lines(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn names_in(folder: &Path) -> Vec<String> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// The keys of lists that describe the moment, and not the configuration.
const CHANGING: &[&str] = &[
    "addresses",
    "age_seconds",
    "applied_index",
    "completed_requests",
    "compression_ratio_percent",
    "connected",
    "delivered_ms",
    "epoch",
    "failed_requests",
    "format",
    "kept_since_ms",
    "last_point_ms",
    "last_transfer",
    "leader",
    "next_ms",
    "primary",
    "problem",
    "reachable",
    "reason",
    "requests",
    "rollback_percent",
    "saved_bytes",
    "sessions",
    "since_ms",
    "snapshot",
    "snapshot_bytes",
    "snapshots",
    "state",
    "term",
    "transfer",
    "trouble",
    "unique_bytes",
    "used_bytes",
    "version",
    "wire_bytes",
];
pub const HOST: &str = "iqn.2026-11.org.example:host-1";
/// The host's CHAP secret, and the administrator's password.
const SECRET: &str = "open-sesame-0123";
