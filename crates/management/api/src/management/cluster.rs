//! The calls for the cluster and its members: status, settings, maintenance, shutdown and identities.

use super::*;
use gemel_control::control::Monitor;

impl Call for messages::GetStatusRequest {
    const ROUTES: &[Route] =
        &[get("/status"), get("/nodes/{node}").item("get_node", &[("nodes", &[("node", "name")])])];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    fn restrict(&mut self, _: &Tenant) -> Allowed {
        Ok(None)
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        answer.volumes.retain(|volume| tenant.shows(volume));
        answer.volumes.iter_mut().for_each(|volume| tenant.hide_others(volume));
        answer.attention.clear();
        (answer.summary, answer.summary_text) = Default::default();
        for node in &mut answer.nodes {
            (node.initiators, node.last_path_hosts, node.stop_warning, node.stop_warning_text) =
                Default::default();
        }
        answer.pools.iter_mut().for_each(|pool| messages::GetPoolRequest::filter(pool, tenant));
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Status> {
        if !is_forwarded(&request) {
            tokio::join!(service.refresh_hosts(), service.refresh_differences());
        }
        let mut status = service.control.monitor.status().await.map_err(status)?;
        let own = status.nodes.iter_mut().filter(|node| node.name == service.control.core.node().as_str());
        own.for_each(|node| node.consoles.clone_from(&service.consoles));
        for node in service.other_nodes(&request) {
            if !service.control.core.is_reachable(&node) {
                continue; // the status already shows it as unreachable
            }
            let asked = async {
                let mut other = service.forwarding_client(Some(node.clone()), false).await.ok()??;
                other.get_status(forwarded(messages::GetStatusRequest {})).await.ok()
            };
            if let Ok(Some(theirs)) = tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await {
                merge(&mut status, theirs.into_inner(), node.as_str());
            }
        }
        Monitor::note_differences(&mut status);
        status.limiting_node = status.limiting_pool().map(|pool| pool.node.clone()).unwrap_or_default();
        Ok(Response::new(status))
    }
}

impl Call for messages::GetClusterRequest {
    const ROUTES: &[Route] =
        &[get("/cluster"), get("/members/{name}").item("get_member", &[("members", BY_NAME)])];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    fn restrict(&mut self, _: &Tenant) -> Allowed {
        Ok(None)
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::Cluster> {
        answer(Ok(service.cluster()))
    }
}

impl Call for messages::ChangeSettingsRequest {
    const ROUTES: &[Route] = &[patch("/cluster")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        let limit =
            self.resync_limit_bytes_per_second.map(|limit| format!(" --resync-limit {}", size(limit)));
        let warning = self.space_warning_percent.map(|percent| format!(" --space-warning {percent}"));
        let error = self.space_error_percent.map(|percent| format!(" --space-error {percent}"));
        let reserve = self
            .resync_reserve
            .map(|is_on| format!(" --resync-reserve {}", if is_on { "on" } else { "off" }));
        let rebalance =
            self.rebalance.map(|is_on| format!(" --rebalance {}", if is_on { "on" } else { "off" }));
        let compress = self.compress.map(|is_on| format!(" --compress {}", if is_on { "on" } else { "off" }));
        let settings = [limit, warning, error, reserve, rebalance, compress].map(Option::unwrap_or_default);
        audited(format!("cluster set{}", settings.concat()))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Cluster> {
        answer(service.control.operation.change_settings(request.into_inner()).await)
    }
}

impl Call for messages::ReplaceMemberRequest {
    const ROUTES: &[Route] = &[post("/members/{name}/replace")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("node replace {}", self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Cluster> {
        answer(service.control.members.replace_member(&request.into_inner().name).await)
    }
}

impl Call for messages::RemoveMemberRequest {
    const ROUTES: &[Route] = &[delete("/members/{name}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("cluster remove {}", self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Cluster> {
        answer(service.control.members.remove_member(&request.into_inner().name).await)
    }
}

impl Call for messages::SetMaintenanceRequest {
    const ROUTES: &[Route] = &[post("/nodes/{node}/maintenance")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("node maintenance {} {}", if self.on { "on" } else { "off" }, self.node))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Node> {
        service.refresh_hosts().await;
        answer(service.control.operation.set_maintenance(request.into_inner()).await)
    }
}

impl Call for messages::SetRoomRequest {
    const ROUTES: &[Route] = &[put("/members/{name}/room")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("node room {} '{}'", self.name, self.room))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::SetRoomResponse> {
        answer(
            service
                .control
                .members
                .set_room(&request.into_inner())
                .await
                .map(|()| messages::SetRoomResponse {}),
        )
    }
}

impl Call for messages::ShutdownNodeRequest {
    const ROUTES: &[Route] = &[post("/nodes/{node}/shutdown")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("node shutdown {}{}", self.node, forced(self.force)))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::ShutdownNodeResponse> {
        let shutdown = async |message: messages::ShutdownNodeRequest| {
            service.refresh_hosts().await;
            let last_path_hosts = service.control.operation.own_last_path_hosts();
            service
                .control
                .operation
                .shutdown(&message)
                .map(|()| messages::ShutdownNodeResponse { last_path_hosts })
        };
        let node = service.known(&request.get_ref().node)?;
        route_call!(service, request, shutdown_node, |message| node.clone(), shutdown)
    }
}

impl Call for messages::ShutdownClusterRequest {
    const ROUTES: &[Route] = &[post("/cluster/shutdown")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("cluster shutdown{}", forced(self.force)))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::ShutdownClusterResponse> {
        let force = request.into_inner().force;
        cluster_stop::run(&service.control, service.others.as_ref(), force, false).await.map(Response::new)
    }
}

impl Call for messages::StopVolumesRequest {
    const ROUTES: &[Route] = &[];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited("volumes stopped".to_owned())
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::StopVolumesResponse> {
        let how_long = Duration::from_millis(request.into_inner().milliseconds);
        answer(
            service.control.operation.stop_volumes(how_long).await.map(|()| messages::StopVolumesResponse {}),
        )
    }
}

impl Call for messages::GetBackupRequest {
    const ROUTES: &[Route] = &[];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited("cluster backup".to_owned())
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::Backup> {
        service.backup().map(Response::new)
    }
}

impl Call for messages::CreateAdministratorRequest {
    const ROUTES: &[Route] = &[];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("cluster administrator add {}", self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Administrator> {
        service.new_administrator(&request.into_inner().name).map(Response::new)
    }
}

impl Call for messages::RevokeAdministratorRequest {
    const ROUTES: &[Route] = &[delete("/administrators/{name}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("cluster administrator revoke {}", self.name))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::RevokeAdministratorResponse> {
        service.revoke(&request.into_inner().name).await?;
        Ok(Response::new(messages::RevokeAdministratorResponse {}))
    }
}

impl Call for messages::CreateJoinTokenRequest {
    const ROUTES: &[Route] = &[post("/cluster/tokens")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("cluster token {}", self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::JoinToken> {
        service.new_join_token(request.into_inner()).map(Response::new)
    }
}

impl Call for messages::GetActivityRequest {
    const ROUTES: &[Route] = &[];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::GetActivityResponse> {
        let activity = serde_json::to_vec(&service.own_activity());
        let activity = activity.map_err(|error| internal(Message::plain(error)))?;
        Ok(Response::new(messages::GetActivityResponse { activity }))
    }
}

impl Call for messages::GetPerformanceRequest {
    const ROUTES: &[Route] = &[get("/performance")];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Performance> {
        let messages::GetPerformanceRequest { node, volume } = request.get_ref();
        let node = service.known(node)?.or_else(|| service.control.core.primary_of(volume));
        match service.forwarding_client(node, is_forwarded(&request)).await? {
            Some(mut other) => other.get_performance(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.performance(volume).await),
        }
    }
}
