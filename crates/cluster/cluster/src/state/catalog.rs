//! Catalogues: what each remote has said about the volumes that it sends here, and the volumes that this cluster no longer
//! sends.
//!
//! A catalogue is data from an untrusted party. No scope and no policy reads it: its labels reach a volume only by a promotion.
//! What a disk was in its recovery points is in their [manifests](super::manifest).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::lun::MAX_LUN;
use super::manifest::{Manifest, Points};
use super::nvme::NAMESPACES;
use super::tier::Tier;
use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::access::AllowedInitiator;
use super::deletion::RETIRED_LABEL;
use super::legacy::Rule;
use super::limits::VolumeLimits;
use super::naming::{MAX_DESCRIPTION_CHARS, MAX_LABELS, is_label, is_line};
use super::policy::SCRATCH_KEY;
use super::replication::Replication;
use super::schedule::{SnapshotSchedule, SnapshotSchedules};
use super::volume::VolumeRecord;
use super::{Category, ClusterUuid, Command, ControlState, Outcome, Rejection, is_zero};
use crate::name::{PolicyName, RemoteName, VolumeName};
use gemel_base::units::VolumeId;

/// The catalogues that this cluster and one remote exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Catalog {
    /// Identifies the remote's last announcement. Zero for none, or an empty one.
    pub digest: u64,
    /// The remote's volumes, by identity. Some may have no replica yet.
    pub entries: BTreeMap<ClusterUuid, Entry>,
    /// This cluster's volumes whose replication record is gone, oldest first.
    pub departures: Vec<(ClusterUuid, Departure)>,
    /// What format 23 has recorded in place of manifests: see [`Self::former_entries`].
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) history: BTreeMap<ClusterUuid, Vec<(u64, Entry)>>,
}

/// A volume, as its source describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its name at the source.
    pub name: VolumeName,
    /// Its labels there.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub labels: BTreeMap<String, String>,
    /// Its description there.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub description: String,
    /// Its consistency group: a label as `KEY=VALUE`, or the name of the group's first volume.
    pub machine: String,
    /// The policy that has formed that group.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub policy: Option<PolicyName>,
    /// Whether a policy or a reversal by label sends it, so that no administrator chooses its replica's name.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_automatic: bool,
    /// Why it is no longer sent, and when this cluster learnt that, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub departure: Option<(Departure, u64)>,
    /// Its settings there.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub settings: Option<DiskSettings>,
    /// Whether the remote's last announcement has omitted it, as after a failback.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_unlisted: bool,
}

/// The settings that go with a disk to another site. Zero means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskSettings {
    #[serde(skip_serializing_if = "is_zero")]
    iops: u64,
    #[serde(skip_serializing_if = "is_zero")]
    bytes_per_second: u64,
    #[serde(skip_serializing_if = "is_zero")]
    quota_bytes: u64,
    #[serde(skip_serializing_if = "is_zero")]
    schedules: Vec<SnapshotSchedule>,
    /// `None` if it was never compressed.
    #[serde(skip_serializing_if = "is_zero")]
    compress: Option<bool>,
    /// `None` if it is unknown. Since format 24, like the mappings.
    #[serde(skip_serializing_if = "is_zero")]
    tier: Option<Tier>,
    #[serde(skip_serializing_if = "is_zero")]
    pub mappings: Vec<Mapping>,
}

/// A host or group that has a disk at its source. That grants nothing here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    pub owner: AllowedInitiator,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lun: Option<u16>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_read_only: bool,
}

impl DiskSettings {
    /// Those of a volume. A platform maps its disks by itself, so its hosts are left out.
    pub fn of(state: &ControlState, record: &VolumeRecord) -> Self {
        let VolumeLimits { iops, bytes_per_second, quota_bytes, .. } = record.limits;
        let owners =
            record.access.iter().filter(|owner| state.has_entry(owner) && state.owner_of(owner).is_none());
        let mappings = owners.take(MAX_MAPPINGS).map(|owner| Mapping {
            owner: owner.clone(),
            lun: state.shared_target(owner).and_then(|target| target.lun_of(record.id)),
            is_read_only: record.read_only.contains(owner),
        });
        // A disk that has arrived without its tier must not reset that of its original.
        let has_tier = record.tier != Tier::Auto
            || state.is_original(record)
            || state.settings_at_source(record).is_some_and(|received| received.tier.is_some());
        Self {
            iops,
            bytes_per_second,
            quota_bytes,
            schedules: record.snapshot_schedules.iter().collect(),
            compress: record.compress,
            tier: has_tier.then_some(record.tier),
            mappings: mappings.collect(),
        }
    }

