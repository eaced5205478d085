//! The cluster context of a node's replicas: proposals, the lease, the other node, and promised epochs.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;

use super::promises::PromiseSaver;
use gemel_base::units::VolumeId;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::event_log::EventReporter;
use gemel_node::last_errors::Attempt;
use gemel_node::state_directory::StateDirectory;
use gemel_pair::ClusterContext;
use gemel_peer::quorum::{QuorumHandle, clock_ms, unix_ms};

/// Implements [`ClusterContext`] for a running node.
pub(super) struct NodeContext {
    pub(super) own: NodeName,
    pub(super) peer: NodeName,
    pub(super) quorum: QuorumHandle,
    pub(super) records: Arc<StateDirectory>,
    pub(super) promises: PromiseSaver,
    pub(super) seen_index: Rc<Cell<u64>>,
    pub(super) health: Rc<Cell<StoreHealth>>,
    pub(super) events: EventReporter,
}

impl ClusterContext for NodeContext {
    fn propose(&self, mut command: Command) {
        let (quorum, own) = (self.quorum.clone(), self.own.clone());
        if let Command::ForcePrimary { forced_unix_ms, .. } = &mut command {
            *forced_unix_ms = unix_ms();
        }
        gemel_threads::spawn_local(async move {
            let text = format!("{command:?}");
            match quorum.apply(command).await {
                Ok(outcome) => tracing::info!(node = %own, proposed = text, ?outcome),
                Err(error) => tracing::info!(node = %own, proposed = text, %error),
            }
        });
    }

    fn explain_epoch(&self, volume: VolumeId, reason: &Message) {
        self.quorum.explain_epoch(volume, reason.clone());
    }

    fn has_lease(&self) -> bool {
        self.health.get() != StoreHealth::Gone
            && self.quorum.lease().is_held(clock_ms(), self.seen_index.get())
    }

    fn may_learn(&self) -> bool {
        self.has_lease() && self.quorum.status().view.failure.is_none()
    }

    fn is_peer_alive(&self) -> bool {
        let status = self.quorum.status();
        // Without a direct link, rely on the witness: the cluster network may be down while the mirror network works.
        status.view.is_told_of_other_node
            || status.peers.iter().any(|peer| peer.name == self.peer && peer.is_reachable)
    }

    fn is_peer_opening_pool(&self) -> bool {
        self.quorum.status().peers.iter().any(|peer| peer.name == self.peer && peer.is_opening_pool)
    }

    fn stores(&self) -> (StoreHealth, StoreHealth) {
        let status = self.quorum.status();
        let peer = status.peers.iter().find(|peer| peer.name == self.peer);
        (self.health.get(), peer.map_or(StoreHealth::Well, |peer| peer.store))
    }

    fn peer_trouble(&self) -> Message {
        let status = self.quorum.status();
        let Some(peer) = status.peers.iter().find(|peer| peer.name == self.peer) else {
            return message!("peer-trouble-not-configured");
        };
        match (peer.is_reachable, peer.store) {
            _ if peer.is_opening_pool => message!("peer-trouble-opening-pool"),
            (true, StoreHealth::Gone) => message!("peer-trouble-stopped"),
            (true, StoreHealth::Stuck) => message!("peer-trouble-stalled"),
            (true, StoreHealth::Well) => message!("peer-trouble-not-responding"),
            (false, _) if peer.reason.is_empty() => message!("peer-trouble-unreachable"),
            (false, _) => message!("peer-trouble-unreachable-because", reason = peer.reason),
        }
    }

    fn promised(&self, volume: VolumeId) -> u32 {
        self.records.promise(volume.0)
    }

    fn save_promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        self.promises.save(volume, epoch)
    }

    fn report_lost_writes(&self, node: &NodeName, volume: &VolumeRecord) {
        let message = message!("disk-cache-lost-writes", node, volume = volume.name);
        self.events.last_errors().set(Attempt::FindWrites, node.as_str(), Some(message));
    }

    fn event(&self, volume: &VolumeRecord, message: Message) {
        self.events.log_warning("volume-mirror", message, &[("volume", volume.name.to_string())]);
    }
}
