//! A multipath host uses a mirrored volume while nodes are killed or stopped and the volume is moved. No acknowledged
//! write is lost, no stale data is read, and I/O resumes within seconds.
//!
//! `FAILOVERS=n` sets the number of failovers (`make failovers`). The distribution of the stalls is printed.

use std::net::SocketAddr;
use std::time::Duration;

use crate::support::host::{Host, Load};
use crate::support::pair::Pair;
use crate::support::service;
use crate::support::service::wait_until;

const TARGET: &str = "iqn.2026-11.io.gemel:demo:demo";
/// XenServer's high availability gives up after 30 s; we never come near.
const MAX_STALL: Duration = Duration::from_secs(8);
/// The longest stall that a planned move may cause, even on a busy machine.
const MAX_MOVE: Duration = Duration::from_secs(1);
/// The limit for the median stall of a planned move.
const USUAL_MOVE: Duration = Duration::from_millis(300);
/// The limit for the 99th percentile of failover stalls.
const USUAL_STALL: Duration = Duration::from_secs(3);
/// The number of failovers needed for a 99th percentile.
const MANY: usize = 100;

fn load(pair: &Pair) -> Load {
    let portals = [1, 2].map(|node| SocketAddr::from(([127, 0, 0, node], pair.portal.port())));
    let host = |number: u64| {
        let first = number * 4096;
        Host::new(&format!("host-{number}"), TARGET, portals, first..first + 100)
    };
    let load = Load::start((0..2).map(host).collect(), || {});
    load.settle();
    load
}

fn primary(pair: &Pair, asked: &str) -> String {
    pair.ask(asked, &["volume", "show", "demo"])["primary"].as_str().unwrap().to_owned()
}

fn is_in_sync(pair: &Pair, asked: &str) -> bool {
    pair.ask(asked, &["volume", "show", "demo"])["state"] == "in-sync"
}

fn other(node: &str) -> &'static str {
    if node == "a" { "b" } else { "a" }
}

#[test]
fn killing_either_node_under_load_loses_nothing() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || is_in_sync(&pair, "a"));
    let load = load(&pair);
    let failovers: usize = std::env::var("FAILOVERS").ok().and_then(|n| n.parse().ok()).unwrap_or(4);
    let mut serving = primary(&pair, "a");
    let mut distribution = Vec::new();
    for round in 0..failovers {
        std::thread::sleep(Duration::from_millis(300));
        let survivor = other(&serving);
        load.take_longest_stall();
        pair.kill(&serving);
        wait_until("the other node serves", || primary(&pair, survivor) == survivor);
        load.wait_for_more();
        let stall = load.take_longest_stall();
        println!("failover {round}: {serving} was killed, {stall:?} without an answer");
        assert!(stall < MAX_STALL, "a host waited for {stall:?}");
        distribution.push(stall);
        pair.restart(&serving);
        wait_until("both are in sync again", || is_in_sync(&pair, survivor));
        serving = primary(&pair, survivor);
    }
    load.finish();
    distribution.sort_unstable();
    let at = |percent: usize| distribution[(distribution.len() - 1) * percent / 100];
    println!("failovers: {failovers}, stall median {:?}, p99 {:?}, longest {:?}", at(50), at(99), at(100));
    assert!(failovers < MANY || at(99) <= USUAL_STALL, "the 99th percentile exceeds {USUAL_STALL:?}");
    pair.demo.interrupt();
}

#[test]
fn a_planned_move_is_hardly_noticed() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || is_in_sync(&pair, "a"));
    let load = load(&pair);
    let mut stalls = Vec::new();
    for _ in 0..9 {
        let serving = primary(&pair, "a");
        let to = other(&serving);
        load.take_longest_stall();
        let moved = pair.gemel(&serving, &["volume", "move", "demo", "--to", to]);
        assert!(moved.status.success(), "{}", service::errors(&moved));
        std::thread::sleep(Duration::from_millis(500));
        let stall = load.take_longest_stall();
        println!("moved from {serving} to {to}: {stall:?} without an answer");
        assert!(stall < MAX_MOVE, "a host waited for {stall:?}");
        stalls.push(stall);
        wait_until("both are in sync", || is_in_sync(&pair, to));
        assert_eq!(primary(&pair, to), to);
    }
    stalls.sort_unstable();
    println!(
        "planned moves: {}, median {:?}, longest {:?}",
        stalls.len(),
        stalls[stalls.len() / 2],
        stalls[8]
    );
    assert!(stalls[stalls.len() / 2] <= USUAL_MOVE, "moves take {stalls:?}");
    load.finish();
    pair.demo.interrupt();
}

#[test]
fn a_clean_shutdown_is_hardly_noticed() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || is_in_sync(&pair, "a"));
    let load = load(&pair);
    // The primary hands over first. The primary does not wait for a replica that has stopped.
    for is_serving in [true, false] {
        let serving = primary(&pair, "a");
        let (stopped, goes_on) = if is_serving {
            (serving.as_str(), other(&serving))
        } else {
            (other(&serving), serving.as_str())
        };
        load.take_longest_stall();
        pair.end(stopped, "-TERM");
        wait_until("the other node runs solo", || {
            primary(&pair, goes_on) == goes_on && !is_in_sync(&pair, goes_on)
        });
        std::thread::sleep(Duration::from_secs(1));
        let stall = load.take_longest_stall();
        println!("{stopped} was stopped cleanly: {stall:?} without an answer");
        assert!(stall < MAX_MOVE, "a host waited for {stall:?}");
        pair.restart(stopped);
        wait_until("both are in sync again", || is_in_sync(&pair, goes_on));
    }
    load.finish();
    pair.demo.interrupt();
}
