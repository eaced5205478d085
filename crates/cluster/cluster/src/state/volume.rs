//! Volumes in the control state: their properties, epochs and replicas, and how these may change.
//!
//! Invariants: a volume number is never reused. The primary is in sync. Epochs and their first sequence numbers only
//! increase. Only an in-sync node becomes primary (I3), and after a failover it is the only in-sync node (I10). A force
//! by an administrator is the one exception to I3, and is recorded as a fork of the volume's history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::access::AllowedInitiator;
use super::clone::Origin;
use super::deletion::Deletion;
pub use super::deletion::Tombstone;
use super::detach::Detach;
use super::former_policy::FormerPolicies;
use super::import::Import;
use super::legacy::Rule;
use super::limits::VolumeLimits;
use super::migration::Migration;
use super::node::Node;
use super::reason::FORCED_PRIMARY;
use super::recovery::StoredCopy;
use super::replication::Replication;
use super::retention::{self, RetentionSeconds};
use super::schedule::SnapshotSchedules;
pub use super::sector::SectorSize;
use super::third_site::RoleHistory;
use super::tier::Tier;
use super::{Category, ClusterUuid, ControlState, Outcome, Rejection, VolumeKind, is_zero};
use crate::mutant::{self, Mutant};
use crate::name::{NodeName, VolumeName};
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_message::message;

/// The smallest volume of formats before 21, and of imports and migrations: 1 MiB. Others need only one block.
pub const MIN_VOLUME_BYTES: u64 = 1 << 20;
/// Largest volume: 64 TiB, the largest that every supported hypervisor can use.
pub const MAX_VOLUME_BYTES: u64 = 64 << 40;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub id: VolumeId,
    pub name: VolumeName,
    pub size_bytes: u64,
    pub sector: SectorSize,
    /// Whether it is local or mirrored.
    pub redundancy: Redundancy,
    /// When it was created, in milliseconds since the Unix epoch.
    pub created_unix_ms: u64,
    /// The current epoch; zero until the volume is first served.
    pub epoch: u32,
    /// The node that serves it in the current epoch.
    pub primary: NodeName,
    /// The nodes that hold all acknowledged writes.
    pub in_sync: BTreeSet<NodeName>,
    /// First sequence number of each of the latest 1024 epochs.
    pub epoch_starts: BTreeMap<u32, u64>,
    /// The access list; initially empty.
    pub access: BTreeSet<AllowedInitiator>,
    /// Persistent reservations, which survive a restart.
    pub reservations: SavedReservations,
    /// The transition that began the current epoch. `None` before the first epoch and in states of format 1.
    #[serde(default)]
    pub began_by: Option<Transition>,
    /// The reason for that transition, as stored. Use [`Self::reason_message`] to show it.
    #[serde(default)]
    pub reason: String,
    /// The home node, to which the volume fails back automatically once it is in sync.
    #[serde(default)]
    pub home: Option<NodeName>,
    /// A lower bound on the acknowledged writes.
    #[serde(default)]
    pub watermark: Watermark,
    /// Epochs that discarded versions of several earlier epochs, each with what was kept. They come from a force, or
    /// from a failover or restart on a node that had less than the previous epoch began with.
    #[serde(default)]
    pub forks: BTreeMap<u32, Watermark>,
    /// The epoch in which it was last started after a clean stop; zero if never.
    #[serde(default)]
    pub started_in: u32,
    #[serde(default, rename = "snapshot_schedule")]
    pub snapshot_schedules: SnapshotSchedules,
    /// The incarnation that proposed the current epoch, so that no other one mistakes the epoch for its own (I8). Zero
    /// if unknown, as in states of format 5 and older.
    #[serde(default)]
    pub proposer_life: u64,
    /// Its origin, if it is a clone.
    #[serde(default)]
    pub origin: Option<Origin>,
    /// Its limits, quota and reserved space.
    #[serde(default)]
    pub limits: VolumeLimits,
    /// The length of its retention window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_seconds: Option<RetentionSeconds>,
    /// Its identity, if it was adopted from another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<ClusterUuid>,
    /// The number of changes to its label.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u32,
    /// While it is in recovery: the copies that nodes have reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<BTreeMap<NodeName, StoredCopy>>,
    /// The import in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Import>,
    /// Its tier policy.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tier: Tier,
    /// The last part of its target name, if that differs from its name.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub target: Option<VolumeName>,
    /// A description for administrators.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub description: String,
    /// Keys and values that administrators filter by.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub labels: BTreeMap<String, String>,
    /// The entries of the access list that may only read.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub read_only: BTreeSet<AllowedInitiator>,
    /// Whether it is a clone that exists only to give hosts read access to a snapshot.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_snapshot_export: bool,
    /// For a clone that is being made independent: the progress.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub detach: Option<Detach>,
    /// Set if it is deleted, and only kept for a while.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deletion: Option<Deletion>,
    /// Set if its Kubernetes claim is deleted. The API shows it as the value of [`super::deletion::RETIRED_LABEL`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub retirement: Option<String>,
    /// Whether it has ever been shrunk. Only then may data beyond its end be freed unasked.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub was_shrunk: bool,
    /// Whether new data is compressed. `None` if the volume has no compressed blocks.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub compress: Option<bool>,
    /// Whether hosts use it over NVMe/TCP, and not over iSCSI.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_nvme: bool,
    /// Whether it was blank when a host began to format it, and nothing else can have written since.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_formatting: bool,
    /// Its part in replication.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub replication: Option<Replication>,
    /// What its earlier roles in replication have left.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub role_history: RoleHistory,
    /// What it keeps of the policies that it has lost.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub former_policies: FormerPolicies,
    /// The IDs of snapshots that are deleted but not dropped yet. Unlike a version, an ID does not recur in a volume that is
    /// restored empty.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deleted_snapshots: BTreeSet<u64>,
    /// The marker and the cursor of its last long rollback, which may have ended. Discarding acknowledged writes clears it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rollback: Option<(Watermark, u64)>,
    /// Its migration, which may have ended.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub migration: Option<Migration>,
    /// The node that has yet to free its replica, and the epoch in which the volume became local.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub former_replica: Option<(NodeName, u32)>,
}

