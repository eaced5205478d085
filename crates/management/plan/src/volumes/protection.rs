//! A volume's own snapshot schedules and retention window.

use super::settings::{describe_window, window};
use crate::policies::warnings;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::Command;
use gemel_cluster::state::schedule::{ScheduleChange, SnapshotSchedule};
use gemel_message::{Message, message};
use gemel_model::impact::Purpose;
use gemel_rpc::management as messages;
use gemel_rpc::time::show_full_duration;

impl Planner for messages::SetSnapshotScheduleRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let (record, state, volume) = (plan.volume(&self.volume)?, plan.state(), &self.volume);
        let change = match (self.schedule, self.every_seconds) {
            (Some(messages::SnapshotSchedule { every_seconds, keep, protect_seconds }), 0) => {
                state.check_act(&record, Act::Protect)?;
                ScheduleChange::Set(SnapshotSchedule { every_seconds, keep, protect_seconds })
            }
            (Some(_), _) => return Err(Refusal::Invalid(message!("schedule-request-ambiguous"))),
            (None, 0) => ScheduleChange::EndAll,
            (None, every_seconds) if record.snapshot_schedules.every(every_seconds).is_none() => {
                let interval = show_full_duration(every_seconds);
                return Err(Refusal::NotFound(message!("schedule-not-found", volume, interval)));
            }
            (None, every_seconds) => ScheduleChange::End(every_seconds),
        };
        plan.warn(warnings::schedules(&state, volume));
        if plan.apply(change.command(plan.key(&record.name)?))? {
            plan.log("snapshot-schedule", describe_change(&record.name, change)).with("volume", volume);
        }
        Ok(record.id)
    }
}

impl Planner for messages::SetRetentionWindowRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let seconds =
            window(self.seconds.ok_or_else(|| Refusal::Invalid(message!("retention-seconds-required")))?);
        let record = plan.volume(&self.volume)?;
        plan.warn(warnings::window(&plan.state(), &self.volume, self.seconds));
        if plan.apply(Command::SetRetentionWindow { volume: plan.key(&record.name)?, seconds })? {
            plan.log("retention-window", describe_window(&record.name, seconds)).with("volume", &record.name);
        }
        Ok(record.id)
    }
}

/// The event message for a change of a volume's schedules.
fn describe_change(volume: &VolumeName, change: ScheduleChange) -> Message {
    match change {
        ScheduleChange::Set(SnapshotSchedule { every_seconds, keep, protect_seconds }) => {
            let interval = show_full_duration(every_seconds);
            match protect_seconds {
                0 => message!("schedule-set", volume, interval, keep),
                seconds => message!(
                    "schedule-set-with-protection",
                    volume,
                    interval,
                    keep,
                    protection = show_full_duration(seconds)
                ),
            }
        }
        ScheduleChange::End(every_seconds) => {
            message!("schedule-removed", volume, interval = show_full_duration(every_seconds))
        }
        ScheduleChange::EndAll => message!("schedules-all-removed", volume),
    }
}
