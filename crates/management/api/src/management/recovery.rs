//! The calls that recover a platform at the third site, and fail it back, by its label. Also the removal of its deleted disks.

use super::replication::take_effect;
use super::*;
use gemel_cluster::state::ControlState;
use gemel_control::control::now_ms;
use gemel_plan::replication::recovery::{Orphans, Promotion, Reversed, Switching, selection};
use gemel_plan::volumes::identity;
use gemel_replication::age_ms;
use gemel_replication::recovery::orphans::orphaned_ms;
use gemel_replication::recovery::{Disk, DiskState, Machine, Plan, Selection, former_group, plan};

impl Call for messages::GetRecoveryPlanRequest {
    const ROUTES: &[Route] = &[get("/recovery/plan")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let selection = service.select(request.get_ref()).await.map_err(status)?;
        let (selection, staying) = service.limit_to_failback(selection).await;
        let state = service.control.core.state();
        let plan = plan(&state, &selection);
        let mut response = Response::new(plan_message(&state, &selection, &plan));
        gemel_rpc::warnings::attach(&mut response, Vec::from_iter(staying));
        Ok(response)
    }
}

impl Call for messages::PromoteByLabelRequest {
    const ROUTES: &[Route] = &[post("/recovery/promote")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let options = option("from", &self.remote)
            + &seconds("deleted-within", self.deleted_within_seconds)
            + &seconds("labels-age", self.labels_age_seconds)
            + &option("at", &self.at_ms.map(gemel_rpc::time::show_seconds).unwrap_or_default());
        audited(format!(
            "replication promote {}{options}{}",
            if self.volume.is_empty() { format!("--label {}", self.label) } else { self.volume.clone() },
            flag(self.partial, "partial")
        ))
    }
}

impl Call for messages::ReverseByLabelRequest {
    const ROUTES: &[Route] = &[post("/recovery/reverse")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication reverse --label {}{}", self.label, option("to", &self.remote)))
    }
}

impl Call for messages::AcceptByLabelRequest {
    const ROUTES: &[Route] = &[post("/recovery/accept")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication accept --label {} --from {}", self.label, self.remote))
    }

    async fn later_warnings(service: &ManagementService, listed: &Self::Response) -> Vec<Message> {
        Vec::from_iter(super::replication::unsent_writes(service, listed).await)
    }
}

impl Call for messages::SwitchSiteRequest {
    const ROUTES: &[Route] = &[post("/recovery/switch")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let options = option("to", &self.to) + &option("from", &self.from);
        audited(format!("replication switch --label {}{options}{}", self.label, flag(self.force, "force")))
            .filter(|_| !self.dry_run)
    }

    fn job(&self) -> Option<(gemel_jobs::JobKind, &str)> {
        Some((gemel_jobs::JobKind::Switch, &self.label))
    }
}

impl Call for messages::PruneReplicasRequest {
    const ROUTES: &[Route] = &[post("/remotes/{name}/prune")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let age = seconds("older-than", self.older_than_seconds);
        audited(format!("replication prune {}{age}{}", self.name, flag(self.dry_run, "dry-run")))
    }
}

impl Finish<messages::RecoveryPlan> for Promotion {
    async fn finish(self, service: &ManagementService) -> Result<messages::RecoveryPlan, Status> {
        let Self { before, selection, machines: mut plan } = self;
        let is_begun =
            |disk: &Disk| matches!(disk.state, DiskState::Ready | DiskState::NotSent | DiskState::Promoting);
        let begun = Vec::from_iter(plan.disks().filter(|disk| is_begun(disk)).filter_map(|disk| disk.volume));
        take_effect(service, Some(&before), &begun).await?;
        let state = service.control.core.state();
        for disk in
            plan.machines.iter_mut().flat_map(|machine| &mut machine.disks).filter(|disk| is_begun(disk))
        {
            let is_running = disk.volume.is_some_and(|id| state.is_replica(id));
            disk.state = if is_running { DiskState::Promoting } else { DiskState::Promoted };
        }
        Ok(plan_message(&state, &selection, &plan))
    }
}

impl Finish<messages::ListReplicationsResponse> for Reversed {
    async fn finish(self, service: &ManagementService) -> Result<messages::ListReplicationsResponse, Status> {
        let Self(replications, reversal) = self;
        service
            .replication
            .call(async move |replicator| replicator.conclude(&reversal).await)
            .await
            .map_err(status)?;
        replications.finish(service).await
    }
}

impl Finish<messages::Plan> for Switching {
    async fn finish(self, service: &ManagementService) -> Result<messages::Plan, Status> {
        service.control.data_plane.catch_up().await.map_err(status)?;
        service.replication.wake().await.map(|()| messages::Plan::default()).map_err(status)
    }
}

impl Finish<messages::PruneReplicasResponse> for Orphans {
    async fn finish(self, service: &ManagementService) -> Result<messages::PruneReplicasResponse, Status> {
        let mut replicas = Vec::new();
        for (id, mut replica) in self.0 {
            if replica.state == "due" {
                let outcome = match delete_orphan(service, id, replica.orphaned_ms).await {
                    Ok(is_deleted) => (if is_deleted { "deleted" } else { "kept" }, String::new()),
                    Err(refusal) => ("refused", refusal.message().to_owned()),
                };
                (replica.state, replica.problem) = (outcome.0.to_owned(), outcome.1);
            }
            replicas.push(replica);
        }
        Ok(messages::PruneReplicasResponse { replicas })
    }

    fn preview(self) -> Option<messages::PruneReplicasResponse> {
        Some(messages::PruneReplicasResponse {
            replicas: self.0.into_iter().map(|(_, replica)| replica).collect(),
        })
    }
}

