//! Snapshots of a mirrored volume on real processes: created and listed through either node, kept after a failover,
//! protected until a date, and taken on a schedule. Also rollbacks, with the contents compared by QEMU over iSCSI.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::support::cluster::{Cluster, ClusterSettings, NODES, other};
use crate::support::host::Host;

const VOLUME: &str = "data";

fn start() -> (Cluster, Host) {
    start_with(ClusterSettings::default())
}

fn start_with(settings: ClusterSettings) -> (Cluster, Host) {
    let cluster = Cluster::start(settings);
    let target = cluster.create_volume(VOLUME, "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    let portals = NODES.map(|node| cluster.portal(node));
    let host = Host::new("host", &target, portals, 0..64);
    (cluster, host)
}

fn names(cluster: &Cluster, asked: &str, arguments: &[&str]) -> Vec<String> {
    let output = cluster.gemel(asked, &[&["snapshot", "list"], arguments].concat());
    let text = String::from_utf8(output.stdout).unwrap();
    let name = |line: &str| {
        let snapshot: Value = serde_json::from_str(line).unwrap();
        assert_eq!(snapshot["volume"], *arguments.first().unwrap_or(&VOLUME));
        snapshot["name"].as_str().unwrap().to_owned()
    };
    text.lines().map(name).collect()
}

fn refused(output: &Output, why: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(65) && text.contains(why), "{:?}: {text}", output.status);
}

/// The date a year from now, as YYYY-MM-DD.
fn in_a_year() -> String {
    let then = SystemTime::now() + Duration::from_secs(365 * 86_400);
    humantime::format_rfc3339_seconds(then).to_string()[.."2027-01-31".len()].to_owned()
}

#[test]
fn snapshots_are_known_to_both_nodes_and_outlive_the_one_that_took_them() {
    let (cluster, mut host) = start();
    host.write(0, 32);
    cluster.administer("a", &["snapshot", "create", "data@one"]);
    host.write(0, 32);
    // Through the node that does not serve the volume.
    let until = &in_a_year();
    cluster.administer("b", &["snapshot", "create", "data@two", "--protect-until", until]);
    refused(
        &cluster.gemel("b", &["snapshot", "create", "data@three", "--protect-until", "2999-01-01"]),
        "at most 10 years",
    );
    refused(&cluster.gemel("b", &["snapshot", "create", "data@two"]), "already has a snapshot named two");
    refused(&cluster.gemel("a", &["snapshot", "create", "data@a/b"]), "is not a valid snapshot name");
    refused(&cluster.gemel("a", &["snapshot", "create", "nothing"]), "no volume nothing");
    host.write(16, 16);
    for node in NODES {
        assert_eq!(names(&cluster, node, &[VOLUME]), ["one", "two"]);
        assert_eq!(names(&cluster, node, &[]), ["one", "two"]);
    }
    let shown = cluster.try_ask("b", &["volume", "show", VOLUME]).unwrap();
    assert_eq!(shown["snapshots"], 2, "{shown}");
    cluster.wait_until("a merge has counted the older versions", || {
        cluster.try_ask("b", &["volume", "show", VOLUME]).unwrap()["snapshot_bytes"].as_u64().unwrap()
            >= 48 << 12
    });

    cluster.kill("a");
    cluster.wait_until("b serves", || cluster.volume("b", VOLUME, "primary") == "b");
    cluster.wait_until("they are listed", || names(&cluster, "b", &[VOLUME]) == ["one", "two"]);
    cluster.administer("b", &["snapshot", "delete", "data@one"]);
    refused(&cluster.gemel("b", &["snapshot", "delete", "data@one"]), "volume data has no snapshot one");
    refused(
        &cluster.gemel("b", &["snapshot", "delete", "data@two"]),
        &format!("data@two is protected until {until}"),
    );
    let deleted = cluster.gemel("b", &["volume", "delete", VOLUME, "--force"]);
    refused(&deleted, &format!("is protected until {until}"));
    host.check_all();

    // The other node, too, learns that one of them is gone.
    cluster.spawn("a");
    cluster.wait_in_sync("b", VOLUME);
    cluster.move_volume(VOLUME, "a");
    assert_eq!(names(&cluster, "a", &[VOLUME]), ["two"]);
    host.check_all();
}