    /// Leaves out what a state before format 24 cannot store.
    pub fn fit(&mut self, state: &ControlState) {
        if !state.counts_revisions() {
            (self.tier, self.mappings) = Default::default();
        }
    }

    /// The same, but no schedule keeps fewer snapshots than the volume's own, or protects them for less time.
    fn keeping_snapshots_of(&self, record: &VolumeRecord) -> Self {
        let mut settings = self.clone();
        for own in record.snapshot_schedules.iter() {
            for theirs in
                settings.schedules.iter_mut().filter(|theirs| theirs.every_seconds == own.every_seconds)
            {
                theirs.keep = theirs.keep.max(own.keep);
                theirs.protect_seconds = theirs.protect_seconds.max(own.protect_seconds);
            }
        }
        settings
    }

    /// The commands that give them to a volume. A remote has chosen the values, so those that this cluster would reject are left out.
    pub fn commands(&self, record: &VolumeRecord, key: &super::VolumeKey) -> Vec<Command> {
        let &Self { iops, bytes_per_second, quota_bytes, .. } = self;
        let (limits, mut commands) =
            (VolumeLimits { iops, bytes_per_second, quota_bytes, ..record.limits }, Vec::new());
        if let Some(tier) = self.tier.filter(|tier| *tier != record.tier) {
            commands.push(Command::SetVolumeTier { volume: key.clone(), tier });
        }
        if limits != record.limits && limits.check().is_ok() {
            commands.push(Command::SetVolumeLimits { volume: key.clone(), limits });
        }
        if let Some(is_on) = self.compress.filter(|is_on| *is_on != record.is_compressed()) {
            commands.push(Command::SetCompression { volume: Some(key.clone()), is_on });
        }
        let schedules =
            self.schedules.iter().fold(SnapshotSchedules::default(), |all, schedule| all.with(*schedule));
        if schedules != record.snapshot_schedules && schedules.check(&record.name).is_ok() {
            commands.push(Command::SetSnapshotSchedule { volume: key.clone(), schedule: None });
            commands.extend(
                schedules
                    .iter()
                    .map(|schedule| Command::AddSnapshotSchedule { volume: key.clone(), schedule }),
            );
        }
        commands
    }
}

/// Why a volume is no longer sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// It was deleted.
    Deleted,
    /// Its replication was removed.
    Stopped,
}

/// A change of catalogues, or one that follows from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CatalogCommand {
    /// Records an announcement. Does nothing unless the catalogue still has the digest `expected`.
    Update {
        remote: RemoteName,
        /// The digest from which the changes were computed.
        expected: u64,
        digest: u64,
        /// The entries to replace or remove.
        changes: BTreeMap<ClusterUuid, Option<Entry>>,
        /// The time, in milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// Restores a catalogue from a backup.
    Restore(RemoteName, Catalog),
    /// Sets entries that this cluster knows better than the remote, until the remote describes them again.
    Record(RemoteName, BTreeMap<ClusterUuid, Entry>),
    /// Gives a volume this name, whichever it has now. Later commands of a batch can then rely on the name.
    Name(VolumeId, VolumeName),
    /// Records the manifest of a cut that has arrived.
    Manifest(Manifest),
    /// Records that a volume no longer has a recovery point in these ranges.
    Expire(VolumeId, Vec<Points>),
}

impl From<CatalogCommand> for Command {
    fn from(command: CatalogCommand) -> Self {
        Self::Catalog(command)
    }
}

impl Entry {
    /// Whether the source has deleted the volume.
    pub fn is_deleted(&self) -> bool {
        matches!(self.departure, Some((Departure::Deleted, _)))
    }

    /// Whether a volume of this cluster could have these labels and this description.
    pub fn is_valid(&self) -> bool {
        self.labels.len() <= MAX_LABELS
            && self.labels.iter().all(|(key, value)| !value.is_empty() && is_label(key, value))
            && is_line(&self.description, MAX_DESCRIPTION_CHARS)
            && is_line(&self.machine, MAX_MACHINE_CHARS)
            && self.settings.as_ref().is_none_or(|settings| {
                settings.schedules.len() <= MAX_ANNOUNCED_SCHEDULES && settings.mappings.len() <= MAX_MAPPINGS
            })
    }

