//! What each release has stored opens whole: a pair, its witness and its third site, as `scripts/record-fixture.sh` left them.
//!
//! The checks use only what the manual shows: commands, their JSON, iSCSI and the REST API.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use gemel_cluster::state::format::NEWEST_FORMAT;
use gemel_iscsi::initiator::{ChapCredential, LoginSettings};
use serde_json::Value;

use crate::pool_expansion::format_of;
use crate::support::cluster::{NODES, other};
use crate::support::initiator::Session;
use crate::support::programs;
use crate::support::service::{errors, wait_until};
use crate::support::site::{Site, succeed};
use crate::support::web::Web;

#[test]
fn a_stopped_site_of_0_1_0_opens() {
    open_stopped("0.1.0");
}

#[test]
fn a_stopped_site_of_0_2_0_opens() {
    open_stopped("0.2.0");
}

#[test]
fn an_old_pair_serves_without_its_witness_and_takes_changes_once_that_is_back() {
    let mut fixture = Fixture::unpack("0.2.0-stopped");
    NODES.into_iter().for_each(|node| fixture.site.start(node));
    NODES.into_iter().for_each(|node| fixture.wait_in_sync(node));
    NODES.into_iter().for_each(|node| fixture.write(node, "db"));
    // That format would purge the deleted volume for its name.
    for change in ["volume create new --size 1M", "volume rename logs deleted"] {
        let refusal = errors(&fixture.gemel("a", change));
        assert!(refusal.contains("cluster-upgrade-required"), "{change}: {refusal}");
    }
    fixture.run("a", "volume purge deleted --confirm deleted");

    fixture.site.start("w");
    wait_until("the format is raised", || !fixture.run("a", "event list --kind format-raised").is_empty());
    fixture.run("a", "volume create new --size 1M");
    fixture.assert_contents();
}

#[test]
fn a_stopped_site_of_0_3_0_opens() {
    open_stopped("0.3.0");
}

#[test]
fn a_stopped_site_of_1_0_0_opens() {
    open_stopped("1.0.0");
}

#[test]
fn a_stopped_site_of_1_1_0_opens() {
    open_stopped("1.1.0");
}

#[test]
fn a_killed_site_of_1_1_0_ends_its_import_migration_rollback_and_switch() {
    open_killed(&[]);
}

#[test]
#[ignore = "`make upgrade` builds that release first"]
fn a_killed_site_ends_its_work_with_members_of_the_previous_release() {
    for previous in [&["far"][..], &["a", "b", "w"], &["a", "w"], &["b"]] {
        open_killed(previous);
    }
}

#[test]
#[ignore = "`make upgrade` builds that release first"]
fn a_member_from_before_the_previous_release_is_refused_with_the_step_to_take() {
    let mut fixture = Fixture::unpack("1.0.0-stopped");
    for member in ["a", "w"] {
        fixture.site.start_from(member, &programs::of_release("REFUSED_PROGRAMS"));
    }
    fixture.site.start("b");
    wait_until("node b says what to do", || {
        let status = String::from_utf8(fixture.site.gemel("b", &["status"]).stdout).unwrap();
        status.contains("upgrade every member to 1.1.0 first")
    });
    wait_until("the others serve", || {
        fixture.try_run("a", "volume show db").is_some_and(|shown| shown[0]["state"] == "solo")
    });
    fixture.assert_contents_of("a", "db");
}

fn open_stopped(version: &str) {
    let mut fixture = Fixture::unpack(&format!("{version}-stopped"));
    fixture.start(&[]);
    for node in fixture.nodes() {
        wait_until("the format is raised", || {
            fixture.run(node, "cluster show")[0]["format"] == NEWEST_FORMAT
        });
    }
    fixture.assert_lists();
    fixture.assert_usable();
    for machine in fixture.nodes() {
        assert_eq!(format_of(&fixture.site.file(machine, "disk-1")), gemel_array::superblock::FORMAT_VERSION);
        // Keyed checksums came with 1.0.0.
        wait_until("all checksums are keyed", || {
            let events = fixture.run(machine, "event list --kind pool-checksums-converted");
            !version.starts_with("0.") || events.iter().any(|event| event["node"] == machine)
        });
    }

    // What this tree has made of it opens too.
    fixture.machines().into_iter().for_each(|machine| fixture.site.kill(machine));
    fixture.start(&[]);
    ["db", "db@monday", "scratch"].into_iter().for_each(|name| fixture.assert_contents_of("a", name));
}

