//! `--dry-run` and `--accept-loss` for every command, and `gemel status --if`.

use std::fmt::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::args::{Noun, VolumeVerb};
use super::client::Client;
use super::cluster::args::ClusterVerb;
use super::commands::Output;
use super::error::CliError;
use gemel_model::impact::Verdict;
use gemel_rpc::intent;
use gemel_rpc::management::{GetImpactRequest, Impact};
use gemel_service::terminal;

/// Prints the plan with which a command or one of its steps has ended, if any.
pub(crate) fn print_plan<T>(output: Output, result: Result<T, CliError>) -> Result<T, CliError> {
    let Err(CliError::Planned(Some(plan))) = result else { return result };
    output.one(&*plan, plan_text).and(Err(CliError::Planned(None)))
}

/// Ends the dry run of a command that has printed a plan of its own. The plan of its call goes to the error stream.
pub(crate) fn check<T>(answered: Result<T, tonic::Status>) -> Result<(), CliError> {
    let plan = intent::plan_of(answered)?;
    if plan.verdict != Verdict::GoesAhead.name() {
        plan_text(&plan).lines().for_each(terminal::notice);
    }
    Ok(())
}

/// Whether a command changes things only through the node's management service, which makes the dry run.
pub(crate) fn has_dry_run(noun: &Noun) -> bool {
    use ClusterVerb::{Backup, Init, Join, Rejoin, Restore};
    let is_local = matches!(noun, Noun::Setup(_) | Noun::Demo(_) | Noun::Initiator(_) | Noun::Man { .. })
        || matches!(noun, Noun::Cluster(Init(_) | Join(_) | Restore(_) | Rejoin(_) | Backup { .. }));
    !is_local
        && !matches!(
            noun,
            Noun::Api(_)
                | Noun::Bench(_)
                | Noun::Drill(_)
                | Noun::Support(_)
                | Noun::Volume(VolumeVerb::Export(_))
        )
}

/// Prints what these failures would do. Returns the exit code that the status would have.
pub async fn of_failures(client: &mut Client, output: Output, failures: Vec<String>) -> Result<u8, CliError> {
    // A room's name may contain a comma.
    let parts = |text: &String| match text.to_ascii_lowercase().starts_with("room:") {
        true => vec![text.clone()],
        false => text.split(',').map(str::to_owned).collect(),
    };
    let request =
        GetImpactRequest { failures: failures.iter().flat_map(parts).collect(), ..Default::default() };
    let impact = client.get_impact(request).await?.into_inner();
    output.one(&impact, |impact| match body(impact) {
        body if impact.consequences.is_empty() => {
            format!("If {} failed: nothing more would stop or lose redundancy.\n{body}", impact.act)
        }
        body => format!("If {} failed:\n{body}", impact.act),
    })?;
    Ok(impact.consequences.iter().map(|consequence| 1 + u8::from(consequence.loss)).max().unwrap_or(0))
}

/// Warns of what gives way to an image's data, on `node` or else on both. That is an estimate, because zeros take no
/// space. The node stops the import if it comes true.
pub(crate) async fn warn_of_import(
    client: &mut Client,
    output: Output,
    file: &Path,
    node: Option<String>,
) -> Result<(), CliError> {
    let written_bytes = file.metadata().map_or(0, |file| file.blocks() * 512);
    let request =
        GetImpactRequest { failures: Vec::new(), written_bytes, written_node: node.unwrap_or_default() };
    // The import does not depend on this warning.
    let impact = client.get_impact(request).await.map(tonic::Response::into_inner).unwrap_or_default();
    let act = format!("storing {} of {}", gemel_rpc::size::show(written_bytes), file.display());
    if !client.is_dry_run() {
        impact.consequences.iter().for_each(|consequence| {
            terminal::notice(&format!("warning: after {act}: {}", consequence.message))
        });
    } else if !impact.consequences.is_empty() {
        let lines = gemel_rpc::text::plan([gemel_model::space::import_would_stop()], false).lines;
        output.one(&Impact { act, verdict: Verdict::Warns.name().to_owned(), lines, ..impact }, plan_text)?;
    }
    Ok(())
}

fn plan_text(plan: &Impact) -> String {
    let verdict = match plan.verdict.as_str() {
        "stops" => "  The command would stop. To accept these losses, add --accept-loss.\n",
        _ if plan.consequences.is_empty() => "  No loss of data, service or redundancy is expected.\n",
        _ => "",
    };
    format!("Plan: {}\n{}{verdict}", terminal::line(&plan.act), body(plan))
}

fn body(impact: &Impact) -> String {
    let mut text = String::new();
    for own in &impact.consequences {
        let _ =
            writeln!(text, "  {}: {}", if own.loss { "loss" } else { "risk" }, terminal::line(&own.message));
    }
    for line in &impact.lines {
        let _ = writeln!(text, "  {}", terminal::line(&line.message));
    }
    text
}
