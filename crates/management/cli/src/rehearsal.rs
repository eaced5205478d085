//! `gemel replication rehearse`: the recovery of a platform on clones, and its report.

use std::time::Duration;

use clap::Args;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::prompt;
use super::recovery::reason;
use super::show::table;
use gemel_rpc::management::{EndRehearsalRequest, RecoveryMachine, Rehearsal, StartRehearsalRequest};
use gemel_rpc::time::{parse_duration, show_duration, show_seconds};

#[derive(Debug, Args)]
pub struct RehearseOptions {
    /// All machines whose disks have this label at the source.
    #[arg(long, value_name = "KEY=VALUE")]
    label: String,
    /// Only the volumes of this remote.
    #[arg(long, value_name = "REMOTE", conflicts_with = "end")]
    from: Option<String>,
    /// Fail if a machine's data is older than this (default: the objective of its replication).
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "end")]
    max_age: Option<Duration>,
    /// Use the data, names and labels of this time: a time with its zone (2027-01-31T14:03:05+01:00) or an age (3days).
    #[arg(long, value_name = "TIME", value_parser = crate::snapshot::point_in_time, conflicts_with = "end")]
    at: Option<std::time::SystemTime>,
    /// Rehearse at this interval from now on, and raise an alert unless that passes; off removes the schedule.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_duration(if text == "off" { "0s" } else { text }), conflicts_with_all = ["end", "at"])]
    every: Option<Duration>,
    /// Delete the clones permanently.
    #[arg(long)]
    end: bool,
    /// With --end: even if hosts are logged in to them.
    #[arg(long, requires = "end")]
    force: bool,
}

pub(super) async fn run(
    client: &mut Client,
    output: Output,
    options: RehearseOptions,
) -> Result<(), CliError> {
    let RehearseOptions { label, from, max_age, at, every, end, force } = options;
    if end {
        prompt::confirm_at_terminal(client, &label, None, || {
            "The clones of the rehearsal are deleted permanently, with all that was written to them."
                .to_owned()
        })?;
        let ended = client.end_rehearsal(EndRehearsalRequest { label, force }).await?.into_inner();
        return output.one(&ended, |ended| match ended.deleted_clones {
            0 => format!("There is no rehearsal of {}.\n", ended.label),
            count => format!("The rehearsal of {} has ended. Clones deleted: {count}.\n", ended.label),
        });
    }
    let (remote, max_age_seconds) = (from.unwrap_or_default(), max_age.map(|age| age.as_secs()));
    if let Some(every) = every {
        let request = gemel_rpc::management::ScheduleRehearsalRequest {
            label,
            remote,
            every_seconds: every.as_secs(),
            max_age_seconds,
        };
        return output.one(client.schedule_rehearsal(request).await?.get_ref(), |rehearsal| match rehearsal
            .every_seconds
        {
            0 => format!("{} is no longer rehearsed on a schedule.\n", rehearsal.label),
            seconds => format!(
                "{} is rehearsed now, and then every {}. The results are in the event log.\n",
                rehearsal.label,
                show_duration(seconds)
            ),
        });
    }
    let at_ms = at.map(gemel_service::unix_ms);
    let report = client
        .start_rehearsal(StartRehearsalRequest { label, remote, max_age_seconds, at_ms })
        .await?
        .into_inner();
    output.one(&report, show)?;
    if report.passed {
        return Ok(());
    }
    Err(CliError::refused(
        "the rehearsal has failed. Fix what the report names, end it with --end, and start another",
    ))
}

fn show(report: &Rehearsal) -> String {
    let Rehearsal { label, cluster, machines, missing_disks, late_machines, .. } = report;
    let started = report.started_ms.map_or_else(|| "no disk could be cloned".to_owned(), show_seconds);
    let verdict = if report.passed { "passed" } else { "FAILED" };
    let complete = machines.iter().filter(|machine| result(machine) == "ok").count();
    let rows = machines.iter().map(|machine| {
        let cloned = machine.disks.iter().filter(|disk| disk.state == "cloned").count();
        vec![
            format!("{}:{}", machine.remote, machine.name),
            result(machine).to_owned(),
            format!("{cloned}/{}", cloned + machine.disks.iter().filter(|disk| disk.missing).count()),
            machine.point_ms.map(show_seconds).unwrap_or_default(),
            machine.age_seconds.map(show_duration).unwrap_or_default(),
            machine.objective_seconds.map(show_duration).unwrap_or_default(),
            machine.disks.first().map(|disk| disk.description.clone()).unwrap_or_default(),
        ]
    });
    let listed = table(&["MACHINE", "RESULT", "DISKS", "DATA OF", "AGE", "OBJECTIVE", "DESCRIPTION"], rows);
    let absent = machines.iter().flat_map(|machine| &machine.disks).filter(|disk| disk.state != "cloned");
    let notes = String::from_iter(absent.map(|disk| {
        format!("{} {}: {}\n", if disk.missing { "Missing:" } else { "Left out:" }, disk.name, reason(disk))
    }));
    let notes =
        report.problems.iter().fold(notes, |notes, problem| format!("{notes}Problem: {}\n", problem.message));
    let time = report.at_ms.map(|ms| format!(" as of {}", show_seconds(ms))).unwrap_or_default();
    format!(
        "Recovery rehearsal of {label}{time} on cluster {cluster}\nStarted: {started}\n\
         Result:  {verdict} (machines ok: {complete}, too old: {late_machines}; disks missing: {missing_disks})\n\n{listed}{notes}"
    )
}

fn result(machine: &RecoveryMachine) -> &'static str {
    match machine.point_ms {
        _ if machine.disks.iter().any(|disk| disk.missing) => "incomplete",
        None => "left out",
        Some(_) if machine.late => "too old",
        Some(_) => "ok",
    }
}