/// The machines in `previous` run the previous release.
fn open_killed(previous: &[&str]) {
    let mut fixture = Fixture::unpack("1.1.0-killed");
    fixture.start(previous);
    let jobs =
        || Vec::from_iter(fixture.run("a", "job list").iter().map(|job| text(&job["name"]).to_owned()));
    for job in ["migration:migrated", "rollback:restored", SWITCH] {
        wait_until(job, || jobs().iter().any(|listed| listed == job));
    }

    // snapshots.md, Import: an import that fails is undone.
    wait_until("the import is undone", || {
        let snapshots = fixture.try_run("a", "snapshot list imported");
        snapshots.is_some_and(|snapshots| snapshots.is_empty())
            && !jobs().iter().any(|job| job.ends_with(":imported"))
    });
    fixture.assert_lists();

    // snapshots.md, Rolling back: it waits for space, and hosts see the restored contents meanwhile.
    fixture.assert_contents_of("a", "restored");
    fixture.run("a", "volume set restored --quota 0");
    wait_until("the rollback has ended", || !jobs().iter().any(|job| job == "rollback:restored"));
    let snapshots = fixture.run("a", "snapshot list restored");
    let mut names = snapshots.iter().map(|snapshot| text(&snapshot["name"]));
    let undo = names.find(|name| name.starts_with("before-rollback-")).unwrap();
    let before = fs::read(fixture.expected("undone-rollback")).unwrap();
    assert!(fixture.export("a", &format!("restored@{undo}")) == before);

    // moving-in.md: the source has a new address.
    let source = format!("iscsi://{}/iqn.2026-11.io.gemel:dr:legacy/0", fixture.site.address("far"));
    fixture.run("a", &format!("volume migrate {source} migrated --limit 0"));
    fixture.run("a", "volume migrate migrated --wait");
    assert_eq!(fixture.run("a", "volume migrate migrated")[0]["phase"], "done");

    // disaster-recovery.md, Switch sites: the last host has gone with the crash, so nothing holds the switch up.
    fixture.assert_usable();
    for machine in ["a", "far"] {
        fixture.run(machine, &format!("job wait {SWITCH}"));
    }
    for volume in ["vm-1-a", "vm-1-b"] {
        fixture.run("far", &format!("access allow {volume} {HOST}"));
        fixture.write("far", volume);
    }
    fixture.run("far", "replication run vm-1-a --wait");
    for volume in ["vm-1-a", "vm-1-b"] {
        assert!(fixture.export("a", volume) == fixture.export("far", volume), "{volume} is not sent back");
    }
}

struct Fixture {
    site: Site,
}

impl Fixture {
    fn unpack(name: &str) -> Self {
        let archive = format!("{}/tests/system/fixtures/site-{name}.tar.xz", env!("CARGO_MANIFEST_DIR"));
        Self { site: Site::unpack(archive.as_ref()) }
    }

    /// The first release has no third site.
    fn machines(&self) -> Vec<&'static str> {
        ["w", "a", "b", "far"].into_iter().filter(|machine| self.site.dir(machine).exists()).collect()
    }

    fn nodes(&self) -> impl Iterator<Item = &'static str> {
        self.machines().into_iter().filter(|machine| *machine != "w")
    }

    fn start(&mut self, previous: &[&str]) {
        for machine in self.machines() {
            match previous.contains(&machine) {
                true => self.site.start_from(machine, &programs::of_release("PREVIOUS_PROGRAMS")),
                false => self.site.start(machine),
            }
        }
        self.nodes().for_each(|node| self.wait_in_sync(node));
    }

    fn wait_in_sync(&self, node: &str) {
        wait_until("all volumes are in sync", || {
            let volumes = self.try_run(node, "volume list");
            volumes.is_some_and(|volumes| volumes.iter().all(|volume| volume["state"] == "in-sync"))
        });
    }

    /// Everything that the release has listed is listed with the same values.
    fn assert_lists(&self) {
        let mut lost = Vec::new();
        for machine in names_in(&self.expected("lists")) {
            for command in names_in(&self.expected(&format!("lists/{machine}"))) {
                let now = self.run(&machine, &command.replace('_', " "));
                let recorded =
                    fs::read_to_string(self.expected(&format!("lists/{machine}/{command}"))).unwrap();
                for item in parse_lines(&recorded) {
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
    fn assert_usable(&self) {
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
    fn assert_contents(&self) {
        names_in(&self.expected("contents/a")).iter().for_each(|name| self.assert_contents_of("a", name));
    }

    fn assert_contents_of(&self, machine: &str, name: &str) {
        let expected = fs::read(self.contents_file(machine, name)).unwrap();
        assert!(self.export(machine, name) == expected, "{name} at {machine} has other contents");
    }

    /// Changes the first block as a host, and in the expected contents. Then it compares them.
    fn write(&self, node: &str, volume: &str) {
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

    fn export(&self, machine: &str, name: &str) -> Vec<u8> {
        let output = self.site.gemel(machine, &["volume", "export", name, "-"]);
        assert!(output.status.success(), "{name}: {}", errors(&output));
        output.stdout
    }

    fn run(&self, machine: &str, command: &str) -> Vec<Value> {
        let output = self.gemel(machine, command);
        assert!(output.status.success(), "{command} at {machine}: {}: {}", output.status, errors(&output));
        parse_lines(&succeed(output))
    }

    fn try_run(&self, machine: &str, command: &str) -> Option<Vec<Value>> {
        let output = self.gemel(machine, command);
        output.status.success().then(|| parse_lines(&succeed(output)))
    }

    fn gemel(&self, machine: &str, command: &str) -> std::process::Output {
        self.site.gemel(machine, &Vec::from_iter(["--json"].into_iter().chain(command.split(' '))))
    }

    fn socket(&self, machine: &str, port: u16) -> SocketAddr {
        SocketAddr::new(self.site.address(machine).parse().unwrap(), port)
    }

    /// Those of the pair are under a.
    fn contents_file(&self, machine: &str, name: &str) -> PathBuf {
        self.expected(&format!("contents/{}/{name}", if machine == "far" { "far" } else { "a" }))
    }

    fn expected(&self, name: &str) -> PathBuf {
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

fn text(value: &Value) -> &str {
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
const HOST: &str = "iqn.2026-11.org.example:host-1";
/// The host's CHAP secret, and the administrator's password.
const SECRET: &str = "open-sesame-0123";
const SWITCH: &str = "switch:platform=pve";
