//! The calls for disks and pools.

use super::*;

impl Call for messages::ListDisksRequest {
    const ROUTES: &[Route] = &[get("/disks").list("disks", &["node", "id", "path"])];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        // Skip the disks of an unreachable node; `status` reports that it is down.
        let (listed, _) = service.collect_disks(service.other_nodes(&request)).await?;
        Ok(Response::new(listed))
    }
}

impl Call for messages::FailDiskRequest {
    const ROUTES: &[Route] = &[post("/disks/fail")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("disk fail {}{}{}", self.disk, on(&self.node), forced(self.force)))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.node_with_disk(&self.node, &self.disk).await
    }
}

impl Call for messages::ReplaceDiskRequest {
    const ROUTES: &[Route] = &[post("/disks/replace")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, _: &Actor) -> Role {
        if self.force { Role::Administrator } else { Self::ROLE }
    }

    fn audit(&self) -> Option<String> {
        audited(format!("disk replace {} {}{}{}", self.disk, self.path, on(&self.node), forced(self.force)))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.node_with_disk(&self.node, &self.disk).await
    }
}

impl Call for messages::ChangeSpareRequest {
    const ROUTES: &[Route] = &[post("/disks/spare")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let verb = if self.keep { "add" } else { "remove" };
        audited(format!("disk spare {verb} {}{}", self.path, on(&self.node)))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl Call for messages::SetRebuildPriorityRequest {
    const ROUTES: &[Route] = &[put("/pool/rebuild-priority")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("pool rebuild-priority {}{}", self.priority, on(&self.node)))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl Call for messages::CompressPoolRequest {
    const ROUTES: &[Route] = &[post("/pool/compress")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("pool compress{}", on(&self.node)))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl Call for messages::ControlScrubRequest {
    const ROUTES: &[Route] = &[post("/pool/scrub")];
    const ROLE: Role = Role::Viewer;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, _: &Actor) -> Role {
        if self.action == "status" { Self::ROLE } else { Role::Operator }
    }

    fn audit(&self) -> Option<String> {
        (self.action != "status").then(|| format!("pool scrub {}{}", self.action, on(&self.node)))
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        (self.action == "start").then_some((JobKind::Scrub, &self.node))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        if request.get_ref().action != "status" {
            return carry_out(service, request).await;
        }
        let other = service.named(&request, &request.get_ref().node).await?;
        forward_or(other, request.into_inner(), |_| service.control.disks.scrub()).await
    }
}

impl Call for messages::ExpandPoolRequest {
    const ROUTES: &[Route] = &[post("/pool/expand")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, _: &Actor) -> Role {
        if self.force { Role::Administrator } else { Self::ROLE }
    }

    fn audit(&self) -> Option<String> {
        let paths: String = self.paths.iter().map(|path| format!(" {path}")).collect();
        let fast = if self.fast { " --fast" } else { "" };
        let parity = self.parity.map_or_else(String::new, |parity| format!(" --parity {parity}"));
        (!self.dry_run)
            .then(|| format!("pool expand{paths}{}{fast}{parity}{}", on(&self.node), forced(self.force)))
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Restripe, &self.node))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}

impl Call for messages::GetPoolRequest {
    const ROUTES: &[Route] = &[get("/pool")];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    fn filter(answer: &mut Self::Response, _: &Tenant) {
        (answer.disks, answer.unused_disks, answer.scrub) = Default::default();
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let other = service.named(&request, &request.get_ref().node).await?;
        forward_or(other, request.into_inner(), |_| service.control.disks.look_at_pool()).await
    }
}

fn on(node: &str) -> String {
    option("node", node)
}

impl Call for messages::ShrinkPoolRequest {
    const ROUTES: &[Route] = &[post("/pool/shrink")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let node = if self.node.is_empty() { String::new() } else { format!(" --node {}", self.node) };
        audited(format!("pool shrink {}{node}", self.disks.join(" "))).filter(|_| !self.dry_run)
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        Some((JobKind::Shrink, &self.node))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.known(&self.node)
    }
}
