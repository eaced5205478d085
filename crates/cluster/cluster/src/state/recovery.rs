//! Recovery when a pool is newer than the control state, after a restore from backup or the loss of a state directory.
//!
//! Each volume has a [`VolumeLabel`] in its pools, and a node reports its pool at every start. A volume whose copy is
//! newer than its record goes *into recovery*: no new epoch begins until every node that may hold it has reported. The
//! newest complete copy then becomes the volume. An administrator adopts a volume without a record in the same way.
//!
//! Invariants: a new volume's number is higher than any that a reported pool has ever held. An epoch that ends a
//! recovery is higher than that of every reported copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::clone::Origin;
use super::detach::Detach;
use super::legacy::Rule;
use super::replication::ReplicationRole;
use super::volume::{NewVolume, Redundancy, SectorSize, Transition, VolumeRecord, Watermark};
use super::{Category, VolumeKind, reason};
use super::{ClusterUuid, Command, ControlState, Outcome, Rejection};
use crate::name::{NodeName, VolumeName};
use gemel_base::units::{Version, VolumeId};
use gemel_message::message;

/// What a pool stores about a volume, so that it can be recovered from the disks alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLabel {
    pub name: VolumeName,
    /// The identity from which its WWID is derived.
    pub uuid: ClusterUuid,
    /// When it was created, in milliseconds since the Unix epoch.
    pub created_unix_ms: u64,
    pub size_bytes: u64,
    pub sector: SectorSize,
    /// Whether it is local or mirrored.
    pub redundancy: Redundancy,
    /// [`VolumeRecord::revision`].
    pub revision: u32,
    /// Its origin, if it is a clone.
    pub origin: Option<Origin>,
    /// [`VolumeRecord::target`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<VolumeName>,
}

impl VolumeLabel {
    /// Whether both labels belong to the same volume, possibly at different times.
    pub fn is_same_volume(&self, other: &Self) -> bool {
        (self.uuid, self.created_unix_ms) == (other.uuid, other.created_unix_ms)
    }
}

/// One node's copy of a volume. The default means that there is no copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCopy {
    /// The newest version in it.
    pub newest: Watermark,
    /// Whether it was the target of a resync that did not finish.
    pub is_partial: bool,
    /// The size on its label. Without a label, the end of its data, or zero if that is not known.
    pub size_bytes: u64,
    /// The revision on its label.
    pub revision: u32,
    /// Its origin, if it is a clone.
    pub origin: Option<Origin>,
}

impl StoredCopy {
    fn has_data(&self) -> bool {
        self.newest != Watermark::default()
    }

    /// Epochs and sizes are recorded before they reach a pool, so a newer copy shows that the record was rolled back.
    fn is_newer_than(&self, record: &VolumeRecord) -> bool {
        self.newest.epoch > record.epoch || self.revision > record.revision
    }
}

/// A volume as found in a pool.
#[derive(Clone, Debug)]
pub struct StoredVolume {
    /// `None` if a release without labels wrote the volume.
    pub label: Option<VolumeLabel>,
    /// Whether it was a replica of a mirrored volume.
    pub is_replica: bool,
    pub copy: StoredCopy,
}

/// The contents of a pool.
#[derive(Clone, Debug)]
pub struct Inventory {
    /// Identity of the pool.
    pub pool: ClusterUuid,
    /// An upper bound on the volume numbers that it has ever held.
    pub last_volume_id: u32,
    /// Whether it is an older copy that an administrator has accepted.
    pub is_rolled_back: bool,
    pub volumes: BTreeMap<VolumeId, StoredVolume>,
}

impl ControlState {
    /// The identity of a volume: the cluster's UUID combined with the volume's number, unless it was adopted with
    /// another one.
    pub fn volume_uuid(&self, record: &VolumeRecord) -> ClusterUuid {
        record.uuid.unwrap_or_else(|| self.derived_uuid(record.id))
    }

    /// The identity that this cluster gives to the volume with this number.
    pub fn derived_uuid(&self, id: VolumeId) -> ClusterUuid {
        let cluster = self.cluster.as_ref().map_or(0, |cluster| u128::from_be_bytes(cluster.uuid.0));
        ClusterUuid((cluster ^ u128::from(id.0)).to_be_bytes())
    }

