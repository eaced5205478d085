//! The names of replicas that no administrator names. A name belongs to the volume that has it at the source now; a replica that
//! cannot have its name gets a *spare* one.
//!
//! Guarantee: a remote renames only its own replicas. Their target names, WWIDs and recovery points stay.

use std::collections::{BTreeMap, BTreeSet};

use super::incoming::is_taking_copy;
use super::records::by_identity;
use super::{Event, Failure, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{MAX_VOLUME_NAME_BYTES, RemoteName, VolumeName};
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::replication::ReplicationRole;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ClusterUuid, Command, ControlState};

impl<S: Site> Replicator<S> {
    /// Frees the names that the remote's volumes need, and replaces spare names.
    pub(super) async fn follow_names(&self, remote: &RemoteName) -> Result<(), Failure> {
        // A replica that has given way may get its source's new name in the second round.
        for _ in 0..2 {
            let (mut guard, mut commands, mut former) = (BTreeMap::new(), Vec::new(), Vec::new());
            self.site.state(|state| {
                for (record, name) in renamings(state, remote) {
                    let own = state.replication(record.id);
                    guard.insert(record.id, (own.map(|replication| replication.revision), own.cloned()));
                    commands.push(Command::from(CatalogCommand::Name(record.id, name)));
                    former.push((record.id, record.name.clone()));
                }
            });
            if commands.is_empty() {
                break;
            }
            commands.push(Command::Replicate(ReplicationCommand::Swap(guard)));
            self.site.apply_batch(commands).await?;
            former.into_iter().for_each(|(id, name)| self.site.log(id, Event::Renamed(name)));
        }
        Ok(())
    }
}

/// The replicas to rename, in order.
pub(super) fn renamings<'a>(
    state: &'a ControlState,
    remote: &RemoteName,
) -> Vec<(&'a VolumeRecord, VolumeName)> {
    let (local, entries) = (by_identity(state, remote), &state.catalog(remote).entries);
    let is_movable = |record: &VolumeRecord| {
        let is_own = state
            .replication(record.id)
            .is_some_and(|replication| replication.remote == *remote && replication.replica().is_some());
        is_own && !record.is_deleted() && !is_taking_copy(state, record.id)
    };
    // Their machines run here. A disk that they lack is restored from a backup, under its name.
    let promoted = local.iter().filter(|(_, (_, own))| own.role == ReplicationRole::Promoted);
    let running = BTreeSet::from_iter(promoted.filter_map(|(id, _)| Some(&entries.get(id)?.machine)));
    let mut wanted = BTreeMap::new();
    for (id, entry) in entries.iter().filter(|(_, entry)| entry.is_automatic && entry.departure.is_none()) {
        let replica = local.get(id).map(|(record, _)| *record);
        if replica.is_none_or(|record| {
            record.name != entry.name
                && has_spare_name(state, record)
                && is_movable(record)
                && !running.contains(&entry.machine)
        }) {
            wanted.insert(&entry.name, replica);
        }
    }
    let mut renamed = Vec::new();
    for (name, replica) in wanted.into_iter().filter(|(name, _)| state.deleted_volume(name).is_none()) {
        if let Some(holder) = state.volume(name) {
            let theirs =
                state.replication(holder.id).and_then(|replication| state.catalog_entry(replication));
            if !is_movable(holder)
                || !theirs.is_some_and(|entry| entry.departure.is_some() || entry.name != *name)
            {
                continue;
            }
            renamed.push((holder, aside(state, holder.id, name)));
        }
        renamed.extend(replica.map(|record| (record, name.clone())));
    }
    renamed
}

/// A free spare name for a replicated volume that is now called `name`.
pub(super) fn aside(state: &ControlState, volume: VolumeId, name: &VolumeName) -> VolumeName {
    let id = state
        .replication(volume)
        .and_then(|replication| replication.id)
        .unwrap_or_else(|| state.derived_uuid(volume));
    free_spare(state, name, id)
}

/// A spare name that no volume has.
pub(super) fn free_spare(state: &ControlState, name: &VolumeName, id: ClusterUuid) -> VolumeName {
    let endings =
        std::iter::once(suffix(id)).chain((2..u32::MAX).map(|number| format!(".{number}{}", suffix(id))));
    let mut names = endings.map(|ending| with_ending(name, &ending));
    names.find(|name| is_free(state, name)).unwrap_or_else(|| name.clone())
}

/// `name`, and eight hexadecimal digits of the volume's identity.
pub(super) fn spare(name: &VolumeName, id: ClusterUuid) -> VolumeName {
    with_ending(name, &suffix(id))
}

pub(super) fn has_spare_name(state: &ControlState, record: &VolumeRecord) -> bool {
    state
        .replication(record.id)
        .and_then(|replication| replication.id)
        .is_some_and(|id| record.name.as_str().ends_with(&suffix(id)))
}

pub(super) fn is_free(state: &ControlState, name: &VolumeName) -> bool {
    state.volume(name).is_none() && state.deleted_volume(name).is_none()
}

pub(super) fn with_ending(name: &VolumeName, ending: &str) -> VolumeName {
    let stem: String = name.as_str().chars().take(MAX_VOLUME_NAME_BYTES - ending.len()).collect();
    format!("{stem}{ending}").parse().unwrap_or_else(|_| name.clone())
}

fn suffix(id: ClusterUuid) -> String {
    format!(".{:08x}", u128::from_be_bytes(id.0) as u32)
}
