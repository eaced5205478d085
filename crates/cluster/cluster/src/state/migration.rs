//! Migrations: volumes that start as a view of a foreign disk.
//!
//! Each node takes each [`Phase`] in its own pool, and the next begins when all of the volume's nodes have reported.
//!
//! Invariants:
//! - No node compares before all have copied. So if no comparison finds a difference, the replicas are equal.
//! - No node removes its link to the source, or creates the volume without one, while an in-sync node has uncopied blocks. A
//!   resync transfers only a volume's own blocks, so its target would lack them.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::secret::{Secret, SecretContext, SecretWithContext};
use super::volume::{Redundancy, VolumeRecord};
use super::{Act, Category, Command, ControlState, Rejection, VolumeKind, is_zero};
use crate::name::{NodeName, VolumeName};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_message::{Message, message};
use gemel_store_api::source::SourceLink;

/// The migration of a volume. It is kept after its end, as the record that the source can be unplugged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Migration {
    /// What the administrator has chosen.
    pub settings: MigrationSettings,
    /// The current phase.
    pub phase: Phase,
    /// How far each node has come in it.
    pub positions: BTreeMap<NodeName, Position>,
    /// A block of the source that has changed since it was copied. The migration is then stopped.
    pub differs_at: Option<u64>,
    /// Whether the administrator has accepted a changed source, or an end without it. Nothing is compared then.
    pub accepts_changes: bool,
    /// The blocks that the last complete pass could not read.
    pub unreadable_blocks: u64,
    /// The unreadable area that stops a node.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub bad_area: Option<(NodeName, Range<u64>)>,
    /// The areas in which the administrator has given up what is unreadable.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub given_up: Vec<Range<u64>>,
    /// Whether the administrator has given up all uncopied blocks.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_rest_given_up: bool,
    /// Whether those become zeros, and not read errors.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_rest_zeroed: bool,
    /// Whether a verification has found the volume readable since the migration has ended.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_repaired: bool,
    /// The volume's newest clone at that time. The origins of the clones up to it may still have the errors.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_unrepaired_clone: Option<VolumeId>,
}

/// A source, and how to copy it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationSettings {
    /// An iSCSI URL or a path.
    pub address: String,
    /// The CHAP user and secret.
    pub chap: Option<(String, Secret)>,
    /// What must be found at the address.
    pub identity: SourceIdentity,
    /// The most that each node reads in the background; zero for no limit.
    pub limit_bytes_per_second: u64,
    /// Whether a change of the source so far is accepted. Without `accepted_user`, any sign of another user is too.
    pub is_forced: bool,
    /// The sign of another user that is accepted; empty for none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub accepted_user: Option<String>,
    /// The CHAP user and secret that the source must prove.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub mutual_chap: Option<(String, Secret)>,
    /// Whether what an array reports as unallocated is not read.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub trusts_holes: bool,
}

/// What tells a source from other disks, and from its own later states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceIdentity {
    /// Its WWID, or a file's inode number.
    pub identifier: String,
    pub size_bytes: u64,
    /// Its logical sector size.
    pub sector_bytes: u32,
    /// A hash of its start, if that was readable. Some targets give different disks the same identifier.
    pub fingerprint: Option<String>,
    /// When a file was last modified, in seconds and nanoseconds.
    pub modified: Option<(i64, i64)>,
}

/// The phases of a migration, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The source is copied.
    #[default]
    Copying,
    /// It is read again, and compared with the copies.
    Comparing,
    /// The map is searched for uncopied blocks, which a resync may have left. All nodes must do so in one epoch.
    Checking,
    /// The links are removed.
    Unlinking,
    /// The source is no longer needed.
    Done,
}

/// A node's position in a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    /// While checking, the epoch for which it counts.
    pub epoch: u32,
    /// The blocks before this one are done.
    pub block: u64,
    /// The unreadable ones among them.
    pub unreadable_blocks: u64,
}

