//! Nodes on block devices that discard, with either engine, with one I/O thread or several, and with or
//! without encryption. The other tests meet these combinations by chance (`gemel_harness::node::setup`).

use std::path::Path;

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::Host;
use crate::support::node::setup::Setup;
use crate::support::node::{Node, NodeSettings};

#[test]
fn a_node_that_discards_on_block_devices_stops_and_keeps_its_data() {
    // Any two of the three choices meet in all four ways.
    for (io_threads, has_thread_engine, is_encrypted) in
        [(1, false, false), (3, false, true), (1, true, true), (3, true, false)]
    {
        let io_threads = Some(io_threads);
        let setup = Setup {
            io_threads,
            has_thread_engine,
            is_encrypted,
            discards: true,
            has_devices: true,
            has_small_cache: true,
        };
        let folder = tempfile::tempdir().unwrap();
        let mut node = Node::start(
            folder.path(),
            NodeSettings { setup, disk_bytes: 32 << 20, ..NodeSettings::default() },
        );
        if !node.disk_path(0).is_symlink() {
            return;
        }
        let mut host = Host::new("host", &node.create_volume("data", "4M"), node.portals, 0..1024);
        for is_killed in [false, true] {
            let before = discards(&node.disk_path(0));
            // Many times the size of the pool.
            let has_discarded = (0..100).any(|_| {
                host.fill();
                discards(&node.disk_path(0)) > before
            });
            assert!(has_discarded, "{setup:?}");
            if is_killed {
                node.kill();
            } else {
                assert_eq!(node.stop(), Some(0), "{setup:?}");
            }
            node.restart();
            host.check_all();
        }
        assert_eq!(node.stop(), Some(0), "{setup:?}");
    }
}

/// Formatting an encrypted pool discards the old contents of its devices.
#[test]
fn an_encrypted_pool_on_block_devices_is_recreated() {
    let setup = Setup { is_encrypted: true, has_devices: true, ..Setup::default() };
    let cluster = Cluster::start(ClusterSettings { setup, ..ClusterSettings::default() });
    let target = cluster.create_volume("data", "8M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..512);
    host.fill();
    cluster.kill("b");
    cluster.wait_until("a runs solo", || cluster.volume("a", "data", "state") == "solo");
    for number in 0..2 {
        std::fs::remove_file(cluster.disk_path("b", number)).unwrap();
        cluster.create_disk("b", number);
    }
    cluster.spawn("b");
    cluster.wait_in_sync("a", "data");
    assert!(cluster.has_event("b", "pool-made-anew", ""));
    cluster.move_volume("data", "b");
    host.check_all();
}

/// The discards that a block device has completed (the kernel's `Documentation/block/stat.rst`).
fn discards(device: &Path) -> u64 {
    let name = device.canonicalize().unwrap().file_name().unwrap().to_owned();
    let counters = std::fs::read_to_string(Path::new("/sys/block").join(name).join("stat")).unwrap();
    counters.split_whitespace().nth(11).unwrap().parse().unwrap()
}