/// A version that is known to be acknowledged, together with all earlier ones.
pub type Watermark = Version;

/// Whether a volume is on one node or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Redundancy {
    /// On its primary only.
    Local,
    /// On both nodes, synchronously.
    Mirrored,
}

/// Why an epoch begins. Each kind allows different changes to the primary and the in-sync set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transition {
    /// The primary starts to serve, again or for the first time: same primary, same set (I8).
    Restart,
    /// The primary suspends mirroring: same primary, a smaller set.
    Shrink,
    /// A replica has caught up: same primary, a larger set.
    Expand,
    /// Failover: an in-sync node replaces the primary without its cooperation, and runs solo.
    TakeOver,
    /// Switchover: the primary hands over to an in-sync node with no writes in flight. The set is unchanged.
    Move,
    /// The primary, which is not serving, has lost acknowledged writes and yields to the other node, which runs solo.
    Yield,
    /// Clean stop: the primary stops with no writes in flight. The epoch is a certificate that both replicas are
    /// identical.
    Stop,
    /// Either node starts from the clean-stop certificate, which consumes it.
    Start,
    /// Forced by an administrator; possible only through the force commands.
    Force,
}

/// Persistent reservations, opaque here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedReservations {
    /// The number of times that they have been saved.
    pub revision: u64,
    /// The number of registrations.
    pub registration_count: u32,
    /// As encoded by the logical unit; empty before the first save.
    #[serde(with = "super::hexadecimal")]
    pub encoded: Vec<u8>,
}

/// Parameters of a new volume.
pub(super) struct NewVolume {
    pub name: VolumeName,
    pub size_bytes: u64,
    pub sector: SectorSize,
    pub redundancy: Redundancy,
    pub primary: NodeName,
    pub created_unix_ms: u64,
}

