//! What administrators do: start, change and stop a replication.
//!
//! Except for [`remove`], each act applies to the volume's whole group. Any node can plan it; the primaries do the
//! rest.

use std::collections::BTreeMap;

use super::admission::refused;
use super::frame::MAX_GROUP_VOLUMES;
use super::grouping::group_number;
use super::incoming::{awaited_copy, copy_of, is_taking_copy, origin_of};
use super::pairing::inherit_limits;
use super::records::record_in;
use super::records::{Group, group_of};
use super::recovery::rehearsal::check_not_member;
use super::{Draft, Inquiry, all};
use super::{Failure, FailureKind};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::replication::{
    ReplicaState, Replication, ReplicationCommand, ReplicationRole, SourceState,
};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::message;

/// The volumes to replicate at one cut.
#[derive(Clone, Debug)]
pub struct NewReplication {
    /// Each volume, and its name at the remote if one is given.
    pub volumes: BTreeMap<VolumeName, Option<VolumeName>>,
    /// The destination.
    pub remote: RemoteName,
    pub settings: Settings,
}

/// Changes to a source's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The time between recovery points.
    pub every_seconds: Option<u64>,
    /// The maximum age of the last one. By default, twice that time.
    pub objective_seconds: Option<u64>,
    /// Whether the schedule is suspended.
    pub is_paused: Option<bool>,
}

/// Starts to replicate volumes, if the remote accepts them. Volumes that are already sent there form a new group.
///
/// # Errors
/// If a volume is replicated otherwise, or the remote refuses it.
pub fn add(draft: &mut dyn Draft, new: &NewReplication) -> Result<(), Failure> {
    check_group_size(new.volumes.len())?;
    let state = draft.state();
    let members = new.volumes.keys().filter_map(|name| Some(state.volume(name)?.id)).collect();
    let group = group_number(draft, &members, false);
    let swap = all(new.volumes.iter().map(|(volume, name)| {
        let (record, known) = find(&state, volume)?;
        let mut own = match known {
            Some(known) if known.remote == new.remote && known.source().is_some() => known.clone(),
            Some(known) if known.is_read_only() => {
                return Err(refused(message!("replica-not-sendable", volume, remote = known.remote)));
            }
            Some(known) => {
                return Err(refused(message!("replication-exists", volume, remote = known.remote)));
            }
            None => {
                Replication { id: Some(state.volume_uuid(record)), ..new_record(draft, record, &new.remote) }
            }
        };
        let source = own.source().cloned().unwrap_or_default();
        own.role = ReplicationRole::Source(SourceState { pending: None, is_sent: false, ..source });
        own.group = group;
        Settings { is_paused: Some(false), ..new.settings }.apply(&mut own)?;
        request(&mut own, false);
        inherit_limits(draft, record, &new.remote)?;
        choose_name(draft, record, &mut own, name.as_ref())?;
        Ok((record.id, (known.map(|known| known.revision), Some(own))))
    }))?;
    draft.apply(vec![Command::Replicate(ReplicationCommand::Swap(swap.into_iter().collect()))])
}

/// Sets a source's name at the remote, and checks that the remote accepts the volume under it.
fn choose_name(
    draft: &mut dyn Draft,
    record: &VolumeRecord,
    own: &mut Replication,
    wanted: Option<&VolumeName>,
) -> Result<(), Failure> {
    own.remote_volume = wanted.unwrap_or(&own.remote_volume).clone();
    let (state, volume, remote, name) = (draft.state(), &record.name, &own.remote, &own.remote_volume);
    let rival = state.replications().find(|(other, theirs)| {
        other.id != record.id
            && theirs.source().is_some()
            && (&theirs.remote, &theirs.remote_volume) == (remote, name)
    });
    match (draft.ask(record, own).map(|holding| holding.name), rival) {
        (Ok(Some(name)), _) if wanted.is_some_and(|wanted| *wanted != name) => {
            return Err(refused(message!("replica-named-otherwise", volume, remote, name)));
        }
        (Ok(Some(name)), _) => own.remote_volume = name,
        // The remote's advice would be to overwrite the other volume's replica.
        (Ok(None) | Err(Failure { kind: FailureKind::Refused, .. }), Some((other, _))) => {
            return Err(refused(message!("replica-name-in-use", other = other.name, remote, name)));
        }
        (asked, _) => drop(asked?),
    }
    Ok(())
}

/// Changes the schedule of a source.
///
/// # Errors
/// If the volume is not a source, or the schedule is invalid.
pub fn set(draft: &mut dyn Draft, volume: &VolumeName, settings: Settings) -> Result<(), Failure> {
    draft.modify(sources(&draft.state(), volume)?, |_, group| {
        group.values_mut().try_for_each(|own| settings.apply(own)).map(|()| ((), Vec::new()))
    })
}

