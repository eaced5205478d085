//! The calls for snapshots.

use super::*;
use gemel_cluster::state::ControlState;
use gemel_plan::snapshots::{DeletedSnapshot, NewSnapshot, NewSnapshots, Rollback};

impl Call for messages::CreateSnapshotRequest {
    const ROUTES: &[Route] = &[post("/volumes/{volume}/snapshots")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let name = if self.name.is_empty() { String::new() } else { format!("@{}", self.name) };
        audited(format!("snapshot create {}{name}{}", self.volume, protection(self.protected_until_ms)))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_protection(self.protected_until_ms.is_some())?;
        tenant.own(&self.volume).map(|_| Some(Need::Room))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.volume))
    }
}

impl Call for messages::CreateSnapshotGroupRequest {
    const ROUTES: &[Route] = &[post("/snapshot-groups")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let until = protection(self.protected_until_ms);
        audited(format!("snapshot create {}@{}{until}", self.volumes.join(" "), self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_protection(self.protected_until_ms.is_some())?;
        self.volumes.iter().try_for_each(|volume| tenant.own(volume).map(drop))?;
        Ok(Some(Need::Room))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.snapshots.leader_of(&self.volumes))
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
            snapshots.extend(service.set_aside_snapshots(&volume).await.0);
            snapshots.sort_by(|one, other| (&one.volume, one.taken_ms).cmp(&(&other.volume, other.taken_ms)));
        }
        Ok(Response::new(messages::ListSnapshotsResponse { snapshots }))
    }
}

impl Call for messages::DeleteSnapshotRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{volume}/snapshots/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("snapshot delete {}@{}{}", self.volume, self.name, flag(self.deferred, "deferred")))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.deletion(tenant.volume(&self.volume)?, self.deferred)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.volume))
    }
}

impl Call for messages::RollBackSnapshotRequest {
    const ROUTES: &[Route] = &[post("/volumes/{volume}/snapshots/{name}/rollback")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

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

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.volume))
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

impl Finish<messages::Snapshot> for NewSnapshot {
    async fn finish(self, service: &ManagementService) -> Result<messages::Snapshot, Status> {
        service.control.snapshots.create_snapshot(self).await.map_err(status)
    }
}

impl Finish<messages::ListSnapshotsResponse> for NewSnapshots {
    async fn finish(self, service: &ManagementService) -> Result<messages::ListSnapshotsResponse, Status> {
        let reach = async |node| service.forwarding_client(Some(node), false).await;
        Ok(messages::ListSnapshotsResponse {
            snapshots: service.control.snapshots.create_snapshot_group(self, reach).await.map_err(status)?,
        })
    }
}

impl Finish<messages::DeleteSnapshotResponse> for DeletedSnapshot {
    async fn finish(self, service: &ManagementService) -> Result<messages::DeleteSnapshotResponse, Status> {
        if !self.is_hidden {
            service.control.volumes.free_clones(&self.snapshot).await.map_err(status)?;
        }
        service.control.snapshots.delete_snapshot(&self).await.map_err(status)?;
        if let Err(error) = service.delete_if_retired(self.volume.to_string()).await {
            tracing::warn!(%error, "cannot delete the volume of a deleted claim");
        }
        Ok(messages::DeleteSnapshotResponse {})
    }
}

impl Finish<messages::Snapshot> for Rollback {
    async fn finish(self, service: &ManagementService) -> Result<messages::Snapshot, Status> {
        service.control.snapshots.roll_back(self).await.map_err(status)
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

/// The command-line form of a snapshot's protection.
fn protection(until_ms: Option<u64>) -> String {
    option("protect-until", &until_ms.map(gemel_rpc::time::show_seconds).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_shows_the_protection_of_a_group() {
        let request =
            messages::CreateSnapshotGroupRequest { protected_until_ms: Some(1000), ..Default::default() };
        assert!(request.audit().unwrap().ends_with(" --protect-until 1970-01-01T00:00:01Z"));
    }
}