/// A change of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationCommand {
    /// Begins a migration, in one batch with the volume's creation, or changes its settings.
    Set { volume: super::VolumeKey, settings: Box<MigrationSettings> },
    /// Records a node's progress. Has no effect unless the step is still due.
    Advance {
        volume: VolumeId,
        node: NodeName,
        /// The phase that it works on.
        phase: Phase,
        position: Position,
    },
    /// Stops a migration whose source has changed.
    Differs {
        volume: VolumeId,
        /// The first block that was found to differ.
        block: u64,
    },
    /// Records the unreadable area that stops a node.
    BadArea {
        volume: VolumeId,
        node: NodeName,
        /// The area.
        blocks: Range<u64>,
    },
    /// An administrator's way out of one trouble.
    Decide(VolumeId, Decision),
    /// Hosts have overwritten what the source could not read.
    Repaired(VolumeId),
}

/// What an administrator has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Decision {
    /// What is unreadable in this area is given up.
    GiveUp(Range<u64>),
    /// This disk is the source under a new identifier. A comparison that has begun starts again.
    Identify(SourceIdentity),
    /// The migration ends without its comparison.
    SkipComparison,
    /// It ends without its source, and uncopied blocks become read errors.
    GiveUpRest,
    /// The same with zeros, which take no space.
    ZeroRest,
}

impl From<MigrationCommand> for Command {
    fn from(command: MigrationCommand) -> Self {
        Self::Migration(command)
    }
}

impl ControlState {
    /// All migrations, also those that have ended.
    pub fn migrations(&self) -> impl Iterator<Item = (&VolumeRecord, &Migration)> {
        self.volumes_of(VolumeKind::Migrated).filter_map(|record| Some((record, record.migration.as_ref()?)))
    }

    pub fn active_migrations(&self) -> impl Iterator<Item = (&VolumeRecord, &Migration)> {
        self.migrations().filter(|(_, migration)| migration.is_active())
    }

    pub fn migration(&self, volume: VolumeId) -> Option<&Migration> {
        self.volume_by_id(volume)?.migration.as_ref()
    }

    pub(super) fn migration_mut(&mut self, volume: VolumeId) -> Option<&mut Migration> {
        self.volume_by_id_mut(volume).ok()?.migration.as_mut()
    }

    /// Whether a volume takes part in the cuts of its replication group. One that cannot be sent yet would hold up the others.
    pub fn joins_cuts(&self, record: &VolumeRecord) -> bool {
        // Its remote regards it as deleted, and may prune its replica.
        if record.is_retired() {
            return false;
        }
        let is_new_member = || {
            self.replication(record.id).is_some_and(|replication| {
                replication.source().is_some_and(|source| source.last.is_none())
                    && self.replication_group(replication).len() > 1
            })
        };
        self.allows(record, Act::ReadAll) && !(self.has_migration_errors(record) && is_new_member())
    }

    /// Whether a migration may have left unreadable blocks in a volume, or in the origin of a clone.
    pub(super) fn has_migration_errors(&self, record: &VolumeRecord) -> bool {
        let predates_repair = |migration: &Migration| {
            let mut lineage =
                std::iter::successors(Some(record), |clone| self.volume_by_id(clone.origin.as_ref()?.volume));
            lineage.any(|ancestor| {
                ancestor.origin.is_some() && Some(ancestor.id) <= migration.last_unrepaired_clone
            })
        };
        let migration = self.root_of(record).migration.as_ref();
        migration.is_some_and(|migration| migration.has_left_errors() || predates_repair(migration))
    }

    /// The origin that stands for the source, if a new replica must be linked to it.
    pub fn source_origin(&self, volume: VolumeId) -> Option<(VolumeId, Version)> {
        let linked = self.migration(volume).filter(|migration| migration.phase < Phase::Unlinking);
        linked.map(|migration| migration.settings.identity.link().origin())
    }

