//! Builds the status: the control state and the data plane's report as protocol messages.

pub(super) mod checks;
mod comparison;
mod divergences;
mod facts;
mod measurements;
mod watchdog;
mod why;

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::core::{Core, clamp};
use super::data_plane::DataPlane;
use super::disks::Disks;
use super::disks::pool::pool_state;
use super::hosts::Hosts;
use super::imports::Imports;
use super::inventory::PoolInventory;
use super::jobs::Jobs;
use super::members::{Members, room};
use super::migrations::Migrations;
use super::policies::Policies;
use super::remotes::Remotes;
use super::retention::Retention;
use super::secrets::Secrets;
use super::snapshots::Snapshots;
use super::verification::Verifications;
use super::volumes::Volumes;
use super::{NextLoss, Refusal};
use crate::opaque::Opaque;
use gemel_base::sync::Mutex;
use gemel_cluster::state::ControlState;
use gemel_message::ToMessage;
use gemel_model::conditions::escalation::escalate;
use gemel_model::conditions::power::PowerReport;
use gemel_model::facts::Facts;
use gemel_model::observations::Observations;
use gemel_node::engine::EngineReport;
use gemel_node::event_log::EventLog;
use gemel_node::own_addresses;
use gemel_node::remembered::Remembered;
use gemel_rpc::management as messages;
use gemel_rpc::management::{NodeState, WitnessState};
use gemel_rpc::text::encode;

/// The status and the active alerts. It reads the other services and changes none.
pub struct Monitor {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) members: Arc<Members>,
    pub(super) inventory: Arc<PoolInventory>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) volumes: Arc<Volumes>,
    pub(super) jobs: Arc<Jobs>,
    pub(super) imports: Arc<Imports>,
    pub(super) migrations: Arc<Migrations>,
    pub(super) hosts: Arc<Hosts>,
    pub(super) disks: Arc<Disks>,
    pub(super) verifications: Arc<Verifications>,
    pub(super) remotes: Arc<Remotes>,
    pub(super) policies: Arc<Policies>,
    pub(super) retention: Arc<Retention>,
    pub(super) secrets: Arc<Secrets>,
    pub(super) scrub_interval_days: u64,
    /// `None` if the configuration does not say.
    pub(super) wants_double_parity: Option<bool>,
    /// Explains active alerts.
    pub(super) log: Opaque<EventLog>,
    pub(super) started: Instant,
    pub(super) observed: Observed,
}

/// Messages by their subjects, each with the time when it was first seen, in milliseconds since 1970.
type Aged = std::collections::BTreeMap<String, (gemel_message::Message, u64)>;

/// What the monitor remembers between two looks.
#[derive(Default)]
pub(super) struct Observed {
    /// While the other node is down, its last known settings count.
    differences: Remembered<Aged>,
    divergences: Remembered<divergences::Divergences>,
    lost_caches: Remembered<Aged>,
    missing_links: Mutex<comparison::MissingLinks>,
    power: Mutex<Option<PowerReport>>,
    findings: Mutex<watchdog::Findings>,
    clock_offset: Mutex<Option<Duration>>,
    newest_snapshots: Mutex<measurements::NewestSnapshots>,
}

impl Observed {
    pub(super) fn load(core: &Core) -> Self {
        Self {
            differences: core.remembered("differences.json"),
            divergences: core.remembered("divergences.json"),
            lost_caches: core.remembered("lost-caches.json"),
            ..Self::default()
        }
    }
}

impl Monitor {
    /// How long this node has been running.
    pub fn uptime(&self) -> std::time::Duration {
        self.started.elapsed()
    }

    /// The status page: overall health, active alerts, and the nodes, volumes and pool.
    pub async fn status(&self) -> Result<messages::Status, Refusal> {
        let report = self.data_plane.report_in_time().await?;
        Ok(self.status_by(report.into()))
    }

    /// Like [`Self::status`], from a report that the caller already has.
    pub fn status_by(&self, report: Arc<EngineReport>) -> messages::Status {
        let mut status = self.status_of(&self.observed_facts(report));
        escalate(&mut status);
        status
    }

    fn status_of(&self, facts: &Facts) -> messages::Status {
        let (state, observed, report) = (&*facts.state, &*facts.own, &*facts.own.report);
        let mut items = facts.alerts(&|kind, records, node| self.explain_volumes(kind, records, node));
        let next_loss = facts.next_loss();
        let (summary, summary_text) =
            encode(&next_loss.as_ref().map(NextLoss::to_message).unwrap_or_default());
        self.explain(&mut items, &report.pool);
        let mut nodes = self.members.other_nodes(state);
        nodes.push(self.node_message(state, report));
        nodes.iter_mut().for_each(|node| self.add_stop_warning(state, observed, node));
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        messages::Status {
            health: facts.health(pool_state(&report.pool), &items).into(),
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

    fn add_stop_warning(&self, state: &ControlState, observed: &Observations, node: &mut messages::Node) {
        if let Some((name, warning)) =
            observed.stop_warnings.iter().find(|(name, _)| name.as_str() == node.name)
        {
            node.last_path_hosts = self.hosts.last_path_hosts(state, name);
            (node.stop_warning, node.stop_warning_text) = encode(warning);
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
            uptime_seconds: self.uptime().as_secs(),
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
    pub(crate) fn set_power(&self, report: PowerReport) {
        *self.observed.power.lock() = Some(report);
    }

    /// The power status of this node's room, if it has a UPS.
    pub fn power(&self) -> Option<PowerReport> {
        self.observed.power.lock().clone()
    }
}
