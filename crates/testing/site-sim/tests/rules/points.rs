//! Which volumes a recovery point has, and which point a restore chooses.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::recovery_by_label::{by_label, create, disks, protect, run, wait_for_plan};
use crate::support::pair::Pair;
use crate::support::replication::{noise, paired};
use crate::support::service::{Service, errors, wait_until};

const PROMOTE: &str = "replication promote --label platform=pve --confirm platform=pve";

#[track_caller]
fn refusal(node: &Service, command: &str) -> String {
    let output = node.gemel(&Vec::from_iter(command.split(' ')));
    assert_eq!(output.status.code(), Some(65), "{command}: {}", errors(&output));
    errors(&output)
}

/// A time that is two seconds away from what precedes and follows it.
fn note_time() -> String {
    std::thread::sleep(Duration::from_secs(2));
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    std::thread::sleep(Duration::from_secs(2));
    time
}

/// A machine with two disks, and its replicas.
fn protected() -> (Service, Service) {
    let (campus, third) = paired(&[]);
    create(&campus, "vm-1-a", 1);
    create(&campus, "vm-1-b", 2);
    protect(&campus);
    wait_for_plan(&third, "ready ready");
    (campus, third)
}

/// The same for a group that an administrator has formed.
fn by_hand() -> (Service, Service) {
    let (campus, third) = paired(&[]);
    for (seed, name) in (1..).zip(["db", "log"]) {
        campus.fill(name, &noise(seed, 1 << 20));
    }
    run(&campus, "volume set db,log --label platform=pve");
    run(&campus, "replication add db log --to dr");
    run(&campus, "replication run db --wait");
    (campus, third)
}

/// The recovery point that a replica shows.
fn shown(third: &Service, volume: &str) -> Value {
    run(third, &format!("volume show {volume}"))[0]["replication"]["snapshot"].take()
}

#[test]
fn a_disk_is_promoted_with_its_machine_until_that_has_a_point_without_it() {
    let (mut campus, third) = protected();
    create(&campus, "vm-1-c", 3);
    wait_for_plan(&third, "ready ready ready");
    run(&campus, "volume delete vm-1-c");
    wait_for_plan(&third, "ready ready deleted");

    // The next point cannot arrive in time.
    run(&campus, "remote set dr --bandwidth 1Mbit");
    campus.fill("vm-1-a", &noise(4, 1 << 20));
    run(&campus, "volume delete vm-1-b");
    wait_until("the deletion is known", || run(&third, "replication prune test --dry-run").len() == 2);
    campus.end("-KILL");
    by_label(&third, "promote");
    assert_eq!(run(&third, "volume list --label platform=pve").len(), 2);
    assert!(third.contents("vm-1-a") == noise(1, 1 << 20) && third.contents("vm-1-b") == noise(2, 1 << 20));
}

#[test]
fn a_disk_that_is_moved_after_its_last_cut_is_promoted_in_its_former_machine() {
    let (mut campus, third) = protected();
    let expected = disks(&campus);
    // The next points cannot arrive in time.
    run(&campus, "remote set dr --bandwidth 1Mbit");
    campus.fill("vm-1-a", &noise(4, 1 << 20));
    campus.fill("vm-1-b", &noise(5, 1 << 20));
    run(&campus, "volume rename vm-1-b vm-2-a");
    run(&campus, "volume set vm-2-a --label vm=2");
    std::thread::sleep(Duration::from_secs(4));
    campus.end("-KILL");
    run(&third, "replication promote --label vm=1 --confirm vm=1");
    assert!(disks(&third) == expected);
}

#[test]
fn a_cut_that_has_lost_a_disk_does_not_arrive() {
    let (campus, third) = protected();
    let first = shown(&third, "vm-1-a");
    run(&campus, "remote set dr --bandwidth 1Mbit");
    campus.fill("vm-1-b", &noise(4, 1 << 20));
    run(&campus, "replication run vm-1-a");
    std::thread::sleep(Duration::from_secs(2));
    // The guest moves its data.
    campus.fill("vm-1-a", &noise(4, 1 << 20));
    run(&campus, "volume delete vm-1-b");
    wait_until("a point arrives", || shown(&third, "vm-1-a") != first);
    assert!(third.contents("vm-1-a") == noise(4, 1 << 20));
}

