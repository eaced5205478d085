//! Policies where they meet labels, tokens and other commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::platform::call;
use crate::support::cluster::holds_within;
use crate::support::pair::Pair;
use crate::support::ports::free_port;
use crate::support::service::{Service, errors, wait_until};

#[track_caller]
fn run(pair: &Pair, line: &str) -> Vec<Value> {
    pair.list("a", &Vec::from_iter(line.split(' ')))
}

fn create_disk(pair: &Pair, guest: usize, number: usize, node: &str) {
    let labels = format!("--label platform=pve --label pve-vm={guest}");
    run(pair, &format!("volume create vm-{guest}-disk-{number} --size 1M --primary {node} {labels}"));
}

fn snapshots(pair: &Pair, volume: &str) -> Vec<Value> {
    run(pair, &format!("snapshot list {volume}")).iter().map(|snapshot| snapshot["name"].clone()).collect()
}

fn within(seconds: u64, holds: impl Fn() -> bool) -> bool {
    holds_within(Duration::from_secs(seconds), || {
        std::thread::sleep(Duration::from_millis(500));
        holds()
    })
}

#[test]
fn each_guest_is_taken_together_as_its_disks_come_and_go() {
    let pair = Pair::start();
    for (guest, number, node) in [(1, 0, "a"), (1, 1, "b"), (2, 0, "b")] {
        create_disk(&pair, guest, number, node);
    }
    run(&pair, "volume create swap --size 1M --label platform=pve --label pve-vm=1 --label scratch=yes");
    run(&pair, "policy add guests --on 1 --at 02:30 --at 14:00 --keep 1 --window 1h --group-by pve-vm");
    assert_eq!(run(&pair, "policy set guests --keep 2")[0]["schedules"][0]["at"], "02:30,14:00");
    run(&pair, "policy attach guests --label platform=pve");
    let taken_together = |count: usize, other: &str| {
        wait_until("the guest has a new snapshot", || {
            let first = snapshots(&pair, "vm-1-disk-0");
            first.len() == count && first.last() == snapshots(&pair, other).last()
        })
    };
    taken_together(1, "vm-1-disk-1");
    run(&pair, "volume delete vm-1-disk-1");
    create_disk(&pair, 1, 2, "b");
    taken_together(2, "vm-1-disk-2");
    run(&pair, "volume undelete vm-1-disk-1");
    taken_together(3, "vm-1-disk-1");
    assert_eq!(["vm-2-disk-0", "swap"].map(|volume| snapshots(&pair, volume).len()), [1, 0]);
    assert_eq!(run(&pair, "volume list --unprotected").len(), 1, "only the demo's");

    run(&pair, "policy detach guests --label platform=pve");
    run(&pair, "policy remove guests");
    run(&pair, "volume clone vm-1-disk-0 earlier --at 1s");
    assert_eq!(snapshots(&pair, "vm-2-disk-0").len(), 1);
    pair.demo.interrupt();
}

#[test]
fn labels_need_permission_for_their_effect_and_overridden_commands_say_so() {
    let (pair, mut third) = (Pair::start(), Service::new(4));
    third.extra = format!("[replication]\nlisten = [\"127.0.0.1:{}\"]\n", free_port());
    third.configure();
    third.format();
    third.start();
    let token = third.json(&["remote", "token", "--name", "campus", "--address", "127.0.0.1"]);
    for line in [
        &format!("remote add dr {}", token[0]["token"].as_str().unwrap()),
        "volume create old --size 1M --label app=epr",
        "volume delete old",
        "volume create db --size 1M --label app=epr --label site=north --primary a",
        "policy add away --replicate-to dr --replicate-every 1h --objective 1h",
        "policy attach away --label app=epr --label platform=pve --label policy=away",
        "policy add local --keep 2 --window 1h",
        "policy attach local --label site=north",
        "policy add together --keep 2 --consistent",
        "policy attach together --label app=lab --label policy=together",
        "user add olga --role operator --link",
        "user add plugins --role administrator --link",
    ] {
        run(&pair, line);
    }
    check_permissions(&pair);
    wait_until("it is replicated", || !run(&pair, "volume show db")[0]["replication"].is_null());
    assert_eq!(run(&pair, "volume show db")[0]["replication"]["objective_seconds"], 7200);
    for (line, expected, is_protected) in [
        ("policy set away --objective 30m", "with an objective of", true),
        ("policy detach local --label site=nort", "was not attached to site=nort", true),
        ("snapshot window db off", "policy local still gives", true),
        ("snapshot schedule db --off", "policy local goes on", true),
        ("volume set db --label site=North", "policy local no longer protects", true),
        ("replication pause db", "policy away does not replicate", false),
        ("replication set db --every 2h", "policy away will restore", false),
        ("policy set local --at 12:00", "00:00,12:00", false),
        ("policy set local --at 13:00,14:00", "from 12:00 to 13:00,14:00", false),
        ("policy set local --at 12:00,13:00", "instead of 13:00,14:00", false),
    ] {
        let output = pair.gemel("a", &Vec::from_iter(line.split(' ')));
        assert!(output.status.success() && errors(&output).contains(expected), "{line}: {}", errors(&output));
        assert_eq!(run(&pair, "volume show db")[0]["protected"], is_protected, "{line}");
    }
    assert!(
        errors(&pair.gemel("b", &["replication", "remove", "db"])).contains("policy away will replicate")
    );
    check_console(&pair);
    pair.demo.interrupt();
}

