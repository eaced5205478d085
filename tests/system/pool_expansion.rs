//! Pools that grow in place, on real processes: added disks, grown disks, a fast tier, and pools of earlier formats.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use gemel_array::superblock::{SUPERBLOCK_BYTES, Superblock};
use gemel_disk::file::Allocation;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::{Host, Load};
use crate::support::node::{Node, NodeSettings};
use crate::support::service::{Service, create_disk, wait_until};

#[test]
fn a_full_pool_grows_under_load_and_then_loses_a_disk() {
    let (folder, disk_bytes) = (tempfile::tempdir().unwrap(), 48 << 20);
    let pool = "wait_for_disks_s = 0".to_owned();
    let settings =
        NodeSettings { disk_bytes, allocation: Allocation::Sparse, pool, ..NodeSettings::on_plain_files() };
    let mut node = Node::start(folder.path(), settings);
    let pool = |node: &Node| -> Value {
        serde_json::from_str(&node.administer(&["--json", "pool", "show"])).unwrap()
    };
    let (target, blocks) = (node.create_volume("data", "1G"), number(&pool(&node), "capacity_bytes") / 4096);
    let portals = node.portals;
    let host = |name: &str, blocks| Host::new(name, &target, portals, blocks);
    let (mut busy, mut idle) = (host("busy", 0..400), host("idle", 400..blocks));
    [&mut busy, &mut idle].into_iter().for_each(Host::fill);
    assert_eq!(pool(&node)["used_bytes"], pool(&node)["capacity_bytes"]);
    let load = Load::start(vec![busy], || {});
    load.settle();

    node.administer(&["pool", "rebuild-priority", "low"]);
    let added = ["new-0", "new-1", "new-2"].map(|name| new_disk(folder.path(), name, disk_bytes));
    let printed = node.administer(&["pool", "expand", &added[0], &added[1], &added[2]]);
    assert!(printed.contains("Plan for the pool") && printed.contains("available at once"), "{printed}");
    // Six data columns in the place of three, as in a pool that was formatted on seven disks.
    assert!((number(&pool(&node), "capacity_bytes") / 4096).abs_diff(2 * blocks) <= 1);
    let mut late = host("late", blocks..blocks + blocks / 2);
    late.fill();
    // The configuration still lists four disks.
    node.kill();
    load.pace();
    node.restart();
    node.administer(&["pool", "rebuild-priority", "high"]);
    wait_until("restriping has ended", || pool(&node)["restripe"].is_null());
    assert!(pool(&node)["state"] == "ok" && pool(&node)["disks"].as_array().unwrap().len() == 7);

    node.kill();
    std::fs::remove_file(node.disk_path(1)).unwrap();
    node.restart();
    load.wait_for_more();
    load.finish().iter_mut().chain([&mut idle, &mut late]).for_each(Host::check_all);
    assert!(String::from_utf8_lossy(&node.gemel(&["pool", "show"]).stdout).contains("degraded"));
}

