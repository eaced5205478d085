//! What a caller is told about a call that a policy undoes or overrides, or that ends part of a policy's protection. Each function
//! is given the state before the call.

use std::collections::BTreeMap;

use super::calendar;
use super::groups::Groups;
use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::{Policy, PolicyReplication};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_replication::{Settings, is_automatic};
use gemel_rpc::management::{
    AddReplicationRequest, AttachPolicyRequest, SetPolicyRequest, SetReplicationRequest,
};
use gemel_rpc::time::show_duration;

/// For setting a volume's own retention window.
pub fn window(state: &ControlState, volume: &str, seconds: Option<u64>) -> Vec<Message> {
    let Some((record, seconds)) = find(state, volume).zip(seconds) else { return Vec::new() };
    let Some(longest) = state.window_in_effect(&VolumeRecord { retention_seconds: None, ..record.clone() })
    else {
        return Vec::new();
    };
    let windows = state
        .policies_of(record)
        .filter_map(|(name, policy)| Some((u64::from(policy.rules.retention_seconds?.get()), name)));
    match windows.max().filter(|(length, _)| *length > seconds) {
        Some((length, policy)) => {
            vec![message!("policy-overrides-window", policy, volume, length = show_duration(length))]
        }
        None if (1..u64::from(longest.get())).contains(&seconds) => {
            vec![message!("policy-window-runs-out", length = show_duration(longest.get().into()))]
        }
        None => Vec::new(),
    }
}

/// For setting or removing a volume's own schedules.
pub fn schedules(state: &ControlState, volume: &str) -> Vec<Message> {
    let scheduled = policies_of(state, volume).filter(|(_, policy)| !policy.rules.schedules.is_empty());
    scheduled.map(|(policy, _)| message!("policy-keeps-schedules", policy, volume)).collect()
}

/// For changing a volume's labels.
pub fn labels(state: &ControlState, volume: &str, labels: &BTreeMap<String, String>) -> Vec<Message> {
    let Some(before) = find(state, volume) else { return Vec::new() };
    let mut after = before.clone();
    after.labels.extend(labels.clone());
    let warning = |(policy, definition): (&PolicyName, &Policy)| match definition.covers(&after) {
        false => Some(message!("policy-lost-by-label", policy, volume)),
        true => (after.is_scratch() && !before.is_scratch())
            .then(|| message!("policy-covers-scratch", policy, volume)),
    };
    state.policies_of(before).filter_map(warning).collect()
}

/// For setting up a replication by hand.
pub fn added_replication(state: &ControlState, request: &AddReplicationRequest) -> Vec<Message> {
    let warning = |volume: &String| {
        let (policy, own, wanted) = replicating(state, volume)?;
        if wanted.remote.as_str() != request.remote {
            return Some(message!("policy-replication-displaced", policy, volume, remote = wanted.remote));
        }
        let group = Groups::of(state)
            .in_policy(own)
            .into_iter()
            .find(|group| group.iter().any(|record| record.name.as_str() == volume))?;
        let is_split = group.iter().any(|record| !request.volumes.contains(&record.name.to_string()));
        (is_split
            || !is_stricter(wanted, request.every_seconds)
                && differs(wanted, request.every_seconds, request.objective_seconds))
        .then(|| message!("policy-resets-replication", policy, volume))
    };
    Vec::from_iter(request.volumes.iter().find_map(warning))
}

/// For changing or pausing a replication.
pub fn changed_replication(state: &ControlState, request: &SetReplicationRequest) -> Vec<Message> {
    let volume = &request.volume;
    let Some((policy, _, wanted)) = replicating(state, volume) else { return Vec::new() };
    let present = find(state, volume).and_then(|record| state.replication(record.id));
    let is_reset = present.is_some_and(|replication| {
        replication.remote == wanted.remote
            && (is_automatic(replication.group) || !is_stricter(wanted, request.every_seconds))
    }) && differs(wanted, request.every_seconds, request.objective_seconds);
    let paused =
        (request.paused == Some(true)).then(|| message!("policy-replication-suspended", policy, volume));
    paused
        .into_iter()
        .chain(is_reset.then(|| message!("policy-resets-replication", policy, volume)))
        .collect()
}

/// For removing a replication.
pub fn removed_replication(state: &ControlState, volume: &str) -> Vec<Message> {
    Vec::from_iter(
        replicating(state, volume)
            .map(|(policy, ..)| message!("policy-restores-replication", policy, volume)),
    )
}

/// For removing a remote.
pub fn removed_remote(state: &ControlState, remote: &str) -> Vec<Message> {
    let uses_it = |policy: &Policy| {
        policy.rules.replication.as_ref().is_some_and(|replication| replication.remote.as_str() == remote)
    };
    let users = state.policies().iter().filter(|(_, policy)| uses_it(policy));
    users.map(|(policy, _)| message!("policy-loses-remote", policy, remote)).collect()
}

