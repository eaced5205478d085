//! Exchanges the settings, the clocks and the connected remotes of the two nodes, so that the status can report differences.

use super::*;
use gemel_control::control::now_ms;

impl Call for messages::GetConfigurationRequest {
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        let mut answer =
            Response::new(messages::Configuration { settings: service.control.config.shared_settings() });
        if let Some(remotes) = service.connected_remotes().await.and_then(|names| names.parse().ok()) {
            answer.metadata_mut().insert(REMOTES_KEY, remotes);
        }
        answer.metadata_mut().insert(CLOCK_KEY, now_ms().into());
        Ok(answer)
    }
}

impl ManagementService {
    /// Compares this node with the other, until the task is cancelled.
    pub(super) async fn watch_differences(&self, runner: &Runner<'_>) {
        runner.repeat(INTERVAL, async || self.refresh_differences().await).await;
    }

    pub(super) async fn refresh_differences(&self) {
        let Some(other) = self.reachable_others().next() else { return };
        let Some(theirs) = self.ask(&other, messages::GetConfigurationRequest {}).await else { return };
        let clock =
            theirs.metadata().get(CLOCK_KEY).and_then(|clock| clock.to_str().ok()?.parse::<u64>().ok());
        if let Some(peer_ms) = clock {
            self.control.snapshots.note_peer_clock(peer_ms);
        }
        let skew = Duration::from_millis(clock.map_or(0, |clock| clock.abs_diff(now_ms())));
        let own = self.control.config.shared_settings();
        self.control.monitor.compare_nodes(other.as_str(), [&own, &theirs.get_ref().settings], skew);
        // A node whose replication thread is busy sends none.
        if let Some(theirs) = theirs.metadata().get(REMOTES_KEY).and_then(|names| names.to_str().ok())
            && let Some(own) = self.connected_remotes().await
        {
            let connected = [own.as_str(), theirs].map(|names| names.split_whitespace().collect());
            self.control.monitor.compare_remote_links(other.as_str(), connected);
        }
    }

    /// Their names, separated by spaces. `None` if the replication thread is too busy to answer.
    async fn connected_remotes(&self) -> Option<String> {
        let names = tokio::time::timeout(REMOTES_TIMEOUT, self.replication.connected()).await.ok()?.ok()?;
        let names = std::collections::BTreeSet::from_iter(names.iter().map(|name| name.as_str()));
        Some(Vec::from_iter(names).join(" "))
    }
}

/// The metadata with the node's time, in milliseconds since 1970.
const CLOCK_KEY: &str = "gemel-clock-ms";
const REMOTES_KEY: &str = "gemel-remotes";
const REMOTES_TIMEOUT: Duration = Duration::from_millis(200);
const INTERVAL: Duration = Duration::from_secs(5);
