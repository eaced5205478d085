//! The calls for the cluster and its members: status, settings, maintenance, shutdown and identities.

use super::*;

pub(super) async fn get_status(
    service: &ManagementService,
    request: Request<messages::GetStatusRequest>,
) -> Answer<messages::Status> {
    let mut status = service.control.status().await.map_err(status)?;
    for node in service.other_nodes(&request) {
        if !service.control.is_reachable(&node) {
            continue; // the status already shows it as unreachable
        }
        let asked = async {
            let mut other = service.forwarding_client(Some(node.clone()), false).await.ok()??;
            other.get_status(forwarded(messages::GetStatusRequest {})).await.ok()
        };
        if let Ok(Some(theirs)) = tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await {
            merge(&mut status, theirs.into_inner(), node.as_str());
        }
    }
    status.limiting_node = status.limiting_pool().map(|pool| pool.node.clone()).unwrap_or_default();
    Ok(Response::new(status))
}

pub(super) async fn get_cluster(
    service: &ManagementService,
    _: Request<messages::GetClusterRequest>,
) -> Answer<messages::Cluster> {
    answer(Ok(service.cluster()))
}

pub(super) async fn change_settings(
    service: &ManagementService,
    request: Request<messages::ChangeSettingsRequest>,
) -> Answer<messages::Cluster> {
    answer(service.control.change_settings(request.into_inner()).await)
}

pub(super) async fn replace_member(
    service: &ManagementService,
    request: Request<messages::ReplaceMemberRequest>,
) -> Answer<messages::Cluster> {
    answer(service.control.replace_member(&request.into_inner().name).await)
}

pub(super) async fn remove_member(
    service: &ManagementService,
    request: Request<messages::RemoveMemberRequest>,
) -> Answer<messages::Cluster> {
    answer(service.control.remove_member(&request.into_inner().name).await)
}

pub(super) async fn set_maintenance(
    service: &ManagementService,
    request: Request<messages::SetMaintenanceRequest>,
) -> Answer<messages::Node> {
    service.refresh_hosts().await;
    answer(service.control.set_maintenance(request.into_inner()).await)
}

pub(super) async fn set_room(
    service: &ManagementService,
    request: Request<messages::SetRoomRequest>,
) -> Answer<messages::SetRoomResponse> {
    answer(service.control.set_room(&request.into_inner()).await.map(|()| messages::SetRoomResponse {}))
}

pub(super) async fn shutdown_node(
    service: &ManagementService,
    request: Request<messages::ShutdownNodeRequest>,
) -> Answer<messages::ShutdownNodeResponse> {
    let shutdown = async |message: messages::ShutdownNodeRequest| {
        service.refresh_hosts().await;
        let last_path_hosts = service.control.own_last_path_hosts();
        service.control.shutdown(&message).map(|()| messages::ShutdownNodeResponse { last_path_hosts })
    };
    let node = service.known(&request.get_ref().node)?;
    route_call!(service, request, shutdown_node, |message| node.clone(), shutdown)
}

pub(super) async fn shutdown_cluster(
    service: &ManagementService,
    request: Request<messages::ShutdownClusterRequest>,
) -> Answer<messages::ShutdownClusterResponse> {
    let force = request.into_inner().force;
    cluster_stop::run(&service.control, service.others.as_ref(), force, false).await.map(Response::new)
}

pub(super) async fn stop_volumes(
    service: &ManagementService,
    request: Request<messages::StopVolumesRequest>,
) -> Answer<messages::StopVolumesResponse> {
    let how_long = Duration::from_millis(request.into_inner().milliseconds);
    answer(service.control.stop_volumes(how_long).await.map(|()| messages::StopVolumesResponse {}))
}

pub(super) async fn get_backup(
    service: &ManagementService,
    _: Request<messages::GetBackupRequest>,
) -> Answer<messages::Backup> {
    service.backup().map(Response::new)
}

pub(super) async fn create_administrator(
    service: &ManagementService,
    request: Request<messages::CreateAdministratorRequest>,
) -> Answer<messages::Administrator> {
    service.new_administrator(&request.into_inner().name).map(Response::new)
}

pub(super) async fn revoke_administrator(
    service: &ManagementService,
    request: Request<messages::RevokeAdministratorRequest>,
) -> Answer<messages::RevokeAdministratorResponse> {
    service.revoke(&request.into_inner().name).await?;
    Ok(Response::new(messages::RevokeAdministratorResponse {}))
}

pub(super) async fn create_join_token(
    service: &ManagementService,
    request: Request<messages::CreateJoinTokenRequest>,
) -> Answer<messages::JoinToken> {
    service.new_join_token(request.into_inner()).map(Response::new)
}

pub(super) async fn get_activity(
    service: &ManagementService,
    _: Request<messages::GetActivityRequest>,
) -> Answer<messages::GetActivityResponse> {
    let activity = serde_json::to_vec(&service.own_activity());
    let activity = activity.map_err(|error| internal(Message::plain(error)))?;
    Ok(Response::new(messages::GetActivityResponse { activity }))
}

pub(super) async fn get_performance(
    service: &ManagementService,
    request: Request<messages::GetPerformanceRequest>,
) -> Answer<messages::Performance> {
    let messages::GetPerformanceRequest { node, volume } = request.get_ref();
    let node = service.known(node)?.or_else(|| service.control.primary_of(volume));
    match service.forwarding_client(node, is_forwarded(&request)).await? {
        Some(mut other) => other.get_performance(forwarded(request.into_inner())).await,
        None => answer(service.control.performance(volume).await),
    }
}
