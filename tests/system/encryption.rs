//! Encrypted pools on real nodes: no host data is readable on the disks; keys are required, changed and forgotten; an
//! unencrypted pool is encrypted disk by disk; and an erased pool is unreadable.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use gemel_disk::file::{Allocation, create};
use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

use crate::support::cluster::pause_since;
use crate::support::initiator::Session;
use crate::support::node::{Node, NodeSettings, bounded};

const VOLUME: &str = "data";
const DISK_BYTES: u64 = 256 << 20;
/// The pattern that hosts write repeatedly.
const PATTERN: &[u8; 16] = b"a host's secret!";

/// A node with a volume that is full of [`PATTERN`], and its key file.
struct Site {
    folder: tempfile::TempDir,
    node: Node,
    target: String,
}

impl Site {
    fn start(is_encrypted: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let key_file = folder.path().join("pool.key");
        gemeld(&["key", "new", &key_file.display().to_string()]).unwrap();
        let pool = if is_encrypted { format!("key_file = {key_file:?}") } else { String::new() };
        let allocation = Allocation::Sparse;
        let settings =
            NodeSettings { disk_bytes: DISK_BYTES, allocation, pool, ..NodeSettings::on_plain_files() };
        let node = Node::start(folder.path(), settings);
        let target = node.create_volume(VOLUME, "64M");
        let site = Self { folder, node, target };
        let data = Bytes::from(PATTERN.repeat(BYTES / PATTERN.len()));
        let outcome = site.session().write(0, 0, data).unwrap();
        assert!(outcome.is_good(), "{outcome:?}");
        site
    }

    fn session(&self) -> Session {
        let settings = LoginSettings::normal("iqn.2026-11.io.gemel:host", &self.target);
        let mut session = Session::open(self.node.portals[0], settings).unwrap();
        // The first command gets the unit attention of a new session.
        assert!(!session.read(0, 0, 1).unwrap().is_good());
        session
    }

    fn check(&self) {
        let outcome = self.session().read(0, 0, (BYTES / 512) as u32).unwrap();
        assert!(outcome.data == PATTERN.repeat(BYTES / PATTERN.len()), "the data has changed");
    }

    fn key_file(&self) -> PathBuf {
        self.folder.path().join("pool.key")
    }

    fn configuration(&self) -> PathBuf {
        self.folder.path().join("a/gemeld.toml")
    }

    /// Runs a subcommand of `gemeld` with the node's configuration. Without a subcommand, the start is expected to
    /// fail.
    fn gemeld(&self, task: &[&str]) -> Result<String, String> {
        let configuration = self.configuration().display().to_string();
        gemeld(&[&["--config", &configuration], task].concat())
    }

    fn set_key_file(&self, to: Option<&Path>) {
        let text = std::fs::read_to_string(self.configuration()).unwrap();
        let others = text.lines().filter(|line| !line.starts_with("key_file"));
        let mut lines: Vec<String> = others.map(str::to_owned).collect();
        if let Some(path) = to {
            let pool = lines.iter().position(|line| line == "[pool]").unwrap();
            lines.insert(pool + 1, format!("key_file = {path:?}"));
        }
        std::fs::write(self.configuration(), lines.join("\n")).unwrap();
    }

    fn disks(&self) -> Vec<Value> {
        let output = self.node.administer(&["--json", "pool", "show"]);
        serde_json::from_str::<Value>(&output).unwrap()["disks"].as_array().unwrap().clone()
    }

    fn encrypted(&self) -> usize {
        self.disks().iter().filter(|disk| disk["encrypted"] == true).count()
    }

    fn wait_until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let began = Instant::now();
        while !holds(self) {
            assert!(began.elapsed() < Duration::from_secs(90), "not within 90 s: {what}");
            pause_since(began);
        }
    }

    fn has_event(&self, kind: &str) -> bool {
        self.node.administer(&["event", "list"]).lines().any(|line| line.contains(kind))
    }
}

