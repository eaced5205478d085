//! The conditions of what a node has to keep doing: scrubs, retention windows, snapshots, and letting hosts in.

use std::collections::BTreeMap;

use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::disks::ScrubProgress;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_seconds;
use std::time::Duration;

use super::MAX_HOST_ALERTS;
use crate::attention::Kind;
use crate::facts::Facts;

/// Why a retention window takes no recovery points.
#[derive(Clone, Debug)]
pub enum WindowFault {
    /// There is no space for them.
    Closed,
    /// Taking one keeps failing.
    Stuck(Message),
    /// The window's length was lost with the cluster's records.
    Lost,
}

/// How long ago a pool was last scrubbed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubAge {
    /// Since the last complete scrub, or else since the pool was first seen.
    pub seconds: u64,
    /// The age above which a scrub is overdue. `None` if none are scheduled.
    pub limit_seconds: Option<u64>,
}

impl ScrubAge {
    /// A stored time in the future is as far off as one in the past.
    pub fn of(scrub: &ScrubProgress, interval_days: u64, now_ms: u64) -> Self {
        let since_ms = scrub.finished_unix_ms.or(scrub.first_seen_unix_ms).or(scrub.started_unix_ms);
        Self {
            seconds: since_ms.map_or(0, |since_ms| now_ms.abs_diff(since_ms) / 1000),
            limit_seconds: (interval_days > 0).then_some((interval_days + SCRUB_MARGIN_DAYS) * DAY_SECONDS),
        }
    }
}

impl Facts {
    pub(super) fn upkeep_alerts(&self) -> Vec<Attention> {
        let chap = self.own.unreadable_chap.iter().take(MAX_HOST_ALERTS).map(|(initiator, reason)| {
            Kind::ChapUnreadable.item(
                Severity::Error,
                initiator,
                reason.clone(),
                message!("action-restore-chap", initiator),
            )
        });
        let quiesced = self.own.resume_error.iter().map(|error| {
            Kind::HostsMayHoldStill.item(Severity::Error, "", error.clone(), message!("action-resume-hosts"))
        });
        let snapshots = self.failed_policies().into_iter().chain(self.unquiesced_snapshots()).chain(quiesced);
        self.overdue_scrub()
            .into_iter()
            .chain(self.interrupted_windows())
            .chain(chap)
            .chain(snapshots)
            .collect()
    }

    /// One alert for each policy.
    fn failed_policies(&self) -> Vec<Attention> {
        let by_policy =
            BTreeMap::from_iter(self.own.policy_errors.iter().map(|((policy, _), reason)| (policy, reason)));
        Vec::from_iter(by_policy.into_iter().map(|(policy, reason)| {
            Kind::PolicyFailed.item(
                Severity::Warning,
                policy.as_str(),
                failed_policy(policy, reason),
                message!("action-check-policy", policy),
            )
        }))
    }

    fn unquiesced_snapshots(&self) -> Option<Attention> {
        let volumes = Vec::from_iter(self.own.unquiesced.iter().filter_map(|(id, reason)| {
            let record =
                self.state.volume_by_id(*id).filter(|record| !record.is_deleted() && !record.is_retired())?;
            shortest_interval(&self.state, record).map(|_| (&record.name, reason))
        }));
        let (volume, reason) = volumes.first()?;
        let message = message!("status-snapshots-not-quiesced", volume, reason, count = volumes.len());
        let setting = "snapshots.before";
        Some(Kind::SnapshotFailed.item(
            Severity::Warning,
            setting,
            message,
            message!("action-check-snapshot-command"),
        ))
    }

    /// The notice that windows still begin later than they should.
    pub(super) fn shortened_windows(&self) -> Option<Attention> {
        let short =
            self.own.shortened_windows.iter().filter_map(|(id, since_ms)| {
                Some((self.state.volume_by_id(*id)?.name.to_string(), *since_ms))
            });
        let (names, times): (Vec<_>, Vec<_>) = short.unzip();
        let message = message!(
            "status-window-shortened",
            volumes = list(&names),
            since = show_seconds(times.into_iter().max()?)
        );
        Some(Kind::WindowShortened.item(Severity::Info, "", message, message!("action-make-room-for-points")))
    }

    fn overdue_scrub(&self) -> Option<Attention> {
        let (node, ScrubAge { seconds, limit_seconds }) = (&self.node, self.own.scrub);
        (seconds > limit_seconds? && !self.own.report.pool.offline).then(|| {
            let action = match self.own.report.pool.scrub.is_running {
                true => self
                    .advice_if_paused(gemel_jobs::JobKind::Scrub)
                    .unwrap_or_else(|| message!("no-action-scrub-running")),
                false => message!("action-start-scrub", node),
            };
            let message = message!("status-scrub-overdue", node, days = seconds / DAY_SECONDS);
            Kind::ScrubOverdue.item(Severity::Warning, "", message, action)
        })
    }

    /// One alert for each kind of fault.
    fn interrupted_windows(&self) -> Vec<Attention> {
        let mut groups = BTreeMap::<_, (&WindowFault, Vec<String>)>::new();
        for (id, fault) in &self.own.windows {
            let Some(record) = self
                .state
                .volume_by_id(*id)
                .filter(|record| !record.is_deleted() && record.primary == self.node)
            else {
                continue;
            };
            let about = match (fault, self.state.window_in_effect(record)) {
                (WindowFault::Closed, Some(_)) => "closed",
                (WindowFault::Stuck(_), Some(_)) => "stuck",
                (WindowFault::Lost, None) => "lost",
                _ => continue,
            };
            groups.entry(about).or_insert((fault, Vec::new())).1.push(record.name.to_string());
        }
        let alert = |(about, (fault, names)): (&str, (&WindowFault, Vec<String>))| {
            let (message, action) = describe_window(fault, &names);
            Kind::WindowInterrupted.item(Severity::Warning, about, message, action)
        };
        groups.into_iter().map(alert).collect()
    }
}

pub fn failed_policy(policy: &PolicyName, reason: &Message) -> Message {
    message!("status-policy-failed", policy, reason)
}

/// The shortest interval of a volume's own schedules and those of its policies.
pub fn shortest_interval(state: &ControlState, record: &VolumeRecord) -> Option<Duration> {
    state.schedules_of(record).map(|(_, schedule)| Duration::from_secs(schedule.interval.every_seconds)).min()
}

fn describe_window(fault: &WindowFault, names: &[String]) -> (Message, Message) {
    let (volumes, volume) = (list(names), &names[0]);
    match fault {
        WindowFault::Closed => {
            (message!("status-window-closed", volumes), message!("action-make-room-for-window"))
        }
        WindowFault::Stuck(reason) => {
            (message!("status-window-stuck", volumes, reason), message!("action-unblock-window"))
        }
        WindowFault::Lost => (message!("status-window-lost", volumes), message!("action-set-window", volume)),
    }
}

const DAY_SECONDS: u64 = 86_400;
/// A scrub of a large, busy pool takes days.
const SCRUB_MARGIN_DAYS: u64 = 14;
