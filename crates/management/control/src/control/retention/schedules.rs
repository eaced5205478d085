//! Snapshot schedules: run by each volume's primary. [`gemel_cluster::rotation`] decides
//! which snapshots are due and which have expired.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Retention;
use super::delays::{backoff, is_late};
use crate::control::snapshots::{Snapshots, is_on_schedule};
use crate::control::{Refusal, now_ms};
use gemel_base::clocks::{Clocks, ExpiryCutoff};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::rotation::ListedSnapshot;
use gemel_cluster::state::schedule::{SnapshotSchedule, SnapshotSchedules};
use gemel_jobs::schedule::{ScheduledVolume, follow};
use gemel_message::{Message, message};
use gemel_node::last_errors::Attempt;
use gemel_rpc::time::{show_interval, show_seconds};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// A volume that this node serves, and its schedules.
#[derive(Clone, Default)]
struct ScheduleState {
    schedules: SnapshotSchedules,
    /// When the next work is due, in milliseconds since 1970.
    next_ms: u64,
    past: ExpiryCutoff,
    /// The last reported reason why a snapshot could not be taken.
    failure: Option<Message>,
    /// The attempts in a row that have quiesced the hosts and failed.
    failures: u32,
    /// Since when work has been due.
    due_since: Option<Instant>,
    is_running: bool,
}

impl ScheduleState {
    /// The reason for an alert: a failure that a retry has not ended, or a long delay.
    fn trouble(&self, volume: &VolumeName) -> Option<Message> {
        let has_lasted = self.due_since?.elapsed() > Duration::from_millis(RETRY_MS * 3 / 2);
        let is_late = self.schedules.iter().any(|schedule| is_late(self.due_since, schedule.every_seconds));
        let late = is_late.then(|| message!("scheduled-snapshot-late", volume));
        self.failure.clone().filter(|_| has_lasted).or(late)
    }
}

impl Retention {
    /// Takes the scheduled snapshots of the volumes that this node serves, until the task is cancelled.
    pub(crate) async fn keep_schedules(&self, runner: &gemel_jobs::Runner<'_>) {
        let mut all: BTreeMap<VolumeId, ScheduleState> = BTreeMap::new();
        let due = |ended: Vec<(VolumeId, ScheduleState)>| {
            all.extend(ended);
            let scheduled: Vec<(VolumeId, VolumeName, SnapshotSchedules)> = self.core.look(|state| {
                let own = state
                    .live_volumes()
                    .filter(|record| record.primary == self.core.node && is_on_schedule(state, record));
                let scheduled = own.filter(|record| !record.snapshot_schedules.is_empty());
                scheduled
                    .map(|record| (record.id, record.name.clone(), record.snapshot_schedules.clone()))
                    .collect()
            });
            all.retain(|id, followed| {
                followed.is_running
                    || scheduled.binary_search_by_key(id, |(scheduled, ..)| *scheduled).is_ok()
            });
            let (mut troubles, mut jobs) = (Vec::new(), Vec::new());
            for (id, volume, schedules) in scheduled {
                let followed = all.entry(id).or_default();
                troubles.extend(followed.trouble(&volume));
                let is_early =
                    followed.schedules == schedules && schedules.is_early(followed.next_ms, now_ms());
                if !followed.is_running && !is_early {
                    followed.schedules = schedules;
                    followed.due_since.get_or_insert_with(Instant::now);
                    jobs.push(self.follow_volume(id, volume, followed.clone()));
                    followed.is_running = true;
                }
            }
            let error = troubles
                .first()
                .map(|reason| message!("status-schedules-failed", reason, count = troubles.len()));
            self.core.events.last_errors().set(Attempt::FollowSchedules, "", error);
            jobs
        };
        runner.fan_out(due).await;
    }

