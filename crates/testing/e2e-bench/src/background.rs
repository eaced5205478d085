//! The cost of background work to hosts: random reads beside a scrub, compression and restriping.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::case::RANDOM_READ_32;
use crate::gemeld::{Shape, Site};
use crate::suite::{Group, Suite};
use crate::{GIB, Result};

pub const GROUP: Group = Group { name: NAME, cases: &[], space_gib: || Ok(6), run };
const NAME: &str = "background";

/// Prints one line, and fails if hosts are too slow or a task stands still.
fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let site = Site::start(&folder.join(NAME), &Shape::default())?;
    let (node, portal) = (&site.node, site.filled_volume("bench", GIB / 2)?);
    let text = Vec::from_iter((0u32..).flat_map(|row| format!("{row:>31}\n").into_bytes()).take(MIB));
    let (image, disk) =
        (write_file(&folder.join("image"), &text)?, write_file(&folder.join("disk"), &vec![0; MIB])?);
    site.volume("cold", GIB);
    node.administer(&["volume", "import", &image, "cold", "--confirm", "cold"]);
    suite.settle(&portal.processes)?;
    let rate = || portal.run(&RANDOM_READ_32, WINDOW).map(|sample| sample.load.per_second());
    let pool = || serde_json::from_str::<Value>(&node.administer(&["--json", "pool", "show"]));
    let alone = rate()?;

    node.administer(&["volume", "set", "cold", "--compress", "on"]);
    node.administer(&["pool", "expand", &disk]);
    node.administer(&["pool", "scrub", "start"]);
    node.administer(&["pool", "compress"]);
    let (before, kept, after) = (pool()?, rate()? / alone, pool()?);
    let are_due = after["scrub"]["running"] == true
        && after["compression"]["running"] == true
        && after["restripe"].is_object();
    let change = |task: &str, field: &str| {
        let [before, after] = [&before, &after].map(|pool| pool[task][field].as_f64().unwrap_or(0.0));
        (after - before) / 1e6
    };
    let done @ [scrubbed, compressed, restriped] = [
        change("scrub", "checked_blocks") * 4096.0,
        -change("compression", "pending_bytes"),
        change("restripe", "done_bytes"),
    ];
    println!(
        "{NAME}: {} at {kept:.2}x of {alone:.0} IOPS (goal {GOAL}), while {scrubbed:.0} MB were scrubbed, \
         {compressed:.0} MB compressed and {restriped:.0} MB restriped",
        RANDOM_READ_32.name
    );
    if !are_due {
        return Err(format!("a task ended during the measurement: {after}").into());
    }
    if kept < GOAL || done.iter().any(|amount| *amount <= 0.0) {
        Err("the goal was missed".into())
    } else {
        Ok(())
    }
}

/// Fills a file of 1 GiB with copies of one MiB, and returns its path.
fn write_file(path: &Path, piece: &[u8]) -> Result<String> {
    let mut file = File::create(path)?;
    (0..1024).try_for_each(|_| file.write_all(piece))?;
    file.sync_all()?;
    Ok(path.display().to_string())
}

const GOAL: f64 = 0.7;
/// Each task takes several turns in this time, and a scrub saves its progress.
const WINDOW: Duration = Duration::from_secs(12);
const MIB: usize = 1 << 20;
