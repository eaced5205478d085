//! The gRPC management service: passes each call to [`Control`] and converts refusals to gRPC statuses.
//!
//! Any node accepts any call. A call that only the other node can handle, because it serves the volume or has the disk,
//! is forwarded to it, at most one hop. If the volume has just moved, the call is retried on its new primary.

#[macro_use]
mod forwarding;

mod cluster;
mod credentials;
mod disks;
mod events;
mod hosts;
mod people;
mod replication;
mod snapshots;
mod volumes;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

pub use self::forwarding::PEER_QUERY_TIMEOUT;
pub(crate) use self::forwarding::explain_connection_error;
use self::forwarding::{MAX_TRIES, RETRY_DELAY, merge};
use super::alerts::Alerts;
use super::calls::role_of;
use super::cluster_stop;
use super::control::{Control, Refusal, properties_of};
use super::history::History;
use super::images::Answers;
use super::replication::ReplicationHandle;
use gemel_cluster::name::NameError;
use gemel_message::{Message, ToMessage, message};
use gemel_node::event_log::EventLog;
use gemel_node::peer_clients::{PeerClients, forwarded, is_forwarded};
use gemel_peer::joining::service::JoinService;
use gemel_rpc::error;
use gemel_rpc::management as messages;
use gemel_rpc::management::management_server::Management;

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
    pub(super) replication: ReplicationHandle,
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
        Self {
            control,
            events,
            alerts,
            desk,
            others,
            consoles,
            history,
            replication: ReplicationHandle::default(),
        }
    }
}

type Answer<T> = Result<Response<T>, Status>;
type Events = Pin<Box<dyn Stream<Item = Result<messages::Event, Status>> + Send>>;

/// Implements the service. Each call is the function of the same name in its module.
macro_rules! service {
    ($($module:ident { $($method:ident($Request:ident) -> $Answer:ident;)* })*) => {
        #[tonic::async_trait]
        impl Management for ManagementService {
            type StreamEventsStream = Events;
            type ReadVolumeStream = Answers<messages::VolumePiece>;
            type WriteVolumeStream = Answers<messages::WriteVolumeResponse>;
            type JoinSnapshotGroupStream = Answers<messages::JoinSnapshotGroupResponse>;

            $($(async fn $method(&self, request: Request<messages::$Request>) -> Answer<messages::$Answer> {
                $module::$method(self, request).await.map_err(explain_connection_error)
            })*)*

            async fn read_volume(&self, request: Request<messages::ReadVolumeRequest>) -> Answer<Self::ReadVolumeStream> {
                self.read_pieces(request).await
            }

            async fn write_volume(&self, request: Request<Streaming<messages::WriteVolumeRequest>>) -> Answer<Self::WriteVolumeStream> {
                self.write_pieces(request).await
            }

            async fn join_snapshot_group(&self, request: Request<Streaming<messages::JoinSnapshotGroupRequest>>) -> Answer<Self::JoinSnapshotGroupStream> {
                snapshots::join_group(self, request).await
            }

            async fn stream_events(&self, request: Request<messages::StreamEventsRequest>) -> Answer<Self::StreamEventsStream> {
                events::stream(self, request).await
            }
        }
    };
}

