//! `gemel drill`: a failover test. It moves a volume, drains each node and optionally stops and kills each node, while
//! a test host does I/O on a dedicated volume. The report compares the I/O pauses with the timeouts of real hosts.
//!
//! The drill starts only if the cluster is healthy and in sync, and each step waits until it is in sync again. Hosts of
//! other volumes see a short pause when a node is drained or stopped. A node is stopped only when no host depends on it,
//! except those that the drill named at its start. At the end the drill undoes its changes (`cleanup`), even after a
//! failure or an interruption.

mod cleanup;
mod host;
mod report;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;

use self::cleanup::OutOfService;
use self::host::Host;
use self::report::{Report, Step};
use super::error::{CliError, Context};
use super::portals;
use super::test_host::{self, POLL_INTERVAL, Protocol};
use crate::client::Endpoints;
use gemel_iscsi::initiator::ChapCredential;
use gemel_rpc::management::{
    GetStatusRequest, GetVolumeRequest, MoveVolumeRequest, Node, SetMaintenanceRequest, Status, Volume,
};
use gemel_service::terminal;

/// `gemel drill`
#[derive(Debug, Args)]
pub struct DrillArguments {
    /// Protocol of the test host.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    protocol: Protocol,
    /// Portal of a node, as ADDRESS:PORT; repeat for each node (default: the portals that the nodes report, or
    /// the addresses in --cluster).
    #[arg(long, value_name = "PORTAL")]
    portal: Vec<SocketAddr>,
    /// Number of times to move the test volume.
    #[arg(long, default_value_t = 4)]
    moves: u32,
    /// Only move the test volume; do not use maintenance mode.
    #[arg(long)]
    only_moves: bool,
    /// Command that stops a node cleanly; {node} is replaced by the node's name. Each node is stopped and restarted in
    /// turn.
    #[arg(long, value_name = "COMMAND", requires = "start")]
    stop: Option<String>,
    /// Command that kills a node, simulating a power failure.
    #[arg(long, value_name = "COMMAND", requires = "start")]
    kill: Option<String>,
    /// Command that restarts a node.
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// Write the report to this file, in Markdown.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Do not ask, even if hosts would lose their last path.
    #[arg(long, short)]
    yes: bool,
}

/// A running drill.
struct Drill<'a> {
    arguments: &'a DrillArguments,
    endpoints: Endpoints<'a>,
    volume: String,
    /// The test host's name and CHAP secret.
    initiator: ChapCredential,
    nodes: Vec<String>,
    /// The nodes at the start, with the hosts that the administrator was warned of.
    warned: Vec<Node>,
    acts: Vec<Step>,
    /// The node to return to service if the drill ends now.
    out_of_service: Option<OutOfService>,
}

/// Runs a drill. Returns its report.
pub async fn run(arguments: &DrillArguments, endpoints: Endpoints<'_>) -> Result<Report, CliError> {
    let (volume, initiator) = test_host::names("drill", arguments.protocol)?;
    let (nodes, warned, acts, out_of_service) = (Vec::new(), Vec::new(), Vec::new(), None);
    let mut drill = Drill { arguments, endpoints, volume, initiator, nodes, warned, acts, out_of_service };
    let status = drill.endpoints.connect().await?.get_status(GetStatusRequest {}).await?.into_inner();
    drill.check(&status)?;
    if !arguments.only_moves || arguments.start.is_some() {
        drill.warned = crate::host::nodes_with_hosts(&mut drill.endpoints.connect().await?).await?;
        // Maintenance alone keeps all paths, so there is nothing to ask.
        crate::host::warn_of_last_paths(
            drill.warned.iter(),
            arguments.yes
                || drill.endpoints.accepts_loss
                || (arguments.stop.is_none() && arguments.kill.is_none()),
        )?;
    }
    let portals = match &arguments.portal[..] {
        [] => portals::find(&status.nodes, arguments.protocol, endpoints).await?,
        named => named.to_vec(),
    };
    let drilled = test_host::unless_interrupted("the drill was interrupted", drill.drill(portals)).await;
    let (operations, wrong) = test_host::with_clean_up(drilled, drill.clean_up().await)?;
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let report = Report { cluster: status.cluster, time, acts: drill.acts, operations, wrong };
    if let Some(file) = &arguments.report {
        let written = std::fs::write(file, report.text());
        written.or_cannot_use("write", file)?;
    }
    Ok(report)
}