/// Returns the standard output, or the error message on failure.
fn gemeld(arguments: &[&str]) -> Result<String, String> {
    let output = bounded(env!("CARGO_BIN_EXE_gemeld"), "30").args(arguments).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

fn shows_plaintext(disk: &Path) -> bool {
    let contents = std::fs::read(disk).unwrap();
    let mut written = contents.chunks(4096).filter(|block| **block != [0; 4096]);
    written.any(|block| block.chunks(PATTERN.len()).any(|bytes| bytes == PATTERN))
}

#[test]
fn what_hosts_write_survives_a_kill_and_is_nowhere_on_the_disks() {
    let mut site = Site::start(true);
    assert_eq!(site.encrypted(), 4);
    for _ in 0..2 {
        site.node.kill();
        site.node.restart();
        site.check();
    }
    site.node.kill();
    assert!((0..4).all(|disk| !shows_plaintext(&site.node.disk_path(disk))));
}

/// Tampers with the first data blocks of a disk by adding the CRC-32 polynomial, which leaves their CRCs valid.
fn forge(disk: &Path, first_segment: u64) {
    let file = std::fs::File::options().read(true).write(true).open(disk).unwrap();
    let mut blocks = vec![0; 64 * 4096];
    file.read_exact_at(&mut blocks, first_segment).unwrap();
    for block in blocks.chunks_mut(4096) {
        block.iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]).for_each(|(byte, change)| *byte ^= change);
    }
    file.write_all_at(&blocks, first_segment).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn tampering_that_passes_the_crcs_is_detected() {
    for (is_encrypted, first_segment) in [(false, 1 << 20), (true, 2 << 20)] {
        let site = Site::start(is_encrypted);
        forge(&site.node.disk_path(0), first_segment);
        site.check();
        (1..4).for_each(|disk| forge(&site.node.disk_path(disk), first_segment));
        // Without encryption, equal changes cancel out in parity, which then gives the right data.
        let outcome = site.session().read(0, 0, (BYTES / 512) as u32).unwrap();
        if !is_encrypted && outcome.is_good() {
            assert!(outcome.data.chunks(PATTERN.len()).all(|bytes| bytes == PATTERN));
            continue;
        }
        assert!(!outcome.is_good());
        site.wait_until("it is reported", |site| site.has_event("block-lost"));
    }
}

#[test]
fn a_disk_whose_key_is_missing_is_refused_and_left_as_it_was() {
    let mut site = Site::start(true);
    site.node.stop();
    let refused = |key_file: Option<&Path>, task: &[&str], reason: &str| {
        site.set_key_file(key_file);
        let refused = site.gemeld(task).unwrap_err();
        assert!(refused.contains(reason), "{task:?}: {refused}");
    };
    refused(None, &[], "set pool.key_file in the configuration to the file that contains it");
    let other = site.folder.path().join("other.key");
    refused(Some(&other), &[], "gemeld key new");
    gemeld(&["key", "new", &other.display().to_string()]).unwrap();
    refused(Some(&other), &[], "add that key to");
    refused(Some(&site.key_file()), &["key", "new", &other.display().to_string()], "exists");
    // A node that knows no volumes does not mistake it for a blank disk either.
    let text = std::fs::read_to_string(site.configuration()).unwrap().replace("/state\"", "/new-state\"");
    let new_node = site.folder.path().join("new.toml");
    for key_file in ["other.key", "pool.key"] {
        std::fs::write(&new_node, text.replace("pool.key", key_file)).unwrap();
        let refused = gemeld(&["--config", &new_node.display().to_string(), "format"]).unwrap_err();
        assert!(refused.contains("force"), "{refused}");
    }
    site.node.restart();
    site.check();
}

