//! Commands for operating nodes and placing volumes: settings, maintenance, shutdown, home node and forced promotion.

use std::time::Duration;

use super::attention::Kind;
use super::{Control, Refusal};
use crate::power::PowerReport;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::volume::{Redundancy, Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_node::engine::Request;
use gemel_rpc::management as messages;

impl Control {
    /// Completes when an administrator requests a shutdown.
    pub async fn stop_wanted(&self) {
        self.stop_wanted.notified().await;
    }

    /// Changes cluster-wide settings.
    pub async fn change_settings(
        &self,
        request: messages::ChangeSettingsRequest,
    ) -> Result<messages::Cluster, Refusal> {
        let _change_lock = self.change_lock().await;
        let mut settings = self.machine.read(|state| state.settings().clone());
        if let Some(percent) = request.space_warning_percent {
            settings.space_warning_percent = u8::try_from(percent).unwrap_or(u8::MAX);
        }
        if let Some(percent) = request.space_error_percent {
            settings.space_error_percent = Some(u8::try_from(percent).unwrap_or(u8::MAX));
        }
        if let Some(limit) = request.resync_limit_bytes_per_second {
            if (1..MIN_RESYNC_BYTES_PER_SECOND).contains(&limit) {
                return Err(Refusal::Invalid(message!("resync-limit-too-low").into()));
            }
            settings.resync_limit_bytes_per_second = (limit > 0).then_some(limit);
        }
        let mut commands = vec![Command::ChangeSettings { settings }];
        let reserve =
            request.resync_reserve.filter(|is_on| *is_on != self.look(ControlState::has_resync_reserve));
        commands.extend(reserve.map(|is_on| Command::SetResyncReserve { is_on }));
        self.machine.check_all(commands.clone())?;
        self.machine.apply(commands).await?;
        Ok(self.cluster())
    }

    /// Turns maintenance on or off. A node in maintenance hands over its mirrored volumes and takes none back.
    pub async fn set_maintenance(
        &self,
        request: messages::SetMaintenanceRequest,
    ) -> Result<messages::Node, Refusal> {
        let node = self.node_or_own(&request.node)?;
        let Some(quorum) = self.machine.quorum() else {
            return Err(Refusal::Impossible(message!("maintenance-needs-pair").into()));
        };
        if request.on {
            self.check_dispensable(&node, |volumes| message!("maintenance-not-in-sync", node, volumes))?;
        }
        let _change_lock = self.change_lock().await;
        let command = Command::SetMaintenance { node: node.clone(), is_on: request.on };
        self.machine.apply(vec![command]).await?;
        if request.on {
            let is_free = |state: &ControlState| !mirrored(state).any(|record| record.primary == node);
            if !quorum.state_becomes(EVACUATION_TIMEOUT, is_free).await {
                return Err(Refusal::Impossible(message!("maintenance-handover-incomplete", node).into()));
            }
        }
        let message = match request.on {
            true => message!("maintenance-entered", node),
            false => message!("maintenance-ended", node),
        };
        self.events.log_info("node-maintenance", message, &[]);
        if request.on {
            self.report_last_paths(&node);
        }
        let status = self.status().await?;
        let shown = status.nodes.into_iter().find(|shown| shown.name == node.as_str());
        shown.ok_or_else(|| Rejection::NoSuchNode(node).into())
    }

    /// Requests a shutdown of this process, which first hands over its volumes.
    pub fn shutdown(&self, request: &messages::ShutdownNodeRequest) -> Result<(), Refusal> {
        let node = self.node_or_own(&request.node)?;
        if node != self.node {
            return Err(Refusal::Elsewhere(message!("shutdown-on-wrong-node", node).into()));
        }
        if !request.force && !request.cluster {
            self.check_dispensable(&node, |volumes| message!("shutdown-not-in-sync", node, volumes))?;
        }
        let message = match (request.power, request.cluster) {
            (true, _) => {
                self.stop_is_for_power();
                message!("shutdown-for-power-failure", node)
            }
            (false, true) => message!("shutdown-with-cluster", node),
            (false, false) => message!("shutdown-on-request", node),
        };
        self.events.log_info("node-shutdown", message, &[]);
        if !request.cluster {
            self.report_last_paths(&node);
        }
        self.stop_wanted.notify_one();
        Ok(())
    }

    /// The hosts that lose their last path to a volume when this node stops.
    pub fn own_last_path_hosts(&self) -> Vec<String> {
        self.look(|state| self.last_path_hosts(state, &self.node))
    }

    /// Warns about the hosts that depend on a node that is about to stop. Scripts and the UPS cannot be asked.
    fn report_last_paths(&self, node: &NodeName) {
        let hosts = self.look(|state| self.last_path_hosts(state, node));
        if !hosts.is_empty() {
            let message = message!("hosts-lose-last-path", node, hosts = hosts.join(", "));
            self.events.log_warning("last-path", message, &[("member", node.to_string())]);
        }
    }

    /// Records that the shutdown is due to a power failure.
    pub fn stop_is_for_power(&self) {
        self.is_stop_for_power.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Whether the shutdown is due to a power failure.
    #[must_use]
    pub fn is_stop_for_power(&self) -> bool {
        self.is_stop_for_power.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Records that the shutdown has begun. From then on the data plane does not respond.
    pub fn begin_stop(&self) {
        self.is_stopping.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Whether the process is shutting down.
    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Stores the power status of this node's room.
    pub fn set_power(&self, report: PowerReport) {
        *self.power.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = Some(report);
    }

    /// The power status of this node's room, if it has a UPS.
    #[must_use]
    pub fn power(&self) -> Option<PowerReport> {
        self.power.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// The alert about this node's power, if any.
    pub(super) fn power_alert(&self) -> Option<messages::Attention> {
        let node = self.node.to_string();
        let matter = self.power()?.matter(&node)?;
        let kind = if matter.is_silence { Kind::UpsSilent } else { Kind::OnBattery };
        let severity = if matter.is_error { messages::Severity::Error } else { messages::Severity::Warning };
        let item = kind.item(severity, &node, matter.message.into(), matter.action.into());
        Some(messages::Attention { node, ..item })
    }

    /// Sets a volume's home: the node to which it fails back automatically.
    pub async fn set_volume_home(
        &self,
        request: messages::SetVolumeHomeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.name.parse()?;
        let home = match request.home.as_str() {
            "" => None,
            home => Some(home.parse()?),
        };
        let _change_lock = self.change_lock().await;
        self.machine.apply(vec![Command::SetHome { volume, home }]).await?;
        self.volume(&request.name).await
    }

    /// Forces this node to become a volume's primary, although it lacks acknowledged writes. Those writes are lost.
    pub async fn force_primary(
        &self,
        request: messages::ForcePrimaryRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let node = self.node_or_own(&request.node)?;
        if node != self.node {
            return Err(Refusal::Elsewhere(message!("force-on-wrong-node", node).into()));
        }
        let record = self.machine.read(|state| state.volume(&name).cloned());
        let record = record.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        if record.redundancy == Redundancy::Local {
            return Err(Rejection::NotMirrored(name).into());
        }
        if record.recovery.is_some() {
            self.machine.apply(vec![Command::ForceRecovery { volume: record.id, node }]).await?;
            self.wait_for_volume(&name, |now| now.proposer_life != 0).await;
            return self.volume(name.as_str()).await;
        }
        self.engine.ask(|reply| Request::ForcePrimary(record.id, reply)).await?;
        let is_forced = |now: &VolumeRecord| {
            now.epoch > record.epoch && now.began_by == Some(Transition::Force) && now.primary == node
        };
        if !self.wait_for_volume(&name, is_forced).await {
            let message = message!("force-not-confirmed", node, volume = name, primary = record.primary);
            return Err(Refusal::Impossible(message.into()));
        }
        self.volume(name.as_str()).await
    }

    fn node_or_own(&self, name: &str) -> Result<NodeName, Refusal> {
        let node = if name.is_empty() { self.node.clone() } else { name.parse()? };
        let is_known = self.machine.read(|state| state.nodes().any(|(known, _)| *known == node));
        if is_known { Ok(node) } else { Err(Rejection::NoSuchNode(node).into()) }
    }

    /// Refuses if `node` has the only in-sync replica of some mirrored volumes. `explain` receives their names.
    fn check_dispensable(
        &self,
        node: &NodeName,
        explain: impl FnOnce(String) -> Message,
    ) -> Result<(), Refusal> {
        let needed: Vec<String> = self.machine.read(|state| {
            let is_needed =
                |record: &&VolumeRecord| record.in_sync.len() == 1 && record.in_sync.contains(node);
            mirrored(state).filter(is_needed).map(|record| record.name.to_string()).collect()
        });
        if needed.is_empty() {
            return Ok(());
        }
        Err(Refusal::Impossible(explain(gemel_node::volume_names::list(&needed)).into()))
    }
}

/// The mirrored volumes that are not deleted.
pub(super) fn mirrored(state: &ControlState) -> impl Iterator<Item = &VolumeRecord> {
    state.live_volumes().filter(|record| record.redundancy == Redundancy::Mirrored)
}

/// At this rate, resyncing 1 TiB takes twelve days.
const MIN_RESYNC_BYTES_PER_SECOND: u64 = 1 << 20;
/// Timeout for a node to hand over its volumes.
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(15);