    /// The highest volume number assigned so far.
    pub fn last_volume_id(&self) -> u32 {
        self.last_volume_id
    }

    pub fn label(&self, record: &VolumeRecord) -> VolumeLabel {
        VolumeLabel {
            name: record.name.clone(),
            uuid: self.volume_uuid(record),
            created_unix_ms: record.created_unix_ms,
            size_bytes: record.size_bytes,
            sector: record.sector,
            redundancy: record.redundancy,
            revision: record.revision,
            origin: record.origin.clone(),
            target: record.target.clone(),
        }
    }

    /// The command with which `node` reports its pool.
    pub fn pool_report(&self, node: &NodeName, inventory: &Inventory) -> Command {
        Command::ReportPool {
            node: node.clone(),
            pool: inventory.pool,
            last_volume_id: inventory.last_volume_id,
            is_rolled_back: inventory.is_rolled_back,
            copies: self.copies_to_report(node, inventory),
        }
    }

    /// The copies on `node` that must be reported to this state.
    pub fn copies_to_report(&self, node: &NodeName, inventory: &Inventory) -> BTreeMap<VolumeId, StoredCopy> {
        let report = |record: &VolumeRecord| {
            let is_same = |stored: &&StoredVolume| {
                stored.label.as_ref().is_none_or(|label| label.is_same_volume(&self.label(record)))
            };
            let stored = inventory.volumes.get(&record.id).filter(is_same);
            let copy = stored.map(|stored| stored.copy.clone()).unwrap_or_default();
            let is_wanted =
                record.awaits_report_of(node) || record.needs_recovery(&copy, inventory.is_rolled_back);
            let may_be_here = record.may_be_on(node) || self.was_converted(record, &copy);
            (may_be_here && (is_wanted || !record.may_be_on(node))).then_some((record.id, copy))
        };
        self.volumes().filter_map(report).collect()
    }

    /// Whether a volume with this number exists, or is deleted and waiting to be purged.
    pub fn knows_volume(&self, id: VolumeId) -> bool {
        self.volumes.contains_key(&id) || self.tombstones.contains_key(&id)
    }

    pub(super) fn reserve_volume_ids(&mut self, through: u32) -> Outcome {
        let before = std::mem::replace(&mut self.last_volume_id, through);
        self.last_volume_id = before.max(through);
        if through > before { Outcome::Changed } else { Outcome::Unchanged }
    }

    pub(super) fn report_pool(
        &mut self,
        node: NodeName,
        (pool, last_volume_id, is_rolled_back): (ClusterUuid, u32, bool),
        copies: BTreeMap<VolumeId, StoredCopy>,
    ) -> Result<Outcome, Rejection> {
        let known = self.nodes.get_mut(&node).ok_or_else(|| Rejection::NoSuchNode(node.clone()))?;
        let former = known.pool.replace(pool);
        let mut is_changed = former != Some(pool);
        if is_changed && former.is_some() && !self.predates(Rule::MigrationOnNewPool) {
            // A resync brings the new pool only what the other node has copied.
            self.change_volumes(VolumeKind::Migrated, |record| {
                record.migration.as_mut().and_then(|migration| migration.positions.remove(&node));
            });
        }
        is_changed |= self.reserve_volume_ids(last_volume_id) == Outcome::Changed;
        for (id, copy) in copies {
            let is_wanted = |record: &&VolumeRecord| {
                (record.may_be_on(&node) || self.was_converted(record, &copy))
                    && (record.recovery.is_some() || record.needs_recovery(&copy, is_rolled_back))
            };
            let Some(mut record) = self.volume_by_id(id).filter(is_wanted).cloned() else { continue };
            self.redo_changes(&mut record, &copy);
            record.rollback = None;
            // The copy that is chosen may have no link to the source any more.
            record.migration = None;
            self.forget_group_rollback(id);
            record.recovery.get_or_insert_default().insert(node.clone(), copy);
            if !self.nodes.keys().any(|node| record.awaits_report_of(node)) {
                self.choose_copy(&mut record);
            }
            self.volumes.insert(id, Arc::new(record));
            is_changed = true;
        }
        Ok(if is_changed { Outcome::Changed } else { Outcome::Unchanged })
    }

