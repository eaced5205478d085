//! `gemel replication promote`, `reverse` and `accept` with `--label`: all machines of a platform at once. Also `prune`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::prompt;
use super::replication::{Listed, StallDetector, list, warn_of_living_source};
use super::show::table;
use gemel_rpc::management::{
    AcceptByLabelRequest, GetRecoveryPlanRequest, OrphanedReplica, PromoteByLabelRequest,
    PruneReplicasRequest, RecoveryDisk, RecoveryPlan, Replication, ReverseByLabelRequest,
};
use gemel_rpc::time::{parse_duration, show_duration, show_seconds};

#[derive(Debug, Args)]
pub struct PromoteOptions {
    /// Change nothing. With --label: show each machine's disks, the age of their data, and what is missing.
    #[arg(long)]
    dry_run: bool,
    /// Promote what is there, although disks are missing, or have received nothing since they became replicas.
    #[arg(long)]
    pub(super) partial: bool,
    /// With --label: only the volumes of this remote.
    #[arg(long, value_name = "REMOTE", conflicts_with = "volume")]
    from: Option<String>,
    /// With --label: also the disks that the source has deleted, or stopped replicating, within this time.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "volume")]
    deleted_within: Option<Duration>,
    /// With --label: use the names and labels that the disks had this long ago, such as before an attack.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "volume")]
    labels_age: Option<Duration>,
    /// Use the data, names and labels of this time, such as before an attack: a time with its zone (2027-01-31T14:03:05+01:00) or an age (3days).
    #[arg(long, value_name = "TIME", value_parser = crate::snapshot::point_in_time, conflicts_with = "labels_age")]
    pub(super) at: Option<std::time::SystemTime>,
}

#[derive(Debug, Args)]
pub struct PointsOptions {
    /// The machines whose disks have this label at the source.
    #[arg(long, value_name = "KEY=VALUE")]
    label: String,
    /// Only the volumes of this remote.
    #[arg(long, value_name = "REMOTE")]
    from: Option<String>,
    /// Choose the machines by their labels of this time, if an intruder has changed those.
    #[arg(long, value_name = "TIME", value_parser = crate::snapshot::point_in_time)]
    at: Option<std::time::SystemTime>,
}

#[derive(Debug, Args)]
pub struct PruneOptions {
    /// The source.
    remote: String,
    /// Only if the volume was deleted at least this long ago (default: the remote's retention).
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    older_than: Option<Duration>,
    /// Only list the replicas.
    #[arg(long)]
    dry_run: bool,
    /// The remote's name, to confirm without a prompt.
    #[arg(long, value_name = "REMOTE")]
    confirm: Option<String>,
}

pub(super) async fn promote(
    client: &mut Client,
    output: Output,
    [label, volume]: [String; 2],
    PromoteOptions { dry_run, partial, from, deleted_within, labels_age, at }: PromoteOptions,
    confirm: Option<String>,
) -> Result<(), CliError> {
    let (remote, deleted_within_seconds) =
        (from.unwrap_or_default(), deleted_within.map(|time| time.as_secs()));
    let labels_age_seconds = labels_age.map(|time| time.as_secs());
    let at_ms = at.map(gemel_service::unix_ms);
    let wanted = GetRecoveryPlanRequest {
        at_ms,
        volume: volume.clone(),
        label: label.clone(),
        remote: remote.clone(),
        deleted_within_seconds,
        labels_age_seconds,
    };
    let planned = client.get_recovery_plan(wanted).await?.into_inner();
    let confirmed = format!("{label}{volume}");
    let request = PromoteByLabelRequest {
        label,
        remote,
        deleted_within_seconds,
        partial,
        labels_age_seconds,
        at_ms,
        volume,
    };
    if dry_run {
        output.one(&planned, show)?;
        return crate::impact::check(client.promote_by_label(request).await);
    }
    if planned.missing_disks > 0 && !partial {
        output.one(&planned, show)?;
        return Err(CliError::refused(
            "disks are missing, so nothing was promoted. Rename any volume that is in the way, or promote the rest with --partial",
        ));
    }
    prompt::confirm_by_name(client, &confirmed, confirm, || {
        format!(
            "{}The ready disks become writable. Make sure that no host uses their source.",
            show(&planned)
        )
    })?;
    let mut plan = client.promote_by_label(request).await?.into_inner();
    let disks = plan.machines.iter_mut().flat_map(|machine| &mut machine.disks);
    let (mut slow, mut watch) =
        (Vec::from_iter(disks.filter(|disk| disk.state == "promoting")), StallDetector::default());
    while !slow.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut running = list(client, "").await?.into_inner().replications;
        running.retain(|replication| {
            replication.role == "promoting" && slow.iter().any(|disk| disk.volume == replication.volume)
        });
        match running.iter().min_by_key(|replication| replication.problem.len()) {
            Some(own) => watch.check(own, true)?,
            None => slow.drain(..).for_each(|disk| disk.state = "promoted".to_owned()),
        }
    }
    warn_of_living_source(client, |remote| plan.machines.iter().any(|machine| machine.remote == remote))
        .await?;
    output.one(&plan, show)
}

