//! Runs a `gemel` command as root, or its REST request with a token.

use std::fs;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::{Checked, Walk, last_resorts};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::{Answer, Violation};
use crate::requests;
use crate::site::programs::{COMMAND_LIMIT, Output};
use crate::site::{CLOSED_PORT, REPLICATION_PORT};
use crate::view::{Cluster, Fields, Volume};

impl Walk {
    pub(super) fn command(&mut self, act: &Act) -> Checked<Answer> {
        let verb = act.verb();
        if verb == "force primary" && self.is_disturbed && self.nodes(Cluster::Pair).len() < 2 {
            // It may then rightly discard writes, which only the act `force` follows.
            return Ok(Outcome::Inapplicable.into());
        }
        let is_accident = matches!(verb.as_str(), "node shutdown" | "cluster shutdown" | "disk fail");
        if is_accident || verb == "disk replace" && self.damaged.is_some() {
            self.restore_redundancy()?;
        }

        // Nothing else would end this wait.
        if act.verb() == "job wait" || act.has("--wait") {
            self.end_faults();
            self.end_pipe(false)?;
        }
        let Some(filled) = self.filled(act) else { return Ok(Outcome::Inapplicable.into()) };
        let name = self.lasting_volume().map(|volume| volume.name().to_owned());
        let in_use = name.filter(|_| !self.is_disturbed && !is_accident && self.has_path());
        let (prediction, before) = (self.predict(&filled)?, self.view.clone());
        self.narrow_forecast(act);
        self.count_jobs(act);
        let losing = self.losses_of(&filled);
        let began_ms = self.site.now_ms();
        let answer =
            if act.token().is_some() { self.send_request(&filled) } else { self.run_as_root(&filled)? };
        self.accept_losses(act, losing, answer.outcome);
        prediction.iter().for_each(|prediction| self.check_outcome(&filled, prediction, &answer));
        self.note_purpose(act, answer.outcome);
        if verb == "replication run" && answer.outcome == Outcome::Accepted {
            let named = self.view.live().filter(|volume| volume.is_named_by(act));
            self.causes.requested_ms.extend(named.map(|volume| (volume.wwid().to_owned(), began_ms)));
        }
        self.is_disturbed |= is_accident;
        if self.dying_node(act) == Some("far") {
            // No other node can show what the command has done.
            self.end_faults();
        }
        match (verb.as_str(), answer.outcome) {
            ("node shutdown", Outcome::Accepted) => self.stop(act.argument(0), None)?,
            ("cluster shutdown", Outcome::Accepted) => {
                ["a", "b"].iter().try_for_each(|node| self.stop(node, None))?;
                self.end_faults();
            }
            _ => {}
        }
        let source = self.view.find(act.cluster(), act.source().0).map(Volume::size_bytes);
        let in_doubt = self.members_in_doubt(act, answer.outcome);
        self.observe(&[(act, &answer)])?;
        self.causes.given_up.clear();
        self.check_all_or_none(&in_doubt)?;
        if verb == "replication promote" && act.has("--at") {
            self.check_promoted_time(&before, answer.outcome)?;
        }
        if answer.outcome == Outcome::Accepted && !is_accident {
            prediction.iter().for_each(|prediction| self.check_consequences(act, prediction, &before));
            in_use.map_or(Ok(()), |volume| self.check_path(act, &volume, prediction.as_ref()))?;
        }
        let file = act.argument(1);
        if verb == "volume export" && answer.outcome == Outcome::Accepted && file.ends_with(".raw") {
            let (data, expected) =
                (fs::read(self.site.programs.path(file)).unwrap(), self.model.files[file].clone());
            self.compare("exports", act.argument(0), &expected, source.unwrap_or(0), &data)?;
        }
        Ok(answer)
    }

