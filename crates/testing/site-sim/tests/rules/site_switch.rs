//! Machines move between two sites, are recovered as of an earlier time, and are rehearsed on a schedule.

use bytes::Bytes;
use serde_json::Value;

use crate::recovery_by_label::{by_label, create, disks, protect, run, wait_for_plan};
use crate::replication::login;
use crate::support::replication::{noise, paired};
use crate::support::service::{Service, errors, wait_until};

const JOB: &str = "switch:platform=pve";

#[test]
fn a_planned_switch_takes_the_last_write_and_the_settings_there_and_back() {
    let (campus, third) = protected();
    run(&campus, "volume set vm-1-a --iops 5000 --quota 64M --compress on");
    run(&campus, "snapshot schedule vm-1-a --every 1h --keep 3");
    let mut host = login(&campus, "vm-1-a");
    let mut write = |fill| {
        (0..4).any(|_| host.write(0, 0, Bytes::from(vec![fill; 4096])).is_ok_and(|outcome| outcome.is_good()))
    };
    by_label(&campus, "switch --to dr");
    waits_for(&campus, "has not agreed");
    by_label(&third, "switch --from test");
    waits_for(&campus, "stop the machines");
    assert!(write(7) && settings(&third) != settings(&campus));
    by_label(&campus, "switch --to dr --force --wait");
    run(&third, &format!("job wait {JOB}"));
    assert!(!write(8) && third.contents("vm-1-a")[..4096] == [7; 4096]);
    assert_eq!(settings(&third), settings(&campus));

    run(&third, "volume set vm-1-a --iops 0");
    third.fill("vm-1-b", &noise(9, 1 << 20));
    let expected = (disks(&third), settings(&third));
    switch_back(&third, &campus);
    assert!((disks(&campus), settings(&campus)) == expected);
}

#[test]
fn recovery_points_do_not_use_up_the_quota_of_a_promoted_disk() {
    let (campus, third) = protected();
    run(&campus, "volume resize vm-1-a --size 16M");
    campus.fill("vm-1-a", &noise(3, 16 << 20));
    run(&campus, "volume set vm-1-a --quota 24M");
    run(&campus, "replication run vm-1-a --wait");
    by_label(&third, "promote");
    assert_eq!(run(&third, "volume show vm-1-a")[0]["quota_bytes"], 24 << 20);
    let mut host = login(&third, "vm-1-a");
    for sector in (0..16).map(|mebibyte| mebibyte << 11) {
        assert!((0..4).any(|_| host.write(0, sector, noise(4, 1 << 20).into()).unwrap().is_good()));
    }
    drop(host);
    switch_back(&third, &campus);
}

#[test]
fn a_failback_takes_restored_disks_once_and_leaves_the_third_sites_own_machine() {
    let (mut campus, third) = protected();
    create(&third, "vm-9-a", 9);
    campus.fill("vm-1-b", &noise(3, 1 << 20));
    campus.end("-KILL");
    by_label(&third, "promote");
    run(&third, "volume delete vm-1-a --purge");
    create(&third, "vm-1-a", 4);
    create(&third, "vm-2-a", 5);
    create(&third, "vm-9-b", 6);
    let expected = disks(&third);
    campus.start();
    run(&campus, "policy set far --replicate-every 4h");
    switch_back(&third, &campus);
    assert!(disks(&campus) == expected[..3]);
    assert_eq!(run(&third, "replication list vm-2-a")[0]["objective_seconds"], 8 * 3600);
    for name in ["vm-9-a", "vm-9-b"] {
        assert!(run(&third, &format!("volume show {name}"))[0]["replication"].is_null(), "{name}");
    }
    assert!(campus.succeed(&["status"]).contains("vm-1-b@before-replication-"));
}

