//! `gemel drill`: a fire drill. Volumes are moved, nodes drained and, on request, stopped and killed, one after the other,
//! while a host works on a volume of its own; how long it had to wait is reported against what real hosts bear.
//!
//! Only what is whole is drilled: nothing begins before everything is in sync, and each step waits until it is so again.
//! Hosts of other volumes notice a drained or stopped node as a short pause. What the drill has made or taken out of service is as
//! before at the end, also when something fails or the drill is interrupted (`traces`).

mod host;
mod portals;
mod report;
mod traces;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use tonic::transport::Channel;

use self::host::Host;
use self::report::{Act, Report};
use self::traces::OutOfService;
use super::client;
use super::error::CliError;
use gemel_iscsi::initiator::ChapSecret;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    GetStatusRequest, GetVolumeRequest, Health, MoveVolumeRequest, SetMaintenanceRequest, Status, Volume,
    VolumeState,
};

/// `gemel drill`
#[derive(Debug, Args)]
pub struct DrillArguments {
    /// A node's portal, ADDRESS:PORT, once for each node; when not given, as the nodes say, or where --cluster reaches them.
    #[arg(long, value_name = "PORTAL")]
    portal: Vec<SocketAddr>,
    /// How often the drill's volume is moved.
    #[arg(long, default_value_t = 4)]
    moves: u32,
    /// Drain no nodes: the drill's own volume is moved, and nothing else touched.
    #[arg(long)]
    only_moves: bool,
    /// Command that stops a node in order; {node} stands for its name. Each node is stopped, and started again.
    #[arg(long, value_name = "COMMAND", requires = "start")]
    stop: Option<String>,
    /// Command that kills a node, as a power cut does.
    #[arg(long, value_name = "COMMAND", requires = "start")]
    kill: Option<String>,
    /// Command that starts a node again.
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// File for the report, in Markdown.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// A drill at work.
struct Drill<'a> {
    arguments: &'a DrillArguments,
    endpoints: &'a [String],
    identity: Option<&'a std::path::Path>,
    volume: String,
    /// Name and secret of its host.
    initiator: ChapSecret,
    nodes: Vec<String>,
    acts: Vec<Act>,
    /// What is to be in service again when the drill ends here.
    out_of_service: Option<OutOfService>,
}

/// Runs a drill. The report also says whether it was passed.
pub async fn run(
    arguments: &DrillArguments,
    endpoints: &[String],
    identity: Option<&std::path::Path>,
) -> Result<(Report, bool), CliError> {
    let (volume, initiator) = traces::names()?;
    let (nodes, acts, out_of_service) = (Vec::new(), Vec::new(), None);
    let mut drill = Drill { arguments, endpoints, identity, volume, initiator, nodes, acts, out_of_service };
    let status = drill.client().await?.get_status(GetStatusRequest {}).await?.into_inner();
    drill.check(&status)?;
    let portals = match &arguments.portal[..] {
        [] => portals::find(&status, endpoints, identity).await?,
        named => named.to_vec(),
    };
    let drilled = tokio::select! {
        drilled = drill.drill(portals) => drilled,
        () = traces::interruption() => Err(CliError::Refused("the drill was interrupted".to_owned())),
    };
    let (operations, wrong) = match (drilled, drill.remove_traces().await) {
        (Ok(seen), Ok(())) => seen,
        (Ok(_), Err(error)) | (Err(error), Ok(())) => return Err(error),
        (Err(error), Err(left)) => return Err(CliError::Refused(format!("{error}. Besides, {left}"))),
    };
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let report = Report { cluster: status.cluster, time, acts: drill.acts, operations, wrong };
    if let Some(file) = &arguments.report {
        let written = std::fs::write(file, report.text());
        written.map_err(|error| CliError::Local(format!("cannot write {}: {error}", file.display())))?;
    }
    let is_passed = report.is_passed();
    Ok((report, is_passed))
}

/// The report for people.
pub fn text(report: &Report) -> String {
    report.text()
}

