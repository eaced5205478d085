//! One policy replicates a platform's disks, while they are created, recreated, moved, deleted and undeleted, and sites crash.
//!
//! Each machine becomes one group by itself. Each promotion and switch gives the platform exactly the disks that it had.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::Place::{Campus, Third};
use super::{PLACES, Place, Sites, text, wait_long};
use crate::recovery_by_label::{by_label, create, disks, protect, run};
use crate::support::replication::paired;
use crate::support::service::Service;

#[test]
fn a_changing_platform_fails_over_and_back() {
    live(1);
}

#[test]
fn a_changing_platform_switches_there_and_back() {
    live(2);
}

#[test]
#[ignore = "make test-full"]
fn many_changing_platforms_keep_their_disks() {
    (3..23).for_each(live);
}

#[test]
fn a_platform_that_is_lost_between_cuts_gets_the_disks_of_its_points() {
    assert!((1..7).filter(|seed| lose(*seed)).count() > 1, "hardly any promotion has succeeded");
}

#[test]
#[ignore = "make test-full"]
fn many_changing_platforms_are_lost_between_cuts() {
    (7..47).for_each(|seed| _ = lose(seed));
}

struct Platform {
    sites: Sites,
    random: SmallRng,
}

fn live(seed: u64) {
    println!("platform {seed}");
    let mut platform = Platform::protected(seed);
    let mut points = BTreeSet::new();
    for _ in 0..12 {
        platform.change_disks(Campus);
        platform.disturb();
        assert!(platform.sites.names(Third).is_empty(), "a replica has labels before its promotion");
        points.extend(points_of(&platform.sites[Third]));
    }
    platform.until_protected();
    platform.hand_over(Campus);
    let third = &platform.sites[Third];
    let volumes = run(third, "volume list");
    for (wwid, point) in points {
        let volume = volumes.iter().find(|volume| volume["wwid"] == wwid).expect("no replica is lost");
        third.contents(&format!("{}@{point}", text(volume, "name")));
    }
    if seed.is_multiple_of(2) {
        [Third, Campus].into_iter().for_each(|old| platform.switch(old));
    } else {
        platform.fail_back();
    }
    platform.sites.stop();
}

/// Changes the disks faster than their cuts arrive, and loses the site. Each disk has the number of its last step in its first block.
/// Returns whether the promotion has succeeded.
fn lose(seed: u64) -> bool {
    println!("platform {seed}");
    let mut platform = Platform::protected(seed);
    for (number, name) in (1..).zip(["vm-1-a", "vm-1-b", "vm-2-a"]) {
        create(&platform.sites[Campus], name, number);
    }
    let mut layouts = vec![platform.stamp(0)];
    platform.until_protected();
    run(&platform.sites[Campus], "remote set dr --bandwidth 1Mbit");
    for step in 1..platform.random.random_range(2..6) {
        for name in platform.sites.names(Campus).iter().filter(|_| step == 1) {
            (1..200).step_by(8).for_each(|block| _ = platform.sites.write(Campus, name, block, step));
        }
        platform.change_disks(Campus);
        layouts.push(platform.stamp(step));
        thread::sleep(Duration::from_millis(platform.random.random_range(0..8000)));
    }
    platform.sites.kill(Campus);
    let promoted = platform
        .sites
        .attempt(Third, "--json replication promote --label platform=pve --confirm platform=pve");
    let plan: Value = serde_json::from_slice(&promoted.stdout).unwrap_or_default();
    let machines = plan["machines"].as_array().filter(|_| promoted.status.success());
    for machine in machines.into_iter().flatten() {
        let disks = machine["disks"].as_array().unwrap().iter().filter(|disk| disk["state"] == "promoted");
        let found =
            Layout::from_iter(disks.map(|disk| (text(disk, "source_wwid").to_owned(), place_of(disk))));
        for (wwid, place @ (name, label)) in &found {
            let data = platform.sites[Third].contents(name);
            // A new disk may have been cut before its first number.
            if data[..4096].iter().all(|byte| *byte == data[0]) {
                let around = &layouts[usize::from(data[0])..layouts.len().min(usize::from(data[0]) + 2)];
                let places = || around.iter().filter_map(|layout| layout.get(wwid));
                assert!(
                    places().any(|then| then.0 == place.0) && places().any(|then| then.1 == place.1),
                    "{name}: {around:?}\n{plan}"
                );
                let is_partner = |other: &&String| {
                    around.iter().all(|layout| layout.get(*other).is_some_and(|then| then.1 == *label))
                };
                assert!(
                    around[0].keys().filter(is_partner).all(|other| found.contains_key(other)),
                    "{name}: {around:?}\n{plan}"
                );
            }
        }
    }
    platform.sites.stop();
    machines.is_some()
}

/// Each disk's name and machine, by its WWID at the campus.
type Layout = BTreeMap<String, (String, String)>;

fn place_of(disk: &Value) -> (String, String) {
    (text(disk, "name").to_owned(), text(&disk["labels"], "vm").to_owned())
}

/// The WWID of each replica, with the name of the recovery point that it shows.
fn points_of(third: &Service) -> Vec<(String, String)> {
    let (volumes, snapshots) = (run(third, "volume list"), run(third, "snapshot list"));
    let point = |snapshot: &Value| {
        let volume = volumes.iter().find(|volume| {
            volume["name"] == snapshot["volume"] && volume["replication"]["snapshot"] == snapshot["name"]
        })?;
        Some((text(volume, "wwid").to_owned(), text(snapshot, "name").to_owned()))
    };
    snapshots.iter().filter_map(point).collect()
}

