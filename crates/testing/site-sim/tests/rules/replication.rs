//! Asynchronous replication between two single nodes, as their administrators and hosts see it.

use std::net::SocketAddr;

use bytes::Bytes;
use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

use crate::support::initiator::Session;
use crate::support::node::target_name;
use crate::support::replication::{noise, paired};
use crate::support::service::{Service, copy, wait_until};

const MIB: usize = 1 << 20;
const DATA_PROTECT: u8 = 7;

pub fn login(node: &Service, volume: &str) -> Session {
    node.succeed(&["access", "allow", volume, "*"]);
    let settings = LoginSettings::normal("iqn.2026-11.io.gemel:host", &target_name(volume));
    Session::open(SocketAddr::from(([127, 0, 0, 1], node.iscsi)), settings).unwrap()
}

/// Reads the first MiB, after any unit attentions.
fn read(session: &mut Session) -> Vec<u8> {
    (0..4).map(|_| session.read(0, 0, 2048).unwrap()).find(|outcome| outcome.is_good()).unwrap().data.to_vec()
}

/// Writes as a host does, and to the expected contents.
fn write(node: &Service, expected: &mut [u8], offset: usize, data: &[u8]) {
    let mut session = login(node, "db");
    read(&mut session);
    for (at, piece) in (offset..).step_by(MIB).zip(data.chunks(MIB)) {
        assert!(session.write(0, at as u64 / 512, Bytes::copy_from_slice(piece)).unwrap().is_good());
    }
    expected[offset..][..data.len()].copy_from_slice(data);
}

fn replication(node: &Service) -> Value {
    node.json(&["replication", "list", "db"]).remove(0)
}

/// Sends a recovery point, and returns the bytes of data that it took.
fn run(node: &Service) -> usize {
    let before = replication(node)["wire_bytes"].as_u64().unwrap();
    (node.json(&["replication", "run", "db", "--wait"])[0]["wire_bytes"].as_u64().unwrap() - before) as usize
}

fn alerts(node: &Service) -> String {
    String::from_utf8(node.gemel(&["status", "--json"]).stdout).unwrap()
}

fn snapshots(node: &Service, prefix: &str) -> Vec<String> {
    let names = node
        .json(&["snapshot", "list", "db"])
        .into_iter()
        .map(|snapshot| snapshot["name"].as_str().unwrap().to_owned());
    names.filter(|name| name.starts_with(prefix)).map(|name| format!("db@{name}")).collect()
}

/// Creates and replicates the volume `db`. Returns its contents.
fn start(source: &Service) -> Vec<u8> {
    let mut expected = vec![0; 16 * MIB];
    source.succeed(&["volume", "create", "db", "--size", "16M"]);
    write(source, &mut expected, 0, &noise(1, 8 * MIB));
    source.succeed(&["replication", "add", "db", "--to", "dr", "--every", "1h"]);
    run(source);
    expected
}

#[test]
fn a_transfer_names_the_volume_of_its_group_that_it_waits_for() {
    let (source, _third) = paired(&[]);
    for name in ["db", "log"] {
        source.succeed(&["volume", "create", name, "--size", "8M"]);
    }
    write(&source, &mut vec![0; 8 * MIB], 0, &noise(1, 8 * MIB));
    source.succeed(&["remote", "set", "dr", "--bandwidth", "1M"]);
    source.succeed(&["replication", "add", "db", "log", "--to", "dr", "--every", "1h"]);
    let job = || source.json(&["job", "list"]).into_iter().find(|job| job["subject"] == "log");
    wait_until("log is sent", || job().is_some_and(|job| job["phase"] == "finishing"));
    assert_eq!(job().unwrap()["waiting"], "waiting for replication:db");
}

