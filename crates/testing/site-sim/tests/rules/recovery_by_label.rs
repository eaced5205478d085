//! One policy protects a platform's machines, one promotion brings them up at the third site, and they fail back by label.

use serde_json::Value;

use crate::support::replication::{noise, paired};
use crate::support::service::{Service, wait_until};

pub fn run(node: &Service, command: &str) -> Vec<Value> {
    node.json(&Vec::from_iter(command.split(' ')))
}

pub fn by_label(node: &Service, command: &str) -> Vec<Value> {
    run(node, &format!("replication {command} --label platform=pve --confirm platform=pve"))
}

/// The plan that the dry run of a promotion prints. It fails while disks are missing, as the promotion would.
fn planned(third: &Service) -> Value {
    let output = third.gemel(&["replication", "promote", "--label", "platform=pve", "--dry-run", "--json"]);
    let plan: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(plan["missing_disks"] == 0 || !output.status.success(), "{plan}");
    plan
}

/// Creates a disk. The second part of its name is its machine.
pub fn create(node: &Service, name: &str, seed: u64) {
    node.fill(name, &noise(seed, 1 << 20));
    let machine = name.split('-').nth(1).unwrap();
    run(
        node,
        &format!("volume set {name} --label platform=pve --label vm={machine} --description seed-{seed}"),
    );
}

pub fn protect(node: &Service) {
    run(node, "policy add far --replicate-to dr --group-by vm");
    run(node, "policy attach far --label platform=pve");
}

/// What the platform sees.
pub fn disks(node: &Service) -> Vec<(String, Vec<u8>)> {
    let disk = |volume: &Value| {
        (
            format!("{} {} {}", volume["name"], volume["labels"], volume["description"]),
            node.contents(volume["name"].as_str().unwrap()),
        )
    };
    let mut all = Vec::from_iter(run(node, "volume list --label platform=pve").iter().map(disk));
    all.sort();
    all
}

pub fn wait_for_plan(third: &Service, expected: &str) {
    wait_until(expected, || {
        let plan = planned(third);
        let states = |machine: &Value| {
            let disks = machine["disks"].as_array().unwrap().iter();
            Vec::from_iter(disks.map(|disk| disk["state"].as_str().unwrap())).join(" ")
        };
        Vec::from_iter(plan["machines"].as_array().unwrap().iter().map(states)).join(", ") == expected
    });
}

fn fail_back(third: &Service, campus: &Service) {
    by_label(third, "reverse --wait");
    by_label(campus, "promote");
    assert!(disks(campus) == disks(third));
    by_label(third, "accept --from test");
    by_label(campus, "reverse --wait");
    for node in [campus, third] {
        wait_until("no alert is left", || node.gemel(&["status"]).status.success());
    }
}

#[test]
fn a_platform_fails_over_and_back_to_its_old_cluster_and_to_a_new_one() {
    let (mut campus, third) = paired(&[]);
    run(&third, "volume create vm-2-a --size 1M");
    for (seed, name) in (1..).zip(["vm-1-a", "vm-1-b", "vm-2-a", "vm-3-a"]) {
        create(&campus, name, seed);
    }
    protect(&campus);
    wait_for_plan(&third, "ready ready, name-taken, ready");
    let old = run(&third, "volume show vm-1-a").remove(0);
    run(&campus, "volume delete vm-1-a --purge");
    create(&campus, "vm-1-a", 5);
    run(&campus, "volume rename vm-1-b vm-2-b");
    run(&campus, "volume set vm-2-b --label vm=2");
    run(&campus, "volume delete vm-3-a");
    wait_for_plan(&third, "ready deleted, name-taken blocked, deleted");
    let old = run(&third, &format!("volume show {}", old["wwid"].as_str().unwrap())).remove(0);
    assert!(third.contents(old["name"].as_str().unwrap()) == noise(1, 1 << 20));

    let expected = disks(&campus);
    campus.end("-KILL");
    let refusal =
        third.gemel(&["replication", "promote", "--label", "platform=pve", "--confirm", "platform=pve"]);
    assert!(!refusal.status.success() && disks(&third).is_empty());
    by_label(&third, "promote --partial");
    assert!(disks(&third) == expected[..1]);
    run(&third, "volume rename vm-2-a own");
    by_label(&third, "promote");
    assert!(disks(&third) == expected);

    run(&third, "volume delete vm-2-a --purge");
    create(&third, "vm-2-a", 6);
    campus.start();
    by_label(&campus, "accept --from dr");
    wait_until("the old cluster is connected", || run(&third, "remote list")[0]["connected"] == true);
    by_label(&third, "reverse --wait");
    run(&third, "volume delete vm-2-b");
    create(&third, "vm-3-a", 7);
    fail_back(&third, &campus);
    create(&campus, "vm-1-b", 8);
    wait_for_plan(&third, "ready deleted ready, ready, ready deleted");

    let expected = disks(&campus);
    campus.end("-KILL");
    by_label(&third, "promote");
    let (campus, token) = (Service::serving(), run(&third, "remote token --name test --address localhost"));
    run(&campus, &format!("remote add dr {}", token[0]["token"].as_str().unwrap()));
    protect(&campus);
    fail_back(&third, &campus);
    assert!(disks(&campus) == expected);
    assert_eq!(run(&campus, "replication list vm-1-a").len(), 2);
}

