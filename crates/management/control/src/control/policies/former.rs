//! Expires what volumes keep of their former policies ([`gemel_cluster::state::former_policy`]).
//!
//! Guarantees: nothing goes earlier than it would have under the policy, also if the clock is set forward.

use std::time::Duration;

use super::Policies;
use crate::control::Refusal;
use gemel_base::clocks::{Clocks, ExpiryCutoff};
use gemel_cluster::rotation::ListedSnapshot;
use gemel_cluster::state::Command;
use gemel_cluster::state::former_policy::{FormerPolicies, FormerSchedule};
use gemel_cluster::state::policy::PolicyCommand;
use gemel_cluster::state::volume::VolumeRecord;

impl Policies {
    /// Does so for the volumes that this node serves, until the task is cancelled.
    pub(crate) async fn expire_former_policies(&self) {
        let mut past = ExpiryCutoff::default();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (state, mut commands) = (self.core.state(), Vec::new());
            let is_own = |record: &&VolumeRecord| {
                record.primary == self.core.node && !record.is_deleted() && !state.is_replica(record.id)
            };
            for (id, former) in state.former_policies() {
                let Some(record) = state.volume_by_id(*id).filter(is_own) else { continue };
                let mut next = advanced(former.clone(), &mut past, self.snapshots.clocks());
                if let Err(refusal) = self.expire_snapshots(record, (former, &mut next), &mut past).await {
                    tracing::debug!(volume = %record.name, %refusal, "cannot expire the snapshots of a former policy");
                }
                if next != *former {
                    commands.push(Command::Policies(PolicyCommand::ReplaceFormer {
                        volume: *id,
                        expected: former.clone(),
                        next,
                    }));
                }
            }
            for some in commands.chunks(COMMANDS_AT_ONCE) {
                if let Err(refusal) = self.core.apply(some.to_vec()).await {
                    tracing::debug!(%refusal, "cannot update former policies");
                }
            }
        }
    }

    /// Drops the snapshots that have expired, and removes the schedules that have none left from `next`.
    async fn expire_snapshots(
        &self,
        volume: &VolumeRecord,
        (former, next): (&FormerPolicies, &mut FormerPolicies),
        past: &mut ExpiryCutoff,
    ) -> Result<(), Refusal> {
        for (mark, schedule) in &former.schedules {
            let clocks = self.snapshots.clocks();
            if !has_expired(schedule, usize::MAX, past, clocks) {
                continue;
            }
            let listed = self.snapshots.list(volume.id, &volume.name).await?.into_iter();
            let own: Vec<ListedSnapshot> = listed
                .filter(|own| own.record.group == Some(*mark))
                .map(|own| (own.version, own.record))
                .collect();
            if own.is_empty() {
                next.schedules.remove(mark);
            }
            let expired = own.iter().rev().enumerate().filter(|(newer, (_, record))| {
                has_expired(schedule, *newer, past, clocks)
                    && !record.is_protected(self.snapshots.time_for(record))
            });
            let expired = expired.map(|(_, snapshot)| snapshot).rev().collect();
            // The policy may have come back meanwhile.
            if self.core.look(|state| state.former_policies().get(&volume.id) == Some(former)) {
                self.snapshots.drop_expired(volume.id, &volume.name, expired).await?;
            }
        }
        Ok(())
    }
}

/// Dates what is new, and ends a window that has run out.
fn advanced(mut former: FormerPolicies, past: &mut ExpiryCutoff, clocks: Clocks) -> FormerPolicies {
    let dates = former.schedules.values_mut().map(|schedule| &mut schedule.since_unix_ms);
    for since in dates.chain(former.window.as_mut().map(|window| &mut window.since_unix_ms)) {
        since.get_or_insert(clocks.unix_ms);
    }
    former
        .window
        .take_if(|window| has_passed(window.since_unix_ms, window.seconds.get().into(), past, clocks));
    former
}

/// Whether the schedule would by now have displaced a snapshot that has `newer` newer ones.
fn has_expired(former: &FormerSchedule, newer: usize, past: &mut ExpiryCutoff, clocks: Clocks) -> bool {
    let lacking = u64::from(former.schedule.rotation().keep).saturating_sub(newer as u64).max(1);
    has_passed(former.since_unix_ms, former.schedule.seconds_for(lacking), past, clocks)
}

fn has_passed(since_unix_ms: Option<u64>, seconds: u64, past: &mut ExpiryCutoff, clocks: Clocks) -> bool {
    since_unix_ms.is_some_and(|since| since <= past.before_ms(clocks, seconds.saturating_mul(1000)))
}

const INTERVAL: Duration = Duration::from_secs(5);
const COMMANDS_AT_ONCE: usize = 64;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// The clocks after `days`, with a system clock that is `ahead` days fast.
    fn clocks(days: u64, ahead: u64) -> Clocks {
        let steady_ms = (20_000 + days) * DAY_MS;
        Clocks { unix_ms: steady_ms + ahead * DAY_MS, steady_ms, uptime_ms: days * DAY_MS }
    }

    /// A window of two days and a daily schedule that keeps ten, both lost on day 0.
    fn lost(weekdays: u8) -> FormerPolicies {
        let schedule =
            json!({"interval": {"every_seconds": 86400, "keep": 10}, "at_minute": 0, "weekdays": weekdays});
        let former = json!({"window": {"seconds": 172_800}, "schedules": {"1": {"policy": "p", "schedule": schedule}}});
        advanced(serde_json::from_value(former).unwrap(), &mut ExpiryCutoff::default(), clocks(0, 0))
    }

    #[test]
    fn a_window_ends_when_its_length_has_really_elapsed() {
        let lasts = |clocks| advanced(lost(0), &mut ExpiryCutoff::default(), clocks).window.is_some();
        assert_eq!([clocks(1, 0), clocks(1, 50), clocks(2, 0)].map(lasts), [true, true, false]);
    }

    #[test]
    fn snapshots_expire_no_sooner_than_under_their_schedule() {
        let left = |weekdays, clocks| {
            let (former, mut past) = (lost(weekdays), ExpiryCutoff::default());
            (0..10).filter(|newer| !has_expired(&former.schedules[&1], *newer, &mut past, clocks)).count()
        };
        assert_eq!([0, 1, 9, 10].map(|days| left(0, clocks(days, 0))), [10, 9, 1, 0]);
        assert_eq!([6, 7, 13, 14].map(|days| left(0x1f, clocks(days, 0))), [10, 5, 5, 0]);
        assert_eq!(left(0, clocks(1, 50)), 9);
    }
}
