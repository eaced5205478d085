//! The calls that begin, report and end the rehearsal of a platform's recovery. Each can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryFutureExt;

use super::recovery::machine_message;
use super::*;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::third_site::{RehearsalRecord, RehearsalSchedule};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_control::control::now_ms;
use gemel_plan::replication::recovery::selection;
use gemel_plan::replication::rehearsal::{Rehearsal, Started, Withdrawn, change_record, record_of, start};
use gemel_plan::volumes::identity;
use gemel_replication::age_ms;
use gemel_replication::recovery::rehearsal::is_pointless;
use gemel_replication::recovery::rehearsal::{Member, members};
use gemel_replication::recovery::{DiskState, Machine, Selection, plan};
use gemel_rpc::claims;
use gemel_rpc::time::show_duration;

impl Call for messages::GetRehearsalRequest {
    const ROUTES: &[Route] = &[get("/recovery/rehearsal")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote, max_age_seconds } = request.into_inner();
        let selection = selection(&label, &remote).map_err(status)?;
        let state = service.control.core.state();
        let is_running = members(&state).iter().any(|member| member.label == selection.label());
        let at_ms = record_of(&state, &selection.label()).at_unix_ms.filter(|_| is_running);
        let selection = service
            .select(&messages::GetRecoveryPlanRequest { label, remote, at_ms, ..Default::default() })
            .await
            .map_err(status)?;
        answer(Ok(report(&state, &selection, max_age_seconds, at_ms)))
    }
}

impl Call for messages::StartRehearsalRequest {
    const ROUTES: &[Route] = &[post("/recovery/rehearsal")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let options = option("from", &self.remote)
            + &seconds("max-age", self.max_age_seconds)
            + &option("at", &self.at_ms.map(gemel_rpc::time::show_seconds).unwrap_or_default());
        audited(format!("replication rehearse --label {}{options}", self.label))
    }
}

impl Call for messages::ScheduleRehearsalRequest {
    const ROUTES: &[Route] = &[post("/recovery/rehearsal/schedule")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let options = option("from", &self.remote)
            + &seconds("every", Some(self.every_seconds))
            + &seconds("max-age", self.max_age_seconds);
        audited(format!("replication rehearse --label {}{options}", self.label))
    }
}

impl ManagementService {
    /// Runs the scheduled rehearsals that are due, on the first node that is up. An administrator's rehearsal is left alone.
    pub(super) async fn rehearse_due(&self) -> Result<(), tonic::Status> {
        let (core, state, mut outcome) = (&self.control.core, self.control.core.state(), Ok(()));
        if state.nodes().map(|(name, _)| name).find(|name| core.is_reachable(name)) != Some(core.node()) {
            return Ok(());
        }
        for (label, own) in state.rehearsals() {
            let is_due = |schedule: &&RehearsalSchedule| {
                own.last.is_none_or(|(last_ms, has_passed)| {
                    let seconds = if has_passed {
                        schedule.every_seconds
                    } else {
                        schedule.every_seconds.min(RETRY_SECONDS)
                    };
                    age_ms(last_ms, now_ms()).is_none_or(|ms| ms / 1000 >= seconds)
                })
            };
            if let Some(schedule) = own.schedule.as_ref().filter(is_due)
                && members(&core.state()).is_empty()
                && !is_pointless(&state, label)
                && !state
                    .switches()
                    .values()
                    .any(|switch| switch.is_leaving() || switch.is_running() && switch.partner.is_some())
            {
                let remote = schedule.remote.as_ref().map(ToString::to_string).unwrap_or_default();
                let request = messages::StartRehearsalRequest {
                    label: label.clone(),
                    remote,
                    max_age_seconds: schedule.max_age_seconds,
                    at_ms: None,
                };
                match self
                    .act(|plan| start(plan, &request, true))
                    .and_then(|started| self.rehearse(started))
                    .await
                {
                    Ok(_) | Err(Refusal::Elsewhere(_) | Refusal::Unknown(_) | Refusal::Stale(_)) => {}
                    Err(reason) => {
                        self.change_record(label, |record| record.last = Some((now_ms(), false)))
                            .await
                            .map_err(status)?;
                        core.events.log_warning(
                            "rehearsal-failed",
                            message!("rehearsal-failed-because", label, reason),
                            &[("label", label.clone())],
                        );
                    }
                }
            }
            if record_of(&core.state(), label).is_unattended {
                let end = Request::new(messages::EndRehearsalRequest { label: label.clone(), force: false });
                outcome = messages::EndRehearsalRequest::run(self, end).await.and(outcome);
            }
        }
        outcome
    }

