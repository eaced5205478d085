//! Managing many volumes on a pair: policies, labels, rebalancing, the cluster's event log, and upgrades.

use gemel_iscsi::initiator::LoginSettings;
use serde_json::{Value, json};

use crate::support::initiator::Session;
use crate::support::pair::Pair;
use crate::support::service::wait_until;

fn create(pair: &Pair, names: &[&str], label: &str) {
    for (name, node) in names.iter().zip(["b", "a"].iter().cycle()) {
        pair.list("a", &["volume", "create", name, "--size", "4M", "--primary", node, "--label", label]);
    }
}

fn column(listed: &[Value], field: &str) -> Vec<String> {
    listed.iter().map(|item| item[field].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_policy_protects_the_volumes_of_a_label_together_and_rotates_its_own_snapshots() {
    let pair = Pair::start();
    create(&pair, &["log", "data"], "app=epr");
    create(&pair, &["other"], "app=lab");
    let unprotected = || column(&pair.list("b", &["volume", "list", "--unprotected"]), "name");
    assert_eq!(unprotected().len(), 4);
    assert!(
        pair.refusal("a", &["policy", "add", "gold", "--every", "7h", "--keep", "1"])
            .contains("divide a day")
    );
    assert!(
        pair.refusal("a", &["policy", "add", "gold", "--keep", "1", "--time-zone", "Paris"])
            .contains("Europe/Paris")
    );
    pair.list(
        "a",
        &["policy", "add", "gold", "--every", "1min", "--keep", "1", "--consistent", "--window", "1h"],
    );
    let policy =
        pair.list("a", &["policy", "set", "gold", "--at", "2h30", "--on", "Mon-Fri", "--keep", "30"]);
    assert_eq!(
        policy[0]["schedules"][1],
        json!({"every_seconds": 86400, "at": "02:30", "days": "mon,tue,wed,thu,fri", "keep": 30, "protect_seconds": 0})
    );
    pair.list("a", &["snapshot", "create", "label:app=epr@gold-1m-by-hand"]);
    pair.list("a", &["policy", "attach", "gold", "--label", "app=epr"]);
    wait_until("b knows it", || unprotected() == ["demo", "other"]);
    assert_eq!(pair.ask("b", &["volume", "show", "log"])["retention_seconds"], 3600);

    let taken = |volume: &str, every: u64| {
        let listed = pair.list("b", &["snapshot", "list", volume]).into_iter();
        column(
            &Vec::from_iter(
                listed.filter(|schedule| schedule["policy"] == "gold" && schedule["every_seconds"] == every),
            ),
            "name",
        )
    };
    wait_until("the missed snapshots are taken", || {
        taken("data", 86400).len() == 1 && taken("data", 60).len() == 1
    });
    let (nightly, first) = (taken("data", 86400), taken("data", 60));
    // The other node takes over, and recognizes them.
    pair.kill("a");
    wait_until("b serves", || pair.ask("b", &["volume", "show", "data"])["primary"] == "b");
    let is_rotated = || {
        let now = taken("data", 60);
        !now.is_empty() && !now.iter().any(|name| first.contains(name)) && now == taken("log", 60)
    };
    assert!(crate::support::cluster::holds_within(std::time::Duration::from_secs(200), || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        is_rotated()
    }));
    assert_eq!(taken("log", 86400)[0], nightly[0]);
    assert!(
        column(&pair.list("b", &["snapshot", "list", "log"]), "name").contains(&"gold-1m-by-hand".to_owned())
    );
    assert!(pair.refusal("b", &["policy", "detach", "gold", "log"]).contains("by a label"));
    assert!(pair.refusal("b", &["policy", "remove", "gold"]).contains("detach it first"));
    pair.demo.interrupt();
}

#[test]
fn a_failover_is_one_event_and_the_volumes_are_spread_again_afterwards() {
    let pair = Pair::start();
    let names: Vec<String> = (1..12).map(|number| format!("vm{number}")).collect();
    create(&pair, &Vec::from_iter(names.iter().map(String::as_str)), "kind=vm");
    assert_eq!(pair.list("a", &["volume", "set", "label:kind=vm", "--iops", "500"]).len(), 11);
    assert!(pair.refusal("a", &["volume", "move", "vm2", "none", "--to", "a"]).contains("1 of 2"));
    let audit = || pair.list("b", &["event", "list", "--node", "a", "--kind", "audit", "VM11", "iops"]);
    wait_until("b has a copy", || audit().len() == 1);

    pair.kill("a");
    let failovers =
        || pair.list("b", &["event", "list", "--all", "--kind", "volume-taken-over", "--since", "10min"]);
    wait_until("the failover is logged", || !failovers().is_empty());
    assert!(
        failovers()[0]["message"].as_str().unwrap().starts_with("6 volumes: failed over to node b"),
        "{:?}",
        failovers()
    );
    assert_eq!(pair.list("b", &["event", "list", "volume=vm4", "taken-over"]).len(), 1);
    assert!(pair.refusal("b", &["volume", "rebalance"]).contains("two nodes"));
    pair.kill("b");
    pair.restart("b");
    assert_eq!((audit().len(), &audit()[0]["node"]), (1, &json!("a")), "the copy outlasts a restart");

    pair.restart("a");
    let served_by_a =
        || pair.list("a", &["volume", "list"]).iter().filter(|volume| volume["primary"] == "a").count();
    wait_until("all are in sync", || pair.ask("b", &["status"])["health"] == "ok");
    assert_eq!(failovers().len(), 1);
    // A volume stays until its host has a session with the other node.
    let planned = || column(&pair.list("a", &["volume", "rebalance", "--dry-run"]), "volume");
    let first = planned().remove(0);
    pair.list("b", &["access", "allow", &first, "*"]);
    let sessions = [("b", false), ("a", true)].map(|(node, moves)| {
        let settings =
            LoginSettings::normal("iqn.2026-11.io.gemel:host", &format!("iqn.2026-11.io.gemel:demo:{first}"));
        let session = Session::open(pair.portal_of(node), settings).unwrap();
        assert_eq!(planned().contains(&first), moves);
        session
    });
    drop(sessions);
    pair.list("b", &["volume", "rebalance"]);
    assert_eq!(served_by_a(), 6);
    // By itself, a minute after maintenance.
    pair.list("a", &["node", "maintenance", "on", "a"]);
    pair.list("a", &["node", "maintenance", "off", "a"]);
    assert!(crate::support::cluster::holds_within(std::time::Duration::from_secs(150), || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        served_by_a() == 6
    }));
    pair.demo.interrupt();
}

