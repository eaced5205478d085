//! The calls for snapshots.

use super::*;
use gemel_cluster::state::ControlState;

impl Call for messages::CreateSnapshotRequest {
    const ROUTES: &[Route] = &[post("/volumes/{volume}/snapshots")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        let name = if self.name.is_empty() { String::new() } else { format!("@{}", self.name) };
        audited(format!("snapshot create {}{name}{}", self.volume, protection(self.protected_until_ms)))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_protection(self.protected_until_ms.is_some())?;
        tenant.own(&self.volume).map(|_| Some(Need::Room))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let wanted = request.get_ref().clone();
        let created = service
            .on_primary(
                request,
                |message| &message.volume,
                |message| service.control.snapshots.create_snapshot(message),
            )
            .await;
        match created {
            Err(refusal) if wanted.if_not_exists && refusal.code() == Code::AlreadyExists => {
                let known = existing(service, &wanted.volume, &wanted.name).await?;
                let warnings = compare_protection(known.as_slice(), wanted.protected_until_ms)?;
                let mut response = Response::new(known.ok_or(refusal)?);
                gemel_rpc::warnings::attach(&mut response, warnings);
                Ok(response)
            }
            created => created,
        }
    }
}

impl Call for messages::CreateSnapshotGroupRequest {
    const ROUTES: &[Route] = &[post("/snapshot-groups")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        let until = protection(self.protected_until_ms);
        audited(format!("snapshot create {}@{}{until}", self.volumes.join(" "), self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_protection(self.protected_until_ms.is_some())?;
        self.volumes.iter().try_for_each(|volume| tenant.own(volume).map(drop))?;
        Ok(Some(Need::Room))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let wanted = request.get_ref();
        // A real call learns of a name that is taken from the data planes, which a dry run does not reach.
        let is_dry_run = gemel_rpc::intent::is_dry_run();
        if (wanted.if_not_exists || is_dry_run) && !wanted.volumes.is_empty() {
            let mut snapshots = Vec::new();
            for volume in &wanted.volumes {
                snapshots.extend(existing(service, volume, &wanted.name).await?);
            }
            if wanted.if_not_exists && snapshots.len() == wanted.volumes.len() {
                let warnings = compare_protection(&snapshots, wanted.protected_until_ms)?;
                let mut response = Response::new(messages::ListSnapshotsResponse { snapshots });
                gemel_rpc::warnings::attach(&mut response, warnings);
                return Ok(response);
            }
            if is_dry_run && !snapshots.is_empty() {
                return answer(Err(Refusal::Exists(message!(
                    "group-snapshot-exists",
                    snapshot = wanted.name
                ))));
            }
        }
        let create = async |message: messages::CreateSnapshotGroupRequest| {
            let reach = async |node| service.forwarding_client(Some(node), false).await;
            let snapshots = service.control.snapshots.create_snapshot_group(message, reach).await;
            snapshots.map(|snapshots| messages::ListSnapshotsResponse { snapshots })
        };
        service.route(request, |message| service.control.snapshots.leader_of(&message.volumes), create).await
    }
}

impl Call for messages::ListSnapshotsRequest {
    const ROUTES: &[Route] = &[
        get("/volumes/{volume}/snapshots").list("snapshots", &["name"]).named("list_volume_snapshots"),
        get("/volumes/{volume}/snapshots/{name}").item("get_snapshot", &[("snapshots", BY_NAME)]),
        get("/snapshots").list("snapshots", &["volume", "name"]),
    ];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        if tenant.retained(&self.volume).is_some() { Ok(None) } else { tenant.own_or_all(&self.volume) }
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        tenant.keep_own(&mut answer.snapshots, |snapshot| &snapshot.volume);
        answer
            .snapshots
            .iter_mut()
            .for_each(|snapshot| snapshot.clones.retain(|clone| tenant.own(clone).is_ok()));
    }

    async fn run(service: &ManagementService, mut request: Request<Self>) -> Answer<Self::Response> {
        let volume = retained_name(&service.control.core.state(), &request.get_ref().volume);
        request.get_mut().volume.clone_from(&volume);
        if request.get_ref().only_here {
            let snapshots = service.control.snapshots.set_aside(&volume).await.map_err(status)?;
            return Ok(Response::new(messages::ListSnapshotsResponse { snapshots }));
        }
        let is_forwarded = is_forwarded(&request);
        let mut snapshots = if volume.is_empty() {
            let mut snapshots = service.control.snapshots.snapshots("").await.map_err(status)?;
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
                let snapshots = match message.space {
                    true => service.control.snapshots.measured_snapshots(&message.volume).await,
                    false => service.control.snapshots.snapshots(&message.volume).await,
                };
                snapshots.map(|snapshots| messages::ListSnapshotsResponse { snapshots })
            };
            let listed = service
                .route(request, |message| service.control.core.primary_of_source(&message.volume), list)
                .await;
            listed?.into_inner().snapshots
        };
        if !is_forwarded {
            // An unreachable node is skipped here and reported by `status`.
            snapshots.extend(service.set_aside(&volume).await.0);
            snapshots.sort_by(|one, other| (&one.volume, one.taken_ms).cmp(&(&other.volume, other.taken_ms)));
        }
        Ok(Response::new(messages::ListSnapshotsResponse { snapshots }))
    }
}