#[test]
fn a_replica_shows_whole_recovery_points_and_a_transfer_resumes() {
    let (mut source, mut third) = paired(&[]);
    let mut expected = start(&source);
    assert!(third.contents("db") == expected);
    write(&source, &mut expected, 4096, &noise(2, 8192));
    write(&source, &mut expected, 12 * MIB, &[7; MIB]);
    assert!((8192..32 << 10).contains(&run(&source)), "only changes travel, compressed");
    wait_until("the source keeps one snapshot", || snapshots(&source, "replication-").len() == 1);

    let mut host = login(&third, "db");
    assert!(read(&mut host) == expected[..MIB]);
    let refused = host.write(0, 0, Bytes::from(vec![1; 512])).unwrap();
    assert_eq!(refused.sense_codes().unwrap().0, DATA_PROTECT);
    let shown = format!("db@{}", replication(&third)["snapshot"].as_str().unwrap());
    for command in [
        &["snapshot", "create", "db"][..],
        &["snapshot", "delete", &shown],
        &["snapshot", "rollback", &shown, "--confirm", "db", "--force"],
        &["volume", "resize", "db", "+1M"],
        &["replication", "remove", "db"],
    ] {
        assert!(third.refuse(command).1.contains("replica"), "{command:?}");
    }

    let before = expected.clone();
    write(&source, &mut expected, 0, &noise(3, 8 * MIB));
    source.succeed(&["remote", "set", "dr", "--bandwidth", "1M"]);
    source.succeed(&["replication", "run", "db"]);
    wait_until("half has arrived", || replication(&third)["transfer"]["data_bytes"].as_u64() > Some(4 << 20));
    assert!(read(&mut host) == before[..MIB], "hosts read the last recovery point");
    source.end("-KILL");
    wait_until("the destination notices", || replication(&third)["transfer"].is_null());
    third.end("-KILL");
    let disks = third.disks.iter().map(|disk| disk.to_str().unwrap());
    let inspect = Vec::from_iter(["rescue", "inspect", "--quick", "--disk"].into_iter().chain(disks));
    // The killed process may still hold its disks.
    wait_until("the disks can be inspected", || third.gemeld(&inspect).status.code() != Some(1));
    let rescued = String::from_utf8(third.gemeld(&inspect).stdout).unwrap();
    assert!(rescued.contains(&format!("unfinished transfer: use {shown}")), "{rescued}");
    third.start();
    third.succeed(&["volume", "clone", "db", "test"]);
    assert!(third.contents("db") == before && third.contents("test") == before);
    assert!(
        login(&third, "test")
            .write(0, 0, Bytes::from(vec![1; 512]))
            .unwrap()
            .sense_codes()
            .is_none_or(|sense| sense.0 != DATA_PROTECT)
    );
    source.start();
    source.succeed(&["remote", "set", "dr", "--bandwidth", "none"]);
    run(&source);
    assert!(third.contents("db") == expected);
    assert!(replication(&source)["wire_bytes"].as_u64().unwrap() < 5 << 20, "it resumed");

    // Whatever the source does, the recovery points stay.
    let points = snapshots(&third, "received-");
    source.succeed(&["volume", "resize", "db", "--size", "4M", "--shrink"]);
    run(&source);
    assert!(third.contents("db") == [&expected[..4 * MIB], &[0; 12 * MIB]].concat());
    source.succeed(&["volume", "resize", "db", "--size", "20M"]);
    run(&source);
    assert!(third.contents("db") == source.contents("db"));
    source.succeed(&["volume", "delete", "db", "--purge"]);
    source.succeed(&["volume", "create", "db", "--size", "16M"]);
    assert!(
        source.refuse(&["replication", "add", "db", "--to", "dr"]).1.contains("another volume is named db")
    );
    // A cluster without remotes or tokens closes its port, and could not say why it refuses.
    third.succeed(&["remote", "token"]);
    third.succeed(&["remote", "remove", "test"]);
    assert!(
        source
            .refuse(&["replication", "add", "db", "--to", "dr", "--as", "new"])
            .1
            .contains("no longer paired")
    );
    assert!(third.contents(points.last().unwrap())[..16 * MIB] == expected);
}

