//! Builds the status: the control state and the data plane's report as protocol messages.

pub(super) mod checks;
mod differences;
mod faults;
mod long_work;
mod measurements;
pub(super) mod next_loss;
pub(super) mod redundancy;
mod remote_links;
mod watchdog;
mod why;

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::attention::Kind;
use super::core::{Core, clamp, mirrored};
use super::data_plane::DataPlane;
use super::disks::Disks;
use super::disks::pool::pool_state;
use super::disks::pool_alerts::pool_alerts;
use super::groups::Groups;
use super::hosts::{Hosts, duplicates};
use super::imports::Imports;
use super::inventory::PoolInventory;
use super::members::{Members, room};
use super::migrations::Migrations;
use super::policies::Policies;
use super::remotes::Remotes;
use super::retention::Retention;
use super::snapshots::Snapshots;
use super::verification::Verifications;
use super::volumes::Volumes;
use super::{NextLoss, Refusal};
use crate::opaque::Opaque;
use crate::power::PowerReport;
use gemel_base::sync::Mutex;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::{EngineReport, PoolReport};
use gemel_node::event_log::EventLog;
use gemel_node::own_addresses;
use gemel_rpc::management as messages;
use gemel_rpc::management::{Health, NodeState, PoolState, Severity, WitnessState};
use gemel_rpc::text::encode;

/// The status and the active alerts. It reads the other services and changes none.
pub struct Monitor {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) members: Arc<Members>,
    pub(super) inventory: Arc<PoolInventory>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) volumes: Arc<Volumes>,
    pub(super) groups: Arc<Groups>,
    pub(super) imports: Arc<Imports>,
    pub(super) migrations: Arc<Migrations>,
    pub(super) hosts: Arc<Hosts>,
    pub(super) disks: Arc<Disks>,
    pub(super) verifications: Arc<Verifications>,
    pub(super) remotes: Arc<Remotes>,
    pub(super) policies: Arc<Policies>,
    pub(super) retention: Arc<Retention>,
    /// Explains active alerts.
    pub(super) log: Opaque<EventLog>,
    pub(super) started: Instant,
    pub(super) observed: Observed,
}

/// What the monitor remembers between two looks.
#[derive(Default)]
pub(super) struct Observed {
    differences: Mutex<differences::Differences>,
    missing_links: Mutex<remote_links::MissingLinks>,
    power: Mutex<Option<PowerReport>>,
    findings: Mutex<watchdog::Findings>,
    clock_offset: Mutex<Option<Duration>>,
    newest_snapshots: Mutex<measurements::NewestSnapshots>,
}

impl Monitor {
    /// The status page: overall health, active alerts, and the nodes, volumes and pool.
    pub async fn status(&self) -> Result<messages::Status, Refusal> {
        let report = self.data_plane.report_in_time().await?;
        Ok(self.status_by(&report))
    }

    /// Like [`Self::status`], from a report that the caller already has.
    pub fn status_by(&self, report: &EngineReport) -> messages::Status {
        let mut items = self.members.member_alerts();
        let state = &*self.core.state();
        let next_loss = self.next_loss(state, report);
        let (summary, summary_text) =
            encode(&next_loss.as_ref().map(NextLoss::to_message).unwrap_or_default());
        items.extend(self.hung_data_plane_alert(state, report));
        items.extend(self.volume_alerts(state, report));
        items.extend(self.inventory.found_volumes_alert(state));
        items.extend(self.watchdog_alerts(state, report));
        items.extend(self.groups.rollback_alerts(state));
        items.extend(self.imports.import_alerts(state));
        items.extend(self.remotes.replication_alerts(state));
        items.extend(self.remotes.orphan_alerts(state));
        items.extend(self.remotes.rehearsal_alerts(state));
        items.extend(self.policies.policy_alerts(state));
        items.extend(self.retention.schedule_alert());
        items.extend(self.snapshots.unquiesced_alert(state));
        items.extend(self.volumes.quota_alerts(state, report));
        items.extend(self.maintenance_alerts(state));
        items.extend(self.hosts.single_path_alerts(state));
        items.extend(self.hosts.limit_alerts(state));
        items.extend(self.fault_alerts(state, report));
        items.extend(self.difference_alerts());
        items.extend(self.observed.missing_links.lock().alerts());
        items.extend(self.hosts.key_alerts(state));
        items.extend(duplicates::alerts(state));
        items.extend(self.power_alert());
        items.extend(pool_alerts(
            state,
            &self.core.node,
            (&report.pool, &self.data_plane.outlook().next_failure),
            self.rebuild_stall().is_some(),
        ));
        items.extend(self.verifications.damage_alerts(state));
        items.extend(self.migrations.alerts(state));
        items.extend(super::operation::rotation::alert(state));
        items.extend(self.disks.resync_reserve_alert(state, &report.pool));
        items.extend(self.disks.savings_alert(state, &report.pool));
        items.extend(self.disks.failing_disk_alerts(&report.pool));
        items.extend(self.disks.unencrypted_disks_alert(&report.pool));
        items.extend(self.snapshots.quiesced_hosts_alert());
        items.extend(super::recipients::missing_alert(state));
        self.explain(&mut items, &report.pool);
        items.sort_by_key(|item| std::cmp::Reverse(item.severity));
        let mut nodes = self.members.other_nodes(state);
        nodes.push(self.node_message(state, report));
        nodes.iter_mut().for_each(|node| self.add_stop_warning(state, node));
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        messages::Status {
            health: self.health(state, report, &items).into(),
            cluster: state.cluster().map_or_else(String::new, |cluster| cluster.name.to_string()),
            attention: items,
            summary,
            summary_text,
            next_loss: next_loss.as_ref().map_or("", NextLoss::name).to_owned(),
            nodes,
            volumes: state
                .live_volumes()
                .map(|record| self.volumes.volume_message(state, record, report))
                .collect(),
            pools: match report.is_silent {
                true => Vec::new(),
                false => vec![self.disks.pool_message(state, &report.pool)],
            },
            witness: self.members.witness(),
            // Known only once the other node's status has been merged.
            limiting_node: String::new(),
        }
    }

