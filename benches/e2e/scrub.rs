//! The impact of a scrub on hosts: random reads, alternately with and without a scrub.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use crate::case::CASES;
use crate::{gemeld, load, report, setting};

/// Name on the command line.
pub const NAME: &str = "scrub";

/// Prints one line.
pub fn run(folder: &Path, duration: Duration) -> Result<(), Box<dyn Error>> {
    let target = gemeld::start(&folder.join(NAME), "gemeld")?;
    let case = CASES.iter().find(|case| case.name == "random-read-32").ok_or("the case was renamed")?;
    let (mut ratios, mut scrubbed) = (Vec::new(), Vec::new());
    for _ in 0..setting("ROUNDS", 3) {
        let alone = load::run(&target.portal, case, duration)?;
        target.node.administer(&["pool", "scrub", "start"]);
        let beside = load::run(&target.portal, case, duration)?;
        target.node.administer(&["pool", "scrub", "stop"]);
        ratios.push(beside.per_second() / alone.per_second());
        let bytes = beside.usage.disk_read_bytes.saturating_sub(beside.operations * 4096);
        scrubbed.push(bytes as f64 / 1e6 / duration.as_secs_f64());
    }
    println!(
        "{NAME}: {} at {:.2}x of its rate without a scrub, while the scrub reads {:.0} MB/s",
        case.name,
        report::median(ratios.into_iter()),
        report::median(scrubbed.into_iter()),
    );
    Ok(())
}
