//! `gemel volume verify`.

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::show::table;
use gemel_rpc::management::{GetVerificationRequest, Verification, VerifyVolumeRequest};
use gemel_rpc::size;
use gemel_rpc::time::show_seconds;

/// The command's arguments.
#[derive(Debug, clap::Args)]
pub struct VerifyArguments {
    /// Volume name.
    name: String,
    /// Wait for the result, and show the progress. Fails if any data differs or is unreadable.
    #[arg(long)]
    wait: bool,
    /// Start nothing; show the progress or the last result, and all known problems.
    #[arg(long)]
    status: bool,
    /// Stop the running verification.
    #[arg(long, conflicts_with_all = ["wait", "status"])]
    cancel: bool,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, arguments: VerifyArguments) -> Result<(), CliError> {
    let VerifyArguments { name, wait, status, cancel } = arguments;
    let query = || GetVerificationRequest { name: name.clone() };
    let first = match status {
        true => client.get_verification(query()).await?,
        false => {
            client
                .verify_volume(VerifyVolumeRequest { name: name.clone(), cancel, background: false })
                .await?
        }
    };
    let (mut now, mut bar) = (first.into_inner(), crate::job::Bar::default());
    while wait && (now.running || !now.unreachable_node.is_empty()) {
        bar.follow(client, format!("verification:{name}")).await?;
        now = client.get_verification(query()).await?.into_inner();
    }
    drop(bar);
    output.one(&now, show)?;
    let failure = match now {
        _ if !wait => return Ok(()),
        _ if !now.problems.is_empty() => "has found problems; `gemel status` says what to do",
        Verification { finished_ms: 0, .. } => "was cancelled or never started",
        Verification { unreadable_bytes: 1.., .. } => {
            "skipped unreadable data that has been repaired since; run it again"
        }
        _ => return Ok(()),
    };
    Err(CliError::Refused(format!("the verification of volume {name} {failure}")))
}

fn state(now: &Verification) -> String {
    match now {
        _ if !now.unreachable_node.is_empty() => {
            format!("waiting for node {}, which does not respond", now.unreachable_node)
        }
        Verification { running: true, percent, waiting, .. } if !waiting.is_empty() => {
            format!("verifying, {percent} % done, waiting: {waiting}")
        }
        Verification { running: true, percent, .. } => format!("verifying, {percent} % done"),
        Verification { started_ms: 0, .. } => "never verified".to_owned(),
        Verification { finished_ms: 0, .. } => "verification cancelled".to_owned(),
        Verification { finished_ms, verified_bytes, unreadable_bytes, problems, .. } => {
            let result =
                if problems.is_empty() && *unreadable_bytes == 0 { "no problems" } else { "problems found" };
            format!("{} verified at {}, {result}", size::show(*verified_bytes), show_seconds(*finished_ms))
        }
    }
}

fn show(now: &Verification) -> String {
    let mut text = format!("volume {}: {}\n", now.volume, state(now));
    for problem in &now.problems {
        let ranges = problem
            .ranges
            .iter()
            .map(|range| vec![range.offset_bytes.to_string(), range.length_bytes.to_string()]);
        text += &format!("\n{}\n{}", problem.message, table(&["OFFSET", "BYTES"], ranges));
        if !problem.snapshots.is_empty() {
            text += &format!("snapshots: {}\n", problem.snapshots.join(", "));
        }
    }
    text
}
