//! Deleting a volume: whether it is kept for a day, held for its protected snapshots or its clones, or purged at once.

use super::identity;
use crate::snapshots::{protected, still_protected};
use crate::{Plan, Planner, Refusal};
use gemel_cluster::state::deferred::Retained;
use gemel_cluster::state::deletion::KEEP_DELETED_MS;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_model::impact::Purpose;
use gemel_node::engine::EngineReport;
use gemel_pair::ReplicaState;
use gemel_replication::all;
use gemel_rpc::management::{self as messages, DeleteVolumeRequest, DeleteVolumeResponse};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_seconds;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// Hosts must have lost a volume, and the pool have freed a purged one, before the call is answered.
pub struct Deleted(pub DeleteVolumeResponse);

impl Planner for DeleteVolumeRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = Deleted;

    fn plan(&self, plan: &mut Plan) -> Result<Deleted, Refusal> {
        Ok(Self::plan_all(std::slice::from_ref(self), plan)?.remove(0))
    }

    fn plan_all(requests: &[Self], plan: &mut Plan) -> Result<Vec<Deleted>, Refusal> {
        Ok(delete_all(plan, requests)?.into_iter().map(Deleted).collect())
    }
}

/// Deletes volumes that this node serves, unless hosts or set-aside snapshots need them.
fn delete_all(
    plan: &mut Plan,
    requests: &[DeleteVolumeRequest],
) -> Result<Vec<DeleteVolumeResponse>, Refusal> {
    let unforced = requests.iter().filter(|request| !request.force);
    let unforced = all(unforced.map(|request| plan.served_volume(&request.name)))?;
    if !unforced.is_empty() {
        let sessions = plan.sessions(unforced.iter().map(|record| record.id).collect())?;
        if let Some((volume, sessions)) =
            unforced.iter().find_map(|record| Some((&record.name, sessions.get(&record.id)?)))
        {
            return Err(Refusal::Impossible(message!("volume-delete-has-sessions", volume, sessions)));
        }
    }
    let held_until_ms = all(requests.iter().map(|request| check_set_aside(plan, request)))?;
    if requests.iter().any(|request| !request.purge) && plan.state().deleted_volumes().next().is_some() {
        // Older deleted volumes give way before these do.
        plan.reclaim_space()?;
    }
    // The pool is asked about all of them in one round.
    all(requests.iter().map(|request| {
        let snapshots = snapshots(plan, &*plan.served_volume(&request.name)?)?;
        protected(plan, &snapshots).map(drop)
    }))?;
    requests.iter().zip(held_until_ms).map(|(request, until_ms)| delete(plan, request, until_ms)).collect()
}

/// Deletes a volume that this node serves, whose set-aside snapshots are protected until this time.
///
/// # Errors
/// If snapshots, clones or reservations keep it.
pub fn delete(
    plan: &mut Plan,
    request: &DeleteVolumeRequest,
    set_aside_until_ms: Option<u64>,
) -> Result<DeleteVolumeResponse, Refusal> {
    let record = plan.served_volume(&request.name)?;
    let (id, name, snapshots) = (record.id, record.name.clone(), snapshots(plan, &record)?);
    let protected = protected(plan, &snapshots)?;
    if let Some((snapshot, now_ms)) = protected.first().filter(|_| !may_retain(request, &record)) {
        return Err(still_protected(&name, snapshot, &plan.node.name, *now_ms));
    }
    let ends_ms = protected.iter().filter_map(|(snapshot, _)| snapshot.protected_until_unix_ms);
    let protected_until_ms = ends_ms.chain(set_aside_until_ms).max();
    // Kubernetes may know any snapshot of a claim by its handle.
    let known = snapshots.iter().filter(|_| record.is_retired() && may_retain(request, &record));
    let expires_ms = known.map(|snapshot| expiry_ms(&plan.state(), &record, snapshot)).max();
    let is_kept = !request.purge && is_worth_keeping(plan, &record)? && !plan.is_short_of_space()?;
    // No host could remove the registrations of a retired volume.
    let (force, deleted_unix_ms) = (request.force || record.is_retired(), plan.facts.now_ms);
    let needed_by =
        request.deferred.then(|| Some(plan.state().descendant_in_use(id)?.name.to_string())).flatten();
    let (volume, size, name) = (&record.name, show_size(record.size_bytes), plan.key(&name)?);
    plan.apply(match (needed_by.is_some() || protected_until_ms.is_some(), is_kept) {
        (true, _) => Command::DeferDeletion { name, force, purge: request.purge, deleted_unix_ms },
        (false, true) => Command::TrashVolume { name, force, deleted_unix_ms },
        (false, false) => Command::DeleteVolume { name, force, deleted_unix_ms },
    })?;
    if protected_until_ms.or(expires_ms).is_some() {
        let retained = Retained { protected_until_ms, expires_ms };
        plan.apply(Command::RetainVolume { volume: id, deleted_unix_ms, retained })?;
    }
    let message = match (protected_until_ms.map(show_seconds), &needed_by) {
        (Some(until), _) => message!("volume-deleted-and-held", volume, size, until),
        (None, Some(clone)) => message!("volume-deleted-and-needed", volume, size, clone),
        (None, None) if is_kept => message!("volume-deleted-and-kept", volume, size),
        (None, None) => message!("volume-deleted", volume, size),
    };
    plan.log("volume-deleted", message);
    let state = plan.state();
    let purge_ms = state.volume_by_id(id).filter(|_| needed_by.is_none()).and_then(purge_ms);
    Ok(DeleteVolumeResponse { purge_ms, needed_by: needed_by.unwrap_or_default() })
}

