//! Exchanges the settings and the clocks of the two nodes, so that the status can report differences.

use super::*;
use gemel_control::control::now_ms;

impl Call for messages::GetConfigurationRequest {
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        let mut answer =
            Response::new(messages::Configuration { settings: service.control.config.shared_settings() });
        answer.metadata_mut().insert(CLOCK_KEY, now_ms().into());
        Ok(answer)
    }
}

impl ManagementService {
    /// Compares this node with the other, until the task is cancelled.
    pub async fn watch_differences(self: Arc<Self>) {
        loop {
            self.refresh_differences().await;
            tokio::time::sleep(INTERVAL).await;
        }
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
    }
}

/// The metadata with the node's time, in milliseconds since 1970. Older releases send none.
const CLOCK_KEY: &str = "gemel-clock-ms";
const INTERVAL: Duration = Duration::from_secs(5);