    /// The size of its name, labels and other texts.
    pub fn text_bytes(&self) -> usize {
        let labels: usize = self.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        labels + self.name.as_str().len() + self.description.len() + self.machine.len()
    }

    /// Only the labels and the description that a volume lacks, and has room for. A mark that ends its protection stays if both have it.
    pub fn additions_to(&self, record: &VolumeRecord) -> Self {
        let own = record.shown_labels();
        let new = self.labels.clone().into_iter().filter(|(key, _)| !own.contains_key(key));
        let marks = marks(record).filter(|(key, value)| self.labels.get(key) == Some(value));
        let labels = new.take(MAX_LABELS.saturating_sub(own.len())).chain(marks).collect();
        let description =
            if record.description.is_empty() { self.description.clone() } else { String::new() };
        Self { labels, description, ..self.clone() }
    }

    /// The commands that give a volume `name`, and the source's labels, description and settings. Its other labels stay, as far as they fit.
    /// It is retired or scratch only if the source is.
    ///
    /// The hosts of its platform lose their access. The platform does not see a replica, so it cannot have revoked that itself, and
    /// the hosts' caches are outdated.
    pub fn commands(&self, state: &ControlState, record: &VolumeRecord, name: &VolumeName) -> Vec<Command> {
        let own = record.labels.keys().filter(|key| !self.labels.contains_key(*key));
        let surplus =
            own.skip(MAX_LABELS.saturating_sub(self.labels.len())).map(|key| (key.clone(), String::new()));
        let revived = marks(record).map(|(key, _)| (key, String::new()));
        let labels = revived.chain(self.labels.clone()).chain(surplus).collect();
        let description = Some(self.description.clone()).filter(|text| !text.is_empty());
        let key = state.key_as(record.id, name);
        let described = [
            CatalogCommand::Name(record.id, name.clone()).into(),
            Command::DescribeVolume { volume: key.clone(), description, labels },
        ];
        let is_platforms = |entry: &&AllowedInitiator| {
            let scope = state.owner_of(entry).and_then(|label| label.split_once('='));
            scope.is_some_and(|(key, value)| {
                self.labels.get(key).or(record.labels.get(key)).is_some_and(|label| label == value)
            })
        };
        let deny = |entry: &AllowedInitiator| Command::DenyInitiator {
            volume: key.clone(),
            initiator: entry.clone(),
        };
        described
            .into_iter()
            .chain(record.access.iter().filter(is_platforms).map(deny))
            .chain(self.settings.iter().flat_map(|settings| match state.is_original(record) {
                // The other site may have less space. Its choice must not delete the snapshots here.
                true => settings.keeping_snapshots_of(record).commands(record, &key),
                false => settings.commands(record, &key),
            }))
            .collect()
    }
}

impl ControlState {
    /// A remote's catalogue.
    pub fn catalog(&self, remote: &RemoteName) -> &Catalog {
        static EMPTY: Catalog =
            Catalog { digest: 0, entries: BTreeMap::new(), departures: Vec::new(), history: BTreeMap::new() };
        self.catalogs.get(remote).map_or(&EMPTY, Arc::as_ref)
    }

    /// What the remote has said about the other end of a replication.
    pub fn catalog_entry(&self, own: &Replication) -> Option<&Entry> {
        self.catalog(&own.remote).entries.get(&own.id?)
    }

    /// The number that a disk has at its source, if a host or group can get it here and knows the disk by no other.
    pub fn lun_at_source(&self, record: &VolumeRecord, owner: &AllowedInitiator) -> Option<u16> {
        let mappings =
            self.settings_at_source(record)?.mappings.iter().filter(|mapping| mapping.lun.is_some());
        let lun = mappings.min_by_key(|mapping| mapping.owner != *owner)?.lun?;
        let mut known =
            self.shared_target(owner).into_iter().flat_map(|target| target.luns().chain(target.retired()));
        let is_valid = lun <= MAX_LUN && (lun < NAMESPACES || !record.is_nvme);
        (is_valid && known.all(|(number, volume)| number != lun && volume != record.id)).then_some(lun)
    }

    fn settings_at_source(&self, record: &VolumeRecord) -> Option<&DiskSettings> {
        self.catalog_entry(record.replication.as_ref()?)?.settings.as_ref()
    }

    /// Whether a volume was created here, and does not stand in for one of a remote.
    fn is_original(&self, record: &VolumeRecord) -> bool {
        record.replication.as_ref().is_none_or(|own| own.id == Some(self.volume_uuid(record)))
    }

