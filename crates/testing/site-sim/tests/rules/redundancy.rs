//! Redundancy is there without being asked for, or the status says that it is not.

use gemel_harness::cluster::{Cluster, ClusterSettings};
use gemel_harness::service::errors;

use super::*;

#[test]
fn a_large_pool_gets_double_parity() {
    let mut node = Service::new(8);
    node.format();
    node.start();
    assert_eq!(run(&node, "pool show")[0]["parity"], 2);
}

#[test]
fn a_pair_names_its_local_volumes_and_the_differences_of_its_pools() {
    let settings = ClusterSettings::default();
    let cluster = Cluster::start(ClusterSettings { fewer_bytes_on_b: settings.disk_bytes / 4, ..settings });
    cluster.create_volume("records", "4M", &["--local", "--primary", "a"]);
    let status = || cluster.try_ask("a", &["status"]).unwrap_or_default().to_string();
    cluster.wait_until("the status names both", || {
        let status = status();
        status.contains("volume records: not mirrored") && status.contains("the pool of node b is smaller")
    });
    assert!(!status().contains("Service continues if either node") && !status().contains("stops-nothing"));
    cluster.administer("a", &words("volume set records --mirror on"));
    cluster.wait_until("the notice has ended", || !status().contains("not mirrored"));
}

#[test]
fn a_script_does_not_stop_a_node_under_its_host() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("db", "4M", &["--primary", "b"]);
    cluster.wait_in_sync("a", "db");
    let mut host = Session::open(cluster.portal("a"), LoginSettings::normal(HOST, &target)).unwrap();
    assert!(write(&mut host, 0, 1));
    let plan = cluster.try_ask("b", &words("node shutdown a --dry-run")).unwrap();
    assert_eq!(plan["verdict"], "stops", "{plan}");
    let stopped = cluster.gemel("b", &words("node shutdown a"));
    assert!(!stopped.status.success() && errors(&stopped).contains("--yes"), "{}", errors(&stopped));
    assert!(write(&mut host, 0, 2));
    cluster.administer("b", &words("node shutdown a --yes"));
    cluster.wait_ended("a");
}