#[test]
fn a_failback_replaces_an_interrupted_switch_and_spares_a_namesake_that_was_never_sent() {
    let (mut campus, mut third) = protected();
    create(&third, "vm-9-a", 9);
    by_label(&third, "switch --from test");
    third.end("-KILL");
    create(&campus, "vm-2-a", 7);
    by_label(&campus, "switch --to dr");
    campus.end("-KILL");
    third.start();
    by_label(&third, "promote");
    create(&third, "vm-2-a", 8);
    by_label(&third, "switch --to test");
    campus.start();
    by_label(&campus, "switch --from dr");
    waits_for(&campus, "vm-2-a");
    run(&campus, "volume set vm-2-a --label vm=3");
    run(&campus, "volume rename vm-2-a vm-3-a");
    [&campus, &third].iter().for_each(|site| drop(run(site, &format!("job wait {JOB}"))));
    assert!(campus.contents("vm-3-a") == noise(7, 1 << 20) && campus.contents("vm-2-a") == noise(8, 1 << 20));

    let again =
        third.gemel(&["replication", "switch", "--label", "platform=pve", "--to", "test", "--dry-run"]);
    assert!(!again.status.success(), "the third site's own machine stays");
    let plan = || campus.gemel(&["replication", "promote", "--label", "platform=pve", "--dry-run"]).stdout;
    wait_until("no running disk counts as missing", || {
        !String::from_utf8_lossy(&plan()).contains("no-point")
    });
}

#[test]
fn a_failback_ends_although_a_paused_disk_of_the_machine_was_not_promoted() {
    let (campus, third) = protected();
    let at = after_first_point(&third);
    create(&campus, "vm-1-c", 3);
    wait_for_plan(&third, "ready ready ready");
    run(&campus, "replication pause vm-1-a");
    by_label(&third, &format!("promote --at {at}"));
    by_label(&third, "switch --to test");
    by_label(&campus, "switch --from dr --wait");
    assert_eq!(run(&campus, "replication list vm-1-a").len(), 2);
}

#[test]
fn a_switch_waits_while_two_volumes_would_be_one_proxmox_disk() {
    let (campus, third) = protected();
    run(&campus, "user add plugins --role administrator --link");
    run(&campus, "user token create plugins proxmox --scope platform=pve");
    run(&campus, "user token create plugins lab --scope platform=lab");
    run(&campus, "volume create namesake --size 1M --label platform=lab --label vm=1");
    let plan = campus.succeed(&["replication", "switch", "--label", "vm=1", "--to", "dr", "--dry-run"]);
    assert!(plan.contains("platform=lab, platform=pve"), "{plan}");
    by_label(&third, "promote");
    run(&campus, "volume create san.vm-5-disk-0 --size 1M --label platform=pve --label scratch=yes");
    run(&third, "volume create san.5f0c21ab.vm-5-disk-0 --size 1M --label platform=pve");
    by_label(&third, "switch --to test");
    by_label(&campus, "switch --from dr");
    waits_for(&third, "the same disk in Proxmox");
    run(&campus, "volume rename san.vm-5-disk-0 san.vm-6-disk-0");
    run(&campus, &format!("job wait {JOB}"));
}

#[test]
fn the_single_steps_report_what_they_leave_behind_and_survive_a_second_disaster() {
    let (mut campus, third) = protected();
    by_label(&third, "promote");
    by_label(&campus, "accept --from dr");
    by_label(&third, "reverse --wait");
    third.fill("vm-1-a", &noise(3, 1 << 20));
    by_label(&campus, "promote");
    let accepted = third.gemel(&["replication", "accept", "--label", "platform=pve", "--from", "test"]);
    assert!(
        errors(&accepted).contains("vm-1-a@before-replication-") && !errors(&accepted).contains("vm-1-b")
    );
    assert!(has_alert(&third, "writes-left-behind") && has_alert(&campus, "not-reversed"));
    campus.end("-KILL");
    by_label(&third, "promote --partial");
    assert!(third.contents("vm-1-a") == noise(3, 1 << 20) && !has_alert(&third, "writes-left-behind"));
}

#[test]
fn an_earlier_time_gives_the_data_and_names_from_before_an_attack() {
    let (campus, third) = protected();
    let points = || run(&third, "replication points --label platform=pve").remove(0)["points"].take();
    let (expected, at) = (disks(&campus), after_first_point(&third));
    campus.fill("vm-1-a", &noise(3, 1 << 20));
    run(&campus, "volume rename vm-1-b ransom");
    run(&campus, "replication run vm-1-a --wait");
    assert_eq!(points()[1]["changed_bytes"], 1 << 20);
    create(&campus, "vm-1-b", 4);
    wait_for_plan(&third, "ready ready ready");
    run(&third, "remote remove test");
    run(&third, &format!("replication rehearse --label platform=pve --at {at}"));
    assert!(third.contents("vm-1-a") == expected[0].1 && third.contents("vm-1-b") == expected[1].1);
    by_label(&third, &format!("promote --at {at}"));
    assert!(disks(&third) == expected);
}

