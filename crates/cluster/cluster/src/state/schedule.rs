//! Snapshot schedules in the control state.
//!
//! A volume can have several schedules, identified by their intervals. Up to format 12 it had at most one, so a single
//! schedule is still encoded as in those formats. [`crate::rotation`] decides what is due.

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::{Category, Command, ControlState, Outcome, Rejection};
use crate::name::VolumeName;

/// How often snapshots are taken automatically, how many are kept, and how long they are protected from deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSchedule {
    /// The interval. Periods are counted from the Unix epoch, so they are the same on both nodes.
    pub every_seconds: u64,
    /// The number of snapshots to keep.
    pub keep: u32,
    /// How long each snapshot is protected, even if that exceeds `keep`; zero for no protection.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub protect_seconds: u64,
}

impl SnapshotSchedule {
    /// Whether a snapshot is due, given the time of this schedule's last one. A last snapshot dated beyond the next
    /// period came from a wrong clock and is ignored.
    pub fn is_due(self, last_unix_ms: Option<u64>, now_unix_ms: u64) -> bool {
        let now = self.period(now_unix_ms);
        last_unix_ms.is_none_or(|last| !(now..=now + 1).contains(&self.period(last)))
    }

    /// When the protection of a snapshot taken now ends, in milliseconds since the Unix epoch.
    pub fn protected_until_unix_ms(self, now_unix_ms: u64) -> Option<u64> {
        let protect_ms = self.protect_seconds.saturating_mul(1000);
        (protect_ms > 0).then(|| now_unix_ms.saturating_add(protect_ms))
    }

    /// The minimum age of a snapshot that has `keep` newer ones: `keep - 1` whole periods.
    pub fn span_ms(self) -> u64 {
        self.every_ms().saturating_mul(u64::from(self.keep.saturating_sub(1)))
    }

    /// The number of this schedule's snapshots in the steady state.
    pub(super) fn held(self) -> u64 {
        let protected = match self.protect_seconds {
            0 => 0,
            protect_seconds => protect_seconds / self.every_seconds.max(1) + 1,
        };
        protected.max(u64::from(self.keep))
    }

    fn period(self, unix_ms: u64) -> u64 {
        unix_ms / self.every_ms()
    }

    fn every_ms(self) -> u64 {
        self.every_seconds.saturating_mul(1000).max(1)
    }

    pub(super) fn check(self) -> Result<(), Rejection> {
        let out_of = |name, min, max| Err(Rejection::BadSetting { name, least: min, most: max });
        if !(MIN_SECONDS..=MAX_SECONDS).contains(&self.every_seconds) {
            out_of("every_seconds", MIN_SECONDS, MAX_SECONDS)
        } else if !(1..=MAX_KEPT).contains(&u64::from(self.keep)) {
            out_of("keep", 1, MAX_KEPT)
        } else if self.protect_seconds > MAX_PROTECTION_SECONDS {
            Err(Category::Invalid.because(message!(
                "schedule-protection-too-long",
                max_days = MAX_PROTECTION_SECONDS / 86_400
            )))
        } else {
            Ok(())
        }
    }
}

/// The schedules of a volume, shortest interval first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Option<EncodedSchedules>", into = "Option<EncodedSchedules>")]
pub struct SnapshotSchedules(Vec<SnapshotSchedule>);

