//! The groups that compare a small node with a variant of itself: with a disk gone, with double parity, with idle volumes, with a bulk
//! writer, with more threads, and over NVMe/TCP.

use std::path::Path;

use crate::case::{RANDOM_READ_1, RANDOM_READ_32, RANDOM_WRITE_1, RANDOM_WRITE_32, READ_1M, WRITE_1M};
use crate::gemeld::{self, Shape, Site};
use crate::suite::{Group, Suite};
use crate::target::{Condition, Target, Volume};
use crate::{Result, process};

pub const DEGRADED: Group =
    Group { name: "degraded", cases: &[READ_1M, RANDOM_READ_32], space_gib: || Ok(8), run: degraded };
pub const PARITY: Group =
    Group { name: "parity", cases: &[READ_1M, WRITE_1M, RANDOM_WRITE_1], space_gib: || Ok(23), run: parity };
pub const VOLUMES: Group =
    Group { name: "volumes", cases: &[RANDOM_WRITE_32], space_gib: || Ok(8), run: volumes };
pub const FAIRNESS: Group =
    Group { name: "fairness", cases: &[RANDOM_WRITE_1], space_gib: || Ok(4), run: fairness };
pub const THREADS: Group = Group {
    name: "threads",
    cases: &[READ_1M, WRITE_1M, RANDOM_READ_1, RANDOM_READ_32, RANDOM_WRITE_1, RANDOM_WRITE_32],
    space_gib: || Ok(20),
    run: threads,
};

pub const NVME: Group = Group { name: "nvme", cases: THREADS.cases, space_gib: || Ok(12), run: nvme };

/// The names of the targets.
pub const HEALTHY: &str = "healthy";
pub const DISK_GONE: &str = "disk-gone";
pub const SINGLE_PARITY: &str = "single-parity";
pub const DOUBLE_PARITY: &str = "double-parity";
pub const TWO_DISKS_GONE: &str = "two-disks-gone";
pub const NO_VOLUMES: &str = "idle-volumes-0";
pub const MANY_VOLUMES: &str = "idle-volumes-1000";
pub const ALONE: &str = "alone";
pub const BESIDE_BULK: &str = "beside-bulk";
pub const ONE_THREAD: &str = "threads-1";
pub const TWO_THREADS: &str = "threads-2";
pub const TWO_THREADS_BEFORE: &str = "threads-2-before";
pub const ENCRYPTED_ONE_THREAD: &str = "encrypted-threads-1";
pub const ENCRYPTED_TWO_THREADS: &str = "encrypted-threads-2";

const VOLUME_BYTES: u64 = 512 << 20;
const IDLE_VOLUMES: usize = 1000;

fn degraded(suite: &mut Suite, folder: &Path) -> Result<()> {
    let (_site, mut healthy) = start(suite, folder, HEALTHY, &Shape::default())?;
    let (site, mut degraded) = start(suite, folder, DISK_GONE, &Shape::default())?;
    site.node.administer(&["disk", "fail", &site.node.disk_path(1).display().to_string()]);
    suite.settle(&degraded.processes())?;
    suite.compare(DEGRADED.cases, &mut [&mut healthy, &mut degraded])
}

/// All pools have six data disks.
fn parity(suite: &mut Suite, folder: &Path) -> Result<()> {
    let shape = |parity| Shape { disks: 6 + usize::from(parity), parity, ..Shape::default() };
    let (_site, mut single) = start(suite, folder, SINGLE_PARITY, &shape(1))?;
    let (_site, mut double) = start(suite, folder, DOUBLE_PARITY, &shape(2))?;
    let (site, mut degraded) = start(suite, folder, TWO_DISKS_GONE, &shape(2))?;
    for disk in [1, 4] {
        site.node.administer(&["disk", "fail", &site.node.disk_path(disk).display().to_string()]);
    }
    suite.settle(&degraded.processes())?;
    suite.compare(PARITY.cases, &mut [&mut single, &mut double, &mut degraded])
}