/// A proposed epoch.
pub(super) struct Proposal {
    pub volume: VolumeId,
    pub expected_epoch: u32,
    pub transition: Transition,
    pub primary: NodeName,
    pub in_sync: BTreeSet<NodeName>,
    pub first_sequence: u64,
    pub reason: String,
    pub incarnation: u64,
}

impl ControlState {
    /// The volume with this name, unless it is deleted.
    pub fn volume(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.volumes.called(name).find(|record| record.name == *name && !record.is_deleted())
    }

    /// The volume with this number.
    pub fn volume_by_id(&self, id: VolumeId) -> Option<&VolumeRecord> {
        self.volumes.get(&id).map(Arc::as_ref)
    }

    /// All volumes, by number, including deleted ones that are still kept.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.volumes.values().map(Arc::as_ref)
    }

    pub(super) fn create_volume(&mut self, new: NewVolume) -> Result<Outcome, Rejection> {
        let id = VolumeId(
            self.last_volume_id
                .checked_add(1)
                .filter(|id| *id != gemel_store_api::source::SOURCE.0)
                .ok_or(Rejection::LimitReached { what: "volume-numbers", limit: u32::MAX as usize })?,
        );
        let record = self.new_record(id, new)?;
        self.last_volume_id = id.0;
        Ok(self.add_volume(record))
    }

    /// Adds a record from [`Self::new_record`]. A deleted volume gives up its name for it.
    pub(super) fn add_volume(&mut self, mut record: VolumeRecord) -> Outcome {
        if self.retired_targets.contains(record.target_suffix()) {
            self.choose_target(&mut record);
        }
        self.free_name(&record.name, record.target_suffix());
        if self.predates(Rule::DeletedVolumesStay) {
            self.make_room_for(&record);
        }
        self.choose_target(&mut record);
        let id = record.id;
        self.volumes.insert(id, Arc::new(record));
        Outcome::VolumeCreated { id }
    }

    pub(super) fn new_record(&self, id: VolumeId, new: NewVolume) -> Result<VolumeRecord, Rejection> {
        let NewVolume { name, size_bytes, sector, redundancy, primary, created_unix_ms } = new;
        check_size(size_bytes)?;
        if !self.nodes.contains_key(&primary) {
            return Err(Rejection::NoSuchNode(primary));
        }
        if self.volume(&name).is_some() {
            return Err(Rejection::VolumeExists(name));
        }
        if self.volumes.len() - self.deleted_volumes().count() >= MAX_VOLUMES {
            return Err(Rejection::LimitReached { what: "volumes", limit: MAX_VOLUMES });
        }
        if self.volumes.len() >= MAX_VOLUMES && !self.predates(Rule::DeletedVolumesStay) {
            return Err(Rejection::LimitReached { what: "kept-volumes", limit: MAX_VOLUMES });
        }
        let in_sync = match redundancy {
            Redundancy::Local => BTreeSet::from([primary.clone()]),
            Redundancy::Mirrored if self.nodes.len() == 2 => self.nodes.keys().cloned().collect(),
            Redundancy::Mirrored => return Err(Rejection::NeedsTwoNodes { node_count: self.nodes.len() }),
        };
        Ok(VolumeRecord {
            id,
            name,
            size_bytes,
            sector,
            redundancy,
            created_unix_ms,
            epoch: 0,
            primary,
            in_sync,
            epoch_starts: BTreeMap::new(),
            access: BTreeSet::new(),
            reservations: SavedReservations::default(),
            began_by: None,
            reason: String::new(),
            home: None,
            watermark: Watermark::default(),
            forks: BTreeMap::new(),
            started_in: 0,
            snapshot_schedules: SnapshotSchedules::default(),
            proposer_life: 0,
            origin: None,
            limits: VolumeLimits::default(),
            retention_seconds: None,
            uuid: None,
            revision: 0,
            recovery: None,
            import: None,
            tier: Tier::default(),
            target: None,
            description: String::new(),
            labels: BTreeMap::new(),
            read_only: BTreeSet::new(),
            is_snapshot_export: false,
            detach: None,
            deletion: None,
            retirement: None,
            was_shrunk: false,
            compress: self.compresses_new_volumes.then_some(true),
            is_nvme: false,
            is_formatting: false,
            replication: None,
            role_history: RoleHistory::default(),
            former_policies: FormerPolicies::default(),
            deleted_snapshots: BTreeSet::new(),
            rollback: None,
            migration: None,
            former_replica: None,
        })
    }

    pub(super) fn resize_volume(
        &mut self,
        name: &VolumeName,
        size_bytes: u64,
        may_shrink: bool,
    ) -> Result<Outcome, Rejection> {
        let record = self.volume_mut(name)?;
        check_size(size_bytes)?;
        if size_bytes == record.size_bytes {
            return Ok(Outcome::Unchanged);
        }
        if size_bytes < record.size_bytes && !may_shrink {
            return Err(Category::Conflict.because(message!(
                "volume-would-shrink",
                volume = name,
                from_bytes = record.size_bytes,
                to_bytes = size_bytes
            )));
        }
        record.was_shrunk |= size_bytes < record.size_bytes;
        record.size_bytes = size_bytes;
        record.revision = record.revision.saturating_add(1);
        Ok(Outcome::Changed)
    }

    pub(super) fn begin_epoch(&mut self, proposal: Proposal) -> Result<Outcome, Rejection> {
        let Proposal {
            volume: id,
            expected_epoch,
            transition,
            primary,
            in_sync,
            first_sequence,
            reason,
            incarnation,
        } = proposal;
        if let Some(unknown) = in_sync.iter().find(|node| !self.nodes.contains_key(*node)) {
            return Err(Rejection::NoSuchNode(unknown.clone()));
        }
        let record = self.volume_by_id_mut(id)?;
        let volume = record.name.clone();
        record.check_epoch(expected_epoch)?;
        if !record.in_sync.contains(&primary) {
            return Err(Category::Conflict.because(message!("node-not-in-sync", volume, node = primary)));
        }
        if !record.allows(transition, &primary, &in_sync) {
            return Err(Rejection::BadTransition { volume });
        }
        let (former, was_moved) = (record.primary.clone(), record.began_by == Some(Transition::Move));
        let epoch = record.begin(transition, primary, in_sync, first_sequence)?;
        record.reason = reason.chars().take(MAX_REASON).collect();
        record.proposer_life = incarnation;
        let is_displaced = match transition {
            Transition::Move => self.nodes.get(&former).is_some_and(|node| node.is_in_maintenance),
            // A node that stops hands its volumes over first.
            Transition::Shrink => was_moved,
            _ => record.primary != former,
        };
        self.displacements += u64::from(is_displaced && self.is_rebalancing);
        Ok(Outcome::EpochBegun { epoch })
    }

    pub(super) fn set_home(
        &mut self,
        name: &VolumeName,
        home: Option<NodeName>,
    ) -> Result<Outcome, Rejection> {
        if let Some(unknown) = home.as_ref().filter(|node| !self.nodes.contains_key(*node)) {
            return Err(Rejection::NoSuchNode(unknown.clone()));
        }
        let record = self.volume_mut(name)?;
        if home.is_some() && record.redundancy == Redundancy::Local {
            return Err(Rejection::NotMirrored(name.clone()));
        }
        Ok(Outcome::of_setting(&mut record.home, home))
    }

    pub(super) fn force_primary(
        &mut self,
        id: VolumeId,
        (expected_epoch, incarnation): (u32, u64),
        primary: NodeName,
        kept_through: Watermark,
    ) -> Result<Outcome, Rejection> {
        if !self.nodes.contains_key(&primary) {
            return Err(Rejection::NoSuchNode(primary));
        }
        let record = self.volume_by_id_mut(id)?;
        let volume = record.name.clone();
        record.check_epoch(expected_epoch)?;
        // An in-sync node needs no force unless it has lost acknowledged writes, and a local volume has no other copy.
        let is_member = record.in_sync.contains(&primary) && kept_through >= record.watermark;
        if is_member || record.redundancy == Redundancy::Local || kept_through.epoch > record.epoch {
            return Err(Rejection::BadTransition { volume });
        }
        let first_sequence = record.latest_start().max(kept_through.sequence.saturating_add(1));
        let in_sync = BTreeSet::from([primary.clone()]);
        let epoch = record.begin(Transition::Force, primary, in_sync, first_sequence)?;
        record.fork(epoch, kept_through);
        // Discarded writes no longer count as missing.
        record.watermark = record.watermark.min(kept_through);
        record.proposer_life = incarnation;
        record.reason = FORCED_PRIMARY.to_owned();
        record.rollback = None;
        self.repeat_group_rollback(id);
        Ok(Outcome::EpochBegun { epoch })
    }

    pub(super) fn record_watermarks(&mut self, watermarks: BTreeMap<VolumeId, Watermark>) -> Outcome {
        let mut outcome = Outcome::Unchanged;
        for (id, watermark) in watermarks {
            let Ok(record) = self.volume_by_id_mut(id) else { continue };
            // A primary may continue into a new epoch with writes of the previous one in flight.
            let is_kept = watermark.epoch <= record.epoch
                && record
                    .forks_after(watermark.epoch)
                    .all(|kept| kept.epoch >= watermark.epoch && kept.sequence >= watermark.sequence);
            if is_kept && watermark > record.watermark {
                record.watermark = watermark;
                outcome = Outcome::Changed;
            }
        }
        outcome
    }

    pub(super) fn save_reservations(
        &mut self,
        id: VolumeId,
        (epoch, expected_revision): (u32, Option<u64>),
        registration_count: u32,
        encoded: Vec<u8>,
    ) -> Result<Outcome, Rejection> {
        let record = self.volume_by_id_mut(id)?;
        record.check_epoch(epoch)?;
        let current = record.reservations.revision;
        if let Some(expected) = expected_revision.filter(|expected| *expected != current) {
            return Err(Rejection::StaleReservations { volume: record.name.clone(), expected, current });
        }
        if encoded.len() > MAX_RESERVATION_BYTES {
            let (size_bytes, limit_bytes) = (encoded.len(), MAX_RESERVATION_BYTES);
            return Err(Category::Conflict.because(message!(
                "reservations-too-large",
                size_bytes,
                limit_bytes
            )));
        }
        let revision = current + 1;
        record.reservations = SavedReservations { revision, registration_count, encoded };
        Ok(Outcome::ReservationsSaved { revision })
    }

    /// Changes the volume with this number, if there is one.
    pub(super) fn change_volume<T>(
        &mut self,
        id: VolumeId,
        change: impl FnOnce(&mut VolumeRecord) -> T,
    ) -> Option<T> {
        self.volume_by_id_mut(id).ok().map(change)
    }

    /// Changes each volume of a kind.
    pub(super) fn change_volumes(&mut self, kind: VolumeKind, mut change: impl FnMut(&mut VolumeRecord)) {
        for id in Vec::from_iter(self.volumes_of(kind).map(|record| record.id)) {
            self.change_volume(id, &mut change);
        }
    }

    pub(super) fn save_rollback(
        &mut self,
        volume: VolumeId,
        expected_epoch: u32,
        position: (Watermark, u64),
    ) -> Result<Outcome, Rejection> {
        let record = self.volume_by_id_mut(volume)?;
        record.check_epoch(expected_epoch)?;
        Ok(Outcome::of_setting(&mut record.rollback, Some(position)))
    }

    pub(super) fn volume_mut(&mut self, name: &VolumeName) -> Result<&mut VolumeRecord, Rejection> {
        let id = self.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?.id;
        self.volume_by_id_mut(id)
    }

    pub(super) fn volume_by_id_mut(&mut self, id: VolumeId) -> Result<&mut VolumeRecord, Rejection> {
        self.volumes.get_mut(&id).map(Arc::make_mut).ok_or(Rejection::NoSuchVolumeId(id))
    }
}

