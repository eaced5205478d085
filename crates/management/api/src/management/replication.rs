//! The calls for remotes and replication.

use super::*;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_plan::replication::remotes::{ChangedRemote, Invited, KeyDiscarded};
use gemel_plan::replication::{Listed, Replications, Unreplicated};
use gemel_replication::recovery::rehearsal::renamed_replica;

impl Call for messages::CreateRemoteTokenRequest {
    const ROUTES: &[Route] = &[post("/remote-tokens")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!(
            "remote token{}{}",
            option("name", &self.name),
            limits(self.quota_bytes, self.keep_seconds)
        ))
    }
}

impl Call for messages::AddRemoteRequest {
    const ROUTES: &[Route] = &[post("/remotes")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("remote add {}{}", self.name, flag(self.replace, "replace")))
    }
}

impl Call for messages::ListRemotesRequest {
    const ROUTES: &[Route] = &[
        get("/remotes").list("remotes", &["name"]),
        get("/remotes/{name}").item("get_remote", &[("remotes", BY_NAME)]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(remotes(service).await.map(|remotes| messages::ListRemotesResponse { remotes }))
    }
}

impl Call for messages::SetRemoteRequest {
    const ROUTES: &[Route] = &[patch("/remotes/{name}"), put("/remotes/{name}").named("put_remote")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let others = option("bandwidth", self.bandwidth()) + &option("address", &self.addresses.join(","));
        audited(format!("remote set {}{}{others}", self.name, limits(self.quota_bytes, self.keep_seconds)))
    }
}

impl Call for messages::SetRemoteObjectiveRequest {
    const ROUTES: &[Route] = &[post("/remotes/{name}/objective")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("remote set {}{}", self.name, seconds("objective", Some(self.objective_seconds))))
    }
}

impl Call for messages::RemoveRemoteRequest {
    const ROUTES: &[Route] = &[delete("/remotes/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("remote remove {}", self.name))
    }
}

impl Call for messages::AddReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications")];
    // This copies data to another site.
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let options = seconds("every", self.every_seconds) + &seconds("objective", self.objective_seconds);
        audited(format!("replication add {} --to {}{options}", self.volumes.join(" "), self.remote))
    }
}

impl Call for messages::ListReplicationsRequest {
    const ROUTES: &[Route] = &[
        get("/replications").list("replications", &["volume"]),
        get("/replications/{volume}").item("get_replication", &[("replications", &[("volume", "volume")])]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        list(service, &request.get_ref().volume).await
    }
}

impl Call for messages::ReplaceRemoteKeyRequest {
    const ROUTES: &[Route] = &[post("/cluster/replace-remote-key")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited("remote replace-key".to_owned()).filter(|_| !self.dry_run)
    }
}

impl Call for messages::SetReplicationRequest {
    const ROUTES: &[Route] =
        &[patch("/replications/{volume}"), put("/replications/{volume}").named("put_replication")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let verb = self.paused.map_or("set", |paused| if paused { "pause" } else { "resume" });
        let options = seconds("every", self.every_seconds) + &seconds("objective", self.objective_seconds);
        audited(format!("replication {verb} {}{options}", self.volume))
    }
}

impl Call for messages::RunReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/run")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication run {}{}", self.volume, flag(self.verify, "verify")))
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Replication, &self.volume))
    }
}

impl Call for messages::RemoveReplicationRequest {
    const ROUTES: &[Route] = &[delete("/replications/{volume}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication remove {}", self.volume))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.volume))
    }
}

impl Call for messages::PromoteReplicaRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/promote")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication promote {}{}", self.volume, flag(self.partial, "partial")))
    }
}

impl Call for messages::ReverseReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/reverse")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication reverse {}{}", self.volume, option("to", &self.remote)))
    }
}

impl Call for messages::AcceptReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/accept")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication accept {} --from {}", self.volume, self.remote))
    }

    async fn later_warnings(service: &ManagementService, listed: &Self::Response) -> Vec<Message> {
        Vec::from_iter(unsent_writes(service, listed).await)
    }
}

impl Finish<messages::RemoteToken> for Invited {
    async fn finish(self, service: &ManagementService) -> Result<messages::RemoteToken, Status> {
        // Until the token was recorded, the port counted as unused and may have been closed again.
        service.replication.listen().await.map(|_| self.0).map_err(status)
    }
}

impl Finish<messages::Remote> for ChangedRemote {
    async fn finish(self, service: &ManagementService) -> Result<messages::Remote, Status> {
        let found = remotes(service)
            .await
            .map_err(status)?
            .into_iter()
            .find(|remote| remote.name == self.name.as_str());
        let remote = found.ok_or_else(|| status(Rejection::NoSuchRemote(self.name).into()))?;
        Ok(messages::Remote { connected: remote.connected || self.has_responded, ..remote })
    }
}

impl Finish<messages::Plan> for KeyDiscarded {
    async fn finish(self, service: &ManagementService) -> Result<messages::Plan, Status> {
        service.control.remotes.remote_identity().await.map(|_| messages::Plan::default()).map_err(status)
    }
}

