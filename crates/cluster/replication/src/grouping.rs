//! Forms the replication groups that policies ask for.
//!
//! A group's number tells whether it was formed *automatically*. Such a group gains and loses volumes as its machine does. A group
//! that an administrator has formed is never split. A volume that the remote refuses is left out, and delays no other.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::refused;
use super::names::spare;
use super::pairing::inherit_limits;
use super::records::find_by_id;
use super::records::{Group, group_of, superseded};
use super::recovery::rehearsal::check_not_member;
use super::roles::new_record;
use super::roles::{check_group_size, request};
use super::{Draft, all};
use super::{Event, Failure, FailureKind, Replicator, Settings, Site};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{PolicyName, RemoteName};
use gemel_cluster::state::Command;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{Replication, ReplicationCommand, ReplicationRole, SourceState};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};

/// Volumes that a policy replicates at one cut: the disks of a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyGroup {
    pub policy: PolicyName,
    /// The label that makes them a group, as `KEY=VALUE`.
    pub label: Option<String>,
    /// The volumes. Each is in only one group.
    pub volumes: BTreeSet<VolumeId>,
    /// The destination.
    pub remote: RemoteName,
    pub settings: Settings,
}

/// A group that could not be formed.
pub(super) struct FailedGroup {
    group: PolicyGroup,
    retry_at: Instant,
    reason: Message,
}

/// The records of volumes that become sources, each with the revision that it replaces.
pub(super) type Newcomers = BTreeMap<VolumeId, (Option<u64>, Replication)>;

impl<S: Site> Replicator<S> {
    /// Sets up the groups that this node leads, where they differ from their policies. Returns a failure of each policy that has any.
    pub async fn follow_policies(&self) -> BTreeMap<PolicyName, Message> {
        let due = self.site.state(|state| {
            let mut groups = self.site.policy_groups(state);
            groups.retain(|group| {
                let leader =
                    group.volumes.iter().filter_map(|id| Some(&state.volume_by_id(*id)?.primary)).min();
                leader == Some(self.site.node()) && !is_formed(state, &group.volumes, group.settings)
            });
            groups
        });
        let mut failed = self.failed_groups.take();
        failed.retain(|failure| self.runtime.now() < failure.retry_at && due.contains(&failure.group));
        let mut reached: BTreeMap<RemoteName, Result<(), Failure>> = BTreeMap::new();
        for group in due {
            if failed.iter().any(|failure| failure.group == group) {
                continue;
            }
            let outcome = match self.site.state(|state| left_alone(state, &group)) {
                Some(outcome) => outcome,
                None => match reached.get(&group.remote).cloned() {
                    Some(Err(unreachable)) => Err(unreachable),
                    known => {
                        // The remote frees the names that the new volumes need.
                        let announced =
                            if known.is_none() { self.announce(&group.remote).await } else { Ok(()) };
                        let outcome = if announced.is_ok() {
                            self.perform(|draft| follow(draft, &group)).await.flatten()
                        } else {
                            announced.clone()
                        };
                        let is_down =
                            outcome.as_ref().is_err_and(|failure| failure.kind == FailureKind::Link);
                        reached
                            .insert(group.remote.clone(), if is_down { outcome.clone() } else { announced });
                        outcome
                    }
                },
            };
            if let Some(failure) = outcome.err().filter(|failure| failure.kind != FailureKind::Stale) {
                let retry_at = self.after(if failure.kind.is_transient() { 3 } else { RETRY_SECONDS });
                failed.push(FailedGroup { group, retry_at, reason: failure.message });
            }
        }
        let reasons = failed
            .iter()
            .rev()
            .map(|failure| (failure.group.policy.clone(), failure.reason.clone()))
            .collect();
        self.failed_groups.replace(failed);
        reasons
    }
}

/// The outcome for a group with a volume that is paused, promoted or sent elsewhere.
pub(super) fn left_alone(state: &ControlState, group: &PolicyGroup) -> Option<Result<(), Failure>> {
    let records = || group.volumes.iter().filter_map(|id| state.volume_by_id(*id));
    let other = records().find(|record| {
        state.replication(record.id).is_some_and(|replication| !is_sent_to(replication, &group.remote))
    })?;
    Some(records().find(|record| state.replication(record.id).is_none()).map_or(Ok(()), |record| {
        Err(refused(message!("policy-group-not-replicated", volume = record.name, other = other.name)))
    }))
}

