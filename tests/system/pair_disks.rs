//! A mirrored volume on real processes whose disks are damaged, lost and replaced, while multipath hosts verify every
//! sector. The simulator has the same scenarios, under the same numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::{Duration, Instant};

use gemel_array::superblock::{COPY_OFFSETS, SUPERBLOCK_BYTES, Superblock, Uuid};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_map::lsm::{TableId, is_intact};
use gemel_rpc::time::show_duration;

use crate::second_accident::Injection;
use crate::support::cluster::{Cluster, ClusterSettings, NODES, holds_within, other};
use crate::support::host::{Host, Load};
use crate::support::sparse::allocated_blocks;

const VOLUME: &str = "data";
const DISKS: usize = 4;
/// Blocks at each end of a disk that are left alone: its superblocks are there.
const SUPERBLOCKS: u64 = 512;
/// How long to check that a node does not serve: longer than a lease, an election and all timeouts.
const OFFLINE_CHECK_TIME: Duration = Duration::from_secs(6);
/// Bytes per second: slow enough to observe a resync of [`FILLED_BLOCKS`].
const RESYNC_LIMIT: u64 = 1 << 20;
const FILLED_BLOCKS: u64 = 4096;

/// A cluster with a mirrored volume.
struct Site {
    cluster: Cluster,
    target: String,
}

impl Site {
    fn start() -> Self {
        Self::of_size("64M")
    }

    fn of_size(size: &str) -> Self {
        Self::with(ClusterSettings::on_plain_files(), size)
    }

    fn with(settings: ClusterSettings, size: &str) -> Self {
        let cluster = Cluster::start(ClusterSettings { disks: DISKS, ..settings });
        let target = cluster.create_volume(VOLUME, size, &["--primary", "a"]);
        cluster.wait_in_sync("a", VOLUME);
        Self { cluster, target }
    }

    /// A host for a part of the volume.
    fn host(&self, number: u64, blocks: u64) -> Host {
        let portals = NODES.map(|node| self.cluster.portal(node));
        let first = number * 4096;
        Host::new(&format!("host-{number}"), &self.target, portals, first..first + blocks)
    }

    fn load(&self, numbers: std::ops::Range<u64>) -> Load {
        let load = Load::start(numbers.map(|number| self.host(number, 200)).collect(), || {});
        load.settle();
        load
    }

    fn wait_in_sync(&self, asked: &str) {
        self.cluster.wait_in_sync(asked, VOLUME);
    }

    fn kill_both(&self) {
        NODES.iter().for_each(|node| self.cluster.pause(node));
        NODES.iter().for_each(|node| self.cluster.kill(node));
    }

    /// Verifies every block on both replicas.
    fn check_on_both(&self, hosts: &mut [Host]) {
        self.wait_in_sync("a");
        for _ in 0..2 {
            hosts.iter_mut().for_each(Host::check_all);
            let serving = self.cluster.volume("a", VOLUME, "primary");
            self.cluster.move_volume(VOLUME, other(&serving));
        }
    }

    fn assert_not_served(&self, node: &str) {
        let mut host = self.host(3, 1);
        let began = Instant::now();
        while began.elapsed() < OFFLINE_CHECK_TIME {
            assert!(!host.is_answered(), "{node} serves stale data");
        }
    }

    /// Flips a bit in every non-zero block of a disk, except at both ends, where its superblocks are.
    fn rot(&self, node: &str, disk: usize) -> usize {
        // Bypass the page cache, as the node does.
        let path = self.cluster.disk_path(node, disk);
        let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path).unwrap();
        let end = file.metadata().unwrap().len() / BLOCK_SIZE as u64 - SUPERBLOCKS;
        let (mut block, mut flipped) = (AlignedBuf::zeroed(BLOCK_SIZE), 0);
        for number in allocated_blocks(&file, SUPERBLOCKS..end) {
            let offset = number * BLOCK_SIZE as u64;
            file.read_exact_at(&mut block, offset).unwrap();
            if block[..] != [0; BLOCK_SIZE] {
                block[number as usize * 7 % BLOCK_SIZE] ^= 0x10;
                file.write_all_at(&block, offset).unwrap();
                flipped += 1;
            }
        }
        flipped
    }
}

