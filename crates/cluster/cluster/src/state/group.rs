//! Rolling back and cloning several volumes, all or none.
//!
//! A group rollback is a two-phase commit with the control state as its coordinator. While it is recorded, hosts can neither
//! read nor write its volumes. Each primary first checks that it can roll back. The last such report commits the rollback;
//! until then any node may cancel it. Each volume's primary, whichever node that is by then, rolls it back, and the last report
//! ends the record. A configuration backup leaves it out: repeated later, it would discard what hosts have written since.
//!
//! The clones of a group are one batch of commands. A *hold* keeps the origins' snapshots on both nodes until that batch, which
//! fails if the hold has expired.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gemel_message::{Message, message};
use serde::{Deserialize, Serialize};

use super::volume::{VolumeRecord, Watermark};
use super::{Category, Command, ControlState, Rejection};
use crate::name::NodeName;
use gemel_base::units::VolumeId;
use gemel_volume::snapshot::SnapshotRecord;

/// The operations on groups, each by a random number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Groups {
    rollbacks: BTreeMap<u64, GroupRollback>,
    /// The last rollbacks, for the calls that wait for them.
    ended: VecDeque<(u64, Ending)>,
    holds: BTreeMap<u64, BTreeSet<VolumeId>>,
}

/// A rollback in progress. Its number is also the ID of the snapshots of the previous contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupRollback {
    /// What was asked for.
    pub plan: RollbackPlan,
    /// The current phase.
    pub phase: Phase,
    /// The volumes that have not completed that phase. Never empty.
    pub waiting: BTreeSet<VolumeId>,
}

/// What a group rollback does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RollbackPlan {
    /// The snapshot or recovery point of each volume.
    pub targets: BTreeMap<VolumeId, Watermark>,
    /// Their name, for messages.
    pub target_name: String,
    /// The name of the snapshots of the previous contents.
    pub undo_name: String,
    /// Whether those are deleted at the end.
    pub discard: bool,
}

/// The phase of a group rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// No volume has changed.
    Preparing,
    /// All volumes will be rolled back.
    Committed,
}

/// How a group rollback has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// All volumes were rolled back.
    Done,
    /// None was, for this reason.
    Cancelled(#[serde(with = "stored_reason")] Message),
    /// An administrator gave it up, or the record was older than a pool.
    Abandoned,
}

/// A step of the operation with the given number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum GroupCommand {
    Begin(u64, RollbackPlan),
    /// These volumes have completed a phase, each in this epoch. A report from an earlier epoch is ignored, because the
    /// next primary may be repeating the work.
    Report(u64, Phase, BTreeMap<VolumeId, u32>),
    /// Ends a rollback for this reason, unless it is committed.
    Cancel(u64, #[serde(with = "stored_reason")] Message),
    /// Ends a rollback wherever it is.
    Abandon(u64),
    /// Keeps the snapshots and recovery points of these volumes.
    Hold(u64, BTreeSet<VolumeId>),
    /// Ends a hold, which must exist.
    Release(u64),
}

impl GroupCommand {
    /// As a command of the control state.
    pub fn into_command(self) -> Command {
        Command::Group(self)
    }
}

impl GroupRollback {
    /// The volumes for which a node has to carry out the current phase.
    pub fn due_on<'a>(
        &'a self,
        state: &'a ControlState,
        node: &'a NodeName,
    ) -> impl Iterator<Item = &'a VolumeRecord> {
        self.waiting
            .iter()
            .filter_map(|id| state.volume_by_id(*id))
            .filter(move |record| record.primary == *node)
    }
}

impl ControlState {
    /// The group rollbacks in progress.
    pub fn group_rollbacks(&self) -> &BTreeMap<u64, GroupRollback> {
        &self.work.groups.rollbacks
    }

    /// The number of the group rollback that a volume is part of.
    pub fn group_rollback_of(&self, volume: VolumeId) -> Option<u64> {
        self.group_rollbacks()
            .iter()
            .find(|(_, rollback)| rollback.plan.targets.contains_key(&volume))
            .map(|(id, _)| *id)
    }

    /// How a recent group rollback has ended.
    pub fn ending_of(&self, rollback: u64) -> Option<&Ending> {
        self.work.groups.ended.iter().find(|(id, _)| *id == rollback).map(|(_, ending)| ending)
    }

    /// The numbers of the holds.
    pub fn holds(&self) -> impl Iterator<Item = u64> {
        self.work.groups.holds.keys().copied()
    }

    /// Whether any snapshot or recovery point of a volume may be about to get a clone.
    pub fn is_being_cloned(&self, volume: VolumeId) -> bool {
        self.work.groups.holds.values().any(|held| held.contains(&volume))
    }

