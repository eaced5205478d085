//! The calls for volumes and clones.

use super::*;
use gemel_cluster::state::ControlState;
use gemel_plan::volumes::settings::{properties_of, retires};
use gemel_rpc::claims;

impl Call for messages::CreateVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    // Shortening a retention window deletes data.
    fn role(&self, _: &Actor) -> Role {
        if self.retention_seconds > 0 || retires(&self.labels) { Role::Administrator } else { Role::Operator }
    }

    fn labelling(&self) -> Option<Labelling<'_>> {
        Some(Labelling::Empty(&self.name, &self.labels, self.if_not_exists))
    }

    fn audit(&self) -> Option<String> {
        let local = if self.local || self.mirrored == Some(false) { " --local" } else { "" };
        audited(format!(
            "volume create {} --size {}{local}{}",
            self.name,
            size(self.size_bytes),
            settings(&properties_of(self))
        ))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_reserve(self.reserved_bytes, self.size_bytes)?;
        tenant.check_automatic_snapshots(self.retention_seconds > 0)?;
        if let Some(known) = tenant.volume(&self.name).ok().filter(|_| self.if_not_exists) {
            check_limits(tenant, known, &properties_of(self))?;
        }
        tenant.new_volume(&self.name, self.size_bytes, &mut self.labels, &mut self.if_not_exists)
    }

    fn authorize(&self, state: &ControlState, caller: &Caller) -> Result<(), Refusal> {
        // The settings apply to a volume that exists already.
        let name = if self.if_not_exists { self.name.clone() } else { String::new() };
        check_may_limit(state, caller.role, &messages::SetVolumeRequest { name, ..properties_of(self) })
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        let known = service.control.core.primary_of(&self.name).filter(|_| self.if_not_exists);
        Ok(known.or_else(|| self.primary.parse().ok()).filter(|_| self.local || self.mirrored == Some(false)))
    }
}

impl Call for messages::ListVolumesRequest {
    const ROUTES: &[Route] = &[get("/volumes").list("volumes", &["name"])];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        answer.volumes.retain(|volume| tenant.shows(volume));
        answer.volumes.iter_mut().for_each(|volume| tenant.hide_others(volume));
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (was_forwarded, wanted) = (is_forwarded(&request), request.into_inner());
        let mut theirs = None;
        if !was_forwarded {
            theirs = tokio::join!(service.ask_other(wanted.clone()), service.refresh_hosts()).0;
        }
        let volumes = if wanted.deleted {
            service.control.volumes.deleted_volumes().await
        } else {
            service.control.volumes.volumes().await
        };
        let mut volumes = volumes.map_err(status)?;
        volumes.retain(|volume| wanted.matches(volume));
        forwarding::merge_states(
            &mut volumes,
            theirs.unwrap_or_default().volumes,
            service.control.core.node().as_str(),
        );
        answer(Ok(messages::ListVolumesResponse { volumes }))
    }
}

impl Call for messages::GetVolumeRequest {
    const ROUTES: &[Route] = &[get("/volumes/{name}")];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        self.name = tenant.identified(&self.name);
        tenant.visible(&self.name).map(|_| None)
    }

    async fn run(service: &ManagementService, mut request: Request<Self>) -> Answer<Self::Response> {
        request.get_mut().name = service.control.volumes.volume_name_of(&request.get_ref().name);
        // The primary has more detail. If it is unreachable, return what this node knows.
        let primary = service.control.core.primary_of(&request.get_ref().name);
        let was_forwarded = is_forwarded(&request);
        let primary = primary.filter(|node| !was_forwarded && service.control.core.is_reachable(node));
        let message = request.into_inner();
        let asked = async { service.ask(&primary?, message.clone()).await };
        let refreshed = async {
            if !was_forwarded {
                service.refresh_hosts().await;
            }
        };
        match tokio::join!(asked, refreshed).0 {
            Some(mut theirs) => {
                let volume = theirs.get_mut();
                volume.sessions += service.control.hosts.own_session_count(VolumeId(volume.id)) as u32;
                Ok(theirs)
            }
            // The other node relies on this session count before it deletes a volume, so stale data is not acceptable.
            _ if was_forwarded => answer(service.control.volumes.volume_here(&message.name).await),
            _ => answer(service.control.volumes.look_at_volume(&message.name).await),
        }
    }
}

