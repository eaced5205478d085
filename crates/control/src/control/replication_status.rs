//! The status and the alerts of replicated volumes. Each volume's primary reports them.

use std::collections::BTreeMap;

use super::attention::Kind;
use super::{Control, now_ms};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{Replication, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_replication::{Activity, FailureKind, Transfer};
use gemel_rpc::management::{self as messages, Attention, Severity};
use gemel_rpc::text::encode;
use gemel_rpc::time::show_duration;

impl Control {
    pub(super) fn replication_message(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
    ) -> Option<messages::Replication> {
        let own = state.replication(record.id)?;
        let (activity, source) = (self.replication_activities.of(record.id), own.source());
        let is_paused = source.is_some_and(|source| source.is_paused);
        let (problem, problem_text) =
            encode(&activity.problem.clone().map(|problem| problem.message).unwrap_or_default());
        let group = state.replications().filter(|(_, other)| own.is_in_group_with(other));
        Some(messages::Replication {
            volume: record.name.to_string(),
            remote: own.remote.to_string(),
            remote_volume: own.remote_volume.to_string(),
            role: match own.role {
                ReplicationRole::Source(_) => "source",
                ReplicationRole::Replica(_) => "replica",
                ReplicationRole::Promoting(_) => "promoting",
                ReplicationRole::Promoted => "promoted",
            }
            .to_owned(),
            state: match alert_kind(own, &activity) {
                Some(Kind::ReplicationDiverged) => "diverged",
                Some(Kind::ReplicationFailed) => "failed",
                _ if activity.transfer.is_some() => "transferring",
                _ if is_paused => "paused",
                Some(_) => "behind",
                None if source.is_none() && own.replica().is_none() => "stopped",
                None if last_point_ms(own).is_none() => "waiting",
                None => "ok",
            }
            .to_owned(),
            group: group.map(|(member, _)| member.name.to_string()).collect(),
            every_seconds: own.every_seconds,
            objective_seconds: own.objective_seconds,
            last_point_ms: last_point_ms(own),
            age_seconds: last_point_ms(own).map(age_seconds),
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

    /// One alert for each kind and remote. It gives the details of the volume that is furthest behind.
    pub(super) fn replication_alerts(&self, state: &ControlState) -> Vec<Attention> {
        let mut affected: BTreeMap<(Kind, &RemoteName), Vec<_>> = BTreeMap::new();
        for (record, own) in state.replications().filter(|(record, _)| record.primary == self.node) {
            let activity = self.replication_activities.of(record.id);
            if let Some(kind) = alert_kind(own, &activity) {
                affected.entry((kind, &own.remote)).or_default().push((record, own, activity));
            }
        }
        let alerts = affected.into_iter().map(|((kind, remote), mut volumes)| {
            volumes.sort_by_key(|(_, own, _)| last_point_ms(own));
            let (record, own, activity) = &volumes[0];
            let (severity, message, action) = describe(kind, record, own, activity);
            let message = match volumes.len() - 1 {
                0 => message,
                count => message!("status-replication-and-others", message, count),
            };
            Attention { node: self.node.to_string(), ..kind.item(severity, remote.as_str(), message, action) }
        });
        alerts.collect()
    }
}

fn alert_kind(own: &Replication, activity: &Activity) -> Option<Kind> {
    let is_paused = own.source().is_some_and(|source| source.is_paused && !source.is_requested);
    // The first copy may take days, and has no objective while it makes progress.
    let is_first_copy = last_point_ms(own).is_none() && activity.transfer.is_some();
    let is_behind = age_seconds(last_point_ms(own).unwrap_or(own.since_unix_ms)) > own.objective_seconds;
    match activity.problem.as_ref().map(|problem| problem.kind) {
        Some(FailureKind::Diverged) => Some(Kind::ReplicationDiverged),
        Some(kind) if !kind.is_transient() && !is_paused => Some(Kind::ReplicationFailed),
        _ if own.source().is_none() && own.replica().is_none() => None,
        _ => (is_behind && !is_first_copy).then_some(Kind::ReplicationBehind),
    }
}

fn describe(
    kind: Kind,
    record: &VolumeRecord,
    own: &Replication,
    activity: &Activity,
) -> (Severity, Message, Message) {
    let (volume, remote) = (&record.name, &own.remote);
    let reason = match (&activity.problem, activity.transfer) {
        _ if kind == Kind::ReplicationBehind && own.source().is_some_and(|source| source.is_paused) => {
            message!("replication-reason-paused", volume)
        }
        (Some(problem), _) => problem.message.clone(),
        (None, Some(transfer)) => {
            message!("replication-reason-slow", percent = transfer_message(transfer).percent)
        }
        (None, None) => message!("replication-reason-none"),
    };
    match kind {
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
            let objective = show_duration(own.objective_seconds);
            let message = match last_point_ms(own).map(age_seconds).map(show_duration) {
                Some(age) => message!("status-replication-behind", volume, remote, age, objective, reason),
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

fn age_seconds(unix_ms: u64) -> u64 {
    now_ms().saturating_sub(unix_ms) / 1000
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
