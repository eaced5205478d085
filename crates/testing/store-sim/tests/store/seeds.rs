//! Random runs of the store simulator. `SEED=n` replays one seed, `SEEDS=n` sets the number of seeds, and `FIRST=n` the
//! first one. `make sim` ends with `sim: N seeds, M failed`.

use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use gemel_store_sim::{
    COMPRESSED_SEEDS, DOUBLE_PARITY_SEEDS, ENCRYPTED_SEEDS, GROWING_SEEDS, LARGE_SEEDS, Report, TREE_SEEDS,
    Theme, run, run_theme,
};
use gemel_test_support::seed_offset;

#[test]
fn random_seeds_lose_nothing() {
    if let Some(seed) = number("SEED") {
        let outcome = catch_unwind(|| run(seed)).unwrap_or_else(|_| Err("panicked".to_owned()));
        summarize(1, usize::from(outcome.is_err()));
        println!("{:#?}", outcome.expect("the seed passes"));
        return;
    }
    let seeds = number("SEEDS").unwrap_or(CI_SEEDS);
    let first = number("FIRST").unwrap_or(1 + seed_offset());
    let (totals, failures) = run_all(first..first + seeds);
    let totals = &totals[..Report::default().counts().len()];
    for (name, count) in totals {
        println!("{count:>10} {name}");
    }
    if seeds >= COVERAGE_SEEDS {
        for (number, (name, count)) in totals.iter().enumerate() {
            assert!(
                *count > 0 || is_reached_with_two_faults(number, first + seeds),
                "no run ever reached: {name}"
            );
        }
    }
    summarize(seeds, failures.len());
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
}

/// The same runs with the map on disk.
#[test]
fn random_seeds_lose_nothing_with_the_map_on_the_disks() {
    if number("SEED").or(number("FIRST")).is_some() {
        return; // specific seeds are requested, which the first test runs
    }
    let seeds = number("SEEDS").map_or(CI_TREE_SEEDS, |seeds| seeds.div_ceil(2));
    let first = TREE_SEEDS + seed_offset();
    let (_, failures) = run_all(first..first + seeds);
    println!("sim: {seeds} seeds with the map on the disks, {} failed", failures.len());
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
}

/// The same runs on encrypted disks, half of them with the map on disk.
#[test]
fn random_seeds_lose_nothing_on_encrypted_disks() {
    if number("SEED").or(number("FIRST")).is_some() {
        return; // specific seeds are requested, which the first test runs
    }
    let seeds = number("SEEDS").map_or(CI_ENCRYPTED_SEEDS, |seeds| seeds.div_ceil(5)).div_ceil(2);
    let mut failures = Vec::new();
    for first in [ENCRYPTED_SEEDS, ENCRYPTED_SEEDS + TREE_SEEDS].map(|first| first + seed_offset()) {
        failures.extend(run_all(first..first + seeds).1);
    }
    println!("sim: {} seeds on encrypted disks, {} failed", seeds * 2, failures.len());
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
}

/// The same runs on pools that grow. Two in five have the map on disk from the start, and one in five is encrypted.
#[test]
fn random_seeds_lose_nothing_while_the_pool_grows() {
    if number("SEED").or(number("FIRST")).is_some() {
        return; // specific seeds are requested, which the first test runs
    }
    let seeds = number("SEEDS").map_or(CI_GROWING_SEEDS, |seeds| seeds.div_ceil(2));
    let (mut failures, mut totals) = (Vec::new(), Report::default().growth_counts());
    for (kind, fifths) in [(0, 2), (TREE_SEEDS, 2), (ENCRYPTED_SEEDS, 1)] {
        let first = GROWING_SEEDS + kind + seed_offset();
        let (counts, failed) = run_all(first..first + (seeds * fifths).div_ceil(5));
        totals.iter_mut().rev().zip(counts.iter().rev()).for_each(|(total, (_, count))| total.1 += count);
        failures.extend(failed);
    }
    for (name, count) in totals {
        println!("{count:>10} {name}");
        assert!(count > 0 || seeds < COVERAGE_SEEDS / 2, "no run ever reached: {name}");
    }
    println!("sim: {seeds} seeds on growing pools, {} failed", failures.len());
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
}

/// The same runs with double parity and one more faulty disk. Half of the pools grow, and most of those are converted.
#[test]
fn random_seeds_lose_nothing_with_double_parity() {
    run_kinds(
        "with double parity",
        DOUBLE_PARITY_SEEDS,
        [0, TREE_SEEDS, GROWING_SEEDS, GROWING_SEEDS + TREE_SEEDS],
    );
}

