//! The counts for each command: as tables, and compared with the recorded ones.

use std::collections::BTreeMap;
use std::fmt;

use crate::counts::{Counts, INSTRUCTIONS, MISSES, NAMES};
use crate::dump::Dump;

/// The cases that were counted.
#[derive(Default)]
pub struct Report(Vec<Case>);

struct Case {
    name: String,
    by_crate: BTreeMap<String, Counts>,
    total: Counts,
    /// The part of the total that ordering threads did.
    ordering: Counts,
}

impl Report {
    /// Adds a case with the dumps of its threads.
    ///
    /// # Errors
    /// If they lack a kind of count, for example because a function has another name.
    pub fn add<'a>(
        &mut self,
        name: &str,
        commands: u64,
        dumps: impl Iterator<Item = &'a Dump>,
    ) -> Result<(), String> {
        let (mut by_crate, mut total, mut ordering) = (BTreeMap::new(), Counts::default(), Counts::default());
        for dump in dumps {
            for (name, counts) in &dump.by_crate {
                let counts = *counts * (1.0 / commands as f64);
                *by_crate.entry(name.clone()).or_default() += counts;
                total += counts;
                ordering += counts * f64::from(dump.thread == "data");
            }
        }
        // What a cached read touches fits in the simulated cache.
        let may_lack = |kind: &str| kind == NAMES[MISSES] && name.contains("/cached-");
        if let Some((missing, _)) =
            NAMES.iter().zip(total.0).find(|(kind, count)| *count == 0.0 && !may_lack(kind))
        {
            return Err(format!("{name}: the dumps show no {missing}"));
        }
        self.0.push(Case { name: name.to_owned(), by_crate, total, ordering });
        Ok(())
    }

    /// Compares the counts with the recorded ones, and prints the changes in instructions.
    ///
    /// # Errors
    /// Lists each count that has grown too much, or is not recorded.
    pub fn check(&self, recorded: &str) -> Result<(), String> {
        let mut faults = String::new();
        for (name, counts) in self.rows() {
            let Some(before) = recorded.lines().find_map(|line| values_of(line, &name)) else {
                faults += &format!("\n{name} is not recorded");
                continue;
            };
            println!(
                "{name:NAME_WIDTH$}{:.3} of the recorded instructions",
                counts.0[INSTRUCTIONS] / before[INSTRUCTIONS]
            );
            for ((kind, now), before) in NAMES.iter().zip(counts.0).zip(before) {
                if now > before * MAX_GROWTH + ROUNDING {
                    faults += &format!("\n{name}: {kind} grew from {before} to {now:.1}");
                }
            }
        }
        if faults.is_empty() {
            Ok(())
        } else {
            Err(format!("`make cost UPDATE=1` accepts these changes:{faults}"))
        }
    }

    /// The names of the cases that [`Self::check`] refuses.
    pub fn failing(self, recorded: &str) -> Vec<String> {
        let alone = self.0.into_iter().map(|case| (case.name.clone(), Self(vec![case])));
        alone.filter(|(_, report)| report.check(recorded).is_err()).map(|(name, _)| name).collect()
    }

    /// The recorded counts, with these in the place of their cases' earlier ones.
    pub fn updated(&self, recorded: &str) -> String {
        let is_kept =
            |line: &&str| line.contains('/') && self.rows().all(|(name, _)| values_of(line, &name).is_none());
        let mut lines = Vec::from_iter(recorded.lines().filter(is_kept).map(str::to_owned));
        lines.extend(self.rows().map(|(name, counts)| row(&name, counts)));
        lines.sort();
        format!("{}\n{}\n", head("For each command"), lines.join("\n"))
    }

    /// Each case, and its ordering threads if there are others.
    fn rows(&self) -> impl Iterator<Item = (String, Counts)> {
        self.0.iter().flat_map(|case| {
            let ordering =
                (case.ordering != case.total).then(|| (format!("{}/ordering", case.name), case.ordering));
            [(case.name.clone(), case.total)].into_iter().chain(ordering)
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for case in &self.0 {
            writeln!(f, "\n{}", head(&case.name))?;
            let mut crates = Vec::from_iter(&case.by_crate);
            crates.sort_by(|(_, a), (_, b)| b.0[INSTRUCTIONS].total_cmp(&a.0[INSTRUCTIONS]));
            let mut others = Counts::default();
            for (name, counts) in crates {
                if counts.0.iter().zip(case.total.0).any(|(count, all)| *count >= MIN_SHARE * all) {
                    writeln!(f, "{}", row(&format!("  {name}"), *counts))?;
                } else {
                    others += *counts;
                }
            }
            writeln!(f, "{}", row("  others", others))?;
        }
        writeln!(f, "\n{}", head("For each command"))?;
        self.rows().try_for_each(|(name, counts)| writeln!(f, "{}", row(&name, counts)))
    }
}

fn head(title: &str) -> String {
    NAMES.iter().fold(format!("{title:NAME_WIDTH$}"), |line, name| format!("{line}{name:>14}"))
}

fn row(name: &str, counts: Counts) -> String {
    counts.0.iter().fold(format!("{name:NAME_WIDTH$}"), |line, count| format!("{line}{count:14.1}"))
}

/// The counts in a recorded line, if it is the one of this name.
fn values_of(line: &str, name: &str) -> Option<Vec<f64>> {
    let values = line.strip_prefix(name)?.strip_prefix(' ')?.split_whitespace();
    values
        .map(|value| value.parse().ok())
        .collect::<Option<Vec<_>>>()
        .filter(|values| values.len() == NAMES.len())
}

const MAX_GROWTH: f64 = 1.05;
/// Counts are recorded with one decimal.
const ROUNDING: f64 = 0.05;
/// A crate with less of every count is among the others.
const MIN_SHARE: f64 = 0.02;
const NAME_WIDTH: usize = 38;

#[cfg(test)]
mod tests {
    use super::*;

    fn report(name: &str, allocations: f64) -> Result<Report, String> {
        let by_crate = [("map".to_owned(), Counts([1000.0, 50.0, allocations, 20.0, 4000.0]))].into();
        let mut report = Report::default();
        report
            .add(name, 10, [Dump { period: 2, thread: "data".to_owned(), by_crate }].iter())
            .map(|()| report)
    }

    #[test]
    fn a_count_may_grow_by_five_percent() {
        let recorded = report("a/read", 100.0).unwrap().updated("");
        assert_eq!(report("a/read", 104.0).unwrap().check(&recorded), Ok(()));
        let fault = report("a/read", 107.0).unwrap().check(&recorded).unwrap_err();
        assert!(fault.ends_with("a/read: allocations grew from 10 to 10.7"), "{fault}");
        assert!(report("a/write", 1.0).unwrap().check(&recorded).unwrap_err().ends_with("is not recorded"));
    }

    #[test]
    fn only_the_cases_that_have_grown_are_counted_again() {
        let both = |read, write| {
            let cases = [report("a/read", read), report("a/write", write)];
            Report(cases.into_iter().flat_map(|report| report.unwrap().0).collect())
        };
        assert_eq!(both(104.0, 107.0).failing(&both(100.0, 100.0).updated("")), ["a/write"]);
    }

    #[test]
    fn an_update_keeps_the_other_cases() {
        let recorded =
            report("a/write", 300.0).unwrap().updated(&report("a/read", 100.0).unwrap().updated(""));
        let recorded = report("a/read", 200.0).unwrap().updated(&recorded);
        assert_eq!(recorded.lines().count(), 3);
        assert_eq!(report("a/read", 200.0).unwrap().check(&recorded), Ok(()));
        assert_eq!(report("a/write", 300.0).unwrap().check(&recorded), Ok(()));
    }

    #[test]
    fn only_a_cached_read_may_have_no_cache_misses() {
        let by_crate = [("map".to_owned(), Counts([1000.0, 0.0, 1.0, 20.0, 4000.0]))].into();
        let dumps = [Dump { period: 2, thread: "data".to_owned(), by_crate }];
        let add = |name| Report::default().add(name, 10, dumps.iter());
        assert_eq!(add("a/cached-4k"), Ok(()));
        assert_eq!(add("a/read").unwrap_err(), "a/read: the dumps show no cache misses");
    }

    #[test]
    fn a_missing_kind_of_count_is_an_error() {
        assert_eq!(report("a/read", 0.0).err().unwrap(), "a/read: the dumps show no allocations");
    }
}