fn check_permissions(pair: &Pair) {
    let mut callers = [
        "olga script",
        "plugins pve --scope platform=pve",
        "plugins k8s --scope platform=k8s --quota 1G",
        "olga node --scope platform=k8s",
    ]
    .map(|words| {
        pair.console("a")
            .script(run(pair, &format!("user token create {words}"))[0]["token"].as_str().unwrap())
    });
    let (operator, pve, k8s, node) = (0, 1, 2, 3);
    let set = |key: &str, value: &str| json!({"labels": {key: value}});
    let new = |name: &str, key: &str, value: &str| json!({"name": name, "size_bytes": 1 << 20, "if_not_exists": true, "labels": {key: value}});
    for (caller, status, request, body) in [
        (operator, 403, "PATCH volumes/demo", set("app", "epr")),
        (operator, 200, "POST volumes", new("new", "app", "epr")),
        (operator, 403, "POST volumes", new("demo", "app", "epr")),
        (operator, 403, "POST volumes/db/clone", new("copy", "policy", "away")),
        (operator, 403, "POST volumes/old/undelete", Value::Null),
        (operator, 403, "POST volumes", new("db", "app", "lab")),
        (operator, 403, "PATCH volumes/db", set("scratch", "yes")),
        (operator, 403, "PATCH volumes/db", set("csi.gemel.io/deleted", "true")),
        (operator, 200, "PATCH volumes/demo", set("site", "north")),
        (pve, 200, "POST volumes", new("san.vm-1-disk-0", "pve-vm", "1")),
        (pve, 200, "POST volumes/san.vm-1-disk-0/rename", json!({"new_name": "san.vm-1-fleece-0"})),
        (pve, 403, "PATCH volumes/san.vm-1-fleece-0", set("scratch", "yes")),
        (pve, 200, "PATCH volumes/san.vm-1-fleece-0", set("scratch", "no")),
        (pve, 200, "POST volumes", new("san.vm-1-cloudinit", "pve-vm", "1")),
        (pve, 200, "PATCH volumes/san.vm-1-cloudinit", set("scratch", "yes")),
        (k8s, 200, "POST volumes", new("claim", "policy", "away")),
        (k8s, 200, "PATCH volumes/claim", set("policy", "")),
        (k8s, 403, "PATCH volumes/claim", set("app", "epr")),
        (k8s, 403, "PATCH volumes/claim", set("site", "north")),
        (k8s, 403, "PATCH volumes/claim", json!({"labels": {"app": "lab", "policy": "together"}})),
        (k8s, 200, "PATCH volumes/claim", set("policy", "together")),
        (k8s, 403, "PATCH volumes/claim", set("app", "lab")),
        (k8s, 200, "PATCH volumes/claim", set("policy", "away")),
        (k8s, 200, "PATCH volumes/claim", set("app", "epr")),
        (k8s, 403, "PATCH volumes/claim", set("app", "")),
        (node, 403, "POST volumes/claim/clone", new("copy", "policy", "away")),
        (k8s, 200, "POST volumes", new("vm-2-cloudinit", "scratch", "yes")),
        (k8s, 403, "PATCH volumes/vm-2-cloudinit", json!({"labels": {"app": "epr", "scratch": "no"}})),
        (pve, 200, "POST volumes", new("swap", "scratch", "yes")),
        (pve, 200, "PATCH volumes/swap", set("scratch", "no")),
    ] {
        call(&mut callers[caller], status, request, body);
    }
}

