//! The conditions that a step of a failback was left out, or that a recovery is no longer proven. They follow from the control state.

use crate::attention::Kind;
use crate::protection::replication_wishes;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::ReplicationRole;
use gemel_cluster::state::third_site::RehearsalSchedule;
use gemel_message::message;
use gemel_node::volume_names::list;
use gemel_replication::age_ms;
use gemel_replication::recovery::rehearsal::is_pointless;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_seconds;

/// The age of the last passed rehearsal from which a schedule raises an alert.
pub fn max_rehearsal_age_seconds(schedule: &RehearsalSchedule) -> u64 {
    schedule.every_seconds + 3600
}

pub(super) fn alerts(state: &ControlState, now_ms: u64) -> impl Iterator<Item = Attention> {
    let overdue = state.rehearsals().iter().filter(|(label, _)| !is_pointless(state, label)).filter_map(
        move |(label, rehearsal)| {
            let schedule = rehearsal.schedule.as_ref()?;
            let since_ms = rehearsal.passed_unix_ms.unwrap_or(0).max(schedule.since_unix_ms);
            let message = match rehearsal.last {
                Some((failed_ms, false)) => {
                    message!("status-rehearsal-failed", label, time = show_seconds(failed_ms))
                }
                _ if age_ms(since_ms, now_ms)
                    .is_some_and(|ms| ms / 1000 <= max_rehearsal_age_seconds(schedule)) =>
                {
                    return None;
                }
                _ => message!("status-rehearsal-overdue", label, time = show_seconds(since_ms)),
            };
            Some(Kind::RehearsalOverdue.item(
                Severity::Warning,
                label,
                message,
                message!("action-rehearse", label),
            ))
        },
    );
    overdue.chain(unsent_writes(state, true)).chain(not_reversed(state))
}

/// Writes that only a snapshot has. After a disaster they are expected, and only worth knowing.
pub(super) fn unsent_writes(state: &ControlState, is_unexpected: bool) -> Option<Attention> {
    let names = Vec::from_iter(state.replications().filter_map(|(record, _)| {
        let (snapshot, _) =
            state.role_history(record.id).unsent.filter(|unsent| unsent.1 == is_unexpected)?;
        Some(format!("{}@{snapshot}", record.name))
    }));
    let (severity, about) =
        if is_unexpected { (Severity::Warning, "") } else { (Severity::Info, "disaster") };
    let action = message!("action-inspect-unsent", snapshot = names.first()?);
    Some(Kind::WritesLeftBehind.item(
        severity,
        about,
        message!("status-writes-left-behind", snapshots = list(&names)),
        action,
    ))
}

fn not_reversed(state: &ControlState) -> Option<Attention> {
    let idle = state.replications().filter(|(record, replication)| {
        replication.role == ReplicationRole::Promoted
            && !record.is_retired()
            && replication_wishes(state, record).next().is_some()
            && state.switch_of(record.id).is_none()
    });
    let names = Vec::from_iter(idle.map(|(record, _)| record.name.to_string()));
    let action = message!("action-reverse", volume = names.first()?);
    Some(Kind::NotReversed.item(
        Severity::Warning,
        "",
        message!("status-not-reversed", volumes = list(&names)),
        action,
    ))
}
