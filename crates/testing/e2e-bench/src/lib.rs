//! End to end over iSCSI on loopback: gemeld in the shapes that a site has, beside Debian's tgtd and the raw disk.
//!
//! A group starts its targets, runs its cases in rounds that alternate between them, and removes its files. The run
//! ends with the goals, as a table, as JSON and as a plot. docs/benchmarks.md describes the method, the arguments and
//! the environment variables.

mod aged;
mod background;
mod cache;
mod case;
mod cleaning;
mod copy;
mod fresh;
mod gemeld;
mod goals;
mod memory;
mod migration;
mod pair;
mod plot;
mod profile;
mod raw;
mod replication;
mod report;
mod scale;
mod scrub;
mod selection;
mod stream;
mod suite;
mod target;
mod tgtd;
mod unmapped;
mod variants;

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

use gemel_counterparts::initiator as session;
use gemel_counterparts::ports;
use gemel_counterparts::process::{self, LOAD_CPU, TARGET_CPU};
use selection::Selection;
use suite::{Group, Suite};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

const GIB: u64 = 1 << 30;

/// The groups of the default run.
const DEFAULT_GROUPS: &[Group] = &[
    aged::GROUP,
    cache::GROUP,
    memory::GROUP,
    variants::DEGRADED,
    variants::VOLUMES,
    variants::FAIRNESS,
    pair::GROUP,
    variants::THREADS,
];
/// The groups that run only by name.
const OTHER_GROUPS: &[Group] = &[
    fresh::GROUP,
    variants::PARITY,
    variants::NVME,
    scale::LARGE,
    scale::COMPRESSION,
    cleaning::GROUP,
    copy::GROUP,
    scrub::GROUP,
    background::GROUP,
    unmapped::GROUP,
    stream::GROUP,
    replication::GROUP,
    migration::GROUP,
];

/// Runs the groups and cases that the command line selects.
pub fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let arguments = std::env::args().skip(1).filter(|argument| !argument.starts_with("--"));
    let selection = Selection::parse(arguments)?;
    let groups = selection.groups()?;
    let mut suite = Suite::new(selection)?;
    let base = setting("BENCH_DIR", PathBuf::from("target"))?;
    std::fs::create_dir_all(&base)?;
    check_space(&base, &groups)?;
    if cfg!(debug_assertions) {
        println!("This build has debug assertions, so its figures are too low.");
    }
    process::catch_interrupts();
    process::pin_to(LOAD_CPU).map_err(|error| format!("the benchmark needs CPUs 0 and 1: {error}"))?;

    let mut failed = Vec::new();
    for (index, group) in groups.iter().enumerate() {
        let folder = tempfile::Builder::new().prefix("bench-").tempdir_in(std::fs::canonicalize(&base)?)?;
        suite.begin(group);
        suite.progress(&format!("group {} of {}", index + 1, groups.len()));
        // The test harness reports a node's failure by a panic. The results of the other groups are still of use.
        let result = catch_unwind(AssertUnwindSafe(|| (group.run)(&mut suite, folder.path())));
        if let Err(error) = result.unwrap_or_else(|_| Err("see the message above".into())) {
            suite.note(&format!("FAILED: {error}"));
            failed.push(group.name);
        }
        if process::check_interrupt().is_err() {
            break;
        }
    }
    suite.progress("finished");
    suite.report.publish(&setting("BENCH_OUTPUT", PathBuf::from("target/bench"))?)?;
    process::check_interrupt()?;
    if failed.is_empty() { Ok(()) } else { Err(format!("failed groups: {}", failed.join(", ")).into()) }
}

fn check_space(base: &Path, groups: &[&Group]) -> Result<()> {
    let mut needed = 0;
    for group in groups {
        // One more GiB is for logs and state directories.
        needed = needed.max((group.space_gib)()? + 1);
    }
    let available = gemel_disk::file::available_bytes(base)? / GIB;
    println!("The run needs {needed} GiB in {}, where {available} GiB are free.", base.display());
    if available < needed {
        return Err("not enough free space: set BENCH_DIR, or lower BENCH_DISK_GIB".into());
    }
    Ok(())
}

/// The value of an environment variable, or `default` if it is unset or empty.
fn setting<T: FromStr>(name: &str, default: T) -> Result<T> {
    match std::env::var(name) {
        Ok(value) if !value.is_empty() => {
            value.parse().map_err(|_| format!("invalid {name}: {value}").into())
        }
        _ => Ok(default),
    }
}
