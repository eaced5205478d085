//! The calls that recover a platform at the third site, and fail it back, by its label. Also the removal of its deleted disks.

use std::collections::BTreeMap;

use super::replication::{Replications, list, log_change, wait_for_promotion};
use super::*;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_control::control::now_ms;
use gemel_plan::volumes::identity;
use gemel_replication::age_ms;
use gemel_replication::recovery::orphans::{keep_seconds, orphaned_ms, orphans};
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
        let is_rolled_back = |disk: &&Disk| {
            let shown = disk.volume.and_then(|id| state.replication(id)?.shown());
            disk.state == DiskState::Ready
                && shown.zip(disk.point.as_ref()).is_some_and(|(shown, (_, point))| shown.cut != point.cut)
        };
        let earlier = Vec::from_iter(plan.disks().filter(is_rolled_back).filter_map(|disk| disk.volume));
        if selection.timelines.is_some()
            && !earlier.is_empty()
            && let Ok(now) =
                messages::GetStatusRequest::run(service, Request::new(messages::GetStatusRequest {})).await
        {
            gemel_rpc::warnings::attach(
                &mut response,
                Vec::from_iter(space_warning(now.get_ref(), &earlier)),
            );
        }
        Ok(response)
    }
}

impl Call for messages::PromoteByLabelRequest {
    const ROUTES: &[Route] = &[post("/recovery/promote")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::PROMOTES);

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

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote, deleted_within_seconds, partial, labels_age_seconds, at_ms, volume } =
            request.into_inner();
        let wanted = messages::GetRecoveryPlanRequest {
            label,
            remote,
            deleted_within_seconds,
            labels_age_seconds,
            at_ms,
            volume,
        };
        let (mut selection, label) =
            (service.select(&wanted).await.map_err(status)?, wanted.label + &wanted.volume);
        selection.may_mix_points = partial && labels_age_seconds.is_some();
        let (selection, staying) = service.limit_to_failback(selection).await;
        let chosen = selection.clone();
        let promoted = service
            .replication
            .call(async move |replicator| replicator.promote_selection(&chosen, partial, None).await);
        let mut plan = promoted.await.map_err(status)?;
        let is_new = |disk: &Disk| matches!(disk.state, DiskState::Ready | DiskState::NotSent);
        let count = plan.disks().filter(|disk| is_new(disk)).count();
        if count > 0 {
            let message = message!("replica-promotion-by-label", count, label);
            service.control.core.events.log_warning("replica-promoted", message, &[("label", label)]);
        }
        let is_begun = |disk: &Disk| is_new(disk) || disk.state == DiskState::Promoting;
        let begun = Vec::from_iter(plan.disks().filter(|disk| is_begun(disk)).filter_map(|disk| disk.volume));
        wait_for_promotion(service, &begun).await;
        let state = service.control.core.state();
        for disk in
            plan.machines.iter_mut().flat_map(|machine| &mut machine.disks).filter(|disk| is_begun(disk))
        {
            let is_running = disk.volume.is_some_and(|id| state.is_replica(id));
            disk.state = if is_running { DiskState::Promoting } else { DiskState::Promoted };
        }
        let mut response = Response::new(plan_message(&state, &selection, &plan));
        gemel_rpc::warnings::attach(&mut response, Vec::from_iter(staying));
        Ok(response)
    }
}

impl Call for messages::ReverseByLabelRequest {
    const ROUTES: &[Route] = &[post("/recovery/reverse")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn warnings(&self, state: &ControlState) -> Vec<gemel_message::Message> {
        Vec::from_iter(
            selection(&self.label, "", None)
                .ok()
                .and_then(|selection| gemel_replication::recovery::failback::left_out(state, &selection)),
        )
    }

    fn audit(&self) -> Option<String> {
        audited(format!("replication reverse --label {}{}", self.label, option("to", &self.remote)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote } = request.into_inner();
        let mut selection = selection(&label, &remote, None).map_err(status)?;
        let to = selection.remote.take();
        let sent = service
            .replication
            .call(async move |replicator| replicator.reverse_selection(&selection, to).await);
        let sent = sent.await.map_err(status)?;
        list_of(service, &sent).await
    }
}

impl Call for messages::AcceptByLabelRequest {
    const ROUTES: &[Route] = &[post("/recovery/accept")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        audited(format!("replication accept --label {} --from {}", self.label, self.remote))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote } = request.into_inner();
        let selection = selection(&label, "", None).map_err(status)?;
        let from: RemoteName = remote.parse().map_err(invalid_name)?;
        let accepted = service
            .replication
            .call(async move |replicator| replicator.accept_selection(&selection, &from).await);
        let accepted = accepted.await.map_err(status)?;
        log_change(
            service,
            message!("replication-accepted-by-label", count = accepted.len(), label, remote),
            &remote,
        );
        Ok(super::replication::with_unsent_writes(service, list_of(service, &accepted).await?).await)
    }
}

impl Call for messages::SwitchSiteRequest {
    const ROUTES: &[Route] = &[post("/recovery/switch")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::SETS_PROTECTION);

    fn audit(&self) -> Option<String> {
        let options = option("to", &self.to) + &option("from", &self.from);
        audited(format!("replication switch --label {}{options}{}", self.label, flag(self.force, "force")))
            .filter(|_| !self.dry_run)
    }

