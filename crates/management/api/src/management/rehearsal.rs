//! The calls that begin, report and end the rehearsal of a platform's recovery. Each can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use super::recovery::{machine_message, selection};
use super::*;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::format::INTEGRITY_FORMAT;
use gemel_control::control::groups::clones::{Moment, NewClone, Prelude};
use gemel_control::control::{identity, now_ms};
use gemel_replication::age_ms;
use gemel_replication::recovery::rehearsal::{Member, make_way, members, planned_clones, withdrawal};
use gemel_replication::recovery::{DiskState, Machine, Selection, plan};
use gemel_rpc::time::show_duration;

impl Call for messages::GetRehearsalRequest {
    const ROUTES: &[Route] = &[get("/recovery/rehearsal")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote, max_age_seconds } = request.into_inner();
        let selection = selection(&label, &remote, None).map_err(status)?;
        answer(Ok(report(&service.control.core.state(), &selection, max_age_seconds)))
    }
}

impl Call for messages::StartRehearsalRequest {
    const ROUTES: &[Route] = &[post("/recovery/rehearsal")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::ASSIGNS);

    fn audit(&self) -> Option<String> {
        let options = option("from", &self.remote) + &seconds("max-age", self.max_age_seconds);
        audited(format!("replication rehearse --label {}{options}", self.label))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote, max_age_seconds } = request.into_inner();
        let selection = selection(&label, &remote, None).map_err(status)?;
        create_clones(service, selection.clone()).await.map_err(status)?;
        let report = report(&service.control.core.state(), &selection, max_age_seconds);
        log_report(service, &report);
        answer(Ok(report))
    }
}

impl Call for messages::EndRehearsalRequest {
    const ROUTES: &[Route] = &[post("/recovery/rehearsal/end")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::REMOVES);

