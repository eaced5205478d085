//! A node in the shape that a site has: RAID 5 on four prewritten file disks, a flush for each disk, and the map on the
//! disks, with as little memory as it has at 16 TiB.

use std::path::{Path, PathBuf};
use std::process::Command;

use gemel_load::Endpoint;

use crate::target::Portal;
use crate::{GIB, Result, TARGET_CPU, process, setting};
use gemel_harness::node::{Node, NodeSettings};

/// The release that was built, and the one that the environment names.
pub const CURRENT: &str = "gemeld";
pub const BEFORE: &str = "gemeld-before";

/// The size of each disk of a pool with 16 TiB of usable capacity.
pub const LARGE_DISK_BYTES: u64 = 7 << 40;

/// A disk's file is this much shorter than its nominal size, and then gets a hole of [`HOLE_BYTES`]. A file with a
/// hole is in no flush group. Segments end at whole MiB, so none uses the hole.
pub const TAIL_BYTES: u64 = 512 << 10;
pub const HOLE_BYTES: u64 = 4096;

const MIN_MAP_MEMORY_BYTES: u64 = 1 << 20;

/// What differs between nodes.
pub struct Shape {
    pub disks: usize,
    pub parity: u8,
    pub disk_gib: u64,
    /// Another release's `gemeld`.
    pub program: Option<PathBuf>,
    pub io_threads: usize,
    pub cpu: Option<usize>,
    pub is_encrypted: bool,
    pub cache_bytes: u64,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            disks: 4,
            parity: 1,
            disk_gib: 1,
            program: None,
            io_threads: 1,
            cpu: Some(TARGET_CPU),
            is_encrypted: false,
            cache_bytes: 0,
        }
    }
}

/// A running node.
pub struct Site {
    pub node: Node,
    pool_settings: String,
}

impl Site {
    pub fn start(folder: &Path, shape: &Shape) -> Result<Self> {
        process::check_interrupt()?;
        let initial = pool_settings(0)?;
        let key = if shape.is_encrypted { create_key(folder)? } else { String::new() };
        let cache = format!("cache_memory = {}\nparity = {}", shape.cache_bytes, shape.parity);
        let settings = NodeSettings {
            disks: shape.disks,
            program: shape.program.clone(),
            disk_bytes: shape.disk_gib * GIB - TAIL_BYTES,
            hole_bytes: HOLE_BYTES,
            cpu: shape.cpu,
            io_threads: Some(shape.io_threads),
            pool: format!("{initial}\n{key}\n{cache}"),
            ..NodeSettings::default()
        };
        let disks = settings.disks;
        let mut site = Self { node: Node::start(folder, settings), pool_settings: String::new() };
        // The map's memory depends on the capacity, which only a running node reports.
        site.pool_settings = pool_settings(site.capacity_bytes())?;
        site.node.stop();
        let path = site.node.disk_path(0).with_file_name("gemeld.toml");
        let text = std::fs::read_to_string(&path)?.replace(&initial, &site.pool_settings);
        // The test harness leaves this key out for other releases.
        let lacks_threads = shape.program.is_some() && shape.io_threads > 1;
        std::fs::write(
            &path,
            if lacks_threads { format!("io_threads = {}\n{text}", shape.io_threads) } else { text },
        )?;
        (0..disks).try_for_each(|number| process::drop_cache(&site.node.disk_path(number)))?;
        site.node.restart();
        Ok(site)
    }

    /// Restarts the node with these lines in `[pool]`, in place of those with the same keys.
    pub fn set(&mut self, settings: &str) -> Result<()> {
        self.node.stop();
        let path = self.node.disk_path(0).with_file_name("gemeld.toml");
        let text = std::fs::read_to_string(&path)?;
        let is_kept =
            |line: &&str| settings.lines().all(|new| new.split(' ').next() != line.split(' ').next());
        let kept = Vec::from_iter(text.lines().filter(is_kept)).join("\n");
        std::fs::write(&path, kept.replacen("[pool]", &format!("[pool]\n{settings}"), 1))?;
        self.node.restart();
        Ok(())
    }

