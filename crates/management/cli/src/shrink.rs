//! `gemel pool shrink`.

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::plan::{PlanOptions, show_progress};
use gemel_rpc::management::{Disk, DiskState, GetPoolRequest, GetStatusRequest, ShrinkPoolRequest};
use gemel_rpc::size::show as size;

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
    let is_named = |own: &&Disk| {
        [own.id.clone(), own.path.clone(), own.slot().to_string()].iter().any(|name| disks.contains(name))
    };
    // A spare may take the slot of a leaving disk that fails.
    let (slots, node) =
        (Vec::from_iter(before.disks.iter().filter(is_named).filter_map(|own| own.slot)), before.node);
    let call = async |dry_run| {
        client.shrink_pool(ShrinkPoolRequest { disks: disks.clone(), node: node.clone(), dry_run }).await
    };
    let Some(started) = plan.run(output, call).await? else { return Ok(()) };
    if !wait {
        return output.one(&started, |_| format!("Started: see `gemel pool show --node {node}`.\n"));
    }
    let mut reported = String::new();
    loop {
        let pool = client.get_pool(GetPoolRequest { node: node.clone() }).await?.into_inner();
        if !pool.disks.is_empty()
            && !pool.disks.iter().any(|own| own.slot.is_some_and(|slot| slots.contains(&slot)))
        {
            return output
                .one(&started, |_| "The disks can be taken out. They still hold old data.\n".to_owned());
        }
        let work = pool.restripe.unwrap_or_default();
        let percent = (work.done_bytes * 100).checked_div(work.total_bytes).unwrap_or(0);
        let alerts = client.get_status(GetStatusRequest::default()).await?.into_inner().attention;
        let is_stalled = alerts
            .iter()
            .any(|own| own.kind == "work-stalled" && own.about == "restripe" && own.node == node);
        let lacks_disk =
            |own: &&Disk| own.slot.is_some_and(|slot| !slots.contains(&slot)) && own.state() != DiskState::Ok;
        let note = match pool.disks.iter().find(lacks_disk) {
            Some(disk) => format!("; paused until disk {} is rebuilt or replaced", disk.slot()),
            None if is_stalled => "; stalled: see `gemel status`".to_owned(),
            None => String::new(),
        };
        show_progress(&mut reported, format!("{percent} % of {} moved{note}", size(work.total_bytes))).await;
    }
}