#[test]
fn an_unfit_disk_is_refused_and_nothing_changes() {
    let service = Service::serving();
    let disk = |name: &str, bytes| new_disk(service.folder.path(), name, bytes);
    let (good, small, used, spare) =
        (disk("good", LARGE), disk("small", 8 << 20), disk("used", LARGE), disk("spare", LARGE));
    File::options().write(true).open(&used).unwrap().write_all_at(b"somebody's data", 0).unwrap();
    service.succeed(&["disk", "spare", "add", &spare]);
    let (member, before) = (service.disks[0].display().to_string(), pool_of(&service));
    let many: Vec<String> = (0..20).map(|number| disk(&format!("many-{number}"), LARGE)).collect();
    let cases: [(Vec<&str>, &str); 9] = [
        (vec![&good, &small], "too small"),
        (vec![&good, &used], "--force"),
        (vec![&used, &small, "--force"], "too small"),
        (vec![&good, &member], "already in the pool"),
        (vec![&good, &spare], "is a spare"),
        (vec![&good, &good], "twice"),
        (vec![&good, "--fast"], "2 to 8"),
        (many.iter().chain([&good]).map(String::as_str).collect(), "24"),
        (vec![], "no unused space"),
    ];
    for (arguments, reason) in cases {
        let (_, said) = service.refuse(&[&["pool", "expand"], &arguments[..]].concat());
        assert!(said.contains(reason), "{arguments:?}: {said}");
    }
    assert!(service.succeed(&["pool", "expand", &good, "--dry-run"]).contains("nothing was changed"));
    assert_eq!(pool_of(&service)["capacity_bytes"], before["capacity_bytes"]);
    assert!(head_of(Path::new(&good)).iter().all(|byte| *byte == 0));
    assert!(head_of(Path::new(&used)).starts_with(b"somebody's data"));
    let disks = || pool_of(&service)["disks"].as_array().unwrap().len();
    let count = before["disks"].as_array().unwrap().len();
    assert_eq!(disks(), count);
    service.succeed(&["pool", "expand", &used, "--force"]);
    assert_eq!(disks(), count + 1);
}

#[test]
fn an_encrypted_pool_takes_the_space_of_grown_disks() {
    let mut service = Service::new(4);
    let key = service.folder.path().join("pool.key");
    service.pool += &format!("\nkey_file = {:?}", key.display().to_string());
    service.configure();
    assert!(service.gemeld(&["key", "new", key.to_str().unwrap()]).status.success());
    service.format();
    service.start();
    service.succeed(&["volume", "create", "data", "--size", "4M"]);
    service.fill("data", &blocks("first"));
    let before = number(&pool_of(&service), "capacity_bytes");
    let grow = |disk: &Path| File::options().write(true).open(disk).unwrap().set_len(4 * LARGE).unwrap();
    service.disks[1..].iter().for_each(|disk| grow(disk));
    assert!(service.refuse(&["pool", "expand"]).1.contains("disk-0"));
    grow(&service.disks[0]);
    service.succeed(&["disk", "spare", "add", &new_disk(service.folder.path(), "spare", LARGE)]);
    let grown = new_disk(service.folder.path(), "grown", LARGE);
    service.succeed(&["disk", "spare", "add", &grown]);
    grow(Path::new(&grown));
    let plan = service.gemel(&["pool", "expand", "--dry-run"]);
    assert!(
        [plan.stdout, plan.stderr]
            .iter()
            .any(|text| String::from_utf8_lossy(text).contains("is smaller than"))
    );
    assert!(service.refuse(&["disk", "fail", &grown]).1.contains("spare remove"));
    assert_eq!(service.json(&["pool", "expand"])[0]["moves_map"], false);
    // This is refused unless it is still a spare.
    assert!(service.refuse(&["pool", "expand", &grown]).1.contains("is a spare"));
    wait_until("the spare is reported as too small", || {
        service.succeed(&["event", "list"]).contains("spare-unusable")
    });
    service.succeed(&["pool", "expand", &new_disk(service.folder.path(), "new", 4 * LARGE)]);
    for signal in ["-KILL", "-TERM"] {
        let pool = pool_of(&service);
        assert!(number(&pool, "capacity_bytes") > 4 * before, "{pool}");
        assert!(pool["disks"].as_array().unwrap().iter().all(|disk| disk["encrypted"] == true), "{pool}");
        assert!(service.contents("data") == blocks("first"));
        service.end(signal);
        service.start();
    }
}

