//! The runbook's ways out of two accidents at once. Each act brings about its own occasion.

use std::fs;

use rustix::process::Signal;

use super::{Checked, Walk};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::Violation;
use crate::view::{Cluster, Fields, Volume};

impl Walk {
    /// `force VOLUME NODE [snapshot]`: the node misses a write, the other one is lost, and the node is forced to serve. The
    /// volume must then be as it was before that write, also on the other node after its return (runbook.md, not-served).
    pub(super) fn force_primary(&mut self, act: &Act) -> Checked<Outcome> {
        self.settle()?;
        let is_fit = |volume: &Volume| volume.facts["mirrored"] == true && !volume.is_replica();
        let Some(volume) = self.usable(act).filter(is_fit) else { return Ok(Outcome::Inapplicable) };
        let (name, [stale, current]) = (volume.name(), nodes_from(act.argument(1)));
        let (contents, since_ms) = (self.model.of(&volume).current.clone(), self.site.now_ms());
        self.perform(&Act::new(&format!("kill {stale}")))?;
        if self.perform(&Act::new(&format!("write {name} 0 64K random")))?.outcome != Outcome::Accepted {
            return Ok(Outcome::Inapplicable);
        }
        if act.has("snapshot") {
            self.perform(&Act::new(&format!("gemel snapshot create {name}@forsaken")))?;
        }
        self.forecast = None;
        self.stop(current, Some(Signal::KILL))?;
        self.site.start(stale);
        let gemel = self.site.gemel_at(stale);
        self.site.insist(&format!("{gemel} force primary {name} --on {stale} --confirm {name}"))?;
        let known = self.view.volumes.get_mut(volume.wwid()).unwrap();
        known.snapshots.retain(|snapshot| snapshot.number("taken_ms") < since_ms);
        self.model.of(&volume).set(contents, self.site.now_ms());
        self.refresh()?;
        self.perform(&Act::new(&format!("read {name}")))?;
        self.end_faults();
        self.report.counts.add_check("forced primaries");
        Ok(Outcome::Accepted)
    }

    /// `note-backup`
    pub(super) fn note_backup(&mut self) -> Checked {
        self.settle()?;
        let _ = fs::remove_file(self.site.programs.path(BACKUP));
        self.site.insist(&format!("{} cluster backup {BACKUP}", self.site.gemel_at(self.gateway)))?;
        self.is_backup_current = true;
        Ok(())
    }

    /// `restore-cluster NODE`: all three members lose their system disks. The backup and the pools then give back every volume
    /// (install.md, Restoring from a backup).
    pub(super) fn restore_cluster(&mut self, act: &Act) -> Checked<Outcome> {
        if self.is_backup_current { self.settle() } else { self.note_backup() }?;
        if !self.causes.lost.is_empty() {
            return Ok(Outcome::Inapplicable);
        }
        for name in ["a", "b", "w"] {
            let disks = ["capacity", "fast"].map(|tier| self.disks(name, tier));
            self.stop(name, Some(Signal::KILL))?;
            let member = self.site.member(name);
            [member.disks, member.fast_disks] = disks;
        }
        // The targets of hosts get new names.
        (self.login, self.causes.has_single_path) = (None, false);
        (self.is_disturbed, self.is_backup_current) = (true, false);
        let [first, _] = nodes_from(act.argument(0));
        self.site.restore(BACKUP, first)?;
        self.eventually(|walk, _| {
            walk.site.gemel(first, "volume adopt");
            let status = walk.site.get(first, "/status").unwrap_or_default();
            let is_back = |volume: &Volume| {
                let mut all = status.list("volumes").iter();
                volume.is_deleted()
                    || all.any(|now| now["wwid"] == volume.wwid() && now["state"] == "in-sync")
            };
            let missing =
                walk.view.of(Cluster::Pair).find(|volume| !volume.is_auxiliary() && !is_back(volume));
            Ok(missing
                .map_or(Ok(()), |volume| Err(Violation::new("progress/restored-cluster", volume.name()))))
        })?;
        self.refresh()?;
        self.report.counts.add_check("restored clusters");
        Ok(Outcome::Accepted)
    }
}

/// Whether the pools record what a command changes, so that an older backup does not undo it.
pub(super) fn outlasts_backup(act: &Act) -> bool {
    let verbs = ["volume create", "volume clone", "volume resize", "volume export", "snapshot create"];
    verbs.contains(&act.verb().as_str()) && !act.has("--shrink")
}

fn nodes_from(first: &str) -> [&'static str; 2] {
    if first == "a" { ["a", "b"] } else { ["b", "a"] }
}

const BACKUP: &str = "cluster.backup";
