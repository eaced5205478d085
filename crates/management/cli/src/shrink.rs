//! `gemel pool shrink`.

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::plan::PlanOptions;
use gemel_rpc::management::{Disk, GetPoolRequest, ShrinkPoolRequest};

/// The command's arguments.
#[derive(Debug, clap::Args)]
pub struct ShrinkArguments {
    /// Path, ID or slot of each disk. Name all disks of the fast tier to remove it.
    #[arg(value_name = "DISK", required = true)]
    disks: Vec<String>,
    /// Node whose pool shrinks (default: the node that receives the command).
    #[arg(long)]
    node: Option<String>,
    /// Show the progress until the disks can be taken out.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    plan: PlanOptions,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, arguments: ShrinkArguments) -> Result<(), CliError> {
    let ShrinkArguments { disks, node, wait, plan } = arguments;
    let before = client.get_pool(GetPoolRequest { node: node.unwrap_or_default() }).await?.into_inner();
    let is_named = |disk: &&Disk| {
        [disk.id.clone(), disk.path.clone(), disk.slot().to_string()].iter().any(|name| disks.contains(name))
    };
    // A spare may take the slot of a leaving disk that fails.
    let (slots, node) =
        (Vec::from_iter(before.disks.iter().filter(is_named).filter_map(|disk| disk.slot)), before.node);
    let call = async |dry_run| {
        client.shrink_pool(ShrinkPoolRequest { disks: disks.clone(), node: node.clone(), dry_run }).await
    };
    let Some(started) = plan.run(output, call).await? else { return Ok(()) };
    if !wait {
        return output.one(&started, |_| format!("Started: see `gemel job show shrink:{node}`.\n"));
    }
    let mut bar = crate::job::Bar::default();
    loop {
        let pool = client.get_pool(GetPoolRequest { node: node.clone() }).await?.into_inner();
        if !pool.disks.is_empty()
            && !pool.disks.iter().any(|disk| disk.slot.is_some_and(|slot| slots.contains(&slot)))
        {
            drop(bar);
            return output
                .one(&started, |_| "The disks can be taken out. They still hold old data.\n".to_owned());
        }
        if bar.follow(client, format!("shrink:{node}")).await? == "cancelled" {
            return Err(CliError::refused("the shrink was cancelled: leave the disks in"));
        }
    }
}
