//! The status and the conditions of replicated volumes. Each volume's primary reports them.

use std::collections::{BTreeMap, BTreeSet};

use gemel_cluster::name::RemoteName;
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{Replication, ReplicationRole, Standing};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_replication::frame::SMALL_GROUP_VOLUMES;
use gemel_replication::recovery::orphans::{advice_if_replaced, is_mass_deletion, orphans};
use gemel_replication::recovery::rehearsal::members;
use gemel_replication::{Activities, Activity, FailureKind, Transfer, age_ms, is_taking_copy};
use gemel_rpc::management::{self as messages, Attention, Severity};
use gemel_rpc::text::encode;
use gemel_rpc::time::{show_duration, show_seconds};

use crate::attention::Kind;
use crate::facts::Facts;
use crate::protection::objective;

impl Facts {
    pub(super) fn replication_alerts(&self) -> Vec<Attention> {
        [self.lagging_volumes(), self.orphan_alerts(), self.rehearsal_alerts()].concat()
    }

    /// One alert for each kind and remote. It gives the details of the volume that is furthest behind.
    fn lagging_volumes(&self) -> Vec<Attention> {
        let (state, now_ms) = (&*self.state, self.now_ms);
        let mut affected: BTreeMap<(Kind, &RemoteName), Vec<_>> = BTreeMap::new();
        // A primary that is down cannot report that its volumes fall behind.
        let is_watched = |record: &VolumeRecord| {
            record.primary == self.node
                || !(self.is_reachable(&record.primary) || self.is_told_of_other_node())
        };
        for (record, own) in state.replications().filter(|(record, _)| is_watched(record)) {
            let mut activity = self.own.replication.of(record.id);
            activity.problem = self.own.divergences.get(&record.id).cloned().or(activity.problem);
            if record.primary != self.node {
                activity = Activity::default();
            }
            if let Some(kind) = alert_kind(own, objective(state, record, own), &activity, now_ms)
                .filter(|_| !has_ended(state, record, own))
            {
                affected.entry((kind, &own.remote)).or_default().push((record, own, activity));
            }
        }
        let alerts = affected.into_iter().map(|((kind, remote), mut volumes)| {
            volumes.sort_by_key(|(_, replication, _)| last_point_ms(replication));
            let (record, own, activity) = &volumes[0];
            let (severity, message, action) = describe(kind, state, record, own, activity, now_ms);
            let is_idle = kind == Kind::ReplicationBehind && activity.transfer.is_none();
            let action = advice_if_replaced(state, record).filter(|_| is_idle).unwrap_or(action);
            let message = match volumes.len() - 1 {
                0 => message,
                count => message!("status-replication-and-others", message, count),
            };
            kind.item(severity, remote.as_str(), message, action)
        });
        alerts.collect()
    }

    /// One alert for each remote that has orphans, from the primary of the oldest. Platforms delete a few disks every day.
    pub(super) fn orphan_alerts(&self) -> Vec<Attention> {
        let (state, now_ms) = (&*self.state, self.now_ms);
        // Other orphans fall behind their objective.
        let silent = state.replications().filter(|(_, replication)| has_outlived_source(state, replication));
        let remotes = BTreeSet::from_iter(silent.map(|(_, replication)| &replication.remote));
        let alerts = remotes.into_iter().filter_map(|remote| {
            let all = orphans(state, remote);
            let count = all.first().filter(|(oldest, _)| oldest.primary == self.node).map(|_| all.len())?;
            let (severity, message, action) = match is_mass_deletion(state, remote, now_ms) {
                true => (
                    Severity::Warning,
                    message!("status-many-orphans", remote, count),
                    message!("action-check-deletions", remote),
                ),
                false => (
                    Severity::Info,
                    message!("status-orphans", remote, count),
                    message!("action-prune-replicas", remote),
                ),
            };
            Some(Kind::ReplicasOrphaned.item(severity, remote.as_str(), message, action))
        });
        alerts.collect()
    }

