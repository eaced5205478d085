//! The gRPC management service: passes each call to [`Control`] and converts refusals to gRPC statuses.
//!
//! Any node accepts any call. A call that only the other node can handle, because it serves the volume or has the disk,
//! is forwarded to it, at most one hop. If the volume has just moved, the call is retried on its new primary.
//!
//! A long file, because the service trait has to be implemented in one place. Each call takes only a few lines.

mod credentials;
mod events;
#[macro_use]
mod forwarding;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use self::events::{send_events, with_node_marker};
pub use self::forwarding::PEER_QUERY_TIMEOUT;
use self::forwarding::{MAX_TRIES, RETRY_DELAY, merge};
use super::alerts::Alerts;
use super::calls::role_of;
use super::cluster_stop;
use super::control::{Control, Refusal};
use super::history::History;
use super::images::Answers;
use gemel_cluster::name::NameError;
use gemel_message::{Message, ToMessage, message};
use gemel_node::event_log::EventLog;
use gemel_node::peer_clients::{PeerClients, forwarded, is_forwarded};
use gemel_peer::joining::service::JoinService;
use gemel_rpc::error;
use gemel_rpc::management as messages;
use gemel_rpc::management::management_server::Management;

/// Number of events buffered for a subscriber.
const EVENT_BUFFER: usize = 64;
/// Maximum number of past events that one call can request.
const EVENT_LIMIT: u32 = 100_000;

/// The management service.
pub struct ManagementService {
    pub(super) control: Arc<Control>,
    events: EventLog,
    alerts: Arc<Alerts>,
    desk: Option<Arc<JoinService>>,
    others: Option<PeerClients>,
    /// Addresses of this node's console.
    consoles: Vec<String>,
    history: Arc<History>,
}

impl ManagementService {
    /// The service of a node. In a pair it also has a join service and clients for the other node.
    #[must_use]
    pub fn new(
        control: Arc<Control>,
        events: EventLog,
        alerts: Arc<Alerts>,
        desk: Option<Arc<JoinService>>,
        others: Option<PeerClients>,
        consoles: Vec<String>,
        history: Arc<History>,
    ) -> Self {
        Self { control, events, alerts, desk, others, consoles, history }
    }
}

type Answer<T> = Result<Response<T>, Status>;
type Events = Pin<Box<dyn Stream<Item = Result<messages::Event, Status>> + Send>>;

#[tonic::async_trait]
impl Management for ManagementService {
    type StreamEventsStream = Events;
    type ReadVolumeStream = Answers<messages::VolumePiece>;
    type WriteVolumeStream = Answers<messages::WriteVolumeResponse>;
    type JoinSnapshotGroupStream = Answers<messages::JoinSnapshotGroupResponse>;

    async fn get_status(&self, request: Request<messages::GetStatusRequest>) -> Answer<messages::Status> {
        let mut status = self.control.status().await.map_err(status)?;
        for node in self.other_nodes(&request) {
            if !self.control.is_reachable(&node) {
                continue; // the status already shows it as unreachable
            }
            let asked = async {
                let mut other = self.forwarding_client(Some(node.clone()), false).await.ok()??;
                other.get_status(forwarded(messages::GetStatusRequest {})).await.ok()
            };
            if let Ok(Some(theirs)) = tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await {
                merge(&mut status, theirs.into_inner(), node.as_str());
            }
        }
        status.limiting_node = status.limiting_pool().map(|pool| pool.node.clone()).unwrap_or_default();
        Ok(Response::new(status))
    }

    async fn get_cluster(&self, _: Request<messages::GetClusterRequest>) -> Answer<messages::Cluster> {
        answer(Ok(self.cluster()))
    }

    async fn replace_member(
        &self,
        request: Request<messages::ReplaceMemberRequest>,
    ) -> Answer<messages::Cluster> {
        answer(self.control.replace_member(&request.into_inner().name).await)
    }

