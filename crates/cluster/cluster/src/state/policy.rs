//! Protection policies: schedules, a retention window and replication for many volumes, attached by name or by label.
//!
//! A policy adds to a volume's own settings. Times of day are evaluated by the nodes, because the state has no time zones.

use std::collections::{BTreeMap, BTreeSet};

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::former_policy::FormerPolicies;
use super::naming::is_label;
use super::rejection::Category;
use super::retention::{self, RetentionSeconds};
use super::schedule::{MAX_KEPT, MAX_SCHEDULES, SnapshotSchedule};
use super::volume::VolumeRecord;
use super::{ControlState, Outcome, Rejection, is_zero};
use crate::name::{PolicyName, RemoteName};
use gemel_base::units::VolumeId;

/// The length of a day without a change of the clocks.
pub const DAY_SECONDS: u64 = 86_400;

/// The key of the label that marks, with the value `yes`, a volume whose contents need no protection.
pub const SCRATCH_KEY: &str = "scratch";

/// A policy, and what it is attached to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// What it does.
    pub rules: PolicyRules,
    /// The volumes that it is attached to by name.
    pub volumes: BTreeSet<VolumeId>,
    /// The labels that it is attached to, as key and value.
    pub labels: BTreeSet<(String, String)>,
}

/// What a policy does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyRules {
    /// No two have the same [`PolicySchedule::frequency`].
    pub schedules: Vec<PolicySchedule>,
    /// The IANA name of the schedules' time zone.
    pub time_zone: String,
    /// Whether the volumes of one attachment are snapshotted and replicated as a group.
    pub is_consistent: bool,
    /// The key of the label whose value forms the groups instead.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub group_by: Option<String>,
    /// The retention window.
    pub retention_seconds: Option<RetentionSeconds>,
    /// Where the volumes are replicated to.
    pub replication: Option<PolicyReplication>,
}

/// A schedule in local time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicySchedule {
    /// The interval, which divides a day, the number of snapshots to keep, and their protection.
    pub interval: SnapshotSchedule,
    /// A time of day at which a snapshot is due, in minutes. The others follow from the interval.
    pub at_minute: u16,
    /// The later times of day of a daily schedule. Each keeps as many snapshots as the first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub later_minutes: BTreeSet<u16>,
    /// The days of the week, with Monday as bit 0. Zero for all.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub weekdays: u8,
    /// The day of the month, up to 28. Zero for all.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub day_of_month: u8,
}

/// The replication of a policy. Unset values are the defaults of a replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyReplication {
    pub remote: RemoteName,
    pub every_seconds: Option<u64>,
    /// The recovery point objective.
    pub objective_seconds: Option<u64>,
}

/// A change of policies. All are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PolicyCommand {
    /// Sets a policy's rules, and creates the policy if necessary.
    Set {
        name: PolicyName,
        /// The complete rules.
        rules: PolicyRules,
    },
    /// Removes a policy that is attached to nothing.
    Remove { name: PolicyName },
    /// Attaches or detaches a policy.
    Attach {
        name: PolicyName,
        volumes: BTreeSet<VolumeId>,
        /// Labels, as key and value.
        labels: BTreeSet<(String, String)>,
        /// False to detach.
        is_on: bool,
    },
    /// Replaces what a volume keeps of its former policies, unless that has changed.
    ReplaceFormer {
        volume: VolumeId,
        /// What the proposer has seen.
        expected: FormerPolicies,
        /// What takes its place.
        next: FormerPolicies,
    },
}

impl VolumeRecord {
    /// Whether its contents need no protection.
    pub fn is_scratch(&self) -> bool {
        is_scratch(&self.labels)
    }
}

impl PolicySchedule {
    /// What tells a policy's schedules apart. A schedule keeps its snapshots when anything else changes.
    pub fn frequency(&self) -> (u64, u8, u8) {
        (self.interval.every_seconds, self.weekdays, self.day_of_month)
    }

    /// The number that marks this schedule's snapshots, in place of a group number. It is stored, so this must not change.
    pub fn mark(&self, policy: &PolicyName) -> u64 {
        let (every_seconds, weekdays, day) = self.frequency();
        let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        format!("{policy} {every_seconds} {weekdays} {day}").bytes().fold(0xcbf2_9ce4_8422_2325, fnv).max(1)
    }

    /// Its times of day in minutes, earliest first.
    pub fn minutes(&self) -> impl Iterator<Item = u16> {
        std::iter::once(self.at_minute).chain(self.later_minutes.iter().copied())
    }

    /// A schedule with even intervals that keeps as many snapshots as this one, and reaches back no further.
    pub fn rotation(&self) -> SnapshotSchedule {
        let (spacing, times) = (self.spacing(), self.minutes().count() as u32);
        SnapshotSchedule {
            every_seconds: spacing.every_seconds / u64::from(times),
            keep: spacing.keep.saturating_mul(times),
            ..spacing
        }
    }