#[test]
fn scenario_19_a_disk_is_dead_and_power_is_lost_in_mid_batch() {
    let site = Site::start();
    let load = site.load(0..3);
    for node in NODES {
        let disk = site.cluster.disk_path(node, 1).display().to_string();
        site.cluster.administer(node, &["disk", "fail", &disk]);
        load.settle();
    }
    site.kill_both();
    NODES.iter().for_each(|node| std::fs::remove_file(site.cluster.disk_path(node, 1)).unwrap());
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    load.settle();
    site.check_on_both(&mut load.finish());
}

impl Site {
    /// Fails the `lost` disks of a node, and flips bits in all blocks of the `rotten` ones.
    fn lose_disk_and_rot(&self, node: &str, lost: &[usize], rotten: &[usize]) -> usize {
        for disk in lost {
            let path = self.cluster.disk_path(node, *disk).display().to_string();
            self.cluster.administer(node, &["disk", "fail", &path, "--node", node]);
            // A disk that has only been failed would still be read.
            self.rot(node, *disk);
        }
        rotten.iter().map(|disk| self.rot(node, *disk)).sum()
    }

    /// Runs a complete scrub on a node, and returns its result.
    fn scrub(&self, node: &str) -> serde_json::Value {
        let ask =
            |action: &str| self.cluster.try_ask(node, &["pool", "scrub", action, "--node", node]).unwrap();
        ask("start");
        // Many repairs take minutes on a busy machine, so the timeout applies to each step of progress.
        loop {
            let status = ask("status");
            if status["running"] == false {
                return status;
            }
            assert!(holds_within(Duration::from_secs(60), || ask("status") != status), "{status}");
        }
    }

    /// Scrubs a node until no block is unrecoverable, because the other node has supplied them. Returns the first
    /// result.
    fn scrub_until_repaired(&self, node: &str) -> serde_json::Value {
        let first = self.scrub(node);
        let mut last = first.clone();
        for _ in 0..12 {
            if last["unrecoverable"] == 0 {
                return first;
            }
            std::thread::sleep(Duration::from_secs(1));
            last = self.scrub(node);
        }
        panic!("{node} still lacks blocks: {last}");
    }

