//! An exhaustive model check of the mirror and quorum protocol.
//!
//! The model has two nodes, a witness, two blocks, leases with drifting clocks, and crashes. Messages and proposals may
//! be lost, delayed, duplicated and reordered. The rules are those of docs/internals/protocol.md. The tests check that the
//! invariants hold in small scopes and that breaking any rule is detected. `make model` runs the large scopes.

#![cfg(test)]

mod explorer;
mod invariants;
mod mutants;
mod oracle;
mod paths;
mod rules;
mod state;

use std::time::Instant;

use explorer::{Report, explore};
use mutants::{BEHIND, CACHED, LOSING, Mutant, SMALL};
use rules::{Action, Protocol, Scope};

#[test]
fn the_rules_hold_with_one_block_and_all_operator_actions() {
    holds("one block, plans, force", Scope { has_plans: true, forces: 1, ..SMALL }, &["moved", "forced"]);
}

#[test]
fn the_rules_hold_with_two_blocks() {
    let scope = Scope { blocks: 2, ..SMALL };
    holds("two blocks, one write", Scope { writes: 1, ..scope }, &["settled after a restart"]);
    holds("two blocks, no crash", Scope { crashes: 0, ..scope }, &["A has rejoined B"]);
}

#[test]
fn the_rules_hold_with_clocks_that_drift() {
    let scope = Scope { is_clocked: true, writes: 1, ..SMALL };
    holds("clocks", scope, &["B holds a lease"]);
    holds("clocks, plans", Scope { has_plans: true, proposals: 2, crashes: 0, ..scope }, &["moved"]);
}

#[test]
fn the_rules_hold_when_both_rooms_die() {
    let scope = Scope { crashes: 2, epochs: 4, writes: 1, ..SMALL };
    holds("two crashes", scope, &["both rooms down", "settled after a restart"]);
}

#[test]
fn the_rules_hold_when_disks_lose_what_they_confirmed() {
    let met = ["a loss was detected", "yielded", "resynced after a loss"];
    holds("losses", Scope { epochs: 4, writes: 1, ..LOSING }, &met);
    holds("losses, two crashes", Scope { crashes: 2, writes: 1, ..LOSING }, &met[..2]);
    holds("losses, two blocks", Scope { blocks: 2, writes: 1, ..LOSING }, &met[..2]);
}

#[test]
fn the_longer_chain_wins_after_a_power_cut() {
    let met = ["yielded after a lost tail"];
    holds("lost tails", CACHED, &met);
    holds("lost tails, two crashes", Scope { crashes: 2, writes: 1, ..CACHED }, &met);
    holds("lost tails, plans", Scope { has_plans: true, writes: 1, epochs: 4, ..CACHED }, &met);
    let report = run("ShorterChainWins", CACHED, Some(Mutant::ShorterChainWins), false, MAX_STATES);
    assert_eq!(report.violation.map(|violation| violation.invariant), Some("I27"));
}

#[test]
fn the_rules_hold_when_a_node_restarts_with_an_old_view() {
    let met = ["a restart with an old view"];
    holds("old views", BEHIND, &met);
    holds("old views, plans", Scope { has_plans: true, proposals: 2, writes: 1, ..BEHIND }, &met);
}

#[test]
#[ignore = "takes minutes; make mutants runs it"]
fn every_broken_rule_is_caught() {
    for (mutant, expected, scope) in mutants::ALL {
        let report = run(&format!("{mutant:?}"), *scope, Some(*mutant), false, MAX_STATES);
        let found = report.violation.map(|violation| violation.invariant);
        assert_eq!(found, Some(*expected), "{mutant:?}");
    }
}

/// Run by `make model`. Takes about ten minutes and 4 GiB.
#[test]
#[ignore = "takes ten minutes; make model runs it"]
fn the_rules_hold_in_large_scopes() {
    let large = Scope { epochs: 4, proposals: 2, has_plans: true, forces: 1, ..SMALL };
    let met = ["A has rejoined B", "moved", "forced", "started by the certificate"];
    holds("large: one block", Scope { messages: 3, ..large }, &met);
    holds(
        "large: two crashes",
        Scope { crashes: 2, epochs: 5, has_plans: false, proposals: 1, ..large },
        &["both rooms down"],
    );
    holds(
        "large: two blocks",
        Scope { blocks: 2, proposals: 1, has_plans: false, forces: 0, ..large },
        &["A has rejoined B"],
    );
    holds("large: clocks", Scope { is_clocked: true, epochs: 3, ..large }, &["B holds a lease", "forced"]);
    let cached = Scope { crashes: 3, epochs: 4, writes: 1, ..CACHED };
    holds("large: lost tails", cached, &["both rooms down", "yielded after a lost tail"]);
}

/// Every rule is necessary: breaking it leads to two servers or wrong data, even with the per-rule checks turned off.
#[test]
#[ignore = "takes minutes; make model runs it"]
fn every_broken_rule_does_harm() {
    for (mutant, _, scope) in mutants::ALL {
        // With losses, one more write would make the state space too large.
        let writes = if scope.losses + scope.lost_tails > 0 { scope.writes } else { scope.writes.max(2) };
        let wider = Scope { epochs: scope.epochs.max(4), writes, ..*scope };
        let report = run(&format!("harm of {mutant:?}"), wider, Some(*mutant), true, 4_000_000);
        print_trace(&report);
        assert!(report.violation.is_some(), "{mutant:?} does no harm");
    }
}

fn holds(name: &str, scope: Scope, landmarks: &[&str]) {
    let report = run(name, scope, None, false, MAX_STATES);
    print_trace(&report);
    assert!(report.violation.is_none(), "{name}: an invariant is violated, see the trace above");
    assert!(report.states < MAX_STATES, "{name}: the scope is too large for this machine");
    let met = reached_landmarks(&report);
    for landmark in landmarks {
        assert!(met.contains(landmark), "{name}: never reached: {landmark}");
    }
}

fn run(
    name: &str,
    scope: Scope,
    mutant: Option<Mutant>,
    only_harm: bool,
    max_states: usize,
) -> Report<Action> {
    let begun = Instant::now();
    let report = explore(&Protocol { scope, mutant, only_harm }, max_states);
    let outcome = match &report.violation {
        Some(violation) => format!("{} broken", violation.invariant),
        None if report.states >= max_states => "not finished".to_owned(),
        None => "holds".to_owned(),
    };
    println!(
        "{name}: {outcome}, {} states, {} steps, depth {}, {:.1?}; reached: {}",
        report.states,
        report.steps,
        report.depth,
        begun.elapsed(),
        reached_landmarks(&report).join(", "),
    );
    report
}

fn reached_landmarks(report: &Report<Action>) -> Vec<&'static str> {
    let is_met = |(bit, _): &(usize, _)| report.landmarks & (1 << bit) != 0;
    invariants::LANDMARKS.iter().enumerate().filter(is_met).map(|(_, (name, _))| *name).collect()
}

fn print_trace(report: &Report<Action>) {
    for (number, action) in report.violation.iter().flat_map(|violation| &violation.trace).enumerate() {
        println!("    {:2} {action:?}", number + 1);
    }
}

/// The state limit of a run, chosen to fit into 16 GiB.
const MAX_STATES: usize = 150_000_000;
