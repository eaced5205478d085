//! The contents of an announcement, and what it changes in the destination's catalogue.
//!
//! A source lists every volume that it sends or should send, and names those that it has deleted. A volume that is merely not
//! listed never counts as deleted: the source may have been reinstalled, or restored from a backup.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::admission::refused;
use super::grouping::is_automatic;
use super::records::by_identity;
use super::{Failure, PolicyGroup, frame};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::catalog::{Departure, Entry};
use gemel_cluster::state::replication::{Replication, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ClusterUuid, ControlState};
use gemel_message::message;

/// What a source tells one remote.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announcement {
    pub(super) volumes: BTreeMap<ClusterUuid, Entry>,
    pub(super) departures: BTreeMap<ClusterUuid, Departure>,
}

impl Announcement {
    pub(super) fn of(state: &ControlState, groups: &[PolicyGroup], remote: &RemoteName) -> Self {
        let departures = state.catalog(remote).departures.iter().copied().collect();
        let (mut all, mut machines) = (Self { volumes: BTreeMap::new(), departures }, BTreeSet::new());
        let mut others: BTreeMap<u64, Vec<&VolumeRecord>> = BTreeMap::new();
        let groups = || groups.iter().filter(|group| group.remote == *remote);
        let governed: BTreeSet<_> = groups().flat_map(|group| &group.volumes).collect();
        for (record, own) in state.all_replications().filter(|(_, replication)| replication.remote == *remote)
        {
            if own.is_read_only() || is_restored(own) || governed.contains(&record.id) {
                continue;
            }
            if record.is_deleted() || record.is_retired() {
                all.departures.extend(own.id.map(|id| (id, Departure::Deleted)));
            } else if own.source().is_some() {
                others.entry(own.group).or_default().push(record);
            }
        }
        let is_sent = |replication: &Replication| {
            replication.remote == *remote && replication.source().is_some() && !is_restored(replication)
        };
        let by_policy = groups().map(|group| {
            let sent = group.volumes.iter().filter(|id| state.replication(**id).is_none_or(is_sent));
            let records = Vec::from_iter(sent.filter_map(|id| state.volume_by_id(*id)));
            (Some(&group.policy), group.label.clone(), true, records)
        });
        let others = others.into_iter().map(|(number, records)| {
            (
                None,
                records.iter().find_map(|record| former_machine(state, record)),
                is_automatic(number),
                records,
            )
        });
        for (policy, label, is_automatic, records) in by_policy.chain(others) {
            let Some(first) = records.first() else { continue };
            let machine = match label {
                Some(label) if machines.insert((policy, label.clone())) => label,
                Some(label) => format!("{label} ({})", first.name),
                None => first.name.to_string(),
            };
            for record in records {
                let id = super::records::identity(state, record);
                // A disk that has arrived without its settings must not erase them on its way back.
                let received =
                    state.replication(record.id).and_then(|replication| state.catalog_entry(replication));
                let has_settings = id == state.volume_uuid(record)
                    || received.is_some_and(|entry| entry.settings.is_some())
                        && state.role_history(record.id).arrived_after.is_some();
                let entry = Entry {
                    machine: machine.clone(),
                    policy: policy.cloned(),
                    settings: has_settings
                        .then(|| gemel_cluster::state::catalog::DiskSettings::of(state, record)),
                    is_automatic,
                    ..entry_of(record)
                };
                all.volumes.insert(id, entry);
                all.departures.remove(&id);
            }
        }
        if !all.volumes.is_empty() {
            all.volumes.extend(left_behind(state, remote));
        }
        all
    }

    /// Its digest, which is zero only if it is empty, and its JSON.
    pub(super) fn encode(&self) -> (u64, Vec<u8>) {
        let json = serde_json::to_vec(self).expect("plain values encode");
        let digest = Sha256::digest(&json).iter().take(8).fold(0, |all, byte| (all << 8) | u64::from(*byte));
        (if *self == Self::default() { 0 } else { digest.max(1) }, json)
    }

    pub(super) fn decode(json: &[u8]) -> Result<Self, Failure> {
        let is_valid =
            |all: &Self| all.volumes.values().all(|entry| entry.is_valid() && entry.departure.is_none());
        serde_json::from_slice(json).ok().filter(is_valid).ok_or_else(frame::invalid)
    }