    fn has_event(&self, node: &str, kind: &str) -> bool {
        let output = self.cluster.gemel(node, &["event", "list"]);
        String::from_utf8_lossy(&output.stdout).contains(kind)
    }
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_20_what_two_disks_of_a_node_have_lost_comes_from_the_other_one() {
    let site = Site::start();
    let mut filled = site.host(2, 4096);
    filled.fill();
    let load = site.load(0..2);
    // Damage on the primary: its host keeps reading without errors.
    let flipped = site.lose_disk_and_rot("a", &[1], &[2]);
    println!("scenario 20: {flipped} blocks rot beside a dead disk of a");
    filled.check_all();
    load.wait_for_more();
    assert_eq!(site.cluster.volume("a", VOLUME, "primary"), "a", "there was no failover");
    site.cluster.wait_until("the event is there", || site.has_event("a", "block-from-peer"));
    // Damage on the replica, which its scrub finds.
    site.lose_disk_and_rot("b", &[0], &[3]);
    site.scrub_until_repaired("b");
    site.cluster.wait_until("the event is there", || site.has_event("a", "block-to-peer"));
    // Replacing the disks restores full redundancy.
    for (node, disk) in [("a", "1"), ("b", "0")] {
        site.scrub_until_repaired(node);
        let path = site.cluster.disk_path(node, disk.parse().unwrap()).display().to_string();
        site.cluster.administer(node, &["disk", "replace", disk, &path, "--node", node]);
        site.cluster.wait_until("it is rebuilt", || {
            site.cluster.try_ask(node, &["pool", "show"]).is_some_and(|pool| pool["state"] == "ok")
        });
    }
    let mut hosts = load.finish();
    hosts.push(filled);
    site.check_on_both(&mut hosts);
    site.kill_both();
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    site.check_on_both(&mut hosts);
}

/// Ten thousand blocks are corrupted on two disks of one node under load, so parity cannot repair them. Some of them
/// belong only to a snapshot.
#[test]
#[ignore = "takes minutes; make test-full runs it"]
fn ten_thousand_rotten_blocks_on_two_disks_of_a_node_come_from_the_other_one() {
    let site = Site::of_size("128M");
    let mut filled = site.host(2, 20_000);
    filled.fill();
    let load = site.load(0..2);
    site.cluster.administer("a", &["snapshot", "create", "data@before"]);
    let folder = tempfile::tempdir().unwrap();
    let export = |node: &str| {
        let file = folder.path().join(node);
        site.cluster.administer(node, &["volume", "export", "data@before", file.to_str().unwrap()]);
        std::fs::read(file).unwrap()
    };
    let before = export("a");
    (0..6000).step_by(60).for_each(|first| filled.write(first, 60));
    let flipped = site.lose_disk_and_rot("b", &[], &[0, 3]);
    let found = site.scrub_until_repaired("b");
    println!("drill: {flipped} blocks flipped on two disks of b; scrub: {found}");
    assert!(flipped >= 10_000, "too few blocks were corrupted: {flipped}");
    // If both copies of a map block were hit, a resync has replaced the blocks that the scrub had not reached yet.
    let at_least = if site.has_event("b", "map-repaired") { 1 } else { 5000 };
    assert!(found["unrecoverable"].as_u64().unwrap() >= at_least, "{found}");
    load.wait_for_more();
    let mut hosts = load.finish();
    hosts.push(filled);
    // The repaired node serves all data, also after a restart, and serves the snapshot without the other node.
    site.check_on_both(&mut hosts);
    site.cluster.kill("a");
    site.cluster.wait_until("b runs solo", || site.cluster.volume("b", VOLUME, "state") == "solo");
    assert!(export("b") == before, "the snapshot has changed");
    site.cluster.spawn("a");
    site.wait_in_sync("b");
    site.kill_both();
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    site.check_on_both(&mut hosts);
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_22_rot_on_a_disk_of_each_node_is_repaired() {
    let site = Site::start();
    let mut filled = site.host(2, 8192);
    filled.fill();
    let load = site.load(0..2);
    for (node, disk) in [("a", 0), ("b", 2)] {
        let flipped = site.rot(node, disk);
        println!("scenario 22: {flipped} blocks of disk {disk} of {node}");
        assert!(flipped > 2000, "too few blocks were corrupted");
        load.wait_for_more();
        filled.check_all();
    }
    let mut hosts = load.finish();
    hosts.push(filled);
    site.check_on_both(&mut hosts);
    // What was repaired stays repaired, after a restart as well.
    site.kill_both();
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    site.check_on_both(&mut hosts);
}

impl Site {
    /// Reads all non-zero blocks of a disk, except at both ends, bypassing the page cache.
    fn blocks_of(&self, node: &str, disk: usize) -> (File, BTreeMap<u64, AlignedBuf>) {
        let path = self.cluster.disk_path(node, disk);
        let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path).unwrap();
        let end = file.metadata().unwrap().len() / BLOCK_SIZE as u64 - SUPERBLOCKS;
        let read = |number: u64| {
            let mut block = AlignedBuf::zeroed(BLOCK_SIZE);
            file.read_exact_at(&mut block, number * BLOCK_SIZE as u64).unwrap();
            (block[..] != [0; BLOCK_SIZE]).then_some((number, block))
        };
        let blocks = allocated_blocks(&file, SUPERBLOCKS..end).filter_map(read).collect();
        (file, blocks)
    }
}

/// Phantom and misdirected writes. Only the checksum, which covers the address and the version, can detect them.
#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_22_phantom_and_misdirected_writes_are_found_and_repaired() {
    let site = Site::start();
    let mut filled = site.host(2, 4096);
    filled.fill();
    for (node, disk) in [("a", 0), ("b", 2)] {
        let (file, before) = site.blocks_of(node, disk);
        // Overwrite the volume with new stamps, then revert every second disk block that has changed.
        filled.fill();
        let (_, after) = site.blocks_of(node, disk);
        let put = |number: u64, block: &AlignedBuf| {
            file.write_all_at(block, number * BLOCK_SIZE as u64).unwrap();
        };
        let zeros = AlignedBuf::zeroed(BLOCK_SIZE);
        let was = |number: &u64| before.get(number).unwrap_or(&zeros);
        let changed = after.iter().filter(|(number, block)| block[..] != was(number)[..]);
        let lost: BTreeSet<u64> = changed.step_by(2).map(|(number, _)| *number).collect();
        lost.iter().for_each(|number| put(*number, was(number)));
        // Some of the other blocks get the data of a different block.
        let left: Vec<u64> = after.keys().filter(|number| !lost.contains(number)).copied().collect();
        let pairs = left.as_chunks::<2>().0.iter().step_by(3);
        let misdirected = pairs.map(|pair| put(pair[0], &after[&pair[1]])).count();
        println!(
            "scenario 22: {} phantom and {misdirected} misdirected writes on disk {disk} of {node}",
            lost.len()
        );
        assert!(lost.len() > 500 && misdirected > 100, "too few blocks were corrupted");
        filled.check_all();
        let found = site.scrub_until_repaired(node);
        println!("scenario 22: the scrub of {node}: {found}");
        assert!(found["repaired"].as_u64().unwrap() > 100, "{found}");
    }
    let mut hosts = vec![filled];
    site.check_on_both(&mut hosts);
    site.kill_both();
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    site.check_on_both(&mut hosts);
}