    /// Returns whether anything has changed.
    pub(super) fn change_groups(&mut self, command: GroupCommand) -> Result<bool, Rejection> {
        Ok(match command {
            GroupCommand::Begin(id, plan) => {
                self.check_plan(id, &plan)?;
                let waiting = plan.targets.keys().copied().collect();
                self.work
                    .groups
                    .rollbacks
                    .insert(id, GroupRollback { plan, phase: Phase::Preparing, waiting });
                true
            }
            GroupCommand::Report(id, phase, mut epochs) => {
                epochs.retain(|volume, epoch| {
                    self.volume_by_id(*volume).is_some_and(|record| record.epoch == *epoch)
                });
                let rollback =
                    self.work.groups.rollbacks.get_mut(&id).filter(|rollback| rollback.phase == phase);
                let count = rollback.map_or(0, |rollback| {
                    epochs.keys().filter(|volume| rollback.waiting.remove(*volume)).count()
                });
                self.advance_rollback(id);
                count > 0
            }
            GroupCommand::Cancel(id, reason) => {
                self.group_rollbacks().get(&id).is_some_and(|rollback| rollback.phase == Phase::Preparing)
                    && self.end_rollback(id, Ending::Cancelled(shortened(reason)))
            }
            GroupCommand::Abandon(id) => self.end_rollback(id, Ending::Abandoned),
            GroupCommand::Hold(id, volumes) => {
                let holds = &mut self.work.groups.holds;
                if holds.len() >= MAX_HOLDS || holds.contains_key(&id) {
                    return Err(Category::Conflict.because(message!("group-too-many-calls")));
                }
                holds.insert(id, volumes).is_none()
            }
            GroupCommand::Release(id) => {
                let held = self.work.groups.holds.remove(&id);
                held.map(|_| true)
                    .ok_or_else(|| Category::Conflict.because(message!("group-hold-expired")))?
            }
        })
    }

    /// The others go on without a volume that is purged.
    pub(super) fn leave_group_rollback(&mut self, volume: VolumeId) {
        let Some(id) = self.group_rollback_of(volume) else { return };
        self.work.groups.rollbacks.entry(id).and_modify(|rollback| {
            rollback.plan.targets.remove(&volume);
            rollback.waiting.remove(&volume);
        });
        self.advance_rollback(id);
    }

    /// A forced primary may lack what its predecessor has reported.
    pub(super) fn repeat_group_rollback(&mut self, volume: VolumeId) {
        for rollback in self
            .work
            .groups
            .rollbacks
            .values_mut()
            .filter(|rollback| rollback.plan.targets.contains_key(&volume))
        {
            rollback.waiting.insert(volume);
        }
    }

    /// In records that are older than a pool, the rollback may have ended long ago.
    pub(super) fn forget_group_rollback(&mut self, volume: VolumeId) {
        if let Some(id) = self.group_rollback_of(volume) {
            self.end_rollback(id, Ending::Abandoned);
        }
    }

    fn check_plan(&self, id: u64, plan: &RollbackPlan) -> Result<(), Rejection> {
        if id == 0 || self.group_rollbacks().contains_key(&id) || self.ending_of(id).is_some() {
            return Err(Category::Conflict.because(message!("group-too-many-calls")));
        }
        if plan.targets.is_empty()
            || !SnapshotRecord::is_name(&plan.undo_name)
            || !SnapshotRecord::is_name(&plan.target_name)
        {
            return Err(Rejection::BadSnapshotName);
        }
        plan.targets.keys().try_for_each(|id| {
            let record = self
                .volume_by_id(*id)
                .filter(|record| !record.is_deleted())
                .ok_or(Rejection::NoSuchVolumeId(*id))?;
            record.check_epoch(record.epoch)?;
            self.check_act(record, super::Act::RollBackGroup)
        })
    }

    fn advance_rollback(&mut self, id: u64) {
        let Some(rollback) =
            self.work.groups.rollbacks.get_mut(&id).filter(|rollback| rollback.waiting.is_empty())
        else {
            return;
        };
        let volumes: BTreeSet<VolumeId> = rollback.plan.targets.keys().copied().collect();
        if rollback.phase == Phase::Preparing && !volumes.is_empty() {
            (rollback.phase, rollback.waiting) = (Phase::Committed, volumes);
            return;
        }
        let discards = rollback.plan.discard;
        for volume in volumes.into_iter().filter(|_| discards) {
            self.change_volume(volume, |record| record.deleted_snapshots.insert(id));
        }
        self.end_rollback(id, Ending::Done);
    }

    /// Returns whether it was in progress.
    fn end_rollback(&mut self, id: u64, ending: Ending) -> bool {
        let Groups { rollbacks, ended, .. } = &mut self.work.groups;
        let was_running = rollbacks.remove(&id).is_some();
        if was_running {
            ended.push_front((id, ending));
            ended.truncate(MAX_ENDED);
        }
        was_running
    }
}

/// A reason that is too long to store keeps only the beginning of its text.
fn shortened(reason: Message) -> Message {
    match reason.char_indices().nth(MAX_REASON_CHARS) {
        Some((end, _)) => Message::plain(&reason[..end]),
        None => reason,
    }
}

/// A reason that is only text is stored as a string.
mod stored_reason {
    use gemel_message::Message;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Text(String),
        Whole(Message),
    }

    pub(super) fn serialize<S: Serializer>(reason: &Message, serializer: S) -> Result<S::Ok, S::Error> {
        if reason.id().is_empty() && reason.arguments().is_empty() {
            return serializer.serialize_str(reason.as_str());
        }
        reason.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Message, D::Error> {
        Ok(match Stored::deserialize(deserializer)? {
            Stored::Text(text) => Message::from_parts(text, String::new(), Vec::new()),
            Stored::Whole(reason) => reason,
        })
    }
}

const MAX_ENDED: usize = 64;
const MAX_HOLDS: usize = 256;
const MAX_REASON_CHARS: usize = 500;
