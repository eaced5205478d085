//! The calls for volumes and clones.

use super::*;
use gemel_cluster::state::user::Role;

pub(super) async fn create_volume(
    service: &ManagementService,
    request: Request<messages::CreateVolumeRequest>,
) -> Answer<messages::Volume> {
    let wanted = request.get_ref();
    check_supported(
        service,
        &properties_of(wanted),
        wanted.if_not_exists
            || wanted.mirrored.is_some()
            || wanted.quota_bytes > 0
            || wanted.reserved_bytes > 0,
    )?;
    check_may_limit(service, role_of(&request), &properties_of(wanted))?;
    let create = async |message: messages::CreateVolumeRequest| {
        let peer = if message.reserved_bytes > 0 { service.other_pool().await } else { None };
        service.control.create_volume_beside(message, peer).await
    };
    let node = |message: &messages::CreateVolumeRequest| match service.control.primary_of(&message.name) {
        Some(primary) if message.if_not_exists && (message.local || message.mirrored == Some(false)) => {
            Some(primary)
        }
        _ if message.local || message.mirrored == Some(false) => message.primary.parse().ok(),
        _ => None,
    };
    route_call!(service, request, create_volume, |message| node(&message), create)
}

pub(super) async fn list_volumes(
    service: &ManagementService,
    request: Request<messages::ListVolumesRequest>,
) -> Answer<messages::ListVolumesResponse> {
    let wanted = request.into_inner();
    let volumes = if wanted.deleted {
        service.control.deleted_volumes().await
    } else {
        service.control.volumes().await
    };
    let volumes = volumes.map_err(status)?.into_iter().filter(|volume| wanted.matches(volume)).collect();
    answer(Ok(messages::ListVolumesResponse { volumes }))
}

pub(super) async fn get_volume(
    service: &ManagementService,
    mut request: Request<messages::GetVolumeRequest>,
) -> Answer<messages::Volume> {
    request.get_mut().name = service.control.volume_name_of(&request.get_ref().name);
    // The primary has more detail. If it is unreachable, return what this node knows.
    let primary = service.control.primary_of(&request.get_ref().name);
    let was_forwarded = is_forwarded(&request);
    let primary = primary.filter(|node| !was_forwarded && service.control.is_reachable(node));
    let message = request.into_inner();
    let asked = async {
        let mut other = service.forwarding_client(primary, false).await.ok()??;
        other.get_volume(forwarded(message.clone())).await.ok()
    };
    match tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await {
        Ok(Some(theirs)) => Ok(theirs),
        // The other node relies on this session count before it deletes a volume, so stale data is not acceptable.
        _ if was_forwarded => answer(service.control.volume(&message.name).await),
        _ => answer(service.control.look_at_volume(&message.name).await),
    }
}

pub(super) async fn set_volume(
    service: &ManagementService,
    request: Request<messages::SetVolumeRequest>,
) -> Answer<messages::Volume> {
    check_supported(service, request.get_ref(), false)?;
    check_may_limit(service, role_of(&request), request.get_ref())?;
    let set = async |message: messages::SetVolumeRequest| {
        let peer = if message.reserved_bytes.is_some() { service.other_pool().await } else { None };
        service.control.set_volume(message, peer).await
    };
    route_call!(service, request, set_volume, |message| service.control.primary_of(&message.name), set)
}

/// Recovery points and deleted volumes give way to a quota or a reservation, and only administrators may destroy them.
#[allow(clippy::result_large_err)] // the type that tonic requires
fn check_may_limit(
    service: &ManagementService,
    role: Role,
    wanted: &messages::SetVolumeRequest,
) -> Result<(), Status> {
    if role >= Role::Administrator {
        return Ok(());
    }
    let reason = service.control.look(|state| {
        let record = wanted.name.parse().ok().and_then(|name| state.volume(&name));
        let before = record.map(|record| record.limits).unwrap_or_default();
        let is_lower = |bytes: u64| bytes > 0 && (before.quota_bytes == 0 || bytes < before.quota_bytes);
        if wanted.quota_bytes.is_some_and(is_lower)
            && record.is_some_and(|own| own.retention_seconds.is_some())
        {
            return Some(message!("quota-needs-administrator", volume = wanted.name));
        }
        let at_risk =
            state.volumes().find(|record| record.is_deleted() || record.retention_seconds.is_some());
        let at_risk = at_risk.filter(|_| wanted.reserved_bytes > Some(before.reserved_bytes))?;
        Some(message!("reservation-needs-administrator", volume = at_risk.name))
    });
    reason.map_or(Ok(()), |reason| Err(error::status(Code::PermissionDenied, reason)))
}