    /// Marks a change in a volume's label that an older state must not undo.
    pub(super) fn raise_revision(&mut self, id: VolumeId, by: u32) {
        if !self.predates(Rule::RedoneChanges)
            && let Ok(record) = self.volume_by_id_mut(id)
        {
            record.revision = record.revision.saturating_add(by);
        }
    }

    /// Repeats the undeletion or the promotion that a newer label may stand for. Without that, the volume would be purged,
    /// or reset to a recovery point, with all that hosts have written since.
    fn redo_changes(&self, record: &mut VolumeRecord, copy: &StoredCopy) {
        if copy.revision <= record.revision || self.predates(Rule::RedoneChanges) {
            return;
        }
        record.deletion = None;
        if self.was_converted(record, copy) {
            (record.redundancy, record.former_replica) = (Redundancy::Mirrored, None);
        }
        if copy.revision - record.revision >= PROMOTION_REVISIONS
            && let Some(own) = record.replication.as_mut().filter(|replication| replication.is_read_only())
        {
            (own.role, own.revision) = (ReplicationRole::Promoted, self.applied_index);
        }
    }

    /// Whether a copy's label shows that the volume has been mirrored since its record. Either node may then have the newest data.
    fn was_converted(&self, record: &VolumeRecord, copy: &StoredCopy) -> bool {
        let changes = copy.revision.saturating_sub(record.revision) % PROMOTION_REVISIONS;
        !self.predates(Rule::RedoneMirroring)
            && self.nodes.len() == 2
            && changes >= super::redundancy::CONVERSION_REVISIONS
    }

    pub(super) fn adopt_volume(
        &mut self,
        id: VolumeId,
        label: VolumeLabel,
        primary: NodeName,
    ) -> Result<Outcome, Rejection> {
        let VolumeLabel {
            name,
            uuid,
            created_unix_ms,
            size_bytes,
            sector,
            redundancy,
            revision,
            origin: _,
            target,
        } = label;
        if self.knows_volume(id) {
            return Err(Category::Conflict.because(message!("volume-number-in-use", number = id.0)));
        }
        let new = NewVolume { name, size_bytes, sector, redundancy, primary, created_unix_ms };
        let record = VolumeRecord {
            uuid: Some(uuid).filter(|uuid| *uuid != self.derived_uuid(id)),
            revision,
            target,
            recovery: Some(BTreeMap::new()),
            ..self.new_record(id, new)?
        };
        self.reserve_volume_ids(id.0);
        Ok(self.add_volume(record))
    }

    /// Ends a recovery with the copy on `node`, whatever the other node has.
    pub(super) fn force_recovery(&mut self, id: VolumeId, node: NodeName) -> Result<Outcome, Rejection> {
        let mut record = self.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.clone();
        let copies = record.recovery.take().filter(|copies| copies.contains_key(&node));
        let copies = copies.ok_or_else(|| Rejection::BadTransition { volume: record.name.clone() })?;
        let epoch = record.epoch_after(&copies).saturating_add(EPOCHS_SKIPPED_BY_FORCE);
        record.epoch_starts = BTreeMap::from([(epoch, 0)]);
        record.forks = BTreeMap::from([(epoch, Version::default())]);
        record.reason = reason::FORCED_RECOVERY.to_owned();
        if !self.predates(Rule::ForcedRevision) {
            // A newer label would start another recovery.
            record.revision = copies.values().map(|copy| copy.revision).fold(record.revision, u32::max);
        }
        self.continue_from(&mut record, (&node, &copies[&node]), (epoch, Transition::Force));
        self.volumes.insert(id, Arc::new(record));
        Ok(Outcome::EpochBegun { epoch })
    }

