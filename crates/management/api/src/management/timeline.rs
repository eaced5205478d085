//! The calls that list the recovery points of machines, from both nodes.

use std::collections::BTreeMap;

use tonic::Request;

use super::*;
use gemel_plan::replication::recovery::selection;
use gemel_replication::recovery::{DiskState, Machine, Plan, Selection, plan, points_by_machine};
use gemel_replication::timeline::{Arrival, Timelines};

impl Call for messages::GetRecoveryTimelineRequest {
    const ROUTES: &[Route] = &[get("/recovery/timeline")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { label, remote, at_ms } = request.into_inner();
        let now_ms = Some(gemel_control::control::now_ms());
        let selection =
            Selection { catalog_at_ms: at_ms, now_ms, ..selection(&label, &remote).map_err(status)? };
        let state = service.control.core.state();
        let plan =
            plan(&state, &if at_ms.is_some() { selection } else { selection.with_former_disks(&state) });
        let all = service.timelines(&plan, true).await.map_err(status)?;
        let machines = plan.machines.iter().zip(points_by_machine(&state, &plan, &all));
        let machines = machines
            .map(|(machine, points)| of_machine(machine, points, MAX_POINTS.div_ceil(plan.machines.len())))
            .collect();
        answer(Ok(messages::RecoveryTimeline { machines }))
    }
}

impl Call for messages::GetArrivalsRequest {
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let own = service.own_timelines(request.into_inner()).await;
        answer(own.map(|timelines| messages::Arrivals {
            timelines: serde_json::to_vec(&timelines).expect("plain values encode"),
        }))
    }
}

impl ManagementService {
    /// The points of a plan's volumes. Unless they are only shown with their amounts, none may be unknown.
    pub(super) async fn timelines(&self, plan: &Plan, counts: bool) -> Result<Timelines, Refusal> {
        let wanted = Vec::from_iter(plan.disks().filter_map(|disk| Some(disk.volume?.0)));
        let request = |ids: &[u32]| messages::GetArrivalsRequest { volume_ids: ids.to_vec(), counts };
        let mut all = self.own_timelines(request(&wanted)).await?;
        let rest = Vec::from_iter(wanted.into_iter().filter(|id| !all.contains_key(&VolumeId(*id))));
        for some in rest.chunks(VOLUMES_IN_ANSWER) {
            let theirs = self.ask_other(request(some)).await.unwrap_or_default();
            all.extend(serde_json::from_slice::<Timelines>(&theirs.timelines).unwrap_or_default());
        }
        match plan.disks().find(|disk| {
            !counts && disk.state == DiskState::Ready && disk.volume.is_some_and(|id| !all.contains_key(&id))
        }) {
            Some(disk) => {
                Err(Refusal::Elsewhere(message!("recovery-points-unknown", volume = disk.entry.name)))
            }
            None => Ok(all),
        }
    }

    async fn own_timelines(&self, wanted: messages::GetArrivalsRequest) -> Result<Timelines, Refusal> {
        let volumes = wanted.volume_ids.into_iter().map(VolumeId).collect();
        self.replication
            .call(async move |replicator| Ok(replicator.timelines(volumes, wanted.counts).await))
            .await
    }
}

fn of_machine(machine: &Machine, arrivals: Vec<&Arrival>, max_points: usize) -> messages::MachineTimeline {
    let join = |one: messages::TimelinePoint, other: messages::TimelinePoint| messages::TimelinePoint {
        arrived_ms: one.arrived_ms.max(other.arrived_ms),
        changed_bytes: one.changed_bytes.zip(other.changed_bytes).map(|(one, other)| one + other),
    };
    let mut cuts = BTreeMap::new();
    for own in arrivals {
        let point = messages::TimelinePoint {
            arrived_ms: own.unix_ms.next_multiple_of(1000),
            changed_bytes: own.changed_bytes,
        };
        cuts.entry(own.point.cut).and_modify(|sum| *sum = join(*sum, point)).or_insert(point);
    }
    let mut points = Vec::from_iter(cuts.into_values());
    points.sort_by_key(|point| point.arrived_ms);
    // A time selects the last point of its second.
    let points = Vec::from_iter(
        points
            .chunk_by(|one, other| one.arrived_ms == other.arrived_ms)
            .filter_map(|run| run.iter().copied().reduce(join)),
    );
    let runs = points.chunks(points.len().div_ceil(max_points).max(1));
    messages::MachineTimeline {
        name: machine.name.clone(),
        remote: machine.remote.to_string(),
        points: runs.filter_map(|run| run.iter().copied().reduce(join)).collect(),
    }
}

/// Of all machines. This and the next keep an answer within the size of a message.
const MAX_POINTS: usize = 100_000;
const VOLUMES_IN_ANSWER: usize = 4;
