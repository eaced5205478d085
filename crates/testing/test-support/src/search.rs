//! The search through random seeds, shared by the simulators. It reports failing seeds, the rare paths that were reached,
//! and the pairs of features that were exercised together.
//!
//! `SEEDS=n` sets the number of seeds, `FIRST=n` the first one, and `SEED=n` replays one. A long search, or any with
//! `COVERAGE=1`, must reach every rare path and every possible pair. It runs further seeds until it has, within a limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::Mutex;

use crate::mutant_search::message;

/// A simulator, and what its runs have to cover.
pub struct Search {
    /// Its name for `make sim WORLD=`.
    pub world: &'static str,
    /// The number of seeds if `SEEDS` is not set, as in `make test`.
    pub default_seeds: u64,
    /// A search with this many seeds is a long one. Up to this many more are run to complete the coverage.
    pub long_seeds: u64,
    /// The names of all features and faults.
    pub features: Vec<String>,
    /// The pairs that no run can have.
    pub impossible: &'static [Impossible],
    /// The counters that some run has to raise.
    pub rare_paths: Vec<&'static str>,
    /// Runs one seed.
    pub run: fn(u64) -> Result<Exercised, String>,
}

/// No feature of the first list occurs with another of the second, for the reason given.
pub type Impossible = (&'static [&'static str], &'static [&'static str], &'static str);

/// What a run that passed has done.
pub struct Exercised {
    /// The features that took effect.
    pub features: Vec<String>,
    /// How often it reached each named situation.
    pub counts: Vec<(&'static str, u64)>,
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: BTreeSet<u64>,
    counts: BTreeMap<&'static str, u64>,
    /// For each feature, the number of runs that it shares with each feature.
    pairs: BTreeMap<String, BTreeMap<String, u64>>,
}

impl Search {
    /// Runs the seeds that the environment selects, and panics if the search fails.
    pub fn run_selected(&self) {
        let first = number("SEED").or(number("FIRST")).unwrap_or(1 + crate::seed_offset());
        let count = number("SEED").map(|_| 1).or(number("SEEDS")).unwrap_or(self.default_seeds);
        let problems =
            self.problems(first..first + count, count >= self.long_seeds || number("COVERAGE") == Some(1));
        assert!(problems.is_empty(), "{problems:#?}");
    }

    /// Runs `seeds`, and prints the report. Returns the reasons why the search fails.
    pub fn problems(&self, seeds: Range<u64>, must_cover: bool) -> Vec<String> {
        let totals = Mutex::new(Totals::default());
        let next = || {
            let mut totals = totals.lock().unwrap();
            let seed = seeds.start + totals.seeds;
            let goes_on = seed < seeds.end
                || must_cover
                    && seed < seeds.end + self.long_seeds
                    && totals.failed.is_empty()
                    && !self.missing(&totals).is_empty();
            if goes_on && seed > seeds.start && totals.seeds % PROGRESS_SEEDS == 0 {
                let missing = self.missing(&totals);
                let (count, first) = (missing.len(), &missing[..missing.len().min(5)]);
                println!("at seed {seed}, coverage has {count} gaps: {first:?}");
            }
            totals.seeds += u64::from(goes_on);
            goes_on.then_some(seed)
        };
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS) {
                scope.spawn(|| std::iter::from_fn(next).for_each(|seed| self.run_one(seed, &totals)));
            }
        });
        let totals = totals.into_inner().unwrap();
        self.report(&totals, must_cover);
        let failed = totals.failed.iter().map(|seed| format!("seed {seed} fails"));
        let unexpected = self.pairs().filter(|pair| totals.runs_with(*pair) > 0).filter_map(|pair| {
            Some(format!("{} with {} was exercised, although {}", pair.0, pair.1, self.why_impossible(pair)?))
        });
        failed.chain(unexpected).chain(self.missing(&totals).into_iter().filter(|_| must_cover)).collect()
    }

    fn run_one(&self, seed: u64, totals: &Mutex<Totals>) {
        let outcome = catch_unwind(|| (self.run)(seed));
        match outcome.unwrap_or_else(|panic| Err(format!("seed {seed}: assertion: {}", message(panic)))) {
            Ok(exercised) => totals.lock().unwrap().add(exercised),
            Err(problem) => {
                println!("{problem}\n  replay: make sim WORLD={} SEED={seed}", self.world);
                totals.lock().unwrap().failed.insert(seed);
            }
        }
    }

    /// `scripts/sim.sh` reads the last two lines.
    fn report(&self, totals: &Totals, must_cover: bool) {
        totals.counts.iter().for_each(|(what, count)| println!("{count:>10} {what}"));
        for one in &self.features {
            let pairs = self.features.iter().map(|other| (one.as_str(), other.as_str()));
            let possible = pairs.filter(|pair| pair.0 != pair.1 && self.why_impossible(*pair).is_none());
            if let Some((fewest, other)) = possible.map(|pair| (totals.runs_with(pair), pair.1)).min() {
                println!(
                    "{:>10} runs with {one}; rarest pair: {fewest} with {other}",
                    totals.runs_with((one, one))
                );
            }
        }
        let possible = Vec::from_iter(self.pairs().filter(|pair| self.why_impossible(*pair).is_none()));
        let exercised = possible.iter().filter(|pair| totals.runs_with(**pair) > 0).count();
        let reached = self.rare_paths.iter().filter(|path| totals.has_reached(path)).count();
        println!(
            "coverage ({}): {exercised} of {} possible pairs, {reached} of {} rare paths",
            if must_cover { "required" } else { "not required without COVERAGE=1" },
            possible.len(),
            self.rare_paths.len()
        );
        println!("{}: {} seeds, {} failed", self.world, totals.seeds, totals.failed.len());
    }

    fn missing(&self, totals: &Totals) -> Vec<String> {
        let pairs =
            self.pairs().filter(|pair| totals.runs_with(*pair) == 0 && self.why_impossible(*pair).is_none());
        let paths = self.rare_paths.iter().filter(|path| !totals.has_reached(path));
        pairs
            .map(|(one, other)| format!("never exercised: {one} with {other}"))
            .chain(paths.map(|path| format!("never reached: {path}")))
            .collect()
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let features = self.features.iter().map(String::as_str);
        features
            .clone()
            .enumerate()
            .flat_map(move |(index, one)| features.clone().skip(index + 1).map(move |other| (one, other)))
    }

    fn why_impossible(&self, (one, other): (&str, &str)) -> Option<&'static str> {
        let applies = |(these, those, _): &&Impossible| {
            these.contains(&one) && those.contains(&other) || these.contains(&other) && those.contains(&one)
        };
        self.impossible.iter().find(applies).map(|(.., reason)| *reason)
    }
}

impl Totals {
    fn add(&mut self, Exercised { features, counts }: Exercised) {
        counts.into_iter().for_each(|(what, count)| *self.counts.entry(what).or_default() += count);
        for one in &features {
            let others = self.pairs.entry(one.clone()).or_default();
            features.iter().for_each(|other| *others.entry(other.clone()).or_default() += 1);
        }
    }

    fn runs_with(&self, (one, other): (&str, &str)) -> u64 {
        self.pairs.get(one).and_then(|others| others.get(other)).copied().unwrap_or(0)
    }

    fn has_reached(&self, path: &str) -> bool {
        self.counts.get(path).is_some_and(|count| *count > 0)
    }
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// The number of seeds between two lines of progress.
const PROGRESS_SEEDS: u64 = 100;
/// Other tests run beside a search.
const MAX_THREADS: usize = 2;
