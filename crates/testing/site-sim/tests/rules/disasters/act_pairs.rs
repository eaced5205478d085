//! Pairs of administrators' acts, at either site and from each stage of a disaster.
//!
//! Hosts write before each act. After the two, the campus's administrator follows the advice of each refusal until the third site
//! follows the campus again. The checks:
//! - an act changes nothing that the hosts of the other site read or may write, and a refused one changes no role;
//! - the advice leads to a complete recovery point of the group, and no incoming copy is left;
//! - what hosts wrote and every first recovery point remain, unless their volume was purged;
//! - the third site's retention is unchanged.

use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::Place::{Campus, Third};
use super::{PLACES, Place, Sites, text, wait_long};
use crate::recovery_by_label::run;
use crate::support::replication::paired;
use crate::support::service::errors;

/// `NAME` is the site's first volume.
const ACTS: [&str; 10] = [
    "volume rename NAME NAMEr",
    "replication add NAME --to REMOTE --every 1day",
    "replication add NAME --to REMOTE --every 1day --as z",
    "replication remove NAME",
    "volume delete NAME --force",
    "volume delete NAME --force --purge",
    PROMOTE,
    ACCEPT,
    REVERSE,
    PAIR_AGAIN,
];
const PROMOTE: &str = "replication promote NAME --confirm NAME";
const ACCEPT: &str = "replication accept NAME --from REMOTE --confirm NAME";
const REVERSE: &str = "replication reverse NAME --confirm NAME";
const UNDELETE: &str = "volume undelete NAME";
const PAIR_AGAIN: &str = "remote remove REMOTE";
/// The steps of a disaster and of the failback.
const STAGES: [(Place, &str); 4] = [(Third, PROMOTE), (Third, REVERSE), (Campus, PROMOTE), (Campus, REVERSE)];

#[test]
fn some_pairs_of_acts_end_in_a_working_state() {
    walk_each(251);
}

#[test]
#[ignore = "make test-full"]
fn many_pairs_of_acts_end_in_a_working_state() {
    walk_each(13);
}

/// The third site closes its port and its connections with its last remote, and opens them again for the token.
#[test]
fn a_campus_sends_at_once_after_the_third_site_has_paired_again() {
    walk(&[(Third, PROMOTE), (Third, PAIR_AGAIN), (Third, ACTS[0])]);
}

fn walk_each(stride: usize) {
    let acts = || PLACES.into_iter().flat_map(|place| ACTS.map(|act| (place, act)));
    let pairs = || acts().flat_map(|first| acts().map(move |second| [first, second]));
    let all =
        (0..=STAGES.len()).flat_map(|stage| pairs().map(move |pair| [&STAGES[..stage], &pair].concat()));
    for steps in all.skip(gemel_test_support::seed_offset() as usize % stride).step_by(stride) {
        walk(&steps);
    }
}

fn walk(steps: &[(Place, &str)]) {
    println!("{steps:?}");
    let mut walk = Walk::start();
    steps.iter().for_each(|(place, act)| walk.act(*place, act));
    walk.finish();
}

struct Walk {
    sites: Sites,
    /// The WWIDs of the first two volumes of each site.
    wwids: [Vec<String>; 2],
    writes: u8,
    /// Contents that must remain in the volume with this WWID, or in its snapshots.
    owed: Vec<(Place, String, Vec<u8>)>,
}

impl Walk {
    fn start() -> Self {
        let sites = Sites(paired(&["--keep", "365days"]).into());
        let mut walk = Self { sites, wwids: Default::default(), writes: 0, owed: vec![] };
        ["x", "y"]
            .iter()
            .for_each(|name| _ = run(&walk.sites[Campus], &format!("volume create {name} --size 1M")));
        let wwids = |walk: &Self, place| {
            Vec::from_iter(walk.volumes(place).iter().map(|own| text(own, "wwid").to_owned()))
        };
        walk.wwids[0] = wwids(&walk, Campus);
        let first = walk.write(Campus);
        walk.follow_advice();
        walk.wwids[1] = wwids(&walk, Third);
        walk.owed
            .extend(walk.wwids[1].iter().zip(first).map(|(wwid, (_, _, data))| (Third, wwid.clone(), data)));
        walk
    }

