//! A node's share of a cluster shutdown: it stops its volumes cleanly and reports the progress.

use std::time::Duration;

use super::Operation;
use crate::control::Refusal;
use crate::control::core::mirrored;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::engine::Request;
use gemel_node::volume_names::list;

/// The progress of stopping all mirrored volumes, according to the control state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopProgress {
    /// Stopped, and certified to be identical on both replicas.
    pub on_both: Vec<String>,
    /// In sync, and not stopped yet.
    pub open: Vec<String>,
    /// In sync on only one node, which is given with the name.
    pub alone: Vec<(String, NodeName)>,
}

impl StopProgress {
    fn add(&mut self, record: &VolumeRecord) {
        let name = record.name.to_string();
        if record.in_sync.len() == 1 {
            self.alone.push((name, record.primary.clone()));
        } else if record.is_certified() {
            self.on_both.push(name);
        } else {
            self.open.push(name);
        }
    }

    /// The message that names the volumes that are in sync on only one node.
    pub(crate) fn alone_in_words(&self) -> Message {
        let names: Vec<String> = self.alone.iter().map(|(volume, _)| volume.clone()).collect();
        let node = self.alone.first().map_or("", |(_, node)| node.as_str());
        message!("stop-volumes-on-one-node", volumes = list(&names), node)
    }

    /// The volumes that are not stopped yet, as text for a message.
    pub(crate) fn open_in_words(&self) -> Message {
        list(&self.open)
    }
}

impl Operation {
    /// Checks that the cluster can be shut down now. `force` also allows it if only one of the nodes will be able to
    /// start some volume afterwards.
    pub(crate) fn check_cluster_stop(&self, force: bool) -> Result<(), Refusal> {
        let Some(quorum) = self.core.quorum() else {
            return Err(Refusal::Impossible(message!("cluster-shutdown-needs-pair")));
        };
        if !quorum.status().view.has_majority() {
            return Err(Refusal::Impossible(message!("cluster-shutdown-needs-quorum")));
        }
        if force {
            return Ok(());
        }
        let gone = self
            .core
            .state()
            .nodes()
            .map(|(name, _)| name.clone())
            .find(|name| !self.core.is_reachable(name));
        if let Some(gone) = gone {
            return Err(Refusal::Impossible(message!("cluster-shutdown-node-unreachable", node = gone)));
        }
        let progress = self.stop_progress();
        if !progress.alone.is_empty() {
            let problem = progress.alone_in_words();
            return Err(Refusal::Impossible(message!("cluster-shutdown-not-in-sync", problem)));
        }
        Ok(())
    }

    /// Stops the mirrored volumes that this node serves, and starts none for `how_long`. Zero cancels that.
    pub async fn stop_volumes(&self, how_long: Duration) -> Result<(), Refusal> {
        Ok(self.data_plane.ask(|reply| Request::StopVolumes(how_long, reply)).await?)
    }

    /// The progress of the cluster shutdown.
    pub(crate) fn stop_progress(&self) -> StopProgress {
        let state = self.core.state();
        let mut progress = StopProgress::default();
        mirrored(&state).for_each(|record| progress.add(record));
        progress
    }
}
