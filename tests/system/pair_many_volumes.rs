//! Many clones of one snapshot on real processes. Each is a mirrored volume with its own epochs, so all of them fail
//! over, resync and move at once. Hosts that verify every sector must not stall longer than with one volume.
//!
//! `CLONES` sets their number (`make clones`: thousands). The duration of each step is printed.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::cluster::{Cluster, ClusterSettings, MEMBERS, NODES, holds_within};
use crate::support::host::{Host, Load};

/// Without `CLONES`.
const FEW: usize = 200;
/// XenServer's high availability gives up after 30 s; we never come near.
const MAX_STALL: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn many_clones_fail_over_and_resync_together() {
    let count = std::env::var("CLONES").map_or(FEW, |count| count.parse().unwrap());
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("golden", "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "golden");
    let mut golden = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..500);
    golden.fill();
    cluster.administer("a", &["snapshot", "create", "golden@image"]);
    let began = Instant::now();
    (1..=count)
        .for_each(|n| cluster.administer("a", &["clone", "create", "golden@image", &format!("vm{n}")]));
    println!("{count} clones: {:.0?} each, the command's start included", began.elapsed() / count as u32);

    let host = |number: usize| {
        let name = format!("vm{number}");
        cluster.administer("a", &["access", "allow", &name, "*"]);
        cluster.wait_in_sync("a", &name);
        golden.of_clone(&target.replace("golden", &name))
    };
    let load = Load::start([1, count / 2, count].map(host).into(), || {});
    load.settle();
    let step = |what: &str, act: &dyn Fn(), primary: &str, state: &str| {
        let began = Instant::now();
        act();
        load.wait_for_more();
        let is_done = holds_within(TIMEOUT, || volumes_that_are(&cluster, primary, state) == count + 1);
        assert!(is_done, "{what}: only {} are {state}", volumes_that_are(&cluster, primary, state));
        let took = began.elapsed();
        load.wait_for_more();
        let stall = load.take_longest_stall();
        println!("{what}: all are {state} after {took:.1?}; hosts waited for {stall:.2?} at most");
        assert!(stall < MAX_STALL, "{what}: a host waited for {stall:?}");
    };
    step("nothing happens", &|| {}, "a", "in-sync");
    step("a is killed", &|| cluster.kill("a"), "b", "solo");
    step("a is back", &|| cluster.spawn("a"), "b", "in-sync");
    for member in MEMBERS {
        println!("{member} takes {} MiB", cluster.memory_bytes(member) >> 20);
    }
    step("b stops cleanly", &|| _ = cluster.stop("b"), "a", "solo");
    step("b is back", &|| cluster.spawn("b"), "a", "in-sync");
    step("b is killed", &|| cluster.kill("b"), "a", "solo");
    load.finish();
    golden.check_all();
}

/// Counts the volumes in this state that a node serves. It sleeps first, so that polling does not overload the node.
fn volumes_that_are(cluster: &Cluster, primary: &str, state: &str) -> usize {
    std::thread::sleep(Duration::from_millis(200));
    let listed = cluster.gemel(primary, &["volume", "list"]).stdout;
    let volumes = serde_json::Deserializer::from_slice(&listed).into_iter::<Value>().flatten();
    volumes.filter(|volume| volume["primary"] == primary && volume["state"] == state).count()
}
