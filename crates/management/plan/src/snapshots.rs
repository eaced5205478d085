//! Taking, deleting and rolling back to snapshots. They live in the volume's log, so each plan ends in an action on its primary.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::volumes::purge;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::Version;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::Act;
use gemel_cluster::state::import::ImportPhase;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::message;
use gemel_model::impact::{Change, Purpose};
use gemel_node::engine::VolumeSnapshot;
use gemel_node::importing;
use gemel_replication::all;
use gemel_rpc::management as messages;
use gemel_rpc::time::{show as show_time, show_seconds};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

pub enum NewSnapshot {
    Known(VolumeName, VolumeSnapshot),
    /// The request has its name.
    Due(Arc<VolumeRecord>, messages::CreateSnapshotRequest),
}

pub enum NewSnapshots {
    Known(Vec<messages::Snapshot>),
    Due(messages::CreateSnapshotGroupRequest),
}

/// A snapshot that is hidden already, or else has to be dropped once its purged clones are freed.
pub struct DeletedSnapshot {
    pub volume: VolumeName,
    pub snapshot: VolumeSnapshot,
    pub is_hidden: bool,
}

pub struct Rollback {
    pub volume: VolumeName,
    pub to: VolumeSnapshot,
    /// Whether the present contents are not kept in a snapshot.
    pub discards: bool,
}

impl Planner for messages::CreateSnapshotRequest {
    const IS_ORDERED: bool = false;
    type Outcome = NewSnapshot;

    fn plan(&self, plan: &mut Plan) -> Result<NewSnapshot, Refusal> {
        let (record, volume) = (plan.served_volume(&self.volume)?, &self.volume);
        let (name, _) = checked(self.name.clone(), self.protected_until_ms, plan.facts.now_ms)?;
        await_imports(plan, [&*record])?;
        if let Some(known) = plan.snapshots(record.id)?.iter().find(|snapshot| snapshot.record.name == name) {
            if !self.if_not_exists {
                return Err(Refusal::Exists(message!("volume-snapshot-exists", volume, snapshot = name)));
            }
            compare_protection(
                plan,
                (volume, &name, known.record.protected_until_unix_ms),
                self.protected_until_ms,
            )?;
            return Ok(NewSnapshot::Known(record.name.clone(), known.clone()));
        }
        plan.state().check_act(&record, Act::Capture)?;
        plan.act(None);
        Ok(NewSnapshot::Due(record, Self { name, ..self.clone() }))
    }
}

impl Planner for messages::CreateSnapshotGroupRequest {
    const IS_ORDERED: bool = false;
    type Outcome = NewSnapshots;

    fn plan(&self, plan: &mut Plan) -> Result<NewSnapshots, Refusal> {
        let (name, _) = checked(self.name.clone(), self.protected_until_ms, plan.facts.now_ms)?;
        let records = Vec::from_iter(self.volumes.iter().filter_map(|volume| plan.volume(volume).ok()));
        await_imports(plan, records.iter().map(|record| &**record))?;
        // Other names are new.
        if !self.name.is_empty() && !gemel_replication::is_cut_name(&name) {
            let known = plan.snapshots_named(self.volumes.clone(), name.clone())?;
            if let Some(weakest) = known.iter().min_by_key(|snapshot| snapshot.protected_until_ms) {
                if !self.if_not_exists || known.len() < self.volumes.len() {
                    return Err(Refusal::Exists(message!("group-snapshot-exists", snapshot = name)));
                }
                compare_protection(
                    plan,
                    (&weakest.volume, &name, weakest.protected_until_ms),
                    self.protected_until_ms,
                )?;
                return Ok(NewSnapshots::Known(known));
            }
        }
        group(&plan.state(), &self.volumes)?;
        plan.act(None);
        Ok(NewSnapshots::Due(Self { name, ..self.clone() }))
    }
}