service! {
    cluster {
        get_status(GetStatusRequest) -> Status;
        get_cluster(GetClusterRequest) -> Cluster;
        change_settings(ChangeSettingsRequest) -> Cluster;
        replace_member(ReplaceMemberRequest) -> Cluster;
        remove_member(RemoveMemberRequest) -> Cluster;
        set_maintenance(SetMaintenanceRequest) -> Node;
        set_room(SetRoomRequest) -> SetRoomResponse;
        shutdown_node(ShutdownNodeRequest) -> ShutdownNodeResponse;
        shutdown_cluster(ShutdownClusterRequest) -> ShutdownClusterResponse;
        stop_volumes(StopVolumesRequest) -> StopVolumesResponse;
        get_backup(GetBackupRequest) -> Backup;
        create_administrator(CreateAdministratorRequest) -> Administrator;
        revoke_administrator(RevokeAdministratorRequest) -> RevokeAdministratorResponse;
        create_join_token(CreateJoinTokenRequest) -> JoinToken;
        get_activity(GetActivityRequest) -> GetActivityResponse;
        get_performance(GetPerformanceRequest) -> Performance;
    }
    volumes {
        create_volume(CreateVolumeRequest) -> Volume;
        list_volumes(ListVolumesRequest) -> ListVolumesResponse;
        get_volume(GetVolumeRequest) -> Volume;
        set_volume(SetVolumeRequest) -> Volume;
        resize_volume(ResizeVolumeRequest) -> Volume;
        rename_volume(RenameVolumeRequest) -> Volume;
        move_volume(MoveVolumeRequest) -> Volume;
        set_volume_home(SetVolumeHomeRequest) -> Volume;
        force_primary(ForcePrimaryRequest) -> Volume;
        adopt_volumes(AdoptVolumesRequest) -> ListVolumesResponse;
        delete_volume(DeleteVolumeRequest) -> DeleteVolumeResponse;
        undelete_volume(UndeleteVolumeRequest) -> Volume;
        purge_volume(PurgeVolumeRequest) -> PurgeVolumeResponse;
        clone_volume(CloneVolumeRequest) -> Volume;
        detach_clone(DetachCloneRequest) -> Volume;
    }
    snapshots {
        create_snapshot(CreateSnapshotRequest) -> Snapshot;
        create_snapshot_group(CreateSnapshotGroupRequest) -> ListSnapshotsResponse;
        list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse;
        delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse;
        roll_back_snapshot(RollBackSnapshotRequest) -> Snapshot;
        set_snapshot_schedule(SetSnapshotScheduleRequest) -> Volume;
        set_retention_window(SetRetentionWindowRequest) -> Volume;
    }
    hosts {
        list_hosts(ListHostsRequest) -> ListHostsResponse;
        acknowledge_host(AcknowledgeHostRequest) -> AcknowledgeHostResponse;
        get_sessions(GetSessionsRequest) -> GetSessionsResponse;
        get_load(GetLoadRequest) -> Load;
        list_reservations(ListReservationsRequest) -> ListReservationsResponse;
        clear_reservations(ClearReservationsRequest) -> ClearReservationsResponse;
        allow_access(AllowAccessRequest) -> AllowAccessResponse;
        deny_access(DenyAccessRequest) -> DenyAccessResponse;
        list_access(ListAccessRequest) -> ListAccessResponse;
        list_host_groups(ListHostGroupsRequest) -> ListHostGroupsResponse;
        change_host_group(ChangeHostGroupRequest) -> HostGroup;
        remove_host_group(RemoveHostGroupRequest) -> RemoveHostGroupResponse;
        set_chap(SetChapRequest) -> SetChapResponse;
        list_chap(ListChapRequest) -> ListChapResponse;
        clear_chap(ClearChapRequest) -> ClearChapResponse;
    }
    disks {
        list_disks(ListDisksRequest) -> ListDisksResponse;
        fail_disk(FailDiskRequest) -> Disk;
        replace_disk(ReplaceDiskRequest) -> Disk;
        change_spare(ChangeSpareRequest) -> Pool;
        set_rebuild_priority(SetRebuildPriorityRequest) -> Pool;
        control_scrub(ControlScrubRequest) -> Scrub;
        expand_pool(ExpandPoolRequest) -> PoolExpansion;
        get_pool(GetPoolRequest) -> Pool;
    }
    replication {
        create_remote_token(CreateRemoteTokenRequest) -> RemoteToken;
        add_remote(AddRemoteRequest) -> Remote;
        list_remotes(ListRemotesRequest) -> ListRemotesResponse;
        set_remote(SetRemoteRequest) -> Remote;
        remove_remote(RemoveRemoteRequest) -> RemoveRemoteResponse;
        add_replication(AddReplicationRequest) -> ListReplicationsResponse;
        list_replications(ListReplicationsRequest) -> ListReplicationsResponse;
        set_replication(SetReplicationRequest) -> ListReplicationsResponse;
        run_replication(RunReplicationRequest) -> ListReplicationsResponse;
        remove_replication(RemoveReplicationRequest) -> RemoveReplicationResponse;
        promote_replica(PromoteReplicaRequest) -> ListReplicationsResponse;
        reverse_replication(ReverseReplicationRequest) -> ListReplicationsResponse;
        accept_replication(AcceptReplicationRequest) -> ListReplicationsResponse;
    }
    people {
        set_alert(SetAlertRequest) -> Alert;
        remove_alert(RemoveAlertRequest) -> RemoveAlertResponse;
        list_alerts(ListAlertsRequest) -> ListAlertsResponse;
        test_alerts(TestAlertsRequest) -> TestAlertsResponse;
        list_users(ListUsersRequest) -> ListUsersResponse;
        add_user(AddUserRequest) -> UserAccess;
        remove_user(RemoveUserRequest) -> RemoveUserResponse;
        set_user_role(SetUserRoleRequest) -> User;
        set_password(SetPasswordRequest) -> UserAccess;
        create_api_token(CreateApiTokenRequest) -> ApiToken;
        remove_api_token(RemoveApiTokenRequest) -> RemoveApiTokenResponse;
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
