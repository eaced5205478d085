//! `gemel replication switch`: moves machines to or from another site.

use clap::Args;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use crate::plan::PlanOptions;
use gemel_rpc::management::SwitchSiteRequest;

#[derive(Debug, Args)]
pub struct SwitchOptions {
    /// The machines whose disks have this label. Give the same at both sites.
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::args::label)]
    label: (String, String),
    /// Where the machines run: the remote that they go to.
    #[arg(long, value_name = "REMOTE", required_unless_present = "from", conflicts_with = "from")]
    to: Option<String>,
    /// Where they are to run: the remote that they come from.
    #[arg(long, value_name = "REMOTE")]
    from: Option<String>,
    /// With --to: end the hosts' access although they are logged in. Stop the machines first.
    #[arg(long, conflicts_with = "from")]
    force: bool,
    /// Show each step, and wait until the disks are protected again. This is the default at a terminal.
    #[arg(long)]
    wait: bool,
    /// The label, to confirm without a prompt.
    #[arg(long, value_name = "KEY=VALUE")]
    confirm: Option<String>,
    #[command(flatten)]
    plan: PlanOptions,
}

pub(super) async fn run(client: &mut Client, output: Output, options: SwitchOptions) -> Result<(), CliError> {
    let SwitchOptions { label: (key, value), to, from, force, wait, confirm, mut plan } = options;
    let label = format!("{}={}", key.trim(), value.trim());
    plan.yes |= confirm.is_some();
    if confirm.is_some_and(|typed| typed.trim() != label) {
        return Err(CliError::Usage(format!("--confirm must be {label}: nothing was done")));
    }
    let (job, other) = (format!("switch:{label}"), if to.is_some() { "--from" } else { "--to" });
    let next = format!(
        "The other site's administrator runs the same command with {other} and this site's name there.\nThe job says when to stop and start the machines: gemel job wait {job}\n"
    );
    let request = SwitchSiteRequest {
        label,
        to: to.unwrap_or_default(),
        from: from.unwrap_or_default(),
        force,
        dry_run: true,
    };
    let call = async |dry_run| client.switch_site(SwitchSiteRequest { dry_run, ..request.clone() }).await;
    match plan.run(output, call).await? {
        Some(_) if wait || crate::prompt::is_interactive() => crate::job::wait(&job, client, output).await,
        Some(started) => output.one(&started, |_| next.clone()),
        None => Ok(()),
    }
}
