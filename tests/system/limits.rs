//! IOPS and bandwidth limits of a volume, measured with libiscsi's load generator through either node. Also quotas and
//! reserved space, which a host sees as sense code 07/27/07.

use std::process::Command;

use bytes::Bytes;
use gemel_iscsi::initiator::{Command as ScsiCommand, LoginSettings};
use serde_json::Value;

use crate::support::cluster::{Cluster, ClusterSettings, NODES, other};
use crate::support::initiator::Session;

/// The average read IOPS over `seconds`.
fn load(cluster: &Cluster, node: &str, target: &str, blocks: u32, seconds: u32) -> u64 {
    let url = format!("iscsi://{}/{target}/0", cluster.portal(node));
    let mut load = Command::new("timeout");
    load.args([
        "60",
        "iscsi-perf",
        "-m",
        "32",
        "-r",
        "-b",
        &blocks.to_string(),
        "-t",
        &seconds.to_string(),
        &url,
    ]);
    let output = load.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let average = text.rsplit("iops average ").next().unwrap();
    let digits: String = average.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or_else(|_| panic!("no average in {text:?}"))
}

#[test]
fn a_volume_keeps_to_its_limits_whichever_node_is_asked_or_serves() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let free = load(&cluster, "a", &target, 8, 1);
    assert!(free > 1000, "{free} without a limit");

    let refused = cluster.gemel("a", &["volume", "set", "data", "--iops", "3"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("at least 20 operations"), "{refused:?}");
    assert_eq!(cluster.gemel("a", &["volume", "set", "data"]).status.code(), Some(64));
    // Through the node that does not serve it.
    cluster.administer("b", &["volume", "set", "data", "--iops", "200"]);
    let shown = cluster.try_ask("a", &["volume", "show", "data"]).unwrap();
    assert_eq!(shown["iops_limit"], 200, "{shown}");
    for serving in ["a", "b"] {
        if serving == "b" {
            cluster.move_volume("data", "b");
        }
        for node in [serving, other(serving)] {
            // The result includes a one-second burst, and is lower on a busy machine.
            let limited = load(&cluster, node, &target, 8, 4);
            assert!((50..=300).contains(&limited), "{limited} with a limit of 200, through {node}");
        }
    }
    // 64 KiB each: 64 a second.
    cluster.administer("a", &["volume", "set", "data", "--iops", "0", "--bandwidth", "4M"]);
    let limited = load(&cluster, "b", &target, 128, 4);
    assert!((16..=96).contains(&limited), "{limited} of 64 KiB with a limit of 4 MiB a second");
    cluster.administer("a", &["volume", "set", "data", "--bandwidth", "0"]);
    for node in NODES {
        let free = load(&cluster, node, &target, 8, 1);
        assert!(free > 500, "{free} without a limit, through {node}");
    }
}

/// SPACE ALLOCATION FAILED WRITE PROTECT.
const FULL: Option<(u8, u8, u8)> = Some((7, 0x27, 7));

/// Writes 1 MiB, and returns the sense codes if that fails. Unit attentions are skipped.
fn write(session: &mut Session, mebibyte: u64, value: u8) -> Option<(u8, u8, u8)> {
    loop {
        let data = Bytes::from(vec![value; 1 << 20]);
        let outcome = session.write(0, mebibyte * 2048, data).unwrap();
        match outcome.sense_codes() {
            Some((6, ..)) => {}
            codes => {
                assert_eq!(codes.is_none(), outcome.is_good(), "{outcome:?}");
                return codes;
            }
        }
    }
}

fn open(cluster: &Cluster, node: &str, target: &str) -> Session {
    let settings = LoginSettings::normal("iqn.2026-11.io.gemel:host", target);
    let mut session = Session::open(cluster.portal(node), settings).unwrap();
    let _ = session.execute(ScsiCommand::new(&[0; 6])).unwrap();
    session
}

/// The alert of this kind about a node in `gemel status`.
fn active_alert(cluster: &Cluster, kind: &str, node: &str) -> Option<Value> {
    let status = cluster.try_ask("b", &["status"])?;
    let mut items = status["attention"].as_array()?.iter();
    items.find(|item| item["kind"] == kind && item["node"] == node).cloned()
}