    pub(super) fn change_catalog(&mut self, command: CatalogCommand) -> Result<Outcome, Rejection> {
        let (remote, catalog) = match command {
            CatalogCommand::Name(id, new_name) => {
                let name = self.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.name.clone();
                return self.rename_volume(&name, new_name);
            }
            CatalogCommand::Manifest(manifest) => return Ok(self.add_manifest(manifest)),
            CatalogCommand::Expire(volume, points) => return Ok(self.expire_points(volume, &points)),
            CatalogCommand::Restore(remote, catalog) => (remote, catalog),
            CatalogCommand::Record(remote, entries) => {
                let mut catalog = Catalog { digest: 0, ..self.catalog(&remote).clone() };
                catalog.entries.extend(entries);
                (remote, catalog)
            }
            CatalogCommand::Update { remote, expected, digest, changes, unix_ms } => {
                let keep_ms = self.remote(&remote)?.policy.keep_seconds.saturating_mul(1000);
                let mut catalog = self.catalog(&remote).clone();
                if std::mem::replace(&mut catalog.digest, digest) != expected {
                    return Ok(Outcome::Unchanged);
                }
                let replicas =
                    self.replications_with(&remote).filter(|replication| replication.is_read_only());
                let replicas = BTreeSet::from_iter(replicas.filter_map(|replication| replication.id));
                for (id, entry) in changes {
                    let Some(entry) = entry else {
                        catalog.entries.remove(&id);
                        continue;
                    };
                    if let Some(former) = catalog.entries.insert(id, entry)
                        && self.predates(Rule::Manifests)
                    {
                        catalog.remember(id, former, unix_ms, keep_ms);
                    }
                }
                catalog.history.retain(|id, _| replicas.contains(id));
                (remote, catalog)
            }
        };
        if !catalog.entries.values().all(Entry::is_valid) {
            return Err(Category::Invalid.because(message!("remote-catalog-invalid", remote)));
        }
        self.catalogs.insert(remote, Arc::new(catalog));
        Ok(Outcome::Changed)
    }

    /// Called before a volume's record is replaced. If its remote changes, the former one must not miss it. A source needs its
    /// machine and its settings for the new one.
    pub(super) fn move_entry(&mut self, volume: VolumeId, new: &Replication) {
        if self.predates(Rule::MovedEntries) {
            return;
        }
        let old = self.replication(volume).filter(|old| old.remote != new.remote);
        let Some((id, former)) = old.and_then(|old| Some((old.id?, old.remote.clone()))) else { return };
        let entry =
            self.catalogs.get_mut(&former).and_then(|catalog| Arc::make_mut(catalog).entries.remove(&id));
        if let Some(entry) = entry.filter(|_| new.source().is_some()) {
            let catalog = Arc::make_mut(self.catalogs.entry(new.remote.clone()).or_default());
            catalog.entries.entry(id).or_insert(Entry { departure: None, is_unlisted: true, ..entry });
        }
    }

    /// Records why a replication record has been removed or, with `None`, that its identity is in use again.
    pub(super) fn set_departure(&mut self, own: &Replication, departure: Option<Departure>) {
        let Some(id) = own.id.filter(|_| self.remote(&own.remote).is_ok()) else {
            return;
        };
        if departure.is_none() && self.catalog(&own.remote).departures.iter().all(|(other, _)| *other != id) {
            return;
        }
        let departures = &mut Arc::make_mut(self.catalogs.entry(own.remote.clone()).or_default()).departures;
        departures.retain(|(other, _)| *other != id);
        departures.extend(departure.map(|departure| (id, departure)));
        departures.drain(..departures.len().saturating_sub(MAX_DEPARTURES));
    }
}

/// The labels that take a volume out of its policies.
fn marks(record: &VolumeRecord) -> impl Iterator<Item = (String, String)> {
    let labels = record.shown_labels().into_owned().into_iter();
    labels.filter(|(key, _)| key == RETIRED_LABEL || key == SCRATCH_KEY && record.is_scratch())
}

/// A label, and the name of a volume.
const MAX_MACHINE_CHARS: usize = 384;
/// More than a volume can have.
const MAX_ANNOUNCED_SCHEDULES: usize = 16;
/// Of one disk. They count toward the size of an announcement.
const MAX_MAPPINGS: usize = 4;
/// As many as a remote has replicas.
const MAX_DEPARTURES: usize = 2048;
