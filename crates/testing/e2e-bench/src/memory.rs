//! Aged pools with their disks in memory and no polling, so that gemel's own work is most of the time.

use std::path::{Path, PathBuf};

use gemel_disk::file::Allocation;
use gemel_harness::cluster::{Cluster, ClusterSettings, Release};
use gemel_load::Workload;

use crate::case::{Case, RANDOM_READ_32, RANDOM_WRITE_32};
use crate::gemeld::{self, Shape, Site};
use crate::suite::{Group, Suite};
use crate::target::{Condition, Portal, Target, Volume};
use crate::{GIB, Result, aged, pair};

pub const GROUP: Group = Group {
    name: "memory",
    cases: &[RANDOM_READ_32, RANDOM_WRITE_32, WRITE_64K, CACHED_READ_32, MIRRORED_8K_1],
    space_gib: || Ok(0),
    run,
};

pub const WRITE_64K: Case = Case::new("random-64k-16", Workload::random(100, 64 << 10, 16));
pub const CACHED_READ_32: Case = Case::new("cached-read-32", RANDOM_READ_32.workload);
pub const MIRRORED_8K_1: Case = Case::new("mirrored-8k-1", Workload::random(100, 8192, 1));

/// The map fits in its cache. With more memory, earlier releases would not store it as tables.
const POOL: &str = "map_memory = \"12M\"\nspin_us = 0\ndefragment = false";
const CACHED_BYTES: u64 = 128 << 20;
const FOLDER: &str = "/dev/shm";

type Releases = [(&'static str, Option<PathBuf>)];

fn run(suite: &mut Suite, _: &Path) -> Result<()> {
    let mut releases = vec![(gemeld::CURRENT, None)];
    releases.extend(gemeld::before().map(|program| (gemeld::BEFORE, Some(program))));
    let needed = 4 * releases.len() as u64 + 1;
    if gemel_disk::file::available_bytes(Path::new(FOLDER))? < needed * GIB {
        return Err(format!("it needs {needed} GiB in {FOLDER}").into());
    }
    if suite.cases.iter().any(|case| case.name != MIRRORED_8K_1.name) {
        run_nodes(suite, tempfile::tempdir_in(FOLDER)?.path(), &releases)?;
    }
    if suite.cases.iter().any(|case| case.name == MIRRORED_8K_1.name) {
        run_pairs(suite, tempfile::tempdir_in(FOLDER)?.path(), &releases)?;
    }
    Ok(())
}

fn run_nodes(suite: &mut Suite, folder: &Path, releases: &Releases) -> Result<()> {
    let (mut sites, mut volumes) = (Vec::new(), Vec::new());
    for (name, program) in releases {
        let mut site =
            Site::start(&folder.join(name), &Shape { program: program.clone(), ..Shape::default() })?;
        site.set(POOL)?;
        sites.push(site);
    }
    // Releases differ in capacity.
    let bytes = (sites.iter().map(Site::capacity_bytes).min().unwrap_or(0) / 4 * 3) >> 20 << 20;
    for (site, (name, _)) in sites.iter().zip(releases) {
        suite.note(&format!(
            "{name}: a pool of {} MiB, a volume of {} MiB",
            site.capacity_bytes() >> 20,
            bytes >> 20
        ));
        let portal = site.filled_volume("bench", bytes)?;
        aged::age(suite, name, site, &portal)?;
        volumes.push(Volume::new(name, portal).variant(name, Condition::Aged { rounds: suite.rounds }));
    }
    compare(suite, &[RANDOM_READ_32, RANDOM_WRITE_32, WRITE_64K], &mut volumes)?;
    for (site, volume) in sites.iter_mut().zip(&mut volumes) {
        site.set(&format!("cache_memory = {}", 2 * CACHED_BYTES))?;
        volume.portal =
            Portal { bytes: CACHED_BYTES, processes: vec![site.node.process_id()], ..volume.portal.clone() };
        crate::cache::warm(&volume.portal)?;
    }
    compare(suite, &[CACHED_READ_32], &mut volumes)
}

/// These pools are fresh.
fn run_pairs(suite: &mut Suite, folder: &Path, releases: &Releases) -> Result<()> {
    let (mut pairs, mut volumes) = (Vec::new(), Vec::new());
    for (name, program) in releases {
        let release = match program {
            None => Release::Present,
            Some(program) => Release::Programs(program.with_file_name("")),
        };
        let settings = ClusterSettings {
            release,
            disk_bytes: GIB,
            allocation: Allocation::Sparse,
            io_threads: Some(1),
            pool: POOL.to_owned(),
            cpus: pair::CPUS.into(),
            ..ClusterSettings::default()
        };
        let cluster = Cluster::start_at(&folder.join(name), settings);
        let portal = pair::volume(&cluster, "bench", CACHED_BYTES, true);
        portal.fill()?;
        volumes.push(Volume::new(name, portal).variant(name, Condition::Latency { bulk: None }));
        pairs.push(cluster);
    }
    compare(suite, &[MIRRORED_8K_1], &mut volumes)
}

fn compare(suite: &mut Suite, cases: &[Case], volumes: &mut [Volume]) -> Result<()> {
    suite.compare(cases, &mut Vec::from_iter(volumes.iter_mut().map(|volume| volume as &mut dyn Target)))
}
