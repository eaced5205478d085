//! The absolute figures of a run, and its output: tables, JSON and a plot.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::target::Sample;
use crate::{Result, gemeld, goals, plot};

/// All measurements of a run.
pub struct Report {
    /// Facts about the setup, and warnings.
    pub notes: Vec<String>,
    series: Vec<Series>,
    window: Duration,
    rounds: usize,
}

/// The rounds of one case against one target.
pub struct Series {
    pub group: &'static str,
    pub case: &'static str,
    pub target: &'static str,
    pub rounds: Vec<Sample>,
}

/// A figure of one round.
pub type Figure = fn(&Sample) -> f64;

pub const IOPS: Figure = |round| round.load.per_second();
pub const P99_US: Figure = |round| round.load.latency(0.99).as_secs_f64() * 1e6;
pub const CPU_US: Figure = |round| round.usage.cpu_ns as f64 / 1000.0 / round.load.operations as f64;
pub const USER_US: Figure = |round| round.usage.user_ns as f64 / 1000.0 / round.load.operations as f64;
pub const ORDERING_PERCENT: Figure =
    |round| 100.0 * round.usage.ordering_ns as f64 / round.usage.cpu_ns as f64;
pub const ORDERING_US: Figure = |round| CPU_US(round) * ORDERING_PERCENT(round) / 100.0;
pub const READ_PERCENT: Figure = |round| 100.0 * round.usage.disk_read_bytes as f64 / round.load.bytes as f64;
const MB_PER_SECOND: Figure = |round| round.load.bytes_per_second() / 1e6;

/// The heading, JSON key, decimal places and figure of each column.
const COLUMNS: &[(&str, &str, usize, Figure)] = &[
    ("IOPS", "iops", 0, IOPS),
    ("MB/s", "mb_per_s", 0, MB_PER_SECOND),
    ("mean us", "mean_us", 0, |round| round.load.mean_latency().as_secs_f64() * 1e6),
    ("p99 us", "p99_us", 0, P99_US),
    ("CPU us", "cpu_us_per_io", 1, CPU_US),
    ("user us", "user_us_per_io", 1, USER_US),
    ("order us", "ordering_us_per_io", 1, ORDERING_US),
    ("read/B", "disk_read_per_host_byte", 2, |round| READ_PERCENT(round) / 100.0),
    ("write/B", "disk_written_per_host_byte", 2, |round| {
        round.usage.disk_write_bytes as f64 / round.load.bytes as f64
    }),
];

impl Report {
    pub fn new(window: Duration, rounds: usize) -> Self {
        Self { notes: Vec::new(), series: Vec::new(), window, rounds }
    }

    pub fn add(&mut self, series: Series) {
        self.series.push(series);
    }

    pub fn series(&self, group: &str, case: &str, target: &str) -> Option<&Series> {
        self.series.iter().find(|series| (series.group, series.case, series.target) == (group, case, target))
    }

    /// Prints the tables, and writes `results.json` and `results.svg` to `folder`.
    pub fn publish(&self, folder: &Path) -> Result<()> {
        if self.series.is_empty() {
            return Ok(());
        }
        println!("\n{}\n", self.notes.join("\n"));
        self.print_figures();
        self.print_before();
        let (rows, floors) = (goals::evaluate(self), goals::shares_of_floor(self));
        floors
            .iter()
            .for_each(|(case, share)| println!("{case}: the aged pool reaches {share:.2} of the floor"));
        goals::print(&rows);

        let results = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "seconds": self.window.as_secs_f64(),
            "rounds": self.rounds,
            "notes": self.notes,
            "goals": rows.iter().map(goals::Row::to_json).collect::<Value>(),
            "shares_of_floor": floors.into_iter().collect::<Value>(),
            "measurements": self.series.iter().map(Series::to_json).collect::<Value>(),
        });
        std::fs::create_dir_all(folder)?;
        let (data, picture) = (folder.join("results.json"), folder.join("results.svg"));
        std::fs::write(&data, format!("{results:#}\n"))?;
        std::fs::write(&picture, plot::draw(&rows, &self.series))?;
        println!("\nThe results are in {} and {}.", data.display(), picture.display());
        Ok(())
    }

    fn print_figures(&self) {
        let headings: String = COLUMNS.iter().map(|(heading, ..)| format!("{heading:>9}")).collect();
        println!("{:<9}{:<18}{:<20}{headings}", "group", "case", "target");
        for series in &self.series {
            let cell = |(_, _, places, figure): &(_, _, usize, Figure)| {
                format!("{:>9.places$}", series.median(*figure))
            };
            let cells: String = COLUMNS.iter().map(cell).collect();
            println!(
                "{:<9}{:<18}{:<20}{cells}{}",
                series.group,
                series.case,
                series.target,
                series.bulk_text()
            );
        }
        println!(
            "CPU us, user us, order us: CPU time per I/O of the target's processes, outside the kernel, and in their ordering threads."
        );
        println!("read/B, write/B: bytes read from and written to the disks per host byte.");
    }

    /// Compares this release with the other one.
    fn print_before(&self) {
        for before in self.series.iter().filter(|series| series.target == gemeld::BEFORE) {
            if let Some(current) = self.series(before.group, before.case, gemeld::CURRENT) {
                let [rate, p99, cpu] = [IOPS, P99_US, CPU_US].map(|figure| current.ratio(before, figure));
                println!(
                    "{:<9}{:<18}to {}: {rate:.2}x IOPS, {p99:.2}x p99, {cpu:.2}x CPU per I/O",
                    before.group, before.case, before.target
                );
            }
        }
    }
}

impl Series {
    pub fn new(group: &'static str, case: &'static str, target: &'static str) -> Self {
        Self { group, case, target, rounds: Vec::new() }
    }

    pub fn median(&self, figure: Figure) -> f64 {
        median(self.rounds.iter().map(figure))
    }

    /// The median of the per-round ratios, in which disturbances of both targets cancel out.
    pub fn ratio(&self, base: &Self, figure: Figure) -> f64 {
        median(self.rounds.iter().zip(&base.rounds).map(|(round, base)| figure(round) / figure(base)))
    }

    /// One line of progress.
    pub fn summary(&self) -> String {
        let [iops, megabytes, p99, cpu] =
            [IOPS, MB_PER_SECOND, P99_US, CPU_US].map(|figure| self.median(figure));
        let figures = format!("{iops:>7.0} IOPS {megabytes:>5.0} MB/s, p99 {p99:>6.0} us, CPU {cpu:>6.1} us");
        format!("{:<18}{:<20}{figures}{}", self.case, self.target, self.bulk_text())
    }

    fn bulk_mb_per_second(&self) -> Option<f64> {
        let rates: Option<Vec<f64>> = self.rounds.iter().map(|round| round.bulk_bytes_per_second).collect();
        Some(median(rates?.into_iter()) / 1e6)
    }

    fn bulk_text(&self) -> String {
        let text = |rate| format!(" (costs include the bulk writer's {rate:.0} MB/s)");
        self.bulk_mb_per_second().map(text).unwrap_or_default()
    }

    fn to_json(&self) -> Value {
        let figures = |value: &dyn Fn(Figure) -> f64| -> Value {
            COLUMNS.iter().map(|(_, key, _, figure)| (*key, value(*figure))).collect()
        };
        json!({
            "group": self.group,
            "case": self.case,
            "target": self.target,
            "median": figures(&|figure| self.median(figure)),
            "rounds": self.rounds.iter().map(|round| figures(&|figure| figure(round))).collect::<Value>(),
            "bulk_mb_per_s": self.bulk_mb_per_second(),
        })
    }
}

/// The median of at least one value.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
