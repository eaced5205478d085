//! Asks for the dry run of a command and the impact of an accident, and compares them with what happens.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::{Deserializer, Value};

use super::lasting::HOST;
use super::{Checked, Walk};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::prediction::{Prediction, check_dry_run};
use crate::oracles::{Answer, Step, Violation, progress};
use crate::view::{Cluster, View, Volume};

/// The impact of the accident that is going on.
pub(super) struct Forecast {
    prediction: Prediction,
    /// The WWIDs of the volumes that no command has named since.
    volumes: BTreeSet<String>,
    /// Whether the lasting host had a path to lose. `None` once its login has changed.
    pub(super) had_path: Option<bool>,
}

impl Walk {
    /// The dry run of a command as root. `None` during a fault, when the answer may be outdated at once.
    pub(super) fn predict(&mut self, act: &Act) -> Checked<Option<Prediction>> {
        let is_local = matches!(act.verb().as_str(), "volume export" | "cluster backup" | "job wait")
            || act.input().is_some();
        if self.is_disturbed || is_local || act.token().is_some() {
            return Ok(None);
        }
        let mut prediction = self.dry_run(act);
        if prediction.as_ref().is_some_and(|prediction| prediction.is_refused) {
            // The node may not have noticed yet that the last session has ended.
            thread::sleep(Duration::from_millis(300));
            prediction = self.dry_run(act);
        }
        let before = self.view.clone();
        self.refresh()?;
        self.record(check_dry_run(&self.step(act, &Outcome::Accepted.into(), &before)));
        Ok(prediction)
    }

    /// Repeats a dry run that has not foreseen a refusal, in case its cause is new.
    pub(super) fn check_outcome(&mut self, act: &Act, prediction: &Prediction, answer: &Answer) {
        let is_quiet = progress::pending_work(&self.view, &self.causes).is_empty();
        let is_selected = |volume: &&Volume| {
            let has_label = act.option("--label").is_some_and(|label| volume.has_label(label));
            volume.is_named_by(act) || volume.cluster == act.cluster() && has_label
        };
        // While both nodes copy a source, each is ahead whenever it has just recorded its position.
        let is_overtaken = self.view.live().filter(is_selected).any(|volume| {
            progress::is_migrating(&self.view, volume)
                && !self.causes.paused_jobs.contains(&format!("migration:{}", volume.name()))
        });
        // A dry run cannot know the result of a hook, a message, a rehearsal or a pairing (operation.md).
        let takes_snapshot = ["create", "clone", "import", "run"].iter().any(|word| act.has(word));
        let is_result = takes_snapshot && self.site.members.values().any(|member| member.mistake == "hook")
            || is_overtaken
            || prediction.may_not_fit
            // The wait reports how the work has ended.
            || act.has("--wait")
            || matches!(act.verb().as_str(), "replication rehearse" | "remote add")
            || act.verb() == "alert test" && self.causes.has_dead_recipient;
        let kind = match answer.outcome {
            Outcome::Accepted if prediction.is_refused && is_quiet => "refusal-did-not-happen",
            Outcome::Refused
                if !prediction.is_refused
                    && !is_result
                    && self.dry_run(act).is_some_and(|prediction| !prediction.is_refused) =>
            {
                "refusal-not-announced"
            }
            _ => return self.report.counts.add_check("dry runs"),
        };
        let signature = format!("prediction/{kind}/{}", act.verb().replace(' ', "-"));
        self.record([Violation::new(signature, format!("{act}: {}", answer.text))]);
    }

    /// The WWIDs of the volumes whose data or recovery points a command with `--accept-loss` would give up, by root's dry run.
    pub(super) fn losses_of(&mut self, act: &Act) -> Vec<String> {
        let plan = act.has("--accept-loss").then(|| self.dry_run(act)).flatten().unwrap_or_default();
        let losing = self.view.of(act.cluster()).filter(|volume| plan.losing.contains(volume.name()));
        losing.map(|volume| volume.wwid().to_owned()).collect()
    }