/// strace makes one system call of the process fail, because no available file system can do that.
#[test]
fn scenario_23_a_flush_that_fails_once_costs_the_disk_and_nothing_else() {
    let pool = "engine = \"threads\"\n".to_owned();
    let site = Site::with(ClusterSettings { pool, ..ClusterSettings::on_plain_files() }, "64M");
    let load = site.load(0..2);
    let state = |node: &str, path: &str| {
        let listed = site.cluster.gemel(node, &["disk", "list"]);
        let text = String::from_utf8_lossy(&listed.stdout).into_owned();
        let disks = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let mut states = disks.filter(|disk| disk["path"] == path).map(|disk| disk["state"].to_string());
        states.next().unwrap_or_default()
    };
    // A small or lone write carries its own flush. Large ones among others share one.
    let mut large = site.host(2, 512);
    for (node, disk, call) in [("a", 1, "pwritev2"), ("b", 3, "fdatasync")] {
        let path = site.cluster.disk_path(node, disk);
        let failing =
            Injection::start(site.cluster.pid(node), std::slice::from_ref(&path), call, "EIO:when=1");
        let has_failed = holds_within(Duration::from_secs(20), || {
            large.fill();
            state(node, &path.display().to_string()).contains("failed")
        });
        drop(failing);
        assert!(has_failed, "the disk is still in use after a failed {call}");
        assert!(site.has_event(node, "disk-failed"));
        load.wait_for_more();
        assert_eq!(
            site.cluster.volume(node, VOLUME, "state"),
            "in-sync",
            "the pool keeps running without it"
        );
    }
    // The disk stays out of service, although it works again.
    site.kill_both();
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    load.wait_for_more();
    for (node, disk) in [("a", 1), ("b", 3)] {
        let path = site.cluster.disk_path(node, disk).display().to_string();
        assert!(!state(node, &path).contains("ok"), "disk {disk} of {node} is in use again");
    }
    let mut hosts = load.finish();
    hosts.push(large);
    site.check_on_both(&mut hosts);
}

impl Site {
    fn limit_resync(&self, asked: &str, bytes_per_second: u64) {
        let limit = bytes_per_second.to_string();
        self.cluster.administer(asked, &["cluster", "set", "--resync-limit", &limit]);
    }

    /// Waits until `source` resyncs within [`RESYNC_LIMIT`], and checks its reported progress and remaining time.
    fn wait_for_estimate(&self, source: &str) {
        let mut status = serde_json::Value::Null;
        self.cluster.wait_until("the resync keeps to its limit", || {
            status = self.cluster.try_ask(source, &["status"]).unwrap_or_default();
            let volume = &status["volumes"][0];
            let speed = volume["resync"]["bytes_per_second"].as_u64().unwrap_or_default();
            // The first copy is not throttled, so the average starts above the limit.
            volume["state"] == "resyncing" && (1..=2 * RESYNC_LIMIT).contains(&speed)
        });
        let resync = &status["volumes"][0]["resync"];
        let number = |name: &str| resync[name].as_u64().unwrap_or_else(|| panic!("no {name} in {resync}"));
        let (to_copy, copied) = (number("to_copy_bytes"), number("copied_bytes"));
        assert!(to_copy >= FILLED_BLOCKS * BLOCK_SIZE as u64 && (1..to_copy).contains(&copied), "{resync}");
        let remaining = number("remaining_seconds");
        assert_eq!(remaining, (to_copy - copied) / number("bytes_per_second"), "{resync}");
        let said = status["attention"].to_string();
        assert!(said.contains(&format!("about {} left", show_duration(remaining))), "{resync}: {said}");
    }
}

