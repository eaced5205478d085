//! The calls for snapshots.

use super::*;

pub(super) async fn create_snapshot(
    service: &ManagementService,
    request: Request<messages::CreateSnapshotRequest>,
) -> Answer<messages::Snapshot> {
    let wanted = request.get_ref().clone();
    let created = route_call!(
        service,
        request,
        create_snapshot,
        |message| service.control.primary_of(&message.volume),
        |message| service.control.create_snapshot(message)
    );
    match created {
        Err(refusal) if wanted.if_not_exists && refusal.code() == Code::AlreadyExists => {
            existing(service, &wanted.volume, &wanted.name).await?.map(Response::new).ok_or(refusal)
        }
        created => created,
    }
}

pub(super) async fn create_snapshot_group(
    service: &ManagementService,
    request: Request<messages::CreateSnapshotGroupRequest>,
) -> Answer<messages::ListSnapshotsResponse> {
    let wanted = request.get_ref();
    if wanted.if_not_exists && !wanted.volumes.is_empty() {
        let mut snapshots = Vec::new();
        for volume in &wanted.volumes {
            snapshots.extend(existing(service, volume, &wanted.name).await?);
        }
        if snapshots.len() == wanted.volumes.len() {
            return answer(Ok(messages::ListSnapshotsResponse { snapshots }));
        }
    }
    let create = async |message: messages::CreateSnapshotGroupRequest| {
        let reach = async |node| service.forwarding_client(Some(node), false).await;
        let snapshots = service.control.create_snapshot_group(message, reach).await;
        snapshots.map(|snapshots| messages::ListSnapshotsResponse { snapshots })
    };
    route_call!(
        service,
        request,
        create_snapshot_group,
        |message| service.control.leader_of(&message.volumes),
        create
    )
}

pub(super) async fn list_snapshots(
    service: &ManagementService,
    request: Request<messages::ListSnapshotsRequest>,
) -> Answer<messages::ListSnapshotsResponse> {
    let volume = request.get_ref().volume.clone();
    if request.get_ref().only_here {
        let snapshots = service.control.set_aside(&volume).await.map_err(status)?;
        return Ok(Response::new(messages::ListSnapshotsResponse { snapshots }));
    }
    let is_forwarded = is_forwarded(&request);
    let mut snapshots = if volume.is_empty() {
        let mut snapshots = service.control.snapshots("").await.map_err(status)?;
        for node in service.other_nodes(&request) {
            // Skip the volumes of an unreachable node; `status` reports that it is down.
            if let Ok(Some(mut other)) = service.forwarding_client(Some(node), false).await {
                let message = messages::ListSnapshotsRequest::default();
                snapshots.extend(other.list_snapshots(forwarded(message)).await?.into_inner().snapshots);
            }
        }
        snapshots
    } else {
        let list = async |message: messages::ListSnapshotsRequest| {
            let snapshots = service.control.snapshots(&message.volume).await;
            snapshots.map(|snapshots| messages::ListSnapshotsResponse { snapshots })
        };
        let listed = route_call!(
            service,
            request,
            list_snapshots,
            |message| service.control.primary_of(&message.volume),
            list
        );
        listed?.into_inner().snapshots
    };
    if !is_forwarded {
        // An unreachable node is skipped here and reported by `status`.
        snapshots.extend(service.set_aside(&volume).await.0);
        snapshots.sort_by(|one, other| (&one.volume, one.taken_ms).cmp(&(&other.volume, other.taken_ms)));
    }
    Ok(Response::new(messages::ListSnapshotsResponse { snapshots }))
}

pub(super) async fn delete_snapshot(
    service: &ManagementService,
    request: Request<messages::DeleteSnapshotRequest>,
) -> Answer<messages::DeleteSnapshotResponse> {
    let delete = async |message| {
        let deleted = service.control.delete_snapshot(message).await;
        deleted.map(|()| messages::DeleteSnapshotResponse {})
    };
    route_call!(
        service,
        request,
        delete_snapshot,
        |message| service.control.primary_of(&message.volume),
        delete
    )
}

pub(super) async fn roll_back_snapshot(
    service: &ManagementService,
    request: Request<messages::RollBackSnapshotRequest>,
) -> Answer<messages::Snapshot> {
    let sessions = service.sessions_of(&request.get_ref().volume).await?;
    route_call!(
        service,
        request,
        roll_back_snapshot,
        |message| service.control.primary_of(&message.volume),
        |message| service.control.roll_back(message, sessions)
    )
}

pub(super) async fn set_snapshot_schedule(
    service: &ManagementService,
    request: Request<messages::SetSnapshotScheduleRequest>,
) -> Answer<messages::Volume> {
    answer(service.control.set_snapshot_schedule(request.into_inner()).await)
}

pub(super) async fn set_retention_window(
    service: &ManagementService,
    request: Request<messages::SetRetentionWindowRequest>,
) -> Answer<messages::Volume> {
    answer(service.control.set_retention_window(request.into_inner()).await)
}

pub(super) async fn join_group(
    service: &ManagementService,
    request: Request<Streaming<messages::JoinSnapshotGroupRequest>>,
) -> Answer<Answers<messages::JoinSnapshotGroupResponse>> {
    let mut steps = request.into_inner();
    let first = steps.message().await?.unwrap_or_default();
    let answers = service.control.join_snapshot_group(first, steps).await.map_err(status)?;
    Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
}

/// The snapshot with this name, if there is one.
async fn existing(
    service: &ManagementService,
    volume: &str,
    name: &str,
) -> Result<Option<messages::Snapshot>, Status> {
    let wanted = messages::ListSnapshotsRequest { volume: volume.to_owned(), only_here: false };
    let listed = list_snapshots(service, Request::new(wanted)).await?.into_inner();
    Ok(listed.snapshots.into_iter().find(|snapshot| snapshot.name == name && snapshot.volume == volume))
}