impl Finish<messages::RemoveReplicationResponse> for Unreplicated {
    async fn finish(
        self,
        service: &ManagementService,
    ) -> Result<messages::RemoveReplicationResponse, Status> {
        service.control.data_plane.catch_up().await.map_err(status)?;
        let dropped = service.replication.call(async move |replicator| replicator.drop_cuts(self.0).await);
        dropped.await.map(|_| messages::RemoveReplicationResponse {}).map_err(status)
    }
}

impl Finish<messages::ListReplicationsResponse> for Replications {
    async fn finish(self, service: &ManagementService) -> Result<messages::ListReplicationsResponse, Status> {
        take_effect(service, self.before.as_deref(), &self.promoted).await?;
        let state = service.control.core.state();
        let mut listed = list(service, if let Listed::GroupOf(volume) = &self.volumes { volume } else { "" })
            .await?
            .into_inner();
        listed.replications.retain_mut(|shown| {
            let Some(id) = shown.volume.parse().ok().and_then(|name| Some(state.volume(&name)?.id)) else {
                return false;
            };
            // The other node's status may not have the request yet.
            shown.requests = state
                .replication(id)
                .and_then(|own| own.source())
                .map_or(shown.requests, |source| source.requests);
            !matches!(&self.volumes, Listed::These(ids) if !ids.contains(&id))
        });
        Ok(listed)
    }
}

/// Waits for a while until accepted volumes have saved their contents. Returns the warning about writes that the remote lacks.
pub(super) async fn unsent_writes(
    service: &ManagementService,
    listed: &messages::ListReplicationsResponse,
) -> Option<Message> {
    let core = &service.control.core;
    let volumes = Vec::from_iter(listed.replications.iter().filter_map(|replication| {
        Some((core.state().volume(&replication.volume.parse().ok()?)?.id, &replication.volume))
    }));
    wait_while(service, |state| {
        volumes
            .iter()
            .filter_map(|(id, _)| state.replication(*id)?.replica())
            .any(|replica| replica.has_unsaved_contents)
    })
    .await;
    let unsent = volumes
        .iter()
        .filter_map(|(id, name)| Some(format!("{name}@{}", core.state().role_history(*id).unsent?.0)));
    let names = Vec::from_iter(unsent);
    (!names.is_empty())
        .then(|| message!("accept-left-writes", snapshots = gemel_node::volume_names::list(&names)))
}

/// Has hosts see the changes since `before`, and the replicator begin. Waits for a while until `promoted` are writable.
pub(super) async fn take_effect(
    service: &ManagementService,
    before: Option<&ControlState>,
    promoted: &[VolumeId],
) -> Result<(), Status> {
    if let Some(before) = before {
        service.control.remotes.follow_since(before).await.map_err(status)?;
    }
    service.replication.wake().await.map_err(status)?;
    wait_while(service, |state| promoted.iter().any(|id| state.is_replica(*id))).await;
    Ok(())
}

async fn wait_while(service: &ManagementService, is_pending: impl Fn(&ControlState) -> bool) {
    let deadline = tokio::time::Instant::now() + PROMOTION_WAIT;
    while service.control.core.look(&is_pending) && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(PROMOTION_WAIT / 500).await;
    }
}

/// The replications of a volume's group or, without a volume, all. Each is reported by its primary.
pub(super) async fn list(
    service: &ManagementService,
    volume: &str,
) -> Answer<messages::ListReplicationsResponse> {
    let renamed = service
        .control
        .core
        .look(|state| Some(renamed_replica(state, &volume.parse::<VolumeName>().ok()?)?.name.to_string()));
    let volume = renamed.as_deref().unwrap_or(volume);
    let status = messages::GetStatusRequest::run(service, Request::new(messages::GetStatusRequest {}))
        .await?
        .into_inner();
    let mut replications = Vec::from_iter(status.volumes.into_iter().filter_map(|volume| volume.replication));
    // The members of a large group name only its first volumes.
    let group = replications
        .iter()
        .find(|replication| replication.volume == volume)
        .map(|replication| replication.group.clone());
    replications.retain(|replication| {
        volume.is_empty()
            || replication.group.iter().any(|member| member == volume)
            || Some(&replication.group) == group.as_ref()
    });
    if replications.is_empty() && !volume.is_empty() {
        return Err(error::status(
            Code::NotFound,
            message!("volume-not-replicated", volume = volume.escape_debug()),
        ));
    }
    replications.sort_by(|one, other| one.volume.cmp(&other.volume));
    Ok(Response::new(messages::ListReplicationsResponse { replications }))
}

async fn remotes(service: &ManagementService) -> Result<Vec<messages::Remote>, Refusal> {
    service.control.remotes.remotes(&service.replication.connected().await?).await
}

/// The command-line form of a remote's limits.
fn limits(quota_bytes: Option<u64>, keep_seconds: Option<u64>) -> String {
    option("quota", &quota_bytes.map(size).unwrap_or_default()) + &seconds("keep", keep_seconds)
}

/// After this time, the call returns volumes that are still `promoting`.
const PROMOTION_WAIT: Duration = Duration::from_secs(10);
