//! The calls that roll back or clone several volumes together.

use super::*;
use crate::calls::effects::{Authority, Labelling};
use gemel_cluster::state::ControlState;
use gemel_plan::groups::names::planned_clones;
use gemel_plan::groups::{GroupClones, GroupRollback, Moment};

impl Call for messages::RollBackGroupRequest {
    const ROUTES: &[Route] = &[post("/snapshot-groups/rollback")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let flags =
            [forced(self.force), flag(self.discard, "discard"), flag(self.abandon, "abandon")].concat();
        audited(format!(
            "snapshot rollback {}{}{flags}",
            self.volumes.join(" "),
            source_argument(&self.snapshot, self.at_ms)
        ))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        self.volumes.iter().try_for_each(|volume| tenant.own(volume).map(drop))?;
        Ok((!self.discard && !self.abandon).then_some(Need::Room))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.groups.node_for_rollback(self))
    }
}

impl Call for messages::CloneGroupRequest {
    const ROUTES: &[Route] = &[post("/snapshot-groups/clone")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let guest = Some(self.proxmox_guest).filter(|guest| *guest > 0).map(|guest| guest.to_string());
        let mut options = vec![
            source_argument(&self.snapshot, self.at_ms),
            option("names", &self.names.join(",")),
            option("prefix", &self.prefix),
            option("suffix", &self.suffix),
            option("proxmox-guest", &guest.unwrap_or_default()),
        ];
        options.extend(self.labels.iter().map(|(key, value)| format!(" --set-label {key}={value}")));
        audited(format!("clone create {}{}", self.volumes.join(" "), options.concat()))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        let mut size_bytes = 0u64;
        for volume in &self.volumes {
            let origin = tenant.volume(volume).or_else(|refusal| tenant.retained(volume).ok_or(refusal))?;
            size_bytes = size_bytes.saturating_add(origin.size_bytes);
        }
        let clones = planned_clones(tenant.state(), self).map_err(status)?;
        tenant.check_count(clones.len())?;
        // Only the names that are checked here may be used.
        self.names = clones.iter().map(|clone| clone.name.to_string()).collect();
        (self.prefix, self.suffix) = Default::default();
        let mut need = None;
        for clone in clones {
            tenant.check_labels(&clone.labels)?;
            // One claim has the size of all.
            need = tenant.new_volume(clone.name.as_str(), size_bytes, &mut self.labels, &mut false)?;
        }
        Ok(need)
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        answer.volumes.iter_mut().for_each(|volume| tenant.hide_others(volume));
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        let is_now = Moment::of(&service.control.core.state(), self) == Moment::Now;
        Ok(service.control.snapshots.leader_of(&self.volumes).filter(|_| is_now))
    }

    fn authorize(&self, state: &ControlState, caller: &Caller) -> Result<(), Refusal> {
        let authority = Authority { role: caller.role, scope: caller.scope.as_ref() };
        // The plan reports an invalid request.
        let mut clones = planned_clones(state, self).into_iter().flatten().filter(|_| !caller.is_forwarded);
        clones
            .try_for_each(|clone| authority.check(state, Labelling::New(clone.name.as_str(), &clone.labels)))
            .map_err(Refusal::Denied)
    }
}

impl Call for messages::GetGroupSourcesRequest {
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(service.control.groups.own_sources(&from_other_node(request)?).await)
    }
}

impl Call for messages::JoinCutRequest {
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(service.control.retention.cuts.join(from_other_node(request)?).await)
    }
}

impl Finish<messages::RollBackGroupResponse> for GroupRollback {
    async fn finish(self, service: &ManagementService) -> Result<messages::RollBackGroupResponse, Status> {
        service.control.groups.await_rollback(self).await.map_err(status)
    }
}

impl Finish<messages::ListVolumesResponse> for GroupClones {
    async fn finish(self, service: &ManagementService) -> Result<messages::ListVolumesResponse, Status> {
        let (control, node) = (&service.control, service.control.core.node().as_str());
        let created = control.groups.clone_all(self, (*service.others).clone()).await.map_err(status)?;
        let volumes = control.volumes.volumes_by_id(&created).await.map_err(status)?;
        for volume in volumes.iter().filter(|volume| volume.mirrored == Some(true) || volume.primary == node)
        {
            let usable = control.data_plane.catch_up_with(0, Some(VolumeId(volume.id))).await;
            usable.map_err(|_| {
                status(Refusal::Unknown(message!("group-clones-not-online", volume = volume.name)))
            })?;
        }
        // The clones exist whatever the answer.
        let last =
            volumes.iter().rfind(|volume| volume.mirrored == Some(true)).map(|volume| VolumeId(volume.id));
        let _ = service.confirm_on_other(last).await;
        Ok(messages::ListVolumesResponse {
            volumes: control.volumes.volumes_by_id(&created).await.map_err(status)?,
        })
    }
}

fn from_other_node<T>(request: Request<T>) -> Result<T, Status> {
    match is_forwarded(&request) {
        true => Ok(request.into_inner()),
        false => Err(error::status(Code::PermissionDenied, message!("call-reserved-for-nodes"))),
    }
}
