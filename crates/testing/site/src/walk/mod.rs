//! Carries out a list of acts on a new site. After each act it takes a view, updates the model and asks the oracles.
//!
//! A walk goes on after a violation, because the next view is its new starting point. It ends early only at wrong data, or when
//! a deadline passes.

mod accidents;
mod audit;
mod commands;
mod database;
mod groups;
mod hosts;
mod last_resorts;
mod lasting;
mod observe;
mod pipes;
mod predictions;
mod settle;
mod times;

use std::collections::BTreeSet;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use gemel_counterparts::process::check_interrupt;

use crate::act::Act;
use crate::model::{Model, Outcome};
use crate::oracles::{Answer, Causes, Violation};
use crate::report::{Finding, Report};
use crate::site::Site;
use crate::view::{Cluster, View};
use crate::world::{Task, World};

struct Walk {
    site: Site,
    model: Model,
    view: View,
    causes: Causes,
    report: Report,
    deadline: Duration,
    began: Instant,
    /// The node of the pair that has answered last.
    gateway: &'static str,
    /// Whether there was an accident since the site last had all its redundancy.
    is_disturbed: bool,
    /// The members that are paused, or cut off from all others.
    unreachable: BTreeSet<&'static str>,
    /// The node with damage that no scrub has seen yet.
    damaged: Option<&'static str>,
    /// The node that cannot write its Raft log.
    without_system_disk: Option<&'static str>,
    /// Kills a member during the next act.
    killer: Option<(&'static str, JoinHandle<()>)>,
    pairing_token: String,
    /// The bytes that hosts have written and that compression does not shrink.
    plain_bytes: u64,
    forecast: Option<predictions::Forecast>,
    login: Option<lasting::Login>,
    database: Option<database::Database>,
    noted: Option<times::NotedTime>,
    /// Whether the next accident strikes before the site has recovered.
    strikes_at_once: bool,
    has_had_outage: bool,
    pipe: Option<pipes::Pipe>,
    /// Whether the backup still has all settings.
    is_backup_current: bool,
}

/// The error is a violation that ends the walk.
type Checked<T = ()> = Result<T, Violation>;

/// Runs a walk, and audits the site at its end.
pub fn run(task: &Task, world: World<'_>) -> Report {
    let site = Site::new(world, task.deadline, &task.acts);
    let is_one_node_encrypted = site.layout.is_encrypted("a") != site.layout.is_encrypted("b");
    let mut walk = Walk {
        site,
        model: Model::default(),
        view: View::default(),
        causes: Causes { is_one_node_encrypted, ..Causes::default() },
        report: Report::default(),
        deadline: task.deadline,
        began: Instant::now(),
        gateway: "a",
        is_disturbed: false,
        unreachable: BTreeSet::new(),
        damaged: None,
        without_system_disk: None,
        killer: None,
        pairing_token: String::new(),
        plain_bytes: 0,
        forecast: None,
        login: None,
        database: None,
        noted: None,
        strikes_at_once: false,
        has_had_outage: false,
        pipe: None,
        is_backup_current: false,
    };
    let result = walk.perform_all(&task.acts, task.until.as_deref());
    walk.finish(result.err())
}

impl Walk {
    fn perform_all(&mut self, acts: &[Act], until: Option<&str>) -> Checked {
        self.site.install(acts)?;
        self.restore_redundancy()?;
        for act in acts.iter().chain([&Act::new("audit")]) {
            let outcome = self.perform(act)?.outcome;
            self.report.outcomes.push(outcome);
            if until.is_some_and(|signature| self.report.finding(signature).is_some()) {
                break;
            }
        }
        Ok(())
    }

    fn perform(&mut self, act: &Act) -> Checked<Answer> {
        check_interrupt().expect("interrupted");
        self.trace(&format!("{}: {act}", self.report.outcomes.len()));
        let answer = match act.words[0].as_str() {
            _ if act.cluster() == Cluster::Far
                && !self.site.is_on("far")
                && self.dying_node(act).is_none() =>
            {
                Outcome::Inapplicable.into()
            }
            "gemel" => self.command(act)?,
            word => self.perform_other(word, act)?.into(),
        };
        if answer.outcome != Outcome::Accepted {
            self.trace(&format!(
                "    {:?} {} {} {}",
                answer.outcome, answer.status, answer.code, answer.text
            ));
        }
        self.report.counts.add_act(act.verb(), answer.outcome);
        Ok(answer)
    }

