//! Catalogues: what each remote has said about the volumes that it sends here, and the volumes that this cluster no longer
//! sends. Since format 22.
//!
//! A catalogue is data from an untrusted party. No scope and no policy reads it: its labels reach a volume only by a promotion.

use std::collections::BTreeMap;
use std::sync::Arc;

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::deferred::DeferCommand;
use super::format::INTEGRITY_FORMAT;
use super::naming::{MAX_DESCRIPTION_CHARS, MAX_LABELS, is_label, is_line};
use super::replication::Replication;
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
        /// The remote.
        remote: RemoteName,
        /// The digest from which the changes were computed.
        expected: u64,
        /// The new digest.
        digest: u64,
        /// The entries to replace or remove.
        changes: BTreeMap<ClusterUuid, Option<Entry>>,
    },
    /// Restores a catalogue from a backup.
    Restore(RemoteName, Catalog),
    /// Gives a volume this name, whichever it has now. Later commands of a batch can then rely on the name.
    Name(VolumeId, VolumeName),
}

impl From<CatalogCommand> for Command {
    fn from(command: CatalogCommand) -> Self {
        Self::Defer(DeferCommand::Catalog(command))
    }
}

impl Entry {
    /// Whether the source has deleted the volume.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        matches!(self.departure, Some((Departure::Deleted, _)))
    }

    /// Whether a volume of this cluster could have these labels and this description.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.labels.len() <= MAX_LABELS
            && self.labels.iter().all(|(key, value)| !value.is_empty() && is_label(key, value))
            && is_line(&self.description, MAX_DESCRIPTION_CHARS)
            && is_line(&self.machine, MAX_MACHINE_CHARS)
    }

    /// Only the labels and the description that a volume lacks, and has room for.
    #[must_use]
    pub fn additions_to(&self, record: &VolumeRecord) -> Self {
        let new = self.labels.clone().into_iter().filter(|(key, _)| !record.labels.contains_key(key));
        let labels = new.take(MAX_LABELS.saturating_sub(record.labels.len())).collect();
        let description =
            if record.description.is_empty() { self.description.clone() } else { String::new() };
        Self { labels, description, ..self.clone() }
    }

    /// The commands that give a volume `name`, and the source's labels and description. Its other labels stay, as far as they fit.
    #[must_use]
    pub fn commands(&self, record: &VolumeRecord, name: &VolumeName) -> [Command; 2] {
        let own = record.labels.keys().filter(|key| !self.labels.contains_key(*key));
        let surplus =
            own.skip(MAX_LABELS.saturating_sub(self.labels.len())).map(|key| (key.clone(), String::new()));
        let labels = self.labels.clone().into_iter().chain(surplus).collect();
        let description = Some(self.description.clone()).filter(|text| !text.is_empty());
        [
            CatalogCommand::Name(record.id, name.clone()).into(),
            Command::DescribeVolume { volume: name.clone(), description, labels },
        ]
    }
}

#[doc(hidden)]
impl ControlState {
    /// A remote's catalogue.
    #[must_use]
    pub fn catalog(&self, remote: &RemoteName) -> &Catalog {
        static EMPTY: Catalog = Catalog { digest: 0, entries: BTreeMap::new(), departures: Vec::new() };
        self.catalogs.get(remote).map_or(&EMPTY, Arc::as_ref)
    }

    /// What the remote has said about the other end of a replication.
    #[must_use]
    pub fn catalog_entry(&self, own: &Replication) -> Option<&Entry> {
        self.catalog(&own.remote).entries.get(&own.id?)
    }

    /// The commands that restore the catalogues.
    pub fn catalog_commands(&self) -> impl Iterator<Item = Command> {
        self.catalogs
            .iter()
            .map(|(remote, own)| CatalogCommand::Restore(remote.clone(), Catalog::clone(own)).into())
    }

    pub(super) fn change_catalog(&mut self, command: CatalogCommand) -> Result<Outcome, Rejection> {
        let (remote, catalog) = match command {
            CatalogCommand::Name(id, new_name) => {
                let name = self.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.name.clone();
                return self.rename_volume(&name, new_name);
            }
            CatalogCommand::Restore(remote, catalog) => (remote, catalog),
            CatalogCommand::Update { remote, expected, digest, changes } => {
                self.remote(&remote)?;
                let mut catalog = self.catalog(&remote).clone();
                if std::mem::replace(&mut catalog.digest, digest) != expected {
                    return Ok(Outcome::Unchanged);
                }
                catalog.entries.retain(|id, _| !changes.contains_key(id));
                catalog.entries.extend(changes.into_iter().filter_map(|(id, entry)| Some((id, entry?))));
                (remote, catalog)
            }
        };
        if !catalog.entries.values().all(Entry::is_valid) {
            return Err(Category::Invalid.because(message!("remote-catalog-invalid", remote)));
        }
        self.catalogs.insert(remote, Arc::new(catalog));
        Ok(Outcome::Changed)
    }

    /// Records why a replication record has been removed or, with `None`, that its identity is in use again.
    pub(super) fn set_departure(&mut self, own: &Replication, departure: Option<Departure>) {
        let Some(id) = own.id.filter(|_| self.format >= INTEGRITY_FORMAT && self.remote(&own.remote).is_ok())
        else {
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

/// A label, and the name of a volume.
const MAX_MACHINE_CHARS: usize = 384;
/// As many as a remote has replicas.
const MAX_DEPARTURES: usize = 2048;
