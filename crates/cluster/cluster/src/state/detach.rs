//! Making a clone independent of its origin.
//!
//! Each node first copies the inherited blocks in its own pool. Once both have done that within one epoch in which they
//! are in sync, they remove their links to the origin. The origin is released when both have.
//!
//! Invariant: no node removes its link, or creates the volume without one, while an in-sync node still inherits blocks.
//! A resync transfers only a volume's own blocks, so its target would lack them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::clone::Origin;
use super::job::{JobKind, Pace};
use super::volume::{Redundancy, VolumeRecord};
use super::{ControlState, Outcome, Rejection};
use crate::name::{NodeName, VolumeName};
use gemel_base::units::VolumeId;

/// The progress of making a clone independent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Detach {
    /// The nodes copy the inherited blocks.
    Copying {
        /// The epoch in which `done` was reported.
        epoch: u32,
        /// The nodes that have copied everything.
        done: BTreeSet<NodeName>,
    },
    /// The nodes remove their links.
    Unlinking {
        /// The nodes that may still have one.
        awaiting: BTreeSet<NodeName>,
    },
}

/// What a node has to do next to make a clone independent. It then reports the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DetachStep {
    /// Copy all inherited blocks of a complete replica, from the start.
    Copy {
        /// The current epoch. The copy counts only if it ends in the same one.
        epoch: u32,
    },
    /// Remove the link.
    Unlink,
}

impl Detach {
    pub(super) fn begun() -> Self {
        Self::Copying { epoch: 0, done: BTreeSet::new() }
    }
}

impl VolumeRecord {
    /// The step that is due on `node`. Copying waits while a mirrored volume is out of sync.
    pub fn detach_step(&self, node: &NodeName) -> Option<DetachStep> {
        match self.detach.as_ref().filter(|_| self.recovery.is_none())? {
            Detach::Copying { epoch, done } => {
                let is_done = *epoch == self.epoch && done.contains(node);
                let is_redundant = self.redundancy == Redundancy::Local || self.in_sync.len() == 2;
                let is_due = !is_done && is_redundant && self.in_sync.contains(node);
                is_due.then_some(DetachStep::Copy { epoch: self.epoch })
            }
            Detach::Unlinking { awaiting } => awaiting.contains(node).then_some(DetachStep::Unlink),
        }
    }

    /// The origin that a new replica must be linked to.
    pub fn inherited_origin(&self) -> Option<&Origin> {
        self.origin.as_ref().filter(|_| !matches!(self.detach, Some(Detach::Unlinking { .. })))
    }

    /// Whether a replica that still has a link must remove it before it takes part in the volume. This is so for a pool
    /// that has gone back in time: a resync from a replica without a link would not report unmapped inherited blocks.
    pub fn must_unlink_first(&self, is_exported: bool) -> bool {
        self.origin.is_none() || (!is_exported && self.inherited_origin().is_none())
    }

    /// Records that `node` has no link. The origin is released after the last node.
    pub(super) fn unlinked(&mut self, node: &NodeName) {
        if let Some(Detach::Unlinking { awaiting }) = &mut self.detach
            && awaiting.remove(node)
            && awaiting.is_empty()
        {
            (self.origin, self.detach) = (None, None);
        }
    }
}

impl ControlState {
    pub(super) fn set_detaching(&mut self, volume: &VolumeName, is_on: bool) -> Result<Outcome, Rejection> {
        let record = self.volume_mut(volume)?;
        match (&record.detach, is_on) {
            (None, true) if record.origin.is_some() => record.detach = Some(Detach::begun()),
            // Once links are being removed, there is no way back.
            (Some(Detach::Copying { .. }), false) => record.detach = None,
            _ => return Ok(Outcome::Unchanged),
        }
        let job = JobKind::Detach.of(record.id, 0);
        self.set_pace(job, Pace::default());
        // A clone that was made in an old format is not listed yet.
        self.list_clones_of_compressed();
        Ok(Outcome::Changed)
    }

    pub(super) fn report_detach(&mut self, id: VolumeId, node: NodeName, step: DetachStep) -> Outcome {
        let due = self.volume_by_id_mut(id).ok().filter(|record| record.detach_step(&node) == Some(step));
        let Some(record) = due else { return Outcome::Unchanged };
        match &mut record.detach {
            Some(Detach::Copying { epoch, done }) => {
                if std::mem::replace(epoch, record.epoch) != record.epoch {
                    done.clear();
                }
                done.insert(node);
                if *done == record.in_sync {
                    record.detach = Some(Detach::Unlinking { awaiting: record.in_sync.clone() });
                }
            }
            _ => record.unlinked(&node),
        }
        Outcome::Changed
    }
}