impl Planner for messages::DeleteSnapshotRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = DeletedSnapshot;

    fn plan(&self, plan: &mut Plan) -> Result<DeletedSnapshot, Refusal> {
        let (record, state, snapshot) = (plan.served_volume(&self.volume)?, plan.state(), &self.name);
        let (id, volume, found) = (record.id, &record.name, named(plan, &record, snapshot)?);
        if record.import.is_some_and(|import| {
            import.phase != ImportPhase::CleaningUp && importing::saved_name(import) == *snapshot
        }) {
            return Err(Refusal::Impossible(message!("snapshot-needed-by-import", snapshot)));
        }
        if state.replication(id).is_some_and(|replication| replication.needs(found.version)) {
            return Err(Refusal::Impossible(message!("snapshot-needed-by-replica", volume, snapshot)));
        }
        if let Some((_, now_ms)) = protected(plan, std::slice::from_ref(&found.record))?.first() {
            return Err(still_protected(volume, &found.record, &plan.node.name, *now_ms));
        }
        let is_clone = |clone: &&VolumeRecord| {
            clone.origin.as_ref().is_some_and(|origin| origin.version() == found.version)
        };
        let (clones, is_pending) =
            (Vec::from_iter(state.clones(id).filter(is_clone)), plan.is_being_cloned(found.clone())?);
        let can_free = plan.facts.is_linked || record.redundancy == Redundancy::Local;
        let is_hidden = match check_not_cloned(&state, volume, &found, is_pending) {
            Ok(()) => false,
            // Hosts have access to an export under the snapshot's name.
            Err(_) if self.deferred && clones.iter().all(|clone| !clone.is_snapshot_export) => true,
            Err(_)
                if can_free
                    && !is_pending
                    && clones.iter().all(|clone| clone.is_deleted() && !state.may_be_needed(clone.id)) =>
            {
                all(clones
                    .iter()
                    .map(|clone| purge(plan, clone, &message!("purge-reason-snapshot", snapshot))))?;
                false
            }
            Err(refusal) => return Err(refusal),
        };
        if is_hidden {
            plan.apply(Command::DeleteSnapshot { volume: id, snapshot: found.record.id })?;
        }
        plan.discard(id, message!("impact-snapshot-deleted", volume, snapshot));
        plan.act(None);
        Ok(DeletedSnapshot { volume: volume.clone(), snapshot: found, is_hidden })
    }
}

impl Planner for messages::RollBackSnapshotRequest {
    const PURPOSE: Purpose = Purpose::RESTORES;
    const IS_ORDERED: bool = false;
    type Outcome = Rollback;

    fn plan(&self, plan: &mut Plan) -> Result<Rollback, Refusal> {
        let record = plan.served_volume(&self.volume)?;
        let (id, volume) = (record.id, &record.name);
        plan.state().check_act(&record, Act::RollBack)?;
        await_imports(plan, [&*record])?;
        let sessions = if self.force { None } else { plan.sessions([id].into())?.remove(&id) };
        let to = match self.at_ms {
            Some(at_ms) => point_at(plan, &record, at_ms)?,
            None => named(plan, &record, &self.name)?,
        };
        plan.check_fits(to.clone())?;
        if let Some(sessions) = sessions {
            return Err(Refusal::Impossible(message!("rollback-volume-has-sessions", volume, sessions)));
        }
        importing::ending_by_rollback(&plan.state(), id, &to.record.name).map_err(Refusal::Impossible)?;
        rewrite(plan, &[(&record, to.version)], self.discard)?;
        Ok(Rollback { volume: volume.clone(), to, discards: self.discard })
    }
}

/// Adds the effects of rolling volumes back to these versions. That writes at most their sizes, so the blocks are counted only if
/// that much would cost something, and only this node's can be.
pub(crate) fn rewrite(
    plan: &mut Plan,
    targets: &[(&VolumeRecord, Version)],
    discards: bool,
) -> Result<(), Refusal> {
    let sizes = Change::Grow(targets.iter().map(|(record, _)| (record.id, record.size_bytes)).collect());
    let is_harmless = plan.reports()?.impact(&sizes).is_ok_and(|consequences| consequences.is_empty());
    let growth = all(targets.iter().map(|(record, to)| {
        // A window's recovery points keep the contents that are discarded.
        let frees_space = discards && plan.state().window_in_effect(record).is_none();
        match is_harmless || !record.in_sync.contains(&plan.node.name) {
            true => Ok((record.id, if frees_space || is_harmless { 0 } else { record.size_bytes })),
            false => plan.rollback_bytes(record.id, *to, frees_space).map(|bytes| (record.id, bytes)),
        }
    }))?;
    for (record, _) in targets {
        plan.end_formatting(&record.name)?;
        if discards {
            plan.discard(record.id, message!("impact-contents-discarded", volume = record.name));
        }
    }
    plan.act(growth.iter().any(|(_, bytes)| *bytes > 0).then_some(Change::Grow(growth)));
    Ok(())
}

