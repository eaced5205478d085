//! Rehearsals: clones that stand in for a platform's replicas, under the names and labels that a promotion would give them.
//!
//! The label [`MARK`] on the clones is a rehearsal's only state. Guarantees:
//! - the clones take their names in the command that creates them, and only from volumes that are still replicas;
//! - a promotion *withdraws* each rehearsal of its disks in its own command: the clones lose their names, labels and hosts.
//!   That destroys nothing, so no session, reservation or protected snapshot can prevent it.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Disk, DiskState, Plan, Selection, plan_as_is};
use crate::Failure;
use crate::admission::refused;
use crate::names::{aside, has_spare_name, spare, with_ending};
use crate::records::{record_in, superseded};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::policy::SCRATCH_KEY;
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;

/// The key of the label on a rehearsal's clones. Its value has the origin's number, the time of the recovery point or `withdrawn`,
/// and the rehearsed label. With that number, a copy of the label on another volume means nothing.
pub const MARK: &str = "gemel.io/rehearsal";

/// A clone of a rehearsal, or one that the platform has made of such a clone.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// The clone.
    pub record: &'a VolumeRecord,
    /// What it was cloned from.
    pub origin: VolumeId,
    /// The rehearsed label, as `KEY=VALUE`.
    pub label: &'a str,
    /// When the source had the data that it began with. `None` once it is withdrawn.
    pub point_unix_ms: Option<u64>,
}

/// A clone that a rehearsal needs.
#[derive(Clone, Debug)]
pub struct PlannedClone {
    /// Its origin.
    pub replica: VolumeId,
    /// The present name of its origin.
    pub replica_name: VolumeName,
    /// The recovery point.
    pub snapshot: String,
    /// The disk's name at the source.
    pub name: VolumeName,
    pub labels: BTreeMap<String, String>,
    pub description: String,
}

/// The volumes of all rehearsals that are not deleted, by number.
pub fn members(state: &ControlState) -> Vec<Member<'_>> {
    let mut found: BTreeMap<VolumeId, Member<'_>> = BTreeMap::new();
    // A clone has a higher number than its origin.
    for record in state.volumes() {
        let Some(origin) = record.origin.as_ref().map(|origin| origin.volume) else { continue };
        let inherited = found.get(&origin).copied().filter(|parent| {
            let (key, value) = parent.label.split_once('=').unwrap_or_default();
            let has_label = record.labels.get(key).is_some_and(|label| label == value);
            parent.point_unix_ms.is_some() && (has_label || record.is_snapshot_export)
        });
        let member = marked(record, origin).or(inherited.map(|parent| Member { record, origin, ..parent }));
        found.extend(
            member.filter(|_| state.replication(record.id).is_none()).map(|found| (record.id, found)),
        );
    }
    found.into_values().filter(|member| !member.record.is_deleted()).collect()
}

/// Whether all machines with this label run here, so that there is nothing to rehearse.
pub fn is_pointless(state: &ControlState, label: &str) -> bool {
    let selection = Selection::of(label);
    let has_arrived = |record: &VolumeRecord| {
        selection.matches(&record.shown_labels()) && state.role_history(record.id).arrived_after.is_some()
    };
    state.replications().any(|(record, _)| has_arrived(record))
        && plan_as_is(state, &selection).disks().all(|disk| disk.state.has_begun() || disk.state.is_former())
}

/// The clones that begin a rehearsal. None if it has begun.
///
/// # Errors
/// If the label selects nothing, or disks that are promoted or part of another rehearsal.
pub fn planned_clones(state: &ControlState, selection: &Selection) -> Result<Vec<PlannedClone>, Failure> {
    let (plan, label) = (plan_as_is(state, selection), selection.label());
    let running = overlapping(state, &plan, selection);
    if running.contains(label.as_str()) && selection.timelines.is_none() {
        return Ok(Vec::new());
    }
    if let Some(other) = running.first() {
        return Err(refused(message!("rehearsal-overlaps", label = other)));
    }
    if plan.disks().all(|disk| disk.state.is_former()) {
        return Err(selection.not_found());
    }
    let has_copy = |disk: &Disk| disk.point.as_ref().is_some_and(|(holder, _)| Some(*holder) != disk.volume);
    // A machine that has moved here and is sent back is left out.
    let is_sent = |disk: &Disk| disk.volume.and_then(|id| state.replication(id)?.source()).is_some();
    if let Some(disk) = plan.disks().find(|disk| disk.state.has_begun() && !is_sent(disk) || has_copy(disk)) {
        return Err(refused(message!("rehearsal-after-promotion", volume = disk.entry.name)));
    }
    let ready = plan.disks().filter(|disk| disk.state == DiskState::Ready);
    Ok(ready.filter_map(|disk| planned_clone(state, disk, selection)).collect())
}

