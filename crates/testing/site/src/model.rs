//! The data that each volume, snapshot, recovery point and export should have.
//!
//! Contents follow from the acts alone. The model learns from the views only which volumes and snapshots exist, and when a
//! snapshot was taken; the oracles decide whether they may come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::act::Act;
use crate::contents::Contents;
use crate::view::{Cluster, Fields, View, Volume};

#[derive(Default)]
pub struct Model {
    /// By WWID. Purged volumes stay, because their replicas may still arrive.
    pub volumes: BTreeMap<String, History>,
    pub files: BTreeMap<String, Contents>,
}

#[derive(Default)]
pub struct History {
    pub current: Contents,
    /// Each with the time at which it ended.
    earlier: Vec<(u64, Contents)>,
    /// By name, each with its time.
    snapshots: BTreeMap<String, (u64, Contents)>,
    pub point: Option<RecoveryPoint>,
    cluster: Cluster,
    /// Every name that it has had.
    names: BTreeSet<String>,
}

/// A recovery point that was restored once.
#[derive(Clone)]
pub struct RecoveryPoint {
    pub time: String,
    pub expires_ms: u64,
    pub contents: Contents,
    pub has_lost_policy: bool,
    /// Whether the volume has been a replica since.
    pub precedes_gap: bool,
}

/// How a command has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Accepted,
    Refused,
    /// It has failed in a way that leaves its effect open.
    Unknown,
    /// The walk has left it out.
    Inapplicable,
}

impl Model {
    pub fn of(&mut self, volume: &Volume) -> &mut History {
        self.volumes.get_mut(volume.wwid()).unwrap()
    }

    /// Follows an act. `ended_ms` is when it returned.
    pub fn follow(&mut self, act: &Act, outcome: Outcome, ended_ms: u64, before: &View, after: &View) {
        let (verb, source) = (act.verb(), self.source_of(act, before));
        let group = self.group_sources(act, before);
        let target = match verb.as_str() {
            "snapshot rollback" => act.source().0,
            "volume clone" | "volume import" | "volume migrate" => act.argument(1),
            _ => "",
        };
        if verb == "volume export" && outcome == Outcome::Accepted {
            self.files.insert(act.argument(1).to_owned(), source.clone());
        }
        for volume in after.volumes.values() {
            let member = group.get(volume.name()).filter(|_| verb == "snapshot rollback");
            let is_named = member.is_some() || volume.name() == target;
            let is_target = volume.cluster == act.cluster() && is_named && !volume.is_deleted();
            let source = member.unwrap_or(&source);
            if !self.volumes.contains_key(volume.wwid()) {
                let current = match volume.facts.text("origin").split_once('@') {
                    Some(_) if is_target => source.clone(),
                    Some((origin, _))
                        if group.contains_key(origin)
                            && act
                                .option("--suffix")
                                .is_some_and(|suffix| volume.name().ends_with(suffix)) =>
                    {
                        group[origin].clone()
                    }
                    Some((origin, name)) => self.contents(
                        after.of(volume.cluster).find(|candidate| candidate.name() == origin),
                        name,
                    ),
                    None if is_target && verb == "volume migrate" => source.clone(),
                    None => Contents::blank(),
                };
                let history = History { current, cluster: volume.cluster, ..History::default() };
                self.volumes.insert(volume.wwid().to_owned(), history);
            }
            let history = self.of(volume);
            history.names.insert(volume.name().to_owned());
            if is_target && verb != "volume clone" && verb != "volume migrate" {
                history.overwrite(source.clone().cut_at(volume.size_bytes()), &verb, outcome, ended_ms);
            }
            if before.volumes.get(volume.wwid()).is_some_and(|old| old.size_bytes() > volume.size_bytes()) {
                history.set(history.current.clone().cut_at(volume.size_bytes()), ended_ms);
            }
        }
        // During a switch, data goes to the other site and back between two views.
        let mut all = Vec::from_iter(
            after
                .volumes
                .values()
                .flat_map(|volume| volume.snapshots.iter().map(move |snapshot| (volume, snapshot))),
        );
        all.sort_by_key(|(_, snapshot)| snapshot.number("taken_ms"));
        all.into_iter().for_each(|(volume, snapshot)| self.add_snapshot(volume, snapshot, after.now_ms));
    }

    /// Of a snapshot, or of the volume if `snapshot` is empty.
    pub fn contents(&self, volume: Option<&Volume>, snapshot: &str) -> Contents {
        let Some(volume) = volume else { return Contents::default() };
        let Some(history) = self.volumes.get(volume.wwid()) else { return Contents::default() };
        match snapshot {
            // A newer recovery point may arrive at any time.
            "" if volume.is_replica() => {
                let sent = self.sent_to(volume, volume.facts["replication"].number("last_point_ms"));
                history.current.clone().or(&sent)
            }
            "" => history.current.clone(),
            name => history.snapshots.get(name).map(|(_, contents)| contents.clone()).unwrap_or_default(),
        }
    }

    /// The newest time that was noted for a volume of an act's group.
    pub fn group_time(&self, act: &Act, view: &View) -> Option<String> {
        let points =
            view.group_of(act).into_iter().filter_map(|volume| self.volumes[volume.wwid()].point.as_ref());
        points.map(|point| point.time.clone()).max()
    }

