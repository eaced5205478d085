//! Turns local volumes into mirrored ones, and back.
//!
//! A clone needs its origin in the same pool, so a *family* changes as a whole: a volume without an origin, and all that descend
//! from it. The change begins an epoch in which the primary is the only in-sync node. That fences every earlier proposal.
//!
//! Invariant: a volume is not mirrored again before the other node has freed its former replica.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::volume::{Redundancy, Transition, VolumeRecord};
use super::{Category, Command, ControlState, Rejection};
use gemel_base::units::VolumeId;
use gemel_message::message;

/// A change of the nodes that store a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RedundancyCommand {
    /// Changes a family.
    Set {
        /// Its volumes, each with the epoch in which the sender has seen it served.
        epochs: Vec<(VolumeId, u32)>,
        /// What they become.
        redundancy: Redundancy,
    },
    /// A node has freed its former replica.
    Freed {
        volume: VolumeId,
        /// The epoch in which it became local.
        epoch: u32,
    },
}

impl From<RedundancyCommand> for Command {
    fn from(command: RedundancyCommand) -> Self {
        Self::Redundancy(command)
    }
}

impl ControlState {
    /// The family of a volume, origins first. It includes deleted volumes that are still kept.
    pub fn family(&self, record: &VolumeRecord) -> Vec<&VolumeRecord> {
        let root = self.root_of(record).id;
        self.volumes().filter(|other| self.root_of(other).id == root).collect()
    }

    /// The most distant ancestor of a volume, or itself.
    pub(super) fn root_of<'a>(&'a self, record: &'a VolumeRecord) -> &'a VolumeRecord {
        let parent = |clone: &&VolumeRecord| self.volume_by_id(clone.origin.as_ref()?.volume);
        std::iter::successors(Some(record), parent).last().unwrap_or(record)
    }

    /// Returns whether anything has changed.
    pub(super) fn change_redundancy(&mut self, command: RedundancyCommand) -> Result<bool, Rejection> {
        match command {
            RedundancyCommand::Set { epochs, redundancy } => {
                let (mut next, changed) =
                    (self.clone(), self.check_family(&epochs.into_iter().collect(), redundancy)?);
                changed.iter().try_for_each(|id| next.set_redundancy(*id, redundancy))?;
                *self = next;
                Ok(!changed.is_empty())
            }
            RedundancyCommand::Freed { volume, epoch } => {
                let freed = self.change_volume(volume, |record| {
                    record.former_replica.take_if(|(_, since)| *since == epoch)
                });
                Ok(freed.flatten().is_some())
            }
        }
    }

    /// Returns the volumes that have to change.
    fn check_family(
        &self,
        epochs: &BTreeMap<VolumeId, u32>,
        wanted: Redundancy,
    ) -> Result<Vec<VolumeId>, Rejection> {
        let Some(id) = epochs.keys().next() else { return Ok(Vec::new()) };
        let first = self.volume_by_id(*id).ok_or(Rejection::NoSuchVolumeId(*id))?;
        if wanted == Redundancy::Mirrored && self.nodes.len() != 2 {
            return Err(Rejection::NeedsTwoNodes { node_count: self.nodes.len() });
        }
        let mut family = self.family(first);
        family.retain(|record| record.redundancy != wanted);
        for record in &family {
            let volume = &record.name;
            record.check_epoch(epochs.get(&record.id).copied().unwrap_or(u32::MAX))?;
            self.check_act(record, super::Act::Remirror)?;
            // Two nodes could copy different states of the source, and nothing would compare them.
            let migration = record.migration.as_ref();
            if wanted == Redundancy::Mirrored
                && migration.is_some_and(|migration| migration.is_active() && migration.accepts_changes)
            {
                return Err(Category::Conflict.because(message!("migration-not-finished", volume)));
            }
            if record.primary != first.primary {
                let split = message!("mirror-family-split", volume, other = first.name, node = first.primary);
                return Err(Category::Conflict.because(split));
            }
            if let Some((node, _)) = &record.former_replica {
                return Err(Category::Conflict.because(message!(
                    "mirror-former-copy-not-freed",
                    volume,
                    node
                )));
            }
        }
        Ok(family.iter().map(|record| record.id).collect())
    }

    pub(super) fn set_redundancy(&mut self, id: VolumeId, redundancy: Redundancy) -> Result<(), Rejection> {
        let primary = self.volume_by_id_mut(id)?.primary.clone();
        let other = self.nodes.keys().find(|node| **node != primary).cloned();
        let record = self.volume_by_id_mut(id)?;
        let in_sync = BTreeSet::from([primary.clone()]);
        let epoch = record.begin(Transition::Restart, primary, in_sync, record.latest_start())?;
        (record.redundancy, record.home, record.proposer_life) = (redundancy, None, 0);
        record.reason = super::reason::REDUNDANCY_CHANGED.to_owned();
        record.revision = record.revision.saturating_add(CONVERSION_REVISIONS);
        if let Some(other) = other.filter(|_| redundancy == Redundancy::Local) {
            record.unlinked(&other);
            record.migration.as_mut().and_then(|migration| migration.positions.remove(&other));
            record.former_replica = Some((other, epoch));
        }
        Ok(())
    }
}

/// What a change adds to a label's revision: more than resizing and renaming do between two backups, and far less than a promotion.
pub(super) const CONVERSION_REVISIONS: u32 = 1 << 8;
