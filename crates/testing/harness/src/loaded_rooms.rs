//! A mirrored volume on a pair in network namespaces, with multipath hosts that verify every sector.

use std::time::Duration;

use crate::cluster::{Cluster, ClusterSettings, NODES, Network, other};
use crate::host::{Host, Load};
use crate::rooms::Rooms;

pub const VOLUME: &str = "data";
/// XenServer's high availability gives up after 30 s; we never come near.
pub const MAX_STALL: Duration = Duration::from_secs(8);

/// A cluster in namespaces, with a mirrored volume and hosts at work on it.
pub struct Site {
    pub cluster: Cluster,
    pub load: Load,
    pub target: String,
}

impl Site {
    pub fn start() -> Option<Self> {
        let rooms = Rooms::build_or_skip()?;
        let enter = rooms.host_namespace_switch();
        let cluster = Cluster::start_on(Network::Rooms(rooms), ClusterSettings::default());
        let target = cluster.create_volume(VOLUME, "64M", &["--primary", "a"]);
        cluster.wait_in_sync("a", VOLUME);
        let hosts = (0..3).map(|number| host(&cluster, &target, number)).collect();
        let load = Load::start(hosts, enter);
        load.pace();
        load.settle();
        Some(Self { cluster, load, target })
    }

    pub fn rooms(&self) -> &Rooms {
        self.cluster.rooms()
    }

    pub fn serving(&self) -> String {
        self.cluster.volume("b", VOLUME, "primary")
    }

    /// The messages of node a's alerts of one kind, if it responds.
    pub fn alerts(&self, kind: &str) -> Option<String> {
        let status = self.cluster.try_ask("a", &["status"])?;
        let items = status["attention"].as_array()?.iter().filter(|item| item["kind"] == kind);
        Some(items.map(|item| item["message"].to_string()).collect())
    }

    /// Asserts that host I/O resumes within the limit.
    pub fn assert_io_continues(&self, what: &str) {
        self.load.wait_for_more();
        // A problem may show up only after the first responses.
        std::thread::sleep(Duration::from_secs(4));
        self.load.wait_for_more();
        let stall = self.load.take_longest_stall();
        println!("{what}: {stall:?} without an answer");
        assert!(stall < MAX_STALL, "{what}: a host waited for {stall:?}");
    }

    /// Restores all links, waits for the resync, and verifies every block on both replicas.
    pub fn end(self) {
        for (one, other) in [("a", "b"), ("a", "w"), ("b", "w"), ("a", "h"), ("b", "h")] {
            self.rooms().restore(one, other);
        }
        let Self { cluster, load, .. } = self;
        NODES.iter().for_each(|node| cluster.wait_in_sync(node, VOLUME));
        load.wait_for_more();
        // The hosts check everything on the one replica, then on the other.
        let Network::Rooms(rooms) = &cluster.network else { unreachable!("it was started in rooms") };
        let enter = rooms.host_namespace_switch();
        let hosts = load.finish();
        let serving = cluster.volume("a", VOLUME, "primary");
        cluster.move_volume(VOLUME, other(&serving));
        Load::start(hosts, enter).finish();
    }
}

fn host(cluster: &Cluster, target: &str, number: u64) -> Host {
    let portals = NODES.map(|node| cluster.portal(node));
    let first = number * 4096;
    Host::new(&format!("host-{number}"), target, portals, first..first + 200)
}
