//! What happens to machines, links and disks.
//!
//! An accident waits until the site has recovered from the last one, so no mirrored data may ever be lost. Only a power failure
//! strikes at any time, and after `at-once` an accident that destroys nothing.

use std::{fs, thread};

use rustix::process::Signal;

use super::{Checked, Walk};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::{Violation, progress, truth};
use crate::site::damage;
use crate::view::Volume;
use crate::view::{Cluster, Fields};

impl Walk {
    pub(super) fn accident(&mut self, act: &Act) -> Checked<Outcome> {
        let verb = act.verb();
        if verb == "end-faults" {
            self.check_forecast()?;
        }
        if verb == "power-failure" {
            self.is_disturbed = true;
            ["a", "b", "w"].iter().for_each(|name| self.site.signal(name, Signal::KILL));
            ["a", "b", "w"].iter().try_for_each(|name| self.stop(name, None))?;
            if let Some(simulator) = self.site.programs.simulator() {
                ["a", "b", "w"].iter().for_each(|name| simulator.cut_power(name));
            }
        }
        if verb == "power-failure" || verb == "end-faults" {
            self.end_faults();
            return self.refresh().map(|()| Outcome::Accepted);
        }
        let Some(name) = self.site.names().into_iter().find(|name| *name == act.argument(0)) else {
            return Ok(Outcome::Inapplicable);
        };
        if verb == "fail-system-disk" && self.site.programs.simulator().is_none() {
            return Ok(Outcome::Inapplicable);
        }
        let is_outage = matches!(verb.as_str(), "kill" | "stop" | "pause" | "cut");
        if std::mem::take(&mut self.strikes_at_once) && is_outage && self.damaged.is_none() {
            self.end_faults();
            // Two members have to answer, or there is no view.
            self.wait_for(|walk| progress::missing_members(&walk.view))?;
        } else {
            self.restore_redundancy()?;
            match (name, act.argument(1)) {
                _ if !is_outage => {}
                ("w", "") => self.forecast("witness")?,
                ("a" | "b", "") => self.forecast(&format!("node:{name}"))?,
                ("a", "b") => self.forecast("link")?,
                _ => {}
            }
        }
        let destroys_copy = verb == "lose-disks" || act.has("rows") || act.has("map");
        let may_lack_mirror = |volume: &Volume| {
            volume.is_only_on(name) || volume.is_deleted() && self.causes.migrating.contains(volume.wwid())
        };
        if destroys_copy && self.view.volumes.values().any(may_lack_mirror) {
            return Ok(Outcome::Inapplicable);
        }
        self.is_disturbed = true;
        match (verb.as_str(), act.argument(1)) {
            ("kill", "") => self.stop(name, Some(Signal::KILL))?,
            ("kill", delay) => {
                let (process, delay) =
                    (self.site.member(name).process.take(), humantime::parse_duration(delay).unwrap());
                let killer = thread::spawn(move || {
                    thread::sleep(delay);
                    drop(process);
                });
                self.killer = Some((name, killer));
                return Ok(Outcome::Accepted);
            }
            ("stop", _) => self.stop(name, Some(Signal::TERM))?,
            ("pause", _) => {
                self.site.signal(name, Signal::STOP);
                self.unreachable.insert(name);
            }
            ("cut", other) => self.cut(name, other),
            ("damage", kind) => return self.damage(name, kind, act.argument(2).parse().unwrap()),
            ("misconfigure", mistake) => self.misconfigure(name, mistake)?,
            ("fill-file-system", _) => self.fill_file_system(true),
            ("fail-system-disk", _) => self.fail_system_disk(name),
            ("lose-disks", _) => self.lose_disks(name)?,
            ("replace", way) => self.replace(name, way == "after-removal")?,
            _ => panic!("{act} is no act"),
        }
        let is_out =
            name != "far" && (!self.site.is_on(name) || self.unreachable.contains(name) || verb == "cut");
        // An alert is sent only after half a minute, so a walk waits for those of its first outage alone.
        let awaits_alerts = is_out && !std::mem::replace(&mut self.has_had_outage, true);
        self.eventually(|walk, _| {
            walk.refresh()?;
            let undelivered = walk.undelivered_alerts().pop().filter(|_| awaits_alerts);
            let objection = truth::check_degraded(&walk.view).filter(|_| is_out).or(undelivered);
            Ok(objection.map_or(Ok(Outcome::Accepted), Err))
        })
    }

    /// Switches everything on, and reconnects it. Does not wait for the recovery.
    pub(super) fn end_faults(&mut self) {
        self.forecast = None;
        self.fill_file_system(false);
        self.site.programs.simulator().inspect(|simulator| simulator.set_slow(&[]));
        self.await_kill();
        if let Some((node, simulator)) = self.without_system_disk.take().zip(self.site.programs.simulator()) {
            simulator.set_failed(&[]);
            self.site.stop(node, Some(Signal::KILL));
        }
        self.site.links.iter().for_each(|link| link.set_cut(false));
        for name in std::mem::take(&mut self.unreachable) {
            self.site.signal(name, Signal::CONT);
        }
        for name in self.site.names() {
            if !self.site.is_on(name) {
                self.site.start(name);
            }
        }
    }

    /// `slow-disks` makes long work last through the next acts.
    pub(super) fn slow_disks(&mut self) -> Outcome {
        let Some(simulator) = self.site.programs.simulator() else { return Outcome::Inapplicable };
        simulator.set_slow(&["a", "b"].map(|node| self.site.members[node].disks.clone()).concat());
        Outcome::Accepted
    }

