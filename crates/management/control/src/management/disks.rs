//! The calls for disks and pools.

use super::*;

pub(super) async fn list_disks(
    service: &ManagementService,
    request: Request<messages::ListDisksRequest>,
) -> Answer<messages::ListDisksResponse> {
    // Skip the disks of an unreachable node; `status` reports that it is down.
    let (listed, _) = service.collect_disks(service.other_nodes(&request)).await?;
    Ok(Response::new(listed))
}

pub(super) async fn fail_disk(
    service: &ManagementService,
    request: Request<messages::FailDiskRequest>,
) -> Answer<messages::Disk> {
    let messages::FailDiskRequest { node, disk, .. } = request.get_ref();
    match service.with_disk(&request, node, disk).await? {
        Some(mut other) => other.fail_disk(forwarded(request.into_inner())).await,
        None => answer(service.control.fail_disk(request.into_inner()).await),
    }
}

pub(super) async fn replace_disk(
    service: &ManagementService,
    request: Request<messages::ReplaceDiskRequest>,
) -> Answer<messages::Disk> {
    let messages::ReplaceDiskRequest { node, disk, .. } = request.get_ref();
    match service.with_disk(&request, node, disk).await? {
        Some(mut other) => other.replace_disk(forwarded(request.into_inner())).await,
        None => answer(service.control.replace_disk(request.into_inner()).await),
    }
}

pub(super) async fn change_spare(
    service: &ManagementService,
    request: Request<messages::ChangeSpareRequest>,
) -> Answer<messages::Pool> {
    match service.named(&request, &request.get_ref().node).await? {
        Some(mut other) => other.change_spare(forwarded(request.into_inner())).await,
        None => answer(service.control.change_spare(request.into_inner()).await),
    }
}

pub(super) async fn set_rebuild_priority(
    service: &ManagementService,
    request: Request<messages::SetRebuildPriorityRequest>,
) -> Answer<messages::Pool> {
    match service.named(&request, &request.get_ref().node).await? {
        Some(mut other) => other.set_rebuild_priority(forwarded(request.into_inner())).await,
        None => answer(service.control.set_rebuild_priority(request.into_inner()).await),
    }
}

pub(super) async fn control_scrub(
    service: &ManagementService,
    request: Request<messages::ControlScrubRequest>,
) -> Answer<messages::Scrub> {
    match service.named(&request, &request.get_ref().node).await? {
        Some(mut other) => other.control_scrub(forwarded(request.into_inner())).await,
        None => answer(service.control.control_scrub(request.into_inner()).await),
    }
}

pub(super) async fn expand_pool(
    service: &ManagementService,
    request: Request<messages::ExpandPoolRequest>,
) -> Answer<messages::PoolExpansion> {
    match service.named(&request, &request.get_ref().node).await? {
        Some(mut other) => other.expand_pool(forwarded(request.into_inner())).await,
        None => answer(service.control.expand_pool(request.into_inner(), service.other_pool().await).await),
    }
}

pub(super) async fn get_pool(
    service: &ManagementService,
    request: Request<messages::GetPoolRequest>,
) -> Answer<messages::Pool> {
    match service.named(&request, &request.get_ref().node).await? {
        Some(mut other) => other.get_pool(forwarded(request.into_inner())).await,
        None => answer(service.control.look_at_pool().await),
    }
}
