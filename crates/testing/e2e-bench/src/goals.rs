//! The performance goals: ratios within one run, each with the value that it must reach and the one to aim for.

use serde_json::{Value, json};

use crate::case::{
    Case, RANDOM_READ_1, RANDOM_READ_32, RANDOM_WRITE_1, RANDOM_WRITE_32, READ_1M, SKEWED_READ_32, WRITE_1M,
};
use crate::report::{
    CPU_US, Figure, IOPS, ORDERING_PERCENT, ORDERING_US, P99_US, READ_PERCENT, Report, USER_US,
};
use crate::variants::{
    ALONE, BESIDE_BULK, DEGRADED, DISK_GONE, DOUBLE_PARITY, ENCRYPTED_ONE_THREAD, ENCRYPTED_TWO_THREADS,
    FAIRNESS, HEALTHY, MANY_VOLUMES, NO_VOLUMES, ONE_THREAD, PARITY, SINGLE_PARITY, THREADS, TWO_DISKS_GONE,
    TWO_THREADS, TWO_THREADS_BEFORE, VOLUMES,
};
use crate::{aged, cache, gemeld, memory, pair, raw, tgtd};

/// A goal and its measured values.
pub struct Row {
    pub title: &'static str,
    /// One for each case of the goal.
    pub parts: Vec<Part>,
}

/// A goal in one case.
pub struct Part {
    pub case: &'static str,
    /// `None` if the case was not run.
    pub value: Option<f64>,
    pub must: f64,
    pub aim: Option<f64>,
    pub unit: &'static str,
    is_maximum: bool,
}

/// How a goal's value is computed.
#[derive(Clone, Copy)]
struct Comparison {
    group: &'static str,
    target: &'static str,
    /// The target that it is divided by. Without one, the figure is a percentage.
    base: Option<&'static str>,
    figure: Figure,
    is_maximum: bool,
}

