//! Operating a pair: maintenance, shutdown, the status of data at risk, and forcing a primary as the last resort.

use serde_json::Value;

use crate::support::pair;
use crate::support::pair::Pair;
use crate::support::service::{errors, wait_until};

fn demo_volume(pair: &Pair, asked: &str) -> Value {
    pair.ask(asked, &["volume", "show", "demo"])
}

fn is_served_by(pair: &Pair, node: &str, asked: &str) -> bool {
    let volume = demo_volume(pair, asked);
    volume["primary"] == node && volume["state"] != "offline"
}

fn is_in_sync(pair: &Pair, asked: &str) -> bool {
    demo_volume(pair, asked)["state"] == "in-sync"
}

/// The active alerts in the status, without the notice that no one is alerted, and its exit code.
fn attention(pair: &Pair, asked: &str) -> (String, Option<i32>) {
    let output = pair.gemel(asked, &["status"]);
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    let items = status["attention"].as_array().unwrap().iter();
    let text = items.map(|item| format!("{} -> {}\n", item["message"], item["action"])).collect();
    (text, output.status.code())
}

fn events(pair: &Pair, asked: &str) -> String {
    let output = pair.gemel(asked, &["event", "list"]);
    String::from_utf8(output.stdout).unwrap()
}

fn refused(pair: &Pair, asked: &str, arguments: &[&str]) -> String {
    let output = pair.gemel(asked, arguments);
    assert!(!output.status.success(), "{arguments:?} is not refused");
    errors(&output)
}

fn succeed(pair: &Pair, asked: &str, arguments: &[&str]) {
    let output = pair.gemel(asked, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", errors(&output));
}

#[test]
fn a_node_enters_and_leaves_maintenance() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || is_in_sync(&pair, "a") && is_served_by(&pair, "a", "a"));
    let status = pair.ask("a", &["status"]);
    assert!(
        status["summary"].as_str().unwrap().contains("Service continues if either node or the witness fails"),
        "{status}"
    );
    // The command works from the other node, through the control state.
    let shown = pair.ask("b", &["node", "maintenance", "on", "a"]);
    assert!(shown["state"] == "maintenance" && shown["engine"] == status["nodes"][0]["engine"], "{shown}");
    wait_until("b serves", || is_served_by(&pair, "b", "b"));
    let (text, code) = attention(&pair, "b");
    assert!(text.contains("node a is in maintenance") && code == Some(0), "{text} {code:?}");
    let reason = demo_volume(&pair, "b")["reason"].as_str().unwrap().to_owned();
    assert_eq!(reason, "node a is in maintenance");
    assert!(events(&pair, "b").contains("volume demo: moved to node b: node a is in maintenance"));
    assert!(refused(&pair, "b", &["volume", "move", "demo", "--to", "a"]).contains("is in maintenance"));
    succeed(&pair, "b", &["volume", "create", "new", "--size", "16M"]);
    assert_eq!(pair.ask("b", &["volume", "show", "new"])["primary"], "b");
    succeed(&pair, "a", &["node", "maintenance", "off"]);
    assert_eq!(attention(&pair, "a"), (String::new(), Some(0)));
    succeed(&pair, "a", &["volume", "home", "demo", "a"]);
    assert_eq!(demo_volume(&pair, "a")["home"], "a");
    succeed(&pair, "a", &["volume", "home", "demo", "none"]);
    assert!(refused(&pair, "a", &["volume", "home", "demo", "c"]).contains("there is no node c"));
    succeed(&pair, "b", &["node", "room", "a", "Building A"]);
    succeed(&pair, "a", &["node", "room", "w", "Porter's lodge"]);
    let status = pair.ask("a", &["status"]);
    let rooms = [&status["nodes"][0]["room"], &status["nodes"][1]["room"], &status["witness"]["room"]];
    assert_eq!(rooms, ["Building A", "", "Porter's lodge"]);
    succeed(&pair, "a", &["node", "room", "a", ""]);
    assert_eq!(pair.ask("a", &["status"])["nodes"][0]["room"], "");
    assert!(
        refused(&pair, "a", &["node", "room", "c", "attic"]).contains("there is no node or witness named c")
    );
    assert!(refused(&pair, "a", &["node", "room", "b", "at\ntic"]).contains("text on one line"));
    succeed(&pair, "a", &["cluster", "set", "--resync-limit", "200M"]);
    let cluster = pair.ask("b", &["cluster", "show"]);
    assert_eq!(cluster["resync_limit_bytes_per_second"], 200 << 20);
    // The only remaining node serves even in maintenance, and the status does not say that it can be shut down.
    succeed(&pair, "a", &["node", "maintenance", "on", "b"]);
    pair.kill("a");
    wait_until("b still serves", || is_served_by(&pair, "b", "b"));
    let (text, _) = attention(&pair, "b");
    assert!(text.contains("node b is in maintenance but still serves mirrored volumes"), "{text}");
    pair.demo.interrupt();
}

