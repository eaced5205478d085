//! Detects problems that do not resolve themselves: an unwritable state directory, a mirror connection that stays down,
//! and a resync, a rebuild or other work (`long_work`) that makes no progress.

use std::time::{Duration, Instant};

use super::Monitor;
use super::long_work::{LongWork, ResyncRuns};
use crate::control::attention::Kind;
use crate::control::core::mirrored;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_node::engine::{DiskState, EngineReport};
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_duration;

/// The watchdog's observations.
#[derive(Default)]
pub(super) struct Findings {
    /// Why the state directory can't be written.
    state_trouble: Option<Message>,
    /// The other node is reachable, and the mirror connection to it is down.
    mirror_down: Unchanged<()>,
    /// Volumes that the other node lacks, and how often any of their resyncs has advanced.
    resync: Unchanged<(usize, u64)>,
    resync_runs: ResyncRuns,
    long_work: LongWork,
    /// Bytes rebuilt.
    rebuild: Unchanged<u64>,
}

/// A value, and since when it has been the same.
#[derive(Default)]
struct Unchanged<T>(Option<(T, Instant)>);

impl<T: PartialEq> Unchanged<T> {
    fn observe(&mut self, value: Option<T>, now: Instant) {
        if self.0.as_ref().map(|(known, _)| known) != value.as_ref() {
            self.0 = value.map(|value| (value, now));
        }
    }

    /// How long the value has been unchanged, if that is at least `limit`.
    fn for_at_least(&self, limit: Duration) -> Option<Duration> {
        self.0.as_ref().map(|(_, since)| since.elapsed()).filter(|elapsed| *elapsed >= limit)
    }
}

