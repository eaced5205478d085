//! The calls for the cluster and its members: status, settings, maintenance, shutdown and identities.

use super::*;
use gemel_model::conditions::escalation::escalate;
use gemel_model::conditions::nodes::{note_differences, note_silence};

impl Call for messages::GetStatusRequest {
    const ROUTES: &[Route] =
        &[get("/status"), get("/nodes/{node}").item("get_node", &[("nodes", &[("node", "name")])])];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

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

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        if !is_forwarded(&request) {
            tokio::join!(service.refresh_hosts(), service.refresh_differences());
        }
        let mut status = service.control.monitor.status().await.map_err(status)?;
        let own = status.nodes.iter_mut().filter(|node| node.name == service.control.core.node().as_str());
        own.for_each(|node| node.consoles.clone_from(&service.consoles));
        // The status already shows a node that is unreachable.
        for node in
            service.other_nodes(&request).into_iter().filter(|node| service.control.core.is_reachable(node))
        {
            match service.ask(&node, messages::GetStatusRequest {}).await {
                Some(theirs) => merge(&mut status, theirs.into_inner(), node.as_str()),
                None => note_silence(&mut status, &node),
            }
        }
        note_differences(&mut status);
        escalate(&mut status);
        status.limiting_node = status.limiting_pool().map(|pool| pool.node.clone()).unwrap_or_default();
        Ok(Response::new(status))
    }
}

impl Call for messages::GetChecksRequest {
    const ROUTES: &[Route] = &[get("/checks")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let monitor = &service.control.monitor;
        if is_forwarded(&request) {
            let measurements = monitor.own_measurements(&monitor.status().await.map_err(status)?).await;
            return Ok(Response::new(messages::Checks { measurements, ..Default::default() }));
        }
        let (status, theirs) = tokio::join!(
            service.get_status(Request::new(messages::GetStatusRequest {})),
            service.ask_other(Self {})
        );
        let mut status = status?.into_inner();
        status.attention.extend(service.notices().await);
        // The other node's pool is then unknown, which must not look like health.
        let is_complete = theirs.is_some() && status.pools.len() == status.nodes.len();
        let standby =
            is_complete && service.reachable_others().any(|other| other < *service.control.core.node());
        let silent = service.reachable_others().next().filter(|_| !is_complete);
        let mut all = monitor.own_measurements(&status).await;
        all.extend(
            theirs.unwrap_or_default().measurements.into_iter().chain(monitor.cluster_measurements(&status)),
        );
        all.sort_by(|one, other| (&one.name, &one.about).cmp(&(&other.name, &other.about)));
        // Both nodes may report a volume that is moving.
        all.dedup_by(|one, other| (&one.name, &one.about) == (&other.name, &other.about));
        let graded = gemel_control::control::grade(&status, all, silent.as_ref().map(|node| node.as_str()));
        Ok(Response::new(messages::Checks { standby, ..graded }))
    }
}

impl Call for messages::GetClusterRequest {
    const ROUTES: &[Route] =
        &[get("/cluster"), get("/members/{name}").item("get_member", &[("members", BY_NAME)])];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(service.cluster()))
    }
}

impl Call for messages::ChangeSettingsRequest {
    const ROUTES: &[Route] = &[patch("/cluster"), put("/cluster").named("put_cluster")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let limit =
            self.resync_limit_bytes_per_second.map(|limit| format!(" --resync-limit {}", size(limit)));
        let warning = self.space_warning_percent.map(|percent| format!(" --space-warning {percent}"));
        let error = self.space_error_percent.map(|percent| format!(" --space-error {percent}"));
        let numbers = [limit, warning, error].map(Option::unwrap_or_default).concat();
        let switches = [
            switch("resync-reserve", self.resync_reserve),
            switch("rebalance", self.rebalance),
            switch("compress", self.compress),
        ];
        audited(format!("cluster set{numbers}{}", switches.concat()))
    }
}

impl Call for messages::ReplaceMemberRequest {
    const ROUTES: &[Route] = &[post("/members/{name}/replace")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("node replace {}", self.name))
    }
}

impl Call for messages::RemoveMemberRequest {
    const ROUTES: &[Route] = &[delete("/members/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster remove {}", self.name))
    }
}

impl Call for messages::SetMaintenanceRequest {
    const ROUTES: &[Route] = &[post("/nodes/{node}/maintenance")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("node maintenance {} {}", if self.on { "on" } else { "off" }, self.node))
    }
}

impl Call for messages::SetRoomRequest {
    const ROUTES: &[Route] = &[put("/members/{name}/room")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("node room {} '{}'", self.name, self.room))
    }
}

impl Call for messages::ShutdownNodeRequest {
    const ROUTES: &[Route] = &[post("/nodes/{node}/shutdown")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("node shutdown {}{}", self.node, forced(self.force)))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl Call for messages::ShutdownClusterRequest {
    const ROUTES: &[Route] = &[post("/cluster/shutdown")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster shutdown{}", forced(self.force)))
    }
}

impl Call for messages::StopVolumesRequest {
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited("volumes stopped".to_owned())
    }
}

impl Call for messages::GetBackupRequest {
    const ROLE: Role = Role::Administrator;

    fn audit(&self) -> Option<String> {
        audited("cluster backup".to_owned())
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        service.backup().map(Response::new)
    }
}

impl Call for messages::CreateAdministratorRequest {
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster administrator add {}", self.name))
    }
}

impl Call for messages::RevokeAdministratorRequest {
    const ROUTES: &[Route] = &[delete("/administrators/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster administrator revoke {}", self.name))
    }
}

impl Call for messages::RotateCaRequest {
    const ROUTES: &[Route] = &[post("/cluster/rotate-ca")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster rotate-ca{}", if self.force { " --force" } else { "" }))
            .filter(|_| !self.dry_run)
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Rotation, ""))
    }
}

impl Call for messages::FormPairRequest {
    const ROUTES: &[Route] = &[post("/cluster/pair")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster pair --peer {} --witness {}", self.peer, self.witness))
            .filter(|_| !self.dry_run)
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Pairing, ""))
    }
}

impl Call for messages::CreateJoinTokenRequest {
    const ROUTES: &[Route] = &[post("/cluster/tokens")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("cluster token {}", self.name))
    }
}

impl Call for messages::GetActivityRequest {
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        let activity = serde_json::to_vec(&service.own_activity());
        let activity = activity.map_err(|error| internal(Message::plain(error)))?;
        Ok(Response::new(messages::GetActivityResponse { activity }))
    }
}

impl Call for messages::GetPerformanceRequest {
    const ROUTES: &[Route] = &[get("/performance")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let messages::GetPerformanceRequest { node, volume } = request.get_ref();
        let node = service.known(node)?.or_else(|| service.control.core.primary_of(volume));
        let other = service.forwarding_client(node, is_forwarded(&request)).await?;
        forward_or(other, request.get_ref().clone(), |_| service.control.disks.performance(volume)).await
    }
}
