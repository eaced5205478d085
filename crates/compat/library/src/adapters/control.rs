//! `Control` with the methods of its services, and refusals as text.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio::sync::mpsc;
use tonic::transport::Channel;

use crate::base::units::VolumeId;
use crate::cluster::name::{AlertName, NameError, NodeName, UserName, VolumeName};
use crate::cluster::quorum::SeatKind;
use crate::cluster::state::alert::AlertTarget;
use crate::cluster::state::node::KeyFingerprint;
use crate::cluster::state::user::{PasswordHash, Role};
use crate::cluster::state::volume::VolumeRecord;
use crate::cluster::state::{ControlState, Rejection};
use crate::convert::{Adapt, adapt, convert, counterparts, message_of};
use crate::daemon::config::Config;
use crate::daemon::control::OwnPortals;
use crate::daemon::control::images::ResponseStream;
use crate::daemon::control::quotas::QuotaUse;
use crate::daemon::control_requests::ControlRequest;
use crate::daemon::disk_health::HealthByPath;
use crate::daemon::engine::{AccessRules, DiskReport, EngineError, EngineHandle, EngineReport, VolumeSpec};
use crate::daemon::event_log::{EventLog, EventReporter};
use crate::daemon::pool_watch::Forecast;
use crate::daemon::power::PowerReport;
use crate::daemon::state_directory::StateDirectory;
use crate::daemon::steady_clock::SteadyClock;
use crate::message::ToMessage;
use crate::peer::quorum::QuorumHandle;
use crate::rpc::management::management_client::ManagementClient;
use crate::rpc::management::*;

pub struct Control(pub(crate) Arc<gemel_control::control::Control>, Option<QuorumHandle>);

impl Control {
    pub fn open(
        config: &Config,
        records: Arc<StateDirectory>,
        engine: EngineHandle,
        (events, log): (EventReporter, EventLog),
        quorum: Option<QuorumHandle>,
    ) -> Result<Self, Refusal> {
        let (records, engine) = (convert(records), convert(engine));
        let opened = gemel_control::control::Control::open(
            config,
            records,
            engine,
            (events, log),
            convert(quorum.clone()),
        );
        opened.map(|control| Self(Arc::new(control), quorum)).map_err(convert)
    }

    pub async fn follow(self: Arc<Self>, portals: OwnPortals) {
        self.0.clone().follow(portals).await;
    }

    pub async fn accepted(&self, cluster: &gemel_cluster::name::ClusterName) -> Result<(), Refusal> {
        self.0.accepted(cluster).await.map_err(convert)
    }

    pub fn look<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T {
        look(&self.0.core.look(ControlState::of))
    }

    pub async fn decide(&self, request: ControlRequest) {
        self.0.decide(convert(request)).await;
    }

    pub async fn create_volume(&self, request: CreateVolumeRequest) -> Result<Volume, Refusal> {
        self.create_volume_beside(request, None).await
    }

    pub async fn create_volume_beside(
        &self,
        request: CreateVolumeRequest,
        peer: Option<Pool>,
    ) -> Result<Volume, Refusal> {
        convert(self.0.volumes.create_volume(request, peer).await)
    }

    pub fn quorum(&self) -> Option<&QuorumHandle> {
        self.1.as_ref()
    }

    pub async fn report(&self) -> Result<Box<EngineReport>, Refusal> {
        self.0.data_plane.report().await.map(convert).map_err(convert)
    }

    pub async fn report_in_time(&self) -> Result<Box<EngineReport>, Refusal> {
        self.0.data_plane.report_in_time().await.map(convert).map_err(convert)
    }

    pub async fn create_snapshot_group(
        &self,
        request: CreateSnapshotGroupRequest,
        reach: impl AsyncFnOnce(NodeName) -> Result<Option<ManagementClient<Channel>>, tonic::Status>,
    ) -> Result<Vec<Snapshot>, Refusal> {
        self.0.snapshots.create_snapshot_group(request, reach).await.map_err(convert)
    }

