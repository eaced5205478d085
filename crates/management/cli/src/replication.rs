//! `gemel replication`: sends volumes to a remote, and recovers from there.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use tonic::Response;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::manifests::{self, ManifestOptions};
use super::prompt;
use super::recovery::{self, PromoteOptions, PruneOptions};
use super::rehearsal::{self, RehearseOptions};
use super::show::table;
use gemel_rpc::management::{
    AcceptReplicationRequest, AddReplicationRequest, ListRemotesRequest, ListReplicationsRequest,
    ListReplicationsResponse, PromoteReplicaRequest, Remote, RemoveReplicationRequest, Replication,
    ReverseReplicationRequest, RunReplicationRequest, SetReplicationRequest,
};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::{parse_duration, show_duration, show_seconds};
use gemel_service::terminal;

/// `gemel replication`
#[derive(Debug, Subcommand)]
pub enum ReplicationVerb {
    /// Replicate volumes to a remote. Several volumes form a group, with recovery points of the same instant.
    Add {
        /// The volumes.
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
        /// The remote.
        #[arg(long, value_name = "REMOTE")]
        to: String,
        /// Name of the volume there (default: the same).
        #[arg(long = "as", value_name = "NAME")]
        name: Option<String>,
        #[command(flatten)]
        schedule: Schedule,
    },
    /// List the replicated volumes, and the age of their last recovery points.
    List {
        /// Only this volume's group.
        volume: Option<String>,
    },
    /// Send a recovery point of a volume and its group now.
    Run {
        /// The volume.
        volume: String,
        /// Show the progress, and wait until the remote has the recovery point.
        #[arg(long)]
        wait: bool,
        /// Read and compare all data on both clusters, and send what differs.
        #[arg(long)]
        verify: bool,
    },
    /// Change the schedule of a volume and its group.
    Set {
        /// The volume.
        volume: String,
        #[command(flatten)]
        schedule: Schedule,
    },
    /// Suspend the schedule of a volume and its group.
    Pause {
        /// The volume.
        volume: String,
    },
    /// Resume the schedule of a volume and its group.
    Resume {
        /// The volume.
        volume: String,
    },
    /// Stop replicating a volume. The remote keeps its recovery points.
    Remove {
        /// The volume.
        volume: String,
    },
    /// Delete the replicas of volumes that their source has deleted.
    Prune(PruneOptions),
    /// Move machines to another site or back, without losing a write. Each site's administrator runs this once.
    ///
    /// It sends ahead while the machines run, says when to stop them, sends the rest, promotes, and reverses the replication.
    Switch(crate::switch::SwitchOptions),
    /// List each machine's recovery points, with the amount that changed.
    Points(recovery::PointsOptions),
    /// Test the recovery of a platform on clones, while replication continues.
    ///
    /// Reports the age of each machine's data, and what is missing. Exits with 65 if a disk is missing or too old.
    Rehearse(RehearseOptions),
    /// Print the Kubernetes PersistentVolumes and claims of promoted or rehearsed volumes.
    Manifests(ManifestOptions),
    /// Make a replica and its group writable, at their last recovery point. This ends their replication.
    ///
    /// On a source whose remote has reversed the replication, this takes the remote's data. What the volumes held is kept
    /// as snapshots.
    ///
    /// To test recovery instead, use `gemel replication rehearse` or `gemel volume clone`.
    Promote {
        /// The replica.
        #[arg(required_unless_present = "label")]
        volume: Option<String>,
        /// All machines whose disks have this label at the source. They get the names that they have there.
        #[arg(long, value_name = "KEY=VALUE", conflicts_with = "volume")]
        label: Option<String>,
        #[command(flatten)]
        options: PromoteOptions,
        /// The volume's name or the label, to confirm without a prompt.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
    },
    /// Replicate a promoted volume and its group back to the former source.
    ///
    /// No host may be logged in to the volumes there. They change only once `gemel replication accept` or `promote` is run
    /// there; until then, the data goes to a read-only copy beside each. Delete that copy to decline.
    ///
    /// `gemel replication switch` does a whole failback. To do it step by step, run `accept` there and `reverse` here. Then
    /// stop the hosts here, log them out, and send the last changes with `run --wait`. Finally, run `promote` there,
    /// `accept` here, and `reverse` there.
    Reverse {
        /// The promoted volume.
        #[arg(required_unless_present = "label")]
        volume: Option<String>,
        /// All promoted and new volumes with this label. Repeat it to send their last changes.
        #[arg(long, value_name = "KEY=VALUE", conflicts_with = "volume")]
        label: Option<String>,
        /// The remote, if the former source has been replaced by one of another name.
        #[arg(long, value_name = "REMOTE")]
        to: Option<String>,
        /// The volume's name or the label, to confirm without a prompt.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
        /// Show the progress, and wait until the remote has the first recovery point.
        #[arg(long)]
        wait: bool,
    },
    /// Make an existing volume a replica: a first copy that was imported here, a promotion that you want to undo, or a
    /// source that gives way to its promoted replica.
    ///
    /// Its contents are kept in a snapshot named `before-replication-…` until you delete that. Only what differs from them
    /// is sent.
    Accept {
        /// The volume.
        #[arg(required_unless_present = "label")]
        volume: Option<String>,
        /// All volumes with this label that are replicated with the remote.
        #[arg(long, value_name = "KEY=VALUE", conflicts_with = "volume")]
        label: Option<String>,
        /// The remote that may overwrite it.
        #[arg(long, value_name = "REMOTE")]
        from: String,
        /// The volume's name or the label, to confirm without a prompt.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
    },
}