impl Call for messages::DeleteSnapshotRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{volume}/snapshots/{name}")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::REMOVES);

    fn audit(&self) -> Option<String> {
        audited(format!("snapshot delete {}@{}{}", self.volume, self.name, flag(self.deferred, "deferred")))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.deletion(tenant.volume(&self.volume)?, self.deferred)
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let delete = async |message: Self| {
            let volume = message.volume.clone();
            let deleted = service.control.retention.delete_snapshot(message).await;
            if deleted.is_ok()
                && let Err(error) = service.delete_if_retired(volume).await
            {
                tracing::warn!(%error, "cannot delete the volume of a deleted claim");
            }
            deleted.map(|()| messages::DeleteSnapshotResponse {})
        };
        service.on_primary(request, |message| &message.volume, delete).await
    }
}

impl Call for messages::RollBackSnapshotRequest {
    const ROUTES: &[Route] = &[post("/volumes/{volume}/snapshots/{name}/rollback")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::RESTORES);

    fn audit(&self) -> Option<String> {
        audited(format!(
            "snapshot rollback {}{}{}",
            self.volume,
            source_argument(&self.name, self.at_ms),
            forced(self.force) + &flag(self.discard, "discard")
        ))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own(&self.volume).map(|_| (!self.discard).then_some(Need::Room))
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Rollback, &self.volume))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let sessions = service.sessions_of(&request.get_ref().volume).await?;
        service
            .on_primary(
                request,
                |message| &message.volume,
                |message| service.control.snapshots.roll_back(message, sessions),
            )
            .await
    }
}

impl Call for messages::SetSnapshotScheduleRequest {
    const ROUTES: &[Route] = &[put("/volumes/{volume}/snapshot-schedule")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn complete(request: &mut serde_json::Value, state: &ControlState) {
        let record = request["volume"].as_str().and_then(|name| state.volume(&name.parse().ok()?));
        let known = record.and_then(|record| {
            record.snapshot_schedules.every(request["schedule"]["every_seconds"].as_u64()?)
        });
        if let Some(known) = known
            && let Some(schedule) = request["schedule"].as_object_mut()
        {
            schedule.entry("protect_seconds").or_insert(known.protect_seconds.into());
        }
    }

    fn audit(&self) -> Option<String> {
        let when = match (&self.schedule, self.every_seconds) {
            (Some(when), _) if when.protect_seconds > 0 => {
                let (every, keep, protect) = (when.every_seconds, when.keep, when.protect_seconds);
                format!("--every {every}s --keep {keep} --protect-for {protect}s")
            }
            (Some(when), _) => format!("--every {}s --keep {}", when.every_seconds, when.keep),
            (None, 0) => "--off".to_owned(),
            (None, every) => format!("--every {every}s --off"),
        };
        audited(format!("snapshot schedule {} {when}", self.volume))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_automatic_snapshots(self.schedule.is_some())?;
        tenant.check_protection(self.schedule.is_some_and(|schedule| schedule.protect_seconds > 0))?;
        tenant.own(&self.volume)
    }
}

impl Call for messages::SetRetentionWindowRequest {
    const ROUTES: &[Route] = &[put("/volumes/{volume}/retention-window")];
    // Keeping fewer snapshots, or shortening the window, deletes data.
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("snapshot window {} {}s", self.volume, self.seconds.unwrap_or_default()))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_automatic_snapshots(self.seconds > Some(0))?;
        tenant.own(&self.volume)
    }
}

