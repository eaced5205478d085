//! The calls for hosts: their sessions, load, reservations and access.

use super::*;
use gemel_plan::hosts::names::{host_groups, named_hosts};
use gemel_plan::hosts::{access, reservations};

impl Call for messages::ListHostsRequest {
    const ROUTES: &[Route] = &[
        get("/hosts").list("hosts", &["initiator"]),
        get("/hosts/{initiator}").item("get_host", &[("hosts", BY_INITIATOR)]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let volume = request.into_inner().volume;
        service.refresh_hosts().await;
        let mut listed = service.control.hosts.hosts(&volume).map_err(status)?;
        let wanted =
            messages::GetLoadRequest { seconds: HOST_LOAD_SECONDS, volume, initiator: String::new() };
        let load = messages::GetLoadRequest::run(service, Request::new(wanted)).await?.into_inner();
        for host in &mut listed.hosts {
            host.load =
                Some(load.hosts.iter().find(|load| load.name == host.initiator).cloned().unwrap_or_default());
        }
        answer(Ok(listed))
    }
}

impl Call for messages::ListNamedHostsRequest {
    const ROUTES: &[Route] = &[
        get("/named-hosts").list("hosts", &["name"]),
        get("/named-hosts/{name}").item("get_named_host", &[("hosts", BY_NAME)]),
    ];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        answer.hosts.retain(|host| tenant.may_map_to(&format!("host:{}", host.name)));
        answer.hosts.iter_mut().for_each(|host| messages::ChangeHostRequest::filter(host, tenant));
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(messages::ListNamedHostsResponse { hosts: service.control.core.look(named_hosts) }))
    }
}

impl Call for messages::ChangeHostRequest {
    const ROUTES: &[Route] = &[
        put("/named-hosts/{name}"),
        post("/named-hosts").shaped(Shape::Preset("create")).named("add_host"),
        patch("/named-hosts/{name}").shaped(Shape::Preset("existing")).named("set_host"),
    ];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let verb = if self.create { "add" } else { "set" };
        let parts =
            [names("", &self.initiators), names(" --add", &self.added), names(" --remove", &self.removed)];
        audited(format!("host {verb} {}{}", self.name, parts.concat()))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        let entry = format!("host:{}", self.name.trim_start_matches("host:"));
        if self.added.is_empty()
            && self.removed.is_empty()
            && tenant.is_registered(&entry, &self.initiators, !self.create)
        {
            // A host registers before each attachment. That leaves it as an administrator may have changed it.
            self.initiators.clear();
            return Ok(None);
        }
        if self.existing {
            tenant.own_host(&entry)?;
        }
        tenant.change_host(&entry, &[&self.initiators, &self.added])
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        tenant.keep_own(&mut answer.volumes, |volume| volume);
        // Without CHAP, knowing an initiator's name is enough to pass for it.
        if tenant.own_host(&format!("host:{}", answer.name)).is_err() {
            answer.initiators.clear();
        }
    }
}

impl Call for messages::RemoveHostRequest {
    const ROUTES: &[Route] = &[delete("/named-hosts/{name}")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("host remove {}", self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own_host(&format!("host:{}", self.name.trim_start_matches("host:")))
    }
}

impl Call for messages::CatchUpRequest {
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { applied_index, volume_id } = request.into_inner();
        let volume = (volume_id > 0).then_some(VolumeId(volume_id));
        answer(
            service
                .control
                .data_plane
                .catch_up_with(applied_index, volume)
                .await
                .map(|()| Default::default()),
        )
    }
}

impl Call for messages::AcknowledgeHostRequest {
    const ROUTES: &[Route] = &[post("/hosts/{initiator}/acknowledge")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("host acknowledge {}{}", self.initiator, flag(self.undo, "undo")))
    }
}

impl Call for messages::GetSessionsRequest {
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(service.control.hosts.own_sessions(request.get_ref().applied_index).await)
    }
}

impl Call for messages::GetLoadRequest {
    const ROUTES: &[Route] = &[get("/load")];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        if self.volume.is_empty() { tenant.denied(message!("scope-call")) } else { tenant.own(&self.volume) }
    }

    fn filter(answer: &mut Self::Response, _: &Tenant) {
        answer.hosts.clear();
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let mut load = service.control.hosts.load(request.get_ref()).map_err(status)?;
        if let Some(node) = service.other_nodes(&request).pop() {
            match service.ask_other(request.into_inner()).await {
                Some(theirs) => load.add(theirs),
                None => load.missing_nodes.push(node.to_string()),
            }
        }
        answer(Ok(load))
    }
}

impl Call for messages::ListReservationsRequest {
    const ROUTES: &[Route] = &[get("/reservations").list("reservations", &["volume"])];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own_or_all(&self.volume)
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        tenant.keep_own(&mut answer.reservations, |reservation| &reservation.volume);
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let report = service.control.data_plane.report_in_time().await.map_err(status)?;
        let mut reservations =
            reservations::list(&service.control.core.state(), &report, &request.get_ref().volume)
                .map_err(status)?;
        if !is_forwarded(&request) {
            let theirs = service.ask_other(request.into_inner()).await;
            // Only a volume's primary knows a reservation made with RESERVE.
            reservations.extend(theirs.unwrap_or_default().reservations);
            reservations.sort_by(|one, other| one.volume.cmp(&other.volume));
            reservations.dedup_by(|one, other| one.volume == other.volume);
        }
        answer(Ok(messages::ListReservationsResponse { reservations }))
    }
}