    async fn remove_member(
        &self,
        request: Request<messages::RemoveMemberRequest>,
    ) -> Answer<messages::Cluster> {
        answer(self.control.remove_member(&request.into_inner().name).await)
    }

    async fn create_volume(
        &self,
        request: Request<messages::CreateVolumeRequest>,
    ) -> Answer<messages::Volume> {
        // Checked before forwarding, because a node of an older release would ignore the field.
        self.control.requested_tier(&request.get_ref().tier).map_err(status)?;
        route_call!(
            self,
            request,
            create_volume,
            |message| if message.local { message.primary.parse().ok() } else { None },
            |message| self.control.create_volume(message)
        )
    }

    async fn change_settings(
        &self,
        request: Request<messages::ChangeSettingsRequest>,
    ) -> Answer<messages::Cluster> {
        answer(self.control.change_settings(request.into_inner()).await)
    }

    async fn set_maintenance(
        &self,
        request: Request<messages::SetMaintenanceRequest>,
    ) -> Answer<messages::Node> {
        answer(self.control.set_maintenance(request.into_inner()).await)
    }

    async fn set_room(
        &self,
        request: Request<messages::SetRoomRequest>,
    ) -> Answer<messages::SetRoomResponse> {
        answer(self.control.set_room(&request.into_inner()).await.map(|()| messages::SetRoomResponse {}))
    }

    async fn shutdown_node(
        &self,
        request: Request<messages::ShutdownNodeRequest>,
    ) -> Answer<messages::ShutdownNodeResponse> {
        let shutdown = async |message: messages::ShutdownNodeRequest| {
            self.control.shutdown(&message).map(|()| messages::ShutdownNodeResponse {})
        };
        let node = self.known(&request.get_ref().node)?;
        route_call!(self, request, shutdown_node, |message| node.clone(), shutdown)
    }

    async fn shutdown_cluster(
        &self,
        request: Request<messages::ShutdownClusterRequest>,
    ) -> Answer<messages::ShutdownClusterResponse> {
        let force = request.into_inner().force;
        cluster_stop::run(&self.control, self.others.as_ref(), force, false).await.map(Response::new)
    }

    async fn stop_volumes(
        &self,
        request: Request<messages::StopVolumesRequest>,
    ) -> Answer<messages::StopVolumesResponse> {
        let how_long = Duration::from_millis(request.into_inner().milliseconds);
        answer(self.control.stop_volumes(how_long).await.map(|()| messages::StopVolumesResponse {}))
    }

    async fn set_volume_home(
        &self,
        request: Request<messages::SetVolumeHomeRequest>,
    ) -> Answer<messages::Volume> {
        answer(self.control.set_volume_home(request.into_inner()).await)
    }

    async fn set_volume(&self, request: Request<messages::SetVolumeRequest>) -> Answer<messages::Volume> {
        // Checked before forwarding, because a node of an older release would ignore the field.
        self.control.requested_tier(&request.get_ref().tier).map_err(status)?;
        let set = async |message: messages::SetVolumeRequest| {
            let peer = if message.reserved_bytes.is_some() { self.other_pool().await } else { None };
            self.control.set_volume(message, peer).await
        };
        route_call!(self, request, set_volume, |message| self.control.primary_of(&message.name), set)
    }

    async fn force_primary(
        &self,
        request: Request<messages::ForcePrimaryRequest>,
    ) -> Answer<messages::Volume> {
        let node = self.known(&request.get_ref().node)?;
        route_call!(self, request, force_primary, |message| node.clone(), |message| self
            .control
            .force_primary(message))
    }