    /// Does one volume's work, and notes when more is due.
    async fn follow_volume(
        &self,
        id: VolumeId,
        volume: VolumeName,
        mut followed: ScheduleState,
    ) -> (VolumeId, ScheduleState) {
        let looked_ms = now_ms();
        let served = Served { snapshots: &self.snapshots, id, volume: &volume };
        followed.next_ms = match follow(&served, &followed.schedules, &mut followed.past, looked_ms).await {
            Ok(()) => {
                (followed.failure, followed.due_since, followed.failures) = (None, None, 0);
                followed.schedules.next_unix_ms(looked_ms)
            }
            // The volume is being opened or moved. If that lasts, the status shows it.
            Err(Refusal::Elsewhere(_)) => now_ms() + RETRY_MS,
            Err(reason) => {
                let message = message!("scheduled-snapshot-failed", volume, reason);
                if followed.failure.replace(message.clone()).as_ref() != Some(&message) {
                    self.core.events.log_warning(
                        "snapshot-failed",
                        message,
                        &[("volume", volume.to_string())],
                    );
                }
                followed.failures += u32::from(self.snapshots.quiesces_hosts());
                let next_ms = followed.schedules.next_unix_ms(looked_ms).saturating_sub(now_ms());
                now_ms()
                    + backoff(Duration::from_millis(RETRY_MS), followed.failures, next_ms).as_secs() * 1000
            }
        };
        (id, followed)
    }
}

/// A volume that this node serves.
struct Served<'a> {
    snapshots: &'a Snapshots,
    id: VolumeId,
    volume: &'a VolumeName,
}

impl ScheduledVolume for Served<'_> {
    type Error = Refusal;

    fn clocks(&self) -> Result<Clocks, Refusal> {
        Ok(self.snapshots.clocks())
    }

    fn time_for(&self, record: &SnapshotRecord) -> u64 {
        self.snapshots.time_for(record)
    }

    async fn list(&self) -> Result<Vec<ListedSnapshot>, Refusal> {
        let listed = self.snapshots.list(self.id, self.volume).await?.into_iter();
        Ok(listed.map(|snapshot| (snapshot.version, snapshot.record)).collect())
    }

    /// Hosts are quiesced once for all of them.
    async fn take(&self, due: &[SnapshotSchedule], looked_ms: u64) -> Result<Vec<ListedSnapshot>, Refusal> {
        let Self { snapshots, id, volume } = *self;
        let names =
            Vec::from_iter(due.iter().map(|schedule| snapshot_name(schedule.every_seconds, looked_ms)));
        let taking = async {
            let mut taken = Vec::new();
            for (schedule, name) in due.iter().zip(&names) {
                let kind = SnapshotKind::Schedule { every_seconds: schedule.every_seconds };
                let until_ms = schedule.protected_until_unix_ms(now_ms());
                let snapshot = snapshots.take(id, volume, name, (kind, until_ms)).await?;
                tracing::info!(%volume, name, "scheduled snapshot created");
                taken.push((snapshot.version, snapshot.record));
            }
            Ok(taken)
        };
        snapshots.with_hosts_quiesced(&[volume], &names.join(" "), true, taking).await
    }

    async fn expire(&self, expired: Vec<&ListedSnapshot>) -> Result<(), Refusal> {
        self.snapshots.drop_expired(self.id, self.volume, expired).await
    }
}

/// The name of a scheduled snapshot taken now. It includes the interval, because several schedules may be due at once.
fn snapshot_name(every_seconds: u64, now_ms: u64) -> String {
    format!("auto-{}-{}", show_interval(every_seconds), show_seconds(now_ms))
}

/// The delay before a failed snapshot is retried.
const RETRY_MS: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_say_which_schedule_it_was() {
        for (every_seconds, name) in [
            (3600, "auto-1h-1970-01-01T00:00:01Z"),
            (604_800, "auto-7d-1970-01-01T00:00:01Z"),
            (5400, "auto-90m-1970-01-01T00:00:01Z"),
            (61, "auto-61s-1970-01-01T00:00:01Z"),
        ] {
            assert_eq!(snapshot_name(every_seconds, 1000), name);
            assert!(SnapshotRecord::is_name(name));
        }
    }
}
