//! Sustained random overwrites: the latency before and during cleaning, and the recovery time after the node is killed.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::case::RANDOM_WRITE_32;
use crate::report::{IOPS, P99_US, median};
use crate::suite::{Group, Suite};
use crate::target::Sample;
use crate::{Result, fresh, gemeld, setting};

pub const GROUP: Group = Group { name: NAME, cases: &[], space_gib: fresh::node_space_gib, run };
const NAME: &str = "cleaning";

/// Bytes read per write from which a round counts as cleaning.
const CLEANING_READS: u64 = 512;

/// IOPS during `PACED_MINUTES`: a typical write rate, and low enough for a machine that has other work.
const PACE: u64 = 4000;

/// Overwrites half a pool at random for `MINUTES` (default 1), then at a fixed rate for
/// `PACED_MINUTES` (default 0), then kills the node. Prints three lines.
fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let (mut node, portal) = fresh::start_node(folder, gemeld::CURRENT)?;
    let case = &RANDOM_WRITE_32;
    let (mut idle, mut busy) = (Vec::new(), Vec::new());
    let end = Instant::now() + Duration::from_secs(60 * setting("MINUTES", 1)?);
    while Instant::now() < end {
        let round = portal.run(case, suite.window)?;
        // Under a write-only load, only the cleaner reads.
        match round.usage.disk_read_bytes / round.load.operations.max(1) {
            0 => idle.push(round),
            CLEANING_READS.. => busy.push(round),
            _ => {}
        }
    }
    if idle.is_empty() || busy.is_empty() {
        return Err("the cleaner was never idle, or always idle: change MINUTES or SECONDS".into());
    }
    let p99 = |rounds: &[Sample]| median(rounds.iter().map(P99_US));
    let rate = |rounds: &[Sample]| median(rounds.iter().map(IOPS));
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
    let mut operations: u64 = idle.iter().chain(&busy).map(|round| round.load.operations).sum();
    let paced = Duration::from_secs(60 * setting("PACED_MINUTES", 0)?);
    if !paced.is_zero() {
        node.administer(&["volume", "set", "bench", "--iops", &PACE.to_string()]);
        operations += portal.run(case, paced)?.load.operations;
    }
    println!("{NAME}: peak memory {} MiB", node.memory_bytes("VmHWM") >> 20);
    node.kill();
    let start = Instant::now();
    node.restart();
    println!(
        "{NAME}: killed after {operations} writes, serving again after {:.1} s",
        start.elapsed().as_secs_f64()
    );
    Ok(())
}
