//! Asynchronous replication between two nodes in network namespaces: the bytes on the wire, the use of a slow line, the
//! time to find changes, and the impact on hosts. It needs root.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::case::{Case, MIXED_8K, RANDOM_WRITE_1, RANDOM_WRITE_32};
use crate::gemeld::{Shape, Site};
use crate::suite::{Group, Suite};
use crate::target::Portal;
use crate::{GIB, LOAD_CPU, Result, process, report};
use gemel_counterparts::rooms::Rooms;
use gemel_counterparts::slow_link::{Line, SlowLink};

pub const GROUP: Group = Group { name: NAME, cases: &[], space_gib: || Ok(SITE_GIB), run };
const NAME: &str = "replication";
const DISK_GIB: u64 = 3;
/// Each site has four disks.
const SITE_GIB: u64 = 4 * DISK_GIB;
const LINE: Line = Line {
    bits_per_second: 100_000_000,
    round_trip: Duration::from_millis(50),
    queue: Duration::from_millis(100),
};
/// The volumes and their sizes. Both are full.
const VOLUMES: [(&str, u64); 2] = [("small", GIB / 8), ("large", 2 * GIB)];

/// Prints its results.
fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let free_gib = gemel_disk::file::available_bytes(Path::new("/dev/shm"))? / GIB;
    if free_gib < SITE_GIB {
        return Err(format!(
            "the destination needs {SITE_GIB} GiB in /dev/shm, where {free_gib} GiB are free"
        )
        .into());
    }
    let (rooms, rounds, window) = (Rooms::build()?, suite.rounds, suite.window);
    // A thread never leaves its namespace, and the nodes end with the thread that started them.
    let measure = || {
        rooms.namespace_switch("b")();
        // A real destination and a real line take neither the source's disk nor the hosts' processor.
        let memory = tempfile::tempdir_in("/dev/shm")?;
        let shape = Shape { disk_gib: DISK_GIB, cpu: Some(LOAD_CPU), ..Shape::default() };
        let third = process::at_idle_priority(|| Site::start(memory.path(), &shape))??;
        let token = json(&third, &["remote", "token", "--address", &Rooms::addresses("a", "b")[0]])?;
        rooms.namespace_switch("a")();
        let source = Site::start(&folder.join("source"), &Shape { disk_gib: DISK_GIB, ..Shape::default() })?;
        source.node.administer(&["remote", "add", "dr", token[0]["token"].as_str().ok_or("no token")?]);
        let mut portals = Vec::new();
        for (volume, bytes) in VOLUMES {
            portals.push(source.filled_volume(volume, bytes)?);
            source.node.administer(&["replication", "add", volume, "--to", "dr", "--every", "1day"]);
            send(&source, volume)?;
        }
        finding_changes(&source, &portals, rounds)?;
        let _line = process::at_idle_priority(|| SlowLink::new(&rooms, LINE))??;
        slow_line(&source, &portals[1], rounds)?;
        [RANDOM_WRITE_1, MIXED_8K]
            .iter()
            .try_for_each(|case| host_latency(&source, &portals[1], case, (rounds, window)))
    };
    let outcome =
        std::thread::scope(|scope| scope.spawn(|| measure().map_err(|error| error.to_string())).join());
    Ok(outcome.map_err(|_| "see the message above")??)
}

/// The same amount of changes, over a fast link: in the small volume, in as small a part of the large one, and all over
/// the large one, where each changed block needs another block of the map.
fn finding_changes(source: &Site, portals: &[Portal], rounds: usize) -> Result<()> {
    let part = Portal { bytes: portals[0].bytes, ..portals[1].clone() };
    let places = [("small", &portals[0]), ("large", &part), ("large", &portals[1])];
    let mut per_mib = places.map(|_| Vec::new());
    for _ in 0..rounds {
        for (times, (volume, portal)) in per_mib.iter_mut().zip(places) {
            let changed = change(source, volume, portal, 8 << 20)?;
            let elapsed_ms = send(source, volume)?["elapsed_ms"].as_f64().ok_or("no transfer")?;
            times.push(elapsed_ms / (changed / f64::from(1 << 20)));
        }
    }
    let [small, part, all] = per_mib.map(|times| report::median(times.into_iter()));
    println!(
        "{NAME}: a changed MiB takes {small:.1} ms; in a volume of {} times the size {:.2}x, and {:.2}x if spread all over it",
        VOLUMES[1].1 / VOLUMES[0].1,
        part / small,
        all / small,
    );
    Ok(())
}

