//! `gemel volume migrate`.

use std::path::PathBuf;

use super::client::Client;
use super::commands::{Output, read_secret};
use super::error::CliError;
use super::plan::PlanOptions;
use gemel_rpc::management::{ListMigrationsRequest, MigrateVolumeRequest, Migration};
use gemel_rpc::size;

/// The command's arguments.
#[derive(Debug, clap::Args)]
pub struct MigrateArguments {
    #[arg(
        help = "iscsi://HOST[:PORT][,HOST...]/TARGET/LUN, or a device or raw file on the nodes. iscsi://HOST lists an array's disks. Omit it to show or change a migration"
    )]
    source: Option<String>,
    /// The new volume. Omit it to list all migrations.
    volume: Option<String>,
    /// CHAP user at the source. The secret is read from standard input.
    #[arg(long, value_name = "NAME")]
    chap_user: Option<String>,
    /// Read the secret from this file instead.
    #[arg(long, value_name = "FILE", requires = "chap_user")]
    secret_file: Option<PathBuf>,
    /// CHAP user that the source must prove (mutual CHAP).
    #[arg(long, value_name = "NAME", requires_all = ["chap_user", "mutual_secret_file"])]
    mutual_user: Option<String>,
    /// File whose first line is that user's secret.
    #[arg(long, value_name = "FILE", requires = "mutual_user")]
    mutual_secret_file: Option<PathBuf>,
    /// Do not read what the source array reports as unallocated. Faster, but a faulty array then loses data unnoticed.
    #[arg(long)]
    trust_holes: bool,
    /// Bytes per second that each node copies; 0 for no limit. The default is 200M.
    #[arg(long, value_name = "SIZE", value_parser = super::args::size)]
    limit: Option<u64>,
    /// Keep the volume on one node only.
    #[arg(long)]
    local: bool,
    /// Node that serves the volume.
    #[arg(long, value_name = "NODE")]
    primary: Option<String>,
    /// Sector size of the new volume. The default is that of the source, or of a file's GPT.
    #[arg(long, value_parser = ["512", "4096"])]
    sector: Option<String>,
    /// Accept what the plan shows: another user of the source, a truncated source, an unreadable area, a change or a new identifier.
    #[arg(long)]
    force: bool,
    /// End the migration without its source. The plan says what is missing.
    #[arg(long, conflicts_with_all = ["volume", "limit", "chap_user"])]
    finish: bool,
    /// Fill what is missing with zeros, and not with read errors, which take as much space as data.
    #[arg(long, requires = "finish")]
    zeros: bool,
    /// End the migration and delete the volume, to return to the source.
    #[arg(long, conflicts_with_all = ["volume", "limit", "chap_user", "finish", "wait"])]
    abandon: bool,
    /// Show the progress until the source can be unplugged. Fails if it was written, has bad sectors or is needed by another volume.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    plan: PlanOptions,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, arguments: MigrateArguments) -> Result<(), CliError> {
    let MigrateArguments {
        source,
        volume,
        chap_user,
        secret_file,
        mutual_user,
        mutual_secret_file,
        trust_holes,
        limit,
        local,
        primary,
        sector,
        force,
        finish,
        zeros,
        abandon,
        wait,
        mut plan,
    } = arguments;
    let is_listing = volume.is_none() && source.as_deref().is_some_and(is_array);
    plan.dry_run |= is_listing;
    let (source, name) = if volume.is_some() || is_listing { (source, volume) } else { (None, source) };
    let (is_change, name) = (
        source.is_some()
            || chap_user.is_some()
            || limit.is_some()
            || trust_holes
            || force
            || finish
            || abandon,
        name.unwrap_or_default(),
    );
    if name.contains('/') || (is_change && name.is_empty() && !is_listing) {
        return Err(CliError::usage("the volume's name comes last: gemel volume migrate SOURCE VOLUME"));
    }
    if is_change {
        let mut request = MigrateVolumeRequest {
            name: name.clone(),
            source: source.unwrap_or_default(),
            chap_secret: chap_user
                .as_ref()
                .map(|_| read_secret(secret_file.as_deref()))
                .transpose()?
                .unwrap_or_default(),
            chap_user: chap_user.unwrap_or_default(),
            mutual_user: mutual_user.unwrap_or_default(),
            mutual_secret: mutual_secret_file
                .map(|file| read_secret(Some(&file)))
                .transpose()?
                .unwrap_or_default(),
            trust_holes,
            limit_bytes_per_second: limit,
            local,
            primary: primary.unwrap_or_default(),
            force,
            dry_run: true,
            confirmed_plan: String::new(),
            zeros,
            finish,
            abandon,
            sector_bytes: sector.and_then(|bytes| bytes.parse().ok()).unwrap_or(0),
        };
        let call = async |dry_run| {
            let answer = client.migrate_volume(MigrateVolumeRequest { dry_run, ..request.clone() }).await?;
            request.confirmed_plan =
                answer.get_ref().lines.iter().map(|line| line.message.as_str()).collect();
            Ok(answer)
        };
        if plan.run(output, call).await?.is_none() {
            return Ok(());
        } else if abandon {
            return output.done("abandoned", &name);
        }
    }
    show(client, output, name, wait, finish).await
}

