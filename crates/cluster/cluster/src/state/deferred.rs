//! Deferred deletions: volumes and snapshots that are deleted, and are freed once no clone needs them. Since format 21.
//! Since format 22 also deleted volumes that are retained for their snapshots, and the cursors of rollbacks, whose rewriting is deferred.
//!
//! Invariant: no command purges a volume that is held for protected snapshots, or while such a volume or one that is not
//! deleted descends from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::volume::{VolumeRecord, Watermark};
use super::{Command, ControlState, Outcome, Rejection, VolumeKind, is_zero};
use crate::name::VolumeName;
use gemel_base::units::VolumeId;
use gemel_store_api::MAX_SNAPSHOTS;

/// The part of the state that describes deferred deletions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Deferred {
    /// Since format 22.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) groups: super::group::Groups,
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
    /// Since format 22.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) migrations: BTreeMap<VolumeId, super::migration::Migration>,
    /// Since format 22.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) former_replicas: BTreeMap<VolumeId, (crate::name::NodeName, u32)>,
    /// Since format 22.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) authority: super::authority::AuthorityState,
}

/// How long a deleted volume stays for its snapshots, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retained {
    /// The last date of their protection. The volume is held until its primary has found that elapsed, and clears this.
    pub protected_until_ms: Option<u64>,
    /// When the last scheduled one expires. The volume may be purged earlier, like any deleted one.
    pub expires_ms: Option<u64>,
}

/// A change of deferred work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DeferCommand {
    /// Deletes a volume although it may have clones.
    DeleteVolume {
        /// The volume.
        name: VolumeName,
        /// Delete even if hosts have persistent registrations on it.
        force: bool,
        /// Purge it as soon as no clone needs it. Its access list is cleared.
        purge: bool,
        /// The time, in milliseconds since the Unix epoch.
        deleted_unix_ms: u64,
    },
    /// Sets how long a deleted volume stays. The first belongs in one batch with the deletion. Since format 22.
    Retain {
        /// The volume.
        volume: VolumeId,
        /// When it was deleted. A command for another deletion changes nothing.
        deleted_unix_ms: u64,
        /// The times.
        retained: Retained,
    },
    /// Hides a snapshot, which the volume's primary drops later. Idempotent.
    DeleteSnapshot {
        /// The volume.
        volume: VolumeId,
        /// The ID in the snapshot's record.
        snapshot: u64,
    },
    /// A step of the rollback or the cloning of a group. Since format 22.
    Group(super::group::GroupCommand),
    /// Records how far a rollback has come. Since format 22.
    SaveRollback {
        /// The volume.
        volume: VolumeId,
        /// The epoch in which the sender serves it.
        expected_epoch: u32,
        /// The rollback's marker.
        mark: Watermark,
        /// The rewrites of all blocks before this one have been acknowledged.
        cursor: u64,
    },
    /// Changes what remotes have announced, whose effect is deferred until a promotion. Since format 22.
    Catalog(super::catalog::CatalogCommand),
    /// A step of a migration. Since format 22.
    Migration(super::migration::MigrationCommand),
    /// Turns mirroring on or off. Since format 22.
    Redundancy(super::redundancy::RedundancyCommand),
    /// A step toward a generation of the certificate authority. Since format 22.
    Authority(u32, Box<super::authority::AuthorityCommand>),
    /// The primary has dropped a deleted snapshot. Idempotent.
    SnapshotDropped {
        /// The volume.
        volume: VolumeId,
        /// The ID in the snapshot's record.
        snapshot: u64,
    },
}

