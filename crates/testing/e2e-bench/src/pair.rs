//! A mirrored volume and a local one of the same pair, both served by node a, and the mirrored one through node b.
//!
//! Node a runs on the targets' CPU, and node b and the witness on the load's CPU. A real cluster has at least four
//! processors for this work, so only the ratios between the volumes show the cost of mirroring.

use std::path::Path;

use gemel_disk::file::Allocation;
use gemel_load::Endpoint;

use crate::case::{RANDOM_READ_32, RANDOM_WRITE_1, RANDOM_WRITE_32, READ_1M, WRITE_1M};
use crate::gemeld::{self, HOLE_BYTES, LARGE_DISK_BYTES, TAIL_BYTES};
use crate::suite::{Group, Suite};
use crate::target::{Portal, Target, Volume};
use crate::{GIB, LOAD_CPU, Result, TARGET_CPU, process};
use gemel_harness::cluster::{Cluster, ClusterSettings, NODES, Release};

pub const GROUP: Group = Group {
    name: "mirror",
    cases: &[READ_1M, RANDOM_READ_32, WRITE_1M, RANDOM_WRITE_1, RANDOM_WRITE_32],
    space_gib: || Ok(16),
    run,
};

/// The names of the targets.
pub const LOCAL: &str = "pair-local";
pub const MIRRORED: &str = "pair-mirrored";
pub const MIRRORED_BEFORE: &str = "pair-before";
const FORWARDED: &str = "pair-forwarded";

/// The size of each volume. Together they fill about half of node a's pool.
const VOLUME_BYTES: u64 = 320 << 20;

pub const CPUS: [(&str, usize); 3] = [("a", TARGET_CPU), ("b", LOAD_CPU), ("w", LOAD_CPU)];

fn start(suite: &Suite, folder: &Path, release: Release) -> Result<Cluster> {
    let settings = ClusterSettings {
        release,
        disk_bytes: GIB - TAIL_BYTES,
        hole_bytes: HOLE_BYTES,
        allocation: Allocation::Preallocated,
        io_threads: Some(1),
        // The capacity is a little more than one disk's.
        pool: gemeld::pool_settings(GIB)? + "\ncache_memory = 0",
        cpus: CPUS.into(),
        ..ClusterSettings::default()
    };
    suite.progress(&format!("starting a pair: {}", settings.pool.replace('\n', ", ")));
    let disks = settings.disks;
    let cluster = Cluster::start_at(folder, settings);
    for node in NODES {
        (0..disks).try_for_each(|number| process::drop_cache(&cluster.disk_path(node, number)))?;
    }
    Ok(cluster)
}

fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let cluster = start(suite, &folder.join("current"), Release::Present)?;
    let mut local = Volume::new(LOCAL, volume(&cluster, LOCAL, VOLUME_BYTES, false));
    let mut mirrored = Volume::new(MIRRORED, volume(&cluster, MIRRORED, VOLUME_BYTES, true));
    let mut forwarded = Volume::new(FORWARDED, mirrored.portal.clone());
    forwarded.portal.endpoint.address = cluster.portal("b");
    local.portal.fill()?;
    mirrored.portal.fill()?;
    suite.settle(&mirrored.portal.processes)?;
    let mut targets: Vec<&mut dyn Target> = vec![&mut local, &mut mirrored, &mut forwarded];
    let (earlier, mut before);
    if let Some(program) = gemeld::before() {
        earlier = start(suite, &folder.join("before"), Release::Programs(program.with_file_name("")))?;
        // Both pools are equally full.
        volume(&earlier, LOCAL, VOLUME_BYTES, false).fill()?;
        before = Volume::new(MIRRORED_BEFORE, volume(&earlier, MIRRORED, VOLUME_BYTES, true));
        before.portal.fill()?;
        suite.settle(&before.portal.processes)?;
        targets.push(&mut before);
    }
    suite.compare(GROUP.cases, &mut targets)
}

/// Starts a pair with pools of 16 TiB, whose first gigabytes are prewritten.
pub fn start_large(folder: &Path) -> Cluster {
    let settings = ClusterSettings {
        disk_bytes: GIB,
        hole_bytes: LARGE_DISK_BYTES,
        allocation: Allocation::Preallocated,
        // The test harness would give node b almost none.
        pool: "map_memory = \"512M\"".to_owned(),
        cpus: CPUS.into(),
        ..ClusterSettings::default()
    };
    Cluster::start_at(folder, settings)
}

/// Creates a volume that node a serves.
pub fn volume(cluster: &Cluster, name: &str, bytes: u64, is_mirrored: bool) -> Portal {
    let local: &[&str] = if is_mirrored { &[] } else { &["--local"] };
    let size = format!("{}M", bytes >> 20);
    let target_name = cluster.create_volume(name, &size, &[&["--primary", "a"], local].concat());
    let mut processes = vec![cluster.pid("a")];
    if is_mirrored {
        cluster.wait_in_sync("a", name);
        processes.push(cluster.pid("b"));
    }
    Portal { endpoint: Endpoint::new(cluster.portal("a"), &target_name), bytes, processes }
}
