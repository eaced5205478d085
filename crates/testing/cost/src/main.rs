//! `make cost`: counts the work that the real daemon does for each command. docs/benchmarks.md describes the method.
//!
//! This program is also `gemeld`, `gemel` and `gemel-witness`, by the name of the link that starts it. It replaces a few
//! functions of libc (`interpose`), so that the load and the data path take turns in virtual time (`lockstep`). A run
//! therefore does about the same work however fast the machine or valgrind is.

mod callgrind;
mod interpose;
mod lockstep;
mod scenario;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;

use gemel_cost::counts::MISSES;
use gemel_cost::report::Report;
use scenario::{SCENARIOS, Scenario};

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The folder of a running scenario, for its processes.
const FOLDER_VARIABLE: &str = "GEMEL_COST_FOLDER";

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args());
    let folder = std::env::var_os(FOLDER_VARIABLE).map(PathBuf::from);
    let result = match (arguments[0].rsplit('/').next(), folder) {
        (Some("gemel"), _) => return gemel_setup::run_command_line(),
        (Some("gemel-witness"), folder) => {
            folder.map_or(Ok(()), |folder| lockstep::attach(&folder, None)).map(|()| gemel_witness::run())
        }
        (Some("gemeld"), folder) => prepare_node(&arguments, folder).map(|()| gemel_daemon::run()),
        (_, Some(folder)) => scenario::run(&folder, &arguments[1]).map(|()| ExitCode::SUCCESS),
        (_, None) => count(&arguments[1..]).map(|()| ExitCode::SUCCESS),
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

/// Starts a scenario's node again under callgrind if its pool is aged, and then joins it to the lockstep. Subcommands run as they are.
fn prepare_node(arguments: &[String], folder: Option<PathBuf>) -> Result<()> {
    let (Some(folder), [_, _, configuration]) = (folder, arguments) else { return Ok(()) };
    let node = usize::from(configuration.ends_with("/b/gemeld.toml"));
    if folder.join(scenario::AGED).exists() && !callgrind::is_running() {
        return Err(callgrind::exec(&folder.join(format!("dump-{node}")), arguments).into());
    }
    lockstep::attach(&folder, Some(node))
}

/// Reports the selected cases. One that has grown is counted again, because its share of merges differs from run to run.
fn count(arguments: &[String]) -> Result<()> {
    let [output, baseline, words @ ..] = arguments else {
        return Err("usage: gemel-cost OUTPUT BASELINE [WORD...]; `make cost` runs it".into());
    };
    let (recorded, mut words) = (std::fs::read_to_string(baseline)?, words.to_vec());
    let mut runs = 1;
    loop {
        let report = measure(Path::new(output), &words)?;
        println!("{report}");
        if std::env::var_os("UPDATE").is_some_and(|value| !value.is_empty()) {
            return Ok(std::fs::write(baseline, report.updated(&recorded))?);
        }
        match report.check(&recorded) {
            Err(faults) if runs < MAX_RUNS => println!("{faults}\nCounting these cases again."),
            checked => return Ok(checked?),
        }
        (words, runs) = (report.failing(&recorded), runs + 1);
    }
}

/// Runs the scenarios that have a selected case, one on each of two CPUs.
fn measure(output: &Path, words: &[String]) -> Result<Report> {
    let selected =
        Vec::from_iter(SCENARIOS.iter().filter(|scenario| scenario.selected(words).next().is_some()));
    if selected.is_empty() {
        let names = SCENARIOS.iter().flat_map(|scenario| scenario.selected(&[]).map(|(_, name)| name));
        return Err(format!("no such case; the cases are {}", Vec::from_iter(names).join(" ")).into());
    }
    let waiting = Mutex::new(selected.iter());
    let next = || waiting.lock().ok()?.next();
    std::thread::scope(|scope| {
        let work = |cpu| std::iter::from_fn(next).try_for_each(|scenario| start(scenario, output, cpu));
        let workers = [0, 1].map(|cpu| scope.spawn(move || work(cpu)));
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| "a worker panicked")?)
    })?;

    let mut report = Report::default();
    for scenario in selected {
        let folder = output.join(scenario.name);
        let dumps = gemel_cost::dump::read_all(&folder)?;
        for (period, name) in scenario.selected(words) {
            let of = |period| dumps.iter().filter(move |dump| dump.period == period);
            let misses = |period: &u32| {
                of(*period)
                    .flat_map(|dump| dump.by_crate.values())
                    .map(|counts| counts.0[MISSES] as u64)
                    .sum::<u64>()
            };
            let counted =
                scenario::repetitions(period).into_iter().filter(|period| of(*period).next().is_some());
            report.add(
                &name,
                scenario::counted(&folder, period)?,
                of(counted.min_by_key(misses).unwrap_or(period)),
            )?;
        }
    }
    Ok(report)
}

/// Runs a scenario in a process of its own, because a process has one lockstep.
fn start(scenario: &Scenario, output: &Path, cpu: usize) -> Result<()> {
    let folder = output.join(scenario.name);
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    std::fs::create_dir_all(&folder)?;
    let status = Command::new("taskset")
        .args(["-c", &cpu.to_string()])
        .arg(std::env::current_exe()?)
        .arg(scenario.name)
        .env(FOLDER_VARIABLE, folder.canonicalize()?)
        .env("GEMEL_LOG", "info,gemel_store=debug")
        .status()?;
    if status.success() { Ok(()) } else { Err(format!("the scenario {} failed", scenario.name).into()) }
}

/// A case fails if it has grown in all of them.
const MAX_RUNS: u32 = 3;
