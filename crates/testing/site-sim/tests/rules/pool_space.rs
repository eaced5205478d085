//! Pool usage on real processes: thresholds with their events, the estimated date on which a pool is full, the resync
//! reserve, and the space of deleted volumes.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::SystemTime;

use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::{BLOCK_BYTES, Host};
use crate::support::initiator::Session;
use crate::support::service::{Service, create_disk, wait_until};

#[test]
fn thresholds_are_reported_and_the_full_date_is_estimated() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..8192);
    host.fill();
    let status = || -> Value { serde_json::from_slice(&cluster.gemel("a", &["status"]).stdout).unwrap() };
    let severity = |node: &str| {
        let status = status();
        let mut items = status["attention"].as_array().unwrap().iter();
        let filling = items.find(|item| item["kind"] == "pool-filling" && item["node"] == node);
        filling.map_or_else(String::new, |item| item["severity"].as_str().unwrap().to_owned())
    };
    assert_eq!(severity("a"), "");
    cluster.administer("b", &["cluster", "set", "--space-warning", "2"]);
    for node in NODES {
        cluster.wait_until("it is a warning", || {
            severity(node) == "warning" && cluster.has_event(node, "pool-filling", "% full")
        });
    }
    cluster.administer("b", &["cluster", "set", "--space-error", "3"]);
    cluster.wait_until("it is an error", || severity("a") == "error");
    cluster.administer("a", &["cluster", "set", "--space-warning", "80", "--space-error", "90"]);
    for node in NODES {
        cluster.wait_until("it is over", || {
            severity(node).is_empty() && cluster.has_event(node, "pool-space-back", "% full")
        });
    }

    // There is no estimate yet. Write a usage history instead of waiting for a day.
    let pool = |node: &str| cluster.try_ask("a", &["pool", "show", "--node", node]).unwrap();
    assert!(pool("b")["full_ms"].is_null() && pool("b")["growth_bytes_per_day"].is_null());
    let used = pool("b")["used_bytes"].as_u64().unwrap();
    cluster.stop("b");
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let now_ms = u64::try_from(now.as_millis()).unwrap();
    let hour_ms = 3600 * 1000;
    let looks: Vec<(u64, u64)> =
        (1..=48).rev().map(|hours| (now_ms - hours * hour_ms, used - used / 48 * hours)).collect();
    let file = cluster.state_directory("b").join("pool-growth.json");
    std::fs::write(&file, serde_json::json!({ "looks": looks }).to_string()).unwrap();
    cluster.spawn("b");
    cluster.wait_in_sync("a", "data");
    let shown =
        || cluster.try_ask("a", &["pool", "show", "--node", "b"]).filter(|pool| !pool["full_ms"].is_null());
    cluster.wait_until("the date is estimated", || shown().is_some());
    let shown = shown().unwrap();
    let growth = shown["growth_bytes_per_day"].as_u64().unwrap();
    assert!((used / 3..used).contains(&growth), "{shown}");
    let free = shown["capacity_bytes"].as_u64().unwrap() - shown["used_bytes"].as_u64().unwrap();
    let days = (shown["full_ms"].as_u64().unwrap() - now_ms) / (24 * hour_ms);
    assert!(days.abs_diff(free / growth) <= 1, "{days}: {shown}");
    let status = status();
    let mut pools = status["pools"].as_array().unwrap().iter();
    assert!(pools.any(|pool| pool["node"] == "b" && !pool["full_ms"].is_null()), "{status}");
}

#[test]
fn a_full_pair_accepts_overwrites_that_need_an_allocation_lookup() {
    let cluster = Cluster::start(ClusterSettings {
        disks: 3,
        disk_bytes: 128 << 20,
        fewer_bytes_on_b: 52 << 20,
        ..ClusterSettings::default()
    });
    let capacity = |node: &str| {
        let pool = cluster.try_ask("a", &["pool", "show", "--node", node]).unwrap();
        (pool["capacity_bytes"].as_u64().unwrap(), pool["used_bytes"].as_u64().unwrap())
    };
    let blocks = capacity("b").0 / BLOCK_BYTES as u64;
    assert!(capacity("b").0 < capacity("a").0);
    let target = cluster.create_volume("data", "1G", &["--primary", "b"]);
    cluster.wait_in_sync("b", "data");
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..blocks);
    host.fill();
    // After a snapshot, existing blocks stop counting as allocated for overwrites, for an unknown time.
    cluster.administer("a", &["snapshot", "create", "data@short"]);
    cluster.administer("a", &["snapshot", "delete", "data@short"]);
    for primary in ["b", "a"] {
        if primary == "a" {
            cluster.move_volume("data", "a");
        }
        for turn in 0..200 {
            host.write(turn * 7919 % (blocks as usize - 8), 1 + turn % 8);
        }
        let (capacity, used) = capacity("b");
        assert_eq!(used, capacity, "it was full all the time");
        assert_eq!(cluster.volume(primary, "data", "state"), "in-sync");
    }
    assert!(!cluster.has_event("a", "volume-solo", ""), "mirroring was never suspended");
    host.check_all();
}

