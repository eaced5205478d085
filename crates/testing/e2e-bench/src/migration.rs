//! `gemel volume migrate` from tgtd: the wait for the first read, reads of uncopied data, and the copy beside `qemu-img convert`.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use gemel_load::Endpoint;

use crate::case::{RANDOM_READ_1, RANDOM_READ_32};
use crate::gemeld::{Shape, Site};
use crate::suite::{Group, Suite};
use crate::target::Portal;
use crate::tgtd::{DIRECT, Tgtd};
use crate::{GIB, Result, report};

pub const GROUP: Group = Group { name: "migration", cases: &[], space_gib: || Ok(9), run };

/// The largest file of ext4.
const SPARSE_BYTES: u64 = (16 << 40) - 4096;

fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let site = Site::start(folder, &Shape { disk_gib: 2, ..Shape::default() })?;
    let serve = |name: &str, bytes| {
        File::create(folder.join(name))?.set_len(bytes)?;
        Tgtd::start(folder, DIRECT, &folder.join(name))
    };
    let (sparse, full) = (serve("sparse", SPARSE_BYTES)?, serve("full", GIB / 2)?);
    let began = Instant::now();
    migrate(&site, sparse.portal(), "large")?.run(&RANDOM_READ_1, Duration::from_millis(5))?;
    suite.note(&format!("16 TiB are readable after {:.2?}", began.elapsed()));

    let (source, mut reads, mut copies) = (full.portal(), Vec::new(), Vec::new());
    source.fill()?;
    for round in 0..suite.rounds {
        let [name, plain] = ["moved", "plain"].map(|name| format!("{name}-{round}"));
        let (moved, rate) =
            (migrate(&site, source, &name)?, |portal: &Portal| portal.run(&RANDOM_READ_32, suite.window));
        reads.push(rate(&moved)?.load.per_second() / rate(source)?.load.per_second());
        let began = Instant::now();
        site.node.administer(&["volume", "migrate", &name, "--limit", "0"]);
        while site.node.administer(&["volume", "migrate", &name]).contains("copying") {
            crate::process::check_interrupt()?;
            std::thread::sleep(Duration::from_millis(50));
        }
        let copied = began.elapsed();
        site.node.administer(&["volume", "migrate", &name, "--wait"]);
        let (compared, converted) = (began.elapsed(), convert(source, &site.volume(&plain, source.bytes))?);
        suite.progress(&format!(
            "copied after {copied:.2?}, compared after {compared:.2?}; qemu-img takes {converted:.2?}"
        ));
        copies.push(converted.div_duration_f64(copied));
        [name, plain]
            .iter()
            .for_each(|name| drop(site.node.administer(&["volume", "delete", name, "--force"])));
    }
    let [reads, copies] = [reads, copies].map(|ratios| report::median(ratios.into_iter()));
    suite.note(&format!(
        "uncopied reads at {reads:.2}x of the source; the copy at {copies:.2}x of qemu-img convert"
    ));
    Ok(())
}

/// Starts a migration that hardly copies.
fn migrate(site: &Site, source: &Portal, name: &str) -> Result<Portal> {
    site.node.administer(&["volume", "migrate", &url(source), name, "--limit", "4K"]);
    site.node.administer(&["access", "allow", name, "*"]);
    let volume: serde_json::Value =
        serde_json::from_str(&site.node.administer(&["--json", "volume", "show", name]))?;
    let endpoint = Endpoint::new(site.node.portals[0], volume["target"].as_str().ok_or("no target")?);
    Ok(Portal { endpoint, bytes: source.bytes, processes: vec![site.node.process_id()] })
}

fn convert(from: &Portal, to: &Portal) -> Result<Duration> {
    let began = Instant::now();
    let status = Command::new("qemu-img")
        .args(["convert", "-n", "-f", "raw", "-O", "raw", &url(from), &url(to)])
        .status();
    match status.map_err(|error| format!("qemu-img: {error}"))?.success() {
        true => Ok(began.elapsed()),
        false => Err("qemu-img convert failed".into()),
    }
}

fn url(Portal { endpoint, .. }: &Portal) -> String {
    format!("iscsi://{}/{}/{}", endpoint.address, endpoint.target_name, endpoint.lun)
}