#[test]
fn the_configuration_needs_no_edit_after_disks_were_replaced_and_added() {
    let mut service = Service::serving();
    service.succeed(&["volume", "create", "data", "--size", "4M"]);
    service.fill("data", &blocks("first"));
    let [new, one, two] = ["new", "one", "two"].map(|name| new_disk(service.folder.path(), name, LARGE));
    let old = service.disks[0].display().to_string();
    service.succeed(&["disk", "replace", &old, &new]);
    wait_until("the rebuild has ended", || pool_of(&service)["state"] == "ok");
    service.succeed(&["pool", "expand", &one, &two]);
    wait_until("restriping has ended", || pool_of(&service)["restripe"].is_null());
    service.end("-TERM");
    // The old disk is used for something else now.
    std::fs::write(&old, vec![7; 1 << 20]).unwrap();
    service.start();
    assert!(pool_of(&service)["state"] == "ok" && service.contents("data") == blocks("first"));
    // Without the registry, the other disks still tell where the added ones are.
    service.end("-TERM");
    std::fs::remove_file(&old).unwrap();
    std::fs::remove_file(service.state_dir().join("disks.json")).unwrap();
    service.start();
    assert!(pool_of(&service)["state"] == "ok" && service.contents("data") == blocks("first"));
}

#[test]
fn a_fast_tier_takes_writes_follows_policies_and_may_be_lost() {
    let mut service = Service::new(4);
    let fast = ["fast-0", "fast-1"].map(|name| new_disk(service.folder.path(), name, 128 << 20));
    service.pool += &format!("\nfast_disks = {fast:?}");
    service.configure();
    service.format();
    service.start();
    service.succeed(&["volume", "create", "data", "--size", "4M"]);
    service.fill("data", &blocks("first"));
    let read_from_flash = |service: &Service| {
        let before = number(&pool_of(service)["fast_tier"], "fast_read_bytes");
        assert!(service.contents("data") == blocks("first"));
        number(&pool_of(service)["fast_tier"], "fast_read_bytes") - before
    };
    for (tier, bytes) in [("capacity", 0), ("fast", 4 << 20)] {
        service.succeed(&["volume", "set", "data", "--tier", tier]);
        wait_until("the volume has moved", || read_from_flash(&service) == bytes);
    }
    assert!(service.succeed(&["pool", "show"]).contains("hit rate"));
    assert!(service.page("/metrics").1.contains("gemel_pool_fast_tier_used_bytes"));

    service.succeed(&["disk", "fail", &fast[0]]);
    wait_until("the fast tier has been emptied", || {
        service.gemel(&["disk", "fail", &fast[1]]).status.success()
    });
    service.end("-KILL");
    service.start();
    assert_eq!(read_from_flash(&service), 0);
    for disk in &fast {
        wait_until("the disk has joined", || service.gemel(&["disk", "add", disk]).status.success());
    }
    wait_until("the volume is back on flash", || read_from_flash(&service) == 4 << 20);
}

#[test]
fn the_status_says_why_each_disk_left_and_which_failure_the_pool_survives() {
    let mut service = Service::new(3);
    let fast = ["fast-0", "fast-1"].map(|name| new_disk(service.folder.path(), name, 64 << 20));
    service.pool += &format!("\nfast_disks = {fast:?}");
    service.configure();
    service.format();
    service.start();
    service.fill("data", &blocks("first"));
    let disks = |service: &Service, field: &str| -> Value {
        pool_of(service)["disks"].as_array().unwrap().iter().map(|disk| disk[field].clone()).collect()
    };
    let says = |service: &Service, text: &str| {
        let alerts = service.status()["attention"].as_array().unwrap().clone();
        !alerts.is_empty() && alerts.iter().all(|alert| alert["message"].as_str().unwrap().ends_with(text))
    };
    service.succeed(&["disk", "fail", &fast[0]]);
    wait_until("the fast tier is empty", || says(&service, "survives the failure of any one disk in use"));
    assert!(service.page("/metrics").1.contains("\ngemel_pool_redundancy_disks 1"));
    assert!(service.refuse(&["disk", "fail", &fast[0]]).1.contains("already out of service"));
    service.end("-KILL");
    std::fs::remove_file(&service.disks[1]).unwrap();
    service.start();
    assert!(says(&service, "capacity disk would take the pool offline, but that of a fast disk would not"));
    assert_eq!(disks(&service, "needed"), json!([true, false, true, false, false]));
    service.succeed(&["disk", "fail", &fast[1]]);
    let reasons = disks(&service, "reason");
    assert!(reasons[1].to_string().contains("missing") && reasons[3].to_string().contains("administrator"));
    service.end("-KILL");
    service.start();
    assert_eq!(disks(&service, "state"), json!(["ok", "missing", "ok", "failed", "failed"]));
    assert_eq!(disks(&service, "reason"), reasons);
    assert!(says(&service, "another disk failure would take the pool offline"));
    assert!(service.contents("data") == blocks("first"));
    assert_eq!(disks(&service, "read_errors"), json!([0, 0, 0, 0, 0]));

    service.end("-TERM");
    create_disk(&service.disks[1], LARGE);
    service.pool = String::new();
    service.configure();
    let formatted = String::from_utf8(service.gemeld(&["format", "--force"]).stdout).unwrap();
    assert!(formatted.contains("3 capacity disks and 2 fast disks"), "{formatted}");
}