fn slow_line(source: &Site, portal: &Portal, rounds: usize) -> Result<()> {
    let (mut overheads, mut shares) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let changed = change(source, "large", portal, 192 << 20)?;
        let (before, began) = (line_bytes()?, Instant::now());
        send(source, "large")?;
        shares.push(changed * 8.0 / began.elapsed().as_secs_f64() / LINE.bits_per_second as f64);
        overheads.push((line_bytes()? - before) / changed);
    }
    println!(
        "{NAME}: scattered, incompressible changes use {:.2} of the line, with {:.3}x their size in IP packets",
        report::median(shares.into_iter()),
        report::median(overheads.into_iter()),
    );
    Ok(())
}

fn host_latency(
    source: &Site,
    portal: &Portal,
    case: &Case,
    (rounds, window): (usize, Duration),
) -> Result<()> {
    let p99 =
        || Ok::<_, Box<dyn std::error::Error>>(portal.run(case, window)?.load.latency(0.99).as_secs_f64());
    let is_sending = || {
        Ok::<_, Box<dyn std::error::Error>>(
            !json(source, &["replication", "list", "large"])?[0]["transfer"].is_null(),
        )
    };
    change(source, "large", portal, LINE.bits_per_second / 8 * 2 * (window.as_secs() + 2) * rounds as u64)?;
    let (mut ratios, mut shares) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        source.node.administer(&["replication", "run", "large"]);
        while !is_sending()? {}
        std::thread::sleep(Duration::from_secs(1));
        let (before, began) = (line_bytes()?, Instant::now());
        let beside = p99()?;
        shares.push(
            (line_bytes()? - before) * 8.0 / began.elapsed().as_secs_f64() / LINE.bits_per_second as f64,
        );
        if !is_sending()? {
            return Err("the transfer ended during a round".into());
        }
        source.node.administer(&["replication", "pause", "large"]);
        while is_sending()? {}
        std::thread::sleep(Duration::from_secs(1));
        ratios.push(beside / p99()?);
    }
    println!(
        "{NAME}: the p99 of {} is {:.2}x during a transfer that uses {:.2} of the line",
        case.name,
        report::median(ratios.into_iter()),
        report::median(shares.into_iter()),
    );
    send(source, "large").map(drop)
}

/// Overwrites random blocks. Returns the bytes that differ from the last recovery point, which are at least `bytes`.
fn change(source: &Site, volume: &str, portal: &Portal, bytes: u64) -> Result<f64> {
    let snapshots = json(source, &["snapshot", "list", volume])?;
    let base =
        format!("{volume}@{}", snapshots.last().and_then(|last| last["name"].as_str()).ok_or("no snapshot")?);
    let (mut load, mut written) = (portal.open(RANDOM_WRITE_32.workload)?, 0);
    while written < bytes + bytes / 8 {
        written += load.run_for(Duration::from_millis(10))?.bytes;
    }
    load.close()?;
    Ok(json(source, &["snapshot", "diff", &base])?.iter().filter_map(|range| range["length"].as_f64()).sum())
}

/// Sends a recovery point, and returns the figures of its transfer.
fn send(source: &Site, volume: &str) -> Result<Value> {
    Ok(json(source, &["replication", "run", volume, "--wait"])?[0]["last_transfer"].take())
}

fn json(site: &Site, arguments: &[&str]) -> Result<Vec<Value>> {
    let output = site.node.administer(&[&["--json"], arguments].concat());
    Ok(output.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

/// The bytes that this thread's namespace has sent over the slow line, including lost packets.
fn line_bytes() -> Result<f64> {
    let devices = std::fs::read_to_string("/proc/thread-self/net/dev")?;
    let counters =
        devices.lines().find_map(|line| line.trim_start().strip_prefix("slow:")).ok_or("no slow line")?;
    Ok(counters.split_whitespace().nth(8).ok_or("no counter")?.parse()?)
}
