//! The search for seeded bugs (mutants), shared by all simulators. It prints one line per mutant, with the seed or
//! scenario that found it.
//!
//! `MUTANT=Name` selects one mutant, `SEEDS=n` sets the maximum number of seeds for each, and `FIRST=n` the first seed
//! (store only). `make mutants` runs all searches.

use std::any::Any;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The maximum number of seeds per mutant, unless `SEEDS` is set.
pub const DEFAULT_SEEDS: u64 = 5000;

/// The maximum length of a printed verdict, in characters.
const VERDICT_LENGTH: usize = 160;

/// How a mutant was found.
#[derive(Debug)]
pub struct Found {
    /// `None` if a dedicated scenario found it.
    seed: Option<u64>,
    verdict: String,
}

impl Found {
    /// The first of `seeds` that fails or panics with the mutant and passes without it. A seed that fails anyway proves
    /// nothing.
    pub fn by_seed<E: Debug>(
        mut seeds: RangeInclusive<u64>,
        with_mutant: impl Fn(u64) -> Result<(), E>,
        without_mutant: impl Fn(u64) -> Result<(), E>,
    ) -> Option<Self> {
        seeds.find_map(|seed| {
            let verdict = problem_of(|| with_mutant(seed))?;
            if let Some(problem) = problem_of(|| without_mutant(seed)) {
                println!("seed {seed} also fails without the mutant: {problem}");
                return None;
            }
            Some(Self { seed: Some(seed), verdict })
        })
    }

    /// Returns `Some` if `scenario` fails.
    pub fn by_scenario<E: Debug>(scenario: impl FnOnce() -> Result<(), E>) -> Option<Self> {
        Some(Self { seed: None, verdict: problem_of(scenario)? })
    }

    /// Returns `Some` if `test` fails.
    pub fn by_test(test: fn()) -> Option<Self> {
        Self::by_scenario(|| {
            test();
            Ok::<(), ()>(())
        })
    }
}

fn problem_of<E: Debug>(run: impl FnOnce() -> Result<(), E>) -> Option<String> {
    let problem = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(Ok(())) => return None,
        Ok(Err(problem)) => format!("{problem:?}"),
        Err(panic) => format!("assertion: {}", message(panic)),
    };
    Some(problem.replace('\n', " ").chars().take(VERDICT_LENGTH).collect())
}

pub(crate) fn message(panic: Box<dyn Any + Send>) -> String {
    let message = panic.downcast_ref::<String>().cloned();
    message.or(panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

/// The maximum number of seeds per mutant, if `SEEDS` is set.
pub fn seeds() -> Option<u64> {
    std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok())
}

/// The first seed to try: `FIRST`, or 1.
pub fn first() -> u64 {
    std::env::var("FIRST").ok().and_then(|first| first.parse().ok()).unwrap_or(1)
}

/// The mutant that `MUTANT` selects, if any.
fn only() -> Option<String> {
    std::env::var("MUTANT").ok()
}

/// Searches for each selected mutant of `world`, two at a time, and prints the result. Panics if any is not found.
pub fn all_are_found<M: Copy + Debug + Send + Sync>(
    world: &str,
    mutants: &[M],
    find: impl Fn(M) -> Option<Found> + Sync,
) {
    let only = only();
    let is_wanted = |mutant: &M| {
        only.as_deref().is_none_or(|only| format!("{mutant:?}").rsplit(' ').next() == Some(only))
    };
    let mutants: Vec<M> = mutants.iter().copied().filter(is_wanted).collect();
    let (next, missed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    // A panic is one way to detect a mutant, so do not print it.
    let hook = take_hook();
    set_hook(Box::new(|_| {}));
    let work = || {
        while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
            match find(*mutant) {
                Some(Found { seed: Some(seed), verdict }) => {
                    println!("mutant {world} {mutant:?}: found by seed {seed} ({verdict})");
                }
                Some(Found { seed: None, verdict }) => {
                    println!("mutant {world} {mutant:?}: found by its scenario ({verdict})");
                }
                None => {
                    println!("mutant {world} {mutant:?}: NOT FOUND");
                    missed.lock().unwrap().push(*mutant);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        scope.spawn(work);
    });
    set_hook(hook);
    let missed = missed.into_inner().unwrap();
    println!("mutants of {world}: {} run, {} not found", mutants.len(), missed.len());
    assert!(missed.is_empty(), "not found: {missed:?}");
}
