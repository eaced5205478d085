//! The conditions that follow from the control state alone, and are the same on both nodes.

use std::collections::{BTreeMap, BTreeSet};

use gemel_cluster::state::policy::is_scratch;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ControlState, VolumeKind};
use gemel_message::{Message, message};
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_seconds;

use super::MAX_HOST_ALERTS;
use super::hosts::shown_name;
use crate::attention::Kind;
use crate::protection::{machines_of, replication_wishes, wanted_interval};

/// The cluster's alerts.
pub fn of_site(state: &ControlState, now_ms: u64) -> Vec<Attention> {
    let token = token_alert(state, now_ms).filter(|alert| alert.severity() != Severity::Info);
    let all = [rotation_alert(state), token, split_machines(state)];
    all.into_iter()
        .flatten()
        .chain(policy_conflicts(state))
        .chain(duplicate_namespaces(state))
        .chain(super::third_site::alerts(state, now_ms))
        .collect()
}

/// The cluster's notices.
pub fn notices_of_site(state: &ControlState, now_ms: u64) -> Vec<Attention> {
    let no_recipient = (state.cluster().is_some() && state.alerts().next().is_none()).then(|| {
        Kind::NoRecipient.item(
            Severity::Info,
            "",
            message!("status-no-recipient"),
            message!("action-add-recipient"),
        )
    });
    let names =
        names(state.live_volumes().filter(|record| !state.is_protected(record) && !record.is_retired()));
    let unprotected = (!names.is_empty()).then(|| {
        let message = message!("status-unprotected", volumes = list(&names));
        Kind::Unprotected.item(Severity::Info, "", message, message!("action-protect"))
    });
    let token = token_alert(state, now_ms).filter(|alert| alert.severity() == Severity::Info);
    [
        no_recipient,
        unprotected,
        local_volumes(state),
        overridden_policies(state),
        token,
        super::third_site::unsent_writes(state, false),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn local_volumes(state: &ControlState) -> Option<Attention> {
    let is_exposed = |record: &&VolumeRecord| {
        !(record.is_deleted() || record.is_snapshot_export || is_scratch(&record.labels))
    };
    let names = names(state.volumes_of(VolumeKind::Local).filter(is_exposed));
    let volume = names.first().filter(|_| state.nodes().count() > 1)?;
    let message = message!("status-not-mirrored", volumes = list(&names));
    Some(Kind::NotMirrored.item(Severity::Info, "", message, message!("action-mirror-volume", volume)))
}

/// A volume that an NVMe host has in two subsystems. It was forced, undeleted, or mapped by an earlier release.
fn duplicate_namespaces(state: &ControlState) -> Vec<Attention> {
    let mut duplicates = Vec::from_iter(state.duplicate_namespaces());
    duplicates.dedup_by_key(|((id, _), _)| *id);
    let alerts = duplicates.into_iter().filter_map(|((id, initiator), [one, other])| {
        let (host, volume) = (shown_name(state, initiator.as_str()), &state.volume_by_id(id)?.name);
        let message = message!("status-duplicate-namespace", host, volume, one, other);
        let action = message!("action-duplicate-namespace", volume);
        Some(Kind::DuplicateNamespace.item(Severity::Warning, volume.as_str(), message, action))
    });
    alerts.take(MAX_HOST_ALERTS).collect()
}

fn overridden_policies(state: &ControlState) -> Option<Attention> {
    let overridden = state.replications().filter(|(record, replication)| {
        let is_elsewhere =
            replication_wishes(state, record).all(|(_, wish)| wish.remote != replication.remote);
        replication.source().zip(wanted_interval(state, record)).is_some_and(|(source, seconds)| {
            !record.is_retired() && (source.is_paused || is_elsewhere || replication.every_seconds > seconds)
        })
    });
    let names = names(overridden.map(|(record, _)| record));
    let message = message!("status-policy-overridden", volumes = list(&names));
    let action = message!("action-follow-policy", volume = names.first()?);
    Some(Kind::PolicyOverridden.item(Severity::Info, "", message, action))
}

/// A volume is sent to one remote only, so a policy that names another is not carried out.
fn policy_conflicts(state: &ControlState) -> Vec<Attention> {
    let remotes =
        state.policies().values().filter_map(|policy| Some(&policy.rules.replication.as_ref()?.remote));
    if BTreeSet::from_iter(remotes).len() < 2 {
        return Vec::new();
    }
    let mut ignored = BTreeMap::<_, Vec<_>>::new();
    for record in state.live_volumes() {
        let mut wishes = replication_wishes(state, record);
        let Some((other, first)) = wishes.next() else { continue };
        for (policy, wish) in wishes.filter(|(_, wish)| wish.remote != first.remote) {
            ignored.entry((policy, &wish.remote, other)).or_default().push(record);
        }
    }
    let alerts = ignored.into_iter().map(|((policy, remote, other), records)| {
        let message =
            message!("status-policies-conflict", policy, remote, other, volumes = list(&names(records)));
        Kind::PoliciesConflict.item(
            Severity::Warning,
            &format!("{policy}/{other}"),
            message,
            message!("action-choose-policy"),
        )
    });
    alerts.collect()
}

fn split_machines(state: &ControlState) -> Option<Attention> {
    state.replications().next()?;
    let mut machines = BTreeMap::<_, Vec<_>>::new();
    for record in state.live_volumes().filter(|record| !record.is_retired() && !record.is_snapshot_export) {
        let replication = state.replication(record.id);
        // A policy is about to replicate a new disk.
        let is_left_out = || !record.is_scratch() && replication_wishes(state, record).next().is_none();
        if replication.map_or_else(is_left_out, |replication| replication.source().is_some()) {
            machines_of(state, record)
                .for_each(|machine| machines.entry(machine).or_default().push((record, replication)));
        }
    }
    machines.retain(|_, disks| {
        disks[1..].iter().any(|(_, replication)| match (replication, disks[0].1) {
            (Some(replication), Some(first)) => !replication.is_in_group_with(first),
            (replication, first) => replication.is_some() != first.is_some(),
        })
    });
    let (machine, disks) = machines.first_key_value()?;
    let (label, volumes) =
        (format!("{}={}", machine.key, machine.value), list(&names(disks.iter().map(|(record, _)| *record))));
    let message = message!("status-machine-split", label, volumes, count = machines.len());
    Some(Kind::MachineSplit.item(
        Severity::Warning,
        "",
        message,
        message!("action-group-machines", key = machine.key),
    ))
}

fn rotation_alert(state: &ControlState) -> Option<Attention> {
    let rotation = state.authority().rotation.as_ref()?;
    let awaited = rotation.members.iter().filter(|(_, member)| member.step == rotation.step());
    let members = Vec::from_iter(awaited.map(|(name, member)| {
        member.failure.as_ref().map_or_else(|| name.to_string(), |cause| format!("{name} ({cause})"))
    }))
    .join(", ");
    let message = message!("status-ca-rotation", step = rotation.step() as u32 + 1, members);
    Some(Kind::CaRotation.item(Severity::Warning, "", message, message!("action-follow-rotation")))
}

fn names<'a>(records: impl IntoIterator<Item = &'a VolumeRecord>) -> Vec<String> {
    records.into_iter().map(|record| record.name.to_string()).collect()
}

fn token_alert(state: &ControlState, now_ms: u64) -> Option<Attention> {
    let tokens =
        state.users().flat_map(|(user, record)| record.tokens.iter().map(move |token| (user, token)));
    let mut due = Vec::from_iter(tokens.filter_map(|(user, (name, token))| {
        let until_ms = token.until_unix_ms?;
        Some((token_severity(token.created_unix_ms, until_ms, now_ms)?, until_ms, user, name))
    }));
    due.sort_by_key(|(severity, until_ms, ..)| (std::cmp::Reverse(*severity), *until_ms));
    let severity = due.first()?.0;
    let named = due.iter().take(MAX_NAMED_TOKENS).map(|(_, until_ms, user, name)| {
        message!("status-token-expires", user, name, end = show_seconds(*until_ms))
    });
    Some(Kind::TokenExpires.item(severity, "", Message::clauses(named), message!("action-renew-token")))
}

/// A token for a short time is meant to expire. One for longer is probably in a program that will stop working.
fn token_severity(created_ms: u64, until_ms: u64, now_ms: u64) -> Option<Severity> {
    match until_ms.abs_diff(now_ms) <= TOKEN_WARNING_MS {
        true if until_ms.saturating_sub(created_ms) >= 4 * TOKEN_WARNING_MS => Some(Severity::Warning),
        is_near => (is_near && now_ms < until_ms).then_some(Severity::Info),
    }
}

const DAY_MS: u64 = 86_400_000;
/// How long before and after its expiry a token is reported.
const TOKEN_WARNING_MS: u64 = 14 * DAY_MS;
const MAX_NAMED_TOKENS: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_for_a_long_time_raises_a_warning() {
        let on = |days: u64, day: u64| token_severity(0, days * DAY_MS, day * DAY_MS);
        let warning = Some(Severity::Warning);
        assert_eq!([350, 351, 366, 380].map(|day| on(365, day)), [None, warning, warning, None]);
        assert_eq!([0, 3].map(|day| on(2, day)), [Some(Severity::Info), None]);
    }
}
