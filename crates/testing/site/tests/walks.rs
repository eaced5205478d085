//! The walks of `make test`, `make test-full` and `make site`. `docs/internals/site-test.md` lists the variables.

#![allow(clippy::unwrap_used)] // what fails here fails the test

use std::env;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use gemel_counterparts::process::catch_interrupts;
use gemel_site::{ACTS, Candidate, Counts, Runner, variable};
use gemel_test_support::sources::{files, root};

/// The simulator runs the others.
#[test]
fn a_walk_on_real_processes_keeps_the_rules() {
    assert!(check([Candidate::load(&saved().join("real.walk"))].into_iter(), 0).is_mostly_accepted());
}

#[test]
#[ignore = "make test-full"]
fn saved_walks_of_fixed_faults_keep_the_rules() {
    let saved = files(&saved().join("fixed"), "walk");
    assert!(check(saved.iter().map(|file| Candidate::load(file)), 0).is_mostly_accepted());
}

#[test]
#[ignore = "make site"]
fn search() {
    catch_interrupts();
    let replays = variable("REPLAYS").unwrap_or(40);
    if let Some(file) = variable::<PathBuf>("WALK") {
        check([Candidate::load(&file)].into_iter(), replays);
        return;
    }
    let first = variable("SEED").unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap().as_secs());
    let end = Instant::now() + Duration::from_secs(60 * variable("MINUTES").unwrap_or(0));
    let seeds = (first..).take_while(|seed| *seed == first || Instant::now() < end);
    check(seeds.map(|seed| Candidate::drawn(seed, variable("ACTS").unwrap_or(ACTS))), replays);
}

fn check(candidates: impl Iterator<Item = Candidate> + Send, replays: usize) -> Counts {
    let running = env::current_exe().unwrap();
    let built =
        || running.ancestors().find(|folder| folder.join("gemeld").is_file()).expect("gemeld is built");
    let binaries = root().join(variable("BINARIES").unwrap_or_else(|| built().to_owned()));
    let (counts, failures) = Runner::Real(binaries).search(candidates, replays);
    assert!(failures.is_empty(), "{failures:#?}");
    counts
}

fn saved() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("walks")
}