    /// Creates a rehearsal's clones, and reports on it as of now.
    async fn rehearse(
        &self,
        Started(Rehearsal { selection, max_age_seconds, at_ms }, clones): Started,
    ) -> Result<messages::Rehearsal, Refusal> {
        if let Some(clones) = clones {
            self.control.groups.clone_all(clones, (*self.others).clone()).await?;
            // The clones exist whatever the answer.
            let _ = self.confirm_on_other(None).await;
        }
        let mut report = report(&self.control.core.state(), &selection, max_age_seconds, at_ms);
        if at_ms.is_none() {
            let began_ms = report.started_ms.filter(|_| report.passed).unwrap_or_else(now_ms);
            report.last_passed_ms = report.passed.then_some(began_ms).or(report.last_passed_ms);
            self.change_record(&report.label, |record| {
                (record.last, record.passed_unix_ms) =
                    (Some((began_ms, report.passed)), report.last_passed_ms)
            })
            .await?;
        }
        log_report(self, &report);
        Ok(report)
    }

    async fn change_record(
        &self,
        label: &str,
        change: impl Fn(&mut RehearsalRecord) + Sync,
    ) -> Result<(), Refusal> {
        self.control.commits.carry_out(|plan| change_record(plan, label, &change)).await
    }
}

impl Call for messages::EndRehearsalRequest {
    const ROUTES: &[Route] = &[post("/recovery/rehearsal/end")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("replication rehearse --label {} --end{}", self.label, forced(self.force)))
    }
}

impl Finish<messages::Rehearsal> for Started {
    async fn finish(self, service: &ManagementService) -> Result<messages::Rehearsal, Status> {
        service.rehearse(self).await.map_err(status)
    }
}

impl Finish<messages::Rehearsal> for Rehearsal {
    async fn finish(self, service: &ManagementService) -> Result<messages::Rehearsal, Status> {
        Ok(report(&service.control.core.state(), &self.selection, self.max_age_seconds, self.at_ms))
    }
}

impl Finish<messages::EndRehearsalResponse> for Withdrawn {
    async fn finish(self, service: &ManagementService) -> Result<messages::EndRehearsalResponse, Status> {
        let (Self { label, before }, core) = (self, &service.control.core);
        service.control.remotes.follow_since(&before).await.map_err(status)?;
        // The other node deletes its clones by their new names. If it does not know them, that fails.
        let _ = service.confirm_on_other(None).await;
        let state = core.state();
        // Each before its origin.
        let clones = members(&state)
            .into_iter()
            .rev()
            .filter(|member| member.label == label && member.point_unix_ms.is_none());
        let clones = Vec::from_iter(clones.map(|member| member.record));
        let purge = |record: &VolumeRecord| messages::DeleteVolumeRequest {
            name: record.name.to_string(),
            force: true,
            purge: true,
            deferred: true,
        };
        let mut failure = None;
        for (node, _) in state.nodes() {
            let deletions = Vec::from_iter(
                clones.iter().filter(|record| record.primary == *node).map(|record| purge(record)),
            );
            let together = messages::ChangeVolumesRequest::join(&deletions);
            if !deletions.is_empty() && service.change_volumes(Request::new(together)).await.is_err() {
                for request in deletions {
                    failure = failure.or(service.delete_volume(Request::new(request)).await.err());
                }
            }
        }
        failure.map_or(Ok(()), Err)?;
        service
            .change_record(&label, |record| (record.at_unix_ms, record.is_unattended) = (None, false))
            .await
            .map_err(status)?;
        if !clones.is_empty() {
            let message = message!("rehearsal-ended", label, count = clones.len());
            core.events.log_info("rehearsal-ended", message, &[("label", label.clone())]);
        }
        Ok(messages::EndRehearsalResponse { label, deleted_clones: clones.len() as u32 })
    }
}

