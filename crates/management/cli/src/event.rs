//! `gemel event`.

use std::time::SystemTime;

use clap::{Args, Subcommand};

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::show;
use super::snapshot::time_or_age;
use gemel_rpc::management::StreamEventsRequest;
use gemel_service::unix_ms;

/// `gemel event`
#[derive(Debug, Subcommand)]
pub enum EventVerb {
    /// List or search the most recent events of the cluster, oldest first.
    #[command(visible_alias = "search")]
    List {
        /// Number of events to show.
        #[arg(long, default_value_t = 100)]
        limit: u32,
        #[command(flatten)]
        filter: Filter,
        /// Only events from this time on: a UTC time (2027-01-31T14:03) or an age (2h).
        #[arg(long, value_name = "TIME", value_parser = time_or_age)]
        since: Option<SystemTime>,
        /// Only events before this time.
        #[arg(long, value_name = "TIME", value_parser = time_or_age)]
        until: Option<SystemTime>,
    },
    /// Print events as they happen, until interrupted.
    Follow {
        /// Number of recent events to show first.
        #[arg(long, default_value_t = 10)]
        limit: u32,
        #[command(flatten)]
        filter: Filter,
    },
}

/// Which events to show.
#[derive(Debug, Args)]
pub struct Filter {
    /// Words that must all occur in the event, such as a user's or a volume's name.
    search: Vec<String>,
    /// Only the events of this node, even if it is down.
    #[arg(long)]
    node: Option<String>,
    /// The events of both nodes. This is the default, except with --json, which shows those of the connected node.
    #[arg(long, conflicts_with = "node")]
    all: bool,
    /// Minimum severity.
    #[arg(long, value_parser = ["info", "warning", "error"], ignore_case = true)]
    severity: Option<String>,
    /// Only events of this kind, such as audit.
    #[arg(long)]
    kind: Option<String>,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, verb: EventVerb) -> Result<(), CliError> {
    let (limit, filter, follow, times) = match verb {
        EventVerb::List { limit, filter, since, until } => (limit, filter, false, [since, until]),
        EventVerb::Follow { limit, filter } => (limit, filter, true, [None; 2]),
    };
    let [since_ms, until_ms] = times.map(|time| time.map_or(0, unix_ms));
    let filters = StreamEventsRequest {
        search: filter.search.join(" "),
        severity: filter.severity.unwrap_or_default().to_lowercase(),
        kind: filter.kind.unwrap_or_default(),
        since_ms,
        until_ms,
        all: filter.all,
        ..Default::default()
    };
    let (all, node) =
        (filter.all || (!output.is_json() && filter.node.is_none()), filter.node.unwrap_or_default());
    let request = StreamEventsRequest { limit, follow, all, node, ..filters };
    let mut events = client.stream_events(request).await?.into_inner();
    while let Some(event) = events.message().await? {
        output.one(&event, show::event)?;
    }
    Ok(())
}