#[test]
fn a_recreated_pool_keeps_its_tiers_or_says_what_to_change() {
    let (cluster, folder) = (Cluster::start(ClusterSettings::on_plain_files()), tempfile::tempdir().unwrap());
    let [old_0, old_1, new_0, new_1] =
        ["old-0", "old-1", "new-0", "new-1"].map(|name| new_disk(folder.path(), name, 64 << 20));
    cluster.administer("a", &["pool", "expand", "--fast", &old_0, &old_1, "--node", "a"]);
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..500);
    host.fill();
    let sizes = || {
        let pool = cluster.try_ask("a", &["pool", "show", "--node", "a"]).unwrap();
        (number(&pool, "capacity_bytes"), number(&pool["fast_tier"], "capacity_bytes"))
    };
    let before = sizes();
    cluster.kill("a");
    [old_0, old_1].iter().for_each(|disk| std::fs::remove_file(disk).unwrap());
    cluster.reconfigure("a", "disks = [", &format!("disks = [{new_0:?}, {new_1:?}, "));
    // A capacity disk is replaced too, with one that would only fit the fast tier.
    let replace = |bytes| File::create(cluster.disk_path("a", 0)).unwrap().set_len(bytes).unwrap();
    replace(64 << 20);
    cluster.spawn("a");
    assert!(cluster.wait_ended("a").contains("pool.fast_disks"));
    assert!(head_of(Path::new(&new_0)).iter().all(|byte| *byte == 0));
    replace(LARGE);
    cluster.spawn("a");
    cluster.wait_in_sync("a", "data");
    assert_eq!(sizes(), before);
    cluster.move_volume("data", "a");
    host.check_all();
}

#[test]
fn each_node_of_a_pair_grows_by_itself_and_the_status_names_the_smaller() {
    let (settings, folder) = (ClusterSettings::on_plain_files(), tempfile::tempdir().unwrap());
    let settings = ClusterSettings { fewer_bytes_on_b: 64 << 20, ..settings };
    let (disk_bytes, cluster) = (settings.disk_bytes, Cluster::start(settings));
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let load =
        Load::start(vec![Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..2000)], || {});
    load.settle();
    load.pace();
    for (node, bytes, limiting) in [("b", disk_bytes - (64 << 20), "a"), ("a", disk_bytes, "b")] {
        let [one, two, three] =
            [1, 2, 3].map(|number| new_disk(folder.path(), &format!("{node}{number}"), bytes));
        cluster.administer("a", &["pool", "expand", &one, &two, &three, "--node", node]);
        cluster.wait_until("the status says which node limits", || {
            let status = cluster.try_ask("a", &["status"]).unwrap_or_default();
            status["health"] == "ok" && status["limiting_node"] == limiting
        });
        load.wait_for_more();
    }
    let mut hosts = load.finish();
    hosts[0].check_all();
    cluster.wait_in_sync("a", "data");
    cluster.move_volume("data", "b");
    hosts[0].check_all();
}