    /// `together COMMAND & COMMAND`
    pub(super) fn run_together(&mut self, act: &Act) -> Checked<Outcome> {
        let acts = act.halves();
        let [Some(one), Some(other)] = acts.each_ref().map(|act| self.filled(act)) else {
            return Ok(Outcome::Inapplicable);
        };
        acts.iter().for_each(|act| self.narrow_forecast(act));
        let began = Instant::now();
        let running = [&one, &other].map(|act| self.site.programs.begin(&self.line_of(act)));
        let [first, second] = running.map(|command| command.finish(&[], u64::MAX));
        let answers = [self.interpret(&one, &first, began)?, self.interpret(&other, &second, began)?];
        let mut calls = [(&acts[0], &answers[0]), (&acts[1], &answers[1])];
        for (act, answer) in calls {
            self.note_purpose(act, answer.outcome);
            self.trace(&format!("    {}: {:?} {}", act.caller, answer.outcome, answer.text));
        }
        // The model gives a new volume to the first command that could have made it, and a snapshot the states that it knows.
        calls.sort_by_key(|(act, answer)| {
            (act.verb() != "snapshot rollback", answer.outcome != Outcome::Accepted)
        });
        self.observe(&calls)?;
        self.report.counts.add_check("concurrent calls");
        Ok(answers
            .map(|answer| answer.outcome)
            .into_iter()
            .find(|own| *own != Outcome::Refused)
            .unwrap_or(Outcome::Refused))
    }

    /// Counts the kinds of work during which a command is given.
    fn count_jobs(&mut self, act: &Act) {
        let Some(node) = self.nodes(act.cluster()).first().copied().filter(|_| self.killer.is_none()) else {
            return;
        };
        for job in self.site.get(node, "/jobs").unwrap_or_default().list("jobs") {
            self.report.counts.add_check(&format!("commands during {}", job.text("kind")));
        }
    }

    fn filled(&mut self, act: &Act) -> Option<Act> {
        let words = act.words.iter().map(|word| self.fill_in(word, act)).collect::<Option<_>>()?;
        Some(Act { words, ..act.clone() })
    }

    /// Replaces a word that stands for something that differs from run to run. `None` if there is no such thing.
    fn fill_in(&mut self, word: &str, act: &Act) -> Option<String> {
        let volume = self.view.find(act.cluster(), act.source().0);
        Some(match word {
            "NEW-DISK" => self.site.new_disk(),
            "OLD-DISK" => {
                // A later export replaces the file.
                let path = self.site.programs.path(&format!("old-{}.raw", self.site.now_ms()));
                self.expect_growth(fs::copy(self.site.programs.path("full.raw"), &path).ok()?);
                path
            }
            "SAME" => self.site.get(self.gateway, act.argument(0)).ok()?.to_string(),
            "LAST-DISK" => self.site.last_disk(),
            "FAR-ADDRESS" => self.site.route("a", "far", REPLICATION_PORT).to_string(),
            "DEAD-URL" => format!("http://{}/", self.site.address("w", CLOSED_PORT)),
            "TOKEN" => Some(self.pairing_token.clone()).filter(|token| !token.is_empty())?,
            "NOTED-POINT" if act.restores_group() => self.model.group_time(act, &self.view)?,
            "NOTED-POINT" => self.model.of(volume?).point.as_ref()?.time.clone(),
            "NOTED-TIME" => self.noted.as_ref()?.time.clone(),
            "NEXT-WEEK" => {
                let time = UNIX_EPOCH + Duration::from_secs(self.site.now_ms() / 1000 + 7 * 86_400);
                humantime::format_rfc3339_seconds(time).to_string()
            }
            _ => word.to_owned(),
        })
    }

    fn send_request(&mut self, act: &Act) -> Answer {
        let (method, path, body) = requests::of(act).unwrap_or_else(|| panic!("no request for {act}"));
        let (status, body) =
            self.site.request(self.node_for(act), &act.caller, &format!("{method} {path}"), &body);
        let outcome = match status {
            200..300 => Outcome::Accepted,
            400..500 => Outcome::Refused,
            _ => Outcome::Unknown,
        };
        Answer { outcome, status, code: body.text("code").to_owned(), text: body.text("error").to_owned() }
    }