    fn fill_file_system(&mut self, is_full: bool) {
        let Some(file_system) = &self.site.file_system else { return };
        file_system.set_full(is_full);
        self.causes.is_file_system_full = is_full;
    }

    /// The node notices it at the next change of the control state. It is restarted when the fault ends.
    fn fail_system_disk(&mut self, node: &'static str) {
        let files = fs::read_dir(self.site.programs.path(&format!("{node}/state/quorum"))).unwrap();
        let files = Vec::from_iter(files.map(|entry| entry.unwrap().path().display().to_string()));
        self.site.programs.simulator().unwrap().set_failed(&files);
        self.without_system_disk = Some(node);
        self.unreachable.insert(node);
        let room = format!("node room w room-{}", self.report.outcomes.len());
        self.site.gemel(self.nodes(Cluster::Pair)[0], &room);
    }

    pub(super) fn await_kill(&mut self) {
        if let Some((_, killer)) = self.killer.take() {
            killer.join().unwrap();
        }
    }

    pub(super) fn stop(&mut self, name: &str, signal: Option<Signal>) -> Checked {
        self.site.stop(name, signal).then_some(()).ok_or_else(|| Violation::new("progress/shutdown", name))
    }

    /// The paths of the disks that a tier of a node's pool uses.
    pub(super) fn disks(&self, node: &str, tier: &str) -> Vec<String> {
        let disks = self
            .view
            .pool(node)
            .list("disks")
            .iter()
            .filter(|disk| disk["state"] == "ok" && disk["tier"] == tier);
        disks.map(|disk| disk.text("path").to_owned()).collect()
    }

    /// Cuts the links to `other`, or all links in the cluster if that is empty.
    fn cut(&mut self, name: &'static str, other: &str) {
        for link in self.site.links.iter().filter(|link| link.ends.contains(&name)) {
            link.set_cut(if other.is_empty() {
                link.ends.contains(&"far") == (name == "far")
            } else {
                link.ends.contains(&other)
            });
        }
        if other.is_empty() && name != "far" {
            self.unreachable.insert(name);
        }
    }

    fn damage(&mut self, node: &'static str, kind: &str, choice: usize) -> Checked<Outcome> {
        if kind == "map" {
            // So little data reaches the map's tables only at a shutdown.
            self.stop(node, Some(Signal::TERM))?;
            self.restore_redundancy()?;
        }
        self.site.signal(node, Signal::STOP);
        let is_damaged = damage::inflict(kind, &self.disks(node, "capacity"), choice);
        self.site.signal(node, Signal::CONT);
        (self.damaged, self.is_disturbed) = (is_damaged.then_some(node), true);
        Ok(if is_damaged { Outcome::Accepted } else { Outcome::Inapplicable })
    }

    fn misconfigure(&mut self, node: &str, mistake: &str) -> Checked {
        self.stop(node, Some(Signal::TERM))?;
        mistake.clone_into(&mut self.site.member(node).mistake);
        self.causes.misconfigured.remove(node);
        self.causes.misconfigured.extend((mistake != "nothing").then(|| node.to_owned()));
        self.restore_redundancy()
    }

    /// disks.md, Two failed disks in one node.
    fn lose_disks(&mut self, node: &str) -> Checked {
        let (disks, fast_disks) = (self.disks(node, "capacity"), self.disks(node, "fast"));
        let parity = self.view.pool(node).number("parity") as usize;
        self.hand_over(node)?;
        disks[..=parity].iter().for_each(|disk| self.site.blank(disk));
        let member = self.site.member(node);
        (member.disks, member.fast_disks) = (disks, fast_disks);
        self.site.start(node);
        Ok(())
    }

    /// install.md, When a machine is lost.
    fn replace(&mut self, name: &'static str, is_removed_first: bool) -> Checked {
        let disks = self.disks(name, "capacity").len();
        self.is_backup_current = false;
        self.hand_over(name)?;
        let local = self.view.volumes.values().filter(|volume| volume.is_only_on(name));
        let local = Vec::from_iter(local.map(|volume| volume.wwid().to_owned()));
        // A node with the only copy of a volume is not removed.
        let is_removed_first = is_removed_first && local.is_empty();
        self.causes.lost.extend(local);
        self.causes.misconfigured.remove(name);
        let gemel = self.site.gemel_at(self.gateway);
        if is_removed_first {
            self.site.insist(&format!("{gemel} cluster remove {name}"))?;
        }
        let created = self.site.insist(&format!("{gemel} --json cluster token {name}"))?;
        self.site.join(name, created.text("token"), disks)?;
        self.site.insist(&format!("{gemel} node replace {name}")).map(drop)
    }

    /// Kills a member whose disks are about to be destroyed. An overloaded machine may have made it run solo just before, so it
    /// comes back for another attempt if the other node cannot serve everything.
    fn hand_over(&mut self, name: &str) -> Checked {
        self.stop(name, Some(Signal::KILL))?;
        let mut attempts = 1;
        self.eventually(|walk, waited| {
            if waited.as_secs() > 20 * attempts {
                attempts += 1;
                walk.restore_redundancy()?;
                walk.is_disturbed = true;
                walk.stop(name, Some(Signal::KILL))?;
            }
            walk.refresh()?;
            let mut mirrored = walk
                .view
                .of(Cluster::Pair)
                .filter(|volume| volume.facts["mirrored"] == true && !volume.is_deleted());
            let left =
                mirrored.find(|volume| volume.facts["primary"] == name || volume.facts["state"] == "offline");
            Ok(left.map_or(Ok(()), |volume| Err(Violation::new("progress/failover", volume.name()))))
        })
    }
}
