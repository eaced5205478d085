//! Draws a walk from a seed, without a site.
//!
//! Each seed takes some of the subjects, so that their acts meet often. Names come from small sets. The generator guesses which
//! of them exist, and now and then ignores its guess.

#[cfg(test)]
mod coverage;
mod table;

use std::collections::BTreeSet;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::act::Act;
use crate::requests;
use crate::view::Cluster;
use table::{LAYOUTS, SLIPS, SUBJECTS};

/// At least `count` acts. A longer walk of the same seed starts with the shorter one, up to its last act.
pub fn draw(seed: u64, count: usize) -> Vec<Act> {
    let mut drawing = Drawing {
        random: ChaCha8Rng::seed_from_u64(seed),
        acts: vec![],
        guesses: BTreeSet::new(),
        slips: false,
        crashes: false,
        doubles: false,
        accepts_losses: false,
        single_acts: vec![],
    };
    for (percent, template) in LAYOUTS {
        if drawing.random.random_ratio(*percent, 100) {
            drawing.add(template, false);
        }
    }
    let mut subjects =
        Vec::from_iter(SUBJECTS.iter().filter(|subject| drawing.random.random_ratio(subject.percent, 100)));
    let slips = drawing.random.random_ratio(SLIPS.percent, 100);
    subjects.extend(slips.then_some(&SLIPS));
    subjects.iter().for_each(|subject| drawing.add(subject.opening, false));
    drawing.slips = slips;
    [drawing.crashes, drawing.doubles, drawing.accepts_losses] =
        [(); 3].map(|()| drawing.random.random_ratio(1, 4));
    let generators = Vec::from_iter(subjects.iter().flat_map(|subject| subject.generators));
    drawing.single_acts = generators.iter().map(|(weight, _, template)| (*weight, *template)).collect();
    drawing.single_acts.retain(|(_, template)| !template.contains(';') && !template.contains("settle"));
    while drawing.acts.len() < count {
        let (_, _, template) =
            generators.choose_weighted(&mut drawing.random, |(weight, ..)| *weight).unwrap();
        drawing.add(template, !template.contains(';'));
    }
    drawing.acts
}

pub fn volume_names() -> impl Iterator<Item = &'static str> {
    [NAMES, DISKS, CLAIMS, &["bulk", "journal", "table"]].concat().into_iter()
}

