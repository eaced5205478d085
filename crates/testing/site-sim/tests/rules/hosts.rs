//! What a pair knows of its hosts: their paths, their load and their reservations.

use gemel_iscsi::initiator::{Command, Event, LoginSettings};
use gemel_iscsi::pdu::TaskManagementFunction;
use serde_json::{Value, json};

use crate::support::guest::{CONFLICT, Guest};
use crate::support::initiator::{Session, TIME_LIMIT};
use crate::support::node::{Node, NodeSettings};
use crate::support::pair::Pair;
use crate::support::service::{errors, wait_until};

const BOTH: &str = "iqn.2026-01.org:both";
const ONE: &str = "iqn.2026-01.org:one";
const RESERVE_6: u8 = 0x16;

fn single_path_alerts(pair: &Pair, node: &str) -> Vec<Value> {
    let status = pair.ask(node, &["status"]);
    let alerts =
        status["attention"].as_array().unwrap().iter().filter(|alert| alert["kind"] == "single-path");
    alerts.map(|alert| alert["about"].clone()).collect()
}

#[test]
fn a_host_with_one_path_is_named_before_its_node_stops() {
    let pair = Pair::start();
    let _both = ["a", "b"].map(|node| Guest::open(&pair, BOTH, "demo", node));
    let _one = Guest::open(&pair, ONE, "demo", "b");
    for node in ["a", "b"] {
        let hosts = pair.list(node, &["host", "list"]);
        let paths = |host: &Value| {
            json!([host["initiator"], host["volumes"], host["nodes"][0]["paths"], host["nodes"][1]["paths"]])
        };
        let expected = [json!([BOTH, ["demo"], 1, 1]), json!([ONE, ["demo"], 0, 1])];
        assert_eq!(hosts.iter().map(paths).collect::<Vec<_>>(), expected);
        assert!(
            hosts[0]["since_ms"].as_u64() > Some(0)
                && hosts[0]["chap"] == false
                && hosts[0]["addresses"][0].is_string()
        );
        wait_until("there is an alert", || single_path_alerts(&pair, node) == [ONE]);
    }
    assert!(pair.ask("a", &["status"])["summary"].as_str().unwrap().contains(ONE));
    pair.list("a", &["host", "acknowledge", ONE]);
    wait_until("it is acknowledged", || single_path_alerts(&pair, "b").is_empty());
    pair.list("a", &["host", "acknowledge", ONE, "--undo"]);
    wait_until("the alert is back", || single_path_alerts(&pair, "b") == [ONE]);

    // A script is warned, and not blocked.
    let entered = pair.gemel("a", &["node", "maintenance", "on", "b"]);
    let warning = errors(&entered);
    assert!(entered.status.success() && warning.contains(ONE) && !warning.contains(BOTH), "{warning}");
    pair.kill("b");
    let survivor = || pair.ask("a", &["status"])["nodes"][0].clone();
    wait_until("the survivor is not safe to stop", || {
        let node = survivor();
        node["stop_warning"].as_str().unwrap().contains("only node")
            && node["last_path_hosts"] == json!([BOTH])
    });
    assert!(errors(&pair.gemel("a", &["host", "list"])).contains("sessions of node b are unknown"));
    pair.demo.interrupt();
}

