//! The records of work that outlasts its command: deferred deletions, rollbacks, migrations, changes of redundancy and the
//! rotation of the CA. Each kind has its own module. This one also keeps the cursors of single volumes' rollbacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::authority::AuthorityState;
use super::deferred::Retained;
use super::group::Groups;
use super::job::{JobId, Pace};
use super::migration::Migration;
use super::volume::Watermark;
use super::{ControlState, Outcome, Rejection, is_zero};
use crate::name::NodeName;
use gemel_base::units::VolumeId;

/// The work in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Work {
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) groups: Groups,
    /// Deleted volumes that are not kept for a day.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) purged: BTreeSet<VolumeId>,
    /// The IDs of deleted snapshots. Unlike a version, an ID does not recur in a volume that is restored empty.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) snapshots: BTreeMap<VolumeId, BTreeSet<u64>>,
    /// The marker and the cursor of each volume's last long rollback. Discarding acknowledged writes removes the entry.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) rollbacks: BTreeMap<VolumeId, (Watermark, u64)>,
    /// Deleted volumes whose snapshots can still be listed and cloned.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) retained: BTreeMap<VolumeId, Retained>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) migrations: BTreeMap<VolumeId, Migration>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) former_replicas: BTreeMap<VolumeId, (NodeName, u32)>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) authority: AuthorityState,
    /// At most one for each kind and subject.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) paces: Vec<(JobId, Pace)>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) third_site: super::third_site::ThirdSite,
    /// By a rising number.
    #[serde(skip_serializing_if = "is_zero", with = "super::shared_records")]
    pub(super) rosters: BTreeMap<u64, std::sync::Arc<super::roster::Roster>>,
}

impl ControlState {
    /// The marker and the cursor of a volume's last long rollback, which may have ended.
    pub fn saved_rollback(&self, volume: VolumeId) -> Option<(Watermark, u64)> {
        self.work.rollbacks.get(&volume).copied()
    }

    pub(super) fn save_rollback(
        &mut self,
        volume: VolumeId,
        expected_epoch: u32,
        position: (Watermark, u64),
    ) -> Result<Outcome, Rejection> {
        self.volume_by_id(volume).ok_or(Rejection::NoSuchVolumeId(volume))?.check_epoch(expected_epoch)?;
        Ok(Outcome::of(self.work.rollbacks.insert(volume, position) != Some(position)))
    }
}
