//! Protection policies: the commands that define and attach them, and their alerts. [`snapshots`] carries out their
//! schedules; a volume's retention window follows from the state.

mod calendar;
mod former;
mod left;
mod snapshots;
pub mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::tz::TimeZone;

use super::core::{Core, clamp};
use super::snapshots::Snapshots;
use super::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_cluster::name::{PolicyName, RemoteName, VolumeName};
use gemel_cluster::state::policy::{Policy, PolicyCommand, PolicyReplication, PolicyRules, no_such_policy};
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::conditions::troubles::Trouble;
use gemel_rpc::management as messages;

/// The cluster's protection policies.
pub struct Policies {
    core: Arc<Core>,
    snapshots: Arc<Snapshots>,
    /// Why this node cannot carry out a part of a policy: a schedule, by its mark, or the replication.
    failures: Mutex<BTreeMap<(PolicyName, Option<u64>), Message>>,
    listings: Mutex<left::Listings>,
}

impl Policies {
    pub(super) fn new(core: &Arc<Core>, snapshots: &Arc<Snapshots>) -> Self {
        Self {
            core: core.clone(),
            snapshots: snapshots.clone(),
            failures: Mutex::default(),
            listings: Mutex::default(),
        }
    }

    pub fn policies(&self) -> Vec<messages::Policy> {
        let state = self.core.state();
        state.policies().iter().map(|(name, policy)| policy_message(&state, name, policy)).collect()
    }

    /// Creates or changes a policy.
    pub async fn set_policy(&self, request: messages::SetPolicyRequest) -> Result<messages::Policy, Refusal> {
        let name: PolicyName = request.name.parse()?;
        let _change_lock = self.core.change_lock().await;
        let known = self.core.state().policies().get(&name).map(|policy| policy.rules.clone());
        let before = match known {
            Some(_) if request.create => {
                return Err(Refusal::Exists(message!("policy-exists", policy = name)));
            }
            None if request.existing => return Err(no_such_policy(&name).into()),
            Some(rules) if request.existing => rules,
            Some(PolicyRules { time_zone, .. }) => PolicyRules { time_zone, ..PolicyRules::default() },
            None => PolicyRules {
                time_zone: TimeZone::system().iana_name().unwrap_or("UTC").to_owned(),
                ..PolicyRules::default()
            },
        };
        let rules = self.changed_rules(&name, before, &request)?;
        self.change(PolicyCommand::Set { name: name.clone(), rules }, message!("policy-set", policy = name))
            .await?;
        self.policy(&name)
    }