pub(super) async fn points(
    client: &mut Client,
    output: Output,
    PointsOptions { label, from, at }: PointsOptions,
) -> Result<(), CliError> {
    let request = gemel_rpc::management::GetRecoveryTimelineRequest {
        label,
        remote: from.unwrap_or_default(),
        at_ms: at.map(gemel_service::unix_ms),
    };
    let (mut fewest, mut counted_at) = (usize::MAX, std::time::Instant::now());
    let machines = loop {
        let machines = client.get_recovery_timeline(request.clone()).await?.into_inner().machines;
        let left = machines
            .iter()
            .flat_map(|machine| &machine.points)
            .filter(|point| point.changed_bytes.is_none())
            .count();
        if left == 0 || counted_at.elapsed() > COUNT_TIMEOUT {
            break machines;
        }
        if left < fewest {
            (fewest, counted_at) = (left, std::time::Instant::now());
            gemel_service::terminal::notice(&format!("counting the changes of {left} recovery points"));
        }
        tokio::time::sleep(POLL_INTERVAL * 4).await;
    };
    output.list(&machines, |machines| {
        let rows = machines.iter().flat_map(|machine| {
            let most =
                machine.points.iter().skip(1).filter_map(|point| point.changed_bytes).fold(1, u64::max);
            machine.points.iter().enumerate().map(move |(index, point)| {
                let bar = if index == 0 {
                    "(all data)".to_owned()
                } else {
                    "#".repeat((point.changed_bytes.unwrap_or(0) * 30 / most) as usize)
                };
                vec![
                    format!("{}:{}", machine.remote, machine.name),
                    show_seconds(point.arrived_ms),
                    point.changed_bytes.map_or("?".to_owned(), gemel_rpc::size::show),
                    bar,
                ]
            })
        });
        table(&["MACHINE", "ARRIVED", "CHANGED", ""], rows)
    })
}

pub(super) async fn reverse(
    client: &mut Client,
    label: String,
    to: Option<String>,
    confirm: Option<String>,
    wait: bool,
) -> Result<Listed, CliError> {
    prompt::confirm_at_terminal(client, &label, confirm, || {
        "The remote's copies are overwritten once its administrator agrees. They are kept as snapshots."
            .to_owned()
    })?;
    let started =
        client.reverse_by_label(ReverseByLabelRequest { label, remote: to.unwrap_or_default() }).await?;
    if wait { wait_for_transfers(client, &started.get_ref().replications).await } else { Ok(started) }
}

pub(super) async fn accept(
    client: &mut Client,
    label: String,
    remote: String,
    confirm: Option<String>,
) -> Result<Listed, CliError> {
    prompt::confirm_at_terminal(client, &label, confirm, || {
        format!(
            "The volumes with {label} become read-only, and {remote} overwrites them. They are kept as snapshots."
        )
    })?;
    Ok(client.accept_by_label(AcceptByLabelRequest { label, remote }).await?)
}

pub(super) async fn prune(
    client: &mut Client,
    output: Output,
    options: PruneOptions,
) -> Result<(), CliError> {
    let PruneOptions { remote, older_than, dry_run, confirm } = options;
    let older_than_seconds = older_than.map(|time| time.as_secs());
    let request = |dry_run| PruneReplicasRequest { name: remote.clone(), older_than_seconds, dry_run };
    let mut replicas = client.prune_replicas(request(true)).await?.into_inner().replicas;
    if !dry_run && replicas.iter().any(|replica| replica.state == "due") {
        prompt::confirm_typed(client, "remote's name", &remote, confirm, || {
            format!("{}The replicas of {remote} that are due are deleted.", show_orphans(&replicas))
        })?;
        replicas = client.prune_replicas(request(false)).await?.into_inner().replicas;
    }
    output.list(&replicas, show_orphans)?;
    if replicas.iter().any(|replica| replica.state == "refused") {
        return Err(CliError::refused("some replicas could not be deleted"));
    }
    Ok(())
}

