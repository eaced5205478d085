//! The best case: a half-empty pool with its map cached and one flush for all disks, beside disks in memory, tgtd
//! in all its modes and the raw disk.

use std::path::Path;
use std::time::Duration;

use crate::case::{
    Case, RANDOM_READ_1, RANDOM_READ_4X32, RANDOM_READ_32, RANDOM_WRITE_1, RANDOM_WRITE_4X32,
    RANDOM_WRITE_32, READ_1M, READ_128K, WRITE_1M, WRITE_128K,
};
use crate::raw::{self, Raw};
use crate::suite::{Group, Suite};
use crate::target::{Portal, Target, Volume};
use crate::tgtd::{self, Tgtd};
use crate::{GIB, Result, TARGET_CPU, gemeld, process, setting};
use gemel_harness::node::{Node, NodeSettings};

pub const GROUP: Group = Group { name: "fresh", cases: CASES, space_gib, run };
pub const TARGETS: &[&str] = &[
    gemeld::CURRENT,
    MEMORY,
    gemeld::BEFORE,
    tgtd::CACHE,
    tgtd::DIRECT,
    tgtd::SYNC,
    tgtd::DURABLE,
    raw::NAME,
];

/// The target with its disks in memory, which shows what gemel itself costs.
const MEMORY: &str = "gemeld-memory";

/// Sequential reads run before the random writes, which fragment a log-structured store, then immediately after them,
/// and again after time for defragmentation.
const CASES: &[Case] = &[
    READ_128K,
    WRITE_128K,
    READ_1M,
    WRITE_1M,
    RANDOM_READ_1,
    RANDOM_WRITE_1,
    RANDOM_READ_32,
    RANDOM_WRITE_32,
    RANDOM_READ_4X32,
    RANDOM_WRITE_4X32,
    Case::new("read-1m-scattered", READ_1M.workload),
    AFTER_IDLE,
];
const AFTER_IDLE: Case = Case::new("read-1m-quiet", READ_1M.workload);
const IDLE: Duration = Duration::from_secs(60);

const VOLUME_BYTES: u64 = 2 * GIB;
/// The reserve for merging an on-disk map: a small part of a typical pool, but a large part of this one.
const MERGE_BYTES: u64 = 3300 << 20;
/// The prewritten part of a large pool. Once the log grows beyond it, file system allocation is measured too.
const LARGE_WRITTEN_BYTES: u64 = 12 * GIB;

fn space_gib() -> Result<u64> {
    let releases = if gemeld::before().is_some() { 2 } else { 1 };
    Ok(releases * node_space_gib()? + 4 * VOLUME_BYTES / GIB)
}

fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let memory = tempfile::tempdir_in("/dev/shm")?;
    let (mut nodes, mut targets) = (Vec::new(), Vec::<Box<dyn Target>>::new());
    for &name in TARGETS {
        if !suite.selection.has_target(name) || name == gemeld::BEFORE && gemeld::before().is_none() {
            continue;
        }
        if name == MEMORY && gemel_disk::file::available_bytes(memory.path())? < node_space_gib()? * GIB {
            suite.progress(&format!("leaving out {name}: it needs {} GiB in /dev/shm", node_space_gib()?));
            continue;
        }
        suite.progress(&format!("starting {name}"));
        if name.starts_with(gemeld::CURRENT) {
            let (node, portal) = start_node(if name == MEMORY { memory.path() } else { folder }, name)?;
            nodes.push(node);
            targets.push(Box::new(Volume::new(name, portal)));
            continue;
        }
        let file = folder.join(format!("{name}.img"));
        process::prewrite(&file, VOLUME_BYTES)?;
        match name {
            raw::NAME => targets.push(Box::new(Raw::open(&file)?)),
            _ => targets.push(Box::new(Tgtd::start(folder, name, &file)?)),
        }
    }
    let mut targets: Vec<_> = targets.iter_mut().map(|target| target.as_mut() as &mut dyn Target).collect();
    for case in suite.cases.clone() {
        if case.name == AFTER_IDLE.name {
            suite.progress("waiting for defragmentation");
            std::thread::sleep(IDLE);
        }
        suite.compare(&[case], &mut targets)?;
    }
    Ok(())
}

/// The disk space of [`start_node`].
pub fn node_space_gib() -> Result<u64> {
    Ok((4 * node_settings(gemeld::CURRENT)?.disk_bytes).div_ceil(GIB))
}

/// Starts a node and fills its volume.
pub fn start_node(folder: &Path, name: &str) -> Result<(Node, Portal)> {
    let settings = node_settings(name)?;
    let _unpinned = settings.cpu.is_none().then(process::Unpinned::begin).transpose()?;
    let node = Node::start(&folder.join(name), settings);
    let portal = gemeld::volume(&node, "bench", VOLUME_BYTES);
    portal.fill()?;
    Ok((node, portal))
}

fn node_settings(name: &str) -> Result<NodeSettings> {
    let pool = setting("POOL", String::new())?;
    let for_merges = if pool.contains("map_memory") { MERGE_BYTES } else { 0 };
    let (data_bytes, hole_bytes) = match std::env::var_os("LARGE") {
        Some(_) => (LARGE_WRITTEN_BYTES, gemeld::LARGE_DISK_BYTES),
        // Three of the four disks hold twice the volume's size, so that the cleaner has its usual free space.
        None => (VOLUME_BYTES * 2 + for_merges, 0),
    };
    Ok(NodeSettings {
        program: (name == gemeld::BEFORE).then(gemeld::before).flatten(),
        disk_bytes: (data_bytes / 3) >> 20 << 20,
        hole_bytes,
        cpu: std::env::var_os("ANY_CPU").is_none().then_some(TARGET_CPU),
        pool,
        ..NodeSettings::default()
    })
}
