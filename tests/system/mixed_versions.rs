//! Scenario 30 on real processes: members of different releases, while multipath hosts verify every sector.
//!
//! The members are made to claim newer protocol versions than they have. The tests show which members accept each
//! other, what they report, and that no data is lost. `make upgrade` adds an upgrade from the programs of the previous release.

use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, ClusterSettings, NODES, Release, other};
use crate::support::host::{Host, Load};
use crate::support::programs;

const VOLUME: &str = "data";
/// XenServer's high availability gives up after 30 s; we never come near.
const MAX_STALL: Duration = Duration::from_secs(8);
/// How long to check that a node does not serve: longer than a lease, an election and all timeouts.
const OFFLINE_CHECK_TIME: Duration = Duration::from_secs(6);

/// A release that is still compatible with the current one. [`foreign`] is not.
fn newer() -> Release {
    Release::Claiming(vec!["control=16..20", "mirror=4..5", "forward=1..4"])
}

fn foreign() -> Release {
    Release::Claiming(vec!["control=20..21", "mirror=8..9"])
}

struct Site {
    cluster: Cluster,
    target: String,
    load: Load,
}

impl Site {
    fn start() -> Self {
        Self::start_with(ClusterSettings::default())
    }

    fn start_with(settings: ClusterSettings) -> Self {
        let cluster = Cluster::start(settings);
        let target = cluster.create_volume(VOLUME, "64M", &["--primary", "a"]);
        cluster.wait_in_sync("a", VOLUME);
        let load = Load::start((0..2).map(|number| host(&cluster, &target, number, 200)).collect(), || {});
        load.settle();
        Self { cluster, target, load }
    }

    /// Stops a member cleanly, and restarts it with another release.
    fn install(&self, member: &str, release: Release) {
        self.cluster.stop(member);
        self.cluster.install(member, release);
        self.cluster.spawn(member);
    }

    /// One step of a rolling upgrade: the volume moves away from `member`, which then restarts with `release`.
    fn replace_release(&self, member: &str, release: Release, name: &str) {
        if self.cluster.volume("a", VOLUME, "primary") == member {
            self.cluster.move_volume(VOLUME, other(member));
        }
        self.install(member, release);
        self.wait_until_healthy();
        self.assert_io_continues(&format!("{member} has {name} release"));
    }

    fn wait_until_healthy(&self) {
        self.cluster.wait_until("all three are there, and both nodes in sync", || {
            NODES.iter().all(|node| {
                self.cluster.volume(node, VOLUME, "state") == "in-sync"
                    && self.cluster.try_ask(node, &["status"]).is_some_and(|status| status["health"] == "ok")
            })
        });
    }

    fn assert_io_continues(&self, what: &str) {
        self.load.wait_for_more();
        let stall = self.load.take_longest_stall();
        println!("{what}: {stall:?} without an answer");
        assert!(stall < MAX_STALL, "{what}: a host waited for {stall:?}");
    }

    /// A node's active alerts, as text.
    fn attention(&self, node: &str) -> String {
        self.cluster.try_ask(node, &["status"]).unwrap_or_default()["attention"].to_string()
    }

    /// Verifies every block on both replicas.
    fn end(self) {
        self.wait_until_healthy();
        let mut hosts = self.load.finish();
        for _ in 0..2 {
            hosts.iter_mut().for_each(Host::check_all);
            let serving = self.cluster.volume("a", VOLUME, "primary");
            self.cluster.move_volume(VOLUME, other(&serving));
        }
    }
}

