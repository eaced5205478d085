//! The conditions of what a node has to keep doing: scrubs, retention windows, and letting hosts in.

use std::collections::BTreeMap;

use gemel_message::{Message, message};
use gemel_node::disks::ScrubProgress;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_seconds;

use super::{MAX_HOST_ALERTS, NodeView};
use crate::attention::Kind;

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

impl NodeView<'_> {
    pub(super) fn upkeep_alerts(&self) -> Vec<Attention> {
        let chap = self.observed.unreadable_chap.iter().take(MAX_HOST_ALERTS).map(|(initiator, reason)| {
            Kind::ChapUnreadable.item(
                Severity::Error,
                initiator,
                reason.clone(),
                message!("action-restore-chap", initiator),
            )
        });
        self.overdue_scrub().into_iter().chain(self.interrupted_windows()).chain(chap).collect()
    }

    fn overdue_scrub(&self) -> Option<Attention> {
        let (node, ScrubAge { seconds, limit_seconds }) = (self.node, self.observed.scrub);
        (seconds > limit_seconds? && !self.report.pool.offline).then(|| {
            let action = match self.report.pool.scrub.is_running {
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
        for (id, fault) in &self.observed.windows {
            let Some(record) = self
                .state
                .volume_by_id(*id)
                .filter(|record| !record.is_deleted() && record.primary == *self.node)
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

/// The notice that these windows begin later than they should, each at the given time. `node` has shortened them for lack of space.
pub fn shortened_windows(node: &str, windows: &[(String, u64)]) -> Option<Attention> {
    let since = show_seconds(windows.iter().map(|(_, since_ms)| *since_ms).max()?);
    let volumes = list(&Vec::from_iter(windows.iter().map(|(name, _)| name.clone())));
    let (message, action) =
        (message!("status-window-shortened", volumes, since), message!("action-make-room-for-points"));
    Some(Attention {
        node: node.to_owned(),
        ..Kind::WindowShortened.item(Severity::Info, "", message, action)
    })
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