fn volumes(suite: &mut Suite, folder: &Path) -> Result<()> {
    let (_site, mut none) = start(suite, folder, NO_VOLUMES, &Shape::default())?;
    let (site, mut many) = start(suite, folder, MANY_VOLUMES, &Shape::default())?;
    for number in 0..IDLE_VOLUMES {
        if number % 250 == 0 {
            suite.progress(&format!("creating idle volumes: {number} of {IDLE_VOLUMES}"));
        }
        process::check_interrupt()?;
        // Each gets one block, so that the map has an entry for it.
        let mut portal = site.volume(&format!("idle-{number}"), 16 << 20);
        portal.bytes = RANDOM_WRITE_1.workload.block_bytes.into();
        let mut load = portal.open(RANDOM_WRITE_1.workload)?;
        load.run_once()?;
        load.close()?;
    }
    suite.settle(&many.processes())?;
    suite.compare(VOLUMES.cases, &mut [&mut none, &mut many])
}

fn fairness(suite: &mut Suite, folder: &Path) -> Result<()> {
    let (site, bulk) = start(suite, folder, "bulk", &Shape::default())?;
    let small = Volume::new(ALONE, site.filled_volume("small", VOLUME_BYTES / 4)?);
    suite.settle(&small.processes())?;
    let mut alone = small.variant(ALONE, Condition::Latency { bulk: None });
    let mut beside = small.variant(BESIDE_BULK, Condition::Latency { bulk: Some(bulk.portal) });
    suite.compare(FAIRNESS.cases, &mut [&mut alone, &mut beside])
}

/// The nodes and the load may use all CPUs. Only the 1 MiB cases also run with encryption.
fn threads(suite: &mut Suite, folder: &Path) -> Result<()> {
    let _unpinned = process::Unpinned::begin()?;
    let shape = |io_threads, is_encrypted| Shape { io_threads, is_encrypted, cpu: None, ..Shape::default() };
    let (large, small) = THREADS.cases.split_at(2);
    let (_first, mut one) = start(suite, folder, ONE_THREAD, &shape(1, false))?;
    let (_second, mut two) = start(suite, folder, TWO_THREADS, &shape(2, false))?;
    let start_before = |program| {
        start(suite, folder, TWO_THREADS_BEFORE, &Shape { program: Some(program), ..shape(2, false) })
    };
    let mut before = gemeld::before().map(start_before).transpose()?;
    let mut plain: Vec<&mut dyn Target> = vec![&mut one, &mut two];
    plain.extend(before.as_mut().map(|(_, volume)| volume as &mut dyn Target));
    if !suite.selection.cases_of(large).is_empty() {
        let (_third, mut encrypted_one) = start(suite, folder, ENCRYPTED_ONE_THREAD, &shape(1, true))?;
        let (_fourth, mut encrypted_two) = start(suite, folder, ENCRYPTED_TWO_THREADS, &shape(2, true))?;
        let mut all = Vec::from_iter(plain.iter_mut().map(|target| &mut **target as &mut dyn Target));
        all.extend([&mut encrypted_one as &mut dyn Target, &mut encrypted_two]);
        suite.compare(large, &mut all)?;
    }
    suite.compare(small, &mut plain)
}

fn nvme(suite: &mut Suite, folder: &Path) -> Result<()> {
    let (_first, mut iscsi) = start(suite, folder, "iscsi", &Shape::default())?;
    let (mut site, mut nvme) = start(suite, folder, "nvme", &Shape::default())?;
    nvme.portal = site.change_to_nvme("bench", nvme.portal)?;
    let start_before =
        |program| start(suite, folder, "iscsi-before", &Shape { program: Some(program), ..Shape::default() });
    let mut before = gemeld::before().map(start_before).transpose()?;
    let mut all: Vec<&mut dyn Target> = vec![&mut iscsi, &mut nvme];
    all.extend(before.as_mut().map(|(_, volume)| volume as &mut dyn Target));
    suite.compare(NVME.cases, &mut all)
}

/// A node with a sequentially written volume.
fn start(suite: &mut Suite, folder: &Path, name: &'static str, shape: &Shape) -> Result<(Site, Volume)> {
    let site = Site::start(&folder.join(name), shape)?;
    suite.progress(&format!("{name}: {}", site.describe()));
    let volume = Volume::new(name, site.filled_volume("bench", VOLUME_BYTES)?);
    suite.settle(&volume.processes())?;
    Ok((site, volume))
}
