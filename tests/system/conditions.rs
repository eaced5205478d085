//! Conditions last through a restart, and end with their causes.

use std::fs;

use serde_json::Value;

use crate::support::service::{Service, create_disk, wait_until};

fn alert(service: &Service, kind: &str) -> Option<Value> {
    service.status()["attention"].as_array().unwrap().iter().find(|alert| alert["kind"] == kind).cloned()
}

#[test]
fn hosts_are_resumed_after_a_crash_and_a_failure_to_resume_them_is_remembered() {
    let mut service = Service::new(3);
    let [frozen, slow, broken] = ["frozen", "slow", "broken"].map(|name| service.folder.path().join(name));
    service.extra = format!(
        "[snapshots]\nbefore = ['/bin/sh', '-c', 'touch {frozen:?}; while test -e {slow:?}; do sleep 0.1; done']\n\
         after = ['/bin/sh', '-c', 'rm {frozen:?}; test ! -e {broken:?}']\n"
    );
    service.configure();
    service.format();
    service.start();
    for volume in ["db", "other"] {
        service.succeed(&["volume", "create", volume, "--size", "8M"]);
    }
    fs::write(&broken, "").unwrap();
    service.gemel(&["snapshot", "create", "db@one"]);
    fs::rename(&broken, &slow).unwrap();
    let mut taking = service.gemel_command(&["snapshot", "create", "other@one"]).spawn().unwrap();
    wait_until("the hosts are frozen", || frozen.exists());
    service.end("-KILL");
    taking.wait().unwrap();
    fs::remove_file(&slow).unwrap();
    service.start();
    wait_until("the hosts are resumed", || !frozen.exists());
    service.succeed(&["snapshot", "create", "other@two"]);
    assert!(alert(&service, "hosts-may-hold-still").is_some(), "those of db may still be frozen");
    service.succeed(&["snapshot", "create", "db@two"]);
    assert_eq!(alert(&service, "hosts-may-hold-still"), None);
}

#[test]
fn a_lost_spare_is_an_alert_and_lost_parity_has_one_severity() {
    let mut service = Service::serving();
    let spare = service.folder.path().join("spare");
    create_disk(&spare, 256 << 20);
    service.succeed(&["disk", "spare", "add", spare.to_str().unwrap()]);
    fs::write(&spare, "").unwrap();
    service.succeed(&["pool", "scrub", "start"]);
    wait_until("the scrub finds it", || alert(&service, "spare-unusable").is_some());
    service.end("-TERM");
    fs::remove_file(&spare).unwrap();
    service.start();
    wait_until("the spare is missed", || alert(&service, "spare-unusable").is_some());
    let advice = alert(&service, "spare-unusable").unwrap()["action"].clone();
    service.succeed(&Vec::from_iter(advice.as_str().unwrap().split('`').nth(1).unwrap().split(' ').skip(1)));
    assert_eq!(service.status()["health"], "ok");

    service.succeed(&["disk", "fail", "1"]);
    assert_eq!(alert(&service, "disk-out-of-service").unwrap()["severity"], "error");
    assert_eq!(
        crate::support::users::script(&service)("GET", "checks", Value::Null).1["checks"][0]["state"],
        2
    );
    assert_eq!(service.gemel(&["status"]).status.code(), Some(1));
}

#[test]
fn a_damaged_record_of_faults_is_an_alert_until_it_is_deleted() {
    let mut service = Service::serving();
    let file = service.folder.path().join("state/verifications.json");
    service.end("-KILL");
    std::fs::write(&file, "{\"volumes\":").unwrap();
    service.start();
    wait_until("it is reported", || alert(&service, "feature-unavailable").is_some());
    std::fs::remove_file(alert(&service, "feature-unavailable").unwrap()["about"].as_str().unwrap()).unwrap();
    wait_until("the alert ends", || alert(&service, "feature-unavailable").is_none());
}
