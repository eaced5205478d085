//! Scenario 30 on real processes: members of different releases, while multipath hosts verify every sector.
//!
//! The members are made to claim other protocol versions than they have. The tests show which members accept each
//! other, what they report, and that no data is lost. The tests of each format show that an older reader rejects a
//! newer message. If `PREVIOUS` names a folder with the programs of an older release (`make upgrade`), an upgrade
//! starts from those.

use std::time::{Duration, Instant};

use gemel_cluster::state::format::{INTEGRITY_FORMAT, NEWEST_FORMAT};

use crate::support::cluster::{Cluster, ClusterSettings, NODES, Release, other};
use crate::support::host::{Host, Load};

const VOLUME: &str = "data";
/// XenServer's high availability gives up after 30 s; we never come near.
const MAX_STALL: Duration = Duration::from_secs(8);
/// How long to check that a node does not serve: longer than a lease, an election and all timeouts.
const OFFLINE_CHECK_TIME: Duration = Duration::from_secs(6);

/// A release that is still compatible with the current one. [`foreign`] is not.
fn newer() -> Release {
    Release::Claiming(vec!["control=1..20", "mirror=2..5", "forward=1..4"])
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

/// Upgrades every member from an older release, and one of them back and forth. Nothing that the older release cannot
/// read is written until the last member is upgraded. Then all switch to the new format automatically, and a member
/// with the older release is refused.
fn upgrade_from(older: &Release, older_format: u32) {
    let newest = format!("format {NEWEST_FORMAT}");
    let release = older.clone();
    let site = Site::start_with(ClusterSettings { format: 8, release, ..ClusterSettings::default() });
    site.load.pace();
    let set = |node: &str| site.cluster.gemel(node, &["cluster", "set", "--space-error", "95"]);
    let steps = [("w", true), ("b", true), ("b", false), ("b", true), ("a", true)];
    for (number, (member, is_present)) in steps.into_iter().enumerate() {
        match is_present {
            true => site.replace_release(member, Release::Present, "the present"),
            false => site.replace_release(member, older.clone(), "the older"),
        }
        // Programs of an older release may have that setting already.
        if (member, is_present) == ("b", true) && matches!(older, Release::Claiming(_)) {
            let refused = set("b");
            let text = String::from_utf8_lossy(&refused.stderr).into_owned();
            assert!(!refused.status.success() && text.contains("upgrade all members first"), "{text}");
        }
        let is_raised = NODES.map(|node| site.cluster.has_event(node, "format-raised", &newest));
        assert!(number + 1 == steps.len() || is_raised == [false; 2], "too early");
    }
    // Node a may still be starting when the format is raised, and a node reports only what is decided after its start.
    site.cluster.wait_until("the format is raised", || site.cluster.has_event("b", "format-raised", &newest));
    assert!(set("b").status.success());
    site.cluster.wait_until("node a uses the new format", || set("a").status.success());
    // Later releases have written keyed checksums from the start.
    for node in NODES.into_iter().filter(|_| older_format < INTEGRITY_FORMAT) {
        site.cluster.wait_until("the pool is converted", || {
            site.cluster.has_event(node, "pool-checksums-converted", "")
        });
    }
    site.assert_io_continues("the pools have keyed checksums");
    // Only the witness is downgraded: it exits and says what to do.
    site.install("w", older.clone());
    assert!(site.cluster.wait_ended("w").contains("use the newer program"));
    site.assert_io_continues("the witness has the older release again");
    site.cluster.install("w", Release::Present);
    site.cluster.spawn("w");
    site.end();
}

#[test]
fn scenario_30_the_format_is_raised_when_the_last_member_is_upgraded() {
    upgrade_from(&Release::Claiming(vec!["control=1..1"]), 1);
}

#[test]
#[ignore = "`make upgrade` builds that release first"]
fn scenario_30_an_upgrade_from_the_programs_of_an_older_release() {
    let folder = std::env::var_os("PREVIOUS").expect("PREVIOUS names the folder with its programs");
    let format =
        std::env::var("PREVIOUS_FORMAT").expect("PREVIOUS_FORMAT is its newest control state format");
    let older = Release::Programs(folder.into());
    let format: u32 = format.parse().unwrap();
    if format < NEWEST_FORMAT {
        upgrade_from(&older, format);
    } else {
        upgrade_within_a_format(&older);
    }
}

/// Both releases have the same newest format, so all members can be upgraded and then downgraded again.
fn upgrade_within_a_format(older: &Release) {
    let site =
        Site::start_with(ClusterSettings { release: older.clone(), ..ClusterSettings::on_plain_files() });
    for (name, release) in [("the present", Release::Present), ("the older", older.clone())] {
        for member in ["w", "b", "a"] {
            site.replace_release(member, release.clone(), name);
        }
    }
    site.end();
}
