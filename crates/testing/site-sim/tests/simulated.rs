//! The simulated walks of `make test`, `make test-full` and `make sim WORLD=site`.

#![cfg(target_arch = "x86_64")]

use std::path::PathBuf;

use gemel_site::{ACTS, Candidate, Runner, variable};
use gemel_test_support::sources::{files, root};

/// The seeds of `make test`, from 1 on.
const SEEDS: usize = 50;

#[test]
fn random_runs_of_the_site_lose_nothing() {
    let seeds = (variable("SEED").unwrap_or(1)..).take(variable("SEEDS").unwrap_or(SEEDS));
    let candidates = match variable::<PathBuf>("WALK") {
        Some(file) => vec![Candidate::load(&file)],
        None => seeds.map(|seed| Candidate::drawn(seed, variable("ACTS").unwrap_or(ACTS))).collect(),
    };
    let count = candidates.len();
    let (counts, failures) = runner().search(candidates.into_iter(), variable("REPLAYS").unwrap_or(0));
    // `scripts/sim.sh` reads this line.
    println!("site: {count} seeds, {} failed", failures.len());
    assert!(failures.is_empty(), "{failures:?}");
    assert!(count == 1 || counts.is_mostly_accepted());
    let missing = counts.missing_checks();
    assert!(missing.is_empty() || variable("COVERAGE") != Some(1), "never checked: {missing:?}");
}

#[test]
fn a_seed_of_the_site_replays_exactly() {
    let [first, second, other] =
        [3, 3, 4].map(|seed| runner().run(&Candidate::drawn(3, 20).with_timing(seed)));
    assert_eq!(first.trace, second.trace);
    assert_ne!(first.trace, other.trace);
}

#[test]
#[ignore = "make test-full"]
fn saved_walks_of_fixed_faults_keep_the_rules_in_the_simulator() {
    let saved = files(&root().join("crates/testing/site/walks/fixed"), "walk");
    let (counts, failures) = runner().search(saved.iter().map(|file| Candidate::load(file)), 0);
    assert!(failures.is_empty() && counts.is_mostly_accepted(), "{failures:?}");
}

fn runner() -> Runner {
    Runner::Simulated(env!("CARGO_BIN_EXE_gemel-site-sim").into())
}
