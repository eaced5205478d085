//! Monitors this room's UPS through Network UPS Tools, and handles power failures.
//!
//! On battery, the node raises an alert. On low battery, it moves its volumes to the other node and shuts down. If both
//! rooms are on battery, a configured command warns the hosts, and then both nodes shut down with every volume
//! certified identical on both, so that either node can start all volumes. The service manager restarts a node that
//! shut down for a power failure, and the node then waits for power.

mod decide;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use self::decide::{Mirrored, Other, Step, decide, strands_hosts};
use super::cluster_stop;
use super::control::Control;
use gemel_cluster::state::volume::Redundancy;
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::power::PowerReport;
use gemel_node::config::ups::UpsConfig;
use gemel_node::event_log::EventReporter;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_node::upsd::{Limits, Reading, Supply, UpsdError};
use gemel_plan::{Caller, Planner};
use gemel_rpc::management::ShutdownClusterRequest;
use gemel_rpc::management::{self as messages, GetStatusRequest, ShutdownNodeRequest};
use gemel_service::notify;

/// The low-battery thresholds. If a host shutdown command is configured, the runtime threshold is raised to leave time
/// for it.
fn limits(config: &UpsConfig) -> Limits {
    let charge_percent = u32::try_from(config.low_charge_percent.get()).unwrap_or(0);
    let low = config.low_runtime_s.get();
    let needed = config.warn_hosts_s.get() + NODE_SHUTDOWN_TIME.as_secs() + 1;
    // Zero leaves the decision to the UPS.
    let is_enough = low == 0 || config.warn_hosts.is_empty();
    Limits { charge_percent, runtime_seconds: if is_enough { low } else { low.max(needed) } }
}

fn poll_interval(config: &UpsConfig) -> Duration {
    Duration::from_secs(config.poll_s.get())
}

/// Monitors a UPS and acts on its state.
pub struct Power {
    config: UpsConfig,
    control: Arc<Control>,
    others: Option<Arc<PeerClients>>,
    events: EventReporter,
    /// The last shutdown message, so that it is not repeated.
    last_stop_message: Message,
    /// Whether hosts have been warned since the battery became low.
    is_warned: bool,
}

impl Power {
    /// The UPS monitor of a node.
    pub fn new(
        config: UpsConfig,
        control: Arc<Control>,
        others: Option<Arc<PeerClients>>,
        events: EventReporter,
    ) -> Self {
        Self { config, control, others, events, last_stop_message: Message::default(), is_warned: false }
    }

    /// Monitors the UPS until it shuts the node down.
    pub async fn run(mut self) {
        let mut known: Option<(Supply, Instant)> = None;
        let (mut answered, mut last_said) = (Instant::now(), (Supply::Unknown, Instant::now()));
        loop {
            let taken = Reading::take(&self.config.name).await;
            let now = Instant::now();
            if taken.is_ok() {
                answered = now;
            }
            let mut report = self.report(taken, now - answered);
            match report.supply {
                Supply::Unknown => report.supply = last_said.0.after_silence(now - last_said.1),
                supply => last_said = (supply, now),
            }
            if known.is_none_or(|(supply, _)| supply != report.supply) {
                self.report_change(known.map(|(supply, _)| supply), &report);
                known = Some((report.supply, now));
            }
            let since = known.map_or(Duration::ZERO, |(_, since)| now - since);
            let supply = report.supply;
            self.control.monitor.set_power(report);
            self.is_warned &= supply == Supply::Low;
            if supply == Supply::Low && self.act(since).await {
                return;
            }
            tokio::time::sleep(poll_interval(&self.config)).await;
        }
    }

    fn report(&self, taken: Result<Reading, UpsdError>, silent_for: Duration) -> PowerReport {
        let ups = self.config.name.to_string();
        let is_silent_for_long = silent_for >= UPS_ALERT_DELAY;
        match taken {
            Ok(reading) => {
                let supply = Supply::of(reading, limits(&self.config));
                let trouble = if supply == Supply::Unknown {
                    message!("power-ups-reports-no-state")
                } else {
                    Message::default()
                };
                PowerReport { ups, supply, reading, trouble, is_silent_for_long: true }
            }
            Err(error) => PowerReport {
                ups,
                supply: Supply::Unknown,
                reading: Reading::default(),
                trouble: error.to_message(),
                is_silent_for_long,
            },
        }
    }

    fn report_change(&self, before: Option<Supply>, report: &PowerReport) {
        let node = self.control.core.node().as_str();
        match report.supply {
            Supply::OnBattery => self.events.log_warning("power-lost", report.on_battery(node), &[]),
            Supply::Low if !report.trouble.is_empty() => {
                let message = message!("power-ups-lost-on-battery", node, reason = report.trouble);
                self.events.log_error("power-low", message, &[]);
            }
            Supply::Low => self.events.log_error("power-low", report.battery_low(node), &[]),
            Supply::Online if before.is_some_and(|before| before != Supply::Unknown) => {
                self.events.log_info("power-back", message!("power-restored", node), &[]);
            }
            Supply::Online => {}
            Supply::Unknown => {
                let message = message!("power-ups-not-responding", ups = report.ups, reason = report.trouble);
                self.events.log_warning("ups-silent", message, &[]);
            }
        }
    }

