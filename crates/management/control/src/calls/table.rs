//! Each call's required role, and its text in the audit log.

use super::*;
use crate::control::properties_of;
use gemel_rpc::size::show as size;

calls! {
    json {
        get_status(GetStatusRequest) -> gemel_rpc::management::Status, view, not_audited;
        get_cluster(GetClusterRequest) -> Cluster, view, not_audited;
        list_volumes(ListVolumesRequest) -> ListVolumesResponse, view, not_audited;
        get_volume(GetVolumeRequest) -> Volume, view, not_audited;
        list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse, view, not_audited;
        list_disks(ListDisksRequest) -> ListDisksResponse, view, not_audited;
        get_pool(GetPoolRequest) -> Pool, view, not_audited;
        get_performance(GetPerformanceRequest) -> Performance, view, not_audited;
        list_access(ListAccessRequest) -> ListAccessResponse, view, not_audited;
        list_host_groups(ListHostGroupsRequest) -> ListHostGroupsResponse, view, not_audited;
        list_alerts(ListAlertsRequest) -> ListAlertsResponse, view, not_audited;
        list_chap(ListChapRequest) -> ListChapResponse, view, not_audited;
        list_hosts(ListHostsRequest) -> ListHostsResponse, view, not_audited;
        list_reservations(ListReservationsRequest) -> ListReservationsResponse, view, not_audited;
        get_load(GetLoadRequest) -> Load, view, not_audited;
        list_remotes(ListRemotesRequest) -> ListRemotesResponse, view, not_audited;
        list_replications(ListReplicationsRequest) -> ListReplicationsResponse, view, not_audited;

        // Shortening a retention window deletes data.
        create_volume(CreateVolumeRequest) -> Volume,
            |m, _| if m.retention_seconds > 0 { Role::Administrator } else { Role::Operator }, |m| {
            let local = if m.local || m.mirrored == Some(false) { " --local" } else { "" };
            audited(format!("volume create {} --size {}{local}{}", m.name, size(m.size_bytes), settings(&properties_of(m))))
        };
        resize_volume(ResizeVolumeRequest) -> Volume,
            |m, _| if m.shrink { Role::Administrator } else { Role::Operator }, |m| {
            let shrink = if m.shrink { " --shrink" } else { "" };
            let to = if m.add_bytes > 0 { format!("+{}", size(m.add_bytes)) } else { size(m.size_bytes) };
            audited(format!("volume resize {} --size {to}{shrink}", m.name))
        };
        move_volume(MoveVolumeRequest) -> Volume, operate, |m| audited(format!("volume move {} --to {}", m.name, m.to));
        set_volume_home(SetVolumeHomeRequest) -> Volume, operate,
            |m| audited(format!("volume home {} {}", m.name, if m.home.is_empty() { "none" } else { &m.home }));
        set_volume(SetVolumeRequest) -> Volume,
            |m, _| if m.retention_seconds.is_some() { Role::Administrator } else { Role::Operator },
            |m| audited(format!("volume set {}{}", m.name, settings(m)));
        rename_volume(RenameVolumeRequest) -> Volume, operate, |m| audited(format!("volume rename {} {}", m.name, m.new_name));
        detach_clone(DetachCloneRequest) -> Volume, operate,
            |m| audited(format!("volume detach {}{}", m.name, flag(m.cancel, "cancel")));
        delete_volume(DeleteVolumeRequest) -> DeleteVolumeResponse, administer,
            |m| audited(format!("volume delete {}{}{}", m.name, forced(m.force), flag(m.purge, "purge")));
        undelete_volume(UndeleteVolumeRequest) -> Volume, operate, |m| audited(format!("volume undelete {}", m.name));
        purge_volume(PurgeVolumeRequest) -> PurgeVolumeResponse, administer, |m| audited(format!("volume purge {}", m.name));
        adopt_volumes(AdoptVolumesRequest) -> ListVolumesResponse, administer,
            |m| audited(format!("volume adopt {}", m.name).trim_end().to_owned());
        force_primary(ForcePrimaryRequest) -> Volume, administer,
            |m| audited(format!("force primary {} --on {}", m.name, m.node));

        create_snapshot(CreateSnapshotRequest) -> Snapshot, operate, |m| {
            let name = if m.name.is_empty() { String::new() } else { format!("@{}", m.name) };
            let until = m.protected_until_ms.map(gemel_rpc::time::show_seconds);
            let until = until.map_or_else(String::new, |until| format!(" --protect-until {until}"));
            audited(format!("snapshot create {}{name}{until}", m.volume))
        };
        create_snapshot_group(CreateSnapshotGroupRequest) -> ListSnapshotsResponse, operate,
            |m| audited(format!("snapshot create {}@{}", m.volumes.join(" "), m.name));
        roll_back_snapshot(RollBackSnapshotRequest) -> Snapshot, administer,
            |m| audited(format!("snapshot rollback {}{}{}", m.volume, source_argument(&m.name, m.at_ms), forced(m.force)));
        clone_volume(CloneVolumeRequest) -> Volume, operate, |m| {
            audited(format!("volume clone {}{} {}", m.volume, source_argument(&m.snapshot, m.at_ms), m.name))
        };
        delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse, administer,
            |m| audited(format!("snapshot delete {}@{}", m.volume, m.name));
        // Keeping fewer snapshots, or shortening the window, deletes data.
        set_retention_window(SetRetentionWindowRequest) -> Volume, administer,
            |m| audited(format!("snapshot window {} {}s", m.volume, m.seconds.unwrap_or_default()));
        set_snapshot_schedule(SetSnapshotScheduleRequest) -> Volume, administer, |m| {
            let when = match (&m.schedule, m.every_seconds) {
                (Some(when), _) if when.protect_seconds > 0 => {
                    let (every, keep, protect) = (when.every_seconds, when.keep, when.protect_seconds);
                    format!("--every {every}s --keep {keep} --protect-for {protect}s")
                }
                (Some(when), _) => format!("--every {}s --keep {}", when.every_seconds, when.keep),
                (None, 0) => "--off".to_owned(),
                (None, every) => format!("--every {every}s --off"),
            };
            audited(format!("snapshot schedule {} {when}", m.volume))
        };

        allow_access(AllowAccessRequest) -> AllowAccessResponse, operate,
            |m| audited(format!("access allow {} {}{}", m.volume, m.initiator, flag(m.read_only, "read-only")));
        acknowledge_host(AcknowledgeHostRequest) -> AcknowledgeHostResponse, operate,
            |m| audited(format!("host acknowledge {}{}", m.initiator, flag(m.undo, "undo")));
        clear_reservations(ClearReservationsRequest) -> ClearReservationsResponse, administer,
            |m| audited(format!("reservation clear {}", m.volume));
        deny_access(DenyAccessRequest) -> DenyAccessResponse, operate,
            |m| audited(format!("access deny {} {}", m.volume, m.initiator));
        change_host_group(ChangeHostGroupRequest) -> HostGroup, operate, |m| {
            let part = |what: &str, names: &[String]| match names {
                [] => String::new(),
                names => format!(" {what} {}", names.join(" ")),
            };
            let parts = [part("--add", &m.added), part("--remove", &m.removed), part("--members", &m.initiators)];
            audited(format!("access group change {}{}", m.name, parts.concat()))
        };
        remove_host_group(RemoveHostGroupRequest) -> RemoveHostGroupResponse, operate,
            |m| audited(format!("access group remove {}", m.name));
        set_chap(SetChapRequest) -> SetChapResponse, operate, |m| audited(format!("access chap set {}", m.initiator));
        clear_chap(ClearChapRequest) -> ClearChapResponse, operate,
            |m| audited(format!("access chap clear {}", m.initiator));

        fail_disk(FailDiskRequest) -> Disk, administer,
            |m| audited(format!("disk fail {}{}{}", m.disk, on(&m.node), forced(m.force)));
        replace_disk(ReplaceDiskRequest) -> Disk,
            |m, _| if m.force { Role::Administrator } else { Role::Operator },
            |m| audited(format!("disk replace {} {}{}{}", m.disk, m.path, on(&m.node), forced(m.force)));
        change_spare(ChangeSpareRequest) -> Pool, operate, |m| {
            let verb = if m.keep { "add" } else { "remove" };
            audited(format!("disk spare {verb} {}{}", m.path, on(&m.node)))
        };
        set_rebuild_priority(SetRebuildPriorityRequest) -> Pool, operate,
            |m| audited(format!("pool rebuild-priority {}{}", m.priority, on(&m.node)));
        control_scrub(ControlScrubRequest) -> Scrub,
            |m, _| if m.action == "status" { Role::Viewer } else { Role::Operator },
            |m| (m.action != "status").then(|| format!("pool scrub {}{}", m.action, on(&m.node)));
        expand_pool(ExpandPoolRequest) -> PoolExpansion,
            |m, _| if m.force { Role::Administrator } else { Role::Operator }, |m| {
            let paths: String = m.paths.iter().map(|path| format!(" {path}")).collect();
            let fast = if m.fast { " --fast" } else { "" };
            (!m.dry_run).then(|| format!("pool expand{paths}{}{fast}{}", on(&m.node), forced(m.force)))
        };

        set_maintenance(SetMaintenanceRequest) -> Node, operate,
            |m| audited(format!("node maintenance {} {}", if m.on { "on" } else { "off" }, m.node));
        set_room(SetRoomRequest) -> SetRoomResponse, operate, |m| audited(format!("node room {} '{}'", m.name, m.room));
        shutdown_node(ShutdownNodeRequest) -> ShutdownNodeResponse, administer,
            |m| audited(format!("node shutdown {}{}", m.node, forced(m.force)));
        shutdown_cluster(ShutdownClusterRequest) -> ShutdownClusterResponse, administer,
            |m| audited(format!("cluster shutdown{}", forced(m.force)));
        change_settings(ChangeSettingsRequest) -> Cluster, administer, |m| {
            let limit = m.resync_limit_bytes_per_second.map(|limit| format!(" --resync-limit {}", size(limit)));
            let warning = m.space_warning_percent.map(|percent| format!(" --space-warning {percent}"));
            let error = m.space_error_percent.map(|percent| format!(" --space-error {percent}"));
            let reserve = m.resync_reserve.map(|is_on| format!(" --resync-reserve {}", if is_on { "on" } else { "off" }));
            let settings = [limit, warning, error, reserve].map(Option::unwrap_or_default);
            audited(format!("cluster set{}", settings.concat()))
        };
        replace_member(ReplaceMemberRequest) -> Cluster, administer, |m| audited(format!("node replace {}", m.name));
        remove_member(RemoveMemberRequest) -> Cluster, administer, |m| audited(format!("cluster remove {}", m.name));
        revoke_administrator(RevokeAdministratorRequest) -> RevokeAdministratorResponse, administer,
            |m| audited(format!("cluster administrator revoke {}", m.name));
        create_join_token(CreateJoinTokenRequest) -> JoinToken, administer,
            |m| audited(format!("cluster token {}", m.name));

        create_remote_token(CreateRemoteTokenRequest) -> RemoteToken, administer, |m| {
            audited(format!("remote token{}{}", option("name", &m.name), limits(m.quota_bytes, m.keep_seconds)))
        };
        add_remote(AddRemoteRequest) -> Remote, administer,
            |m| audited(format!("remote add {}{}", m.name, flag(m.replace, "replace")));
        set_remote(SetRemoteRequest) -> Remote, administer, |m| {
            let others = option("bandwidth", m.bandwidth()) + &option("address", &m.addresses.join(","));
            audited(format!("remote set {}{}{others}", m.name, limits(m.quota_bytes, m.keep_seconds)))
        };
        remove_remote(RemoveRemoteRequest) -> RemoveRemoteResponse, administer, |m| audited(format!("remote remove {}", m.name));
        // This copies data to another site.
        add_replication(AddReplicationRequest) -> ListReplicationsResponse, administer, |m| {
            let options = seconds("every", m.every_seconds) + &seconds("objective", m.objective_seconds);
            audited(format!("replication add {} --to {}{options}", m.volumes.join(" "), m.remote))
        };
        set_replication(SetReplicationRequest) -> ListReplicationsResponse, administer, |m| {
            let verb = m.paused.map_or("set", |paused| if paused { "pause" } else { "resume" });
            let options = seconds("every", m.every_seconds) + &seconds("objective", m.objective_seconds);
            audited(format!("replication {verb} {}{options}", m.volume))
        };
        run_replication(RunReplicationRequest) -> ListReplicationsResponse, operate,
            |m| audited(format!("replication run {}{}", m.volume, flag(m.verify, "verify")));
        remove_replication(RemoveReplicationRequest) -> RemoveReplicationResponse, administer,
            |m| audited(format!("replication remove {}", m.volume));
        promote_replica(PromoteReplicaRequest) -> ListReplicationsResponse, administer,
            |m| audited(format!("replication promote {}", m.volume));
        reverse_replication(ReverseReplicationRequest) -> ListReplicationsResponse, administer,
            |m| audited(format!("replication reverse {}{}", m.volume, option("to", &m.remote)));
        accept_replication(AcceptReplicationRequest) -> ListReplicationsResponse, administer,
            |m| audited(format!("replication accept {} --from {}", m.volume, m.remote));

        set_alert(SetAlertRequest) -> Alert, administer, |m| {
            audited(format!("alert add {}", m.alert.as_ref().map_or("", |alert| alert.name.as_str())))
        };
        remove_alert(RemoveAlertRequest) -> RemoveAlertResponse, administer,
            |m| audited(format!("alert remove {}", m.name));
        test_alerts(TestAlertsRequest) -> TestAlertsResponse, operate, |m| audited(format!("alert test {}", m.name));

        list_users(ListUsersRequest) -> ListUsersResponse, administer, not_audited;
        add_user(AddUserRequest) -> UserAccess, administer, |m| audited(format!("user add {} --role {}", m.name, m.role));
        remove_user(RemoveUserRequest) -> RemoveUserResponse, administer, |m| audited(format!("user remove {}", m.name));
        set_user_role(SetUserRoleRequest) -> User, administer, |m| audited(format!("user role {} {}", m.name, m.role));
        set_password(SetPasswordRequest) -> UserAccess, administer, |m| {
            let link = if m.password.is_empty() { " --link" } else { "" };
            audited(format!("user password {}{link}", m.name))
        };
        create_api_token(CreateApiTokenRequest) -> ApiToken, |m, actor| own(&m.user, actor),
            |m| audited(format!("user token create {} {}", m.user, m.name));
        remove_api_token(RemoveApiTokenRequest) -> RemoveApiTokenResponse, |m, actor| own(&m.user, actor),
            |m| audited(format!("user token remove {} {}", m.user, m.name));
    }
    other {
        get_activity(GetActivityRequest) -> GetActivityResponse, view, not_audited;
        get_sessions(GetSessionsRequest) -> GetSessionsResponse, view, not_audited;
        create_administrator(CreateAdministratorRequest) -> Administrator, administer,
            |m| audited(format!("cluster administrator add {}", m.name));
        get_backup(GetBackupRequest) -> Backup, administer, |_| audited("cluster backup".to_owned());
        stop_volumes(StopVolumesRequest) -> StopVolumesResponse, administer, |_| audited("volumes stopped".to_owned());
    }
}