/// What the control state knows of deferred deletions.
pub trait DeferralQueries {
    /// The IDs of a volume's snapshots that are deleted but not dropped yet.
    #[must_use]
    fn deleted_snapshots(&self, volume: VolumeId) -> BTreeSet<u64>;
    /// The marker and the cursor of a volume's last long rollback, which may have ended.
    #[must_use]
    fn saved_rollback(&self, volume: VolumeId) -> Option<(Watermark, u64)>;
    /// Whether a deleted volume is to be purged as soon as no clone needs it.
    #[must_use]
    fn is_purge_deferred(&self, volume: VolumeId) -> bool;
    /// How long a deleted volume stays for its snapshots, if it does.
    #[must_use]
    fn retained(&self, volume: VolumeId) -> Option<Retained>;
    /// Whether a deleted volume is held for protected snapshots.
    #[must_use]
    fn is_held(&self, volume: VolumeId) -> bool;
    /// The deleted volumes that stay for their snapshots, by number.
    fn retained_volumes(&self) -> impl Iterator<Item = &VolumeRecord>;
    /// The volume with this name, if its snapshots can be listed and cloned: it is not deleted, or is retained.
    #[must_use]
    fn snapshot_source(&self, name: &VolumeName) -> Option<&VolumeRecord>;
    /// The deleted volumes that cannot be purged, each with a descendant in use, or else with itself if it is held.
    #[must_use]
    fn needed_volumes(&self) -> BTreeMap<VolumeId, &VolumeRecord>;
    /// The volumes whose data must be kept: those that are held or not deleted, and the deleted ones that they descend from.
    fn volumes_in_use(&self) -> impl Iterator<Item = &VolumeRecord>;
    /// The deleted volumes whose space counts as free.
    fn disposable_volumes(&self) -> impl Iterator<Item = &VolumeRecord>;
    /// The commands that restore the deferred deletions of snapshots, and how long deleted volumes stay.
    fn deferral_commands(&self) -> impl Iterator<Item = Command>;
    /// A volume that descends from this one, and is held or not deleted.
    #[must_use]
    fn descendant_in_use(&self, volume: VolumeId) -> Option<&VolumeRecord>;
    /// Whether a volume is held, is an ancestor of one in use, or may turn out to be: the origin of a volume in recovery
    /// is not known.
    #[must_use]
    fn may_be_needed(&self, id: VolumeId) -> bool;
}

impl DeferralQueries for ControlState {
    fn deleted_snapshots(&self, volume: VolumeId) -> BTreeSet<u64> {
        self.deferred.snapshots.get(&volume).cloned().unwrap_or_default()
    }

    fn saved_rollback(&self, volume: VolumeId) -> Option<(Watermark, u64)> {
        self.deferred.rollbacks.get(&volume).copied()
    }

    fn is_purge_deferred(&self, volume: VolumeId) -> bool {
        self.deferred.purged.contains(&volume)
    }

    fn retained(&self, volume: VolumeId) -> Option<Retained> {
        self.deferred.retained.get(&volume).copied()
    }

    fn is_held(&self, volume: VolumeId) -> bool {
        self.retained(volume).is_some_and(|own| own.protected_until_ms.is_some())
    }

    fn retained_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.deferred.retained.keys().filter_map(|id| self.volume_by_id(*id))
    }

    fn snapshot_source(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.volume(name).or_else(|| self.retained_volumes().find(|record| record.name == *name))
    }

    fn needed_volumes(&self) -> BTreeMap<VolumeId, &VolumeRecord> {
        let mut needed = self.ancestors_in_use();
        needed.retain(|id, _| self.volume_by_id(*id).is_some_and(VolumeRecord::is_deleted));
        for record in self.retained_volumes().filter(|record| self.is_held(record.id)) {
            needed.entry(record.id).or_insert(record);
        }
        needed
    }

    fn volumes_in_use(&self) -> impl Iterator<Item = &VolumeRecord> {
        let needed = self.deleted_volumes().next().map(|_| self.needed_volumes()).unwrap_or_default();
        self.volumes().filter(move |record| !record.is_deleted() || needed.contains_key(&record.id))
    }

    fn disposable_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        let needed = self.deleted_volumes().next().map(|_| self.needed_volumes()).unwrap_or_default();
        let unknown = self.last_in_recovery();
        self.deleted_volumes()
            .filter(move |record| !needed.contains_key(&record.id) && unknown <= Some(record.id))
    }

    fn deferral_commands(&self) -> impl Iterator<Item = Command> {
        let deleted =
            self.deferred.snapshots.iter().flat_map(|(volume, all)| all.iter().map(move |id| (*volume, *id)));
        let retained = self.deferred.retained.iter().filter_map(|(&volume, &retained)| {
            let deleted_unix_ms = self.volume_by_id(volume)?.deleted_unix_ms?;
            Some(DeferCommand::Retain { volume, deleted_unix_ms, retained })
        });
        let deleted = deleted.map(|(volume, snapshot)| DeferCommand::DeleteSnapshot { volume, snapshot });
        deleted.chain(retained).map(Command::Defer)
    }

    fn descendant_in_use(&self, volume: VolumeId) -> Option<&VolumeRecord> {
        self.ancestors_in_use().remove(&volume)
    }

    fn may_be_needed(&self, id: VolumeId) -> bool {
        self.is_held(id) || self.last_in_recovery() > Some(id) || self.ancestors_in_use().contains_key(&id)
    }
}