/// The commands that free the names of these clones, for the batch that creates them. It fails if a role changes meanwhile.
///
/// # Errors
/// If a volume that is involved is not a replica.
pub fn make_way(
    state: &ControlState,
    selection: &Selection,
    clones: &[PlannedClone],
) -> Result<Vec<Command>, Failure> {
    let holders = BTreeSet::from_iter(clones.iter().filter_map(|clone| Some(state.volume(&clone.name)?.id)));
    let origins = BTreeSet::from_iter(clones.iter().map(|clone| clone.replica));
    let (mut guard, mut commands) = (BTreeMap::new(), Vec::new());
    for id in holders.union(&origins).copied() {
        let (record, own) = record_in(state, id).map_err(|_| superseded())?;
        if own.replica().is_none() {
            return Err(refused(message!("rehearsal-after-promotion", volume = record.name)));
        }
        guard.insert(id, (Some(own.revision), Some(own.clone())));
        let volume = if holders.contains(&id) { aside(state, id, &record.name) } else { record.name.clone() };
        commands.push(Command::from(CatalogCommand::Name(id, volume.clone())));
        // After a failback, the platform would see the replica too. A promotion takes the label from the catalogue again.
        if selection.matches(&record.shown_labels())
            && state.catalog_entry(own).is_some_and(|entry| selection.matches(&entry.labels))
        {
            let labels = [(selection.key.clone(), String::new())].into();
            commands.push(Command::DescribeVolume {
                volume: state.key_as(id, &volume),
                description: None,
                labels,
            });
        }
    }
    commands.insert(0, Command::Replicate(ReplicationCommand::Swap(guard)));
    Ok(commands)
}

/// The commands that withdraw the rehearsals of these labels, and give the replicas their names back.
pub fn withdrawal(state: &ControlState, labels: &BTreeSet<&str>) -> Vec<Command> {
    let withdrawn = Vec::from_iter(running(state).filter(|member| labels.contains(member.label)));
    let mut commands = Vec::new();
    for Member { record, origin, label, .. } in withdrawn.iter().copied() {
        let volume = aside(state, record.id, &with_ending(&record.name, ".rehearsal"));
        commands.push(Command::from(CatalogCommand::Name(record.id, volume.clone())));
        let volume = state.key_as(record.id, &volume);
        for initiator in record.access.iter().cloned() {
            commands.push(Command::DenyInitiator { volume: volume.clone(), initiator });
        }
        let mut labels =
            BTreeMap::from_iter(record.shown_labels().keys().map(|key| (key.clone(), String::new())));
        labels.extend(marks(origin, "withdrawn", label));
        commands.push(Command::DescribeVolume { volume, description: None, labels });
    }
    let names = returned_names(state, &withdrawn).into_iter();
    commands.extend(names.map(|(name, id)| Command::from(CatalogCommand::Name(id, name))));
    commands
}

/// The replica that a name means although a rehearsal has renamed it: the origin of the clone that has the name, or the volume
/// that had it as a spare name.
pub fn renamed_replica<'a>(state: &'a ControlState, name: &VolumeName) -> Option<&'a VolumeRecord> {
    let found = match state.volume(name) {
        Some(clone) => {
            let member = marked(clone, clone.origin.as_ref()?.volume)?;
            let is_running = member.point_unix_ms.is_some() && state.replication(clone.id).is_none();
            record_in(state, member.origin).ok().filter(|_| is_running)
        }
        None => state
            .replications()
            .find(|(record, replication)| replication.id.is_some_and(|id| spare(&record.name, id) == *name)),
    };
    found.map(|(record, _)| record)
}

/// Refuses a volume of a rehearsal, which is never replicated.
pub(crate) fn check_not_member(state: &ControlState, record: &VolumeRecord) -> Result<(), Failure> {
    match record
        .origin
        .as_ref()
        .and_then(|_| members(state).into_iter().find(|member| member.record.id == record.id))
    {
        Some(member) => Err(refused(message!("rehearsal-clone", volume = record.name, label = member.label))),
        None => Ok(()),
    }
}

/// The state in which a promotion begins, and the commands that lead to it.
type Cleared<'a> = Result<(Cow<'a, ControlState>, Vec<Command>), Failure>;

/// Withdraws the rehearsals that the promotion of a selection replaces.
pub(super) fn clear_selection<'a>(state: &'a ControlState, selection: &Selection) -> Cleared<'a> {
    let labels = running(state).next().map(|_| overlapping(state, &plan_as_is(state, selection), selection));
    clear(state, &labels.unwrap_or_default())
}

