//! How long a policy's round of snapshots holds the writes of 200 busy volumes, of which each node serves half.
//!
//! `cargo bench --bench rounds -- VOLUMES` takes another number, up to 512. The run takes four minutes.

#![allow(clippy::unwrap_used)] // a failure here ends the benchmark

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use gemel_counterparts::initiator::{Session, write_command};
use gemel_harness::cluster::{Cluster, ClusterSettings};
use gemel_iscsi::initiator::{Event, LoginSettings};
use serde_json::Value;

const NODES: [&str; 2] = ["a", "b"];
/// Three rounds, a minute apart.
const DURATION: Duration = Duration::from_secs(185);
const DEPTH: usize = 8;
/// A write counts for a round if it is in flight within this time of it.
const MARGIN_MS: u64 = 1000;

fn main() {
    let count: usize = std::env::args().find_map(|word| word.parse().ok()).unwrap_or(200);
    let cluster =
        Cluster::start(ClusterSettings { disk_bytes: 1 << 30, ..ClusterSettings::on_plain_files() });
    let sessions = NODES.map(|node| prepare(&cluster, node, count / 2));
    run(&cluster, "policy add often --every 1m --keep 10");
    run(&cluster, "policy attach often --label busy=yes");
    eprintln!("writing to {count} volumes for {DURATION:?}");
    let began_ms = now_ms();
    let writers = sessions.map(|session| std::thread::spawn(move || write(session, count / 2)));
    let writes = writers.map(|writer| writer.join().unwrap()).concat();
    let longest_near = |time_ms: u64| {
        let near = |write: &&Range<u64>| write.start < time_ms + MARGIN_MS && write.end + MARGIN_MS > time_ms;
        writes.iter().filter(near).map(|write| write.end - write.start).max()
    };

    println!("{} writes a second", writes.len() as u64 / DURATION.as_secs());
    println!("{:<10}{:>20}{:>20}", "volumes", "longest write, ms", "10 s earlier, ms");
    let snapshots = run(&cluster, "snapshot list");
    for name in BTreeSet::from_iter(snapshots.iter().map(|snapshot| snapshot["name"].as_str())) {
        let round = Vec::from_iter(snapshots.iter().filter(|snapshot| snapshot["name"].as_str() == name));
        let taken_ms = round[0]["taken_ms"].as_u64().unwrap();
        if let Some(longest) = longest_near(taken_ms).filter(|_| taken_ms > began_ms + 10_000) {
            println!("{:<10}{longest:>20}{:>20}", round.len(), longest_near(taken_ms - 10_000).unwrap());
        }
    }
}

/// Runs the command line, and returns the objects that it prints.
fn run(cluster: &Cluster, command: &str) -> Vec<Value> {
    let output = cluster.gemel("a", &Vec::from_iter(command.split(' ').chain(["--json"])));
    assert!(output.status.success(), "{command}: {output:?}");
    serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(Result::unwrap).collect()
}

/// Creates a node's volumes, and logs in as their host.
fn prepare(cluster: &Cluster, node: &str, luns: usize) -> Session {
    let initiator = format!("iqn.2026-01.org:{node}");
    run(cluster, &format!("host add host-{node} {initiator}"));
    for lun in 0..luns {
        run(cluster, &format!("volume create {node}{lun} --size 16M --primary {node} --label busy=yes"));
        run(cluster, &format!("access allow {node}{lun} host:host-{node} --lun {lun}"));
    }
    let access = run(cluster, &format!("access list {node}0"));
    let login = LoginSettings::normal(&initiator, access[0]["target"].as_str().unwrap());
    Session::open(cluster.portal(node), login).unwrap()
}

/// Writes 4 KiB to each LUN in turn. Returns when each write was in flight.
fn write(mut session: Session, luns: usize) -> Vec<Range<u64>> {
    let command = |number: usize| {
        write_command((number % luns) as u8, (number / luns % 256 * 8) as u64, 8, vec![7; 4096].into())
    };
    // The first command to a LUN may get a unit attention.
    (0..luns).for_each(|lun| drop(session.execute(command(lun)).unwrap()));
    let (began, mut flying, mut done) = (Instant::now(), HashMap::new(), Vec::new());
    while began.elapsed() < DURATION {
        while flying.len() < DEPTH {
            flying.insert(session.connection.submit(command(done.len() + flying.len())), now_ms());
        }
        if let Event::Completed { tag, outcome } = session.next_event().unwrap() {
            assert!(outcome.is_good(), "{outcome:?}");
            done.push(flying.remove(&tag).unwrap()..now_ms());
        }
    }
    done
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}
