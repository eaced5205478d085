//! The calls for remotes and replication.

use super::*;
use crate::replication::{NodeReplicator, links};
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::{ControlState, Rejection};
use gemel_control::control::checked_addresses;
use gemel_node::own_addresses::expand_portals;
use gemel_peer::settings::with_port;
use gemel_plan::policies::warnings as policy_warnings;
use gemel_replication::recovery::rehearsal::renamed_replica;
use gemel_replication::{NewReplication, Settings};

pub(super) type Replications = Answer<messages::ListReplicationsResponse>;

impl Call for messages::CreateRemoteTokenRequest {
    const ROUTES: &[Route] = &[post("/remote-tokens")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        audited(format!(
            "remote token{}{}",
            option("name", &self.name),
            limits(self.quota_bytes, self.keep_seconds)
        ))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let create = async {
            if !request.get_ref().addresses.is_empty() {
                checked_addresses(&request.get_ref().addresses, u16::MAX)?;
            }
            let listening = service.replication.listen().await?;
            let port = listening
                .first()
                .ok_or_else(|| Refusal::Impossible(message!("replication-port-disabled")))?
                .port();
            let mut addresses = request.get_ref().addresses.clone();
            if addresses.is_empty() {
                let own = expand_portals(&listening).into_iter().map(|(address, _)| address.to_string());
                let peers = service
                    .others
                    .iter()
                    .flat_map(|others| others.names().flat_map(|name| others.addresses(name.as_str())));
                let with_own_port =
                    |address| Some(format!("{}:{port}", with_port(address, port).rsplit_once(':')?.0));
                addresses =
                    own.take(4).chain(peers.map(String::as_str).filter_map(with_own_port).take(4)).collect();
            }
            if addresses.is_empty() {
                addresses.push("localhost".to_owned());
            }
            let addresses = checked_addresses(&addresses, port)?;
            let token = service.control.remotes.create_remote_token(request.get_ref(), addresses).await?;
            // Until the token was recorded, the port counted as unused and may have been closed again.
            service.replication.listen().await.map(|_| token)
        };
        answer(create.await)
    }
}

impl Call for messages::AddRemoteRequest {
    const ROUTES: &[Route] = &[post("/remotes")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        audited(format!("remote add {}{}", self.name, flag(self.replace, "replace")))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let cluster = service.control.core.state().cluster().map(|cluster| cluster.name.to_string());
        let pair = |identity, token| links::pair(identity, token, cluster.unwrap_or_default());
        service.control.remotes.add_remote(request.get_ref(), pair).await.map_err(status)?;
        // It has just responded.
        answer(
            remote(service, &request.get_ref().name)
                .await
                .map(|remote| messages::Remote { connected: true, ..remote }),
        )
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
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        let others = option("bandwidth", self.bandwidth()) + &option("address", &self.addresses.join(","));
        audited(format!("remote set {}{}{others}", self.name, limits(self.quota_bytes, self.keep_seconds)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        service.control.remotes.set_remote(request.get_ref()).await.map_err(status)?;
        answer(remote(service, &request.get_ref().name).await)
    }
}

impl Call for messages::SetRemoteObjectiveRequest {
    const ROUTES: &[Route] = &[post("/remotes/{name}/objective")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        audited(format!("remote set {}{}", self.name, seconds("objective", Some(self.objective_seconds))))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { name, objective_seconds } = request.into_inner();
        if (1..=60).contains(&objective_seconds) {
            return Err(error::status(Code::InvalidArgument, message!("remote-objective-invalid")));
        }
        let known = remote(service, &name).await.map_err(status)?;
        let command = gemel_cluster::state::third_site::ThirdSiteCommand::Objective(
            name.parse().map_err(invalid_name)?,
            Some(objective_seconds).filter(|seconds| *seconds > 0),
        );
        answer(service.control.remotes.apply_replication_batch(vec![command.into()]).await.map(|()| known))
    }
}

impl Call for messages::RemoveRemoteRequest {
    const ROUTES: &[Route] = &[delete("/remotes/{name}")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::REMOVES);

    fn warnings(&self, state: &ControlState) -> Vec<Message> {
        policy_warnings::removed_remote(state, &self.name)
    }

    fn audit(&self) -> Option<String> {
        audited(format!("remote remove {}", self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        done(service.control.remotes.remove_remote(&request.get_ref().name).await)
    }
}

impl Call for messages::AddReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications")];
    // This copies data to another site.
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn warnings(&self, state: &ControlState) -> Vec<Message> {
        policy_warnings::added_replication(state, self)
    }

    fn audit(&self) -> Option<String> {
        let options = seconds("every", self.every_seconds) + &seconds("objective", self.objective_seconds);
        audited(format!("replication add {} --to {}{options}", self.volumes.join(" "), self.remote))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let messages::AddReplicationRequest {
            volumes,
            remote,
            every_seconds,
            objective_seconds,
            remote_volume,
        } = request.into_inner();
        if !remote_volume.is_empty() && volumes.len() > 1 {
            return Err(error::status(Code::InvalidArgument, message!("replication-one-name-only")));
        }
        let named = |volume: &String| {
            Ok((volume.parse()?, (!remote_volume.is_empty()).then(|| remote_volume.parse()).transpose()?))
        };
        let new = NewReplication {
            volumes: volumes.iter().map(named).collect::<Result<_, _>>().map_err(invalid_name)?,
            remote: remote.parse().map_err(invalid_name)?,
            settings: Settings { every_seconds, objective_seconds, is_paused: None },
        };
        service.replication.call(async move |replicator| replicator.add(new).await).await.map_err(status)?;
        log_change(service, message!("replication-added", volumes = volumes.join(", "), remote), &remote);
        list(service, &volumes[0]).await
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
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        audited("remote replace-key".to_owned()).filter(|_| !self.dry_run)
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(service.control.remotes.replace_key(request.get_ref().dry_run).await)
    }
}

impl Call for messages::SetReplicationRequest {
    const ROUTES: &[Route] =
        &[patch("/replications/{volume}"), put("/replications/{volume}").named("put_replication")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn warnings(&self, state: &ControlState) -> Vec<Message> {
        policy_warnings::changed_replication(state, self)
    }

    fn audit(&self) -> Option<String> {
        let verb = self.paused.map_or("set", |paused| if paused { "pause" } else { "resume" });
        let options = seconds("every", self.every_seconds) + &seconds("objective", self.objective_seconds);
        audited(format!("replication {verb} {}{options}", self.volume))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let messages::SetReplicationRequest { volume, every_seconds, objective_seconds, paused } =
            request.into_inner();
        let settings = Settings { every_seconds, objective_seconds, is_paused: paused };
        let listed =
            act(service, &volume, async move |replicator, volume| replicator.set(&volume, settings).await)
                .await?;
        if let Some(first) = listed.get_ref().replications.first() {
            log_change(
                service,
                message!("replication-changed", volume, remote = first.remote),
                &first.remote,
            );
        }
        Ok(listed)
    }
}

impl Call for messages::RunReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/run")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        audited(format!("replication run {}{}", self.volume, flag(self.verify, "verify")))
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Replication, &self.volume))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let messages::RunReplicationRequest { volume, verify } = request.into_inner();
        let name: VolumeName = volume.parse().map_err(invalid_name)?;
        let requested =
            service.replication.call(async move |replicator| replicator.request(&name, verify).await);
        let requests = requested.await.map_err(status)?;
        let mut listed = list(service, &volume).await?;
        // The other node's status may not have the request yet.
        let own = listed.get_mut().replications.iter_mut().filter(|replication| replication.volume == volume);
        own.for_each(|replication| replication.requests = requests);
        Ok(listed)
    }
}