/// An administrator forces the node that was down when the snapshot was taken.
#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn a_protected_snapshot_outlives_a_force() {
    let (cluster, mut host) = start();
    host.write(0, 32);
    cluster.kill("b");
    cluster.wait_until("a runs solo", || cluster.volume("a", VOLUME, "state") == "solo");
    host.write(0, 16);
    let until = &in_a_year();
    cluster.administer("a", &["snapshot", "create", "data@audit", "--protect-until", until]);
    let folder = tempfile::tempdir().unwrap();
    let export = |name: &str| {
        let file = folder.path().join(name);
        let snapshot = format!("{VOLUME}@{name}");
        cluster.administer("a", &["volume", "export", &snapshot, file.to_str().unwrap()]);
        std::fs::read(file).unwrap()
    };
    let before = export("audit");
    host.write(8, 16);

    cluster.kill("a");
    cluster.spawn("b");
    cluster.wait_until("b is forced", || {
        let forced = cluster.gemel("b", &["force", "primary", VOLUME, "--on", "b", "--confirm", VOLUME]);
        forced.status.success()
    });
    cluster.wait_until("b serves", || cluster.volume("b", VOLUME, "primary") == "b");
    let delete = || cluster.gemel("b", &["volume", "delete", VOLUME, "--force"]);
    refused(&delete(), "node a cannot be queried and may still hold protected snapshots");
    cluster.spawn("a");
    cluster.wait_in_sync("b", VOLUME);

    let listed = names(&cluster, "b", &[VOLUME]);
    assert!(
        matches!(&listed[..], [kept] if kept.starts_with("kept-") && kept.ends_with("-audit")),
        "{listed:?}"
    );
    assert!(cluster.has_event("a", "snapshot-set-aside", "data@audit"));
    refused(
        &delete(),
        &format!("node a holds snapshot data@{}, which is protected until {until}", listed[0]),
    );
    let snapshot = format!("{VOLUME}@{}", listed[0]);
    refused(&cluster.gemel("b", &["snapshot", "delete", &snapshot]), "has no snapshot");
    cluster.move_volume(VOLUME, "a");
    refused(&cluster.gemel("a", &["volume", "clone", &snapshot, "copy"]), "has no snapshot");
    assert!(export(&listed[0]) == before, "the snapshot has changed");
}

/// The primary is killed during the snapshot, slightly later in each round.
#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_28_a_snapshot_races_a_failover() {
    let (cluster, mut host) = start();
    let (mut acknowledged, mut there) = (Vec::new(), 0);
    for round in 0..6_u32 {
        host.write(0, 32);
        let serving = cluster.volume("a", VOLUME, "primary");
        let (survivor, name) = (other(&serving), format!("race-{round}"));
        let mut taking = cluster.start_gemel(survivor, &["snapshot", "create", &format!("{VOLUME}@{name}")]);
        std::thread::sleep(std::time::Duration::from_millis(u64::from(8 * round)));
        cluster.kill(&serving);
        if taking.wait().unwrap().success() {
            acknowledged.push(name.clone());
        }
        cluster
            .wait_until("the other one serves", || cluster.volume(survivor, VOLUME, "primary") == survivor);
        host.write(32, 32);
        let after = || names(&cluster, survivor, &[VOLUME]);
        cluster.wait_until("they are listed", || {
            cluster.gemel(survivor, &["snapshot", "list", VOLUME]).status.success()
        });
        let listed = after();
        there += usize::from(listed.contains(&name));
        assert!(
            acknowledged.iter().all(|name| listed.contains(name)),
            "{acknowledged:?}, but only {listed:?}"
        );
        cluster.spawn(&serving);
        cluster.wait_in_sync(survivor, VOLUME);
        assert_eq!(after(), listed, "the resync changed the list of snapshots");
        // The other replica has the same ones, at the same versions.
        let shown = |asked: &str| cluster.gemel(asked, &["snapshot", "list", VOLUME]).stdout;
        let before = shown(survivor);
        cluster.move_volume(VOLUME, &serving);
        assert!(shown(&serving) == before, "the replicas differ");
        host.check_all();
    }
    println!("scenario 28: {} of 6 acknowledged, {there} there", acknowledged.len());
}