#[test]
fn a_restore_from_a_received_point_knows_the_disks_that_it_had() {
    let (mut campus, third) = protected();
    let (first, before) = (shown(&third, "vm-1-a"), note_time());
    run(&campus, "replication pause vm-1-a");
    run(&campus, "volume delete vm-1-b");
    std::thread::sleep(Duration::from_secs(3));
    assert!(
        refusal(&third, "replication prune test --older-than 1s --confirm test")
            .contains("could not be deleted")
    );
    run(&campus, "replication run vm-1-a --wait");
    assert_ne!(shown(&third, "vm-1-a"), first);
    campus.end("-KILL");
    by_label(&third, "promote");
    assert!(
        refusal(&third, &format!("snapshot rollback --label vm=1 --at {before} --confirm vm=1"))
            .contains("vm-1-b")
    );
}

#[test]
fn a_name_promotes_and_sends_back_the_group_of_its_point() {
    for is_earlier in [false, true] {
        let (campus, third) = by_hand();
        let before = note_time();
        run(&campus, if is_earlier { "remote list" } else { "remote set dr --bandwidth 1Mbit" });
        campus.fill("db", &noise(3, 1 << 20));
        run(&campus, "replication add db --to dr");
        std::thread::sleep(Duration::from_secs(4));
        let time = if is_earlier { format!(" --at {before}") } else { String::new() };
        run(&third, &format!("replication promote db --confirm db{time}"));
        assert!(third.contents("db") == noise(1, 1 << 20));
        assert_eq!(run(&third, "replication reverse db --confirm db").len(), 2);
    }
}

#[test]
fn an_accept_keeps_the_group_when_it_is_undone_and_the_point_when_it_is_repeated() {
    let (campus, third) = by_hand();
    let accept = |node: &Service, from: &str| {
        ["db", "log"]
            .map(|name| run(node, &format!("replication accept {name} --from {from} --confirm {name}")))
    };
    accept(&campus, "dr");
    run(&campus, "replication promote db --confirm db --partial");
    assert_eq!(run(&campus, "replication reverse db --confirm db --wait").len(), 2);
    accept(&third, "test");
    wait_for_plan(&third, "ready ready");
    run(&campus, "replication run db --wait");
}

#[test]
fn a_transfer_stays_a_job_through_a_pause_and_a_new_name() {
    let (campus, mut third) = by_hand();
    third.end("-KILL");
    run(&campus, "replication run db");
    assert_eq!(run(&campus, "job pause replication:db")[0]["state"], "paused");
    run(&campus, "job resume replication:db");
    let mut waiting = campus.gemel_command(&["job", "wait", "replication:db"]).spawn().unwrap();
    std::thread::sleep(Duration::from_secs(2));
    run(&campus, "volume rename db records");
    third.start();
    assert!(waiting.wait().unwrap().success());
}

#[test]
fn the_points_of_a_disk_that_has_moved_stay_on_the_time_line_of_its_former_machine() {
    let (campus, third) = protected();
    create(&campus, "vm-2-a", 3);
    wait_for_plan(&third, "ready ready, ready");
    let counts = || {
        Vec::from_iter(
            run(&third, "replication points --label platform=pve")
                .iter()
                .map(|machine| machine["points"].as_array().unwrap().len()),
        )
    };
    note_time();
    run(&campus, "replication run vm-1-a --wait");
    let (before, _) = (counts(), note_time());
    run(&campus, "volume set vm-1-b --label vm=2");
    wait_for_plan(&third, "ready, ready ready");
    assert_eq!(counts(), [before[0] + 1, before[1] + 1]);
}

#[test]
fn a_machine_that_was_destroyed_disk_by_disk_can_be_promoted_whole() {
    let (campus, third) = protected();
    for name in ["vm-1-a", "vm-1-b"] {
        run(&campus, &format!("volume delete {name}"));
        std::thread::sleep(Duration::from_secs(2));
    }
    by_label(&third, "promote --deleted-within 1h");
    assert_eq!(disks(&third).len(), 2);
}

#[test]
fn a_time_at_which_the_machine_ran_at_this_site_is_refused() {
    let (campus, third) = protected();
    let before = note_time();
    by_label(&third, "promote");
    third.fill("vm-1-a", &noise(3, 1 << 20));
    let during = note_time();
    by_label(&campus, "accept --from dr");
    by_label(&third, "reverse --wait");
    by_label(&campus, "promote");
    by_label(&third, "accept --from test");
    by_label(&campus, "reverse --wait");
    assert!(refusal(&third, &format!("{PROMOTE} --at {during}")).contains("nearest times"));
    assert!(refusal(&third, &format!("volume clone vm-1-a then --at {during}")).contains("nearest"));
    run(&third, &format!("{PROMOTE} --at {before}"));
    assert!(third.contents("vm-1-a") == noise(1, 1 << 20));
}