#[test]
fn top_shows_which_volume_and_host_make_the_load() {
    let pair = Pair::start();
    pair.list("a", &["volume", "create", "busy", "--size", "16M", "--primary", "a"]);
    pair.list("a", &["access", "allow", "busy", ONE]);
    // Through the node that forwards: each command must count once.
    let mut busy = Guest::open(&pair, ONE, "busy", "b");
    let mut quiet = Guest::open(&pair, BOTH, "demo", "a");
    pair.list("a", &["host", "add", "one", ONE]);
    (0..40).for_each(|block| assert!(busy.write(block, 1).is_good()));
    (0..3).for_each(|block| assert_eq!(quiet.read(block), 0));
    for node in ["a", "b"] {
        let counts = |arguments: &[&str], list: &str| {
            let load = pair.ask(node, &[&["top", "--last", "5m"], arguments].concat());
            load[list]
                .as_array()
                .unwrap()
                .iter()
                .map(|row| json!([row["name"], row["reads"], row["writes"]]))
                .collect::<Value>()
        };
        wait_until("all is counted", || counts(&[], "volumes") == json!([["busy", 0, 40], ["demo", 3, 0]]));
        assert_eq!(counts(&[], "hosts"), json!([[ONE, 0, 40], [BOTH, 3, 0]]));
        assert_eq!(counts(&["--volume", "demo"], "hosts"), json!([[BOTH, 3, 0]]));
        for host in [ONE, "host:one", "one"] {
            assert_eq!(counts(&["--host", host], "hosts"), json!([[ONE, 0, 40]]), "{host}");
        }
    }
    let load = pair.ask("a", &["top", "--last", "5m"]);
    assert!(
        load["total"]["write_latency_us"].as_u64() > Some(0) && load["series"].as_array().unwrap().len() > 4
    );
    pair.demo.interrupt();
}

#[test]
fn a_stuck_reservation_is_listed_and_cleared() {
    let pair = Pair::start();
    let primary = pair.ask("a", &["volume", "show", "demo"])["primary"].as_str().unwrap().to_owned();
    let secondary = if primary == "a" { "b" } else { "a" };
    Guest::open(&pair, ONE, "demo", &primary).reserve(0xabc);
    let mut fenced = Guest::open(&pair, BOTH, "demo", secondary);
    assert_eq!(fenced.write(0, 1).status, CONFLICT);
    let listed = pair.ask(secondary, &["reservation", "list"]);
    assert_eq!((&listed["volume"], &listed["holders"]), (&json!("demo"), &json!([ONE])));
    assert!(listed["registrations"][0]["key"].as_str().unwrap().ends_with("abc"), "{listed}");
    let plan = pair.ask(secondary, &["reservation", "clear", "demo", "--dry-run"]).to_string();
    assert!(plan.contains("fenced host"), "{plan}");
    pair.list(secondary, &["reservation", "clear", "demo"]);
    assert!(fenced.write(0, 1).is_good());
    // It does not come back with a failover.
    pair.kill(&primary);
    assert!(Guest::open(&pair, BOTH, "demo", secondary).write(0, 2).is_good());
    assert_eq!(pair.list(secondary, &["reservation", "list"]), [] as [Value; 0]);
    pair.demo.interrupt();
}

#[test]
fn the_resets_of_a_read_only_host_leave_other_hosts_alone() {
    use TaskManagementFunction::{ClearTaskSet, LogicalUnitReset, TargetColdReset, TargetWarmReset};
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), NodeSettings::default());
    let target = node.create_volume("data", "8M");
    node.administer(&["access", "allow", "data", ONE, "--read-only"]);
    let [mut reader, mut holder, mut other] = [ONE, BOTH, "iqn.2026-01.org:other"].map(|name| {
        let mut session = Session::open(node.portals[0], LoginSettings::normal(name, &target)).unwrap();
        wait_until("it has no unit attention", || session.read(0, 0, 1).unwrap().is_good());
        session
    });
    assert!(holder.execute(Command::new(&[RESERVE_6, 0, 0, 0, 0, 0])).unwrap().is_good());
    for function in [ClearTaskSet, LogicalUnitReset, TargetWarmReset, TargetColdReset] {
        reader.connection.manage_tasks(function, [0; 8], None);
        assert!(matches!(reader.next_event_within(TIME_LIMIT).unwrap(), Event::TaskManagement { .. }));
        assert_eq!(other.read(0, 0, 1).unwrap().status, CONFLICT, "{function:?}");
        assert!(holder.read(0, 0, 1).unwrap().is_good(), "{function:?}");
    }
}
