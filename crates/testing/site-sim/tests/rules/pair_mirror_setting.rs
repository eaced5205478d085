//! `gemel volume set --mirror` on real processes, while hosts use the volumes.

use crate::support::cluster::{Cluster, ClusterSettings, NODES, other};
use crate::support::host::{Host, Load};

#[test]
fn a_volume_and_its_clone_go_from_one_node_to_the_other_and_back() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("data", "8M", &["--local"]);
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..256);
    host.fill();
    cluster.administer("a", &["snapshot", "create", "data@first"]);
    cluster.administer("a", &["clone", "create", "data@first", "copy"]);
    cluster.administer("a", &["access", "allow", "copy", "*"]);
    let (mut of_clone, wwid) =
        (host.of_clone(&cluster.volume("a", "copy", "target")), cluster.volume("a", "data", "wwid"));
    let load = Load::start(vec![host], || ());
    let set = |setting| cluster.gemel("a", &["volume", "set", "data", "--mirror", setting]);
    for to in ["b", "a"] {
        cluster.wait_until("the former copy is freed", || set("on").status.success());
        for volume in ["data", "copy"] {
            cluster.wait_in_sync("a", volume);
        }
        cluster.move_volume("data", to);
        assert!(String::from_utf8_lossy(&set("off").stderr).contains("gemel volume move"));
        cluster.move_volume("copy", to);
        load.wait_for_more();
        // Each host has one session at a time, which may be on the other node.
        cluster.administer("a", &["volume", "set", "data", "--mirror", "off", "--accept-loss"]);
        cluster.kill(other(to));
        load.wait_for_more();
        of_clone.check_all();
        cluster.spawn(other(to));
    }
    cluster.kill("a");
    cluster.spawn("a");
    load.finish();
    assert_eq!(cluster.volume("a", "data", "wwid"), wwid);
    cluster.wait_until("node b holds nothing", || {
        cluster.try_ask("b", &["pool", "show", "--node", "b"]).is_some_and(|pool| pool["used_bytes"] == 0)
    });
}

#[test]
fn a_deleted_clone_changes_its_mirror_with_its_origin() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    cluster.create_volume("data", "8M", &["--local"]);
    cluster.administer("a", &["volume", "clone", "data", "copy"]);
    cluster.administer("a", &["volume", "delete", "copy"]);
    cluster.administer("a", &["volume", "set", "data", "--mirror", "on"]);
    cluster.administer("a", &["volume", "undelete", "copy"]);
    for volume in ["data", "copy"] {
        cluster.wait_in_sync("a", volume);
    }
    cluster.administer("a", &["volume", "delete", "copy"]);
    cluster.administer("a", &["volume", "set", "data", "--mirror", "off"]);
}
