//! A slip or a second fault after the first, on real processes. Disk replacements are in `disk_healing`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use crate::support::cluster::{Cluster, ClusterSettings};
use crate::support::host::{Host, Load};
use crate::support::replication::noise;
use crate::support::service::{Service, create_disk, errors, wait_until};

const MIB: usize = 1 << 20;

fn run(service: &Service, line: &str) -> String {
    service.succeed(&Vec::from_iter(line.split(' ')))
}

fn refusal(service: &Service, line: &str) -> String {
    service.refuse(&Vec::from_iter(line.split(' '))).1
}

/// A stopped node whose volume `data` has the returned contents.
fn filled(bytes: usize) -> (Service, Vec<u8>) {
    let (mut service, data) = (Service::serving(), noise(1, bytes));
    service.fill("data", &data);
    service.end("-TERM");
    (service, data)
}

/// The offsets at which a disk has blocks of `data`.
fn places(disk: &Path, data: &[u8]) -> Vec<u64> {
    let (file, mut block) = (File::open(disk).unwrap(), [0; 4096]);
    let blocks = std::collections::BTreeSet::from_iter(data.chunks(4096));
    let used = crate::support::sparse::allocated_blocks(&file, 256..file.metadata().unwrap().len() / 4096);
    let holds = |at: &u64| file.read_exact_at(&mut block, *at).is_ok() && blocks.contains(&block[..]);
    used.into_iter().map(|number| number * 4096).filter(holds).collect()
}

fn corrupt(disk: &Path, places: impl IntoIterator<Item = u64>) {
    let file = File::options().write(true).open(disk).unwrap();
    places.into_iter().for_each(|at| file.write_all_at(&[0x55; 4096], at).unwrap());
    file.sync_all().unwrap();
}

fn wait_until_redundant(service: &Service) {
    wait_until("the pool is redundant", || service.json(&["pool", "show"])[0]["state"] == "ok");
}

#[test]
fn a_disk_that_is_failed_beside_a_failing_one_needs_a_confirmation_and_gives_its_data_back() {
    let (mut service, data) = filled(8 * MIB);
    let bad = places(&service.disks[1], &data);
    let (read, unread) = bad.split_at(bad.len() / 2);
    corrupt(&service.disks[1], read.iter().copied());
    service.start();
    assert!(service.contents("data") == data);
    wait_until("the disk is failing", || service.status().to_string().contains("disk-failing"));
    service.end("-TERM");
    service.start();
    wait_until("it still is after a restart", || service.status().to_string().contains("disk-failing"));
    corrupt(&service.disks[1], unread.iter().copied());
    assert!(refusal(&service, "disk fail 2").contains("--confirm 2"));
    run(&service, "disk fail 2 --confirm 2");
    service.end("-KILL");
    service.start();
    run(&service, &format!("disk add {}", service.disks[2].display()));
    wait_until_redundant(&service);
    assert!(service.contents("data") == data);
}

#[test]
fn a_disk_whose_slot_a_spare_has_taken_repairs_what_the_rebuild_has_lost() {
    let (mut service, data) = filled(2 * MIB);
    corrupt(&service.disks[1], places(&service.disks[1], &data).into_iter().skip(20).take(10));
    let [pulled, spare] = ["pulled", "spare"].map(|name| service.folder.path().join(name));
    std::fs::rename(&service.disks[2], &pulled).unwrap();
    create_disk(&spare, 256 << 20);
    service.start();
    run(&service, &format!("disk spare add {}", spare.display()));
    wait_until_redundant(&service);
    let is_damaged = || service.status().to_string().contains("data-unrecoverable");
    wait_until("the loss is known", is_damaged);
    for overwriting in
        ["disk replace 1 --dry-run", "disk replace 1", "disk replace 2", "disk spare add", "pool expand"]
    {
        let refused = refusal(&service, &format!("{overwriting} {}", pulled.display()));
        assert!(refused.contains("to repair from it"), "{overwriting}: {refused}");
    }
    assert!(run(&service, &format!("--json disk add {}", pulled.display())).contains("leave it connected"));
    wait_until("the loss is repaired", || !is_damaged());
    assert!(service.contents("data") == data);
}