fn show_orphans(replicas: &[OrphanedReplica]) -> String {
    let rows = replicas.iter().map(|replica| {
        vec![
            replica.volume.clone(),
            show_seconds(replica.orphaned_ms),
            replica.state.clone(),
            replica.problem.clone(),
        ]
    });
    table(&["REPLICA", "SOURCE DELETED", "STATE", "PROBLEM"], rows)
}

async fn wait_for_transfers(client: &mut Client, started: &[Replication]) -> Result<Listed, CliError> {
    let requests: BTreeMap<_, _> =
        started.iter().map(|replication| (&replication.volume, replication.requests)).collect();
    let (mut watch, mut bar) = (StallDetector::default(), crate::job::Bar::default());
    loop {
        let mut listed = list(client, "").await?;
        listed.get_mut().replications.retain(|replication| requests.contains_key(&replication.volume));
        let all = &listed.get_ref().replications;
        if all.len() < requests.len()
            || all.iter().any(|replication| replication.role != "source" || replication.paused)
        {
            return Err(CliError::refused(
                "a volume was deleted, renamed, paused or reversed meanwhile: repeat the command",
            ));
        }
        let left = Vec::from_iter(
            all.iter().filter(|replication| replication.completed_requests < requests[&replication.volume]),
        );
        let Some(first) = left.first() else { return Ok(listed) };
        let failed = left.iter().find(|replication| {
            !replication.problem.is_empty() && replication.failed_requests >= replication.requests
        });
        watch.check(failed.unwrap_or(first), failed.is_some())?;
        let sent = left.iter().find(|replication| replication.transfer.is_some()).unwrap_or(first);
        bar.follow(client, format!("replication:{}", sent.volume)).await?;
    }
}

fn show(plan: &RecoveryPlan) -> String {
    if plan.machines.is_empty() {
        return format!("No replica has the label {} at its source.\n", plan.label);
    }
    let rows = plan.machines.iter().flat_map(|machine| {
        machine.disks.iter().map(move |disk| {
            let is_used = ["ready", "promoting", "promoted"].contains(&disk.state.as_str());
            vec![
                format!("{}:{}", machine.remote, machine.name),
                disk.name.clone(),
                disk.state.clone(),
                machine.point_ms.filter(|_| is_used).map(show_seconds).unwrap_or_default(),
                machine.age_seconds.filter(|_| is_used).map(show_duration).unwrap_or_default(),
                if disk.volume == disk.name { String::new() } else { disk.volume.clone() },
                disk.description.clone(),
            ]
        })
    });
    let missing = plan
        .machines
        .iter()
        .flat_map(|machine| &machine.disks)
        .filter(|disk| disk.missing || disk.state == "stopped");
    table(&["MACHINE", "DISK", "STATE", "POINT", "AGE", "NAME HERE", "DESCRIPTION"], rows)
        + &missing.map(|disk| format!("  {}: {}\n", disk.name, reason(disk))).collect::<String>()
        + &mappings(plan)
}

/// The commands that give the hosts here what they have at the source.
fn mappings(plan: &RecoveryPlan) -> String {
    let mut text = String::new();
    let disks = plan.machines.iter().flat_map(|machine| &machine.disks);
    for disk in disks.filter(|disk| ["ready", "promoting", "promoted"].contains(&disk.state.as_str())) {
        for mapping in &disk.mappings {
            let lun = mapping.lun.map(|lun| format!(" --lun {lun}")).unwrap_or_default();
            let mode = if mapping.read_only { " --read-only" } else { "" };
            text += &format!("  gemel access allow {} {}{lun}{mode}\n", disk.name, mapping.initiator);
        }
    }
    if text.is_empty() { text } else { format!("To map the promoted disks as at the source:\n{text}") }
}

pub(super) fn reason(disk: &RecoveryDisk) -> &str {
    match disk.state.as_str() {
        "no-point" => "no recovery point has arrived",
        "other-point" => "its recovery point is of another instant than the rest of the machine",
        "name-taken" => "another volume has this name",
        "blocked" => "another disk of the machine cannot have its name",
        "not-sent" => "nothing has arrived since it became a replica; --partial makes it writable as it was",
        "not-cloned" => "it became ready after the rehearsal began, or its clone was deleted",
        "deleted" => "the source has deleted it",
        "stopped" => {
            "the source has stopped replicating it, so only a promotion with --deleted-within takes it"
        }
        "replaced" => "a newer disk has its name",
        other => other,
    }
}

const COUNT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