#[test]
fn a_node_whose_disks_are_all_new_is_resynced_from_its_peer() {
    let site = Site::start();
    let mut filled = site.host(2, FILLED_BLOCKS);
    filled.fill();
    let load = site.load(0..2);
    load.pace();
    for node in ["b", "a"] {
        site.cluster.kill(node);
        load.settle();
        site.cluster.replace_all_disks(node);
        site.limit_resync(other(node), RESYNC_LIMIT);
        site.cluster.spawn(node);
        site.wait_for_estimate(other(node));
        site.limit_resync(other(node), 0);
        site.wait_in_sync(other(node));
    }
    let mut hosts = load.finish();
    hosts.push(filled);
    site.check_on_both(&mut hosts);
}

#[test]
fn both_nodes_report_a_volume_that_one_cannot_serve() {
    let site = Site::start();
    let create = ["volume", "create", "alone", "--size", "64M", "--local", "--primary", "b"];
    site.cluster.administer("b", &create);
    let disk = |number: usize| site.cluster.disk_path("b", number).display().to_string();
    site.cluster.administer("b", &["disk", "fail", &disk(0), "--node", "b"]);
    site.cluster.administer("b", &["disk", "fail", &disk(1), "--node", "b", "--confirm", &disk(1)]);
    site.cluster.wait_until("both say so", || {
        NODES.iter().all(|asked| {
            let status = site.cluster.try_ask(asked, &["status"]).unwrap_or_default();
            let mut alerts = status["attention"].as_array().into_iter().flatten();
            let is_it = |item: &serde_json::Value| item["kind"] == "not-served" && item["node"] == "b";
            status["health"] == "down" && alerts.any(is_it)
        })
    });
    let events = site.cluster.gemel("a", &["event", "list", "--node", "b"]);
    assert!(String::from_utf8_lossy(&events.stdout).contains("node b of cluster test is ready"));
}

/// Following the action in the status is enough to recover.
#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn a_node_that_loses_two_disks_hands_over_and_is_resynced() {
    let site = Site::start();
    let mut filled = site.host(2, 2048);
    filled.fill();
    let load = site.load(0..2);
    let disk = |number: usize| site.cluster.disk_path("a", number).display().to_string();
    let ambiguous = site.cluster.gemel("a", &["disk", "fail", "0"]);
    assert!(!ambiguous.status.success(), "both nodes have a disk 0");
    assert!(
        String::from_utf8_lossy(&ambiguous.stderr).contains("select the node with --node"),
        "{ambiguous:?}"
    );
    site.cluster.administer("a", &["disk", "fail", &disk(0), "--node", "a"]);
    let refused = site.cluster.gemel("a", &["disk", "fail", &disk(1), "--node", "a"]);
    assert!(!refused.status.success(), "the pool tolerates only one failed disk");
    site.cluster.administer("a", &["disk", "fail", &disk(1), "--node", "a", "--confirm", &disk(1)]);
    load.settle();
    site.cluster.wait_until("b serves", || site.cluster.volume("b", VOLUME, "primary") == "b");
    let status = site.cluster.gemel("b", &["status"]);
    let said = String::from_utf8_lossy(&status.stdout);
    assert!(said.contains("replace them with blank disks, and start it again"), "{said}");
    for asked in NODES {
        let is_degraded = || site.cluster.gemel(asked, &["status"]).status.code() == Some(1);
        site.cluster.wait_until("all is served, with less redundancy", is_degraded);
    }
    site.cluster.kill("a");
    for number in 0..2 {
        std::fs::remove_file(site.cluster.disk_path("a", number)).unwrap();
        site.cluster.create_disk("a", number);
    }
    // A spare has died with them.
    let registry_path = site.cluster.state_directory("a").join("disks.json");
    let mut registry: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&registry_path).unwrap()).unwrap();
    registry["spares"] = serde_json::json!([disk(DISKS)]);
    std::fs::write(&registry_path, registry.to_string()).unwrap();
    site.cluster.spawn("a");
    site.wait_in_sync("b");
    assert!(site.has_event("a", "pool-made-anew"));
    let mut hosts = load.finish();
    hosts.push(filled);
    site.check_on_both(&mut hosts);
}