struct Drawing {
    random: ChaCha8Rng,
    acts: Vec<Act>,
    /// What probably exists: the variable that stands for it, and its name.
    guesses: BTreeSet<(&'static str, String)>,
    /// Whether a step of a procedure is now and then left out.
    slips: bool,
    /// Whether a machine is now and then killed at a random instant of any command.
    crashes: bool,
    /// Whether two commands are now and then given at once.
    doubles: bool,
    /// Whether a caller now and then accepts whatever a command would lose.
    accepts_losses: bool,
    /// The weights and templates that `meanwhile` stands for.
    single_acts: Vec<(u32, &'static str)>,
}

impl Drawing {
    /// Adds nothing if the template needs something that does not exist.
    fn add(&mut self, template: &str, varies_caller: bool) {
        let Some(text) = self.expand(template) else { return };
        for mut act in Act::parse_list(&text.replace(';', "\n")) {
            if self.slips && !varies_caller && self.random.random_ratio(1, 10) {
                continue;
            }
            if act.verb() == "meanwhile" {
                for _ in 0..self.random.random_range(1..4) {
                    let (_, template) =
                        *self.single_acts.choose_weighted(&mut self.random, |one| one.0).unwrap();
                    self.add(template, true);
                }
                continue;
            }
            let is_setting =
                ["set", "window", "schedule", "attach", "undelete"].iter().any(|word| act.has(word));
            if self.accepts_losses
                && is_setting
                && !act.has("--accept-loss")
                && self.random.random_ratio(1, 2)
            {
                act.words.push("--accept-loss".to_owned());
            }
            let mut may_succeed = true;
            if act.caller.is_empty() && (act.is_command() || act.has("write") || act.has("read")) {
                if varies_caller && requests::of(&act).is_some() && self.random.random_ratio(1, 3) {
                    act.caller = self.pick(CALLERS);
                    may_succeed =
                        act.caller == "administrator" || act.caller == "operator" && !act.has("delete");
                } else {
                    act.caller = self.pick(&["", "", "b"]);
                }
            }
            if may_succeed && act.cluster() == Cluster::Pair {
                self.guess_effect(&act);
            }
            self.push(act);
        }
    }

    /// Adds an act, perhaps with a crash or another command during it.
    fn push(&mut self, mut act: Act) {
        let is_accident = act.has("shutdown") || act.has("fail");
        if self.crashes && act.is_command() && !is_accident && self.random.random_ratio(1, 8) {
            let member =
                if act.cluster() == Cluster::Far { "far".to_owned() } else { self.pick(&["a", "b"]) };
            // A command starts within 10 ms in the simulator, and most take as long again.
            let end_us = if self.random.random_ratio(1, 5) { 400_000 } else { 25_000 };
            let delay_us = self.random.random_range(3_000..end_us);
            self.acts.push(Act::new(&format!("kill {member} {delay_us}us")));
        } else if self.doubles && self.random.random_ratio(2, 3) {
            if let Some(both) = self.acts.last().and_then(|last| Act::together(last, &act)) {
                self.acts.pop();
                act = both;
            } else if self.random.random_ratio(1, 3) {
                act = Act::together(&act, &act).unwrap_or(act);
            }
        }
        self.acts.push(act);
    }

    fn expand(&mut self, template: &str) -> Option<String> {
        let mut text = template.to_owned();
        while let Some(end) = text.find(')') {
            let start = text[..end].rfind('(').unwrap();
            let choice = self.pick(&Vec::from_iter(text[start + 1..end].split('|')));
            text.replace_range(start..=end, &choice);
        }
        if text.contains("$snapshot") {
            let snapshot = self.existing("$snapshot", |_| true)?;
            text = text.replace("$snapshot", &snapshot).replace("$volume", snapshot.split('@').next()?);
        }
        while let Some(start) = text.find('$') {
            let length = text[start + 1..]
                .chars()
                .take_while(|letter| letter.is_ascii_lowercase() || *letter == '_')
                .count();
            let variable = &text[start..=start + length];
            text = text.replace(variable, &self.value_of(variable, &text)?);
        }
        Some(text)
    }

    fn value_of(&mut self, variable: &str, text: &str) -> Option<String> {
        match variable {
            "$new_name" => self.unused(NAMES),
            "$new_disk" => self.unused(DISKS),
            "$new_claim" => self.unused(CLAIMS),
            "$disk" => self.existing("$volume", |name| DISKS.contains(&name)),
            "$claim" => self.existing("$volume", |name| CLAIMS.contains(&name)),
            "$other" => self.existing("$volume", |name| !text.contains(name)),
            // The acts that fill the pools need this volume.
            "$volume" if text.contains("rename") || text.contains("delete") => {
                self.existing(variable, |name| name != "bulk")
            }
            "$volume" | "$deleted" | "$clone" | "$policy" | "$sent" | "$noted" | "$host" => {
                self.existing(variable, |_| true)
            }
            "$node" => Some(self.pick(&["a", "b"])),
            "$label" => Some(self.pick(&["app=epr", "app=epr", "app=lab"])),
            "$day" => Some(self.pick(&["mon", "tue", "wed", "thu"])),
            "$pattern" => Some(self.pick(&["sealed", "sealed", "random", "text"])),
            "$range" => Some(self.pick(&["0 4K", "0 256K", "0 1M", "60K 12K", "128K 256K", "768K 512K"])),
            _ => panic!("{variable} is no variable"),
        }
    }

    fn existing(&mut self, variable: &str, fits: impl Fn(&str) -> bool) -> Option<String> {
        let all = Vec::from_iter(self.guesses.iter().filter(|(kind, name)| *kind == variable && fits(name)));
        all.choose(&mut self.random).map(|(_, name)| name.clone())
    }

    fn unused(&mut self, names: &[&str]) -> Option<String> {
        let collides = self.random.random_ratio(1, 12);
        let mut names = names.iter().map(|name| (*name).to_owned());
        names.find(|name| collides || !self.guesses.contains(&("$volume", name.clone())))
    }

    fn pick(&mut self, choices: &[&str]) -> String {
        (*choices.choose(&mut self.random).unwrap()).to_owned()
    }

    fn guess_effect(&mut self, act: &Act) {
        let (verb, first, second) = (act.verb(), act.argument(0), act.argument(1));
        if first.starts_with("label:") || first.contains(',') {
            return;
        }
        match verb.as_str() {
            "volume delete" | "volume rename" | "volume purge" | "volume undelete" | "snapshot delete"
            | "host remove" => {
                self.guesses.retain(|(_, name)| name != first && name.split('@').next() != Some(first));
            }
            "replication remove" => self.guesses.retain(|(kind, name)| *kind != "$sent" || name != first),
            _ => {}
        }
        let added = match verb.as_str() {
            // Only the database uses its volumes.
            "volume create" if act.has("app=ward") => vec![],
            "volume create" | "volume undelete" => vec![("$volume", first)],
            "volume clone" => vec![("$volume", second), ("$clone", second)],
            "volume import" | "volume migrate" | "volume rename" => vec![("$volume", second)],
            "volume delete" if !act.has("--purge") => vec![("$deleted", first)],
            "snapshot create" => Vec::from_iter(act.arguments().last().map(|last| ("$snapshot", last))),
            "policy add" => vec![("$policy", first)],
            "replication add" if first != "journal" => vec![("$sent", first)],
            "host add" => vec![("$host", first)],
            "note-point" => vec![("$noted", first)],
            _ => vec![],
        };
        for (kind, name) in added {
            self.guesses.remove(&("$deleted", name.to_owned()));
            self.guesses.insert((kind, name.to_owned()));
        }
    }
}

const NAMES: &[&str] = &["db", "log", "web", "mail", "test"];
const DISKS: &[&str] = &["vm-100", "vm-101"];
const CLAIMS: &[&str] = &["pvc-1", "pvc-2", "pvc-3"];
const CALLERS: &[&str] =
    &["viewer", "operator", "operator", "operator", "operator", "administrator", "pve", "k8s", "k8s-node"];
