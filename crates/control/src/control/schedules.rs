//! Schedules of snapshots: set by people, and followed by the node that serves the volume. What is due by them says
//! [`gemel_cluster::rotation`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Control, Refusal, now_ms};
use gemel_base::clocks::{CertainPast, Clocks};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::rotation::{self, Taken};
use gemel_cluster::state::schedule::{ScheduleChange, SnapshotSchedule, SnapshotSchedules};
use gemel_node::engine::VolumeSnapshot;
use gemel_peer::quorum::clock_ms;
use gemel_rpc::management as messages;
use gemel_rpc::time::show_seconds;
use gemel_volume::snapshot::SnapshotKind;

/// A volume that this node serves, and its schedules.
#[derive(Default)]
struct Followed {
    schedules: SnapshotSchedules,
    /// When there is something to do next, in milliseconds since 1970.
    next_ms: u64,
    past: CertainPast,
    /// Why none could be taken, as it was told.
    failure: Option<String>,
}

impl Control {
    /// Sets or ends a schedule by which snapshots are taken.
    pub async fn set_snapshot_schedule(
        &self,
        request: messages::SetSnapshotScheduleRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.volume.parse()?;
        let change = match (request.schedule, request.every_seconds) {
            (Some(schedule), 0) => ScheduleChange::Set(SnapshotSchedule {
                every_seconds: schedule.every_seconds,
                keep: schedule.keep,
                protect_seconds: schedule.protect_seconds,
            }),
            (Some(_), _) => {
                return Err(Refusal::Invalid(
                    "`every_seconds` says which schedule ends, and `schedule` sets one: name one of them"
                        .to_owned(),
                ));
            }
            (None, 0) => ScheduleChange::EndAll,
            (None, every_seconds) => ScheduleChange::End(every_seconds),
        };
        let _turn = self.turn().await;
        if let ScheduleChange::End(every_seconds) = change {
            self.check_has_schedule(&volume, every_seconds)?;
        }
        let command = self.machine.read(|state| state.schedule_command(volume.clone(), change));
        if super::volumes::changed(&self.machine.apply(vec![command]).await?) {
            let message = told(&volume, change);
            self.events.info("snapshot-schedule", message, &[("volume", volume.to_string())]);
        }
        self.volume(volume.as_str()).await
    }

    fn check_has_schedule(&self, volume: &VolumeName, every_seconds: u64) -> Result<(), Refusal> {
        let has_it = self.machine.read(|state| {
            // Whether there is such a volume is said by the state itself.
            let record = state.volume(volume);
            record.is_none_or(|record| record.snapshot_schedules.every(every_seconds).is_some())
        });
        if has_it {
            return Ok(());
        }
        Err(Refusal::NotFound(format!(
            "volume {volume} has no schedule that takes a snapshot every {}: `gemel volume show {volume}` tells those that it has",
            length(every_seconds)
        )))
    }

    /// Takes snapshots by schedule, of the volumes that this node serves, until the task is ended.
    pub async fn keep_schedules(self: Arc<Self>) {
        let mut all: BTreeMap<VolumeId, Followed> = BTreeMap::new();
        loop {
            tokio::time::sleep(TICK).await;
            let scheduled: Vec<(VolumeId, VolumeName, SnapshotSchedules)> = self.machine.read(|state| {
                let own = state.volumes().filter(|record| record.primary == self.node);
                let scheduled = own.filter(|record| !record.snapshot_schedules.is_empty());
                scheduled
                    .map(|record| (record.id, record.name.clone(), record.snapshot_schedules.clone()))
                    .collect()
            });
            all.retain(|id, _| scheduled.iter().any(|(scheduled, ..)| scheduled == id));
            for (id, volume, schedules) in scheduled {
                let followed = all.entry(id).or_default();
                let looked_ms = now_ms();
                if followed.schedules == schedules && schedules.is_early(followed.next_ms, looked_ms) {
                    continue;
                }
                followed.schedules = schedules;
                followed.next_ms = match self.follow_schedules(id, &volume, followed, looked_ms).await {
                    Ok(()) => {
                        followed.failure = None;
                        followed.schedules.next_unix_ms(looked_ms)
                    }
                    // It is being opened, or moves away; the status says so if it stays.
                    Err(Refusal::Elsewhere(_)) => looked_ms + RETRY_MS,
                    Err(refusal) => {
                        let reason = refusal.to_string();
                        if followed.failure.as_ref() != Some(&reason) {
                            let message = format!("no snapshot of volume {volume} by schedule: {reason}");
                            let evidence = [("volume", volume.to_string())];
                            self.events.warning("snapshot-failed", message, &evidence);
                            followed.failure = Some(reason);
                        }
                        looked_ms + RETRY_MS
                    }
                };
            }
        }
    }

