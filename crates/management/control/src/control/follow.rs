//! Passes each control state to the data plane, so that a commit takes effect here even if it was made on the other node, or its
//! caller has left. Reports what the states say of members and failovers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::members::ReportedPresence;
use super::members::decisions::ReportedDecisions;
use super::{Control, OwnPortals, machine};
use gemel_cluster::name::NodeName;
use gemel_message::message;
use gemel_peer::quorum::QuorumHandle;

/// The delay before a failed step is retried.
const RETRY: Duration = Duration::from_secs(1);

/// What has already been applied or reported.
#[derive(Default)]
struct FollowState {
    last_reported: ReportedDecisions,
    members: BTreeMap<NodeName, ReportedPresence>,
    bad_links: BTreeMap<NodeName, Vec<gemel_peer::health::BadLink>>,
    /// The generation of the certificate authority.
    generation: Option<u32>,
}

impl Control {
    /// Follows the control state until the quorum service ends, and publishes this node's portals.
    pub async fn follow(self: Arc<Self>, mut portals: OwnPortals) {
        let Some(quorum) = self.core.quorum().cloned() else {
            loop {
                let changed = self.core.changed();
                // This fails only during a shutdown.
                let _ = self.data_plane.catch_up().await;
                changed.await;
            }
        };
        let mut states = quorum.watch();
        let mut statuses = quorum.watch_status();
        let mut done = FollowState::default();
        self.secrets.report_missing_key();
        loop {
            self.follow_once(&quorum, &mut done).await;
            if quorum.status().view.has_majority() {
                self.members.publish_portals(&mut portals).await;
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = statuses.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    }

    async fn follow_once(&self, quorum: &QuorumHandle, done: &mut FollowState) {
        self.members.report_members(&quorum.status(), &mut done.members);
        self.members.report_links(&quorum.status(), &mut done.bad_links);
        self.members.report_decisions(&quorum.state(), &mut done.last_reported);
        let generation = quorum.state().authority().generation;
        if done.generation.replace(generation).is_some_and(|before| before < generation) {
            self.core.events.log_info("ca-rotation-finished", message!("rotation-finished"), &[]);
        }
        // This fails only during a shutdown.
        let _ = self.data_plane.catch_up().await;
        if quorum.status().view.has_majority() {
            let _change_lock = self.core.change_lock().await;
            self.secrets.seal_secrets().await;
        }
    }

    /// Waits until the cluster has accepted this node. Refuses if the control state belongs to another cluster.
    pub async fn accepted(&self, cluster: &gemel_cluster::name::ClusterName) -> Result<(), super::Refusal> {
        let Some(quorum) = self.core.quorum() else { return Ok(()) };
        let is_known = |state: &gemel_cluster::state::ControlState| {
            state.nodes().any(|(name, _)| *name == self.core.node)
        };
        let mut states = quorum.watch();
        if !is_known(&states.borrow()) {
            tracing::info!("waiting until the cluster accepts this node");
        }
        match states.wait_for(|state| is_known(state)).await {
            Ok(state) => machine::check_cluster(&state, cluster),
            Err(_) => Err(super::Refusal::Broken(message!("quorum-ended-before-acceptance"))),
        }
    }
}