    /// The entries of the remote's catalogue that change.
    pub(super) fn changes(
        self,
        state: &ControlState,
        remote: &RemoteName,
        now_ms: u64,
    ) -> Result<BTreeMap<ClusterUuid, Option<Entry>>, Failure> {
        let (known, mut entries) = (&state.catalog(remote).entries, self.volumes);
        entries.values_mut().flat_map(|entry| &mut entry.settings).for_each(|settings| settings.fit(state));
        for (id, (record, own)) in by_identity(state, remote) {
            // A disk that was promoted without its settings does not get them from a source that was upgraded since.
            if id != state.volume_uuid(record)
                && !own.is_read_only()
                && known.get(&id).is_none_or(|entry| entry.settings.is_none())
            {
                entries.entry(id).and_modify(|entry| entry.settings = None);
            }
            let kept = match self.departures.get(&id) {
                Some(departure) => {
                    let entry = known.get(&id).cloned().unwrap_or_else(|| entry_of(record));
                    let earlier = entry.departure.filter(|(earlier, _)| earlier == departure);
                    Some(Entry {
                        departure: earlier.or(Some((*departure, now_ms))),
                        is_unlisted: false,
                        ..entry
                    })
                }
                None => {
                    // A volume that stands in for the remote's needs its machine's name for the way back.
                    let stands_in = !record.is_deleted() && id != state.volume_uuid(record);
                    let kept = known.get(&id).filter(|_| own.is_read_only() || stands_in).cloned();
                    kept.map(|entry| Entry { is_unlisted: entry.departure.is_none(), ..entry })
                }
            };
            if let Some(kept) = kept {
                entries.entry(id).or_insert(kept);
            }
        }
        if entries.len() > MAX_ENTRIES
            || serde_json::to_vec(&entries).is_ok_and(|json| json.len() > MAX_BYTES)
        {
            return Err(too_large());
        }
        let removed =
            Vec::from_iter(known.keys().filter(|id| !entries.contains_key(id)).map(|id| (*id, None)));
        let changed = entries.into_iter().filter(|(id, entry)| known.get(id) != Some(entry));
        Ok(changed.map(|(id, entry)| (id, Some(entry))).chain(removed).collect())
    }
}

/// The promoted volumes whose originals the remote has deleted. It refuses their reversal, and would not miss them in a failback.
fn left_behind(state: &ControlState, remote: &RemoteName) -> Vec<(ClusterUuid, Entry)> {
    let mut found = Vec::new();
    for (record, own) in state.replications().filter(|(_, replication)| replication.remote == *remote) {
        let is_in_use = own.role == ReplicationRole::Promoted && !record.is_retired();
        if is_in_use && state.catalog_entry(own).is_some_and(|entry| entry.is_deleted()) {
            let machine = former_machine(state, record).unwrap_or_else(|| record.name.to_string());
            found.extend(own.id.map(|id| (id, Entry { machine, ..entry_of(record) })));
        }
    }
    found
}

/// The key of the label by which a volume's former source has grouped it.
pub(super) fn machine_key<'a>(state: &'a ControlState, record: &VolumeRecord) -> Option<&'a str> {
    Some(state.catalog_entry(state.replication(record.id)?)?.machine.split_once('=')?.0)
}

fn former_machine(state: &ControlState, record: &VolumeRecord) -> Option<String> {
    let key = machine_key(state, record)?;
    Some(format!("{key}={}", record.labels.get(key)?))
}

/// A volume as a machine of its own.
pub(super) fn entry_of(record: &VolumeRecord) -> Entry {
    Entry {
        name: record.name.clone(),
        labels: record.shown_labels().into_owned(),
        description: record.description.clone(),
        machine: record.name.to_string(),
        policy: None,
        is_automatic: true,
        departure: None,
        settings: None,
        is_unlisted: false,
    }
}

/// The entry of a disk that another has replaced.
pub(super) fn as_deleted(entry: Entry, now_ms: u64) -> Entry {
    Entry { departure: Some((Departure::Deleted, now_ms)), is_automatic: true, ..entry }
}

/// Whether a source's record comes from a backup, and so may be older than what the remote knows.
fn is_restored(own: &Replication) -> bool {
    own.source().is_some_and(|source| source.is_paused && source.requests == 0)
}

pub(super) fn too_large() -> Failure {
    refused(message!("replication-catalog-too-large", max = MAX_BYTES >> 20))
}

/// Of an announcement and of a catalogue, as JSON. A change then fits one entry of the Raft log.
pub(super) const MAX_BYTES: usize = 3 << 20;
/// All volumes of a cluster, and the replicas of deleted ones.
const MAX_ENTRIES: usize = 6144;