impl Drill<'_> {
    fn check(&mut self, status: &Status) -> Result<(), CliError> {
        if let Some(risk) = crate::health::failover_risk(status) {
            return Err(CliError::Refused(format!(
                "the cluster is not healthy: {risk}\nFix the problems shown by `gemel status` before a drill."
            )));
        }
        self.nodes = status.nodes.iter().map(|node| node.name.clone()).collect();
        if self.nodes.len() < 2 {
            return Err(CliError::refused("a drill requires two nodes"));
        }
        if (self.arguments.stop.is_some() || self.arguments.kill.is_some())
            && self.endpoints.addresses.len() < 2
        {
            return Err(CliError::usage(
                "specify both nodes with --cluster A,B, because the drill stops each of them in turn",
            ));
        }
        Ok(())
    }

    /// Runs all steps. Returns the number of commands completed and the number of incorrect reads.
    async fn drill(&mut self, portals: Vec<SocketAddr>) -> Result<(u64, u64), CliError> {
        let target = self.make_volume().await?;
        self.wait_in_sync().await?;
        let host = Host::start(target, self.initiator.clone(), portals).or_cannot("start the test host")?;
        self.settle(&host).await?;
        for _ in 0..self.arguments.moves {
            let from = self.volume().await?.primary;
            let Some(to) = self.nodes.iter().find(|node| **node != from).cloned() else { break };
            let (name, what) = (self.volume.clone(), format!("volume moved from {from} to {to}"));
            let request = MoveVolumeRequest { name, to };
            let mut client = self.endpoints.connect().await?;
            self.act(&host, (what.clone(), what), async || {
                client.move_volume(request).await.map(drop).map_err(CliError::from)
            })
            .await?;
        }
        let nodes = self.nodes.clone();
        for node in nodes.iter().filter(|_| !self.arguments.only_moves) {
            self.move_to(node).await?;
            let mut client = self.endpoints.connect().await?;
            let set = |on| SetMaintenanceRequest { node: node.clone(), on };
            let (drain, back) = (set(true), set(false));
            self.out_of_service = Some(OutOfService::Drained(node.clone()));
            let what = format!("node {node} drained, and taken back");
            let title = format!("node {node} drained and returned to service");
            self.act(&host, (what, title), async || {
                client.set_maintenance(drain).await?;
                client.set_maintenance(back).await?;
                Ok(())
            })
            .await?;
            self.out_of_service = None;
        }
        for (command, json_verb, verb) in [
            (&self.arguments.stop, "stopped in order", "stopped cleanly"),
            (&self.arguments.kill, "killed", "killed"),
        ] {
            let (Some(command), Some(start)) = (command, &self.arguments.start) else { continue };
            for node in &nodes {
                self.move_to(node).await?;
                self.wait_for_paths(node).await?;
                let (command, start) = (command.replace("{node}", node), start.replace("{node}", node));
                self.out_of_service = Some(OutOfService::Stopped(start.clone()));
                let settling = &host;
                let what = format!("node {node} {json_verb}, and started again");
                let title = format!("node {node} {verb} and restarted");
                self.act(&host, (what, title), async || {
                    shell(&command).await?;
                    progress(settling).await?;
                    shell(&start).await
                })
                .await?;
                self.out_of_service = None;
            }
        }
        let seen = host.seen();
        Ok((seen.operations, seen.wrong))
    }

    /// Moves the test volume to `node`, so that losing the node causes a failover.
    async fn move_to(&self, node: &str) -> Result<(), CliError> {
        if self.volume().await?.primary != *node {
            let request = MoveVolumeRequest { name: self.volume.clone(), to: node.to_owned() };
            self.endpoints.connect().await?.move_volume(request).await?;
        }
        self.wait_in_sync().await
    }

    /// Runs one step, and records the longest I/O pause and the time until the cluster was in sync again.
    async fn act(
        &mut self,
        host: &Host,
        (what, title): (String, String),
        act: impl AsyncFnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.settle(host).await?;
        let began = Instant::now();
        act().await?;
        self.wait_in_sync().await?;
        let healed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        progress(host).await?;
        let stall_ms = u64::try_from(host.take_longest().as_millis()).unwrap_or(u64::MAX);
        terminal::notice(&format!("{title}: longest I/O pause {stall_ms} ms"));
        self.acts.push(Step { what, title, stall_ms, healed_ms });
        Ok(())
    }

    /// Waits until the host is doing I/O, and resets its longest pause.
    async fn settle(&self, host: &Host) -> Result<(), CliError> {
        progress(host).await?;
        host.take_longest();
        Ok(())
    }

    async fn volume(&self) -> Result<Volume, CliError> {
        let request = GetVolumeRequest { name: self.volume.clone() };
        Ok(self.endpoints.connect().await?.get_volume(request).await?.into_inner())
    }

    /// Waits until the hosts that lost a path in an earlier step no longer depend on `node`.
    async fn wait_for_paths(&self, node: &str) -> Result<(), CliError> {
        let (began, mut is_reported) = (Instant::now(), false);
        loop {
            let now = crate::host::nodes_with_hosts(&mut self.endpoints.connect().await?).await?;
            let hosts = newly_dependent(node, (&self.warned, &now), &self.initiator.name);
            if hosts.is_empty() {
                return Ok(());
            }
            let problem =
                format!("{} would lose their last path with node {node}", crate::host::some_of(&hosts));
            if began.elapsed() > RECOVERY_TIMEOUT {
                return Err(CliError::Refused(format!("the drill was stopped: {problem}")));
            }
            if !std::mem::replace(&mut is_reported, true) {
                terminal::notice(&format!("waiting: {problem}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the cluster is healthy and every volume is in sync.
    async fn wait_in_sync(&self) -> Result<(), CliError> {
        let began = Instant::now();
        loop {
            let status = async {
                let status = self.endpoints.connect().await?.get_status(GetStatusRequest {}).await?;
                Ok::<_, CliError>(status.into_inner())
            };
            let problem = match status.await {
                Ok(status) => crate::health::failover_risk(&status),
                Err(error) => Some(error.to_string()),
            };
            let Some(problem) = problem else { return Ok(()) };
            if began.elapsed() > RECOVERY_TIMEOUT {
                return Err(CliError::Refused(format!(
                    "the cluster did not recover in time, so the drill was stopped: {problem}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The hosts that have their last path through `node` now, but did not before. The test host may log in only when it needs a path.
fn newly_dependent(node: &str, (before, now): (&[Node], &[Node]), test_host: &str) -> Vec<String> {
    let [before, mut hosts] = [before, now].map(|nodes| {
        nodes
            .iter()
            .find(|listed| listed.name == node)
            .map(|listed| listed.last_path_hosts.clone())
            .unwrap_or_default()
    });
    hosts.retain(|host| host != test_host && !before.contains(host));
    hosts
}

/// Waits until the host has completed `PROGRESS_COMMANDS` more commands.
async fn progress(host: &Host) -> Result<(), CliError> {
    let (before, began) = (host.seen().operations, Instant::now());
    // Before the first command, there is no failover to wait for.
    let limit = if before == 0 { MAX_LOGIN } else { MAX_PAUSE };
    loop {
        let seen = host.seen();
        if seen.operations >= before + PROGRESS_COMMANDS {
            return Ok(());
        }
        if began.elapsed() > limit {
            return Err(CliError::Refused(format!(
                "the test host cannot access its volume ({}). It runs on this machine, which must be able to reach the \
                 portals of both nodes; use --portal to choose other portals",
                seen.trouble
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn shell(command: &str) -> Result<(), CliError> {
    let ran = tokio::process::Command::new("sh").arg("-c").arg(command).output().await;
    match ran {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr).into_owned();
            Err(CliError::Local(format!("{command}: {}: {}", output.status, reason.trim())))
        }
        Err(error) => Err(CliError::Local(format!("{command}: {error}"))),
    }
}

/// The number of commands that shows that the host is doing I/O.
const PROGRESS_COMMANDS: u64 = 20;
/// The timeout for a node to come back and resync.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for the host's first commands.
const MAX_LOGIN: Duration = Duration::from_secs(30);
/// The longest I/O pause before the drill is aborted.
const MAX_PAUSE: Duration = Duration::from_secs(150);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_not_stopped_while_a_host_has_not_returned_to_the_other() {
        let node = |name: &str, hosts: &[&str]| Node {
            name: name.to_owned(),
            last_path_hosts: hosts.iter().map(ToString::to_string).collect(),
            ..Node::default()
        };
        let before = [node("a", &["moved"]), node("b", &["named"])];
        let now = [node("a", &[]), node("b", &["late", "moved", "named", "test"])];
        assert_eq!(newly_dependent("b", (&before, &now), "test"), ["late", "moved"]);
        assert!(newly_dependent("a", (&before, &now), "test").is_empty());
    }
}
