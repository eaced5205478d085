//! Double parity on real processes: at formatting, and by converting a pool in use.

use std::path::PathBuf;

use gemel_disk::file::Allocation;
use serde_json::{Value, json};

use crate::cluster_setup::token_for;
use crate::pool_expansion::{LARGE, blocks, format_of, new_disk, number, pool_of};
use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::{Host, Load};
use crate::support::node::{Node, NodeSettings};
use crate::support::programs;
use crate::support::service::{Service, wait_until};
use crate::support::site::{Site, gemel, succeed};

#[test]
#[ignore = "fills and restripes a pool under load; make test-full runs it"]
fn a_full_pool_is_converted_under_load_and_then_loses_two_disks() {
    convert_a_full_pool(None);
}

#[test]
#[ignore = "`make upgrade` builds that release first"]
fn a_full_pool_of_the_previous_release_is_converted_and_then_loses_two_disks() {
    convert_a_full_pool(Some(programs::of_release("PREVIOUS_PROGRAMS").join("gemeld")));
}

/// `program` formats and fills the pool.
fn convert_a_full_pool(program: Option<PathBuf>) {
    let (folder, disk_bytes) = (tempfile::tempdir().unwrap(), 50 << 20);
    let settings = NodeSettings {
        program,
        disk_bytes,
        pool: "wait_for_disks_s = 0".to_owned(),
        allocation: Allocation::Sparse,
        ..NodeSettings::on_plain_files()
    };
    let mut node = Node::start(folder.path(), settings);
    let pool = |node: &Node| -> Value {
        serde_json::from_slice(&node.gemel(&["--json", "pool", "show"]).stdout).unwrap()
    };
    let (target, capacity) = (node.create_volume("data", "1G"), number(&pool(&node), "capacity_bytes"));
    let host = |name: &str, blocks| Host::new(name, &target, node.portals, blocks);
    let (mut busy, mut idle) = (host("busy", 0..400), host("idle", 400..capacity / 4096));
    [&mut busy, &mut idle].into_iter().for_each(Host::fill);
    node.stop();
    node.upgrade();
    node.restart();
    assert!(number(&pool(&node), "used_bytes") >= capacity);
    let load = Load::start(vec![busy], || {});
    load.settle();

    node.administer(&["pool", "rebuild-priority", "low"]);
    let printed =
        node.administer(&["pool", "expand", &new_disk(folder.path(), "new", disk_bytes), "--parity", "2"]);
    assert!(printed.contains("parity disks: from 1 to 2") && printed.contains("unchanged"), "{printed}");
    node.kill();
    node.restart();
    node.administer(&["pool", "rebuild-priority", "high"]);
    wait_until("the conversion has ended", || pool(&node)["redundancy"] == 2);
    assert_eq!((number(&pool(&node), "capacity_bytes"), format_of(&node.disk_path(0))), (capacity, 8));

    // Reads of such a file fail, or return zeros once a write has extended it again.
    for disk in [0, 2] {
        std::fs::File::create(node.disk_path(disk)).unwrap();

        load.wait_for_more();
    }
    node.kill();
    [0, 2].into_iter().for_each(|disk| std::fs::remove_file(node.disk_path(disk)).unwrap());
    node.restart();
    load.wait_for_more();
    load.finish().iter_mut().chain([&mut idle]).for_each(Host::check_all);
    assert_eq!(pool(&node)["redundancy"], 0);
}

#[test]
fn the_status_follows_two_failures_and_two_spares_are_rebuilt() {
    let mut service = formatted(6);
    let says = |service: &Service, text: &str| {
        let alerts = service.status()["attention"].as_array().unwrap().clone();
        !alerts.is_empty() && alerts.iter().all(|alert| alert["message"].as_str().unwrap().ends_with(text))
    };
    assert!(service.succeed(&["pool", "show"]).contains("double parity: any two disks may fail"));
    assert!(service.page("/metrics").1.contains("\ngemel_pool_redundancy_disks 2"));
    service.succeed(&["disk", "fail", "1"]);
    assert!(says(&service, "survives the failure of any one disk in use"));
    service.succeed(&["disk", "fail", "4"]);
    assert!(says(&service, "another disk failure would take the pool offline"));
    service.refuse(&["disk", "fail", "0"]);
    for name in ["spare-0", "spare-1"] {
        service.succeed(&["disk", "spare", "add", &new_disk(service.folder.path(), name, LARGE)]);
    }
    wait_until("both disks are rebuilt", || pool_of(&service)["redundancy"] == 2);
    service.end("-KILL");
    [0, 2].into_iter().for_each(|disk| std::fs::remove_file(&service.disks[disk]).unwrap());
    service.start();
    assert!(service.contents("data") == blocks("first"));
}