    /// A schedule whose interval is the shortest time between two snapshots of this one, for one time of day.
    pub fn spacing(&self) -> SnapshotSchedule {
        let days = match self.frequency() {
            (DAY_SECONDS, _, 1..) => 28,
            (DAY_SECONDS, weekdays, _) if weekdays.is_power_of_two() => 7,
            _ => 1,
        };
        SnapshotSchedule { every_seconds: self.interval.every_seconds * days, ..self.interval }
    }

    fn check(&self) -> Result<(), Rejection> {
        let every_seconds = self.interval.every_seconds;
        if !DAY_SECONDS.is_multiple_of(every_seconds) || !every_seconds.is_multiple_of(60) {
            return Err(Category::Invalid.because(message!("policy-interval-invalid")));
        }
        let has_both = self.weekdays > 0 && self.day_of_month > 0;
        if self.minutes().any(|minute| minute >= 24 * 60)
            || self.weekdays >= 0x7f
            || self.day_of_month > 28
            || has_both
        {
            return Err(Category::Invalid.because(message!("policy-days-invalid")));
        }
        let max_times = if every_seconds == DAY_SECONDS { MAX_TIMES } else { 1 };
        if self.minutes().count() > max_times || !self.minutes().is_sorted_by(|one, next| one < next) {
            return Err(Category::Invalid.because(message!("policy-times-invalid", max = MAX_TIMES)));
        }
        self.interval.check()
    }
}

impl From<SnapshotSchedule> for PolicySchedule {
    fn from(interval: SnapshotSchedule) -> Self {
        Self { interval, at_minute: 0, later_minutes: BTreeSet::new(), weekdays: 0, day_of_month: 0 }
    }
}

impl PolicyRules {
    fn check(&self, policy: &PolicyName) -> Result<(), Rejection> {
        self.schedules.iter().try_for_each(PolicySchedule::check)?;
        let frequencies: BTreeSet<_> = self.schedules.iter().map(PolicySchedule::frequency).collect();
        let held: u64 = self.schedules.iter().map(|schedule| schedule.rotation().held()).sum();
        if frequencies.len() < self.schedules.len() || frequencies.len() > MAX_SCHEDULES || held > MAX_KEPT {
            let reason = message!(
                "policy-too-many-snapshots",
                policy,
                schedules = MAX_SCHEDULES,
                snapshots = MAX_KEPT
            );
            return Err(Category::Invalid.because(reason));
        }
        if self.schedules.is_empty() && self.retention_seconds.is_none() && self.replication.is_none() {
            return Err(Category::Invalid.because(message!("policy-empty", policy)));
        }
        if let Some(key) = self.group_by.as_ref().filter(|key| !is_label(key, "")) {
            return Err(Rejection::BadLabel { key: key.chars().take(63).collect() });
        }
        retention::check(self.retention_seconds)
    }
}

impl Policy {
    /// Whether it has the schedule with this mark or, without one, a replication.
    pub fn has_part(&self, name: &PolicyName, mark: Option<u64>) -> bool {
        mark.map_or(self.rules.replication.is_some(), |mark| {
            self.rules.schedules.iter().any(|schedule| schedule.mark(name) == mark)
        })
    }

    /// Whether it is attached to a volume, by name or by label.
    pub fn covers(&self, record: &VolumeRecord) -> bool {
        !record.is_snapshot_export && (self.volumes.contains(&record.id) || self.label_of(record).is_some())
    }

    /// The first of its labels that a volume has.
    pub fn label_of(&self, record: &VolumeRecord) -> Option<&(String, String)> {
        self.labels_among(&record.shown_labels()).next()
    }

    /// The labels by which it applies to a volume that has `labels`. A scratch volume has none.
    pub fn labels_among<'a>(
        &'a self,
        labels: &BTreeMap<String, String>,
    ) -> impl Iterator<Item = &'a (String, String)> {
        self.labels.iter().filter(|(key, value)| labels.get(key) == Some(value) && !is_scratch(labels))
    }
}

/// Whether these are the labels of a scratch volume.
pub fn is_scratch(labels: &BTreeMap<String, String>) -> bool {
    labels.get(SCRATCH_KEY).is_some_and(|value| value == "yes")
}

impl ControlState {
    pub fn policies(&self) -> &BTreeMap<PolicyName, Policy> {
        &self.policies
    }