fn clear<'a>(state: &'a ControlState, labels: &BTreeSet<&str>) -> Cleared<'a> {
    if labels.is_empty() {
        return Ok((Cow::Borrowed(state), Vec::new()));
    }
    let (mut next, commands) = (state.clone(), withdrawal(state, labels));
    next.apply(state.applied_index() + 1, Command::Batch(commands.clone()))?;
    Ok((Cow::Owned(next), commands))
}

fn running(state: &ControlState) -> impl Iterator<Item = Member<'_>> {
    members(state).into_iter().filter(|member| member.point_unix_ms.is_some())
}

/// The labels of the rehearsals that show the selected platform a clone, or have one of its disks or names.
fn overlapping<'a>(state: &'a ControlState, plan: &Plan, selection: &Selection) -> BTreeSet<&'a str> {
    let replicas = BTreeSet::from_iter(plan.disks().filter_map(|disk| disk.volume));
    let (names, label) = (BTreeSet::from_iter(plan.disks().map(|disk| &disk.entry.name)), selection.label());
    let found = running(state).filter(|member| {
        member.label == label
            || selection.matches(&member.record.shown_labels())
            || replicas.contains(&member.origin)
            || names.contains(&member.record.name)
    });
    found.map(|member| member.label).collect()
}

/// The names that replicas can have again instead of their spare ones. The platform may have deleted or renamed any clone.
fn returned_names(state: &ControlState, withdrawn: &[Member<'_>]) -> BTreeMap<VolumeName, VolumeId> {
    let origins = BTreeSet::from_iter(withdrawn.iter().map(|member| member.origin));
    let leaving = BTreeSet::from_iter(withdrawn.iter().map(|member| member.record.id));
    let mut candidates = Vec::new();
    for (record, own) in state
        .replications()
        .filter(|(record, replication)| replication.replica().is_some() && has_spare_name(state, record))
    {
        let entry = state.catalog_entry(own);
        // A spare name lacks the end of a long name.
        let whole = entry.filter(|entry| own.id.is_some_and(|id| spare(&entry.name, id) == record.name));
        let stem =
            record.name.as_str().rsplit_once('.').and_then(|(stem, _)| stem.parse::<VolumeName>().ok());
        let Some(name) = whole.map(|entry| entry.name.clone()).or(stem) else { continue };
        let is_free = state.volume(&name).is_none_or(|holder| leaving.contains(&holder.id));
        let (is_current, is_origin) =
            (entry.is_none_or(|entry| entry.departure.is_none()), origins.contains(&record.id));
        if is_free && (is_current || is_origin) {
            candidates.push((Reverse((is_current, is_origin, record.id)), name));
        }
    }
    candidates.sort();
    let mut names = BTreeMap::new();
    for (Reverse((_, _, id)), name) in candidates {
        names.entry(name).or_insert(id);
    }
    names
}

fn planned_clone(state: &ControlState, disk: &Disk, selection: &Selection) -> Option<PlannedClone> {
    let (replica, point) = disk.point.as_ref()?;
    let mut copied = Vec::from_iter(disk.entry.labels.clone());
    // If the marks leave no room for all, those of the scopes and the drivers come first.
    copied.sort_by_key(|(key, _)| {
        let is_scope = *key == selection.key || state.scopes().any(|scope| scope.key == *key);
        Reverse((is_scope, key.starts_with("pve-") || key.starts_with("csi.gemel.io/")))
    });
    let mut labels = BTreeMap::from_iter(copied.into_iter().take(MAX_COPIED_LABELS));
    labels.extend(marks(*replica, &point.unix_ms.to_string(), &selection.label()));
    Some(PlannedClone {
        replica: *replica,
        replica_name: state.volume_by_id(*replica)?.name.clone(),
        snapshot: point.name.clone(),
        name: disk.entry.name.clone(),
        labels,
        description: disk.entry.description.clone(),
    })
}

/// Policies and failbacks leave a scratch volume out. The padding keeps a withdrawal from making the value too long.
fn marks(origin: VolumeId, point: &str, label: &str) -> [(String, String); 2] {
    let mark = format!("{:010} {point:0>9} {label}", origin.0);
    [(MARK.to_owned(), mark), (SCRATCH_KEY.to_owned(), "yes".to_owned())]
}

fn marked(record: &VolumeRecord, origin: VolumeId) -> Option<Member<'_>> {
    let (number, rest) = record.labels.get(MARK)?.split_once(' ')?;
    let (point, label) = rest.split_once(' ')?;
    (number.parse::<u32>() == Ok(origin.0)).then(|| Member {
        record,
        origin,
        label,
        point_unix_ms: point.parse().ok(),
    })
}

/// A volume's 16 labels, less the two marks.
const MAX_COPIED_LABELS: usize = 14;