/// The host writes while the pre-snapshot command runs, and the snapshot includes those writes.
#[test]
fn hosts_are_quiesced_while_a_snapshot_is_taken() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let script = |name: &str, text: &str| {
        std::fs::write(file(name), text).unwrap();
        format!("[\"sh\", {:?}]", file(name))
    };
    let before = format!(
        "cd {:?}; [ -e broken ] && exit 3; touch asked; until [ -e still ]; do sleep 0.02; done",
        folder.path()
    );
    let after =
        format!("echo $GEMEL_NODE $GEMEL_VOLUMES $GEMEL_SNAPSHOT $GEMEL_TAKEN >> {:?}", file("hook.log"));
    let sections =
        format!("[snapshots]\nbefore = {}\nafter = {}\n", script("before", &before), script("after", &after));
    let (cluster, mut host) = start_with(ClusterSettings { sections, ..ClusterSettings::default() });
    host.write(0, 32);
    // Through the other node: the primary runs the commands.
    let mut taking = cluster.start_gemel("b", &["snapshot", "create", "data@held"]);
    cluster.wait_until("the pre-snapshot command runs", || file("asked").exists());
    host.write(0, 32);
    std::fs::write(file("still"), "").unwrap();
    assert!(taking.wait().unwrap().success());
    let changed = cluster.gemel("a", &["snapshot", "diff", "data@held"]);
    assert!(changed.status.success() && changed.stdout.is_empty(), "{changed:?}");
    assert_eq!(std::fs::read_to_string(file("hook.log")).unwrap(), "a data held yes\n");

    std::fs::write(file("broken"), "").unwrap();
    refused(&cluster.gemel("a", &["snapshot", "create", "data@broken"]), "failed with exit status: 3");
    assert_eq!(names(&cluster, "a", &[VOLUME]), ["held"]);
    cluster.administer("a", &["snapshot", "create", "data@plain", "--crash-consistent"]);
    let hook_log = std::fs::read_to_string(file("hook.log")).unwrap();
    assert_eq!(hook_log, "a data held yes\na data broken no\n");
    refused(&cluster.gemel("b", &["volume", "export", VOLUME, "-"]), "failed with exit status: 3");
    assert!(cluster.gemel("b", &["volume", "export", VOLUME, "-", "--crash-consistent"]).status.success());
    // A scheduled snapshot is taken even if the command fails.
    cluster.administer("a", &["snapshot", "schedule", VOLUME, "--every", "1h", "--keep", "1"]);
    cluster.wait_until("one is taken", || names(&cluster, "a", &[VOLUME]).len() == 3);
    cluster.wait_until("the event is logged", || {
        cluster.has_event("a", "snapshot-command-failed", "as after a power failure")
    });
    let is_unquiesced = || {
        cluster.try_ask("b", &["status"]).unwrap_or_default()["attention"]
            .to_string()
            .contains("is not quiesced")
    };
    cluster.wait_until("the status says so", is_unquiesced);
    // A failed post-snapshot command raises an alert until the command succeeds again.
    std::fs::remove_file(file("broken")).unwrap();
    let holds_still = || {
        let status = cluster.try_ask("b", &["status"]).unwrap_or_default();
        status["attention"].to_string().contains("Hosts may still be quiesced")
    };
    std::fs::write(file("after"), "exit 4").unwrap();
    cluster.administer("a", &["snapshot", "create", "data@stuck"]);
    cluster.wait_until("it is reported", holds_still);
    std::fs::write(file("after"), "true").unwrap();
    cluster.administer("a", &["snapshot", "create", "data@well"]);
    cluster.wait_until("it is over", || !holds_still() && !is_unquiesced());
}