    /// Only an administrator without a scope can accept a loss of data (api.md).
    pub(super) fn accept_losses(&mut self, act: &Act, losing: Vec<String>, outcome: Outcome) {
        match (act.may_accept_loss(), outcome) {
            _ if losing.is_empty() => {}
            (true, Outcome::Refused) => {}
            (true, _) => {
                self.causes.given_up.extend(losing);
                self.report.counts.add_check("accepted losses");
            }
            (false, Outcome::Accepted) => self.record([Violation::new("authority/accepts-loss", act)]),
            (false, _) => self.report.counts.add_check("losses denied to a token"),
        }
    }

    pub(super) fn check_consequences(&mut self, act: &Act, prediction: &Prediction, before: &View) {
        if prediction.has_consequences {
            self.record(prediction.check_command(&self.step(act, &Outcome::Accepted.into(), before)));
        }
    }

    /// Notes the impact of a failure, such as `node:a`, that is about to happen to a site with all its redundancy.
    pub(super) fn forecast(&mut self, failure: &str) -> Checked {
        let had_path = Some(self.has_path());
        let impact = self.site.get(self.gateway, &format!("/impact?failures={failure}"));
        let impact = impact.map_err(|error| Violation::new("progress/no-answer", error))?;
        let volumes = self
            .view
            .of(Cluster::Pair)
            .filter(|volume| volume.facts["state"] == "in-sync" && !volume.is_auxiliary());
        self.forecast = Some(Forecast {
            prediction: Prediction::of(&[impact]),
            volumes: volumes.map(|volume| volume.wwid().to_owned()).collect(),
            had_path,
        });
        Ok(())
    }

    /// A command may change what the accident does to its volumes, and maintenance what it does to all.
    pub(super) fn narrow_forecast(&mut self, act: &Act) {
        self.forecast.take_if(|_| act.has("maintenance") || act.has("rotate-ca") || act.has("--mirror"));
        if let Some(Forecast { volumes, had_path, .. }) = &mut self.forecast {
            had_path.take_if(|_| act.verb() == "host remove" && act.has(HOST));
            volumes.retain(|wwid| self.view.volumes.get(wwid).is_some_and(|volume| !volume.is_named_by(act)));
        }
    }

    /// Waits until the accident has had its predicted effect.
    pub(super) fn check_forecast(&mut self) -> Checked {
        let Some(Forecast { prediction, volumes, had_path }) = self.forecast.take() else { return Ok(()) };
        self.eventually(|walk, _| {
            walk.refresh()?;
            let name = walk
                .lasting_volume()
                .filter(|volume| volumes.contains(volume.wwid()))
                .map(|volume| volume.name().to_owned());
            let found = prediction.check_accident(&walk.view, &volumes).or_else(|| {
                let (name, had_path) = name.zip(had_path)?;
                let is_cut = had_path && !walk.has_path();
                (prediction.cuts(HOST, &name) != is_cut).then(|| Violation::new("prediction/host-path", name))
            });
            Ok(found.map_or(Ok(()), Err))
        })?;
        self.report.counts.add_check("predicted accidents");
        Ok(())
    }

    /// `None` if the node has not answered.
    fn dry_run(&self, act: &Act) -> Option<Prediction> {
        let line = format!("{} --dry-run", act.command_line().join(" "));
        let output = self.site.gemel(self.node_for(act), &line);
        let plans =
            Vec::from_iter(Deserializer::from_slice(&output.data).into_iter::<Value>().map_while(Result::ok));
        match output.code? {
            0 => Some(Prediction::of(&plans)),
            64 | 65 | 74 => Some(Prediction::refusal()),
            _ => None,
        }
    }

    fn step<'a>(&'a self, act: &'a Act, answer: &'a Answer, before: &'a View) -> Step<'a> {
        Step { act, answer, before, after: &self.view, causes: &self.causes }
    }
}