    pub async fn join_snapshot_group(
        self: &Arc<Self>,
        first: JoinSnapshotGroupRequest,
        done: impl Stream<Item = Result<JoinSnapshotGroupRequest, tonic::Status>> + Send + Unpin + 'static,
    ) -> Result<mpsc::Receiver<Result<JoinSnapshotGroupResponse, tonic::Status>>, Refusal> {
        self.0.snapshots.join_snapshot_group(first, done).await.map_err(convert)
    }

    pub fn quotas(&self, report: &EngineReport) -> Vec<QuotaUse> {
        convert(self.0.volumes.quotas(&convert(report.clone())))
    }

    pub async fn write_volume(
        self: &Arc<Self>,
        first: WriteVolumeRequest,
        pieces: impl Stream<Item = Result<WriteVolumeRequest, tonic::Status>> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<WriteVolumeResponse>, Refusal> {
        self.0.imports.write_volume(first, pieces).await.map_err(convert)
    }

    pub async fn retire_disk(&self, disk: &DiskReport, reason: &str, is_read: bool) -> bool {
        self.0.disks.retire_disk(&convert(disk.clone()), &convert(reason), is_read).await
    }

    pub fn snapshot_export(&self, volume: &str, snapshot: &str) -> Result<VolumeRecord, Refusal> {
        self.0.volumes.snapshot_export(volume, snapshot).map(convert).map_err(convert)
    }

    pub fn status_by(&self, report: &EngineReport) -> Status {
        self.0.monitor.status_by(&convert(report.clone()))
    }
}

adapt!(|control: Arc<Control>| -> Arc<gemel_control::control::Control> { control.0.clone() });

/// Gives `Control` methods that call those of the same name in one service.
macro_rules! delegate {
    ($service:ident:) => {};
    ($service:ident: fn $name:ident(&self $(, $arg:ident: $Arg:ty)* $(,)?) $(-> $Out:ty)?; $($rest:tt)*) => {
        impl Control {
            #[doc = concat!("Calls the `", stringify!($service), "` service.")]
            pub fn $name(&self $(, $arg: $Arg)*) $(-> $Out)? {
                convert(self.0.$service.$name($(convert($arg)),*))
            }
        }
        delegate!($service: $($rest)*);
    };
    ($service:ident: async fn $name:ident(&self $($args:tt)*) $($rest:tt)*) => {
        delegate!($service: async fn $name(self: &Self $($args)*) $($rest)*);
    };
    (
        $service:ident:
        async fn $name:ident(self: $Self:ty $(, $arg:ident: $Arg:ty)* $(,)?) $(-> $Out:ty)?; $($rest:tt)*
    ) => {
        impl Control {
            #[doc = concat!("Calls the `", stringify!($service), "` service.")]
            #[allow(clippy::needless_arbitrary_self_type)]
            pub async fn $name(self: $Self $(, $arg: $Arg)*) $(-> $Out)? {
                convert(self.0.$service.$name($(convert($arg)),*).await)
            }
        }
        delegate!($service: $($rest)*);
    };
}

delegate! {
    core:
    fn is_reachable(&self, node: &NodeName) -> bool;
    fn node(&self) -> &NodeName;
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
    fn begin_stop(&self);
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
    fn leader_of(&self, volumes: &[String]) -> Option<NodeName>;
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
    async fn set_volume_home(&self, request: SetVolumeHomeRequest) -> Result<Volume, Refusal>;
    async fn force_primary(&self, request: ForcePrimaryRequest) -> Result<Volume, Refusal>;
    async fn set_volume(&self, request: SetVolumeRequest, peer: Option<Pool>) -> Result<Volume, Refusal>;
    async fn adopt_volumes(&self, request: AdoptVolumesRequest) -> Result<ListVolumesResponse, Refusal>;
    async fn export_snapshot(
        &self,
        volume: &str,
        snapshot: &str,
        initiator: &str,
    ) -> Result<VolumeName, Refusal>;
    fn is_unused_export(&self, volume: &str) -> bool;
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
}

impl Control {
    /// Detaches clones, until the task is cancelled.
    pub async fn detach_clones(self: Arc<Self>) {
        super::on_one_thread(async move || self.0.run_volume_work().await).await;
    }