fn check_limits(
    tenant: &Tenant,
    record: &gemel_cluster::state::volume::VolumeRecord,
    wanted: &messages::SetVolumeRequest,
) -> Result<(), Status> {
    let limits = record.limits;
    [
        (limits.iops, wanted.iops),
        (limits.iops, wanted.iops_limit),
        (limits.bytes_per_second, wanted.bandwidth_bytes_per_second),
        (limits.bytes_per_second, wanted.bytes_per_second_limit),
        (limits.quota_bytes, wanted.quota_bytes),
    ]
    .into_iter()
    .try_for_each(|(present, wanted)| tenant.check_limit(present, wanted))
}

impl Call for messages::SetVolumeRequest {
    const ROUTES: &[Route] = &[patch("/volumes/{name}"), put("/volumes/{name}").named("put_volume")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, _: &Actor) -> Role {
        if self.retention_seconds.is_some() || retires(&self.labels) {
            Role::Administrator
        } else {
            Self::ROLE
        }
    }

    fn labelling(&self) -> Option<Labelling<'_>> {
        Some(Labelling::Set(&self.name, &self.labels))
    }

    fn audit(&self) -> Option<String> {
        audited(format!("volume set {}{}", self.name, settings(self)))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        let size_bytes = self.size_bytes.unwrap_or(tenant.volume(&self.name)?.size_bytes);
        tenant.check_labels(&self.labels)?;
        tenant.check_automatic_snapshots(self.retention_seconds > Some(0))?;
        check_limits(tenant, tenant.volume(&self.name)?, self)?;
        tenant.check_reserve(self.reserved_bytes.unwrap_or(0), size_bytes)?;
        match tenant.sized(&self.name, size_bytes)? {
            None if self.reserved_bytes > Some(0)
                || self.labels.get(claims::DELETED).is_some_and(String::is_empty) =>
            {
                tenant.in_use(&self.name)
            }
            need => Ok(need),
        }
    }

    fn authorize(&self, state: &ControlState, caller: &Caller) -> Result<(), Refusal> {
        check_may_limit(state, caller.role, self)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}

/// Recovery points and deleted volumes give way to a quota or a reservation, and only administrators may destroy them.
fn check_may_limit(
    state: &ControlState,
    role: Role,
    wanted: &messages::SetVolumeRequest,
) -> Result<(), Refusal> {
    if role >= Role::Administrator {
        return Ok(());
    }
    let record = wanted.name.parse().ok().and_then(|name| state.volume(&name));
    let before = record.map(|record| record.limits).unwrap_or_default();
    let is_lower = |bytes: u64| bytes > 0 && (before.quota_bytes == 0 || bytes < before.quota_bytes);
    if wanted.quota_bytes.is_some_and(is_lower)
        && record.is_some_and(|record| state.window_in_effect(record).is_some())
    {
        return Err(Refusal::Denied(message!("quota-needs-administrator", volume = wanted.name)));
    }
    let at_risk =
        state.volumes().find(|record| record.is_deleted() || state.window_in_effect(record).is_some());
    match at_risk.filter(|_| wanted.reserved_bytes > Some(before.reserved_bytes)) {
        Some(record) => {
            Err(Refusal::Denied(message!("reservation-needs-administrator", volume = record.name)))
        }
        None => Ok(()),
    }
}