/// Forms a policy's group. The inner error is that of the first volume that is left out.
fn follow(draft: &mut dyn Draft, group: &PolicyGroup) -> Result<Result<(), Failure>, Failure> {
    let (state, mut members, mut newcomers, mut outcome) =
        (draft.state(), BTreeSet::new(), Newcomers::new(), Ok(()));
    check_group_size(group.volumes.len())?;
    all(group.volumes.iter().map(|id| {
        match find_by_id(&state, *id).map_err(|_| superseded())? {
            (_, Some(_)) => drop(members.insert(*id)),
            // Its group could not be cut until the import ends.
            (record, None) if record.import.is_some() => {}
            (record, None) => match new_source(draft, record, &group.remote) {
                Ok(own) => drop((members.insert(*id), newcomers.insert(*id, (None, own)))),
                Err(failure) if failure.kind.is_transient() => return Err(of_volume(record, failure)),
                Err(failure) => outcome = outcome.clone().and(Err(of_volume(record, failure))),
            },
        }
        Ok(())
    }))?;
    if !is_formed(&state, &members, group.settings) {
        let others = companions(&state, &members);
        // An administrator's larger group keeps its schedule.
        let settings = if others.is_empty() { group.settings } else { Settings::default() };
        form(draft, &(&members | &others), &newcomers, (&group.remote, settings), others.is_empty())?;
    }
    Ok(outcome)
}

/// The record of a new source, under a name that the remote accepts.
pub(super) fn new_source(
    draft: &mut dyn Draft,
    record: &VolumeRecord,
    remote: &RemoteName,
) -> Result<Replication, Failure> {
    let state = draft.state();
    check_not_member(&state, record)?;
    inherit_limits(draft, record, remote)?;
    let is_promised = state.replications().any(|(_, other)| {
        (&other.remote, &other.remote_volume) == (remote, &record.name)
            && other.source().is_some_and(|source| source.last.is_none())
    });
    let id = state.volume_uuid(record);
    let mut own = Replication { id: Some(id), ..new_record(draft, record, remote) };
    match draft.ask(record, &own) {
        Err(failure) if failure.kind != FailureKind::Refused && !is_promised => return Err(failure),
        Ok(_) if !is_promised => {}
        // A remote that has not accepted the announcement frees no name.
        _ => own.remote_volume = spare(&record.name, id),
    }
    own.remote_volume = draft.ask(record, &own)?.name.unwrap_or(own.remote_volume);
    Ok(own)
}

/// Makes `members` one group, and requests a transfer. Those that are not newcomers must be sources that are not paused.
pub(super) fn form(
    draft: &mut dyn Draft,
    members: &BTreeSet<VolumeId>,
    newcomers: &Newcomers,
    (remote, settings): (&RemoteName, Settings),
    is_automatic: bool,
) -> Result<(), Failure> {
    check_group_size(members.len())?;
    let (state, mut records, mut names) = (draft.state(), Vec::new(), Vec::new());
    for id in members.iter().copied() {
        let (record, known) = find_by_id(&state, id)?;
        let known = known
            .filter(|replication| is_sent_to(replication, remote))
            .map(|replication| (Some(replication.revision), replication.clone()));
        let (expected, own) = newcomers.get(&id).cloned().or(known).ok_or_else(superseded)?;
        records.push((id, expected, own));
        names.push(record.name.clone());
    }
    let known = records
        .iter()
        .min_by_key(|(_, expected, replication)| (expected.is_none(), replication.every_seconds));
    let (first, _, schedule) = known.cloned().ok_or_else(superseded)?;
    let (every_seconds, objective_seconds) = settings.usable_schedule(Some(&schedule));
    let group = group_number(draft, members, is_automatic);
    let swap = records.into_iter().map(|(id, expected, replication)| {
        let source = replication.source().cloned().unwrap_or_default();
        let role = ReplicationRole::Source(SourceState { pending: None, is_sent: false, ..source });
        let mut replication = Replication { role, group, every_seconds, objective_seconds, ..replication };
        request(&mut replication, false);
        (id, (expected, Some(replication)))
    });
    draft.apply(vec![Command::Replicate(ReplicationCommand::Swap(swap.collect()))])?;
    draft.log(first, Event::GroupFormed(remote.clone(), names));
    Ok(())
}