    /// The policies that apply to a volume. None applies to a replica.
    pub fn policies_of<'a>(
        &'a self,
        record: &'a VolumeRecord,
    ) -> impl Iterator<Item = (&'a PolicyName, &'a Policy)> {
        self.policies.iter().filter(|(_, policy)| policy.covers(record) && !record.is_replica())
    }

    /// A volume's schedules, each with its policy. Its own are those of a policy without a name, in UTC.
    pub fn schedules_of<'a>(
        &'a self,
        record: &'a VolumeRecord,
    ) -> impl Iterator<Item = (Option<&'a PolicyName>, PolicySchedule)> {
        let own = record.snapshot_schedules.iter().map(|interval| (None, interval.into()));
        own.chain(self.policies_of(record).flat_map(|(name, policy)| {
            policy.rules.schedules.iter().map(move |schedule| (Some(name), schedule.clone()))
        }))
    }

    /// A volume's retention window: the longest of its own and those of its policies.
    pub fn retention_of(&self, record: &VolumeRecord) -> Option<RetentionSeconds> {
        let windows = self.policies_of(record).map(|(_, policy)| policy.rules.retention_seconds);
        windows.fold(record.retention_seconds, Option::max)
    }

    /// Whether a volume has a schedule, a retention window or replication that is not paused, of its own or by a policy, or
    /// needs none.
    pub fn is_protected(&self, record: &VolumeRecord) -> bool {
        let is_replicated = self.replication(record.id).is_some_and(|replication| {
            replication.source().is_some_and(|source| !source.is_paused) || replication.is_read_only()
        });
        is_replicated
            || record.is_snapshot_export
            || record.is_scratch()
            || self.schedules_of(record).next().is_some()
            || self.retention_of(record).is_some()
    }

    /// The schedule whose snapshots have this mark, and its policy.
    pub fn policy_schedule(&self, mark: u64) -> Option<(PolicyName, PolicySchedule)> {
        self.policies.iter().find_map(|(name, policy)| {
            let schedule = policy.rules.schedules.iter().find(|schedule| schedule.mark(name) == mark)?;
            Some((name.clone(), schedule.clone()))
        })
    }

    pub(super) fn change_policies(&mut self, command: PolicyCommand) -> Result<Outcome, Rejection> {
        let affected = match command {
            PolicyCommand::ReplaceFormer { .. } => Vec::new(),
            _ => self.volumes().map(|record| record.id).collect(),
        };
        self.noting_lost_policies(affected, |state| state.apply_policy_command(command))
    }

    fn apply_policy_command(&mut self, command: PolicyCommand) -> Result<Outcome, Rejection> {
        let (name, policy) = match command {
            PolicyCommand::ReplaceFormer { volume, expected, next } => {
                return Ok(self.replace_former_policies(volume, &expected, next));
            }
            PolicyCommand::Set { name, rules } => {
                rules.check(&name)?;
                if !self.policies.contains_key(&name) && self.policies.len() >= MAX_POLICIES {
                    return Err(Rejection::LimitReached { what: "policies", limit: MAX_POLICIES });
                }
                let policy = Policy { rules, ..self.policies.get(&name).cloned().unwrap_or_default() };
                (name, policy)
            }
            PolicyCommand::Remove { name } => {
                let is_used = |policy: &Policy| {
                    !policy.labels.is_empty()
                        || self.live_volumes().any(|record| policy.volumes.contains(&record.id))
                };
                if self.policies.get(&name).is_some_and(is_used) {
                    return Err(Category::Conflict.because(message!("policy-in-use", policy = name)));
                }
                return Ok(Outcome::of(self.policies.remove(&name).is_some()));
            }
            PolicyCommand::Attach { name, volumes, labels, is_on } => {
                let policy = self.attached(&name, volumes, labels, is_on)?;
                (name, policy)
            }
        };
        let before = self.policies.insert(name, policy.clone());
        Ok(Outcome::of(before != Some(policy)))
    }

    fn attached(
        &self,
        name: &PolicyName,
        volumes: BTreeSet<VolumeId>,
        labels: BTreeSet<(String, String)>,
        is_on: bool,
    ) -> Result<Policy, Rejection> {
        let mut policy = self.policies.get(name).cloned().ok_or_else(|| no_such_policy(name))?;
        if !is_on {
            (policy.volumes, policy.labels) = (&policy.volumes - &volumes, &policy.labels - &labels);
            return Ok(policy);
        }
        if let Some(id) = volumes.iter().find(|id| self.volume_by_id(**id).is_none()) {
            return Err(Rejection::NoSuchVolumeId(*id));
        }
        if let Some((key, _)) = labels.iter().find(|(key, value)| value.is_empty() || !is_label(key, value)) {
            return Err(Rejection::BadLabel { key: key.chars().take(63).collect() });
        }
        policy.volumes.extend(volumes);
        policy.labels.extend(labels);
        if policy.labels.len() > MAX_POLICY_LABELS {
            return Err(Rejection::LimitReached { what: "policy-labels", limit: MAX_POLICY_LABELS });
        }
        Ok(policy)
    }

    pub(super) fn detach_policies(&mut self, volume: VolumeId) {
        for policy in self.policies.values_mut() {
            policy.volumes.remove(&volume);
        }
    }

    pub(super) fn has_invalid_policy(&self) -> bool {
        self.policies.iter().any(|(name, policy)| policy.rules.check(name).is_err())
    }
}

/// The rejection for an unknown policy.
pub fn no_such_policy(policy: &PolicyName) -> Rejection {
    Category::NotFound.because(message!("policy-not-found", policy))
}

const MAX_TIMES: usize = 24;
const MAX_POLICIES: usize = 64;
const MAX_POLICY_LABELS: usize = 256;