/// Requests a transfer now, which compares all data if `verifies`.
///
/// # Errors
/// If the volume is not a source.
pub fn run(draft: &mut dyn Draft, volume: &VolumeName, verifies: bool) -> Result<(), Failure> {
    let now_ms = draft.now_ms();
    draft.modify(sources(&draft.state(), volume)?, |_, group| {
        for own in group.values_mut() {
            request(own, verifies);
            // A cluster that stands in for the remote hands the volume back for a day from here.
            if own.source().is_some_and(|source| source.last.is_some()) {
                own.since_unix_ms = now_ms;
            }
        }
        Ok(((), Vec::new()))
    })
}

/// Stops replicating a volume that this node serves. Recovery points stay, here and at the remote. Returns the volume, for
/// [`crate::Replicator::drop_cuts`].
///
/// # Errors
/// If the volume is a replica.
pub fn remove(draft: &mut dyn Draft, volume: &VolumeName) -> Result<VolumeId, Failure> {
    let state = draft.state();
    let (record, own) = record_in(&state, find(&state, volume)?.0.id)?;
    if record.primary != *draft.node() {
        return Err(FailureKind::Elsewhere.because(message!("replication-volume-moved", volume)));
    }
    if own.is_read_only() {
        return Err(refused(message!("replica-not-removable", volume)));
    }
    // Without its origin's record, it would be an ordinary replica that nobody has agreed to store.
    if let Some((copy, _)) = copy_of(&state, record.id).filter(|_| own.source().is_some()) {
        draft.prepare(Inquiry::DiscardCopy(copy.id))?;
    }
    draft.modify(group_of(&state, record.id)?.into_keys(), |_, group| {
        group.remove(&record.id);
        Ok((record.id, Vec::new()))
    })
}

/// The group of a source.
fn sources(state: &ControlState, volume: &VolumeName) -> Result<Vec<VolumeId>, Failure> {
    let (record, own) = record_in(state, find(state, volume)?.0.id)?;
    own.source().ok_or_else(|| refused(message!("replication-not-a-source", volume)))?;
    Ok(group_of(state, record.id)?.into_keys().collect())
}

/// Like [`find`], but refuses an incoming copy.
pub(super) fn find_ordinary<'a>(
    state: &'a ControlState,
    copy: &VolumeName,
) -> Result<(&'a VolumeRecord, Option<&'a Replication>), Failure> {
    let found = find(state, copy)?;
    match origin_of(state, found.0.id) {
        Some((origin, _)) => Err(refused(message!("replica-is-incoming", copy, volume = origin.name))),
        None => Ok(found),
    }
}