impl Site {
    /// On all disks of a stopped node, overwrites the rows in which its map tables end, so parity cannot repair them.
    fn ruin_map(&self, node: &str) -> usize {
        let disks: Vec<_> = (0..DISKS).map(|disk| self.blocks_of(node, disk)).collect();
        let ends_table = |block: &[u8]| {
            let table = TableId(u64::from_le_bytes(block[8..16].try_into().unwrap()));
            is_intact(table, u32::from_le_bytes(block[16..20].try_into().unwrap()), block)
        };
        let ends = disks.iter().flat_map(|(_, blocks)| blocks.iter().filter(|(_, block)| ends_table(block)));
        let rows: BTreeSet<u64> = ends.map(|(number, _)| *number).collect();
        let mut ruin = AlignedBuf::zeroed(BLOCK_SIZE);
        ruin.fill(0x5a);
        for (file, _) in &disks {
            rows.iter().for_each(|row| file.write_all_at(&ruin, row * BLOCK_SIZE as u64).unwrap());
        }
        rows.len()
    }
}

/// Recovery needs no command from an administrator.
#[test]
#[ignore = "takes minutes; make test-full runs it"]
fn a_node_whose_map_is_damaged_beyond_parity_is_resynced_automatically() {
    let site = Site::start();
    let mut filled = site.host(2, 2048);
    filled.fill();
    // Each shutdown writes one new table, which is merged with the older ones after the next start.
    for _ in 0..2 {
        filled.write(0, 64);
        site.cluster.stop("b");
        site.cluster.spawn("b");
        site.wait_in_sync("a");
    }
    filled.write(0, 64);
    site.cluster.stop("b");
    assert!(site.ruin_map("b") > 0);
    site.cluster.spawn("b");
    let load = site.load(0..2);
    assert!(
        holds_within(Duration::from_secs(120), || site.has_event("b", "map-repaired")),
        "{}",
        site.cluster.log("b")
    );
    site.wait_in_sync("a");
    load.wait_for_more();
    let mut hosts = load.finish();
    hosts.push(filled);
    site.check_on_both(&mut hosts);
    assert!(!site.has_event("b", "pool-made-anew"));
    // The pool works normally, and its node shuts down cleanly.
    site.cluster.stop("b");
    site.cluster.spawn("b");
    site.check_on_both(&mut hosts);
}

#[test]
fn an_interrupted_pool_recreation_is_finished() {
    let site = Site::start();
    let mut hosts = site.load(0..2).finish();
    site.cluster.kill("b");
    site.cluster.wait_until("a runs solo", || site.cluster.volume("a", VOLUME, "state") == "solo");
    // One disk is blank, one in the new pool already, and the others are in the old one.
    let mut bytes = vec![0; SUPERBLOCK_BYTES];
    let disks = [0, 1]
        .map(|disk| File::options().read(true).write(true).open(site.cluster.disk_path("b", disk)).unwrap());
    disks[1].read_exact_at(&mut bytes, COPY_OFFSETS[1]).unwrap();
    let mut superblock = Superblock::decode(&bytes).unwrap();
    let old = std::mem::replace(&mut superblock.record.pool, Uuid([7; 16]));
    for (disk, copy) in disks.iter().zip([&AlignedBuf::zeroed(SUPERBLOCK_BYTES), &superblock.encode()]) {
        COPY_OFFSETS.into_iter().for_each(|offset| disk.write_all_at(copy, offset).unwrap());
    }
    let registry_path = site.cluster.state_directory("b").join("disks.json");
    let mut registry: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&registry_path).unwrap()).unwrap();
    registry["being_made"] = serde_json::json!([old.to_string(), superblock.record.pool.to_string()]);
    std::fs::write(&registry_path, registry.to_string()).unwrap();
    site.cluster.spawn("b");
    site.wait_in_sync("a");
    assert!(site.has_event("b", "pool-made-anew"));
    site.check_on_both(&mut hosts);
}

impl Site {
    /// Starts the stopped node a with its first two disks replaced by whatever `put` creates. Returns why it refuses to
    /// recreate its pool, after restarting it with its old disks.
    fn refusal(&self, put: impl Fn()) -> String {
        let places = [0, 1].map(|number| self.cluster.disk_path("a", number));
        for place in &places {
            std::fs::rename(place, place.with_extension("aside")).unwrap();
        }
        put();
        self.cluster.spawn("a");
        let log = self.cluster.wait_ended("a");
        for place in &places {
            std::fs::rename(place.with_extension("aside"), place).unwrap();
        }
        self.cluster.spawn("a");
        assert!(!log.contains("pool-made-anew"), "{log}");
        let said = log.lines().rfind(|line| line.starts_with("gemeld: ")).unwrap_or_default();
        said.split_once("The pool was not recreated: ").unwrap_or_else(|| panic!("{said}")).1.to_owned()
    }

