//! Carries out a [`Plan`]. Roles, names and labels of all machines change in one command, so an interruption leaves all or nothing.
//! The volumes' primaries do the rest.

use std::collections::{BTreeMap, BTreeSet};

use super::rehearsal::{clear_selection, renamed_replica};
use super::{Disk, DiskState, Plan, Selection, plan};
use crate::Draft;
use crate::Failure;
use crate::admission::refused;
use crate::incoming::{awaited_copy, origin_of};
use crate::names::{aside, has_spare_name};
use crate::records::{Group, group_of, record_in, superseded};
use crate::roles::{begin_promotion, find_ordinary};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::third_site::SwitchPhase;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, message};

/// Begins to promote the selected machines. `switch` is the command of the switch that does it, if one does. Returns
/// the plan that it has followed.
///
/// # Errors
/// If a disk is missing, unless `is_partial`, or if hosts use a source that would change.
pub fn promote_selection(
    draft: &mut dyn Draft,
    selection: &Selection,
    is_partial: bool,
    switch: Option<Command>,
) -> Result<Plan, Failure> {
    let (state, now_ms) = (draft.state(), draft.now_ms());
    let (cleared, mut commands) = clear_selection(&state, selection)?;
    let plan = plan(&cleared, selection);
    check(&plan, selection, is_partial)?;
    let promoted = plan.disks().filter(|disk| is_promoted(disk));
    let holders =
        promoted.flat_map(|disk| [disk.volume, disk.point.as_ref().map(|(holder, _)| *holder)]).flatten();
    let volumes = BTreeSet::from_iter(holders.chain(set_aside(&cleared, &plan, selection).into_keys()));
    let is_source = |id: &VolumeId| state.replication(*id).is_some_and(|own| own.source().is_some());
    draft.check_unused(volumes.iter().copied().filter(is_source).collect())?;
    draft.modify(volumes, |state, records| {
        commands.extend(begin(&cleared, (&plan, selection), records, now_ms)?);
        let switches = BTreeMap::from_iter(plan.disks().filter_map(|disk| state.switch_of(disk.volume?)));
        let overruled = switches.into_iter().filter(|(_, switch)| switch.is_leaving());
        commands.extend(
            overruled.map(|(label, leaving)| leaving.enter(label, SwitchPhase::Cancelled)).chain(switch),
        );
        Ok((plan, commands))
    })
}

/// The same for a volume, and for the members of its group that have its recovery point. They keep their names. A source takes the
/// recovery point of its incoming copy.
///
/// # Errors
/// If there is no such recovery point, or hosts use a source. Unless `is_partial`, if a member has only its own former data.
pub fn promote_volume(draft: &mut dyn Draft, volume: &VolumeName, is_partial: bool) -> Result<Plan, Failure> {
    let state = draft.state();
    let volume = renamed_replica(&state, volume).map_or(volume, |record| &record.name);
    let id = find_ordinary(&state, volume)?.0.id;
    let (own, copy) = (record_in(&state, id)?.1, awaited_copy(&state, id));
    if own.source().is_some() && copy.is_none() {
        return Err(refused(message!("replication-not-a-replica", volume)));
    }
    let holder = copy.filter(|copy| state.replication(*copy).is_some_and(|copy| copy.shown().is_some()));
    // A transfer that has only begun may have changed the group.
    let shown = state.replication(holder.unwrap_or(id)).and_then(|own| own.shown()?.cut);
    let of_cut = state.replications().filter(|(_, other)| {
        other.remote == own.remote && shown.is_some() && other.shown().and_then(|point| point.cut) == shown
    });
    let group =
        group_of(&state, holder.unwrap_or(id))?.into_keys().chain(of_cut.map(|(record, _)| record.id));
    let selection =
        |volumes| Selection { volumes: Some(volumes), may_mix_points: true, ..Selection::default() };
    let all = plan(
        &state,
        &selection(group.map(|id| origin_of(&state, id).map_or(id, |(origin, _)| origin.id)).collect()),
    );
    let usable = || all.disks().filter(|disk| disk.state.is_usable());
    let named = usable()
        .find(|disk| disk.volume == Some(id))
        .ok_or_else(|| refused(message!("replica-has-no-point", volume)))?;
    if let Some(disk) = usable().find(|disk| disk.state == DiskState::NotSent && !is_partial) {
        return Err(refused(message!("replica-not-sent", volume = disk.entry.name)));
    }
    let cut = |disk: &Disk| disk.point.as_ref().map(|(_, point)| point.cut);
    let members = usable().filter(|disk| cut(disk).zip(cut(named)).is_none_or(|(one, other)| one == other));
    promote_selection(draft, &selection(members.filter_map(|disk| disk.volume).collect()), is_partial, None)
}