#[test]
fn a_promotion_beside_a_living_source_is_detected_and_loses_neither_copy() {
    let (source, third) = paired(&[]);
    let mut at_source = start(&source);
    let mut at_third = at_source.clone();
    write(&source, &mut at_source, 0, &noise(2, 2 * MIB));
    source.succeed(&["remote", "set", "dr", "--bandwidth", "256K"]);
    source.succeed(&["replication", "run", "db"]);
    wait_until("a part has arrived", || {
        replication(&third)["transfer"]["data_bytes"].as_u64() > Some(256 << 10)
    });
    assert_eq!(third.refuse(&["replication", "promote", "db", "--confirm", "other"]).0, 64);
    third.succeed(&["replication", "promote", "db", "--confirm", "db"]);
    write(&third, &mut at_third, 9 * MIB, &noise(3, 4096));
    assert!(source.refuse(&["replication", "run", "db", "--wait"]).1.contains("has been promoted there"));
    assert!([&source, &third].iter().all(|node| alerts(node).contains("replication-diverged")));

    let host = login(&source, "db");
    assert!(third.refuse(&["replication", "reverse", "db"]).1.contains("disconnect them first"));
    drop(host);
    wait_until("the host has logged out", || {
        third.gemel(&["replication", "reverse", "db", "--wait"]).status.success()
    });
    assert!(
        replication(&third)["last_transfer"]["wire_bytes"].as_u64().unwrap() < 3 << 20,
        "only the difference goes back"
    );
    write(&source, &mut at_source, 5 * MIB, &noise(5, 4096));
    assert!(source.contents("db") == at_source, "nobody at the source has agreed yet");

    source.succeed(&["remote", "set", "dr", "--bandwidth", "none"]);
    wait_until("the host has logged out", || {
        source.gemel(&["replication", "promote", "db", "--confirm", "db"]).status.success()
    });
    assert!(source.contents("db") == at_third && third.contents("db") == at_third);
    assert!(source.contents(&snapshots(&source, "before-replication-")[0]) == at_source);
    wait_until("the incoming copy is gone", || source.json(&["volume", "list"]).len() == 1);
    write(&source, &mut at_third, 0, &noise(4, 4096));
    source.succeed(&["replication", "reverse", "db", "--wait"]);
    assert!(third.contents("db") == at_third);
    assert!([&source, &third].iter().all(|node| node.gemel(&["status"]).status.success()));
}

#[test]
fn a_first_copy_can_be_carried_over_and_a_quota_holds() {
    let (source, third) = paired(&["--quota", "12M"]);
    let mut expected = vec![0; 16 * MIB];
    source.succeed(&["volume", "create", "db", "--size", "16M"]);
    write(&source, &mut expected, 0, &noise(1, 8 * MIB));
    let file = source.folder.path().join("db.qcow2").display().to_string();
    source.succeed(&["volume", "export", "db", &file]);
    third.succeed(&["volume", "import", &file, "db"]);
    write(&source, &mut expected, MIB, &noise(2, 4096));
    assert!(
        source
            .refuse(&["replication", "add", "db", "--to", "dr"])
            .1
            .contains("gemel replication accept db --from test")
    );
    third.succeed(&["replication", "accept", "db", "--from", "test"]);
    assert!(
        source.refuse(&["replication", "add", "db", "--to", "dr", "--every", "59s"]).1.contains("1 minute")
    );
    source.succeed(&["replication", "add", "db", "--to", "dr", "--every", "1m"]);
    run(&source);
    assert!(
        third.contents("db") == expected && replication(&source)["wire_bytes"].as_u64().unwrap() < 100 << 10
    );

    let before = expected.clone();
    write(&source, &mut expected, 0, &noise(3, 8 * MIB));
    assert!(source.refuse(&["replication", "run", "db", "--wait"]).1.contains("the destination is full"));
    assert!([&source, &third].iter().all(|node| alerts(node).contains("replication-failed")));
    assert!(third.json(&["remote", "list"])[0]["used_bytes"].as_u64().unwrap() <= 12 << 20);
    assert!(third.contents("db") == before);
    third.succeed(&["remote", "set", "test", "--quota", "1G", "--keep", "7days"]);
    source.succeed(&["replication", "run", "db", "--wait", "--verify"]);
    assert!(third.contents("db") == expected && replication(&source)["last_transfer"]["full"] == true);
    assert!([&source, &third].iter().all(|node| node.gemel(&["status"]).status.success()));

    third.succeed(&["volume", "create", "own", "--size", "1M"]);
    assert!(third.refuse(&["replication", "add", "own", "--to", "test"]).1.contains("until it has a quota"));
    source.succeed(&["replication", "remove", "db"]);
    assert!(snapshots(&source, "replication-").is_empty());
}