/// When recovery points are sent.
#[derive(Debug, Args)]
pub struct Schedule {
    /// Time between recovery points, from 1m (at first 15m).
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    every: Option<u64>,
    /// Raise an alert when the last recovery point is older than this (default: twice --every).
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    objective: Option<u64>,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, verb: ReplicationVerb) -> Result<(), CliError> {
    let pause = |volume, paused| SetReplicationRequest { volume, paused: Some(paused), ..Default::default() };
    let listed = match verb {
        ReplicationVerb::Add { volumes, to: remote, name, schedule } => {
            let Schedule { every: every_seconds, objective: objective_seconds } = schedule;
            let remote_volume = name.unwrap_or_default();
            let request =
                AddReplicationRequest { volumes, remote, every_seconds, objective_seconds, remote_volume };
            client.add_replication(request).await?
        }
        ReplicationVerb::List { volume } => list(client, &volume.unwrap_or_default()).await?,
        ReplicationVerb::Run { volume, wait, verify } => {
            let started =
                client.run_replication(RunReplicationRequest { volume: volume.clone(), verify }).await?;
            if wait { wait_for_transfer(client, &volume, started).await? } else { started }
        }
        ReplicationVerb::Set {
            volume,
            schedule: Schedule { every: every_seconds, objective: objective_seconds },
        } => {
            if every_seconds.or(objective_seconds).is_none() {
                return Err(CliError::usage("specify --every or --objective"));
            }
            client
                .set_replication(SetReplicationRequest {
                    volume,
                    every_seconds,
                    objective_seconds,
                    paused: None,
                })
                .await?
        }
        ReplicationVerb::Pause { volume } => client.set_replication(pause(volume, true)).await?,
        ReplicationVerb::Resume { volume } => client.set_replication(pause(volume, false)).await?,
        ReplicationVerb::Remove { volume } => {
            client.remove_replication(RemoveReplicationRequest { volume: volume.clone() }).await?;
            return output.done_with_text("removed", &volume, &format!("{volume} is no longer replicated"));
        }
        ReplicationVerb::Prune(options) => return recovery::prune(client, output, options).await,
        ReplicationVerb::Rehearse(options) => return rehearsal::run(client, output, options).await,
        ReplicationVerb::Manifests(options) => return manifests::run(client, output, options).await,
        ReplicationVerb::Switch(options) => return crate::switch::run(client, output, options).await,
        ReplicationVerb::Points(options) => return recovery::points(client, output, options).await,
        ReplicationVerb::Promote { label, volume, options, confirm }
            if label.is_some() || options.at.is_some() =>
        {
            return recovery::promote(
                client,
                output,
                [label, volume].map(Option::unwrap_or_default),
                options,
                confirm,
            )
            .await;
        }
        ReplicationVerb::Reverse { label: Some(label), to, confirm, wait, .. } => {
            recovery::reverse(client, label, to, confirm, wait).await?
        }
        ReplicationVerb::Accept { label: Some(label), from, confirm, .. } => {
            recovery::accept(client, label, from, confirm).await?
        }
        ReplicationVerb::Promote { volume, options, confirm, .. } => {
            promote(client, &volume.unwrap_or_default(), options.partial, confirm).await?
        }
        ReplicationVerb::Reverse { volume, to, confirm, wait, .. } => {
            let volume = volume.unwrap_or_default();
            let started = reverse(client, &volume, to, confirm).await?;
            if wait { wait_for_transfer(client, &volume, started).await? } else { started }
        }
        ReplicationVerb::Accept { volume, from: remote, confirm, .. } => {
            let volume = volume.unwrap_or_default();
            let warning = || {
                format!(
                    "Volume {volume} becomes read-only, and {remote} overwrites it. It is kept as a snapshot."
                )
            };
            prompt::confirm_at_terminal(client, &volume, confirm, warning)?;
            client.accept_replication(AcceptReplicationRequest { volume, remote }).await?
        }
    };
    output.list(&listed.get_ref().replications, replications)
}

