//! Expires what volumes keep of their former policies ([`gemel_cluster::state::former_policy`]).
//!
//! Guarantees: nothing goes earlier than it would have under the policy, also if the clock is set forward.

use std::time::Duration;

use super::Policies;
use gemel_base::clocks::{Clocks, ExpiryCutoff};
use gemel_cluster::state::Command;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::former_policy::FormerPolicies;
use gemel_cluster::state::policy::PolicyCommand;
use gemel_cluster::state::volume::VolumeRecord;

impl Policies {
    /// Does so for the volumes that this node serves, until the task is cancelled.
    pub async fn expire_former_policies(&self, runner: gemel_jobs::Runner<'_>) {
        let mut past = ExpiryCutoff::default();
        runner
            .repeat(INTERVAL, async || {
                let (state, mut commands) = (self.core.state(), Vec::new());
                let is_own = |record: &VolumeRecord| {
                    record.primary == self.core.node && !record.is_deleted() && !record.is_replica()
                };
                for record in state.volumes_of(VolumeKind::FormerlyProtected).filter(|record| is_own(record))
                {
                    let former = &record.former_policies;
                    let next = advanced(former.clone(), &mut past, self.snapshots.clocks());
                    if next != *former {
                        commands.push(Command::Policies(PolicyCommand::ReplaceFormer {
                            volume: record.id,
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
            })
            .await;
    }
}

/// Dates what is new, and ends a window that has run out.
fn advanced(mut former: FormerPolicies, past: &mut ExpiryCutoff, clocks: Clocks) -> FormerPolicies {
    former.window.take_if(|window| {
        let since_ms = *window.since_unix_ms.get_or_insert(clocks.unix_ms);
        since_ms <= past.before_ms(clocks, u64::from(window.seconds.get()) * 1000)
    });
    former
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

    /// A window of two days, lost on day 0.
    fn lost() -> FormerPolicies {
        let former = json!({"window": {"seconds": 172_800}});
        advanced(serde_json::from_value(former).unwrap(), &mut ExpiryCutoff::default(), clocks(0, 0))
    }

    #[test]
    fn a_window_ends_when_its_length_has_really_elapsed() {
        let lasts = |clocks| advanced(lost(), &mut ExpiryCutoff::default(), clocks).window.is_some();
        assert_eq!([clocks(1, 0), clocks(1, 50), clocks(2, 0)].map(lasts), [true, true, false]);
    }
}