/// Refuses while a node has, or may have, protected set-aside snapshots of a volume. If the volume can be held for them, returns
/// when their protection ends.
fn check_set_aside(plan: &mut Plan, request: &DeleteVolumeRequest) -> Result<Option<u64>, Refusal> {
    let record = plan.served_volume(&request.name)?;
    let volume = &record.name;
    if record.forks.is_empty() {
        return Ok(None);
    }
    let (aside, silent) = plan.set_aside(volume.clone())?;
    if silent.is_none() && may_retain(request, &record) {
        return Ok(aside.iter().filter_map(|snapshot| snapshot.protected_until_ms).max());
    }
    Err(Refusal::Impossible(match (aside.first(), silent) {
        (Some(messages::Snapshot { name, only_on, protected_until_ms, .. }), _) => {
            let until = show_seconds(protected_until_ms.unwrap_or_default());
            message!("volume-delete-set-aside-snapshot", node = only_on, volume, snapshot = name, until)
        }
        (None, Some(node)) => message!("volume-delete-set-aside-unknown", node, volume),
        (None, None) => return Ok(None),
    }))
}

/// Whether a deletion may leave protected snapshots behind. A replica's must stay where a promotion finds them.
fn may_retain(request: &DeleteVolumeRequest, record: &VolumeRecord) -> bool {
    request.deferred && !record.is_replica()
}

fn snapshots(plan: &mut Plan, record: &VolumeRecord) -> Result<Vec<SnapshotRecord>, Refusal> {
    let report = plan.report()?;
    // Such a volume may be missing from the pool, and no other copy counts.
    let is_only_here = record.redundancy == Redundancy::Local || record.is_forced_onto(&plan.node.name);
    match report.volume(record.id) {
        None if is_only_here && !report.pool.offline => plan.stored_snapshots(record.id),
        Some(served)
            if served.snapshots == 0
                && !report.pool.offline
                && served.part.as_ref().is_none_or(|part| part.state == ReplicaState::Serving) =>
        {
            Ok(Vec::new())
        }
        _ => Ok(plan.snapshots(record.id)?.iter().map(|snapshot| snapshot.record.clone()).collect()),
    }
}

fn is_worth_keeping(plan: &mut Plan, record: &VolumeRecord) -> Result<bool, Refusal> {
    let is_partial = record.is_being_imported() && record.import.is_some_and(|import| import.is_new_volume);
    let report = plan.report()?;
    Ok(!is_partial && !record.is_snapshot_export && !is_lost(plan, record, &report))
}

/// Whether an offline volume lacks its data, as opposed to waiting for its disks, its node's start or a failover. Keeping it would
/// only hold up the recovery of its pool.
fn is_lost(plan: &Plan, record: &VolumeRecord, report: &EngineReport) -> bool {
    let part = report.volume(record.id).and_then(|served| served.part.as_ref());
    let is_unusable = record.recovery.is_some() || part.is_some_and(|part| part.problem.is_some());
    plan.is_offline(record, report)
        && !report.pool.offline
        && (is_unusable || report.failures.contains_key(&record.id))
}

/// The name of the retained volume that has `text` as its WWID. Otherwise `text` itself.
pub fn retained_name(state: &ControlState, text: &str) -> String {
    let found =
        state.retained_volumes().find(|record| identity(state, record).wwid.eq_ignore_ascii_case(text));
    found.map_or_else(|| text.to_owned(), |record| record.name.to_string())
}

/// When a deleted volume is purged, unless clones need it.
pub fn purge_ms(record: &VolumeRecord) -> Option<u64> {
    let (deleted_ms, retained) = (record.deleted_unix_ms()?, record.retained().unwrap_or_default());
    let kept_ms = match record.is_purge_deferred() {
        true => Some(deleted_ms),
        false => Some(deleted_ms.saturating_add(KEEP_DELETED_MS)).max(retained.expires_ms),
    };
    kept_ms.max(retained.protected_until_ms)
}

/// When its schedule would have deleted a snapshot. Without a schedule, when it was taken.
fn expiry_ms(state: &ControlState, volume: &VolumeRecord, snapshot: &SnapshotRecord) -> u64 {
    let schedule = match snapshot.kind {
        SnapshotKind::Schedule { every_seconds } => volume.snapshot_schedules.every(every_seconds),
        _ => snapshot
            .group
            .and_then(|mark| state.policy_schedule(mark))
            .map(|(_, schedule)| schedule.spacing()),
    };
    let seconds = schedule.map_or(0, |schedule| schedule.every_seconds.saturating_mul(schedule.keep.into()));
    snapshot.taken_unix_ms.saturating_add(seconds.saturating_mul(1000))
}