#[test]
fn a_disk_of_another_pool_in_place_of_a_failed_one_does_not_prevent_the_start() {
    let mut site = Site::start(true);
    site.node.administer(&["disk", "fail", "1"]);
    for is_encrypted in [false, true] {
        let mut other = Site::start(is_encrypted);
        other.node.stop();
        site.node.stop();
        std::fs::rename(other.node.disk_path(0), site.node.disk_path(1)).unwrap();
        site.gemeld(&["check-config"]).unwrap();
        site.node.restart();
        site.check();
    }
    site.node.administer(&["disk", "add", site.node.disk_path(1).to_str().unwrap(), "--force"]);
    site.wait_until("it is rebuilt", |site| site.has_event("disk-rebuilt"));
    // Nor is such a disk erased with this pool.
    let mut other = Site::start(true);
    other.node.stop();
    site.node.stop();
    std::fs::rename(other.node.disk_path(0), site.node.disk_path(1)).unwrap();
    let left = site.gemeld(&["erase", "--confirm", "test/a"]).unwrap_err();
    assert!(left.contains("of 3 disks") && left.contains("another pool or another key"), "{left}");
}

#[test]
fn the_key_is_changed_while_hosts_are_served() {
    let mut site = Site::start(true);
    // A former member that is a spare has a header too.
    let (old, successor) = (site.node.disk_path(0).display().to_string(), site.folder.path().join("new.img"));
    create(&successor, DISK_BYTES, Allocation::Sparse).unwrap();
    site.node.administer(&["disk", "replace", &old, &successor.display().to_string()]);
    site.wait_until("it is replaced", |site| site.has_event("disk-rebuilt"));
    site.node.administer(&["disk", "spare", "add", &old]);
    let (removed, mut header) = (site.folder.path().join("removed.img"), vec![0; 1 << 20]);
    create(&removed, DISK_BYTES, Allocation::Sparse).unwrap();
    std::fs::File::open(&successor).unwrap().read_exact_at(&mut header, 0).unwrap();
    std::fs::File::options().write(true).open(&removed).unwrap().write_all_at(&header, 0).unwrap();
    let before = std::fs::read_to_string(site.key_file()).unwrap();
    let new = site.gemeld(&["key", "change"]).unwrap();
    assert!(new.contains("back up the file elsewhere"), "{new}");
    site.wait_until("all disks use the new key", |site| site.has_event("pool-key-changed"));
    let forgotten = site.gemeld(&["key", "forget"]).unwrap();
    assert!(forgotten.contains("now contains only key"), "{forgotten}");
    site.check();
    site.node.kill();
    site.node.restart();
    site.check();
    let refused = site.node.gemel(&["disk", "spare", "add", &removed.display().to_string()]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("since it left the pool"), "{refused:?}");
    // A key that is changed while the node is down is applied at its next start.
    site.node.stop();
    site.gemeld(&["key", "change"]).unwrap();
    let early = site.gemeld(&["key", "forget"]).unwrap_err();
    assert!(early.contains("still uses key"), "{early}");
    site.node.restart();
    site.wait_until("nothing needs the former key", |site| site.gemeld(&["key", "forget"]).is_ok());
    site.node.stop();
    let present = std::fs::read_to_string(site.key_file()).unwrap();
    std::fs::write(site.key_file(), before).unwrap();
    let refused = site.gemeld(&[]).unwrap_err();
    assert!(refused.contains("which is missing"), "{refused}");
    std::fs::write(site.key_file(), present).unwrap();
    site.node.restart();
    site.check();
}