#[test]
fn a_solo_volume_keeps_room_for_the_resync_until_an_administrator_lifts_that() {
    let (disk_bytes, pool) = (32 << 20, "map_memory = \"64M\"".to_owned());
    let cluster =
        Cluster::start(ClusterSettings { disks: 3, disk_bytes, pool, ..ClusterSettings::default() });
    let folder = tempfile::tempdir().unwrap();
    let expand = |node: &str| {
        let new = [1, 2].map(|number| folder.path().join(format!("{node}{number}")));
        new.iter().for_each(|disk| create_disk(disk, disk_bytes));
        let [one, two] = new.each_ref().map(|disk| disk.to_str().unwrap());
        cluster.administer(node, &["pool", "expand", one, two, "--node", node]);
    };
    let pool = |node: &str| cluster.try_ask(node, &["pool", "show", "--node", node]).unwrap_or_default();
    let says = |text: &str| {
        cluster.try_ask("a", &["status"]).is_some_and(|status| status.to_string().contains(text))
    };
    let write = |target: &str, node: &str, range| write_mib(cluster.portal(node), target, range);
    expand("a");
    let data = cluster.create_volume("data", "1G", &["--primary", "a"]);
    let old = cluster.create_volume("old", "1G", &["--primary", "a"]);
    let local = cluster.create_volume("local", "1G", &["--local", "--primary", "b"]);
    assert_eq!((write(&local, "b", 0..4), write(&old, "a", 0..2), write(&data, "a", 500..510)), (4, 2, 510));
    let limit = pool("b")["capacity_bytes"].as_u64().unwrap() - (4 << 20);
    cluster.wait_until("a knows what b can hold", || pool("a")["peer_capacity_bytes"] == limit);
    cluster.wait_in_sync("a", "data");

    // The limit outlasts a restart, and counts a deleted volume as free.
    cluster.stop("b");
    cluster.administer("a", &["volume", "delete", "old", "--force"]);
    cluster.stop("a");
    cluster.spawn("a");
    cluster.wait_until("a serves", || cluster.volume("a", "data", "state") == "solo");
    let end = write(&data, "a", 0..100);
    assert_eq!(end + 10, (limit - limit / 64) >> 20);
    assert!(says("that the pool on node b can hold"));
    cluster.spawn("b");
    cluster.wait_in_sync("a", "data");

    cluster.stop("b");
    cluster.administer("a", &["cluster", "set", "--resync-reserve", "off"]);
    cluster.wait_until("the volume grows again", || write(&data, "a", end..end + 4) == end + 4);
    assert!(says("node b cannot resync") && says("they keep growing") && !says("resyncs automatically"));
    cluster.spawn("b");
    // Node b words its own alert, and learns that the reserve is off only when it has caught up with the Raft log.
    cluster
        .wait_until("b is full", || says("node b is full") && says("these keep growing on the other node"));
    cluster.administer("a", &["cluster", "set", "--resync-reserve", "on"]);
    cluster.wait_until("the volume has stopped growing", || says("Writes to them that need new space fail"));
    expand("b");
    cluster.wait_in_sync("a", "data");
}

