//! A pair whose rooms are joined by a slow line, and one whose node has changed its address.

use std::time::{Duration, Instant};

use bytes::Bytes;
use gemel_iscsi::initiator::{Event, LoginSettings};

use crate::support::cluster::{Cluster, ClusterSettings, NODES, Network, holds_within};
use crate::support::host::Host;
use crate::support::initiator::{Session, write_command};
use crate::support::rooms::Rooms;
use crate::support::slow_link::{Line, SlowLink};

const VOLUME: &str = "data";

fn line(megabits: u64) -> Line {
    Line {
        bits_per_second: megabits * 1_000_000,
        round_trip: Duration::from_millis(50),
        queue: Duration::from_millis(100),
    }
}

/// A cluster in namespaces, with this thread in the host's.
fn start() -> Option<(Cluster, String)> {
    let rooms = Rooms::build_or_skip()?;
    rooms.host_namespace_switch()();
    let cluster = Cluster::start_on(Network::Rooms(rooms), ClusterSettings::default());
    let target = cluster.create_volume(VOLUME, "512M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    Some((cluster, target))
}

fn slow_down(cluster: &Cluster, line: Line) -> Option<SlowLink> {
    SlowLink::new(cluster.rooms(), line).map_err(|reason| gemel_test_support::skip(&reason)).ok()
}

/// Node b misses as much data as the line carries in `seconds`, and resyncs while a host writes. Returns the resync
/// rate as a fraction of the line's rate.
fn resync(line: Line, seconds: u64) -> Option<f64> {
    let (cluster, target) = start()?;
    let blocks = line.bits_per_second / 8 * seconds / 4096;
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 0..blocks);
    cluster.stop("b");
    host.fill();
    let link = slow_down(&cluster, line)?;
    cluster.spawn("b");
    cluster.wait_until("the resync begins", || cluster.volume("a", VOLUME, "state") == "resyncing");
    let began = Instant::now();
    let is_done = holds_within(Duration::from_secs(10 * seconds), || {
        host.write(0, 1);
        std::thread::sleep(Duration::from_millis(200));
        cluster.volume("a", VOLUME, "state") == "in-sync"
    });
    assert!(is_done, "the resync does not finish: {}", cluster.alerts("a"));
    let share = (blocks * 4096 * 8) as f64 / line.bits_per_second as f64 / began.elapsed().as_secs_f64();
    drop(link);
    cluster.move_volume(VOLUME, "b");
    host.check_all();
    Some(share)
}

#[test]
fn a_resync_finishes_over_five_megabits() {
    resync(line(5), 8);
}

#[test]
#[ignore = "a measurement: docs/benchmarks.md"]
fn resync_rate_over_slow_lines() {
    let long_queue = Line { queue: Duration::from_millis(500), ..line(5) };
    // The pools hold 300 MiB.
    for (line, seconds) in [(line(5), 30), (line(30), 30), (line(100), 16), (long_queue, 30)] {
        let Some(share) = resync(line, seconds) else { return };
        println!("{line:?}: {share:.2} of the line's rate");
    }
}

#[test]
fn a_burst_of_writes_is_slowed_down_and_keeps_its_replica() {
    burst_after(0, line(5));
}

/// TCP floods the line at the rate that it has measured on the fast links.
#[test]
fn a_link_that_slows_after_heavy_use_keeps_its_replica() {
    burst_after(12, line(5));
}

/// Nothing is lost there, but the other direction's acknowledgements wait behind the data.
#[test]
fn a_link_that_slows_with_a_long_queue_keeps_its_replica() {
    burst_after(12, Line { queue: Duration::from_secs(4), ..line(5) });
}

#[test]
fn a_long_round_trip_is_reported_while_it_lasts() {
    let Some((cluster, _)) = start() else { return };
    let Some(link) = slow_down(&cluster, line(100)) else { return };
    cluster.wait_until("the link is named", || cluster.alerts("a").contains("10.77.1.2:3263 is slow"));
    drop(link);
    cluster.wait_until("the status is ok", || cluster.gemel("a", &["status"]).status.success());
}

/// Writes 4 MiB over the slow line, after `fast_bursts` times as much over the fast links.
fn burst_after(fast_bursts: usize, line: Line) {
    let Some((cluster, target)) = start() else { return };
    let epoch = || cluster.try_ask("a", &["volume", "show", VOLUME]).unwrap()["epoch"].clone();
    let mut session =
        Session::open(cluster.portal("a"), LoginSettings::normal("iqn.2026-11.io.gemel:host", &target))
            .unwrap();
    while !session.read(0, 0, 1).unwrap().is_good() {}
    let mut burst = || {
        for number in 0..4 {
            session.connection.submit(write_command(0, number * 2048, 2048, Bytes::from(vec![7; 1 << 20])));
        }
        for _ in 0..4 {
            let event = session.next_event_within(Duration::from_secs(60)).unwrap();
            assert!(matches!(&event, Event::Completed { outcome, .. } if outcome.is_good()), "{event:?}");
        }
    };
    (0..fast_bursts).for_each(|_| burst());
    let before = epoch();
    let Some(_link) = slow_down(&cluster, line) else { return };
    // This takes seven seconds on the line.
    burst();
    assert_eq!((cluster.volume("a", VOLUME, "state").as_str(), epoch()), ("in-sync", before));
}

/// As docs/manual/operation.md describes it, with the other node corrected late.
#[test]
fn an_unreachable_mirror_address_is_reported_until_it_is_corrected() {
    let cluster = Cluster::start(ClusterSettings::default());
    cluster.create_volume(VOLUME, "16M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    let old = cluster.portal("b").ip().to_string();
    // The fourth address of this cluster's block.
    let (block, last) = old.rsplit_once('.').unwrap();
    let new = format!("{block}.{}", last.parse::<u8>().unwrap() + 2);
    cluster.stop("b");
    cluster.reconfigure("b", &format!("\"{old}:"), &format!("\"{new}:"));
    cluster.spawn("b");
    cluster.wait_until("the address is named", || {
        let alerts = cluster.alerts("a");
        alerts.contains(&format!("{old}:3263")) && !alerts.contains("\"action\":\"no action")
    });
    for member in ["w", "a"] {
        cluster.stop(member);
        cluster.reconfigure(member, &format!("\"{old}\""), &format!("\"{new}\""));
        cluster.spawn(member);
    }
    cluster.wait_until("the status is ok", || cluster.gemel("a", &["status"]).status.success());
}