    fn health(
        &self,
        state: &ControlState,
        report: &EngineReport,
        attention: &[messages::Attention],
    ) -> Health {
        match health(&report.pool, state.nodes().count() > 1) {
            Health::Down => Health::Down,
            _ if state.live_volumes().any(|record| self.volumes.is_offline(record, report)) => Health::Down,
            Health::Ok if attention.iter().any(|item| item.severity() != Severity::Info) => Health::Degraded,
            health => health,
        }
    }

    /// The alert for a hung data plane. There is none during shutdown, when the data plane is not expected to respond.
    fn hung_data_plane_alert(
        &self,
        state: &ControlState,
        report: &EngineReport,
    ) -> Option<messages::Attention> {
        if !report.is_silent || self.data_plane.is_stopping() {
            return None;
        }
        let node = &self.core.node;
        let has_peer = state.nodes().any(|(name, _)| name != node && self.core.is_reachable(name));
        let message = match has_peer {
            true => message!("status-data-service-hung-with-peer", node),
            false => message!("status-data-service-hung", node),
        };
        let action = message!("action-restart-data-service", node);
        Some(self.core.own_alert(Kind::DataServiceSilent.item(Severity::Error, "", message, action)))
    }

    fn maintenance_alerts(&self, state: &ControlState) -> Vec<messages::Attention> {
        let nodes = state.nodes().filter(|(_, node)| node.is_in_maintenance);
        let item = |name: &NodeName| {
            let warning = if self.core.is_reachable(name) {
                self.hosts.stop_warning(state, name)
            } else {
                Message::default()
            };
            let message = match mirrored(state).any(|record| record.primary == *name) {
                // For example, when the other node is down.
                true => message!("status-maintenance-still-serving", node = name),
                false if warning.is_empty() => message!("status-maintenance", node = name),
                false => message!("status-maintenance-still-needed", node = name, warning),
            };
            let action = message!("action-end-maintenance", node = name);
            Kind::Maintenance.item(Severity::Info, name.as_str(), message, action)
        };
        nodes.map(|(name, _)| item(name)).collect()
    }

    fn add_stop_warning(&self, state: &ControlState, node: &mut messages::Node) {
        if let Some(name) = node.name.parse().ok().filter(|_| node.state() != NodeState::Down) {
            node.last_path_hosts = self.hosts.last_path_hosts(state, &name);
            (node.stop_warning, node.stop_warning_text) = encode(&self.hosts.stop_warning(state, &name));
        }
    }

    fn node_message(&self, state: &ControlState, report: &EngineReport) -> messages::Node {
        let node = state.nodes().find(|(name, _)| **name == self.core.node).map(|(_, node)| node);
        messages::Node {
            name: self.core.node.to_string(),
            state: if node.is_some_and(|node| node.is_in_maintenance) {
                NodeState::Maintenance.into()
            } else {
                NodeState::Up.into()
            },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            portals: report.portals.iter().map(ToString::to_string).collect(),
            nvme_portals: report.nvme_portals.iter().map(ToString::to_string).collect(),
            portal_group_tag: node.map_or(0, |node| node.portal_group_tag.into()),
            uptime_seconds: self.started.elapsed().as_secs(),
            sessions: clamp(report.sessions),
            engine: report.engine.to_owned(),
            power: self.power().map(|power| power.message()),
            reaches_witness: self.members.witness().map(|witness| witness.state() == WitnessState::Up),
            addresses: own_addresses::expand_portals(&report.portals)
                .iter()
                .map(|(at, _)| at.to_string())
                .collect(),
            initiators: report.initiators.iter().cloned().collect(),
            room: room(state, &self.core.node),
            ..messages::Node::default()
        }
    }

    /// Stores the power status of this node's room.
    pub fn set_power(&self, report: PowerReport) {
        *self.observed.power.lock() = Some(report);
    }

    /// The power status of this node's room, if it has a UPS.
    pub fn power(&self) -> Option<PowerReport> {
        self.observed.power.lock().clone()
    }

    /// The alert about this node's power, if any.
    fn power_alert(&self) -> Option<messages::Attention> {
        let node = self.core.node.to_string();
        let alert = self.power()?.matter(&node)?;
        let kind = if alert.is_silence { Kind::UpsSilent } else { Kind::OnBattery };
        let severity = if alert.is_error { messages::Severity::Error } else { messages::Severity::Warning };
        let item = kind.item(severity, &node, alert.message, alert.action);
        Some(messages::Attention { node, ..item })
    }
}

/// A node's health, judged by its pool alone. In a pair, the other node serves while this pool is offline.
fn health(pool: &PoolReport, has_peer: bool) -> Health {
    match pool_state(pool) {
        PoolState::Ok => Health::Ok,
        PoolState::Offline if !has_peer => Health::Down,
        _ => Health::Degraded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_is_gone_is_no_loss_of_service_while_the_other_node_serves() {
        let pool = PoolReport { offline: true, ..PoolReport::default() };
        assert_eq!(health(&pool, false), Health::Down);
        assert_eq!(health(&pool, true), Health::Degraded);
        assert_eq!(health(&PoolReport::default(), true), Health::Ok);
    }
}
