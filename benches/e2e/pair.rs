//! A mirrored volume and a local one of the same pair, both served by node a.
//!
//! Node a runs on the targets' CPU, and node b and the witness on the load's CPU. A real cluster has at least four
//! processors for this work, so only the ratio between the two volumes shows the cost of mirroring.

use std::error::Error;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use gemel::disk::file::Allocation;

use crate::case::Case;
use crate::cluster::{Cluster, ClusterSettings};
use crate::gemeld::LARGE_DISK_BYTES;
use crate::load::{self, Measurement, Portal};
use crate::{LOAD_CPU, TARGET_CPU, Target};

/// The volume on both nodes, and the one on node a alone.
pub const MIRRORED: &str = "pair-mirrored";
pub const LOCAL: &str = "pair-local";

/// The size of each volume. Node a has both, so the disk must hold three replicas, with parity and space for cleaning.
const VOLUME_BYTES: u64 = 512 << 20;

/// The default value, on both nodes. The test harness would give node b almost none.
const MAP_MEMORY: &str = "map_memory = \"512M\"";

const CPUS: [(&str, usize); 3] = [("a", TARGET_CPU), ("b", LOAD_CPU), ("w", LOAD_CPU)];

struct Volume {
    name: &'static str,
    portal: Portal,
    /// Ends the processes when the benchmark is over.
    _cluster: Rc<Cluster>,
}

/// Starts a pair, and fills those of its volumes that are wanted.
pub fn start(folder: &Path, wanted: impl Fn(&str) -> bool) -> Result<Vec<Box<dyn Target>>, Box<dyn Error>> {
    let names: Vec<&'static str> = [LOCAL, MIRRORED].into_iter().filter(|name| wanted(name)).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let settings = ClusterSettings {
        // Three of the four disks hold twice the size of both volumes, so that the cleaner has its usual free space.
        disk_bytes: 2 * VOLUME_BYTES * 2 / 3 / (1 << 20) * (1 << 20),
        allocation: Allocation::Preallocated,
        // Keep the map in memory on both nodes. In such a small pool, its tables would take as much space as a volume.
        pool: MAP_MEMORY.to_owned(),
        cpus: CPUS.into(),
        ..ClusterSettings::default()
    };
    let cluster = Rc::new(Cluster::start_at(&folder.join("pair"), settings));
    let mut targets: Vec<Box<dyn Target>> = Vec::new();
    for name in names {
        let portal = volume(&cluster, name, VOLUME_BYTES, name == MIRRORED);
        load::fill(&portal)?;
        targets.push(Box::new(Volume { name, portal, _cluster: cluster.clone() }));
    }
    Ok(targets)
}

/// Starts a pair with pools of 16 TiB, whose first gigabytes are prewritten.
pub fn start_large(folder: &Path) -> Cluster {
    let settings = ClusterSettings {
        disk_bytes: 1 << 30,
        hole_bytes: LARGE_DISK_BYTES,
        allocation: Allocation::Preallocated,
        pool: MAP_MEMORY.to_owned(),
        cpus: CPUS.into(),
        ..ClusterSettings::default()
    };
    Cluster::start_at(folder, settings)
}

/// Makes a volume that node a serves.
pub fn volume(cluster: &Cluster, name: &str, bytes: u64, is_mirrored: bool) -> Portal {
    let local: &[&str] = if is_mirrored { &[] } else { &["--local"] };
    let size = format!("{}M", bytes >> 20);
    let target_name = cluster.create_volume(name, &size, &[&["--primary", "a"], local].concat());
    let mut processes = vec![cluster.pid("a")];
    if is_mirrored {
        cluster.wait_in_sync("a", name);
        processes.push(cluster.pid("b"));
    }
    Portal { address: cluster.portal("a"), target_name, lun: 0, bytes, processes }
}

impl Target for Volume {
    fn name(&self) -> &str {
        self.name
    }

    fn measure(&mut self, case: &Case, duration: Duration) -> Result<Measurement, Box<dyn Error>> {
        load::run(&self.portal, case, duration)
    }
}
