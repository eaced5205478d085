//! The node under test: RAID 5 over four prewritten file disks.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gemel::disk::file::Allocation;

use crate::case::Case;
use crate::load::{self, Measurement, Portal};
use crate::node::{Node, NodeSettings};
use crate::{TARGET_CPU, Target, VOLUME_BYTES};

/// The target with an in-memory pool instead of disks.
pub const PROTOCOL_ONLY: &str = "gemeld-memory";
/// Another release's `gemeld`, which the environment names.
pub const BEFORE: &str = "gemeld-before";

/// The size of each disk of a pool with 16 TiB of usable capacity.
pub const LARGE_DISK_BYTES: u64 = 7 << 40;

const MERGE_BYTES: u64 = 3300 << 20;
/// The prewritten part of a large pool. Once the log grows beyond it, file system allocation is measured too.
const LARGE_WRITTEN_BYTES: u64 = 12 << 30;

/// A node with a volume.
pub struct Gemeld {
    name: &'static str,
    pub portal: Portal,
    /// Ends the process when the benchmark is over.
    pub node: Node,
}

/// The program to compare with.
pub fn before() -> Option<PathBuf> {
    std::env::var_os("BEFORE").map(PathBuf::from)
}

/// Starts a node and fills its volume; a pool in memory shows what the protocol alone costs.
pub fn start(folder: &Path, name: &'static str) -> Result<Gemeld, Box<dyn Error>> {
    let pool = std::env::var("POOL").unwrap_or_default();
    // The reserve for merging an on-disk map: a small part of a typical pool, but a large part of this one.
    let for_merges = if pool.contains("map_memory") { MERGE_BYTES } else { 0 };
    let (data_bytes, hole_bytes) = match std::env::var_os("LARGE") {
        Some(_) => (LARGE_WRITTEN_BYTES, LARGE_DISK_BYTES),
        // Three of the four disks hold twice the volume's size, so that the cleaner has its usual free space.
        None => (VOLUME_BYTES * 2 + for_merges, 0),
    };
    let settings = NodeSettings {
        program: (name == BEFORE).then(before).flatten(),
        disk_bytes: data_bytes / 3 / (1 << 20) * (1 << 20),
        hole_bytes,
        allocation: Allocation::Preallocated,
        cpu: std::env::var_os("ANY_CPU").is_none().then_some(TARGET_CPU),
        memory_pool: (name == PROTOCOL_ONLY).then_some(VOLUME_BYTES * 2),
        pool,
        ..NodeSettings::default()
    };
    let node = Node::start(&folder.join(name), settings);
    let target_name = node.create_volume("bench", &format!("{}M", VOLUME_BYTES >> 20));
    let processes = vec![node.process_id()];
    let portal = Portal { address: node.portals[0], target_name, lun: 0, bytes: VOLUME_BYTES, processes };
    load::fill(&portal)?;
    Ok(Gemeld { name, portal, node })
}

impl Target for Gemeld {
    fn name(&self) -> &str {
        self.name
    }

    fn measure(&mut self, case: &Case, duration: Duration) -> Result<Measurement, Box<dyn Error>> {
        load::run(&self.portal, case, duration)
    }
}