    /// One alert for each rehearsal that has clones, from the primary of the oldest.
    fn rehearsal_alerts(&self) -> Vec<Attention> {
        let (state, now_ms) = (&*self.state, self.now_ms);
        let mut rehearsals: BTreeMap<&str, (&VolumeRecord, usize)> = BTreeMap::new();
        for member in members(state) {
            rehearsals.entry(member.label).or_insert((member.record, 0)).1 += 1;
        }
        rehearsals.retain(|_, (oldest, _)| oldest.primary == self.node);
        let alerts = rehearsals.into_iter().map(|(label, (oldest, count))| {
            let is_forgotten = age_seconds(oldest.created_unix_ms, now_ms) > Some(MAX_REHEARSAL_SECONDS);
            let severity = if is_forgotten { Severity::Warning } else { Severity::Info };
            let message =
                message!("status-rehearsal", label, count, time = show_seconds(oldest.created_unix_ms));
            Kind::Rehearsal.item(severity, label, message, message!("action-end-rehearsal", label))
        });
        alerts.collect()
    }
}

/// The protocol message for a replicated volume.
pub fn replication_message(
    activities: &Activities,
    state: &ControlState,
    record: &VolumeRecord,
    now_ms: u64,
) -> Option<messages::Replication> {
    let own = state.replication(record.id)?;
    let (activity, source) = (activities.of(record.id), own.source());
    let is_paused = source.is_some_and(|source| source.is_paused);
    let unanswered =
        source.and(activity.problem.as_ref()).map(|problem| problem.kind).filter(|kind| kind.is_transient());
    let (problem, problem_text) =
        encode(&activity.problem.clone().map(|problem| problem.message).unwrap_or_default());
    let group = state.replication_group(own);
    Some(messages::Replication {
        volume: record.name.to_string(),
        remote: own.remote.to_string(),
        remote_volume: own.remote_volume.to_string(),
        role: match own.role {
            ReplicationRole::Source(_) => "source",
            ReplicationRole::Replica(_) if is_taking_copy(state, record.id) => "promoting",
            ReplicationRole::Replica(_) => "replica",
            ReplicationRole::Promoting(_) => "promoting",
            ReplicationRole::Promoted => "promoted",
        }
        .to_owned(),
        state: match alert_kind(own, objective(state, record, own), &activity, now_ms) {
            _ if has_ended(state, record, own) => "stopped",
            Some(Kind::ReplicationDiverged) => "diverged",
            _ if !is_paused && !state.allows(record, Act::ReadAll) => "waiting",
            Some(Kind::ReplicationFailed) if unanswered.is_none() => "failed",
            _ if activity.transfer.is_some() => "transferring",
            _ if is_paused => "paused",
            Some(Kind::ReplicationBehind) => "behind",
            _ if unanswered == Some(FailureKind::Link) => "unreachable",
            _ if source.is_none() && own.replica().is_none() => "stopped",
            _ if last_point_ms(own).is_none() => "waiting",
            _ if unanswered.is_some() || source.is_some() && !activity.is_confirmed => "checking",
            _ => "ok",
        }
        .to_owned(),
        group: group.take(SMALL_GROUP_VOLUMES).map(|(member, _)| member.name.to_string()).collect(),
        every_seconds: own.every_seconds,
        objective_seconds: state.objective_seconds(record.id, own),
        last_point_ms: last_point_ms(own),
        age_seconds: last_point_ms(own).and_then(|unix_ms| age_seconds(unix_ms, now_ms)),
        snapshot: own.shown().map(|point| point.name.clone()).unwrap_or_default(),
        transfer: activity.transfer.map(transfer_message),
        last_transfer: activity.last_transfer.map(transfer_message),
        problem,
        problem_text,
        paused: is_paused,
        requests: source.map_or(0, |source| source.requests),
        completed_requests: source.and_then(|source| source.last).map_or(0, |cut| cut.requests),
        failed_requests: activity.problem.map_or(0, |_| activity.problem_requests),
        wire_bytes: activity.wire_bytes,
    })
}

