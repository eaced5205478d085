//! The rules that hold for every combination of features, as pure functions of what the walk has done and seen.
//!
//! They are written from the manual. An exception cites the page that grants it.

pub mod access;
pub mod authority;
pub mod concurrency;
pub mod data;
pub mod isolation;
pub mod prediction;
pub mod progress;
pub mod protection;
pub mod restore;
pub mod truth;

use std::collections::{BTreeMap, BTreeSet};

use crate::act::Act;
use crate::model::Outcome;
use crate::view::{View, Volume};

/// The signatures of faults that are not fixed yet. Walks count them, and do not fail.
pub const TOLERATED: &[&str] = &[];

#[derive(Clone, Debug)]
pub struct Violation {
    /// The rule and the way in which it was broken, such as `data/wrong-page`. It has no names or times.
    pub signature: String,
    pub detail: String,
}

/// An act with its effect.
pub struct Step<'a> {
    pub act: &'a Act,
    pub answer: &'a Answer,
    pub before: &'a View,
    pub after: &'a View,
    pub causes: &'a Causes,
}

pub struct Answer {
    pub outcome: Outcome,
    /// The HTTP status, or the exit code.
    pub status: u16,
    /// The error code of the REST API.
    pub code: String,
    pub text: String,
}

/// What the walk has done to the site that outlasts an act.
#[derive(Default)]
pub struct Causes {
    /// By cluster: whether a pool may have been full since the site last settled.
    pub was_short_of_space: [bool; 2],
    /// Whether a pool or a quota may ever have been full. A window that has closed then stays so for ten minutes or more.
    pub has_lacked_space: bool,
    /// The WWIDs of the volumes that may have reached their quota since their recovery point was noted.
    pub were_near_quota: BTreeSet<String>,
    /// The WWIDs of the volumes whose recovery points an administrator has just given up, as the plan named them.
    pub given_up: BTreeSet<String>,
    /// Whether the file system under node b's disks is full.
    pub is_file_system_full: bool,
    /// Whether a host is logged in to one node only.
    pub has_single_path: bool,
    /// The nodes with an optional feature that cannot work.
    pub misconfigured: BTreeSet<String>,
    /// The commands since the site last settled that have had no clear answer. One may take effect later.
    pub in_doubt: Vec<Act>,
    /// Whether there was an accident since the site last settled.
    pub was_disturbed: bool,
    pub has_dead_recipient: bool,
    pub has_switched: bool,
    /// Whether weeks have really passed, and not only on the wall clocks.
    pub has_elapsed: bool,
    /// The jobs that someone has asked to pause, and nobody has resumed.
    pub paused_jobs: BTreeSet<String>,
    pub is_one_node_encrypted: bool,
    /// The WWIDs of local volumes whose node was replaced.
    pub lost: BTreeSet<String>,
    /// The WWIDs of volumes whose migration may not have ended. Deleting one stops its copy, where one node may be ahead.
    pub migrating: BTreeSet<String>,
    /// The WWIDs of volumes that someone has asked to purge.
    pub purged: BTreeSet<String>,
    /// The WWID, name and time of snapshots that someone has asked to delete.
    pub deleted_snapshots: BTreeSet<(String, String, u64)>,
    /// Each scope with a host that it has created, and that nobody has removed.
    pub scope_hosts: BTreeSet<(String, String)>,
    /// By WWID, when the last acknowledged write began.
    pub written_ms: BTreeMap<String, u64>,
    /// By WWID, when a transfer was last requested.
    pub requested_ms: BTreeMap<String, u64>,
    /// By WWID, the fewest snapshots that a schedule is to keep which was set at the volume's own site.
    pub asked_keep: BTreeMap<String, u64>,
}

impl Violation {
    pub fn new(signature: impl Into<String>, detail: impl ToString) -> Self {
        Self { signature: signature.into(), detail: detail.to_string() }
    }
}

impl Step<'_> {
    pub fn check(&self) -> Vec<Violation> {
        [data::check, truth::check, restore::check, authority::check, access::check, Self::check_side_effects]
            .iter()
            .flat_map(|check| check(self))
            .collect()
    }

    fn check_side_effects(step: &Step) -> Vec<Violation> {
        [protection::check(step), isolation::check(step)].concat()
    }

    fn is_accepted(&self) -> bool {
        self.answer.outcome == Outcome::Accepted
    }

    /// The volumes that exist before and after the act.
    fn survivors(&self) -> impl Iterator<Item = (&Volume, &Volume)> {
        self.before.volumes.iter().filter_map(|(wwid, old)| Some((old, self.after.volumes.get(wwid)?)))
    }
}

impl From<Outcome> for Answer {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, status: 0, code: String::new(), text: String::new() }
    }
}

#[cfg(test)]
mod synthetic {
    use serde_json::{Value, json};

    use super::*;
    use crate::view::Fields;

    /// A healthy pair with the volume `db`, which has these fields.
    pub fn view(mut facts: Value) -> View {
        (facts["name"], facts["wwid"]) = ("db".into(), "1".into());
        let volume = Volume { snapshots: facts.list("snapshots").to_vec(), facts, ..Volume::default() };
        let status = [json!({ "health": "ok" }), Value::Null];
        View { volumes: [("1".to_owned(), volume)].into(), status, ..View::default() }
    }

    pub fn signatures(found: impl IntoIterator<Item = Violation>) -> String {
        Vec::from_iter(found.into_iter().map(|violation| violation.signature)).join(" ")
    }

    /// What an oracle finds in an act that was accepted.
    pub fn judge(check: fn(&Step) -> Vec<Violation>, line: &str, before: &View, after: &View) -> String {
        let (act, answer, causes) = (&Act::new(line), &Outcome::Accepted.into(), &Causes::default());
        signatures(check(&Step { act, answer, before, after, causes }))
    }
}