    /// Ends a recovery once all reports are in, unless every copy with data is incomplete.
    fn choose_copy(&self, record: &mut VolumeRecord) {
        let copies = record.recovery.clone().unwrap_or_default();
        let has_data = copies.values().any(StoredCopy::has_data);
        let complete = copies.iter().filter(|(_, copy)| copy.has_data() && !copy.is_partial);
        let best = complete.max_by_key(|(node, copy)| (copy.newest, **node == record.primary));
        if has_data && best.is_none() {
            return;
        }
        record.recovery = None;
        for copy in copies.values() {
            // Never shrink: a label may lag behind a resize.
            record.size_bytes =
                record.size_bytes.max(copy.size_bytes.min(super::volume::MAX_VOLUME_BYTES) & !0xfff);
            record.revision = record.revision.max(copy.revision);
        }
        let Some((node, copy)) = best else {
            if !self.predates(Rule::OriginOfEmptyClone) {
                let origins = copies.values().filter_map(|copy| copy.origin.clone());
                record.origin = origins
                    .chain(record.origin.take())
                    .find(|origin| origin.is_valid_for(record.id, &self.volumes));
            }
            // Nothing was ever written, so sequence numbers restart.
            return record.epoch_starts.values_mut().for_each(|first| *first = 0);
        };
        let epoch = record.epoch_after(&copies);
        record.epoch_starts = BTreeMap::from([(epoch, copy.newest.sequence)]);
        // Copies of the same epoch share their history up to the end of the shorter one. Any other copy gets a full
        // resync.
        if copies.values().all(|other| other.newest.epoch <= copy.newest.epoch) {
            record.epoch_starts.insert(copy.newest.epoch, 0);
        }
        record.forks.clear();
        record.reason = reason::recovered_from(node);
        self.continue_from(record, (node, copy), (epoch, Transition::Restart));
    }

    fn continue_from(
        &self,
        record: &mut VolumeRecord,
        (node, copy): (&NodeName, &StoredCopy),
        (epoch, transition): (u32, Transition),
    ) {
        (record.epoch, record.began_by, record.proposer_life) = (epoch, Some(transition), 0);
        (record.primary, record.in_sync) = (node.clone(), BTreeSet::from([node.clone()]));
        record.watermark = Watermark::default();
        record.origin = copy.origin.clone().filter(|origin| origin.is_valid_for(record.id, &self.volumes));
        // The copy may be older than the reports.
        record.detach = record.detach.take().and(record.origin.as_ref()).map(|_| Detach::begun());
    }
}

impl VolumeRecord {
    /// Whether the volume is in recovery and waiting for the report of `node`.
    pub fn awaits_report_of(&self, node: &NodeName) -> bool {
        self.may_be_on(node) && self.recovery.as_ref().is_some_and(|copies| !copies.contains_key(node))
    }

    /// Whether an administrator has forced the volume to use the copy on `node`, without any history. Even an empty
    /// copy then counts as complete.
    pub fn is_forced_onto(&self, node: &NodeName) -> bool {
        let keeps_nothing = self.forks.get(&self.epoch) == Some(&Version::default());
        self.began_by == Some(Transition::Force) && self.primary == *node && keeps_nothing
    }

    fn may_be_on(&self, node: &NodeName) -> bool {
        self.redundancy == Redundancy::Mirrored || self.primary == *node
    }

    /// A rolled-back replica is resynced instead, or needs a force.
    fn needs_recovery(&self, copy: &StoredCopy, is_rolled_back: bool) -> bool {
        let is_local = self.redundancy == Redundancy::Local;
        self.recovery.is_none() && (copy.is_newer_than(self) || (is_rolled_back && is_local))
    }

    fn epoch_after(&self, copies: &BTreeMap<NodeName, StoredCopy>) -> u32 {
        copies.values().map(|copy| copy.newest.epoch).fold(self.epoch, u32::max).saturating_add(1)
    }
}

/// What a promotion adds to a label's revision: more than all other changes between two backups do.
pub(super) const PROMOTION_REVISIONS: u32 = 1 << 16;
/// More epochs than an unreported copy can have seen, so that the copy counts as older when its node returns.
const EPOCHS_SKIPPED_BY_FORCE: u32 = 1 << 20;