pub(super) async fn join_group(
    service: &ManagementService,
    request: Request<Streaming<messages::JoinSnapshotGroupRequest>>,
) -> Answer<Answers<messages::JoinSnapshotGroupResponse>> {
    let (leader, _, mut steps) = request.into_parts();
    let first = steps.message().await?.unwrap_or_default();
    let volumes = first.group.as_ref().map_or(&[][..], |group| &group.volumes);
    service.control.snapshots.check_placement(volumes, &leader).map_err(status)?;
    let answers = service.control.snapshots.join_snapshot_group(first, steps).await.map_err(status)?;
    Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
}

/// The snapshot with this name, if there is one.
async fn existing(
    service: &ManagementService,
    volume: &str,
    name: &str,
) -> Result<Option<messages::Snapshot>, Status> {
    let wanted = messages::ListSnapshotsRequest { volume: volume.to_owned(), ..Default::default() };
    let listed = messages::ListSnapshotsRequest::run(service, Request::new(wanted)).await?.into_inner();
    Ok(listed.snapshots.into_iter().find(|snapshot| snapshot.name == name && snapshot.volume == volume))
}

/// Refuses to pass unprotected snapshots off as those of a request for protection. An earlier date gets only a warning, because a
/// retry may have computed its date again.
fn compare_protection(known: &[messages::Snapshot], wanted_ms: Option<u64>) -> Result<Vec<Message>, Status> {
    let weakest = known.iter().min_by_key(|snapshot| snapshot.protected_until_ms);
    let Some(weakest) = weakest.filter(|snapshot| snapshot.protected_until_ms < wanted_ms) else {
        return Ok(Vec::new());
    };
    let (volume, snapshot) = (&weakest.volume, &weakest.name);
    match weakest.protected_until_ms.map(gemel_rpc::time::show_seconds) {
        Some(until) => Ok(vec![message!("snapshot-protection-shorter", volume, snapshot, until)]),
        None => Err(status(Refusal::Exists(message!("volume-snapshot-exists", volume, snapshot)))),
    }
}

/// The command-line form of a snapshot's protection.
fn protection(until_ms: Option<u64>) -> String {
    option("protect-until", &until_ms.map(gemel_rpc::time::show_seconds).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_snapshot_does_not_pass_for_a_better_protected_one() {
        let compared = |known: &[Option<u64>], wanted_ms| {
            let known =
                Vec::from_iter(known.iter().map(|&protected_until_ms| messages::Snapshot {
                    protected_until_ms,
                    ..Default::default()
                }));
            compare_protection(&known, wanted_ms)
                .map(|warnings| warnings.len())
                .map_err(|refusal| refusal.code())
        };
        assert_eq!(compared(&[Some(5000), None], Some(5000)), Err(Code::AlreadyExists));
        assert_eq!(compared(&[Some(5000), Some(4000)], Some(5000)), Ok(1));
        assert_eq!(compared(&[Some(5000), Some(6000)], Some(5000)), Ok(0));
        assert_eq!(compared(&[Some(5000), None], None), Ok(0));
    }

    #[test]
    fn the_audit_log_shows_the_protection_of_a_group() {
        let request =
            messages::CreateSnapshotGroupRequest { protected_until_ms: Some(1000), ..Default::default() };
        assert!(request.audit().unwrap().ends_with(" --protect-until 1970-01-01T00:00:01Z"));
    }
}