/// Ages count until `at_ms`, or else until now.
fn report(
    state: &ControlState,
    selection: &Selection,
    max_age_seconds: Option<u64>,
    at_ms: Option<u64>,
) -> messages::Rehearsal {
    let (label, mut all) = (selection.label(), members(state));
    all.retain(|member| member.label == label);
    let clones = BTreeMap::from_iter(
        all.iter().filter(|member| member.point_unix_ms.is_some()).map(|member| (member.origin, *member)),
    );
    let started_ms = clones.values().map(|clone| clone.record.created_unix_ms).min();
    let (plan, at_ms) = (plan(state, selection), at_ms.unwrap_or_else(now_ms));
    let (known, problems) = (record_of(state, &label), platform_problems(state, selection, &all));
    let machines = Vec::from_iter(plan.machines.iter().map(|machine| {
        machine_report(state, machine, &clones, (at_ms, selection.timelines.is_some()), max_age_seconds)
    }));
    let missing_disks =
        machines.iter().flat_map(|machine| &machine.disks).filter(|disk| disk.missing).count() as u32;
    let late_machines = machines.iter().filter(|machine| machine.late).count() as u32;
    messages::Rehearsal {
        label,
        cluster: state.cluster().map(|cluster| cluster.name.to_string()).unwrap_or_default(),
        started_ms,
        passed: machines.iter().any(|machine| machine.point_ms.is_some())
            && missing_disks + late_machines == 0
            && problems.is_empty(),
        problems: gemel_rpc::text::plan(problems, false).lines,
        at_ms: selection.catalog_at_ms,
        last_passed_ms: known.passed_unix_ms,
        every_seconds: known.schedule.map_or(0, |schedule| schedule.every_seconds),
        machines,
        missing_disks,
        late_machines,
        clones: all.len() as u32,
    }
}