#[test]
fn an_export_goes_past_unreadable_blocks_and_lists_them() {
    let (mut service, mut data) = filled(2 * MIB);
    let lost = service.disks.iter().flat_map(|disk| places(disk, &data[MIB..][..4096])).next().unwrap();
    service.disks.iter().for_each(|disk| corrupt(disk, [lost]));
    service.start();
    let folder = service.folder.path().display();
    let [raw, qcow2] = ["raw", "qcow2"].map(|format| {
        service
            .json(&["volume", "export", "data", &format!("{folder}/saved.{format}"), "--skip-unreadable"])
            .remove(0)
    });
    assert_eq!(raw["unreadable"], qcow2["unreadable"]);
    let ranges = raw["unreadable"].as_array().unwrap().iter();
    let ranges = Vec::from_iter(
        ranges.map(|range| ["offset", "length"].map(|name| range[name].as_u64().unwrap() as usize)),
    );
    assert!(
        ranges.iter().any(|[offset, _]| *offset == MIB)
            && ranges.iter().map(|[_, length]| length).sum::<usize>() <= 3 * 4096,
        "{ranges:?}"
    );
    ranges.iter().for_each(|[offset, length]| data[*offset..][..*length].fill(0));
    for format in ["raw", "qcow2"] {
        run(&service, &format!("volume import {folder}/saved.{format} {format}"));
        assert!(service.contents(format) == data, "{format}");
    }
    assert!(
        refusal(&service, &format!("volume export data {folder}/whole.raw")).contains("--skip-unreadable")
    );
}

#[test]
fn an_export_of_a_thin_volume_goes_past_a_damaged_map() {
    const STEP: u64 = 8 << 20;
    let (mut service, data) = (Service::serving(), noise(2, 600 * 4096));
    let [image, saved] = ["thin.raw", "saved.raw"].map(|name| service.folder.path().join(name));
    let file = File::create(&image).unwrap();
    (0..).zip(data.chunks(4096)).for_each(|(index, block)| file.write_all_at(block, index * STEP).unwrap());
    run(&service, &format!("volume import {} thin", image.display()));
    service.end("-TERM");
    // A block of the map begins with its checksum, its format, its number of rows and its volume.
    let is_of_map = |disk: &PathBuf, at: u64| {
        let mut head = [0; 12];
        File::open(disk).unwrap().read_exact_at(&mut head, at).unwrap();
        matches!(head, [_, _, _, _, 1 | 2, 0, 2..=255, _, 1..10, 0, 0, 0])
    };
    let mut rows = (256..96 * 256).map(|row| row * 4096);
    let row = rows.rfind(|at| service.disks.iter().any(|disk| is_of_map(disk, *at))).unwrap();
    service.disks.iter().for_each(|disk| corrupt(disk, [row]));
    service.start();
    let report = service.json(&["volume", "export", "thin", saved.to_str().unwrap(), "--skip-unreadable"]);
    let ranges = report[0]["unreadable"].as_array().unwrap().iter();
    let ranges =
        Vec::from_iter(ranges.map(|range| ["offset", "length"].map(|name| range[name].as_u64().unwrap())));
    assert!((1..4).contains(&ranges.len()), "{ranges:?}");
    let (saved, mut read) = (File::open(&saved).unwrap(), [0; 4096]);
    for (at, block) in (0..).map(|index| index * STEP).zip(data.chunks(4096)) {
        saved.read_exact_at(&mut read, at).unwrap();
        let is_listed = ranges.iter().any(|[offset, length]| (*offset..offset + length).contains(&at));
        assert!(read == if is_listed { &[0; 4096] } else { block }, "{at}");
    }
}

