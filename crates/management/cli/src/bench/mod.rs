//! `gemel bench`: runs a set of loads on a volume, and reports what limits each.
//!
//! It writes only to a volume that it has created. It logs in under a name of its own, and removes that name's access
//! and secret, and its volume, at the end, even after a failure or an interruption.

mod cases;
mod diagnosis;
mod figures;
mod generator;
mod report;
mod volume;

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;

use self::cases::Case;
use self::diagnosis::{Observation, diagnose};
use self::figures::NodeFigures;
use self::report::CaseResult;
pub use self::report::Report;
use super::args::size;
use super::error::CliError;
use super::portals;
use super::test_host::{self, Protocol};
use crate::client::{Client, Endpoints};
use gemel_load::{ChapCredential, Endpoint};
use gemel_rpc::management::{
    GetPerformanceRequest, GetStatusRequest, GetVolumeRequest, Health, Performance, Status, Volume,
    VolumeState,
};
use gemel_service::terminal;

/// `gemel bench`
#[derive(Debug, Args)]
pub struct BenchArguments {
    /// Existing volume to read (default: a temporary volume, which is also written).
    #[arg(conflicts_with_all = ["size", "local", "primary", "protocol"])]
    volume: Option<String>,
    /// Size of the temporary volume; at most half of the pool's free space.
    #[arg(long, default_value = "1G", value_parser = size)]
    size: u64,
    /// Do not mirror the temporary volume.
    #[arg(long)]
    local: bool,
    /// Node that serves the temporary volume.
    #[arg(long, value_name = "NODE")]
    primary: Option<String>,
    /// Duration of each case, in seconds.
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
    /// Protocol of the temporary volume.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    protocol: Protocol,
    /// Portal, as ADDRESS:PORT (default: a portal of the node that serves the volume).
    #[arg(long, value_name = "PORTAL")]
    portal: Option<SocketAddr>,
}

/// A running benchmark.
struct Bench<'a> {
    arguments: &'a BenchArguments,
    endpoints: Endpoints<'a>,
    client: Client,
    volume: String,
    protocol: Protocol,
    /// The load generator's name and secret.
    initiator: ChapCredential,
}

/// Runs the benchmark.
pub async fn run(arguments: &BenchArguments, endpoints: Endpoints<'_>) -> Result<Report, CliError> {
    let mut client = endpoints.connect().await?;
    let protocol = match arguments.volume.clone() {
        Some(name)
            if client.get_volume(GetVolumeRequest { name: name.clone() }).await?.get_ref().protocol
                == "nvme" =>
        {
            Protocol::Nvme
        }
        _ => arguments.protocol,
    };
    let (temporary, initiator) = test_host::names("bench", protocol)?;
    let volume = arguments.volume.clone().unwrap_or(temporary);
    let mut bench = Bench { arguments, endpoints, client, volume, protocol, initiator };
    let status = bench.client.get_status(GetStatusRequest {}).await?.into_inner();
    bench.check(&status).await?;
    let measured =
        test_host::unless_interrupted("the benchmark was interrupted", bench.measure(&status)).await;
    test_host::with_clean_up(measured, bench.clean_up().await)
}