#[test]
fn the_third_site_keeps_its_objective_and_rehearses_by_itself() {
    let (campus, third) = protected();
    let objective = |node: &Service| run(node, "replication list")[0]["objective_seconds"].clone();
    run(&campus, "policy set far --replicate-every 1day");
    wait_until("the policy applies", || objective(&campus) == 172_800);
    run(&campus, "replication run vm-1-a --wait");
    assert_eq!(objective(&third), 1800);
    run(&third, "remote set test --objective 2h");
    assert_eq!(objective(&third), 7200);

    let schedule = || run(&third, "replication rehearse --label platform=pve --every 1day");
    schedule();
    wait_until("it has ended", || !run(&third, "event list --kind rehearsal-ended").is_empty());
    assert!(third.page("/metrics").1.contains("gemel_rehearsal_age_seconds{") && disks(&third).is_empty());
    for name in ["vm-1-a", "vm-1-b"] {
        campus.succeed(&["volume", "set", name, "--description", "Kubernetes claim lab/data"]);
    }
    run(&campus, "replication run vm-1-a --wait");
    schedule();
    wait_until("two disks with one claim fail it", || has_alert(&third, "rehearsal-overdue"));
}

#[test]
fn a_restore_of_a_group_stops_for_the_disks_that_have_left_it() {
    let node = Service::serving();
    ["vm-1-a", "vm-1-b", "vm-1-c"].into_iter().for_each(|name| create(&node, name, 1));
    run(&node, "snapshot create vm-1-a vm-1-b vm-1-c@good");
    run(&node, "volume delete vm-1-b --purge");
    run(&node, "volume set vm-1-c --label vm=2");
    for command in [
        "clone create --label vm=1 @good --suffix -test",
        "snapshot rollback --label vm=1 @good --confirm vm=1",
    ] {
        let said = node.refuse(&Vec::from_iter(command.split(' '))).1;
        assert!(said.contains("nothing was restored") && said.contains("vm-1-b, vm-1-c"), "{said}");
    }
    assert_eq!(node.json(&["snapshot", "list", "vm-1-a"]).len(), 1);
}

fn protected() -> (Service, Service) {
    let (campus, third) = paired(&[]);
    create(&campus, "vm-1-a", 1);
    create(&campus, "vm-1-b", 2);
    protect(&campus);
    wait_for_plan(&third, "ready ready");
    wait_until("the source knows", || {
        run(&campus, "replication list").iter().all(|replication| replication["state"] == "ok")
    });
    (campus, third)
}

/// A time that selects the first recovery point, and nothing that happens from now on.
fn after_first_point(third: &Service) -> String {
    let machine = run(third, "replication points --label platform=pve").remove(0);
    let good_ms = machine["points"][0]["arrived_ms"].as_u64().unwrap();
    wait_until("that second is over", || {
        std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() > good_ms.into()
    });
    gemel_rpc::time::show_seconds(good_ms)
}

fn switch_back(third: &Service, campus: &Service) {
    by_label(third, "switch --to test");
    by_label(campus, "switch --from dr --wait");
    run(third, &format!("job wait {JOB}"));
    for node in [campus, third] {
        wait_until("no alert is left", || node.gemel(&["status"]).status.success());
    }
}

fn waits_for(node: &Service, text: &str) {
    wait_until(text, || node.succeed(&["job", "show", JOB]).contains(text));
}

fn has_alert(node: &Service, kind: &str) -> bool {
    node.status()["attention"].as_array().unwrap().iter().any(|alert| alert["kind"] == kind)
}

fn settings(node: &Service) -> [Value; 4] {
    let volume = run(node, "volume show vm-1-a").remove(0);
    ["iops_limit", "quota_bytes", "compress", "snapshot_schedules"].map(|field| volume[field].clone())
}