    /// Maintains the retention windows, until the task is cancelled.
    pub async fn keep_windows(self: Arc<Self>) {
        super::on_one_thread(async move || self.0.retention.keep_windows(&self.0.runner()).await).await;
    }

    /// Undoes abandoned imports, until the task is cancelled.
    pub async fn finish_abandoned_imports(self: Arc<Self>) {
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            _ = self.0.imports.finish_abandoned_imports().await;
        }
    }
}

delegate! {
    retention:
    async fn set_retention_window(&self, request: SetRetentionWindowRequest) -> Result<Volume, Refusal>;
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

#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Exists(String),
    #[error("{0}")]
    Impossible(String),
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    Stale(String),
    #[error("{0}")]
    Elsewhere(String),
    #[error("{0}")]
    Silent(String),
    #[error("{0}")]
    Broken(String),
}

counterparts!(enum Refusal = gemel_control::control::Refusal, {
    Invalid(a), NotFound(a), Exists(a), Impossible(a), Unknown(a), Stale(a), Elsewhere(a), Silent(a),
    Broken(a),
});

impl ToMessage for Refusal {
    fn to_message(&self) -> gemel_message::Message {
        match self {
            Self::Invalid(text)
            | Self::NotFound(text)
            | Self::Exists(text)
            | Self::Impossible(text)
            | Self::Unknown(text)
            | Self::Stale(text)
            | Self::Elsewhere(text)
            | Self::Silent(text)
            | Self::Broken(text) => message_of(text),
        }
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        convert(gemel_control::control::Refusal::from(rejection))
    }
}

impl From<NameError> for Refusal {
    fn from(error: NameError) -> Self {
        convert(gemel_control::control::Refusal::from(error))
    }
}

impl From<EngineError> for Refusal {
    fn from(error: EngineError) -> Self {
        convert(gemel_control::control::Refusal::from(<_ as Adapt<gemel_node::engine::EngineError>>::adapt(
            error,
        )))
    }
}

impl From<crate::daemon::accounts::password::PasswordError> for Refusal {
    fn from(error: crate::daemon::accounts::password::PasswordError) -> Self {
        convert(gemel_control::control::Refusal::from(error))
    }
}

impl From<crate::cluster::state::user::UnknownRole> for Refusal {
    fn from(error: crate::cluster::state::user::UnknownRole) -> Self {
        convert(gemel_control::control::Refusal::from(error))
    }
}

impl From<crate::daemon::state_directory::StateError> for Refusal {
    fn from(error: crate::daemon::state_directory::StateError) -> Self {
        convert(gemel_control::control::Refusal::from(error))
    }
}

impl From<crate::cluster::quorum::ProposalError> for Refusal {
    fn from(error: crate::cluster::quorum::ProposalError) -> Self {
        convert(gemel_control::control::Refusal::from(
            <_ as Adapt<gemel_cluster::quorum::ProposalError>>::adapt(error),
        ))
    }
}

pub fn refuse_in_use(name: &VolumeName, sessions: u64) -> Result<(), Refusal> {
    gemel_control::control::images::refuse_in_use(name, sessions).map_err(convert)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopProgress {
    pub on_both: Vec<String>,
    pub open: Vec<String>,
    pub alone: Vec<(String, NodeName)>,
}

counterparts!(struct StopProgress = gemel_control::control::StopProgress, { on_both, open, alone });

impl StopProgress {
    #[must_use]
    pub fn alone_in_words(&self) -> String {
        convert(gemel_control::control::StopProgress::alone_in_words(&convert(self.clone())))
    }

    #[must_use]
    pub fn open_in_words(&self) -> String {
        convert(gemel_control::control::StopProgress::open_in_words(&convert(self.clone())))
    }
}