impl ControlState {
    /// Every ancestor of a volume that is held or not deleted, with one such descendant.
    fn ancestors_in_use(&self) -> BTreeMap<VolumeId, &VolumeRecord> {
        let mut needed: BTreeMap<VolumeId, &VolumeRecord> = BTreeMap::new();
        // A clone has a higher number than its origin.
        for record in self.volumes_of(VolumeKind::Clone).rev() {
            let is_unused = record.is_deleted() && !self.is_held(record.id);
            let user = if is_unused { needed.get(&record.id).copied() } else { Some(record) };
            if let (Some(user), Some(origin)) = (user, &record.origin) {
                needed.insert(origin.volume, user);
            }
        }
        needed
    }

    fn last_in_recovery(&self) -> Option<VolumeId> {
        let last = self.volumes_of(VolumeKind::InRecovery).next_back();
        last.filter(|_| self.format >= super::format::SITE_FORMAT).map(|record| record.id)
    }

    pub(super) fn defer(&mut self, command: DeferCommand) -> Result<Outcome, Rejection> {
        let is_changed = match command {
            DeferCommand::DeleteVolume { name, force, purge, deleted_unix_ms } => {
                let id = self.check_unreserved(&name, force)?;
                let record = self.mark_deleted(id, deleted_unix_ms)?;
                if purge {
                    record.access.clear();
                    record.read_only.clear();
                    self.retire_luns(id, None);
                    self.deferred.purged.insert(id);
                }
                true
            }
            DeferCommand::Retain { volume, deleted_unix_ms, retained } => {
                self.volume_by_id(volume)
                    .is_some_and(|record| record.deleted_unix_ms == Some(deleted_unix_ms))
                    && self.deferred.retained.insert(volume, retained) != Some(retained)
            }
            DeferCommand::DeleteSnapshot { volume, snapshot } => {
                self.volume_by_id(volume).ok_or(Rejection::NoSuchVolumeId(volume))?;
                if self.deferred.snapshots.get(&volume).is_some_and(|deleted| deleted.len() > MAX_SNAPSHOTS) {
                    return Err(Rejection::LimitReached { what: "deleted-snapshots", limit: MAX_SNAPSHOTS });
                }
                self.deferred.snapshots.entry(volume).or_default().insert(snapshot)
            }
            DeferCommand::Group(command) => self.change_groups(command)?,
            DeferCommand::SaveRollback { volume, expected_epoch, mark, cursor } => {
                self.volume_by_id(volume)
                    .ok_or(Rejection::NoSuchVolumeId(volume))?
                    .check_epoch(expected_epoch)?;
                self.deferred.rollbacks.insert(volume, (mark, cursor)) != Some((mark, cursor))
            }
            DeferCommand::Migration(command) => self.change_migration(command)?,
            DeferCommand::Redundancy(command) => self.change_redundancy(command)?,
            DeferCommand::Authority(generation, command) => self.change_authority(generation, *command)?,
            DeferCommand::Catalog(command) => return self.change_catalog(command),
            DeferCommand::SnapshotDropped { volume, snapshot } => {
                let was_known =
                    self.deferred.snapshots.get_mut(&volume).is_some_and(|deleted| deleted.remove(&snapshot));
                self.deferred.snapshots.retain(|_, deleted| !deleted.is_empty());
                was_known
            }
        };
        Ok(Outcome::of(is_changed))
    }
}