/// All goals, with the values that `report` has.
pub fn evaluate(report: &Report) -> Vec<Row> {
    let rate =
        |group, target, base| Comparison { group, target, base: Some(base), figure: IOPS, is_maximum: false };
    let cost = |figure, comparison| Comparison { figure, is_maximum: true, ..comparison };
    let row = |title, how: Comparison, parts: &[(Case, f64, Option<f64>)]| Row {
        title,
        parts: parts.iter().map(|(case, must, aim)| how.part(report, case, *must, *aim)).collect(),
    };
    let to_tgtd = rate(aged::GROUP.name, gemeld::CURRENT, tgtd::DIRECT);
    let mirrored = rate(pair::GROUP.name, pair::MIRRORED, pair::LOCAL);
    let threads = rate(THREADS.name, TWO_THREADS, ONE_THREAD);
    let user_time = cost(USER_US, rate(memory::GROUP.name, gemeld::CURRENT, gemeld::BEFORE));
    vec![
        row("4 KiB random write, depth 32, to tgtd O_DIRECT", to_tgtd, &[(RANDOM_WRITE_32, 1.6, Some(3.0))]),
        row("4 KiB random read, depth 32, to tgtd", to_tgtd, &[(RANDOM_READ_32, 2.5, Some(4.0))]),
        row(
            "The same with the map cached",
            Comparison { target: aged::MAP_CACHED, ..to_tgtd },
            &[(RANDOM_READ_32, 3.0, Some(5.0))],
        ),
        row(
            "User time of reads (disk, cache), to before",
            user_time,
            &[(RANDOM_READ_32, 0.5, Some(0.25)), (memory::CACHED_READ_32, 0.4, Some(0.2))],
        ),
        row(
            "User time of writes (4 KiB, 64 KiB), to before",
            user_time,
            &[(RANDOM_WRITE_32, 0.6, Some(0.35)), (memory::WRITE_64K, 0.5, Some(0.3))],
        ),
        row(
            "User time of a lone mirrored write, to before",
            user_time,
            &[(memory::MIRRORED_8K_1, 0.6, Some(0.35))],
        ),
        row(
            "Skewed 4 KiB reads, to tgtd on the page cache",
            rate(cache::GROUP.name, gemeld::CURRENT, tgtd::CACHE),
            &[(SKEWED_READ_32, 2.0, Some(4.0))],
        ),
        row(
            "4 KiB write, depth 1, to durable tgtd",
            rate(aged::GROUP.name, gemeld::CURRENT, tgtd::DURABLE),
            &[(RANDOM_WRITE_1, 0.85, Some(1.2))],
        ),
        row("4 KiB read, depth 1, to tgtd", to_tgtd, &[(RANDOM_READ_1, 1.0, Some(1.3))]),
        row(
            "Bytes read, to those that hosts write",
            cost(READ_PERCENT, Comparison { base: None, ..to_tgtd }),
            &[(RANDOM_WRITE_32, 100.0, Some(70.0))],
        ),
        row(
            "Ordering thread, to before (read, write, 1 MiB)",
            cost(ORDERING_US, rate(THREADS.name, TWO_THREADS, TWO_THREADS_BEFORE)),
            &[
                (RANDOM_READ_32, 0.5, Some(0.1)),
                (RANDOM_WRITE_32, 0.65, Some(0.4)),
                (WRITE_1M, 0.4, Some(0.25)),
            ],
        ),
        row(
            "CPU of a mirrored MiB, to before",
            cost(CPU_US, rate(pair::GROUP.name, pair::MIRRORED, pair::MIRRORED_BEFORE)),
            &[(WRITE_1M, 0.7, Some(0.5))],
        ),
        row("1 MiB write, to tgtd", to_tgtd, &[(WRITE_1M, 1.0, Some(1.5))]),
        row(
            "p99 of writes (4 KiB, 1 MiB), aged to fresh",
            cost(P99_US, rate(aged::GROUP.name, gemeld::CURRENT, aged::FRESH)),
            &[(RANDOM_WRITE_32, 3.0, Some(2.0)), (WRITE_1M, 3.0, Some(2.0))],
        ),
        row(
            "1 MiB read with a disk gone, to healthy",
            rate(DEGRADED.name, DISK_GONE, HEALTHY),
            &[(READ_1M, 0.7, Some(0.85))],
        ),
        row(
            "1 MiB write with double parity, to single",
            rate(PARITY.name, DOUBLE_PARITY, SINGLE_PARITY),
            &[(WRITE_1M, 0.9, None)],
        ),
        row(
            "1 MiB read with two disks gone, to healthy",
            rate(PARITY.name, TWO_DISKS_GONE, DOUBLE_PARITY),
            &[(READ_1M, 0.5, None)],
        ),
        row(
            "1,000 idle volumes, to none",
            rate(VOLUMES.name, MANY_VOLUMES, NO_VOLUMES),
            &[(RANDOM_WRITE_32, 0.95, None)],
        ),
        row(
            "p99 of a small writer beside a bulk writer, to alone",
            cost(P99_US, rate(FAIRNESS.name, BESIDE_BULK, ALONE)),
            &[(RANDOM_WRITE_1, 5.0, Some(3.0))],
        ),
        row(
            "CPU of both nodes for a mirrored MiB, to a local one",
            cost(CPU_US, mirrored),
            &[(WRITE_1M, 2.8, Some(2.3))],
        ),
        row(
            "Mirrored to local, 4 KiB random write, depth 32",
            mirrored,
            &[(RANDOM_WRITE_32, 0.6, Some(0.8))],
        ),
        row(
            "Ordering thread's share of the CPU (4 KiB, 1 MiB)",
            cost(ORDERING_PERCENT, Comparison { base: None, ..threads }),
            &[(RANDOM_WRITE_32, 25.0, Some(12.0)), (WRITE_1M, 8.0, Some(3.0))],
        ),
        row(
            "Two threads to one, encrypted 1 MiB (write, read)",
            rate(THREADS.name, ENCRYPTED_TWO_THREADS, ENCRYPTED_ONE_THREAD),
            &[(WRITE_1M, 1.4, Some(1.7)), (READ_1M, 1.4, Some(1.7))],
        ),
        row(
            "Two threads to one, depth 1 (write, read)",
            threads,
            &[(RANDOM_WRITE_1, 0.9, Some(1.0)), (RANDOM_READ_1, 0.9, Some(1.0))],
        ),
    ]
}