    /// The phase that `node` has to work on now, and from where.
    pub fn migration_step(&self, volume: VolumeId, node: &NodeName) -> Option<(Phase, Position)> {
        let (own, record) = (self.migration(volume)?, self.volume_by_id(volume)?);
        let is_due = match own.phase {
            _ if !record.in_sync.contains(node) || record.recovery.is_some() || own.differs_at.is_some() => {
                false
            }
            Phase::Checking => is_redundant(record),
            phase => phase != Phase::Done,
        };
        // The last node that a phase waited for may have left the volume.
        let has_work = !own.has_finished(record, node) || own.is_phase_complete(record);
        (is_due && has_work).then(|| (own.phase, own.position(record, node)))
    }
}

impl VolumeRecord {
    /// Whether it has a migration that has not ended.
    pub fn is_migrating(&self) -> bool {
        self.migration.as_ref().is_some_and(Migration::is_active)
    }
}

impl Migration {
    /// Whether it has not ended.
    pub fn is_active(&self) -> bool {
        self.phase != Phase::Done
    }

    /// The size of the source.
    pub fn blocks(&self) -> u64 {
        self.settings.identity.link().blocks
    }

    /// How far a node has come in the current phase.
    pub fn position(&self, record: &VolumeRecord, node: &NodeName) -> Position {
        let epoch = if self.phase == Phase::Checking { record.epoch } else { 0 };
        let saved = self.positions.get(node).filter(|position| position.epoch == epoch);
        saved.copied().unwrap_or(Position { epoch, ..Position::default() })
    }

    /// Whether it has ended, and may have left blocks that cannot be read.
    pub fn has_left_errors(&self) -> bool {
        !self.is_active() && self.unreadable_blocks > 0 && !self.is_repaired
    }

    /// Whether a node has met bad sectors in the source.
    pub fn has_unreadable_blocks(&self) -> bool {
        self.unreadable_blocks > 0 || self.positions.values().any(|position| position.unreadable_blocks > 0)
    }

    fn has_finished(&self, record: &VolumeRecord, node: &NodeName) -> bool {
        self.position(record, node).block >= self.blocks()
    }

    fn is_phase_complete(&self, record: &VolumeRecord) -> bool {
        is_redundant(record) && record.in_sync.iter().all(|node| self.has_finished(record, node))
    }

    fn next_phase(&mut self) {
        let unreadable =
            std::mem::take(&mut self.positions).values().map(|position| position.unreadable_blocks).max();
        let earlier = if self.phase == Phase::Comparing { 0 } else { self.unreadable_blocks };
        self.unreadable_blocks = earlier.saturating_add(unreadable.unwrap_or(0));
        self.phase = match self.phase {
            Phase::Copying if !self.accepts_changes => Phase::Comparing,
            Phase::Copying | Phase::Comparing => Phase::Checking,
            Phase::Checking => Phase::Unlinking,
            Phase::Unlinking | Phase::Done => Phase::Done,
        };
        self.bad_area = None;
        if self.phase == Phase::Done {
            (self.settings.chap, self.settings.mutual_chap) = (None, None);
        }
    }
}

impl MigrationSettings {
    /// Whether the copy goes on despite this sign of another user.
    pub fn accepts_user(&self, sign: &Message) -> bool {
        self.accepted_user.as_ref().map_or(self.is_forced, |accepted| accepted == sign.id())
    }

    /// Its secrets. Each opens only for this address and its user.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = SecretWithContext<'_>> {
        let address = &self.address;
        [("source", &mut self.chap), ("source-mutual", &mut self.mutual_chap)].into_iter().filter_map(
            move |(kind, chap)| {
                chap.as_mut().map(|(user, secret)| (SecretContext::new(&[kind, address, user]), secret))
            },
        )
    }
}

impl SourceIdentity {
    /// What a pool records of it.
    pub fn link(&self) -> SourceLink {
        SourceLink {
            tag: Crc32::of(self.identifier.as_bytes()).0,
            blocks: self.size_bytes.div_ceil(BLOCK_SIZE as u64),
        }
    }

    /// Whether both are of one disk, whatever its contents.
    pub fn is_same_disk(&self, other: &Self) -> bool {
        (&self.identifier, self.size_bytes, self.sector_bytes)
            == (&other.identifier, other.size_bytes, other.sector_bytes)
    }

