//! The main group: a pool that is 75 % full, measured fresh and then with its cleaner in steady state.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::case::{
    Case, MIXED_8K, RANDOM_READ_1, RANDOM_READ_32, RANDOM_WRITE_1, RANDOM_WRITE_4X32, RANDOM_WRITE_32,
    READ_1M, WRITE_1M,
};
use crate::gemeld::{self, Shape, Site};
use crate::raw::{self, Raw};
use crate::suite::{Group, Suite};
use crate::target::{Condition, Portal, Target, Volume};
use crate::tgtd::{self, Tgtd};
use crate::{GIB, Result, process, setting};

pub const GROUP: Group = Group { name: "aged", cases: CASES, space_gib, run };
pub const TARGETS: &[&str] =
    &[gemeld::CURRENT, gemeld::BEFORE, tgtd::DIRECT, tgtd::DURABLE, raw::NAME, raw::FLOOR];
/// The current release before ageing.
pub const FRESH: &str = "gemeld-fresh";
/// The same after ageing, with its map in the cache.
pub const MAP_CACHED: &str = "gemeld-map-cached";

/// Sequential writes come last, because they undo the ageing.
const CASES: &[Case] =
    &[RANDOM_READ_32, RANDOM_READ_1, READ_1M, RANDOM_WRITE_1, MIXED_8K, RANDOM_WRITE_32, WRITE_1M];
const CACHED_CASES: &[Case] = &[RANDOM_READ_32, RANDOM_READ_1, RANDOM_WRITE_32];
/// Random writes come last, because they begin it.
const FRESH_CASES: &[Case] = &[RANDOM_READ_32, READ_1M, WRITE_1M, RANDOM_WRITE_32];

/// The period over which the cleaner's work is compared with that of the period before.
const PERIOD: Duration = Duration::from_secs(8);
/// The largest relative difference between two periods in steady state.
const TOLERANCE: f64 = 0.1;

fn disk_gib() -> Result<u64> {
    Some(setting("BENCH_DISK_GIB", 3)?).filter(|gib| *gib > 0).ok_or("BENCH_DISK_GIB must not be zero".into())
}

/// Four disks per release, one file of the volume's size, which is less than two disks, and the floor's files.
fn space_gib() -> Result<u64> {
    Ok(1 + disk_gib()? * if gemeld::before().is_some() { 10 } else { 6 })
}

fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let mut releases = vec![(gemeld::CURRENT, FRESH, None)];
    releases.extend(gemeld::before().map(|program| (gemeld::BEFORE, "gemeld-before-fresh", Some(program))));
    releases.retain(|(name, ..)| suite.selection.has_target(name));

    let (mut sites, mut volumes) = (Vec::new(), Vec::new());
    for (name, _, program) in &releases {
        suite.progress(&format!("writing the disks of {name}"));
        let shape = Shape { disk_gib: disk_gib()?, program: program.clone(), ..Shape::default() };
        sites.push(Site::start(&folder.join(name), &shape)?);
    }
    // Releases differ in capacity. Without a pool to take it from, the size of the peers' file is that of one disk.
    let smallest = sites.iter().map(Site::capacity_bytes).min();
    let bytes = smallest.map_or(disk_gib()? * GIB, |capacity| (capacity / 4 * 3) >> 20 << 20);
    for (site, (name, fresh_name, _)) in sites.iter().zip(&releases) {
        suite.note(&format!("{name}: {}, a volume of {} MiB", site.describe(), bytes >> 20));
        volumes.push(Volume::new(fresh_name, site.filled_volume("bench", bytes)?));
        suite.settle(&[site.node.process_id()])?;
    }
    let mut peers = start_peers(suite, folder, bytes)?;

    let mut fresh: Vec<_> = volumes.iter_mut().map(|volume| volume as &mut dyn Target).collect();
    suite.compare(FRESH_CASES, &mut fresh)?;

    let mut aged = Vec::new();
    for ((site, volume), (name, ..)) in sites.iter().zip(&volumes).zip(&releases) {
        age(suite, name, site, &volume.portal)?;
        aged.push(volume.variant(name, Condition::Aged { rounds: suite.rounds }));
    }
    let mut targets: Vec<_> = aged.iter_mut().map(|volume| volume as &mut dyn Target).collect();
    for peer in &mut peers {
        targets.push(peer.as_mut());
    }
    suite.compare(CASES, &mut targets)?;

    let (Some(site), Some(volume)) = (sites.first_mut(), volumes.first()) else { return Ok(()) };
    if releases[0].0 != gemeld::CURRENT || suite.selection.cases_of(CACHED_CASES).is_empty() {
        return Ok(());
    }
    site.set("map_memory = \"512M\"")?;
    let portal = Portal { processes: vec![site.node.process_id()], ..volume.portal.clone() };
    age(suite, MAP_CACHED, site, &portal)?;
    let mut cached =
        Volume::new(MAP_CACHED, portal).variant(MAP_CACHED, Condition::Aged { rounds: suite.rounds });
    suite.compare(CACHED_CASES, &mut [&mut cached])
}