/// The aged pool's share of the floor, in each case that was measured.
pub fn shares_of_floor(report: &Report) -> Vec<(&'static str, f64)> {
    let share = |case: &Case| {
        let series = |target| report.series(aged::GROUP.name, case.name, target);
        Some((case.name, series(gemeld::CURRENT)?.ratio(series(raw::FLOOR)?, IOPS)))
    };
    aged::GROUP.cases.iter().filter_map(share).collect()
}

/// Prints the goals that were measured.
pub fn print(rows: &[Row]) {
    let line = |title: &str, [value, must, aim, verdict]: [&str; 4]| {
        println!("{title:<54}{value:<17}{must:<19}{aim:<14}{verdict}");
    };
    let measured = rows.iter().filter(|row| row.parts.iter().any(|part| part.value.is_some()));
    for (index, row) in measured.enumerate() {
        if index == 0 {
            println!();
            line("goal", ["measured", "must", "aim", "result"]);
        }
        let column = |cell: fn(&Part) -> String| row.parts.iter().map(cell).collect::<Vec<_>>().join(", ");
        let value = column(Part::value_text);
        let must =
            column(|part| format!("{}{}{}", if part.is_maximum { "<=" } else { ">=" }, part.must, part.unit));
        let aim = column(|part| part.aim.map_or("-".to_owned(), |aim| format!("{aim}{}", part.unit)));
        line(row.title, [&value, &must, &aim, &column(|part| part.verdict().to_owned())]);
    }
}

impl Row {
    pub fn to_json(&self) -> Value {
        let part = |part: &Part| {
            json!({
                "case": part.case,
                "value": part.value,
                "unit": part.unit,
                "bound": if part.is_maximum { "maximum" } else { "minimum" },
                "must": part.must,
                "aim": part.aim,
                "must_met": part.meets(part.must),
                "aim_met": part.aim.and_then(|aim| part.meets(aim)),
            })
        };
        json!({ "title": self.title, "parts": self.parts.iter().map(part).collect::<Value>() })
    }
}

impl Part {
    /// Whether the value is at least as good as `bound`, if it was measured.
    pub fn meets(&self, bound: f64) -> Option<bool> {
        self.value.map(|value| if self.is_maximum { value <= bound } else { value >= bound })
    }

    pub fn verdict(&self) -> &'static str {
        match (self.meets(self.must), self.aim.and_then(|aim| self.meets(aim))) {
            (None, _) => "not run",
            (Some(false), _) => "MISSED",
            (Some(true), Some(true)) => "aim met",
            (Some(true), _) => "met",
        }
    }

    pub fn value_text(&self) -> String {
        self.value.map_or("-".to_owned(), |value| format!("{value:.2}{}", self.unit))
    }
}

impl Comparison {
    fn part(&self, report: &Report, case: &Case, must: f64, aim: Option<f64>) -> Part {
        let series = |target: &str| report.series(self.group, case.name, target);
        let value = series(self.target).and_then(|measured| match self.base {
            Some(base) => Some(measured.ratio(series(base)?, self.figure)),
            None => Some(measured.median(self.figure)),
        });
        let unit = if self.base.is_some() { "x" } else { "%" };
        Part { case: case.name, value, must, aim, unit, is_maximum: self.is_maximum }
    }
}