#[test]
fn a_schedule_takes_snapshots_by_itself() {
    let (cluster, mut host) = start();
    host.write(0, 8);
    cluster.administer("b", &["snapshot", "create", "data@mine"]);
    refused(
        &cluster.gemel("a", &["snapshot", "schedule", VOLUME, "--every", "1s", "--keep", "3"]),
        "from 60 to",
    );
    cluster.administer("b", &["snapshot", "schedule", VOLUME, "--every", "1h", "--keep", "1"]);
    let taken = |of: &str| names(&cluster, "a", &[VOLUME]).into_iter().find(|name| name.starts_with(of));
    cluster.wait_until("the first one is taken", || taken("auto-1h-").is_some());
    // A second schedule, with protected snapshots.
    let daily = |protect_for: &str| {
        let schedule = ["--every", "1day", "--keep", "1", "--protect-for", protect_for];
        cluster.gemel("b", &[&["snapshot", "schedule", VOLUME], &schedule[..]].concat())
    };
    refused(&daily("91days"), "for at most 90 days");
    assert!(daily("7days").status.success());
    cluster.wait_until("that takes one, too", || taken("auto-1d-").is_some());
    let name = format!("{VOLUME}@{}", taken("auto-1d-").unwrap());
    refused(&cluster.gemel("a", &["snapshot", "delete", &name]), "is protected until");
    // An omitted protection stays.
    cluster.administer("b", &["snapshot", "schedule", VOLUME, "--every", "1day", "--keep", "2"]);
    let show = || cluster.try_ask("b", &["volume", "show", VOLUME]).unwrap();
    let shown = show();
    assert_eq!(shown["snapshot_schedule"]["every_seconds"], 3600, "{shown}");
    assert_eq!(shown["snapshot_schedules"][1]["protect_seconds"], 604_800, "{shown}");
    // The new primary continues the schedules, and takes no snapshot before it is due.
    cluster.move_volume(VOLUME, "b");
    let end = |every: &str| cluster.gemel("a", &["snapshot", "schedule", VOLUME, "--every", every, "--off"]);
    refused(&end("2h"), "no snapshot schedule that runs every 2h");
    assert!(end("1h").status.success());
    assert_eq!(show()["snapshot_schedule"]["every_seconds"], 86_400);
    cluster.administer("a", &["snapshot", "schedule", VOLUME, "--off"]);
    assert_eq!(names(&cluster, "a", &[VOLUME]).len(), 3);
    assert!(show()["snapshot_schedule"].is_null());
}

#[test]
fn a_group_is_taken_by_one_node_or_by_both() {
    let (cluster, mut host) = start();
    cluster.create_volume("logs", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "logs");
    host.write(0, 8);
    let create = |node: &str, last: &str| cluster.gemel(node, &["snapshot", "create", "data", last]);
    let taken = create("b", "logs@before");
    assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
    assert_eq!(String::from_utf8(taken.stdout).unwrap().lines().count(), 2);
    assert_eq!(names(&cluster, "a", &[VOLUME]), ["before"]);
    refused(&create("a", "logs@before"), "already has a snapshot named before");
    cluster.move_volume("logs", "b");
    for (node, name) in NODES.into_iter().zip(["after", "later"]) {
        let taken = create(node, &format!("logs@{name}"));
        assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
    }
    cluster.administer("a", &["snapshot", "create", "logs@mine"]);
    refused(&create("a", "logs@mine"), "already has a snapshot named mine");
    assert_eq!(names(&cluster, "a", &[VOLUME]), ["before", "after", "later"]);
    assert_eq!(names(&cluster, "a", &["logs"]), ["before", "after", "later", "mine"]);
    let wrong = cluster.gemel("a", &["snapshot", "create", "data@one", "logs@two"]);
    assert_eq!(wrong.status.code(), Some(64));
}

/// Whether a volume, read over iSCSI through a node, matches a file.
fn is_at(cluster: &Cluster, node: &str, target: &str, file: &Path) -> bool {
    let url = format!("iscsi://{}/{target}/0", cluster.portal(node));
    let mut compare = Command::new("timeout");
    compare.args(["60", "qemu-img", "compare", "-f", "raw", "-F", "raw"]).arg(file).arg(&url);
    let compared = compare.output().unwrap();
    assert!(matches!(compared.status.code(), Some(0 | 1)), "{}", String::from_utf8_lossy(&compared.stderr));
    compared.status.success()
}