pub(super) type Listed = Response<ListReplicationsResponse>;

pub(super) async fn list(client: &mut Client, volume: &str) -> Result<Listed, CliError> {
    Ok(client.list_replications(ListReplicationsRequest { volume: volume.to_owned() }).await?)
}

async fn promote(
    client: &mut Client,
    volume: &str,
    partial: bool,
    confirm: Option<String>,
) -> Result<Listed, CliError> {
    let before = list(client, volume).await?.into_inner().replications;
    let effect = match before.iter().any(|replication| replication.role == "source") {
        true => {
            "These volumes get the data that the remote has sent back. What they hold is kept as snapshots."
        }
        false => {
            "These volumes become writable, and stop following their source. Make sure that no host uses it."
        }
    };
    prompt::confirm_by_name(client, volume, confirm, || format!("{}{effect}", replications(&before)))?;
    let mut listed =
        client.promote_replica(PromoteReplicaRequest { volume: volume.to_owned(), partial }).await?;
    let mut watch = StallDetector::default();
    while let Some(slow) =
        listed.get_ref().replications.iter().find(|replication| replication.role == "promoting")
    {
        watch.check(slow, true)?;
        tokio::time::sleep(POLL_INTERVAL).await;
        listed = list(client, volume).await?;
    }
    for own in before.iter().filter(|replication| replication.role == "replica") {
        if let Some(unix_ms) = own.last_point_ms {
            terminal::notice(&format!("{} has the source's state of {}", own.volume, show_seconds(unix_ms)));
        }
    }
    // The name of a recovery point ends with the number of its cut.
    let cuts: Vec<_> = before
        .iter()
        .filter_map(|replication| replication.snapshot.strip_prefix("received-")?.rsplit('-').next())
        .collect();
    if cuts.windows(2).any(|pair| pair[0] != pair[1]) {
        terminal::notice(
            "warning: these volumes are not of one instant, and may be inconsistent with each other",
        );
    }
    warn_of_living_source(client, |remote| before.iter().any(|replication| replication.remote == remote))
        .await?;
    Ok(listed)
}

pub(super) async fn warn_of_living_source(
    client: &mut Client,
    is_source: impl Fn(&str) -> bool,
) -> Result<(), CliError> {
    let remotes = client.list_remotes(ListRemotesRequest {}).await?.into_inner().remotes;
    for Remote { name, .. } in remotes.iter().filter(|remote| remote.connected && is_source(&remote.name)) {
        terminal::notice(&format!(
            "warning: the source, {name}, is still running; hosts must not use both copies"
        ));
    }
    Ok(())
}

async fn reverse(
    client: &mut Client,
    volume: &str,
    to: Option<String>,
    confirm: Option<String>,
) -> Result<Listed, CliError> {
    let warning = || {
        format!(
            "The remote's copy of {volume} is overwritten once its administrator agrees. It is kept as a snapshot."
        )
    };
    prompt::confirm_at_terminal(client, volume, confirm, warning)?;
    let request = ReverseReplicationRequest { volume: volume.to_owned(), remote: to.unwrap_or_default() };
    let before = list(client, volume).await.map(|listed| listed.into_inner().replications);
    let started = client.reverse_replication(request).await?;
    let is_reversed = |replication: &Replication| {
        started.get_ref().replications.iter().any(|now| now.volume == replication.volume)
    };
    for own in before
        .iter()
        .flatten()
        .filter(|replication| replication.role == "promoted" && !is_reversed(replication))
    {
        terminal::notice(&format!(
            "warning: {} is left out, because the remote no longer replicates it",
            own.volume
        ));
    }
    Ok(started)
}

