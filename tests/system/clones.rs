//! Writable clones of a mirrored volume on real processes. They are created instantly through either node, and writes
//! to them leave their origin unchanged. They exist on both nodes, and after a failover. Their origins cannot be deleted.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use gemel_iscsi::initiator::{Command as ScsiCommand, LoginSettings};
use serde_json::Value;

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::initiator::Session;

fn refused(output: &Output, why: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(65) && text.contains(why), "{:?}: {text}", output.status);
}

fn url(cluster: &Cluster, node: &str, volume: &str) -> String {
    let shown = cluster.try_ask(node, &["volume", "show", volume]).unwrap();
    format!("iscsi://{}/{}/0", cluster.portal(node), shown["target"].as_str().unwrap())
}

/// Whether a volume, read over iSCSI through a node, matches a file.
fn is_at(cluster: &Cluster, node: &str, volume: &str, file: &Path) -> bool {
    let url = url(cluster, node, volume);
    let mut compare = Command::new("timeout");
    compare.args(["60", "qemu-img", "compare", "-f", "raw", "-F", "raw"]).arg(file).arg(&url);
    let compared = compare.output().unwrap();
    assert!(matches!(compared.status.code(), Some(0 | 1)), "{}", String::from_utf8_lossy(&compared.stderr));
    compared.status.success()
}

/// Writes a file to a volume, over iSCSI through a node.
fn put(cluster: &Cluster, node: &str, volume: &str, file: &Path) {
    let url = url(cluster, node, volume);
    let mut convert = Command::new("timeout");
    convert.args(["60", "qemu-img", "convert", "-n", "-f", "raw", "-O", "raw"]).arg(file).arg(&url);
    let converted = convert.output().unwrap();
    assert!(converted.status.success(), "{}", String::from_utf8_lossy(&converted.stderr));
}

/// A file of 64 MiB whose first `full` MiB hold data.
pub(crate) fn file(folder: &Path, name: &str, seed: u64, full: usize) -> PathBuf {
    let period: Vec<u8> = (0..1_u64 << 20).map(|n| (n * seed + n / 4096 * 7) as u8 | 1).collect();
    let path = folder.join(name);
    std::fs::write(&path, period.repeat(full)).unwrap();
    std::fs::File::options().write(true).open(&path).unwrap().set_len(64 << 20).unwrap();
    path
}

