//! A mirrored volume on real processes in network namespaces whose links are cut, while multipath hosts verify every
//! sector. Skipped, with the reason, if namespaces cannot be created.

use std::time::{Duration, Instant};

use gemel_iscsi::initiator::{Command, LoginSettings};

use crate::support::cluster::{Cluster, ClusterSettings, NODES, Network, holds_within, other};
use crate::support::host::{Host, Load};
use crate::support::initiator::{Session, SessionError, TIME_LIMIT, write_command};
use crate::support::loaded_rooms::{MAX_STALL, Site, VOLUME};
use crate::support::rooms::{LAN, Rooms};

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_02_the_rooms_lose_sight_of_each_other() {
    let Some(site) = Site::start() else { return };
    let cannot_be_removed = |member: &str| {
        site.cluster.wait_until("a member that works is not removed", || {
            let output = site.cluster.gemel("a", &["cluster", "remove", member, "--dry-run"]);
            String::from_utf8_lossy(&output.stderr).contains("is still reachable")
        });
    };
    for round in 0..2 {
        site.rooms().cut("a", "b");
        site.assert_io_continues(&format!("scenario 2, round {round}"));
        site.cluster
            .wait_until("a has lost b", || site.cluster.alerts("a").contains("node b is unreachable"));
        site.cluster.wait_until("b counts as in service", || {
            let output = site.cluster.gemel("a", &["cluster", "token", "b"]);
            String::from_utf8_lossy(&output.stderr).contains("b is in service")
        });
        cannot_be_removed("b");
        site.rooms().restore("a", "b");
        site.cluster.wait_in_sync("a", VOLUME);
    }
    site.rooms().cut("a", "w");
    site.cluster.wait_until("a has lost w", || site.cluster.alerts("a").contains("witness w is unreachable"));
    cannot_be_removed("w");
    site.end();
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn scenario_03_a_primary_that_only_its_hosts_can_reach() {
    let Some(site) = Site::start() else { return };
    assert_eq!(site.serving(), "a");
    site.rooms().cut("a", "b");
    site.rooms().cut("a", "w");
    // It serves no reads after its lease has expired, although its host still reaches it.
    let enter = site.rooms().host_namespace_switch();
    let portals = [site.cluster.portal("a"); 2];
    let mut alone = Host::new("alone", &site.target, portals, 16_000..16_001);
    std::thread::sleep(Duration::from_secs(3));
    let watching = std::thread::spawn(move || {
        enter();
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(4) {
            assert!(!alone.is_answered(), "a node without a lease serves");
        }
    });
    site.assert_io_continues("scenario 3");
    watching.join().unwrap();
    assert_eq!(site.serving(), "b");
    site.end();
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn a_node_that_receives_but_cannot_send() {
    let Some(site) = Site::start() else { return };
    for (from, to) in [("a", "b"), ("b", "a")] {
        site.rooms().cut_from_to(from, to);
        site.assert_io_continues(&format!("{to} receives nothing from {from}"));
        site.rooms().restore(from, to);
        site.cluster.wait_in_sync("a", VOLUME);
    }
    // Only hosts receive the primary's packets.
    let serving = site.serving();
    [other(&serving), "w"].iter().for_each(|member| site.rooms().cut_from_to(&serving, member));
    site.assert_io_continues(&format!("no member receives anything from {serving}"));
    site.end();
}

#[test]
fn one_of_two_links_between_the_rooms_is_enough() {
    let Some(site) = Site::start() else { return };
    for link in [1, 2, 1] {
        site.rooms().cut_link(link);
        site.assert_io_continues(&format!("link {link} is cut"));
        site.cluster.wait_in_sync("a", VOLUME);
        site.rooms().restore("a", "b");
        site.load.settle();
    }
    let lost = || site.alerts("link-lost");
    let is_none_lost = || lost().is_some_and(|lost| lost.is_empty());
    site.cluster.wait_until("no link is lost any more", is_none_lost);
    site.rooms().cut_link(2);
    let is_reported = || lost().is_some_and(|lost| lost.contains("10.77.2.2"));
    site.cluster.wait_until("the status says which link is lost", is_reported);
    site.rooms().restore("a", "b");
    let is_back = || site.cluster.has_event("a", "link-back", "10.77.2.2") && is_none_lost();
    site.cluster.wait_until("the link is back", is_back);
    site.end();
}

#[test]
fn a_bad_link_is_named_and_avoided_until_it_is_repaired() {
    let Some(site) = Site::start() else { return };
    let degraded = || site.alerts("link-degraded");
    for (link, dropped, fault) in [
        (1, "numgen random mod 10 == 0", "10.77.1.2:3263 loses packets (about 0 % outbound"),
        (2, "meta length > 1400", "10.77.2.2:3263 drops large packets (an MTU of 1400 bytes"),
    ] {
        if let Err(reason) = site.rooms().drop_arriving("a", link, dropped) {
            return gemel_test_support::skip(&reason);
        }
        site.cluster.wait_until(fault, || degraded().is_some_and(|alerts| alerts.contains(fault)));
        site.cluster.wait_until("no connection uses it", || site.rooms().connections("a", link) == 0);
        site.assert_io_continues(fault);
        site.rooms().stop_dropping("a");
        let has_ended = || degraded().is_some_and(|alerts| alerts.is_empty()); // after 64 clean probes
        assert!(holds_within(Duration::from_secs(120), has_ended), "{:?}", degraded());
        site.cluster.wait_until("it is used again", || site.rooms().connections("a", link) > 0);
    }
    assert!(["link-degraded", "link-recovered"].iter().all(|kind| site.cluster.has_event(
        "a",
        kind,
        "10.77.1.2"
    )));
    site.end();
}

#[test]
fn a_host_that_loses_one_of_its_paths() {
    let Some(site) = Site::start() else { return };
    for node in NODES {
        site.rooms().cut(node, "h");
        // The host still has the other path. Move the volume there if necessary.
        if site.serving() == node {
            site.cluster.move_volume(VOLUME, other(node));
        }
        site.assert_io_continues(&format!("the path to {node} is cut"));
        site.rooms().restore(node, "h");
        site.cluster.wait_in_sync("a", VOLUME);
    }
    site.end();
}

/// Microsoft's clusters register through every path, and no path may refuse.
#[test]
fn registering_on_every_remaining_path_succeeds_during_a_partition() {
    let Some(site) = Site::start() else { return };
    let enter = site.rooms().host_namespace_switch();
    site.rooms().cut("a", "b");
    site.assert_io_continues("registrations");
    let serving = site.serving();
    let open = |node: &str| {
        let settings = LoginSettings::normal("iqn.2026-11.io.gemel:registrant", &site.target);
        let (enter, portal) = (enter.clone(), site.cluster.portal(node));
        let opening = std::thread::spawn(move || {
            enter();
            Session::open(portal, settings)
        });
        opening.join().unwrap()
    };
    let cut_off = other(&serving);
    let mut useful = open(&serving).unwrap();
    assert!(is_registered(&mut useful).unwrap());
    if let Ok(mut useless) = open(cut_off) {
        // The path refuses the command until it is dropped.
        let is_gone = || !matches!(is_registered(&mut useless), Ok(false));
        assert!(holds_within(Duration::from_secs(30), is_gone), "the refusing path is not dropped");
    }
    assert!(open(cut_off).is_err(), "the isolated node accepts a new login");
    assert!(is_registered(&mut useful).unwrap());
    site.rooms().restore("a", "b");
    let is_back = || open(cut_off).is_ok_and(|mut path| matches!(is_registered(&mut path), Ok(true)));
    assert!(holds_within(Duration::from_secs(30), is_back), "the path does not come back");
    site.end();
}

/// Sends REGISTER AND IGNORE EXISTING KEY, skipping unit attentions, and returns whether the status is GOOD.
fn is_registered(path: &mut Session) -> Result<bool, SessionError> {
    let mut keys = vec![0; 24];
    keys[15] = 1;
    let register = Command::new(&[0x5f, 6, 0, 0, 0, 0, 0, 0, 24, 0]).with_data_out(keys.into());
    loop {
        let outcome = path.execute(register.clone())?;
        if !matches!(outcome.sense_codes(), Some((6, ..))) {
            return Ok(outcome.is_good());
        }
    }
}

/// A host without multipath knows only one address, which must be on the primary.
#[test]
fn a_floating_address_follows_the_volume() {
    let rooms = match Rooms::build().and_then(|rooms| rooms.build_lan().map(|()| rooms)) {
        Ok(rooms) => rooms,
        Err(reason) => return gemel_test_support::skip(&format!("no network namespaces here: {reason}")),
    };
    let enter = rooms.host_namespace_switch();
    let settings = ClusterSettings {
        portal: Some(([0, 0, 0, 0], 3260).into()),
        sections: format!("[floating]\ninterface = \"{LAN}\"\naddresses = [\"10.77.9.100/24\"]\n"),
        ..ClusterSettings::default()
    };
    let cluster = Cluster::start_on(Network::Rooms(rooms), settings);
    let target = cluster.create_volume(VOLUME, "64M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    let floating = [([10, 77, 9, 100], 3260).into(); 2];
    let single = |number: u64| {
        let first = number * 4096;
        Host::new(&format!("single-{number}"), &target, floating, first..first + 200)
    };
    let load = Load::start((0..2).map(single).collect(), enter.clone());
    load.pace();
    load.settle();
    let mut moves = Vec::new();
    for round in 0..3 {
        let serving = cluster.volume("a", VOLUME, "primary");
        let to = other(&serving);
        cluster.kill(&serving);
        load.wait_for_more();
        let stall = load.take_longest_stall();
        println!("floating, round {round}: {serving} was killed, {stall:?} without an answer");
        assert!(stall < MAX_STALL, "a host waited for {stall:?}");
        assert_eq!(cluster.volume(to, VOLUME, "primary"), to);
        cluster.spawn(&serving);
        cluster.wait_in_sync(to, VOLUME);
        // A planned move.
        cluster.move_volume(VOLUME, &serving);
        load.wait_for_more();
        let stall = load.take_longest_stall();
        println!("floating, round {round}: moved to {serving}, {stall:?} without an answer");
        assert!(stall < MAX_STALL, "a host waited for {stall:?}");
        moves.push(stall);
    }
    // The host is notified that the address moves, so it need not time out first. The network sometimes takes a second
    // to learn the new location.
    assert!(moves.iter().min().is_some_and(|stall| *stall < Duration::from_secs(2)), "{moves:?}");
    load.finish();

    // A host keeps its reservation when the address moves.
    let succeeds = |command: Command| {
        let attempt = || {
            let login = LoginSettings::normal("iqn.2026-01.org:holder", &target);
            Session::open_within(floating[0], login, Duration::from_secs(2)).is_ok_and(|mut session| {
                // The first gets a unit attention.
                (0..2).any(|_| session.execute(command.clone()).is_ok_and(|outcome| outcome.is_good()))
            })
        };
        let host = || {
            enter();
            holds_within(TIME_LIMIT, attempt)
        };
        std::thread::scope(|scope| scope.spawn(host).join().unwrap())
    };
    // REGISTER AND IGNORE EXISTING KEY, and RESERVE with the type Write Exclusive.
    for (action, kind) in [(6, 0), (1, 1)] {
        let list = [7u64.to_be_bytes(), 7u64.to_be_bytes(), [0; 8]].concat();
        assert!(succeeds(
            Command::new(&[0x5f, action, kind, 0, 0, 0, 0, 0, 24, 0]).with_data_out(list.into())
        ));
    }
    let killed = cluster.volume("a", VOLUME, "primary");
    cluster.kill(&killed);
    assert!(succeeds(write_command(0, 0, 8, vec![1; 4096].into())), "the holder is fenced");

    // The survivor dies while most volumes resync. They stay with it, but the address is needed for the other one.
    let survivor = other(&killed);
    cluster.spawn(&killed);
    cluster.wait_in_sync(survivor, VOLUME);
    cluster.administer(survivor, &["cluster", "set", "--resync-limit", "1M"]);
    let image = cluster.state_directory(survivor).with_file_name("image.raw");
    std::fs::write(&image, vec![7; 16 << 20]).unwrap();
    for name in ["one", "two"] {
        cluster.administer(survivor, &["volume", "import", image.to_str().unwrap(), name, "--local"]);
    }
    for name in ["one", "two"] {
        cluster.administer(survivor, &["volume", "set", name, "--mirror", "on"]);
    }
    cluster.kill(survivor);
    assert!(succeeds(write_command(0, 0, 8, vec![2; 4096].into())), "no node holds the address");
    assert_eq!(cluster.volume(&killed, "one", "primary"), survivor);

    let room = cluster.rooms().name(&killed);
    let down = std::process::Command::new("ip").args(["-n", &room, "link", "set", LAN, "down"]).status();
    assert!(down.unwrap().success());
    cluster.wait_until("the interface is named", || cluster.alerts(&killed).contains("has no link"));
}

#[test]
#[ignore = "the simulator has this scenario; make test-full runs it"]
fn a_flapping_link_between_the_rooms() {
    let Some(site) = Site::start() else { return };
    for round in 0..12 {
        site.rooms().cut("a", "b");
        std::thread::sleep(Duration::from_millis(200 + 170 * round));
        site.rooms().restore("a", "b");
        std::thread::sleep(Duration::from_millis(900 - 60 * round));
    }
    site.assert_io_continues("a flapping link");
    site.end();
}
