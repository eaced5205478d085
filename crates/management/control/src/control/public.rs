//! The methods that [`Control`] has for other crates and for users of the `gemel` library. Each calls the method of the same name
//! in one service, where it is documented. This crate and `gemel-api` call the services, so a new command needs no line here.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio::sync::mpsc;
use tonic::transport::Channel;

use super::images::ResponseStream;
use super::operation::stopping::StopProgress;
use super::quotas::QuotaUse;
use super::{Control, Refusal};
use crate::disk_health::HealthByPath;
use crate::pool_watch::Forecast;
use crate::power::PowerReport;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{AlertName, NodeName, UserName, VolumeName};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::alert::AlertTarget;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::user::{PasswordHash, Role};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_node::engine::{AccessRules, DiskReport, EngineReport, VolumeSpec};
use gemel_node::steady_clock::SteadyClock;
use gemel_peer::quorum::QuorumHandle;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::*;

impl Control {
    /// Reads this node's copy of the control state.
    pub fn look<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T {
        self.core.look(look)
    }
}

macro_rules! delegate {
    ($service:ident:) => {};
    ($service:ident: fn $name:ident(&self $(, $arg:ident: $Arg:ty)* $(,)?) $(-> $Out:ty)?; $($rest:tt)*) => {
        impl Control {
            #[doc = concat!("Calls the `", stringify!($service), "` service.")]
            pub fn $name(&self $(, $arg: $Arg)*) $(-> $Out)? {
                self.$service.$name($($arg),*)
            }
        }
        delegate!($service: $($rest)*);
    };
    ($service:ident: async fn $name:ident(&self $($args:tt)*) $($rest:tt)*) => {
        delegate!($service: async fn $name(self: &Self $($args)*) $($rest)*);
    };
    (
        $service:ident: $(#[$attribute:meta])*
        async fn $name:ident(self: $Self:ty $(, $arg:ident: $Arg:ty)* $(,)?) $(-> $Out:ty)?; $($rest:tt)*
    ) => {
        impl Control {
            #[doc = concat!("Calls the `", stringify!($service), "` service.")]
            $(#[$attribute])*
            #[allow(clippy::needless_arbitrary_self_type)]
            pub async fn $name(self: $Self $(, $arg: $Arg)*) $(-> $Out)? {
                self.$service.$name($($arg),*).await
            }
        }
        delegate!($service: $($rest)*);
    };
}

delegate! {
    core:
    fn is_reachable(&self, node: &NodeName) -> bool;
    fn node(&self) -> &NodeName;
    fn quorum(&self) -> Option<&QuorumHandle>;
    fn volume_specs(&self) -> Vec<VolumeSpec>;
    fn is_member(&self, node: &NodeName) -> bool;
    fn portal_group_tag(&self) -> u16;
    fn volumes_to_purge(&self) -> Vec<VolumeId>;
    fn check_lifecycle_format(&self) -> Result<(), Refusal>;
    fn primary_of(&self, name: &str) -> Option<NodeName>;
}

delegate! {
    data_plane:
    fn access_rules(&self) -> AccessRules;
    async fn report(&self) -> Result<Box<EngineReport>, Refusal>;
    fn begin_stop(&self);
    async fn report_in_time(&self) -> Result<Box<EngineReport>, Refusal>;
}

delegate! {
    members:
    fn is_first_of_the_reachable(&self) -> bool;
    fn cluster(&self) -> Cluster;
    async fn replace_member(&self, name: &str) -> Result<Cluster, Refusal>;
    async fn record_key(&self, name: NodeName, kind: SeatKind, key: KeyFingerprint) -> Result<(), Refusal>;
    async fn remove_member(&self, name: &str) -> Result<Cluster, Refusal>;
    async fn set_room(&self, request: &SetRoomRequest) -> Result<(), Refusal>;
    fn may_be_joined(&self, name: &NodeName) -> Result<(), Refusal>;
    fn note_token(&self, name: &NodeName);
    fn reachable_others(&self) -> Vec<NodeName>;
    fn is_witness_reachable(&self) -> bool;
}

delegate! {
    snapshots:
    #[doc(hidden)]
    async fn expire_clone_snapshots(self: Arc<Self>);
    fn leader_of(&self, volumes: &[String]) -> Option<NodeName>;
    async fn create_snapshot_group(
        &self,
        request: CreateSnapshotGroupRequest,
        reach: impl AsyncFnOnce(NodeName) -> Result<Option<ManagementClient<Channel>>, tonic::Status>,
    ) -> Result<Vec<Snapshot>, Refusal>;
    async fn join_snapshot_group(
        self: &Arc<Self>,
        first: JoinSnapshotGroupRequest,
        done: impl Stream<Item = Result<JoinSnapshotGroupRequest, tonic::Status>> + Send + Unpin + 'static,
    ) -> Result<mpsc::Receiver<Result<JoinSnapshotGroupResponse, tonic::Status>>, Refusal>;
    fn protection_clock(&self) -> Arc<SteadyClock>;
    async fn keep_clock(self: Arc<Self>);
    async fn set_aside(&self, volume: &str) -> Result<Vec<Snapshot>, Refusal>;
    fn forced_volumes(&self, name: &str) -> Vec<(VolumeId, VolumeName)>;
    async fn create_snapshot(&self, request: CreateSnapshotRequest) -> Result<Snapshot, Refusal>;
    async fn snapshots(&self, volume: &str) -> Result<Vec<Snapshot>, Refusal>;
    async fn roll_back(&self, request: RollBackSnapshotRequest, sessions: u64) -> Result<Snapshot, Refusal>;
}

delegate! {
    volumes:
    async fn clone_volume(&self, request: CloneVolumeRequest) -> Result<Volume, Refusal>;
    async fn delete_volume(&self, request: DeleteVolumeRequest) -> Result<(), Refusal>;
    async fn delete_or_purge_volume(
        &self,
        request: DeleteVolumeRequest,
    ) -> Result<DeleteVolumeResponse, Refusal>;
    async fn undelete_volume(&self, name: &str) -> Result<Volume, Refusal>;
    async fn purge_volume(&self, name: &str) -> Result<(), Refusal>;
    async fn deleted_volumes(&self) -> Result<Vec<Volume>, Refusal>;
    async fn expire_deleted_volumes(self: Arc<Self>);
    async fn detach_clone(&self, request: DetachCloneRequest) -> Result<Volume, Refusal>;
    async fn detach_clones(self: Arc<Self>);
    async fn set_volume_home(&self, request: SetVolumeHomeRequest) -> Result<Volume, Refusal>;
    async fn force_primary(&self, request: ForcePrimaryRequest) -> Result<Volume, Refusal>;
    async fn set_volume(&self, request: SetVolumeRequest, peer: Option<Pool>) -> Result<Volume, Refusal>;
    fn quotas(&self, report: &EngineReport) -> Vec<QuotaUse>;
    async fn adopt_volumes(&self, request: AdoptVolumesRequest) -> Result<ListVolumesResponse, Refusal>;
    async fn export_snapshot(
        &self,
        volume: &str,
        snapshot: &str,
        initiator: &str,
    ) -> Result<VolumeName, Refusal>;
    fn snapshot_export(&self, volume: &str, snapshot: &str) -> Result<VolumeRecord, Refusal>;
    fn is_unused_export(&self, volume: &str) -> bool;
    async fn create_volume(&self, request: CreateVolumeRequest) -> Result<Volume, Refusal>;
    async fn create_volume_beside(
        &self,
        request: CreateVolumeRequest,
        peer: Option<Pool>,
    ) -> Result<Volume, Refusal>;
    async fn move_volume(&self, request: MoveVolumeRequest) -> Result<Volume, Refusal>;
    async fn resize_volume(&self, request: ResizeVolumeRequest) -> Result<Volume, Refusal>;
    async fn rename_volume(&self, request: RenameVolumeRequest) -> Result<Volume, Refusal>;
    fn volume_identity(&self, name: &str) -> Result<Volume, Refusal>;
    fn volume_name_of(&self, text: &str) -> String;
    async fn volume(&self, name: &str) -> Result<Volume, Refusal>;
    async fn look_at_volume(&self, name: &str) -> Result<Volume, Refusal>;
    async fn volumes(&self) -> Result<Vec<Volume>, Refusal>;
}

delegate! {
    imports:
    async fn read_volume(&self, request: ReadVolumeRequest) -> Result<ResponseStream<VolumePiece>, Refusal>;
    async fn write_volume(
        self: &Arc<Self>,
        first: WriteVolumeRequest,
        pieces: impl Stream<Item = Result<WriteVolumeRequest, tonic::Status>> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<WriteVolumeResponse>, Refusal>;
    async fn finish_abandoned_imports(self: Arc<Self>);
    #[doc(hidden)]
    async fn expire_export_snapshots(self: Arc<Self>);
}

delegate! {
    retention:
    async fn set_retention_window(&self, request: SetRetentionWindowRequest) -> Result<Volume, Refusal>;
    async fn keep_windows(self: Arc<Self>);
    async fn set_snapshot_schedule(&self, request: SetSnapshotScheduleRequest) -> Result<Volume, Refusal>;
    async fn keep_schedules(self: Arc<Self>);
    async fn delete_snapshot(&self, request: DeleteSnapshotRequest) -> Result<(), Refusal>;
}

delegate! {
    hosts:
    async fn allow_access(&self, request: AllowAccessRequest) -> Result<(), Refusal>;
    async fn deny_access(&self, request: DenyAccessRequest) -> Result<(), Refusal>;
    async fn access(&self, volume: &str) -> Result<Vec<AccessEntry>, Refusal>;
    fn host_groups(&self) -> Vec<HostGroup>;
    async fn change_host_group(&self, request: ChangeHostGroupRequest) -> Result<HostGroup, Refusal>;
    async fn remove_host_group(&self, name: &str) -> Result<(), Refusal>;
    async fn set_chap(&self, request: SetChapRequest) -> Result<(), Refusal>;
    fn chap_users(&self) -> Vec<Chap>;
    async fn clear_chap(&self, request: ClearChapRequest) -> Result<(), Refusal>;
    async fn own_sessions(&self) -> Result<GetSessionsResponse, Refusal>;
    fn set_other_sessions(&self, other: Option<GetSessionsResponse>);
    fn hosts(&self, volume: &str) -> Result<ListHostsResponse, Refusal>;
    async fn acknowledge_host(&self, request: AcknowledgeHostRequest) -> Result<(), Refusal>;
    async fn sample_load(self: Arc<Self>);
    fn load(&self, request: &GetLoadRequest) -> Result<Load, Refusal>;
    async fn reservations(&self, volume: &str) -> Result<Vec<Reservation>, Refusal>;
    async fn clear_reservations(&self, volume: &str) -> Result<(), Refusal>;
}

delegate! {
    disks:
    async fn look_at_disks(&self) -> Result<Vec<Disk>, Refusal>;
    async fn fail_disk(&self, request: FailDiskRequest) -> Result<Disk, Refusal>;
    async fn retire_disk(&self, disk: &DiskReport, reason: &str, is_read: bool) -> bool;
    async fn replace_disk(&self, request: ReplaceDiskRequest) -> Result<Disk, Refusal>;
    async fn change_spare(&self, request: ChangeSpareRequest) -> Result<Pool, Refusal>;
    async fn set_rebuild_priority(&self, request: SetRebuildPriorityRequest) -> Result<Pool, Refusal>;
    async fn control_scrub(&self, request: ControlScrubRequest) -> Result<Scrub, Refusal>;
    async fn expand_pool(
        &self,
        request: ExpandPoolRequest,
        peer: Option<Pool>,
    ) -> Result<PoolExpansion, Refusal>;
    fn set_forecast(&self, forecast: Option<Forecast>);
    fn set_disk_health(&self, health: HealthByPath);
    async fn performance(&self, volume: &str) -> Result<Performance, Refusal>;
    async fn look_at_pool(&self) -> Result<Pool, Refusal>;
}

delegate! {
    recipients:
    async fn set_alert(&self, request: SetAlertRequest) -> Result<Alert, Refusal>;
    async fn remove_alert(&self, name: &str) -> Result<(), Refusal>;
    fn alerts(&self) -> Vec<Alert>;
    fn alert_targets(&self) -> Vec<(AlertName, AlertTarget)>;
}

delegate! {
    users:
    async fn revoke_administrator(&self, name: NodeName) -> Result<(), Refusal>;
    fn users(&self) -> Vec<User>;
    async fn add_user(&self, request: AddUserRequest) -> Result<UserAccess, Refusal>;
    async fn remove_user(&self, name: &str) -> Result<(), Refusal>;
    async fn set_user_role(&self, request: SetUserRoleRequest) -> Result<User, Refusal>;
    async fn set_password(&self, request: SetPasswordRequest) -> Result<UserAccess, Refusal>;
    async fn set_own_password(&self, name: &UserName, password: &str) -> Result<PasswordHash, Refusal>;
    async fn set_password_by_link(
        &self,
        name: &str,
        key: &str,
        password: &str,
    ) -> Result<(UserName, PasswordHash), Refusal>;
    async fn create_api_token(&self, request: CreateApiTokenRequest, asking: Role) -> Result<ApiToken, Refusal>;
    async fn remove_api_token(&self, request: RemoveApiTokenRequest, asking: Role) -> Result<(), Refusal>;
}

delegate! {
    monitor:
    fn set_power(&self, report: PowerReport);
    fn power(&self) -> Option<PowerReport>;
    async fn status(&self) -> Result<Status, Refusal>;
    fn status_by(&self, report: &EngineReport) -> Status;
    async fn watch(self: Arc<Self>);
}

delegate! {
    operation:
    async fn stop_wanted(&self);
    async fn change_settings(&self, request: ChangeSettingsRequest) -> Result<Cluster, Refusal>;
    async fn set_maintenance(&self, request: SetMaintenanceRequest) -> Result<Node, Refusal>;
    fn shutdown(&self, request: &ShutdownNodeRequest) -> Result<(), Refusal>;
    fn own_last_path_hosts(&self) -> Vec<String>;
    fn stop_is_for_power(&self);
    fn is_stop_for_power(&self) -> bool;
    fn check_cluster_stop(&self, force: bool) -> Result<(), Refusal>;
    async fn stop_volumes(&self, how_long: Duration) -> Result<(), Refusal>;
    fn stop_progress(&self) -> StopProgress;
}
