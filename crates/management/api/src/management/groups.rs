//! The calls that roll back or clone several volumes together.

use super::*;
use crate::calls::effects::{Authority, Labelling};
use gemel_control::control::groups::clones::Moment;
use gemel_control::control::groups::names::planned_clones;

impl Call for messages::RollBackGroupRequest {
    const ROUTES: &[Route] = &[post("/snapshot-groups/rollback")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::RESTORES);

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

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let groups = &service.control.groups;
        let node = groups.node_for_rollback(request.get_ref());
        let other = service.forwarding_client(node, is_forwarded(&request)).await?;
        forward_or(other, request.into_inner(), |message| {
            groups.roll_back(message, (*service.others).as_ref())
        })
        .await
    }
}

impl Call for messages::CloneGroupRequest {
    const ROUTES: &[Route] = &[post("/snapshot-groups/clone")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::ASSIGNS);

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

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let core = &service.control.core;
        core.refresh().await.map_err(status)?;
        if !is_forwarded(&request) {
            let (state, authority) =
                (core.state(), Authority { role: role_of(&request), scope: request.extensions().get() });
            for clone in planned_clones(&state, request.get_ref()).map_err(status)? {
                let checked = authority.check(&state, Labelling::New(clone.name.as_str(), &clone.labels));
                checked.map_err(|reason| error::status(Code::PermissionDenied, reason))?;
            }
        }
        let leader = |message: &Self| {
            service
                .control
                .snapshots
                .leader_of(&message.volumes)
                .filter(|_| moment(service, message) == Moment::Now)
        };
        service.route(request, leader, |message| clone_here(service, message)).await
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

/// Replicas have no current state, only the recovery points that they show.
fn moment(service: &ManagementService, request: &messages::CloneGroupRequest) -> Moment {
    let state = service.control.core.state();
    let is_replica = |name: &String| {
        name.parse()
            .ok()
            .and_then(|name| state.volume(&name))
            .is_some_and(|record| state.is_replica(record.id))
    };
    match request.at_ms {
        Some(at_ms) => Moment::At(at_ms),
        None if request.snapshot.is_empty() && !request.volumes.iter().all(is_replica) => Moment::Now,
        None => Moment::Named,
    }
}

async fn clone_here(
    service: &ManagementService,
    request: messages::CloneGroupRequest,
) -> Result<messages::ListVolumesResponse, Refusal> {
    let control = &service.control;
    let clones = planned_clones(&control.core.state(), &request)?;
    let names = Vec::from_iter(clones.iter().map(|clone| clone.name.to_string()));
    control
        .groups
        .clone_all(clones, moment(service, &request), &request.selected_by, (*service.others).clone())
        .await?;
    let mut volumes = Vec::new();
    for name in &names {
        let volume = control.volumes.volume(name).await?;
        if volume.mirrored == Some(true) || volume.primary == control.core.node().as_str() {
            let usable = control.data_plane.catch_up_with(0, Some(VolumeId(volume.id))).await;
            usable.map_err(|_| Refusal::Unknown(message!("group-clones-not-online", volume = name)))?;
        }
        volumes.push(control.volumes.volume(name).await?);
    }
    // The clones exist whatever the answer.
    let last = volumes.iter().rfind(|volume| volume.mirrored == Some(true)).map(|volume| VolumeId(volume.id));
    let _ = service.confirm_on_other(last).await;
    Ok(messages::ListVolumesResponse { volumes })
}

fn from_other_node<T>(request: Request<T>) -> Result<T, Status> {
    match is_forwarded(&request) {
        true => Ok(request.into_inner()),
        false => Err(error::status(Code::PermissionDenied, message!("call-reserved-for-nodes"))),
    }
}