fn clone(cluster: &Cluster, node: &str, source: &str, name: &str) -> Value {
    let made = cluster.gemel(node, &["volume", "clone", source, name]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    cluster.administer(node, &["access", "allow", name, "*"]);
    serde_json::from_slice(&made.stdout).unwrap()
}

#[test]
fn clones_start_from_a_snapshot_on_both_nodes_and_diverge() {
    let cluster = Cluster::start(ClusterSettings::default());
    cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, seed, full| file(folder.path(), name, seed, full);
    let (old, new, own) = (file("old", 3, 8), file("new", 5, 6), file("own", 11, 2));
    put(&cluster, "a", "data", &old);
    cluster.administer("a", &["snapshot", "create", "data@one"]);
    put(&cluster, "a", "data", &new);

    // Through the node that does not serve the volume.
    let made = clone(&cluster, "b", "data@one", "test");
    assert_eq!((&made["origin"], &made["used_bytes"]), (&"data@one".into(), &0.into()), "{made}");
    let made = clone(&cluster, "a", "data", "now");
    assert_eq!(made["origin"], "data@clone-now", "{made}");
    refused(&cluster.gemel("a", &["volume", "clone", "data", "test"]), "volume test already exists");
    refused(&cluster.gemel("a", &["clone", "create", "data@none", "x"]), "has no snapshot none");
    for node in NODES {
        assert!(is_at(&cluster, node, "test", &old) && is_at(&cluster, node, "now", &new));
        let listed = cluster.gemel(node, &["snapshot", "list", "data"]).stdout;
        let listed: Value =
            serde_json::from_str(String::from_utf8(listed).unwrap().lines().next().unwrap()).unwrap();
        assert_eq!((&listed["name"], &listed["clones"][0]), (&"one".into(), &"test".into()), "{listed}");
    }

    // They diverge, on the other node too.
    put(&cluster, "b", "test", &own);
    assert!(is_at(&cluster, "a", "test", &own) && is_at(&cluster, "a", "data", &new));
    cluster.move_volume("test", "b");
    assert!(is_at(&cluster, "a", "test", &own));
    // A clone of the clone.
    cluster.administer("b", &["snapshot", "create", "test@mine"]);
    put(&cluster, "b", "test", &old);
    clone(&cluster, "a", "test@mine", "deep");

    // Origins cannot be deleted.
    refused(
        &cluster.gemel("a", &["snapshot", "delete", "data@one"]),
        "data@one cannot be deleted while its clone test exists",
    );
    refused(&cluster.gemel("b", &["volume", "delete", "data", "--force"]), "has dependent clones");
    refused(&cluster.gemel("b", &["volume", "delete", "test", "--force"]), "clones, including deep");

    // A failover.
    cluster.kill("a");
    cluster.wait_until("b serves", || cluster.volume("b", "data", "primary") == "b");
    for (volume, contents) in [("data", &new), ("test", &old), ("now", &new), ("deep", &own)] {
        cluster.wait_until("hosts are served", || {
            cluster.volume("b", volume, "primary") == "b" && cluster.volume("b", volume, "state") == "solo"
        });
        assert!(is_at(&cluster, "b", volume, contents), "{volume}");
    }
    // A clone created while one node is down, from a snapshot that this node has never seen.
    cluster.administer("b", &["snapshot", "create", "data@two"]);
    let made = cluster.gemel("b", &["volume", "clone", "data@two", "alone"]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    cluster.administer("b", &["access", "allow", "alone", "*"]);
    cluster.spawn("a");
    for volume in ["data", "test", "now", "deep", "alone"] {
        cluster.wait_in_sync("b", volume);
    }
    put(&cluster, "b", "alone", &own);
    cluster.kill("b");
    for (volume, contents) in [("data", &new), ("test", &old), ("now", &new), ("deep", &own), ("alone", &own)]
    {
        cluster.wait_until("a serves", || {
            cluster.volume("a", volume, "primary") == "a" && cluster.volume("a", volume, "state") == "solo"
        });
        assert!(is_at(&cluster, "a", volume, contents), "{volume}");
    }

    // If a clone is deleted while a node is down, its snapshot is kept until that node has deleted it too.
    cluster.administer("a", &["volume", "delete", "deep"]);
    refused(
        &cluster.gemel("a", &["snapshot", "delete", "test@mine"]),
        "until all nodes have reclaimed the space",
    );
    cluster.administer("a", &["volume", "delete", "test"]);
    cluster.spawn("b");
    cluster.wait_in_sync("a", "data");
    cluster.wait_until("it can be deleted", || {
        cluster.gemel("a", &["snapshot", "delete", "data@one"]).status.success()
    });
    assert!(is_at(&cluster, "b", "data", &new) && is_at(&cluster, "b", "now", &new));
}

/// Writes one file to volume `data`, and another a few seconds later. Returns a time at which it held the first.
fn write_temporarily(cluster: &Cluster, node: &str, first: &Path, second: &Path) -> String {
    put(cluster, node, "data", first);
    std::thread::sleep(Duration::from_secs(3));
    let then = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    std::thread::sleep(Duration::from_secs(1));
    put(cluster, node, "data", second);
    std::thread::sleep(Duration::from_secs(3));
    then
}

/// Any second of the retention window can be restored, through either node and after a failover, until the window is
/// disabled.
#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn a_retention_window_allows_point_in_time_recovery() {
    let cluster = Cluster::start(ClusterSettings::default());
    cluster.create_volume("data", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, seed, full| file(folder.path(), name, seed, full);
    let (old, new) = (file("old", 3, 8), file("new", 5, 6));
    refused(
        &cluster.gemel("a", &["volume", "clone", "data", "x", "--at", "1s"]),
        "gemel snapshot window data 8h",
    );
    cluster.administer("b", &["snapshot", "window", "data", "2h"]);

    let then = write_temporarily(&cluster, "b", &old, &new);
    let shown = cluster.try_ask("a", &["volume", "show", "data"]).unwrap();
    assert_eq!(shown["retention_seconds"], 7200, "{shown}");
    assert!(shown["kept_since_ms"].is_u64() && shown["snapshots"] == 0, "{shown}");

    let made = cluster.gemel("b", &["volume", "clone", "data", "then", "--at", &then]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    cluster.administer("a", &["access", "allow", "then", "*"]);
    assert!(is_at(&cluster, "a", "then", &old) && is_at(&cluster, "b", "data", &new));
    refused(
        &cluster.gemel("a", &["volume", "clone", "data", "x", "--at", "2000-01-01"]),
        "the retention window of volume data starts at",
    );
    refused(&cluster.gemel("a", &["volume", "clone", "data", "x", "--at", "2999-01-01"]), "is in the future");

    cluster.kill("a");
    cluster.wait_until("b serves", || {
        cluster.volume("b", "data", "primary") == "b" && cluster.volume("b", "data", "state") == "solo"
    });
    // A recovery point from before the failover, on the other node.
    let back = ["snapshot", "rollback", "data", "--at", &then, "--confirm", "data"];
    cluster.wait_until("it is rolled back", || cluster.gemel("b", &back).status.success());
    assert!(is_at(&cluster, "b", "data", &old));

    // A solo node also keeps recovery points, and the resync copies them to the other node.
    let during = file("during", 7, 4);
    cluster.wait_until("the rollback has completed", || {
        cluster.gemel("b", &["snapshot", "create", "data@through"]).status.success()
    });
    let alone = write_temporarily(&cluster, "b", &during, &new);
    cluster.spawn("a");
    cluster.wait_in_sync("b", "data");
    cluster.wait_in_sync("b", "then");
    cluster.move_volume("data", "a");
    cluster.administer("a", &["volume", "clone", "data", "alone", "--at", &alone]);
    cluster.administer("a", &["access", "allow", "alone", "*"]);
    assert!(is_at(&cluster, "a", "alone", &during) && is_at(&cluster, "a", "data", &new));

    // Disabling the window discards all recovery points except those that clones need.
    cluster.administer("a", &["snapshot", "window", "data", "off"]);
    refused(&cluster.gemel("b", &["volume", "clone", "data", "x", "--at", "1s"]), "has no retention window");
    assert!(is_at(&cluster, "b", "then", &old));
}

/// Offloaded copies: EXTENDED COPY, which `qemu-img convert -C` sends, and a token copy as Windows does it. Both share
/// the blocks on both nodes, so no data crosses any network.
#[test]
fn offloaded_copies_are_on_both_nodes() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    let folder = tempfile::tempdir().unwrap();
    for volume in ["data", "copy", "token"] {
        cluster.create_volume(volume, "64M", &["--primary", "a"]);
        cluster.wait_in_sync("a", volume);
    }
    let old = file(folder.path(), "old", 3, 60);
    put(&cluster, "a", "data", &old);

    let block = std::fs::read(&old).unwrap()[..4096].to_vec();
    let stored = || NODES.map(|node| times_stored(&cluster, node, &block));
    let before = stored();
    let mut convert = Command::new("timeout");
    convert.args(["60", "qemu-img", "convert", "-C", "-n", "-f", "raw", "-O", "raw"]);
    let copied = convert.args(["data", "copy"].map(|volume| url(&cluster, "a", volume))).output().unwrap();
    assert!(copied.status.success(), "{}", String::from_utf8_lossy(&copied.stderr));
    assert!(!before.contains(&0) && stored() == before, "the blocks are shared, not copied");
    copy_by_token(&cluster, "data", "token", 64 << 20);
    put(&cluster, "a", "data", &file(folder.path(), "new", 5, 6));

    cluster.kill("a");
    for volume in ["copy", "token"] {
        cluster.wait_until("b serves", || cluster.volume("b", volume, "primary") == "b");
        assert!(is_at(&cluster, "b", volume, &old), "{volume}");
    }
}

/// How often a block is on a node's first two disks.
fn times_stored(cluster: &Cluster, node: &str, block: &[u8]) -> usize {
    let on = |number| {
        std::fs::read(cluster.disk_path(node, number))
            .unwrap()
            .chunks(4096)
            .filter(|stored| *stored == block)
            .count()
    };
    on(0) + on(1)
}

/// POPULATE TOKEN, RECEIVE ROD TOKEN INFORMATION and WRITE USING TOKEN for a whole volume.
fn copy_by_token(cluster: &Cluster, from: &str, to: &str, bytes: u64) {
    let open = |volume: &str| {
        let shown = cluster.try_ask("a", &["volume", "show", volume]).unwrap();
        let settings =
            LoginSettings::normal("iqn.2026-11.io.gemel:windows", shown["target"].as_str().unwrap());
        let mut session = Session::open(cluster.portal("a"), settings).unwrap();
        // TEST UNIT READY gets the unit attention of a new session.
        session.execute(ScsiCommand::new(&[0; 6]).to_lun(0)).unwrap();
        session
    };
    let range = [[0; 8].as_slice(), &((bytes / 512) as u32).to_be_bytes(), &[0; 4]].concat();
    let command = |action: u8, list: Vec<u8>| {
        let mut cdb = [0; 16];
        (cdb[0], cdb[1], cdb[9]) = (0x83, action, 7);
        cdb[10..14].copy_from_slice(&(list.len() as u32).to_be_bytes());
        ScsiCommand::new(&cdb).to_lun(0).with_data_out(list.into())
    };
    let mut source = open(from);
    let populate = [[0; 14].as_slice(), &[0, 16], &range].concat();
    assert!(source.execute(command(0x10, populate)).unwrap().is_good());
    let ask = [0x84, 0x07, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0];
    let response = source.execute(ScsiCommand::new(&ask).to_lun(0).with_data_in(1024)).unwrap();
    let token = &response.data[38..38 + 512];
    let write = [[0; 16].as_slice(), token, &[0; 6], &[0, 16], &range].concat();
    let written = open(to).execute(command(0x11, write)).unwrap();
    assert!(written.is_good(), "{written:?}");
}