/// Waits for the transfer that a call has requested.
async fn wait_for_transfer(
    client: &mut Client,
    volume: &str,
    mut listed: Listed,
) -> Result<Listed, CliError> {
    let own = |listed: &Listed| {
        listed.get_ref().replications.iter().find(|replication| replication.volume == volume).cloned()
    };
    let Replication { requests, paused: was_paused, .. } = own(&listed).unwrap_or_default();
    let (mut bar, mut watch) = (crate::job::Bar::default(), StallDetector::default());
    loop {
        let now = own(&listed).unwrap_or_default();
        if now.role != "source" || now.paused && !was_paused {
            return Err(CliError::Refused(format!("the replication of {volume} was paused or reversed")));
        }
        if now.completed_requests >= requests {
            return Ok(listed);
        }
        let group = &listed.get_ref().replications;
        let is_cut = |replication: &&Replication| {
            replication.volume == volume
                || !replication.problem_text.as_ref().is_some_and(|text| LEFT_OUT.contains(&text.id.as_str()))
        };
        let failed = group.iter().filter(is_cut).find(|replication| {
            !replication.problem.is_empty() && replication.failed_requests >= replication.requests
        });
        watch.check(failed.unwrap_or(&now), failed.is_some())?;
        let sent = group.iter().find(|replication| replication.transfer.is_some()).unwrap_or(&now);
        bar.follow(client, format!("replication:{}", sent.volume)).await?;
        listed = list(client, volume).await?;
    }
}

/// Waits out a broken link or a failover, but not a refusal.
#[derive(Default)]
pub(super) struct StallDetector(Option<Instant>);

impl StallDetector {
    pub(super) fn check(&mut self, own: &Replication, is_current: bool) -> Result<(), CliError> {
        if own.problem.is_empty() || !is_current {
            self.0 = None;
            return Ok(());
        }
        let is_refused = ["failed", "diverged"].contains(&own.state.as_str());
        if self.0.is_none() && !is_refused {
            terminal::notice(&format!("waiting: {}", own.problem));
        }
        match is_refused || self.0.get_or_insert_with(Instant::now).elapsed() > PROBLEM_TIMEOUT {
            true => Err(CliError::Refused(format!("{}. The node keeps trying", own.problem))),
            false => Ok(()),
        }
    }
}

/// The table of `gemel replication list` and `gemel status`.
pub fn replications(all: &[Replication]) -> String {
    let rows = all.iter().map(|replication| {
        let group: Vec<_> = replication
            .group
            .iter()
            .filter(|member| **member != replication.volume)
            .map(String::as_str)
            .collect();
        vec![
            replication.volume.clone(),
            replication.role.clone(),
            format!("{}:{}", replication.remote, replication.remote_volume),
            state(replication),
            replication.age_seconds.map_or_else(|| "-".to_owned(), show_duration),
            show_duration(replication.objective_seconds),
            show_duration(replication.every_seconds),
            group.join(", "),
        ]
    });
    let problems = all.iter().filter(|replication| !replication.problem.is_empty());
    table(&["VOLUME", "ROLE", "REMOTE", "STATE", "AGE", "OBJECTIVE", "EVERY", "WITH"], rows)
        + &problems
            .map(|replication| format!("  {}: {}\n", replication.volume, replication.problem))
            .collect::<String>()
}

/// One line for `gemel volume show`.
pub fn summary(own: &Replication) -> String {
    let last = own.last_point_ms.map_or_else(|| "none".to_owned(), show_seconds);
    format!(
        "{} with {}:{}, {}; last recovery point {last}",
        own.role,
        own.remote,
        own.remote_volume,
        state(own)
    )
}

fn state(own: &Replication) -> String {
    let Some(transfer) = own.transfer else { return own.state.clone() };
    let rate = show_size(transfer.wire_bytes * 1000 / transfer.elapsed_ms.max(1000));
    format!("{} {} %, {rate}/s", own.state, transfer.percent)
}

fn seconds(text: &str) -> Result<u64, String> {
    parse_duration(text).map(|duration| duration.as_secs()).map_err(|error| error.to_string())
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(60);
/// The problems of a member that is not part of its group's transfers.
const LEFT_OUT: [&str; 4] = [
    "migration-not-finished",
    "migration-left-errors",
    "migration-left-errors-in-clone",
    "replication-claim-deleted",
];