    /// Whether that disk was written between the two.
    pub fn was_written(&self, other: &Self) -> bool {
        self.modified != other.modified
            || self.fingerprint.as_ref().zip(other.fingerprint.as_ref()).is_some_and(|(a, b)| a != b)
    }
}

/// Finds the replicas whose link to a source has outlived the migration, because their pool has gone back in time. They lack
/// copies that only a full resync transfers.
#[derive(Default)]
pub struct OutdatedLinks(BTreeMap<VolumeId, u32>);

impl OutdatedLinks {
    /// For a linked replica that is not exported yet: whether it must be recorded as empty.
    pub fn must_reset(
        &mut self,
        state: &ControlState,
        record: &VolumeRecord,
        node: &NodeName,
        is_whole: bool,
    ) -> bool {
        // Every node has unlinked before the end. The primary is not reset, because both pools may have gone back.
        let is_done = state.migration(record.id).is_some_and(|migration| !migration.is_active());
        let is_current = is_whole && record.in_sync.contains(node) && (!is_done || record.primary == *node);
        let has_other = record.in_sync.iter().any(|other| other != node);
        state.source_origin(record.id).is_none()
            && !is_current
            && has_other
            && self.0.insert(record.id, record.epoch).is_none()
    }

    /// Whether its link must be removed now. It stays while the replica might be served. Without a record of the migration, the other
    /// copy may be incomplete too, so it stays until a resync has succeeded.
    pub fn must_unlink(&self, record: &VolumeRecord, node: &NodeName) -> bool {
        let is_resynced =
            record.began_by == Some(super::volume::Transition::Expand) && record.primary != *node;
        let is_due = |reset_in: &u32| match record.migration.is_some() {
            true => !record.in_sync.contains(node),
            false => is_resynced && record.epoch > *reset_in,
        };
        self.0.get(&record.id).is_some_and(is_due)
    }

    /// Forgets a replica that has no link.
    pub fn forget(&mut self, volume: VolumeId) {
        self.0.remove(&volume);
    }
}

impl ControlState {
    /// Returns whether anything has changed.
    pub(super) fn change_migration(&mut self, command: MigrationCommand) -> Result<bool, Rejection> {
        match command {
            MigrationCommand::Set { volume, settings } => {
                self.set_migration(self.name_of(volume)?, *settings)
            }
            MigrationCommand::Advance { volume, node, phase, position } => {
                let is_due = self.migration_step(volume, &node).is_some_and(|(due, from)| {
                    due == phase && from.epoch == position.epoch && from.block <= position.block
                });
                let record = self.shared_volume(volume).filter(|_| is_due).cloned();
                let Some((record, own)) = record.zip(self.migration_mut(volume)) else { return Ok(false) };
                own.bad_area.take_if(|(stopped, area)| *stopped == node && area.start < position.block);
                own.positions.insert(node, position);
                if own.is_phase_complete(&record) {
                    own.next_phase();
                }
                Ok(true)
            }
            MigrationCommand::BadArea { volume, node, blocks } => {
                let is_due = self.migration_step(volume, &node).is_some();
                let own = self
                    .migration_mut(volume)
                    .filter(|migration| is_due && !migration.given_up.contains(&blocks));
                Ok(own.map(|migration| migration.bad_area = Some((node, blocks))).is_some())
            }
            MigrationCommand::Repaired(volume) => {
                let last = self.clones(volume).map(|clone| clone.id).max();
                let own = self.migration_mut(volume).filter(|migration| !migration.is_repaired);
                Ok(own
                    .map(|migration| (migration.is_repaired, migration.last_unrepaired_clone) = (true, last))
                    .is_some())
            }
            MigrationCommand::Decide(volume, decision) => self.decide(volume, decision),
            MigrationCommand::Differs { volume, block } => {
                let comparing =
                    self.migration_mut(volume).filter(|migration| migration.phase == Phase::Comparing);
                Ok(comparing.is_some_and(|migration| migration.differs_at.replace(block) != Some(block)))
            }
        }
    }