fn check_console(pair: &Pair) {
    let (file, mut web) = (pair.dir.join("password"), pair.console("a"));
    std::fs::write(&file, "a-long-password").unwrap();
    pair.list(
        "a",
        &["user", "add", "anne", "--role", "administrator", "--password-file", file.to_str().unwrap()],
    );
    web.sign_in("anne", "a-long-password");
    assert!(
        errors(&pair.gemel("a", &["policy", "set", "local", "--window", "1h", "--off", "--dry-run"]))
            .contains("--window off")
    );
    run(pair, "policy set local --at 13:00 --off");
    run(pair, "policy set local --protect-for 1min");
    web.act(
        "/policies",
        "set_policy",
        &[("name", "local"), ("existing", "true"), ("schedule.keep", "9"), ("schedule.at", "")],
    );
    let expected =
        json!([{"every_seconds": 86400, "at": "12:00", "days": "", "keep": 9, "protect_seconds": 60}]);
    assert_eq!(run(pair, "policy list")[1]["schedules"], expected);
    let unprotect = [("name", "local"), ("existing", "true"), ("schedule.protect_seconds", "0s")];
    web.act("/policies", "set_policy", &unprotect);
    assert_eq!(run(pair, "policy list")[1]["schedules"][0]["protect_seconds"], 0);
    run(pair, "policy set local --protect-for 1min");

    run(pair, "snapshot schedule demo --every 1h --keep 2 --protect-for 1min");
    web.act(
        "/volumes",
        "set_snapshot_schedule",
        &[("volume", "demo"), ("schedule.every_seconds", "1h"), ("schedule.keep", "9")],
    );
    assert!(web.notice("/volumes").contains("Warning: policy local goes on"));
    let expected = json!({"every_seconds": 3600, "keep": 9, "protect_seconds": 60});
    assert_eq!(run(pair, "volume show demo")[0]["snapshot_schedule"], expected);

    web.act(
        "/volumes",
        "allow_access",
        &[("each", "db, claim"), ("each_field", "volume"), ("initiator", "iqn.2026-01.org:kvm1")],
    );
    let entries = run(pair, "access list");
    let luns =
        entries.iter().filter(|entry| entry["initiator"] == "host:kvm1").map(|entry| entry["lun"].as_u64());
    assert_eq!(BTreeSet::from_iter(luns).len(), 2, "{entries:?}");
}

#[test]
#[ignore = "creates 400 volumes, and waits for a window to expire"]
fn two_hundred_guests_are_taken_on_time_and_a_removed_policy_leaves_only_its_snapshots() {
    let pair = Pair::start_with(&["--disk-size", "1G"]);
    for guest in 0..200 {
        create_disk(&pair, guest, 0, "a");
        create_disk(&pair, guest, 1, "b");
    }
    run(&pair, "policy add guests --every 1min --keep 1 --window 1min --group-by pve-vm");
    run(&pair, "policy attach guests --label platform=pve");
    let attached = Instant::now();
    assert!(within(60, || {
        let mut names: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for own in run(&pair, "snapshot list") {
            assert!(!own["name"].as_str().unwrap().ends_with("-alone"), "{own}");
            names.entry(own["volume"].to_string()).or_default().insert(own["name"].to_string());
        }
        names.len() == 400
            && Vec::from_iter(names.values()).chunks(2).all(|disks| !disks[0].is_disjoint(disks[1]))
    }));
    println!("200 guests were taken in {:?}", attached.elapsed());

    let detached = Instant::now();
    run(&pair, "policy detach guests --label platform=pve");
    run(&pair, "policy remove guests");
    run(&pair, "volume move vm-0-disk-0 --to b");
    let has_points = || !run(&pair, "volume show vm-0-disk-0")[0]["kept_since_ms"].is_null();
    wait_until("the new primary has the recovery points", has_points);
    assert!(within(120, || !has_points()));
    assert!(detached.elapsed() >= Duration::from_secs(60));
    assert!(run(&pair, "snapshot list").len() >= 400);
    pair.demo.interrupt();
}

#[test]
fn a_restore_misses_no_disk_that_its_snapshot_did_not_have() {
    let node = Service::serving();
    let run = |line: &str| node.json(&Vec::from_iter(line.split(' ')));
    let newest = || run("snapshot list kept").last().unwrap()["name"].as_str().unwrap().to_owned();
    let misses_a_disk = |suffix: &str| {
        let output = node.gemel(&["clone", "create", &format!("kept@{}", newest()), "--suffix", suffix]);
        assert!(output.status.success(), "{}", errors(&output));
        errors(&output).contains("not restored")
    };
    run("volume create kept --size 1M");
    run("volume create gone --size 1M");
    run("snapshot create kept gone@both");
    run("snapshot schedule kept --every 100days --keep 2");
    wait_until("the schedule has run", || newest().starts_with("auto-"));
    assert!(!misses_a_disk("-own"));

    run("policy add monthly --on 1 --keep 2 --consistent");
    run("policy attach monthly kept gone");
    wait_until("the group is taken", || newest().starts_with("monthly-"));
    run("volume delete gone");
    run(&format!("snapshot delete kept@{}", newest()));
    run("policy set monthly --on 1 --keep 3");
    wait_until("the remaining disk is taken", || newest().starts_with("monthly-"));
    let mut clones = 0..;
    wait_until("its roster is recorded", || !misses_a_disk(&format!("-{}", clones.next().unwrap())));
}
