//! Conformance on a mirrored volume: libiscsi's `iscsi-test-cu` over the primary's path, over the other node's path,
//! whose commands are forwarded, and over both at once, in both orders. The reservation suites run again after the
//! primary has been killed, and once more when it is back and forwards commands.
//!
//! It fails if a test fails, or if a test is skipped that `crates/testing/counterparts/src/skips.txt` does not list for 512e
//! volumes. Tests that need two paths may be skipped in runs with one path. As in `tests/system/conformance.rs`,
//! GetLBAStatus.UnmapSingle is left out and the Sanitize suite runs test by test.

use std::process::Stdio;

use crate::support::conformance as report;
use crate::support::conformance::{Outcome, TestResult, parse};
use crate::support::node;
use crate::support::pair::Pair;
use crate::support::service::{errors, wait_until};

/// By volume: the nodes that the tool is given paths to.
const RUNS: [(&str, &[&str]); 4] =
    [("serving", &["a"]), ("forwarded", &["b"]), ("both", &["a", "b"]), ("reverse", &["b", "a"])];

/// The volumes that are LUN 7 of a group's target. The others have their own.
const SHARED: [&str; 2] = ["forwarded", "reverse"];
const INITIATORS: &str = "iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-test,iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-test-2";

/// Hanging is a failure too.
const TIME_LIMIT_S: &str = "1100";

/// Suites whose tests leave state behind that would break the next test.
const TEST_BY_TEST: [&str; 2] = ["Sanitize", "GetLBAStatus"];
/// Name prefixes of the reservation suites.
const RESERVATIONS: [&str; 4] = ["Prin", "Prout", "Reserve", "MultipathIO"];

#[test]
fn every_test_passes_over_both_paths_without_sanitize() {
    // The tool sends most commands by its first path, so these two runs cover the serving and the forwarding node.
    run_on_a_pair(&RUNS[2..], |suite| suite != "Sanitize");
}

#[test]
#[ignore = "the Sanitize suite sleeps for minutes; make test-full runs it"]
fn every_test_passes_on_either_path_and_over_both() {
    run_on_a_pair(&RUNS, |_| true);
}

fn run_on_a_pair(runs: &[(&str, &[&str])], is_wanted: fn(&str) -> bool) {
    // SANITIZE fills all volumes at the same time, and must not trigger a pool space warning to hosts. A stall of the disk
    // under all three members would put the paths in transition: hosts retry such a command, but the tool does not.
    let pair = Pair::start_in_memory(&["--disk-size", "128M"]);
    for node in ["a", "b"] {
        // The tool sleeps for a minute without answering pings.
        pair.reconfigure(node, "[iscsi]", "[iscsi]\nkeepalive_interval_s = 300");
        wait_until("it is back", || ["a", "b"].iter().all(|node| pair.voters(node).len() == 3));
    }
    // The tool does not repeat a command that meets a move.
    pair.list("a", &["cluster", "set", "--rebalance", "off"]);
    for (volume, _) in RUNS {
        let created = pair.gemel("a", &["volume", "create", volume, "--size", "32M", "--primary", "a"]);
        assert!(created.status.success(), "{}", errors(&created));
        if SHARED.contains(&volume) {
            pair.list("a", &["access", "group", "change", volume, "--add", INITIATORS]);
            pair.list("a", &["access", "allow", volume, &format!("group:{volume}"), "--lun", "7"]);
        } else {
            pair.list("a", &["access", "allow", volume, "*"]);
        }
        wait_until("it is in sync", || pair.ask("b", &["volume", "show", volume])["state"] == "in-sync");
        assert_eq!(pair.ask("b", &["volume", "show", volume])["primary"], "a");
    }
    let names = pair.dir.join("tests");
    std::fs::write(&names, selection(is_wanted)).unwrap();
    let family = pair.dir.join("reservations");
    std::fs::write(&family, selection(|suite| RESERVATIONS.iter().any(|name| suite.starts_with(name))))
        .unwrap();
    let (names, family) = (names.to_str().unwrap(), family.to_str().unwrap());
    let mut problems = run_at_once(&pair, "", names, runs);
    // Across a failover.
    pair.kill("a");
    let is_on_b = |volume: &str| pair.ask("b", &["volume", "show", volume])["primary"] == "b";
    wait_until("b serves", || RUNS.iter().all(|(volume, _)| is_on_b(volume)));
    problems.extend(run("both, a is dead", family, &[url(&pair, "b", "both")]));
    pair.restart("a");
    for (volume, _) in RUNS {
        wait_until("it is in sync", || pair.ask("b", &["volume", "show", volume])["state"] == "in-sync");
    }
    // MultipathIO.CompareAndWrite clears 256 blocks and uses 257, so it runs once on a volume.
    let runs: [(&str, &[&str]); 3] = [("both", &["a"]), ("serving", &["b", "a"]), ("forwarded", &["a", "b"])];
    problems.extend(run_at_once(&pair, ", served by b", family, &runs));
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
    pair.demo.interrupt();
}