pub(super) fn find<'a>(
    state: &'a ControlState,
    volume: &VolumeName,
) -> Result<(&'a VolumeRecord, Option<&'a Replication>), Failure> {
    let record = state.volume(volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
    check_not_member(state, record)?;
    Ok((record, state.replication(record.id)))
}

pub(super) fn new_record(draft: &dyn Draft, record: &VolumeRecord, remote: &RemoteName) -> Replication {
    Replication {
        revision: 0,
        remote: remote.clone(),
        remote_volume: record.name.clone(),
        id: None,
        group: draft.random("alone", record.id),
        every_seconds: DEFAULT_EVERY_SECONDS,
        objective_seconds: 2 * DEFAULT_EVERY_SECONDS,
        since_unix_ms: draft.now_ms(),
        role: ReplicationRole::Source(SourceState::default()),
    }
}

/// The record of a promoted volume once it is sent back.
pub(super) fn as_source(promoted: &Replication, now_ms: u64) -> Replication {
    let (every_seconds, objective_seconds) =
        valid_schedule(promoted.every_seconds, promoted.objective_seconds);
    let role = ReplicationRole::Source(SourceState::default());
    Replication { role, since_unix_ms: now_ms, every_seconds, objective_seconds, ..promoted.clone() }
}

impl Settings {
    /// The interval and the objective that a policy with these settings gives to `own`, or to a new replication. Values out of
    /// range are replaced, because they must not leave a volume without a replica.
    pub fn usable_schedule(self, own: Option<&Replication>) -> (u64, u64) {
        let present = own.map_or(DEFAULT_EVERY_SECONDS, |replication| replication.every_seconds);
        let every = self.every_seconds.unwrap_or(present).clamp(MIN_EVERY_SECONDS, MAX_SECONDS);
        let objective =
            self.objective_seconds.or(own.and_then(chosen_objective)).filter(|seconds| *seconds > every);
        (every, objective.unwrap_or(2 * every).min(2 * MAX_SECONDS))
    }

    pub(super) fn apply(self, own: &mut Replication) -> Result<(), Failure> {
        let every = self.every_seconds.unwrap_or(own.every_seconds);
        let objective = self.objective_seconds.or(chosen_objective(own)).unwrap_or(every.saturating_mul(2));
        if !(MIN_EVERY_SECONDS..=MAX_SECONDS).contains(&every) {
            return Err(FailureKind::Invalid.because(message!("replication-interval-invalid")));
        }
        if objective <= every || objective > 2 * MAX_SECONDS {
            return Err(FailureKind::Invalid.because(message!("replication-objective-invalid")));
        }
        (own.every_seconds, own.objective_seconds) = (every, objective);
        if let (ReplicationRole::Source(source), Some(is_paused)) = (&mut own.role, self.is_paused) {
            source.is_requested = !is_paused && source.owes_request();
            source.is_paused = is_paused;
        }
        Ok(())
    }
}

/// `None` for an objective that was left at its default, which follows the interval.
fn chosen_objective(own: &Replication) -> Option<u64> {
    (own.objective_seconds != own.every_seconds.saturating_mul(2)).then_some(own.objective_seconds)
}

/// Makes a writable volume a replica. Its primary then keeps its contents in a snapshot.
pub(super) fn make_replica(own: &mut Replication, now_ms: u64) {
    own.role =
        ReplicationRole::Replica(ReplicaState { has_unsaved_contents: true, ..ReplicaState::default() });
    own.since_unix_ms = now_ms;
}

pub(super) fn check_group_size(count: usize) -> Result<(), Failure> {
    match count {
        1..=MAX_GROUP_VOLUMES => Ok(()),
        _ => {
            Err(FailureKind::Invalid.because(message!("replication-group-invalid", max = MAX_GROUP_VOLUMES)))
        }
    }
}

/// Begins the promotion of one volume among `records`. Returns whether the volume is or becomes writable by it.
pub(super) fn begin_promotion(state: &ControlState, records: &mut Group, id: VolumeId, now_ms: u64) -> bool {
    let copy = awaited_copy(state, id).and_then(|copy| records.get_mut(&copy));
    let group = copy.and_then(|copy| {
        copy.role = ReplicationRole::Promoting(copy.shown()?.clone());
        Some(copy.group)
    });
    let Some(own) = records.get_mut(&id) else { return false };
    let objective_seconds = state.objective_seconds(id, own);
    own.role = match (&own.role, group) {
        (ReplicationRole::Source(_), Some(_)) => {
            ReplicationRole::Replica(ReplicaState { has_unsaved_contents: true, ..ReplicaState::default() })
        }
        (ReplicationRole::Replica(_), Some(group)) => {
            (own.since_unix_ms, own.group) = (now_ms, group);
            return true;
        }
        (ReplicationRole::Replica(replica), None) if replica.has_unsaved_contents => {
            ReplicationRole::Promoted
        }
        (ReplicationRole::Replica(replica), None) if let Some(shown) = &replica.shown => {
            ReplicationRole::Promoting(shown.clone())
        }
        (ReplicationRole::Source(_) | ReplicationRole::Replica(_), None) => return false,
        (ReplicationRole::Promoting(_) | ReplicationRole::Promoted, _) => return true,
    };
    (own.since_unix_ms, own.group) = (now_ms, group.unwrap_or(own.group));
    // A reversal inherits the schedule, which an intruder at the source may have slowed.
    if objective_seconds < own.objective_seconds {
        let is_too_rare = own.every_seconds >= objective_seconds;
        let every_seconds = if is_too_rare { objective_seconds / 2 } else { own.every_seconds };
        (own.every_seconds, own.objective_seconds) = valid_schedule(every_seconds, objective_seconds);
    }
    true
}

pub(super) fn is_promoting(state: &ControlState, id: VolumeId) -> bool {
    let is_reset = state
        .replication(id)
        .is_some_and(|replication| matches!(replication.role, ReplicationRole::Promoting(_)));
    is_reset || is_taking_copy(state, id)
}

/// The nearest interval and objective that an administrator could have set. For values that a remote has chosen.
pub(super) fn valid_schedule(every_seconds: u64, objective_seconds: u64) -> (u64, u64) {
    let every_seconds = every_seconds.clamp(MIN_EVERY_SECONDS, MAX_SECONDS);
    (every_seconds, objective_seconds.clamp(every_seconds, 2 * MAX_SECONDS))
}

pub(super) fn request(own: &mut Replication, verifies: bool) {
    if let ReplicationRole::Source(source) = &mut own.role {
        source.requests += 1;
        source.is_requested = true;
        source.verifies |= verifies;
    }
}

const MIN_EVERY_SECONDS: u64 = 60;
const DEFAULT_EVERY_SECONDS: u64 = 900;
const MAX_SECONDS: u64 = 31 * 86_400;
