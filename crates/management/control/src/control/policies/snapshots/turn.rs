//! One schedule at one time. A volume's own schedule is that of a policy without a name, whose periods count from the Unix epoch and
//! whose snapshots have a kind in place of a mark.

use std::rc::Rc;

use jiff::tz::TimeZone;

use super::Group;
use crate::control::snapshots::Snapshots;
use crate::control::{Refusal, now_ms};
use gemel_cluster::name::{PolicyName, VolumeName};
use gemel_cluster::rotation::{self, ListedSnapshot};
use gemel_cluster::state::policy::PolicySchedule;
use gemel_cluster::state::schedule::{SnapshotSchedule, SnapshotSchedules};
use gemel_node::engine::VolumeSnapshot;
use gemel_plan::policies::calendar;
use gemel_rpc::management::CreateSnapshotGroupRequest;
use gemel_rpc::time::{show_interval, show_seconds};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

#[derive(PartialEq)]
pub(super) struct Turn {
    pub policy: Option<PolicyName>,
    pub schedule: PolicySchedule,
    zone: TimeZone,
    /// Tells it from a volume's other schedules.
    pub mark: u64,
    /// Whether it has the snapshots from a release with one schedule per volume.
    is_heir: bool,
    pub due_ms: u64,
    pub next_ms: u64,
}

impl Turn {
    pub(super) fn of_policy(name: &PolicyName, schedule: &PolicySchedule, zone: TimeZone) -> Self {
        let (due_ms, next_ms) = calendar::due_times(schedule, &zone, now_ms());
        Self {
            policy: Some(name.clone()),
            schedule: schedule.clone(),
            zone,
            mark: schedule.mark(name),
            is_heir: false,
            due_ms,
            next_ms,
        }
    }

    /// It begins anew whenever one of `all` is due, so that a long schedule's snapshots expire soon after their protection.
    pub(super) fn of_volume(interval: SnapshotSchedule, all: &SnapshotSchedules, now_ms: u64) -> Self {
        let periods = all.iter().map(|other| other.every_seconds * 1000).map(|ms| (now_ms / ms * ms, ms));
        let (due_ms, next_ms) =
            periods.fold((0, u64::MAX), |(due, next), (start, ms)| (due.max(start), next.min(start + ms)));
        let (mark, is_heir) = (interval.every_seconds, rotation::heir(all) == Some(interval));
        Self { policy: None, schedule: interval.into(), zone: TimeZone::UTC, mark, is_heir, due_ms, next_ms }
    }

    /// Whether its schedule has taken a snapshot.
    pub(super) fn has_taken(&self, record: &SnapshotRecord) -> bool {
        match (&self.policy, record.kind) {
            (None, SnapshotKind::Schedule { every_seconds }) => {
                every_seconds == self.mark || every_seconds == 0 && self.is_heir
            }
            (policy, _) => policy.is_some() && record.group == Some(self.mark),
        }
    }

    /// Whether its schedule's last snapshot is the one that is due. The other node's clock may be a little ahead; a date far ahead came
    /// from a wrong clock.
    pub(super) fn is_in(&self, listed: &[VolumeSnapshot]) -> bool {
        if self.policy.is_none() {
            return rotation::due(&Some(self.schedule.interval).into(), &self.for_rotation(listed), now_ms())
                .is_empty();
        }
        let times = self.due_ms.saturating_sub(CLOCK_SLACK_MS)
            ..self.next_ms.max(now_ms()).saturating_add(CLOCK_SLACK_MS);
        listed
            .iter()
            .rfind(|snapshot| self.has_taken(&snapshot.record))
            .is_some_and(|last| times.contains(&last.record.taken_unix_ms))
    }

    /// A volume's snapshots as if this were its only schedule.
    pub(super) fn for_rotation(&self, listed: &[VolumeSnapshot]) -> Vec<ListedSnapshot> {
        let own = SnapshotKind::Schedule { every_seconds: self.schedule.rotation().every_seconds };
        let kind = |record| if self.has_taken(record) { own } else { SnapshotKind::Manual };
        listed
            .iter()
            .map(|VolumeSnapshot { version, record, .. }| {
                (*version, SnapshotRecord { kind: kind(record), ..record.clone() })
            })
            .collect()
    }

    /// When the oldest period that it keeps has begun, if it can take more than one snapshot in a period.
    pub(super) fn kept_since_ms(&self) -> Option<u64> {
        self.policy.as_ref().map(|_| calendar::kept_since_ms(&self.schedule, &self.zone, self.due_ms))
    }

    /// It includes the frequency, because several schedules may be due at once.
    pub(super) fn name(&self) -> String {
        let (policy, shown) =
            (self.policy.as_ref().map_or("auto", PolicyName::as_str), calendar::show(&self.schedule));
        let days =
            if shown.days.is_empty() { String::new() } else { format!("-{}", shown.days.replace(',', ".")) };
        format!("{policy}-{}{days}-{}", show_interval(shown.every_seconds), show_seconds(now_ms()))
    }

    pub(super) fn record(&self, name: &str) -> Result<SnapshotRecord, Refusal> {
        let kind = self
            .policy
            .as_ref()
            .map_or(SnapshotKind::Schedule { every_seconds: self.mark }, |_| SnapshotKind::Manual);
        let record =
            Snapshots::record(name, (kind, self.schedule.interval.protected_until_unix_ms(now_ms())))?;
        Ok(SnapshotRecord { group: self.policy.as_ref().map(|_| self.mark), ..record })
    }

    pub(super) fn request(&self, groups: &[Rc<Group>], name: String) -> CreateSnapshotGroupRequest {
        CreateSnapshotGroupRequest {
            volumes: groups
                .iter()
                .flat_map(|group| group.volumes.values())
                .map(VolumeName::to_string)
                .collect(),
            name,
            protected_until_ms: self.schedule.interval.protected_until_unix_ms(now_ms()),
            ..CreateSnapshotGroupRequest::default()
        }
    }
}

/// How far the nodes' clocks may differ without causing a second snapshot.
pub(super) const CLOCK_SLACK_MS: u64 = 20_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_a_volumes_own_snapshots_say_which_schedule_it_was() {
        for (every_seconds, stem) in
            [(3600, "auto-1h-2"), (604_800, "auto-7d-2"), (5400, "auto-90m-2"), (61, "auto-61s-2")]
        {
            let interval = SnapshotSchedule { every_seconds, keep: 1, protect_seconds: 0 };
            let name = Turn::of_volume(interval, &Some(interval).into(), 0).name();
            assert!(name.starts_with(stem) && SnapshotRecord::is_name(&name), "{name}");
        }
    }

    #[test]
    fn a_long_schedule_is_looked_at_whenever_a_short_one_is_due() {
        let [hourly, daily] = [3600, 86_400].map(|every_seconds| SnapshotSchedule {
            every_seconds,
            keep: 1,
            protect_seconds: 0,
        });
        let all = SnapshotSchedules::from(Some(hourly)).with(daily);
        let at = |seconds: u64| Turn::of_volume(daily, &all, seconds * 1000);
        assert!(at(3600) == at(7199) && at(7199) != at(7200));
    }
}