#[test]
fn random_seeds_lose_nothing_with_compression() {
    // Hosts may overwrite all compressed blocks before a run counts them.
    assert!((0..4).any(|number| run(COMPRESSED_SEEDS + 1 + 16 * number).unwrap().saved_blocks > 0));
    let others =
        [0, TREE_SEEDS, GROWING_SEEDS + DOUBLE_PARITY_SEEDS, GROWING_SEEDS + TREE_SEEDS + LARGE_SEEDS];
    run_kinds("with compression", COMPRESSED_SEEDS, others);
}

#[test]
fn random_seeds_lose_nothing_in_large_pools() {
    run_kinds("in large pools", LARGE_SEEDS + TREE_SEEDS, [0, 0, GROWING_SEEDS, DOUBLE_PARITY_SEEDS]);
}

/// Runs seeds with the bits `kind`: a quarter with each of `others` too.
fn run_kinds(name: &str, kind: u64, others: [u64; 4]) {
    if number("SEED").or(number("FIRST")).is_some() {
        return; // specific seeds are requested, which the first test runs
    }
    let (seeds, mut failures) = (number("SEEDS").unwrap_or(CI_SEEDS_OF_A_KIND).div_ceil(4), Vec::new());
    for (index, other) in (0..).zip(others) {
        let first = kind + other + seed_offset() + index * seeds;
        failures.extend(run_all(first..first + seeds).1);
    }
    println!("sim: {} seeds {name}, {} failed", seeds * 4, failures.len());
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
}

#[test]
fn an_offline_pool_does_not_report_that_it_is_full() {
    run_theme(19, Theme::Healing).unwrap();
}

#[test]
fn a_checkpoint_that_waits_for_discards_is_not_reported_as_stuck() {
    run(ENCRYPTED_SEEDS + 68).unwrap();
}

#[test]
fn a_pool_opens_while_the_disks_of_a_header_and_of_its_parity_are_being_rebuilt() {
    run(COMPRESSED_SEEDS + DOUBLE_PARITY_SEEDS + GROWING_SEEDS + 1023).unwrap();
}

#[test]
fn a_seed_run_twice_gives_the_same_trace() {
    for (seed, theme) in (1..).zip(Theme::ALL) {
        for seed in [seed, TREE_SEEDS + seed, ENCRYPTED_SEEDS + GROWING_SEEDS + seed] {
            assert_eq!(run_theme(seed, theme).unwrap(), run_theme(seed, theme).unwrap(), "{theme:?}");
        }
    }
}

/// Whether extra runs with two faults reach the counter with this index. Few seeds have that theme, and some situations
/// are rare in it.
fn is_reached_with_two_faults(number: usize, first: u64) -> bool {
    (first..first + COVERAGE_SEEDS).any(|seed| {
        let report = run_theme(seed, Theme::TwoFaults).expect("the seed passes");
        report.counts()[number].1 > 0
    })
}

/// Runs seeds on two threads. Returns the summed counters and the failing seeds.
fn run_all(seeds: std::ops::Range<u64>) -> (Vec<(&'static str, u64)>, Vec<u64>) {
    let next = AtomicU64::new(seeds.start);
    let counts = |report: &Report| [&report.counts()[..], &report.growth_counts()].concat();
    let totals = Mutex::new(counts(&Report::default()));
    let failures = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let outcome = catch_unwind(|| run(seed));
            match outcome.unwrap_or_else(|_| Err(format!("seed {seed} ({:?}): panicked", Theme::of(seed)))) {
                Ok(report) => {
                    let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
                    for (total, (_, count)) in totals.iter_mut().zip(counts(&report)) {
                        total.1 += count;
                    }
                }
                Err(problem) => {
                    println!("{problem}\n  replay: make sim SEED={seed}");
                    failures.lock().unwrap_or_else(PoisonError::into_inner).push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        scope.spawn(work);
    });
    let mut failures = failures.into_inner().unwrap_or_else(PoisonError::into_inner);
    failures.sort_unstable();
    (totals.into_inner().unwrap_or_else(PoisonError::into_inner), failures)
}

/// The line that `make sim` reads.
fn summarize(seeds: u64, failed: usize) {
    println!("sim: {seeds} seeds, {failed} failed");
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The number of seeds if `SEEDS` is not set, as in `make test`.
const CI_SEEDS: u64 = 70;
/// Additional seeds with the map on disk.
const CI_TREE_SEEDS: u64 = 30;
/// Additional seeds on encrypted disks.
const CI_ENCRYPTED_SEEDS: u64 = 10;
/// Additional seeds on pools that grow.
const CI_GROWING_SEEDS: u64 = 20;
/// Additional seeds with double parity, with compression, and in large pools.
const CI_SEEDS_OF_A_KIND: u64 = 32;
/// With at least this many seeds, as in `make test-full`, every counted situation must be reached.
const COVERAGE_SEEDS: u64 = 1000;