impl SnapshotSchedules {
    /// Iterates over the schedules.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = SnapshotSchedule> + '_ {
        self.0.iter().copied()
    }

    /// Whether there are no schedules.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The schedule with this interval.
    pub fn every(&self, seconds: u64) -> Option<SnapshotSchedule> {
        self.iter().find(|schedule| schedule.every_seconds == seconds)
    }

    /// A copy with this schedule added, replacing one with the same interval.
    pub fn with(&self, schedule: SnapshotSchedule) -> Self {
        let mut all = self.without(schedule.every_seconds).0;
        all.push(schedule);
        all.sort_unstable_by_key(|schedule| schedule.every_seconds);
        Self(all)
    }

    /// A copy without the schedule that has this interval.
    pub fn without(&self, every_seconds: u64) -> Self {
        Self(self.iter().filter(|schedule| schedule.every_seconds != every_seconds).collect())
    }

    /// Checks that these schedules are valid for a volume.
    pub(super) fn check(&self, volume: &VolumeName) -> Result<(), Rejection> {
        self.iter().try_for_each(SnapshotSchedule::check)?;
        let held: u64 = self.iter().map(SnapshotSchedule::held).sum();
        if self.0.len() > MAX_SCHEDULES {
            Err(Category::Conflict.because(message!("schedule-limit-reached", volume, limit = MAX_SCHEDULES)))
        } else if held > MAX_KEPT {
            Err(Category::Conflict.because(message!(
                "schedule-keeps-too-many",
                volume,
                count = held,
                limit = MAX_KEPT
            )))
        } else {
            Ok(())
        }
    }

    /// Whether the intervals are unique and sorted.
    pub(super) fn is_in_order(&self) -> bool {
        self.0.is_sorted_by(|one, next| one.every_seconds < next.every_seconds)
    }
}

/// The encoded form of a volume's schedules.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum EncodedSchedules {
    One(SnapshotSchedule),
    Several(Vec<SnapshotSchedule>),
}

impl From<Option<EncodedSchedules>> for SnapshotSchedules {
    fn from(written: Option<EncodedSchedules>) -> Self {
        Self(match written {
            None => Vec::new(),
            Some(EncodedSchedules::One(schedule)) => vec![schedule],
            Some(EncodedSchedules::Several(schedules)) => schedules,
        })
    }
}

impl From<SnapshotSchedules> for Option<EncodedSchedules> {
    fn from(schedules: SnapshotSchedules) -> Self {
        match schedules.0[..] {
            [] => None,
            [schedule] => Some(EncodedSchedules::One(schedule)),
            _ => Some(EncodedSchedules::Several(schedules.0)),
        }
    }
}

/// A requested change to a volume's schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleChange {
    /// Add this schedule, replacing one with the same interval.
    Set(SnapshotSchedule),
    /// Remove the schedule with this interval, in seconds.
    End(u64),
    /// Remove all schedules.
    EndAll,
}

impl ScheduleChange {
    /// The command that makes this change.
    pub fn command(self, volume: super::VolumeKey) -> Command {
        match self {
            Self::Set(schedule) => Command::AddSnapshotSchedule { volume, schedule },
            Self::End(every_seconds) => Command::RemoveSnapshotSchedule { volume, every_seconds },
            Self::EndAll => Command::SetSnapshotSchedule { volume, schedule: None },
        }
    }
}

impl ControlState {
    pub(super) fn change_snapshot_schedules(
        &mut self,
        volume: &VolumeName,
        change: impl FnOnce(&SnapshotSchedules) -> SnapshotSchedules,
    ) -> Result<Outcome, Rejection> {
        let record = self.volume_mut(volume)?;
        let changed = change(&record.snapshot_schedules);
        if changed == record.snapshot_schedules {
            return Ok(Outcome::Unchanged);
        }
        changed.check(volume)?;
        record.snapshot_schedules = changed;
        Ok(Outcome::Changed)
    }
}

impl From<Option<SnapshotSchedule>> for SnapshotSchedules {
    fn from(schedule: Option<SnapshotSchedule>) -> Self {
        Self(schedule.into_iter().collect())
    }
}