    fn audit(&self) -> Option<String> {
        audited(format!("replication rehearse --label {} --end{}", self.label, forced(self.force)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, force } = request.into_inner();
        let (label, core) = (selection(&label, "", None).map_err(status)?.label(), &service.control.core);
        core.check_format(INTEGRITY_FORMAT).map_err(status)?;
        core.refresh().await.map_err(status)?;
        let mapped = names_of(&core.state(), &label, |own| !own.record.access.is_empty());
        for volume in mapped {
            if !force && service.sessions_of(&volume).await? > 0 {
                return Err(failed_precondition(message!("rehearsal-in-use", volume)));
            }
        }
        core.announce_destruction(&names_of(&core.state(), &label, |_| true));
        let commands = withdrawal(&core.state(), &BTreeSet::from([label.as_str()]));
        if !commands.is_empty() {
            service.control.remotes.apply_replication_batch(commands).await.map_err(status)?;
            // The other node deletes its clones by their new names. If it does not know them, that fails.
            let _ = service.confirm_on_other(None).await;
        }
        let withdrawn = names_of(&core.state(), &label, |own| own.point_unix_ms.is_none());
        let (count, mut failure) = (withdrawn.len(), None);
        for name in withdrawn {
            let request = messages::DeleteVolumeRequest { name, force: true, purge: true, deferred: true };
            let deleted = messages::DeleteVolumeRequest::run(service, Request::new(request)).await;
            failure = failure.or(deleted.err());
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
        if count > 0 {
            let message = message!("rehearsal-ended", label, count);
            core.events.log_info("rehearsal-ended", message, &[("label", label.clone())]);
        }
        answer(Ok(messages::EndRehearsalResponse { label, deleted_clones: count as u32 }))
    }
}

async fn create_clones(service: &ManagementService, selection: Selection) -> Result<(), Refusal> {
    let control = &service.control;
    control.core.check_format(INTEGRITY_FORMAT)?;
    control.core.refresh().await?;
    let planned = planned_clones(&control.core.state(), &selection)?;
    if planned.is_empty() {
        return Ok(());
    }
    let clones = Vec::from_iter(planned.iter().cloned().map(|own| NewClone {
        volume: own.replica_name,
        snapshot: own.snapshot,
        name: own.name,
        labels: own.labels,
        description: own.description,
    }));
    let prelude: Box<Prelude> =
        Box::new(move |state: &ControlState| make_way(state, &selection, &planned).map_err(Refusal::from));
    control.groups.clone_all_after(prelude, clones, Moment::Named, (*service.others).clone()).await?;
    // The clones exist whatever the answer.
    let _ = service.confirm_on_other(None).await;
    Ok(())
}

/// Some volumes of a rehearsal, each before its origin.
fn names_of(state: &ControlState, label: &str, is_wanted: fn(&Member<'_>) -> bool) -> Vec<String> {
    let wanted = members(state).into_iter().rev().filter(|own| own.label == label && is_wanted(own));
    wanted.map(|own| own.record.name.to_string()).collect()
}

/// Ages count until the start of the rehearsal, so that a later report has the same.
fn report(state: &ControlState, selection: &Selection, max_age_seconds: Option<u64>) -> messages::Rehearsal {
    let (label, mut all) = (selection.label(), members(state));
    all.retain(|own| own.label == label);
    let clones = BTreeMap::from_iter(
        all.iter().filter(|own| own.point_unix_ms.is_some()).map(|own| (own.origin, *own)),
    );
    let started_ms = clones.values().map(|own| own.record.created_unix_ms).min();
    let (plan, at_ms) = (plan(state, selection), started_ms.unwrap_or_else(now_ms));
    let machines = Vec::from_iter(
        plan.machines.iter().map(|own| machine_report(state, own, &clones, at_ms, max_age_seconds)),
    );
    let missing_disks = machines.iter().flat_map(|own| &own.disks).filter(|disk| disk.missing).count() as u32;
    let late_machines = machines.iter().filter(|own| own.late).count() as u32;
    messages::Rehearsal {
        label,
        cluster: state.cluster().map(|cluster| cluster.name.to_string()).unwrap_or_default(),
        started_ms,
        passed: machines.iter().any(|own| own.point_ms.is_some()) && missing_disks + late_machines == 0,
        machines,
        missing_disks,
        late_machines,
        clones: all.len() as u32,
    }
}

/// `clones` is by origin.
fn machine_report(
    state: &ControlState,
    machine: &Machine,
    clones: &BTreeMap<VolumeId, Member<'_>>,
    at_ms: u64,
    max_age_seconds: Option<u64>,
) -> messages::RecoveryMachine {
    let (mut report, mut points, mut objectives) =
        (machine_message(state, machine), Vec::<u64>::new(), Vec::<u64>::new());
    for (shown, disk) in report.disks.iter_mut().zip(&machine.disks) {
        if let Some(clone) = disk.volume.and_then(|id| clones.get(&id)) {
            (shown.state, shown.missing) = ("cloned".to_owned(), false);
            (shown.wwid, shown.size_bytes) = (identity(state, clone.record).wwid, clone.record.size_bytes);
            shown.snapshot =
                clone.record.origin.as_ref().map(|origin| origin.snapshot_name.clone()).unwrap_or_default();
            points.extend(clone.point_unix_ms);
            objectives.extend(state.replication(clone.origin).map(|own| own.objective_seconds));
        } else if disk.state == DiskState::Ready {
            (shown.state, shown.missing) = ("not-cloned".to_owned(), true);
        } else if disk.state == DiskState::Stopped {
            // The source still has the disk, unless a newer one has its name.
            shown.missing = clones.values().all(|clone| clone.record.name != disk.entry.name);
        }
    }
    report.point_ms = points.into_iter().min();
    report.age_seconds = report.point_ms.and_then(|unix_ms| age_ms(unix_ms, at_ms)).map(|ms| ms / 1000);
    report.objective_seconds = max_age_seconds.or(objectives.into_iter().min());
    report.late = report.point_ms.is_some()
        && (report.age_seconds.is_none() || report.age_seconds > report.objective_seconds);
    report
}

fn log_report(service: &ManagementService, report: &messages::Rehearsal) {
    let (events, label) = (&service.control.core.events, &report.label);
    let machines = report.machines.iter().filter(|own| own.point_ms.is_some()).count();
    let evidence = [("label", label.clone())];
    if report.passed {
        let age = show_duration(report.machines.iter().filter_map(|own| own.age_seconds).max().unwrap_or(0));
        events.log_info("rehearsal-passed", message!("rehearsal-passed", label, machines, age), &evidence);
    } else {
        let (missing, late) = (report.missing_disks, report.late_machines);
        events.log_warning(
            "rehearsal-failed",
            message!("rehearsal-failed", label, machines, missing, late),
            &evidence,
        );
    }
}