/// tgtd and the raw disk. They take turns, and neither caches, so they share one file.
fn start_peers(suite: &mut Suite, folder: &Path, bytes: u64) -> Result<Vec<Box<dyn Target>>> {
    let modes = Vec::from_iter(
        [tgtd::DIRECT, tgtd::DURABLE].into_iter().filter(|name| suite.selection.has_target(name)),
    );
    let [has_raw, has_floor] = [raw::NAME, raw::FLOOR].map(|name| suite.selection.has_target(name));
    let (file, mut peers) = (folder.join("plain.img"), Vec::<Box<dyn Target>>::new());
    if !modes.is_empty() || has_raw || has_floor {
        suite.note(&format!("tgtd and the raw disk use a file of {} MiB", bytes >> 20));
        process::prewrite(&file, bytes)?;
    }
    for mode in modes {
        peers.push(Box::new(Tgtd::start(folder, mode, &file)?));
    }
    if has_raw || has_floor {
        let raw = Raw::open(&file)?;
        if has_floor {
            peers.push(Box::new(raw.floor(&file)?));
        }
        if has_raw {
            peers.push(Box::new(raw));
        }
    }
    Ok(peers)
}

/// Overwrites at random until the volume's size has been written and the cleaner's work per write is steady, for at
/// most `AGE_SECONDS`.
pub fn age(suite: &mut Suite, name: &str, site: &Site, portal: &Portal) -> Result<()> {
    let (start, limit) = (Instant::now(), Duration::from_secs(setting("AGE_SECONDS", 50 * disk_gib()?)?));
    let mut load = portal.open(RANDOM_WRITE_4X32.workload)?;
    let (mut written, mut cleaned, mut previous) = (0, site.cleaned_bytes(), 0.0);
    let outcome = loop {
        process::check_interrupt()?;
        let period = load.run_for(PERIOD.min(limit))?;
        let before = std::mem::replace(&mut cleaned, site.cleaned_bytes());
        let moved = (cleaned - before) / period.bytes.max(1) as f64;
        written += period.bytes;
        let state = format!(
            "{:.2} volumes overwritten, {:.0} IOPS, {moved:.2} bytes cleaned per host byte",
            written as f64 / portal.bytes as f64,
            period.per_second(),
        );
        if written >= portal.bytes && (moved - previous).abs() < TOLERANCE * moved {
            break format!("{name} is in steady state: {state}");
        }
        if start.elapsed() >= limit {
            break format!("{name} is NOT in steady state (raise AGE_SECONDS): {state}");
        }
        suite.progress(&format!("ageing {name}: {state}"));
        previous = moved;
    };
    load.close()?;
    suite.note(&outcome);
    suite.settle(&portal.processes)
}