fn check(plan: &Plan, selection: &Selection, is_partial: bool) -> Result<(), Failure> {
    let label = selection.label();
    if plan.disks().all(|disk| disk.state.is_former()) {
        return Err(selection.not_found());
    }
    let is_too_late = selection.timelines.is_some() && !(is_partial && plan.disks().any(is_promoted));
    if let Some(disk) = plan.disks().find(|disk| disk.state.has_begun() && is_too_late) {
        return Err(refused(message!("recovery-promoted-already", volume = disk.entry.name)));
    }
    let missing = || plan.disks().filter(|disk| disk.state.is_missing());
    let (count, is_any) =
        (missing().count(), plan.disks().any(|disk| is_promoted(disk) || disk.state.has_begun()));
    if count == 0 || is_partial && is_any {
        return Ok(());
    }
    let named = missing()
        .take(MAX_NAMED)
        .map(|disk| Message::plain(format!("{} ({})", disk.entry.name, disk.state.name())));
    Err(refused(message!("recovery-incomplete", count, disks = Message::list(named), label)))
}

/// Changes the roles in `records`. Returns the commands for names and labels.
pub(super) fn begin(
    state: &ControlState,
    (plan, selection): (&Plan, &Selection),
    records: &mut Group,
    now_ms: u64,
) -> Result<Vec<Command>, Failure> {
    let promoted: BTreeMap<_, _> =
        plan.disks().filter(|disk| is_promoted(disk)).filter_map(|disk| Some((disk.volume?, disk))).collect();
    let mut commands = Vec::new();
    for (id, record) in set_aside(state, plan, selection) {
        let volume =
            if has_spare_name(state, record) { record.name.clone() } else { aside(state, id, &record.name) };
        commands.push(CatalogCommand::Name(id, volume.clone()).into());
        if promoted.contains_key(&id) {
            continue;
        }
        if selection.matches(&record.shown_labels()) {
            let labels = [(selection.key.clone(), String::new())].into();
            commands.push(Command::DescribeVolume {
                volume: state.key_as(id, &volume),
                description: None,
                labels,
            });
        }
        if let Some(own) = records.get_mut(&id).filter(|replication| replication.source().is_some()) {
            crate::roles::make_replica(own, now_ms);
        }
    }
    for (id, disk) in promoted {
        if let (Some(_), Some((_, point))) = (&selection.timelines, &disk.point) {
            let replica =
                crate::receiver::replica_in(records, id).ok().filter(|replica| !replica.has_unsaved_contents);
            replica.ok_or_else(superseded)?.shown = Some(point.clone());
        }
        if !begin_promotion(state, records, id, now_ms) {
            return Err(superseded());
        }
        commands.extend(disk.entry.commands(state, record_in(state, id)?.0, &disk.entry.name));
    }
    // The source may have regrouped them since their point. They go back together.
    for machine in &plan.machines {
        let mut group = None;
        for id in machine.disks.iter().filter(|disk| is_promoted(disk)).filter_map(|disk| disk.volume) {
            records.entry(id).and_modify(|own| own.group = *group.get_or_insert(own.group));
        }
    }
    Ok(commands)
}

/// The volumes that get a spare name: those that have the name of another disk, and deleted or empty disks, whose names the platform
/// may use again. It would also see a deleted disk that was in use here before.
fn set_aside<'a>(
    state: &'a ControlState,
    plan: &Plan,
    selection: &Selection,
) -> BTreeMap<VolumeId, &'a VolumeRecord> {
    let found = plan.disks().filter_map(|disk| match disk.state {
        DiskState::Ready | DiskState::NotSent => {
            state.volume(&disk.entry.name).filter(|holder| Some(holder.id) != disk.volume)
        }
        DiskState::Deleted => state
            .volume_by_id(disk.volume?)
            .filter(|record| !has_spare_name(state, record) || selection.matches(&record.shown_labels())),
        DiskState::NoPoint => state
            .volume_by_id(disk.volume?)
            .filter(|record| record.is_replica() && !has_spare_name(state, record)),
        _ => None,
    });
    found.map(|record| (record.id, record)).collect()
}

fn is_promoted(disk: &Disk) -> bool {
    matches!(disk.state, DiskState::Ready | DiskState::NotSent)
}

/// The missing disks that a refusal names.
const MAX_NAMED: usize = 8;