    fn act(&mut self, place: Place, act: &str) {
        let [own, others] = [place, place.other()].map(|place| self.write(place));
        let roles =
            |walk: &Self| Vec::from_iter(walk.originals(place).map(|own| own["replication"]["role"].clone()));
        let (before, first) = (roles(self), self.find(place, &self.wwids[place as usize][0]));
        let refusal = self.step(place, act, first.as_ref().map_or("x", |first| text(first, "name")));
        assert!(refusal.is_none() || roles(self) == before, "a refusal has changed a role: {refusal:?}");
        for (place, wwid, data) in others {
            assert!(self.current(place, &wwid) == Some(data), "a volume of the other site has changed");
        }
        let replaced = Vec::from_iter(
            own.into_iter().filter(|(_, wwid, data)| self.current(place, wwid).as_ref() != Some(data)),
        );
        self.owed.extend(replaced);
    }

    fn finish(mut self) {
        for place in PLACES {
            let written = self.write(place);
            self.owed.extend(written);
        }
        self.follow_advice();
        for (place, wwid, data) in &self.owed {
            if self.find(*place, wwid).is_some_and(|volume| is_deleted(&volume)) {
                run(
                    &self.sites[*place],
                    &format!("volume undelete {}", text(&self.find(*place, wwid).unwrap(), "name")),
                );
            }
            let Some(volume) = self.find(*place, wwid) else { continue };
            let (node, name) = (&self.sites[*place], text(&volume, "name"));
            let snapshots = run(node, &format!("snapshot list {name}"));
            let mut sources =
                snapshots.iter().map(|own| format!("{name}@{}", text(own, "name"))).chain([name.to_owned()]);
            assert!(
                sources.any(|source| node.contents(&source) == *data),
                "{name} at {place:?} has lost data"
            );
        }
        assert_eq!(run(&self.sites[Third], "remote list")[0]["keep_seconds"], 365 * 86_400);
        self.sites.stop();
    }

    /// Performs an act, and waits for its effects. Returns its refusal, if there is one.
    fn step(&self, place: Place, act: &str, name: &str) -> Option<String> {
        let line = act.replace("NAME", name).replace("REMOTE", place.remote());
        let output = self.sites.attempt(place, &line);
        println!("    {place:?}: {line}: {}", errors(&output).trim());
        assert!(matches!(output.status.code(), Some(0 | 65)), "{output:?}");
        if act == PAIR_AGAIN {
            let token = run(&self.sites[Third], "remote token --name test --address localhost").remove(0);
            run(&self.sites[Campus], &format!("remote add dr {}", text(&token, "token")));
        }
        self.settle();
        (!output.status.success()).then(|| errors(&output))
    }

    fn follow_advice(&self) {
        for _ in 0..16 {
            let own = self.originals(Campus).find_map(|volume| match text(&volume["replication"], "role") {
                _ if is_deleted(&volume) => Some((UNDELETE, volume)),
                "replica" => Some((PROMOTE, volume)),
                "promoted" => Some((REVERSE, volume)),
                _ => None,
            });
            let refusal = match own {
                Some((act, volume)) => self.step(Campus, act, text(&volume, "name")),
                None => match self.replicate() {
                    None if self.is_followed() => return,
                    None => Some(self.divergence()),
                    refusal => refusal,
                },
            };
            if let Some((place, act, name)) = refusal.as_deref().map(advice) {
                assert_eq!(self.step(place, act, name), None, "the advice fails");
            }
        }
        panic!("the advice goes round in circles");
    }

    /// Sends the campus's volumes as one group. Returns the refusal, if there is one.
    fn replicate(&self) -> Option<String> {
        let names = Vec::from_iter(self.originals(Campus).map(|volume| text(&volume, "name").to_owned()));
        let refusal = self.step(Campus, "replication add NAME --to REMOTE --every 1day", &names.join(" "));
        refusal.or_else(|| self.step(Campus, "replication run NAME --wait", &names[0]))
    }

    /// Whether the third site shows the campus's volumes as one group, and neither site has an incoming copy of them.
    fn is_followed(&self) -> bool {
        let (own, theirs) = (Vec::from_iter(self.originals(Campus)), self.volumes(Third));
        let is_shown = |volume: &Value| {
            let name = text(&volume["replication"], "remote_volume");
            let replica = theirs
                .iter()
                .find(|other| other["name"] == name && other["replication"]["role"] == "replica");
            let group = replica.and_then(|replica| replica["replication"]["group"].as_array());
            group.is_some_and(|group| {
                own.iter().all(|member| group.contains(&member["replication"]["remote_volume"]))
            }) && self.sites[Third].contents(name) == self.sites[Campus].contents(text(volume, "name"))
        };
        // The copy of a volume that its sender has purged is all that is left of that data.
        let is_copy = |volume: &Value| text(volume, "name").contains("-incoming-") && !is_deleted(volume);
        let is_needless =
            |copy: &Value| own.iter().any(|volume| volume["name"] == copy["replication"]["remote_volume"]);
        own.iter().all(is_shown)
            && !self.volumes(Campus).iter().any(is_copy)
            && !theirs.iter().any(|volume| is_copy(volume) && is_needless(volume))
    }

