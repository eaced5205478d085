//! The gRPC management API.

pub use gemel_rpc::{MANAGEMENT_PORT, MANAGEMENT_SOCKET, NODE_FILTER_KEY, client, in_room};

#[deprecated(note = "renamed to `NODE_FILTER_KEY`")]
pub const HEEDS_NODE: &str = NODE_FILTER_KEY;

pub mod error {
    pub use gemel_rpc::error::{CODE_KEY, code, message};

    use crate::convert::message_of;
    use crate::message::Message;

    /// The status for an error. The message's identifier becomes its code, also if it is given as an error's text.
    pub fn status(category: tonic::Code, message: impl Into<Message>) -> tonic::Status {
        let message = message.into();
        let is_text = message.id().is_empty() && message.arguments().is_empty();
        gemel_rpc::error::status(category, if is_text { message_of(&message) } else { message })
    }
}

pub mod json {
    pub use gemel_rpc::json::{Named, name, name_of, number_of};
}

pub mod management {
    pub use gemel_rpc::management::{
        AcceptReplicationRequest, AccessEntry, AcknowledgeHostRequest, AcknowledgeHostResponse,
        AddRemoteRequest, AddReplicationRequest, AddUserRequest, Administrator, AdoptVolumesRequest, Alert,
        AlertTest, AllowAccessRequest, AllowAccessResponse, AloneVolume, ApiToken, ApiTokenFacts, Attention,
        Backup, ChangeHostGroupRequest, ChangeSettingsRequest, ChangeSpareRequest, Chap, ChapCredential,
        ChapUser, ClearChapRequest, ClearChapResponse, ClearReservationsRequest, ClearReservationsResponse,
        CloneVolumeRequest, Cluster, ControlScrubRequest, CreateAdministratorRequest, CreateApiTokenRequest,
        CreateJoinTokenRequest, CreateRemoteTokenRequest, CreateSnapshotGroupRequest, CreateSnapshotRequest,
        CreateVolumeRequest, DeleteSnapshotRequest, DeleteSnapshotResponse, DeleteVolumeRequest,
        DeleteVolumeResponse, DenyAccessRequest, DenyAccessResponse, Detach, DetachCloneRequest, Disk,
        DiskState, Event, ExpandPoolRequest, FailDiskRequest, FastTier, FindEventsRequest,
        FindEventsResponse, ForcePrimaryRequest, GetActivityRequest, GetActivityResponse, GetBackupRequest,
        GetClusterRequest, GetLoadRequest, GetPerformanceRequest, GetPoolRequest, GetSessionsRequest,
        GetSessionsResponse, GetStatusRequest, GetVolumeRequest, Health, Host, HostGroup, HostNode, HostPath,
        IoLoad, JoinSnapshotGroupRequest, JoinSnapshotGroupResponse, JoinToken, ListAccessRequest,
        ListAccessResponse, ListAlertsRequest, ListAlertsResponse, ListChapRequest, ListChapResponse,
        ListDisksRequest, ListDisksResponse, ListHostGroupsRequest, ListHostGroupsResponse, ListHostsRequest,
        ListHostsResponse, ListRemotesRequest, ListRemotesResponse, ListReplicationsRequest,
        ListReplicationsResponse, ListReservationsRequest, ListReservationsResponse, ListSnapshotsRequest,
        ListSnapshotsResponse, ListUsersRequest, ListUsersResponse, ListVolumesRequest, ListVolumesResponse,
        Load, MailAlert, MailSecurity, Member, MoveVolumeRequest, Node, NodeState, Performance, Pool,
        PoolExpansion, PoolState, Power, PromoteReplicaRequest, PurgeVolumeRequest, PurgeVolumeResponse,
        ReadVolumeRequest, Rebuild, Registration, Remote, RemoteToken, RemoveAlertRequest,
        RemoveAlertResponse, RemoveApiTokenRequest, RemoveApiTokenResponse, RemoveHostGroupRequest,
        RemoveHostGroupResponse, RemoveMemberRequest, RemoveRemoteRequest, RemoveRemoteResponse,
        RemoveReplicationRequest, RemoveReplicationResponse, RemoveUserRequest, RemoveUserResponse,
        RenameVolumeRequest, ReplaceDiskRequest, ReplaceMemberRequest, Replication, ReplicationTransfer,
        Reservation, ResizeVolumeRequest, Resync, ReverseReplicationRequest, RevokeAdministratorRequest,
        RevokeAdministratorResponse, RollBackSnapshotRequest, RunReplicationRequest, Scrub, SetAlertRequest,
        SetChapRequest, SetChapResponse, SetMaintenanceRequest, SetPasswordRequest,
        SetRebuildPriorityRequest, SetRemoteRequest, SetReplicationRequest, SetRetentionWindowRequest,
        SetRoomRequest, SetRoomResponse, SetSnapshotScheduleRequest, SetUserRoleRequest,
        SetVolumeHomeRequest, SetVolumeRequest, Severity, ShutdownClusterRequest, ShutdownClusterResponse,
        ShutdownNodeRequest, ShutdownNodeResponse, Snapshot, SnapshotSchedule, Status, StopVolumesRequest,
        StopVolumesResponse, StreamEventsRequest, TestAlertsRequest, TestAlertsResponse, Text, TextArgument,
        ThreadTime, TimedOperations, UndeleteVolumeRequest, UnusedDisk, User, UserAccess, Volume,
        VolumePiece, VolumeState, WebhookAlert, Witness, WitnessState, WriteVolumeRequest,
        WriteVolumeResponse,
    };

    pub mod management_client {
        pub use gemel_rpc::management::management_client::ManagementClient;
    }

    pub mod management_server {
        pub use gemel_rpc::management::management_server::{Management, ManagementServer, SERVICE_NAME};
    }
}

pub mod pool {
    pub use gemel_rpc::pool::percent;
}

pub mod schema {
    pub use crate::adapters::parsing::{ReadError, read, read_strings};
    pub use gemel_rpc::schema::{CALLS, Call, Field, Kind, MESSAGES, Message, call, list, message, pairs};
}

pub mod size {
    pub use gemel_rpc::size::{SizeError, parse, show};
}

pub mod text {
    pub use gemel_rpc::text::{decode, encode};
}

pub mod time {
    pub use crate::adapters::parsing::{parse, parse_duration};
    pub use gemel_rpc::time::{DefaultTime, show, show_duration, show_seconds};
}