#[test]
fn an_unencrypted_pool_is_encrypted_disk_by_disk() {
    let mut site = Site::start(false);
    site.node.stop();
    assert!(
        (0..4).any(|disk| shows_plaintext(&site.node.disk_path(disk))),
        "the pattern is found on unencrypted disks"
    );
    site.set_key_file(Some(&site.key_file()));
    site.node.restart();
    site.check();
    assert_eq!(site.encrypted(), 0);
    assert!(site.has_event("disk-not-encrypted"));
    assert!(site.node.administer(&["status"]).contains("unencrypted"));
    let new = |name: &str| {
        let path = site.folder.path().join(name);
        create(&path, DISK_BYTES, Allocation::Sparse).unwrap();
        path
    };
    let disks = [0, 1, 2, 3].map(|number| new(&format!("new-{number}.img")));
    for (number, disk) in disks.iter().enumerate() {
        let place = number.to_string();
        site.node.administer(&["disk", "fail", &place]);
        if number == 1 {
            let removed = site.node.disk_path(0).display().to_string();
            let output = site.node.gemel(&["disk", "replace", &place, &removed]);
            crate::support::site::refused(&output, 65, "overwrite the whole disk first");
        }
        site.node.administer(&["disk", "replace", &place, &disk.display().to_string()]);
        site.wait_until("it is rebuilt", |site| site.disks().iter().all(|disk| disk["state"] == "ok"));
        assert_eq!(site.encrypted(), number + 1);
    }
    let spare = new("spare.img").display().to_string();
    site.node.administer(&["disk", "spare", "add", &spare]);
    assert_eq!(site.encrypted(), 5);
    assert!(!site.node.administer(&["status"]).contains("unencrypted"));
    site.check();
    site.node.kill();
    site.node.restart();
    site.check();
    assert_eq!(site.encrypted(), 5);
    site.node.stop();
    assert!(disks.iter().all(|disk| !shows_plaintext(disk)));
    // An old disk that is still connected has readable data, also if the configuration no longer lists it.
    let (old, text) = (site.node.disk_path(3), std::fs::read_to_string(site.configuration()).unwrap());
    let (old, new) = (old.to_str().unwrap(), disks[3].to_str().unwrap());
    std::fs::write(site.configuration(), text.replace(old, new)).unwrap();
    let left = site.gemeld(&["erase", "--confirm", "test/a"]).unwrap_err();
    assert!(left.contains(&format!("{old} is not encrypted")), "{left}");
}

#[test]
fn a_scrub_and_a_shutdown_rewrite_lost_headers() {
    let mut site = Site::start(true);
    let wipe = |site: &Site, disk, bytes| {
        let file = std::fs::File::options().write(true).open(site.node.disk_path(disk)).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &vec![0; bytes], 0)
            .and_then(|()| file.sync_all())
            .unwrap();
    };
    // The second MiB has the superblocks.
    (0..2).for_each(|disk| wipe(&site, disk, 2 << 20));
    site.node.administer(&["pool", "scrub", "start"]);
    site.wait_until("the scrub has ended", |site| site.has_event("scrub-finished"));
    let scrub: Value =
        serde_json::from_str(&site.node.administer(&["--json", "pool", "scrub", "status"])).unwrap();
    assert_eq!((scrub["found"].as_u64(), scrub["repaired"].as_u64()), (Some(4), Some(4)));
    site.node.kill();
    site.node.restart();
    (1..3).for_each(|disk| wipe(&site, disk, 1 << 20));
    site.node.stop();
    site.node.restart();
    assert!(site.disks().iter().all(|disk| disk["state"] == "ok"));
    site.check();
}

#[test]
fn an_erased_pool_is_gone() {
    let mut site = Site::start(true);
    let unsure = site.gemeld(&["erase"]).unwrap_err();
    assert!(unsure.contains("--confirm test/a"), "{unsure}");
    let erase = ["erase", "--confirm", "test/a"];
    let in_use = site.gemeld(&erase).unwrap_err();
    assert!(in_use.contains("in use"), "{in_use}");
    site.check();
    // A former member that the configuration does not list has a key too.
    for name in ["former.img", "new.img"] {
        let path = site.folder.path().join(name);
        create(&path, DISK_BYTES, Allocation::Sparse).unwrap();
        site.node.administer(&["disk", "replace", "1", path.to_str().unwrap()]);
        site.wait_until("it is replaced", |site| site.disks().len() == 4);
    }
    site.node.stop();
    let erased = site.gemeld(&erase).unwrap();
    assert!(erased.contains("6 disks"), "{erased}");
    let refused = site.gemeld(&[]).unwrap_err();
    assert!(refused.contains("none of the disks belongs to a pool"), "{refused}");
}

/// Bytes that are written.
const BYTES: usize = 64 << 10;