/// What would keep Kubernetes or Proxmox from using the clones, beside the volumes that the platform has here already.
fn platform_problems(
    state: &ControlState,
    selection: &Selection,
    clones: &[Member<'_>],
) -> Vec<gemel_message::Message> {
    let clones = BTreeSet::from_iter(clones.iter().map(|clone| clone.record.id));
    let visible = state.live_volumes().filter(|record| {
        record.labels.get(&selection.key) == Some(&selection.value)
            && !record.is_replica()
            && !record.is_snapshot_export
            && record.retirement.is_none()
    });
    let (mut problems, mut holders, mut residents) =
        (Vec::new(), BTreeMap::new(), BTreeMap::<u32, &gemel_cluster::name::VolumeName>::new());
    // Older volumes come first.
    for record in visible {
        let (volume, claim) = (&record.name, claims::claim_of(&record.labels, &record.description));
        if claim
            .as_ref()
            .is_some_and(|(namespace, name)| claims::check(&record.labels, namespace, name).is_err())
        {
            problems.push(message!("rehearsal-claim-invalid", volume));
        }
        if clones.contains(&record.id) && claim.as_ref().is_some_and(|(_, name)| claims::is_temporary(name)) {
            problems.push(message!("rehearsal-claim-temporary", volume));
        }
        let (disk, guest) = proxmox_disk(volume.as_str()).unzip();
        for name in claim.map(|(namespace, name)| format!("{namespace}/{name}")).into_iter().chain(disk) {
            problems.extend(
                holders
                    .insert(name.clone(), volume)
                    .map(|other| message!("rehearsal-name-twice", volume, other, name)),
            );
        }
        match guest {
            Some(guest) if clones.contains(&record.id) => problems.extend(
                residents
                    .get(&guest)
                    .copied()
                    .map(|other| message!("rehearsal-guest-taken", volume, other, guest)),
            ),
            // A switch leaves a guest's cloud-init disk behind.
            _ if record.is_scratch() => {}
            guest => residents.extend(guest.map(|guest| (guest, volume))),
        }
    }
    problems
}

/// The name that Proxmox sees of `PREFIX.[TAG.]vm-GUEST-…`, and its guest.
fn proxmox_disk(volume: &str) -> Option<(String, u32)> {
    let name = &volume[volume.find(".vm-").or(volume.find(".base-"))? + 1..];
    Some((format!("{}:{name}", volume.split_once('.')?.0), name.split('-').nth(1)?.parse().ok()?))
}

/// `clones` is by origin.
fn machine_report(
    state: &ControlState,
    machine: &Machine,
    clones: &BTreeMap<VolumeId, Member<'_>>,
    (at_ms, is_earlier): (u64, bool),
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
            objectives.extend(
                state
                    .replication(clone.origin)
                    .map(|replication| state.objective_seconds(clone.origin, replication)),
            );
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
    // Older points are thinned out, so an earlier time has no objective of its own.
    report.objective_seconds = report.objective_seconds.filter(|_| max_age_seconds.is_some() || !is_earlier);
    report.late = report.point_ms.is_some()
        && report.objective_seconds.is_some()
        && (report.age_seconds.is_none() || report.age_seconds > report.objective_seconds);
    report
}

fn log_report(service: &ManagementService, report: &messages::Rehearsal) {
    let (events, label) = (&service.control.core.events, &report.label);
    let machines = report.machines.iter().filter(|machine| machine.point_ms.is_some()).count();
    let evidence = [("label", label.clone())];
    if let Some(problem) = report.problems.first() {
        events.log_warning(
            "rehearsal-failed",
            message!("rehearsal-failed-because", label, reason = problem.message),
            &evidence,
        );
    } else if let Some(at_ms) = report.at_ms {
        events.log_info(
            "rehearsal-started",
            message!("rehearsal-started-at", label, time = gemel_rpc::time::show_seconds(at_ms)),
            &evidence,
        );
    } else if report.passed {
        let age = show_duration(
            report.machines.iter().filter_map(|machine| machine.age_seconds).max().unwrap_or(0),
        );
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

/// A scheduled rehearsal that has failed is repeated after this time.
const RETRY_SECONDS: u64 = 3600;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::volume::{Redundancy, SectorSize};
    use gemel_cluster::state::{ClusterUuid, Command};

    #[test]
    fn a_scratch_disk_does_not_take_its_guests_number() {
        for (scratch, expected) in [("yes", 0), ("no", 1)] {
            let (name, uuid) = ("dr".parse().unwrap(), ClusterUuid([1; 16]));
            let mut commands = vec![
                Command::CreateCluster { name, uuid, created_unix_ms: 1 },
                Command::AddNode { name: "d".parse().unwrap() },
            ];
            for name in ["san.vm-100-cloudinit", "san.vm-100-disk-0"] {
                commands.push(Command::CreateVolume {
                    name: name.parse().unwrap(),
                    size_bytes: 1 << 20,
                    sector: SectorSize::Emulated512,
                    redundancy: Redundancy::Local,
                    primary: "d".parse().unwrap(),
                    created_unix_ms: 1,
                });
                let labels = [("platform", "pve"), ("scratch", scratch)];
                let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
                commands.push(Command::DescribeVolume {
                    volume: name.parse().unwrap(),
                    description: None,
                    labels,
                });
            }
            let state = ControlState::founded(commands).unwrap();
            let (record, label) = (state.volume_by_id(VolumeId(2)).unwrap(), "platform=pve");
            let clone = Member { record, origin: VolumeId(9), label, point_unix_ms: Some(1) };
            assert_eq!(platform_problems(&state, &Selection::of(label), &[clone]).len(), expected);
        }
    }
}