#[test]
fn a_quota_gives_way_at_the_source_and_survives_pairing_again_at_the_destination() {
    let (source, third) = paired(&["--quota", "40M", "--keep", "365days"]);
    let mut expected = start(&source);
    source.succeed(&["volume", "set", "db", "--quota", "10M"]);
    write(&source, &mut expected, 0, &noise(2, 8 * MIB));
    assert!(snapshots(&source, "replication-").is_empty(), "they gave way to the writes");

    third.succeed(&["remote", "remove", "test"]);
    assert!(third.json(&["remote", "list"]).is_empty());
    third.succeed(&["volume", "delete", "db", "--purge"]);
    let token = third.json(&["remote", "token", "--name", "test", "--address", "localhost"]);
    source.succeed(&["remote", "add", "dr", token[0]["token"].as_str().unwrap()]);
    let remote = third.json(&["remote", "list"]).remove(0);
    assert!(remote["quota_bytes"] == 40 << 20 && remote["keep_seconds"] == 365 * 86_400, "{remote}");
    run(&source);
    assert!(third.contents("db") == expected);
    assert!(String::from_utf8(source.gemel(&["event", "list"]).stdout).unwrap().contains("no longer has"));
}

/// Stops a node, and returns a function that gives it its present state directory again.
fn save_state(node: &mut Service) -> impl Fn(&mut Service) + use<> {
    let saved = node.state_dir().with_extension("saved");
    node.end("-TERM");
    copy(&node.state_dir(), &saved);
    node.start();
    move |node| {
        node.end("-TERM");
        copy(&saved, &node.state_dir());
        node.start();
    }
}

#[test]
fn older_records_undo_neither_a_recovery_point_nor_a_promotion() {
    let (mut source, mut third) = paired(&[]);
    let mut expected = start(&source);
    drop(login(&third, "db"));
    let restore = save_state(&mut third);
    write(&source, &mut expected, 0, &noise(2, MIB));
    run(&source);
    source.end("-TERM");
    restore(&mut third);
    wait_until("the newest point is shown", || third.contents("db") == expected);
    third.succeed(&["replication", "promote", "db", "--confirm", "db"]);
    write(&third, &mut expected, 0, &noise(3, MIB));
    restore(&mut third);
    assert_eq!(replication(&third)["role"], "promoted");
    let settings = LoginSettings::normal("iqn.2026-11.io.gemel:host", &target_name("db"));
    let mut host = Session::open(SocketAddr::from(([127, 0, 0, 1], third.iscsi)), settings).unwrap();
    assert!(read(&mut host) == expected[..MIB]);
    source.start();
    assert!(!source.gemel(&["replication", "run", "db", "--wait"]).status.success());
    assert!(third.contents("db") == expected);
}

#[test]
fn an_incoming_copy_gives_way_before_the_deleted_volumes_of_the_source() {
    let (source, third) = paired(&[]);
    start(&source);
    source.fill("old", &noise(2, MIB));
    source.succeed(&["volume", "delete", "old"]);
    third.succeed(&["replication", "promote", "db", "--confirm", "db"]);
    third.succeed(&["volume", "resize", "db", "64M"]);
    let mut expected = vec![0; 64 * MIB];
    write(&third, &mut expected, 0, &noise(3, 64 * MIB));
    wait_until("the hosts have left", || {
        third.gemel(&["replication", "reverse", "db", "--wait"]).status.success()
    });
    let has_copy = || source.succeed(&["volume", "list"]).contains("db-incoming-");
    assert!(has_copy());
    source.succeed(&["cluster", "set", "--space-warning", "5", "--space-error", "10", "--accept-loss"]);
    wait_until("the copy is deleted", || !has_copy());
    source.succeed(&["volume", "undelete", "old"]);
}

