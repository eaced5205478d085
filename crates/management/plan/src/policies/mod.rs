//! Protection policies: defining, attaching and showing them.

pub mod calendar;
pub mod groups;
pub mod warnings;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::tz::TimeZone;

use crate::{Plan, Planner, Refusal, clamp};
use gemel_cluster::name::{PolicyName, RemoteName, VolumeName};
use gemel_cluster::state::Act;
use gemel_cluster::state::policy::{Policy, PolicyCommand, PolicyReplication, PolicyRules, no_such_policy};
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::impact::Purpose;
use gemel_rpc::management as messages;

impl Planner for messages::SetPolicyRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = messages::Policy;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (name, state): (PolicyName, _) = (self.name.parse()?, plan.state());
        let before = match state.policies().get(&name).map(|policy| policy.rules.clone()) {
            Some(_) if self.create => return Err(Refusal::Exists(message!("policy-exists", policy = name))),
            None if self.existing => return Err(no_such_policy(&name).into()),
            Some(rules) if self.existing => rules,
            Some(PolicyRules { time_zone, .. }) => PolicyRules { time_zone, ..PolicyRules::default() },
            None => PolicyRules {
                time_zone: plan.time_zone()?.unwrap_or_else(|| "UTC".to_owned()),
                ..PolicyRules::default()
            },
        };
        let rules = changed_rules(&state, &name, before, self)?;
        plan.warn(warnings::changed_policy(&state, self));
        change(
            plan,
            PolicyCommand::Set { name: name.clone(), rules },
            message!("policy-set", policy = name),
        )?;
        shown(plan, &name)
    }
}

impl Planner for messages::RemovePolicyRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = messages::RemovePolicyResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let name: PolicyName = self.name.parse()?;
        shown(plan, &name)?;
        change(
            plan,
            PolicyCommand::Remove { name: name.clone() },
            message!("policy-removed", policy = name),
        )?;
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::AttachPolicyRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = messages::Policy;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (name, state): (PolicyName, _) = (self.name.parse()?, plan.state());
        let label = |text: &String| match text.split_once('=') {
            Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
            None => Err(Refusal::Invalid(message!("label-needs-value", text = text.escape_debug()))),
        };
        let labels = self.attached_labels.iter().map(label).collect::<Result<BTreeSet<_>, _>>()?;
        let records = self.volumes.iter().map(|volume| plan.volume(volume)).collect::<Result<Vec<_>, _>>()?;
        if records.is_empty() && labels.is_empty() {
            return Err(Refusal::Invalid(message!("policy-attachment-empty")));
        }
        plan.warn(warnings::detached_policy(&state, self));
        let subjects = [&self.volumes[..], &self.attached_labels].concat().join(", ");
        let message = match self.detach {
            true => message!("policy-detached", policy = name, subjects),
            false => message!("policy-attached", policy = name, subjects),
        };
        let volumes = records.iter().map(|record| record.id).collect();
        change(
            plan,
            PolicyCommand::Attach { name: name.clone(), volumes, labels, is_on: !self.detach },
            message,
        )?;
        let after = plan.state();
        for record in &records {
            if !self.detach {
                after.check_act(record, Act::Protect)?;
            } else if after.policies().get(&name).is_some_and(|policy| policy.covers(record)) {
                let message = message!("policy-attached-by-label", policy = name, volume = record.name);
                return Err(Refusal::Impossible(message));
            }
        }
        shown(plan, &name)
    }
}

pub fn list(state: &ControlState, now_ms: u64) -> Vec<messages::Policy> {
    state.policies().iter().map(|(name, policy)| policy_message(state, name, policy, now_ms)).collect()
}

fn change(plan: &mut Plan, command: PolicyCommand, message: Message) -> Result<(), Refusal> {
    let split = |state: Arc<ControlState>| groups::Groups::of(&state).split(state.live_volumes());
    let was_split = split(plan.state()).is_some();
    if plan.apply(Command::Policies(command))? {
        plan.log("policy-changed", message);
    }
    split(plan.state()).filter(|_| !was_split).map(Refusal::Impossible).map_or(Ok(()), Err)
}

