//! `gemel volume`.

use serde_json::json;
use tonic::Response;

use super::args::{VolumeVerb, word};
use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::plan::PlanOptions;
use super::{host, image, prompt, selection, show};
use gemel_rpc::together::Joinable;

use gemel_rpc::management::{
    AdoptVolumesRequest, CreateVolumeRequest, DeleteVolumeRequest, DeleteVolumeResponse, DetachCloneRequest,
    GetVolumeRequest, ListVolumesRequest, MoveVolumeRequest, PurgeVolumeRequest, RebalanceVolumesRequest,
    RenameVolumeRequest, ResizeVolumeRequest, SetMirrorRequest, SetVolumeHomeRequest, SetVolumeRequest,
    UndeleteVolumeRequest, Volume, VolumeMove,
};
use gemel_rpc::time::show_seconds;
use gemel_service::terminal;

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, verb: VolumeVerb) -> Result<(), CliError> {
    let volume = match verb {
        VolumeVerb::Create {
            name,
            size,
            sector,
            local,
            primary,
            tier,
            compress,
            description,
            label,
            if_not_exists,
        } => {
            let request = CreateVolumeRequest {
                name,
                size_bytes: size,
                sector_bytes: sector.bytes,
                physical_sector_bytes: sector.physical_bytes,
                local,
                primary: primary.unwrap_or_default(),
                tier: tier.as_ref().map(word).unwrap_or_default(),
                compress: compression(compress.as_deref()),
                description: description.unwrap_or_default(),
                labels: label.into_iter().collect(),
                if_not_exists,
                ..CreateVolumeRequest::default()
            };
            client.create_volume(request).await?
        }
        VolumeVerb::Migrate(arguments) => return super::migrate::run(client, output, arguments).await,
        VolumeVerb::Set { names, mirror: Some(setting), plan, .. } => {
            return set_mirror(client, output, &names, setting.eq_ignore_ascii_case("on"), plan).await;
        }
        VolumeVerb::Set {
            names,
            mirror: None,
            plan: _,
            iops,
            bandwidth,
            quota,
            reserve,
            tier,
            compress,
            protocol,
            description,
            label,
            remove_label,
        } => {
            let request = SetVolumeRequest {
                protocol: protocol.unwrap_or_default(),
                iops,
                bandwidth_bytes_per_second: bandwidth,
                quota_bytes: quota,
                reserved_bytes: reserve,
                tier: tier.as_ref().map(word).unwrap_or_default(),
                compress: compression(compress.as_deref()),
                description,
                labels: remove_label.into_iter().chain(label).collect(),
                ..SetVolumeRequest::default()
            };
            let names = selection::names(client, &names, false).await?;
            return change(client, output, names, |name| SetVolumeRequest { name, ..request.clone() }).await;
        }
        VolumeVerb::Clone(arguments) if arguments.is_group() => {
            return super::restore::clone_group(client, output, arguments).await;
        }
        VolumeVerb::Clone(arguments) => client.clone_volume(arguments.request()?).await?,
        VolumeVerb::Detach { name, wait, cancel } => {
            let started = client.detach_clone(DetachCloneRequest { name, cancel }).await?;
            if wait { until_detached(client, started).await? } else { started }
        }
        VolumeVerb::Verify(arguments) => return super::verify::run(client, output, arguments).await,
        VolumeVerb::Rename { name, new_name } => {
            client.rename_volume(RenameVolumeRequest { name, new_name }).await?
        }
        VolumeVerb::Move { names, to } => {
            let names = selection::names(client, &names, false).await?;
            let text = text_for(&names);
            let act = async |name| {
                output.one(
                    client.move_volume(MoveVolumeRequest { name, to: to.clone() }).await?.get_ref(),
                    text,
                )
            };
            return selection::each(output, names, act).await;
        }
        VolumeVerb::Home { name, node } => {
            let home = if node == "none" { String::new() } else { node };
            let names = selection::names(client, &[name], false).await?;
            return change(client, output, names, |name| SetVolumeHomeRequest { name, home: home.clone() })
                .await;
        }
        VolumeVerb::Rebalance { dry_run } => return rebalance(client, output, dry_run).await,
        VolumeVerb::Show { name } => client.get_volume(GetVolumeRequest { name }).await?,
        VolumeVerb::Resize { name, size, shrink } => {
            let size = size.size.or(size.positional).unwrap_or_default();
            client
                .resize_volume(ResizeVolumeRequest {
                    name,
                    size_bytes: size.size_bytes,
                    add_bytes: size.add_bytes,
                    shrink,
                })
                .await?
        }
        VolumeVerb::Undelete { names } => {
            let names = selection::names(client, &names, true).await?;
            return change(client, output, names, |name| UndeleteVolumeRequest { name }).await;
        }
        VolumeVerb::List { search, label, deleted, unprotected } => {
            let request = ListVolumesRequest {
                search: search.join(" "),
                labels: label.into_iter().collect(),
                deleted,
                unprotected,
            };
            let volumes = client.list_volumes(request).await?.into_inner().volumes;
            return output.list(&volumes, if deleted { show::deleted_volumes } else { show::volumes });
        }
        VolumeVerb::Adopt { name, new_name, size, node } => {
            let [name, new_name, node] = [name, new_name, node].map(Option::unwrap_or_default);
            let request = AdoptVolumesRequest { name, new_name, size_bytes: size.unwrap_or(0), node };
            let volumes = client.adopt_volumes(request).await?.into_inner().volumes;
            terminal::notice(
                "set these again, because a pool does not store them: host access and mappings, credentials, groups, \
                 protection policies and replication. Check the other settings with `gemel volume show`",
            );
            return output.list(&volumes, show::volumes);
        }
        VolumeVerb::Export(arguments) => return image::export(client, output, arguments).await,
        VolumeVerb::Import(arguments) => return image::import(client, output, arguments).await,
        VolumeVerb::Delete { names, force, confirm, purge, deferred } => {
            let names = selection::names(client, &names, false).await?;
            confirm_deletion(client, &names, confirm, purge)?;
            let request = |name| DeleteVolumeRequest { name, force, purge, deferred };
            return selection::together(client, output, names, request, |name, response| {
                report_deletion(output, name, response)
            })
            .await;
        }
        VolumeVerb::Purge { names, confirm } => {
            let names = selection::names(client, &names, true).await?;
            confirm_deletion(client, &names, confirm, true)?;
            let report = |name: &str, _| output.done("purged", name);
            return selection::together(client, output, names, |name| PurgeVolumeRequest { name }, report)
                .await;
        }
    };
    output.one(&volume.into_inner(), show::volume)
}

