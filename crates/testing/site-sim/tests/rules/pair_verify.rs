//! `gemel volume verify`, and the alert about unreadable data, on real processes.

use std::fs::File;
use std::os::unix::fs::FileExt;

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::Host;

const DISKS: usize = 4;
const BLOCK: usize = 4096;
/// The block that both nodes lose, and the one that only node a loses.
const LOST: usize = 100;
const REPAIRABLE: usize = 400;

#[test]
fn unreadable_data_is_found_repaired_and_reported_until_it_is_replaced() {
    let cluster = Cluster::start(ClusterSettings { disks: DISKS, ..ClusterSettings::on_plain_files() });
    let target = cluster.create_volume("data", "4M", &["--primary", "b"]);
    cluster.wait_in_sync("a", "data");
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..512);
    host.fill();
    cluster.administer("b", &["snapshot", "create", "data@monday"]);
    let verify = |flag: &str| cluster.try_ask("b", &["volume", "verify", "data", flag]).unwrap_or_default();
    assert_eq!(verify("--wait")["verified_bytes"], 512 * BLOCK);

    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    cluster.administer("b", &["volume", "export", "data@monday", image.to_str().unwrap()]);
    let image = std::fs::read(image).unwrap();
    for (node, blocks) in [("b", &[LOST][..]), ("a", &[LOST, REPAIRABLE][..])] {
        cluster.stop(node);
        blocks.iter().for_each(|block| destroy_row(&cluster, node, &image[block * BLOCK..][..BLOCK]));
        cluster.spawn(node);
        NODES.iter().for_each(|asked| cluster.wait_in_sync(asked, "data"));
    }
    assert_eq!(cluster.gemel("a", &["volume", "verify", "data", "--wait"]).status.code(), Some(65));
    let lacking = |block: usize| {
        let has_it = |range: &Value| {
            let [offset, length] =
                ["offset_bytes", "length_bytes"].map(|field| range[field].as_u64().unwrap() as usize);
            (offset..offset + length).contains(&(block * BLOCK))
        };
        let problems = verify("--status")["problems"].as_array().cloned().unwrap_or_default();
        problems.iter().filter(|problem| problem["ranges"].as_array().unwrap().iter().any(has_it)).count()
    };
    cluster.wait_until("only what both lack is left", || (lacking(LOST), lacking(REPAIRABLE)) == (2, 0));

    let alerts = || {
        let all = cluster.try_ask("a", &["status"])?["attention"].as_array()?.clone();
        Some(Vec::from_iter(
            all.iter()
                .filter(|alert| alert["kind"] == "data-unrecoverable")
                .map(|alert| alert["message"].to_string()),
        ))
    };
    let both_name = |views: &str| {
        alerts().is_some_and(|all| all.len() == 2 && all.iter().all(|alert| alert.contains(views)))
    };
    cluster.stop("a");
    cluster.spawn("a");
    cluster.wait_in_sync("a", "data");
    cluster.wait_until("the alerts are still there", || both_name("of volume data, snapshot data@monday"));
    host.fill();
    cluster.wait_until("only the snapshot is affected", || both_name("of snapshot data@monday"));
    cluster.administer("a", &["snapshot", "delete", "data@monday"]);
    cluster.wait_until("the alerts end", || alerts().is_some_and(|all| all.is_empty()));

    cluster.administer("b", &["pool", "scrub", "start", "--node", "b"]);
    cluster.wait_until("the scrub has verified the volume", || {
        let now = verify("--status");
        json!([now["percent"], now["verified_bytes"], now["unreadable_bytes"]])
            == json!([100, 512 * BLOCK, 0])
    });
}

/// Overwrites the row that holds `data` on all disks of a stopped node.
fn destroy_row(cluster: &Cluster, node: &str, data: &[u8]) {
    let open = |disk| File::options().read(true).write(true).open(cluster.disk_path(node, disk)).unwrap();
    let (disks, mut block) = (Vec::from_iter((0..DISKS).map(open)), [0; BLOCK]);
    let mut offsets = (0..disks[0].metadata().unwrap().len()).step_by(BLOCK);
    let offset = offsets.find(|offset| {
        disks.iter().any(|disk| disk.read_exact_at(&mut block, *offset).is_ok() && block == data)
    });
    for disk in &disks {
        disk.write_all_at(&[0x5a; BLOCK], offset.unwrap()).unwrap();
        disk.sync_all().unwrap();
    }
}