impl VolumeRecord {
    /// The keyword of the invariant that the record violates, if any, given the existing nodes.
    pub(super) fn violated_invariant(&self, nodes: &BTreeMap<NodeName, Node>) -> Option<&'static str> {
        let last_epoch = self.epoch_starts.keys().next_back().copied().unwrap_or(0);
        if check_size(self.size_bytes).is_err() {
            Some("volume-size")
        } else if self.limits.check().is_err() {
            Some("volume-limits")
        } else if retention::check(self.retention_seconds).is_err() {
            Some("retention-window")
        } else if self.snapshot_schedules.check(&self.name).is_err() || !self.snapshot_schedules.is_in_order()
        {
            Some("schedules")
        } else if !self.in_sync.contains(&self.primary) {
            Some("primary-not-in-sync")
        } else if !self.in_sync.iter().all(|node| nodes.contains_key(node)) {
            Some("missing-node")
        } else if self.redundancy == Redundancy::Local && self.in_sync.len() != 1 {
            Some("local-on-both-nodes")
        } else if last_epoch != self.epoch || !self.epoch_starts.values().is_sorted() {
            Some("epoch-order")
        } else if self.watermark.epoch > self.epoch || self.forks.keys().any(|epoch| *epoch > self.epoch) {
            Some("future-epoch")
        } else {
            None
        }
    }

    /// Whether the primary of the current epoch may serve immediately: no writes were in flight when it began, or it
    /// runs solo. Otherwise it first reconciles each block with the other replica (I10).
    pub fn is_settled(&self) -> bool {
        self.in_sync.len() == 1 || matches!(self.began_by, Some(Transition::Move | Transition::Start))
    }

    /// Whether the volume was stopped cleanly with identical replicas, and has not been served since.
    pub fn is_certified(&self) -> bool {
        let is_kept = || mutant::is(Mutant::CertificateKept) && self.began_by == Some(Transition::Start);
        self.began_by == Some(Transition::Stop) || is_kept()
    }

    /// The sequence number through which the clean-stop certificate proves both replicas complete. Defined in the epoch
    /// of the stop and in the epoch started from it.
    pub fn certified_through(&self) -> Option<u64> {
        let epoch = match self.began_by? {
            Transition::Stop => self.epoch,
            Transition::Start => self.epoch.saturating_sub(1),
            _ => return None,
        };
        self.epoch_starts.get(&epoch).map(|first| first.saturating_sub(1))
    }

    /// The epoch in which `node` now decides for the volume, given that it has been serving `epoch`. That is `epoch`
    /// itself, or the next epoch if `incarnation` proposed it and only the in-sync set changed; the process
    /// learns of that change slightly after the cluster does. No other process can have decided anything in between.
    pub fn epoch_of_server(&self, epoch: u32, node: &NodeName, incarnation: Option<u64>) -> Option<u32> {
        let is_other_set = matches!(self.began_by, Some(Transition::Shrink | Transition::Expand));
        let goes_on = is_other_set
            && incarnation == Some(self.proposer_life)
            && epoch.checked_add(1) == Some(self.epoch);
        (self.primary == *node && (self.epoch == epoch || goes_on)).then_some(self.epoch)
    }

    /// First sequence number of the current epoch; zero before the first one.
    pub fn latest_start(&self) -> u64 {
        self.epoch_starts.values().next_back().copied().unwrap_or(0)
    }

    pub(super) fn begin(
        &mut self,
        transition: Transition,
        primary: NodeName,
        in_sync: BTreeSet<NodeName>,
        first_sequence: u64,
    ) -> Result<u32, Rejection> {
        let previous = self.latest_start();
        let goes_back = first_sequence < previous;
        let may_go_back = match transition {
            Transition::TakeOver => true,
            // The only node of a local volume still has what it had when the epoch began.
            Transition::Restart => self.redundancy == Redundancy::Mirrored,
            _ => false,
        };
        if goes_back && !may_go_back {
            return Err(Category::Conflict.because(message!(
                "volume-sequence-decreased",
                volume = self.name,
                first_sequence,
                previous
            )));
        }
        let epoch = self.epoch.checked_add(1);
        let epoch = epoch.ok_or(Rejection::LimitReached { what: "epochs", limit: u32::MAX as usize })?;
        if goes_back {
            // Writes in flight when the current epoch began were still in flight when its primary failed, so the
            // surviving node has less.
            let kept = Watermark { epoch: self.epoch, sequence: first_sequence.saturating_sub(1) };
            self.fork(epoch, kept);
        }
        let first_sequence = first_sequence.max(previous);
        self.epoch = epoch;
        self.primary = primary;
        self.in_sync = in_sync;
        self.began_by = Some(transition);
        if transition == Transition::Start {
            self.started_in = epoch;
        }
        self.epoch_starts.insert(epoch, first_sequence);
        if self.epoch_starts.len() > MAX_EPOCH_STARTS {
            self.epoch_starts.pop_first();
        }
        Ok(epoch)
    }

    fn fork(&mut self, epoch: u32, kept_through: Watermark) {
        self.forks.insert(epoch, kept_through);
        if self.forks.len() > MAX_FORKS {
            self.forks.pop_first();
        }
    }

    pub(super) fn check_epoch(&self, expected: u32) -> Result<(), Rejection> {
        if self.recovery.is_some() {
            return Err(Category::Conflict.because(message!("volume-in-recovery", volume = self.name)));
        }
        if expected == self.epoch {
            return Ok(());
        }
        Err(Rejection::StaleEpoch { volume: self.name.clone(), expected, current: self.epoch })
    }

    /// Whether `transition` may lead to this primary, which is currently in sync, and to this in-sync set.
    fn allows(&self, transition: Transition, primary: &NodeName, in_sync: &BTreeSet<NodeName>) -> bool {
        let is_same_primary = *primary == self.primary;
        let is_served = in_sync.contains(primary);
        is_served
            && match transition {
                Transition::Restart => is_same_primary && *in_sync == self.in_sync,
                Transition::Shrink => {
                    is_same_primary && in_sync.is_subset(&self.in_sync) && *in_sync != self.in_sync
                }
                Transition::Expand => {
                    let is_larger = in_sync.is_superset(&self.in_sync) && *in_sync != self.in_sync;
                    is_same_primary && is_larger && self.redundancy == Redundancy::Mirrored
                }
                Transition::TakeOver | Transition::Yield => !is_same_primary && in_sync.len() == 1,
                Transition::Move => !is_same_primary && *in_sync == self.in_sync,
                Transition::Stop => is_same_primary && *in_sync == self.in_sync && in_sync.len() == 2,
                Transition::Start => self.is_certified() && *in_sync == self.in_sync,
                Transition::Force => false,
            }
    }
}

/// Maximum stored length of an epoch's reason, in characters.
pub(crate) const MAX_REASON: usize = 400;

fn check_size(size_bytes: u64) -> Result<(), Rejection> {
    if !(1..=MAX_VOLUME_BYTES).contains(&size_bytes) || !size_bytes.is_multiple_of(BLOCK_SIZE as u64) {
        Err(Category::Invalid.because(message!("volume-size-invalid", size_bytes)))
    } else {
        Ok(())
    }
}

/// More than the LUN limit of any hypervisor host (1024).
pub const MAX_VOLUMES: usize = 4096;
/// A replica that missed more epochs than this is compared in full.
const MAX_EPOCH_STARTS: usize = 1024;
/// After more forces than this, a full comparison of the replica is acceptable.
const MAX_FORKS: usize = 64;
/// Enough for a thousand registrations with the largest transport identifiers.
const MAX_RESERVATION_BYTES: usize = 1 << 20;