impl Call for messages::RemoveReplicationRequest {
    const ROUTES: &[Route] = &[delete("/replications/{volume}")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::REMOVES);

    fn warnings(&self, state: &ControlState) -> Vec<Message> {
        policy_warnings::removed_replication(state, &self.volume)
    }

    fn audit(&self) -> Option<String> {
        audited(format!("replication remove {}", self.volume))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let remove = async |message: messages::RemoveReplicationRequest| {
            let volume: VolumeName = message.volume.parse()?;
            service.replication.call(async move |replicator| replicator.remove(&volume).await).await?;
            let removed = message!("replication-removed", volume = message.volume);
            service.control.core.events.log_info(
                "replication-removed",
                removed,
                &[("volume", message.volume)],
            );
            Ok(messages::RemoveReplicationResponse {})
        };
        service.on_primary(request, |message| &message.volume, remove).await
    }
}

impl Call for messages::PromoteReplicaRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/promote")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::PROMOTES);

    fn audit(&self) -> Option<String> {
        audited(format!("replication promote {}", self.volume))
    }

    fn warnings(&self, state: &ControlState) -> Vec<Message> {
        let own = self.volume.parse().ok().and_then(|name| state.replication(state.volume(&name)?.id));
        let Some((own, promoted)) =
            own.and_then(|replication| Some((replication, state.catalog_entry(replication)?)))
        else {
            return Vec::new();
        };
        let machine = state
            .catalog(&own.remote)
            .entries
            .iter()
            .filter(|(_, entry)| entry.machine == promoted.machine && entry.departure.is_none());
        // A replica has nothing to promote until its first copy is complete.
        let arrived = state.all_replications().filter(|(_, other)| {
            other.replica().is_none_or(|replica| replica.shown.is_some() || replica.has_unsaved_contents)
        });
        let arrived = std::collections::BTreeSet::from_iter(arrived.filter_map(|(_, other)| other.id));
        let missing = machine.filter(|(id, _)| !arrived.contains(*id));
        missing.map(|(_, entry)| message!("promotion-lacks-member", volume = entry.name)).collect()
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let volume = &request.get_ref().volume;
        let name: VolumeName = volume.parse().map_err(invalid_name)?;
        let promoted = service.replication.call(async move |replicator| replicator.promote(&name).await);
        let promoted = promoted.await.map_err(status)?;
        wait_for_promotion(service, &promoted).await;
        let listed = list(service, volume).await?;
        for messages::Replication { volume, remote, .. } in &listed.get_ref().replications {
            let evidence = [("volume", volume.clone()), ("remote", remote.clone())];
            service.control.core.events.log_warning(
                "replica-promoted",
                message!("replica-promotion", volume, remote),
                &evidence,
            );
        }
        Ok(listed)
    }
}