    /// Restarts the node with an NVMe/TCP portal, and moves a volume there.
    pub fn change_to_nvme(&mut self, volume: &str, portal: Portal) -> Result<Portal> {
        const HOST: &str = "nqn.2026-11.io.gemel:bench";
        self.node.stop();
        let path = self.node.disk_path(0).with_file_name("gemeld.toml");
        let address = std::net::SocketAddr::new(portal.endpoint.address.ip(), crate::ports::free_port());
        std::fs::write(
            &path,
            std::fs::read_to_string(&path)? + &format!("\n[nvme]\nportals = [\"{address}\"]\n"),
        )?;
        self.node.restart();
        self.node.administer(&["volume", "set", volume, "--protocol", "nvme"]);
        self.node.administer(&["host", "add", "bench", HOST]);
        let allowed =
            self.node.administer(&["--json", "access", "allow", volume, "host:bench", "--lun", "0"]);
        let allowed: serde_json::Value = serde_json::from_str(&allowed)?;
        let subsystem = allowed["target"].as_str().ok_or("no subsystem")?;
        let endpoint = Endpoint { initiator_name: HOST.to_owned(), ..Endpoint::new(address, subsystem) };
        Ok(Portal { endpoint, processes: vec![self.node.process_id()], ..portal })
    }

    /// The pool's capacity and settings, as text.
    pub fn describe(&self) -> String {
        let settings = self.pool_settings.replace('\n', ", ");
        format!("a pool of {} MiB, {settings}", self.capacity_bytes() >> 20)
    }

    pub fn capacity_bytes(&self) -> u64 {
        self.node.metric("gemel_pool_capacity_bytes") as u64
    }

    pub fn cleaned_bytes(&self) -> f64 {
        self.node.metric("gemel_pool_cleaned_bytes_total")
    }

    pub fn volume(&self, name: &str, bytes: u64) -> Portal {
        volume(&self.node, name, bytes)
    }

    pub fn filled_volume(&self, name: &str, bytes: u64) -> Result<Portal> {
        let portal = self.volume(name, bytes);
        portal.fill()?;
        Ok(portal)
    }
}

/// The program to compare with.
pub fn before() -> Option<PathBuf> {
    std::env::var_os("BEFORE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

pub fn volume(node: &Node, name: &str, bytes: u64) -> Portal {
    let target_name = node.create_volume(name, &format!("{}M", bytes >> 20));
    Portal {
        endpoint: Endpoint::new(node.portals[0], &target_name),
        bytes,
        processes: vec![node.process_id()],
    }
}

/// The lines of `[pool]` for a pool of `capacity_bytes`. Those in `POOL` take precedence.
pub fn pool_settings(capacity_bytes: u64) -> Result<String> {
    let machine = rustix::system::sysinfo();
    let default_bytes = (machine.totalram * u64::from(machine.mem_unit) / 4).max(512 << 20);
    let scaled_bytes = (default_bytes as f64 * capacity_bytes as f64 / (16u64 << 40) as f64) as u64;
    let map_memory = format!("\"{}K\"", scaled_bytes.max(MIN_MAP_MEMORY_BYTES) >> 10);
    let given = setting("POOL", String::new())?;
    let own = [("map_memory", map_memory.as_str()), ("defragment", "false")];
    let own =
        own.iter().filter(|(key, _)| !given.contains(key)).map(|(key, value)| format!("{key} = {value}"));
    Ok(own.chain(given.lines().map(str::to_owned)).collect::<Vec<_>>().join("\n"))
}

/// Creates a key file, and returns the setting that names it.
fn create_key(folder: &Path) -> Result<String> {
    std::fs::create_dir_all(folder)?;
    let path = folder.join("pool.key");
    let output = Command::new(gemel_harness::programs::gemeld()).args(["key", "new"]).arg(&path).output()?;
    if !output.status.success() {
        return Err(format!("gemeld key new: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(format!("key_file = {path:?}"))
}