#[test]
fn half_of_the_disks_open_the_pool_only_when_that_is_accepted() {
    let mut service = formatted(4);
    service.end("-TERM");
    service.disks[..2].iter().for_each(|disk| std::fs::remove_file(disk).unwrap());
    let refused = service.gemeld(&[]);
    assert!(
        !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("gemeld accept-pool")
    );
    assert!(service.gemeld(&["accept-pool", "--confirm", "test/a"]).status.success());
    service.start();
    assert!(service.contents("data") == blocks("first"));
}

#[test]
fn a_parity_that_does_not_fit_is_refused_and_nothing_changes() {
    let mut small = Service::new(3);
    small.pool += "\nparity = 2";
    small.configure();
    let refused = small.gemeld(&["format"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("double parity needs at least 4 disks, not 3"));

    let (single, double) = (Service::serving(), formatted(4));
    let [one, two] = ["one", "two"].map(|name| new_disk(single.folder.path(), name, LARGE));
    let cases = [
        (&single, vec!["--parity", "2"], "needs a new disk"),
        (&single, vec![&one, "--parity", "3"], "1..=2"),
        (&double, vec![&one, "--parity", "1"], "cannot be removed"),
        (&double, vec![&one, &two, "--fast"], "needs at least 3 disks"),
    ];
    for (service, arguments, reason) in cases {
        let (_, said) = service.refuse(&[&["pool", "expand"], &arguments[..]].concat());
        assert!(said.contains(reason), "{arguments:?}: {said}");
        assert_eq!(pool_of(service)["disks"].as_array().unwrap().len(), 4);
    }
}

#[test]
fn a_recreated_pool_keeps_the_parity_that_it_was_converted_to() {
    let (settings, folder) = (ClusterSettings::on_plain_files(), tempfile::tempdir().unwrap());
    let (disk_bytes, cluster) = (settings.disk_bytes, Cluster::start(settings));
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..500);
    host.fill();
    cluster.administer(
        "b",
        &["pool", "expand", &new_disk(folder.path(), "new", disk_bytes), "--parity", "2", "--node", "a"],
    );
    let shape = || {
        let pool = cluster.try_ask("a", &["pool", "show", "--node", "a"]).unwrap_or_default();
        json!([pool["parity"], pool["redundancy"]])
    };
    cluster.wait_until("the conversion has ended", || shape() == json!([2, 2]));
    cluster.kill("a");
    (0..3).for_each(|disk| {
        std::fs::File::create(cluster.disk_path("a", disk)).unwrap().set_len(disk_bytes).unwrap()
    });
    cluster.spawn("a");
    cluster.wait_in_sync("a", "data");
    assert_eq!(shape(), json!([2, 2]));
    cluster.move_volume("data", "a");
    host.check_all();
}

#[test]
fn a_joining_node_takes_the_parity_that_the_other_was_converted_to() {
    let mut site = Site::complete();
    let [first, second] = ["new-a", "new-b"].map(|name| new_disk(site.folder.path(), name, 256 << 20));
    let ask = |site: &Site, node: &str, command: &[&str]| -> Value {
        serde_json::from_slice(&site.gemel(node, &[command, &["--json"]].concat()).stdout).unwrap_or_default()
    };
    let is_double =
        |site: &Site, node: &str| ask(site, node, &["pool", "show", "--node", node])["redundancy"] == 2;
    succeed(site.gemel("a", &["pool", "expand", &first, "--parity", "2", "--node", "a"]));
    wait_until("the conversion has ended", || is_double(&site, "a"));

    site.kill("b");
    ["b", "disks-b"].iter().for_each(|name| std::fs::remove_dir_all(site.dir(name)).unwrap());
    let token = token_for(&site, "a", "b");
    let join = ["cluster", "join", token.as_str(), "--disk", second.as_str()].map(str::to_owned);
    assert!(
        succeed(gemel(&[join.to_vec(), site.local_options("b")].concat()))
            .contains("will have double parity")
    );
    site.format("b");
    site.start("b");
    wait_until("it is replaced", || site.gemel("a", &["node", "replace", "b"]).status.success());
    wait_until("the new pool has double parity", || is_double(&site, "b"));
}

/// A running node with double parity and a volume.
fn formatted(disks: usize) -> Service {
    let mut service = Service::new(disks);
    service.pool += "\nparity = 2";
    service.configure();
    service.format();
    service.start();
    service.fill("data", &blocks("first"));
    service
}
