//! Orphans: replicas whose source has announced that it has deleted the volume.
//!
//! That is the word of an untrusted party. So only an administrator deletes an orphan, and many at once raise an alert.

use crate::names::spare;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::Replication;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};

/// When this cluster learnt that a replica's source was deleted, in milliseconds since the Unix epoch. If the volume
/// became a replica later, as in a failback, that time counts: hosts may have written to it until then.
pub fn orphaned_ms(state: &ControlState, own: &Replication) -> Option<u64> {
    let entry = state.catalog_entry(own).filter(|entry| entry.is_deleted() && own.replica().is_some())?;
    entry.departure.map(|(_, unix_ms)| unix_ms.max(own.since_unix_ms))
}

/// The orphans of a remote, by number, each with its [`orphaned_ms`].
pub fn orphans<'a>(state: &'a ControlState, remote: &RemoteName) -> Vec<(&'a VolumeRecord, u64)> {
    let of_remote = state.replications().filter(|(_, replication)| replication.remote == *remote);
    of_remote.filter_map(|(record, replication)| Some((record, orphaned_ms(state, replication)?))).collect()
}

/// How long a remote's orphans are kept by default. Those of a removed remote do not expire: an intruder may have deleted their sources.
pub fn keep_seconds(state: &ControlState, remote: &RemoteName) -> u64 {
    crate::pairing::paired(state, remote).map_or(u64::MAX, |known| known.policy.keep_seconds)
}

/// What to do about a replica that receives nothing, if another disk may have replaced it.
pub fn advice_if_replaced(state: &ControlState, record: &VolumeRecord) -> Option<Message> {
    let (other, remote) = (&namesake(state, record)?.name, &state.replication(record.id)?.remote);
    Some(message!("action-check-replaced", remote, volume = record.name, other))
}

/// The volume of the same remote that has the name of this replica, if the replica has a spare name.
///
/// After a failback, such a disk can be a replica at both sites. Neither has deleted it, so it is not an orphan.
pub(super) fn namesake<'a>(state: &'a ControlState, record: &VolumeRecord) -> Option<&'a VolumeRecord> {
    let own = state.replication(record.id).filter(|replication| replication.replica().is_some())?;
    let id = own.id?;
    let others = state.replications().filter(|(_, theirs)| theirs.remote == own.remote);
    others
        .map(|(other, _)| other)
        .find(|other| other.id != record.id && spare(&other.name, id) == record.name)
}

/// Whether a remote has deleted a quarter of its volumes within a week, or has left none whose age would show its silence.
///
/// Only volumes from before the week's first deletion count. So short-lived ones neither raise the alert nor hide a loss.
pub fn is_mass_deletion(state: &ControlState, remote: &RemoteName, now_ms: u64) -> bool {
    let of_remote = state.replications().filter(|(_, replication)| replication.remote == *remote);
    let mut lives = Vec::from_iter(
        of_remote.map(|(record, replication)| (record.created_unix_ms, orphaned_ms(state, replication))),
    );
    if lives.iter().all(|(_, ended)| ended.is_some()) {
        return !lives.is_empty();
    }
    lives.retain(|(_, ended)| ended.is_none_or(|ms| now_ms.saturating_sub(ms) < WEEK_MS));
    let Some(first_ms) = lives.iter().filter_map(|(_, ended)| *ended).min() else { return false };
    lives.retain(|(created_ms, _)| *created_ms <= first_ms);
    let deleted = lives.iter().filter(|(_, ended)| ended.is_some()).count();
    deleted >= MIN_DELETIONS && deleted * 4 >= lives.len()
}

const WEEK_MS: u64 = 7 * 86_400_000;
/// Fewer are probably the disks of one machine.
const MIN_DELETIONS: usize = 4;
