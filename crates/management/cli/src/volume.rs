//! `gemel volume`.

use std::time::Duration;

use serde_json::json;
use tonic::Response;
use tonic::transport::Channel;

use super::args::{Tier, VolumeVerb};
use super::commands::Output;
use super::error::CliError;
use super::{image, prompt, show};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    AdoptVolumesRequest, CreateVolumeRequest, DeleteVolumeRequest, DetachCloneRequest, GetVolumeRequest,
    ListChapRequest, ListVolumesRequest, MoveVolumeRequest, PurgeVolumeRequest, RenameVolumeRequest,
    ResizeVolumeRequest, SetVolumeHomeRequest, SetVolumeRequest, UndeleteVolumeRequest, Volume,
};
use gemel_rpc::time::show_seconds;
use gemel_service::terminal;

type Client = ManagementClient<Channel>;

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
            description,
            label,
            if_not_exists,
        } => {
            require_upgrade(client, description.is_some() || !label.is_empty() || if_not_exists).await?;
            let request = CreateVolumeRequest {
                name,
                size_bytes: size,
                sector_bytes: sector.bytes,
                physical_sector_bytes: sector.physical_bytes,
                local,
                primary: primary.unwrap_or_default(),
                tier: tier.map_or("", Tier::name).to_owned(),
                description: description.unwrap_or_default(),
                labels: label.into_iter().collect(),
                if_not_exists,
                ..CreateVolumeRequest::default()
            };
            with_tier(client.create_volume(request).await?, tier)?
        }
        VolumeVerb::Set { name, iops, bandwidth, quota, reserve, tier, description, label, remove_label } => {
            let request = SetVolumeRequest {
                name,
                iops,
                bandwidth_bytes_per_second: bandwidth,
                quota_bytes: quota,
                reserved_bytes: reserve,
                tier: tier.map_or("", Tier::name).to_owned(),
                description,
                labels: remove_label.into_iter().chain(label).collect(),
                ..SetVolumeRequest::default()
            };
            require_upgrade(client, request.description.is_some() || !request.labels.is_empty()).await?;
            with_tier(client.set_volume(request).await?, tier)?
        }
        VolumeVerb::Clone(arguments) => client.clone_volume(arguments.request()).await?,
        VolumeVerb::Detach { name, wait, cancel } => {
            let started = client.detach_clone(DetachCloneRequest { name, cancel }).await?;
            if wait { until_detached(client, started).await? } else { started }
        }
        VolumeVerb::Rename { name, new_name } => {
            client.rename_volume(RenameVolumeRequest { name, new_name }).await?
        }
        VolumeVerb::Move { name, to } => client.move_volume(MoveVolumeRequest { name, to }).await?,
        VolumeVerb::Home { name, node } => {
            let home = if node == "none" { String::new() } else { node };
            client.set_volume_home(SetVolumeHomeRequest { name, home }).await?
        }
        VolumeVerb::Show { name } => client.get_volume(GetVolumeRequest { name }).await?,
        VolumeVerb::Resize { name, size, shrink } => {
            let size = size.size.or(size.positional).unwrap_or_default();
            require_upgrade(client, size.add_bytes > 0).await?;
            client
                .resize_volume(ResizeVolumeRequest {
                    name,
                    size_bytes: size.size_bytes,
                    add_bytes: size.add_bytes,
                    shrink,
                })
                .await?
        }
        VolumeVerb::Undelete { name } => client.undelete_volume(UndeleteVolumeRequest { name }).await?,
        VolumeVerb::List { search, label, deleted } => {
            let request =
                ListVolumesRequest { search: search.join(" "), labels: label.into_iter().collect(), deleted };
            require_upgrade(client, request != ListVolumesRequest::default()).await?;
            let volumes = client.list_volumes(request).await?.into_inner().volumes;
            return output.list(&volumes, if deleted { show::deleted_volumes } else { show::volumes });
        }
        VolumeVerb::Adopt { name, new_name, size, node } => {
            let [name, new_name, node] = [name, new_name, node].map(Option::unwrap_or_default);
            let request = AdoptVolumesRequest { name, new_name, size_bytes: size.unwrap_or(0), node };
            return output.list(&client.adopt_volumes(request).await?.into_inner().volumes, show::volumes);
        }
        VolumeVerb::Export(arguments) => return image::export(client, output, arguments).await,
        VolumeVerb::Import(arguments) => return image::import(client, output, arguments).await,
        VolumeVerb::Delete { name, force, confirm, purge } => {
            return delete(client, output, DeleteVolumeRequest { name, force, purge }, confirm).await;
        }
        VolumeVerb::Purge { name, confirm } => {
            prompt::confirm_at_terminal(&name, confirm, || permanent_loss(&name))?;
            client.purge_volume(PurgeVolumeRequest { name: name.clone() }).await?;
            return output.done("purged", &name);
        }
    };
    output.one(&volume.into_inner(), show::volume)
}

async fn delete(
    client: &mut Client,
    output: Output,
    request: DeleteVolumeRequest,
    confirm: Option<String>,
) -> Result<(), CliError> {
    let name = request.name.clone();
    prompt::confirm_at_terminal(&name, confirm, || match request.purge {
        true => permanent_loss(&name),
        false => format!(
            "Volume {name} and its snapshots will be deleted. They are kept for a day, but only if the pool has space."
        ),
    })?;
    let purge_ms = client.delete_volume(request).await?.into_inner().purge_ms;
    output.one(&json!({ "result": "deleted", "name": name, "purge_ms": purge_ms }), |_| match purge_ms {
        Some(until) => format!(
            "deleted {name}\n  `gemel volume undelete {name}` restores it until {}\n",
            show_seconds(until)
        ),
        None => format!("deleted {name}\n"),
    })
}

fn permanent_loss(name: &str) -> String {
    format!("All data on volume {name}, including its snapshots, will be permanently lost.")
}

/// Polls a clone until it is independent, and reports each change of its progress on standard error.
async fn until_detached(
    client: &mut Client,
    mut volume: Response<Volume>,
) -> Result<Response<Volume>, CliError> {
    let (name, mut reported) = (volume.get_ref().name.clone(), String::new());
    while let Some(detach) = &volume.get_ref().detach {
        let progress = show::detach(detach);
        if std::mem::replace(&mut reported, progress.clone()) != progress {
            terminal::notice(&format!("{name}: {progress}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        volume = client.get_volume(GetVolumeRequest { name: name.clone() }).await?;
    }
    match volume.get_ref().origin.is_empty() {
        true => Ok(volume),
        false => Err(CliError::Refused(format!("detaching volume {name} was cancelled"))),
    }
}

/// If `is_needed`, fails on a node of an older release, which would silently ignore the new fields of a request.
pub async fn require_upgrade(client: &mut Client, is_needed: bool) -> Result<(), CliError> {
    if is_needed {
        // A cheap call that came with those fields.
        client.list_chap(ListChapRequest {}).await?;
    }
    Ok(())
}

/// Checks that the node has applied a tier policy. An older release ignores the field, and reports no policy.
fn with_tier(answer: Response<Volume>, tier: Option<Tier>) -> Result<Response<Volume>, CliError> {
    let volume = answer.get_ref();
    if matches!(tier, None | Some(Tier::Auto)) || !volume.tier.is_empty() {
        return Ok(answer);
    }
    Err(CliError::Refused(format!(
        "the node runs an older release, which ignored --tier but carried out the rest of the command: upgrade all \
         members, then set the tier policy of volume {}",
        volume.name
    )))
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