fn host(cluster: &Cluster, target: &str, number: u64, blocks: u64) -> Host {
    let first = number * 4096;
    let portals = NODES.map(|node| cluster.portal(node));
    Host::new(&format!("host-{number}"), target, portals, first..first + blocks)
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_30_a_rolling_upgrade_meets_a_crash_and_is_rolled_back() {
    let site = Site::start();
    for member in ["b", "w"] {
        site.install(member, newer());
        site.wait_until_healthy();
        site.assert_io_continues(&format!("{member} is upgraded"));
    }
    // The node with the old release is killed during the upgrade, and restarts with that release.
    assert_eq!(site.cluster.volume("b", VOLUME, "primary"), "a");
    site.cluster.kill("a");
    site.cluster.wait_until("b serves", || site.cluster.volume("b", VOLUME, "primary") == "b");
    site.assert_io_continues("the node of the old release is killed");
    site.cluster.spawn("a");
    site.wait_until_healthy();
    // The upgrade is rolled back, starting with the primary, b.
    for member in ["b", "w"] {
        site.install(member, Release::Present);
        site.wait_until_healthy();
        site.assert_io_continues(&format!("{member} has the old release again"));
    }
    site.end();
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_30_an_incompatible_node_is_excluded_and_loses_nothing() {
    let site = Site::start();
    site.load.pace();
    site.install("b", foreign());
    site.assert_io_continues("b is incompatible");
    site.cluster.wait_until("a runs solo", || site.cluster.volume("a", VOLUME, "state") == "solo");
    // Both sides say why. The status leaves out the mirror protocol once the control protocol is refused.
    for node in NODES {
        site.cluster.wait_until("the event is logged", || {
            site.cluster.has_event(node, "member-refused", "versions 20 to 21")
        });
        site.cluster.wait_until("the status says why", || {
            let attention = site.attention(node);
            attention.contains("and this node refuse to connect to each other")
                && attention.contains("versions 20 to 21")
        });
    }
    // It has no vote and its data is stale, so it never serves.
    site.load.settle();
    let Site { cluster, target, load } = site;
    let hosts = load.finish();
    cluster.kill("a");
    let (mut watching, began) = (host(&cluster, &target, 3, 1), Instant::now());
    while began.elapsed() < OFFLINE_CHECK_TIME {
        assert!(!watching.is_answered(), "b serves stale data");
    }
    cluster.spawn("a");
    let load = Load::start(hosts, || {});
    load.settle();
    let site = Site { cluster, target, load };
    // With a compatible release it is accepted again, and resyncs.
    site.install("b", newer());
    site.wait_until_healthy();
    site.assert_io_continues("b is compatible again");
    for node in NODES {
        assert!(!site.attention(node).contains("refuse"), "{}", site.attention(node));
    }
    site.end();
}

/// The node still votes, so it counts as reachable, but its replica is out of sync.
#[test]
fn scenario_30_an_incompatible_mirror_protocol_is_reported() {
    let site = Site::start();
    site.load.pace();
    site.install("b", Release::Claiming(vec!["mirror=8..9"]));
    site.assert_io_continues("b refuses mirror connections");
    site.cluster.wait_until("a runs solo", || site.cluster.volume("a", VOLUME, "state") == "solo");
    for node in NODES {
        site.cluster.wait_until("the event is logged", || {
            site.cluster.has_event(node, "member-refused", "versions 8 to 9")
        });
    }
    site.cluster.wait_until("the status says why", || {
        let attention = site.attention("a");
        attention.contains("the mirror connection to node b was refused")
            && attention.contains("versions 8 to 9")
    });
    // The witness does not help a replica that is behind.
    site.load.settle();
    let Site { cluster, target, load } = site;
    let hosts = load.finish();
    cluster.kill("a");
    let (mut watching, began) = (host(&cluster, &target, 3, 1), Instant::now());
    while began.elapsed() < OFFLINE_CHECK_TIME {
        assert!(!watching.is_answered(), "b serves stale data");
    }
    let status = cluster.try_ask("b", &["status"]).unwrap();
    assert!(status["attention"].to_string().contains("bring node a back"), "{status}");
    cluster.spawn("a");
    let load = Load::start(hosts, || {});
    load.settle();
    let site = Site { cluster, target, load };
    site.install("b", Release::Present);
    site.end();
}

/// Members can be downgraded until the last one is upgraded, which raises the format.
#[test]
#[ignore = "`make upgrade` builds that release first"]
fn scenario_30_a_pair_of_the_previous_release_is_upgraded_and_downgraded_under_load() {
    let previous = Release::Programs(programs::of_release("PREVIOUS_PROGRAMS"));
    let site = Site::start_with(ClusterSettings { release: previous.clone(), ..ClusterSettings::default() });
    let is_raised = || {
        site.cluster.has_event("a", "format-raised", "") || site.cluster.has_event("b", "format-raised", "")
    };
    let rounds = [
        ("the present", Release::Present, &["w", "b"][..]),
        ("the previous", previous, &["w", "b"]),
        ("the final", Release::Present, &["w", "b", "a"]),
    ];
    for (name, release, members) in rounds {
        for member in members {
            assert!(!is_raised(), "the format is raised too early");
            site.replace_release(member, release.clone(), name);
            // Each release serves, mirrors to the other, and takes changes.
            for node in NODES {
                site.cluster.move_volume(VOLUME, node);
                site.assert_io_continues(&format!("{node} serves"));
                let snapshot = format!("{VOLUME}@{}-{member}-{node}", name.replace(' ', "-"));
                site.cluster.administer(other(node), &["snapshot", "create", &snapshot]);
            }
        }
    }
    site.cluster.wait_until("the format is raised", is_raised);
    site.assert_io_continues("the format is raised");
    site.end();
}
