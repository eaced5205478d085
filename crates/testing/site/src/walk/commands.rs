//! Runs a `gemel` command as root, or its REST request with a token.

use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fs, thread};

use super::{Checked, Walk};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::{Answer, Violation, truth};
use crate::requests;
use crate::site::programs::{COMMAND_LIMIT, Output};
use crate::site::{CLOSED_PORT, REPLICATION_PORT};
use crate::view::{Fields, Volume};

impl Walk {
    pub(super) fn command(&mut self, act: &Act) -> Checked<Answer> {
        let verb = act.verb();
        let is_doubled = std::mem::take(&mut self.doubles_call) && act.may_be_doubled() && !self.is_disturbed;
        let is_accident = matches!(verb.as_str(), "node shutdown" | "cluster shutdown" | "disk fail");
        if is_accident || verb == "disk replace" && self.damaged.is_some() {
            self.restore_redundancy()?;
        }

        // Nothing else would end this wait.
        if act.verb() == "job wait" || act.has("--wait") {
            self.end_faults();
        }
        let Some(words) = act.words.iter().map(|word| self.fill_in(word, act)).collect() else {
            return Ok(Outcome::Inapplicable.into());
        };
        let filled = Act { words, ..act.clone() };
        let name = self.lasting_volume().map(|volume| volume.name().to_owned());
        let in_use = name.filter(|_| !self.is_disturbed && !is_accident && self.has_path());
        let (prediction, before) = (self.predict(&filled)?, self.view.clone());
        self.narrow_forecast(act);
        let began_ms = self.site.now_ms();
        let answer = if act.token().is_some() {
            self.send_request(&filled)
        } else {
            self.run_as_root(&filled, is_doubled)?
        };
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
        self.observe(act, &answer)?;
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

    fn run_as_root(&mut self, act: &Act, is_doubled: bool) -> Checked<Answer> {
        let mut input = vec![];
        if act.verb() == "volume import" {
            let (file, bytes) = act.input().unwrap_or((act.argument(0), 0));
            let Ok(data) = fs::read(self.site.programs.path(file)) else {
                return Ok(Outcome::Inapplicable.into());
            };
            self.expect_growth(data.len() as u64);
            input = data[..bytes].to_vec();
        }
        let json = if act.verb() == "remote token" { "--json" } else { "" };
        let line =
            format!("{} {json} {}", self.site.gemel_at(self.node_for(act)), act.command_line().join(" "));
        let began = Instant::now();
        let output = match is_doubled {
            true => self.run_on_both_nodes(act),
            false => self.site.programs.run_piped(&line, &input, act.output_limit().unwrap_or(u64::MAX)),
        };
        if let Some(token) = output.json()["token"].as_str() {
            token.clone_into(&mut self.pairing_token);
        }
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

    /// Returns the output of a call that has succeeded, if one has.
    fn run_on_both_nodes(&mut self, act: &Act) -> Output {
        let lines =
            ["a", "b"].map(|node| format!("{} {}", self.site.gemel_at(node), act.command_line().join(" ")));
        let programs = &self.site.programs;
        let [one, other] = thread::scope(|scope| {
            lines.each_ref().map(|line| scope.spawn(|| programs.run(line))).map(|call| call.join().unwrap())
        });
        let successes = [&one, &other].iter().filter(|output| output.is_success()).count() as u64;
        let before = self.view.find(act.cluster(), act.argument(0)).cloned();
        let path = before.as_ref().map(|volume| format!("/volumes/{}", volume.wwid()));
        let after = path.and_then(|path| self.site.get(self.node_for(act), &path).ok());
        let sizes =
            before.zip(after).map(|(before, after)| [before.size_bytes(), after.number("size_bytes")]);
        self.record(truth::check_doubled(act, successes, sizes));
        self.report.counts.add_check("concurrent calls");
        if one.is_success() { one } else { other }
    }

    /// Remembers what a command was meant to do, if that may show only later.
    fn note_purpose(&mut self, act: &Act, outcome: Outcome) {
        let (verb, causes) = (act.verb(), &mut self.causes);
        // A command for many volumes is refused if one of them is.
        if outcome == Outcome::Refused && !act.argument(0).starts_with("label:") {
            return;
        }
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