    fn job(&self) -> Option<(gemel_jobs::JobKind, &str)> {
        Some((gemel_jobs::JobKind::Switch, &self.label))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, to, from, force, dry_run } = request.into_inner();
        if to.is_empty() == from.is_empty() || force && to.is_empty() {
            return Err(status(Refusal::Invalid(message!("switch-direction-required"))));
        }
        service.control.core.refresh().await.map_err(status)?;
        let wanted = gemel_replication::switch::SwitchRequest {
            selection: selection(&label, "", None).map_err(status)?,
            is_leaving: from.is_empty(),
            remote: (to + &from).parse().map_err(invalid_name)?,
            is_forced: force,
        };
        let lines = service.replication.call(async move |replicator| match dry_run {
            true => Ok(replicator.plan_switch(&wanted)?.0),
            false => replicator.start_switch(&wanted).await,
        });
        answer(lines.await.map(|lines| gemel_rpc::text::plan(lines, !dry_run)))
    }
}

impl Call for messages::PruneReplicasRequest {
    const ROUTES: &[Route] = &[post("/remotes/{name}/prune")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::REMOVES);

    fn audit(&self) -> Option<String> {
        let age = seconds("older-than", self.older_than_seconds);
        audited(format!("replication prune {}{age}{}", self.name, flag(self.dry_run, "dry-run")))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { name, older_than_seconds, dry_run } = request.into_inner();
        let remote: RemoteName = name.parse().map_err(invalid_name)?;
        service.control.core.refresh().await.map_err(status)?;
        let state = service.control.core.state();
        let all = orphans(&state, &remote);
        if all.is_empty() {
            state.remote(&remote).map_err(|unknown| status(unknown.into()))?;
        }
        let keep_seconds = keep_seconds(&state, &remote);
        let (until_ms, mut replicas) = (ago_ms(older_than_seconds.unwrap_or(keep_seconds)), Vec::new());
        for (record, since_ms) in all {
            let history = state.role_history(record.id);
            let (outcome, problem) = match since_ms <= until_ms {
                false => ("kept", String::new()),
                true if history.unsent.is_some() && history.last_sent.is_none() => {
                    ("refused", message!("prune-never-sent", volume = record.name).to_string())
                }
                true if dry_run => ("due", String::new()),
                true => match delete_orphan(service, record.id, since_ms).await {
                    Ok(true) => ("deleted", String::new()),
                    Ok(false) => ("kept", String::new()),
                    Err(refusal) => ("refused", refusal.message().to_owned()),
                },
            };
            replicas.push(messages::OrphanedReplica {
                volume: record.name.to_string(),
                orphaned_ms: since_ms,
                state: outcome.to_owned(),
                problem,
            });
        }
        answer(Ok(messages::PruneReplicasResponse { replicas }))
    }
}

impl ManagementService {
    /// The selection without a third site's own machines, and the warning about those.
    async fn limit_to_failback(&self, all: Selection) -> (Selection, Option<Message>) {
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
            true => selection(&wanted.label, &wanted.remote, wanted.deleted_within_seconds)?,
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
                Selection { remote: Some(own.remote.clone()), only, ..Selection::default() }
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
            selection.timelines = Some(self.timelines(&plan(&state, &selection), false).await?);
        }
        Ok(selection)
    }
}

pub(super) fn selection(
    label: &str,
    remote: &str,
    deleted_within_seconds: Option<u64>,
) -> Result<Selection, Refusal> {
    let parts = label.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    let parts = parts
        .filter(|(key, value)| !(key.is_empty() || value.is_empty() || label.contains(char::is_control)));
    let (key, value) =
        parts.ok_or_else(|| Refusal::Invalid(message!("label-needs-value", text = label.escape_debug())))?;
    let remote: Option<RemoteName> = (!remote.is_empty()).then(|| remote.parse()).transpose()?;
    Ok(Selection {
        key,
        value,
        remote,
        deleted_since_ms: deleted_within_seconds.map(ago_ms),
        ..Selection::default()
    })
}

/// Going back rewrites what later points have replaced, and those points keep their space.
fn space_warning(now: &messages::Status, volumes: &[VolumeId]) -> Option<Message> {
    let selected = now.volumes.iter().filter(|volume| volumes.contains(&VolumeId(volume.id)));
    let needed_bytes: u64 = selected.map(|volume| volume.snapshot_bytes.min(volume.size_bytes)).sum();
    let pools = now.pools.iter().filter(|pool| pool.capacity_bytes > 0);
    let free_bytes = pools.map(|pool| pool.capacity_bytes.saturating_sub(pool.used_bytes)).min()?;
    let [needed, free] = [needed_bytes, free_bytes].map(gemel_rpc::size::show);
    (needed_bytes > free_bytes).then(|| message!("recovery-may-not-fit", needed, free))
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

/// The replications of these volumes, with the requests that the other node's status may not have yet.
async fn list_of(service: &ManagementService, volumes: &[VolumeId]) -> Replications {
    let requests: BTreeMap<String, u64> = service.control.core.look(|state| {
        let of = |id: &VolumeId| {
            let requests = state.replication(*id)?.source().map_or(0, |source| source.requests);
            Some((state.volume_by_id(*id)?.name.to_string(), requests))
        };
        volumes.iter().filter_map(of).collect()
    });
    let mut listed = list(service, "").await?;
    let all = &mut listed.get_mut().replications;
    all.retain(|replication| requests.contains_key(&replication.volume));
    all.iter_mut().for_each(|replication| replication.requests = requests[&replication.volume]);
    Ok(listed)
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
    messages::RecoveryDisk {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn going_back_warns_if_the_rewritten_data_may_not_fit() {
        let volume = |id| messages::Volume { id, size_bytes: 30, snapshot_bytes: 90, ..Default::default() };
        let pool = messages::Pool { capacity_bytes: 300, used_bytes: 250, ..Default::default() };
        let now =
            messages::Status { volumes: vec![volume(1), volume(2)], pools: vec![pool], ..Default::default() };
        assert!(space_warning(&now, &[VolumeId(1)]).is_none());
        assert!(space_warning(&now, &[VolumeId(1), VolumeId(2)]).is_some());
    }
}
