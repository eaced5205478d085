//! The memory limit of the service: the sum of the configured limits of its components.
//!
//! It is logged at startup. It excludes shared ranges of offloaded copies, and what sessions use beyond `iscsi.memory`
//! when all are busy at once (128 KiB each, and 1 KiB per queued command).
#![expect(clippy::disallowed_methods, reason = "it reads only files that the kernel keeps in memory")]

use std::fs::read_to_string;
use std::path::Path;

use gemel_message::{Message, message};
use gemel_mirror::MAX_IN_FLIGHT_BYTES;
use gemel_node::config::{Config, PoolConfig};
use gemel_rpc::size::show as size;
use gemel_scsi::limits;
use gemel_store::StoreOptions;

/// Released buffers that are kept for reuse: enough for a segment, whose cleaning would otherwise pay for page faults.
pub(super) const KEPT_BUFFER_BYTES: usize = 64 << 20;

/// The maximum memory use, on this machine, of a node whose volumes hold 16 TiB.
pub fn most_bytes(config: &Config) -> u64 {
    max_bytes(config, available_bytes())
}

fn max_bytes(config: &Config, available_bytes: u64) -> u64 {
    let store = store_options(&config.pool, available_bytes).most_bytes(WRITTEN_BLOCKS);
    let commands = command_bytes(config) + max_sessions(config, available_bytes) * SESSION_BYTES;
    let chunks = limits::CHUNKS as u64 * u64::from(limits::CHUNK_BYTES);
    // Commands forwarded by the other node, and writes for which this node is the replica.
    let forwarded = limits::FORWARDED_BYTES + limits::FORWARDED_BYTES / limits::FORWARDED_RESERVE_DIVISOR;
    let pair = forwarded as u64 + MAX_IN_FLIGHT_BYTES + WINDOW_BYTES;
    PROCESS_BYTES
        + store
        + cache_bytes(config, available_bytes).min(available_bytes)
        + commands
        + chunks
        + pair
        + KEPT_BUFFER_BYTES as u64
}

/// The store's default options, with the memory for the map.
pub(super) fn store_options(pool: &PoolConfig, available_bytes: u64) -> StoreOptions {
    // The pool's capacity must not depend on the machine.
    let options = StoreOptions::default().with_map_memory(map_cache_bytes(pool, available_bytes));
    StoreOptions { map_memory_bytes: pool.map_memory_bytes(), ..options }
}

/// The memory for the map: `pool.map_memory` if it is set. Otherwise a quarter of the available memory, raised
/// to 512 MiB as far as half of the available memory allows.
fn map_cache_bytes(pool: &PoolConfig, available_bytes: u64) -> u64 {
    let automatic = (available_bytes / 4).max(pool.map_memory_bytes()).min(available_bytes / 2);
    pool.map_memory.map_or(automatic, |size| size.0)
}

/// The memory for the read cache: `pool.cache_memory` if it is set. Otherwise a quarter of the available memory beyond 2 GiB,
/// as far as that leaves another quarter unassigned.
pub(super) fn cache_bytes(config: &Config, available_bytes: u64) -> u64 {
    let left = (available_bytes / 4 * 3).saturating_sub(map_and_command_bytes(config, available_bytes));
    config.pool.cache_memory.map_or((available_bytes.saturating_sub(2 << 30) / 4).min(left), |size| size.0)
}

fn map_and_command_bytes(config: &Config, available_bytes: u64) -> u64 {
    let map = config.pool.map_memory_bytes().max(map_cache_bytes(&config.pool, available_bytes));
    map.saturating_add(command_bytes(config))
}

/// The session limit: `iscsi.max_sessions` if it is set. Otherwise busy sessions may take a sixteenth of the available
/// memory, and leave file descriptors for everything else.
pub(super) fn max_sessions(config: &Config, available_bytes: u64) -> u64 {
    config.iscsi.max_sessions.map_or((available_bytes >> 21).clamp(1024, 60_000), |limit| limit.get())
}

/// The memory that commands share beyond each session's guarantee: `iscsi.memory`, but at least enough for the largest
/// command to proceed alongside others. A read uses twice its length.
pub(super) fn command_bytes(config: &Config) -> u64 {
    config.iscsi.memory.0.max(4 * u64::from(limits::TRANSFER_BYTES).next_power_of_two())
}

/// The memory available to the service: the machine's, or less if a container or the unit's `MemoryMax` sets a limit.
pub fn available_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine = machine.totalram * u64::from(machine.mem_unit);
    let groups = gemel_service::files::read_lossy("/proc/self/cgroup").unwrap_or_default();
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    limit_of(Path::new("/sys/fs/cgroup"), group).map_or(machine, |limit| limit.min(machine))
}

/// The lowest limit of a cgroup (version 2) and its ancestors.
fn limit_of(root: &Path, group: &str) -> Option<u64> {
    let limit = |group| read_to_string(root.join(group).join("memory.max")).ok()?.trim().parse().ok();
    Path::new(group).ancestors().filter_map(limit).min()
}

/// A warning if the configured limits exceed `available_bytes`.
pub fn conflict(config: &Config, available_bytes: u64) -> Option<Message> {
    let wanted =
        map_and_command_bytes(config, available_bytes).saturating_add(cache_bytes(config, available_bytes));
    (wanted > available_bytes).then(|| {
        message!(
            "memory-limits-too-high",
            wanted = size(wanted),
            available = size(available_bytes),
            advised = size(available_bytes / 2)
        )
    })
}