/// Writes a file to a volume, over iSCSI through a node.
fn put(cluster: &Cluster, node: &str, target: &str, file: &Path) {
    let url = format!("iscsi://{}/{target}/0", cluster.portal(node));
    let mut convert = Command::new("timeout");
    convert.args(["60", "qemu-img", "convert", "-n", "-f", "raw", "-O", "raw"]).arg(file).arg(&url);
    let converted = convert.output().unwrap();
    assert!(converted.status.success(), "{}", String::from_utf8_lossy(&converted.stderr));
}

fn is_restored(cluster: &Cluster, node: &str) -> bool {
    cluster
        .try_ask(node, &["volume", "show", VOLUME])
        .is_some_and(|shown| shown["rollback_percent"].is_null())
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn a_rollback_and_its_undo_survive_a_failover() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume(VOLUME, "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, seed| crate::clones::file(folder.path(), name, seed, 8);
    let (old, new) = (file("old", 3), file("new", 5));
    put(&cluster, "a", &target, &old);
    cluster.administer("a", &["snapshot", "create", "data@one"]);
    put(&cluster, "b", &target, &new);
    assert!(is_at(&cluster, "a", &target, &new) && !is_at(&cluster, "b", &target, &old));

    let rollback = |node: &str, name: &str| {
        cluster.gemel(node, &["snapshot", "rollback", &format!("{VOLUME}@{name}"), "--confirm", VOLUME])
    };
    refused(&rollback("a", "none"), "has no snapshot none");
    let wrong = cluster.gemel("a", &["snapshot", "rollback", "data@one", "--confirm", "date"]);
    assert_eq!(wrong.status.code(), Some(64));
    for node in NODES {
        // A session on either node counts.
        let portals = [cluster.portal(node); 2];
        let mut host = Host::new("other", &target, portals, 4096..4100);
        host.check(0);
        for asked in NODES {
            refused(&rollback(asked, "one"), "is in use by ");
        }
        drop(host);
        cluster.wait_until("the host has gone", || {
            NODES
                .iter()
                .all(|node| cluster.try_ask(node, &["volume", "show", VOLUME]).unwrap()["sessions"] == 0)
        });
    }
    let done = rollback("b", "one");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let kept: Value = serde_json::from_slice(&done.stdout).unwrap();
    let kept = kept["name"].as_str().unwrap().to_owned();
    // The rollback may still be running at the failover.
    cluster.kill("a");
    cluster.wait_until("b serves", || cluster.volume("b", VOLUME, "primary") == "b");
    cluster.wait_until("hosts are served", || is_at(&cluster, "b", &target, &old));
    cluster.wait_until("it ends", || is_restored(&cluster, "b"));
    assert!(is_at(&cluster, "b", &target, &old));
    assert_eq!(names(&cluster, "b", &[VOLUME]), ["one", &kept]);
    cluster.spawn("a");
    cluster.wait_in_sync("b", VOLUME);
    cluster.move_volume(VOLUME, "a");
    assert!(is_at(&cluster, "a", &target, &old));

    // Undone, with hosts logged in.
    let mut host = Host::new("other", &target, NODES.map(|node| cluster.portal(node)), 4096..4100);
    host.check(0);
    cluster.administer(
        "b",
        &["snapshot", "rollback", &format!("{VOLUME}@{kept}"), "--confirm", VOLUME, "--force"],
    );
    host.check(0);
    assert!(is_at(&cluster, "a", &target, &new));
    cluster.wait_until("it ends", || is_restored(&cluster, "a"));
    cluster.kill("b");
    cluster.wait_until("a runs solo", || cluster.volume("a", VOLUME, "state") == "solo");
    assert!(is_at(&cluster, "a", &target, &new));
    cluster.spawn("b");
    cluster.wait_in_sync("a", VOLUME);
    cluster.kill("a");
    cluster.wait_until("b serves", || cluster.volume("b", VOLUME, "primary") == "b");
    cluster.wait_until("hosts are served", || is_at(&cluster, "b", &target, &new));
}
