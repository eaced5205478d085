//! `gemel remote`: pairs this cluster with others, for replication.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::args::size;
use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::show::table;
use gemel_rpc::management::{
    AddRemoteRequest, CreateRemoteTokenRequest, ListRemotesRequest, Remote, RemoteToken, RemoveRemoteRequest,
    SetRemoteRequest,
};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::{parse_duration, show_seconds};

/// `gemel remote`
#[derive(Debug, Subcommand)]
pub enum RemoteVerb {
    /// Create a single-use token with which another cluster can replicate to this one.
    Token {
        /// Name for the other cluster (default: its cluster name). It replaces a remote of this name, and takes over its
        /// replicas and its limits.
        #[arg(long)]
        name: Option<String>,
        /// Addresses at which the other cluster reaches this one's nodes (default: the nodes' own).
        #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
        address: Vec<String>,
        #[command(flatten)]
        limits: Limits,
    },
    /// Pair with the cluster that created a token.
    Add {
        /// Name for the other cluster.
        name: String,
        /// The token from `gemel remote token`, or - for standard input.
        #[arg(required_unless_present = "token_file")]
        token: Option<String>,
        /// File whose first line is the token, which keeps it out of the command line.
        #[arg(long, value_name = "FILE", conflicts_with = "token")]
        token_file: Option<std::path::PathBuf>,
        /// Connect to these addresses instead of the token's.
        #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
        address: Vec<String>,
        /// Replace a different cluster that has this name.
        #[arg(long)]
        replace: bool,
    },
    /// List the paired clusters.
    List,
    /// Change this cluster's limits for a remote.
    #[command(arg_required_else_help = true)]
    Set {
        /// The remote.
        name: String,
        #[command(flatten)]
        limits: Limits,
        /// Limit on sending to it, such as 10M, 80Mbit, 07:00-19:00=2M (local time) or none. Repeat the option for
        /// several; the last one that applies wins.
        #[arg(long, value_name = "[HOURS=]RATE")]
        bandwidth: Vec<String>,
        /// Raise an alert when one of its replicas is older than this, whatever it says; 0s for the shortest objective that each has had.
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        objective: Option<Duration>,
        /// Its new addresses.
        #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
        address: Vec<String>,
    },
    /// Replace the key by which remotes know this cluster, after a leak. Each remote must then be paired again.
    ReplaceKey(crate::plan::PlanOptions),
    /// End a pairing. The remote's replicas stay, and can be promoted. Pairing again restores its limits.
    Remove {
        /// The remote.
        name: String,
    },
}

/// What a remote may store here.
#[derive(Debug, Args)]
pub struct Limits {
    /// Maximum space of its replicas and their recovery points; 0 means no quota.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    quota: Option<u64>,
    /// How long its recovery points are kept (at first 30 days).
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    keep: Option<Duration>,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, verb: RemoteVerb) -> Result<(), CliError> {
    match verb {
        RemoteVerb::Token { name, address: addresses, limits: Limits { quota: quota_bytes, keep } } => {
            let (name, keep_seconds) = (name.unwrap_or_default(), keep.map(|keep| keep.as_secs()));
            let request = CreateRemoteTokenRequest { name, addresses, quota_bytes, keep_seconds };
            output.one(client.create_remote_token(request).await?.get_ref(), token_text)
        }
        RemoteVerb::Add { name, token, token_file, address: addresses, replace } => {
            let token = match token.filter(|token| token != "-") {
                Some(token) => token,
                None => crate::commands::read_secret(token_file.as_deref())?,
            };
            output.row(
                client.add_remote(AddRemoteRequest { name, token, addresses, replace }).await?.get_ref(),
                remotes,
            )
        }
        RemoteVerb::ReplaceKey(plan) => {
            let call = async |dry_run| {
                client.replace_remote_key(gemel_rpc::management::ReplaceRemoteKeyRequest { dry_run }).await
            };
            plan.run(output, call)
                .await?
                .map_or(Ok(()), |done| output.one(&done, |_| "The key is replaced.\n".to_owned()))
        }
        RemoteVerb::List => {
            output.list(&client.list_remotes(ListRemotesRequest {}).await?.get_ref().remotes, remotes)
        }
        RemoteVerb::Set {
            name,
            limits: Limits { quota: quota_bytes, keep },
            bandwidth,
            objective,
            address: addresses,
        } => {
            let bandwidth = (!bandwidth.is_empty()).then(|| bandwidth.join(","));
            let keep_seconds = keep.map(|keep| keep.as_secs());
            let request = SetRemoteRequest { name, quota_bytes, keep_seconds, bandwidth, addresses };
            let is_only_objective = objective.is_some()
                && request == SetRemoteRequest { name: request.name.clone(), ..Default::default() };
            if let Some(objective) = objective {
                let wanted = gemel_rpc::management::SetRemoteObjectiveRequest {
                    name: request.name.clone(),
                    objective_seconds: objective.as_secs(),
                };
                let remote = client.set_remote_objective(wanted).await?;
                if is_only_objective {
                    return output.row(remote.get_ref(), remotes);
                }
            }
            output.row(client.set_remote(request).await?.get_ref(), remotes)
        }
        RemoteVerb::Remove { name } => {
            client.remove_remote(RemoveRemoteRequest { name: name.clone() }).await?;
            output.done("removed", &name)
        }
    }
}

fn token_text(token: &RemoteToken) -> String {
    format!(
        "Run this once on the other cluster, before {}:\n\n  gemel remote add NAME --token-file FILE\n\nFILE, or standard input for `-`, has this token:\n\n  {}\n\nIt connects to {}.\n",
        show_seconds(token.until_ms),
        token.token,
        token.addresses.join(" or ")
    )
}

fn remotes(remotes: &[Remote]) -> String {
    let or = |text: String, other: &str| if text.is_empty() { other.to_owned() } else { text };
    let rows = remotes.iter().map(|remote| {
        vec![
            remote.name.clone(),
            if remote.connected { "connected" } else { "disconnected" }.to_owned(),
            or(remote.addresses.join(", "), "(connects to this cluster)"),
            remote.volumes.to_string(),
            show_size(remote.used_bytes),
            if remote.quota_bytes == 0 { "none".to_owned() } else { show_size(remote.quota_bytes) },
            format!("{}d", remote.keep_seconds / 86_400),
            or(remote.bandwidth.clone(), "unlimited"),
        ]
    });
    table(&["NAME", "STATE", "ADDRESSES", "VOLUMES", "USED", "QUOTA", "KEEP", "BANDWIDTH"], rows)
}