#[test]
fn a_mirrored_volume_leaves_space_for_a_local_volume_of_the_other_node() {
    let (disk_bytes, pool) = (32 << 20, "map_memory = \"64M\"".to_owned());
    let cluster =
        Cluster::start(ClusterSettings { disks: 3, disk_bytes, pool, ..ClusterSettings::default() });
    let bytes =
        |node: &str, field: &str| cluster.try_ask(node, &["pool", "show", "--node", node])?[field].as_u64();
    let write = |target: &str, node: &str, range| write_mib(cluster.portal(node), target, range);
    let data = cluster.create_volume("data", "1G", &["--primary", "a"]);
    let local = cluster.create_volume("local", "1G", &["--local", "--primary", "b"]);
    cluster.wait_in_sync("a", "data");
    let reserved_mib = (bytes("b", "capacity_bytes").unwrap() >> 20) - 3;
    cluster.administer("b", &["volume", "set", "local", "--reserve", &format!("{reserved_mib}M")]);
    cluster
        .wait_until("a knows of it", || bytes("a", "peer_capacity_bytes").is_some_and(|left| left < 4 << 20));
    assert!(write(&data, "a", 0..6) <= 3);
    assert_eq!(write(&local, "b", 0..reserved_mib * 2 / 3), reserved_mib * 2 / 3);

    // Only the pool of node b runs out of space.
    cluster.administer("b", &["volume", "set", "local", "--reserve", "0"]);
    cluster.administer("a", &["snapshot", "window", "data", "1h"]);
    for _ in 0..3 {
        write(&data, "a", 0..1);
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    let (end, free) =
        (reserved_mib * 2 / 3, bytes("b", "capacity_bytes").unwrap() - bytes("b", "used_bytes").unwrap());
    write(&local, "b", end..end + (free >> 20) - 1);
    cluster
        .wait_until("the window is shortened", || cluster.has_event("a", "window-shortened", "volume data"));
}

#[test]
fn a_write_gets_the_space_of_deleted_volumes_and_purges_no_more_than_it_needs() {
    let mut service = Service::new(3);
    service.disks.iter().for_each(|disk| std::fs::File::create(disk).unwrap().set_len(40 << 20).unwrap());
    service.format();
    service.start();
    let capacity_mib = service.json(&["pool", "show"])[0]["capacity_bytes"].as_u64().unwrap() >> 20;
    let (portal, half) = (SocketAddr::from(([127, 0, 0, 1], service.iscsi)), capacity_mib / 2);
    let fill = |name: &str, mib| {
        service.succeed(&["volume", "create", name, "--size", "1G"]);
        service.succeed(&["access", "allow", name, "*"]);
        assert_eq!(write_mib(portal, &format!("iqn.2026-11.io.gemel:test:{name}"), 0..mib), mib, "{name}");
        service.succeed(&["volume", "delete", name, "--force"]);
        let deleted = service.json(&["volume", "list", "--deleted"]);
        deleted.iter().map(|volume| volume["name"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    };
    fill("empty", 0);
    assert_eq!(fill("first", half + 4), "empty first");
    assert_eq!(fill("second", half - 4), "empty second");
    // Beside a reservation, the pool is full long before its error threshold.
    service.succeed(&["volume", "create", "reserved", "--size", "1G"]);
    service.succeed(&["volume", "set", "reserved", "--reserve", &format!("{half}M")]);
    assert_eq!(fill("third", half - 4), "empty third");
}

#[test]
fn overwrites_do_not_purge_a_deleted_volume() {
    let mut service = Service::new(4);
    service.disks.iter().for_each(|disk| std::fs::File::create(disk).unwrap().set_len(48 << 20).unwrap());
    service.format();
    service.start();
    let capacity_mib = service.json(&["pool", "show"])[0]["capacity_bytes"].as_u64().unwrap() >> 20;
    let write = |name: &str, percent| {
        let (portal, mib) = (SocketAddr::from(([127, 0, 0, 1], service.iscsi)), capacity_mib * percent / 100);
        assert_eq!(write_mib(portal, &format!("iqn.2026-11.io.gemel:test:{name}"), 0..mib), mib, "{name}");
    };
    for (name, percent) in [("db", 60), ("archive", 20)] {
        service.succeed(&["volume", "create", name, "--size", "1G"]);
        service.succeed(&["access", "allow", name, "*"]);
        write(name, percent);
    }
    service.succeed(&["volume", "delete", "archive", "--force"]);
    for _ in 0..3 {
        service.succeed(&["snapshot", "create", "db@backup"]);
        service.succeed(&["snapshot", "delete", "db@backup"]);
        write("db", 60);
    }
    service.succeed(&["volume", "undelete", "archive"]);
}

/// Writes these mebibytes of a volume, each only once. Returns the first that is refused for lack of space, or the end.
fn write_mib(portal: SocketAddr, target: &str, mut range: Range<u64>) -> u64 {
    let (settings, mut session) = (LoginSettings::normal("iqn.2026-11.io.gemel:host", target), None);
    wait_until("the host is logged in", || {
        session = Session::open(portal, settings.clone()).ok();
        session.is_some()
    });
    let (mut session, end) = (session.unwrap(), range.end);
    let is_refused = |mib: &u64| {
        let mut sense = None;
        wait_until("the unit is ready", || {
            let outcome = session.write(0, mib * 2048, vec![7; 1 << 20].into()).unwrap();
            sense = outcome.sense_codes();
            outcome.is_good() || sense == Some((7, 0x27, 7))
        });
        sense.is_some()
    };
    range.find(is_refused).unwrap_or(end)
}
