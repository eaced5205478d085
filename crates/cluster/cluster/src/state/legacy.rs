//! What formats before [`BASE_FORMAT`] did differently. A stored Raft log must replay to the state that its release had, and
//! a member that runs 1.1.0 may still append to such a log.
//!
//! There are three kinds of difference: a command that an old format refused, a field that it did not record, and a [`Rule`]
//! that it did not have. The first two are applied around each command, so today's rules do not mention them.
//!
//! A command that its format could not express never entered a log, because every release checks that before it proposes.

use super::catalog::{Catalog, Entry};
use super::format::BASE_FORMAT;
use super::recovery::VolumeLabel;
use super::replication::ReplicationCommand;
use super::volume::{MAX_VOLUMES, MIN_VOLUME_BYTES, VolumeRecord};
use super::{ClusterUuid, Command, ControlState, Rejection, VolumeKind};
use gemel_base::units::VolumeId;

/// A state of an even older format is read as this one. Its missing fields have defaults.
pub(super) const OLDEST_FORMAT: u32 = 8;

/// A rule of today that older formats did not have.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// A webhook's URL is a secret.
    SecretUrls,
    /// A new volume does not purge a deleted one to get its name or its place.
    DeletedVolumesStay,
    /// A label's revision shows an undeletion or a promotion, and a recovery repeats these.
    RedoneChanges,
    /// A deleted volume stays while a descendant needs it.
    DeferredDeletion,
    /// A clone that was never written keeps its origin through a recovery.
    OriginOfEmptyClone,
    /// A label's revision shows that a volume has been mirrored.
    RedoneMirroring,
    /// The clones of compressed volumes are listed.
    CompressedClones,
    /// A scope's quota counts only the data of deleted and retired volumes.
    IdleVolumesCountByData,
    /// A migration starts over on a node with a new pool.
    MigrationOnNewPool,
    /// A forced recovery takes the revision of the newest label.
    ForcedRevision,
    /// A volume's catalogue entry follows it to another remote.
    MovedEntries,
    /// No new volume gets the target name of a deleted one that hosts had access to.
    RetiredTargets,
    /// The labels of a relabelled or purged volume are remembered.
    FormerLabels,
    /// A record is stored in one piece ([`super::layout`]).
    OneRecord,
    /// A command names its volume by ID.
    CommandsById,
    /// A volume remembers when it was promoted.
    PromotionTimes,
    /// Each received cut has a manifest, and a catalogue keeps no earlier entries.
    Manifests,
}

impl Rule {
    pub(super) fn first_format(self) -> u32 {
        match self {
            Self::SecretUrls => 12,
            Self::DeletedVolumesStay | Self::RedoneChanges => 20,
            Self::DeferredDeletion | Self::OriginOfEmptyClone => 21,
            Self::RedoneMirroring | Self::CompressedClones | Self::IdleVolumesCountByData => 22,
            Self::MigrationOnNewPool | Self::ForcedRevision | Self::MovedEntries => 23,
            Self::RetiredTargets
            | Self::FormerLabels
            | Self::OneRecord
            | Self::CommandsById
            | Self::PromotionTimes
            | Self::Manifests => 24,
        }
    }
}

impl Catalog {
    /// A replica's entries from before [`Rule::Manifests`], oldest first, each with the time at which it was replaced.
    pub fn former_entries(&self, id: ClusterUuid) -> impl Iterator<Item = &(u64, Entry)> {
        self.history.get(&id).into_iter().flatten()
    }

    /// Keeps an entry that has been replaced. An entry that has to give way leaves its time to the one before it.
    pub(super) fn remember(&mut self, id: ClusterUuid, entry: Entry, now_ms: u64, keep_ms: u64) {
        let all = self.history.entry(id).or_default();
        all.push((now_ms, entry));
        while all.len() > MAX_HISTORY
            || all.iter().map(|(_, entry)| entry.text_bytes()).sum::<usize>() > MAX_HISTORY_BYTES
        {
            let duration = |index: &usize| all[*index].0.saturating_sub(all[index - 1].0);
            let Some(shortest) = (1..all.len()).rev().min_by_key(duration) else { break };
            if all[0].0.saturating_add(keep_ms) < now_ms {
                all.remove(0);
            } else {
                let (until_ms, _) = all.remove(shortest);
                all[shortest - 1].0 = until_ms;
            }
        }
    }
}

/// The earlier entries of one replica, and their text. One is always kept.
const MAX_HISTORY: usize = 8;
const MAX_HISTORY_BYTES: usize = 4096;

/// The first format of a command that cannot wait for the format to be raised, which takes every voter. `None` for all others.
pub(super) fn format_of_essential(command: &Command) -> Option<u32> {
    match command {
        // Serving and failover.
        Command::BeginEpoch { .. }
        | Command::ForcePrimary { .. }
        | Command::RecordWatermarks { .. }
        | Command::SaveReservations { .. }
        | Command::VolumePurged { .. }
        | Command::SetMaintenance { .. } => Some(OLDEST_FORMAT),
        // A node reports its pool before it opens local volumes, and corrects the records that contradict it.
        Command::ReportPool { .. } | Command::ForceRecovery { .. } => Some(POOL_REPORTS_FORMAT),
        Command::RenameVolume { .. } => Some(18),
        Command::SetCompression { volume: Some(_), .. } => Some(21),
        // The space of deleted volumes counts as free.
        Command::PurgeDeletedVolume { .. } => Some(18),
        // A rollback in progress holds up its volumes.
        Command::Group(_) => Some(22),
        // Adding, replacing and removing members. A lost node takes its local volumes and their replication with it.
        Command::AddNode { .. }
        | Command::SetWitness { .. }
        | Command::SetKey { .. }
        | Command::RemoveNode { .. }
        | Command::RemoveWitness {}
        | Command::DeleteVolume { .. } => Some(OLDEST_FORMAT),
        Command::Replicate(ReplicationCommand::Swap(changes)) => {
            changes.values().all(|(_, new)| new.is_none()).then_some(19)
        }
        // The administrator who does that must be able to sign in.
        Command::UseCode { .. } => Some(21),
        Command::Batch(commands) => {
            commands.iter().try_fold(21, |format, command| Some(format_of_essential(command)?.max(format)))
        }
        _ => None,
    }
}