#[test]
fn a_promotion_by_name_gives_the_former_data_only_on_request() {
    let (campus, _third) = protected();
    run(&campus, "replication accept vm-1-a --from dr --confirm vm-1-a");
    assert!(refusal(&campus, "replication promote vm-1-a --confirm vm-1-a").contains("--partial"));
    assert_eq!(run(&campus, "replication promote vm-1-a --confirm vm-1-a --partial")[0]["role"], "promoted");
    assert!(campus.contents("vm-1-a") == noise(1, 1 << 20));
}

#[test]
fn a_disk_that_has_never_arrived_leaves_its_name_to_the_restored_one() {
    let (mut campus, third) = protected();
    run(&campus, "remote set dr --bandwidth 1Mbit");
    create(&campus, "vm-1-c", 3);
    wait_until("its first copy has begun", || third.gemel(&["volume", "show", "vm-1-c"]).status.success());
    campus.end("-KILL");
    by_label(&third, "promote --partial");
    create(&third, "vm-1-c", 4);
    campus.start();
    by_label(&campus, "accept --from dr");
    by_label(&third, "reverse --wait");
    by_label(&campus, "promote");
    assert_eq!(run(&campus, "volume list --label platform=pve").len(), 3);
    assert!(campus.contents("vm-1-c") == noise(4, 1 << 20));
}

#[test]
fn a_failback_keeps_as_many_snapshots_as_the_main_site_has_asked_for() {
    let (campus, third) = protected();
    let keep = |node: &Service| run(node, "volume show vm-1-a")[0]["snapshot_schedules"][0]["keep"].clone();
    run(&campus, "snapshot schedule vm-1-a --every 1h --keep 30");
    run(&campus, "replication run vm-1-a --wait");
    by_label(&third, "promote");
    assert_eq!(keep(&third), 30);
    run(&third, "snapshot schedule vm-1-a --every 1h --keep 1");
    by_label(&campus, "accept --from dr");
    by_label(&third, "reverse --wait");
    by_label(&campus, "promote");
    assert_eq!(keep(&campus), 30);
}

#[test]
fn a_promoted_disk_has_its_tier_and_keeps_its_lun_where_that_is_free() {
    let (campus, third) = protected();
    for line in [
        "host add esx iqn.2026-01.org.example:esx",
        "host add gone iqn.2026-01.org.example:gone",
        "access allow vm-1-a host:esx --lun 7",
        "access allow vm-1-a host:gone --lun 9",
        "access allow vm-1-b host:esx --lun 3",
        "volume set vm-1-a --tier capacity",
        "replication run vm-1-a --wait",
    ] {
        run(&campus, line);
    }
    for line in [
        "host add esx iqn.2026-01.org.example:standby",
        "volume create own --size 1M",
        "access allow own host:esx --lun 3",
    ] {
        run(&third, line);
    }
    let plan = by_label(&third, "promote").remove(0);
    let offered = json!([{"initiator": "host:esx", "lun": 7, "read_only": false}]);
    assert_eq!(plan["machines"][0]["disks"][0]["mappings"], offered);
    assert_eq!(run(&third, "volume show vm-1-a")[0]["tier"], "capacity");
    assert!(run(&third, "access list vm-1-a").is_empty(), "the mappings grant nothing");
    for (volume, lun) in [("vm-1-a", 7), ("vm-1-b", 0)] {
        run(&third, &format!("access allow {volume} host:esx --lun auto"));
        assert_eq!(run(&third, &format!("access list {volume}"))[0]["lun"], lun);
    }
}

#[test]
fn declared_groups_that_overlap_are_replicated_at_one_cut() {
    let (campus, _third) = paired(&[]);
    for line in [
        "volume create db --size 1M --label site=main --label app=epr --label service=clinic",
        "volume create images --size 1M --label site=main --label service=clinic",
        "volume create log --size 1M --label site=main --label app=epr",
        "volume create web --size 1M --label site=main",
        "policy add gold --window 1h --consistent",
        "policy attach gold --label service=clinic --label app=epr",
        "policy add far --replicate-to dr",
        "policy attach far --label site=main",
    ] {
        run(&campus, line);
    }
    let group = |replication: &Value| {
        let others =
            replication["group"].as_array().unwrap().iter().filter(|name| **name != replication["volume"]);
        others.count()
    };
    wait_until("three are one group", || {
        Vec::from_iter(run(&campus, "replication list").iter().map(group)) == [2, 2, 2, 0]
    });
    wait_until("replication's snapshots say so", || {
        run(&campus, "snapshot list db").iter().any(|snapshot| snapshot["kind"] == "replication")
    });
}