impl Call for messages::ReverseReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/reverse")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        audited(format!("replication reverse {}{}", self.volume, option("to", &self.remote)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let messages::ReverseReplicationRequest { volume, remote } = request.into_inner();
        let to: Option<RemoteName> =
            (!remote.is_empty()).then(|| remote.parse()).transpose().map_err(invalid_name)?;
        let listed =
            act(service, &volume, async |replicator, volume| replicator.reverse(&volume, to).await.map(drop))
                .await?;
        if let Some(first) = listed.get_ref().replications.first() {
            let (volumes, remote) = (first.group.join(", "), &first.remote);
            log_change(service, message!("replication-added", volumes, remote), remote);
        }
        Ok(listed)
    }
}

impl Call for messages::AcceptReplicationRequest {
    const ROUTES: &[Route] = &[post("/replications/{volume}/accept")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        audited(format!("replication accept {} --from {}", self.volume, self.remote))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let messages::AcceptReplicationRequest { volume, remote } = request.into_inner();
        let from: RemoteName = remote.parse().map_err(invalid_name)?;
        let listed =
            act(service, &volume, async move |replicator, volume| replicator.accept(&volume, &from).await)
                .await?;
        log_change(service, message!("replication-accepted", volume, remote), &remote);
        Ok(with_unsent_writes(service, listed).await)
    }
}

/// Waits for a while until accepted volumes have saved their contents, and warns of writes that the remote lacks.
pub(super) async fn with_unsent_writes(
    service: &ManagementService,
    mut listed: Response<messages::ListReplicationsResponse>,
) -> Response<messages::ListReplicationsResponse> {
    let (core, deadline) = (&service.control.core, tokio::time::Instant::now() + PROMOTION_WAIT);
    let volumes = Vec::from_iter(listed.get_ref().replications.iter().filter_map(|replication| {
        Some((core.state().volume(&replication.volume.parse().ok()?)?.id, &replication.volume))
    }));
    let is_unsaved = |state: &ControlState| {
        volumes
            .iter()
            .filter_map(|(id, _)| state.replication(*id)?.replica())
            .any(|replica| replica.has_unsaved_contents)
    };
    while core.look(is_unsaved) && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(PROMOTION_WAIT / 500).await;
    }
    let names = Vec::from_iter(
        volumes
            .iter()
            .filter_map(|(id, name)| Some(format!("{name}@{}", core.state().role_history(*id).unsent?.0))),
    );
    let warning = (!names.is_empty())
        .then(|| message!("accept-left-writes", snapshots = gemel_node::volume_names::list(&names)));
    gemel_rpc::warnings::attach(&mut listed, Vec::from_iter(warning));
    listed
}

/// Waits for a while until these volumes are writable.
pub(super) async fn wait_for_promotion(service: &ManagementService, volumes: &[VolumeId]) {
    let deadline = tokio::time::Instant::now() + PROMOTION_WAIT;
    while service.control.core.look(|state| volumes.iter().any(|id| state.is_replica(*id)))
        && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(PROMOTION_WAIT / 500).await;
    }
}

/// Performs an act on the replication thread, and returns the volume's group.
async fn act<F: Future<Output = Result<(), gemel_replication::Failure>> + 'static>(
    service: &ManagementService,
    volume: &str,
    act: impl FnOnce(NodeReplicator, VolumeName) -> F + Send + 'static,
) -> Replications {
    let name = volume.parse().map_err(invalid_name)?;
    service.replication.call(|replicator| act(replicator, name)).await.map_err(status)?;
    list(service, volume).await
}

/// The replications of a volume's group or, without a volume, all. Each is reported by its primary.
pub(super) async fn list(service: &ManagementService, volume: &str) -> Replications {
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

async fn remote(service: &ManagementService, name: &str) -> Result<messages::Remote, Refusal> {
    let found = remotes(service).await?.into_iter().find(|remote| remote.name == name);
    Ok(found.ok_or(Rejection::NoSuchRemote(name.parse()?))?)
}

pub(super) fn log_change(service: &ManagementService, message: Message, remote: &str) {
    service.control.core.events.log_info("replication-changed", message, &[("remote", remote.to_owned())]);
}

/// The command-line form of a remote's limits.
fn limits(quota_bytes: Option<u64>, keep_seconds: Option<u64>) -> String {
    option("quota", &quota_bytes.map(size).unwrap_or_default()) + &seconds("keep", keep_seconds)
}

/// After this time, the call returns volumes that are still `promoting`.
const PROMOTION_WAIT: Duration = Duration::from_secs(10);