    fn decide(&mut self, id: VolumeId, decision: Decision) -> Result<bool, Rejection> {
        let record = self.volume_by_id_mut(id)?;
        let (volume, refused) = (&record.name, |reason| Err(Category::Conflict.because(reason)));
        let Some(own) = record.migration.as_mut().filter(|migration| migration.phase < Phase::Unlinking)
        else {
            return Ok(false);
        };
        let is_ending =
            matches!(decision, Decision::SkipComparison | Decision::GiveUpRest | Decision::ZeroRest);
        match decision {
            Decision::GiveUp(_) if own.given_up.len() >= MAX_BAD_AREAS => {
                return refused(message!("migration-too-many-bad-areas", volume));
            }
            Decision::GiveUp(blocks) => own.given_up.push(blocks),
            Decision::Identify(found) if found.size_bytes != own.settings.identity.size_bytes => {
                return refused(message!("migration-other-disk", volume));
            }
            Decision::Identify(found) => {
                own.settings.identity = found;
                own.positions.retain(|_, _| own.phase != Phase::Comparing);
            }
            Decision::SkipComparison | Decision::GiveUpRest | Decision::ZeroRest => {
                let gives_up = decision != Decision::SkipComparison;
                // Each node would give up other blocks, or keep another state of the source.
                if record.redundancy == Redundancy::Mirrored && (gives_up || own.differs_at.is_some()) {
                    return refused(message!("migration-needs-local-volume", volume));
                }
                (own.differs_at, own.accepts_changes) = (None, true);
                own.is_rest_given_up |= gives_up;
                own.is_rest_zeroed |= decision == Decision::ZeroRest;
                if own.phase == Phase::Comparing {
                    (own.phase, own.positions) = (Phase::Checking, BTreeMap::new());
                }
            }
        }
        own.bad_area = None;
        if is_ending {
            self.work.paces.retain(|(job, _)| *job != super::job::JobKind::Migration.of(id, 0));
        }
        Ok(true)
    }

    fn set_migration(&mut self, volume: VolumeName, settings: MigrationSettings) -> Result<bool, Rejection> {
        let record = self.volume(&volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
        let (id, is_new, is_local) = (record.id, record.epoch == 0, record.redundancy == Redundancy::Local);
        let needs_one_copy = || Category::Conflict.because(message!("migration-needs-local-volume", volume));
        if let Some(own) = self.migration_mut(id).filter(|migration| migration.is_active()) {
            let known = &own.settings.identity;
            if !known.is_same_disk(&settings.identity) {
                return Err(Category::Conflict.because(message!("migration-other-disk", volume)));
            }
            if known.was_written(&settings.identity) || own.differs_at.is_some() {
                if !settings.is_forced {
                    return Err(Category::Conflict.because(message!("migration-change-not-accepted", volume)));
                }
                // The nodes may have copied different states of the source.
                if !is_local {
                    return Err(needs_one_copy());
                }
                (own.differs_at, own.accepts_changes) = (None, true);
                if own.phase == Phase::Comparing {
                    (own.phase, own.positions) = (Phase::Checking, BTreeMap::new());
                }
            }
            own.settings = settings;
            return Ok(true);
        }
        // The records of a migration were lost, so the other replica may have no link.
        if !is_new && !is_local {
            return Err(needs_one_copy());
        }
        if self.active_migrations().count() >= MAX_MIGRATIONS {
            return Err(Category::Conflict.because(message!("migrations-too-many", limit = MAX_MIGRATIONS)));
        }
        self.volume_by_id_mut(id)?.migration = Some(Migration { settings, ..Migration::default() });
        Ok(true)
    }
}

fn is_redundant(record: &VolumeRecord) -> bool {
    record.redundancy == Redundancy::Local || record.in_sync.len() == 2
}

const MAX_BAD_AREAS: usize = 1024;
/// Each has a connection from each node.
const MAX_MIGRATIONS: usize = 256;