    /// Takes the snapshots that are due, and deletes those that schedules took and do not keep.
    async fn follow_schedules(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        followed: &mut Followed,
        looked_ms: u64,
    ) -> Result<(), Refusal> {
        let Followed { schedules, past, .. } = followed;
        let listed = self.list(id, volume).await?.into_iter();
        let mut taken: Vec<Taken> = listed.map(|snapshot| (snapshot.version, snapshot.record)).collect();
        let due = rotation::due(schedules, &taken, looked_ms);
        if !due.is_empty() {
            let names: Vec<String> =
                due.iter().map(|schedule| snapshot_name(schedule.every_seconds, looked_ms)).collect();
            // Hosts hold still once for all of them.
            let taking = async {
                for (schedule, name) in due.iter().zip(&names) {
                    let kind = SnapshotKind::Schedule { every_seconds: schedule.every_seconds };
                    let until_ms = schedule.protected_until_unix_ms(now_ms());
                    let snapshot = self.take(id, volume, name, (kind, until_ms)).await?;
                    tracing::info!(%volume, name, "snapshot by schedule");
                    taken.push((snapshot.version, snapshot.record));
                }
                Ok::<_, Refusal>(())
            };
            self.hold_hosts(&[volume], &names.join(" "), true, taking).await?;
        }
        let clocks = Clocks { unix_ms: now_ms(), steady_ms: self.protection_now_ms(), uptime_ms: clock_ms() };
        let superfluous =
            rotation::superfluous(schedules, &taken, (past, clocks), |record| self.time_for(record));
        for (version, record) in superfluous {
            let snapshot = VolumeSnapshot { volume: id, version: *version, record: record.clone() };
            if !self.is_cloned(&snapshot) {
                // How long it was protected is known already.
                let over_ms = record.protected_until_unix_ms.unwrap_or(0);
                self.drop_snapshot_at(volume, &snapshot, over_ms).await?;
            }
        }
        Ok(())
    }
}

/// A schedule as a message.
pub(super) fn schedule_message(schedule: SnapshotSchedule) -> messages::SnapshotSchedule {
    let SnapshotSchedule { every_seconds, keep, protect_seconds } = schedule;
    messages::SnapshotSchedule { every_seconds, keep, protect_seconds }
}

/// What became of a volume's schedules.
fn told(volume: &VolumeName, change: ScheduleChange) -> String {
    match change {
        ScheduleChange::Set(SnapshotSchedule { every_seconds, keep, protect_seconds }) => {
            let every = length(every_seconds);
            let protection = match protect_seconds {
                0 => String::new(),
                seconds => format!("; nobody can delete one for {}", length(seconds)),
            };
            format!(
                "a snapshot of volume {volume} is taken every {every}, and {keep} of them are kept{protection}"
            )
        }
        ScheduleChange::End(every_seconds) => {
            format!("no snapshot of volume {volume} is taken every {} any more", length(every_seconds))
        }
        ScheduleChange::EndAll => format!("snapshots of volume {volume} are not taken by schedule any more"),
    }
}

fn length(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

/// The name of one that is taken now by the schedule of this interval, which is in it: several may be due at the same time.
fn snapshot_name(every_seconds: u64, now_ms: u64) -> String {
    let units = [(86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
    let unit = units.into_iter().find(|(unit, _)| every_seconds.is_multiple_of(*unit));
    let (unit_seconds, unit) = unit.unwrap_or((1, "s"));
    format!("auto-{}{unit}-{}", every_seconds / unit_seconds, show_seconds(now_ms))
}

/// Between two looks at what is due.
const TICK: Duration = Duration::from_secs(1);
/// When what failed is tried again.
const RETRY_MS: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_volume::snapshot::SnapshotRecord;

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