/// The point for a time. The plan says which, unless it is one of the window.
pub(crate) fn point_at(
    plan: &mut Plan,
    record: &VolumeRecord,
    at_ms: u64,
) -> Result<VolumeSnapshot, Refusal> {
    let point = plan.recovery_point_at(record.id, at_ms)?;
    if !matches!(point.record.kind, SnapshotKind::Moment { .. }) {
        plan.warn([uses_snapshot(&record.name, &point.record.name, point.record.taken_unix_ms)]);
    }
    Ok(point)
}

pub(crate) fn uses_snapshot(volume: &VolumeName, snapshot: &str, taken_ms: u64) -> gemel_message::Message {
    message!("recovery-time-uses-snapshot", volume, snapshot, time = show_seconds(taken_ms))
}

pub(crate) fn named(plan: &mut Plan, record: &VolumeRecord, name: &str) -> Result<VolumeSnapshot, Refusal> {
    find(&plan.snapshots(record.id)?, &record.name, name)
}

/// The snapshot with this name.
///
/// # Errors
/// If there is none.
pub fn find(listed: &[VolumeSnapshot], volume: &VolumeName, name: &str) -> Result<VolumeSnapshot, Refusal> {
    let found = listed.iter().rfind(|snapshot| snapshot.record.name == name);
    found
        .cloned()
        .ok_or_else(|| Refusal::NotFound(message!("snapshot-name-not-found", volume, snapshot = name)))
}

/// The given snapshot or, in place of a replica's current contents, the recovery point that it shows.
///
/// # Errors
/// If it shows none.
pub fn or_shown(state: &ControlState, volume: &VolumeName, snapshot: &str) -> Result<String, Refusal> {
    let replication = state.volume(volume).and_then(|record| state.replication(record.id));
    match replication
        .filter(|replication| snapshot.is_empty() && replication.is_read_only())
        .map(|replica| replica.shown())
    {
        None => Ok(snapshot.to_owned()),
        Some(Some(point)) => Ok(point.name.clone()),
        Some(None) => Err(Refusal::Impossible(message!("volume-replica-incomplete", volume))),
    }
}

/// The volumes of a group snapshot, sorted by name.
///
/// # Errors
/// If they can have none now.
pub fn group<'a>(state: &'a ControlState, volumes: &[String]) -> Result<Vec<&'a VolumeRecord>, Refusal> {
    let volumes = volumes.iter().map(|volume| volume.parse()).collect::<Result<BTreeSet<VolumeName>, _>>()?;
    if !(1..=MAX_GROUP_VOLUMES).contains(&volumes.len()) {
        return Err(Refusal::Invalid(message!("group-size-invalid", max = MAX_GROUP_VOLUMES)));
    }
    let member = |volume: VolumeName| {
        let record = state.volume(&volume).ok_or(Rejection::NoSuchVolume(volume))?;
        Ok(state.check_act(record, Act::Capture).map(|()| record)?)
    };
    volumes.into_iter().map(member).collect()
}

/// Refuses to drop a snapshot that a clone needs, or may come to need if `is_pending`.
///
/// # Errors
/// With that clone.
pub fn check_not_cloned(
    state: &ControlState,
    volume: &VolumeName,
    found: &VolumeSnapshot,
    is_pending: bool,
) -> Result<(), Refusal> {
    let snapshot = &found.record.name;
    Err(Refusal::Impossible(match state.clone_of_snapshot(found.volume, found.version) {
        _ if is_pending => message!("snapshot-clone-pending", volume, snapshot),
        None => return Ok(()),
        Some((clone, false)) => message!("snapshot-needed-by-clone", volume, snapshot, clone),
        Some((clone, true)) => message!("snapshot-needed-by-deleted-clone", volume, snapshot, clone),
    }))
}