fn view<T>(_: &T, _: &Actor) -> Role {
    Role::Viewer
}

fn operate<T>(_: &T, _: &Actor) -> Role {
    Role::Operator
}

fn administer<T>(_: &T, _: &Actor) -> Role {
    Role::Administrator
}

fn audited(act: String) -> Option<String> {
    Some(act.trim_end().to_owned())
}

fn not_audited<T>(_: &T) -> Option<String> {
    None
}

fn flag(is_set: bool, name: &str) -> String {
    if is_set { format!(" --{name}") } else { String::new() }
}

fn option(name: &str, value: &str) -> String {
    if value.is_empty() { String::new() } else { format!(" --{name} {value}") }
}

fn seconds(name: &str, seconds: Option<u64>) -> String {
    option(name, &seconds.map(|seconds| format!("{seconds}s")).unwrap_or_default())
}

/// The command-line form of a remote's limits.
fn limits(quota_bytes: Option<u64>, keep_seconds: Option<u64>) -> String {
    option("quota", &quota_bytes.map(size).unwrap_or_default()) + &seconds("keep", keep_seconds)
}

fn forced(force: bool) -> String {
    flag(force, "force")
}

/// The command-line form of a volume's settings.
fn settings(m: &SetVolumeRequest) -> String {
    let options = [
        ("iops", m.iops.or(m.iops_limit).map(|limit| limit.to_string())),
        ("bandwidth", m.bandwidth_bytes_per_second.or(m.bytes_per_second_limit).map(size)),
        ("quota", m.quota_bytes.map(size)),
        ("reserve", m.reserved_bytes.map(size)),
        ("tier", Some(m.tier.clone()).filter(|tier| !tier.is_empty())),
        ("size", m.size_bytes.map(size)),
        ("home", m.home.clone()),
        ("window", m.retention_seconds.map(|seconds| format!("{seconds}s"))),
        ("description", m.description.as_ref().map(|text| format!("'{text}'"))),
    ];
    let labels = m.labels.iter().map(|(key, value)| ("label", Some(format!("{key}={value}"))));
    options
        .into_iter()
        .chain(labels)
        .filter_map(|(name, value)| Some(format!(" --{name} {}", value?)))
        .collect()
}

/// The command-line form of a source: a snapshot or a point in time.
fn source_argument(snapshot: &str, at_ms: Option<u64>) -> String {
    match at_ms {
        Some(at_ms) => format!(" --at {}", gemel_rpc::time::show_seconds(at_ms)),
        None if snapshot.is_empty() => String::new(),
        None => format!("@{snapshot}"),
    }
}

fn on(node: &str) -> String {
    option("node", node)
}

/// Any console user may create and remove their own API tokens. A token does not grant that right.
fn own(user: &str, actor: &Actor) -> Role {
    if user == actor.name && actor.way == CallSource::Console { Role::Viewer } else { Role::Administrator }
}