#[test]
fn after_a_failback_the_time_at_the_third_site_is_a_gap_and_a_recovered_disk_is_not_retired() {
    let (campus, third) = paired(&[]);
    create(&campus, "vm-1-a", 1);
    run(&campus, "policy add far --window 8h --replicate-to dr --group-by vm");
    run(&campus, "policy attach far --label platform=pve");
    wait_for_plan(&third, "ready");
    let at = |time: &str, clone: &str| campus.gemel(&["volume", "clone", "vm-1-a", clone, "--at", time]);
    let now = || gemel_rpc::time::show_seconds(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    wait_until("the window is open", || at(&now(), "before").status.success());
    by_label(&third, "promote");
    third.fill("vm-1-a", &noise(2, 1 << 20));
    run(&campus, "volume set vm-1-a --label csi.gemel.io/deleted=true");
    wait_until("a deleted claim is no longer sent", || {
        let own = run(&campus, "replication list").remove(0);
        own["state"] == "stopped" && own["problem"].as_str().unwrap().contains("claim is deleted")
    });
    by_label(&campus, "accept --from dr");
    by_label(&third, "reverse --wait");
    let before = now();
    wait_until("a whole second has begun there", || now() != before);
    let away = now();
    fail_back(&third, &campus);
    wait_until("the window goes on", || at(&now(), "after").status.success());
    assert!(campus.contents("after") == noise(2, 1 << 20));
    let refused = String::from_utf8(at(&away, "meanwhile").stderr).unwrap();
    assert!(refused.contains("in use at another site"), "{refused}");
}

#[test]
fn a_failback_misses_a_promoted_disk_whose_original_is_deleted() {
    let (campus, third) = paired(&[]);
    create(&campus, "vm-1-a", 1);
    create(&campus, "vm-2-a", 2);
    protect(&campus);
    wait_for_plan(&third, "ready, ready");
    run(&campus, "volume delete vm-2-a");
    wait_for_plan(&third, "ready, deleted");
    by_label(&third, "promote --deleted-within 1h");
    third.fill("vm-2-a", &noise(3, 1 << 20));
    by_label(&campus, "accept --from dr");
    assert!(third.refuse(&["replication", "reverse", "--label", "platform=pve"]).1.contains("undelete"));
    wait_for_plan(&campus, "ready, no-point");

    run(&campus, "volume undelete vm-2-a");
    by_label(&campus, "accept --from dr");
    fail_back(&third, &campus);
    assert!(campus.contents("vm-2-a") == noise(3, 1 << 20));
}

#[test]
fn a_rehearsal_leaves_replication_alone_and_gives_way_to_a_promotion() {
    const REHEARSE: &str = "replication rehearse --label platform=pve";
    let (campus, third) = paired(&[]);
    let end = || run(&third, &format!("{REHEARSE} --end"))[0]["deleted_clones"].clone();
    let has_alert =
        || third.status()["attention"].as_array().unwrap().iter().any(|alert| alert["kind"] == "rehearsal");
    let has_data = |name: &str, seed: u64| third.contents(name) == noise(seed, 1 << 20);
    run(&third, "volume create vm-2-a --size 1M");
    run(&third, "policy add local --window 1h");
    run(&third, "policy attach local --label platform=pve");
    for (seed, name) in (1..).zip(["vm-1-a", "vm-1-b", "vm-2-a"]) {
        create(&campus, name, seed);
    }
    campus.succeed(&["volume", "set", "vm-1-a", "--description", "Kubernetes claim lab/data"]);
    protect(&campus);
    wait_for_plan(&third, "ready ready, name-taken");
    let failed = third.gemel(&Vec::from_iter(REHEARSE.split(' ')));
    assert_eq!(failed.status.code(), Some(65));
    assert!(String::from_utf8_lossy(&failed.stdout).contains("Missing: vm-2-a"));
    run(&third, "volume rename vm-2-a own");
    assert_eq!([end(), end()], [2, 0]);
    assert_eq!(run(&third, "volume show vm-1-a")[0]["replication"]["role"], "replica");

    let report = run(&third, REHEARSE).remove(0);
    assert!(report["passed"] == true && has_data("vm-1-a", 1) && has_data("vm-2-a", 3) && has_alert());
    let clone = run(&third, "volume show vm-1-a").remove(0);
    assert!(clone["labels"]["platform"] == "pve" && clone["policies"] == serde_json::json!([]));
    let objects = run(&third, "replication manifests --label platform=pve");
    assert!(objects.len() == 2 && objects[0]["spec"]["csi"]["volumeHandle"] == clone["wwid"]);
    assert!(third.refuse(&["replication", "add", "vm-1-a", "--to", "test"]).1.contains("rehearsal"));
    assert!(third.refuse(&["replication", "rehearse", "--label", "vm=1"]).1.contains("--end"));
    third.fill("vm-1-a", &noise(4, 1 << 20));
    campus.fill("vm-1-a", &noise(5, 1 << 20));
    run(&campus, "replication run vm-1-a --wait");
    let age = |report: &Value| report["machines"][0]["age_seconds"].as_u64().unwrap();
    assert_eq!(run(&third, REHEARSE)[0]["started_ms"], report["started_ms"]);
    wait_until("the same clones count as older", || age(&run(&third, REHEARSE)[0]) > age(&report));
    assert!(has_data("vm-1-a", 4));

    run(&third, "access allow vm-1-a *");
    by_label(&third, "promote");
    assert!(disks(&third) == disks(&campus) && has_alert());
    let withdrawn = run(&third, &format!("volume show {}", clone["wwid"].as_str().unwrap())).remove(0);
    let name = withdrawn["name"].as_str().unwrap();
    assert!(has_data(name, 4) && run(&third, &format!("access list {name}")).is_empty());
    assert!(end() == 3 && !has_alert() && has_data("vm-1-a", 5));

    by_label(&third, "accept --from test");
    run(&campus, "replication run vm-1-a");
    run(&campus, "replication run vm-2-a");
    wait_for_plan(&third, "ready ready, ready");
    run(&third, REHEARSE);
    assert_eq!(disks(&third).len(), 3, "the platform sees no replica beside its clone");
    run(&third, "replication promote vm-1-a --confirm vm-1-a");
    assert!(disks(&third) == disks(&campus)[..2]);
}

#[test]
fn a_rehearsal_fails_for_a_disk_that_is_no_longer_replicated() {
    let (campus, third) = paired(&[]);
    create(&campus, "vm-1-a", 1);
    create(&campus, "vm-2-a", 2);
    protect(&campus);
    wait_for_plan(&third, "ready, ready");
    run(&campus, "policy detach far --label platform=pve");
    run(&campus, "replication remove vm-2-a");
    wait_until("the third site knows", || planned(&third).to_string().contains("stopped"));
    let failed = third.gemel(&["replication", "rehearse", "--label", "platform=pve"]);
    assert_eq!(failed.status.code(), Some(65));
    assert!(String::from_utf8_lossy(&failed.stdout).contains("Missing: vm-2-a"));
}

#[test]
fn a_source_that_relabels_and_deletes_all_raises_an_alert_and_is_recovered_or_pruned() {
    let (campus, third) = paired(&[]);
    create(&campus, "vm-1-a", 1);
    create(&campus, "vm-2-a", 2);
    protect(&campus);
    wait_for_plan(&third, "ready, ready");
    // The age is in whole seconds, and the command takes a while to start.
    let intact = std::time::Instant::now();
    let expected = disks(&campus);
    std::thread::sleep(std::time::Duration::from_secs(3));
    run(&campus, "volume rename vm-1-a lost");
    run(&campus, "volume set lost --label platform=none --label vm=9");
    wait_for_plan(&third, "ready");
    run(&campus, "volume delete lost");
    run(&campus, "volume delete vm-2-a");
    let has_warning = || {
        let is_it = |alert: &Value| alert["kind"] == "replicas-orphaned" && alert["severity"] == "warning";
        third.status()["attention"].as_array().unwrap().iter().any(is_it)
    };
    wait_until("the third site warns", has_warning);
    let prune = |options: &str| {
        let listed = run(&third, &format!("replication prune test --confirm test{options}"));
        Vec::from_iter(listed.iter().map(|replication| replication["state"].as_str().unwrap())).join(" ")
    };
    assert_eq!(prune(""), "kept kept");
    assert_eq!(prune(" --older-than 0s --dry-run"), "due due");
    let age = intact.elapsed().as_secs();
    run(&third, &format!("replication promote --label vm=1 --confirm vm=1 --labels-age {age}s"));
    assert_eq!(prune(" --older-than 0s"), "deleted");
    assert!(disks(&third) == expected[..1] && !has_warning());
    run(&third, "volume undelete vm-2-a");
}

#[test]
#[ignore = "replicates 250 volumes, whose offer is too long for an earlier release"]
fn a_large_group_arrives_at_one_instant() {
    let (campus, third) = paired(&[]);
    for number in 0..249 {
        run(&campus, &format!("volume create disk-{number} --size 1M --label platform=pve --label vm=1"));
    }
    create(&campus, "vm-1-last", 1);
    protect(&campus);
    assert!(crate::support::cluster::holds_within(std::time::Duration::from_secs(240), || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        let plan = planned(&third);
        plan["missing_disks"] == 0 && plan["machines"][0]["disks"].as_array().map(Vec::len) == Some(250)
    }));
    assert_eq!(run(&campus, "replication list vm-1-last").len(), 250);
    assert!(third.contents("vm-1-last") == noise(1, 1 << 20));
}
