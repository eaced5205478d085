//! Reads the volumes of a group rollback whose outcome is unknown: all are rolled back, or none.

use super::{Checked, Walk};
use crate::act::Act;
use crate::contents::Contents;
use crate::model::Outcome;
use crate::oracles::{Violation, data};
use crate::view::{Cluster, Volume};

impl Walk {
    /// Each volume with its contents without and with the rollback. Call this before the model follows the act.
    pub(super) fn members_in_doubt(&self, act: &Act, outcome: Outcome) -> Vec<(Volume, [Contents; 2])> {
        let mut members = vec![];
        if outcome == Outcome::Unknown && act.verb() == "snapshot rollback" {
            let targets = self.model.group_sources(act, &self.view);
            for volume in self.view.group_of(act) {
                let (old, new) = (self.model.contents(Some(volume), ""), targets[volume.name()].clone());
                if new.is_known() && !volume.is_replica() && !self.causes.lost.contains(volume.wwid()) {
                    members.push((volume.clone(), [old, new]));
                }
            }
        }
        members
    }

    pub(super) fn check_all_or_none(&mut self, members: &[(Volume, [Contents; 2])]) -> Checked {
        if members.len() < 2 {
            return Ok(());
        }
        self.restore_redundancy()?;
        self.wait_for(|walk| {
            let is_running = walk.view.has_alert(Cluster::Pair, "group-rollback");
            Vec::from_iter(is_running.then(|| Violation::new("progress/group-rollback", members[0].0.name())))
        })?;
        let mut read = vec![];
        for (volume, states) in members {
            let node = self.nodes(volume.cluster)[0];
            read.push((volume.name(), states, self.read_through(node, volume)?));
        }
        self.report.counts.add_check("groups in doubt");
        data::check_group(&read)
    }
}
