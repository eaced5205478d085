//! Compression and large pools on real processes.

use crate::pool_expansion::{blocks, format_of, number, pool_of};
use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::{Host, Load};
use crate::support::service::{Service, create_disk, errors, wait_until};

#[test]
fn a_chosen_volume_is_compressed_with_its_snapshots_and_clones() {
    let mut service = Service::serving();
    service.fill("data", &blocks("first"));
    assert!(service.refuse(&["pool", "compress"]).1.contains("no volume is compressed"));
    service.succeed(&["snapshot", "create", "data@first"]);
    service.succeed(&["volume", "set", "data", "--compress", "ON"]);
    service.succeed(&["volume", "clone", "data@first", "copy"]);
    service.fill("plain", &blocks("plain"));
    let before = number(&pool_of(&service), "used_bytes");
    assert!(service.succeed(&["pool", "compress", "--wait"]).contains("compression: 1.7"));
    service.succeed(&["volume", "set", "data", "--compress", "off"]);
    service.end("-KILL");
    std::fs::remove_file(&service.disks[1]).unwrap();
    service.start();

    let (pool, shown) = (pool_of(&service), service.succeed(&["volume", "show", "data"]));
    assert_eq!(number(&pool, "used_bytes") + number(&pool["compression"], "saved_bytes"), before);
    assert!(shown.contains("off: 6.") && format_of(&service.disks[0]) == 8, "{shown}");
    assert!(service.page("/metrics").1.contains("gemel_volume_compression_saved_bytes{volume=\"data\"} 3"));
    assert_eq!(
        ["copy", "plain"].map(|name| service.json(&["volume", "show", name])[0]["compress"] == true),
        [true, false]
    );
    assert!(["data", "data@first", "copy"].iter().all(|source| service.contents(source) == blocks("first")));
}

#[test]
#[ignore = "writes and resyncs more than a pool holds; make test-full runs it"]
fn a_replaced_pool_takes_more_than_it_could_hold_uncompressed() {
    let cluster =
        Cluster::start(ClusterSettings { disk_bytes: 48 << 20, ..ClusterSettings::on_plain_files() });
    cluster.administer("a", &["cluster", "set", "--compress", "on"]);
    let target = cluster.create_volume("data", "1G", &["--primary", "a"]);
    let third = number(&cluster.try_ask("a", &["pool", "show"]).unwrap(), "capacity_bytes") / 4096 / 3;
    let host = |part: u64, blocks| {
        Host::new(&format!("host{part}"), &target, NODES.map(|node| cluster.portal(node)), blocks)
    };
    let mut hosts = Vec::from_iter((1..6).map(|part| host(part, part * third..(part + 1) * third)));
    for host in &mut hosts {
        host.fill();
        cluster.administer("a", &["pool", "compress", "--wait"]);
    }
    cluster.administer("a", &["volume", "set", "data", "--compress", "off"]);
    cluster.create_volume("deleted", "8M", &[]);
    cluster.administer("a", &["volume", "delete", "deleted", "--force"]);
    let load = Load::start(vec![host(0, 0..100)], || {});
    cluster.kill("b");
    for number in 0..2 {
        std::fs::remove_file(cluster.disk_path("b", number)).unwrap();
        cluster.create_disk("b", number);
    }
    cluster.spawn("b");
    load.wait_for_more();
    cluster.wait_in_sync("b", "data");
    let pool = || cluster.try_ask("b", &["pool", "show", "--node", "b"]).unwrap();
    cluster.wait_until("the copy is compressed", || number(&pool(), "used_bytes") / 4096 < third * 3 / 2);
    cluster.move_volume("data", "b");
    hosts.iter_mut().chain(&mut load.finish()).for_each(Host::check_all);
}

#[test]
fn a_volume_larger_than_its_pool_is_imported_adopted_and_rolled_back() {
    let mut service = Service::new(4);
    service.disks.iter().for_each(|disk| create_disk(disk, 32 << 20));
    service.format();
    service.start();
    let data =
        vec![1; (number(&pool_of(&service), "capacity_bytes") as usize).next_multiple_of(1 << 20) * 3 / 2];
    service.succeed(&["cluster", "set", "--compress", "on"]);
    service.fill("data", &data);
    service.succeed(&["snapshot", "create", "data@good"]);
    service.succeed(&["volume", "set", "data", "--quota", "1G", "--label", "ward=3"]);
    service.fill("data", &vec![0; data.len()]);
    let shown = |service: &Service| service.json(&["volume", "show", "data"]).remove(0);
    let settings =
        |service: &Service| ["compress", "quota_bytes", "labels"].map(|key| shown(service)[key].clone());
    let before = settings(&service);
    service.end("-KILL");
    std::fs::remove_dir_all(service.state_dir()).unwrap();
    service.start();
    let adopted = service.gemel_command(&["volume", "adopt"]).output().unwrap();
    assert!(adopted.status.success() && errors(&adopted).contains("policies and replication"), "{adopted:?}");
    assert_eq!(settings(&service), before);
    service.succeed(&["snapshot", "rollback", "data@good", "--confirm", "data"]);
    wait_until("the rollback has ended", || shown(&service)["rollback_percent"].is_null());
    assert!(service.contents("data") == data);
}

#[test]
fn a_pool_beyond_the_supported_size_is_refused() {
    let service = Service::new(24);
    // Most file systems limit a file to 16 TiB, and `tmpfs` does not.
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    for (index, disk) in service.disks.iter().enumerate() {
        let large = folder.path().join(index.to_string());
        create_disk(&large, 24 << 40);
        std::fs::remove_file(disk).and_then(|()| std::os::unix::fs::symlink(large, disk)).unwrap();
    }
    let refused = errors(&service.gemeld(&["format"]));
    assert!(refused.contains("at most 512T is supported"), "{refused}");
}