/// Whether `source` is a URL without a LUN.
fn is_array(source: &str) -> bool {
    source.split_once("://").is_some_and(|(_, rest)| rest.trim_end_matches('/').matches('/').count() < 2)
}

async fn show(
    client: &mut Client,
    output: Output,
    volume: String,
    wait: bool,
    is_ending: bool,
) -> Result<(), CliError> {
    let mut bar = super::job::Bar::default();
    let all = loop {
        let all = client
            .list_migrations(ListMigrationsRequest { volume: volume.clone() })
            .await?
            .into_inner()
            .migrations;
        match all.iter().find(|migration| wait && migration.phase != "done" && !migration.stopped) {
            Some(running) => drop(bar.follow(client, format!("migration:{}", running.volume)).await?),
            None => break all,
        }
    };
    drop(bar);
    if all.is_empty() && !volume.is_empty() {
        return Err(CliError::Refused(format!("no migration of volume {volume} is recorded")));
    }
    output.list(&all, |all| match all {
        [] => "No migration is recorded.\n".to_owned(),
        all => all.iter().map(|migration| state(migration, is_ending) + "\n").collect(),
    })?;
    match all.iter().find(|migration| wait && (migration.stopped || migration.unreadable_bytes > 0)) {
        Some(own) => Err(CliError::Refused(format!(
            "volume {} is not a full copy of its source; `gemel status` says what to do",
            own.volume
        ))),
        None if wait && all.iter().any(|migration| !migration.waiting.is_empty()) => {
            Err(CliError::Refused("another volume still needs the source".to_owned()))
        }
        None => Ok(()),
    }
}

/// Just after `--finish`, the node may still report its last wait for the source.
fn state(own: &Migration, is_ending: bool) -> String {
    let Migration { volume, source, phase, percent, waiting, .. } = own;
    let source_state = match waiting.as_str() {
        "" => format!("{source} can be unplugged"),
        reason => format!("keep the source connected: {reason}"),
    };
    let state = match phase.as_str() {
        "done" if own.changes_accepted => format!("copied, and not compared; {source_state}"),
        "done" if own.holes_trusted => format!("copied and compared, except for its holes; {source_state}"),
        "done" => format!("copied and compared; {source_state}"),
        _ if is_ending => format!("ending without its source: see `gemel job show migration:{volume}`"),
        _ if own.stopped => format!("stopped: {waiting}"),
        _ if !waiting.is_empty() => format!("{phase}, {percent} % done, waiting: {waiting}"),
        "finishing" => format!("finishing; keep {source} connected"),
        _ => format!("{phase}, {percent} % of {} done; keep {source} connected", size::show(own.size_bytes)),
    };
    match own.unreadable_bytes {
        0 => format!("{volume}: {state}"),
        // That includes what `--finish` has given up.
        bytes if own.changes_accepted => {
            format!("{volume}: {state}; {} of it was not copied", size::show(bytes))
        }
        bytes => format!("{volume}: {state}; {} of it was unreadable", size::show(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_that_was_told_to_finish_does_not_ask_for_its_source() {
        for waiting in ["", "Connection refused"] {
            let own = Migration { phase: "copying".into(), waiting: waiting.into(), ..Migration::default() };
            assert!(state(&own, true).contains("ending without its source"));
            assert!(state(&own, false).contains("copying"));
        }
    }
}
