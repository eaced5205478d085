//! Commands for operating nodes: settings, maintenance and shutdown.

mod pairing;
pub(super) mod rotation;
pub(super) mod stopping;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::Notify;

use super::Refusal;
use super::core::{Core, mirrored};
use super::data_plane::DataPlane;
use super::hosts::Hosts;
use super::members::Members;
use super::monitor::Monitor;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::failure::Failure;
use gemel_model::impact::Change;
use gemel_rpc::management as messages;

/// Settings, maintenance and shutdown.
pub struct Operation {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    members: Arc<Members>,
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
        members: &Arc<Members>,
        hosts: &Arc<Hosts>,
        monitor: &Arc<Monitor>,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            members: members.clone(),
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

    /// Changes cluster-wide settings.
    pub async fn change_settings(
        &self,
        request: messages::ChangeSettingsRequest,
    ) -> Result<messages::Cluster, Refusal> {
        let _change_lock = self.core.change_lock().await;
        let mut settings = self.core.state().settings().clone();
        if let Some(percent) = request.space_warning_percent {
            settings.space_warning_percent = u8::try_from(percent).unwrap_or(u8::MAX);
        }
        if let Some(percent) = request.space_error_percent {
            settings.space_error_percent = Some(u8::try_from(percent).unwrap_or(u8::MAX));
        }
        if let Some(limit) = request.resync_limit_bytes_per_second {
            if (1..MIN_RESYNC_BYTES_PER_SECOND).contains(&limit) {
                return Err(Refusal::Invalid(message!("resync-limit-too-low")));
            }
            settings.resync_limit_bytes_per_second = (limit > 0).then_some(limit);
        }
        let mut commands = vec![Command::ChangeSettings { settings }];
        let reserve =
            request.resync_reserve.filter(|is_on| *is_on != self.core.look(ControlState::has_resync_reserve));
        commands.extend(reserve.map(|is_on| Command::SetResyncReserve { is_on }));
        commands.extend(request.rebalance.map(|is_on| Command::SetRebalance { is_on }));
        commands.extend(request.compress.map(|is_on| Command::SetCompression { volume: None, is_on }));
        self.core.check_all(commands.clone())?;
        self.core.apply(commands).await?;
        Ok(self.members.cluster())
    }

    /// Turns maintenance on or off. A node in maintenance hands over its mirrored volumes and takes none back.
    pub async fn set_maintenance(
        &self,
        request: messages::SetMaintenanceRequest,
    ) -> Result<messages::Node, Refusal> {
        let node = self.core.node_or_own(&request.node)?;
        let Some(quorum) = self.core.quorum() else {
            return Err(Refusal::Impossible(message!("maintenance-needs-pair")));
        };
        if request.on {
            self.check_dispensable(&node, |volumes| message!("maintenance-not-in-sync", node, volumes))?;
            let state = self.core.state();
            let is_last = state.nodes().all(|(name, other)| *name == node || other.is_in_maintenance);
            if is_last && mirrored(&state).any(|record| record.primary == node) {
                return Err(Refusal::Impossible(message!("maintenance-of-both-nodes", node)));
            }
            let warning = self.hosts.stop_warning(&self.core.state(), &node);
            if !warning.is_empty() {
                super::gate::note(message!("maintenance-plan-if-stopped", node, warning));
            }
        }
        let _change_lock = self.core.change_lock().await;
        let command = Command::SetMaintenance { node: node.clone(), is_on: request.on };
        self.core.change(command).await?;
        if request.on {
            let is_free = |state: &ControlState| !mirrored(state).any(|record| record.primary == node);
            if !quorum.state_becomes(EVACUATION_TIMEOUT, is_free).await {
                return Err(Refusal::Impossible(message!("maintenance-handover-incomplete", node)));
            }
        }
        let message = match request.on {
            true => message!("maintenance-entered", node),
            false => message!("maintenance-ended", node),
        };
        self.core.events.log_info("node-maintenance", message, &[]);
        if request.on {
            self.report_last_paths(&node);
        }
        let status = self.monitor.status().await?;
        let shown = status.nodes.into_iter().find(|shown| shown.name == node.as_str());
        shown.ok_or_else(|| Rejection::NoSuchNode(node).into())
    }

    /// Predicts what a shutdown does. A dry run ends here.
    pub async fn approve_shutdown(&self, request: &messages::ShutdownNodeRequest) -> Result<(), Refusal> {
        self.core.approve(Change::Fail(vec![Failure::Shutdown(self.check_shutdown(request)?)])).await
    }

    fn check_shutdown(&self, request: &messages::ShutdownNodeRequest) -> Result<NodeName, Refusal> {
        let node = self.core.node_or_own(&request.node)?;
        if node != self.core.node {
            return Err(Refusal::Elsewhere(message!("shutdown-on-wrong-node", node)));
        }
        if !request.force && !request.cluster {
            self.check_dispensable(&node, |volumes| message!("shutdown-not-in-sync", node, volumes))?;
        }
        Ok(node)
    }

    /// Requests a shutdown of this process, which first hands over its volumes.
    pub fn shutdown(&self, request: &messages::ShutdownNodeRequest) -> Result<(), Refusal> {
        let node = self.check_shutdown(request)?;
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
        Ok(())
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

    /// Refuses if `node` has the only in-sync replica of some mirrored volumes. `explain` receives their names.
    fn check_dispensable(
        &self,
        node: &NodeName,
        explain: impl FnOnce(Message) -> Message,
    ) -> Result<(), Refusal> {
        let needed: Vec<String> = self.core.look(|state| {
            let is_needed =
                |record: &&VolumeRecord| record.in_sync.len() == 1 && record.in_sync.contains(node);
            mirrored(state).filter(is_needed).map(|record| record.name.to_string()).collect()
        });
        if needed.is_empty() {
            return Ok(());
        }
        Err(Refusal::Impossible(explain(gemel_node::volume_names::list(&needed))))
    }
}

/// At this rate, resyncing 1 TiB takes twelve days.
const MIN_RESYNC_BYTES_PER_SECOND: u64 = 1 << 20;
/// Timeout for a node to hand over its volumes.
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(15);