async fn set_mirror(
    client: &mut Client,
    output: Output,
    typed: &[String],
    is_on: bool,
    plan: PlanOptions,
) -> Result<(), CliError> {
    selection::each(output, selection::names(client, typed, false).await?, async |name: String| {
        let call = async |dry_run| {
            client.set_mirror(SetMirrorRequest { name: name.clone(), mirrored: Some(is_on), dry_run }).await
        };
        if plan.run(output, call).await?.is_none() {
            return Ok(());
        }
        let state = if is_on { "mirrored; `gemel status` shows the resync" } else { "local" };
        output.one(client.get_volume(GetVolumeRequest { name }).await?.get_ref(), |volume| {
            format!("{}: {state}\n", volume.name)
        })
    })
    .await
}

/// Makes a request for each of these volumes, and prints the changed volumes.
pub async fn change<C: Joinable<Response = Volume>>(
    client: &mut Client,
    output: Output,
    names: Vec<String>,
    request: impl Fn(String) -> C,
) -> Result<(), CliError> {
    let text = text_for(&names);
    selection::together(client, output, names, request, |_, volume| output.one(&volume, text)).await
}

/// Moves the volumes one by one, so that the progress shows.
async fn rebalance(client: &mut Client, output: Output, dry_run: bool) -> Result<(), CliError> {
    let moves = client.rebalance_volumes(RebalanceVolumesRequest { dry_run: true }).await?.into_inner().moves;
    let Some(VolumeMove { to, .. }) = moves.first().cloned() else {
        let hosts =
            client.list_hosts(gemel_rpc::management::ListHostsRequest::default()).await?.into_inner().hosts;
        let text = match hosts.iter().all(|host| host.single_path_volumes.is_empty()) {
            true => "the nodes are balanced\n",
            false => {
                "nothing to move. Volumes stay while a host reaches only their node: see `gemel host list`\n"
            }
        };
        return output.list(&moves, |_| text.to_owned());
    };
    let act = async |volume: String| {
        if !dry_run {
            client.move_volume(MoveVolumeRequest { name: volume.clone(), to: to.clone() }).await?;
        }
        let verb = if dry_run { "would move" } else { "moved" };
        output.one(&VolumeMove { volume, to: to.clone(), error: String::new() }, |step| {
            format!("{verb} {} to node {to}\n", step.volume)
        })
    };
    selection::each(output, moves.into_iter().map(|step| step.volume).collect(), act).await
}

fn confirm_deletion(
    client: &Client,
    names: &[String],
    given: Option<String>,
    is_purged: bool,
) -> Result<(), CliError> {
    let (word, volumes) = match names {
        [name] => (name.clone(), format!("volume {name}")),
        names => (names.len().to_string(), format!("{} volumes ({})", names.len(), host::some_of(names))),
    };
    prompt::confirm_at_terminal(client, &word, given, || match is_purged {
        true => format!("All data on {volumes}, including snapshots, will be permanently lost."),
        false => format!(
            "This deletes {volumes}, with snapshots. They are kept for a day, but only if the pool has space."
        ),
    })
}

/// Several volumes get a line each, not a page.
fn text_for(names: &[String]) -> fn(&Volume) -> String {
    if names.len() == 1 { show::volume } else { |volume| format!("{}: done\n", volume.name) }
}

fn report_deletion(
    output: Output,
    name: &str,
    DeleteVolumeResponse { purge_ms, needed_by }: DeleteVolumeResponse,
) -> Result<(), CliError> {
    output.one(
        &json!({ "result": "deleted", "name": name, "purge_ms": purge_ms, "needed_by": needed_by }),
        |_| match purge_ms {
            Some(until) => format!(
                "deleted {name}\n  `gemel volume undelete {name}` restores it until {}\n",
                show_seconds(until)
            ),
            None if needed_by.is_empty() => format!("deleted {name}\n"),
            None => format!("deleted {name}\n  its space is freed after its clones, including {needed_by}\n"),
        },
    )
}

/// Polls a clone until it is independent, and reports each change of its progress on standard error.
async fn until_detached(
    client: &mut Client,
    mut volume: Response<Volume>,
) -> Result<Response<Volume>, CliError> {
    let (name, mut bar) = (volume.get_ref().name.clone(), crate::job::Bar::default());
    while volume.get_ref().detach.is_some() {
        bar.follow(client, format!("detach:{name}")).await?;
        volume = client.get_volume(GetVolumeRequest { name: name.clone() }).await?;
    }
    match volume.get_ref().origin.is_empty() {
        true => Ok(volume),
        false => Err(CliError::Refused(format!("detaching volume {name} was cancelled"))),
    }
}

/// The value of `--compress`.
pub fn compression(switch: Option<&str>) -> Option<bool> {
    switch.map(|switch| switch.eq_ignore_ascii_case("on"))
}