    /// What an act restores of each volume of its group, by name.
    pub fn group_sources(&self, act: &Act, view: &View) -> BTreeMap<String, Contents> {
        let time = self.group_time(act, view).filter(|_| act.has("--at"));
        let source = |volume: &Volume| match &time {
            // The consistent state may be older than the volume's own point (snapshots.md, Restoring a group).
            Some(time) => self.volumes[volume.wwid()].until(time_ms(time)),
            None => self.contents(Some(volume), act.source().1),
        };
        view.group_of(act).into_iter().map(|volume| (volume.name().to_owned(), source(volume))).collect()
    }

    /// What a command copies.
    fn source_of(&self, act: &Act, view: &View) -> Contents {
        let file = |name: &str| self.files.get(name).cloned().unwrap_or_default();
        let (name, snapshot) = act.source();
        // The snapshots of a deleted volume may still be cloned.
        let volume = view.of(act.cluster()).find(|volume| volume.name() == name);
        match act.input() {
            Some((name, bytes)) => file(name).cut_at(bytes as u64),
            None if act.verb() == "volume import" => file(name),
            None if act.verb() == "volume migrate" => file("full.raw"),
            None if act.has("--at") => {
                let point = volume.and_then(|volume| self.volumes[volume.wwid()].point.clone());
                let Some((point, volume)) = point.zip(volume) else { return Contents::default() };
                let at_ms = time_ms(&point.time);
                // Where no window covers the time, the last snapshot stands for it (snapshots.md, Point-in-time recovery).
                let is_covered =
                    volume.facts["kept_since_ms"].as_u64().is_some_and(|since_ms| since_ms <= at_ms);
                let earlier = volume.snapshots.iter().filter(|snapshot| {
                    !is_covered
                        && snapshot.number("taken_ms") <= at_ms
                        && ["manual", "schedule", "received"].contains(&snapshot.text("kind"))
                });
                match earlier.max_by_key(|snapshot| snapshot.number("taken_ms")) {
                    Some(snapshot) => point.contents.or(&self.contents(Some(volume), snapshot.text("name"))),
                    None => point.contents,
                }
            }
            None => self.contents(volume, snapshot),
        }
    }

    fn add_snapshot(&mut self, volume: &Volume, snapshot: &Value, now_ms: u64) {
        let (name, taken_ms) = (snapshot.text("name"), snapshot.number("taken_ms"));
        if self.of(volume).snapshots.get(name).is_some_and(|(known_ms, _)| *known_ms == taken_ms) {
            return;
        }
        // A switch keeps a source's own last cut as a recovery point, under the name that it has at the other site.
        let is_own = self
            .volumes
            .values()
            .any(|other| other.cluster != volume.cluster && other.snapshots.contains_key(name));
        let contents = if let Some(time) = name.strip_prefix("received-").filter(|_| !is_own) {
            let contents = self.sent_to(volume, time_ms(time));
            self.of(volume).set(contents.clone(), now_ms);
            contents
        } else if name.starts_with("before-rollback-") {
            self.of(volume).states_since(taken_ms).next().unwrap().clone()
        } else {
            self.of(volume).since(taken_ms)
        };
        self.of(volume).snapshots.insert(name.to_owned(), (taken_ms, contents));
    }

    /// The states that the source of a replica has had since a time.
    fn sent_to(&self, replica: &Volume, since_ms: u64) -> Contents {
        let is_source = |history: &&History| {
            history.cluster != replica.cluster && history.names.contains(replica.remote_name())
        };
        let states = self.volumes.values().filter(is_source).map(|source| source.since(since_ms));
        states.reduce(|all, state| all.or(&state)).unwrap_or_default()
    }
}

impl History {
    pub fn set(&mut self, contents: Contents, now_ms: u64) {
        self.earlier.push((now_ms, std::mem::replace(&mut self.current, contents)));
    }

    /// Any state from this time until now.
    pub fn since(&self, time_ms: u64) -> Contents {
        self.states_since(time_ms).fold(self.current.clone(), Contents::or)
    }

    /// Any state up to this time.
    fn until(&self, time_ms: u64) -> Contents {
        let ended = self.earlier.iter().filter(|(until_ms, _)| *until_ms < time_ms);
        let then = self.states_since(time_ms).next().unwrap().clone();
        ended.fold(then, |all, (_, contents)| all.or(contents))
    }

    fn states_since(&self, time_ms: u64) -> impl Iterator<Item = &Contents> {
        let earlier = self.earlier.iter().filter(move |(until_ms, _)| *until_ms >= time_ms);
        earlier.map(|(_, contents)| contents).chain([&self.current])
    }

    fn overwrite(&mut self, new: Contents, verb: &str, outcome: Outcome, now_ms: u64) {
        let old = self.current.clone();
        if verb == "volume import" {
            // A schedule may have taken a snapshot meanwhile.
            self.set(old.clone().mixed_with(&new), now_ms);
        }
        match outcome {
            Outcome::Accepted => self.set(new, now_ms),
            Outcome::Unknown if new.is_known() => self.set(old.or(&new), now_ms),
            _ => self.set(old, now_ms),
        }
    }
}

/// The UTC time at the start of a text.
pub fn time_ms(text: &str) -> u64 {
    let time = humantime::parse_rfc3339_weak(text.split('Z').next().unwrap());
    time.unwrap_or_else(|_| panic!("{text} is no time")).duration_since(UNIX_EPOCH).unwrap().as_millis()
        as u64
}