#[test]
fn many_volumes_are_planned_and_changed_together() {
    let pair = Pair::start();
    let names = Vec::from_iter((0..12).map(|number| format!("v{number:02}")));
    create(&pair, &Vec::from_iter(names.iter().map(String::as_str)), "app=old");
    let with = |label| column(&pair.list("b", &["volume", "list", "--label", label]), "name");
    let plans = pair.list("a", &["volume", "delete", "label:app=old", "--dry-run"]);
    assert_eq!((plans.len(), with("app=old")), (2, names.clone()), "one plan for each node");
    pair.list("a", &["volume", "set", "label:app=old", "--label", "app=new"]);
    wait_until("both nodes have the label", || with("app=new") == names);
    pair.list("a", &["volume", "delete", "label:app=new"]);
    wait_until("they are deleted", || with("app=new").is_empty());
}

#[test]
fn a_node_whose_raft_log_has_stopped_does_not_call_a_served_volume_offline() {
    let pair = Pair::start();
    pair.list("b", &["volume", "move", "demo", "--to", "a"]);
    let files = std::fs::read_dir(pair.dir.join("a/state/quorum")).unwrap();
    gemel_site_sim::set_failed(&Vec::from_iter(files.map(|file| file.unwrap().path().display().to_string())));
    pair.gemel("b", &["node", "room", "w", "cellar"]);
    wait_until("b serves", || pair.ask("b", &["volume", "show", "demo"])["primary"] == "b");
    wait_until("b has resynced a", || pair.ask("b", &["volume", "show", "demo"])["state"] == "in-sync");
    for _ in 0..5 {
        std::thread::sleep(std::time::Duration::from_secs(2));
        let status: Value = serde_json::from_slice(&pair.gemel("a", &["status"]).stdout).unwrap();
        let kinds = column(status["attention"].as_array().unwrap(), "kind");
        assert!(
            kinds.contains(&"no-vote".to_owned()) && !kinds.contains(&"not-served".to_owned()),
            "{status}"
        );
    }
    pair.demo.interrupt();
}

#[test]
fn a_command_for_many_volumes_is_one_call_and_goes_on_beside_a_refusal() {
    let pair = Pair::start();
    let names = Vec::from_iter((10..30).map(|number| format!("v{number}")));
    create(&pair, &Vec::from_iter(names.iter().map(String::as_str)), "app=many");
    let audited = |act: &str| {
        let events = pair.list("a", &["event", "list", "--kind", "audit"]);
        column(&events, "message").iter().filter(|message| message.contains(act)).count()
    };
    let host = "iqn.2026-01.org:host";
    for (line, act) in [
        (format!("access allow label:app=many {host}"), "access allow v"),
        ("snapshot window label:app=many 1h".to_owned(), "snapshot window v"),
        ("snapshot schedule label:app=many --every 1h --keep 2".to_owned(), "snapshot schedule v"),
        ("volume home label:app=many b".to_owned(), "volume home v"),
    ] {
        assert_eq!(pair.list("a", &crate::words(&line)).len(), 20, "{line}");
        wait_until("each node's volumes are one call", || audited(act) == 2);
    }
    pair.list("a", &["access", "deny", "v17", host]);
    let refusal = pair.refusal("a", &["access", "deny", "label:app=many", host]);
    assert!(refusal.contains("v17:") && refusal.contains("refused for 1 of 20 volumes"), "{refusal}");
    assert!(pair.list("a", &["access", "list"]).iter().all(|entry| entry["initiator"] != host));
    for line in ["volume delete", "volume undelete", "volume delete", "volume purge"] {
        assert_eq!(pair.list("a", &crate::words(&format!("{line} label:app=many"))).len(), 20, "{line}");
    }
    wait_until("they are purged in one call", || audited("volume purge v") == 1);
    assert_eq!(pair.list("a", &["volume", "list", "--deleted"]), Vec::<Value>::new());
    pair.demo.interrupt();
}