impl ManagementService {
    /// The selection without a third site's own machines, and the warning about those.
    pub(super) async fn limit_to_failback(&self, all: Selection) -> (Selection, Option<Message>) {
        let mut selection = all.clone();
        let limited = self.replication.call(async move |replicator| {
            let staying = replicator.limit_to_failback(&mut selection).await;
            Ok((selection, staying))
        });
        limited.await.unwrap_or((all, None))
    }

    /// The selection of a request, with the recovery points that it needs.
    pub(super) async fn select(
        &self,
        wanted: &messages::GetRecoveryPlanRequest,
    ) -> Result<Selection, Refusal> {
        let state = self.control.core.state();
        let mut selection = match wanted.volume.is_empty() || !wanted.label.is_empty() {
            true => Selection {
                deleted_since_ms: wanted.deleted_within_seconds.map(ago_ms),
                ..selection(&wanted.label, &wanted.remote)?
            },
            false => {
                let volume: gemel_cluster::name::VolumeName = wanted.volume.parse()?;
                let record = gemel_replication::recovery::rehearsal::renamed_replica(&state, &volume)
                    .or(state.volume(&volume));
                let own = record
                    .and_then(|record| state.replication(record.id))
                    .ok_or_else(|| Refusal::NotFound(message!("volume-not-replicated", volume)))?;
                let group = state.replication_group(own).filter_map(|(_, member)| member.id);
                let only = Some(
                    group
                        .chain(wanted.at_ms.into_iter().flat_map(|at_ms| former_group(&state, own, at_ms)))
                        .collect(),
                );
                let with_disk = own.id.filter(|_| wanted.at_ms.is_some());
                Selection { remote: Some(own.remote.clone()), only, with_disk, ..Selection::default() }
            }
        };
        selection.now_ms = Some(now_ms());
        selection.catalog_at_ms = wanted.at_ms.or(wanted.labels_age_seconds.map(ago_ms));
        if let Some(at_ms) = wanted.at_ms {
            // A local time that is taken for UTC would give the newest data.
            if at_ms > now_ms() + 2000 || wanted.labels_age_seconds.is_some() {
                return Err(Refusal::Invalid(message!(
                    "recovery-time-invalid",
                    now = gemel_rpc::time::show_seconds(now_ms())
                )));
            }
            // A disk's points tell whether it had the label then.
            let wider = Selection { with_disk: None, ..selection.clone() };
            let wider = if wider.only.is_some() { wider } else { wider.with_former_disks(&state) };
            selection.timelines = Some(self.timelines(&plan(&state, &wider), false).await?);
            gemel_replication::recovery::check_time(&state, &selection)?;
        }
        Ok(selection)
    }
}

fn ago_ms(seconds: u64) -> u64 {
    now_ms().saturating_sub(seconds.saturating_mul(1000))
}

/// Deletes a replica, if it has been an orphan since `since_ms`. Its source may have undeleted or renamed it during the call.
async fn delete_orphan(service: &ManagementService, id: VolumeId, since_ms: u64) -> Result<bool, Status> {
    let name = service.control.core.look(|state| {
        let record = state.volume_by_id(id).filter(|record| !record.is_deleted())?;
        (orphaned_ms(state, state.replication(id)?) == Some(since_ms)).then(|| record.name.to_string())
    });
    let Some(name) = name else { return Ok(false) };
    let request = messages::DeleteVolumeRequest { name, ..Default::default() };
    messages::DeleteVolumeRequest::run(service, Request::new(request)).await.map(|_| true)
}

fn plan_message(state: &ControlState, selection: &Selection, plan: &Plan) -> messages::RecoveryPlan {
    messages::RecoveryPlan {
        label: selection.label(),
        machines: plan.machines.iter().map(|machine| machine_message(state, machine)).collect(),
        missing_disks: plan.disks().filter(|disk| disk.state.is_missing()).count() as u32,
    }
}

pub(super) fn machine_message(state: &ControlState, machine: &Machine) -> messages::RecoveryMachine {
    messages::RecoveryMachine {
        name: machine.name.clone(),
        remote: machine.remote.to_string(),
        point_ms: machine.point_unix_ms,
        age_seconds: machine.point_unix_ms.and_then(|unix_ms| age_ms(unix_ms, now_ms())).map(|ms| ms / 1000),
        disks: machine.disks.iter().map(|disk| disk_message(state, disk)).collect(),
        objective_seconds: None,
        late: false,
    }
}

fn disk_message(state: &ControlState, disk: &Disk) -> messages::RecoveryDisk {
    let record = disk.volume.and_then(|id| state.volume_by_id(id));
    let mappings = disk.entry.settings.iter().flat_map(|settings| &settings.mappings);
    let mappings =
        mappings.filter(|mapping| state.has_entry(&mapping.owner)).map(|mapping| messages::SourceMapping {
            initiator: mapping.owner.to_string(),
            lun: mapping.lun.map(u32::from),
            read_only: mapping.is_read_only,
        });
    messages::RecoveryDisk {
        mappings: mappings.collect(),
        name: disk.entry.name.to_string(),
        volume: record.map(|record| record.name.to_string()).unwrap_or_default(),
        state: disk.state.name().to_owned(),
        missing: disk.state.is_missing(),
        snapshot: disk.point.as_ref().map(|(_, point)| point.name.clone()).unwrap_or_default(),
        labels: disk.entry.labels.clone(),
        description: disk.entry.description.clone(),
        size_bytes: record.map_or(0, |record| record.size_bytes),
        wwid: record.map(|record| identity(state, record).wwid).unwrap_or_default(),
        source_wwid: disk
            .id
            .map(|id| format!("3{}", hex::encode(gemel_scsi::identity::naa(id.0))))
            .unwrap_or_default(),
    }
}
