//! The groups that compare a sparse pool of 344 TB with one of 1 TB, and a compressed volume with a plain one.

use std::path::Path;
use std::time::Instant;

use gemel_disk::file::Allocation;

use crate::case::{RANDOM_READ_1, RANDOM_READ_32, RANDOM_WRITE_32, READ_1M, WRITE_1M};
use crate::gemeld::{self, Shape, Site};
use crate::suite::{Group, Suite};
use crate::target::Volume;
use crate::{GIB, Result, TARGET_CPU};
use gemel_harness::node::{Node, NodeSettings};

pub const LARGE: Group =
    Group { name: "large", cases: &[RANDOM_WRITE_32, WRITE_1M], space_gib: || Ok(20), run: large };
pub const COMPRESSION: Group = Group {
    name: "compression",
    cases: &[RANDOM_READ_1, RANDOM_READ_32, READ_1M, RANDOM_WRITE_32, WRITE_1M],
    space_gib: || Ok(9),
    run: compression,
};

/// Both pools have 24 disks. The large one's are the largest files that ext4 has.
fn large(suite: &mut Suite, folder: &Path) -> Result<()> {
    let start = |name, disk_gib| {
        let pool = "cache_memory = 0\ndefragment = false".to_owned();
        let (disk_bytes, allocation, cpu) = (disk_gib * GIB, Allocation::Sparse, Some(TARGET_CPU));
        let node = Node::start(
            &folder.join(name),
            NodeSettings { disks: 24, disk_bytes, allocation, cpu, pool, ..NodeSettings::default() },
        );
        (Volume::new(name, gemeld::volume(&node, "bench", 1024 * GIB)), node)
    };
    let ((mut small, _node), (mut large, mut node)) =
        (start("pool-1-tb", 52), start("pool-344-tb", (16 << 10) - 1));
    suite.compare(LARGE.cases, &mut [&mut small, &mut large])?;
    let peak_mib = node.memory_bytes("VmHWM") >> 20;
    node.kill();
    let killed = Instant::now();
    node.restart();
    suite.note(&format!(
        "peak memory {peak_mib} MiB; serving {:.1} s after a kill",
        killed.elapsed().as_secs_f64()
    ));
    Ok(())
}

/// Both volumes hold the raw image in `IMAGE`. The load then overwrites it with incompressible data.
fn compression(suite: &mut Suite, folder: &Path) -> Result<()> {
    let image = std::env::var("IMAGE").map_err(|_| "IMAGE must name a raw image of at most 1 GiB")?;
    let length = std::fs::metadata(&image)?.len();
    let (bytes, size) = (length.next_multiple_of(1 << 20), length.to_string());
    let start = |name| -> Result<_> {
        let site = Site::start(&folder.join(name), &Shape::default())?;
        let volume = Volume::new(name, site.volume("bench", bytes));
        site.node.administer(&["volume", "import", &image, "bench", "--confirm", "bench", "--size", &size]);
        Ok((volume, site))
    };
    let ((mut plain, _site), (mut compressed, site)) = (start("plain")?, start("compressed")?);
    site.node.administer(&["volume", "set", "bench", "--compress", "on"]);
    let began = Instant::now();
    let shown = site.node.administer(&["pool", "compress", "--wait"]);
    let ratio = shown.lines().find(|line| line.contains("compression:")).ok_or("nothing was compressed")?;
    suite.note(&format!("{}, in {:.0} s", ratio.trim(), began.elapsed().as_secs_f64()));
    suite.settle(&compressed.portal.processes)?;
    suite.compare(COMPRESSION.cases, &mut [&mut plain, &mut compressed])
}