fn shown(plan: &Plan, name: &PolicyName) -> Result<messages::Policy, Refusal> {
    let state = plan.state();
    let policy = state.policies().get(name).ok_or_else(|| no_such_policy(name))?;
    Ok(policy_message(&state, name, policy, plan.facts.now_ms))
}

fn changed_rules(
    state: &ControlState,
    name: &PolicyName,
    mut rules: PolicyRules,
    request: &messages::SetPolicyRequest,
) -> Result<PolicyRules, Refusal> {
    if let Some(given) = &request.remove_schedule {
        let removed = calendar::parse(given)?;
        let index = rules.schedules.iter().position(|known| known.frequency() == removed.frequency());
        let known =
            rules
                .schedules
                .remove(index.ok_or_else(|| {
                    Refusal::NotFound(message!("policy-schedule-not-found", policy = name))
                })?);
        if !given.at.trim().is_empty() {
            rules.schedules.extend(calendar::without_times(known, &removed)?);
        }
    }
    let added = request
        .schedules
        .iter()
        .chain(&request.schedule)
        .map(|given| calendar::parse_change(given, &rules.schedules))
        .collect::<Result<Vec<_>, _>>()?;
    rules.schedules.retain(|known| added.iter().all(|new| new.frequency() != known.frequency()));
    rules.schedules.extend(calendar::merged(added));
    rules.schedules.sort_by_key(|schedule| (schedule.spacing().every_seconds, schedule.frequency()));
    if let Some(given) = &request.time_zone {
        rules.time_zone = calendar::zone(given.trim())?.iana_name().unwrap_or("UTC").to_owned();
    }
    rules.is_consistent = request.consistent.unwrap_or(rules.is_consistent);
    if let Some(key) = request.group_by.as_deref().map(str::trim) {
        rules.group_by = (!["", "none"].contains(&key)).then(|| key.to_owned());
    }
    if let Some(seconds) = request.retention_seconds {
        rules.retention_seconds = RetentionSeconds::new(u32::try_from(seconds).unwrap_or(u32::MAX));
    }
    match request.remote.as_deref() {
        Some("" | "none") => rules.replication = None,
        Some(remote) => {
            let remote: RemoteName = remote.parse()?;
            if state.remotes().all(|(known, _)| *known != remote) {
                return Err(Rejection::NoSuchRemote(remote).into());
            }
            let (every_seconds, objective_seconds) = rules.replication.map_or((None, None), |replication| {
                (replication.every_seconds, replication.objective_seconds)
            });
            rules.replication = Some(PolicyReplication { remote, every_seconds, objective_seconds });
        }
        None => {}
    }
    match (&mut rules.replication, request.replication_every_seconds, request.replication_objective_seconds) {
        (Some(own), every, objective) => {
            (own.every_seconds, own.objective_seconds) =
                (every.or(own.every_seconds), objective.or(own.objective_seconds))
        }
        (None, None, None) => {}
        (None, ..) => {
            return Err(Refusal::Invalid(message!("policy-needs-remote", policy = name)));
        }
    }
    Ok(rules)
}

fn policy_message(state: &ControlState, name: &PolicyName, policy: &Policy, now_ms: u64) -> messages::Policy {
    let Policy { rules, volumes, labels } = policy;
    let zone = calendar::zone(&rules.time_zone).unwrap_or(TimeZone::UTC);
    let named = state.live_volumes().filter(|record| volumes.contains(&record.id)).map(|record| &record.name);
    let replication = rules.replication.as_ref();
    messages::Policy {
        name: name.to_string(),
        schedules: rules.schedules.iter().map(calendar::show).collect(),
        time_zone: rules.time_zone.clone(),
        consistent: rules.is_consistent,
        group_by: rules.group_by.clone().unwrap_or_default(),
        retention_seconds: rules.retention_seconds.map_or(0, |seconds| seconds.get().into()),
        remote: replication.map(|replication| replication.remote.to_string()).unwrap_or_default(),
        replication_every_seconds: replication.and_then(|replication| replication.every_seconds),
        replication_objective_seconds: replication.and_then(|replication| replication.objective_seconds),
        volumes: named.map(VolumeName::to_string).collect(),
        attached_labels: labels.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        volume_count: clamp(groups::covered(state, policy).count() as u64),
        next_ms: rules.schedules.iter().map(|schedule| calendar::due_times(schedule, &zone, now_ms).1).min(),
    }
}