impl Drill<'_> {
    /// A client of a node that answers: which one may change in the middle.
    async fn client(&self) -> Result<ManagementClient<Channel>, CliError> {
        client::connect(self.endpoints, self.identity).await
    }

    fn check(&mut self, status: &Status) -> Result<(), CliError> {
        if status.health() != Health::Ok {
            return Err(CliError::Refused(
                "the cluster is not whole: a drill begins when `gemel status` says that it is".to_owned(),
            ));
        }
        self.nodes = status.nodes.iter().map(|node| node.name.clone()).collect();
        if self.nodes.len() < 2 {
            return Err(CliError::Refused("a single node has nobody to hand over to".to_owned()));
        }
        if (self.arguments.stop.is_some() || self.arguments.kill.is_some()) && self.endpoints.len() < 2 {
            return Err(CliError::Usage(
                "name both nodes with --cluster A,B: the one that is asked may be the one that is stopped"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// All of it; commands that were executed, and wrong reads.
    async fn drill(&mut self, portals: Vec<SocketAddr>) -> Result<(u64, u64), CliError> {
        let target = self.make_volume().await?;
        self.wait_whole().await?;
        let host = Host::start(target, self.initiator.clone(), portals)
            .map_err(|error| CliError::Local(format!("cannot start a host: {error}")))?;
        self.settle(&host).await?;
        for _ in 0..self.arguments.moves {
            let from = self.volume().await?.primary;
            let Some(to) = self.nodes.iter().find(|node| **node != from).cloned() else { break };
            let (name, what) = (self.volume.clone(), format!("volume moved from {from} to {to}"));
            let request = MoveVolumeRequest { name, to };
            let mut client = self.client().await?;
            self.act(&host, what, async || {
                client.move_volume(request).await.map(drop).map_err(CliError::from)
            })
            .await?;
        }
        let nodes = self.nodes.clone();
        for node in nodes.iter().filter(|_| !self.arguments.only_moves) {
            self.bring_to(node).await?;
            let mut client = self.client().await?;
            let set = |on| SetMaintenanceRequest { node: node.clone(), on };
            let (drain, back) = (set(true), set(false));
            self.out_of_service = Some(OutOfService::Drained(node.clone()));
            self.act(&host, format!("node {node} drained, and taken back"), async || {
                client.set_maintenance(drain).await?;
                client.set_maintenance(back).await?;
                Ok(())
            })
            .await?;
            self.out_of_service = None;
        }
        for (command, verb) in [(&self.arguments.stop, "stopped in order"), (&self.arguments.kill, "killed")]
        {
            let (Some(command), Some(start)) = (command, &self.arguments.start) else { continue };
            for node in &nodes {
                self.bring_to(node).await?;
                let (command, start) = (command.replace("{node}", node), start.replace("{node}", node));
                self.out_of_service = Some(OutOfService::Stopped(start.clone()));
                let settling = &host;
                self.act(&host, format!("node {node} {verb}, and started again"), async || {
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

    /// Has a node serve the drill's volume, so that its loss is felt.
    async fn bring_to(&self, node: &str) -> Result<(), CliError> {
        if self.volume().await?.primary != *node {
            let request = MoveVolumeRequest { name: self.volume.clone(), to: node.to_owned() };
            self.client().await?.move_volume(request).await?;
        }
        self.wait_whole().await
    }

    /// Does something, and notes how long the host had to wait and when everything was whole again.
    async fn act(
        &mut self,
        host: &Host,
        what: String,
        act: impl AsyncFnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.settle(host).await?;
        let began = Instant::now();
        act().await?;
        self.wait_whole().await?;
        let healed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        progress(host).await?;
        let stall_ms = u64::try_from(host.take_longest().as_millis()).unwrap_or(u64::MAX);
        eprintln!("{what}: the host waited {stall_ms} ms at most");
        self.acts.push(Act { what, stall_ms, healed_ms });
        Ok(())
    }

    /// Waits until the host works, and forgets how long it waited before.
    async fn settle(&self, host: &Host) -> Result<(), CliError> {
        progress(host).await?;
        host.take_longest();
        Ok(())
    }

    async fn volume(&self) -> Result<Volume, CliError> {
        let request = GetVolumeRequest { name: self.volume.clone() };
        Ok(self.client().await?.get_volume(request).await?.into_inner())
    }

    /// Waits until every volume is on both nodes.
    async fn wait_whole(&self) -> Result<(), CliError> {
        let began = Instant::now();
        loop {
            let status = async {
                let status = self.client().await?.get_status(GetStatusRequest {}).await?;
                Ok::<_, CliError>(status.into_inner())
            };
            let is_whole = status.await.is_ok_and(|status| {
                let in_sync = |volume: &Volume| volume.state() == VolumeState::InSync;
                status.health() == Health::Ok && status.volumes.iter().all(in_sync)
            });
            if is_whole {
                return Ok(());
            }
            if began.elapsed() > LONGEST_HEALING {
                return Err(CliError::Refused(
                    "the cluster is not whole again in time: the drill ends here; `gemel status` says why"
                        .to_owned(),
                ));
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// Waits until the host has done a good deal more.
async fn progress(host: &Host) -> Result<(), CliError> {
    let (before, began) = (host.seen().operations, Instant::now());
    // Who has never been served waits for no failover.
    let limit = if before == 0 { LONGEST_LOGIN } else { LONGEST_PAUSE };
    loop {
        let seen = host.seen();
        if seen.operations >= before + ENOUGH {
            return Ok(());
        }
        if began.elapsed() > limit {
            return Err(CliError::Refused(format!(
                "the host of the drill is not served ({}). It is this machine, which has to reach the iSCSI port of both nodes; \
                 --portal names others of their portals",
                seen.trouble
            )));
        }
        tokio::time::sleep(LOOK).await;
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

/// Commands that show that the host works.
const ENOUGH: u64 = 20;
/// Longest that a node may take to come back and be brought up to date.
const LONGEST_HEALING: Duration = Duration::from_secs(600);
/// Longest that the host may take to be served for the first time.
const LONGEST_LOGIN: Duration = Duration::from_secs(30);
/// Longest that the host may be without service before the drill is given up.
const LONGEST_PAUSE: Duration = Duration::from_secs(150);
/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