    fn changed_rules(
        &self,
        name: &PolicyName,
        mut rules: PolicyRules,
        request: &messages::SetPolicyRequest,
    ) -> Result<PolicyRules, Refusal> {
        if let Some(given) = &request.remove_schedule {
            let removed = calendar::parse(given)?;
            let index = rules.schedules.iter().position(|known| known.frequency() == removed.frequency());
            let known =
                rules.schedules.remove(index.ok_or_else(|| {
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
                if self.core.state().remotes().all(|(known, _)| *known != remote) {
                    return Err(Rejection::NoSuchRemote(remote).into());
                }
                let (every_seconds, objective_seconds) =
                    rules.replication.map_or((None, None), |replication| {
                        (replication.every_seconds, replication.objective_seconds)
                    });
                rules.replication = Some(PolicyReplication { remote, every_seconds, objective_seconds });
            }
            None => {}
        }
        match (
            &mut rules.replication,
            request.replication_every_seconds,
            request.replication_objective_seconds,
        ) {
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

    pub async fn remove_policy(&self, name: &str) -> Result<(), Refusal> {
        let name: PolicyName = name.parse()?;
        let _change_lock = self.core.change_lock().await;
        self.policy(&name)?;
        self.change(PolicyCommand::Remove { name: name.clone() }, message!("policy-removed", policy = name))
            .await
    }

    /// Attaches or detaches a policy.
    pub async fn attach_policy(
        &self,
        request: messages::AttachPolicyRequest,
    ) -> Result<messages::Policy, Refusal> {
        let name: PolicyName = request.name.parse()?;
        let label = |text: &String| match text.split_once('=') {
            Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
            None => Err(Refusal::Invalid(message!("label-needs-value", text = text.escape_debug()))),
        };
        let labels = request.attached_labels.iter().map(label).collect::<Result<BTreeSet<_>, _>>()?;
        let _change_lock = self.core.change_lock().await;
        let record = |volume: &String| Ok::<_, Refusal>(self.core.record_of(&volume.parse()?)?);
        let records = request.volumes.iter().map(record).collect::<Result<Vec<_>, _>>()?;
        if records.is_empty() && labels.is_empty() {
            return Err(Refusal::Invalid(message!("policy-attachment-empty")));
        }
        let volumes = records.iter().map(|record| record.id).collect();
        let command = PolicyCommand::Attach { name: name.clone(), volumes, labels, is_on: !request.detach };
        let after = self.core.state_after(vec![Command::Policies(command.clone())])?;
        if let Some(policy) = after.policies().get(&name) {
            if let Some(record) = records.iter().find(|record| request.detach && policy.covers(record)) {
                return Err(Refusal::Impossible(message!(
                    "policy-attached-by-label",
                    policy = name,
                    volume = record.name
                )));
            }
            records
                .iter()
                .filter(|_| !request.detach)
                .try_for_each(|record| self.core.check_not_replica(&record.name))?;
        }
        let subjects = [request.volumes, request.attached_labels].concat().join(", ");
        let message = match request.detach {
            true => message!("policy-detached", policy = name, subjects),
            false => message!("policy-attached", policy = name, subjects),
        };
        self.change(command, message).await?;
        self.policy(&name)
    }

    async fn change(&self, command: PolicyCommand, message: Message) -> Result<(), Refusal> {
        if self.core.change(Command::Policies(command)).await? {
            self.core.events.log_info("policy-changed", message, &[]);
        }
        Ok(())
    }

    fn policy(&self, name: &PolicyName) -> Result<messages::Policy, Refusal> {
        let found = self
            .core
            .look(|state| state.policies().get(name).map(|policy| policy_message(state, name, policy)));
        Ok(found.ok_or_else(|| no_such_policy(name))?)
    }

    /// Records whether a part of a policy has been carried out. A new failure is logged.
    pub fn report(&self, policy: &PolicyName, part: Option<u64>, failure: Option<Message>) {
        let key = (policy.clone(), part);
        let Some(reason) = failure else { return drop(self.failures.lock().remove(&key)) };
        let message = message!("status-policy-failed", policy, reason);
        if self.failures.lock().insert(key, message.clone()).is_none() {
            self.core.events.log_warning("policy-failed", message, &[("policy", policy.to_string())]);
        }
    }

    /// The policies that this node cannot carry out.
    pub(super) fn troubles(&self, state: &ControlState) -> Vec<Trouble> {
        let mut failures = self.failures.lock();
        failures.retain(|(name, part), _| {
            state.policies().get(name).is_some_and(|Policy { rules, .. }| match part {
                Some(mark) => rules.schedules.iter().any(|schedule| schedule.mark(name) == *mark),
                None => rules.replication.is_some(),
            })
        });
        let by_policy: BTreeMap<_, _> =
            failures.iter().map(|((policy, _), message)| (policy, message)).collect();
        by_policy
            .into_iter()
            .map(|(policy, message)| Trouble::PolicyFailed(policy.clone(), message.clone()))
            .collect()
    }
}

/// The volumes of a policy, in the groups in which they are snapshotted and replicated.
pub fn groups_of<'a>(state: &'a ControlState, policy: &Policy) -> Vec<Vec<&'a VolumeRecord>> {
    let covered = state
        .live_volumes()
        .filter(|record| policy.covers(record) && !state.is_replica(record.id) && !record.is_retired());
    if let Some(key) = &policy.rules.group_by {
        return grouped_by(key, covered, state, policy);
    }
    if !policy.rules.is_consistent {
        return covered.map(|record| vec![record]).collect();
    }
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    covered.for_each(|record| groups.entry(policy.label_of(record)).or_default().push(record));
    groups.into_values().collect()
}

/// A volume without the label is a group of its own. A policy on several scopes keeps them apart, because each platform numbers
/// its own machines.
fn grouped_by<'a>(
    key: &str,
    volumes: impl Iterator<Item = &'a VolumeRecord>,
    state: &ControlState,
    policy: &Policy,
) -> Vec<Vec<&'a VolumeRecord>> {
    let is_scope = |label: &&(String, String)| {
        state.scopes().any(|scope| scope.key == label.0 && scope.value == label.1)
    };
    let scopes: Vec<_> = policy.labels.iter().filter(is_scope).collect();
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in volumes {
        let scope = scopes.iter().position(|(key, value)| record.labels.get(key) == Some(value));
        let value = record.labels.get(key).ok_or(record.id);
        groups.entry((scope.filter(|_| scopes.len() > 1), value)).or_default().push(record);
    }
    groups.into_values().collect()
}

fn policy_message(state: &ControlState, name: &PolicyName, policy: &Policy) -> messages::Policy {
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
        volume_count: clamp(groups_of(state, policy).iter().map(|group| group.len() as u64).sum()),
        next_ms: rules
            .schedules
            .iter()
            .map(|schedule| calendar::due_times(schedule, &zone, now_ms()).1)
            .min(),
    }
}
