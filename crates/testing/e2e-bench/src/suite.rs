//! Runs cases in rounds that alternate between targets, and shows progress.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::case::Case;
use crate::profile::Profile;
use crate::report::{Report, Series};
use crate::selection::Selection;
use crate::target::Target;
use crate::{Result, process, setting};

/// Measurements that share their targets.
pub struct Group {
    pub name: &'static str,
    /// Empty if the group measures something else, and prints its own results.
    pub cases: &'static [Case],
    /// The disk space that it needs.
    pub space_gib: fn() -> Result<u64>,
    /// Runs it in an empty folder.
    pub run: fn(&mut Suite, &Path) -> Result<()>,
}

/// One run of the benchmark.
pub struct Suite {
    pub selection: Selection,
    pub report: Report,
    /// The length of a round.
    pub window: Duration,
    pub rounds: usize,
    /// The selected cases of the current group.
    pub cases: Vec<Case>,
    group: &'static str,
    profiles: Option<PathBuf>,
    start: Instant,
}

impl Suite {
    pub fn new(selection: Selection) -> Result<Self> {
        let (window, rounds) =
            (Duration::try_from_secs_f64(setting("SECONDS", 1.0)?)?, setting("ROUNDS", 3)?);
        if window.is_zero() || rounds == 0 {
            return Err("SECONDS and ROUNDS must not be zero".into());
        }
        let profiles = std::env::var_os("PROFILE").filter(|folder| !folder.is_empty()).map(PathBuf::from);
        let (report, start) = (Report::new(window, rounds), Instant::now());
        Ok(Self { selection, report, window, rounds, cases: Vec::new(), group: "", profiles, start })
    }

    /// Makes `group` the current one.
    pub fn begin(&mut self, group: &Group) {
        (self.group, self.cases) = (group.name, self.selection.cases_of(group.cases));
    }

    /// Runs each of `cases` that is selected against all targets.
    pub fn compare(&mut self, cases: &[Case], targets: &mut [&mut dyn Target]) -> Result<()> {
        for case in self.selection.cases_of(cases) {
            let mut runs = Vec::new();
            for target in targets.iter() {
                let file = format!("{}-{}.data", target.name(), case.name);
                let profile = match &self.profiles {
                    Some(folder) => Profile::start(folder, &file, &target.processes())?,
                    None => Profile::default(),
                };
                runs.push((Series::new(self.group, case.name, target.name()), profile));
            }
            for _ in 0..self.rounds {
                for (target, (series, profile)) in targets.iter_mut().zip(&mut runs) {
                    process::check_interrupt()?;
                    let sample = target.measure(&case, self.window, profile);
                    let sample =
                        sample.map_err(|error| format!("{} of {}: {error}", case.name, series.target))?;
                    if sample.load.retries > 0 {
                        self.note(&format!("disturbed: {} changed state in {}", series.target, case.name));
                    }
                    series.rounds.push(sample);
                    if case.writes() {
                        self.settle(&target.processes())?;
                    }
                }
            }
            for (series, _) in runs {
                self.progress(&series.summary());
                self.report.add(series);
            }
        }
        Ok(())
    }

    /// Waits until the processes' disks are idle, so that their cleaner and merges disturb no other measurement.
    pub fn settle(&mut self, processes: &[u32]) -> Result<()> {
        if !process::wait_for_idle_disks(processes)? {
            self.note("disturbed: a target's background work continues into the next measurement");
        }
        Ok(())
    }

    /// Prints a line.
    pub fn progress(&self, text: &str) {
        let seconds = self.start.elapsed().as_secs();
        println!("[{:2}:{:02}] {}: {text}", seconds / 60, seconds % 60, self.group);
    }

    /// Prints a line, and keeps it with the results.
    pub fn note(&mut self, text: &str) {
        self.progress(text);
        self.report.notes.push(format!("{}: {text}", self.group));
    }
}