pub(super) async fn resize_volume(
    service: &ManagementService,
    request: Request<messages::ResizeVolumeRequest>,
) -> Answer<messages::Volume> {
    if request.get_ref().add_bytes > 0 {
        service.control.check_lifecycle_format().map_err(status)?;
    }
    route_call!(
        service,
        request,
        resize_volume,
        |message| service.control.primary_of(&message.name),
        |message| service.control.resize_volume(message)
    )
}

pub(super) async fn rename_volume(
    service: &ManagementService,
    request: Request<messages::RenameVolumeRequest>,
) -> Answer<messages::Volume> {
    service.control.check_lifecycle_format().map_err(status)?;
    route_call!(
        service,
        request,
        rename_volume,
        |message| service.control.primary_of(&message.name),
        |message| service.control.rename_volume(message)
    )
}

pub(super) async fn move_volume(
    service: &ManagementService,
    request: Request<messages::MoveVolumeRequest>,
) -> Answer<messages::Volume> {
    route_call!(
        service,
        request,
        move_volume,
        |message| service.control.primary_of(&message.name),
        |message| { service.control.move_volume(message) }
    )
}

pub(super) async fn set_volume_home(
    service: &ManagementService,
    request: Request<messages::SetVolumeHomeRequest>,
) -> Answer<messages::Volume> {
    answer(service.control.set_volume_home(request.into_inner()).await)
}

pub(super) async fn force_primary(
    service: &ManagementService,
    request: Request<messages::ForcePrimaryRequest>,
) -> Answer<messages::Volume> {
    let node = service.known(&request.get_ref().node)?;
    route_call!(service, request, force_primary, |message| node.clone(), |message| service
        .control
        .force_primary(message))
}

pub(super) async fn adopt_volumes(
    service: &ManagementService,
    request: Request<messages::AdoptVolumesRequest>,
) -> Answer<messages::ListVolumesResponse> {
    match service.named(&request, &request.get_ref().node).await? {
        Some(mut other) => other.adopt_volumes(forwarded(request.into_inner())).await,
        None => answer(service.control.adopt_volumes(request.into_inner()).await),
    }
}

pub(super) async fn delete_volume(
    service: &ManagementService,
    request: Request<messages::DeleteVolumeRequest>,
) -> Answer<messages::DeleteVolumeResponse> {
    // Count sessions here, because a primary of an older release would count only its own.
    let messages::DeleteVolumeRequest { name, force, .. } = request.get_ref();
    let sessions = if *force { 0 } else { service.sessions_of(name).await? };
    if sessions > 0 {
        return Err(failed_precondition(message!("volume-delete-has-sessions", volume = name, sessions)));
    }
    let delete = async |message: messages::DeleteVolumeRequest| {
        service.check_no_set_aside_snapshots(&message.name).await?;
        service.control.delete_or_purge_volume(message).await
    };
    route_call!(service, request, delete_volume, |message| service.control.primary_of(&message.name), delete)
}

pub(super) async fn undelete_volume(
    service: &ManagementService,
    request: Request<messages::UndeleteVolumeRequest>,
) -> Answer<messages::Volume> {
    answer(service.control.undelete_volume(&request.into_inner().name).await)
}

pub(super) async fn purge_volume(
    service: &ManagementService,
    request: Request<messages::PurgeVolumeRequest>,
) -> Answer<messages::PurgeVolumeResponse> {
    answer(
        service
            .control
            .purge_volume(&request.into_inner().name)
            .await
            .map(|()| messages::PurgeVolumeResponse {}),
    )
}

pub(super) async fn clone_volume(
    service: &ManagementService,
    request: Request<messages::CloneVolumeRequest>,
) -> Answer<messages::Volume> {
    route_call!(
        service,
        request,
        clone_volume,
        |message| service.control.primary_of(&message.volume),
        |message| service.control.clone_volume(message)
    )
}

pub(super) async fn detach_clone(
    service: &ManagementService,
    request: Request<messages::DetachCloneRequest>,
) -> Answer<messages::Volume> {
    answer(service.control.detach_clone(request.into_inner()).await)
}

/// Refuses, before a request is forwarded, the settings that a node of an older release would ignore.
#[allow(clippy::result_large_err)] // the type that tonic requires
fn check_supported(
    service: &ManagementService,
    settings: &messages::SetVolumeRequest,
    has_other_new_fields: bool,
) -> Result<(), Status> {
    service.control.requested_tier(&settings.tier).map_err(status)?;
    let numbers = [
        settings.iops_limit,
        settings.bytes_per_second_limit,
        settings.size_bytes,
        settings.retention_seconds,
    ];
    let has_texts = settings.description.is_some() || settings.home.is_some() || !settings.labels.is_empty();
    if has_other_new_fields || has_texts || numbers.iter().any(Option::is_some) {
        service.control.check_lifecycle_format().map_err(status)?;
    }
    Ok(())
}