    /// The third site's problem that it has a source too, in the words of a refusal.
    fn divergence(&self) -> String {
        let diverged = || self.originals(Third).find(|volume| volume["replication"]["state"] == "diverged");
        wait_long("the third site says why it lacks the recovery point", || diverged().is_some());
        format!("volume {} is a writable source there too", text(&diverged().unwrap(), "name"))
    }

    /// Waits until each volume has done what it was asked to, or its group is refused.
    fn settle(&self) {
        let is_settled = |place: Place| {
            let all = run(&self.sites[place], "replication list");
            all.iter().all(|own| {
                let mut group =
                    all.iter().filter(|other| own["group"].as_array().unwrap().contains(&other["volume"]));
                let is_busy = own["role"] == "source" && own["requests"] != own["completed_requests"];
                own["role"] != "promoting" && (!is_busy || group.any(|other| other["problem"] != ""))
            })
        };
        thread::sleep(Duration::from_secs(2));
        wait_long("the sites settle", || PLACES.into_iter().all(is_settled));
    }

    /// Writes to each writable volume of a site, and returns their contents.
    fn write(&mut self, place: Place) -> Vec<(Place, String, Vec<u8>)> {
        self.writes += 1;
        let write = |volume: Value| {
            let name = text(&volume, "name");
            assert!(
                self.sites.write(place, name, self.writes.into(), self.writes).is_some(),
                "{name} takes no writes"
            );
            (place, text(&volume, "wwid").to_owned(), self.sites[place].contents(name))
        };
        self.originals(place).filter(is_writable).map(write).collect()
    }

    /// The contents of a volume that hosts may write.
    fn current(&self, place: Place, wwid: &str) -> Option<Vec<u8>> {
        self.find(place, wwid)
            .filter(is_writable)
            .map(|volume| self.sites[place].contents(text(&volume, "name")))
    }

    /// Including the deleted ones.
    fn volumes(&self, place: Place) -> Vec<Value> {
        let mut all =
            ["volume list", "volume list --deleted"].map(|line| run(&self.sites[place], line)).concat();
        all.sort_by_cached_key(|volume| text(volume, "name").to_owned());
        all
    }

    fn originals(&self, place: Place) -> impl Iterator<Item = Value> {
        let wwids = &self.wwids[place as usize];
        self.volumes(place).into_iter().filter(|volume| wwids.iter().any(|wwid| volume["wwid"] == **wwid))
    }

    fn find(&self, place: Place, wwid: &str) -> Option<Value> {
        self.originals(place).find(|volume| volume["wwid"] == wwid)
    }
}

fn is_deleted(volume: &Value) -> bool {
    !volume["deleted_ms"].is_null()
}

fn is_writable(volume: &Value) -> bool {
    !is_deleted(volume) && !["replica", "promoting"].contains(&text(&volume["replication"], "role"))
}

/// What a refusal at the campus tells its administrator to do, and with which volume.
fn advice(refusal: &str) -> (Place, &'static str, &str) {
    let word_before = |words: &str| refusal.split_once(words)?.0.rsplit(' ').next();
    let word_after = |words: &str| refusal.split_once(words)?.1.split(' ').next();
    let advised = [
        (Campus, "volume delete NAME --force", word_before(" declines it")),
        (
            Campus,
            "replication promote NAME --confirm NAME --partial",
            word_before(" since it became a replica"),
        ),
        (Third, "remote set REMOTE --quota 1G", word_before(" --quota SIZE")),
        (
            Third,
            UNDELETE,
            word_before(" has been deleted there").or(word_after("a deleted volume is named ")),
        ),
        (Third, ACCEPT, word_after("`gemel replication accept ")),
        (
            Third,
            ACCEPT,
            word_before(" has been promoted there").or(word_before(" is a writable source there")),
        ),
    ];
    let found = advised.into_iter().find_map(|(place, act, name)| Some((place, act, name?)));
    found.unwrap_or_else(|| panic!("no advice: {refusal}"))
}
