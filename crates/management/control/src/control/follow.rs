//! Keeps a node of a pair in line with the control state, so that commands given to the other node take effect here
//! too.
//!
//! Guarantees: every volume whose primary is this node is opened as soon as there is a quorum to begin its epoch;
//! access rules and deletions take effect. A failure is retried, and reported only once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::decisions::ReportedDecisions;
use super::members::ReportedPresence;
use super::{Control, OwnPortals, machine};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_message::message;
use gemel_node::engine::{AccessRules, Request, VolumeSpec};
use gemel_peer::quorum::QuorumHandle;

/// The delay before a failed step is retried.
const RETRY: Duration = Duration::from_secs(1);

/// What has already been applied or reported.
#[derive(Default)]
struct FollowState {
    rules: Option<AccessRules>,
    /// The name, the target name and the label's revision of each open local volume.
    names: BTreeMap<VolumeId, (String, String, Option<u32>)>,
    /// The last error reported for each volume.
    reported: BTreeMap<VolumeId, String>,
    last_reported: ReportedDecisions,
    members: BTreeMap<NodeName, ReportedPresence>,
    /// The addresses at which members were reported unreachable.
    silent: BTreeMap<NodeName, Vec<String>>,
}

impl Control {
    /// Follows the control state until the quorum service ends, and publishes this node's portals. Returns at once on a
    /// single node.
    pub async fn follow(self: Arc<Self>, mut portals: OwnPortals) {
        let Some(quorum) = self.machine.quorum().cloned() else {
            // The pool may have shown that a volume was undeleted or promoted. This fails only during a shutdown.
            let _ = self.send_access().await;
            return;
        };
        let mut states = quorum.watch();
        let mut statuses = quorum.watch_status();
        let mut done = FollowState::default();
        self.report_missing_key();
        loop {
            self.catch_up(&quorum, &mut done).await;
            if quorum.status().view.has_majority() {
                self.publish_portals(&mut portals).await;
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = statuses.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    }

    async fn catch_up(&self, quorum: &QuorumHandle, done: &mut FollowState) {
        self.report_members(&quorum.status(), &mut done.members);
        self.report_links(&quorum.status(), &mut done.silent);
        self.report_decisions(&quorum.state(), &mut done.last_reported);
        let mut change_lock = self.change_lock().await;
        let rules = self.access_rules();
        if done.rules.as_ref() != Some(&rules) && self.send_access().await.is_ok() {
            done.rules = Some(rules);
        }
        if !quorum.status().view.has_majority() {
            return;
        }
        self.seal_secrets().await;
        // A failed step is retried on the next pass.
        if self.reconcile().await.is_err() {
            return;
        }
        let _ = self.purge(&mut change_lock).await;
        done.names.retain(|id, _| change_lock.contains(id));
        for spec in self.volume_specs() {
            if change_lock.contains(&spec.id) {
                // A command on the other node may have renamed or restored a deleted volume.
                let revision = spec.label.as_ref().map(|label| label.revision);
                let (id, names) = (spec.id, (spec.name.clone(), spec.target.clone(), revision));
                if done.names.get(&id) != Some(&names) && self.relabel(spec).await.is_ok() {
                    done.names.insert(id, names);
                }
                continue;
            }
            let VolumeSpec { id, name, .. } = spec.clone();
            match self.engine.ask(|reply| Request::OpenVolume(spec, reply)).await {
                Ok(()) => {
                    change_lock.insert(id);
                    done.reported.remove(&id);
                    tracing::info!(volume = name, "volume is online");
                }
                Err(error) => {
                    let text = error.to_string();
                    if done.reported.insert(id, text.clone()).as_ref() != Some(&text) {
                        let message = message!("local-volume-open-failed", volume = name, error);
                        self.events.log_error("volume-offline", message, &[]);
                    }
                }
            }
        }
    }

    /// Waits until the cluster has accepted this node. Refuses if the control state belongs to another cluster.
    pub async fn accepted(&self, cluster: &gemel_cluster::name::ClusterName) -> Result<(), super::Refusal> {
        let Some(quorum) = self.machine.quorum() else { return Ok(()) };
        let is_known =
            |state: &gemel_cluster::state::ControlState| state.nodes().any(|(name, _)| *name == self.node);
        let mut states = quorum.watch();
        if !is_known(&states.borrow()) {
            tracing::info!("waiting until the cluster accepts this node");
        }
        match states.wait_for(|state| is_known(state)).await {
            Ok(state) => machine::check_cluster(&state, cluster),
            Err(_) => Err(super::Refusal::Broken(message!("quorum-ended-before-acceptance").into())),
        }
    }
}