#[test]
fn a_reached_quota_fails_writes_until_there_is_space() {
    // Node b's pool is the limit, and not the margin that it leaves in the other.
    let cluster =
        Cluster::start(ClusterSettings { fewer_bytes_on_b: 52 << 20, ..ClusterSettings::default() });
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.create_volume("critical", "64M", &["--primary", "b"]);
    cluster.wait_in_sync("a", "data");
    let open = |node: &str| open(&cluster, node, &target);
    cluster.administer("b", &["volume", "set", "data", "--quota", "16M"]);
    let shown = cluster.try_ask("a", &["volume", "show", "data"]).unwrap();
    assert_eq!(shown["quota_bytes"], 16 << 20, "{shown}");
    let mut session = open("b");
    for mebibyte in 0..16 {
        assert_eq!(write(&mut session, mebibyte, 1), None);
    }
    assert_eq!(write(&mut session, 16, 1), FULL);
    assert_eq!(write(&mut session, 3, 2), None, "allocated blocks can be overwritten");
    cluster.wait_until("it is reported", || {
        active_alert(&cluster, "volume-quota", "a").is_some_and(|alert| alert["severity"] == "error")
            && cluster.has_event("a", "volume-quota", "has reached its 16M quota")
    });
    // The next primary also enforces the quota.
    cluster.move_volume("data", "b");
    let mut session = open("b");
    assert_eq!(write(&mut session, 16, 1), FULL);
    assert_eq!(write(&mut session, 4, 2), None);
    cluster.administer("a", &["volume", "set", "data", "--quota", "20M"]);
    cluster.wait_until("there is space", || write(&mut session, 16, 1).is_none());
    assert_eq!(cluster.volume("a", "data", "state"), "in-sync");

    // Space that is reserved for one volume is not available to others.
    let refused = |arguments: &[&str], why: &str| {
        let output = cluster.gemel("a", &[&["volume", "set"], arguments].concat());
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(65) && text.contains(why), "{text}");
    };
    refused(&["data", "--reserve", "32M"], "must not be less than its reserved space");
    refused(&["critical", "--reserve", "1T"], "the reservations would need");
    cluster.administer("a", &["volume", "set", "data", "--quota", "0"]);
    let pool = cluster.try_ask("b", &["pool", "show"]).unwrap();
    let free = pool["capacity_bytes"].as_u64().unwrap() - pool["used_bytes"].as_u64().unwrap();
    let kept = (free - (8 << 20)) & !0xfffff;
    cluster.administer("a", &["volume", "set", "critical", "--reserve", &kept.to_string()]);
    let mut taken = 0;
    cluster.wait_until("only reserved space is left", || {
        let outcome = write(&mut session, 17 + taken, 1);
        taken += u64::from(outcome.is_none());
        outcome == FULL
    });
    assert!((7..=9).contains(&taken), "{taken}");
    cluster.administer("b", &["volume", "set", "critical", "--reserve", "0"]);
    cluster.wait_until("there is space", || write(&mut session, 17 + taken, 1).is_none());
}

#[test]
fn a_host_is_warned_once_when_space_becomes_short() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    cluster.administer("a", &["volume", "set", "data", "--quota", "16M"]);
    // Through the node that does not serve it.
    let mut session = open(&cluster, "b", &target);
    // Counts THIN PROVISIONING SOFT THRESHOLD REACHED, over enough commands for several space checks.
    let warnings = |session: &mut Session| {
        let is_warned = |_: &u32| session.read(0, 0, 8).unwrap().sense_codes() == Some((6, 0x38, 7));
        (0..200).filter(is_warned).count()
    };
    (0..8).for_each(|mebibyte| assert_eq!(write(&mut session, mebibyte, 1), None));
    assert_eq!(warnings(&mut session), 0, "at half of its quota");
    let large = session.write(0, 8 * 2048, Bytes::from(vec![1; 6 << 20])).unwrap();
    assert!(large.is_good(), "{large:?}");
    assert_eq!(warnings(&mut session), 1, "at seven eighths");
}

#[test]
fn a_full_replica_fails_writes_and_stays_in_sync() {
    let settings = ClusterSettings {
        disks: 3,
        disk_bytes: 128 << 20,
        fewer_bytes_on_b: 52 << 20,
        ..ClusterSettings::default()
    };
    let cluster = Cluster::start(settings);
    let target = cluster.create_volume("data", "1G", &["--primary", "a"]);
    let beside = cluster.create_volume("beside", "64M", &["--primary", "b"]);
    ["data", "beside"].iter().for_each(|volume| cluster.wait_in_sync("a", volume));
    let free = |node: &str| {
        let pool = cluster.try_ask("a", &["pool", "show", "--node", node]).unwrap();
        pool["capacity_bytes"].as_u64().unwrap() - pool["used_bytes"].as_u64().unwrap()
    };
    let mut session = open(&cluster, "a", &target);
    let mut filled = 0;
    let refused = loop {
        match write(&mut session, filled, 1) {
            None => filled += 1,
            refused => break refused,
        }
    };
    assert_eq!(refused, FULL);
    let left = ["a", "b"].map(free);
    assert!(left[0] > 8 << 20 && left[1] < 8 << 20, "{left:?} after {filled} MiB");
    assert_eq!(write(&mut session, 3, 2), None, "allocated blocks can be overwritten");
    let mut other = open(&cluster, "b", &beside);
    assert_eq!(write(&mut other, 0, 1), None, "some space is left for the volumes of node b");
    cluster.wait_until("status names the node that is full", || {
        let alert = active_alert(&cluster, "pool-filling", "b");
        alert.is_some_and(|alert| alert["message"].as_str().unwrap().contains("pool on node b is full"))
    });

    // Writing zeros frees space.
    (0..32).for_each(|mebibyte| assert_eq!(write(&mut session, mebibyte, 0), None));
    cluster.wait_until("there is space", || write(&mut session, filled, 1).is_none());
    for (node, volume) in [("a", "data"), ("b", "beside")] {
        assert_eq!(cluster.volume(node, volume, "state"), "in-sync");
        assert!(!cluster.has_event(node, "volume-solo", ""), "mirroring was never suspended");
    }
}