/// `scripts/pool-fixture.sh` wrote the fixtures: the first with the programs of release 0.1.0. The last two hold a host's
/// forgeries, and their logs must be replayed. Release 0.2.0 wrote `pool-3-forged`, and refuses to open it.
#[test]
fn stored_pools_of_each_format_open_and_grow() {
    for (name, disks, format) in [
        ("pool-3", 4, 3),
        ("pool-5", 7, 5),
        ("pool-6", 7, 6),
        ("pool-7", 10, 7),
        ("pool-8", 10, 8),
        ("pool-3-forged", 4, 3),
        ("pool-3-macs", 4, 3),
    ] {
        let mut service = Service::new(disks);
        let archive = format!("{}/tests/system/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let unpacked = Command::new("tar").args(["-xzf", &archive, "-C"]).arg(service.folder.path()).status();
        assert!(unpacked.unwrap().success());
        assert_eq!(format_of(&service.disks[0]), format);
        service.start();
        let check = |service: &Service| {
            assert!(
                service.contents("data@first") == blocks("first")
                    && service.contents("data") == blocks("second")
            );
        };
        check(&service);
        wait_until("all checksums are keyed", || {
            format == 8 || service.succeed(&["event", "list"]).contains("pool-checksums-converted")
        });
        check(&service);
        assert_eq!(format_of(&service.disks[0]), 8);
        service.succeed(&["pool", "expand", &new_disk(service.folder.path(), "new", 40 << 20)]);
        wait_until("restriping has ended", || pool_of(&service)["restripe"].is_null());
        service.end("-KILL");
        std::fs::remove_file(&service.disks[2]).unwrap();
        service.start();
        check(&service);
    }
}

/// Release 0.1.0 stored no sizes in the pool.
#[test]
fn a_volume_that_is_adopted_with_too_small_a_size_keeps_its_data() {
    let mut service = Service::new(4);
    let archive = format!("{}/tests/system/fixtures/pool-3.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = Command::new("tar");
    tar.args(["-xzf", &archive, "--exclude=state", "-C"]).arg(service.folder.path());
    assert!(tar.status().unwrap().success());
    service.start();
    service.succeed(&["volume", "adopt", "volume-1", "--size", "4K", "--as", "data"]);
    let adopted = service.contents("data");
    service.succeed(&["volume", "resize", "data", "--size", "64M"]);
    assert!(service.contents("data").starts_with(&blocks("second")), "the growth has discarded data");
    assert!(adopted == blocks("second"));
}

pub(crate) fn new_disk(folder: &Path, name: &str, bytes: u64) -> String {
    create_disk(&folder.join(name), bytes);
    folder.join(name).display().to_string()
}

/// The output of `pool show`, whatever the pool's state.
pub(crate) fn pool_of(service: &Service) -> Value {
    serde_json::from_slice(&service.gemel(&["--json", "pool", "show"]).stdout).unwrap()
}

pub(crate) fn number(object: &Value, field: &str) -> u64 {
    object[field].as_u64().unwrap_or_else(|| panic!("no {field} in {object}"))
}

/// 4 MiB in which each block is `word` and its number.
pub(crate) fn blocks(word: &str) -> Vec<u8> {
    crate::rescue::blocks(word, 1024)
}

fn head_of(disk: &Path) -> Vec<u8> {
    let mut head = vec![0; 1 << 20];
    File::open(disk).unwrap().read_exact_at(&mut head, 0).unwrap();
    head
}

pub(crate) fn format_of(disk: &Path) -> u32 {
    Superblock::decode(&head_of(disk)[..SUPERBLOCK_BYTES]).unwrap().record.format
}

/// The size of a [`Service`]'s disks.
pub(crate) const LARGE: u64 = 256 << 20;