    fn run_as_root(&mut self, act: &Act) -> Checked<Answer> {
        let mut input = vec![];
        if act.verb() == "volume import" {
            let (file, bytes) = act.input().unwrap_or((act.argument(0), 0));
            let Ok(data) = fs::read(self.site.programs.path(file)) else {
                return Ok(Outcome::Inapplicable.into());
            };
            self.expect_growth(data.len() as u64);
            input = data[..bytes].to_vec();
        }
        let began = Instant::now();
        let output = self
            .site
            .programs
            .begin(&self.line_of(act))
            .finish(&input, act.output_limit().unwrap_or(u64::MAX));
        if let Some(token) = output.json()["token"].as_str() {
            token.clone_into(&mut self.pairing_token);
        }
        self.interpret(act, &output, began)
    }

    fn line_of(&self, act: &Act) -> String {
        let json = if act.verb() == "remote token" { "--json" } else { "" };
        format!("{} {json} {}", self.site.gemel_at(self.node_for(act)), act.command_line().join(" "))
    }

    fn interpret(&self, act: &Act, output: &Output, began: Instant) -> Checked<Answer> {
        // The exit code does not tell a refusal from a timeout or the loss of the other node.
        let is_certain = !self.is_disturbed && began.elapsed() < Duration::from_secs(1);
        let outcome = match output.code {
            Some(0) => Outcome::Accepted,
            Some(64 | 65 | 74) if is_certain => Outcome::Refused,
            Some(64 | 65 | 69 | 74) => Outcome::Unknown,
            None if act.verb() == "job wait"
                && began.elapsed() >= COMMAND_LIMIT
                && self.is_job_held_up(act) =>
            {
                Outcome::Unknown
            }
            code => {
                return Err(Violation::new(
                    "progress/command",
                    format!("{act} ended with {code:?}: {}", output.errors),
                ));
            }
        };
        let status = output.code.unwrap_or(0) as u16;
        Ok(Answer { status, text: output.errors.replace('\n', " "), ..outcome.into() })
    }

    /// Whether the job says what it is waiting for, which may be an administrator.
    fn is_job_held_up(&self, wait: &Act) -> bool {
        let job = self.site.gemel(self.node_for(wait), &format!("job show {}", wait.argument(0))).json();
        !job.text("waiting").is_empty()
    }

    /// Remembers what a command was meant to do, if that may show only later.
    fn note_purpose(&mut self, act: &Act, outcome: Outcome) {
        let (verb, causes) = (act.verb(), &mut self.causes);
        causes.in_doubt.extend((outcome == Outcome::Unknown).then(|| act.clone()));
        // A command for many volumes is refused if one of them is.
        if outcome == Outcome::Refused && !act.argument(0).starts_with("label:") {
            return;
        }
        self.is_backup_current &= last_resorts::outlasts_backup(act);
        if verb == "replication rehearse" && act.has("--end") {
            let clones = self
                .view
                .of(act.cluster())
                .filter(|volume| volume.rehearsed_label().is_some_and(|label| act.has(label)));
            causes.purged.extend(clones.map(|clone| clone.wwid().to_owned()));
        }
        for volume in self.view.volumes.values().filter(|volume| volume.is_named_by(act)) {
            if verb == "volume purge" || act.has("--purge") {
                causes.purged.insert(volume.wwid().to_owned());
            }
            if let Some(snapshot) = volume.snapshot(act.source().1).filter(|_| verb == "snapshot delete") {
                let name = act.source().1.to_owned();
                causes.deleted_snapshots.insert((
                    volume.wwid().to_owned(),
                    name,
                    snapshot.number("taken_ms"),
                ));
            }
        }
        match (verb.as_str(), act.token().and_then(|token| token.scope)) {
            ("host add", Some(scope)) if outcome == Outcome::Accepted => {
                causes.scope_hosts.insert((scope.to_owned(), act.argument(0).to_owned()));
            }
            ("host remove", _) => causes.scope_hosts.retain(|(_, host)| host != act.argument(0)),
            ("replication switch", _) => causes.has_switched = true,
            ("job pause", _) => {
                causes.paused_jobs.insert(act.argument(0).to_owned());
            }
            ("job resume", _) if outcome == Outcome::Accepted => {
                causes.paused_jobs.remove(act.argument(0));
            }
            ("alert add", _) => causes.has_dead_recipient = true,
            ("alert remove", _) if outcome == Outcome::Accepted => causes.has_dead_recipient = false,
            _ => {}
        }
    }
}