/// A group that only gains volumes keeps its number, so that its replicas stay together meanwhile.
pub(super) fn group_number(draft: &dyn Draft, members: &BTreeSet<VolumeId>, is_to_be_automatic: bool) -> u64 {
    let (state, mut seen) = (draft.state(), BTreeSet::new());
    let is_kept = |group: &Group| {
        group.iter().all(|(id, replication)| {
            members.contains(id)
                && replication.source().is_some()
                && is_automatic(replication.group) == is_to_be_automatic
        })
    };
    let is_new = |id: &&VolumeId| {
        state.replication(**id).is_some_and(|replication| {
            seen.insert((&replication.remote, replication.group, replication.source().is_some()))
        })
    };
    let groups = members.iter().filter(is_new).filter_map(|id| group_of(&state, *id).ok());
    let random = draft.random("group", members.first().copied().unwrap_or(VolumeId(0)));
    match groups.filter(is_kept).max_by_key(Group::len).and_then(|mut whole| whole.pop_first()) {
        Some((_, member)) => member.group,
        None if is_to_be_automatic => automatic_number(random),
        None => random,
    }
}

/// Whether these volumes are sent at one cut with this schedule, or within an administrator's larger group.
pub(super) fn is_formed(state: &ControlState, members: &BTreeSet<VolumeId>, settings: Settings) -> bool {
    let is_cut = |id: &VolumeId| state.volume_by_id(*id).is_none_or(|record| state.joins_cuts(record));
    let Some(first) = members.iter().find(|id| is_cut(id)).or(members.first()) else { return true };
    let Some((first, source)) =
        state.replication(*first).and_then(|replication| Some((replication, replication.source()?)))
    else {
        return false;
    };
    let records = || members.iter().map(|id| state.replication(*id));
    let last = |source: &SourceState| source.last.map(|cut| cut.id);
    // An undeleted volume has missed cuts.
    let is_in_step = |id, replication: &Replication| {
        replication.is_in_group_with(first)
            && replication.source().is_some_and(|theirs| {
                !is_cut(id) || last(theirs) == last(source) || theirs.is_requested && source.is_requested
            })
    };
    let has_schedule = |replication: &Replication| {
        let (every, objective) = settings.usable_schedule(Some(replication));
        (settings.every_seconds.is_none() || every == replication.every_seconds)
            && (settings.objective_seconds.is_none() || objective == replication.objective_seconds)
    };
    let is_larger = || state.replication_group(first).count() > members.len();
    members
        .iter()
        .zip(records())
        .all(|(id, known)| known.is_some_and(|replication| is_in_step(id, replication)))
        && if is_larger() { !is_automatic(first.group) } else { records().flatten().all(has_schedule) }
}

/// The other volumes that an administrator has grouped with any of these.
pub(super) fn companions(state: &ControlState, members: &BTreeSet<VolumeId>) -> BTreeSet<VolumeId> {
    let chosen = members
        .iter()
        .filter_map(|id| state.replication(*id))
        .filter(|replication| !is_automatic(replication.group));
    let all = chosen
        .flat_map(|replication| state.replication_group(replication))
        .filter(|(_, replication)| !replication.is_read_only());
    all.map(|(record, _)| record.id).filter(|id| !members.contains(id)).collect()
}

pub(super) fn is_sent_to(own: &Replication, remote: &RemoteName) -> bool {
    own.remote == *remote && own.source().is_some_and(|source| !source.is_paused)
}

pub(super) fn automatic_number(random: u64) -> u64 {
    (AUTOMATIC << RANDOM_BITS) | (random >> (64 - RANDOM_BITS))
}

/// Whether a policy has formed the group with this number.
pub fn is_automatic(group: u64) -> bool {
    group >> RANDOM_BITS == AUTOMATIC
}

pub(super) fn of_volume(record: &VolumeRecord, reason: Failure) -> Failure {
    let kind = reason.kind;
    kind.because(message!("replication-volume-failed", volume = record.name, reason))
}

/// The high bits of the number of an automatic group.
const AUTOMATIC: u64 = 0xa_7051;
const RANDOM_BITS: u32 = 44;
const RETRY_SECONDS: u32 = 20;