/// 16 TiB.
const WRITTEN_BLOCKS: u64 = 4 << 30;
/// The receive window for data from the other node.
const WINDOW_BYTES: u64 = 32 << 20;
/// An idle session, as `tests/system/scale.rs` measures it.
const SESSION_BYTES: u64 = 12 << 10;
/// Measured on an idle node: the program (20 MiB), its state, and the segment table of a 24 TB pool.
const PROCESS_BYTES: u64 = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const SMALLEST: &str = "node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\"]\n";

    fn parse(text: &str) -> Config {
        Config::parse(Path::new("gemeld.toml"), text).unwrap()
    }

    #[test]
    fn the_defaults_need_1_1_gib_on_a_machine_with_2_gib() {
        let most = |text: &str| max_bytes(&parse(text), 2 << 30);
        assert!(most(SMALLEST) <= (11 << 30) / 10, "{} MiB", most(SMALLEST) >> 20);
        assert_eq!(most(include_str!("../../../../deploy/gemeld.toml")), most(SMALLEST));
        assert_eq!(most(&format!("{SMALLEST}map_memory = \"1G\"\n")), most(SMALLEST) + (512 << 20));
        assert_eq!(max_bytes(&parse(SMALLEST), 4 << 30), most(SMALLEST) + ((512 + 512 + 12) << 20));
    }

    #[test]
    fn the_session_limit_follows_the_memory_unless_it_is_set() {
        let limits = |text: &str| [1, 16, 512].map(|gib: u64| max_sessions(&parse(text), gib << 30));
        assert_eq!(limits(SMALLEST), [1024, 8192, 60_000]);
        assert_eq!(limits(&format!("{SMALLEST}[iscsi]\nmax_sessions = 1024\n")), [1024; 3]);
    }

    #[test]
    fn the_read_cache_follows_the_memory_unless_it_is_set() {
        let mib = |more: &str| {
            [2, 4, 64].map(|gib: u64| cache_bytes(&parse(&format!("{SMALLEST}{more}\n")), gib << 30) >> 20)
        };
        assert_eq!(mib(""), [0, 512, 15_872]);
        assert_eq!(mib("map_memory = \"40G\""), [0, 0, 8064]);
        assert_eq!(mib("cache_memory = \"1 GiB\""), [1024; 3]);
        assert!(conflict(&parse(&format!("{SMALLEST}cache_memory = \"60G\"\n")), 64 << 30).is_some());
    }

    #[test]
    fn a_node_can_be_configured_to_fit_in_1_gib() {
        let most = max_bytes(
            &parse(&format!(
                "{SMALLEST}map_memory = \"400M\"\ncache_memory = 0\n[iscsi]\nmax_sessions = 1024\n"
            )),
            64 << 30,
        );
        assert!(most <= 1 << 30, "{} MiB", most >> 20);
    }

    #[test]
    fn only_the_cache_of_the_default_map_follows_the_machine() {
        let config = parse(SMALLEST);
        for (available_mib, cache_mib) in [(768, 384), (1024, 512), (1536, 512), (65_536, 16_384)] {
            let options = store_options(&config.pool, available_mib << 20);
            let expected = StoreOptions::default().with_map_memory(cache_mib << 20);
            assert_eq!(options.tree.cache_bytes, expected.tree.cache_bytes, "{available_mib} MiB");
            assert_eq!(options.map_memory_bytes, 512 << 20);
            assert_eq!(conflict(&config, available_mib << 20), None);
        }
    }

    #[test]
    fn a_configured_map_memory_ignores_the_machine() {
        for mib in [1, 512, 4096] {
            let options =
                store_options(&parse(&format!("{SMALLEST}map_memory = \"{mib}M\"\n")).pool, 64 << 30);
            let expected = StoreOptions::default().with_map_memory(mib << 20);
            assert_eq!(options.tree.cache_bytes, expected.tree.cache_bytes);
            assert_eq!(options.map_memory_bytes, mib << 20);
        }
    }

    #[test]
    fn a_low_limit_is_raised_and_a_high_one_is_reported() {
        let of = |map: &str, commands: &str| {
            parse(&format!("{SMALLEST}map_memory = \"{map}\"\n[iscsi]\nmemory = \"{commands}\"\n"))
        };
        assert_eq!(command_bytes(&of("512M", "1M")), 32 << 20);
        assert_eq!(command_bytes(&of("512M", "33M")), 33 << 20);
        assert_eq!(conflict(&of("480M", "1M"), 512 << 20), None);
        let message = conflict(&of("512G", "128M"), 64 << 30).unwrap();
        assert!(message.contains("add up to 512.1G, but the service has only 64G"), "{message}");
    }

    #[test]
    fn the_least_limit_of_all_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        let set = |group: &str, limit: &str| {
            std::fs::create_dir_all(root.path().join(group)).unwrap();
            std::fs::write(root.path().join(group).join("memory.max"), format!("{limit}\n")).unwrap();
        };
        set("system.slice/gemeld.service", "max");
        assert_eq!(limit_of(root.path(), "system.slice/gemeld.service"), None);
        set("system.slice", "1073741824");
        assert_eq!(limit_of(root.path(), "system.slice/gemeld.service"), Some(1 << 30));
        // A container sees its own cgroup as the root.
        set("", "4096");
        assert_eq!(limit_of(root.path(), ""), Some(4096));
        assert_eq!(limit_of(root.path(), "system.slice/gemeld.service"), Some(4096));
    }
}
