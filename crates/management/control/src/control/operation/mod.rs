//! Maintenance and shutdown of nodes.

mod pairing;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::Notify;

use super::Refusal;
use super::core::{Core, mirrored};
use super::data_plane::DataPlane;
use super::hosts::Hosts;
use super::monitor::Monitor;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_message::message;
use gemel_node::engine::Request;
use gemel_plan::cluster::Maintenance;
use gemel_rpc::management as messages;

/// Maintenance and shutdown.
pub struct Operation {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    hosts: Arc<Hosts>,
    monitor: Arc<Monitor>,
    /// Notified when an administrator requests a shutdown.
    stop_wanted: Notify,
    restart_wanted: Notify,
    is_stop_for_power: AtomicBool,
    is_undoing_pair: AtomicBool,
}

impl Operation {
    pub(super) fn new(
        core: &Arc<Core>,
        data_plane: &Arc<DataPlane>,
        hosts: &Arc<Hosts>,
        monitor: &Arc<Monitor>,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            hosts: hosts.clone(),
            monitor: monitor.clone(),
            stop_wanted: Notify::new(),
            restart_wanted: Notify::new(),
            is_stop_for_power: AtomicBool::new(false),
            is_undoing_pair: AtomicBool::new(false),
        }
    }

    /// Completes when an administrator requests a shutdown.
    pub async fn stop_wanted(&self) {
        self.stop_wanted.notified().await;
    }

    /// Waits until a node that has entered maintenance has handed over its mirrored volumes. Returns the node's status.
    pub async fn await_maintenance(
        &self,
        Maintenance { node, is_on }: Maintenance,
    ) -> Result<messages::Node, Refusal> {
        if let Some(quorum) = self.core.quorum().filter(|_| is_on) {
            let is_free = |state: &ControlState| !mirrored(state).any(|record| record.primary == node);
            if !quorum.state_becomes(EVACUATION_TIMEOUT, is_free).await {
                return Err(Refusal::Impossible(message!("maintenance-handover-incomplete", node)));
            }
            self.core.events.log_info("node-maintenance", message!("maintenance-entered", node), &[]);
            self.report_last_paths(&node);
        } else {
            self.core.events.log_info("node-maintenance", message!("maintenance-ended", node), &[]);
        }
        let status = self.monitor.status().await?;
        let shown = status.nodes.into_iter().find(|shown| shown.name == node.as_str());
        shown.ok_or_else(|| Rejection::NoSuchNode(node).into())
    }

    /// Requests a shutdown of this process, which first hands over its volumes.
    pub fn shutdown(&self, request: &messages::ShutdownNodeRequest) {
        let node = self.core.node.clone();
        let message = match (request.power, request.cluster) {
            (true, _) => {
                self.is_stop_for_power.store(true, std::sync::atomic::Ordering::Relaxed);
                message!("shutdown-for-power-failure", node)
            }
            (false, true) => message!("shutdown-with-cluster", node),
            (false, false) => message!("shutdown-on-request", node),
        };
        self.core.events.log_info("node-shutdown", message, &[]);
        if !request.cluster {
            self.report_last_paths(&node);
        }
        self.stop_wanted.notify_one();
    }

    /// Stops the mirrored volumes that this node serves, and starts none for `how_long`. Zero cancels that.
    pub async fn stop_volumes(&self, how_long: Duration) -> Result<(), Refusal> {
        Ok(self.data_plane.ask(|reply| Request::Stop(Some(how_long), reply)).await?)
    }

    /// The hosts that lose their last path to a volume when this node stops.
    pub fn own_last_path_hosts(&self) -> Vec<String> {
        self.core.look(|state| self.hosts.last_path_hosts(state, &self.core.node))
    }

    /// Warns about the hosts that depend on a node that is about to stop. Scripts and the UPS cannot be asked.
    fn report_last_paths(&self, node: &NodeName) {
        let hosts = self.core.look(|state| self.hosts.last_path_hosts(state, node));
        if !hosts.is_empty() {
            let message = message!("hosts-lose-last-path", node, hosts = hosts.join(", "));
            self.core.events.log_warning("last-path", message, &[("member", node.to_string())]);
        }
    }

    /// Whether the shutdown is due to a power failure.
    pub fn is_stop_for_power(&self) -> bool {
        self.is_stop_for_power.load(std::sync::atomic::Ordering::Relaxed)
    }
}

/// Timeout for a node to hand over its volumes.
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(15);