    fn perform_other(&mut self, word: &str, act: &Act) -> Checked<Outcome> {
        match word {
            "with" => {}
            "write" => return self.write(act),
            "read" => return self.read(act),
            "copy" => return self.copy(act),
            "login" => return Ok(self.log_in(act)),
            "at-once" => self.strikes_at_once = true,
            "note-point" => return self.note_point(act),
            "elapse" => return self.elapse(humantime::parse_duration(act.argument(0)).unwrap()),
            "together" => return self.run_together(act),
            "begin-import" | "begin-export" => return self.begin_pipe(act),
            "end-pipe" | "break-pipe" => return self.end_pipe(word == "break-pipe"),
            "slow-disks" => return Ok(self.slow_disks()),
            "force" => return self.force_primary(act),
            "note-backup" => self.note_backup()?,
            "restore-cluster" => return self.restore_cluster(act),
            "note-time" => self.note_time()?,
            "start-database" => return self.start_database(),
            "stop-database" => return self.stop_database(),
            "knock" => return self.knock(act),
            "wait" => {
                thread::sleep(humantime::parse_duration(act.argument(0)).unwrap());
                self.refresh()?;
            }
            "follow-advice" => return self.follow_advice(true),
            "settle" => self.settle()?,
            "audit" => self.audit()?,
            "pass" | "clock-error" => {
                let seconds = humantime::parse_duration(act.argument(0)).unwrap().as_secs() as i64;
                self.is_backup_current = false;
                for step in [seconds].into_iter().chain((word == "clock-error").then_some(-seconds)) {
                    self.site.programs.advance(step, self.site.members.contains_key("far"));
                    self.refresh()?;
                }
            }
            _ => return self.accident(act),
        }
        Ok(Outcome::Accepted)
    }

    /// Repeats `attempt` until it has no objection. At the deadline, its objection ends the walk.
    fn eventually<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self, Duration) -> Checked<Checked<T>>,
    ) -> Checked<T> {
        let (began, mut last) = (Instant::now(), String::new());
        loop {
            check_interrupt().expect("interrupted");
            self.site.restart_ended();
            let waited = began.elapsed();
            match attempt(self, waited)? {
                Err(objection) if waited < self.deadline => {
                    if objection.signature != last {
                        self.trace(&format!("    waiting: {}: {}", objection.signature, objection.detail));
                        last = objection.signature;
                    }
                    thread::sleep((Duration::from_millis(250) + waited / 3).min(Duration::from_secs(4)));
                }
                result => return result,
            }
        }
    }

    fn record(&mut self, violations: impl IntoIterator<Item = Violation>) {
        for Violation { signature, detail } in violations {
            if self.report.finding(&signature).is_none() {
                self.trace(&format!("    VIOLATION {signature}: {detail}"));
                self.report.findings.push(Finding {
                    signature,
                    detail,
                    act_index: self.report.outcomes.len(),
                });
            }
        }
    }

    fn trace(&mut self, line: &str) {
        self.report.log += &format!("{:6.1} {line}\n", self.began.elapsed().as_secs_f64());
    }

    fn finish(mut self, last: Option<Violation>) -> Report {
        self.end_database();
        self.await_kill();
        self.record(last);
        for name in self.site.names() {
            let log = self.site.log(name);
            let panic = log
                .split_once("panicked at ")
                .map(|(_, rest)| Vec::from_iter(rest.lines().take(2)).join(" "));
            self.record(panic.map(|place| Violation::new("progress/panic", format!("{name}: {place}"))));
            self.report.log += &format!("== log of {name}\n{log}");
        }
        self.report.log += &format!("== last status\n{}\n{}\n", self.view.status[0], self.view.status[1]);
        self.report.trace = self.site.programs.simulator().map_or(0, |simulator| simulator.trace());
        self.report.counts.add_walk(self.began.elapsed(), &self.report.findings);
        self.report
    }
}