/// For a change of a policy that may do something else than the caller expects.
pub fn changed_policy(state: &ControlState, request: &SetPolicyRequest) -> Vec<Message> {
    let known = request.name.parse::<PolicyName>().ok().and_then(|name| state.policies().get(&name));
    let known = known.filter(|_| request.existing);
    let mut warnings = Vec::from_iter(unusable_schedule(known, request));
    let Some(Policy { rules, .. }) = known else { return warnings };
    let all = || request.schedules.iter().chain(&request.schedule);
    let parsed = all().filter_map(|given| calendar::parse_change(given, &rules.schedules).ok());
    let is_unnamed =
        all().all(|given| given.every_seconds == 0 && given.at.is_empty() && given.days.is_empty());
    for new in calendar::merged(parsed.collect()) {
        match rules.schedules.iter().find(|old| old.frequency() == new.frequency()) {
            Some(old) if old.minutes().all(|minute| new.minutes().all(|other| other != minute)) => {
                warnings.push(message!(
                    "policy-time-moved",
                    old = calendar::show(old).at,
                    new = calendar::show(&new).at
                ));
            }
            Some(old) if old.minutes().any(|minute| new.minutes().all(|other| other != minute)) => {
                warnings.push(message!(
                    "policy-times-replaced",
                    old = calendar::show(old).at,
                    new = calendar::show(&new).at
                ));
            }
            None if !rules.schedules.is_empty() && is_unnamed => {
                warnings.push(message!("policy-daily-schedule-added"));
            }
            _ => {}
        }
    }
    if let Some(seconds) = rules.retention_seconds
        && request.retention_seconds == Some(0)
    {
        warnings.push(message!("policy-window-runs-out", length = show_duration(seconds.get().into())));
    }
    if let (Some(key), Some(_), None) = (&rules.group_by, request.consistent, &request.group_by) {
        warnings.push(message!("policy-still-grouped", key));
    }
    if let Some((old, new)) = rules.replication.as_ref().zip(request.remote.as_ref())
        && old.remote.as_str() != new
    {
        warnings.push(message!("policy-replications-stay", remote = old.remote));
    }
    warnings
}

/// For detaching a policy from what it is not attached to. That is no error, so that a request can be repeated.
pub fn detached_policy(state: &ControlState, request: &AttachPolicyRequest) -> Vec<Message> {
    let known = request.name.parse::<PolicyName>().ok().and_then(|name| state.policies().get(&name));
    let Some(own) = known.filter(|_| request.detach) else { return Vec::new() };
    let labels = request.attached_labels.iter().filter(|text| {
        text.split_once('=').is_some_and(|(key, value)| {
            !own.labels.contains(&(key.trim().to_owned(), value.trim().to_owned()))
        })
    });
    let volumes =
        request.volumes.iter().filter(|name| find(state, name).is_some_and(|record| !own.covers(record)));
    labels
        .chain(volumes)
        .map(|subject| {
            message!("policy-not-attached", policy = request.name, subject = subject.escape_debug())
        })
        .collect()
}

/// For an interval or an objective that replication replaces with a usable one.
fn unusable_schedule(known: Option<&Policy>, request: &SetPolicyRequest) -> Option<Message> {
    request.replication_every_seconds.or(request.replication_objective_seconds)?;
    let old = known.and_then(|policy| policy.rules.replication.as_ref());
    let every_seconds = request.replication_every_seconds.or(old.and_then(|old| old.every_seconds));
    let objective_seconds =
        request.replication_objective_seconds.or(old.and_then(|old| old.objective_seconds));
    let (every, objective) =
        Settings { every_seconds, objective_seconds, is_paused: None }.usable_schedule(None);
    let is_replaced = every_seconds.is_some_and(|given| given != every)
        || objective_seconds.is_some_and(|given| given != objective);
    is_replaced.then(|| {
        message!(
            "policy-schedule-adjusted",
            every = show_duration(every),
            objective = show_duration(objective)
        )
    })
}

fn is_stricter(wanted: &PolicyReplication, every_seconds: Option<u64>) -> bool {
    every_seconds.is_some() && every_seconds < wanted.every_seconds
}

fn differs(wanted: &PolicyReplication, every_seconds: Option<u64>, objective_seconds: Option<u64>) -> bool {
    let pairs = [wanted.every_seconds.zip(every_seconds), wanted.objective_seconds.zip(objective_seconds)];
    pairs.into_iter().flatten().any(|(wanted, given)| wanted != given)
}

/// The policy that decides a volume's replication.
fn replicating<'a>(
    state: &'a ControlState,
    volume: &str,
) -> Option<(&'a PolicyName, &'a Policy, &'a PolicyReplication)> {
    policies_of(state, volume)
        .find_map(|(name, policy)| Some((name, policy, policy.rules.replication.as_ref()?)))
}

fn policies_of<'a>(
    state: &'a ControlState,
    volume: &str,
) -> impl Iterator<Item = (&'a PolicyName, &'a Policy)> {
    find(state, volume).into_iter().flat_map(|record| state.policies_of(record))
}

fn find<'a>(state: &'a ControlState, volume: &str) -> Option<&'a VolumeRecord> {
    state.volume(&volume.parse().ok()?)
}