impl Call for messages::ClearReservationsRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{volume}/reservations")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("reservation clear {}", self.volume))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own(&self.volume)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.volume))
    }
}

impl Call for messages::AllowAccessRequest {
    const ROUTES: &[Route] = &[put("/volumes/{volume}/access/{initiator}")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let mode = flag(self.read_only.is_some(), if self.read_only() { "read-only" } else { "read-write" });
        let options = [mode, option("lun", &self.lun), forced(self.force)];
        audited(format!("access allow {} {}{}", self.volume, self.initiator, options.concat()))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        // A host that still knows a LUN as another volume would write to the wrong one.
        if !tenant.may_map_to(&self.initiator) || (self.force && tenant.own_host(&self.initiator).is_err()) {
            return tenant.denied(message!("scope-host", host = self.initiator));
        }
        tenant.check_export(&self.volume)?;
        tenant.in_use(&self.volume)
    }

    // Only a volume's primary can clone its snapshots.
    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(self.volume.split_once('@').and_then(|(volume, _)| service.control.core.primary_of(volume)))
    }
}

impl Call for messages::DenyAccessRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{volume}/access/{initiator}")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!(
            "access deny {} {}{}",
            self.volume,
            self.initiator,
            flag(self.release_lun, "release-lun")
        ))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        self.release_lun &= tenant.may_use(&self.initiator);
        tenant.visible(&self.volume).map(|_| None)
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        answer.still_allowed_by.retain(|entry| tenant.may_map_to(entry));
    }
}

impl Call for messages::ListAccessRequest {
    const ROUTES: &[Route] = &[
        get("/access").list("entries", &["volume", "initiator"]),
        get("/volumes/{volume}/access/{initiator}").item("get_access", &[("entries", BY_INITIATOR)]),
    ];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own_or_all(&self.volume)
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        tenant.keep_own(&mut answer.entries, |entry| &entry.volume);
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let entries = access::list(&service.control.core.state(), &request.into_inner().volume);
        answer(entries.map(|entries| messages::ListAccessResponse { entries }))
    }
}

impl Call for messages::ListHostGroupsRequest {
    const ROUTES: &[Route] = &[
        get("/host-groups").list("groups", &["name"]),
        get("/host-groups/{name}").item("get_host_group", &[("groups", BY_NAME)]),
    ];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        answer.groups.retain(|group| tenant.may_map_to(&format!("group:{}", group.name)));
        answer.groups.iter_mut().for_each(|group| messages::ChangeHostGroupRequest::filter(group, tenant));
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(messages::ListHostGroupsResponse { groups: service.control.core.look(host_groups) }))
    }
}

impl Call for messages::ChangeHostGroupRequest {
    const ROUTES: &[Route] = &[
        patch("/host-groups/{name}"),
        put("/host-groups/{name}").shaped(Shape::Preset("replace")).named("put_host_group"),
    ];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let parts = [
            names(" --add", &self.added),
            names(" --remove", &self.removed),
            names(" --members", &self.initiators),
        ];
        audited(format!("access group change {}{}", self.name, parts.concat()))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.change_host(&format!("group:{}", self.name), &[&self.initiators, &self.added])
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        tenant.keep_own(&mut answer.volumes, |volume| volume);
        if tenant.own_host(&format!("group:{}", answer.name)).is_err() {
            answer.initiators.clear();
        }
    }
}

impl Call for messages::RemoveHostGroupRequest {
    const ROUTES: &[Route] = &[delete("/host-groups/{name}")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("access group remove {}", self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own_host(&format!("group:{}", self.name))
    }
}

impl ManagementService {
    /// Keeps this node's copy of both nodes' sessions current, until the task is cancelled.
    pub(super) async fn watch_hosts(&self, runner: &Runner<'_>) {
        let sessions = runner.repeat(WATCH_INTERVAL, async || self.refresh_hosts().await);
        // Apart, because it may wait for the quorum.
        let keys = runner.every(1.0, "confirm changes of keys", || self.control.hosts.confirm_key_changes());
        futures::future::join(sessions, keys).await;
    }

    pub(super) async fn refresh_hosts(&self) {
        let applied_index = self.control.core.state().applied_index();
        let theirs = self.ask_other(messages::GetSessionsRequest { applied_index });
        // If the data plane hangs, the status says so, and the last known sessions stay.
        let (_, theirs) = tokio::join!(self.control.hosts.own_sessions(u64::MAX), theirs);
        self.control.hosts.set_other_sessions(theirs);
    }
}

/// An option with a list of names, if there are any.
fn names(option: &str, names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!("{option} {}", names.join(" ")) }
}

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The period of the load in the list of hosts.
const HOST_LOAD_SECONDS: u64 = 10;
