//! `gemel pool shrink` on real processes, while a host uses the pool.

use crate::support::host::{Host, Load};
use crate::support::node::{Node, NodeSettings};
use crate::support::service::create_disk;

#[test]
fn a_disk_and_the_fast_tier_leave_through_a_crash_and_the_rest_stays_redundant() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(folder.path(), NodeSettings { disks: 4, ..NodeSettings::on_plain_files() });
    let mut host = Host::new("host", &node.create_volume("data", "64M"), [node.portals[0]; 2], 0..4096);
    host.fill();
    let fast = ["fast-0", "fast-1"].map(|name| folder.path().join(name).display().to_string());
    let add_fast_tier = |node: &Node| {
        fast.iter().for_each(|path| create_disk(path.as_ref(), 256 << 20));
        node.administer(&["pool", "expand", "--fast", &fast[0], &fast[1]]);
    };
    add_fast_tier(&node);
    let load = Load::start(vec![host], || ());
    load.wait_for_more();
    let refusal = |disks: &[&str]| {
        String::from_utf8(node.gemel(&[&["pool", "shrink"], disks].concat()).stderr).unwrap()
    };
    assert!(
        refusal(&["0", "1", "2"]).contains("at least 2 disks") && refusal(&[&fast[0]]).contains("as a whole")
    );
    let pool: serde_json::Value =
        serde_json::from_str(&node.administer(&["--json", "pool", "show"])).unwrap();
    let most = format!("{}M", (pool["capacity_bytes"].as_u64().unwrap() * 3 / 4) >> 20);
    node.administer(&["volume", "create", "large", "--size", &most]);
    node.administer(&["volume", "set", "large", "--reserve", &most]);
    assert!(refusal(&["0"]).contains("remaining disks hold"));
    node.administer(&["volume", "set", "large", "--reserve", "0"]);
    let outside = tempfile::tempdir().unwrap();
    let old = outside.path().join("old").display().to_string();
    create_disk(old.as_ref(), pool["capacity_bytes"].as_u64().unwrap() >> 20 << 20);
    node.administer(&["volume", "migrate", &old, "moved", "--limit", "4K"]);
    assert!(node.administer(&["pool", "shrink", "0", "--dry-run"]).contains("left to copy"));
    node.administer(&["volume", "delete", "moved", "--purge"]);

    node.administer(&["pool", "shrink", "0"]);
    node.kill();
    node.restart();
    let first = node.disk_path(0).display().to_string();
    crate::support::service::wait_until("the disk has left", || {
        !node.administer(&["disk", "list"]).contains(&first)
    });
    assert!(
        node.administer(&["pool", "shrink", &fast[0], &fast[1], "--dry-run"]).contains("at least as large")
    );
    node.administer(&["pool", "shrink", &fast[0], &fast[1], "--wait"]);
    node.kill();
    fast.iter().chain([&first]).for_each(|path| std::fs::remove_file(path).unwrap());
    node.restart();
    assert!(node.administer(&["--json", "status"]).contains("\"health\":\"ok\""));
    add_fast_tier(&node);
    node.administer(&["disk", "fail", "1"]);
    load.finish();
}