/// A minute: each snapshot waits for both replicas.
const MIN_SECONDS: u64 = 60;
/// A year and a day.
const MAX_SECONDS: u64 = 366 * 86_400;
/// Enough for every quarter hour, hour, day, week, month, quarter and year.
pub(super) const MAX_SCHEDULES: usize = 8;
/// Total over all schedules of a volume: a quarter of its snapshot limit, which leaves room for manual snapshots.
pub(super) const MAX_KEPT: u64 = 1024;
/// Protection cannot be undone, so after a mistake a pool may stay full of overwritten data for this long.
const MAX_PROTECTION_SECONDS: u64 = 90 * 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_S: u64 = 3600;
    const HOUR_MS: u64 = 3_600_000;

    fn schedule(every_seconds: u64, keep: u32, protect_seconds: u64) -> SnapshotSchedule {
        SnapshotSchedule { every_seconds, keep, protect_seconds }
    }

    fn all(schedules: &[SnapshotSchedule]) -> SnapshotSchedules {
        schedules.iter().fold(SnapshotSchedules::default(), |all, schedule| all.with(*schedule))
    }

    #[test]
    fn snapshots_are_due_once_a_period_whoever_takes_them() {
        let hourly = schedule(HOUR_S, 24, 0);
        assert!(hourly.is_due(None, 0));
        assert!(!hourly.is_due(Some(5 * HOUR_MS + 7), 6 * HOUR_MS - 1));
        assert!(hourly.is_due(Some(5 * HOUR_MS + 7), 6 * HOUR_MS));
        assert!(!hourly.is_due(Some(6 * HOUR_MS), 5 * HOUR_MS), "a clock that was put back takes none twice");
    }

    #[test]
    fn a_clock_that_was_ahead_delays_no_snapshot() {
        let hourly = schedule(HOUR_S, 24, 0);
        assert!(
            hourly.is_due(Some(9 * HOUR_MS), 5 * HOUR_MS)
                && !hourly.is_due(Some(5 * HOUR_MS), 5 * HOUR_MS + 7)
        );
    }

    #[test]
    fn schedules_have_limits() {
        let volume: VolumeName = "v".parse().unwrap();
        let check = |schedules: &[SnapshotSchedule]| all(schedules).check(&volume);
        let one =
            |every_seconds, keep, protect_seconds| check(&[schedule(every_seconds, keep, protect_seconds)]);
        assert!(one(60, 1, 0).is_ok() && one(366 * 86_400, 1024, 90 * 86_400).is_ok());
        assert!(one(59, 1, 0).is_err() && one(u64::MAX, 1, 0).is_err());
        assert!(one(60, 0, 0).is_err() && one(60, 1025, 0).is_err());
        assert_eq!(
            one(86_400, 1, 90 * 86_400 + 1),
            Err(Category::Invalid.because(message!("schedule-protection-too-long", max_days = 90)))
        );
        // Protected snapshots count, however low `keep` is.
        assert!(one(3600, 1, 1023 * 3600).is_ok());
        let too_many = |held: u64| {
            Err(Category::Conflict.because(message!(
                "schedule-keeps-too-many",
                volume,
                count = held,
                limit = 1024
            )))
        };
        assert_eq!(one(3600, 1, 1024 * 3600), too_many(1025));
        assert_eq!(check(&[schedule(60, 1000, 0), schedule(3600, 25, 0)]), too_many(1025));
        let several = |count| (1..=count).map(|hours| schedule(hours * 3600, 1, 0)).collect::<Vec<_>>();
        assert!(check(&several(8)).is_ok());
        assert_eq!(
            check(&several(9)),
            Err(Category::Conflict.because(message!("schedule-limit-reached", volume, limit = 8)))
        );
    }

    #[test]
    fn a_single_schedule_is_written_as_it_always_was() {
        let (hourly, daily) = (schedule(HOUR_S, 24, 0), schedule(24 * HOUR_S, 30, 7 * 86_400));
        let (one, other) = (
            r#"{"every_seconds":3600,"keep":24}"#,
            r#"{"every_seconds":86400,"keep":30,"protect_seconds":604800}"#,
        );
        for (schedules, written) in [
            (all(&[]), "null".to_owned()),
            (all(&[hourly]), one.to_owned()),
            (all(&[daily, hourly]), format!("[{one},{other}]")),
        ] {
            assert_eq!(serde_json::to_string(&schedules).unwrap(), written);
            assert_eq!(serde_json::from_str::<SnapshotSchedules>(&written).unwrap(), schedules);
        }
        let twice: SnapshotSchedules = serde_json::from_str(&format!("[{one},{one}]")).unwrap();
        assert!(!twice.is_in_order());
    }
}