/// Whether no more recovery points are expected, because the disk or its claim is deleted.
fn has_ended(state: &ControlState, record: &VolumeRecord, own: &Replication) -> bool {
    has_outlived_source(state, own) || own.source().is_some() && record.is_retired()
}

/// Whether this is the replica of a disk that a policy replicated until it was deleted. Those have an alert of their own.
fn has_outlived_source(state: &ControlState, own: &Replication) -> bool {
    own.replica().is_some()
        && state.catalog_entry(own).is_some_and(|entry| entry.is_automatic && entry.is_deleted())
}

fn alert_kind(own: &Replication, objective_seconds: u64, activity: &Activity, now_ms: u64) -> Option<Kind> {
    let is_paused = own.source().is_some_and(|source| source.is_paused && !source.is_requested);
    // The first copy may take days, and has no objective while it makes progress.
    let is_first_copy = last_point_ms(own).is_none() && activity.transfer.is_some();
    let age = age_seconds(last_point_ms(own).unwrap_or(own.since_unix_ms), now_ms);
    let is_behind =
        age.is_none_or(|age| age > objective_seconds) || is_paused && last_point_ms(own).is_none();
    match activity.problem.as_ref().map(|problem| problem.kind) {
        _ if own.standing() == Standing::Outdated => Some(Kind::ReplicationDiverged),
        Some(FailureKind::Diverged) => Some(Kind::ReplicationDiverged),
        Some(kind) if !kind.is_transient() && !is_paused => Some(Kind::ReplicationFailed),
        _ if own.source().is_none() && own.replica().is_none() => None,
        _ if is_behind && !is_first_copy => Some(Kind::ReplicationBehind),
        _ => (activity.is_overdue && !is_paused).then_some(Kind::ReplicationFailed),
    }
}

fn describe(
    kind: Kind,
    state: &ControlState,
    record: &VolumeRecord,
    own: &Replication,
    activity: &Activity,
    now_ms: u64,
) -> (Severity, Message, Message) {
    let (volume, remote) = (&record.name, &own.remote);
    let reason = match (&activity.problem, activity.transfer) {
        _ if kind == Kind::ReplicationBehind && own.source().is_some_and(|source| source.is_paused) => {
            match last_point_ms(own) {
                Some(_) => message!("replication-reason-paused", volume),
                None => message!("replication-reason-paused-unsent", volume, remote),
            }
        }
        (Some(problem), _) => problem.message.clone(),
        (None, Some(transfer)) => {
            message!("replication-reason-slow", percent = transfer_message(transfer).percent)
        }
        (None, None) if state.objective_seconds(record.id, own) < own.objective_seconds => message!(
            "replication-reason-loosened",
            remote,
            objective = show_duration(own.objective_seconds).replace(' ', "")
        ),
        (None, None) if objective(state, record, own) < own.objective_seconds => {
            message!("replication-reason-overridden", volume)
        }
        (None, None) => message!("replication-reason-none"),
    };
    match kind {
        Kind::ReplicationDiverged if own.standing() == Standing::Outdated => (
            Severity::Error,
            message!("status-source-outdated", volume, remote),
            message!("action-resolve-outdated", volume, remote),
        ),
        Kind::ReplicationDiverged => (
            Severity::Error,
            message!("status-replication-diverged", volume, remote, reason),
            message!("action-resolve-divergence", volume),
        ),
        Kind::ReplicationFailed => (
            Severity::Warning,
            message!("status-replication-failed", volume, remote, reason),
            message!("action-fix-replication"),
        ),
        _ => {
            let objective = show_duration(objective(state, record, own));
            let message =
                match last_point_ms(own).map(|unix_ms| age_seconds(unix_ms, now_ms).map(show_duration)) {
                    Some(None) => message!("status-replication-age-unknown", volume, remote, reason),
                    Some(Some(age)) => {
                        message!("status-replication-behind", volume, remote, age, objective, reason)
                    }
                    None => message!("status-replication-no-point", volume, remote, reason),
                };
            (Severity::Warning, message, message!("action-check-remote", remote))
        }
    }
}

