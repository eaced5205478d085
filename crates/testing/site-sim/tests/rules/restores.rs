//! A restore gives what was asked for, or stops.

use std::time::{Duration, SystemTime};

use gemel_harness::ports::free_port;
use gemel_harness::service::{create_disk, errors, finish, wait_until};

use super::*;

/// Starts a node that `campus` knows as the remote dr.
fn third_site(campus: &Service) -> Service {
    let mut third = Service::new(4);
    third.extra = format!("[replication]\nlisten = [\"127.0.0.1:{}\"]\n", free_port());
    third.configure();
    third.format();
    third.start();
    let file = campus.folder.path().join("token");
    std::fs::write(&file, run(&third, "remote token --address localhost")[0]["token"].as_str().unwrap())
        .unwrap();
    run(campus, &format!("remote add dr --token-file {}", file.display()));
    third
}

#[test]
fn a_local_time_is_refused_with_both_readings() {
    let node = Service::serving();
    let mut command = node.gemel_command(&words("snapshot rollback db --at 2027-01-31T13:00 --confirm db"));
    command.env("TZ", "CET-1");
    let said = errors(&finish(command));
    assert!(said.contains("2027-01-31T13:00:00+01:00") && said.contains("2027-01-31T13:00:00Z"), "{said}");
}

#[test]
fn a_window_survives_the_overwrite_of_a_whole_volume_in_a_pool_that_it_nearly_fills() {
    let mut node = Service::new(3);
    node.disks.iter().for_each(|disk| create_disk(disk, 96 << 20));
    node.format();
    node.start();
    let mebibytes = (run(&node, "pool show")[0]["capacity_bytes"].as_u64().unwrap() * 97 / 200) >> 20;
    run(&node, &format!("volume create files --size {mebibytes}M"));
    let _third = third_site(&node);
    for line in ["volume create db --size 4M", "replication add db --to dr", "access allow files *"] {
        run(&node, line);
    }
    let mut host = login(&node, &target_of(&node, "files"));
    assert!((0..mebibytes).all(|at| write(&mut host, at, 1)));
    run(&node, "snapshot window files 8h");
    wait_until("there is a recovery point", || {
        run(&node, "volume show files")[0]["kept_since_ms"].as_u64() > Some(0)
    });
    let before = humantime::format_rfc3339_millis(SystemTime::now());
    for at in 0..mebibytes {
        assert!(write(&mut host, at, 2));
        std::thread::sleep(Duration::from_millis(50));
    }
    wait_until("the pool is above its error threshold", || {
        let alerts = node.status()["attention"].as_array().unwrap().clone();
        alerts.iter().any(|alert| alert["kind"] == "pool-filling" && alert["severity"] == "error")
    });
    // The node looks at its windows every five seconds.
    std::thread::sleep(Duration::from_secs(11));
    // The window's space does not stop the replication of other volumes.
    run(&node, "replication run db --wait");
    drop(host);
    run(
        &node,
        &format!("snapshot rollback files --at {before} --confirm files --discard --force --accept-loss"),
    );
    assert!(node.contents("files").iter().all(|byte| *byte == 1));
}

#[test]
fn a_restore_by_label_and_time_stops_for_a_disk_that_had_the_label_then() {
    let node = Service::serving();
    for volume in ["db", "log"] {
        run(&node, &format!("volume create {volume} --size 4M --label app=epr"));
        run(&node, &format!("snapshot window {volume} 1h"));
        wait_until("there is a recovery point", || {
            run(&node, &format!("volume show {volume}"))[0]["kept_since_ms"].as_u64() > Some(0)
        });
    }
    let now = || humantime::format_rfc3339_millis(SystemTime::now());
    let before = now();
    run(&node, "volume set log --label app=other");
    for command in ["snapshot rollback --confirm app=epr", "clone create --suffix -copy"] {
        assert!(
            refused(&node, &format!("{command} --label app=epr --at {before}"))
                .contains("also had volume log")
        );
    }
    run(&node, &format!("clone create --suffix -copy --label app=epr --at {}", now()));
    run(&node, "volume delete log --purge --confirm log");
    let said = refused(&node, &format!("clone create --suffix -2 label:app=epr --at {before}"));
    assert!(said.contains("also had volume log"), "{said}");
}

#[test]
fn a_restore_by_label_from_snapshots_stops_only_for_a_disk_of_that_label() {
    let node = Service::serving();
    for (volume, machine) in [("db", 1), ("log", 1), ("web", 2), ("cache", 2)] {
        run(&node, &format!("volume create {volume} --size 4M --label site=x --label vm={machine}"));
    }
    for volume in ["db", "log", "web", "cache"] {
        run(&node, &format!("snapshot create {volume}@alone"));
    }
    run(&node, "snapshot create label:site=x@all");
    run(&node, "volume set log --label vm=3");
    for snapshot in ["alone", "all"] {
        for selection in ["--label vm=1 --label site=x", "label:vm=1 label:vm=2"] {
            let said = refused(&node, &format!("clone create --suffix -copy {selection} @{snapshot}"));
            assert!(said.contains("also had volume log"), "{said}");
        }
        run(&node, &format!("clone create --suffix -{snapshot} --label vm=2 @{snapshot}"));
    }
}

#[test]
fn only_a_site_that_was_down_stops_writing_to_a_promoted_volume() {
    let mut campus = Service::serving();
    let mut third = third_site(&campus);
    for volume in ["db", "log", "web"] {
        for line in [
            "volume create _ --size 4M",
            "access allow _ *",
            "replication add _ --to dr",
            "replication run _ --wait",
        ] {
            run(&campus, &line.replace('_', volume));
        }
    }
    let may_write = |node: &Service, volume| write(&mut login(node, &target_of(node, volume)), 0, 1);
    let has_alert = |node: &Service, text| node.status()["attention"].to_string().contains(text);

    run(&third, "replication promote db --confirm db");
    run(&campus, "replication run db");
    wait_until("campus knows of the promotion", || has_alert(&campus, "writable both here"));
    assert!(may_write(&campus, "db"));

    campus.end("-KILL");
    run(&third, "replication promote log --confirm log");
    campus.start();
    wait_until("the outdated volumes take no writes", || {
        !may_write(&campus, "db") && !may_write(&campus, "log")
    });
    assert!(may_write(&campus, "web") && has_alert(&campus, "takes no writes"));
    third.end("-KILL");
    campus.end("-KILL");
    campus.start();
    assert!(!may_write(&campus, "log"));
    run(&campus, "replication remove log");
    assert!(may_write(&campus, "log"));
}
