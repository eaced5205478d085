//! `check-config`, and `gemel cluster upgrade` with real restart commands.

use std::process::Command;

use crate::support::pair::Pair;
use crate::support::programs;
use crate::support::service::{errors, finish, wait_until};

#[test]
fn a_pair_is_checked_and_restarted_member_by_member() {
    let pair = Pair::start();
    for (name, node) in [("x", "b"), ("y", "a")] {
        pair.list("a", &["volume", "create", name, "--size", "4M", "--primary", node]);
    }
    let check = |program: &str, file: &str| {
        let mut command = Command::new(program);
        command.args(["check-config", "--config"]).arg(pair.dir.join(file));
        let output = finish(command);
        (
            output.status.code().unwrap(),
            String::from_utf8_lossy(&output.stdout).into_owned() + &errors(&output),
        )
    };
    let text = std::fs::read_to_string(pair.dir.join("a/gemeld.toml")).unwrap();
    let node = |line: &str| {
        std::fs::write(pair.dir.join("a/new.toml"), text.replace("[iscsi]", &format!("[iscsi]\n{line}")))
            .unwrap();
        check(programs::gemeld(), "a/new.toml")
    };
    assert!(matches!(node(""), (0, said) if !said.contains("warning")));
    assert!(
        matches!(node("require_chap = true"), (0, said) if said.contains("iscsi.require_chap is true here, and false on node b"))
    );
    assert!(matches!(node("require_chapp = true"), (1, said) if said.contains("require_chapp")));
    for (from, to, why) in [
        ("node = \"a\"", "node = \"c\"", "not that of member c"),
        ("cluster = \"demo\"", "cluster = \"x\"", "on node b"),
    ] {
        std::fs::write(pair.dir.join("a/new.toml"), text.replace(from, to)).unwrap();
        let (code, said) = check(programs::gemeld(), "a/new.toml");
        assert!(code == 1 && said.contains(why), "{code}: {said}");
    }
    assert_eq!(["w/witness.toml", "a/gemeld.toml"].map(|file| check(programs::witness(), file).0), [0, 1]);

    let (gemel, dir) = (programs::gemel(), pair.dir.display());
    let stop = format!(
        "pid=$(cat '{dir}'/{{node}}/*.pid); kill $pid; while grep -qs . /proc/$pid/cmdline; do sleep 0.1; done"
    );
    let restart = format!("{stop}; '{gemel}' demo restart {{node}} --dir '{dir}'");
    let upgrade = |node: &str, more: &[&str]| {
        pair.gemel(
            "a",
            &[&["cluster", "upgrade", "--restart", node, "--restart-witness", &restart], more].concat(),
        )
    };
    let pids = || ["w", "b", "a"].map(|member| pair.pid(member));
    let before = pids();
    assert!(errors(&upgrade(&restart, &[])).contains("stopped at witness w: it runs version"));
    wait_until("it is healthy", || pair.ask("a", &["status"])["health"] == "ok");
    assert!(errors(&upgrade("false", &["--same-version"])).contains("gemel node maintenance off b"));
    assert!(errors(&upgrade(&restart, &["--same-version"])).contains("nothing was done"));
    assert_eq!(pids()[1..], before[1..]);
    pair.list("a", &["node", "maintenance", "off", "b"]);
    let done = upgrade(&restart, &["--same-version"]);
    assert!(done.status.success(), "{}", errors(&done));
    assert!(pids().iter().all(|pid| !before.contains(pid)) && pair.ask("b", &["status"])["health"] == "ok");
    pair.demo.interrupt();
}