    /// Acts on a low battery. Returns whether the node is shutting down.
    async fn act(&mut self, since: Duration) -> bool {
        let (began, is_late) = (Instant::now(), since >= FORCE_SHUTDOWN_AFTER);
        let mut step = self.decide(since).await;
        if matches!(step, Step::StopAlone | Step::StopBoth) && self.warn_hosts().await {
            // Warning the hosts may have taken minutes, and power may be back in either room.
            if self.is_power_back().await {
                return false;
            }
            step = self.decide(since + began.elapsed()).await;
        }
        match step {
            Step::Wait => false,
            Step::HandOver => self.stop_alone(is_late, message!("power-stop-handover")),
            Step::StopAlone => self.stop_alone(true, message!("power-stop-alone")),
            Step::StopBoth => {
                self.report_stop(message!("power-stop-both"));
                let mut plan = self.control.commits.begin(Caller::NODE);
                let stopped = match (ShutdownClusterRequest { force: is_late }).plan(&mut plan) {
                    Ok(_) => cluster_stop::run(&self.control, self.others.as_deref(), is_late, true).await,
                    Err(refusal) => Err(crate::control::status(refusal)),
                };
                if let Err(status) = &stopped {
                    self.report_stop(message!(
                        "power-stop-both-failed",
                        error = gemel_rpc::error::message(status)
                    ));
                }
                stopped.is_ok()
            }
        }
    }

    /// The action for a battery that has been low for `since`, given the current state of both rooms.
    async fn decide(&self, since: Duration) -> Step {
        let (other, name) = self.other().await;
        let is_first = name.is_none_or(|other| self.control.core.node().as_str() < other.as_str());
        decide(Supply::Low, since, other.given(self.has_only_copies()), is_first)
    }

    fn has_only_copies(&self) -> bool {
        let (state, own) = (self.control.core.state(), self.control.core.node());
        let mirrored = state.volumes_in_use().filter(|record| record.redundancy == Redundancy::Mirrored);
        let volumes = mirrored.map(|record| Mirrored {
            is_only_here: record.in_sync.iter().eq([own]),
            has_hosts: !record.is_deleted() && !record.access.is_empty(),
        });
        strands_hosts(&Vec::from_iter(volumes))
    }

    fn stop_alone(&mut self, force: bool, message: Message) -> bool {
        let request = ShutdownNodeRequest { force, power: true, ..ShutdownNodeRequest::default() };
        let (state, node) = (self.control.core.state(), self.control.core.node());
        if let Some(volumes) = gemel_plan::cluster::only_in_sync_on(&state, node).filter(|_| !force) {
            let refusal = message!("shutdown-not-in-sync", node, volumes);
            self.report_stop(message!("power-stop-delayed", refusal));
            return false;
        }
        self.control.operation.shutdown(&request);
        self.report_stop(message);
        true
    }

    fn report_stop(&mut self, message: Message) {
        if self.last_stop_message != message {
            self.events.log_warning("power-stop", message.clone(), &[]);
            self.last_stop_message = message;
        }
    }

    /// The power state of the other room, and the name of its node.
    async fn other(&self) -> (Other, Option<String>) {
        let Some(name) = self.others.as_ref().and_then(|others| others.names().next().cloned()) else {
            return (Other::None, None);
        };
        let asked = async {
            let mut client = self.others.as_ref()?.client(&name).await.ok()?;
            let status = client.get_status(forwarded(GetStatusRequest {})).await.ok()?.into_inner();
            status.nodes.into_iter().find(|node| node.name == name.as_str())
        };
        let answered = if self.control.core.is_reachable(&name) {
            tokio::time::timeout(PEER_TIMEOUT, asked).await.ok().flatten()
        } else {
            None
        };
        let says = |node: messages::Node| {
            let state = node.power.map(|power| power.state);
            Other::Reports(Supply::named(state.as_deref().unwrap_or_default()))
        };
        (answered.map_or(Other::Unreachable, says), Some(name.to_string()))
    }

