//! Detects problems that do not resolve themselves: an unwritable state directory, a mirror connection that stays down,
//! and lost spares. It also has the jobs looked at.

use std::time::{Duration, Instant};

use super::Monitor;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_model::conditions::faults::fault_message;
use gemel_model::conditions::troubles::{Trouble, unwritable};
use gemel_node::engine::EngineReport;
use gemel_node::faults::{FaultKind, FaultsBySubject};

/// The watchdog's observations.
#[derive(Default)]
pub(super) struct Findings {
    /// Why the state directory can't be written.
    state_trouble: Option<Message>,
    damaged_files: Vec<std::path::PathBuf>,
    /// The other node is reachable, and the mirror connection to it is down.
    mirror_down: Unchanged<()>,
    lost_spares: Unchanged<Vec<String>>,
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
            self.divergences(&self.core.state());
            self.lost_caches();
            let records = self.core.records.clone();
            let look = move || (records.trouble(), gemel_node::remembered::damaged_files(records.path()));
            let (trouble, damaged_files) = tokio::task::spawn_blocking(look).await.unwrap_or_default();
            self.observed.findings.lock().damaged_files = damaged_files;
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
                // A data plane that does not respond has its own alert.
                let _ = self.jobs.observe(&report).await;
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn note_state_trouble(&self, trouble: Option<Message>) {
        let before = std::mem::replace(&mut self.observed.findings.lock().state_trouble, trouble.clone());
        match (before, trouble) {
            (None, Some(trouble)) => self.core.events.log_error(
                "state-unwritable",
                unwritable(&self.core.node, self.core.records.path(), &trouble),
                &[],
            ),
            (Some(_), None) => {
                let message = message!("state-directory-writable-again", node = self.core.node);
                self.core.events.log_info("state-writable", message, &[]);
            }
            _ => {}
        }
    }

    fn note_progress(&self, state: &ControlState, report: &EngineReport, now: Instant) {
        let has_peer = self.reachable_peer(state).is_some();
        let is_mirror_down =
            has_peer && report.mirror.as_ref().is_some_and(|mirror| mirror.address.is_none());
        let mut findings = self.observed.findings.lock();
        findings.mirror_down.observe(is_mirror_down.then_some(()), now);
        findings.lost_spares.observe(Some(self.data_plane.outlook().lost_spares.clone()), now);
    }

    /// Adds what the watchdog has found. Returns whether the mirror connection stays down.
    pub(super) fn findings(&self, troubles: &mut Vec<Trouble>) -> bool {
        let findings = self.observed.findings.lock();
        troubles.extend(findings.state_trouble.clone().map(Trouble::StateUnwritable));
        troubles.extend(
            findings.damaged_files.iter().map(|path| Trouble::RecordsLost(path.display().to_string())),
        );
        if findings.lost_spares.for_at_least(SPARE_GRACE).is_some() {
            let (seen, now) =
                (findings.lost_spares.0.iter().flat_map(|(paths, _)| paths), self.data_plane.outlook());
            troubles
                .extend(seen.filter(|path| now.lost_spares.contains(path)).cloned().map(Trouble::SpareLost));
        }
        findings.mirror_down.for_at_least(MIRROR_GRACE).is_some()
    }

    /// Logs the faults that are not among those `logged` by the last call.
    fn log_faults(&self, logged: &mut FaultsBySubject) {
        let faults = self.core.events.faults().all();
        for ((fault, subject), reason) in faults.iter().filter(|(key, _)| !logged.contains_key(*key)) {
            let message = fault_message(&self.core.node, *fault, subject, reason);
            match fault {
                FaultKind::Unavailable => self.core.events.log_warning("feature-unavailable", message, &[]),
                FaultKind::StartBlocked => self.core.events.log_warning("start-blocked", message, &[]),
                FaultKind::Expiring
                | FaultKind::KeyFileAbsent
                | FaultKind::LowMemory
                | FaultKind::LostWrites => {}
            }
        }
        *logged = faults;
    }

    fn reachable_peer<'a>(&self, state: &'a ControlState) -> Option<&'a NodeName> {
        state
            .nodes()
            .map(|(name, _)| name)
            .find(|name| **name != self.core.node && self.core.is_reachable(name))
    }
}

const PERIOD: Duration = Duration::from_secs(1);
/// A spare is off the list while it is tested, and while it joins the pool.
const SPARE_GRACE: Duration = Duration::from_secs(3);
/// Longer than a node needs to start once its quorum links are up, unless it has a long log to replay.
const MIRROR_GRACE: Duration = Duration::from_secs(10);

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
