//! The impact of a scrub on hosts: random reads, alternately with and without a scrub.

use std::path::Path;

use crate::case::RANDOM_READ_32;
use crate::suite::{Group, Suite};
use crate::{Result, fresh, gemeld, report};

pub const GROUP: Group = Group { name: NAME, cases: &[], space_gib: fresh::node_space_gib, run };
const NAME: &str = "scrub";

/// Prints one line.
fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let (node, portal) = fresh::start_node(folder, gemeld::CURRENT)?;
    let case = &RANDOM_READ_32;
    let (mut ratios, mut scrubbed) = (Vec::new(), Vec::new());
    for _ in 0..suite.rounds {
        let alone = portal.run(case, suite.window)?;
        node.administer(&["pool", "scrub", "start"]);
        let beside = portal.run(case, suite.window)?;
        node.administer(&["pool", "scrub", "stop"]);
        ratios.push(beside.load.per_second() / alone.load.per_second());
        let bytes = beside.usage.disk_read_bytes.saturating_sub(beside.load.bytes);
        scrubbed.push(bytes as f64 / 1e6 / beside.load.elapsed.as_secs_f64());
    }
    println!(
        "{NAME}: {} at {:.2}x of its rate without a scrub, while the scrub reads {:.0} MB/s",
        case.name,
        report::median(ratios.into_iter()),
        report::median(scrubbed.into_iter()),
    );
    Ok(())
}