    /// Runs the host shutdown command, once per low-battery period. Returns whether it ran now.
    async fn warn_hosts(&mut self) -> bool {
        if std::mem::replace(&mut self.is_warned, true) {
            return false;
        }
        let Some((program, arguments)) = self.config.warn_hosts.split_first() else { return false };
        let limit = Duration::from_secs(self.config.warn_hosts_s.get());
        self.events.log_warning("hosts-warned", message!("power-hosts-stopping", program), &[]);
        let left = self.control.monitor.power().and_then(|power| power.reading.runtime_seconds).unwrap_or(0);
        let command = tokio::process::Command::new(program)
            .args(arguments)
            .env("GEMEL_NODE", self.control.core.node().as_str())
            .env("GEMEL_SECONDS", limit.as_secs().to_string())
            .env("GEMEL_BATTERY_SECONDS", left.to_string())
            .kill_on_drop(true)
            .status();
        let mut command = std::pin::pin!(tokio::time::timeout(limit, command));
        let ended = loop {
            if let Ok(ended) = tokio::time::timeout(poll_interval(&self.config), &mut command).await {
                break ended;
            }
            // Keep the state current, because the other node bases its decision on it.
            let taken = Reading::take(&self.config.name).await;
            let report = self.report(taken, Duration::ZERO);
            if report.supply != Supply::Unknown {
                self.control.monitor.set_power(report);
            }
        };
        let how = match ended {
            Ok(Ok(status)) if status.success() => message!("power-hosts-command-done"),
            Ok(Ok(status)) => message!("power-hosts-command-failed", status),
            Ok(Err(error)) => message!("power-hosts-command-not-started", error),
            Err(_) => message!("power-hosts-command-timed-out", seconds = limit.as_secs()),
        };
        self.events.log_warning("hosts-warned", how, &[]);
        true
    }

    /// Whether power has returned to this room since the hosts were told to shut down.
    async fn is_power_back(&self) -> bool {
        let now =
            Reading::take(&self.config.name).await.map(|reading| Supply::of(reading, limits(&self.config)));
        let is_back = matches!(now, Ok(Supply::Online));
        if is_back {
            self.events.log_info("power-back", message!("power-restored-in-time"), &[]);
        }
        is_back
    }
}

/// Records that the node shut down for a power failure.
pub fn remember_stop(state_dir: &Path) {
    if let Err(error) = std::fs::write(marker(state_dir), b"") {
        tracing::warn!(%error, "cannot record the power failure: the next start will not wait for power");
    }
}

/// Waits for power, if the node last shut down for a power failure.
pub async fn wait_for_power(config: Option<&UpsConfig>, state_dir: &Path) {
    let marker = marker(state_dir);
    if !marker.exists() {
        return;
    }
    if let Some(config) = config {
        tracing::info!(ups = %config.name, "this node shut down for a power failure: waiting for power");
        let needed = Duration::from_secs(config.resume_after_s.get());
        let (mut online_since, mut silent_since) = (None, None);
        loop {
            // Extend the service manager's start timeout beyond the next poll.
            notify::notify("EXTEND_TIMEOUT_USEC=180000000\nSTATUS=waiting for power");
            let now = Instant::now();
            match Reading::take(&config.name).await.map(|reading| Supply::of(reading, limits(config))) {
                Ok(Supply::Online) => {
                    if now - *online_since.get_or_insert(now) >= needed {
                        break;
                    }
                    silent_since = None;
                }
                Ok(Supply::OnBattery | Supply::Low) => (online_since, silent_since) = (None, None),
                Ok(Supply::Unknown) | Err(_) => {
                    if now - *silent_since.get_or_insert(now) >= STARTUP_UPS_TIMEOUT {
                        tracing::warn!(ups = %config.name, "the UPS is not responding: starting with unknown power state");
                        break;
                    }
                }
            }
            tokio::time::sleep(poll_interval(config).min(needed.max(MIN_POLL_INTERVAL))).await;
        }
    }
    if let Err(error) = std::fs::remove_file(&marker) {
        tracing::warn!(%error, "cannot remove the power failure marker");
    }
}

/// Runs the command that powers off the machine.
pub fn after_stop(config: Option<&UpsConfig>) {
    let Some((program, arguments)) = config.and_then(|config| config.after_stop.split_first()) else {
        return;
    };
    if let Err(error) = std::process::Command::new(program).args(arguments).status() {
        tracing::error!(%error, program, "cannot power off the machine");
    }
}

fn marker(state_dir: &Path) -> PathBuf {
    state_dir.join("ended-for-want-of-power")
}

/// Time that both nodes need to shut down after the hosts have stopped.
const NODE_SHUTDOWN_TIME: Duration = Duration::from_secs(30);
/// A UPS that is unresponsive for this long raises an alert.
const UPS_ALERT_DELAY: Duration = Duration::from_secs(60);
/// After the battery has been low for this long, the shutdown is forced.
const FORCE_SHUTDOWN_AFTER: Duration = Duration::from_secs(120);
/// Timeout for querying the other room's power state.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// At startup, stop waiting for a UPS that has been unresponsive for this long.
const STARTUP_UPS_TIMEOUT: Duration = Duration::from_secs(120);
/// Minimum polling interval.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