/// When the source had the state of the last complete recovery point.
fn last_point_ms(own: &Replication) -> Option<u64> {
    match own.source() {
        Some(source) => source.last.map(|cut| cut.unix_ms),
        None => own.shown().filter(|point| point.cut.is_some()).map(|point| point.unix_ms),
    }
}

fn age_seconds(unix_ms: u64, now_ms: u64) -> Option<u64> {
    age_ms(unix_ms, now_ms).map(|ms| ms / 1000)
}

fn transfer_message(transfer: Transfer) -> messages::ReplicationTransfer {
    messages::ReplicationTransfer {
        started_ms: transfer.started_unix_ms,
        elapsed_ms: transfer.elapsed_ms,
        percent: (transfer.position_bytes * 100 / transfer.size_bytes.max(1)).min(100) as u32,
        data_bytes: transfer.data_bytes,
        wire_bytes: transfer.wire_bytes,
        full: transfer.is_full,
    }
}

/// A rehearsal that lasts longer raises a warning.
const MAX_REHEARSAL_SECONDS: u64 = 7 * 86_400;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::replication::{Cut, ReceivedPoint, ReplicaState, SourceState};

    const HOUR_MS: u64 = 3_600_000;
    const NOW_MS: u64 = 100 * HOUR_MS;

    fn record(since_unix_ms: u64, role: ReplicationRole) -> Replication {
        let (remote, remote_volume) = ("dr".parse().unwrap(), "db".parse().unwrap());
        let (revision, id, group, every_seconds, objective_seconds) = (1, None, 1, 3600, 7200);
        Replication {
            revision,
            remote,
            remote_volume,
            id,
            group,
            every_seconds,
            objective_seconds,
            since_unix_ms,
            role,
        }
    }

    fn source(unix_ms: u64) -> Replication {
        let last =
            Some(Cut { id: 1, unix_ms, size_bytes: 0, requests: 0, verifies: false, digest: 0, volumes: 0 });
        record(0, ReplicationRole::Source(SourceState { last, ..SourceState::default() }))
    }

    #[test]
    fn a_time_from_a_wrong_clock_is_never_within_the_objective() {
        let replica = |unix_ms| {
            let version = gemel_base::units::Version::default();
            let shown = Some(ReceivedPoint { name: String::new(), version, cut: Some(1), unix_ms });
            record(0, ReplicationRole::Replica(ReplicaState { shown, ..ReplicaState::default() }))
        };
        let waiting = |since_ms| record(since_ms, ReplicationRole::Replica(ReplicaState::default()));
        for own in [&source as &dyn Fn(u64) -> Replication, &replica, &waiting] {
            let kinds = [NOW_MS - 3 * HOUR_MS, NOW_MS - HOUR_MS, NOW_MS + HOUR_MS].map(|unix_ms| {
                alert_kind(&own(unix_ms), own(unix_ms).objective_seconds, &Activity::default(), NOW_MS)
            });
            assert_eq!(kinds, [Some(Kind::ReplicationBehind), None, Some(Kind::ReplicationBehind)]);
        }
    }

    #[test]
    fn a_remote_that_stays_silent_raises_an_alert_within_the_objective() {
        let problem = Some(FailureKind::Link.because(Message::plain("no route")));
        let kinds = [false, true].map(|is_overdue| {
            alert_kind(
                &source(NOW_MS),
                source(NOW_MS).objective_seconds,
                &Activity { problem: problem.clone(), is_overdue, ..Activity::default() },
                NOW_MS,
            )
        });
        assert_eq!(kinds, [None, Some(Kind::ReplicationFailed)]);
    }
}