#[test]
fn a_declared_group_joins_replications_that_were_added_one_by_one() {
    let (campus, _third) = paired(&[]);
    for volume in ["db", "log"] {
        run(&campus, &format!("volume create {volume} --size 1M --label app=epr"));
        run(&campus, &format!("replication add {volume} --to dr"));
    }
    run(&campus, "policy add gold --window 1h --consistent");
    run(&campus, "policy attach gold --label app=epr");
    wait_until("they are one group", || {
        run(&campus, "replication list db")[0]["group"].to_string().contains("log")
    });
    assert!(refusal(&campus, "replication add db --to other").contains("consistency group with log"));
}

#[test]
fn a_policy_takes_all_its_volumes_at_one_cut_and_they_are_restored_one_by_one() {
    let pair = Pair::start();
    let run = |line: &str| pair.list("a", &Vec::from_iter(line.split(' ')));
    run("volume create log --size 1M --primary a --label app=epr");
    run("volume create data --size 1M --primary b --label app=epr");
    for policy in 1..=8 {
        // Each node looks for work at another point of a second.
        std::thread::sleep(Duration::from_millis(policy * 130));
        run(&format!("policy add p{policy} --at 02:30 --keep 3"));
        run(&format!("policy attach p{policy} --label app=epr"));
        wait_until("both have a snapshot", || run("snapshot list").len() as u64 == 2 * policy);
    }
    for (log, data) in run("snapshot list log").iter().zip(run("snapshot list data")) {
        assert!(
            log["taken_ms"].as_u64().unwrap().abs_diff(data["taken_ms"].as_u64().unwrap()) < 50,
            "{log} {data}"
        );
        assert_eq!(log["name"], data["name"]);
    }
    let source = format!("log@{}", run("snapshot list log")[0]["name"].as_str().unwrap());
    let output = pair.gemel("a", &["clone", "create", &source, "--suffix", "-then"]);
    assert!(output.status.success() && errors(&output).is_empty(), "{}", errors(&output));
}

#[test]
fn a_time_without_a_window_takes_the_last_snapshot_within_its_interval() {
    let node = Service::serving();
    node.fill("db", &noise(1, 1 << 20));
    node.fill("log", &noise(2, 1 << 20));
    let before = note_time();
    run(&node, "snapshot create db log@first");
    node.fill("db", &noise(3, 1 << 20));
    let between = note_time();
    run(&node, "snapshot create db@second");
    let late = note_time();

    assert!(refusal(&node, &format!("volume clone db early --at {before}")).contains("no retention window"));
    let output = node.gemel(&["volume", "clone", "db", "then", "--at", &between]);
    assert!(errors(&output).contains("db@first") && node.contents("then") == noise(1, 1 << 20));
    run(&node, &format!("clone create db log --suffix -both --at {between}"));
    assert!(node.contents("db-both") == noise(1, 1 << 20) && node.contents("log-both") == noise(2, 1 << 20));
    assert!(
        refusal(&node, &format!("clone create db log --suffix -apart --at {late}")).contains("consistent")
    );

    run(&node, "snapshot create log@second");
    let namesakes = note_time();
    assert!(
        refusal(&node, &format!("clone create db log --suffix -apart --at {namesakes}"))
            .contains("consistent")
    );

    run(&node, "snapshot rollback db@first --confirm db");
    let after = note_time();
    assert!(refusal(&node, &format!("volume clone db replaced --at {after}")).contains("nearest: second"));

    std::thread::sleep(Duration::from_secs(61));
    let overdue = note_time();
    run(&node, "snapshot schedule log --every 1min --keep 3");
    assert!(refusal(&node, &format!("volume clone log stale --at {overdue}")).contains("nearest: second"));
}

#[test]
fn a_volume_that_was_promoted_by_name_is_switched_back_with_a_label() {
    let (campus, third) = paired(&[]);
    run(&campus, "volume create db --size 1M");
    run(&campus, "replication add db --to dr");
    run(&campus, "replication run db --wait");
    run(&third, "replication promote db --confirm db");
    third.fill("db", &noise(1, 1 << 20));
    for site in [&campus, &third] {
        run(site, "volume set db --label platform=pve");
    }
    by_label(&third, "switch --to test");
    by_label(&campus, "switch --from dr");
    run(&campus, "job wait switch:platform=pve");
    assert!(campus.contents("db") == noise(1, 1 << 20));
}