    fn put_blank_disks(&self) {
        (0..2).for_each(|number| self.cluster.create_disk("a", number));
    }
}

#[test]
fn no_pool_is_recreated_while_its_disks_may_come_back() {
    let site = Site::start();
    let mut hosts = site.load(0..2).finish();
    let kill = || {
        site.cluster.kill("a");
        site.cluster.wait_until("b runs solo", || site.cluster.volume("b", VOLUME, "state") == "solo");
    };
    kill();
    let said = site.refusal(|| site.cluster.create_disk("a", 0));
    assert!(said.contains("disk-1.img: no such disk"), "{said}");
    site.wait_in_sync("b");
    kill();
    let said = site.refusal(|| {
        site.put_blank_disks();
        // The location of the btrfs signature.
        let disk = File::options().write(true).open(site.cluster.disk_path("a", 1)).unwrap();
        disk.write_all_at(b"_BHRfS_M", (64 << 10) + 64).unwrap();
    });
    assert!(said.contains("disk-1.img: the disk contains non-gemel data"), "{said}");
    site.check_on_both(&mut hosts);
}

#[test]
fn no_pool_is_recreated_that_holds_the_only_copy() {
    let site = Site::start();
    let load = site.load(0..2);
    site.cluster.kill("b");
    site.cluster.wait_until("a runs solo", || site.cluster.volume("a", VOLUME, "state") == "solo");
    load.wait_for_more();
    let mut hosts = load.finish();
    site.cluster.kill("a");
    site.cluster.spawn("b");
    let said = site.refusal(|| site.put_blank_disks());
    assert!(said.starts_with("node a has the only up-to-date copy of volume data."), "{said}");
    hosts.iter_mut().for_each(Host::check_all);
    site.wait_in_sync("a");
    // The same for a local volume.
    site.cluster
        .administer("a", &["volume", "create", "alone", "--size", "64M", "--local", "--primary", "a"]);
    site.cluster.kill("a");
    let said = site.refusal(|| site.put_blank_disks());
    assert!(said.starts_with("node a has the only up-to-date copy of volume alone."), "{said}");
    site.check_on_both(&mut hosts);
    assert_eq!(site.cluster.volume("a", "alone", "state"), "in-sync");
}

/// Formatting the wrong node, or at the wrong time, loses nothing.
#[test]
fn formatting_a_pool_needs_a_confirmation_of_what_is_lost() {
    let site = Site::start();
    let mut hosts = site.load(0..2).finish();
    site.cluster.kill("b");
    site.cluster.wait_until("a runs solo", || site.cluster.volume("a", VOLUME, "state") == "solo");
    site.cluster.kill("a");
    let refused = |node: &str, more: &[&str]| {
        let output = site.cluster.try_format(node, more);
        assert!(!output.status.success(), "{node} {more:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    for confirm in [&[][..], &["--confirm", "test/a"]] {
        let said = refused("a", confirm);
        assert!(said.contains("has the only up-to-date copy of volume data"), "{said}");
        assert!(said.contains("--confirm test/a/only-copy"), "{said}");
    }
    let said = refused("b", &["--confirm", "test/a"]);
    assert!(said.trim_end().ends_with("--confirm test/b"), "{said}");
    assert!(site.cluster.try_format("b", &["--confirm", "test/b"]).status.success());
    NODES.iter().for_each(|node| site.cluster.spawn(node));
    site.check_on_both(&mut hosts);
}

/// The control state lists the node that lost its disks as in sync, in an epoch that has never changed.
#[test]
fn a_node_with_new_disks_never_serves_what_only_its_peer_has() {
    for lost in ["b", "a"] {
        let site = Site::start();
        let mut hosts = site.load(0..2).finish();
        assert_eq!(site.cluster.try_ask("a", &["volume", "show", VOLUME]).unwrap()["epoch"], 1);
        site.kill_both();
        site.cluster.replace_all_disks(lost);
        site.cluster.spawn(lost);
        site.assert_not_served(lost);
        site.cluster.spawn(other(lost));
        hosts.iter_mut().for_each(Host::check_all);
        site.check_on_both(&mut hosts);
    }
}