impl ControlState {
    /// False while the format is too old for [`Command::ReportPool`]. A node then serves without a report.
    pub fn takes_pool_reports(&self) -> bool {
        self.format.0 >= POOL_REPORTS_FORMAT
    }

    /// Whether deleted volumes count in the choice of the node with the floating addresses. Both nodes must choose alike.
    pub fn counts_deleted_for_addresses(&self) -> bool {
        self.format.0 < BASE_FORMAT
    }

    /// Whether the state's old format would purge a deleted volume for this command. A log may hold it, but it is not proposed.
    pub(super) fn would_purge_namesake(&self, command: &Command) -> bool {
        self.predates(Rule::DeletedVolumesStay)
            && matches!(command, Command::RenameVolume { new_name, .. } if self.deleted_volume(new_name).is_some())
    }

    /// When the format is raised to one with manifests, keeps the entries that describe the last points without one.
    pub(super) fn end_catalog_history(&mut self, format: u32) {
        if !self.predates(Rule::Manifests) || format < Rule::Manifests.first_format() {
            return;
        }
        let replicas = self.replications().filter(|(_, own)| own.is_read_only());
        for (remote, id, entry) in Vec::from_iter(
            replicas
                .filter_map(|(_, own)| Some((own.remote.clone(), own.id?, self.catalog_entry(own)?.clone()))),
        ) {
            let catalog = std::sync::Arc::make_mut(self.catalogs.entry(remote).or_default());
            catalog.history.entry(id).or_default().push((u64::MAX, entry));
        }
    }

    /// Whether the state's format is older than a rule.
    pub(super) fn predates(&self, rule: Rule) -> bool {
        self.format.0 < rule.first_format()
    }

    /// Refuses a command that only the state's old format does not allow.
    pub(super) fn check_legacy_limits(&self, command: &Command) -> Result<(), Rejection> {
        let too_new = |needed| Err(Rejection::NewerFormat { needed, present: self.format.0 });
        // 1.1.0 rejects these too, should one reach the log.
        if let Some(needed) = format_of_essential(command).filter(|needed| *needed > self.format.0) {
            return too_new(needed);
        }
        if self.format.0 >= 21 {
            return Ok(());
        }
        match command {
            Command::CreateVolume { size_bytes, .. }
            | Command::ResizeVolume { size_bytes, .. }
            | Command::AdoptVolume { label: VolumeLabel { size_bytes, .. }, .. }
            | Command::Replicate(ReplicationCommand::CreateReplica { size_bytes, .. })
                if *size_bytes < MIN_VOLUME_BYTES =>
            {
                too_new(21)
            }
            Command::CloneVolume { origin, .. } => match self.volume_by_id(*origin) {
                Some(origin) if self.ancestor_count(origin) >= MAX_ANCESTORS => {
                    Err(Rejection::LineageTooLong { volume: origin.name.clone(), limit: MAX_ANCESTORS })
                }
                _ => Ok(()),
            },
            Command::UndeleteVolume { name: super::VolumeKey::Name(name) } => {
                let origin = self.deleted_volume(name).and_then(|record| record.origin.as_ref());
                match origin.and_then(|origin| self.volume_by_id(origin.volume)) {
                    Some(origin) if origin.is_deleted() => too_new(21),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Clears what today's rules have recorded in fields that the state's old format does not have.
    pub(super) fn clear_newer_fields(&mut self) {
        let format = self.format.0;
        if format >= BASE_FORMAT {
            return;
        }
        self.change_volumes(VolumeKind::Replicated, |record| record.role_history = Default::default());
        self.remotes.identity_generation = 0;
        if format < 22 {
            self.change_volumes(VolumeKind::FormerlyProtected, |record| {
                record.former_policies = Default::default()
            });
            self.catalogs.clear();
        }
        if format < 10 {
            self.clear_secrets_revision = 0;
        }
        let has_labels = format >= POOL_REPORTS_FORMAT;
        let resized = self.volumes().filter(|record| record.was_shrunk || !has_labels && record.revision > 0);
        for id in Vec::from_iter(resized.map(|record| record.id)) {
            if let Ok(record) = self.volume_by_id_mut(id) {
                record.was_shrunk = false;
                record.revision = if has_labels { record.revision } else { 0 };
            }
        }
    }

    /// Before [`Rule::DeletedVolumesStay`], a new volume took the place of the oldest deleted one in a full table.
    pub(super) fn make_room_for(&mut self, new: &VolumeRecord) {
        if self.volumes.len() >= MAX_VOLUMES
            && let Some(oldest) = self.oldest_deleted_volume().map(|oldest| oldest.id)
        {
            self.purge(oldest, new.created_unix_ms);
        }
    }

    /// Before [`Rule::DeferredDeletion`], only such a clone kept a volume from being deleted.
    pub(super) fn live_clone(&self, volume: VolumeId) -> Option<&VolumeRecord> {
        self.clones(volume).find(|clone| !clone.is_deleted())
    }
}

/// The first format with labels in the pools, and with reports of them.
const POOL_REPORTS_FORMAT: u32 = 16;
/// The maximum number of a clone's ancestors before format 21.
const MAX_ANCESTORS: usize = 8;
