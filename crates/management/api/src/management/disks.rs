//! The calls for disks and pools.

use super::*;

impl Call for messages::ListDisksRequest {
    const ROUTES: &[Route] = &[get("/disks").list("disks", &["node", "id", "path"])];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::ListDisksResponse> {
        // Skip the disks of an unreachable node; `status` reports that it is down.
        let (listed, _) = service.collect_disks(service.other_nodes(&request)).await?;
        Ok(Response::new(listed))
    }
}

impl Call for messages::FailDiskRequest {
    const ROUTES: &[Route] = &[post("/disks/fail")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("disk fail {}{}{}", self.disk, on(&self.node), forced(self.force)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Disk> {
        let messages::FailDiskRequest { node, disk, .. } = request.get_ref();
        match service.with_disk(&request, node, disk).await? {
            Some(mut other) => other.fail_disk(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.fail_disk(request.into_inner()).await),
        }
    }
}

impl Call for messages::ReplaceDiskRequest {
    const ROUTES: &[Route] = &[post("/disks/replace")];

    fn role(&self, _: &Actor) -> Role {
        if self.force { Role::Administrator } else { Role::Operator }
    }

    fn audit(&self) -> Option<String> {
        audited(format!("disk replace {} {}{}{}", self.disk, self.path, on(&self.node), forced(self.force)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Disk> {
        let messages::ReplaceDiskRequest { node, disk, .. } = request.get_ref();
        match service.with_disk(&request, node, disk).await? {
            Some(mut other) => other.replace_disk(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.replace_disk(request.into_inner()).await),
        }
    }
}

impl Call for messages::ChangeSpareRequest {
    const ROUTES: &[Route] = &[post("/disks/spare")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        let verb = if self.keep { "add" } else { "remove" };
        audited(format!("disk spare {verb} {}{}", self.path, on(&self.node)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Pool> {
        match service.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.change_spare(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.change_spare(request.into_inner()).await),
        }
    }
}

impl Call for messages::SetRebuildPriorityRequest {
    const ROUTES: &[Route] = &[put("/pool/rebuild-priority")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("pool rebuild-priority {}{}", self.priority, on(&self.node)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Pool> {
        match service.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.set_rebuild_priority(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.set_rebuild_priority(request.into_inner()).await),
        }
    }
}

impl Call for messages::CompressPoolRequest {
    const ROUTES: &[Route] = &[post("/pool/compress")];

    fn role(&self, _: &Actor) -> Role {
        Role::Operator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("pool compress{}", on(&self.node)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Pool> {
        match service.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.compress_pool(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.compress().await),
        }
    }
}

impl Call for messages::ControlScrubRequest {
    const ROUTES: &[Route] = &[post("/pool/scrub")];

    fn role(&self, _: &Actor) -> Role {
        if self.action == "status" { Role::Viewer } else { Role::Operator }
    }

    fn audit(&self) -> Option<String> {
        (self.action != "status").then(|| format!("pool scrub {}{}", self.action, on(&self.node)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Scrub> {
        match service.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.control_scrub(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.control_scrub(request.into_inner()).await),
        }
    }
}

impl Call for messages::ExpandPoolRequest {
    const ROUTES: &[Route] = &[post("/pool/expand")];

    fn role(&self, _: &Actor) -> Role {
        if self.force { Role::Administrator } else { Role::Operator }
    }

    fn audit(&self) -> Option<String> {
        let paths: String = self.paths.iter().map(|path| format!(" {path}")).collect();
        let fast = if self.fast { " --fast" } else { "" };
        let parity = self.parity.map_or_else(String::new, |parity| format!(" --parity {parity}"));
        (!self.dry_run)
            .then(|| format!("pool expand{paths}{}{fast}{parity}{}", on(&self.node), forced(self.force)))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::PoolExpansion> {
        service.require_site_format(request.get_ref().parity == Some(2))?;
        match service.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.expand_pool(forwarded(request.into_inner())).await,
            None => answer(
                service.control.disks.expand_pool(request.into_inner(), service.other_pool().await).await,
            ),
        }
    }
}

impl Call for messages::GetPoolRequest {
    const ROUTES: &[Route] = &[get("/pool")];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    fn restrict(&mut self, _: &Tenant) -> Allowed {
        Ok(None)
    }

    fn filter(answer: &mut Self::Response, _: &Tenant) {
        (answer.disks, answer.unused_disks, answer.scrub) = Default::default();
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Pool> {
        match service.named(&request, &request.get_ref().node).await? {
            Some(mut other) => other.get_pool(forwarded(request.into_inner())).await,
            None => answer(service.control.disks.look_at_pool().await),
        }
    }
}

fn on(node: &str) -> String {
    option("node", node)
}