#[test]
fn no_pool_takes_the_source_of_a_migration() {
    let (mut service, outside) = (Service::serving(), tempfile::tempdir().unwrap());
    let [source, link] = ["old", "link"].map(|name| outside.path().join(name));
    std::fs::write(&source, noise(2, MIB)).unwrap();
    File::options().write(true).open(&source).unwrap().set_len(256 << 20).unwrap();
    std::os::unix::fs::symlink(&source, &link).unwrap();
    run(&service, &format!("volume migrate {} data --limit 4K", source.display()));
    for command in ["pool expand PATH --force --yes", "disk replace 1 PATH --force", "disk spare add PATH"] {
        let refused = refusal(&service, &command.replace("PATH", link.to_str().unwrap()));
        assert!(refused.contains("is the source of volume data"), "{command}: {refused}");
    }
    service.end("-TERM");
    service.disks.push(link);
    service.configure();
    assert!(errors(&service.gemeld(&["format", "--force"])).contains("is the source of volume data"));
}

#[test]
fn the_mirror_stays_on_while_only_the_other_node_has_a_migrated_volume() {
    let (cluster, outside) =
        (Cluster::start(ClusterSettings::on_plain_files()), tempfile::tempdir().unwrap());
    let source = outside.path().join("old");
    std::fs::write(&source, noise(3, 4 * MIB)).unwrap();
    cluster.administer(
        "a",
        &["volume", "migrate", source.to_str().unwrap(), "data", "--primary", "a", "--limit", "4K"],
    );
    cluster.wait_in_sync("a", "data");
    let copied = || {
        cluster.try_ask("a", &["job", "show", "migration:data"]).and_then(|job| job["done_bytes"].as_u64())
    };
    // Before that, a resync would give node b everything.
    cluster.wait_until("both nodes copy", || copied() > Some(0));
    cluster.stop("b");
    cluster.wait_until("the limit is lifted", || {
        cluster.gemel("a", &["volume", "migrate", "data", "--limit", "0"]).status.success()
    });
    cluster.wait_until("node a has the data", || copied() == Some(4 << 20));
    // Otherwise node b would get the data from node a at once.
    cluster.administer("a", &["volume", "migrate", "data", "--limit", "4K"]);
    std::fs::remove_file(&source).unwrap();
    cluster.spawn("b");
    cluster.wait_in_sync("a", "data");
    cluster.move_volume("data", "b");
    let refused = errors(&cluster.gemel("b", &["volume", "migrate", "data", "--finish", "--yes"]));
    assert!(refused.contains("this node is fetching that"), "{refused}");
    cluster.wait_until("node b is known to depend on node a", || {
        let plan = cluster.gemel("a", &["node", "shutdown", "a", "--force", "--dry-run"]).stdout;
        String::from_utf8_lossy(&plan).contains("node b, which cannot read the source")
    });
    let refused = errors(&cluster.gemel("a", &["node", "shutdown", "a", "--yes"]));
    assert!(refused.contains("--force"), "{refused}");
    let refused = errors(&cluster.gemel("b", &["volume", "set", "data", "--mirror", "off", "--yes"]));
    assert!(refused.contains("node a has copied more"), "{refused}");
    cluster.stop("a");
    assert!(errors(&cluster.try_format("a", &["--confirm", "test/a"])).contains("/only-copy"));
}

#[test]
fn a_disk_that_is_not_ready_when_it_reappears_is_taken_back_later() {
    let (mut service, data) = filled(MIB);
    let (path, pulled) = (service.disks[2].clone(), service.folder.path().join("pulled"));
    std::fs::rename(&path, &pulled).unwrap();
    File::create(&path).unwrap();
    service.start();
    assert!(service.contents("data") == data);
    // The same file gets its size and its contents at once.
    let script = r#"kill -STOP "$0"; cp --sparse=always "$1" "$2"; kill -CONT "$0""#;
    let pid = service.pid().to_string();
    assert!(Command::new("sh").args(["-c", script, &pid]).args([&pulled, &path]).status().unwrap().success());
    wait_until_redundant(&service);
    assert!(service.contents("data") == data);
}