impl Bench<'_> {
    /// Whether the volume is the benchmark's own.
    fn is_temporary(&self) -> bool {
        self.arguments.volume.is_none()
    }

    async fn measure(&mut self, status: &Status) -> Result<Report, CliError> {
        let (volume, target) = self.prepare(status).await?;
        let endpoint = Endpoint {
            initiator_name: self.initiator.name.clone(),
            chap: Some(self.initiator.clone()),
            ..Endpoint::new(self.portal(status, &volume).await?, &target)
        };
        generator::wait_for_access(&endpoint).await?;
        if self.is_temporary() {
            terminal::notice(&format!("filling the temporary volume {}", volume.name));
            generator::fill(&endpoint).await?;
        }
        let is_mirrored = volume.mirrored();
        let replica = status.nodes.iter().map(|node| node.name.as_str()).find(|node| *node != volume.primary);
        let replica = replica.filter(|_| is_mirrored && volume.state() == VolumeState::InSync);
        let (cases, mut results) = (cases::select(self.is_temporary(), volume.size_bytes), Vec::new());
        for (number, case) in (1..).zip(&cases) {
            terminal::notice(&format!("case {number} of {}: {}", cases.len(), case.title));
            results.push(self.run_case(case, &endpoint, &volume, replica).await?);
        }
        let mut notes = Vec::new();
        if status.health() != Health::Ok {
            notes.push(
                "The cluster is not healthy, which can change the results; see `gemel status`.".to_owned(),
            );
        }
        if self.volume().await?.epoch != volume.epoch {
            notes.push("The volume's primary or mirroring changed during the run; repeat it.".to_owned());
        }
        notes.extend(report::unwritten_note(&results));
        Ok(Report {
            cluster: status.cluster.clone(),
            time: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            volume: volume.name,
            size_bytes: volume.size_bytes,
            temporary: self.is_temporary(),
            mirrored: is_mirrored,
            node: volume.primary,
            portal: endpoint.address.to_string(),
            cases: results,
            notes,
        })
    }

    async fn portal(&self, status: &Status, volume: &Volume) -> Result<SocketAddr, CliError> {
        if let Some(portal) = self.arguments.portal {
            return Ok(portal);
        }
        let primary: Vec<_> =
            status.nodes.iter().filter(|node| node.name == volume.primary).cloned().collect();
        let found = portals::find(&primary, self.protocol, self.endpoints).await?.pop();
        found.ok_or_else(|| {
            CliError::Usage(format!("no portal of node {} is known: use --portal", volume.primary))
        })
    }

    /// Runs one case between two readings of the nodes' counters.
    async fn run_case(
        &mut self,
        case: &Case,
        endpoint: &Endpoint,
        volume: &Volume,
        replica: Option<&str>,
    ) -> Result<CaseResult, CliError> {
        let nodes = [Some(volume.primary.as_str()), replica.filter(|_| case.writes())];
        let before = futures::join!(self.counters(nodes[0]), self.counters(nodes[1]));
        let run = generator::run(endpoint, case.workload, self.arguments.seconds).await?;
        let after = futures::join!(self.counters(nodes[0]), self.counters(nodes[1]));
        let [primary, replica] = [before.0.zip(after.0), before.1.zip(after.1)].map(|readings| {
            let ((began, before), (ended, after)) = readings?;
            NodeFigures::between(&before, &after, ended - began)
        });
        let observation = Observation {
            workload: case.workload,
            iops: run.measurement.per_second(),
            latency_us: run.measurement.mean_latency().as_secs_f64() * 1e6,
            generator_busy: run.busy,
            // Only a local address can be bound. Nothing is sent.
            is_on_node: UdpSocket::bind((endpoint.address.ip(), 0)).is_ok(),
            iops_limit: volume.iops_limit,
            bytes_per_second_limit: volume.bytes_per_second_limit,
            primary,
            replica,
        };
        let written_percent = match (self.is_temporary(), case.workload.random) {
            (true, _) => 100,
            (false, true) => self.written_percent(volume.size_bytes).await?,
            (false, false) => self.written_percent(volume.size_bytes.min(run.measurement.bytes)).await?,
        };
        let diagnosis = diagnose(&observation);
        Ok(CaseResult::new(case, &run.measurement, written_percent, diagnosis, observation))
    }

    /// A node's counters and when they were read. `None` if it does not respond.
    async fn counters(&self, node: Option<&str>) -> Option<(Instant, Performance)> {
        let request = GetPerformanceRequest { node: node?.to_owned(), volume: self.volume.clone() };
        let mut client = self.client.clone();
        let response =
            tokio::time::timeout(COUNTERS_TIMEOUT, client.get_performance(request)).await.ok()?.ok()?;
        Some((Instant::now(), response.into_inner()))
    }
}

/// Parses the duration of a case.
fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or_else(|| "use a number from 0.1 to 3600".to_owned())
}

const COUNTERS_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::Arguments;

    #[test]
    fn options_for_a_temporary_volume_and_invalid_durations_are_rejected() {
        let is_valid =
            |words: &str| Arguments::try_parse_from(format!("gemel bench {words}").split(' ')).is_ok();
        assert!(is_valid("data --seconds 0.5") && is_valid("--size 2G --local --primary b"));
        for words in ["data --size 1G", "data --local", "data --primary a", "--seconds 0", "--seconds nan"] {
            assert!(!is_valid(words), "{words}");
        }
    }
}