impl Call for messages::ResizeVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/resize")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, _: &Actor) -> Role {
        if self.shrink { Role::Administrator } else { Self::ROLE }
    }

    fn audit(&self) -> Option<String> {
        let shrink = if self.shrink { " --shrink" } else { "" };
        let to =
            if self.add_bytes > 0 { format!("+{}", size(self.add_bytes)) } else { size(self.size_bytes) };
        audited(format!("volume resize {} --size {to}{shrink}", self.name))
    }

    async fn later_warnings(_: &ManagementService, volume: &messages::Volume) -> Vec<Message> {
        let is_pending = volume.state() == messages::VolumeState::Offline;
        Vec::from_iter(is_pending.then(|| message!("resize-pending", volume = volume.name)))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        // The size that is claimed must be the one that is set.
        if self.size_bytes == 0 {
            self.size_bytes =
                tenant.volume(&self.name)?.size_bytes.saturating_add(std::mem::take(&mut self.add_bytes));
        }
        tenant.sized(&self.name, self.size_bytes)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}

impl Call for messages::RenameVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/rename")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume rename {} {}", self.name, self.new_name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.check_name(&self.new_name)?;
        tenant.own(&self.name)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}

impl Call for messages::MoveVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/move")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume move {} --to {}", self.name, self.to))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own(&self.name)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}

impl Call for messages::SetVolumeHomeRequest {
    const ROUTES: &[Route] = &[put("/volumes/{name}/home")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!(
            "volume home {} {}",
            self.name,
            if self.home.is_empty() { "none" } else { &self.home }
        ))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own(&self.name)
    }
}

impl Call for messages::ForcePrimaryRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/force-primary")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("force primary {} --on {}", self.name, self.node))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl Call for messages::AdoptVolumesRequest {
    const ROUTES: &[Route] = &[post("/pool/adopt-volumes")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume adopt {}", self.name))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl ManagementService {
    /// Answers for a new volume once hosts can use it through both nodes.
    pub(super) async fn when_usable(&self, created: Response<messages::Volume>) -> Answer<messages::Volume> {
        let messages::Volume { name, id, primary, mirrored, .. } = created.get_ref();
        let late = |_| failed_precondition(message!("volume-not-usable-yet", volume = name));
        let is_here = *mirrored == Some(true) || primary == self.control.core.node().as_str();
        let is_there = *mirrored == Some(true) || !is_here;
        if !self.control.core.wait_for_volume(&name.parse().map_err(invalid_name)?, |_| true).await
            && self.others.is_some()
        {
            return Err(late(()));
        }
        let own = self.control.data_plane.catch_up_with(0, is_here.then_some(VolumeId(*id)));
        let (own, other) = tokio::join!(own, self.confirm_on_other(is_there.then_some(VolumeId(*id))));
        own.map_err(drop).and(other.map_err(drop)).map_err(late)?;
        answer(self.control.volumes.volume(name).await)
    }
}

/// The command-line form of a volume's settings.
pub(super) fn settings(m: &messages::SetVolumeRequest) -> String {
    let options = [
        ("iops", m.iops.or(m.iops_limit).map(|limit| limit.to_string())),
        ("bandwidth", m.bandwidth_bytes_per_second.or(m.bytes_per_second_limit).map(size)),
        ("quota", m.quota_bytes.map(size)),
        ("reserve", m.reserved_bytes.map(size)),
        ("tier", Some(m.tier.clone()).filter(|tier| !tier.is_empty())),
        ("compress", m.compress.map(|is_on| if is_on { "on" } else { "off" }.to_owned())),
        ("protocol", Some(m.protocol.clone()).filter(|protocol| !protocol.is_empty())),
        ("size", m.size_bytes.map(size)),
        ("home", m.home.clone()),
        ("window", m.retention_seconds.map(|seconds| format!("{seconds}s"))),
        ("description", m.description.as_ref().map(|text| format!("'{text}'"))),
    ];
    let labels = m.labels.iter().map(|(key, value)| ("label", Some(format!("{key}={value}"))));
    options
        .into_iter()
        .chain(labels)
        .filter_map(|(name, value)| Some(format!(" --{name} {}", value?)))
        .collect()
}
