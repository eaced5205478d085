//! Sustained random overwrites: the latency before and during cleaning, and the recovery time after the node is killed.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::case::CASES;
use crate::load::{self, Measurement};
use crate::{gemeld, report, setting};

/// Name on the command line.
pub const NAME: &str = "cleaning";

/// Bytes read per write from which a round counts as cleaning.
const CLEANING_READS: u64 = 512;

/// IOPS during `PACED_MINUTES`: a typical write rate, and low enough for a machine that has other work.
const PACE: u64 = 4000;

/// Overwrites half a pool at random for `MINUTES` (default 1) in rounds of `duration`, then at a fixed rate for
/// `PACED_MINUTES` (default 0), then kills the node. Prints three lines.
pub fn run(folder: &Path, duration: Duration) -> Result<(), Box<dyn Error>> {
    let mut target = gemeld::start(&folder.join(NAME), "gemeld")?;
    let case = CASES.iter().find(|case| case.name == "random-write-32").ok_or("the case was renamed")?;
    let (mut idle, mut busy) = (Vec::new(), Vec::new());
    let end = Instant::now() + Duration::from_secs(60 * setting("MINUTES", 1));
    while Instant::now() < end {
        let round = load::run(&target.portal, case, duration)?;
        // Under a write-only load, only the cleaner reads.
        match round.usage.disk_read_bytes / round.operations {
            0 => idle.push(round),
            CLEANING_READS.. => busy.push(round),
            _ => {}
        }
    }
    if idle.is_empty() || busy.is_empty() {
        return Err("the cleaner was never idle, or always idle: change MINUTES or SECONDS".into());
    }
    let p99 = |rounds: &[Measurement]| {
        report::median(rounds.iter().map(|round| round.latency_ns.value_at_quantile(0.99) as f64)) / 1000.0
    };
    let rate = |rounds: &[Measurement]| report::median(rounds.iter().map(Measurement::per_second));
    println!(
        "{NAME}: {}, p99 {:.0} us before cleaning ({:.0} IOPS), {:.0} us during cleaning ({:.0} IOPS): \
         {:.1}x (maximum 3x)",
        case.name,
        p99(&idle),
        rate(&idle),
        p99(&busy),
        rate(&busy),
        p99(&busy) / p99(&idle),
    );
    let mut operations: u64 = idle.iter().chain(&busy).map(|round| round.operations).sum();
    let paced = Duration::from_secs(60 * setting("PACED_MINUTES", 0));
    if !paced.is_zero() {
        target.node.administer(&["volume", "set", "bench", "--iops", &PACE.to_string()]);
        operations += load::run(&target.portal, case, paced)?.operations;
    }
    println!("{NAME}: peak memory {} MiB", target.node.memory_bytes("VmHWM") >> 20);
    target.node.kill();
    let start = Instant::now();
    target.node.restart();
    println!(
        "{NAME}: killed after {operations} writes, serving again after {:.1} s",
        start.elapsed().as_secs_f64()
    );
    Ok(())
}
