//! The part of the state that a backup keeps. It is everything but what this module names: what the members and pools report
//! again, and work whose consent or progress may be outdated by the time of a restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::format::Format;
use super::node::{KeyFingerprint, Node};
use super::replication::{ReplicationRole, SourceState};
use super::volume::{Redundancy, VolumeRecord};
use super::{ControlState, Rejection};
use crate::name::NodeName;

impl ControlState {
    /// What a backup keeps of this state, in the newest format.
    #[must_use]
    pub fn for_backup(&self) -> Self {
        let mut kept = Self { format: Format::default(), applied_index: 1, ..self.clone() };
        for node in kept.nodes.values_mut() {
            let (portal_group_tag, description) = (node.portal_group_tag, node.description.clone());
            *node = Node { portal_group_tag, description, ..Node::default() };
        }
        // Restored members have new keys.
        for description in kept.nodes.values_mut().map(|node| &mut node.description).chain(&mut kept.witness)
        {
            description.key = KeyFingerprint::default();
        }
        kept.volumes.values_mut().map(Arc::make_mut).for_each(VolumeRecord::keep_for_backup);
        (kept.tombstones, kept.former_chap, kept.scopes.claims) = Default::default();
        (kept.remotes.invitations, kept.remotes.identity_generation) = Default::default();
        (kept.work.groups, kept.work.authority, kept.work.paces) = Default::default();
        kept.work.third_site.switches.clear();
        kept
    }

    /// Prepares the state of a backup for a cluster with these nodes. One of them may have replaced a removed node since. The
    /// pools may have survived, and may hold any of the volumes as well as later ones.
    ///
    /// # Errors
    /// [`Rejection`] if there would be too many nodes.
    pub fn restored(mut self, nodes: impl IntoIterator<Item = NodeName>) -> Result<Self, Rejection> {
        for name in nodes {
            self.add_node(name)?;
        }
        for record in self.volumes.values_mut().map(Arc::make_mut) {
            record.recovery = Some(BTreeMap::new());
            if record.redundancy == Redundancy::Mirrored {
                record.in_sync = self.nodes.keys().cloned().collect();
            }
        }
        self.last_volume_id = self.last_volume_id.saturating_add(IDS_SKIPPED_BY_RESTORE);
        Ok(self)
    }
}

impl VolumeRecord {
    fn keep_for_backup(&mut self) {
        // A recovery finds the history and the origin in the pools.
        (self.epoch, self.epoch_starts, self.forks, self.watermark, self.origin) = Default::default();
        (self.began_by, self.reason, self.started_in, self.proposer_life, self.recovery) = Default::default();
        (self.import, self.detach, self.rollback, self.migration, self.former_replica) = Default::default();
        // The pools may have data that was written since.
        (self.reservations, self.is_formatting, self.was_shrunk) = Default::default();
        let Some(replication) = &mut self.replication else { return };
        replication.revision = 1;
        match &mut replication.role {
            // A restored volume may be empty, and must not become the remote's newest recovery point unasked.
            ReplicationRole::Source(source) => {
                *source = SourceState { is_paused: true, ..SourceState::default() }
            }
            ReplicationRole::Replica(replica) => replica.progress = None,
            ReplicationRole::Promoting(_) | ReplicationRole::Promoted => {}
        }
    }
}

/// More volumes than a site creates after its last backup, so their WWIDs are never reused, even if their pools are
/// lost.
const IDS_SKIPPED_BY_RESTORE: u32 = 100_000;