#[test]
fn a_volume_whose_only_current_replica_is_lost_stays_offline_until_forced() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || is_in_sync(&pair, "a") && is_served_by(&pair, "a", "a"));
    let stopped = pair.pid("b");
    succeed(&pair, "b", &["node", "shutdown"]);
    wait_until("b has stopped", || !pair::is_running(stopped));
    wait_until("a runs solo", || demo_volume(&pair, "a")["state"] == "solo");
    let (text, code) = attention(&pair, "a");
    assert!(text.contains("only node a has up-to-date data; node b is unreachable"), "{text}");
    assert!(text.contains("Do not shut down node a") && code == Some(1), "{text} {code:?}");
    assert!(
        events(&pair, "a").contains("mirroring suspended on node a: node b has stopped"),
        "{}",
        events(&pair, "a")
    );
    let refusal = refused(&pair, "a", &["node", "shutdown"]);
    assert!(refusal.contains("has the only up-to-date copy of volume demo"), "{refusal}");
    let refusal = refused(&pair, "a", &["node", "maintenance", "on"]);
    assert!(refusal.contains("wait until both nodes are in sync"), "{refusal}");
    succeed(&pair, "a", &["volume", "home", "demo", "a"]);
    assert!(refused(&pair, "a", &["volume", "move", "demo", "--to", "b"]).contains("not in sync"));
    assert_eq!(demo_volume(&pair, "a")["home"], "a");
    succeed(&pair, "a", &["volume", "home", "demo", "none"]);

    // Node a is lost, and b comes back, possibly without some acknowledged writes.
    pair.kill("a");
    pair.restart("b");
    wait_until("b names the node that must come back", || {
        let (text, code) = attention(&pair, "b");
        text.contains("only node a has all acknowledged writes, and it is unreachable")
            && text.contains("gemel force primary demo --on b")
            && code == Some(2)
    });
    let refusal = refused(&pair, "b", &["force", "primary", "demo", "--on", "b", "--confirm", "dem"]);
    assert!(refusal.contains("the name does not match"), "{refusal}");
    assert!(!is_served_by(&pair, "b", "b"));
    let alerts = pair.ask("b", &["status"])["attention"].clone();
    let gives_reason = |item: &Value| {
        // Node b was down when this was decided.
        item["kind"] == "not-served" && item["why"].to_string().contains("mirroring suspended on node a")
    };
    assert!(alerts.as_array().unwrap().iter().any(gives_reason), "{alerts}");
    succeed(&pair, "b", &["force", "primary", "demo", "--on", "b", "--confirm", "demo"]);
    wait_until("b serves", || is_served_by(&pair, "b", "b"));
    assert!(events(&pair, "b").contains("volume-forced"));

    // Node a resyncs from b automatically.
    pair.restart("a");
    wait_until("both are in sync again", || is_in_sync(&pair, "b"));
    wait_until("the status is ok", || {
        let (alerts, code) = attention(&pair, "b");
        print!("{alerts}");
        code == Some(0)
    });
    let refusal = refused(&pair, "b", &["force", "primary", "demo", "--on", "b", "--confirm", "demo"]);
    assert!(refusal.contains("this node has all acknowledged writes"), "{refusal}");
    pair.demo.interrupt();
}

#[test]
fn either_node_can_start_after_a_cluster_shutdown() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || is_in_sync(&pair, "a") && is_served_by(&pair, "a", "a"));
    let refusal = {
        // The shutdown is refused while b is down, and changes nothing.
        let stopped = pair.pid("b");
        succeed(&pair, "b", &["node", "shutdown"]);
        wait_until("b has stopped", || !pair::is_running(stopped));
        wait_until("a runs solo", || demo_volume(&pair, "a")["state"] == "solo");
        refused(&pair, "a", &["cluster", "shutdown"])
    };
    assert!(refusal.contains("node b is unreachable: bring it back online first"), "{refusal}");
    assert!(is_served_by(&pair, "a", "a"));
    pair.restart("b");
    wait_until("both are in sync again", || is_in_sync(&pair, "a"));

    let nodes = [pair.pid("a"), pair.pid("b")];
    let stopped = pair.ask("b", &["cluster", "shutdown"]);
    assert_eq!(stopped["on_both"][0], "demo", "{stopped}");
    assert_eq!((stopped["nodes"].as_array().unwrap().len(), &stopped["alone"][0]), (2, &Value::Null));
    wait_until("both have stopped", || nodes.iter().all(|pid| !pair::is_running(*pid)));

    // Either node can start the volume, even the former replica. The other node then resyncs.
    pair.restart("b");
    wait_until("b serves", || is_served_by(&pair, "b", "b"));
    wait_until("b runs solo", || demo_volume(&pair, "b")["state"] == "solo");
    let (text, _) = attention(&pair, "b");
    assert!(text.contains("volume demo: started on node b after a planned shutdown"), "{text}");
    let logged = events(&pair, "b");
    assert!(logged.contains("restarted on node b: node b is back after a clean shutdown"), "{logged}");
    pair.restart("a");
    wait_until("both are in sync again", || is_in_sync(&pair, "b"));
    pair.demo.interrupt();
}