#[test]
fn a_node_restarts_by_itself_once_its_disks_are_back() {
    let (mut service, data) = filled(MIB);
    service.setup.has_thread_engine = true;
    service.configure();
    service.start();
    let fault =
        Injection::start(service.pid(), &service.disks, "pread64,preadv,preadv2,pwritev,pwritev2", "EIO");
    service.gemel(&["pool", "scrub", "start"]);
    wait_until("the pool is offline", || service.status().to_string().contains("pool-offline"));
    drop(fault);
    wait_until("it has restarted", || {
        String::from_utf8_lossy(&service.gemel(&["event", "list"]).stdout).contains("node-restarting")
    });
    wait_until("it serves again", || service.gemel(&["status"]).status.success());
    assert!(service.contents("data") == data);
}

#[test]
fn a_node_without_space_under_its_disks_stops() {
    let (mut service, data) = filled(MIB);
    service.setup.has_thread_engine = true;
    service.configure();
    service.start();
    let full = Injection::start(service.pid(), &service.disks, "pwritev,pwritev2", "ENOSPC");
    assert_eq!(service.end("-TERM"), Some(0));
    drop(full);
    service.start();
    assert!(service.contents("data") == data);
}

/// Mounting a small file system would need privileges.
#[test]
fn a_node_without_space_under_its_disks_gives_way_only_to_one_that_has_some() {
    let pool = "engine = \"threads\"\n".to_owned();
    let cluster = Cluster::start(ClusterSettings { pool, ..ClusterSettings::on_plain_files() });
    let target = cluster.create_volume("data", "16M", &["--primary", "a"]);
    cluster.create_volume("idle", "16M", &["--primary", "a"]);
    let load = Load::start(
        vec![Host::new("host", &target, ["a", "b"].map(|node| cluster.portal(node)), 0..200)],
        || {},
    );
    load.settle();
    let fill = |node| {
        Injection::start(cluster.pid(node), &[cluster.disk_path(node, 1)], "pwritev,pwritev2", "ENOSPC")
    };
    let full = fill("a");
    cluster.wait_until("node b serves", || cluster.volume("b", "data", "primary") == "b");
    load.wait_for_more();
    assert!(cluster.has_event("a", "disk-no-space", ""));
    drop(full);
    ["data", "idle"].iter().for_each(|volume| cluster.wait_in_sync("b", volume));

    let full = ["a", "b"].map(fill);
    cluster.wait_until("node b has no space", || cluster.has_event("b", "disk-no-space", ""));
    std::thread::sleep(Duration::from_secs(6));
    assert!(cluster.alerts("b").contains("a disk of the pool is full"));
    assert_eq!(cluster.volume("b", "idle", "state"), "in-sync");
    drop(full);
    cluster.wait_in_sync("b", "data");
    load.finish().iter_mut().for_each(Host::check_all);
}

/// Makes system calls of a process on some files fail, until it is dropped.
pub struct Injection(Child);

impl Injection {
    pub fn start(pid: u32, files: &[PathBuf], calls: &str, error: &str) -> Self {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-p", &pid.to_string()]);
        for file in files {
            strace.arg("-P").arg(file);
        }
        strace.args([format!("--trace={calls}"), format!("--inject={calls}:error={error}")]);
        let injection = Self(strace.spawn().unwrap());
        let is_traced = |task: PathBuf| {
            !std::fs::read_to_string(task.join("status")).is_ok_and(|status| status.contains("TracerPid:\t0"))
        };
        wait_until("strace is attached", || {
            std::fs::read_dir(format!("/proc/{pid}/task"))
                .unwrap()
                .flatten()
                .all(|task| is_traced(task.path()))
        });
        injection
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        Command::new("/bin/kill").args(["-INT", &self.0.id().to_string()]).status().unwrap();
        self.0.wait().unwrap();
    }
}
