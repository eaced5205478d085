//! A failover drill on a real pair: it moves volumes, drains and kills nodes, and reports what a host noticed. On a
//! cluster that is set up as in the guide, it needs only the nodes' addresses, and leaves nothing behind.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use crate::support::demo;
use crate::support::pair::Pair;
use crate::support::ports;
use crate::support::service::{errors, wait_until};
use crate::support::site::{Site, succeed, token_of};

fn drill(pair: &Pair, arguments: &[&str]) -> std::process::Output {
    let port = pair.portal.port() + 1;
    let mut command = Command::new("timeout");
    command.args(["--signal", "KILL", "240", env!("CARGO_BIN_EXE_gemel")]);
    command
        .args(["--cluster", &format!("127.0.0.1:{port},127.0.0.2:{port}"), "--json", "drill"])
        .args(arguments);
    command.stdin(Stdio::null()).output().unwrap()
}

#[test]
fn a_drill_moves_drains_and_kills_and_says_what_a_host_noticed() {
    let pair = Pair::start();
    pair.wait_until_healthy();
    let (dir, report) = (pair.dir.display().to_string(), pair.dir.join("drill.md"));
    let kill = format!("kill -9 $(cat {dir}/{{node}}/gemeld.pid)");
    let start = format!("{} demo restart {{node}} --dir {dir}", env!("CARGO_BIN_EXE_gemel"));
    let report_file = report.display().to_string();
    // Like systemctl, it returns when the process has exited.
    let stop = format!(
        "pid=$(cat {dir}/{{node}}/gemeld.pid); kill $pid; \
         while grep -q '^State:.[RSD]' /proc/$pid/status 2>/dev/null; do sleep 0.05; done"
    );
    let commands = ["--stop", &stop, "--kill", &kill, "--start", &start];
    let output = drill(&pair, &[&["--moves", "2", "--report", &report_file][..], &commands].concat());
    assert!(output.status.success(), "{}", errors(&output));
    let made: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let acts = made["acts"].as_array().unwrap();
    assert_eq!(acts.len(), 8, "{made}");
    for what in ["node a stopped in order, and started again", "node b killed, and started again"] {
        assert!(acts.iter().any(|act| act["what"] == what), "{what}: {made}");
    }
    assert!(made["wrong"] == 0 && made["operations"].as_u64() > Some(200), "{made}");
    let text = std::fs::read_to_string(&report).unwrap();
    assert!(text.contains("**Passed.**") && text.contains("VMware ESX"), "{text}");
    let left = pair.gemel("a", &["volume", "list"]).stdout;
    assert!(!String::from_utf8(left).unwrap().contains("drill-"), "its volume is gone");

    // A drill does not start on a degraded cluster.
    pair.kill("w");
    wait_until("the status is degraded", || pair.gemel("a", &["status"]).status.code() == Some(1));
    let refused = drill(&pair, &["--only-moves"]);
    assert!(
        !refused.status.success() && errors(&refused).contains("the cluster is not healthy: witness w"),
        "{}",
        errors(&refused)
    );
    pair.demo.interrupt();
}

/// A cluster whose nodes listen on all addresses, as by default, but each on its own port. Hosts must use CHAP.
fn as_installed() -> Site {
    let mut site = Site::new();
    let made = site.init();
    let begin = |site: &mut Site, node: &str| {
        let path = site.file(node, "gemeld.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        let named = format!("portals = [\"{}:3260\"]", site.address(node));
        assert!(text.contains(&named), "{text}");
        let [iscsi, nvme] = [(); 2].map(|()| format!("portals = [\"[::]:{}\"]", ports::free_port()));
        let text = text.replace(&named, &format!("{iscsi}\nrequire_chap = true"));
        std::fs::write(&path, format!("{text}\n[nvme]\n{nvme}\n")).unwrap();
        site.start(node);
    };
    begin(&mut site, "a");
    site.wait_for("a");
    for machine in ["b", "w"] {
        succeed(site.join(machine, &token_of(&made, machine), machine == "w"));
    }
    site.format("b");
    begin(&mut site, "b");
    site.start("w");
    site.wait_until_all_vote();
    site
}

#[test]
fn a_drill_finds_the_portals_uses_chap_and_leaves_nothing_behind() {
    let site = as_installed();
    wait_until("it is healthy", || site.gemel("a", &["status"]).status.success());
    // With both nodes' addresses, and with only one: that node knows the address of the other.
    for (nodes, protocol) in [("a,b", "iscsi"), ("b", "iscsi"), ("b", "nvme")] {
        let drill = ["--json", "drill", "--moves", "2", "--only-moves", "--protocol", protocol];
        let drilled = succeed(site.administer(nodes, &drill));
        let made: serde_json::Value = serde_json::from_str(&drilled).unwrap();
        assert_eq!(made["acts"].as_array().unwrap().len(), 2, "{made}");
    }

    // Interrupted in the middle, as by Ctrl-C.
    let addresses = ["a", "b"].map(|node| site.address(node)).join(",");
    let mut command = Command::new(env!("CARGO_BIN_EXE_gemel"));
    command.args(["--cluster", &addresses, "--identity"]).arg(site.file("a", "admin.pem"));
    command.args(["drill", "--moves", "1000"]).stdin(Stdio::null()).stdout(Stdio::null());
    let mut drill = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(drill.stderr.take().unwrap());
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();
    assert!(line.contains("volume moved"), "{line}");
    demo::signal("-INT", drill.id());
    stderr.read_to_string(&mut line).unwrap();
    assert!(!drill.wait().unwrap().success() && line.contains("was interrupted"), "{line}");
    assert!(!line.contains("could not clean up"), "{line}");

    let volumes = succeed(site.gemel("a", &["volume", "list", "--json"]));
    assert!(!volumes.contains("drill-"), "{volumes}");
    let events = succeed(site.gemel("a", &["event", "list", "--all"]));
    assert_eq!(["chap-set", "chap-cleared"].map(|kind| events.matches(kind).count()), [4, 4], "{events}");
}