#[test]
fn replication_waits_for_a_migration_and_says_so() {
    let ((source, third), folder) = (paired(&[]), tempfile::tempdir().unwrap());
    let (old, mut expected) = (folder.path().join("old"), noise(1, 8 * MIB));
    std::fs::write(&old, &expected).unwrap();
    source.succeed(&["volume", "migrate", old.to_str().unwrap(), "db", "--limit", "4K"]);
    write(&source, &mut expected, 5 * MIB, &noise(2, MIB));
    source.succeed(&["replication", "add", "db", "--to", "dr", "--every", "1h"]);
    wait_until("it says why", || replication(&source)["problem"].as_str().unwrap().contains("migration"));
    assert_eq!(replication(&source)["state"], "waiting");
    source.succeed(&["volume", "migrate", "db", "--limit", "1G", "--wait"]);
    std::fs::remove_file(old).unwrap();
    run(&source);
    assert!(third.contents("db") == expected);
}

#[test]
fn the_strictest_wish_sets_the_interval_and_the_group() {
    let (source, _third) = paired(&[]);
    for line in [
        "volume create own --size 4M --label site=x",
        "volume create data --size 4M --label site=x --label app=epr",
        "volume create log --size 4M --label site=x --label app=epr",
        "replication add own --to dr --every 10m",
        "policy add all --replicate-to dr --replicate-every 1day",
        "policy add epr --replicate-to dr --replicate-every 1h --consistent on",
        "policy attach all --label site=x",
        "policy attach epr --label app=epr",
    ] {
        source.succeed(&Vec::from_iter(line.split(' ')));
    }
    let schedule = |volume: &str| {
        let own = source
            .json(&["replication", "list"])
            .into_iter()
            .find(|replication| replication["volume"] == volume)?;
        Some((own["every_seconds"].as_u64()?, own["group"].as_array()?.len()))
    };
    wait_until("the group is formed", || schedule("log") == Some((3600, 2)));
    assert_eq!(schedule("own"), Some((600, 1)));
}

#[test]
fn a_promotion_names_a_member_whose_first_copy_is_incomplete() {
    let (source, third) = paired(&[]);
    source.succeed(&["volume", "create", "db", "--size", "1M"]);
    source.succeed(&["replication", "add", "db", "--to", "dr"]);
    run(&source);
    source.fill("log", &noise(2, 4 * MIB));
    source.succeed(&["remote", "set", "dr", "--bandwidth", "32K"]);
    source.succeed(&["replication", "add", "db", "log", "--to", "dr"]);
    wait_until("its copy has begun", || third.json(&["replication", "list"]).len() == 2);
    let said = third.gemel(&["replication", "promote", "db", "--confirm", "db"]).stderr;
    assert!(String::from_utf8(said).unwrap().contains("volume log belongs to this group"));
}

#[test]
fn a_run_does_not_wait_for_a_member_whose_claim_is_deleted() {
    let (source, _third) = paired(&[]);
    for volume in ["db", "log"] {
        source.succeed(&["volume", "create", volume, "--size", "1M"]);
    }
    source.succeed(&["replication", "add", "db", "log", "--to", "dr"]);
    source.succeed(&["volume", "set", "log", "--label", "csi.gemel.io/deleted=true"]);
    wait_until("it is left out", || {
        source
            .json(&["replication", "list"])
            .iter()
            .any(|replication| replication["problem"].to_string().contains("claim"))
    });
    let waited = source.gemel(&["replication", "run", "db", "--wait"]);
    let said = String::from_utf8(waited.stderr).unwrap();
    assert!(waited.status.success() && !said.contains("claim"), "{said}");
}

#[test]
fn a_divergence_outlasts_the_link_and_a_restart() {
    let (mut source, mut third) = paired(&[]);
    start(&source);
    third.succeed(&["replication", "promote", "db", "--confirm", "db"]);
    source.refuse(&["replication", "run", "db", "--wait"]);
    assert!(alerts(&source).contains("replication-diverged"));
    third.end("-TERM");
    source.end("-TERM");
    source.start();
    assert!(alerts(&source).contains("replication-diverged"));
    source.succeed(&["replication", "accept", "db", "--from", "dr", "--confirm", "db"]);
    assert!(!alerts(&source).contains("replication-diverged"));
}
