//! The calls for hosts: their sessions, load, reservations and access.

use super::*;

pub(super) async fn list_hosts(
    service: &ManagementService,
    request: Request<messages::ListHostsRequest>,
) -> Answer<messages::ListHostsResponse> {
    let volume = request.into_inner().volume;
    service.refresh_hosts().await;
    let mut listed = service.control.hosts(&volume).map_err(status)?;
    let wanted = messages::GetLoadRequest { seconds: HOST_LOAD_SECONDS, volume, initiator: String::new() };
    let load = get_load(service, Request::new(wanted)).await?.into_inner();
    for host in &mut listed.hosts {
        host.load =
            Some(load.hosts.iter().find(|load| load.name == host.initiator).cloned().unwrap_or_default());
    }
    answer(Ok(listed))
}

pub(super) async fn acknowledge_host(
    service: &ManagementService,
    request: Request<messages::AcknowledgeHostRequest>,
) -> Answer<messages::AcknowledgeHostResponse> {
    answer(
        service
            .control
            .acknowledge_host(request.into_inner())
            .await
            .map(|()| messages::AcknowledgeHostResponse {}),
    )
}

pub(super) async fn get_sessions(
    service: &ManagementService,
    _: Request<messages::GetSessionsRequest>,
) -> Answer<messages::GetSessionsResponse> {
    answer(service.control.own_sessions().await)
}

pub(super) async fn get_load(
    service: &ManagementService,
    request: Request<messages::GetLoadRequest>,
) -> Answer<messages::Load> {
    let mut load = service.control.load(request.get_ref()).map_err(status)?;
    if let Some(node) = service.other_nodes(&request).pop() {
        let wanted = forwarded(request.into_inner());
        match service.ask_other(|mut other| async move { other.get_load(wanted).await }).await {
            Some(theirs) => load.add(theirs),
            None => load.missing_nodes.push(node.to_string()),
        }
    }
    answer(Ok(load))
}

pub(super) async fn list_reservations(
    service: &ManagementService,
    request: Request<messages::ListReservationsRequest>,
) -> Answer<messages::ListReservationsResponse> {
    let mut reservations = service.control.reservations(&request.get_ref().volume).await.map_err(status)?;
    if !is_forwarded(&request) {
        let wanted = forwarded(request.into_inner());
        let theirs =
            service.ask_other(|mut other| async move { other.list_reservations(wanted).await }).await;
        // Only a volume's primary knows a reservation made with RESERVE.
        reservations.extend(theirs.unwrap_or_default().reservations);
        reservations.sort_by(|one, other| one.volume.cmp(&other.volume));
        reservations.dedup_by(|one, other| one.volume == other.volume);
    }
    answer(Ok(messages::ListReservationsResponse { reservations }))
}

pub(super) async fn clear_reservations(
    service: &ManagementService,
    request: Request<messages::ClearReservationsRequest>,
) -> Answer<messages::ClearReservationsResponse> {
    let clear = async |message: messages::ClearReservationsRequest| {
        service
            .control
            .clear_reservations(&message.volume)
            .await
            .map(|()| messages::ClearReservationsResponse {})
    };
    route_call!(
        service,
        request,
        clear_reservations,
        |message| service.control.primary_of(&message.volume),
        clear
    )
}

pub(super) async fn allow_access(
    service: &ManagementService,
    request: Request<messages::AllowAccessRequest>,
) -> Answer<messages::AllowAccessResponse> {
    let allow = async |mut message: messages::AllowAccessRequest| {
        if let Some((volume, snapshot)) = message.volume.split_once('@') {
            let export = service.control.export_snapshot(volume, snapshot, &message.initiator).await?;
            (message.volume, message.read_only) = (export.to_string(), true);
        }
        service.control.allow_access(message.clone()).await?;
        let messages::Volume { name, target, wwid, .. } = service.control.volume_identity(&message.volume)?;
        Ok(messages::AllowAccessResponse { volume: name, target, wwid })
    };
    // Only a volume's primary can clone its snapshots.
    route_call!(
        service,
        request,
        allow_access,
        |message| message.volume.split_once('@').and_then(|(volume, _)| service.control.primary_of(volume)),
        allow
    )
}

pub(super) async fn deny_access(
    service: &ManagementService,
    request: Request<messages::DenyAccessRequest>,
) -> Answer<messages::DenyAccessResponse> {
    let mut message = request.into_inner();
    if let Some((volume, snapshot)) = message.volume.split_once('@') {
        message.volume = service.control.snapshot_export(volume, snapshot).map_err(status)?.name.to_string();
    }
    let name = message.volume.clone();
    service.control.deny_access(message).await.map_err(status)?;
    if service.control.is_unused_export(&name) {
        service
            .delete_volume(Request::new(messages::DeleteVolumeRequest { name, force: true, purge: true }))
            .await?;
    }
    answer(Ok(messages::DenyAccessResponse {}))
}

pub(super) async fn list_access(
    service: &ManagementService,
    request: Request<messages::ListAccessRequest>,
) -> Answer<messages::ListAccessResponse> {
    let entries = service.control.access(&request.into_inner().volume).await;
    answer(entries.map(|entries| messages::ListAccessResponse { entries }))
}

pub(super) async fn list_host_groups(
    service: &ManagementService,
    _: Request<messages::ListHostGroupsRequest>,
) -> Answer<messages::ListHostGroupsResponse> {
    answer(Ok(messages::ListHostGroupsResponse { groups: service.control.host_groups() }))
}

pub(super) async fn change_host_group(
    service: &ManagementService,
    request: Request<messages::ChangeHostGroupRequest>,
) -> Answer<messages::HostGroup> {
    answer(service.control.change_host_group(request.into_inner()).await)
}

pub(super) async fn remove_host_group(
    service: &ManagementService,
    request: Request<messages::RemoveHostGroupRequest>,
) -> Answer<messages::RemoveHostGroupResponse> {
    let removed = service.control.remove_host_group(&request.into_inner().name).await;
    answer(removed.map(|()| messages::RemoveHostGroupResponse {}))
}

pub(super) async fn set_chap(
    service: &ManagementService,
    request: Request<messages::SetChapRequest>,
) -> Answer<messages::SetChapResponse> {
    let set = service.control.set_chap(request.into_inner()).await;
    answer(set.map(|()| messages::SetChapResponse {}))
}

pub(super) async fn list_chap(
    service: &ManagementService,
    _: Request<messages::ListChapRequest>,
) -> Answer<messages::ListChapResponse> {
    answer(Ok(messages::ListChapResponse { credentials: service.control.chap_users() }))
}

pub(super) async fn clear_chap(
    service: &ManagementService,
    request: Request<messages::ClearChapRequest>,
) -> Answer<messages::ClearChapResponse> {
    let cleared = service.control.clear_chap(request.into_inner()).await;
    answer(cleared.map(|()| messages::ClearChapResponse {}))
}

impl ManagementService {
    /// Keeps this node's copy of both nodes' sessions current, until the task is cancelled.
    pub async fn watch_hosts(self: Arc<Self>) {
        loop {
            self.refresh_hosts().await;
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    pub(super) async fn refresh_hosts(&self) {
        let wanted = forwarded(messages::GetSessionsRequest {});
        let theirs = self.ask_other(|mut other| async move { other.get_sessions(wanted).await });
        // If the data plane hangs, the status says so, and the last known sessions stay.
        let (_, theirs) = tokio::join!(self.control.own_sessions(), theirs);
        self.control.set_other_sessions(theirs);
    }
}

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The period of the load in the list of hosts.
const HOST_LOAD_SECONDS: u64 = 10;