/// Those of these snapshots that are protected, each with the time that counts for it.
pub(crate) fn protected(
    plan: &mut Plan,
    snapshots: &[SnapshotRecord],
) -> Result<Vec<(SnapshotRecord, u64)>, Refusal> {
    let dated = snapshots.iter().filter(|snapshot| snapshot.protected_until_unix_ms.is_some());
    let mut timed = all(dated.map(|snapshot| {
        plan.protection_time(snapshot.taken_unix_ms).map(|now_ms| (snapshot.clone(), now_ms))
    }))?;
    timed.retain(|(snapshot, now_ms)| snapshot.is_protected(*now_ms));
    Ok(timed)
}

/// The refusal for a snapshot that is protected by this node's clock.
pub fn still_protected(
    volume: &VolumeName,
    snapshot: &SnapshotRecord,
    node: &NodeName,
    now_ms: u64,
) -> Refusal {
    let until_ms = snapshot.protected_until_unix_ms.unwrap_or_default();
    let left = humantime::format_duration(Duration::from_secs(until_ms.saturating_sub(now_ms) / 1000));
    let (snapshot, until) = (&snapshot.name, show_time(until_ms));
    Refusal::Impossible(message!("snapshot-still-protected", volume, snapshot, until, node, left))
}

/// Validates a snapshot's name and the end of its protection. An empty name defaults to the current time.
///
/// # Errors
/// If either is invalid.
pub fn checked(
    name: String,
    protected_until_ms: Option<u64>,
    now_ms: u64,
) -> Result<(String, Option<u64>), Refusal> {
    let name = if name.is_empty() { show_seconds(now_ms) } else { name };
    if !SnapshotRecord::is_name(&name) {
        return Err(Refusal::Invalid(message!("snapshot-name-not-allowed", name = name.escape_debug())));
    }
    if protected_until_ms.is_some_and(|until| until <= now_ms) {
        return Err(Refusal::Invalid(message!("protection-date-in-past")));
    }
    if protected_until_ms.is_some_and(|until| until - now_ms > MAX_PROTECTION_MS) {
        return Err(Refusal::Invalid(message!("protection-date-too-far")));
    }
    Ok((name, protected_until_ms))
}

pub(crate) fn await_imports<'a>(
    plan: &mut Plan,
    records: impl IntoIterator<Item = &'a VolumeRecord>,
) -> Result<(), Refusal> {
    let ending = records.into_iter().filter(|record| importing::ends_by_itself(&plan.state(), record));
    let ending = Vec::from_iter(ending.map(|record| record.id));
    if ending.is_empty() { Ok(()) } else { plan.await_imports(ending) }
}

/// Refuses to pass an unprotected snapshot off as that of a request for protection. An earlier date gets only a warning, because a
/// retry may have computed its date again.
fn compare_protection(
    plan: &mut Plan,
    (volume, snapshot, until_ms): (&str, &str, Option<u64>),
    wanted_ms: Option<u64>,
) -> Result<(), Refusal> {
    match until_ms.map(show_seconds) {
        _ if until_ms >= wanted_ms => {}
        Some(until) => plan.warn([message!("snapshot-protection-shorter", volume, snapshot, until)]),
        None => return Err(Refusal::Exists(message!("volume-snapshot-exists", volume, snapshot))),
    }
    Ok(())
}

/// Maximum number of volumes in a group.
pub const MAX_GROUP_VOLUMES: usize = 1024;

/// Ten years, with their leap days.
const MAX_PROTECTION_MS: u64 = 3653 * 86_400_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_protected_for_ever() {
        let now_ms = 1_800_000_000_000;
        let until = |until_ms| checked("x".to_owned(), Some(until_ms), now_ms).map(|checked| checked.1);
        let last_ms = now_ms + MAX_PROTECTION_MS;
        assert_eq!(until(last_ms).unwrap(), Some(last_ms));
        for (until_ms, why) in [(now_ms, "in the past"), (last_ms + 1, "10 years"), (u64::MAX, "10 years")] {
            assert!(until(until_ms).unwrap_err().to_string().contains(why), "{until_ms}");
        }
    }
}
