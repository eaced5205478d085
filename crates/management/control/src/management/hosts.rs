//! The calls for hosts: their sessions, load, reservations and access.

use super::*;

impl Call for messages::ListHostsRequest {
    const ROUTES: &[Route] = &[
        get("/hosts").list("hosts", &["initiator"]),
        get("/hosts/{initiator}").item("get_host", &[("hosts", BY_INITIATOR)]),
    ];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::ListHostsResponse> {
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

impl Call for messages::AcknowledgeHostRequest {
    const ROUTES: &[Route] = &[post("/hosts/{initiator}/acknowledge")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("host acknowledge {}{}", self.initiator, flag(self.undo, "undo")))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::AcknowledgeHostResponse> {
        answer(
            service
                .control
                .hosts
                .acknowledge_host(request.into_inner())
                .await
                .map(|()| messages::AcknowledgeHostResponse {}),
        )
    }
}

impl Call for messages::GetSessionsRequest {
    const ROUTES: &[Route] = &[];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::GetSessionsResponse> {
        answer(service.control.hosts.own_sessions().await)
    }
}

impl Call for messages::GetLoadRequest {
    const ROUTES: &[Route] = &[get("/load")];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Load> {
        let mut load = service.control.hosts.load(request.get_ref()).map_err(status)?;
        if let Some(node) = service.other_nodes(&request).pop() {
            let wanted = forwarded(request.into_inner());
            match service.ask_other(|mut other| async move { other.get_load(wanted).await }).await {
                Some(theirs) => load.add(theirs),
                None => load.missing_nodes.push(node.to_string()),
            }
        }
        answer(Ok(load))
    }
}

impl Call for messages::ListReservationsRequest {
    const ROUTES: &[Route] = &[get("/reservations").list("reservations", &["volume"])];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::ListReservationsResponse> {
        let mut reservations =
            service.control.hosts.reservations(&request.get_ref().volume).await.map_err(status)?;
        if !is_forwarded(&request) {
            let wanted = forwarded(request.into_inner());
            let theirs =
                service.ask_other(|mut other| async move { other.list_reservations(wanted).await }).await;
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

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("reservation clear {}", self.volume))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::ClearReservationsResponse> {
        let clear = async |message: messages::ClearReservationsRequest| {
            service
                .control
                .hosts
                .clear_reservations(&message.volume)
                .await
                .map(|()| messages::ClearReservationsResponse {})
        };
        route_call!(
            service,
            request,
            clear_reservations,
            |message| service.control.core.primary_of(&message.volume),
            clear
        )
    }
}

impl Call for messages::AllowAccessRequest {
    const ROUTES: &[Route] = &[put("/volumes/{volume}/access/{initiator}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!(
            "access allow {} {}{}",
            self.volume,
            self.initiator,
            flag(self.read_only, "read-only")
        ))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::AllowAccessResponse> {
        let allow = async |mut message: messages::AllowAccessRequest| {
            if let Some((volume, snapshot)) = message.volume.split_once('@') {
                let export =
                    service.control.volumes.export_snapshot(volume, snapshot, &message.initiator).await?;
                (message.volume, message.read_only) = (export.to_string(), true);
            }
            service.control.hosts.allow_access(message.clone()).await?;
            let messages::Volume { name, target, wwid, .. } =
                service.control.volumes.volume_identity(&message.volume)?;
            Ok(messages::AllowAccessResponse { volume: name, target, wwid })
        };
        // Only a volume's primary can clone its snapshots.
        route_call!(
            service,
            request,
            allow_access,
            |message| message
                .volume
                .split_once('@')
                .and_then(|(volume, _)| service.control.core.primary_of(volume)),
            allow
        )
    }
}

impl Call for messages::DenyAccessRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{volume}/access/{initiator}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("access deny {} {}", self.volume, self.initiator))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::DenyAccessResponse> {
        let mut message = request.into_inner();
        if let Some((volume, snapshot)) = message.volume.split_once('@') {
            message.volume =
                service.control.volumes.snapshot_export(volume, snapshot).map_err(status)?.name.to_string();
        }
        let name = message.volume.clone();
        service.control.hosts.deny_access(message).await.map_err(status)?;
        if service.control.volumes.is_unused_export(&name) {
            service
                .delete_volume(Request::new(messages::DeleteVolumeRequest { name, force: true, purge: true }))
                .await?;
        }
        answer(Ok(messages::DenyAccessResponse {}))
    }
}

impl Call for messages::ListAccessRequest {
    const ROUTES: &[Route] = &[
        get("/access").list("entries", &["volume", "initiator"]),
        get("/volumes/{volume}/access/{initiator}").item("get_access", &[("entries", BY_INITIATOR)]),
    ];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::ListAccessResponse> {
        let entries = service.control.hosts.access(&request.into_inner().volume).await;
        answer(entries.map(|entries| messages::ListAccessResponse { entries }))
    }
}

impl Call for messages::ListHostGroupsRequest {
    const ROUTES: &[Route] = &[
        get("/host-groups").list("groups", &["name"]),
        get("/host-groups/{name}").item("get_host_group", &[("groups", BY_NAME)]),
    ];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::ListHostGroupsResponse> {
        answer(Ok(messages::ListHostGroupsResponse { groups: service.control.hosts.host_groups() }))
    }
}

impl Call for messages::ChangeHostGroupRequest {
    const ROUTES: &[Route] = &[
        patch("/host-groups/{name}"),
        put("/host-groups/{name}").shaped(Shape::Preset("replace")).named("put_host_group"),
    ];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        let part = |what: &str, names: &[String]| match names {
            [] => String::new(),
            names => format!(" {what} {}", names.join(" ")),
        };
        let parts = [
            part("--add", &self.added),
            part("--remove", &self.removed),
            part("--members", &self.initiators),
        ];
        audited(format!("access group change {}{}", self.name, parts.concat()))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::HostGroup> {
        answer(service.control.hosts.change_host_group(request.into_inner()).await)
    }
}

impl Call for messages::RemoveHostGroupRequest {
    const ROUTES: &[Route] = &[delete("/host-groups/{name}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("access group remove {}", self.name))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::RemoveHostGroupResponse> {
        let removed = service.control.hosts.remove_host_group(&request.into_inner().name).await;
        answer(removed.map(|()| messages::RemoveHostGroupResponse {}))
    }
}

impl Call for messages::SetChapRequest {
    const ROUTES: &[Route] = &[put("/chap/{initiator}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("access chap set {}", self.initiator))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::SetChapResponse> {
        let set = service.control.hosts.set_chap(request.into_inner()).await;
        answer(set.map(|()| messages::SetChapResponse {}))
    }
}

impl Call for messages::ListChapRequest {
    const ROUTES: &[Route] = &[
        get("/chap").list("credentials", &["initiator"]),
        get("/chap/{initiator}").item("get_chap", &[("credentials", BY_INITIATOR)]),
    ];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::ListChapResponse> {
        answer(Ok(messages::ListChapResponse { credentials: service.control.hosts.chap_users() }))
    }
}

impl Call for messages::ClearChapRequest {
    const ROUTES: &[Route] = &[delete("/chap/{initiator}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("access chap clear {}", self.initiator))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::ClearChapResponse> {
        let cleared = service.control.hosts.clear_chap(request.into_inner()).await;
        answer(cleared.map(|()| messages::ClearChapResponse {}))
    }
}

impl ManagementService {
    /// Keeps this node's copy of both nodes' sessions current, until the task is cancelled.
    pub async fn watch_hosts(self: Arc<Self>) {
        loop {
            self.refresh_hosts().await;
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    pub(super) async fn refresh_hosts(&self) {
        let wanted = forwarded(messages::GetSessionsRequest {});
        let theirs = self.ask_other(|mut other| async move { other.get_sessions(wanted).await });
        // If the data plane hangs, the status says so, and the last known sessions stay.
        let (_, theirs) = tokio::join!(self.control.hosts.own_sessions(), theirs);
        self.control.hosts.set_other_sessions(theirs);
    }
}

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The period of the load in the list of hosts.
const HOST_LOAD_SECONDS: u64 = 10;