impl Monitor {
    /// Runs the watchdog. Returns when the node should restart: its Raft log failed while the state directory was
    /// unwritable, and the directory is writable again.
    pub async fn watch(&self) {
        let (mut was_unwritable, mut logged_faults) = (false, Default::default());
        loop {
            self.log_faults(&mut logged_faults);
            let records = self.core.records.clone();
            let trouble = tokio::task::spawn_blocking(move || records.trouble()).await.unwrap_or_default();
            let is_writable = trouble.is_none();
            self.note_state_trouble(trouble);
            let status = self.core.quorum().map(|quorum| quorum.status());
            let failed = status.filter(|status| status.view.failure.is_some());
            // Without a reachable member, the node could not resume service after a restart.
            if was_unwritable
                && is_writable
                && failed.as_ref().is_some_and(|status| status.peers.iter().any(|peer| peer.is_reachable))
            {
                return;
            }
            was_unwritable = !is_writable || (was_unwritable && failed.is_some());
            if let Ok(report) = self.data_plane.current_report().await {
                self.core.look(|state| self.note_progress(state, &report, Instant::now()));
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn note_state_trouble(&self, trouble: Option<Message>) {
        let before = std::mem::replace(&mut self.observed.findings.lock().state_trouble, trouble.clone());
        match (before, trouble) {
            (None, Some(trouble)) => {
                self.core.events.log_error("state-unwritable", self.state_message(&trouble), &[])
            }
            (Some(_), None) => {
                let message = message!("state-directory-writable-again", node = self.core.node);
                self.core.events.log_info("state-writable", message, &[]);
            }
            _ => {}
        }
    }

    fn state_message(&self, reason: &Message) -> Message {
        message!(
            "status-state-directory-unwritable",
            node = self.core.node,
            path = self.core.records.path().display(),
            reason
        )
    }

    fn note_progress(&self, state: &ControlState, report: &EngineReport, now: Instant) {
        let has_peer = self.reachable_peer(state).is_some();
        let alone = mirrored(state).filter(|record| has_peer && record.in_sync.iter().eq([&self.core.node]));
        let run = |id| report.volume(id)?.part.as_ref()?.resync.map(|run| [run.cursor.0, run.copied_blocks]);
        let resyncs: Vec<_> = alone.map(|record| (record.id, run(record.id))).collect();
        let work = self.work_in_progress(state, report);
        let is_mirror_down =
            has_peer && report.mirror.as_ref().is_some_and(|mirror| mirror.address.is_none());
        let rebuilding = report.pool.disks.iter().find(|disk| disk.state == DiskState::Rebuilding);
        let mut findings = self.observed.findings.lock();
        findings.mirror_down.observe(is_mirror_down.then_some(()), now);
        let advances = findings.resync_runs.observe(&resyncs);
        findings.resync.observe((!resyncs.is_empty()).then_some((resyncs.len(), advances)), now);
        findings.long_work.observe(work, now);
        findings
            .rebuild
            .observe(rebuilding.map(|disk| disk.rebuild.map_or(0, |rebuild| rebuild.done_bytes)), now);
    }

    /// The alerts for what the watchdog has found.
    pub(super) fn watchdog_alerts(&self, state: &ControlState, report: &EngineReport) -> Vec<Attention> {
        let (node, mut items) = (&self.core.node, Vec::new());
        if let Some(trouble) = self.observed.findings.lock().state_trouble.clone() {
            let action = message!("action-repair-system-disk", node);
            items.push(Kind::StateUnwritable.item(
                Severity::Error,
                node.as_str(),
                self.state_message(&trouble),
                action,
            ));
        }
        if let Some((peer, reason)) = self.reachable_peer(state).zip(self.mirror_failure(report)) {
            let message = message!("status-mirror-connection-down", node, peer, reason);
            let action = message!("action-check-mirror-network", node, peer);
            items.push(Kind::LinkLost.item(Severity::Warning, &format!("{peer}/mirror"), message, action));
        }
        let stalled = |about: &str, message: Message| {
            Kind::RecoveryStalled.item(
                Severity::Error,
                about,
                message,
                message!("action-unblock-recovery", node),
            )
        };
        if let Some((peer, time)) = self.reachable_peer(state).zip(self.resync_stall()) {
            let of_replica =
                || report.volumes.iter().find_map(|volume| volume.part.as_ref()?.replica_trouble.clone());
            let cause = self.mirror_failure(report).or_else(of_replica).or_else(|| disk_trouble(report));
            let cause = cause.unwrap_or_else(|| message!("stall-peer-slow", node = peer));
            let duration = show_duration(time.as_secs());
            items.push(stalled(
                peer.as_str(),
                message!("status-resync-stalled", node = peer, duration, cause),
            ));
        }
        if let Some(time) = self.rebuild_stall() {
            let cause = disk_trouble(report).unwrap_or_else(|| message!("stall-no-space-or-unreadable"));
            let duration = show_duration(time.as_secs());
            items.push(stalled("", message!("status-rebuild-stalled", node, duration, cause)));
        }
        items.extend(self.observed.findings.lock().long_work.alerts(node, Instant::now()));
        items.into_iter().map(|item| Attention { node: node.to_string(), ..item }).collect()
    }

    /// Why the mirror connection to the other node is down, once the grace period has passed.
    pub(super) fn mirror_failure(&self, report: &EngineReport) -> Option<Message> {
        self.observed.findings.lock().mirror_down.for_at_least(MIRROR_GRACE)?;
        let mirror = report.mirror.as_ref().filter(|mirror| mirror.address.is_none())?;
        Some(mirror.reason.clone())
    }

    /// How long the other node's resync has been stalled, if that is long enough for an alert.
    pub(super) fn resync_stall(&self) -> Option<Duration> {
        self.observed.findings.lock().resync.for_at_least(STALL)
    }

    /// How long a disk's rebuild has been stalled, if that is long enough for an alert.
    pub(super) fn rebuild_stall(&self) -> Option<Duration> {
        self.observed.findings.lock().rebuild.for_at_least(STALL)
    }

    fn reachable_peer<'a>(&self, state: &'a ControlState) -> Option<&'a NodeName> {
        state
            .nodes()
            .map(|(name, _)| name)
            .find(|name| **name != self.core.node && self.core.is_reachable(name))
    }
}

pub(super) fn disk_trouble(report: &EngineReport) -> Option<Message> {
    let silent = report.pool.disks.iter().find(|disk| disk.silence.is_some());
    silent.map(|disk| message!("stall-disk-not-responding", path = disk.path))
}

const PERIOD: Duration = Duration::from_secs(1);
/// Longer than a node needs to start once its quorum links are up, unless it has a long log to replay.
const MIRROR_GRACE: Duration = Duration::from_secs(10);
/// A resync or rebuild that makes no progress for this long raises an alert.
pub(super) const STALL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_stays_the_same_is_a_stall() {
        let (now, mut progress) = (Instant::now(), Unchanged::default());
        let earlier = now - Duration::from_secs(2);
        let is_stalled = |progress: &Unchanged<u64>| progress.for_at_least(Duration::from_secs(2)).is_some();
        progress.observe(Some(1), earlier);
        progress.observe(Some(1), now);
        assert!(is_stalled(&progress));
        progress.observe(None, now);
        assert!(!is_stalled(&progress));
        progress.observe(Some(1), earlier);
        progress.observe(Some(2), now + Duration::from_secs(3600));
        assert!(!is_stalled(&progress));
    }
}