    async fn adopt_volumes(
        &self,
        request: Request<messages::AdoptVolumesRequest>,
    ) -> Answer<messages::ListVolumesResponse> {
        match self.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.adopt_volumes(forwarded(request.into_inner())).await,
            None => answer(self.control.adopt_volumes(request.into_inner()).await),
        }
    }

    async fn list_volumes(
        &self,
        _: Request<messages::ListVolumesRequest>,
    ) -> Answer<messages::ListVolumesResponse> {
        let volumes = self.control.volumes().await;
        answer(volumes.map(|volumes| messages::ListVolumesResponse { volumes }))
    }

    async fn get_volume(&self, request: Request<messages::GetVolumeRequest>) -> Answer<messages::Volume> {
        // The primary has more detail. If it is unreachable, return what this node knows.
        let primary = self.control.primary_of(&request.get_ref().name);
        let was_forwarded = is_forwarded(&request);
        let primary = primary.filter(|node| !was_forwarded && self.control.is_reachable(node));
        let message = request.into_inner();
        let asked = async {
            let mut other = self.forwarding_client(primary, false).await.ok()??;
            other.get_volume(forwarded(message.clone())).await.ok()
        };
        match tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await {
            Ok(Some(theirs)) => Ok(theirs),
            // The other node relies on this session count before it deletes a volume, so stale data is not acceptable.
            _ if was_forwarded => answer(self.control.volume(&message.name).await),
            _ => answer(self.control.look_at_volume(&message.name).await),
        }
    }

    async fn create_snapshot(
        &self,
        request: Request<messages::CreateSnapshotRequest>,
    ) -> Answer<messages::Snapshot> {
        route_call!(
            self,
            request,
            create_snapshot,
            |message| self.control.primary_of(&message.volume),
            |message| self.control.create_snapshot(message)
        )
    }

    async fn create_snapshot_group(
        &self,
        request: Request<messages::CreateSnapshotGroupRequest>,
    ) -> Answer<messages::ListSnapshotsResponse> {
        let create = async |message: messages::CreateSnapshotGroupRequest| {
            let reach = async |node| self.forwarding_client(Some(node), false).await;
            let snapshots = self.control.create_snapshot_group(message, reach).await;
            snapshots.map(|snapshots| messages::ListSnapshotsResponse { snapshots })
        };
        route_call!(
            self,
            request,
            create_snapshot_group,
            |message| self.control.leader_of(&message.volumes),
            create
        )
    }

    async fn join_snapshot_group(
        &self,
        request: Request<Streaming<messages::JoinSnapshotGroupRequest>>,
    ) -> Answer<Self::JoinSnapshotGroupStream> {
        let mut steps = request.into_inner();
        let first = steps.message().await?.unwrap_or_default();
        let answers = self.control.join_snapshot_group(first, steps).await.map_err(status)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    async fn list_snapshots(
        &self,
        request: Request<messages::ListSnapshotsRequest>,
    ) -> Answer<messages::ListSnapshotsResponse> {
        let volume = request.get_ref().volume.clone();
        if request.get_ref().only_here {
            let snapshots = self.control.set_aside(&volume).await.map_err(status)?;
            return Ok(Response::new(messages::ListSnapshotsResponse { snapshots }));
        }
        let is_forwarded = is_forwarded(&request);
        let mut snapshots = if volume.is_empty() {
            let mut snapshots = self.control.snapshots("").await.map_err(status)?;
            for node in self.other_nodes(&request) {
                // Skip the volumes of an unreachable node; `status` reports that it is down.
                if let Ok(Some(mut other)) = self.forwarding_client(Some(node), false).await {
                    let message = messages::ListSnapshotsRequest::default();
                    snapshots.extend(other.list_snapshots(forwarded(message)).await?.into_inner().snapshots);
                }
            }
            snapshots
        } else {
            let list = async |message: messages::ListSnapshotsRequest| {
                let snapshots = self.control.snapshots(&message.volume).await;
                snapshots.map(|snapshots| messages::ListSnapshotsResponse { snapshots })
            };
            let listed = route_call!(
                self,
                request,
                list_snapshots,
                |message| self.control.primary_of(&message.volume),
                list
            );
            listed?.into_inner().snapshots
        };
        if !is_forwarded {
            // An unreachable node is skipped here and reported by `status`.
            snapshots.extend(self.set_aside(&volume).await.0);
            snapshots.sort_by(|one, other| (&one.volume, one.taken_ms).cmp(&(&other.volume, other.taken_ms)));
        }
        Ok(Response::new(messages::ListSnapshotsResponse { snapshots }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<messages::DeleteSnapshotRequest>,
    ) -> Answer<messages::DeleteSnapshotResponse> {
        let delete = async |message| {
            let deleted = self.control.delete_snapshot(message).await;
            deleted.map(|()| messages::DeleteSnapshotResponse {})
        };
        route_call!(
            self,
            request,
            delete_snapshot,
            |message| self.control.primary_of(&message.volume),
            delete
        )
    }

    async fn roll_back_snapshot(
        &self,
        request: Request<messages::RollBackSnapshotRequest>,
    ) -> Answer<messages::Snapshot> {
        let sessions = self.sessions_of(&request.get_ref().volume).await?;
        route_call!(
            self,
            request,
            roll_back_snapshot,
            |message| self.control.primary_of(&message.volume),
            |message| self.control.roll_back(message, sessions)
        )
    }

    async fn clone_volume(&self, request: Request<messages::CloneVolumeRequest>) -> Answer<messages::Volume> {
        route_call!(
            self,
            request,
            clone_volume,
            |message| self.control.primary_of(&message.volume),
            |message| self.control.clone_volume(message)
        )
    }

    async fn set_snapshot_schedule(
        &self,
        request: Request<messages::SetSnapshotScheduleRequest>,
    ) -> Answer<messages::Volume> {
        answer(self.control.set_snapshot_schedule(request.into_inner()).await)
    }

    async fn set_retention_window(
        &self,
        request: Request<messages::SetRetentionWindowRequest>,
    ) -> Answer<messages::Volume> {
        answer(self.control.set_retention_window(request.into_inner()).await)
    }

    async fn read_volume(
        &self,
        request: Request<messages::ReadVolumeRequest>,
    ) -> Answer<Self::ReadVolumeStream> {
        self.read_pieces(request).await
    }

    async fn write_volume(
        &self,
        request: Request<Streaming<messages::WriteVolumeRequest>>,
    ) -> Answer<Self::WriteVolumeStream> {
        self.write_pieces(request).await
    }

    async fn resize_volume(
        &self,
        request: Request<messages::ResizeVolumeRequest>,
    ) -> Answer<messages::Volume> {
        route_call!(
            self,
            request,
            resize_volume,
            |message| self.control.primary_of(&message.name),
            |message| self.control.resize_volume(message)
        )
    }

    async fn move_volume(&self, request: Request<messages::MoveVolumeRequest>) -> Answer<messages::Volume> {
        route_call!(self, request, move_volume, |message| self.control.primary_of(&message.name), |message| {
            self.control.move_volume(message)
        })
    }

    async fn delete_volume(
        &self,
        request: Request<messages::DeleteVolumeRequest>,
    ) -> Answer<messages::DeleteVolumeResponse> {
        // Count sessions here, because a primary of an older release would count only its own.
        let messages::DeleteVolumeRequest { name, force } = request.get_ref();
        let sessions = if *force { 0 } else { self.sessions_of(name).await? };
        if sessions > 0 {
            return Err(failed_precondition(message!("volume-delete-has-sessions", volume = name, sessions)));
        }
        let delete = async |message: messages::DeleteVolumeRequest| {
            self.check_no_set_aside_snapshots(&message.name).await?;
            let deleted = self.control.delete_volume(message).await;
            deleted.map(|()| messages::DeleteVolumeResponse {})
        };
        route_call!(self, request, delete_volume, |message| self.control.primary_of(&message.name), delete)
    }

    async fn list_disks(
        &self,
        request: Request<messages::ListDisksRequest>,
    ) -> Answer<messages::ListDisksResponse> {
        // Skip the disks of an unreachable node; `status` reports that it is down.
        let (listed, _) = self.collect_disks(self.other_nodes(&request)).await?;
        Ok(Response::new(listed))
    }

    async fn fail_disk(&self, request: Request<messages::FailDiskRequest>) -> Answer<messages::Disk> {
        let messages::FailDiskRequest { node, disk, .. } = request.get_ref();
        match self.with_disk(&request, node, disk).await? {
            Some(mut other) => other.fail_disk(forwarded(request.into_inner())).await,
            None => answer(self.control.fail_disk(request.into_inner()).await),
        }
    }

    async fn replace_disk(&self, request: Request<messages::ReplaceDiskRequest>) -> Answer<messages::Disk> {
        let messages::ReplaceDiskRequest { node, disk, .. } = request.get_ref();
        match self.with_disk(&request, node, disk).await? {
            Some(mut other) => other.replace_disk(forwarded(request.into_inner())).await,
            None => answer(self.control.replace_disk(request.into_inner()).await),
        }
    }

    async fn change_spare(&self, request: Request<messages::ChangeSpareRequest>) -> Answer<messages::Pool> {
        match self.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.change_spare(forwarded(request.into_inner())).await,
            None => answer(self.control.change_spare(request.into_inner()).await),
        }
    }

    async fn set_rebuild_priority(
        &self,
        request: Request<messages::SetRebuildPriorityRequest>,
    ) -> Answer<messages::Pool> {
        match self.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.set_rebuild_priority(forwarded(request.into_inner())).await,
            None => answer(self.control.set_rebuild_priority(request.into_inner()).await),
        }
    }

    async fn control_scrub(
        &self,
        request: Request<messages::ControlScrubRequest>,
    ) -> Answer<messages::Scrub> {
        match self.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.control_scrub(forwarded(request.into_inner())).await,
            None => answer(self.control.control_scrub(request.into_inner()).await),
        }
    }

    async fn expand_pool(
        &self,
        request: Request<messages::ExpandPoolRequest>,
    ) -> Answer<messages::PoolExpansion> {
        match self.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.expand_pool(forwarded(request.into_inner())).await,
            None => answer(self.control.expand_pool(request.into_inner(), self.other_pool().await).await),
        }
    }

    async fn get_backup(&self, _: Request<messages::GetBackupRequest>) -> Answer<messages::Backup> {
        self.backup().map(Response::new)
    }

    async fn create_administrator(
        &self,
        request: Request<messages::CreateAdministratorRequest>,
    ) -> Answer<messages::Administrator> {
        self.new_administrator(&request.into_inner().name).map(Response::new)
    }

    async fn revoke_administrator(
        &self,
        request: Request<messages::RevokeAdministratorRequest>,
    ) -> Answer<messages::RevokeAdministratorResponse> {
        self.revoke(&request.into_inner().name).await?;
        Ok(Response::new(messages::RevokeAdministratorResponse {}))
    }

    async fn create_join_token(
        &self,
        request: Request<messages::CreateJoinTokenRequest>,
    ) -> Answer<messages::JoinToken> {
        self.new_join_token(request.into_inner()).map(Response::new)
    }

    async fn get_pool(&self, request: Request<messages::GetPoolRequest>) -> Answer<messages::Pool> {
        match self.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.get_pool(forwarded(request.into_inner())).await,
            None => answer(self.control.look_at_pool().await),
        }
    }

    async fn get_performance(
        &self,
        request: Request<messages::GetPerformanceRequest>,
    ) -> Answer<messages::Performance> {
        let messages::GetPerformanceRequest { node, volume } = request.get_ref();
        let node = self.known(node)?.or_else(|| self.control.primary_of(volume));
        match self.forwarding_client(node, is_forwarded(&request)).await? {
            Some(mut other) => other.get_performance(forwarded(request.into_inner())).await,
            None => answer(self.control.performance(volume).await),
        }
    }

    async fn allow_access(
        &self,
        request: Request<messages::AllowAccessRequest>,
    ) -> Answer<messages::AllowAccessResponse> {
        let allowed = self.control.allow_access(request.into_inner()).await;
        answer(allowed.map(|()| messages::AllowAccessResponse {}))
    }

    async fn deny_access(
        &self,
        request: Request<messages::DenyAccessRequest>,
    ) -> Answer<messages::DenyAccessResponse> {
        let denied = self.control.deny_access(request.into_inner()).await;
        answer(denied.map(|()| messages::DenyAccessResponse {}))
    }

    async fn list_access(
        &self,
        request: Request<messages::ListAccessRequest>,
    ) -> Answer<messages::ListAccessResponse> {
        let entries = self.control.access(&request.into_inner().volume).await;
        answer(entries.map(|entries| messages::ListAccessResponse { entries }))
    }

    async fn list_host_groups(
        &self,
        _: Request<messages::ListHostGroupsRequest>,
    ) -> Answer<messages::ListHostGroupsResponse> {
        answer(Ok(messages::ListHostGroupsResponse { groups: self.control.host_groups() }))
    }

    async fn change_host_group(
        &self,
        request: Request<messages::ChangeHostGroupRequest>,
    ) -> Answer<messages::HostGroup> {
        answer(self.control.change_host_group(request.into_inner()).await)
    }

    async fn remove_host_group(
        &self,
        request: Request<messages::RemoveHostGroupRequest>,
    ) -> Answer<messages::RemoveHostGroupResponse> {
        let removed = self.control.remove_host_group(&request.into_inner().name).await;
        answer(removed.map(|()| messages::RemoveHostGroupResponse {}))
    }

    async fn set_chap(
        &self,
        request: Request<messages::SetChapRequest>,
    ) -> Answer<messages::SetChapResponse> {
        let set = self.control.set_chap(request.into_inner()).await;
        answer(set.map(|()| messages::SetChapResponse {}))
    }

    async fn clear_chap(
        &self,
        request: Request<messages::ClearChapRequest>,
    ) -> Answer<messages::ClearChapResponse> {
        let cleared = self.control.clear_chap(request.into_inner()).await;
        answer(cleared.map(|()| messages::ClearChapResponse {}))
    }

    async fn set_alert(&self, request: Request<messages::SetAlertRequest>) -> Answer<messages::Alert> {
        answer(self.control.set_alert(request.into_inner()).await)
    }

    async fn remove_alert(
        &self,
        request: Request<messages::RemoveAlertRequest>,
    ) -> Answer<messages::RemoveAlertResponse> {
        let removed = self.control.remove_alert(&request.into_inner().name).await;
        answer(removed.map(|()| messages::RemoveAlertResponse {}))
    }

    async fn list_alerts(
        &self,
        _: Request<messages::ListAlertsRequest>,
    ) -> Answer<messages::ListAlertsResponse> {
        let with_delivery = |mut alert: messages::Alert| {
            let delivery = alert.name.parse().map(|name| self.alerts.delivery(&name)).unwrap_or_default();
            alert.delivered_ms = delivery.delivered_ms;
            (alert.trouble, alert.trouble_text) = gemel_rpc::text::encode(&delivery.trouble.to_message());
            alert
        };
        let alerts = self.control.alerts().into_iter().map(with_delivery).collect();
        answer(Ok(messages::ListAlertsResponse { alerts }))
    }

    async fn test_alerts(
        &self,
        request: Request<messages::TestAlertsRequest>,
    ) -> Answer<messages::TestAlertsResponse> {
        let tests = self.alerts.test(&request.into_inner().name).await;
        answer(tests.map(|tests| messages::TestAlertsResponse { tests }))
    }

    async fn list_users(
        &self,
        _: Request<messages::ListUsersRequest>,
    ) -> Answer<messages::ListUsersResponse> {
        answer(Ok(messages::ListUsersResponse { users: self.control.users() }))
    }

    async fn add_user(&self, request: Request<messages::AddUserRequest>) -> Answer<messages::UserAccess> {
        let added = self.control.add_user(request.into_inner()).await;
        answer(added.map(|access| messages::UserAccess { consoles: self.consoles.clone(), ..access }))
    }

    async fn remove_user(
        &self,
        request: Request<messages::RemoveUserRequest>,
    ) -> Answer<messages::RemoveUserResponse> {
        let removed = self.control.remove_user(&request.into_inner().name).await;
        answer(removed.map(|()| messages::RemoveUserResponse {}))
    }

    async fn set_user_role(&self, request: Request<messages::SetUserRoleRequest>) -> Answer<messages::User> {
        answer(self.control.set_user_role(request.into_inner()).await)
    }

    async fn set_password(
        &self,
        request: Request<messages::SetPasswordRequest>,
    ) -> Answer<messages::UserAccess> {
        let set = self.control.set_password(request.into_inner()).await;
        answer(set.map(|access| messages::UserAccess { consoles: self.consoles.clone(), ..access }))
    }

    async fn create_api_token(
        &self,
        request: Request<messages::CreateApiTokenRequest>,
    ) -> Answer<messages::ApiToken> {
        let asking = role_of(&request);
        answer(self.control.create_api_token(request.into_inner(), asking).await)
    }

    async fn remove_api_token(
        &self,
        request: Request<messages::RemoveApiTokenRequest>,
    ) -> Answer<messages::RemoveApiTokenResponse> {
        let asking = role_of(&request);
        let removed = self.control.remove_api_token(request.into_inner(), asking).await;
        answer(removed.map(|()| messages::RemoveApiTokenResponse {}))
    }

    async fn stream_events(
        &self,
        request: Request<messages::StreamEventsRequest>,
    ) -> Answer<Self::StreamEventsStream> {
        if let Some(mut other) = self.named(&request, &request.get_ref().node).await? {
            let events = other.stream_events(forwarded(request.into_inner())).await?.into_inner();
            return Ok(with_node_marker(Box::pin(events)));
        }
        let messages::StreamEventsRequest { limit, follow, .. } = request.into_inner();
        let (sender, receiver) = mpsc::channel(EVENT_BUFFER);
        let limit = usize::try_from(limit.min(EVENT_LIMIT)).unwrap_or(usize::MAX);
        tokio::spawn(send_events(self.events.clone(), limit, follow, sender));
        Ok(with_node_marker(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get_activity(
        &self,
        _: Request<messages::GetActivityRequest>,
    ) -> Answer<messages::GetActivityResponse> {
        let activity = serde_json::to_vec(&self.own_activity());
        let activity = activity.map_err(|error| internal(Message::plain(error)))?;
        Ok(Response::new(messages::GetActivityResponse { activity }))
    }
}

fn answer<T>(result: Result<T, Refusal>) -> Answer<T> {
    result.map(Response::new).map_err(status)
}

/// Converts a refusal to a gRPC status.
pub(super) fn status(refusal: Refusal) -> Status {
    let (category, message) = match refusal {
        Refusal::Invalid(message) => (Code::InvalidArgument, message),
        Refusal::NotFound(message) => (Code::NotFound, message),
        Refusal::Exists(message) => (Code::AlreadyExists, message),
        Refusal::Impossible(message) | Refusal::Unknown(message) => (Code::FailedPrecondition, message),
        Refusal::Stale(message) | Refusal::Elsewhere(message) => (Code::Aborted, message),
        Refusal::Silent(message) => (Code::Unavailable, message),
        Refusal::Broken(message) => (Code::Internal, message),
    };
    error::status(category, message)
}

fn invalid_name(cause: NameError) -> Status {
    error::status(Code::InvalidArgument, cause.to_message())
}

fn failed_precondition(message: Message) -> Status {
    error::status(Code::FailedPrecondition, message)
}

fn internal(message: Message) -> Status {
    error::status(Code::Internal, message)
}