/// Runs `tests` on each of these volumes at the same time, over paths to the nodes that are named with it.
fn run_at_once(pair: &Pair, when: &str, tests: &str, runs: &[(&str, &[&str])]) -> Vec<String> {
    std::thread::scope(|scope| {
        let start = |(volume, nodes): &(&str, &[&str])| {
            let urls: Vec<String> = nodes.iter().map(|node| url(pair, node, volume)).collect();
            let title = format!("{volume}{when}, over {nodes:?}");
            scope.spawn(move || run(&title, tests, &urls))
        };
        let running: Vec<_> = runs.iter().map(start).collect();
        running.into_iter().flat_map(|run| run.join().unwrap()).collect()
    })
}

fn url(pair: &Pair, node: &str, volume: &str) -> String {
    let entry = pair.ask(node, &["access", "list", volume]);
    format!("iscsi://{}/{}/{}", pair.portal_of(node), entry["target"].as_str().unwrap(), entry["lun"])
}

/// The `wanted` suites, one per line, so that each gets its own sessions. Some suites are listed test by test.
fn selection(wanted: impl Fn(&str) -> bool) -> String {
    let listing = node::bounded("iscsi-test-cu", "10").arg("-l").output().unwrap();
    let listing = String::from_utf8_lossy(&listing.stdout).into_owned();
    let mut selected = String::new();
    for name in listing.lines().filter_map(|line| line.strip_prefix("ALL.")) {
        let is_meant = match name.split_once('.') {
            None => !TEST_BY_TEST.contains(&name) && wanted(name),
            Some((suite, test)) => TEST_BY_TEST.contains(&suite) && test != "UnmapSingle" && wanted(suite),
        };
        if is_meant {
            selected += &format!("ALL.{name}\n");
        }
    }
    assert!(!selected.is_empty(), "iscsi-test-cu is missing: Debian package libiscsi-bin");
    selected
}

fn results_of(volume: &str, tests: &str, urls: &[String]) -> Vec<TestResult> {
    let output = node::bounded("iscsi-test-cu", TIME_LIMIT_S)
        .args(["--dataloss", "--allow-sanitize", "-V", "-t", tests])
        .args(urls)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    parse(&text).unwrap_or_else(|error| {
        panic!(
            "on {volume}: {error}: {}:\n{}",
            output.status,
            text.lines().rev().take(50).collect::<Vec<_>>().join("\n")
        )
    })
}

/// Runs tests of the tool. Returns the failures and the unexpected skips.
fn run(volume: &str, tests: &str, urls: &[String]) -> Vec<String> {
    let results = results_of(volume, tests, urls);
    let failed = |result: &TestResult| result.outcome == Outcome::Failed;
    let is_expected = |result: &TestResult| {
        let wants_two_paths = result.name.starts_with("MultipathIO.") && urls.len() == 1;
        result.skips.is_empty() || wants_two_paths || report::is_listed(&result.name, "512e")
    };
    let skipped = results.iter().filter(|result| !result.skips.is_empty()).count();
    let failures = results.iter().filter(|result| failed(result)).count();
    println!("{volume}: {} tests, {skipped} skipped in part or whole, {failures} failed", results.len());
    let problems = results.iter().filter_map(|result| match (failed(result), is_expected(result)) {
        (true, _) => Some(format!("failed on {volume}: {}:\n{}", result.name, result.details)),
        (false, false) => Some(format!("skipped on {volume}: {}: {:?}", result.name, result.skips)),
        (false, true) => None,
    });
    problems.collect()
}
