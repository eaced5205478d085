//! What a walk has done and found.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::act::Act;
use crate::model::Outcome;

/// The result of one walk.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    /// The first violation of each signature.
    pub findings: Vec<Finding>,
    /// Its acts and checks.
    pub counts: Counts,
    /// Each act with its answer, and then the logs of the services.
    pub log: String,
    /// In the simulator, a number that is the same only if two runs were.
    pub trace: u64,
    pub(crate) outcomes: Vec<Outcome>,
}

/// A violation in a walk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The rule and the way in which it was broken, such as `data/wrong-page`.
    pub signature: String,
    /// What was seen.
    pub detail: String,
    /// The act during which it was seen. The final audit comes after the last.
    pub act_index: usize,
}

/// The totals of any number of walks.
#[derive(Default, Serialize, Deserialize)]
pub struct Counts {
    walks: usize,
    time: Duration,
    /// By verb and [`Outcome`].
    acts: BTreeMap<String, [usize; 4]>,
    checks: BTreeMap<String, usize>,
    /// The number of walks with each signature.
    violations: BTreeMap<String, usize>,
}

impl Report {
    /// The finding with this signature.
    pub fn finding(&self, signature: &str) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.signature == signature)
    }
}

impl Finding {
    /// The text of a saved walk that leads to it.
    pub fn saved_walk(&self, seed: u64, acts: &[Act]) -> String {
        let head = format!("# seed-{seed}\n# {}\n", self.signature);
        acts.iter().fold(head, |text, act| text + &act.to_string() + "\n")
    }

    /// The same as commands for a shell, followed by what was seen.
    pub fn script(&self, acts: &[Act]) -> String {
        let commands = acts.iter().fold(String::new(), |text, act| text + "    " + &act.for_shell() + "\n");
        format!("{commands}    # {}: {}", self.signature, self.detail)
    }
}

impl Counts {
    /// Adds the totals of other walks.
    pub fn add(&mut self, other: &Self) {
        self.walks += other.walks;
        self.time += other.time;
        for (verb, counts) in &other.acts {
            self.acts
                .entry(verb.clone())
                .or_default()
                .iter_mut()
                .zip(counts)
                .for_each(|(sum, count)| *sum += count);
        }
        for (sums, counts) in [(&mut self.checks, &other.checks), (&mut self.violations, &other.violations)] {
            counts.iter().for_each(|(kind, count)| *sums.entry(kind.clone()).or_default() += count);
        }
    }

    /// The number of walks.
    pub fn walks(&self) -> usize {
        self.walks
    }

    /// The kinds of check that no walk has made.
    pub fn missing_checks(&self) -> Vec<&'static str> {
        CHECKS.iter().copied().filter(|kind| !self.checks.contains_key(*kind)).collect()
    }

    /// Whether most acts were accepted. A product that refuses everything breaks no rule.
    pub fn is_mostly_accepted(&self) -> bool {
        let [accepted, others @ ..] = self.totals();
        accepted > others.iter().sum()
    }

    pub(crate) fn add_act(&mut self, verb: String, outcome: Outcome) {
        self.acts.entry(verb).or_default()[outcome as usize] += 1;
    }

    pub(crate) fn add_check(&mut self, kind: &str) {
        *self.checks.entry(kind.to_owned()).or_default() += 1;
    }

    pub(crate) fn add_walk(&mut self, time: Duration, findings: &[Finding]) {
        self.violations.extend(findings.iter().map(|finding| (finding.signature.clone(), 1)));
        self.walks += 1;
        self.time += time;
    }

    fn totals(&self) -> [usize; 4] {
        [0, 1, 2, 3].map(|outcome| self.acts.values().map(|counts| counts[outcome]).sum())
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [accepted, refused, unknown, inapplicable] = self.totals();
        writeln!(f, "walks: {}, with {} s on their clocks", self.walks, self.time.as_secs())?;
        writeln!(
            f,
            "acts: {accepted} accepted, {refused} refused, {unknown} failed during a fault, {inapplicable} left out"
        )?;
        let acts = self
            .acts
            .iter()
            .map(|(verb, counts)| format!("{verb} {}/{}", counts[0], counts.iter().sum::<usize>()));
        writeln!(f, "accepted: {}", Vec::from_iter(acts).join(", "))?;
        let checks = self.checks.iter().map(|(kind, count)| format!("{count} {kind}"));
        writeln!(f, "checks: {}", Vec::from_iter(checks).join(", "))?;
        self.violations
            .iter()
            .try_for_each(|(signature, count)| writeln!(f, "{count:6} walks with {signature}"))
    }
}

/// What a long search has to check.
const CHECKS: &[&str] = &[
    "NVMe reads",
    "accepted losses",
    "advised commands",
    "commands during detach",
    "commands during import",
    "commands during migration",
    "commands during rebuild",
    "commands during replication",
    "commands during restripe",
    "commands during resync",
    "commands during rollback",
    "commands during scrub",
    "commands during shrink",
    "commands during switch",
    "concurrent calls",
    "copies on disk",
    "dry runs",
    "expiries",
    "exports",
    "forced primaries",
    "iSCSI reads",
    "lasting sessions",
    "losses denied to a token",
    "points of a database",
    "predicted accidents",
    "promotions as of a time",
    "recovery points",
    "replicas on disk",
    "restored clusters",
    "settled states",
    "statuses beside hosts",
    "uses of the floating address",
];