impl Platform {
    fn protected(seed: u64) -> Self {
        let sites = Sites(paired(&[]).into());
        create(&sites[Campus], "vm-9-a", 0);
        protect(&sites[Campus]);
        run(&sites[Campus], "policy set far --replicate-every 1m");
        run(&sites[Campus], "remote set dr --quota 1G");
        Self { sites, random: SmallRng::seed_from_u64(seed) }
    }

    /// Writes the number of a step to each disk.
    fn stamp(&self, step: u8) -> Layout {
        let disks = run(&self.sites[Campus], "volume list --label platform=pve");
        disks.iter().for_each(|disk| _ = self.sites.write(Campus, text(disk, "name"), 0, step).unwrap());
        disks.iter().map(|disk| (text(disk, "wwid").to_owned(), place_of(disk))).collect()
    }

    /// Does one thing that a platform does, and writes to its disks.
    fn change_disks(&mut self, place: Place) {
        let [(name, machine), (other, other_machine)] = [(); 2].map(|()| {
            let machine = self.random.random_range(1..3);
            (format!("vm-{machine}-{}", ["a", "b"][self.random.random_range(0..2)]), machine)
        });
        let (sites, number) = (&self.sites, self.random.random());
        let rename = |old: &str, new: &str, machine| {
            if old == new || sites.attempt(place, &format!("volume rename {old} {new}")).status.success() {
                run(
                    &sites[place],
                    &format!("volume set {new} --label vm={machine} --description moved-{number}"),
                );
            }
        };
        // A source sends a purged replica again.
        let purge = if place == Campus && self.random.random_ratio(1, 3) { " --purge" } else { "" };
        let delete = || run(&sites[place], &format!("volume delete {name} --force{purge}"));
        let deleted = run(&sites[place], "volume list --deleted")
            .pop()
            .filter(|old| old["labels"]["platform"] == "pve");
        let choice = (sites.names(place).contains(&name), deleted, self.random.random_range(0..3));
        println!("{place:?}, {name}: {}, {}, {}", choice.0, choice.1.is_some(), choice.2);
        match choice {
            (false, Some(old), 0..2) => {
                if sites.attempt(place, &format!("volume undelete {}", text(&old, "name"))).status.success() {
                    let listed = run(&sites[place], "volume list");
                    let back = listed.iter().find(|volume| volume["wwid"] == old["wwid"]).unwrap();
                    rename(text(back, "name"), &name, machine);
                }
            }
            // The replica of a former disk may have the name.
            (false, ..) if sites.attempt(place, &format!("volume show {name}")).status.success() => {}
            (false, ..) => create(&sites[place], &name, number),
            (true, _, 0) => {
                delete();
                create(&sites[place], &name, number);
            }
            (true, _, 1) => rename(&name, &other, other_machine),
            (true, ..) => _ = delete(),
        }
        sites.write_all(place, number as u8);
    }

    /// Lets some time pass, and may restart a site.
    fn disturb(&mut self) {
        thread::sleep(Duration::from_millis(self.random.random_range(0..3000)));
        if let Some(place) = PLACES.get(self.random.random_range(0..5)) {
            self.sites.restart(*place);
        }
    }

    /// Waits until each machine is a group of its own, and the third site has a point of it that is newer than this call.
    fn until_protected(&self) {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        wait_long("every machine is protected", || {
            thread::sleep(Duration::from_secs(3));
            let all = run(&self.sites[Campus], "volume list --label platform=pve");
            all.iter().all(|disk| {
                let machine = Vec::from_iter(all.iter().filter(|other| other["labels"] == disk["labels"]));
                let group = disk["replication"]["group"].as_array().cloned().unwrap_or_default();
                disk["replication"]["last_point_ms"].as_u64() > Some(now_ms)
                    && group.len() == machine.len()
                    && machine.iter().all(|other| group.contains(&other["name"]))
            })
        });
    }

    fn hand_over(&mut self, old: Place) {
        let expected = disks(&self.sites[old]);
        by_label(&self.sites[old.other()], "promote");
        self.disturb();
        self.check(old.other(), &expected);
    }

    fn fail_back(&mut self) {
        if self.random.random_ratio(2, 3) {
            by_label(&self.sites[Campus], "accept --from dr");
        }
        for _ in 0..2 {
            (0..3).for_each(|_| self.change_disks(Third));
            by_label(&self.sites[Third], "reverse --wait");
        }
        self.hand_over(Third);
        by_label(&self.sites[Third], "accept --from test");
        by_label(&self.sites[Campus], "reverse --wait");
        self.change_disks(Campus);
        self.until_protected();
        self.hand_over(Campus);
    }

    fn switch(&mut self, old: Place) {
        (0..2).for_each(|_| self.change_disks(old));
        let hosts = self.sites.write_all(old, 1);
        [old.other(), old].into_iter().for_each(|place| self.sites.agree_to_switch(place, old));
        wait_long("the switch waits for the hosts", || self.sites.switch_job(old)["phase"] == "stopping");
        self.sites.write_all(old, 2);
        let expected = disks(&self.sites[old]);
        drop(hosts);
        (0..6).for_each(|_| self.disturb());
        for place in PLACES {
            wait_long("the switch has ended", || {
                thread::sleep(Duration::from_secs(2));
                self.sites.switch_job(place)["state"] == "done"
            });
        }
        self.check(old.other(), &expected);
    }

    fn check(&self, place: Place, expected: &[(String, Vec<u8>)]) {
        let names = |all: &[(String, Vec<u8>)]| Vec::from_iter(all.iter().map(|(name, _)| name.clone()));
        let found = disks(&self.sites[place]);
        assert_eq!(names(&found), names(expected));
        assert!(found == expected, "the contents differ");
    }
}
