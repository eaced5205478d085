//! Rule 7, prediction: a command does what its dry run said, and an accident what `gemel status --if` said
//! (operation.md, Before you change something).

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Step, Violation};
use crate::view::{Cluster, Fields, View, Volume};

/// What the plans of a dry run, or the impact of a failure, have announced.
#[derive(Default)]
pub struct Prediction {
    /// Each consequence's message, with each of its volumes.
    consequences: BTreeSet<(String, String)>,
    /// The hosts that lose a last path, each with the volume.
    paths: BTreeSet<(String, String)>,
    /// The volumes that lose data or recovery points, although that is not the command's purpose.
    pub losing: BTreeSet<String>,
    /// Whether the command is refused, or stops.
    pub is_refused: bool,
    /// Whether it warns that an image may not fit. That is an estimate.
    pub may_not_fit: bool,
    /// A command that has a plan of its own lists no consequences.
    pub has_consequences: bool,
}

impl Prediction {
    pub fn of(plans: &[Value]) -> Self {
        let mut prediction = Self {
            is_refused: plans.iter().any(|plan| plan["verdict"] == "stops"),
            may_not_fit: plans.iter().any(|plan| plan.text("act").starts_with("storing ")),
            has_consequences: plans.iter().any(|plan| plan["consequences"].is_array()),
            ..Self::default()
        };
        for own in plans.iter().flat_map(|plan| plan.list("consequences")) {
            for volume in own.list("volumes").iter().filter_map(Value::as_str) {
                prediction.consequences.insert((own.text("message").to_owned(), volume.to_owned()));
                if own["intended"] != true
                    && ["data", "deleted-volume", "recovery-points"].contains(&own.text("effect"))
                {
                    prediction.losing.insert(volume.to_owned());
                }
                prediction.paths.insert((own.text("host").to_owned(), volume.to_owned()));
            }
        }
        prediction
    }

    pub fn refusal() -> Self {
        Self { is_refused: true, ..Self::default() }
    }

    pub fn cuts(&self, host: &str, volume: &str) -> bool {
        self.paths.contains(&(host.to_owned(), volume.to_owned()))
    }

    fn has(&self, id: &str, volume: &Volume) -> bool {
        let (_, words) = WORDS.iter().find(|(known, _)| *known == id).unwrap();
        self.consequences.iter().any(|(message, name)| name == volume.name() && message.contains(words))
    }

    /// After a command that was accepted.
    pub fn check_command(&self, step: &Step) -> Vec<Violation> {
        let mut found = vec![];
        for old in step.before.of(step.act.cluster()).filter(|old| !old.is_auxiliary()) {
            let new = step.after.volumes.get(old.wwid());
            let kept = new.filter(|new| !old.is_deleted() && !new.is_deleted());
            let has_lost = |has: fn(&Volume) -> bool| kept.is_some_and(|new| has(old) && !has(new));
            // A deleted volume also goes when its time is over or its space is needed, and a replica follows its source.
            let is_due = step.causes.was_short_of_space[old.cluster as usize]
                || old.is_deleted() && old.facts.number("purge_ms") <= step.after.now_ms;
            let changes = [
                ("destroyed", !old.is_deleted() && new.is_none(), is_due),
                ("deleted", !old.is_deleted() && new.is_some_and(Volume::is_deleted), is_due),
                ("purged", old.is_deleted() && new.is_none(), is_due),
                ("truncated", kept.is_some_and(|new| new.size_bytes() < old.size_bytes()), old.is_replica()),
                ("one-copy", has_lost(|volume| volume.facts["mirrored"] == true), false),
                (
                    "no-replication",
                    has_lost(|volume| {
                        volume.role() == "source" && volume.facts["replication"]["paused"] != true
                    }),
                    // A policy puts it back, and a reversal by the remote ends it.
                    !old.is_named_by(step.act) || step.before.policies_of(old).next().is_some(),
                ),
            ];
            for (id, has_happened, _) in changes.into_iter().filter(|(.., is_open)| !is_open) {
                if has_happened != self.has(id, old) {
                    let kind = if has_happened { "not-announced" } else { "did-not-happen" };
                    found.push(Violation::new(
                        format!("prediction/{kind}/{id}"),
                        format!("{}: {}", step.act, old.name()),
                    ));
                }
            }
        }
        found
    }

    /// While the accident lasts, for these volumes of the pair by WWID. Each may differ for as long as a failover takes.
    pub fn check_accident(&self, view: &View, volumes: &BTreeSet<String>) -> Option<Violation> {
        let mut known =
            view.of(Cluster::Pair).filter(|volume| !volume.is_deleted() && volumes.contains(volume.wwid()));
        known.find_map(|volume| {
            let expected = match volume {
                _ if self.has("offline", volume) => "offline",
                _ if self.has("one-copy", volume) => "solo",
                _ => "in-sync",
            };
            let detail = format!("{} is {}", volume.name(), volume.facts["state"]);
            (volume.facts["state"] != expected)
                .then(|| Violation::new(format!("prediction/not-{expected}"), detail))
        })
    }
}

/// A dry run changes none of the volumes that it names.
pub fn check_dry_run(step: &Step) -> Option<Violation> {
    let look = |view: &View| {
        let named = view
            .volumes
            .values()
            .filter(|volume| volume.is_named_by(step.act) && !volume.is_deleted() && !volume.is_auxiliary());
        Vec::from_iter(named.filter(|volume| volume.role().is_empty()).map(|volume| {
            let settings =
                super::protection::VOLUME_SETTINGS.iter().map(|(field, _)| volume.facts[field].clone());
            (Vec::from_iter(settings), volume.snapshot(step.act.source().1).is_some())
        }))
    };
    let is_changed = step.before.remotes.is_empty() && look(step.before) != look(step.after);
    is_changed.then(|| Violation::new("prediction/dry-run-changed-something", step.act))
}

/// The words by which a consequence is known.
const WORDS: &[(&str, &str)] = &[
    ("destroyed", "permanently deleted, with"),
    ("deleted", ": deleted;"),
    ("purged", "purged, and"),
    ("truncated", "beyond the new size"),
    ("one-copy", "on one node only"),
    ("no-replication", "replication stops"),
    ("offline", ": offline"),
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{judge, signatures, view};

    fn announcing(message: &str) -> Prediction {
        Prediction::of(&[json!({ "consequences": [{ "message": message, "volumes": ["db"] }] })])
    }

    #[test]
    fn a_wrong_prediction_is_found() {
        let [mirrored, local] =
            [true, false].map(|is_on| view(json!({ "mirrored": is_on, "state": "in-sync" })));
        let silent = |step: &Step| Prediction::default().check_command(step);
        let warned = |step: &Step| announcing("stored on one node only").check_command(step);
        let line = "gemel volume set db --mirror off";
        assert_eq!(judge(warned, line, &mirrored, &local), "");
        assert_eq!(judge(silent, line, &mirrored, &local), "prediction/not-announced/one-copy");
        assert_eq!(judge(warned, line, &mirrored, &mirrored), "prediction/did-not-happen/one-copy");
        let changed = judge(|step| Vec::from_iter(check_dry_run(step)), line, &mirrored, &local);
        assert_eq!(changed, "prediction/dry-run-changed-something");
        let after =
            |message| signatures(announcing(message).check_accident(&local, &["1".to_owned()].into()));
        assert_eq!([after("other"), after("volume db: offline")], ["", "prediction/not-offline"]);
    }
}
