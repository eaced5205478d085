//! Looks at the state directory, the mirror connection, the spares and the jobs, and notes for how long each has been as it is.

use std::time::{Duration, Instant};

use super::Monitor;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::conditions::features::of_error;
use gemel_model::observations::Observations;
use gemel_node::engine::EngineReport;
use gemel_node::last_errors::{Attempt, ErrorsBySubject};

/// The watchdog's observations.
#[derive(Default)]
pub(super) struct Findings {
    damaged_files: Vec<std::path::PathBuf>,
    /// The other node is reachable, and the mirror connection to it is down.
    mirror_down: Unchanged<()>,
    lost_spares: Unchanged<Vec<String>>,
}

/// A value, and since when it has been the same.
#[derive(Default)]
struct Unchanged<T>(Option<(T, Instant)>);

impl<T: Clone + PartialEq> Unchanged<T> {
    fn observe(&mut self, value: Option<T>, now: Instant) {
        if self.0.as_ref().map(|(known, _)| known) != value.as_ref() {
            self.0 = value.map(|value| (value, now));
        }
    }

    fn get(&self) -> Option<(T, Duration)> {
        self.0.as_ref().map(|(value, since)| (value.clone(), since.elapsed()))
    }
}

impl Findings {
    pub(super) fn add_to(&self, own: &mut Observations) {
        own.damaged_files.clone_from(&self.damaged_files);
        own.mirror_down = self.mirror_down.get().map(|((), lasted)| lasted);
        own.lost_spares = self.lost_spares.get();
    }
}

impl Monitor {
    /// Runs the watchdog. Returns when the node should restart: its Raft log failed while the state directory was
    /// unwritable, and the directory is writable again.
    pub async fn watch(&self) {
        let (mut was_unwritable, mut logged) = (false, Default::default());
        loop {
            self.divergences(&self.core.state());
            self.lost_caches();
            let records = self.core.records.clone();
            let look = move || (records.trouble(), gemel_node::remembered::damaged_files(records.path()));
            let (trouble, damaged_files) = tokio::task::spawn_blocking(look).await.unwrap_or_default();
            self.observed.findings.lock().damaged_files = damaged_files;
            let is_writable = trouble.is_none();
            if self.core.events.last_errors().set(Attempt::WriteState, "", trouble).is_some() && is_writable {
                let message = message!("state-directory-writable-again", node = self.core.node);
                self.core.events.log_info("state-writable", message, &[]);
            }
            self.log_errors(&mut logged);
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
                self.jobs.observe(&report).await;
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn note_progress(&self, state: &ControlState, report: &EngineReport, now: Instant) {
        let has_peer = self.reachable_peer(state).is_some();
        let is_mirror_down =
            has_peer && report.mirror.as_ref().is_some_and(|mirror| mirror.address.is_none());
        let mut findings = self.observed.findings.lock();
        findings.mirror_down.observe(is_mirror_down.then_some(()), now);
        findings.lost_spares.observe(Some(report.outlook.lost_spares.clone()), now);
    }

    /// Logs the errors that are not among those `logged` by the last call.
    fn log_errors(&self, logged: &mut ErrorsBySubject) {
        let (events, errors) = (&self.core.events, self.core.events.last_errors().all());
        for ((attempt, subject), reason) in errors.iter().filter(|(key, _)| !logged.contains_key(*key)) {
            let Some(alert) =
                of_error(&self.core.node, self.core.records.path(), (*attempt, subject), reason)
            else {
                continue;
            };
            let message = gemel_rpc::text::decode(&alert.message, &alert.message_text);
            match attempt {
                Attempt::Use => events.log_warning("feature-unavailable", message, &[]),
                Attempt::LoadFiles => events.log_warning("start-blocked", message, &[]),
                Attempt::WriteState => events.log_error("state-unwritable", message, &[]),
                _ => {}
            }
        }
        *logged = errors;
    }

    /// Takes up the losses of confirmed writes that the data plane has found, and returns the last one of each node.
    pub(super) fn lost_caches(&self) -> super::Aged {
        let (events, remembered) = (&self.core.events, &self.observed.lost_caches);
        let found = events
            .last_errors()
            .all()
            .into_iter()
            .filter(|((attempt, _), _)| *attempt == Attempt::FindWrites);
        for ((attempt, node), message) in found {
            events.last_errors().set(attempt, &node, None);
            events.log_warning("disk-cache-lost", message.clone(), &[("node", node.clone())]);
            remembered.update(|known| known.insert(node, (message, gemel_service::now_ms())));
        }
        remembered.lock().clone()
    }

    fn reachable_peer<'a>(&self, state: &'a ControlState) -> Option<&'a NodeName> {
        state
            .nodes()
            .map(|(name, _)| name)
            .find(|name| **name != self.core.node && self.core.is_reachable(name))
    }
}

const PERIOD: Duration = Duration::from_secs(1);
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_stays_the_same_is_a_stall() {
        let (now, mut progress) = (Instant::now(), Unchanged::default());
        let earlier = now - Duration::from_secs(2);
        let is_stalled = |progress: &Unchanged<u64>| {
            progress.get().is_some_and(|(_, lasted)| lasted >= Duration::from_secs(2))
        };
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
